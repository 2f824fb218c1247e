"""Builds the temporary store that holds a backup of another tool during a restore or a drill."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import ExitStack, closing
from pathlib import Path

from etcd_dr.adapters.stores.directory import DirectoryObjectStore
from etcd_dr.config.model import EncryptionSection
from etcd_dr.config.stores.argument import parse_store_url
from etcd_dr.config.target import Target
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.ports.context import Context
from etcd_dr.wiring.toolset import ConfiguredToolset
from etcd_dr.workflows.archive import Archive

_STORE_NAME = "(the specified backup)"


def open_temporary_archive(directory: Path, cluster: str, context: Context, cleanup: ExitStack) -> Archive:
    store = DirectoryObjectStore(
        directory, clock=context.clock, tokens=context.tokens, keeps_reserve=context.keeps_disk_reserve
    )
    cleanup.enter_context(closing(store))
    return Archive(store, ClusterLayout("", cluster), context, name=_STORE_NAME, is_temporary=True)


def with_temporary_store(target: Target, directory: Path) -> Target:
    """Return a target whose only store is `directory`."""
    return target.replace(
        store=parse_store_url(str(directory)),
        store_doubt=None,
        folder_of=None,
        copies=(),
        unselected_stores=(),
        external_backups=None,
        watched_store=None,
    )


def import_toolset(target: Target, archive: Archive, environ: Mapping[str, str]) -> ConfiguredToolset:
    """Return tools that decrypt with the user's keys, and that store without encryption."""
    encryption = EncryptionSection.model_construct(enabled=False, identity_files=target.encryption.identity_files)
    return ConfiguredToolset(
        target.replace(encryption=encryption), archive.context, archive, environ=environ
    ).with_identities()
