"""Inspects each new snapshot for lost keys, because the operator usually cannot decrypt the snapshot later."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from etcd_dr.boltdb.all_versions import iter_all_versions
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.objects.inventory import ObjectCounts
from etcd_dr.domain.operator.key_loss import KeyLossEvidence, find_loss_in_counts, find_loss_in_history, folder_of
from etcd_dr.domain.snapshots.key_loss import KeyLoss
from etcd_dr.operator.scope import ClusterScope
from etcd_dr.ports.context import Context

_MAX_FOLDERS = 10_000


class KeyLossFinder:
    """Collects the `KeyLossEvidence` of one snapshot file. The evidence is kept only in memory."""

    def __init__(self, scope: ClusterScope, context: Context) -> None:
        self._scope = scope
        self._context = context
        self._ignored = tuple(prefix.encode() for prefix in scope.target.mass_deletion.ignore_prefixes)
        self._key_count = 0
        self._folders: Counter[bytes] = Counter()
        self._is_counted = False
        self._losses: list[KeyLoss] = []

    def count_keys(self, live: Iterator[tuple[bytes, memoryview]]) -> Iterator[tuple[bytes, memoryview]]:
        """Count the live keys and yield them again, so that no second pass over the file is needed."""
        for key, record in live:
            self._key_count += 1
            if len(self._folders) < _MAX_FOLDERS and not key.startswith(self._ignored):
                self._folders[folder_of(key)] += 1
            yield key, record
        self._is_counted = len(self._folders) < _MAX_FOLDERS

    def find_losses(self, path: Path, objects: ObjectCounts, *, compact_revision: int) -> None:
        """Search for deleted keys if the key count has dropped. Call this after `count_keys` is exhausted."""
        state = self._scope.state
        newest = state.catalog.newest_verified if state.catalog is not None else None
        if state.peak_keys is not None:
            revision = state.peak_keys.revision
            keys_before = state.peak_keys.keys
            counted = state.peak_keys.counted
        elif newest is not None:
            revision = newest.summary.revision
            keys_before = newest.summary.live_keys
            counted = newest.non_event_keys or keys_before
        else:
            return
        # A snapshot counts as taken after a drop if it lacks half of the lost keys.
        lost_count = 2 * (keys_before - self._key_count)
        if state.mass_deletion_thresholds is None or not state.mass_deletion_thresholds.is_mass_deletion(
            counted, counted - lost_count
        ):
            return

        earlier_objects = state.objects.counts if state.objects is not None else None
        clusters = {f"{group.prefix}/".encode() for group in (*objects, *(earlier_objects or ()))}
        if b"/kubernetes.io/" in clusters:  # OpenShift's two prefixes are counted as one cluster.
            clusters.add(b"/openshift.io/")
        after = max(revision, compact_revision)
        if loss := find_loss_in_history(self._read_versions(path), after=after, kubernetes_prefixes=clusters):
            self._losses.append(loss)
        earlier = state.key_evidence
        if earlier is not None and earlier.folders is not None and self._is_counted:
            self._losses.append(find_loss_in_counts(earlier.folders, self._folders, kubernetes_prefixes=clusters))

    def evidence(self, snapshot_id: str) -> KeyLossEvidence:
        return KeyLossEvidence(snapshot_id, self._folders if self._is_counted else None, tuple(self._losses))

    def _read_versions(self, path: Path) -> Iterator[KeyVersion]:
        for version in iter_all_versions(path):
            self._context.raise_if_cancelled()
            if not version.key.startswith(self._ignored):
                yield version
