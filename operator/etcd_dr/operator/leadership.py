"""Leader election for operator replicas.

- One thread renews the leases once per retry period. Other threads read the cached election state without blocking. A
  leadership term expires after a fixed time, so a process that was suspended cannot act on an expired lease.
- If leader election keeps failing for a full lease duration, the process enters *survival mode* until it succeeds
  again. In this mode, it may run urgent jobs for every cluster, and replicas coordinate through the store.
- A lease is released at shutdown or at another replica's request, but only when no jobs are running.
- A replica that cannot access the store (operator/store_check.py) never requests a lease handover, and acquires only
  uncontested leases. This prevents a misconfigured pod in a stalled rollout from taking over a cluster from a working
  pod.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from threading import RLock

from etcd_dr.adapters.context import CancellationSwitch, steady_seconds
from etcd_dr.config.model import KubernetesSection
from etcd_dr.domain.operator.leadership import (
    Candidacy,
    LeaseDistribution,
    LeaseRecord,
    LeaseTimings,
    choose_leases_to_request,
    may_acquire,
    should_release_lease,
    sort_for_replica,
)
from etcd_dr.domain.text import format_count
from etcd_dr.errors import ApiUnreachable, KubernetesError, ResourceConflict
from etcd_dr.operator.jobs import BackgroundLoop
from etcd_dr.operator.logs import log_failure
from etcd_dr.operator.standby import StatusExchange
from etcd_dr.ports.context import Cancellation, Context
from etcd_dr.ports.operator import Leadership, LeadershipMode, LeadershipStatus, Leases, Term
from etcd_dr.wiring.clients import open_leases


@dataclass(eq=False, kw_only=True)
class LeaseHolder:
    """Acquires, renews and balances the leases of all clusters for one replica.

    To avoid delaying renewals, each election round first renews the leases that this replica holds, and stops early if
    the Kubernetes API is unreachable. An error that affects one lease is raised only after the other leases are
    processed.

    `renew_and_balance` and `release_all` must not run concurrently. The other public methods are thread-safe. `now`
    must be a monotonic clock, in seconds, that keeps counting while the machine is suspended.
    """

    clusters: Iterable[str]
    replica_name: str
    leases: Leases
    timings: LeaseTimings
    context: Context
    now: Callable[[], float]
    exchange: StatusExchange | None = None
    is_store_usable: Callable[[str], bool] = lambda _: True

    def __post_init__(self) -> None:
        self._candidacies = {cluster: Candidacy(cluster, self.replica_name, self.timings) for cluster in self.clusters}
        self._failed_renewals: set[str] = set()
        self._failed_releases: set[str] = set()
        self._deferred_error: KubernetesError | None = None
        self._stepping_down: set[str] = set()
        self._low_priority: set[str] = set()
        self._lock = RLock()
        """Prevents new work on a cluster from starting while its lease is being handed over to another replica."""

    def on_term_started(self, cluster: str, fencing: int) -> None:
        """Called when leadership is acquired. Runs in the election thread and must not block or raise."""

    def on_term_finished(self, cluster: str, reason: str) -> None:
        """Handle the end of a term. This hook runs in the election thread and must not block or raise."""

    def is_busy(self, cluster: str) -> bool:
        return False

    def leads(self, cluster: str) -> bool:
        return self._candidacies[cluster].leads(self.now())

    def fencing(self, cluster: str) -> int | None:
        """Return the term number of the cluster's lease, or None if the lease has not been observed yet.

        The number is returned even if another replica holds the lease.
        """
        record = self._candidacies[cluster].record
        return record.transitions if record is not None else None

    def holder(self, cluster: str) -> str:
        return self._candidacies[cluster].holder(self.now())

    def was_last_holder(self, cluster: str) -> bool:
        record = self._candidacies[cluster].record
        return record is not None and record.holder == self.replica_name

    @property
    def distribution(self) -> LeaseDistribution:
        return LeaseDistribution.from_candidacies(
            tuple(self._candidacies.values()), me=self.replica_name, now=self.now()
        )

    def step_down(self, cluster: str) -> None:
        if self.leads(cluster):
            self._stepping_down.add(cluster)

    def renew_and_balance(self) -> None:
        """Run one election round to renew, hand over and acquire leases.

        Expired leadership terms end even if the round fails with KubernetesError.
        """
        self._deferred_error = None
        try:
            self._renew(self._owned_leases())
            self._refresh_leases()
            self._renew(self._candidacies[cluster] for cluster in sorted(self._failed_renewals))
            self._close_expired_terms()
            self._retry_releases()
            self._hand_over_leases()
            self._acquire()
            for candidacy in choose_leases_to_request(self._candidacies.values(), self.distribution, now=self.now()):
                if self.is_store_usable(candidacy.cluster):
                    self._write(candidacy.handover_request())
        finally:
            self._close_expired_terms()
        if self._deferred_error is not None:
            raise self._deferred_error

    def release_all(self, reason: str) -> None:
        """Release all leases so that other replicas can take over immediately.

        Raises KubernetesError on failure, in which case the remaining leases are left to expire.
        """
        leading = self._owned_leases()
        for candidacy in leading:
            self._close_term(candidacy, reason)  # stop leading first, even if the API calls fail
        for candidacy in leading:
            self._release(candidacy)
        if self._failed_releases:
            self._refresh_leases()
            self._retry_releases()

    def _owned_leases(self) -> list[Candidacy]:
        leading = [candidacy for candidacy in self._candidacies.values() if candidacy.renewed_at is not None]
        return sorted(leading, key=lambda candidacy: candidacy.renewed_at or 0.0)

    def _renew(self, candidacies: Iterable[Candidacy]) -> None:
        for candidacy in list(candidacies):
            self._failed_renewals.discard(candidacy.cluster)
            if not candidacy.leads(self.now()):
                continue
            if not self._write(candidacy.renewal(self.context.clock.now())):
                self._failed_renewals.add(candidacy.cluster)

    def _refresh_leases(self) -> None:
        records = {record.cluster: record for record in self.leases.list()}
        at = self.now()
        for cluster, before in self._candidacies.items():
            after = before.observe(records.get(cluster), at=at)
            self._candidacies[cluster] = after
            if after.holder(at) not in ("", self.replica_name):
                self._low_priority.discard(cluster)
            if before.renewed_at is not None and after.renewed_at is None:
                new_holder = after.record.holder if after.record is not None else ""
                self.on_term_finished(
                    cluster, f"{new_holder} acquired the lease" if new_holder else "the lease was lost"
                )
            if self.exchange is not None and after.renewed_at is None:
                has_other_leader = after.holder(at) != ""
                self.exchange.follow(cluster, after.record.status if after.record and has_other_leader else "")

    def _close_expired_terms(self) -> None:
        now = self.now()
        for candidacy in list(self._candidacies.values()):
            if candidacy.has_lapsed(now):
                self._close_term(candidacy, "the lease could not be renewed in time")

    def _close_term(self, candidacy: Candidacy, reason: str) -> None:
        self._candidacies[candidacy.cluster] = candidacy.without_term()
        self._stepping_down.discard(candidacy.cluster)
        self.on_term_finished(candidacy.cluster, reason)

    def _hand_over_leases(self) -> None:
        for candidacy in self._owned_leases():
            if reason := self._release_reason(candidacy):
                with self._lock:
                    is_busy = self.is_busy(candidacy.cluster)
                    if not is_busy:
                        self._close_term(candidacy, reason)
                if not is_busy:
                    self._release(candidacy)

    def _release(self, candidacy: Candidacy) -> None:
        if not self._write(candidacy.release(self.context.clock.now())):
            self._failed_releases.add(candidacy.cluster)

    def _retry_releases(self) -> None:
        for cluster in sorted(self._failed_releases):
            candidacy = self._candidacies[cluster]
            if (
                candidacy.renewed_at is None
                and candidacy.record is not None
                and candidacy.record.holder == self.replica_name
            ):
                self._write(candidacy.release(self.context.clock.now()))
        self._failed_releases.clear()

    def _release_reason(self, candidacy: Candidacy) -> str:
        if candidacy.cluster in self._stepping_down:
            self._low_priority.add(candidacy.cluster)
            return "releasing the lease after repeated failures so that another replica can take over"
        if should_release_lease(candidacy, self.distribution, now=self.now()):
            requester = candidacy.record.wanted_by if candidacy.record else ""
            return f"handing over leadership to {requester} to balance the load"
        return ""

    def _acquire(self) -> None:
        """Try to acquire free leases, but stop after one retry period so that renewals are not delayed."""
        deadline = self.now() + self.timings.retry_seconds
        for candidacy in sort_for_replica(self._candidacies.values(), self.replica_name):
            has_low_priority = candidacy.cluster in self._low_priority or not self.is_store_usable(candidacy.cluster)
            if self.now() < deadline and may_acquire(
                candidacy, self.distribution, now=self.now(), has_low_priority=has_low_priority
            ):
                if not self._write(candidacy.acquisition(self.context.clock.now())):
                    continue  # another replica won, and the next round will show the new holder
                self._low_priority.discard(candidacy.cluster)
                if self.leads(candidacy.cluster):
                    self.on_term_started(candidacy.cluster, self.fencing(candidacy.cluster) or 0)

    def _write(self, record: LeaseRecord) -> bool:
        """Write a lease. Return False on a conflict or if the write is rejected.

        The lease duration starts when the request is sent. Raises ApiUnreachable if the API does not respond.
        """
        if self.exchange is not None and record.holder == self.replica_name:
            record = replace(record, status=self.exchange.publish(record.cluster))
        started_at = self.now()
        try:
            stored = self.leases.put(record)
        except ApiUnreachable:
            raise
        except ResourceConflict:
            return False
        except KubernetesError as error:
            self._deferred_error = error
            return False
        before = self._candidacies[record.cluster]
        at = self.now()
        if stored.holder in ("", self.replica_name):
            after = before.after_write(stored, started_at=started_at, at=at)
        else:  # the write was only a handover request
            after = before.observe(stored, at=at)
        self._candidacies[record.cluster] = after
        return True


class _TermSwitch(CancellationSwitch):
    """A cancellation signal that fires when a leadership term ends or the process shuts down."""

    def __init__(self, process: Cancellation) -> None:
        super().__init__()
        self._process = process

    @property
    def is_cancelled(self) -> bool:
        return super().is_cancelled or self._process.is_cancelled

    @property
    def reason(self) -> str:
        return super().reason or self._process.reason


@dataclass(frozen=True, slots=True)
class _OpenTerm(Term):
    cancellation: _TermSwitch
    overtaken: _TermSwitch

    def stop(self, reason: str) -> None:
        self.cancellation.cancel(reason)
        self.overtaken.cancel(reason)


@dataclass(eq=False, kw_only=True)
class LeaseLeadership(LeaseHolder):
    """Implements `Leadership` with Kubernetes Leases.

    `check_schedule` is called for a cluster when this process acquires its lease, and for all clusters on entering
    survival mode. Call `start` and `stop` from the same thread.
    """

    check_schedule: Callable[[str], object]

    def __post_init__(self) -> None:
        super().__post_init__()
        self._open_terms: list[_OpenTerm] = []
        self.mode = LeadershipMode.LEASES
        self._last_success_at = self.now()
        self._survival_started_at = 0.0
        self.unavailable_reason = ""
        self._last_error_code = ""
        self._loop = BackgroundLoop(
            "leases",
            self.run_round,
            interval=self.timings.retry_seconds,
            on_error=partial(log_failure, self.context.events, "leases.failed"),
            stop_timeout=2 * self.timings.request_seconds + self.timings.retry_seconds,
        )
        self.start = self._loop.start

    def status(self, cluster: str) -> LeadershipStatus:
        return LeadershipStatus(cluster, self.leads(cluster), self.fencing(cluster), self.holder(cluster))

    def statuses(self) -> tuple[LeadershipStatus, ...]:
        return tuple(self.status(cluster) for cluster in self.clusters)

    @contextmanager
    def work(self, cluster: str, *, is_urgent: bool = False) -> Iterator[Term | None]:
        with self._lock:
            term = self._open_term(cluster, is_urgent=is_urgent)
            if term is not None:
                self._open_terms.append(term)
        if term is None:
            yield None
            return
        process = self.context.cancellation
        try:
            with process.on_cancel(lambda: term.stop(process.reason)):
                yield term
        finally:
            with self._lock:
                self._open_terms.remove(term)

    def stop(self, *, is_clean: bool) -> None:
        """Stop the election thread, and release the leases if all work has finished (`is_clean`)."""
        has_stopped = self._loop.stop()
        if is_clean and has_stopped:
            with suppress(KubernetesError):  # unreleased leases will expire
                self.release_all("the operator is shutting down")

    def run_round(self) -> float:
        started_at = self.now()
        try:
            self.renew_and_balance()
        except Exception as error:  # noqa: BLE001 - any unexpected error counts as an API outage
            wrapped = KubernetesError(f"unexpected {type(error).__name__}: {error}")
            self._record_failure(error if isinstance(error, KubernetesError) else wrapped)
        else:
            self._record_success()
        self._cancel_superseded_terms()
        return max(0.1, started_at + self.timings.retry_seconds - self.now())

    def _open_term(self, cluster: str, *, is_urgent: bool) -> _OpenTerm | None:
        process = self.context.cancellation
        term = _OpenTerm(
            cluster, _TermSwitch(process), _TermSwitch(process), LeadershipMode.LEASES, holder=self.replica_name
        )
        if self.leads(cluster):
            return replace(term, fencing=self.fencing(cluster))
        if is_urgent and self.mode is LeadershipMode.SURVIVAL:  # the election thread may have just set this mode
            survived = self.now() - self._survival_started_at
            led_last = self.was_last_holder(cluster)
            return replace(term, mode=LeadershipMode.SURVIVAL, was_last_leader=led_last, survived_seconds=survived)
        return None

    def on_term_started(self, cluster: str, fencing: int) -> None:
        self.context.events.emit("leadership.begun", cluster=cluster, fencing=fencing, holder=self.replica_name)
        self.check_schedule(cluster)

    def on_term_finished(self, cluster: str, reason: str) -> None:
        self.context.events.emit("leadership.ended", cluster=cluster, reason=reason, holder=self.replica_name)
        with self._lock:
            switches = [
                term.cancellation for term in self._open_terms if term.cluster == cluster and term.fencing is not None
            ]
        for switch in switches:
            switch.cancel(reason)

    def is_busy(self, cluster: str) -> bool:
        return any(term.cluster == cluster for term in self._open_terms)

    def _cancel_superseded_terms(self) -> None:
        """Cancel work on clusters that have a new leader, to avoid duplicating it."""
        with self._lock:
            terms = [term for term in self._open_terms if term.fencing is not None]
        for term in terms:
            status = self.status(term.cluster)
            if status.holder not in ("", self.replica_name) and status.fencing != term.fencing:
                term.stop(f"{status.holder} is now the leader")

    def _record_success(self) -> None:
        self._last_success_at = self.now()
        self.unavailable_reason = self._last_error_code = ""
        if self.mode is LeadershipMode.SURVIVAL:
            self.mode = LeadershipMode.LEASES
            self.context.events.emit("survival.ended")

    def _record_failure(self, error: KubernetesError) -> None:
        if error.code != self._last_error_code:  # log only once per outage
            self.context.events.emit("leases.unanswered", level="warning", error_code=error.code, error=str(error))
        self.unavailable_reason = str(error)
        self._last_error_code = error.code
        outage_seconds = self.now() - self._last_success_at
        if self.mode is LeadershipMode.LEASES and outage_seconds >= self.timings.lease_seconds:
            self._survival_started_at = self.now()
            self.mode = LeadershipMode.SURVIVAL
            self.context.events.emit(
                "survival.begun",
                level="warning",
                error_code=error.code,
                error=str(error),
                next_step="Health checks, metrics and scheduled snapshots continue. Find out why the Kubernetes API "
                "is not responding. See `etcd-dr docs replicas`.",
            )
            for cluster in self.clusters:
                self.check_schedule(cluster)


class SoleLeadership:
    """`Leadership` for a single replica, which is always the leader for all clusters."""

    mode = LeadershipMode.SOLE
    unavailable_reason = ""
    replica_name = ""

    def __init__(self, clusters: Iterable[str], cancellation: Cancellation) -> None:
        self._clusters = tuple(clusters)
        self._cancellation = cancellation

    def statuses(self) -> tuple[LeadershipStatus, ...]:
        return tuple(LeadershipStatus(cluster, leads=True) for cluster in self._clusters)

    @contextmanager
    def work(
        self,
        cluster: str,
        *,
        is_urgent: bool = False,
    ) -> Iterator[Term | None]:
        yield Term(cluster=cluster, cancellation=self._cancellation, overtaken=self._cancellation)

    def step_down(self, cluster: str) -> None:
        """Do nothing, because there is no other replica to take over."""

    def start(self) -> None:
        pass

    def stop(self, *, is_clean: bool) -> None:
        pass


def make_leadership(
    section: KubernetesSection | None,
    clusters: Iterable[str],
    context: Context,
    *,
    check_schedule: Callable[[str], object],
    exchange: StatusExchange | None = None,
    is_store_usable: Callable[[str], bool] = lambda _: True,
) -> SoleLeadership | LeaseLeadership:
    names = tuple(clusters)
    if section is None or not section.leases.enabled:
        return SoleLeadership(names, context.cancellation)
    leases = section.leases
    return LeaseLeadership(
        clusters=names,
        replica_name=replica_name(context),
        leases=open_leases(section, names),
        timings=LeaseTimings(
            lease_seconds=leases.duration.total_seconds(),
            renew_deadline_seconds=leases.renew_deadline.total_seconds(),
            retry_seconds=leases.retry_period.total_seconds(),
            request_seconds=leases.request_timeout.total_seconds(),
        ),
        context=context,
        now=steady_seconds,
        check_schedule=check_schedule,
        exchange=exchange,
        is_store_usable=is_store_usable,
    )


def replica_name(context: Context) -> str:
    return f"{socket.gethostname()}_{context.tokens.token()}"


def leadership_lines(leadership: Leadership) -> tuple[str, ...]:
    if leadership.mode is LeadershipMode.SOLE:
        return ()
    leading = [status for status in leadership.statuses() if status.leads]
    lines = [f"{status.cluster}: this replica is the leader (term {status.fencing})" for status in leading]
    if leadership.mode is LeadershipMode.SURVIVAL:
        return (
            (
                f"survival mode: leases are unavailable ({leadership.unavailable_reason}); using the store to coordinate "
                "replicas"
            ),
            *lines,
        )
    return (
        f"lease mode: leader for {len(leading)} of {format_count(len(leadership.statuses()), 'cluster')}",
        *lines,
    )
