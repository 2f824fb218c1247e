"""Fetches a surviving member's data from a Talos node."""

from __future__ import annotations

from contextlib import closing
from functools import partial
from pathlib import Path

from etcd_dr.domain.database import DatabaseStatus
from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.domain.recovery.steps import FetchSurvivor
from etcd_dr.domain.talos.node_state import DATABASE_FILE
from etcd_dr.errors import RecoveryError
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.recovery.steps.source_data import download_survivor, planned_source_bytes, planned_version
from etcd_dr.workflows.recovery.steps.survivor_files import save_member_state
from etcd_dr.workflows.talos.access import save_talos_file, talos_access
from etcd_dr.workflows.talos.member_files import TalosMemberFiles
from etcd_dr.workflows.wal_replay.node_files import WAL_TIMEOUT_SECONDS, node_member_files


def fetch_survivor(step: FetchSurvivor, execution: RecoveryExecution) -> StepFacts:
    def copy_database(path: Path) -> None:
        save_talos_file(execution, step.node, DATABASE_FILE, path, total_bytes=planned_source_bytes(execution))

    def read_files(path: Path) -> StepFacts:
        with closing(talos_access(execution.ports).fleet.open(step.wal_node)) as node:
            open_files = partial(
                TalosMemberFiles,
                node,
                remaining_seconds=lambda: WAL_TIMEOUT_SECONDS,
                cancellation=execution.context.cancellation,
            )
            files = node_member_files(open_files, copy_database, version=planned_version(execution))
            return save_member_state(step, execution, files, path)

    check = partial(_raise_if_unexpectedly_old, step, execution)
    return download_survivor(step, execution, read_files=read_files, check=check)


def _raise_if_unexpectedly_old(step: FetchSurvivor, execution: RecoveryExecution, status: DatabaseStatus) -> None:
    """Stop if the plan could not state the loss, and the member turns out to lack known writes."""
    source = execution.plan.source
    highest = execution.plan.highest_revision_seen or 0
    if source is not None and source.revision is None and status.current_revision < highest:
        raise RecoveryError(
            f"the member's data is at revision {status.current_revision}, but the cluster had reached {highest}",
            subject=f"member {step.member}",
            next_step="Abort this recovery, and start again to compare the member with the other sources. That "
            "requires space for each member's database in the scratch directory.",
        )
