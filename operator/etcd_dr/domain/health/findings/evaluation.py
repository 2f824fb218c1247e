"""Run the rules, and merge the findings of health checks and node inspections.

Findings are sorted by severity, worst first. Findings of equal severity stay in rule order, which puts causes before
their effects. That order is set by `_RULE_MODULES` and by the order of definition within each module.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from types import ModuleType

from etcd_dr.domain.findings import Finding, FindingCode, Severity, worst_first
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.doctor import LEGACY_CODES
from etcd_dr.domain.health.findings import (
    availability,
    certificates,
    copies,
    disk,
    kubernetes,
    machines,
    manifests,
    member_files,
    membership,
    reachability,
    readiness,
    services,
    store,
    upgrades,
)
from etcd_dr.domain.health.findings.rule import Rule
from etcd_dr.domain.health.log_causes import CAUSES
from etcd_dr.domain.health.readiness_facts import ReadinessFacts
from etcd_dr.domain.health.report import HealthReport, member_rows
from etcd_dr.domain.health.upgrade_facts import UpgradeFacts
from etcd_dr.domain.members.quorum import QuorumVerdict
from etcd_dr.domain.members.urls import url_host_port
from etcd_dr.domain.pods import findings as pods
from etcd_dr.domain.pods.hints import adapt_to_pods
from etcd_dr.domain.readiness.redundancy import evaluate_redundancy
from etcd_dr.domain.readiness.verdict import Readiness, estimate_recovery_time, rebuild_status, select_reasons
from etcd_dr.domain.talos.observation import TalosObservation
from etcd_dr.errors import AccessDenied

_RULE_MODULES: Mapping[type, Sequence[ModuleType]] = {
    ClusterCheck: (
        availability,
        pods,
        membership,
        member_files,
        reachability,
        certificates,
        store,
        copies,
        disk,
        machines,
    ),
    HostsObservation: (
        pods,
        manifests,
        services,
        kubernetes,
        disk,
        availability,
        certificates,
        membership,
        member_files,
        reachability,
        machines,
        store,
        copies,
    ),
    TalosObservation: (
        reachability,
        certificates,
        availability,
        membership,
        manifests,
        services,
        disk,
        machines,
        kubernetes,
        store,
        copies,
    ),
}


def _find_rules(subject: type, modules: Sequence[ModuleType]) -> list[Rule]:
    rules: list[Rule] = []
    for module in modules:
        rules += [value for value in vars(module).values() if isinstance(value, Rule)]
    return [rule for rule in rules if issubclass(subject, rule.subject)]


RULES: Mapping[type, Sequence[Rule]] = {
    **{subject: _find_rules(subject, modules) for subject, modules in _RULE_MODULES.items()},
    UpgradeFacts: upgrades.ORDERED_RULES,
    ReadinessFacts: readiness.ORDERED_RULES,
}
_STORE_RULES = _find_rules(ClusterCheck, (store, copies))


def finding_codes(*subjects: type) -> dict[str, FindingCode]:
    """Return the possible finding codes for the given rule input types.

    If no types are given, the codes of `status health`, `doctor` and `upgrade check` are returned, including legacy
    codes.
    """
    codes: dict[str, FindingCode] = {}
    for subject in subjects or (*_RULE_MODULES, UpgradeFacts):
        for rule in RULES[subject]:
            codes |= {code.name: code for code in rule.codes}
    if not subjects:
        codes |= {code.name: code for code in LEGACY_CODES}
    return codes


def evaluate(
    subject: ClusterCheck | HostsObservation | TalosObservation | UpgradeFacts | ReadinessFacts,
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
    if isinstance(subject, ClusterCheck) and subject.pods.value is not None:
        findings = list(adapt_to_pods(findings, subject.pods.value))
    elif isinstance(subject, HostsObservation) and subject.pods is not None:
        findings = list(adapt_to_pods([*findings, *subject.health], subject.pods, subject.nodes))
    elif isinstance(subject, HostsObservation):
        findings += (reachability.with_metrics_urls(subject, finding) for finding in subject.health)
    elif isinstance(subject, TalosObservation):
        findings += drop_superseded(subject, findings)
    return worst_first(findings)


def should_recheck(findings: Iterable[Finding]) -> bool:
    codes = finding_codes(ClusterCheck)
    return any(
        codes[finding.code].may_be_transient and finding.severity.rank > Severity.INFO.rank for finding in findings
    )


def build_health_report(check: ClusterCheck, *, cluster: str) -> HealthReport:
    observation = check.observation
    return HealthReport(
        cluster=cluster,
        taken_at=observation.taken_at,
        seconds=observation.seconds,
        cluster_id=check.view.cluster_id,
        quorum=check.quorum,
        members=member_rows(observation, check.view),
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
        rebuild=rebuild_status(source, facts.catalog, reasons, remote_stores=settings.remote_stores),
        redundancy=evaluate_redundancy(facts.catalog, source),
    )


_UNREACHABLE_CAUSES = {"talos.unreachable", "talos.tls", "talos.role"} | {
    code.name for rule in _find_rules(TalosObservation, (services,)) for code in rule.codes
}
_SUPERSEDED_BY: Mapping[str, Collection[str]] = {
    "member.unreachable": _UNREACHABLE_CAUSES | {"etcd.ghost"},
    "endpoint.unreachable": _UNREACHABLE_CAUSES,
    "access.local_fault": ("talos.tls",),
    "access.denied": ("talos.role",),
    "quorum.lost": ("etcd.not_bootstrapped",),
    "quorum.unknown": ("etcd.not_bootstrapped", "quorum.lost", "talos.role"),
    **dict.fromkeys(("member.learner", "member.learner_stuck"), ("etcd.learner",)),
    "member.unwatched": ("talos.nodes_unseen", "etcd.ghost"),
    "member.forces_new_cluster": ("etcd.forces_new_cluster",),
    **dict.fromkeys(
        ("members.lists_differ", "endpoint.foreign", "member.not_listed", "leader.several"), ("etcd.views_differ",)
    ),
    "snapshot.never": ("backup.none",),
    "snapshot.stale": ("backup.old",),
    "store.unreachable": ("backup.store",),
}
"""Maps health check codes to the `doctor` codes that describe the same problem in more detail."""


def drop_superseded(observation: TalosObservation, node_findings: Sequence[Finding]) -> Iterable[Finding]:
    for finding in observation.health:
        superseding_codes = _SUPERSEDED_BY.get(finding.code, ())
        matching_members = {None, _node_for_finding(observation, finding)}
        is_superseded = any(
            other.code in superseding_codes and (finding.member is None or other.member in matching_members)
            for other in node_findings
        )
        # If no node responds, the node findings already explain why the quorum status is unknown.
        if not is_superseded and (observation.reachable or finding.code != "quorum.unknown"):
            yield finding


def _node_for_finding(observation: TalosObservation, finding: Finding) -> str:
    member = next((candidate for candidate in observation.membership if candidate.label == finding.member), None)
    node = observation.node_of(member) if member is not None else None
    if node is None:
        host = url_host_port(str(finding.evidence.get("endpoint") or finding.member))[0]
        node = next((candidate for candidate in observation.nodes if candidate.host == host), None)
    return node.address if node is not None else ""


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


def with_log_causes(report: HealthReport, observation: HostsObservation | TalosObservation) -> HealthReport:
    """Return a copy of the report with failure causes from the etcd logs.

    For each unreachable member, the first cause in its log is added to its finding. The finding codes do not change.
    """
    causes: dict[str | None, Finding] = {}
    for finding in evaluate(observation):
        if finding.code in _FATAL_LOG_CAUSES:
            causes.setdefault(finding.member, finding)
    explained = {
        unreachable.identity: _with_cause(unreachable, cause)
        for endpoint, unreachable in unreachable_members(report).items()
        if (cause := causes.get(_node_for_endpoint(endpoint, unreachable, observation))) is not None
    }
    return replace(report, findings=tuple(explained.get(finding.identity, finding) for finding in report.findings))


def _with_cause(unreachable: Finding, cause: Finding) -> Finding:
    return replace(
        unreachable,
        summary=f"{unreachable.summary}; {cause.summary}",
        next_step=cause.next_step,
        evidence={**unreachable.evidence, "cause": cause.code, "line": cause.evidence["line"]},
    )


def _node_for_endpoint(
    endpoint: str, unreachable: Finding, observation: HostsObservation | TalosObservation
) -> str | None:
    address = url_host_port(endpoint if "://" in endpoint else f"//{endpoint}")
    if isinstance(observation, TalosObservation):
        return next((node.address for node in observation.control_planes if node.host == address[0]), None)
    for node in observation.nodes:
        if node.etcd is None:
            continue
        urls = [*node.etcd.urls("advertise-client-urls"), *node.etcd.urls("listen-client-urls")]
        if address in map(url_host_port, urls) or node.etcd.member_name == unreachable.member:
            return node.name
    return None
