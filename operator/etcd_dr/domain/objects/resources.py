"""Maps stored objects to an API server's resources and converts between API versions.

An object's storage version may no longer be served. Another version of the same group usually accepts the same bytes,
because Kubernetes keeps protobuf field numbers stable. This module handles the exceptions:

- Some kinds have moved to another API group.
- CRDs are stored as `apiextensions.k8s.io/v1beta1` in every release up to 1.38, but that version was removed from the
  API in 1.22. In v1, several fields moved into `spec.versions`.
- An empty PodDisruptionBudget selector matches no pods before v1, but all pods in v1. An absent selector matches none.
- Ingress backends use different fields in v1 (networking/v1beta1 and v1, types.go).
- The fields of ResourceClaims and ResourceSlices moved in resource/v1beta2.

Other incompatible versions are rare and are not converted. They were identified by comparing the generated.proto files
of all API groups in Kubernetes 1.17 through 1.37.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import quote

from etcd_dr.domain.object_keys import is_built_in_group
from etcd_dr.domain.objects.body import ObjectBody, ObjectField
from etcd_dr.domain.objects.stored import SPEC, StoredObject
from etcd_dr.domain.protobuf import MalformedProtobuf, encode_field, iter_fields, rewrite_fields

_MOVED_KINDS = {
    "extensions": {
        **dict.fromkeys(("DaemonSet", "Deployment", "ReplicaSet"), "apps"),
        **dict.fromkeys(("Ingress", "NetworkPolicy"), "networking.k8s.io"),
    }
}
_PREFERRED_VERSIONS = {"CustomResourceDefinition": "v1"}
"""The API version to use for a kind instead of the version in which it is stored.

CRDs are stored as v1beta1. Kubernetes 1.16 to 1.21 still serve that version, but its validation rejects some CRDs that
are valid in v1.
"""
_PER_VERSION_FIELDS = ("subresources", "additionalPrinterColumns")
_INCOMPATIBLE_VERSIONS = frozenset(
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
"""API versions whose protobuf field numbers or types differ from all other versions of their group."""
_INCOMPATIBLE_KINDS = frozenset(
    (
        *(("certificates.k8s.io", version, "PodCertificateRequest") for version in ("v1alpha1", "v1beta1")),
        *(("scheduling.k8s.io", f"v1alpha{number}", kind) for number in (1, 2) for kind in ("Workload", "PodGroup")),
    )
)
"""Individual kinds with an incompatible protobuf layout in an otherwise compatible API version."""
# Protobuf paths to the Ingress backends: `spec.backend` and `spec.rules.ingressRuleValue.http.paths.backend`.
_BACKEND_PATHS = ((SPEC.number, 1), (SPEC.number, 3, 2, 1, 1, 2))
_DEVICE_CONVERSIONS = {("resource.k8s.io", "v1beta1", version) for version in ("v1beta2", "v1")}
# Protobuf paths to the device requests: `spec.devices.requests`, or `spec.spec.devices.requests` in a template.
_REQUEST_PATHS = {"ResourceClaim": (SPEC.number, 1, 1), "ResourceClaimTemplate": (SPEC.number, 2, 1, 1)}
_SLICE_NODE = 3
_SLICE_ALL_NODES = 5
_SLICE_DEVICES = 6
# These tables map v1beta1 field numbers to v1 field numbers (resource/v1beta1 and v1, generated.proto).
_EXACTLY = {2: 1, 3: 2, 4: 3, 5: 4, 6: 5, 8: 6, 9: 7, 10: 8}
_FIRST_AVAILABLE = {**{number: number for number in range(1, 6)}, 7: 6, 8: 7, 9: 8}
_DEVICE = {**{number: number + 1 for number in range(1, 13)}, 14: 14}


@dataclass(frozen=True, slots=True)
class ApiResource:
    """A resource type at a specific API version."""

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
        return f"{self.plural}.{self.group}" if self.group else self.plural

    def wrap(self, content: Any) -> StoredObject:
        return StoredObject(self.api_version, self.kind, self.plural, ObjectBody(content))

    def path(self, namespace: str = "", name: str = "") -> str:
        base = f"/apis/{self.group}/{self.version}" if self.group else f"/api/{self.version}"
        # Names are escaped because a Role name may contain a question mark.
        scope = f"/namespaces/{quote(namespace, safe='')}" if self.is_namespaced and namespace else ""
        return f"{base}{scope}/{self.plural}" + (f"/{quote(name, safe='')}" if name else "")


@dataclass(frozen=True, slots=True)
class ApiResources:
    """All resource types that an API server serves, with each group's preferred version first."""

    all: tuple[ApiResource, ...]
    _by_kind: dict[tuple[str, str], list[ApiResource]] = field(default_factory=dict, repr=False, compare=False)

    def __post_init__(self) -> None:
        for resource in self.all:
            self._by_kind.setdefault((resource.group, resource.kind), []).append(resource)

    def for_kind(self, group: str, kind: str, *, version: str = "") -> ApiResource | None:
        group = _MOVED_KINDS.get(group, {}).get(kind, group)
        served = self._by_kind.get((group, kind), [])
        return next((resource for resource in served if resource.version == version), served[0] if served else None)

    def for_object(self, obj: StoredObject) -> ApiResource | None:
        if obj.encrypted:
            # Only the key is readable. It contains the plural name, but omits built-in groups.
            for resource in self.all:
                if resource.plural != obj.resource:
                    continue
                if resource.group == obj.group or (not obj.group and is_built_in_group(resource.group)):
                    return resource
            return None
        version = _PREFERRED_VERSIONS.get(obj.builtin_kind) or obj.api_version.rpartition("/")[2]
        return self.for_kind(obj.group, obj.kind, version=version)

    def listable(self) -> Iterable[ApiResource]:
        """Yield the preferred version of each namespaced resource that supports list and create."""
        for (group, kind), served in self._by_kind.items():
            if kind in _MOVED_KINDS.get(group, {}) and self.for_kind(group, kind) is not None:
                continue
            if served[0].is_namespaced and {"list", "create"} <= served[0].verbs:
                yield served[0]


def convert_to_served_version(obj: StoredObject, resource: ApiResource) -> StoredObject | None:
    """Convert an object to the API version of `resource`, or return None if the conversion is not supported."""
    version = obj.api_version.rpartition("/")[2]
    if obj.builtin_kind == "CustomResourceDefinition" and obj.body.is_json:
        return obj.with_body(ObjectBody(convert_crd_to_v1(obj.body.content))) if resource.version == "v1" else obj
    if version == resource.version:
        return obj
    needs_device_conversion = (obj.group, version, resource.version) in _DEVICE_CONVERSIONS
    group_versions = [(obj.group, candidate) for candidate in (version, resource.version)]
    if not needs_device_conversion and any(
        name in _INCOMPATIBLE_VERSIONS or (*name, obj.kind) in _INCOMPATIBLE_KINDS for name in group_versions
    ):
        return None
    if obj.body.is_json:
        return obj
    body = obj.body
    if needs_device_conversion:
        body = _devices_v1(obj.builtin_kind, body)
    elif resource.version == "v1" and obj.builtin_kind == "Ingress":
        for path in _BACKEND_PATHS:
            body = ObjectBody(
                rewrite_fields(
                    body.content, path, lambda backend: _backend_v1(backend) if isinstance(backend, bytes) else backend
                )
            )
    elif (resource.version, obj.builtin_kind, version) == ("v1", "PodDisruptionBudget", "v1beta1"):
        body = body.without(SPEC, ObjectField(2, "selector"), predicate=lambda selector: not selector.content)
    return obj.with_body(body)


def convert_crd_to_v1(document: dict[str, Any]) -> dict[str, Any]:
    if document.get("apiVersion") == "apiextensions.k8s.io/v1":
        return document
    spec = dict(document.get("spec") or {})
    schema = spec.pop("validation", None)
    shared = {name: spec.pop(name) for name in _PER_VERSION_FIELDS if name in spec}
    keeps_unknown = spec.pop("preserveUnknownFields", True)
    single_version = spec.pop("version", None)
    versions = spec.get("versions") or [{"name": single_version, "served": True, "storage": True}]
    spec["versions"] = [_version_v1(version, schema, shared, keeps_unknown=keeps_unknown) for version in versions]
    spec["preserveUnknownFields"] = False
    if "conversion" in spec:
        spec["conversion"] = _conversion_v1(spec["conversion"])
    return {**document, "apiVersion": "apiextensions.k8s.io/v1", "spec": spec}


def _version_v1(
    original: dict[str, Any], schema: Any, shared: dict[str, Any], *, keeps_unknown: bool
) -> dict[str, Any]:
    version = {**shared, **{name: value for name, value in original.items() if value is not None}}
    version_schema = version.get("schema") or schema or {}
    root = dict(version_schema.get("openAPIV3Schema") or {})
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


def _conversion_v1(original: dict[str, Any]) -> dict[str, Any]:
    conversion = dict(original)
    client = conversion.pop("webhookClientConfig", None)
    reviews = conversion.pop("conversionReviewVersions", None)
    if client is not None:
        conversion["webhook"] = {"clientConfig": client, "conversionReviewVersions": reviews or ["v1", "v1beta1"]}
    return conversion


def _backend_v1(raw: bytes) -> bytes:
    """Convert an Ingress backend to v1.

    `serviceName` (field 1) and `servicePort` (2) become `service` (4). `resource` (3) is unchanged.
    """
    backend = dict(iter_fields(raw))
    name = backend.get(1)
    port = backend.get(2)
    resource = backend.get(3)
    encoded_resource = encode_field(3, resource) if resource is not None else b""
    if not isinstance(name, bytes) or not name:
        return encoded_resource or raw
    # IntOrString has the fields type (1), intVal (2) and strVal (3), and type 1 means string. ServiceBackendPort has
    # name (1) and number (2).
    port_fields = dict(iter_fields(port)) if isinstance(port, bytes) else {}
    is_text = port_fields.get(1) == 1
    encoded_port = encode_field(1, port_fields.get(3, b"")) if is_text else encode_field(2, port_fields.get(2, 0))
    return encode_field(4, encode_field(1, name) + encode_field(2, encoded_port)) + encoded_resource


def _devices_v1(kind: str, body: ObjectBody) -> ObjectBody:
    """Convert a resource.k8s.io object to v1.

    The details of each device request move into the `exactly` field. The contents of each device's `basic` field move
    up into the device itself.
    """
    if kind in _REQUEST_PATHS:
        return ObjectBody(
            rewrite_fields(body.content, _REQUEST_PATHS[kind], lambda request: _request_v1(_require_message(request)))
        )
    if kind != "ResourceSlice":
        return body
    # v1beta1 always writes `nodeName` and `allNodes`. Drop empty values, because v1 allows only one to be present.
    for number in (_SLICE_NODE, _SLICE_ALL_NODES):
        body = ObjectBody(rewrite_fields(body.content, (SPEC.number, number), lambda value: value or None))
    return ObjectBody(
        rewrite_fields(body.content, (SPEC.number, _SLICE_DEVICES), lambda device: _device_v1(_require_message(device)))
    )


def _request_v1(raw: bytes) -> bytes:
    request_fields = list(iter_fields(raw))
    name = b"".join(encode_field(1, value) for number, value in request_fields if number == 1)
    choices = [
        encode_field(3, _renumber_fields(_require_message(value), _FIRST_AVAILABLE))
        for number, value in request_fields
        if number == 7
    ]
    return name + (b"".join(choices) or encode_field(2, _renumber_fields(raw, _EXACTLY)))


def _device_v1(raw: bytes) -> bytes:
    return b"".join(
        encode_field(1, value) if number == 1 else _renumber_fields(_require_message(value), _DEVICE)
        for number, value in iter_fields(raw)
    )


def _require_message(value: int | bytes) -> bytes:
    if isinstance(value, int):
        raise MalformedProtobuf("expected a protobuf message, but found a number")
    return value


def _renumber_fields(raw: bytes, numbers: Mapping[int, int]) -> bytes:
    return b"".join(encode_field(numbers[number], value) for number, value in iter_fields(raw) if number in numbers)
