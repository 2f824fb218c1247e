"""Choose the surviving member from whose data a new cluster is built.

- Members are ranked by applied index, then term, then revision. Applied entries are committed and identical on all
  members (Raft's state machine safety). The term is secondary, because an isolated member increments it with every
  failed election. If an index is unknown (etcd 3.4 and older), only revisions are compared.
- A stopped member's data is its database together with its WAL (`workflows/wal_replay`).
- Members with incorrect data are excluded. A member that cannot start is eligible if its files yield a complete state.
  Members whose files could not be examined are reported, because they may have newer data.
"""

from __future__ import annotations

from dataclasses import dataclass

from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.members.observation import NOT_PROBED
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict
from etcd_dr.domain.recovery.candidate import NO_PRECONDITIONS, PlanOptions, Preconditions
from etcd_dr.domain.recovery.plan import SourceChoice
from etcd_dr.hints import hint


@dataclass(frozen=True, slots=True)
class SurvivorChoice:
    """The surviving member that was chosen for a rebuild, or the reason why no member is usable.

    `unreadable_advice` has a hint for each of the `unreadable_members`.
    """

    survivor: MemberAssessment | None
    reasons: tuple[str, ...] = ()
    preconditions: Preconditions = NO_PRECONDITIONS
    unreadable_members: tuple[MemberAssessment, ...] = ()
    unreadable_advice: tuple[str, ...] = ()


def choose_survivor(assessment: Assessment, options: PlanOptions) -> SurvivorChoice:
    survivors = [m for m in assessment.members if _is_usable_source(m)]
    newest_index = max((m.applied_index or 0 for m in survivors), default=0)
    others = (m for m in assessment.members if m not in survivors and _may_have_writes_after(m, newest_index))
    unreadable = tuple(filter(_has_unreadable_data, others))
    advice = tuple(_unreadable_data_advice(assessment, member) for member in unreadable)
    if not survivors:
        reason = "no member with usable data was found"
        if unreadable:
            reason = hint(f"cannot read the data of {', '.join(m.name for m in unreadable)}", *dict.fromkeys(advice))
        return SurvivorChoice(
            None, preconditions=Preconditions(reason), unreadable_members=unreadable, unreadable_advice=advice
        )
    has_applied_index = all(m.applied_index is not None for m in survivors)
    survivors.sort(key=lambda member: _survivor_sort_key(member, has_applied_index=has_applied_index))
    requested = next((m for m in survivors if m.name == options.member), None)
    if options.member and requested is None:
        names = ", ".join(m.name for m in survivors)
        return SurvivorChoice(
            None,
            preconditions=Preconditions(f"{options.member} has no usable data (members with usable data: {names})"),
            unreadable_members=unreadable,
            unreadable_advice=advice,
        )
    best = requested or survivors[0]
    reasons = [
        f"{best.name} ({_format_raft_position(best)}) was chosen over {m.name} ({_format_raft_position(m)})"
        for m in survivors
        if m is not best
    ]
    if reasons and has_applied_index and requested is None:
        reasons.append(
            "members apply only committed entries, so the member with the highest applied index has the newest "
            "data, regardless of its Raft term"
        )
    needs_confirmation = bool(assessment.data_conflict) and requested is None
    terms = (
        Preconditions.require_flags(f"--method rebuild --member {best.name}", assessment.data_conflict)
        if needs_confirmation
        else NO_PRECONDITIONS
    )
    return SurvivorChoice(best, tuple(reasons), terms, unreadable, advice)


def unreadable_member_notes(choice: SurvivorChoice) -> tuple[str, ...]:
    return tuple(
        hint(f"cannot read the data on {member.name}, which may be newer", advice)
        for member, advice in zip(choice.unreadable_members, choice.unreadable_advice, strict=True)
    )


def replay_problem(member: MemberAssessment) -> str:
    """Return why the member's WAL was not replayed, if the cause is not in the member's files."""
    result = member.inspection.replay if member.inspection is not None else NOT_PROBED
    if result.failure is not None:
        return hint(f"cannot copy the files of {member.name}: {result.failure.message}", result.failure.next_step)
    return result.value.obstacle if result.value is not None and result.value.can_be_retried else ""


def _unreadable_data_advice(assessment: Assessment, member: MemberAssessment) -> str:
    if problem := replay_problem(member):
        return hint(f"Note that {problem}")
    if member.data is not None and member.data.is_lost_on_exit:
        return (
            f"Do not stop etcd on {member.node}. Its data files were deleted and exist only while etcd keeps them "
            "open. To retry reading them, create the plan again."
        )
    return assessment.platform.inspection.unreadable_data_hint(member)


def _may_have_writes_after(member: MemberAssessment, index: int) -> bool:
    wal = member.readable_wal
    return wal is None or bool(wal.problem) or not index or wal.writes_after(index) > 0


def _has_unreadable_data(member: MemberAssessment) -> bool:
    data = member.data
    if member.verdict is MemberVerdict.DOWN or (member.verdict is MemberVerdict.DAMAGED and replay_problem(member)):
        return True
    if member.replay is not None:
        return False
    return member.verdict is MemberVerdict.DAMAGED and member.is_unresponsive and data is not None and data.peek is None


def _is_usable_source(member: MemberAssessment) -> bool:
    if not member.can_be_source or member.revision is None or not (member.endpoint or member.launch):
        return False
    version = EtcdVersion.parse(member.version or "")
    return member.verdict is not MemberVerdict.LEARNER or version is None or version.learner_serves_snapshots


def _survivor_sort_key(member: MemberAssessment, *, has_applied_index: bool) -> tuple[bool, int, int, int, int, str]:
    """Return a sort key that puts the member with the newest data first.

    If two members have equally recent data, a responding member is preferred, because it can stream a snapshot that
    includes a checksum. A damaged member comes last.
    """
    index = (member.applied_index or 0) if has_applied_index else 0
    term = (member.raft_term or 0) if has_applied_index else 0
    condition = (not member.verdict.is_reachable) + (member.verdict is MemberVerdict.DAMAGED)
    return (member.is_disputed, -index, -term, -(member.revision or 0), condition, member.name)


def _format_raft_position(member: MemberAssessment) -> str:
    term = member.raft_term
    index = member.applied_index
    return f"term {term or 'unknown'}, applied index {index or 'unknown'}, revision {member.revision}"


def survivor_source(survivor: MemberAssessment) -> SourceChoice:
    """Return a `SourceChoice` for recovering from a surviving member.

    The member's stored alarms are not known yet, so all alarm types are assumed to be active. A trailing checksum is
    expected only if the member is running, because streamed snapshots include it and copied database files do not.
    """
    return SourceChoice(
        kind="survivor",
        name=survivor.name,
        revision=survivor.revision,
        plain_size_bytes=survivor.source_bytes,
        alarms=("CORRUPT", "NOSPACE"),
        has_trailer=survivor.verdict.is_reachable,
        etcd_version=survivor.version,
    )
