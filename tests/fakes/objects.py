"""Kubernetes objects in a few words: as documents, as the product reads them, and in an etcd.

    found("ConfigMap/a", data={"x": "1"}, finalizers=["example.com/hold"])
    found("example.com/v1 Run/a")

An object lies in the namespace `shop`, and is called `a` where no name is said. Keywords that are fields of the
metadata go there. A kind that is not in `_GROUPS` is of the core group, unless its version is said before it.
"""

from __future__ import annotations

from typing import Any

from etcd_dr.domain.objects.stored import StoredObject, read_object
from etcd_dr.domain.protobuf import encode_field
from fakes.bolt_file import BoltFile
from fakes.etcd_history import EtcdHistory
from fakes.stored_objects import METADATA, Document, key_of, stored

_GROUPS = {
    **dict.fromkeys(("Deployment", "ReplicaSet", "StatefulSet", "ControllerRevision"), "apps/v1"),
    **dict.fromkeys(("Job", "CronJob"), "batch/v1"),
    "APIService": "apiregistration.k8s.io/v1",
    "CustomResourceDefinition": "apiextensions.k8s.io/v1",
    "EndpointSlice": "discovery.k8s.io/v1",
    "Ingress": "networking.k8s.io/v1",
    "Lease": "coordination.k8s.io/v1",
    "PriorityClass": "scheduling.k8s.io/v1",
    "Widget": "example.com/v1",
}
_FOLDERS = {
    "APIService": "apiregistration.k8s.io/apiservices",
    "CustomResourceDefinition": "apiextensions.k8s.io/customresourcedefinitions",
    "Endpoints": "services/endpoints",
    "Ingress": "ingress",
    "Node": "minions",
    "PriorityClass": "priorityclasses",
    "Service": "services/specs",
}
_OF_THE_CLUSTER = {"APIService", "CustomResourceDefinition", "Namespace", "Node", "PersistentVolume", "PriorityClass"}

GOING = "2026-08-20T03:00:00Z"
"""A deletionTimestamp."""


def document(what: str, **fields: Any) -> Document:
    api_version, _, named = what.rpartition(" ")
    kind, _, name = named.partition("/")
    metadata = {"name": name or "a", "namespace": "" if kind in _OF_THE_CLUSTER else "shop"}
    metadata |= {each: fields.pop(each) for each in METADATA if each in fields}
    said = {each: value for each, value in metadata.items() if value or each == "name"}
    return {"apiVersion": api_version or _GROUPS.get(kind, "v1"), "kind": kind, "metadata": said, **fields}


def entry(what: str, *, prefix: str = "/registry", **fields: Any) -> tuple[bytes, bytes]:
    """Return the key and the value that etcd has for an object."""
    said = document(what, **fields)
    kind, group = said["kind"], said["apiVersion"].rpartition("/")[0]
    is_custom = "." in group and not group.endswith(".k8s.io")
    folder = f"{group}/{kind.lower()}s" if is_custom else _FOLDERS.get(kind, f"{kind.lower()}s")
    return key_of(said, folder, prefix=prefix), stored(said)


def read(key: bytes, value: bytes) -> StoredObject:
    """Return the object that a value has to be."""
    each = read_object(key, value, revision=7)
    assert each is not None
    return each


def found(what: str, **fields: Any) -> StoredObject:
    """Return an object as it was stored, with a uid that no server gives."""
    return read(*entry(what, **{"uid": f"old-{what}", **fields}))


def owner(what: str, uid: str = "u1", *, controller: bool = True) -> Document:
    """Return a reference to an owner."""
    said = document(what)
    named = {"apiVersion": said["apiVersion"], "kind": said["kind"], "name": said["metadata"]["name"]}
    return {**named, "uid": uid, "controller": controller}


def owned(what: str, by: str, owner_uid: str = "u1", **fields: Any) -> StoredObject:
    return found(what, ownerReferences=[owner(by, owner_uid)], **fields)


def file_of(history: EtcdHistory) -> bytes:
    """Return a snapshot of an etcd."""
    return BoltFile(history.buckets()).sealed()


def message(**fields: Any) -> bytes:
    """Return protobuf without a schema: `message(_1="name", _2=b"...")`; a list is a repeated field."""
    return b"".join(
        encode_field(int(number[1:]), each)
        for number, value in fields.items()
        for each in (value if isinstance(value, list) else [value])
    )


def numbered(what: str, **fields: Any) -> StoredObject:
    """Return an object of a kind that has no schema here, with the fields of a `message` behind its metadata."""
    api_version, kind = what.split()
    body = message(_1=message(_1="a", _3="shop"), **fields)
    return read(b"/registry/any/shop/a", b"k8s\0" + message(_1=message(_1=api_version, _2=kind), _2=body))
