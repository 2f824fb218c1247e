"""Checks whether a store's permissions and lifecycle rules suit the clusters that use it."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from etcd_dr.config.cluster import ClusterSection, RetentionSection
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.retention import lifecycle
from etcd_dr.domain.snapshots.evaluation import evaluate_check_failure
from etcd_dr.errors import StoreDenied, StoreError
from etcd_dr.hints import hint
from etcd_dr.ports.object_store import ObjectStore
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.clusters import read_marker
from etcd_dr.workflows.snapshots.delete_access import can_delete, describe_denied_deletions
from etcd_dr.workflows.snapshots.hidden import check_version_listing
from etcd_dr.workflows.snapshots.lifecycle import check_lifecycle, check_lifecycle_access


@dataclass(frozen=True, slots=True)
class StoreUser:
    """A cluster that saves or copies snapshots to the store, with its retention in that store."""

    archive: Archive
    cluster: ClusterSection
    retention: RetentionSection


def check_store(
    store: ObjectStore, users: Sequence[StoreUser], *, prefix: str, is_configured: bool, note: Callable[[str], None]
) -> tuple[str, list[str]]:
    """Return a description of the store and the warnings. `note` receives the problems that the user cannot fix.

    Raises StoreError if scheduled snapshots could not be written. If the store is not configured, no schedule depends on
    it yet, so that is only a warning.
    """
    warnings = []
    writers = [user for user in users if user.cluster.schedule is not None]
    for user in writers:
        if (error := _find_write_error(user.archive)) is not None:
            if is_configured:
                raise error
            warnings.append(hint(str(error), error.next_step))
    try:
        details = [store.guarantees().detail]
    except StoreError as probe_error:
        is_read_only = isinstance(probe_error, StoreDenied) or probe_error.context.get("errno") == "EROFS"
        if not is_read_only or (is_configured and writers):
            raise
        next(store.list(f"{prefix}/".lstrip("/")), None)
        return f"the store is read-only ({probe_error.message})", warnings
    if (problem := check_lifecycle_access(store)) is not None:
        details.append("lifecycle rules were not checked")
        message = hint(f"{store.url()}: {problem.summary}", problem.next_step)
        if problem.severity is Severity.WARNING:
            warnings.append(message)
        else:
            note(message)
    for user in users:
        warnings += _bucket_warnings(user.archive, user.cluster, user.retention)
        if not can_delete(store, user.archive.layout.snapshots):
            details.append("these credentials cannot delete objects, so they cannot prune snapshots")
            warnings += describe_denied_deletions(user.archive, user.retention.policy, user.cluster.change_log)
    return "; ".join(dict.fromkeys(details)), list(dict.fromkeys(warnings))


def check_snapshot_writable(archive: Archive) -> None:
    """Raise StoreError unless a snapshot could be uploaded now. No object is created."""
    snapshot_id = SnapshotId.create(archive.context.clock.now(), archive.context.tokens.token())
    archive.store.check_writable(archive.layout.data(snapshot_id))


def _find_write_error(archive: Archive) -> StoreError | None:
    try:
        check_snapshot_writable(archive)
        read_marker(archive)  # Every snapshot first checks which cluster owns the prefix.
    except StoreError as error:
        return type(error)(
            f"cannot store scheduled snapshots: {error.message}",
            subject=archive.store.url(archive.layout.root),
            next_step=error.next_step,
            context=error.context,
        )
    return None


def _bucket_warnings(archive: Archive, cluster: ClusterSection, retention: RetentionSection) -> Iterator[str]:
    url = archive.store.url()
    schedule = cluster.schedule
    interval = schedule.for_cluster(cluster.name).longest_gap(archive.context.clock.now()) if schedule else None
    for problem in check_lifecycle(archive, retention.policy, cluster.change_log, interval=interval):
        if problem.severity is Severity.WARNING:
            subject = f"clusters.{cluster.name}" if problem.code != lifecycle.UNKNOWN else url
            yield hint(f"{subject}: {problem.summary}", problem.next_step)
    if (failure := check_version_listing(archive)) is not None:
        finding = evaluate_check_failure(failure)
        yield hint(f"{url}: {finding.summary}", finding.next_step)
