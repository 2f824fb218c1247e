"""What one value of etcd is as a Kubernetes object: its kind, its name, its metadata, and its body.

- A value that begins with `k8s\0` is protobuf (runtime.Unknown: 1 is the type, 2 the object), one that begins with a
  brace is JSON, and custom resources may be CBOR. All say their apiVersion and kind; the key says what the API calls
  the collection, and nothing else is taken from it.
- An encrypted value is an object too, as far as its key tells.
- What is no object of the API (address ranges, the leases of the API servers, its marks) is none here.

The fields of a body are read and cut by path, in protobuf and in JSON alike:
- A step of a path has the number of the one and the name of the other; only the fields that rules speak of have a step
  here.
- A repeated field is met as often as it is there: a path leads to all of its parts.
- Nothing is changed in place, and what is not cut stays to the byte.

CBOR becomes the JSON document that it stands for:
- Kubernetes writes texts and the names of fields as byte strings, and real bytes with a tag that says which text they
  are in JSON (apimachinery, runtime/serializer/cbor).
- What JSON has no word for was not written by an API server, and is a ValueError, as damaged bytes are. A few bytes
  that stand for millions of values are, too.
"""

from __future__ import annotations

import json
import math
import re
from base64 import b16encode, b64encode, urlsafe_b64encode
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import cached_property
from typing import Any, NamedTuple

from etcd_dr.domain.object_keys import ANY_PREFIX, ClusterKeys, KeyPlace, is_own_group
from etcd_dr.domain.protobuf import Malformed, encoded_field, fields, message_of, rewritten, signed

SELF_DESCRIBED = b"\xd9\xd9\xf7"
"""How such a value begins (RFC 8949, 3.4.6)."""
_ENCODINGS = {21: lambda raw: urlsafe_b64encode(raw).rstrip(b"="), 22: b64encode, 23: b16encode}
"""What bytes with a tag are in JSON (RFC 8949, 3.4.5.2)."""
_TIME = re.compile(r"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(\.\d+)?(Z|[+-]\d\d:\d\d)")
OWNER_SHAPE = {"kind": 1, "name": 3, "uid": 4, "apiVersion": 5, "controller": 6, "blockOwnerDeletion": 7}
"""The fields of an owner reference by name (meta/v1, OwnerReference)."""
_PROTOBUF = b"k8s\0"
_GOING = re.compile(rb"\x4a[\x02-\x20]\x08", re.DOTALL)
_ENCRYPTED = re.compile(rb"k8s:enc:([a-z]+):(v\d):([^:]*(?::[\w.+-]{2,63})*):", re.DOTALL)
"""A key's name may hold colons, as those of rotated keys do: `aescbckey-2026-03-09T09:46:54+01:00`. What follows is binary,
and looks like more of the name in one of some thousand values."""


class Step(NamedTuple):
    """One field: its number in protobuf, and its name in JSON."""

    number: int
    name: str


Path = tuple[Step, ...]
METADATA = Step(1, "metadata")
SPEC = Step(2, "spec")
STATUS = Step(3, "status")


@dataclass(frozen=True, slots=True)
class Body:
    """A message of protobuf, whose `content` are its bytes, or a value of JSON. Methods raise Malformed."""

    content: Any

    @property
    def is_json(self) -> bool:
        return not isinstance(self.content, bytes)

    def parts(self, *path: Step) -> Iterator[Body]:
        """Yield the messages at a path."""
        return (Body(value) for value in _values(self.content, path) if self.is_json or isinstance(value, bytes))

    def has(self, *path: Step) -> bool:
        return next(_values(self.content, path), None) is not None

    def text(self, *path: Step) -> str:
        """Return the text at a path, empty where there is none.

        Nor is there one where the path leads through something else than a message: the second field of a StorageClass is not
        its spec, but the name of its provisioner.
        """
        try:
            return next(self._texts(path), "")
        except Malformed:
            return ""

    def texts(self, *path: Step) -> tuple[str, ...]:
        return tuple(self._texts(path))

    def _texts(self, path: Path) -> Iterator[str]:
        for value in _values(self.content, path):
            if isinstance(value, bytes | str):
                yield value if isinstance(value, str) else value.decode(errors="replace")

    def numbers(self, *path: Step) -> tuple[int, ...]:
        found = (value for value in _values(self.content, path) if isinstance(value, int))
        return tuple(found if self.is_json else map(signed, found))

    def is_set(self, *path: Step) -> bool:
        """Whether a yes or no at a path is yes."""
        return 1 in self.numbers(*path)

    def entries(self, *path: Step) -> dict[str, str]:
        """Return a map of texts."""
        found: dict[str, str] = {}
        for value in _values(self.content, path):
            if isinstance(value, dict):
                found |= {str(name): str(each) for name, each in value.items()}
            elif isinstance(value, bytes):
                entry = message_of(value).texts
                found[entry.get(1, b"").decode(errors="replace")] = entry.get(2, b"").decode(errors="replace")
        return found

    def moment(self, *path: Step) -> datetime | None:
        for value in _values(self.content, path):
            seconds = dict(fields(value)).get(1) if isinstance(value, bytes) else None
            if isinstance(seconds, int) and 0 < seconds < 1 << 37:
                return datetime.fromtimestamp(seconds, UTC)
        found = _TIME.fullmatch(self.text(*path)) if self.is_json else None
        try:
            return datetime.fromisoformat(f"{found[1]}{found[3]}").astimezone(UTC) if found else None
        except (ValueError, OverflowError):  # a 31st of February
            return None

    def without(self, *path: Step, which: Callable[[Body], bool] = lambda _: True) -> Body:
        """Return the body without the fields at a path, or those of them that `which` picks."""

        def cut(value: Any) -> Any:
            if isinstance(value, list):
                return [each for each in value if not which(Body(each))] or None
            return None if which(Body(value)) else value

        return Body(_changed(self.content, path, cut))

    def without_entries(self, *path: Step, which: Callable[[str], bool]) -> Body:
        """Return the body without those entries of a map whose names `which` picks."""

        def cut(value: Any) -> Any:
            if isinstance(value, dict):
                return {name: each for name, each in value.items() if not which(name)} or None
            return None if isinstance(value, bytes) and which(Body(value).text(Step(1, ""))) else value

        return Body(_changed(self.content, path, cut))

    def having(self, *path: Step, value: Any, shape: Mapping[str, int] | None = None) -> Body:
        """Return the body with this at a path, in place of what was there: a text, a number, or a list of texts or of objects.

        `shape` numbers the fields of objects; others are left out. The last field of the path need not be there yet.
        """
        if shape is not None:
            value = [{name: each[name] for name in shape if each.get(name) is not None} for each in value]
        if self.is_json:
            return Body(_changed(self.content, path, lambda _: None if value == [] else value, makes=True))
        more = b"".join(
            encoded_field(path[-1].number, _message(each, shape or {}))
            for each in (value if isinstance(value, list) else [value])
        )
        kept = self.without(*path).content
        if len(path) == 1:
            return Body(kept + more)
        return Body(_changed(kept, path[:-1], lambda inner: inner + more if isinstance(inner, bytes) else inner))


def _message(value: Any, shape: Mapping[str, int]) -> Any:
    """Return an object as a message, and any other value as it is."""
    if not isinstance(value, dict):
        return value
    return b"".join(encoded_field(shape[name], each) for name, each in value.items())


def _values(content: Any, path: Path) -> Iterator[Any]:
    if isinstance(content, list):
        for each in content:
            yield from _values(each, path)
    elif not path:
        if content is not None:
            yield content
    elif isinstance(content, dict):
        yield from _values(content.get(path[0].name), path[1:])
    elif isinstance(content, bytes):
        for number, value in fields(content):
            if number == path[0].number:
                yield from _values(value, path[1:])


def _changed(content: Any, path: Path, change: Callable[[Any], Any], *, makes: bool = False) -> Any:
    """Return a body whose field at a path is changed; None takes it out. `makes`: in JSON also where it is missing."""
    if isinstance(content, bytes):
        return rewritten(content, [step.number for step in path], change)
    if isinstance(content, list):
        return [_changed(each, path, change, makes=makes) for each in content]
    name = path[0].name
    if not isinstance(content, dict) or (name not in content and not (makes and len(path) == 1)):
        return content
    inner = content.get(name)
    changed = _changed(inner, path[1:], change, makes=makes) if len(path) > 1 else change(inner)
    if changed is not None:
        return {**content, name: changed}
    return {key: each for key, each in content.items() if key != name}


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
    """What an object is called. `group` is empty for the core kinds, `namespace` for those of the whole cluster."""

    group: str
    kind: str
    namespace: str
    name: str

    def __str__(self) -> str:
        return f"{self.kind.lower()}/{self.name}"


@dataclass(frozen=True, slots=True)
class Owner:
    """An owner reference; `is_controller`: the owner makes and removes the object by itself."""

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
        """Return it as the API has it."""
        flags = {"controller": self.is_controller, "blockOwnerDeletion": self.blocks_deletion}
        named = {"apiVersion": self.api_version, "kind": self.kind, "name": self.name, "uid": self.uid}
        return {**named, **{name: True for name, said in flags.items() if said}}


@dataclass(frozen=True)
class StoredObject:
    """An object as one revision has it. `resource` is its collection, such as `deployments`; `encrypted`: the provider and
    key that would open it, and then the body is empty."""

    api_version: str
    kind: str
    resource: str
    body: Body
    revision: int = 0
    encrypted: str = ""
    place: tuple[str, str] = ("", "")
    """Namespace and name by the key, for an encrypted one."""

    @property
    def identity(self) -> Identity:
        return Identity(self.group, self.kind, self.namespace, self.name)

    @property
    def group(self) -> str:
        return group_of(self.api_version)

    @property
    def own_kind(self) -> str:
        """Its kind, if that is one of Kubernetes itself; empty for a custom resource, which may be called the same: Knative has
        a Service, Longhorn a Node."""
        return self.kind if is_own_group(self.group) else ""

    @property
    def own_resource(self) -> str:
        """Its collection, likewise."""
        return self.resource if is_own_group(self.group) else ""

    @cached_property
    def _metadata(self) -> Body:
        """The metadata, found once: a body may be a megabyte."""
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
        named = ("apiVersion", "kind", "name", "uid", "controller", "blockOwnerDeletion")
        api, kind, name, uid, controls, blocks = (Step(OWNER_SHAPE[each], each) for each in named)
        return tuple(
            Owner(
                ref.text(api), ref.text(kind), ref.text(name), ref.text(uid), ref.is_set(controls), ref.is_set(blocks)
            )
            for ref in self._metadata.parts(OWNERS)
        )

    @property
    def edit(self) -> tuple[object, ...]:
        """What changes when somebody edits the object, and not when a controller writes its status; a kind that counts no
        generations has no status, so that each write is an edit."""
        generation = next(iter(self._metadata.numbers(_GENERATION)), 0)
        said = {name: value for name, value in self.annotations.items() if "kubernetes.io/" not in name}
        return self.uid, generation or self.revision, self.labels, said

    @property
    def last_write(self) -> tuple[str, datetime | None]:
        """Return which program wrote it last, and when, as far as it says."""
        written = [
            (each.moment(Step(4, "time")), each.text(Step(1, "manager"))) for each in self._metadata.parts(MANAGERS)
        ]
        at, manager = max(((at, name) for at, name in written if at is not None), default=(self.created_at, ""))
        return manager, at

    @property
    def controller(self) -> Owner | None:
        """The owner that makes this object by itself; None: it has none."""
        return next((owner for owner in self.owners if owner.is_controller), None)

    @property
    def created_at(self) -> datetime | None:
        return self._metadata.moment(CREATED)

    @property
    def is_going(self) -> bool:
        """Whether its deletion had begun."""
        return self._metadata.has(DELETION)

    def with_body(self, body: Body) -> StoredObject:
        return replace(self, body=body)

    def encoded(self, *, api_version: str = "") -> bytes:
        """Return what the API takes: the bytes as they were stored, with another version in them where one is named."""
        version = api_version or self.api_version
        if self.body.is_json:
            return json.dumps({**self.body.content, "apiVersion": version, "kind": self.kind}).encode()
        kind = encoded_field(1, version) + encoded_field(2, self.kind)
        return _PROTOBUF + encoded_field(1, kind) + encoded_field(2, self.body.content)


def group_of(api_version: str) -> str:
    """Return the group of an apiVersion such as `apps/v1`; empty for `v1`."""
    return api_version.rpartition("/")[0]


def read_object(key: bytes, value: bytes, *, revision: int = 0, keys: ClusterKeys = ANY_PREFIX) -> StoredObject | None:
    """Return the object of a key and its value; None for what is no object of these `keys`. Damaged bytes are none, too."""
    place = keys.place_of(key)
    if place is None:
        return None
    try:
        if value.startswith(_PROTOBUF):
            envelope = message_of(value[len(_PROTOBUF) :]).texts
            said = message_of(envelope.get(1, b"")).texts
            return _named(said.get(1, b"").decode(), said.get(2, b"").decode(), envelope.get(2, b""), place, revision)
        if value.startswith((b"{", SELF_DESCRIBED)):
            document = json.loads(value) if value.startswith(b"{") else _document_from_cbor(value)
            return _named(document.get("apiVersion"), document.get("kind"), document, place, revision)
    except (Malformed, ValueError, RecursionError):
        return None
    sealed = _ENCRYPTED.match(value)
    if sealed is None:
        return None
    provider = sealed[1].decode()
    key_name = sealed[3].decode(errors="replace")
    return sealed_object(place, f"{provider} {key_name}", revision=revision)


def may_be_going(value: bytes) -> bool:
    """Whether an object may have a deletionTimestamp, told in a hundredth of the time that reading it takes.

    In protobuf that is field 9 of its metadata, a message that begins with its field 1.
    """
    return _GOING.search(value) is not None if value.startswith(_PROTOBUF) else b"deletionTimestamp" in value


def is_mark(key: bytes, value: bytes) -> bool:
    """Whether a value below one of `keys.MARKS` is a Namespace, and no resource of a definition that is called the same."""
    found = read_object(key, value)
    return found is None or bool(found.encrypted) or found.own_kind == "Namespace"


def sealed_object(place: KeyPlace, encrypted: str, *, revision: int = 0) -> StoredObject:
    """Return what the key tells of an object that stays closed. `encrypted` as in StoredObject."""
    namespace, name = ("", *place.rest)[-2:]
    return StoredObject(
        api_version=f"{place.group}/" if place.group else "",
        kind=_singular(place.resource),
        resource=place.resource,
        body=Body({}),
        revision=revision,
        encrypted=encrypted,
        place=(namespace, name),
    )


def _named(api_version: Any, kind: Any, content: Any, place: KeyPlace, revision: int) -> StoredObject | None:
    """Return an object that says what it is, and whose names fit into a path, as the API server demands
    (path.ValidatePathSegmentName)."""
    if not isinstance(api_version, str) or not isinstance(kind, str) or not kind:
        return None
    found = StoredObject(api_version, kind, place.resource, Body(content), revision)
    names = (found.name, found.namespace)
    return (
        found if found.name and not any(name in (".", "..") or "/" in name or "%" in name for name in names) else None
    )


def _singular(resource: str) -> str:
    """Return the best guess at a kind, for an object that cannot be read."""
    usual = {"configmaps": "ConfigMap", "endpoints": "Endpoints", "secrets": "Secret"}
    for plural, single in (("ies", "y"), ("sses", "ss"), ("s", "")):
        if resource.endswith(plural):
            return usual.get(resource, (resource.removesuffix(plural) + single).capitalize())
    return resource.capitalize()


def _document_from_cbor(value: bytes) -> dict[str, Any]:
    """Return the document of a value that begins as described. Raises ValueError."""
    import cbor2  # noqa: PLC0415 - hardly any cluster has such values

    try:
        decoded = cbor2.loads(value[len(SELF_DESCRIBED) :])
    except (cbor2.CBORError, ArithmeticError, TypeError) as error:
        raise ValueError(f"invalid CBOR: {error}") from error
    document = _Translation(left=len(value)).json_of(decoded)
    if not isinstance(document, dict):
        raise ValueError("the CBOR value is not an object")  # noqa: TRY004 - the bytes are damaged, not the call
    return document


class _Translation:
    def __init__(self, *, left: int) -> None:
        self._left = left  # each value takes a byte at least, unless others refer to it

    def json_of(self, value: Any) -> Any:
        self._left -= 1
        if self._left < 0:
            raise ValueError("the CBOR document exceeds the expansion limit")
        if isinstance(value, Mapping):
            return {_text(name): self.json_of(each) for name, each in value.items()}
        if isinstance(value, list | tuple):
            return [self.json_of(each) for each in value]
        return _scalar(value)


def _scalar(value: Any) -> Any:
    import cbor2  # noqa: PLC0415 - as above

    if isinstance(value, cbor2.CBORTag) and value.tag in _ENCODINGS and isinstance(value.value, bytes):
        return _ENCODINGS[value.tag](value.value).decode()
    if isinstance(value, bytes | str):
        return _text(value)
    is_number = (isinstance(value, int) and -(1 << 63) <= value < 1 << 64) or (
        isinstance(value, float) and math.isfinite(value)
    )
    if value is None or is_number:
        return value
    raise ValueError(f"cannot convert a value of type {type(value).__name__} to JSON")


def _text(value: Any) -> str:
    if isinstance(value, bytes):
        return value.decode()
    if isinstance(value, str):
        return value
    raise ValueError(f"a field name must be a string, not {type(value).__name__}")
