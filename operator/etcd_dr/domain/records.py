"""What all records share that lie in a store: how they are read from JSON, written as canonical JSON, and refused.

- A record is a frozen value. The types of its fields say what it takes: text, numbers, aware times, enums, tuples,
  other records.
- What fits to the letter, as all that we write does, is read here, so that a list of snapshots loads no pydantic.
  Anything else is given to a pydantic model with the same fields, which takes what can be read otherwise.
- `version` is checked before anything else is read: a record from a newer etcd-dr is named as such, not guessed at.
  Unknown fields of the same version are ignored, so that one can be added without a new version.
- Canonical JSON (sorted keys, no spaces, UTF-8), so that a digest of it means something.
- What is wrong is said as in all configuration (`mistakes`): pydantic says "Tuple should have at least 1 item after
  validation, not 0", a person reads "needs at least 1 entry". A wrong value is never repeated: it may be a secret.
- Digests carry their algorithm, so that a bare hex string is never compared with the wrong thing.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import FrozenInstanceError, dataclass
from datetime import datetime
from enum import StrEnum
from functools import cache, partial
from types import MappingProxyType, NoneType, UnionType
from typing import (
    TYPE_CHECKING,
    Annotated,
    Any,
    ClassVar,
    Literal,
    NamedTuple,
    Self,
    TypeVar,
    cast,
    dataclass_transform,
    get_args,
    get_origin,
    get_type_hints,
)

from etcd_dr.domain.validation_messages import mistakes
from etcd_dr.errors import ManifestInvalid, ManifestVersionUnknown
from etcd_dr.hints import ShellCommand, hint

if TYPE_CHECKING:
    from pydantic import BaseModel, ValidationError

_TIME = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d{6})?Z", re.ASCII)
_HEX_SHA256 = re.compile(r"[0-9a-f]{64}")
_EXACT_FLOATS = 1 << 53
_NOT_OURS = "If another program writes to this prefix, configure a separate prefix for etcd-dr (store.prefix)."


Reader = Callable[[Any], Any]
Function = TypeVar("Function", bound=Callable[..., Any])


def once(function: Function) -> Function:
    """Work out once for each type what `function` returns."""
    return cast("Function", cache(function))


NOTHING: Mapping[str, Any] = MappingProxyType({})
"""The default of a field that is a mapping."""
UNLESS_DEFAULT = "omitted if set to the default"
"""Annotates a field that is left out of the JSON while it has its default."""
NOT_WRITTEN = "not written"
"""Annotates a field that is not stored."""


@dataclass_transform(frozen_default=True, kw_only_default=True)
class StoredRecord:
    """What every record is: a frozen value with the annotated fields of its class, given by their names.

    No dataclass, because it takes a millisecond to make one, and a list of snapshots knows forty. `refuses_others`: an
    unknown field in JSON is a mistake.
    """

    refuses_others: ClassVar[bool] = False

    def __init__(self, **values: Any) -> None:
        fields = _fields(type(self))
        self.__dict__.update(fields.defaults)  # in the order of the fields
        self.__dict__.update(values)
        if fields.needed - values.keys() or len(self.__dict__) > len(fields.defaults):
            raise TypeError(f"{type(self).__name__} requires the fields {sorted(fields.needed)}, got {sorted(values)}")

    def __setattr__(self, name: str, _value: object) -> None:
        raise FrozenInstanceError(f"cannot assign to field {name!r}")

    def __delattr__(self, name: str) -> None:
        raise FrozenInstanceError(f"cannot delete field {name!r}")

    def __eq__(self, other: object) -> bool:
        return self.__class__ is other.__class__ and self.__dict__ == other.__dict__

    def __hash__(self) -> int:
        return hash(tuple(self.__dict__.values()))

    def __repr__(self) -> str:
        return f"{type(self).__name__}({', '.join(f'{name}={value!r}' for name, value in self.__dict__.items())})"

    def but(self, **changes: Any) -> Self:
        """Return it with other values in these fields."""
        return self.__class__(**{**self.__dict__, **changes})  # not `type`: see domain/columns.py

    @classmethod
    def read(cls, document: Any) -> Self:
        """Return the record that a JSON value holds. Raises pydantic.ValidationError."""
        try:
            found: Self = _reader(cls)(document)
        except ValueError:
            found = _of_model(cls, _model(cls).model_validate(document))
        return found

    @classmethod
    def __get_pydantic_core_schema__(cls, _source: Any, handler: Any) -> Any:
        """Let a pydantic model have such a record as a field."""
        from pydantic_core import core_schema  # noqa: PLC0415 - see above

        def read(value: Any, check: Callable[[Any], BaseModel]) -> Any:
            return value if isinstance(value, cls) else _of_model(cls, check(value))

        written = core_schema.plain_serializer_function_ser_schema(as_json)
        inner = handler.generate_schema(_model(cls))
        return core_schema.no_info_wrap_validator_function(read, inner, serialization=written)


class _Fields(NamedTuple):
    """The fields of a record with their defaults; `needed` are those without one."""

    defaults: Mapping[str, Any]
    needed: frozenset[str]


@once
def _fields(kind: type[StoredRecord]) -> _Fields:
    names = [name for name, said in kind.__annotations__.items() if not said.startswith("ClassVar")]
    return _Fields(
        {name: getattr(kind, name, None) for name in names}, frozenset(n for n in names if not hasattr(kind, n))
    )


@once
def field_types(kind: type[StoredRecord]) -> Mapping[str, Any]:
    """Return the types of a record's fields, in their order."""
    hints = get_type_hints(kind, include_extras=True)
    return {name: hints[name] for name in _fields(kind).defaults}


Record = TypeVar("Record", bound=StoredRecord)


class Digest(StoredRecord):
    """A SHA-256 digest, written as `sha256:<64 lowercase hex digits>`."""

    algorithm: str = "sha256"
    hex: str

    def __str__(self) -> str:
        return f"{self.algorithm}:{self.hex}"

    @classmethod
    def parse(cls, text: str) -> Digest:
        """Return the digest that `text` names. Raises ValueError for another algorithm or a malformed value."""
        algorithm, separator, digits = text.partition(":")
        if not separator or algorithm != "sha256" or not _HEX_SHA256.fullmatch(digits):
            raise ValueError(f"is not a valid SHA-256 digest: {text[:80]!r}")
        return cls(hex=digits)

    @classmethod
    def of_sha256(cls, raw: bytes) -> Digest:
        """Return the digest for the 32 raw bytes of a SHA-256."""
        if len(raw) != 32:
            raise ValueError(f"a SHA-256 digest must be 32 bytes long, got {len(raw)}")
        return cls(hex=raw.hex())

    @classmethod
    def __get_pydantic_core_schema__(cls, source: Any, handler: Any) -> Any:
        from pydantic_core import core_schema  # noqa: PLC0415 - as above

        inner = StoredRecord.__get_pydantic_core_schema__.__func__(cls, source, handler)  # type: ignore[attr-defined]
        return core_schema.no_info_before_validator_function(
            lambda value: cls.parse(value) if isinstance(value, str) else value,
            inner,
            serialization=core_schema.plain_serializer_function_ser_schema(str, return_schema=core_schema.str_schema()),
        )


@dataclass(frozen=True, slots=True)
class Checked:
    """An annotation: `check` returns the value of a field, or raises ValueError with what is wrong.
    `is_first`: it gets what JSON has."""

    check: Callable[[Any], Any]
    is_first: bool = False

    def __get_pydantic_core_schema__(self, source: Any, handler: Any) -> Any:
        from pydantic_core import core_schema  # noqa: PLC0415 - as above

        made = (
            core_schema.no_info_before_validator_function
            if self.is_first
            else core_schema.no_info_after_validator_function
        )
        return made(self.check, handler(source))


def _not_negative(number: Any) -> Any:
    if not number >= 0:  # so that NaN, which JSON from Python may have, is refused as well
        raise ValueError(f"must be at least {type(number)(0)}")
    return number


AtLeast0 = Checked(_not_negative)
Count = Annotated[int, AtLeast0]
"""A whole number that is not negative."""


def _exact(kind: type, value: Any) -> Any:
    if type(value) is not kind:
        raise ValueError
    return value


def _number(value: Any) -> float:
    if type(value) is int and -_EXACT_FLOATS < value < _EXACT_FLOATS:
        return float(value)
    return _exact(float, value)  # type: ignore[no-any-return]


def _time(value: Any) -> datetime:
    if type(value) is not str or not _TIME.fullmatch(value):
        raise ValueError
    return datetime.fromisoformat(value)


def _one_of(values: Mapping[Any, Any], value: Any) -> Any:
    if type(value) not in (str, int) or value not in values:
        raise ValueError
    return values[value]


def _list(read: Reader, value: Any) -> tuple[Any, ...]:
    return tuple(map(read, _exact(list, value)))


def _mapping(read: Reader, value: Any) -> dict[str, Any]:
    return {name: read(each) for name, each in _exact(dict, value).items()}


def _any_of(readers: Sequence[Reader], value: Any) -> Any:
    for read in readers:
        with suppress(ValueError):
            return read(value)
    raise ValueError


_SIMPLE: Mapping[Any, Reader] = {
    str: partial(_exact, str),
    int: partial(_exact, int),
    bool: partial(_exact, bool),
    NoneType: partial(_exact, NoneType),
    float: _number,
    datetime: _time,
    Any: lambda value: value,
}


def _checked(check: Reader, read: Reader, value: Any) -> Any:
    return check(read(value))


@once
def _reader(annotation: Any) -> Reader:
    """Return what reads a value of this type from JSON, and raises ValueError for what does not fit to the letter."""
    if annotation in _SIMPLE:
        return _SIMPLE[annotation]
    kind = get_origin(annotation)
    inner = get_args(annotation)
    if kind is Annotated:
        read = _reader(inner[0])
        for each in inner[1:]:
            if isinstance(each, Checked):
                read = each.check if each.is_first else partial(_checked, each.check, read)
        return read
    if kind is Literal:
        return partial(_one_of, {value: value for value in inner})
    if kind is UnionType:
        others = [_reader(each) for each in inner if each is not NoneType]
        read = others[0] if len(others) == 1 else partial(_any_of, others)
        return read if NoneType not in inner else lambda value: None if value is None else read(value)
    if kind is tuple:
        return _remembering(partial(_list, _reader(inner[0])))
    if kind in (dict, Mapping):
        return partial(_mapping, _reader(inner[1]))
    if annotation is Digest:
        return lambda value: Digest.parse(_exact(str, value))
    if issubclass(annotation, StrEnum):
        return partial(_one_of, {each.value: each for each in annotation})
    return _remembering(_record_reader(annotation))


def _remembering(read: Reader) -> Reader:
    """Return the same value for what was read last: one manifest has the members and the files of the one before."""
    last: tuple[Any, Any] = (_remembering, None)

    def remembered(document: Any) -> Any:
        nonlocal last
        said, value = last
        if document != said:
            value = read(document)
            last = document, value
        return value

    return remembered


def read_values(annotation: Any, documents: list[Any]) -> list[Any]:
    """Return the values of a field of this type, as `StoredRecord.read` reads each. Raises ValueError."""
    try:
        return [*map(_reader(annotation), documents)]
    except ValueError:
        from pydantic import TypeAdapter  # noqa: PLC0415 - see above

        return [*map(TypeAdapter(annotation).validate_python, documents)]


def _record_reader(kind: type[StoredRecord]) -> Reader:
    readers = {name: _reader(each) for name, each in field_types(kind).items()}
    needed = _fields(kind).needed

    def read(document: Any) -> StoredRecord:
        found = {name: readers[name](value) for name, value in _exact(dict, document).items() if name in readers}
        if needed - found.keys() or (kind.refuses_others and len(found) < len(document)):
            raise ValueError
        return kind(**found)

    return read


@once
def _model(kind: type[StoredRecord]) -> type[BaseModel]:
    """Return a pydantic model with the fields of a record."""
    from pydantic import AwareDatetime, ConfigDict, create_model  # noqa: PLC0415 - see above

    hints = get_type_hints(kind, localns={"datetime": AwareDatetime}, include_extras=True)
    fields = _fields(kind)
    taken: dict[str, Any] = {name: (hints[name], ... if name in fields.needed else None) for name in fields.defaults}
    return create_model(
        kind.__name__, __config__=ConfigDict(extra="forbid" if kind.refuses_others else "ignore"), **taken
    )


def _of_model(kind: type[StoredRecord], model: BaseModel) -> Any:
    return kind(**{name: getattr(model, name) for name in model.model_fields_set})


@once
def _marks(kind: type[StoredRecord]) -> Mapping[str, tuple[Any, ...]]:
    """Return how the types of some fields are annotated."""
    return {name: hint.__metadata__ for name, hint in field_types(kind).items() if get_origin(hint) is Annotated}


def _document(record: StoredRecord) -> dict[str, Any]:
    marks = _marks(record.__class__)
    defaults = _fields(record.__class__).defaults
    return {
        name: as_json(value)
        for name, value in vars(record).items()
        if name not in marks
        or not (NOT_WRITTEN in marks[name] or (UNLESS_DEFAULT in marks[name] and value == defaults[name]))
    }


def as_json(value: Any) -> Any:
    """Return a record, or a value in one, as JSON has it."""
    if type(value) in (str, int, bool, NoneType):
        return value
    if isinstance(value, Digest | StrEnum):
        return str(value)
    if isinstance(value, datetime):
        return value.isoformat().replace("+00:00", "Z")
    if isinstance(value, tuple | list):
        return [as_json(each) for each in value]
    if isinstance(value, Mapping):
        return {name: as_json(each) for name, each in value.items()}
    return _document(value) if isinstance(value, StoredRecord) else value


def canonical_json(record: StoredRecord | BaseModel) -> bytes:
    """Return the record as canonical JSON: sorted keys, no insignificant space, UTF-8."""
    document = as_json(record) if isinstance(record, StoredRecord) else record.model_dump(mode="json")
    return json.dumps(document, sort_keys=True, separators=(",", ":"), ensure_ascii=False).encode()


def parse_record(kind: type[Record], body: bytes, *, subject: str) -> Record:
    """Return the record of version 1 in `body`; `subject` names the object for errors.

    Raises ManifestVersionUnknown for a newer format and ManifestInvalid for anything else that does not parse.
    """
    document = parse_versioned(body, subject=subject, known=1)
    try:
        return kind.read(document)
    except ValueError as error:
        raise invalid_record(subject, error) from error


def parse_versioned(body: bytes, *, subject: str, known: int) -> dict[str, Any]:
    """Return the JSON object in `body` once its `version` is `known`. Raises ManifestInvalid and its subclass."""
    try:
        document = json.loads(body)
    except (ValueError, RecursionError) as error:
        raise invalid_record(subject, error) from error
    if not isinstance(document, dict) or not isinstance(document.get("version"), int):
        raise ManifestInvalid(
            "the record is not a JSON object with a version field", subject=subject, next_step=_NOT_OURS
        )
    if document["version"] != known:
        raise ManifestVersionUnknown(
            f"the record has format version {document['version']}, but this release of etcd-dr supports only version "
            f"{known}",
            subject=subject,
            next_step=hint(
                "Upgrade etcd-dr to the release that wrote the record, or a later one. To see the installed "
                "version, run:",
                ShellCommand("etcd-dr version"),
            ),
        )
    return document


def invalid_record(subject: str, cause: Exception) -> ManifestInvalid:
    """Return the error for a stored record that does not parse, with the first reason and no payload."""
    reason = str(cause)[:200]
    if isinstance(cause, json.JSONDecodeError):
        reason = f"invalid JSON (line {cause.lineno}, column {cause.colno})"
    elif hasattr(cause, "errors"):  # pydantic's
        place, mistake = next(mistakes(cast("ValidationError", cause)))
        reason = f"{place or 'the record'} {mistake}"
    return ManifestInvalid(f"cannot parse the record: {reason}", subject=subject, next_step=_NOT_OURS)
