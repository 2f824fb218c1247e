"""Checks that a recovery fits on the disks that it uses, and releases the space of a preparation that has failed.

This module measures the file systems and reports the results. `domain/recovery/checks/disk_budget.py` has the
arithmetic. A file system whose free space is unknown does not block the recovery.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from etcd_dr.concurrency import run_all
from etcd_dr.domain.findings import Finding
from etcd_dr.domain.nodes.report import DiskSpace
from etcd_dr.domain.readiness.kit import passed_check
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import Assessment
from etcd_dr.domain.recovery.checks.disk_budget import (
    MARGIN_BYTES,
    Area,
    DiskBudget,
    DiskObservation,
    Location,
    NodeDisk,
    etcd_reserve_bytes,
    plan_disk_budgets,
)
from etcd_dr.domain.text import format_size
from etcd_dr.errors import EtcdDrError, LocalStorageFull, NodeError, NodeFault, StoreError, StoreFull
from etcd_dr.hints import hint
from etcd_dr.ports.files import Workspaces
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.recovery.check_results import CheckResults
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.recovery.steps.source_data import (
    early_copy_paths,
    fetch_from_store,
    planned_source_bytes,
    source_file,
)
from etcd_dr.workflows.recovery.steps.staging_steps import discard_on_node
from etcd_dr.workflows.snapshots.catalog import read_catalog

LOCAL_SPACE_CHECK = "local disk space"
_DIRECTORY_STORE_SCHEME = "file://"
_MEASURING_INTERVAL_BYTES = 4 << 20
_REMEDIES = {
    Area.WORKSPACE: "To download and build the data on another file system, specify --state-dir DIR.",
    Area.SCRATCH: "To keep the scratch copy on another file system, set scratch_dir (ETCD_DR_SCRATCH_DIR).",
    Area.STORE: "To recover without saving snapshots or the journal in the store, add --no-store-writes.",
}


def check_disk_space(step: steps.PreflightStep, execution: RecoveryExecution, checks: CheckResults) -> None:
    """Check that the plan's nodes respond, and that every file system has space for all of its users."""
    names = execution.plan.required_nodes if isinstance(step, steps.Preflight) else ()  # Talos checks its own nodes.
    names = tuple(name for name in names if name not in execution.recorder.progress.lost_nodes)
    local: Mapping[Area, Location] = {}
    if step.local_bytes_needed or step.database_bytes:
        with checks.attempt(LOCAL_SPACE_CHECK):
            local = _measure_this_machine(execution, is_store_usable=not checks.has_failed("journal"))
    nodes = _measure_nodes(names, execution, list(local.values()))
    budgets = plan_disk_budgets(execution.plan, step, _observe(execution, local, nodes))

    local_budgets = [budget for budget in budgets if _is_reported_locally(budget)]
    for budget in local_budgets:
        if not budget.fits:
            with checks.attempt(LOCAL_SPACE_CHECK):
                raise _local_shortage_error(budget)
    if local_budgets and all(budget.fits for budget in local_budgets):
        budget = local_budgets[0]  # This is the state directory, if the plan uses it.
        checks.add(passed_check(LOCAL_SPACE_CHECK, f"{budget.locations[0].name} has {_describe_balance(budget)}"))
    for name, node in nodes.items():
        with checks.attempt(f"node {name}"):
            if isinstance(node, NodeError):
                raise node
            checks.add(_check_node(name, node, budgets, execution))


def require_disk_space(execution: RecoveryExecution) -> None:
    """Check that the preparation fits if it is repeated. The data that the recovery holds is not counted twice.

    Raises LocalStorageFull or NodeFault if it does not fit, and another NodeError if a node does not respond.
    """
    preflight = next((step for step in execution.plan.steps if isinstance(step, steps.PreflightStep)), None)
    if preflight is not None:
        check_disk_space(preflight, execution, CheckResults(raises=True))


def release_prepared_data(execution: RecoveryExecution) -> None:
    """Delete the prepared data that can be created again. Call this only before anything has been stopped.

    A survivor's data is kept, because it may be the last copy. An unreachable node causes only a warning.
    """
    workspace = execution.workspace
    workspace.discard(workspace.directory / "built")
    _discard_unfinished_downloads(execution)
    if any(isinstance(step, steps.FetchSnapshot) for step in execution.plan.steps):
        for path in (source_file(execution), *early_copy_paths(execution)):
            workspace.discard(path)
    run_all(
        lambda name: discard_on_node(name, execution),
        _nodes_with_staged_data(execution),
        limit=execution.limits.parallel_steps,
    )


def is_out_of_space(error: EtcdDrError) -> bool:
    """Return whether this machine, a node or the store is full. For StepFailed, this applies to the step's error."""
    codes = {error.code, error.context.get("error_code")}
    return error.context.get("reason") == "disk-full" or bool(codes & {LocalStorageFull.code, StoreFull.code})


def fetch_for_preview(step: steps.FetchSnapshot, execution: RecoveryExecution, assessment: Assessment) -> None:
    """Download the restore point of a plan that has not been checked. Raises LocalStorageFull if it does not fit."""
    workspaces = execution.ports.workspaces
    reserved_bytes = reserved_workspace_bytes(workspaces, assessment)
    require_workspace_bytes(workspaces, planned_source_bytes(execution) or 0, reserved_bytes=reserved_bytes)
    fetch_from_store(step, execution, with_early_copies=False)


def reserved_workspace_bytes(workspaces: Workspaces, assessment: Assessment) -> int:
    """Return the space that must remain free in the state directory: the margin, and room for any running etcd."""
    reports = (member.report for member in assessment.members)
    return MARGIN_BYTES + etcd_reserve_bytes(workspaces.disk_space(), reports)


def require_workspace_bytes(workspaces: Workspaces, size_bytes: int, *, reserved_bytes: int) -> None:
    disk = workspaces.disk_space()
    needed_bytes = size_bytes + reserved_bytes
    if disk is not None and disk.free_bytes < needed_bytes:
        raise LocalStorageFull(
            f"not enough local disk space for a copy of the database: {format_size(disk.free_bytes)} free, of which "
            f"{format_size(reserved_bytes)} must remain free",
            subject=workspaces.location,
            next_step="Free disk space on this machine, or select another directory with --state-dir DIR.",
            context={"free_bytes": disk.free_bytes, "needed_bytes": needed_bytes},
        )


def guard_workspace_writes(
    workspaces: Workspaces, write: Callable[[bytes], object], *, reserved_bytes: int
) -> Callable[[bytes], None]:
    """Wrap `write` for a download of unknown size, so that it raises LocalStorageFull instead of using the reserve."""
    allowed_bytes = 0

    def guarded_write(block: bytes) -> None:
        nonlocal allowed_bytes
        if len(block) > allowed_bytes:
            require_workspace_bytes(workspaces, len(block), reserved_bytes=reserved_bytes)
            allowed_bytes = max(len(block), _MEASURING_INTERVAL_BYTES)
        allowed_bytes -= len(block)
        write(block)

    return guarded_write


# Measuring


def _measure_this_machine(execution: RecoveryExecution, *, is_store_usable: bool) -> dict[Area, Location]:
    ports = execution.ports
    _discard_unfinished_downloads(execution)
    disks: dict[Area, tuple[str, DiskSpace | None]] = {
        Area.WORKSPACE: (ports.workspaces.location, ports.workspaces.disk_space())
    }
    archive = ports.shared_archive
    if archive is not None:
        disks[Area.SCRATCH] = (ports.tools.scratch.location, ports.tools.scratch.disk_space())
        # A file server that has not responded would block the measurement.
        if is_store_usable and archive.availability.outage is None and (directory := _store_directory(archive)):
            disks[Area.STORE] = (str(directory), ports.workspaces.disk_space_at(directory))
    return {area: Location(area, name, disk) for area, (name, disk) in disks.items() if disk is not None}


def _store_directory(archive: Archive) -> Path | None:
    url = archive.store.url()
    return Path(url.removeprefix(_DIRECTORY_STORE_SCHEME)) if url.startswith(_DIRECTORY_STORE_SCHEME) else None


def _measure_nodes(
    names: Sequence[str], execution: RecoveryExecution, local: Sequence[Location]
) -> dict[str, NodeDisk | NodeError | None]:
    deadline = execution.limits.node_deadline
    staged_on = _nodes_with_staged_data(execution)

    def measure(name: str) -> NodeDisk | NodeError | None:
        node = execution.node(name)
        try:
            disk = node.read_disk_space(deadline=deadline)
            if disk is None:
                return None
            location = Location(Area.NODE, name, disk)
            # On a disk without other users, the new member needs at least as much space as the old one.
            is_shared = any(location.shares_file_system_with(other) for other in local)
            is_etcd_running = is_shared and node.is_etcd_running(deadline=deadline)
            staged_bytes = 0
            if name in staged_on:
                staged_bytes = node.read_staged_bytes(recovery_id=execution.recovery_id, deadline=deadline)
        except NodeError as error:
            return error
        return NodeDisk(location, is_etcd_running, staged_bytes)

    return dict(zip(names, run_all(measure, names, limit=execution.limits.parallel_steps), strict=True))


def _observe(
    execution: RecoveryExecution, local: Mapping[Area, Location], nodes: Mapping[str, NodeDisk | NodeError | None]
) -> DiskObservation:
    workspace = execution.workspace
    measured = {name: node for name, node in nodes.items() if isinstance(node, NodeDisk)}
    archive = execution.ports.shared_archive
    store = local.get(Area.STORE)
    if store is not None and archive is not None and archive.copies:
        others = [
            *(node.location for node in measured.values()),
            *(local[area] for area in local.keys() - {Area.STORE}),
        ]
        if not any(store.shares_file_system_with(other) for other in others):
            store = None  # If only the store is full, the snapshot is saved in a copy.
    return DiskObservation(
        workspace=local.get(Area.WORKSPACE),
        scratch=local.get(Area.SCRATCH),
        store=store,
        nodes=measured,
        stored_ratio=_estimate_stored_ratio(execution) if store is not None else 1.0,
        source_bytes=workspace.allocated_bytes(source_file(execution)),
        early_copy_bytes=sum(map(workspace.allocated_bytes, early_copy_paths(execution))),
        built_bytes=workspace.allocated_bytes(workspace.directory / "built"),
    )


def _estimate_stored_ratio(execution: RecoveryExecution) -> float:
    """Return the compression ratio of the restored snapshot or else of the newest one, or 1 if there is none."""
    source = execution.plan.source
    if source is not None and source.stored_size_bytes and source.plain_size_bytes:
        return source.stored_size_bytes / source.plain_size_bytes
    with suppress(StoreError):
        if snapshots := read_catalog(execution.archive()).snapshots:
            summary = snapshots[-1].summary
            return summary.stored_size_bytes / max(1, summary.database_bytes)
    return 1.0


def _nodes_with_staged_data(execution: RecoveryExecution) -> list[str]:
    started = execution.started_steps()
    return list(dict.fromkeys(step.node for step in started if isinstance(step, steps.UploadSource | steps.StageData)))


def _discard_unfinished_downloads(execution: RecoveryExecution) -> None:
    """Delete the temporary files of a killed run. They are hidden, and no download can continue them."""
    workspace = execution.workspace
    directory = workspace.directory / "source"
    for name in workspace.names(directory):
        if name.startswith("."):
            workspace.discard(directory / name)


# Reporting


def _is_reported_locally(budget: DiskBudget) -> bool:
    """Return whether a shortage is reported for this machine, and not for a node that is too full by itself."""
    if budget.includes(Area.WORKSPACE) or not budget.includes(Area.NODE):
        return True
    nodes_only = budget.limited_to(Area.NODE)
    return nodes_only != budget and nodes_only.fits


def _check_node(
    name: str, node: NodeDisk | None, budgets: Sequence[DiskBudget], execution: RecoveryExecution
) -> Finding:
    location = execution.node(name).location
    budget = next((budget for budget in budgets if node is not None and node.location in budget.locations), None)
    if budget is None or (not budget.fits and _is_reported_locally(budget)):
        return passed_check(f"node {name}", f"{location}: the node responds")
    detail = f"the disk has {_describe_balance(budget)}"
    if not budget.fits:
        raise NodeFault(
            f"not enough disk space on the node: {detail}",
            subject=name,
            next_step=_shortage_hint(budget),
            context={"free_bytes": budget.free_bytes, "needed_bytes": budget.needed_bytes, "reason": "disk-full"},
        )
    return passed_check(f"node {name}", f"{location}: {detail}")


def _local_shortage_error(budget: DiskBudget) -> LocalStorageFull:
    return LocalStorageFull(
        f"not enough local disk space: {_describe_balance(budget)}",
        subject=budget.locations[0].name,
        next_step=_shortage_hint(budget),
        context={"free_bytes": budget.free_bytes, "needed_bytes": budget.needed_bytes},
    )


def _describe_balance(budget: DiskBudget) -> str:
    return f"{format_size(budget.free_bytes)} free, and the recovery needs {format_size(budget.needed_bytes)}"


def _shortage_hint(budget: DiskBudget) -> str:
    usage = budget.peak_usage
    shares = ", ".join(f"{user.description} ({format_size(size_bytes)})" for user, size_bytes in usage.items())
    margin = f", and a margin ({format_size(budget.margin_bytes)})" if budget.margin_bytes else ""
    areas = {user.location.area for user in usage}
    action = "Free disk space on this machine."
    if budget.includes(Area.NODE):
        action = "Free disk space on the file system that contains the data directory. Do not delete etcd's files."
    return hint(
        f"At its peak, the recovery uses this file system for {shares}{margin}.",
        f"It has already written {format_size(budget.held_bytes)} of this data." if budget.held_bytes else "",
        action,
        *(remedy for area, remedy in _REMEDIES.items() if area in areas),
    )
