"""Coordinates operator replicas so that each scheduled time (slot) produces only one snapshot.

1. Before a replica starts a snapshot, it writes a claim record with put-if-absent. The other replicas then wait.
2. After the replica has stored everything except the manifest, it writes a decision record with put-if-absent. If
   another replica has already written a decision, this replica deletes its own upload.
3. The replica that wrote the decision writes the manifest. If it crashes first, another replica writes the manifest,
   using the copy in the decision. This write is idempotent, so it is safe even if the first replica was only paused.

Two replicas can work on the same slot, for example if a paused replica loses its lease, but only one of them commits a
snapshot. If the store does not support conditional writes, each step checks for an existing record before it writes. A
duplicate snapshot is then unlikely but possible.

Decisions must be authentic, because other replicas sign the manifest that a decision contains. If trusted signers are
configured, an untrusted decision is ignored and replaced. A replica with a signing key never commits a manifest from an
unknown signer. Claims are unsigned, because a forged claim only causes a limited delay. `domain/snapshots/schedule.py`
defines both records.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.slot_claims import (
    MAX_CLAIM_BYTES,
    MAX_DECISION_BYTES,
    SlotClaim,
    SlotDecision,
    check_decision,
    claim_name,
    claim_number,
)
from etcd_dr.domain.timestamps import format_rfc3339_exact
from etcd_dr.errors import Busy, ManifestInvalid, ObjectExists, ObjectMissing, StoreError, StoreUnreachable
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.operator import Term
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.snapshots.commit import put_manifest

CLAIM_RETENTION = timedelta(days=7)
"""How long claims and decisions are kept. A snapshot that takes more than half of this time is not committed."""

_FINISH_AFTER_SECONDS = 60.0
_MAX_LIFETIME_FACTOR = 2
"""The maximum accepted lifetime of a stored claim, as a multiple of this replica's own claim lifetime.

The limit is needed because claims are unsigned and could be forged.
"""
_MAX_CLAIM_AGE = timedelta(hours=6)  # The limit for readers that have no configured claim lifetime.
_MIN_WAIT_SECONDS = 1.0
_MAX_WAIT_SECONDS = 60.0


@dataclass(frozen=True, slots=True)
class ClaimedSlot:
    """A schedule slot claimed by this replica. `started_at` is a monotonic timestamp."""

    slot: datetime
    key: str
    term: Term
    started_at: float


@dataclass(frozen=True, slots=True)
class BusySlot:
    """A schedule slot claimed by another replica. `seconds` is the retry delay."""

    seconds: float
    reason: str


@dataclass(frozen=True, slots=True)
class CompletedSlot:
    """A schedule slot whose snapshot has already been taken.

    No new snapshot is taken for this slot, even if the original snapshot has since been deleted.
    """

    reason: str


@dataclass(frozen=True, slots=True)
class _StoredDecision:
    """A schedule slot's decision record.

    `has_unknown_signer` is true if the record was not signed by this replica. It applies only when a signing key is
    configured without any trusted signers.
    """

    decision: SlotDecision
    has_unknown_signer: bool


@dataclass(slots=True, eq=False)
class SlotArbiter:
    """Decides which replica takes each scheduled snapshot.

    Not thread-safe. `now` returns the monotonic time in seconds.
    """

    archive: Archive
    now: Callable[[], float]
    _slot: datetime | None = None
    _first_seen: dict[str, float] = field(default_factory=dict)

    def acquire(self, slot: datetime, term: Term, *, lifetime: timedelta) -> ClaimedSlot | BusySlot | CompletedSlot:
        if slot != self._slot:
            self._slot = slot
            self._first_seen = {}
        existing = self._read_decision(slot)
        if existing is not None and (state := self._finish(existing, term)) is not None:
            return state
        number, claim = self._newest_claim(slot)
        if claim is not None:
            max_lifetime_seconds = _MAX_LIFETIME_FACTOR * lifetime.total_seconds()
            claim = claim.replace(life_seconds=min(claim.life_seconds, max_lifetime_seconds))
            key = self._claim_key(slot, number)
            observed_seconds = self._seconds_since_first_seen(f"{key} {claim.token}")
            if claim.holder == term.holder and claim.fencing == term.fencing:
                return ClaimedSlot(slot, key, term, self.now())
            if not claim.allows_takeover(holder=term.holder, fencing=term.fencing, observed_seconds=observed_seconds):
                return _retry_later(
                    claim.life_seconds - observed_seconds,
                    f"{claim.holder} is taking this snapshot",
                    lifetime_seconds=claim.life_seconds,
                )
        return self._claim(slot, term, number + 1, lifetime)

    def decide(self, claimed: ClaimedSlot, manifest: Manifest) -> None:
        """Assign this snapshot to its scheduled slot.

        Raises Busy if the slot already has a snapshot, or if this one took longer than `CLAIM_RETENTION / 2`.
        """
        if self.now() - claimed.started_at > CLAIM_RETENTION.total_seconds() / 2:
            raise Busy(
                "the scheduled snapshot took too long. Another replica may have already completed it",
                subject=self.archive.cluster,
                next_step=hint(
                    "No snapshot was stored. List the available snapshots:", ShellCommand("etcd-dr snapshot list")
                ),
            )
        decision = SlotDecision(
            cluster=self.archive.cluster,
            slot=claimed.slot,
            holder=claimed.term.holder,
            fencing=claimed.term.fencing,
            decided_at=self.archive.context.clock.now(),
            manifest=manifest,
        )
        key = self.archive.layout.decision(claimed.slot)
        try:
            self.archive.write(key, decision, if_absent=True)
        except ObjectExists as error:
            existing = self._read_decision(claimed.slot)
            if existing is not None and not self._is_abandoned(existing):
                winner = existing.decision
                if winner.manifest.id == manifest.id:
                    return
                raise Busy(
                    f"{winner.holder} already took snapshot {winner.manifest.id}, which was scheduled for "
                    f"{format_rfc3339_exact(claimed.slot)}",
                    subject=self.archive.cluster,
                    next_step="No action is required. This replica removed its duplicate upload.",
                ) from error
            self.archive.emit(
                "slot.decision_replaced",
                level="warning",
                slot=format_rfc3339_exact(claimed.slot),
                reason="the existing record for this scheduled snapshot has no trusted signature",
            )
            self.archive.write(key, decision)

    def release(self, claimed: ClaimedSlot) -> None:
        """Release the claim after a failure, so that another replica can retry immediately."""
        with suppress(StoreError):
            self.archive.store.delete(claimed.key)

    def _read_decision(self, slot: datetime) -> _StoredDecision | None:
        """Return the `SlotDecision` record, or None if missing or untrusted."""
        key = self.archive.layout.decision(slot)
        signatures = self.archive.store.signatures
        try:
            loaded = self.archive.read(SlotDecision, key, limit_bytes=MAX_DECISION_BYTES)
        except ObjectMissing:
            return None
        except StoreUnreachable:
            raise
        except StoreError:  # A trusted signer would not write an unreadable object, such as an oversized one.
            if signatures.are_required:
                return None
            raise
        has_unknown_signer = bool(signatures.public_key) and not loaded.known_key
        if (decision := loaded.record) is None:
            return None
        check_decision(decision, subject=self.archive.store.url(key), cluster=self.archive.cluster, slot=slot)
        return _StoredDecision(decision, has_unknown_signer)

    def _is_abandoned(self, existing: _StoredDecision) -> bool:
        """Return whether a slot's decision record has an unknown signer and is still uncommitted after a minute.

        It must be replaced, since committing it would sign an untrusted manifest with the local key.
        """
        manifest = existing.decision.manifest
        return (
            existing.has_unknown_signer
            and self._seconds_since_first_seen(f"decision {manifest.id}") >= _FINISH_AFTER_SECONDS
            and self.archive.size_of(self.archive.layout.manifest(manifest.snapshot_id)) is None
        )

    def _newest_claim(self, slot: datetime) -> tuple[int, SlotClaim | None]:
        """Return the sequence number and the content of the slot's newest claim.

        The number is 0 if the slot has no claims. The content is None if the claim is missing or unreadable.
        """
        folder = self.archive.layout.slot_claims(slot)
        numbers = [claim_number(stored.key.removeprefix(folder)) for stored in self.archive.store.list(folder)]
        number = max((candidate for candidate in numbers if candidate is not None), default=0)
        if number == 0:
            return 0, None
        key = self._claim_key(slot, number)
        try:
            return number, self.archive.read(SlotClaim, key, limit_bytes=MAX_CLAIM_BYTES).unverified
        except ObjectMissing:
            return number - 1, None  # The claim was released after the listing.
        except ManifestInvalid as error:
            self.archive.context.events.emit("slot.claim_unreadable", level="warning", reason=str(error))
            return number, None  # Ignoring the claim is safe, because the decision prevents duplicates.

    def _claim(self, slot: datetime, term: Term, number: int, lifetime: timedelta) -> ClaimedSlot | BusySlot:
        key = self._claim_key(slot, number)
        claim = SlotClaim(
            cluster=self.archive.cluster,
            slot=slot,
            holder=term.holder,
            fencing=term.fencing,
            life_seconds=lifetime.total_seconds(),
            claimed_at=self.archive.context.clock.now(),
            token=self.archive.context.tokens.token(),
        )
        try:
            self.archive.store.put(key, canonical_json(claim), if_absent=True)
        except ObjectExists:
            return BusySlot(_MIN_WAIT_SECONDS, "another replica claimed the slot first")
        self.archive.emit(
            "slot.claimed",
            slot=format_rfc3339_exact(slot),
            claim=number,
            fencing=term.fencing,
            mode=term.mode.value,
        )
        return ClaimedSlot(slot, key, term, self.now())

    def _finish(self, existing: _StoredDecision, term: Term) -> BusySlot | CompletedSlot | None:
        """Commit the slot's chosen snapshot if necessary, and return the slot's state.

        If another replica chose the snapshot, the slot stays busy for one minute, in case a commit or deletion is in
        progress. Returns None if the decision record has an unknown signer, in which case the slot can be claimed
        again.
        """
        decision = existing.decision
        manifest = existing.decision.manifest
        layout = self.archive.layout
        snapshot_id = manifest.snapshot_id
        if self.archive.size_of(layout.manifest(snapshot_id)) is not None:
            return CompletedSlot(f"{decision.holder} took snapshot {manifest.id}")
        observed_seconds = self._seconds_since_first_seen(f"decision {manifest.id}")
        if decision.holder != term.holder and observed_seconds < _FINISH_AFTER_SECONDS:
            return _retry_later(
                _FINISH_AFTER_SECONDS - observed_seconds, f"{decision.holder} is about to commit {manifest.id}"
            )
        if self.archive.size_of(layout.data(snapshot_id)) != manifest.stored_size_bytes:
            return CompletedSlot(f"{decision.holder} took snapshot {manifest.id}, which has since been removed")
        if existing.has_unknown_signer:
            return None
        put_manifest(self.archive, manifest)
        self.archive.emit(
            "slot.finished",
            level="warning",
            snapshot_id=manifest.id,
            slot=format_rfc3339_exact(decision.slot),
            begun_by=decision.holder,
        )
        return CompletedSlot(f"committed snapshot {manifest.id}, which was left uncommitted by {decision.holder}")

    def _claim_key(self, slot: datetime, number: int) -> str:
        return self.archive.layout.slot_claims(slot) + claim_name(number)

    def _seconds_since_first_seen(self, record_id: str) -> float:
        return self.now() - self._first_seen.setdefault(record_id, self.now())


def find_active_claim(archive: Archive) -> SlotClaim | None:
    """Return an unexpired claim on a schedule slot that has no snapshot yet, if any."""
    now = archive.context.clock.now()
    store = archive.store
    claims = []
    decided = set()
    for stored in store.list(archive.layout.claims):
        folder, _, name = stored.key.rpartition("/")
        if claim_number(name) is None:
            decided.add(folder)
        else:
            claims.append((folder, stored))

    for folder, stored in claims:
        age = abs(now - stored.modified_at)
        if folder not in decided and age < _MAX_CLAIM_AGE:
            with suppress(ObjectMissing, ManifestInvalid):
                claim = archive.read(SlotClaim, stored.key, limit_bytes=MAX_CLAIM_BYTES).unverified
                if age.total_seconds() < claim.life_seconds:
                    return claim
    return None


def sweep_claims(archive: Archive) -> None:
    now = archive.context.clock.now()
    store = archive.store
    stale = [stored.key for stored in store.list(archive.layout.claims) if now - stored.modified_at > CLAIM_RETENTION]
    for key in stale:
        with suppress(StoreError):  # A locked object is deleted by a later run.
            store.delete(key)


def _retry_later(seconds: float, reason: str, *, lifetime_seconds: float = _MAX_WAIT_SECONDS) -> BusySlot:
    """Return a `BusySlot` that specifies when to retry.

    The delay is capped in case the replica holding the slot finishes early.
    """
    return BusySlot(max(_MIN_WAIT_SECONDS, min(seconds, lifetime_seconds / 4, _MAX_WAIT_SECONDS)), reason)
