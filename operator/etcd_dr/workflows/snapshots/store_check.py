"""Checks whether a store's permissions and lifecycle rules suit the clusters that use it."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from etcd_dr.config.cluster import ClusterSection, RetentionSection
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.retention import lifecycle
from etcd_dr.domain.snapshots.evaluation import evaluate_check_failure
from etcd_dr.hints import hint
from etcd_dr.ports.object_store import ObjectStore
from etcd_dr.workflows.archive import Archive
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
    store: ObjectStore, users: Sequence[StoreUser], *, note: Callable[[str], None]
) -> tuple[str, list[str]]:
    """Return a description of the store and the warnings. `note` receives the problems that the user cannot fix."""
    details = [store.guarantees().detail]
    warnings = []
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
