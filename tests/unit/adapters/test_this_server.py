"""A server of k3s or RKE2 is found by its files, and a member's pages by its process."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from etcd_dr.adapters.connections import parse_endpoint
from etcd_dr.adapters.local_listeners import find_local_http_urls
from etcd_dr.adapters.local_server import find_server


def write(file: Path, text: str = "") -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)


def test_server_is_found_where_its_settings_have_moved_it_with_the_flags_of_its_unit(tmp_path: Path) -> None:
    unit = "[Service]\nExecStart=/usr/local/bin/k3s \\\n    server \\\n\t'--node-ip=10.0.0.1' \\\n"
    write(tmp_path / "etc/systemd/system/k3s.service", unit)
    write(tmp_path / "etc/rancher/k3s/config.yaml", "data-dir: /data/k3s\n")
    write(tmp_path / "data/k3s/server/tls/etcd/client.crt")

    server = find_server(tmp_path)

    assert server is not None
    assert server.token_file == "/data/k3s/server/token"
    assert "--node-ip=10.0.0.1" in server.restore_command("/root/etcd.db")


def test_agent_and_server_without_etcd_are_no_such_server(tmp_path: Path) -> None:
    write(tmp_path / "var/lib/rancher/k3s/server/db/state.db")
    write(tmp_path / "var/lib/rancher/rke2/agent/x")

    assert find_server(tmp_path) is None


@pytest.mark.parametrize("command", ["etcd --config-file={0}/server/db/etcd/config", "k3s server --data-dir={0}"])
def test_place_of_the_pages_is_read_from_a_members_config_file(command: str, tmp_path: Path) -> None:
    """Which a process names that runs here and serves clients at the same port; k3s has etcd inside."""
    write(
        tmp_path / "server/db/etcd/config",
        "listen-client-urls: https://127.0.0.1:12379,https://10.0.0.1:12379\n"
        "listen-client-http-urls: https://127.0.0.1:12382\n"
        "listen-metrics-urls: http://127.0.0.1:12381\n",
    )
    name, *flags = command.format(tmp_path).split()
    waits = [name, "-c", "import sys; print(flush=True); sys.stdin.read()", *flags]
    with subprocess.Popen(waits, executable=sys.executable, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        process.stdout.readline()
        found = find_local_http_urls(parse_endpoint("https://127.0.0.1:12379"))
        at_another_port = find_local_http_urls(parse_endpoint("https://127.0.0.1:12380"))
        on_another_machine = find_local_http_urls(
            parse_endpoint("https://192.0.2.1:12379")
        )  # only ever bound, never dialled

    assert found == ["https://127.0.0.1:12382", "http://127.0.0.1:12381"]
    assert at_another_port == on_another_machine == []
