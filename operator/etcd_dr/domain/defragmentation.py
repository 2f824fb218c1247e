"""Stored defragmentation records."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Literal

from pydantic import AwareDatetime, Field

from etcd_dr.domain.clock_skew import is_in_future
from etcd_dr.domain.records import StoredRecord
from etcd_dr.domain.text import format_size

_MAX_DURATION = timedelta(minutes=30)  # The record is unsigned, so its duration cannot be trusted.


class Defragmentation(StoredRecord):
    """A member defragmentation run."""

    member: str
    member_id: str
    by: str
    begun_at: AwareDatetime
    seconds: float
    """How long the member was blocked. For a running defragmentation, how long other work waits for it."""
    before_bytes: int
    in_use_bytes: int | None = None
    """The part of the file that was in use before the defragmentation."""
    after_bytes: int | None = None
    """The size of the file afterward, or None if the defragmentation is running or has failed."""
    failure: str = ""

    @property
    def freed_bytes(self) -> int | None:
        return None if self.after_bytes is None else max(0, self.before_bytes - self.after_bytes)

    @property
    def summary(self) -> str:
        if self.after_bytes is None:
            return f"{self.member}: failed: {self.failure}"
        change = f"{format_size(self.before_bytes)} to {format_size(self.after_bytes)}"
        return (
            f"{self.member}: defragmented from {change} in {self.seconds:.1f} s, {format_size(self.freed_bytes or 0)} "
            "freed"
        )


class MaintenanceRecord(StoredRecord):
    """A record written before and after each member is defragmented.

    It is not signed, because a forged record can only delay snapshots, recoveries and other defragmentations.
    """

    version: Literal[1] = 1
    in_progress: Defragmentation | None = Field(default=None, alias="under_way")
    """The running defragmentation. Snapshots, recoveries and other defragmentations wait for it for up to `seconds`."""
    defragmented: tuple[Defragmentation, ...] = ()
    """The last defragmentation of each member."""

    def running(self, now: datetime) -> Defragmentation | None:
        """Return the defragmentation that is currently running, or None.

        A defragmentation that has exceeded its time limit is not considered to be running, because the process that
        started it may have crashed.
        """
        current = self.in_progress
        if current is None or is_in_future(current.begun_at, now=now):
            return None
        elapsed_seconds = (now - current.begun_at).total_seconds()
        return current if elapsed_seconds < min(current.seconds, _MAX_DURATION.total_seconds()) else None

    def last_for_member(self, member_id: str) -> Defragmentation | None:
        return next((entry for entry in self.defragmented if entry.member_id == member_id), None)
