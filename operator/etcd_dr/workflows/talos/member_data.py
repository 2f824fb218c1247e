"""Copies the databases of Talos nodes, so that the assessment has the same evidence as on other platforms.

The Talos API reports no revision, and cannot read a part of a file. A database that cannot be copied stays unknown.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Hashable, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Protocol

from etcd_dr.boltdb.peek import peek, records_up_to
from etcd_dr.boltdb.single_pages import PeekFailed, ReadAt
from etcd_dr.concurrency import run_all
from etcd_dr.domain.cluster import MemberStatus
from etcd_dr.domain.database import DatabasePeek
from etcd_dr.domain.members.observation import EndpointObservation, ProbeResult
from etcd_dr.domain.readiness.ownership import may_be_recreated
from etcd_dr.domain.recovery.assessment import (
    Assessment,
    AssessmentInput,
    DataComparison,
    MemberAssessment,
    MemberVerdict,
    NodeInspection,
)
from etcd_dr.domain.recovery.inspection.assessor import assess
from etcd_dr.domain.recovery.record_samples import RecordSample
from etcd_dr.domain.talos.reports import talos_report
from etcd_dr.domain.talos.secrets import TALOS_CA, ca_id_of, fingerprint_machine_config
from etcd_dr.domain.wal_position import WalPosition
from etcd_dr.domain.write_ahead_log import WalUnreadable
from etcd_dr.errors import EtcdError, FileUnreadable, LocalStorageFull, NodeFault, SnapshotDamaged
from etcd_dr.ports.codec import Decoder
from etcd_dr.ports.files import ScratchFile
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.reconnect import repeat_if_dropped
from etcd_dr.workflows.recovery.inspection.compare_members import MemberComparer
from etcd_dr.workflows.recovery.inspection.member_data import members_with_relevant_wal, read_samples
from etcd_dr.workflows.recovery.inspection.replay_members import (
    MemberReplayDependencies,
    MemberReplayer,
    ReplayedMembers,
)
from etcd_dr.workflows.talos.disaster_copy import DisasterCopyDependencies
from etcd_dr.workflows.talos.machine_configs import read_node_config
from etcd_dr.workflows.talos.member_files import read_member_id
from etcd_dr.workflows.talos.member_reader import open_member


class TalosDataDependencies(DisasterCopyDependencies, MemberReplayDependencies, Protocol):
    @property
    def archive(self) -> Archive: ...

    @property
    def decoder(self) -> Decoder: ...


@dataclass(frozen=True, slots=True)
class _CopiedData:
    peek: DatabasePeek | None = None
    damage: str = ""
    records: RecordSample = field(default_factory=dict, repr=False)
    wal: WalPosition | None = None


CopyCache = dict[Hashable, tuple[Mapping[str, _CopiedData], ReplayedMembers]]
"""A command assesses the cluster several times, but copies unchanged databases only once."""


def read_talos_data(
    inputs: AssessmentInput, *, dependencies: TalosDataDependencies, cache: CopyCache
) -> AssessmentInput:
    """Return the inputs with the members' IDs, revisions, record samples and WAL positions, and their comparison."""
    inspections = tuple(run_all(partial(_with_member_id, dependencies=dependencies), inputs.inspections))
    inputs = replace(inputs, inspections=inspections, ca_cluster_id=_read_ca_id(inputs, dependencies))
    assessment = assess(inputs)
    members = _members_to_copy(inputs, assessment)
    states = [(m.node, m.applied_index if m.is_live else m.written_at) for m in members]
    key = (len(inputs.snapshots), assessment.quorum, *inputs.member_faults, *states)
    if key not in cache:
        copied = _read_databases(members, inputs, assessment, dependencies)
        cache[key] = copied, _examine_members(_with_data(inputs, assessment, copied), dependencies)
    copies, examined = cache[key]
    return examined.apply(_with_data(inputs, assessment, copies))


def _with_member_id(inspection: NodeInspection, *, dependencies: DisasterCopyDependencies) -> NodeInspection:
    """Add the member ID from the WAL. Talos reports the ID only while etcd responds."""
    report = inspection.report
    if report is None or report.data is None or not report.data.has_wal:
        return inspection
    try:
        with closing(dependencies.fleet.open(inspection.node)) as node:
            member_id = read_member_id(node, deadline=dependencies.limits.call_deadline)
    except (EtcdError, WalUnreadable):
        return inspection
    report = replace(report, data=replace(report.data, member_id=member_id))
    return replace(inspection, node_state=replace(inspection.node_state, value=report))


def _read_ca_id(inputs: AssessmentInput, dependencies: DisasterCopyDependencies) -> int | None:
    """Return the ID of the nodes' Talos CA. During a CA rotation, an ID that the store knows is preferred."""
    for endpoint in inputs.observation.endpoints:
        if endpoint.latest_status is not None:
            return endpoint.latest_status.cluster_id
    for node in (inspection.node for inspection in inputs.inspections if talos_report(inspection.report) is not None):
        with suppress(EtcdError, NodeFault):
            config = read_node_config(dependencies.fleet, node, deadline=dependencies.limits.call_deadline)
            keys = fingerprint_machine_config(node, config).authority_keys(TALOS_CA)
            ca_ids = sorted(map(ca_id_of, keys))
            return max(ca_ids, key=lambda ca_id: ca_id in inputs.marker_cluster_ids, default=None)
    return None


def _examine_members(inputs: AssessmentInput, dependencies: TalosDataDependencies) -> ReplayedMembers:
    """Replay the WALs of the stopped members, and compare the members that a recovery could keep."""
    assessment = assess(inputs)
    if not assessment.uncompared_members and not assessment.members_to_replay:
        return ReplayedMembers({}, {}, DataComparison())
    members = [member for member in assessment.members if talos_report(member.report) is not None]
    with ExitStack() as stack:
        comparer = MemberComparer(
            context=dependencies.context,
            scratch=dependencies.scratch,
            limits=dependencies.limits,
            connector=None,
            nodes=[stack.enter_context(open_member(member, dependencies)) for member in members],
            archive=dependencies.archive if inputs.catalog.value is not None else None,
            decoder=lambda: dependencies.decoder,
        )
        return MemberReplayer(comparer, dependencies).replay(inputs, assessment)


def _members_to_copy(inputs: AssessmentInput, assessment: Assessment) -> list[MemberAssessment]:
    """Return the members in the order of copying. One represents those that serve, and is last to be the newest."""
    members = [
        member for member in assessment.members if talos_report(member.report) is not None and member.database_bytes
    ]
    serving = [member for member in members if member.verdict is MemberVerdict.HEALTHY]
    if not assessment.has_quorum:
        return members
    if not serving:
        return []
    leader = max(serving, key=lambda member: member.is_leader)
    newest = inputs.catalog.value.newest_verified if inputs.catalog.value is not None else None
    # The plan for any other member relies on the leader's data, and may wipe the last copy of the original data.
    is_healthy = len(serving) == len(assessment.members)
    index = leader.applied_index or 0
    if is_healthy and not may_be_recreated(newest, applied_index=index, size_bytes=leader.database_bytes or 0):
        return []
    return [*(member for member in members if member not in serving), leader]


def _read_databases(
    members: Sequence[MemberAssessment],
    inputs: AssessmentInput,
    assessment: Assessment,
    dependencies: DisasterCopyDependencies,
) -> dict[str, _CopiedData]:
    copies = {}
    readers = {}
    with ExitStack() as stack:
        for member in members:
            try:
                file = stack.enter_context(dependencies.scratch.create(expected_bytes=member.database_bytes or 0))
                _download(member, file, dependencies)
                read_at = _open_for_reading(file.path, stack)
                copies[member.node] = _CopiedData(peek(read_at))
                readers[member.node] = partial(_read_records, read_at)
            except PeekFailed as error:
                if member.report is not None and member.report.is_running is False:
                    copies[member.node] = _CopiedData(damage=f"cannot read the database: {error}")
            except (EtcdError, FileUnreadable, LocalStorageFull, SnapshotDamaged) as error:
                dependencies.context.events.emit("database.copied", node=member.node, bytes=0, reason=error.message)
        # Members with quorum have the same records, so the sample can be requested from any of them.
        for member in assessment.members:
            if member.verdict is MemberVerdict.HEALTHY and members and members[-1].node in readers:
                readers[member.node] = readers[members[-1].node]
                copies[member.node] = copies[members[-1].node]
        with_revisions = _with_data(inputs, assessment, copies)
        reassessed = assess(with_revisions)
        samples = read_samples(readers, with_revisions, reassessed)
        for member in members_with_relevant_wal(reassessed):
            if member.node in copies:
                with open_member(member, dependencies) as reader:
                    copies[member.node] = replace(copies[member.node], wal=reader.read_wal_position())
    return {node: replace(copy, records=samples.get(node, {})) for node, copy in copies.items()}


def _download(member: MemberAssessment, file: ScratchFile, dependencies: DisasterCopyDependencies) -> None:
    def attempt() -> None:
        with open_member(member, dependencies) as reader:
            reader.read_database(file.append, deadline=dependencies.limits.stream_deadline(member.database_bytes or 0))

    repeat_if_dropped(attempt, before_retry=lambda _: file.clear())


def _open_for_reading(path: Path, stack: ExitStack) -> ReadAt:
    descriptor = stack.enter_context(path.open("rb")).fileno()
    return lambda offset, size: os.pread(descriptor, size, offset)


def _read_records(read_at: ReadAt, revisions: Collection[int]) -> RecordSample:
    with suppress(PeekFailed):
        return records_up_to(read_at, revisions)
    return {}


def _with_data(inputs: AssessmentInput, assessment: Assessment, copies: Mapping[str, _CopiedData]) -> AssessmentInput:
    live = {m.endpoint: copies[m.node].peek for m in assessment.members if m.is_live and m.node in copies}
    endpoints = tuple(
        _with_revision(endpoint, live.get(endpoint.endpoint)) for endpoint in inputs.observation.endpoints
    )
    return replace(
        inputs,
        observation=replace(inputs.observation, endpoints=endpoints),
        inspections=tuple(_with_copy(inspection, copies.get(inspection.node)) for inspection in inputs.inspections),
        is_observed_last=inputs.is_observed_last or bool(live),
    )


def _with_revision(endpoint: EndpointObservation, database: DatabasePeek | None) -> EndpointObservation:
    def update(result: ProbeResult[MemberStatus]) -> ProbeResult[MemberStatus]:
        status = result.value
        if status is None or database is None:
            return result
        applied = max(status.raft_applied_index, database.consistent_index or 0)
        index = max(status.raft_index, applied)
        return replace(
            result, value=replace(status, revision=database.revision, raft_applied_index=applied, raft_index=index)
        )

    return replace(endpoint, status=update(endpoint.status), status_again=update(endpoint.status_again))


def _with_copy(inspection: NodeInspection, copy: _CopiedData | None) -> NodeInspection:
    report = inspection.report
    if copy is None or report is None or report.data is None:
        return inspection
    data = replace(report.data, peek=copy.peek, damage=report.data.damage or copy.damage)
    state = replace(inspection.node_state, value=replace(report, data=data))
    return replace(inspection, node_state=state, records=copy.records, wal=copy.wal)
