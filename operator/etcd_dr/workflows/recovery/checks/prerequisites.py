"""Checks the prerequisites of a plan: the store, the key, access to the nodes and the etcd tools.

These checks are independent of each other, so that a dry run reports all of them even if no plan can be made.
"""

from __future__ import annotations

from collections.abc import Iterator

from etcd_dr.domain.clock_skew import format_time_ago
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.findings import Finding
from etcd_dr.domain.nodes.environment import find_login_problem
from etcd_dr.domain.readiness.kit import failed_check, passed_check, skipped_check, warning_check
from etcd_dr.domain.readiness.ownership import MISMATCH_HINT, RunningCluster, describe_mismatch
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict
from etcd_dr.domain.recovery.candidate import DECRYPTABLE_SNAPSHOT, RecoveryMethod
from etcd_dr.domain.recovery.data_loss.losses import explain_unknown_age
from etcd_dr.domain.recovery.planning.source_choice import is_foreign
from etcd_dr.domain.recovery.planning.survivor_choice import replay_problem
from etcd_dr.domain.snapshots.data_age import describe_older_data
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.readiness.ownership import identify_running_cluster
from etcd_dr.workflows.readiness.store_checks import raise_if_unreadable
from etcd_dr.workflows.recovery.check_results import CheckResults
from etcd_dr.workflows.recovery.dialog import RestoreRequest
from etcd_dr.workflows.recovery.method_selection import Selection
from etcd_dr.workflows.recovery.unfinished import raise_if_locked

CLUSTER_CHECK = "cluster"


def check_prerequisites(selection: Selection, request: RestoreRequest, checks: CheckResults) -> None:
    session = selection.session
    method = selection.method
    assessment = selection.overview.assessment
    with checks.attempt("journal"):
        raise_if_locked(selection.overview)
    if method.method is RecoveryMethod.RESTORE:
        _check_backup(selection, checks)
    if session.node_error is not None and not method.is_recommended and not request.offers_all_methods:
        with checks.attempt("nodes"):
            raise session.node_error
    elif session.node_error is not None:
        checks.add(warning_check("nodes", str(session.node_error), session.node_error.next_step))
    elif assessment.server is None:
        checks.add(*_check_node_access(selection), _check_etcd_api(assessment))
    if (
        request.is_dry_run and method.method.chooses_data and not assessment.has_quorum
    ):  # Otherwise, the plan shows these warnings.
        checks.add(
            *(warning_check("member data", problem) for problem in map(replay_problem, assessment.members) if problem)
        )
    if method.method in (RecoveryMethod.RESTORE, RecoveryMethod.REBUILD) and assessment.server is None:
        _check_tools(selection, checks)
        if method.method is RecoveryMethod.REBUILD:
            checks.add(_check_login(selection))
        session.platform_checks.check_credentials(checks)


def _check_backup(selection: Selection, checks: CheckResults) -> None:
    if selection.session.stores is None:
        with checks.attempt("store"):
            selection.session.target.require_store()
        return
    overview = selection.overview
    archive = selection.session.archive
    snapshot = overview.restored_snapshot
    catalog = overview.result.catalog
    location = f"cluster {archive.cluster}" if archive.copies else archive.store.url(archive.layout.root)
    if selection.session.backup_id:
        location = "the specified backup"
    if catalog.failure is not None:
        checks.add(failed_check("store", str(catalog.failure), catalog.failure.next_step))
        return
    if snapshot is None:
        reason = f": {overview.restore.obstacle}" if catalog.value and catalog.value.all_snapshots else ""
        next_step = hint("Check the store's URL, then list its snapshots:", ShellCommand("etcd-dr snapshot list"))
        checks.add(failed_check("store", f"{location} has no snapshot that can be restored{reason}", next_step))
        return

    age = f"taken {format_time_ago(snapshot.taken_at, now=overview.assessment.assessed_at)}"
    if explain_unknown_age(overview.assessment, snapshot, catalog.value.snapshots if catalog.value else ()):
        age = "whose age is unknown"
    elif note := describe_older_data(snapshot):
        age += f" ({note})"
    with checks.attempt("store", passed=f"{location} has snapshot {snapshot.id}, {age}"):
        raise_if_unreadable(archive, snapshot)
    if checks.has_failed("store"):
        return
    with checks.attempt("key"):
        if overview.key_error is not None:
            raise overview.key_error
        if not snapshot.summary.is_encrypted:
            checks.add(passed_check("key", "the snapshot is unencrypted"))
        elif DECRYPTABLE_SNAPSHOT in overview.restore.reasons:  # Otherwise, the download reports the problem.
            checks.add(passed_check("key", "the key decrypts the snapshot"))
    checks.add(_check_ownership(selection, snapshot))


def _check_ownership(selection: Selection, snapshot: Snapshot) -> Finding | None:
    """Return a check if the snapshot may be from another cluster. The check fails if the planner rejects it."""
    assessment = selection.overview.assessment
    known_ids = assessment.known_cluster_ids
    is_rejected = is_foreign(snapshot, known_ids)
    running = RunningCluster(known_ids[0], (), is_registered=False) if is_rejected else None
    if running is None and assessment.has_quorum:
        running = identify_running_cluster(snapshot, dependencies=selection.session.toolset())
    if running is None or not (mismatch := describe_mismatch(snapshot, running)):
        return None
    if selection.choice.options.allow_cluster_mismatch:
        return skipped_check(CLUSTER_CHECK, f"{mismatch} (allowed by --allow-cluster-mismatch)")
    next_step = hint(MISMATCH_HINT, "To use this snapshot anyway, add --allow-cluster-mismatch.")
    is_refused = is_rejected and selection.is_confirmed  # Otherwise, the planner states which flags are missing.
    return (failed_check if is_refused else warning_check)(CLUSTER_CHECK, mismatch, next_step)


def _check_node_access(selection: Selection) -> Iterator[Finding]:
    """Report the nodes that cannot be used. They are not critical, unless the method cannot do without them."""
    assessment = selection.overview.assessment
    replaced = set(assessment.platform.inspection.pair_machines(assessment).values())
    names_by_problem: dict[str, list[str]] = {}
    advice: dict[str, str] = {}
    for member in assessment.members:
        if access := selection.session.platform_checks.describe_api_access(member.report):
            yield passed_check(f"node {member.node}", access)
            continue
        is_given_up = member.verdict is MemberVerdict.SAID_LOST or member.name in replaced
        if (member.is_new_machine or not is_given_up) and (problem := _find_access_problem(member)) is not None:
            summary, next_step = problem
            names_by_problem.setdefault(summary, []).append(member.node or member.name)
            advice.setdefault(summary, next_step)
    build_check = warning_check if selection.refusal is None else failed_check
    for summary, names in names_by_problem.items():
        yield build_check(f"node {', '.join(names)}", summary, advice[summary])


def _find_access_problem(member: MemberAssessment) -> tuple[str, str] | None:
    report = member.report
    failure = member.node_state.failure
    if not member.node:
        return "no node was found for this member", "Specify every node with --ssh-node ADDRESS."
    if report is None:
        return (failure.message, failure.next_step) if failure else ("the node was not inspected", "")
    if member.launch is None:
        advice = report.launch_advice or hint("Check the node:", ShellCommand("etcd-dr doctor"))
        return report.unknown_launch_message, advice
    return None


def _check_etcd_api(assessment: Assessment) -> Finding:
    """Report on access to the etcd API, which the verification needs. The planner refuses a method without it."""
    if assessment.access_problem:
        return warning_check("etcd API", assessment.access_problem)
    unreachable = [member.name for member in assessment.members if not member.is_live]
    if unreachable or not assessment.members:
        detail = f"no response from {', '.join(unreachable) or 'any member'}, so the connection could not be tested"
        if assessment.has_quorum and not assessment.new_machines:
            return warning_check("etcd API", detail, hint("Check the members:", ShellCommand("etcd-dr status health")))
        return skipped_check("etcd API", detail)
    return passed_check("etcd API", "every member responds")


def _check_login(selection: Selection) -> Finding | None:
    """Check that the rebuilt cluster can be verified if the data of a stopped member requires a login."""
    member = selection.overview.assessment.member(selection.method.target)
    status = member.replay.status if member.replay is not None else None
    if status is None or not status.auth_enabled or (login := selection.session.toolset().login) is None:
        return None
    problem, next_step = find_login_problem(login.in_use, None, source=f"the data of {member.name}")
    return failed_check("etcd login", problem, next_step) if problem else None


def _check_tools(selection: Selection, checks: CheckResults) -> None:
    overview = selection.overview
    server = EtcdVersion.parse(overview.assessment.etcd_version or "")
    if server is None and overview.restored_snapshot is None:
        return
    if selection.choice.options.match_snapshot_version:
        return  # The plan determines the version, and its preflight step checks the tools.
    with checks.attempt("etcd tools"):
        restorer = selection.session.toolset().restorer
        version = restorer.version_for(server, must_bump=not selection.choice.options.no_bump)
        server_suffix = f", and the cluster runs {server}" if server else ""
        checks.add(passed_check("etcd tools", f"version {version} is installed{server_suffix}"))
