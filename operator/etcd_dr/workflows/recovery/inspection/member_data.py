"""Read the parts of the members' files that show which writes each member has. Nothing is changed.

These reads follow a first assessment, which determines the revisions to compare. A read that fails is omitted, and the
second assessment then reports the result of the comparison as unknown.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from functools import partial
from typing import TypeVar

from etcd_dr.concurrency import run_all
from etcd_dr.domain.recovery.assessment import (
    Assessment,
    AssessmentInput,
    MemberAssessment,
    NodeInspection,
    QuorumStatus,
)
from etcd_dr.domain.recovery.inspection.shared_history import plan_record_reads
from etcd_dr.domain.recovery.record_samples import RecordSample, missing_revisions
from etcd_dr.domain.wal_position import WalPosition
from etcd_dr.errors import ConfigError, NodeError
from etcd_dr.ports.control_plane import ComparableNode, InspectableControlPlane

ReadRecords = Callable[[Collection[int]], RecordSample]
_NodeT = TypeVar("_NodeT")
_ArgumentT = TypeVar("_ArgumentT")
_ResultT = TypeVar("_ResultT")

_READ_TIMEOUT_SECONDS = 60.0


def read_member_data(
    control_plane: InspectableControlPlane, inputs: AssessmentInput, assessment: Assessment
) -> tuple[NodeInspection, ...]:
    """Return the node inspections, with the record samples and WAL positions that the assessment needs."""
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
    return tuple(
        replace(inspection, records=samples.get(inspection.node, {}), wal=positions.get(inspection.node))
        for inspection in inputs.inspections
    )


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
    """Return the members whose WALs determine the next election, or are the only evidence of their writes."""
    members = [m for m in assessment.members if m.has_cluster_data and m.data is not None and m.data.has_wal]
    if assessment.has_quorum:
        return [member for member in members if member.revision is None and not member.is_running]
    return [] if assessment.quorum is QuorumStatus.LOST_FOR_GOOD else members


def _read_wal_positions(nodes: Mapping[str, ComparableNode], assessment: Assessment) -> dict[str, WalPosition]:
    members = members_with_relevant_wal(assessment)

    def read(node: ComparableNode, applied_index: int) -> WalPosition:
        return node.read_wal_position(applied_index=applied_index, deadline=_READ_TIMEOUT_SECONDS)

    return _read_concurrently(nodes, {member.node: member.applied_index or 0 for member in members}, read)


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
