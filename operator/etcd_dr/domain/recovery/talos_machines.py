"""Plans the setup of new Talos machines, each of which receives the stored configuration of a lost node.

- A configuration is applied unchanged. If it does not fit the machine, the recovery is blocked.
- A configuration is rejected if its host name or a static address belongs to a node that is not lost. When a node
  joins, Talos removes any member with the same host name (services/etcd.go in the Talos source).
- A new machine that already has this cluster's configuration is an ordinary node. The user can therefore edit and apply
  a configuration that does not fit, and then run the same command.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.members.urls import url_host_port
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.nodes.talos_config import StoredConfig, companion_host
from etcd_dr.domain.nodes.talos_maintenance import MaintenanceMachine, find_misfits, predict_etcd_version
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict, UserDeclaration
from etcd_dr.domain.recovery.candidate import Candidate
from etcd_dr.domain.recovery.step_list import StepList
from etcd_dr.errors import Failure, NodeFault, TlsRefused
from etcd_dr.hints import ShellCommand, combine_problems, hint

NO_STORED_CONFIG_HINT = hint(
    "Snapshots include the machine configurations only if they were taken with the os:admin role. Apply your own copy "
    "of the control-plane configuration to each new machine:",
    ShellCommand("talosctl apply-config --insecure --nodes ADDRESS --file controlplane.yaml"),
    "Then run the command again with --talosconfig FILE.",
)


@dataclass(frozen=True, slots=True)
class MachineSetup:
    """A machine in maintenance mode, and the configuration that it receives."""

    node: str
    machine: MaintenanceMachine
    config: StoredConfig | None

    @property
    def misfits(self) -> list[str]:
        if self.config is None:
            return []
        is_at_old_address = self.config.host == companion_host(self.node)
        return list(find_misfits(self.config.settings, self.machine, is_at_old_address=is_at_old_address))


def skip_if_declared_lost(row: MemberAssessment, declarations: Mapping[str, UserDeclaration]) -> MemberAssessment:
    """Treat a machine in maintenance mode as unreachable if the user declared it lost and did not specify it as new."""
    declaration = declarations.get(row.name) or declarations.get(row.node)
    if row.maintenance is None or row.inspection is None or row.inspection.is_new:
        return row
    if declaration is not UserDeclaration.LOST:
        return row
    state: ProbeResult[NodeReport] = ProbeResult.failed(Failure(NodeFault.code, "the machine is in maintenance mode"))
    return replace(row, node_state=state, inspection=replace(row.inspection, node_state=state))


def pair_machines(assessment: Assessment) -> dict[str, str]:
    """Map the node of each new machine to the lost member that it replaces, or to an empty string."""
    return {node: member.name if member else "" for node, member in _replaced_members(assessment).items()}


def plan_setups(assessment: Assessment) -> list[MachineSetup]:
    replaced = _replaced_members(assessment)
    setups = (_setup(new, replaced[new.node]) for new in assessment.new_machines)
    return [setup for setup in setups if setup is not None]


def _replaced_members(assessment: Assessment) -> dict[str, MemberAssessment | None]:
    """Choose the lost member that each new machine replaces.

    The name in `--new-node` comes first, then the address, then the host name. The remaining machines take the remaining
    members, preferring a member whose configuration fits.
    """
    lost = [member for member in assessment.members if _is_lost(member)]
    replaced: dict[str, MemberAssessment] = {}
    for is_match in (_is_named_after, _is_on_same_node, _has_same_hostname, _fits_config_of, lambda *_: True):
        for new in assessment.new_machines:
            if new.node not in replaced and (member := next((m for m in lost if is_match(new, m)), None)):
                replaced[new.node] = member
                lost.remove(member)
    return {new.node: replaced.get(new.node) for new in assessment.new_machines}


def _setup(new: MemberAssessment, replaced: MemberAssessment | None) -> MachineSetup | None:
    machine = new.maintenance
    return MachineSetup(new.node, machine, _find_config(machine, replaced)) if machine is not None else None


def _is_lost(member: MemberAssessment) -> bool:
    """Return whether the member's machine is gone. A member in an unknown state requires --assume-lost."""
    is_unreachable = member.verdict in (MemberVerdict.SAID_LOST, MemberVerdict.UNKNOWN) and member.talos is None
    return member.id is not None and (is_unreachable or member.maintenance is not None)


def _is_named_after(new: MemberAssessment, member: MemberAssessment) -> bool:
    return new.inspection is not None and new.inspection.given_name == member.name


def _is_on_same_node(new: MemberAssessment, member: MemberAssessment) -> bool:
    return new.node == member.node


def _has_same_hostname(new: MemberAssessment, member: MemberAssessment) -> bool:
    return new.talos is not None and new.configured_name == member.name


def _fits_config_of(new: MemberAssessment, member: MemberAssessment) -> bool:
    setup = _setup(new, member)
    return setup is not None and setup.config is not None and not setup.misfits


def _hosts(member: MemberAssessment) -> set[str]:
    urls = (*member.peer_urls, *member.client_urls, f"//{member.node}")
    return {url_host_port(url)[0] for url in urls} - {""}


def _find_config(machine: MaintenanceMachine, member: MemberAssessment | None) -> StoredConfig | None:
    """Return the newest configuration of the member, or else one that is not tied to any node."""
    if member is not None:
        hosts = _hosts(member)
        for config in machine.stored_configs:
            settings = config.settings
            is_from_node = config.host in map(companion_host, (*hosts, member.name))
            if is_from_node or settings.hostname == member.name or settings.addresses & hosts:
                return config
    return next((config for config in machine.stored_configs if config.settings.is_generic), None)


def find_obstacle(assessment: Assessment) -> str:
    """Return the reason why the new machines cannot be set up, or an empty string."""
    setups = plan_setups(assessment)
    obstacles = [_access_obstacle(new) or _name_obstacle(assessment, new) for new in assessment.new_machines]
    obstacles += [_setup_obstacle(assessment, setup, setups) for setup in setups]
    return combine_problems(obstacles)


def _access_obstacle(new: MemberAssessment) -> str:
    failure = new.node_state.failure
    if failure is None:
        return ""
    if failure.code == TlsRefused.code:
        return hint(
            f"{new.node} is not in maintenance mode, and may be configured for another cluster: {failure.message}",
            "Check the address. etcd-dr does not reset a machine that has a configuration.",
        )
    return hint(
        f"cannot inspect the new machine {new.node}: {failure.message}",
        "Boot the machine into Talos maintenance mode, and check that port 50000 is reachable from this machine.",
    )


def _name_obstacle(assessment: Assessment, new: MemberAssessment) -> str:
    for member in assessment.members:
        if _is_named_after(new, member) and member is not new and not _is_lost(member):
            return hint(
                f"{new.node} cannot replace {member.name}, because the node of {member.name} still responds",
                "Correct the name in --new-node, or shut down the old machine.",
            )
    return ""


def _setup_obstacle(assessment: Assessment, setup: MachineSetup, setups: Sequence[MachineSetup]) -> str:
    if partitions := setup.machine.old_data_partitions:
        return hint(
            f"{setup.node} is not blank: /dev/{partitions[0]} may contain the etcd data of an earlier installation",
            "Talos would start etcd with that data. If you do not need the data, wipe it:",
            ShellCommand(f"talosctl wipe disk --insecure --nodes {setup.machine.host} {shlex.join(partitions)}"),
        )
    config = setup.config
    if config is None:
        if setup.machine.store_problem:
            return setup.machine.store_problem
        if not setup.machine.stored_configs:
            return hint("the store has no machine configuration of this cluster", NO_STORED_CONFIG_HINT)
        return hint(
            f"the store has no machine configuration for {setup.node}, because each one has the static host name or "
            "address of another node",
            _manual_setup_hint(setup, setup.machine.stored_configs[0]),
        )
    reasons = [*setup.misfits, *_conflicts(assessment, setup, setups), *_version_misfits(assessment, setup)]
    if not reasons:
        return ""
    return hint(
        f"the stored configuration of {config.host} does not fit {setup.node}: {', and '.join(reasons)}",
        _manual_setup_hint(setup, config),
    )


def _manual_setup_hint(setup: MachineSetup, config: StoredConfig) -> str:
    return hint(
        "To use this machine, extract the configuration:",
        ShellCommand(f"etcd-dr snapshot download {config.snapshot_id} --control-plane-files companions"),
        "Edit the file and apply it. Then run this command again:",
        ShellCommand(
            f"talosctl apply-config --insecure --nodes {setup.machine.host} "
            f"--cert-fingerprint {setup.machine.fingerprint} --file companions/{config.file}"
        ),
    )


def _conflicts(assessment: Assessment, setup: MachineSetup, setups: Sequence[MachineSetup]) -> Iterator[str]:
    if setup.config is None:
        return
    users = [
        (member.node or member.name, member.configured_name, _hosts(member))
        for member in assessment.members
        if member.maintenance is None and not _is_lost(member)
    ]
    users += [
        (other.node, other.config.settings.hostname, {other.machine.host, *other.config.settings.addresses})
        for other in setups
        if other is not setup and other.config is not None
    ]
    settings = setup.config.settings
    for node, hostname, addresses in users:
        if settings.hostname and settings.hostname == hostname:
            yield f"its host name {hostname} also belongs to {node}"
        if shared := sorted(settings.addresses & addresses):
            yield f"its address {', '.join(shared)} also belongs to {node}"


def _version_misfits(assessment: Assessment, setup: MachineSetup) -> Iterator[str]:
    current = EtcdVersion.parse(assessment.etcd_version or "")
    predicted = predict_etcd_version(setup.config.settings, setup.machine) if setup.config is not None else None
    if current is not None and predicted is not None and predicted.minor - current.minor not in (0, 1):
        yield (
            f"the machine would run etcd {predicted.major}.{predicted.minor}, but the cluster's data is from etcd "
            f"{current.major}.{current.minor} (check the Talos version in machine.install.image)"
        )


def describe_setup(assessment: Assessment, node: str) -> str:
    """Describe how the machine is set up, or return an empty string if it needs no configuration."""
    setup = next((setup for setup in plan_setups(assessment) if setup.node == node), None)
    if setup is None or setup.config is None:
        return ""
    settings = setup.config.settings
    hostname = f", with the host name {settings.hostname}" if settings.hostname else ""
    disk = settings.install_disk or "the disk that the configuration selects"
    installation = f", and install Talos on {disk}" if setup.machine.runs_installer else ""
    return (
        f"apply the machine configuration of {setup.config.host} from snapshot {setup.config.snapshot_id}{hostname}"
        f"{installation}"
    )


def add_steps(
    plan: StepList, step: type[steps.TalosCheckConfig | steps.TalosApplyConfig], nodes: Sequence[str]
) -> None:
    """Add a phase with one step for each of the nodes that is in maintenance mode."""
    setups = [setup for setup in plan_setups(plan.assessment) if setup.node in nodes]
    if setups:
        plan.start_phase()
    for setup in setups:
        if setup.config is None:
            raise AssertionError(f"internal error: no machine configuration was chosen for {setup.node}")
        plan.add(
            step,
            node=setup.node,
            fingerprint=setup.machine.fingerprint,
            snapshot_id=setup.config.snapshot_id,
            file=setup.config.file,
            digest=setup.config.digest,
        )


def with_warnings(candidate: Candidate, assessment: Assessment) -> Candidate:
    """Add the warnings about the stored configurations to a candidate that applies them."""
    affected = {effect.node for effect in candidate.effects}
    is_affected = any(new.node in affected for new in assessment.new_machines)
    if not is_affected or not (warnings := list(_warnings(assessment))):
        return candidate
    return candidate.model_copy(
        update={"warnings": (*warnings, *candidate.warnings), "reasons": (*warnings, *candidate.reasons)}
    )


def _abandoned_endpoints(assessment: Assessment) -> list[str]:
    setups = plan_setups(assessment)
    abandoned = {host for member in assessment.members if _is_lost(member) for host in _hosts(member)}
    for setup in setups:
        abandoned -= {setup.machine.host, *setup.machine.addresses}
    return sorted(abandoned & {setup.config.settings.endpoint_host for setup in setups if setup.config is not None})


def _warnings(assessment: Assessment) -> Iterator[str]:
    for host in _abandoned_endpoints(assessment):
        yield f"the Kubernetes endpoint {host} is the address of a lost machine, so clients that use it cannot connect"
    configs = (setup.config for setup in plan_setups(assessment) if setup.config is not None)
    for snapshot_id in sorted({config.snapshot_id for config in configs if not config.is_in_newest_snapshot}):
        yield (
            f"a machine configuration comes from the older snapshot {snapshot_id}, so it lacks any later changes, "
            "such as a Kubernetes upgrade or a new encryption key"
        )


def follow_up_tasks(assessment: Assessment) -> Iterator[str]:
    """Yield the manual tasks after a recovery that has set up the new machines."""
    for host in _abandoned_endpoints(assessment):
        yield (
            f"Route the Kubernetes endpoint {host} to a control-plane node, or change the endpoint in the machine "
            "configuration of every node. Changing it invalidates the existing service account tokens."
        )
    hostnames = {new.configured_name for new in assessment.new_machines}
    hostnames |= {setup.config.settings.hostname for setup in plan_setups(assessment) if setup.config is not None}
    if old_names := [name for name in pair_machines(assessment).values() if name and name not in hostnames]:
        yield hint(
            "Delete the Node objects of the lost machines. Keep a Node if a new machine uses its name:",
            ShellCommand("kubectl get nodes -o wide"),
            ShellCommand(f"kubectl delete node {shlex.join(old_names)}"),
        )
    at_old_address = {new.name for new in assessment.new_machines}
    if gone := [name for name in pair_machines(assessment).values() if name and name not in at_old_address]:
        yield (
            f"If a lost machine ({', '.join(gone)}) becomes available again, erase its system disk before you connect "
            "it to the network. It could otherwise join the cluster with outdated data, or displace the member that "
            "has its host name."
        )
    if moved := [new.node for new in assessment.new_machines if new.id is None]:
        yield (
            f"Add the new addresses ({', '.join(moved)}) to your talosconfig, the etcd-dr configuration, and any load "
            "balancer or DNS record for the Kubernetes API, and remove those of the lost machines."
        )
    yield hint(
        "If you no longer have a talosconfig, create one from a stored machine configuration:",
        ShellCommand("etcd-dr docs renew-a-talosconfig"),
    )
