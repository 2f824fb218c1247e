"""What a cluster once had and has no more, as far as the store and the nodes show it, and how it is had back.

- Wiped members that are started with their usual flags make an empty cluster of the old ids. So neither a quorum nor
  a majority with data proves that nothing was lost; what was ever seen of the cluster's revisions does.
- A snapshot holds what was applied, and so committed. A majority that has less than one of the same cluster id was
  not there when that was written.
- Data in which nothing was ever written is lost for certain (`member_verdicts`). Of any other, somebody may have
  restored it on purpose: then both are shown, and a person decides.

Members may still have data where they seem to have none, under another name or only in their log:
- Why data was moved only a person knows. It may be all that there was, moved so that etcd would start; or a copy that
  was kept long ago. Put back, an old copy would vote without what it has confirmed since. So both readings are told,
  and nothing is done.
- What a recovery moved aside counts only while nothing was alive after it: otherwise that recovery, or a later one,
  has brought newer data.
- Without its database, etcd makes a new one from its log at the next start. That works until it has taken its first
  snapshot of its own (`--snapshot-count` entries): from then on it ends with "failed to recover v3 backend from
  snapshot", and has changed nothing (server/etcdserver/storage/backend.go, RecoverSnapshotBackend). So starting it is
  what tells.
- While the quorum is held, the others have everything, and the member is replaced. While it may return, the others
  are started, and then they have. Not so where nothing was ever written to them: etcd that is restarted on an emptied
  directory begins its cluster anew, and serves.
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

# What a recovery placed and gave up again ends in "-abandoned", and is no data of before.
_BY_RECOVERY = re.compile(r"\.etcd-dr-((\d{8}T\d{6}Z)-\w+)$")


def find_setback(gathered: Gathered, found: Assessment) -> Setback | None:
    """Return what the cluster that serves, or that would if it was started, has less than before; None: nothing is known."""
    if found.cluster_id is None or found.quorum not in (QuorumStatus.HELD, QuorumStatus.MAY_RETURN):
        return None
    is_held = found.is_held
    able = found.answering if is_held else [m for m in found.voters if m.verdict.may_vote_again]
    revisions = {m.name: m.revision for m in able if m.revision is not None}
    needed = quorum_size(len(found.voters))
    if not revisions or (not is_held and len(revisions) < needed):
        return None
    at = max(revisions.values())
    ours = own_snapshots(gathered.snapshots, found.known_cluster_ids)
    same = own_snapshots(ours, [found.cluster_id])
    ahead = [s for s in same if revision_of(s) > at]
    leading = next(m for m in able if m.revision == at)
    before = _last_before(gathered, leading, found.cluster_id)
    if before or ahead:
        most, best = (before, before) if before else (max(ahead, key=revision_of), max(ours, key=revision_of))
        logged = highest_moment(gathered.log.value, snapshots=gathered.snapshots, bases=(best,), now=gathered.at)
        named = f"--at {time_document(logged.at)}" if logged is not None else f"--snapshot {best.id}"
        return _behind_the_store(leading, f"snapshot {most.id}", revision_of(most), named, found=found)
    logged = highest_moment(gathered.log.value, snapshots=gathered.snapshots, bases=same, now=gathered.at)
    # What is stopped may have its last changes in its own log only, and brings them back when it is started.
    if is_held and logged is not None and (revision := logged.revision or 0) > at:
        stored = f"the change log up to {time_document(logged.at)}"
        named = f"--at {time_document(logged.at)}"
        return _behind_the_store(leading, stored, revision, named, found=found)
    behind = [m for m in able if m.revision is not None and 2 * m.revision < at]
    # No lag is half of all that was ever written. What one applied, a majority has logged.
    if not is_held and len(behind) > len(found.voters) - needed:
        survivors = [m for m in able if m.revision is not None and m not in behind]
        return _behind_a_member(leading, behind, survivors)
    return None


def _last_before(gathered: Gathered, leading: MemberAssessment, cluster_id: int) -> Snapshot | None:
    """Return the last good snapshot from before the cluster began anew without its data; None: nothing shows that it did."""
    catalogue = gathered.catalogue.value
    good = catalogue.newest_proven if catalogue is not None else None
    if catalogue is None or good is None or clusters_in(catalogue):
        return None
    revision = leading.revision or 0
    entries = leading.applied_index
    begun = catalogue.new_beginning
    return good if lacks_its_data(good, begun, cluster_id=cluster_id, revision=revision, entries=entries) else None


def _behind_the_store(
    leading: MemberAssessment, stored: str, revision: int, flags: str, *, found: Assessment
) -> Setback:
    """Return the setback of a cluster that lacks the data in `stored`. `flags` select the newest restore point."""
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
        f"the cluster (revision {leading.revision}) is missing the data in {stored} (revision {revision})",
        lost=f"the cluster is already missing the data in {stored} (revision {revision}), and this method does not "
        "restore it",
        new_revisions=_written_since_start(leading),
        advice=hint("The cluster was bootstrapped again with empty data, or restored outside etcd-dr.", advice),
        command=f"etcd-dr recover plan --roll-back {flags}",
    )


def _behind_a_member(
    leading: MemberAssessment, behind: Sequence[MemberAssessment], survivors: Sequence[MemberAssessment]
) -> Setback:
    revisions = ", ".join(f"{member.name}: {member.revision}" for member in behind)
    return Setback(
        f"a majority of the members ({revisions}) are missing data that {leading.name} has (revision "
        f"{leading.revision})",
        lost=f"all data that exists only on {leading.name} (revision {leading.revision})",
        new_revisions=max(map(_written_since_start, behind)),
        advice=hint(
            "Those members were bootstrapped again with empty data, or restored outside etcd-dr.",
            f"If you start them, the cluster continues without the data on {leading.name}.",
            f"To keep the data on {leading.name}, use --method rebuild --member {leading.name}.",
        ),
        survivors=tuple(member.name for member in survivors),
        emptied_members=tuple(member.name for member in behind),
    )


def _written_since_start(member: MemberAssessment) -> int:
    """Return the most revisions that the member's cluster can have written since its bootstrap or restore."""
    written = written_by(member.revision or UNWRITTEN, entries=member.applied_index)
    return written.up_to - max(UNWRITTEN, written.after)


def find_other_history(gathered: Gathered, found: Assessment) -> str:
    """Return why nothing tells which data is the newest, where a new cluster is to be made of it; empty: revisions tell."""
    ours = own_snapshots(gathered.snapshots, found.known_cluster_ids)
    if found.quorum is not QuorumStatus.LOST_FOR_GOOD or not ours:
        return ""
    log = gathered.log.value
    most = highest_moment(log, snapshots=gathered.snapshots, bases=ours, now=gathered.at)
    stored = max([*map(revision_of, ours), *([most.revision or 0] if most else [])])
    sources = [m for m in found.members if m.can_be_source and m.revision is not None]
    begun = gathered.catalogue.value.new_beginning if gathered.catalogue.value is not None else None
    if begun is not None and sources:
        return hint(
            begun.words,
            "etcd-dr cannot determine which source has the newest data. It is unknown whether the data on "
            f"{sources[0].name} (revision {sources[0].revision}) predates the data loss.",
        )
    for member in sources:
        is_raised = found.revisions_between(member.revision, stored) is None
        if (member.revision or 0) < stored and not is_raised and (apart := _apart(member, ours[-1], stored)):
            return apart
    latest = log.believing(gathered.snapshots).latest(ours) if log is not None else None
    if most is None or latest is None or latest.at <= most.at:
        return ""
    left = max([latest.revision or 0, *(m.revision or 0 for m in sources)])
    if (most.revision or 0) <= left:
        return ""
    return hint(
        "a snapshot was restored outside etcd-dr, so the change log has writes that the cluster no longer has",
        f"Before that restore, the cluster had reached revision {most.revision} (at {time_document(most.at)}). The "
        f"restore rolled the cluster back, and it is now at revision {left}.",
        "To undo the restore that was done outside etcd-dr, run:",
        ShellCommand(f"etcd-dr recover plan --at {time_document(most.at)}"),
    )


def _apart(member: MemberAssessment, snapshot: Snapshot, stored: int) -> str:
    """Return why a member's data and a snapshot cannot be of one history; empty: they can.

    Each revision takes an entry of raft's log, and a restore begins a new log. So of two states of one history,
    whichever has more entries has as many more revisions, at most.
    """
    entries = member.applied_index
    taken = snapshot.manifest.database
    if entries is None or taken.consistent_index is None:
        return ""
    more_entries = entries - taken.consistent_index
    more_revisions = (member.revision or 0) - taken.revision
    if more_entries < 0:
        more_entries = -more_entries
        more_revisions = -more_revisions
    if 0 <= more_revisions <= more_entries:
        return ""
    written_at = member.written_at
    last = f", last write at {time_document(written_at)}" if written_at is not None else ""
    return hint(
        f"cannot determine whether {member.name} or the store has the newer data",
        "The revisions cannot be compared, because a snapshot was restored outside etcd-dr.",
        f"Member {member.name} is at revision {member.revision} (applied index {entries}{last}).",
        f"Snapshot {snapshot.id} is at revision {taken.revision} (applied index {taken.consistent_index}). The "
        f"highest revision in the store is {stored}.",
    )


def find_cluster_beside_its_data(found: Assessment) -> Setback | None:
    """Return what a cluster that was never written to lacks, where data was moved away before it began; None: nothing."""
    if found.quorum not in (QuorumStatus.HELD, QuorumStatus.MAY_RETURN):
        return None
    revisions = [m.revision for m in found.members if m.verdict.may_vote_again and m.revision is not None]
    moved = [(m, m.data) for m in found.members if m.data is not None and m.data.moved_by_people]
    if not moved or max(revisions, default=UNWRITTEN + 1) > UNWRITTEN:
        return None
    back = [_put_back(member.node, data) for member, data in moved]
    return Setback(
        "the cluster has no keys, and someone moved member data out of the data directory without using etcd-dr",
        advice=hint(
            "The cluster may have been bootstrapped again without that data.",
            "To recover the data, stop etcd on all nodes and move the data back.",
            *back,
            "Then run the assessment again.",
        ),
        lost=f"all data in {', '.join(path for _, data in moved for path in data.moved_by_people)}",
        new_revisions=0,
    )


def why_look_again(found: Assessment) -> str:
    """Return how hidden data is brought to light before a new cluster is made; empty: there is none."""
    is_needed = found.quorum in (QuorumStatus.LOST_FOR_GOOD, QuorumStatus.CANNOT_TELL)
    return combine_problems(_ways_to_look_again(found)) if is_needed else ""


def _ways_to_look_again(found: Assessment) -> Iterator[str]:
    wiped = [(m, m.data) for m in found.members if m.verdict is MemberVerdict.WIPED and m.data is not None]
    if back := [_put_back(m.node, data) for m, data in wiped if data.moved_by_people]:
        yield (
            hint(
                "member data was moved out of the data directory",
                "Find out whether the data was moved before or after the cluster went down. If it was moved "
                "afterward, it is the member's latest data. In that case, stop etcd on the affected nodes and move "
                "the data back.",
                *back,
                "Then run the assessment again.",
                "If the moved data is an old copy, continue without it by running one of these commands:",
                ShellCommand("etcd-dr recover plan --method restore"),
                ShellCommand("etcd-dr recover plan --method rebuild"),
            )
        )
    aside = [match for _, data in wiped for path in data.set_aside if (match := _BY_RECOVERY.search(path))]
    if last := max(aside, key=lambda match: match[2], default=None):
        moved_at = datetime.strptime(last[2], "%Y%m%dT%H%M%SZ").replace(tzinfo=UTC)
        if found.last_alive_at is None or found.last_alive_at <= moved_at:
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
    if logs := [m for m in found.members if m.verdict is MemberVerdict.DOWN and has_only_its_log(m.data)]:
        yield (
            hint(
                f"the database is missing on {', '.join(m.name for m in logs)}, but the WAL may still contain all data",
                f"Start etcd on {', '.join(m.node for m in logs)}. At startup, etcd tries to recreate the database "
                "from the WAL. Then run the assessment again.",
            )
        )


def _put_back(node: str, data: DataState) -> str:
    """Return a hint for moving the data back. What etcd has begun there since is moved away, not deleted."""
    moved = data.moved_by_people
    member = f"{data.directory}/member"
    if len(moved) > 1:
        return (
            f"Node {node} has several moved data directories: {', '.join(moved)}. Identify the directory that this "
            f"member last used, and move it to {member}."
        )
    begun = "" if data.is_empty else f"mv -- {shlex.quote(member)} {shlex.quote(f'{member}.begun-anew')} && "
    made = "" if data.exists else f"mkdir -m 700 -- {shlex.quote(data.directory)} && "
    return hint(f"On {node}, run:", ShellCommand(f"{made}{begun}mv -- {shlex.quote(moved[0])} {shlex.quote(member)}"))


def recorded_revision(gathered: Gathered, cluster_ids: Collection[int]) -> int:
    """Return the highest revision that members, data directories or snapshots show of this cluster; 0: none does."""
    data = [look.data for look in gathered.looks if look.data is not None and look.data.cluster_id in cluster_ids]
    live = [each.latest_status for each in gathered.observation.endpoints if each.latest_status is not None]
    seen = [each.peek.revision for each in data if each.peek is not None]
    seen += [each.revision for each in live if each.cluster_id in cluster_ids]
    return max([*seen, *map(revision_of, own_snapshots(gathered.snapshots, cluster_ids))], default=0)


def is_overtaken(view: ClusterView, snapshots: Sequence[Snapshot], log: ChangeLog | None, *, now: datetime) -> bool:
    """Whether the store has more than the cluster that serves had when it was asked.

    What was stored meanwhile may. Asked once more, a cluster that is the same has caught up with everything in the
    store.
    """
    at = max((status.revision for _, status in view.statuses), default=0)
    if view.cluster_id is None or not at or not judge_quorum(view).verdict.is_held:
        return False
    ours = own_snapshots(snapshots, [view.cluster_id])
    logged = highest_moment(log, snapshots=snapshots, bases=ours, now=now)
    return any(revision_of(each) > at for each in ours) or (logged is not None and (logged.revision or 0) > at)


def is_behind_a_silent_one(view: ClusterView, looks: Sequence[NodeLook]) -> bool:
    """Whether a member that runs and does not answer has more than the others had when they were asked."""
    answering = {status.member_id: status.revision for _, status in view.statuses}
    running = (state.data for look in looks if (state := look.node_state.value) and state.is_running is not False)
    silent = [data.peek.revision for data in running if data and data.peek and data.member_id not in answering]
    return bool(answering) and max(silent, default=0) > max(answering.values())


def own_snapshots(snapshots: Sequence[Snapshot], cluster_ids: Collection[int]) -> list[Snapshot]:
    """Return the snapshots that were taken of the cluster under any of these ids."""
    known = {id_text(each) for each in cluster_ids}
    return [s for s in snapshots if s.summary.source_kind != "import" and s.summary.cluster_id in known]


def highest_moment(
    log: ChangeLog | None, *, snapshots: Sequence[Snapshot], bases: Sequence[Snapshot], now: datetime
) -> Moment | None:
    """Return the moment of the log with the highest revision that can be built on one of `bases`; None: there is none.

    `snapshots` are all that are known: what one of them refutes is not used.
    """
    if log is None:
        return None
    believed = log.believing(snapshots)
    revisions = [span.last for span in believed.spans if span.bases(bases)]
    highest = highest_logged(revisions, snapshots=snapshots, until=now)
    return believed.at_revision(highest, bases) if highest is not None else None
