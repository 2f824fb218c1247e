"""Checks whether a store's permissions and lifecycle rules suit the clusters that use it.

`config check`, the operator and the check of a kit all decide with `check_save_access` whether a store is writable.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass

from etcd_dr.config.cluster import ClusterSection, RetentionSection
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.layout import DATA_NAME, SnapshotId
from etcd_dr.domain.retention import lifecycle
from etcd_dr.domain.snapshots.evaluation import evaluate_check_failure
from etcd_dr.errors import EtcdDrError, ManifestInvalid, ObjectMissing, StoreDenied, StoreError
from etcd_dr.hints import hint
from etcd_dr.ports.object_store import ObjectStore
from etcd_dr.workflows.archive import Archive, read_object_start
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
    is_copy: bool = False


def check_store(
    store: ObjectStore, users: Sequence[StoreUser], *, prefix: str, is_in_use: bool, note: Callable[[str], None]
) -> tuple[str, list[str]]:
    """Return a description of the store and the warnings. `note` receives the problems that the user cannot fix.

    Raises StoreError or ManifestInvalid if a snapshot could not be saved. Read-only credentials pass unless a schedule
    depends on them, because they are sufficient to inspect and restore. A store that is not in use yet has no
    schedule, and needs to suit only one cluster.
    """
    warnings = []
    read_only_details = []
    failures = []
    for user in users:
        is_scheduled = user.cluster.schedule is not None
        try:
            warnings += _check_can_save(user, is_scheduled=is_scheduled and is_in_use)
        except (StoreError, ManifestInvalid) as error:
            denial = None if is_scheduled and is_in_use else _find_read_only_cause(user.archive)
            if denial is None:
                failures.append(_with_operation(error, user))
                continue
            read_only_details.append(
                f"the store is read-only, so snapshots of {user.cluster.name} cannot be saved from here "
                f"({denial.message})"
            )
            if is_scheduled:
                warnings.append(hint(str(_with_operation(denial, user)), denial.next_step))
    if failures and (is_in_use or len(failures) == len(users)):
        raise failures[0]
    warnings += [hint(str(failure), failure.next_step) for failure in failures]
    try:
        details = [*read_only_details, store.guarantees().detail]
    except StoreError as probe_error:
        if not _is_write_denied(probe_error):
            raise
        next(store.list(f"{prefix}/".lstrip("/")), None)
        return "; ".join(read_only_details) or f"the store is read-only ({probe_error.message})", warnings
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


def check_read_access(archive: Archive) -> None:
    """Raise StoreError unless the snapshots can be listed and their data can be read."""
    store = archive.store
    next(store.list(archive.layout.snapshots), None)
    try:
        _read_if_present(store, _new_data_key(archive))
    except StoreDenied:
        # S3 also denies a request for a missing key if s3:ListBucket is restricted to a prefix.
        newest = max(store.list_folders(archive.layout.snapshots), default=None)
        if newest is None:
            raise
        _read_if_present(store, f"{archive.layout.snapshots}{newest}/{DATA_NAME}")


def check_save_access(archive: Archive, *, needs_large_uploads: bool = True) -> list[str]:
    """Send the kinds of request without which `snapshot save` fails, and return the warnings.

    1. Read `cluster.json`, which states the owner of the prefix.
    2. Start and abort an upload of snapshot data.
    3. Probe for conditional writes.
    4. If `cluster.json` does not exist yet, check that it can be created, and that the next snapshot can read it.

    A snapshot needs no permission to list or delete. Raises StoreError or ManifestInvalid.
    """
    store = archive.store
    has_marker = read_marker(archive) is not None  # 1
    limitation = check_upload_access(archive, needs_large_uploads=needs_large_uploads)  # 2
    guarantees = store.guarantees()  # 3
    if not has_marker:  # 4
        if limitation is None:
            store.check_writable(archive.layout.marker)
        if guarantees.can_write:
            store.check_read_back()
    return [] if limitation is None else [hint(f"{store.url()}: {limitation.message}", limitation.next_step)]


def check_upload_access(archive: Archive, *, needs_large_uploads: bool) -> StoreError | None:
    """Raise StoreError unless data can be uploaded. If only small uploads work, return the error of a large upload."""
    key = _new_data_key(archive)
    try:
        archive.store.check_writable(key)
    except StoreError as error:
        if needs_large_uploads or not error.context.get("is_unsupported"):
            raise
        archive.store.put(key, b"", if_absent=True)
        with suppress(StoreError):  # The object is then cleaned up like an interrupted snapshot.
            archive.store.delete(key)
        return error
    return None


def _check_can_save(user: StoreUser, *, is_scheduled: bool) -> list[str]:
    archive = user.archive
    warnings = check_save_access(archive, needs_large_uploads=is_scheduled)
    try:
        check_read_access(archive)
    except StoreDenied as error:
        if is_scheduled or user.is_copy:
            raise
        problem = f"these credentials can save snapshots, but cannot verify or restore them: {error}"
        warnings.append(hint(problem, error.next_step))
    return warnings


def _find_read_only_cause(archive: Archive) -> StoreError | None:
    """Return the error of a denied upload if the credentials can read the snapshots, but cannot write at all."""
    try:
        with suppress(ManifestInvalid):
            read_marker(archive)
        check_read_access(archive)
        if _can_write_probe(archive.store):
            return None
    except StoreError:
        return None
    try:
        check_upload_access(archive, needs_large_uploads=False)
    except StoreError as error:
        return error if _is_write_denied(error) else None
    return None


def _can_write_probe(store: ObjectStore) -> bool:
    try:
        return store.guarantees().can_write
    except StoreError as error:
        if _is_write_denied(error):
            return False
        raise


def _is_write_denied(error: StoreError) -> bool:
    if error.context.get("is_read"):
        return False
    return isinstance(error, StoreDenied) or error.context.get("errno") == "EROFS"


def _new_data_key(archive: Archive) -> str:
    return archive.layout.data(SnapshotId.create(archive.context.clock.now(), archive.context.tokens.token()))


def _read_if_present(store: ObjectStore, key: str) -> None:
    with suppress(ObjectMissing):
        read_object_start(store, key, max_bytes=1)


def _with_operation(error: EtcdDrError, user: StoreUser) -> EtcdDrError:
    snapshots = "snapshots" if user.cluster.schedule is None else "scheduled snapshots"
    return type(error)(
        f"cannot store {snapshots}: {error.message}",
        subject=error.subject or user.archive.store.url(user.archive.layout.root),
        next_step=error.next_step,
        context=error.context,
    )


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
