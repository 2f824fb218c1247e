"""The position of a member's write-ahead log."""

from __future__ import annotations

from etcd_dr.domain.wal_position import WalPosition, read_wal_position
from fakes.member_log import MemberLogFile, alarm, delete, put, varint_field

_SNAPSHOT_RECORD = 5


def position_of(log: MemberLogFile, *, applied_index: int) -> WalPosition:
    return read_wal_position(log.name, bytes(log.data), applied_index=applied_index)


def test_counts_the_unapplied_entries_that_can_add_a_revision() -> None:
    log = MemberLogFile()
    log.add(put(b"applied", b"1"), put(b"a", b"1"), alarm(is_raised=False), delete(b"a"))
    log.entry(b"")  # A new leader appends an empty entry.
    log.commit(3)

    assert position_of(log, applied_index=1) == WalPosition(last_index=5, last_term=2, commit_index=3, pending_writes=2)


def test_ignores_entries_that_a_new_leader_has_replaced() -> None:
    log = MemberLogFile()
    log.add(put(b"a", b"1"), put(b"b", b"1"), put(b"c", b"1"))
    log.entry(b"", index=2)

    position = position_of(log, applied_index=1)

    assert (position.last_index, position.pending_writes) == (2, 0)


def test_an_empty_file_continues_the_previous_file() -> None:
    previous = MemberLogFile()
    previous.add(put(b"a", b"1"), put(b"b", b"1"), put(b"c", b"1"))

    assert position_of(previous.next(sequence=1), applied_index=1) == WalPosition(last_index=3, pending_writes=2)


def test_a_received_snapshot_extends_the_log() -> None:
    log = MemberLogFile()
    log.add(put(b"a", b"1"))
    log.record(_SNAPSHOT_RECORD, varint_field(1, 900) + varint_field(2, 7))

    assert position_of(log, applied_index=900) == WalPosition(last_index=900)


def test_the_log_ends_before_a_damaged_entry() -> None:
    log = MemberLogFile()
    log.add(put(b"a", b"first"), put(b"b", b"second"), put(b"c", b"third"))
    log.data[log.data.index(b"second")] ^= 1

    position = position_of(log, applied_index=3)

    assert position.last_index == 1
    assert "checksum mismatch" in position.problem
