"""A stored object as a document that people read, what of it can be applied, and what differs between then and now;
secrets hidden.

- Custom resources are stored as JSON. ConfigMaps and Secrets are so plain, and so often what is looked for while no API
  server answers, that their few fields are named here; no other kind has a schema in this product. A Secret is also
  better not sent anywhere to be shown: a dry run would carry it to webhooks and into the audit log.
- What no server translates is shown by the numbers of its fields, below one name of our own, so that nobody applies it.
- A document says all that the object was. `applicable` leaves out what a create leaves out (preparing): an owner that
  is gone would take the object along.
- What the server and controllers write is no difference. Items of a list that have names are compared by name, others
  by their place. Another order is a change of the whole list.
- What a Secret holds is shown as its size. The text is no base64, so that a masked Secret can never be applied over a
  real one.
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

from etcd_dr.domain.objects.preparing import for_create, with_new_addresses
from etcd_dr.domain.objects.resources import definition_v1
from etcd_dr.domain.objects.rules import JOB_LABELS, SECRET_TYPE
from etcd_dr.domain.objects.stored import FINALIZERS, METADATA, Body, Step, StoredObject
from etcd_dr.domain.protobuf import Malformed, fields, signed
from etcd_dr.domain.text import for_count
from etcd_dr.domain.timestamps import exact_time_document

_DATA = Step(2, "data")
_BINARY = Step(3, "binaryData")
_IMMUTABLE = {"ConfigMap": Step(4, "immutable"), "Secret": Step(5, "immutable")}
_OF_ITS_LIFE = (
    *("deletionGracePeriodSeconds", "deletionTimestamp", "generation"),
    *("managedFields", "resourceVersion", "selfLink", "uid"),
)
_UNTRANSLATED = "protobuf"
"""The one name at the top of what is shown without a schema. Without an apiVersion and a kind there, nothing takes it."""
_MOST_LEVELS = 16
Document = Mapping[str, Any]
_COPIES = (
    "kapp.k14s.io/original",
    "kubectl.kubernetes.io/last-applied-configuration",
    "objectset.rio.cattle.io/applied",
)
"""Annotations in which tools keep all that they applied: what a Secret holds, too."""
_OWN_METADATA = (
    *("creationTimestamp", "deletionGracePeriodSeconds", "deletionTimestamp", "finalizers", "generation"),
    *("managedFields", "ownerReferences", "resourceVersion", "selfLink", "uid"),
)
_OWN_ANNOTATIONS = (
    *("deployment.kubernetes.io/revision", "kubernetes.io/service-account.uid", *_COPIES),
    *("pv.kubernetes.io/bind-completed", "pv.kubernetes.io/bound-by-controller"),
)
_SECRET_FIELDS = ("data", "stringData")
_MOST_CHANGES = 3
_SECRETIVE = re.compile("credential|oauth|password|secret|token|^Template", re.IGNORECASE)
"""Kinds without a schema here that may hold nothing but secrets; OpenShift's templates have whole Secrets in them."""
_SECRETIVE_FIELDS = {"BuildConfig": (2, 1)}
"""Likewise one field: the triggers of OpenShift's builds have the words that webhooks must know (build/v1, generated.proto)."""
_SECRET_TEXT = re.compile(r'PRIVATE KEY-----|"auths?"\s*:|"kind"\s*:\s*"Secret"')
"""What is a secret wherever it stands: a Route has the key of its certificate."""


def document_of(found: StoredObject) -> dict[str, Any] | None:
    """Return the object as the API would show it; None: only a server can translate it."""
    if found.body.is_json:
        return as_manifest(found, {**found.body.content, "apiVersion": found.api_version, "kind": found.kind})
    content: dict[str, Any]
    if found.own_kind == "ConfigMap":
        content = {"data": found.body.entries(_DATA), "binaryData": _encoded(found.body, _BINARY)}
    elif found.own_kind == "Secret":
        content = {"data": _encoded(found.body, _DATA), "type": found.body.text(SECRET_TYPE)}
    else:
        return None
    if found.body.is_set(_IMMUTABLE[found.kind]):
        content["immutable"] = True
    kept = {name: value for name, value in content.items() if value}
    return as_manifest(found, {"apiVersion": found.api_version, "kind": found.kind, **kept})


def _encoded(body: Body, step: Step) -> dict[str, str]:
    """Return a map of bytes in base64, as the API shows it."""
    found = {}
    for entry in body.parts(step):
        said = dict(fields(entry.content))
        key = said.get(1, b"")
        value = said.get(2, b"")
        if isinstance(key, bytes) and isinstance(value, bytes):
            found[key.decode(errors="replace")] = b64encode(value).decode()
    return found


def as_manifest(found: StoredObject, document: dict[str, Any]) -> dict[str, Any]:
    """Return what a server or the object itself says, with the metadata of then, less what only counted in its old life."""
    order = ("apiVersion", "kind", "metadata")
    rest = {name: value for name, value in document.items() if name not in order}
    return {"apiVersion": document["apiVersion"], "kind": document["kind"], "metadata": _metadata(found), **rest}


def _metadata(found: StoredObject) -> dict[str, Any]:
    if found.body.is_json:
        said = {name: value for name, value in found.body.content["metadata"].items() if name not in _OF_ITS_LIFE}
    else:
        all_said = {
            "labels": found.labels,
            "annotations": found.annotations,
            "ownerReferences": [owner.document() for owner in found.owners],
            "finalizers": list(found.body.texts(METADATA, FINALIZERS)),
        }
        said = {name: value for name, value in all_said.items() if value}
    named = {"name": found.name, **({"namespace": found.namespace} if found.namespace else {})}
    if found.created_at is not None:
        said["creationTimestamp"] = exact_time_document(found.created_at)
    return {**named, **{name: value for name, value in said.items() if name not in named}}


def applicable(
    found: StoredObject, document: dict[str, Any], *, needs_addresses: bool = False
) -> tuple[dict[str, Any], tuple[str, ...]]:
    """Return the document as `kubectl apply` makes the same object of it, and the paths of what was left out for that.

    `needs_addresses`: those of a Service are not to be had any more.
    """
    whole = definition_v1(document) if found.own_kind == "CustomResourceDefinition" else document
    prepared = for_create(found.with_body(Body(whole)), living_owners=())
    body = with_new_addresses(prepared).body if needs_addresses else prepared.body
    ready: dict[str, Any] = body.content
    left_out = tuple(_lost(whole, ready))
    # The server would refuse to change it where the object lives, and sets it where not.
    metadata = {name: value for name, value in ready["metadata"].items() if name != "creationTimestamp"}
    return {**ready, "metadata": metadata}, left_out


def _lost(before: Any, after: Any, path: str = "") -> Iterator[str]:
    if isinstance(before, dict) and isinstance(after, dict):
        for name, value in before.items():
            inner = f"{path}.{name}" if path else name
            if name in after:
                yield from _lost(value, after[name], inner)
            else:
                yield inner
    elif isinstance(before, list) and isinstance(after, list) and len(before) == len(after):
        for place, (then, now) in enumerate(zip(before, after, strict=True)):
            yield from _lost(then, now, f"{path}[{place}]")
    elif before != after:
        yield path


def by_numbers(found: StoredObject) -> dict[str, Any]:
    """Return what can be read without a schema: metadata, and the other fields by their numbers in protobuf."""
    said = _message(found.body.content, levels=_MOST_LEVELS) or {}
    inner = {"apiVersion": found.api_version, "kind": found.kind, "metadata": _metadata(found)}
    return {_UNTRANSLATED: {**inner, "fields": {number: each for number, each in said.items() if number != 1}}}


def _message(raw: bytes, *, levels: int) -> dict[int, Any] | None:
    """Return the fields of a message; None: the bytes are none."""
    try:
        parts = list(fields(raw))
    except Malformed:
        return None
    found: dict[int, Any] = {}
    for number, value in parts:
        found.setdefault(number, []).append(_guessed(value, levels=levels - 1))
    return {number: values[0] if len(values) == 1 else values for number, values in found.items()}


def _guessed(value: int | bytes, *, levels: int) -> Any:
    """Return a number, a text, a message, or bytes in base64, whichever it most likely is."""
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
    # A short message may look like text that begins with an empty line: its first field is often 1, which is a newline.
    message = _message(value, levels=levels)
    if message is not None:
        return message
    is_text = text is not None and all(each.isprintable() or each in "\n\r\t" for each in text)
    return text if is_text else b64encode(value).decode()


@dataclass(frozen=True, slots=True)
class FieldChange:
    """One field that differs; None: it is not there."""

    path: str
    then: Any
    now: Any


def changes_between(then: Document, now: Document) -> tuple[FieldChange, ...]:
    """Return what differs, field by field."""
    return tuple(_changes("", _said(then), _said(now)))


def _said(document: Document) -> dict[str, Any]:
    """Return what people say in an object."""
    metadata = {name: value for name, value in document["metadata"].items() if name not in _OWN_METADATA}
    annotations = metadata.pop("annotations", None) or {}
    labels = metadata.pop("labels", None) or {}
    kept = {name: value for name, value in annotations.items() if name not in _OWN_ANNOTATIONS}
    marked = {name: value for name, value in labels.items() if name not in JOB_LABELS}
    rest = {name: value for name, value in document.items() if name not in ("status", "metadata", "apiVersion")}
    said = {"labels": marked, "annotations": kept}
    return {**rest, "metadata": {**metadata, **{name: value for name, value in said.items() if value}}}


def _changes(path: str, then: Any, now: Any) -> Iterator[FieldChange]:
    if then == now:
        return
    mapped = _by_name(then), _by_name(now)
    if mapped[0] is None or mapped[1] is None:
        yield FieldChange(path, then, now)
        return
    orders = list(mapped[0]), list(mapped[1])
    if isinstance(then, list) and orders[0] != orders[1] and sorted(orders[0]) == sorted(orders[1]):
        yield FieldChange(path, *([name[1:-1] for name in order] for order in orders))
    for name in dict.fromkeys([*mapped[0], *mapped[1]]):
        inner = f"{path}{name}" if isinstance(then or now, list) else f"{path}.{name}" if path else name
        yield from _changes(inner, mapped[0].get(name), mapped[1].get(name))


def _by_name(value: Any) -> dict[str, Any] | None:
    """Return the parts of a value by the names that they have in a path; None: it has no parts."""
    if isinstance(value, Mapping):
        return {str(name): part for name, part in value.items()}
    if not isinstance(value, list) or not all(isinstance(each, Mapping) for each in value):
        return None
    names = [each.get("name") for each in value]
    if None in names or len(set(names)) < len(names):
        names = list(range(len(value)))
    return {f"[{name}]": part for name, part in zip(names, value, strict=True)}


def _masked_numbers(said: Document) -> dict[str, Any]:
    """Return what was read without a schema, with what is or may be secret hidden."""
    kind = str(said["kind"])
    path = _SECRETIVE_FIELDS.get(str(said["kind"]), ())
    is_secretive = _SECRETIVE.search(kind) is not None
    metadata = _without_texts(said["metadata"], is_hidden=False)
    if is_secretive or path:
        copies = {name: hidden("") for name in _COPIES if name in (metadata.get("annotations") or {})}
        metadata = {**metadata, **({"annotations": {**metadata["annotations"], **copies}} if copies else {})}
    return {**said, "metadata": metadata, "fields": _without_texts(said["fields"], is_hidden=is_secretive, path=path)}


def _without_texts(value: Any, *, is_hidden: bool, path: Sequence[int] = ()) -> Any:
    """Return a value with its secret texts hidden; `is_hidden`: all of them, `path`: those below these fields."""
    if isinstance(value, list):
        return [_without_texts(each, is_hidden=is_hidden, path=path) for each in value]
    if isinstance(value, Mapping):
        return {
            name: _without_texts(
                each, is_hidden=is_hidden or path == (name,), path=path[1:] if path[:1] == (name,) else ()
            )
            for name, each in value.items()
        }
    return hidden(value) if isinstance(value, str) and (is_hidden or _SECRET_TEXT.search(value)) else value


def masked(document: Document) -> dict[str, Any]:
    """Return the document with what a Secret holds hidden, and what may be secret in one without a schema; any other as it is."""
    if _UNTRANSLATED in document:
        return {_UNTRANSLATED: _masked_numbers(document[_UNTRANSLATED])}
    if document.get("kind") != "Secret":
        return dict(document)
    shown = deepcopy(dict(document))
    hidden_data = {name: hidden(value) for field in _SECRET_FIELDS for name, value in (shown.get(field) or {}).items()}
    shown.pop("stringData", None)  # any text would be taken there
    if hidden_data:
        shown["data"] = hidden_data
    annotations = shown["metadata"].get("annotations") or {}
    annotations |= {name: hidden("") for name in _COPIES if name in annotations}
    return shown


def hidden(value: Any) -> str:
    """Return what is shown in place of a secret value."""
    try:
        count = len(b64decode(str(value), validate=True))
    except (Error, ValueError):
        count = len(str(value))
    return f"(hidden, {count} {for_count(count, 'byte', 'bytes')})" if count else "(hidden)"


def masked_changes(kind: str, changes: tuple[FieldChange, ...]) -> tuple[FieldChange, ...]:
    """Return changes of an object of this kind; those of a Secret's content say only that there are some."""
    if kind != "Secret":
        return changes
    return tuple(
        FieldChange(each.path, each.then and hidden(each.then), each.now and hidden(each.now))
        if each.path.partition(".")[0] in _SECRET_FIELDS
        else each
        for each in changes
    )


def changes_told(kind: str, changes: Sequence[FieldChange]) -> str:
    """Return the first changes in one line, secrets hidden."""
    shown = masked_changes(kind, tuple(changes[:_MOST_CHANGES]))
    told = [f"{each.path} is {_brief(each.now)} (was {_brief(each.then)})" for each in shown]
    more = len(changes) - len(shown)
    return ", ".join(told) + (f", and {more} more" if more > 0 else "")


def _brief(value: Any) -> str:
    if value is None:
        return "missing"
    text = re.sub(r"\s+", " ", value if isinstance(value, str) else json.dumps(value, ensure_ascii=False))
    return text if len(text) <= 40 else f"{text[:37]}..."
