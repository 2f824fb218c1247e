"""TODO."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from etcd_dr.domain.recovery.assessment import Assessment
from etcd_dr.domain.recovery.candidate import (
    Candidate,
    RecoveryMethod,
)
from etcd_dr.domain.recovery.journal import RecoveryLock
from etcd_dr.domain.recovery.method_choice import recommended_candidate, restore_candidate
from etcd_dr.domain.recovery.method_order import less_destructive_methods
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import (
    EtcdDrError,
)
from etcd_dr.workflows.recovery.assess import AssessmentResult

IDENTITY_FLAG = "--identity FILE"


@dataclass(frozen=True, slots=True)
class RecoveryOverview:
    """An assessment of the cluster, together with the possible recovery methods.

    `lock` is set if another recovery is unfinished. `restored_snapshot` is the snapshot that a restore would use, and
    `key_error` is set if no available key decrypts it.
    """

    result: AssessmentResult
    candidates: tuple[Candidate, ...]
    lock: RecoveryLock | None = None
    restored_snapshot: Snapshot | None = None
    key_error: EtcdDrError | None = None

    @property
    def assessment(self) -> Assessment:
        return self.result.assessment

    @property
    def restore(self) -> Candidate:
        return restore_candidate(self.candidates)

    @property
    def recommended(self) -> Candidate | None:
        return recommended_candidate(self.candidates)

    @property
    def alternatives(self) -> list[Candidate]:
        """The methods that may lose less data than the restore."""
        revision = self.restored_snapshot.summary.revision if self.restored_snapshot is not None else None
        if self.restore.moment is not None:
            revision = self.restore.moment.revision
        return less_destructive_methods(self.assessment, self.candidates, restore_revision=revision)


def _restored_snapshot(candidates: Sequence[Candidate], result: AssessmentResult) -> Snapshot | None:
    targets = {candidate.target for candidate in candidates if candidate.way is RecoveryMethod.RESTORE}
    snapshots = result.catalog.value.trusted if result.catalog.value else ()
    return next((snapshot for snapshot in snapshots if str(snapshot.id) in targets), None)


def _with_completed_commands(candidate: Candidate, complete_commands: Callable[[str], str]) -> Candidate:
    return candidate.model_copy(update={"manual_steps": tuple(map(complete_commands, candidate.manual_steps))})


def _extend_restore_candidate(
    candidate: Candidate, reasons: Sequence[str], switches: Sequence[str], warnings: Sequence[str]
) -> Candidate:
    if candidate.way is not RecoveryMethod.RESTORE:
        return candidate
    update = {
        "reasons": (*warnings, *candidate.reasons, *reasons),
        "switches": (*candidate.switches, *switches),
        "warnings": (*candidate.warnings, *warnings),
    }
    return candidate.model_copy(update=update)
