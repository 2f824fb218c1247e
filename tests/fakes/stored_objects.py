"""Converts Kubernetes documents to and from the values that the API server stores in etcd.

Unlike the product, this module has protobuf schemas. The field numbers come from the generated.proto files of
Kubernetes, and cover only the kinds and fields that tests use. An unknown field raises an error, so that a test cannot
rely on a field that was dropped. contract/test_object_server.py sends these encodings to a real API server.
"""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any

import cbor2

from etcd_dr.domain.protobuf import encode_field, iter_fields, to_int64

Document = dict[str, Any]
Schema = Mapping[str, tuple[int, Any]]
"""Maps a field name to its number and type.

The type is `text`, `number`, `flag`, `time`, `raw`, `port`, `map`, `bytes map` or a nested schema. A type inside a list
is a repeated field.
"""

_OWNER: Schema = {
    "kind": (1, "text"),
    "name": (3, "text"),
    "uid": (4, "text"),
    "apiVersion": (5, "text"),
    "controller": (6, "flag"),
    "blockOwnerDeletion": (7, "flag"),
}
_MANAGER: Schema = {
    "manager": (1, "text"),
    "operation": (2, "text"),
    "apiVersion": (3, "text"),
    "time": (4, "time"),
    "fieldsType": (6, "text"),
    "fieldsV1": (7, "raw"),
    "subresource": (8, "text"),
}
METADATA: Schema = {
    "name": (1, "text"),
    "generateName": (2, "text"),
    "namespace": (3, "text"),
    "selfLink": (4, "text"),
    "uid": (5, "text"),
    "resourceVersion": (6, "text"),
    "generation": (7, "number"),
    "creationTimestamp": (8, "time"),
    "deletionTimestamp": (9, "time"),
    "deletionGracePeriodSeconds": (10, "number"),
    "labels": (11, "map"),
    "annotations": (12, "map"),
    "ownerReferences": (13, [_OWNER]),
    "finalizers": (14, ["text"]),
    "managedFields": (17, [_MANAGER]),
}
_REFERENCE: Schema = {
    "kind": (1, "text"),
    "namespace": (2, "text"),
    "name": (3, "text"),
    "uid": (4, "text"),
    "apiVersion": (5, "text"),
    "resourceVersion": (6, "text"),
}
_NAMED: Schema = {"name": (1, "text")}
_SELECTOR: Schema = {"matchLabels": (1, "map")}
_MOUNT: Schema = {"name": (1, "text"), "readOnly": (2, "flag"), "mountPath": (3, "text")}
_CONTAINER: Schema = {"name": (1, "text"), "image": (2, "text"), "volumeMounts": (9, [_MOUNT])}
_POD: Schema = {
    "volumes": (1, [_NAMED]),
    "containers": (2, [_CONTAINER]),
    "restartPolicy": (3, "text"),
    "serviceAccountName": (8, "text"),
    "nodeName": (10, "text"),
    "initContainers": (20, [_CONTAINER]),
    "priorityClassName": (24, "text"),
}
_TEMPLATE: Schema = {"metadata": (1, METADATA), "spec": (2, _POD)}
_CONDITION: Schema = {"type": (1, "text"), "status": (2, "text")}
_PORT: Schema = {"port": (3, "number"), "nodePort": (5, "number")}
_CLAIM: Schema = {"accessModes": (1, ["text"]), "volumeName": (3, "text"), "storageClassName": (5, "text")}
_REPLICATED: Schema = {"replicas": (1, "number"), "selector": (2, _SELECTOR), "template": (3, _TEMPLATE)}
_STATEFUL: Schema = {
    **_REPLICATED,
    "volumeClaimTemplates": (4, [{"metadata": (1, METADATA), "spec": (2, _CLAIM)}]),
    "ordinals": (11, {"start": (1, "number")}),
}
_VOLUME: Schema = {"claimRef": (4, _REFERENCE)}
_SERVICE: Schema = {
    "ports": (1, [_PORT]),
    "clusterIP": (3, "text"),
    "type": (4, "text"),
    "healthCheckNodePort": (12, "number"),
    "ipFamilyPolicy": (17, "text"),
    "clusterIPs": (18, ["text"]),
    "ipFamilies": (19, ["text"]),
}
_OLD_BACKEND: Schema = {"serviceName": (1, "text"), "servicePort": (2, "port")}
_SERVICE_PORT: Schema = {"name": (1, "text"), "number": (2, "number")}
_BACKEND: Schema = {"service": (4, {"name": (1, "text"), "port": (2, _SERVICE_PORT)})}


def _ingress(default: str, backend: Schema) -> Schema:
    path = {"path": (1, "text"), "backend": (2, backend), "pathType": (3, "text")}
    # IngressRuleValue is a nested message in protobuf, but is inlined in JSON.
    rule = {"host": (1, "text"), "": (2, {"http": (1, {"paths": (1, [path])})})}
    return {"spec": (2, {default: (1, backend), "rules": (3, [rule])})}


_WEBHOOK: Schema = {
    "name": (1, "text"),
    "clientConfig": (2, {"service": (1, {"namespace": (1, "text"), "name": (2, "text")}), "url": (3, "text")}),
    "failurePolicy": (4, "text"),
}
_CONFIGURATION: Schema = {"webhooks": (2, [_WEBHOOK])}

_KINDS: Mapping[str, Schema] = {
    "EndpointSlice": {"endpoints": (2, [{"addresses": (1, ["text"]), "conditions": (2, {"ready": (1, "flag")})}])},
    "MutatingWebhookConfiguration": _CONFIGURATION,
    "Node": {"status": (3, {"addresses": (5, [{"type": (1, "text"), "address": (2, "text")}])})},
    "ValidatingWebhookConfiguration": _CONFIGURATION,
    "ConfigMap": {"data": (2, "map"), "binaryData": (3, "bytes map"), "immutable": (4, "flag")},
    "Deployment": {"spec": (2, _REPLICATED)},
    "Job": {
        "spec": (2, {"selector": (4, _SELECTOR), "manualSelector": (5, "flag"), "template": (6, _TEMPLATE)}),
        "status": (3, {"conditions": (1, [_CONDITION]), "completionTime": (3, "time")}),
    },
    "Lease": {"spec": (2, {"holderIdentity": (1, "text"), "renewTime": (4, "time")})},
    "Namespace": {"spec": (2, {"finalizers": (1, ["text"])}), "status": (3, {"phase": (1, "text")})},
    "PriorityClass": {"value": (2, "number")},
    "StorageClass": {"provisioner": (2, "text")},
    "PersistentVolume": {"spec": (2, _VOLUME)},
    "PersistentVolumeClaim": {"spec": (2, _CLAIM), "status": (3, {"phase": (1, "text")})},
    "PodDisruptionBudget": {"spec": (2, {"selector": (2, _SELECTOR)})},
    "Pod": {"spec": (2, _POD), "status": (3, {"phase": (1, "text")})},
    "ReplicaSet": {"spec": (2, _REPLICATED)},
    "Secret": {"data": (2, "bytes map"), "type": (3, "text"), "immutable": (5, "flag")},
    "Service": {"spec": (2, _SERVICE)},
    "ServiceAccount": {"secrets": (2, [_REFERENCE]), "imagePullSecrets": (3, [_NAMED])},
    "StatefulSet": {"spec": (2, _STATEFUL)},
}


def _schema(api_version: str, kind: str) -> Schema | None:
    if kind == "Ingress":
        is_v1 = api_version == "networking.k8s.io/v1"
        fields = _ingress("defaultBackend", _BACKEND) if is_v1 else _ingress("backend", _OLD_BACKEND)
    elif kind in _KINDS and (api_version.count(".") == 0 or ".k8s.io" in api_version):
        fields = _KINDS[kind]
    else:
        return None
    return {"metadata": (1, METADATA), **fields}


def encode_stored_value(document: Mapping[str, Any]) -> bytes:
    """Encode an object as an etcd value: protobuf for built-in kinds that have a schema, and JSON otherwise."""
    schema = _schema(document["apiVersion"], document["kind"])
    if schema is None:
        return json.dumps(document).encode()
    kind = encode_field(1, document["apiVersion"]) + encode_field(2, document["kind"])
    body = {name: value for name, value in document.items() if name not in ("apiVersion", "kind")}
    return b"k8s\0" + encode_field(1, kind) + encode_field(2, protobuf_of(body, schema))


def stored_as_cbor(document: Mapping[str, Any]) -> bytes:
    """Encode a custom resource as CBOR. The API server writes strings as byte strings."""

    def encode_strings(value: Any) -> Any:
        if isinstance(value, dict):
            return {name.encode(): encode_strings(item) for name, item in value.items()}
        if isinstance(value, list):
            return [encode_strings(item) for item in value]
        return value.encode() if isinstance(value, str) else value

    return b"\xd9\xd9\xf7" + cbor2.dumps(encode_strings(document))


def document_of(value: bytes) -> Document:
    """Decode an etcd value. Raises KeyError for a field or kind that has no schema."""
    if value.startswith(b"{"):
        document: Document = json.loads(value)
        return document
    envelope = dict(iter_fields(value.removeprefix(b"k8s\0")))
    type_meta = {number: text.decode() for number, text in iter_fields(_raw(envelope[1])) if isinstance(text, bytes)}
    schema = _schema(type_meta[1], type_meta[2])
    if schema is None:
        raise KeyError(type_meta[2])
    return {"apiVersion": type_meta[1], "kind": type_meta[2], **_decode_message(_raw(envelope[2]), schema)}


def protobuf_of(document: Mapping[str, Any], schema: Schema) -> bytes:
    encoded = b""
    for name, value in document.items():
        if name not in schema:  # The field is inlined in JSON.
            number, inner = schema[""]
            assert name in inner, name
            encoded += encode_field(number, protobuf_of({name: value}, inner))
            continue
        number, kind = schema[name]
        for item in value if isinstance(kind, list) else [value]:
            encoded += _encode_value(number, item, kind[0] if isinstance(kind, list) else kind)
    return encoded


def _encode_value(number: int, value: Any, kind: Any) -> bytes:
    if isinstance(kind, Mapping):
        return encode_field(number, protobuf_of(value, kind))
    if kind in ("map", "bytes map"):
        return b"".join(
            encode_field(number, encode_field(1, name) + encode_field(2, _entry(item, kind)))
            for name, item in value.items()
        )
    match kind:
        case "time":
            seconds = int(datetime.fromisoformat(value).timestamp())
            return encode_field(number, encode_field(1, seconds))
        case "raw":
            return encode_field(number, encode_field(1, json.dumps(value)))
        case "port":
            is_text = isinstance(value, str)
            return encode_field(number, encode_field(1, int(is_text)) + encode_field(3 if is_text else 2, value))
        case _:
            return encode_field(number, value)


def _entry(value: str, kind: str) -> str | bytes:
    return b64decode(value) if kind == "bytes map" else value


def _decode_message(raw: bytes, schema: Schema) -> Document:
    by_number = {number: (name, kind) for name, (number, kind) in schema.items()}
    document: Document = {}
    for number, value in iter_fields(raw):
        name, kind = by_number[number]
        is_list = isinstance(kind, list)
        decoded = _decode_value(value, kind[0] if is_list else kind)
        if not name:
            document |= decoded
        elif is_list:
            document.setdefault(name, []).append(decoded)
        elif kind in ("map", "bytes map"):
            document.setdefault(name, {}).update(decoded)
        elif decoded not in ("", None):
            document[name] = decoded
    return document


def _decode_value(value: int | bytes, kind: Any) -> Any:
    if isinstance(value, int):
        return bool(value) if kind == "flag" else to_int64(value)
    if isinstance(kind, Mapping):
        return _decode_message(value, kind)
    inner = dict(iter_fields(value)) if kind != "text" else {}
    match kind:
        case "map":
            return {_text(inner[1]): _text(inner.get(2, b""))}
        case "bytes map":
            return {_text(inner[1]): b64encode(_raw(inner.get(2, b""))).decode()}
        case "time":
            return f"{datetime.fromtimestamp(int(inner[1]), UTC):%Y-%m-%dT%H:%M:%SZ}" if inner else None
        case "raw":
            return json.loads(_raw(inner[1]))
        case "port":
            return _text(inner[3]) if inner.get(1) else inner.get(2, 0)
        case _:
            return value.decode()


def _raw(value: int | bytes) -> bytes:
    assert isinstance(value, bytes)
    return value


def _text(value: int | bytes) -> str:
    return _raw(value).decode()


def key_of(document: Mapping[str, Any], resource: str, *, prefix: str = "/registry") -> bytes:
    """Return the etcd key of an object. `resource` is the path after the prefix, such as `services/specs`."""
    metadata = document["metadata"]
    return "/".join([prefix, resource, *filter(None, [metadata.get("namespace")]), metadata["name"]]).encode()
