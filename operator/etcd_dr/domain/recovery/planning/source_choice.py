"""Choose the snapshot, and the part of the change log, that a restore uses.

- The default restore point is the end of the change log, which is the cluster's last known state. Skipping a snapshot
  loses no data if the log continues from the previous snapshot.
- If part of the log is damaged, untrusted or cannot be decrypted, the plan restores up to that point and reports the
  problem.
- Damaged and unverified snapshots are skipped and reported. `newer_data.py` decides whether the user must confirm that.
- Snapshots taken after a mass deletion remain eligible, because only the user knows whether it was intended.
- Only the snapshots of the history that the user wants are used by default (`history_choice.py`).
- Snapshots of other clusters are rejected, because restoring the wrong data is worse than not restoring. Imported files
  have no cluster ID and must be selected explicitly. Talos snapshots also lack one, but are accepted because etcd-dr
  stored them for this cluster. Configured external backups are accepted unless they come from several clusters.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta

from etcd_dr.domain.changes.change_log import ChangeLog, RestorePoint, UnconfirmedEnd
from etcd_dr.domain.changes.selection import RestorePointSelection, select_restore_point, select_snapshot
from etcd_dr.domain.cluster import format_etcd_id, parse_etcd_id
from etcd_dr.domain.external_backups.ledger import group_backups_by_cluster
from etcd_dr.domain.recovery.assessment import Assessment
from etcd_dr.domain.recovery.candidate import (
    NO_PRECONDITIONS,
    REQUESTED_RESTORE_POINT,
    LogRestorePoint,
    PlanOptions,
    Preconditions,
)
from etcd_dr.domain.recovery.plan import SourceChoice
from etcd_dr.domain.recovery.planning.history_choice import plausible_histories
from etcd_dr.domain.signatures import SignatureStatus
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.mass_deletion import is_after_drop
from etcd_dr.domain.snapshots.revision_bump import revision_of
from etcd_dr.domain.snapshots.selection import (
    AtRevision,
    AtTime,
    ById,
    Latest,
    Selector,
    describe_all_unsigned,
    describe_skipped,
)
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.timeline import History
from etcd_dr.domain.text import format_count, format_timestamp
from etcd_dr.domain.timestamps import format_rfc3339
from etcd_dr.hints import ShellCommand, combine_problems, hint

_RECENT_SEGMENT_COUNT = 5
_MAX_LISTED_SNAPSHOTS = 3
_NO_TRUSTED_SIGNER_NOTE = (
    "cannot verify the snapshot's signature, because no signer is trusted. The snapshot could have been forged. "
    "Specify your key with --identity FILE, or a separate signer with --signer FILE"
)


@dataclass(frozen=True, slots=True)
class LogReadResult:
    """The result of reading the change log up to the selected restore point.

    `restore_point` is the last point that was read, or None if the log is unreadable. `is_explicit` is true if the
    user specified the restore point. `is_damaged` is true if `problem` proves that no one can read further.
    """

    selection: RestorePointSelection
    restore_point: LogRestorePoint | None
    segment_interval: timedelta | None = None
    problem: str = ""
    is_explicit: bool = False
    is_damaged: bool = False
    unconfirmed_end: UnconfirmedEnd | None = None

    @property
    def snapshot(self) -> Snapshot:
        return self.selection.restore_point.snapshot


def end_of_log(log: ChangeLog, snapshots: Sequence[Snapshot]) -> RestorePoint | None:
    """Return the last restore point in the change log, or None if the log has no base snapshot.

    If there were no writes after the newest snapshot, the restore point's timestamp shows when that snapshot was last
    known to be up to date.
    """
    if not snapshots:
        return None
    if (latest := log.latest(snapshots)) is not None:
        return latest
    newest = snapshots[-1]
    for span in reversed(log.without_mismatches(snapshots).spans):
        if span.last == revision_of(newest) and span.until > newest.taken_at and newest in span.bases(snapshots):
            return RestorePoint(newest, (), span.until, span.last)
    return None


def format_restore_point_flags(
    selector: Selector | None, snapshot_id: str, restore_point: LogRestorePoint | None
) -> str:
    """Return the command-line flags that select this restore point.

    The flags continue to select the same restore point after newer backups are saved.
    """
    match selector:
        case AtTime(at):
            return f"--at {format_rfc3339(at)}"
        case AtRevision(revision, by) if restore_point is not None:
            return f"--at-revision {revision}" + (f" --at {format_rfc3339(by)}" if by is not None else "")
        case _ if restore_point is not None:
            return restore_point.flags
        case _:
            return f"--snapshot {snapshot_id}"


def recent_segment_interval(log: ChangeLog) -> timedelta | None:
    recent = log.newest.segments[-_RECENT_SEGMENT_COUNT:] if log.newest is not None else ()
    return max((segment.name.until - segment.name.since for segment in recent), default=None)


@dataclass(frozen=True, slots=True)
class SnapshotChoice:
    """The snapshot that was chosen for a restore, or the reason why no snapshot is usable."""

    snapshot: Snapshot | None
    reasons: tuple[str, ...] = ()
    preconditions: Preconditions = NO_PRECONDITIONS
    log_result: LogReadResult | None = None
    warnings: tuple[str, ...] = ()
    selection_warnings: tuple[str, ...] = ()
    """The entries of `reasons` that report a difference from the requested restore point."""

    @property
    def restore_point(self) -> LogRestorePoint | None:
        """The restore point in the change log, if any. It may be set even if there are no changes to replay."""
        return self.log_result.restore_point if self.log_result is not None else None

    @property
    def revision(self) -> int | None:
        if self.snapshot is None:
            return None
        return self.restore_point.revision if self.restore_point is not None else revision_of(self.snapshot)

    @property
    def at(self) -> datetime | None:
        if self.snapshot is None:
            return None
        return self.restore_point.at if self.restore_point is not None else self.snapshot.taken_at

    @property
    def description(self) -> str:
        if self.restore_point is None or not self.restore_point.changes or self.log_result is None:
            return f"snapshot {self.snapshot.id if self.snapshot else ''}"
        return "the requested point in time" if self.log_result.is_explicit else "the end of the change log"


def restores_end_of_log(assessment: Assessment, catalog: Catalog, options: PlanOptions) -> bool:
    """Return whether the restore uses the end of the change log instead of a snapshot.

    That is the default, unless the cluster is still running with all its data. The end of the log would then only
    reproduce the current state.
    """
    newest = next((s for s in reversed(catalog.snapshots) if not catalog.timeline.is_irrelevant(s)), None)
    cluster_id = assessment.cluster_id
    is_running_intact = assessment.has_quorum and assessment.regression is None and cluster_id is not None
    is_rollback = is_running_intact and newest is not None and not is_foreign(newest, (cluster_id or 0,))
    return options.selector is None and not is_rollback


def select_log_restore_point(
    assessment: Assessment, catalog: Catalog, log: ChangeLog, options: PlanOptions
) -> RestorePointSelection | None:
    """Select the restore point in the change log, or return None if the restore should not use the log.

    Raises the same errors as `select_restore_point`.
    """
    history = plausible_histories(catalog, options, has_quorum=assessment.has_quorum)[0]
    if isinstance(options.selector, Latest):
        return _select_latest(catalog, history, options.selector)
    if options.selector is not None:
        return select_restore_point(catalog, log, options.selector, now=assessment.assessed_at)
    if not restores_end_of_log(assessment, catalog, options) or not history.uses_change_log:
        return None
    has_several_clusters = bool(group_backups_by_cluster(catalog))
    usable = [
        snapshot
        for snapshot in history.snapshots
        if not _rejection_reason(
            snapshot,
            assessment.known_cluster_ids,
            options,
            is_requested=False,
            has_several_clusters=has_several_clusters,
        )
    ]
    end = end_of_log(log.without_mismatches(catalog.snapshots), usable)
    return RestorePointSelection(end) if end is not None else None


def _select_latest(catalog: Catalog, history: History, selector: Latest) -> RestorePointSelection:
    snapshot = history.newest_verified if selector.verified else next(reversed(history.snapshots), None)
    if snapshot is None:
        return select_snapshot(catalog, selector)
    note = describe_skipped(catalog, after=snapshot)
    return RestorePointSelection(RestorePoint.of(snapshot), note=note, is_warning=bool(note))


def choose_snapshot(
    catalog: Catalog,
    *,
    known_cluster_ids: tuple[int, ...],
    options: PlanOptions,
    log_result: LogReadResult | None = None,
    has_quorum: bool = False,
) -> SnapshotChoice:
    """Return the snapshot to restore and the changes to replay on top of it.

    Raises SnapshotNotFound or SnapshotAmbiguous if the selector does not match exactly one snapshot.
    """
    history = plausible_histories(catalog, options, has_quorum=has_quorum)[0]
    if options.selector is None:
        choice = _default_snapshot(catalog, history, known_cluster_ids, options)
    elif log_result is not None:
        choice = _requested_snapshot(log_result.selection, known_cluster_ids, options)
    elif isinstance(options.selector, Latest):
        choice = _requested_snapshot(_select_latest(catalog, history, options.selector), known_cluster_ids, options)
    else:
        choice = _requested_snapshot(select_snapshot(catalog, options.selector), known_cluster_ids, options)
    choice = _with_log(choice, log_result)
    snapshot = choice.snapshot
    if snapshot is None:
        return replace(choice, warnings=describe_unreadable_stores(catalog))

    preconditions = choice.preconditions
    if problem := _explain_unexpected_data(choice, snapshot, catalog, history, options.selector):
        preconditions = Preconditions.require_flags(f"--snapshot {snapshot.id}", problem) + preconditions
    caution = catalog.cautions.get(snapshot.summary.id)
    cautions = () if caution is None else (caution.summary,)
    return replace(choice, preconditions=preconditions, warnings=(*cautions, *describe_unreadable_stores(catalog)))


def _explain_unexpected_data(
    choice: SnapshotChoice, snapshot: Snapshot, catalog: Catalog, history: History, selector: Selector | None
) -> str:
    """Return the reason why the user must specify the snapshot's ID, or an empty string."""
    has_changes = choice.restore_point is not None and choice.restore_point.changes > 0
    if isinstance(selector, ById) or has_changes or snapshot in history.snapshots:
        return ""
    if snapshot in catalog.timeline.discarded_by_rollback and history.newest_verified is not None:
        return (
            f"snapshot {snapshot.id} has the data that an unfinished rollback was about to discard. The last snapshot "
            f"before that rollback is {history.newest_verified.id}"
        )
    if isinstance(selector, AtTime | AtRevision):
        return ""
    return f"the history that you probably want has no usable snapshot, and snapshot {snapshot.id} has other data"


def describe_unreadable_stores(catalog: Catalog | None) -> tuple[str, ...]:
    return tuple(
        f"store {store.name} could not be read and may hold newer data: {store.failure.message}"
        for store in (catalog.stores if catalog is not None else ())
        if store.failure is not None
    )


def _with_log(choice: SnapshotChoice, log_result: LogReadResult | None) -> SnapshotChoice:
    if log_result is None or choice.preconditions.obstacle:
        return choice
    problem = log_result.problem
    if log_result.restore_point is None:
        return _with_selection_warning(choice, f"only the snapshot is restored, without the change log: {problem}")
    # The readable part of the log stops before the chosen snapshot.
    if choice.revision is not None and log_result.restore_point.revision < choice.revision:
        return _with_selection_warning(choice, problem)

    reasons = []
    if log_result.restore_point.changes:
        reasons.append(
            f"the change log adds {format_count(log_result.restore_point.changes, 'change')} to the snapshot, up to "
            f"{format_timestamp(log_result.restore_point.at)}. To restore only the snapshot, select snapshot "
            f"{log_result.snapshot.id}"
        )
    choice = replace(choice, snapshot=log_result.snapshot, log_result=log_result, reasons=(*reasons, *choice.reasons))
    return _with_selection_warning(choice, problem)


def _with_selection_warning(choice: SnapshotChoice, warning: str) -> SnapshotChoice:
    if not warning:
        return choice
    return replace(choice, reasons=(warning, *choice.reasons), selection_warnings=(warning, *choice.selection_warnings))


def _requested_snapshot(
    selection: RestorePointSelection, known_cluster_ids: tuple[int, ...], options: PlanOptions
) -> SnapshotChoice:
    selected = selection.restore_point.snapshot
    rejection = _rejection_reason(selected, known_cluster_ids, options, is_requested=True)
    notes = (selection.note,) if selection.note else ()
    is_final = not rejection or selected.is_damaged
    return SnapshotChoice(
        selected,
        notes if selection.is_warning else (REQUESTED_RESTORE_POINT, *notes),
        Preconditions(rejection) if is_final else Preconditions.require_flags("--allow-cluster-mismatch", rejection),
        selection_warnings=notes if selection.is_warning else (),
    )


def _default_snapshot(
    catalog: Catalog, history: History, known_cluster_ids: tuple[int, ...], options: PlanOptions
) -> SnapshotChoice:
    skipped: list[str] = []
    with_flags: list[SnapshotChoice] = []
    has_several_clusters = bool(group_backups_by_cluster(catalog))
    for snapshot in dict.fromkeys([*reversed(history.snapshots), *catalog.timeline.by_preference]):
        if with_flags and not catalog.has_cluster_data(snapshot):
            break
        rejection = _rejection_reason(
            snapshot, known_cluster_ids, options, is_requested=False, has_several_clusters=has_several_clusters
        )
        if not rejection:
            newer = describe_skipped(catalog, after=snapshot)
            catalog_notes = [newer] if newer else []
            if catalog.has_unchecked_signatures:
                catalog_notes.append(_NO_TRUSTED_SIGNER_NOTE)
            return SnapshotChoice(
                snapshot,
                (*_mass_deletion_notes(catalog, snapshot), *catalog_notes, *_truncate_skipped(skipped)),
                selection_warnings=(newer,) if newer else (),
            )
        skipped.append(f"skipped {snapshot.id}: {rejection}")
        if not snapshot.is_damaged:
            foreign = (
                Preconditions.require_flags("--allow-cluster-mismatch", rejection)
                if is_foreign(snapshot, known_cluster_ids)
                else NO_PRECONDITIONS
            )
            with_flags.append(
                SnapshotChoice(
                    snapshot, (), Preconditions.require_flags(f"--snapshot {snapshot.id}", rejection) + foreign
                )
            )

    if with_flags:
        # This selects the newest snapshot of this cluster, or else the newest snapshot of any cluster.
        best = min(with_flags, key=lambda choice: len(choice.preconditions.required_flags))
        return replace(best, reasons=_truncate_skipped(skipped))
    unreadable = (f"Note that {problem}." for problem in describe_unreadable_stores(catalog))
    return SnapshotChoice(
        None,
        (),
        Preconditions(hint(_explain_no_snapshot(catalog, skipped), *unreadable)),
    )


def _explain_no_snapshot(catalog: Catalog, skipped: Sequence[str]) -> str:
    if catalog.unsigned and not catalog.snapshots:
        # An attacker may have planted the newest unsigned snapshot, so the user must choose which snapshot to trust.
        problem, next_step = describe_all_unsigned(catalog)
        return hint(
            problem,
            next_step,
            "To use a snapshot that you know is genuine, run:",
            ShellCommand("etcd-dr restore ID --trust-unsigned ID"),
        )
    if catalog.hidden:
        return hint(
            "this cluster's snapshots were deleted, but the store has kept hidden versions",
            "Undelete the snapshots first:",
            ShellCommand("etcd-dr snapshot undelete"),
        )

    unreadable = [f"skipped {entry.name}: {entry.reason}" for entry in catalog.unreadable]
    lost = [f"snapshot {snapshot_id} is missing" for snapshot_id in sorted(catalog.lost_ids, reverse=True)]
    details = combine_problems(_truncate_skipped([*skipped, *unreadable, *lost]))
    return f"the store has no verified snapshot of this cluster{f': {details}' if details else ''}"


def is_foreign(snapshot: Snapshot, known_cluster_ids: tuple[int, ...]) -> bool:
    cluster_id = parse_etcd_id(snapshot.summary.cluster_id or snapshot.summary.talos_ca)
    return bool(known_cluster_ids) and cluster_id is not None and cluster_id not in known_cluster_ids


def _rejection_reason(
    snapshot: Snapshot,
    known_cluster_ids: tuple[int, ...],
    options: PlanOptions,
    *,
    is_requested: bool,
    has_several_clusters: bool = False,
) -> str:
    if snapshot.is_damaged:
        return f"the snapshot is damaged: {snapshot.damage}"
    if is_foreign(snapshot, known_cluster_ids) and not options.allow_cluster_mismatch:
        expected_ids = ", ".join(format_etcd_id(value) for value in known_cluster_ids)
        stored_id = snapshot.summary.cluster_id or snapshot.summary.talos_ca
        return f"the snapshot is from etcd cluster {stored_id}, but this cluster is {expected_ids}"
    return "" if is_requested else explain_not_default(snapshot, has_several_clusters=has_several_clusters)


def explain_not_default(snapshot: Snapshot, *, has_several_clusters: bool) -> str:
    """Return why an undamaged snapshot is restored only if the user selects it, or an empty string."""
    if not snapshot.is_verified:
        return hint(
            "the snapshot is not verified", "To verify it, run:", ShellCommand(f"etcd-dr snapshot verify {snapshot.id}")
        )
    source = snapshot.manifest.source
    is_external = snapshot.summary.external_file is not None
    if source.cluster_id is not None or source.kind == "talos" or (is_external and not has_several_clusters):
        return ""
    reason = (
        "the external backups are from several clusters"
        if is_external
        else "the snapshot was imported and has no cluster ID"
    )
    return f"{reason}. To use this snapshot, specify its ID"


def _mass_deletion_notes(catalog: Catalog, chosen: Snapshot) -> tuple[str, ...]:
    deletions = [
        (snapshot.pin.fall, snapshot.id)
        for snapshot in catalog.snapshots
        if snapshot.pin is not None and snapshot.pin.fall is not None and snapshot.order < chosen.order
    ]
    if not deletions:
        return ()
    deletion, pinned_id = max(deletions, key=lambda entry: entry[0].at)
    if not is_after_drop(chosen, deletion):
        return ()
    lost = (
        f"{deletion.percent:.0f}% of all keys were deleted at {deletion.at:%Y-%m-%d %H:%M} UTC. "
        "This snapshot was taken later and does not contain them"
    )
    return (f"{lost}. To restore the deleted keys, select snapshot {pinned_id}",)


def _truncate_skipped(skipped: list[str]) -> tuple[str, ...]:
    more = len(skipped) - _MAX_LISTED_SNAPSHOTS
    return (*skipped[:_MAX_LISTED_SNAPSHOTS], *([f"skipped {format_count(more, 'more snapshot')}"] if more > 0 else []))


def snapshot_source(snapshot: Snapshot, restore_point: LogRestorePoint | None = None) -> SourceChoice:
    """Return the `SourceChoice` for restoring from a snapshot.

    If a restore point is given, the database hash is omitted, because it is unknown until the change log has been
    replayed.
    """
    manifest = snapshot.manifest
    database = snapshot.manifest.database
    return SourceChoice(
        kind="snapshot",
        name=str(snapshot.id),
        revision=restore_point.revision if restore_point else database.revision,
        hash_kv=None if restore_point else database.hash_kv,
        live_keys=database.live_keys,
        plain_size_bytes=database.size_bytes + (restore_point.size_bytes if restore_point else 0),
        stored_size_bytes=manifest.stored_size_bytes,
        plain_digest=str(manifest.plain_digest),
        signed_by=snapshot.signature.signer if snapshot.signature.status is SignatureStatus.SIGNED else "",
        alarms=database.alarms,
        has_trailer=manifest.trailer_digest is not None,
        etcd_version=manifest.source.etcd_version,
    )
