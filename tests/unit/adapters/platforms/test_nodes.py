"""A node behind a shell: how it is opened, what of its output counts, and what it says of programs and its clock."""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any, get_args

import pytest

from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.platforms import open_nodes
from etcd_dr.adapters.platforms.inspection import NodeProbe
from etcd_dr.adapters.platforms.local import local_node
from etcd_dr.adapters.platforms.node import ShellNode
from etcd_dr.adapters.platforms.shell import AfterMarkerWriter, LocalShell, NodeSession
from etcd_dr.adapters.platforms.static_pod import StaticPodService
from etcd_dr.config.connections import ControlPlaneSection, LocalSection, NodeSection, StaticPodSection
from etcd_dr.domain.nodes.platforms import ConfigurablePlatform
from etcd_dr.errors import NodeFault
from fakes.clock import FakeClock
from real.peers.node_of_files import NodeOfFiles

HERE = LocalShell("m1", location="here", cancellation=CancellationSwitch())


@pytest.mark.parametrize("platform", sorted(set(get_args(ConfigurablePlatform)) - {"pods"}))
def test_nodes_are_opened_in_the_order_of_the_configuration(platform: Any, tmp_path: Path) -> None:
    """Nothing is connected yet, so no node has to be there. Those of `pods` are the set's."""
    nodes = (NodeSection(name="cp2", address="cp2.example"), NodeSection(name="cp1"))
    section = ControlPlaneSection(platform=platform, nodes=nodes, local=LocalSection(root=tmp_path))

    opened = open_nodes(section, CancellationSwitch())

    assert opened.platform == platform
    assert [node.name for node in opened.nodes] == ["cp2", "cp1"]
    opened.close()


@pytest.mark.parametrize("before", [b"", b"Welcome!\n", b"begi", b"begibegin"])
def test_output_begins_behind_the_mark_wherever_chunks_end(before: bytes) -> None:
    """Also where the mark comes again, or half of it came before."""
    sent = before + b"begins\n\x00begins\nend"
    for size in (1, 2, 3, 5, 100):
        received: list[bytes] = []
        behind = AfterMarkerWriter(b"begins\n", received.append)

        for start in range(0, len(sent), size):
            behind(sent[start : start + size])

        assert b"".join(received) == b"\x00begins\nend"
        assert all(received)


def test_nothing_comes_where_the_script_never_began() -> None:
    AfterMarkerWriter(b"begins\n", lambda chunk: pytest.fail("it is no output"))(b"sudo: a password is required\n")


def version_of(directory: Path, script: str) -> Callable[[], str | None]:
    """Let a local node's etcd be this script, and return what looks at its version."""
    program = directory / "etcd"
    program.unlink(missing_ok=True)
    program.write_text(f"#!/bin/sh\ncd {directory}; echo >> asked; {script}\n")
    program.chmod(0o755)
    command = [str(program), "--name=m1", f"--data-dir={directory / 'data'}"]
    (directory / "node.json").write_text(json.dumps({"etcd": command, "log": str(directory / "log")}))
    node = local_node(directory, shell=HERE, cancellation=CancellationSwitch())
    return lambda: node.inspect(deadline=60).etcd_version


def test_program_is_asked_for_its_version_until_it_answers_and_again_when_it_is_replaced(tmp_path: Path) -> None:
    """A recovery looks at each node several times, and an upgrade in between is still seen."""
    script = """[ -e answers ] || exit 1; echo 'etcd Version: {}'; exit\nexec /usr/bin/etcd "$@" """.format
    look = version_of(tmp_path, script("3.5.30"))

    assert look() is None
    (tmp_path / "answers").touch()
    assert [look(), look()] == ["3.5.30"] * 2
    version_of(tmp_path, script("3.6.1100"))
    assert (look(), (tmp_path / "asked").read_text()) == ("3.6.1100", "\n" * 3)


def test_script_that_may_ignore_its_arguments_is_not_asked(tmp_path: Path) -> None:
    """A look would start etcd."""
    assert version_of(tmp_path, "true")() is None
    assert not (tmp_path / "asked").exists()


@pytest.mark.parametrize(
    ("command", "url"),
    [
        pytest.param(
            "kube-apiserver --advertise-address=10.0.0.4 --secure-port=7443",
            "https://10.0.0.4:7443",
            id="address and port",
        ),
        pytest.param("kube-apiserver --advertise-address fd00::4", "https://[fd00::4]:6443", id="IPv6 has brackets"),
        pytest.param(
            "kube-apiserver --advertise-address=0.0.0.0", "https://[fd00::1]:6443", id="every address is none to dial"
        ),
        pytest.param("kube-apiserver", "https://[fd00::1]:6443", id="the node's own"),
        pytest.param("kube-scheduler", None, id="no API server"),
    ],
)
def test_api_server_is_reached_as_its_manifest_says(tmp_path: Path, command: str, url: str | None) -> None:
    files, name = NodeOfFiles(tmp_path), command.partition(" ")[0]
    files.put_manifest(f"{name}.yaml", command.split(), pod=name)
    (tmp_path / "admin.conf").write_bytes(b"kind: Config")
    places = {"manifests_dir": str(files.manifests), "kubeconfig": str(tmp_path / "admin.conf")}
    settings = StaticPodSection(**places, writers=(f"{name}.yaml",))

    access = ShellNode(HERE, lambda visit: StaticPodService(visit, settings, address="fd00::1")).api_access(deadline=60)

    assert (access and (access.url, access.kubeconfig)) == (url and (url, b"kind: Config"))


def test_restart_of_the_kubelet_that_hangs_is_told_before_the_time_is_over(tmp_path: Path) -> None:
    """As a fault of the node, which a recovery names and goes on; a node that is silent would stop it."""
    node = NodeOfFiles(tmp_path, "env", f"PATH=BIN:{os.environ['PATH']}", "sh")
    node.answers("systemctl", "case $1 in show) echo active ;; restart) exec sleep 600 ;; esac")

    with pytest.raises(NodeFault, match="timed out waiting for the kubelet to restart"):
        node.node().restart_kubelet(deadline=3)


class SlowShell:
    """Implements Shell: logs in for two seconds, says the clock, and half a second later the rest."""

    node, location, login = "cp1", "ssh cp1", "ssh cp1"

    def __init__(self, ahead_seconds: int) -> None:
        self.clock, self._ahead = FakeClock(), ahead_seconds

    def run(self, script: str, mark: str, *arguments: str, write: Callable[[bytes], object], **more: object) -> None:
        now = int(self.clock.now().timestamp() + 2.5) + self._ahead
        said = [(2, f"welcome\n{mark} clock"), (0.5, now), (0.5, f"{mark} hostname\ncp1"), (10, f"{mark} swaps")]
        for seconds, line in said:
            self.clock.advance(seconds)
            write(f"{line}\n".encode())


@pytest.mark.parametrize("ahead_seconds", [0, 60])
def test_clock_is_read_between_the_question_and_the_next_answer(ahead_seconds: int) -> None:
    """Three seconds and the one that whole seconds hide: half of that to each side, and the truth is within."""
    shell: Any = SlowShell(ahead_seconds)
    probe = NodeProbe(
        NodeSession.start(shell, deadline=60), is_for_doctor=True, now=lambda: shell.clock.now().timestamp()
    )

    found = probe.start_report("")[1].clock

    assert found is not None
    assert abs(found.offset_seconds - ahead_seconds) <= found.resolution_seconds == 2.0
