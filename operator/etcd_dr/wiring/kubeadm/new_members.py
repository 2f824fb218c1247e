"""Extends the etcd connection settings to the members that a recovery creates on new machines."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any

from etcd_dr.adapters.connections import DeferredFile
from etcd_dr.config.target import Target
from etcd_dr.domain.kubeadm.steps import PrepareMachine
from etcd_dr.domain.members.urls import url_host_port
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.steps import AwaitCluster
from etcd_dr.errors import ConfigError
from etcd_dr.ports.control_plane import ControlPlane, Node

_MAX_FILE_BYTES = 1 << 20
_FILE_SECONDS = 30.0
FindTlsPaths = Callable[[Node, Callable[[str], bytes]], dict[str, str]]


def with_new_members(
    target: Target, plan: Plan, control_plane: ControlPlane | None, *, find_tls_paths: FindTlsPaths
) -> Target:
    """Return the target with the endpoints of the new members first, followed by the old endpoints.

    If no node has survived, no valid client certificate exists yet. It is read from the first machine when it is
    needed, after the recovery has issued it.
    """
    if target.etcd is None or control_plane is None:
        return target
    endpoints = [url for step in plan.steps if isinstance(step, AwaitCluster) for url in step.endpoints]
    settings: dict[str, Any] = {"endpoints": tuple(dict.fromkeys((*endpoints, *target.etcd.endpoints)))}
    founders = {step.node for step in plan.steps if isinstance(step, PrepareMachine)}
    for node in control_plane.nodes:
        if node.name in founders:
            settings |= _deferred_tls_files(node, find_tls_paths)
    return _without_lost_nodes(target, plan).replace(etcd=target.etcd.model_copy(update=settings))


def _without_lost_nodes(target: Target, plan: Plan) -> Target:
    """Return a target whose snapshots do not wait for the files or the members of the lost machines."""
    if target.control_plane is None:
        return target
    nodes = tuple(node for node in target.control_plane.nodes if node.name not in plan.lost_nodes)
    lost_hosts = {plan.addresses.get(name) for name in plan.lost_nodes}
    lost_endpoints = tuple(url for url in target.require_etcd().endpoints if url_host_port(url)[0] in lost_hosts)
    return target.replace(
        control_plane=target.control_plane.model_copy(update={"nodes": nodes}), lost_endpoints=lost_endpoints
    )


def _deferred_tls_files(node: Node, find_tls_paths: FindTlsPaths) -> dict[str, DeferredFile]:
    @cache
    def read(path: str) -> bytes:
        body = node.read_file(path, limit_bytes=_MAX_FILE_BYTES, deadline=_FILE_SECONDS)
        if body is None:
            raise ConfigError(
                "the file that the recovery has created for etcd does not exist",
                subject=f"{node.name}:{path}",
                next_step="Check whether the machine was reset. If so, abort the recovery and start it again.",
            )
        return body

    @cache
    def find_paths() -> dict[str, str]:
        return find_tls_paths(node, read)

    def deferred(setting: str) -> DeferredFile:
        file = DeferredFile(f"{node.name}:{setting}")
        file.load = lambda: read(find_paths()[setting])
        return file

    return {setting: deferred(setting) for setting in ("cacert", "cert", "key")}
