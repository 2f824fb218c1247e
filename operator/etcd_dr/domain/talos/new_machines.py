"""Plans the setup of new Talos machines, each of which receives the configuration of a lost node.

- A configuration is applied unchanged. If it does not fit the machine, the recovery is blocked.
- A machine that takes a static address with its configuration is planned as the node at that address.
- A configuration is rejected if its host name or a static address belongs to a node that is not lost. When a node
  joins, Talos removes any member with the same host name (services/etcd.go in the Talos source).
- A new machine that already has this cluster's configuration is an ordinary node. The user can therefore edit and apply
  a configuration that does not fit, and then run the same command.
"""

from __future__ import annotations

import shlex
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import permutations
from pathlib import PurePosixPath

from etcd_dr.domain.layout import MACHINE_CONFIG_PATH
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.members.urls import url_host_port
from etcd_dr.domain.recovery.assessment import (
    Assessment,
    MemberAssessment,
    MemberVerdict,
    NodeInspection,
)
from etcd_dr.domain.recovery.candidate import Candidate
from etcd_dr.domain.recovery.planning.step_list import StepList
from etcd_dr.domain.talos.machine_config import MachineConfig, StoredConfig, control_plane_file_host
from etcd_dr.domain.talos.maintenance import (
    MaintenanceMachine,
    find_misfits,
    find_version_misfits,
    predict_address,
    predict_peer_addresses,
)
from etcd_dr.domain.talos.node_state import node_at
from etcd_dr.domain.talos.reports import maintenance_machine, report_from_maintenance, talos_report
from etcd_dr.domain.talos.steps import TalosApplyConfig, TalosCheckConfig, TalosCompareConfigs
from etcd_dr.errors import TlsRefused
from etcd_dr.hints import ShellCommand, combine_problems, hint

NO_STORED_CONFIG_HINT = hint(
    "Snapshots include the machine configurations only if they were taken with the os:admin role. Specify your own "
    "copy with --machine-config FILE. If you have only the secrets bundle, generate a configuration from it, with the "
    "cluster's original endpoint, versions and patches:",
    ShellCommand("talosctl gen config --with-secrets secrets.yaml NAME https://ENDPOINT:6443"),
)


@dataclass(frozen=True, slots=True)
class MachineSetup:
    """A machine in maintenance mode, and the configuration that it receives."""

    node: str
    machine: MaintenanceMachine
    config: StoredConfig | None

    @property
    def old_address(self) -> str:
        """The address of the node that used the configuration, or an empty string if it is unknown."""
        if self.config is None:
            return ""
        addresses = (self.machine.host, *self.config.settings.addresses)
        return next((address for address in addresses if control_plane_file_host(address) == self.config.host), "")

    @property
    def address(self) -> str:
        """The machine's address after it has received the configuration."""
        if self.config is None:
            return self.machine.host
        return predict_address(self.config.settings, self.machine, old_address=self.old_address) or self.machine.host

    @property
    def moves(self) -> bool:
        return self.address != self.machine.host

    @property
    def misfits(self) -> list[str]:
        if self.config is None:
            return []
        return list(find_misfits(self.config.settings, self.machine, old_address=self.old_address))


def pair_machines(assessment: Assessment) -> dict[str, str]:
    """Map the node of each new machine to the lost member that it replaces, or to an empty string."""
    return {node: member.name if member else "" for node, member in _replaced_members(assessment).items()}


def plan_setups(assessment: Assessment) -> list[MachineSetup]:
    replaced = _replaced_members(assessment)
    setups = (_setup(new, replaced[new.node]) for new in assessment.new_machines)
    return [setup for setup in setups if setup is not None]


def plan_moves(assessment: Assessment) -> dict[str, str]:
    """Map the node of each new machine that takes a static address to the node at that address.

    The address must be free, which only the user can confirm for an unreachable member. A machine may also have moved
    already, in an earlier attempt.
    """
    setups = plan_setups(assessment)
    moves = {}
    for setup in setups:
        if setup.moves and not _undeclared_owner(assessment, setup) and not any(_conflicts(assessment, setup, setups)):
            moves[setup.node] = node_at(setup.address)
    for new in assessment.new_machines:
        failure = new.node_state.failure
        if failure is None or failure.code == TlsRefused.code:
            continue
        for member in assessment.members:
            if _is_named_after(new, member) and talos_report(member.report) is not None and member.is_empty:
                moves[new.node] = member.node
    return moves


def with_moves(inspections: Sequence[NodeInspection], moves: Mapping[str, str]) -> tuple[NodeInspection, ...]:
    """Return the inspections as if each machine in `moves` already had its static address."""
    by_node = {inspection.node: inspection for inspection in inspections}
    for source, target in moves.items():
        new = by_node.get(source)
        occupant = by_node.get(target)
        if new is None:
            continue
        if occupant is not None and occupant.node_state.is_known:
            if not new.node_state.is_known:
                by_node[target] = replace(occupant, is_new=True, given_name=by_node.pop(source).given_name)
        elif (machine := maintenance_machine(new.report)) is not None:
            report = report_from_maintenance(target, machine, is_moved=True)
            by_node[target] = replace(
                by_node.pop(source),
                node=target,
                location=f"talos {target}",
                node_state=ProbeResult(report),
                is_new=True,
            )
    return tuple(by_node.values())


def _undeclared_owner(assessment: Assessment, setup: MachineSetup) -> MemberAssessment | None:
    """Return the member or node that may still use the static address."""
    others = (member for member in assessment.members if member.node != setup.node and setup.address in _hosts(member))
    return next((member for member in others if member.verdict is not MemberVerdict.SAID_LOST), None)


def _replaced_members(assessment: Assessment) -> dict[str, MemberAssessment | None]:
    """Choose the lost member that each new machine replaces.

    The name in `--new-node` comes first, then the address, then the host name. The remaining machines take the remaining
    members, preferring a member whose configuration fits and keeps the address.
    """
    lost = [member for member in assessment.members if _is_lost(member)]
    replaced: dict[str, MemberAssessment] = {}
    for is_match in (
        _is_named_after,
        _is_on_same_node,
        _has_same_hostname,
        _keeps_address_with,
        _fits_config_of,
        lambda *_: True,
    ):
        for new in assessment.new_machines:
            if new.node not in replaced and (member := next((m for m in lost if is_match(new, m)), None)):
                replaced[new.node] = member
                lost.remove(member)
    return {new.node: replaced.get(new.node) for new in assessment.new_machines}


def _setup(new: MemberAssessment, replaced: MemberAssessment | None) -> MachineSetup | None:
    machine = maintenance_machine(new.report)
    return MachineSetup(new.node, machine, _find_config(new, machine, replaced)) if machine is not None else None


def _is_lost(member: MemberAssessment) -> bool:
    """Return whether the member's machine is gone. A member in an unknown state requires --assume-lost."""
    is_unreachable = (
        member.verdict in (MemberVerdict.SAID_LOST, MemberVerdict.UNKNOWN) and talos_report(member.report) is None
    )
    return member.id is not None and (is_unreachable or maintenance_machine(member.report) is not None)


def _is_named_after(new: MemberAssessment, member: MemberAssessment) -> bool:
    return new.inspection is not None and new.inspection.given_name == member.name


def _is_on_same_node(new: MemberAssessment, member: MemberAssessment) -> bool:
    return new.node == member.node


def _has_same_hostname(new: MemberAssessment, member: MemberAssessment) -> bool:
    return talos_report(new.report) is not None and new.configured_name == member.name


def _fits_config_of(new: MemberAssessment, member: MemberAssessment) -> bool:
    setup = _setup(new, member)
    return setup is not None and setup.config is not None and not setup.misfits


def _keeps_address_with(new: MemberAssessment, member: MemberAssessment) -> bool:
    setup = _setup(new, member)
    return setup is not None and not setup.moves and _fits_config_of(new, member)


def _hosts(member: MemberAssessment) -> set[str]:
    urls = (*member.peer_urls, *member.client_urls, f"//{member.node}")
    return {url_host_port(url)[0] for url in urls} - {""}


def _find_config(
    new: MemberAssessment, machine: MaintenanceMachine, old: MemberAssessment | None
) -> StoredConfig | None:
    """Return the configuration of the old member or of the new machine, or else one that is not tied to any node."""
    configs = machine.stored_configs
    given_name = new.inspection.given_name if new.inspection is not None else ""
    identities = [(old.name, _hosts(old))] if old is not None else []
    for name, hosts in (*identities, (given_name, _hosts(new))):
        for is_match in (_belongs_to, _is_filed_under):
            if config := next((config for config in configs if is_match(config, name, hosts)), None):
                return config
    if len(configs) == 1 and configs[0].path:
        return configs[0]
    generic = [config for config in configs if config.settings.is_generic]
    return min(generic, key=lambda config: bool(MachineSetup(new.node, machine, config).misfits), default=None)


def _belongs_to(config: StoredConfig, name: str, hosts: set[str]) -> bool:
    is_from_node = bool(config.host) and config.host in map(control_plane_file_host, (*hosts, name))
    has_name = bool(name) and name in (config.member, config.settings.hostname)
    return is_from_node or has_name or bool(config.settings.addresses & hosts)


def _is_filed_under(config: StoredConfig, name: str, hosts: set[str]) -> bool:
    """Recognize `NAME.yaml`, talhelper's `CLUSTER-NAME.yaml`, and the files that `snapshot download` extracts."""
    extracted = config.path.removesuffix(MACHINE_CONFIG_PATH)
    label = PurePosixPath(extracted).name if extracted != config.path else PurePosixPath(config.path).stem
    return any(f"-{label}".endswith(f"-{control_plane_file_host(own)}") for own in (name, *hosts) if own)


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
        "If the machine already has its configuration, specify its current address.",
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
            "Talos would start etcd with that data. If you do not need the data, wipe it. This command requires "
            "Talos 1.11 or later:",
            ShellCommand(f"talosctl wipe disk --insecure --nodes {setup.machine.host} {shlex.join(partitions)}"),
            "On an older Talos, boot the machine once with the kernel argument talos.experimental.wipe=system.",
        )
    config = setup.config
    if config is None:
        if setup.machine.store_problem:
            return setup.machine.store_problem
        if not setup.machine.stored_configs:
            return hint("the store has no machine configuration of this cluster", NO_STORED_CONFIG_HINT)
        return hint(
            f"there is no machine configuration for {setup.node}, because each one has the static host name or "
            "address of another node",
            "Name the machine after the host name or the file of its configuration, with --new-node NAME=ADDRESS.",
            _edit_hint(setup.machine.stored_configs[0]),
        )
    if reasons := [*setup.misfits, *_conflicts(assessment, setup, setups), *_version_misfits(assessment, setup)]:
        return hint(
            f"{config.description} does not fit {setup.machine.host}: {', and '.join(reasons)}", _edit_hint(config)
        )
    if setup.moves and (owner := _undeclared_owner(assessment, setup)) is not None:
        return hint(
            f"{setup.node} would take the static address {setup.address}, which {owner.name} may still use",
            f"If the old machine is permanently lost, add --assume-lost {owner.name}.",
        )
    return ""


def _edit_hint(config: StoredConfig) -> str:
    return edit_config_hint(config.snapshot_id, config.file)


def edit_config_hint(snapshot_id: str, file: str) -> str:
    """Explain how to recover with a changed configuration. `snapshot_id` is empty for a local file."""
    if not snapshot_id:
        return f"Correct {file}, and run the command again."
    return hint(
        "To change the configuration, extract it:",
        ShellCommand(f"etcd-dr snapshot download {snapshot_id} --control-plane-files configs"),
        f"Edit configs/{file}. Then run the restore again with --machine-config configs.",
    )


def _conflicts(assessment: Assessment, setup: MachineSetup, setups: Sequence[MachineSetup]) -> Iterator[str]:
    if setup.config is None:
        return
    users = [
        (member.node or member.name, member.configured_name, _hosts(member))
        for member in assessment.members
        if maintenance_machine(member.report) is None
        and not _is_lost(member)
        and member.verdict is not MemberVerdict.SAID_LOST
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
    if setup.config is None:
        return
    settings = setup.config.settings
    source = "the installer image" if setup.machine.runs_installer and settings.install_image else "the boot image"
    for misfit in find_version_misfits(
        settings,
        setup.machine.release_with(settings),
        talos_version=_talos_version(assessment),
        etcd_version=assessment.etcd_version or "",
    ):
        yield f"{misfit} (check the version of {source})"


def _talos_version(assessment: Assessment) -> str:
    """Return the oldest Talos version on the nodes that have data, or else the version in the newest snapshot."""
    reports = (talos_report(member.report) for member in assessment.members if member.has_data)
    releases = [talos.release for talos in reports if talos is not None and talos.release.numbers]
    if releases:
        return min(releases, key=lambda release: release.numbers or ()).tag
    stored = assessment.stored_control_plane
    return stored.talos_version if stored is not None else ""


def describe_setup(assessment: Assessment, node: str) -> str:
    """Describe how the machine is set up, or return an empty string if it needs no configuration."""
    setup = next((setup for setup in plan_setups(assessment) if setup.node == node), None)
    if setup is None or setup.config is None:
        return ""
    settings = setup.config.settings
    hostname = f", with the host name {settings.hostname}" if settings.hostname else ""
    disk = settings.install_disk or "the disk that the configuration selects"
    address = f", at the address {setup.address} instead of {setup.machine.host}" if setup.moves else ""
    release = setup.machine.release_with(settings).tag or "(version unknown)"
    installation = f", and install Talos {release} on {disk}" if setup.machine.runs_installer else ""
    return f"apply {setup.config.description}{hostname}{address}{installation}"


def add_comparison(plan: StepList, nodes: Sequence[str]) -> None:
    """Add the step that compares the configurations of the nodes that will be members."""
    members = plan.assessment.members
    addresses: dict[str, Sequence[str]] = {}
    for member in members:
        if (talos := talos_report(member.report)) is not None:
            addresses[member.node] = talos.advertised_addresses
    endpoints = {}
    for setup in plan_setups(plan.assessment):
        if setup.config is not None:
            endpoints[setup.node] = setup.config.endpoint_addresses
            addresses[setup.node] = predict_peer_addresses(setup.config.settings, setup.machine, address=setup.address)
    lost = (member for member in members if _is_lost(member) or member.verdict is MemberVerdict.SAID_LOST)
    vacated = {host for member in members for host in _vacated_hosts(member)}
    plan.add(
        TalosCompareConfigs,
        peer_addresses={node: addresses.get(node, ()) for node in nodes},
        lost_addresses=sorted(vacated.union(*map(_hosts, lost))),
        endpoint_addresses={node: endpoints[node] for node in nodes if endpoints.get(node)},
    )


def _vacated_hosts(member: MemberAssessment) -> set[str]:
    """Return the member's registered addresses that its node no longer has. The Kubernetes endpoint may be one."""
    addresses = member.report.addresses if member.report is not None else None
    return set() if addresses is None else {url_host_port(url)[0] for url in member.peer_urls} - addresses


def count_endpoint_references(assessment: Assessment) -> Counter[str]:
    """Return, for each node, the number of other nodes whose Kubernetes endpoint or static endpoints refer to it."""
    own: dict[str, set[str]] = {}
    endpoints: dict[str, Collection[str]] = {}
    for member in assessment.members:
        talos = talos_report(member.report)
        if talos is not None and (sources := talos.peer_sources.value) is not None:
            own[member.node] = {member.node.strip("[]"), *talos.advertised_addresses, *sources.own}
            endpoints[member.node] = sources.endpoint | sources.static
    for setup in plan_setups(assessment):
        if setup.config is not None:
            settings = setup.config.settings
            own[setup.node] = {setup.address, *setup.machine.addresses, *settings.addresses, settings.hostname} - {""}
            # This machine may be unable to resolve a name of the nodes' network.
            endpoint = setup.config.endpoint_addresses or [settings.endpoint_host.partition(".")[0]]
            endpoints[setup.node] = settings.static_endpoints.union(endpoint)
    return Counter(node for node, other in permutations(own, 2) if not own[node].isdisjoint(endpoints[other]))


def add_steps(plan: StepList, step: type[TalosCheckConfig | TalosApplyConfig], nodes: Sequence[str]) -> None:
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
            moves_from=node_at(setup.machine.host) if setup.moves else "",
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
        abandoned -= {setup.address, *setup.machine.addresses}
    return sorted(
        abandoned & {host for setup in setups if setup.config is not None for host in setup.config.endpoint_addresses}
    )


def _warnings(assessment: Assessment) -> Iterator[str]:
    for host in _abandoned_endpoints(assessment):
        yield f"the Kubernetes endpoint {host} is the address of a lost machine, so clients that use it cannot connect"
    configs = (setup.config for setup in plan_setups(assessment) if setup.config is not None)
    for snapshot_id in sorted({config.snapshot_id for config in configs if not config.is_in_newest_snapshot}):
        yield (
            f"a machine configuration comes from the older snapshot {snapshot_id}, so it lacks any later changes, "
            "such as a Kubernetes upgrade or a new encryption key"
        )
    for setup in plan_setups(assessment):
        if setup.config is not None:
            yield from _setup_warnings(setup, setup.config.settings)


def _setup_warnings(setup: MachineSetup, settings: MachineConfig) -> Iterator[str]:
    machine = setup.machine
    if setup.moves and not machine.is_on_network_of(setup.address):
        yield f"{machine.host} takes the address {setup.address} in another subnet, where it may be unreachable"
    if machine.runs_installer and settings.has_disk_expression and not settings.install_disk:
        yield f"cannot evaluate the disk selector for {machine.host}. If it matches no disk, the installation times out"
    installed = machine.release_with(settings)
    if installed.major_minor and machine.release.major_minor and installed.major_minor < machine.release.major_minor:
        yield f"{machine.host} has booted Talos {machine.release.tag}, but would install the older {installed.tag}"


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
