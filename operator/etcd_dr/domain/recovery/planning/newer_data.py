"""Find the data that may be newer than a restore point, but that the restore cannot use.

If there is any, the user must select the older restore point. Only `Candidate.needs` enforces that, so the rule applies
to every command, to a dry run and to an EtcdRecovery. Nothing is reported in these cases:

- The user has selected a snapshot ID, a time or a revision.
- The restore point is known to be at least as new, from the change log, from equal revisions or from the running cluster.
- The data is proven to be damaged in every store, so that no one could restore more. The plan still names it.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from datetime import datetime

from etcd_dr.domain.changes.change_log import ChangeLog
from etcd_dr.domain.external_backups.ledger import group_backups_by_cluster
from etcd_dr.domain.layout import DATA_NAME, SnapshotId, format_compact_time
from etcd_dr.domain.recovery.candidate import Ambiguity, PlanOptions
from etcd_dr.domain.recovery.data_loss.later_writes import writes_after_restore_point
from etcd_dr.domain.recovery.planning.situation import RecoverySituation
from etcd_dr.domain.recovery.planning.source_choice import (
    SnapshotChoice,
    explain_not_default,
    is_foreign,
    restores_end_of_log,
)
from etcd_dr.domain.signatures import SignatureStatus
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.recovery_facts import RecoveryEnd
from etcd_dr.domain.snapshots.revision_bump import revision_of
from etcd_dr.domain.snapshots.selection import Latest
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import format_count, format_timestamp
from etcd_dr.domain.unusable_data import UnusableData
from etcd_dr.errors import ForeignCluster, ManifestInvalid, ManifestVersionUnknown
from etcd_dr.hints import ShellCommand, hint, problem_advice, problem_summary

_SIGNATURES_RUNBOOK = ShellCommand("etcd-dr docs runbooks/signatures")


def find_unusable_data(situation: RecoverySituation, choice: SnapshotChoice, *, flags: str) -> tuple[UnusableData, ...]:
    """Return the data that may be newer than `choice`. `flags` are added to the restore commands in the remedies."""
    catalog = situation.catalog.value
    snapshot = choice.snapshot
    if catalog is None or snapshot is None or choice.revision is None or choice.at is None:
        return ()
    if snapshot.summary.is_specified_backup:  # The user has specified a location, in which etcd-dr chose the backup.
        return tuple(situation.unusable_backups)
    options = situation.options
    if not (options.selector is None or isinstance(options.selector, Latest)):
        return ()
    later = writes_after_restore_point(situation.assessment, situation.snapshots, snapshot, revision=choice.revision)
    if later.revisions == 0:
        return ()

    log = situation.log or ChangeLog()
    at = log.current_at(choice.at)
    if choice.at == snapshot.taken_at and snapshot.summary.may_lag:
        at = snapshot.current_at or at
    point = _RestorePoint(catalog, snapshot, choice.revision, at, flags)
    unusable = [
        *_unreadable_stores(catalog),
        *(backup for backup in situation.unusable_backups if backup.taken_at is None or backup.taken_at > point.at),
        *_unsigned_snapshots(point, situation.assessment.known_cluster_ids),
        *_skipped_snapshots(point, situation.assessment.known_cluster_ids, options),
        *_snapshots_with_unproven_damage(point, situation.assessment.known_cluster_ids),
        *_deleted_snapshots(point),
        *_snapshots_without_manifest(point),
        *_recoveries_without_snapshot(point),
    ]
    if restores_end_of_log(situation.assessment, catalog, options):
        unusable += _unreadable_log(situation)
        unusable += _unreachable_log(point, log)
    return tuple(unusable)


def with_unusable_data(offered: Ambiguity, unusable: tuple[UnusableData, ...]) -> Ambiguity:
    """Require the user to select one of the `offered` points, because of the data that cannot be used."""
    explanations = (hint(f"Possibly newer: {data.problem.removesuffix('.')}.", data.remedy) for data in unusable)
    problem = "the restore would skip data that may be newer"
    return replace(offered, reason=hint(*explanations, offered.reason), problem=problem)


@dataclass(frozen=True, slots=True)
class _RestorePoint:
    """The chosen data. It has all writes up to `at`."""

    catalog: Catalog
    base: Snapshot
    revision: int
    at: datetime
    flags: str

    def may_lack(self, snapshot: Snapshot) -> bool:
        cluster_id = snapshot.summary.cluster_id
        is_same_cluster = cluster_id is not None and cluster_id == self.base.summary.cluster_id
        is_later = snapshot.order > self.base.order
        # A later snapshot with a lower revision is from another history.
        lowest_revision = revision_of(self.base) if is_later else 0
        if is_same_cluster and lowest_revision <= revision_of(snapshot) <= self.revision:
            return False
        return (is_later or self.base.summary.may_lag) and snapshot.finished_at >= self.at

    def may_lack_id(self, snapshot_id: str) -> bool:
        """Like `may_lack`, for a snapshot of which only the ID is known. Its time is rounded down to the second."""
        taken_at = SnapshotId.parse(snapshot_id).taken_at
        return snapshot_id != self.base.summary.id and taken_at >= self.at.replace(microsecond=0)

    def restore_command(self, arguments: str) -> ShellCommand:
        return ShellCommand(f"etcd-dr restore {arguments} {self.flags}".rstrip())

    def restore_data_hint(self, snapshot_id: str) -> str:
        return hint(
            f"If you know that the snapshot is yours, copy snapshots/{snapshot_id}/{DATA_NAME} from the store to a "
            "file, and run:",
            self.restore_command("FILE"),
        )


def _name_newest(snapshot_ids: list[str]) -> str:
    others = f" (and {format_count(len(snapshot_ids) - 1, 'earlier snapshot')})" if len(snapshot_ids) > 1 else ""
    return f"snapshot {snapshot_ids[-1]}{others}"


def _unreadable_stores(catalog: Catalog) -> Iterator[UnusableData]:
    for store in catalog.stores:
        if store.failure is not None and store.failure.code != ForeignCluster.code:
            yield UnusableData(f"store {store.name} cannot be read: {store.failure.message}", store.failure.next_step)


def _unsigned_snapshots(point: _RestorePoint, known_cluster_ids: tuple[int, ...]) -> Iterator[UnusableData]:
    # The manifest is not trusted, so a failed verification proves nothing. Only missing data is certain.
    newer = [entry for entry in point.catalog.unsigned if point.may_lack(entry) and not entry.is_data_missing]
    if not newer:
        return
    newest = newer[-1]
    name = _name_newest([snapshot.summary.id for snapshot in newer])
    if point.base.signature.status is SignatureStatus.NOT_CHECKED:
        yield UnusableData(
            f"{name} is not encrypted and has no trusted signature. Either encryption was disabled, or someone else "
            "has written to the store",
            hint("If you have disabled encryption, run:", point.restore_command("--no-encryption")),
        )
        return
    arguments = f"{newest.id} --trust-unsigned {newest.id}"
    is_unknown_cluster = is_foreign(newest, known_cluster_ids)
    if is_unknown_cluster and "--allow-cluster-mismatch" not in point.flags:
        arguments += " --allow-cluster-mismatch"
    yield UnusableData(
        f"{name} has no trusted signature ({newest.signature.summary}). Either it was saved without your signing key, "
        "or someone else has written to the store",
        hint(
            "Its cluster ID is unknown. A recovery without the signing key also has that effect." * is_unknown_cluster,
            f"If you know that the snapshot is yours (`etcd-dr snapshot show {newest.id}`), run:",
            point.restore_command(arguments),
        ),
    )


def _skipped_snapshots(
    point: _RestorePoint, known_cluster_ids: tuple[int, ...], options: PlanOptions
) -> Iterator[UnusableData]:
    """Yield the newest trusted snapshot that is used only on request. `latest-verified` asks to skip it."""
    catalog = point.catalog
    if options.selector is not None:
        return
    for snapshot in reversed(catalog.snapshots):
        if not point.may_lack(snapshot) or snapshot.is_damaged or is_foreign(snapshot, known_cluster_ids):
            continue
        if snapshot.summary.is_safety_snapshot or catalog.timeline.is_irrelevant(snapshot):
            continue
        if reason := explain_not_default(snapshot, has_several_clusters=bool(group_backups_by_cluster(catalog))):
            remedy = problem_advice(reason) or hint("To restore it, run:", point.restore_command(str(snapshot.id)))
            yield UnusableData(f"snapshot {snapshot.id} was skipped: {problem_summary(reason)}", remedy)
            return


def _snapshots_with_unproven_damage(point: _RestorePoint, known_cluster_ids: tuple[int, ...]) -> Iterator[UnusableData]:
    for snapshot in reversed(point.catalog.snapshots):
        if not point.may_lack(snapshot) or not snapshot.is_damaged or snapshot.is_damage_proven:
            continue
        if not (is_foreign(snapshot, known_cluster_ids) or point.catalog.timeline.is_irrelevant(snapshot)):
            yield UnusableData(
                f"snapshot {snapshot.id} is damaged only according to a record without a trusted signature "
                f"({snapshot.damage})",
                hint(
                    "A result with your signature replaces that record. To verify the snapshot again, run:",
                    ShellCommand(f"etcd-dr snapshot verify {snapshot.id}"),
                    point.restore_data_hint(snapshot.summary.id),
                ),
            )
            return


def _deleted_snapshots(point: _RestorePoint) -> Iterator[UnusableData]:
    hidden_ids = {snapshot.snapshot_id for snapshot in point.catalog.hidden}
    if hidden := sorted(filter(point.may_lack_id, hidden_ids)):
        yield UnusableData(
            f"{_name_newest(hidden)} was deleted, but the store has kept a hidden version",
            hint("To undelete it, run:", ShellCommand("etcd-dr snapshot undelete")),
        )
    if missing := sorted(filter(point.may_lack_id, point.catalog.lost_ids - hidden_ids)):
        yield UnusableData(
            f"{_name_newest(missing)} is missing from the store, and etcd-dr has no record of deleting it",
            hint("Check the older object versions in the bucket. For instructions, run:", _SIGNATURES_RUNBOOK),
        )


def _snapshots_without_manifest(point: _RestorePoint) -> Iterator[UnusableData]:
    """A store shows only complete objects, so the data of an unfinished upload is either whole or absent."""
    catalog = point.catalog
    unreadable = [entry for entry in catalog.unreadable_after(point.base) if point.may_lack_id(entry.name)]
    if unreadable:
        newest = unreadable[-1]
        remedies = {
            ManifestInvalid.code: point.restore_data_hint(newest.name),
            ManifestVersionUnknown.code: "Use the version of etcd-dr that wrote the snapshot, or a later version.",
        }
        yield UnusableData(
            f"the manifest of {_name_newest([entry.name for entry in unreadable])} cannot be read: {newest.reason}",
            remedies.get(newest.code, "Fix the access to the store, and run the command again."),
        )

    reported_ids = catalog.lost_ids.union(snapshot.snapshot_id for snapshot in catalog.hidden)
    uploaded_ids = {entry.name for entry in catalog.uncommitted if entry.has_data}
    if uploaded := sorted(filter(point.may_lack_id, uploaded_ids - reported_ids)):
        yield UnusableData(
            f"{_name_newest(uploaded)} has data but no manifest. It is still being saved, or saving was interrupted",
            hint("If it is still being saved, wait and run the command again.", point.restore_data_hint(uploaded[-1])),
        )


def _recoveries_without_snapshot(point: _RestorePoint) -> Iterator[UnusableData]:
    """Yield the last recovery that may have discarded the chosen data, and whose result no trusted snapshot shows."""
    catalog = point.catalog
    continued_ids = {branch.fork.recovery for branch in catalog.tree.branches if branch.fork is not None}
    base_time = format_compact_time(point.base.id.taken_at)
    for recovery in reversed(catalog.recoveries):
        may_have_finished = recovery.end is RecoveryEnd.FINISHED or not recovery.is_trusted
        is_later = recovery.id not in continued_ids and recovery.id.partition("-")[0] > base_time
        if may_have_finished and is_later and recovery.revision is not None and recovery.revision < point.revision:
            doubt = "" if recovery.is_trusted else ", according to a record without a trusted signature"
            command = point.restore_command(f"--at-revision {recovery.revision}")
            is_stored = any(snapshot.summary.id == recovery.snapshot_id for snapshot in catalog.snapshots)
            yield UnusableData(
                f"recovery {recovery.id} returned the cluster to revision {recovery.revision}{doubt}. No trusted "
                "snapshot has followed, so this restore may bring back data that the recovery discarded",
                hint("To restore the same data as that recovery, run:", command) if is_stored else "",
            )
            return


def _unreadable_log(situation: RecoverySituation) -> Iterator[UnusableData]:
    if (failure := situation.log_failure) is not None:
        yield UnusableData(f"the change log cannot be listed: {failure.message}", failure.next_step)
    catalog = situation.catalog.value
    reported = {store.name for store in catalog.stores if store.failure is not None} if catalog is not None else set()
    for name, failure in situation.log.unlisted_stores if situation.log is not None else ():
        if name not in reported:
            yield UnusableData(f"the change log in store {name} cannot be listed: {failure.message}", failure.next_step)
    result = situation.log_result
    if result is not None and result.problem and not result.is_damaged:
        yield UnusableData(problem_summary(result.problem), problem_advice(result.problem))


def _unreachable_log(point: _RestorePoint, log: ChangeLog) -> Iterator[UnusableData]:
    """Yield the parts of the change log that are listed, but that do not continue from any trusted snapshot."""
    end = log.unsigned_end
    if end is not None and end.until >= point.at.replace(microsecond=0) and end.last != point.revision:
        yield UnusableData(
            f"the end of the change log (until {format_timestamp(end.until)}) has no trusted signature",
            hint("If the operator had no signing key, sign those changes. For instructions, run:", _SIGNATURES_RUNBOOK),
        )
    revisions = [revision_of(snapshot) for snapshot in point.catalog.trusted]
    for span in reversed(log.without_mismatches(point.catalog.snapshots).spans):
        is_later = span.until >= point.at.replace(microsecond=0) and span.last > point.revision
        if is_later and not any(span.first - 1 <= revision <= span.last for revision in revisions):
            yield UnusableData(
                f"the change log continues after a gap, up to revision {span.last} at {format_timestamp(span.until)}",
                f"The revisions up to {span.first - 1} require a snapshot or a segment that is missing, unreadable or "
                "unsigned. Check the older object versions in the bucket, and any other copy of the store.",
            )
            return
