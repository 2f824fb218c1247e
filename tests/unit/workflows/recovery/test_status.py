"""One recovery of one cluster at a time, on stores of every kind; and which one a command means."""

from __future__ import annotations

import pytest

from builders.environment import FakeEnvironment
from builders.recovery import made_plan
from etcd_dr.domain.recovery.journal import EntryKind, JournalEntry, RecoveryLock
from etcd_dr.domain.timestamps import format_rfc3339_exact
from etcd_dr.errors import JournalDamaged, ObjectLocked, RecoveryError, RecoveryLocked
from etcd_dr.workflows.journal.lock import acquire_lock, lock_key, read_lock, release_lock
from etcd_dr.workflows.journal.status import select_recovery_id
from etcd_dr.workflows.journal.store import StoreJournal
from fakes.clock import MORNING
from fakes.object_store import FakeObjectStore

ALICE = RecoveryLock(recovery_id="r1", by="alice@home", place="/state", since=MORNING)
BOB = RecoveryLock(recovery_id="r2", by="bob@office", place="/state", since=MORNING)


def test_first_one_gets_the_lock_and_the_second_learns_who_has_it() -> None:
    archive = FakeEnvironment().archive

    assert acquire_lock(archive, ALICE).is_atomic
    with pytest.raises(RecoveryLocked) as raised:
        acquire_lock(archive, BOB)

    assert read_lock(archive) == ALICE
    since = format_rfc3339_exact(MORNING)
    assert raised.value.context == {"recovery_id": "r1", "by": "alice@home", "place": "/state", "since": since}


def test_without_conditional_writes_a_writer_that_slips_through_is_noticed() -> None:
    world = FakeEnvironment()
    world.store = FakeObjectStore(put_if_absent=False)

    assert not acquire_lock(world.archive, ALICE).is_atomic
    world.store.plant(lock_key(world.layout), BOB.model_dump_json().encode())

    with pytest.raises(RecoveryLocked):
        acquire_lock(world.archive, ALICE)


def test_holder_needs_no_word_to_come_back_and_others_take_over_the_same_recovery_only() -> None:
    archive = FakeEnvironment().archive
    acquire_lock(archive, ALICE)

    again = acquire_lock(archive, ALICE.model_copy(update={"since": MORNING.replace(hour=5)}))
    taken = acquire_lock(archive, BOB.model_copy(update={"recovery_id": "r1"}), take_over=True)

    assert (again.taken_from, again.lock.since, taken.taken_from) == (None, MORNING, ALICE)
    with pytest.raises(RecoveryLocked):
        acquire_lock(archive, BOB, take_over=True)


@pytest.mark.parametrize("deletes", [True, False])
def test_own_lock_is_released_also_where_the_store_refuses_to_delete(deletes: bool) -> None:
    world = FakeEnvironment()
    acquire_lock(world.archive, ALICE)
    if not deletes:
        world.store.fail("delete", ObjectLocked("under retention"))

    assert [release_lock(world.archive, each.recovery_id) for each in (BOB, ALICE, ALICE)] == [False, True, False]
    assert read_lock(world.archive) is None
    assert acquire_lock(world.archive, BOB).lock == read_lock(world.archive) == BOB


def test_lock_that_does_not_parse_is_nobodys_to_break() -> None:
    world = FakeEnvironment()
    world.store.plant(lock_key(world.layout), b"{}")

    with pytest.raises(JournalDamaged) as raised:
        acquire_lock(world.archive, ALICE)

    assert lock_key(world.layout) in raised.value.subject


def journal_of(*last_entries: str) -> StoreJournal:
    """Return recoveries r1, r2, ..., each of which came as far as an entry of this kind."""
    journal = StoreJournal(FakeEnvironment().archive)
    for place, last in enumerate(last_entries, start=1):
        journal.create(made_plan(f"r{place}"))
        for number, kind in enumerate(("begun", last), start=1):
            journal.append(JournalEntry(recovery_id=f"r{place}", number=number, at=MORNING, kind=EntryKind(kind)))
    return journal


def test_the_one_that_has_not_ended_is_meant() -> None:
    """What has ended is history, unless it holds the lock: then its report is still to be done."""
    assert select_recovery_id(journal_of("finished", "finished", "intent"), None) == "r3"
    assert select_recovery_id(journal_of("finished"), None) is None
    assert select_recovery_id(journal_of("finished", "finished"), None) is None
    assert select_recovery_id(journal_of("finished", "finished"), None, lock=ALICE) == "r1"
    with pytest.raises(RecoveryError, match="no recoveries found"):
        select_recovery_id(journal_of(), None)
    with pytest.raises(RecoveryError, match="2 of 3 recoveries are unfinished: r2"):
        select_recovery_id(journal_of("finished", "intent", "intent"), None)
