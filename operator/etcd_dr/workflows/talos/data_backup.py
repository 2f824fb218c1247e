"""Copies the etcd data of a Talos node to this machine before the node is wiped.

A copy of a running member's files may be inconsistent, so the journal records whether its database is intact. The
source data for a recovery is verified separately.
"""

from __future__ import annotations

import re
from itertools import takewhile

from etcd_dr import boltdb
from etcd_dr.domain.recovery.execution.journal import EntryKind, StepFacts
from etcd_dr.domain.talos.node_state import DATA_DIRECTORY
from etcd_dr.domain.talos.steps import TalosCopyData
from etcd_dr.errors import EtcdError, NodeFault
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.recovery.steps.source_data import save_snapshot
from etcd_dr.workflows.talos.access import open_talos_node, run_transfer, save_talos_file

_MAX_COPY_ATTEMPTS = 3
_PREALLOCATED_WAL = re.compile(r"wal/\d+\.tmp")


def copy_data(step: TalosCopyData, execution: RecoveryExecution) -> StepFacts:
    is_repeated = step.id in execution.recorder.progress.facts
    folder = _unused_folder(step.node, execution) if is_repeated else step.node
    sizes = _copy_files(step.node, folder, execution)
    database = execution.workspace.path("copies", folder, "snap", "db")
    digest = execution.workspace.digest(database)
    copied: StepFacts = {
        "size_bytes": sum(sizes.values()),
        "files": len(sizes),
        "copy": str(execution.workspace.path("copies", folder)),
    }
    if is_repeated and not sizes:  # The node has lost its data since the earlier copy.
        return execution.recorder.progress.facts[step.id]
    if sizes and "snap/db" not in sizes:  # A member that has lost its database must remain replaceable.
        return copied | {"database_is_whole": False}
    if digest is None:
        raise NodeFault(
            "the node has no database to copy",
            subject=step.node,
            next_step=hint("Check the node:", ShellCommand("etcd-dr doctor")),
        )
    examination = boltdb.examine(database, live_keys=False)
    if not examination.is_intact:
        _save_consistent_copy(step.node, folder, execution)
    return copied | {
        "digest": str(digest),
        "database_is_whole": examination.is_intact,
        "revision": examination.status.current_revision if examination.status else None,
    }


def has_current_copy(name: str, execution: RecoveryExecution) -> bool:
    """Return whether this run has copied the node's data. During an interruption, the node may have received writes."""
    step_ids = {step.id for step in execution.plan.steps if isinstance(step, TalosCopyData) and step.node == name}
    this_run = takewhile(lambda entry: entry.kind is not EntryKind.RESUMED, reversed(execution.recorder.entries))
    return any(entry.kind is EntryKind.DONE and entry.step in step_ids for entry in this_run)


def copy_again(name: str, execution: RecoveryExecution) -> str:
    """Copy the node's data to a new directory, and return that directory."""
    folder = _unused_folder(name, execution)
    sizes = _copy_files(name, folder, execution)
    database = execution.workspace.path("copies", folder, "snap", "db")
    if sizes.get("snap/db") and not boltdb.examine(database, live_keys=False).is_intact:
        _save_consistent_copy(name, folder, execution)
    return str(execution.workspace.path("copies", folder))


def _unused_folder(name: str, execution: RecoveryExecution) -> str:
    """Return a directory name for another copy, so that no earlier copy is overwritten."""
    return f"{name}-{execution.context.tokens.token()}"


def _save_consistent_copy(name: str, folder: str, execution: RecoveryExecution) -> None:
    """Save a snapshot next to files that changed during the copy, if no other member will keep the data."""
    if not execution.plan.replaces_viable_cluster:
        return
    with open_talos_node(execution, name) as node:
        try:
            status = node.etcd_status(deadline=execution.limits.call_deadline)
        except EtcdError:
            return  # etcd is not running, so the files are an exact copy.
    if not status.is_learner:
        path = execution.workspace.path("copies", folder, "snapshot.db")
        run_transfer(
            execution,
            name,
            lambda node: save_snapshot(execution, node, path, subject=name, size_bytes=status.db_size_bytes),
        )


def _copy_files(name: str, folder: str, execution: RecoveryExecution) -> dict[str, int]:
    """Copy the files in a node's etcd data directory, and return their sizes.

    The preallocated WAL file is skipped, because its 64 MB contain no entries (wal/file_pipeline.go).
    """
    sizes = {}
    for subdirectory in ("snap", "wal"):
        with open_talos_node(execution, name) as node:
            listing = node.list_directory(
                f"{DATA_DIRECTORY}/member/{subdirectory}", deadline=execution.limits.call_deadline
            )
        for entry in listing or ():
            file = f"{subdirectory}/{entry.name.rpartition('/')[2]}"
            if not entry.is_directory and not _PREALLOCATED_WAL.fullmatch(file):
                sizes[file] = _copy_file(name, file, folder, execution, min_bytes=entry.size_bytes)
    return sizes


def _copy_file(node: str, name: str, folder: str, execution: RecoveryExecution, *, min_bytes: int) -> int:
    """Download one file from the node's etcd data directory, and return its size.

    If fewer than `min_bytes` bytes are received, the download is retried, because Talos does not report truncated
    reads.
    """
    path = execution.workspace.path("copies", folder, *name.split("/"))
    size_bytes = 0
    for _ in range(_MAX_COPY_ATTEMPTS):
        digest, size_bytes = save_talos_file(
            execution, node, f"{DATA_DIRECTORY}/member/{name}", path, total_bytes=min_bytes
        )
        if size_bytes >= min_bytes:
            if digest != execution.workspace.digest(path):
                raise NodeFault(f"the local copy of {name} does not match the data read from the node", subject=node)
            return size_bytes
    raise NodeFault(f"received only {size_bytes} of {min_bytes} bytes of {name}", subject=node)
