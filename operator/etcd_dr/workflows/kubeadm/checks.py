"""Completes and checks a plan for a control plane that kubeadm has set up, wherever its etcd runs."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from datetime import datetime

from etcd_dr.concurrency import run_all
from etcd_dr.domain.findings import Finding
from etcd_dr.domain.kubeadm.controlled_pods import controlled_pods, pod_versions
from etcd_dr.domain.kubeadm.machine_findings import (
    RELAX_WEBHOOKS_FLAG,
    describe_machines,
    is_deadlock_certain,
    needs_consent,
)
from etcd_dr.domain.kubeadm.machine_plan import with_webhook_steps
from etcd_dr.domain.kubeadm.node_fixes import with_node_fixes
from etcd_dr.domain.kubeadm.steps import CheckMachines, DeleteNodes, InitControlPlane
from etcd_dr.domain.nodes.environment import GONE_NODES
from etcd_dr.domain.recovery.checks.platform import needs_by_node
from etcd_dr.domain.recovery.checks.version_comparison import VersionComparison
from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.domain.recovery.plan import API_SERVER, Plan
from etcd_dr.errors import EtcdDrError
from etcd_dr.ports.control_plane import ControlPlane, KubeletNode
from etcd_dr.workflows.kubeadm.access import kubeadm_node
from etcd_dr.workflows.kubeadm.blank_machine_check import inspect_machines
from etcd_dr.workflows.kubeadm.version_survey import compare_with_blank_machines, compare_with_static_pods
from etcd_dr.workflows.nodes.examine_setup import examine_setup
from etcd_dr.workflows.recovery.execution.read_only_steps import CheckRun, StepChecks
from etcd_dr.workflows.recovery.planning.platform import PlatformDialog, ShellChecks
from etcd_dr.workflows.recovery.planning.version_survey import VersionSurvey
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution, RecoveryPorts


class KubeadmChecks(ShellChecks):
    def add_node_fixes(self, plan: Plan, control_plane: ControlPlane | None, *, now: datetime) -> Plan:
        nodes = control_plane.nodes if control_plane is not None else ()
        used = needs_by_node(plan.steps, plan.platform).keys() - plan.new_machines.keys()
        names = [node.name for node in nodes if node.name in used and isinstance(node, KubeletNode)]
        return with_node_fixes(plan, examine_setup(control_plane, names), now=now)

    def compare_versions(self, survey: VersionSurvey) -> VersionComparison | None:
        if any(isinstance(step, InitControlPlane) for step in survey.plan.steps):
            return compare_with_blank_machines(survey)
        running = pod_versions(controlled_pods(survey.plan, survey.result.assessment))
        if any(API_SERVER in versions for versions in running.values()):
            return compare_with_static_pods(survey, running)
        return super().compare_versions(survey)

    def adjust_differences(self, plan: Plan, open_ports: Callable[[], RecoveryPorts]) -> Plan:
        if not any(isinstance(step, DeleteNodes) for step in plan.steps):
            return plan
        remaining = tuple(difference for difference in plan.surroundings if difference.code != GONE_NODES)
        return plan.model_copy(update={"surroundings": remaining})

    def step_checks(self) -> StepChecks:
        return {**super().step_checks(), CheckMachines: _check_machines}

    def review_results(self, plan: Plan, facts: Mapping[str, StepFacts], *, can_ask: bool) -> Iterable[Finding]:
        machines = _machine_facts(plan, facts)
        return describe_machines(machines, plan, can_ask=can_ask) if machines else ()

    def obtain_consent(self, plan: Plan, facts: Mapping[str, StepFacts], dialog: PlatformDialog) -> Plan:
        machines = _machine_facts(plan, facts)
        is_required = is_deadlock_certain(machines)
        if needs_consent(machines, plan) and dialog.ask_for_flag(RELAX_WEBHOOKS_FLAG, is_required=is_required):
            return plan.model_copy(update={"steps": with_webhook_steps(plan.steps)})
        return plan


def _machine_facts(plan: Plan, facts: Mapping[str, StepFacts]) -> StepFacts:
    return next((facts.get(step.id, {}) for step in plan.steps if isinstance(step, CheckMachines)), {})


def _check_machines(step: CheckMachines, run: CheckRun) -> None:
    if run.checks.failures:
        return
    execution = run.execution
    with run.checks.attempt("kubeadm", passed="kubeadm can set up the new machines"):
        run.cleanup.callback(run_all, lambda machine: _delete_work_directory(machine.node, execution), step.machines)
        run.record_done(step, inspect_machines(step, execution))


def _delete_work_directory(node: str, execution: RecoveryExecution) -> None:
    with suppress(EtcdDrError):  # The directory contains no keys, and does not keep the machine from being blank.
        deadline = execution.limits.call_deadline
        kubeadm_node(execution, node).delete_work_directory(recovery_id=execution.recovery_id, deadline=deadline)
