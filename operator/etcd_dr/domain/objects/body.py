"""Reads and edits the fields of protobuf and JSON objects by path, without a schema."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, NamedTuple

from etcd_dr.domain.protobuf import (
    MalformedProtobuf,
    encode_field,
    iter_fields,
    parse_protobuf,
    rewrite_fields,
    to_int64,
)

_TIME = re.compile(r"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(\.\d+)?(Z|[+-]\d\d:\d\d)")


class ObjectField(NamedTuple):
    """A field of a Kubernetes object, identified by its protobuf number and its JSON name."""

    number: int
    name: str


FieldPath = tuple[ObjectField, ...]


@dataclass(frozen=True, slots=True)
class ObjectBody:
    """An immutable protobuf message or JSON value whose fields are accessed by path.

    A path through a repeated field matches every element. Edits return a copy and preserve all other fields byte for
    byte. Invalid protobuf data raises MalformedProtobuf.
    """

    content: Any

    @property
    def is_json(self) -> bool:
        return not isinstance(self.content, bytes)

    def parts(self, *path: ObjectField) -> Iterator[ObjectBody]:
        return (
            ObjectBody(value) for value in _values_at(self.content, path) if self.is_json or isinstance(value, bytes)
        )

    def has(self, *path: ObjectField) -> bool:
        return next(_values_at(self.content, path), None) is not None

    def text(self, *path: ObjectField) -> str:
        """Return the string at a field path, or an empty string if the field is absent.

        The result is also empty if an intermediate field is not a message. For example, protobuf field 2 is usually the
        spec, but in a StorageClass it is the provisioner name.
        """
        try:
            return next(self._texts(path), "")
        except MalformedProtobuf:
            return ""

    def texts(self, *path: ObjectField) -> tuple[str, ...]:
        return tuple(self._texts(path))

    def _texts(self, path: FieldPath) -> Iterator[str]:
        for value in _values_at(self.content, path):
            if isinstance(value, bytes | str):
                yield value if isinstance(value, str) else value.decode(errors="replace")

    def numbers(self, *path: ObjectField) -> tuple[int, ...]:
        integers = (value for value in _values_at(self.content, path) if isinstance(value, int))
        return tuple(integers if self.is_json else map(to_int64, integers))

    def number(self, *path: ObjectField) -> int:
        return next(iter(self.numbers(*path)), 0)

    def is_true(self, *path: ObjectField) -> bool:
        return 1 in self.numbers(*path)

    def entries(self, *path: ObjectField) -> dict[str, str]:
        entries: dict[str, str] = {}
        for value in _values_at(self.content, path):
            if isinstance(value, dict):
                entries |= {str(name): str(item) for name, item in value.items()}
            elif isinstance(value, bytes):
                entry = parse_protobuf(value).byte_strings
                entries[entry.get(1, b"").decode(errors="replace")] = entry.get(2, b"").decode(errors="replace")
        return entries

    def timestamp(self, *path: ObjectField) -> datetime | None:
        for value in _values_at(self.content, path):
            seconds = dict(iter_fields(value)).get(1) if isinstance(value, bytes) else None
            if isinstance(seconds, int) and 0 < seconds < 1 << 37:
                return datetime.fromtimestamp(seconds, UTC)
        match = _TIME.fullmatch(self.text(*path)) if self.is_json else None
        try:
            return datetime.fromisoformat(f"{match[1]}{match[3]}").astimezone(UTC) if match else None
        except (ValueError, OverflowError):  # an invalid date, such as February 31
            return None

    def without(self, *path: ObjectField, predicate: Callable[[ObjectBody], bool] = lambda _: True) -> ObjectBody:

        def remove(value: Any) -> Any:
            if isinstance(value, list):
                return [item for item in value if not predicate(ObjectBody(item))] or None
            return None if predicate(ObjectBody(value)) else value

        return ObjectBody(_update_at(self.content, path, remove))

    def without_entries(self, *path: ObjectField, predicate: Callable[[str], bool]) -> ObjectBody:

        def remove(value: Any) -> Any:
            if isinstance(value, dict):
                return {name: item for name, item in value.items() if not predicate(name)} or None
            return None if isinstance(value, bytes) and predicate(ObjectBody(value).text(ObjectField(1, ""))) else value

        return ObjectBody(_update_at(self.content, path, remove))

    def with_value(self, *path: ObjectField, value: Any, field_numbers: Mapping[str, int] | None = None) -> ObjectBody:
        """Return a copy in which the field at `path` is set to `value`.

        `value` can be a string, a number, a list of strings or a list of mappings. For a list of mappings,
        `field_numbers` gives the protobuf field number of each key, and keys without a number are dropped. The last
        field of the path is created if it does not exist.
        """
        if field_numbers is not None:
            value = [{name: item[name] for name in field_numbers if item.get(name) is not None} for item in value]
        if self.is_json:
            return ObjectBody(_update_at(self.content, path, lambda _: None if value == [] else value, create=True))
        encoded = b"".join(
            encode_field(path[-1].number, _encode_message(item, field_numbers or {}))
            for item in (value if isinstance(value, list) else [value])
        )
        remaining = self.without(*path).content
        if len(path) == 1:
            return ObjectBody(remaining + encoded)
        return ObjectBody(
            _update_at(remaining, path[:-1], lambda inner: inner + encoded if isinstance(inner, bytes) else inner)
        )

    def empty(self) -> ObjectBody:
        """Return a message without fields, in the same encoding."""
        return ObjectBody({} if self.is_json else b"")

    def with_empty(self, *path: ObjectField) -> ObjectBody:
        return self.with_value(*path, value=self.empty().content)

    def with_entries(self, *path: ObjectField, entries: Mapping[str, str]) -> ObjectBody:
        encoded = [encode_field(1, name) + encode_field(2, value) for name, value in entries.items()]
        return self.with_value(*path, value=dict(entries) if self.is_json else encoded)

    def with_timestamp(self, *path: ObjectField, at: datetime) -> ObjectBody:
        encoded = encode_field(1, int(at.timestamp())) + encode_field(2, 0)
        return self.with_value(*path, value=f"{at.astimezone(UTC):%Y-%m-%dT%H:%M:%SZ}" if self.is_json else encoded)


def _encode_message(value: Any, field_numbers: Mapping[str, int]) -> Any:
    if not isinstance(value, dict):
        return value
    return b"".join(encode_field(field_numbers[name], item) for name, item in value.items())


def _values_at(content: Any, path: FieldPath) -> Iterator[Any]:
    if isinstance(content, list):
        for item in content:
            yield from _values_at(item, path)
    elif not path:
        if content is not None:
            yield content
    elif isinstance(content, dict):
        yield from _values_at(content.get(path[0].name), path[1:])
    elif isinstance(content, bytes):
        for number, value in iter_fields(content):
            if number == path[0].number:
                yield from _values_at(value, path[1:])


def _update_at(content: Any, path: FieldPath, change: Callable[[Any], Any], *, create: bool = False) -> Any:
    """Return a copy with `change` applied to a nested field. The field is removed if `change` returns None."""
    if isinstance(content, bytes):
        return rewrite_fields(content, [step.number for step in path], change)
    if isinstance(content, list):
        return [_update_at(item, path, change, create=create) for item in content]
    name = path[0].name
    if not isinstance(content, dict) or (name not in content and not (create and len(path) == 1)):
        return content
    inner = content.get(name)
    changed = _update_at(inner, path[1:], change, create=create) if len(path) > 1 else change(inner)
    if changed is not None:
        return {**content, name: changed}
    return {key: item for key, item in content.items() if key != name}
