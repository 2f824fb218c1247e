"""Defragment etcd members one at a time, following the rules in `domain/upkeep/plan.py`.

1. Check the members and the store, then the disk space and liveness probe of the next member.
2. Find an endpoint for that member, and wait for any compaction to finish.
3. Record the defragmentation in the store, then check the members and the store again. Recoveries and scheduled
   snapshots also write their lock or claim before they read this record, so at least one side detects a race.
4. Defragment the member and record the result. After a timeout, the record stays in progress, because the member may
   still be defragmenting.

The caller must prevent concurrent snapshots and key counts in the same process (see `operator/upkeep.py`).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from datetime import timedelta
from typing import Protocol

from etcd_dr.domain.clock_skew import ago
from etcd_dr.domain.cluster import id_text
from etcd_dr.domain.defragmentation import Defragmentation, UpkeepRecord
from etcd_dr.domain.health.cluster_check import ClusterRound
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
from etcd_dr.workflows.defragmentation_record import read_upkeep, write_upkeep
from etcd_dr.workflows.health.observe_cluster import reachable_url
from etcd_dr.workflows.journal.lock import read_lock
from etcd_dr.workflows.pinning import connect_to_member
from etcd_dr.workflows.recovery.member_steps import await_compaction
from etcd_dr.workflows.recovery.work import RecoveryLimits
from etcd_dr.workflows.snapshots.slots import open_claim

_LIMITS = RecoveryLimits()
_UPLOAD_LIVES = timedelta(minutes=15)  # Older uploads are assumed to be abandoned.
_REST_SECONDS = 3.0
_MOST_RESTS = 40
_ENDPOINT_REASONS = ("wrong-member", "proxy")


class Defragments(Protocol):
    """A connection that can defragment one member, through the etcd API or the Talos API."""

    def defragment(self, *, deadline: float) -> None: ...

    def close(self) -> None: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class UpkeepPorts:
    """The dependencies of `Defragmenter`.

    `check_cluster` queries all members. `open_admin` takes an endpoint and a member ID, and returns a connection pinned
    to that member. If `archive` is None, results are not recorded and other processes cannot be detected.
    """

    context: Context
    pause: Pause
    archive: Archive | None
    look: Callable[[], ClusterRound]
    connector: EtcdConnector
    administer: Callable[[str, int], Defragments]
    node_limits: Callable[[ClusterRound, PlannedMember], NodeLimits]


@dataclass(slots=True)
class Defragmenter:
    """Defragments each member of a cluster at most once. Methods can raise StoreError or Cancelled."""

    ports: UpkeepPorts
    by: str
    when_needed: bool
    done: list[Defragmentation] = field(default_factory=list)
    alarm: SpaceAlarm | None = None
    """The NOSPACE alarm, as of the latest check of the members."""

    def plan(self) -> UpkeepPlan:
        """Return the current defragmentation plan without changing anything."""
        return self._check_node(*self._look())

    def _check_node(self, cluster: ClusterRound, plan: UpkeepPlan) -> UpkeepPlan:
        """Add an obstacle to the plan if the next member lacks disk space or its liveness probe would fail too soon."""
        if plan.obstacle is not None or not plan.due:
            return plan
        member = plan.due[0]
        limits = self.ports.node_limits(cluster, member)
        obstacle = lack_of_room(member, free_bytes=limits.free_bytes) or short_liveness_probe(
            member, liveness_seconds=limits.liveness_seconds
        )
        return replace(plan, obstacle=obstacle, free_bytes=limits.free_bytes)

    def defragment_all(self, on_done: Callable[[Defragmentation], object]) -> Obstacle | None:
        """Defragment all due members in turn. Return the obstacle that stopped the run, or None on success.

        Temporary obstacles are retried for about two minutes.
        """
        retries = 0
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
                retries = 0
            elif outcome is None or not outcome.reason.passes or retries == _MOST_RESTS:
                return outcome
            retries += 1
            self.ports.pause(_REST_SECONDS)  # Let the member catch up, and let any waiting snapshot start.

    def defragment_next(self) -> Defragmentation | Obstacle | None:
        """Defragment the next member. Return the result, an obstacle that prevented it, or None if no member is due."""
        cluster, plan = self._look()  # Step 1
        plan = self._check_node(cluster, plan)
        if plan.obstacle is not None or not plan.due:
            return plan.obstacle
        member = plan.due[0]
        try:
            endpoint = self._find_endpoint(cluster, member)  # Step 2
            with connect_to_member(self.ports.connector, endpoint, member.member_id) as connection:
                await_compaction(connection.status, self.ports.pause, _LIMITS)
        except EtcdError as error:
            return _unreachable(member, error)
        attempt = Defragmentation(
            member=member.member,
            member_id=id_text(member.member_id),
            by=self.by,
            begun_at=self.ports.context.clock.now(),
            seconds=_LIMITS.defragment_deadline(member.db_size_bytes),
            before_bytes=member.db_size_bytes,
            in_use_bytes=member.db_in_use_bytes,
        )
        record = self._record()
        if (other := record.running(attempt.begun_at)) is not None:
            return self._of_another(other)
        self._write(record.replace(under_way=attempt))  # Step 3
        try:
            cluster, plan = self._look(own=attempt)
            self.ports.context.raise_if_cancelled()
            if plan.obstacle is not None or not plan.due or plan.due[0].member_id != member.member_id:
                self._withdraw(attempt)
                return plan.obstacle or Obstacle(
                    Reason.QUORUM, "the cluster state changed before defragmentation could start", "Try again."
                )
        except BaseException:
            self._withdraw(attempt)
            raise
        member_ids = {id_text(row.member.id) for row in cluster.view.listed}
        return self._defragment(replace(plan.due[0], endpoint=endpoint), attempt, listed=member_ids)  # Step 4

    def _find_endpoint(self, cluster: ClusterRound, member: PlannedMember) -> str:
        """Return the planned endpoint, or the member's advertised URL if the endpoint now routes to other members."""
        try:
            with connect_to_member(self.ports.connector, member.endpoint, member.member_id) as connection:
                connection.status(deadline=_LIMITS.call_deadline)
        except EtcdError as error:
            row = next(row for row in cluster.view.listed if row.member.id == member.member_id)
            advertised_url = reachable_url(row.member, [member.endpoint])
            if error.context.get("reason") not in _ENDPOINT_REASONS or advertised_url is None:
                raise
            return advertised_url
        return member.endpoint

    def _defragment(
        self, member: PlannedMember, attempt: Defragmentation, *, listed: Collection[str]
    ) -> Defragmentation | Obstacle:
        clock = self.ports.context.clock
        may_still_run = False
        started_at = clock.monotonic()
        result = attempt.replace(before_bytes=member.db_size_bytes, in_use_bytes=member.db_in_use_bytes)
        try:
            with closing(self.ports.administer(member.endpoint, member.member_id)) as admin:
                admin.defragment(deadline=attempt.seconds)
            result = result.replace(seconds=round(clock.monotonic() - started_at, 3))
            with connect_to_member(self.ports.connector, member.endpoint, member.member_id) as connection:
                result = result.replace(after_bytes=connection.status(deadline=_LIMITS.change_deadline).db_size_bytes)
        except EtcdError as error:
            if error.context.get("call") == "Defragment" and error.context.get("reason") in _ENDPOINT_REASONS:
                self._withdraw(attempt)  # The request was not sent.
                return _unreachable(member, error)
            result = result.replace(seconds=round(clock.monotonic() - started_at, 3), failure=error.message)
            may_still_run = isinstance(error, MemberTimeout)
        self.done.append(result)
        record = self._record()
        others = [
            previous
            for previous in record.defragmented
            if previous.member_id in listed and previous.member_id != result.member_id
        ]
        in_progress = attempt.replace(begun_at=clock.now()) if may_still_run else None
        self._write(record.replace(under_way=in_progress, defragmented=(*others, result)))
        return result

    def _look(self, own: Defragmentation | None = None) -> tuple[ClusterRound, UpkeepPlan]:
        """Check the cluster and create a plan. The store is read last, to detect the most recent conflicts."""
        cluster = self.ports.look()
        record = self._record()
        finished = [int(previous.member_id, 16) for previous in self.done]
        plan = plan_upkeep(cluster, record, when_needed=self.when_needed, finished=finished)
        self.alarm = plan.alarm
        if plan.members and not plan.due:
            return cluster, plan
        return cluster, replace(plan, obstacle=next(self._work_of_others(record, own), plan.obstacle))

    def _work_of_others(self, record: UpkeepRecord, current_attempt: Defragmentation | None) -> Iterator[Obstacle]:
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
        if (other := record.running(now)) not in (None, current_attempt):
            yield self._of_another(other)
        if (claim := open_claim(archive)) is not None:
            yield snapshot_under_way(f"{claim.holder} is taking a snapshot")
        with suppress(StoreDenied):  # Listing uploads requires a separate permission.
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

    def _withdraw(self, attempt: Defragmentation) -> None:
        with suppress(StoreError):  # The record expires if it cannot be cleared.
            if (record := self._record()).under_way == attempt:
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
