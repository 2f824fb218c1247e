"""Compares the keys outside Kubernetes at a restore point with those in a newer state."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path

from etcd_dr import boltdb
from etcd_dr.boltdb.live_index import LiveIndex, LiveRecordMap, Select, open_index
from etcd_dr.boltdb.peek import FileVersions
from etcd_dr.domain.clients.impact import ClientImpact, KeyGroup, LaterChange, group_by_prefix, group_leased_keys
from etcd_dr.domain.clients.leases import LeasedKeys, LeaseState, NewerLeases, decide_leases, lease_edits
from etcd_dr.domain.clients.selection import LeaseSelector, outside_kubernetes
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.object_keys import ClusterKeys
from etcd_dr.domain.protobuf import parse_protobuf, to_int64

_TTL_FIELD = 2  # In leasepb.Lease.
_MAX_FINAL_KEYS = 25_000
"""Comparing more keys during the downtime would take long enough for clients to give up their leases."""


@dataclass(frozen=True)
class IndexedState:
    """An open database. Its index has selected at least the keys in `leased`."""

    index: LiveIndex
    versions: FileVersions
    ttl_seconds: Mapping[int, int]
    leased: Sequence[bytes]
    stop: Callable[[], object]

    def leased_keys(self, clusters: Sequence[ClusterKeys]) -> LeasedKeys:
        records = LiveRecordMap(self.index, self.index.selected, stop=self.stop)
        versions = (records[key] for key in outside_kubernetes(self.leased, clusters))
        keys = {version.key: version for version in versions if version.lease in self.ttl_seconds}
        return LeasedKeys(self.versions.revision, keys, self.ttl_seconds)

    def changes(self) -> Iterator[KeyVersion]:
        for change in self.versions.changes():
            self.stop()
            yield change


@contextmanager
def open_state(path: Path, *, select: Select | None = None, stop: Callable[[], object]) -> Iterator[IndexedState]:
    """Index a database. Raises SnapshotDamaged or FileUnreadable."""
    ttl_seconds = {
        to_int64(int.from_bytes(name)): parse_protobuf(lease).integers.get(_TTL_FIELD, 0)
        for name, lease in boltdb.iter_records(path, b"lease")
    }
    leased = LeaseSelector(ttl_seconds)

    def select_any(key: bytes, record: memoryview) -> bool:
        return leased(key, record) | (select is not None and select(key, record))

    with (
        open_index(path, select=select_any, stop=stop) as index,
        boltdb.open_versions(path, in_place=False) as versions,
    ):
        yield IndexedState(index, versions, ttl_seconds, leased.keys, stop)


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
    """`writes` are the records to append to the restore point. `ttl_seconds` has the leases that they use.

    `holders_digest` identifies the holders in the newer state, if it is final.
    """

    impact: ClientImpact = field(default_factory=ClientImpact)
    writes: Sequence[KeyVersion] = ()
    ttl_seconds: Mapping[int, int] = field(default_factory=dict)
    holders_digest: str = ""


def examine_leases(restored: IndexedState, clusters: Sequence[ClusterKeys]) -> ClientComparison:
    """Return the result for a restore point that has no newer state."""
    return ClientComparison(ClientImpact(leased=group_leased_keys(decide_leases(restored.leased_keys(clusters), None))))


def compare_clients(
    difference: StateDifference,
    clusters: Sequence[ClusterKeys],
    *,
    description: str,
    has_all_leases: bool,
    can_be_final: bool,
    is_exact: bool,
) -> ClientComparison:
    restored = difference.restored.leased_keys(clusters)
    newer = NewerLeases(
        difference.newer.leased_keys(clusters),
        changes=difference.newer.changes(),
        compact_revision=difference.newer.versions.compact_revision,
        restored_keys=difference.old_rows,
        has_all_leases=has_all_leases,
        is_final=can_be_final and max(len(difference.restored.index), len(difference.newer.index)) <= _MAX_FINAL_KEYS,
    )
    decisions = decide_leases(restored, newer)
    if is_exact:
        decisions = [decision._replace(follows_newer_state=False) for decision in decisions]
    leased = {decision.key for decision in decisions if decision.state is not LeaseState.HELD}
    changed = outside_kubernetes((difference.old_rows.keys() | difference.new_rows.keys()) - leased, clusters)
    impact = ClientImpact(
        compared_with=description,
        is_final=newer.is_final,
        leased=group_leased_keys(decisions),
        changed=_group_changes(changed, difference),
    )
    writes, ttl_seconds = lease_edits(decisions, restored, newer)
    return ClientComparison(impact, writes, ttl_seconds, newer.leased.holders_digest if newer.is_final else "")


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
