"""Settle which replica works on a slot of the schedule, and which snapshot is the slot's: one, whatever happens.

1. A claim is put if absent before the work begins, so that the others leave the slot alone (domain/snapshots/schedule.py).
2. When everything but the manifest is stored, the decision is put if absent. The replica that loses removes what it
   stored.
3. The winner puts the manifest. Should it die in between, another replica finds the decision and puts the very same
   manifest; should it only have been asleep, putting it again changes nothing.

So two replicas may both *work* on a slot (the first was paused, and its lease went on to the second), but one snapshot
comes of it. This needs nothing but put-if-absent. Where a store does not keep writers apart, every step looks before it
writes, and a second snapshot of a slot is unlikely instead of impossible.

A decision tells others what to do in our name. Where signers are trusted by name, one that none of them signed is none,
and gives way to the next. Where we sign, no stranger's manifest is ever finished with our key. Claims are not signed:
who forges one keeps replicas waiting for a while, and no more.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from etcd_dr.domain.records import canonical_json, parse_record
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.schedule import (
    MAX_CLAIM_BYTES,
    MAX_DECISION_BYTES,
    SlotClaim,
    SlotDecision,
    check_decision,
    claim_name,
    claim_number,
)
from etcd_dr.domain.timestamps import exact_time_document
from etcd_dr.errors import Busy, ManifestInvalid, ObjectExists, ObjectMissing, StoreError, StoreUnreachable
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.operator import Term
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.snapshots.commit import put_manifest

KEPT_FOR = timedelta(days=7)
"""How long claims and decisions are kept; work that was begun half of that ago is not committed any more."""

_FINISH_AFTER_SECONDS = 60.0
_MOST_LIVES = 2
"""A claim is waited for so many times as long as one of ours lives, whatever it says: anybody could have written it."""
_LONGEST_LIFE = timedelta(hours=6)  # for those who know no life of their own to compare it with
_SHORTEST_WAIT_SECONDS = 1.0
_LONGEST_WAIT_SECONDS = 60.0


@dataclass(frozen=True, slots=True)
class Entered:
    """The slot is ours to work on. `begun_at` is of the arbiter's steady clock."""

    slot: datetime
    key: str
    term: Term
    begun_at: float


@dataclass(frozen=True, slots=True)
class Waiting:
    """Another replica works on it, or has decided it: look again after so many seconds."""

    seconds: float
    reason: str


@dataclass(frozen=True, slots=True)
class Settled:
    """The slot has had its snapshot, which may have been removed since: the next one is the next slot's."""

    reason: str


@dataclass(frozen=True, slots=True)
class _FoundDecision:
    """A decision as it was found. `is_strange`: we sign, nobody is trusted by name, and it is not signed by us."""

    decision: SlotDecision
    is_strange: bool


@dataclass(slots=True, eq=False)
class SlotArbiter:
    """Settles the slots of one cluster; belongs to one thread at a time. `now` is a steady clock in seconds."""

    archive: Archive
    now: Callable[[], float]
    _slot: datetime | None = None
    _first_seen: dict[str, float] = field(default_factory=dict)

    def enter(self, slot: datetime, term: Term, *, life: timedelta) -> Entered | Waiting | Settled:
        """Claim the slot for `life`, or say why not. Raises StoreError."""
        if slot != self._slot:
            self._slot = slot
            self._first_seen = {}
        stands = self._decision(slot)
        if stands is not None and (found := self._finish(stands, term)) is not None:
            return found
        number, claim = self._newest_claim(slot)
        if claim is not None:
            longest = _MOST_LIVES * life.total_seconds()
            claim = claim.replace(life_seconds=min(claim.life_seconds, longest))
            key = self._claim_key(slot, number)
            watched = self._watched_seconds(f"{key} {claim.token}")
            if claim.holder == term.holder and claim.fencing == term.fencing:
                return Entered(slot, key, term, self.now())
            if not claim.gives_way_to(holder=term.holder, fencing=term.fencing, watched_seconds=watched):
                return _waiting(
                    claim.life_seconds - watched, f"{claim.holder} is taking this snapshot", of=claim.life_seconds
                )
        return self._claim(slot, term, number + 1, life)

    def decide(self, entered: Entered, manifest: Manifest) -> None:
        """Make this the snapshot of its slot. Raises Busy when it has another one, or when the work took days."""
        if self.now() - entered.begun_at > KEPT_FOR.total_seconds() / 2:
            raise Busy(
                "the scheduled snapshot took too long. Another replica may have already completed it",
                subject=self.archive.cluster,
                next_step=hint(
                    "No snapshot was stored. List the available snapshots:", ShellCommand("etcd-dr snapshot list")
                ),
            )
        decision = SlotDecision(
            cluster=self.archive.cluster,
            slot=entered.slot,
            holder=entered.term.holder,
            fencing=entered.term.fencing,
            decided_at=self.archive.context.clock.now(),
            manifest=manifest,
        )
        key = self.archive.layout.decision(entered.slot)
        try:
            self.archive.write(key, decision, if_absent=True)
        except ObjectExists as error:
            stands = self._decision(entered.slot)
            if stands is not None and not self._is_given_up(stands):
                found = stands.decision
                if found.manifest.id == manifest.id:
                    return
                raise Busy(
                    f"{found.holder} already took snapshot {found.manifest.id}, which was scheduled for "
                    f"{exact_time_document(entered.slot)}",
                    subject=self.archive.cluster,
                    next_step="No action is required. This replica removed its duplicate upload.",
                ) from error
            self.archive.emit(
                "slot.decision_replaced",
                level="warning",
                slot=exact_time_document(entered.slot),
                reason="the existing record for this scheduled snapshot has no trusted signature",
            )
            self.archive.write(key, decision)

    def leave(self, entered: Entered) -> None:
        """Take the claim back after a run that failed, so that another replica may try at once."""
        with suppress(StoreError):
            self.archive.store.delete(entered.key)

    def _decision(self, slot: datetime) -> _FoundDecision | None:
        """Return the decision that stands; None also for one that nobody vouches for, whatever it says."""
        key = self.archive.layout.decision(slot)
        signatures = self.archive.store.signatures
        try:
            found = self.archive.read(SlotDecision, key, limit_bytes=MAX_DECISION_BYTES)
        except ObjectMissing:
            return None
        except StoreUnreachable:
            raise
        except StoreError:  # too large, say: nobody whom we trust wrote that
            if signatures.are_asked_for:
                return None
            raise
        is_strange = bool(signatures.own_key) and not found.known_key
        if not found.vouching.is_enough:
            return None
        check_decision(found.record, subject=self.archive.store.url(key), cluster=self.archive.cluster, slot=slot)
        return _FoundDecision(found.record, is_strange)

    def _is_given_up(self, stands: _FoundDecision) -> bool:
        """Whether its author has not committed it in a minute, and we must not: our key would sign what a stranger wrote."""
        manifest = stands.decision.manifest
        return (
            stands.is_strange
            and self._watched_seconds(f"decision {manifest.id}") >= _FINISH_AFTER_SECONDS
            and self.archive.size_of(self.archive.layout.manifest(manifest.snapshot_id)) is None
        )

    def _newest_claim(self, slot: datetime) -> tuple[int, SlotClaim | None]:
        """Return the last claim and its number; 0 and None where there is none."""
        folder = self.archive.layout.claims_of(slot)
        found = [claim_number(stored.key.removeprefix(folder)) for stored in self.archive.store.list(folder)]
        number = max((each for each in found if each is not None), default=0)
        if number == 0:
            return 0, None
        key = self._claim_key(slot, number)
        try:
            body = self.archive.store.get(key, limit_bytes=MAX_CLAIM_BYTES)
            return number, parse_record(SlotClaim, body, subject=self.archive.store.url(key))
        except ObjectMissing:
            return number - 1, None  # taken back just now
        except ManifestInvalid as error:
            self.archive.context.events.emit("slot.claim_unreadable", level="warning", reason=str(error))
            return number, None  # whatever it was, it keeps no replica away: the decision does

    def _claim(self, slot: datetime, term: Term, number: int, life: timedelta) -> Entered | Waiting:
        key = self._claim_key(slot, number)
        claim = SlotClaim(
            cluster=self.archive.cluster,
            slot=slot,
            holder=term.holder,
            fencing=term.fencing,
            life_seconds=life.total_seconds(),
            claimed_at=self.archive.context.clock.now(),
            token=self.archive.context.tokens.token(),
        )
        try:
            self.archive.store.put(key, canonical_json(claim), if_absent=True)
        except ObjectExists:
            return Waiting(_SHORTEST_WAIT_SECONDS, "another replica claimed the slot first")
        self.archive.emit(
            "slot.claimed",
            slot=exact_time_document(slot),
            claim=number,
            fencing=term.fencing,
            mode=term.mode.value,
        )
        return Entered(slot, key, term, self.now())

    def _finish(self, stands: _FoundDecision, term: Term) -> Waiting | Settled | None:
        """Make the decided snapshot exist, if it still can; None: it is not ours to finish, and the slot is free again.

        Another's decision is given a minute: its author is about to put the manifest, or the snapshot is being removed,
        whose manifest goes first.
        """
        decision = stands.decision
        manifest = stands.decision.manifest
        layout = self.archive.layout
        snapshot_id = manifest.snapshot_id
        if self.archive.size_of(layout.manifest(snapshot_id)) is not None:
            return Settled(f"{decision.holder} took snapshot {manifest.id}")
        watched = self._watched_seconds(f"decision {manifest.id}")
        if decision.holder != term.holder and watched < _FINISH_AFTER_SECONDS:
            return _waiting(_FINISH_AFTER_SECONDS - watched, f"{decision.holder} is about to commit {manifest.id}")
        if self.archive.size_of(layout.data(snapshot_id)) != manifest.stored_size_bytes:
            return Settled(f"{decision.holder} took snapshot {manifest.id}, which has since been removed")
        if stands.is_strange:
            return None
        put_manifest(self.archive, manifest)
        self.archive.emit(
            "slot.finished",
            level="warning",
            snapshot_id=manifest.id,
            slot=exact_time_document(decision.slot),
            begun_by=decision.holder,
        )
        return Settled(f"committed snapshot {manifest.id}, which was left uncommitted by {decision.holder}")

    def _claim_key(self, slot: datetime, number: int) -> str:
        return self.archive.layout.claims_of(slot) + claim_name(number)

    def _watched_seconds(self, what: str) -> float:
        return self.now() - self._first_seen.setdefault(what, self.now())


def open_claim(archive: Archive) -> SlotClaim | None:
    """Return the claim of a snapshot that is being taken: its slot has no decision, and it still lives. Raises StoreError."""
    now = archive.context.clock.now()
    store = archive.store
    listed = [(*stored.key.rpartition("/")[::2], stored) for stored in store.list(archive.layout.claims)]
    decided = {folder for folder, name, _ in listed if claim_number(name) is None}
    for folder, _, stored in listed:
        age = abs(now - stored.modified_at)
        if folder not in decided and age < _LONGEST_LIFE:
            with suppress(ObjectMissing, ManifestInvalid):
                body = store.get(stored.key, limit_bytes=MAX_CLAIM_BYTES)
                claim = parse_record(SlotClaim, body, subject=store.url(stored.key))
                if age.total_seconds() < claim.life_seconds:
                    return claim
    return None


def sweep_claims(archive: Archive) -> None:
    """Remove claims and decisions that are older than KEPT_FOR. Raises StoreError where they cannot be listed."""
    now = archive.context.clock.now()
    store = archive.store
    stale = [stored.key for stored in store.list(archive.layout.claims) if now - stored.modified_at > KEPT_FOR]
    for key in stale:
        with suppress(StoreError):  # locked by the bucket's own retention: it goes later
            store.delete(key)


def _waiting(seconds: float, reason: str, *, of: float = _LONGEST_WAIT_SECONDS) -> Waiting:
    """Return a wait that ends in time, and looks now and then whether it can end sooner."""
    return Waiting(max(_SHORTEST_WAIT_SECONDS, min(seconds, of / 4, _LONGEST_WAIT_SECONDS)), reason)
