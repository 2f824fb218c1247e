"""Where the data of a new cluster comes from: a snapshot, with what the log of changes puts behind it, or a survivor.

- Where nobody names a moment it is the end of the log: the last that is known of the cluster, whatever became of its
  members. A snapshot that was passed over is no loss where the log goes on from the one before it.
- The log is read while the plan is made. Where that ends early (no key, damage, no trusted signature), what was read
  until then is used, and the plan says what was not; where nothing can be read it is the snapshot alone.
- A damaged or unproven snapshot is skipped, and named: an older proven one restores, a newer broken one does not.
  Where none is left that is used by itself, the newest that a flag makes usable is offered with that flag.
- One that was taken after a mass deletion is used, because only a person knows whether that was meant; the pinned one
  that still has the keys is named beside it. One of a cluster that began anew without its data is used where it is
  asked for (domain/snapshots/new_beginning.py).
- A snapshot of another etcd cluster is refused: foreign data under this cluster's names is worse than none. A file
  that was imported names no cluster, and is used only where it is asked for. One that Talos sent names none either,
  because Talos does not tell etcd's id: it is stored under this cluster's name because we put it there. Of a watched
  backup the configuration says that this cluster's lie there, unless they are of several.
- Of survivors the one that applied most is the best. What a member applied was committed, and is the same everywhere
  up to that index (Raft, state machine safety): so the applied index decides, then the term, then the revision. The
  term does not come first: a live member has the current one, which rises with every election that it tries alone.
  Where a database does not say its index (etcd 3.4 and older), revisions are compared.
- Members whose data is known to be wrong are no survivors; one that cannot start is, when its database can be read.
  One whose database could not be read may be one, and is named (`unread`): what it has is not known.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta

from etcd_dr.domain.changes.change_log import ChangeLog, Moment, Span
from etcd_dr.domain.changes.choosing import MomentSelection, select_moment
from etcd_dr.domain.cluster import EtcdVersion, choose_version, get_programs, id_text, parse_id_text, restore_tool
from etcd_dr.domain.health.faults import has_only_its_log
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict
from etcd_dr.domain.recovery.candidate import NO_TERMS, LogMoment, PlanOptions, Terms
from etcd_dr.domain.recovery.losses import GivenUp
from etcd_dr.domain.recovery.new_cluster import NewMembers
from etcd_dr.domain.recovery.plan import SourceChoice
from etcd_dr.domain.recovery.problems import combine_problems
from etcd_dr.domain.signatures import Standing
from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.raised_revisions import revision_of
from etcd_dr.domain.snapshots.selection import (
    AtRevision,
    AtTime,
    Selection,
    Selector,
    nobody_vouches,
    passed_over,
    select,
)
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.tripwire import is_of_what_is_left
from etcd_dr.domain.text import count, moment
from etcd_dr.domain.timestamps import time_document
from etcd_dr.domain.watched.files import clusters_in
from etcd_dr.hints import ShellCommand, hint

_RECENT = 5
_MOST_NAMED = 3
_NOBODY_ASKED = (
    "cannot verify the snapshot's signature, because no trusted signer is configured. The snapshot "
    "could have been "
    "forged. Specify the signer's public key with --signer FILE"
)


@dataclass(frozen=True, slots=True)
class LogReading:
    """What came of reading the log up to the moment that was chosen.

    `moment` None: nothing of it could be read. `problem`: why it ends before the moment that was chosen. `pause`: how
    long it took at most from one of its last segments to the next. `given_up` is known where a person names the
    moment.
    """

    selection: MomentSelection
    moment: LogMoment | None
    pause: timedelta | None = None
    problem: str = ""
    given_up: GivenUp | None = None

    @property
    def snapshot(self) -> Snapshot:
        return self.selection.moment.snapshot


def end_of_log(log: ChangeLog, snapshots: Sequence[Snapshot]) -> Moment | None:
    """Return the last moment of the log, also where nothing was written since the newest snapshot: until when is worth knowing."""
    if not snapshots or (latest := log.latest(snapshots)) is not None:
        return latest if snapshots else None
    newest = snapshots[-1]
    for span in reversed(log.believing(snapshots).spans):
        if span.last == revision_of(newest) and span.until > newest.taken_at and newest in span.bases(snapshots):
            return Moment(newest, (), span.until, span.last)
    return None


def flags_naming(selector: Selector | None, snapshot_id: str, behind: LogMoment | None) -> str:
    """Return the options by which a command means the same data whenever it is typed, whatever is saved until then.

    `behind` is what the log of changes adds to the snapshot; None: nothing.
    """
    match selector:
        case AtTime(at):
            return f"--at {time_document(at)}"
        case AtRevision(revision, by) if behind is not None:
            return f"--at-revision {revision}" + (f" --at {time_document(by)}" if by is not None else "")
        case _ if behind is not None:
            return f"--at {time_document(behind.at + timedelta(microseconds=999_999))}"  # to the second, and nothing is cut off
        case _:
            return f"--snapshot {snapshot_id}"


def usual_pause(log: ChangeLog) -> timedelta | None:
    """Return how long it took at most from one of the last segments to the next."""
    recent = log.newest.segments[-_RECENT:] if log.newest is not None else ()
    return max((segment.name.until - segment.name.since for segment in recent), default=None)


def later_segments(log: ChangeLog, chosen: Moment, *, revision: int) -> Iterator[Span]:
    """Yield what the log has behind a moment, as spans from there on, oldest first."""
    for span in log.spans:
        if span.until >= chosen.at and (segments := tuple(s for s in span.segments if s.name.last > revision)):
            yield Span(span.stretch, segments)


def restored_at(log: ChangeLog, chosen: Moment) -> datetime | None:
    """Return when, after a moment, a history began that counts on from an older revision; None: none is known.

    A snapshot was restored then by other means, and later revisions are no later changes.
    """
    highest: Span | None = None
    for span in log.spans:
        if highest is not None and span.since > max(highest.until, chosen.at) and span.first <= highest.last:
            return span.since
        if highest is None or span.last > highest.last:
            highest = span
    return None


@dataclass(frozen=True, slots=True)
class VersionFit:
    """`server` is the lowest version that the nodes of the new cluster run, None: unknown."""

    server: EtcdVersion | None
    note: str = ""
    terms: Terms = NO_TERMS

    @property
    def minor(self) -> str | None:
        return minor_text(self.server)


def minor_text(version: EtcdVersion | None) -> str | None:
    """Return `3.5` for 3.5.30."""
    return None if version is None else f"{version.major}.{version.minor}"


def common_version(texts: list[str | None]) -> str | None:
    """Return the version that most say; of equals the lower one. None where none says one."""
    counts = Counter(v for v in (EtcdVersion.parse(text) for text in texts if text) if v is not None)
    best = min(counts, key=lambda version: (-counts[version], version), default=None)
    return None if best is None else str(best)


def fit_versions(
    assessment: Assessment, planned: NewMembers, snapshot: Snapshot | None, *, allow_other_minor: bool
) -> VersionFit:
    """Return whether nodes and snapshot fit; `snapshot` None: the source is the cluster's own data.

    The restore tool, the server and the snapshot are of one minor (etcd-io/etcd#13070). An older snapshot, by one
    minor, is what an upgrade under way looks like, and is used. A newer one is refused: etcd 3.6 and later do not
    start on data of a newer cluster version ("invalid downgrade", server/etcdserver/version), and older ones may not
    know its records.
    """
    server, note = _servers(assessment, planned)
    if server is None or snapshot is None:
        return VersionFit(server, note)
    taken = server_version(snapshot.manifest)
    if taken is None:
        return VersionFit(server, note or "the snapshot's etcd version is unknown")
    steps = (server.major - taken.major) * 100 + server.minor - taken.minor
    if steps == 0:
        return VersionFit(server, note)
    difference = f"the snapshot is from etcd {minor_text(taken)}, but the nodes run etcd {server}"
    if 0 <= steps <= 1 or allow_other_minor:
        return VersionFit(server, difference)
    return VersionFit(server, note, Terms.flag("--other-minor", difference))


def tool_terms(tools: Sequence[EtcdVersion] | None, fit: VersionFit, *, must_bump: bool) -> Terms:
    """Return what the restore tools at hand allow; `tools` None: they were not looked for."""
    if tools is None or choose_version(tools, fit.server, must_bump=must_bump) is not None:
        return NO_TERMS
    there = ", ".join(map(str, sorted(tools))) or "none"
    ability = " with revision bump support (3.4.27, 3.5.10 or later)" if must_bump else ""
    tool = f"{restore_tool(fit.server)}{f' for etcd {fit.minor}' if fit.minor else ''}{ability}"
    reason = f"cannot find {tool} on this machine (installed versions: {there})"
    if must_bump and choose_version(tools, fit.server, must_bump=False) is not None:
        return Terms.flag("--no-bump", f"{reason}. Without a revision bump, you must restart every etcd client")
    return Terms(reason, hands=(get_programs(fit.server),))


def _servers(assessment: Assessment, planned: NewMembers) -> tuple[EtcdVersion | None, str]:
    texts = [m.version for m in assessment.members if m.node in planned.nodes and m.version]
    found = sorted({v for v in map(EtcdVersion.parse, texts) if v is not None})
    if not found:
        return EtcdVersion.parse(assessment.etcd_version or ""), ""
    minors = sorted({(v.major, v.minor) for v in found})
    note = f"the nodes run different minor versions of etcd ({', '.join(map(str, found))})" if len(minors) > 1 else ""
    return found[0], note


def server_version(manifest: Manifest) -> EtcdVersion | None:
    """Return the version of the cluster that a snapshot is of, as far as the manifest knows.

    A new cluster goes by 3.0 until its members have told one another their versions (server/etcdserver/server.go,
    monitorVersions), and a file that was taken right after a recovery says so.
    """
    source = manifest.source
    database = manifest.database
    for text in (source.etcd_version, database.storage_version, database.cluster_version):
        version = EtcdVersion.parse(text or "")
        if version is not None and (version.major, version.minor) != (3, 0):
            return version
    return None


@dataclass(frozen=True, slots=True)
class SnapshotChoice:
    """`reasons` say what was skipped. `terms`: why there is none, or which flags this one needs. `logged`: what is put behind it."""

    snapshot: Snapshot | None
    reasons: tuple[str, ...] = ()
    terms: Terms = NO_TERMS
    logged: LogReading | None = None
    warnings: tuple[str, ...] = ()

    @property
    def moment(self) -> LogMoment | None:
        """The moment behind the snapshot, also where nothing was written until then."""
        return self.logged.moment if self.logged is not None else None

    @property
    def revision(self) -> int | None:
        """The revision that the data has."""
        if self.snapshot is None:
            return None
        return self.moment.revision if self.moment is not None else revision_of(self.snapshot)

    @property
    def at(self) -> datetime | None:
        """When the cluster was as the data is."""
        if self.snapshot is None:
            return None
        return self.moment.at if self.moment is not None else self.snapshot.taken_at

    @property
    def words(self) -> str:
        """What it is, for a sentence."""
        if self.moment is None or not self.moment.changes or self.logged is None:
            return f"snapshot {self.snapshot.id if self.snapshot else ''}"
        return "the end of the change log" if self.logged.given_up is None else "the requested point in time"


def moment_in_question(
    assessment: Assessment, catalogue: Catalogue, log: ChangeLog, options: PlanOptions
) -> MomentSelection | None:
    """Return which moment of the log a restore would go to: the one that was named, else the end. None: it has nothing to say.

    The end of the log is nothing to go back to while the cluster serves that it is of: there it is the newest
    snapshot, as ever. Raises as `select_moment`.
    """
    if options.selector is not None:
        return select_moment(catalogue, log, options.selector, now=assessment.assessed_at)
    newest = catalogue.newest
    cluster_id = assessment.cluster_id
    known = assessment.known_cluster_ids
    serves_on = assessment.is_held and assessment.setback is None and cluster_id is not None
    if serves_on and newest is not None and not is_foreign(newest, (cluster_id or 0,)):
        return None
    is_mixed = bool(clusters_in(catalogue))
    usable = [
        each
        for each in filter(catalogue.counts, catalogue.snapshots)
        if not _refusal(each, known, options, is_asked_for=False, is_mixed=is_mixed)
    ]
    end = end_of_log(log.believing(catalogue.snapshots), usable)
    return MomentSelection(end) if end is not None else None


def choose_snapshot(
    catalogue: Catalogue, *, known_cluster_ids: tuple[int, ...], options: PlanOptions, logged: LogReading | None = None
) -> SnapshotChoice:
    """Return the snapshot to restore, and what of the log goes behind it. `logged` is what was read for `moment_in_question`.

    Raises SnapshotNotFound, SnapshotAmbiguous where `options` name none.
    """
    choice = _with_log(_choose_snapshot(catalogue, known_cluster_ids, options, logged), logged)
    caution = catalogue.cautions.get(choice.snapshot.summary.id) if choice.snapshot is not None else None
    return choice if caution is None else replace(choice, warnings=(caution.message,))


def _with_log(choice: SnapshotChoice, logged: LogReading | None) -> SnapshotChoice:
    if logged is None or choice.terms.obstacle:
        return choice
    unread = logged.problem
    if logged.moment is None:
        return replace(
            choice, reasons=(f"only the snapshot is restored, without the change log: {unread}", *choice.reasons)
        )
    # The log was read as far as an older snapshot only.
    if choice.revision is not None and logged.moment.revision < choice.revision:
        return replace(choice, reasons=(unread, *choice.reasons))
    told = (
        f"the change log adds {count(logged.moment.changes, 'change')} to the snapshot, up to "
        f"{moment(logged.moment.at)}"
    )
    alone = f"To restore only the snapshot, specify --snapshot {logged.snapshot.id}"
    reasons = [*([unread] if unread else []), *([f"{told}. {alone}"] if logged.moment.changes else [])]
    return replace(choice, snapshot=logged.snapshot, logged=logged, reasons=(*reasons, *choice.reasons))


def _choose_snapshot(
    catalogue: Catalogue, known_cluster_ids: tuple[int, ...], options: PlanOptions, logged: LogReading | None
) -> SnapshotChoice:
    if options.selector is not None:
        selection = (
            Selection(logged.snapshot, logged.selection.is_exact, logged.selection.note)
            if logged is not None
            else select(catalogue, options.selector)
        )
        refusal = _refusal(selection.snapshot, known_cluster_ids, options, is_asked_for=True)
        notes = ("this is the requested restore point", *([selection.note] if selection.note else []))
        is_final = not refusal or selection.snapshot.is_damaged
        return SnapshotChoice(
            selection.snapshot, notes, Terms(refusal) if is_final else Terms.flag("--foreign-snapshot", refusal)
        )
    skipped: list[str] = []
    with_flags: list[SnapshotChoice] = []
    is_mixed = bool(clusters_in(catalogue))
    for snapshot in filter(catalogue.counts, reversed(catalogue.snapshots)):
        refusal = _refusal(snapshot, known_cluster_ids, options, is_asked_for=False, is_mixed=is_mixed)
        if not refusal:
            newer = passed_over(catalogue, after=snapshot)
            told = [*([newer] if newer else []), *([_NOBODY_ASKED] if catalogue.is_signed_unasked else [])]
            return SnapshotChoice(snapshot, (*_vanished(catalogue, snapshot), *told, *_name_first(skipped)))
        skipped.append(f"skipped {snapshot.id}: {refusal}")
        if not snapshot.is_damaged:
            foreign = Terms.flag("--foreign-snapshot", refusal) if is_foreign(snapshot, known_cluster_ids) else NO_TERMS
            with_flags.append(SnapshotChoice(snapshot, (), Terms.flag(f"--snapshot {snapshot.id}", refusal) + foreign))
    if with_flags:
        best = min(with_flags, key=lambda choice: len(choice.terms.needs))  # the newest of our own, else of any
        return replace(best, reasons=_name_first(skipped))
    if catalogue.unsigned and not catalogue.snapshots:
        # None is proposed: the newest may be what somebody put there for this moment. A person names the one to trust.
        problem, next_step = nobody_vouches(catalogue)
        return SnapshotChoice(
            None,
            (),
            Terms(
                hint(
                    problem,
                    next_step,
                    "To use a snapshot that you know is genuine, specify its ID in both flags: --snapshot ID "
                    "--trust-unsigned ID.",
                )
            ),
        )
    if catalogue.hidden:
        obstacle = hint(
            "this cluster's snapshots are hidden by delete markers",
            "Undelete the snapshots first:",
            ShellCommand("etcd-dr snapshot undelete"),
        )
        return SnapshotChoice(None, (), Terms(obstacle))
    unreadable = [f"skipped {entry.name}: {entry.reason}" for entry in catalogue.unreadable]
    lost = [f"snapshot {each} is missing" for each in sorted(catalogue.lost_ids, reverse=True)]
    why = combine_problems(_name_first([*skipped, *unreadable, *lost]))
    return SnapshotChoice(
        None, (), Terms(f"the store has no verified snapshot of this cluster{f': {why}' if why else ''}")
    )


def is_foreign(snapshot: Snapshot, known_cluster_ids: tuple[int, ...]) -> bool:
    """Tell whether the snapshot names a cluster that is not this one. Where no id is known, none is foreign."""
    found = parse_id_text(snapshot.summary.cluster_id)
    return bool(known_cluster_ids) and found is not None and found not in known_cluster_ids


def _refusal(
    snapshot: Snapshot, known: tuple[int, ...], options: PlanOptions, *, is_asked_for: bool, is_mixed: bool = False
) -> str:
    if snapshot.is_damaged:
        return f"the snapshot is damaged: {snapshot.damage}"
    if is_foreign(snapshot, known) and not options.foreign_snapshot:
        ours = ", ".join(id_text(value) for value in known)
        return f"the snapshot is from etcd cluster {snapshot.summary.cluster_id}, but this cluster is {ours}"
    if is_asked_for:
        return ""
    if not snapshot.is_proven:
        return hint(
            "the snapshot is not verified", "To verify it, run:", ShellCommand(f"etcd-dr snapshot verify {snapshot.id}")
        )
    source = snapshot.manifest.source
    is_watched = snapshot.summary.watched is not None
    if source.cluster_id is not None or source.kind == "talos" or (is_watched and not is_mixed):
        return ""
    why = (
        "the external backups are from several clusters"
        if is_watched
        else "the snapshot was imported and has no cluster ID"
    )
    return f"{why}. To use this snapshot, specify its ID"


def _vanished(catalogue: Catalogue, chosen: Snapshot) -> tuple[str, ...]:
    """Return the newest mass deletion that is not acknowledged and whose keys the chosen snapshot lacks."""
    held = [
        (snapshot.pin.fall, snapshot.id)
        for snapshot in catalogue.snapshots
        if snapshot.pin is not None and snapshot.pin.fall is not None and snapshot.order < chosen.order
    ]
    if not held:
        return ()
    fall, good = max(held, key=lambda entry: entry[0].at)
    if not is_of_what_is_left(chosen, fall):
        return ()
    lost = (
        f"{fall.percent:.0f}% of all keys were deleted at {fall.at:%Y-%m-%d %H:%M} UTC. This snapshot was taken "
        "later and does not contain them"
    )
    return (f"{lost}. To restore the deleted keys, specify --snapshot {good}",)


def _name_first(skipped: list[str]) -> tuple[str, ...]:
    more = len(skipped) - _MOST_NAMED
    return (*skipped[:_MOST_NAMED], *([f"skipped {count(more, 'more snapshot')}"] if more > 0 else []))


@dataclass(frozen=True, slots=True)
class SurvivorChoice:
    """`reasons` compare it with the others. `terms`: why there is none, or which flags this one needs. `unread` are
    members whose data is there and could not be read."""

    survivor: MemberAssessment | None
    reasons: tuple[str, ...] = ()
    terms: Terms = NO_TERMS
    unread: tuple[MemberAssessment, ...] = ()


def choose_survivor(assessment: Assessment, options: PlanOptions) -> SurvivorChoice:
    """Return the best survivor, or the one that was asked for."""
    found = [m for m in assessment.members if _may_serve(m)]
    unread = tuple(m for m in assessment.members if m not in found and _is_unread(m))
    if not found:
        reason = "no member with usable data was found"
        if unread:
            ways = dict.fromkeys(map(_how_to_read, unread))
            reason = hint(f"cannot read the data of {', '.join(m.name for m in unread)}", *ways)
        return SurvivorChoice(None, terms=Terms(reason), unread=unread)
    knows_index = all(m.applied_index is not None for m in found)
    found.sort(key=lambda member: _order(member, knows_index=knows_index))
    asked_for = next((m for m in found if m.name == options.member), None)
    if options.member and asked_for is None:
        names = ", ".join(m.name for m in found)
        return SurvivorChoice(
            None, terms=Terms(f"{options.member} has no usable data (members with usable data: {names})"), unread=unread
        )
    best = asked_for or found[0]
    reasons = [f"{best.name} ({_place(best)}) was chosen over {m.name} ({_place(m)})" for m in found if m is not best]
    if reasons and knows_index and asked_for is None:
        reasons.append(
            "members apply only committed entries, so the member with the highest applied index has the newest "
            "data, regardless of its Raft term"
        )
    is_open = bool(assessment.dispute) and asked_for is None
    terms = Terms.flag(f"--method rebuild --member {best.name}", assessment.dispute) if is_open else NO_TERMS
    return SurvivorChoice(best, tuple(reasons), terms, unread)


def unread_reasons(choice: SurvivorChoice) -> tuple[str, ...]:
    """Return what would make more of members whose data is there and could not be read."""
    return tuple(hint(f"cannot read the data on {m.name}, which may be newer", _how_to_read(m)) for m in choice.unread)


def _how_to_read(member: MemberAssessment) -> str:
    if member.data is not None and member.data.lives_in_process:
        return (
            f"Do not stop etcd on {member.node}. Its data files were deleted and exist only while etcd keeps them "
            "open. To retry reading them, create the plan again."
        )
    return f"Stop etcd on {member.node}, then create the plan again."


def _is_unread(member: MemberAssessment) -> bool:
    """Whether it has a database that could not be looked into, because its process runs or is started again and again."""
    data = member.data
    if member.verdict is MemberVerdict.DOWN:
        return not has_only_its_log(data)  # what that may have is told apart (`setbacks.why_look_again`)
    return member.verdict is MemberVerdict.DAMAGED and member.is_silent and data is not None and data.peek is None


def _may_serve(member: MemberAssessment) -> bool:
    if not member.can_be_source or member.revision is None or not (member.endpoint or member.launch):
        return False
    version = EtcdVersion.parse(member.version or "")
    return member.verdict is not MemberVerdict.LEARNER or version is None or version.learner_serves_snapshots


def _order(member: MemberAssessment, *, knows_index: bool) -> tuple[int, int, int, bool, str]:
    """Best first. Of equals one that answers, since its data comes in one proven stream; then by name."""
    index = (member.applied_index or 0) if knows_index else 0
    term = (member.raft_term or 0) if knows_index else 0
    return (-index, -term, -(member.revision or 0), not member.verdict.answers, member.name)


def _place(member: MemberAssessment) -> str:
    term = member.raft_term
    index = member.applied_index
    return f"term {term or 'unknown'}, applied index {index or 'unknown'}, revision {member.revision}"


def snapshot_source(snapshot: Snapshot, moment: LogMoment | None = None) -> SourceChoice:
    """Return what is known of a snapshot before it is fetched. The hash of a `moment` behind it is known afterwards."""
    manifest = snapshot.manifest
    database = snapshot.manifest.database
    return SourceChoice(
        kind="snapshot",
        name=str(snapshot.id),
        revision=moment.revision if moment else database.revision,
        hash_kv=None if moment else database.hash_kv,
        live_keys=database.live_keys,
        plain_size_bytes=database.size_bytes + (moment.size_bytes if moment else 0),
        stored_size_bytes=manifest.stored_size_bytes,
        plain_digest=str(manifest.plain_digest),
        signed_by=snapshot.vouching.signer if snapshot.vouching.standing is Standing.SIGNED else "",
        alarms=database.alarms,
        has_trailer=manifest.trailer_digest is not None,
        etcd_version=manifest.source.etcd_version,
    )


def survivor_source(survivor: MemberAssessment) -> SourceChoice:
    """Return what is known of a survivor before its data is taken. That is not its alarms: it may have any.

    A stopped member's database file has no trailer; what a server streams has one.
    """
    return SourceChoice(
        kind="survivor",
        name=survivor.name,
        revision=survivor.revision,
        plain_size_bytes=survivor.database_bytes,
        alarms=("CORRUPT", "NOSPACE"),
        has_trailer=survivor.verdict.answers,
        etcd_version=survivor.version,
    )
