"""The `etcd-dr snapshot` commands that control retention: `pin`, `unpin`, `prune` and `delete`.

All of them support `--dry-run`. They prompt for confirmation, except for `pin`, which cannot cause data loss.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime
from functools import partial

from pydantic import ValidationError

from etcd_dr.cli.cluster_access import ClusterAccess, open_cluster
from etcd_dr.cli.invocation import Invocation, confirm
from etcd_dr.cli.output import Cell, Page, hint_block, table
from etcd_dr.cli.process import cancel_on_signals, whoami
from etcd_dr.cli.snapshots.selection import parse_choice, resolve_snapshot
from etcd_dr.commands import (
    RestorePointOptions,
    SnapshotDeleteCommand,
    SnapshotPinCommand,
    SnapshotPruneCommand,
    SnapshotUnpinCommand,
)
from etcd_dr.config.cluster import RetentionSection
from etcd_dr.config.fields import format_field_errors
from etcd_dr.config.target import Target
from etcd_dr.documents.changes import TimeRangeDocument
from etcd_dr.documents.records import PinDocument
from etcd_dr.documents.retention import (
    BrokenSnapshotDeleteDocument,
    InterruptedUploadDocument,
    MissingSnapshotDeleteDocument,
    RetentionDecisionDocument,
    SegmentRemovalDocument,
    SnapshotDeleteDocument,
    SnapshotPinDocument,
    SnapshotPruneDocument,
    SnapshotUnpinDocument,
)
from etcd_dr.documents.snapshots import SnapshotDocument
from etcd_dr.domain.changes.retention import windows_lost_without
from etcd_dr.domain.clock_skew import format_table_age, format_time_ago
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.retention.policy import RetentionDecision, RetentionPolicy
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.domain.text import escape_unprintable, format_count, format_size
from etcd_dr.errors import UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.index import rebuild_index
from etcd_dr.workflows.snapshots.removal import (
    acknowledge_vanished,
    check_broken,
    check_deletable,
    delete_broken,
    delete_snapshot,
    pin_snapshot,
    unpin_snapshot,
)
from etcd_dr.workflows.snapshots.retention import RetentionOutcome, apply_retention
from etcd_dr.workflows.snapshots.sweep import SweepOutcome, sweep_uploads


def pin(invocation: Invocation, options: SnapshotPinCommand) -> None:
    selector = parse_choice(options.selection)
    with open_cluster(invocation) as access:
        catalog = read_catalog(access.archive, with_verifications=False)
        snapshot = resolve_snapshot(invocation, catalog, selector, uses_content=False)
        new_pin = Pin(at=access.context.clock.now(), by=whoami(), reason=options.reason)
        if not options.dry_run:
            pin_snapshot(access.archive, snapshot.id, new_pin)
    document = SnapshotPinDocument(
        snapshot=SnapshotDocument.of(snapshot), pin=PinDocument.of(new_pin), dry_run=options.dry_run
    )
    text = f"{snapshot.id} pinned by {escape_unprintable(new_pin.by)}"
    invocation.print_result(document, f"dry run: {text}" if options.dry_run else text)


def unpin(invocation: Invocation, options: SnapshotUnpinCommand) -> None:
    selector = parse_choice(options.selection)
    with open_cluster(invocation) as access:
        catalog = read_catalog(access.archive, with_verifications=False)
        snapshot = resolve_snapshot(invocation, catalog, selector, uses_content=False)
        was_pinned = snapshot.pin is not None
        if was_pinned and not options.dry_run:
            confirm(invocation, f"Snapshot {snapshot.id} will be unpinned", cluster=access.cluster, yes=options.yes)
            was_pinned = unpin_snapshot(access.archive, snapshot.id)
    text = f"{snapshot.id} is no longer pinned" if was_pinned else f"{snapshot.id} was not pinned"
    document = SnapshotUnpinDocument(
        snapshot=SnapshotDocument.of(snapshot), was_pinned=was_pinned, dry_run=options.dry_run
    )
    invocation.print_result(document, f"dry run: {text}" if options.dry_run else text)


def prune(invocation: Invocation, options: SnapshotPruneCommand) -> int:
    keep_rules = {name: rule for name, rule in vars(options).items() if name.startswith("keep_") and rule is not None}
    with cancel_on_signals() as cancellation, open_cluster(invocation, invocation.context(cancellation)) as access:
        policy = _resolve_policy(access.target, keep_rules)
        outcome, swept = _confirm_and_prune(invocation, access, policy, options)
        now = access.context.clock.now()
    failure = outcome.failure or swept.failure
    spared = {snapshot.snapshot_id: snapshot.reason for snapshot in outcome.skipped}
    removed = set() if options.dry_run else {decision.id for decision in outcome.removed}
    uploads = [("remove", upload) for upload in swept.removed]
    uploads += [("keep", upload) for upload in swept.retained]
    uploads += [("locked", upload) for upload in swept.locked]
    decisions = outcome.plan.decisions[::-1]

    def document() -> SnapshotPruneDocument:
        return SnapshotPruneDocument(
            cluster=outcome.plan.cluster,
            dry_run=options.dry_run,
            decisions=tuple(
                RetentionDecisionDocument.of(
                    decision, is_removed=decision.id in removed, spared_because=spared.get(decision.id)
                )
                for decision in decisions
            ),
            uploads=tuple(
                InterruptedUploadDocument(name=upload.name, action=action, reason=upload.reason)
                for action, upload in uploads
            ),
            changes=tuple(map(SegmentRemovalDocument.of, outcome.changes)),
            unreadable=tuple(entry.name for entry in outcome.plan.unreadable),
            freed_bytes=outcome.freed_bytes,
        )

    def page() -> Page:
        if decisions:
            rows = (_decision_row(decision, spared.get(decision.id), now) for decision in decisions)
            yield table(("ID", "AGE", "", "REASON"), rows, right=("AGE",))
        else:
            yield f"no snapshots found for cluster {outcome.plan.cluster}"
        for action, upload in uploads:
            yield f"{upload.name}: {action}: {upload.reason}"
        for removal in outcome.changes:
            until = f"{removal.segments[-1].name.until:%Y-%m-%d %H:%M} UTC"
            yield f"change log up to {until} ({format_size(removal.size_bytes)}): remove: {removal.reason}"
        for entry in outcome.plan.unreadable:
            yield f"{entry.name}: skipped: {entry.reason}"
        if failure is not None:
            yield f"failed to remove: {failure}"
            yield hint_block(invocation.hints.complete(failure.next_step), label="  next: ")
        summary = f"{format_count(len(outcome.removed), 'snapshot')} {'would be ' if options.dry_run else ''}removed"
        kept_count = len(outcome.plan.kept) + len(spared)
        yield f"{summary} ({format_size(outcome.freed_bytes)}), {kept_count} kept"

    invocation.print_result(document, page)
    return failure.exit_status if failure is not None else 0


def _resolve_policy(target: Target, keep_rules: dict[str, int | str]) -> RetentionPolicy:
    configured = target.retention
    if not keep_rules:
        return configured.policy
    inherited = {"min_restore_points": configured.min_restore_points, "time_zone": configured.time_zone}
    try:
        section = RetentionSection.model_validate({**inherited, **keep_rules})
        section.check_against(target.schedule)
    except ValueError as error:
        message = "; ".join(format_field_errors(error)) if isinstance(error, ValidationError) else str(error)
        raise UsageError(message, subject="--keep options") from error
    return section.policy


def _confirm_and_prune(
    invocation: Invocation, access: ClusterAccess, policy: RetentionPolicy, options: SnapshotPruneCommand
) -> tuple[RetentionOutcome, SweepOutcome]:
    archive = access.archive
    rebuild_index(archive)
    catalog = read_catalog(archive)
    sweep = partial(sweep_uploads, archive, grace=access.target.upload_grace)
    # If recording is disabled in this configuration, the change log's retention period is unknown.
    changes = access.target.changes if access.target.changes.enabled else None
    retain = partial(apply_retention, archive, catalog, policy=policy, changes=changes)
    planned = retain(dry_run=True)
    leftovers = sweep(dry_run=True)
    if changes is None and planned.removed:
        removed_ids = {decision.id for decision in planned.removed}
        if lost_ranges := windows_lost_without(read_change_log(archive), catalog.snapshots, removed_ids):
            invocation.note(
                f"{_describe_lost_ranges(lost_ranges)}. To keep the snapshots that the change log needs, specify the "
                "operator's configuration with --config FILE"
            )
    if options.dry_run:
        return planned, leftovers
    if planned.removed or leftovers.removed or planned.changes:
        description = f"{format_count(len(planned.removed), 'snapshot')} ({format_size(planned.freed_bytes)})"
        if leftovers.removed:
            description += f" and {format_count(len(leftovers.removed), 'interrupted upload')}"
        if planned.changes:
            description += (
                f" and {format_size(sum(removal.size_bytes for removal in planned.changes))} of the change log"
            )
        confirm(
            invocation,
            f"{description} of cluster {access.cluster} will be permanently deleted",
            cluster=access.cluster,
            yes=options.yes,
        )
    return retain(), sweep(dry_run=False)


def _decision_row(decision: RetentionDecision, spared_because: str | None, now: datetime) -> tuple[Cell, ...]:
    reasons = spared_because or "; ".join(map(str, decision.reasons))
    action: Cell = "keep"
    if not decision.is_kept:
        action = ("skipped", "doubtful") if spared_because else ("remove", "bad")
    return str(decision.id), format_table_age(decision.snapshot.taken_at, now=now), action, reasons


def delete(invocation: Invocation, options: SnapshotDeleteCommand) -> None:
    if options.broken:
        snapshot_id = _parse_full_id(options.selection)
        with open_cluster(invocation, invocation.context(with_events=False)) as access:
            _delete_broken(invocation, access, snapshot_id, options)
        return
    selector = parse_choice(options.selection)
    with open_cluster(invocation, invocation.context(with_events=False)) as access:
        archive = access.archive
        now = access.context.clock.now()
        catalog = read_catalog(archive)
        if options.selection.snapshot is not None and options.selection.snapshot in catalog.lost_ids:
            _acknowledge_missing(invocation, access, SnapshotId.parse(options.selection.snapshot), options)
            return
        snapshot = resolve_snapshot(invocation, catalog, selector, uses_content=False)
        freed_bytes = snapshot.stored_bytes
        lost_ranges = windows_lost_without(read_change_log(archive), catalog.snapshots, {snapshot.id})
        if not options.force:
            check_deletable(archive, snapshot, catalog)
        if lost_ranges:
            invocation.note(_describe_lost_ranges(lost_ranges))
        if not options.dry_run:
            age = format_time_ago(snapshot.taken_at, now=now)
            description = f"Snapshot {snapshot.id} (taken {age}, revision {snapshot.summary.revision})"
            confirm(invocation, f"{description} will be permanently deleted", cluster=access.cluster, yes=options.yes)
            freed_bytes = delete_snapshot(archive, snapshot, catalog, force=options.force, by=whoami()).freed_bytes
    document = SnapshotDeleteDocument(
        snapshot=SnapshotDocument.of(snapshot),
        freed_bytes=freed_bytes,
        dry_run=options.dry_run,
        moments_lost=tuple(TimeRangeDocument(since=since, until=until) for since, until in lost_ranges),
    )
    invocation.print_result(document, _describe_deletion(snapshot.id, freed_bytes, dry_run=options.dry_run))


def _describe_lost_ranges(lost_ranges: Sequence[tuple[datetime, datetime]]) -> str:
    times = " and ".join(
        f"from {since:%Y-%m-%d %H:%M} until {until:%Y-%m-%d %H:%M} UTC" for since, until in lost_ranges
    )
    return f"after this deletion, point-in-time recovery will no longer be possible {times}"


def _acknowledge_missing(
    invocation: Invocation, access: ClusterAccess, snapshot_id: SnapshotId, options: SnapshotDeleteCommand
) -> None:
    if not options.dry_run:
        description = (
            f"Snapshot {snapshot_id} is missing from the store. It will be marked as intentionally removed and no "
            "longer reported as missing"
        )
        confirm(invocation, description, cluster=access.cluster, yes=options.yes)
        acknowledge_vanished(access.archive, snapshot_id, by=whoami())
    text = f"{snapshot_id} {'would' if options.dry_run else 'will'} no longer be reported as missing"
    document = MissingSnapshotDeleteDocument(
        id=str(snapshot_id), was_vanished=True, freed_bytes=0, dry_run=options.dry_run
    )
    invocation.print_result(document, text)


def _describe_deletion(snapshot_id: SnapshotId, freed_bytes: int, *, dry_run: bool) -> str:
    return f"{snapshot_id} {'would be deleted' if dry_run else 'was deleted'} ({format_size(freed_bytes)})"


def _parse_full_id(choice: RestorePointOptions) -> SnapshotId:
    with suppress(ValueError):
        if choice.snapshot is not None and choice.at is None and choice.revision is None:
            return SnapshotId.parse(choice.snapshot)
    raise UsageError(
        "--broken requires the full ID of a snapshot",
        next_step=hint(
            "Use an ID from a line that starts with `unreadable` in this list:", ShellCommand("etcd-dr snapshot list")
        ),
    )


def _delete_broken(
    invocation: Invocation, access: ClusterAccess, snapshot_id: SnapshotId, options: SnapshotDeleteCommand
) -> None:
    fault = check_broken(access.archive, snapshot_id, force=options.force)
    freed_bytes = sum(stored.size_bytes for stored in access.store.list(access.layout.folder(snapshot_id)))
    if not options.dry_run:
        description = f"Snapshot {snapshot_id} has an unreadable manifest ({fault})."
        confirm(
            invocation,
            f"{description} Its remaining objects ({format_size(freed_bytes)}) will be permanently deleted",
            cluster=access.cluster,
            yes=options.yes,
        )
        freed_bytes = delete_broken(access.archive, snapshot_id, force=options.force, by=whoami()).freed_bytes
    invocation.print_result(
        BrokenSnapshotDeleteDocument(
            id=str(snapshot_id), fault=fault, freed_bytes=freed_bytes, dry_run=options.dry_run
        ),
        f"{_describe_deletion(snapshot_id, freed_bytes, dry_run=options.dry_run)}: {escape_unprintable(fault)}",
    )
