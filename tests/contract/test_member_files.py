"""The `MemberFiles` contract, for a local shell, BusyBox, SSH and the Talos API."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from etcd_dr.adapters.context import CancellationSwitch, SystemClock
from etcd_dr.adapters.nodes.member_files import ShellMemberFiles
from etcd_dr.adapters.nodes.shell import LocalShell, NodeSession, Shell, SshShell
from etcd_dr.adapters.talos.members import TalosNodes
from etcd_dr.boltdb.single_pages import PeekFailed
from etcd_dr.config.connections import SshSection, TalosSection
from etcd_dr.domain.database import StoredVersions
from etcd_dr.domain.protobuf import encode_field
from etcd_dr.domain.talos.node_state import DATABASE_FILE, FileEntry
from etcd_dr.errors import Cancelled, EtcdError, NodeError
from etcd_dr.ports.control_plane import MemberFiles
from etcd_dr.workflows.talos.member_files import TalosMemberFiles
from fakes.bolt_file import BoltFile
from fakes.member_log import MemberLogFile, put
from fakes.talos import FakeTalosNode
from real.peers.sshd import Sshd, SshdProgram
from real.peers.talos import TalosSimulator
from scenarios.file_state import read_file_state

TIMEOUT_SECONDS = 120.0
MEMBER = DATABASE_FILE.removesuffix("/snap/db")
SNAPSHOT = f"{2:016x}-{9:016x}.snap"
V2_REQUEST = encode_field(1, 5) + encode_field(2, "PUT") + encode_field(3, "/1/a")
OpenFiles = Callable[[Path], MemberFiles]


def _shell_opener(shell: Shell) -> OpenFiles:
    return lambda member: ShellMemberFiles(
        NodeSession.start(shell, deadline=TIMEOUT_SECONDS), f"{member}/snap", f"{member}/wal"
    )


def _open_fake(member: Path) -> MemberFiles:
    return TalosMemberFiles(
        _fake_node(member), remaining_seconds=lambda: TIMEOUT_SECONDS, cancellation=CancellationSwitch()
    )


def _fake_node(member: Path) -> FakeTalosNode:
    node = FakeTalosNode("10.0.0.1:50000")
    for directory in filter(Path.is_dir, member.iterdir()):
        entries = [FileEntry(path.name, path.stat().st_size, path.is_dir()) for path in directory.iterdir()]
        node.directories[f"{MEMBER}/{directory.name}"] = tuple(entries)
        node.files |= {f"{MEMBER}/{directory.name}/{path.name}": [path.read_bytes()] for path in directory.iterdir()}
    return node


@pytest.fixture
def member(tmp_path: Path) -> Path:
    """A member directory with two WAL files and etcd's other usual files. The first WAL file has a v2 request."""
    member = tmp_path / "member"
    for part in ("snap", "wal"):
        (member / part).mkdir(parents=True)
    first = MemberLogFile()
    first.entry(V2_REQUEST)
    first.add(*[put(b"/a", bytes(100_000))] * 20)
    second = first.next(sequence=1)
    second.add(put(b"/b", b"v"))
    for log in (first, second):
        (member / "wal" / log.name).write_bytes(log.committed_bytes(allocated=3_000_000))
    (member / "wal" / "0.tmp").write_bytes(bytes(4096))
    (member / "snap" / SNAPSHOT).write_bytes(b"snapshot" * 1000)
    (member / "snap" / f"{SNAPSHOT}.broken").write_bytes(b"")
    database = BoltFile({b"key": {}, b"meta": {}, b"members": {}, b"cluster": {b"clusterVersion": b"3.5.0"}})
    (member / "snap" / "db").write_bytes(database.data)
    return member


class MemberFilesContract:
    """Subclasses provide the `open_files` fixture."""

    def test_lists_and_reads_files_without_modifying_them(self, open_files: OpenFiles, member: Path) -> None:
        """Only the used part of a WAL file is read. etcd preallocates 64 MB, of which a new file uses a few
        kilobytes.
        """
        before = read_file_state(member)
        files = open_files(member)

        assert list(files.snapshots) == [SNAPSHOT]
        assert sorted(files.logs) == [f"{0:016x}-{0:016x}.wal", f"{1:016x}-{22:016x}.wal"]
        assert files.read(SNAPSHOT) == b"snapshot" * 1000
        assert files.read(SNAPSHOT, limit_bytes=11) == b"snapshotsna"
        logs = {name: (member / "wal" / name).read_bytes() for name in files.logs}
        assert files.read(min(logs), limit_bytes=2_000_000) == logs[min(logs)][:2_000_000]
        for name, content in logs.items():
            read = files.read(name)
            assert read.ljust(len(content), b"\0") == content
            assert 0 < len(read) <= len(content) - 3_000_000
            assert b"".join(files.read_chunks(name)) == content
        with contextlib.suppress(PeekFailed):  # Talos cannot seek, so the database is read from etcd instead
            assert files.database().versions == StoredVersions(cluster="3.5.0")
        files.find_v2_markers(files.logs)
        assert read_file_state(member) == before

    def test_finds_wal_files_with_v2_markers_in_order(self, open_files: OpenFiles, member: Path) -> None:
        """If the files cannot be searched, all are returned. The offset of the last marker is optional."""
        files = open_files(member)
        first, second = sorted(files.logs)

        offsets = files.find_v2_markers([first, second])

        assert list(offsets) in ([first], [first, second])
        assert offsets[first] in (None, (member / "wal" / first).read_bytes().rfind(b"\x12\x03PUT\x1a"))
        assert dict(files.find_v2_markers([])) == {}

    def test_missing_wal_directory_is_an_error(self, open_files: OpenFiles, member: Path) -> None:
        """The WAL may be stored elsewhere. Without it, the outcome of the next start cannot be predicted."""
        shutil.rmtree(member / "wal")

        with pytest.raises((NodeError, EtcdError)):
            open_files(member)


class TestShell(MemberFilesContract):
    @pytest.fixture
    def open_files(self) -> OpenFiles:
        return _shell_opener(LocalShell("cp1", location="here", cancellation=CancellationSwitch()))


class TestBusybox(MemberFilesContract):
    """Runs with only the BusyBox applets on PATH."""

    @pytest.fixture
    def open_files(self, tmp_path: Path, stock_program: Callable[[str], Path]) -> OpenFiles:
        busybox = stock_program("busybox")
        applets = tmp_path / "applets"
        applets.mkdir()
        subprocess.run([busybox, "--install", "-s", applets], check=True)
        program = ("env", "-i", f"PATH={applets}", str(busybox), "sh")
        return _shell_opener(LocalShell("cp1", location="here", cancellation=CancellationSwitch(), program=program))


@pytest.fixture(scope="module")
def ssh_server(sshd_program: SshdProgram, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sshd]:
    environment = {"PATH": os.environ["PATH"]}
    with Sshd(tmp_path_factory.mktemp("ssh"), sshd_program, environment=environment, greeting="Hello!") as server:
        yield server


class TestSsh(MemberFilesContract):
    @pytest.fixture
    def open_files(self, ssh_server: Sshd) -> Iterator[OpenFiles]:
        settings = SshSection(config_file=ssh_server.client_config, sudo="never")
        shell = SshShell("cp1", address="127.0.0.1", settings=settings, cancellation=CancellationSwitch())
        yield _shell_opener(shell)
        shell.close()


class TestFakeTalos(MemberFilesContract):
    @pytest.fixture
    def open_files(self) -> OpenFiles:
        return _open_fake

    def test_finds_a_marker_that_spans_two_chunks(self, member: Path) -> None:
        """The fake sends 1024 bytes at a time."""
        offsets = []
        for size in range(800, 1100, 3):
            log = MemberLogFile()
            log.add(put(b"/a", bytes(size)))
            log.entry(V2_REQUEST)
            raw = log.committed_bytes(allocated=100_000)
            (member / "wal" / log.name).write_bytes(raw)
            offsets.append(raw.rfind(b"\x12\x03PUT\x1a"))

            assert _open_fake(member).find_v2_markers([log.name]) == {log.name: offsets[-1]}

        assert any(offset % 1024 > 1024 - 6 for offset in offsets)

    def test_read_can_be_cancelled(self, member: Path) -> None:
        """Transferring a WAL file can take minutes."""
        switch = CancellationSwitch()
        files = TalosMemberFiles(_fake_node(member), remaining_seconds=lambda: TIMEOUT_SECONDS, cancellation=switch)
        switch.cancel("SIGINT")

        with pytest.raises(Cancelled):
            files.read(min(files.logs))

    def test_rejects_a_truncated_wal_file(self, member: Path) -> None:
        """If a read fails partway, Talos ends the stream without an error."""
        log = min(path.name for path in (member / "wal").glob("*.wal"))
        node = _fake_node(member)
        node.files[f"{MEMBER}/wal/{log}"] = [(member / "wal" / log).read_bytes()[:1_000_000]]

        with pytest.raises(EtcdError):
            TalosMemberFiles(node, remaining_seconds=lambda: TIMEOUT_SECONDS, cancellation=CancellationSwitch()).read(
                log
            )


@pytest.mark.suite("integration")
class TestTalos(MemberFilesContract):
    """The real client, connected to a simulated Talos node on which etcd has not started."""

    @pytest.fixture
    def open_files(self, talos_simulator: Callable[..., TalosSimulator]) -> Iterator[OpenFiles]:
        double = talos_simulator(nodes=1, start="unbootstrapped")
        nodes = TalosNodes(TalosSection(config_file=double.talosconfig("reads")), clock=SystemClock())
        node = nodes.open(double.addresses[0])

        def copy_and_open(member: Path) -> MemberFiles:
            shutil.copytree(member, double.machines[0].node.path(MEMBER), dirs_exist_ok=True)
            return TalosMemberFiles(node, remaining_seconds=lambda: TIMEOUT_SECONDS, cancellation=CancellationSwitch())

        yield copy_and_open
        node.close()
