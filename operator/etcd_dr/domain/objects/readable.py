"""Converts stored objects to readable manifests, compares them and masks their secrets.

Custom resources are stored as JSON and need no schema. The only protobuf kinds decoded locally are ConfigMap and
Secret, which are simple and often needed while the API server is down. Local decoding also keeps Secrets away from
admission webhooks and the audit log, which a server-side dry run would not. If no API server can decode another kind,
it is displayed by protobuf field number.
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

from etcd_dr.domain.objects.body import Body, Step
from etcd_dr.domain.objects.preparing import for_create, with_new_addresses
from etcd_dr.domain.objects.resources import definition_v1
from etcd_dr.domain.objects.rules import JOB_LABELS, SECRET_TYPE
from etcd_dr.domain.objects.stored import FINALIZERS, METADATA, StoredObject
from etcd_dr.domain.protobuf import Malformed, fields, signed
from etcd_dr.domain.text import for_count
from etcd_dr.domain.timestamps import exact_time_document

_DATA = Step(2, "data")
_BINARY = Step(3, "binaryData")
_IMMUTABLE = {"ConfigMap": Step(4, "immutable"), "Secret": Step(5, "immutable")}
_OF_ITS_LIFE = (
    "deletionGracePeriodSeconds",
    "deletionTimestamp",
    "generation",
    "managedFields",
    "resourceVersion",
    "selfLink",
    "uid",
)
_UNTRANSLATED = "protobuf"
"""The top-level key that wraps an object decoded without a schema, so that kubectl cannot apply the output."""
_MOST_LEVELS = 16
Document = Mapping[str, Any]
_COPIES = (
    "kapp.k14s.io/original",
    "kubectl.kubernetes.io/last-applied-configuration",
    "objectset.rio.cattle.io/applied",
)
"""Annotations in which deployment tools store a copy of the applied manifest, including any Secret data."""
_OWN_METADATA = (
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
_OWN_ANNOTATIONS = (
    "deployment.kubernetes.io/revision",
    "kubernetes.io/service-account.uid",
    *_COPIES,
    "pv.kubernetes.io/bind-completed",
    "pv.kubernetes.io/bound-by-controller",
)
_SECRET_FIELDS = ("data", "stringData")
_MOST_CHANGES = 3
_SECRETIVE = re.compile("credential|oauth|password|secret|token|^Template", re.IGNORECASE)
"""Matches kinds in which any field may be secret. For example, OpenShift Templates can embed Secrets."""
_SECRETIVE_FIELDS = {"BuildConfig": (2, 1)}
"""Protobuf paths of sensitive fields. OpenShift build triggers contain webhook secrets (build/v1, generated.proto)."""
_SECRET_TEXT = re.compile(r'PRIVATE KEY-----|"auths?"\s*:|"kind"\s*:\s*"Secret"')
"""Matches text that is secret in any field, such as the TLS private key of an OpenShift Route."""


def document_of(obj: StoredObject) -> dict[str, Any] | None:
    """Return the object as a manifest, or None if decoding it requires an API server."""
    if obj.body.is_json:
        return as_manifest(obj, {**obj.body.content, "apiVersion": obj.api_version, "kind": obj.kind})
    content: dict[str, Any]
    if obj.own_kind == "ConfigMap":
        content = {"data": obj.body.entries(_DATA), "binaryData": _encoded(obj.body, _BINARY)}
    elif obj.own_kind == "Secret":
        content = {"data": _encoded(obj.body, _DATA), "type": obj.body.text(SECRET_TYPE)}
    else:
        return None
    if obj.body.is_set(_IMMUTABLE[obj.kind]):
        content["immutable"] = True
    nonempty = {name: value for name, value in content.items() if value}
    return as_manifest(obj, {"apiVersion": obj.api_version, "kind": obj.kind, **nonempty})


def _encoded(body: Body, step: Step) -> dict[str, str]:
    """Decode a protobuf map with binary values, encoding each value in base64 as the Kubernetes API does."""
    entries = {}
    for entry in body.parts(step):
        entry_fields = dict(fields(entry.content))
        key = entry_fields.get(1, b"")
        value = entry_fields.get(2, b"")
        if isinstance(key, bytes) and isinstance(value, bytes):
            entries[key.decode(errors="replace")] = b64encode(value).decode()
    return entries


def as_manifest(obj: StoredObject, document: dict[str, Any]) -> dict[str, Any]:
    """Return `document` with the stored object's metadata, omitting instance-specific fields such as the UID."""
    order = ("apiVersion", "kind", "metadata")
    rest = {name: value for name, value in document.items() if name not in order}
    return {"apiVersion": document["apiVersion"], "kind": document["kind"], "metadata": _metadata(obj), **rest}


def _metadata(obj: StoredObject) -> dict[str, Any]:
    if obj.body.is_json:
        metadata = {name: value for name, value in obj.body.content["metadata"].items() if name not in _OF_ITS_LIFE}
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
        metadata["creationTimestamp"] = exact_time_document(obj.created_at)
    return {**identity, **{name: value for name, value in metadata.items() if name not in identity}}


def applicable(
    obj: StoredObject, document: dict[str, Any], *, needs_addresses: bool = False
) -> tuple[dict[str, Any], tuple[str, ...]]:
    """Return a manifest that is safe for `kubectl apply`, and the paths of the fields that were removed.

    For example, a reference to a deleted owner would cause the new object to be garbage collected. Set
    `needs_addresses` if a Service's original addresses are no longer available.
    """
    original = definition_v1(document) if obj.own_kind == "CustomResourceDefinition" else document
    prepared = for_create(obj.with_body(Body(original)), living_owners=())
    body = with_new_addresses(prepared).body if needs_addresses else prepared.body
    manifest: dict[str, Any] = body.content
    removed_paths = tuple(_lost(original, manifest))
    # The API server sets `creationTimestamp` on new objects and rejects changes to it on existing ones.
    metadata = {name: value for name, value in manifest["metadata"].items() if name != "creationTimestamp"}
    return {**manifest, "metadata": metadata}, removed_paths


def _lost(before: Any, after: Any, path: str = "") -> Iterator[str]:
    if isinstance(before, dict) and isinstance(after, dict):
        for name, value in before.items():
            child_path = f"{path}.{name}" if path else name
            if name in after:
                yield from _lost(value, after[name], child_path)
            else:
                yield child_path
    elif isinstance(before, list) and isinstance(after, list) and len(before) == len(after):
        for index, (old, new) in enumerate(zip(before, after, strict=True)):
            yield from _lost(old, new, f"{path}[{index}]")
    elif before != after:
        yield path


def by_numbers(obj: StoredObject) -> dict[str, Any]:
    """Decode an object without its schema. All fields except the metadata are keyed by protobuf field number."""
    decoded = _message(obj.body.content, levels=_MOST_LEVELS) or {}
    header = {"apiVersion": obj.api_version, "kind": obj.kind, "metadata": _metadata(obj)}
    return {_UNTRANSLATED: {**header, "fields": {number: value for number, value in decoded.items() if number != 1}}}


def _message(raw: bytes, *, levels: int) -> dict[int, Any] | None:
    """Decode a protobuf message by field number, or return None if the bytes are not a valid message."""
    try:
        parts = list(fields(raw))
    except Malformed:
        return None
    values_by_number: dict[int, Any] = {}
    for number, value in parts:
        values_by_number.setdefault(number, []).append(_guessed(value, levels=levels - 1))
    return {number: values[0] if len(values) == 1 else values for number, values in values_by_number.items()}


def _guessed(value: int | bytes, *, levels: int) -> Any:
    """Guess the type of a protobuf value, and decode it as a number, string, nested message or base64 data."""
    if isinstance(value, int):
        return signed(value)
    try:
        text = value.decode()
    except UnicodeDecodeError:
        text = None
    if text is not None and text.isprintable():
        return text
    if not levels:
        return f"({len(value)} bytes, nested too deeply to decode)"
    # Try a message before multiline text. The tag of field 1 is a newline byte, so a short message can look like text.
    message = _message(value, levels=levels)
    if message is not None:
        return message
    is_text = text is not None and all(char.isprintable() or char in "\n\r\t" for char in text)
    return text if is_text else b64encode(value).decode()


@dataclass(frozen=True, slots=True)
class FieldChange:
    """A field that differs between two versions of an object. A value of None means that the field is absent."""

    path: str
    then: Any
    now: Any


def changes_between(old: Document, new: Document) -> tuple[FieldChange, ...]:
    """Compare two manifests field by field, ignoring fields that the API server and controllers manage.

    List items are matched by name if they have unique names, and otherwise by index. Reordering is reported as a change
    to the list itself.
    """
    return tuple(_changes("", _said(old), _said(new)))


def _said(document: Document) -> dict[str, Any]:
    """Return the manifest without its status, API version and system-managed metadata."""
    metadata = {name: value for name, value in document["metadata"].items() if name not in _OWN_METADATA}
    annotations = metadata.pop("annotations", None) or {}
    labels = metadata.pop("labels", None) or {}
    user_annotations = {name: value for name, value in annotations.items() if name not in _OWN_ANNOTATIONS}
    user_labels = {name: value for name, value in labels.items() if name not in JOB_LABELS}
    rest = {name: value for name, value in document.items() if name not in ("status", "metadata", "apiVersion")}
    user_metadata = {"labels": user_labels, "annotations": user_annotations}
    return {**rest, "metadata": {**metadata, **{name: value for name, value in user_metadata.items() if value}}}


def _changes(path: str, old: Any, new: Any) -> Iterator[FieldChange]:
    if old == new:
        return
    old_children = _by_name(old)
    new_children = _by_name(new)
    if old_children is None or new_children is None:
        yield FieldChange(path, old, new)
        return

    old_order = list(old_children)
    new_order = list(new_children)
    if isinstance(old, list) and old_order != new_order and sorted(old_order) == sorted(new_order):
        yield FieldChange(path, [name[1:-1] for name in old_order], [name[1:-1] for name in new_order])

    separator = "" if isinstance(old or new, list) or not path else "."
    for name in dict.fromkeys([*old_order, *new_order]):
        yield from _changes(f"{path}{separator}{name}", old_children.get(name), new_children.get(name))


def _by_name(value: Any) -> dict[str, Any] | None:
    """Return the children of a mapping or list of mappings, keyed by path segment, or None for any other value."""
    if isinstance(value, Mapping):
        return {str(name): part for name, part in value.items()}
    if not isinstance(value, list) or not all(isinstance(item, Mapping) for item in value):
        return None
    names = [item.get("name") for item in value]
    if None in names or len(set(names)) < len(names):
        names = list(range(len(value)))
    return {f"[{name}]": part for name, part in zip(names, value, strict=True)}


def _masked_numbers(document: Document) -> dict[str, Any]:
    """Mask potential secrets in an object that was decoded without a schema."""
    kind = str(document["kind"])
    path = _SECRETIVE_FIELDS.get(str(document["kind"]), ())
    is_sensitive = _SECRETIVE.search(kind) is not None
    metadata = _without_texts(document["metadata"], is_hidden=False)
    if is_sensitive or path:
        copies = {name: hidden("") for name in _COPIES if name in (metadata.get("annotations") or {})}
        if copies:
            metadata = {**metadata, "annotations": {**metadata["annotations"], **copies}}
    return {
        **document,
        "metadata": metadata,
        "fields": _without_texts(document["fields"], is_hidden=is_sensitive, path=path),
    }


def _without_texts(value: Any, *, is_hidden: bool, path: Sequence[int] = ()) -> Any:
    """Recursively mask strings that look like secrets or are located under `path`, or all strings if `mask_all` is
    set.
    """
    if isinstance(value, list):
        return [_without_texts(child, is_hidden=is_hidden, path=path) for child in value]
    if isinstance(value, Mapping):
        return {
            name: _without_texts(
                child, is_hidden=is_hidden or path == (name,), path=path[1:] if path[:1] == (name,) else ()
            )
            for name, child in value.items()
        }
    return hidden(value) if isinstance(value, str) and (is_hidden or _SECRET_TEXT.search(value)) else value


def masked(document: Document) -> dict[str, Any]:
    """Return a copy of a manifest with Secret data masked.

    Potential secrets in objects decoded without a schema are also masked. Other manifests are copied unchanged.
    """
    if _UNTRANSLATED in document:
        return {_UNTRANSLATED: _masked_numbers(document[_UNTRANSLATED])}
    if document.get("kind") != "Secret":
        return dict(document)
    result = deepcopy(dict(document))
    hidden_data = {name: hidden(value) for field in _SECRET_FIELDS for name, value in (result.get(field) or {}).items()}
    result.pop("stringData", None)  # the API server would accept the placeholder in this field
    if hidden_data:
        result["data"] = hidden_data
    annotations = result["metadata"].get("annotations") or {}
    annotations |= {name: hidden("") for name in _COPIES if name in annotations}
    return result


def hidden(value: Any) -> str:
    """Return a placeholder that shows only the size of a secret value.

    The placeholder is not valid base64, so applying a masked Secret cannot overwrite a real one.
    """
    try:
        count = len(b64decode(str(value), validate=True))
    except (Error, ValueError):
        count = len(str(value))
    return f"(hidden, {count} {for_count(count, 'byte', 'bytes')})" if count else "(hidden)"


def masked_changes(kind: str, changes: tuple[FieldChange, ...]) -> tuple[FieldChange, ...]:
    """Mask the old and new values of any changes to a Secret's data."""
    if kind != "Secret":
        return changes
    result = []
    for change in changes:
        if change.path.partition(".")[0] in _SECRET_FIELDS:
            old = hidden(change.then) if change.then else change.then
            new = hidden(change.now) if change.now else change.now
            result.append(FieldChange(change.path, old, new))
        else:
            result.append(change)
    return tuple(result)


def changes_told(kind: str, changes: Sequence[FieldChange]) -> str:
    """Summarize the first few changes on one line, with secrets masked."""
    shown = masked_changes(kind, tuple(changes[:_MOST_CHANGES]))
    descriptions = [f"{change.path} is {_brief(change.now)} (was {_brief(change.then)})" for change in shown]
    more = len(changes) - len(shown)
    return ", ".join(descriptions) + (f", and {more} more" if more > 0 else "")


def _brief(value: Any) -> str:
    if value is None:
        return "missing"
    text = re.sub(r"\s+", " ", value if isinstance(value, str) else json.dumps(value, ensure_ascii=False))
    return text if len(text) <= 40 else f"{text[:37]}..."
