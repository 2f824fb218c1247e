"""`etcd-dr snapshot pin`, `unpin`, `prune` and `delete`: which snapshots stay in the store.

Each shows with `--dry-run` what it would do, and asks before it does it; `pin` only protects, and asks nothing.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime
from functools import partial

from pydantic import ValidationError

from etcd_dr.cli.output import Cell, Page, hint_block, table
from etcd_dr.cli.process import stopped_by_signals, whoami
from etcd_dr.cli.run import Place, Run, confirm, open_place
from etcd_dr.cli.snapshots.show import choose, parse_choice
from etcd_dr.commands import Meant, SnapshotDelete, SnapshotPin, SnapshotPrune, SnapshotUnpin
from etcd_dr.config.cluster import RetentionSection
from etcd_dr.config.fields import complaints
from etcd_dr.config.target import Target
from etcd_dr.domain.changes.retention import moments_without
from etcd_dr.domain.documents import as_document
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.retention.policy import RetentionDecision, RetentionPolicy
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import ago, count, plain, size, table_age
from etcd_dr.errors import UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.snapshots.catalogue import read_catalogue
from etcd_dr.workflows.snapshots.index import renew_index
from etcd_dr.workflows.snapshots.removal import (
    acknowledge_vanished,
    check_broken,
    check_deletable,
    delete_broken,
    delete_snapshot,
    pin_snapshot,
    unpin_snapshot,
)
from etcd_dr.workflows.snapshots.retention import RetentionOutcome, SweepOutcome, apply_retention, sweep_uploads


def pin(run: Run, options: SnapshotPin) -> None:
    selector = parse_choice(options.meant)
    with open_place(run) as place:
        catalogue = read_catalogue(place.archive, with_proofs=False)
        chosen = choose(run, catalogue, selector, uses_content=False)
        made = Pin(at=place.context.clock.now(), by=whoami(), reason=options.reason)
        if not options.dry_run:
            pin_snapshot(place.archive, chosen.id, made)
    _answer(run, chosen, f"{chosen.id} pinned by {plain(made.by)}", pin=made, dry_run=options.dry_run)


def unpin(run: Run, options: SnapshotUnpin) -> None:
    selector = parse_choice(options.meant)
    with open_place(run) as place:
        catalogue = read_catalogue(place.archive, with_proofs=False)
        chosen = choose(run, catalogue, selector, uses_content=False)
        was_pinned = chosen.pin is not None
        if was_pinned and not options.dry_run:
            confirm(run, f"Snapshot {chosen.id} will be unpinned", cluster=place.cluster, yes=options.yes)
            was_pinned = unpin_snapshot(place.archive, chosen.id)
    text = f"{chosen.id} is no longer pinned" if was_pinned else f"{chosen.id} was not pinned"
    _answer(run, chosen, text, was_pinned=was_pinned, dry_run=options.dry_run)


def _answer(run: Run, snapshot: Snapshot, text: str, **document: object) -> None:
    """Answer with what became of one snapshot."""
    line = f"dry run: {text}" if document["dry_run"] else text
    run.answer(as_document({"snapshot": snapshot, **document}), line)


def prune(run: Run, options: SnapshotPrune) -> int:
    said = {name: rule for name, rule in vars(options).items() if name.startswith("keep_") and rule is not None}
    with stopped_by_signals() as switch, open_place(run, run.context(switch)) as place:
        policy = _policy(place.target, said)
        outcome, swept = _prune(run, place, policy, options)
        now = place.context.clock.now()
    failure = outcome.failure or swept.failure
    spared = {each.snapshot_id: each.reason for each in outcome.spared}
    removed = set() if options.dry_run else {decision.id for decision in outcome.removed}
    uploads = [("remove", each) for each in swept.removed] + [("keep", each) for each in swept.kept]
    uploads += [("locked", each) for each in swept.locked]
    decisions = outcome.plan.decisions[::-1]
    document = {
        "cluster": outcome.plan.cluster,
        "dry_run": options.dry_run,
        "decisions": [
            {
                "snapshot": each.snapshot,
                "is_kept": each.is_kept,
                "is_removed": each.id in removed,
                "spared_because": spared.get(each.id),
                "reasons": each.reasons,
            }
            for each in decisions
        ],
        "uploads": [{"name": each.name, "action": action, "reason": each.reason} for action, each in uploads],
        "changes": [
            {
                "stretch": str(each.stretch),
                "until": each.segments[-1].name.until,
                "segments": len(each.segments),
                "size_bytes": each.size_bytes,
                "reason": each.reason,
            }
            for each in outcome.changes
        ],
        "unreadable": [entry.name for entry in outcome.plan.unreadable],
        "freed_bytes": outcome.freed_bytes,
    }

    def page() -> Page:
        if decisions:
            rows = (_row(each, spared.get(each.id), now) for each in decisions)
            yield table(("ID", "AGE", "", "REASON"), rows, right=("AGE",))
        else:
            yield f"no snapshots found for cluster {outcome.plan.cluster}"
        for action, each in uploads:
            yield f"{each.name}: {action}: {each.reason}"
        for gone in outcome.changes:
            until = f"{gone.segments[-1].name.until:%Y-%m-%d %H:%M} UTC"
            yield f"change log up to {until} ({size(gone.size_bytes)}): remove: {gone.reason}"
        for entry in outcome.plan.unreadable:
            yield f"{entry.name}: skipped: {entry.reason}"
        if failure is not None:
            yield f"failed to remove: {failure}"
            yield hint_block(run.paste.completed(failure.next_step), label="  next: ")
        told = f"{count(len(outcome.removed), 'snapshot')} {'would be ' if options.dry_run else ''}removed"
        kept = len(outcome.plan.kept) + len(spared)
        yield f"{told} ({size(outcome.freed_bytes)}), {kept} kept"

    run.answer(as_document(document), page)
    return failure.exit_status if failure is not None else 0


def _policy(target: Target, said: dict[str, int | str]) -> RetentionPolicy:
    configured = target.retention
    if not said:
        return configured.policy
    always = {"min_restore_points": configured.min_restore_points, "time_zone": configured.time_zone}
    try:
        section = RetentionSection.model_validate({**always, **said})
        section.check_against(target.schedule)
    except ValueError as error:
        said_of_it = "; ".join(complaints(error)) if isinstance(error, ValidationError) else str(error)
        raise UsageError(said_of_it, subject="--keep options") from error
    return section.policy


def _prune(
    run: Run, place: Place, policy: RetentionPolicy, options: SnapshotPrune
) -> tuple[RetentionOutcome, SweepOutcome]:
    archive = place.archive
    renew_index(archive)
    catalogue = read_catalogue(archive)
    sweep = partial(sweep_uploads, archive, grace=place.target.upload_grace)
    # A machine whose configuration does not record cannot know how long the log is to be kept.
    changes = place.target.changes if place.target.changes.enabled else None
    retain = partial(apply_retention, archive, catalogue, policy=policy, changes=changes)
    planned = retain(dry_run=True)
    leftovers = sweep(dry_run=True)
    if changes is None and planned.removed:
        gone = {decision.id for decision in planned.removed}
        if lost := moments_without(read_change_log(archive), catalogue.snapshots, gone):
            run.note(
                f"{_without_moments(lost)}. To keep the snapshots that the change log needs, specify the operator's "
                "configuration with --config FILE"
            )
    if options.dry_run:
        return planned, leftovers
    if planned.removed or leftovers.removed or planned.changes:
        what = f"{count(len(planned.removed), 'snapshot')} ({size(planned.freed_bytes)})"
        if leftovers.removed:
            what += f" and {count(len(leftovers.removed), 'interrupted upload')}"
        if planned.changes:
            what += f" and {size(sum(each.size_bytes for each in planned.changes))} of the change log"
        confirm(
            run,
            f"{what} of cluster {place.cluster} will be permanently deleted",
            cluster=place.cluster,
            yes=options.yes,
        )
    return retain(), sweep(dry_run=False)


def _row(decision: RetentionDecision, spared_because: str | None, now: datetime) -> tuple[Cell, ...]:
    reasons = spared_because or "; ".join(map(str, decision.reasons))
    action: Cell = "keep"
    if not decision.is_kept:
        action = ("skipped", "doubtful") if spared_because else ("remove", "bad")
    return str(decision.id), table_age(decision.snapshot.taken_at, now=now), action, reasons


def delete(run: Run, options: SnapshotDelete) -> None:
    if options.broken:
        snapshot_id = _whole_id(options.meant)
        with open_place(run, run.context(with_events=False)) as place:
            _delete_broken(run, place, snapshot_id, options)
        return
    selector = parse_choice(options.meant)
    with open_place(run, run.context(with_events=False)) as place:
        archive = place.archive
        now = place.context.clock.now()
        catalogue = read_catalogue(archive)
        if options.meant.snapshot is not None and options.meant.snapshot in catalogue.lost_ids:
            _acknowledge(run, place, SnapshotId.parse(options.meant.snapshot), options)
            return
        chosen = choose(run, catalogue, selector, uses_content=False)
        freed_bytes = chosen.stored_bytes
        lost = moments_without(read_change_log(archive), catalogue.snapshots, {chosen.id})
        if not options.force:
            check_deletable(archive, chosen, catalogue)
        if lost:
            run.note(_without_moments(lost))
        if not options.dry_run:
            what = f"Snapshot {chosen.id} (taken {ago(chosen.taken_at, now=now)}, revision {chosen.summary.revision})"
            confirm(run, f"{what} will be permanently deleted", cluster=place.cluster, yes=options.yes)
            freed_bytes = delete_snapshot(archive, chosen, catalogue, force=options.force, by=whoami()).freed_bytes
    moments = [{"since": since, "until": until} for since, until in lost]
    document = {"snapshot": chosen, "freed_bytes": freed_bytes, "dry_run": options.dry_run, "moments_lost": moments}
    run.answer(as_document(document), _deleted(chosen.id, freed_bytes, dry_run=options.dry_run))


def _without_moments(lost: Sequence[tuple[datetime, datetime]]) -> str:
    times = " and ".join(f"from {since:%Y-%m-%d %H:%M} until {until:%Y-%m-%d %H:%M} UTC" for since, until in lost)
    return f"after this deletion, point-in-time recovery will no longer be possible {times}"


def _acknowledge(run: Run, place: Place, snapshot_id: SnapshotId, options: SnapshotDelete) -> None:
    if not options.dry_run:
        what = (
            f"Snapshot {snapshot_id} is missing from the store. It will be marked as intentionally removed and no "
            "longer reported as missing"
        )
        confirm(run, what, cluster=place.cluster, yes=options.yes)
        acknowledge_vanished(place.archive, snapshot_id, by=whoami())
    text = f"{snapshot_id} {'would' if options.dry_run else 'will'} no longer be reported as missing"
    run.answer({"id": str(snapshot_id), "was_vanished": True, "freed_bytes": 0, "dry_run": options.dry_run}, text)


def _deleted(snapshot_id: SnapshotId, freed_bytes: int, *, dry_run: bool) -> str:
    return f"{snapshot_id} {'would be deleted' if dry_run else 'was deleted'} ({size(freed_bytes)})"


def _whole_id(meant: Meant) -> SnapshotId:
    with suppress(ValueError):
        if meant.snapshot is not None and meant.at is None and meant.revision is None:
            return SnapshotId.parse(meant.snapshot)
    raise UsageError(
        "--broken requires the full ID of a snapshot",
        next_step=hint(
            "Use an ID from a line that starts with `unreadable` in this list:", ShellCommand("etcd-dr snapshot list")
        ),
    )


def _delete_broken(run: Run, place: Place, snapshot_id: SnapshotId, options: SnapshotDelete) -> None:
    fault = check_broken(place.archive, snapshot_id, force=options.force)
    freed_bytes = sum(stored.size_bytes for stored in place.store.list(place.layout.folder(snapshot_id)))
    if not options.dry_run:
        what = f"Snapshot {snapshot_id} has an unreadable manifest ({fault})."
        confirm(
            run,
            f"{what} Its remaining objects ({size(freed_bytes)}) will be permanently deleted",
            cluster=place.cluster,
            yes=options.yes,
        )
        freed_bytes = delete_broken(place.archive, snapshot_id, force=options.force, by=whoami()).freed_bytes
    run.answer(
        {"id": str(snapshot_id), "fault": fault, "freed_bytes": freed_bytes, "dry_run": options.dry_run},
        f"{_deleted(snapshot_id, freed_bytes, dry_run=options.dry_run)}: {plain(fault)}",
    )
