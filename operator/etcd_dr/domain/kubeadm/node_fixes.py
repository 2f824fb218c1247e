"""Adds steps to a plan that fix what an earlier manual repair, or time, has done to a node.

A fix is added only if it cannot cost data. `blockers.py` blocks the plan for the problems that remain.

- Expired certificates are renewed before anything is stopped, because the renewal can fail.
- A duplicate manifest is moved right before its pod is first stopped or started, because the move also stops the pod.
- A stopped kubelet is started as late as possible. Any earlier, it would start etcd and kube-apiserver with the data
  that the recovery is about to replace.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import Any, NamedTuple

from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.kubeadm.certificates import can_renew, renewal_name
from etcd_dr.domain.kubeadm.duplicate_manifests import find_duplicates
from etcd_dr.domain.kubeadm.steps import (
    AwaitApiServer,
    AwaitNodes,
    CheckMachines,
    MoveDuplicateManifests,
    RenewCertificates,
    StartFirstApiServer,
    StartStoppedKubelet,
    VerifyKubernetes,
)
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.planning.step_list import insert_steps
from etcd_dr.domain.recovery.stored_steps import Step

_MOVES_MANIFESTS = (steps.FenceWriters, steps.StopEtcd, steps.StartEtcd)
_NEEDS_KUBELET = (
    steps.StartEtcd,
    StartFirstApiServer,
    steps.LiftFence,
    AwaitApiServer,
    VerifyKubernetes,
    AwaitNodes,
)
_ORDER = (RenewCertificates, MoveDuplicateManifests, StartStoppedKubelet)
_CHANGES_NOTHING = (steps.Preflight, steps.FetchSnapshot, CheckMachines)


class _Fix(NamedTuple):
    """A new step, and the number of the phase before which it runs."""

    before_phase: int
    step: Step


def with_node_fixes(plan: Plan, nodes: Iterable[NodeReport], *, now: datetime) -> Plan:
    fixes = [fix for node in nodes if node.name not in plan.new_machines for fix in _find_fixes(plan, node, now)]
    if not fixes:
        return plan
    renewed = {fix.step.node for fix in fixes if isinstance(fix.step, RenewCertificates)}
    if plan.chosen.target != Cause.CERTIFICATE_EXPIRED.value or plan.platform != "static-pod":
        renewed = set()  # kubeadm renews etcd's own certificates only if etcd is a static pod.
    kept = [step for step in plan.steps if not (isinstance(step, steps.ManualStep) and step.node in renewed)]
    manual_steps = tuple(text for text in plan.chosen.manual_steps if text.partition(": ")[0] not in renewed)
    chosen = plan.chosen.model_copy(update={"manual_steps": manual_steps})
    fixes.sort(key=lambda fix: _ORDER.index(type(fix.step)))
    return plan.model_copy(update={"steps": insert_steps(kept, fixes), "chosen": chosen})


def _find_fixes(plan: Plan, node: NodeReport, now: datetime) -> Iterator[_Fix]:
    own_steps = [step for step in plan.steps if node.name in step.affected_nodes]
    if not node.expects_etcd_pod:
        own_steps = [step for step in own_steps if not isinstance(step, steps.StopEtcd | steps.StartEtcd)]
        if not any(isinstance(step, _NEEDS_KUBELET) for step in own_steps):
            return

    def fix(before: Step, step_type: type[Step], **fields: Any) -> _Fix:
        return _Fix(before.phase, step_type(id="", phase=0, node=node.name, **fields))

    first_change = next((step for step in plan.steps if not isinstance(step, _CHANGES_NOTHING)), None)
    names = {c.path: renewal_name(c.path) for c in node.certificates if can_renew(node, c, now=now)}
    if names and first_change is not None:
        is_fenced = any(isinstance(step, steps.FenceWriters) for step in own_steps)
        yield fix(first_change, RenewCertificates, names=names, restarts_clients=not is_fenced)

    first_move = next((step for step in own_steps if isinstance(step, _MOVES_MANIFESTS)), None)
    duplicates = [
        duplicate
        for duplicate in find_duplicates(node)
        if duplicate.original.file in node.controlled_manifests and not duplicate.has_several_data_directories
    ]
    if duplicates and first_move is not None:
        files = tuple(file for duplicate in duplicates for file in duplicate.copies)
        pods = tuple(duplicate.pod for duplicate in duplicates)
        yield fix(first_move, MoveDuplicateManifests, files=files, pods=pods)

    first_start = next((step for step in own_steps if isinstance(step, _NEEDS_KUBELET)), None)
    if node.kubelet is not None and node.kubelet.is_stopped and first_start is not None:
        was_running = node.is_running if node.expects_etcd_pod else node.is_apiserver_running
        yield fix(first_start, StartStoppedKubelet, was_etcd_running=bool(was_running))
