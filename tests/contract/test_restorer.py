"""The `Restorer` contract, for the fake and for the restore tool of every installed etcd version."""

from __future__ import annotations

import errno
import stat
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from etcd_dr import boltdb
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.etcd_programs import InstalledPrograms
from etcd_dr.adapters.restorer import EtcdutlRestorer
from etcd_dr.domain.database import MEMBER_DATABASE_PATH
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.recovery.planning.new_cluster import expected_ids
from etcd_dr.errors import Cancelled, FileUnreadable, LocalStorageFull, SnapshotDamaged, ToolMissing, UsageError
from etcd_dr.ports.programs import MemberRestoreRequest, Restorer
from fakes.restorer import DAMAGED, FakeRestorer
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import ClusterSettings, EtcdBinaries, LocalCluster

PEER = "https://127.0.0.1:2380"


class Workspace:
    """A restorer, an intact and a damaged snapshot, and an empty output directory."""

    def __init__(self, restorer: Restorer, root: Path, *, intact: bytes, damaged: bytes, server: EtcdVersion) -> None:
        self.restorer = restorer
        self.server = server
        self.directory = root / "restored"
        self.intact = root / "intact.db"
        self.damaged = root / "damaged.db"
        self.directory.mkdir()
        self.intact.write_bytes(intact)
        self.damaged.write_bytes(damaged)
        self.cancellation = CancellationSwitch()

    def request(self, **changes: Any) -> MemberRestoreRequest:
        plain = MemberRestoreRequest(self.intact, self.directory / "m1.etcd", "m1", (PEER,), {"m1": (PEER,)}, "drill-1")
        return replace(plain, **changes)

    def restore(self, request: MemberRestoreRequest) -> None:
        self.restorer.restore(request, server=self.server, cancellation=self.cancellation)

    def wrap_tool(self, binaries: EtcdBinaries, shell_line: str) -> None:
        """Replace the restore tool with a script that runs `shell_line` before the real tool."""
        real = binaries.etcdutl or binaries.etcdctl
        tools = self.directory.parent / "tools"
        tools.mkdir()
        (tools / real.name).write_text(f'#!/bin/sh\n{shell_line}\nexec {real} "$@"\n')
        (tools / real.name).chmod(0o755)
        self.restorer = EtcdutlRestorer(InstalledPrograms([tools]))

    @property
    def entries(self) -> list[str]:
        return sorted(path.name for path in self.directory.iterdir())


@pytest.fixture(scope="session")
def saved_snapshot(
    etcd_binaries: EtcdBinaries, stock_tools: StockTools, tmp_path_factory: pytest.TempPathFactory
) -> bytes:
    directory = tmp_path_factory.mktemp("saved")
    with LocalCluster(directory, binaries=etcd_binaries, settings=ClusterSettings(size=1)) as cluster:
        stock_tools.etcdctl(cluster, "put", "some-key", "some value that is easy to find")
        return stock_tools.save_snapshot(cluster, directory / "saved.db").read_bytes()


@pytest.fixture
def etcd_workspace(etcd_binaries: EtcdBinaries, saved_snapshot: bytes, tmp_path: Path) -> Workspace:
    damaged = saved_snapshot.replace(b"easy to find", b"hard to find")
    server = EtcdVersion.parse(etcd_binaries.version)
    assert server is not None
    restorer = EtcdutlRestorer(InstalledPrograms([etcd_binaries.etcd.parent]))
    return Workspace(restorer, tmp_path, intact=saved_snapshot, damaged=damaged, server=server)


def check_copies_a_shared_database(workspace: Workspace) -> None:
    (workspace.directory / "m1.etcd").mkdir()  # an empty destination is allowed
    workspace.restore(workspace.request())
    first = workspace.directory / "m1.etcd" / MEMBER_DATABASE_PATH

    workspace.restore(workspace.request(data_dir=workspace.directory / "m2.etcd", database=first))

    second = workspace.directory / "m2.etcd" / MEMBER_DATABASE_PATH
    assert workspace.entries == ["m1.etcd", "m2.etcd"]
    assert second.read_bytes() == first.read_bytes()
    assert not second.samefile(first)


class RestorerContract:
    """Subclasses provide the `workspace` fixture."""

    def test_creates_a_data_directory_without_modifying_the_source(self, workspace: Workspace) -> None:
        before = workspace.intact.stat()
        content = workspace.intact.read_bytes()
        data_dir = workspace.directory / "m1.etcd"

        workspace.restore(workspace.request())

        assert workspace.entries == ["m1.etcd"]
        assert stat.S_IMODE(data_dir.stat().st_mode) == 0o700
        assert (data_dir / MEMBER_DATABASE_PATH).is_file()
        after = workspace.intact.stat()
        assert workspace.intact.read_bytes() == content
        assert after.st_mtime_ns == before.st_mtime_ns
        assert after.st_ino == before.st_ino
        assert after.st_mode == before.st_mode

    def test_damaged_snapshot_leaves_no_files(self, workspace: Workspace) -> None:
        with pytest.raises(SnapshotDamaged):
            workspace.restore(workspace.request(source=workspace.damaged))

        assert workspace.entries == []

    def test_reports_the_path_of_a_missing_source(self, workspace: Workspace) -> None:
        with pytest.raises(FileUnreadable) as raised:
            workspace.restore(workspace.request(source=workspace.directory / "missing.db"))

        assert raised.value.subject.endswith("missing.db")

    def test_does_not_overwrite_existing_data(self, workspace: Workspace) -> None:
        member = workspace.directory / "m1.etcd" / "member"
        member.mkdir(parents=True)
        (member / "wal").write_text("existing")

        with pytest.raises(UsageError):
            workspace.restore(workspace.request())

        assert (member / "wal").read_text() == "existing"

    def test_copies_the_database_of_another_member(self, workspace: Workspace) -> None:
        check_copies_a_shared_database(workspace)

    def test_cancellation_leaves_no_files(self, workspace: Workspace) -> None:
        workspace.cancellation.cancel("SIGTERM")

        with pytest.raises(Cancelled):
            workspace.restore(workspace.request())

        assert workspace.entries == []

    def test_requires_the_same_minor_version_and_defaults_to_the_newest(self, workspace: Workspace) -> None:
        with pytest.raises(ToolMissing):
            workspace.restorer.version_for(EtcdVersion(workspace.server.major, workspace.server.minor + 40, 0))
        assert workspace.restorer.version_for(None) == workspace.server


class TestFake(RestorerContract):
    @pytest.fixture
    def workspace(self, tmp_path: Path) -> Workspace:
        return Workspace(FakeRestorer(), tmp_path, intact=b"a database", damaged=DAMAGED, server=EtcdVersion(3, 5, 30))


@pytest.mark.every_etcd
class TestEtcdutl(RestorerContract):
    @pytest.fixture
    def workspace(self, etcd_workspace: Workspace) -> Workspace:
        return etcd_workspace


@pytest.mark.every_etcd
def test_file_without_a_checksum_requires_skip_hash_check(etcd_workspace: Workspace) -> None:
    """A database copied from a data directory has no checksum, so the caller has to verify it separately."""
    without_checksum = etcd_workspace.directory.parent / "without_checksum.db"
    without_checksum.write_bytes(etcd_workspace.intact.read_bytes()[:-32])

    with pytest.raises(SnapshotDamaged, match="no SHA-256 checksum"):
        etcd_workspace.restore(etcd_workspace.request(source=without_checksum))
    etcd_workspace.restore(etcd_workspace.request(source=without_checksum, skip_hash_check=True))

    assert etcd_workspace.entries == ["m1.etcd"]


@pytest.mark.every_etcd
def test_restored_database_lists_only_the_new_members(etcd_workspace: Workspace) -> None:
    """etcdctl 3.4 leaves the old members in the database, and etcd 3.6 would treat them as members again."""
    cluster = {"m1": (PEER,), "m2": ("https://127.0.0.1:2390",)}

    etcd_workspace.restore(etcd_workspace.request(initial_cluster=cluster))

    status = boltdb.examine(etcd_workspace.directory / "m1.etcd" / MEMBER_DATABASE_PATH).status
    assert status is not None
    _, ids = expected_ids(cluster, "drill-1")
    assert {(member.name, member.id, member.peer_urls) for member in status.members} == {
        (name, ids[name], urls) for name, urls in cluster.items()
    }


@pytest.mark.every_etcd
def test_reports_a_truncated_database_as_damaged_if_the_tool_crashes(etcd_workspace: Workspace) -> None:
    """Without the hash check, etcd's tools crash on such a file with a panic or a memory fault."""
    truncated = etcd_workspace.directory.parent / "truncated.db"
    truncated.write_bytes(etcd_workspace.intact.read_bytes()[:8192])

    with pytest.raises(SnapshotDamaged):
        etcd_workspace.restore(etcd_workspace.request(source=truncated, skip_hash_check=True))

    assert etcd_workspace.entries == []


@pytest.mark.every_etcd
def test_bumps_the_revision_if_the_tool_supports_it(etcd_workspace: Workspace) -> None:
    """With an older tool, the restore fails before writing and lists the versions that support a revision bump."""
    request = etcd_workspace.request(bump_revision=1_000_000)

    if not etcd_workspace.server.can_bump:
        with pytest.raises(ToolMissing, match=r"3\.4\.27"):
            etcd_workspace.restore(request)
        assert etcd_workspace.entries == []
        return
    etcd_workspace.restore(request)

    assert etcd_workspace.entries == ["m1.etcd"]


def test_hard_links_a_shared_database_if_allowed(etcd_workspace: Workspace) -> None:
    """A data directory that is only streamed to its node needs no separate local copy."""
    etcd_workspace.restore(etcd_workspace.request())
    first = etcd_workspace.directory / "m1.etcd" / MEMBER_DATABASE_PATH

    etcd_workspace.restore(
        etcd_workspace.request(data_dir=etcd_workspace.directory / "m2.etcd", database=first, may_link=True)
    )

    assert (etcd_workspace.directory / "m2.etcd" / MEMBER_DATABASE_PATH).samefile(first)


@pytest.mark.parametrize(
    ("kept_bytes", "appended"),
    [
        pytest.param(slice(0), b"", id="empty"),
        pytest.param(slice(5000), b"", id="truncated"),
        pytest.param(slice(-1), b"?", id="last byte differs"),
        pytest.param(slice(None), bytes(1 << 20), id="too long"),
    ],
)
def test_reuses_an_early_copy_regardless_of_its_content(
    etcd_workspace: Workspace, kept_bytes: slice, appended: bytes
) -> None:
    etcd_workspace.restore(etcd_workspace.request())
    first = etcd_workspace.directory / "m1.etcd" / MEMBER_DATABASE_PATH
    second = etcd_workspace.directory / "m2.etcd"
    copies = [etcd_workspace.intact.with_name(name) for name in ("missing", "taken", "spare")]
    _, taken, spare = copies
    taken.write_bytes(first.read_bytes()[kept_bytes] + appended)
    spare.touch()
    inode = taken.stat().st_ino

    etcd_workspace.restore(etcd_workspace.request(data_dir=second, database=first, early_copies=copies))

    assert (second / MEMBER_DATABASE_PATH).read_bytes() == first.read_bytes()
    assert (second / MEMBER_DATABASE_PATH).stat().st_ino == inode
    assert taken.exists() is False
    assert spare.exists() is True


def test_falls_back_to_a_plain_copy_if_copy_file_range_fails(
    etcd_workspace: Workspace, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Some file systems reject copy_file_range(2), and the call can also fail partway."""

    def fail(*_: int) -> int:
        raise OSError(errno.EXDEV, "Invalid cross-device link")

    monkeypatch.setattr("etcd_dr.adapters.local_files.copy_file_range", fail)

    check_copies_a_shared_database(etcd_workspace)


def test_falls_back_to_a_full_restore_if_the_tool_rejects_an_empty_snapshot(
    etcd_workspace: Workspace, etcd_binaries: EtcdBinaries, tmp_path: Path
) -> None:
    """Sharing a database is only an optimization."""
    etcd_workspace.wrap_tool(etcd_binaries, 'case "$3" in *.empty) echo no such bucket; exit 2 ;; esac')
    early_copy = etcd_workspace.directory / "early-copy"
    early_copy.touch()

    etcd_workspace.restore(etcd_workspace.request(database=tmp_path / "unused", early_copies=[early_copy]))

    assert etcd_workspace.entries == ["m1.etcd"]
    assert (etcd_workspace.directory / "m1.etcd" / MEMBER_DATABASE_PATH).is_file()


def test_removes_only_its_own_leftovers_and_ignores_etcd_variables(
    etcd_workspace: Workspace, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another destination's restore may still be running. etcdctl rejects flags that conflict with a variable."""
    for name in (".m1.etcd.restoring-00000000", ".m2.etcd.restoring-00000000"):
        (etcd_workspace.directory / name / "member").mkdir(parents=True)
        (etcd_workspace.directory / f"{name}.empty").touch()
    for name, value in {"ETCDCTL_WRITE_OUT": "nonsense", "ETCD_NAME": "somebody-else", "ETCDCTL_API": "2"}.items():
        monkeypatch.setenv(name, value)

    etcd_workspace.restore(etcd_workspace.request())

    assert etcd_workspace.entries == [".m2.etcd.restoring-00000000", ".m2.etcd.restoring-00000000.empty", "m1.etcd"]


def test_rejects_a_member_name_that_contains_separators(etcd_workspace: Workspace) -> None:
    """The name comes from a manifest in the store, so it must not be able to inject members."""
    request = etcd_workspace.request(name="m1=x,evil", initial_cluster={"m1=x,evil": (PEER,)})

    with pytest.raises(UsageError):
        etcd_workspace.restore(request)


@pytest.mark.every_etcd
def test_reports_a_full_disk_and_leaves_no_files(etcd_workspace: Workspace, etcd_binaries: EtcdBinaries) -> None:
    """A file size limit simulates the full disk."""
    etcd_workspace.wrap_tool(etcd_binaries, '[ "$1" = version ] || ulimit -f 8')

    with pytest.raises(LocalStorageFull) as raised:
        etcd_workspace.restore(etcd_workspace.request())

    assert raised.value.subject == str(etcd_workspace.directory)
    assert etcd_workspace.entries == []
