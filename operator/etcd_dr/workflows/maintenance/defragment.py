"""Defragment etcd members one at a time, following the rules in `domain/maintenance/plan.py`.

1. Check the members and the store. Then check the disk space and liveness probe of the next member to defragment.
2. Find an endpoint for that member, and wait for any compaction to finish.
3. Mark the defragmentation as in progress in the store, then check the members and the store again. Recoveries and
   scheduled snapshots also register themselves before checking for conflicts, so if two operations start at the same
   time, at least one detects the other.
4. Defragment the member and record the result. If the request times out, the defragmentation remains marked as in
   progress, because it may still be running.

The calling process must not take snapshots or count keys during a defragmentation (see `operator/defragmentation.py`).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from datetime import timedelta
from typing import Protocol

from etcd_dr.domain.clock_skew import format_time_ago
from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.defragmentation import Defragmentation, MaintenanceRecord
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.maintenance.alarm import SpaceAlarm
from etcd_dr.domain.maintenance.plan import (
    SPECIFY_MEMBERS,
    DefragmentationBlocker,
    DefragmentationBlockReason,
    DefragmentationPlan,
    NodeLimits,
    PlannedDefragmentation,
    disk_space_blocker,
    liveness_probe_blocker,
    plan_defragmentation,
    snapshot_blocker,
)
from etcd_dr.errors import EtcdError, MemberTimeout, StoreDenied, StoreError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context, Pause
from etcd_dr.ports.etcd import EtcdConnector
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.defragmentation_record import read_maintenance_record, write_maintenance_record
from etcd_dr.workflows.health.observe_cluster import reachable_url
from etcd_dr.workflows.journal.lock import read_lock
from etcd_dr.workflows.pinning import connect_to_member
from etcd_dr.workflows.recovery.steps.execution import RecoveryLimits
from etcd_dr.workflows.recovery.steps.member_steps import await_compaction
from etcd_dr.workflows.snapshots.folders import parse_folder_name
from etcd_dr.workflows.snapshots.slots import find_active_claim

_LIMITS = RecoveryLimits()
_MAX_UPLOAD_AGE = timedelta(minutes=15)  # Older uploads are assumed to be abandoned.
_PAUSE_SECONDS = 3.0
_MAX_RETRIES = 40
_ENDPOINT_REASONS = ("wrong-member", "proxy")


class DefragmentClient(Protocol):
    """A connection that can defragment one member, through the etcd API or the Talos API."""

    def defragment(self, *, deadline: float) -> None: ...

    def close(self) -> None: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class MaintenancePorts:
    """The dependencies of `Defragmenter`.

    `check_cluster` queries all members. `open_admin` takes an endpoint and a member ID, and returns a connection that
    sends requests only to that member. If `archive` is None, results are not recorded in the store, and conflicting
    operations in other processes cannot be detected.
    """

    context: Context
    pause: Pause
    archive: Archive | None
    check_cluster: Callable[[], ClusterCheck]
    connector: EtcdConnector
    open_admin: Callable[[str, int], DefragmentClient]
    node_limits: Callable[[ClusterCheck, PlannedDefragmentation], NodeLimits]


@dataclass(slots=True)
class Defragmenter:
    """Runs one defragmentation pass over a cluster. Methods can raise StoreError or Cancelled."""

    ports: MaintenancePorts
    by: str
    when_needed: bool
    done: list[Defragmentation] = field(default_factory=list)
    alarm: SpaceAlarm | None = None
    """The NOSPACE alarm, as of the latest check of the members."""

    def plan(self) -> DefragmentationPlan:
        return self._check_node(*self._check_and_plan())

    def _check_node(self, cluster: ClusterCheck, plan: DefragmentationPlan) -> DefragmentationPlan:
        if plan.blocker is not None or not plan.due:
            return plan
        member = plan.due[0]
        limits = self.ports.node_limits(cluster, member)
        obstacle = disk_space_blocker(member, free_bytes=limits.free_bytes) or liveness_probe_blocker(
            member, liveness_seconds=limits.liveness_seconds
        )
        return replace(plan, blocker=obstacle, free_bytes=limits.free_bytes)

    def defragment_all(self, on_done: Callable[[Defragmentation], object]) -> DefragmentationBlocker | None:
        """Defragment all members that need it, one at a time.

        Returns None on success, or the problem that blocked the run. If a problem is temporary, the method keeps
        retrying for about two minutes.
        """
        retries = 0
        while True:
            outcome = self.defragment_next()
            if isinstance(outcome, Defragmentation):
                on_done(outcome)
                if outcome.failure:
                    return DefragmentationBlocker(
                        DefragmentationBlockReason.FAILED,
                        f"defragmenting {outcome.member} failed: {outcome.failure}",
                        hint(
                            "The remaining members were not defragmented. Check the cluster:",
                            ShellCommand("etcd-dr status health"),
                        ),
                    )
                retries = 0
            elif outcome is None or not outcome.reason.is_transient or retries == _MAX_RETRIES:
                return outcome
            retries += 1
            self.ports.pause(_PAUSE_SECONDS)  # Let the member catch up, and let any waiting snapshot start.

    def defragment_next(self) -> Defragmentation | DefragmentationBlocker | None:
        """Defragment the next member that needs it, and return the result.

        Returns a `DefragmentationBlocker` if a problem prevents the defragmentation, or None if no member needs to be
        defragmented.
        """
        cluster, plan = self._check_and_plan()  # Step 1
        plan = self._check_node(cluster, plan)
        if plan.blocker is not None or not plan.due:
            return plan.blocker
        member = plan.due[0]
        try:
            endpoint = self._find_endpoint(cluster, member)  # Step 2
            with connect_to_member(self.ports.connector, endpoint, member.member_id) as connection:
                await_compaction(connection.status, self.ports.pause, _LIMITS)
        except EtcdError as error:
            return _unreachable_obstacle(member, error)
        attempt = Defragmentation(
            member=member.member,
            member_id=format_etcd_id(member.member_id),
            by=self.by,
            begun_at=self.ports.context.clock.now(),
            seconds=_LIMITS.defragment_deadline(member.db_size_bytes),
            before_bytes=member.db_size_bytes,
            in_use_bytes=member.db_in_use_bytes,
        )
        record = self._read_record()
        if (other := record.running(attempt.begun_at)) is not None:
            return self._defragmentation_conflict(other)
        self._write_record(record.replace(in_progress=attempt))  # Step 3
        try:
            cluster, plan = self._check_and_plan(current_attempt=attempt)
            self.ports.context.raise_if_cancelled()
            if plan.blocker is not None or not plan.due or plan.due[0].member_id != member.member_id:
                self._clear_in_progress(attempt)
                return plan.blocker or DefragmentationBlocker(
                    DefragmentationBlockReason.QUORUM,
                    "the cluster state changed before defragmentation could start",
                    "Try again.",
                )
        except BaseException:
            self._clear_in_progress(attempt)
            raise
        member_ids = {format_etcd_id(row.member.id) for row in cluster.view.listed}
        return self._defragment(replace(plan.due[0], endpoint=endpoint), attempt, member_ids=member_ids)  # Step 4

    def _find_endpoint(self, cluster: ClusterCheck, member: PlannedDefragmentation) -> str:
        """Return the endpoint to use for defragmenting the member.

        Uses the planned endpoint, or the member's advertised client URL if that endpoint now routes to other members.
        """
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
        self, member: PlannedDefragmentation, attempt: Defragmentation, *, member_ids: Collection[str]
    ) -> Defragmentation | DefragmentationBlocker:
        clock = self.ports.context.clock
        may_still_run = False
        started_at = clock.monotonic()
        result = attempt.replace(before_bytes=member.db_size_bytes, in_use_bytes=member.db_in_use_bytes)
        try:
            with closing(self.ports.open_admin(member.endpoint, member.member_id)) as admin:
                admin.defragment(deadline=attempt.seconds)
            result = result.replace(seconds=round(clock.monotonic() - started_at, 3))
            with connect_to_member(self.ports.connector, member.endpoint, member.member_id) as connection:
                result = result.replace(after_bytes=connection.status(deadline=_LIMITS.change_deadline).db_size_bytes)
        except EtcdError as error:
            if error.context.get("call") == "Defragment" and error.context.get("reason") in _ENDPOINT_REASONS:
                self._clear_in_progress(attempt)  # The request was not sent.
                return _unreachable_obstacle(member, error)
            result = result.replace(seconds=round(clock.monotonic() - started_at, 3), failure=error.message)
            may_still_run = isinstance(error, MemberTimeout)
        self.done.append(result)
        record = self._read_record()
        others = [
            previous
            for previous in record.defragmented
            if previous.member_id in member_ids and previous.member_id != result.member_id
        ]
        in_progress = attempt.replace(begun_at=clock.now()) if may_still_run else None
        self._write_record(record.replace(in_progress=in_progress, defragmented=(*others, result)))
        return result

    def _check_and_plan(
        self, current_attempt: Defragmentation | None = None
    ) -> tuple[ClusterCheck, DefragmentationPlan]:
        """Check the cluster and create a defragmentation plan.

        The store is read last, so that conflicting operations are detected even if they have only just started.
        """
        cluster = self.ports.check_cluster()
        record = self._read_record()
        finished = [int(previous.member_id, 16) for previous in self.done]
        plan = plan_defragmentation(cluster, record, when_needed=self.when_needed, finished=finished)
        self.alarm = plan.alarm
        if plan.members and not plan.due:
            return cluster, plan
        return cluster, replace(plan, blocker=next(self._conflicting_operations(record, current_attempt), plan.blocker))

    def _conflicting_operations(
        self, record: MaintenanceRecord, current_attempt: Defragmentation | None
    ) -> Iterator[DefragmentationBlocker]:
        archive = self.ports.archive
        now = self.ports.context.clock.now()
        if archive is None:
            return
        if (lock := read_lock(archive)) is not None:
            summary = f"a recovery started by {lock.by} {format_time_ago(lock.since, now=now)} has not finished"
            yield DefragmentationBlocker(
                DefragmentationBlockReason.RECOVERY,
                summary,
                hint("Check the progress of the recovery:", ShellCommand("etcd-dr recover status")),
            )
        if (other := record.running(now)) not in (None, current_attempt):
            yield self._defragmentation_conflict(other)
        if (claim := find_active_claim(archive)) is not None:
            yield snapshot_blocker(f"{claim.holder} is taking a snapshot")
        with suppress(StoreDenied):  # Listing uploads requires a separate permission.
            for upload in archive.store.unfinished_uploads(archive.layout.snapshots):
                folder = parse_folder_name(upload.key.removeprefix(archive.layout.snapshots).partition("/")[0])
                started_at = upload.started_at or (folder.taken_at if folder else None)
                if started_at is not None and abs(now - started_at) < _MAX_UPLOAD_AGE:
                    yield snapshot_blocker(
                        f"a snapshot upload is still in progress (started {format_time_ago(started_at, now=now)})"
                    )

    def _defragmentation_conflict(self, other: Defragmentation) -> DefragmentationBlocker:
        when = format_time_ago(other.begun_at, now=self.ports.context.clock.now())
        summary = f"{other.by} started defragmenting {other.member} {when}"
        return DefragmentationBlocker(
            DefragmentationBlockReason.DEFRAGMENTATION,
            summary,
            hint(
                "Try again after that defragmentation has finished. To see its result, run:",
                ShellCommand("etcd-dr status health"),
            ),
        )

    def _clear_in_progress(self, attempt: Defragmentation) -> None:
        with suppress(StoreError):  # The record expires if it cannot be cleared.
            if (record := self._read_record()).in_progress == attempt:
                self._write_record(record.replace(in_progress=None))

    def _read_record(self) -> MaintenanceRecord:
        return read_maintenance_record(self.ports.archive) if self.ports.archive is not None else MaintenanceRecord()

    def _write_record(self, record: MaintenanceRecord) -> None:
        if self.ports.archive is not None:
            write_maintenance_record(self.ports.archive, record)


def _unreachable_obstacle(member: PlannedDefragmentation, error: EtcdError) -> DefragmentationBlocker:
    summary = f"{member.member}: {error.message}"
    if error.context.get("reason") in _ENDPOINT_REASONS:
        return DefragmentationBlocker(DefragmentationBlockReason.ENDPOINT, summary, SPECIFY_MEMBERS)
    return DefragmentationBlocker(
        DefragmentationBlockReason.QUORUM, summary, hint("Check the cluster:", ShellCommand("etcd-dr status health"))
    )
