"""Pure functions for leader election and for balancing leases across replicas.

- Clocks of different machines are never compared. A lease expires when its heartbeat has not changed for the full lease
  duration, measured on the local monotonic clock. A new replica therefore waits that long before it takes over a lease.
- The leader steps down `renew_deadline_seconds` after the *start* of its last successful renewal, even if the API never
  responds again. Other replicas wait for the longer lease duration, starting when they observe the renewal. The
  difference is the margin for clock drift and slow requests.
- `transitions` increases with every term and serves as the fencing token.

The terminology comes from coordination.k8s.io/v1, and the timing rules from client-go (tools/leaderelection). Unlike in
client-go, an expired term is never resumed. The process starts a new term instead.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from datetime import datetime
from hashlib import sha256
from math import ceil

_MAX_NAME_LENGTH = 253  # the limit for Kubernetes object names


@dataclass(frozen=True, slots=True)
class LeaseTimings:
    """The timing settings for leader election.

    `request_seconds` is the timeout for one API call. The sum of `request_seconds` and `renew_deadline_seconds` must be
    less than `lease_seconds`.
    """

    lease_seconds: float = 30.0
    renew_deadline_seconds: float = 20.0
    retry_seconds: float = 5.0
    request_seconds: float = 4.0


@dataclass(frozen=True, slots=True)
class LeaseRecord:
    """A lease as it is stored in the Kubernetes API.

    Attributes:
    - `holder` is empty if the lease is free.
    - `acquired_at` and `renewed_at` come from the holder's wall clock, so they are never used to compute expiry.
    - `wanted_by` identifies a replica with fewer leases that has requested a handover.
    - `version` is the resource version. It is empty if the lease has not been created yet.
    - `status` is the holder's encoded `LeaderStatus`.
    """

    cluster: str
    holder: str = ""
    transitions: int = 0
    lease_seconds: float = 30.0
    acquired_at: datetime | None = None
    renewed_at: datetime | None = None
    wanted_by: str = ""
    version: str = ""
    status: str = ""

    @property
    def heartbeat(self) -> tuple[str, int, datetime | None]:
        """A value that changes whenever the lease is renewed, but not when a replica requests a handover."""
        return (self.holder, self.transitions, self.renewed_at)


@dataclass(frozen=True, slots=True)
class Candidacy:
    """The state of a lease as observed by one replica.

    Times are in seconds on the replica's monotonic clock. `observed_at` is when the replica first observed the current
    heartbeat, or None if it has not read the lease yet. `renewed_at` is when the replica started its last successful
    write to the lease, or None if it does not hold the lease.
    """

    cluster: str
    me: str
    timings: LeaseTimings
    record: LeaseRecord | None = None
    observed_at: float | None = None
    renewed_at: float | None = None

    def observe(self, record: LeaseRecord | None, *, at: float) -> Candidacy:
        """Return the election state updated with the latest lease record.

        `record` is None if the lease does not exist. If this replica has lost the lease, it stops being the leader.
        """
        heartbeats = {lease.heartbeat if lease is not None else None for lease in (record, self.record)}
        is_same_heartbeat = self.observed_at is not None and len(heartbeats) == 1
        is_ours = record is not None and record.holder == self.me
        return replace(
            self,
            record=record,
            observed_at=self.observed_at if is_same_heartbeat else at,
            renewed_at=self.renewed_at if is_ours else None,
        )

    def after_write(self, record: LeaseRecord, *, started_at: float, at: float) -> Candidacy:
        renewed_at = started_at if record.holder == self.me else None
        return replace(self, record=record, observed_at=at, renewed_at=renewed_at)

    def without_term(self) -> Candidacy:
        return replace(self, renewed_at=None)

    def leads(self, now: float) -> bool:
        return self.renewed_at is not None and now - self.renewed_at < self.timings.renew_deadline_seconds

    def has_lapsed(self, now: float) -> bool:
        return self.renewed_at is not None and not self.leads(now)

    def free_seconds(self, now: float) -> float | None:
        """Return how long the lease has been free, or None if it is held or has not been read yet."""
        if self.observed_at is None or self.renewed_at is not None:
            return None
        if self.record is None or self.record.holder in ("", self.me):
            return now - self.observed_at
        expired_for = now - self.observed_at - max(self.record.lease_seconds, self.timings.lease_seconds)
        return expired_for if expired_for >= 0 else None

    def holder(self, now: float) -> str:
        if self.leads(now):
            return self.me
        is_held = self.observed_at is not None and self.free_seconds(now) is None
        return self.record.holder if is_held and self.record is not None and self.record.holder != self.me else ""

    def renewal(self, wall_time: datetime) -> LeaseRecord:
        return replace(self._current, renewed_at=wall_time)

    def acquisition(self, wall_time: datetime) -> LeaseRecord:
        current = self._current
        return replace(
            current,
            holder=self.me,
            transitions=current.transitions + 1,
            lease_seconds=self.timings.lease_seconds,
            acquired_at=wall_time,
            renewed_at=wall_time,
            wanted_by="",
        )

    def release(self, wall_time: datetime) -> LeaseRecord:
        """Return an updated record that releases the lease.

        Any handover request is preserved, so that the requesting replica can acquire the lease first.
        """
        return replace(self._current, holder="", renewed_at=wall_time)

    def handover_request(self) -> LeaseRecord:
        return replace(self._current, wanted_by=self.me)

    @property
    def _current(self) -> LeaseRecord:
        return self.record or LeaseRecord(self.cluster)


@dataclass(frozen=True, slots=True)
class LeaseDistribution:
    """The number of leases held by each replica.

    A replica with no leases is included only after it has requested a lease handover.
    """

    me: str
    lease_count: int
    counts: Mapping[str, int]

    @classmethod
    def from_candidacies(cls, candidacies: Iterable[Candidacy], *, me: str, now: float) -> LeaseDistribution:
        views = tuple(candidacies)
        counts: Counter[str] = Counter()
        replicas = {me}
        for candidacy in views:
            if holder := candidacy.holder(now):
                counts[holder] += 1
                replicas.add(holder)
                if candidacy.record is not None and candidacy.record.wanted_by:
                    replicas.add(candidacy.record.wanted_by)
        return cls(me, len(views), {name: counts[name] for name in replicas})

    @property
    def fair_share(self) -> int:
        return ceil(self.lease_count / len(self.counts))

    @property
    def local_count(self) -> int:
        return self.counts[self.me]


def may_acquire(candidacy: Candidacy, spread: LeaseDistribution, *, now: float, has_low_priority: bool = False) -> bool:
    """Return whether this replica should try to acquire the lease now.

    The replica waits for one extra lease duration if it already holds its fair share of the leases, if another replica
    has requested this lease, or if it has low priority (for example, after repeated failures). The delay lets other
    replicas acquire the lease first. If none of them does, this replica acquires it, so the cluster still gets a
    leader.
    """
    free_seconds = candidacy.free_seconds(now)
    if free_seconds is None:
        return False
    wanted_by = candidacy.record.wanted_by if candidacy.record is not None else ""
    if wanted_by == candidacy.me and not has_low_priority:
        return True
    must_wait = has_low_priority or spread.local_count >= spread.fair_share or wanted_by != ""
    return free_seconds >= (candidacy.timings.lease_seconds if must_wait else 0)


def should_release_lease(candidacy: Candidacy, spread: LeaseDistribution, *, now: float) -> bool:
    wanted_by = candidacy.record.wanted_by if candidacy.record is not None else ""
    is_requested = candidacy.leads(now) and wanted_by not in ("", candidacy.me)
    return is_requested and spread.local_count > spread.counts.get(wanted_by, 0) + 1


def choose_leases_to_request(
    candidacies: Iterable[Candidacy], spread: LeaseDistribution, *, now: float
) -> tuple[Candidacy, ...]:
    """Return the leases that this replica should ask other replicas to hand over.

    The goal is for every other replica to hold at most one more lease than this replica.
    """
    counts = dict(spread.counts)
    unrequested = []
    for candidacy in sort_for_replica(candidacies, spread.me):
        wanted_by = candidacy.record.wanted_by if candidacy.record is not None else ""
        if wanted_by == spread.me and _has_surplus(counts, candidacy.holder(now), spread.me):
            _transfer_lease(counts, candidacy.holder(now), spread.me)  # count a pending request as granted
        elif not wanted_by:
            unrequested.append(candidacy)
    chosen = []
    for candidacy in unrequested:
        if _has_surplus(counts, candidacy.holder(now), spread.me):
            _transfer_lease(counts, candidacy.holder(now), spread.me)
            chosen.append(candidacy)
    return tuple(chosen)


def _has_surplus(counts: dict[str, int], holder: str, me: str) -> bool:
    return holder != me and counts.get(holder, 0) > counts[me] + 1


def _transfer_lease(counts: dict[str, int], source: str, destination: str) -> None:
    counts[source] -= 1
    counts[destination] += 1


def sort_for_replica(candidacies: Iterable[Candidacy], me: str) -> tuple[Candidacy, ...]:
    """Sort the leases in an order specific to this replica, so that replicas rarely compete for the same lease."""
    return tuple(sorted(candidacies, key=lambda candidacy: sha256(f"{me} {candidacy.cluster}".encode()).digest()))


def lease_name(group: str, cluster: str) -> str:
    if "_" not in cluster and "-." not in cluster and ".-" not in cluster:
        return f"{group}-{cluster}"
    suffix = sha256(cluster.encode()).hexdigest()[:10]
    return f"{group}-{re.sub(r'[^a-z0-9]+', '-', cluster)}-{suffix}"[:_MAX_NAME_LENGTH]
