"""Lets a recovery connect to etcd with a client certificate that the same recovery renews."""

from __future__ import annotations

from pathlib import Path

from etcd_dr.adapters.connections import DeferredFile, InMemoryFile
from etcd_dr.config.target import Target
from etcd_dr.domain.kubeadm.steps import RenewCertificates
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.ports.control_plane import ControlPlane, Node

_MAX_FILE_BYTES = 1 << 20
_FILE_SECONDS = 30.0


def with_renewed_certificate(target: Target, plan: Plan, control_plane: ControlPlane | None) -> Target:
    """Return a target that reads the certificate from the node for each connection, instead of the expired copy.

    A local file needs no such change, because it is always read again.
    """
    etcd = target.etcd
    if etcd is None or control_plane is None or not isinstance(etcd.cert, InMemoryFile) or etcd.key is None:
        return target
    cert_path = _path_on_node(etcd.cert)
    renewing = {step.node for step in plan.steps if isinstance(step, RenewCertificates) and cert_path in step.names}
    node = next((node for node in control_plane.nodes if node.name in renewing), None)
    if node is None:
        return target
    files = {"cert": _current_file(node, cert_path), "key": _current_file(node, _path_on_node(etcd.key))}
    return target.replace(etcd=etcd.model_copy(update=files))


def _path_on_node(file: Path) -> str:
    return "/" + str(file).partition(":/")[2]


def _current_file(node: Node, path: str) -> DeferredFile:
    file = DeferredFile(f"{node.name}:{path}")
    file.load = lambda: node.read_file(path, limit_bytes=_MAX_FILE_BYTES, deadline=_FILE_SECONDS) or b""
    return file
