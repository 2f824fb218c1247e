"""A node counts as this host only if ssh would lead back to it."""

import shutil

import pytest

from etcd_dr.adapters.nodes import this_host
from etcd_dr.config.connections import SshSection

pytestmark = pytest.mark.skipif(shutil.which("ssh") is None, reason="install openssh-client")

# Columns: the address, the ssh configuration file, other ssh settings, and whether the address leads to this host.
ADDRESSES = [
    pytest.param("127.0.0.1", "", {}, True, id="loopback"),
    pytest.param("admin@localhost", "", {}, True, id="with a user name"),
    pytest.param("cp1", "Host cp1\n  HostName 127.0.0.1", {}, True, id="an alias of this host"),
    pytest.param("localhost", "Host localhost\n  HostName cp2.invalid", {}, False, id="an alias of another host"),
    pytest.param("cp2.invalid", "", {}, False, id="another host name"),
    pytest.param("127.0.0.1", "", {"port": 2222}, False, id="a forwarded port"),
    pytest.param("127.0.0.1", "Port 2222", {}, False, id="a forwarded port in the ssh configuration"),
    pytest.param("127.0.0.1", "", {"options": ("ProxyJump=bastion.invalid",)}, False, id="a jump host"),
    pytest.param("127.0.0.1", "ProxyCommand false", {}, False, id="a proxy command"),
    pytest.param("127.0.0.1", "NoSuchOption yes", {}, False, id="an invalid ssh configuration"),
    pytest.param("127.0.0.1", "", {"program": "tsh"}, False, id="another ssh program"),
]


@pytest.mark.parametrize(("address", "ssh_config", "settings", "expected"), ADDRESSES)
def test_address_leads_to_this_host(tmp_path, monkeypatch, address, ssh_config, settings, expected):
    monkeypatch.setattr(this_host, "is_container", lambda: False)
    (tmp_path / "config").write_text(f"{ssh_config}\n")

    assert this_host.leads_to_this_host(address, SshSection(config_file=tmp_path / "config", **settings)) is expected


def test_container_is_never_the_node_whose_addresses_it_shares(monkeypatch):
    monkeypatch.setattr(this_host, "_MACHINE_MARKERS", ())
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "10.96.0.1")

    assert not this_host.leads_to_this_host("127.0.0.1", SshSection())
