"""Continues a snapshot with the delta snapshots of etcd-backup-restore.

1. Read the deltas in revision order, and check each against the data before it (`delta_history.py`). Its new revisions
   are staged in a scratch file, in the format of the change log. A delta is accepted completely or not at all.
2. Append the staged revisions to a copy of the snapshot with the change log's builder, which keeps them exact.
3. Report each rejected delta that may have writes that the result lacks.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime
from itertools import chain
from pathlib import Path
from typing import TypeVar

from etcd_dr import boltdb
from etcd_dr.boltdb.all_versions import iter_all_versions
from etcd_dr.domain.backup_names import FIRST_ETCD_RELEASE
from etcd_dr.domain.changes.payload import ChangeBatch, PayloadWriter, parse_payload
from etcd_dr.domain.external_backups.delta_events import MalformedDelta, parse_delta
from etcd_dr.domain.external_backups.delta_files import DeltaFile, find_chain, find_later_deltas, store_of
from etcd_dr.domain.external_backups.delta_history import (
    DeltaCheck,
    DeltaHistory,
    ForeignDelta,
    ForkedHistory,
    SnapshotIndex,
)
from etcd_dr.domain.external_backups.file_kind import HEAD_BYTES, detect_file_kind
from etcd_dr.domain.snapshots.manifest import StageFacts
from etcd_dr.domain.text import escape_unprintable, format_count, format_timestamp
from etcd_dr.errors import EtcdDrError, FileUnreadable, SnapshotAmbiguous, SnapshotDamaged, UnsupportedFormat
from etcd_dr.hints import hint
from etcd_dr.ports.files import ScratchFile
from etcd_dr.workflows.changes.build import append_changes
from etcd_dr.workflows.external_backups.identify import read_head
from etcd_dr.workflows.external_backups.sources import BackupLocation
from etcd_dr.workflows.external_backups.unwrap import UnwrapDependencies, read_chunks

_Item = TypeVar("_Item")

_BATCH_BYTES = 4 << 20
_OTHER_COPY = "Look for an intact copy of the file in other copies of the store."
_OTHER_HISTORY = (
    "The file is from another cluster, or from another history of this cluster. To use that history, specify its last "
    "Incr-… file."
)


@dataclass(frozen=True, slots=True)
class DeltaBase:
    """An intact snapshot. `path` is its plain database, and `name` is its name in the location of the deltas.

    `taken_at` is None unless the time is exact.
    """

    path: Path
    name: str
    taken_at: datetime | None


@dataclass(frozen=True, slots=True)
class AppliedDeltas:
    """A snapshot file with the changes up to the delta `last`. `taken_at` is the time of the last change."""

    path: Path
    last: DeltaFile
    revision: int
    taken_at: datetime
    change_count: int
    delta_count: int
    new_lease_count: int

    @property
    def summary(self) -> str:
        return (
            f"applied {format_count(self.change_count, 'change')} from "
            f"{format_count(self.delta_count, 'delta snapshot')}, up to revision {self.revision} "
            f"({format_timestamp(self.taken_at)})"
        )

    @property
    def warnings(self) -> tuple[str, ...]:
        if not self.new_lease_count:
            return ()
        leases = format_count(self.new_lease_count, "lease")
        return (
            f"delta snapshots do not record TTLs, so a TTL of one hour is used for {leases} that the snapshot lacks",
        )


@dataclass(frozen=True, slots=True)
class RejectedDelta:
    delta: DeltaFile
    error: EtcdDrError


@dataclass(frozen=True, slots=True)
class DeltaOutcome:
    """`applied` is None if no delta continues the snapshot. `rejected` may have writes that the result lacks."""

    applied: AppliedDeltas | None
    rejected: tuple[RejectedDelta, ...] = ()


@contextmanager
def apply_deltas(
    base: DeltaBase,
    deltas: Sequence[DeltaFile],
    location: BackupLocation,
    *,
    until: DeltaFile | None = None,
    dependencies: UnwrapDependencies,
) -> Iterator[DeltaOutcome]:
    """Yield the newest state of a snapshot and its deltas, or the state at the end of `until`.

    Raises SnapshotAmbiguous if the deltas continue the snapshot in several ways.
    """
    context = dependencies.context
    with boltdb.open_versions(base.path) as versions:
        revision = versions.revision
        compact_revision = versions.compact_revision
    if until is not None:
        deltas = find_chain(deltas, until)
    later = find_later_deltas(deltas, revision=revision, taken_at=base.taken_at)
    if not later:
        yield DeltaOutcome(None)
        return
    # A delta that ends with the snapshot adds nothing, but it shows whether its successors have the same history.
    relevant = {*later, *(delta for delta in deltas if delta.last_revision == revision)}
    with ExitStack() as stack:
        with dependencies.scratch.create(expected_bytes=0) as scratch:
            staged = _StagedChanges(scratch, revision)
            with context.phase("reading delta snapshots"):
                records = _until_cancelled(iter_all_versions(base.path), context.raise_if_cancelled)
                history = DeltaHistory(SnapshotIndex(records, revision=revision, compact_revision=compact_revision))
                reader = _DeltaReader(base, list(relevant), location, history, staged, dependencies)
                reader.read_all()
            applied = None
            if staged.deltas:
                size_bytes = base.path.stat().st_size + staged.size_bytes
                copy = stack.enter_context(dependencies.scratch.create(expected_bytes=size_bytes))
                applied = _build(base, staged, copy, base_revision=revision, dependencies=dependencies)
        outcome = DeltaOutcome(applied, reader.report())
        del reader, history  # The caller may run for a long time.
        yield outcome


def _until_cancelled(items: Iterator[_Item], stop: Callable[[], object]) -> Iterator[_Item]:
    for item in items:
        stop()
        yield item


def _build(
    base: DeltaBase, staged: _StagedChanges, copy: ScratchFile, *, base_revision: int, dependencies: UnwrapDependencies
) -> AppliedDeltas:
    with dependencies.context.phase("copying the snapshot", total_bytes=base.path.stat().st_size):
        for chunk in read_chunks(base.path, name=base.name, context=dependencies.context):
            copy.append(chunk)
    built = append_changes(copy.path, staged, dependencies.context, base_revision=base_revision)
    old_leases, leases = ({key for key, _ in boltdb.iter_records(path, b"lease")} for path in (base.path, copy.path))
    return AppliedDeltas(
        path=copy.path,
        last=staged.deltas[-1],
        revision=built.revision,
        taken_at=built.at,
        change_count=built.changes,
        delta_count=len(staged.deltas),
        new_lease_count=len(leases - old_leases),
    )


class _StagedChanges:
    """The new revisions of the accepted deltas, as a `ChangeSource`."""

    def __init__(self, scratch: ScratchFile, revision: int) -> None:
        self._scratch = scratch
        self._base_revision = revision
        self._accepted: list[tuple[int, int]] = []
        """The offset and size of each payload."""
        self._pending: list[tuple[int, int]] = []
        self._writer = PayloadWriter()
        self._is_stopped = False
        self.deltas: list[DeltaFile] = []
        self.size_bytes = 0
        self.revision = revision
        self.at = FIRST_ETCD_RELEASE
        self.leases: Mapping[int, int] = {}

    def add(self, events: list[bytes], at: datetime) -> None:
        self._writer.add_revision(events, received_ms=int(at.timestamp() * 1000))
        if self._writer.size_bytes >= _BATCH_BYTES:
            self._flush()

    def accept(self, delta: DeltaFile, at: datetime) -> None:
        self._flush()
        self._accepted += self._pending
        self._pending = []
        self.deltas.append(delta)
        self.revision = delta.last_revision
        self.at = at

    def discard(self) -> None:
        self._pending = []
        self._writer = PayloadWriter()

    def _flush(self) -> None:
        if payload := self._writer.payload():
            self._scratch.append(payload)
            self._pending.append((self.size_bytes, len(payload)))
            self.size_bytes += len(payload)
        self._writer = PayloadWriter()

    def parts(self) -> Iterator[ChangeBatch]:
        revision = self._base_revision + 1
        for offset, size_bytes in self._accepted:
            if self._is_stopped:
                return
            batch = parse_payload(self._scratch.read_at(offset, size_bytes), revision)
            revision = batch.next_revision
            yield batch

    def stop(self) -> None:
        self._is_stopped = True


@dataclass(slots=True)
class _DeltaReader:
    base: DeltaBase
    deltas: list[DeltaFile]
    location: BackupLocation
    history: DeltaHistory
    staged: _StagedChanges
    dependencies: UnwrapDependencies
    linked_stores: set[str] = field(default_factory=set)
    """The folders that are known to have deltas of the snapshot's cluster."""
    unreadable: list[RejectedDelta] = field(default_factory=list)
    foreign: list[RejectedDelta] = field(default_factory=list)
    after_gap: list[DeltaFile] = field(default_factory=list)

    def read_all(self) -> None:
        own_store = store_of(self.base.name)
        self.linked_stores.add(own_store)
        self.deltas.sort(key=lambda delta: (delta.first_revision, delta.store != own_store, delta.name))
        for delta in self.deltas:
            if delta.first_revision > self.history.revision + 1:
                self.after_gap.append(delta)
                continue
            try:
                self._read(delta)
            except MalformedDelta as error:
                message = f"the delta snapshot is damaged: {error}"
                self.unreadable.append(self._reject(delta, SnapshotDamaged, message, _OTHER_COPY))
            except SnapshotDamaged as error:
                message = f"the delta snapshot is unreadable: {error.message}"
                self.unreadable.append(self._reject(delta, SnapshotDamaged, message, _OTHER_COPY))
            except (UnsupportedFormat, FileUnreadable) as error:
                self.unreadable.append(self._reject(delta, type(error), error.message, error.next_step))
            except ForeignDelta as error:
                if isinstance(error, ForkedHistory) and delta.store in self.linked_stores:
                    raise self._fork_error(delta, error.revision) from error
                message = f"the delta snapshot does not continue the chosen backup: {error}"
                self.foreign.append(self._reject(delta, SnapshotAmbiguous, message, _OTHER_HISTORY))
            self.staged.discard()

    def _read(self, delta: DeltaFile) -> None:
        if self._follows_abandoned_history(delta):
            raise ForeignDelta("it is older than the snapshot, and follows a delta snapshot of another history")
        check = DeltaCheck(self.history)
        at = delta.written_at
        with self._open(delta) as chunks:
            transactions = parse_delta(chunks)
            try:
                for transaction in transactions:
                    # The file is written up to one period after its last change, by which time the member may have
                    # lost its leader.
                    at = max(FIRST_ETCD_RELEASE, min(transaction.received_at, delta.written_at)).astimezone(UTC)
                    if check.add(transaction):
                        self.staged.add(transaction.encode_events(), at)
            except (MalformedDelta, ForeignDelta):
                for _ in transactions:  # The evidence counts only if the checksum matches.
                    pass
                raise
        if check.last_revision != delta.last_revision:
            raise MalformedDelta(f"it ends at revision {check.last_revision}, which differs from its name")
        if check.is_linked:
            self.linked_stores.add(delta.store)
        elif delta.store not in self.linked_stores:
            raise ForeignDelta("it is in another folder, and has no key in common with the snapshot")
        elif delta.last_revision < self.history.snapshot.revision:
            raise ForeignDelta("it was written after the snapshot, but has only earlier revisions")
        if check.fingerprints:
            self.history.accept(check)
            self.staged.accept(delta, at)

    def _follows_abandoned_history(self, delta: DeltaFile) -> bool:
        """After a rollback, the deltas of the old history stay in the folder, and one may start at the next revision.

        Its time alone is no proof: `etcdbrctl compact` saves a snapshot that is later than the deltas that follow it.
        """
        snapshot = self.history.snapshot
        if self.base.taken_at is None or delta.written_at > self.base.taken_at:
            return False
        return delta.first_revision > snapshot.revision and any(
            other.store == delta.store and other.covers(snapshot.revision) and other.written_at <= delta.written_at
            for other in (rejected.delta for rejected in self.foreign)
        )

    @contextmanager
    def _open(self, delta: DeltaFile) -> Iterator[Iterator[bytes]]:
        with closing(self._read_parts(delta)) as stored:
            head = read_head(stored)
            kind = detect_file_kind(head=head[:HEAD_BYTES], tail=b"", size_bytes=len(head))
            chunks: Iterator[bytes] = chain([head], stored)
            name = self.location.name_of(delta.name)
            if kind.is_compressed:
                stage = StageFacts(name=kind.format.value)
                chunks = self.dependencies.decoder.decompress(chunks, stage=stage, subject=name)
            elif kind.is_layer or kind.is_encrypted:
                raise UnsupportedFormat(
                    f"the delta snapshot is {kind.description}",
                    subject=name,
                    next_step="Decrypt or extract the Incr-… files, and keep their names.",
                )
            yield _until_cancelled(chunks, self.dependencies.context.raise_if_cancelled)

    def _read_parts(self, delta: DeltaFile) -> Generator[bytes]:
        for name in delta.parts:
            with self.location.read(name) as chunks:
                yield from chunks

    def report(self) -> tuple[RejectedDelta, ...]:
        """Return the rejected deltas that matter. Those after a gap share one entry."""
        revision = self.history.revision
        foreign = (rejected.delta for rejected in self.foreign)
        later = set(find_later_deltas(foreign, revision=revision, taken_at=self.base.taken_at))
        reported = [rejected for rejected in self.unreadable if rejected.delta.last_revision > revision]
        reported += (rejected for rejected in self.foreign if rejected.delta in later)
        if self.after_gap:
            reported.append(self._describe_gap(revision + 1))
        return tuple(reported)

    def _describe_gap(self, missing_revision: int) -> RejectedDelta:
        first, *others = self.after_gap
        message = f"no usable delta snapshot has revision {missing_revision}, which precedes this one"
        if others:
            highest = max(delta.last_revision for delta in self.after_gap)
            message += f" and {format_count(len(others), 'later delta snapshot')}, up to revision {highest}"
        next_step = f"Look for an intact Incr-… file with revision {missing_revision} in other copies of the store."
        return self._reject(first, FileUnreadable, message, next_step)

    def _reject(self, delta: DeltaFile, error_type: type[EtcdDrError], message: str, next_step: str) -> RejectedDelta:
        return RejectedDelta(delta, error_type(message, subject=self.location.name_of(delta.name), next_step=next_step))

    def _fork_error(self, delta: DeltaFile, revision: int) -> SnapshotAmbiguous:
        rival = next(other for other in self.staged.deltas if other.last_revision >= revision)
        ends = [self._end_of_history(start) for start in (rival, delta)]
        return SnapshotAmbiguous(
            f"cannot choose a backup, because two delta snapshots have different changes at revision {revision}. Either "
            "the cluster was restored in between, or the files are from two clusters",
            subject=self.location.name_of(delta.name),
            next_step=hint(
                "Specify the last delta snapshot of one history instead:",
                *(
                    f"{shlex.quote(escape_unprintable(self.location.name_of(end.name)))} (written "
                    f"{format_timestamp(end.written_at)}, revision {end.last_revision})"
                    for end in ends
                ),
            ),
        )

    def _end_of_history(self, start: DeltaFile) -> DeltaFile:
        """Follow a delta's successors, until the next file in time does not continue it."""
        end = start
        for delta in sorted(self.deltas, key=lambda delta: (delta.written_at, delta.first_revision)):
            if delta.store != start.store or delta.written_at < start.written_at or delta == start:
                continue
            if delta.first_revision == end.last_revision + 1:
                end = delta
            elif delta.written_at > end.written_at:
                break
        return end
