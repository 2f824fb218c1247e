"""Combines an assessment with the recovery methods that are possible from this machine."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from etcd_dr.domain.recovery.assessment import Assessment
from etcd_dr.domain.recovery.candidate import DECRYPTABLE_SNAPSHOT, Candidate, PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.execution.journal import RecoveryLock
from etcd_dr.domain.recovery.planning.method_choice import recommended_candidate, restore_candidate
from etcd_dr.domain.recovery.planning.method_order import less_destructive_methods
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.unusable_data import UnusableData
from etcd_dr.errors import DecryptionFailed, EtcdDrError, FileUnreadable, IdentityMissing, RecipientInvalid, StoreError
from etcd_dr.hints import hint
from etcd_dr.ports.programs import find_restore_tools
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.readiness.kit import try_key
from etcd_dr.workflows.readiness.store_checks import raise_if_unreadable
from etcd_dr.workflows.recovery.inspection.assess import AssessmentResult
from etcd_dr.workflows.recovery.planning.log_reader import RecoveryLogReader
from etcd_dr.workflows.recovery.planning.proposal import propose_recovery, read_log
from etcd_dr.workflows.recovery.toolset import RecoveryToolset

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
    unusable_backups: Sequence[UnusableData] = ()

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
        if self.restore.restore_point is not None:
            revision = self.restore.restore_point.revision
        return less_destructive_methods(self.assessment, self.candidates, restore_revision=revision)


def build_overview(
    result: AssessmentResult,
    options: PlanOptions,
    *,
    archive: Archive | None,
    tools: RecoveryToolset,
    unselected_stores: Sequence[Archive],
    complete_commands: Callable[[str], str],
    unusable_backups: Sequence[UnusableData],
) -> RecoveryOverview:
    """Propose recovery methods, and test whether this machine can read the snapshot that a restore would use."""
    tool_versions = [program.version for program in find_restore_tools(tools.programs)]
    warnings = [f"store {store.name} is excluded by --store and may hold newer data" for store in unselected_stores]
    logged = None
    if archive is not None:
        logged = read_log(result, RecoveryLogReader(archive, decoder=lambda: tools.decoder), options=options)
        log = result.gathered.log.value
        if log is not None and log.spans and archive.copies and not archive.availability.segment_paths:
            warnings.append("the change log is available only in a copy, which may lack the newest changes")
    if logged is not None and warnings:
        logged = replace(logged, segment_interval=None)  # The interval does not limit the lag of a copy.
    candidates = propose_recovery(
        result, options=options, tools=tool_versions, log_reading=logged, unusable_backups=unusable_backups
    )

    restored = _restored_snapshot(candidates, result)
    key_error, key_message = _try_key(restored, archive, tools)
    if archive is not None and restored is not None and restored.is_archived:
        try:
            raise_if_unreadable(archive, restored)  # A listing does not always show a rehydration.
        except StoreError as error:
            warnings.append(hint(f"cannot read snapshot {restored.id}: {error.message}", error.next_step))

    if result.assessment.server is not None:  # The manual steps for a distribution's server include etcd-dr commands.
        candidates = tuple(_with_completed_commands(candidate, complete_commands) for candidate in candidates)
    reasons = [key_message] if key_message else []
    switches = [IDENTITY_FLAG] if key_error is not None else []
    candidates = tuple(_extend_restore_candidate(candidate, reasons, switches, warnings) for candidate in candidates)
    return RecoveryOverview(
        result, candidates, restored_snapshot=restored, key_error=key_error, unusable_backups=unusable_backups
    )


def _try_key(
    snapshot: Snapshot | None, archive: Archive | None, tools: RecoveryToolset
) -> tuple[EtcdDrError | None, str]:
    """Test whether a snapshot can be decrypted, and return (error, message).

    The error is set only if the decryption key is missing or unusable. A missing key does not rule out a restore,
    because the plan can be run on another machine that has the key.
    """
    if snapshot is None or archive is None or not snapshot.summary.is_encrypted:
        return None, ""
    problem = try_key(snapshot, archive, decoder=lambda: tools.decoder)
    if problem is None:
        return None, DECRYPTABLE_SNAPSHOT
    lacks_key = isinstance(problem, DecryptionFailed | IdentityMissing | RecipientInvalid | FileUnreadable)
    return problem if lacks_key else None, f"the snapshot cannot be read on this machine: {problem}"


def _restored_snapshot(candidates: Sequence[Candidate], result: AssessmentResult) -> Snapshot | None:
    targets = {candidate.target for candidate in candidates if candidate.method is RecoveryMethod.RESTORE}
    snapshots = result.catalog.value.trusted if result.catalog.value else ()
    return next((snapshot for snapshot in snapshots if str(snapshot.id) in targets), None)


def _with_completed_commands(candidate: Candidate, complete_commands: Callable[[str], str]) -> Candidate:
    return candidate.model_copy(update={"manual_steps": tuple(map(complete_commands, candidate.manual_steps))})


def _extend_restore_candidate(
    candidate: Candidate, reasons: Sequence[str], switches: Sequence[str], warnings: Sequence[str]
) -> Candidate:
    if candidate.method is not RecoveryMethod.RESTORE:
        return candidate
    update = {
        "reasons": (*warnings, *candidate.reasons, *reasons),
        "switches": (*candidate.switches, *switches),
        "warnings": (*candidate.warnings, *warnings),
    }
    return candidate.model_copy(update=update)
