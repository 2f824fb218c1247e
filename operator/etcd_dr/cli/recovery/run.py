"""The commands of `etcd-dr recover`.

- Only `run`, `resume` and `abort` change anything (and those of hold.py). Without a terminal, `run` takes a plan that was read, and --yes.
- What chooses a plan is said where the plan is made: `run --plan` takes none of these options.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from pathlib import Path

from etcd_dr.adapters.local_copies import find_local_copies
from etcd_dr.cli.output import Page, Part, Screen, hint_block
from etcd_dr.cli.process import whoami
from etcd_dr.cli.recovery.hold import agree_while_held
from etcd_dr.cli.recovery.local_copies import copies_document, copies_page
from etcd_dr.cli.recovery.pages import (
    RunPage,
    answer_lines,
    assessment_document,
    assessment_page,
    candidate_page,
    outcome_document,
    outcome_page,
    past_page,
    plan_page,
    present_document,
    present_lines,
    said_of_members,
    status_document,
    status_page,
    status_table,
    with_options,
)
from etcd_dr.cli.recovery.session import NodeSearch, open_session
from etcd_dr.cli.recovery.wizard import Questions, agree_on_plan, confirm_plan
from etcd_dr.cli.run import Run, confirm
from etcd_dr.commands import (
    RecoverAbort,
    RecoverAssess,
    RecoverPlan,
    RecoverResume,
    RecoverRun,
    RecoverStatus,
)
from etcd_dr.domain.nodes.platforms import platform_named
from etcd_dr.domain.recovery.candidate import Candidate, Way
from etcd_dr.domain.recovery.journal import (
    MAX_PLAN_BYTES,
    JournalProgress,
    RecoveryState,
    parse_plan_file,
    plan_document,
)
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.source_choice import flags_naming
from etcd_dr.domain.recovery.steps import ByHand
from etcd_dr.errors import FileUnreadable, NoUsableMember, RecoveryError, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.wiring.recovery import recoveries_dir
from etcd_dr.wiring.session import NAME_A_KEY, NO_CHOICE, Choice, Session, parse_plan_choice, parse_statements
from etcd_dr.workflows.recovery.journal import OnEntry, known_plan
from etcd_dr.workflows.recovery.run import (
    RecoveryOutcome,
    abort_recovery,
    past_recovery,
    release_unused_lock,
    resume_recovery,
    run_plan,
    unused_lock,
)
from etcd_dr.workflows.recovery.status import read_recoveries, read_recovery


def said_again(choice: Choice, chosen: Candidate) -> str:
    """Return the options that choose the same plan in another command, each behind a space. What is restored is
    named, since another snapshot may be the newest by then."""
    options = choice.options
    restores = chosen.way is Way.RESTORE
    named = flags_naming(options.selector, chosen.target, chosen.moment) if restores else ""
    words = named.split()
    if not named and options.way is not None and (options.way is Way.RESERVE or not options.roll_back):
        words += ["--method", options.way.value]
    words += ["--member", options.member] if options.member else []
    words += options.switches
    lists = {"--volume": options.volumes, "--put-back": options.put_back, "--trust-unsigned": options.trust_unsigned}
    for name, values in lists.items():
        words += [word for value in values for word in (name, value)]
    words += [word for member, said in choice.statements.items() for word in (f"--{said.value}", member)]
    return "".join(f" {shlex.quote(word)}" for word in words)


def assess(run: Run, options: RecoverAssess) -> None:
    choice = Choice(parse_statements(options.lost, options.intact))
    with open_session(run, nodes=NodeSearch.OPTIONAL) as session:
        look = session.look(choice)
        known = said_of_members(look.assessment)
        ways = candidate_page(look.candidates, paste=run.paste, known=known, in_full=options.verbose)
        page = assessment_page(look.assessment, look.lock, ways=[ways], in_full=options.verbose, paste=run.paste)
        run.answer(assessment_document(look.assessment, look.candidates), _with_options(run, page))


def plan(run: Run, options: RecoverPlan) -> None:
    choice = parse_plan_choice(options.choice)
    with open_session(run, nodes=NodeSearch.OPTIONAL) as session:
        look = session.look(choice)
        made = session.plan(look, choice.options)
        said = said_again(choice, made.chosen)
        known = said_of_members(look.assessment)
        if look.key_error is not None and made.way is Way.RESTORE:
            said += f" {NAME_A_KEY}"
        ways: list[Part] = [
            answer_lines(made),
            hint_block(hint("To start this recovery, run:", ShellCommand(f"etcd-dr recover run{said}"))),
            "",
            plan_page(made, known=known, in_full=options.verbose),
        ]
        more = hint(
            "Nothing was changed. To see every step and the other recovery methods, run:",
            ShellCommand(f"etcd-dr recover plan{said} --verbose"),
        )
        if options.verbose:
            ways += ["", candidate_page(look.candidates, paste=run.paste, known=known)]
            more = hint(
                "Nothing was changed. To run this recovery without prompts, save the plan and run it:",
                ShellCommand(f"etcd-dr recover plan{said} -o json > plan.json"),
                ShellCommand("etcd-dr recover run --plan plan.json --yes"),
            )
        page = assessment_page(look.assessment, look.lock, ways=ways, in_full=options.verbose)
        run.answer(plan_document(made), _with_options(run, [page, "", hint_block(more, label="")]))


def _with_options(run: Run, page: Part) -> Part:
    return with_options(page, run.paste.completed)


def run_recovery(run: Run, options: RecoverRun) -> None:
    choice = parse_plan_choice(options.choice)
    made = _read_plan(options.plan) if options.plan is not None else None
    if made is not None and choice != NO_CHOICE:
        raise UsageError(
            "--plan cannot be combined with options that create a new plan",
            next_step="Remove those options, or pass them to `etcd-dr recover plan` when you create the plan.",
        )
    if made is None and options.yes:
        raise UsageError("--yes requires --plan", next_step=_plan_first(choice))
    if not options.yes and not run.stdin.isatty():
        raise UsageError(
            "a recovery must be confirmed, but standard input is not a terminal", next_step=_plan_first(choice)
        )
    screen = Screen(run.stderr)
    with open_session(
        run,
        state_dir=options.state_dir,
        without_store=options.without_store,
        changes_cluster=True,
        nodes=NodeSearch.OPTIONAL,
    ) as opened:
        session = opened
        cluster = session.layout.cluster
        cancellation = session.context.cancellation
        if made is not None:
            if made.cluster != cluster:
                raise UsageError(
                    f"the plan is for cluster {made.cluster}, but the selected cluster is {cluster}",
                    subject=f"plan {made.short_digest}",
                    next_step=f"Select the plan's cluster with --cluster {made.cluster}.",
                )
            session.need_nodes(made)
            session.check_encryption(made)
        questions = Questions(run.stdin, screen, subject=cluster, cancellation=cancellation)
        if made is None:
            agreed_on = agree_while_held(session, questions, choice, agree=agree_on_plan)
            if agreed_on is None:
                return
            session, agreed = agreed_on
        else:
            agreed = made
            if not options.yes:
                confirm_plan(made, questions)
        execute_plan(run, session, agreed, ask_for_hands=None if options.yes else questions.has_done)


def execute_plan(run: Run, session: Session, plan: Plan, *, ask_for_hands: Callable[[ByHand], bool] | None) -> None:
    """Run a confirmed plan, show its progress and print the outcome."""
    outcome = run_plan(
        plan,
        session.with_recipients_for(plan).ports(ask_for_hands=ask_for_hands),
        by=whoami(),
        facts_now=lambda: session.facts_now(plan),
        on_entry=_shown(run, RunPage(Screen(run.stderr), plan)),
    )
    _answer(run, session, outcome)


def _plan_first(choice: Choice) -> str:
    return hint(
        "Create a plan and review it:",
        ShellCommand(f"etcd-dr recover plan{choice.typed} -o json > plan.json"),
        "Then run the plan:",
        ShellCommand("etcd-dr recover run --plan plan.json --yes"),
    )


def _going_on(take_over: bool, trust_unsigned: Sequence[str] | None) -> list[str]:
    """Return the options that a next step repeats."""
    trusted = [f"--trust-unsigned {shlex.quote(each)}" for each in trust_unsigned or ()]
    return [*trusted, *(["--take-over"] if take_over else [])]


def _open_unfinished(run: Run, options: RecoverResume | RecoverAbort) -> AbstractContextManager[Session]:
    return open_session(
        run,
        state_dir=options.state_dir,
        without_store=options.without_store,
        changes_cluster=True,
        nodes=NodeSearch.OPTIONAL,
        said=_going_on(options.take_over, options.trust_unsigned),
    )


def resume(run: Run, options: RecoverResume) -> int:
    with _open_unfinished(run, options) as session:
        cluster = session.layout.cluster
        cancellation = session.context.cancellation
        questions = Questions(run.stdin, Screen(run.stderr), subject=cluster, cancellation=cancellation)
        ask_for_hands = questions.has_done if run.stdin.isatty() else None
        ports = session.ports(trust_unsigned=options.trust_unsigned or (), ask_for_hands=ask_for_hands)
        recovery_id = session.unfinished(options.recovery)
        if recovery_id is None:
            return _tell_past(run, session, past_recovery(max(session.journal().recovery_ids()), session.journal()))
        if (lock := unused_lock(recovery_id, ports)) is not None:
            raise RecoveryError(
                f"there is nothing to resume. The recovery was interrupted before its first step, but {lock.by} "
                "still holds the recovery lock",
                subject=f"recovery {recovery_id}",
                next_step=hint(
                    "Release the lock:",
                    ShellCommand(f"etcd-dr recover abort {recovery_id}"),
                    "Then start a new recovery:",
                    ShellCommand("etcd-dr recover run"),
                ),
            )
        made = known_plan(recovery_id, ports.journal)
        session.need_nodes(made)
        with_recipients = session.with_recipients_for(made)
        ports = with_recipients.ports(trust_unsigned=options.trust_unsigned or (), ask_for_hands=ask_for_hands)
        before = JournalProgress.of(ports.journal.entries(recovery_id))
        outcome = resume_recovery(
            recovery_id,
            ports,
            by=whoami(),
            facts_now=lambda: session.facts_now(made),
            take_over=options.take_over,
            on_entry=_shown(run, RunPage(Screen(run.stderr), made, done=before.done)),
        )
        if before.state.is_over:
            return _tell_past(run, session, outcome)
        _answer(run, session, outcome)
        return 0


def abort(run: Run, options: RecoverAbort) -> int:
    look_first = hint("To check the recovery's progress first, run:", ShellCommand("etcd-dr recover status"))
    with _open_unfinished(run, options) as session:
        ports = session.ports(trust_unsigned=options.trust_unsigned or ())
        cluster = session.layout.cluster
        recovery_id = session.unfinished(options.recovery)
        if recovery_id is None:
            past = past_recovery(max(session.journal().recovery_ids()), session.journal())
            is_taken_back = past.state is RecoveryState.ABORTED
            return _tell_past(run, session, past) or (0 if is_taken_back else UsageError.exit_status)
        lock = unused_lock(recovery_id, ports)
        if lock is not None:
            told = (
                f"recovery {recovery_id} was interrupted before its first step. Aborting only releases its recovery "
                f"lock, which is held by {lock.by} (state directory {lock.place})"
            )
            confirm(run, told, cluster=cluster, yes=options.yes, look_first=look_first)
            release_unused_lock(recovery_id, ports)
            state = RecoveryState.ABORTED.value
            told = (
                f"released the recovery lock held by {lock.by} (state directory {lock.place}). Recovery "
                f"{recovery_id} had not run any steps"
            )
            run.answer({"recovery_id": recovery_id, "cluster": cluster, "state": state, "warnings": [told]}, told)
            return 0
        made = known_plan(recovery_id, ports.journal)
        session.need_nodes(made)
        told = (
            f"aborting recovery {recovery_id} moves the old data back into place. The cluster loses all writes made "
            "since the recovery started. Those writes are not deleted from disk, because the current data "
            "directories are only moved aside"
        )
        if platform_named(made.platform).has_machine_api:
            told = (
                f"aborting recovery {recovery_id} stops it at the current step. Changes to Talos nodes, including "
                "wipes, cannot be undone"
            )
        confirm(run, told, cluster=made.cluster, yes=options.yes, look_first=look_first)
        on_entry = _shown(run, RunPage(Screen(run.stderr), made))
        outcome = abort_recovery(recovery_id, ports, by=whoami(), take_over=options.take_over, on_entry=on_entry)
        _answer(run, session, outcome)
        return 0


def status(run: Run, options: RecoverStatus) -> int:
    with open_session(run, state_dir=options.state_dir) as session:
        journal = session.journal()
        cluster = session.layout.cluster
        now = session.context.clock.now()
        archive = session.archive if session.store is not None else None
        if options.recovery is not None:
            meant = session.unfinished(options.recovery) or options.recovery
            one = read_recovery(meant, journal, archive=archive)
            run.answer(status_document(one), lambda: _with_options(run, status_page(one, now=now)))
            return 0
        found = read_recoveries(journal, archive=archive)
        is_history = bool(found) and all(each.state.is_over for each in found)
        present = session.look_now() if is_history else None

        def page() -> Page:
            yield (status_table(found, now=now) if found else f"No recoveries of {cluster} found in {journal.place}.")
            if is_history:
                yield ["", "No recovery is in progress.", present_lines(cluster, present)]

        documents = [status_document(each) for each in found]
        run.answer(
            {"cluster": cluster, "now": present_document(present), "recoveries": documents},
            lambda: _with_options(run, page()),
        )
        return NoUsableMember.exit_status if present is not None and present.is_down else 0


def _tell_past(run: Run, session: Session, outcome: RecoveryOutcome) -> int:
    """Tell of a recovery that was over before, and of what is there now; the status is not 0 where that is not well."""
    present = session.look_now()
    now = session.context.clock.now()
    copies = find_local_copies(recoveries_dir(session.state_dir, session.layout.cluster))
    document = outcome_document(outcome, present) | copies_document(copies)
    run.answer(document, [_with_options(run, past_page(outcome, present, now=now)), copies_page(copies)])
    return 0 if present is None or present.is_well else NoUsableMember.exit_status


def _answer(run: Run, session: Session, outcome: RecoveryOutcome) -> None:
    recoveries = recoveries_dir(session.state_dir, session.layout.cluster)
    copies = find_local_copies(recoveries)
    page = outcome_page(outcome, report_path=str(recoveries / outcome.plan.recovery_id / "report.md"), paste=run.paste)
    run.answer(outcome_document(outcome) | copies_document(copies), [page, copies_page(copies)])


def _shown(run: Run, page: RunPage) -> OnEntry:
    return (lambda _: None) if run.options.quiet else page.show


def _read_plan(path: Path) -> Plan:
    try:
        with path.open("rb") as file:
            return parse_plan_file(file.read(MAX_PLAN_BYTES + 1), subject=str(path))
    except OSError as error:
        raise FileUnreadable(
            f"cannot read the plan file: {(error.strerror or str(error)).lower()}",
            subject=str(path),
            next_step=hint("To create a plan file, run:", ShellCommand("etcd-dr recover plan -o json > plan.json")),
        ) from error
