"""Defragment the member that is next, where nothing forbids it (domain/upkeep/plan.py).

1. Look at the members and at the store, and then at the disk and the liveness probe of the member that is next.
2. Find an endpoint that leads to that member, and wait until a compaction has ended there.
3. Write into the store that it is under way, and look at members and store once more. A recovery or a scheduled snapshot
   writes its lock or claim first and reads our record then, so of two that begin at once at least one sees the other.
4. Defragment, and write what came of it. Where the call timed out, the member may still be at it, and others go on waiting.

Snapshots and counts of the same process are kept away by the caller (operator/upkeep.py).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from datetime import timedelta
from typing import Protocol

from etcd_dr.domain.cluster import id_text
from etcd_dr.domain.defragmentation import Defragmentation, UpkeepRecord
from etcd_dr.domain.health.findings.rule import ClusterRound
from etcd_dr.domain.text import ago
from etcd_dr.domain.upkeep.alarm import SpaceAlarm
from etcd_dr.domain.upkeep.plan import (
    SPECIFY_MEMBERS,
    NodeLimits,
    Obstacle,
    PlannedMember,
    Reason,
    UpkeepPlan,
    lack_of_room,
    plan_upkeep,
    short_liveness_probe,
    snapshot_under_way,
)
from etcd_dr.errors import EtcdError, MemberTimeout, StoreDenied, StoreError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context, Pause
from etcd_dr.ports.etcd import EtcdConnector
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.health.observe_cluster import reachable_url
from etcd_dr.workflows.pinning import connect_to_member
from etcd_dr.workflows.recovery.member_steps import await_compaction
from etcd_dr.workflows.recovery.status import read_lock
from etcd_dr.workflows.recovery.work import RecoveryLimits
from etcd_dr.workflows.snapshots.slots import open_claim
from etcd_dr.workflows.upkeep.record import read_upkeep, write_upkeep

_LIMITS = RecoveryLimits()
_UPLOAD_LIVES = timedelta(minutes=15)  # an older one is taken for what an interrupted run left
_REST_SECONDS = 3.0
_MOST_RESTS = 40
_ENDPOINT_REASONS = ("wrong-member", "proxy")


class Defragments(Protocol):
    """A connection to one member: by etcd's own API, or through its Talos node."""

    def defragment(self, *, deadline: float) -> None: ...

    def close(self) -> None: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class UpkeepPorts:
    """`look` makes a new round of all members. `administer` takes an endpoint and a member ID, and returns a connection
    that reaches only that member. `archive` None: there is no store, so nothing is known of other processes, and nothing is recorded."""

    context: Context
    pause: Pause
    archive: Archive | None
    look: Callable[[], ClusterRound]
    connector: EtcdConnector
    administer: Callable[[str, int], Defragments]
    node_limits: Callable[[ClusterRound, PlannedMember], NodeLimits]


@dataclass(slots=True)
class Defragmenter:
    """One run over the members, in which each is defragmented once at most. Methods raise StoreError and Cancelled."""

    ports: UpkeepPorts
    by: str
    when_needed: bool
    done: list[Defragmentation] = field(default_factory=list)
    alarm: SpaceAlarm | None = None
    """The NOSPACE alarm, as of the latest check of the members."""

    def plan(self) -> UpkeepPlan:
        """Return what would be done now. Nothing is changed."""
        return self._check_node(*self._look())

    def _check_node(self, seen: ClusterRound, plan: UpkeepPlan) -> UpkeepPlan:
        """Return the plan with any obstacle on the node of the next member."""
        if plan.obstacle is not None or not plan.due:
            return plan
        member = plan.due[0]
        limits = self.ports.node_limits(seen, member)
        obstacle = lack_of_room(member, free_bytes=limits.free_bytes) or short_liveness_probe(
            member, liveness_seconds=limits.liveness_seconds
        )
        return replace(plan, obstacle=obstacle, free_bytes=limits.free_bytes)

    def defragment_all(self, on_done: Callable[[Defragmentation], object]) -> Obstacle | None:
        """Defragment one after the other, and return what ended that early. What may pass is waited for, two minutes or so."""
        rests = 0
        while True:
            outcome = self.defragment_next()
            if isinstance(outcome, Defragmentation):
                on_done(outcome)
                if outcome.failure:
                    return Obstacle(
                        Reason.FAILED,
                        f"defragmenting {outcome.member} failed: {outcome.failure}",
                        hint(
                            "The remaining members were not defragmented. Check the cluster:",
                            ShellCommand("etcd-dr health"),
                        ),
                    )
                rests = 0
            elif outcome is None or not outcome.reason.passes or rests == _MOST_RESTS:
                return outcome
            rests += 1
            self.ports.pause(_REST_SECONDS)  # the member catches up, and a snapshot that has waited begins

    def defragment_next(self) -> Defragmentation | Obstacle | None:
        """Defragment one member, and return what came of it, or why not; None: none is due."""
        seen, plan = self._look()  # 1
        plan = self._check_node(seen, plan)
        if plan.obstacle is not None or not plan.due:
            return plan.obstacle
        member = plan.due[0]
        try:
            endpoint = self._find_endpoint(seen, member)  # 2
            with connect_to_member(self.ports.connector, endpoint, member.member_id) as connection:
                await_compaction(connection.status, self.ports.pause, _LIMITS)
        except EtcdError as error:
            return _unreachable(member, error)
        begun = Defragmentation(
            member=member.member,
            member_id=id_text(member.member_id),
            by=self.by,
            begun_at=self.ports.context.clock.now(),
            seconds=_LIMITS.defragment_deadline(member.db_size_bytes),
            before_bytes=member.db_size_bytes,
            in_use_bytes=member.db_in_use_bytes,
        )
        record = self._record()
        if (other := record.running(begun.begun_at)) is not None:
            return self._of_another(other)
        self._write(record.replace(under_way=begun))  # 3
        try:
            seen, plan = self._look(own=begun)
            self.ports.context.raise_if_cancelled()
            if plan.obstacle is not None or not plan.due or plan.due[0].member_id != member.member_id:
                self._withdraw(begun)
                return plan.obstacle or Obstacle(
                    Reason.QUORUM, "the cluster state changed before defragmentation could start", "Try again."
                )
        except BaseException:
            self._withdraw(begun)
            raise
        listed = {id_text(row.member.id) for row in seen.view.listed}
        return self._defragment(replace(plan.due[0], endpoint=endpoint), begun, listed=listed)  # 4

    def _find_endpoint(self, seen: ClusterRound, member: PlannedMember) -> str:
        """Return the planned endpoint, or the member's advertised URL if that endpoint now leads to other members."""
        try:
            with connect_to_member(self.ports.connector, member.endpoint, member.member_id) as connection:
                connection.status(deadline=_LIMITS.call_deadline)
        except EtcdError as error:
            row = next(row for row in seen.view.listed if row.member.id == member.member_id)
            advertised_url = reachable_url(row.member, [member.endpoint])
            if error.context.get("reason") not in _ENDPOINT_REASONS or advertised_url is None:
                raise
            return advertised_url
        return member.endpoint

    def _defragment(
        self, member: PlannedMember, begun: Defragmentation, *, listed: Collection[str]
    ) -> Defragmentation | Obstacle:
        clock = self.ports.context.clock
        may_go_on = False
        since = clock.monotonic()
        done = begun.replace(before_bytes=member.db_size_bytes, in_use_bytes=member.db_in_use_bytes)
        try:
            with closing(self.ports.administer(member.endpoint, member.member_id)) as admin:
                admin.defragment(deadline=begun.seconds)
            done = done.replace(seconds=round(clock.monotonic() - since, 3))
            with connect_to_member(self.ports.connector, member.endpoint, member.member_id) as connection:
                done = done.replace(after_bytes=connection.status(deadline=_LIMITS.change_deadline).db_size_bytes)
        except EtcdError as error:
            if error.context.get("call") == "Defragment" and error.context.get("reason") in _ENDPOINT_REASONS:
                self._withdraw(begun)  # the request was not sent
                return _unreachable(member, error)
            done = done.replace(seconds=round(clock.monotonic() - since, 3), failure=error.message)
            may_go_on = isinstance(error, MemberTimeout)
        self.done.append(done)
        record = self._record()
        others = [each for each in record.defragmented if each.member_id in listed and each.member_id != done.member_id]
        still = begun.replace(begun_at=clock.now()) if may_go_on else None
        self._write(record.replace(under_way=still, defragmented=(*others, done)))
        return done

    def _look(self, own: Defragmentation | None = None) -> tuple[ClusterRound, UpkeepPlan]:
        """The store is asked last: what it says is the newer."""
        seen = self.ports.look()
        record = self._record()
        finished = [int(each.member_id, 16) for each in self.done]
        plan = plan_upkeep(seen, record, when_needed=self.when_needed, finished=finished)
        self.alarm = plan.alarm
        if plan.members and not plan.due:
            return seen, plan
        return seen, replace(plan, obstacle=next(self._work_of_others(record, own), plan.obstacle))

    def _work_of_others(self, record: UpkeepRecord, own: Defragmentation | None) -> Iterator[Obstacle]:
        archive = self.ports.archive
        now = self.ports.context.clock.now()
        if archive is None:
            return
        if (lock := read_lock(archive)) is not None:
            summary = f"a recovery started by {lock.by} {ago(lock.since, now=now)} has not finished"
            yield Obstacle(
                Reason.RECOVERY,
                summary,
                hint("Check the progress of the recovery:", ShellCommand("etcd-dr recover status")),
            )
        if (other := record.running(now)) not in (None, own):
            yield self._of_another(other)
        if (claim := open_claim(archive)) is not None:
            yield snapshot_under_way(f"{claim.holder} is taking a snapshot")
        with suppress(StoreDenied):  # it takes a right of its own
            for upload in archive.store.unfinished_uploads(archive.layout.snapshots):
                if abs(now - upload.begun_at) < _UPLOAD_LIVES:
                    yield snapshot_under_way(
                        f"a snapshot upload is still in progress (started {ago(upload.begun_at, now=now)})"
                    )

    def _of_another(self, other: Defragmentation) -> Obstacle:
        when = ago(other.begun_at, now=self.ports.context.clock.now())
        summary = f"{other.by} started defragmenting {other.member} {when}"
        return Obstacle(
            Reason.DEFRAGMENTATION,
            summary,
            hint(
                "Try again after that defragmentation has finished. To see its result, run:",
                ShellCommand("etcd-dr health"),
            ),
        )

    def _withdraw(self, begun: Defragmentation) -> None:
        with suppress(StoreError):  # it runs out by itself
            if (record := self._record()).under_way == begun:
                self._write(record.replace(under_way=None))

    def _record(self) -> UpkeepRecord:
        return read_upkeep(self.ports.archive) if self.ports.archive is not None else UpkeepRecord()

    def _write(self, record: UpkeepRecord) -> None:
        if self.ports.archive is not None:
            write_upkeep(self.ports.archive, record)


def _unreachable(member: PlannedMember, error: EtcdError) -> Obstacle:
    summary = f"{member.member}: {error.message}"
    if error.context.get("reason") in _ENDPOINT_REASONS:
        return Obstacle(Reason.ENDPOINT, summary, SPECIFY_MEMBERS)
    return Obstacle(Reason.QUORUM, summary, hint("Check the cluster:", ShellCommand("etcd-dr health")))
