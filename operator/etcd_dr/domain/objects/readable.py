"""Converts stored objects to readable manifests, compares them and masks their secrets.

Custom resources are stored as JSON, so they can be decoded without a schema. Among the protobuf kinds, only ConfigMaps
and Secrets are decoded locally, because they are simple and are often needed while the API server is down. Decoding
Secrets locally also avoids exposing them to admission webhooks and the audit log.

All other kinds are decoded by an API server in a dry run. If no API server can decode an object, its fields are
displayed with their protobuf numbers instead of names.
"""

from __future__ import annotations

import json
import re
from base64 import b64decode, b64encode
from binascii import Error
from collections.abc import Iterator, Mapping, Sequence
from copy import deepcopy
from dataclasses import dataclass
from typing import Any

from etcd_dr.domain.objects.body import ObjectBody, ObjectField
from etcd_dr.domain.objects.preparation import prepare_for_create, with_new_addresses
from etcd_dr.domain.objects.resources import convert_crd_to_v1
from etcd_dr.domain.objects.rules import JOB_LABELS, SECRET_TYPE
from etcd_dr.domain.objects.stored import FINALIZERS, METADATA, StoredObject
from etcd_dr.domain.protobuf import MalformedProtobuf, iter_fields, to_int64
from etcd_dr.domain.text import singular_or_plural
from etcd_dr.domain.timestamps import format_rfc3339_exact

_DATA = ObjectField(2, "data")
_BINARY = ObjectField(3, "binaryData")
_IMMUTABLE = {"ConfigMap": ObjectField(4, "immutable"), "Secret": ObjectField(5, "immutable")}
_INSTANCE_METADATA = (
    "deletionGracePeriodSeconds",
    "deletionTimestamp",
    "generation",
    "managedFields",
    "resourceVersion",
    "selfLink",
    "uid",
)
_RAW_PROTOBUF_KEY = "protobuf"
"""The top-level key that wraps an object decoded without a schema, so that kubectl cannot apply the output."""
_MAX_DEPTH = 16
Document = Mapping[str, Any]
_LAST_APPLIED_ANNOTATIONS = (
    "kapp.k14s.io/original",
    "kubectl.kubernetes.io/last-applied-configuration",
    "objectset.rio.cattle.io/applied",
)
"""Annotations in which deployment tools store a copy of the applied manifest, including any Secret data."""
_SYSTEM_METADATA = (
    "creationTimestamp",
    "deletionGracePeriodSeconds",
    "deletionTimestamp",
    "finalizers",
    "generation",
    "managedFields",
    "ownerReferences",
    "resourceVersion",
    "selfLink",
    "uid",
)
_SYSTEM_ANNOTATIONS = (
    "deployment.kubernetes.io/revision",
    "kubernetes.io/service-account.uid",
    *_LAST_APPLIED_ANNOTATIONS,
    "pv.kubernetes.io/bind-completed",
    "pv.kubernetes.io/bound-by-controller",
)
_SECRET_FIELDS = ("data", "stringData")
_MAX_SUMMARIZED_CHANGES = 3
_SENSITIVE_KIND = re.compile("credential|oauth|password|secret|token|^Template", re.IGNORECASE)
"""Matches kinds in which any field may be secret. For example, OpenShift Templates can embed Secrets."""
_SENSITIVE_FIELDS = {"BuildConfig": (2, 1)}
"""Protobuf paths of sensitive fields. OpenShift build triggers contain webhook secrets (build/v1, generated.proto)."""
_SECRET_TEXT = re.compile(r'PRIVATE KEY-----|"auths?"\s*:|"kind"\s*:\s*"Secret"')
"""Matches text that is secret in any field, such as the TLS private key of an OpenShift Route."""


def decode_locally(obj: StoredObject) -> dict[str, Any] | None:
    """Return the object as a manifest, or None if decoding it requires an API server."""
    if obj.body.is_json:
        return as_manifest(obj, {**obj.body.content, "apiVersion": obj.api_version, "kind": obj.kind})
    content: dict[str, Any]
    if obj.builtin_kind == "ConfigMap":
        content = {"data": obj.body.entries(_DATA), "binaryData": _base64_entries(obj.body, _BINARY)}
    elif obj.builtin_kind == "Secret":
        content = {"data": _base64_entries(obj.body, _DATA), "type": obj.body.text(SECRET_TYPE)}
    else:
        return None
    if obj.body.is_true(_IMMUTABLE[obj.kind]):
        content["immutable"] = True
    nonempty = {name: value for name, value in content.items() if value}
    return as_manifest(obj, {"apiVersion": obj.api_version, "kind": obj.kind, **nonempty})


def _base64_entries(body: ObjectBody, step: ObjectField) -> dict[str, str]:
    entries = {}
    for entry in body.parts(step):
        entry_fields = dict(iter_fields(entry.content))
        key = entry_fields.get(1, b"")
        value = entry_fields.get(2, b"")
        if isinstance(key, bytes) and isinstance(value, bytes):
            entries[key.decode(errors="replace")] = b64encode(value).decode()
    return entries


def as_manifest(obj: StoredObject, document: dict[str, Any]) -> dict[str, Any]:
    order = ("apiVersion", "kind", "metadata")
    rest = {name: value for name, value in document.items() if name not in order}
    return {"apiVersion": document["apiVersion"], "kind": document["kind"], "metadata": _metadata(obj), **rest}


def _metadata(obj: StoredObject) -> dict[str, Any]:
    if obj.body.is_json:
        metadata = {
            name: value for name, value in obj.body.content["metadata"].items() if name not in _INSTANCE_METADATA
        }
    else:
        all_metadata = {
            "labels": obj.labels,
            "annotations": obj.annotations,
            "ownerReferences": [owner.document() for owner in obj.owners],
            "finalizers": list(obj.body.texts(METADATA, FINALIZERS)),
        }
        metadata = {name: value for name, value in all_metadata.items() if value}
    identity = {"name": obj.name, **({"namespace": obj.namespace} if obj.namespace else {})}
    if obj.created_at is not None:
        metadata["creationTimestamp"] = format_rfc3339_exact(obj.created_at)
    return {**identity, **{name: value for name, value in metadata.items() if name not in identity}}


def prepare_for_apply(
    obj: StoredObject, document: dict[str, Any], *, needs_addresses: bool = False
) -> tuple[dict[str, Any], tuple[str, ...]]:
    """Return a manifest that is safe for `kubectl apply`, and the paths of the fields that were removed.

    Fields are removed if applying them would cause problems. For example, a reference to a deleted owner would cause
    the new object to be garbage collected. Set `needs_addresses` if a Service needs new addresses because its original
    ones are no longer available.
    """
    original = convert_crd_to_v1(document) if obj.builtin_kind == "CustomResourceDefinition" else document
    prepared = prepare_for_create(obj.with_body(ObjectBody(original)), live_owner_uids=())
    body = with_new_addresses(prepared).body if needs_addresses else prepared.body
    manifest: dict[str, Any] = body.content
    removed_paths = tuple(_find_removed_paths(original, manifest))
    # The API server sets `creationTimestamp` on new objects and rejects changes to it on existing ones.
    metadata = {name: value for name, value in manifest["metadata"].items() if name != "creationTimestamp"}
    return {**manifest, "metadata": metadata}, removed_paths


def _find_removed_paths(before: Any, after: Any, path: str = "") -> Iterator[str]:
    if isinstance(before, dict) and isinstance(after, dict):
        for name, value in before.items():
            child_path = f"{path}.{name}" if path else name
            if name in after:
                yield from _find_removed_paths(value, after[name], child_path)
            else:
                yield child_path
    elif isinstance(before, list) and isinstance(after, list) and len(before) == len(after):
        for index, (old, new) in enumerate(zip(before, after, strict=True)):
            yield from _find_removed_paths(old, new, f"{path}[{index}]")
    elif before != after:
        yield path


def decode_without_schema(obj: StoredObject) -> dict[str, Any]:
    decoded = _decode_message(obj.body.content, max_depth=_MAX_DEPTH) or {}
    header = {"apiVersion": obj.api_version, "kind": obj.kind, "metadata": _metadata(obj)}
    return {
        _RAW_PROTOBUF_KEY: {**header, "fields": {number: value for number, value in decoded.items() if number != 1}}
    }


def _decode_message(raw: bytes, *, max_depth: int) -> dict[int, Any] | None:
    try:
        parts = list(iter_fields(raw))
    except MalformedProtobuf:
        return None
    values_by_number: dict[int, Any] = {}
    for number, value in parts:
        values_by_number.setdefault(number, []).append(_decode_value(value, max_depth=max_depth - 1))
    return {number: values[0] if len(values) == 1 else values for number, values in values_by_number.items()}


def _decode_value(value: int | bytes, *, max_depth: int) -> Any:
    if isinstance(value, int):
        return to_int64(value)
    try:
        text = value.decode()
    except UnicodeDecodeError:
        text = None
    if text is not None and text.isprintable():
        return text
    if not max_depth:
        return f"({len(value)} bytes, nested too deeply to decode)"
    # Try a message before multiline text. The tag of field 1 is a newline byte, so a short message can look like text.
    message = _decode_message(value, max_depth=max_depth)
    if message is not None:
        return message
    is_text = text is not None and all(char.isprintable() or char in "\n\r\t" for char in text)
    return text if is_text else b64encode(value).decode()


@dataclass(frozen=True, slots=True)
class FieldChange:
    """A field that differs between two versions of an object. A value of None means that the field is absent."""

    path: str
    old: Any
    new: Any


def diff_manifests(old: Document, new: Document) -> tuple[FieldChange, ...]:
    """Compare two manifests, ignoring fields that the API server and controllers manage.

    List items are matched by name if their names are unique, and otherwise by index.
    """
    return tuple(_diff_values("", _user_fields(old), _user_fields(new)))


def _user_fields(document: Document) -> dict[str, Any]:
    metadata = {name: value for name, value in document["metadata"].items() if name not in _SYSTEM_METADATA}
    annotations = metadata.pop("annotations", None) or {}
    labels = metadata.pop("labels", None) or {}
    user_annotations = {name: value for name, value in annotations.items() if name not in _SYSTEM_ANNOTATIONS}
    user_labels = {name: value for name, value in labels.items() if name not in JOB_LABELS}
    rest = {name: value for name, value in document.items() if name not in ("status", "metadata", "apiVersion")}
    user_metadata = {"labels": user_labels, "annotations": user_annotations}
    return {**rest, "metadata": {**metadata, **{name: value for name, value in user_metadata.items() if value}}}


def _diff_values(path: str, old: Any, new: Any) -> Iterator[FieldChange]:
    if old == new:
        return
    old_children = _children(old)
    new_children = _children(new)
    if old_children is None or new_children is None:
        yield FieldChange(path, old, new)
        return

    old_order = list(old_children)
    new_order = list(new_children)
    if isinstance(old, list) and old_order != new_order and sorted(old_order) == sorted(new_order):
        yield FieldChange(path, [name[1:-1] for name in old_order], [name[1:-1] for name in new_order])

    separator = "" if isinstance(old or new, list) or not path else "."
    for name in dict.fromkeys([*old_order, *new_order]):
        yield from _diff_values(f"{path}{separator}{name}", old_children.get(name), new_children.get(name))


def _children(value: Any) -> dict[str, Any] | None:
    if isinstance(value, Mapping):
        return {str(name): part for name, part in value.items()}
    if not isinstance(value, list) or not all(isinstance(item, Mapping) for item in value):
        return None
    names = [item.get("name") for item in value]
    if None in names or len(set(names)) < len(names):
        names = list(range(len(value)))
    return {f"[{name}]": part for name, part in zip(names, value, strict=True)}


def _mask_raw_protobuf(document: Document) -> dict[str, Any]:
    kind = str(document["kind"])
    path = _SENSITIVE_FIELDS.get(str(document["kind"]), ())
    is_sensitive = _SENSITIVE_KIND.search(kind) is not None
    metadata = _mask_strings(document["metadata"], mask_all=False)
    if is_sensitive or path:
        copies = {
            name: secret_placeholder("")
            for name in _LAST_APPLIED_ANNOTATIONS
            if name in (metadata.get("annotations") or {})
        }
        if copies:
            metadata = {**metadata, "annotations": {**metadata["annotations"], **copies}}
    return {
        **document,
        "metadata": metadata,
        "fields": _mask_strings(document["fields"], mask_all=is_sensitive, path=path),
    }


def _mask_strings(value: Any, *, mask_all: bool, path: Sequence[int] = ()) -> Any:
    if isinstance(value, list):
        return [_mask_strings(child, mask_all=mask_all, path=path) for child in value]
    if isinstance(value, Mapping):
        return {
            name: _mask_strings(
                child, mask_all=mask_all or path == (name,), path=path[1:] if path[:1] == (name,) else ()
            )
            for name, child in value.items()
        }
    return secret_placeholder(value) if isinstance(value, str) and (mask_all or _SECRET_TEXT.search(value)) else value


def mask_secrets(document: Document) -> dict[str, Any]:
    """Return a copy of the manifest in which Secret data is replaced with placeholders.

    If the object was decoded without a schema, values that might be secrets are masked as well.
    """
    if _RAW_PROTOBUF_KEY in document:
        return {_RAW_PROTOBUF_KEY: _mask_raw_protobuf(document[_RAW_PROTOBUF_KEY])}
    if document.get("kind") != "Secret":
        return dict(document)
    result = deepcopy(dict(document))
    hidden_data = {
        name: secret_placeholder(value) for field in _SECRET_FIELDS for name, value in (result.get(field) or {}).items()
    }
    result.pop("stringData", None)  # the API server would accept the placeholder in this field
    if hidden_data:
        result["data"] = hidden_data
    annotations = result["metadata"].get("annotations") or {}
    annotations |= {name: secret_placeholder("") for name in _LAST_APPLIED_ANNOTATIONS if name in annotations}
    return result


def secret_placeholder(value: Any) -> str:
    """Return a placeholder that shows only the size of a secret value.

    The placeholder is not valid base64, so applying a masked Secret cannot overwrite a real one.
    """
    try:
        count = len(b64decode(str(value), validate=True))
    except (Error, ValueError):
        count = len(str(value))
    return f"(hidden, {count} {singular_or_plural(count, 'byte', 'bytes')})" if count else "(hidden)"


def mask_secret_changes(kind: str, changes: tuple[FieldChange, ...]) -> tuple[FieldChange, ...]:
    if kind != "Secret":
        return changes
    result = []
    for change in changes:
        if change.path.partition(".")[0] in _SECRET_FIELDS:
            old = secret_placeholder(change.old) if change.old else change.old
            new = secret_placeholder(change.new) if change.new else change.new
            result.append(FieldChange(change.path, old, new))
        else:
            result.append(change)
    return tuple(result)


def summarize_changes(kind: str, changes: Sequence[FieldChange]) -> str:
    """Summarize the first few changes on one line, with secrets masked."""
    shown = mask_secret_changes(kind, tuple(changes[:_MAX_SUMMARIZED_CHANGES]))
    descriptions = [f"{change.path} is {_abbreviate(change.new)} (was {_abbreviate(change.old)})" for change in shown]
    more = len(changes) - len(shown)
    return ", ".join(descriptions) + (f", and {more} more" if more > 0 else "")


def _abbreviate(value: Any) -> str:
    if value is None:
        return "missing"
    text = re.sub(r"\s+", " ", value if isinstance(value, str) else json.dumps(value, ensure_ascii=False))
    return text if len(text) <= 40 else f"{text[:37]}..."
