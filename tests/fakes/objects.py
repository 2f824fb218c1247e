"""Builders for Kubernetes objects: as documents, as etcd entries and as `StoredObject` values.

    stored_object("ConfigMap/settings", data={"x": "1"}, finalizers=["example.com/hold"])
    stored_object("Run/nightly", apiVersion="example.com/v1")

A `reference` is KIND/NAME, as in kubectl. The default name is `a`, and the default namespace is `shop`. Keyword
arguments are the object's fields. Metadata fields, such as `labels`, are placed under `metadata`.
"""

from __future__ import annotations

from typing import Any

from etcd_dr.domain.objects.stored import StoredObject, read_object
from etcd_dr.domain.protobuf import encode_field
from fakes.bolt_file import BoltFile
from fakes.etcd_history import EtcdHistory
from fakes.stored_objects import METADATA, Document, encode_stored_value, key_of

_DEFAULT_API_VERSIONS = {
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
_CLUSTER_SCOPED_KINDS = {
    "APIService",
    "CustomResourceDefinition",
    "Namespace",
    "Node",
    "PersistentVolume",
    "PriorityClass",
}

DELETION_TIMESTAMP = "2026-08-20T03:00:00Z"


def document(reference: str, **fields: Any) -> Document:
    kind, _, name = reference.partition("/")
    metadata = {"name": name or "a", "namespace": "" if kind in _CLUSTER_SCOPED_KINDS else "shop"}
    metadata |= {field: fields.pop(field) for field in METADATA if field in fields}
    nonempty_metadata = {field: value for field, value in metadata.items() if value or field == "name"}
    return {
        "apiVersion": _DEFAULT_API_VERSIONS.get(kind, "v1"),
        "kind": kind,
        "metadata": nonempty_metadata,
        **fields,
    }


def etcd_entry(reference: str, *, prefix: str = "/registry", **fields: Any) -> tuple[bytes, bytes]:
    """Return the etcd key and value of an object."""
    manifest = document(reference, **fields)
    kind = manifest["kind"]
    group = manifest["apiVersion"].rpartition("/")[0]
    is_custom = "." in group and not group.endswith(".k8s.io")
    folder = f"{group}/{kind.lower()}s" if is_custom else _FOLDERS.get(kind, f"{kind.lower()}s")
    return key_of(manifest, folder, prefix=prefix), encode_stored_value(manifest)


def parse_stored_object(key: bytes, value: bytes) -> StoredObject:
    """Parse an etcd value that must contain an object."""
    parsed = read_object(key, value, revision=7)
    assert parsed is not None
    return parsed


def stored_object(reference: str, **fields: Any) -> StoredObject:
    """Return a stored object. Its default UID differs from every UID that a server assigns."""
    return parse_stored_object(*etcd_entry(reference, **{"uid": f"old-{reference}", **fields}))


def owner_reference(reference: str, uid: str = "u1", *, controller: bool = True) -> Document:
    """Return an entry for `ownerReferences`."""
    manifest = document(reference)
    identity = {"apiVersion": manifest["apiVersion"], "kind": manifest["kind"], "name": manifest["metadata"]["name"]}
    return {**identity, "uid": uid, "controller": controller}


def owned_object(reference: str, by: str, owner_uid: str = "u1", **fields: Any) -> StoredObject:
    return stored_object(reference, ownerReferences=[owner_reference(by, owner_uid)], **fields)


def snapshot_bytes_of(history: EtcdHistory) -> bytes:
    """Return the contents of a snapshot file with this history."""
    return BoltFile(history.buckets()).snapshot_bytes()


def protobuf_message(**fields: Any) -> bytes:
    """Encode a protobuf message by field number: `protobuf_message(_1="name")`. A list is a repeated field."""
    return b"".join(
        encode_field(int(number[1:]), item)
        for number, value in fields.items()
        for item in (value if isinstance(value, list) else [value])
    )


def schemaless_object(api_version: str, kind: str, **fields: Any) -> StoredObject:
    """Return a protobuf object whose fields are given by number (`_2=...`), for kinds without a test schema."""
    body = protobuf_message(_1=protobuf_message(_1="a", _3="shop"), **fields)
    return parse_stored_object(
        b"/registry/any/shop/a", b"k8s\0" + protobuf_message(_1=protobuf_message(_1=api_version, _2=kind), _2=body)
    )
