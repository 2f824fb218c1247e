"""Assess a cluster's members and quorum based on its observed state."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import datetime

from etcd_dr.domain.clock_skew import CHECK_CLOCKS_HINT, describe_future_time, is_in_future
from etcd_dr.domain.cluster import format_etcd_id, parse_etcd_id, quorum_size
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.health.leftovers import describe_older_data, format_offers, list_leftovers
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.health.membership import membership_advice
from etcd_dr.domain.members.cluster_view import ClusterView, alarm_kinds, is_leaderless, rejects_client
from etcd_dr.domain.members.observation import CertificateRole
from etcd_dr.domain.members.quorum import evaluate_quorum
from etcd_dr.domain.nodes.etcd import COPY_DELETED_DATABASE
from etcd_dr.domain.recovery.assessment import (
    Assessment,
    AssessmentInput,
    MemberAssessment,
    MemberVerdict,
    NodeInspection,
    QuorumStatus,
    UserDeclaration,
)
from etcd_dr.domain.recovery.inspection.divergence import Divergence, detect_divergence
from etcd_dr.domain.recovery.inspection.member_table import MemberTable, build_member_table
from etcd_dr.domain.recovery.inspection.member_verdicts import (
    ClusterEvidence,
    apply_comparison,
    apply_recorded_fault,
    evaluate_member,
)
from etcd_dr.domain.recovery.inspection.platform import AssessmentRules
from etcd_dr.domain.recovery.inspection.quorum_status import assess_quorum
from etcd_dr.domain.recovery.inspection.regressions import (
    describe_hidden_data,
    find_history_conflict,
    find_regression,
    find_replaced_leftovers,
    highest_committed_revision,
    highest_recorded_revision,
)
from etcd_dr.domain.recovery.inspection.shared_history import classify_histories
from etcd_dr.domain.recovery.inspection.store_ownership import evaluate_store_ownership, find_unrelated_cluster_ids
from etcd_dr.domain.snapshots.deletion_advice import describe_location, restore_hint
from etcd_dr.domain.snapshots.evaluation import hidden_warnings
from etcd_dr.domain.snapshots.mass_deletion import MassDeletionThresholds, find_unacknowledged_deletion
from etcd_dr.domain.snapshots.revision_bump import highest_logged, written_range, written_ranges
from etcd_dr.domain.snapshots.timeline import ACCEPT_HINT
from etcd_dr.domain.stored_membership import RoleEvidence
from etcd_dr.domain.text import format_count
from etcd_dr.domain.timestamps import format_rfc3339_exact
from etcd_dr.errors import AccessDenied, ConfigError, MemberNotAsked, TlsRefused, UsageError
from etcd_dr.hints import ShellCommand, hint


def assess(inputs: AssessmentInput) -> Assessment:
    """Assess the cluster. Raises UsageError if `--assume-lost` or `--assume-intact` refers to an unknown member."""
    written_at = {
        inspection.node: inspection.data.written_at for inspection in inputs.inspections if inspection.data is not None
    }
    future_times = {node: at for node, at in written_at.items() if at is not None and is_in_future(at, now=inputs.at)}
    inspections = tuple(
        _without_modification_time(inspection) if inspection.node in future_times else inspection
        for inspection in inputs.inspections
    )
    inputs = replace(inputs, inspections=inspections)

    rules = AssessmentRules.for_platform(inputs.platform)
    view = _build_view(inputs)
    cluster_id, id_mismatch = _determine_cluster_id(inputs, view)
    table = build_member_table(inputs, view, cluster_id=cluster_id)
    _validate_declarations(inputs, table)
    kubernetes = rules.kubernetes_layout(inputs, table.rows)
    if separate := {inspection.node for inspection in kubernetes.separate_nodes}:
        inputs = replace(inputs, inspections=tuple(node for node in inspections if node.node not in separate))
        cluster_id, id_mismatch = _determine_cluster_id(inputs, view)
        table = build_member_table(inputs, view, cluster_id=cluster_id)
    inputs = replace(inputs, declarations={**_replaced_by_name(table), **inputs.declarations})
    table = replace(table, rows=tuple(rules.prepare_member(row, inputs.declarations) for row in table.rows))
    cluster, quorum_reason = _gather_evidence(inputs, view, table, cluster_id)
    members = tuple(evaluate_member(row, cluster) for row in table.rows)
    members = classify_histories(members, inputs, cluster_id=cluster_id, has_quorum=cluster.has_quorum)
    members = tuple(apply_comparison(apply_recorded_fault(member, cluster), inputs.comparison) for member in members)
    members = tuple(_mark_stuck_learner(member, cluster) for member in members)
    unrelated_ids = find_unrelated_cluster_ids(inputs)
    proxy_problem = _find_proxy_problem(view)
    if proxy_problem:
        members = tuple(map(_unknown_if_not_reached, members))
    access_problem = proxy_problem or _find_access_problem(inputs, has_quorum=cluster.has_quorum)
    if access_problem:
        members = tuple(map(_without_guessed_cause, members))
    verdict = assess_quorum(
        members, has_quorum=cluster.has_quorum, quorum_reason=quorum_reason, access_problem=access_problem
    )
    versions = (s.summary.etcd_version for s in reversed(inputs.snapshots) if s.summary.etcd_version)
    assessment = Assessment(
        cluster=inputs.cluster,
        assessed_at=inputs.at,
        platform=inputs.platform,
        cluster_id=cluster_id,
        members=members,
        quorum=verdict.quorum,
        reason=verdict.reason,
        diagnostic_steps=verdict.diagnostic_steps,
        etcd_version=_most_common_version([member.version for member in members]) or next(versions, None),
        stored_control_plane=inputs.snapshots[-1].control_plane if inputs.snapshots else None,
        split_brain_problem=rules.detect_split_brain(members),
        highest_observed_revision=_highest_observed_revision(inputs, members),
        last_alive_at=inputs.at if cluster.has_quorum else _last_alive_at(inputs, members),
        notes=(
            *_notes(inputs, table, members, id_mismatch),
            *_member_list_notes(view, table, members),
            *(_deleted_keys_notes(inputs) if cluster.has_quorum else ()),
            *(
                hint(
                    f"the data on {node} has a modification time in the future: "
                    f"{describe_future_time(at, now=inputs.at)}",
                    CHECK_CLOCKS_HINT,
                )
                for node, at in future_times.items()
            ),
        ),
        known_cluster_ids=unrelated_ids or cluster.known_ids,
        is_store_unrelated=bool(unrelated_ids),
        store_ownership=evaluate_store_ownership(inputs, members),
        uncompared_members=_members_to_compare(members, verdict.quorum, cluster.divergence),
        comparison=inputs.comparison,
        kubernetes=kubernetes,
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
            *rules.urgent_actions(members),
            *hidden_warnings(inputs.catalog.value, is_critical=True),
        ),
        server=next((m.launch.server for m in members if m.launch is not None and m.launch.server), inputs.server),
        alarms=tuple(sorted({kind for kinds in cluster.alarms.values() for kind in kinds})),
    )

    if assessment.store_ownership.is_main_store_wrong:  # Comparing the members with that store would be misleading.
        return replace(assessment, data_conflict=assessment.store_ownership.problem)
    regression = find_regression(inputs, assessment)
    if regression:
        data_problem = regression.reason
    else:
        data_problem = (
            describe_hidden_data(assessment, inputs.specified_backup)
            or _describe_disputed_data(members)
            or find_history_conflict(inputs, assessment)
        )
    return replace(
        assessment,
        regression=regression,
        notes=(*assessment.notes, *(() if regression else _leftover_notes(inputs, assessment))),
        data_conflict=inputs.comparison.conflict or cluster.divergence.conflict or data_problem,
        committed_revision=highest_committed_revision(inputs, assessment),
    )


def _leftover_notes(inputs: AssessmentInput, assessment: Assessment) -> Iterator[str]:
    """Offer the leftover data that may be better than the members' data or the store's.

    Without either, the error lists the leftover data instead (see `planning/remaining_data.py`).
    """
    if older := describe_older_data(find_replaced_leftovers(assessment), now=inputs.at):
        yield older
    # An imported snapshot may be one of the leftover files.
    stored_at = max((s.taken_at for s in inputs.snapshots if not s.summary.is_imported), default=None)
    if assessment.quorum is QuorumStatus.LOST_FOR_GOOD and not assessment.has_source and stored_at is not None:
        offers = list_leftovers(assessment.node_reports)
        if newer := [o for o in offers if o.data.written_at > stored_at and not o.data.is_from_recovery]:
            listing = format_offers(newer, now=inputs.at)
            yield hint("the nodes have etcd data that was written after the newest snapshot in the store", listing)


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


def _describe_disputed_data(members: Sequence[MemberAssessment]) -> str:
    disputed = [member for member in members if member.is_disputed]
    if not disputed:
        return ""
    return hint(
        f"cannot determine whether the data on {', '.join(member.name for member in disputed)} is correct",
        f"Note that {disputed[0].evidence[-1]}.",
    )


def _without_guessed_cause(member: MemberAssessment) -> MemberAssessment:
    """Clear a member's `MANIFEST_WRONG` diagnosis if its node was not inspected.

    Without an inspection, the diagnosis is unreliable, because the local configuration could be at fault instead.
    """
    is_guess = member.cause is Cause.MANIFEST_WRONG and member.report is None
    return replace(member, cause=Cause.NONE) if is_guess else member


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


def _without_modification_time(inspection: NodeInspection) -> NodeInspection:
    """Return a copy of the inspection result with the data modification time cleared.

    This prevents clock skew from affecting data loss estimates or rankings.
    """
    state = inspection.report
    if state is None or state.data is None:
        return inspection
    updated_state = replace(state, data=replace(state.data, written_at=None))
    return replace(inspection, node_state=replace(inspection.node_state, value=updated_state))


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


def _gather_evidence(
    inputs: AssessmentInput, view: ClusterView, table: MemberTable, cluster_id: int | None
) -> tuple[ClusterEvidence, str]:
    quorum = evaluate_quorum(view)
    alarms = alarm_kinds(view)
    has_quorum = quorum.verdict.has_quorum
    quorum_reason = quorum.reason
    if not has_quorum and _has_quorum_despite_corrupt_alarm(view, alarms):
        has_quorum = True
        quorum_reason = "the cluster has a leader and quorum, but it rejects reads because of the CORRUPT alarm"
    ids = tuple(dict.fromkeys([*inputs.marker_cluster_ids, *([cluster_id] if cluster_id is not None else [])]))
    correct_ids = [row.id for row in table.rows if row.id and row.name in inputs.comparison.correct_members]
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


def _last_alive_at(inputs: AssessmentInput, members: Sequence[MemberAssessment]) -> datetime | None:
    write_times = [m.written_at for m in members if m.written_at is not None]
    snapshot_times = [s.taken_at for s in inputs.snapshots if s.summary.source_kind != "import"]
    times = filter(None, (*write_times, *snapshot_times, inputs.recovered_at))
    latest = max((at for at in times if not is_in_future(at, now=inputs.at)), default=None)
    return None if latest is None else min(latest, inputs.at)


def _expired_client_certificate_notes(inputs: AssessmentInput) -> Iterator[str]:
    for certificate in inputs.observation.local_certificates.value or ():
        if certificate.role is CertificateRole.CLIENT and certificate.not_after <= inputs.at:
            yield (
                hint(
                    f"the client certificate of etcd-dr ({certificate.source}) expired at "
                    f"{format_rfc3339_exact(certificate.not_after)}",
                    "Renew the certificate. Until then, even healthy members reject connections from etcd-dr.",
                )
            )


def _find_proxy_problem(view: ClusterView) -> str:
    proxy = next((endpoint.endpoint for endpoint in view.reachable if endpoint.is_proxy), None)
    if proxy is None:
        return ""
    return hint(
        f"{proxy} is a gRPC proxy, which hides the individual members",
        "Specify the client URL of each member:",
        ShellCommand("etcd-dr restore --endpoints URL,URL,URL"),
    )


def _unknown_if_not_reached(member: MemberAssessment) -> MemberAssessment:
    node = member.report
    if (
        member.verdict is not MemberVerdict.DOWN
        or member.failed_endpoints
        or (node is not None and node.is_running is False)
    ):
        return member
    return replace(
        member, verdict=MemberVerdict.UNKNOWN, evidence=("the member cannot be checked through the gRPC proxy",)
    )


def _find_access_problem(inputs: AssessmentInput, *, has_quorum: bool) -> str:
    """Describe why this machine cannot query the members, or return an empty string.

    A "no quorum" response from one member does not rule out an access problem. That member may be partitioned from a
    healthy majority that rejects etcd-dr's connections.
    """
    endpoints = inputs.observation.endpoints
    failures = [(e, e.status.failure) for e in endpoints if e.status.failure is not None]
    skipped = [failure for _, failure in failures if failure.code == MemberNotAsked.code]
    may_have_quorum = not has_quorum and sum(map(rejects_client, endpoints)) + len(skipped) >= quorum_size(
        len(endpoints)
    )
    if any(e.latest_status is not None for e in endpoints) and not may_have_quorum:
        return ""
    if skipped:
        return hint(
            f"the members were not queried, so the cluster may still be working: {skipped[0].message}",
            skipped[0].next_step,
        )
    tls_failures = [failure for _, failure in failures if failure.code == TlsRefused.code]
    if tls_failures and (expired := next(_expired_client_certificate_notes(inputs), "")):
        return expired
    states = [inspection.report for inspection in inputs.inspections if inspection.report is not None]
    config_failure = next((failure for _, failure in failures if failure.code == ConfigError.code), None)
    if config_failure is not None and any(state.is_running is True for state in states):
        return hint(
            "the members are running, but cannot be queried because of a problem on this machine: "
            f"{config_failure.message}",
            config_failure.next_step,
        )
    for endpoint, failure in failures:
        # A learner rejects all logins, whether or not the cluster has quorum.
        is_learner = endpoint.http.metrics.value is not None and endpoint.http.metrics.value.is_learner
        if failure.code == AccessDenied.code and not is_leaderless(endpoint) and (may_have_quorum or not is_learner):
            return hint(
                f"the cluster may still be working, but {endpoint.endpoint} rejected the login: {failure.message}",
                failure.next_step,
            )
    # An expired certificate must be renewed regardless of the local TLS settings. Failures on a minority of the members
    # are also ignored, because a minority cannot serve clients.
    handshake_failure = next((failure for failure in tls_failures if not failure.is_certificate_expired), None)
    if handshake_failure is None or len(tls_failures) < quorum_size(len(endpoints)):
        return ""
    return hint(
        f"the members are running, but the TLS handshake failed: {handshake_failure.message}",
        "The cluster may still be working for other clients. Check the TLS settings on this machine and on the "
        "members.",
        handshake_failure.next_step,
    )


def _member_list_notes(view: ClusterView, table: MemberTable, members: Sequence[MemberAssessment]) -> Iterator[str]:
    for entry in view.disputed:
        source = (
            "its metrics" if entry.evidence is RoleEvidence.METRICS else "the Raft configuration in a member's database"
        )
        listed_role, actual_role = (
            ("a voting member", "a learner") if entry.is_actually_learner else ("a learner", "a voting member")
        )
        yield (
            f"the member list is wrong about {entry.member.label}. The member is listed as {listed_role}, but is "
            f"{actual_role} according to {source}. The quorum calculation uses the corrected role"
        )
    version = EtcdVersion.parse(next((member.version for member in members if member.version), None) or "")
    for advice in membership_advice(table.removed, owner="a member", version=version):
        yield hint(
            advice.summary, "This assessment does not count these removed members toward quorum.", advice.next_step
        )


def _deleted_keys_notes(inputs: AssessmentInput) -> Iterator[str]:
    if inputs.catalog.value is None:
        return
    deletion = find_unacknowledged_deletion(inputs.catalog.value, hold=MassDeletionThresholds().hold, now=inputs.at)
    if deletion is not None and deletion.key_loss is not None:
        yield hint(
            f"{deletion.drop.percent:.0f}% of all keys were deleted at {deletion.drop.at:%Y-%m-%d %H:%M} UTC"
            f"{describe_location(deletion)}. This does not require a rollback of the cluster.",
            restore_hint(deletion),
        )


def _log_notes(inputs: AssessmentInput) -> Iterator[str]:
    if inputs.log.failure is not None:
        yield (
            "point-in-time recovery is unavailable because the change log cannot be listed: "
            f"{inputs.log.failure.message}"
        )
    if inputs.log.value is None or inputs.catalog.value is None:
        return
    if windows := inputs.log.value.recovery_windows(inputs.catalog.value.snapshots):
        overall_window = replace(windows[-1], since=windows[0].since)
        gaps = f" (with {format_count(len(windows) - 1, 'gap')})" if len(windows) > 1 else ""
        yield hint(
            f"the change log covers {overall_window.describe(now=inputs.at)}{gaps}",
            "To restore to a point in time, run:",
            ShellCommand("etcd-dr restore --at TIME"),
        )


def _notes(
    inputs: AssessmentInput, table: MemberTable, members: Sequence[MemberAssessment], id_mismatch: str
) -> Iterator[str]:
    yield f"the member list is taken from {table.source}"
    if id_mismatch:
        yield f"{id_mismatch}. The cluster may have been recovered outside etcd-dr"
    if inputs.catalog.failure is not None:
        yield f"cannot read the store: {inputs.catalog.failure.message}"
    else:
        yield from _log_notes(inputs)
    if inputs.catalog.value is not None and (unsigned := len(inputs.catalog.value.unsigned)):
        yield hint(
            f"ignoring {format_count(unsigned, 'snapshot')} without a trusted signature",
            "To list the snapshots, run:",
            ShellCommand("etcd-dr snapshot list"),
        )
    timeline = inputs.catalog.value.timeline if inputs.catalog.value is not None else None
    if timeline is not None and timeline.loss is None and (history_break := timeline.unexplained_break):
        yield hint(history_break.description, ACCEPT_HINT)
    yield from hidden_warnings(inputs.catalog.value, is_critical=False)
    if inputs.marker_problem:
        yield f"cannot read the cluster's known IDs from the store: {inputs.marker_problem}"
    if inputs.in_progress:
        yield inputs.in_progress
    yield from _expired_client_certificate_notes(inputs)
    for member in members:
        if member.contradiction:
            yield f"ignoring --assume-{member.declaration} for {member.name}: {member.contradiction}"
        if member.id is None and not member.is_voter and not member.is_new_machine:
            yield member.unlisted_note


def _most_common_version(texts: list[str | None]) -> str | None:
    counts = Counter(v for v in (EtcdVersion.parse(text) for text in texts if text) if v is not None)
    best = min(counts, key=lambda version: (-counts[version], version), default=None)
    return None if best is None else str(best)
