"""Terminal output for the progress, status and outcome of a recovery."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime

from etcd_dr.adapters.local_copies import LocalCopy
from etcd_dr.cli.hint_completion import HintCompleter
from etcd_dr.cli.output import (
    STATUS_STYLES,
    Cell,
    HintBlock,
    Page,
    PageElement,
    hint_block,
    hint_cell,
    key_value_table,
    table,
)
from etcd_dr.cli.recovery.next_steps import next_steps_list
from etcd_dr.cli.recovery.pages import (
    NO_EXTRA_FLAGS,
    QUORUM_LABELS,
    as_sentence,
    bullet_list,
    restored_files_list,
    step_label,
    warning_blocks,
)
from etcd_dr.domain.clock_skew import format_time_ago
from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.checks.version_advice import VERSION_DIFFERS
from etcd_dr.domain.recovery.data_loss.losses import describe_loss
from etcd_dr.domain.recovery.execution.journal import RecoveryState, StepFacts, names_in
from etcd_dr.domain.recovery.execution.position import RecoveryPosition
from etcd_dr.domain.recovery.execution.status import RecoveryStatus
from etcd_dr.domain.recovery.inspection.current_state import CurrentClusterState
from etcd_dr.domain.recovery.reporting.report import RecoveryReport, format_actual_loss
from etcd_dr.domain.retention.policy import SAFETY_SNAPSHOT_PROTECTION
from etcd_dr.domain.text import (
    format_count,
    format_duration,
    format_size,
    format_timestamp,
    singular_or_plural,
)
from etcd_dr.domain.workloads.availability import WorkloadAvailability
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.recovery.execution.run import RecoveryOutcome

_STATE_LABELS = {"under-way": "in progress", "open": "started", "to-do": "pending"}


def outcome_page(
    outcome: RecoveryOutcome,
    *,
    report_path: str,
    copies: Sequence[LocalCopy] = (),
    paste: HintCompleter = NO_EXTRA_FLAGS,
    is_loss_shown: bool = False,
    verbose: bool = False,
) -> Page:
    """Yield the result of a recovery and the next steps. Set `is_loss_shown` if the command has printed the plan."""
    report = outcome.report
    is_finished = outcome.state is RecoveryState.FINISHED
    yield _outcome_headline(outcome)
    rows: list[tuple[str, Cell]] = []
    if is_finished:
        rows += _state_rows(outcome)
        rows += _result_rows(outcome, is_loss_shown=is_loss_shown)
    if verbose:
        rows += _detail_rows(report)
    yield key_value_table([*rows, ("report", (report_path, "whole"))])
    yield warning_blocks(map(paste.complete, outcome.warnings), style="doubtful")
    yield local_copies_page(copies, paste=paste, verbose=verbose)
    if is_finished:
        first_tasks = get_platform(outcome.plan.platform).reporting.urgent_tasks(report.kubernetes)
        if first_tasks:
            yield bullet_list("To finish the recovery:", [*map(paste.complete, first_tasks)])
        other_tasks = [paste.complete(task) for task in report.afterwards if task not in first_tasks]
        yield next_steps_list(other_tasks, verbose=verbose)


def remaining_changes_page(position: RecoveryPosition) -> list[PageElement]:
    """Return what a resume would stop or replace, and the loss to which the user agreed."""
    plan = position.plan
    loss = f"as planned at {format_timestamp(plan.made_at)}: {describe_loss(plan.chosen.loss)}"
    if plan.method is RecoveryMethod.RESTORE and plan.facts.has_quorum:
        loss = f"all writes since the plan was created, in addition to the loss {loss}"
    summary = [("recovery", plan.recovery_id), ("plan", plan.chosen.summary), ("data loss", loss)]
    steps = [step for step in plan.steps if step in (*position.stops_to_repeat, *position.disruptive_steps)]
    changes = bullet_list("Resuming runs these steps:", [step_label(step) for step in steps])
    return [
        key_value_table([(label, hint_cell(text)) for label, text in summary]),
        *changes,
        *restored_files_list(position.pending),
    ]


def _outcome_headline(outcome: RecoveryOutcome) -> tuple[str, str]:
    plan = outcome.plan
    report = outcome.report
    if outcome.state is not RecoveryState.FINISHED:
        return f"recovery {plan.recovery_id} was aborted", "doubtful"
    if plan.method is RecoveryMethod.RESERVE and not report.verification:
        return f"the volumes of {plan.cluster} are reattached, but the cluster is not available yet", "doubtful"
    if report.still_out:
        members = f"{', '.join(report.still_out)} {singular_or_plural(len(report.still_out), 'is', 'are')}"
        return f"{plan.cluster} is available and verified, but {members} not recovered yet", "doubtful"
    if report.kubernetes.get("not_asked"):
        return f"etcd of {plan.cluster} is recovered and verified, but the state of Kubernetes is unknown", "doubtful"
    if report.kubernetes.get("pod_refused"):
        return f"{plan.cluster} is recovered, but whether it can run new pods was not tested", "doubtful"
    missing = [*names_in(report.kubernetes, "missing_workers"), *names_in(report.kubernetes, "disconnected_workers")]
    if missing:
        workers = format_count(len(missing), "worker has", "workers have")
        return f"the control plane of {plan.cluster} is recovered and verified, but {workers} not reported", "doubtful"
    if report.kubernetes.get("pod_avoided_webhook"):
        return f"the control plane of {plan.cluster} is recovered, but a webhook rejects new pods", "doubtful"
    if any(difference.code == VERSION_DIFFERS and difference.hinders for difference in plan.surroundings):
        return f"{plan.cluster} is recovered, but its data and its control plane have different versions", "doubtful"
    return _verified_headline(plan.cluster, report.availability, has_grown=plan.only_adds_members)


def _verified_headline(cluster: str, availability: WorkloadAvailability | None, *, has_grown: bool) -> tuple[str, str]:
    headline = f"{cluster} has grown and is verified" if has_grown else f"{cluster} is recovered and verified"
    if availability is None or not availability.missing:
        return headline, "good"
    workloads = format_count(len(availability.missing), "workload is", "workloads are")
    return f"{headline}, but {workloads} not {'known to be ' if availability.unknown else ''}available", "doubtful"


def _state_rows(outcome: RecoveryOutcome) -> Iterator[tuple[str, Cell]]:
    """Yield the states of etcd, Kubernetes and the backups. None of them implies another."""
    report = outcome.report
    if report.verified_at is not None:
        yield "etcd", _describe_etcd(report.verification)
    if report.kubernetes:
        yield from (("Kubernetes", hint_cell(text)) for text in _describe_kubernetes_check(report.kubernetes))
    elif label := get_platform(outcome.plan.platform).reporting.untested_kubernetes_label:
        yield "Kubernetes", hint_cell(label)
    if report.pod_release is not None and report.pod_release.summary:
        yield "lost machines", hint_cell(report.pod_release.summary)
    if report.availability is not None:
        yield from _workload_rows(report.availability, is_complete=False)
    if version := report.kubernetes.get("version"):
        yield "version", str(version)
    has_store = outcome.ports is None or outcome.ports.has_own_store
    yield "backups", hint_cell(_describe_backups(report, has_store=has_store))


def _workload_rows(availability: WorkloadAvailability, *, is_complete: bool) -> Iterator[tuple[str, Cell]]:
    for number, line in enumerate(availability.summary_lines(is_complete=is_complete)):
        yield "" if number else "workloads", hint_cell(line)


def availability_page(availability: WorkloadAvailability | None) -> Page:
    if availability is not None:
        yield ["", key_value_table(list(_workload_rows(availability, is_complete=True)))]
        yield next_steps_list(availability.next_steps(), verbose=True)


def _describe_etcd(verification: StepFacts) -> str:
    members = verification.get("joined_members") or verification.get("members")
    if not isinstance(members, int):
        return "serving requests"
    has_hash = verification.get("hash") is not None and members > 1
    return f"serving requests on {format_count(members, 'member')}{', with matching hashes' if has_hash else ''}"


def _describe_backups(report: RecoveryReport, *, has_store: bool) -> str:
    snapshot_id = report.snapshot.get("snapshot_id")
    saved = f"saved snapshot {snapshot_id}" if snapshot_id else "no snapshot was saved"
    match report.kubernetes.get("operator"):
        case "ready":
            return f"{saved}, and the operator is ready"
        case "not ready":
            return f"{saved}, but the operator is not running yet ({report.kubernetes.get('operator_problem')})"
        case _ if not has_store:
            return hint(
                f"{saved}, and etcd-dr knows of no scheduled backups of this cluster. To start them, see:",
                ShellCommand("etcd-dr docs schedule-backups"),
            )
        case "not found":
            return f"{saved}. No operator runs in this cluster"
        case _:
            return f"{saved}. Scheduled snapshots were not checked"


def _result_rows(outcome: RecoveryOutcome, *, is_loss_shown: bool) -> Iterator[tuple[str, Cell]]:
    report = outcome.report
    if report.recovery_seconds is not None and not outcome.plan.only_adds_members:
        yield "recovery time", _recovery_time(report)
    if safety := report.safety_snapshot:
        contents = f"the replaced data up to revision {safety.get('revision')}"
        yield (
            "safety snapshot",
            f"{safety['snapshot_id']} ({contents}, kept for {SAFETY_SNAPSHOT_PROTECTION.days} days)",
        )
    is_rollback = outcome.plan.method is RecoveryMethod.RESTORE and outcome.plan.facts.has_quorum
    measured = report.real_loss_revisions
    if measured is not None and (measured != report.planned_loss.revisions or (is_rollback and is_loss_shown)):
        yield "data loss", f"{format_actual_loss(report)} (measured after etcd was stopped)"
    elif not is_loss_shown:
        yield "data loss", describe_loss(report.planned_loss) + _unmeasured_note(report)
    elif is_rollback:
        yield "data loss", "the writes that the plan states, and any later ones until etcd stopped"


def _unmeasured_note(report: RecoveryReport) -> str:
    """A cluster that was running until the recovery replaced it may have accepted writes after the plan was made."""
    is_outdated = report.safety_snapshot and report.real_loss_revisions is None
    return " (when the plan was made). Any later writes were discarded too" if is_outdated else ""


def _detail_rows(report: RecoveryReport) -> Iterator[tuple[str, Cell]]:
    verification = report.verification
    if verification.get("hash") is not None:
        members = "1 member" if verification.get("members") == 1 else f"{verification.get('members')} members"
        text = f"{verification['hash']} on {members} at revision {verification.get('revision')}"
        yield "HashKV", f"{text}{', as expected' if verification.get('is_as_predicted') else ''}"
    if joined := verification.get("joined_members"):
        yield "members", f"{joined}, with matching hashes"
    if verification.get("written_at_revision") is not None:
        yield "write and read test", f"passed at revision {verification['written_at_revision']}"
    for number, (node, path) in enumerate(sorted(report.set_aside.items())):
        yield "" if number else "old data", f"{node}: {path}"


def past_recovery_page(outcome: RecoveryOutcome, current: CurrentClusterState | None, *, now: datetime) -> Page:
    plan = outcome.plan
    ended_at = outcome.report.ended_at
    when = f" {format_time_ago(ended_at, now=now)} ({format_timestamp(ended_at)})" if ended_at is not None else ""
    yield (
        (
            f"nothing to do: recovery {plan.recovery_id} of {plan.cluster} "
            f"{'already finished' if outcome.state is RecoveryState.FINISHED else 'was already aborted'}{when}"
        ),
        "weak",
    )
    yield from current_status_lines(plan.cluster, current)
    yield hint_block(
        hint("To see its steps, run:", ShellCommand(f"etcd-dr recover status {plan.recovery_id}")), label=""
    )
    yield warning_blocks(outcome.warnings, style="doubtful")


def local_copies_page(
    copies: Sequence[LocalCopy], *, paste: HintCompleter = NO_EXTRA_FLAGS, verbose: bool = False
) -> Page:
    """Report the copies of etcd's data that remain on this machine at the end of a recovery."""
    if not copies:
        return
    total_bytes = sum(copy.size_bytes for copy in copies)
    unencrypted_bytes = sum(copy.size_bytes for copy in copies if not copy.is_encrypted)
    subject = f"Encrypted copies of etcd's data ({format_size(total_bytes)})"
    if unencrypted_bytes:
        subject = f"Unencrypted copies of etcd's data ({format_size(unencrypted_bytes)}), including any Secrets,"
    text = hint(
        f"{subject} remain on this machine. When you no longer need the old data, delete it here and on the nodes:",
        ShellCommand("etcd-dr recover clean"),
    )
    yield hint_block(paste.complete(text), label="", style="doubtful" if unencrypted_bytes else "")
    if verbose:
        yield from ((f"{format_size(copy.size_bytes):>8}  {copy.path}", "whole") for copy in copies)


def current_status_lines(cluster: str, current: CurrentClusterState | None, *, is_after_abort: bool = False) -> Page:
    if current is None:
        yield f"current status of {cluster}: not checked, because no members or nodes are configured"
        return
    text, style = QUORUM_LABELS[current.quorum]
    yield (
        f"current status of {cluster}: {current.data_warning or text}",
        style if current.is_healthy and not current.data_warning else "bad",
    )
    yield as_sentence(current.reason)
    if current.next_step:
        action = "Recover the cluster:" if current.is_down or is_after_abort else "Find out why:"
        yield hint_block(hint(action, ShellCommand(current.next_step)))


def _describe_kubernetes_check(results: StepFacts) -> Iterator[str]:
    if not any(results.get(name) for name in ("pod_ran_on", "pod_refused", "not_asked")):
        yield "the control-plane nodes are ready"
    if results.get("pod_ran_on"):
        yield f"a test pod ran on {results['pod_ran_on']}"
    if webhooks := results.get("stranded_webhooks") or results.get("pod_avoided_webhook"):
        yield f"these webhooks reject requests until a node runs their pods: {webhooks}"
    if results.get("pod_refused"):
        yield f"the cluster rejected the test pod: {results['pod_refused']}"
    if results.get("not_asked"):
        yield hint(
            f"not checked: {results['not_asked']}", "Check the nodes manually:", ShellCommand("kubectl get nodes")
        )


def _recovery_time(report: RecoveryReport) -> str:
    until_etcd = format_duration(report.recovery_seconds or 0)
    if report.kubernetes_seconds is None:
        return f"{until_etcd} for etcd"
    until_kubernetes = format_duration(report.kubernetes_seconds)
    return f"{until_etcd} for etcd, {until_kubernetes} for Kubernetes"


def status_table(statuses: Sequence[RecoveryStatus], *, now: datetime) -> Page:
    rows = (
        (
            status.recovery_id,
            status.method,
            (_state_label(status.state.value), STATUS_STYLES[status.state]),
            f"{status.done_count}/{len(status.steps)}",
            format_time_ago(status.started_at, now=now) if status.started_at else None,
            format_time_ago(status.ended_at, now=now) if status.ended_at else None,
            status.created_by,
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


def instruction_part(instruction: str) -> PageElement:
    """Render the instructions for a manual recovery step.

    Single-line instructions are not wrapped, because they contain a shell command in plans created by earlier releases.
    """
    return hint_block(instruction, label="  ") if "\n" in instruction else (f"  {instruction}", "whole")


def status_page(status: RecoveryStatus, *, now: datetime) -> Page:
    yield key_value_table(_status_rows(status, now))
    rows = (
        (
            step.title,
            (_state_label(step.state), STATUS_STYLES.get(step.state, "")),
            format_duration(step.seconds) if step.seconds is not None else None,
        )
        for step in status.steps
    )
    yield ["", table(("STEP", "STATE", "DURATION"), rows, right=("DURATION",), unknown="-")]
    for step in status.steps:
        if step.state == "open" and step.instruction:
            location = f" on {step.node}" if step.node else ""
            yield ["", (f"Waiting for a manual step{location}:", "doubtful"), instruction_part(step.instruction)]
    if status.last_failure is not None and not status.state.is_terminal:
        yield ["", hint_block(status.last_failure.detail, label="failed: ", style="bad")]
    if status.commands:
        yield ["", _next_commands(status)]
    elif status.ended_at is not None:
        current = hint("To see the current status of the cluster, run:", ShellCommand("etcd-dr status"))
        yield ["", hint_block(current, label="")]


def _status_rows(status: RecoveryStatus, now: datetime) -> Iterator[tuple[str, str]]:
    yield "recovery", status.recovery_id
    yield "method", status.method
    yield "state", _state_label(status.state.value)
    yield "plan", status.plan_digest
    yield "created by", status.created_by
    if status.lost_nodes:
        yield "declared lost", ", ".join(status.lost_nodes)
    if status.started_at is not None:
        yield "started", format_time_ago(status.started_at, now=now)
    if status.ended_at is not None:
        yield (
            "ended",
            f"{format_time_ago(status.ended_at, now=now)} ({format_timestamp(status.ended_at)})",
        )
    if status.lock is not None:
        holder = (
            f"held by {status.lock.by} (state directory {status.lock.place}), acquired "
            f"{format_time_ago(status.lock.since, now=now)}"
        )
        yield (
            "lock",
            holder
            if status.lock.recovery_id == status.recovery_id
            else f"{holder}. The lock belongs to another recovery",
        )
    if status.lag:
        yield "journal", f"{format_count(status.lag, 'entry', 'entries')} not yet copied to the store"
