"""Opens the stores of a cluster that has copies."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace

from etcd_dr.adapters.stores.deferred import DeferredObjectStore
from etcd_dr.adapters.stores.time_limited import TimeLimitedObjectStore
from etcd_dr.config.store_keys import StoreKeys
from etcd_dr.config.store_location import location_of
from etcd_dr.config.target import ClusterStore, Target
from etcd_dr.errors import EtcdDrError
from etcd_dr.ports.context import Context
from etcd_dr.ports.object_store import ObjectStore
from etcd_dr.ports.signatures import NO_SIGNATURES
from etcd_dr.wiring.stores import layout_of, make_signatures, open_store
from etcd_dr.workflows.archive import Archive


def open_or_defer(store: ClusterStore, context: Context, keys: StoreKeys | None) -> ObjectStore:
    """Open a store. If it is misconfigured, return a store whose requests raise the error. The caller must close it."""

    def open_now() -> ObjectStore:
        if store.error is not None:
            raise store.error
        opened = open_store(store.section, context, keys)
        return opened if store.section.directory is None else TimeLimitedObjectStore(opened)

    try:
        return open_now()
    except EtcdDrError:
        root = location_of(store.section.model_copy(update={"prefix": ""}))
        deferred = DeferredObjectStore(open_now, root_url=root.url, signatures=NO_SIGNATURES)
        deferred.signatures = make_signatures(keys, context.events, deferred, prefix=store.section.prefix)
        return deferred


@contextmanager
def open_archives(
    stores: Sequence[ClusterStore], context: Context, *, cluster: str, keys: StoreKeys | None
) -> Iterator[tuple[Archive, ...]]:
    """Open the cluster's archive in each store. This makes no network requests."""
    with ExitStack() as stack:
        archives = []
        for store in stores:
            opened = stack.enter_context(closing(open_or_defer(store, context, keys)))
            archives.append(Archive(opened, layout_of(store.section, cluster), context, name=store.name))
        yield tuple(archives)


@contextmanager
def with_copies(archive: Archive, target: Target) -> Iterator[Archive]:
    """Extend the main store's archive with the target's copies, if there are any."""
    with open_archives(target.copies, archive.context, cluster=archive.cluster, keys=target.store_keys) as copies:
        located = tuple(replace(copy, list_members=archive.list_members) for copy in copies)
        yield replace(archive, name=target.require_store().name, copies=located) if copies else archive
