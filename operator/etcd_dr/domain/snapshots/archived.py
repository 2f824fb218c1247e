"""Objects in an archive tier, which a store lists but cannot read until they are rehydrated."""

from __future__ import annotations

from dataclasses import dataclass

from etcd_dr.errors import Failure

ARCHIVED = "snapshot.archived"


@dataclass(frozen=True, slots=True)
class ArchiveState:
    """The state of an object that cannot be read now, because it is in an archive tier.

    `tier` is the provider's name for the tier or storage class. `next_step` is a hint with the provider's command to
    rehydrate the object, or with the expected wait if `is_rehydrating` is set.
    """

    tier: str
    is_rehydrating: bool
    next_step: str

    @property
    def failure(self) -> Failure:
        state = "is being rehydrated from" if self.is_rehydrating else "is in"
        return Failure(ARCHIVED, f"the object {state} an archive tier ({self.tier})", self.next_step)
