"""Build the recovery candidates that create a new cluster from a surviving member or from a snapshot.

Both methods are intended for a permanent loss of quorum. Each candidate explains how the member's data compares with
the snapshot. If members have diverged, an additional rebuild candidate is created for each version of the data, and the
user must select it explicitly.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from etcd_dr.domain.cluster_fingerprint import ClusterMatch
from etcd_dr.domain.health.leftovers import format_offers
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import (
    NO_PRECONDITIONS,
    Ambiguity,
    Candidate,
    LogRestorePoint,
    PlanOptions,
    Preconditions,
    RecoveryMethod,
)
from etcd_dr.domain.recovery.data_loss.histories import (
    describe_histories,
    diverged_members,
    diverged_rebuild_loss,
    with_diverged_data,
)
from etcd_dr.domain.recovery.data_loss.later_writes import (
    LaterWrites,
    follows_recovery,
    may_have_been_bootstrapped_since,
    shares_history,
    writes_after_restore_point,
    writes_missing_on,
)
from etcd_dr.domain.recovery.data_loss.losses import (
    Loss,
    end_of_log_loss,
    explain_unknown_age,
    point_in_time_loss,
    restore_loss,
    restore_loss_after_data_loss,
    with_doubtful_keys,
    with_missing_data,
)
from etcd_dr.domain.recovery.data_loss.rebuild_loss import rebuild_loss
from etcd_dr.domain.recovery.inspection.regressions import find_newer_directories
from etcd_dr.domain.recovery.planning.etcd_versions import (
    VersionCompatibility,
    check_restore_tools,
)
from etcd_dr.domain.recovery.planning.history_choice import (
    describe_restore_point,
    find_ambiguous_history,
    find_moved_restore_point,
    find_moved_store,
    plausible_histories,
    repeated_flags,
    require_choice,
)
from etcd_dr.domain.recovery.planning.newer_data import find_unusable_data, with_unusable_data
from etcd_dr.domain.recovery.planning.past_failures import find_repeated_failure
from etcd_dr.domain.recovery.planning.situation import RecoverySituation
from etcd_dr.domain.recovery.planning.source_choice import (
    SnapshotChoice,
    choose_snapshot,
    describe_unreadable_stores,
    format_restore_point_flags,
    is_foreign,
    restores_end_of_log,
)
from etcd_dr.domain.recovery.planning.survivor_choice import SurvivorChoice, replay_problem, unreadable_member_notes
from etcd_dr.domain.snapshots.revision_bump import revision_of, revisions_per_second
from etcd_dr.domain.snapshots.selection import AtRevision, AtTime, ById
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import format_count, format_timestamp
from etcd_dr.hints import ShellCommand, hint

_DISCARDS_RUNNING_CLUSTER = "this method would discard the current data of a cluster that still has quorum"
_DISCARDS_INCOMPLETE_DATA = (
    "this method would discard the current data on a majority of the members. That data is incomplete, but it may "
    "include writes that exist nowhere else"
)
_DISCARDS_STOPPED_CLUSTER = (
    "this method would discard all writes after the restore point. A majority of the members still have their data "
    "and only need to be started"
)
_DISCARDS_AFTER_FAILED_START = (
    "this method would discard the current data on a majority of the members. They still have their data, but "
    "starting them has failed"
)
_DISCARDS_DIFFERING_CLUSTER = (
    "this method would stop a cluster that still has quorum, and replace the data of all members. The members have "
    "different data, and no majority agrees"
)
_FOREIGN_SNAPSHOT_LOSS = Loss(text="possibly all data, because the snapshot is from another etcd cluster")
_UNKNOWN_LOSS = Loss(text="unknown, because no data source is available")


@dataclass(frozen=True, slots=True)
class NewClusterCandidates:
    """The options for recreating the cluster from a surviving member or a snapshot.

    `has_unreadable_data` is true if a member's data could not be read and may be newer than every available source.
    """

    rebuild: Candidate
    restore: Candidate
    diverged_rebuilds: tuple[Candidate, ...]
    is_survivor_newer: bool
    has_unreadable_data: bool


def build_new_cluster_candidates(situation: RecoverySituation) -> NewClusterCandidates:
    """Build the rebuild and restore candidates.

    Raises SnapshotNotFound or SnapshotAmbiguous if the user's selector does not match exactly one snapshot.
    """
    assessment = situation.assessment
    options = situation.options
    catalog = situation.catalog
    if catalog.value is None:
        reason = f"cannot read the store: {catalog.failure.message}" if catalog.failure else "no store is configured"
        choice = SnapshotChoice(None, preconditions=Preconditions(reason))
    else:
        choice = choose_snapshot(
            catalog.value,
            known_cluster_ids=assessment.known_cluster_ids,
            options=options,
            log_result=situation.log_result,
            has_quorum=assessment.has_quorum,
        )

    survivors = situation.assessment.platform.planning.choose_survivor(situation)
    restore = _restore_candidate(situation, choice, survivors)
    is_survivor_newer = _is_survivor_newer(assessment, survivors.survivor, choice)
    if (ambiguity := _find_ambiguity(situation, restore, choice)) is not None:
        restore = require_choice(restore, ambiguity, flags=repeated_flags(restore, assessment, options))
        survivor_revision = survivors.survivor.revision if survivors.survivor is not None else None
        is_survivor_newer &= all((point.revision or 0) <= (survivor_revision or 0) for point in ambiguity.alternatives)
    return NewClusterCandidates(
        rebuild=_rebuild_candidate(situation, survivors, choice),
        restore=restore,
        diverged_rebuilds=tuple(_diverged_rebuild_candidates(situation)),
        is_survivor_newer=is_survivor_newer,
        has_unreadable_data=bool(survivors.unreadable_members),
    )


def _check_preconditions(
    situation: RecoverySituation, compatibility: VersionCompatibility, *, source_bytes: int
) -> Preconditions:
    versions = compatibility.preconditions
    if situation.assessment.server is not None:
        return versions  # The distribution's own commands create the cluster.
    tools = check_restore_tools(situation.tools, compatibility, must_bump=not situation.options.no_bump)
    return situation.assessment.platform.planning.check_preconditions(
        situation, versions=versions, tools=tools, source_bytes=source_bytes
    )


def _has_start_failed(situation: RecoverySituation) -> bool:
    """Return whether the members could regain quorum in principle, but starting them has already failed."""
    assessment = situation.assessment
    if assessment.quorum is not QuorumStatus.MAY_RETURN or not situation.past_recoveries:
        return False
    start = assessment.platform.planning.start_candidate(situation)
    return bool(find_repeated_failure(start, assessment, situation.past_recoveries))


def _find_ambiguity(situation: RecoverySituation, restore: Candidate, choice: SnapshotChoice) -> Ambiguity | None:
    catalog = situation.catalog.value
    if catalog is None or choice.snapshot is None:
        return None
    assessment = situation.assessment
    options = situation.options
    log = situation.log if restores_end_of_log(assessment, catalog, options) else None
    by_history = find_ambiguous_history(
        plausible_histories(catalog, options, has_quorum=assessment.has_quorum),
        options,
        log=log.without_mismatches(catalog.snapshots) if log is not None else None,
        are_concurrent=bool(catalog.rivals),
    )
    selected = describe_restore_point(choice.snapshot, restore.restore_point)
    offered = by_history or Ambiguity("", (selected,), planned=selected)
    ambiguity = find_moved_restore_point(offered, catalog, options, situation.past_recoveries) or by_history
    ambiguity = find_moved_store(ambiguity or offered, catalog, options) or ambiguity
    unusable = find_unusable_data(situation, choice, flags=repeated_flags(restore, assessment, options))
    return with_unusable_data(ambiguity or offered, unusable) if unusable else ambiguity


def _rebuild_candidate(
    situation: RecoverySituation, choice: SurvivorChoice, snapshot_choice: SnapshotChoice
) -> Candidate:
    assessment = situation.assessment
    survivor = choice.survivor
    if discard_warning := _discard_warning(assessment):
        old_cluster_preconditions = Preconditions(assessment.access_problem or discard_warning)
    else:
        old_cluster_preconditions = _check_old_cluster(assessment, allow_data_loss=False)
    if survivor is None:
        stop_command = assessment.platform.advice.stop_etcd
        stop_instructions = (
            hint(
                f"Stop etcd on {member.node}:",
                ShellCommand(assessment.platform.inspection.format_command(assessment, stop_command, member)),
                "Then create the plan again. This member may have newer data than any snapshot, but its data cannot "
                "be read while etcd is running.",
            )
            for member in choice.unreadable_members
            if (member.data is None or not member.data.is_lost_on_exit) and not replay_problem(member)
        )
        return Candidate(
            method=RecoveryMethod.REBUILD,
            summary="rebuild the cluster from a surviving member",
            obstacle=old_cluster_preconditions.obstacle or choice.preconditions.obstacle,
            loss=_UNKNOWN_LOSS,
            manual_steps=tuple(stop_instructions) if assessment.quorum is QuorumStatus.LOST_FOR_GOOD else (),
        )
    missing = writes_missing_on(assessment, situation.snapshots, survivor)
    loss = rebuild_loss(assessment, survivor, missing)
    preconditions = old_cluster_preconditions + choice.preconditions
    regression = assessment.regression
    if regression is None and _has_start_failed(situation):
        preconditions = _confirm_rebuild(situation.options, survivor, because=_DISCARDS_AFTER_FAILED_START)
    if assessment.has_quorum and assessment.comparison.members and not assessment.access_problem:
        preconditions = _confirm_rebuild(situation.options, survivor, because=_DISCARDS_DIFFERING_CLUSTER)
    if regression is not None and survivor.name in regression.survivors:
        preconditions = _confirm_rebuild(situation.options, survivor, because=_DISCARDS_INCOMPLETE_DATA)
        loss = Loss(
            text=f"all data that exists only on {', '.join(regression.emptied_members)}. Additional loss: {loss.text}"
        )
    return _candidate_from_member(
        situation,
        survivor,
        first=preconditions,
        reasons=_flatten_nonempty(
            choice.reasons,
            unreadable_member_notes(choice),
            _compare_with_store(assessment, survivor, snapshot_choice),
            (situation.rebuild_compatibility.note, describe_histories(assessment)),
            situation.new_membership.exclusion_notes,
        ),
        loss=with_diverged_data(loss, assessment),
    )


def _confirm_rebuild(options: PlanOptions, source: MemberAssessment, *, because: str) -> Preconditions:
    if options.method is RecoveryMethod.REBUILD and options.member == source.name:
        return NO_PRECONDITIONS
    return Preconditions.require_flags(f"--method rebuild --member {source.name}", because)


def _candidate_from_member(
    situation: RecoverySituation,
    member: MemberAssessment,
    *,
    first: Preconditions,
    last: Preconditions = NO_PRECONDITIONS,
    suffix: str = "",
    reasons: tuple[str, ...],
    loss: Loss,
) -> Candidate:
    rules = situation.assessment.platform.planning
    warnings = _flatten_nonempty(
        describe_unreadable_stores(situation.catalog.value),
        situation.assessment.comparison.problems,
        (replay_problem(member),),
        member.replay.warnings if member.replay is not None else (),
    )
    replay = member.replay
    origin = f"the data is built from {replay.origin}" if replay is not None and not replay.is_database_alone else ""
    size = member.source_bytes or 0
    preconditions = first + _check_preconditions(situation, situation.rebuild_compatibility, source_bytes=size) + last
    revision = f"revision {member.revision}" if member.revision is not None else "revision not yet known"

    # Manual steps either remove the obstacle or prepare the nodes for the recovery.
    manual_steps = (
        preconditions.manual_steps if preconditions.obstacle else rules.rebuild_instructions(situation, member)
    )

    return Candidate(
        **preconditions.candidate_fields(),
        manual_steps=manual_steps,
        method=RecoveryMethod.REBUILD,
        target=member.name,
        summary=f"rebuild the cluster from the data of {member.name} ({revision}){suffix}",
        warnings=warnings,
        reasons=_flatten_nonempty(warnings, (origin,), reasons),
        loss=with_doubtful_keys(loss, [member]),
        expected_seconds=rules.estimate_seconds(
            situation, source_seconds=size / situation.rates.snapshot_bytes_per_second, plain_bytes=size
        ),
        effects=rules.describe_effects(situation),
    )


def _diverged_rebuild_candidates(situation: RecoverySituation) -> Iterator[Candidate]:
    assessment = situation.assessment
    conflict = describe_histories(situation.assessment)

    def preference(member: MemberAssessment) -> tuple[bool, bool, int]:
        is_requested = member.name == situation.options.member
        return is_requested, member.snapshot_match is not ClusterMatch.DIFFERENT, member.revision or 0

    best: dict[tuple[int | None, int], MemberAssessment] = {}
    for member in diverged_members(assessment):
        current_best = best.get((member.data_cluster_id, member.separate_cluster))
        is_unreadable = member.revision is None and member.data is not None and bool(member.data.damage)
        if (
            member.node
            and not is_unreadable
            and (current_best is None or preference(member) > preference(current_best))
        ):
            best[member.data_cluster_id, member.separate_cluster] = member
    for source in best.values():
        yield _candidate_from_member(
            situation,
            source,
            first=Preconditions(assessment.access_problem),
            last=_confirm_rebuild(situation.options, source, because=conflict),
            suffix=", which has diverged from the other members",
            reasons=(conflict, *source.evidence[-1:]),
            loss=diverged_rebuild_loss(assessment, source),
        )


def _restore_candidate(situation: RecoverySituation, choice: SnapshotChoice, survivors: SurvivorChoice) -> Candidate:
    assessment = situation.assessment
    options = situation.options
    rules = situation.assessment.platform.planning
    snapshot = choice.snapshot
    is_rollback = isinstance(options.selector, AtTime | AtRevision | ById) or options.match_snapshot_version
    old_cluster_preconditions = _check_old_cluster(
        assessment, allow_data_loss=options.allow_data_loss, is_rollback=is_rollback
    )
    if _has_start_failed(situation) and old_cluster_preconditions.obstacle:
        confirmation = Preconditions.require_flags("--allow-data-loss", _DISCARDS_AFTER_FAILED_START)
        old_cluster_preconditions = NO_PRECONDITIONS if options.allow_data_loss else confirmation
    if snapshot is None:
        return Candidate(
            method=RecoveryMethod.RESTORE,
            summary="restore the cluster from a verified snapshot",
            obstacle=old_cluster_preconditions.obstacle or choice.preconditions.obstacle,
            loss=_UNKNOWN_LOSS,
        )
    database = snapshot.manifest.database
    restore_point = choice.restore_point if choice.restore_point is not None and choice.restore_point.changes else None
    size_bytes = database.size_bytes + (restore_point.size_bytes if restore_point else 0)
    compatibility = rules.check_snapshot_version(situation, snapshot)
    fetch_seconds = situation.rates.fetch_seconds(
        stored_bytes=snapshot.summary.stored_size_bytes, plain_bytes=size_bytes
    )
    preconditions = (
        old_cluster_preconditions
        + choice.preconditions
        + _confirm_unreplayed_members(survivors, options)
        + _confirm_newer_directories(assessment, snapshot, options)
        + _check_preconditions(situation, compatibility, source_bytes=size_bytes)
    )
    selector_flags = format_restore_point_flags(options.selector, str(snapshot.id), restore_point)
    later = writes_after_restore_point(
        assessment, situation.snapshots, snapshot, revision=choice.revision or revision_of(snapshot)
    )
    manual_restore_hint = hint(
        "Alternatively, restore the nodes manually. To download the snapshot and print the restore commands, run:",
        ShellCommand(f"etcd-dr snapshot download {selector_flags.removeprefix('--snapshot ')} --to etcd.db"),
    )
    summary = f"restore the cluster from snapshot {snapshot.id} (revision {database.revision})"
    if restore_point is not None:
        changes = f"snapshot {snapshot.id} and {format_count(restore_point.changes, 'later change')}"
        summary = (
            f"restore the cluster to {format_timestamp(restore_point.at)} (revision {restore_point.revision}) from "
            f"{changes}"
        )

    platform_warnings = rules.restore_warnings(situation, snapshot)
    unread_notes = unreadable_member_notes(survivors)
    manual_steps = preconditions.manual_steps
    # Do not suggest a manual restore if the old cluster may still have newer data.
    if situation.new_membership.preconditions.manual_steps and old_cluster_preconditions == NO_PRECONDITIONS:
        manual_steps = (*manual_steps, manual_restore_hint)

    return Candidate(
        **preconditions.candidate_fields(),
        manual_steps=manual_steps,
        method=RecoveryMethod.RESTORE,
        target=str(snapshot.id),
        named=selector_flags,
        switches=options.enabled_flags,
        restore_point=restore_point,
        summary=summary,
        warnings=_flatten_nonempty(platform_warnings, choice.warnings, choice.selection_warnings, unread_notes),
        selection_warnings=choice.selection_warnings,
        reasons=_flatten_nonempty(
            platform_warnings,
            choice.warnings,
            rules.restore_notes(assessment),
            choice.reasons,
            _compare_with_store(assessment, survivors.survivor, choice) if options.undo is None else (),
            unread_notes,
            _wrong_store_warnings(assessment),
            (compatibility.note, describe_histories(assessment)),
            situation.new_membership.exclusion_notes,
        ),
        loss=with_diverged_data(_restore_loss(situation, choice, snapshot, later), assessment),
        expected_seconds=rules.estimate_seconds(
            situation, source_seconds=fetch_seconds, plain_bytes=size_bytes, keys=database.live_keys
        ),
        effects=rules.describe_effects(situation),
    )


def _confirm_unreplayed_members(survivors: SurvivorChoice, options: PlanOptions) -> Preconditions:
    """Require consent if only a problem on this machine keeps a member's newer data from being used."""
    for member in survivors.unreadable_members:
        if (problem := replay_problem(member)) and not options.allow_data_loss:
            return Preconditions.require_flags(
                "--allow-data-loss", f"{member.name} may have newer data than the snapshot, but {problem}"
            )
    return NO_PRECONDITIONS


def _confirm_newer_directories(assessment: Assessment, snapshot: Snapshot, options: PlanOptions) -> Preconditions:
    """Require consent to restore a specified backup although a renamed directory may have newer data."""
    is_relevant = snapshot.summary.is_specified_backup and not assessment.has_source and not options.allow_data_loss
    if not is_relevant or not (newer := find_newer_directories(assessment, snapshot)):
        return NO_PRECONDITIONS
    return Preconditions.require_flags(
        "--allow-data-loss",
        hint(
            f"{newer[0].label} may have newer data than the backup (revision {revision_of(snapshot)})",
            format_offers(newer, now=assessment.assessed_at),
        ),
    )


def _logged_point(choice: SnapshotChoice) -> LogRestorePoint | None:
    """Return the restore point if the change log dates it, or None if only the snapshot does."""
    point = choice.restore_point
    return None if point is None or choice.snapshot is None or point.at == choice.snapshot.taken_at else point


def _restore_loss(situation: RecoverySituation, choice: SnapshotChoice, snapshot: Snapshot, later: LaterWrites) -> Loss:
    assessment = situation.assessment
    regression = situation.assessment.regression
    if is_foreign(snapshot, assessment.known_cluster_ids):
        return _FOREIGN_SNAPSHOT_LOSS
    point = _logged_point(choice)
    at = snapshot.current_at or snapshot.taken_at
    if point is not None:
        at = situation.log.current_at(point.at) if situation.log is not None else point.at
        if choice.log_result is not None and choice.log_result.unconfirmed_end is not None:
            at = min(at, choice.log_result.unconfirmed_end.limit(point.at))
    if regression is not None and not situation.is_from_rebootstrapped_cluster(snapshot):
        reason = explain_unknown_age(assessment, snapshot, situation.snapshots) if point is None else ""
        return restore_loss_after_data_loss(assessment, regression, at=at, unknown_age_reason=reason)
    if choice.log_result is None or point is None:
        write_rate = revisions_per_second(situation.snapshots)
        loss = restore_loss(assessment, snapshot, later, write_rate=write_rate, snapshots=situation.snapshots)
    elif situation.options.selector is not None:
        loss = point_in_time_loss(assessment, later, at=at, revision=point.revision)
    else:
        loss = end_of_log_loss(assessment, later, at=at, segment_interval=choice.log_result.segment_interval)
    return loss if regression is None else with_missing_data(loss, regression)


def _discard_warning(assessment: Assessment, *, is_rollback: bool = False) -> str:
    if assessment.has_quorum:
        return _DISCARDS_RUNNING_CLUSTER
    if assessment.regression:
        return _DISCARDS_INCOMPLETE_DATA
    return _DISCARDS_STOPPED_CLUSTER if is_rollback and assessment.quorum is QuorumStatus.MAY_RETURN else ""


def _check_old_cluster(assessment: Assessment, *, allow_data_loss: bool, is_rollback: bool = False) -> Preconditions:
    """Return the preconditions for replacing a cluster that has quorum or might regain it.

    `is_rollback` is true when restoring to a specific snapshot, time, revision or version. This deliberately discards later
    writes, so `--allow-data-loss` is accepted even if the members could simply be restarted.
    """
    if assessment.access_problem:
        return Preconditions(assessment.access_problem)
    if discard_warning := _discard_warning(assessment, is_rollback=is_rollback):
        return (
            NO_PRECONDITIONS if allow_data_loss else Preconditions.require_flags("--allow-data-loss", discard_warning)
        )
    match assessment.quorum:
        case QuorumStatus.LOST_FOR_GOOD:
            return NO_PRECONDITIONS
        case QuorumStatus.MAY_RETURN:
            return Preconditions(
                "a majority of the members still have their data. Start them to recover without data loss"
            )
        case _:
            reason = f"it is unknown whether quorum is permanently lost; {assessment.reason}"
            unknown_voters = [m for m in assessment.voters if m.verdict is MemberVerdict.UNKNOWN]
            if not unknown_voters:
                return Preconditions(reason)
            return Preconditions(
                required_flags=tuple(f"--assume-lost {member.name}" for member in unknown_voters),
                flag_reasons=(reason,),
            )


def _is_survivor_newer(
    assessment: Assessment, survivor: MemberAssessment | None, snapshot_choice: SnapshotChoice
) -> bool:
    """Return whether the surviving member's data is at least as recent as the restore point in the store.

    On Talos, the revision is unknown if the database could not be copied. The data is then assumed to be newer, unless
    the member is down and its last write is known to predate the restore point. The revision is checked before any node
    is wiped.
    """
    if survivor is None or snapshot_choice.revision is None or snapshot_choice.at is None:
        return survivor is not None
    snapshot = snapshot_choice.snapshot
    if snapshot is not None and is_foreign(snapshot, assessment.known_cluster_ids):
        return True  # The revisions of two clusters cannot be compared.
    if survivor.revision is not None:
        return survivor.revision >= snapshot_choice.revision
    at = snapshot.current_at if snapshot is not None and _logged_point(snapshot_choice) is None else snapshot_choice.at
    written_at = survivor.written_at
    return survivor.verdict.is_reachable or written_at is None or at is None or written_at >= at


def _compare_with_store(
    assessment: Assessment, survivor: MemberAssessment | None, choice: SnapshotChoice
) -> tuple[str, ...]:
    stored_revision = choice.revision
    snapshot = choice.snapshot
    if survivor is None or survivor.revision is None or stored_revision is None or snapshot is None:
        return ()
    if follows_recovery(assessment, survivor, snapshot):
        return (
            (f"the data on {survivor.name} is newer than {choice.description}, which predates an earlier recovery"),
        )
    ahead = assessment.revisions_between(*sorted((survivor.revision, stored_revision)))
    if ahead is None:
        return (
            (
                f"cannot compare {choice.description} with the data on {survivor.name}. The member's data does not "
                "include the revision bump from an earlier recovery"
            ),
        )
    if assessment.regression is not None and survivor.name not in assessment.regression.survivors:
        return ()  # The assessment already reports that the member has lost its data.
    if not shares_history(assessment, survivor, snapshot):
        return (
            (
                f"the data on {survivor.name} has diverged from {choice.description}, so their revisions cannot be "
                "compared"
            ),
        )
    if may_have_been_bootstrapped_since(assessment, snapshot):
        return (
            (
                f"{survivor.name} is at revision {survivor.revision}, and {choice.description} is at revision "
                f"{stored_revision}"
            ),
        )
    if survivor.revision == stored_revision:
        return (f"{survivor.name} and {choice.description} are at the same revision",)
    if survivor.revision > stored_revision:
        lead = f"{survivor.name} is {format_count(ahead, 'revision')} ahead of {choice.description}"
        is_stated_as_loss = assessment.has_quorum and assessment.regression is None
        return () if is_stated_as_loss else (lead,)
    return (
        (
            f"{choice.description} is {format_count(ahead, 'revision')} ahead of {survivor.name}, the most up-to-date "
            "surviving member"
        ),
    )


def _wrong_store_warnings(assessment: Assessment) -> tuple[str, ...]:
    if any(member.can_be_source for member in assessment.members):
        return ()
    return tuple(
        hint(
            m.evidence[-1],
            "The store does not match the data on the members and may belong to a different cluster. Check the "
            "store location and the cluster name in the configuration. If both are correct, run:",
            ShellCommand("etcd-dr recover run --method restore"),
        )
        for m in assessment.foreign_members
    )


def _flatten_nonempty(*groups: Iterable[str]) -> tuple[str, ...]:
    return tuple(sentence for group in groups for sentence in group if sentence)
