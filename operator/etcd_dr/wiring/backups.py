"""Builds the sources of the control-plane files that the configuration lists."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING

from etcd_dr.config.target import Target
from etcd_dr.errors import ConfigError
from etcd_dr.ports.context import Context
from etcd_dr.ports.files import ControlPlaneFileSource
from etcd_dr.wiring.nodes import open_control_plane

if TYPE_CHECKING:
    from etcd_dr.adapters.control_plane_files import FileSearch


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
    nodes = tuple(node for node in target.control_plane.nodes if node.name not in target.lost_nodes)
    target = target.replace(control_plane=target.control_plane.model_copy(update={"nodes": nodes}))
    paths = target.control_plane_files.node_files
    return NodeControlPlaneFileSource(
        partial(open_control_plane, target, context), paths=paths, optional=optional, search=search
    )
