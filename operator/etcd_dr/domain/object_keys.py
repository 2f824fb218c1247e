"""Parses the etcd keys of Kubernetes objects and detects cluster prefixes.

An API server can use any prefix (`--etcd-prefix`), and several clusters can share one etcd. A prefix is detected from
the keys of the `default` and `kube-system` namespaces, which exist in every cluster. OpenShift has a second API server,
which stores its objects under `/openshift.io`.

A key contains the plural resource name. For custom resources and their definitions, it also contains the API group.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass
from typing import NamedTuple

_NON_OBJECT_FOLDERS = ("masterleases", "peerserverleases", "ranges")
_RESOURCE_ALIASES = {
    ("services", "specs"): ("services",),
    ("services", "endpoints"): ("endpoints",),
    ("minions",): ("nodes",),
    ("ingress",): ("ingresses",),
    ("controllers",): ("replicationcontrollers",),
    ("podsecuritypolicy",): ("podsecuritypolicies",),
}
DEFAULT_ETCD_PREFIX = "/registry"
_OPENSHIFT_PREFIXES = ("/kubernetes.io", "/openshift.io")
_ROOTS = tuple(prefix.strip("/") for prefix in (DEFAULT_ETCD_PREFIX, *_OPENSHIFT_PREFIXES))
KUBE_SYSTEM_SUFFIX = b"/namespaces/kube-system"
MARKER_SUFFIXES = (KUBE_SYSTEM_SUFFIX, b"/namespaces/default")
_MAX_PREFIX_SEGMENTS = 5
"""The maximum number of segments in a detected prefix, including the empty segment before the first slash."""
_COLLECTIONS = frozenset(
    b"""certificatesigningrequests clusterrolebindings clusterroles configmaps controllerrevisions controllers cronjobs
    csidrivers csinodes csistoragecapacities daemonsets deployments endpointslices events flowschemas
    horizontalpodautoscalers ingress ingressclasses ipaddresses jobs leases limitranges masterleases minions
    mutatingwebhookconfigurations namespaces networkpolicies persistentvolumeclaims persistentvolumes
    poddisruptionbudgets pods podsecuritypolicy podtemplates priorityclasses prioritylevelconfigurations ranges
    replicasets resourcequotas rolebindings roles runtimeclasses secrets serviceaccounts servicecidrs services
    statefulsets storageclasses validatingadmissionpolicies validatingadmissionpolicybindings
    validatingwebhookconfigurations volumeattachments""".split()
)
"""The key segments that commonly follow a cluster prefix.

The set does not have to be complete. An unlisted segment only causes extra lookups during prefix detection.
"""
STANDARD_PREFIXES = frozenset(f"/{root}".encode() for root in _ROOTS)
BUILT_IN_FOLDERS = frozenset(
    b"%s/%s/" % (prefix, collection)
    for prefix in STANDARD_PREFIXES
    for collection in (
        *(_COLLECTIONS - {b"services"}),
        b"services/specs",
        b"services/endpoints",
        b"apiregistration.k8s.io/apiservices",
        b"apiextensions.k8s.io/customresourcedefinitions",
    )
)
"""The key prefixes of built-in Kubernetes resources. They contain no user-chosen names."""
_BUILT_IN_GROUPS = frozenset(
    (
        "",
        "apps",
        "autoscaling",
        "batch",
        "extensions",
        "policy",
        "admissionregistration.k8s.io",
        "apiextensions.k8s.io",
        "apiregistration.k8s.io",
        "certificates.k8s.io",
        "coordination.k8s.io",
        "discovery.k8s.io",
        "events.k8s.io",
        "flowcontrol.apiserver.k8s.io",
        "internal.apiserver.k8s.io",
        "lifecycle.k8s.io",
        "networking.k8s.io",
        "node.k8s.io",
        "rbac.authorization.k8s.io",
        "resource.k8s.io",
        "scheduling.k8s.io",
        "storage.k8s.io",
        "storagemigration.k8s.io",
    )
)


def is_built_in_group(group: str) -> bool:
    """Return whether an API group is built into Kubernetes.

    The `k8s.io` suffix is not sufficient, because CRDs also use it, as in `gateway.networking.k8s.io`.
    """
    return group in _BUILT_IN_GROUPS


class ParsedObjectKey(NamedTuple):
    """The etcd key of a Kubernetes object, split into resource, API group and the remaining path segments."""

    resource: str
    group: str
    rest: tuple[str, ...]

    @property
    def built_in_resource(self) -> str:
        """The name of a built-in resource type, or an empty string if the key belongs to a custom resource.

        Custom resources are excluded because they can have the same name as a built-in resource type.
        """
        return self.resource if is_built_in_group(self.group) else ""


@dataclass(frozen=True, slots=True)
class ClusterKeys:
    """The part of the etcd keyspace that belongs to one Kubernetes cluster.

    If `prefix` is None, the prefix is inferred from each key. Keys under `nested_prefixes` belong to other clusters and
    are excluded.
    """

    prefix: str | None = None
    nested_prefixes: tuple[str, ...] = ()

    @property
    def prefixes(self) -> tuple[str, ...]:
        """The known prefixes of the cluster's API servers."""
        if self.prefix is None:
            return ()
        return _OPENSHIFT_PREFIXES if self.prefix in _OPENSHIFT_PREFIXES else (self.prefix,)

    def parse_key(self, key: bytes) -> ParsedObjectKey | None:
        text = key.decode(errors="replace")
        if self.prefix is None:
            segments = text.strip("/").split("/")
            return _parse_segments(segments[_count_prefix_segments(segments) :])
        for prefix in self.prefixes:
            if text.startswith(f"{prefix}/") and not any(
                text.startswith(f"{other}/") for other in self.nested_prefixes
            ):
                return _parse_segments(text[len(prefix) + 1 :].split("/"))
        return None


ANY_PREFIX = ClusterKeys()


def _count_prefix_segments(segments: list[str]) -> int:
    if segments[0] in _ROOTS:
        return 1
    # Skip the last two segments, because a namespace or an object can also be named `registry`.
    return next((index for index, segment in enumerate(segments[:-2]) if segment in _ROOTS), 0) + 1


def guess_prefix(key: bytes) -> str:
    """Guess the cluster prefix of a key. Both OpenShift prefixes are reported as `/kubernetes.io`."""
    segments = key.decode(errors="replace").strip("/").split("/")
    prefix = f"/{'/'.join(segments[: _count_prefix_segments(segments)])}"
    return _OPENSHIFT_PREFIXES[0] if prefix in _OPENSHIFT_PREFIXES else prefix


def _parse_segments(segments: list[str]) -> ParsedObjectKey | None:
    if len(segments) < 2 or segments[0] in _NON_OBJECT_FOLDERS:
        return None
    stored_name = (segments[0],) if (segments[0],) in _RESOURCE_ALIASES else (segments[0], segments[1])
    if stored_name in _RESOURCE_ALIASES:
        segments = [*_RESOURCE_ALIASES[stored_name], *segments[len(stored_name) :]]
    group = ""
    if "." in segments[0] and len(segments) > 2:
        group, *segments = segments
    return ParsedObjectKey(segments[0], group, tuple(segments[1:])) if segments[0] and len(segments) > 1 else None


def kind_and_namespace(folder: str) -> tuple[str | None, str | None]:
    """Return the kind and namespace of the objects under a key path such as `/pods/shop/`.

    `folder` is relative to the cluster prefix. The kind is in the form that kubectl accepts. The kind or namespace is
    None if it cannot be determined from the path.
    """
    segments = folder.split("/")[1:]  # The last segment is empty and takes the place of an object name.
    # The folder of an API group contains several kinds, and `services` contains both Services and Endpoints.
    has_several_kinds = segments[1:] == [""] and (segments[0] == "services" or "." in segments[0])
    parsed = None if has_several_kinds else _parse_segments(segments)
    if parsed is None or len(parsed.rest) > 2:
        return None, None
    return parsed.built_in_resource or f"{parsed.resource}.{parsed.group}", parsed.rest[0] or None


def is_standard_object_key(key: bytes) -> bool:
    return key.startswith(tuple(f"/{root}/".encode() for root in _ROOTS)) and ANY_PREFIX.parse_key(key) is not None


def events_folder(key: bytes) -> bytes | None:
    segments = key.split(b"/")
    for index, segment in enumerate(segments[1:-1][:_MAX_PREFIX_SEGMENTS], 1):
        if segment in _COLLECTIONS or (index > 1 and b"." in segment):
            return b"/".join([*segments[:index], b"events", b""])
    return None


def is_event(key: bytes) -> bool:
    folder = events_folder(key)
    return folder is not None and key.startswith(folder)


def normalize_etcd_prefix(prefix: str) -> str:
    """Normalize an `--etcd-prefix` value to the form used in keys.

    kube-apiserver accepts the value with or without surrounding slashes, and also accepts an empty value.
    """
    return f"/{prefix.strip('/')}".rstrip("/")


def marker_keys_for(prefix: bytes) -> tuple[bytes, ...]:
    return tuple(prefix + suffix for suffix in MARKER_SUFFIXES)


def detect_cluster_prefixes(live_keys: Iterable[bytes]) -> tuple[str, ...]:
    """Return the sorted key prefixes of the Kubernetes clusters that are found in `live_keys`.

    A prefix belongs to a cluster if both the `default` and `kube-system` namespaces are stored under it. A custom
    resource type named `namespaces` can have similar keys, so callers must first exclude those keys by checking their
    values (see `domain/objects/stored.py`).
    """
    prefixes_by_suffix: dict[bytes, set[bytes]] = {suffix: set() for suffix in MARKER_SUFFIXES}
    for key in live_keys:
        if key.endswith(MARKER_SUFFIXES):
            suffix = next(suffix for suffix in MARKER_SUFFIXES if key.endswith(suffix))
            prefixes_by_suffix[suffix].add(key.removesuffix(suffix))
    return tuple(sorted(prefix.decode(errors="replace") for prefix in set.intersection(*prefixes_by_suffix.values())))


def possible_prefixes(key: bytes, known_prefixes: Collection[bytes]) -> Iterator[bytes]:
    """Yield the candidate Kubernetes cluster prefixes for a key, shortest first.

    Prefixes can be nested, as in `/k8s` and `/k8s/eu/prod`, so the search continues after a match in `known_prefixes`
    until it reaches a resource or API group name. The caller may add to `known_prefixes` during iteration.
    """
    segments = key.split(b"/")
    is_nested = False
    for index in range(1, min(len(segments) - 1, _MAX_PREFIX_SEGMENTS) + 1):
        prefix = b"/".join(segments[:index])
        yield prefix
        if is_nested and (segments[index - 1] in _COLLECTIONS or b"." in segments[index - 1]):
            return
        is_nested |= prefix in known_prefixes


def partition_keyspace(prefixes: Iterable[str]) -> tuple[ClusterKeys, ...]:
    all_prefixes = tuple(prefixes)
    return tuple(
        ClusterKeys(prefix, tuple(other for other in all_prefixes if other.startswith(f"{prefix}/")))
        for prefix in all_prefixes
    )
