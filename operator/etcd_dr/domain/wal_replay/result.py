"""The result of combining a member's database with its write-ahead log (WAL)."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum

from etcd_dr.domain.database import DatabaseStatus
from etcd_dr.domain.text import format_count
from etcd_dr.domain.wal_position import WalPosition


class BaseState(Enum):
    """The state of a database from which a replay starts."""

    DATABASE = "the database"
    PREVIOUS_TRANSACTION = "the previous transaction of the database"
    EMPTY = "an empty database"
    SNAPSHOT = "snapshot"


@dataclass(frozen=True, slots=True)
class WalReplay:
    """The newest state that a member's files yield.

    Attributes:
        wal: How far the readable entries of the WAL reach. Its `problem` is set if later entries may be missing.
        status: The verified result, or None if no complete state can be built. Its applied index and term refer to
            the last entry that it includes.
        applied_term: The term of that entry, which the database of etcd 3.4 does not record. It is 0 if unknown.
        base: The state from which the result was built.
        snapshot_id: The stored snapshot that served as the base or supplied `snapshot_values`, if any.
        added_revisions: The number of revisions that the WAL has added to the base.
        damage: Why the last transaction of the member's database is unusable, or an empty string.
        obstacle: Why the WAL was not replayed to its end, or an empty string.
        can_be_retried: Whether the obstacle is on this machine, such as a missing program or key, and not in the files.
        repaired_values: The number of damaged values in the base that were restored from the WAL.
        snapshot_values: The number of damaged values in the base that were restored from the snapshot.
        uncertain_writes: An upper bound on the replayed writes that the member may have accepted, but the etcd of the
            replay has denied.
        version_risk: How the result may differ because another etcd version has replayed the WAL, or an empty string.
        doubts: A sentence for each kind of damage that the files can neither confirm nor rule out.
        doubtful_keys: The number of keys that may be damaged or missing according to `doubts`.
        wal_node: The node whose WAL was replayed instead of the member's own, if any. `wal` remains the member's own.
    """

    wal: WalPosition
    status: DatabaseStatus | None = None
    applied_term: int = 0
    base: BaseState = BaseState.DATABASE
    snapshot_id: str = ""
    added_revisions: int = 0
    damage: str = ""
    obstacle: str = ""
    can_be_retried: bool = False
    repaired_values: int = 0
    snapshot_values: int = 0
    uncertain_writes: int = 0
    version_risk: str = ""
    doubts: tuple[str, ...] = ()
    doubtful_keys: int = 0
    wal_node: str = ""

    @property
    def warnings(self) -> tuple[str, ...]:
        return (*self.doubts, self.version_risk) if self.version_risk else self.doubts

    @property
    def applied_index(self) -> int:
        return (self.status.consistent_index or 0) if self.status is not None else 0

    @property
    def remaining_writes(self) -> int:
        """An upper bound on the writes in the WAL that the result lacks."""
        return self.wal.writes_after(self.applied_index)

    @property
    def is_database_alone(self) -> bool:
        is_changed = self.added_revisions or self.repaired_values or self.snapshot_values
        return self.base is BaseState.DATABASE and not is_changed

    @property
    def origin(self) -> str:
        """A phrase such as "the database and 3 later revisions from the WAL"."""
        wal = f"the WAL of {self.wal_node}" if self.wal_node else "the WAL"
        if self.base is BaseState.EMPTY:
            return f"{wal} alone"
        base = f"{self.base.value} {self.snapshot_id}".strip()
        if self.snapshot_values:
            values = format_count(self.snapshot_values, "value")
            base = f"{self.base.value} with {values} from snapshot {self.snapshot_id}"
        counts = ((self.repaired_values, "repaired value"), (self.added_revisions, "later revision"))
        additions = " and ".join(format_count(count, noun) for count, noun in counts if count)
        return f"{base} and {additions} from {wal}" if additions else base
