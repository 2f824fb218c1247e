"""Verify the change log against each new snapshot, record by record, without a private key.

The change recorder adds a digest of each change to the cluster's process-wide `ChangeDigests`. It calls `reset` when a
recording starts or resumes, `add_payload` for each finished batch in order, and `record_upload` after each upload.

During verification, `take_snapshot` compares the digests with the new snapshot (through `SnapshotHooks.changes`) and
writes the result to the manifest. The digests are then discarded, so each record is compared only once. The manifest
also lists uploads delayed by more than `late_after`, because the change log does not record delays.

Each digest takes 24 bytes. The comparison covers at most the newest `MAX_CHANGES` changes, and excludes changes
recorded by another replica or before a restart. Its starting revision is stored in `ComparedChanges.after`.
"""

from __future__ import annotations

import mmap
from collections.abc import Callable
from datetime import datetime, timedelta
from pathlib import Path
from tempfile import TemporaryFile
from threading import Lock
from typing import TYPE_CHECKING

from etcd_dr.domain.database import DatabaseStatus
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.protobuf import MalformedProtobuf
from etcd_dr.domain.snapshots.manifest import ComparedChanges, LatePeriod
from etcd_dr.domain.snapshots.snapshot import Snapshot

if TYPE_CHECKING:  # Defer loading numpy until the first change arrives.
    from etcd_dr.domain.changes.comparison import FingerprintBlock

MAX_CHANGES = 20_000_000
"""The maximum number of change digests to keep, which corresponds to 480 MB on disk.

This is enough for half an hour at 10,000 changes per second, or five hours at 1,000 changes per second.
"""
MAX_CHANGES_IN_MEMORY = 1 << 18
"""The number of digests (6 MB) that can accumulate in memory before they are moved to disk."""
_MAX_UPLOAD_DELAYS = 50
"""The maximum number of upload delays to remember.

A small limit is sufficient, because a persistently slow store triggers other alerts.
"""


class ChangeDigests:
    """A thread-safe collection of digests of recorded changes, which are compared with the next snapshot.

    If there are too many digests to keep in memory, they are moved to unnamed temporary files in `directory`, which
    defaults to the system's temporary directory. `require_space` is called with a file's descriptor and size, and can
    raise OSError. The methods that the change recorder calls never raise exceptions.
    """

    def __init__(
        self,
        directory: Path | None = None,
        *,
        late_after: timedelta = timedelta(seconds=30),
        max_changes: int = MAX_CHANGES,
        max_in_memory: int = MAX_CHANGES_IN_MEMORY,
        require_space: Callable[[int, int], None] = lambda _descriptor, _size_bytes: None,
    ) -> None:
        self._require_space = require_space
        self._directory = directory
        self._max_changes = max_changes
        self._max_in_memory = max_in_memory
        self._mutex = Lock()
        self._base_snapshot_id: SnapshotId | None = None
        self._after = self._last = 0
        self._on_disk: list[FingerprintBlock] = []
        self._in_memory: list[FingerprintBlock] = []
        self._mismatched_snapshot: Snapshot | None = None
        self._late_after = late_after
        self._upload_delays: list[LatePeriod] = []

    @property
    def mismatched_snapshot(self) -> Snapshot | None:
        """The snapshot that did not match the change log, if any. Cleared by `reset`.

        After a mismatch, the caller must start a new recording from this snapshot.
        """
        return self._mismatched_snapshot

    def reset(self, base_snapshot_id: SnapshotId | None, *, after: int) -> None:
        """Discard all digests and restart collection at revision `after + 1`.

        Pass None as `base_snapshot_id` if the base snapshot is not known yet. Comparisons are skipped until it is
        known.
        """
        with self._mutex:
            self._base_snapshot_id = base_snapshot_id
            self._mismatched_snapshot = None
            self._discard_all(after)

    def add_payload(self, payload: bytes, first_revision: int) -> None:
        """Add a digest for each change in an unencrypted segment payload (see `domain/changes/payload.py`).

        If the payload is malformed or does not start at the next expected revision, all earlier digests are discarded.
        """
        from etcd_dr.domain.changes.comparison import FingerprintBlock  # noqa: PLC0415 - Loads numpy.

        try:
            block = FingerprintBlock.of(payload, first_revision)
        except MalformedProtobuf:
            block = None
        with self._mutex:
            if block is None or first_revision != self._last + 1:
                self._discard_all(first_revision - 1 if block is not None else self._last)
            if block is not None and len(block):
                self._last = block.last
                self._in_memory.append(block)
                if sum(map(len, self._in_memory)) >= self._max_in_memory:
                    self._spill_to_disk()

    def record_upload(self, after: datetime, *, at: datetime) -> None:
        """Record an upload as late if its delay exceeds `late_after`.

        The delay is measured from the previous end of the stored change log (`after`) to the upload time (`at`).
        """
        if at - after <= self._late_after:
            return
        with self._mutex:
            if self._upload_delays and after < self._upload_delays[-1].until:
                last = self._upload_delays[-1]
                after = last.until
                if at - after <= self._late_after:  # A backlog takes several uploads, which count as one delay.
                    self._upload_delays[-1] = LatePeriod(since=last.since, until=max(at, after))
                    return
            self._upload_delays = [*self._upload_delays, LatePeriod(since=after, until=at)][-_MAX_UPLOAD_DELAYS:]

    def compare(
        self, path: Path, status: DatabaseStatus, *, stop: Callable[[], object] | None = None
    ) -> ComparedChanges | None:
        """Compare recorded changes with an intact snapshot. Return None if their revisions do not overlap.

        Raises SnapshotDamaged or FileUnreadable if the file cannot be read. Exceptions from `stop` propagate.
        """
        with self._mutex:
            base_snapshot_id = self._base_snapshot_id
            after = self._after
            blocks = [*self._on_disk, *self._in_memory]
            up_to = min(self._last, status.current_revision)
            late = tuple(self._upload_delays)
        if base_snapshot_id is None or up_to < after or (up_to == after < status.current_revision):
            return None
        from etcd_dr.boltdb.queries import iter_record_hashes  # noqa: PLC0415 - Loads numpy.
        from etcd_dr.domain.changes.comparison import compare  # noqa: PLC0415

        compared = compare(
            blocks,
            iter_record_hashes(path, after=after, up_to=up_to, stop=stop),
            after=after,
            up_to=up_to,
            compact_revision=status.compact_revision,
        )
        return ComparedChanges(
            stretch=str(base_snapshot_id),
            after=after,
            up_to=up_to,
            records=compared.records,
            agrees=not compared.differences,
            detail="; ".join(compared.differences),
            late=late,
        )

    def on_snapshot_committed(self, snapshot: Snapshot) -> None:
        """Process the result of comparing a committed snapshot with the change log.

        On a match, discard the digests that were checked. On a mismatch, mark the current recording as invalid.
        """
        compared = snapshot.summary.changes
        with self._mutex:
            if compared is None:
                return
            self._upload_delays = [delay for delay in self._upload_delays if delay not in compared.late]
            if compared.stretch != str(self._base_snapshot_id):
                return
            if not compared.agrees:
                self._mismatched_snapshot = snapshot
                self._discard_all(self._last)
            elif compared.up_to is not None and snapshot.summary.compact_revision <= compared.up_to:
                # If the snapshot was compacted beyond this revision, the digests are kept for a later comparison.
                self._discard_up_to(compared.up_to)

    def _discard_all(self, after: int) -> None:
        self._after = self._last = after
        self._on_disk = []
        self._in_memory = []

    def _discard_up_to(self, revision: int) -> None:
        self._after = max(self._after, revision)
        self._on_disk = [block for block in self._on_disk if block.last > revision]
        self._in_memory = [block for block in self._in_memory if block.last > revision]

    def _spill_to_disk(self) -> None:
        """Move the in-memory digests to a memory-mapped file, so that the OS can reclaim the memory.

        If the disk is full, the digests are discarded. The affected changes are then not compared with the next
        snapshot, but recording continues.
        """
        from etcd_dr.domain.changes.comparison import merge_blocks  # noqa: PLC0415 - Loads numpy.

        block = merge_blocks(self._in_memory)
        try:
            with TemporaryFile(dir=self._directory) as file:
                self._require_space(file.fileno(), block.rows.nbytes)
                file.write(block.rows.data)
                file.flush()
                mapped = mmap.mmap(file.fileno(), block.rows.nbytes, prot=mmap.PROT_READ)
        except OSError:
            self._discard_all(self._last)
            return
        self._on_disk.append(block.mapped(mapped))
        self._in_memory = []
        while sum(map(len, self._on_disk)) > self._max_changes:
            self._discard_up_to(self._on_disk[0].last)
