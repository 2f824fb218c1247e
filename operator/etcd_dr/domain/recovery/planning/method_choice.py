"""The rules that decide which recovery methods `restore` offers, and when it refuses to restore a snapshot.

`command` is the user's command line, for hints that add an option to it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from etcd_dr.domain.recovery.assessment import (
    Assessment,
    MemberAssessment,
    MemberVerdict,
    QuorumStatus,
    UserDeclaration,
)
from etcd_dr.domain.recovery.candidate import (
    DEFAULT_OPTIONS,
    SWITCH_FIELDS,
    Candidate,
    PlanOptions,
    RecoveryMethod,
    RestoreAlternative,
)
from etcd_dr.domain.recovery.planning.method_order import is_serving_without_data_loss
from etcd_dr.domain.recovery.planning.old_members import describe_unstoppable_members
from etcd_dr.domain.recovery.planning.planner import build_no_method_error
from etcd_dr.domain.recovery.planning.start_and_repair import describe_unbindable_members
from etcd_dr.domain.recovery.planning.survivor_choice import replay_problem
from etcd_dr.domain.snapshots.selection import AtRevision, AtTime, ById, Selector, parse_selector, parse_time_selector
from etcd_dr.errors import NodeUnreachable, NothingPossible
from etcd_dr.hints import ShellCommand, format_flags, hint, problem_advice, problem_summary

_UNINSPECTED_VERDICTS = (MemberVerdict.UNKNOWN, MemberVerdict.SAID_INTACT, MemberVerdict.SAID_LOST)
_DECLARATIONS = {"--assume-lost": UserDeclaration.LOST, "--assume-intact": UserDeclaration.INTACT}


@dataclass(frozen=True, slots=True)
class RecoveryChoice:
    """The user's recovery options, including the members declared lost or intact.

    `flags` is the equivalent command-line string, with a leading space. `is_point_confirmed` is true if the user has
    selected the restore point at a prompt.
    """

    statements: Mapping[str, UserDeclaration] = field(default_factory=dict)
    options: PlanOptions = DEFAULT_OPTIONS
    flags: str = ""
    is_point_confirmed: bool = False

    def with_options(self, **changes: Any) -> RecoveryChoice:
        return replace(self, options=replace(self.options, **changes))

    def with_restore_point(self, selector: Selector) -> RecoveryChoice:
        return replace(self.with_options(method=RecoveryMethod.RESTORE, selector=selector), is_point_confirmed=True)

    def with_required_flags(self, candidate: Candidate) -> RecoveryChoice:
        """Return the choice after the user has confirmed every flag that a candidate requires."""
        choice = self.with_options(method=candidate.method)
        if candidate.method is RecoveryMethod.RESTORE and self.options.selector is None:
            # Use the restore point that was displayed, even if a newer one exists by now.
            shown = (
                AtTime(candidate.restore_point.at)
                if candidate.restore_point is not None
                else parse_selector(candidate.target)
            )
            choice = choice.with_options(selector=shown)
        for flag in candidate.needs:
            choice = choice._with_flag(flag)  # noqa: SLF001 - the same class
        return replace(choice, flags="")

    def _with_flag(self, flag: str) -> RecoveryChoice:
        option, _, value = flag.rpartition(" ")
        if option in _DECLARATIONS:
            return replace(self, statements={**self.statements, value: _DECLARATIONS[option]})
        if option == "--snapshot":
            return self.with_options(selector=parse_selector(value))
        if option == "--volume":
            return self.with_options(volumes=(*self.options.volumes, value))
        if option:  # --method METHOD --member MEMBER
            return self.with_options(member=value)
        return self.with_options(**{SWITCH_FIELDS[flag]: True})


NO_CHOICE = RecoveryChoice()


def selector_of(alternative: RestoreAlternative) -> Selector:
    option, value = alternative.flags.split()
    if option == "--at-revision":
        return AtRevision(int(value))
    return parse_time_selector(value) if option == "--at" else parse_selector(value)


def undeclared_members(assessment: Assessment) -> list[MemberAssessment]:
    """Return the members whose state only the user can know."""
    return [m for m in assessment.members if m.verdict in _UNINSPECTED_VERDICTS and m.declaration is None]


def restore_candidate(candidates: Sequence[Candidate]) -> Candidate:
    return next(candidate for candidate in candidates if candidate.method is RecoveryMethod.RESTORE)


def recommended_candidate(candidates: Sequence[Candidate]) -> Candidate | None:
    return next((candidate for candidate in candidates if candidate.is_recommended), None)


def preferred_candidate(candidates: Sequence[Candidate], options: PlanOptions) -> Candidate | None:
    """Return the default among all methods: the one that the options select, or else the recommended one.

    If the user specified a restore point, the restore is the default even if it still requires confirmation.
    """

    def is_preferred(candidate: Candidate) -> bool:
        if options.method is None:
            return candidate.is_recommended
        if options.selector is not None and candidate.method is RecoveryMethod.RESTORE:
            return True
        return candidate.method is options.method and candidate.is_ready and options.member in ("", candidate.target)

    return next((candidate for candidate in candidates if candidate.is_possible and is_preferred(candidate)), None)


def harmless_start(alternatives: Sequence[Candidate], options: PlanOptions) -> Candidate | None:
    """Return the start method if it may run without a review: the user wants the newest data, and all of it exists."""
    start = recommended_candidate(alternatives)
    if start is None or start.method is not RecoveryMethod.START or options.selector is not None:
        return None
    return start if start.is_ready and start.keeps_data and not start.warnings else None


def explain_start_without_restore(restore: Candidate) -> str:
    """Tell a user who has stopped etcd for a rollback how to get one. `latest` will then have the unwanted data."""
    return hint(
        "no snapshot is restored, because the members still have their data. They are started with all their writes.",
        "To roll back instead, find an earlier snapshot with `etcd-dr snapshot list`, and specify its ID:",
        _with_data_loss(f"etcd-dr restore {restore.target or 'ID'}"),
    )


def raise_if_no_recovery_is_needed(
    assessment: Assessment, candidates: Sequence[Candidate], options: PlanOptions, *, command: str
) -> None:
    recommended = recommended_candidate(candidates)
    if recommended is not None and recommended.method is RecoveryMethod.NOTHING and not options.allow_data_loss:
        raise _has_quorum_error(assessment, "the cluster has quorum and needs no recovery", options, command)


def raise_if_address_is_lost(assessment: Assessment) -> None:
    if problem := describe_unbindable_members(assessment):
        raise NothingPossible(problem_summary(problem), subject=assessment.cluster, next_step=problem_advice(problem))


def raise_if_only_source_is_blocked(assessment: Assessment, candidates: Sequence[Candidate]) -> None:
    """If there is no snapshot but a member may have the data, report what prevents the rebuild."""
    rebuilds = [candidate for candidate in candidates if candidate.method is RecoveryMethod.REBUILD]
    has_source = any(rebuild.target for rebuild in rebuilds) or any(map(replay_problem, assessment.members))
    is_blocked = not restore_candidate(candidates).target and not any(rebuild.is_possible for rebuild in rebuilds)
    if assessment.quorum is QuorumStatus.LOST_FOR_GOOD and has_source and is_blocked:
        raise build_no_method_error(rebuilds, assessment, is_requested=True)


def raise_if_restore_is_blocked(
    assessment: Assessment, candidate: Candidate, options: PlanOptions, *, command: str
) -> None:
    if candidate.is_possible:
        if is_serving_without_data_loss(assessment) and not options.allow_data_loss:
            raise _has_quorum_error(assessment, "the cluster has quorum", options, command)
        return
    uninspected = [member for member in assessment.members if member.report is None]
    has_nodes = assessment.server is None and any(member.node for member in assessment.members)
    if has_nodes and (problem := describe_unstoppable_members(uninspected)):
        raise NodeUnreachable(problem_summary(problem), subject=assessment.cluster, next_step=problem_advice(problem))
    raise build_no_method_error([candidate], assessment, is_requested=True)


def another_method_error(assessment: Assessment, restore: Candidate, *, command: str) -> NothingPossible:
    """Return the error for a restore without prompts that would lose more data than another method."""
    declarations = {
        flag: [member.name for member in assessment.members if member.declaration is declaration]
        for flag, declaration in _DECLARATIONS.items()
    }
    next_step = hint(
        "To use the method that loses the least data, run the command in a terminal without --yes.",
        unattended_recovery_hint(format_flags(declarations)),
    )
    if restore.is_possible:
        next_step = hint(
            next_step, "To restore the snapshot and discard the newer data, run:", _with_data_loss(command)
        )
    cause = "another recovery method loses less data"
    if names := ", ".join(member.name for member in assessment.members if member.doubtful_keys):
        cause = f"the data on {names} may be damaged, and you must decide whether to use it"
    return NothingPossible(
        f"the restore was not started, because {cause}", subject=assessment.cluster, next_step=next_step
    )


def unattended_recovery_hint(plan_flags: str) -> str:
    return hint(
        "To recover without prompts, save a plan, review it, and run it:",
        ShellCommand(f"etcd-dr recover plan{plan_flags} -o json > NEW-FILE"),
        ShellCommand("etcd-dr recover run --plan NEW-FILE --yes"),
    )


def _has_quorum_error(assessment: Assessment, state: str, options: PlanOptions, command: str) -> NothingPossible:
    source = f"--from {options.selector.text}" if isinstance(options.selector, ById) else "--before-deletion"
    partial_restore = hint(
        "To restore only deleted keys, run:", ShellCommand(f"etcd-dr keys restore --prefix PREFIX {source}")
    )
    if assessment.kubernetes.has_data or assessment.platform.advice.distribution:
        partial_restore = hint(
            "To restore only a deleted namespace, run:",
            ShellCommand(f"etcd-dr objects restore -n NAMESPACE {source}"),
        )
    return NothingPossible(
        f"{state}. A restore would discard every write after the restore point",
        subject=assessment.cluster,
        next_step=hint(partial_restore, "To roll back the entire cluster, run:", _with_data_loss(command)),
    )


def _with_data_loss(command: str) -> ShellCommand:
    return ShellCommand(f"{command} --allow-data-loss")
