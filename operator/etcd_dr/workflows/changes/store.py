"""Upload recorded changes to the store as change log segments.

A segment is a single object with a signed header line and a compressed, encrypted payload. Segments are built in
memory, so the recorder limits their size (see docs/concepts/point-in-time-recovery.md).

Each header links to the previous segment. It also lists earlier segments uploaded by the same process, so that
`workflows/changes/read.py` can verify them with fewer reads. Short segments list only the last few, to keep their
headers small.
"""

from __future__ import annotations

import hashlib
import secrets
from collections import deque
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from threading import Lock

from etcd_dr import __version__
from etcd_dr.domain.changes.change_log import MAX_HEADER_BYTES, PreviousSegment, Segment, SegmentName, SegmentRecord
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.protobuf import encode_field
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.signatures import SignedRecord
from etcd_dr.errors import (
    EtcdDrError,
    FileUnreadable,
    ObjectExists,
    ObjectMissing,
    StoreError,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.codec import Encoder
from etcd_dr.ports.files import ScratchFile, ScratchSpace
from etcd_dr.workflows.archive import Archive, read_object_start

_MAX_EARLIER_NAMES = 144  # One day of ten-minute segments.
_MAX_EARLIER_NAMES_IF_SHORT = 8
_SHORT_SEGMENT_DURATION = timedelta(minutes=5)
_SALT_FIELD = 103
"""The field number of the payload's salt, which consists of random bytes that readers ignore.

The salt is needed because the segment header contains the digest of the unencrypted payload. If an unsalted segment
contained only a password change, an attacker could use that digest to confirm a guessed password.
"""


@dataclass(frozen=True, slots=True)
class RecordedBatch:
    """A batch of complete revisions. `since` and `until` are timezone-aware. See `SegmentRecord` for the fields."""

    first: int
    last: int
    since: datetime
    until: datetime
    changes: int
    payload: bytes
    cluster_id: str
    member_id: str | None = None
    etcd_version: str | None = None
    raft_term: int = 0
    raft_index: int = 0
    last_change: str | None = None
    current_at: datetime | None = None

    @property
    def is_lagging(self) -> bool:
        """Whether the last confirmation is older than the previous batch. A busy recorder confirms each batch late."""
        return self.current_at is not None and self.since - self.current_at > self.until - self.since


def store_segment(
    archive: Archive,
    base_snapshot_id: SnapshotId,
    batch: RecordedBatch,
    *,
    encoder: Encoder,
    previous: PreviousSegment | None,
) -> tuple[Segment, PreviousSegment]:
    """Upload a batch of changes as one segment.

    Returns the segment and a reference to pass as `previous` in the next call.

    The object may already exist if a response was lost or another replica uploaded it first. It is overwritten only if
    signing is enabled and it is not signed with a known key, which means that a third party guessed its name.
    """
    name = SegmentName(batch.first, batch.last, batch.since, batch.until)
    payload = encode_field(_SALT_FIELD, secrets.token_bytes(16)) + batch.payload if batch.changes else batch.payload
    earlier_names = previous.ours if previous is not None else ()
    chunks: list[bytes] = []
    encoder.encode(iter([payload]), chunks.append)
    stored = b"".join(chunks)
    max_names = (
        _MAX_EARLIER_NAMES if batch.until - batch.since > _SHORT_SEGMENT_DURATION else _MAX_EARLIER_NAMES_IF_SHORT
    )

    record = SegmentRecord(
        cluster=archive.cluster,
        stretch=str(base_snapshot_id),
        first_revision=batch.first,
        last_revision=batch.last,
        plain_digest=Digest.of_sha256(hashlib.sha256(payload).digest()),
        plain_size_bytes=len(payload),
        stored_digest=Digest.of_sha256(hashlib.sha256(stored).digest()),
        stored_size_bytes=len(stored),
        stages=encoder.stages,
        previous=previous,
        earlier=earlier_names[-max_names:],
        tool_version=__version__,
        since=batch.since,
        until=batch.until,
        current_at=batch.current_at,
        changes=batch.changes,
        cluster_id=batch.cluster_id,
        member_id=batch.member_id,
        etcd_version=batch.etcd_version,
        raft_term=batch.raft_term,
        raft_index=batch.raft_index,
        last_change=batch.last_change,
    )

    segment = Segment(base_snapshot_id, name, len(stored))
    store = archive.store
    key = segment.key(archive.layout)
    signatures = store.signatures
    place = archive.layout.signing_path(key)
    header = signatures.sign(canonical_json(record), record_path=place)
    body = header + b"\n" + stored
    try:
        store.put(key, body, if_absent=True)
    except ObjectExists:
        existing_header = b""
        with suppress(ObjectMissing):  # The segment may have been merged and deleted in the meantime.
            existing_header = read_object_start(store, key, max_bytes=MAX_HEADER_BYTES).partition(b"\n")[0]
        if not signatures.public_key or (
            existing_header and signatures.known_key(SignedRecord.of(existing_header), record_path=place)
        ):
            header = existing_header or header
        else:
            store.put(key, body, if_absent=False)
    link = PreviousSegment(
        name=str(name),
        digest=SignedRecord.of(header).digest,
        ours=(*earlier_names[1 - _MAX_EARLIER_NAMES :], str(name)),
    )
    return replace(segment, size_bytes=len(body)), link


MAX_MERGED_DURATION = timedelta(minutes=10)
MAX_MERGED_BYTES = 16 << 20
MIN_SEGMENTS_TO_MERGE = 4
"""The minimum number of segments that a group must contain to be merged into one segment.

If a group has fewer segments, those segments are already large.
"""


@dataclass(slots=True)
class _BufferedBatch:
    metadata: RecordedBatch
    offset: int
    size_bytes: int


@dataclass(slots=True, eq=False)
class _BatchGroup:
    """Consecutive batches that share a temporary file and can be merged into one segment."""

    file: ScratchFile
    cleanup: ExitStack
    previous: PreviousSegment | None = None
    batches: list[_BufferedBatch] = field(default_factory=list)
    stored_count: int = 0
    segments: list[Segment] = field(default_factory=list)
    store_name: str = ""
    """The store that received the last of `segments`."""
    is_complete: bool = False

    @property
    def size_bytes(self) -> int:
        return sum(buffered.size_bytes for buffered in self.batches)


@dataclass(frozen=True, slots=True)
class StoredChanges:
    """The result of one upload. `changes` counts only new events, so it is 0 if the upload only merged segments."""

    metadata: RecordedBatch
    segment: Segment
    changes: int


class RecordingWriter:
    """Buffers a continuous stream of changes on disk and uploads it as segments.

    Consecutive segments form a group. When a group is complete, its segments are replaced with one merged segment,
    which links to the segment preceding the group.

    If the store changes, the current group is uploaded again from its start, because the new store may not have
    received a copy of its last segments.

    Nothing is uploaded while `base_snapshot_id` is None. If a temporary file cannot be read back, the writer sets
    `is_lost` and stops uploading. The caller can then refetch the lost changes from etcd.

    One thread calls `add`, and another thread calls `store_next`.
    """

    def __init__(
        self, scratch: ScratchSpace, *, base_snapshot_id: SnapshotId | None, previous: PreviousSegment | None = None
    ) -> None:
        self.base_snapshot_id = base_snapshot_id
        self._scratch = scratch
        self._previous = previous
        self._lock = Lock()
        self._groups: deque[_BatchGroup] = deque()
        self.is_finished = False
        self.is_lost = False
        self.last_revision = 0
        self._lagging_until: datetime | None = None

    @property
    def pending_bytes(self) -> int:
        with self._lock:
            return sum(
                buffered.size_bytes for group in self._groups for buffered in group.batches[group.stored_count :]
            )

    @property
    def first_batch(self) -> RecordedBatch | None:
        """The oldest buffered batch without its payload, or None if the buffer is empty."""
        with self._lock:
            return next((buffered.metadata for group in self._groups for buffered in group.batches), None)

    @property
    def is_done(self) -> bool:
        with self._lock:
            return self.is_finished and (self.is_lost or not self._groups)

    def add(self, batch: RecordedBatch) -> None:
        """Append a batch to the buffer. If the disk is full, raise LocalStorageFull without adding it."""
        # A merged segment keeps only its last confirmation, which would hide a lag and the catch-up that ends it.
        is_alone = batch.is_lagging or batch.since == self._lagging_until
        group = self._group_for(batch, is_alone=is_alone)
        try:
            group.file.append(batch.payload)
        except EtcdDrError:
            group.is_complete = True  # The file may contain a partial write, so do not append to it again.
            if not group.batches:
                self._drop(group)
            raise
        with self._lock:
            group.batches.append(_BufferedBatch(replace(batch, payload=b""), group.size_bytes, len(batch.payload)))
            self.last_revision = batch.last
            group.is_complete |= is_alone
        if batch.is_lagging:
            self._lagging_until = batch.until

    def set_base(self, base_snapshot_id: SnapshotId, *, previous: PreviousSegment | None) -> None:
        with self._lock:
            self._previous = previous
            self.base_snapshot_id = base_snapshot_id

    def finish(self) -> None:
        with self._lock:
            self.is_finished = True
            if self._groups:
                self._groups[-1].is_complete = True

    def close(self, *, only_without_base: bool = False) -> bool:
        """Close the writer and discard its buffered batches and temporary files. Return whether it was closed.

        If `only_without_base` is true, this is a no-op once `base_snapshot_id` is set. The producer thread must use
        this option, because the upload thread may be reading the files by then.
        """
        with self._lock:
            if only_without_base and self.base_snapshot_id is not None:
                return False
            self.is_finished = True
            groups = list(self._groups)
            self._groups = deque()
        for group in groups:
            group.cleanup.close()
        return True

    def store_next(self, archive: Archive, encoder: Encoder, *, merge: bool = True) -> StoredChanges | None:
        """Upload the oldest group of pending changes. Return None if there is nothing to upload.

        Pass `merge=False` to save time by not merging the group's segments. Raises FileUnreadable if the group's
        temporary file cannot be read. Errors from `store_segment` propagate.
        """
        if self.base_snapshot_id is None or self.is_lost:
            return None
        with self._lock:
            group = self._groups[0] if self._groups else None
            batches = list(group.batches) if group else []
            is_complete = group is not None and group.is_complete
        if group is None:
            return None
        pending = batches[group.stored_count :]
        if not pending and not is_complete:
            return None
        if not group.stored_count:
            group.previous = self._previous
        if merge and is_complete and len(group.segments) + bool(pending) >= MIN_SEGMENTS_TO_MERGE:
            stored = self._store(group, batches, archive, encoder, previous=group.previous)
            with suppress(StoreError):  # Leftover segments are harmless, because they duplicate the merged segment.
                for segment in group.segments:
                    if str(segment.name) != str(stored.segment.name):
                        archive.store.delete(segment.key(archive.layout))
        elif group.segments and group.store_name != archive.name:
            stored = self._store(group, batches, archive, encoder, previous=group.previous)
            group.segments.append(stored.segment)
        elif pending:
            stored = self._store(group, pending, archive, encoder, previous=self._previous)
            group.segments.append(stored.segment)
        else:
            self._drop(group)
            return self.store_next(archive, encoder, merge=merge)
        stored = replace(stored, changes=sum(buffered.metadata.changes for buffered in pending))
        with self._lock:
            group.stored_count = len(batches)
            group.store_name = archive.name
        if is_complete:
            self._drop(group)
        return stored

    def _store(
        self,
        group: _BatchGroup,
        batches: Sequence[_BufferedBatch],
        archive: Archive,
        encoder: Encoder,
        *,
        previous: PreviousSegment | None,
    ) -> StoredChanges:
        if self.base_snapshot_id is None:
            raise AssertionError("store_next requires a base snapshot")
        first = batches[0]
        last = batches[-1]
        joined = replace(
            last.metadata,
            first=first.metadata.first,
            since=first.metadata.since,
            changes=sum(buffered.metadata.changes for buffered in batches),
            payload=self._read(group.file, first.offset, last.offset + last.size_bytes - first.offset),
        )
        segment, self._previous = store_segment(
            archive, self.base_snapshot_id, joined, encoder=encoder, previous=previous
        )
        return StoredChanges(replace(joined, payload=b""), segment, 0)

    def _read(self, file: ScratchFile, offset: int, size_bytes: int) -> bytes:
        try:
            payload = file.read_at(offset, size_bytes)
        except FileUnreadable:
            self.is_lost = True
            raise
        if len(payload) < size_bytes:
            self.is_lost = True
            raise FileUnreadable(
                f"{size_bytes - len(payload)} bytes of recorded changes are missing from the temporary file",
                subject=self._scratch.location,
                next_step=hint(
                    "etcd-dr reads these changes from etcd again. Check the kernel log for disk errors:",
                    ShellCommand("dmesg | tail"),
                ),
            )
        return payload

    def _group_for(self, batch: RecordedBatch, *, is_alone: bool) -> _BatchGroup:
        with self._lock:
            group = self._groups[-1] if self._groups else None
            if group is not None and not group.is_complete:
                first = group.batches[0].metadata
                last = group.batches[-1].metadata
                is_large = group.size_bytes + len(batch.payload) > MAX_MERGED_BYTES
                # Never merge across a gap in time, because the segment names must show the gap.
                is_adjacent = batch.since == last.until and not is_alone
                if batch.until - first.since < MAX_MERGED_DURATION and not is_large and is_adjacent:
                    return group
                group.is_complete = True
        cleanup = ExitStack()
        new_group = _BatchGroup(cleanup.enter_context(self._scratch.create(expected_bytes=MAX_MERGED_BYTES)), cleanup)
        with self._lock:
            self._groups.append(new_group)
        return new_group

    def _drop(self, group: _BatchGroup) -> None:
        with self._lock:
            if group in self._groups:
                self._groups.remove(group)
        group.cleanup.close()
