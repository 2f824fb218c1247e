"""The recovery steps that prepare the new data on the nodes. They do not affect a running cluster."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.domain.recovery.steps import FetchSnapshot, PlaceData, SetDataAside, StageData, UploadSource
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.errors import Cancelled, EtcdDrError, NodeError, NodeFault
from etcd_dr.ports.control_plane import FetchingNode
from etcd_dr.ports.object_store import Download
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.fallback import try_each_store
from etcd_dr.workflows.recovery.steps.data_directories import built_directory
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.recovery.steps.node_transfers import keep_transferring
from etcd_dr.workflows.recovery.steps.source_data import read_source_manifest, source_file


def upload_source(step: UploadSource, execution: RecoveryExecution) -> StepFacts:
    facts = fetch_on_node(step.node, execution)
    if facts.get("through") != "job":
        upload = partial(
            execution.node(step.node).upload_source,
            source_file(execution),
            recovery_id=execution.recovery_id,
            deadline=execution.limits.node_deadline,
        )
        with _discarding_after_fault(step.node, execution):
            keep_transferring(
                execution, upload, label=f"uploading to {step.node}", total_bytes=_source_bytes(execution)
            )
    return facts


def stage_data(step: StageData, execution: RecoveryExecution) -> StepFacts:
    node = execution.node(step.node)
    built = built_directory(execution, step.member)
    deadline = execution.limits.copy_deadline(_source_bytes(execution))  # The node is silent while it verifies.
    with _discarding_after_fault(step.node, execution):
        sent_bytes = keep_transferring(
            execution,
            lambda _: node.stage_data(built, recovery_id=execution.recovery_id, deadline=deadline),
            label=step.title,
        )
    execution.workspace.discard(built)  # The node has its own copy, or its own hard links.
    return {"sent_bytes": sent_bytes}


@contextmanager
def _discarding_after_fault(name: str, execution: RecoveryExecution) -> Iterator[None]:
    """Free the node's disk if a transfer fails there. After a lost connection, the data is kept for the next attempt."""
    try:
        yield
    except NodeFault:
        discard_on_node(name, execution)
        raise


def discard_staged(step: UploadSource | StageData, execution: RecoveryExecution) -> StepFacts:
    """Delete the staged data. An unreachable node does not prevent the abort, because etcd ignores these files."""
    started = {entry.step for entry in execution.recorder.entries}
    later = (other for other in execution.plan.steps if other.node == step.node and other.phase > step.phase)
    if any(isinstance(other, StageData | SetDataAside | PlaceData) and other.id in started for other in later):
        return {}  # Undoing that step has deleted the data.
    return discard_on_node(step.node, execution)


def discard_on_node(name: str, execution: RecoveryExecution) -> StepFacts:
    """Delete a node's staged data, or print a warning if that fails."""
    try:
        execution.node(name).discard_staged(recovery_id=execution.recovery_id, deadline=execution.limits.node_deadline)
    except NodeError as error:
        execution.ports.warn(
            f"an unencrypted copy of the new data may remain on {name} ({error.message}). To delete it after the "
            f"recovery, run `etcd-dr recover clean {execution.recovery_id}`."
        )
        return {"not_deleted": error.message}
    return {}


def _source_bytes(execution: RecoveryExecution) -> int:
    return execution.workspace.size_bytes(source_file(execution)) or 0


def fetch_on_node(name: str, execution: RecoveryExecution) -> StepFacts:
    """Try to let a node download the snapshot directly from the store, which is faster than an upload."""
    node = execution.node(name)
    if not isinstance(node, FetchingNode):
        return {}
    fetch = next((planned for planned in execution.plan.steps if isinstance(planned, FetchSnapshot)), None)
    if fetch is None:
        return {
            "through": "exec",
            "why_no_job": "a Job cannot be used because the data comes from a surviving member, not from the store",
        }
    if _source_bytes(execution) < node.min_fetch_bytes:
        return {
            "through": "exec",
            "why_no_job": "a Job is not needed because the database is smaller than "
            "control_plane.pods.job_threshold_bytes",
        }
    deadline = execution.limits.copy_deadline(_source_bytes(execution))
    try:
        download = _presign_download(fetch, execution, seconds=int(deadline))
        with execution.context.phase(f"downloading to {name}", total_bytes=download.size_bytes):
            node.fetch_source(
                download, execution.context.progress.advance, recovery_id=execution.recovery_id, deadline=deadline
            )
    except Cancelled:
        raise
    except EtcdDrError as error:
        execution.warn("recovery.data_through_exec", node=name, error=error)
        return {"through": "exec", "why_no_job": error.message}
    return {"through": "job"}


def _presign_download(step: FetchSnapshot, execution: RecoveryExecution, *, seconds: int) -> Download:
    presign = partial(_presign_in_store, read_source_manifest(step, execution), execution, seconds=seconds)
    return try_each_store(
        execution.archive(), presign, description=f"snapshot {step.snapshot_id} with a Job", item=step.snapshot_id
    )


def _presign_in_store(manifest: Manifest, execution: RecoveryExecution, archive: Archive, *, seconds: int) -> Download:
    store = archive.store
    key = archive.layout.data(manifest.snapshot_id)
    presigned = store.presign(key, seconds=seconds)
    if execution.archive().copies:
        store.head(key)  # Presigning succeeds even if the store is down or does not have the object.
    file_key = b""
    stages = tuple(stage for stage in manifest.stages if stage.name != "age")
    if stages != manifest.stages:
        with store.read(key) as chunks:
            file_key = execution.ports.tools.decoder.file_key(next(chunks, b""), subject=store.url(key))
    return Download(presigned, file_key, stages, manifest.database.size_bytes)
