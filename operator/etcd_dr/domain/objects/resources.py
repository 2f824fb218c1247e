"""Which collections an API server has, where a stored object belongs in them, and what it looks like there.

- The version that an object is stored in may not be served any more. Another one of the same group then takes the same
  bytes, because Kubernetes keeps the numbers of protobuf fields. What differs all the same is translated here
  (`as_served`).
- Some kinds have moved to another group since they were stored.
- Definitions of custom resources are stored as `apiextensions.k8s.io/v1beta1` by every release up to 1.37, and no
  server since 1.22 takes that. What v1 moved into each version of a definition is moved here.
- An empty selector of a PodDisruptionBudget chose no pod before v1, and chooses all since; without one it chooses none.
- An Ingress of before v1 names its backends in other fields (networking/v1beta1 and v1, types.go).
- Claims of devices, and what nodes offer, have their fields elsewhere since resource/v1beta2.
- What has another shape, and is rare, is refused with its version, instead of being sent half understood. Which
  versions have one was found by comparing the generated.proto files of all versions of all groups, in the releases 1.17
  to 1.37.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import quote

from etcd_dr.domain.object_keys import is_own_group
from etcd_dr.domain.objects.stored import SPEC, Body, Step, StoredObject
from etcd_dr.domain.protobuf import Malformed, encoded_field, fields, rewritten

_MOVED = {
    "extensions": {
        **dict.fromkeys(("DaemonSet", "Deployment", "ReplicaSet"), "apps"),
        **dict.fromkeys(("Ingress", "NetworkPolicy"), "networking.k8s.io"),
    }
}
_TAKEN_IN = {"CustomResourceDefinition": "v1"}
"""Stored in a version that refuses what v1 allows, even where both are served (1.16 to 1.21)."""
_PER_VERSION = ("subresources", "additionalPrinterColumns")
_STRANGE = frozenset(
    (
        *(("autoscaling", version) for version in ("v1", "v2beta1")),
        ("coordination.k8s.io", "v1alpha1"),
        *(("discovery.k8s.io", version) for version in ("v1alpha1", "v1beta1")),
        ("node.k8s.io", "v1alpha1"),
        ("rbac.authorization.k8s.io", "v1alpha1"),
        *(("resource.k8s.io", version) for version in ("v1alpha1", "v1alpha2", "v1alpha3", "v1beta1")),
        ("storagemigration.k8s.io", "v1alpha1"),
    )
)
"""Versions whose fields have other numbers or types than in every other version of their group."""
_STRANGE_KINDS = frozenset(
    (
        *(("certificates.k8s.io", version, "PodCertificateRequest") for version in ("v1alpha1", "v1beta1")),
        *(("scheduling.k8s.io", f"v1alpha{number}", kind) for number in (1, 2) for kind in ("Workload", "PodGroup")),
    )
)
"""Likewise, where the version's other kinds are as they always were."""
# IngressSpec: 1 backend, 3 rules; IngressRule: 2 its value; IngressRuleValue: 1 http; HTTPIngressRuleValue: 1 paths;
# HTTPIngressPath: 2 backend.
_BACKENDS = ((SPEC.number, 1), (SPEC.number, 3, 2, 1, 1, 2))
_DEVICES_MOVED = {("resource.k8s.io", "v1beta1", version) for version in ("v1beta2", "v1")}
# ResourceClaimSpec: 1 devices; DeviceClaim: 1 requests. A template has the claim in its own spec (2).
_REQUESTS = {"ResourceClaim": (SPEC.number, 1, 1), "ResourceClaimTemplate": (SPEC.number, 2, 1, 1)}
_SLICE_NODE = 3
_SLICE_ALL_NODES = 5
_SLICE_DEVICES = 6
# By their numbers in v1beta1 (resource/v1beta1 and v1, generated.proto).
_EXACTLY = {2: 1, 3: 2, 4: 3, 5: 4, 6: 5, 8: 6, 9: 7, 10: 8}
_FIRST_AVAILABLE = {**{number: number for number in range(1, 6)}, 7: 6, 8: 7, 9: 8}
_DEVICE = {**{number: number + 1 for number in range(1, 13)}, 14: 14}


@dataclass(frozen=True, slots=True)
class Resource:
    """One collection of the API in one version."""

    group: str
    version: str
    kind: str
    plural: str
    is_namespaced: bool
    verbs: frozenset[str] = frozenset()
    has_status: bool = False

    @property
    def api_version(self) -> str:
        return f"{self.group}/{self.version}" if self.group else self.version

    @property
    def label(self) -> str:
        """What kubectl takes for it without doubt, such as `deployments.apps`."""
        return f"{self.plural}.{self.group}" if self.group else self.plural

    def holding(self, content: Any) -> StoredObject:
        """Return an object of this collection, of which this is the body: a document of the API, or a message."""
        return StoredObject(self.api_version, self.kind, self.plural, Body(content))

    def path(self, namespace: str = "", name: str = "") -> str:
        """Return the path of the collection, or of one object in it."""
        begin = f"/apis/{self.group}/{self.version}" if self.group else f"/api/{self.version}"
        # Roles may have a question mark in their names.
        place = f"/namespaces/{quote(namespace, safe='')}" if self.is_namespaced and namespace else ""
        return f"{begin}{place}/{self.plural}" + (f"/{quote(name, safe='')}" if name else "")


@dataclass(frozen=True, slots=True)
class Resources:
    """All collections of a server; of each group the preferred version first."""

    all: tuple[Resource, ...]
    _by_kind: dict[tuple[str, str], list[Resource]] = field(default_factory=dict, repr=False, compare=False)

    def __post_init__(self) -> None:
        for resource in self.all:
            self._by_kind.setdefault((resource.group, resource.kind), []).append(resource)

    def of_kind(self, group: str, kind: str, *, version: str = "") -> Resource | None:
        """Return the collection of a kind, in this version where it is served; None: there is none."""
        group = _MOVED.get(group, {}).get(kind, group)
        served = self._by_kind.get((group, kind), [])
        return next((each for each in served if each.version == version), served[0] if served else None)

    def of(self, found: StoredObject) -> Resource | None:
        """Return where a stored object belongs."""
        if found.encrypted:  # its kind is a guess by its key, which names no group of Kubernetes' own
            named = (each for each in self.all if each.plural == found.resource)
            return next(
                (each for each in named if each.group == found.group or (not found.group and is_own_group(each.group))),
                None,
            )
        version = _TAKEN_IN.get(found.own_kind) or found.api_version.rpartition("/")[2]
        return self.of_kind(found.group, found.kind, version=version)

    def listable(self) -> Iterable[Resource]:
        """Yield one version of each namespaced collection that can be listed and written, under its newest name."""
        for (group, kind), served in self._by_kind.items():
            if kind in _MOVED.get(group, {}) and self.of_kind(group, kind) is not None:
                continue
            if served[0].is_namespaced and {"list", "create"} <= served[0].verbs:
                yield served[0]


def as_served(found: StoredObject, resource: Resource) -> StoredObject | None:
    """Return the object in the version of a collection; None: it cannot be translated."""
    version = found.api_version.rpartition("/")[2]
    if found.own_kind == "CustomResourceDefinition" and found.body.is_json:
        return found.with_body(Body(definition_v1(found.body.content))) if resource.version == "v1" else found
    if version == resource.version:
        return found
    have_moved = (found.group, version, resource.version) in _DEVICES_MOVED
    names = [(found.group, each) for each in (version, resource.version)]
    if not have_moved and any(name in _STRANGE or (*name, found.kind) in _STRANGE_KINDS for name in names):
        return None
    if found.body.is_json:
        return found
    body = found.body
    if have_moved:
        body = _devices_v1(found.own_kind, body)
    elif resource.version == "v1" and found.own_kind == "Ingress":
        for path in _BACKENDS:
            body = Body(
                rewritten(body.content, path, lambda said: _backend_v1(said) if isinstance(said, bytes) else said)
            )
    elif (resource.version, found.own_kind, version) == ("v1", "PodDisruptionBudget", "v1beta1"):
        body = body.without(SPEC, Step(2, "selector"), which=lambda said: not said.content)
    return found.with_body(body)


def definition_v1(document: dict[str, Any]) -> dict[str, Any]:
    """Return a definition of custom resources in v1."""
    if document.get("apiVersion") == "apiextensions.k8s.io/v1":
        return document
    spec = dict(document.get("spec") or {})
    schema = spec.pop("validation", None)
    shared = {name: spec.pop(name) for name in _PER_VERSION if name in spec}
    keeps_unknown = spec.pop("preserveUnknownFields", True)
    single = spec.pop("version", None)
    versions = spec.get("versions") or [{"name": single, "served": True, "storage": True}]
    spec["versions"] = [_version_v1(each, schema, shared, keeps_unknown=keeps_unknown) for each in versions]
    spec["preserveUnknownFields"] = False
    if "conversion" in spec:
        spec["conversion"] = _conversion_v1(spec["conversion"])
    return {**document, "apiVersion": "apiextensions.k8s.io/v1", "spec": spec}


def _version_v1(said: dict[str, Any], schema: Any, shared: dict[str, Any], *, keeps_unknown: bool) -> dict[str, Any]:
    version = {**shared, **{name: value for name, value in said.items() if value is not None}}
    own = version.get("schema") or schema or {}
    root = dict(own.get("openAPIV3Schema") or {})
    if not root or keeps_unknown:
        root = {"type": "object", **root, "x-kubernetes-preserve-unknown-fields": True}
    version["schema"] = {"openAPIV3Schema": root}
    columns = version.get("additionalPrinterColumns")
    if columns:
        version["additionalPrinterColumns"] = [
            {("jsonPath" if name == "JSONPath" else name): value for name, value in column.items()}
            for column in columns
        ]
    return version


def _conversion_v1(said: dict[str, Any]) -> dict[str, Any]:
    conversion = dict(said)
    client = conversion.pop("webhookClientConfig", None)
    reviews = conversion.pop("conversionReviewVersions", None)
    if client is not None:
        conversion["webhook"] = {"clientConfig": client, "conversionReviewVersions": reviews or ["v1", "v1beta1"]}
    return conversion


def _backend_v1(raw: bytes) -> bytes:
    """Return `service: {name, port}` for `serviceName` (1) and `servicePort` (2); `resource` (3) stays."""
    said = dict(fields(raw))
    name = said.get(1)
    port = said.get(2)
    resource = said.get(3)
    kept = encoded_field(3, resource) if resource is not None else b""
    if not isinstance(name, bytes) or not name:
        return kept or raw
    # IntOrString: 1 type (1 is text), 2 number, 3 text. ServiceBackendPort: 1 name, 2 number.
    chosen = dict(fields(port)) if isinstance(port, bytes) else {}
    is_text = chosen.get(1) == 1
    written = encoded_field(1, chosen.get(3, b"")) if is_text else encoded_field(2, chosen.get(2, 0))
    return encoded_field(4, encoded_field(1, name) + encoded_field(2, written)) + kept


def _devices_v1(kind: str, body: Body) -> Body:
    """Return a claim with what it asks for in `exactly`, and a slice whose devices say themselves what was in `basic`."""
    if kind in _REQUESTS:
        return Body(rewritten(body.content, _REQUESTS[kind], lambda said: _request_v1(_message(said))))
    if kind != "ResourceSlice":
        return body
    # Both were always written, and mean something since only one place may be named.
    for number in (_SLICE_NODE, _SLICE_ALL_NODES):
        body = Body(rewritten(body.content, (SPEC.number, number), lambda said: said or None))
    return Body(rewritten(body.content, (SPEC.number, _SLICE_DEVICES), lambda said: _device_v1(_message(said))))


def _request_v1(raw: bytes) -> bytes:
    said = list(fields(raw))
    name = b"".join(encoded_field(1, value) for number, value in said if number == 1)
    choices = [
        encoded_field(3, _renumbered(_message(value), _FIRST_AVAILABLE)) for number, value in said if number == 7
    ]
    return name + (b"".join(choices) or encoded_field(2, _renumbered(raw, _EXACTLY)))


def _device_v1(raw: bytes) -> bytes:
    return b"".join(
        encoded_field(1, value) if number == 1 else _renumbered(_message(value), _DEVICE)
        for number, value in fields(raw)
    )


def _message(value: int | bytes) -> bytes:
    if isinstance(value, int):
        raise Malformed("expected a protobuf message, but found a number")
    return value


def _renumbered(raw: bytes, numbers: Mapping[int, int]) -> bytes:
    """Return the fields of a message under other numbers; those without one are left out."""
    return b"".join(encoded_field(numbers[number], value) for number, value in fields(raw) if number in numbers)
