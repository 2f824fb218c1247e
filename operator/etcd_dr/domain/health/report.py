"""A health report: its findings, members and limits, as people and monitoring systems read it.

- A finding has a stable `code` (docs/reference/findings.md lists all), says what it saw as evidence, and what to do
  next. Rules find them (domain/health/findings).
- Rows are the listed members, by name, followed by endpoints that belong to none of them. Who is who is worked out
  before (domain/members/cluster_view.py).
- The report's severity is that of its worst finding, and its exit status is what Nagios expects of a check.
- The document is the stable shape of `health -o json` (docs/reference/json-output.md); a fact that is
  not known is null, never left out.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from enum import StrEnum
from typing import Any
from urllib.parse import urlsplit

from etcd_dr.domain.cluster import Member, MemberStatus
from etcd_dr.domain.defragmentation import Defragmentation
from etcd_dr.domain.documents import chosen_document, exact_document
from etcd_dr.domain.findings import Finding, Severity, worst_severity
from etcd_dr.domain.members.cluster_view import ClusterView, ListedMember, alarm_kinds, status_of
from etcd_dr.domain.members.observation import Certificate, EndpointObservation, Observation
from etcd_dr.domain.members.quorum import Quorum, QuorumVerdict
from etcd_dr.domain.text import count, without_host
from etcd_dr.errors import AccessDenied, Failure
from etcd_dr.hints import hint

OUT_OF_REACH = "not queried, because the client URL is reachable only from the member's own host"
_MAX_FINDINGS_IN_SUMMARY = 3
_QUORUM_WORDS = {
    QuorumVerdict.HELD: "has quorum",
    QuorumVerdict.HELD_WITHOUT_TOLERANCE: "has quorum but no fault tolerance",
    QuorumVerdict.LOST_MAY_RETURN: "quorum is lost, possibly only temporarily",
    QuorumVerdict.CANNOT_TELL: "quorum status is unknown",
}


def for_people(findings: Iterable[Finding]) -> tuple[Finding, ...]:
    """Return the findings in order, with a problem that several members share merged into one finding.

    For a failed connection, findings that differ only in the host count as the same. The merged finding shows `HOST` in
    its place.
    """
    alike: dict[tuple[str, ...], list[tuple[Finding, str]]] = {}
    for finding in findings:
        host = _host_of(finding)
        summary, step = _without_own_host(finding, host)
        is_of_node = bool(finding.member and host) and host not in step
        key = (finding.code, summary, step) if is_of_node else (*map(str, finding.identity), finding.summary)
        alike.setdefault(key, []).append((finding, host))
    return tuple(_as_one(found) for found in alike.values())


def _host_of(finding: Finding) -> str:
    """Return the host in a finding's endpoint, or in its ssh destination such as `ssh admin@10.0.0.1`."""
    place = str(finding.evidence.get("place", ""))
    if place.startswith("ssh "):
        return place.removeprefix("ssh ").rpartition("@")[2]
    return urlsplit(str(finding.evidence.get("endpoint", ""))).hostname or ""


def _without_own_host(finding: Finding, host: str) -> tuple[str, str]:
    """Return the summary and the next step. For a failed connection, `HOST` replaces the host in both."""
    if finding.evidence.keys() & {"error_code", "place"}:
        return without_host(finding.summary, host), without_host(finding.next_step, host)
    return finding.summary, finding.next_step


def _as_one(found: Sequence[tuple[Finding, str]]) -> Finding:
    first, host = found[0]
    if len(found) == 1:
        return first
    hosts = ", ".join(dict.fromkeys(host for _, host in found))
    is_same_host = hosts == host
    summary, step = (first.summary, first.next_step) if is_same_host else _without_own_host(first, host)
    if step.count("HOST") > first.next_step.count("HOST"):
        step = hint(step, f"Replace HOST with each of these hosts: {hosts}.")
    keys = dict.fromkeys(key for each, _ in found for key in each.evidence)
    values = {
        key: dict.fromkeys(str(each.evidence[key]) for each, _ in found if each.evidence.get(key)) for key in keys
    }
    return replace(
        first,
        member=", ".join(each.member or "" for each, _ in found),
        summary=summary,
        next_step=step,
        evidence={key: ", ".join(told) for key, told in values.items()},
    )


def data_loss_first(findings: Iterable[Finding]) -> tuple[Finding, ...]:
    """Return the findings with those about data loss first, and otherwise in the same order."""
    return tuple(sorted(findings, key=lambda finding: not finding.is_data_loss))


class MemberRole(StrEnum):
    """`not-started`: added to the list, never joined. `unlisted`: an endpoint that belongs to no listed member."""

    LEADER = "leader"
    FOLLOWER = "follower"
    LEARNER = "learner"
    VOTER = "voter"
    NOT_STARTED = "not-started"
    UNLISTED = "unlisted"


@dataclass(frozen=True, slots=True)
class MemberHealth:
    """What is known of one member. `None` is "not known"; sizes are bytes, lags are raft entries or revisions.

    `role` is `voter` for a listed voter that does not answer. `failure` says why it does not.
    """

    label: str
    role: MemberRole
    answers: bool
    endpoint: str | None = None
    member_id: int | None = None
    is_configured: bool = True
    peer_urls: tuple[str, ...] = ()
    client_urls: tuple[str, ...] = ()
    failure_code: str = ""
    failure: str = ""
    version: str | None = None
    has_leader: bool | None = None
    answers_quorum_read: bool | None = None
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
    def was_asked(self) -> bool:
        """Whether an endpoint leads to it: of a member without one it is not known that it is down."""
        return self.endpoint is not None or self.role is MemberRole.NOT_STARTED

    @property
    def is_catching_up(self) -> bool:
        """Whether it is a learner that has not come as far as the login: others take us, or it would
        not be known as one."""
        return self.role is MemberRole.LEARNER and not self.answers and self.failure_code == AccessDenied.code

    @property
    def refuses_us(self) -> bool:
        """Whether it runs, and a login or a certificate does not fit: it is not down."""
        return not self.answers and Failure(self.failure_code, self.failure).is_refusal


def quota_bytes(endpoint: EndpointObservation) -> int | None:
    """Return the member's database quota: from its status (3.6 and newer), else from its metrics, else None."""
    status = endpoint.latest_status
    metrics = endpoint.http.metrics.value
    if status and status.db_quota_bytes:
        return status.db_quota_bytes
    return int(metrics.db_quota_bytes) if metrics and metrics.db_quota_bytes else None


def member_rows(observation: Observation, view: ClusterView) -> tuple[MemberHealth, ...]:
    """Return one row for each listed member, by name, then those of endpoints that belong to none."""
    newest = max((status for _, status in view.statuses), key=lambda status: status.revision, default=None)
    alarms = alarm_kinds(view)
    listed = {row.member.id for row in view.listed}
    rows: list[tuple[MemberHealth, int | None, EndpointObservation | None]] = [
        (_silent(row) if row.seen is None else _answering(row.seen, row.member, newest), row.member.id, row.seen)
        for row in sorted(view.listed, key=lambda row: row.label)
    ]
    for endpoint, status in view.statuses:
        if status.member_id not in listed:
            member = Member(status.member_id, "", (), (endpoint.endpoint,), status.is_learner)
            rows.append((_answering(endpoint, member, newest, is_listed=not listed), member.id, endpoint))
    for endpoint in view.foreign:
        member = Member(view.member_id(endpoint), "", (), (endpoint.endpoint,))
        rows.append((_answering(endpoint, member, None, is_listed=False), None, endpoint))
    rows += [(_without_answer(e.endpoint, MemberRole.UNLISTED, e), None, e) for e in view.unlisted_silent]
    return tuple(
        replace(
            found,
            certificate_not_after=_expiry(observation, member_id, endpoint),
            alarms=alarms.get(member_id, ()) if member_id in listed else (),
        )
        for found, member_id, endpoint in rows
    )


def _answering(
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
        answers=True,
        endpoint=endpoint.endpoint,
        member_id=status.member_id,
        is_configured=endpoint.is_configured,
        peer_urls=member.peer_urls,
        client_urls=member.client_urls,
        version=status.version,
        has_leader=bool(status.leader_id),
        answers_quorum_read=endpoint.quorum_read.is_known if endpoint.quorum_read.was_asked else None,
        revision=status.revision or None,  # etcd begins at 1; Talos does not show it
        revision_lag=status.revisions_behind(newest) if newest and status.revision else None,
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


def _silent(row: ListedMember) -> MemberHealth:
    role = MemberRole.LEARNER if row.member.is_learner else MemberRole.VOTER
    found = _without_answer(
        row.label, role if row.has_started else MemberRole.NOT_STARTED, row.tried[0] if row.tried else None
    )
    member = row.member
    if row.is_out_of_reach:
        found = replace(found, failure=OUT_OF_REACH)
    return replace(found, member_id=member.id, peer_urls=member.peer_urls, client_urls=member.client_urls)


def _without_answer(label: str, role: MemberRole, tried: EndpointObservation | None) -> MemberHealth:
    failure = tried.status.failure if tried else None
    return MemberHealth(
        label=label,
        role=role,
        answers=False,
        endpoint=tried.endpoint if tried else None,
        is_configured=bool(tried and tried.is_configured),
        failure_code=failure.code if failure else "",
        failure=failure.message if failure else "",
    )


def _expiry(observation: Observation, member_id: int | None, endpoint: EndpointObservation | None) -> datetime | None:
    """Return when the first certificate ends that the member shows, to clients or to peers."""
    shown = [peer.certificate.value for peer in observation.peer_certificates if peer.member_id == member_id]
    if endpoint is not None:
        shown.append(endpoint.http.certificate.value)
    return min((certificate.not_after for certificate in shown if certificate is not None), default=None)


@dataclass(frozen=True, slots=True)
class HealthReport:
    """All that one round says. `findings` go from worst to least, then in the order of the rules."""

    cluster: str
    taken_at: datetime
    seconds: float
    cluster_id: int | None
    quorum: Quorum
    members: tuple[MemberHealth, ...]
    findings: tuple[Finding, ...]
    certificates: tuple[Certificate, ...] = ()
    defragmented: tuple[Defragmentation, ...] = ()
    """The last defragmentation of each member, as the store tells."""

    @property
    def severity(self) -> Severity:
        return worst_severity(self.findings)

    @property
    def exit_status(self) -> int:
        return self.severity.exit_status

    @property
    def is_silent(self) -> bool:
        """Whether not one member answered: whatever asks them next will wait for nothing."""
        return not any(member.answers for member in self.members)

    def by_code(self, code: str) -> tuple[Finding, ...]:
        """Return the findings of one rule."""
        return tuple(f for f in self.findings if f.code == code)

    @property
    def summary(self) -> str:
        """The report in one line, for people, a Nagios plugin's output and a log message.

        Data loss comes first, then a quorum problem, then other findings. A healthy quorum comes last. It is omitted
        after data loss, because an empty cluster has quorum too.
        """
        problems = [
            f for f in self.findings if f.severity.rank > Severity.INFO.rank and not f.code.startswith("quorum.")
        ]
        distinct = data_loss_first(for_people(problems))
        parts = [finding.headline for finding in distinct[:_MAX_FINDINGS_IN_SUMMARY]]
        losses = sum(finding.is_data_loss for finding in distinct)
        if len(distinct) > _MAX_FINDINGS_IN_SUMMARY:
            parts.append(count(len(distinct) - _MAX_FINDINGS_IN_SUMMARY, "more finding"))
        if self.quorum.verdict is not QuorumVerdict.HELD:
            parts.insert(losses, self._quorum_summary)
        elif not losses:
            parts.append(self._quorum_summary)
        return f"{self.severity.upper()} {self.cluster}: {'; '.join(parts)}"

    @property
    def _quorum_summary(self) -> str:
        if self.quorum.verdict is QuorumVerdict.NOT_ASKED:
            return self.quorum.reason
        return f"{_QUORUM_WORDS[self.quorum.verdict]} ({self.quorum.reason})"

    def log_fields(self) -> dict[str, str | int | float | bool | None]:
        """Return the fields of the round's canonical log line."""
        answering = [m for m in self.members if m.answers]
        keys = "quorum=quorum.verdict voters=quorum.voters voters_answering=quorum.answering tolerance=quorum.tolerance"
        return {
            **chosen_document(self, f"cluster severity {keys}"),
            "members": len(self.members),
            "members_answering": len(answering),
            "revision": max((m.revision for m in answering if m.revision is not None), default=None),
            "findings": ",".join(sorted({f.code for f in self.findings if f.severity is not Severity.INFO})),
            "duration_seconds": round(self.seconds, 3),
        }


def health_document(report: HealthReport) -> dict[str, Any]:
    """Return the whole report, ready for JSON or YAML."""
    keys = "cluster cluster_id taken_at duration_seconds=seconds severity exit_status summary quorum members"
    return {
        "version": 1,
        **chosen_document(report, keys),
        "findings": [finding_document(finding) for finding in report.findings],
        "certificates": exact_document(report.certificates),
        "defragmented": exact_document(report.defragmented),
    }


def finding_document(finding: Finding) -> dict[str, Any]:
    evidence = dict(finding.evidence)  # with all the digits that a rule gave it
    return {**chosen_document(finding, "code severity member summary next_step"), "evidence": evidence}
