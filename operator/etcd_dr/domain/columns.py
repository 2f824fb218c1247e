"""Many records of one kind, kept field by field: what nobody asks for is never unpacked.

A list of ten thousand snapshots wants five of a manifest's eighty values, and each rule of the operator a few others.
Here a field is unpacked for all records when one of them is first asked for it, so no caller has to say which it needs.

- A column is zlib over the JSON `[values, counts]`: each value as a stored record has it, and how many records in a row
  have it. A negative count: they have the field's default. Those of one run share one object.
- A field that is a record has `true` or `null` in its own column, and its fields follow as columns of their own.
- What comes out is the record to all who read, compare or write it.
- Columns have no names, so they can only be read with the very types that wrote them: `shape` tells.
"""

from __future__ import annotations

import hashlib
import json
import zlib
from collections.abc import Iterator, Mapping, Sequence
from enum import Enum
from itertools import count, repeat
from types import NoneType, UnionType
from typing import Annotated, Any, Generic, NamedTuple, get_args, get_origin

from etcd_dr.domain.records import Digest, Record, StoredRecord, as_json, field_types, once, read_values
from etcd_dr.errors import ManifestInvalid

_MOST_COLUMN_BYTES = 64 << 20
_DEFAULT = object()


class _Field(NamedTuple):
    """`place` is that of its column; `inner` the kind of record that it holds, if any."""

    place: int
    annotation: Any
    default: Any
    inner: type[StoredRecord] | None


@once
def _fields(kind: type[StoredRecord]) -> tuple[Mapping[str, _Field], int]:
    """Return the fields of a kind of record, and how many columns they take."""
    fields = {}
    width = 0
    for name, annotation in field_types(kind).items():
        inner = _inner(annotation)
        fields[name] = _Field(width, annotation, getattr(kind, name, None), inner)
        width += 1 + (_fields(inner)[1] if inner is not None else 0)
    return fields, width


def _inner(annotation: Any) -> type[StoredRecord] | None:
    if get_origin(annotation) is Annotated:
        return _inner(get_args(annotation)[0])
    if get_origin(annotation) is UnionType:
        first, *others = get_args(annotation)
        return _inner(first) if others == [NoneType] else None
    is_record = isinstance(annotation, type) and issubclass(annotation, StoredRecord) and annotation is not Digest
    return annotation if is_record else None


def shape(*kinds: type[StoredRecord]) -> str:
    """Return a word that changes with any field of these records, or of those in them."""

    def words(annotation: Any) -> Iterator[str]:
        if isinstance(annotation, type) and issubclass(annotation, StoredRecord):
            for name, each in field_types(annotation).items():
                yield f"{name}: {annotation.__annotations__[name]} = {getattr(annotation, name, None)!r}"
                yield from words(each)
        elif isinstance(annotation, type) and issubclass(annotation, Enum):
            yield from (each.value for each in annotation)
        for each in get_args(annotation):
            yield from words(each)

    return hashlib.sha256("\n".join(word for kind in kinds for word in words(kind)).encode()).hexdigest()[:16]


def packed(kind: type[Record], records: Sequence[Record]) -> Iterator[bytes]:
    """Yield the columns of these records."""
    for name, field in _fields(kind)[0].items():
        values = [getattr(record, name) for record in records]
        if field.inner is None:
            yield _column([_DEFAULT if value is field.default else value for value in values])
        else:
            yield _column([value is not None or None for value in values])
            yield from packed(field.inner, [value for value in values if value is not None])


def _column(values: Sequence[Any]) -> bytes:
    runs: list[Any] = []
    counts: list[int] = []
    for value in values:
        if not runs or (value is not runs[-1] and value != runs[-1]):
            runs.append(value)
            counts.append(0)
        counts[-1] += -1 if value is _DEFAULT else 1
    said = [as_json(value) for value in runs if value is not _DEFAULT]
    return zlib.compress(json.dumps([said, counts], separators=(",", ":")).encode())


class Columns(dict[str, Sequence[Any]], Generic[Record]):
    """The values of so many records by the names of their fields, from what `packed` gave. `subject` is for errors.

    Asking for a field raises ManifestInvalid where its column is not what was packed.
    """

    def __init__(self, kind: type[Record], columns: Sequence[bytes | memoryview], *, rows: int, subject: str) -> None:
        self._kind = kind
        self._columns = columns
        self._rows = rows
        self._subject = subject

    def record(self, row: int) -> Record:
        made: Record = object.__new__(_row_type(self._kind))
        _set_columns(made, self)
        _set_row(made, row)
        return made

    def __missing__(self, name: str) -> Sequence[Any]:
        try:
            return self.setdefault(name, self._unpacked(_fields(self._kind)[0][name]))
        except (ValueError, TypeError, LookupError, RecursionError, zlib.error) as error:
            raise ManifestInvalid(
                f"cannot parse the snapshot index: column {name} is damaged",
                subject=self._subject,
                next_step="The index is only a cache of other records. Delete it, and the next snapshot will "
                "rebuild it.",
            ) from error

    def _unpacked(self, field: _Field) -> list[Any]:
        said, counts = json.loads(zlib.decompressobj().decompress(self._columns[field.place], _MOST_COLUMN_BYTES))
        if sum(map(abs, counts)) != self._rows or sum(each > 0 for each in counts) != len(said):
            raise ValueError("the number of values does not match the number of records")
        runs = said if field.inner is not None else read_values(field.annotation, said)
        values: list[Any] = runs
        if len(runs) != self._rows:
            each_run = iter(runs)
            values = []
            for length in counts:
                values += repeat(next(each_run) if length > 0 else field.default, abs(length))
        if field.inner is None:
            return values
        rows = self._rows - values.count(None)
        inner = Columns(field.inner, self._columns[field.place + 1 :], rows=rows, subject=self._subject)
        row = count()
        return [None if value is None else inner.record(next(row)) for value in values]


class _Row:
    __slots__ = ("_columns", "_row")


_set_columns, _set_row = (vars(_Row)[name].__set__ for name in _Row.__slots__)  # a record refuses to be assigned to


@once
def _row_type(kind: type[StoredRecord]) -> type[Any]:
    """Return the subclass of a record whose values stand in `Columns`."""

    def value(name: str) -> property:
        return property(lambda row: row._columns[name][row._row])  # noqa: SLF001 - its own

    names = field_types(kind)
    whole = property(lambda row: {name: getattr(row, name) for name in names})
    told = {"__slots__": (), "__dict__": whole, "__class__": property(lambda _: kind)}
    return type(kind.__name__, (_Row, kind), {**told, **{name: value(name) for name in names}})
