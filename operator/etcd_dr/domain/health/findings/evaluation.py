"""Run the rules, and merge the findings of health checks and node inspections.

Findings are sorted by severity, worst first. Findings of equal severity stay in rule order, which puts causes before
their effects. That order is set by `_collect_rules` and by the order of definition within each module.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from etcd_dr.domain.findings import Finding, FindingCode, Severity, worst_first
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.control_plane import ControlPlaneObservation, HostsObservation
from etcd_dr.domain.health.findings import (
    availability,
    certificates,
    copies,
    disk,
    intent,
    machines,
    member_files,
    membership,
    reachability,
    readiness,
    services,
    startup,
    store,
    upgrades,
)
from etcd_dr.domain.health.findings.registry import RuleRegistry, rules_in
from etcd_dr.domain.health.findings.rule import Rule
from etcd_dr.domain.health.log_causes import CAUSES
from etcd_dr.domain.health.readiness_facts import ReadinessFacts
from etcd_dr.domain.health.report import HealthReport, member_rows
from etcd_dr.domain.health.upgrade_facts import UpgradeFacts
from etcd_dr.domain.members.quorum import QuorumVerdict
from etcd_dr.domain.platforms import PLATFORMS, get_platform
from etcd_dr.domain.readiness.redundancy import evaluate_redundancy
from etcd_dr.domain.readiness.verdict import Readiness, estimate_recovery_time, reprovision_status, select_reasons
from etcd_dr.errors import AccessDenied

_PLATFORMS = tuple(platform.findings for platform in PLATFORMS.values())


def _collect_rules() -> Mapping[type, Sequence[Rule]]:
    registry = RuleRegistry()
    registry.add(
        ClusterCheck, availability, membership, member_files, reachability, certificates, store, copies, disk, machines
    )
    registry.add(ClusterCheck, intent)
    registry.add(
        HostsObservation,
        startup,
        services,
        disk,
        availability,
        certificates,
        membership,
        member_files,
        reachability,
        machines,
        store,
        copies,
    )
    for platform in _PLATFORMS:
        platform.register_rules(registry)
    return {**registry.rules, UpgradeFacts: upgrades.ORDERED_RULES, ReadinessFacts: readiness.ORDERED_RULES}


RULES = _collect_rules()
_STORE_RULES = [rule for rule in rules_in(store, copies, intent) if issubclass(ClusterCheck, rule.subject)]


def finding_codes(*subjects: type) -> dict[str, FindingCode]:
    """Return the possible finding codes for the given rule input types.

    If no types are given, the codes of `status health`, `doctor` and `upgrade check` are returned, including legacy
    codes.
    """
    codes: dict[str, FindingCode] = {}
    for subject in subjects or [subject for subject in RULES if subject is not ReadinessFacts]:
        for rule in RULES[subject]:
            codes |= {code.name: code for code in rule.codes}
    if not subjects:
        codes |= {code.name: code for platform in _PLATFORMS for code in platform.legacy_codes}
    return codes


def evaluate(
    subject: ClusterCheck | ControlPlaneObservation | UpgradeFacts | ReadinessFacts,
) -> tuple[Finding, ...]:
    """Run the rules that apply to `subject` and return their findings, most severe first.

    Among findings of equal severity, those from the node inspection come before those from the health check. Upgrade and
    readiness findings are not sorted by severity, but stay in rule order.

    If no etcd members are configured, only the rules for the snapshot store run.
    """
    has_no_members = isinstance(subject, ClusterCheck) and subject.quorum.verdict is QuorumVerdict.NOT_ASKED
    rules = _STORE_RULES if has_no_members else RULES[type(subject)]
    findings = [finding for rule in rules for finding in rule.evaluate(subject)]
    if isinstance(subject, UpgradeFacts | ReadinessFacts):
        return tuple(findings)
    if isinstance(subject, ControlPlaneObservation):
        return worst_first(get_platform(subject.platform).findings.merge_findings(subject, findings))
    for platform in _PLATFORMS:
        findings = platform.adapt_health_findings(subject, findings)
    return worst_first(findings)


def should_recheck(findings: Iterable[Finding]) -> bool:
    codes = finding_codes(ClusterCheck)
    return any(
        codes[finding.code].may_be_transient
        and (finding.severity.rank > Severity.INFO.rank or disk.UNCONFIRMED in finding.evidence)
        for finding in findings
    )


def build_health_report(check: ClusterCheck, *, cluster: str) -> HealthReport:
    observation = check.observation
    return HealthReport(
        cluster=cluster,
        taken_at=observation.taken_at,
        seconds=observation.seconds,
        cluster_id=check.view.cluster_id,
        quorum=check.quorum,
        members=member_rows(observation, check.view, check.last_known_members),
        findings=evaluate(check),
        certificates=certificates.all_certificates(observation, check.view),
        defragmented=check.snapshots.defragmentations if check.snapshots is not None else (),
    )


def evaluate_readiness(facts: ReadinessFacts) -> Readiness:
    reasons = select_reasons(evaluate(facts), facts.catalog)
    source = facts.source
    settings = facts.settings
    objectives = facts.snapshots.objectives if facts.snapshots is not None else None
    rpo = rto = estimate = None
    if objectives is not None and source is not None and not facts.cluster_mismatch:
        rpo = objectives.rpo
        rto = objectives.rto
        estimate = estimate_recovery_time(source, rto, platform=settings.platform) if settings.server is None else None
    return Readiness(
        cluster=facts.cluster,
        evaluated_at=facts.now,
        as_of=facts.read_at,
        source=source,
        rpo=rpo,
        rto=rto,
        estimate=estimate,
        reasons=reasons,
        reprovision=reprovision_status(source, facts.catalog, reasons, remote_stores=settings.remote_stores),
        redundancy=evaluate_redundancy(facts.catalog, source),
    )


_FATAL_LOG_CAUSES = {cause.name for cause in CAUSES if cause.severity == "critical" or cause.recovery_impact}
"""The codes of logged problems that can make a member unreachable, unlike slow disks or clock skew."""


def unreachable_members(report: HealthReport) -> Mapping[str, Finding]:
    return {
        str(finding.evidence["endpoint"]): finding
        for finding in report.findings
        # The cause is already known if the member is waiting for quorum or rejected the login.
        if finding.code in ("member.unreachable", "endpoint.unreachable")
        and "reason" not in finding.evidence
        and finding.evidence.get("error_code") != AccessDenied.code
    }


def with_log_causes(report: HealthReport, observation: ControlPlaneObservation) -> HealthReport:
    """Return a copy of the report with failure causes from the etcd logs.

    For each unreachable member, the first cause in its log is added to its finding. The finding codes do not change.
    """
    causes: dict[str | None, Finding] = {}
    for finding in evaluate(observation):
        if finding.code in _FATAL_LOG_CAUSES:
            causes.setdefault(finding.member, finding)
    explained = {}
    for endpoint, unreachable in unreachable_members(report).items():
        node = observation.find_node_name(endpoint if "://" in endpoint else f"//{endpoint}", unreachable.member)
        if node in causes:
            explained[unreachable.identity] = _with_cause(unreachable, causes[node])
    return replace(report, findings=tuple(explained.get(finding.identity, finding) for finding in report.findings))


def _with_cause(unreachable: Finding, cause: Finding) -> Finding:
    return replace(
        unreachable,
        summary=f"{unreachable.summary}; {cause.summary}",
        next_step=cause.next_step,
        evidence={**unreachable.evidence, "cause": cause.code, "line": cause.evidence["line"]},
    )
