"""Plans a restore by comparing a past state of a key range with the running cluster. Nothing is written to etcd."""

from __future__ import annotations

import marshal
from array import array
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Protocol

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.keys.comparison import join_by_key
from etcd_dr.domain.keys.plan import (
    WRITE_ACTIONS,
    KeyAction,
    PlannedKey,
    RestoreMode,
    choose_action,
    choose_destination,
)
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.errors import UsageError
from etcd_dr.ports.context import Context
from etcd_dr.ports.files import ScratchFile, ScratchSpace
from etcd_dr.ports.keys import KeyClient, RangeStatus
from etcd_dr.workflows.keys.past import KeyTable

_BLOCK_BYTES = 1 << 20


class KeyRestoreSource(Protocol):
    @property
    def key_range(self) -> KeyRange: ...

    @property
    def keys(self) -> KeyTable: ...

    @property
    def is_complete(self) -> bool: ...


class KeyRestorePlan:
    """The action for each key of a restore, in key order. Keys and values are held in a scratch file.

    `revision` is the cluster's revision just before the destination was read. `write_bytes` is the total size of the
    keys and values that the plan creates or overwrites.
    """

    def __init__(
        self,
        file: ScratchFile,
        entries: Iterable[PlannedKey],
        *,
        destination: KeyRange,
        status: RangeStatus,
        mode: RestoreMode,
    ) -> None:
        self.destination = destination
        self.cluster_id = status.cluster_id
        self.revision = status.revision
        self.mode = mode
        self.write_bytes = 0
        self._file = file
        self._actions: list[KeyAction] = []
        self._offsets = array("q", [0])
        self._store(entries)
        self.counts = Counter(self._actions)

    def _store(self, entries: Iterable[PlannedKey]) -> None:
        buffer = bytearray()
        previous_key = b""
        for entry in entries:
            if entry.key <= previous_key or entry.key not in self.destination:
                raise ValueError("the keys of a plan must be sorted, unique and inside its destination")
            previous_key = entry.key
            if entry.wanted and entry.action in WRITE_ACTIONS:
                self.write_bytes += len(entry.key) + len(entry.wanted.value or b"")
            record = marshal.dumps((entry.key, _to_fields(entry.wanted), _to_fields(entry.current)))
            self._actions.append(entry.action)
            self._offsets.append(self._offsets[-1] + len(record))
            buffer += record
            if len(buffer) >= _BLOCK_BYTES:
                self._file.append(buffer)
                buffer = bytearray()
        self._file.append(buffer)

    @property
    def write_count(self) -> int:
        return sum(self.counts[action] for action in WRITE_ACTIONS)

    @property
    def is_destructive(self) -> bool:
        """Whether the plan overwrites or deletes any key."""
        return self.write_count > self.counts[KeyAction.CREATE]

    def __iter__(self) -> Iterator[PlannedKey]:
        return self.entries()

    def entries(self, *actions: KeyAction) -> Iterator[PlannedKey]:
        """Yield the entries that have one of `actions`, or all entries if no action is specified."""
        block = b""
        block_start = 0
        for index, action in enumerate(self._actions):
            if actions and action not in actions:
                continue
            start = self._offsets[index]
            end = self._offsets[index + 1]
            if end > block_start + len(block):
                block_start = start
                block = self._file.read_at(start, max(end - start, _BLOCK_BYTES))
            record = block[start - block_start : end - block_start]
            key, wanted, current = marshal.loads(record)  # noqa: S302 - this process wrote the private file
            yield PlannedKey(key, action, wanted and KeyVersion(*wanted), current and KeyVersion(*current))

    def writes(self) -> Iterator[PlannedKey]:
        return self.entries(*WRITE_ACTIONS)


def _to_fields(version: KeyVersion | None) -> tuple[bytes | int | None, ...] | None:
    if version is None:
        return None
    return version.key, version.revision, version.value, version.create_revision, version.version, version.lease


@contextmanager
def open_plan(
    entries: Iterable[PlannedKey],
    *,
    destination: KeyRange,
    status: RangeStatus,
    mode: RestoreMode,
    scratch: ScratchSpace,
) -> Iterator[KeyRestorePlan]:
    """Build a plan from entries in key order. If `mode.prune` is set, they must cover the entire destination."""
    with scratch.create(expected_bytes=0) as file:
        yield KeyRestorePlan(file, entries, destination=destination, status=status, mode=mode)


@contextmanager
def open_restore_plan(  # noqa: PLR0917 - every argument has a different type
    past: KeyRestoreSource,
    client: KeyClient,
    mode: RestoreMode,
    to_prefix: bytes | None,
    scratch: ScratchSpace,
    context: Context,
) -> Iterator[KeyRestorePlan]:
    """Plan the restore of `past`. Raises UsageError if `to_prefix` or `mode` is unsafe for this source."""
    destination = choose_destination(past.key_range, to_prefix)
    if mode.prune and not past.is_complete:
        raise UsageError(
            f"cannot prune {destination}: the source is incomplete, so it does not show which keys are new",
            next_step="Restore without --prune.",
        )
    status = client.status(destination)
    prefix_length = len(past.key_range.prefix)
    renamed = ((destination.prefix + version.key[prefix_length:], version) for version in past.keys)
    entries = (
        PlannedKey(key, choose_action(wanted, current, mode), wanted, current)
        for key, wanted, current in join_by_key(
            renamed, client.read_range(destination), stop=context.raise_if_cancelled
        )
    )
    with open_plan(entries, destination=destination, status=status, mode=mode, scratch=scratch) as plan:
        yield plan
