"""Read the change log to plan a point-in-time recovery."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime

from etcd_dr.domain.changes.change_log import ChangeLog, RestorePoint, UnconfirmedEnd
from etcd_dr.domain.changes.selection import RestorePointSelection
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.recovery.candidate import LogRestorePoint
from etcd_dr.domain.recovery.planning.source_choice import (
    LogReadResult,
    recent_segment_interval,
)
from etcd_dr.domain.snapshots.revision_bump import revision_of
from etcd_dr.domain.text import format_timestamp
from etcd_dr.errors import Cancelled, EtcdDrError, ManifestInvalid, ManifestVersionUnknown, SnapshotDamaged
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.codec import Decoder
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.replay import ChangeReplay


@dataclass(frozen=True, slots=True)
class RecoveryLogReader:
    """Reads the change log to validate a restore point.

    The reader does not build a database. If part of the log cannot be read, the error is reported in the result, and
    the recovery plan can use only the readable part.
    """

    archive: Archive
    decoder: Callable[[], Decoder]

    def read(self, selection: RestorePointSelection, log: ChangeLog, *, is_explicit: bool) -> LogReadResult:
        """Read the change log up to the selected restore point.

        `is_explicit` is true if the user specified it. Raises Cancelled if the operation is canceled.
        """
        requested = selection.restore_point
        problem = ""
        is_damaged = False
        progress = _LogReadProgress(requested)
        try:
            if requested.segments:
                progress.read(ChangeReplay(requested, self.archive, self.decoder()))
        except Cancelled:
            raise
        except EtcdDrError as error:
            is_damaged = _proves_damage(error)
            advice = error.next_step or hint(
                "Check which period the change log covers:", ShellCommand("etcd-dr snapshot list")
            )
            problem = hint(f"the change log is readable only up to {format_timestamp(progress.at)}: {error}", advice)

        restore_point = None
        if not problem or progress.changes:
            # For an explicitly requested revision, use its own timestamp, because the time of the next revision is
            # unknown.
            covers_requested_time = not problem and (requested.revision is None or not is_explicit)
            restore_point = progress.to_restore_point(
                max(requested.at, progress.at) if covers_requested_time else progress.at
            )
        return LogReadResult(
            selection,
            restore_point,
            segment_interval=recent_segment_interval(log),
            problem=problem,
            is_explicit=is_explicit,
            is_damaged=is_damaged,
            unconfirmed_end=progress.unconfirmed_end,
        )


def _proves_damage(error: BaseException) -> bool:
    """Return whether a segment's bytes are wrong. The reader also reports a segment that it cannot fetch as damaged."""
    if isinstance(error, ManifestVersionUnknown) or not isinstance(error, SnapshotDamaged | ManifestInvalid):
        return False
    return not isinstance(error.__cause__, EtcdDrError) or _proves_damage(error.__cause__)


class _LogReadProgress:
    def __init__(self, requested: RestorePoint) -> None:
        self._recording_id = requested.segments[0].recording_id if requested.segments else requested.snapshot.id
        self._sha256 = hashlib.sha256()
        self.revision = revision_of(requested.snapshot)
        self.at = requested.start_at
        self.unconfirmed_end: UnconfirmedEnd | None = None
        self.changes = 0
        self.size_bytes = 0

    def read(self, changes: ChangeReplay) -> None:
        for part in changes.parts():
            for piece in part.pieces:
                self._sha256.update(piece)
                self.size_bytes += len(piece)
            self.changes += len(part)
            self.revision = changes.revision
            self.at = max(self.at, changes.at)
            self.unconfirmed_end = changes.unconfirmed_end

    def to_restore_point(self, at: datetime) -> LogRestorePoint:
        return LogRestorePoint(
            revision=self.revision,
            at=at,
            stretch=str(self._recording_id),
            changes=self.changes,
            size_bytes=self.size_bytes,
            digest=Digest.of_sha256(self._sha256.digest()),
        )
