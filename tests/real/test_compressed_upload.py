"""Uploads a database to a local shell that has the real zstd, gzip or BusyBox."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.nodes import compression, scripts
from etcd_dr.adapters.nodes.shell import LocalShell, NodeSession
from etcd_dr.adapters.nodes.staging import StagingArea
from etcd_dr.adapters.programs import ProgramResult, StdinFeed
from etcd_dr.domain.database import MEMBER_DATABASE_PATH
from etcd_dr.errors import NodeFault
from fakes.link_speed import simulate_link

pytestmark = pytest.mark.suite("integration")

CONTENT = b"".join(b"/registry/pods/default/pod-%08d" % number for number in range(100_000))


class UploadTarget(LocalShell):
    """A node without compression programs. `link` can change each stream of an upload on its way to the node."""

    can_copy_locally = False

    def __init__(self, directory: Path) -> None:
        self._programs = directory / "bin"
        self._programs.mkdir()
        shell = ("env", f"PATH={self._programs}:/usr/bin:/bin", "sh")
        super().__init__("cp1", location="here", cancellation=CancellationSwitch(), program=shell)
        self.data_dir = directory / "etcd"
        self.link: Callable[[bytes], bytes] = lambda stream: stream
        self.received_bytes = 0
        self.decompressors: list[str] = []
        for program in ("zstd", "gzip"):
            self.install(program, "exit 127")

    def install(self, program: str, script: str) -> None:
        (self._programs / program).write_text(f"#!/bin/sh\n{script}\n")
        (self._programs / program).chmod(0o755)

    def staging(self) -> StagingArea:
        return StagingArea(NodeSession.start(self, deadline=120, recovery_id="r1"), str(self.data_dir), "", "")

    def upload(self, built: Path) -> None:
        self.staging().upload_source(built / MEMBER_DATABASE_PATH, lambda _: None)

    def installed_database(self, built: Path) -> bytes:
        self.staging().stage(built)
        self.staging().place(built)
        return (self.data_dir / MEMBER_DATABASE_PATH).read_bytes()

    def run(self, script: str, *arguments: str, feed: StdinFeed | None = None, **options: Any) -> ProgramResult:
        if script != scripts.UPLOAD_SOURCE or feed is None:
            return super().run(script, *arguments, feed=feed, **options)
        chunks = list[bytes]()
        feed(chunks.append)
        stream = b"".join(chunks)
        if decompressor := arguments[-1]:
            self.decompressors.append(decompressor)
            stream = self.link(stream)
        self.received_bytes += len(stream)
        return super().run(script, *arguments, feed=lambda write: write(stream), **options)


@pytest.fixture(autouse=True)
def slow_link(monkeypatch: pytest.MonkeyPatch) -> None:
    simulate_link(monkeypatch, megabits=2)


@pytest.fixture
def built(tmp_path: Path) -> Path:
    for name, content in {MEMBER_DATABASE_PATH: CONTENT, "member/wal/0.wal": b"log"}.items():
        (tmp_path / "built" / name).parent.mkdir(parents=True)
        (tmp_path / "built" / name).write_bytes(content)
    return tmp_path / "built"


@pytest.fixture
def bare_node(tmp_path: Path) -> UploadTarget:
    return UploadTarget(tmp_path)


@pytest.fixture(params=["zstd", "gzip", "busybox"])
def node(request: pytest.FixtureRequest, bare_node: UploadTarget, stock_program: Callable[[str], Path]) -> UploadTarget:
    """A node with one compression program."""
    if request.param == "zstd":
        bare_node.install("zstd", f'exec {stock_program("zstd")} "$@"')
    elif request.param == "gzip":
        bare_node.install("gzip", f'exec {shutil.which("gzip")} "$@"')
    else:
        bare_node.install("gzip", f'exec {stock_program("busybox")} gzip "$@"')
    return bare_node


def test_upload_over_a_slow_link_is_compressed(node: UploadTarget, built: Path) -> None:
    node.upload(built)

    assert node.received_bytes < len(CONTENT) / 4
    assert node.installed_database(built) == CONTENT


def test_upload_over_a_fast_link_is_not_compressed(
    node: UploadTarget, built: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    simulate_link(monkeypatch, megabits=10_000)
    monkeypatch.setattr(compression, "_MEASURE_SECONDS", 0.001)

    node.upload(built)

    assert node.decompressors == []
    assert node.installed_database(built) == CONTENT


def test_node_without_a_working_program_receives_uncompressed_data(bare_node: UploadTarget, built: Path) -> None:
    bare_node.upload(built)

    assert bare_node.received_bytes == len(CONTENT)
    assert bare_node.installed_database(built) == CONTENT


def test_zstd_is_preferred(bare_node: UploadTarget, built: Path, stock_program: Callable[[str], Path]) -> None:
    bare_node.install("gzip", f'exec {shutil.which("gzip")} "$@"')
    bare_node.install("zstd", f'exec {stock_program("zstd")} "$@"')

    bare_node.upload(built)

    assert bare_node.decompressors == ["zstd"]


def test_upload_continues_after_a_truncated_stream(node: UploadTarget, built: Path) -> None:
    node.link = lambda stream: stream[: len(stream) // 2]
    with pytest.raises(NodeFault, match="cannot unpack the upload"):
        node.upload(built)
    node.link = lambda stream: stream
    positions = list[int]()

    node.staging().upload_source(built / MEMBER_DATABASE_PATH, positions.append)

    assert positions[0] > len(CONTENT) / 4
    assert node.installed_database(built) == CONTENT


def test_wrong_checksum_fails_the_upload_although_all_bytes_arrived(node: UploadTarget, built: Path) -> None:
    node.link = lambda stream: stream[:-1] + bytes([stream[-1] ^ 1])

    with pytest.raises(NodeFault, match="cannot unpack the upload"):
        node.upload(built)


@pytest.mark.parametrize("broken_program", ["openssl", "sha256sum"])
def test_either_digest_program_verifies_the_data(bare_node: UploadTarget, built: Path, broken_program: str) -> None:
    bare_node.install(broken_program, "exit 127")
    bare_node.upload(built)

    assert bare_node.installed_database(built) == CONTENT


@pytest.mark.parametrize("has_openssl", [True, False])
def test_digest_detects_a_decompressor_that_changes_the_data(
    bare_node: UploadTarget, built: Path, has_openssl: bool
) -> None:
    if not has_openssl:
        bare_node.install("openssl", "exit 127")
    bare_node.install(
        "gzip", f'if [ "$1" = -c ]; then exec {shutil.which("gzip")}; fi; {shutil.which("gzip")} -dc | tr 7 8'
    )
    bare_node.upload(built)

    with pytest.raises(NodeFault, match="sha256sum"):
        bare_node.staging().stage(built)


def test_full_disk_is_reported_instead_of_the_decompressors_broken_pipe(node: UploadTarget, built: Path) -> None:
    def fill_disk(stream: bytes) -> bytes:
        node.install("dd", f"exec {shutil.which('dd')} of=/dev/full")
        return stream

    node.link = fill_disk

    with pytest.raises(NodeFault) as raised:
        node.upload(built)

    assert raised.value.context["reason"] == "disk-full"
