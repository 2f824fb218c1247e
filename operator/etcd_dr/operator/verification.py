"""Scheduled verification of one store, and the repair of its damaged objects from the cluster's other stores."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from functools import partial
from math import ceil
from zlib import crc32

from etcd_dr.domain.changes.change_log import Segment
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.snapshots.schedule import choose_for_reverification
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel
from etcd_dr.errors import Cancelled, EtcdDrError, ObjectMissing, StoreError
from etcd_dr.operator.drills import raise_if_not_recorded
from etcd_dr.operator.logs import log_failure
from etcd_dr.operator.scope import ClusterScope
from etcd_dr.operator.stores import StoreScope
from etcd_dr.ports.context import Cancellation
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import list_segments_to_verify
from etcd_dr.workflows.copies.objects import path_of
from etcd_dr.workflows.copies.outcome import CopyOutcome, CopyProblem
from etcd_dr.workflows.copies.repair import repair_changes, repair_snapshot
from etcd_dr.workflows.snapshots.access import is_still_archived
from etcd_dr.workflows.snapshots.folders import parse_folder_name
from etcd_dr.workflows.snapshots.index import rebuild_index
from etcd_dr.workflows.snapshots.verify import VerifyOutcome, verify_snapshot


class StoreVerifier:
    """Verifies a share of one store in each run. Runs must not overlap, and errors are logged instead of raised."""

    def __init__(self, scope: ClusterScope, store: StoreScope) -> None:
        self._scope = scope
        self._store = store
        self._run_number = scope.now().toordinal()  # a restart must not always select the same segments
        self._damaged_snapshots: set[str] = set()
        self._damaged_segments: set[str] = set()
        self.is_entire_log_due = True
        """Whether the next run verifies all segments, to find the damage that only an earlier leader knew about."""

    def run(self, cancellation: Cancellation) -> None:
        scope = self._scope
        store = self._store
        with scope.job("verification", store):
            stored = scope.read_catalog(store).snapshots
            try:
                # Archived snapshots never get a new result, so they would be selected instead of the others every time.
                online = [snapshot for snapshot in stored if not is_still_archived(store.archive, snapshot)]
                due = choose_for_reverification(online, fraction=scope.verified_fraction, now=scope.now())
                outcomes = [outcome for snapshot in due if (outcome := self._verify(snapshot, cancellation))]
                rebuild_index(store.archive)
                scope.read_catalog(store)
                if scope.has_copies:
                    self._repair_snapshots(cancellation)
                _raise_if_unreadable(outcomes)
            finally:  # a recurring error, such as a full store, must not hide damage to the change log
                if scope.has_copies and store.segments is not None and not cancellation.is_cancelled:
                    self._repair_changes(cancellation)

    def _verify(self, snapshot: Snapshot, cancellation: Cancellation) -> VerifyOutcome | None:
        scope = self._scope
        store = self._store
        ports = scope.tools_for(store.archive, cancellation)
        # All stores have the same bytes, so decrypting a copy would show nothing new and would need more scratch space.
        decrypts = store is scope.main and ports.decoder.has_identities
        level = VerificationLevel.INTACT if decrypts else VerificationLevel.STORED
        with store.deletion_lock:
            try:
                store.archive.store.head(store.archive.layout.manifest(snapshot.id))
            except ObjectMissing:
                return None  # the snapshot was deleted after it was selected, which is not damage
            outcome = verify_snapshot(snapshot, up_to=level, dependencies=ports)
        scope.count("verification", store=store.name, result=_result_label(outcome))
        if scope.has_copies and (
            outcome.has_damaged_control_plane_files or (outcome.is_damaged and outcome.store_error)
        ):
            self._damaged_snapshots.add(snapshot.summary.id)  # the catalog will not show this damage
            self._publish_damage()
        raise_if_not_recorded(outcome)
        return outcome

    def _repair_snapshots(self, cancellation: Cancellation) -> None:
        """Repair without the deletion lock, because a slow source must not delay this store's retention."""
        store = self._store
        names = {name.partition("/")[0] for name in store.condition.damaged}
        snapshot_ids = [snapshot_id for name in sorted(names) if (snapshot_id := parse_folder_name(name)) is not None]
        for snapshot_id in snapshot_ids:
            if not self._repair(partial(_try_repair, snapshot_id), cancellation):
                self._damaged_snapshots.discard(str(snapshot_id))
        if snapshot_ids:
            self._publish_damage()
            self._scope.read_catalog(store)

    def _repair_changes(self, cancellation: Cancellation) -> None:
        self._run_number += 1
        segments = list_segments_to_verify(self._store.cancellable(cancellation))
        if not self.is_entire_log_due:
            trusted = set(self._store.segments or ())
            segments = [segment for segment in segments if segment not in trusted or self._is_due(segment)]
        self.is_entire_log_due = False  # even if this run fails, because an unreliable store may never complete it
        # Verify without sources first, so that the damage is reported even if the store rejects every write.
        self._set_damaged_segments(repair_changes((), self._store.cancellable(cancellation), segments).problems)
        if damaged := [segment for segment in segments if self._path(segment) in self._damaged_segments]:
            self._set_damaged_segments(self._repair(partial(repair_changes, segments=damaged), cancellation))

    def _path(self, segment: Segment) -> str:
        return path_of(self._store.archive, segment.key(self._store.archive.layout))

    def _set_damaged_segments(self, problems: Collection[CopyProblem]) -> None:
        self._damaged_segments = {problem.item for problem in problems}
        self._publish_damage()

    def _is_due(self, segment: Segment) -> bool:
        """Return whether to verify a segment. Segments have no stored results, so they are verified in rotation."""
        path = self._path(segment)
        fraction = self._scope.verified_fraction
        is_next = fraction > 0 and (crc32(path.encode()) + self._run_number) % ceil(1 / fraction) == 0
        return is_next or path in self._damaged_segments

    def _repair(
        self, repair: Callable[[Sequence[Archive], Archive], CopyOutcome], cancellation: Cancellation
    ) -> Collection[CopyProblem]:
        scope = self._scope
        store = self._store
        sources = [other.cancellable(cancellation) for other in scope.readable_stores if other is not store]
        outcome = repair(sources, store.cancellable(cancellation))
        scope.count("copy_repairs", len(outcome.repaired), store=store.name, result="repaired")
        scope.count("copy_repairs", len(outcome.problems), store=store.name, result="failed")
        for problem in outcome.problems:
            log_failure(
                scope.context.events, "repair.failed", problem.error, level="error", item=problem.item, **store.labels
            )
        return outcome.problems

    def _publish_damage(self) -> None:
        self._store.update(unrepaired=frozenset(self._damaged_snapshots | self._damaged_segments))


def _result_label(outcome: VerifyOutcome) -> str:
    if outcome.is_damaged:
        return "damaged"
    return "sound" if outcome.verifications[0].passed else "unreadable"


def _raise_if_unreadable(outcomes: Sequence[VerifyOutcome]) -> None:
    """Fail the job, because the catalog has no trace of a verification that could not read its snapshot."""
    for outcome in outcomes:
        if _result_label(outcome) == "unreadable" and (failure := outcome.read_failure) is not None:
            raise StoreError(
                f"cannot verify the snapshot: {failure.message}",
                subject=outcome.snapshot.summary.id,
                next_step=failure.next_step,
            )


def _try_repair(snapshot_id: SnapshotId, sources: Sequence[Archive], archive: Archive) -> CopyOutcome:
    """Repair a snapshot. Errors are returned, so that the other repairs still run."""
    try:
        return repair_snapshot(sources, archive, snapshot_id)
    except Cancelled:
        raise
    except EtcdDrError as error:
        return CopyOutcome(problems=[CopyProblem(str(snapshot_id), error)])
