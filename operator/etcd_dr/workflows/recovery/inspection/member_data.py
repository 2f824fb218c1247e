"""Read the parts of the members' files that show which writes each member has. Nothing is changed.

These reads follow a first assessment, which determines the revisions to compare. A read that fails is omitted, and the
second assessment then reports the result of the comparison as unknown.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from functools import partial
from typing import TypeVar

from etcd_dr.concurrency import run_all, start_call
from etcd_dr.domain.members.observation import NOT_PROBED, ProbeResult
from etcd_dr.domain.members.v2_keys import top_level_paths
from etcd_dr.domain.nodes.leftover_data import LeftoverSearch
from etcd_dr.domain.nodes.removed_settings import serves_v2
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.recovery.assessment import (
    Assessment,
    AssessmentInput,
    MemberAssessment,
    NodeInspection,
)
from etcd_dr.domain.recovery.inspection.shared_history import plan_record_reads
from etcd_dr.domain.recovery.record_samples import RecordSample, missing_revisions
from etcd_dr.domain.wal_position import WalPosition
from etcd_dr.errors import ConfigError, Failure, NodeError
from etcd_dr.ports.control_plane import ComparableNode, InspectableControlPlane, SearchableNode

ReadRecords = Callable[[Collection[int]], RecordSample]
_NodeT = TypeVar("_NodeT")
_ArgumentT = TypeVar("_ArgumentT")
_ResultT = TypeVar("_ResultT")

_READ_TIMEOUT_SECONDS = 60.0
_SEARCH_TIMEOUT_SECONDS = 10.0


def read_member_data(
    control_plane: InspectableControlPlane, inputs: AssessmentInput, assessment: Assessment
) -> tuple[NodeInspection, ...]:
    """Return the node inspections, with the record samples, WAL positions, v2 keys and leftover data."""
    pending_searches = start_call(_search_leftovers, control_plane, inputs, assessment)
    inspected = {inspection.node for inspection in inputs.inspections if inspection.data is not None}
    nodes = {
        node.name: node for node in control_plane.nodes if node.name in inspected and isinstance(node, ComparableNode)
    }
    samples = read_samples(
        {name: partial(node.read_records, deadline=_READ_TIMEOUT_SECONDS) for name, node in nodes.items()},
        inputs,
        assessment,
    )
    positions = _read_wal_positions(nodes, assessment)
    v2_paths = _read_v2_paths(nodes, assessment)
    searches = pending_searches.result()
    return tuple(
        replace(
            inspection.with_leftovers(searches.get(inspection.node)),
            records=samples.get(inspection.node, {}),
            wal=positions.get(inspection.node),
            v2_paths=v2_paths.get(inspection.node, NOT_PROBED),
        )
        for inspection in inputs.inspections
    )


def _search_leftovers(
    control_plane: InspectableControlPlane, inputs: AssessmentInput, assessment: Assessment
) -> dict[str, LeftoverSearch]:
    if inputs.is_for_existing_plan:  # The user has already chosen the source.
        return {}
    needs_source = not assessment.has_source and (not inputs.snapshots or inputs.specified_backup is not None)

    def search(node: SearchableNode, report: NodeReport) -> LeftoverSearch:
        return node.search_leftovers(report, needs_source=needs_source, deadline=_SEARCH_TIMEOUT_SECONDS)

    nodes = {node.name: node for node in control_plane.nodes if isinstance(node, SearchableNode)}
    reports = {member.node: member.report for member in assessment.members if member.report is not None}
    return _read_concurrently(nodes, reports, search)


def read_samples(
    nodes: Mapping[str, ReadRecords], inputs: AssessmentInput, assessment: Assessment
) -> dict[str, RecordSample]:
    def read(read_records: ReadRecords, revisions: Collection[int]) -> RecordSample:
        return read_records(revisions)

    samples = _read_concurrently(nodes, plan_record_reads(inputs, assessment), read)
    missing = {}
    for member in assessment.members:
        if member.node in samples and member.revision is not None:
            missing[member.node] = missing_revisions(samples[member.node], samples.values(), revision=member.revision)
    additions = _read_concurrently(nodes, {node: wanted for node, wanted in missing.items() if wanted}, read)
    return {node: {**sample, **additions.get(node, {})} for node, sample in samples.items()}


def members_with_relevant_wal(assessment: Assessment) -> list[MemberAssessment]:
    """Return the members whose WALs determine the next election or the loss, or are the only evidence of their writes."""
    members = [m for m in assessment.members if m.has_cluster_data and m.data is not None and m.data.has_wal]
    if assessment.has_quorum:
        return [member for member in members if member.revision is None and not member.is_running]
    return members


def _read_wal_positions(nodes: Mapping[str, ComparableNode], assessment: Assessment) -> dict[str, WalPosition]:
    members = members_with_relevant_wal(assessment)

    def read(node: ComparableNode, applied_index: int) -> WalPosition:
        return node.read_wal_position(applied_index=applied_index, deadline=_READ_TIMEOUT_SECONDS)

    return _read_concurrently(nodes, {member.node: member.applied_index or 0 for member in members}, read)


def _read_v2_paths(
    nodes: Mapping[str, ComparableNode], assessment: Assessment
) -> dict[str, ProbeResult[tuple[str, ...]]]:
    """Read the files of the members that have the v2 API enabled, but have not listed any keys through it."""

    def read(node: ComparableNode, member: MemberAssessment) -> ProbeResult[tuple[str, ...]]:
        try:
            keys = node.read_v2_keys(deadline=_READ_TIMEOUT_SECONDS)
        except NodeError as error:
            return ProbeResult.failed(Failure.of(error))
        # A listing is exact, except that it omits the names that start with an underscore.
        return ProbeResult(top_level_paths(key for key in keys if "/_" in key or not member.v2_paths.is_known))

    members = [m for m in assessment.members if m.has_data and not m.v2_paths.value]
    enabled = [m for m in members if m.launch is not None and serves_v2(m.launch.settings_by_source)]
    return _read_concurrently(nodes, {member.node: member for member in enabled}, read)


def _read_concurrently(
    nodes: Mapping[str, _NodeT],
    arguments: Mapping[str, _ArgumentT],
    read: Callable[[_NodeT, _ArgumentT], _ResultT],
) -> dict[str, _ResultT]:
    def try_read(name: str) -> _ResultT | None:
        try:
            return read(nodes[name], arguments[name])
        except (NodeError, ConfigError):
            return None

    names = [name for name in arguments if name in nodes]
    results = dict(zip(names, run_all(try_read, names), strict=True))
    return {name: result for name, result in results.items() if result is not None}
