"""The `etcd-dr doctor` report and legacy finding codes.

Existing scripts and saved reports still use the legacy codes, so `doctor --explain` accepts them. The JSON output lists
each affected finding under both its current and legacy codes.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, fields, replace

from etcd_dr.domain.findings import Finding, FindingCode, Severity, worst_severity
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.talos.observation import TalosObservation
from etcd_dr.domain.text import format_count
from etcd_dr.errors import AccessDenied, Failure, MemberTimeout

_SINGLE_MEMBER_CODE = "etcd.single"
_ETCD_PROBES = frozenset({"status", "members", "quorum_read", "alarms", "etcd_log"})
_CONTROL_PLANE_PROBES = _ETCD_PROBES | {
    "etcd_spec",
    "etcd_volume",
    "data_directory",
    "static_pods",
    "manifests",
    "trustd",
    "controllers_log",
}
_PROBES_COVERED_BY_RULES = frozenset({"kubernetes_authority"})


def _superseded_by(replacement: str, legacy: FindingCode) -> FindingCode:
    return replace(legacy, remedy=f"This problem is now reported as {replacement}. {legacy.remedy}")


LEGACY_CODES = (
    _superseded_by(
        "`quorum.lost`",
        FindingCode(
            "etcd.quorum_lost",
            "critical",
            "The API server does not respond, and all etcd requests hang.",
            "Bring the nodes back online with their disks. Restore a snapshot only as a last resort, because a "
            "restore discards all writes after the snapshot.",
        ),
    ),
    _superseded_by(
        "`quorum.no_tolerance`",
        FindingCode(
            "etcd.no_tolerance",
            "warning",
            "The cluster works, but one node is down.",
            "Take a snapshot, then repair or replace the node before you make any other change.",
        ),
    ),
    _superseded_by(
        "`quorum.no_tolerance`",
        FindingCode(
            "etcd.single",
            "info",
            "The cluster has only one control plane node.",
            "The node's disk holds the only copy of the data. Take frequent snapshots and test a restore.",
        ),
    ),
    _superseded_by(
        "`leader.several`",
        FindingCode(
            "etcd.several_leaders",
            "critical",
            "Members report different leaders.",
            "This is normal for a few seconds during an election. If it persists, the members form two separate "
            "clusters, and you must decide which cluster to keep.",
        ),
    ),
    _superseded_by(
        "`leader.none` (or `member.isolated` if other members have a leader)",
        FindingCode(
            "etcd.no_leader",
            "warning",
            "etcd is running, but all writes fail.",
            "Check which members are unreachable, and check the network between the members.",
        ),
    ),
    _superseded_by(
        "`alarm.nospace`, `alarm.corrupt` or `alarm.other`",
        FindingCode(
            "etcd.alarm",
            "critical",
            "Writes are rejected, for example with `etcdserver: mvcc: database space exceeded`.",
            "For NOSPACE, compact, defragment one member at a time, and then disarm the alarm. For CORRUPT, take a "
            "snapshot from a healthy member and replace the corrupt member.",
        ),
    ),
    _superseded_by(
        "`member.applied_lag`",
        FindingCode(
            "etcd.behind",
            "warning",
            "Reads from one member return stale data.",
            "Check the member's disk. etcd-dr does not take snapshots from a lagging member.",
        ),
    ),
    _superseded_by(
        "`db.near_quota` or `db.fragmented`",
        FindingCode(
            "etcd.database_size",
            "info, warning",
            "The database is close to its quota, or consists mostly of free space.",
            "Defragment one member at a time, and identify the source of the writes.",
        ),
    ),
    _superseded_by(
        "`certificate.expired` or `certificate.expiring`",
        FindingCode(
            "talos.certificate",
            "warning, critical",
            "All requests are suddenly rejected.",
            "talosctl certificates are valid for one year. Renew them before they expire, and keep an os:admin "
            "certificate outside the cluster. Certificates issued to pods expire after six hours and cannot be "
            "renewed while etcd is down.",
        ),
    ),
)

_LEGACY_NAMES: Mapping[str, str] = {
    "quorum.lost": "etcd.quorum_lost",
    "quorum.no_tolerance": "etcd.no_tolerance",
    "quorum.even_voters": "etcd.member_count",  # This is also the current code for too many members.
    "leader.several": "etcd.several_leaders",
    "leader.none": "etcd.no_leader",
    "member.isolated": "etcd.no_leader",
    "alarm.nospace": "etcd.alarm",
    "alarm.corrupt": "etcd.alarm",
    "alarm.other": "etcd.alarm",
    "member.applied_lag": "etcd.behind",
    "db.near_quota": "etcd.database_size",
    "db.fragmented": "etcd.database_size",
    "certificate.expired": "talos.certificate",
    "certificate.expiring": "talos.certificate",
}


def legacy_code_for(finding: Finding) -> str | None:
    name = _LEGACY_NAMES.get(finding.code)
    return _SINGLE_MEMBER_CODE if name == "etcd.no_tolerance" and finding.evidence.get("voters") == 1 else name


@dataclass(frozen=True, slots=True)
class FailedProbe:
    """A Talos or Kubernetes API query that failed.

    `host` is empty if the failure is not specific to one node, as with a missing Talos role.
    """

    name: str
    host: str
    failure: Failure

    def __str__(self) -> str:
        return f"{self.name}{f' on {self.host}' if self.host else ''}: {self.failure.message}"

    @property
    def reason(self) -> str:
        """The cause of the failure, without the API call name, so that similar failures can be grouped."""
        if self.failure.needed_role:
            return f"requires the role {self.failure.needed_role}"
        return "the request timed out" if self.failure.code == MemberTimeout.code else self.failure.message


@dataclass(frozen=True, slots=True)
class DoctorReport:
    """The result of inspecting a cluster's nodes, with the most severe findings first."""

    cluster: str
    observation: TalosObservation | HostsObservation
    findings: tuple[Finding, ...]
    seconds: float = 0.0

    @property
    def platform(self) -> str:
        return self.observation.platform if isinstance(self.observation, HostsObservation) else "talos"

    @property
    def severity(self) -> Severity:
        return worst_severity(self.findings)

    @property
    def exit_status(self) -> int:
        return self.severity.exit_status

    @property
    def failed_probes(self) -> tuple[FailedProbe, ...]:
        """The probes that failed on reachable Talos nodes and are not already explained by a finding."""
        if isinstance(self.observation, HostsObservation):
            return ()
        unique = {str(probe): probe for probe in _find_failed_probes(self.observation)}
        return tuple(unique.values())

    @property
    def summary(self) -> str:
        problems = [finding for finding in self.findings if finding.severity.rank > Severity.INFO.rank]
        return self.status_line(problems, noun="finding")

    def status_line(self, causes: Sequence[Finding], *, noun: str = "problem") -> str:
        """Return a line that states the first of `causes` and counts the others."""
        nodes = self.observation.control_planes
        reachable = self.observation.reachable
        text = f"{len(reachable)} of {format_count(len(nodes), 'control plane node')} reachable"
        if causes:
            more = f" (and {format_count(len(causes) - 1, f'more {noun}')})" if len(causes) > 1 else ""
            text = f"{causes[0].headline}{more}; {text}"
        return f"{self.severity.upper()} {self.cluster}: {text}"


def _find_failed_probes(observation: TalosObservation) -> Iterator[FailedProbe]:
    for node in observation.nodes:
        service = node.service("etcd")
        skipped = _PROBES_COVERED_BY_RULES | (_CONTROL_PLANE_PROBES if node.is_worker else frozenset())
        if service is not None and not service.is_healthy:
            skipped |= _ETCD_PROBES  # The findings already explain why etcd is not responding.
        for probe_name in (field.name for field in fields(node) if field.name not in ("address", *skipped)):
            failure = getattr(node, probe_name).failure
            if failure is not None and node.is_reachable:
                is_access_denied = failure.code == AccessDenied.code
                yield FailedProbe(probe_name, "" if is_access_denied else node.host, failure)
    if observation.kubernetes.failure is not None:
        yield FailedProbe("kubernetes", "", observation.kubernetes.failure)
