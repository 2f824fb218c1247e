"""Reads and edits the fields of protobuf and JSON objects by path, without a schema."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, NamedTuple

from etcd_dr.domain.protobuf import Malformed, encoded_field, fields, message_of, rewritten, signed

_TIME = re.compile(r"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(\.\d+)?(Z|[+-]\d\d:\d\d)")


class Step(NamedTuple):
    """A field of a Kubernetes object, identified by its protobuf number and its JSON name."""

    number: int
    name: str


Path = tuple[Step, ...]


@dataclass(frozen=True, slots=True)
class Body:
    """An immutable protobuf message (as bytes) or JSON value whose fields are accessed by path.

    A path through a repeated field matches every element. Edits return a copy and preserve all other fields byte for
    byte. Methods raise Malformed if the protobuf data is invalid.
    """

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
        """Return the string at a path, or an empty string if it is absent.

        The result is also empty if an intermediate field is not a message. For example, field 2 is usually the spec,
        but in a StorageClass it is the provisioner name.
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
        integers = (value for value in _values(self.content, path) if isinstance(value, int))
        return tuple(integers if self.is_json else map(signed, integers))

    def is_set(self, *path: Step) -> bool:
        """Return whether the Boolean field at a path is true."""
        return 1 in self.numbers(*path)

    def entries(self, *path: Step) -> dict[str, str]:
        """Return the string-to-string map at a path."""
        entries: dict[str, str] = {}
        for value in _values(self.content, path):
            if isinstance(value, dict):
                entries |= {str(name): str(item) for name, item in value.items()}
            elif isinstance(value, bytes):
                entry = message_of(value).texts
                entries[entry.get(1, b"").decode(errors="replace")] = entry.get(2, b"").decode(errors="replace")
        return entries

    def moment(self, *path: Step) -> datetime | None:
        for value in _values(self.content, path):
            seconds = dict(fields(value)).get(1) if isinstance(value, bytes) else None
            if isinstance(seconds, int) and 0 < seconds < 1 << 37:
                return datetime.fromtimestamp(seconds, UTC)
        match = _TIME.fullmatch(self.text(*path)) if self.is_json else None
        try:
            return datetime.fromisoformat(f"{match[1]}{match[3]}").astimezone(UTC) if match else None
        except (ValueError, OverflowError):  # an invalid date, such as February 31
            return None

    def without(self, *path: Step, which: Callable[[Body], bool] = lambda _: True) -> Body:
        """Return a copy without the values at a path that match `predicate`. By default, all values match."""

        def remove(value: Any) -> Any:
            if isinstance(value, list):
                return [item for item in value if not which(Body(item))] or None
            return None if which(Body(value)) else value

        return Body(_changed(self.content, path, remove))

    def without_entries(self, *path: Step, which: Callable[[str], bool]) -> Body:
        """Return a copy without the map entries whose keys match `predicate`."""

        def remove(value: Any) -> Any:
            if isinstance(value, dict):
                return {name: item for name, item in value.items() if not which(name)} or None
            return None if isinstance(value, bytes) and which(Body(value).text(Step(1, ""))) else value

        return Body(_changed(self.content, path, remove))

    def having(self, *path: Step, value: Any, shape: Mapping[str, int] | None = None) -> Body:
        """Return a copy with the field at a path set to a string, a number, or a list of strings or objects.

        For objects, `field_numbers` gives the protobuf number of each field, and unlisted fields are dropped. The last
        field of the path is created if necessary.
        """
        if shape is not None:
            value = [{name: item[name] for name in shape if item.get(name) is not None} for item in value]
        if self.is_json:
            return Body(_changed(self.content, path, lambda _: None if value == [] else value, makes=True))
        encoded = b"".join(
            encoded_field(path[-1].number, _message(item, shape or {}))
            for item in (value if isinstance(value, list) else [value])
        )
        remaining = self.without(*path).content
        if len(path) == 1:
            return Body(remaining + encoded)
        return Body(
            _changed(remaining, path[:-1], lambda inner: inner + encoded if isinstance(inner, bytes) else inner)
        )


def _message(value: Any, field_numbers: Mapping[str, int]) -> Any:
    """Encode a dictionary as a protobuf message. Other values are returned unchanged."""
    if not isinstance(value, dict):
        return value
    return b"".join(encoded_field(field_numbers[name], item) for name, item in value.items())


def _values(content: Any, path: Path) -> Iterator[Any]:
    if isinstance(content, list):
        for item in content:
            yield from _values(item, path)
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
    """Return a copy with `change` applied to the field at a path. The field is removed if `change` returns None.

    If `create` is set, `change` is also applied to a missing JSON field at the end of the path.
    """
    if isinstance(content, bytes):
        return rewritten(content, [step.number for step in path], change)
    if isinstance(content, list):
        return [_changed(item, path, change, makes=makes) for item in content]
    name = path[0].name
    if not isinstance(content, dict) or (name not in content and not (makes and len(path) == 1)):
        return content
    inner = content.get(name)
    changed = _changed(inner, path[1:], change, makes=makes) if len(path) > 1 else change(inner)
    if changed is not None:
        return {**content, name: changed}
    return {key: item for key, item in content.items() if key != name}
