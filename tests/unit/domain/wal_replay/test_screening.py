"""The comparison of a database's records with the requests in a log, which decides whether etcd checks the database."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import replace

import pytest

from etcd_dr import boltdb
from etcd_dr.domain.wal_replay.logged_writes import LoggedWrites
from etcd_dr.domain.wal_replay.permission_checks import depends_on_version
from etcd_dr.domain.wal_replay.raft_log import RaftEntry, WalSection, _Run
from etcd_dr.domain.wal_replay.screening import Screening, screen
from fakes.etcd_database import EtcdDatabase
from fakes.member_log import Request, alarm, bytes_field, delete, put, revoke, txn, update, varint_field

START = 100
"""The index after which the log starts."""


def database_with(*writes: tuple[bytes, bytes | None]) -> EtcdDatabase:
    database = EtcdDatabase()
    for write in writes:
        database.transact([write])
    return database


def screen_log(database: EtcdDatabase, requests: Sequence[Request], *, leases: Collection[int] = ()) -> Screening:
    last = START + len(requests)
    status = boltdb.examine(database.to_bytes()).intact_status
    assert status is not None
    entries = (RaftEntry(index, False, bytes_field(*request)) for index, request in enumerate(requests, START + 1))
    return screen(
        replace(status, consistent_index=last),
        [(record.revision_key, memoryview(record.stored)) for record in reversed(database.records)],
        leases,
        LoggedWrites(entries),
        [WalSection(START, runs=[_Run(2, START + 1, last)])],
    )


def grant(lease: int) -> Request:
    return 8, varint_field(1, 60) + varint_field(2, lease)


def test_database_that_agrees_with_its_log_gives_no_reason_for_a_replay() -> None:
    database = database_with((b"old", b"0"), (b"a", b"1"), (b"b", b"2"), (b"a", None), (b"c", b"3"))

    screening = screen_log(database, [put(b"a", b"1"), put(b"b", b"2"), delete(b"a", b"b"), put(b"c", b"3")])

    assert (screening.odd_keys, screening.idle_indexes, screening.has_shared_write) == (frozenset(), [], True)


@pytest.mark.parametrize(("compacted", "missing"), [(2, 3), (3, 0)])
def test_only_a_compaction_explains_a_missing_revision(compacted: int, missing: int) -> None:
    database = database_with((b"a", b"1"), (b"b", b"2"), (b"c", b"3"))
    database.compact(compacted)
    del database.records[1]

    assert screen_log(database, []).missing_revision == missing


def test_revision_bump_skips_revisions() -> None:
    database = database_with((b"a", b"1"))
    database.bump_revision(1000)
    database.put(b"b", b"2")

    assert screen_log(database, [put(b"b", b"2")]).missing_revision == 0


def test_unlogged_value_between_logged_ones_is_suspect() -> None:
    database = database_with((b"a", b"1"), (b"b", b"X"), (b"c", b"3"))

    [suspect] = screen_log(database, [put(b"a", b"1"), put(b"b", b"2"), put(b"c", b"3")]).suspects

    assert (suspect.key, suspect.revision, suspect.entries) == (b"b", 3, range(START + 1, START + 4))


def test_repeated_creations_make_no_older_value_suspect() -> None:
    database = database_with((b"a", b"1"), (b"lock", b"node-a"))

    screening = screen_log(database, [update(b"a", b"1", revision=0), update(b"lock", b"node-b", revision=0)])

    assert screening.suspects == ()


def test_put_that_keeps_the_value_explains_any_value() -> None:
    database = database_with((b"b", b"old"), (b"a", b"1"), (b"b", b"old"))
    keep_value = (4, bytes_field(1, b"b") + varint_field(5, 1))

    screening = screen_log(database, [put(b"a", b"1"), update(b"b", b"new", revision=1), keep_value])

    assert (screening.suspects, screening.idle_indexes) == ((), [])


def test_put_that_keeps_the_value_does_not_hide_a_zeroed_sector() -> None:
    database = database_with((b"a", b"x" + bytes(999)), (b"a", b"x" * 1000))
    keep_value = (4, bytes_field(1, b"a") + varint_field(5, 1))

    [suspect] = screen_log(database, [put(b"a", b"x" * 1000), keep_value]).suspects

    assert suspect.revision == 2


@pytest.mark.parametrize(
    "rule_change",
    [alarm(is_raised=False), (1011, b""), grant(9)],
    ids=["alarm disarmed", "authentication disabled", "lease granted"],
)
def test_writes_before_a_change_of_the_rules_are_not_applied_again(rule_change: Request) -> None:
    requests = [put(b"a", b"1"), put(b"b", b"2", lease=9), rule_change, put(b"c", b"3")]

    assert screen_log(database_with((b"a", b"1")), requests).idle_indexes == [START + 4]


@pytest.mark.parametrize("deletion", [delete(b"a"), delete(b"a", b"b"), delete(b"\0", b"\0")])
def test_key_that_the_log_deletes_is_odd(deletion: Request) -> None:
    database = database_with((b"a", b"1"))

    assert screen_log(database, [put(b"a", b"1"), deletion]).odd_keys == {b"a"}


@pytest.mark.parametrize(("leases", "is_odd"), [({1}, False), (set(), True), ({1, 2}, True)])
def test_leases_are_compared(leases: set[int], is_odd: bool) -> None:
    screening = screen_log(database_with(), [grant(1), grant(2), revoke(2)], leases=leases)

    assert screening.has_odd_leases is is_odd


@pytest.mark.parametrize(
    ("operation", "user", "expected"),
    [
        (put(b"a", b"1", lease=9), b"app", True),
        (txn([], [put(b"a", b"1")]), b"app", True),
        (put(b"a", b"1"), b"app", False),
        (put(b"a", b"1", lease=9), b"root", False),
        (put(b"a", b"1", lease=9), b"", False),
    ],
)
def test_transactions_of_restricted_users_depend_on_the_version(
    operation: Request, user: bytes, expected: bool
) -> None:
    request = bytes_field(*txn([], [operation])) + bytes_field(100, bytes_field(2, user))

    assert depends_on_version(request) is expected
