"""MirroredJournal writes locally first, updates the mirror in the store, and rejects conflicting histories."""

from __future__ import annotations

from collections.abc import Collection
from datetime import timedelta

import pytest

from builders.environment import FakeEnvironment
from builders.recovery import make_empty_plan
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.recovery.journal import EntryKind, JournalEntry
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.errors import Busy, JournalDamaged, RecoveryNotVouched, StoreUnreachable
from etcd_dr.workflows.journal.store import MirroredJournal, StoreJournal
from fakes.clock import START_TIME
from fakes.signers import SigningUser, make_signatures

ID = "20260820T030000Z-000000000001"


def entry(number: int, *, by: str = "alice") -> JournalEntry:
    at = START_TIME + timedelta(seconds=number)
    return JournalEntry(recovery_id=ID, number=number, at=at, kind=EntryKind.INTENT, by=by)


def memory_journal() -> StoreJournal:
    """Return an in-memory substitute for a DirectoryJournal. Both pass the same contract suite."""
    return StoreJournal(FakeEnvironment().archive)


@pytest.fixture
def local() -> StoreJournal:
    return memory_journal()


@pytest.fixture
def mirror(env: FakeEnvironment) -> StoreJournal:
    return StoreJournal(env.archive)


@pytest.fixture
def journal(env: FakeEnvironment, local: StoreJournal, mirror: StoreJournal) -> MirroredJournal:
    return MirroredJournal(local, mirror, env.context)


def test_appends_locally_during_an_outage_and_updates_the_mirror_later(
    env: FakeEnvironment, journal: MirroredJournal, local: StoreJournal, mirror: StoreJournal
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
    journal: MirroredJournal, local: StoreJournal, mirror: StoreJournal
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
    env: FakeEnvironment, journal: MirroredJournal, local: StoreJournal, mirror: StoreJournal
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
    journal: MirroredJournal, local: StoreJournal, mirror: StoreJournal
) -> None:
    mirror.append(entry(1))

    assert journal.entries(ID) == (entry(1),)
    assert local.entries(ID) == (entry(1),)


def test_reads_local_entries_if_the_mirror_is_unreachable(
    env: FakeEnvironment, journal: MirroredJournal, local: StoreJournal
) -> None:
    local.append(entry(1))
    env.store.faults.is_unreachable = True

    assert journal.entries(ID) == (entry(1),)


def test_unreachable_mirror_is_an_error_without_local_entries(env: FakeEnvironment, journal: MirroredJournal) -> None:
    """An empty result would wrongly imply that the recovery has not started."""
    env.store.faults.is_unreachable = True

    with pytest.raises(StoreUnreachable):
        journal.entries(ID)


def verifying_journal(
    env: FakeEnvironment, local: StoreJournal, *, trust_unsigned: Collection[str] = ()
) -> MirroredJournal:
    mirror = StoreJournal(env.archive, trust_unsigned=trust_unsigned)
    return MirroredJournal(local, mirror, env.context, require_trusted=mirror.require_trusted)


def start_recovery(env: FakeEnvironment, local: StoreJournal, *, is_signed: bool) -> None:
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


def test_signed_recovery_can_be_resumed_on_another_machine(env: FakeEnvironment, local: StoreJournal) -> None:
    start_recovery(env, local, is_signed=True)

    assert_resumable(verifying_journal(env, memory_journal()))


def test_unsigned_recovery_can_be_resumed_on_the_original_machine(env: FakeEnvironment, local: StoreJournal) -> None:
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
    env: FakeEnvironment, local: StoreJournal, path: str, record: Plan | JournalEntry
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
