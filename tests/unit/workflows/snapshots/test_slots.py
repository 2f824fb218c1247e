"""A slot has one snapshot, whoever works on it, in whatever order, and whoever dies on the way."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from builders.environment import FakeEnvironment
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.slot_claims import MAX_DECISION_BYTES, SlotClaim, claim_number
from etcd_dr.errors import Busy, ManifestInvalid, ManifestVersionUnknown
from etcd_dr.ports.operator import LeadershipMode, Term
from etcd_dr.workflows.snapshots.commit import discard_folder, put_manifest
from etcd_dr.workflows.snapshots.slots import BusySlot, ClaimedSlot, CompletedSlot, SlotArbiter
from fakes.catalog import snapshot
from fakes.clock import MORNING
from fakes.object_store import FakeObjectStore
from fakes.signers import Person

LIFE = timedelta(minutes=15)


class SlotWorld(FakeEnvironment):
    """Each name is a replica with an arbiter of its own."""

    def __init__(self) -> None:
        super().__init__()
        self.arbiters: dict[str, SlotArbiter] = {}

    def enter(
        self, name: str, fencing: int | None = None, slot: datetime = MORNING
    ) -> ClaimedSlot | BusySlot | CompletedSlot:
        mode = LeadershipMode.SURVIVAL if fencing is None else LeadershipMode.LEASES
        term = Term("prod", self.cancellation, self.cancellation, mode=mode, fencing=fencing, holder=name)
        arbiter = self.arbiters.setdefault(name, SlotArbiter(self.archive, now=self.clock.monotonic))
        return arbiter.acquire(slot, term, lifetime=LIFE)

    def upload(self) -> Manifest:
        """Store everything of a snapshot but its manifest."""
        manifest = snapshot(self.clock.now(), token=self.tokens.token(), plain=b"data").manifest
        self.store.put(self.layout.data(manifest.snapshot_id), b"data", if_absent=True)
        return manifest

    def decide(self, name: str, fencing: int | None = None) -> Manifest:
        """Enter, upload and decide, and do not commit."""
        entry, manifest = self.enter(name, fencing), self.upload()
        assert isinstance(entry, ClaimedSlot)
        self.arbiters[name].decide(entry, manifest)
        return manifest

    def plant_claim(self, number: int, life_seconds: float | None) -> None:
        said = {"cluster": "prod", "slot": MORNING, "holder": "x", "claimed_at": MORNING, "token": "0"}
        body = (
            b"{}"
            if life_seconds is None
            else canonical_json(SlotClaim.model_construct(life_seconds=life_seconds, **said))
        )
        self.store.plant(f"{self.layout.slot_claims(MORNING)}{number:06}.json", body)

    def trust_only_owner(self, directory: Path) -> None:
        owner = Person(directory, "owner")
        self.store.signatures = owner.signatures(trusting=[owner])

    @property
    def committed(self) -> list[str]:
        return [key for key in self.store.keys if key.endswith("/manifest.json")]


def test_claim_keeps_others_away_for_its_life_from_when_they_first_saw_it(world: SlotWorld) -> None:
    """They look now and then whether the wait can end: a quarter of a life, a minute at most."""
    assert isinstance(world.enter("a"), ClaimedSlot)

    assert world.enter("b").seconds == 60
    world.clock.advance(LIFE.total_seconds() - 1)
    assert isinstance(world.enter("b"), BusySlot)
    world.clock.advance(1)
    assert isinstance(world.enter("b"), ClaimedSlot)


def test_only_a_later_term_of_the_lease_need_not_wait(world: SlotWorld) -> None:
    entries = [world.enter(name, fencing) for name, fencing in (("a", 4), ("b", 3), ("c", None), ("d", 5))]

    assert [type(each) for each in entries] == [ClaimedSlot, BusySlot, BusySlot, ClaimedSlot]


@pytest.mark.parametrize("life", [None, float("nan"), -1.0])
def test_claim_that_cannot_be_read_keeps_nobody_away(world: SlotWorld, life: float | None) -> None:
    """It is told, and superseded by the next number. No time is ever longer than NaN, which Python reads from JSON."""
    world.plant_claim(7, life)

    assert world.enter("a").key.endswith("/000008.json")
    assert world.events.of("slot.claim_unreadable")


def test_claim_that_says_it_lives_for_ever_does_not(world: SlotWorld) -> None:
    """Anybody who can write to the store could have put one into each slot to come."""
    world.plant_claim(1, 1e12)

    assert isinstance(world.enter("a"), BusySlot)
    world.clock.advance(2 * LIFE.total_seconds())
    assert isinstance(world.enter("a"), ClaimedSlot)


def test_other_names_from_a_bucket_are_no_claims() -> None:
    names = ["1.json", "000001.json/x", "decision.json", "../000001.json", "\u0660\u0660\u0660\u0660\u0660\u0661.json"]

    assert {claim_number(name) for name in names} == {None}


@pytest.mark.parametrize(
    ("body", "error"),
    [
        pytest.param(b"nonsense", ManifestInvalid, id="nonsense"),
        pytest.param(b'{"version": 2}', ManifestVersionUnknown, id="of a later version"),
        pytest.param(None, ManifestInvalid, id="copied from another slot"),
    ],
)
def test_decision_that_cannot_be_read_is_an_error(world: SlotWorld, body: bytes | None, error: type[Exception]) -> None:
    """Guessing that there was none could make a second snapshot."""
    world.decide("a")
    later = MORNING + timedelta(hours=1)
    world.store.plant(world.layout.decision(later), body or world.store.body(world.layout.decision(MORNING)))

    with pytest.raises(error):
        world.enter("a", slot=later)


def test_rubbish_in_the_place_of_a_decision_does_not_take_the_slot(world: SlotWorld, tmp_path: Path) -> None:
    world.trust_only_owner(tmp_path)
    world.store.plant(world.layout.decision(MORNING), b" " * (MAX_DECISION_BYTES + 1))

    ours = world.decide("a")

    assert world.enter("a") == CompletedSlot(f"committed snapshot {ours.id}, which was left uncommitted by a")


def test_decision_of_a_stranger_neither_takes_the_slot_nor_gets_our_signature(world: SlotWorld, tmp_path: Path) -> None:
    """Finishing it would have signed whatever manifest it holds."""
    world.decide("a", 1)
    world.trust_only_owner(tmp_path)
    world.clock.advance(3600)

    ours = world.decide("b", 2)

    assert world.committed == []
    assert world.events.of("slot.decision_replaced")
    assert world.enter("b", 2) == CompletedSlot(f"committed snapshot {ours.id}, which was left uncommitted by b")


def test_replica_that_signs_beside_older_ones_finishes_none_of_theirs(world: SlotWorld, tmp_path: Path) -> None:
    """Nobody is trusted by name yet: what an older release left unfinished is taken anew."""
    world.decide("a", 1)
    world.store.signatures = Person(tmp_path, "owner").signatures()
    assert isinstance(world.enter("b", 2), BusySlot)
    world.clock.advance(60)

    put_manifest(world.archive, ours := world.decide("b", 2))

    assert world.committed == [world.layout.manifest(ours.snapshot_id)]


def test_snapshot_under_removal_is_not_brought_back(world: SlotWorld) -> None:
    """Its manifest goes first; whoever looks between the two deletions waits, and then finds the data gone."""
    manifest = world.decide("a")
    assert isinstance(world.enter("b"), BusySlot)

    world.store.lose(world.layout.data(manifest.snapshot_id))
    world.clock.advance(60)

    assert (type(world.enter("b")), world.committed) == (CompletedSlot, [])


def test_where_nothing_is_conditional_a_race_can_make_two(world: SlotWorld) -> None:
    """Said in the documentation: two replicas in the same instant, on a store that ignores If-None-Match."""
    world.store = FakeObjectStore(now=world.clock.now, put_if_absent=False)
    mine, theirs, first, second = world.enter("a", 1), world.enter("b", 2), world.upload(), world.upload()

    def race(key: str) -> None:
        world.store.faults.between_look_and_put = None
        world.arbiters["b"].decide(theirs, second)

    world.store.faults.between_look_and_put = race
    world.arbiters["a"].decide(mine, first)  # nobody is refused: both go on to put their manifests
    for manifest in (first, second):
        put_manifest(world.archive, manifest)

    assert len(world.committed) == 2


def run(world: SlotWorld, name: str, fencing: int | None) -> Iterator[str]:
    """One look at the slot, as the operator makes it, with a stop after each step that the store sees."""
    while not isinstance(entry := world.enter(name, fencing), CompletedSlot):
        yield "looked"
        if isinstance(entry, BusySlot):
            world.clock.advance(entry.seconds)
            continue
        manifest = world.upload()
        yield "uploaded"
        try:
            world.arbiters[name].decide(entry, manifest)
        except Busy:
            discard_folder(world.archive, manifest.snapshot_id)
            return
        yield "decided"
        put_manifest(world.archive, manifest)
        yield "committed"


@settings(max_examples=3 * settings.default.max_examples)
@given(
    fencings=st.lists(st.none() | st.integers(1, 4), min_size=2, max_size=4),
    order=st.lists(st.tuples(st.integers(0, 3), st.sampled_from(["step", "step", "step", "die"])), max_size=40),
)
def test_one_snapshot_comes_of_a_slot(fencings: list[int | None], order: list[tuple[int, str]]) -> None:
    """With or without leases, in any order, with deaths anywhere; a survivor sees to it that there is one."""
    world = SlotWorld()
    runs = {number: run(world, f"r{number}", fencing) for number, fencing in enumerate(fencings)}
    for number, action in order:
        if number in runs and (action == "die" or next(runs[number], None) is None):
            del runs[number]
        assert len(world.committed) <= 1

    for each in (run(world, "survivor", None), *runs.values()):
        list(each)

    assert len(world.committed) == 1
