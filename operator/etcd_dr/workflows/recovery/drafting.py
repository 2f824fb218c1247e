"""Creates a plan in two stages, between which the user can choose the version of the control plane.

The planner is a pure function of the assessment. This module adds what only the nodes and the store can show, and
changes neither.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import partial

from etcd_dr import __version__
from etcd_dr.domain.nodes.environment import GONE_NODES, manual_comparison_hints
from etcd_dr.domain.recovery.assessment import Assessment
from etcd_dr.domain.recovery.candidate import DEFAULT_OPTIONS, Candidate, PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.checks.passwords import kept_password_note
from etcd_dr.domain.recovery.checks.version_comparison import VersionComparison
from etcd_dr.domain.recovery.checks.version_plan import with_version_choice
from etcd_dr.domain.recovery.inspection.kubernetes_layout import separate_writers
from etcd_dr.domain.recovery.inspection.new_machines import lost_members
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.planning.operator_keys import with_operator_key_tasks
from etcd_dr.domain.recovery.steps import ReplaceFiles, RestoreControlPlaneFiles
from etcd_dr.domain.recovery.undo import with_undo
from etcd_dr.errors import UsageError
from etcd_dr.ports.control_plane import ControlPlane
from etcd_dr.workflows.control_plane_files import ALL
from etcd_dr.workflows.nodes.compare import compare_environment
from etcd_dr.workflows.nodes.selection import SelectedNodes
from etcd_dr.workflows.recovery.inspection.assess import AssessmentResult
from etcd_dr.workflows.recovery.planning.missing_files import find_missing_files
from etcd_dr.workflows.recovery.planning.overview import RecoveryOverview
from etcd_dr.workflows.recovery.planning.proposal import PlanAuthor, plan_recovery, snapshot_with_control_plane_files
from etcd_dr.workflows.recovery.planning.separate_nodes import find_obstacles
from etcd_dr.workflows.recovery.planning.version_survey import compare_versions
from etcd_dr.workflows.recovery.planning.workload_preview import preview_workloads
from etcd_dr.workflows.recovery.session import RecoverySession
from etcd_dr.workflows.recovery.steps.password import is_current_password


@dataclass(frozen=True, slots=True)
class PlanDraft:
    """A plan for which the user can still choose the version of the control plane."""

    plan: Plan
    result: AssessmentResult
    versions: VersionComparison | None


def plan_for_later(
    session: RecoverySession,
    overview: RecoveryOverview,
    options: PlanOptions = DEFAULT_OPTIONS,
    chosen: Candidate | None = None,
) -> Plan:
    """Return a plan with its consequences for workloads. Its checks run when the plan runs."""
    plan = complete_plan(session, draft_plan(session, overview, options, chosen), options)
    if (choice := session.recipient_choice(plan)) is not None and choice.options:
        session.warn(
            f"{choice.problem}. The recovery will ask for them. If it runs unattended, it needs --recipient KEY."
        )
    return preview_workloads(plan, overview.assessment, options, session.ports())


def draft_plan(
    session: RecoverySession, overview: RecoveryOverview, options: PlanOptions, chosen: Candidate | None
) -> PlanDraft:
    """Plan the steps, and compare the versions of the restore point with those on the nodes."""
    result = overview.result
    plan = _build_plan(session, overview, options, chosen)
    if obstacles := find_obstacles(plan, session.control_plane, now=session.context.clock.now()):
        layout = replace(overview.assessment.kubernetes, obstacles=obstacles)
        result = replace(overview.result, assessment=replace(overview.assessment, kubernetes=layout))
        plan = _build_plan(session, replace(overview, result=result), options, chosen)
    versions = compare_versions(plan, result, session.ports, session.platform_checks.compare_versions)
    return PlanDraft(plan, result, versions)


def complete_plan(session: RecoverySession, draft: PlanDraft, options: PlanOptions) -> Plan:
    """Apply the choice of the version, and add the differences between the snapshot's environment and the nodes."""
    plan = with_version_choice(draft.plan, draft.versions, options, draft.result.snapshots_for(draft.plan))
    planned_files: Mapping[str, Mapping[str, bytes]] = {}
    if draft.versions is not None and options.match_snapshot_version:
        planned_files = draft.versions.rollback_files
    plan = _with_environment_differences(session, plan, draft.result, planned_files)
    plan = session.platform_checks.adjust_differences(plan, session.ports)
    plan = with_operator_key_tasks(plan, draft.result.catalog.value)
    session.check_encryption(plan)
    return with_undo(plan, options.undo, draft.result.assessment)


def _build_plan(
    session: RecoverySession, overview: RecoveryOverview, options: PlanOptions, chosen: Candidate | None
) -> Plan:
    author = PlanAuthor(session.author, __version__, session.context)
    old_nodes = _old_nodes(session.control_plane, overview.assessment)
    find_lost = partial(
        find_missing_files,
        nodes=old_nodes,
        archive=session.stores,
        tools=session.toolset(),
        restore_files=options.restore_files,
        warn=session.warn,
    )
    plan = plan_recovery(
        overview.result, overview.candidates, author=author, chosen=chosen, options=options, find_lost=find_lost
    )
    plan = plan.model_copy(update={"chosen_files": tuple(path for path in options.restore_files if path != ALL)})
    if options.restore_files and not _uses_chosen_files(plan):
        raise UsageError(
            "--restore-file has no effect because the plan does not overwrite any control-plane files",
            subject=f"--restore-file {' --restore-file '.join(options.restore_files)}",
            next_step="Remove --restore-file. It is only needed to overwrite files that differ from the snapshot, "
            "and for the missing files that a warning lists.",
        )
    if separate := {node.node for node in overview.assessment.kubernetes.separate_nodes} & {*plan.required_nodes}:
        addresses = session.platform_checks.node_addresses(plan, overview.assessment, session.target)
        plan = plan.model_copy(update={"api_servers": {name: addresses.get(name, name) for name in sorted(separate)}})
    if plan.new_machines:
        lost = tuple(m.node for m in lost_members(overview.assessment) if m.node and not m.is_new_machine)
        addresses = session.platform_checks.node_addresses(plan, overview.assessment, session.target)
        plan = plan.model_copy(update={"addresses": addresses, "lost_nodes": lost})
    return session.platform_checks.add_node_fixes(plan, session.control_plane, now=session.context.clock.now())


def _uses_chosen_files(plan: Plan) -> bool:
    missing = {path for step in plan.steps if isinstance(step, RestoreControlPlaneFiles) for path in step.paths}
    is_replacing = any(isinstance(step, ReplaceFiles) for step in plan.steps)
    return is_replacing or not missing.isdisjoint(plan.chosen_files) or bool(plan.new_machines and plan.chosen_files)


def _old_nodes(control_plane: ControlPlane | None, assessment: Assessment) -> ControlPlane | None:
    """Return the nodes to compare with a snapshot. The files of the old nodes do not fit new machines."""
    if control_plane is None or not (assessment.new_machines or assessment.kubernetes.separate_nodes):
        return control_plane
    kept = {m.node for m in assessment.members if m.report is not None and not m.is_new_machine}
    return SelectedNodes(control_plane, {*kept, *separate_writers(assessment, kept)})


def _with_environment_differences(
    session: RecoverySession, plan: Plan, result: AssessmentResult, planned_files: Mapping[str, Mapping[str, bytes]]
) -> Plan:
    snapshots = result.snapshots_for(plan)
    snapshot = next((stored for stored in snapshots if str(stored.id) == plan.facts.snapshot_id), None)
    restores = snapshot is not None
    if plan.method in (RecoveryMethod.REBUILD, RecoveryMethod.REPLACE):
        snapshot = snapshot_with_control_plane_files(result, plan.chosen) or next(reversed(snapshots), None)
    if snapshot is None or session.stores is None:
        return plan

    environment = replace(
        session.restore_environment(snapshot),
        control_plane=_old_nodes(session.control_plane, result.assessment),
        restores_database=restores,
        compares_password=True,
        has_auth_now=bool(snapshots) and snapshots[-1].manifest.database.auth_enabled,
        replaced_files={step.node: tuple(step.files) for step in plan.steps if isinstance(step, ReplaceFiles)},
        planned_files=planned_files,
    )
    differences = compare_environment(snapshot, environment)
    login = environment.login
    if restores and snapshot.manifest.database.auth_enabled and login and is_current_password(plan, session.ports()):
        differences = (*differences, kept_password_note(login.user))
    if plan.kubernetes_gap:
        differences = tuple(difference for difference in differences if difference.code != GONE_NODES)
    uncompared = session.platform_checks.uncompared_nodes(plan, result.assessment)
    manual_checks = manual_comparison_hints(snapshot.manifest.expects, uncompared, snapshot_id=str(snapshot.id))
    return plan.model_copy(
        update={
            "surroundings": (*plan.surroundings, *differences),
            "afterwards": (*manual_checks, *plan.afterwards),
        }
    )
