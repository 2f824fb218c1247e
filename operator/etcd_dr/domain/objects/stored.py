"""Decodes etcd values as Kubernetes objects.

A value is protobuf (a `runtime.Unknown` envelope with the type in field 1 and the object in field 2), JSON or, for
custom resources, CBOR. It can be compressed. The API version and kind come from the value, and only the resource name
comes from the key. An encrypted value is identified by its key alone. The API server's internal records, such as address
ranges, master leases and marker keys, are not treated as objects.
"""

from __future__ import annotations

import json
import re
from dataclasses import dataclass, replace
from datetime import datetime
from functools import cached_property
from typing import Any, NamedTuple

from etcd_dr.domain.object_keys import ANY_PREFIX, ClusterKeys, ParsedObjectKey, is_built_in_group
from etcd_dr.domain.objects.body import ObjectBody, ObjectField
from etcd_dr.domain.objects.cbor import CBOR_PREFIX, decode_cbor_document
from etcd_dr.domain.objects.compression import decompress
from etcd_dr.domain.protobuf import MalformedProtobuf, encode_field, parse_protobuf

OWNER_REFERENCE_FIELDS = {"kind": 1, "name": 3, "uid": 4, "apiVersion": 5, "controller": 6, "blockOwnerDeletion": 7}
"""Protobuf field numbers of meta/v1 OwnerReference."""
_PROTOBUF_PREFIX = b"k8s\0"
_DELETION_TIMESTAMP_BYTES = re.compile(rb"\x4a[\x02-\x20]\x08", re.DOTALL)
_ENCRYPTED = re.compile(rb"k8s:enc:([a-z]+):(v\d):([^:]*(?::[\w.+-]{2,63})*):", re.DOTALL)
"""Matches the provider, version and key name at the start of an encrypted value.

A key name can contain colons, as in `aescbckey-2026-03-09T09:46:54+01:00`. As a result, the first bytes of ciphertext
are mistaken for part of the name about once in several thousand values.
"""


METADATA = ObjectField(1, "metadata")
SPEC = ObjectField(2, "spec")
STATUS = ObjectField(3, "status")


NAME = ObjectField(1, "name")
NAMESPACE = ObjectField(3, "namespace")
UID = ObjectField(5, "uid")
RESOURCE_VERSION = ObjectField(6, "resourceVersion")
CREATION_TIMESTAMP = ObjectField(8, "creationTimestamp")
DELETION_TIMESTAMP = ObjectField(9, "deletionTimestamp")
LABELS = ObjectField(11, "labels")
ANNOTATIONS = ObjectField(12, "annotations")
_GENERATION = ObjectField(7, "generation")
OWNERS = ObjectField(13, "ownerReferences")
FINALIZERS = ObjectField(14, "finalizers")
MANAGED_FIELDS = ObjectField(17, "managedFields")


class ObjectIdentity(NamedTuple):
    """Identifies an object. `group` is empty for core kinds, and `namespace` is empty for cluster-scoped kinds."""

    group: str
    kind: str
    namespace: str
    name: str

    def __str__(self) -> str:
        return f"{self.kind.lower()}/{self.name}"


@dataclass(frozen=True, slots=True)
class OwnerReference:
    """An entry of `metadata.ownerReferences`."""

    api_version: str
    kind: str
    name: str
    uid: str
    is_controller: bool = False
    blocks_deletion: bool = False

    @property
    def group(self) -> str:
        return group_of(self.api_version)

    def document(self) -> dict[str, Any]:
        flags = {"controller": self.is_controller, "blockOwnerDeletion": self.blocks_deletion}
        identity = {"apiVersion": self.api_version, "kind": self.kind, "name": self.name, "uid": self.uid}
        return {**identity, **{name: True for name, is_set in flags.items() if is_set}}


@dataclass(frozen=True)
class StoredObject:
    """A Kubernetes object as stored at one etcd revision.

    `resource` is the plural resource name, such as `deployments`. If the value is encrypted, `encrypted` contains the
    provider and key name, and the body is empty.
    """

    api_version: str
    kind: str
    resource: str
    body: ObjectBody
    revision: int = 0
    encrypted: str = ""
    name_from_key: tuple[str, str] = ("", "")
    """The namespace and name parsed from the etcd key. This is set only for encrypted objects."""

    @property
    def identity(self) -> ObjectIdentity:
        return ObjectIdentity(self.group, self.kind, self.namespace, self.name)

    @property
    def group(self) -> str:
        return group_of(self.api_version)

    @property
    def builtin_kind(self) -> str:
        """The kind of a built-in object, or an empty string for a custom resource.

        Custom resources can reuse built-in kind names. For example, Knative defines a Service and Longhorn a Node.
        """
        return self.kind if is_built_in_group(self.group) else ""

    @property
    def builtin_resource(self) -> str:
        return self.resource if is_built_in_group(self.group) else ""

    @cached_property
    def _metadata(self) -> ObjectBody:
        """The object's metadata, cached to avoid repeatedly parsing a body that can be a megabyte in size."""
        return next(self.body.parts(METADATA), ObjectBody({}))

    @cached_property
    def name(self) -> str:
        return self._metadata.text(NAME) or self.name_from_key[1]

    @cached_property
    def namespace(self) -> str:
        return self._metadata.text(NAMESPACE) or self.name_from_key[0]

    @cached_property
    def uid(self) -> str:
        return self._metadata.text(UID)

    @cached_property
    def labels(self) -> dict[str, str]:
        return self._metadata.entries(LABELS)

    @cached_property
    def annotations(self) -> dict[str, str]:
        return self._metadata.entries(ANNOTATIONS)

    @cached_property
    def owners(self) -> tuple[OwnerReference, ...]:
        steps = {name: ObjectField(number, name) for name, number in OWNER_REFERENCE_FIELDS.items()}
        return tuple(
            OwnerReference(
                api_version=reference.text(steps["apiVersion"]),
                kind=reference.text(steps["kind"]),
                name=reference.text(steps["name"]),
                uid=reference.text(steps["uid"]),
                is_controller=reference.is_true(steps["controller"]),
                blocks_deletion=reference.is_true(steps["blockOwnerDeletion"]),
            )
            for reference in self._metadata.parts(OWNERS)
        )

    @property
    def generation(self) -> int:
        """The number of changes to the spec, or 0 if the kind has no such counter."""
        return self._metadata.number(_GENERATION)

    @property
    def edit_fingerprint(self) -> tuple[object, ...]:
        """A value that changes when the object is edited, but not when only its status is updated.

        Kinds without a generation counter have no status, so every write to them counts as an edit.
        """
        user_annotations = {name: value for name, value in self.annotations.items() if "kubernetes.io/" not in name}
        return self.uid, self.generation or self.revision, self.labels, user_annotations

    @property
    def last_write(self) -> tuple[str, datetime | None]:
        """The name of the field manager that last modified the object, and the time of that change.

        If `managedFields` has no timestamped entries, the result is an empty name and the object's creation time.
        """
        writes = [
            (item.timestamp(ObjectField(4, "time")), item.text(ObjectField(1, "manager")))
            for item in self._metadata.parts(MANAGED_FIELDS)
        ]
        at, manager = max(((at, name) for at, name in writes if at is not None), default=(self.created_at, ""))
        return manager, at

    @property
    def controller(self) -> OwnerReference | None:
        return next((owner for owner in self.owners if owner.is_controller), None)

    @property
    def created_at(self) -> datetime | None:
        return self._metadata.timestamp(CREATION_TIMESTAMP)

    @property
    def is_terminating(self) -> bool:
        return self._metadata.has(DELETION_TIMESTAMP)

    def with_body(self, body: ObjectBody) -> StoredObject:
        return replace(self, body=body)

    def encoded(self, *, api_version: str = "") -> bytes:
        version = api_version or self.api_version
        if self.body.is_json:
            return json.dumps({**self.body.content, "apiVersion": version, "kind": self.kind}).encode()
        kind = encode_field(1, version) + encode_field(2, self.kind)
        return _PROTOBUF_PREFIX + encode_field(1, kind) + encode_field(2, self.body.content)


def group_of(api_version: str) -> str:
    return api_version.rpartition("/")[0]


def read_object(key: bytes, value: bytes, *, revision: int = 0, keys: ClusterKeys = ANY_PREFIX) -> StoredObject | None:
    """Decode an etcd value as a Kubernetes object.

    Returns None if the value is corrupt, is not a Kubernetes object, or is outside the cluster's keyspace.
    """
    parsed_key = keys.parse_key(key)
    if parsed_key is None:
        return None
    value = decompress(value)
    try:
        if value.startswith(_PROTOBUF_PREFIX):
            envelope = parse_protobuf(value[len(_PROTOBUF_PREFIX) :]).byte_strings
            type_meta = parse_protobuf(envelope.get(1, b"")).byte_strings
            return _build_object(
                type_meta.get(1, b"").decode(),
                type_meta.get(2, b"").decode(),
                envelope.get(2, b""),
                parsed_key,
                revision,
            )
        if value.startswith((b"{", CBOR_PREFIX)):
            document = json.loads(value) if value.startswith(b"{") else decode_cbor_document(value)
            return _build_object(document.get("apiVersion"), document.get("kind"), document, parsed_key, revision)
    except (MalformedProtobuf, ValueError, RecursionError):
        return None
    match = _ENCRYPTED.match(value)
    if match is None:
        return None
    provider = match[1].decode()
    key_name = match[3].decode(errors="replace")
    return encrypted_placeholder(parsed_key, f"{provider} {key_name}", revision=revision)


def may_be_terminating(value: bytes) -> bool:
    """Return whether the encoded object might contain a `deletionTimestamp`.

    The check searches the raw bytes, which is about 100 times faster than decoding the object. In protobuf data, it
    looks for the encoding of field 9 (`deletionTimestamp`) followed by its nested field 1 (`seconds`).
    """
    value = decompress(value)
    return (
        _DELETION_TIMESTAMP_BYTES.search(value) is not None
        if value.startswith(_PROTOBUF_PREFIX)
        else b"deletionTimestamp" in value
    )


def is_cluster_marker(key: bytes, value: bytes) -> bool:
    """Return whether the value may be a Namespace, which identifies a Kubernetes cluster's key prefix.

    The key alone is not enough, because custom resources can have similar keys. Unreadable and encrypted values are
    assumed to be Namespaces.
    """
    obj = read_object(key, value)
    return obj is None or bool(obj.encrypted) or obj.builtin_kind == "Namespace"


def encrypted_placeholder(parsed_key: ParsedObjectKey, encrypted: str, *, revision: int = 0) -> StoredObject:
    namespace, name = ("", *parsed_key.rest)[-2:]
    return StoredObject(
        api_version=f"{parsed_key.group}/" if parsed_key.group else "",
        kind=_guess_kind(parsed_key.resource),
        resource=parsed_key.resource,
        body=ObjectBody({}),
        revision=revision,
        encrypted=encrypted,
        name_from_key=(namespace, name),
    )


def _build_object(
    api_version: Any, kind: Any, content: Any, parsed_key: ParsedObjectKey, revision: int
) -> StoredObject | None:
    """Build an object, or return None if its type or name is invalid.

    The API server requires names to be valid URL path segments (path.ValidatePathSegmentName).
    """
    if not isinstance(api_version, str) or not isinstance(kind, str) or not kind:
        return None
    obj = StoredObject(api_version, kind, parsed_key.resource, ObjectBody(content), revision)
    names = (obj.name, obj.namespace)
    if not obj.name or any(name in (".", "..") or "/" in name or "%" in name for name in names):
        return None
    return obj


def _guess_kind(resource: str) -> str:
    known_kinds = {"configmaps": "ConfigMap", "endpoints": "Endpoints", "secrets": "Secret"}
    for plural, singular in (("ies", "y"), ("sses", "ss"), ("s", "")):
        if resource.endswith(plural):
            return known_kinds.get(resource, (resource.removesuffix(plural) + singular).capitalize())
    return resource.capitalize()
