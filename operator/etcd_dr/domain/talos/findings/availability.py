"""Rules for quorum and for differences between the Talos nodes' member lists."""

from __future__ import annotations

from collections.abc import Iterator

from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.findings import FindingCode
from etcd_dr.domain.health.findings.availability import QUORUM_LOST, RESTORE_HINT
from etcd_dr.domain.health.findings.rule import RuleMatch, comma_separated
from etcd_dr.domain.members.quorum import QuorumVerdict
from etcd_dr.domain.talos.findings import rule
from etcd_dr.domain.talos.observation import TalosObservation
from etcd_dr.domain.text import format_count
from etcd_dr.hints import hint


@rule.cluster(QUORUM_LOST)
def quorum_lost(observation: TalosObservation) -> Iterator[RuleMatch]:
    """If the health check was inconclusive, infer quorum loss from the state of etcd on each node."""
    if (
        observation.has_quorum is not False
        or observation.quorum is None
        or observation.quorum.verdict is not QuorumVerdict.CANNOT_TELL
    ):
        return
    states = {node.host: node.etcd_state for node in observation.control_planes if node.etcd_state}
    running = sum(state == "Running" for state in states.values())
    yield RuleMatch(
        f"quorum is lost: etcd is running on {running} of "
        f"{format_count(len(observation.control_planes), 'control-plane node')}",
        hint(
            "Bring the members back online. That loses nothing, as long as the nodes' disks are intact.",
            RESTORE_HINT,
        ),
        evidence=dict(states),
    )


@rule.cluster(
    FindingCode(
        "etcd.views_differ",
        "critical",
        "`talosctl etcd members` shows different members on different nodes.",
        "Bootstrapping twice creates two clusters. Do not wipe any node. Save each cluster, then choose the data to "
        "keep. See `etcd-dr docs runbooks/members`.",
        "The member IDs that each node reports locally (EtcdMemberList with query_local), and `cluster.several_ids`.",
    )
)
def differing_views(observation: TalosObservation) -> Iterator[RuleMatch]:
    """Add each node's member list to the health check's finding of separate clusters."""
    if (finding := observation.several_clusters) is not None:
        views = {
            node.address: comma_separated(sorted(format_etcd_id(member.id) for member in node.members.value))
            for node in observation.control_planes
            if node.members.value
        }
        yield RuleMatch(finding.summary, finding.next_step, evidence=views)
