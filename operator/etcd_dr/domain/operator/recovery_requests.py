"""The state machine and status builders for EtcdRecovery resources.

- The operator assesses the cluster and plans a recovery automatically. All other actions require the user to set
  `hold`, `approved`, `retry` or `abort` in the spec.
- `approved` takes effect only if it changes after planning, and `retry` only if it changes after a failure. The status
  records their previous values in `observed_spec`, so creating a resource with these fields set cannot start or resume
  a recovery.
- An interrupted recovery resumes automatically. A recovery that failed or needs a manual step stays paused, with its
  scheduling gates in place.
- The journal, not the status, is the source of truth for progress.
- `etcd-dr recover` commands in hints are replaced with the equivalent `kubectl patch` commands.
"""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from enum import Enum, auto
from typing import Any

from etcd_dr.domain.clients.impact import ClientImpact
from etcd_dr.domain.clients.summary import summary_sections
from etcd_dr.domain.members.v2_keys import V2_KEYS
from etcd_dr.domain.operator.recovery_fields import (
    SPEC_OPTIONS,
    RecoveryResourceAssessment,
    RecoveryResourceDetails,
    RecoveryResourceMember,
    RecoveryResourceOption,
    RecoveryResourcePlan,
    RecoveryResourceReport,
    RecoveryResourceStep,
    RecoverySpec,
)
from etcd_dr.domain.operator.requests import (
    RequestCondition,
    RequestPhase,
    RequestResource,
    RequestStatus,
    condition_reason,
)
from etcd_dr.domain.recovery.assessment import Assessment
from etcd_dr.domain.recovery.candidate import Candidate, RecoveryMethod
from etcd_dr.domain.recovery.data_loss.histories import describe_histories
from etcd_dr.domain.recovery.data_loss.losses import loss_label
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry, JournalProgress
from etcd_dr.domain.recovery.execution.status import MonitoredRecovery, MonitoredRecoveryState, RecoveryStatus
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.reporting.report import RecoveryReport, format_actual_loss
from etcd_dr.domain.workloads.availability import WorkloadAvailability
from etcd_dr.domain.workloads.impact import WorkloadImpact
from etcd_dr.domain.workloads.summary import heading, summary_lines
from etcd_dr.errors import Failure
from etcd_dr.hints import ShellCommand, hint, hint_commands, hint_parts

_MAX_WORKLOADS = 1000
_MAX_TASK_LENGTH = 10_000
_MAX_PLAN_AGE = timedelta(hours=1)
"""The age at which a plan expires.

As long as the cluster accepts writes, the actual data loss keeps growing beyond the plan's estimate.
"""
_CANDIDATE_FIELDS = ("way", "member", "volume", "snapshot", "at", "revision", "rollBack")
_SPEC_FIELDS = {
    spelling: spec_field
    for spec_field, option in SPEC_OPTIONS.items()
    for spelling in option.flag.spellings or (option.flag.name,)
}
_RESUME_OR_ABORT_COMMAND = re.compile(r"etcd-dr recover (resume|abort) [\w-]+((?: --assume-lost \S+)*)")


class RecoveryRequestAction(Enum):
    """The operator's next action for an EtcdRecovery."""

    WAIT = auto()
    ASSESS = auto()
    EXPLAIN = auto()
    """Explain why `spec.approved` does not approve the current plan."""
    RUN = auto()
    """Start, retry or abort the recovery at the user's request."""
    CONTINUE = auto()
    """Resume a recovery whose process was interrupted."""
    RELEASE = auto()
    CLOSE = auto()
    """Mark a recovery that never started as aborted."""


def spec_of(request: RequestResource) -> RecoverySpec:
    return request.recovery_spec or RecoverySpec()


def details_of(request: RequestResource) -> RecoveryResourceDetails:
    return request.recovery or RecoveryResourceDetails()


def next_recovery_action(request: RequestResource) -> RecoveryRequestAction:
    """Return the next action for an idle recovery request.

    A malformed spec is ignored.
    """
    spec = spec_of(request)
    details = details_of(request)
    phase = request.phase
    observed = details.observed_spec
    is_valid = not request.malformed
    if request.is_terminating:
        return RecoveryRequestAction.WAIT
    if phase in (RequestPhase.RUNNING, RequestPhase.FAILED):
        is_running = phase is RequestPhase.RUNNING
        wants_abort = spec.abort and not observed.abort
        wants_retry = spec.retry != observed.retry and not is_running
        if is_valid and (wants_abort or wants_retry):
            return RecoveryRequestAction.RUN
        return RecoveryRequestAction.CONTINUE if is_running else RecoveryRequestAction.WAIT
    if is_valid and details.held and not spec.hold:
        return RecoveryRequestAction.RELEASE
    if phase is not None and phase.is_final:
        return RecoveryRequestAction.WAIT
    if not is_valid:
        return (
            RecoveryRequestAction.WAIT
            if request.failure and request.failure.message == request.malformed
            else RecoveryRequestAction.ASSESS
        )
    if spec.abort:
        return RecoveryRequestAction.CLOSE
    return _next_approval_action(request)


def _next_approval_action(request: RequestResource) -> RecoveryRequestAction:
    spec = spec_of(request)
    details = details_of(request)
    observed = details.observed_spec

    is_assessed = request.phase in (RequestPhase.AWAITING_APPROVAL, RequestPhase.BLOCKED) and bool(details.next_step)
    if not is_assessed or (spec.plan_options, spec.hold, spec.retry) != (
        observed.plan_options,
        observed.hold,
        observed.retry,
    ):
        return RecoveryRequestAction.ASSESS
    if details.plan is None or spec.approved == observed.approved:
        return RecoveryRequestAction.WAIT
    return RecoveryRequestAction.RUN if spec.approved == details.plan.digest else RecoveryRequestAction.EXPLAIN


def outdated_plan_reason(request: RequestResource, plan: Plan | None, *, now: datetime) -> str:
    """Return the reason an approved plan is outdated, or an empty string if it is still valid.

    The cluster's state is checked separately, when the recovery starts.
    """
    spec = spec_of(request)
    observed = details_of(request).observed_spec
    if plan is None or not plan.is_approved_by(observed.approved):
        return "the approved plan is missing from the state directory"
    if (spec.plan_options, spec.approved) != (observed.plan_options, observed.approved):
        return "the spec was changed after the plan was approved"
    if now - plan.made_at > _MAX_PLAN_AGE:
        return "the plan is more than an hour old and may underestimate the data loss"
    return ""


def find_blocking_entry(entries: Sequence[JournalEntry]) -> JournalEntry | None:
    if entries and MonitoredRecovery.of(entries, lock=None).state is MonitoredRecoveryState.FAILED:
        return next(entry for entry in reversed(entries) if entry.kind is EntryKind.FAILED)
    return entries[-1] if entries and entries[-1].kind is EntryKind.STOPPED and entries[-1].step else None


def patch_command(request: RequestResource, spec_fields: Mapping[str, object]) -> str:
    """Return the `kubectl patch` command that sets the given spec fields. A value of None removes the field."""
    body = shlex.quote(json.dumps({"spec": spec_fields}, separators=(",", ":")))
    return f"kubectl -n {request.namespace} patch etcdrecovery {request.name} --type merge -p {body}"


def _retry_command(request: RequestResource) -> str:
    return patch_command(request, {"retry": spec_of(request).retry + 1})


def _selection_command(request: RequestResource, candidate: Candidate) -> str:
    current_spec = spec_of(request).model_dump(exclude_defaults=True)
    spec_fields: dict[str, Any] = {key: None for key in _CANDIDATE_FIELDS if key in current_spec}
    for name, *values in map(shlex.split, candidate.command.split(" --")[1:]):
        spec_field = _SPEC_FIELDS.get(f"--{name}")
        if spec_field is None:
            continue
        key = spec_field.name
        option = SPEC_OPTIONS[spec_field]
        if option.is_repeatable:
            spec_fields[key] = [*(spec_fields.get(key, current_spec.get(key)) or ()), *values]
        elif option.is_switch:
            spec_fields[key] = True
        elif option.name == "method":
            spec_fields[key] = next(method.value for method in RecoveryMethod if method.option_value == values[0])
        else:
            spec_fields[key] = option.value_type(values[0])
    return patch_command(request, spec_fields) if spec_fields and candidate.command else ""


def assessment_fields(
    request: RequestResource, assessment: Assessment, candidates: Sequence[Candidate]
) -> dict[str, object]:
    assessment_status = RecoveryResourceAssessment(
        at=assessment.assessed_at,
        quorum=assessment.quorum.value,
        reason=assessment.reason,
        warnings=tuple(
            filter(
                None,
                dict.fromkeys((*assessment.urgent_actions, assessment.data_conflict, describe_histories(assessment))),
            )
        ),
        members=tuple(
            RecoveryResourceMember(
                name=member.name or member.node,
                verdict=member.verdict.value,
                revision=member.revision,
                evidence=member.evidence,
            )
            for member in assessment.members
        ),
        notes=(*assessment.diagnostic_steps, *assessment.notes),
    )
    options = tuple(
        RecoveryResourceOption(
            method=candidate.method.value,
            summary=candidate.summary,
            recommended=candidate.is_recommended,
            loses=candidate.loss.text if candidate.is_possible else "",
            not_possible=candidate.obstacle,
            confirms=candidate.because,
            by_hand=candidate.manual_steps,
            choose=_selection_command(request, candidate),
        )
        for candidate in candidates
    )
    return {"assessment": assessment_status, "options": options}


def plan_fields(plan: Plan) -> dict[str, object]:
    chosen = plan.chosen
    discarded = (f"discarded changes: {line}" for line in plan.unlisted_changes)
    trusted = (f"snapshot {snapshot_id} has no trusted signature" for snapshot_id in plan.trusted_unsigned)
    v2_keys = (hint(f"{d.summary}.", d.before or d.after) for d in plan.surroundings if d.code == V2_KEYS)
    logins = (hint(f"{d.summary}.", d.after) for d in plan.surroundings if d.code.startswith("login."))
    plan_status = RecoveryResourcePlan(
        digest=str(plan.without_names().digest),  # Another replica without the key reads this form from the store.
        recovery_id=plan.recovery_id,
        made_at=plan.made_at,
        method=plan.method.value,
        summary=chosen.summary,
        loses=chosen.loss.text,
        effects=tuple(f"{effect.node}: {effect.effect}" for effect in chosen.effects),
        notes=(
            *chosen.reasons,
            *v2_keys,
            *logins,
            *discarded,
            *trusted,
            *_workload_notes(plan.workloads),
            *_client_notes(plan.clients),
        ),
        by_hand=chosen.manual_steps,
    )
    return {"plan": plan_status, **progress_fields(plan, ())}


def _workload_notes(impact: WorkloadImpact | None) -> list[str]:
    lines = summary_lines(impact) if impact is not None else []
    return [f"{heading(impact)}:", *lines] if impact is not None and lines else []


def _client_notes(impact: ClientImpact | None) -> list[str]:
    sections = summary_sections(impact or ClientImpact())
    return [line for section in sections for line in (f"{section.heading}:", *section.lines)]


def progress_fields(plan: Plan, entries: Sequence[JournalEntry]) -> dict[str, object]:
    status = RecoveryStatus.of(plan, entries)
    steps = tuple(
        RecoveryResourceStep(title=step.title, state=step.state, node=step.node, seconds=step.seconds)
        for step in status.steps
    )
    return {"steps": steps, "progress": f"{status.done_count}/{len(steps)}"}


def _shorten(task: str) -> str:
    """Keep a task with thousands of objects from exceeding the size limit of a resource."""
    return task if len(task) <= _MAX_TASK_LENGTH else hint(task.partition("\n")[0], "See the recovery's report.")


def _list_unavailable(availability: WorkloadAvailability | None) -> tuple[str, ...]:
    lines = [workload.description for workload in availability.missing] if availability is not None else []
    omitted = len(lines) - _MAX_WORKLOADS
    return (*lines[:_MAX_WORKLOADS], f"and {omitted} more. See the recovery's report") if omitted > 0 else tuple(lines)


def summarize_report(report: RecoveryReport, warnings: Sequence[str], *, is_finished: bool) -> RecoveryResourceReport:
    verification = report.verification if is_finished else {}
    verified = (
        f"HashKV {verification.get('hash')} on {verification.get('members')} "
        f"{'member' if verification.get('members') == 1 else 'members'} at revision {verification.get('revision')}"
    )
    return RecoveryResourceReport(
        seconds=report.recovery_seconds,
        lost=(format_actual_loss(report) or report.planned_loss.text) if is_finished else "",
        verified=verified if verification.get("hash") is not None else "",
        workloads=report.availability.summary if report.availability is not None else "",
        unavailable_workloads=_list_unavailable(report.availability),
        still_out=report.still_out,
        set_aside=tuple(f"{node}: {path}" for node, path in sorted(report.set_aside.items())),
        afterwards=tuple(map(_shorten, (*report.afterwards, *report.advice))) if is_finished else (),
        warnings=tuple(warnings),
    )


def awaiting_approval_status(
    request: RequestResource, details: RecoveryResourceDetails, *, is_new: bool
) -> RequestStatus:
    approved_digest = spec_of(request).approved
    digest = details.plan.digest if details.plan else ""
    reason = "NotApproved"
    message = "the recovery does not start until spec.approved matches status.plan.digest"
    if approved_digest and is_new:
        reason = "ApprovedBeforePlan"
        message = (
            "the existing approval is ignored because it was set before this plan was created. To approve "
            "this plan, set spec.approved to the current value of status.plan.digest"
        )
    elif approved_digest:
        reason = "OtherDigest"
        message = f"spec.approved ({approved_digest}) does not match the full digest of this plan ({digest})"
    approve = hint(
        "Review status.plan, then approve the plan:", ShellCommand(patch_command(request, {"approved": digest}))
    )
    details = details.with_observed_spec(approved=approved_digest).replace(next_step=approve)
    approval = RequestCondition("Approved", holds=False, reason=reason, message=message)
    return recovery_status(RequestPhase.AWAITING_APPROVAL, details, approval=approval)


def blocked_status(request: RequestResource, details: RecoveryResourceDetails, failure: Failure) -> RequestStatus:
    retry_hint = hint("To run the assessment again, run:", ShellCommand(_retry_command(request)))
    details = details.replace(plan=None, steps=(), progress="", next_step=hint(failure.next_step, retry_hint))
    return recovery_status(RequestPhase.BLOCKED, details, failure=replace(failure, next_step=""))


def stopped_status(request: RequestResource, details: RecoveryResourceDetails, failure: Failure) -> RequestStatus:
    observed = details.observed_spec

    def as_patch(part: str | ShellCommand) -> str | ShellCommand:
        match = _RESUME_OR_ABORT_COMMAND.fullmatch(part.text) if isinstance(part, ShellCommand) else None
        if match is None:
            return part
        return _continue_command(request, observed, abort=match[1] == "abort", lost=shlex.split(match[2])[1::2])

    next_step = hint(*map(as_patch, hint_parts(failure.next_step)))
    retry = _continue_command(request, observed, abort=observed.abort)
    if retry.text not in hint_commands(next_step):
        next_step = hint(next_step, "To try again, run:" if observed.abort else "To continue, run:", retry)
        if not observed.abort:
            abort = _continue_command(request, observed, abort=True)
            next_step = hint(next_step, "To abort the recovery instead, run:", abort)
    details = details.with_observed_spec(retry=spec_of(request).retry).replace(next_step=next_step)
    status = recovery_status(RequestPhase.FAILED, details, failure=replace(failure, next_step=""))
    return replace(status, claimed_by=request.claimed_by, started_at=request.started_at)


def _continue_command(
    request: RequestResource, observed: RecoverySpec, *, abort: bool, lost: Sequence[str] = ()
) -> ShellCommand:
    """Return the patch that resumes or aborts a failed recovery, and declares exactly the nodes in `lost` lost."""
    spec = spec_of(request)
    spec_fields: dict[str, object] = {"abort": True} if abort and not observed.abort else {"retry": spec.retry + 1}
    if observed.abort and not abort:
        spec_fields["abort"] = False
    if (declared := (*observed.plan_options.lost, *lost)) != spec.plan_options.lost:
        spec_fields["lost"] = declared
    return ShellCommand(patch_command(request, spec_fields))


def newly_lost_nodes(request: RequestResource, progress: JournalProgress) -> list[str]:
    """Return the names that were added to `spec.lost` after planning, and that the journal does not have yet."""
    known = {*details_of(request).observed_spec.plan_options.lost, *progress.lost_nodes}
    return [name for name in spec_of(request).plan_options.lost if name not in known]


def unsupported_platform_status(cluster: str, *, at: datetime) -> RequestStatus:
    """Return the status for a recovery request that is rejected because the platform is not supported.

    On these platforms, the Kubernetes API that the operator needs may depend on the etcd cluster being recovered.
    """
    message = (
        f"the etcd-dr operator cannot recover cluster {cluster}, because control_plane.platform is not set to pods. "
        "On other platforms, the recovery could stop the Kubernetes API that etcd-dr itself needs"
    )
    failure = Failure(
        "request.refused",
        message,
        hint(
            "Run the recovery from a machine that does not depend on the Kubernetes API:",
            ShellCommand(f"etcd-dr restore --cluster {cluster}"),
        ),
    )
    conditions = (
        RequestCondition("Accepted", holds=False, reason="NotInPods", message=message),
        RequestCondition("Failed", holds=True, reason="NotInPods", message=message),
    )
    details = RecoveryResourceDetails(next_step=failure.next_step)
    return RequestStatus(RequestPhase.REFUSED, conditions, finished_at=at, failure=failure, recovery=details)


def recovery_status(
    phase: RequestPhase,
    details: RecoveryResourceDetails,
    *,
    failure: Failure | None = None,
    approval: RequestCondition | None = None,
) -> RequestStatus:
    return RequestStatus(
        phase, tuple(_build_conditions(phase, details, failure, approval)), failure=failure, recovery=details
    )


def _build_conditions(
    phase: RequestPhase, details: RecoveryResourceDetails, failure: Failure | None, approval: RequestCondition | None
) -> Iterator[RequestCondition]:
    plan = details.plan
    phase_message = f"the recovery is in phase {phase.value}"
    reason = condition_reason(failure.code) if failure else phase.value
    message = failure.message if failure else phase_message
    yield RequestCondition("Accepted", holds=True, reason="Admitted", message="the etcd cluster runs in pods")
    if plan is None:
        yield RequestCondition("Planned", holds=False, reason=reason, message=message)
    else:
        summary = f"{plan.summary}. Data loss: {loss_label(plan.loses)}"
        yield RequestCondition("Planned", holds=True, reason=condition_reason(plan.method), message=summary)
        yield approval or RequestCondition(
            "Approved", holds=True, reason="Approved", message=f"plan {plan.digest} is approved"
        )
    yield RequestCondition(
        "Recovered", holds=phase is RequestPhase.COMPLETED, reason=phase.value, message=phase_message
    )
    if phase is RequestPhase.FAILED:
        yield RequestCondition("Failed", holds=True, reason=reason, message=message)
    else:
        yield RequestCondition("Failed", holds=False, reason=phase.value, message=phase_message)
