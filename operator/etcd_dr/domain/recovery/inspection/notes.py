"""The notes of an assessment, which inform the user but do not affect the verdicts."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import datetime

from etcd_dr.domain.clock_skew import CHECK_CLOCKS_HINT, describe_future_time, is_in_future
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.health.leftovers import describe_older_data, format_offers, list_leftovers
from etcd_dr.domain.health.membership import membership_advice
from etcd_dr.domain.members.cluster_view import ClusterView
from etcd_dr.domain.recovery.assessment import (
    Assessment,
    AssessmentInput,
    MemberAssessment,
    MemberVerdict,
    NodeInspection,
    QuorumStatus,
)
from etcd_dr.domain.recovery.inspection.access_problems import describe_expired_client_certificates
from etcd_dr.domain.recovery.inspection.member_table import MemberTable
from etcd_dr.domain.recovery.inspection.member_verdicts import (
    ClusterEvidence,
)
from etcd_dr.domain.recovery.inspection.regressions import (
    find_replaced_leftovers,
)
from etcd_dr.domain.snapshots.deletion_advice import describe_location, restore_hint
from etcd_dr.domain.snapshots.evaluation import hidden_warnings
from etcd_dr.domain.snapshots.mass_deletion import MassDeletionThresholds, find_unacknowledged_deletion
from etcd_dr.domain.snapshots.timeline import ACCEPT_HINT
from etcd_dr.domain.stored_membership import RoleEvidence
from etcd_dr.domain.text import format_count, format_timestamp
from etcd_dr.hints import ShellCommand, hint


def cluster_notes(
    evidence: ClusterEvidence, table: MemberTable, members: Sequence[MemberAssessment], *, id_mismatch: str
) -> Iterator[str]:
    inputs = evidence.inputs
    yield f"the member list is taken from {table.source}"
    if id_mismatch:
        yield f"{id_mismatch}. The cluster may have been recovered outside etcd-dr"
    yield from _store_notes(inputs)
    if inputs.in_progress:
        yield inputs.in_progress
    yield from describe_expired_client_certificates(inputs)
    yield from _member_notes(members)
    yield from _address_notes(evidence, members)
    yield from _member_list_notes(evidence.view, table, members)
    if evidence.has_quorum:
        yield from _deleted_keys_notes(inputs)


def future_time_notes(inputs: AssessmentInput) -> Iterator[str]:
    for inspection in inputs.inspections:
        if (written_at := future_modification_time(inspection, now=inputs.at)) is not None:
            yield hint(
                f"the data on {inspection.node} has a modification time in the future: "
                f"{describe_future_time(written_at, now=inputs.at)}",
                CHECK_CLOCKS_HINT,
            )


def future_modification_time(inspection: NodeInspection, *, now: datetime) -> datetime | None:
    """Return the modification time of the node's data if it is in the future."""
    written_at = inspection.data.written_at if inspection.data is not None else None
    return written_at if written_at is not None and is_in_future(written_at, now=now) else None


def leftover_notes(inputs: AssessmentInput, assessment: Assessment) -> Iterator[str]:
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


def _store_notes(inputs: AssessmentInput) -> Iterator[str]:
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


def _log_notes(inputs: AssessmentInput) -> Iterator[str]:
    if inputs.log.failure is not None:
        yield (
            "point-in-time recovery is unavailable because the change log cannot be listed: "
            f"{inputs.log.failure.message}"
        )
    if inputs.log.value is None or inputs.catalog.value is None:
        return
    if (end := inputs.log.value.unsigned_end) is not None:
        yield (
            f"ignoring the end of the change log (until {format_timestamp(end.until)}), which has no trusted "
            "signature. If the operator had no signing key, see `etcd-dr docs runbooks/signatures` to recover those writes"
        )
    if windows := inputs.log.value.recovery_windows(inputs.catalog.value.snapshots):
        overall_window = replace(windows[-1], since=windows[0].since)
        gaps = f" (with {format_count(len(windows) - 1, 'gap')})" if len(windows) > 1 else ""
        yield hint(
            f"the change log covers {overall_window.describe(now=inputs.at)}{gaps}",
            "To restore to a point in time, run:",
            ShellCommand("etcd-dr restore --at TIME"),
        )


def _member_notes(members: Sequence[MemberAssessment]) -> Iterator[str]:
    for member in members:
        if member.contradiction:
            yield f"ignoring --assume-{member.declaration} for {member.name}: {member.contradiction}"
        if member.id is None and not member.is_voter and not member.is_new_machine:
            yield member.unlisted_note


def _address_notes(evidence: ClusterEvidence, members: Sequence[MemberAssessment]) -> Iterator[str]:
    """Name the harmless address changes, and the members outside the quorum whose address could not be checked."""
    for member in members:
        if member.report is None or member.cause or not member.is_running:
            continue
        check = evidence.check_peer_urls(member, member.report)
        is_outside_quorum = member.verdict in (MemberVerdict.ANSWERS, MemberVerdict.DOWN)
        if check.stale_urls and member.verdict is MemberVerdict.HEALTHY:
            yield (
                f"the address of {member.name} has changed. The member is healthy, so its node will update the "
                f"registered peer URL {','.join(check.stale_urls)}"
            )
        elif check.unknown_reason and is_outside_quorum and len(members) > 1:
            yield f"cannot check whether the address of {member.name} has changed: {check.unknown_reason}"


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
