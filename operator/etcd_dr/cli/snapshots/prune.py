"""The `etcd-dr snapshot prune` command, which applies each store's retention policy.

The deletions in all stores are planned first, and are confirmed together. A store that rejects deletions does not
stop the others. A store that cannot be read does, because its pins are unknown.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from datetime import datetime

import click
from pydantic import ValidationError

from etcd_dr.cli.cluster_access import ClusterAccess
from etcd_dr.cli.command import Command
from etcd_dr.cli.invocation import Invocation, confirm, pass_invocation
from etcd_dr.cli.output import Cell, Page, hint_block, table
from etcd_dr.cli.parameters import NON_NEGATIVE, Decorator, collect_options, dry_run_option, yes_option
from etcd_dr.cli.process import cancel_on_signals
from etcd_dr.cli.snapshots.delete import from_store
from etcd_dr.cli.snapshots.stores import (
    failure_status,
    open_stores,
    store_failures,
    warn_of_failure,
    with_unselected_stores,
)
from etcd_dr.cli.stop_hints import PARTIAL_CHANGES_HINT
from etcd_dr.config.cluster import RetentionSection
from etcd_dr.config.fields import format_field_errors
from etcd_dr.config.target import Target
from etcd_dr.documents.common import FailureDocument
from etcd_dr.documents.retention import (
    InterruptedUploadDocument,
    RemainingCopiesDocument,
    RetentionDecisionDocument,
    SegmentRemovalDocument,
    SnapshotPruneDocument,
    StorePruneDocument,
    UndoRemovalDocument,
)
from etcd_dr.domain.clock_skew import format_table_age
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.retention.policy import HELD_POLICY_HINT, RetentionDecision, RetentionPolicy
from etcd_dr.domain.text import format_count, format_size
from etcd_dr.errors import Failure, SnapshotDamaged, StoreError, UsageError
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.other_pins import OtherStorePins
from etcd_dr.workflows.snapshots.prune import StorePrune, plan_prune, remaining_copies
from etcd_dr.workflows.snapshots.sweep import SweepOutcome


def _keep_option(flag: str, period: str) -> Decorator:
    return click.option(
        flag,
        type=NON_NEGATIVE,
        metavar="N",
        help=f"Keep the latest snapshot for each of the last N {period} that have snapshots.",
    )


@dataclass(frozen=True, kw_only=True)
class SnapshotPruneOptions:
    keep_last: int | None
    keep_hourly: int | None
    keep_daily: int | None
    keep_weekly: int | None
    keep_monthly: int | None
    keep_yearly: int | None
    keep_within: str | None
    dry_run: bool
    yes: bool


@click.command("snapshot prune", cls=Command, when_stopped=PARTIAL_CHANGES_HINT)
@click.option("--keep-last", type=NON_NEGATIVE, metavar="N", help="Keep the N latest snapshots.")
@_keep_option("--keep-hourly", "hours")
@_keep_option("--keep-daily", "days")
@_keep_option("--keep-weekly", "weeks")
@_keep_option("--keep-monthly", "months")
@_keep_option("--keep-yearly", "years")
@click.option(
    "--keep-within",
    metavar="TIME",
    help="Keep all snapshots taken within this duration, such as 7d. The duration is measured back from the "
    "latest verified snapshot.",
)
@dry_run_option
@yes_option
@collect_options("options", SnapshotPruneOptions)
@pass_invocation
def prune(invocation: Invocation, options: SnapshotPruneOptions) -> int:
    """Delete snapshots according to the retention policy.

    Uses the policy in the configuration, unless you specify a policy with the --keep options. The latest verified
    snapshot, any newer snapshots, pinned snapshots and the snapshots that the change log needs are always kept. Expired
    undo records, and incomplete uploads that are older than `operator.upload_grace`, are also deleted.

    If the cluster has copies, each store is pruned with its own policy. With the --keep options, only the main store or
    the store specified with --store is pruned. No snapshot is deleted unless the pins in all stores can be read.

    Examples:
      # Preview a policy that keeps 14 daily snapshots
      etcd-dr snapshot prune --keep-daily 14 --dry-run

      # Apply the configured policy without a prompt
      etcd-dr snapshot prune --yes
    """
    keep_rules = {name: rule for name, rule in vars(options).items() if name.startswith("keep_") and rule is not None}
    with (
        cancel_on_signals() as cancellation,
        open_stores(invocation, invocation.context(cancellation)) as access,
    ):
        override = _parse_override(access.target, keep_rules) if keep_rules else None
        if access.target.copies or access.target.unselected_stores:
            with with_unselected_stores(access) as archive:
                return _prune_stores(invocation, access, archive, options, override=override)
        run = plan_prune(access.archive, access.target, override, OtherStorePins(), pins_from=())
        if not options.dry_run:
            _confirm(invocation, [run], yes=options.yes)
            run.execute()
    document = _prune_document(access.cluster, _store_document(run, {}), (), dry_run=options.dry_run)
    invocation.print_result(document, _store_page(invocation, run, {}))
    return run.failure.exit_status if run.failure is not None else 0


def _prune_stores(
    invocation: Invocation,
    access: ClusterAccess,
    archive: Archive,
    options: SnapshotPruneOptions,
    *,
    override: RetentionPolicy | None,
) -> int:
    """Prune a cluster that has copies. If `override` is set, only the first store is pruned, with that policy."""
    combined = read_catalog(archive)
    stores = {archive.name: replace(access, archive=archive.without_copies)}
    if override is None:
        stores |= {store.name: access.in_store(store.name) for store in access.target.copies}
    failures = store_failures(combined)
    for name, failure in failures.items():
        warn_of_failure(invocation, f"cannot read {name}, so its pins and snapshots are unknown", failure)

    @contextmanager
    def continue_on_error(name: str) -> Iterator[None]:
        try:
            yield
        except (StoreError, SnapshotDamaged) as error:
            failures[name] = Failure.of(error)
            warn_of_failure(invocation, f"cannot prune {name}", failures[name])

    runs = {}
    for name, store in stores.items():
        if name not in failures:
            with continue_on_error(name):
                pins = OtherStorePins(
                    [other for other in archive.per_store if other.name != name],
                    failures=failures,
                    settings=(*access.target.stores, *access.target.unselected_stores),
                )
                runs[name] = plan_prune(store.archive, store.target, override, pins, pins_from=[combined])
    if not options.dry_run:
        _confirm(invocation, list(runs.values()), yes=options.yes)
        for name, run in runs.items():
            with continue_on_error(name):
                run.execute()

    remaining = remaining_copies(combined, runs)
    results = tuple(
        StorePruneDocument(store=name, error=FailureDocument.of(failures[name]))
        if name in failures
        else _store_document(runs[name], remaining)
        for name in stores
    )
    pages = {name: _store_page(invocation, run, remaining) for name, run in runs.items() if name not in failures}
    document = _prune_document(combined.cluster, results[0], results, dry_run=options.dry_run)
    invocation.print_result(document, _stores_page(list(stores), pages))
    deletion_failures = [Failure.of(run.failure) for run in runs.values() if run.failure is not None]
    return failure_status([failures[name] for name in stores if name in failures] + deletion_failures)


def _parse_override(target: Target, keep_rules: dict[str, int | str]) -> RetentionPolicy:
    configured = target.retention
    inherited = {"min_restore_points": configured.min_restore_points, "time_zone": configured.time_zone}
    try:
        section = RetentionSection.model_validate({**inherited, **keep_rules})
        section.check_against(target.schedule)
    except ValueError as error:
        message = "; ".join(format_field_errors(error)) if isinstance(error, ValidationError) else str(error)
        raise UsageError(message, subject="--keep options") from error
    return section.policy


def _confirm(invocation: Invocation, runs: Sequence[StorePrune], *, yes: bool) -> None:
    for run in runs:
        run.raise_if_key_is_missing()
    sentences = [_describe_plan(run) for run in runs if run.has_deletions]
    if sentences:
        confirm(invocation, ". ".join(sentences), cluster=runs[0].archive.cluster, yes=yes)


def _describe_plan(run: StorePrune) -> str:
    planned = run.outcome
    text = f"{format_count(len(planned.removed), 'snapshot')} ({format_size(planned.freed_bytes)})"
    if run.swept.removed:
        text += f" and {format_count(len(run.swept.removed), 'interrupted upload')}"
    if planned.undo_records:
        text += f" and {format_count(len(planned.undo_records), 'undo record')}"
    if planned.changes:
        text += f" and {format_size(sum(removal.size_bytes for removal in planned.changes))} of the change log"
    return f"{text} of cluster {run.archive.cluster} will be permanently deleted{from_store(run.archive)}"


def _prune_document(
    cluster: str, first: StorePruneDocument, stores: tuple[StorePruneDocument, ...], *, dry_run: bool
) -> SnapshotPruneDocument:
    return SnapshotPruneDocument(
        cluster=cluster,
        dry_run=dry_run,
        decisions=first.decisions,
        uploads=first.uploads,
        changes=first.changes,
        undo_records=first.undo_records,
        unreadable=first.unreadable,
        freed_bytes=first.freed_bytes,
        stores=stores,
    )


def _store_document(run: StorePrune, remaining: Mapping[SnapshotId, list[str]]) -> StorePruneDocument:
    outcome = run.outcome
    spared = run.spared
    removed = set() if outcome.dry_run else {decision.id for decision in outcome.removed}
    return StorePruneDocument(
        store=run.archive.name,
        decisions=tuple(
            RetentionDecisionDocument.of(
                decision, is_removed=decision.id in removed, spared_because=spared.get(decision.id)
            )
            for decision in reversed(outcome.plan.decisions)
        ),
        uploads=_upload_documents(run.swept),
        changes=tuple(map(SegmentRemovalDocument.of, outcome.changes)),
        undo_records=tuple(
            UndoRemovalDocument(id=undo.id, size_bytes=undo.size_bytes) for undo in outcome.undo_records
        ),
        unreadable=tuple(entry.name for entry in outcome.plan.unreadable),
        freed_bytes=outcome.freed_bytes,
        remaining_copies=tuple(
            RemainingCopiesDocument(id=str(decision.id), stores=remaining.get(decision.id, []))
            for decision in outcome.removed
        ),
        error=FailureDocument.of(Failure.of(run.failure)) if run.failure is not None else None,
    )


def _upload_documents(swept: SweepOutcome) -> tuple[InterruptedUploadDocument, ...]:
    groups = {"remove": swept.removed, "keep": swept.retained, "locked": swept.locked}
    return tuple(
        InterruptedUploadDocument(name=upload.name, action=action, reason=upload.reason)
        for action, uploads in groups.items()
        for upload in uploads
    )


def _stores_page(stores: Sequence[str], pages: Mapping[str, Page]) -> Page:
    for index, name in enumerate(stores):
        if index:
            yield ""
        yield f"store {name}:"
        yield pages.get(name, ("pruning failed", "bad"))


def _store_page(invocation: Invocation, run: StorePrune, remaining: Mapping[SnapshotId, list[str]]) -> Page:
    outcome = run.outcome
    spared = run.spared
    now = run.archive.context.clock.now()
    if outcome.plan.decisions:
        rows = (
            _decision_row(decision, spared.get(decision.id), remaining.get(decision.id, ()), now)
            for decision in reversed(outcome.plan.decisions)
        )
        yield table(("ID", "AGE", "", "REASON"), rows, right=("AGE",))
    else:
        yield f"no snapshots found for cluster {outcome.plan.cluster}"
    for upload in _upload_documents(run.swept):
        yield f"{upload.name}: {upload.action}: {upload.reason}"
    for removal in outcome.changes:
        until = f"{removal.segments[-1].name.until:%Y-%m-%d %H:%M} UTC"
        yield f"change log up to {until} ({format_size(removal.size_bytes)}): remove: {removal.reason}"
    for undo in outcome.undo_records:
        yield f"undo record {undo.id} ({format_size(undo.size_bytes)}): remove: older than all remaining snapshots"
    for entry in outcome.plan.unreadable:
        yield f"{entry.name}: skipped: {entry.reason}"
    if outcome.plan.held:
        yield hint_block(HELD_POLICY_HINT, label="note: ")
    if run.failure is not None:
        yield f"failed to remove: {run.failure}"
        yield hint_block(invocation.hints.complete(run.failure.next_step), label="  next: ")
    summary = f"{format_count(len(outcome.removed), 'snapshot')} {'would be ' if outcome.dry_run else ''}removed"
    yield f"{summary} ({format_size(outcome.freed_bytes)}), {len(outcome.plan.kept) + len(spared)} kept"


def _decision_row(
    decision: RetentionDecision, spared_because: str | None, remaining: Sequence[str], now: datetime
) -> tuple[Cell, ...]:
    reasons = spared_because or "; ".join(map(str, decision.reasons))
    action: Cell = "keep"
    if not decision.is_kept:
        action = ("skipped", "doubtful") if spared_because else ("remove", "bad")
        if remaining and not spared_because:
            reasons += f"; remains in {', '.join(remaining)}"
    return str(decision.id), format_table_age(decision.snapshot.taken_at, now=now), action, reasons
