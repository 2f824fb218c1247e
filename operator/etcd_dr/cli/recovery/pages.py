"""Terminal output for cluster assessments, recovery methods and recovery plans.

Recovery methods are numbered from least to most destructive. Callers use the `already_shown` argument to list the
sentences that they have already printed, so that those sentences are not repeated.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import groupby
from urllib.parse import urlsplit

from etcd_dr.cli.hint_completion import HintCompleter
from etcd_dr.cli.output import (
    STATUS_STYLES,
    Cell,
    HintBlock,
    Page,
    PageElement,
    Table,
    hint_block,
    key_value_table,
    table,
)
from etcd_dr.domain.clients.impact import ClientImpact
from etcd_dr.domain.clients.summary import CHANGES_HEADING, summary_sections
from etcd_dr.domain.clock_skew import format_time_ago
from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.nodes.environment import EnvironmentDifference
from etcd_dr.domain.nodes.owners import pause_hints
from etcd_dr.domain.recovery.assessment import (
    Assessment,
    MemberAssessment,
    MemberVerdict,
    QuorumStatus,
    cause_label,
)
from etcd_dr.domain.recovery.candidate import Candidate, RecoveryMethod
from etcd_dr.domain.recovery.checks.blockers import check_environment
from etcd_dr.domain.recovery.data_loss.histories import describe_histories
from etcd_dr.domain.recovery.data_loss.losses import Loss, describe_loss
from etcd_dr.domain.recovery.execution.journal import RecoveryLock
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.steps import ManualStep, NodeFix, PlanStep, ReplaceFiles, RestoreControlPlaneFiles
from etcd_dr.domain.text import (
    escape_unprintable,
    format_count,
    format_duration,
    format_size,
    format_timestamp,
    mask_host,
    singular_or_plural,
)
from etcd_dr.domain.workloads import summary as workload_summary
from etcd_dr.domain.workloads.impact import WorkloadImpact
from etcd_dr.hints import ShellCommand, hint, hint_parts, problem_advice, problem_summary

QUORUM_LABELS = {
    QuorumStatus.HELD: ("the cluster has quorum", "good"),
    QuorumStatus.MAY_RETURN: ("quorum is lost, but it can be regained without a restore", "doubtful"),
    QuorumStatus.LOST_FOR_GOOD: ("quorum is permanently lost", "bad"),
    QuorumStatus.CANNOT_TELL: ("cannot determine whether quorum is permanently lost", "doubtful"),
}
METHOD_LABELS = {
    RecoveryMethod.NOTHING: "do nothing",
    RecoveryMethod.RESERVE: "reattach the volumes of deleted PVCs",
    RecoveryMethod.START: "start the stopped members",
    RecoveryMethod.REPAIR: "repair the members",
    RecoveryMethod.REPLACE: "replace a failed member",
    RecoveryMethod.REBUILD: "rebuild from a surviving member",
    RecoveryMethod.RESTORE: "restore a snapshot",
}
_NAME_PREFIX = re.compile(r"(\S+): (.*)", re.DOTALL)
NO_EXTRA_FLAGS = HintCompleter()


def complete_hints(part: PageElement, complete: Callable[[str], str]) -> PageElement:
    if isinstance(part, HintBlock):
        return replace(part, text=complete(part.text))
    if part is None or isinstance(part, str | int | tuple | Table):
        return part
    return [complete_hints(child, complete) for child in part]


def as_sentence(text: str) -> str:
    return f"{text[:1].upper()}{text[1:].removesuffix('.')}."


def _headline(assessment: Assessment) -> tuple[str, str]:
    """Return the headline text and style for a cluster assessment.

    A data loss warning takes precedence over the quorum status.
    """
    if assessment.data_warning:
        return assessment.data_warning, "bad"
    text, style = QUORUM_LABELS[assessment.quorum]
    if not assessment.has_quorum:
        return text, style
    if assessment.alarms:
        return f"{text}, but it has an active alarm ({', '.join(assessment.alarms)})", "bad"
    names = [
        member.name
        for member in assessment.members
        if member.id is not None and (member.cause or not member.verdict.is_reachable)
    ]
    if names:
        return f"{text}, but {', '.join(names)} {singular_or_plural(len(names), 'needs', 'need')} attention", "doubtful"
    return text, style


def quorum_lines(
    assessment: Assessment, lock: RecoveryLock | None = None, *, paste: HintCompleter | None = None
) -> Page:
    """Yield the assessment headline and the warnings to show before a recovery.

    `lock` is the lock of an unfinished recovery, if any. Pass `paste` to suggest a restore command when data has been
    lost. Omit it if the current command already offers a restore.
    """
    text, style = _headline(assessment)
    regression = assessment.regression
    yield f"{assessment.cluster}: {text}", style
    if regression is not None:
        yield as_sentence(regression.finding), "bad"
        yield hint_block(regression.advice, label="")
        if paste is not None:
            yield hint_block(paste.complete(regression.restore_hint), label="")
    yield from (hint_block(urgent, label="URGENT: ", style="bad") for urgent in assessment.urgent_actions)
    dispute = (
        "" if regression is not None and assessment.data_conflict == regression.reason else assessment.data_conflict
    )
    yield warning_blocks([dispute, describe_histories(assessment)])
    if not assessment.data_warning:
        yield as_sentence(assessment.reason)
    elif not assessment.has_quorum:
        yield f"note: {assessment.reason}"
    if unpaused := pause_hints(assessment.platform.inspection.find_owners(assessment)):
        yield bullet_list("Pause these controllers before you start a recovery:", unpaused, style="doubtful")
    if lock is not None:
        problem = (
            f"recovery {lock.recovery_id} has not finished and blocks any new recovery. It was started by {lock.by} "
            f"{format_time_ago(lock.since, now=assessment.assessed_at)}"
        )
        yield warning_blocks([hint(problem, lock.resume_or_abort_hint)])


def warning_blocks(warnings: Iterable[str], *, style: str = "bad") -> list[HintBlock]:
    return [hint_block(warning, label="warning: ", style=style) for warning in warnings]


def _notes(notes: Iterable[str]) -> list[HintBlock]:
    return [hint_block(note, label="note: ") for note in notes]


def _manual_steps(steps: Iterable[str], *, indent: str = "") -> list[HintBlock]:
    return [hint_block(step, label=f"{indent}manual step: ", style="doubtful") for step in merge_similar(steps)]


def _effects(candidate: Candidate) -> list[HintBlock]:
    return [_list_item(effect) for effect in merge_similar(f"{item.node}: {item.effect}" for item in candidate.effects)]


def _list_item(text: str) -> HintBlock:
    return hint_block(text, label="- ")


def assessment_page(
    assessment: Assessment,
    lock: RecoveryLock | None = None,
    *,
    methods: Sequence[PageElement] = (),
    verbose: bool = False,
    paste: HintCompleter | None = None,
) -> Page:
    yield quorum_lines(assessment, lock, paste=paste)
    if methods:
        yield ["", *methods]
    yield ["", members_page(assessment, verbose=verbose)]


def assessment_sentences(assessment: Assessment) -> frozenset[str]:
    """Return the sentences in the assessment output, so that other sections do not repeat them."""
    evidence = (sentence for member in assessment.members for sentence in member.evidence)
    return frozenset([assessment.reason, assessment.data_conflict, describe_histories(assessment), *evidence])


def without_node_errors(page: PageElement, assessment: Assessment) -> PageElement:
    """Replace the errors of inaccessible nodes in a page that follows the assessment, which has quoted them."""
    errors = {
        failure.message
        for member in assessment.members
        if (failure := member.node_state.failure) and any(failure.message in text for text in member.evidence[-1:])
    }

    def replace_errors(text: str) -> str:
        for error in sorted(errors, key=len, reverse=True):
            text = text.replace(error, "see the error above")
        return text

    return complete_hints(page, replace_errors)


def members_page(assessment: Assessment, *, verbose: bool = True) -> Page:
    listed = [member for member in assessment.members if verbose or not _is_blank_addition(member)]
    yield _member_table(listed or assessment.members, is_missing_data=assessment.regression is not None)
    if verbose:
        for member in assessment.members:
            evidence = [sentence.removeprefix(f"{member.node}: ") for sentence in member.evidence]
            yield bullet_list(f"{member.name or member.node}:", evidence)
    else:
        yield map(_list_item, _member_problems(assessment.members))
    yield diagnostic_steps_list(assessment)
    source, *notes = assessment.notes or ("",)
    if not verbose:
        in_table = {member.unlisted_note for member in assessment.members}
        yield _notes(note for note in notes if note not in in_table)
        return
    details = []
    if assessment.cluster_id is not None:
        details.append(f"{assessment.platform.inspection.cluster_id_label} {format_etcd_id(assessment.cluster_id)}")
    if assessment.etcd_version:
        details.append(f"etcd {assessment.etcd_version}")
    if assessment.highest_observed_revision:  # This is 0 if only the Talos API was queried, which reports no revision.
        details.append(f"highest known revision {assessment.highest_observed_revision}")
    if assessment.last_alive_at is not None:
        details.append(
            f"last known to be available {format_time_ago(assessment.last_alive_at, now=assessment.assessed_at)}"
        )
    yield ["", *([", ".join(details)] if details else []), _notes([source, *notes])]


def diagnostic_steps_list(assessment: Assessment) -> list[PageElement]:
    steps = merge_similar(assessment.diagnostic_steps, placeholder="MEMBER")
    return bullet_list("To find out whether quorum is permanently lost:", [*steps])


def _is_blank_addition(member: MemberAssessment) -> bool:
    return member.is_new_machine and member.verdict is MemberVerdict.WIPED and member.id is None


def _member_problems(members: Iterable[MemberAssessment]) -> Iterator[str]:
    """Yield one problem for each group of members whose problems differ only in the node. Advice is not repeated."""
    groups: dict[str, list[MemberAssessment]] = {}
    for member in members:
        is_blank = member.is_new_machine and member.verdict is MemberVerdict.WIPED
        if member.evidence and not is_blank and (member.cause or not member.verdict.is_reachable):
            masked = mask_host(mask_host(_problem(member), member.node).replace("HOST", "NODE"), _host(member))
            groups.setdefault(masked, []).append(member)
    shown: set[str] = set()
    for masked, affected in groups.items():
        problems = list(dict.fromkeys(map(_problem, affected)))
        summary = problem_summary(problems[0])
        if len(problems) > 1:
            nodes = ",".join(member.node for member in affected)
            hosts = ",".join(map(_host, affected))
            summary = problem_summary(masked).replace("NODE", f"{{{nodes}}}").replace("HOST", f"{{{hosts}}}")
        new_advice = [text for text in map(problem_advice, problems) if text not in shown]
        advice: list[str | ShellCommand] = []
        for part in hint_parts(hint(*new_advice)):
            if isinstance(part, ShellCommand):
                advice.append(part)
            elif part not in shown:
                advice.append(part)
                shown.add(part)
        shown.update(new_advice)
        yield hint(f"{', '.join(member.name or member.node for member in affected)}: {summary}", *advice)


def _problem(member: MemberAssessment) -> str:
    return member.evidence[-1].removeprefix(f"{member.node}: ")


def _host(member: MemberAssessment) -> str:
    return urlsplit(member.endpoint).hostname or ""


def _member_table(members: Iterable[MemberAssessment], *, is_missing_data: bool) -> Table:
    def verdict(member: MemberAssessment) -> Cell:
        if is_missing_data and member.verdict is MemberVerdict.HEALTHY:
            return ", ".join(filter(None, ("running, data missing", cause_label(member.cause)))), "bad"
        return _format_verdict(member), STATUS_STYLES[member.verdict]

    rows = (
        (
            member.name or (format_etcd_id(member.id) if member.id is not None else None),
            member.node or None,
            verdict(member),
            member.revision,
            member.raft_term,
            None if member.database_bytes is None else format_size(member.database_bytes),
        )
        for member in members
    )
    headings = ("MEMBER", "NODE", "STATUS", "REVISION", "TERM", "DATABASE")
    return table(headings, rows, right=headings[3:], unknown="-")


def _format_verdict(member: MemberAssessment) -> str:
    if member.is_new_machine and member.verdict is MemberVerdict.WIPED:
        return "blank machine"
    role = "" if member.is_voter or member.verdict is MemberVerdict.LEARNER else ", learner"
    if member.id is None and not member.is_voter:
        role = ", not a member"  # The node is configured, but it is not in the member list.
    cause = f", {cause_label(member.cause)}" if member.cause else ""
    is_rejected = member.rejects_client and member.verdict in (MemberVerdict.DOWN, MemberVerdict.UNKNOWN)
    return f"{'connection rejected' if is_rejected else member.verdict.label}{role}{cause}"


def candidate_page(
    candidates: Sequence[Candidate],
    *,
    paste: HintCompleter | None = NO_EXTRA_FLAGS,
    already_shown: Collection[str] = (),
    verbose: bool = True,
) -> Page:
    """Yield a numbered list of the available recovery methods, followed by the unavailable methods.

    Each available method is normally shown with the command that runs it. Pass `paste=None` to omit these commands when
    the user will select a method by its number.
    """
    possible = [(number, candidate) for number, candidate in enumerate(candidates, start=1) if candidate.is_possible]
    for number, candidate in possible:
        if candidate is not possible[0][1]:
            yield ""
        yield candidate_block(candidate, number=number, paste=paste, already_shown=already_shown, verbose=verbose)
        already_shown = {*already_shown, *candidate.reasons}
    impossible: dict[str, list[Candidate]] = {}
    for candidate in candidates:
        is_redundant = candidate.method is RecoveryMethod.NOTHING and any(
            sentence and sentence in candidate.obstacle for sentence in already_shown
        )
        if not candidate.is_possible and not is_redundant:
            impossible.setdefault(candidate.obstacle, []).append(candidate)
    if impossible:
        yield [*([""] if possible else []), "Methods that cannot be used:"]
    shown_steps: set[str] = set()
    for obstacle, group in impossible.items():
        reason = problem_summary(obstacle) if obstacle in already_shown else obstacle
        yield _list_item(f"{_method_names(group)}: {reason}")
        manual_steps = [step for candidate in group for step in candidate.manual_steps if step not in shown_steps]
        yield _manual_steps(dict.fromkeys(manual_steps), indent="  ")
        shown_steps.update(manual_steps)


def _method_names(candidates: Sequence[Candidate]) -> str:
    names = []
    for method in dict.fromkeys(candidate.method for candidate in candidates):
        targets = ", ".join(
            _target_label(candidate) for candidate in candidates if candidate.method is method and candidate.target
        )
        names.append(f"{METHOD_LABELS[method]} ({targets})" if targets else METHOD_LABELS[method])
    return ", ".join(names)


def _target_label(candidate: Candidate) -> str:
    if candidate.method is RecoveryMethod.REPAIR and candidate.target in tuple(Cause):
        return cause_label(Cause(candidate.target))
    return candidate.target.replace(",", ", ")


def candidate_block(
    candidate: Candidate,
    *,
    number: int | None = None,
    paste: HintCompleter | None = NO_EXTRA_FLAGS,
    already_shown: Collection[str] = (),
    verbose: bool = True,
) -> list[HintBlock]:
    mark = "  (recommended)" if candidate.is_recommended and number is not None else ""
    reasons = [problem_summary(reason) if reason in already_shown else reason for reason in candidate.because]
    blocks = [
        loss_block(candidate.loss),
        *warning_blocks(candidate.warnings),
        *(hint_block(reason, label="requires confirmation: ", style="doubtful") for reason in reasons),
    ]
    if candidate.command and number is not None and paste is not None:
        command = ShellCommand(paste.complete_command(candidate.command))
        blocks.append(hint_block(hint("To plan this recovery, run:", command), label=""))
    if paste is not None:  # Otherwise, the plan follows and has these steps.
        blocks += _manual_steps(candidate.manual_steps)
    blocks += _notes(reason for reason in candidate.reasons if reason not in (*already_shown, *candidate.warnings))
    if verbose:
        if candidate.summary != method_title(candidate):
            blocks.append(hint_block(candidate.summary, label="summary: "))
        blocks += _effects(candidate)
        if candidate.expected_seconds:  # doing nothing takes no time, and was not measured
            estimate = f"about {format_duration(candidate.expected_seconds)} for etcd only, based on typical rates"
            blocks.append(hint_block(estimate, label="estimated time: "))
    label = "  " if number is None else f"{number}  "
    title = hint_block(f"{method_title(candidate)}{mark}", label=label, style="strong")
    return [title, *(replace(block, label=" " * len(label) + block.label) for block in blocks)]


def merge_similar(sentences: Iterable[str], *, placeholder: str = "") -> Iterator[str]:
    """Yield the sentences, merging any that differ only in their `NAME: ` prefix.

    For example, "a: is down" and "b: is down" become "a, b: is down". If the name also appears later in a merged
    sentence, it is replaced with `placeholder`, if given.
    """
    groups: dict[str, list[tuple[str, str]]] = {}
    for sentence in dict.fromkeys(sentences):
        match = _NAME_PREFIX.fullmatch(sentence)
        if match is None:
            groups[sentence] = [("", sentence)]
            continue
        name, text = match.groups()
        shared = text.replace(f" {name}", f" {placeholder}") if placeholder else text
        groups.setdefault(f": {shared}", []).append((name, sentence))
    for shared, group in groups.items():
        yield ", ".join(name for name, _ in group) + shared if len(group) > 1 else group[0][1]


def method_title(candidate: Candidate) -> str:
    if candidate.restore_point is not None:
        return f"restore the cluster to {format_timestamp(candidate.restore_point.at)}"
    if candidate.method in (RecoveryMethod.REBUILD, RecoveryMethod.RESTORE) and candidate.target:
        return f"{METHOD_LABELS[candidate.method]} ({candidate.target})"
    return candidate.summary


def loss_block(loss: Loss) -> HintBlock:
    if any((loss.seconds, loss.revisions, loss.keys)):
        style = "bad"
    else:
        style = "doubtful" if loss.revisions is None else "good"
    return hint_block(describe_loss(loss), label="data loss: ", style=style)


def plan_summary_lines(plan: Plan) -> list[PageElement]:
    title = method_title(plan.chosen)
    if plan.undo is not None:
        title = f"undo recovery {plan.undo.recovery_id}: {title}"
    return [(title, "strong"), loss_block(plan.chosen.loss)]


def plan_page(
    plan: Plan, *, already_shown: Collection[str] = (), verbose: bool = False, is_preview: bool = True
) -> Page:
    """Yield the details of a plan.

    Pass `is_preview=False` if the same command runs the plan. It then shows each manual step when that step is due.
    """
    chosen = plan.chosen
    yield warning_blocks(warning for warning in chosen.warnings if warning not in already_shown)
    yield _effects(chosen)
    yield [hint_block(step.title, label="fix: ", style="doubtful") for step in plan.steps if isinstance(step, NodeFix)]
    yield _manual_steps(chosen.manual_steps) if is_preview else _announce_manual_steps(plan)
    yield _notes(reason for reason in chosen.reasons if reason not in (*already_shown, *chosen.warnings))
    rows = [("recovery", plan.recovery_id), ("digest", str(plan.digest)), *_source_rows(plan)] if verbose else []
    rows += [
        ("unsigned snapshot", f"{snapshot_id} (accepted with --trust-unsigned)")
        for snapshot_id in plan.trusted_unsigned
    ]
    if rows:
        yield key_value_table(rows)
    yield _notes(_discarded_writes_notes(plan, is_preview=is_preview))
    differences = [difference for difference in plan.surroundings if difference.summary not in already_shown]
    yield _notes(difference.summary for difference in differences if _is_note(difference))
    yield consequences_page(plan, verbose=verbose)
    hints = [_difference_hint(d, plan, is_preview=is_preview) for d in differences if not _is_note(d)]
    yield bullet_list("Environment differences since the snapshot:", hints)
    yield restored_files_list(plan.steps)
    if verbose:
        yield ["", _step_rows(plan.steps)]
    if is_preview:
        yield bullet_list("Manual steps after the recovery:", plan.afterwards)


def restored_files_list(steps: Iterable[PlanStep]) -> list[PageElement]:
    """List every path that the steps take from the store, because they write those files as root."""
    lines = []
    for step in steps:
        if isinstance(step, RestoreControlPlaneFiles | ReplaceFiles):
            paths = step.paths if isinstance(step, RestoreControlPlaneFiles) else step.files
            lines.append(escape_unprintable(f"{step.node}: {', '.join(paths)}"))
    return bullet_list("Files that are written to the nodes from the backup:", lines)


def consequences_page(plan: Plan, *, verbose: bool) -> list[PageElement]:
    clients = clients_page(plan.clients, verbose=verbose)
    if plan.workloads is not None:
        return [*workloads_page(plan.workloads, verbose=verbose), *clients]
    if clients:
        return [*clients, *_notes(plan.unlisted_changes)]
    return bullet_list(f"{CHANGES_HEADING}:", plan.unlisted_changes)


def clients_page(impact: ClientImpact | None, *, verbose: bool) -> list[PageElement]:
    page: list[PageElement] = []
    for section in summary_sections(impact or ClientImpact(), is_complete=verbose):
        page += bullet_list(f"{section.heading}:", section.lines, style="bad" if section.is_dangerous else "strong")
    return page


def workloads_page(impact: WorkloadImpact, *, verbose: bool) -> list[PageElement]:
    lines = workload_summary.summary_lines(impact, is_complete=verbose)
    return bullet_list(f"{workload_summary.heading(impact)}:", lines, style="bad" if impact.destroyed else "strong")


def _announce_manual_steps(plan: Plan) -> list[HintBlock]:
    """Return the number of manual steps at which the recovery pauses, and the text of all other manual steps."""
    pauses = [step for step in plan.steps if isinstance(step, ManualStep)]
    instructions = {text for step in pauses for text in (step.instruction, f"{step.node}: {step.instruction}")}
    blocks = _manual_steps(step for step in plan.chosen.manual_steps if step not in instructions)
    if pauses:
        blocks += _notes([f"the recovery pauses for {format_count(len(pauses), 'manual step')} and shows what to do"])
    return blocks


def _is_note(difference: EnvironmentDifference) -> bool:
    return not (difference.hinders or difference.before or difference.after)


def _difference_hint(difference: EnvironmentDifference, plan: Plan, *, is_preview: bool) -> str:
    """Omit the advice that the same command prints later, in the error of a failed check or in its result."""
    if not is_preview and any(check.severity is Severity.CRITICAL for check in check_environment(plan, [difference])):
        return difference.summary
    is_postponed = not is_preview and difference.hinders and difference.before
    return hint(
        difference.summary,
        f"Before the recovery: {difference.before}" if difference.before else "",
        f"After the recovery: {difference.after}" if difference.after and not is_postponed else "",
    )


def _discarded_writes_notes(plan: Plan, *, is_preview: bool) -> Iterator[str]:
    """If the plan rolls back a cluster that has quorum, explain where the discarded writes remain."""
    if plan.method not in (RecoveryMethod.RESTORE, RecoveryMethod.REBUILD) or plan.facts.standing != QuorumStatus.HELD:
        return
    later_writes = "writes until etcd stops are discarded too"
    if plan.safety_snapshot_step is None:
        yield later_writes
        yield "this plan takes no safety snapshot. The discarded writes remain only in the old data directories"
        return
    opt_out = "`recover run --no-store-writes`" if is_preview else "--no-store-writes"
    yield f"{later_writes}. A safety snapshot is stored first, unless you use {opt_out}"
    if is_preview:
        yield hint(
            "the final report shows the snapshot's ID. To download the snapshot, run:",
            ShellCommand("etcd-dr snapshot download ID --to discarded.db"),
        )


def _source_rows(plan: Plan) -> Iterator[tuple[str, str]]:
    if plan.source is not None:
        log_suffix = " and the change log" if plan.chosen.restore_point is not None else ""
        revision = f"{log_suffix}, revision {plan.source.revision}" if plan.source.revision is not None else log_suffix
        signed = f", signed by {plan.source.signed_by}" if plan.source.signed_by else ""
        yield (
            "data source",
            f"{'member' if plan.source.kind == 'survivor' else 'snapshot'} {plan.source.name}{revision}{signed}",
        )
    if plan.expected is not None:
        yield "new cluster ID", plan.expected.cluster_id
        yield "new member IDs", ", ".join(f"{member.name} {member.id}" for member in plan.expected.members)


def _step_rows(steps: Sequence[PlanStep]) -> Iterator[HintBlock]:
    """Yield a numbered list of steps. Steps in the same phase run concurrently and share a number."""
    phases = [[*phase_steps] for _, phase_steps in groupby(steps, key=lambda step: step.phase)]
    width = len(str(len(phases)))
    for number, phase_steps in enumerate(phases, start=1):
        for index, step in enumerate(phase_steps):
            yield hint_block(step_label(step), label=f"{'' if index else number:>{width}}  ")
            for name, text in (("why", step.why), ("check", step.check), ("undo", step.undo)):
                yield hint_block(text, label=f"{'':{width}}    {name}: ", style="weak")


def step_label(step: PlanStep) -> str:
    return f"{step.title} ({step.node})" if step.node and step.node not in step.title else step.title


def bullet_list(heading: str, hints: Sequence[str], *, style: str = "") -> list[PageElement]:
    return ["", (heading, style), *map(_list_item, hints)] if hints else []
