"""Reads and compares the WALs of Talos nodes for a disaster copy."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from typing import Protocol

from etcd_dr.domain.database import DatabaseCopy
from etcd_dr.domain.protobuf import MalformedProtobuf, parse_protobuf
from etcd_dr.domain.snapshots.limits import UNLIMITED_SECONDS, SnapshotLimits
from etcd_dr.domain.text import format_count
from etcd_dr.domain.wal_position import WalPosition, is_wal_name
from etcd_dr.domain.wal_replay.result import WalReplay
from etcd_dr.domain.write_ahead_log import METADATA_RECORD, InvalidWalRecord, iter_wal_records
from etcd_dr.errors import EtcdError, FileUnreadable
from etcd_dr.ports.context import Context
from etcd_dr.ports.talos import TalosFleet
from etcd_dr.workflows.talos.member_files import TalosMemberFiles
from etcd_dr.workflows.wal_replay.member_log import MemberLog


class NodeLogDependencies(Protocol):
    @property
    def context(self) -> Context: ...

    @property
    def fleet(self) -> TalosFleet: ...

    @property
    def limits(self) -> SnapshotLimits: ...


@contextmanager
def open_node_log(address: str, *, dependencies: NodeLogDependencies) -> Iterator[MemberLog]:
    """Yield a node's WAL. Raises EtcdError if its files cannot be listed."""
    limits = dependencies.limits
    timeout_seconds = limits.call_deadline
    with closing(dependencies.fleet.open(address)) as node:
        files = TalosMemberFiles(
            node, remaining_seconds=lambda: timeout_seconds, cancellation=dependencies.context.cancellation
        )
        timeout_seconds = limits.total_deadline or UNLIMITED_SECONDS  # A download takes longer than a listing.

        def read_wal(name: str) -> Iterator[bytes]:
            try:
                yield from files.read_chunks(name)
            except EtcdError as error:
                raise FileUnreadable(error.message, subject=address) from error

        yield MemberLog([*files.snapshots, *files.logs], read_wal)


@dataclass(frozen=True, slots=True)
class _LogEnd:
    """The end of a node's WAL. The IDs are 0 if they are unreadable."""

    position: WalPosition
    member_id: int
    cluster_id: int


@dataclass(frozen=True, slots=True)
class NodeLogs:
    """The end of each node's WAL, and the reason for each WAL that cannot be read. Both are keyed by address."""

    ends: dict[str, _LogEnd] = field(default_factory=dict)
    problems: dict[str, str] = field(default_factory=dict)

    @classmethod
    def read(cls, addresses: Sequence[str], *, dependencies: NodeLogDependencies) -> NodeLogs:
        logs = cls()
        for address in addresses:
            dependencies.context.raise_if_cancelled()
            try:
                with open_node_log(address, dependencies=dependencies) as log:
                    logs.ends[address] = _read_end(log)
            except (EtcdError, FileUnreadable) as error:
                logs.problems[address] = error.message
        return logs

    def peers_of(self, address: str) -> dict[int, WalPosition]:
        """Return the positions of the other members of a node's cluster, by member ID."""
        cluster_id = self.ends[address].cluster_id
        others = (end for other, end in self.ends.items() if other != address)
        return {end.member_id: end.position for end in others if cluster_id and end.cluster_id == cluster_id}

    def describe_loss(self, chosen: DatabaseCopy, replay: WalReplay | None) -> Iterator[str]:
        """Yield a warning for each WAL that may have writes beyond those that `replay` includes or reports."""
        applied_index = (chosen.status.consistent_index or 0) if chosen.status is not None else 0
        reported_writes = replay.remaining_writes if replay is not None else 0
        problems = dict(self.problems)
        for address, end in self.ends.items():
            if address == chosen.address and replay is not None:
                continue
            if (count := end.position.writes_after(applied_index)) > reported_writes:
                yield f"the result lacks up to {format_count(count, 'write')} from the WAL on {address}"
            if end.position.problem:
                problems.setdefault(address, end.position.problem)
        for address, problem in problems.items():
            yield f"cannot read the complete WAL on {address}, so the number of missing writes is unknown: {problem}"


def _read_end(log: MemberLog) -> _LogEnd:
    newest = max(filter(is_wal_name, log.file_names), default=None)
    if newest is None:
        raise FileUnreadable("there are no WAL files")
    raw = b"".join(log.read_wal(newest))
    cached = MemberLog(log.file_names, lambda name: [raw] if name == newest else log.read_wal(name))
    return _LogEnd(cached.position(applied_index=0), *_read_ids(raw))


def _read_ids(raw: bytes) -> tuple[int, int]:
    """Return the member ID and the cluster ID, which each WAL file starts with (etcdserverpb.Metadata)."""
    with suppress(InvalidWalRecord, MalformedProtobuf):
        for kind, start, end, _, _ in iter_wal_records(raw):
            if kind == METADATA_RECORD:
                numbers = parse_protobuf(raw[start:end]).integers
                return numbers.get(1, 0), numbers.get(2, 0)
    return 0, 0
