"""`etcd-dr members defragment`: the plan, the question, and what each member gave back.

- The plan is shown before the question. It is made anew before each member, so a leader that changed still comes last.
- What forbids it is part of the answer, beside what was done until then.
- An active NOSPACE alarm is always reported, because the cluster rejects writes even after a successful run.
"""

from __future__ import annotations

from contextlib import ExitStack
from dataclasses import replace

from etcd_dr.cli.health import StoredSnapshots
from etcd_dr.cli.output import Output, Page, Table, draw, facts, hint_cell, table
from etcd_dr.cli.process import stopped_by_signals, whoami
from etcd_dr.cli.run import Run, confirm, open_place
from etcd_dr.commands import MembersDefragment
from etcd_dr.domain.defragmentation import Defragmentation
from etcd_dr.domain.documents import exact_document
from etcd_dr.domain.health.findings.rule import listing
from etcd_dr.domain.layout import NAME_FOR_THE_FIRST
from etcd_dr.domain.text import count, plain, size
from etcd_dr.domain.upkeep.alarm import SpaceAlarm
from etcd_dr.domain.upkeep.plan import Obstacle, UpkeepPlan
from etcd_dr.errors import Busy, Cancelled, EtcdError
from etcd_dr.wiring.members import check_members
from etcd_dr.wiring.upkeep import upkeep_ports
from etcd_dr.workflows.upkeep.defragment import Defragmenter

_WRITES_BLOCKED_EXIT_STATUS = 1


def defragment(run: Run, options: MembersDefragment) -> int:
    target = run.target()
    shared = run.context(with_events=False)
    check_members(target, shared)

    def show(done: Defragmentation) -> None:
        if run.output is Output.TABLE:
            run.screen.line(plain(done.summary))

    with ExitStack() as opened:
        archive = None
        stored = None
        cluster = target.name or NAME_FOR_THE_FIRST
        if target.store is None:
            run.note(
                "note: no store is specified. etcd-dr cannot check whether a recovery is in progress, and `etcd-dr "
                "health` will not show the defragmentation result."
            )
        else:
            place = opened.enter_context(open_place(run, shared, by_members=True))
            archive = place.archive
            stored = StoredSnapshots(place.target, place.archive).facts()
            cluster = place.cluster
        work = Defragmenter(upkeep_ports(target, shared, archive, stored), by=whoami(), when_needed=options.when_needed)
        plan = work.plan()
        obstacle = plan.obstacle
        if run.output is Output.TABLE and plan.members:
            draw(run.screen, _plan_table(plan), "")
        if obstacle is None and plan.due and plan.free_bytes is None:
            run.note(
                "note: cannot check the free disk space. Each member needs free space of at least the size shown in "
                "the IN USE column, plus 256 MiB."
            )
        if obstacle is None and plan.due and not options.dry_run:
            what = (
                f"This will defragment {listing(each.member for each in plan.due)}. A member does not serve requests "
                "while it is being defragmented"
            )
            confirm(run, what, cluster=cluster, yes=options.yes)
            with stopped_by_signals() as switch:
                work.ports = upkeep_ports(target, shared.stopped_by(switch), archive, stored)
                try:
                    obstacle = work.defragment_all(show)
                except Cancelled as error:
                    error.next_step = (
                        f"Members that were already defragmented: {listing(e.member for e in work.done) or 'none'}."
                    )
                    raise
    if obstacle is not None:
        obstacle = replace(obstacle, next_step=run.paste.completed(obstacle.next_step))
    alarm = work.alarm
    if alarm is not None:
        alarm = replace(alarm, next_step=run.paste.completed(alarm.next_step))
    freed = sum(each.freed_bytes or 0 for each in work.done)
    document = {
        "cluster": cluster,
        "dry_run": options.dry_run,
        "plan": exact_document(plan.members),
        "defragmented": exact_document(work.done),
        "freed_bytes": freed,
        "obstacle": exact_document(obstacle),
        "alarm": exact_document(alarm),
    }
    run.answer(document, lambda: _ending(work, plan, obstacle, alarm, freed))
    if obstacle is None:
        can_proceed = options.dry_run and bool(plan.due)
        return 0 if alarm is None or can_proceed else _WRITES_BLOCKED_EXIT_STATUS
    return EtcdError.exit_status if any(each.failure for each in work.done) else Busy.exit_status


def _plan_table(plan: UpkeepPlan) -> Table:
    rows = (
        (
            each.member,
            size(each.db_size_bytes),
            size(each.db_in_use_bytes) if each.db_in_use_bytes is not None else None,
            f"skip: {each.skipped}" if each.skipped else "defragment last (leader)" if each.is_leader else "defragment",
        )
        for each in plan.members
    )
    return table(("MEMBER", "DB", "IN USE", "PLAN"), rows, right=("DB", "IN USE"), unknown="-")


def _ending(
    work: Defragmenter, plan: UpkeepPlan, obstacle: Obstacle | None, alarm: SpaceAlarm | None, freed: int
) -> Page:
    if obstacle is not None:
        word = "stopped" if work.done else "blocked"
        yield facts([((word, "bad"), obstacle.summary), ("next", hint_cell(obstacle.next_step))])
    elif work.done:
        yield f"freed {size(freed)} on {count(len(work.done), 'member')}", "good"
    else:
        yield "dry run: all checks passed and nothing was changed" if plan.due else "no member needs defragmentation"
    if alarm is not None:
        yield facts([(("alarm", "bad"), alarm.summary), ("next", hint_cell(alarm.next_step))])
