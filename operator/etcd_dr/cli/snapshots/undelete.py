"""The `etcd-dr snapshot undelete` command, which restores hidden snapshots.

The command only adds restore points, so it does not prompt for confirmation.
"""

from __future__ import annotations

from datetime import datetime

import click

from etcd_dr.cli.cluster_access import open_cluster, suggest_copies
from etcd_dr.cli.command import Command
from etcd_dr.cli.invocation import Invocation, pass_invocation
from etcd_dr.cli.output import Page, hint_block, table
from etcd_dr.cli.parameters import dry_run_option
from etcd_dr.cli.process import cancel_on_signals
from etcd_dr.cli.stop_hints import PARTIAL_CHANGES_HINT
from etcd_dr.documents.retention import SnapshotUndeleteDocument
from etcd_dr.documents.snapshots import HiddenSnapshotDocument
from etcd_dr.domain.clock_skew import format_table_age
from etcd_dr.domain.retention.undelete import UndeletePlan
from etcd_dr.domain.text import format_count, format_timestamp
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.snapshots.undelete import prepare_undelete, undelete


@click.command("snapshot undelete", cls=Command, when_stopped=PARTIAL_CHANGES_HINT)
@dry_run_option
@pass_invocation
def undelete_snapshots(invocation: Invocation, *, dry_run: bool) -> None:
    """Restore deleted snapshots that the store has kept.

    In a bucket with versioning or soft delete, deleting an object only hides it. This command restores hidden
    snapshots, snapshot records, control-plane files and change log segments. It does not restore snapshots that etcd-dr
    deleted. For the required permissions, see `etcd-dr docs undelete-snapshots`.

    Examples:
      # List the snapshots that would be restored
      etcd-dr snapshot undelete --store s3://backups/etcd --dry-run
    """
    with (
        cancel_on_signals() as cancellation,
        open_cluster(invocation, invocation.context(cancellation, with_events=False)) as access,
        suggest_copies(access.target),
    ):
        plan = prepare_undelete(access.archive, check_access=bool(access.target.copies))
        if plan is not None and plan.objects and not dry_run:
            undelete(access.archive, plan)
        url = access.store.url(access.layout.root)
        now = access.context.clock.now()

    document = SnapshotUndeleteDocument(
        cluster=access.cluster,
        store=url,
        dry_run=dry_run,
        snapshots=tuple(map(HiddenSnapshotDocument.of, reversed(plan.snapshots))) if plan else (),
        objects=sorted(hidden.key for hidden in plan.objects) if plan else [],
    )
    invocation.print_result(document, _undelete_page(invocation, plan, url=url, now=now, dry_run=dry_run))
    if flags := " or ".join(f"--store {copy.name}" for copy in access.target.copies):
        invocation.note(f"only the main store was checked. To check a copy, add {flags}.")


def _undelete_page(
    invocation: Invocation, plan: UndeletePlan | None, *, url: str, now: datetime, dry_run: bool
) -> Page:
    if plan is None:
        yield f"nothing to restore: {url} keeps no object versions"
        return
    if not plan.objects:
        yield f"nothing to restore: no snapshot in {url} is hidden"
        return
    if plan.snapshots:
        rows = (
            (
                snapshot.snapshot_id,
                format_table_age(snapshot.taken_at, now=now),
                format_timestamp(snapshot.hidden_at) if snapshot.has_exact_time else "unknown",
            )
            for snapshot in reversed(plan.snapshots)
        )
        yield table(("ID", "AGE", "DELETED AT"), rows, right=("AGE",))
    totals = (
        f"{format_count(len(plan.snapshots), 'snapshot')} ({format_count(len(plan.snapshot_objects), 'object')}), "
        f"{format_count(len(plan.segments), 'change log segment')} and "
        f"{format_count(len(plan.records), 'other record')}"
    )
    if dry_run:
        yield f"dry run: would restore {totals}"
        return
    yield f"restored {totals}"
    yield hint_block(
        invocation.hints.complete(
            hint(
                "Find out who deleted the objects, and revoke those credentials. Then verify the snapshots:",
                ShellCommand("etcd-dr snapshot verify --all"),
            )
        )
    )
