"""Recognizes a `--store` that has no snapshots of etcd-dr, but backups of another tool."""

from __future__ import annotations

import shlex
from contextlib import suppress

from etcd_dr.config.target import Target
from etcd_dr.domain.text import escape_unprintable, format_size, format_timestamp
from etcd_dr.errors import FileUnreadable, StoreError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context
from etcd_dr.ports.object_store import ObjectStore
from etcd_dr.workflows.clusters import find_clusters

_MAX_FILES = 5000
"""The limit for the listing, because a new store can share a bucket with any amount of other data."""


def describe_foreign_backups(target: Target, store: ObjectStore, context: Context, *, command: str) -> str:
    """Return advice with `command` for the store's location, or an empty string. Errors are left to the caller's work."""
    section = target.require_store()
    with suppress(StoreError, FileUnreadable):
        if target.external_backups is not None or target.copies or find_clusters(store, prefix=section.prefix):
            return ""
        from etcd_dr.wiring.toolset import ConfiguredToolset
        from etcd_dr.workflows.external_backups.contents import find_probable_backup
        from etcd_dr.workflows.external_backups.locations import BackupBucket, BackupDirectory
        from etcd_dr.workflows.external_backups.sources import BackupLocation

        tools = ConfiguredToolset(target, context)
        location: BackupLocation
        if section.directory is not None:
            location = BackupDirectory(section.directory.path / section.prefix, max_files=_MAX_FILES)
            argument = location.name
        else:
            location = BackupBucket(store, section.prefix, tools, max_files=_MAX_FILES)
            argument = section.url_with_settings(location.name)
        if (newest := find_probable_backup(location, dependencies=tools)) is not None:
            if store.signatures.are_required:
                return (
                    "Your key requires signed snapshots, but the store has none. Either this is the wrong store, or "
                    f"someone has deleted them. The store has {escape_unprintable(location.name_of(newest.name))}, but "
                    "anyone with write access could have put that file there."
                )
            return hint(
                f"The store has no snapshots of etcd-dr, but it has backups of another tool. The newest is "
                f"{escape_unprintable(location.name_of(newest.name))} ({format_timestamp(newest.taken_at)}, "
                f"{format_size(newest.size_bytes)}). To use them, specify the location without --store:",
                ShellCommand(command.format(shlex.quote(argument))),
            )
    return ""
