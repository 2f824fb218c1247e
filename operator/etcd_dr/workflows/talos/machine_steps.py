"""Applies Talos machine configurations to machines in maintenance mode.

- A configuration is sent only to a machine that presents a certificate that the user has confirmed.
- A machine counts as configured once it authenticates with the cluster's CA. An interrupted step then only waits.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing, suppress

from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.talos.config_comparison import ENDPOINT
from etcd_dr.domain.talos.methods import bootstrap_obstacle, join_obstacle
from etcd_dr.domain.talos.new_machines import edit_config_hint
from etcd_dr.domain.talos.node_state import TalosReport, is_time_synced
from etcd_dr.domain.talos.peers import check_peers
from etcd_dr.domain.talos.reports import report_from_talos
from etcd_dr.domain.talos.steps import (
    TalosApplyConfig,
    TalosBootstrap,
    TalosCheckConfig,
    TalosCompareConfigs,
    TalosConfigStep,
)
from etcd_dr.errors import AccessDenied, EtcdError, MemberTimeout, MemberUnreachable, NodeFault, TlsRefused
from etcd_dr.hints import ShellCommand, hint, problem_advice, problem_summary
from etcd_dr.workflows.recovery.steps.execution import ConditionNotMet, RecoveryExecution, RecoveryPorts
from etcd_dr.workflows.talos.access import open_talos_node, talos_access
from etcd_dr.workflows.talos.config_check import read_configs, read_peers
from etcd_dr.workflows.talos.config_files import read_planned_config
from etcd_dr.workflows.talos.node_steps import inspect_talos_node

_DISCOVERY_SECONDS = 120.0


def check_config(step: TalosCheckConfig, execution: RecoveryExecution) -> StepFacts:
    _send_config(step, execution, dry_run=True)
    return {"fingerprint": talos_access(execution.ports).confirmed_fingerprints.get(step.node, step.fingerprint)}


def apply_config(step: TalosApplyConfig, execution: RecoveryExecution) -> StepFacts:
    """Send the configuration unless the machine already has one, and wait until the machine has booted with it."""

    def send() -> bool:
        if _is_configured(step, execution):
            return False
        _send_config(step, execution, dry_run=False)
        return True

    seconds = execution.limits.reboot_deadline
    try:
        # A machine that does not respond may be installing the configuration from an interrupted attempt.
        was_sent = execution.retry(send, seconds=seconds)
        peer_urls = execution.retry(lambda: _require_booted(step.node, execution), seconds=seconds)
    except MemberTimeout as error:
        error.next_step = "Check the machine's console. Talos must be able to pull its installer image."
        if step.moves_from:
            error.next_step += f" The machine must be reachable at its static address {step.node}."
        raise
    _check_discovery(step.node, execution)
    return {"was_sent": was_sent, "peer_urls": " ".join(peer_urls)}


def _check_discovery(name: str, execution: RecoveryExecution) -> None:
    """Check the peers again before a survivor is wiped. It takes two nodes to show that discovery works."""
    plan = execution.plan
    step = next((step for step in plan.steps if isinstance(step, TalosCompareConfigs)), None)
    if step is None or plan.source is None or ENDPOINT in plan.ignored_checks:
        return
    advice = ""

    def check() -> None:
        nonlocal advice
        peers = read_peers(step, plan, execution.ports, read_configs(step, plan, execution.ports), installed=[name])
        for difference in check_peers(peers, step.lost_addresses):
            if difference.code == ENDPOINT:
                advice = hint("No node was wiped.", difference.before, "Then resume the recovery.")
                raise ConditionNotMet(difference.summary)

    try:
        execution.retry(check, seconds=min(_DISCOVERY_SECONDS, execution.limits.reboot_deadline))
    except MemberTimeout as error:
        error.next_step = advice or error.next_step
        raise


def _is_configured(step: TalosApplyConfig, execution: RecoveryExecution) -> bool:
    for address in dict.fromkeys((step.node, step.maintenance_address)):
        try:
            with open_talos_node(execution, address) as node:
                node.version(deadline=execution.limits.call_deadline)
        except (TlsRefused, MemberUnreachable, MemberTimeout) as error:
            if error.context.get("clock_skew"):  # The dates are checked only if the cluster's CA is the issuer.
                raise
        else:
            return True
    return False


def _send_config(step: TalosConfigStep, execution: RecoveryExecution, *, dry_run: bool) -> None:
    """Raises NodeFault if the machine is not the confirmed one, or if it rejects the configuration."""
    ports = execution.ports
    body = read_planned_config(step, ports)
    fingerprint = talos_access(ports).confirmed_fingerprints.get(step.node, step.fingerprint)
    with closing(talos_access(ports).fleet.open_maintenance(step.maintenance_address, fingerprint=fingerprint)) as api:
        try:
            api.apply_config(body, dry_run=dry_run, deadline=execution.limits.change_deadline)
        except (MemberUnreachable, MemberTimeout):
            raise
        except AccessDenied as error:
            # Talos denies the request between accepting a configuration and replacing its certificate.
            if dry_run:
                raise
            raise ConditionNotMet(f"{step.node}: the machine is leaving maintenance mode") from error
        except EtcdError as error:
            if error.context.get("reason") != "fingerprint":
                advice = hint("Abort this recovery.", edit_config_hint(step.snapshot_id, step.file))
            elif isinstance(step, TalosApplyConfig) and _is_configured(step, execution):
                raise ConditionNotMet(f"{step.node}: the machine has left maintenance mode") from error
            else:
                advice = (
                    "The configuration was not sent. Talos creates a new certificate when it reboots or its time status "
                    "changes, but another machine may also have taken the address. Resume the recovery in a terminal "
                    "to confirm the new fingerprint."
                )
            raise NodeFault(error.message, subject=step.maintenance_address, next_step=advice) from error


def find_changed_fingerprints(pending: Sequence[TalosApplyConfig], ports: RecoveryPorts) -> dict[str, str]:
    """Return the fingerprint of each machine that is in maintenance mode with another certificate than in the plan."""
    changed = {}
    for step in pending:
        with suppress(EtcdError), closing(talos_access(ports).fleet.open_maintenance(step.maintenance_address)) as api:
            fingerprint = api.inspect(deadline=ports.limits.call_deadline).fingerprint
            if fingerprint != step.fingerprint:
                changed[step.node] = fingerprint
    return changed


def _require_booted(name: str, execution: RecoveryExecution) -> tuple[str, ...]:
    """Return the peer URLs of the node's member, or raise `ConditionNotMet` if the node is not ready to run etcd."""
    try:
        talos = inspect_talos_node(execution, name)
    except TlsRefused as error:  # The machine still presents its maintenance certificate.
        raise ConditionNotMet(f"{name}: {error.message}") from error
    if not talos.stage or talos.will_reboot:
        raise ConditionNotMet(f"{name}: the node is in stage {talos.stage or 'unknown'}")
    if talos.launch is None or not (talos.has_data or talos.is_empty):
        raise ConditionNotMet(f"{name}: {talos.etcd_summary}")
    if is_time_synced(talos.time_status.value) is False:
        raise ConditionNotMet(f"{name}: the node's clock is not synchronized")
    plan = execution.plan
    if talos.has_data and plan.method is not RecoveryMethod.REPLACE and not plan.replaces_viable_cluster:
        raise NodeFault(
            "the new machine has etcd data, so it has joined a cluster that is still running",
            subject=name,
            next_step=hint(
                "No node was wiped, and no cluster was bootstrapped. Abort this recovery, and find the running members:",
                ShellCommand(f"talosctl -n {name} etcd members"),
            ),
        )
    _check_installed_node(talos, plan)
    return talos.launch.peer_urls


def _check_installed_node(talos: TalosReport, plan: Plan) -> None:
    """Check what a machine in maintenance mode does not show, while the other nodes still have their data."""
    if plan.source is None:
        return
    installed = EtcdVersion.parse(report_from_talos(talos).etcd_version or "")
    required = EtcdVersion.parse(plan.source.etcd_version or "")
    if installed is not None and required is not None and installed.major_minor < required.major_minor:
        problem = f"the node has etcd {installed}, which cannot use the data of etcd {required}"
    elif any(isinstance(step, TalosBootstrap) and step.node == talos.address for step in plan.steps):
        problem = bootstrap_obstacle(talos, source_bytes=plan.source.plain_size_bytes or 0)
    else:
        problem = join_obstacle(talos, source_bytes=plan.source.plain_size_bytes or 0)
    if problem:
        next_step = hint(problem_advice(problem), "No node was wiped. Fix the node, then resume the recovery.")
        raise NodeFault(problem_summary(problem), subject=talos.address, next_step=next_step)
