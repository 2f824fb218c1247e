"""Establish which members share the cluster's history, before their revisions are compared.

IDs cannot answer this question. Members that are bootstrapped again on empty disks get their old IDs, and members whose
disks are rolled back continue from an earlier revision. Records are compared instead (see `record_samples`):

- The cluster's history is that of the members that have quorum. Without quorum, it is the history that most voting
  members have.
- A member with another history is foreign, and its data may be the only copy of acknowledged writes.
- If a member's records cannot be compared, its history is unknown, and so is the data loss.
- The members are also compared with the fingerprint of the cluster's newest snapshot.
- A safety snapshot never shows that the members have the right data, because it has the data that a recovery was about
  to discard. This matters after that recovery is aborted.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from etcd_dr.domain.cluster import INITIAL_REVISION, format_etcd_id
from etcd_dr.domain.cluster_fingerprint import ClusterMatch
from etcd_dr.domain.recovery.assessment import Assessment, AssessmentInput, MemberAssessment, MemberVerdict
from etcd_dr.domain.recovery.record_samples import RecordSample, compare_samples
from etcd_dr.domain.snapshots.snapshot import Snapshot


def _snapshots_to_compare(inputs: AssessmentInput, cluster_id: int | None) -> list[Snapshot]:
    """Return the newest regular snapshot with the cluster's data and ID, and any later safety snapshots."""
    catalog = inputs.catalog.value
    if catalog is None:
        return []
    snapshots = []
    for snapshot in filter(catalog.has_cluster_data, reversed(catalog.snapshots)):
        if _has_cluster_id(snapshot, cluster_id) and not catalog.timeline.is_irrelevant(snapshot):
            snapshots.append(snapshot)
            if not snapshot.summary.is_safety_snapshot:
                break
    return snapshots


def _has_cluster_id(snapshot: Snapshot, cluster_id: int | None) -> bool:
    summary = snapshot.summary
    if summary.source_kind == "talos":  # Talos does not report etcd's cluster ID.
        return True
    return cluster_id is not None and not summary.is_imported and summary.cluster_id == format_etcd_id(cluster_id)


def plan_record_reads(inputs: AssessmentInput, assessment: Assessment) -> dict[str, set[int]]:
    """Return the revisions at which to sample each node's database.

    Members that have quorum apply the same log, so one of them represents the others.
    """
    members = [member for member in assessment.members if member.node and _has_writes(member)]
    serving = [member for member in members if _is_serving(member, has_quorum=assessment.has_quorum)]
    if serving and not assessment.data_conflict:
        members = [member for member in members if member not in serving[1:]]
    revisions = {member.revision or 0 for member in members}
    snapshots = _snapshots_to_compare(inputs, assessment.cluster_id)
    if inputs.catalog.value is not None and (latest := inputs.catalog.value.newest_verified) is not None:
        snapshots.append(latest)  # A manual restore can have changed the cluster ID.
    fingerprints = [snapshot.content for snapshot in snapshots if snapshot.content is not None]
    reads = {}
    for member in members:
        own_revision = member.revision or 0
        wanted = {revision for revision in revisions if revision <= own_revision} if len(members) > 1 else set()
        for fingerprint in fingerprints:
            wanted |= fingerprint.revisions_to_compare(up_to=own_revision)
        if wanted:
            reads[member.node] = wanted
    return reads


def _has_writes(member: MemberAssessment) -> bool:
    return member.revision is not None and member.revision > INITIAL_REVISION


def _is_serving(member: MemberAssessment, *, has_quorum: bool) -> bool:
    return has_quorum and member.verdict in (MemberVerdict.HEALTHY, MemberVerdict.LEARNER)


def classify_histories(
    members: Sequence[MemberAssessment], inputs: AssessmentInput, *, cluster_id: int | None, has_quorum: bool
) -> tuple[MemberAssessment, ...]:
    """Return the members with the results of comparing their records."""
    if snapshots := _snapshots_to_compare(inputs, cluster_id):
        members = [replace(m, snapshot_match=_compare_with_snapshots(m.records, snapshots)) for m in members]
    comparable = [m for m in members if _has_writes(m) and m.data_cluster_id in (None, cluster_id)]
    reference = _choose_reference(comparable, has_quorum=has_quorum)
    if reference is None:
        return tuple(members)
    return tuple(
        _classify(member, reference, has_quorum=has_quorum) if member in comparable else member for member in members
    )


def _compare_with_snapshots(records: RecordSample, snapshots: Sequence[Snapshot]) -> ClusterMatch:
    matches = [compare_with_snapshot(records, snapshot) for snapshot in snapshots]
    return ClusterMatch.DIFFERENT if ClusterMatch.DIFFERENT in matches else matches[-1]


def compare_with_snapshot(records: RecordSample, snapshot: Snapshot) -> ClusterMatch:
    if not records or snapshot.content is None:
        return ClusterMatch.UNKNOWN
    return snapshot.content.compare_history(records, cluster=snapshot.summary.cluster)


def _choose_reference(members: Sequence[MemberAssessment], *, has_quorum: bool) -> MemberAssessment | None:
    """Return the member whose history counts as the cluster's.

    A member that stopped before a fork matches both branches, so only the last member of each branch is considered.
    """
    if has_quorum:
        candidates = [member for member in members if _is_serving(member, has_quorum=has_quorum)]
        tips = [member for member in candidates if member.records] or candidates
    else:
        candidates = [member for member in members if member.verdict is not MemberVerdict.FOREIGN]
        tips = [member for member in candidates if not any(_continues(other, member) for other in candidates)]

    def support(tip: MemberAssessment) -> tuple[int, bool, bool, int]:
        votes = sum(
            member.is_voter and (member is tip or compare_samples(member.records, tip.records) is ClusterMatch.SAME)
            for member in candidates
        )
        return votes, tip.snapshot_match is not ClusterMatch.DIFFERENT, bool(tip.records), tip.revision or 0

    return max(tips, key=support, default=None)


def _continues(later: MemberAssessment, earlier: MemberAssessment) -> bool:
    is_later = (later.revision or 0) > (earlier.revision or 0)
    return is_later and compare_samples(later.records, earlier.records) is ClusterMatch.SAME


def _classify(member: MemberAssessment, reference: MemberAssessment, *, has_quorum: bool) -> MemberAssessment:
    if member is reference or member.separate_cluster:
        return member
    match = compare_samples(member.records, reference.records)
    if match is ClusterMatch.UNKNOWN and _is_serving(member, has_quorum=has_quorum):
        return replace(member, snapshot_match=reference.snapshot_match)
    if match is ClusterMatch.UNKNOWN:
        return replace(member, has_unknown_history=True)
    if match is ClusterMatch.SAME:
        return member
    is_newcomer = member.snapshot_match is ClusterMatch.DIFFERENT and reference.snapshot_match is ClusterMatch.SAME
    evidence = (
        f"the member's data has a different history than the data on {reference.name}, because the two have different "
        "writes at the same revisions. Either this member or the others were bootstrapped again on empty disks, or "
        "continued from an old copy of the data"
    )
    return replace(
        member,
        verdict=MemberVerdict.FOREIGN,
        can_be_source=False,
        predates_rebootstrap=not is_newcomer,
        evidence=(*member.evidence, evidence),
    )
