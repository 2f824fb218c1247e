"""Build and verify the data directories of a new cluster from the source database.

The database is restored once and reused for all members (see `MemberRestoreRequest.database`). In each directory, the
IDs in the WAL must match the plan, and the database's HashKV must match the value computed from the source. An existing
directory is rebuilt only if it fails these checks.
"""

from __future__ import annotations

from functools import partial
from pathlib import Path

from etcd_dr import boltdb
from etcd_dr.boltdb.examination import bumped_hash_kv
from etcd_dr.domain.database import MEMBER_DATABASE_PATH, HashKv
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.domain.recovery.steps import (
    BuildData,
    CheckNewWrites,
    FetchSnapshot,
    FetchSurvivor,
    PreflightStep,
    ProtectWorkloads,
)
from etcd_dr.domain.write_ahead_log import WAL_HEAD_BYTES, WalUnreadable, is_first_wal, read_wal_identity
from etcd_dr.errors import EtcdDrError, RecoveryError, VerificationFailed
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.programs import MemberRestoreRequest
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.recovery.steps.source_data import early_copy_paths, planned_bump, source_file

MIN_REVISION_FACT = "min_revision"
"""The fact with which the executor increases the bump. The new cluster starts at or above this revision."""


def _effective_bump(execution: RecoveryExecution, planned: int) -> int:
    """Return the revision bump from the journal, or `planned` if the journal predates that field."""
    facts = (execution.facts_of(FetchSnapshot, FetchSurvivor) or {}) | (execution.facts_of(CheckNewWrites) or {})
    recorded = facts.get("bump_revision")
    bump = recorded if isinstance(recorded, int) else planned
    min_revision = _min_revision(execution)
    return max(bump, min_revision - _integer_fact(facts, "last_record")) if min_revision else bump


def _min_revision(execution: RecoveryExecution) -> int:
    return max((int(entry.facts.get(MIN_REVISION_FACT) or 0) for entry in execution.recorder.entries), default=0)


def starting_revision(execution: RecoveryExecution) -> int | None:
    """Return the revision at which the new cluster will start, or None if the plan does not bump the revision."""
    bump = planned_bump(execution)
    source = execution.plan.source
    if not bump or source is None:
        return None
    if (fetched := execution.facts_of(FetchSnapshot, FetchSurvivor)) is not None:
        return _integer_fact(fetched, "last_record") + _effective_bump(execution, bump)
    return max((source.revision or 0) + bump, _min_revision(execution))


def check_restore_tool(execution: RecoveryExecution) -> StepFacts:
    bump = planned_bump(execution)
    if bump is None:
        return {}
    return {
        "tool_version": str(
            execution.ports.tools.restorer.version_for(_server_version(execution), must_bump=bool(bump))
        )
    }


def _server_version(execution: RecoveryExecution) -> EtcdVersion | None:
    for step in execution.plan.steps:
        if isinstance(step, PreflightStep) and step.etcdutl_minor:
            return EtcdVersion.parse(f"{step.etcdutl_minor}.0")
    return None


def predicted_hash(execution: RecoveryExecution) -> HashKv | None:
    """Return the expected HashKV of the new cluster.

    Returns None if the recovery restores no data or if the source database has no known hash.
    """
    bump = planned_bump(execution)
    if bump is None:
        return None
    facts = execution.facts_of(FetchSnapshot, FetchSurvivor, ProtectWorkloads)
    if facts is None:
        raise RecoveryError(
            "cannot build the data directories because the journal has no record of the source data (a snapshot or "
            "a member's database)",
            subject=execution.recovery_id,
        )
    source_hash = facts.get("hash")
    compacted_hash = facts.get("hash_compacted")
    bump = _effective_bump(execution, bump)
    if bump and isinstance(compacted_hash, int):
        return bumped_hash_kv(compacted_hash, last_revision=_integer_fact(facts, "last_record"), bump=bump)
    if not bump and isinstance(source_hash, int):
        return HashKv(source_hash, _integer_fact(facts, "revision"), _integer_fact(facts, "compact_revision"))
    return None


def built_directory(execution: RecoveryExecution, member: str) -> Path:
    return execution.workspace.path("built", member)


def is_built(step: BuildData, execution: RecoveryExecution) -> bool:
    """Return whether the member's local data directory is non-empty, without verifying its contents."""
    return bool(execution.workspace.names(built_directory(execution, step.member)))


def build_data(step: BuildData, execution: RecoveryExecution) -> StepFacts:
    directory = built_directory(execution, step.member)
    if execution.workspace.names(directory):
        for copy in early_copy_paths(execution):  # An unused copy would take disk space that the plan has not budgeted.
            execution.workspace.discard(copy)
        try:
            return _verify_directory(step, execution, directory)
        except EtcdDrError:
            execution.workspace.discard(directory)  # Left over from an interrupted run or an earlier source.
    execution.shared_restore.restore(partial(_restore, step, execution))
    return _verify_directory(step, execution, directory)


def _restore(step: BuildData, execution: RecoveryExecution, database: Path | None) -> Path:
    directory = built_directory(execution, step.member)
    request = MemberRestoreRequest(
        source=source_file(execution),
        data_dir=directory,
        name=step.member,
        peer_urls=step.peer_urls,
        initial_cluster=step.initial_cluster,
        token=step.token,
        bump_revision=_effective_bump(execution, step.bump_revision),
        skip_hash_check=True,  # The source was verified when it was fetched, and the result is verified separately.
        database=database,
        may_link=not get_platform(execution.plan.platform).advice.uses_local_files,
        early_copies=early_copy_paths(execution) if database else (),
    )
    cancellation = execution.context.cancellation
    execution.ports.tools.restorer.restore(request, server=_server_version(execution), cancellation=cancellation)
    return directory / MEMBER_DATABASE_PATH


def _verify_directory(step: BuildData, execution: RecoveryExecution, directory: Path) -> StepFacts:
    member_id, cluster_id = _verify_wal_identity(step, execution, directory / "member" / "wal")
    database = directory / MEMBER_DATABASE_PATH
    if execution.workspace.size_bytes(database) is None:
        raise _invalid_directory_error(step, "the data directory has no database")
    facts = execution.shared_restore.verify_once(
        database, execution.workspace, lambda: _verify_database(step, execution, database)
    )
    return {"member_id": member_id, "cluster_id": cluster_id, **facts}


def _verify_database(step: BuildData, execution: RecoveryExecution, database: Path) -> StepFacts:
    examination = boltdb.examine(database, live_keys=False, with_hash_kv=True)
    status = examination.status
    if status is None or not examination.is_intact:
        raise _invalid_directory_error(step, "the database is damaged")
    predicted = predicted_hash(execution)
    if predicted is not None and status.hash_kv is not None and status.hash_kv != predicted:
        raise _invalid_directory_error(
            step, f"the database has hash (HashKV) {status.hash_kv}, but {predicted} was expected"
        )
    return {
        "hash": status.hash_kv.hash if status.hash_kv else None,
        "revision": status.current_revision,
        "compact_revision": status.compact_revision,
        "database_bytes": examination.file_size_bytes,
    }


def _verify_wal_identity(step: BuildData, execution: RecoveryExecution, wal_dir: Path) -> tuple[str, str]:
    first_wal = next((name for name in execution.workspace.names(wal_dir) if is_first_wal(name)), None)
    if first_wal is None:
        raise _invalid_directory_error(step, "the data directory has no WAL file with a member ID")
    try:
        identity = read_wal_identity(execution.workspace.read_head(wal_dir / first_wal, limit_bytes=WAL_HEAD_BYTES))
    except WalUnreadable as error:
        raise _invalid_directory_error(step, f"cannot read the member ID from the WAL: {error}") from error

    member_id = f"{identity.member_id:x}"
    cluster_id = f"{identity.cluster_id:x}"
    expected = execution.plan.expected
    if expected is not None:
        planned_id = next((member.id for member in expected.members if member.name == step.member), "none")
        if member_id != planned_id or cluster_id != expected.cluster_id:
            raise _invalid_directory_error(
                step,
                f"the data belongs to member {member_id} of cluster {cluster_id}, but the plan expects member "
                f"{planned_id} of cluster {expected.cluster_id}",
            )
    return member_id, cluster_id


def _invalid_directory_error(step: BuildData, message: str) -> VerificationFailed:
    return VerificationFailed(
        message,
        subject=f"data directory built for {step.member}",
        next_step=hint(
            "No data was installed on the nodes. Abort the recovery, then create a plan with another source:",
            ShellCommand("etcd-dr recover abort"),
            ShellCommand("etcd-dr restore"),
        ),
    )


def _integer_fact(facts: StepFacts, name: str) -> int:
    value = facts.get(name)
    if not isinstance(value, int):
        raise RecoveryError(
            f"cannot continue the recovery because the journal entry of the download step has no {name}"
        )
    return value
