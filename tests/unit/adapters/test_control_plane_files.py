"""Collecting control-plane files from the local machine and from nodes, and reporting the files that cannot be read."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.control_plane_files import (
    LocalControlPlaneFileSource,
    NodeControlPlaneFileSource,
    _read_small_files,
)
from etcd_dr.adapters.nodes.shell import LocalShell
from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFileLimits
from etcd_dr.errors import Cancelled
from etcd_dr.ports.files import ControlPlaneFileSource, GatheredFiles
from etcd_dr.workflows.control_plane_files import find_missing_control_plane_files
from fakes.catalog import control_plane_files_facts
from fakes.control_plane import FakeControlPlane


@pytest.fixture
def pki(tmp_path: Path) -> Path:
    directory = tmp_path / "pki"
    (directory / "etcd").mkdir(parents=True)
    (directory / "ca.crt").write_text("public")
    (directory / "ca.key").write_text("secret")
    (directory / "ca.key").chmod(0o600)
    (directory / "etcd" / "ca.key").write_text("other")
    return directory


def gather(source: ControlPlaneFileSource, **limits: int) -> GatheredFiles:
    return source.gather(limits=ControlPlaneFileLimits(**limits), cancellation=CancellationSwitch())


NOT_FOUND = "No such file or directory"


@pytest.mark.parametrize(
    ("paths", "limits", "collected", "missing"),
    [
        pytest.param([".", "ca.key"], {}, ["ca.crt", "ca.key", "etcd/ca.key"], {}, id="recursive without duplicates"),
        pytest.param(["*.key"], {}, ["ca.key"], {}, id="glob"),
        pytest.param(["**/*.key"], {}, ["ca.key", "etcd/ca.key"], {}, id="recursive glob"),
        pytest.param(
            ["gone", "*.no", "ca.crt"],
            {},
            ["ca.crt"],
            {"gone": NOT_FOUND, "*.no": "no files match"},
            id="missing files",
        ),
        pytest.param(["../link", "../dead"], {}, ["link"], {"dead": NOT_FOUND}, id="symlinks, as used by the kubelet"),
        pytest.param(["../pipe"], {}, [], {"pipe": "not a regular file"}, id="a pipe does not block"),
        pytest.param(["../large", "ca.crt"], {"total_bytes": 50}, ["ca.crt"], {"large": "50 bytes"}, id="size limit"),
        pytest.param(
            ["."],
            {"files": 2},
            ["ca.crt", "ca.key"],
            {"etcd/ca.key": "too many control-plane files (limit: 2)"},
            id="file count limit",
        ),
    ],
)
def test_collects_local_files(
    pki: Path, paths: list[str], limits: dict[str, int], collected: list[str], missing: dict[str, str]
) -> None:
    (pki.parent / "link").symlink_to(pki / "ca.key")
    (pki.parent / "dead").symlink_to(pki / "gone")
    (pki.parent / "large").write_bytes(bytes(100))
    os.mkfifo(pki.parent / "pipe")

    gathered = gather(LocalControlPlaneFileSource([os.path.normpath(pki / path) for path in paths]), **limits)

    def relative_name(name: str) -> str:
        return name.removeprefix(f"local{pki.parent}/").removeprefix("pki/")

    assert [relative_name(file.name) for file in gathered.files] == collected
    for file in gathered.files:
        if relative_name(file.name) in ("ca.key", "link"):
            assert file.mode == 0o600
            assert file.body == b"secret"
    assert [relative_name(file.name) for file in gathered.missing] == list(missing)
    assert all(missing[relative_name(file.name)] in file.reason for file in gathered.missing)


def test_gathering_can_be_canceled(pki: Path) -> None:
    switch = CancellationSwitch()
    switch.cancel("SIGTERM")

    with pytest.raises(Cancelled):
        LocalControlPlaneFileSource([str(pki)]).gather(limits=ControlPlaneFileLimits(), cancellation=switch)


CA_KEY = "/etc/kubernetes/pki/ca.key"
ENCRYPTION_CONFIG = "/etc/kubernetes/enc.yaml"


def plane_with_files() -> FakeControlPlane:
    plane = FakeControlPlane.of("cp1", "cp2")
    for node in plane.nodes:
        node.put_file(CA_KEY, b"secret of " + node.name.encode(), mode=0o600, deadline=1.0)
    plane.node("cp1").put_file(ENCRYPTION_CONFIG, b"encryption", mode=0o600, deadline=1.0)
    return plane


def test_prefixes_files_with_the_node_name_and_reports_inaccessible_nodes() -> None:
    """A required file that does not exist is reported as missing. An optional file is not."""
    plane = plane_with_files()
    source = NodeControlPlaneFileSource(
        lambda: plane, paths=[ENCRYPTION_CONFIG], optional=[CA_KEY, "/etc/kubernetes/super-admin.conf"]
    )

    gathered = gather(source)
    plane.node("cp1").deny()
    after_denial = gather(source)

    bodies = {
        f"cp1{ENCRYPTION_CONFIG}": b"encryption",
        f"cp1{CA_KEY}": b"secret of cp1",
        f"cp2{CA_KEY}": b"secret of cp2",
    }
    assert {file.name: file.body for file in gathered.files} == bodies
    assert [(file.name, file.reason) for file in gathered.missing] == [
        (f"cp2{ENCRYPTION_CONFIG}", "the file does not exist")
    ]
    assert [file.name for file in after_denial.files] == [f"cp2{CA_KEY}"]
    assert f"cp1{ENCRYPTION_CONFIG}" in {file.name for file in after_denial.missing}


def test_reads_small_files_in_one_round_trip_and_the_others_separately(tmp_path: Path) -> None:
    small = {str(tmp_path / "a key"): bytes(range(256)) * 8, str(tmp_path / "empty"): b""}
    large = str(tmp_path / "large")
    for path, body in {**small, large: bytes(70_000)}.items():
        Path(path).write_bytes(body)
    shell = LocalShell("cp1", location="this host", cancellation=CancellationSwitch())

    assert _read_small_files(shell, [str(tmp_path / "missing"), large, str(tmp_path), *small]) == small


def test_finds_the_files_that_a_replaced_node_is_missing() -> None:
    """A node that denies access is omitted, because its files cannot be checked."""
    facts = control_plane_files_facts(f"cp1{ENCRYPTION_CONFIG}", f"cp1{CA_KEY}", f"cp2{CA_KEY}")
    fresh = FakeControlPlane.of("cp1", "cp2")
    fresh.node("cp1").put_file(CA_KEY, b"another", mode=0o600, deadline=1.0)

    missing = find_missing_control_plane_files(fresh, facts, deadline=1.0)
    fresh.node("cp2").deny()
    denied = find_missing_control_plane_files(fresh, facts, deadline=1.0)

    assert missing == {"cp1": (ENCRYPTION_CONFIG,), "cp2": (CA_KEY,)}
    assert denied == {"cp1": (ENCRYPTION_CONFIG,)}
    assert find_missing_control_plane_files(fresh, None, deadline=1.0) == {}
