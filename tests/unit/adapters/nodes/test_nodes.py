"""Nodes that are accessed through a shell: script output, the etcd version, API access and clock offset."""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any, get_args

import pytest

from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.kubeadm.kubernetes_pods import KubernetesNode
from etcd_dr.adapters.kubeadm.static_pod import StaticPodService
from etcd_dr.adapters.local.nodes import local_node
from etcd_dr.adapters.nodes.inspection import NodeProbe
from etcd_dr.adapters.nodes.shell import AfterMarkerWriter, LocalShell, NodeSession
from etcd_dr.config.connections import ControlPlaneSection, LocalSection, NodeSection, StaticPodSection
from etcd_dr.domain.platforms import ConfigurablePlatform
from etcd_dr.errors import NodeFault
from etcd_dr.wiring.nodes import open_nodes
from fakes.clock import FakeClock
from real.peers.stub_node import StubNode

LOCAL_SHELL = LocalShell("m1", location="here", cancellation=CancellationSwitch())


@pytest.mark.parametrize("platform", sorted(set(get_args(ConfigurablePlatform)) - {"pods"}))
def test_nodes_are_opened_in_the_order_of_the_configuration(platform: Any, tmp_path: Path) -> None:
    """Opening a node does not connect to it. The `pods` platform gets its nodes from the StatefulSet instead."""
    nodes = (NodeSection(name="cp2", address="cp2.example"), NodeSection(name="cp1"))
    section = ControlPlaneSection(platform=platform, nodes=nodes, local=LocalSection(root=tmp_path))

    opened = open_nodes(section, CancellationSwitch())

    assert opened.platform == platform
    assert [node.name for node in opened.nodes] == ["cp2", "cp1"]
    opened.close()


@pytest.mark.parametrize("before", [b"", b"Welcome!\n", b"begi", b"begibegin"])
def test_output_starts_after_the_marker_for_any_chunk_size(before: bytes) -> None:
    """The input includes a partial marker before the real marker, and a second marker after it."""
    sent = before + b"begins\n\x00begins\nend"
    for size in (1, 2, 3, 5, 100):
        received: list[bytes] = []
        writer = AfterMarkerWriter(b"begins\n", received.append)

        for start in range(0, len(sent), size):
            writer(sent[start : start + size])

        assert b"".join(received) == b"\x00begins\nend"
        assert all(received)


def test_nothing_is_written_without_the_marker() -> None:
    received: list[bytes] = []
    writer = AfterMarkerWriter(b"begins\n", received.append)

    writer(b"sudo: a password is required\n")

    assert received == []


def install_etcd_script(directory: Path, script: str) -> Callable[[], str | None]:
    """Install a script as the etcd of a local node, and return a function that reads its version.

    Each run of the script appends a line to the file `calls`.
    """
    program = directory / "etcd"
    program.unlink(missing_ok=True)
    program.write_text(f"#!/bin/sh\ncd {directory}; echo >> calls; {script}\n")
    program.chmod(0o755)
    command = [str(program), "--name=m1", f"--data-dir={directory / 'data'}"]
    (directory / "node.json").write_text(json.dumps({"etcd": command, "log": str(directory / "log")}))
    node = local_node(directory, shell=LOCAL_SHELL, cancellation=CancellationSwitch())
    return lambda: node.inspect(deadline=60).etcd_version


def test_version_is_cached_from_the_first_success_until_the_binary_changes(tmp_path: Path) -> None:
    """A recovery inspects each node several times, and must notice an upgrade between inspections."""
    script = """[ -e ready ] || exit 1; echo 'etcd Version: {}'; exit\nexec /usr/bin/etcd "$@" """.format
    read_version = install_etcd_script(tmp_path, script("3.5.30"))

    assert read_version() is None
    (tmp_path / "ready").touch()
    assert [read_version(), read_version()] == ["3.5.30"] * 2
    install_etcd_script(tmp_path, script("3.6.1100"))
    assert read_version() == "3.6.1100"
    assert (tmp_path / "calls").read_text() == "\n" * 3


def test_wrapper_script_that_may_ignore_its_arguments_is_not_run(tmp_path: Path) -> None:
    """Running it with --version could start etcd."""
    assert install_etcd_script(tmp_path, "true")() is None
    assert not (tmp_path / "calls").exists()


@pytest.mark.parametrize(
    ("command", "url"),
    [
        pytest.param(
            "kube-apiserver --advertise-address=10.0.0.4 --secure-port=7443",
            "https://10.0.0.4:7443",
            id="address and port",
        ),
        pytest.param("kube-apiserver --advertise-address fd00::4", "https://[fd00::4]:6443", id="IPv6 address"),
        pytest.param("kube-apiserver --advertise-address=0.0.0.0", "https://[fd00::1]:6443", id="wildcard address"),
        pytest.param("kube-apiserver", "https://[fd00::1]:6443", id="defaults to the node address"),
        pytest.param("kube-scheduler", None, id="no API server"),
    ],
)
def test_api_server_url_comes_from_its_manifest(tmp_path: Path, command: str, url: str | None) -> None:
    files = StubNode(tmp_path)
    name = command.partition(" ")[0]
    files.write_manifest(f"{name}.yaml", command.split(), pod=name)
    (tmp_path / "admin.conf").write_bytes(b"kind: Config")
    paths = {"manifests_dir": str(files.manifests), "kubeconfig": str(tmp_path / "admin.conf")}
    settings = StaticPodSection(**paths, writers=(f"{name}.yaml",))

    node = KubernetesNode(LOCAL_SHELL, lambda session: StaticPodService(session, settings, address="fd00::1"))

    access = node.api_access(deadline=60)

    if url is None:
        assert access is None
    else:
        assert access.url == url
        assert access.kubeconfig == b"kind: Config"


def test_hanging_kubelet_restart_is_a_node_fault_before_the_deadline(tmp_path: Path) -> None:
    """A recovery reports a NodeFault and continues, but it stops if a node does not respond."""
    node = StubNode(tmp_path, "env", f"PATH=BIN:{os.environ['PATH']}", "sh")
    node.stub_program("systemctl", "case $1 in show) echo active ;; restart) exec sleep 600 ;; esac")

    with pytest.raises(NodeFault, match="timed out waiting for the kubelet to restart"):
        node.node().restart_kubelet(deadline=3)


class SlowShell:
    """A Shell that takes two seconds to log in, then prints the time and the other sections with delays."""

    node = "cp1"
    location = "ssh cp1"
    login = "ssh cp1"

    def __init__(self, ahead_seconds: int) -> None:
        self.clock = FakeClock()
        self._ahead = ahead_seconds

    def run(
        self, script: str, marker: str, *arguments: str, write: Callable[[bytes], object], **options: object
    ) -> None:
        now = int(self.clock.now().timestamp() + 2.5) + self._ahead
        output = [
            (2, f"welcome\n{marker} clock"),
            (0.5, now),
            (0.5, f"{marker} hostname\ncp1"),
            (10, f"{marker} swaps"),
        ]
        for seconds, line in output:
            self.clock.advance(seconds)
            write(f"{line}\n".encode())


@pytest.mark.parametrize("ahead_seconds", [0, 60])
def test_clock_offset_is_accurate_within_the_reported_resolution(ahead_seconds: int) -> None:
    """The uncertainty is three seconds of delay plus one second of rounding, so two seconds in each direction."""
    shell: Any = SlowShell(ahead_seconds)
    probe = NodeProbe(
        NodeSession.start(shell, deadline=60), is_for_doctor=True, now=lambda: shell.clock.now().timestamp()
    )

    reading = probe.start_report("")[1].clock

    assert reading is not None
    assert abs(reading.offset_seconds - ahead_seconds) <= reading.resolution_seconds == 2.0
