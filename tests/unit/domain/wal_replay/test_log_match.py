"""The comparison of a database's records with the writes in a log."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from types import SimpleNamespace
from typing import cast

import pytest

from etcd_dr.domain.database import DatabaseStatus
from etcd_dr.domain.wal_replay.log_match import ComparedRecord, LogMatch, match_log
from etcd_dr.domain.wal_replay.raft_log import RaftEntry
from fakes.member_log import Request, bytes_field, delete, put, update

LAST_REVISION = 31


def key(revision: int) -> bytes:
    return b"/key/%02d" % revision


def value(revision: int) -> bytes:
    return b"value %02d" % revision


def puts(first: int = 2, last: int = LAST_REVISION) -> list[Request]:
    return [put(key(revision), value(revision)) for revision in range(first, last + 1)]


def kubernetes_writes(first: int = 2, last: int = LAST_REVISION) -> list[Request]:
    return [update(key(revision), value(revision), revision=0) for revision in range(first, last + 1)]


def records(first: int = 2, last: int = LAST_REVISION, *, torn: int = 0) -> list[ComparedRecord]:
    """Return the records that these writes create, oldest first."""
    intact = (ComparedRecord(r, key(r), hash(value(r)), len(value(r))) for r in range(first, last + 1))
    return [replace(record, digest=1) if record.revision == torn else record for record in intact]


def match(
    stored: Sequence[ComparedRecord],
    requests: Sequence[Request],
    *,
    before_gap: Sequence[Request] = (),
    compact_revision: int = -1,
    keeps_last_deletion: bool = False,
) -> LogMatch:
    revision = stored[-1].revision if stored else 0
    status = SimpleNamespace(
        revision=revision,
        current_revision=max(revision, compact_revision, 1),
        compact_revision=compact_revision,
        consistent_index=100,
        auth_enabled=False,
        alarms=(),
    )
    return match_log(
        cast("DatabaseStatus", status),
        stored[::-1],
        [RaftEntry(0, False, bytes_field(*request)) for request in requests],
        earlier_entries=[RaftEntry(0, False, bytes_field(*request)) for request in before_gap],
        keeps_last_deletion=keeps_last_deletion,
    )


@pytest.mark.parametrize("requests", [puts(), kubernetes_writes(), puts(20)], ids=["puts", "transactions", "restored"])
def test_database_matches_its_own_log(requests: list[Request]) -> None:
    assert match(records(), requests) == LogMatch(has_shared_write=True)


def test_transaction_without_a_record_may_have_failed() -> None:
    result = match(records(), kubernetes_writes(last=LAST_REVISION + 1))

    assert result == LogMatch(has_shared_write=True, has_unexplained_writes=True)


def test_put_may_have_been_denied_before_authentication_was_disabled() -> None:
    auth_disable = (1011, b"")

    result = match(records(), [*puts(last=20), put(b"/denied", b""), auth_disable, *puts(21)])

    assert result == LogMatch(has_shared_write=True)


def test_log_of_another_cluster_is_a_conflict() -> None:
    result = match(records(last=5), puts(40, 50))

    assert result.conflict
    assert not result.damage


def test_database_that_lacks_the_last_writes_of_its_own_log_is_damaged() -> None:
    assert match(records(last=20), puts()).damage


@pytest.mark.parametrize("torn", [3, 20, LAST_REVISION])
def test_torn_value_is_damage(torn: int) -> None:
    assert match(records(torn=torn), kubernetes_writes()).damage


@pytest.mark.parametrize("torn", [10, 25])
def test_torn_value_is_damage_even_if_the_log_ends_before_the_applied_index(torn: int) -> None:
    assert match(records(torn=torn), [], before_gap=kubernetes_writes(last=25)).damage


def test_update_after_the_end_of_the_log_is_not_a_torn_value() -> None:
    stored = records(last=30)
    stored.append(ComparedRecord(31, key(20), hash(value(31)), len(value(31))))
    del stored[18]  # The first value of the key was compacted.

    assert match(stored, [], before_gap=kubernetes_writes(last=25), compact_revision=31) == LogMatch()


@pytest.mark.parametrize("stored", [records(last=9) + records(11), records(25)], ids=["middle", "start"])
def test_missing_revision_after_the_compaction_is_damage(stored: list[ComparedRecord]) -> None:
    assert match(stored, [], compact_revision=5).damage


@pytest.mark.parametrize("stored", [records(last=3), []], ids=["old leaf", "empty leaf"])
def test_compaction_does_not_explain_an_old_root_page(stored: list[ComparedRecord]) -> None:
    assert match(stored, kubernetes_writes(20), compact_revision=LAST_REVISION).damage


def test_compaction_does_not_explain_a_missing_key_that_was_never_deleted() -> None:
    assert match(records(25), puts(), compact_revision=28).damage


def test_old_etcd_may_have_compacted_the_last_deletion() -> None:
    result = match(records(last=30), [*puts(), delete(key(31))], compact_revision=32)

    assert result == LogMatch(has_shared_write=True)


@pytest.mark.parametrize("keeps_last_deletion", [False, True])
def test_without_a_log_the_version_decides_about_a_missing_last_record(keeps_last_deletion: bool) -> None:
    result = match(records(last=30), [], compact_revision=32, keeps_last_deletion=keeps_last_deletion)

    assert bool(result.damage) is keeps_last_deletion
