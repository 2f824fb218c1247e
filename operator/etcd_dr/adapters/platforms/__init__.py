"""Adapters that inspect and control the nodes that run etcd, with one module per platform.

Nodes need only a POSIX shell, coreutils and tar. External input is always passed to scripts as arguments and is never
interpolated into them.

Each platform provides an `open_nodes` function and an `EtcdService` that finds, stops, starts and reconfigures etcd.
All platforms share the operations that could lose data (see `data_directory`), and all must pass
tests/contract/test_control_plane.py.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

from etcd_dr.config.connections import ControlPlaneSection
from etcd_dr.ports.context import Cancellation

if TYPE_CHECKING:  # these modules load the yaml and kubernetes libraries
    from etcd_dr.adapters.platforms.node import NodeGroup
    from etcd_dr.adapters.platforms.pods import StatefulSetControlPlane


def open_nodes(section: ControlPlaneSection, cancellation: Cancellation) -> NodeGroup | StatefulSetControlPlane:
    """Return the configured nodes without connecting to them. The caller must close the result.

    The platform module is imported on demand, because the kubernetes library takes about a second to load and ssh nodes
    do not need it.
    """
    module = import_module(f"{__name__}.{section.platform.replace('-', '_')}")
    control_plane: NodeGroup | StatefulSetControlPlane = module.open_nodes(section, cancellation)
    return control_plane
