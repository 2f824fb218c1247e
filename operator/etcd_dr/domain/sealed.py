"""The encrypted part of a stored record, which keeps the cluster's names from a reader who has no key.

A record's `without_names` returns its readable form, which has everything that an operator without the key needs. The
values that differ from the complete record are encrypted together, and stored in the one field `sealed`.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator, Mapping
from typing import Annotated, Any, Self, TypeVar

from pydantic import Field, ValidationError, ValidatorFunctionWrapHandler, WrapValidator

from etcd_dr.domain.records import StoredRecord

HIDDEN = "(encrypted)"
"""Replaces a text in the readable form of a record."""
_PSEUDONYM_START = "(encrypted:"
_PSEUDONYM_DIGITS = 3  # Enough to notice a change, but too few to identify a name.
_JsonPath = tuple[str | int, ...]


def pseudonym(name: str) -> str:
    """Return the placeholder for a name that must remain comparable without the key. A placeholder stays unchanged."""
    if is_pseudonym(name):
        return name
    return f"{_PSEUDONYM_START}{hashlib.sha256(name.encode(errors='replace')).hexdigest()[:_PSEUDONYM_DIGITS]})"


def is_pseudonym(name: str) -> bool:
    return name.startswith(_PSEUDONYM_START)


def is_same_name(recorded: str, name: str) -> bool:
    """Compare a name with a recorded name or its pseudonym."""
    return recorded in (name, pseudonym(name))


def hide_text(text: str) -> str:
    return HIDDEN if text else ""


class StageFacts(StoredRecord):
    """A stage is a transformation that was applied to the snapshot file. etcd-dr uses `zstd` for compression (with the
    `level` parameter) and `age` for encryption (with the `recipients` parameter). External backups can also use
    compression formats such as `gzip` and `xz`, and the container formats `zip`, `tar`, `padded` and `framed`. For a
    container format, the `start` and `bytes` parameters give the offset and size of the database. If the first stage is
    `no-trailer`, the reader must append the SHA-256 of the database."""

    name: str
    parameters: Mapping[str, str | int | tuple[str, ...]] = Field(default_factory=dict)


class SealedValues(StoredRecord):
    """The values that the record omits or replaces, because they can contain the cluster's names."""

    stages: tuple[StageFacts, ...]
    """The compression and encryption of `data`."""
    data: str
    """A JSON list of pairs, each with the path of a value in the record and the value. The list is encoded with
    `stages`, and then with base64."""


def _ignore_if_invalid(value: Any, validate: ValidatorFunctionWrapHandler) -> Any:
    try:
        return validate(value)
    except ValidationError:
        return None


class SealableRecord(StoredRecord):
    """A record that can name the cluster's objects, keys or users."""

    sealed: Annotated[SealedValues | None, WrapValidator(_ignore_if_invalid)] = Field(
        default=None, exclude_if=lambda value: value is None
    )

    def without_names(self) -> Self:
        """Return the readable form, without `sealed`. The readable form of that form must be the same."""
        raise NotImplementedError


SealableT = TypeVar("SealableT", bound=SealableRecord)


def withheld_values(record: SealableRecord, readable: SealableRecord) -> bytes:
    """Return the content of `sealed` for a readable form of a record."""
    return json.dumps(list(_differences(record.model_dump(mode="json"), readable.model_dump(mode="json"), ()))).encode()


def _differences(complete: Any, readable: Any, path: _JsonPath) -> Iterator[tuple[_JsonPath, Any]]:
    if complete == readable:
        return
    if isinstance(complete, dict) and isinstance(readable, dict) and readable.keys() <= complete.keys():
        for key, value in complete.items():
            yield from _differences(value, readable.get(key, ...), (*path, key))
    elif isinstance(complete, list) and isinstance(readable, list) and len(complete) == len(readable):
        for index, value in enumerate(complete):
            yield from _differences(value, readable[index], (*path, index))
    else:
        yield path, complete


def with_withheld_values(record: SealableT, values: bytes) -> SealableT:
    """Return the complete record. Raises ValueError if the values are invalid, or contradict the readable form."""
    root = {"": record.replace(sealed=None).model_dump(mode="json")}
    try:
        for path, value in json.loads(values):
            keys: list[Any] = ["", *path]
            parent: Any = root
            for key in keys[:-1]:
                parent = parent[key]
            parent[keys[-1]] = value
    except (LookupError, TypeError, RecursionError) as error:
        raise ValueError("the encrypted values do not fit the record") from error
    complete = type(record).model_validate(root[""])
    if complete.without_names() != record.without_names():
        raise ValueError("the encrypted values contradict the record")
    return complete
