"""Finds data that someone else has installed during an unfinished recovery, so that an abort does not replace it.

A manual restore and a second recovery both leave such data. Its cluster is usually the one that is serving requests.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence, Set

from etcd_dr.domain.cluster import INITIAL_REVISION, format_etcd_id, quorum_size
from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.execution.position import RecoveryPosition
from etcd_dr.domain.recovery.plan import aside_suffix
from etcd_dr.domain.recovery.steps import FenceWriters, PlaceData, PlanStep, SetDataAside, StartEtcd, StopEtcd


def find_nodes_with_foreign_data(position: RecoveryPosition, data_by_node: Mapping[str, DataState]) -> list[str]:
    """Return those of the nodes on which an abort would stop or start etcd that have someone else's data."""
    if position.plan.method is RecoveryMethod.RESERVE:  # A plan that reattaches volumes installs unknown data itself.
        return []
    names = {
        step.node for step in position.started if isinstance(step, StopEtcd | StartEtcd | SetDataAside | PlaceData)
    }
    return [name for name, data in data_by_node.items() if name in names and _is_foreign(data, name, position)]


def is_safe_to_undo(step: PlanStep, foreign_nodes: Sequence[str]) -> bool:
    """Return whether undoing the step leaves the other cluster intact, and starts no second cluster next to it."""
    if not foreign_nodes or step.can_become_stale or isinstance(step, FenceWriters):
        return True
    return isinstance(step, StopEtcd) and step.node in foreign_nodes


def describe_foreign_data(foreign_nodes: Sequence[str], position: RecoveryPosition) -> str:
    change = f"The data on {', '.join(foreign_nodes)} was changed outside this recovery"
    effect = "The abort leaves all data directories where they are, and starts etcd on no other node"
    moved = [step.node for step in position.started if isinstance(step, SetDataAside)]
    if not moved:
        return f"{change}, for example by a manual restore. {effect}"
    return (
        f"{change}. Either someone has restored it, or etcd has started on an empty directory and has none of the old "
        f"keys. {effect}. Old data on {', '.join(moved)} remains in the directories whose names end in "
        f"{aside_suffix(position.plan.recovery_id)}"
    )


def _is_foreign(data: DataState, node: str, position: RecoveryPosition) -> bool:
    plan = position.plan
    # A database that is being written may be unreadable, so an unknown revision counts as data.
    is_new = data.peek is not None and data.peek.revision <= INITIAL_REVISION
    if data.cluster_id is None or not data.database_bytes or is_new:
        return False
    cluster_id = format_etcd_id(data.cluster_id)
    if plan.expected is not None and cluster_id == plan.expected.cluster_id:
        own_urls = {url for member in plan.expected.members for url in member.peer_urls}
        own_urls |= {url for step in plan.steps for url in step.joining_peer_urls}
        return _has_quorum_elsewhere(data, own_urls)
    planned = next((member.data for member in plan.facts.members if member.node == node), "empty")
    if cluster_id not in (planned, plan.facts.cluster_id):
        return plan.facts.cluster_id is not None or planned not in ("unknown", "unseen")
    # A manual restore can produce the old cluster ID. The real old data is then still where the recovery has put it.
    is_old_data_aside = any(path.endswith(aside_suffix(plan.recovery_id)) for path in data.set_aside)
    return is_old_data_aside and not _may_have_rejoined(node, position)


def _has_quorum_elsewhere(data: DataState, own_urls: Set[str]) -> bool:
    """Return whether someone else has added so many members to the new cluster that it would outlive an abort."""
    members = list(data.peek.peer_urls.values()) if data.peek is not None else []
    return sum(own_urls.isdisjoint(urls) for urls in members) >= quorum_size(len(members))


def _may_have_rejoined(node: str, position: RecoveryPosition) -> bool:
    """Return whether the recovery has started a new member of the old cluster, even if an abort has stopped it again."""
    plan, progress = position.plan, position.progress
    start_ids = {step.id for step in plan.steps if isinstance(step, StartEtcd) and step.node == node}
    return plan.expected is None and not start_ids.isdisjoint({*progress.started_steps, *progress.undone_steps})
