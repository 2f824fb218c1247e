"""The facts about a recovery that determine which history is current and which snapshots retention keeps."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import IntEnum

HISTORY_PROTECTION = timedelta(days=90)
"""How long retention keeps the last snapshot of a history, and the target of a recovery that did not finish."""


class RecoveryEnd(IntEnum):
    UNFINISHED = 0
    ABORTED = 1
    FINISHED = 2


@dataclass(frozen=True, slots=True)
class RecordedRecovery:
    """A restore or rebuild that was started, according to its journal."""

    id: str
    end: RecoveryEnd
    changed_at: datetime
    snapshot_id: str = ""
    """The snapshot to restore. It is empty for a rebuild."""
    cluster_id: str = ""
    """The ID of the cluster that the recovery creates. It is empty if the platform chooses the ID."""
    is_trusted: bool = True
    """False if the journal lacks a required signature. It then only protects its snapshot."""
    revision: int | None = None
    """The revision of the restore point, if it is known."""


def merge_recoveries(recoveries: Iterable[RecordedRecovery]) -> tuple[RecordedRecovery, ...]:
    """Return the most advanced record of each recovery, because the journal in one store can be incomplete."""
    ordered = sorted(recoveries, key=lambda recovery: (recovery.id, recovery.is_trusted, recovery.end))
    return tuple({recovery.id: recovery for recovery in ordered}.values())
