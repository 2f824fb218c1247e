"""Decide whether the stores belong to the cluster that is being recovered.

A store is linked to the nodes if their data has one of its cluster IDs, or if they have an address of its newest regular
snapshot. A common history is not a link, because a clone also has one. Member names are not a link either, because
installers use the same names for every cluster.

- If nothing links the nodes to the store, they may have new addresses, or the store may be another cluster's. A
  recovery can read such a store, but does not write to it.
- If the stores belong to different clusters, the main store is used only if the nodes show that it is the right one.
"""

from __future__ import annotations

import shlex
from collections.abc import Collection, Sequence

from etcd_dr.domain.cluster import INITIAL_REVISION, parse_etcd_id
from etcd_dr.domain.cluster_fingerprint import ClusterMatch
from etcd_dr.domain.members.observation import Observation
from etcd_dr.domain.members.urls import same_host_port
from etcd_dr.domain.recovery.assessment import AssessmentInput, MemberAssessment, NodeInspection, StoreOwnership
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.machines import MachineMatch, MemberUrls, is_generic_url, match_machines
from etcd_dr.domain.snapshots.manifest import TopologyMember
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import format_count, format_timestamp
from etcd_dr.hints import ShellCommand, hint


def evaluate_store_ownership(inputs: AssessmentInput, members: Sequence[MemberAssessment]) -> StoreOwnership:
    catalog = inputs.catalog.value
    if catalog is None:
        return StoreOwnership()
    is_linked = _is_linked(inputs, catalog, first_ids=inputs.marker_cluster_ids[:1])
    is_foreign = is_linked is False
    links = {name: _is_linked(inputs, other) for name, other in inputs.foreign_catalogs.items()}
    main = catalog.stores[0].name if catalog.stores else ""

    matching = [name for name, link in links.items() if link]
    if matching and not is_linked:
        problem = hint(
            f"the main store, {main}, holds the backups of another cluster, and store {matching[0]} matches the nodes",
            "Correct the location of the main store in the configuration. To recover the cluster now, run:",
            _restore_command(matching[0]),
        )
        return StoreOwnership(is_foreign=True, problem=problem, is_main_store_wrong=True)
    has_main_data = any(member.snapshot_match is ClusterMatch.SAME for member in members)
    if links and not has_main_data and (matching or not is_linked):
        choices = (_describe_choice(name, entry) for name, entry in {main: catalog, **inputs.foreign_catalogs}.items())
        problem = hint("the stores belong to different clusters, and the nodes do not show which is right", *choices)
        return StoreOwnership(is_foreign=is_foreign, problem=problem)
    unreadable = [store.name for store in catalog.stores if store.failure is not None and store.name not in links]
    if is_foreign and unreadable:
        problem = hint(
            f"no readable store matches the nodes, and store {unreadable[0]} may have the right backups",
            "Make that store readable. If the nodes have new addresses, run `restore` with --allow-cluster-mismatch.",
        )
        return StoreOwnership(is_foreign=True, problem=problem)
    return StoreOwnership(is_foreign=is_foreign)


def find_unrelated_cluster_ids(inputs: AssessmentInput) -> tuple[int, ...]:
    """Return the IDs of the clusters on the nodes if nothing links them to the store, or else an empty tuple.

    Members without any writes are ignored, because a restore cannot discard their data.
    """
    catalog = inputs.catalog.value
    if catalog is None or not inputs.marker_cluster_ids:
        return ()
    is_linked = _is_linked(inputs, catalog, first_ids=inputs.marker_cluster_ids[:1])
    return _observed_cluster_ids(inputs) if is_linked is False else ()


def _is_linked(inputs: AssessmentInput, catalog: Catalog, *, first_ids: Collection[int] = ()) -> bool | None:
    """Return None if there is nothing to compare. `first_ids` has the ID of the cluster that created the store."""
    snapshots = _regular_snapshots(catalog)
    stored_ids = [parse_etcd_id(snapshot.summary.cluster_id or snapshot.summary.talos_ca) for snapshot in snapshots]
    if not snapshots or stored_ids[-1] is None:
        return None
    if snapshots[-1].summary.talos_ca is not None and inputs.ca_cluster_id is None:
        return None
    cluster_ids = _observed_cluster_ids(inputs)
    if {*cluster_ids, inputs.ca_cluster_id} & {*first_ids, *stored_ids} - {None}:
        return True
    topology = snapshots[-1].manifest.topology
    stored_urls = [url for member in topology for url in member.peer_urls]
    members = observed_members(inputs.inspections, inputs.observation)
    has_peer_url = any(same_host_port(stored, url) for stored in stored_urls for m in members for url in m.peer_urls)
    if has_peer_url or _is_linked_by_client_url(topology, members):
        return True
    has_old_node = any(node.launch and node.launch.peer_urls and not node.is_new_machine for node in inputs.inspections)
    return False if cluster_ids or (stored_urls and has_old_node) else None


def _is_linked_by_client_url(topology: Sequence[TopologyMember], members: Sequence[MemberUrls]) -> bool:
    """Compare the client URLs if the stored peer URLs may not be those of the cluster's machines.

    A manual restore sets the default peer URL. A single member does not use its peer URL, so it can keep an old one.
    """
    peer_urls = [url for member in topology for url in member.peer_urls]
    if len(topology) > 1 and not all(map(is_generic_url, peer_urls)):
        return False
    return match_machines(topology, members) is MachineMatch.CLIENT_URL


def _regular_snapshots(catalog: Catalog) -> list[Snapshot]:
    return [s for s in catalog.snapshots if not s.summary.is_safety_snapshot and not s.summary.is_imported]


def _observed_cluster_ids(inputs: AssessmentInput) -> tuple[int, ...]:
    statuses = (endpoint.latest_status for endpoint in inputs.observation.endpoints)
    cluster_ids = [status.cluster_id for status in statuses if status and status.revision > INITIAL_REVISION]
    for inspection in inputs.inspections:
        data = inspection.data
        if data is None or (data.peek is not None and data.peek.revision <= INITIAL_REVISION):
            continue
        if cluster_id := inputs.data_cluster_id(data):
            cluster_ids.append(cluster_id)
    return tuple(dict.fromkeys(cluster_ids))


def observed_members(inspections: Sequence[NodeInspection], observation: Observation) -> list[MemberUrls]:
    """Return the members according to the nodes' settings and the live member lists."""
    members: list[MemberUrls] = [node.launch for node in inspections if node.launch is not None]
    for endpoint in observation.endpoints:
        if endpoint.members.value is not None:
            members += endpoint.members.value.members
    return members


def _describe_choice(store: str, catalog: Catalog) -> str:
    snapshot = catalog.newest_verified
    content = "no verified snapshot"
    if snapshot is not None:
        keys = format_count(snapshot.summary.live_keys, "key")
        content = f"snapshot {snapshot.id}, taken at {format_timestamp(snapshot.taken_at)}, with {keys}"
    return hint(f"Store {store} has {content}. To use that store, run:", _restore_command(store))


def _restore_command(store: str) -> ShellCommand:
    return ShellCommand(f"etcd-dr restore --store {shlex.quote(store)}")
