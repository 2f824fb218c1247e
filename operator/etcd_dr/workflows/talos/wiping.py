"""The steps that erase the etcd data of Talos nodes. `domain/talos/wipes.py` plans them.

- Every wipe goes through `reset_and_wait`, which erases no local volume without consent. The executor's gate also
  checks all planned wipes together (`find_wipe_risks`), so that a refusal comes before the first of them.
- A wipe is confirmed by a change of the node's boot ID, because a brief outage does not prove that the node was reset.
- An empty node joins any cluster that has quorum. While such a cluster is being wiped, a node can therefore get data
  again. That data is copied and wiped too. A node whose member has left joins nothing until the steps that bootstrap
  the cluster and await its members reboot it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

from etcd_dr.concurrency import run_all
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.checks.risks import Risk, raise_unless_ignored
from etcd_dr.domain.recovery.execution.journal import EntryKind, StepFacts
from etcd_dr.domain.talos.advice import talosctl
from etcd_dr.domain.talos.node_state import DATA_DIRECTORY, EPHEMERAL, TalosReport
from etcd_dr.domain.talos.steps import TalosAwaitReady, TalosBootstrap, TalosLeave, TalosPreflight, TalosWipe
from etcd_dr.errors import EtcdError, MemberTimeout, NodeFault
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.reconnect import CONNECTION_ERRORS
from etcd_dr.workflows.recovery.steps.execution import ConditionNotMet, RecoveryExecution
from etcd_dr.workflows.talos.access import open_talos_node
from etcd_dr.workflows.talos.data_backup import copy_again, has_current_copy
from etcd_dr.workflows.talos.local_data import find_local_data_risks
from etcd_dr.workflows.talos.node_steps import (
    has_failed,
    inspect_talos_node,
    preflight_boot_id,
    read_boot_id,
    reboot_and_wait,
    require_new_boot_id,
    will_be_wiped,
)
from etcd_dr.workflows.talos.untested_release import find_release_risks, observe_wiped_node

_MAX_REPEATED_WIPES = 2
_LEAVE_SECONDS = 60.0
"""How long a refusal to leave is retried. It covers an election, and Talos' health check, which runs every 20 s."""


def has_leftover(talos: TalosReport) -> bool:
    """Return whether the node has useless files that make Talos reject a bootstrap.

    Before Talos 1.15, a failed restore leaves them. Since then, Talos removes those, but an interrupted learner keeps
    its files until it reaches a cluster (membership.go, restoreSnapshot and resolveLearnerMarker).
    """
    if talos.membership_phase:
        return talos.membership_phase == "joining" and talos.can_leave
    return bool(talos.has_data) and has_failed(talos)


def inspect_before_wipe(execution: RecoveryExecution, name: str) -> TalosReport:
    """Wait until the node shows its release and its partitions, and whether it has data."""

    def inspect() -> TalosReport:
        talos = inspect_talos_node(execution, name)
        if failure := talos.version.failure or talos.etcd_volume.failure:
            raise ConditionNotMet(f"{name}: {failure.message}")
        if talos.has_data is False and not talos.is_empty:
            raise ConditionNotMet(f"{name}: {DATA_DIRECTORY} is not mounted yet")
        return talos

    return execution.retry(inspect, seconds=execution.limits.reboot_deadline)


def find_wipe_risks(
    execution: RecoveryExecution,
    inspect: Callable[[RecoveryExecution, str], TalosReport] = inspect_before_wipe,
    *,
    includes_failed_leave: bool = False,
) -> list[Risk]:
    """Return the risks of the wipes that the rest of the plan would do to the nodes as they are now.

    With `includes_failed_leave`, a member that has failed to leave is expected to fail again.
    """
    position = execution.position
    bootstrapped = [step.node for step in position.pending if isinstance(step, TalosBootstrap)]
    wipes = [step for step in execution.plan.steps if isinstance(step, TalosWipe)]
    if position.has_installed_data:
        leftovers = [talos for name in bootstrapped if has_leftover(talos := inspect(execution, name))]
        return find_local_data_risks(leftovers, execution)
    if execution.plan.expected is None:
        wipes = [step for step in wipes if step in position.pending and not _has_rejoined(step, execution)]
    names = list(dict.fromkeys(step.node for step in wipes))
    reports = dict(zip(names, run_all(partial(inspect, execution), names), strict=True))
    leaving = {step.node for step in position.pending if isinstance(step, TalosLeave)}
    if includes_failed_leave and (failure := position.progress.last_failure) is not None:
        leaving.discard(execution.plan.step(failure.step).node)
    wiped = [talos for name, talos in reports.items() if talos.has_data is not False and name not in leaving]
    return [*find_release_risks(reports, execution), *find_local_data_risks(wiped, execution)]


def leave(step: TalosLeave, execution: RecoveryExecution) -> StepFacts:
    """Let the member leave the cluster. If it cannot, the node's wipe step erases its data.

    If that wipe would erase local volumes without consent, the step fails instead, so that a resume tries again.
    """

    def attempt() -> None:
        talos = inspect_talos_node(execution, step.node)
        if talos.is_empty:
            return
        if not talos.can_leave or not talos.release.is_known:
            raise ConditionNotMet(talos.etcd_summary)
        with open_talos_node(execution, step.node) as node:
            node.leave_cluster(deadline=execution.limits.node_deadline)

    facts = _renew_copy(inspect_before_wipe(execution, step.node), execution)
    try:
        execution.retry(attempt, seconds=_LEAVE_SECONDS)
    except MemberTimeout as error:
        problem = f"{step.node} must be wiped, because its member could not leave: {error.message}"
        retry = hint(
            f"{problem}. To keep its volumes, fix the cause, and let the member try again:",
            ShellCommand(f"etcd-dr recover resume {execution.recovery_id} --yes"),
        )
        risks = find_local_data_risks([inspect_before_wipe(execution, step.node)], execution)
        raise_unless_ignored([replace(risk, details=hint(retry, risk.details)) for risk in risks], execution.position)
        execution.ports.warn(problem)
        return facts | {"has_left": False}
    return facts | {"has_left": True}


def undo_leave(step: TalosLeave, execution: RecoveryExecution) -> StepFacts:
    """Reboot the node if it has left, because only then does Talos look for a cluster again."""
    try:
        has_left = inspect_talos_node(execution, step.node).has_stopped_joining
        if has_left:
            reboot_and_wait(step.node, execution, boot=read_boot_id(execution, step.node))
    except EtcdError as error:
        warning = f"{step.node} may stay outside the cluster ({error.message}). To make it join again, run:"
        execution.ports.warn(hint(warning, ShellCommand(talosctl(step.node, "reboot"))))
        return {"was_rebooted": False}
    return {"was_rebooted": has_left}


def wipe(step: TalosWipe, execution: RecoveryExecution) -> StepFacts:
    """Reset the node to erase its etcd data, and wait for it to reboot.

    The reset is skipped if the node has no etcd data and etcd is not running, or if a replaced member has rejoined.
    """
    talos = inspect_before_wipe(execution, step.node)
    boot = read_boot_id(execution, step.node)
    if (talos.is_empty and talos.etcd.state != "Running") or _has_rejoined(step, execution):
        facts: StepFacts = {"boot_id": boot, "was_reset": boot != preflight_boot_id(execution, step.node)}
    else:
        facts = _renew_copy(talos, execution)
        facts |= {"was_reset": True, "boot_id": reset_and_wait(step.node, step.labels, execution)}
    if facts["was_reset"] and not talos.release.is_known and execution.plan.expected is not None:
        facts |= observe_wiped_node(step, execution)
    return facts


def _renew_copy(talos: TalosReport, execution: RecoveryExecution) -> StepFacts:
    if execution.plan.expected is None or talos.is_empty or has_current_copy(talos.address, execution):
        return {}
    return {"copy": copy_again(talos.address, execution)}


def _has_rejoined(step: TalosWipe, execution: RecoveryExecution) -> bool:
    """Return whether an interrupted wipe has succeeded, and the node has joined the cluster as a new member."""
    attempts = sum(entry.step == step.id and entry.kind is EntryKind.INTENT for entry in execution.recorder.entries)
    if execution.plan.method is not RecoveryMethod.REPLACE or not attempts:
        return False
    if read_boot_id(execution, step.node) == preflight_boot_id(execution, step.node):
        return False
    preflight_step = next(planned for planned in execution.plan.steps if isinstance(planned, TalosPreflight))
    peer = next(name for name in preflight_step.nodes if not will_be_wiped(name, execution))
    deadline = execution.limits.call_deadline
    with open_talos_node(execution, peer) as node:
        member_ids = {member.id for member in node.etcd_members(local=True, deadline=deadline)}
    with suppress(EtcdError), open_talos_node(execution, step.node) as node:
        return node.etcd_status(deadline=deadline).member_id in member_ids  # The old member has been removed.
    return False


def reset_and_wait(name: str, planned_labels: Sequence[str], execution: RecoveryExecution) -> str:
    """Wipe the partition that has etcd's data, wait until the node has rebooted, and return its new boot ID.

    Raises CheckFailed if that would erase local volumes without consent, and NodeFault if the node keeps its etcd data.
    """
    limits = execution.limits
    before = inspect_before_wipe(execution, name)
    labels = before.wipe_labels
    if EPHEMERAL in labels and EPHEMERAL not in planned_labels:
        raise NodeFault(
            "the plan wipes only the ETCD partition, but the node no longer has one",
            subject=name,
            next_step="Abort this recovery, and create a new plan.",
        )
    raise_unless_ignored(find_local_data_risks([before], execution), execution.position)
    boot = read_boot_id(execution, name)
    with open_talos_node(execution, name) as node:
        try:
            node.reset(labels, deadline=limits.change_deadline)
        except CONNECTION_ERRORS as error:
            execution.warn("recovery.reset_unanswered", node=name, error=error)

    def check() -> str:
        current_boot = require_new_boot_id(execution, name, previous=boot)
        talos = inspect_talos_node(execution, name)
        if execution.plan.method is RecoveryMethod.REPLACE or (
            execution.plan.replaces_viable_cluster and talos.has_data
        ):
            return current_boot  # The node may already have joined the running cluster.
        if talos.has_data:
            raise NodeFault(
                "the node rebooted, but the reset did not wipe its etcd data",
                subject=name,
                next_step=hint(
                    "Check the node's kernel log:",
                    ShellCommand(f"talosctl -n {name} dmesg | tail -50"),
                    "Then resume the recovery to retry the wipe.",
                ),
                context={"labels": ", ".join(labels)},
            )
        if not talos.is_empty:
            raise ConditionNotMet(f"{name}: {talos.etcd_summary}")
        return current_boot

    return execution.retry(check, seconds=limits.reboot_deadline)


def await_ready(step: TalosAwaitReady, execution: RecoveryExecution) -> StepFacts:
    """Wait until no node has data. Whether a node is ready for the bootstrap is left to its answer to that request."""
    wipes = {planned.node: planned for planned in execution.plan.steps if isinstance(planned, TalosWipe)}
    repeated_wipes: Counter[str] = Counter()

    def wipe_again(name: str) -> None:
        if repeated_wipes[name] == _MAX_REPEATED_WIPES:
            raise NodeFault(
                "the node has etcd data again after each wipe",
                subject=name,
                next_step="Shut down any other control-plane node, and stop any automation that bootstraps the "
                "cluster. Then resume the recovery.",
            )
        copy_again(name, execution)
        repeated_wipes[name] += 1
        reset_and_wait(name, wipes[name].labels, execution)

    def check() -> StepFacts:
        reports = {name: inspect_talos_node(execution, name) for name in step.nodes}
        if execution.plan.replaces_viable_cluster:
            run_all(wipe_again, [name for name in wipes if reports[name].has_data])
        for name, talos in reports.items():
            if talos.has_data and name not in wipes:
                raise NodeFault(
                    "the node has etcd data, which the plan does not expect",
                    subject=name,
                    next_step="Abort this recovery, and create a new plan.",
                )
            if not talos.is_empty:
                state = "not empty" if talos.has_data else "not available yet"
                raise ConditionNotMet(f"{name}: {DATA_DIRECTORY} is {state}: {talos.etcd_summary}")
            if talos.will_reboot:
                raise ConditionNotMet(f"{name}: the node is in stage {talos.stage}")
        return {"nodes": len(step.nodes)}

    return execution.retry(check, seconds=step.deadline_seconds)
