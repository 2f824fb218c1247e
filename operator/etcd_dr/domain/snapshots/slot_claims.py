"""Records that let operator replicas agree on one snapshot per scheduled time slot.

A claim announces that a replica is taking the snapshot. Claims are advisory and exist only to avoid duplicate work.
Each replica measures a claim's age on its own monotonic clock, starting when it first sees the claim.

A decision records which snapshot was chosen. It is written with put-if-absent, so each slot has only one decision. It
contains the complete manifest, so any replica can finish an interrupted commit.
"""

from __future__ import annotations

import re
from datetime import datetime
from typing import Literal

from pydantic import AwareDatetime, NonNegativeFloat

from etcd_dr.domain.records import StoredRecord, invalid_record
from etcd_dr.domain.snapshots.manifest import Manifest

MAX_CLAIM_BYTES = 64 << 10
MAX_DECISION_BYTES = 2 << 20  # A decision contains a complete manifest.
_CLAIM_NAME = re.compile(r"(\d{6})\.json", re.ASCII)


class SlotClaim(StoredRecord):
    """Records that a replica is taking a scheduled snapshot.

    `fencing` is the term number of the replica's lease, or None if no lease was used. `token` uniquely identifies the
    claim.
    """

    version: Literal[1] = 1
    cluster: str
    slot: AwareDatetime
    """The scheduled time, without jitter."""
    holder: str
    fencing: int | None = None
    life_seconds: NonNegativeFloat
    """After another replica has observed the claim for this long, it takes over the slot."""
    claimed_at: AwareDatetime
    token: str

    def allows_takeover(self, *, holder: str, fencing: int | None, observed_seconds: float) -> bool:
        """Return whether `holder` may take over this claim after waiting `observed_seconds`.

        A replica with a newer lease term can take over immediately, because the previous holder has lost the lease.
        """
        if self.holder == holder or observed_seconds >= self.life_seconds:
            return True
        return fencing is not None and self.fencing is not None and fencing > self.fencing


class SlotDecision(StoredRecord):
    """The snapshot chosen for a slot (a scheduled snapshot time), with all the data needed to commit it."""

    version: Literal[1] = 1
    cluster: str
    slot: AwareDatetime
    holder: str
    fencing: int | None = None
    decided_at: AwareDatetime
    manifest: Manifest
    """The manifest that has been committed or is about to be committed."""


def claim_name(number: int) -> str:
    return f"{number:06d}.json"


def claim_number(name: str) -> int | None:
    match = _CLAIM_NAME.fullmatch(name)
    return int(match[1]) if match else None


def check_decision(decision: SlotDecision, *, subject: str, cluster: str, slot: datetime) -> None:
    if (decision.cluster, decision.manifest.cluster, decision.slot) != (cluster, cluster, slot):
        raise invalid_record(subject, ValueError("the record's cluster or scheduled time does not match its path"))
