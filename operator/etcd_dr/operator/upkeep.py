"""Defragmentation of one cluster where `upkeep.defragment` asks for it: one member at each look, by the replica that leads.

- The last health round says whether any member needs it. While none does, neither members nor store are asked.
- No snapshot and no count of keys of this process is under way meanwhile: it holds `saving` and `counting`. It gives way
  to a snapshot that is under way, and one that falls due waits for one member.
- What keeps it from being done is no failure: it is logged when it changes, and shown as a metric.
- If the NOSPACE alarm is still active when no member needs defragmentation, that is logged once as an error.
"""

from __future__ import annotations

from etcd_dr.domain.defragmentation import Defragmentation
from etcd_dr.domain.documents import chosen_document
from etcd_dr.domain.upkeep.plan import Obstacle, Reason, UpkeepPlan, plan_upkeep, snapshot_under_way
from etcd_dr.errors import EtcdError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.operator.jobs import held
from etcd_dr.operator.scope import ClusterScope
from etcd_dr.operator.snapshots import TAKEN_BY
from etcd_dr.ports.operator import Term
from etcd_dr.workflows.upkeep.defragment import Defragmenter
from etcd_dr.workflows.upkeep.record import read_upkeep

_NODE_RECHECK_SECONDS = 3600.0  # nodes are not visited every minute


class UpkeepRuns:
    """One look at a time; it raises nothing."""

    def __init__(self, scope: ClusterScope) -> None:
        self._scope = scope
        self._rests_until = 0.0
        self._has_reported_alarm = False

    def look(self) -> None:
        """Defragment the next member that needs it, unless something forbids it."""
        scope = self._scope
        with scope.term() as term:
            plan = self._plan_from_last_round() if term is not None else None
            if plan is not None:
                self._report_alarm(plan)
            if term is None or plan is None or not plan.due:
                self._show(None)
            elif scope.context.clock.monotonic() >= self._rests_until:
                with scope.job("upkeep"):
                    self._note(self._defragment_next(term))

    def _plan_from_last_round(self) -> UpkeepPlan | None:
        seen = self._scope.watch.last_round
        state = self._scope.state
        if seen is None or not state.store_was_asked:
            return None
        return plan_upkeep(seen, state.upkeep, when_needed=True)

    def _report_alarm(self, plan: UpkeepPlan) -> None:
        if plan.alarm is None or plan.due:
            self._has_reported_alarm = False
        elif not self._has_reported_alarm:
            self._has_reported_alarm = True
            fields = chosen_document(plan.alarm, "kind summary next_step")
            self._scope.archive.emit("defragmentation.alarm_active", level="error", **fields)

    def _defragment_next(self, term: Term) -> Defragmentation | Obstacle | None:
        scope = self._scope
        if scope.upkeep_ports is None:
            return None
        with held(scope.saving) as is_free:
            if not is_free:
                return snapshot_under_way("a snapshot is in progress")
            with scope.counting:  # a count is over within its deadline
                ports = scope.upkeep_ports(
                    scope.context.stopped_by(term.cancellation), scope.archive, scope.snapshot_facts()
                )
                return Defragmenter(ports, by=term.holder or TAKEN_BY, when_needed=True).defragment_next()

    def _note(self, outcome: Defragmentation | Obstacle | None) -> None:
        scope = self._scope
        self._show(outcome if isinstance(outcome, Obstacle) else None)
        if isinstance(outcome, Obstacle):
            if outcome.reason in (Reason.DISK, Reason.LIVENESS_PROBE):
                self._rests_until = scope.context.clock.monotonic() + _NODE_RECHECK_SECONDS
            return
        scope.update(upkeep=read_upkeep(scope.archive))
        if outcome is None:
            return
        if outcome.failure:
            next_step = hint(
                "Defragmentation of all members is paused for one day. Check the health of this member:",
                ShellCommand("etcd-dr health"),
            )
            raise EtcdError(f"defragmentation failed: {outcome.failure}", subject=outcome.member, next_step=next_step)
        scope.count("defragmentation_freed_bytes", outcome.freed_bytes or 0)
        keys = "member before_bytes after_bytes duration_seconds=seconds"
        scope.archive.emit("defragmentation.done", **chosen_document(outcome, keys))

    def _show(self, obstacle: Obstacle | None) -> None:
        reason = obstacle.reason if obstacle is not None else None
        if reason is self._scope.state.upkeep_waits_for:
            return
        self._scope.update(upkeep_waits_for=reason)
        if obstacle is not None:
            self._scope.archive.emit(
                "defragmentation.put_off",
                level="info" if obstacle.reason.passes else "warning",
                **chosen_document(obstacle, "reason summary next_step"),
            )
