"""The recovery lock, and selecting a recovery if a command specifies no ID."""

from __future__ import annotations

import pytest

from builders.environment import FakeEnvironment
from builders.recovery import make_empty_plan
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry, RecoveryLock
from etcd_dr.domain.timestamps import format_rfc3339_exact
from etcd_dr.errors import JournalDamaged, ObjectLocked, RecoveryError, RecoveryLocked
from etcd_dr.workflows.journal.lock import acquire_lock, lock_key, read_lock, release_lock
from etcd_dr.workflows.journal.status import select_recovery_id
from etcd_dr.workflows.journal.store import StoreJournal
from fakes.clock import START_TIME
from fakes.object_store import FakeObjectStore

ALICE_LOCK = RecoveryLock(recovery_id="r1", by="alice@home", place="/state", since=START_TIME)
BOB_LOCK = RecoveryLock(recovery_id="r2", by="bob@office", place="/state", since=START_TIME)


def test_second_recovery_is_rejected_with_details_of_the_lock_holder(env: FakeEnvironment) -> None:
    archive = env.archive

    assert acquire_lock(archive, ALICE_LOCK).is_atomic
    with pytest.raises(RecoveryLocked) as raised:
        acquire_lock(archive, BOB_LOCK)

    assert read_lock(archive) == ALICE_LOCK
    since = format_rfc3339_exact(START_TIME)
    assert raised.value.context == {"recovery_id": "r1", "by": "alice@home", "place": "/state", "since": since}


def test_detects_an_overwritten_lock_without_conditional_writes(env: FakeEnvironment) -> None:
    env.store = FakeObjectStore(put_if_absent=False)

    assert not acquire_lock(env.archive, ALICE_LOCK).is_atomic
    env.store.add_object(lock_key(env.layout), BOB_LOCK.model_dump_json().encode())

    with pytest.raises(RecoveryLocked):
        acquire_lock(env.archive, ALICE_LOCK)


def test_holder_can_reacquire_and_others_can_take_over_only_the_same_recovery(env: FakeEnvironment) -> None:
    archive = env.archive
    acquire_lock(archive, ALICE_LOCK)

    reacquired = acquire_lock(archive, ALICE_LOCK.model_copy(update={"since": START_TIME.replace(hour=5)}))
    takeover = acquire_lock(archive, BOB_LOCK.model_copy(update={"recovery_id": "r1"}), force_unlock=True)

    assert reacquired.taken_from is None
    assert reacquired.lock.since == START_TIME
    assert takeover.taken_from == ALICE_LOCK
    with pytest.raises(RecoveryLocked):
        acquire_lock(archive, BOB_LOCK, force_unlock=True)


@pytest.mark.parametrize("can_delete", [True, False])
def test_holder_releases_the_lock_even_if_the_store_denies_deletion(env: FakeEnvironment, can_delete: bool) -> None:
    acquire_lock(env.archive, ALICE_LOCK)
    if not can_delete:
        env.store.fail("delete", ObjectLocked("under retention"))

    assert release_lock(env.archive, BOB_LOCK.recovery_id) is False
    assert release_lock(env.archive, ALICE_LOCK.recovery_id) is True
    assert release_lock(env.archive, ALICE_LOCK.recovery_id) is False
    assert read_lock(env.archive) is None
    assert acquire_lock(env.archive, BOB_LOCK).lock == read_lock(env.archive) == BOB_LOCK


def test_malformed_lock_is_reported_instead_of_replaced(env: FakeEnvironment) -> None:
    env.store.add_object(lock_key(env.layout), b"{}")

    with pytest.raises(JournalDamaged) as raised:
        acquire_lock(env.archive, ALICE_LOCK)

    assert lock_key(env.layout) in raised.value.subject


def journal_of(*last_kinds: EntryKind) -> StoreJournal:
    """Return a journal with the recoveries r1, r2 and so on, whose last entries have the given kinds."""
    journal = StoreJournal(FakeEnvironment().archive)
    for index, last_kind in enumerate(last_kinds, start=1):
        journal.create(make_empty_plan(f"r{index}"))
        for number, kind in enumerate((EntryKind.BEGUN, last_kind), start=1):
            journal.append(JournalEntry(recovery_id=f"r{index}", number=number, at=START_TIME, kind=kind))
    return journal


def test_selects_the_only_unfinished_recovery() -> None:
    """A finished recovery is selected only if it holds the lock, because its report still has to be written."""
    assert select_recovery_id(journal_of(EntryKind.FINISHED, EntryKind.FINISHED, EntryKind.INTENT), None) == "r3"
    assert select_recovery_id(journal_of(EntryKind.FINISHED), None) is None
    assert select_recovery_id(journal_of(EntryKind.FINISHED, EntryKind.FINISHED), None) is None
    assert select_recovery_id(journal_of(EntryKind.FINISHED, EntryKind.FINISHED), None, lock=ALICE_LOCK) == "r1"
    with pytest.raises(RecoveryError, match="no recoveries found"):
        select_recovery_id(journal_of(), None)
    with pytest.raises(RecoveryError, match="2 of 3 recoveries are unfinished: r2"):
        select_recovery_id(journal_of(EntryKind.FINISHED, EntryKind.INTENT, EntryKind.INTENT), None)
