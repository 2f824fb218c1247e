"""Rules for quorum, leadership, cluster identity, alarms and data divergence.

The quorum status comes from domain/members/quorum.py.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from itertools import combinations

from etcd_dr.domain.cluster import MemberStatus, format_etcd_id
from etcd_dr.domain.findings import EvidenceValue, FindingCode, Severity
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.faults import FAULTS, describe_fault
from etcd_dr.domain.health.findings import rule
from etcd_dr.domain.health.findings.disk import nospace_hint
from etcd_dr.domain.health.findings.rule import RuleMatch, comma_separated
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.members.cluster_view import active_alarms, local_faults, status_of
from etcd_dr.domain.members.observation import EndpointObservation, increase
from etcd_dr.domain.members.quorum import Quorum, QuorumVerdict, count_responses, may_be_electing
from etcd_dr.domain.members.several_clusters import describe_clusters, resolve_hint
from etcd_dr.domain.members.urls import is_loopback
from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.text import format_count
from etcd_dr.hints import ShellCommand, hint

_HOUR_SECONDS = 3600.0
RESTORE_HINT = hint(
    "If that is not possible, recover the cluster. This command offers the least destructive method first, and "
    "changes nothing until you confirm:",
    ShellCommand("etcd-dr restore"),
)
_ASSESS_HINT = hint(
    "If that is not possible, recover the cluster. No nodes are configured, so first list the recovery methods and the "
    "access that they need:",
    ShellCommand("etcd-dr recover assess"),
    "To restore without node access, see `etcd-dr docs restore-without-etcd-dr`.",
)


def _recovery_hint(check: ClusterCheck) -> str:
    """Without configured nodes, `restore` connects to the members' addresses, which must then identify machines."""
    endpoints = [endpoint.endpoint for endpoint in check.observation.endpoints]
    return RESTORE_HINT if check.platform or not all(map(is_loopback, endpoints)) else _ASSESS_HINT


QUORUM_LOST = FindingCode(
    "quorum.lost",
    "critical",
    "Linearizable reads fail because too few voting members respond or agree on a leader.",
    "Restart the unreachable voting members with their existing data. If you cannot, run `etcd-dr restore`. See "
    "`etcd-dr docs runbooks/quorum`.",
)


@rule.cluster(QUORUM_LOST)
def quorum_lost(check: ClusterCheck) -> Iterator[RuleMatch]:
    if check.quorum.verdict is QuorumVerdict.LOST_MAY_RETURN:
        unreachable = sorted(
            row.label for row in check.view.listed if not row.member.is_learner and row.observation is None
        )
        next_step = hint(
            "Bring each unreachable member back online. That loses nothing, as long as its data directory is intact.",
            _recovery_hint(check),
        )
        if may_be_electing(check.view):
            next_step = hint(
                "Do not restore. Enough voting members are running. The cause is a leader election, a slow disk, or "
                "a network failure between the members. Check again in a moment:",
                ShellCommand("etcd-dr status health"),
                "If the problem persists, see `etcd-dr docs runbooks/quorum`.",
            )
        evidence = _quorum_evidence(check.quorum) | {"silent_voters": comma_separated(unreachable)}
        yield RuleMatch(
            f"quorum is lost, possibly only temporarily: {check.quorum.reason}", next_step, evidence=evidence
        )


@rule.cluster(
    FindingCode(
        "quorum.unknown",
        "unknown",
        "The quorum status cannot be determined from this machine.",
        "Follow the next step in the health report. In most cases, you need to inspect the nodes.",
    )
)
def quorum_unknown(check: ClusterCheck) -> Iterator[RuleMatch]:
    if check.quorum.verdict is not QuorumVerdict.CANNOT_TELL:
        return
    next_step = check.quorum.would_tell
    if not (check.view.reachable or count_responses(check.view).rejecting or local_faults(check.observation)):
        next_step = hint(
            "First make sure that the members are down, and not only unreachable from this machine. Bringing them back "
            "online with their data loses nothing.",
            _recovery_hint(check),
        )
    yield RuleMatch(
        f"cannot determine from this machine whether the cluster has quorum: {check.quorum.reason}",
        next_step,
        evidence=_quorum_evidence(check.quorum),
    )


@rule.cluster(
    FindingCode(
        "quorum.no_tolerance",
        "warning, info",
        "The cluster has quorum, but would lose it if one more voting member failed. The severity is "
        "`info` for a single-member cluster.",
        "Take a snapshot now, then bring the missing voting member back online.",
    )
)
def no_tolerance(check: ClusterCheck) -> Iterator[RuleMatch]:
    quorum = check.quorum
    add_member_hint = check.commands.add_member_hint()
    if quorum.verdict is not QuorumVerdict.HELD_WITHOUT_TOLERANCE:
        return
    summary = "the cluster will lose quorum if one more voting member fails"
    next_step = hint(
        "Take a snapshot now:",
        ShellCommand("etcd-dr snapshot save"),
        "Then bring the missing voting members back online before making any other changes.",
    )
    if quorum.voters == 1:
        summary = "the cluster has only one voting member, so it cannot tolerate a failure"
        next_step = hint("If the cluster must survive a failure, add two more members.", add_member_hint)
    elif quorum.agreeing == quorum.voters:
        next_step = hint("Take a snapshot, then add another member.", add_member_hint)
    severity = Severity.INFO if quorum.voters == 1 else None
    yield RuleMatch(summary, next_step, evidence=_quorum_evidence(quorum), severity=severity)


@rule.cluster(
    FindingCode(
        "quorum.view_partial",
        "warning",
        "The cluster has quorum, but etcd-dr can reach fewer than a majority of the members.",
        "Check the network between this machine and the members.",
    )
)
def view_partial(check: ClusterCheck) -> Iterator[RuleMatch]:
    quorum = check.quorum
    out_of_reach = sum(row.is_loopback_only for row in check.view.listed)
    if check.view.members is None and any(endpoint.is_proxy for endpoint in check.view.reachable):
        return  # Reported as `endpoint.proxy`.
    if quorum.view_is_partial and (quorum.needed is None or quorum.answering + out_of_reach < quorum.needed):
        yield RuleMatch(
            f"the cluster has quorum, but not all members are visible from this machine: {check.quorum.reason}",
            hint(
                "Check the network between this machine and the members, or run this command from a host that can "
                "reach them:",
                ShellCommand("etcd-dr members"),
            ),
            evidence=_quorum_evidence(check.quorum),
        )


@rule.cluster(
    FindingCode(
        "quorum.even_voters",
        "warning",
        "The cluster has an even number of voting members. The extra member adds no fault tolerance.",
        "Add or remove one member.",
    )
)
def even_voters(check: ClusterCheck) -> Iterator[RuleMatch]:
    voters = check.quorum.voters or 0
    if voters and voters % 2 == 0 and check.quorum.verdict.has_quorum:  # Membership changes require quorum.
        yield RuleMatch(
            f"the cluster has an even number of voting members ({voters}), which adds a point of failure but no "
            "fault tolerance",
            hint("Add or remove one member. A new member starts as a learner.", check.commands.add_member_hint()),
            evidence={"voters": voters},
        )


def _quorum_evidence(quorum: Quorum) -> dict[str, EvidenceValue]:
    return {
        "voters": quorum.voters,
        "needed": quorum.needed,
        "answering": quorum.answering,
        "agreeing": quorum.agreeing,
        "tolerance": quorum.tolerance,
    }


def _voter_statuses(check: ClusterCheck) -> list[MemberStatus]:
    """Return the statuses of the voting members.

    Learners are excluded because they never start elections and can therefore report a stale leader.
    """
    return [status for _, status in check.view.statuses if not status.is_learner]


@rule.cluster(
    FindingCode(
        "leader.none",
        "critical",
        "None of the responding members has a leader.",
        "If the problem persists, check the network between the members, their peer certificates and their clocks.",
        may_be_transient=True,
    )
)
def no_leader(check: ClusterCheck) -> Iterator[RuleMatch]:
    voters = _voter_statuses(check)
    if voters and not any(status.leader_id for status in voters):
        yield RuleMatch(
            "no responding member has a leader, so writes and linearizable reads fail",
            hint(
                "If this lasts longer than a few seconds, find out why the members cannot reach each other. Check "
                "the network, the peer certificates, the clocks and the etcd logs:",
                ShellCommand(check.commands.process_status_commands()),
            ),
            evidence={"answering": comma_separated(check.view.label(status.member_id) for status in voters)},
        )


@rule.cluster(
    FindingCode(
        "leader.several",
        "critical, warning",
        "The members report different leaders. The severity is `warning` if their raft terms differ.",
        "Wait for the election to finish. If the problem persists, the members are partitioned.",
        may_be_transient=True,
    )
)
def several_leaders(check: ClusterCheck) -> Iterator[RuleMatch]:
    terms = {status.leader_id: status.raft_term for status in _voter_statuses(check) if status.leader_id}
    if len(terms) < 2:
        return
    all_terms = {status.raft_term for status in _voter_statuses(check) if status.leader_id}
    yield RuleMatch(
        "the members report different leaders",
        hint(
            "An election finishes within seconds. If the problem persists, the members are partitioned. Check the "
            "members again:",
            ShellCommand("etcd-dr members"),
        ),
        evidence={
            "leaders": comma_separated(map(check.view.label, sorted(terms))),
            "terms": comma_separated(sorted(all_terms)),
        },
        severity=Severity.CRITICAL if len(all_terms) == 1 else Severity.WARNING,
    )


@rule.member(
    FindingCode(
        "member.isolated",
        "warning",
        "A member responds but reports no leader, although other members have a leader.",
        "Check the member's peer port and peer certificate.",
        may_be_transient=True,
    )
)
def isolated(check: ClusterCheck, endpoint: EndpointObservation, status: MemberStatus) -> Iterator[RuleMatch]:
    if endpoint.endpoint in check.view.clusters[0].unlisted:
        return  # `member.not_listed` gives the cause, which is not the network.
    if not status.leader_id and any(other.leader_id for other in _voter_statuses(check)):
        yield RuleMatch(
            "the member responds but reports no leader, although other members have a leader",
            hint(
                "Check the network and the peer certificates between this member and the others. To show the "
                "member's status, run:",
                ShellCommand(check.commands.etcdctl(endpoint.endpoint, "endpoint", "status", "-w", "table")),
            ),
            evidence={"raft_term": status.raft_term, "errors": comma_separated(status.errors)},
        )


@rule.cluster(
    FindingCode(
        "leader.changes",
        "warning",
        "The leader changed four or more times within an hour.",
        "Check for slow disks, missed heartbeats and network problems.",
    )
)
def leader_changes(check: ClusterCheck) -> Iterator[RuleMatch]:
    changes = max((_count_leader_changes(check, endpoint) for endpoint in check.view.reachable), default=0)
    if changes >= check.thresholds.leader_changes_per_hour:
        yield RuleMatch(
            f"the leader changed {format_count(round(changes), 'time')} within an hour",
            hint(
                "The usual causes are slow disks and missed heartbeats. Check the leader's log:",
                ShellCommand(check.commands.process_status_commands()),
            ),
            evidence={"changes": changes, "window_seconds": _HOUR_SECONDS},
        )


def _count_leader_changes(check: ClusterCheck, endpoint: EndpointObservation) -> float:
    """Return the number of leader changes that the member saw in the last hour, or 0 if unknown."""
    oldest = check.oldest_within(endpoint, _HOUR_SECONDS)
    if oldest is None:
        return 0
    _, earlier = oldest
    before = earlier.http.metrics.value
    now = endpoint.http.metrics.value
    changes = increase(now.leader_changes, before.leader_changes) if now and before else None
    return float(status_of(endpoint).raft_term - status_of(earlier).raft_term) if changes is None else changes


@rule.cluster(
    FindingCode(
        "cluster.several_ids",
        "critical",
        "The endpoints belong to more than one cluster.",
        "Do not wipe any node. Save each cluster, then choose the data to keep. See `etcd-dr docs runbooks/members`.",
        "The members' IDs, member lists, leaders and Raft indexes, which are read again in order if they conflict. Equal "
        "IDs do not prove that two endpoints belong to one cluster.",
    )
)
def several_clusters(check: ClusterCheck) -> Iterator[RuleMatch]:
    clusters = check.view.clusters
    if check.view.is_split:
        ids = sorted({cluster.cluster_id for cluster in clusters})
        yield RuleMatch(
            describe_clusters(clusters),
            resolve_hint(clusters),
            evidence={"cluster_ids": comma_separated(map(format_etcd_id, ids)), "is_clear": check.view.is_certain},
        )


@rule.cluster(
    FindingCode(
        "cluster.unexpected_id",
        "critical",
        "The cluster ID differs from the cluster ID recorded in the store.",
        "If the cluster was restored, take a snapshot. Otherwise, correct the endpoints, or use another "
        "cluster name or prefix.",
    )
)
def unexpected_id(check: ClusterCheck) -> Iterator[RuleMatch]:
    facts = check.snapshots
    cluster_id = check.view.cluster_id
    if facts is None or cluster_id is None:
        return
    known_ids = facts.marker_cluster_ids
    if known_ids and not get_platform(check.platform).findings.is_recorded_cluster(check, facts):
        yield RuleMatch(
            "the cluster ID differs from the cluster ID recorded in the store",
            hint(
                "If this cluster was restored, take a snapshot. etcd-dr then compares the data with the store and "
                "resumes backups:",
                ShellCommand("etcd-dr snapshot save"),
                "If this is a different cluster, correct the endpoints or the cluster name instead.",
            ),
            evidence={
                "cluster_id": format_etcd_id(cluster_id),
                "expected": comma_separated(map(format_etcd_id, known_ids)),
                "store": facts.store,
            },
        )


@rule.cluster(
    FindingCode(
        "endpoint.foreign",
        "critical",
        "An endpoint belongs to a different cluster than the other endpoints.",
        "If the endpoint is unrelated, remove it from the configuration. Otherwise, "
        "save its data before you replace the member.",
    )
)
def foreign_endpoint(check: ClusterCheck) -> Iterator[RuleMatch]:
    """Report endpoints that belong to a different etcd cluster.

    Nothing is reported if the target cluster cannot be identified.
    """
    if check.view.cluster_id is None or not check.view.is_certain:
        return
    for endpoint in check.view.foreign:
        cluster_id = status_of(endpoint).cluster_id
        yield RuleMatch(
            "the endpoint belongs to a different cluster",
            hint(
                "Do not write through this endpoint, and do not delete its data. To find out which cluster it belongs "
                "to, list its members:",
                ShellCommand(check.commands.etcdctl(endpoint.endpoint, "member", "list", "-w", "table")),
                "For the fix, see `etcd-dr docs runbooks/members`.",
            ),
            member=endpoint.endpoint,
            evidence={
                "cluster_id": format_etcd_id(cluster_id),
                "expected_cluster_id": format_etcd_id(check.view.cluster_id),
            },
        )


@rule.cluster(
    FindingCode(
        "endpoint.duplicate",
        "warning",
        "Two endpoints point to the same member, so another member may be unmonitored.",
        "Configure the client URL of each member.",
    )
)
def duplicate_endpoint(check: ClusterCheck) -> Iterator[RuleMatch]:
    for first, second in check.view.duplicates:
        if first.is_configured and second.is_configured:
            yield RuleMatch(
                f"the endpoint points to the same member as {first.endpoint}",
                hint(
                    "Configure the client URL of each member instead of a load-balanced or duplicate URL. List the "
                    "members:",
                    ShellCommand("etcd-dr members"),
                ),
                member=second.endpoint,
                evidence={"same_as": first.endpoint, "is_member": check.view.label_of(first)},
            )


@rule.cluster(
    FindingCode(
        "endpoint.balanced",
        "info",
        "An endpoint is load-balanced, so each connection can reach a different member.",
        "Configure the client URL of each member, so that all members are monitored.",
    )
)
def load_balanced_endpoint(check: ClusterCheck) -> Iterator[RuleMatch]:
    for endpoint, status in check.view.statuses:
        if endpoint.is_configured and endpoint.other_members:
            responding = sum(row.observation is not None for row in check.view.listed)
            backends = comma_separated(sorted(map(check.view.label, (status.member_id, *endpoint.other_members))))
            yield RuleMatch(
                f"the endpoint is load-balanced across several members ({backends}); {responding} of "
                f"{format_count(len(check.view.listed), 'listed member')} responded",
                hint(
                    "Configure the client URL of each member, so that all members are monitored. List the members:",
                    ShellCommand("etcd-dr members"),
                ),
                member=endpoint.endpoint,
                evidence={"members": backends, "heard": responding, "listed": len(check.view.listed)},
            )


@rule.cluster(
    FindingCode(
        "endpoint.proxy",
        "warning, info",
        "The endpoint is an etcd gRPC proxy, so individual members cannot be checked through it. The severity is "
        "`info` if every member is also checked directly.",
        "Configure the client URL of each member.",
    )
)
def proxy_endpoint(check: ClusterCheck) -> Iterator[RuleMatch]:
    rows = check.view.listed
    are_all_reached = bool(rows) and all(row.observation is not None and not row.observation.is_proxy for row in rows)
    for endpoint in check.observation.endpoints:
        if endpoint.is_proxy:
            yield RuleMatch(
                "the endpoint is a gRPC proxy; every member was also checked directly"
                if are_all_reached
                else "the endpoint is a gRPC proxy, so the individual members cannot be checked through it",
                hint(
                    "Specify the client URL of each member. The proxy's --endpoints flag lists these URLs:",
                    ShellCommand("etcd-dr status health --endpoints URL,URL,URL"),
                ),
                member=endpoint.endpoint,
                evidence={"endpoint": endpoint.endpoint},
                severity=Severity.INFO if are_all_reached else Severity.WARNING,
            )


@rule.cluster(
    *FAULTS[Cause.NO_SPACE].codes,
    *FAULTS[Cause.FALSE_CORRUPT].codes,
    FindingCode(
        "alarm.other",
        "critical",
        "etcd raised an alarm that this version of etcd-dr does not recognize.",
        "See etcd's release notes.",
    ),
)
def alarms(check: ClusterCheck) -> Iterator[RuleMatch]:
    etcdctl = check.commands.etcdctl
    first_nospace_member = ""  # The NOSPACE remedy covers all members, so only the first finding includes it.
    for alarm, endpoints in active_alarms(check.view).items():
        code = {"NOSPACE": "alarm.nospace", "CORRUPT": "alarm.corrupt"}.get(alarm.kind, "alarm.other")
        if alarm.kind == "NOSPACE":
            remedy = (
                f"Resolve the NOSPACE alarm on {first_nospace_member}. The same steps also clear this alarm."
                if first_nospace_member
                else nospace_hint(check)
            )
            summary, next_step = describe_fault(Cause.NO_SPACE, make_room=remedy)
            first_nospace_member = first_nospace_member or check.view.label(alarm.member_id)
        elif alarm.kind == "CORRUPT":
            compare_command = etcdctl(endpoints[0], "endpoint", "hashkv", "--cluster", "-w", "table")
            summary, next_step = describe_fault(Cause.FALSE_CORRUPT, compare=compare_command)
        else:
            summary = f"etcd raised the alarm {alarm.kind}"
            inspect_command = etcdctl(endpoints[0], "alarm", "list")
            next_step = hint(
                "This version of etcd-dr does not recognize the alarm. See etcd's release notes. To list the "
                "alarms, run:",
                ShellCommand(inspect_command),
            )
        is_listed = check.view.members is None or check.view.members.by_id(alarm.member_id) is not None
        yield RuleMatch(
            summary if is_listed else f"{summary} (raised by a member that is no longer listed)",
            next_step,
            member=check.view.label(alarm.member_id),
            evidence={
                "kind": alarm.kind,
                "member_id": format_etcd_id(alarm.member_id),
                "member_is_listed": is_listed,
                "told_by": comma_separated(endpoints),
            },
            code=code,
        )


_DIVERGED = FindingCode(
    "members.diverged",
    "critical, warning",
    "Members have different revisions at the same applied index, or different HashKV values at the same revision.",
    "Keep a snapshot of each diverged copy. See `etcd-dr docs runbooks/divergence`.",
    may_be_transient=True,
)


@rule.cluster(_DIVERGED)
def diverged_by_revision(check: ClusterCheck) -> Iterator[RuleMatch]:
    """Report members that applied the same raft entries but have different revisions (etcd#13766).

    The finding becomes critical when a second health check confirms it.
    """
    diverged: list[tuple[EndpointObservation, MemberStatus]] = []
    is_confirmed = False
    for (left, left_status), (right, right_status) in combinations(check.view.statuses, 2):
        if _have_diverged(left, right):
            diverged += [(left, left_status), (right, right_status)]
            is_confirmed = is_confirmed or _had_diverged(check, {left_status.member_id, right_status.member_id})
    if not diverged:
        return

    first, _ = diverged[0]
    yield RuleMatch(
        "members that applied the same raft entries have different revisions"
        + ("" if is_confirmed else " (not yet confirmed by a second check)"),
        _compare_hashes_hint(check, first.endpoint),
        evidence={
            check.view.label_of(endpoint): f"revision {status.revision} at index {status.raft_applied_index}"
            for endpoint, status in diverged
        },
        about="revision",
        severity=Severity.CRITICAL if is_confirmed else Severity.WARNING,
    )


def _have_diverged(left: EndpointObservation, right: EndpointObservation) -> bool:
    """Return whether two members have diverged, based on their revisions.

    Idle members with the same applied index must have the same revision. This test is unreliable for busy members,
    because etcd does not read the two values atomically. In all other cases, the members have diverged if their
    revisions differ by more than their Raft indexes can explain.
    """
    left_status = left.latest_status
    right_status = right.latest_status
    are_idle = left.is_settled and right.is_settled
    if left_status and right_status and are_idle and left_status.raft_applied_index == right_status.raft_applied_index:
        return left_status.revision != right_status.revision
    return bool(left.unexplained_revisions(right) or right.unexplained_revisions(left))


def _had_diverged(check: ClusterCheck, pair: set[int]) -> bool:
    endpoints = check.history[-1].endpoints if check.history else ()
    before = {
        endpoint.latest_status.member_id: endpoint
        for endpoint in reversed(endpoints)
        if endpoint.latest_status is not None
    }
    return pair <= before.keys() and _have_diverged(*(before[member_id] for member_id in pair))


@rule.cluster(_DIVERGED)
def diverged_by_hash(check: ClusterCheck) -> Iterator[RuleMatch]:
    """Report members that have different HashKV values at the same revision and compact revision.

    The rule uses the hashes that were collected during snapshot verification. A health check does not request new
    hashes, because computing them slows the member down.
    """
    if check.snapshots is None:
        return
    witnesses = check.snapshots.witnesses
    newest = check.snapshots.newest
    for revision, compact_revision in sorted({(witness.revision, witness.compact_revision) for witness in witnesses}):
        hashes = {
            witness.member: witness.live_hash
            for witness in witnesses
            if (witness.revision, witness.compact_revision) == (revision, compact_revision)
        }
        (most_common_hash, votes), *others = Counter(hashes.values()).most_common()
        if not others:
            continue
        outliers = (
            [member for member, live_hash in hashes.items() if live_hash != most_common_hash]
            if votes * 2 > len(hashes)
            else []
        )
        yield RuleMatch(
            f"the data on {comma_separated(outliers)} differs from the data on the majority of members"
            if outliers
            else (
                f"the members {comma_separated(hashes)} have different data, and there is no majority to show which "
                "copy is "
                "correct"
            ),
            _compare_hashes_hint(check, check.view.reachable[0].endpoint if check.view.reachable else "URL"),
            evidence={member: f"hash {live_hash} at revision {revision}" for member, live_hash in hashes.items()}
            | {
                "revision": revision,
                "compact_revision": compact_revision,
                "snapshot_id": newest.id if newest else None,
            },
            about="hash",
        )


def _compare_hashes_hint(check: ClusterCheck, endpoint: str) -> str:
    return hint(
        "Compare the hashes while the cluster is idle:",
        ShellCommand(check.commands.etcdctl(endpoint, "endpoint", "hashkv", "--cluster", "-w", "table")),
        "Keep a snapshot of each diverged copy, then replace the member that differs from the majority. If there is "
        "no majority, or if the leader has diverged, get help before you change anything.",
    )


@rule.hosts(
    FindingCode(
        "data.several_clusters",
        "critical",
        "Members reject each other's connections.",
        "Do not wipe any node until you know which cluster is the correct one. A restore assigns a new "
        "cluster ID, and a node that was not restored keeps the old ID.",
        "The cluster ID in the header of each node's WAL.",
    )
)
def mixed_cluster_data(observation: HostsObservation) -> Iterator[RuleMatch]:
    nodes: dict[str, list[str]] = {}
    for node in observation.nodes:
        if node.data is not None and node.data.cluster_id is not None:
            nodes.setdefault(format_etcd_id(node.data.cluster_id), []).append(node.name)
    if len(nodes) > 1:
        yield RuleMatch(
            "the nodes have data from different clusters: "
            + "; ".join(f"{cluster} on {comma_separated(names)}" for cluster, names in nodes.items()),
            hint(
                "Do not wipe any node. Either only some nodes were restored, or a node came from another cluster. "
                "Identify the correct cluster:",
                ShellCommand("etcd-dr members"),
                ShellCommand("etcd-dr snapshot list"),
                "Then plan a recovery:",
                ShellCommand("etcd-dr restore"),
            ),
            evidence={cluster: comma_separated(names) for cluster, names in nodes.items()},
        )
