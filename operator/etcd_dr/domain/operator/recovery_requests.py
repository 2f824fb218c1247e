"""An EtcdRecovery: a person's words in its spec, what the operator shows in its status, and what it does next.

- Alone, the operator looks and plans. Everything else follows a word: `hold`, `approved`, `retry`, `abort`.
- `approved` and `retry` count only when they are said after what they answer. The status keeps the spec as it was seen
  then (`observed_spec`), so a manifest that has them from the start runs nothing and resumes nothing.
- A recovery that was merely cut off goes on by itself. One that failed, or waits for something to be done by hand, stays as
  it is, with its gates.
- The journal tells how far a recovery is; the status only shows it.
- Commands of `etcd-dr recover` in a next step become the `kubectl patch` that says the same.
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

from pydantic.alias_generators import to_camel

from etcd_dr.domain.operator.recovery_fields import (
    PlanWords,
    RecoveryAnswer,
    RecoverySpec,
    ShownAssessment,
    ShownMember,
    ShownOption,
    ShownPlan,
    ShownReport,
    ShownStep,
)
from etcd_dr.domain.operator.requests import Condition, Request, RequestPhase, RequestStatus, reason_of
from etcd_dr.domain.recovery.assessment import Assessment
from etcd_dr.domain.recovery.candidate import Candidate
from etcd_dr.domain.recovery.histories import history_text
from etcd_dr.domain.recovery.journal import EntryKind, JournalEntry
from etcd_dr.domain.recovery.losses import loss_label
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.report import RecoveryReport, found_loss
from etcd_dr.domain.recovery.status import RecoveryStatus, WatchedRecovery, WatchedState
from etcd_dr.errors import Failure
from etcd_dr.hints import ShellCommand, hint, hint_commands, hint_parts

_PLAN_LIFE = timedelta(hours=1)
"""What a plan loses was counted when it was made, and grows while a cluster serves."""
_OF_ONE_OPTION = ("way", "member", "volume", "snapshot", "at", "revision", "rollBack")
_COMMAND = re.compile(r"etcd-dr recover (resume|abort) [\w-]+")


class Move(Enum):
    """What the operator does next about one EtcdRecovery."""

    WAIT = auto()
    ASSESS = auto()
    EXPLAIN = auto()
    """Say why `spec.approved` approves nothing."""
    RUN = auto()
    """Carry out what was approved, go on after a failure, or abort: a person has said so."""
    CONTINUE = auto()
    """It was under way, and its process is gone."""
    RELEASE = auto()
    CLOSE = auto()
    """Aborted before anything was begun."""


def spec_of(request: Request) -> RecoverySpec:
    return request.recovery_spec or RecoverySpec()


def answer_of(request: Request) -> RecoveryAnswer:
    return request.recovery or RecoveryAnswer()


def next_move(request: Request) -> Move:
    """Return what to do about a request that no thread works on. A spec that cannot be read says no word."""
    spec = spec_of(request)
    answer = answer_of(request)
    phase = request.phase
    seen = answer.observed_spec
    is_read = not request.malformed
    if request.is_going:
        return Move.WAIT
    if phase in (RequestPhase.RUNNING, RequestPhase.FAILED):
        is_running = phase is RequestPhase.RUNNING
        if is_read and ((spec.abort and not seen.abort) or (spec.retry != seen.retry and not is_running)):
            return Move.RUN
        return Move.CONTINUE if is_running else Move.WAIT
    if is_read and answer.held and not spec.hold:
        return Move.RELEASE
    if phase is not None and phase.is_final:
        return Move.WAIT
    if not is_read:
        return Move.WAIT if request.failure and request.failure.message == request.malformed else Move.ASSESS
    if spec.abort:
        return Move.CLOSE
    is_answered = phase in (RequestPhase.AWAITING_APPROVAL, RequestPhase.BLOCKED) and answer.next_step
    if not is_answered or (spec.choice, spec.hold, spec.retry) != (seen.choice, seen.hold, seen.retry):
        return Move.ASSESS
    is_said = answer.plan is not None and spec.approved != seen.approved
    is_right = answer.plan is not None and spec.approved == answer.plan.digest
    return Move.WAIT if not is_said else Move.RUN if is_right else Move.EXPLAIN


def why_outdated(request: Request, plan: Plan | None, *, now: datetime) -> str:
    """Return why an approved plan, as it was kept, is not begun any more; empty: the last look decides."""
    spec = spec_of(request)
    seen = answer_of(request).observed_spec
    if plan is None or str(plan.digest) != seen.approved:
        return "the approved plan is missing from the state directory"
    if (spec.choice, spec.approved) != (seen.choice, seen.approved):
        return "the spec was changed after the plan was approved"
    return (
        "the plan is more than an hour old and may underestimate the data loss"
        if now - plan.made_at > _PLAN_LIFE
        else ""
    )


def needs_word(entries: Sequence[JournalEntry]) -> JournalEntry | None:
    """Return the entry at which a recovery failed, or stopped for a person; None where it was merely cut off."""
    if entries and WatchedRecovery.of(entries, lock=None).state is WatchedState.FAILED:
        return next(each for each in reversed(entries) if each.kind is EntryKind.FAILED)
    return entries[-1] if entries and entries[-1].kind is EntryKind.STOPPED and entries[-1].step else None


def patch_command(request: Request, words: Mapping[str, object]) -> str:
    """Return the command that says these words; None takes one back."""
    body = shlex.quote(json.dumps({"spec": words}, separators=(",", ":")))
    return f"kubectl -n {request.namespace} patch etcdrecovery {request.name} --type merge -p {body}"


def _retry_command(request: Request) -> str:
    return patch_command(request, {"retry": spec_of(request).retry + 1})


def _choosing(request: Request, candidate: Candidate) -> str:
    """Return the command that makes an option's plan: its flags as fields, in the place of those of another option."""
    said = spec_of(request).model_dump(exclude_defaults=True)
    words: dict[str, Any] = {key: None for key in _OF_ONE_OPTION if key in said}
    for flag, *values in map(shlex.split, candidate.command.split(" --")[1:]):
        name = "way" if flag == "method" else flag.removeprefix("at-").replace("-", "_")
        if name in PlanWords.model_fields:
            key = to_camel(name)
            default = PlanWords.model_fields[name].default
            if default == ():
                words[key] = [*(words.get(key, said.get(key)) or ()), *values]
            else:
                words[key] = not values or (int(values[0]) if name == "revision" else values[0])
    return patch_command(request, words) if words and candidate.command else ""


def assessed(request: Request, found: Assessment, candidates: Sequence[Candidate]) -> dict[str, object]:
    """Return the fields of an answer that show a look."""
    assessment = ShownAssessment(
        at=found.assessed_at,
        quorum=found.quorum.value,
        reason=found.reason,
        warnings=tuple(filter(None, dict.fromkeys((*found.urgent, found.dispute, history_text(found))))),
        members=tuple(
            ShownMember(name=m.name or m.node, verdict=m.verdict.value, revision=m.revision, evidence=m.evidence)
            for m in found.members
        ),
        notes=(*found.would_tell, *found.notes),
    )
    options = tuple(
        ShownOption(
            way=each.way.value,
            summary=each.summary,
            recommended=each.is_recommended,
            loses=each.loss.text if each.is_possible else "",
            not_possible=each.obstacle,
            confirms=each.because,
            by_hand=each.manual_steps,
            choose=_choosing(request, each),
        )
        for each in candidates
    )
    return {"assessment": assessment, "options": options}


def planned(plan: Plan) -> dict[str, object]:
    """Return the fields of an answer that show a plan."""
    chosen = plan.chosen
    given_up = (f"discarded changes: {line}" for line in (chosen.given_up.lines if chosen.given_up else ()))
    trusted = (f"snapshot {each} has no trusted signature" for each in plan.trusted_unsigned)
    shown = ShownPlan(
        digest=str(plan.digest),
        recovery_id=plan.recovery_id,
        made_at=plan.made_at,
        way=plan.way.value,
        summary=chosen.summary,
        loses=chosen.loss.text,
        effects=tuple(f"{each.node}: {each.effect}" for each in chosen.effects),
        notes=(*chosen.reasons, *given_up, *trusted),
        by_hand=chosen.manual_steps,
    )
    return {"plan": shown, **progressed(plan, ())}


def progressed(plan: Plan, entries: Sequence[JournalEntry]) -> dict[str, object]:
    """Return the fields of an answer that show how far a plan is."""
    status = RecoveryStatus.of(plan, entries)
    steps = tuple(ShownStep(title=s.title, state=s.state, node=s.node, seconds=s.seconds) for s in status.steps)
    return {"steps": steps, "progress": f"{status.done_count}/{len(steps)}"}


def reported(report: RecoveryReport, warnings: Sequence[str], *, is_finished: bool) -> ShownReport:
    found = report.verification if is_finished else {}
    verified = (
        f"HashKV {found.get('hash')} on {found.get('members')} "
        f"{'member' if found.get('members') == 1 else 'members'} at revision {found.get('revision')}"
    )
    return ShownReport(
        seconds=report.recovery_seconds,
        lost=(found_loss(report) or report.planned_loss.text) if is_finished else "",
        verified=verified if found.get("hash") is not None else "",
        still_out=report.still_out,
        set_aside=tuple(f"{node}: {path}" for node, path in sorted(report.set_aside.items())),
        afterwards=report.afterwards if is_finished else (),
        warnings=tuple(warnings),
    )


def awaiting_approval(request: Request, answer: RecoveryAnswer, *, is_new: bool) -> RequestStatus:
    """Return the status that offers the answer's plan, and says why `spec.approved` does not approve it."""
    said = spec_of(request).approved
    digest = answer.plan.digest if answer.plan else ""
    reason = "NotApproved"
    message = "the recovery does not start until spec.approved matches status.plan.digest"
    if said and is_new:
        reason = "ApprovedBeforePlan"
        message = (
            "the existing approval is ignored because it was set before this plan was created. To approve "
            "this plan, set spec.approved to the current value of status.plan.digest"
        )
    elif said:
        reason = "OtherDigest"
        message = f"spec.approved ({said}) does not match the full digest of this plan ({digest})"
    approve = hint(
        "Review status.plan, then approve the plan:", ShellCommand(patch_command(request, {"approved": digest}))
    )
    answer = answer.having_seen(approved=said).replace(next_step=approve)
    approval = Condition("Approved", holds=False, reason=reason, message=message)
    return recovery_status(RequestPhase.AWAITING_APPROVAL, answer, approval=approval)


def blocked(request: Request, answer: RecoveryAnswer, failure: Failure) -> RequestStatus:
    """Return the status of a request that has no plan, and of which nothing was begun."""
    again = hint("To run the assessment again, run:", ShellCommand(_retry_command(request)))
    answer = answer.replace(plan=None, steps=(), progress="", next_step=hint(failure.next_step, again))
    return recovery_status(RequestPhase.BLOCKED, answer, failure=replace(failure, next_step=""))


def stopped(request: Request, answer: RecoveryAnswer, failure: Failure) -> RequestStatus:
    """Return the status of a recovery that was begun, and does not go on without a word."""
    retry = _retry_command(request)
    abort = patch_command(request, {"abort": True})
    is_aborting = answer.observed_spec.abort

    def as_patch(part: str | ShellCommand) -> str | ShellCommand:
        match = _COMMAND.fullmatch(part.text) if isinstance(part, ShellCommand) else None
        if match is None:
            return part
        return ShellCommand(abort if match[1] == "abort" and not is_aborting else retry)

    told = hint(*map(as_patch, hint_parts(failure.next_step)))
    if retry not in hint_commands(told):
        told = hint(told, "To continue, run:", ShellCommand(retry))
        if not is_aborting:
            told = hint(told, "To abort the recovery instead, run:", ShellCommand(abort))
    answer = answer.having_seen(retry=spec_of(request).retry).replace(next_step=told)
    status = recovery_status(RequestPhase.FAILED, answer, failure=replace(failure, next_step=""))
    return replace(status, claimed_by=request.claimed_by, started_at=request.started_at)


def not_in_pods(cluster: str, *, at: datetime) -> RequestStatus:
    """Return the refusal of a cluster whose etcd may be the one that this very API needs."""
    message = (
        f"the etcd-dr operator cannot recover cluster {cluster}, because control_plane.platform is not set to pods. "
        "On other platforms, the recovery could stop the Kubernetes API that etcd-dr itself needs"
    )
    failure = Failure(
        "request.refused",
        message,
        hint(
            "Run the recovery from a machine that does not depend on the Kubernetes API:",
            ShellCommand(f"etcd-dr recover run --cluster {cluster}"),
        ),
    )
    conditions = (
        Condition("Accepted", holds=False, reason="NotInPods", message=message),
        Condition("Failed", holds=True, reason="NotInPods", message=message),
    )
    answer = RecoveryAnswer(next_step=failure.next_step)
    return RequestStatus(RequestPhase.REFUSED, conditions, finished_at=at, failure=failure, recovery=answer)


def recovery_status(
    phase: RequestPhase, answer: RecoveryAnswer, *, failure: Failure | None = None, approval: Condition | None = None
) -> RequestStatus:
    """Return a status with the conditions that follow from its phase: Accepted, Planned, Approved, Recovered, Failed."""
    return RequestStatus(phase, tuple(_conditions(phase, answer, failure, approval)), failure=failure, recovery=answer)


def _conditions(
    phase: RequestPhase, answer: RecoveryAnswer, failure: Failure | None, approval: Condition | None
) -> Iterator[Condition]:
    plan = answer.plan
    stands = f"the recovery is in phase {phase.value}"
    reason, message = (reason_of(failure.code), failure.message) if failure else (phase.value, stands)
    yield Condition("Accepted", holds=True, reason="Admitted", message="the etcd cluster runs in pods")
    if plan is None:
        yield Condition("Planned", holds=False, reason=reason, message=message)
    else:
        told = f"{plan.summary}. Data loss: {loss_label(plan.loses)}"
        yield Condition("Planned", holds=True, reason=reason_of(plan.way), message=told)
        yield approval or Condition(
            "Approved", holds=True, reason="Approved", message=f"plan {plan.digest} is approved"
        )
    yield Condition("Recovered", holds=phase is RequestPhase.COMPLETED, reason=phase.value, message=stands)
    has_failed = phase is RequestPhase.FAILED
    yield Condition("Failed", has_failed, *((reason, message) if has_failed else (phase.value, stands)))
