"""Tests the results of `examine` for intact files with different page layouts."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_dr.boltdb import end_of_downgrade, examine, iter_records
from etcd_dr.domain.cluster import Alarm, Member
from etcd_dr.errors import FileUnreadable
from fakes.bolt_file import BoltFile, Content, Shape
from fakes.etcd_history import MEMBER_ID, EtcdHistory, revision_key, status_hash
from fakes.sample_databases import SHAPES, random_history


def assert_status_matches_history(history: EtcdHistory, shape: Shape, *, compacted: int) -> None:
    """Check the status. Hashes, revisions and record counts must not depend on the page layout."""
    file = BoltFile(history.buckets(), shape)

    examination = examine(file.snapshot_bytes(), with_hash_kv=True, check_trailer=True)

    status = examination.status
    assert examination.findings == ()
    assert examination.is_intact
    assert status.status_hash == status_hash(history.buckets())
    assert status.current_revision == history.revision
    assert status.live_key_count == len(history.live_keys())
    assert status.key_record_count == len(history.records)
    assert status.record_count == sum(map(len, history.buckets().values()))
    assert status.hash_kv.hash == history.hash_kv(history.revision, compacted)
    assert status.page_size == shape.page_size
    assert status.txid == shape.txid
    assert status.total_size_bytes == file.high_water * shape.page_size == len(file.raw())
    assert status.free_page_count == len(file.free)
    assert status.freelist_synced == shape.synced_freelist
    assert status.in_use_bytes == (file.high_water - len(file.free)) * shape.page_size
    if compacted > 0:
        assert status.revision - 100 == status.compact_revision == status.finished_compact_revision == compacted


@pytest.mark.parametrize("shape", SHAPES.values(), ids=SHAPES.keys())
def test_status_of_a_compacted_database_matches_its_history(shape: Shape) -> None:
    history = random_history()
    history.put(b"/large", bytes(100_000))
    history.compact(history.revision - 100)

    assert_status_matches_history(history, shape, compacted=history.revision - 100)


@given(
    st.builds(random_history, st.integers(0, 1 << 30), writes=st.integers(0, 120)),
    st.builds(
        Shape, st.sampled_from([1024, 4096]), st.integers(1, 9), st.integers(2, 5), inline=..., shallow_first_leaf=...
    ),
)
def test_status_matches_any_history_in_any_layout(history: EtcdHistory, shape: Shape) -> None:
    assert_status_matches_history(history, shape, compacted=-1)


def test_parses_the_metadata_buckets() -> None:
    content: dict[bytes, Content | bytes] = {
        **EtcdHistory().buckets(),
        b"alarm": {b"\x08\x07\x10\x01": b"", b"\x08\x07\x10\x09": b""},
        b"auth": {b"authEnabled": b"\x01", b"authRevision": bytes(8)},
        b"cluster": {b"clusterVersion": b"3.6.0", b"downgrade": b'{"target-version":"","enabled":false}'},
        b"lease": {(77).to_bytes(8): b"\x08\x4d\x10\x3c"},
        b"members_removed": {b"2f": b"removed"},
        b"meta": {
            b"consistent_index": (12).to_bytes(8),
            b"term": (3).to_bytes(8),
            b"storageVersion": b"3.6.0",
            b"confState": b'{"voters":[1]}',
            b"scheduledCompactRev": revision_key(9, 0),
            b"finishedCompactRev": revision_key(8, 0),
        },
    }

    status = examine(BoltFile(content).snapshot_bytes()).status

    assert status.members == (
        Member(MEMBER_ID, "m1", ("https://10.0.0.1:2380",), ("https://10.0.0.1:2379",), is_learner=False),
    )
    assert status.removed_member_ids == (0x2F,)
    assert status.alarms == (Alarm(7, "NOSPACE"), Alarm(7, "alarm-9"))
    assert status.auth_enabled
    assert status.cluster_version == "3.6.0"
    assert status.storage_version == "3.6.0"
    assert status.consistent_index == 12
    assert status.term == 3
    assert status.lease_count == 1
    assert status.compact_revision == 9
    assert status.scheduled_compact_revision == 9
    assert status.revision == 0
    assert status.current_revision == 9


@pytest.mark.parametrize(
    ("target", "remaining_target"), [("3.4.0", None), ("3.5.0", "3.5.0"), ("nonsense", "nonsense")]
)
def test_cancels_only_a_downgrade_to_3_4(target: str, remaining_target: str | None) -> None:
    """A pending downgrade to 3.4 prevents etcd 3.5 from starting, while one from 3.6 to 3.5 is harmless.

    The record is patched in place.
    """
    record = b'{"target-version":"%s","enabled":true}' % target.encode()
    snapshot = BoltFile({**EtcdHistory().buckets(), b"cluster": {b"downgrade": record}}).snapshot_bytes()

    patch = end_of_downgrade(snapshot)
    offset, body = patch or (0, snapshot[:0])
    status = examine(snapshot[:offset] + body + snapshot[offset + len(body) :]).status

    assert (patch is None) == (remaining_target is not None)
    assert status.downgrade_to == remaining_target


def test_accepts_the_empty_record_of_a_revision_bump() -> None:
    """A restore with --bump-revision writes an empty record, which etcdutl counts as a live key."""
    history = random_history()
    buckets = history.buckets()
    buckets[b"key"][revision_key(1_000_000, 0)] = b""

    examination = examine(BoltFile(buckets).snapshot_bytes())

    assert examination.findings == ()
    assert examination.status.revision == 1_000_000
    assert examination.status.live_key_count == len(history.live_keys()) + 1


def test_live_key_count_and_hash_kv_are_optional() -> None:
    snapshot = BoltFile(random_history().buckets()).snapshot_bytes()

    plain = examine(snapshot, live_keys=False).status
    full = examine(snapshot, with_hash_kv=True).status

    assert plain.live_key_count is None
    assert plain.hash_kv is None
    assert plain.status_hash == full.status_hash


def test_closing_the_record_iterator_early_closes_the_file(tmp_path: Path) -> None:
    path = tmp_path / "file.db"
    path.write_bytes(BoltFile(random_history().buckets()).snapshot_bytes())

    with contextlib.closing(iter_records(path, b"key")) as records:
        assert next(records)[0] == revision_key(2, 0)

    assert path not in [fd.readlink() for fd in Path("/proc/self/fd").iterdir() if fd.is_symlink()]


def test_buffer_and_file_give_the_same_result(tmp_path: Path) -> None:
    """Workers need a shared file, so `workers` has no effect for a buffer."""
    snapshot = BoltFile(random_history().buckets()).snapshot_bytes()
    path = tmp_path / "file.db"
    path.write_bytes(snapshot)

    for buffer_type in (bytes, bytearray, memoryview):
        assert examine(buffer_type(snapshot), workers=4) == examine(path)


def test_unreadable_path_raises_but_an_empty_file_is_reported_as_damaged(tmp_path: Path) -> None:
    empty = tmp_path / "empty"
    empty.touch()
    os.mkfifo(tmp_path / "pipe")

    for path in (tmp_path / "absent", tmp_path, tmp_path / "pipe", Path("/dev/null"), Path("nul\0byte")):
        with pytest.raises(FileUnreadable):
            examine(path)

    assert [finding.code for finding in examine(empty).errors] == ["file.too_short"]
