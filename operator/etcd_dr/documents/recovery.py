"""The JSON output of the `recover` and `restore` commands.

`recover plan` is not covered here, because it prints the `Plan` model directly.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import Self

from pydantic import Field

from etcd_dr import renamed
from etcd_dr.documents.base import DocumentOf, EtcdId, ExactTimestamp, JsonDocument, Seconds
from etcd_dr.documents.kit import CheckDocument, CheckResult
from etcd_dr.documents.reprovision import ReprovisionStatusDocument
from etcd_dr.domain.clients.impact import ClientImpact
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.nodes.owners import OwnerState, OwningController
from etcd_dr.domain.recovery.assessment import (
    Assessment,
    MemberAssessment,
    MemberVerdict,
    QuorumStatus,
    UserDeclaration,
)
from etcd_dr.domain.recovery.candidate import Candidate, LogRestorePoint, NodeEffect, RecoveryMethod
from etcd_dr.domain.recovery.data_loss.discarded_writes import DiscardedWrites
from etcd_dr.domain.recovery.data_loss.histories import DataHistory, list_histories
from etcd_dr.domain.recovery.data_loss.losses import Loss
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry, RecoveryLock, RecoveryState
from etcd_dr.domain.recovery.execution.status import RecoveryStatus, StepStatus
from etcd_dr.domain.recovery.inspection.current_state import CurrentClusterState
from etcd_dr.domain.recovery.reporting.report import RecoveryReport
from etcd_dr.domain.workloads.availability import WorkloadAvailability
from etcd_dr.domain.workloads.impact import WorkloadImpact


def _with_former_names(flags: str) -> str:
    """Spell the options of `recover plan` with their former names, which scripts match in the JSON output."""
    names = {**renamed.OPTIONS["recover plan"], **renamed.RECOVERY_METHODS}
    former_names = {current: former for former, current in names.items()}
    return " ".join(former_names.get(word, word) for word in flags.split(" "))


class AssessedMemberDocument(DocumentOf[MemberAssessment]):
    name: str
    node: str
    id: EtcdId | None
    is_voter: bool
    verdict: MemberVerdict
    evidence: tuple[str, ...]
    statement: UserDeclaration | None = Field(validation_alias="declaration")
    contradiction: str
    cause: Cause
    revision: int | None
    raft_term: int | None
    applied_index: int | None
    database_bytes: int | None
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]


class OwningControllerDocument(DocumentOf[OwningController]):
    """A controller that could interfere with a recovery, and the commands to pause and resume it."""

    name: str
    title: str
    harm: str
    state: OwnerState
    pause: tuple[str, ...] = Field(validation_alias="pause_commands")
    wake: tuple[str, ...] = Field(validation_alias="resume_commands")
    why_unknown: str = Field(validation_alias="unknown_reason")
    say: str = Field(validation_alias="confirm_command")


class DataHistoryDocument(DocumentOf[DataHistory]):
    """A group of members that have the same data history, in a cluster whose members have diverged."""

    cluster_id: EtcdId | None
    members: tuple[str, ...]
    revision: int | None
    last_written_at: ExactTimestamp | None
    is_serving: bool


class CandidateDocument(JsonDocument):
    method: RecoveryMethod = Field(serialization_alias="way")
    target: str
    summary: str
    reasons: tuple[str, ...]
    obstacle: str
    is_recommended: bool
    loss: Loss
    expected_seconds: float | None
    effects: tuple[NodeEffect, ...]
    restore_point: LogRestorePoint | None = Field(exclude_if=lambda value: value is None, serialization_alias="moment")
    given_up: DiscardedWrites | None = Field(exclude_if=lambda value: value is None)
    needs_hands: tuple[str, ...]
    needs: list[str]
    because: tuple[str, ...]
    command: str

    @classmethod
    def of(cls, candidate: Candidate) -> Self:
        return cls(
            method=candidate.method,
            target=candidate.target,
            summary=candidate.summary,
            reasons=candidate.reasons,
            obstacle=candidate.obstacle,
            is_recommended=candidate.is_recommended,
            loss=candidate.loss,
            expected_seconds=candidate.expected_seconds,
            effects=candidate.effects,
            restore_point=candidate.restore_point,
            given_up=candidate.given_up,
            needs_hands=candidate.manual_steps,
            needs=[_with_former_names(flags) for flags in candidate.needs],
            because=candidate.because,
            command=candidate.command,
        )


class AssessmentDocument(JsonDocument):
    """The output of `etcd-dr recover assess`."""

    cluster: str
    assessed_at: ExactTimestamp
    platform: str
    cluster_id: EtcdId | None
    standing: QuorumStatus
    reason: str
    would_tell: tuple[str, ...]
    etcd_version: str | None
    highest_revision_seen: int | None
    last_alive_at: ExactTimestamp | None
    notes: tuple[str, ...]
    dispute: str
    members: list[AssessedMemberDocument]
    urgent: tuple[str, ...]
    owners: list[OwningControllerDocument]
    histories: list[DataHistoryDocument]
    candidates: list[CandidateDocument]

    @classmethod
    def of(cls, assessment: Assessment, candidates: Sequence[Candidate]) -> Self:
        return cls(
            cluster=assessment.cluster,
            assessed_at=assessment.assessed_at,
            platform=assessment.platform.name,
            cluster_id=assessment.cluster_id,
            standing=assessment.quorum,
            reason=assessment.reason,
            would_tell=assessment.diagnostic_steps,
            etcd_version=assessment.etcd_version,
            highest_revision_seen=assessment.highest_observed_revision,
            last_alive_at=assessment.last_alive_at,
            notes=assessment.notes,
            dispute=assessment.data_conflict,
            members=[AssessedMemberDocument.of(member) for member in assessment.members],
            urgent=assessment.urgent_actions,
            owners=[
                OwningControllerDocument.of(owner) for owner in assessment.platform.inspection.find_owners(assessment)
            ],
            histories=[DataHistoryDocument.of(history) for history in list_histories(assessment)],
            candidates=[CandidateDocument.of(candidate) for candidate in candidates],
        )


class CurrentQuorumDocument(DocumentOf[CurrentClusterState]):
    seen_at: ExactTimestamp = Field(validation_alias="observed_at")
    standing: QuorumStatus = Field(validation_alias="quorum")
    reason: str
    next_step: str


class UnencryptedCopyDocument(JsonDocument):
    path: str
    size_bytes: int
    recovery_id: str


class UndoDocument(JsonDocument):
    command: str


class RecoveryOutcomeDocument(JsonDocument):
    """The output of `etcd-dr restore` and of `etcd-dr recover run`, `resume`, `abort` and `undo`."""

    recovery_id: str
    cluster: str
    method: RecoveryMethod = Field(serialization_alias="way")
    state: RecoveryState
    plan_digest: str
    warnings: tuple[str, ...]
    journal_lag: int
    now: CurrentQuorumDocument | None
    report: RecoveryReport
    unencrypted_copies: list[UnencryptedCopyDocument]
    undo: UndoDocument | None = None


class ReleasedLockDocument(JsonDocument):
    """The output of `etcd-dr recover abort` when no recovery steps have run."""

    recovery_id: str
    cluster: str
    state: RecoveryState
    warnings: list[str]


class RecoveryLockDocument(DocumentOf[RecoveryLock]):
    recovery_id: str
    by: str
    place: str
    since: ExactTimestamp


class JournalEntryDocument(DocumentOf[JournalEntry]):
    number: int
    at: datetime
    kind: EntryKind
    step: str
    by: str
    detail: str


class StepStatusDocument(DocumentOf[StepStatus]):
    id: str
    title: str
    node: str
    standing: str = Field(validation_alias="state")
    seconds: Seconds | None
    detail: str


class RecoveryStatusDocument(JsonDocument):
    recovery_id: str
    cluster: str
    method: str = Field(serialization_alias="way")
    state: RecoveryState
    plan_digest: str
    made_by: str
    begun_at: ExactTimestamp | None
    ended_at: ExactTimestamp | None
    journal_lag: int
    lock: RecoveryLockDocument | None
    last_entry: JournalEntryDocument | None
    last_failure: JournalEntryDocument | None
    commands: tuple[str, ...]
    steps: list[StepStatusDocument]
    availability: WorkloadAvailability | None
    undo: UndoDocument | None

    @classmethod
    def of(
        cls,
        status: RecoveryStatus,
        availability: WorkloadAvailability | None = None,
        undo: UndoDocument | None = None,
    ) -> Self:
        return cls(
            recovery_id=status.recovery_id,
            cluster=status.cluster,
            method=status.method,
            state=status.state,
            plan_digest=status.plan_digest,
            made_by=status.created_by,
            begun_at=status.started_at,
            ended_at=status.ended_at,
            journal_lag=status.lag,
            lock=RecoveryLockDocument.of(status.lock) if status.lock else None,
            last_entry=JournalEntryDocument.of(status.last_entry) if status.last_entry else None,
            last_failure=JournalEntryDocument.of(status.last_failure) if status.last_failure else None,
            commands=status.commands,
            steps=[StepStatusDocument.of(step) for step in status.steps],
            availability=availability,
            undo=undo,
        )


class RecoveryListDocument(JsonDocument):
    """The output of `etcd-dr recover status` if no recovery ID is specified."""

    cluster: str
    now: CurrentQuorumDocument | None
    recoveries: list[RecoveryStatusDocument]


class SchedulingBlockedDocument(JsonDocument):
    """The output of `etcd-dr recover block-pods`."""

    cluster: str
    is_held: bool
    was_held: bool


class SchedulingUnblockedDocument(JsonDocument):
    """The output of `etcd-dr recover unblock-pods`."""

    cluster: str
    is_held: bool
    started: list[str]


class RestoreDryRunDocument(JsonDocument):
    cluster: str
    result: CheckResult
    checks: list[CheckDocument]
    reprovision: ReprovisionStatusDocument = Field(serialization_alias="rebuild")
    workloads: WorkloadImpact | None
    clients: ClientImpact | None
