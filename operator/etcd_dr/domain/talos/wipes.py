"""Plans how each node's etcd data is erased, with the smallest operation that Talos offers.

- If etcd has its own partition, only that partition is wiped.
- Otherwise, a member of a healthy cluster leaves it, which deletes only etcd's files. etcd does not remove its last
  member, so a node without local volumes is kept for last.
- Only then is EPHEMERAL wiped.
- On a release that is newer than we know, one node is wiped first, and the node with the best data is wiped last.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import Candidate, RecoveryMethod
from etcd_dr.domain.recovery.data_loss.losses import NO_LOSS
from etcd_dr.domain.recovery.planning.new_cluster import NewClusterSpec, NewMembers
from etcd_dr.domain.recovery.planning.step_list import StepList
from etcd_dr.domain.talos.disk_space import find_disk_shortages
from etcd_dr.domain.talos.node_state import TalosReport
from etcd_dr.domain.talos.reports import talos_report
from etcd_dr.domain.talos.steps import TalosLeave, TalosWipe
from etcd_dr.domain.text import escape_unprintable


def _talos(member: MemberAssessment) -> TalosReport:
    return talos_report(member.report) or TalosReport(member.node)


def wipe_labels(member: MemberAssessment) -> tuple[str, ...]:
    return _talos(member).wipe_labels


def _can_rejoin(assessment: Assessment) -> bool:
    return assessment.quorum in (QuorumStatus.HELD, QuorumStatus.MAY_RETURN)


def members_to_wipe(assessment: Assessment, planned: NewMembers) -> list[MemberAssessment]:
    """Return the members with data, and those that could still join the old cluster before it is wiped."""
    return [m for m in assessment.members if m.node in planned.nodes and (m.has_data or _can_rejoin(assessment))]


def should_leave(member: MemberAssessment, assessment: Assessment) -> bool:
    """Return whether the member can leave the cluster, and that spares its EPHEMERAL partition."""
    talos = _talos(member)
    needs_space = find_disk_shortages(talos, source_bytes=assessment.largest_database_bytes, is_wiped=False)
    return talos.can_leave and talos.release.is_known and not talos.has_etcd_volume and not needs_space


def leaving_members(assessment: Assessment, planned: NewMembers) -> list[MemberAssessment]:
    """Return the members that leave the old cluster, in order. While a voter is down, etcd lets no other voter leave."""
    voters = assessment.voters
    if not assessment.has_quorum or any(member.verdict is not MemberVerdict.HEALTHY for member in voters):
        return []
    if not all(_talos(member).release.is_known for member in members_to_wipe(assessment, planned)):
        return []  # The wipes then run in stages, which rely on the other members' data.
    leaving = [member for member in voters if member.node in planned.nodes and should_leave(member, assessment)]
    leaving.sort(key=lambda member: (-_count_local_data(member), member.is_leader))
    return leaving[: len(voters) - 1]


def _count_local_data(member: MemberAssessment) -> float:
    paths = _talos(member).local_data.value
    return math.inf if paths is None else len(paths)


def keeps_local_data(member: MemberAssessment, assessment: Assessment, planned: NewMembers) -> bool:
    """Return whether the plan spares local volumes on the partition that has etcd's data."""
    talos = _talos(member)
    is_spared = not member.has_data or member in leaving_members(assessment, planned)
    return is_spared and bool(talos.local_data.value) and not talos.has_etcd_volume


def may_have_local_data(member: MemberAssessment) -> bool:
    """Return whether a wipe of the node would erase local volumes, or whether that is unknown."""
    talos = _talos(member)
    return not talos.has_etcd_volume and talos.local_data.value != ()


def with_volume_loss(candidate: Candidate, assessment: Assessment) -> Candidate:
    """Add the local volumes to the stated loss of a method that loses nothing in etcd."""
    if candidate.loss.text != NO_LOSS.text:
        return candidate
    if candidate.method is RecoveryMethod.REPLACE:
        wiped = [m for m in assessment.members if m.name == candidate.target and not should_leave(m, assessment)]
    elif candidate.method is RecoveryMethod.REBUILD:
        wiped = list(assessment.members)
    else:
        return candidate
    nodes = [m.node for m in wiped if m.has_data and _talos(m).local_data.value and not _talos(m).has_etcd_volume]
    if not nodes:
        return candidate
    text = f"none in etcd, but a wipe deletes the local volumes on {', '.join(nodes)}"
    return candidate.model_copy(update={"loss": candidate.loss.model_copy(update={"text": text})})


def describe_erasure(member: MemberAssessment, *, leaves: bool) -> str:
    talos = _talos(member)
    if leaves:
        return "let the member leave the cluster, which deletes only etcd's files, and reboot the node"
    if talos.has_etcd_volume:
        return "wipe the ETCD partition, which has only etcd's files, and reboot the node"
    opening = "wipe the EPHEMERAL partition. This permanently deletes the node's pods, images and"
    paths = talos.local_data.value
    if paths:
        return escape_unprintable(f"{opening} local volumes, including the files in {', '.join(paths)}")
    return f"{opening} local volumes" if paths is None else f"{opening} logs. No local volume with files was found"


def add_wipe(plan: StepList, member: MemberAssessment, *, leaves: bool = False) -> None:
    """Add the wipe. It is skipped if the member has left."""
    labels = wipe_labels(member)
    if leaves:
        title = f"wipe {', '.join(labels)} on {member.node} only if its member could not leave"
        plan.add(TalosWipe, node=member.node, labels=labels, title=title)
    else:
        plan.add(TalosWipe, node=member.node, labels=labels)


def add_new_cluster_wipes(plan: StepList, new_cluster: NewClusterSpec) -> None:
    leaving = leaving_members(plan.assessment, new_cluster.membership)
    for member in leaving:
        plan.add_on_nodes(TalosLeave, [member.node])
    for members in _group_wipes(plan.assessment, new_cluster):
        plan.start_phase()
        for member in members:
            add_wipe(plan, member, leaves=member in leaving)


def _group_wipes(assessment: Assessment, new_cluster: NewClusterSpec) -> list[Sequence[MemberAssessment]]:
    """Return the members in groups that are wiped at the same time."""
    members = members_to_wipe(assessment, new_cluster.membership)
    with_data = [member for member in members if member.has_data]
    if len(with_data) < 2 or all(_talos(member).release.is_known for member in with_data):
        return [members]
    source = new_cluster.source.name
    first, *_, last = sorted(with_data, key=lambda m: (m.name == source, m.can_be_source, m.revision or 0))
    # If the first node rejoins, it is wiped again. Without quorum, the empty nodes then show their lasting state.
    others = [m for m in members if m is not last and (m is not first or _can_rejoin(assessment))]
    return [[first], others, [last]]
