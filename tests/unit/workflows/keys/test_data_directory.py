"""Reading keys from complete, partial and invalid etcd data directories."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from etcd_dr.errors import SnapshotDamaged, UnsupportedFormat
from etcd_dr.workflows.keys.data_directory import find_data_directory
from fakes.data_directory import FakeDataDirectory, open_key_history
from fakes.member_log import put, revoke, update

A, B = b"/registry/configmaps/shop/a", b"/registry/configmaps/shop/b"


@pytest.fixture
def data_dir(tmp_path: Path) -> FakeDataDirectory:
    return FakeDataDirectory(tmp_path / "etcd")


def delete_and_compact(data_dir: FakeDataDirectory) -> int:
    """Write A and B, delete A, and compact. Return the last revision at which A existed."""
    revision = data_dir.write((A, b"1"), (B, b"1"))
    data_dir.compact(data_dir.write((A, None)))
    return revision


def changes(data_dir: FakeDataDirectory) -> list[tuple[bytes, int, bytes | None]]:
    with open_key_history(data_dir.path) as versions:
        return [(change.key, change.revision, change.value) for change in versions.changes()]


def mtimes_and_sizes(directory: Path) -> dict[Path, tuple[int, int]]:
    return {path: (path.stat().st_mtime_ns, path.stat().st_size) for path in directory.rglob("*")}


@pytest.mark.parametrize("subpath", [".", "member", "member/snap", "member/wal", "member/snap/db"])
def test_reads_compacted_keys_from_any_subpath_without_modifying_files(
    data_dir: FakeDataDirectory, subpath: str
) -> None:
    revision = delete_and_compact(data_dir)
    before = mtimes_and_sizes(data_dir.path)

    with open_key_history(data_dir.path / subpath) as versions:
        by_key = versions.versions_at({A: revision, B: revision + 1})
        assert {key: version.value for key, version in by_key.items()} == {A: b"1", B: b"1"}
        assert list(versions.keys()) == [B]

    assert changes(data_dir) == [(A, revision + 1, None), (B, revision, b"1"), (A, revision, b"1")]
    assert mtimes_and_sizes(data_dir.path) == before


def test_supports_a_separate_wal_directory(data_dir: FakeDataDirectory, tmp_path: Path) -> None:
    revision = delete_and_compact(data_dir)
    wal = (data_dir.path / "member" / "wal").rename(tmp_path / "log")
    notes: list[str] = []

    with (
        open_key_history(data_dir.path, wal=wal) as with_wal,
        open_key_history(data_dir.path, collect_warnings=notes) as without_wal,
    ):
        assert with_wal.versions_at({A: revision})[A].value == b"1"
        assert list(without_wal.keys()) == [B]
    assert "ETCD_WAL_DIR" in notes[0]


def assert_reads_keys_with_one_note(data_dir: FakeDataDirectory, revision: int) -> None:
    notes: list[str] = []
    with open_key_history(data_dir.path, collect_warnings=notes) as versions:
        assert list(versions.keys()) == [B]
        assert versions.versions_at({A: revision})[A].value == b"1"
        assert len(notes) == 1


def test_falls_back_to_the_wal_if_the_database_is_missing(data_dir: FakeDataDirectory) -> None:
    revision = delete_and_compact(data_dir)
    data_dir.database.unlink()

    assert_reads_keys_with_one_note(data_dir, revision)


def test_falls_back_to_the_wal_if_the_database_is_truncated(data_dir: FakeDataDirectory) -> None:
    revision = delete_and_compact(data_dir)
    data_dir.database.write_bytes(data_dir.database.read_bytes()[:9000])

    assert_reads_keys_with_one_note(data_dir, revision)


def test_falls_back_to_the_wal_if_the_database_has_an_unknown_format(data_dir: FakeDataDirectory) -> None:
    revision = delete_and_compact(data_dir)
    data_dir.database.write_bytes(b"x" * 9000)

    assert_reads_keys_with_one_note(data_dir, revision)


def test_ignores_uncommitted_wal_entries(data_dir: FakeDataDirectory) -> None:
    data_dir.write((A, b"1"))
    data_dir.log.commit()
    data_dir.log.add(put(A, b"2"))
    data_dir.log_file.write_bytes(bytes(data_dir.log.data))

    assert changes(data_dir) == [(A, 2, b"1")]


def test_applies_newer_wal_entries_to_the_state_in_the_database(data_dir: FakeDataDirectory) -> None:
    """The revoked lease deletes a key that only the database has, and the second update fails its comparison."""
    data_dir.history.put(A, b"1", lease=7)
    revision = data_dir.history.put(B, b"1")
    data_dir.flush()
    data_dir.purge()
    data_dir.log.add(update(B, b"2", revision=revision), update(B, b"3", revision=revision), revoke(7))
    data_dir.log_file.write_bytes(data_dir.log.committed_bytes())

    assert changes(data_dir)[:2] == [(A, revision + 2, None), (B, revision + 1, b"2")]
    with open_key_history(data_dir.path) as versions:
        assert [key for key, _ in versions.live()] == [B]


def test_ignores_wal_entries_that_a_new_leader_overwrote(data_dir: FakeDataDirectory) -> None:
    data_dir.log.index = data_dir.log.add(put(A, b"lost"), put(B, b"lost too")) - 2
    data_dir.log.add(put(A, b"1"))
    data_dir.log_file.write_bytes(data_dir.log.committed_bytes())

    assert changes(data_dir) == [(A, 2, b"1")]


def test_rejects_directories_without_usable_etcd_data(data_dir: FakeDataDirectory, tmp_path: Path) -> None:
    with pytest.raises(UnsupportedFormat):
        find_data_directory(tmp_path)
    assert find_data_directory(tmp_path / "absent") is None

    data_dir.database.write_bytes(b"x" * 9000)
    shutil.rmtree(data_dir.path / "member" / "wal")
    with pytest.raises(SnapshotDamaged), open_key_history(data_dir.path):
        pass
