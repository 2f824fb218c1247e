"""Build the recovery candidates that create a new cluster from a surviving member or from a snapshot.

Both methods are intended for a permanent loss of quorum, and each candidate explains how its source compares with the
other. If members have diverged, each version of the data gets an additional rebuild candidate, which the user must
select explicitly.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.members.observation import Answer
from etcd_dr.domain.nodes.disk_space import built_bytes
from etcd_dr.domain.nodes.platforms import platform_named
from etcd_dr.domain.recovery import talos
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import DEFAULT_OPTIONS, NO_TERMS, Candidate, NodeEffect, PlanOptions, Terms, Way
from etcd_dr.domain.recovery.discarded_writes import GivenUp
from etcd_dr.domain.recovery.estimates import short_of_room
from etcd_dr.domain.recovery.histories import history_text, loss_of_going_back, rivals, with_rivals
from etcd_dr.domain.recovery.later_writes import (
    LaterWrites,
    follows_recovery,
    may_have_been_bootstrapped_since,
    shares_history,
    writes_after_restore_point,
    writes_missing_on,
)
from etcd_dr.domain.recovery.losses import (
    Loss,
    loss_behind_log,
    loss_of_going_to,
    rebuild_loss,
    restore_loss,
    restore_loss_after_data_loss,
    with_missing_data,
)
from etcd_dr.domain.recovery.new_cluster import DatabaseUse, NewMembers, choose_new_members, raise_quota
from etcd_dr.domain.recovery.source_choice import (
    LogReading,
    SnapshotChoice,
    SurvivorChoice,
    choose_snapshot,
    choose_survivor,
    flags_naming,
    unread_reasons,
)
from etcd_dr.domain.recovery.versions import VersionFit, fit_versions, tool_terms
from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.domain.snapshots.raised_revisions import revision_of, revisions_per_second
from etcd_dr.domain.snapshots.restore_rates import Rates
from etcd_dr.domain.snapshots.selection import AtRevision, AtTime
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import count, moment
from etcd_dr.hints import ShellCommand, hint

_WOULD_THROW_AWAY = "this method would discard the current data of a cluster that still has quorum"
_WOULD_GIVE_UP_THE_REST = (
    "this method would discard the current data on a majority of the members. That data is incomplete, but it may "
    "include writes that exist nowhere else"
)
_WOULD_NOT_BE_STARTED = (
    "this method would discard all writes after the restore point. A majority of the members still have their data "
    "and only need to be started"
)
_UNKNOWN_LOSS = Loss(text="unknown, because no data source is available")


@dataclass(frozen=True, slots=True)
class NewClusterOptions:
    """The rebuild and restore candidates, with the facts needed to recommend one.

    `diverged_rebuilds` contains a candidate for each diverged version of the data. `has_unreadable_data` is true if a
    member has data that could not be read and may be newer than every available source.
    """

    rebuild: Candidate
    restore: Candidate
    other_histories: tuple[Candidate, ...]
    is_survivor_newer: bool
    has_unread: bool


@dataclass(frozen=True, slots=True)
class Situation:
    """The inputs for building recovery candidates.

    `tools` lists the available etcdutl versions, or is None if they were not checked. `quota_usage` is keyed by member
    ID. `log_result` is the result of reading the change log.
    """

    assessment: Assessment
    catalogue: Answer[Catalogue]
    options: PlanOptions = DEFAULT_OPTIONS
    tools: Sequence[EtcdVersion] | None = None
    uses: Mapping[int, DatabaseUse] = field(default_factory=dict)
    logged: LogReading | None = None

    @property
    def snapshots(self) -> tuple[Snapshot, ...]:
        return self.catalogue.value.snapshots if self.catalogue.value else ()

    def is_of_emptied_cluster(self, snapshot: Snapshot) -> bool:
        """Return whether the snapshot was taken after the cluster was bootstrapped again without its data."""
        rebootstrap = self.catalogue.value.new_beginning if self.catalogue.value else None
        return rebootstrap is not None and rebootstrap.lacks_data(snapshot)

    @property
    def rates(self) -> Rates:
        return Rates.observed(self.snapshots, platform=self.assessment.platform)

    @property
    def planned(self) -> NewMembers:
        """The members that a new cluster would have."""
        return choose_new_members(self.assessment)

    @property
    def fit(self) -> VersionFit:
        """The etcd version compatibility for a rebuild from the cluster's own data."""
        return fit_versions(self.assessment, self.planned, None, allow_other_minor=True)

    def terms(self, fit: VersionFit, *, source_bytes: int) -> Terms:
        """Return the unmet preconditions for creating a new cluster on these nodes."""
        if self.assessment.server is not None:
            return fit.terms  # The distribution's own commands create the cluster.
        tools = tool_terms(self.tools, fit, must_bump=not self.options.no_bump)
        if self.assessment.is_talos:
            # Report a missing etcdutl first. The other obstacles may ask the user to confirm data loss, which is
            # pointless if the recovery cannot run.
            return tools + talos.new_cluster_terms(self.assessment, self.planned, source_bytes) + fit.terms
        required_bytes = dict.fromkeys(self.planned.nodes, built_bytes(source_bytes))
        disk_space = Terms("; ".join(short_of_room(self.assessment, required_bytes)))
        return self.planned.terms + fit.terms + tools + disk_space

    def seconds(self, *, source_seconds: float, plain_bytes: int, keys: int | None = None) -> float | None:
        """Estimate the recovery's duration, including `source_seconds` for fetching the data.

        Returns None on Talos, for which there are no measurements.
        """
        if self.assessment.is_talos:
            return None
        rates = self.rates
        member_count = len(self.planned.members)
        build_seconds = rates.build_seconds(plain_bytes=plain_bytes)
        upload_seconds = plain_bytes * member_count / rates.place_bytes_per_second
        shutdown_seconds = rates.fence_seconds + rates.stop_seconds
        finish_seconds = rates.serve_seconds(keys=keys) + plain_bytes / rates.snapshot_bytes_per_second
        return (
            source_seconds
            + max(build_seconds, rates.fence_seconds)
            + shutdown_seconds
            + upload_seconds
            + finish_seconds
        )

    @property
    def effects(self) -> tuple[NodeEffect, ...]:
        if self.assessment.is_talos:
            return talos.effects_of_new_cluster(self.assessment, self.planned)
        empty_nodes = {m.node for m in self.assessment.members if m.is_empty}
        effects = []
        for member in self.planned.members:
            stop = f"stop {', '.join(member.writers)} and etcd" if member.writers else "stop etcd"
            move = "" if member.node in empty_nodes else ", move the old data aside"
            effects.append(
                NodeEffect(node=member.node, effect=f"{stop}{move}, then start etcd with the recovered data")
            )
        return tuple(effects)


def new_cluster_options(situation: Situation) -> NewClusterOptions:
    """Build the rebuild and restore candidates.

    Raises SnapshotNotFound or SnapshotAmbiguous if the user's selector does not match exactly one snapshot.
    """
    assessment = situation.assessment
    options = situation.options
    catalogue = situation.catalogue
    if catalogue.value is None:
        reason = (
            f"cannot read the store: {catalogue.failure.message}" if catalogue.failure else "no store is configured"
        )
        choice = SnapshotChoice(None, terms=Terms(reason))
    else:
        known_ids = assessment.known_cluster_ids
        choice = choose_snapshot(catalogue.value, known_cluster_ids=known_ids, options=options, logged=situation.logged)

    if assessment.is_talos:
        survivors = talos.choose_survivor(assessment, options)
    else:
        survivors = choose_survivor(assessment, options)
    return NewClusterOptions(
        rebuild=_rebuild(situation, survivors, choice),
        restore=_restore(situation, choice, survivors),
        other_histories=() if assessment.is_talos else tuple(_go_back(situation)),
        is_survivor_newer=_is_newer(survivors.survivor, choice),
        has_unread=bool(survivors.unread),
    )


def _rebuild(situation: Situation, choice: SurvivorChoice, snapshot_choice: SnapshotChoice) -> Candidate:
    assessment = situation.assessment
    survivor = choice.survivor
    if discard_warning := _given_up(assessment):
        old_cluster_preconditions = Terms(assessment.blinded or discard_warning)
    else:
        old_cluster_preconditions = _old_cluster_terms(assessment, roll_back=False)
    if survivor is None:
        stop_command = platform_named(assessment.platform).stop_etcd
        stop_instructions = (
            hint(
                f"Stop etcd on {member.node}:",
                ShellCommand(assessment.pasted(stop_command, member)),
                "Then create the plan again. This member may have newer data than any snapshot, but its data cannot "
                "be read while etcd is running.",
            )
            for member in choice.unread
            if member.data is None or not member.data.lives_in_process
        )
        return Candidate(
            way=Way.REBUILD,
            summary="rebuild the cluster from a surviving member",
            obstacle=old_cluster_preconditions.obstacle or choice.terms.obstacle,
            loss=_UNKNOWN_LOSS,
            manual_steps=tuple(stop_instructions) if assessment.quorum is QuorumStatus.LOST_FOR_GOOD else (),
        )
    loss = rebuild_loss(assessment, survivor, writes_missing_on(assessment, situation.snapshots, survivor))
    preconditions = old_cluster_preconditions + choice.terms
    regression = assessment.setback
    if regression is not None and survivor.name in regression.survivors:
        preconditions = _confirm_rebuild(situation.options, survivor, because=_WOULD_GIVE_UP_THE_REST)
        loss = Loss(
            text=f"all data that exists only on {', '.join(regression.emptied_members)}. Additional loss: {loss.text}"
        )
    return _from_data_of(
        situation,
        survivor,
        first=preconditions,
        reasons=_sentences(
            choice.reasons,
            unread_reasons(choice),
            _against_stored(assessment, survivor, snapshot_choice),
            (situation.fit.note, history_text(assessment)),
            situation.planned.left_out,
        ),
        loss=with_rivals(loss, assessment),
    )


def _confirm_rebuild(options: PlanOptions, source: MemberAssessment, *, because: str) -> Terms:
    """Require the user to specify both the rebuild method and its source."""
    if options.way is Way.REBUILD and options.member == source.name:
        return NO_TERMS
    return Terms.flag(f"--method rebuild --member {source.name}", because)


def _from_data_of(
    situation: Situation,
    member: MemberAssessment,
    *,
    first: Terms,
    last: Terms = NO_TERMS,
    suffix: str = "",
    reasons: tuple[str, ...],
    loss: Loss,
) -> Candidate:
    size = member.database_bytes or 0
    preconditions = first + situation.terms(situation.fit, source_bytes=size) + last
    revision = f"revision {member.revision}" if member.revision is not None else "revision not yet known"

    # Manual steps either remove the obstacle or prepare the nodes for the recovery.
    if preconditions.obstacle or situation.assessment.is_talos:
        manual_steps = preconditions.hands
    else:
        manual_steps = raise_quota(situation.assessment, member, situation.planned.nodes, situation.uses)

    return Candidate(
        **preconditions.fields(),
        manual_steps=manual_steps,
        way=Way.REBUILD,
        target=member.name,
        summary=f"rebuild the cluster from the data of {member.name} ({revision}){suffix}",
        reasons=reasons,
        loss=loss,
        expected_seconds=situation.seconds(
            source_seconds=size / situation.rates.snapshot_bytes_per_second, plain_bytes=size
        ),
        effects=situation.effects,
    )


def _go_back(situation: Situation) -> Iterator[Candidate]:
    """Yield a rebuild candidate for each diverged version of the data.

    The source is the member with the highest revision among those that have a configured node.
    """
    assessment = situation.assessment
    conflict = history_text(situation.assessment)
    best: dict[tuple[int | None, bool], MemberAssessment] = {}
    for member in rivals(assessment):
        current_best = best.get((member.history, member.began_anew))
        if member.node and (current_best is None or (member.revision or 0) > (current_best.revision or 0)):
            best[member.history, member.began_anew] = member
    for source in best.values():
        yield _from_data_of(
            situation,
            source,
            first=Terms(assessment.blinded),
            last=_confirm_rebuild(situation.options, source, because=conflict),
            suffix=", which has diverged from the other members",
            reasons=(conflict, *source.evidence[-1:]),
            loss=loss_of_going_back(assessment, source),
        )


def _restore(situation: Situation, choice: SnapshotChoice, survivors: SurvivorChoice) -> Candidate:
    assessment = situation.assessment
    options = situation.options
    snapshot = choice.snapshot
    is_point_in_time = isinstance(options.selector, AtTime | AtRevision)
    old_cluster_preconditions = _old_cluster_terms(assessment, roll_back=options.roll_back, goes_back=is_point_in_time)
    if snapshot is None:
        return Candidate(
            way=Way.RESTORE,
            summary="restore the cluster from a verified snapshot",
            obstacle=old_cluster_preconditions.obstacle or choice.terms.obstacle,
            loss=_UNKNOWN_LOSS,
        )
    database = snapshot.manifest.database
    restore_point = choice.moment if choice.moment is not None and choice.moment.changes else None
    size_bytes = database.size_bytes + (restore_point.size_bytes if restore_point else 0)
    compatibility = fit_versions(assessment, situation.planned, snapshot, allow_other_minor=options.other_minor)
    fetch_seconds = situation.rates.fetch_seconds(
        stored_bytes=snapshot.summary.stored_size_bytes, plain_bytes=size_bytes
    )
    preconditions = old_cluster_preconditions + choice.terms + situation.terms(compatibility, source_bytes=size_bytes)
    selector_flags = flags_naming(options.selector, str(snapshot.id), restore_point)
    later = writes_after_restore_point(
        assessment, situation.snapshots, snapshot, revision=choice.revision or revision_of(snapshot)
    )
    manual_restore_hint = hint(
        "Alternatively, restore the nodes manually. To download the snapshot and print the restore commands, run:",
        ShellCommand(f"etcd-dr snapshot fetch {selector_flags.removeprefix('--snapshot ')} --to etcd.db"),
    )
    summary = f"restore the cluster from snapshot {snapshot.id} (revision {database.revision})"
    if restore_point is not None:
        changes = f"snapshot {snapshot.id} and {count(restore_point.changes, 'later change')}"
        summary = (
            f"restore the cluster to {moment(restore_point.at)} (revision {restore_point.revision}) from {changes}"
        )

    manual_steps = preconditions.hands
    # Do not suggest a manual restore if the old cluster may still have newer data.
    if situation.planned.terms.hands and old_cluster_preconditions == NO_TERMS:
        manual_steps = (*manual_steps, manual_restore_hint)

    return Candidate(
        **preconditions.fields(),
        manual_steps=manual_steps,
        way=Way.RESTORE,
        target=str(snapshot.id),
        named=selector_flags,
        switches=options.switches,
        moment=restore_point,
        given_up=_discarded_changes(choice, later),
        summary=summary,
        warnings=choice.warnings,
        reasons=_sentences(
            choice.warnings,
            _other_readings(assessment),
            choice.reasons,
            _against_stored(assessment, survivors.survivor, choice),
            unread_reasons(survivors),
            _right_store(assessment),
            (compatibility.note, history_text(assessment), _smaller_way(assessment, choice)),
            situation.planned.left_out,
        ),
        loss=with_rivals(_restore_loss(situation, choice, snapshot, later), assessment),
        expected_seconds=situation.seconds(
            source_seconds=fetch_seconds, plain_bytes=size_bytes, keys=database.live_keys
        ),
        effects=situation.effects,
    )


def _smaller_way(assessment: Assessment, choice: SnapshotChoice) -> str:
    """Suggest restoring deleted objects instead of rolling back a running cluster, or return an empty string."""
    discarded = choice.logged.given_up if choice.logged is not None else None
    if discarded is None or not assessment.is_held:
        return ""
    namespace = next((row.namespace for row in discarded.kinds if row.comes_back and row.namespace), None)
    if namespace is None:
        return ""
    return hint(
        "you can restore individual namespaces without rolling back the rest of the cluster:",
        ShellCommand(f"etcd-dr objects restore -n {namespace} --before-deletion"),
    )


def _discarded_changes(choice: SnapshotChoice, later: LaterWrites) -> GivenUp | None:
    """Return the summary of the discarded writes, with a note if it may be incomplete."""
    discarded = choice.logged.given_up if choice.logged is not None else None
    if discarded is None or not later.unknown_because:
        return discarded
    note = f"the restore may discard writes that are not listed here, because {later.unknown_because}"
    return discarded.model_copy(update={"notes": (*discarded.notes, note)})


def _restore_loss(situation: Situation, choice: SnapshotChoice, snapshot: Snapshot, later: LaterWrites) -> Loss:
    assessment = situation.assessment
    regression = situation.assessment.setback
    if regression is not None and not situation.is_of_emptied_cluster(snapshot):
        return restore_loss_after_data_loss(assessment, regression, at=choice.at or snapshot.taken_at)
    if choice.logged is None or choice.moment is None or choice.moment.at == snapshot.taken_at:
        loss = restore_loss(assessment, snapshot, later, pace=revisions_per_second(situation.snapshots))
    elif situation.options.selector is not None:
        loss = loss_of_going_to(assessment, later, at=choice.moment.at, revision=choice.moment.revision)
    else:
        loss = loss_behind_log(assessment, later, at=choice.moment.at, pause=choice.logged.pause)
    return loss if regression is None else with_missing_data(loss, regression)


def _other_readings(assessment: Assessment) -> Iterator[str]:
    """Yield a warning that an unmounted disk could explain the empty or missing data directories."""
    empty = [m.node for m in assessment.members if m.is_empty]
    if empty and not assessment.is_talos:
        yield (
            f"check that the data disk is mounted on {', '.join(empty)}. If it is not, mount the disk instead of "
            "restoring a snapshot. A restore would lose data"
        )


def _given_up(assessment: Assessment, *, goes_back: bool = False) -> str:
    """Return a warning if a new cluster would discard data that the old cluster can serve, or an empty string."""
    if assessment.is_held:
        return _WOULD_THROW_AWAY
    if assessment.is_talos:
        return ""
    if assessment.setback:
        return _WOULD_GIVE_UP_THE_REST
    return _WOULD_NOT_BE_STARTED if goes_back and assessment.quorum is QuorumStatus.MAY_RETURN else ""


def _old_cluster_terms(assessment: Assessment, *, roll_back: bool, goes_back: bool = False) -> Terms:
    """Return the preconditions for replacing a cluster that has quorum, may regain it or is in an unknown state.

    `is_point_in_time` is true if the user specified a time or revision. The user then intends to discard later writes,
    so `--roll-back` is accepted even if the members were only stopped.
    """
    if assessment.blinded:
        return Terms(assessment.blinded)
    if assessment.is_held and assessment.is_talos:
        return Terms(
            "the cluster has quorum. etcd-dr does not wipe the nodes of a running Talos cluster, because a wipe "
            "cannot be undone"
        )
    if discard_warning := _given_up(assessment, goes_back=goes_back):
        return NO_TERMS if roll_back else Terms.flag("--roll-back", discard_warning)
    match assessment.quorum:
        case QuorumStatus.LOST_FOR_GOOD:
            return NO_TERMS
        case QuorumStatus.MAY_RETURN:
            return Terms("a majority of the members still have their data. Start them to recover without data loss")
        case _:
            reason = f"it is unknown whether quorum is permanently lost; {assessment.reason}"
            unknown_voters = [m for m in assessment.voters if m.verdict is MemberVerdict.UNKNOWN]
            if not unknown_voters:
                return Terms(reason)
            return Terms(needs=tuple(f"--lost {member.name}" for member in unknown_voters), because=(reason,))


def _is_newer(survivor: MemberAssessment | None, snapshot_choice: SnapshotChoice) -> bool:
    """Return whether the survivor's data is at least as recent as the restore point in the store.

    Talos does not report member revisions. In that case, the survivor is assumed to be newer unless it is down and its
    last write predates the restore point. The recovery reads the actual revision before it wipes any node.
    """
    if survivor is None or snapshot_choice.revision is None or snapshot_choice.at is None:
        return survivor is not None
    if survivor.revision is not None:
        return survivor.revision >= snapshot_choice.revision
    written_at = survivor.written_at
    return survivor.verdict.answers or written_at is None or written_at >= snapshot_choice.at


def _against_stored(
    assessment: Assessment, survivor: MemberAssessment | None, choice: SnapshotChoice
) -> tuple[str, ...]:
    stored_revision = choice.revision
    snapshot = choice.snapshot
    if survivor is None or survivor.revision is None or stored_revision is None or snapshot is None:
        return ()
    if follows_recovery(assessment, survivor, snapshot):
        return ((f"the data on {survivor.name} is newer than {choice.words}, which predates an earlier recovery"),)
    ahead = assessment.revisions_between(*sorted((survivor.revision, stored_revision)))
    if ahead is None:
        return (
            (
                f"cannot compare {choice.words} with the data on {survivor.name}. The member's data does not "
                "include the revision bump from an earlier recovery"
            ),
        )
    has_lost_data = assessment.setback is not None and survivor.name not in assessment.setback.survivors
    if has_lost_data or not shares_history(assessment, survivor, snapshot):
        return (
            (f"the data on {survivor.name} has diverged from {choice.words}, so their revisions cannot be compared"),
        )
    if may_have_been_bootstrapped_since(assessment, snapshot):
        return (
            f"{survivor.name} is at revision {survivor.revision}, and {choice.words} is at revision {stored_revision}",
        )
    if survivor.revision == stored_revision:
        return (f"{survivor.name} and {choice.words} are at the same revision",)
    if survivor.revision > stored_revision:
        return (f"{survivor.name} is {count(ahead, 'revision')} ahead of {choice.words}",)
    return (
        f"{choice.words} is {count(ahead, 'revision')} ahead of {survivor.name}, the most up-to-date surviving member",
    )


def _right_store(assessment: Assessment) -> tuple[str, ...]:
    """Warn that the store may belong to a different cluster if only foreign data remains on the members."""
    if any(member.can_be_source for member in assessment.members):
        return ()
    return tuple(
        hint(
            m.evidence[-1],
            "The store does not match the data on the members and may belong to a different cluster. Check the "
            "store location and the cluster name in the configuration. If both are correct, specify --method "
            "restore to restore from the store.",
        )
        for m in assessment.rivals
    )


def _sentences(*groups: Iterable[str]) -> tuple[str, ...]:
    return tuple(sentence for group in groups for sentence in group if sentence)
