"""The `etcd-dr members defragment` command.

The order of the members is recalculated before each one is defragmented, so that the leader comes last even if
leadership changes. An active NOSPACE alarm is always reported, because the alarm makes the cluster reject writes even
after a successful defragmentation.
"""

from __future__ import annotations

from contextlib import ExitStack
from dataclasses import replace

import click

from etcd_dr.cli.cluster_access import open_cluster, suggest_copies
from etcd_dr.cli.command import Command
from etcd_dr.cli.invocation import Invocation, confirm, pass_invocation
from etcd_dr.cli.output import Page, Table, hint_cell, key_value_table, table
from etcd_dr.cli.parameters import dry_run_option, yes_option
from etcd_dr.cli.process import cancel_on_signals, whoami
from etcd_dr.cli.snapshot_facts import SnapshotFactsReader
from etcd_dr.documents.defragmentation import (
    DefragmentationBlockerDocument,
    DefragmentationDocument,
    DefragmentationRunDocument,
    PlannedDefragmentationDocument,
    SpaceAlarmDocument,
)
from etcd_dr.domain.health.findings.rule import comma_separated
from etcd_dr.domain.layout import DEFAULT_CLUSTER_NAME
from etcd_dr.domain.maintenance.plan import DefragmentationPlan, PlannedDefragmentation
from etcd_dr.domain.text import format_count, format_size
from etcd_dr.errors import Busy, Cancelled, EtcdError
from etcd_dr.wiring.copies import open_archives
from etcd_dr.wiring.maintenance import maintenance_ports
from etcd_dr.wiring.members import check_members
from etcd_dr.workflows.maintenance.defragment import Defragmenter
from etcd_dr.workflows.store_writes import with_more_stores

_WRITES_BLOCKED_EXIT_STATUS = 1


@click.command("members defragment", cls=Command)
@click.option(
    "--if-needed",
    "when_needed",
    is_flag=True,
    help="Defragment only the members that exceed the thresholds for automatic defragmentation.",
)
@dry_run_option
@yes_option
@pass_invocation
def defragment(invocation: Invocation, *, when_needed: bool, dry_run: bool, yes: bool) -> int:
    """Defragment the members to free disk space.

    Defragments one member at a time, ending with the leader. A member does not serve requests while it is being
    defragmented. The command does not compact the key history.

    Every voting member must be responding, and the cluster must be able to keep quorum while one member is unavailable.
    The command does not run during a snapshot, a recovery or an upgrade.

    Exit status: 75 if a precondition is not met (see the output for details), 69 if defragmentation failed on a member,
    or 1 if the NOSPACE alarm still blocks writes.

    Examples:
      # Show the plan
      etcd-dr members defragment --dry-run

      # Defragment only the members that need it, without a prompt
      etcd-dr members defragment --if-needed --yes
    """
    target = invocation.target()
    context = invocation.context(with_events=False)
    check_members(target, context)

    with ExitStack() as stack:
        archive = None
        snapshot_facts = None
        cluster = target.name or DEFAULT_CLUSTER_NAME
        if target.store is None:
            invocation.note(
                "note: no store is specified. etcd-dr cannot check whether a recovery is in progress, and `etcd-dr "
                "health` will not show the defragmentation result."
            )
        else:
            access = stack.enter_context(open_cluster(invocation, context, by_members=True, all_stores=True))
            unselected = open_archives(
                target.unselected_stores, context, cluster=access.cluster, keys=target.store_keys
            )
            archive = with_more_stores(access.archive, stack.enter_context(unselected))
            snapshot_facts = SnapshotFactsReader(access.target, access.archive).read()
            cluster = access.cluster
        defragmenter = Defragmenter(
            maintenance_ports(target, context, archive, snapshot_facts), by=whoami(), when_needed=when_needed
        )
        with suggest_copies(target):
            plan = defragmenter.plan()
        blocker = plan.blocker
        if plan.members:
            invocation.print_text(_plan_table(plan), "")
        if blocker is None and plan.due and plan.free_bytes is None:
            invocation.note(
                "note: cannot check the free disk space. Each member needs free space of at least the size shown in "
                "the IN USE column, plus 256 MiB."
            )
        if blocker is None and plan.due and not dry_run:
            prompt = (
                f"This will defragment {comma_separated(planned.member for planned in plan.due)}. A member does not "
                "serve requests while it is being defragmented"
            )
            confirm(invocation, prompt, cluster=cluster, yes=yes)
            with cancel_on_signals() as cancellation:
                defragmenter.ports = maintenance_ports(
                    target, context.with_cancellation(cancellation), archive, snapshot_facts
                )
                try:
                    blocker = defragmenter.defragment_all(
                        lambda result: invocation.print_text((result.summary, "whole"))
                    )
                except Cancelled as error:
                    finished = comma_separated(result.member for result in defragmenter.done) or "none"
                    error.next_step = f"Members that were already defragmented: {finished}."
                    raise

    if blocker is not None:
        blocker = replace(blocker, next_step=invocation.hints.complete(blocker.next_step))
    alarm = defragmenter.alarm
    if alarm is not None:
        alarm = replace(alarm, next_step=invocation.hints.complete(alarm.next_step))

    document = DefragmentationRunDocument(
        cluster=cluster,
        dry_run=dry_run,
        plan=[PlannedDefragmentationDocument.of(planned) for planned in plan.members],
        defragmented=[DefragmentationDocument.of(result) for result in defragmenter.done],
        freed_bytes=sum(result.freed_bytes or 0 for result in defragmenter.done),
        obstacle=None if blocker is None else DefragmentationBlockerDocument.of(blocker),
        alarm=None if alarm is None else SpaceAlarmDocument.of(alarm),
    )
    invocation.print_result(document, _summary_page(document))
    if blocker is None:
        can_proceed = dry_run and bool(plan.due)
        return 0 if alarm is None or can_proceed else _WRITES_BLOCKED_EXIT_STATUS
    return EtcdError.exit_status if any(result.failure for result in defragmenter.done) else Busy.exit_status


def _plan_table(plan: DefragmentationPlan) -> Table:
    rows = (
        (
            planned.member,
            format_size(planned.db_size_bytes),
            format_size(planned.db_in_use_bytes) if planned.db_in_use_bytes is not None else None,
            _describe_action(planned),
        )
        for planned in plan.members
    )
    return table(("MEMBER", "DB", "IN USE", "PLAN"), rows, right=("DB", "IN USE"), unknown="-")


def _describe_action(planned: PlannedDefragmentation) -> str:
    if planned.skip_reason:
        return f"skip: {planned.skip_reason}"
    return "defragment last (leader)" if planned.is_leader else "defragment"


def _summary_page(run: DefragmentationRunDocument) -> Page:
    if (blocker := run.obstacle) is not None:
        label = "stopped" if run.defragmented else "blocked"
        yield key_value_table([((label, "bad"), blocker.summary), ("next", hint_cell(blocker.next_step))])
    elif run.defragmented:
        yield f"freed {format_size(run.freed_bytes)} on {format_count(len(run.defragmented), 'member')}", "good"
    elif all(planned.skipped for planned in run.plan):
        yield "no member needs defragmentation"
    else:
        yield "dry run: all checks passed and nothing was changed"
    if (alarm := run.alarm) is not None:
        yield key_value_table([(("alarm", "bad"), alarm.summary), ("next", hint_cell(alarm.next_step))])
