"""Detect data loss in a cluster, and explain how to recover the data.

Revision regressions:

- Wiped members that start with their usual flags bootstrap an empty cluster with the old IDs. Quorum and existing
  database files therefore do not rule out data loss. Only a comparison with previously observed revisions can detect
  it.
- Snapshots, the change log and the members' databases contain only committed writes, and a majority has logged each
  committed write. If the members that lack such a write can form a quorum, they have lost data. They could elect a
  leader without that write, even if the member that has it is started too.
- A member with a brand-new database has definitely lost its data (`domain/recovery/inspection/member_verdicts.py`). Any
  other database may have been restored intentionally, so the user decides whether to keep it.

Hidden data (in a renamed directory):

- A manually moved directory may be current or stale. A member started from stale data would vote despite having lost
  acknowledged writes. etcd-dr explains both cases and changes nothing.
- Data moved aside by a recovery is obsolete, and is ignored, if the cluster has run since.
- Hidden data is ignored if the cluster has quorum or can regain it, because the other members have all the data. The
  exception is a cluster that was bootstrapped again without that data (`domain/health/leftovers.py`).
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta

from etcd_dr.domain.changes.change_log import ChangeLog, RestorePoint
from etcd_dr.domain.cluster import INITIAL_REVISION, format_etcd_id, quorum_size
from etcd_dr.domain.cluster_fingerprint import ClusterMatch
from etcd_dr.domain.external_backups.ledger import group_backups_by_cluster
from etcd_dr.domain.health.leftovers import (
    LeftoverOffer,
    compare_leftovers,
    describe_missing_data,
    format_offers,
    list_leftovers,
    missing_leftovers,
)
from etcd_dr.domain.members.cluster_view import ClusterView, status_of
from etcd_dr.domain.members.quorum import evaluate_quorum
from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.nodes.leftover_data import DatabaseOutline, LeftoverData
from etcd_dr.domain.recovery.assessment import (
    Assessment,
    AssessmentInput,
    MemberAssessment,
    MemberVerdict,
    NodeInspection,
    QuorumStatus,
    RevisionRegression,
)
from etcd_dr.domain.recovery.inspection.shared_history import compare_with_snapshot
from etcd_dr.domain.recovery.inspection.store_ownership import observed_members
from etcd_dr.domain.snapshots.live_loss import is_from_reset_cluster
from etcd_dr.domain.snapshots.machines import MachineMatch, match_machines
from etcd_dr.domain.snapshots.revision_bump import highest_logged, revision_of, written_range
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.timestamps import format_rfc3339
from etcd_dr.hints import ShellCommand, combine_problems, hint, problem_advice, problem_summary

_MEMBER_WRITE_SPREAD = timedelta(minutes=1)
"""The files of one member have slightly different times, so a directory can seem newer than its own data."""
# Does not match the suffix "-abandoned", which marks new data from an aborted recovery rather than old data.
_ASIDE_SUFFIX_PATTERN = re.compile(r"\.etcd-dr-((\d{8}T\d{6}Z)-\w+)$")


def find_regression(evidence: AssessmentInput, assessment: Assessment) -> RevisionRegression | None:
    """Return evidence of data loss from the store, the members or the nodes' leftover data, in that order."""
    offers = find_replaced_leftovers(assessment)
    regression = _find_revision_regression(evidence, assessment)
    if regression is None:
        return (
            _find_leftover_regression(evidence, assessment, offers)
            or _find_moved_data_regression(assessment)
            or _find_backup_regression(evidence, assessment)
        )
    if not offers:
        return regression
    listing = format_offers(offers, now=assessment.assessed_at, replaces_cluster=True)
    advice = hint(regression.advice, "The nodes also have data from before this cluster started.", listing)
    return replace(regression, advice=advice)


def find_replaced_leftovers(assessment: Assessment) -> list[LeftoverOffer]:
    """Return the leftover data that a cluster with quorum, or one that can regain it, may have replaced."""
    members = [member for member in _available_members(assessment) if member.revision is not None]
    if assessment.quorum not in (QuorumStatus.HELD, QuorumStatus.MAY_RETURN) or not members:
        return []
    newest = _newest(members)
    return compare_leftovers(
        assessment.node_reports,
        member_count=len(assessment.voters),
        now=assessment.assessed_at,
        reported=DatabaseOutline(newest.revision or INITIAL_REVISION, newest.applied_index),
    )


def _find_leftover_regression(
    evidence: AssessmentInput, assessment: Assessment, offers: Sequence[LeftoverOffer]
) -> RevisionRegression | None:
    problem = describe_missing_data(offers)
    if not problem:
        return None
    # `restore` prints only the advice. Without a store, it ends with the offer, unless the user has specified a path.
    offer = format_offers(offers, now=assessment.assessed_at, replaces_cluster=True)
    has_store = any(not snapshot.summary.is_imported for snapshot in evidence.snapshots)
    return RevisionRegression(
        problem_summary(problem),
        advice=hint(problem_advice(problem), offer if has_store else ""),
        leftover_offer="" if has_store else offer,
        loss_description=f"all data in {', '.join(offer.label for offer in missing_leftovers(offers))}",
        new_revisions=_written_since_start(_newest(_available_members(assessment))),
    )


def _find_backup_regression(evidence: AssessmentInput, assessment: Assessment) -> RevisionRegression | None:
    """Compare the cluster with a backup that the user has specified. It has no cluster ID, but it lists its members."""
    backup = evidence.specified_backup
    if backup is None or assessment.quorum not in (QuorumStatus.HELD, QuorumStatus.MAY_RETURN):
        return None
    members = observed_members(evidence.inspections, evidence.observation)
    lacking = [
        member for member in _available_members(assessment) if _lacks(member, _CommittedWrite(revision_of(backup)))
    ]
    if match_machines(backup.manifest.topology, members) < MachineMatch.PEER_URL or not _can_serve_alone(
        assessment, lacking
    ):
        return None
    newest = _newest(lacking)
    return RevisionRegression(
        f"the cluster (revision {newest.revision}) is missing the data in the backup (revision {revision_of(backup)})",
        loss_description=f"the cluster is already missing the data in the backup (revision {revision_of(backup)})",
        new_revisions=_written_since_start(newest),
        advice="The cluster was bootstrapped again with empty data, or restored from an older backup.",
    )


def find_newer_directories(assessment: Assessment, backup: Snapshot) -> list[LeftoverOffer]:
    """Return the member directories on the nodes that may have newer data than a backup."""

    def may_be_newer(data: LeftoverData) -> bool:
        if data.outline is not None:
            return data.outline.revision > revision_of(backup)
        return data.written_at > backup.taken_at + _MEMBER_WRITE_SPREAD

    directories = (offer for offer in list_leftovers(assessment.node_reports) if offer.data.is_directory)
    return [offer for offer in directories if not offer.data.is_from_recovery and may_be_newer(offer.data)]


def _find_revision_regression(evidence: AssessmentInput, assessment: Assessment) -> RevisionRegression | None:
    """Return evidence that the cluster has lost data, or None if no loss is detected.

    The check applies only to a cluster that has quorum or would regain it after its members are started.
    """
    if assessment.cluster_id is None or assessment.quorum not in (QuorumStatus.HELD, QuorumStatus.MAY_RETURN):
        return None
    in_store = _find_regression_from_store(evidence, assessment, assessment.cluster_id)
    in_members = _find_regression_from_members(assessment)
    if in_store is None or in_members is None:
        return in_store or in_members
    stored_revision = _highest_stored_revision(evidence, assessment.cluster_id)
    if not all(_lacks_stored(assessment.member(name), stored_revision) for name in in_members.survivors):
        return in_members
    return replace(in_store, survivors=in_members.survivors, emptied_members=in_members.emptied_members)


def highest_committed_revision(evidence: AssessmentInput, assessment: Assessment) -> int:
    """Return the revision that the cluster must reach when it regains quorum, or 0 if it is not waiting for quorum."""
    if assessment.cluster_id is None or assessment.quorum is not QuorumStatus.MAY_RETURN:
        return 0
    revisions = (member.revision or 0 for member in assessment.members if member.has_cluster_data)
    return max([_highest_stored_revision(evidence, assessment.cluster_id), *revisions])


@dataclass(frozen=True, slots=True)
class _CommittedWrite:
    """The position of a write that is known to be committed. Unknown values are None."""

    revision: int | None
    index: int | None = None
    term: int | None = None


def _lacks(member: MemberAssessment, write: _CommittedWrite) -> bool:
    """Return whether a write is missing from both the member's database and its WAL.

    The result is false if neither could be read. The verification after the start covers that case.
    """
    wal = member.wal
    if member.revision is not None and write.revision is not None and member.revision >= write.revision:
        return False
    if wal is None:
        return member.revision is not None and write.revision is not None
    if write.index is None:
        return (member.revision or INITIAL_REVISION) + wal.pending_writes < (write.revision or 0)
    # Entries from an earlier term were never committed, even if they reach the same index.
    has_stale_entries = wal.last_term is not None and write.term is not None and wal.last_term < write.term
    return wal.last_index < write.index or has_stale_entries


def _lacks_stored(member: MemberAssessment, revision: int) -> bool:
    return member.snapshot_match is ClusterMatch.DIFFERENT or _lacks(member, _CommittedWrite(revision))


def _available_members(assessment: Assessment) -> Sequence[MemberAssessment]:
    if assessment.has_quorum:
        return assessment.reachable_members
    return [member for member in assessment.voters if member.verdict.may_vote_again]


def _can_serve_alone(assessment: Assessment, members: Sequence[MemberAssessment]) -> bool:
    """Return whether these available members determine the cluster's data, without any of the others."""
    if assessment.has_quorum:
        others = (member for member in assessment.reachable_members if member not in members)
        return bool(members) and all(member.revision is None for member in others)
    return len(members) >= quorum_size(len(assessment.voters))


def _find_regression_from_members(assessment: Assessment) -> RevisionRegression | None:
    members = [member for member in assessment.members if member.has_cluster_data]
    if assessment.has_quorum:
        return _find_regression_from_wal(assessment, members)
    for holder in sorted(members, key=lambda member: (-(member.revision or 0), member.name)):
        for write in _committed_writes(holder):
            lacking = [member for member in _available_members(assessment) if _lacks(member, write)]
            if _can_serve_alone(assessment, lacking):
                survivors = [member for member in members if member.revision is not None and not _lacks(member, write)]
                return _regression_from_members(holder, lacking, survivors)
    return None


def _find_regression_from_wal(assessment: Assessment, members: Sequence[MemberAssessment]) -> RevisionRegression | None:
    """Compare a running cluster with the WALs of stopped members. If a database is ahead, its member is foreign."""
    serving = assessment.reachable_members
    statuses = [status_of(member.observation) for member in serving if member.observation is not None]
    last_index = max((status.raft_index for status in statuses), default=None)
    for member in members:
        if last_index is not None and member.wal is not None and member.wal.commit_index > last_index:
            return _regression_from_members(member, serving, ())
    return None


def _committed_writes(member: MemberAssessment) -> Iterator[_CommittedWrite]:
    """Yield the newest committed write that the member's database shows, and the newest that its WAL shows."""
    if member.revision is not None:
        # A running member reports its current term, which can be later than the term of its last entry.
        yield _CommittedWrite(member.revision, member.applied_index, None if member.is_live else member.raft_term)
    if member.wal is not None:
        yield _CommittedWrite(None, member.wal.commit_index)


def _find_regression_from_store(
    evidence: AssessmentInput, assessment: Assessment, cluster_id: int
) -> RevisionRegression | None:
    available = _available_members(assessment)
    snapshots = _snapshots_to_keep(evidence)

    def find_lacking(revision: int) -> list[MemberAssessment]:
        lacking = [member for member in available if _lacks_stored(member, revision)]
        return lacking if _can_serve_alone(assessment, lacking) else []

    def describe(members: Sequence[MemberAssessment], missing: Snapshot, *, best: Snapshot) -> RevisionRegression:
        point = highest_restore_point(evidence.log.value, snapshots=evidence.snapshots, bases=(best,), now=evidence.at)
        flags = f"--at {format_rfc3339(point.at)}" if point is not None else f"--snapshot {best.id}"
        stored, revision = f"snapshot {missing.id}", revision_of(missing)
        if point is not None and (_newest(members).revision or 0) >= revision:
            stored, revision = f"the change log up to {format_rfc3339(point.at)}", point.revision or 0
        return _regression_from_store(_newest(members), stored, revision, flags, assessment=assessment)

    with_revision = [member for member in available if member.revision is not None]
    if _can_serve_alone(assessment, with_revision) and (
        last_good := _last_snapshot_before_rebootstrap(evidence, _newest(with_revision), cluster_id)
    ):
        return describe(with_revision, last_good, best=last_good)

    same_id_snapshots = snapshots_for_cluster(snapshots, [cluster_id])
    regular = [snapshot for snapshot in same_id_snapshots if not snapshot.summary.is_safety_snapshot]
    for group in (regular, same_id_snapshots):
        highest = max(group, key=revision_of, default=None)
        if highest is not None and (lacking := find_lacking(revision_of(highest))):
            newer = [
                s for s in snapshots_for_cluster(snapshots, assessment.known_cluster_ids) if s.order > highest.order
            ]
            regular_newer = (snapshot for snapshot in newer if not snapshot.summary.is_safety_snapshot)
            return describe(lacking, highest, best=max([highest, *regular_newer], key=revision_of))

    point = highest_restore_point(
        evidence.log.value, snapshots=evidence.snapshots, bases=same_id_snapshots, now=evidence.at
    )
    if point is None or not (lacking := find_lacking(point.revision or 0)):
        return None
    at = format_rfc3339(point.at)
    return _regression_from_store(
        _newest(lacking), f"the change log up to {at}", point.revision or 0, f"--at {at}", assessment=assessment
    )


def _snapshots_to_keep(evidence: AssessmentInput) -> list[Snapshot]:
    """Return the snapshots whose data the cluster is expected to have."""
    catalog = evidence.catalog.value
    if catalog is None:
        return []
    return [s for s in catalog.snapshots if catalog.has_cluster_data(s) and not catalog.timeline.is_irrelevant(s)]


def _newest(members: Sequence[MemberAssessment]) -> MemberAssessment:
    return max(members, key=lambda member: member.revision or 0)


def _highest_stored_revision(evidence: AssessmentInput, cluster_id: int) -> int:
    snapshots = snapshots_for_cluster(_snapshots_to_keep(evidence), [cluster_id])
    point = highest_restore_point(evidence.log.value, snapshots=evidence.snapshots, bases=snapshots, now=evidence.at)
    return max([0 if point is None else point.revision or 0, *map(revision_of, snapshots)])


def _last_snapshot_before_rebootstrap(
    evidence: AssessmentInput, newest_member: MemberAssessment, cluster_id: int
) -> Snapshot | None:
    catalog = evidence.catalog.value
    last_verified = catalog.newest_verified if catalog is not None else None
    if catalog is None or last_verified is None or group_backups_by_cluster(catalog):
        return None
    revision = newest_member.revision or 0
    entries = newest_member.applied_index
    if (wal := newest_member.wal) is not None and wal.pending_writes:
        revision += wal.pending_writes
        entries = wal.last_index
    rebootstrap = catalog.timeline.loss
    has_stored_data = compare_with_snapshot(newest_member.records, last_verified) is ClusterMatch.SAME
    if rebootstrap is None and has_stored_data and revision >= revision_of(last_verified):
        return None
    return (
        last_verified
        if is_from_reset_cluster(last_verified, rebootstrap, cluster_id=cluster_id, revision=revision, entries=entries)
        else None
    )


def _regression_from_store(
    newest_member: MemberAssessment, stored: str, revision: int, flags: str, *, assessment: Assessment
) -> RevisionRegression:
    cause = hint(
        "The cluster was bootstrapped again with empty data, or restored outside etcd-dr.",
        "If the stored data is instead from a recovery that you aborted, do not restore it.",
    )
    if assessment.is_store_unrelated:
        cause = (
            "Either the store belongs to another cluster, or this cluster was created again on new machines. Check "
            "the store location and the cluster name first."
        )
        flags += " --allow-cluster-mismatch"
    return RevisionRegression(
        f"the cluster (revision {newest_member.revision}) is missing the data in {stored} (revision {revision})",
        loss_description=f"the cluster is already missing the data in {stored} (revision {revision}), and this method "
        "does not "
        "restore it",
        new_revisions=_written_since_start(newest_member),
        advice=hint(cause, assessment.platform.inspection.surviving_data_hint),
        command=f"etcd-dr recover plan --allow-data-loss {flags}",
    )


def _regression_from_members(
    holder: MemberAssessment, lacking: Sequence[MemberAssessment], survivors: Sequence[MemberAssessment]
) -> RevisionRegression:
    revisions = ", ".join(f"{member.name}: {member.revision or 'unknown'}" for member in lacking)
    position = f"revision {holder.revision}" if holder in survivors else "in its WAL"
    can_rebuild = holder in survivors and holder.can_be_source
    rebuild = ShellCommand(f"etcd-dr recover run --method rebuild --member {shlex.quote(holder.name)}")
    return RevisionRegression(
        f"a majority of the members ({revisions}) are missing data that {holder.name} has ({position})",
        loss_description=f"all data that exists only on {holder.name} ({position})",
        new_revisions=max(map(_written_since_start, lacking)),
        advice=hint(
            "Those members were bootstrapped again with empty data, or continue from an old copy of their data.",
            f"If you start them, the cluster continues without the data on {holder.name}.",
            hint(f"To keep the data on {holder.name}, run:", rebuild) if can_rebuild else "",
        ),
        survivors=tuple(member.name for member in survivors),
        emptied_members=tuple(member.name for member in lacking),
    )


def _written_since_start(member: MemberAssessment) -> int:
    written = written_range(member.revision or INITIAL_REVISION, entries=member.applied_index)
    return written.up_to - max(INITIAL_REVISION, written.after)


def find_history_conflict(evidence: AssessmentInput, assessment: Assessment) -> str:
    """Check whether revisions can reliably identify the newest recovery source.

    Returns an empty string if they can, or an explanation if they cannot.
    """
    cluster_snapshots = snapshots_for_cluster(_snapshots_to_keep(evidence), assessment.known_cluster_ids)
    if assessment.quorum is not QuorumStatus.LOST_FOR_GOOD:
        return ""
    sources = [m for m in assessment.members if m.can_be_source and m.revision is not None]
    loss = evidence.catalog.value.timeline.loss if evidence.catalog.value is not None else None
    if loss is not None and sources:
        return hint(
            loss.description,
            "etcd-dr cannot determine which source has the newest data. It is unknown whether the data on "
            f"{sources[0].name} (revision {sources[0].revision}) predates the data loss.",
        )
    if not cluster_snapshots:
        return ""

    log = evidence.log.value
    highest_point = highest_restore_point(log, snapshots=evidence.snapshots, bases=cluster_snapshots, now=evidence.at)
    stored_revision = max(
        [*map(revision_of, cluster_snapshots), *([highest_point.revision or 0] if highest_point else [])]
    )
    for member in sources:
        if member.snapshot_match is ClusterMatch.DIFFERENT:
            return hint(
                f"cannot determine whether {member.name} or the store has the data that you need",
                f"The data on {member.name} (revision {member.revision}) and the newest snapshot have different writes "
                "at the same revisions, so their revisions cannot be compared.",
            )
        is_bumped = assessment.revisions_between(member.revision, stored_revision) is None
        if (
            (member.revision or 0) < stored_revision
            and not is_bumped
            and (conflict := _describe_history_conflict(member, cluster_snapshots[-1], stored_revision))
        ):
            return conflict
    latest = log.without_mismatches(evidence.snapshots).latest(cluster_snapshots) if log is not None else None
    if highest_point is None or latest is None or latest.at <= highest_point.at:
        return ""
    current_revision = max([latest.revision or 0, *(m.revision or 0 for m in sources)])
    if (highest_point.revision or 0) <= current_revision:
        return ""
    return hint(
        "a snapshot was restored outside etcd-dr, so the change log has writes that the cluster no longer has",
        f"Before that restore, the cluster had reached revision {highest_point.revision} "
        f"(at {format_rfc3339(highest_point.at)}). The restore rolled the cluster back, and it is now at "
        f"revision {current_revision}.",
        "To undo the restore that was done outside etcd-dr, run:",
        ShellCommand(f"etcd-dr restore --allow-data-loss --at {format_rfc3339(highest_point.at)}"),
    )


def _describe_history_conflict(member: MemberAssessment, snapshot: Snapshot, stored_revision: int) -> str:
    """Describe the conflict between the write histories of a member and a snapshot.

    Returns an empty string if there is no conflict. Each revision requires one Raft log entry, so the revision cannot
    decrease or grow faster than the applied index unless a restore has reset the log.
    """
    entries = member.applied_index
    database = snapshot.manifest.database
    if entries is None or database.consistent_index is None:
        return ""
    index_delta = entries - database.consistent_index
    revision_delta = (member.revision or 0) - database.revision
    if index_delta < 0:
        index_delta = -index_delta
        revision_delta = -revision_delta
    if 0 <= revision_delta <= index_delta:
        return ""
    written_at = member.written_at
    last_write = f", last write at {format_rfc3339(written_at)}" if written_at is not None else ""
    return hint(
        f"cannot determine whether {member.name} or the store has the newer data",
        "The revisions cannot be compared, because a snapshot was restored outside etcd-dr.",
        f"Member {member.name} is at revision {member.revision} (applied index {entries}{last_write}).",
        f"Snapshot {snapshot.id} is at revision {database.revision} (applied index {database.consistent_index}). The "
        f"highest revision in the store is {stored_revision}.",
    )


def _find_moved_data_regression(assessment: Assessment) -> RevisionRegression | None:
    """Detect moved data next to an empty cluster if it cannot be offered for a restore, as in a pod's volume."""
    if assessment.quorum not in (QuorumStatus.HELD, QuorumStatus.MAY_RETURN):
        return None
    revisions = [m.revision for m in assessment.members if m.verdict.may_vote_again and m.revision is not None]
    moved = [(m, m.data) for m in assessment.members if m.data is not None and m.data.moved_manually]
    if not moved or max(revisions, default=INITIAL_REVISION + 1) > INITIAL_REVISION:
        return None
    move_hints = [_move_back_hint(member.node, data) for member, data in moved]
    return RevisionRegression(
        "the cluster has no keys, and someone moved member data out of the data directory without using etcd-dr",
        advice=hint(
            "The cluster may have been bootstrapped again without that data.",
            "To recover the data, stop etcd on all nodes and move the data back.",
            *move_hints,
            "Then run the assessment again.",
        ),
        loss_description=f"all data in {', '.join(path for _, data in moved for path in data.moved_manually)}",
        new_revisions=0,
    )


def describe_hidden_data(assessment: Assessment, backup: Snapshot | None) -> str:
    """If the user has specified `backup`, the restore compares it with moved directories instead."""
    is_needed = assessment.quorum in (QuorumStatus.LOST_FOR_GOOD, QuorumStatus.CANNOT_TELL)
    return combine_problems(_hidden_data_problems(assessment, has_backup=backup is not None)) if is_needed else ""


def _hidden_data_problems(assessment: Assessment, *, has_backup: bool) -> Iterator[str]:
    wiped = [(m, m.data) for m in assessment.members if m.verdict is MemberVerdict.WIPED and m.data is not None]
    if move_hints := [_move_back_hint(m.node, data) for m, data in wiped if data.moved_manually and not has_backup]:
        yield (
            hint(
                "member data was moved out of the data directory",
                "Find out whether the data was moved before or after the cluster went down. If it was moved "
                "afterward, it is the member's latest data. In that case, stop etcd on the affected nodes and move "
                "the data back.",
                *move_hints,
                "Then run the assessment again.",
                "If the moved data is an old copy, choose a recovery method that does not use it:",
                ShellCommand("etcd-dr recover run"),
            )
        )
    aside = [match for _, data in wiped for path in data.set_aside if (match := _ASIDE_SUFFIX_PATTERN.search(path))]
    if last := max(aside, key=lambda match: match[2], default=None):
        moved_at = datetime.strptime(last[2], "%Y%m%dT%H%M%SZ").replace(tzinfo=UTC)
        if assessment.last_alive_at is None or assessment.last_alive_at <= moved_at:
            yield (
                hint(
                    f"recovery {last[1]} moved member data aside and was probably interrupted. The cluster does not "
                    "appear to have run since that recovery",
                    "If it ran without your key, its records are unsigned and do not count. Check whether it finished:",
                    ShellCommand(f"etcd-dr recover status {last[1]}"),
                    "To continue that recovery, run:",
                    ShellCommand(f"etcd-dr recover resume {last[1]}"),
                    "To move the old data back instead, run:",
                    ShellCommand(f"etcd-dr recover abort {last[1]}"),
                )
            )


def _move_back_hint(node: str, data: DataState) -> str:
    """Return instructions for moving a member's data directory back to its original location.

    If etcd has created new files in that location, the suggested command renames them instead of deleting them.
    """
    moved = data.moved_manually
    member_directory = f"{data.directory}/member"
    if len(moved) > 1:
        return (
            f"Node {node} has several moved data directories: {', '.join(moved)}. Identify the directory that this "
            f"member last used, and move it to {member_directory}."
        )
    move_aside = (
        ""
        if data.is_empty
        else f"mv -- {shlex.quote(member_directory)} {shlex.quote(member_directory)}.begun-anew-$(date +%s) && "
    )
    mkdir = "" if data.exists else f"mkdir -m 700 -- {shlex.quote(data.directory)} && "
    return hint(
        f"On {node}, run:",
        ShellCommand(f"{mkdir}{move_aside}mv -n -- {shlex.quote(moved[0])} {shlex.quote(member_directory)}"),
    )


def highest_recorded_revision(evidence: AssessmentInput, cluster_ids: Collection[int]) -> int:
    directories = [
        inspection.data
        for inspection in evidence.inspections
        if inspection.data is not None and evidence.data_cluster_id(inspection.data) in cluster_ids
    ]
    statuses = [
        endpoint.latest_status for endpoint in evidence.observation.endpoints if endpoint.latest_status is not None
    ]
    revisions = [directory.peek.revision for directory in directories if directory.peek is not None]
    revisions += [status.revision for status in statuses if status.cluster_id in cluster_ids]
    return max([*revisions, *map(revision_of, snapshots_for_cluster(evidence.snapshots, cluster_ids))], default=0)


def is_store_ahead(view: ClusterView, snapshots: Sequence[Snapshot], log: ChangeLog | None, *, now: datetime) -> bool:
    """Return whether the backups contain a higher revision than the cluster reported.

    This does not always indicate data loss, because a backup may have been stored after the cluster was queried. Query
    the cluster again to rule this out.
    """
    cluster_revision = max((status.revision for _, status in view.statuses), default=0)
    if view.cluster_id is None or not cluster_revision or not evaluate_quorum(view).verdict.has_quorum:
        return False
    cluster_snapshots = snapshots_for_cluster(snapshots, [view.cluster_id])
    log_point = highest_restore_point(log, snapshots=snapshots, bases=cluster_snapshots, now=now)
    return any(revision_of(snapshot) > cluster_revision for snapshot in cluster_snapshots) or (
        log_point is not None and (log_point.revision or 0) > cluster_revision
    )


def is_unresponsive_member_ahead(view: ClusterView, inspections: Sequence[NodeInspection]) -> bool:
    reported_revisions = {status.member_id: status.revision for _, status in view.statuses}
    running = (
        state.data for inspection in inspections if (state := inspection.report) and state.is_running is not False
    )
    unresponsive_revisions = [
        data.peek.revision for data in running if data and data.peek and data.member_id not in reported_revisions
    ]
    return bool(reported_revisions) and max(unresponsive_revisions, default=0) > max(reported_revisions.values())


def snapshots_for_cluster(snapshots: Sequence[Snapshot], cluster_ids: Collection[int]) -> list[Snapshot]:
    """Return the snapshots with one of the IDs, and those from Talos, which does not report etcd's cluster ID."""
    hex_ids = {format_etcd_id(cluster_id) for cluster_id in cluster_ids}
    own = (snapshot for snapshot in snapshots if snapshot.summary.source_kind != "import")
    return [s for s in own if s.summary.cluster_id in hex_ids or s.summary.source_kind == "talos"]


def highest_restore_point(
    log: ChangeLog | None, *, snapshots: Sequence[Snapshot], bases: Sequence[Snapshot], now: datetime
) -> RestorePoint | None:
    """Return the highest-revision restore point based on a snapshot in `bases`, or None.

    `snapshots` must contain all known snapshots. Change log ranges that conflict with a snapshot are ignored.
    """
    if log is None:
        return None
    consistent_log = log.without_mismatches(snapshots)
    revisions = [span.last for span in consistent_log.spans if span.bases(bases)]
    highest = highest_logged(revisions, snapshots=snapshots, until=now)
    return consistent_log.at_revision(highest, bases) if highest is not None else None
