"""Summarize the writes that a point-in-time restore discards, by resource type and namespace."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from datetime import datetime
from enum import Enum
from typing import TYPE_CHECKING

from pydantic import AwareDatetime, Field

from etcd_dr.domain.object_keys import ANY_PREFIX
from etcd_dr.domain.protobuf import decode_varint
from etcd_dr.domain.recovery.losses import RecoveryRecord
from etcd_dr.domain.text import format_count

if TYPE_CHECKING:
    from etcd_dr.domain.changes.payload import ChangeEvent


_EPHEMERAL_RESOURCES = ("events", "leases")
_MAX_NAMES = 3
_MAX_ROWS = 50
_OTHER_KEYS = "other keys"


class DiscardedResourceWrites(RecoveryRecord):
    """The discarded changes for one resource type in one namespace.

    Each `*_names` field lists only the most recently changed objects.
    """

    kind: str = Field(description="the resource type as used by `kubectl get`, such as `deployments.apps`")
    namespace: str = Field(description="empty for cluster-scoped objects")
    gone_again: int = Field(default=0, description="the number of objects created after the restore point")
    gone_again_names: tuple[str, ...] = ()
    as_before: int = Field(default=0, description="the number of objects modified after the restore point")
    as_before_names: tuple[str, ...] = ()
    comes_back: int = Field(default=0, description="the number of objects deleted after the restore point")
    comes_back_names: tuple[str, ...] = ()

    @property
    def total(self) -> int:
        return self.gone_again + self.as_before + self.comes_back


class DiscardedWrites(RecoveryRecord):
    """A summary of the known writes that a point-in-time restore discards.

    `kinds` is sorted by the number of affected objects, in descending order.
    """

    since: AwareDatetime
    until: AwareDatetime = Field(description="writes after this time are not listed")
    revisions: int
    kinds: tuple[DiscardedResourceWrites, ...] = ()
    more_kinds: int = Field(default=0, description="the number of omitted rows")
    summed_up: int = Field(default=0, description="the number of changes to Events and Leases")
    notes: tuple[str, ...] = Field(default=(), description="notes on changes that could not be listed")

    @property
    def lines(self) -> Iterator[str]:
        for row in self.kinds:
            scope = f" in {row.namespace}" if row.namespace else ""
            yield f"{row.kind}{scope}: {', '.join(_describe_effects(row))}"
        if self.more_kinds:
            yield f"and {format_count(self.more_kinds, 'more resource type')} (-o json lists up to {_MAX_ROWS})"
        if self.summed_up:
            yield f"{format_count(self.summed_up, 'change')} to Events and Leases"
        if not (self.kinds or self.summed_up or self.notes):
            yield "no known changes"
        yield from self.notes


def _describe_effects(row: DiscardedResourceWrites) -> Iterator[str]:
    for object_count, outcome, names in (
        (row.comes_back, "will be recreated", row.comes_back_names),
        (row.gone_again, "will be deleted", row.gone_again_names),
        (row.as_before, "will be reverted", row.as_before_names),
    ):
        if object_count:
            more = ", ..." if object_count > len(names) else ""
            yield f"{object_count} {outcome} ({', '.join(names)}{more})"


class _RestoreEffect(Enum):
    DELETED = "gone_again"
    REVERTED = "as_before"
    RECREATED = "comes_back"


@dataclass(slots=True)
class _ChangedKey:
    """Tracks whether a key existed at the restore point and whether it still exists.

    `revision` is the revision of the key's last change.
    """

    existed: bool
    exists: bool = False
    revision: int = 0

    @property
    def restore_effect(self) -> _RestoreEffect | None:
        if not self.existed:
            return _RestoreEffect.DELETED if self.exists else None
        return _RestoreEffect.REVERTED if self.exists else _RestoreEffect.RECREATED


class DiscardedWritesCollector:
    """Collects the changes made after a restore point, in order to summarize what a restore would discard.

    Changes must be added in revision order. Each key is counted once, according to the net effect of its changes. For
    Kubernetes Events and Leases, only a total count is kept, because they change often and rarely matter.
    """

    def __init__(self, revision: int) -> None:
        self.revision = revision
        self._restore_revision = revision
        self._keys: dict[bytes, _ChangedKey] = {}
        self._ephemeral_change_count = 0

    def add(self, changes: Iterable[ChangeEvent]) -> None:
        """Add the changes from one log segment. All changes of a revision must be passed in the same call."""
        previous_revision = self.revision
        for change in changes:
            if change.revision > previous_revision:
                self._add_change(change)
                self.revision = change.revision

    def _add_change(self, change: ChangeEvent) -> None:
        key, create_revision = _decode_key(change)
        if b"/events/" in key or b"/leases/" in key or b"/masterleases/" in key:
            location = ANY_PREFIX.parse_key(key)
            if location is None or location.built_in_resource in _EPHEMERAL_RESOURCES:
                self._ephemeral_change_count += 1
                return
        state = self._keys.get(key)
        if state is None:
            state = self._keys[key] = _ChangedKey(
                existed=change.is_deletion or create_revision <= self._restore_revision
            )
        state.exists = not change.is_deletion
        state.revision = change.revision

    def summarize(self, *, since: datetime, until: datetime, notes: Iterable[str] = ()) -> DiscardedWrites:
        rows: dict[tuple[str, str], dict[_RestoreEffect, list[str]]] = {}
        for key, state in sorted(self._keys.items(), key=lambda row: -row[1].revision):
            if (effect := state.restore_effect) is not None:
                kind, namespace, name = _split_key(key)
                rows.setdefault((kind, namespace), {}).setdefault(effect, []).append(name)
        kinds = sorted(
            (_build_row(*group, names_by_effect) for group, names_by_effect in rows.items()),
            key=lambda row: (-row.total, row.kind),
        )
        return DiscardedWrites(
            since=since,
            until=max(since, until),
            revisions=self.revision - self._restore_revision,
            kinds=tuple(kinds[:_MAX_ROWS]),
            more_kinds=max(0, len(kinds) - _MAX_ROWS),
            summed_up=self._ephemeral_change_count,
            notes=tuple(notes),
        )


def _decode_key(change: ChangeEvent) -> tuple[bytes, int]:
    """Return a change's key and create revision (fields 1 and 2 of mvccpb.KeyValue).

    The revision is 0 for a deletion.
    """
    size, start = decode_varint(change.record, 1)
    end = start + size
    has_create_revision = not change.is_deletion and change.record[end : end + 1] == b"\x10"
    create_revision = decode_varint(change.record, end + 1)[0] if has_create_revision else 0
    return change.record[start:end], create_revision


def _split_key(key: bytes) -> tuple[str, str, str]:
    """Split an etcd key into its resource type, namespace and name."""
    location = ANY_PREFIX.parse_key(key)
    if location is None:
        return _OTHER_KEYS, "", key.decode(errors="replace")
    kind = f"{location.resource}.{location.group}" if location.group else location.resource
    namespace, name = location.rest if len(location.rest) == 2 else ("", "/".join(location.rest))
    return kind, namespace, name


def _build_row(kind: str, namespace: str, names_by_effect: dict[_RestoreEffect, list[str]]) -> DiscardedResourceWrites:
    deleted = names_by_effect.get(_RestoreEffect.DELETED, [])
    reverted = names_by_effect.get(_RestoreEffect.REVERTED, [])
    recreated = names_by_effect.get(_RestoreEffect.RECREATED, [])
    return DiscardedResourceWrites(
        kind=kind,
        namespace=namespace,
        gone_again=len(deleted),
        gone_again_names=tuple(deleted[:_MAX_NAMES]),
        as_before=len(reverted),
        as_before_names=tuple(reverted[:_MAX_NAMES]),
        comes_back=len(recreated),
        comes_back_names=tuple(recreated[:_MAX_NAMES]),
    )
