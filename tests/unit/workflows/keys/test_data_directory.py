"""Data directories as they are found on disks: whole, in parts, and of something else."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from etcd_dr.errors import SnapshotDamaged, UnsupportedFormat
from etcd_dr.workflows.keys.data_directory import find_data_directory
from fakes.data_directory import FakeDataDirectory, opened
from fakes.member_log import put, revoke, update
from rows import bend

A, B = b"/registry/configmaps/shop/a", b"/registry/configmaps/shop/b"


@pytest.fixture
def made(tmp_path: Path) -> FakeDataDirectory:
    return FakeDataDirectory(tmp_path / "etcd")


def lose_and_compact(made: FakeDataDirectory) -> int:
    """Delete a key, and compact that away; return the last revision at which it was there."""
    last = made.write((A, b"1"), (B, b"1"))
    made.compact(made.write((A, None)))
    return last


def changes(made: FakeDataDirectory) -> list[tuple[bytes, int, bytes | None]]:
    with opened(made.path) as versions:
        return [(each.key, each.revision, each.value) for each in versions.changes()]


@pytest.mark.parametrize("part", [".", "member", "member/snap", "member/wal", "member/snap/db"])
def test_what_was_compacted_is_found_by_any_part_and_nothing_is_written(made: FakeDataDirectory, part: str) -> None:
    last = lose_and_compact(made)
    before = {path: (path.stat().st_mtime_ns, path.stat().st_size) for path in made.path.rglob("*")}

    with opened(made.path / part) as versions:
        assert {key: each.value for key, each in versions.versions_at({A: last, B: last + 1}).items()} == {
            A: b"1",
            B: b"1",
        }
        assert list(versions.keys()) == [B]

    assert changes(made) == [(A, last + 1, None), (B, last, b"1"), (A, last, b"1")]
    assert {path: (path.stat().st_mtime_ns, path.stat().st_size) for path in made.path.rglob("*")} == before


def test_log_may_lie_elsewhere(made: FakeDataDirectory, tmp_path: Path) -> None:
    last, notes = lose_and_compact(made), list[str]()
    wal = (made.path / "member" / "wal").rename(tmp_path / "log")

    with opened(made.path, wal=wal) as whole, opened(made.path, notes=notes) as alone:
        assert (whole.versions_at({A: last})[A].value, list(alone.keys())) == (b"1", [B])
    assert "ETCD_WAL_DIR" in notes[0]


@pytest.mark.parametrize("database", ["gone", "cut", "of something else"])
def test_log_alone_gives_what_it_has(made: FakeDataDirectory, database: str) -> None:
    last, notes = lose_and_compact(made), list[str]()
    made.database.write_bytes(made.database.read_bytes()[:9000] if database == "cut" else b"x" * 9000)
    if database == "gone":
        made.database.unlink()

    with opened(made.path, notes=notes) as versions:
        assert (list(versions.keys()), versions.versions_at({A: last})[A].value, len(notes)) == ([B], b"1", 1)


def test_only_what_is_committed_is_newer_than_the_database(made: FakeDataDirectory) -> None:
    made.write((A, b"1"))
    made.log.commit()
    made.log.add(put(A, b"2"))
    made.log_file.write_bytes(bytes(made.log.data))

    assert changes(made) == [(A, 2, b"1")]


def test_newer_entries_are_judged_by_the_database(made: FakeDataDirectory) -> None:
    """Here a lease takes a key that only the database has, and one of two writes comes too late."""
    made.history.put(A, b"1", lease=7)
    seen = made.history.put(B, b"1")
    bend(made, "flush; purge").log.add(update(B, b"2", revision=seen), update(B, b"3", revision=seen), revoke(7))
    made.log_file.write_bytes(made.log.sealed())

    assert changes(made)[:2] == [(A, seen + 2, None), (B, seen + 1, b"2")]
    with opened(made.path) as versions:
        assert [key for key, _ in versions.live()] == [B]


def test_what_a_new_leader_overwrites_was_never_committed(made: FakeDataDirectory) -> None:
    made.log.index = made.log.add(put(A, b"lost"), put(B, b"lost too")) - 2
    made.log.add(put(A, b"1"))
    made.log_file.write_bytes(made.log.sealed())

    assert changes(made) == [(A, 2, b"1")]


def test_other_directories_are_refused(made: FakeDataDirectory, tmp_path: Path) -> None:
    with pytest.raises(UnsupportedFormat):
        find_data_directory(tmp_path)
    assert find_data_directory(tmp_path / "absent") is None
    made.database.write_bytes(b"x" * 9000)
    shutil.rmtree(made.path / "member" / "wal")
    with pytest.raises(SnapshotDamaged), opened(made.path):
        pass
