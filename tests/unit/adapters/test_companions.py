"""Companions from this machine and from nodes: what is there comes along, and what cannot be read is told."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from etcd_dr.adapters.companions import LocalCompanionSource, NodeCompanionSource
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.domain.snapshots.companions import CompanionLimits
from etcd_dr.errors import Cancelled
from etcd_dr.ports.files import CompanionSource, GatheredFiles
from etcd_dr.workflows.companions import find_missing_companions
from fakes.control_plane import FakeControlPlane
from fakes.shorthand import companions


@pytest.fixture
def pki(tmp_path: Path) -> Path:
    directory = tmp_path / "pki"
    (directory / "etcd").mkdir(parents=True)
    (directory / "ca.crt").write_text("public")
    (directory / "ca.key").write_text("secret")
    (directory / "ca.key").chmod(0o600)
    (directory / "etcd" / "ca.key").write_text("other")
    return directory


def gather(source: CompanionSource, **limits: int) -> GatheredFiles:
    return source.gather(limits=CompanionLimits(**limits), cancellation=CancellationSwitch())


ALL, GONE = "ca.crt ca.key etcd/ca.key", "No such file or directory"
# Paths below pki, limits, the files that are taken, and words of the reason of each that is not.
LOCAL = [
    pytest.param(". ca.key", {}, ALL, {}, id="a directory with all below it, each once"),
    pytest.param("*.key", {}, "ca.key", {}, id="a pattern"),
    pytest.param("**/*.key", {}, "ca.key etcd/ca.key", {}, id="a pattern across directories"),
    pytest.param("gone *.no ca.crt", {}, "ca.crt", {"gone": GONE, "*.no": "no files match"}, id="what is not there"),
    pytest.param("../link ../dead", {}, "link", {"dead": GONE}, id="kubelet's certificates are links"),
    pytest.param("../pipe", {}, "", {"pipe": "not a regular file"}, id="a pipe does not hold us up"),
    pytest.param(
        "../large ca.crt", {"total_bytes": 50}, "ca.crt", {"large": "50 bytes"}, id="a wrong path takes no disk along"
    ),
    pytest.param(
        ".", {"files": 2}, "ca.crt ca.key", {"etcd/ca.key": "too many companion files (limit: 2)"}, id="too many files"
    ),
]


@pytest.mark.parametrize(("paths", "limits", "taken", "missing"), LOCAL)
def test_local_files(pki: Path, paths: str, limits: dict[str, int], taken: str, missing: dict[str, str]) -> None:
    (pki.parent / "link").symlink_to(pki / "ca.key")
    (pki.parent / "dead").symlink_to(pki / "gone")
    (pki.parent / "large").write_bytes(bytes(100))
    os.mkfifo(pki.parent / "pipe")

    found = gather(LocalCompanionSource([os.path.normpath(pki / path) for path in paths.split()]), **limits)

    def short(name: str) -> str:
        return name.removeprefix(f"local{pki.parent}/").removeprefix("pki/")

    assert [short(file.name) for file in found.files] == taken.split()
    assert {(each.mode, each.body) for each in found.files if short(each.name) in ("ca.key", "link")} <= {
        (0o600, b"secret")
    }
    assert [short(each.name) for each in found.missing] == list(missing)
    assert all(missing[short(each.name)] in each.reason for each in found.missing)


def test_gathering_can_be_stopped(pki: Path) -> None:
    switch = CancellationSwitch()
    switch.cancel("SIGTERM")

    with pytest.raises(Cancelled):
        LocalCompanionSource([str(pki)]).gather(limits=CompanionLimits(), cancellation=switch)


KEY, ENC = "/etc/kubernetes/pki/ca.key", "/etc/kubernetes/enc.yaml"


def plane_with_files() -> FakeControlPlane:
    plane = FakeControlPlane.of("cp1", "cp2")
    for node in plane.nodes:
        node.put_file(KEY, b"secret of " + node.name.encode(), mode=0o600, deadline=1.0)
    plane.node("cp1").put_file(ENC, b"encryption", mode=0o600, deadline=1.0)
    return plane


def test_each_nodes_files_carry_its_name_and_one_that_cannot_be_reached_is_told() -> None:
    """What kubeadm may have made counts only where it is; what was named and is not there is missing."""
    plane = plane_with_files()
    source = NodeCompanionSource(lambda: plane, paths=[ENC], optional=[KEY, "/etc/kubernetes/super-admin.conf"])

    found = gather(source)
    plane.node("cp1").deny()
    without = gather(source)

    bodies = {f"cp1{ENC}": b"encryption", f"cp1{KEY}": b"secret of cp1", f"cp2{KEY}": b"secret of cp2"}
    assert {file.name: file.body for file in found.files} == bodies
    assert [(each.name, each.reason) for each in found.missing] == [(f"cp2{ENC}", "the file does not exist")]
    assert [file.name for file in without.files] == [f"cp2{KEY}"]
    assert f"cp1{ENC}" in {each.name for each in without.missing}


def test_node_lacks_what_it_lost() -> None:
    """A new machine under the old name has none of its files; one that is denied lacks nothing that is known."""
    facts = companions(f"cp1{ENC}", f"cp1{KEY}", f"cp2{KEY}")
    fresh = FakeControlPlane.of("cp1", "cp2")
    fresh.node("cp1").put_file(KEY, b"another", mode=0o600, deadline=1.0)

    lacking = find_missing_companions(fresh, facts, deadline=1.0)
    fresh.node("cp2").deny()
    denied = find_missing_companions(fresh, facts, deadline=1.0)

    assert lacking == {"cp1": (ENC,), "cp2": (KEY,)}
    assert denied == {"cp1": (ENC,)}
    assert find_missing_companions(fresh, None, deadline=1.0) == {}
