"""Establishes when the member that serves a snapshot was last known to be current.

A linearizable read returns a revision that includes every write acknowledged before the read started. A database that
has reached that revision was therefore current at that time. Talos reports no revision, so only a read on the member
itself counts there, and only before the snapshot.

A member without a leader is never asked for a read, because it would respond only after the timeout.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime

from etcd_dr.domain.snapshots.member_choice import RankedMember
from etcd_dr.errors import EtcdError
from etcd_dr.workflows.health.observe_members import LiveCluster, read_with_quorum


@dataclass(slots=True)
class SourceConfirmation:
    """The evidence for one attempt. `observed_at` precedes the reads of `live`, and `taken_at` precedes the stream."""

    source: RankedMember
    live: LiveCluster
    observed_at: datetime
    taken_at: datetime
    deadline: float
    _reads: list[tuple[datetime, int]] = field(default_factory=list)

    def before_stream(self) -> None:
        if self.live.quorum_revision:
            self._reads.append((min(self.observed_at, self.taken_at), self.live.quorum_revision))
            if self.observed_at >= self.taken_at:
                return
        if self.source.status.leader_id:
            with suppress(EtcdError):
                self._reads.append((self.taken_at, self._read()))

    def current_at(self, revision: int) -> datetime | None:
        """Return when the received database, which is at `revision`, is known to have been current, or None."""
        if not any(self._confirmed_times(revision)) and self.source.observed.revision:
            with suppress(EtcdError):  # An election may have finished during the snapshot.
                if self.live.connections[self.source.observed.endpoint].status(deadline=self.deadline).leader_id:
                    self._reads.append((self.taken_at, self._read()))
        return max(self._confirmed_times(revision), default=None)

    def _confirmed_times(self, revision: int) -> Iterator[datetime]:
        return (time for time, required in self._reads if required <= revision)

    def _read(self) -> int:
        return read_with_quorum(self.live.connections[self.source.observed.endpoint], deadline=self.deadline)
