"""Checks whether the credentials can delete the objects that a cluster's settings require etcd-dr to delete."""

from __future__ import annotations

from collections.abc import Iterator

from etcd_dr.config.cluster import ChangeLogSection
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.store_providers import describe_delete_permission
from etcd_dr.errors import ObjectLocked, StoreDenied, StoreError
from etcd_dr.hints import hint
from etcd_dr.ports.object_store import BucketStore, DeletionProbe, ObjectStore
from etcd_dr.workflows.archive import Archive


def can_delete(store: ObjectStore, folder: str) -> bool:
    try:
        if isinstance(store, DeletionProbe):
            store.check_deletable(folder)
    except StoreDenied:
        return False
    except ObjectLocked:  # A lock rule is evaluated only for an authorized request.
        return True
    return store.guarantees().can_delete


def describe_denied_deletions(archive: Archive, policy: RetentionPolicy, changes: ChangeLogSection) -> Iterator[str]:
    """Yield a warning for each setting that requires deletions, given credentials that cannot delete.

    Such credentials are a supported protection, so each warning also explains how to keep them.
    """
    store = archive.store
    grant = f"Grant {describe_delete_permission(store.url())}."
    if not policy.is_empty:
        yield hint(
            f"these credentials cannot delete objects in {store.url(archive.layout.root)}, so the retention policy "
            "cannot remove snapshots",
            f"{grant} If you prune with other credentials, set `retention` only in their configuration.",
        )
    if changes.enabled and not _has_expiration(store, archive.layout.changes):
        yield hint(
            f"these credentials cannot delete objects in {store.url(archive.layout.root)}, and no lifecycle rule is "
            "known to expire the change log, so it grows without limit",
            f"{grant} For S3 and Cloud Storage, you can instead add a lifecycle rule for {archive.layout.changes}. "
            "See `etcd-dr docs record-changes`.",
        )


def _has_expiration(store: ObjectStore, folder: str) -> bool:
    try:
        actions = store.lifecycle_actions() if isinstance(store, BucketStore) else ()
    except StoreError:
        return False
    return any(
        folder.startswith(action.prefix) and action.archive_class is None and not action.has_object_filter
        for action in actions
    )
