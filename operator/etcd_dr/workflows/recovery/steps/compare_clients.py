"""Compares the keys outside Kubernetes at a restore point with those in a newer state."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path

from etcd_dr import boltdb
from etcd_dr.boltdb.live_index import LiveIndex, LiveRecordMap, Select, open_index
from etcd_dr.boltdb.peek import FileVersions
from etcd_dr.domain.clients.impact import ClientImpact, KeyGroup, LaterChange, group_by_prefix, group_leased_keys
from etcd_dr.domain.clients.leases import (
    LeaseDecision,
    LeasedKeys,
    LeaseEdits,
    NewerLeases,
    decide_leases,
    lease_edits,
    wait_seconds,
)
from etcd_dr.domain.clients.selection import LeaseSelector, outside_kubernetes
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.object_keys import ClusterKeys
from etcd_dr.domain.protobuf import parse_protobuf, to_int64

_TTL_FIELD = 2  # In leasepb.Lease.


@dataclass(frozen=True)
class IndexedState:
    """An open database. Its index has selected at least the keys that `leased` has collected."""

    index: LiveIndex
    versions: FileVersions
    ttl_seconds: Mapping[int, int]
    leased: LeaseSelector
    stop: Callable[[], object]
    age_seconds: float

    def leased_keys(self, clusters: Sequence[ClusterKeys] = ()) -> LeasedKeys:
        records = LiveRecordMap(self.index, self.index.selected, stop=self.stop)
        versions = {key: version for key in self.leased.keys if (version := records[key]).lease in self.ttl_seconds}
        keys = {key: versions.pop(key) for key in outside_kubernetes(list(versions), clusters)}
        kubernetes_leases = self.leased.kubernetes_leases | {version.lease for version in versions.values()}
        has_kubernetes = any(key.endswith(b"/namespaces/kube-system") for key in self.index.find_named(b"kube-system"))
        return LeasedKeys(
            self.versions.revision, keys, self.ttl_seconds, kubernetes_leases, self.age_seconds, has_kubernetes
        )

    def changes(self) -> Iterator[KeyVersion]:
        for change in self.versions.changes():
            self.stop()
            yield change


def _read_ttl_seconds(path: Path) -> dict[int, int]:
    return {
        to_int64(int.from_bytes(name)): parse_protobuf(lease).integers.get(_TTL_FIELD, 0)
        for name, lease in boltdb.iter_records(path, b"lease")
    }


@contextmanager
def open_state(
    path: Path, *, select: Select | None = None, stop: Callable[[], object], age_seconds: float = 0.0
) -> Iterator[IndexedState]:
    """Index a database. Raises SnapshotDamaged or FileUnreadable."""
    ttl_seconds = _read_ttl_seconds(path)
    leased = LeaseSelector(ttl_seconds)

    def select_any(key: bytes, record: memoryview) -> bool:
        return leased(key, record) | (select is not None and select(key, record))

    with (
        open_index(path, select=select_any, stop=stop) as index,
        boltdb.open_versions(path, in_place=False) as versions,
    ):
        yield IndexedState(index, versions, ttl_seconds, leased, stop, age_seconds)


@dataclass(frozen=True)
class StateDifference:
    """Two states, and the row numbers of the records that each of them has in a version that the other lacks."""

    restored: IndexedState
    newer: IndexedState

    @cached_property
    def old_rows(self) -> dict[bytes, int]:
        return self.restored.index.missing_from(self.newer.index)

    @cached_property
    def new_rows(self) -> dict[bytes, int]:
        return self.newer.index.missing_from(self.restored.index)


@dataclass(frozen=True, slots=True)
class ClientComparison:
    """`final_state` has the holders in the newer state, if the edits rely on them."""

    impact: ClientImpact = field(default_factory=ClientImpact)
    edits: LeaseEdits = field(default_factory=LeaseEdits)
    final_state: LeasedKeys | None = None


def decide_clients(restored: LeasedKeys, newer: NewerLeases | None, *, is_exact: bool) -> ClientComparison:
    decisions = decide_leases(restored, newer)
    final_state = newer.leased if newer and newer.is_final else None
    if is_exact:
        unchanged = (LeaseDecision(decision.key, decision.state, is_data=decision.is_data) for decision in decisions)
        return ClientComparison(ClientImpact(is_final=final_state is not None, leased=group_leased_keys(unchanged)))
    edits = lease_edits(decisions, restored, newer)
    impact = ClientImpact(
        is_final=final_state is not None,
        leased=group_leased_keys(decisions),
        ended_leases=list(edits.ttl_seconds.values()).count(0),
        wait_seconds=wait_seconds(restored, newer),
    )
    return ClientComparison(impact, edits, final_state)


def examine_survivor(path: Path, *, is_exact: bool, stop: Callable[[], object]) -> ClientComparison:
    """Return the result for the data of a member that may have missed writes. Raises SnapshotDamaged or FileUnreadable."""
    if not _read_ttl_seconds(path):
        return ClientComparison()
    with open_state(path, stop=stop) as state:
        return decide_clients(state.leased_keys(), None, is_exact=is_exact)


def compare_clients(
    difference: StateDifference, clusters: Sequence[ClusterKeys], *, description: str, is_final: bool, is_exact: bool
) -> ClientComparison:
    restored = difference.restored.leased_keys(clusters)
    newer = NewerLeases(
        difference.newer.leased_keys(clusters),
        changes=difference.newer.changes(),
        compact_revision=difference.newer.versions.compact_revision,
        restored_keys=difference.old_rows,
        is_final=is_final,
    )
    comparison = decide_clients(restored, newer, is_exact=is_exact)
    leased = restored.keys.keys() | newer.leased.keys.keys()
    changed = outside_kubernetes((difference.old_rows.keys() | difference.new_rows.keys()) - leased, clusters)
    update = {"compared_with": description, "changed": _group_changes(changed, difference)}
    return replace(comparison, impact=comparison.impact.model_copy(update=update))


def _group_changes(keys: Sequence[bytes], difference: StateDifference) -> tuple[KeyGroup, ...]:
    keys_by_change: dict[LaterChange, list[bytes]] = defaultdict(list)
    for key in keys:
        if key not in difference.old_rows:
            keys_by_change[LaterChange.CREATED].append(key)
        elif key not in difference.new_rows:
            keys_by_change[LaterChange.DELETED].append(key)
        else:
            keys_by_change[LaterChange.MODIFIED].append(key)
    return tuple(group for change in LaterChange for group in group_by_prefix(keys_by_change[change], state=change))
