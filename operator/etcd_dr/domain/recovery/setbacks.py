"""Detect data that a cluster has lost, and explain how to recover it.

Revision regressions:

- Wiped members that start with their usual flags bootstrap an empty cluster with the old IDs. Neither quorum nor a
  majority with data therefore rules out data loss. Only a comparison with previously observed revisions does.
- A snapshot contains only committed writes. If a majority has a lower revision than a snapshot with the same cluster
  ID, those members did not take part in the writes.
- A member whose database has never been written to has certainly lost its data (`domain/recovery/member_verdicts.py`).
  Any other data may have been restored intentionally, so the user decides.

Hidden data, which is in a renamed directory or only in the WAL:

- A manually moved directory may be the member's latest data or an old copy. With an old copy, the member would vote
  without writes that it has acknowledged. etcd-dr explains both possibilities and changes nothing.
- Data that a recovery moved aside matters only if the cluster has not run since. Otherwise, newer data exists.
- etcd rebuilds a missing database from the WAL at startup, but only before its first Raft snapshot (`--snapshot-count`
  entries). After that, it exits with "failed to recover v3 backend from snapshot" and changes nothing
  (server/etcdserver/storage/backend.go, RecoverSnapshotBackend). Starting etcd is therefore a safe test.
- Hidden data is ignored if the cluster has quorum or can regain it, because the other members have all data. The
  exception is a cluster that has never been written to, since etcd bootstraps again on an empty directory.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Collection, Iterator, Sequence
from datetime import UTC, datetime

from etcd_dr.domain.changes.change_log import ChangeLog, Moment
from etcd_dr.domain.cluster import id_text, quorum_size
from etcd_dr.domain.health.faults import has_only_its_log
from etcd_dr.domain.members.cluster_view import ClusterView
from etcd_dr.domain.members.quorum import judge_quorum
from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.nodes.platforms import platform_named
from etcd_dr.domain.recovery.assessment import (
    Assessment,
    Gathered,
    MemberAssessment,
    MemberVerdict,
    NodeLook,
    QuorumStatus,
    Setback,
)
from etcd_dr.domain.recovery.problems import combine_problems
from etcd_dr.domain.snapshots.new_beginning import UNWRITTEN, lacks_its_data
from etcd_dr.domain.snapshots.raised_revisions import highest_logged, revision_of, written_by
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.timestamps import time_document
from etcd_dr.domain.watched.files import clusters_in
from etcd_dr.hints import ShellCommand, hint

# Does not match the suffix "-abandoned", which marks new data from an aborted recovery rather than old data.
_BY_RECOVERY = re.compile(r"\.etcd-dr-((\d{8}T\d{6}Z)-\w+)$")


def find_setback(evidence: Gathered, assessment: Assessment) -> Setback | None:
    """Return evidence that the cluster is missing data that it had before, or None if there is no evidence.

    The check applies only to a cluster that has quorum or would regain it after its members are started.
    """
    if assessment.cluster_id is None or assessment.quorum not in (QuorumStatus.HELD, QuorumStatus.MAY_RETURN):
        return None
    has_quorum = assessment.is_held
    available = assessment.answering if has_quorum else [m for m in assessment.voters if m.verdict.may_vote_again]
    revisions = {m.name: m.revision for m in available if m.revision is not None}
    needed = quorum_size(len(assessment.voters))
    if not revisions or (not has_quorum and len(revisions) < needed):
        return None

    cluster_revision = max(revisions.values())
    cluster_snapshots = own_snapshots(evidence.snapshots, assessment.known_cluster_ids)
    same_id_snapshots = own_snapshots(cluster_snapshots, [assessment.cluster_id])
    ahead = [s for s in same_id_snapshots if revision_of(s) > cluster_revision]
    newest_member = next(m for m in available if m.revision == cluster_revision)
    last_good = _last_before(evidence, newest_member, assessment.cluster_id)
    if last_good or ahead:
        missing = last_good or max(ahead, key=revision_of)
        best = last_good or max(cluster_snapshots, key=revision_of)
        log_point = highest_moment(evidence.log.value, snapshots=evidence.snapshots, bases=(best,), now=evidence.at)
        flags = f"--at {time_document(log_point.at)}" if log_point is not None else f"--snapshot {best.id}"
        return _behind_the_store(newest_member, f"snapshot {missing.id}", revision_of(missing), flags, found=assessment)
    log_point = highest_moment(
        evidence.log.value, snapshots=evidence.snapshots, bases=same_id_snapshots, now=evidence.at
    )
    # This check requires quorum, because a stopped member may have its latest changes only in its WAL.
    if has_quorum and log_point is not None and (revision := log_point.revision or 0) > cluster_revision:
        stored = f"the change log up to {time_document(log_point.at)}"
        flags = f"--at {time_document(log_point.at)}"
        return _behind_the_store(newest_member, stored, revision, flags, found=assessment)
    lagging = [m for m in available if m.revision is not None and 2 * m.revision < cluster_revision]
    # Normal replication lag never reaches half of all revisions. If one member applied an entry, a majority must have
    # logged it.
    if not has_quorum and len(lagging) > len(assessment.voters) - needed:
        survivors = [m for m in available if m.revision is not None and m not in lagging]
        return _behind_a_member(newest_member, lagging, survivors)
    return None


def _last_before(evidence: Gathered, newest_member: MemberAssessment, cluster_id: int) -> Snapshot | None:
    """Return the last verified snapshot from before the cluster was bootstrapped again empty.

    Return None if there is no evidence of such a bootstrap.
    """
    catalogue = evidence.catalogue.value
    last_verified = catalogue.newest_proven if catalogue is not None else None
    if catalogue is None or last_verified is None or clusters_in(catalogue):
        return None
    revision = newest_member.revision or 0
    entries = newest_member.applied_index
    rebootstrap = catalogue.new_beginning
    return (
        last_verified
        if lacks_its_data(last_verified, rebootstrap, cluster_id=cluster_id, revision=revision, entries=entries)
        else None
    )


def _behind_the_store(
    newest_member: MemberAssessment, stored: str, revision: int, flags: str, *, found: Assessment
) -> Setback:
    """Return the regression of a cluster that lacks the data in `stored`. `flags` select the newest restore point."""
    advice = (
        "Compare the members' revisions to check whether any member still has the missing data. If a member has "
        "the data, stop etcd on all other members, move their data directories aside, and create a new plan. "
        "If no member has the data, restore it from the store."
    )
    if platform_named(found.platform).makes_members_anew:
        advice = (
            "If a Released volume still has the data, use --method reserve to reserve that volume for its original "
            "PVC. If a member still has the data, use --method rebuild to rebuild the cluster from that member."
        )
    return Setback(
        f"the cluster (revision {newest_member.revision}) is missing the data in {stored} (revision {revision})",
        lost=f"the cluster is already missing the data in {stored} (revision {revision}), and this method does not "
        "restore it",
        new_revisions=_written_since_start(newest_member),
        advice=hint("The cluster was bootstrapped again with empty data, or restored outside etcd-dr.", advice),
        command=f"etcd-dr recover plan --roll-back {flags}",
    )


def _behind_a_member(
    newest_member: MemberAssessment, lagging: Sequence[MemberAssessment], survivors: Sequence[MemberAssessment]
) -> Setback:
    revisions = ", ".join(f"{member.name}: {member.revision}" for member in lagging)
    return Setback(
        f"a majority of the members ({revisions}) are missing data that {newest_member.name} has (revision "
        f"{newest_member.revision})",
        lost=f"all data that exists only on {newest_member.name} (revision {newest_member.revision})",
        new_revisions=max(map(_written_since_start, lagging)),
        advice=hint(
            "Those members were bootstrapped again with empty data, or restored outside etcd-dr.",
            f"If you start them, the cluster continues without the data on {newest_member.name}.",
            f"To keep the data on {newest_member.name}, use --method rebuild --member {newest_member.name}.",
        ),
        survivors=tuple(member.name for member in survivors),
        emptied_members=tuple(member.name for member in lagging),
    )


def _written_since_start(member: MemberAssessment) -> int:
    """Return the maximum number of revisions that the member's cluster wrote since its bootstrap or restore."""
    written = written_by(member.revision or UNWRITTEN, entries=member.applied_index)
    return written.up_to - max(UNWRITTEN, written.after)


def find_other_history(evidence: Gathered, assessment: Assessment) -> str:
    """Return the reason why revisions cannot identify the newest source for a new cluster, or an empty string."""
    cluster_snapshots = own_snapshots(evidence.snapshots, assessment.known_cluster_ids)
    if assessment.quorum is not QuorumStatus.LOST_FOR_GOOD or not cluster_snapshots:
        return ""
    log = evidence.log.value
    highest_point = highest_moment(log, snapshots=evidence.snapshots, bases=cluster_snapshots, now=evidence.at)
    stored_revision = max(
        [*map(revision_of, cluster_snapshots), *([highest_point.revision or 0] if highest_point else [])]
    )
    sources = [m for m in assessment.members if m.can_be_source and m.revision is not None]
    rebootstrap = evidence.catalogue.value.new_beginning if evidence.catalogue.value is not None else None
    if rebootstrap is not None and sources:
        return hint(
            rebootstrap.words,
            "etcd-dr cannot determine which source has the newest data. It is unknown whether the data on "
            f"{sources[0].name} (revision {sources[0].revision}) predates the data loss.",
        )

    for member in sources:
        is_bumped = assessment.revisions_between(member.revision, stored_revision) is None
        if (
            (member.revision or 0) < stored_revision
            and not is_bumped
            and (conflict := _apart(member, cluster_snapshots[-1], stored_revision))
        ):
            return conflict
    latest = log.believing(evidence.snapshots).latest(cluster_snapshots) if log is not None else None
    if highest_point is None or latest is None or latest.at <= highest_point.at:
        return ""
    current_revision = max([latest.revision or 0, *(m.revision or 0 for m in sources)])
    if (highest_point.revision or 0) <= current_revision:
        return ""
    return hint(
        "a snapshot was restored outside etcd-dr, so the change log has writes that the cluster no longer has",
        f"Before that restore, the cluster had reached revision {highest_point.revision} "
        f"(at {time_document(highest_point.at)}). The restore rolled the cluster back, and it is now at "
        f"revision {current_revision}.",
        "To undo the restore that was done outside etcd-dr, run:",
        ShellCommand(f"etcd-dr recover plan --at {time_document(highest_point.at)}"),
    )


def _apart(member: MemberAssessment, snapshot: Snapshot, stored_revision: int) -> str:
    """Describe the conflict if a member and a snapshot cannot share a history, or return an empty string.

    Each revision uses one Raft log entry, and a restore starts a new log. Within one history, the revision therefore
    never decreases and never grows faster than the applied index.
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
    last_write = f", last write at {time_document(written_at)}" if written_at is not None else ""
    return hint(
        f"cannot determine whether {member.name} or the store has the newer data",
        "The revisions cannot be compared, because a snapshot was restored outside etcd-dr.",
        f"Member {member.name} is at revision {member.revision} (applied index {entries}{last_write}).",
        f"Snapshot {snapshot.id} is at revision {database.revision} (applied index {database.consistent_index}). The "
        f"highest revision in the store is {stored_revision}.",
    )


def find_cluster_beside_its_data(assessment: Assessment) -> Setback | None:
    """Return a regression if the cluster has never been written to and a user moved member data away, else None."""
    if assessment.quorum not in (QuorumStatus.HELD, QuorumStatus.MAY_RETURN):
        return None
    revisions = [m.revision for m in assessment.members if m.verdict.may_vote_again and m.revision is not None]
    moved = [(m, m.data) for m in assessment.members if m.data is not None and m.data.moved_by_people]
    if not moved or max(revisions, default=UNWRITTEN + 1) > UNWRITTEN:
        return None
    move_hints = [_put_back(member.node, data) for member, data in moved]
    return Setback(
        "the cluster has no keys, and someone moved member data out of the data directory without using etcd-dr",
        advice=hint(
            "The cluster may have been bootstrapped again without that data.",
            "To recover the data, stop etcd on all nodes and move the data back.",
            *move_hints,
            "Then run the assessment again.",
        ),
        lost=f"all data in {', '.join(path for _, data in moved for path in data.moved_by_people)}",
        new_revisions=0,
    )


def why_look_again(assessment: Assessment) -> str:
    """Return instructions for recovering hidden data before a new cluster is created, or an empty string."""
    is_needed = assessment.quorum in (QuorumStatus.LOST_FOR_GOOD, QuorumStatus.CANNOT_TELL)
    return combine_problems(_ways_to_look_again(assessment)) if is_needed else ""


def _ways_to_look_again(assessment: Assessment) -> Iterator[str]:
    wiped = [(m, m.data) for m in assessment.members if m.verdict is MemberVerdict.WIPED and m.data is not None]
    if move_hints := [_put_back(m.node, data) for m, data in wiped if data.moved_by_people]:
        yield (
            hint(
                "member data was moved out of the data directory",
                "Find out whether the data was moved before or after the cluster went down. If it was moved "
                "afterward, it is the member's latest data. In that case, stop etcd on the affected nodes and move "
                "the data back.",
                *move_hints,
                "Then run the assessment again.",
                "If the moved data is an old copy, continue without it by running one of these commands:",
                ShellCommand("etcd-dr recover plan --method restore"),
                ShellCommand("etcd-dr recover plan --method rebuild"),
            )
        )
    aside = [match for _, data in wiped for path in data.set_aside if (match := _BY_RECOVERY.search(path))]
    if last := max(aside, key=lambda match: match[2], default=None):
        moved_at = datetime.strptime(last[2], "%Y%m%dT%H%M%SZ").replace(tzinfo=UTC)
        if assessment.last_alive_at is None or assessment.last_alive_at <= moved_at:
            yield (
                hint(
                    f"recovery {last[1]} moved member data aside and was probably interrupted. The cluster does not "
                    "appear to have run since that recovery",
                    "To continue that recovery, run:",
                    ShellCommand(f"etcd-dr recover resume {last[1]}"),
                    "To move the old data back instead, run:",
                    ShellCommand(f"etcd-dr recover abort {last[1]}"),
                )
            )
    if wal_only := [m for m in assessment.members if m.verdict is MemberVerdict.DOWN and has_only_its_log(m.data)]:
        yield (
            hint(
                f"the database is missing on {', '.join(m.name for m in wal_only)}, but the WAL may still "
                "contain all data",
                f"Start etcd on {', '.join(m.node for m in wal_only)}. At startup, etcd tries to recreate the database "
                "from the WAL. Then run the assessment again.",
            )
        )


def _put_back(node: str, data: DataState) -> str:
    """Return a hint for moving the data back. Any files that etcd has created since then are renamed, not deleted."""
    moved = data.moved_by_people
    member_directory = f"{data.directory}/member"
    if len(moved) > 1:
        return (
            f"Node {node} has several moved data directories: {', '.join(moved)}. Identify the directory that this "
            f"member last used, and move it to {member_directory}."
        )
    move_aside = (
        ""
        if data.is_empty
        else f"mv -- {shlex.quote(member_directory)} {shlex.quote(f'{member_directory}.begun-anew')} && "
    )
    mkdir = "" if data.exists else f"mkdir -m 700 -- {shlex.quote(data.directory)} && "
    return hint(
        f"On {node}, run:",
        ShellCommand(f"{mkdir}{move_aside}mv -- {shlex.quote(moved[0])} {shlex.quote(member_directory)}"),
    )


def recorded_revision(evidence: Gathered, cluster_ids: Collection[int]) -> int:
    """Return the cluster's highest revision on any member, data directory or snapshot, or 0 if none is known."""
    directories = [
        inspection.data
        for inspection in evidence.looks
        if inspection.data is not None and inspection.data.cluster_id in cluster_ids
    ]
    statuses = [
        endpoint.latest_status for endpoint in evidence.observation.endpoints if endpoint.latest_status is not None
    ]
    revisions = [directory.peek.revision for directory in directories if directory.peek is not None]
    revisions += [status.revision for status in statuses if status.cluster_id in cluster_ids]
    return max([*revisions, *map(revision_of, own_snapshots(evidence.snapshots, cluster_ids))], default=0)


def is_overtaken(view: ClusterView, snapshots: Sequence[Snapshot], log: ChangeLog | None, *, now: datetime) -> bool:
    """Return whether the store has a higher revision than the running cluster reported.

    This can also happen if a backup was stored after the cluster was queried. If no data was lost, a second query shows
    that the cluster has caught up.
    """
    cluster_revision = max((status.revision for _, status in view.statuses), default=0)
    if view.cluster_id is None or not cluster_revision or not judge_quorum(view).verdict.is_held:
        return False
    cluster_snapshots = own_snapshots(snapshots, [view.cluster_id])
    log_point = highest_moment(log, snapshots=snapshots, bases=cluster_snapshots, now=now)
    return any(revision_of(snapshot) > cluster_revision for snapshot in cluster_snapshots) or (
        log_point is not None and (log_point.revision or 0) > cluster_revision
    )


def is_behind_a_silent_one(view: ClusterView, inspections: Sequence[NodeLook]) -> bool:
    """Return whether a running but unresponsive member has a higher revision than all responding members."""
    reported_revisions = {status.member_id: status.revision for _, status in view.statuses}
    running = (
        state.data
        for inspection in inspections
        if (state := inspection.node_state.value) and state.is_running is not False
    )
    unresponsive_revisions = [
        data.peek.revision for data in running if data and data.peek and data.member_id not in reported_revisions
    ]
    return bool(reported_revisions) and max(unresponsive_revisions, default=0) > max(reported_revisions.values())


def own_snapshots(snapshots: Sequence[Snapshot], cluster_ids: Collection[int]) -> list[Snapshot]:
    """Return the snapshots that have one of the given cluster IDs, excluding imported snapshots."""
    hex_ids = {id_text(cluster_id) for cluster_id in cluster_ids}
    return [s for s in snapshots if s.summary.source_kind != "import" and s.summary.cluster_id in hex_ids]


def highest_moment(
    log: ChangeLog | None, *, snapshots: Sequence[Snapshot], bases: Sequence[Snapshot], now: datetime
) -> Moment | None:
    """Return the restore point with the highest revision that can be built on one of `bases`, or None.

    `snapshots` must contain all known snapshots. Parts of the change log that contradict a snapshot are ignored.
    """
    if log is None:
        return None
    consistent_log = log.believing(snapshots)
    revisions = [span.last for span in consistent_log.spans if span.bases(bases)]
    highest = highest_logged(revisions, snapshots=snapshots, until=now)
    return consistent_log.at_revision(highest, bases) if highest is not None else None
