"""What an examination says of whole files, whatever their shape."""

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
from fakes.written_databases import SHAPES, busy_history
from rows import rows


def assert_read_as_written(history: EtcdHistory, shape: Shape, *, compacted: int) -> None:
    """Hash, revisions and counts depend on the content alone; layout shows in pages only."""
    file = BoltFile(history.buckets(), shape)

    examination = examine(file.sealed(), with_hash_kv=True, check_trailer=True)

    status = examination.status
    assert (examination.findings, examination.is_intact) == ((), True)
    assert (status.status_hash, status.current_revision) == (status_hash(history.buckets()), history.revision)
    assert (status.live_key_count, status.key_record_count) == (len(history.live_keys()), len(history.records))
    assert status.record_count == sum(map(len, history.buckets().values()))
    assert status.hash_kv.hash == history.hash_kv(history.revision, compacted)
    assert (status.page_size, status.txid) == (shape.page_size, shape.txid)
    assert status.total_size_bytes == file.high_water * shape.page_size == len(file.raw())
    assert (status.free_page_count, status.freelist_synced) == (len(file.free), shape.synced_freelist)
    assert status.in_use_bytes == (file.high_water - len(file.free)) * shape.page_size
    if compacted > 0:
        assert status.revision - 100 == status.compact_revision == status.finished_compact_revision == compacted


@rows("shape", SHAPES)
def test_numbers_are_etcds_whatever_the_shape(shape: Shape) -> None:
    history = busy_history()
    history.put(b"/large", bytes(100_000))
    history.compact(history.revision - 100)

    assert_read_as_written(history, shape, compacted=history.revision - 100)


@given(
    st.builds(busy_history, st.integers(0, 1 << 30), writes=st.integers(0, 120)),
    st.builds(Shape, st.sampled_from([1024, 4096]), st.integers(1, 9), st.integers(2, 5), inline=..., uneven=...),
)
def test_any_history_in_any_shape_is_read_as_written(history: EtcdHistory, shape: Shape) -> None:
    assert_read_as_written(history, shape, compacted=-1)


def test_small_buckets_are_understood() -> None:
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

    status = examine(BoltFile(content).sealed()).status

    assert status.members == (
        Member(MEMBER_ID, "m1", ("https://10.0.0.1:2380",), ("https://10.0.0.1:2379",), is_learner=False),
    )
    assert status.removed_member_ids == (0x2F,)
    assert status.alarms == (Alarm(7, "NOSPACE"), Alarm(7, "alarm-9"))
    assert status.auth_enabled
    assert (status.cluster_version, status.storage_version) == ("3.6.0", "3.6.0")
    assert (status.consistent_index, status.term, status.lease_count) == (12, 3, 1)
    assert (status.compact_revision, status.scheduled_compact_revision) == (9, 9)
    assert (status.revision, status.current_revision) == (0, 9)


@pytest.mark.parametrize(("target", "left"), [("3.4.0", None), ("3.5.0", "3.5.0"), ("nonsense", "nonsense")])
def test_downgrade_that_keeps_35_from_starting_is_ended_in_its_place(target: str, left: str | None) -> None:
    """One from 3.6 to 3.5 harms no start, and stays as it is. No other byte changes."""
    record = b'{"target-version":"%s","enabled":true}' % target.encode()
    whole = BoltFile({**EtcdHistory().buckets(), b"cluster": {b"downgrade": record}}).sealed()

    ended = end_of_downgrade(whole)
    at, body = ended or (0, whole[:0])
    status = examine(whole[:at] + body + whole[at + len(body) :]).status

    assert (ended is None) == (left is not None)
    assert status.downgrade_to == left


def test_record_without_value_is_what_a_bump_leaves() -> None:
    """A restore with --bump-revision stores an empty value; it is a live key without a name, as etcdutl counts it."""
    history = busy_history()
    buckets = history.buckets()
    buckets[b"key"][revision_key(1_000_000, 0)] = b""

    examination = examine(BoltFile(buckets).sealed())

    assert examination.findings == ()
    assert examination.status.revision == 1_000_000
    assert examination.status.live_key_count == len(history.live_keys()) + 1


def test_live_keys_and_hash_are_only_computed_when_asked_for() -> None:
    snapshot = BoltFile(busy_history().buckets()).sealed()

    plain, full = examine(snapshot, live_keys=False).status, examine(snapshot, with_hash_kv=True).status

    assert (plain.live_key_count, plain.hash_kv, plain.status_hash) == (None, None, full.status_hash)


def test_file_gives_the_same_as_bytes_and_is_closed_by_whoever_leaves_early(tmp_path: Path) -> None:
    """Bytes are no file to share, so no worker is started for them."""
    snapshot, path = BoltFile(busy_history().buckets()).sealed(), tmp_path / "file.db"
    path.write_bytes(snapshot)

    with contextlib.closing(iter_records(path, b"key")) as records:
        assert next(records)[0] == revision_key(2, 0)

    assert path not in [each.readlink() for each in Path("/proc/self/fd").iterdir() if each.is_symlink()]
    assert all(examine(kind(snapshot), workers=4) == examine(path) for kind in (bytes, bytearray, memoryview))


def test_what_cannot_be_opened_is_an_error_not_a_finding(tmp_path: Path) -> None:
    """A file that is not there, a directory and a pipe are FileUnreadable; an empty file is damage."""
    empty = tmp_path / "empty"
    empty.touch()
    os.mkfifo(tmp_path / "pipe")

    for path in (tmp_path / "absent", tmp_path, tmp_path / "pipe", Path("/dev/null"), Path("nul\0byte")):
        with pytest.raises(FileUnreadable):
            examine(path)

    assert [finding.code for finding in examine(empty).errors] == ["file.too_short"]
