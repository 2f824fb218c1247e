"""Finds out which data each stopped member's files yield, if a recovery may have to rely on them. Nothing is changed.

1. Combine each member's database with its WAL in a scratch directory (`workflows/wal_replay`).
2. Sample the results, to tell whether they share a history with each other and with the store.
3. If quorum is lost, repeat both steps for the member whose last entries an election would commit.
4. Compare the results record by record (`compare_members.py`).
5. If the newest database has lost its WAL, try the WALs of the other members, and repeat the comparison.

The copies are deleted afterward. The recovery reads the files of the chosen member again.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Protocol

from etcd_dr import boltdb
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.recovery.assessment import (
    Assessment,
    AssessmentInput,
    DataComparison,
    MemberAssessment,
    NodeInspection,
    QuorumStatus,
)
from etcd_dr.domain.recovery.data_loss.later_writes import was_taken_from
from etcd_dr.domain.recovery.inspection.assessor import assess
from etcd_dr.domain.recovery.inspection.log_election import find_electable_log
from etcd_dr.domain.recovery.inspection.peer_logs import find_substitute_logs, is_improvement
from etcd_dr.domain.recovery.inspection.shared_history import plan_record_reads
from etcd_dr.domain.recovery.record_samples import RecordSample
from etcd_dr.domain.wal_replay.raft_log import EntryId
from etcd_dr.domain.wal_replay.result import WalReplay
from etcd_dr.errors import Cancelled, EtcdDrError, Failure, NodeError
from etcd_dr.ports.control_plane import ComparableNode
from etcd_dr.ports.files import ScratchDirectories
from etcd_dr.workflows.reconnect import repeat_if_dropped
from etcd_dr.workflows.recovery.inspection.compare_members import MemberComparer
from etcd_dr.workflows.recovery.inspection.member_data import ReadRecords, read_samples
from etcd_dr.workflows.wal_replay.member_state import (
    MemberState,
    OtherEvidence,
    ReplayDependencies,
    StoredBase,
    build_member_state,
)
from etcd_dr.workflows.wal_replay.node_files import WAL_TIMEOUT_SECONDS, node_member_files
from etcd_dr.workflows.wal_replay.stored_bases import stored_bases


class MemberReplayDependencies(ReplayDependencies, Protocol):
    @property
    def directories(self) -> ScratchDirectories: ...


@dataclass(frozen=True, slots=True)
class ReplayedMembers:
    """The results by node name."""

    replays: Mapping[str, ProbeResult[WalReplay]]
    samples: Mapping[str, RecordSample]
    comparison: DataComparison

    def apply(self, inputs: AssessmentInput) -> AssessmentInput:
        return replace(inputs, inspections=tuple(map(self._complete, inputs.inspections)), comparison=self.comparison)

    def _complete(self, inspection: NodeInspection) -> NodeInspection:
        if inspection.node in self.replays:
            inspection = inspection.with_replay(self.replays[inspection.node])
        return replace(inspection, records=self.samples.get(inspection.node, inspection.records))


def describe_member_files(inputs: AssessmentInput, assessment: Assessment) -> Hashable:
    """Return a value that changes if a new replay could have another result."""
    members = ((m.node, m.is_live, m.revision, m.applied_index, m.wal) for m in assessment.members if m.has_data)
    return len(inputs.snapshots), tuple(inputs.member_faults), *members


@dataclass(frozen=True, slots=True)
class MemberReplayer:
    comparer: MemberComparer
    dependencies: MemberReplayDependencies

    def replay(self, inputs: AssessmentInput, assessment: Assessment) -> ReplayedMembers:
        """Replay the members in `assessment.members_to_replay`. Raises only Cancelled."""
        replays: dict[str, ProbeResult[WalReplay]] = {}
        copies: dict[str, Path] = {}
        with ExitStack() as stack:
            for member in assessment.members_to_replay:
                replays[member.node], path = self._try_to_build(member, inputs, assessment, stack)
                if path is not None:
                    copies[member.node] = path
            result = self._sample(replays, inputs, copies, stack)

            if (electable := find_electable_log(assess(result.apply(inputs)))) is not None:
                winner, last_entry = electable
                member = next((m for m in assessment.members_to_replay if m.node == winner.node), winner)
                replay, path = self._try_to_build(member, inputs, assessment, stack, committed=[last_entry])
                if path is not None and replay.value and replay.value.applied_index > (winner.applied_index or 0):
                    copies[member.node] = path
                    result = self._sample(replays | {member.node: replay}, inputs, copies, stack)

            sampled = assess(result.apply(inputs))
            result = self._compare(result, inputs, copies)

            for member, peer in find_substitute_logs(sampled, have_different_records=bool(result.comparison.members)):
                original = next((m for m in assessment.members_to_replay if m.node == member.node), member)
                replay, path = self._try_to_build(original, inputs, sampled, stack, wal_of=peer)
                if path is not None and replay.value and member.replay and is_improvement(replay.value, member.replay):
                    copies[member.node] = path
                    combined = ProbeResult(replace(replay.value, wal=member.replay.wal, wal_node=peer.node))
                    result = self._sample({**result.replays, member.node: combined}, inputs, copies, stack)
                    return self._compare(result, inputs, copies)
            return result

    def _compare(self, result: ReplayedMembers, inputs: AssessmentInput, copies: dict[str, Path]) -> ReplayedMembers:
        inputs = result.apply(inputs)
        assessment = assess(inputs)
        if members := _members_to_compare(assessment) or _copied_members_to_start(assessment, copies):
            return replace(result, comparison=self.comparer.compare(inputs, members, copies=copies))
        return result

    def _sample(
        self,
        replays: Mapping[str, ProbeResult[WalReplay]],
        inputs: AssessmentInput,
        copies: dict[str, Path],
        stack: ExitStack,
    ) -> ReplayedMembers:
        """Sample the results. A damaged record in an earlier sample can make a member seem to have another history."""
        result = ReplayedMembers(replays, {}, DataComparison())
        inputs = result.apply(inputs)
        assessment = assess(inputs)
        readers = self._open_readers(inputs, assessment, copies, stack)
        return replace(result, samples=read_samples(readers, inputs, assessment))

    def _open_readers(
        self, inputs: AssessmentInput, assessment: Assessment, copies: dict[str, Path], stack: ExitStack
    ) -> dict[str, ReadRecords]:
        """Return access to the records of each member to sample. Any further database is added to `copies`."""
        readers: dict[str, ReadRecords] = {}
        sampled_nodes = plan_record_reads(inputs, assessment) if copies else {}
        compared = _members_to_compare(assessment)
        for member in assessment.members:
            if member.node in copies or member.report is None:
                continue
            with suppress(EtcdDrError):  # The history then counts as unknown, and the comparison reports the error.
                node = self.comparer.node_of(member)
                if isinstance(node, ComparableNode) and member not in compared:
                    readers[member.node] = partial(node.read_records, deadline=WAL_TIMEOUT_SECONDS)
                elif member in compared or member.node in sampled_nodes:
                    copies[member.node] = self.comparer.copy_database(member, inputs, stack)
        return readers | {node: partial(_read_records, path) for node, path in copies.items()}

    def _try_to_build(
        self,
        member: MemberAssessment,
        inputs: AssessmentInput,
        assessment: Assessment,
        stack: ExitStack,
        *,
        committed: Sequence[EntryId] = (),
        wal_of: MemberAssessment | None = None,
    ) -> tuple[ProbeResult[WalReplay], Path | None]:
        try:
            state = self._build_state(member, inputs, assessment, stack, committed=committed, wal_of=wal_of or member)
        except Cancelled:
            raise
        except EtcdDrError as error:
            return ProbeResult.failed(Failure.of(error)), None
        return ProbeResult(state.replay), state.path

    def _build_state(
        self,
        member: MemberAssessment,
        inputs: AssessmentInput,
        assessment: Assessment,
        stack: ExitStack,
        *,
        committed: Sequence[EntryId],
        wal_of: MemberAssessment,
    ) -> MemberState:
        comparer = self.comparer
        context = comparer.context
        node = comparer.node_of(member)
        size_bytes = member.database_bytes

        def copy_database(path: Path) -> None:
            phase = context.phase(f"copying the database of {member.name}", total_bytes=size_bytes)
            with phase, path.open("wb") as file:
                deadline = comparer.limits.stream_deadline(size_bytes or 0)
                node.read_database(context.track_writes(file.write), deadline=deadline)

        files = node_member_files(
            partial(comparer.node_of(wal_of).member_files, deadline=WAL_TIMEOUT_SECONDS),
            None if size_bytes is None else lambda path: repeat_if_dropped(partial(copy_database, path)),
            version=member.version,
        )
        bases: Sequence[StoredBase] = ()
        if comparer.archive is not None and not assessment.has_quorum:
            is_same_history = partial(was_taken_from, assessment, member)
            bases = stored_bases(
                inputs.snapshots, comparer.archive, decoder=comparer.decoder, is_same_history=is_same_history
            )
        evidence = OtherEvidence(peers=assessment.peer_logs(wal_of), committed=committed, snapshots=bases)
        expected_bytes = (size_bytes or 0) + comparer.reserve_bytes(inputs)
        directory = stack.enter_context(self.dependencies.directories.open(expected_bytes=expected_bytes))
        return build_member_state(files, evidence, directory=directory, dependencies=self.dependencies)


def _members_to_compare(assessment: Assessment) -> Sequence[MemberAssessment]:
    if assessment.quorum is not QuorumStatus.CANNOT_TELL or not assessment.members_to_replay:
        return [assessment.member(name) for name in assessment.uncompared_members]
    # The user may declare the other members lost, and the copies no longer exist by then.
    sources = [member for member in assessment.members if member.can_be_source and member.revision is not None]
    return sources if len(sources) > 1 else ()


def _copied_members_to_start(assessment: Assessment, copied_nodes: Collection[str]) -> Sequence[MemberAssessment]:
    """Return the members to compare before a start. Only another copy reveals a damaged value that predates the WAL."""
    if assessment.quorum is not QuorumStatus.MAY_RETURN or assessment.data_conflict:
        return ()
    copied = [member for member in assessment.members if member.can_be_source and member.node in copied_nodes]
    return copied if len(copied) > 1 else ()


def _read_records(path: Path, revisions: Collection[int]) -> RecordSample:
    try:
        with boltdb.open_versions(path, in_place=False) as versions:
            return versions.records_up_to(revisions)
    except EtcdDrError as error:
        raise NodeError(error.message) from error
