"""The options that make a new cluster: from the data of a survivor, and from a snapshot.

- Both are for a quorum that is lost for good. Each says what the other source has more or less.
- Where data of another history is there, going back to that one is an option of its own, which only a person can
  choose.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from etcd_dr.domain.cluster import EtcdVersion
from etcd_dr.domain.members.observation import Answer
from etcd_dr.domain.nodes.disk_space import built_bytes
from etcd_dr.domain.nodes.platforms import platform_named
from etcd_dr.domain.recovery import talos
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import DEFAULT_OPTIONS, NO_TERMS, Candidate, NodeEffect, PlanOptions, Terms, Way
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
    GivenUp,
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
    VersionFit,
    choose_snapshot,
    choose_survivor,
    fit_versions,
    flags_naming,
    tool_terms,
    unread_reasons,
)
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
    """`other_histories` has one rebuild for each history that the data of others is of. `has_unread`: a member's
    data is there and could not be read, so that it may have more than any source."""

    rebuild: Candidate
    restore: Candidate
    other_histories: tuple[Candidate, ...]
    is_survivor_newer: bool
    has_unread: bool


@dataclass(frozen=True, slots=True)
class Situation:
    """All that the options of a recovery rest on.

    `tools` are the versions of etcdutl at hand, None: not looked for. `uses` are what members say of their databases,
    by id. `logged` is what was read of the log of changes.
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
        beginning = self.catalogue.value.new_beginning if self.catalogue.value else None
        return beginning is not None and beginning.lacks_data(snapshot)

    @property
    def rates(self) -> Rates:
        return Rates.observed(self.snapshots, platform=self.assessment.platform)

    @property
    def planned(self) -> NewMembers:
        """Who would take part in a new cluster."""
        return choose_new_members(self.assessment)

    @property
    def fit(self) -> VersionFit:
        """How the versions fit where the source is the cluster's own data."""
        return fit_versions(self.assessment, self.planned, None, allow_other_minor=True)

    def terms(self, fit: VersionFit, *, source_bytes: int) -> Terms:
        """Return what any new cluster on these nodes depends on."""
        if self.assessment.server is not None:
            return fit.terms  # its own commands make the cluster
        tools = tool_terms(self.tools, fit, must_bump=not self.options.no_bump)
        if self.assessment.is_talos:
            # The tool first: what else stands against it may ask for a word about data, and helps nobody without the tool.
            return tools + talos.new_cluster_terms(self.assessment, self.planned, source_bytes) + fit.terms
        needed = dict.fromkeys(self.planned.nodes, built_bytes(source_bytes))
        room = Terms("; ".join(short_of_room(self.assessment, needed)))
        return self.planned.terms + fit.terms + tools + room

    def seconds(self, *, source_seconds: float, plain_bytes: int, keys: int | None = None) -> float | None:
        """Return how long it takes on top of having the source; None on Talos, where nothing was measured."""
        if self.assessment.is_talos:
            return None
        rates = self.rates
        members = len(self.planned.members)
        built = rates.build_seconds(plain_bytes=plain_bytes)
        placed = plain_bytes * members / rates.place_bytes_per_second
        before = rates.fence_seconds + rates.stop_seconds
        after = rates.serve_seconds(keys=keys) + plain_bytes / rates.snapshot_bytes_per_second
        return source_seconds + max(built, rates.fence_seconds) + before + placed + after

    @property
    def effects(self) -> tuple[NodeEffect, ...]:
        if self.assessment.is_talos:
            return talos.effects_of_new_cluster(self.assessment, self.planned)
        empty = {m.node for m in self.assessment.members if m.is_empty}
        effects = []
        for new in self.planned.members:
            stop = f"stop {', '.join(new.writers)} and etcd" if new.writers else "stop etcd"
            move = "" if new.node in empty else ", move the old data aside"
            effects.append(NodeEffect(node=new.node, effect=f"{stop}{move}, then start etcd with the recovered data"))
        return tuple(effects)


def new_cluster_options(case: Situation) -> NewClusterOptions:
    """Return the options. Raises SnapshotNotFound, SnapshotAmbiguous where a snapshot is named that is not there."""
    assessment = case.assessment
    options = case.options
    catalogue = case.catalogue
    if catalogue.value is None:
        why = f"cannot read the store: {catalogue.failure.message}" if catalogue.failure else "no store is configured"
        choice = SnapshotChoice(None, terms=Terms(why))
    else:
        known = assessment.known_cluster_ids
        choice = choose_snapshot(catalogue.value, known_cluster_ids=known, options=options, logged=case.logged)
    survivors = (talos.choose_survivor if assessment.is_talos else choose_survivor)(assessment, options)
    return NewClusterOptions(
        rebuild=_rebuild(case, survivors, choice),
        restore=_restore(case, choice, survivors),
        other_histories=() if assessment.is_talos else tuple(_go_back(case)),
        is_survivor_newer=_is_newer(survivors.survivor, choice),
        has_unread=bool(survivors.unread),
    )


def _rebuild(case: Situation, choice: SurvivorChoice, stored: SnapshotChoice) -> Candidate:
    assessment = case.assessment
    survivor = choice.survivor
    given_up = _given_up(assessment)
    old_cluster = Terms(assessment.blinded or given_up) if given_up else _old_cluster_terms(assessment, roll_back=False)
    if survivor is None:
        stop = platform_named(assessment.platform).stop_etcd
        stopping = (
            hint(
                f"Stop etcd on {m.node}:",
                ShellCommand(assessment.pasted(stop, m)),
                "Then create the plan again. This member may have newer data than any snapshot, but its data cannot "
                "be read while etcd is running.",
            )
            for m in choice.unread
            if m.data is None or not m.data.lives_in_process
        )
        return Candidate(
            way=Way.REBUILD,
            summary="rebuild the cluster from a surviving member",
            obstacle=old_cluster.obstacle or choice.terms.obstacle,
            loss=_UNKNOWN_LOSS,
            manual_steps=tuple(stopping) if assessment.quorum is QuorumStatus.LOST_FOR_GOOD else (),
        )
    loss = rebuild_loss(assessment, survivor, writes_missing_on(assessment, case.snapshots, survivor))
    terms = old_cluster + choice.terms
    setback = assessment.setback
    if setback is not None and survivor.name in setback.survivors:
        terms = _confirm_rebuild(case.options, survivor, because=_WOULD_GIVE_UP_THE_REST)
        loss = Loss(
            text=f"all data that exists only on {', '.join(setback.emptied_members)}. Additional loss: {loss.text}"
        )
    return _from_data_of(
        case,
        survivor,
        first=terms,
        reasons=_sentences(
            choice.reasons,
            unread_reasons(choice),
            _against_stored(assessment, survivor, stored),
            (case.fit.note, history_text(assessment)),
            case.planned.left_out,
        ),
        loss=with_rivals(loss, assessment),
    )


def _confirm_rebuild(options: PlanOptions, source: MemberAssessment, *, because: str) -> Terms:
    """Require the user to specify both the rebuild method and its source."""
    if options.way is Way.REBUILD and options.member == source.name:
        return NO_TERMS
    return Terms.flag(f"--method rebuild --member {source.name}", because)


def _from_data_of(
    case: Situation,
    member: MemberAssessment,
    *,
    first: Terms,
    last: Terms = NO_TERMS,
    suffix: str = "",
    reasons: tuple[str, ...],
    loss: Loss,
) -> Candidate:
    size = member.database_bytes or 0
    terms = first + case.terms(case.fit, source_bytes=size) + last
    revision = f"revision {member.revision}" if member.revision is not None else "revision not yet known"
    return Candidate(
        **terms.fields(),
        # What a person does removes what stands against it, else it comes before the plan begins.
        manual_steps=terms.hands
        if terms.obstacle or case.assessment.is_talos
        else raise_quota(case.assessment, member, case.planned.nodes, case.uses),
        way=Way.REBUILD,
        target=member.name,
        summary=f"rebuild the cluster from the data of {member.name} ({revision}){suffix}",
        reasons=reasons,
        loss=loss,
        expected_seconds=case.seconds(source_seconds=size / case.rates.snapshot_bytes_per_second, plain_bytes=size),
        effects=case.effects,
    )


def _go_back(case: Situation) -> Iterator[Candidate]:
    """Yield the way back to each other history: from the member with most of it, on a node that lets its data be taken."""
    assessment = case.assessment
    told = history_text(case.assessment)
    best: dict[tuple[int | None, bool], MemberAssessment] = {}
    for member in rivals(assessment):
        known = best.get((member.history, member.began_anew))
        if member.node and (known is None or (member.revision or 0) > (known.revision or 0)):
            best[member.history, member.began_anew] = member
    for rival in best.values():
        yield _from_data_of(
            case,
            rival,
            first=Terms(assessment.blinded),
            last=_confirm_rebuild(case.options, rival, because=told),
            suffix=", which has diverged from the other members",
            reasons=(told, *rival.evidence[-1:]),
            loss=loss_of_going_back(assessment, rival),
        )


def _restore(case: Situation, choice: SnapshotChoice, survivors: SurvivorChoice) -> Candidate:
    assessment = case.assessment
    options = case.options
    snapshot = choice.snapshot
    goes_back = isinstance(options.selector, AtTime | AtRevision)
    old_cluster = _old_cluster_terms(assessment, roll_back=options.roll_back, goes_back=goes_back)
    if snapshot is None:
        return Candidate(
            way=Way.RESTORE,
            summary="restore the cluster from a verified snapshot",
            obstacle=old_cluster.obstacle or choice.terms.obstacle,
            loss=_UNKNOWN_LOSS,
        )
    database = snapshot.manifest.database
    behind = choice.moment if choice.moment is not None and choice.moment.changes else None
    size_bytes = database.size_bytes + (behind.size_bytes if behind else 0)
    fit = fit_versions(assessment, case.planned, snapshot, allow_other_minor=options.other_minor)
    fetching = case.rates.fetch_seconds(stored_bytes=snapshot.summary.stored_size_bytes, plain_bytes=size_bytes)
    terms = old_cluster + choice.terms + case.terms(fit, source_bytes=size_bytes)
    named = flags_naming(options.selector, str(snapshot.id), behind)
    later = writes_after_restore_point(
        assessment, case.snapshots, snapshot, revision=choice.revision or revision_of(snapshot)
    )
    by_hand = hint(
        "Alternatively, restore the nodes manually. To download the snapshot and print the restore commands, run:",
        ShellCommand(f"etcd-dr snapshot fetch {named.removeprefix('--snapshot ')} --to etcd.db"),
    )
    summary = f"restore the cluster from snapshot {snapshot.id} (revision {database.revision})"
    if behind is not None:
        changes = f"snapshot {snapshot.id} and {count(behind.changes, 'later change')}"
        summary = f"restore the cluster to {moment(behind.at)} (revision {behind.revision}) from {changes}"
    return Candidate(
        **terms.fields(),
        # Never while there may be members that have more.
        manual_steps=(*terms.hands, by_hand) if case.planned.terms.hands and old_cluster == NO_TERMS else terms.hands,
        way=Way.RESTORE,
        target=str(snapshot.id),
        named=named,
        switches=options.switches,
        moment=behind,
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
            (fit.note, history_text(assessment), _smaller_way(assessment, choice)),
            case.planned.left_out,
        ),
        loss=with_rivals(_restore_loss(case, choice, snapshot, later), assessment),
        expected_seconds=case.seconds(source_seconds=fetching, plain_bytes=size_bytes, keys=database.live_keys),
        effects=case.effects,
    )


def _smaller_way(assessment: Assessment, choice: SnapshotChoice) -> str:
    """Return how to have back what was deleted while the cluster serves, without giving up what the others wrote since."""
    given_up = choice.logged.given_up if choice.logged is not None else None
    if given_up is None or not assessment.is_held:
        return ""
    namespace = next((row.namespace for row in given_up.kinds if row.comes_back and row.namespace), None)
    told = f"etcd-dr objects restore -n {namespace} --before-deletion"
    return (
        hint("you can restore individual namespaces without rolling back the rest of the cluster:", ShellCommand(told))
        if namespace is not None
        else ""
    )


def _discarded_changes(choice: SnapshotChoice, later: LaterWrites) -> GivenUp | None:
    """Return the list of discarded changes, with a note if it cannot be complete."""
    given_up = choice.logged.given_up if choice.logged is not None else None
    if given_up is None or not later.unknown_because:
        return given_up
    note = f"the restore may discard writes that are not listed here, because {later.unknown_because}"
    return given_up.model_copy(update={"notes": (*given_up.notes, note)})


def _restore_loss(case: Situation, choice: SnapshotChoice, snapshot: Snapshot, later: LaterWrites) -> Loss:
    assessment = case.assessment
    setback = case.assessment.setback
    if setback is not None and not case.is_of_emptied_cluster(snapshot):
        return restore_loss_after_data_loss(assessment, setback, at=choice.at or snapshot.taken_at)
    if choice.logged is None or choice.moment is None or choice.moment.at == snapshot.taken_at:
        loss = restore_loss(assessment, snapshot, later, pace=revisions_per_second(case.snapshots))
    elif case.options.selector is not None:
        loss = loss_of_going_to(assessment, later, at=choice.moment.at, revision=choice.moment.revision)
    else:
        loss = loss_behind_log(assessment, later, at=choice.moment.at, pause=choice.logged.pause)
    return loss if setback is None else with_missing_data(loss, setback)


def _other_readings(assessment: Assessment) -> Iterator[str]:
    """Yield the other reading of data directories that are empty or gone."""
    empty = [m.node for m in assessment.members if m.is_empty]
    if empty and not assessment.is_talos:
        yield (
            f"check that the data disk is mounted on {', '.join(empty)}. If it is not, mount the disk instead of "
            "restoring a snapshot. A restore would lose data"
        )


def _given_up(assessment: Assessment, *, goes_back: bool = False) -> str:
    """Return why only a person can give up a cluster that serves, or that would again with less than before; else nothing."""
    if assessment.is_held:
        return _WOULD_THROW_AWAY
    if assessment.is_talos:
        return ""
    if assessment.setback:
        return _WOULD_GIVE_UP_THE_REST
    return _WOULD_NOT_BE_STARTED if goes_back and assessment.quorum is QuorumStatus.MAY_RETURN else ""


def _old_cluster_terms(assessment: Assessment, *, roll_back: bool, goes_back: bool = False) -> Terms:
    """Return why no new cluster is made while the old one serves, may serve again, or may be alive unseen.

    `goes_back`: a person names a moment, and so means to give up what came later, also where etcd was stopped for that.
    """
    if assessment.blinded:
        return Terms(assessment.blinded)
    if assessment.is_held and assessment.is_talos:
        return Terms(
            "the cluster has quorum. etcd-dr does not wipe the nodes of a running Talos cluster, because a wipe "
            "cannot be undone"
        )
    if given_up := _given_up(assessment, goes_back=goes_back):
        return NO_TERMS if roll_back else Terms.flag("--roll-back", given_up)
    match assessment.quorum:
        case QuorumStatus.LOST_FOR_GOOD:
            return NO_TERMS
        case QuorumStatus.MAY_RETURN:
            return Terms("a majority of the members still have their data. Start them to recover without data loss")
        case _:
            reason = f"it is unknown whether quorum is permanently lost; {assessment.reason}"
            unseen = [m for m in assessment.voters if m.verdict is MemberVerdict.UNKNOWN]
            return (
                Terms(needs=tuple(f"--lost {m.name}" for m in unseen), because=(reason,)) if unseen else Terms(reason)
            )


def _is_newer(survivor: MemberAssessment | None, stored: SnapshotChoice) -> bool:
    """Whether the survivor has everything that the store has.

    Talos has no call for the revision of a member. There a survivor counts as newer unless it last wrote before the
    moment that the store has; what it has is known before any node is wiped.
    """
    if survivor is None or stored.revision is None or stored.at is None:
        return survivor is not None
    if survivor.revision is not None:
        return survivor.revision >= stored.revision
    written = survivor.written_at
    return survivor.verdict.answers or written is None or written >= stored.at


def _against_stored(
    assessment: Assessment, survivor: MemberAssessment | None, choice: SnapshotChoice
) -> tuple[str, ...]:
    stored = choice.revision
    snapshot = choice.snapshot
    if survivor is None or survivor.revision is None or stored is None or snapshot is None:
        return ()
    if follows_recovery(assessment, survivor, snapshot):
        return ((f"the data on {survivor.name} is newer than {choice.words}, which predates an earlier recovery"),)
    ahead = assessment.revisions_between(*sorted((survivor.revision, stored)))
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
        return (f"{survivor.name} is at revision {survivor.revision}, and {choice.words} is at revision {stored}",)
    if survivor.revision == stored:
        return (f"{survivor.name} and {choice.words} are at the same revision",)
    if survivor.revision > stored:
        return (f"{survivor.name} is {count(ahead, 'revision')} ahead of {choice.words}",)
    return (
        f"{choice.words} is {count(ahead, 'revision')} ahead of {survivor.name}, the most up-to-date surviving member",
    )


def _right_store(assessment: Assessment) -> tuple[str, ...]:
    """Return what is to be made sure of where all data that is left is of a cluster that the store does not know."""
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
