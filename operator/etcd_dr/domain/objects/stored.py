"""Decodes etcd values as Kubernetes objects.

A value is protobuf (a `runtime.Unknown` envelope with the type in field 1 and the object in field 2), JSON or, for
custom resources, CBOR. The API version and kind come from the value, and only the resource name comes from the key. An
encrypted value is identified by its key alone. The API server's internal records, such as address ranges, master leases
and marker keys, are not treated as objects.
"""

from __future__ import annotations

import json
import re
from dataclasses import dataclass, replace
from datetime import datetime
from functools import cached_property
from typing import Any, NamedTuple

from etcd_dr.domain.object_keys import ANY_PREFIX, ClusterKeys, KeyPlace, is_own_group
from etcd_dr.domain.objects.body import Body, Step
from etcd_dr.domain.objects.cbor import SELF_DESCRIBED, _document_from_cbor
from etcd_dr.domain.protobuf import Malformed, encoded_field, message_of

OWNER_SHAPE = {"kind": 1, "name": 3, "uid": 4, "apiVersion": 5, "controller": 6, "blockOwnerDeletion": 7}
"""Protobuf field numbers of meta/v1 OwnerReference."""
_PROTOBUF = b"k8s\0"
_GOING = re.compile(rb"\x4a[\x02-\x20]\x08", re.DOTALL)
_ENCRYPTED = re.compile(rb"k8s:enc:([a-z]+):(v\d):([^:]*(?::[\w.+-]{2,63})*):", re.DOTALL)
"""Matches the provider, version and key name at the start of an encrypted value.

A key name can contain colons, as in `aescbckey-2026-03-09T09:46:54+01:00`. As a result, the first bytes of ciphertext
are mistaken for part of the name about once in several thousand values.
"""


METADATA = Step(1, "metadata")
SPEC = Step(2, "spec")
STATUS = Step(3, "status")


NAME = Step(1, "name")
NAMESPACE = Step(3, "namespace")
UID = Step(5, "uid")
RESOURCE_VERSION = Step(6, "resourceVersion")
CREATED = Step(8, "creationTimestamp")
DELETION = Step(9, "deletionTimestamp")
LABELS = Step(11, "labels")
ANNOTATIONS = Step(12, "annotations")
_GENERATION = Step(7, "generation")
OWNERS = Step(13, "ownerReferences")
FINALIZERS = Step(14, "finalizers")
MANAGERS = Step(17, "managedFields")


class Identity(NamedTuple):
    """Identifies an object. `group` is empty for core kinds, and `namespace` is empty for cluster-scoped kinds."""

    group: str
    kind: str
    namespace: str
    name: str

    def __str__(self) -> str:
        return f"{self.kind.lower()}/{self.name}"


@dataclass(frozen=True, slots=True)
class Owner:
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
        """Return the reference in the JSON format of the Kubernetes API."""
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
    body: Body
    revision: int = 0
    encrypted: str = ""
    place: tuple[str, str] = ("", "")
    """The namespace and name parsed from the etcd key. This is set only for encrypted objects."""

    @property
    def identity(self) -> Identity:
        return Identity(self.group, self.kind, self.namespace, self.name)

    @property
    def group(self) -> str:
        return group_of(self.api_version)

    @property
    def own_kind(self) -> str:
        """The kind of a built-in object, or an empty string for a custom resource.

        Custom resources can reuse built-in kind names. For example, Knative defines a Service and Longhorn a Node.
        """
        return self.kind if is_own_group(self.group) else ""

    @property
    def own_resource(self) -> str:
        """The resource name of a built-in object, or an empty string for a custom resource."""
        return self.resource if is_own_group(self.group) else ""

    @cached_property
    def _metadata(self) -> Body:
        """The metadata, cached because the body can be a megabyte in size."""
        return next(self.body.parts(METADATA), Body({}))

    @cached_property
    def name(self) -> str:
        return self._metadata.text(NAME) or self.place[1]

    @cached_property
    def namespace(self) -> str:
        return self._metadata.text(NAMESPACE) or self.place[0]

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
    def owners(self) -> tuple[Owner, ...]:
        steps = {name: Step(number, name) for name, number in OWNER_SHAPE.items()}
        return tuple(
            Owner(
                api_version=reference.text(steps["apiVersion"]),
                kind=reference.text(steps["kind"]),
                name=reference.text(steps["name"]),
                uid=reference.text(steps["uid"]),
                is_controller=reference.is_set(steps["controller"]),
                blocks_deletion=reference.is_set(steps["blockOwnerDeletion"]),
            )
            for reference in self._metadata.parts(OWNERS)
        )

    @property
    def edit(self) -> tuple[object, ...]:
        """A value that changes when the object is edited, but not when only its status is updated.

        Kinds without a generation counter have no status, so every write to them counts as an edit.
        """
        generation = next(iter(self._metadata.numbers(_GENERATION)), 0)
        user_annotations = {name: value for name, value in self.annotations.items() if "kubernetes.io/" not in name}
        return self.uid, generation or self.revision, self.labels, user_annotations

    @property
    def last_write(self) -> tuple[str, datetime | None]:
        """The most recent field manager and the time of its write. Defaults to an empty name and the creation time."""
        writes = [
            (item.moment(Step(4, "time")), item.text(Step(1, "manager"))) for item in self._metadata.parts(MANAGERS)
        ]
        at, manager = max(((at, name) for at, name in writes if at is not None), default=(self.created_at, ""))
        return manager, at

    @property
    def controller(self) -> Owner | None:
        """The controlling owner, or None if the object has no controller."""
        return next((owner for owner in self.owners if owner.is_controller), None)

    @property
    def created_at(self) -> datetime | None:
        return self._metadata.moment(CREATED)

    @property
    def is_going(self) -> bool:
        return self._metadata.has(DELETION)

    def with_body(self, body: Body) -> StoredObject:
        return replace(self, body=body)

    def encoded(self, *, api_version: str = "") -> bytes:
        """Encode the object as an API request body, optionally overriding its API version."""
        version = api_version or self.api_version
        if self.body.is_json:
            return json.dumps({**self.body.content, "apiVersion": version, "kind": self.kind}).encode()
        kind = encoded_field(1, version) + encoded_field(2, self.kind)
        return _PROTOBUF + encoded_field(1, kind) + encoded_field(2, self.body.content)


def group_of(api_version: str) -> str:
    """Return the group of an API version such as `apps/v1`, or an empty string for `v1`."""
    return api_version.rpartition("/")[0]


def read_object(key: bytes, value: bytes, *, revision: int = 0, keys: ClusterKeys = ANY_PREFIX) -> StoredObject | None:
    """Decode an etcd value. Return None if it is corrupt or is not an object of the cluster that `keys` describes."""
    parsed_key = keys.place_of(key)
    if parsed_key is None:
        return None
    try:
        if value.startswith(_PROTOBUF):
            envelope = message_of(value[len(_PROTOBUF) :]).texts
            type_meta = message_of(envelope.get(1, b"")).texts
            return _named(
                type_meta.get(1, b"").decode(),
                type_meta.get(2, b"").decode(),
                envelope.get(2, b""),
                parsed_key,
                revision,
            )
        if value.startswith((b"{", SELF_DESCRIBED)):
            document = json.loads(value) if value.startswith(b"{") else _document_from_cbor(value)
            return _named(document.get("apiVersion"), document.get("kind"), document, parsed_key, revision)
    except (Malformed, ValueError, RecursionError):
        return None
    match = _ENCRYPTED.match(value)
    if match is None:
        return None
    provider = match[1].decode()
    key_name = match[3].decode(errors="replace")
    return sealed_object(parsed_key, f"{provider} {key_name}", revision=revision)


def may_be_going(value: bytes) -> bool:
    """Return whether the value might contain a `deletionTimestamp`. This is about 100 times faster than decoding it.

    For protobuf, the check searches for the bytes of field 9 containing a message that starts with field 1.
    """
    return _GOING.search(value) is not None if value.startswith(_PROTOBUF) else b"deletionTimestamp" in value


def is_mark(key: bytes, value: bytes) -> bool:
    """Return whether the value at a cluster marker key could be a Namespace, and not a similarly named custom
    resource.
    """
    obj = read_object(key, value)
    return obj is None or bool(obj.encrypted) or obj.own_kind == "Namespace"


def sealed_object(parsed_key: KeyPlace, encrypted: str, *, revision: int = 0) -> StoredObject:
    """Build a placeholder for an encrypted object from its key. `encrypted` is the provider and encryption key name."""
    namespace, name = ("", *parsed_key.rest)[-2:]
    return StoredObject(
        api_version=f"{parsed_key.group}/" if parsed_key.group else "",
        kind=_singular(parsed_key.resource),
        resource=parsed_key.resource,
        body=Body({}),
        revision=revision,
        encrypted=encrypted,
        place=(namespace, name),
    )


def _named(api_version: Any, kind: Any, content: Any, parsed_key: KeyPlace, revision: int) -> StoredObject | None:
    """Build an object, or return None if its type or name is invalid.

    The API server requires names to be valid URL path segments (path.ValidatePathSegmentName).
    """
    if not isinstance(api_version, str) or not isinstance(kind, str) or not kind:
        return None
    obj = StoredObject(api_version, kind, parsed_key.resource, Body(content), revision)
    names = (obj.name, obj.namespace)
    if not obj.name or any(name in (".", "..") or "/" in name or "%" in name for name in names):
        return None
    return obj


def _singular(resource: str) -> str:
    """Guess the kind of an encrypted object from its plural resource name."""
    known_kinds = {"configmaps": "ConfigMap", "endpoints": "Endpoints", "secrets": "Secret"}
    for plural, singular in (("ies", "y"), ("sses", "ss"), ("s", "")):
        if resource.endswith(plural):
            return known_kinds.get(resource, (resource.removesuffix(plural) + singular).capitalize())
    return resource.capitalize()
