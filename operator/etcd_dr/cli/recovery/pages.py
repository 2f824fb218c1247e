"""Assessments, plans and recoveries: as pages for people, and as documents for programs.

- The answer stands first: how the quorum stands, and what to do about it, with its loss and its command.
- The ways to recover are numbered as they are chosen, least destructive first. What is not possible has one line.
- Each fact stands once. What a page rests on is told `in_full`: each member's evidence, and how the ways compare.
- The keys of documents are fixed (docs/reference/json-output.md).
- Of a running recovery there is one line for each step when it ends, in the order in which they end; what is waited for
  is named before, because it may take minutes. Lines are only ever added, so that a dumb terminal shows what happened.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from datetime import datetime, timedelta
from itertools import groupby
from threading import Lock
from urllib.parse import urlsplit

from etcd_dr.cli.output import STYLE_OF, Cell, Page, Part, Screen, Table, facts, table
from etcd_dr.cli.snapshots.verify import difference_lines
from etcd_dr.domain.cluster import id_text
from etcd_dr.domain.documents import chosen_document
from etcd_dr.domain.nodes.owners import to_pause
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict, Present, QuorumStatus
from etcd_dr.domain.recovery.candidate import Candidate, Way
from etcd_dr.domain.recovery.estimates import duration_text
from etcd_dr.domain.recovery.histories import histories, history_text
from etcd_dr.domain.recovery.journal import EntryKind, Facts, JournalEntry, RecoveryLock, RecoveryState
from etcd_dr.domain.recovery.losses import Loss
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.report import RecoveryReport, found_loss
from etcd_dr.domain.recovery.status import RecoveryStatus
from etcd_dr.domain.recovery.steps import AwaitJoined, MembersWait, Step, TalosAwaitReady
from etcd_dr.domain.text import ago, count, duration, moment, plain, size, without_host
from etcd_dr.paste import Paste
from etcd_dr.workflows.recovery.run import RecoveryOutcome

STANDING_WORDS = {
    QuorumStatus.HELD: ("quorum is held", "good"),
    QuorumStatus.MAY_RETURN: ("quorum is lost, and may return: nothing needs to be restored", "doubtful"),
    QuorumStatus.LOST_FOR_GOOD: ("quorum is lost for good", "bad"),
    QuorumStatus.CANNOT_TELL: ("whether quorum is lost for good cannot be told from here", "doubtful"),
}
WAY_WORDS = {
    Way.NOTHING: "do nothing",
    Way.RESERVE: "reserve the volumes of deleted claims",
    Way.START: "start what is down",
    Way.REPAIR: "remove the cause",
    Way.REPLACE: "replace the failed member",
    Way.REBUILD: "rebuild from a survivor's data",
    Way.RESTORE: "restore a snapshot",
}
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
    EntryKind.BEGUN: "recovery {id} begins",
    EntryKind.RESUMED: "recovery {id} is resumed",
    EntryKind.ABORTING: "recovery {id} is being aborted",
    EntryKind.FINISHED: "recovery {id} is finished",
    EntryKind.ABORTED: "recovery {id} is aborted",
}


def standing_lines(assessment: Assessment, lock: RecoveryLock | None = None, *, paste: Paste | None = None) -> Page:
    """Yield how the quorum stands, and what must be known before anything is done. `lock` is of a recovery that has not ended.

    `paste` completes the command that restores missing data. Omit it if the running command offers that restore.
    """
    words, style = STANDING_WORDS[assessment.quorum]
    setback = assessment.setback
    if setback is not None and assessment.is_held:
        words, style = "the cluster is missing data, although it has quorum", "bad"
    elif setback is not None:
        words = "quorum is lost, and would return with less than there was"
    yield f"{assessment.cluster}: {words}", style
    if setback is not None:
        yield setback.finding, "bad"
        yield setback.advice
        if setback.command and paste is not None:
            yield ["To restore the data from the store, run:", f"  {paste.completed(setback.command)}"]
    yield assessment.reason
    yield from ((line, "bad") for told in assessment.urgent for line in told.splitlines())
    dispute = "" if setback is not None and assessment.dispute == setback.reason else assessment.dispute
    yield from ((told, "bad") for told in (dispute, history_text(assessment)) if told)
    if unpaused := to_pause(assessment.owners):
        yield ["", ("No recovery begins until this is paused:", "doubtful")]
        yield from ((line, "whole") for told in unpaused for line in told.splitlines())
    if lock is not None:
        which, began = lock.recovery_id, ago(lock.since, now=assessment.assessed_at)
        told = (
            f"{lock.by} began a recovery of it {began} that has not ended, and another one is refused until it has: "
            f"etcd-dr recover status {which}; then etcd-dr recover resume {which}, or etcd-dr recover abort {which}"
        )
        yield told, "bad"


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
            yield ["", f"{member.name or member.node}:", *(f"  {sentence}" for sentence in member.evidence)]
    else:
        yield from _member_problems(assessment.members)
    yield _listed("what would tell:", [*merged(assessment.would_tell, named="MEMBER")])
    source, *notes = assessment.notes or ("",)
    if not in_full:
        yield from notes
        return
    known = []
    if assessment.cluster_id is not None:
        known.append(f"{assessment.identity_label} {id_text(assessment.cluster_id)}")
    if assessment.etcd_version:
        known.append(f"etcd {assessment.etcd_version}")
    if assessment.highest_revision_seen:  # 0 where only Talos was asked, which tells none
        known.append(f"highest revision ever seen {assessment.highest_revision_seen}")
    if assessment.last_alive_at is not None:
        known.append(f"last known to serve {ago(assessment.last_alive_at, now=assessment.assessed_at)}")
    yield ["", *([", ".join(known)] if known else []), source, *notes]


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
            return ", ".join(filter(None, ("running, data missing", member.cause))), "bad"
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
    headings = ("MEMBER", "NODE", "VERDICT", "REVISION", "TERM", "DATABASE")
    return table(headings, rows, right=headings[3:], unknown="-")


def _verdict(member: MemberAssessment) -> str:
    role = "" if member.is_voter or member.verdict is MemberVerdict.LEARNER else ", learner"
    if member.id is None and not member.is_voter:
        role = ", no member"  # a configured node that the member list does not know
    cause = f", {member.cause}" if member.cause else ""
    is_refused = member.refuses_us and member.verdict in (MemberVerdict.DOWN, MemberVerdict.UNKNOWN)
    return f"{'refuses us' if is_refused else member.verdict.value}{role}{cause}"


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
        yield [*([""] if possible else []), "not possible:"]
    told: set[str] = set()
    for obstacle, alike in impossible.items():
        yield f"  {_method_names(alike)}: {obstacle}"
        hands = [need for each in alike for need in each.manual_steps if need not in told]
        yield from ((f"    by hand: {need}", "doubtful") for need in merged(dict.fromkeys(hands)))
        told.update(hands)


def _method_names(candidates: Sequence[Candidate]) -> str:
    """Return each kind of method once, with its targets."""
    names = []
    for way in dict.fromkeys(candidate.way for candidate in candidates):
        targets = ", ".join(each.target for each in candidates if each.way is way and each.target)
        names.append(f"{WAY_WORDS[way]} ({targets})" if targets else WAY_WORDS[way])
    return "; ".join(names)


def candidate_block(
    candidate: Candidate,
    *,
    number: int | None = None,
    paste: Paste | None = _AS_IT_IS,
    known: Collection[str] = (),
    in_full: bool = True,
) -> Table:
    """Return one candidate that is possible: what is done, what it loses, and the command that makes its plan."""
    mark = "   <- recommended" if candidate.is_recommended and number is not None else ""
    lines: list[Cell] = [(f"{way_title(candidate)}{mark}", "strong")]
    lines.append((f"loses: {loss_words(candidate.loss)}", loss_style(candidate.loss)))
    lines += [(f"warning: {warning}", "bad") for warning in candidate.warnings]
    lines += [(f"only with your confirmation: {reason}", "doubtful") for reason in candidate.because]
    if candidate.command and number is not None and paste is not None:
        lines.append(paste.completed(candidate.command))
    lines += [(f"by hand: {told}", "doubtful") for told in merged(candidate.manual_steps)]
    lines += [f"note: {reason}" for reason in candidate.reasons if reason not in (*known, *candidate.warnings)]
    if in_full:
        if candidate.summary != way_title(candidate):
            lines.append(candidate.summary)
        lines += merged(f"{each.node}: {each.effect}" for each in candidate.effects)
        if candidate.expected_seconds:  # doing nothing takes no time, and was not measured
            lines.append(f"takes: about {duration_text(candidate.expected_seconds)}, from measured rates")
    return facts(zip([number, *[None] * len(lines)], lines, strict=False))


def merged(sentences: Iterable[str], *, named: str = "") -> Iterator[str]:
    """Yield sentences that begin with a name and a colon, what is the same of several once.

    `named` is what stands for the name in the rest of a sentence where that is told of several.
    """
    alike: dict[str, list[str]] = {}
    for sentence in sentences:
        name, colon, text = sentence.partition(": ")
        alike.setdefault(f"{colon}{text.replace(f' {name}', f' {named}') if named else text}", []).append(sentence)
    for text, found in alike.items():
        names = ", ".join(sentence.partition(": ")[0] for sentence in found)
        yield f"{names}{text}" if len(found) > 1 else found[0]


def loss_words(loss: Loss) -> str:
    """Return the loss in one line: what is known of it in numbers and is not in the sentence, and the sentence."""
    numbers = [duration_text(loss.seconds)] if loss.seconds else []
    numbers += [count(loss.revisions, "revision")] if loss.revisions else []
    numbers += [count(loss.keys, "key")] if loss.keys else []
    missing = [number for number in numbers if number not in loss.text]
    return plain(": ".join(filter(None, (", ".join(missing), loss.text))))


def way_title(candidate: Candidate) -> str:
    """Return what a way does, with whom or what."""
    if candidate.moment is not None:
        return f"restore the cluster as it was at {moment(candidate.moment.at)}"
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
        "candidates": [
            each.model_dump(mode="json") | chosen_document(each, "needs because command") for each in candidates
        ],
    }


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
    last, failure = status.last_entry, status.last_failure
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
    return [(way_title(plan.chosen), "strong"), (f"loses: {loss_words(loss)}", loss_style(loss))]


def plan_page(plan: Plan, *, known: Collection[str] = (), in_full: bool = False) -> Page:
    """Yield what the plan does, and what is left to a person; `in_full` with every step, its reason, its check and its undo.

    `known` are sentences that stand elsewhere on the page.
    """
    chosen, given_up = plan.chosen, plan.chosen.given_up
    yield from ((f"warning: {warning}", "bad") for warning in chosen.warnings)
    yield from merged(f"{each.node}: {each.effect}" for each in chosen.effects)
    yield from ((f"by hand: {told}", "doubtful") for told in merged(chosen.manual_steps))
    yield from (f"note: {reason}" for reason in chosen.reasons if reason not in (*known, *chosen.warnings))
    rows = [("recovery", plan.recovery_id), ("digest", str(plan.digest)), *_source_rows(plan)] if in_full else []
    rows += [("trusted by you", f"{each}, for which no trusted signer vouches") for each in plan.trusted_unsigned]
    if rows:
        yield facts(rows)
    yield _listed("what came later and is given up:", [*given_up.lines] if given_up is not None else [])
    yield _listed("discarded writes:", _discarded_writes_lines(plan))
    yield _listed("what has changed since the snapshot:", [*difference_lines(plan.surroundings)])
    if in_full:
        yield ["", facts(_step_rows(plan.steps))]
    yield _listed("afterwards, by hand:", plan.afterwards)


def _discarded_writes_lines(plan: Plan) -> list[str]:
    """Return where the plan keeps the writes that it discards from a cluster that has quorum."""
    if plan.way not in (Way.RESTORE, Way.REBUILD) or plan.facts.standing != QuorumStatus.HELD:
        return []
    lines = ["The cluster keeps accepting writes until etcd is stopped. Those writes are discarded too."]
    if plan.safety_snapshot_step is None:
        return [*lines, "This plan takes no safety snapshot. The discarded writes remain only in the old data."]
    return [
        *lines,
        "A safety snapshot of the current data is stored first, unless you use --without-store.",
        "The final report shows its ID. To download it, run: etcd-dr snapshot fetch ID --to discarded.db",
    ]


def _source_rows(plan: Plan) -> Iterator[tuple[str, str]]:
    if plan.source is not None:
        behind = " and the log of changes" if plan.chosen.moment is not None else ""
        revision = f"{behind}, revision {plan.source.revision}" if plan.source.revision is not None else behind
        signed = f", signed by {plan.source.signed_by}" if plan.source.signed_by else ""
        yield "data from", f"{plan.source.kind} {plan.source.name}{revision}{signed}"
    if plan.expected is not None:
        yield "new cluster id", plan.expected.cluster_id
        yield "new member ids", ", ".join(f"{member.name} {member.id}" for member in plan.expected.members)


def _step_rows(steps: Sequence[Step]) -> Iterator[tuple[Cell, Cell]]:
    """Yield the steps in order; those of one phase run at the same time and share its number."""
    phases = [[*together] for _, together in groupby(steps, key=lambda step: step.phase)]
    for number, together in enumerate(phases, start=1):
        for place, step in enumerate(together):
            yield "" if place else f"{number:>{len(str(len(phases)))}}", _step_words(step)
            for name, text in (("why", step.why), ("check", step.check), ("undo", step.undo)):
                if text:
                    yield "", (f"  {name}: {text}", "weak")


def _step_words(step: Step) -> str:
    """Return a step in one line, with its node."""
    return f"{step.title} ({step.node})" if step.node and step.node not in step.title else step.title


def _listed(heading: str, lines: Sequence[str]) -> list[Part]:
    return ["", heading, *(f"  {line}" for line in lines)] if lines else []


def outcome_page(outcome: RecoveryOutcome, *, report_path: str, paste: Paste = _AS_IT_IS) -> Page:
    """Yield the end of a recovery: what was measured and lost, and what is left to do. Its report is at `report_path`."""
    plan, report, is_finished = outcome.plan, outcome.report, outcome.state is RecoveryState.FINISHED
    if not is_finished:
        yield f"recovery {plan.recovery_id} is aborted: the old state is back in its place", "doubtful"
    elif plan.way is Way.RESERVE and not report.verification:
        yield f"{plan.cluster} has its volumes back, and does not serve yet", "doubtful"
    elif report.still_out:
        yield f"{plan.cluster} serves and is verified; not back yet: {', '.join(report.still_out)}", "doubtful"
    else:
        yield f"{plan.cluster} is recovered and verified", "good"
    yield facts(_outcome_rows(outcome, report_path=report_path, paste=paste))
    yield _listed("left to do by hand:", [*map(paste.completed, report.afterwards)] if is_finished else ())
    yield from ((f"warning: {paste.completed(warning)}", "doubtful") for warning in outcome.warnings)


def _outcome_rows(outcome: RecoveryOutcome, *, report_path: str, paste: Paste) -> Iterator[tuple[str, str]]:
    report, found = outcome.report, outcome.report.verification
    yield "recovery", outcome.plan.recovery_id
    if report.recovery_seconds is not None:
        yield "recovery time", _recovery_time(report)
    if outcome.state is RecoveryState.FINISHED:
        yield "loss, as planned", loss_words(report.planned_loss)
        if outcome.plan.way in (Way.RESTORE, Way.REBUILD):
            yield "loss, as found", found_loss(report) or "the exact number of revisions is unknown"
        if safety := report.safety_snapshot:
            yield (
                "safety snapshot",
                f"{safety['snapshot_id']}, with the discarded writes up to revision {safety.get('revision')}",
            )
        if found.get("hash") is not None:
            members = "1 member" if found.get("members") == 1 else f"{found.get('members')} members"
            told = f"{found['hash']} on {members} at revision {found.get('revision')}"
            yield "HashKV", f"{told}{', as predicted' if found.get('is_as_predicted') else ''}"
        if found.get("written_at_revision") is not None:
            yield "write and read", f"through the quorum, at revision {found['written_at_revision']}"
        yield from (("Kubernetes", told) for told in _kubernetes_words(report.kubernetes))
    for number, (node, path) in enumerate(sorted(report.set_aside.items())):
        yield "" if number else "old data", f"{node}: {path}"
    yield "report", report_path
    yield "every step", paste.completed(f"etcd-dr recover status {outcome.plan.recovery_id}")


def past_page(outcome: RecoveryOutcome, present: Present | None, *, now: datetime) -> Page:
    """Yield a recovery that was over before this command, as history, and below it what is seen now."""
    plan, ended_at = outcome.plan, outcome.report.ended_at
    when = f" {ago(ended_at, now=now)} ({moment(ended_at)})" if ended_at is not None else ""
    yield f"nothing to do: recovery {plan.recovery_id} of {plan.cluster} was {outcome.state.value}{when}", "weak"
    yield from present_lines(plan.cluster, present)
    yield f"every step of it: etcd-dr recover status {plan.recovery_id}"
    yield from ((f"warning: {warning}", "doubtful") for warning in outcome.warnings)


def present_lines(cluster: str, present: Present | None) -> Page:
    """Yield how the cluster stands now, and the command that goes on from here."""
    if present is None:
        yield f"{cluster} now: not looked at, because the configuration names neither members nor nodes"
        return
    words, style = STANDING_WORDS[present.quorum]
    yield f"{cluster} now: {words}", style if present.is_well else "bad"
    yield present.reason
    if present.next_step:
        yield f"next: {present.next_step}"


def _kubernetes_words(found: Facts) -> Iterator[str]:
    """Yield what a person has to know of the last look at Kubernetes."""
    if found.get("pod_ran_on"):
        yield f"a new pod ran on {found['pod_ran_on']}"
    if found.get("pod_refused"):
        yield f"a new pod was not tried, because the cluster admits none like it: {found['pod_refused']}"
    if found.get("not_asked"):
        yield f"was not asked: {found['not_asked']}. See for yourself: kubectl get nodes"
    if found.get("silent_nodes"):
        yield f"not heard of yet: {found['silent_nodes']}"


def _recovery_time(report: RecoveryReport) -> str:
    until_etcd = duration(timedelta(seconds=report.recovery_seconds or 0))
    if report.kubernetes_seconds is None:
        return until_etcd
    until_kubernetes = duration(timedelta(seconds=report.kubernetes_seconds))
    return f"{until_etcd} until etcd was verified, {until_kubernetes} until a new pod ran"


def status_table(statuses: Sequence[RecoveryStatus], *, now: datetime) -> Page:
    """Yield one row for each recovery, and the commands that may follow for those that have not ended."""
    rows = (
        (
            status.recovery_id,
            status.way,
            (status.state.value, STYLE_OF[status.state]),
            f"{status.done_count}/{len(status.steps)}",
            ago(status.begun_at, now=now) if status.begun_at else None,
            ago(status.ended_at, now=now) if status.ended_at else None,
            status.made_by,
        )
        for status in statuses
    )
    headings = ("RECOVERY", "WAY", "STATE", "STEPS", "BEGUN", "ENDED", "BY")
    yield table(headings, rows, right=("STEPS",), unknown="-")
    yield from (f"next: {command}" for status in statuses for command in status.commands)


def status_page(status: RecoveryStatus, *, now: datetime) -> Page:
    """Yield one recovery with all its steps, and what may be done next."""
    yield facts(_status_rows(status, now))
    rows = (
        (
            step.title,
            (step.state, STYLE_OF.get(step.state, "")),
            duration(timedelta(seconds=step.seconds)) if step.seconds is not None else None,
        )
        for step in status.steps
    )
    yield ["", table(("STEP", "STATE", "TOOK"), rows, right=("TOOK",), unknown="-")]
    for step in status.steps:
        if step.state == "open" and step.title.startswith("by hand"):
            where = f" on {step.node}" if step.node else ""
            yield ["", (f"waits for you{where}: {step.detail}", "doubtful")]
    if status.last_failure is not None and not status.state.is_over:
        yield ["", (f"failed: {status.last_failure.detail}", "bad")]
    if status.commands:
        yield ["", *(f"next: {command}" for command in status.commands)]


def _status_rows(status: RecoveryStatus, now: datetime) -> Iterator[tuple[str, str]]:
    yield "recovery", status.recovery_id
    yield "way", status.way
    yield "state", status.state.value
    yield "plan", status.plan_digest
    yield "made by", status.made_by
    if status.begun_at is not None:
        yield "begun", ago(status.begun_at, now=now)
    if status.ended_at is not None:
        yield (
            "ended",
            f"{ago(status.ended_at, now=now)} ({moment(status.ended_at)}); what is there now: etcd-dr recover assess",
        )
    if status.lock is not None:
        held = f"{status.lock.by} from {status.lock.place}, taken {ago(status.lock.since, now=now)}"
        yield "lock", held if status.lock.recovery_id == status.recovery_id else f"another recovery: {held}"
    if status.lag:
        yield "mirror", f"the store lacks the last {status.lag} entries"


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
        detail = f": {entry.detail}" if entry.kind is EntryKind.FAILED else ""
        words = plain(_step_words(self._plan.step(entry.step)))
        self._screen.line(f"{done} {words}: {_STEP_WORDS[entry.kind]}{took}{plain(detail)}")
