"""The recovery lock with several stores, immutable stores and concurrent writers."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta

import pytest

from builders.environment import FakeEnvironment
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry, RecoveryLock
from etcd_dr.errors import (
    ManifestVersionUnknown,
    ObjectExists,
    ObjectLocked,
    RecoveryLocked,
    StoreDenied,
    StoreError,
    StoreUnreachable,
)
from etcd_dr.ports.object_store import StoreEntry
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.fallback import call_store
from etcd_dr.workflows.journal.lock import acquire_lock, lock_key, read_lock, release_all_locks, release_lock
from etcd_dr.workflows.journal.store import StoreJournal
from etcd_dr.workflows.store_writes import with_more_stores
from fakes.clock import START_TIME
from fakes.object_store import FakeObjectStore

LOCK_KEY = lock_key(FakeEnvironment.layout)
LOCK = RecoveryLock(recovery_id="first", by="alice", place="/state", since=START_TIME)
TAKEOVER_LOCK = RecoveryLock(recovery_id="first", by="bob", place="/state", since=START_TIME + timedelta(hours=1))
OTHER_LOCK = RecoveryLock(recovery_id="second", by="carol", place="/state", since=START_TIME)


class RacingStore(FakeObjectStore):
    """Runs another client's action once, immediately before or after a put of the given key."""

    def __init__(self) -> None:
        super().__init__()
        self.before_put: dict[str, Callable[[], object]] = {}
        self.after_put: dict[str, Callable[[], object]] = {}

    def put(self, key: str, body: bytes, *, if_absent: bool) -> StoreEntry:
        if action := self.before_put.pop(key, None):
            action()
        try:
            return super().put(key, body, if_absent=if_absent)
        finally:
            if action := self.after_put.pop(key, None):
                action()


def successor_key(lock: RecoveryLock) -> str:
    """Return the key of the record that supersedes `lock`, as specified in docs/stored-format.md."""
    digest = hashlib.sha256(canonical_json(lock)).hexdigest()
    return f"{FakeEnvironment.layout.recoveries}lock-{digest[:16]}.json"


def write_finished_journal(archive: Archive, recovery_id: str) -> None:
    for number, kind in enumerate([EntryKind.BEGUN, EntryKind.FINISHED], start=1):
        StoreJournal(archive).append(JournalEntry(recovery_id=recovery_id, number=number, at=START_TIME, kind=kind))


@pytest.fixture
def main(env: FakeEnvironment) -> Archive:
    return Archive(RacingStore(), env.layout, env.context, name="main")


@pytest.fixture
def offsite(env: FakeEnvironment) -> Archive:
    return Archive(FakeObjectStore(), env.layout, env.context, name="offsite")


@pytest.fixture
def both(main: Archive, offsite: Archive) -> Archive:
    return with_more_stores(main, [offsite])


def test_reports_the_latest_holder_if_a_store_missed_a_takeover(both: Archive, main: Archive, offsite: Archive) -> None:
    acquire_lock(main, LOCK)
    acquire_lock(offsite, TAKEOVER_LOCK)

    assert read_lock(both) == TAKEOVER_LOCK


def test_reports_the_lock_of_a_finished_recovery_only_on_request(
    both: Archive, main: Archive, offsite: Archive
) -> None:
    acquire_lock(offsite, LOCK)
    write_finished_journal(main, LOCK.recovery_id)

    assert read_lock(both) is None
    assert read_lock(both, include_leftover=True) == LOCK


def test_replaces_the_lock_of_a_finished_recovery(both: Archive, main: Archive, offsite: Archive) -> None:
    acquire_lock(offsite, LOCK)
    write_finished_journal(main, LOCK.recovery_id)

    assert acquire_lock(both, OTHER_LOCK).is_new
    assert read_lock(offsite) == OTHER_LOCK


def test_a_recovery_with_a_damaged_journal_keeps_its_lock(both: Archive, main: Archive) -> None:
    acquire_lock(both, LOCK)
    main.store.add_object(f"{main.layout.recoveries}{LOCK.recovery_id}/journal/000001.json", b"not JSON")

    assert read_lock(both) == LOCK


def test_a_lock_from_a_newer_release_in_any_store_blocks_a_recovery(both: Archive, offsite: Archive) -> None:
    offsite.store.add_object(LOCK_KEY, b'{"version": 2}')

    with pytest.raises(ManifestVersionUnknown):
        acquire_lock(both, LOCK)


def test_the_holder_extends_its_lock_to_a_store_that_was_down(both: Archive, main: Archive, offsite: Archive) -> None:
    acquire_lock(main, LOCK)

    acquired = acquire_lock(both, LOCK)

    assert not acquired.is_new
    assert not acquired.has_skipped(offsite)
    assert read_lock(offsite) == LOCK


def test_a_takeover_reports_the_previous_holder_from_any_store(both: Archive, offsite: Archive) -> None:
    acquire_lock(offsite, LOCK)

    assert acquire_lock(both, TAKEOVER_LOCK, force_unlock=True).taken_from == LOCK


def test_locks_the_remaining_stores_after_a_failed_write(both: Archive, main: Archive, offsite: Archive) -> None:
    main.store.fail("put", StoreDenied("access denied"))

    acquired = acquire_lock(both, LOCK)

    assert acquired.has_skipped(main)
    assert not acquired.has_skipped(offsite)
    assert read_lock(offsite) == LOCK


def test_does_not_lock_a_store_of_another_cluster(both: Archive, offsite: Archive) -> None:
    offsite.availability.is_foreign = True

    assert acquire_lock(both, LOCK).has_skipped(offsite)
    assert offsite.store.keys == []


def test_one_store_with_conditional_writes_makes_the_lock_atomic(main: Archive, offsite: Archive) -> None:
    unconditional = replace(offsite, store=FakeObjectStore(put_if_absent=False))

    assert acquire_lock(with_more_stores(main, [unconditional]), LOCK).is_atomic


def test_explains_the_conflict_if_two_recoveries_each_locked_one_store(
    both: Archive, main: Archive, offsite: Archive
) -> None:
    acquire_lock(main, LOCK)
    acquire_lock(offsite, OTHER_LOCK)

    with pytest.raises(RecoveryLocked) as raised:
        acquire_lock(both, LOCK)

    assert "holds the lock in another store" in raised.value.next_step


def test_an_abort_with_takeover_skips_a_store_locked_by_another_recovery(
    both: Archive, main: Archive, offsite: Archive
) -> None:
    acquire_lock(main, LOCK)
    acquire_lock(offsite, OTHER_LOCK)

    acquired = acquire_lock(both, LOCK, force_unlock=True, is_abort=True)

    assert acquired.has_skipped(offsite)
    assert read_lock(offsite) == OTHER_LOCK


def test_an_abort_that_holds_no_lock_cannot_bypass_another_recovery(both: Archive, offsite: Archive) -> None:
    acquire_lock(offsite, OTHER_LOCK)

    with pytest.raises(RecoveryLocked):
        acquire_lock(both, LOCK, force_unlock=True, is_abort=True)


def test_releasing_reports_the_stores_that_remain_locked(both: Archive, main: Archive, offsite: Archive) -> None:
    acquire_lock(both, LOCK)
    error = StoreUnreachable("timed out")
    main.store.fail("delete", error)

    assert release_all_locks(both, LOCK.recovery_id) == [(main, error)]
    assert read_lock(offsite) is None


def test_releasing_retries_the_only_store_despite_a_recent_outage(main: Archive) -> None:
    acquire_lock(main, LOCK)
    main.store.fail("get", StoreUnreachable("timed out"))
    with pytest.raises(StoreUnreachable):
        call_store(main, read_lock)

    assert release_all_locks(main, LOCK.recovery_id) == []
    assert read_lock(main) is None


def test_releasing_a_single_lock_rejects_an_archive_with_copies(both: Archive) -> None:
    with pytest.raises(AssertionError, match="separately for each store"):
        release_lock(both, LOCK.recovery_id)


def test_a_takeover_appends_a_record(main: Archive) -> None:
    acquire_lock(main, LOCK)

    acquire_lock(main, TAKEOVER_LOCK, force_unlock=True)

    assert main.store.body(LOCK_KEY) == canonical_json(LOCK)
    assert main.store.body(successor_key(LOCK)) == canonical_json(TAKEOVER_LOCK)
    assert read_lock(main) == TAKEOVER_LOCK


def test_a_release_deletes_every_record(main: Archive) -> None:
    acquire_lock(main, LOCK)
    acquire_lock(main, TAKEOVER_LOCK, force_unlock=True)
    main.store.fail("put", StoreError("the store is full"))

    assert release_lock(main, LOCK.recovery_id)
    assert main.store.keys == []


def test_a_record_that_remains_after_a_release_does_not_affect_the_next_recovery(main: Archive) -> None:
    acquire_lock(main, LOCK)
    acquire_lock(main, TAKEOVER_LOCK, force_unlock=True)
    main.store.fail_deletion(successor_key(LOCK), ObjectLocked("under retention"))

    assert release_lock(main, LOCK.recovery_id)
    assert main.store.keys == [successor_key(LOCK)]
    assert acquire_lock(main, OTHER_LOCK).is_new


@pytest.mark.parametrize("error", [ObjectLocked("under retention"), StoreDenied("access denied")])
def test_a_release_appends_a_record_if_the_deletion_is_denied(main: Archive, error: StoreError) -> None:
    acquire_lock(main, LOCK)
    main.store.fail("delete", error)

    assert release_lock(main, LOCK.recovery_id)
    assert main.store.body(LOCK_KEY) == canonical_json(LOCK)
    assert main.store.body(successor_key(LOCK)) == canonical_json(LOCK.model_copy(update={"released_at": START_TIME}))


def test_the_next_release_deletes_the_records_of_a_denied_deletion(main: Archive) -> None:
    acquire_lock(main, LOCK)
    main.store.fail("delete", ObjectLocked("under retention"))
    release_lock(main, LOCK.recovery_id)
    acquire_lock(main, OTHER_LOCK)

    assert release_lock(main, OTHER_LOCK.recovery_id)
    assert main.store.keys == []


def test_a_failed_attempt_does_not_release_a_lock_that_was_taken_over(env: FakeEnvironment, main: Archive) -> None:
    offsite = Archive(RacingStore(), env.layout, env.context, name="offsite")

    def take_over_in_both_stores() -> None:
        for store in (main, offsite):
            acquire_lock(store, TAKEOVER_LOCK, force_unlock=True)

    offsite.store.before_put[LOCK_KEY] = take_over_in_both_stores

    with pytest.raises(RecoveryLocked, match="held by bob"):
        acquire_lock(with_more_stores(main, [offsite]), LOCK)

    assert read_lock(main) == TAKEOVER_LOCK


def test_releases_the_first_store_if_another_recovery_wins_the_second(env: FakeEnvironment, main: Archive) -> None:
    offsite = Archive(RacingStore(), env.layout, env.context, name="offsite")
    offsite.store.before_put[LOCK_KEY] = lambda: acquire_lock(offsite, OTHER_LOCK)

    with pytest.raises(RecoveryLocked, match="held by carol"):
        acquire_lock(with_more_stores(main, [offsite]), LOCK)

    assert read_lock(main) is None


def test_fails_if_the_new_lock_is_deleted_concurrently(main: Archive) -> None:
    main.store.after_put[LOCK_KEY] = lambda: main.store.delete(LOCK_KEY)

    with pytest.raises(RecoveryLocked, match="deleted concurrently"):
        acquire_lock(main, LOCK)


def test_reports_a_store_that_treats_a_deleted_key_as_taken(main: Archive) -> None:
    class RemembersDeletedKeys(FakeObjectStore):
        def put(self, key: str, body: bytes, *, if_absent: bool) -> StoreEntry:
            if if_absent and key in dict(self.deleted):
                raise ObjectExists("the object already exists")
            return super().put(key, body, if_absent=if_absent)

    archive = replace(main, store=RemembersDeletedKeys())
    acquire_lock(archive, OTHER_LOCK)
    release_lock(archive, OTHER_LOCK.recovery_id)

    with pytest.raises(StoreError, match=r"lock\.json: .* does not return it"):
        acquire_lock(archive, LOCK)

    assert archive.store.keys == []


def test_skips_a_store_whose_lock_is_damaged(both: Archive, offsite: Archive) -> None:
    offsite.store.add_object(LOCK_KEY, b"not JSON")

    [(store, error)] = acquire_lock(both, LOCK).skipped

    assert store.name == "offsite"
    assert "the recovery lock is damaged" in error.message


def test_a_release_fails_if_a_takeover_appends_its_record_first(main: Archive) -> None:
    acquire_lock(main, LOCK)
    main.store.fail("delete", ObjectLocked("under retention"))
    main.store.before_put[successor_key(LOCK)] = lambda: acquire_lock(main, TAKEOVER_LOCK, force_unlock=True)

    assert not release_lock(main, LOCK.recovery_id)
    assert read_lock(main) == TAKEOVER_LOCK
