"""Downloads the database and the WAL of a member through the Talos API."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass

from etcd_dr.domain.recovery.assessment import MemberAssessment
from etcd_dr.domain.talos.node_state import DATABASE_FILE
from etcd_dr.domain.wal_position import WalPosition, is_wal_name, read_wal_position
from etcd_dr.errors import EtcdError, StreamBroken
from etcd_dr.ports.control_plane import Write
from etcd_dr.ports.talos import TalosNode
from etcd_dr.workflows.talos.disaster_copy import DisasterCopyDependencies
from etcd_dr.workflows.talos.member_files import TalosMemberFiles
from etcd_dr.workflows.transfer import receive_stream

_WAL_TIMEOUT_SECONDS = 60.0


@dataclass(frozen=True, slots=True)
class TalosMemberReader:
    """Implements `ReadableNode`."""

    member: MemberAssessment
    node: TalosNode
    dependencies: DisasterCopyDependencies

    @property
    def name(self) -> str:
        return self.member.node

    def read_database(self, write: Write, *, deadline: float) -> None:
        context = self.dependencies.context
        stall = self.dependencies.limits.stall_deadline
        if self.member.is_live:
            with self.node.snapshot(stall_deadline=stall, total_deadline=deadline) as stream:
                receive_stream(stream, write, subject=self.name, context=context, report_progress=False)
            return
        received_bytes = 0
        with (
            self.node.read_stream(DATABASE_FILE, stall_deadline=stall, total_deadline=deadline) as stream,
            context.cancellation.on_cancel(stream.cancel),
        ):
            for chunk in stream:
                write(chunk.blob)
                received_bytes += len(chunk.blob)
        expected_bytes = self.member.database_bytes or 0
        if received_bytes < expected_bytes:  # Talos reports a failed read as the end of the file.
            raise StreamBroken(f"received only {received_bytes} of {expected_bytes} bytes", subject=self.name)

    def member_files(self, *, deadline: float) -> TalosMemberFiles:
        cancellation = self.dependencies.context.cancellation
        return TalosMemberFiles(self.node, remaining_seconds=lambda: deadline, cancellation=cancellation)

    def read_wal_position(self) -> WalPosition | None:
        with suppress(EtcdError):
            files = self.member_files(deadline=_WAL_TIMEOUT_SECONDS)
            if newest := max(filter(is_wal_name, files.logs), default=""):
                return read_wal_position(newest, files.read(newest), applied_index=self.member.applied_index or 0)
        return None


@contextmanager
def open_member(member: MemberAssessment, dependencies: DisasterCopyDependencies) -> Iterator[TalosMemberReader]:
    with closing(dependencies.fleet.open(member.node)) as node:
        yield TalosMemberReader(member, node, dependencies)
