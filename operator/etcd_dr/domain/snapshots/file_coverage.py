"""Rates a snapshot's control-plane files by their names, which needs no decryption key.

A manifest does not record how etcd runs, and a listing has no nodes to inspect. The names therefore identify one of
three layouts: Talos machine configurations, kubeadm's files, or kubeadm's files with etcd as a systemd service.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum

from etcd_dr.domain.layout import MACHINE_CONFIG_PATH
from etcd_dr.domain.snapshots.manifest import Manifest

IDENTITY_FILES = (
    "ca.crt",
    "ca.key",
    "sa.key",
    "sa.pub",
    "front-proxy-ca.crt",
    "front-proxy-ca.key",
    "etcd/ca.crt",
    "etcd/ca.key",
)
"""The files that are the same on every kubeadm control-plane node, relative to the certificates directory."""
_KUBESPRAY_ETCD_CA_KEY = "ca-key.pem"
"""Kubespray keeps etcd's CA outside that directory, under its own names."""


class FileCoverage(IntEnum):
    """How much of reprovisioning the files cover."""

    NONE = 0
    OTHER_FILES = 1
    SOME_KEYS = 2
    """Some of kubeadm's keys. A cluster with an external CA or an external etcd does not have the others."""
    KEYS = 3
    """All of kubeadm's keys, or any Talos machine configuration."""
    COMPLETE = 4
    """Also the API server's manifest, or a machine configuration for each member."""


def rate_files(manifest: Manifest) -> FileCoverage:
    if not _file_names(manifest):
        return FileCoverage.NONE
    if hosts := machine_config_hosts(manifest):
        return FileCoverage.COMPLETE if len(hosts) >= len(manifest.topology) else FileCoverage.KEYS
    return _rate_kubeadm_files(manifest)


def _rate_kubeadm_files(manifest: Manifest) -> FileCoverage:
    missing = missing_identity_files(manifest)
    if not missing:
        return FileCoverage.COMPLETE if has_api_server_manifest(manifest) else FileCoverage.KEYS
    if manifest.expects is not None and manifest.expects.is_kubernetes is False:
        return FileCoverage.NONE  # Without Kubernetes, the data does not depend on any file.
    return FileCoverage.SOME_KEYS if len(missing) < len(IDENTITY_FILES) else FileCoverage.OTHER_FILES


def has_api_server_manifest(manifest: Manifest) -> bool:
    """Return whether the API server's manifest is stored. It is missing if it was moved away during an outage."""
    return any(name.endswith("/manifests/kube-apiserver.yaml") for name in _file_names(manifest))


def machine_config_host(file_name: str) -> str:
    """Return the node of a stored Talos machine configuration, or an empty string for any other file."""
    host = file_name.partition("/")[0]
    return host if file_name == f"{host}{MACHINE_CONFIG_PATH}" else ""


def machine_config_hosts(manifest: Manifest) -> tuple[str, ...]:
    return tuple(filter(None, map(machine_config_host, _file_names(manifest))))


def missing_identity_files(manifest: Manifest) -> list[str]:
    """Return the required identity files that are missing from the snapshot."""
    names = _file_names(manifest)
    missing = [file for file in IDENTITY_FILES if not _is_stored(file, names)]
    if has_etcd_service(manifest) and _is_stored(_KUBESPRAY_ETCD_CA_KEY, names):
        return [file for file in missing if not file.startswith("etcd/")]
    return missing


def _is_stored(file: str, names: Sequence[str]) -> bool:
    """The certificates directory can be anywhere. etcd's `ca.crt` must not count as the `ca.crt` of Kubernetes."""
    return any(name.endswith(f"/{file}") and not name.endswith(f"/etcd/{file}") for name in names)


def has_etcd_service(manifest: Manifest) -> bool:
    """Return whether the files come from Kubernetes nodes on which etcd runs as a systemd service."""
    names = {name.rpartition("/")[2] for name in _file_names(manifest)}
    return {"etcd.service", "sa.key"} <= names and "etcd.yaml" not in names


def _file_names(manifest: Manifest) -> list[str]:
    if manifest.control_plane_files is None:
        return []
    return [entry.name for entry in manifest.control_plane_files.files]
