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
from etcd_dr.hints import ShellCommand, hint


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
        "Bootstrapping twice creates two clusters. Take a snapshot of both, keep one cluster, and wipe the "
        "nodes of the other. Do not wipe both.",
        "The member IDs that each node reports locally (EtcdMemberList with query_local).",
    )
)
def differing_views(observation: TalosObservation) -> Iterator[RuleMatch]:
    """Report nodes whose member lists have no member in common.

    Smaller differences are reported as `members.lists_differ`. Members are compared by ID, because their names are
    temporarily empty after a reboot (siderolabs/talos#13797).
    """
    views = {
        node.address: frozenset(member.id for member in node.members.value)
        for node in observation.control_planes
        if node.members.value
    }
    if len(views) > 1 and not frozenset.intersection(*views.values()):
        yield RuleMatch(
            "the members belong to different clusters",
            hint(
                "Bootstrapping twice creates two clusters. You must decide which one to keep. Before you change "
                "anything, take a snapshot of each cluster:",
                ShellCommand("etcd-dr snapshot save --endpoint NODE"),
            ),
            evidence={address: comma_separated(sorted(map(format_etcd_id, ids))) for address, ids in views.items()},
        )
