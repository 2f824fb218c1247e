"""Checks of the prerequisites for a restore: the store, snapshot, key, nodes, etcd tools and disk space.

The checks do not change the cluster. If a check fails, only the checks that depend on it are skipped.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path, PurePosixPath

from etcd_dr.domain.clock_skew import format_time_ago
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.nodes.disk_space import restored_size_bytes
from etcd_dr.domain.readiness.kit import failed_check, passed_check, skipped_check, warning_check
from etcd_dr.domain.readiness.ownership import MISMATCH_HINT, RunningCluster, describe_mismatch
from etcd_dr.domain.recovery.assessment import Assessment
from etcd_dr.domain.recovery.candidate import Candidate, RecoveryMethod
from etcd_dr.domain.recovery.new_cluster import choose_new_members
from etcd_dr.domain.recovery.new_machines import pair_machines
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.source_choice import is_foreign
from etcd_dr.domain.recovery.steps import CheckMachines, Preflight, TalosPreflight
from etcd_dr.domain.recovery.talos import choose_bootstrap_member, local_bytes_needed
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.evaluation import evaluate_hidden
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import PassedDryRun, VerificationLevel
from etcd_dr.domain.text import format_count, format_size
from etcd_dr.errors import DecryptionFailed, EtcdDrError, LocalStorageFull, SnapshotDamaged, StoreError
from etcd_dr.hints import ShellCommand, combine_problems, hint
from etcd_dr.ports.codec import Decoder
from etcd_dr.ports.programs import Restorer
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.readiness.kit import try_key
from etcd_dr.workflows.readiness.store_checks import (
    check_each_store,
    check_markers,
    find_write_problem,
    raise_if_log_unreadable,
    raise_if_unreadable,
)
from etcd_dr.workflows.recovery.node_steps import MARGIN_BYTES
from etcd_dr.workflows.recovery.plan import AssessmentResult
from etcd_dr.workflows.snapshots.verify import VerifyDependencies, VerifyOutcome, verify_snapshot


@dataclass(frozen=True, slots=True)
class RestoreCheckPorts:
    """The dependencies of the restore checks. `local_free_bytes` raises if `state_dir` is not writable."""

    archive: Archive
    decoder: Callable[[], Decoder]
    identify_cluster: Callable[[Snapshot], RunningCluster | None]
    dependencies_for: Callable[[Archive], VerifyDependencies]
    restorer: Restorer
    state_dir: Path
    local_free_bytes: Callable[[], int]


def check_prerequisites(
    result: AssessmentResult,
    snapshot: Snapshot | None,
    candidates: Sequence[Candidate],
    *,
    ports: RestoreCheckPorts,
    node_error: EtcdDrError | None,
    must_bump: bool,
    is_locked: bool = False,
) -> Iterator[Finding]:
    store_check = _check_snapshot(result, snapshot, candidates, ports.archive)
    yield store_check
    if result.catalog.value is not None:
        yield from check_each_store(ports.archive, result.catalog.value, snapshot)
        yield from check_markers(ports.archive, result.catalog.value)
        if (hidden := evaluate_hidden(result.catalog.value)) is not None:
            yield warning_check("hidden snapshots", hidden.summary, hidden.next_step)
        yield from _check_newer_data(result.catalog.value, ports.archive)
        yield _check_write_access(
            ports.archive, result.assessment, is_locked=is_locked or bool(result.gathered.in_progress)
        )
    if snapshot is not None and store_check.severity is Severity.OK:
        yield from _check_key(snapshot, ports)
    if node_error is not None:
        yield failed_check("nodes", str(node_error), node_error.next_step)
    else:
        yield from _check_nodes(result.assessment, snapshot)
        yield _check_etcd_api(result.assessment)
    if result.assessment.etcd_version or snapshot is not None:
        yield _check_tools(result.assessment, ports.restorer, must_bump=must_bump)


def check_ownership(
    assessment: Assessment, snapshot: Snapshot, ports: RestoreCheckPorts, *, allows_foreign: bool
) -> Finding | None:
    """Return a check if the snapshot may be from another cluster. The check fails if a restore would reject it."""
    known_ids = assessment.known_cluster_ids
    is_rejected = is_foreign(snapshot, known_ids)
    running = RunningCluster(known_ids[0], (), is_registered=False) if is_rejected else ports.identify_cluster(snapshot)
    if running is None or not (mismatch := describe_mismatch(snapshot, running)):
        return None
    if allows_foreign:
        return skipped_check("cluster", f"{mismatch} (allowed by --allow-cluster-mismatch)")
    build_check = failed_check if is_rejected else warning_check
    return build_check(
        "cluster", mismatch, hint(MISMATCH_HINT, "To use this snapshot anyway, add --allow-cluster-mismatch.")
    )


def check_snapshot_data(
    snapshot: Snapshot, dry_run: PassedDryRun | None, ports: RestoreCheckPorts, *, record: bool
) -> tuple[Finding, Snapshot | None]:
    """Download and verify the snapshot. If `record` is set, store the result and `dry_run` for the readiness check.

    The returned snapshot includes the new results, such as the check of its control-plane files against its data. It is
    None if the snapshot could not be verified.

    Like a restore, this check continues with the next store if the data in one store is unusable.
    """
    failed: list[Finding] = []
    for store in _stores_with_data(snapshot, ports.archive):
        dependencies = ports.dependencies_for(store)
        try:
            outcome = verify_snapshot(
                snapshot, up_to=VerificationLevel.INTACT, dependencies=dependencies, dry_run=dry_run, record=record
            )
        except LocalStorageFull as error:  # A restore uses the state directory, not the scratch directory.
            return warning_check("snapshot", f"the snapshot was not verified: {error}", error.next_step), None
        check = _check_from_verification(outcome)
        if check.severity is not Severity.CRITICAL:
            return replace(failed[0], severity=Severity.WARNING) if failed else check, outcome.snapshot
        failed.append(_with_store_name(check, store, ports.archive))
    return failed[0], None


def _stores_with_data(snapshot: Snapshot, archive: Archive) -> Sequence[Archive]:
    holders = {location.store for location in snapshot.locations if not (location.damage or location.read_failure)}
    return [store for store in archive.per_store if store.name in holders] or archive.per_store


def _with_store_name(check: Finding, store: Archive, archive: Archive) -> Finding:
    return replace(check, summary=f"store {store.name}: {check.summary}") if archive.copies else check


def _check_from_verification(outcome: VerifyOutcome) -> Finding:
    details = hint("Show the details:", ShellCommand(f"etcd-dr snapshot verify {outcome.snapshot.id}"))
    if outcome.is_damaged:
        return failed_check("snapshot", f"the snapshot is damaged: {outcome.snapshot.damage}", details)
    if (failure := outcome.read_failure) is not None:
        return failed_check("snapshot", failure.message, failure.next_step)
    if outcome.companions is not None and (outcome.has_damaged_companions or outcome.companions.failure):
        return warning_check("snapshot", f"the control-plane files are unusable: {outcome.companions.detail}", details)
    if (error := outcome.store_error) is not None:
        return warning_check(
            "snapshot", f"the snapshot is intact, but the result was not recorded: {error}", error.next_step
        )
    return passed_check("snapshot", "the checksum and all database pages are valid")


def check_plan(
    candidates: Sequence[Candidate], make_plan: Callable[[Candidate], Plan], ports: RestoreCheckPorts
) -> Iterator[Finding]:
    candidate = _restore_candidate(candidates)
    if not candidate.is_possible:
        yield failed_check(
            "plan",
            candidate.obstacle,
            hint("To see every recovery method, run:", ShellCommand("etcd-dr recover assess")),
        )
        return
    plan = make_plan(candidate)
    preflights = [step for step in plan.steps if isinstance(step, Preflight | TalosPreflight)]
    yield _check_local_disk(sum(step.local_bytes_needed for step in preflights), ports)
    if candidate.ambiguity is not None:
        checked = candidate.ambiguity.planned.description
        yield warning_check("plan", candidate.because[0], f"This dry run checks {checked}.")
    elif candidate.needs:
        reasons = combine_problems(candidate.because)
        flags = " ".join(candidate.needs)
        yield warning_check(
            "plan",
            reasons,
            "The restore requires confirmation. Before the restore starts, etcd-dr will ask whether to continue "
            f"with {flags}.",
        )
    else:
        yield passed_check("plan", f"{format_count(len(plan.steps), 'step')} on {', '.join(plan.required_nodes)}")
    if any(isinstance(step, CheckMachines) for step in plan.steps):
        yield skipped_check(
            "kubeadm", "the restore checks the versions, images and API endpoint before its first change"
        )
    for difference in plan.surroundings:
        if difference.hinders:
            yield warning_check(difference.code, difference.summary, difference.before or difference.after)


def check_healthy_talos(assessment: Assessment, snapshot: Snapshot, ports: RestoreCheckPorts) -> Iterator[Finding]:
    """Check the restore prerequisites of a healthy Talos cluster: local disk space and a bootstrap node.

    `check_plan` cannot be used, because the planner refuses to wipe a Talos cluster that has quorum.
    """
    database_bytes = snapshot.summary.database_bytes
    yield _check_local_disk(local_bytes_needed(database_bytes, assessment.members), ports)
    member, problem = choose_bootstrap_member(assessment, choose_new_members(assessment), database_bytes)
    if member is None:
        yield failed_check("bootstrap", problem, hint("Check the nodes:", ShellCommand("etcd-dr doctor")))
    else:
        yield passed_check("bootstrap", f"{member.node} can bootstrap etcd from the snapshot")
    yield skipped_check("plan", "not applicable on Talos while etcd has quorum")


def _check_local_disk(data_bytes: int, ports: RestoreCheckPorts) -> Finding:
    free_bytes = ports.local_free_bytes()
    needed_bytes = data_bytes + MARGIN_BYTES
    detail = f"{ports.state_dir} has {format_size(free_bytes)} free, and the restore needs {format_size(needed_bytes)}"
    if free_bytes < needed_bytes:
        return failed_check(
            "local disk space", detail, "Free disk space, or select another directory with --state-dir DIR."
        )
    return passed_check("local disk space", detail)


def _restore_candidate(candidates: Sequence[Candidate]) -> Candidate:
    return next(candidate for candidate in candidates if candidate.way is RecoveryMethod.RESTORE)


def _check_snapshot(
    result: AssessmentResult, snapshot: Snapshot | None, candidates: Sequence[Candidate], archive: Archive
) -> Finding:
    location = f"cluster {archive.cluster}" if archive.copies else archive.store.url(archive.layout.root)
    catalog = result.catalog
    if catalog.failure is not None:
        return failed_check("store", str(catalog.failure), catalog.failure.next_step)
    if snapshot is None:
        reason = f": {_restore_candidate(candidates).obstacle}" if catalog.value and catalog.value.all_snapshots else ""
        next_step = hint("Check the store's URL, then list its snapshots:", ShellCommand("etcd-dr snapshot list"))
        return failed_check("store", f"{location} has no snapshot that can be restored{reason}", next_step)
    try:
        raise_if_unreadable(archive, snapshot)
    except StoreError as error:
        return failed_check("store", str(error), error.next_step)
    age = format_time_ago(snapshot.taken_at, now=result.assessment.assessed_at)
    return passed_check("store", f"{location} has snapshot {snapshot.id}, taken {age}")


def _check_newer_data(catalog: Catalog, archive: Archive) -> Iterator[Finding]:
    """Warn about backups that a restore would skip because it cannot read them."""
    if (source := catalog.newest_verified) is None:
        return
    if unreadable := catalog.unreadable_after(source):
        detail = f"cannot read snapshot {unreadable[-1].name}: {unreadable[-1].reason}"
        yield warning_check("newest snapshot", detail, "Make its manifest readable, or take a new snapshot.")
    try:
        raise_if_log_unreadable(archive, read_change_log(archive), catalog)
    except StoreError as error:
        yield warning_check("change log", f"a restore would use only the snapshot: {error}", error.next_step)


def _check_write_access(archive: Archive, assessment: Assessment, *, is_locked: bool) -> Finding:
    if is_locked:
        return failed_check(
            "journal",
            "another recovery has not finished",
            hint("Check its progress:", ShellCommand("etcd-dr recover status")),
        )
    if assessment.store_ownership.is_foreign:
        return skipped_check("journal", "the store may belong to another cluster, so a restore does not write to it")
    if problem := find_write_problem(archive):
        next_step = "Use credentials with write access, or run the restore with --no-store-writes."
        return warning_check("journal", f"cannot write to the store: {problem}", next_step)
    return passed_check("journal", "the recovery lock and journal can be written to the store")


def _check_key(snapshot: Snapshot, ports: RestoreCheckPorts) -> Iterator[Finding]:
    error = try_key(snapshot, ports.archive, decoder=ports.decoder)
    if error is None:
        is_encrypted = snapshot.summary.is_encrypted
        yield passed_check("key", "the key decrypts the snapshot" if is_encrypted else "the snapshot is unencrypted")
        return
    yield failed_check("key", str(error), error.next_step)
    if isinstance(error, SnapshotDamaged | DecryptionFailed):
        yield from _check_for_damage(snapshot, ports)


def _check_for_damage(snapshot: Snapshot, ports: RestoreCheckPorts) -> Iterator[Finding]:
    """Compare the stored data with its checksum, which distinguishes a damaged header from a wrong key.

    The result is recorded, so that `etcd-dr status readiness` and the next restore do not rely on a damaged snapshot.
    """
    for store in _stores_with_data(snapshot, ports.archive):
        outcome = verify_snapshot(snapshot, up_to=VerificationLevel.STORED, dependencies=ports.dependencies_for(store))
        if outcome.is_damaged:
            yield _with_store_name(_check_from_verification(outcome), store, ports.archive)


def _check_nodes(assessment: Assessment, snapshot: Snapshot | None) -> Iterator[Finding]:
    needed_bytes = restored_size_bytes(snapshot.summary.database_bytes) if snapshot is not None else 0
    failures: dict[str, list[tuple[str, str]]] = {}
    replaced = set(pair_machines(assessment).values())
    for member in assessment.members:
        name = member.node or member.name
        report = member.node_state.value
        failure = member.node_state.failure
        if member.name in replaced and not member.is_new_machine:
            continue
        if not member.node:
            problem = "no node was found for this member"
            next_step = "Specify every node with --ssh-node ADDRESS."
        elif report is None:
            problem = failure.message if failure else "the node was not inspected"
            next_step = failure.next_step if failure else ""
        elif report.maintenance is not None:
            yield passed_check(f"node {name}", f"maintenance mode, fingerprint {report.maintenance.fingerprint}")
            continue
        elif report.talos is not None:
            yield passed_check(f"node {name}", "the Talos API responds")
            continue
        elif member.launch is None:
            problem = report.unknown_launch_message
            next_step = report.launch_advice or hint("Check the node:", ShellCommand("etcd-dr doctor"))
        elif report.blocking_mount_point:
            problem = f"{report.blocking_mount_point} is a mount point, so the old data cannot be moved aside"
            next_step = (
                f"Change the disk's mount point from {report.blocking_mount_point} to "
                f"{PurePosixPath(report.blocking_mount_point).parent}."
            )
        elif report.disk is None:
            yield warning_check(f"node {name}", f"{report.location}: the free disk space is unknown")
            continue
        else:
            problem = (
                f"the disk has {format_size(report.disk.free_bytes)} free, and the restore needs "
                f"{format_size(needed_bytes)}"
            )
            next_step = f"Free disk space on the file system of {member.launch.data_dir}. Do not delete etcd's files."
            if report.disk.free_bytes >= needed_bytes:
                yield passed_check(f"node {name}", f"{report.location}: {problem}")
                continue
        failures.setdefault(problem, []).append((name, next_step))
    for problem, nodes in failures.items():
        yield failed_check(f"node {', '.join(name for name, _ in nodes)}", problem, nodes[0][1])


def _check_etcd_api(assessment: Assessment) -> Finding:
    """Check access to the etcd API, which is needed to verify the members after the restore."""
    if assessment.access_problem:
        return failed_check("etcd API", assessment.access_problem)
    if assessment.new_machines and not any(member.is_live for member in assessment.members):
        return skipped_check("etcd API", "no member is running yet")
    unreachable = [member.name for member in assessment.members if not member.is_live]
    if unreachable or not assessment.members:
        detail = f"no response from {', '.join(unreachable) or 'any member'}, so the connection could not be tested"
        return warning_check("etcd API", detail, hint("Check the members:", ShellCommand("etcd-dr status health")))
    return passed_check("etcd API", "every member responds")


def _check_tools(assessment: Assessment, restorer: Restorer, *, must_bump: bool) -> Finding:
    server = EtcdVersion.parse(assessment.etcd_version or "")
    try:
        version = restorer.version_for(server, must_bump=must_bump)
    except EtcdDrError as error:
        return failed_check("etcd tools", str(error), error.next_step)
    server_suffix = f", and the cluster runs {server}" if server else ""
    return passed_check("etcd tools", f"version {version} is installed{server_suffix}")
