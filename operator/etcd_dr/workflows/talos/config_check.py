"""The step that checks the configurations of the Talos nodes before a recovery changes any of them."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from contextlib import closing
from dataclasses import replace
from functools import partial

from etcd_dr.concurrency import run_all
from etcd_dr.domain.nodes.environment import EnvironmentDifference
from etcd_dr.domain.recovery.checks.blockers import check_environment
from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFile
from etcd_dr.domain.talos.config_comparison import ExpectedSecrets, check_firewalls, compare_secrets
from etcd_dr.domain.talos.machine_config import MachineConfig, parse_machine_config
from etcd_dr.domain.talos.new_machines import edit_config_hint
from etcd_dr.domain.talos.peers import TalosPeer, check_peers
from etcd_dr.domain.talos.steps import TalosAwaitMembers, TalosCompareConfigs, config_steps
from etcd_dr.domain.talos.versions import compare_with_survivors
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.recovery.check_results import CheckResults
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution, RecoveryPorts
from etcd_dr.workflows.recovery.steps.source_data import source_file
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.control_plane_data import ControlPlaneData, read_control_plane_data
from etcd_dr.workflows.snapshots.key_files import try_key_file
from etcd_dr.workflows.talos.access import talos_access
from etcd_dr.workflows.talos.config_files import read_planned_config
from etcd_dr.workflows.talos.machine_configs import read_expected_secrets, read_node_config, read_peer_sources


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
            files = (ControlPlaneFile(node, 0o600, body) for node, body in configs.items())
            trials = [try_key_file(file, data.samples, key_files.read, is_in_use=True) for file in files]
    peers = read_peers(step, plan, ports, configs)
    return [
        *compare_secrets(configs, expected, trials=trials),
        *check_firewalls(configs, step.peer_addresses),
        *check_peers(peers, step.lost_addresses),
        *_compare_versions(plan, {peer.node: peer.config for peer in peers}),
    ]


def joining_nodes(plan: Plan) -> set[str]:
    return {node for step in plan.steps if isinstance(step, TalosAwaitMembers) for node in step.nodes}


def read_peers(
    step: TalosCompareConfigs,
    plan: Plan,
    ports: RecoveryPorts,
    configs: Mapping[str, bytes],
    *,
    installed: Collection[str] = (),
) -> list[TalosPeer]:
    """Describe how the future members can find each other. Of the new machines, only those in `installed` are queried."""
    blank = {setup.node for setup in config_steps(plan.steps)} - set(installed)

    def read(name: str) -> TalosPeer:
        config = parse_machine_config(configs[name])
        addresses = config.addresses | {name.strip("[]"), *step.peer_addresses[name]}
        must_join = name in joining_nodes(plan)
        if name in blank:
            return TalosPeer(name, config, addresses, frozenset(step.endpoint_addresses.get(name, ())), must_join)
        with closing(talos_access(ports).fleet.open(name)) as node:
            sources = read_peer_sources(node, ports.limits.call_deadline)
        if not must_join:  # On a joining node, an additional address may be a virtual IP that moves away.
            addresses |= sources.own
        return TalosPeer(name, config, addresses, sources.endpoint, must_join, sources.discovered_nodes)

    return list(run_all(read, list(step.peer_addresses)))


def _compare_versions(plan: Plan, configs: Mapping[str, MachineConfig]) -> Iterator[EnvironmentDifference]:
    if plan.facts.snapshot_id:
        return  # Every node is compared with the restore point instead.
    survivors = [config.kubernetes_versions for node, config in configs.items() if node not in plan.new_machines]
    hints = {setup.node: edit_config_hint(setup.snapshot_id, setup.file) for setup in config_steps(plan.steps)}
    for node, config in configs.items():
        if node in plan.new_machines:
            edit_hint = hints.get(node) or hint(ShellCommand(f"talosctl edit machineconfig --nodes {node}"))
            yield from compare_with_survivors(node, config.kubernetes_versions, survivors, edit_hint=edit_hint)


def read_configs(step: TalosCompareConfigs, plan: Plan, ports: RecoveryPorts) -> dict[str, bytes]:
    """Return the configurations of the existing nodes, followed by those for new machines.

    If there are no new machines, the user's files are included, so that a dry run tests them before a disaster.
    """
    planned = {setup.node: read_planned_config(setup, ports) for setup in config_steps(plan.steps)}
    nodes = [node for node in step.peer_addresses if node not in planned]
    read = partial(read_node_config, talos_access(ports).fleet, deadline=ports.limits.call_deadline)
    return {
        **dict(zip(nodes, run_all(read, nodes), strict=True)),
        **(planned or talos_access(ports).read_config_files()),
    }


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
