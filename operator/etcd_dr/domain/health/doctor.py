"""The doctor's report: what was found, worst first, and what could not be looked at.

Some findings had codes of their own before the doctor made a health round. Scripts and old reports go on to use those:
they stay explained, and the doctor's JSON has each of these findings under both names.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, fields, replace

from etcd_dr.domain.documents import chosen_document
from etcd_dr.domain.findings import Code, Finding, Severity, worst_severity
from etcd_dr.domain.health.control_plane import HostsObservation, TalosObservation
from etcd_dr.domain.health.report import finding_document
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.nodes.talos import TalosReport
from etcd_dr.domain.text import count
from etcd_dr.errors import AccessDenied, Failure, MemberTimeout

_SINGLE = "etcd.single"
_OF_ETCD = frozenset({"status", "members", "quorum_read", "alarms", "etcd_log"})
_OF_CONTROL_PLANES = _OF_ETCD | {
    "etcd_spec",
    "etcd_volume",
    "data_directory",
    "static_pods",
    "manifests",
    "trustd",
    "controllers_log",
}
_FOUND_BY_RULES = frozenset({"kubernetes_authority"})


def _now(now: str, former: Code) -> Code:
    return replace(former, remedy=f"This problem is now reported as {now}. {former.remedy}")


FORMER = (
    _now(
        "`quorum.lost`",
        Code(
            "etcd.quorum_lost",
            "critical",
            "The API server does not respond, and all etcd requests hang.",
            "Bring the nodes back online with their disks. Restore a snapshot only as a last resort, because a "
            "restore discards all writes after the snapshot.",
        ),
    ),
    _now(
        "`quorum.no_tolerance`",
        Code(
            "etcd.no_tolerance",
            "warning",
            "The cluster works, but one node is down.",
            "Take a snapshot, then repair or replace the node before you make any other change.",
        ),
    ),
    _now(
        "`quorum.no_tolerance`",
        Code(
            "etcd.single",
            "info",
            "The cluster has only one control plane node.",
            "The node's disk holds the only copy of the data. Take frequent snapshots and test a restore.",
        ),
    ),
    _now(
        "`leader.several`",
        Code(
            "etcd.several_leaders",
            "critical",
            "Members report different leaders.",
            "This is normal for a few seconds during an election. If it persists, the members form two separate "
            "clusters, and you must decide which cluster to keep.",
        ),
    ),
    _now(
        "`leader.none` (or `member.isolated` if other members have a leader)",
        Code(
            "etcd.no_leader",
            "warning",
            "etcd is running, but all writes fail.",
            "Check which members are unreachable, and check the network between the members.",
        ),
    ),
    _now(
        "`alarm.nospace`, `alarm.corrupt` or `alarm.other`",
        Code(
            "etcd.alarm",
            "critical",
            "Writes are rejected, for example with `etcdserver: mvcc: database space exceeded`.",
            "For NOSPACE, compact, defragment one member at a time, and then disarm the alarm. For CORRUPT, take a "
            "snapshot from a healthy member and replace the corrupt member.",
        ),
    ),
    _now(
        "`member.applied_lag`",
        Code(
            "etcd.behind",
            "warning",
            "Reads from one member return stale data.",
            "Check the member's disk. etcd-dr does not take snapshots from a lagging member.",
        ),
    ),
    _now(
        "`db.near_quota` or `db.fragmented`",
        Code(
            "etcd.database_size",
            "info, warning",
            "The database is close to its quota, or consists mostly of free space.",
            "Defragment one member at a time, and identify the source of the writes.",
        ),
    ),
    _now(
        "`certificate.expired` or `certificate.expiring`",
        Code(
            "talos.certificate",
            "warning, critical",
            "All requests are suddenly rejected.",
            "talosctl certificates are valid for one year. Renew them before they expire, and keep an os:admin "
            "certificate outside the cluster. Certificates issued to pods expire after six hours and cannot be "
            "renewed while etcd is down.",
        ),
    ),
)

_NAMES: Mapping[str, str] = {
    "quorum.lost": "etcd.quorum_lost",
    "quorum.no_tolerance": "etcd.no_tolerance",
    "quorum.even_voters": "etcd.member_count",  # which is a code of its own, too, for too many members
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


def former_name(finding: Finding) -> str | None:
    """Return the code that the doctor on Talos once had for it, None where it has been the same."""
    name = _NAMES.get(finding.code)
    return _SINGLE if name == "etcd.no_tolerance" and finding.evidence.get("voters") == 1 else name


@dataclass(frozen=True, slots=True)
class Unseen:
    """A question that got no answer. `host` is empty where the reason is our role, which is the same on all nodes."""

    question: str
    host: str
    failure: Failure

    def __str__(self) -> str:
        return f"{self.question}{f' on {self.host}' if self.host else ''}: {self.failure.message}"

    @property
    def reason(self) -> str:
        """The failure without the name of the call, so that questions with the same one can stand in one line."""
        if self.failure.needed_role:
            return f"requires the role {self.failure.needed_role}"
        return "the request timed out" if self.failure.code == MemberTimeout.code else self.failure.message


@dataclass(frozen=True, slots=True)
class DoctorReport:
    """One look at the nodes, with its findings."""

    cluster: str
    observation: TalosObservation | HostsObservation
    findings: tuple[Finding, ...]
    seconds: float = 0.0

    @property
    def platform(self) -> str:
        """`talos`, or what the configuration says: `static-pod`, `systemd`."""
        return self.observation.platform if isinstance(self.observation, HostsObservation) else "talos"

    @property
    def severity(self) -> Severity:
        return worst_severity(self.findings)

    @property
    def exit_status(self) -> int:
        return self.severity.exit_status

    @property
    def not_looked_at(self) -> tuple[Unseen, ...]:
        """The questions that nodes which answer left open, and no finding tells of."""
        if isinstance(self.observation, HostsObservation):
            return ()
        found = {str(unseen): unseen for unseen in _unseen(self.observation)}
        return tuple(found.values())

    @property
    def summary(self) -> str:
        """The report in one line."""
        nodes = self.observation.control_planes
        answering = self.observation.answering
        text = f"{len(answering)} of {count(len(nodes), 'control plane node')} reachable"
        worst = [f for f in self.findings if f.severity.rank > Severity.INFO.rank]
        if worst:
            about = f"{worst[0].member}: " if worst[0].member else ""
            more = f" (and {count(len(worst) - 1, 'more finding')})" if len(worst) > 1 else ""
            text = f"{about}{worst[0].summary}{more}; {text}"
        return f"{self.severity.upper()} {self.cluster}: {text}"


def doctor_document(report: DoctorReport) -> dict[str, object]:
    """Return the whole report as plain values for JSON or YAML (docs/reference/json-output.md)."""
    seen = report.observation
    keys = "cluster platform taken_at=observation.taken_at duration_seconds=seconds severity exit_status summary"
    return {
        "version": 1,
        **chosen_document(report, f"{keys} has_quorum=observation.has_quorum"),
        "nodes": [_host(seen, node) for node in seen.nodes]
        if isinstance(seen, HostsObservation)
        else [_talos_node(node) for node in seen.nodes],
        "findings": [document for finding in report.findings for document in _findings(seen, finding)],
        "not_looked_at": [str(unseen) for unseen in report.not_looked_at],
    }


def _findings(seen: TalosObservation | HostsObservation, finding: Finding) -> Iterator[dict[str, object]]:
    """Yield a finding, and once more under the name that programs may look for."""
    yield finding_document(finding)
    name = former_name(finding) if isinstance(seen, TalosObservation) else None
    if name is not None:
        yield finding_document(finding) | {"code": name, "same_as": finding.code}


def _unseen(seen: TalosObservation) -> Iterator[Unseen]:
    for node in seen.nodes:
        service = node.service("etcd")
        skipped = _FOUND_BY_RULES | (_OF_CONTROL_PLANES if node.is_worker else frozenset())
        if service is not None and not service.is_healthy:
            skipped |= _OF_ETCD  # the findings say why it does not answer
        for question in (each.name for each in fields(node) if each.name not in ("address", *skipped)):
            failure = getattr(node, question).failure
            if failure is not None and node.answers:
                is_ours = failure.code == AccessDenied.code
                yield Unseen(question, "" if is_ours else node.host, failure)
    if seen.kubernetes.failure is not None:
        yield Unseen("kubernetes", "", seen.kubernetes.failure)


def _talos_node(node: TalosReport) -> dict[str, object]:
    return {
        **chosen_document(node, "address answers version=version.value.tag machine_type=machine_type.value"),
        **chosen_document(node.service("etcd"), "etcd=state etcd_healthy=is_healthy"),
        **chosen_document(node.status.value, "member_id is_leader is_learner db_size_bytes"),
        "failure": str(node.version.failure) if node.version.failure and not node.answers else None,
    }


def _host(seen: HostsObservation, node: NodeReport) -> dict[str, object]:
    etcd = node.etcd
    return {
        **chosen_document(node, "name place answers"),
        "hostname": node.hostname or None,
        "etcd_running": node.is_running,
        "etcd_version": node.etcd_version if etcd is not None else None,
        "member_name": etcd.member_name if etcd is not None and etcd.settings else None,
        **chosen_document(seen.member_of(node), "member_id=id"),
        **chosen_document(node, "data_dir=etcd.data_dir db_size_bytes=data.database_bytes"),
        "failure": str(node.failure) if node.failure is not None else None,
    }
