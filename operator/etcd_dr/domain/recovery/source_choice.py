"""Choose the data source for a new cluster: a snapshot plus the change log, or a surviving member.

Snapshots and the change log:

- The default restore point is the end of the change log, which is the cluster's last known state. Skipping a snapshot
  loses no data if the log continues from the previous snapshot.
- The log is read during planning. If a missing key, damage or an untrusted signature stops the read early, the plan
  uses the readable part and reports the rest. If no part is readable, only the snapshot is restored.
- Damaged and unverified snapshots are skipped and reported. If no snapshot is usable by default, the newest snapshot
  that a flag would allow is offered with that flag.
- A snapshot taken after a mass deletion is used, because only the user knows whether the deletion was intended. The
  plan also mentions the pinned snapshot that still has the keys.
- A snapshot of a cluster that was bootstrapped again empty is used only on request (`lacks_its_data`).
- A snapshot of another cluster is rejected, because restoring the wrong data is worse than restoring none. An imported
  file has no cluster ID and is used only on request. A Talos snapshot has no cluster ID either, but is accepted because
  etcd-dr stored it for this cluster. Configured external backups are accepted unless they come from several clusters.

Surviving members:

- Members are ranked by applied index, then term, then revision. Applied entries are committed and identical on all
  members (Raft's state machine safety). The term does not rank first, because an isolated member increments it with
  every failed election. If an index is unknown (etcd 3.4 and older), only revisions are compared.
- Members with incorrect data are excluded. A member that cannot start qualifies if its database is readable. Members
  with an unreadable database are reported, because they may have newer data.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta

from etcd_dr.domain.changes.change_log import ChangeLog, Moment, Span
from etcd_dr.domain.changes.choosing import MomentSelection, select_moment
from etcd_dr.domain.cluster import id_text, parse_id_text
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.health.faults import has_only_its_log
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict
from etcd_dr.domain.recovery.candidate import NO_TERMS, LogMoment, PlanOptions, Terms
from etcd_dr.domain.recovery.discarded_writes import GivenUp
from etcd_dr.domain.recovery.plan import SourceChoice
from etcd_dr.domain.recovery.problems import combine_problems
from etcd_dr.domain.signatures import Standing
from etcd_dr.domain.snapshots.catalogue import Catalogue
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
    """The result of reading the change log up to the selected restore point.

    - `restore_point` is the last point that was read, or None if the log is unreadable.
    - `segment_interval` is the longest interval between the most recent segments.
    - `problem` explains why reading stopped before the selected point.
    - `discarded_writes` describes the later writes. It is set only if the user specified the restore point.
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
    """Return the last restore point in the change log, or None if the log does not extend any of the snapshots.

    A point is returned even if nothing was written after the newest snapshot, because it shows how long that snapshot
    stayed current.
    """
    if not snapshots:
        return None
    if (latest := log.latest(snapshots)) is not None:
        return latest
    newest = snapshots[-1]
    for span in reversed(log.believing(snapshots).spans):
        if span.last == revision_of(newest) and span.until > newest.taken_at and newest in span.bases(snapshots):
            return Moment(newest, (), span.until, span.last)
    return None


def flags_naming(selector: Selector | None, snapshot_id: str, restore_point: LogMoment | None) -> str:
    """Return the command-line flags that select this restore point, even after newer backups are saved.

    `restore_point` is None if only the snapshot is restored.
    """
    match selector:
        case AtTime(at):
            return f"--at {time_document(at)}"
        case AtRevision(revision, by) if restore_point is not None:
            return f"--at-revision {revision}" + (f" --at {time_document(by)}" if by is not None else "")
        case _ if restore_point is not None:
            # Round up to a full second so that no change is excluded.
            return f"--at {time_document(restore_point.at + timedelta(microseconds=999_999))}"
        case _:
            return f"--snapshot {snapshot_id}"


def usual_pause(log: ChangeLog) -> timedelta | None:
    """Return the longest time that one of the most recent segments covers, or None if there are no segments."""
    recent = log.newest.segments[-_RECENT:] if log.newest is not None else ()
    return max((segment.name.until - segment.name.since for segment in recent), default=None)


def later_segments(log: ChangeLog, restore_point: Moment, *, revision: int) -> Iterator[Span]:
    """Yield the spans of the change log after a restore point, oldest first."""
    for span in log.spans:
        if span.until >= restore_point.at and (segments := tuple(s for s in span.segments if s.name.last > revision)):
            yield Span(span.stretch, segments)


def restored_at(log: ChangeLog, restore_point: Moment) -> datetime | None:
    """Return the first time after a restore point at which the log's revisions went backward, or None.

    This indicates that a snapshot was restored outside etcd-dr, so a higher revision no longer implies a later change.
    """
    highest: Span | None = None
    for span in log.spans:
        if highest is not None and span.since > max(highest.until, restore_point.at) and span.first <= highest.last:
            return span.since
        if highest is None or span.last > highest.last:
            highest = span
    return None


@dataclass(frozen=True, slots=True)
class SnapshotChoice:
    """The snapshot that was chosen for a restore, or the reason why no snapshot is usable.

    `reasons` explains the choice and lists the skipped snapshots. `preconditions` holds the obstacle or the required
    flags. `log_result` describes the changes to replay on top of the snapshot.
    """

    snapshot: Snapshot | None
    reasons: tuple[str, ...] = ()
    terms: Terms = NO_TERMS
    logged: LogReading | None = None
    warnings: tuple[str, ...] = ()

    @property
    def moment(self) -> LogMoment | None:
        """The restore point in the change log, if any. It may be set even if there are no changes to replay."""
        return self.logged.moment if self.logged is not None else None

    @property
    def revision(self) -> int | None:
        """The revision of the data to restore."""
        if self.snapshot is None:
            return None
        return self.moment.revision if self.moment is not None else revision_of(self.snapshot)

    @property
    def at(self) -> datetime | None:
        """The point in time that the restored data represents."""
        if self.snapshot is None:
            return None
        return self.moment.at if self.moment is not None else self.snapshot.taken_at

    @property
    def words(self) -> str:
        """A description of the restore point for use in messages."""
        if self.moment is None or not self.moment.changes or self.logged is None:
            return f"snapshot {self.snapshot.id if self.snapshot else ''}"
        return "the end of the change log" if self.logged.given_up is None else "the requested point in time"


def moment_in_question(
    assessment: Assessment, catalogue: Catalogue, log: ChangeLog, options: PlanOptions
) -> MomentSelection | None:
    """Return the requested restore point in the change log, which defaults to the end of the log.

    Return None if the change log does not apply. In particular, a cluster that is still running with all its data
    defaults to the newest snapshot, because the end of the log is its current state. Raises the same errors as
    `select_moment`.
    """
    if options.selector is not None:
        return select_moment(catalogue, log, options.selector, now=assessment.assessed_at)
    newest = catalogue.newest
    cluster_id = assessment.cluster_id
    known_cluster_ids = assessment.known_cluster_ids
    is_running_intact = assessment.is_held and assessment.setback is None and cluster_id is not None
    if is_running_intact and newest is not None and not is_foreign(newest, (cluster_id or 0,)):
        return None
    has_several_clusters = bool(clusters_in(catalogue))
    usable = [
        snapshot
        for snapshot in filter(catalogue.counts, catalogue.snapshots)
        if not _refusal(snapshot, known_cluster_ids, options, is_asked_for=False, is_mixed=has_several_clusters)
    ]
    end = end_of_log(log.believing(catalogue.snapshots), usable)
    return MomentSelection(end) if end is not None else None


def choose_snapshot(
    catalogue: Catalogue, *, known_cluster_ids: tuple[int, ...], options: PlanOptions, logged: LogReading | None = None
) -> SnapshotChoice:
    """Return the snapshot to restore and the changes to replay on top of it.

    `log_result` is the result of reading the log up to the point from `select_log_restore_point`. Raises
    SnapshotNotFound or SnapshotAmbiguous if the selector does not match exactly one snapshot.
    """
    choice = _with_log(_choose_snapshot(catalogue, known_cluster_ids, options, logged), logged)
    caution = catalogue.cautions.get(choice.snapshot.summary.id) if choice.snapshot is not None else None
    return choice if caution is None else replace(choice, warnings=(caution.message,))


def _with_log(choice: SnapshotChoice, log_result: LogReading | None) -> SnapshotChoice:
    if log_result is None or choice.terms.obstacle:
        return choice
    problem = log_result.problem
    if log_result.moment is None:
        return replace(
            choice, reasons=(f"only the snapshot is restored, without the change log: {problem}", *choice.reasons)
        )
    # The readable part of the log stops before the chosen snapshot.
    if choice.revision is not None and log_result.moment.revision < choice.revision:
        return replace(choice, reasons=(problem, *choice.reasons))

    reasons = [problem] if problem else []
    if log_result.moment.changes:
        reasons.append(
            f"the change log adds {count(log_result.moment.changes, 'change')} to the snapshot, up to "
            f"{moment(log_result.moment.at)}. To restore only the snapshot, specify --snapshot {log_result.snapshot.id}"
        )
    return replace(choice, snapshot=log_result.snapshot, logged=log_result, reasons=(*reasons, *choice.reasons))


def _choose_snapshot(
    catalogue: Catalogue, known_cluster_ids: tuple[int, ...], options: PlanOptions, log_result: LogReading | None
) -> SnapshotChoice:
    if options.selector is not None:
        selection = (
            Selection(log_result.snapshot, log_result.selection.is_exact, log_result.selection.note)
            if log_result is not None
            else select(catalogue, options.selector)
        )
        rejection = _refusal(selection.snapshot, known_cluster_ids, options, is_asked_for=True)
        notes = ("this is the requested restore point", *([selection.note] if selection.note else []))
        is_final = not rejection or selection.snapshot.is_damaged
        return SnapshotChoice(
            selection.snapshot, notes, Terms(rejection) if is_final else Terms.flag("--foreign-snapshot", rejection)
        )

    skipped: list[str] = []
    with_flags: list[SnapshotChoice] = []
    has_several_clusters = bool(clusters_in(catalogue))
    for snapshot in filter(catalogue.counts, reversed(catalogue.snapshots)):
        rejection = _refusal(snapshot, known_cluster_ids, options, is_asked_for=False, is_mixed=has_several_clusters)
        if not rejection:
            newer = passed_over(catalogue, after=snapshot)
            catalog_notes = [newer] if newer else []
            if catalogue.is_signed_unasked:
                catalog_notes.append(_NOBODY_ASKED)
            return SnapshotChoice(snapshot, (*_vanished(catalogue, snapshot), *catalog_notes, *_name_first(skipped)))
        skipped.append(f"skipped {snapshot.id}: {rejection}")
        if not snapshot.is_damaged:
            foreign = (
                Terms.flag("--foreign-snapshot", rejection) if is_foreign(snapshot, known_cluster_ids) else NO_TERMS
            )
            with_flags.append(
                SnapshotChoice(snapshot, (), Terms.flag(f"--snapshot {snapshot.id}", rejection) + foreign)
            )

    if with_flags:
        # This selects the newest snapshot of this cluster, or else the newest snapshot of any cluster.
        best = min(with_flags, key=lambda choice: len(choice.terms.needs))
        return replace(best, reasons=_name_first(skipped))
    return SnapshotChoice(None, (), Terms(_explain_no_snapshot(catalogue, skipped)))


def _explain_no_snapshot(catalogue: Catalogue, skipped: Sequence[str]) -> str:
    if catalogue.unsigned and not catalogue.snapshots:
        # An attacker may have planted the newest unsigned snapshot, so the user must choose which snapshot to trust.
        problem, next_step = nobody_vouches(catalogue)
        return hint(
            problem,
            next_step,
            "To use a snapshot that you know is genuine, specify its ID in both flags: --snapshot ID "
            "--trust-unsigned ID.",
        )
    if catalogue.hidden:
        return hint(
            "this cluster's snapshots are hidden by delete markers",
            "Undelete the snapshots first:",
            ShellCommand("etcd-dr snapshot undelete"),
        )

    unreadable = [f"skipped {entry.name}: {entry.reason}" for entry in catalogue.unreadable]
    lost = [f"snapshot {snapshot_id} is missing" for snapshot_id in sorted(catalogue.lost_ids, reverse=True)]
    details = combine_problems(_name_first([*skipped, *unreadable, *lost]))
    return f"the store has no verified snapshot of this cluster{f': {details}' if details else ''}"


def is_foreign(snapshot: Snapshot, known_cluster_ids: tuple[int, ...]) -> bool:
    """Return whether the snapshot is from another cluster. The result is False if either cluster ID is unknown."""
    cluster_id = parse_id_text(snapshot.summary.cluster_id)
    return bool(known_cluster_ids) and cluster_id is not None and cluster_id not in known_cluster_ids


def _refusal(
    snapshot: Snapshot,
    known_cluster_ids: tuple[int, ...],
    options: PlanOptions,
    *,
    is_asked_for: bool,
    is_mixed: bool = False,
) -> str:
    if snapshot.is_damaged:
        return f"the snapshot is damaged: {snapshot.damage}"
    if is_foreign(snapshot, known_cluster_ids) and not options.foreign_snapshot:
        expected_ids = ", ".join(id_text(value) for value in known_cluster_ids)
        return f"the snapshot is from etcd cluster {snapshot.summary.cluster_id}, but this cluster is {expected_ids}"
    if is_asked_for:
        return ""
    if not snapshot.is_proven:
        return hint(
            "the snapshot is not verified", "To verify it, run:", ShellCommand(f"etcd-dr snapshot verify {snapshot.id}")
        )
    source = snapshot.manifest.source
    is_external = snapshot.summary.watched is not None
    if source.cluster_id is not None or source.kind == "talos" or (is_external and not is_mixed):
        return ""
    reason = (
        "the external backups are from several clusters"
        if is_external
        else "the snapshot was imported and has no cluster ID"
    )
    return f"{reason}. To use this snapshot, specify its ID"


def _vanished(catalogue: Catalogue, chosen: Snapshot) -> tuple[str, ...]:
    """Return a note if the chosen snapshot lacks the keys from the latest unacknowledged mass deletion."""
    deletions = [
        (snapshot.pin.fall, snapshot.id)
        for snapshot in catalogue.snapshots
        if snapshot.pin is not None and snapshot.pin.fall is not None and snapshot.order < chosen.order
    ]
    if not deletions:
        return ()
    deletion, pinned_id = max(deletions, key=lambda entry: entry[0].at)
    if not is_of_what_is_left(chosen, deletion):
        return ()
    lost = (
        f"{deletion.percent:.0f}% of all keys were deleted at {deletion.at:%Y-%m-%d %H:%M} UTC. "
        "This snapshot was taken later and does not contain them"
    )
    return (f"{lost}. To restore the deleted keys, specify --snapshot {pinned_id}",)


def _name_first(skipped: list[str]) -> tuple[str, ...]:
    more = len(skipped) - _MOST_NAMED
    return (*skipped[:_MOST_NAMED], *([f"skipped {count(more, 'more snapshot')}"] if more > 0 else []))


@dataclass(frozen=True, slots=True)
class SurvivorChoice:
    """The surviving member that was chosen for a rebuild, or the reason why no member is usable.

    `reasons` compares the member with the other survivors. `preconditions` holds the obstacle or the required flags.
    `unreadable_members` lists the members whose data exists but could not be read.
    """

    survivor: MemberAssessment | None
    reasons: tuple[str, ...] = ()
    terms: Terms = NO_TERMS
    unread: tuple[MemberAssessment, ...] = ()


def choose_survivor(assessment: Assessment, options: PlanOptions) -> SurvivorChoice:
    """Return the requested surviving member or, by default, the member with the newest data."""
    survivors = [m for m in assessment.members if _may_serve(m)]
    unreadable = tuple(m for m in assessment.members if m not in survivors and _is_unread(m))
    if not survivors:
        reason = "no member with usable data was found"
        if unreadable:
            advice = dict.fromkeys(map(_how_to_read, unreadable))
            reason = hint(f"cannot read the data of {', '.join(m.name for m in unreadable)}", *advice)
        return SurvivorChoice(None, terms=Terms(reason), unread=unreadable)
    has_applied_index = all(m.applied_index is not None for m in survivors)
    survivors.sort(key=lambda member: _order(member, knows_index=has_applied_index))
    requested = next((m for m in survivors if m.name == options.member), None)
    if options.member and requested is None:
        names = ", ".join(m.name for m in survivors)
        return SurvivorChoice(
            None,
            terms=Terms(f"{options.member} has no usable data (members with usable data: {names})"),
            unread=unreadable,
        )
    best = requested or survivors[0]
    reasons = [
        f"{best.name} ({_place(best)}) was chosen over {m.name} ({_place(m)})" for m in survivors if m is not best
    ]
    if reasons and has_applied_index and requested is None:
        reasons.append(
            "members apply only committed entries, so the member with the highest applied index has the newest "
            "data, regardless of its Raft term"
        )
    needs_confirmation = bool(assessment.dispute) and requested is None
    terms = Terms.flag(f"--method rebuild --member {best.name}", assessment.dispute) if needs_confirmation else NO_TERMS
    return SurvivorChoice(best, tuple(reasons), terms, unreadable)


def unread_reasons(choice: SurvivorChoice) -> tuple[str, ...]:
    """Return a warning with advice for each member whose data exists but could not be read."""
    return tuple(hint(f"cannot read the data on {m.name}, which may be newer", _how_to_read(m)) for m in choice.unread)


def _how_to_read(member: MemberAssessment) -> str:
    if member.data is not None and member.data.lives_in_process:
        return (
            f"Do not stop etcd on {member.node}. Its data files were deleted and exist only while etcd keeps them "
            "open. To retry reading them, create the plan again."
        )
    return f"Stop etcd on {member.node}, then create the plan again."


def _is_unread(member: MemberAssessment) -> bool:
    """Return whether the member has a database that could not be read because etcd is running or crash-looping."""
    data = member.data
    if member.verdict is MemberVerdict.DOWN:
        return not has_only_its_log(data)  # `describe_hidden_data` reports members that have only a WAL.
    return member.verdict is MemberVerdict.DAMAGED and member.is_silent and data is not None and data.peek is None


def _may_serve(member: MemberAssessment) -> bool:
    if not member.can_be_source or member.revision is None or not (member.endpoint or member.launch):
        return False
    version = EtcdVersion.parse(member.version or "")
    return member.verdict is not MemberVerdict.LEARNER or version is None or version.learner_serves_snapshots


def _order(member: MemberAssessment, *, knows_index: bool) -> tuple[int, int, int, bool, str]:
    """Return a sort key that puts the member with the newest data first.

    In a tie, a responding member wins, because it can stream a snapshot with a checksum.
    """
    index = (member.applied_index or 0) if knows_index else 0
    term = (member.raft_term or 0) if knows_index else 0
    return (-index, -term, -(member.revision or 0), not member.verdict.answers, member.name)


def _place(member: MemberAssessment) -> str:
    term = member.raft_term
    index = member.applied_index
    return f"term {term or 'unknown'}, applied index {index or 'unknown'}, revision {member.revision}"


def snapshot_source(snapshot: Snapshot, restore_point: LogMoment | None = None) -> SourceChoice:
    """Describe a snapshot as the data source of a plan.

    If a restore point is given, the hash is omitted, because it is known only after the changes are replayed.
    """
    manifest = snapshot.manifest
    database = snapshot.manifest.database
    return SourceChoice(
        kind="snapshot",
        name=str(snapshot.id),
        revision=restore_point.revision if restore_point else database.revision,
        hash_kv=None if restore_point else database.hash_kv,
        live_keys=database.live_keys,
        plain_size_bytes=database.size_bytes + (restore_point.size_bytes if restore_point else 0),
        stored_size_bytes=manifest.stored_size_bytes,
        plain_digest=str(manifest.plain_digest),
        signed_by=snapshot.vouching.signer if snapshot.vouching.standing is Standing.SIGNED else "",
        alarms=database.alarms,
        has_trailer=manifest.trailer_digest is not None,
        etcd_version=manifest.source.etcd_version,
    )


def survivor_source(survivor: MemberAssessment) -> SourceChoice:
    """Describe a surviving member as the data source of a plan.

    The alarms stored in its data are not known yet, so all types are assumed. A snapshot streamed from a running member
    has a checksum trailer, but a stopped member's database file does not.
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
