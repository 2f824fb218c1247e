"""Rules for cluster membership: consistent member lists, learners, and the mapping between members and nodes."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime

from etcd_dr.domain.cluster import Member, MemberList, MemberStatus, format_etcd_id
from etcd_dr.domain.findings import FindingCode, Severity
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.faults import FAULTS, check_peer_urls, describe_fault
from etcd_dr.domain.health.findings import rule
from etcd_dr.domain.health.findings.rule import RuleMatch, comma_separated
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.health.report import LOCAL_ONLY_URL_MESSAGE
from etcd_dr.domain.members.observation import EndpointObservation
from etcd_dr.domain.members.several_clusters import save_command
from etcd_dr.domain.members.urls import same_host_port
from etcd_dr.domain.nodes.etcd import parse_flags
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.stored_membership import RoleEvidence
from etcd_dr.domain.text import format_count
from etcd_dr.domain.timestamps import format_rfc3339_exact
from etcd_dr.hints import ShellCommand, hint

_FALSE_VALUES = ("0", "f", "false")  # The values that Go's strconv.ParseBool treats as false, in lowercase.


@rule.member(
    FindingCode(
        "member.forces_new_cluster",
        "warning",
        "A member still runs with --force-new-cluster from an earlier recovery. Its next restart removes "
        "all other members.",
        "Remove the flag now. `etcd-dr doctor` shows the file and the line.",
    )
)
def forces_new_cluster(check: ClusterCheck, endpoint: EndpointObservation, _: MemberStatus) -> Iterator[RuleMatch]:
    flags = parse_flags(endpoint.http.command_line.value or ())
    if flags.get("force-new-cluster", "0").lower() not in _FALSE_VALUES:
        yield RuleMatch(
            "the member was started with --force-new-cluster, so its next restart would remove all other members "
            "from the cluster",
            hint(
                f"Remove the flag now, while the cluster is still healthy. Edit {check.commands.settings_location}.",
                hint("To find where the flag is set, run:", ShellCommand("etcd-dr doctor"))
                if check.commands.supports_doctor
                else "",
            ),
            evidence={"voters": len(check.view.members.voters) if check.view.members else None},
        )


@rule.member(
    FindingCode(
        "members.lists_differ",
        "warning",
        "A member reports a different member list than the most up-to-date member.",
        "Wait a few seconds. If the problem persists, the member is partitioned or was restored separately.",
        may_be_transient=True,
    )
)
def lists_differ(check: ClusterCheck, endpoint: EndpointObservation, _: MemberStatus) -> Iterator[RuleMatch]:
    reference = check.view.reported_members
    member_list = endpoint.members.value
    if reference is None or member_list is None:
        return
    actual = _describe_members(member_list)
    expected = _describe_members(reference)
    if actual.keys() != expected.keys():
        yield RuleMatch(
            "this member reports a different member list than the most up-to-date member",
            hint(
                "The member should catch up within seconds. If it does not, it is partitioned or was restored "
                "separately. To show its member list, run:",
                ShellCommand(check.commands.etcdctl(endpoint.endpoint, "member", "list", "-w", "table")),
            ),
            evidence={
                "only_here": comma_separated(text for row, text in actual.items() if row not in expected),
                "missing_here": comma_separated(text for row, text in expected.items() if row not in actual),
                "compared_with": check.view.members_from,
            },
        )


def _describe_members(members: MemberList) -> dict[tuple[int, bool, tuple[str, ...]], str]:
    return {
        (member.id, member.is_learner, tuple(sorted(member.peer_urls))): (
            f"{member.label} ({'learner' if member.is_learner else 'voter'}, {comma_separated(member.peer_urls)})"
        )
        for member in members.members
    }


@rule.cluster(
    FindingCode(
        "member.never_started",
        "warning",
        "A member was added but never started. If it is a voting member, it still counts toward quorum.",
        "Start the member or remove it.",
    )
)
def never_started(check: ClusterCheck) -> Iterator[RuleMatch]:
    for row in check.view.listed:
        if not row.has_started:
            yield RuleMatch(
                "the member was added but never started"
                + ("" if row.member.is_learner else ", and it still counts toward quorum"),
                _start_or_remove_hint(check, row.member),
                member=row.label,
                evidence={"peer_urls": comma_separated(row.member.peer_urls), "is_learner": row.member.is_learner},
            )


def _start_or_remove_hint(check: ClusterCheck, member: Member) -> str:
    """Return a hint for starting or removing a member that was added but never started.

    The member can be removed only if the cluster has quorum.

    New members must be started one at a time, because two members that start together deadlock. Each waits indefinitely
    for the other to answer a version query before it serves any peer requests (server/etcdserver/cluster_util.go,
    getDowngradeEnabledFromRemotePeers).
    """
    start = f"Start the member at {comma_separated(member.peer_urls)} with --initial-cluster-state=existing."
    if sum(not row.has_started for row in check.view.listed) > 1:
        start += (
            " Wait until this member serves requests before you start the next member. Members that join "
            "simultaneously block each other."
        )
    if check.quorum.verdict.has_quorum:
        return hint(start, "If the member was added by mistake, see `etcd-dr docs runbooks/members`.")
    potential_voters = [
        row for row in check.view.listed if not row.member.is_learner and (row.observation or not row.has_started)
    ]
    if member.is_learner or len(potential_voters) < (check.quorum.needed or 0):
        return hint(
            "Starting this member would not restore quorum. Restore quorum first. List the recovery methods:",
            ShellCommand("etcd-dr restore"),
        )
    return hint(
        f"{start} Starting the member restores quorum.",
        "If no machine has that peer address, you can rebuild the cluster from the existing data. Find the member's "
        "name with the following command, then rerun the command with --assume-lost NAME:",
        ShellCommand("etcd-dr restore"),
    )


@rule.cluster(
    FindingCode(
        "member.not_listed",
        "warning",
        "A running member is not in the cluster's member list. It was removed, or it belongs to another cluster.",
        "Unless the finding confirms the removal, save the member's data first. Then stop the process and move its data "
        "directory aside.",
        "The member list, and the hashes of the member and the cluster at a common revision.",
    )
)
def not_listed(check: ClusterCheck) -> Iterator[RuleMatch]:
    for endpoint, status in check.view.statuses:
        if check.view.members is None or check.view.members.by_id(status.member_id) is not None:
            continue
        if endpoint.endpoint in check.view.clusters[0].removed:
            summary = "the member was removed from the cluster, but its process is still running"
            source = check.view.members_from or endpoint.endpoint
            advice = hint(
                "Stop the process and move its data directory aside. To show the current member list, run:",
                ShellCommand(check.commands.etcdctl(source, "member", "list", "-w", "table")),
            )
        else:
            summary = "the member is not in the member list, so it was either removed or belongs to another cluster"
            advice = hint(
                "The member may have data that exists nowhere else. Save it before you change the node:",
                save_command(endpoint.endpoint, "NEW-FILE"),
            )
        yield RuleMatch(
            summary,
            advice,
            member=endpoint.endpoint,
            evidence={"member_id": format_etcd_id(status.member_id), "compared_with": check.view.members_from},
        )


@rule.cluster(
    FindingCode(
        "member.learner",
        "info",
        "A member is a learner and does not vote.",
        "Promote the learner after it has caught up.",
    ),
    FindingCode(
        "member.learner_stuck",
        "warning",
        "A member has been a learner for 15 minutes or longer.",
        "Promote the learner, or find out why it does not catch up.",
    ),
)
def learner(check: ClusterCheck) -> Iterator[RuleMatch]:
    readings = [metrics for endpoint in check.view.reachable if (metrics := endpoint.http.metrics.value) is not None]
    disputed = {dispute.member.id for dispute in check.view.disputed}
    max_applied_index = max((status.raft_applied_index for _, status in check.view.statuses), default=0)
    for row in check.view.listed:
        if not (row.member.is_learner and row.has_started) or row.member.id in disputed:
            continue
        since = _learner_since(check, row.member.id)
        waited_seconds = (check.now - since).total_seconds()
        is_stuck = waited_seconds >= check.thresholds.learner_stuck_seconds
        yield RuleMatch(
            f"the member has been a learner for {format_count(round(waited_seconds / 60), 'minute')}"
            if is_stuck
            else "the member is a learner and does not vote",
            check.commands.promote_hint(format_etcd_id(row.member.id)),
            member=row.label,
            evidence={
                "learner_since": format_rfc3339_exact(since),
                "entries_behind": max_applied_index - row.status.raft_applied_index if row.status else None,
                "promote_failures": max(
                    (sum(metrics.learner_promote_failures.values()) for metrics in readings), default=0.0
                ),
            },
            code="member.learner_stuck" if is_stuck else "member.learner",
        )


@rule.cluster(
    FindingCode(
        "member.never_votes",
        "warning",
        "A learner is incorrectly listed as a voting member because its address was changed before promotion.",
        "The member can no longer be promoted. Remove it, move its data directory aside, and add it again.",
        "The member list, compared with the member's metrics and with the raft configuration in the databases.",
        may_be_transient=True,
    )
)
def never_votes(check: ClusterCheck) -> Iterator[RuleMatch]:
    for dispute in check.view.disputed:
        if dispute.is_actually_learner:
            member_id = format_etcd_id(dispute.member.id)
            remedy = hint("Restore quorum first. List the recovery methods:", ShellCommand("etcd-dr restore"))
            if check.quorum.verdict.has_quorum:
                remedy = hint("Plan a recovery to replace the member:", ShellCommand("etcd-dr restore"))
            yield RuleMatch(
                f"the member is listed as a voting member but never votes: {_WITNESS_DESCRIPTIONS[dispute.evidence]}",
                hint("The member can no longer be promoted and does not count toward quorum.", remedy),
                member=dispute.member.label,
                evidence={"member_id": member_id, "member_list": "voter", dispute.evidence.value: "learner"},
            )


_WITNESS_DESCRIPTIONS = {
    RoleEvidence.METRICS: "its etcd_server_is_learner metric shows that it is a learner",
    RoleEvidence.DATABASE: "the stored raft configuration lists it as a learner",
}


def _learner_since(check: ClusterCheck, member_id: int) -> datetime:
    since = check.now
    for earlier in reversed(check.history):
        lists = [endpoint.members.value for endpoint in earlier.endpoints if endpoint.members.value is not None]
        if not lists:
            continue
        if not any(row is not None and row.is_learner for row in (members.by_id(member_id) for members in lists)):
            break
        since = earlier.taken_at
    return since


@rule.cluster(
    FindingCode(
        "member.unwatched",
        "warning, info",
        "A member has no configured endpoint. The severity is `info` if the member is reachable "
        "only from its own host.",
        "Add the member's client URL to `etcd.endpoints`, or run the check on the member's host.",
    )
)
def unmonitored(check: ClusterCheck) -> Iterator[RuleMatch]:
    out_of_reach = [row for row in check.view.listed if row.is_loopback_only and row.has_started]
    if out_of_reach:
        yield RuleMatch(
            f"{comma_separated(sorted(row.label for row in out_of_reach))}: {LOCAL_ONLY_URL_MESSAGE}",
            hint(
                "To check these members, run this command on each member's host:", ShellCommand("etcd-dr status health")
            ),
            evidence={
                "client_urls": comma_separated({url: None for row in out_of_reach for url in row.member.client_urls})
            },
            severity=Severity.INFO,
        )
    for row in check.view.listed:
        if row.observation is None and not row.failed_endpoints and row.has_started and row not in out_of_reach:
            urls = comma_separated(row.member.client_urls)
            yield RuleMatch(
                "the member is not monitored because its endpoint was not queried",
                f"Add the member's client URL to etcd.endpoints ({urls or 'the member does not advertise one'}).",
                member=row.label,
                evidence={"client_urls": urls, "is_learner": row.member.is_learner},
            )


@rule.hosts(
    FindingCode(
        "member.no_node",
        "warning",
        "A member has no matching node but still counts toward quorum.",
        "After you confirm that the node is permanently gone, replace the machine. To shrink the cluster instead, run "
        "`etcdctl member remove ID` while the cluster has quorum.",
        "The member list, compared with each node's member ID, peer URLs and name.",
    )
)
def members_without_nodes(observation: HostsObservation) -> Iterator[RuleMatch]:
    if observation.several_clusters or any(node.etcd is None for node in observation.nodes):
        return  # The member may run in another cluster, or on a node that could not be inspected.

    # etcd 3.6 lists removed members that remain in its database. Skip them, because removing one crashes all members.
    stale_members = [
        str(finding.evidence.get("members"))
        for finding in observation.health
        if finding.code == "members.removed_in_database"
    ]
    explained_ids = {member.id for node in observation.nodes if (member := observation.member_of(node)) is not None}
    for node in observation.nodes:
        stored = node.records.stored_members if node.records is not None else None
        if stored is not None:
            explained_ids |= {record.id for record in stored.misrecorded() if record.is_removed}

    for member in observation.members:
        member_id = format_etcd_id(member.id)
        if member.id not in explained_ids and not any(f"({member_id})" in names for names in stale_members):
            vote = (
                "The member is a learner and does not vote yet"
                if member.is_learner
                else "The member counts toward quorum"
            )
            remedy = observation.commands.replace_machine_hint(member.label) or hint(
                "If the node is permanently gone and will not be replaced, remove the member by ID, not by name:",
                ShellCommand(f"etcdctl member remove {member_id}"),
            )
            if observation.has_quorum is False:
                remedy = hint(
                    "If the node is permanently gone, restore quorum first, because members cannot be removed "
                    "without quorum. List the recovery methods:",
                    ShellCommand("etcd-dr restore"),
                )
            yield RuleMatch(
                f"member {member.label} ({member_id}) does not run on any of the inspected nodes",
                hint(f"{vote}. If its node exists, add the node to control_plane.nodes.", remedy),
                member=member.label,
                evidence={"peer_urls": comma_separated(member.peer_urls), "is_learner": member.is_learner},
            )


@rule.host(
    FindingCode(
        "node.no_member",
        "warning",
        "A node runs an etcd instance that is not a cluster member.",
        "Plan a recovery to rejoin the node to the cluster. The recovery moves the node's old data aside.",
        "The member list, compared with each node's member ID, peer URLs and name.",
    )
)
def node_without_member(observation: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    if (
        not observation.members
        or observation.several_clusters
        or node.etcd is None
        or not node.etcd.settings
        or observation.member_of(node) is not None
    ):
        return
    has_data = node.data is not None and not node.data.is_empty
    yield RuleMatch(
        f"etcd on this node ({node.etcd.member_name}) is not a cluster member"
        + (", and its data directory belongs to a removed member" if has_data else ""),
        hint(
            "The member was removed or never added. Plan a recovery to join the node to the cluster:",
            ShellCommand("etcd-dr restore"),
            "The old data must be moved aside first. The plan includes that step." if has_data else "",
        ),
        evidence={
            "peer_urls": comma_separated(node.etcd.urls("initial-advertise-peer-urls")) or None,
            "member_id": format_etcd_id(node.data.member_id) if node.data and node.data.member_id else None,
        },
    )


@rule.host(*FAULTS[Cause.ADDRESS_CHANGED].codes)
def host_address_changed(observation: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    """Report a node whose advertised peer URLs differ from the URLs registered in the cluster.

    etcd reads --initial-advertise-peer-urls only at bootstrap, so the mismatch is harmless as long as the peers can
    reach the member.
    """
    member = observation.member_of(node)
    advertised_urls = node.etcd.urls("initial-advertise-peer-urls") if node.etcd is not None else ()
    if node.etcd is None or not advertised_urls or (member is None and observation.members):
        return
    listed = member.peer_urls if member is not None else None
    outdated_urls = check_peer_urls(node, listed=listed).stale_urls
    registered_urls = listed or outdated_urls
    if not registered_urls or any(
        same_host_port(advertised, registered) for advertised in advertised_urls for registered in registered_urls
    ):
        return
    is_unreachable = bool(outdated_urls) or any(
        finding.code in ("peer.disconnected", "member.unreachable")
        and member is not None
        and member.label in (finding.about, finding.member)
        for finding in observation.health
    )
    if not is_unreachable:
        severity = Severity.INFO
    elif observation.has_quorum is False:
        severity = Severity.CRITICAL
    else:
        severity = Severity.WARNING

    command = node.command("ip -brief address")
    yield RuleMatch(
        *describe_fault(
            Cause.ADDRESS_CHANGED,
            known=comma_separated(registered_urls),
            own=comma_separated(advertised_urls),
            look=command,
        ),
        severity=severity,
    )
