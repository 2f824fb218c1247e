"""Health rules for clocks and etcd versions."""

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


def clock_offsets(readings: dict[str, ClockReading]) -> dict[str, float]:
    return {node: round(reading.offset_seconds, 1) for node, reading in readings.items()}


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
                observation.commands.finish_upgrade_hint,
            ),
            evidence=versions,
        )
