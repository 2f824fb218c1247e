"""Summarize the writes that a restore discards, by resource type and namespace."""

from __future__ import annotations

from collections.abc import Iterator
from enum import Enum

from pydantic import AwareDatetime, Field

from etcd_dr.domain.object_keys import ANY_PREFIX
from etcd_dr.domain.recovery.data_loss.losses import RecoveryRecord
from etcd_dr.domain.text import format_count
from etcd_dr.domain.workloads.states import ComparedRecords

_EPHEMERAL_RESOURCES = ("events", "leases")
_MAX_NAMES = 3
_MAX_ROWS = 50
_OTHER_KEYS = "other keys"


class DiscardedResourceWrites(RecoveryRecord):
    """The discarded changes for one resource type in one namespace.

    Each `*_names` field lists only a few objects.
    """

    kind: str = Field(description="the resource type as used by `kubectl get`, such as `deployments.apps`")
    namespace: str = Field(description="empty for cluster-scoped objects")
    gone_again: int = Field(default=0, description="the number of objects created after the restore point")
    gone_again_names: tuple[str, ...] = ()
    as_before: int = Field(default=0, description="the number of objects modified after the restore point")
    as_before_names: tuple[str, ...] = ()
    comes_back: int = Field(default=0, description="the number of objects deleted after the restore point")
    comes_back_names: tuple[str, ...] = ()


class DiscardedWrites(RecoveryRecord):
    """A summary of the known writes that a restore discards.

    `kinds` is sorted by the number of affected objects, in descending order.
    """

    since: AwareDatetime
    until: AwareDatetime = Field(description="writes after this time are not listed")
    revisions: int
    kinds: tuple[DiscardedResourceWrites, ...] = ()
    more_kinds: int = Field(default=0, description="the number of omitted rows")
    summed_up: int = Field(default=0, description="the number of changed Events and Leases")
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


def summarize_discarded_writes(period: DiscardedWrites, records: ComparedRecords) -> DiscardedWrites:
    """Return `period` with the changed keys. Events and Leases are only counted, because they rarely matter."""
    rows: dict[tuple[str, str], dict[_RestoreEffect, list[str]]] = {}
    ephemeral_count = 0
    for key in records.changed:
        kind, namespace, name = _split_key(key)
        if kind in _EPHEMERAL_RESOURCES or (kind == _OTHER_KEYS and b"/masterleases/" in key):
            ephemeral_count += 1
            continue
        effect = _RestoreEffect.DELETED
        if key in records.restored:
            effect = _RestoreEffect.REVERTED if key in (records.newer or ()) else _RestoreEffect.RECREATED
        rows.setdefault((kind, namespace), {}).setdefault(effect, []).append(name)
    groups = sorted(rows, key=lambda group: (-sum(map(len, rows[group].values())), group))
    kinds = tuple(_build_row(*group, rows[group]) for group in groups[:_MAX_ROWS])
    return period.model_copy(
        update={"kinds": kinds, "more_kinds": len(rows) - len(kinds), "summed_up": ephemeral_count}
    )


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
