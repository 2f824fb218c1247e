"""Interprets an argument that is either a stored snapshot, or the path or URL of another tool's backup."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from etcd_dr.cli.invocation import Invocation
from etcd_dr.config.stores.argument import resolve_store
from etcd_dr.domain.snapshots.selection import ALIASES, is_snapshot_id
from etcd_dr.errors import ConfigError, UsageError

if TYPE_CHECKING:
    from etcd_dr.config.target import Target
    from etcd_dr.workflows.external_backups.locations import BackupPlace
    from etcd_dr.workflows.external_backups.resolve import ResolvedBackup
    from etcd_dr.workflows.external_backups.unwrap import UnwrapDependencies

DEFAULT_BACKUP_DIRECTORIES = (
    "/var/lib/rancher/rke2/server/db/snapshots",
    "/var/lib/rancher/k3s/server/db/snapshots",
    "/opt/rke/etcd-snapshots",
    "/var/lib/etcd-backups",
    "/home/core/assets/backup",
    "/var/lib/etcd-auto-backup",
    "/etc/kubernetes/cluster-backup",
)
"""The default backup directories of RKE2, k3s, RKE and OpenShift.

OpenShift uses separate directories for manual, scheduled and pre-upgrade backups.
"""
_URL = re.compile(r"[a-zA-Z][a-zA-Z0-9+]*://")


def is_backup_path(invocation: Invocation, argument: str | None) -> bool:
    """Return whether an argument is a path or a URL.

    An alias is never a path. If a store is configured, an ID selects a stored snapshot even if a file has that name,
    because that file is probably an earlier download.
    """
    if not argument:
        return False
    if argument.lower() in ALIASES:
        if os.path.lexists(argument) and local_settings(invocation).store is None:
            raise ConfigError(
                f"{argument} selects a snapshot in a store, but no store is configured",
                next_step=f"To use the file with that name, specify ./{argument}. Otherwise, add --store.",
            )
        return False
    if not is_snapshot_id(argument):
        return os.sep in argument or "." in argument or os.path.lexists(argument)
    return os.path.lexists(argument) and local_settings(invocation).store is None


def local_settings(invocation: Invocation) -> Target:
    """Return the settings for keys, tools and scratch space. They do not depend on the cluster."""
    config = invocation.config()
    if config is not None and config.clusters and invocation.options.cluster is None:
        invocation = invocation.with_cluster(config.clusters[0].name)
    return invocation.configured_target(queries_members=False)


def open_place(
    invocation: Invocation, argument: str, cleanup: ExitStack, dependencies: UnwrapDependencies
) -> Path | BackupPlace:
    """Return the local path, or the location in a bucket, that an argument specifies."""
    if not _URL.match(argument):
        return Path(argument)
    from etcd_dr.wiring.stores import open_store
    from etcd_dr.workflows.external_backups.locations import locate_key

    config = invocation.config()
    try:
        section = resolve_store(argument, configured_stores=config.stores if config is not None else ()).section
    except ValueError as error:
        raise UsageError(str(error), subject=argument) from error
    if section.directory is not None:
        return section.directory.path
    store = cleanup.enter_context(closing(open_store(section, dependencies.context, None, allow_empty_segments=True)))
    return replace(locate_key(store, section.prefix, cleanup, dependencies), to_argument=section.url_with_settings)


def find_wal_directory(invocation: Invocation, *arguments: str | Path) -> Path | None:
    """Return ETCD_WAL_DIR, or else the --wal-dir of this host's etcd if the only argument is its data directory."""
    if invocation.wal_directory is not None or len(arguments) != 1:
        return invocation.wal_directory
    path = os.path.realpath(arguments[0])
    data_dir = Path(re.sub(r"/member(?:/snap(?:/db)?|/wal)?$", "", path))
    if not os.path.isdir(data_dir / "member") or not invocation.may_be_on_node:  # noqa: PTH112 - never raises
        return None
    from etcd_dr.cli.detection import detect_own_launch

    launch = detect_own_launch(invocation)
    if launch is None or not launch.wal_dir or Path(launch.data_dir).resolve() != data_dir:
        return None
    return Path(launch.wal_dir)


def report_choice(invocation: Invocation, resolved: ResolvedBackup, warnings: Iterable[str] | None = None) -> None:
    """Print which backup was chosen, and add the warnings to a JSON result."""
    if resolved.choice:
        invocation.note(resolved.choice)
    for warning in resolved.warnings if warnings is None else warnings:
        invocation.warn_about_selection(invocation.hints.complete(warning))


def find_default_directory() -> str | None:
    """Return the default backup directory on this machine that has the newest file."""
    return max(filter(os.path.isdir, DEFAULT_BACKUP_DIRECTORIES), key=_latest_mtime, default=None)


def _latest_mtime(location: str) -> float:
    mtimes = [0.0]
    for folder, _, names in os.walk(location):
        for name in names:
            with suppress(OSError):  # The file may have been deleted since it was listed.
                mtimes.append(os.lstat(f"{folder}/{name}").st_mtime)
    return max(mtimes)
