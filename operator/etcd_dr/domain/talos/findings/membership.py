"""Rules for learners, and for the mapping between etcd members and Talos nodes."""

from __future__ import annotations

from collections.abc import Iterator
from urllib.parse import urlsplit

from etcd_dr.domain.cluster import Member, format_etcd_id
from etcd_dr.domain.findings import FindingCode, Severity
from etcd_dr.domain.health.faults import FAULTS
from etcd_dr.domain.health.findings.rule import RuleMatch, comma_separated
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.members.urls import url_host_port
from etcd_dr.domain.talos.advice import talosctl, wipe_etcd_hint
from etcd_dr.domain.talos.findings import rule
from etcd_dr.domain.talos.logged_peers import connects_to_itself, find_expected_hosts, member_id_on
from etcd_dr.domain.talos.node_state import TalosReport, items_or_empty, mapping_or_empty, talos_launch
from etcd_dr.domain.talos.observation import TalosObservation
from etcd_dr.domain.text import format_count, singular_or_plural
from etcd_dr.hints import ShellCommand, hint


@rule.cluster(
    FindingCode(
        "talos.nodes_unseen",
        "info",
        "`etcd-dr doctor` shows only some of the control-plane nodes.",
        "A talosconfig often lists only one node. Specify all nodes with --talos-nodes or in talos.nodes.",
        "The member list, compared with the inspected nodes.",
    )
)
def uninspected_nodes(observation: TalosObservation) -> Iterator[RuleMatch]:
    uninspected = [member for member in observation.membership if observation.node_of(member) is None]
    if not observation.is_complete or not uninspected or not observation.reachable:
        return
    inspected_hosts = [node.host for node in observation.nodes]
    hosts = [urlsplit(url).hostname or "" for member in uninspected for url in member.peer_urls[:1]]
    yield RuleMatch(
        (
            f"{len(uninspected)} of {format_count(len(observation.membership), 'member')} "
            f"{singular_or_plural(len(uninspected), 'runs on a node that was', 'run on nodes that were')} not "
            "inspected: "
        )
        + comma_separated(map(_format_member, uninspected)),
        hint(
            "Specify every control-plane node by its own address:",
            ShellCommand(f"etcd-dr doctor --talos-nodes {','.join(dict.fromkeys([*inspected_hosts, *hosts]))}"),
        ),
        evidence={"looked_at": comma_separated(inspected_hosts)},
    )


@rule.cluster(
    FindingCode(
        "etcd.member_count",
        "warning",
        "The cluster has more than five members. An even number of members is reported as `quorum.even_voters`.",
        "Run three or five members, because every write waits for a majority.",
        "EtcdMemberList.",
    )
)
def member_count(observation: TalosObservation) -> Iterator[RuleMatch]:
    voters = sum(not member.is_learner for member in observation.membership)
    if observation.has_quorum is not False and voters > 5 and voters % 2:
        yield RuleMatch(
            f"the cluster has {voters} voting members, so every write waits for {voters // 2 + 1} of them",
            hint(
                "Run three or five control-plane nodes. To remove and wipe a node, run:",
                ShellCommand("talosctl -n NODE reset --graceful"),
            ),
            evidence={"voters": voters},
        )


@rule.cluster(
    FindingCode(
        "etcd.ghost",
        "warning",
        "A member has no matching node but still counts toward quorum.",
        "Remove the member by ID. Do not remove it by name, because several members can have the same name.",
        "The peer URLs, compared with the addresses from cluster discovery.",
    )
)
def members_without_nodes(observation: TalosObservation) -> Iterator[RuleMatch]:
    discovered = [mapping_or_empty(row.spec) for node in observation.nodes for row in node.cluster_members.value or ()]
    if not discovered:
        return
    node_addresses = {node.host for node in observation.control_planes}
    for spec in discovered:
        if spec.get("machineType") != "worker":
            node_addresses.update(map(str, items_or_empty(spec.get("addresses"))))
    reachable_host = next((node.host for node in observation.reachable if node.status.is_known), "NODE")
    for member in observation.membership:
        hosts = {urlsplit(url).hostname for url in member.peer_urls}
        if hosts and not hosts & node_addresses and member.id not in map(member_id_on, observation.control_planes):
            yield RuleMatch(
                f"member {_format_member(member)} does not run on any control-plane node",
                hint(
                    "Restore quorum first, because members cannot be removed without quorum. List the recovery "
                    "methods:",
                    ShellCommand("etcd-dr restore"),
                )
                if observation.has_quorum is False
                else hint(
                    "If the member's node is permanently gone, remove the member by ID:",
                    ShellCommand(talosctl(reachable_host, "etcd", "remove-member", format_etcd_id(member.id))),
                ),
                evidence={"peer_urls": comma_separated(member.peer_urls)},
                about=format_etcd_id(member.id),
            )


@rule.cluster(
    FindingCode(
        "etcd.learner",
        "info, warning",
        'The third control-plane node fails to join, or etcd reports "rpc not supported for learner" or "too many '
        'learner members".',
        "Talos 1.15 and later keep trying to promote a learner, so find out why it does not catch up. Earlier "
        "releases try for ten minutes, and not after a reboot (siderolabs/talos#13710). On those releases, remove a "
        "stuck learner by ID and wipe the etcd data on its node. The node then rejoins the cluster.",
        "The learners in EtcdMemberList, how long their etcd service has been running, and the last promotion error.",
    )
)
def learner(observation: TalosObservation) -> Iterator[RuleMatch]:
    """Report learners on Talos.

    Before 1.15, Talos tries to promote a learner only for ten minutes (siderolabs/talos#13710). Later releases retry
    without a limit, and restart the join of an interrupted learner (controllers/etcd/membership.go, reconcileLearner).
    """
    if observation.several_clusters:
        return  # The advice is to wipe the learner's node, which may now run another cluster.
    voter = next(
        (node.host for node in observation.reachable if node.status.value and not node.status.value.is_learner), "VOTER"
    )
    for member in observation.membership:
        if not member.is_learner:
            continue
        node = observation.node_of(member)
        service = node.service("etcd") if node else None
        started = [event.at for event in service.events if event.at and event.state == "Running"] if service else []
        minutes = (observation.taken_at - started[-1]).total_seconds() / 60 if started else None
        is_stuck = minutes is not None and minutes > 11
        next_step = hint(
            "Talos promotes learners one at a time, after they have caught up. On some releases, each promotion takes "
            "two minutes (siderolabs/talos#14097). Wait for Talos to promote the learner, then check again:",
            ShellCommand("etcd-dr doctor"),
        )
        if is_stuck and node is not None:
            next_step = _stuck_learner_hint(member, node, voter)
        duration_text = f" for {format_count(round(minutes), 'minute')}" if minutes is not None else ""
        yield RuleMatch(
            f"{_format_member(member)} {'has been' if duration_text else 'is'} a learner{duration_text}",
            next_step,
            member=node.address if node else None,
            evidence={
                "member_id": format_etcd_id(member.id),
                "minutes": round(minutes) if minutes is not None else None,
                "error": (node.membership_error if node else "") or None,
            },
            about=format_etcd_id(member.id),
            severity=Severity.WARNING if is_stuck else Severity.INFO,
        )


def _stuck_learner_hint(member: Member, node: TalosReport, voter: str) -> str:
    release = node.release.major_minor
    if release is not None and release < (1, 15):
        return hint(
            "Talos will no longer promote this learner. Remove the member, then wipe the etcd data on its node:",
            wipe_etcd_hint(node, after=talosctl(voter, "etcd", "remove-member", format_etcd_id(member.id))),
        )
    return hint(
        "Do not wipe the node. Talos 1.15 and later keep trying to promote a learner. To find out why it does not catch "
        "up, check that the other members can reach its port 2380, and read its log:",
        ShellCommand(talosctl(node.host, "logs", "etcd", "--tail", "50")),
    )


@rule.node(*FAULTS[Cause.ADDRESS_CHANGED].codes)
def address_changed(observation: TalosObservation, node: TalosReport) -> Iterator[RuleMatch]:
    """Report a Talos node whose addresses differ from its member's peer URLs.

    Talos updates the peer URLs only while the member is healthy, which requires quorum (controllers/etcd/
    advertised_peer.go, siderolabs/talos#12720).
    """
    member_id = member_id_on(node)
    if member_id is None or not node.advertised_addresses:
        return
    if observation.membership:
        peer_urls = [url for member in observation.membership if member.id == member_id for url in member.peer_urls]
    else:
        hosts = find_expected_hosts(member_id, observation.control_planes, now=observation.taken_at)
        peer_urls = list(talos_launch("", sorted(hosts)).peer_urls)

    advertised = comma_separated(node.advertised_addresses)
    if peer_urls and {url_host_port(url)[0] for url in peer_urls}.isdisjoint(node.advertised_addresses):
        summary = f"the member is registered with the peer URL {comma_separated(peer_urls)}, but the node now has"
    elif not observation.membership and connects_to_itself(node, now=observation.taken_at):
        summary = "the node has taken over the address of another member:"
    else:
        return
    is_serving = node.quorum_read.is_known
    yield RuleMatch(
        f"{summary} {advertised}",
        hint(
            "Talos updates the peer URL as soon as the member is healthy. Check again in a minute:",
            ShellCommand("etcd-dr doctor"),
        )
        if is_serving
        else hint(
            "If possible, give the node its previous address again. To keep the new address, run a recovery. It "
            "replaces the member if the cluster has quorum, and otherwise rebuilds the cluster from the newest data:",
            ShellCommand("etcd-dr restore"),
        ),
        evidence={"advertised": advertised, "peer_urls": comma_separated(peer_urls) or None},
        severity=Severity.WARNING if observation.has_quorum else Severity.CRITICAL,
    )


def _format_member(member: Member) -> str:
    """Format a member as `NAME (ID)`.

    The ID is included because it is needed to remove the member, and because the name may be empty after a reboot.
    """
    return f"{member.name or 'unnamed'} ({format_etcd_id(member.id)})"
