"""Detection of k3s, RKE2 and k0s servers, and their restore commands."""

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
def test_detects_the_distribution_from_the_command_line(command: list[str], name: str | None, root: str) -> None:
    """`--data-dir` changes the root of all paths. An agent does not run etcd."""
    server = server_from_command(command)

    assert (server and server.distribution.name) == name
    assert server is None or server.path("x") == f"{root}/x"


def test_later_files_override_earlier_files_and_flags_override_both() -> None:
    """k3s reads config.yaml, config.yaml.d and its command line in this order."""
    server = with_settings(
        DistributionServer(K3S), [{"data-dir": "/a", "server": "https://cp1:6443"}, {"data-dir": "/b"}]
    )
    flagged = server_from_command(["k3s", "server", "--data-dir", "/c"])
    assert flagged is not None

    assert server.data_dir == "/b/server/db/etcd"
    assert server.join_url == "https://cp1:6443"
    assert with_settings(flagged, [{"data-dir": "/a"}]).data_dir == "/c/server/db/etcd"


def test_restore_command_repeats_the_unit_flags_except_secrets() -> None:
    """A manual command inherits neither the flags nor the environment of the unit. A reset rejects `--server`."""
    argv = ["k3s", "server", "--server", "https://cp1:6443", "--token", "s3cret", "--node-ip", "10.0.0.1", "--etcd-s3"]
    server = server_from_command(argv)
    assert server is not None

    assert server.restore_command("/root/a b.db") == (
        "k3s server --node-ip 10.0.0.1 --cluster-reset --etcd-s3=false '--cluster-reset-restore-path=/root/a b.db'"
    )


def test_restore_steps_for_the_first_server_do_not_remove_a_join_url() -> None:
    """The extra steps are included if it is unknown whether the server joined another server."""
    first = with_settings(DistributionServer(K3S), [{"cluster-init": True}])
    unknown = DistributionServer(K3S)

    assert len([*first.restore_steps()]) == len([*unknown.restore_steps()]) - 2


@pytest.mark.parametrize(
    ("path", "expected"),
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
def test_detects_the_distribution_and_its_root_from_a_file_path(path: str, expected: tuple[str, str] | None) -> None:
    server = server_from_path(path)

    assert (server and (server.distribution.name, server.root)) == expected


def test_rejoin_command_starts_an_empty_server_only_if_it_has_a_join_url(tmp_path: Path) -> None:
    """Without a join URL, the server would bootstrap an empty cluster."""
    settings = tmp_path / "config.yaml"
    server = DistributionServer(replace(K3S, join_config_paths=f"{tmp_path} {tmp_path}/none*", unit="$0.service"))
    [command] = hint_commands(server.rejoin_hint(has_data=False).replace("systemctl start", "echo"))
    outputs = []

    for text in ("cluster-init: true\n", '"server": https://cp1:6443\n'):
        settings.write_text(text)
        outputs.append(subprocess.run(["sh", "-c", command, "k3s"], capture_output=True, text=True, check=False).stdout)

    assert outputs == ["", "k3s\n"]
