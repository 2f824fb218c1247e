"""Selects objects by namespace, kind, name and label, following kubectl's conventions."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace

from etcd_dr.domain.object_keys import ParsedObjectKey, is_built_in_group
from etcd_dr.domain.objects.stored import StoredObject

_SHORT_NAMES = {
    "cm": "configmaps",
    "cj": "cronjobs",
    "crd": "customresourcedefinitions",
    "crds": "customresourcedefinitions",
    "csr": "certificatesigningrequests",
    "deploy": "deployments",
    "ds": "daemonsets",
    "ep": "endpoints",
    "ev": "events",
    "hpa": "horizontalpodautoscalers",
    "ing": "ingresses",
    "limits": "limitranges",
    "netpol": "networkpolicies",
    "no": "nodes",
    "ns": "namespaces",
    "pc": "priorityclasses",
    "pdb": "poddisruptionbudgets",
    "po": "pods",
    "psp": "podsecuritypolicies",
    "pv": "persistentvolumes",
    "pvc": "persistentvolumeclaims",
    "quota": "resourcequotas",
    "rc": "replicationcontrollers",
    "rs": "replicasets",
    "sa": "serviceaccounts",
    "sc": "storageclasses",
    "sts": "statefulsets",
    "svc": "services",
}
_BUILTIN_RESOURCES = frozenset(
    [
        "configmaps",
        "cronjobs",
        "daemonsets",
        "deployments",
        "endpoints",
        "events",
        "ingresses",
        "jobs",
        "leases",
        "namespaces",
        "networkpolicies",
        "nodes",
        "persistentvolumeclaims",
        "persistentvolumes",
        "pods",
        "replicasets",
        "rolebindings",
        "roles",
        "secrets",
        "serviceaccounts",
        "services",
        "statefulsets",
    ]
)
"""Resource names that refer to a built-in type unless an API group is specified.

As in kubectl, `service` does not match a Knative Service.
"""
_CRD_RESOURCE = "customresourcedefinitions"
_VERSION = re.compile(r"^v\d+((alpha|beta)\d+)?(\.|$)")


@dataclass(frozen=True, slots=True)
class ObjectSelector:
    """Criteria for selecting objects. An empty field matches everything.

    `kinds` accepts kubectl resource type names, and `names` contains (kind, name) pairs.
    """

    namespaces: tuple[str, ...] = ()
    kinds: tuple[str, ...] = ()
    names: tuple[tuple[str, str], ...] = ()
    labels: tuple[tuple[str, str], ...] = ()
    excludes_contents: bool = False
    """Whether naming a namespace or CRD selects only that object, and not the objects that belong to it."""

    @property
    def matches_all(self) -> bool:
        return self == ObjectSelector()

    def without_contents(self) -> ObjectSelector:
        return replace(self, excludes_contents=True)

    @property
    def key_substrings(self) -> tuple[bytes, ...]:
        """Non-empty substrings for filtering etcd keys before their values are decoded.

        An object can match only if its key contains at least one of them.
        """
        if not self.names:
            return tuple(namespace.encode() for namespace in self.namespaces) or (b"/",)
        names = [name for _, name in self.names]
        # A CRD is named PLURAL.GROUP, but the keys of its custom resources contain GROUP/PLURAL.
        groups = [name.partition(".")[2] for name in names]
        return tuple(substring.encode() for substring in (*names, *groups) if substring)

    def may_match_key(self, key: bytes) -> bool:
        if self.names:
            return any(substring in key for substring in self.key_substrings)
        return not self.namespaces or any(namespace.encode() in key for namespace in self.namespaces)

    def may_match_parsed_key(self, parsed_key: ParsedObjectKey) -> bool:
        """Return whether an object could match the selector, based only on its etcd key.

        This is useful if the value is unavailable, for example because the object was deleted. Label criteria are
        ignored.
        """
        namespace = parsed_key.rest[0] if len(parsed_key.rest) > 1 else ""
        object_name = parsed_key.rest[-1]
        crd_name = f"{parsed_key.resource}.{parsed_key.group}"
        is_namespace = parsed_key.built_in_resource == "namespaces"
        return self._matches_identity(
            namespace,
            object_name,
            crd_name,
            lambda kind_name: _key_matches_kind(kind_name, parsed_key),
            is_namespace=is_namespace,
        )

    def matches(self, obj: StoredObject) -> bool:
        """Return whether the object matches the selector.

        A cluster-scoped object that is selected by name does not have to match the namespace filter.
        """
        crd_name = f"{obj.resource}.{obj.group}"
        is_namespace = obj.builtin_kind == "Namespace"
        return self._matches_identity(
            obj.namespace,
            obj.name,
            crd_name,
            lambda kind_name: matches_kind(kind_name, obj),
            is_namespace=is_namespace,
        ) and all(obj.labels.get(name) == value for name, value in self.labels)

    def _matches_identity(
        self, namespace: str, object_name: str, crd_name: str, is_kind: Callable[[str], bool], *, is_namespace: bool
    ) -> bool:
        if self.namespaces and namespace not in self.namespaces:
            is_selected_namespace = is_namespace and object_name in self.namespaces
            if namespace or not (self.names or is_selected_namespace):
                return False
        if self.kinds and not any(map(is_kind, self.kinds)):
            return False
        parents = {} if self.excludes_contents else {"namespaces": namespace, _CRD_RESOURCE: crd_name}
        return not self.names or any(
            (name == object_name and is_kind(kind_name)) or (name and name == parents.get(_parent_resource(kind_name)))
            for kind_name, name in self.names
        )


def _parent_resource(kind_name: str) -> str:
    unqualified = kind_name.lower().partition(".")[
        0
    ]  # kubectl prints customresourcedefinition.apiextensions.k8s.io/NAME
    resource = _SHORT_NAMES.get(unqualified, unqualified)
    return f"{resource}s" if resource in ("namespace", "customresourcedefinition") else resource


def matches_kind(kind_name: str, obj: StoredObject) -> bool:
    """Return whether a name such as `deploy`, `Deployment` or `deployments.v1.apps` refers to the object's kind."""
    name, _, group = kind_name.lower().partition(".")
    if group and obj.group not in _candidate_groups(group):
        return False
    if not group and not obj.builtin_kind and obj.resource in _BUILTIN_RESOURCES:
        return False
    name = _SHORT_NAMES.get(name, name)
    return name in (obj.resource, obj.kind.lower(), f"{obj.kind.lower()}s")


def _key_matches_kind(kind_name: str, parsed_key: ParsedObjectKey) -> bool:
    group = kind_name.lower().partition(".")[2]
    if (
        group
        and parsed_key.group not in _candidate_groups(group)
        and (parsed_key.group or not any(map(is_built_in_group, _candidate_groups(group))))
    ):
        return False
    if not group and not parsed_key.built_in_resource and parsed_key.resource in _BUILTIN_RESOURCES:
        return False
    return parsed_key.resource in _candidate_resources(kind_name)


def _candidate_groups(suffix: str) -> tuple[str, str]:
    return suffix, _VERSION.sub("", suffix, count=1)


def kind_display_names(kinds: Iterable[tuple[str, str]]) -> dict[tuple[str, str], str]:
    unique_kinds = set(kinds)
    group_counts = Counter(kind for kind, _ in unique_kinds)
    names = {}
    for kind, group in unique_kinds:
        is_ambiguous = group_counts[kind] > 1 or not _BUILTIN_RESOURCES.isdisjoint(_plurals(kind.lower()))
        names[kind, group] = f"{kind}.{group}" if is_ambiguous and not is_built_in_group(group) else kind
    return names


def _candidate_resources(kind_name: str) -> tuple[str, ...]:
    unqualified = kind_name.lower().partition(".")[0]
    return _plurals(_SHORT_NAMES.get(unqualified, unqualified))


def _plurals(kind_name: str) -> tuple[str, ...]:
    return kind_name, f"{kind_name}s", f"{kind_name}es", f"{kind_name[:-1]}ies"


def parse_names(arguments: Sequence[str]) -> tuple[tuple[str, str], ...]:
    """Parse KIND/NAME arguments into pairs. Raises ValueError with the first invalid argument as its message."""
    pairs = []
    for argument in arguments:
        kind, separator, name = argument.partition("/")
        if not separator or not kind or not name:
            raise ValueError(argument)
        pairs.append((kind, name))
    return tuple(pairs)
