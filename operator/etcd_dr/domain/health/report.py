"""A health report: its findings, members and limits, as people and monitoring systems read it.

- A finding has a stable `code` (docs/reference/findings.md lists all), says what it saw as evidence, and what to do
  next. Rules find them (domain/health/findings).
- Rows are the listed members, by name, followed by endpoints that belong to none of them. Who is who is worked out
  before (domain/health/cluster_view.py).
- The report's severity is that of its worst finding, and its exit status is what Nagios expects of a check.
- The document is the stable shape of `health -o json` (docs/reference/json-output.md); a fact that is
  not known is null, never left out.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from datetime import datetime
from enum import StrEnum
from typing import Any, Self
from urllib.parse import urlsplit

from etcd_dr.domain.cluster import Member, MemberStatus
from etcd_dr.domain.documents import chosen_document, exact_document
from etcd_dr.domain.health.cluster_view import ClusterView, ListedMember, alarm_kinds, status_of
from etcd_dr.domain.health.observation import Certificate, EndpointObservation, Observation
from etcd_dr.domain.health.quorum import Quorum, QuorumVerdict
from etcd_dr.domain.text import count, without_host
from etcd_dr.domain.upkeep.record import Defragmentation
from etcd_dr.errors import AccessDenied, ConfigError, Failure
from etcd_dr.hints import hint

OUT_OF_REACH = "not queried, because the client URL is reachable only from the member's own host"
_RECLAIMABLE_QUOTA_SHARE = 0.1
_DATA_LOSS_CODES = frozenset({"data.older_than_snapshot", "data.mass_deletion"})
_MAX_FINDINGS_IN_SUMMARY = 3
_QUORUM_WORDS = {
    QuorumVerdict.HELD: "has quorum",
    QuorumVerdict.HELD_WITHOUT_TOLERANCE: "has quorum but no fault tolerance",
    QuorumVerdict.LOST_MAY_RETURN: "quorum is lost, possibly only temporarily",
    QuorumVerdict.CANNOT_TELL: "quorum status is unknown",
}
EvidenceValue = str | int | float | bool | None


class Severity(StrEnum):
    """How bad it is. `info` is worth reading and no reason to act; `unknown`: it could not be found out."""

    OK = "ok"
    INFO = "info"
    WARNING = "warning"
    UNKNOWN = "unknown"
    CRITICAL = "critical"

    @property
    def rank(self) -> int:
        """Its place from best (0) to worst; critical is worse than unknown, unknown worse than a warning."""
        return list(Severity).index(self)

    @property
    def exit_status(self) -> int:
        """What a Nagios plugin would end with: 0 ok (info too), 1 warning, 2 critical, 3 unknown."""
        return _NAGIOS[self]


_NAGIOS = {Severity.OK: 0, Severity.INFO: 0, Severity.WARNING: 1, Severity.CRITICAL: 2, Severity.UNKNOWN: 3}


@dataclass(frozen=True, slots=True)
class Code:
    """What users read about a code: docs/reference/findings.md is made from it, and `doctor --explain` prints it.

    `severity` names all that it may have, the usual one first. `symptom` is what people see, `remedy` what to do and
    why, `checked` which question finds it. `may_pass`: a second look some seconds later often tells more, or finds it
    gone.
    """

    name: str
    severity: str
    symptom: str
    remedy: str
    checked: str = "The members' responses to `etcd-dr health`."
    may_pass: bool = False

    @property
    def severities(self) -> tuple[Severity, ...]:
        return tuple(map(Severity, self.severity.split(", ")))


@dataclass(frozen=True, slots=True)
class Finding:
    """One thing that a rule found. `member` is the member's label or an endpoint; None: the cluster as a whole.

    `summary` is lowercase without a full stop; `next_step` is full sentences with a command that can be pasted.
    `about` tells findings of one code and member apart: the peer, the certificate's role, the fault.
    """

    code: str
    severity: Severity
    summary: str
    next_step: str
    member: str | None = None
    evidence: Mapping[str, EvidenceValue] = field(default_factory=dict)
    about: str = ""

    @property
    def identity(self) -> tuple[str, str | None, str]:
        """What makes it the same finding in the next round."""
        return (self.code, self.member, self.about)

    @property
    def headline(self) -> str:
        """The summary, prefixed with the member that it is about."""
        return f"{self.member}: {self.summary}" if self.member else self.summary

    @property
    def is_data_loss(self) -> bool:
        """Whether the running cluster is missing data that it used to have."""
        return self.code in _DATA_LOSS_CODES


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


def worst_severity(findings: Iterable[Finding]) -> Severity:
    """Return the worst severity of all findings; `ok` where there are none."""
    return max((finding.severity for finding in findings), key=lambda severity: severity.rank, default=Severity.OK)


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


@dataclass(frozen=True, slots=True)
class Thresholds:
    """Limits of single rules. A rule fires when its number is reached, unless said otherwise.

    `health.thresholds` in the configuration overrides single ones by these names (docs/reference/health-thresholds.md).
    """

    slow_round_trip_seconds: float = 1.0
    """Status or a linearizable read took this long; etcd itself logs applies above 0.1 s as slow."""
    learner_stuck_seconds: float = 900.0
    """A learner is meant to be promoted in minutes; it adds no vote until then (etcd's learner design)."""
    applied_lag_warning: float = 1000.0
    applied_lag_critical: float = 5000.0
    """Entries committed and not applied; at 5000 etcd refuses requests (v3_server.go,
    maxGapBetweenApplyAndCommitIndex)."""
    revision_lag: float = 10_000.0
    """Revisions behind the newest member: about what a snapshot transfer instead of the log is made for."""
    quota_warning_ratio: float = 0.75
    quota_critical_ratio: float = 0.85
    """Share of the quota in use; OpenShift's alerts draw the same lines. At 1.0 all writes are refused."""
    assumed_quota_bytes: float = 0.0
    """The quota where neither status nor metrics tell it; 0: unknown, and the rule stays silent."""
    fragmented_ratio: float = 0.5
    fragmented_min_bytes: float = 100 * 1024.0 * 1024.0
    """Less than this share of the file is in use, and at least this much can be reclaimed. See `is_fragmented`."""
    growth_horizon_seconds: float = 4 * 3600.0
    growth_min_history_seconds: float = 1800.0
    """The database will reach its quota within the horizon at the pace of the history (etcd-mixin)."""
    leader_changes_per_hour: float = 4.0
    """Leader changes within an hour; etcd-mixin alerts at 4 in 15 minutes."""
    failed_proposals: float = 5.0
    failed_proposals_window_seconds: float = 900.0
    """Failed proposals within the window (etcd-mixin)."""
    fsync_advice_seconds: float = 0.010
    fsync_warning_seconds: float = 0.5
    fsync_critical_seconds: float = 1.0
    """99th percentile of WAL fsync: etcd's hardware guide asks for 10 ms; etcd-mixin warns at 0.5 s
    and pages at 1 s."""
    commit_advice_seconds: float = 0.025
    commit_warning_seconds: float = 0.25
    """99th percentile of backend commit: etcd's tuning guide asks for 25 ms; etcd-mixin warns at 0.25 s."""
    disk_min_samples: float = 100.0
    disk_window_seconds: float = 600.0
    """A percentile needs this many observations, and is taken over this window where there is a history."""
    peer_round_trip_seconds: float = 0.15
    """99th percentile between two members (etcd-mixin)."""
    certificate_warning_days: float = 30.0
    certificate_critical_days: float = 7.0
    certificate_lifetime_share: float = 0.25
    """Short-lived certificates are judged by their lifetime: the limits are at most this share of it."""
    ca_warning_days: float = 90.0
    ca_critical_days: float = 30.0
    """Replacing a CA takes a rolling change of every member, so the limits are earlier."""
    clock_skew_warning_seconds: float = 1.0
    clock_skew_critical_seconds: float = 30.0
    """Distance between clocks beyond the resolution of the reading; etcd logs a warning at 1 s (rafthttp, probing)."""
    snapshot_stale_warning_intervals: float = 1.5
    snapshot_stale_critical_intervals: float = 2.0
    """Age of the newest proven snapshot, in intervals of the schedule."""
    version_mix_seconds: float = 3600.0
    """Mixed minor versions are an upgrade under way for this long, and worth a warning afterwards."""

    def is_fragmented(self, status: MemberStatus, *, quota: float | None) -> bool:
        """Return whether defragmenting a member reclaims enough space to justify blocking it.

        That is the case if most of the file is free, or if the file is close to the quota. `quota` is in bytes.
        """
        if status.db_in_use_bytes is None:
            return False
        reclaimable_bytes = status.db_size_bytes - status.db_in_use_bytes
        is_mostly_free = status.db_in_use_bytes < self.fragmented_ratio * status.db_size_bytes
        if is_mostly_free and reclaimable_bytes >= self.fragmented_min_bytes:
            return True
        if not quota or reclaimable_bytes < _RECLAIMABLE_QUOTA_SHARE * quota:
            return False
        return is_mostly_free or status.db_size_bytes >= self.quota_warning_ratio * quota

    def with_overrides(self, overrides: Mapping[str, float]) -> Self:
        """Return these with single values replaced. Raises ConfigError for an unknown name or a negative value."""
        known = {field.name for field in fields(self)}
        for name, value in overrides.items():
            if name not in known:
                raise ConfigError(
                    f"unknown threshold {name!r}; the valid names are {', '.join(sorted(known))}",
                    subject="health.thresholds",
                    next_step="Use one of the names listed in `etcd-dr docs health-thresholds`.",
                )
            if not value >= 0:
                raise ConfigError(
                    f"{name} must not be negative, got {value:g}",
                    subject="health.thresholds",
                    next_step="Omit the threshold to use its default. See the Thresholds section of `etcd-dr docs "
                    "health`.",
                )
        return replace(self, **{name: float(value) for name, value in overrides.items()})
