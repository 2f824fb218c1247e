"""Drops the health check findings that the inspection of the Talos nodes describes in more detail."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence

from etcd_dr.domain.findings import Finding
from etcd_dr.domain.health.findings.registry import rules_in
from etcd_dr.domain.members.urls import url_host_port
from etcd_dr.domain.talos.findings import (
    services,
)
from etcd_dr.domain.talos.observation import TalosObservation

_UNREACHABLE_CAUSES = {"talos.unreachable", "talos.tls", "talos.role"} | {
    code.name for rule in rules_in(services) if rule is not services.force_new_cluster for code in rule.codes
}
_SUPERSEDED_BY: Mapping[str, Collection[str]] = {
    "member.unreachable": _UNREACHABLE_CAUSES | {"etcd.ghost"},
    "endpoint.unreachable": _UNREACHABLE_CAUSES | {"etcd.readdressed"},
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
