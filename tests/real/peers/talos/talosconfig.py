"""Builds admin kubeconfigs, and talosconfigs with any roles and validity period."""

from __future__ import annotations

import base64
from collections.abc import Sequence
from pathlib import Path

import yaml

from real.peers.talos.pki import Authority, CertificateAndKey


def write_talosconfig(
    path: Path, *, context: str, ca: bytes, pair: CertificateAndKey, endpoints: Sequence[str], nodes: Sequence[str]
) -> Path:
    """Write a file with one context, readable by its owner only, and return its path."""
    entry: dict[str, object] = {
        "endpoints": list(endpoints),
        **({"nodes": list(nodes)} if nodes else {}),
        "ca": _base64(ca),
        "crt": _base64(pair.certificate),
        "key": _base64(pair.talos_key_pem),
    }
    path.touch(mode=0o600)
    path.write_text(yaml.safe_dump({"context": context, "contexts": {context: entry}}, sort_keys=False))
    return path


def admin_kubeconfig(authority: Authority, *, endpoint: str) -> str:
    """Return a kubeconfig with a new system:masters certificate (pkg/kubeconfig, GenerateAdmin)."""
    pair = authority.issue("admin", organizations=("system:masters",))
    cluster = {"server": f"https://{endpoint}:6443", "certificate-authority-data": _base64(authority.certificate)}
    user = {"client-certificate-data": _base64(pair.certificate), "client-key-data": _base64(pair.key)}
    document = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "talos", "cluster": cluster}],
        "users": [{"name": "admin@talos", "user": user}],
        "contexts": [{"name": "admin@talos", "context": {"cluster": "talos", "user": "admin@talos"}}],
        "current-context": "admin@talos",
    }
    return yaml.safe_dump(document, sort_keys=False)


def _base64(content: bytes) -> str:
    return base64.b64encode(content).decode()
