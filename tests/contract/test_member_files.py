"""What the files of a member promise to whoever reads them where they lie, whichever way leads to the node."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from etcd_dr.adapters.context import CancellationSwitch, SystemClock
from etcd_dr.adapters.platforms.member_files import ShellMemberFiles
from etcd_dr.adapters.platforms.shell import LocalShell, NodeSession, Shell, SshShell
from etcd_dr.adapters.talos.member_files import TalosMemberFiles
from etcd_dr.adapters.talos.members import TalosNodes
from etcd_dr.boltdb.single_pages import PeekFailed
from etcd_dr.config.connections import SshSection, TalosSection
from etcd_dr.domain.database import StoredVersions
from etcd_dr.domain.nodes.talos import DATABASE_FILE, FileEntry
from etcd_dr.domain.protobuf import encode_field
from etcd_dr.errors import Cancelled, EtcdError, NodeError
from etcd_dr.ports.control_plane import MemberFiles
from fakes.bolt_file import BoltFile
from fakes.member_log import MemberLogFile, put
from fakes.talos import FakeNode
from real.peers.sshd import Sshd, SshdProgram
from real.peers.talos import TalosDouble
from scenarios.file_traces import file_traces

SECONDS = 120.0
MEMBER = DATABASE_FILE.removesuffix("/snap/db")
SNAPSHOT = f"{2:016x}-{9:016x}.snap"
REQUEST = encode_field(1, 5) + encode_field(2, "PUT") + encode_field(3, "/1/a")
Open = Callable[[Path], MemberFiles]


def _over(shell: Shell) -> Open:
    return lambda member: ShellMemberFiles(
        NodeSession.start(shell, deadline=SECONDS), f"{member}/snap", f"{member}/wal"
    )


def _open_fake(member: Path) -> MemberFiles:
    return TalosMemberFiles(_fake_node(member), remaining_seconds=lambda: SECONDS, cancellation=CancellationSwitch())


def _fake_node(member: Path) -> FakeNode:
    node = FakeNode("10.0.0.1:50000")
    for directory in filter(Path.is_dir, member.iterdir()):
        rows = [FileEntry(each.name, each.stat().st_size, each.is_dir()) for each in directory.iterdir()]
        node.directories[f"{MEMBER}/{directory.name}"] = tuple(rows)
        node.files |= {f"{MEMBER}/{directory.name}/{each.name}": [each.read_bytes()] for each in directory.iterdir()}
    return node


@pytest.fixture
def member(tmp_path: Path) -> Path:
    """Two log files, of which the first has a v2 request, and everything else that etcd leaves there."""
    member = tmp_path / "member"
    for part in ("snap", "wal"):
        (member / part).mkdir(parents=True)
    first = MemberLogFile()
    first.entry(REQUEST)
    first.add(*[put(b"/a", bytes(100_000))] * 20)
    second = first.next(sequence=1)
    second.add(put(b"/b", b"v"))
    for log in (first, second):
        (member / "wal" / log.name).write_bytes(log.sealed(allocated=3_000_000))
    (member / "wal" / "0.tmp").write_bytes(bytes(4096))
    (member / "snap" / SNAPSHOT).write_bytes(b"snapshot" * 1000)
    (member / "snap" / f"{SNAPSHOT}.broken").write_bytes(b"")
    database = BoltFile({b"key": {}, b"meta": {}, b"members": {}, b"cluster": {b"clusterVersion": b"3.5.0"}})
    (member / "snap" / "db").write_bytes(database.data)
    return member


class MemberFilesContract:
    """The promises; heirs bring the fixture `open_files`."""

    def test_files_are_named_and_read_and_stay_as_they_are(self, open_files: Open, member: Path) -> None:
        """Of a log only what was written: etcd allocates 64 MB for each file, and a young one has a few kilobytes."""
        before, files = file_traces(member), open_files(member)

        assert list(files.snapshots) == [SNAPSHOT]
        assert sorted(files.logs) == [f"{0:016x}-{0:016x}.wal", f"{1:016x}-{22:016x}.wal"]
        assert (files.read(SNAPSHOT), files.read(SNAPSHOT, limit_bytes=11)) == (b"snapshot" * 1000, b"snapshotsna")
        logs = {name: (member / "wal" / name).read_bytes() for name in files.logs}
        assert files.read(min(logs), limit_bytes=2_000_000) == logs[min(logs)][:2_000_000]
        for name, there in logs.items():
            read = files.read(name)
            assert read.ljust(len(there), b"\0") == there
            assert 0 < len(read) <= len(there) - 3_000_000
        with contextlib.suppress(PeekFailed):  # Talos reads from the beginning only: there etcd gives its database
            assert files.database().versions == StoredVersions(cluster="3.5.0")
        files.find_v2_markers(files.logs)
        assert file_traces(member) == before

    def test_logs_with_marks_are_found_in_their_order(self, open_files: Open, member: Path) -> None:
        """All of them where they cannot be searched, and the offset of the last mark where that can be told."""
        files = open_files(member)
        first, second = sorted(files.logs)

        found = files.find_v2_markers([first, second])

        assert list(found) in ([first], [first, second])
        assert found[first] in (None, (member / "wal" / first).read_bytes().rfind(b"\x12\x03PUT\x1a"))
        assert dict(files.find_v2_markers([])) == {}

    def test_missing_directory_is_an_error_and_no_empty_list(self, open_files: Open, member: Path) -> None:
        """The log may lie apart: without it nothing is known of the next start."""
        shutil.rmtree(member / "wal")

        with pytest.raises((NodeError, EtcdError)):
            open_files(member)


class TestShell(MemberFilesContract):
    @pytest.fixture
    def open_files(self) -> Open:
        return _over(LocalShell("cp1", location="here", cancellation=CancellationSwitch()))


class TestBusybox(MemberFilesContract):
    """Nothing else is on its PATH."""

    @pytest.fixture
    def open_files(self, tmp_path: Path, stock_program: Callable[[str], Path]) -> Open:
        busybox, applets = stock_program("busybox"), tmp_path / "applets"
        applets.mkdir()
        subprocess.run([busybox, "--install", "-s", applets], check=True)
        program = ("env", "-i", f"PATH={applets}", str(busybox), "sh")
        return _over(LocalShell("cp1", location="here", cancellation=CancellationSwitch(), program=program))


@pytest.fixture(scope="module")
def ssh_server(sshd_program: SshdProgram, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sshd]:
    environment = {"PATH": os.environ["PATH"]}
    with Sshd(tmp_path_factory.mktemp("ssh"), sshd_program, environment=environment, greeting="Hello!") as server:
        yield server


class TestSsh(MemberFilesContract):
    @pytest.fixture
    def open_files(self, ssh_server: Sshd) -> Iterator[Open]:
        settings = SshSection(config_file=ssh_server.client_config, sudo="never")
        shell = SshShell("cp1", address="127.0.0.1", settings=settings, cancellation=CancellationSwitch())
        yield _over(shell)
        shell.close()


class TestFakeTalos(MemberFilesContract):
    @pytest.fixture
    def open_files(self) -> Open:
        return _open_fake

    def test_mark_that_arrives_in_two_pieces_is_found(self, member: Path) -> None:
        """The fake sends 1024 bytes at a time."""
        marks = []
        for size in range(800, 1100, 3):
            log = MemberLogFile()
            log.add(put(b"/a", bytes(size)))
            log.entry(REQUEST)
            raw = log.sealed(allocated=100_000)
            (member / "wal" / log.name).write_bytes(raw)
            marks.append(raw.rfind(b"\x12\x03PUT\x1a"))

            assert _open_fake(member).find_v2_markers([log.name]) == {log.name: marks[-1]}

        assert any(mark % 1024 > 1024 - 6 for mark in marks)

    def test_reading_ends_on_request(self, member: Path) -> None:
        """A log may take minutes to arrive."""
        switch = CancellationSwitch()
        files = TalosMemberFiles(_fake_node(member), remaining_seconds=lambda: SECONDS, cancellation=switch)
        switch.cancel("SIGINT")

        with pytest.raises(Cancelled):
            files.read(min(files.logs))

    def test_log_that_is_cut_off_is_no_whole_one(self, member: Path) -> None:
        """Talos ends a read that fails half-way as if that were all."""
        log = min(each.name for each in (member / "wal").glob("*.wal"))
        node = _fake_node(member)
        node.files[f"{MEMBER}/wal/{log}"] = [(member / "wal" / log).read_bytes()[:1_000_000]]

        with pytest.raises(EtcdError):
            TalosMemberFiles(node, remaining_seconds=lambda: SECONDS, cancellation=CancellationSwitch()).read(log)


@pytest.mark.slow
class TestTalos(MemberFilesContract):
    """The real client, before the double of a node on which etcd has not begun."""

    @pytest.fixture
    def open_files(self, talos_double: Callable[..., TalosDouble]) -> Iterator[Open]:
        double = talos_double(nodes=1, start="unbootstrapped")
        nodes = TalosNodes(TalosSection(config_file=double.talosconfig("reads")), clock=SystemClock())
        node = nodes.open(double.addresses[0])

        def open_there(member: Path) -> MemberFiles:
            shutil.copytree(member, double.machines[0].node.path(MEMBER), dirs_exist_ok=True)
            return TalosMemberFiles(node, remaining_seconds=lambda: SECONDS, cancellation=CancellationSwitch())

        yield open_there
        node.close()
