"""The step that checks the secrets and the firewalls of the Talos nodes before a recovery changes any of them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import partial

from etcd_dr.concurrency import run_all
from etcd_dr.domain.nodes.environment import EnvironmentDifference
from etcd_dr.domain.recovery.journal import StepFacts
from etcd_dr.domain.recovery.node_checks import check_environment
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.steps import TalosCompareConfigs
from etcd_dr.domain.snapshots.companions import CompanionFile
from etcd_dr.domain.snapshots.talos_comparison import ExpectedSecrets, check_firewalls, compare_secrets
from etcd_dr.workflows.nodes.talos_configs import read_expected_secrets, read_node_config
from etcd_dr.workflows.recovery.check_results import CheckResults
from etcd_dr.workflows.recovery.execution import RecoveryExecution, RecoveryPorts
from etcd_dr.workflows.recovery.source_data import source_file
from etcd_dr.workflows.recovery.talos_config_files import read_planned_config
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.control_plane_data import ControlPlaneData, read_control_plane_data
from etcd_dr.workflows.snapshots.key_files import try_key_file


def compare_configs(step: TalosCompareConfigs, execution: RecoveryExecution) -> StepFacts:
    return check_configs(step, execution, CheckResults(raises=True))


def check_configs(step: TalosCompareConfigs, execution: RecoveryExecution, checks: CheckResults) -> StepFacts:
    plan = execution.plan
    data = read_control_plane_data(source_file(execution), execution.context) if plan.source is not None else None
    differences = find_config_differences(step, plan, execution.ports, data)
    checks.add(*(check for check in check_environment(plan, differences) if check not in checks.findings))
    return {
        "sampled_secrets": len(data.samples) if data is not None else 0,
        "differences": ", ".join(dict.fromkeys(difference.code for difference in differences)),
    }


def find_config_differences(
    step: TalosCompareConfigs, plan: Plan, ports: RecoveryPorts, data: ControlPlaneData | None = None
) -> list[EnvironmentDifference]:
    """Compare the configurations, and test them on `data` if it is available. Raises an error if one is unreadable."""
    configs = read_configs(step, plan, ports)
    expected = _expected_secrets(plan, ports, configs)
    trials = []
    if data is not None:
        expected = replace(expected, facts=data.facts)
        if data.samples and (key_files := ports.tools.key_files) is not None:
            files = (CompanionFile(node, 0o600, body) for node, body in configs.items())
            trials = [try_key_file(file, data.samples, key_files.read, is_in_use=True) for file in files]
    return [*compare_secrets(configs, expected, trials=trials), *check_firewalls(configs, step.peer_addresses)]


def read_configs(step: TalosCompareConfigs, plan: Plan, ports: RecoveryPorts) -> dict[str, bytes]:
    """Return the configurations of the existing nodes, followed by those for new machines.

    If there are no new machines, the user's files are included, so that a dry run tests them before a disaster.
    """
    planned = {setup.node: read_planned_config(setup, ports) for setup in plan.config_steps}
    nodes = [node for node in step.peer_addresses if node not in planned]
    read = partial(read_node_config, ports.require_talos(), deadline=ports.limits.call_deadline)
    return {**dict(zip(nodes, run_all(read, nodes), strict=True)), **(planned or ports.read_config_files())}


def _expected_secrets(plan: Plan, ports: RecoveryPorts, configs: Mapping[str, bytes]) -> ExpectedSecrets:
    if not plan.facts.snapshot_id:
        # The data comes from the members. In a replacement, the first node is one that serves it.
        return ExpectedSecrets(config=next(iter(configs.values())) if plan.source is None else b"")
    archive = ports.tools.archive
    snapshots = read_catalog(archive).with_trusted(plan.trusted_unsigned).around(plan.facts.snapshot_id).snapshots
    for snapshot in snapshots:
        if snapshot.summary.id == plan.facts.snapshot_id:
            return read_expected_secrets(snapshot, snapshots, archive, decoder=lambda: ports.tools.decoder)
    return ExpectedSecrets()  # The snapshot was deleted after its download.
