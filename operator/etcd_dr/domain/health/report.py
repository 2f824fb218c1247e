"""The result of a health check.

A report has the severity of its worst finding, and its exit status follows the Nagios plugin convention.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from enum import StrEnum

from etcd_dr.domain.cluster import Member, MemberStatus
from etcd_dr.domain.defragmentation import Defragmentation
from etcd_dr.domain.findings import Finding, Severity, worst_severity
from etcd_dr.domain.health.merging import merge_similar_findings
from etcd_dr.domain.members.cluster_view import ClusterView, ListedMember, alarm_kinds, status_of
from etcd_dr.domain.members.observation import Certificate, EndpointObservation, Observation
from etcd_dr.domain.members.quorum import Quorum, QuorumVerdict
from etcd_dr.domain.text import format_count
from etcd_dr.errors import AccessDenied, Failure

LOCAL_ONLY_URL_MESSAGE = "not queried, because the client URL is reachable only from the member's own host"
_MAX_FINDINGS_IN_SUMMARY = 3
_QUORUM_STATUS_CODES = frozenset({"quorum.lost", "quorum.no_tolerance", "quorum.unknown"})
_QUORUM_LABELS = {
    QuorumVerdict.HELD: "has quorum",
    QuorumVerdict.HELD_WITHOUT_TOLERANCE: "has quorum but no fault tolerance",
    QuorumVerdict.LOST_MAY_RETURN: "quorum is lost, possibly only temporarily",
    QuorumVerdict.CANNOT_TELL: "quorum status is unknown",
}


def data_loss_first(findings: Iterable[Finding]) -> tuple[Finding, ...]:
    return tuple(sorted(findings, key=lambda finding: not finding.is_data_loss))


class MemberRole(StrEnum):
    """A member's role in the cluster.

    `VOTER` is a voting member that is not responding. `NOT_STARTED` is a member that was added but never joined.
    `UNLISTED` is an endpoint that does not belong to any member in the member list.
    """

    LEADER = "leader"
    FOLLOWER = "follower"
    LEARNER = "learner"
    VOTER = "voter"
    NOT_STARTED = "not-started"
    UNLISTED = "unlisted"


@dataclass(frozen=True, slots=True)
class MemberHealth:
    """The observed state of one member.

    Unknown values are None. `revision_lag` counts revisions, and `applied_lag` counts Raft entries.
    """

    label: str
    role: MemberRole
    is_reachable: bool
    endpoint: str | None = None
    member_id: int | None = None
    is_configured: bool = True
    peer_urls: tuple[str, ...] = ()
    client_urls: tuple[str, ...] = ()
    failure_code: str = ""
    failure: str = ""
    version: str | None = None
    has_leader: bool | None = None
    serves_quorum_reads: bool | None = None
    revision: int | None = None
    revision_lag: int | None = None
    raft_term: int | None = None
    raft_applied_index: int | None = None
    applied_lag: int | None = None
    db_size_bytes: int | None = None
    db_in_use_bytes: int | None = None
    db_quota_bytes: int | None = None
    round_trip_seconds: float | None = None
    clock_offset_seconds: float | None = None
    clock_resolution_seconds: float | None = None
    certificate_not_after: datetime | None = None
    alarms: tuple[str, ...] = ()

    @property
    def was_queried(self) -> bool:
        """Whether the member was queried or is known to be unstarted.

        If False, its state is unknown and it must not be reported as down.
        """
        return self.endpoint is not None or self.role is MemberRole.NOT_STARTED

    @property
    def is_catching_up(self) -> bool:
        """Whether the member is a learner that has not yet replicated the authentication data.

        This is inferred when a learner rejects credentials that another member has already accepted.
        """
        return self.role is MemberRole.LEARNER and not self.is_reachable and self.failure_code == AccessDenied.code

    @property
    def denies_access(self) -> bool:
        """Whether the member is running, but authentication or the TLS handshake failed."""
        return not self.is_reachable and Failure(self.failure_code, self.failure).is_refusal


def quota_bytes(endpoint: EndpointObservation) -> int | None:
    """Return the member's database quota, or None if it is unknown.

    etcd 3.6 and later report the quota in their status. Older versions report it only as a metric.
    """
    status = endpoint.latest_status
    metrics = endpoint.http.metrics.value
    if status and status.db_quota_bytes:
        return status.db_quota_bytes
    return int(metrics.db_quota_bytes) if metrics and metrics.db_quota_bytes else None


def member_rows(
    observation: Observation, view: ClusterView, last_known: Mapping[str, Member] | None = None
) -> tuple[MemberHealth, ...]:
    """Return a row for each member and each other endpoint. See `ClusterCheck.last_known_members` for `last_known`."""
    newest = max((status for _, status in view.statuses), key=lambda status: status.revision, default=None)
    alarms = alarm_kinds(view)
    listed = {row.member.id for row in view.listed}
    rows = []

    def add_row(row: MemberHealth, member_id: int | None, endpoint: EndpointObservation | None) -> None:
        expires_at = _earliest_certificate_expiry(observation, member_id, endpoint)
        member_alarms = alarms.get(member_id, ()) if member_id in listed else ()
        rows.append(replace(row, certificate_not_after=expires_at, alarms=member_alarms))

    for entry in sorted(view.listed, key=lambda entry: entry.label):
        row = (
            _unreachable_member_row(entry)
            if entry.observation is None
            else _reachable_member_row(entry.observation, entry.member, newest)
        )
        add_row(row, entry.member.id, entry.observation)
    for endpoint, status in view.statuses:
        if status.member_id not in listed:
            member = Member(status.member_id, "", (), (endpoint.endpoint,), status.is_learner)
            add_row(_reachable_member_row(endpoint, member, newest, is_listed=not listed), member.id, endpoint)
    for endpoint in view.foreign:  # The label must be unique, and separate clusters can have the same member IDs.
        member = Member(view.member_id(endpoint), endpoint.endpoint, (), (endpoint.endpoint,))
        add_row(_reachable_member_row(endpoint, member, None, is_listed=False), None, endpoint)
    for endpoint in view.unlisted_unreachable:
        row = _unreachable_row(endpoint.endpoint, MemberRole.UNLISTED, endpoint)
        if known := (last_known or {}).get(endpoint.endpoint):
            row = replace(row, label=known.label, role=MemberRole.LEARNER if known.is_learner else MemberRole.VOTER)
        add_row(row, None, endpoint)
    return tuple(rows)


def _reachable_member_row(
    endpoint: EndpointObservation, member: Member, newest: MemberStatus | None, *, is_listed: bool = True
) -> MemberHealth:
    status = status_of(endpoint)
    clock = endpoint.http.clock.value
    role = MemberRole.LEADER if status.is_leader else MemberRole.FOLLOWER
    if not is_listed or status.is_learner:
        role = MemberRole.LEARNER if is_listed else MemberRole.UNLISTED
    return MemberHealth(
        label=member.label,
        role=role,
        is_reachable=True,
        endpoint=endpoint.endpoint,
        member_id=status.member_id,
        is_configured=endpoint.is_configured,
        peer_urls=member.peer_urls,
        client_urls=member.client_urls,
        version=status.version,
        has_leader=bool(status.leader_id),
        serves_quorum_reads=endpoint.quorum_read.is_known if endpoint.quorum_read.was_attempted else None,
        revision=status.revision or None,  # Revisions start at 1. The Talos API does not report them.
        revision_lag=status.revision_lag(newest) if newest and status.revision else None,
        raft_term=status.raft_term,
        raft_applied_index=status.raft_applied_index,
        applied_lag=max(0, status.raft_index - status.raft_applied_index),
        db_size_bytes=status.db_size_bytes,
        db_in_use_bytes=status.db_in_use_bytes,
        db_quota_bytes=quota_bytes(endpoint),
        round_trip_seconds=endpoint.status.seconds,
        clock_offset_seconds=clock.offset_seconds if clock else None,
        clock_resolution_seconds=clock.resolution_seconds if clock else None,
    )


def _unreachable_member_row(row: ListedMember) -> MemberHealth:
    role = MemberRole.LEARNER if row.member.is_learner else MemberRole.VOTER
    health = _unreachable_row(
        row.label,
        role if row.has_started else MemberRole.NOT_STARTED,
        row.failed_endpoints[0] if row.failed_endpoints else None,
    )
    member = row.member
    if row.is_loopback_only:
        health = replace(health, failure=LOCAL_ONLY_URL_MESSAGE)
    return replace(health, member_id=member.id, peer_urls=member.peer_urls, client_urls=member.client_urls)


def _unreachable_row(label: str, role: MemberRole, attempt: EndpointObservation | None) -> MemberHealth:
    failure = attempt.status.failure if attempt else None
    return MemberHealth(
        label=label,
        role=role,
        is_reachable=False,
        endpoint=attempt.endpoint if attempt else None,
        is_configured=bool(attempt and attempt.is_configured),
        failure_code=failure.code if failure else "",
        failure=failure.message if failure else "",
    )


def _earliest_certificate_expiry(
    observation: Observation, member_id: int | None, endpoint: EndpointObservation | None
) -> datetime | None:
    certificates = [peer.certificate.value for peer in observation.peer_certificates if peer.member_id == member_id]
    if endpoint is not None:
        certificates.append(endpoint.http.certificate.value)
    return min((certificate.not_after for certificate in certificates if certificate is not None), default=None)


@dataclass(frozen=True, slots=True)
class HealthReport:
    """The result of one health check. Findings are sorted by descending severity, then in rule order."""

    cluster: str
    taken_at: datetime
    seconds: float
    cluster_id: int | None
    quorum: Quorum
    members: tuple[MemberHealth, ...]
    findings: tuple[Finding, ...]
    certificates: tuple[Certificate, ...] = ()
    defragmented: tuple[Defragmentation, ...] = ()

    @property
    def severity(self) -> Severity:
        return worst_severity(self.findings)

    @property
    def exit_status(self) -> int:
        return self.severity.exit_status

    @property
    def is_unreachable(self) -> bool:
        return not any(member.is_reachable for member in self.members)

    def by_code(self, code: str) -> tuple[Finding, ...]:
        return tuple(finding for finding in self.findings if finding.code == code)

    @property
    def summary(self) -> str:
        """A one-line summary of the report.

        After data loss, the summary omits a healthy quorum status, which would be misleading because even an empty
        cluster has quorum.
        """
        problems = [
            finding
            for finding in self.findings
            if finding.severity.rank > Severity.INFO.rank and not finding.code.startswith("quorum.")
        ]
        distinct = data_loss_first(merge_similar_findings(problems))
        parts = [finding.headline for finding in distinct[:_MAX_FINDINGS_IN_SUMMARY]]
        losses = sum(finding.is_data_loss for finding in distinct)
        if len(distinct) > _MAX_FINDINGS_IN_SUMMARY:
            parts.append(format_count(len(distinct) - _MAX_FINDINGS_IN_SUMMARY, "more finding"))
        if self.quorum.verdict is not QuorumVerdict.HELD:
            parts.insert(losses, self._quorum_summary)
        elif not losses:
            parts.append(self._quorum_summary)
        return f"{self.severity.upper()} {self.cluster}: {'; '.join(parts)}"

    def status_line(self, causes: Sequence[Finding]) -> str:
        """Return the first line of a screen that lists `causes`, most urgent first.

        The line states the quorum status and the first cause. It only counts the others, which the screen goes on to
        state. As in `summary`, data loss comes first and suppresses a healthy quorum status.
        """
        first = causes[0] if causes else None
        others = causes[1:]
        quorum = self._quorum_summary
        if any(cause.code in _QUORUM_STATUS_CODES for cause in others):
            is_lost = self.quorum.verdict is QuorumVerdict.LOST_MAY_RETURN
            quorum = "quorum is lost" if is_lost else _QUORUM_LABELS[self.quorum.verdict]
        is_held = self.quorum.verdict is QuorumVerdict.HELD
        if first is None or first.code in _QUORUM_STATUS_CODES:
            parts = [quorum]
        elif first.is_data_loss:
            parts = [first.headline] if is_held else [first.headline, quorum]
        else:
            parts = [first.headline, quorum] if is_held else [quorum, first.headline]
        if others:
            parts.append(format_count(len(others), "more problem"))
        return f"{self.severity.upper()} {self.cluster}: {'; '.join(parts)}"

    @property
    def _quorum_summary(self) -> str:
        if self.quorum.verdict is QuorumVerdict.NOT_ASKED:
            return self.quorum.reason
        return f"{_QUORUM_LABELS[self.quorum.verdict]} ({self.quorum.reason})"

    def log_fields(self) -> dict[str, str | int | float | bool | None]:
        reachable = [member for member in self.members if member.is_reachable]
        return {
            "cluster": self.cluster,
            "severity": self.severity.value,
            "quorum": self.quorum.verdict.value,
            "voters": self.quorum.voters,
            "voters_answering": self.quorum.answering,
            "tolerance": self.quorum.tolerance,
            "members": len(self.members),
            "members_answering": len(reachable),
            "revision": max((member.revision for member in reachable if member.revision is not None), default=None),
            "findings": ",".join(
                sorted({finding.code for finding in self.findings if finding.severity is not Severity.INFO})
            ),
            "duration_seconds": round(self.seconds, 3),
        }
