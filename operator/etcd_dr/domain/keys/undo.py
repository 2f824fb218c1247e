"""The stored records of one run of `keys restore` or `keys undo`.

Records are not encrypted, so they contain no key names or values in plaintext. A key is identified by its position in
the run's `data` object.
"""

from __future__ import annotations

import hashlib
import json
from bisect import bisect_right
from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import Annotated, Literal, Self

from pydantic import AfterValidator, AwareDatetime, NonNegativeInt, model_validator

from etcd_dr.domain.digest import Digest
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.records import StoredRecord
from etcd_dr.domain.snapshots.manifest import StageFacts

UndoId = Annotated[str, AfterValidator(lambda text: str(SnapshotId.parse(text)))]


class UndoCounts(StoredRecord):
    """The number of keys for each type of write."""

    create: NonNegativeInt = 0
    overwrite: NonNegativeInt = 0
    delete: NonNegativeInt = 0

    @property
    def total(self) -> int:
        return self.create + self.overwrite + self.delete


class UndoSource(StoredRecord):
    """The options that select the same source again, if the restore is resumed."""

    name: str | None = None
    """The value of `--from`."""
    at: str | None = None
    revision: int | None = None
    before_deletion: bool = False


class UndoRecord(StoredRecord):
    """One run of `keys restore` or `keys undo`. The record is stored before the run's first write to etcd."""

    version: Literal[1] = 1
    id: UndoId
    cluster: str
    etcd_cluster_id: str
    revision: NonNegativeInt
    """The cluster's revision at planning time. All writes of the run have a higher revision."""
    created_at: AwareDatetime
    created_by: str
    tool_version: str
    request_digest: Digest
    """A digest of `id` and the command's options, which identifies a repeated command."""
    source: UndoSource
    resumes: tuple[UndoId, ...] = ()
    """The IDs of the earlier, interrupted runs of the same job, oldest first."""
    undoes: UndoId | None = None
    """The ID of the first run of the job that this run reverts."""
    planned: UndoCounts
    key_range: str
    """The destination prefix or key, compressed and encrypted like `data`, and then base64-encoded."""
    is_single_key: bool
    stages: tuple[StageFacts, ...]
    plain_size_bytes: NonNegativeInt
    stored_size_bytes: NonNegativeInt
    stored_digest: Digest
    """The digest of the `data` object."""

    @property
    def job_id(self) -> str:
        return self.resumes[0] if self.resumes else self.id


class NumberSpan(StoredRecord):
    """An inclusive range of numbers."""

    first: NonNegativeInt
    last: NonNegativeInt


class UndoOutcome(StoredRecord):
    """The result of one run. The record is absent if the process was killed or lost access to the store."""

    version: Literal[1] = 1
    id: UndoId
    finished_at: AwareDatetime
    is_interrupted: bool
    """Whether a signal or an error stopped the run before it had attempted all writes."""
    counts: UndoCounts
    written: tuple[NumberSpan, ...]
    """The positions in `data` of the completed writes, starting at 0."""
    unconfirmed: tuple[NumberSpan, ...]
    """The positions of the writes that may or may not have been applied."""
    deletion_revisions: tuple[NumberSpan, ...]
    """The revisions at which the run deleted keys, including unrecorded deletions of the runs that it resumed."""
    deletions_digest: Digest
    """A digest of `id` and the deleted keys with their revisions, which identifies the cluster's history."""

    @model_validator(mode="after")
    def _check_spans(self) -> Self:
        for spans in (self.written, self.unconfirmed, self.deletion_revisions):
            is_ascending = all(earlier.last < later.first for earlier, later in pairwise(spans))
            if not is_ascending or any(span.last < span.first for span in spans):
                raise ValueError("has ranges that are not in ascending order")
        return self


def to_spans(numbers: Iterable[int]) -> tuple[NumberSpan, ...]:
    runs: list[range] = []
    for number in sorted(set(numbers)):
        start = runs.pop().start if runs and runs[-1].stop == number else number
        runs.append(range(start, number + 1))
    return tuple(NumberSpan(first=run[0], last=run[-1]) for run in runs)


def spans_contain(spans: Sequence[NumberSpan], number: int) -> bool:
    index = bisect_right(spans, number, key=lambda span: span.first)
    return index > 0 and number <= spans[index - 1].last


def describe_request(*options: KeyRange | bytes | str | int | None) -> str:
    """Return a text that is equal for two commands only if their options are equal. Do not store it."""

    def encode(option: KeyRange | bytes) -> object:
        return [option.hex()] if isinstance(option, bytes) else [option.prefix.hex(), option.is_single_key]

    return json.dumps(options, default=encode)


def digest_request(undo_id: str, request: str) -> Digest:
    return Digest.of_sha256(hashlib.sha256(f"{undo_id}\n{request}".encode()).digest())


def digest_deletions(undo_id: str, deletions: Iterable[tuple[int, bytes]]) -> Digest:
    """Return the digest of (revision, key) pairs, which can be in any order."""
    sha256 = hashlib.sha256(undo_id.encode())
    for revision, key in sorted(deletions):
        sha256.update(b"\n%d %d %b" % (revision, len(key), key))
    return Digest.of_sha256(sha256.digest())
