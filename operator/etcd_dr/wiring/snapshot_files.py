"""Selects the control-plane files that a snapshot includes."""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcd_dr.config.target import Target
from etcd_dr.ports.context import Context
from etcd_dr.wiring.platforms import platform_wiring

if TYPE_CHECKING:
    from etcd_dr.workflows.control_plane_files import ControlPlaneFileRequest


def make_files_request(target: Target, context: Context) -> ControlPlaneFileRequest | None:
    """Return the files to collect with each snapshot, or None if there are none."""
    from etcd_dr.workflows.control_plane_files import ControlPlaneFileRequest

    section = target.control_plane_files
    sources = []
    if section.is_enabled:  # The section applies even if no platform is configured, as in the operator's pod.
        sources += platform_wiring("static-pod").disk_file_sources(target, context)
    sources += platform_wiring(target.platform).api_file_sources(target, context)
    return ControlPlaneFileRequest(sources, section) if sources else None
