"""Propose recovery methods for an assessed cluster and create a plan, without changing anything."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.layout import format_compact_time
from etcd_dr.domain.nodes.owners import pause_hints, resume_hints
from etcd_dr.domain.recovery.assessment import (
    MemberVerdict,
)
from etcd_dr.domain.recovery.candidate import (
    DEFAULT_OPTIONS,
    NO_MISSING_FILES,
    Candidate,
    MissingControlPlaneFiles,
    PlanOptions,
    RecoveryMethod,
)
from etcd_dr.domain.recovery.plan import Plan, PlanFacts, PlanOrigin, extract_plan_facts
from etcd_dr.domain.recovery.planning.new_cluster import quota_usage_by_member
from etcd_dr.domain.recovery.planning.planner import build_plan, choose_candidate, propose_candidates
from etcd_dr.domain.recovery.planning.situation import RecoverySituation
from etcd_dr.domain.recovery.planning.source_choice import (
    LogReadResult,
    select_log_restore_point,
)
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.unusable_data import UnusableData
from etcd_dr.ports.context import Context
from etcd_dr.workflows.recovery.inspection.assess import AssessmentResult
from etcd_dr.workflows.recovery.planning.log_reader import RecoveryLogReader


@dataclass(frozen=True, slots=True)
class PlanAuthor:
    """The user (`user@host`) and etcd-dr version that created a plan."""

    made_by: str
    tool_version: str
    context: Context

    def new_origin(self) -> PlanOrigin:
        now = self.context.clock.now()
        tokens = self.context.tokens
        recovery_id = f"{format_compact_time(now)}-{tokens.token()}"
        return PlanOrigin(recovery_id, f"etcd-dr-{tokens.token()}", now, self.made_by, self.tool_version)


def read_log(
    result: AssessmentResult, reader: RecoveryLogReader, *, options: PlanOptions = DEFAULT_OPTIONS
) -> LogReadResult | None:
    """Read the change log up to the restore point, or return None if the log does not apply to this restore.

    Raises SnapshotNotFound, SnapshotAmbiguous or Cancelled.
    """
    catalog = result.catalog.value
    log = result.gathered.log.value
    if catalog is None or log is None:
        return None
    selection = select_log_restore_point(result.assessment, catalog, log, options)
    if selection is None:
        return None
    return reader.read(selection, log, is_explicit=options.selector is not None)


def propose_recovery(
    result: AssessmentResult,
    *,
    options: PlanOptions = DEFAULT_OPTIONS,
    tools: Sequence[EtcdVersion] | None = None,
    log_reading: LogReadResult | None = None,
    unusable_backups: Sequence[UnusableData] = (),
) -> tuple[Candidate, ...]:
    """Return all candidate recovery methods, least destructive first.

    `log_reading` must come from a `read_log` call with the same options. Raises SnapshotNotFound or SnapshotAmbiguous.
    """
    database_usage = quota_usage_by_member(result.gathered.observation)
    return propose_candidates(
        RecoverySituation(
            result.assessment,
            result.catalog,
            options,
            tools,
            database_usage,
            log_reading,
            result.past_recoveries,
            result.gathered.log.value,
            result.gathered.log.failure,
            unusable_backups,
        )
    )


def plan_recovery(
    result: AssessmentResult,
    candidates: Sequence[Candidate],
    *,
    author: PlanAuthor,
    chosen: Candidate | None = None,
    options: PlanOptions = DEFAULT_OPTIONS,
    find_lost: Callable[[Snapshot], MissingControlPlaneFiles] | None = None,
) -> Plan:
    """Create a recovery plan.

    The recovery method is `chosen`, falling back to the method in `options` and then to the recommended method.
    `find_lost` reports which of a snapshot's control-plane files are missing from the nodes.

    Raises NothingPossible if no method can be used, and UsageError if there is nothing to recover.
    """
    selected = chosen or choose_candidate(candidates, options, assessment=result.assessment)
    rejected = [candidate for candidate in candidates if candidate is not selected]
    rules = result.assessment.platform.planning
    needs_files = selected.method in rules.methods_restoring_files
    control_plane_files = snapshot_with_control_plane_files(result, selected) if needs_files else None
    plan = build_plan(
        RecoverySituation(result.assessment, result.catalog, options),
        selected,
        origin=author.new_origin(),
        alternatives=rejected,
        lost_files=find_lost(control_plane_files) if find_lost and control_plane_files else NO_MISSING_FILES,
    )
    owners = result.assessment.platform.inspection.find_owners(result.assessment) if plan.required_nodes else ()
    return plan.model_copy(
        update={"pause_first": pause_hints(owners), "afterwards": (*plan.afterwards, *resume_hints(owners))}
    )


def snapshot_with_control_plane_files(result: AssessmentResult, candidate: Candidate) -> Snapshot | None:
    catalog = result.catalog.value
    for snapshot in catalog.around(candidate.target).timeline.by_preference if catalog else ():
        is_eligible = candidate.method is not RecoveryMethod.RESTORE or str(snapshot.id) == candidate.target
        if is_eligible and snapshot.manifest.control_plane_files is not None:
            return snapshot
    return None


def current_plan_facts(plan: Plan, result: AssessmentResult) -> PlanFacts:
    """Recompute the plan's `PlanFacts` from a new assessment.

    The assessment must declare the same members lost or intact as the plan did. If the plan's snapshot is missing or
    damaged, the returned snapshot ID is empty. If the store is unavailable, the snapshot is assumed to still exist.
    """
    snapshot_id = plan.facts.snapshot_id
    catalog = result.catalog.value
    if catalog is not None and snapshot_id:
        usable = {str(snapshot.id) for snapshot in catalog.trusted if not snapshot.is_damaged}
        snapshot_id = snapshot_id if snapshot_id in usable else ""
    assessment = result.assessment
    if plan.expected is not None:
        # A member that rejects this machine's certificate keeps its verdict, but would serve next to the new cluster.
        members = (
            replace(member, verdict=MemberVerdict.ANSWERS) if member.is_running and member.report is None else member
            for member in assessment.members
        )
        assessment = replace(assessment, members=tuple(members))
    problems = {m.node: m.node_state.failure.message for m in assessment.members if m.node_state.failure is not None}
    facts = extract_plan_facts(assessment, snapshot_id=snapshot_id)
    return facts.model_copy(update={"access_problems": problems | {"": assessment.access_problem}})
