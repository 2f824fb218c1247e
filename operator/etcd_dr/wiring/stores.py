"""Builds the stores and their signatures. Construction makes no network requests."""

from __future__ import annotations

import os
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from etcd_dr.adapters.stores.extras import requires_extra
from etcd_dr.adapters.stores.mount_guard import MountGuard
from etcd_dr.config.stores.section import StoreSection
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.ports.context import Context, EventSink
from etcd_dr.ports.object_store import ObjectStore
from etcd_dr.ports.signatures import NO_SIGNATURES, NoSignatures, Signatures
from etcd_dr.workflows.archive import Archive, RecordCache

if TYPE_CHECKING:
    from etcd_dr.config.store_keys import StoreKeys
    from etcd_dr.config.target import Target
    from etcd_dr.workflows.external_backups.store import ExternalBackupStore


def open_store(
    section: StoreSection, context: Context, keys: StoreKeys | None, *, allow_empty_segments: bool = False
) -> ObjectStore:
    """Open a store that signs and verifies records with `keys`. The caller must close it.

    Set `allow_empty_segments` to read object keys that contain `//`, which other backup tools can write. Raises
    ConfigError if the CA bundle, credentials, SSE-C key or trusted signers cannot be loaded.
    """
    store: ObjectStore
    if section.directory is not None:
        from etcd_dr.adapters.stores.directory import DirectoryObjectStore

        # Another tool's directory has an unknown layout, and etcd-dr never writes to it.
        guard = None if allow_empty_segments else MountGuard(section.directory.path, section.prefix)
        store = DirectoryObjectStore(
            section.directory,
            prefix=section.prefix,
            clock=context.clock,
            tokens=context.tokens,
            guard=guard,
            keeps_reserve=context.keeps_disk_reserve,
        )
    elif section.s3 is not None:
        from etcd_dr.adapters.stores.s3.store import S3ObjectStore  # loads boto3

        store = S3ObjectStore(
            section.s3,
            prefix=section.prefix,
            clock=context.clock,
            tokens=context.tokens,
            events=context.events,
            cancellation=context.cancellation,
            fail_fast=context.fail_fast,
            allow_empty_segments=allow_empty_segments,
        )
    elif section.azure is not None:
        with requires_extra("azure", store=section.name):
            from etcd_dr.adapters.stores.azure.store import AzureObjectStore

        store = AzureObjectStore(
            section.azure, prefix=section.prefix, context=context, allow_empty_segments=allow_empty_segments
        )
    elif section.gcs is not None:
        with requires_extra("gcs", store=section.name):
            from etcd_dr.adapters.stores.gcs import GcsObjectStore

        store = GcsObjectStore(
            section.gcs, prefix=section.prefix, context=context, allow_empty_segments=allow_empty_segments
        )
    else:
        raise AssertionError(f"no adapter for store type {section.kind}")
    store.signatures = make_signatures(keys, context.events, store, prefix=section.prefix)
    return store


def remember_store_directory(section: StoreSection, events: EventSink) -> None:
    """Let later processes on this machine notice that a directory store has been unmounted."""
    if section.directory is None:
        return
    try:
        MountGuard(section.directory.path, section.prefix).remember_across_restarts()
    except OSError as error:  # The guard's other checks still apply.
        events.emit("store.directory_not_remembered", store=section.name, reason=str(error))


def open_target_store(target: Target, context: Context) -> ObjectStore:
    """Open the target's store, including any external backups. The caller must close it."""
    store = open_store(target.require_store(), context, target.store_keys)
    return store if target.watched_store is None else with_external_backups(store, target, context)


def with_external_backups(store: ObjectStore, target: Target, context: Context) -> ExternalBackupStore:
    """Wrap an open store so that it also provides the target's external backups.

    Closing the returned store also closes `store`.
    """
    from etcd_dr.workflows.external_backups.store import ExternalBackupFiles, ExternalBackupStore

    section = target.watched_store
    if section is None:
        raise AssertionError("the cluster configuration has no `external_backups` section")
    may_grow = section.directory is not None
    files = ExternalBackupFiles(
        open_store(section, context, None, allow_empty_segments=True), prefix=section.prefix, may_grow=may_grow
    )
    return ExternalBackupStore(store, files, layout_of(target.require_store(), target.name or ""))


def make_signatures(keys: StoreKeys | None, events: EventSink, store: ObjectStore, *, prefix: str) -> Signatures:
    """Create the signer and verifier for a store's records. The private key and the store are read on first use."""
    if keys is None:
        return NO_SIGNATURES
    has_default_key = keys.default_signing_key is not None and os.path.exists(keys.default_signing_key)  # noqa: PTH110
    if keys.trust is None and not keys.identity_files and not has_default_key:
        return NoSignatures(expects_encryption=keys.expects_encryption)
    from etcd_dr.adapters.signatures import SshSignatures
    from etcd_dr.workflows.snapshots.recent_signers import read_recent_records

    read_records = partial(read_recent_records, store, prefix=prefix, cluster=keys.cluster)
    return SshSignatures(keys, events, read_recent_records=read_records)


def with_keys(archive: Archive, keys: StoreKeys) -> Archive:
    """Switch the archive's open stores to other keys. The result has no cached signature checks."""
    archive.store.signatures = make_signatures(
        keys, archive.context.events, archive.store, prefix=archive.layout.prefix
    )
    copies = tuple(copy if copy.is_temporary else with_keys(copy, keys) for copy in archive.copies)
    return replace(archive, cache=RecordCache(), copies=copies)


def layout_of(section: StoreSection, cluster: str) -> ClusterLayout:
    return ClusterLayout(prefix=section.prefix, cluster=cluster)
