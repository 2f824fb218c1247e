"""Selects the control-plane files that a snapshot includes."""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcd_dr.config.target import Target
from etcd_dr.domain.platforms import NODE_FILES_PLATFORM
from etcd_dr.ports.context import Context
from etcd_dr.wiring.backups import BackupWiring, backup_wiring

if TYPE_CHECKING:
    from etcd_dr.workflows.control_plane_files import ControlPlaneFileRequest


def with_default_files(target: Target, context: Context) -> Target:
    """Return the target with the files that each of its platforms includes in a manual snapshot by default."""
    for platform in dict.fromkeys((target.control_platform, target.access_platform)):
        target = BackupWiring.for_platform(platform).with_default_files(target, context)
    return target


def make_files_request(target: Target, context: Context) -> ControlPlaneFileRequest | None:
    """Return the files to collect with each snapshot, or None if there are none."""
    from etcd_dr.workflows.control_plane_files import ControlPlaneFileRequest

    section = target.control_plane_files
    sources = []
    if section.is_enabled:  # The section applies even if no platform is configured, as in the operator's pod.
        sources += BackupWiring.for_platform(NODE_FILES_PLATFORM).disk_file_sources(target, context)
    sources += backup_wiring(target).api_file_sources(target, context)
    return ControlPlaneFileRequest(sources, section) if sources else None
