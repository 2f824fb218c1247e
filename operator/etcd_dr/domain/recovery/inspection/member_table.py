"""Determine a cluster's members, their voting status and their nodes."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from urllib.parse import urlsplit

from etcd_dr.domain.cluster import Member, format_etcd_id
from etcd_dr.domain.database import DatabasePeek
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.members.cluster_view import ClusterView, status_of
from etcd_dr.domain.members.observation import NOT_PROBED, EndpointObservation
from etcd_dr.domain.members.urls import same_host_port, url_host_port
from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.recovery.assessment import (
    AssessmentInput,
    MemberAssessment,
    MemberVerdict,
    NodeInspection,
)
from etcd_dr.domain.recovery.inspection.store_ownership import find_unrelated_cluster_ids
from etcd_dr.domain.snapshots.file_sources import find_files_snapshot
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.stored_membership import ActualRole, MisrecordedMember, StoredMembers, correct_members

_K3S_NAME_SUFFIX = re.compile(r"-[0-9a-f]{8}$", re.ASCII)
"""Matches the suffix that k3s and RKE2 append to the node name to form the member name.

If the node loses its data, the suffix is lost too.
"""


@dataclass(frozen=True, slots=True)
class MemberTable:
    """The cluster's members and their nodes, sorted by name.

    `source` describes where the member list came from. `removed` contains listed members that are no longer in the Raft
    configuration.
    """

    rows: tuple[MemberAssessment, ...]
    source: str
    is_live: bool
    removed: tuple[MisrecordedMember, ...] = ()


def build_member_table(inputs: AssessmentInput, view: ClusterView, *, cluster_id: int | None) -> MemberTable:
    """Determine the cluster's members and match them to the configured nodes.

    - The live member list is preferred. The fallbacks are the newest database on the nodes, the newest manifest that
      lists members, and finally the nodes' etcd settings. On Talos, another cluster's manifests are ignored.
    - If a database or a member's metrics contradict the list, the Raft configuration determines which members vote (see
      `domain/health/membership.py`).
    - A member missing from a newer database is treated as removed and non-voting.
    - etcd allows duplicate member names, so the member ID or node name is appended to duplicates.
    - An unmatched node gets its own row. It may be a replacement node, or its member may have been removed.

    `cluster_id` is None if the cluster's ID is unknown.
    """
    manifest = None
    if view.members is not None:
        members = view.members.members
        source = f"the response of {view.members_from}"
    else:
        # If the Talos CA shows that the store belongs to another cluster, its member list does not apply.
        is_unrelated = inputs.ca_cluster_id is not None and find_unrelated_cluster_ids(inputs)
        snapshots = () if is_unrelated else inputs.snapshots
        manifest = next((s.manifest for s in reversed(snapshots) if s.manifest.topology), None)
        members = manifest.members if manifest else ()
        source = f"the manifest of snapshot {manifest.id}" if manifest else "the etcd settings on the nodes"
    newest = _newest_database(inputs, view, cluster_id)
    is_newest = manifest is None or (newest is not None and newest.revision >= manifest.database.revision)
    if newest is not None and {m.peer_urls for m in newest.members} == {m.peer_urls for m in members}:
        # A snapshot of an aborted recovery has a higher revision and the same machines, but other member IDs.
        is_newest |= {member.id for member in members}.isdisjoint(member.id for member in newest.members)
    if view.members is None and newest is not None and newest.members and is_newest:
        # Up to etcd 3.5.19, the database still lists a promoted member as a learner (etcd-io/etcd#19557). Without the
        # Raft configuration, the learner flag can be trusted only for a member that has never started.
        stored = StoredMembers.of(newest.members, newest.raft)
        voting = tuple(replace(member, is_learner=member.is_learner and not member.name) for member in newest.members)
        members = voting if stored.raft is None else stored.corrected
        source = "the newest database on the nodes"

    misrecorded = inputs.find_misrecorded_members(cluster_id) if _raft_ignores_removed_members(view) else ()
    ids = {member.id for member in members}
    removed = tuple(entry for entry in misrecorded if entry.actual_role is ActualRole.REMOVED and entry.id in ids)
    members = correct_members(members, removed if view.members is not None else misrecorded)

    matches = _match_nodes(members, inputs.inspections, cluster_id, talos_addresses(inputs.snapshots))
    rows = [_build_row(member, matches.get(member.id), view, is_voter=not member.is_learner) for member in members]
    matched_nodes = {inspection.node for inspection in matches.values()}
    for inspection in inputs.inspections:
        if inspection.node in matched_nodes:
            continue
        data = inspection.data
        has_cluster_data = data is not None and cluster_id is not None and inputs.data_cluster_id(data) == cluster_id
        # An unmatched node counts as a voter only if the member list is missing or may be outdated.
        is_voter = not members or (view.members is None and has_cluster_data)
        row = _build_row(None, inspection, view, is_voter=is_voter)
        is_learner = row.observation is not None and status_of(row.observation).is_learner
        rows.append(replace(row, is_voter=False) if is_learner else row)

    if newest is not None:
        live_members = view.members.members if view.members else ()
        for index, row in enumerate(rows):
            if _was_removed(row, newest) or _is_stale_entry(row, newest=newest, live_members=live_members):
                rows[index] = replace(row, is_voter=False)
    return MemberTable(
        tuple(sorted(_with_unique_names(rows), key=lambda row: row.name)),
        source,
        is_live=view.members is not None,
        removed=removed,
    )


def _raft_ignores_removed_members(view: ClusterView) -> bool:
    """Return whether Raft ignores stale member list entries for removed members (etcd 3.6 and earlier)."""
    versions = (EtcdVersion.parse(status.version) for _, status in view.statuses)
    return all(version is None or version.major_minor < (3, 7) for version in versions)


def _newest_database(inputs: AssessmentInput, view: ClusterView, cluster_id: int | None) -> DatabasePeek | None:
    """Return the newest database, or None if the live member list is at least as new.

    The live member list can be outdated. For example, if all other members are down, a removed member may keep running
    and report its old member list. A learner responds, but does not report a member list.
    """
    databases = []
    for inspection in inputs.inspections:
        data = inspection.data
        if not data or not data.peek or inputs.data_cluster_id(data) != cluster_id:
            continue
        # A database that does not list its own member belongs to a removed member or has no usable member list.
        if data.member_id in data.peek.peer_urls:
            databases.append(data.peek)

    # A restore starts a new Raft log, and on Talos it does not change the ID by which the data was selected above.
    newest = max(databases, key=lambda peek: (peek.revision, _applied_index(peek)), default=None)
    live_index = max((status.raft_applied_index for _, status in view.statuses), default=0)
    is_needed = newest is not None and (view.members is None or _applied_index(newest) > live_index)
    return newest if is_needed else None


def _applied_index(peek: DatabasePeek) -> int:
    return peek.consistent_index or 0


def _was_removed(row: MemberAssessment, newest: DatabasePeek) -> bool:
    """Return whether the `newest` database shows that the member has been removed from the cluster.

    Compares the member lists in `newest` and in the member's own database. They must share at least two members, to
    rule out a member that bootstrapped a new cluster with the same ID.

    Returns False if the node already has a replacement member, which counts as a voter regardless of the data on disk.
    """
    data = row.data
    if data is None or data.peek is None or data.member_id is None or row.id in newest.peer_urls:
        return False
    shared = data.peek.peer_urls.keys() & newest.peer_urls.keys()
    return data.member_id not in shared and len(shared) > 1 and 0 < _applied_index(data.peek) < _applied_index(newest)


def _is_stale_entry(row: MemberAssessment, *, newest: DatabasePeek, live_members: Sequence[Member]) -> bool:
    shared = newest.peer_urls.keys() & {member.id for member in live_members}
    return row.member is not None and row.member in live_members and row.member.id not in shared and len(shared) > 1


def _with_unique_names(rows: Sequence[MemberAssessment]) -> Iterator[MemberAssessment]:
    member_name_counts = Counter(row.name for row in rows if row.member)
    row_name_counts = Counter(row.name for row in rows)
    for row in rows:
        if row.member and member_name_counts[row.name] > 1:
            yield replace(row, name=f"{row.name}-{format_etcd_id(row.member.id)}")
        elif not row.member and row_name_counts[row.name] > 1:
            is_new = row.inspection is not None and row.inspection.is_new
            yield replace(row, name=f"{row.name}-{'new' if is_new else row.node}")
        else:
            yield row


def talos_addresses(snapshots: Sequence[Snapshot]) -> dict[str, str]:
    """Map member names to the addresses of the Talos API, for members whose etcd uses another address.

    The newest snapshot lacks the address of a node that was down, so the last one with all configurations is read too.
    """
    if not snapshots or snapshots[-1].summary.source_kind != "talos":
        return {}
    addresses: dict[str, str] = {}
    for snapshot in (find_files_snapshot(snapshots[-1], snapshots), snapshots[-1]):
        addresses |= {
            member.name: member.talos_address for member in snapshot.manifest.topology if member.talos_address
        }
    return addresses


def _match_nodes(
    members: Sequence[Member],
    inspections: Sequence[NodeInspection],
    cluster_id: int | None,
    api_addresses: Mapping[str, str],
) -> dict[int, NodeInspection]:
    matches = _match_by_data(members, inspections, cluster_id)
    matched_nodes = {inspection.node for inspection in matches.values()}
    for criterion in range(5):
        for member in members:
            unmatched = (inspection for inspection in inspections if inspection.node not in matched_nodes)
            inspection = next(
                (
                    inspection
                    for inspection in unmatched
                    if _match_criteria(member, inspection, cluster_id, api_addresses)[criterion]
                ),
                None,
            )
            if member.id not in matches and inspection is not None:
                matches[member.id] = inspection
                matched_nodes.add(inspection.node)
    return matches


def _match_by_data(
    members: Sequence[Member], inspections: Sequence[NodeInspection], cluster_id: int | None
) -> dict[int, NodeInspection]:
    """Match the members whose data identifies their node, even if the nodes have exchanged their addresses.

    The data could also be a copy on another member's node. It therefore counts only if no other node has it, and if
    either this node alone has the member's name, or the data of the member at this node's address was found too.
    """
    nodes_by_id: dict[int | None, list[NodeInspection]] = defaultdict(list)
    for inspection in inspections:
        data = inspection.data
        if data is not None and not inspection.is_new and _may_belong_to(data, cluster_id):
            nodes_by_id[data.member_id].append(inspection)
    located = [member for member in members if len(nodes_by_id[member.id]) == 1]
    matches = {}
    for member in located:
        [inspection] = nodes_by_id[member.id]
        named = [other for other in inspections if other.launch and other.launch.member_name == member.name]
        if named == [inspection] or any(_has_peer_url(inspection, other) for other in located):
            matches[member.id] = inspection
    return matches


def _may_belong_to(data: DataState, cluster_id: int | None) -> bool:
    return cluster_id is None or data.cluster_id in (None, cluster_id)


def _has_peer_url(inspection: NodeInspection, member: Member) -> bool:
    launch = inspection.launch
    return launch is not None and any(same_host_port(a, b) for a in launch.peer_urls for b in member.peer_urls)


def _match_criteria(
    member: Member, inspection: NodeInspection, cluster_id: int | None, api_addresses: Mapping[str, str]
) -> tuple[bool, bool, bool, bool, bool]:
    """Return the result of each check for matching a member to a node, most reliable first.

    Peer URLs are more reliable than the member ID, because a replaced member gets a new ID but stays on the same node.
    A new machine that reuses a member's name is not that member's node, because the old machine may still be running.
    """
    launch = inspection.launch
    data = inspection.data
    hosts = {urlsplit(url).hostname for url in (*member.peer_urls, *member.client_urls)}
    hosts.add(api_addresses.get(member.name))
    has_name_suffix = launch is not None and launch.server is not None
    node_name = _K3S_NAME_SUFFIX.sub("", member.name) if has_name_suffix else member.name
    matches_by_name = not inspection.is_new
    return (
        _has_peer_url(inspection, member),
        matches_by_name and launch is not None and bool(member.name) and launch.member_name == member.name,
        data is not None and data.member_id == member.id and _may_belong_to(data, cluster_id),
        matches_by_name and inspection.node == node_name,
        bool(hosts & {inspection.node, *re.split(r"[@\s/\[\]]+", inspection.location)}),
    )


def _build_row(
    member: Member | None, inspection: NodeInspection | None, view: ClusterView, *, is_voter: bool
) -> MemberAssessment:
    launch = inspection.launch if inspection else None
    listed_urls = member.client_urls if member else ()
    configured_urls = launch.client_urls if launch else ()
    client_urls = (*listed_urls, *configured_urls)
    if member is not None:
        observation = next((e for e in view.reachable if view.member_id(e) == member.id), None)
        listed_failures = next((row.failed_endpoints for row in view.listed if row.member.id == member.id), ())
    else:
        observation = next(_matching_endpoints(view.reachable, client_urls), None)
        listed_failures = ()
    foreign = next(_matching_endpoints(view.foreign, client_urls), None)
    failed_endpoints = tuple(
        {e.endpoint: e for e in (*listed_failures, *_matching_endpoints(view.unreachable, client_urls))}.values()
    )
    # After a change of address, the member will start at its configured URLs instead of the listed ones.
    outdated = set(map(url_host_port, listed_urls)) - set(map(url_host_port, configured_urls or listed_urls))
    likeliest = min(failed_endpoints, key=lambda failed: url_host_port(failed.endpoint) in outdated, default=None)
    queried = observation or foreign or likeliest
    name = (
        (member.name if member else "")
        or (launch.member_name if launch else "")
        or (inspection.node if inspection else "")
    )
    return MemberAssessment(
        name=name or format_etcd_id(member.id if member else 0),
        node=inspection.node if inspection else "",
        id=member.id if member else None,
        is_voter=is_voter,
        peer_urls=(member.peer_urls if member else ()) or (launch.peer_urls if launch else ()),
        client_urls=listed_urls or configured_urls,
        verdict=MemberVerdict.UNKNOWN,
        evidence=(),
        node_state=inspection.node_state if inspection else NOT_PROBED,
        endpoint=queried.endpoint if queried else next(iter(client_urls), ""),
        is_new_machine=inspection is not None and inspection.is_new_machine,
        member=member,
        inspection=inspection,
        observation=observation,
        foreign_observation=foreign,
        failed_endpoints=failed_endpoints,
    )


def _matching_endpoints(endpoints: Iterable[EndpointObservation], urls: Sequence[str]) -> Iterator[EndpointObservation]:
    return (e for e in endpoints if any(same_host_port(e.endpoint, url) for url in urls))
