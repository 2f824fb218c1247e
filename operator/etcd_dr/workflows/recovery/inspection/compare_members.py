"""Compare the complete databases of the members that a recovery could keep. Nothing is changed.

1. Copy each member's database to a scratch file: through etcd's API if the member responds, or else from its node.
2. Compare the databases record by record.
3. If any record differs, look it up in the newest verified snapshot, the change log and the members' WALs.
4. Decide which members are damaged (`domain/recovery/inspection/record_differences.py`).

A source that cannot be read is skipped. The result names any member that could not be compared.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass, replace
from itertools import groupby, islice
from operator import itemgetter
from pathlib import Path
from typing import Protocol

from etcd_dr import boltdb
from etcd_dr.domain.changes.change_log import ChangeLog
from etcd_dr.domain.changes.payload import parse_payload, revision_key
from etcd_dr.domain.database import DatabaseStatus
from etcd_dr.domain.recovery.assessment import AssessmentInput, DataComparison, MemberAssessment
from etcd_dr.domain.recovery.checks.disk_budget import etcd_reserve_bytes
from etcd_dr.domain.recovery.inspection.record_differences import (
    LoggedPut,
    RecordDifference,
    RecordEvidence,
    judge_differences,
)
from etcd_dr.domain.recovery.record_samples import record_revision
from etcd_dr.domain.snapshots.limits import SnapshotLimits
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel
from etcd_dr.domain.wal_position import is_wal_name
from etcd_dr.domain.wal_requests import WalPut, flatten_operations, parse_wal_request
from etcd_dr.domain.write_ahead_log import parse_wal_file
from etcd_dr.errors import Cancelled, EtcdDrError, NodeUnreachable
from etcd_dr.ports.codec import Decoder
from etcd_dr.ports.context import Context
from etcd_dr.ports.control_plane import MemberFiles, Write
from etcd_dr.ports.etcd import EtcdConnector
from etcd_dr.ports.files import ScratchFile, ScratchSpace
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import read_segment
from etcd_dr.workflows.pinning import connect_to_member
from etcd_dr.workflows.reconnect import repeat_if_dropped
from etcd_dr.workflows.transfer import read_plain, receive_stream
from etcd_dr.workflows.wal_replay.node_files import WAL_TIMEOUT_SECONDS

_MAX_DIFFERENCES = 1000
"""More differences indicate different histories instead of damage, so they are not looked up."""


@dataclass(frozen=True, slots=True)
class _DatabaseCopy:
    member: MemberAssessment
    path: Path
    status: DatabaseStatus

    def must_have(self, position: bytes) -> bool:
        return self.status.compact_revision < record_revision(position) <= self.status.current_revision


class ReadableNode(Protocol):
    """The methods of `Node` that a comparison needs."""

    @property
    def name(self) -> str: ...

    def read_database(self, write: Write, *, deadline: float) -> object: ...

    def member_files(self, *, deadline: float) -> MemberFiles: ...


@dataclass(frozen=True, slots=True)
class MemberComparer:
    context: Context
    scratch: ScratchSpace
    limits: SnapshotLimits
    connector: EtcdConnector | None
    nodes: Sequence[ReadableNode]
    archive: Archive | None
    decoder: Callable[[], Decoder]

    def compare(
        self, inputs: AssessmentInput, members: Sequence[MemberAssessment], *, copies: Mapping[str, Path] | None = None
    ) -> DataComparison:
        """Compare the members' data. `copies` has the databases that are already local, by node. Raises only Cancelled."""
        paths = copies or {}
        intact = []
        unreadable: dict[str, str] = {}
        problems: list[str] = []
        with ExitStack() as stack:
            for member in members:
                with _recording_failure(problems, f"cannot compare the data on {member.name} with the other members"):
                    path = paths.get(member.node) or self.copy_database(member, inputs, stack)
                    examination = boltdb.examine(path, live_keys=False, status_hash=False)
                    if examination.status is not None and examination.is_intact:
                        intact.append(_DatabaseCopy(member, path, examination.status))
                    else:
                        details = (error.detail for error in examination.errors)
                        unreadable[member.name] = f"its database fails the check: {next(details, 'it is incomplete')}"
            differences = list(islice(self._find_differences(intact), _MAX_DIFFERENCES + 1))

        is_complete = len(differences) <= _MAX_DIFFERENCES
        evidence = RecordEvidence()
        if differences and is_complete:
            evidence = self._collect_evidence(inputs, members, differences, problems)
        result = judge_differences([copy.member for copy in intact], differences, evidence, is_complete=is_complete)
        return replace(result, damaged={**result.damaged, **unreadable}, problems=tuple(problems))

    def copy_database(self, member: MemberAssessment, inputs: AssessmentInput, stack: ExitStack) -> Path:
        """Copy a member's database to a scratch file, which is deleted when `stack` is closed."""
        file = stack.enter_context(self._create_scratch(member.database_bytes or 0, inputs))
        self._copy_database(member, file)
        return file.path

    def reserve_bytes(self, inputs: AssessmentInput) -> int:
        """Return the scratch space to leave for the members that are running on the same disk."""
        return etcd_reserve_bytes(self.scratch.disk_space(), (inspection.report for inspection in inputs.inspections))

    def _create_scratch(self, size_bytes: int, inputs: AssessmentInput) -> AbstractContextManager[ScratchFile]:
        return self.scratch.create(expected_bytes=size_bytes + self.reserve_bytes(inputs))

    def _copy_database(self, member: MemberAssessment, file: ScratchFile) -> None:
        deadline = self.limits.stream_deadline(member.database_bytes or 0)
        has_deleted_files = member.data is not None and member.data.is_lost_on_exit  # A snapshot could crash etcd.
        phase = self.context.phase(f"copying the database of {member.name}", total_bytes=member.database_bytes)
        if not member.is_live or has_deleted_files or member.id is None or self.connector is None:
            with phase:
                repeat_if_dropped(
                    lambda: self.node_of(member).read_database(
                        self.context.track_writes(file.append), deadline=deadline
                    ),
                    before_retry=lambda _: file.clear(),
                )
            return
        with (
            phase,
            connect_to_member(self.connector, member.endpoint, member.id) as connection,
            connection.snapshot(stall_deadline=self.limits.stall_deadline, total_deadline=deadline) as stream,
        ):
            receive_stream(stream, file.append, subject=member.endpoint, context=self.context)

    def node_of(self, member: MemberAssessment) -> ReadableNode:
        for node in self.nodes:
            if node.name == member.node:
                return node
        raise NodeUnreachable("the member's node is not configured", subject=member.name)

    def _find_differences(self, copies: Sequence[_DatabaseCopy]) -> Iterator[RecordDifference]:
        def read(copy: _DatabaseCopy) -> Iterator[tuple[bytes, str, bytes]]:
            return ((position, copy.member.name, record) for position, record in boltdb.iter_records(copy.path, b"key"))

        for position, entries in groupby(heapq.merge(*map(read, copies)), key=itemgetter(0)):
            self.context.raise_if_cancelled()
            records: dict[str, bytes | None] = {name: record for _, name, record in entries}
            if len(records) < len(copies):
                records |= {c.member.name: records.get(c.member.name) for c in copies if c.must_have(position)}
            if len(set(records.values())) > 1:
                yield RecordDifference(position, records)

    def _collect_evidence(
        self,
        inputs: AssessmentInput,
        members: Sequence[MemberAssessment],
        differences: Sequence[RecordDifference],
        problems: list[str],
    ) -> RecordEvidence:
        positions = {difference.position for difference in differences}
        stored = {}
        snapshot = next(filter(_is_independent_of_its_source, reversed(inputs.snapshots)), None)
        if self.archive is not None and snapshot is not None and snapshot.summary.revision >= _oldest(positions):
            with _recording_failure(problems, f"cannot compare the members with snapshot {snapshot.id}"):
                stored[f"snapshot {snapshot.id}"] = self._read_snapshot(self.archive, snapshot, positions, inputs)
        if self.archive is not None and inputs.log.value is not None:
            with _recording_failure(problems, "cannot compare the members with the change log"):
                log = inputs.log.value.without_mismatches(inputs.snapshots)
                stored["the change log"] = self._read_change_log(self.archive, log, positions)

        wanted = {put for difference in differences for put in difference.puts.values()}
        logged: set[LoggedPut] = set()
        for member in members:
            with _recording_failure(problems, f"cannot read the WAL of {member.name}"):
                logged.update(put for put in self._read_logged_puts(member) if put in wanted)
        return RecordEvidence(stored, logged)

    def _read_snapshot(
        self, archive: Archive, snapshot: Snapshot, positions: Collection[bytes], inputs: AssessmentInput
    ) -> dict[bytes, bytes]:
        with self._create_scratch(snapshot.summary.database_bytes, inputs) as file:
            read_plain(
                archive,
                snapshot.manifest,
                file.append,
                decoder=self.decoder(),
                phase_name="fetching",
                restart=file.clear,
            )
            with boltdb.open_versions(file.path, in_place=False) as versions:
                return versions.records_at(positions)

    def _read_change_log(self, archive: Archive, log: ChangeLog, positions: Collection[bytes]) -> dict[bytes, bytes]:
        revisions = set(map(record_revision, positions))
        records = {}
        for segment in (segment for span in log.spans for segment in span.segments):
            if any(segment.name.first <= revision <= segment.name.last for revision in revisions):
                _, payload = read_segment(archive, segment, decoder=self.decoder())
                for event in parse_payload(payload, segment.name.first):
                    position = revision_key(event.revision, 2 * event.sub + event.is_deletion)
                    if position in positions:
                        records[position] = event.record
        return records

    def _read_logged_puts(self, member: MemberAssessment) -> Iterator[LoggedPut]:
        files = self.node_of(member).member_files(deadline=WAL_TIMEOUT_SECONDS)
        for name in filter(is_wal_name, files.logs):
            raw = files.read(name)
            for _, start, end in parse_wal_file(raw).entries:
                request = parse_wal_request(raw, start, end, base=0) if start < end else None
                for operation in flatten_operations(request) if request is not None else ():
                    if isinstance(operation, WalPut) and operation.size_bytes >= 0:
                        yield operation.key, operation.digest


def _oldest(positions: Collection[bytes]) -> int:
    return record_revision(min(positions))


def _is_independent_of_its_source(snapshot: Snapshot) -> bool:
    """Return whether another member has confirmed the snapshot's hash, so that it cannot have its source's damage."""
    check = snapshot.newest_verifications.get(VerificationLevel.CONSISTENT) if snapshot.is_verified else None
    if check is None or not check.passed:
        return False
    return any(witness.member != snapshot.summary.member_name for witness in check.witnesses)


@contextmanager
def _recording_failure(problems: list[str], description: str) -> Iterator[None]:
    try:
        yield
    except Cancelled:
        raise
    except EtcdDrError as error:
        problems.append(f"{description}: {error}")
