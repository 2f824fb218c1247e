"""A journal in two places: here it counts, there it is caught up, and two stories are never mixed."""

from __future__ import annotations

from collections.abc import Collection
from datetime import timedelta
from pathlib import Path

import pytest

from builders.environment import FakeEnvironment
from builders.recovery import made_plan
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.recovery.journal import EntryKind, JournalEntry
from etcd_dr.errors import Busy, JournalDamaged, RecoveryNotVouched, StoreUnreachable
from etcd_dr.workflows.journal.store import MirroredJournal, StoreJournal
from fakes.clock import MORNING
from fakes.signers import Person, signatures_of

ID = "20260820T030000Z-000000000001"


def entry(number: int, *, by: str = "alice") -> JournalEntry:
    at = MORNING + timedelta(seconds=number)
    return JournalEntry(recovery_id=ID, number=number, at=at, kind=EntryKind.INTENT, by=by)


def journal_here() -> StoreJournal:
    """Return a journal in memory, which keeps the same contract as one in a directory."""
    return StoreJournal(FakeEnvironment().archive)


class Both(FakeEnvironment):
    """So many entries are kept in each place already."""

    def __init__(self, *, here: int = 0, there: int = 0) -> None:
        super().__init__()
        self.here, self.there = journal_here(), StoreJournal(self.archive)
        self.journal = MirroredJournal(self.here, self.there, self.context)
        for place, count in ((self.here, here), (self.there, there)):
            for number in range(count):
                place.append(entry(number + 1))


def test_entries_count_while_the_mirror_is_gone_and_are_brought_in_order_later() -> None:
    """A dead store costs one timeout now and then, not one for each step."""
    both = Both()
    both.store.faults.is_gone = True

    for number in range(1, 11):
        both.journal.append(entry(number))
    assert (len(both.here.entries(ID)), both.journal.lag) == (10, 10)
    assert [event.fields["entries"] for event in both.events.of("journal.mirror_lags")] == [1]

    both.clock.advance(6)
    both.journal.append(entry(11))
    assert (len(both.events.of("journal.mirror_lags")), both.journal.lag) == (2, 11)

    both.store.faults.is_gone = False
    both.clock.advance(60)
    both.journal.append(entry(12))
    assert (both.there.entries(ID), both.journal.lag) == (tuple(map(entry, range(1, 13))), 0)


def test_two_stories_of_one_recovery_are_never_mixed() -> None:
    """It went on elsewhere: this run stops at its next entry, and is told at which one they part."""
    both = Both(here=1, there=1)
    both.there.append(entry(2, by="bob"))

    with pytest.raises(Busy):
        both.journal.append(entry(2))
    with pytest.raises(JournalDamaged, match="Entry 2") as raised:
        both.journal.entries(ID)

    assert raised.value.context["by"] == "bob"


def test_opening_gives_each_place_what_it_lacks_and_looking_copies_nothing() -> None:
    both, elsewhere = Both(here=2, there=1), Both(there=1)
    looking = MirroredJournal(both.here, both.there, both.context, read_only=True)

    assert (looking.entries(ID), looking.lag, both.there.entries(ID)) == ((entry(1), entry(2)), 1, (entry(1),))
    assert both.journal.entries(ID) == both.there.entries(ID) == (entry(1), entry(2))
    assert elsewhere.journal.entries(ID) == elsewhere.here.entries(ID) == (entry(1),)


def test_without_the_mirror_what_is_here_is_enough_and_an_empty_answer_would_be_a_lie() -> None:
    begun, empty = Both(here=1), Both()
    begun.store.faults.is_gone = empty.store.faults.is_gone = True

    assert begun.journal.entries(ID) == (entry(1),)
    with pytest.raises(StoreUnreachable):
        empty.journal.entries(ID)


class Signed(FakeEnvironment):
    """A recovery that was begun on one machine, with a store in which records are to be signed."""

    def __init__(self, directory: Path, *, has_key: bool = True) -> None:
        super().__init__()
        owner, self.here = Person(directory, "owner"), journal_here()
        keyless = signatures_of(directory, trusting=[owner])
        self.store.signatures = owner.signatures(trusting=[owner]) if has_key else keyless
        begun = self.machine(self.here)
        begun.create(made_plan())
        begun.append(entry(1))
        self.store.signatures = keyless

    def machine(self, here: StoreJournal | None = None, *, trust: Collection[str] = ()) -> MirroredJournal:
        there = StoreJournal(self.archive, trust_unsigned=trust)
        return MirroredJournal(here or journal_here(), there, self.context, require_trusted=there.require_trusted)


@pytest.mark.parametrize("has_key", [True, False])
def test_signed_recovery_is_resumed_anywhere_and_an_unsigned_one_where_it_began(tmp_path: Path, has_key: bool) -> None:
    signed = Signed(tmp_path, has_key=has_key)
    resumed = signed.machine(None if has_key else signed.here)

    assert (resumed.plan(ID), resumed.entries(ID)) == (made_plan(), (entry(1),))
    resumed.append(entry(2))
    assert resumed.entries(ID) == (entry(1), entry(2))


@pytest.mark.parametrize("forged", ["plan.json", "journal/000002.json"])
def test_what_a_stranger_says_about_our_nodes_is_not_done(tmp_path: Path, forged: str) -> None:
    """Neither a plan nor an entry that only the store has, unless a person vouches for the recovery by its id."""
    signed = Signed(tmp_path)
    record = made_plan(by="mallory") if forged == "plan.json" else entry(2, by="mallory")
    signed.store.plant(f"{signed.layout.recoveries}{ID}/{forged}", canonical_json(record))
    strict, trusting = signed.machine(), signed.machine(trust=[ID])

    with pytest.raises(RecoveryNotVouched) as refused:
        _ = strict.plan(ID), strict.entries(ID)

    assert f"--trust-unsigned {ID}" in refused.value.next_step
    assert trusting.plan(ID) is not None
    assert trusting.entries(ID)
