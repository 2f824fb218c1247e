"""k3s, RKE2 and k0s: recognised by what starts them, with the commands that fit the server."""

from __future__ import annotations

import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from etcd_dr.domain.nodes.distributions import (
    K3S,
    DistributionServer,
    server_from_command,
    server_from_path,
    with_settings,
)
from etcd_dr.hints import hint_commands


@pytest.mark.parametrize(
    ("command", "name", "root"),
    [
        (["/usr/local/bin/k3s", "server"], "k3s", "/var/lib/rancher/k3s"),
        (["/usr/local/bin/k3s server --data-dir=/data/k3s/"], "k3s", "/data/k3s"),
        (["/usr/local/bin/rke2", "server", "-d", "/data"], "RKE2", "/data"),
        (["/usr/local/bin/k0s", "controller", "--single"], "k0s", "/var/lib/k0s"),
        (["/usr/local/bin/k3s", "agent"], None, ""),
        (["/usr/bin/etcd", "--name=server"], None, ""),
        ([], None, ""),
    ],
)
def test_server_is_known_by_what_starts_it(command: list[str], name: str | None, root: str) -> None:
    """`--data-dir` moves everything; an agent has no etcd."""
    server = server_from_command(command)

    assert (server and server.distribution.name) == name
    assert server is None or server.path("x") == f"{root}/x"


def test_settings_count_in_their_order_and_flags_before_them() -> None:
    """As k3s reads config.yaml, config.yaml.d and its command line."""
    server = with_settings(
        DistributionServer(K3S), [{"data-dir": "/a", "server": "https://cp1:6443"}, {"data-dir": "/b"}]
    )
    flagged = server_from_command(["k3s", "server", "--data-dir", "/c"])
    assert flagged is not None

    assert (server.data_dir, server.join_url) == ("/b/server/db/etcd", "https://cp1:6443")
    assert with_settings(flagged, [{"data-dir": "/a"}]).data_dir == "/c/server/db/etcd"


def test_restore_has_the_units_flags_and_no_secret() -> None:
    """What is typed by hand gets neither them nor the unit's environment; `--server` is refused."""
    words = ["k3s", "server", "--server", "https://cp1:6443", "--token", "s3cret", "--node-ip", "10.0.0.1", "--etcd-s3"]
    server = server_from_command(words)
    assert server is not None

    assert server.restore_command("/root/a b.db") == (
        "k3s server --node-ip 10.0.0.1 --cluster-reset --etcd-s3=false '--cluster-reset-restore-path=/root/a b.db'"
    )


def test_first_server_has_no_server_to_take_out() -> None:
    """Where it is not known whether it joined another one, the steps say it."""
    first, unknown = with_settings(DistributionServer(K3S), [{"cluster-init": True}]), DistributionServer(K3S)

    assert len([*first.restore_steps()]) == len([*unknown.restore_steps()]) - 2


@pytest.mark.parametrize(
    ("path", "found"),
    [
        ("/var/lib/rancher/k3s/server/db/etcd", ("k3s", "")),
        ("/d/server/db/etcd", ("RKE2", "/d")),
        ("/data/k3s/server/token", ("k3s", "/data/k3s")),
        ("/var/lib/k0s/pki/apiserver-etcd-client.crt", ("k0s", "")),
        ("/etc/kubernetes/pki/apiserver-etcd-client.crt", None),
        ("/etc/kubernetes/pki/etcd/ca.crt", None),
        ("/var/lib/etcd", None),
    ],
)
def test_file_tells_the_distribution(path: str, found: tuple[str, str] | None) -> None:
    """Below another root, too; kubeadm's files are none of theirs."""
    server = server_from_path(path)

    assert (server and (server.distribution.name, server.root)) == found


def test_first_server_without_data_is_not_started(tmp_path: Path) -> None:
    """It would begin an empty cluster, where nothing names the one to join."""
    settings = tmp_path / "config.yaml"
    server = DistributionServer(replace(K3S, join_config_paths=f"{tmp_path} {tmp_path}/none*", unit="$0.service"))
    [command] = hint_commands(server.rejoin_hint(has_data=False).replace("systemctl start", "echo"))
    said = []

    for text in ("cluster-init: true\n", '"server": https://cp1:6443\n'):
        settings.write_text(text)
        said.append(subprocess.run(["sh", "-c", command, "k3s"], capture_output=True, text=True, check=False).stdout)

    assert said == ["", "k3s\n"]
