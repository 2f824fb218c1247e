"""Selects the control-plane files that a snapshot includes."""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace
from typing import TYPE_CHECKING

from etcd_dr.config.target import Target
from etcd_dr.errors import (
    ConfigError,
    EtcdError,
    NodeError,
)
from etcd_dr.ports.context import Context
from etcd_dr.wiring.members import open_control_plane
from etcd_dr.wiring.talos.members import talos_nodes

if TYPE_CHECKING:
    from etcd_dr.domain.snapshots.companions import CompanionFile
    from etcd_dr.ports.control_plane import Node


def current_machine_configs(target: Target, context: Context) -> Sequence[CompanionFile]:
    """Return the configurations of the Talos nodes that respond, or none without the os:admin role."""
    if target.talos is None:
        return ()
    from etcd_dr.workflows.talos.machine_configs import read_control_plane_configs

    fleet = talos_nodes(target.talos, context)
    try:
        fleet.raise_if_not_admin()
        return read_control_plane_configs(fleet, deadline=target.talos.request_timeout.total_seconds())
    except (ConfigError, EtcdError):
        return ()  # The check of node access reports the error.


def with_machine_configs(target: Target, context: Context) -> Target:
    """Return the target with a default applied to `talos.machine_configs` if it is unset.

    CLI commands back up Talos machine configurations by default if encryption is enabled and the user has the Talos
    admin role.
    """
    from etcd_dr.adapters.talos.talosconfig import parse_client_identity
    from etcd_dr.domain.talos.node_state import TalosRole

    section = target.talos
    if section is None or section.machine_configs is not None or not target.encryption.enabled:
        return target
    is_admin = TalosRole.ADMIN in parse_client_identity(talos_nodes(section, context).context()).roles
    return replace(target, talos=section.model_copy(update={"machine_configs": is_admin}))


def with_kubeadm_files(target: Target, context: Context) -> Target:
    """Return the target with a default applied to `control_plane_files.kubeadm` if it is unset.

    If a command detected etcd on a kubeadm node, it has access to that node, and an encrypted snapshot includes the
    node's files. Otherwise, a manual snapshot would become the newest one without being sufficient for a rebuild.
    """
    was_detected = target.local_setup is not None or bool(target.ssh_nodes)
    is_unset = "kubeadm" not in target.control_plane_files.model_fields_set
    if was_detected and is_unset and target.encryption.enabled and _has_kubeadm_node(target, context):
        return replace(target, control_plane_files=target.control_plane_files.model_copy(update={"kubeadm": True}))
    return target


def _has_kubeadm_node(target: Target, context: Context) -> bool:
    """Return whether etcd is a static pod in kubeadm's directory, or a service next to kubeadm's API server."""
    from etcd_dr.domain.kubeadm.reprovision_files import API_SERVER_MANIFEST
    from etcd_dr.domain.nodes.kubernetes_paths import MANIFESTS_DIRECTORY

    def has_api_server(node: Node) -> bool:
        try:
            return node.read_file(API_SERVER_MANIFEST, limit_bytes=1 << 20, deadline=_MANIFEST_SECONDS) is not None
        except NodeError:
            return False

    section = target.control_plane
    if section is None or section.platform not in ("static-pod", "systemd"):
        return False
    if section.platform == "static-pod":
        return str(section.static_pod.manifests_dir) == MANIFESTS_DIRECTORY
    if target.local_setup is not None:
        return os.access(API_SERVER_MANIFEST, os.R_OK)
    with closing(open_control_plane(target, context)) as plane:
        return any(map(has_api_server, plane.nodes))


_MANIFEST_SECONDS = 30.0
