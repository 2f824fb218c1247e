"""Assess a cluster's members and quorum based on its observed state."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import datetime

from etcd_dr.domain.clock_skew import is_in_future
from etcd_dr.domain.cluster import format_etcd_id, parse_etcd_id, quorum_size
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.members.cluster_view import ClusterView, alarm_kinds
from etcd_dr.domain.members.quorum import evaluate_quorum
from etcd_dr.domain.nodes.etcd import COPY_DELETED_DATABASE
from etcd_dr.domain.recovery.assessment import (
    Assessment,
    AssessmentInput,
    KubernetesLayout,
    MemberAssessment,
    MemberVerdict,
    NodeInspection,
    QuorumStatus,
    UserDeclaration,
)
from etcd_dr.domain.recovery.inspection.access_problems import find_access_problem, without_guesses
from etcd_dr.domain.recovery.inspection.divergence import Divergence, detect_divergence
from etcd_dr.domain.recovery.inspection.member_table import MemberTable, build_member_table
from etcd_dr.domain.recovery.inspection.member_verdicts import (
    ClusterEvidence,
    apply_comparison,
    apply_recorded_fault,
    evaluate_member,
)
from etcd_dr.domain.recovery.inspection.notes import (
    cluster_notes,
    future_modification_time,
    future_time_notes,
    leftover_notes,
)
from etcd_dr.domain.recovery.inspection.quorum_status import QuorumAssessment, assess_quorum
from etcd_dr.domain.recovery.inspection.regressions import (
    describe_hidden_data,
    find_history_conflict,
    find_regression,
    highest_committed_revision,
    highest_recorded_revision,
)
from etcd_dr.domain.recovery.inspection.shared_history import classify_histories
from etcd_dr.domain.recovery.inspection.store_ownership import evaluate_store_ownership, find_unrelated_cluster_ids
from etcd_dr.domain.snapshots.evaluation import hidden_warnings
from etcd_dr.domain.snapshots.revision_bump import highest_logged, written_range, written_ranges
from etcd_dr.errors import UsageError
from etcd_dr.hints import ShellCommand, hint


@dataclass(frozen=True, slots=True)
class _IdentifiedCluster:
    """A cluster whose members are known, but have no verdicts yet.

    `inputs` lacks the nodes that run only Kubernetes, and includes the declarations that `--new-node` implies.
    `id_mismatch` is set if the nodes and the store have different cluster IDs.
    """

    inputs: AssessmentInput
    view: ClusterView
    cluster_id: int | None
    id_mismatch: str
    table: MemberTable
    kubernetes: KubernetesLayout


def assess(inputs: AssessmentInput) -> Assessment:
    """Assess the cluster. Raises UsageError if `--assume-lost` or `--assume-intact` refers to an unknown member."""
    cluster = _identify_cluster(_without_future_times(inputs))
    evidence, quorum_reason = _gather_evidence(cluster)
    access_problem = find_access_problem(cluster.inputs, cluster.view, has_quorum=evidence.has_quorum)
    members = _evaluate_members(cluster.table, evidence, has_access_problem=bool(access_problem))
    quorum = assess_quorum(
        members, has_quorum=evidence.has_quorum, quorum_reason=quorum_reason, access_problem=access_problem
    )
    notes = (
        *cluster_notes(evidence, cluster.table, members, id_mismatch=cluster.id_mismatch),
        *future_time_notes(inputs),
    )
    assessment = _build_assessment(cluster, evidence, members, quorum, access_problem=access_problem, notes=notes)
    return _with_data_conflicts(assessment, evidence)


def _without_future_times(inputs: AssessmentInput) -> AssessmentInput:
    """Clear the modification times that are in the future, so that clock skew cannot affect a loss or a ranking."""
    inspections = []
    for inspection in inputs.inspections:
        is_skewed = future_modification_time(inspection, now=inputs.at) is not None
        inspections.append(_without_modification_time(inspection) if is_skewed else inspection)
    return replace(inputs, inspections=tuple(inspections))


def _without_modification_time(inspection: NodeInspection) -> NodeInspection:
    state = inspection.report
    if state is None or state.data is None:
        return inspection
    updated_state = replace(state, data=replace(state.data, written_at=None))
    return replace(inspection, node_state=replace(inspection.node_state, value=updated_state))


def _identify_cluster(inputs: AssessmentInput) -> _IdentifiedCluster:
    rules = inputs.platform.inspection
    view = _build_view(inputs)
    cluster_id, id_mismatch = _determine_cluster_id(inputs, view)
    table = build_member_table(inputs, view, cluster_id=cluster_id)
    _validate_declarations(inputs, table)

    # Only the table shows which nodes have no member. They must not affect the cluster ID or the table itself.
    kubernetes = rules.kubernetes_layout(inputs, table.rows)
    if separate := {inspection.node for inspection in kubernetes.separate_nodes}:
        inputs = replace(inputs, inspections=tuple(node for node in inputs.inspections if node.node not in separate))
        cluster_id, id_mismatch = _determine_cluster_id(inputs, view)
        table = build_member_table(inputs, view, cluster_id=cluster_id)

    declarations = {**_replaced_by_name(table), **inputs.declarations}
    rows = tuple(rules.prepare_member(row, declarations) for row in table.rows)
    return _IdentifiedCluster(
        inputs=replace(inputs, declarations=declarations),
        view=view,
        cluster_id=cluster_id,
        id_mismatch=id_mismatch,
        table=replace(table, rows=rows),
        kubernetes=kubernetes,
    )


def _build_view(inputs: AssessmentInput) -> ClusterView:
    reported_view = ClusterView.of(inputs.observation, expected_cluster_ids=inputs.marker_cluster_ids)
    # No learner can be promoted without quorum, so in that case the stored roles of responding members are also
    # current.
    roles_may_change = evaluate_quorum(reported_view).verdict.has_quorum
    settled = [row.member for row in reported_view.listed if row.observation is None or not roles_may_change]
    misrecorded = inputs.find_misrecorded_members(settled=settled)
    if not misrecorded:
        return reported_view
    return ClusterView.of(inputs.observation, expected_cluster_ids=inputs.marker_cluster_ids, misrecorded=misrecorded)


def _determine_cluster_id(inputs: AssessmentInput, view: ClusterView) -> tuple[int | None, str]:
    """Return the cluster ID and a warning message, which may be empty.

    The ID is taken from the live members, the data on the nodes or the store, in that order of preference. If no node's
    cluster ID matches the store, the cluster may have been recovered with another tool. In that case, the ID found on a
    majority of the nodes is returned with a warning.
    """
    if view.cluster_id is not None:
        return view.cluster_id, ""

    data_ids = [inputs.data_cluster_id(node.data) for node in inputs.inspections if node.data is not None]
    node_counts = Counter(cluster_id for cluster_id in data_ids if cluster_id is not None)
    snapshot_ids = [parse_etcd_id(snapshot.summary.cluster_id) for snapshot in inputs.snapshots]
    known_ids = inputs.marker_cluster_ids or tuple(
        dict.fromkeys(cluster_id for cluster_id in snapshot_ids if cluster_id is not None)
    )

    matching_ids = [cluster_id for cluster_id in node_counts if cluster_id in known_ids]
    if matching_ids:
        return max(matching_ids, key=lambda cluster_id: (node_counts[cluster_id], known_ids.index(cluster_id))), ""

    if node_counts:
        common_id, node_count = node_counts.most_common(1)[0]
        if not known_ids:
            return common_id, ""
        if node_count >= quorum_size(len(inputs.inspections)):
            stored = ", ".join(map(format_etcd_id, known_ids))
            warning = (
                f"the store has cluster ID {stored}, but the data on the nodes has cluster ID "
                f"{format_etcd_id(common_id)}"
            )
            return common_id, warning
    # The last registered ID may be that of a clone or of an aborted recovery.
    catalog = inputs.catalog.value
    unused = {parse_etcd_id(cluster_id) for cluster_id in catalog.unused_cluster_ids} if catalog else set()
    return next((cluster_id for cluster_id in reversed(known_ids) if cluster_id not in unused), None), ""


def _validate_declarations(inputs: AssessmentInput, table: MemberTable) -> None:
    names = {name for row in table.rows for name in (row.name, row.node) if name}
    unknown = sorted(inputs.declarations.keys() - names)
    if unknown and not inputs.is_for_existing_plan:
        raise UsageError(
            f"unknown member or node (known names: {', '.join(sorted(names)) or 'none'})",
            subject=", ".join(unknown),
            next_step=hint(
                "Specify the name of a member or node. To list the members, run:",
                ShellCommand("etcd-dr recover assess"),
            ),
        )


def _replaced_by_name(table: MemberTable) -> dict[str, UserDeclaration]:
    """Declare each member lost whose name the user has given to a new machine at another address."""
    new_nodes = {row.node for row in table.rows if row.inspection is not None and row.inspection.is_new}
    names = new_nodes | {row.inspection.given_name for row in table.rows if row.inspection is not None}
    replaced = (row for row in table.rows if row.member and row.name in names and row.node not in new_nodes)
    return {row.name: UserDeclaration.LOST for row in replaced}


def _gather_evidence(cluster: _IdentifiedCluster) -> tuple[ClusterEvidence, str]:
    """Return the evidence for the members' verdicts, and the reason why the cluster has or lacks quorum."""
    inputs = cluster.inputs
    view = cluster.view
    cluster_id = cluster.cluster_id
    quorum = evaluate_quorum(view)
    alarms = alarm_kinds(view)
    has_quorum = quorum.verdict.has_quorum
    quorum_reason = quorum.reason
    if not has_quorum and _has_quorum_despite_corrupt_alarm(view, alarms):
        has_quorum = True
        quorum_reason = "the cluster has a leader and quorum, but it rejects reads because of the CORRUPT alarm"
    ids = tuple(dict.fromkeys([*inputs.marker_cluster_ids, *([cluster_id] if cluster_id is not None else [])]))
    correct_ids = [row.id for row in cluster.table.rows if row.id and row.name in inputs.comparison.correct_members]
    evidence = ClusterEvidence(
        inputs=inputs,
        view=view,
        cluster_id=cluster_id,
        known_ids=ids,
        has_quorum=has_quorum,
        alarms=alarms,
        divergence=detect_divergence(view, inputs.hashes, correct_ids=correct_ids),
        recorded_revision=highest_recorded_revision(inputs, ids),
    )
    return evidence, quorum_reason


def _has_quorum_despite_corrupt_alarm(view: ClusterView, alarms: dict[int, tuple[str, ...]]) -> bool:
    """Return whether a CORRUPT alarm is active and a majority of the voting members follow a single leader.

    The alarm makes etcd reject reads, so a read cannot be used to check for quorum.
    """
    if view.members is None or not any("CORRUPT" in kinds for kinds in alarms.values()):
        return False
    voters = {member.id for member in view.members.voters}
    leaders = {s.member_id for _, s in view.statuses if s.is_leader}
    followers = [s for _, s in view.statuses if s.member_id in voters and s.leader_id in leaders]
    return len(leaders) == 1 and len(followers) >= quorum_size(len(voters))


def _evaluate_members(
    table: MemberTable, evidence: ClusterEvidence, *, has_access_problem: bool
) -> tuple[MemberAssessment, ...]:
    """Evaluate each member alone, compare the members' histories, and then apply what else is known about each."""
    evaluated = tuple(evaluate_member(row, evidence) for row in table.rows)
    compared = classify_histories(
        evaluated, evidence.inputs, cluster_id=evidence.cluster_id, has_quorum=evidence.has_quorum
    )
    return tuple(_refine_verdict(member, evidence, has_access_problem=has_access_problem) for member in compared)


def _refine_verdict(
    member: MemberAssessment, evidence: ClusterEvidence, *, has_access_problem: bool
) -> MemberAssessment:
    member = apply_recorded_fault(member, evidence)
    member = apply_comparison(member, evidence.inputs.comparison)
    member = _mark_stuck_learner(member, evidence)
    return without_guesses(member, evidence.view) if has_access_problem else member


def _mark_stuck_learner(member: MemberAssessment, evidence: ClusterEvidence) -> MemberAssessment:
    """Mark a learner as stuck if the cluster has quorum but cannot promote it.

    etcd cannot promote a learner that is unreachable, has changed its address or is wrongly listed as a voter.
    """
    if not evidence.has_quorum or member.id is None or member.is_voter:
        return member
    is_listed_as_voter = any(entry.member.id == member.id for entry in evidence.view.disputed)
    if is_listed_as_voter or not member.verdict.is_reachable or member.cause is Cause.ADDRESS_CHANGED:
        return replace(member, cause=Cause.LEARNER_STUCK)
    return member


def _build_assessment(
    cluster: _IdentifiedCluster,
    evidence: ClusterEvidence,
    members: tuple[MemberAssessment, ...],
    quorum: QuorumAssessment,
    *,
    access_problem: str,
    notes: tuple[str, ...],
) -> Assessment:
    inputs = cluster.inputs
    unrelated_ids = find_unrelated_cluster_ids(inputs)
    return Assessment(
        cluster=inputs.cluster,
        assessed_at=inputs.at,
        platform=inputs.platform,
        cluster_id=cluster.cluster_id,
        members=members,
        quorum=quorum.quorum,
        reason=quorum.reason,
        diagnostic_steps=quorum.diagnostic_steps,
        etcd_version=_etcd_version(inputs, members),
        stored_control_plane=inputs.snapshots[-1].control_plane if inputs.snapshots else None,
        responding_clusters=cluster.view.clusters,
        highest_observed_revision=_highest_observed_revision(inputs, members),
        last_alive_at=inputs.at if evidence.has_quorum else _last_alive_at(inputs, members),
        notes=notes,
        known_cluster_ids=unrelated_ids or evidence.known_ids,
        is_store_unrelated=bool(unrelated_ids),
        store_ownership=evaluate_store_ownership(inputs, members),
        uncompared_members=_members_to_compare(members, quorum.quorum, evidence.divergence),
        comparison=inputs.comparison,
        kubernetes=cluster.kubernetes,
        recovered_revision=inputs.recovered_revision,
        declarations=dict(inputs.declarations),
        access_problem=access_problem,
        highest_member_revision=_highest_member_revision(members),
        written_revisions=(
            *written_ranges(inputs.snapshots),
            *(written_range(m.revision, entries=m.applied_index) for m in members if m.revision is not None),
        ),
        urgent_actions=(
            *_deleted_files_advice(members),
            *cluster.inputs.platform.inspection.urgent_actions(members),
            *hidden_warnings(inputs.catalog.value, is_critical=True),
        ),
        server=next((m.launch.server for m in members if m.launch is not None and m.launch.server), inputs.server),
        alarms=tuple(sorted({kind for kinds in evidence.alarms.values() for kind in kinds})),
    )


def _etcd_version(inputs: AssessmentInput, members: Sequence[MemberAssessment]) -> str | None:
    """Return the version of most members, or else that of the newest snapshot."""
    stored = (s.summary.etcd_version for s in reversed(inputs.snapshots) if s.summary.etcd_version)
    return _most_common_version([member.version for member in members]) or next(stored, None)


def _most_common_version(texts: list[str | None]) -> str | None:
    counts = Counter(v for v in (EtcdVersion.parse(text) for text in texts if text) if v is not None)
    best = min(counts, key=lambda version: (-counts[version], version), default=None)
    return None if best is None else str(best)


def _highest_observed_revision(inputs: AssessmentInput, members: Sequence[MemberAssessment]) -> int | None:
    """Return the highest revision observed in any source.

    Revisions from other clusters are included, because it is safe to overestimate this value.
    """
    live = [m.revision for m in members if m.revision is not None]
    stored = [s.summary.revision for s in inputs.snapshots]
    foreign = [e.latest_status.revision for e in inputs.observation.endpoints if e.latest_status is not None]
    spans = inputs.log.value.spans if inputs.log.value else ()
    logged = highest_logged((span.last for span in spans), snapshots=inputs.snapshots, until=inputs.at)
    revisions = [*live, *stored, *foreign]
    if logged:
        revisions.append(logged)
    return max(revisions, default=None)


def _highest_member_revision(members: Sequence[MemberAssessment]) -> int | None:
    """Return the highest revision among this cluster's members.

    Snapshots are ignored, because their data may have diverged from the members' data.
    """
    cluster_members = (member for member in members if member.verdict is not MemberVerdict.FOREIGN)
    return max((member.revision for member in cluster_members if member.revision is not None), default=None)


def _last_alive_at(inputs: AssessmentInput, members: Sequence[MemberAssessment]) -> datetime | None:
    write_times = [m.written_at for m in members if m.written_at is not None]
    snapshot_times = [s.taken_at for s in inputs.snapshots if s.summary.source_kind != "import"]
    times = filter(None, (*write_times, *snapshot_times, inputs.recovered_at))
    latest = max((at for at in times if not is_in_future(at, now=inputs.at)), default=None)
    return None if latest is None else min(latest, inputs.at)


def _members_to_compare(
    members: Sequence[MemberAssessment], quorum: QuorumStatus, divergence: Divergence
) -> tuple[str, ...]:
    """Return the members that a recovery could keep, unless their hashes already show which data is correct.

    Members that can regain quorum are compared by their hashes after they have started.
    """
    sources = [member for member in members if member.can_be_source and member.revision is not None]
    is_needed = (
        quorum is QuorumStatus.LOST_FOR_GOOD or divergence.has_no_majority or any(m.is_disputed for m in sources)
    )
    if not is_needed or len(sources) < 2 or all(member.id in divergence.matching for member in sources):
        return ()
    return tuple(member.name for member in sources)


def _deleted_files_advice(members: Sequence[MemberAssessment]) -> Iterator[str]:
    for member in members:
        if member.cause is not Cause.FILES_GONE:
            continue
        advice = hint(
            f"Save the data of {member.name} now. Its data files were deleted and will be lost when etcd closes them.",
            f"Copy the open database by running this command on {member.node}:",
            ShellCommand(COPY_DELETED_DATABASE),
        )
        if member.verdict.is_reachable:
            advice = hint(
                advice,
                "Do not take a snapshot until the copy has finished. Older etcd releases can crash on a snapshot "
                "request if their data files were deleted. After the copy has finished, also take a snapshot:",
                ShellCommand(f"etcd-dr snapshot save --endpoint {member.endpoint} {member.name}.db"),
            )
        yield advice


def _with_data_conflicts(assessment: Assessment, evidence: ClusterEvidence) -> Assessment:
    """Compare the members' data with each other and with the store, and add any loss or conflict."""
    inputs = evidence.inputs
    if assessment.store_ownership.is_main_store_wrong:  # Comparing the members with that store would be misleading.
        return replace(assessment, data_conflict=assessment.store_ownership.problem)
    regression = find_regression(inputs, assessment)
    if regression:
        notes = assessment.notes
        data_problem = regression.reason
    else:
        notes = (*assessment.notes, *leftover_notes(inputs, assessment))
        data_problem = (
            describe_hidden_data(assessment, inputs.specified_backup)
            or _describe_disputed_data(assessment.members)
            or find_history_conflict(inputs, assessment)
        )
    return replace(
        assessment,
        regression=regression,
        notes=notes,
        data_conflict=inputs.comparison.conflict or evidence.divergence.conflict or data_problem,
        committed_revision=highest_committed_revision(inputs, assessment),
    )


def _describe_disputed_data(members: Sequence[MemberAssessment]) -> str:
    disputed = [member for member in members if member.is_disputed]
    if not disputed:
        return ""
    return hint(
        f"cannot determine whether the data on {', '.join(member.name for member in disputed)} is correct",
        f"Note that {disputed[0].evidence[-1]}.",
    )
