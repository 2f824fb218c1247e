"""Builds the database of a rebuild from a stopped member's files."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.domain.recovery.planning.past_failures import DataFault
from etcd_dr.domain.recovery.steps import FetchSurvivor
from etcd_dr.domain.wal_replay.raft_log import EntryId
from etcd_dr.domain.wal_replay.result import WalReplay
from etcd_dr.errors import EtcdDrError, RecoveryError, SnapshotDamaged
from etcd_dr.hints import hint, problem_advice, problem_summary
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.wal_replay.member_state import MemberFileAccess, OtherEvidence, StoredBase, build_member_state
from etcd_dr.workflows.wal_replay.stored_bases import stored_bases


def save_member_state(
    step: FetchSurvivor, execution: RecoveryExecution, files: MemberFileAccess, path: Path
) -> StepFacts:
    """Write the member's newest state to `path`, and return the facts about its origin.

    Raises an error unless the state reaches the revision that the plan states.
    """
    planned = step.replay
    evidence = OtherEvidence(
        committed=[EntryId(planned.term, planned.index)] if planned is not None else (),
        snapshots=_planned_snapshot(planned.snapshot_id, execution) if planned is not None else (),
    )
    directory = path.with_name("member-files")
    execution.workspace.discard(directory)
    execution.workspace.discard(path)
    directory.mkdir(mode=0o700)
    try:
        state = build_member_state(files, evidence, directory=directory, dependencies=execution.ports.tools)
        replay = state.replay
        source = execution.plan.source
        planned_revision = (source.revision or 0) if source is not None else 0
        if state.path is None or replay.status is None or replay.status.current_revision < planned_revision:
            raise _incomplete_state_error(step, replay, planned_revision)
        lacks_peer_wal = step.wal_node != step.node and replay.is_database_alone
        lacks_snapshot = planned is not None and planned.snapshot_id and not replay.snapshot_id
        if lacks_peer_wal or lacks_snapshot:  # The result lacks the values that the plan restores.
            raise _incomplete_state_error(step, replay, planned_revision)
        state.path.rename(path)
    finally:
        execution.workspace.discard(directory)
    return {} if replay.is_database_alone else {"origin": replay.origin}


def _planned_snapshot(snapshot_id: str, execution: RecoveryExecution) -> Sequence[StoredBase]:
    if not snapshot_id:
        return ()
    archive = execution.archive()
    trusted = read_catalog(archive).with_trusted(execution.plan.trusted_unsigned).trusted
    snapshots = [snapshot for snapshot in trusted if str(snapshot.id) == snapshot_id]
    return stored_bases(
        snapshots, archive, decoder=lambda: execution.ports.tools.decoder, is_same_history=lambda _: True
    )


def _incomplete_state_error(step: FetchSurvivor, replay: WalReplay, planned_revision: int) -> EtcdDrError:
    subject = f"member {step.member}"
    if replay.status is None and not replay.can_be_retried:
        return SnapshotDamaged(
            replay.damage,
            subject=subject,
            next_step="This data cannot be used. A new plan with another source is required.",
            context=DataFault.DAMAGED_MEMBERS.record([step.member]),
        )
    cause = replay.obstacle or replay.wal.problem or "the files have changed"
    return RecoveryError(
        f"cannot recover the member's data up to revision {planned_revision}: {problem_summary(cause)}",
        subject=subject,
        next_step=hint(
            problem_advice(cause), "If you cannot fix the cause, abort the recovery. A new plan states the new loss."
        ),
    )
