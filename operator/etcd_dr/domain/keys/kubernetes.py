"""Detects data that a Kubernetes API server has stored in etcd.

Detection is based on values. Key names are not sufficient, because an API server can use any prefix, and service
registries also store their keys under `/registry/`.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import dataclass

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.object_keys import MARKER_SUFFIXES, detect_cluster_prefixes, events_folder, is_built_in_group
from etcd_dr.domain.objects.compression import COMPRESSED_PREFIX

_BINARY_PREFIXES = (b"k8s\0", b"k8s:enc:", COMPRESSED_PREFIX)
_SELF_DESCRIBED_CBOR = b"\xd9\xd9\xf7"


@dataclass(frozen=True, slots=True)
class KubernetesContent:
    """The Kubernetes data in a set of keys."""

    example_key: bytes | None
    """The key of one Kubernetes object, or None if there are no such objects."""
    cluster_prefixes: frozenset[bytes]
    """The prefixes that contain the `default` and `kube-system` namespaces. Each prefix ends with a slash."""


def find_kubernetes_content(versions: Iterable[KeyVersion]) -> KubernetesContent:
    example_key = None
    namespace_keys = []
    for version in versions:
        if example_key is None and _is_kubernetes_object(version):
            example_key = version.key
        if version.key.endswith(MARKER_SUFFIXES) and _may_be_namespace(version):
            namespace_keys.append(version.key)
    prefixes = frozenset(f"{prefix}/".encode() for prefix in detect_cluster_prefixes(namespace_keys))
    return KubernetesContent(example_key, prefixes)


def infer_cluster_prefix(object_key: bytes) -> bytes | None:
    """Return the part of a key that precedes the resource or API group name, or None if there is no such name."""
    folder = events_folder(object_key)
    return None if folder is None else folder.removesuffix(b"events/")


def _is_kubernetes_object(version: KeyVersion) -> bool:
    value = version.value or b""
    if value.startswith(_SELF_DESCRIBED_CBOR):
        return b"apiVersion" in value and b"creationTimestamp" in value
    return value.startswith(_BINARY_PREFIXES) or _json_api_group(version.key, value) is not None


def _may_be_namespace(version: KeyVersion) -> bool:
    """Exclude plain data, and custom resources whose plural name is also `namespaces`."""
    value = version.value or b""
    return value.startswith(_BINARY_PREFIXES) or _json_api_group(version.key, value) == ""


def _json_api_group(key: bytes, value: bytes) -> str | None:
    """Return the API group of an object that an API server stored as JSON, or None for any other value."""
    if not value.startswith(b"{") or b'"apiVersion"' not in value or b'"uid"' not in value:
        return None
    try:
        document = json.loads(value)
    except (ValueError, RecursionError):
        return None
    path = key.decode(errors="replace")
    match document:
        case {"apiVersion": str(api_version), "kind": str(), "metadata": {"name": str(name), "uid": str()} as metadata}:
            group = api_version.rpartition("/")[0]
            # An API server sets the generation of every custom resource. This distinguishes them from the similar
            # documents that programs such as Calico write directly to etcd.
            is_custom_resource = f"/{group}/" in path and "generation" in metadata
            if path.endswith(f"/{name}") and (is_built_in_group(group) or is_custom_resource):
                return group
    return None
