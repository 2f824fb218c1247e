"""Restores hidden snapshots. No object version is changed or deleted."""

from __future__ import annotations

from posixpath import dirname

from etcd_dr.concurrency import run_all
from etcd_dr.domain.retention.undelete import UndeletePlan, plan_undelete
from etcd_dr.domain.snapshots.hidden import HiddenObject
from etcd_dr.domain.text import format_count
from etcd_dr.errors import StoreDenied, StoreError, StoreUnreachable
from etcd_dr.hints import hint
from etcd_dr.ports.object_store import BucketStore
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import list_changes
from etcd_dr.workflows.snapshots.catalog import read_catalog

_PARALLEL_REQUESTS = 4
_ERROR_TYPES: dict[str, type[StoreError]] = {StoreDenied.code: StoreDenied, StoreUnreachable.code: StoreUnreachable}


def prepare_undelete(archive: Archive, *, check_access: bool = False) -> UndeletePlan | None:
    """Return a plan for restoring deleted objects, or None if the store is not versioned.

    Set `check_access` if the cluster has copies. The store's errors are then deferred until its first request, so an
    unusable store would look unversioned. Raises StoreError if the object versions cannot be listed.
    """
    bucket = archive.store
    if check_access:
        any(bucket.list_folders(archive.layout.root))
    url = bucket.url(archive.layout.root)
    if not isinstance(bucket, BucketStore) or bucket.is_versioned() is False:
        return None
    catalog = read_catalog(archive)
    if (failure := catalog.hidden_check_failure) is not None:
        raise _ERROR_TYPES.get(failure.error_code, StoreError)(
            f"cannot list object versions: {failure.reason}",
            subject=url,
            next_step=failure.next_step,
        )
    hidden_objects = list(bucket.list_hidden(archive.layout.root))
    return plan_undelete(archive.layout, catalog, hidden_objects, list_changes(archive))


def undelete(archive: Archive, plan: UndeletePlan) -> None:
    """Undelete the planned objects. To resume after a failure, create a new plan.

    If a single object cannot be restored, for example because it is archived, its snapshot's manifest stays hidden. The
    error is raised after the other snapshots are restored.
    """
    bucket = archive.store
    if not isinstance(bucket, BucketStore):
        raise TypeError("only buckets have hidden objects")
    errors_by_folder: dict[str, StoreError] = {}

    def restore(hidden: HiddenObject) -> None:
        archive.context.raise_if_cancelled()
        try:
            bucket.undelete(hidden)
        except (StoreDenied, StoreUnreachable):
            raise
        except StoreError as error:
            errors_by_folder.setdefault(dirname(hidden.key), error)

    for batch in plan.batches:
        remaining = [hidden for hidden in batch if dirname(hidden.key) not in errors_by_folder]
        run_all(restore, remaining, limit=_PARALLEL_REQUESTS)
    if errors_by_folder:
        error = errors_by_folder[max(errors_by_folder)]
        error.next_step = hint(error.next_step, "Then run this command again. The unaffected snapshots were restored.")
        raise error
    _raise_if_still_hidden(archive, bucket, plan)


def _raise_if_still_hidden(archive: Archive, bucket: BucketStore, plan: UndeletePlan) -> None:
    """Raise StoreError if any object in the plan is still hidden.

    This check is needed because SeaweedFS 4.48 reports success but does not remove a marker whose version ID is "null".
    """
    planned_keys = {hidden.key for hidden in plan.objects}
    remaining = [hidden.key for hidden in bucket.list_hidden(archive.layout.root) if hidden.key in planned_keys]
    if remaining:
        raise StoreError(
            f"the store still hides {len(remaining)} of {format_count(len(planned_keys), 'object')}, "
            f"such as {remaining[0]}",
            subject=archive.store.url(archive.layout.root),
            next_step="Stop any client that is still deleting objects, then run the command again. If the objects stay "
            "hidden, copy the previous version of each object with the store's own tools.",
        )
