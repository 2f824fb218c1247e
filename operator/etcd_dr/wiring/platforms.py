"""Selects the module of the configured platform."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, TypeVar

from etcd_dr.config.connections import ControlPlaneSection
from etcd_dr.domain.platforms import load_implementation
from etcd_dr.ports.context import Cancellation

if TYPE_CHECKING:  # these modules load the yaml and kubernetes libraries
    from etcd_dr.adapters.nodes.node import NodeGroup
    from etcd_dr.adapters.pods.control_plane import StatefulSetControlPlane

_InterfaceT = TypeVar("_InterfaceT")

_NODE_MODULES = {
    "local": "etcd_dr.adapters.nodes.local",
    "pods": "etcd_dr.adapters.pods.control_plane",
    "static-pod": "etcd_dr.adapters.kubeadm.static_pod",
    "systemd": "etcd_dr.adapters.systemd.service",
}


def load_wiring(platform: str, module: str, interface: type[_InterfaceT]) -> _InterfaceT:
    """Return the implementation in `wiring/<platform>/<module>.py`, or the default if there is none."""
    return load_implementation(platform, module, interface, layer="wiring")


def open_nodes(section: ControlPlaneSection, cancellation: Cancellation) -> NodeGroup | StatefulSetControlPlane:
    """Return the configured nodes without connecting to them. The caller must close the result.

    The platform module is imported on demand, because the kubernetes library takes about a second to load and ssh nodes
    do not need it.
    """
    module = import_module(_NODE_MODULES[section.platform])
    control_plane: NodeGroup | StatefulSetControlPlane = module.open_nodes(section, cancellation)
    return control_plane
