"""Assessments, plans and recoveries: as pages for people, and as documents for programs.

- The answer stands first: how the quorum stands, and what to do about it, with its loss and its command.
- The ways to recover are numbered as they are chosen, least destructive first. What is not possible has one line.
- Each fact stands once. What a page rests on is told `in_full`: each member's evidence, and how the ways compare.
- The keys of documents are fixed (docs/reference/json-output.md).
- Of a running recovery there is one line for each step when it ends, in the order in which they end; what is waited for
  is named before, because it may take minutes. Lines are only ever added, so that a dumb terminal shows what happened.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from itertools import groupby
from threading import Lock
from urllib.parse import urlsplit

from etcd_dr.cli.output import STYLE_OF, Cell, HintBlock, Page, Part, Screen, Table, facts, hint_block, hint_cell, table
from etcd_dr.domain.cluster import id_text
from etcd_dr.domain.documents import chosen_document
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.nodes.owners import to_pause
from etcd_dr.domain.nodes.surroundings import Difference
from etcd_dr.domain.recovery.assessment import (
    Assessment,
    MemberAssessment,
    MemberVerdict,
    Present,
    QuorumStatus,
    cause_label,
)
from etcd_dr.domain.recovery.candidate import Candidate, Way
from etcd_dr.domain.recovery.estimates import duration_text
from etcd_dr.domain.recovery.histories import histories, history_text
from etcd_dr.domain.recovery.journal import EntryKind, Facts, JournalEntry, RecoveryLock, RecoveryState
from etcd_dr.domain.recovery.losses import Loss
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.problems import problem_summary
from etcd_dr.domain.recovery.report import RecoveryReport, found_loss
from etcd_dr.domain.recovery.status import RecoveryStatus
from etcd_dr.domain.recovery.steps import AwaitJoined, MembersWait, Step, TalosAwaitReady
from etcd_dr.domain.text import ago, count, duration, for_count, moment, plain, size, without_host
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.paste import Paste
from etcd_dr.workflows.recovery.run import RecoveryOutcome

STANDING_WORDS = {
    QuorumStatus.HELD: ("the cluster has quorum", "good"),
    QuorumStatus.MAY_RETURN: ("quorum is lost, but it can be regained without a restore", "doubtful"),
    QuorumStatus.LOST_FOR_GOOD: ("quorum is permanently lost", "bad"),
    QuorumStatus.CANNOT_TELL: ("cannot determine whether quorum is permanently lost", "doubtful"),
}
WAY_WORDS = {
    Way.NOTHING: "do nothing",
    Way.RESERVE: "reattach the volumes of deleted PVCs",
    Way.START: "start the stopped members",
    Way.REPAIR: "repair the members",
    Way.REPLACE: "replace a failed member",
    Way.REBUILD: "rebuild from a surviving member",
    Way.RESTORE: "restore a snapshot",
}
_STATE_LABELS = {"under-way": "in progress", "open": "started", "to-do": "pending"}
_NAME_PREFIX = re.compile(r"(\S+): (.*)", re.DOTALL)
_AS_IT_IS = Paste()
_ASSESSMENT = (
    "cluster assessed_at platform cluster_id standing=quorum reason would_tell etcd_version highest_revision_seen "
    "last_alive_at notes dispute"
)
_MEMBER = (
    "name node id is_voter verdict evidence statement contradiction cause revision raft_term applied_index database_bytes "
    "peer_urls client_urls"
)
_WAITS = (MembersWait, AwaitJoined, TalosAwaitReady)
_STEP_WORDS = {EntryKind.DONE: "done", EntryKind.FAILED: "FAILED", EntryKind.UNDONE: "undone"}
_RUN_WORDS = {
    EntryKind.BEGUN: "recovery {id} started",
    EntryKind.RESUMED: "recovery {id} resumed",
    EntryKind.ABORTING: "aborting recovery {id}",
    EntryKind.FINISHED: "recovery {id} finished",
    EntryKind.ABORTED: "recovery {id} aborted",
}


def with_options(part: Part, complete: Callable[[str], str]) -> Part:
    """Return a page with `complete` applied to each of its hints, so that their commands can be pasted."""
    if isinstance(part, HintBlock):
        return replace(part, text=complete(part.text))
    if part is None or isinstance(part, str | int | tuple | Table):
        return part
    return [with_options(each, complete) for each in part]


def unfinished_recovery_hint(recovery_id: str) -> str:
    """Return what the user can do about a recovery that has not finished."""
    return hint(
        "Check its progress:",
        ShellCommand(f"etcd-dr recover status {recovery_id}"),
        "To resume it, run:",
        ShellCommand(f"etcd-dr recover resume {recovery_id}"),
        "To abort it instead, run:",
        ShellCommand(f"etcd-dr recover abort {recovery_id}"),
    )


def as_sentence(text: str) -> str:
    """Return a text in the style of an error message as a sentence."""
    return f"{text[:1].upper()}{text[1:].removesuffix('.')}."


def _headline(assessment: Assessment) -> tuple[str, str]:
    """Return the most important fact and its style. Missing data comes before the quorum."""
    if assessment.data_warning:
        return assessment.data_warning, "bad"
    words, style = STANDING_WORDS[assessment.quorum]
    if not assessment.is_held:
        return words, style
    if assessment.alarms:
        return f"{words}, but it has an active alarm ({', '.join(assessment.alarms)})", "bad"
    names = [m.name for m in assessment.members if m.id is not None and (m.cause or not m.verdict.answers)]
    if names:
        return f"{words}, but {', '.join(names)} {for_count(len(names), 'needs', 'need')} attention", "doubtful"
    return words, style


def standing_lines(assessment: Assessment, lock: RecoveryLock | None = None, *, paste: Paste | None = None) -> Page:
    """Yield the headline, and what must be known before anything is done. `lock` is of a recovery that has not ended.

    `paste` completes the command that restores missing data. Omit it if the running command offers that restore.
    """
    words, style = _headline(assessment)
    setback = assessment.setback
    yield f"{assessment.cluster}: {words}", style
    if setback is not None:
        yield as_sentence(setback.finding), "bad"
        yield hint_block(setback.advice, label="")
        if paste is not None:
            yield hint_block(paste.completed(setback.restore_hint), label="")
    yield from (hint_block(urgent, label="URGENT: ", style="bad") for urgent in assessment.urgent)
    dispute = "" if setback is not None and assessment.dispute == setback.reason else assessment.dispute
    yield _warnings([dispute, history_text(assessment)])
    yield f"note: {assessment.reason}" if assessment.data_warning else as_sentence(assessment.reason)
    if unpaused := to_pause(assessment.owners):
        yield _listed("Pause these controllers before you start a recovery:", unpaused, style="doubtful")
    if lock is not None:
        problem = (
            f"recovery {lock.recovery_id} has not finished and blocks any new recovery. It was started by {lock.by} "
            f"{ago(lock.since, now=assessment.assessed_at)}"
        )
        yield _warnings([hint(problem, unfinished_recovery_hint(lock.recovery_id))])


def _warnings(warnings: Iterable[str], *, style: str = "bad") -> list[HintBlock]:
    return [hint_block(warning, label="warning: ", style=style) for warning in warnings]


def _notes(notes: Iterable[str]) -> list[HintBlock]:
    return [hint_block(note, label="note: ") for note in notes]


def _manual_steps(steps: Iterable[str], *, indent: str = "") -> list[HintBlock]:
    return [hint_block(step, label=f"{indent}manual step: ", style="doubtful") for step in merged(steps)]


def _effects(candidate: Candidate) -> list[HintBlock]:
    return [_list_item(effect) for effect in merged(f"{each.node}: {each.effect}" for each in candidate.effects)]


def _list_item(text: str) -> HintBlock:
    return hint_block(text, label="- ")


def assessment_page(
    assessment: Assessment,
    lock: RecoveryLock | None = None,
    *,
    ways: Sequence[Part] = (),
    in_full: bool = False,
    paste: Paste | None = None,
) -> Page:
    """Yield how the quorum stands, then `ways`, then where each member stands."""
    yield standing_lines(assessment, lock, paste=paste)
    if ways:
        yield ["", *ways]
    yield ["", members_page(assessment, in_full=in_full)]


def said_of_members(assessment: Assessment) -> frozenset[str]:
    """Return the sentences that the page has about the members, or the cluster, already."""
    told = (sentence for member in assessment.members for sentence in member.evidence)
    return frozenset([assessment.reason, assessment.dispute, history_text(assessment), *told])


def members_page(assessment: Assessment, *, in_full: bool = True) -> Page:
    """Yield where each member stands, and what else was seen; else than `in_full` only what is wrong with whom."""
    yield _member_table(assessment.members, is_missing_data=assessment.setback is not None)
    if in_full:
        for member in assessment.members:
            evidence = [each.removeprefix(f"{member.node}: ") for each in member.evidence]
            yield _listed(f"{member.name or member.node}:", evidence)
    else:
        yield map(_list_item, _member_problems(assessment.members))
    yield _listed("To find out whether quorum is permanently lost:", [*merged(assessment.would_tell, named="MEMBER")])
    source, *notes = assessment.notes or ("",)
    if not in_full:
        yield _notes(notes)
        return
    known = []
    if assessment.cluster_id is not None:
        known.append(f"{assessment.identity_label} {id_text(assessment.cluster_id)}")
    if assessment.etcd_version:
        known.append(f"etcd {assessment.etcd_version}")
    if assessment.highest_revision_seen:  # 0 where only Talos was asked, which tells none
        known.append(f"highest known revision {assessment.highest_revision_seen}")
    if assessment.last_alive_at is not None:
        known.append(f"last known to be available {ago(assessment.last_alive_at, now=assessment.assessed_at)}")
    yield ["", *([", ".join(known)] if known else []), _notes([source, *notes])]


def _member_problems(members: Iterable[MemberAssessment]) -> Iterator[str]:
    """Yield the problem of each unhealthy member. A problem that differs only in the host is listed once."""
    problems: dict[str, list[tuple[str, str]]] = {}
    for member in members:
        if member.evidence and (member.cause or not member.verdict.answers):
            problem = member.evidence[-1].removeprefix(f"{member.node}: ")
            host = urlsplit(member.endpoint).hostname or ""
            problems.setdefault(without_host(problem, host), []).append((member.name or member.node, problem))
    for shared, affected in problems.items():
        texts = {problem for _, problem in affected}
        yield f"{', '.join(name for name, _ in affected)}: {texts.pop() if len(texts) == 1 else shared}"


def _member_table(members: Iterable[MemberAssessment], *, is_missing_data: bool) -> Table:
    def verdict(member: MemberAssessment) -> Cell:
        if is_missing_data and member.verdict is MemberVerdict.HEALTHY:
            return ", ".join(filter(None, ("running, data missing", cause_label(member.cause)))), "bad"
        return _verdict(member), STYLE_OF[member.verdict]

    rows = (
        (
            member.name or (id_text(member.id) if member.id is not None else None),
            member.node or None,
            verdict(member),
            member.revision,
            member.raft_term,
            None if member.database_bytes is None else size(member.database_bytes),
        )
        for member in members
    )
    headings = ("MEMBER", "NODE", "STATUS", "REVISION", "TERM", "DATABASE")
    return table(headings, rows, right=headings[3:], unknown="-")


def _verdict(member: MemberAssessment) -> str:
    role = "" if member.is_voter or member.verdict is MemberVerdict.LEARNER else ", learner"
    if member.id is None and not member.is_voter:
        role = ", not a member"  # a configured node that the member list does not know
    cause = f", {cause_label(member.cause)}" if member.cause else ""
    is_refused = member.refuses_us and member.verdict in (MemberVerdict.DOWN, MemberVerdict.UNKNOWN)
    return f"{'connection rejected' if is_refused else member.verdict.label}{role}{cause}"


def candidate_page(
    candidates: Sequence[Candidate],
    *,
    paste: Paste | None = _AS_IT_IS,
    known: Collection[str] = (),
    in_full: bool = True,
) -> Page:
    """Yield what is possible, numbered as it is chosen, and then what is not, a line each.

    `paste` completes commands; None: ways are chosen by their numbers. `known` are sentences that stand elsewhere on the page.
    """
    possible = [(number, each) for number, each in enumerate(candidates, start=1) if each.is_possible]
    for number, candidate in possible:
        if candidate is not possible[0][1]:
            yield ""
        yield candidate_block(candidate, number=number, paste=paste, known=known, in_full=in_full)
        known = {*known, *candidate.reasons}
    impossible: dict[str, list[Candidate]] = {}
    for candidate in candidates:
        is_said = candidate.way is Way.NOTHING and any(told and told in candidate.obstacle for told in known)
        if not candidate.is_possible and not is_said:
            impossible.setdefault(candidate.obstacle, []).append(candidate)
    if impossible:
        yield [*([""] if possible else []), "Methods that cannot be used:"]
    told: set[str] = set()
    for obstacle, alike in impossible.items():
        reason = problem_summary(obstacle) if obstacle in known else obstacle
        yield _list_item(f"{_method_names(alike)}: {reason}")
        hands = [need for each in alike for need in each.manual_steps if need not in told]
        yield _manual_steps(dict.fromkeys(hands), indent="  ")
        told.update(hands)


def _method_names(candidates: Sequence[Candidate]) -> str:
    """Return each kind of method once, with its targets."""
    names = []
    for way in dict.fromkeys(candidate.way for candidate in candidates):
        targets = ", ".join(_target_label(each) for each in candidates if each.way is way and each.target)
        names.append(f"{WAY_WORDS[way]} ({targets})" if targets else WAY_WORDS[way])
    return ", ".join(names)


def _target_label(candidate: Candidate) -> str:
    if candidate.way is Way.REPAIR and candidate.target in tuple(Cause):
        return cause_label(Cause(candidate.target))
    return candidate.target.replace(",", ", ")


def candidate_block(
    candidate: Candidate,
    *,
    number: int | None = None,
    paste: Paste | None = _AS_IT_IS,
    known: Collection[str] = (),
    in_full: bool = True,
) -> list[HintBlock]:
    """Return one candidate that is possible: what is done, what it loses, and the command that makes its plan."""
    mark = "  (recommended)" if candidate.is_recommended and number is not None else ""
    reasons = [problem_summary(reason) if reason in known else reason for reason in candidate.because]
    blocks = [
        hint_block(loss_words(candidate.loss), label="data loss: ", style=loss_style(candidate.loss)),
        *_warnings(candidate.warnings),
        *(hint_block(reason, label="requires confirmation: ", style="doubtful") for reason in reasons),
    ]
    if candidate.command and number is not None and paste is not None:
        command = ShellCommand(paste.command(candidate.command))
        blocks.append(hint_block(hint("To plan this recovery, run:", command), label=""))
    blocks += _manual_steps(candidate.manual_steps)
    blocks += _notes(reason for reason in candidate.reasons if reason not in (*known, *candidate.warnings))
    if in_full:
        if candidate.summary != way_title(candidate):
            blocks.append(hint_block(candidate.summary, label="summary: "))
        blocks += _effects(candidate)
        if candidate.expected_seconds:  # doing nothing takes no time, and was not measured
            estimate = f"about {duration_text(candidate.expected_seconds)}, based on typical step durations"
            blocks.append(hint_block(estimate, label="estimated time: "))
    label = "  " if number is None else f"{number}  "
    title = hint_block(f"{way_title(candidate)}{mark}", label=label, style="strong")
    return [title, *(replace(block, label=" " * len(label) + block.label) for block in blocks)]


def merged(sentences: Iterable[str], *, named: str = "") -> Iterator[str]:
    """Yield the texts, and combine those that differ only in a leading `NAME: `.

    `named` replaces the name in the rest of a text that is combined.
    """
    groups: dict[str, list[tuple[str, str]]] = {}
    for sentence in dict.fromkeys(sentences):
        match = _NAME_PREFIX.fullmatch(sentence)
        if match is None:
            groups[sentence] = [("", sentence)]
            continue
        name, text = match.groups()
        shared = text.replace(f" {name}", f" {named}") if named else text
        groups.setdefault(f": {shared}", []).append((name, sentence))
    for shared, group in groups.items():
        yield ", ".join(name for name, _ in group) + shared if len(group) > 1 else group[0][1]


def loss_words(loss: Loss) -> str:
    """Return the loss in one line: what is known of it in numbers and is not in the sentence, and the sentence."""
    numbers = [duration_text(loss.seconds)] if loss.seconds else []
    numbers += [count(loss.revisions, "revision")] if loss.revisions else []
    numbers += [count(loss.keys, "key")] if loss.keys else []
    missing = [number for number in numbers if number not in loss.text]
    return plain(f"{loss.label} (total: {', '.join(missing)})" if missing else loss.label)


def way_title(candidate: Candidate) -> str:
    """Return what a way does, with whom or what."""
    if candidate.moment is not None:
        return f"restore the cluster to {moment(candidate.moment.at)}"
    if candidate.way in (Way.REBUILD, Way.RESTORE) and candidate.target:
        return f"{WAY_WORDS[candidate.way]} ({candidate.target})"
    return candidate.summary


def loss_style(loss: Loss) -> str:
    if any((loss.seconds, loss.revisions, loss.keys)):
        return "bad"
    return "doubtful" if loss.revisions is None else "good"


def assessment_document(assessment: Assessment, candidates: Sequence[Candidate]) -> dict[str, object]:
    """Return what `recover assess` answers."""
    return chosen_document(assessment, _ASSESSMENT) | {
        "members": [chosen_document(member, _MEMBER) for member in assessment.members],
        "urgent": list(assessment.urgent),
        "owners": [
            chosen_document(each, "name title harm state pause wake why_unknown say") for each in assessment.owners
        ],
        "histories": [
            chosen_document(each, "cluster_id members revision last_written_at is_serving")
            for each in histories(assessment)
        ],
        "candidates": [_candidate_document(each) for each in candidates],
    }


def _candidate_document(candidate: Candidate) -> dict[str, object]:
    """Return a candidate for JSON output. Programs match the flags in `needs`, so `--method` keeps the name `--way`."""
    needs = [re.sub(r"^--method ", "--way ", flags) for flags in candidate.needs]
    return candidate.model_dump(mode="json") | {"needs": needs} | chosen_document(candidate, "because command")


def present_document(present: Present | None) -> dict[str, object] | None:
    """Return what is seen now, beside a recovery that was over before."""
    return chosen_document(present, "seen_at standing=quorum reason next_step") if present is not None else None


def outcome_document(outcome: RecoveryOutcome, present: Present | None = None) -> dict[str, object]:
    """Return what `recover run`, `resume` and `abort` answer. `present` is for a recovery that was over before."""
    return {
        **chosen_document(outcome.plan, "recovery_id cluster way"),
        "state": outcome.state.value,
        "plan_digest": str(outcome.plan.digest),
        "warnings": list(outcome.warnings),
        "journal_lag": outcome.lag,
        "now": present_document(present),
        "report": outcome.report.model_dump(mode="json"),
    }


def status_document(status: RecoveryStatus) -> dict[str, object]:
    """Return one recovery as `recover status` answers it."""
    entry = {"number", "at", "kind", "step", "detail", "by"}
    last = status.last_entry
    failure = status.last_failure
    return {
        **chosen_document(status, "recovery_id cluster way state plan_digest made_by begun_at ended_at"),
        "journal_lag": status.lag,
        "lock": chosen_document(status.lock, "recovery_id by place since") if status.lock else None,
        "last_entry": last.model_dump(mode="json", include=entry) if last else None,
        "last_failure": failure.model_dump(mode="json", include=entry) if failure else None,
        "commands": list(status.commands),
        "steps": [chosen_document(step, "id title node standing=state seconds detail") for step in status.steps],
    }


def answer_lines(plan: Plan) -> list[Part]:
    """Return what the plan does, and what it loses."""
    loss = plan.chosen.loss
    return [(way_title(plan.chosen), "strong"), (f"data loss: {loss_words(loss)}", loss_style(loss))]


def plan_page(plan: Plan, *, known: Collection[str] = (), in_full: bool = False) -> Page:
    """Yield what the plan does, and what is left to a person; `in_full` with every step, its reason, its check and its undo.

    `known` are sentences that stand elsewhere on the page.
    """
    chosen = plan.chosen
    given_up = plan.chosen.given_up
    yield _warnings(chosen.warnings)
    yield _effects(chosen)
    yield _manual_steps(chosen.manual_steps)
    yield _notes(reason for reason in chosen.reasons if reason not in (*known, *chosen.warnings))
    rows = [("recovery", plan.recovery_id), ("digest", str(plan.digest)), *_source_rows(plan)] if in_full else []
    rows += [("unsigned snapshot", f"{each} (accepted with --trust-unsigned)") for each in plan.trusted_unsigned]
    if rows:
        yield facts(rows)
    yield _listed("The restore undoes these later changes:", [*given_up.lines] if given_up is not None else [])
    yield _listed("Discarded writes:", _discarded_writes_lines(plan))
    yield _listed("Environment differences since the snapshot:", [*map(_difference_hint, plan.surroundings)])
    if in_full:
        yield ["", _step_rows(plan.steps)]
    yield _listed("Manual steps after the recovery:", plan.afterwards)


def _difference_hint(difference: Difference) -> str:
    return hint(
        difference.summary,
        f"Before the recovery: {difference.before}" if difference.before else "",
        f"After the recovery: {difference.after}" if difference.after else "",
    )


def _discarded_writes_lines(plan: Plan) -> list[str]:
    """Return where the plan keeps the writes that it discards from a cluster that has quorum."""
    if plan.way not in (Way.RESTORE, Way.REBUILD) or plan.facts.standing != QuorumStatus.HELD:
        return []
    lines = ["The cluster keeps accepting writes until etcd is stopped. Those writes are discarded too."]
    if plan.safety_snapshot_step is None:
        return [
            *lines,
            "This plan takes no safety snapshot. The discarded writes remain only in the old data directories.",
        ]
    return [
        *lines,
        "A safety snapshot of the current data is stored first, unless you use --without-store.",
        hint(
            "The final report shows the snapshot's ID. To download the snapshot, run:",
            ShellCommand("etcd-dr snapshot fetch ID --to discarded.db"),
        ),
    ]


def _source_rows(plan: Plan) -> Iterator[tuple[str, str]]:
    if plan.source is not None:
        behind = " and the change log" if plan.chosen.moment is not None else ""
        revision = f"{behind}, revision {plan.source.revision}" if plan.source.revision is not None else behind
        signed = f", signed by {plan.source.signed_by}" if plan.source.signed_by else ""
        yield (
            "data source",
            f"{'member' if plan.source.kind == 'survivor' else 'snapshot'} {plan.source.name}{revision}{signed}",
        )
    if plan.expected is not None:
        yield "new cluster ID", plan.expected.cluster_id
        yield "new member IDs", ", ".join(f"{member.name} {member.id}" for member in plan.expected.members)


def _step_rows(steps: Sequence[Step]) -> Iterator[HintBlock]:
    """Yield the steps in order; those of one phase run at the same time and share its number."""
    phases = [[*together] for _, together in groupby(steps, key=lambda step: step.phase)]
    width = len(str(len(phases)))
    for number, together in enumerate(phases, start=1):
        for place, step in enumerate(together):
            yield hint_block(_step_words(step), label=f"{'' if place else number:>{width}}  ")
            for name, text in (("why", step.why), ("check", step.check), ("undo", step.undo)):
                yield hint_block(text, label=f"{'':{width}}    {name}: ", style="weak")


def _step_words(step: Step) -> str:
    """Return a step in one line, with its node."""
    return f"{step.title} ({step.node})" if step.node and step.node not in step.title else step.title


def _listed(heading: str, hints: Sequence[str], *, style: str = "") -> list[Part]:
    return ["", (heading, style), *map(_list_item, hints)] if hints else []


def outcome_page(outcome: RecoveryOutcome, *, report_path: str, paste: Paste = _AS_IT_IS) -> Page:
    """Yield the end of a recovery: what was measured and lost, and what is left to do. Its report is at `report_path`."""
    plan = outcome.plan
    report = outcome.report
    is_finished = outcome.state is RecoveryState.FINISHED
    if not is_finished:
        yield f"recovery {plan.recovery_id} was aborted, and the previous state was restored", "doubtful"
    elif plan.way is Way.RESERVE and not report.verification:
        yield f"the volumes of {plan.cluster} are reattached, but the cluster is not available yet", "doubtful"
    elif report.still_out:
        yield (
            (
                f"{plan.cluster} is available and verified, but {', '.join(report.still_out)} "
                f"{for_count(len(report.still_out), 'is', 'are')} not recovered yet"
            ),
            "doubtful",
        )
    else:
        yield f"{plan.cluster} is recovered and verified", "good"
    yield facts(_outcome_rows(outcome, report_path=report_path, paste=paste))
    yield _listed("Remaining manual steps:", [*map(paste.completed, report.afterwards)] if is_finished else ())
    yield _warnings(map(paste.completed, outcome.warnings), style="doubtful")


def _outcome_rows(outcome: RecoveryOutcome, *, report_path: str, paste: Paste) -> Iterator[tuple[str, Cell]]:
    report = outcome.report
    found = outcome.report.verification
    yield "recovery", outcome.plan.recovery_id
    if report.recovery_seconds is not None:
        yield "recovery time", _recovery_time(report)
    if outcome.state is RecoveryState.FINISHED:
        yield "expected data loss", loss_words(report.planned_loss)
        if outcome.plan.way in (Way.RESTORE, Way.REBUILD):
            yield "actual data loss", found_loss(report) or "unknown (cannot be measured)"
        if safety := report.safety_snapshot:
            yield (
                "safety snapshot",
                f"{safety['snapshot_id']} (contains the discarded writes up to revision {safety.get('revision')})",
            )
        if found.get("hash") is not None:
            members = "1 member" if found.get("members") == 1 else f"{found.get('members')} members"
            told = f"{found['hash']} on {members} at revision {found.get('revision')}"
            yield "HashKV", f"{told}{', as expected' if found.get('is_as_predicted') else ''}"
        if found.get("written_at_revision") is not None:
            yield "write and read test", f"passed at revision {found['written_at_revision']}"
        yield from (("Kubernetes", hint_cell(told)) for told in _kubernetes_words(report.kubernetes))
    for number, (node, path) in enumerate(sorted(report.set_aside.items())):
        yield "" if number else "old data", f"{node}: {path}"
    yield "report", report_path
    yield "step details", (paste.command(f"etcd-dr recover status {outcome.plan.recovery_id}"), "whole")


def past_page(outcome: RecoveryOutcome, present: Present | None, *, now: datetime) -> Page:
    """Yield a recovery that was over before this command, as history, and below it what is seen now."""
    plan = outcome.plan
    ended_at = outcome.report.ended_at
    when = f" {ago(ended_at, now=now)} ({moment(ended_at)})" if ended_at is not None else ""
    yield (
        (
            f"nothing to do: recovery {plan.recovery_id} of {plan.cluster} "
            f"{'already finished' if outcome.state is RecoveryState.FINISHED else 'was already aborted'}{when}"
        ),
        "weak",
    )
    yield from present_lines(plan.cluster, present)
    yield hint_block(
        hint("To see its steps, run:", ShellCommand(f"etcd-dr recover status {plan.recovery_id}")), label=""
    )
    yield _warnings(outcome.warnings, style="doubtful")


def present_lines(cluster: str, present: Present | None) -> Page:
    """Yield how the cluster stands now, and the command that goes on from here."""
    if present is None:
        yield f"current status of {cluster}: not checked, because no members or nodes are configured"
        return
    words, style = STANDING_WORDS[present.quorum]
    yield (
        f"current status of {cluster}: {present.data_warning or words}",
        style if present.is_well and not present.data_warning else "bad",
    )
    yield as_sentence(present.reason)
    if present.next_step:
        action = "Start an interactive recovery:" if present.is_down else "Assess the cluster:"
        yield hint_block(hint(action, ShellCommand(present.next_step)))


def _kubernetes_words(found: Facts) -> Iterator[str]:
    """Yield what a person has to know of the last look at Kubernetes."""
    if found.get("pod_ran_on"):
        yield f"a test pod ran on {found['pod_ran_on']}"
    if found.get("pod_refused"):
        yield f"the test pod was skipped because the cluster rejected it: {found['pod_refused']}"
    if found.get("not_asked"):
        yield hint(f"not checked: {found['not_asked']}", "Check the nodes manually:", ShellCommand("kubectl get nodes"))
    if found.get("silent_nodes"):
        yield f"nodes that have not reported yet: {found['silent_nodes']}"


def _recovery_time(report: RecoveryReport) -> str:
    until_etcd = duration(timedelta(seconds=report.recovery_seconds or 0))
    if report.kubernetes_seconds is None:
        return until_etcd
    until_kubernetes = duration(timedelta(seconds=report.kubernetes_seconds))
    return (
        f"{until_etcd} until etcd was recovered and verified, {until_kubernetes} until Kubernetes could run a test pod"
    )


def status_table(statuses: Sequence[RecoveryStatus], *, now: datetime) -> Page:
    """Yield one row for each recovery, and the commands that may follow for those that have not ended."""
    rows = (
        (
            status.recovery_id,
            status.way,
            (_state_label(status.state.value), STYLE_OF[status.state]),
            f"{status.done_count}/{len(status.steps)}",
            ago(status.begun_at, now=now) if status.begun_at else None,
            ago(status.ended_at, now=now) if status.ended_at else None,
            status.made_by,
        )
        for status in statuses
    )
    headings = ("RECOVERY", "METHOD", "STATE", "STEPS", "STARTED", "ENDED", "BY")
    yield table(headings, rows, right=("STEPS",), unknown="-")
    yield from map(_next_commands, statuses)


def _state_label(state: str) -> str:
    return _STATE_LABELS.get(state, state)


def _next_commands(status: RecoveryStatus) -> HintBlock:
    if not status.commands:
        return hint_block("")
    is_aborting = status.state is RecoveryState.ABORTING
    action = "Finish aborting the recovery:" if is_aborting else "Resume or abort the recovery:"
    return hint_block(hint(action, *map(ShellCommand, status.commands)))


def instruction_part(instruction: str) -> Part:
    """Return the instruction of a manual step. A single line is not wrapped: earlier releases put the command in it."""
    return hint_block(instruction, label="  ") if "\n" in instruction else (f"  {instruction}", "whole")


def status_page(status: RecoveryStatus, *, now: datetime) -> Page:
    """Yield one recovery with all its steps, and what may be done next."""
    yield facts(_status_rows(status, now))
    rows = (
        (
            step.title,
            (_state_label(step.state), STYLE_OF.get(step.state, "")),
            duration(timedelta(seconds=step.seconds)) if step.seconds is not None else None,
        )
        for step in status.steps
    )
    yield ["", table(("STEP", "STATE", "DURATION"), rows, right=("DURATION",), unknown="-")]
    for step in status.steps:
        if step.state == "open" and step.instruction:
            where = f" on {step.node}" if step.node else ""
            yield ["", (f"Waiting for a manual step{where}:", "doubtful"), instruction_part(step.instruction)]
    if status.last_failure is not None and not status.state.is_over:
        yield ["", hint_block(status.last_failure.detail, label="failed: ", style="bad")]
    if status.commands:
        yield ["", _next_commands(status)]
    elif status.ended_at is not None:
        current = hint("To see the current status of the cluster, run:", ShellCommand("etcd-dr recover assess"))
        yield ["", hint_block(current, label="")]


def _status_rows(status: RecoveryStatus, now: datetime) -> Iterator[tuple[str, str]]:
    yield "recovery", status.recovery_id
    yield "method", status.way
    yield "state", _state_label(status.state.value)
    yield "plan", status.plan_digest
    yield "created by", status.made_by
    if status.begun_at is not None:
        yield "started", ago(status.begun_at, now=now)
    if status.ended_at is not None:
        yield (
            "ended",
            f"{ago(status.ended_at, now=now)} ({moment(status.ended_at)})",
        )
    if status.lock is not None:
        held = (
            f"held by {status.lock.by} (state directory {status.lock.place}), acquired "
            f"{ago(status.lock.since, now=now)}"
        )
        yield (
            "lock",
            held if status.lock.recovery_id == status.recovery_id else f"{held}. The lock belongs to another recovery",
        )
    if status.lag:
        yield "journal", f"{count(status.lag, 'entry', 'entries')} not yet copied to the store"


class RunPage:
    """Shows the journal as it is written. `done` are ids of steps that were done before.

    `show` may be called from several threads.
    """

    def __init__(self, screen: Screen, plan: Plan, *, done: Iterable[str] = ()) -> None:
        self._screen = screen
        self._plan = plan
        self._done = set(done)  # one that is carried out again on another machine is still one step
        self._has_shown = False
        self._lock = Lock()

    def show(self, entry: JournalEntry) -> None:
        """Show one entry, where a person should see it."""
        with self._lock:
            if entry.kind in _STEP_WORDS:
                self._show_step(entry)
            elif entry.kind is EntryKind.INTENT and isinstance(self._plan.step(entry.step), _WAITS):
                self._screen.line(f"        {plain(_step_words(self._plan.step(entry.step)))} ...")
            elif entry.kind is EntryKind.ABORTED and not self._has_shown:
                return  # refused before anything was done: the error that follows says so
            elif entry.kind in _RUN_WORDS:
                self._screen.line(_RUN_WORDS[entry.kind].format(id=entry.recovery_id))
            self._has_shown = True

    def _show_step(self, entry: JournalEntry) -> None:
        done = " " * 7
        if entry.kind is EntryKind.DONE:
            self._done.add(entry.step)
            done = f"[{len(self._done):>2}/{len(self._plan.steps)}]"
        took = f" in {duration(timedelta(seconds=entry.seconds))}" if entry.seconds is not None else ""
        detail = f": {problem_summary(entry.detail)}" if entry.kind is EntryKind.FAILED else ""
        words = plain(_step_words(self._plan.step(entry.step)))
        self._screen.line(f"{done} {words}: {_STEP_WORDS[entry.kind]}{took}{plain(detail)}")
