"""Automatic defragmentation, which is enabled by the `maintenance.defragment` setting.

- The leader replica defragments one member at a time, based on the last health check. If no member needs
  defragmentation, the job makes no requests.
- The job takes locks that block snapshots and key counting. It is postponed while a snapshot is running. A snapshot
  that becomes due waits only until the current member is defragmented.
- A postponed run does not count as a failure. The reason is exported as a metric, and is logged when it changes.
- If the NOSPACE alarm is still active when no member needs defragmentation, an error is logged once.
"""

from __future__ import annotations

from concurrent.futures import wait

from etcd_dr.concurrency import start_task
from etcd_dr.domain.defragmentation import Defragmentation
from etcd_dr.domain.maintenance.plan import (
    DefragmentationBlocker,
    DefragmentationBlockReason,
    DefragmentationPlan,
    plan_defragmentation,
    snapshot_blocker,
)
from etcd_dr.domain.recovery.execution.status import MonitoredRecovery
from etcd_dr.errors import EtcdError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.operator.jobs import try_lock
from etcd_dr.operator.scope import ClusterScope
from etcd_dr.operator.snapshots import TAKEN_BY
from etcd_dr.ports.operator import Term
from etcd_dr.workflows.defragmentation_record import read_maintenance_record
from etcd_dr.workflows.maintenance.defragment import Defragmenter

_COPY_READ_SECONDS = 5.0
_NODE_RECHECK_SECONDS = 3600.0  # avoids inspecting the nodes every minute


class DefragmentationJob:
    """The defragmentation job of one cluster. Runs must not overlap, and errors are logged instead of raised."""

    def __init__(self, scope: ClusterScope) -> None:
        self._scope = scope
        self._paused_until = 0.0
        self._has_reported_alarm = False

    def run(self) -> None:
        scope = self._scope
        with scope.term() as term:
            plan = self._plan_from_last_check() if term is not None else None
            if plan is not None:
                self._report_alarm(plan)
            if term is None or plan is None or not plan.due:
                self._report_obstacle(None)
            elif scope.context.clock.monotonic() >= self._paused_until:
                with scope.job("upkeep"):
                    self._handle_outcome(self._defragment_next(term))

    def _plan_from_last_check(self) -> DefragmentationPlan | None:
        observation = self._scope.watch.last_round
        state = self._scope.state
        if observation is None or not state.store_read_attempted:
            return None
        return plan_defragmentation(observation, state.upkeep, when_needed=True)

    def _report_alarm(self, plan: DefragmentationPlan) -> None:
        if plan.alarm is None or plan.due:
            self._has_reported_alarm = False
        elif not self._has_reported_alarm:
            self._has_reported_alarm = True
            self._scope.archive.emit(
                "defragmentation.alarm_active",
                level="error",
                kind=plan.alarm.kind,
                summary=plan.alarm.summary,
                next_step=plan.alarm.next_step,
            )

    def _defragment_next(self, term: Term) -> Defragmentation | DefragmentationBlocker | None:
        scope = self._scope
        if scope.defragmentation_ports is None:
            return None
        if scope.has_copies and (recovery := self._find_recovery_in_copies()) is not None:
            return DefragmentationBlocker(DefragmentationBlockReason.RECOVERY, recovery.summary, recovery.next_step)
        with try_lock(scope.snapshot_lock) as acquired:
            if not acquired:
                return snapshot_blocker("a snapshot is in progress")
            with scope.key_count_lock:  # a key count has a timeout, so this wait is bounded
                ports = scope.defragmentation_ports(
                    scope.context.with_cancellation(term.cancellation), scope.archive, scope.snapshot_facts()
                )
                return Defragmenter(ports, by=term.holder or TAKEN_BY, when_needed=True).defragment_next()

    def _find_recovery_in_copies(self) -> MonitoredRecovery | None:
        """Return the unfinished recovery, if any. For a copy that is slow to respond, its last known state applies."""
        idle = [store for store in self._scope.stores[1:] if store.reading_since is None]
        wait([start_task(self._scope.try_read_catalog, store) for store in idle], _COPY_READ_SECONDS)
        recovery = self._scope.state.recovery.value
        return recovery if recovery is not None and not recovery.state.is_over else None

    def _handle_outcome(self, outcome: Defragmentation | DefragmentationBlocker | None) -> None:
        scope = self._scope
        self._report_obstacle(outcome if isinstance(outcome, DefragmentationBlocker) else None)
        if isinstance(outcome, DefragmentationBlocker):
            if outcome.reason in (DefragmentationBlockReason.DISK, DefragmentationBlockReason.LIVENESS_PROBE):
                self._paused_until = scope.context.clock.monotonic() + _NODE_RECHECK_SECONDS
            return
        scope.update(upkeep=read_maintenance_record(scope.archive))
        if outcome is None:
            return
        if outcome.failure:
            next_step = hint(
                "Defragmentation of all members is paused for one day. Check the health of this member:",
                ShellCommand("etcd-dr status health"),
            )
            raise EtcdError(f"defragmentation failed: {outcome.failure}", subject=outcome.member, next_step=next_step)
        scope.count("defragmentation_freed_bytes", outcome.freed_bytes or 0)
        scope.archive.emit(
            "defragmentation.done",
            member=outcome.member,
            before_bytes=outcome.before_bytes,
            after_bytes=outcome.after_bytes,
            duration_seconds=round(outcome.seconds, 3),
        )

    def _report_obstacle(self, obstacle: DefragmentationBlocker | None) -> None:
        reason = obstacle.reason if obstacle is not None else None
        if reason is self._scope.state.defragmentation_postponed_reason:
            return
        self._scope.update(defragmentation_postponed_reason=reason)
        if obstacle is not None:
            self._scope.archive.emit(
                "defragmentation.put_off",
                level="info" if obstacle.reason.is_transient else "warning",
                reason=obstacle.reason.value,
                summary=obstacle.summary,
                next_step=obstacle.next_step,
            )
