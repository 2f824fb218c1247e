"""The interface through which a platform supplies the sources of a backup.

A platform implements it in `wiring/<platform>/backups.py`.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from etcd_dr.config.cluster import ControlPlaneFilesSection
from etcd_dr.config.connections import EtcdSection
from etcd_dr.config.target import Target
from etcd_dr.domain.platforms import PlatformInterface
from etcd_dr.domain.snapshots.limits import SnapshotLimits
from etcd_dr.errors import ConfigError
from etcd_dr.ports.context import Context
from etcd_dr.ports.files import ControlPlaneFileSource
from etcd_dr.wiring.nodes import open_control_plane

if TYPE_CHECKING:
    from etcd_dr.adapters.control_plane_files import FileSearch
    from etcd_dr.domain.snapshots.best_copy import BestCopy
    from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFile
    from etcd_dr.workflows.nodes.compare import EnvironmentComparison


class BackupWiring(PlatformInterface):
    """The defaults back up a cluster through the etcd API, with only the files that the configuration lists."""

    implemented_in = "wiring.{platform}.backups"

    def require_etcd_api(self, target: Target) -> EtcdSection:
        """Return the connection for reading and writing keys. Raises ConfigError if there is none."""
        return target.require_etcd()

    def adjust_limits(self, target: Target, limits: SnapshotLimits) -> SnapshotLimits:
        """Return the limits for the API through which snapshots are taken, given the limits for the etcd API."""
        return limits

    def with_default_files(self, target: Target, context: Context) -> Target:
        """Return the target with the files that a manual snapshot includes unless the configuration excludes them."""
        return target

    def without_files(self, target: Target) -> Target:
        """Return a target whose snapshots include no control-plane files."""
        return replace(target, control_plane_files=ControlPlaneFilesSection(kubeadm=False))

    def disk_file_sources(self, target: Target, context: Context) -> list[ControlPlaneFileSource]:
        """Return the sources of the files on this machine and on the nodes."""
        sources = local_file_sources(target)
        if target.control_plane_files.node_files:
            sources.append(node_file_source(target, context))
        return sources

    def api_file_sources(self, target: Target, context: Context) -> list[ControlPlaneFileSource]:
        """Return the sources of the files that the platform's API provides."""
        return []

    def read_api_files(self, target: Target, context: Context) -> Sequence[ControlPlaneFile]:
        """Return the current files from the platform's API, omitting any that cannot be read."""
        return ()

    def api_files_comparison(self, target: Target, context: Context) -> EnvironmentComparison | None:
        """Return a function that compares a snapshot with the result of `read_api_files`, if there are any files."""
        return None

    def copy_database(self, target: Target, context: Context, *, node: str | None) -> AbstractContextManager[BestCopy]:
        """Copy the database file from `node` or from all nodes, without etcd's help. The copy is deleted on exit."""
        raise ConfigError(
            "no connection to the Talos nodes is configured",
            next_step="Specify a talosconfig with --talosconfig FILE, or set clusters[].talos in the configuration "
            "file (--config).",
        )


def backup_wiring(target: Target) -> BackupWiring:
    return BackupWiring.for_platform(target.access_platform)


def local_file_sources(target: Target) -> list[ControlPlaneFileSource]:
    from etcd_dr.adapters.control_plane_files import LocalControlPlaneFileSource

    patterns = target.control_plane_files.files
    return [LocalControlPlaneFileSource(patterns)] if patterns else []


def node_file_source(
    target: Target, context: Context, *, optional: Sequence[str] = (), search: FileSearch | None = None
) -> ControlPlaneFileSource:
    """Return the source of the configured node files, and of the files that a platform adds."""
    from etcd_dr.adapters.control_plane_files import NodeControlPlaneFileSource

    if target.control_plane is None:
        raise ConfigError(
            "cannot collect control-plane files from the nodes because no nodes are configured",
            subject="control_plane_files",
            next_step="Describe the nodes in the control_plane section, or remove control_plane_files.node_files.",
        )
    paths = target.control_plane_files.node_files
    return NodeControlPlaneFileSource(
        partial(open_control_plane, target, context), paths=paths, optional=optional, search=search
    )
