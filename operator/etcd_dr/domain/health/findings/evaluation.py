"""Runs the rules on what was seen, tells what their codes mean, and says once what a health round and a node both tell.

- Findings go from worst to least; where they are equal, causes before what follows from them. That is the order of the
  files in `_FILES`, and of the rules in a file.
- On Talos etcd is asked once, by the round: what it answered stands beside the other answers of its node. Where a node
  tells more of a fault than its member's answers do, such as why it is silent, the doctor's own finding stays, and the
  round's is left out.
- What the log of a silent member says is why it is silent, and no second fault: the finding of the
  round keeps its code.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from types import ModuleType

from etcd_dr.domain.findings import Code, Finding, Severity
from etcd_dr.domain.health.control_plane import HostsObservation, TalosObservation
from etcd_dr.domain.health.doctor import FORMER
from etcd_dr.domain.health.findings import (
    availability,
    certificates,
    disk,
    kubernetes,
    machines,
    manifests,
    member_files,
    membership,
    pods,
    reachability,
    services,
    store,
    upgrades,
)
from etcd_dr.domain.health.findings.on_pods import in_words_of_pods
from etcd_dr.domain.health.findings.rule import ClusterRound, Rule
from etcd_dr.domain.health.log_causes import CAUSES
from etcd_dr.domain.health.report import HealthReport, member_rows
from etcd_dr.domain.health.upgrade_survey import UpgradeSurvey
from etcd_dr.domain.members.cluster_view import place_of
from etcd_dr.domain.members.observation import Answer
from etcd_dr.domain.members.quorum import QuorumVerdict
from etcd_dr.domain.nodes.talos import TalosReport
from etcd_dr.errors import AccessDenied

_FILES: Mapping[type, Sequence[ModuleType]] = {
    ClusterRound: (
        availability,
        pods,
        membership,
        member_files,
        reachability,
        certificates,
        store,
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
    ),
}


def _rules_on(subject: type, files: Sequence[ModuleType]) -> list[Rule]:
    rules = (rule for file in files for rule in vars(file).values() if isinstance(rule, Rule))
    return [rule for rule in rules if issubclass(subject, rule.subject)]


RULES: Mapping[type, Sequence[Rule]] = {
    **{subject: _rules_on(subject, files) for subject, files in _FILES.items()},
    UpgradeSurvey: upgrades.IN_ORDER,
}
_ON_THE_STORE = _rules_on(ClusterRound, (store,))


def codes_of(*subjects: type) -> dict[str, Code]:
    """Return the codes that may be found in these, by name; without `subjects` all there are, former ones included."""
    found = {code.name: code for subject in subjects or RULES for rule in RULES[subject] for code in rule.codes}
    return found if subjects else found | {code.name: code for code in FORMER}


def evaluate(seen: ClusterRound | HostsObservation | TalosObservation | UpgradeSurvey) -> tuple[Finding, ...]:
    """Return what the rules find; the findings of a health round come after the nodes' own of the same severity. Those
    on an upgrade come in the order of their cure.

    Where no members are configured, only what is stored is judged.
    """
    has_no_members = isinstance(seen, ClusterRound) and seen.quorum.verdict is QuorumVerdict.NOT_ASKED
    rules = _ON_THE_STORE if has_no_members else RULES[type(seen)]
    found = [finding for rule in rules for finding in rule.findings(seen)]
    if isinstance(seen, UpgradeSurvey):
        return tuple(found)
    if isinstance(seen, ClusterRound) and seen.pods.value is not None:
        found = list(in_words_of_pods(found, seen.pods.value))
    elif isinstance(seen, HostsObservation) and seen.pods is not None:
        found = list(in_words_of_pods([*found, *seen.health], seen.pods, seen.nodes))
    elif isinstance(seen, HostsObservation):
        found += (reachability.with_places_of_pages(seen, each) for each in seen.health)
    elif isinstance(seen, TalosObservation):
        found += said_once(seen, found)
    return tuple(sorted(found, key=lambda finding: -finding.severity.rank))


def wants_second_look(findings: Iterable[Finding]) -> bool:
    """Tell whether a health round found anything to act on that a look some seconds later would prove, or find gone."""
    codes = codes_of(ClusterRound)
    return any(codes[found.code].may_pass and found.severity.rank > Severity.INFO.rank for found in findings)


def report_on(seen: ClusterRound, *, cluster: str) -> HealthReport:
    """Return what the rules say of a round."""
    observation = seen.observation
    return HealthReport(
        cluster=cluster,
        taken_at=observation.taken_at,
        seconds=observation.seconds,
        cluster_id=seen.view.cluster_id,
        quorum=seen.quorum,
        members=member_rows(observation, seen.view),
        findings=evaluate(seen),
        certificates=certificates.all_certificates(observation, seen.view),
        defragmented=seen.snapshots.defragmented if seen.snapshots is not None else (),
    )


_WHY_SILENT = {"talos.unreachable", "talos.tls", "talos.role"} | {
    code.name for rule in _rules_on(TalosObservation, (services,)) for code in rule.codes
}
_SAID_BETTER: Mapping[str, Collection[str]] = {
    "member.unreachable": _WHY_SILENT | {"etcd.ghost"},
    "endpoint.unreachable": _WHY_SILENT,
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
"""By the code of a health round: the doctor's codes that tell the same and more, of the same node or of the cluster."""


def with_round(seen: TalosObservation, cluster: ClusterRound, findings: tuple[Finding, ...]) -> TalosObservation:
    """Return the look with what etcd answered in a health round, and what that round found."""
    answers = {endpoint.endpoint.removeprefix("talos://"): endpoint for endpoint in cluster.observation.endpoints}

    def with_answers(node: TalosReport) -> TalosReport:
        endpoint = answers.get(node.address)
        if endpoint is None:
            return node
        listed = endpoint.members
        return replace(
            node,
            status=endpoint.status if endpoint.status_again.value is None else endpoint.status_again,
            members=Answer(listed.value.members if listed.value else None, listed.failure, listed.seconds),
            quorum_read=endpoint.quorum_read,
            alarms=endpoint.alarms,
        )

    return replace(
        seen,
        nodes=tuple(map(with_answers, seen.nodes)),
        membership=cluster.view.members.members if cluster.view.members is not None else (),
        quorum=cluster.quorum,
        health=findings,
    )


def said_once(seen: TalosObservation, own: Sequence[Finding]) -> Iterable[Finding]:
    """Yield the findings of the health round that the doctor's `own` do not tell already."""
    for finding in seen.health:
        better = _SAID_BETTER.get(finding.code, ())
        told_of = {None, _node_of(seen, finding)}
        is_told = any(each.code in better and (finding.member is None or each.member in told_of) for each in own)
        # Where no node answers, that is what there is to say.
        if not is_told and (seen.answering or finding.code != "quorum.unknown"):
            yield finding


def _node_of(seen: TalosObservation, finding: Finding) -> str:
    """Return the address of the node that a finding is about, as the doctor's findings have it; empty: of none."""
    member = next((each for each in seen.membership if each.label == finding.member), None)
    node = seen.node_of(member) if member is not None else None
    if node is None:
        host = place_of(str(finding.evidence.get("endpoint") or finding.member))[0]
        node = next((each for each in seen.nodes if each.host == host), None)
    return node.address if node is not None else ""


_ENDS_IT = {cause.name for cause in CAUSES if cause.severity == "critical" or cause.for_recovery}
"""A slow disk or a clock is complained of, and silences nobody."""


def silent_members(report: HealthReport) -> Mapping[str, Finding]:
    """Return what was found of members whose logs may tell why they do not answer, by endpoint."""
    return {
        str(found.evidence["endpoint"]): found
        for found in report.findings
        # One that waits for a majority has said why, and one that refuses our login is well.
        if found.code in ("member.unreachable", "endpoint.unreachable")
        and "reason" not in found.evidence
        and found.evidence.get("error_code") != AccessDenied.code
    }


def with_reasons(report: HealthReport, seen: HostsObservation | TalosObservation) -> HealthReport:
    """Return the report with the first cause in the log of each silent member's node, and its next step."""
    causes: dict[str | None, Finding] = {}
    for found in evaluate(seen):
        if found.code in _ENDS_IT:
            causes.setdefault(found.member, found)
    explained = {
        silent.identity: _explained(silent, cause)
        for endpoint, silent in silent_members(report).items()
        if (cause := causes.get(_node_behind(endpoint, silent, seen))) is not None
    }
    return replace(report, findings=tuple(explained.get(found.identity, found) for found in report.findings))


def _explained(silent: Finding, cause: Finding) -> Finding:
    return replace(
        silent,
        summary=f"{silent.summary}; {cause.summary}",
        next_step=cause.next_step,
        evidence={**silent.evidence, "cause": cause.code, "line": cause.evidence["line"]},
    )


def _node_behind(endpoint: str, silent: Finding, seen: HostsObservation | TalosObservation) -> str | None:
    place = place_of(endpoint if "://" in endpoint else f"//{endpoint}")
    if isinstance(seen, TalosObservation):
        return next((node.address for node in seen.control_planes if node.host == place[0]), None)
    for name, etcd in ((node.name, node.etcd) for node in seen.nodes if node.etcd is not None):
        urls = (url for flag in ("advertise", "listen") for url in etcd.urls(f"{flag}-client-urls"))
        if place in map(place_of, urls) or etcd.member_name == silent.member:
            return name
    return None
