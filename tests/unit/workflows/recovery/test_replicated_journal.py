"""ReplicatedJournal writes to every working store, and reads the most recent version of a journal."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path

import pytest

from builders.environment import FakeEnvironment
from builders.recovery import make_empty_plan
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry
from etcd_dr.errors import Busy, JournalDamaged, RecoveryNotVouched, StoreError, StoreUnreachable
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.journal.replicated import ReplicatedJournal
from etcd_dr.workflows.journal.store import MirroredJournal, StoreJournal
from etcd_dr.workflows.store_writes import with_more_stores
from fakes.clock import START_TIME
from fakes.object_store import FakeObjectStore
from fakes.signers import SigningUser

PLAN = make_empty_plan()
ID = PLAN.recovery_id
FOLDER = f"{FakeEnvironment.layout.recoveries}{ID}/"


def entry(number: int, kind: EntryKind = EntryKind.INTENT, *, by: str = "alice", minute: int = 0) -> JournalEntry:
    return JournalEntry(recovery_id=ID, number=number, at=START_TIME + timedelta(minutes=minute), kind=kind, by=by)


BEGUN = entry(1, EntryKind.BEGUN)


def store_entries(archive: Archive, *entries: JournalEntry) -> None:
    for record in entries:
        StoreJournal(archive).append(record)


def append(local: StoreJournal, journal: ReplicatedJournal, *entries: JournalEntry) -> None:
    """Append each entry to the local journal first, as ReplicatedJournal requires."""
    for record in entries:
        local.append(record)
        journal.append(record)


@pytest.fixture
def main(env: FakeEnvironment) -> Archive:
    return Archive(FakeObjectStore(), env.layout, env.context, name="main")


@pytest.fixture
def offsite(env: FakeEnvironment) -> Archive:
    return Archive(FakeObjectStore(), env.layout, env.context, name="offsite")


@pytest.fixture
def local(env: FakeEnvironment) -> StoreJournal:
    """An in-memory substitute for the state directory, which already contains the plan."""
    journal = StoreJournal(env.archive)
    journal.create(PLAN)
    return journal


@pytest.fixture
def journal(main: Archive, offsite: Archive, local: StoreJournal) -> ReplicatedJournal:
    return ReplicatedJournal(with_more_stores(main, [offsite]), local)


def test_writes_the_plan_to_every_store(journal: ReplicatedJournal, main: Archive, offsite: Archive) -> None:
    journal.create(PLAN)

    assert StoreJournal(main).plan(ID) == PLAN
    assert StoreJournal(offsite).plan(ID) == PLAN
    assert journal.lag == 0


def test_an_unknown_recovery_has_no_plan(journal: ReplicatedJournal) -> None:
    assert journal.plan("unknown") is None


def test_prefers_a_signed_plan_but_still_rejects_unsigned_entries_from_another_store(
    journal: ReplicatedJournal, main: Archive, offsite: Archive, tmp_path: Path
) -> None:
    StoreJournal(main).create(make_empty_plan(by="mallory"))
    store_entries(main, BEGUN)
    alice = SigningUser(tmp_path, "alice")
    for archive in (main, offsite):
        archive.store.signatures = alice.signatures(trusting=[alice])
    StoreJournal(offsite).create(PLAN)

    assert journal.plan(ID) == PLAN
    journal.require_trusted(ID, [0])

    assert journal.entries(ID) == (BEGUN,)
    with pytest.raises(RecoveryNotVouched):
        journal.require_trusted(ID, [1])


def test_prefers_the_latest_run_to_a_longer_journal(
    journal: ReplicatedJournal, main: Archive, offsite: Archive
) -> None:
    latest_run = (BEGUN, entry(2, EntryKind.RESUMED, by="bob", minute=20))
    store_entries(main, BEGUN, entry(2, EntryKind.RESUMED, minute=10), entry(3, minute=11))
    store_entries(offsite, *latest_run)

    assert journal.entries(ID) == latest_run


def test_reports_damage_if_no_store_has_an_intact_journal(journal: ReplicatedJournal, main: Archive) -> None:
    store_entries(main, BEGUN, entry(3))

    with pytest.raises(JournalDamaged, match="entry 2 is missing"):
        journal.entries(ID)


@pytest.mark.parametrize("offsite_numbers", [(), (1,), (2,), (1, 2, 3)])
def test_a_resumed_recovery_fills_the_gaps_in_every_store(
    env: FakeEnvironment,
    journal: ReplicatedJournal,
    local: StoreJournal,
    main: Archive,
    offsite: Archive,
    offsite_numbers: tuple[int, ...],
) -> None:
    store_entries(env.archive, entry(1), entry(2), entry(3))
    store_entries(main, entry(1), entry(3))
    store_entries(offsite, *map(entry, offsite_numbers))
    mirrored = MirroredJournal(local, journal, env.context)

    assert mirrored.entries(ID) == local.entries(ID)
    mirrored.append(entry(4))

    assert StoreJournal(main).entries(ID) == StoreJournal(offsite).entries(ID) == local.entries(ID)


def test_a_gap_blocks_a_local_journal_that_is_behind_any_store(
    env: FakeEnvironment, journal: ReplicatedJournal, local: StoreJournal, main: Archive, offsite: Archive
) -> None:
    store_entries(env.archive, entry(1), entry(2), entry(3))
    store_entries(main, entry(2))
    store_entries(offsite, entry(1), entry(4))

    with pytest.raises(JournalDamaged, match="is missing"):
        MirroredJournal(local, journal, env.context).entries(ID)


def test_a_read_refills_stores_that_lost_their_entries(
    env: FakeEnvironment, journal: ReplicatedJournal, local: StoreJournal, main: Archive, offsite: Archive
) -> None:
    mirrored = MirroredJournal(local, journal, env.context)
    mirrored.append(BEGUN)
    for archive in (main, offsite):
        archive.store.lose(f"{FOLDER}journal/000001.json")

    mirrored.entries(ID)

    assert StoreJournal(main).entries(ID) == StoreJournal(offsite).entries(ID) == (BEGUN,)


def test_continues_an_existing_journal_in_a_store_of_another_cluster(
    journal: ReplicatedJournal, local: StoreJournal, offsite: Archive
) -> None:
    local.append(BEGUN)
    store_entries(offsite, BEGUN)
    offsite.availability.is_foreign = True

    journal.entries(ID)
    append(local, journal, entry(2))

    assert StoreJournal(offsite).entries(ID) == (BEGUN, entry(2))


def test_does_not_start_a_journal_in_a_store_of_another_cluster(
    journal: ReplicatedJournal, main: Archive, offsite: Archive
) -> None:
    main.store.faults.is_unreachable = True
    offsite.availability.is_foreign = True

    with pytest.raises(StoreError, match="belongs to another cluster"):
        journal.create(PLAN)

    assert offsite.store.keys == []


def test_reports_each_cause_if_all_stores_fail(
    env: FakeEnvironment, journal: ReplicatedJournal, main: Archive, offsite: Archive
) -> None:
    main.store.fail("put", StoreUnreachable("timed out"))
    offsite.store.fail("put", StoreUnreachable("connection refused"))

    with pytest.raises(StoreUnreachable, match="store main: timed out; store offsite: connection refused"):
        journal.create(PLAN)

    assert [event.fields["store"] for event in env.events.named("journal.mirror_lags")] == ["main", "offsite"]


def test_skips_a_failed_store_for_five_minutes_and_then_sends_the_missed_records(
    env: FakeEnvironment, journal: ReplicatedJournal, local: StoreJournal, main: Archive
) -> None:
    main.store.fail("put", StoreUnreachable("timed out"))
    journal.create(PLAN)

    env.clock.advance(299)
    append(local, journal, BEGUN)
    assert main.store.keys == []

    env.clock.advance(1)
    append(local, journal, entry(2))
    assert StoreJournal(main).plan(ID) == PLAN
    assert StoreJournal(main).entries(ID) == (BEGUN, entry(2))


def test_each_failed_store_has_its_own_retry_time(
    env: FakeEnvironment, local: StoreJournal, main: Archive, offsite: Archive
) -> None:
    healthy = Archive(FakeObjectStore(), env.layout, env.context, name="healthy")
    journal = ReplicatedJournal(with_more_stores(main, [offsite, healthy]), local)
    offsite.store.fail("put", StoreUnreachable("timed out"))
    journal.create(PLAN)
    env.clock.advance(200)
    main.store.fail("put", StoreUnreachable("timed out"))
    append(local, journal, BEGUN)

    env.clock.advance(200)
    append(local, journal, entry(2))

    assert StoreJournal(main).entries(ID) == ()
    assert StoreJournal(offsite).entries(ID) == (BEGUN, entry(2))


def test_retries_a_failed_store_immediately_for_the_report(
    journal: ReplicatedJournal, local: StoreJournal, main: Archive
) -> None:
    main.store.fail("put", StoreUnreachable("timed out"))
    append(local, journal, BEGUN)

    journal.put_report(ID, "report.md", b"report")

    assert StoreJournal(main).entries(ID) == (BEGUN,)
    assert main.store.body(f"{FOLDER}report.md") == b"report"


def test_sends_one_request_per_record_to_an_up_to_date_store(
    journal: ReplicatedJournal, local: StoreJournal, main: Archive
) -> None:
    append(local, journal, BEGUN)
    main.store.calls.clear()

    append(local, journal, entry(2))
    journal.put_report(ID, "report.md", b"report")

    assert main.store.calls == [("put", f"{FOLDER}journal/000002.json"), ("put", f"{FOLDER}report.md")]


def test_obsolete_entries_in_one_store_do_not_stop_a_later_run(
    env: FakeEnvironment, journal: ReplicatedJournal, local: StoreJournal, main: Archive, offsite: Archive
) -> None:
    store_entries(main, BEGUN, entry(2), entry(3))
    local.append(BEGUN)
    takeover = entry(2, EntryKind.RESUMED, by="bob", minute=10)

    append(local, journal, takeover)

    assert StoreJournal(offsite).entries(ID) == (BEGUN, takeover)
    [warning] = env.events.named("journal.mirror_lags")
    assert "earlier run" in warning.fields["reason"]


@pytest.mark.parametrize("minute", [10, 11], ids=["at the same time", "later"])
def test_stops_if_another_user_also_resumed_the_recovery(
    journal: ReplicatedJournal, local: StoreJournal, main: Archive, minute: int
) -> None:
    store_entries(main, BEGUN, entry(2), entry(3, EntryKind.RESUMED, by="bob", minute=minute))
    local.append(BEGUN)
    local.append(entry(2))

    with pytest.raises(Busy, match="also run by bob"):
        append(local, journal, entry(3, EntryKind.RESUMED, minute=10))
