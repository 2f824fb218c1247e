"""Leadership of the operator process: by leases, by the store alone while no lease can be had, or as the only replica.

- One thread makes a round each retry period (`LeaseHolder`). All others get what is known, at once: whether a term runs is a
  matter of the clock, also for a process that was just woken from a pause.
- When no round has succeeded for the duration of a lease, survival mode begins: urgent work is let through for every
  cluster, and the store keeps replicas apart. The first round that succeeds ends it.
- Leases are released at the end, once work has ended, and while no work is under way where another replica asks.
- A replica whose store is not usable (store_check.py) asks for no lease, and takes only a lease that no other replica
  wants. A misconfigured pod of a stalled rollout therefore takes no cluster away from a working pod.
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
    LeaseRecord,
    LeaseTimings,
    Spread,
    in_own_order,
    leases_to_ask_for,
    may_acquire,
    should_give,
)
from etcd_dr.domain.text import count
from etcd_dr.errors import ApiUnreachable, KubernetesError, ResourceConflict
from etcd_dr.operator.jobs import Loop, log_failure
from etcd_dr.operator.standby import StatusExchange
from etcd_dr.ports.context import Cancellation, Context
from etcd_dr.ports.operator import Leadership, LeadershipMode, LeadershipStatus, Leases, Term
from etcd_dr.wiring import open_leases


@dataclass(eq=False, kw_only=True)
class LeaseHolder:
    """Gets, keeps and shares the leases of all clusters, for a process called `me`. A round of it:

    1. Renew what is led, the longest unrenewed first: nothing else may cost a term.
    2. List all leases, and see what changed.
    3. Renew what another replica's request had made unwritable in step 1, and end the terms that ran out or were taken.
    4. Let go of what a replica with fewer leases asked for, or what this one fails at, where no work is under way.
    5. Try for what is free; ask for what is missing to a fair share.

    A call that is not answered ends the round: terms run out while others wait in vain. A refusal of one lease is kept for
    the end of the round, so that it does not cost the others. `renew_and_share` and `release_all` belong to one thread at a
    time. `now` is a steady clock, in seconds, that also counts while the machine sleeps.
    """

    clusters: Iterable[str]
    me: str
    leases: Leases
    timings: LeaseTimings
    context: Context
    now: Callable[[], float]
    exchange: StatusExchange | None = None
    is_store_usable: Callable[[str], bool] = lambda _: True

    def __post_init__(self) -> None:
        self._candidacies = {cluster: Candidacy(cluster, self.me, self.timings) for cluster in self.clusters}
        self._unwritable: set[str] = set()
        self._unreleased: set[str] = set()
        self._refusal: KubernetesError | None = None
        self._given_up: set[str] = set()
        self._reluctant: set[str] = set()
        self._lock = RLock()
        """Held while a term is looked at to begin work in it, and while it is given away."""

    def begun(self, cluster: str, fencing: int) -> None:
        """A term begins. This and what follows is called in the thread of the rounds; it is quick, and raises nothing."""

    def ended(self, cluster: str, reason: str) -> None:
        """A term is over."""

    def is_busy(self, cluster: str) -> bool:  # noqa: ARG002 - for those who work
        """Whether work is under way, so that the lease is not given to another replica."""
        return False

    def leads(self, cluster: str) -> bool:
        """Tell whether this process leads now; from any thread."""
        return self._candidacies[cluster].leads(self.now())

    def fencing(self, cluster: str) -> int | None:
        """Return the number of the term that was seen last, of any replica; from any thread."""
        record = self._candidacies[cluster].record
        return record.transitions if record is not None else None

    def holder(self, cluster: str) -> str:
        """Return who holds it as far as is known here, empty where it is free; from any thread."""
        return self._candidacies[cluster].holder(self.now())

    def was_ours(self, cluster: str) -> bool:
        """Tell whether the lease, as it was seen last, has our name, whether or not it lapsed; from any thread."""
        record = self._candidacies[cluster].record
        return record is not None and record.holder == self.me

    @property
    def spread(self) -> Spread:
        return Spread.seen(tuple(self._candidacies.values()), me=self.me, now=self.now())

    def give_way(self, cluster: str) -> None:
        """Let go of a lease that is held, at the next opportunity, and let others come first; from any thread."""
        if self.leads(cluster):
            self._given_up.add(cluster)

    def renew_and_share(self) -> None:
        """Make one round. Raises the KubernetesError that ended it, or the last refusal; terms that ran out are ended."""
        self._refusal = None
        try:
            self._renew(self._led())
            self._see()
            self._renew(self._candidacies[cluster] for cluster in sorted(self._unwritable))
            self._end_lapsed()
            self._release_rest()
            self._give()
            self._acquire()
            for candidacy in leases_to_ask_for(self._candidacies.values(), self.spread, now=self.now()):
                if self.is_store_usable(candidacy.cluster):
                    self._write(candidacy.hand_over_request())
        finally:
            self._end_lapsed()
        if self._refusal is not None:
            raise self._refusal

    def release_all(self, reason: str) -> None:
        """Let go of everything, so that other replicas take it at once. Raises KubernetesError: then the rest runs out."""
        led = self._led()
        for candidacy in led:
            self._end(candidacy, reason)  # first: whatever the API answers, nothing is done here any more
        for candidacy in led:
            self._release(candidacy)
        if self._unreleased:
            self._see()
            self._release_rest()

    def _led(self) -> list[Candidacy]:
        led = [each for each in self._candidacies.values() if each.renewed_at is not None]
        return sorted(led, key=lambda each: each.renewed_at or 0.0)

    def _renew(self, candidacies: Iterable[Candidacy]) -> None:
        for candidacy in list(candidacies):
            self._unwritable.discard(candidacy.cluster)
            if not candidacy.leads(self.now()):
                continue
            if not self._write(candidacy.renewal(self.context.clock.now())):
                self._unwritable.add(candidacy.cluster)

    def _see(self) -> None:
        shown = {record.cluster: record for record in self.leases.list()}
        at = self.now()
        for cluster, before in self._candidacies.items():
            after = before.observe(shown.get(cluster), at=at)
            self._candidacies[cluster] = after
            if after.holder(at) not in ("", self.me):
                self._reluctant.discard(cluster)
            if before.renewed_at is not None and after.renewed_at is None:
                taker = after.record.holder if after.record is not None else ""
                self.ended(cluster, f"{taker} acquired the lease" if taker else "the lease was lost")
            if self.exchange is not None and after.renewed_at is None:
                has_other_leader = after.holder(at) != ""
                self.exchange.follow(cluster, after.record.status if after.record and has_other_leader else "")

    def _end_lapsed(self) -> None:
        now = self.now()
        for candidacy in list(self._candidacies.values()):
            if candidacy.has_lapsed(now):
                self._end(candidacy, "the lease could not be renewed in time")

    def _end(self, candidacy: Candidacy, reason: str) -> None:
        self._candidacies[candidacy.cluster] = candidacy.ended()
        self._given_up.discard(candidacy.cluster)
        self.ended(candidacy.cluster, reason)

    def _give(self) -> None:
        for candidacy in self._led():
            if reason := self._reason_to_give(candidacy):
                with self._lock:
                    is_busy = self.is_busy(candidacy.cluster)
                    if not is_busy:
                        self._end(candidacy, reason)
                if not is_busy:
                    self._release(candidacy)

    def _release(self, candidacy: Candidacy) -> None:
        if not self._write(candidacy.release(self.context.clock.now())):
            self._unreleased.add(candidacy.cluster)

    def _release_rest(self) -> None:
        """Let go, over its newest state, of what a request of another replica had made unwritable."""
        for cluster in sorted(self._unreleased):
            candidacy = self._candidacies[cluster]
            if candidacy.renewed_at is None and candidacy.record is not None and candidacy.record.holder == self.me:
                self._write(candidacy.release(self.context.clock.now()))
        self._unreleased.clear()

    def _reason_to_give(self, candidacy: Candidacy) -> str:
        """Return why to let go, empty for no reason."""
        if candidacy.cluster in self._given_up:
            self._reluctant.add(candidacy.cluster)
            return "releasing the lease after repeated failures so that another replica can take over"
        if should_give(candidacy, self.spread, now=self.now()):
            return (
                f"handing over leadership to {candidacy.record.wanted_by if candidacy.record else ''} to balance the "
                "load"
            )
        return ""

    def _acquire(self) -> None:
        """Try for what is free, as long as the terms that there are need no renewal: the rest comes with the next round."""
        until = self.now() + self.timings.retry_seconds
        for candidacy in in_own_order(self._candidacies.values(), self.me):
            is_reluctant = candidacy.cluster in self._reluctant or not self.is_store_usable(candidacy.cluster)
            if self.now() < until and may_acquire(candidacy, self.spread, now=self.now(), is_reluctant=is_reluctant):
                if not self._write(candidacy.acquisition(self.context.clock.now())):
                    continue  # another replica was faster; the next round shows which
                self._reluctant.discard(candidacy.cluster)
                if self.leads(candidacy.cluster):
                    self.begun(candidacy.cluster, self.fencing(candidacy.cluster) or 0)

    def _write(self, record: LeaseRecord) -> bool:
        """Write a record and say whether that was done. A term counts from when the call was begun.

        False: another replica was faster, or this lease is refused. Raises ApiUnreachable.
        """
        if self.exchange is not None and record.holder == self.me:
            record = replace(record, status=self.exchange.publish(record.cluster))
        begun_at = self.now()
        try:
            stored = self.leases.put(record)
        except ApiUnreachable:
            raise
        except ResourceConflict:
            return False
        except KubernetesError as refusal:
            self._refusal = refusal
            return False
        before = self._candidacies[record.cluster]
        at = self.now()
        is_others = stored.holder not in ("", self.me)  # then we have only asked for it
        after = before.observe(stored, at=at) if is_others else before.written(stored, begun_at=begun_at, at=at)
        self._candidacies[record.cluster] = after
        return True


class _TermSwitch(CancellationSwitch):
    """Cancels the work of one term; it counts as cancelled as soon as the process is asked to stop, too."""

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
    """A term with work under way in it."""

    cancellation: _TermSwitch
    overtaken: _TermSwitch

    def stop(self, reason: str) -> None:
        self.cancellation.cancel(reason)
        self.overtaken.cancel(reason)


@dataclass(eq=False, kw_only=True)
class LeaseLeadership(LeaseHolder):
    """Implements ports.operator.Leadership; `start` and `stop` belong to one thread.

    `look` is asked for a look at a cluster's schedule whenever this process has come to lead it, and for all of them when
    survival mode begins.
    """

    look: Callable[[str], object]

    def __post_init__(self) -> None:
        super().__post_init__()
        self._open: list[_OpenTerm] = []
        self.mode = LeadershipMode.LEASES
        self._answered_at = self.now()
        self._survival_begun_at = 0.0
        self.silence = self._silence_code = ""
        every = self.timings.retry_seconds
        ends_within = 2 * self.timings.request_seconds + self.timings.retry_seconds
        failed = partial(log_failure, self.context.events, "leases.failed")
        self._loop = Loop("leases", self.round, every=every, failed=failed, ends_within=ends_within)
        self.start = self._loop.start

    def status(self, cluster: str) -> LeadershipStatus:
        return LeadershipStatus(cluster, self.leads(cluster), self.fencing(cluster), self.holder(cluster))

    def statuses(self) -> tuple[LeadershipStatus, ...]:
        return tuple(self.status(cluster) for cluster in self.clusters)

    @contextmanager
    def work(self, cluster: str, *, is_urgent: bool = False) -> Iterator[Term | None]:
        with self._lock:
            term = self._open_term(cluster, is_urgent=is_urgent)
            self._open += [term] if term is not None else []
        if term is None:
            yield None
            return
        process = self.context.cancellation
        try:
            with process.on_cancel(lambda: term.stop(process.reason)):
                yield term
        finally:
            with self._lock:
                self._open.remove(term)

    def stop(self, *, is_clean: bool) -> None:
        """Make no more rounds, and let go of what is led, unless work goes on in spite of the stop."""
        has_ended = self._loop.stop()
        if is_clean and has_ended:
            with suppress(KubernetesError):  # then they run out
                self.release_all("the operator is shutting down")

    def round(self) -> float:
        """Make one round, and return after how many seconds the next one is due."""
        begun_at = self.now()
        try:
            self.renew_and_share()
        except Exception as error:  # noqa: BLE001 - an API whose answers nobody foresaw is one that does not answer
            unforeseen = KubernetesError(f"unexpected {type(error).__name__}: {error}")
            self._not_answered(error if isinstance(error, KubernetesError) else unforeseen)
        else:
            self._answered()
        self._tell_overtaken()
        return max(0.1, begun_at + self.timings.retry_seconds - self.now())

    def _open_term(self, cluster: str, *, is_urgent: bool) -> _OpenTerm | None:
        process = self.context.cancellation
        term = _OpenTerm(cluster, _TermSwitch(process), _TermSwitch(process), LeadershipMode.LEASES, holder=self.me)
        if self.leads(cluster):
            return replace(term, fencing=self.fencing(cluster))
        if is_urgent and self.mode is LeadershipMode.SURVIVAL:  # begun just now, perhaps, by the thread of the rounds
            survived = self.now() - self._survival_begun_at
            led_last = self.was_ours(cluster)
            return replace(term, mode=LeadershipMode.SURVIVAL, led_last=led_last, survived_seconds=survived)
        return None

    def begun(self, cluster: str, fencing: int) -> None:
        self.context.events.emit("leadership.begun", cluster=cluster, fencing=fencing, holder=self.me)
        self.look(cluster)

    def ended(self, cluster: str, reason: str) -> None:
        self.context.events.emit("leadership.ended", cluster=cluster, reason=reason, holder=self.me)
        with self._lock:
            over = [each.cancellation for each in self._open if each.cluster == cluster and each.fencing is not None]
        for switch in over:
            switch.cancel(reason)

    def is_busy(self, cluster: str) -> bool:
        return any(each.cluster == cluster for each in self._open)

    def _tell_overtaken(self) -> None:
        """Stop work of a term that is not the last one any more: another replica leads, and may do the same work."""
        with self._lock:
            opened = [each for each in self._open if each.fencing is not None]
        for each in opened:
            status = self.status(each.cluster)
            if status.holder not in ("", self.me) and status.fencing != each.fencing:
                each.stop(f"{status.holder} is now the leader")

    def _answered(self) -> None:
        self._answered_at = self.now()
        self.silence = self._silence_code = ""
        if self.mode is LeadershipMode.SURVIVAL:
            self.mode = LeadershipMode.LEASES
            self.context.events.emit("survival.ended")

    def _not_answered(self, error: KubernetesError) -> None:
        if error.code != self._silence_code:  # once, and not with each round of an outage
            self.context.events.emit("leases.unanswered", level="warning", error_code=error.code, error=str(error))
        self.silence = str(error)
        self._silence_code = error.code
        silent_seconds = self.now() - self._answered_at
        if self.mode is LeadershipMode.LEASES and silent_seconds >= self.timings.lease_seconds:
            self._survival_begun_at = self.now()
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
                self.look(cluster)


class SoleLeadership:
    """Implements ports.operator.Leadership."""

    mode = LeadershipMode.SOLE
    silence = ""
    me = ""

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
        is_urgent: bool = False,  # noqa: ARG002 - the port asks for it; here all work is let through
    ) -> Iterator[Term | None]:
        yield Term(cluster=cluster, cancellation=self._cancellation, overtaken=self._cancellation)

    def give_way(self, cluster: str) -> None:
        """There is no other replica."""

    def start(self) -> None:
        """Nothing needs to be done."""

    def stop(self, *, is_clean: bool) -> None:
        """Nothing needs to be done."""


def make_leadership(
    section: KubernetesSection | None,
    clusters: Iterable[str],
    context: Context,
    *,
    look: Callable[[str], object],
    exchange: StatusExchange | None = None,
    is_store_usable: Callable[[str], bool] = lambda _: True,
) -> SoleLeadership | LeaseLeadership:
    """Return leadership by leases where Kubernetes is configured, else that of a process alone. Raises ConfigError."""
    names = tuple(clusters)
    if section is None or not section.leases.enabled:
        return SoleLeadership(names, context.cancellation)
    leases = section.leases
    return LeaseLeadership(
        clusters=names,
        me=replica_name(context),
        leases=open_leases(section, names),
        timings=LeaseTimings(
            lease_seconds=leases.duration.total_seconds(),
            renew_deadline_seconds=leases.renew_deadline.total_seconds(),
            retry_seconds=leases.retry_period.total_seconds(),
            request_seconds=leases.request_timeout.total_seconds(),
        ),
        context=context,
        now=steady_seconds,
        look=look,
        exchange=exchange,
        is_store_usable=is_store_usable,
    )


def replica_name(context: Context) -> str:
    """Return what this process is called among the replicas: its host, and a word that no other process has."""
    return f"{socket.gethostname()}_{context.tokens.token()}"


def leadership_lines(leadership: Leadership) -> tuple[str, ...]:
    """Return what a probe says of leadership; nothing where there is one process only."""
    if leadership.mode is LeadershipMode.SOLE:
        return ()
    led = [status for status in leadership.statuses() if status.leads]
    lines = [f"{status.cluster}: this replica is the leader (term {status.fencing})" for status in led]
    if leadership.mode is LeadershipMode.SURVIVAL:
        return (
            f"survival mode: leases are unavailable ({leadership.silence}); using the store to coordinate replicas",
            *lines,
        )
    return (
        f"lease mode: leader for {len(led)} of {count(len(leadership.statuses()), 'cluster')}",
        *lines,
    )
