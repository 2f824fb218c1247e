"""Count the writes that are missing from a recovery's source data.

Subtracting two revisions gives a write count only if both come from the same history (Raft log). Restoring a snapshot
or bootstrapping on empty disks starts a new history.

The count is exact if the cluster has quorum. Otherwise it is a lower bound, because a lost or stopped member may have
acknowledged writes that are not recorded anywhere else.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from etcd_dr.domain.cluster import parse_etcd_id
from etcd_dr.domain.cluster_fingerprint import ClusterMatch
from etcd_dr.domain.members.observation import to_remote_time
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict
from etcd_dr.domain.snapshots.ordering import is_time_upper_bound
from etcd_dr.domain.snapshots.revision_bump import revision_of
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import format_count

_IN_FLIGHT_ENTRIES = 10
"""The tolerance, in Raft entries, for comparing a member's revision with its applied index.

It is needed because etcd does not read the two values atomically.
"""


@dataclass(frozen=True, slots=True)
class LaterWrites:
    """The number of writes made after a restore point.

    If no count or lower bound is available, `unknown_reason` explains why. `at_least_if_same_history` is a lower bound
    for a restore point that is neither known to be from the cluster's history, nor known to be from another.
    """

    at_least: int = 0
    is_exact: bool = False
    unknown_reason: str = ""
    at_least_if_same_history: int = 0

    @property
    def revisions(self) -> int | None:
        return self.at_least if self.is_exact else None

    @property
    def message_suffix(self) -> str:
        """A clause with the number of lost revisions that continues a sentence, or an empty string."""
        if self.unknown_reason:
            suffix = f", and the number of revisions is unknown, because {self.unknown_reason}"
            if self.at_least_if_same_history:
                revisions = format_count(self.at_least_if_same_history, "revision")
                suffix += f" (at least {revisions}, if the snapshot is from this cluster's history)"
            return suffix
        if self.is_exact:
            return f", currently {format_count(self.at_least, 'revision')}"
        return f", at least {format_count(self.at_least, 'revision')}" if self.at_least else ""


@dataclass(frozen=True, slots=True)
class _HistoryPosition:
    cluster_id: int | None
    revision: int
    applied_index: int | None

    @classmethod
    def of_snapshot(cls, snapshot: Snapshot) -> _HistoryPosition:
        manifest = snapshot.manifest
        return cls(parse_etcd_id(manifest.source.cluster_id), revision_of(snapshot), manifest.database.consistent_index)


def writes_after_restore_point(
    assessment: Assessment, snapshots: Sequence[Snapshot], base: Snapshot, *, revision: int
) -> LaterWrites:
    """Count the writes that were made after `revision`.

    `revision` is either the revision of the `base` snapshot or a later revision in its change log.
    """
    members = [member for member in assessment.members if member.has_cluster_data and member.revision is not None]
    later = [snapshot for snapshot in _cluster_snapshots(assessment, snapshots) if snapshot.order > base.order]
    if base.summary.is_imported:
        return LaterWrites(
            unknown_reason="the snapshot was imported from a file",
            at_least_if_same_history=_count_if_same_history(assessment, snapshots, members, base, revision=revision),
        )
    if base not in snapshots:
        return LaterWrites(unknown_reason="the snapshot is from other machines")
    if not all(_is_continuation(assessment, base, snapshot) for snapshot in later):
        return LaterWrites(unknown_reason="the cluster was restored or bootstrapped again after this snapshot")
    if assessment.regression is not None or not all(shares_history(assessment, member, base) for member in members):
        return LaterWrites(unknown_reason="the members' data has diverged from the snapshot")
    if may_have_been_bootstrapped_since(assessment, base):
        return LaterWrites(
            unknown_reason="the data directories may have been created after the snapshot, so this may be a newly "
            "bootstrapped cluster",
            at_least_if_same_history=_count_if_same_history(assessment, snapshots, members, base, revision=revision),
        )
    highest = _highest_revision(assessment, snapshots, members, [base, *later])
    lower_bound = assessment.revisions_between(revision, highest)
    if lower_bound is None:
        return LaterWrites(unknown_reason="a recovery bumped the revision after the restore point")
    is_serving = assessment.has_quorum and any(member.is_live for member in members)
    return LaterWrites(lower_bound, is_exact=is_serving and not assessment.data_conflict)


def _count_if_same_history(
    assessment: Assessment,
    snapshots: Sequence[Snapshot],
    members: Sequence[MemberAssessment],
    base: Snapshot,
    *,
    revision: int,
) -> int:
    """Count the writes after `revision` in the members and snapshots that could continue the history of `base`."""
    revisions = [member.revision or 0 for member in members if shares_history(assessment, member, base)]
    newest = _cluster_snapshots(assessment, snapshots)[-1:]
    revisions += [revision_of(snapshot) for snapshot in newest if _is_continuation(assessment, base, snapshot)]
    return assessment.revisions_between(revision, max(revisions, default=0)) or 0


def writes_missing_on(assessment: Assessment, snapshots: Sequence[Snapshot], survivor: MemberAssessment) -> LaterWrites:
    newest = _cluster_snapshots(assessment, snapshots)[-1:]
    for snapshot in newest:
        if not shares_history(assessment, survivor, snapshot) and not follows_recovery(assessment, survivor, snapshot):
            return LaterWrites(unknown_reason=f"the data on {survivor.name} has diverged from snapshot {snapshot.id}")
    members = [member for member in assessment.members if member.has_cluster_data]
    lower_bound = assessment.revisions_between(
        survivor.revision, _highest_revision(assessment, snapshots, members, newest)
    )
    if lower_bound is None:
        return LaterWrites(unknown_reason=f"the data on {survivor.name} predates the last recovery")
    return LaterWrites(lower_bound)


def shares_history(assessment: Assessment, member: MemberAssessment, snapshot: Snapshot) -> bool:
    """Return True unless there is evidence that the member's data has diverged from the snapshot."""
    if member.revision is None:
        return True
    if member.snapshot_match is ClusterMatch.DIFFERENT:
        return False
    if member.revision < revision_of(snapshot) and _was_created_after(member, snapshot):
        return False
    cluster_id = assessment.platform.inspection.etcd_cluster_id(member)
    position = _HistoryPosition(cluster_id, member.revision, member.applied_index)
    return _can_share_history(assessment, position, _HistoryPosition.of_snapshot(snapshot))


def was_taken_from(assessment: Assessment, member: MemberAssessment, snapshot: Snapshot) -> bool:
    """Return whether etcd-dr took the snapshot from the member's cluster while its data directory already existed.

    The cluster ID alone is not enough, because a second restore with the same options has the same ID.
    """
    cluster_id = assessment.platform.inspection.etcd_cluster_id(member)
    if snapshot.summary.is_imported or snapshot.summary.external_file is not None or cluster_id is None:
        return False
    has_creation_time = member.data is not None and member.data.created_at is not None
    is_same_cluster = parse_etcd_id(snapshot.manifest.source.cluster_id) == cluster_id
    return is_same_cluster and has_creation_time and not _was_created_after(member, snapshot)


def describe_unusable_wal(assessment: Assessment, snapshot: Snapshot) -> str:
    """Return a clause that counts the writes in a WAL that no database can be combined with, or an empty string."""
    counts = {}
    for member in assessment.members:
        if member.replay is not None:
            index = snapshot.summary.consistent_index if was_taken_from(assessment, member, snapshot) else 0
            counts[member.name] = sum(write > (index or 0) for write in member.replay.wal.write_indexes)
    name = max(counts, key=counts.__getitem__, default="")
    if not name or not counts[name]:
        return ""
    writes = format_count(counts[name], "write request")
    return f"; the WAL of {name} has at least {writes} that cannot be replayed and may be missing from the snapshot"


def may_have_been_bootstrapped_since(assessment: Assessment, snapshot: Snapshot) -> bool:
    """Return whether the cluster may have been bootstrapped again since the snapshot was taken.

    True if no inspected data directory is known to predate the snapshot, at one-second precision. Comparing IDs and
    revisions is not enough, because a new cluster has the same IDs and may have reached the same revision.

    If the cluster has quorum, only its live members count. A stopped member may still have the previous cluster's data.
    """
    members = [member for member in assessment.members if member.has_cluster_data and member.revision is not None]
    if assessment.has_quorum:
        members = [member for member in members if member.is_live] or members
    if is_time_upper_bound(snapshot):
        return bool(members)
    return bool(members) and all(_was_created_after(member, snapshot) for member in members)


def follows_recovery(assessment: Assessment, member: MemberAssessment, snapshot: Snapshot) -> bool:
    """Return whether a recovery bumped the member's revision above the snapshot's revision."""
    return assessment.revisions_between(revision_of(snapshot), member.revision) is None


def _cluster_snapshots(assessment: Assessment, snapshots: Sequence[Snapshot]) -> list[Snapshot]:
    cluster_ids = (None, *assessment.known_cluster_ids)
    return [
        snapshot
        for snapshot in snapshots
        if not snapshot.summary.is_imported and parse_etcd_id(snapshot.summary.cluster_id) in cluster_ids
    ]


def _is_continuation(assessment: Assessment, older: Snapshot, newer: Snapshot) -> bool:
    before = _HistoryPosition.of_snapshot(older)
    after = _HistoryPosition.of_snapshot(newer)
    return before.revision <= after.revision and _can_share_history(assessment, before, after)


def _can_share_history(assessment: Assessment, *positions: _HistoryPosition) -> bool:
    lower, higher = sorted(positions, key=lambda position: (position.revision, position.applied_index or 0))
    if len({lower.cluster_id, higher.cluster_id} - {None}) > 1:
        return False
    revisions = assessment.revisions_between(lower.revision, higher.revision)
    if revisions is None:
        return False
    if lower.applied_index is None or higher.applied_index is None:
        return True
    # Every revision requires one Raft entry.
    return revisions <= higher.applied_index - lower.applied_index + _IN_FLIGHT_ENTRIES


def _was_created_after(member: MemberAssessment, snapshot: Snapshot) -> bool:
    node = member.report
    if node is None or node.data is None or node.data.created_at is None:
        return False
    return node.data.created_at >= to_remote_time(node.clock, snapshot.taken_at).replace(microsecond=0)


def _highest_revision(
    assessment: Assessment,
    snapshots: Sequence[Snapshot],
    related_members: Sequence[MemberAssessment],
    related_snapshots: Sequence[Snapshot],
) -> int:
    revisions = [member.revision or 0 for member in related_members] + [
        revision_of(snapshot) for snapshot in related_snapshots
    ]
    unrelated = {revision_of(snapshot) for snapshot in snapshots}
    unrelated |= {member.revision or 0 for member in assessment.members if member.verdict is MemberVerdict.FOREIGN}
    overall = assessment.highest_observed_revision
    if overall is not None and overall not in unrelated:
        revisions.append(overall)  # This revision is the end of the change log.
    return max(revisions, default=0)
