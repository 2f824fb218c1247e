"""Count the Kubernetes objects in each new snapshot, to show which objects have disappeared."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from itertools import islice
from pathlib import Path

from etcd_dr.boltdb import living_records, open_versions
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.objects.inventory import (
    ObjectCounts,
    SnapshotObjects,
    count_deletions_by_namespace,
    count_objects,
    rank_affected_namespaces,
)
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.usage import UsageTable
from etcd_dr.errors import Cancelled
from etcd_dr.operator.key_loss import KeyLossFinder
from etcd_dr.operator.logs import log_failure
from etcd_dr.operator.scope import ClusterScope
from etcd_dr.ports.context import Context

_MAX_CHANGES = 50_000  # about 2 s of work; a rarely compacted database has more changes


class SnapshotObjectCounter:
    """Counts the Kubernetes objects in the unencrypted snapshot file during upload.

    Counting takes about 1 s of CPU time per 400 MB. Errors are logged and do not affect the snapshot.

    The counts are kept only in memory, because storing them would leak namespace names from an encrypted snapshot. The
    first snapshot after a restart therefore has no baseline, so its revision history is used to find the namespaces
    with the most deletions.
    """

    def __init__(self, scope: ClusterScope, context: Context) -> None:
        self._scope = scope
        self._context = context
        self._counts: ObjectCounts | None = None
        self._most_affected: tuple[str, ...] = ()
        self._keys = KeyLossFinder(scope, context)

    def count(self, path: Path) -> None:
        """Count the objects in the snapshot file, replacing the counts of any earlier attempt.

        All errors except Cancelled are logged instead of raised.
        """
        self._counts = None
        self._most_affected = ()
        self._keys = KeyLossFinder(self._scope, self._context)
        try:
            self._inspect(path)
        except Cancelled:
            raise
        except Exception as error:  # noqa: BLE001 - even a bug in the counting must not fail the snapshot
            log_failure(self._context.events, "objects.not_counted", error, level="warning", **self._scope.labels)

    def publish(self, snapshot: Snapshot, usage: UsageTable | None) -> None:
        counted = SnapshotObjects(
            str(snapshot.id), snapshot.taken_at, self._counts, most_affected_namespaces=self._most_affected, usage=usage
        )
        self._scope.update(
            objects=counted.compared_with(self._scope.state.objects), key_evidence=self._keys.evidence(str(snapshot.id))
        )

    def _inspect(self, path: Path) -> None:
        counts = self._count_live_keys(path)
        with open_versions(path) as versions:
            if not self._has_baseline():
                self._most_affected = self._rank_by_deletions(versions.changes(), counts)
        self._counts = counts  # The counts are published even if the search for lost keys fails.
        self._keys.find_losses(path, counts, compact_revision=versions.compact_revision)

    def _count_live_keys(self, path: Path) -> ObjectCounts:
        """Count the objects, and the keys for the `KeyLossFinder`, in one pass over the file."""
        records = living_records(path, scratch=path.parent, stop=self._context.raise_if_cancelled)
        counted_records = self._keys.count_keys(records)
        counts = count_objects(counted_records)
        deque(counted_records, maxlen=0)  # count_objects stops early if there is no Kubernetes data
        return counts

    def _has_baseline(self) -> bool:
        earlier = self._scope.state.objects
        return earlier is not None and earlier.counts is not None

    def _rank_by_deletions(self, changes: Iterator[KeyVersion], counts: ObjectCounts) -> tuple[str, ...]:
        """Return the namespaces with the most deletions in the file's revision history."""
        limited_changes = islice(self._until_cancelled(changes), _MAX_CHANGES)
        deletions = count_deletions_by_namespace(limited_changes, prefixes={group.prefix for group in counts})
        return rank_affected_namespaces(deletions)

    def _until_cancelled(self, changes: Iterator[KeyVersion]) -> Iterator[KeyVersion]:
        for change in changes:
            self._context.raise_if_cancelled()
            yield change
