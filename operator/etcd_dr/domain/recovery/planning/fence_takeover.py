"""Adds the steps with which a plan starts the services that an earlier recovery has left stopped.

A recovery that has ended cannot release its fences on a node that was lost at the time, or on which its abort must not
start etcd. `FenceWriters` takes them over, so every node that has such fences needs that step before etcd starts.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.recovery.planning.step_list import insert_steps
from etcd_dr.domain.recovery.steps import FenceWriters, LiftFence, StartEtcd, StopEtcd, VerifyClusterStep
from etcd_dr.domain.recovery.stored_steps import Step


def with_fence_takeover(planned: Sequence[Step], reports: Iterable[NodeReport]) -> tuple[Step, ...]:
    started = {step.node for step in planned if isinstance(step, StartEtcd)}
    fenced = {step.node for step in planned if isinstance(step, FenceWriters)}
    held = [report for report in reports if report.fences and report.name in started - fenced]
    if not held:
        return tuple(planned)
    first = min(step.phase for step in planned if isinstance(step, FenceWriters | StopEtcd | StartEtcd))
    verified = max(step.phase for step in planned if isinstance(step, StartEtcd | VerifyClusterStep))
    added: list[tuple[int, Step]] = []
    for report in held:
        takeover = FenceWriters(
            id="",
            phase=0,
            node=report.name,
            title="take over the services that an earlier recovery has stopped on {node}",
            why="that recovery has ended, and its files would keep them from starting",
        )
        added.append((first, takeover))
        if report.writers:
            added.append((verified + 1, LiftFence(id="", phase=0, node=report.name)))
    return insert_steps(planned, added)
