"""Completes and checks a plan through the Talos API and the machine configurations."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass

from etcd_dr.config.target import Target
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.readiness.kit import passed_check, skipped_check
from etcd_dr.domain.recovery.assessment import Assessment
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.checks.risks import Risk
from etcd_dr.domain.recovery.checks.version_comparison import RunningVersions, VersionComparison
from etcd_dr.domain.recovery.execution.position import RecoveryPosition
from etcd_dr.domain.recovery.plan import API_SERVER, Plan
from etcd_dr.domain.recovery.steps import Disruption
from etcd_dr.domain.talos.machine_config import parse_machine_config
from etcd_dr.domain.talos.reports import maintenance_machine, talos_report
from etcd_dr.domain.talos.steps import TalosCheckConfig, TalosCompareConfigs, TalosPreflight, config_steps
from etcd_dr.domain.talos.version_advice import TalosVersionComparison
from etcd_dr.errors import Cancelled, EtcdDrError, EtcdError
from etcd_dr.ports.control_plane import ControlPlane
from etcd_dr.ports.talos import TalosFleet
from etcd_dr.workflows.journal.store import JournalRecorder
from etcd_dr.workflows.recovery.check_results import CheckResults
from etcd_dr.workflows.recovery.execution.read_only_steps import CheckRun, StepChecks
from etcd_dr.workflows.recovery.planning.platform import PlatformChecks, PlatformDialog
from etcd_dr.workflows.recovery.planning.version_survey import VersionSurvey
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution, RecoveryPorts
from etcd_dr.workflows.recovery.steps.preflight import check_this_machine
from etcd_dr.workflows.talos.config_check import check_configs, find_config_differences, read_configs
from etcd_dr.workflows.talos.node_steps import inspect_talos_node
from etcd_dr.workflows.talos.wiping import find_wipe_risks

_SECRETS_CHECK = "secrets"


@dataclass(frozen=True)
class TalosChecks(PlatformChecks):
    open_fleet: Callable[[], TalosFleet]

    def offer_precautions(
        self,
        control_plane: ControlPlane | None,
        dialog: PlatformDialog,
        cleanup: ExitStack,
        *,
        warn: Callable[[str], None],
    ) -> None:
        """Offer nothing, because Talos bootstraps etcd only on request."""

    def describe_api_access(self, node: NodeReport | None) -> str:
        if (machine := maintenance_machine(node)) is not None:
            return f"maintenance mode, fingerprint {machine.fingerprint}"
        return "the Talos API responds" if talos_report(node) is not None else ""

    def check_credentials(self, checks: CheckResults) -> None:
        with checks.attempt("talosconfig", passed="the credentials have the os:admin role"):
            self.open_fleet().raise_if_not_admin()

    def node_addresses(self, plan: Plan, assessment: Assessment, target: Target) -> dict[str, str]:
        addresses = {member.node: member.node for member in assessment.members if member.node}
        return addresses | {node: address for address, node in plan.moves.items()}

    def compare_versions(self, survey: VersionSurvey) -> VersionComparison | None:
        if not (running := _read_configured_versions(survey) or survey.read_reported_versions()):
            return None
        configs = tuple(config_steps(survey.plan.steps))
        return survey.try_to_refine(TalosVersionComparison(survey.recorded, running, new_machine_configs=configs))

    def uncompared_nodes(self, plan: Plan, assessment: Assessment) -> list[str]:
        return []  # A step compares every node that takes part.

    def adjust_differences(self, plan: Plan, open_ports: Callable[[], RecoveryPorts]) -> Plan:
        """Add the differences in the machine configurations that can be found before the data is downloaded."""
        step = _comparison_step(plan)
        if step is None:
            return plan
        try:
            differences = find_config_differences(step, plan, open_ports())
        except Cancelled:
            raise
        except EtcdDrError:
            return plan  # The step reports the error. The plan may be run with other credentials.
        return plan.model_copy(update={"surroundings": (*differences, *plan.surroundings)})

    def step_checks(self) -> StepChecks:
        return {
            **super().step_checks(),
            TalosPreflight: _check_nodes,
            TalosCompareConfigs: _compare_configs,
            TalosCheckConfig: _defer_config_validation,
        }

    def find_risks(self, position: RecoveryPosition, open_ports: Callable[[], RecoveryPorts]) -> list[Risk]:
        plan = position.plan
        if not any(step.disruption is Disruption.REPLACE for step in position.pending):
            return []
        ports = open_ports()
        has_started = position.progress.started_at is not None
        with ports.workspaces.acquire(plan.recovery_id) as workspace:
            recorder = JournalRecorder(plan, ports.journal if has_started else None, ports.context, by="")
            with suppress(EtcdError):  # A node may be rebooting. The executor waits for it, and checks again.
                execution = RecoveryExecution(plan, ports, workspace, recorder)
                return find_wipe_risks(execution, inspect_talos_node, includes_failed_leave=True)
        return []


def _comparison_step(plan: Plan) -> TalosCompareConfigs | None:
    return next((step for step in plan.steps if isinstance(step, TalosCompareConfigs)), None)


def _read_configured_versions(survey: VersionSurvey) -> RunningVersions:
    step = _comparison_step(survey.plan)
    if step is None:
        return {}
    try:
        configs = read_configs(step, survey.plan, survey.ports)
        versions = {node: parse_machine_config(configs[node]).kubernetes_versions for node in step.peer_addresses}
    except Cancelled:
        raise
    except (EtcdDrError, ValueError):
        return {}  # The step reports the error.
    return {node: {API_SERVER: known[API_SERVER]} for node, known in versions.items() if API_SERVER in known}


def _check_nodes(step: TalosPreflight, run: CheckRun) -> None:
    checks = run.checks
    if checks.failures:
        return
    check_this_machine(step, run.execution, checks)
    with checks.attempt("nodes", passed="every node is a control-plane node and accepts the os:admin role"):
        if not checks.failures:
            run.execute(step)
    if step.target and not checks.failures:
        checks.add(passed_check("bootstrap", f"{step.target} can bootstrap etcd"))


def _compare_configs(step: TalosCompareConfigs, run: CheckRun) -> None:
    checks = run.checks
    if checks.failures:
        return
    if run.execution.plan.method is RecoveryMethod.REBUILD:
        checks.add(skipped_check(_SECRETS_CHECK, "the recovery tests the keys on the member's data before any wipe"))
        return
    with checks.attempt(_SECRETS_CHECK):
        facts = check_configs(step, run.execution, checks)
        run.record_done(step, facts)
        if not facts["differences"]:
            tested = ", and they decrypt the sampled Secrets" if facts["sampled_secrets"] else ""
            checks.add(passed_check(_SECRETS_CHECK, f"no difference was found in the nodes' CAs and keys{tested}"))


def _defer_config_validation(_: TalosCheckConfig, run: CheckRun) -> None:
    reason = "it contains the cluster's secrets, so the machines validate it only after you have confirmed the plan"
    run.checks.add(skipped_check("machine configuration", reason))
