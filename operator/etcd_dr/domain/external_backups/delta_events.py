"""Parses a delta snapshot of etcd-backup-restore, one event at a time.

A delta is a JSON array of watch events, followed by the array's raw SHA-256 checksum. Go's encoding/json writes bytes
as base64 and omits zero values, so a put has no `type` (see pkg/snapshot/snapshotter in that project).
"""

from __future__ import annotations

import hashlib
import json
import re
from base64 import b64decode
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from itertools import groupby
from typing import Annotated, Literal

from pydantic import AfterValidator, AwareDatetime, BaseModel, Field, ValidationError

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.protobuf import encode_field

_CHECKSUM_BYTES = 32
_MAX_EVENT_BYTES = 64 << 20
"""Far above the JSON form of a 10 MiB request, the largest limit that etcd accepts without a warning."""
_DELETE = 1
_NON_SPACE = re.compile(r"[^ \t\r\n]")
_DECODER = json.JSONDecoder()

_Base64 = Annotated[bytes, AfterValidator(partial(b64decode, validate=True))]
_Counter = Annotated[int, Field(ge=0, lt=1 << 63)]


class MalformedDelta(ValueError):
    """The message is a clause that describes the damage."""


class _KeyValue(BaseModel):
    key: Annotated[_Base64, Field(min_length=1)]
    mod_revision: _Counter
    create_revision: _Counter = 0
    key_version: _Counter = Field(default=0, alias="version")
    value: _Base64 = b""
    lease: Annotated[int, Field(ge=-(1 << 63), lt=1 << 63)] = 0


class _WatchEvent(BaseModel):
    type: Literal[0, 1] = 0
    kv: _KeyValue

    def to_key_version(self) -> KeyVersion:
        kv = self.kv
        if self.type == _DELETE:
            return KeyVersion(kv.key, kv.mod_revision, None)
        return KeyVersion(kv.key, kv.mod_revision, kv.value, kv.create_revision, kv.key_version, kv.lease)


class _TimedEvent(BaseModel):
    event: _WatchEvent = Field(alias="etcdEvent")
    time: AwareDatetime


@dataclass(frozen=True, slots=True)
class DeltaRevision:
    """The changes of one transaction, and the time at which the tool received them."""

    revision: int
    changes: tuple[KeyVersion, ...]
    received_at: datetime

    def encode_events(self) -> list[bytes]:
        """Return the changes as mvccpb.Event messages."""
        deletion = encode_field(1, _DELETE)
        return [
            (deletion if change.value is None else b"") + encode_field(2, change.to_record()) for change in self.changes
        ]


def parse_delta(chunks: Iterable[bytes]) -> Iterator[DeltaRevision]:
    """Yield the revisions of a decompressed delta. Raises MalformedDelta.

    The checksum is verified last, so the caller must not use any revision before the iteration has finished.
    """
    body = _verify_checksum(chunks)
    try:
        events = map(_validate, _JsonArray(body))
        for revision, group in groupby(events, key=lambda timed: timed.event.kv.mod_revision):
            transaction = list(group)
            changes = tuple(timed.event.to_key_version() for timed in transaction)
            yield DeltaRevision(revision, changes, transaction[0].time)
    except MalformedDelta:
        for _ in body:  # A wrong checksum is the better explanation.
            pass
        raise


def _verify_checksum(chunks: Iterable[bytes]) -> Iterator[bytes]:
    sha256 = hashlib.sha256()
    tail = b""
    for chunk in chunks:
        data = tail + chunk
        body = data[:-_CHECKSUM_BYTES]
        tail = data[-_CHECKSUM_BYTES:]
        sha256.update(body)
        yield body
    if tail != sha256.digest():
        raise MalformedDelta("its SHA-256 checksum does not match its content" if tail else "it is empty")


def _validate(element: object) -> _TimedEvent:
    try:
        return _TimedEvent.model_validate(element)
    except ValidationError as error:
        field = ".".join(map(str, error.errors()[0]["loc"]))
        problem = f"an event has no valid `{field}`" if field else "an element of its JSON array is not an event"
        raise MalformedDelta(problem) from None  # The cause would quote the data.


class _JsonArray:
    """Iterates over the objects of a JSON array that may not fit in memory."""

    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks = chunks
        self._text = ""
        self._offset = 0

    def __iter__(self) -> Iterator[object]:
        if self._next_character() != "[":
            raise MalformedDelta("it is not a JSON array")
        separator = ","
        while separator == ",":
            yield self._next_element()
            separator = self._next_character()
        if separator != "]" or self._next_character():
            raise MalformedDelta("its JSON array is not terminated properly")

    def _next_character(self) -> str:
        """Skip white space, and consume one character. Return an empty string at the end."""
        while (match := _NON_SPACE.search(self._text, self._offset)) is None:
            self._offset = len(self._text)
            if not self._read_more():
                return ""
        self._offset = match.end()
        return match[0]

    def _next_element(self) -> object:
        if self._next_character() != "{":
            raise MalformedDelta("its JSON array lacks an event")
        self._offset -= 1
        while True:
            try:
                element, self._offset = _DECODER.raw_decode(self._text, self._offset)
            except (ValueError, RecursionError):
                if len(self._text) - self._offset > _MAX_EVENT_BYTES:
                    raise MalformedDelta(
                        f"an event is not valid JSON, or is larger than {_MAX_EVENT_BYTES >> 20} MiB"
                    ) from None
                if not self._read_more():
                    raise MalformedDelta("an event is not valid JSON") from None
            else:
                return element

    def _read_more(self) -> bool:
        """Double the unread text, so that the attempts to parse a large element take linear time."""
        unread = self._text[self._offset :]
        added = bytearray()
        while len(added) <= len(unread) and (chunk := next(self._chunks, None)) is not None:
            added += chunk
        self._text = unread + added.decode("latin-1")  # A valid delta has only ASCII characters.
        self._offset = 0
        return bool(added)
