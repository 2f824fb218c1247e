"""Health rules for clocks, hostnames, swap, software versions and Talos machine state."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass

from etcd_dr.domain.cluster import MemberStatus
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.findings import EvidenceValue, FindingCode, Severity
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.findings import rule
from etcd_dr.domain.health.findings.rule import RuleMatch, comma_separated
from etcd_dr.domain.members.observation import ClockReading, EndpointObservation, confirmed_skew_seconds
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.talos.advice import talosctl
from etcd_dr.domain.talos.node_state import (
    SETTLED_STAGES,
    TalosReport,
    is_time_synced,
    items_or_empty,
    mapping_or_empty,
)
from etcd_dr.domain.talos.observation import TalosObservation
from etcd_dr.domain.text import collapse_whitespace
from etcd_dr.hints import ShellCommand, hint


@rule.cluster(
    FindingCode(
        "clock.skew",
        "warning, critical",
        "A clock is off by at least 1 s (warning) or 30 s (critical), after allowing for measurement error.",
        "Correct the clock that is wrong.",
    )
)
def clock_skew(check: ClusterCheck) -> Iterator[RuleMatch]:
    """Report members whose clocks differ from the local clock.

    If the members' clocks are in sync with each other, attribute the skew to the local clock.
    """
    thresholds = check.thresholds
    readings = [
        (check.view.label_of(endpoint), clock)
        for endpoint in check.observation.endpoints
        if (clock := endpoint.http.clock.value) is not None
    ]
    skewed = [
        (label, clock) for label, clock in readings if clock.min_skew_seconds >= thresholds.clock_skew_warning_seconds
    ]
    is_local_clock_wrong = (
        len(readings) > 1
        and len(skewed) == len(readings)
        and not confirmed_skew_seconds([clock for _, clock in readings])
    )
    if is_local_clock_wrong:
        skewed = [min(skewed, key=lambda pair: pair[1].min_skew_seconds)]

    for label, reading in skewed:
        seconds = abs(reading.offset_seconds)
        is_ahead = reading.offset_seconds > 0
        evidence: dict[str, EvidenceValue] = {
            "offset_seconds": round(reading.offset_seconds, 2),
            "resolution_seconds": round(reading.resolution_seconds, 2),
        }
        severity = (
            Severity.CRITICAL
            if reading.min_skew_seconds >= thresholds.clock_skew_critical_seconds
            else Severity.WARNING
        )
        summary = f"the member's clock is {seconds:.1f} s {'ahead of' if is_ahead else 'behind'} this machine's clock"
        next_step = hint(
            "Compare both clocks with a time server, and correct the clock that is wrong. To check this machine's "
            "clock, run:",
            ShellCommand("timedatectl"),
        )
        if is_local_clock_wrong:
            summary = (
                f"this machine's clock is {seconds:.1f} s {'behind' if is_ahead else 'ahead of'} all members' clocks"
            )
            next_step = hint(
                "Correct this machine's clock, because etcd-dr uses it to calculate snapshot ages and certificate "
                "expiry. Check the time synchronization:",
                ShellCommand("timedatectl"),
            )
            evidence["members"] = comma_separated(label for label, _ in readings)
        yield RuleMatch(summary, next_step, None if is_local_clock_wrong else label, evidence, severity=severity)


@rule.hosts(
    FindingCode(
        "host.clock",
        "warning",
        "Certificates are rejected as not yet valid, and leases expire early.",
        "Configure the same time servers on all nodes.",
        "Each node's clock, compared with this machine's clock. The margin of error is half the round-trip time.",
    )
)
def host_clocks(observation: HostsObservation) -> Iterator[RuleMatch]:
    readings = {node.name: node.clock for node in observation.nodes if node.clock is not None}
    skew_seconds = confirmed_skew_seconds(readings.values())
    if skew_seconds > 1.5:
        yield RuleMatch(
            f"the clock skew between the nodes is at least {skew_seconds:.0f} s",
            hint(
                "Certificates and leases depend on accurate clocks. Configure the same time servers on all nodes, "
                "then check each node:",
                ShellCommand("timedatectl"),
            ),
            evidence=clock_offsets(readings),
        )


@rule.talos(
    FindingCode(
        "node.clock_skew",
        "warning",
        "Certificates are rejected as not yet valid, and leases expire early.",
        "Configure the same time servers on all nodes.",
        "Each node's clock, compared with this machine's clock. The margin of error is half the round-trip time.",
    )
)
def talos_clocks(observation: TalosObservation) -> Iterator[RuleMatch]:
    readings = {node.address: node.clock.value for node in observation.nodes if node.clock.value is not None}
    skew_seconds = confirmed_skew_seconds(readings.values())
    if skew_seconds > 2:
        hosts = [node.host for node in observation.nodes if node.clock.value is not None]
        yield RuleMatch(
            f"the clock skew between the nodes is at least {skew_seconds:.1f} s",
            hint(
                "Configure the same time servers on all nodes (machine.time.servers), and do not set "
                "machine.time.disabled. Nodes that run in containers use the host's clock. Then check the time "
                "status:",
                ShellCommand(f"talosctl -e {hosts[0]} -n {','.join(hosts)} get timestatus"),
            ),
            evidence=clock_offsets(readings),
        )


def clock_offsets(readings: dict[str, ClockReading]) -> dict[str, float]:
    return {node: round(reading.offset_seconds, 1) for node, reading in readings.items()}


@rule.talos_machine(
    FindingCode(
        "node.clock_unsynced",
        "warning",
        "Talos reports `time is not in sync yet`.",
        "Configure a time server that the node can reach. Talos rejects a bootstrap until the clock is synchronized.",
        "The Talos TimeStatuses resource.",
    )
)
def clock_unsynced(_: TalosObservation, node: TalosReport) -> Iterator[RuleMatch]:
    if is_time_synced(node.time_status.value) is False:
        yield RuleMatch(
            "the clock is not synchronized, so Talos would reject a bootstrap",
            hint("Check the node's time servers:", ShellCommand(talosctl(node.host, "time"))),
        )


@rule.host(
    FindingCode(
        "host.swap",
        "info",
        "The kubelet does not start after a reboot.",
        "Disable swap permanently, including in /etc/fstab, unless the kubelet is configured for swap.",
        "The contents of /proc/swaps.",
    )
)
def swap(observation: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    if node.has_swap and observation.has_kubelet:
        yield RuleMatch(
            "swap is enabled",
            hint(
                "A kubelet that is not configured for swap fails at its next restart. Swapping also makes etcd miss "
                "heartbeats. Check the swap configuration:",
                ShellCommand(node.command("swapon --show")),
            ),
        )


@rule.host(
    FindingCode(
        "host.renamed",
        "info",
        "`kubeadm upgrade` or `kubeadm reset` cannot find the etcd member.",
        "Restore the previous hostname, or replace the node's etcd member.",
        "The hostname, compared with the member name.",
    )
)
def host_renamed(observation: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    """Report a node whose hostname no longer matches its etcd member name.

    kubeadm names the member after the node. The member keeps its name and ID if the node is renamed.
    """
    name = node.etcd.settings.get("name", "") if node.etcd is not None else ""
    short_hostname = node.hostname.partition(".")[0]
    if (
        not observation.has_kubelet
        or not name
        or not short_hostname
        or node.name in (name, node.hostname, short_hostname)
    ):
        return
    if name.partition(".")[0] != short_hostname:
        yield RuleMatch(
            f"the hostname {node.hostname} differs from the etcd member name {name}",
            hint(
                "This does not affect etcd. However, `kubeadm upgrade` and `kubeadm reset` look up the member by "
                "node name and will not find it. Check the hostname:",
                ShellCommand(node.command("hostnamectl")),
            ),
        )


@rule.talos_machine(
    FindingCode(
        "node.init",
        "warning",
        "A restore results in an empty cluster.",
        "Talos ignores a restore on machines of type init. Set machine.type to controlplane and reboot the node.",
        "The Talos MachineTypes resource.",
    ),
    FindingCode(
        "node.worker",
        "warning",
        "The node list includes a worker.",
        "Specify only control plane nodes.",
        "The Talos MachineTypes resource.",
    ),
)
def machine_type(_: TalosObservation, node: TalosReport) -> Iterator[RuleMatch]:
    if node.machine_type.value == "init":
        yield RuleMatch(
            "the machine type is init, so Talos would ignore a restore and bootstrap an empty cluster",
            hint(
                "Set machine.type to controlplane:",
                ShellCommand(talosctl(node.host, "edit", "mc", "--mode=staged")),
                "Then reboot the node.",
            ),
            code="node.init",
        )
    elif node.is_worker:
        yield RuleMatch(
            "this node is a worker and does not run etcd",
            "Remove the node from --talos-nodes or talos.nodes. If the node should be a control plane node, its "
            "machine configuration is wrong.",
            code="node.worker",
        )


@rule.talos_machine(
    FindingCode(
        "node.stage",
        "warning",
        "The machine is installing, upgrading, resetting or in maintenance mode.",
        "Wait for the operation to finish. Rebooting immediately after a bootstrap discards the restored data.",
        "The Talos MachineStatuses resource.",
    ),
    FindingCode(
        "node.not_ready",
        "info",
        "The machine is running but not ready.",
        "Check the services that are listed in the unmet conditions.",
        "The unmet conditions in the MachineStatuses resource.",
    ),
)
def machine_stage(_: TalosObservation, node: TalosReport) -> Iterator[RuleMatch]:
    status = mapping_or_empty(node.machine_status.value)
    current_stage = str(status.get("stage", ""))
    unmet = map(mapping_or_empty, items_or_empty(mapping_or_empty(status.get("status")).get("unmetConditions")))
    reasons = comma_separated(
        collapse_whitespace(f"{condition.get('name')}: {condition.get('reason')}") for condition in unmet
    )
    if current_stage and current_stage not in SETTLED_STAGES:
        yield RuleMatch(
            f"the machine is in the {current_stage} stage",
            hint(
                "Wait until the machine is running before you make any changes. Check its status:",
                ShellCommand(talosctl(node.host, "get", "machinestatus")),
            ),
            evidence={"unmet": reasons or None},
            code="node.stage",
        )
    elif reasons:
        next_step = hint("Check the node's services:", ShellCommand(talosctl(node.host, "services")))
        yield RuleMatch(f"the machine is not ready: {reasons}", next_step, code="node.not_ready")


@dataclass(frozen=True, slots=True)
class _DataIntegrityBug:
    affects: Callable[[EtcdVersion], bool]
    severity: Severity
    description: str
    reference: str


_KNOWN_BUGS = (
    _DataIntegrityBug(
        affects=lambda version: EtcdVersion(3, 5, 0) <= version <= EtcdVersion(3, 5, 2),
        severity=Severity.WARNING,
        description="this version can silently lose writes if a member is killed under load",
        reference="etcd#13766, fixed in 3.5.3",
    ),
    _DataIntegrityBug(
        affects=lambda version: EtcdVersion(3, 5, 1) <= version <= EtcdVersion(3, 5, 19),
        severity=Severity.INFO,
        description="a promoted member may still be recorded as a learner and may be demoted during an upgrade to 3.6",
        reference="etcd#19557 affects 3.5.1 to 3.5.19; the wrong record can survive an upgrade, see etcd#20793",
    ),
    _DataIntegrityBug(
        affects=lambda version: version.has_snapshot_reopen_bug,
        severity=Severity.INFO,
        description=(
            "a snapshot taken while the member is receiving a raft snapshot can be corrupt (it contains parts "
            "of two databases, and fails etcd-dr verification)"
        ),
        reference="bbolt reopens the file by path, fixed in bbolt 1.3.12 and 1.4.3",
    ),
)


@rule.member(
    FindingCode(
        "member.version_affected",
        "warning, info",
        "A member runs an etcd version with a known data integrity bug.",
        "Take a snapshot, then upgrade etcd.",
    )
)
def version_affected(_: ClusterCheck, __: EndpointObservation, status: MemberStatus) -> Iterator[RuleMatch]:
    version = EtcdVersion.parse(status.version)
    for bug in _KNOWN_BUGS:
        if version is not None and bug.affects(version):
            yield RuleMatch(
                f"etcd {status.version} has a known bug: {bug.description}",
                hint(
                    "Take a snapshot:",
                    ShellCommand("etcd-dr snapshot save"),
                    f"Then upgrade one member at a time to the latest {version.major}.{version.minor} release "
                    f"({bug.reference}).",
                ),
                evidence={"version": status.version, "reference": bug.reference},
                about=bug.reference,
                severity=bug.severity,
            )


@rule.cluster(
    FindingCode(
        "member.version_mixed",
        "info, warning",
        "Members run different etcd versions. The severity changes to `warning` if the minor versions still differ "
        "after one hour.",
        "Finish the upgrade.",
    )
)
def version_mixed(check: ClusterCheck) -> Iterator[RuleMatch]:
    versions = {check.view.label_of(endpoint): status.version for endpoint, status in check.view.statuses}
    if len(set(versions.values())) < 2:
        return
    since = check.now
    for earlier in reversed(check.history):
        statuses = [endpoint.latest_status for endpoint in earlier.endpoints]
        if len(_minor_versions(status.version for status in statuses if status is not None)) < 2:
            break
        since = earlier.taken_at
    mixed_seconds = (check.now - since).total_seconds()
    is_overdue = len(_minor_versions(versions.values())) > 1 and mixed_seconds >= check.thresholds.version_mix_seconds
    yield RuleMatch(
        f"members run different etcd versions: {comma_separated(sorted(set(versions.values())))}",
        hint(
            "Finish the upgrade. The cluster is limited to the features of the older minor version until all "
            "members run the newer version. Check the member versions:",
            ShellCommand("etcd-dr members"),
        ),
        evidence={**versions, "seen_for_seconds": round(mixed_seconds)},
        severity=Severity.WARNING if is_overdue else Severity.INFO,
    )


def _minor_versions(versions: Iterable[str]) -> set[tuple[str, ...]]:
    return {tuple(version.split(".")[:2]) for version in versions}


@rule.hosts(
    FindingCode(
        "etcd.versions_differ",
        "info",
        "The nodes run different versions of etcd.",
        "Finish the upgrade. The cluster version is the lowest version of any member.",
        "The image tags in the manifests, or the versions that the etcd binaries report.",
    )
)
def host_versions_differ(observation: HostsObservation) -> Iterator[RuleMatch]:
    versions = {
        node.name: node.etcd_version for node in observation.nodes if node.etcd is not None and node.etcd_version
    }
    if len(set(versions.values())) > 1:
        yield RuleMatch(
            f"the nodes are configured with {len(set(versions.values()))} different etcd versions: "
            + comma_separated(f"{name} {version}" for name, version in versions.items()),
            hint(
                "Finish the upgrade before you make any other change. A snapshot can be restored only with the same "
                "or a newer etcd version.",
                hint("Run this command on one node at a time:", ShellCommand("kubeadm upgrade node"))
                if observation.platform == "static-pod"
                else None,
            ),
            evidence=versions,
        )


@rule.talos(
    FindingCode(
        "node.versions_differ",
        "info",
        "Nodes run different Talos versions.",
        "Finish the upgrade before you make any other change.",
        "The Talos version of each node.",
    )
)
def talos_versions_differ(observation: TalosObservation) -> Iterator[RuleMatch]:
    tags = {node.version.value.tag for node in observation.control_planes if node.version.value}
    if len(tags) > 1:
        yield RuleMatch(
            f"the control plane runs {len(tags)} versions of Talos: {comma_separated(sorted(tags))}",
            "Finish the upgrade. A snapshot can be restored only with the same or a newer etcd version.",
        )


@rule.talos_node(
    FindingCode(
        "node.many_addresses",
        "warning",
        "A restore fails with `URL scheme must be http, https, unix, or unixs`.",
        "On Talos releases up to 1.9.6 and 1.10.4, a restore fails if the node advertises more than one address "
        "(siderolabs/talos#11257).",
        "The EtcdSpecs resource and the Talos version.",
    )
)
def many_addresses(_: TalosObservation, node: TalosReport) -> Iterator[RuleMatch]:
    version = node.version.value
    addresses = node.advertised_addresses
    if version is not None and not version.can_restore_with_multiple_addresses and len(addresses) > 1:
        yield RuleMatch(
            f"restores fail on Talos {version.tag} because etcd advertises {len(addresses)} addresses "
            "(siderolabs/talos#11257)",
            "Upgrade to Talos 1.10.5 or later, or restrict cluster.etcd.advertisedSubnets so that it matches only "
            "one address.",
            evidence={"addresses": comma_separated(addresses)},
        )
