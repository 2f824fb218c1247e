"""One suite for restorers: the fake and etcd's own tools, every version at hand, keep the same contract."""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Callable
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
from etcd_dr.domain.recovery.new_cluster import expected_ids
from etcd_dr.errors import Cancelled, FileUnreadable, LocalStorageFull, SnapshotDamaged, ToolMissing, UsageError
from etcd_dr.ports.programs import MemberRestoreRequest, Restorer
from fakes.restorer import DAMAGED, FakeRestorer
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import ClusterSettings, EtcdBinaries, LocalCluster

PEER = "https://127.0.0.1:2380"


class Bench:
    """A restorer with a whole and a damaged source, and the version of server that it is for."""

    def __init__(self, restorer: Restorer, place: Path, *, whole: bytes, damaged: bytes, server: EtcdVersion) -> None:
        self.restorer, self.server = restorer, server
        self.directory, self.whole, self.damaged = place / "restored", place / "whole.db", place / "damaged.db"
        self.directory.mkdir()
        self.whole.write_bytes(whole)
        self.damaged.write_bytes(damaged)
        self.cancellation = CancellationSwitch()

    def order(self, **changes: Any) -> MemberRestoreRequest:
        plain = MemberRestoreRequest(self.whole, self.directory / "m1.etcd", "m1", (PEER,), {"m1": (PEER,)}, "drill-1")
        return replace(plain, **changes)

    def restore(self, order: MemberRestoreRequest) -> None:
        self.restorer.restore(order, server=self.server, cancellation=self.cancellation)

    def wrap_tool(self, binaries: EtcdBinaries, first: str) -> None:
        """Let a line of shell come before the real tool."""
        real, tools = binaries.etcdutl or binaries.etcdctl, self.directory.parent / "tools"
        tools.mkdir()
        (tools / real.name).write_text(f'#!/bin/sh\n{first}\nexec {real} "$@"\n')
        (tools / real.name).chmod(0o755)
        self.restorer = EtcdutlRestorer(InstalledPrograms([tools]))

    @property
    def left(self) -> list[str]:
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
def etcd_bench(etcd_binaries: EtcdBinaries, saved_snapshot: bytes, tmp_path: Path) -> Bench:
    damaged = saved_snapshot.replace(b"easy to find", b"hard to find")
    server = EtcdVersion.parse(etcd_binaries.version)
    assert server is not None
    restorer = EtcdutlRestorer(InstalledPrograms([etcd_binaries.etcd.parent]))
    return Bench(restorer, tmp_path, whole=saved_snapshot, damaged=damaged, server=server)


def whole_directory_appears_and_the_source_is_left_alone(bench: Bench) -> None:
    before, bytes_before, made = bench.whole.stat(), bench.whole.read_bytes(), bench.directory / "m1.etcd"

    bench.restore(bench.order())

    assert (bench.left, stat.S_IMODE(made.stat().st_mode), (made / MEMBER_DATABASE_PATH).is_file()) == (
        ["m1.etcd"],
        0o700,
        True,
    )
    after = bench.whole.stat()
    assert bench.whole.read_bytes() == bytes_before
    assert (after.st_mtime_ns, after.st_ino, after.st_mode) == (before.st_mtime_ns, before.st_ino, before.st_mode)


def damage_leaves_nothing(bench: Bench) -> None:
    with pytest.raises(SnapshotDamaged):
        bench.restore(bench.order(source=bench.damaged))

    assert bench.left == []


def missing_source_is_named(bench: Bench) -> None:
    with pytest.raises(FileUnreadable) as caught:
        bench.restore(bench.order(source=bench.directory / "gone.db"))

    assert caught.value.subject.endswith("gone.db")


def data_is_never_overwritten(bench: Bench) -> None:
    precious = bench.directory / "m1.etcd" / "member"
    precious.mkdir(parents=True)
    (precious / "wal").write_text("precious")

    with pytest.raises(UsageError):
        bench.restore(bench.order())

    assert (precious / "wal").read_text() == "precious"


def another_members_database_is_copied(bench: Bench) -> None:
    (bench.directory / "m1.etcd").mkdir()  # an empty directory is no data
    bench.restore(bench.order())
    first = bench.directory / "m1.etcd" / MEMBER_DATABASE_PATH

    bench.restore(bench.order(data_dir=bench.directory / "m2.etcd", database=first))

    second = bench.directory / "m2.etcd" / MEMBER_DATABASE_PATH
    assert bench.left == ["m1.etcd", "m2.etcd"]
    assert second.read_bytes() == first.read_bytes()
    assert not second.samefile(first)


def cancelled_leaves_nothing(bench: Bench) -> None:
    bench.cancellation.cancel("SIGTERM")

    with pytest.raises(Cancelled):
        bench.restore(bench.order())

    assert bench.left == []


def other_minor_is_refused_and_an_unknown_server_gets_the_newest(bench: Bench) -> None:
    with pytest.raises(ToolMissing):
        bench.restorer.version_for(EtcdVersion(bench.server.major, bench.server.minor + 40, 0))
    assert bench.restorer.version_for(None) == bench.server


PROMISES: tuple[Callable[[Bench], None], ...] = (
    whole_directory_appears_and_the_source_is_left_alone,
    damage_leaves_nothing,
    missing_source_is_named,
    data_is_never_overwritten,
    another_members_database_is_copied,
    cancelled_leaves_nothing,
    other_minor_is_refused_and_an_unknown_server_gets_the_newest,
)
each_promise = pytest.mark.parametrize("promise", PROMISES, ids=lambda promise: promise.__name__)


@each_promise
def test_fake_keeps(promise: Callable[[Bench], None], tmp_path: Path) -> None:
    promise(Bench(FakeRestorer(), tmp_path, whole=b"a database", damaged=DAMAGED, server=EtcdVersion(3, 5, 30)))


@pytest.mark.every_etcd
@each_promise
def test_etcds_own_tool_keeps(promise: Callable[[Bench], None], etcd_bench: Bench) -> None:
    promise(etcd_bench)


@pytest.mark.every_etcd
def test_file_without_trailer_needs_to_be_said(etcd_bench: Bench) -> None:
    """A database copied from a data directory is refused, and taken when its content was proven otherwise."""
    bare = etcd_bench.directory.parent / "bare.db"
    bare.write_bytes(etcd_bench.whole.read_bytes()[:-32])

    with pytest.raises(SnapshotDamaged, match="no SHA-256 checksum"):
        etcd_bench.restore(etcd_bench.order(source=bare))
    etcd_bench.restore(etcd_bench.order(source=bare, skip_hash_check=True))

    assert etcd_bench.left == ["m1.etcd"]


@pytest.mark.every_etcd
def test_restored_database_lists_the_new_members_alone(etcd_bench: Bench) -> None:
    """etcdctl of 3.4 leaves those of before in it, and etcd 3.6 takes them for members again."""
    cluster = {"m1": (PEER,), "m2": ("https://127.0.0.1:2390",)}

    etcd_bench.restore(etcd_bench.order(initial_cluster=cluster))

    status = boltdb.examine(etcd_bench.directory / "m1.etcd" / MEMBER_DATABASE_PATH).status
    assert status is not None
    _, ids = expected_ids(cluster, "drill-1")
    assert {(member.name, member.id, member.peer_urls) for member in status.members} == {
        (name, ids[name], urls) for name, urls in cluster.items()
    }


@pytest.mark.every_etcd
def test_truncated_database_is_damage_however_the_tool_dies(etcd_bench: Bench) -> None:
    """With the hash check off, etcd's tools end in a panic or a memory fault; both mean the file."""
    cut = etcd_bench.directory.parent / "cut.db"
    cut.write_bytes(etcd_bench.whole.read_bytes()[:8192])

    with pytest.raises(SnapshotDamaged):
        etcd_bench.restore(etcd_bench.order(source=cut, skip_hash_check=True))

    assert etcd_bench.left == []


@pytest.mark.every_etcd
def test_revision_is_raised_where_the_tool_can(etcd_bench: Bench) -> None:
    """A tool that cannot is said to be missing, with the versions that can, before anything is written."""
    order = etcd_bench.order(bump_revision=1_000_000)

    if not etcd_bench.server.can_bump:
        with pytest.raises(ToolMissing, match=r"3\.4\.27"):
            etcd_bench.restore(order)
        assert etcd_bench.left == []
        return
    etcd_bench.restore(order)

    assert etcd_bench.left == ["m1.etcd"]


def test_database_is_one_file_where_nothing_will_write(etcd_bench: Bench) -> None:
    """What is streamed to its node needs no copy of its own here."""
    etcd_bench.restore(etcd_bench.order())
    first = etcd_bench.directory / "m1.etcd" / MEMBER_DATABASE_PATH

    etcd_bench.restore(etcd_bench.order(data_dir=etcd_bench.directory / "m2.etcd", database=first, may_link=True))

    assert (etcd_bench.directory / "m2.etcd" / MEMBER_DATABASE_PATH).samefile(first)


@pytest.mark.parametrize(
    "early",
    [lambda _: b"", lambda whole: whole[:5000], lambda whole: whole[:-1] + b"?", lambda whole: whole + bytes(1 << 20)],
    ids=["empty", "short", "other", "long"],
)
def test_early_copy_becomes_the_database_whatever_it_holds(etcd_bench: Bench, early: Callable[[bytes], bytes]) -> None:
    etcd_bench.restore(etcd_bench.order())
    first, second = etcd_bench.directory / "m1.etcd" / MEMBER_DATABASE_PATH, etcd_bench.directory / "m2.etcd"
    _, taken, spare = copies = [etcd_bench.whole.with_name(name) for name in ("missing", "taken", "spare")]
    taken.write_bytes(early(first.read_bytes()))
    spare.touch()
    inode = taken.stat().st_ino

    etcd_bench.restore(etcd_bench.order(data_dir=second, database=first, early_copies=copies))

    assert ((second / MEMBER_DATABASE_PATH).read_bytes(), (second / MEMBER_DATABASE_PATH).stat().st_ino) == (
        first.read_bytes(),
        inode,
    )
    assert (taken.exists(), spare.exists()) == (False, True)


def test_database_is_copied_where_the_kernel_cannot(etcd_bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    """copy_file_range(2) is refused by some file systems, and may give up on the way."""

    def refuse(*_: int) -> int:
        raise OSError(errno.EXDEV, "Invalid cross-device link")

    monkeypatch.setattr(os, "copy_file_range", refuse)

    another_members_database_is_copied(etcd_bench)


def test_tool_that_refuses_an_empty_snapshot_restores_the_whole_one(
    etcd_bench: Bench, etcd_binaries: EtcdBinaries, tmp_path: Path
) -> None:
    """Sharing saves time; a tool that it does not work with costs no more than that."""
    etcd_bench.wrap_tool(etcd_binaries, 'case "$3" in *.empty) echo no such bucket; exit 2 ;; esac')
    (early := etcd_bench.directory / "takes-room").touch()

    etcd_bench.restore(etcd_bench.order(database=tmp_path / "is-not-looked-at", early_copies=[early]))

    assert etcd_bench.left == ["m1.etcd"]
    assert (etcd_bench.directory / "m1.etcd" / MEMBER_DATABASE_PATH).is_file()


def test_neither_remains_nor_the_environment_disturb_the_tool(
    etcd_bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Remains of another destination may be in the making. etcdctl refuses flags that a variable contradicts."""
    for name in (".m1.etcd.restoring-00000000", ".m2.etcd.restoring-00000000"):
        (etcd_bench.directory / name / "member").mkdir(parents=True)
        (etcd_bench.directory / f"{name}.empty").touch()
    for name, value in {"ETCDCTL_WRITE_OUT": "nonsense", "ETCD_NAME": "somebody-else", "ETCDCTL_API": "2"}.items():
        monkeypatch.setenv(name, value)

    etcd_bench.restore(etcd_bench.order())

    assert etcd_bench.left == [".m2.etcd.restoring-00000000", ".m2.etcd.restoring-00000000.empty", "m1.etcd"]


def test_names_that_etcd_would_take_apart_are_refused(etcd_bench: Bench) -> None:
    """A name comes from a manifest, hence from a bucket: it must not add members."""
    order = etcd_bench.order(name="m1=x,evil", initial_cluster={"m1=x,evil": (PEER,)})

    with pytest.raises(UsageError):
        etcd_bench.restore(order)


@pytest.mark.every_etcd
def test_disk_without_room_is_told_as_that(etcd_bench: Bench, etcd_binaries: EtcdBinaries) -> None:
    """A limit on the size of files fails like a full disk, in the tool's words; nothing is left."""
    etcd_bench.wrap_tool(etcd_binaries, '[ "$1" = version ] || ulimit -f 8')

    with pytest.raises(LocalStorageFull) as caught:
        etcd_bench.restore(etcd_bench.order())

    assert caught.value.subject == str(etcd_bench.directory)
    assert etcd_bench.left == []
