"""MirroredJournal writes locally first, updates the mirror in the store, and rejects conflicting histories."""

from __future__ import annotations

from collections.abc import Collection
from datetime import timedelta

import pytest

from builders.environment import FakeEnvironment
from builders.recovery import make_empty_plan
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.errors import Busy, JournalDamaged, RecoveryNotVouched, StoreUnreachable
from etcd_dr.workflows.journal.store import MirroredJournal, UnverifiedJournal
from fakes.clock import START_TIME
from fakes.signers import SigningUser, make_signatures

ID = "20260820T030000Z-000000000001"


def entry(number: int, *, by: str = "alice") -> JournalEntry:
    at = START_TIME + timedelta(seconds=number)
    return JournalEntry(recovery_id=ID, number=number, at=at, kind=EntryKind.INTENT, by=by)


def memory_journal() -> UnverifiedJournal:
    """Return an in-memory substitute for a DirectoryJournal. Both pass the same contract suite."""
    return UnverifiedJournal(FakeEnvironment().archive)


@pytest.fixture
def local() -> UnverifiedJournal:
    return memory_journal()


@pytest.fixture
def mirror(env: FakeEnvironment) -> UnverifiedJournal:
    return UnverifiedJournal(env.archive)


@pytest.fixture
def journal(env: FakeEnvironment, local: UnverifiedJournal, mirror: UnverifiedJournal) -> MirroredJournal:
    return MirroredJournal(local, mirror, env.context)


def test_appends_locally_during_an_outage_and_updates_the_mirror_later(
    env: FakeEnvironment, journal: MirroredJournal, local: UnverifiedJournal, mirror: UnverifiedJournal
) -> None:
    """The mirror is retried at intervals, so an unreachable store does not cost a timeout for each step."""
    env.store.faults.is_unreachable = True

    for number in range(1, 11):
        journal.append(entry(number))
    assert len(local.entries(ID)) == 10
    assert journal.lag == 10
    assert [event.fields["entries"] for event in env.events.named("journal.mirror_lags")] == [1]

    env.clock.advance(6)
    journal.append(entry(11))
    assert len(env.events.named("journal.mirror_lags")) == 2
    assert journal.lag == 11

    env.store.faults.is_unreachable = False
    env.clock.advance(60)
    journal.append(entry(12))
    assert mirror.entries(ID) == tuple(map(entry, range(1, 13)))
    assert journal.lag == 0


def test_reports_the_first_entry_that_conflicts_with_another_run(
    journal: MirroredJournal, local: UnverifiedJournal, mirror: UnverifiedJournal
) -> None:
    local.append(entry(1))
    mirror.append(entry(1))
    mirror.append(entry(2, by="bob"))

    with pytest.raises(Busy):
        journal.append(entry(2))
    with pytest.raises(JournalDamaged, match="Entry 2") as raised:
        journal.entries(ID)

    assert raised.value.context["by"] == "bob"


def test_reading_updates_the_mirror_unless_the_journal_is_read_only(
    env: FakeEnvironment, journal: MirroredJournal, local: UnverifiedJournal, mirror: UnverifiedJournal
) -> None:
    local.append(entry(1))
    local.append(entry(2))
    mirror.append(entry(1))
    read_only = MirroredJournal(local, mirror, env.context, read_only=True)

    assert read_only.entries(ID) == (entry(1), entry(2))
    assert read_only.lag == 1
    assert mirror.entries(ID) == (entry(1),)

    assert journal.entries(ID) == (entry(1), entry(2))
    assert mirror.entries(ID) == (entry(1), entry(2))


def test_reading_copies_missing_entries_from_the_mirror(
    journal: MirroredJournal, local: UnverifiedJournal, mirror: UnverifiedJournal
) -> None:
    mirror.append(entry(1))

    assert journal.entries(ID) == (entry(1),)
    assert local.entries(ID) == (entry(1),)


def test_unreachable_mirror_is_an_error_without_local_entries(env: FakeEnvironment, journal: MirroredJournal) -> None:
    """An empty result would wrongly imply that the recovery has not started."""
    env.store.faults.is_unreachable = True

    with pytest.raises(StoreUnreachable):
        journal.entries(ID)


@pytest.mark.parametrize("is_new", [True, False])
def test_an_append_only_writes_if_the_mirror_is_up_to_date(
    env: FakeEnvironment, mirror: UnverifiedJournal, is_new: bool
) -> None:
    disk = FakeEnvironment()
    journal = MirroredJournal(UnverifiedJournal(disk.archive), mirror, env.context)
    assert journal.lag == 0
    if is_new:
        journal.create(make_empty_plan())
        journal.entries(ID)
    else:
        journal.append(entry(1))
    for store in (disk.store, env.store):
        store.calls.clear()

    journal.append(entry(1 if is_new else 2))

    assert [operation for operation, _ in disk.store.calls + env.store.calls] == ["put", "put"]


def test_warns_if_the_report_cannot_be_mirrored(env: FakeEnvironment, journal: MirroredJournal) -> None:
    env.store.fail("put", StoreUnreachable("timed out"))

    journal.put_report(ID, "report.md", b"report")

    assert [event.fields["reason"] for event in env.events.named("journal.mirror_lags")] == ["timed out"]


def store_entries(journal: UnverifiedJournal, *numbers: int) -> None:
    for number in numbers:
        journal.append(entry(number))


def test_does_not_extend_the_journal_of_another_run_if_the_mirror_could_not_be_read(
    env: FakeEnvironment, journal: MirroredJournal, local: UnverifiedJournal, mirror: UnverifiedJournal
) -> None:
    store_entries(local, 1, 2, 3)
    store_entries(mirror, 1, 2)
    mirror.append(entry(3, by="bob"))
    env.store.fail("list", StoreUnreachable("timed out"))
    journal.entries(ID)

    with pytest.raises(Busy, match="also run by bob"):
        journal.append(entry(4))

    assert mirror.entries(ID) == (entry(1), entry(2), entry(3, by="bob"))


@pytest.mark.parametrize(("stored", "lag"), [((1, 2, 5), 3), ((2, 4), 5)])
def test_fills_the_gaps_in_the_mirror_unless_the_journal_is_read_only(
    env: FakeEnvironment,
    journal: MirroredJournal,
    local: UnverifiedJournal,
    mirror: UnverifiedJournal,
    stored: tuple[int, ...],
    lag: int,
) -> None:
    store_entries(local, 1, 2, 3, 4, 5)
    store_entries(mirror, *stored)
    read_only = MirroredJournal(local, mirror, env.context, read_only=True)

    assert read_only.entries(ID) == local.entries(ID)
    assert read_only.lag == lag
    assert len(mirror.unvalidated_entries(ID)) == len(stored)

    assert journal.entries(ID) == local.entries(ID)
    assert mirror.entries(ID) == local.entries(ID)
    assert journal.lag == 0


def test_a_gap_that_cannot_be_filled_yet_does_not_block_the_local_journal(
    env: FakeEnvironment, journal: MirroredJournal, local: UnverifiedJournal, mirror: UnverifiedJournal
) -> None:
    store_entries(local, 1, 2, 3)
    store_entries(mirror, 1, 3)
    env.store.fail("put", StoreUnreachable("timed out"))

    assert journal.entries(ID) == local.entries(ID)
    assert journal.lag == 2


@pytest.mark.parametrize("last", [entry(3, by="bob"), entry(4)], ids=["different entry", "unknown entry"])
def test_does_not_fill_a_gap_before_an_entry_that_the_local_journal_lacks(
    journal: MirroredJournal, local: UnverifiedJournal, mirror: UnverifiedJournal, last: JournalEntry
) -> None:
    store_entries(local, 1, 2, 3)
    store_entries(mirror, 1)
    mirror.append(last)

    with pytest.raises(JournalDamaged, match="entry 2 is missing"):
        journal.entries(ID)

    assert mirror.unvalidated_entries(ID) == [entry(1), last]


def verifying_journal(
    env: FakeEnvironment, local: UnverifiedJournal, *, trust_unsigned: Collection[str] = ()
) -> MirroredJournal:
    mirror = UnverifiedJournal(env.archive, trust_unsigned=trust_unsigned)
    return MirroredJournal(local, mirror, env.context, require_trusted=mirror.require_trusted)


def start_recovery(env: FakeEnvironment, local: UnverifiedJournal, *, is_signed: bool) -> None:
    """Write a plan and one entry to a store that requires signatures. Later writes have no signing key."""
    owner = SigningUser(env.directory, "owner")
    verify_only = make_signatures(env.directory, trusting=[owner])
    env.store.signatures = owner.signatures(trusting=[owner]) if is_signed else verify_only
    journal = verifying_journal(env, local)
    journal.create(make_empty_plan())
    journal.append(entry(1))
    env.store.signatures = verify_only


def assert_resumable(journal: MirroredJournal) -> None:
    assert journal.plan(ID) == make_empty_plan()
    assert journal.entries(ID) == (entry(1),)
    journal.append(entry(2))
    assert journal.entries(ID) == (entry(1), entry(2))


def test_signed_recovery_can_be_resumed_on_another_machine(env: FakeEnvironment, local: UnverifiedJournal) -> None:
    start_recovery(env, local, is_signed=True)

    assert_resumable(verifying_journal(env, memory_journal()))


def test_unsigned_recovery_can_be_resumed_on_the_original_machine(
    env: FakeEnvironment, local: UnverifiedJournal
) -> None:
    start_recovery(env, local, is_signed=False)

    assert_resumable(verifying_journal(env, local))


@pytest.mark.parametrize(
    ("path", "record"),
    [
        pytest.param("plan.json", make_empty_plan(by="mallory"), id="plan"),
        pytest.param("journal/000002.json", entry(2, by="mallory"), id="entry"),
    ],
)
def test_rejects_an_unsigned_record_unless_the_recovery_is_explicitly_trusted(
    env: FakeEnvironment, local: UnverifiedJournal, path: str, record: Plan | JournalEntry
) -> None:
    start_recovery(env, local, is_signed=True)
    env.store.add_object(f"{env.layout.recoveries}{ID}/{path}", canonical_json(record))
    strict = verifying_journal(env, memory_journal())
    trusting = verifying_journal(env, memory_journal(), trust_unsigned=[ID])

    with pytest.raises(RecoveryNotVouched) as raised:
        _ = strict.plan(ID), strict.entries(ID)

    assert f"--trust-unsigned {ID}" in raised.value.next_step
    assert trusting.plan(ID) is not None
    assert trusting.entries(ID)


def test_reading_during_an_outage_reports_the_local_entries_as_lag(
    env: FakeEnvironment, journal: MirroredJournal, local: UnverifiedJournal
) -> None:
    store_entries(local, 1, 2)
    env.store.faults.is_unreachable = True

    journal.entries(ID)

    assert journal.lag == 2


def test_report_is_not_mirrored_if_the_entries_cannot_be_mirrored(
    env: FakeEnvironment, journal: MirroredJournal, local: UnverifiedJournal
) -> None:
    store_entries(local, 1, 2)
    env.store.faults.is_unreachable = True

    journal.put_report(ID, "report.md", b"report")

    assert [event.fields["entries"] for event in env.events.named("journal.mirror_lags")] == [2]


def test_mirrors_the_plan_of_a_recovery_that_was_started_without_the_store(
    journal: MirroredJournal, local: UnverifiedJournal, mirror: UnverifiedJournal
) -> None:
    local.create(make_empty_plan())

    journal.append(entry(1))

    assert mirror.plan(ID) == make_empty_plan()
