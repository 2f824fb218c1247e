"""Leaves a pointer in the old store after a cluster's backups have moved.

No command announces a move, so two commands of the documented procedures recognize one:

- `snapshot copy` copies from a store that the cluster no longer uses to the store that it uses now.
- `snapshot save` fills a new, empty store while the old one is still configured.

A store that receives copies is never retired. If it gets a pointer anyway, its next copy removes the pointer.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from urllib.parse import quote, unquote

from etcd_dr.cli.cluster_access import ClusterAccess
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.snapshots.stores import is_same_store, store_label
from etcd_dr.config.layers import resolve_all
from etcd_dr.config.store_location import location_of
from etcd_dr.config.stores.bucket import BucketSection
from etcd_dr.config.stores.section import StoreSection
from etcd_dr.config.target import Target
from etcd_dr.domain.copies.foreign import OwnerEvidence, is_foreign_store
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.snapshots.catalog import Catalog, saved_cluster_ids
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import ConfigError, StoreError
from etcd_dr.hints import hint
from etcd_dr.wiring.copies import open_archives
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.store_move import remove_store_move, write_store_move

_NEW_STORE_PERIOD = timedelta(days=1)
"""How long after a store's first snapshot `snapshot save` looks for the old store."""


def record_move_after_copy(
    invocation: Invocation, access: ClusterAccess, sources: Sequence[Archive], section: StoreSection, new: Archive
) -> None:
    """Point the source of a complete copy to its destination, if the cluster has moved there."""
    remove_store_move(new)
    target = _configured_target(invocation, access.cluster)
    if target is not None and not is_same_store(target.require_store(), section):
        return
    if len(access.target.stores) > 1 or (target is not None and _uses(target, access.target.require_store())):
        return
    [old] = sources
    with suppress(StoreError):  # The copy itself has succeeded.
        old_catalog = _read(old)
        new_catalog = _read(new)
        # Without a configuration, only a later snapshot shows that the cluster uses the destination.
        if target is not None or (
            _has_later_snapshot(new_catalog, than=old_catalog) and not _is_copy(old, old_catalog, of=new)
        ):
            _retire(invocation, old, old_catalog, section)


def record_move_after_save(invocation: Invocation, access: ClusterAccess, snapshot: Snapshot) -> None:
    """Point the configured stores that the cluster has stopped using to its new store."""
    ancestry = snapshot.summary.ancestry
    if ancestry is None or ancestry.history is None or ancestry.fork is not None:
        return
    first = SnapshotId.parse(ancestry.history)
    config = invocation.config()
    if config is None or snapshot.taken_at - first.taken_at > _NEW_STORE_PERIOD:
        return
    target = _configured_target(invocation, access.cluster)
    if target is None or not is_same_store(target.require_store(), access.target.require_store()):
        return
    main = target.stores[0]
    unused = [replace(main, section=section) for section in config.stores if not _uses(target, section)]
    context = replace(access.context, fail_fast=True)
    new = _owner(Catalog(access.cluster, (snapshot,)))
    with open_archives(unused, context, cluster=access.cluster, keys=access.target.store_keys) as archives:
        for old in archives:
            with suppress(StoreError, ConfigError):  # The store may be another cluster's, with other credentials.
                catalog = _read(old)
                has_ended = all(s.taken_at <= first.taken_at and s.id != first for s in catalog.trusted)
                if has_ended and not is_foreign_store(_owner(catalog), owner=new):
                    _retire(invocation, old, catalog, main.section)


def _configured_target(invocation: Invocation, cluster: str) -> Target | None:
    """Return the cluster's settings without the effect of `--store`."""
    config = invocation.config()
    targets = resolve_all(config) if config is not None else ()
    return next((target for target in targets if target.name == cluster and target.stores), None)


def _uses(target: Target, section: StoreSection) -> bool:
    used = (*(store.section for store in target.stores), target.watched_store)
    return any(other is not None and is_same_store(other, section) for other in used)


def _read(archive: Archive) -> Catalog:
    return read_catalog(replace(archive, list_members=tuple), with_hidden=False)


def _owner(catalog: Catalog) -> OwnerEvidence:
    return OwnerEvidence(saved_cluster_ids(catalog.all_snapshots), catalog)


def _has_later_snapshot(catalog: Catalog, *, than: Catalog) -> bool:
    known_ids = {snapshot.id for snapshot in than.all_snapshots}
    if catalog.newest is None or than.newest is None or catalog.newest.id in known_ids:
        return False
    return catalog.newest.order > than.newest.order


def _is_copy(archive: Archive, catalog: Catalog, *, of: Archive) -> bool:
    """Return whether the other store had the newest snapshot first, as when data is copied back from an offsite copy."""
    snapshot_id = catalog.all_snapshots[-1].id
    own, other = (store.store.head(store.layout.manifest(snapshot_id)).modified_at for store in (archive, of))
    return other < own


def _retire(invocation: Invocation, old: Archive, catalog: Catalog, new: StoreSection) -> None:
    if not catalog.all_snapshots:
        return
    try:
        has_changed = write_store_move(old, catalog, to=store_argument(new))
    except (StoreError, ConfigError) as error:
        invocation.warn(
            hint(
                f"cannot record in {old.name} that the backups have moved to {store_label(new)}: {error.message}",
                f"A restore from {old.name} would return old data. Fix the error, and run this command again.",
            )
        )
        return
    if has_changed:
        invocation.note(f"note: {old.name} now points to {store_label(new)} as the cluster's current store")
    signatures = old.store.signatures
    if not signatures.public_key and (signatures.are_required or catalog.has_unchecked_signatures):
        invocation.warn(
            f"the pointer in {old.name} is not signed, so it does not stop a restore from that store. Run this command "
            "again with --identity FILE, or where the signing key is configured."
        )


def store_argument(section: StoreSection) -> str:
    """Return a value for `--store` that has only the store's location, without credentials or their paths."""
    url = location_of(section).url
    if isinstance(section.settings, BucketSection):
        return quote(section.settings.url_with_settings(url, include_all=False), safe="/:?&=%+")
    path = quote(url.removeprefix("file://"), errors="surrogateescape")
    return path if unquote(path) == path else f"file://{path}"
