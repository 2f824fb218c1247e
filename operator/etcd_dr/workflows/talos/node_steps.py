"""Recovery steps that inspect, wipe, reboot and bootstrap Talos nodes.

- Inspection is read-only and needs the os:reader role. It fails only if the node's services cannot be listed. If any
  other query fails, the reason is recorded in the node's report.
- A wipe request always lists the partitions to erase. The wipe is confirmed by a change of the node's boot ID, because
  a brief outage does not prove that the node was reset. The preflight step records the original boot IDs, so that a
  resumed recovery can recognize an interrupted wipe.
- An empty node joins any cluster that has quorum. While such a cluster is being wiped, a node can therefore get data
  again. That data is copied and wiped too.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from enum import Enum, auto
from functools import cached_property, partial
from pathlib import Path
from typing import Any

from etcd_dr.concurrency import run_all
from etcd_dr.domain.cluster import compute_member_id, format_etcd_id
from etcd_dr.domain.database import MEMBER_DATABASE_PATH
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.nodes.etcd import raise_if_forces_new_cluster
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.execution.journal import EntryKind, StepFacts
from etcd_dr.domain.talos.disk_space import find_disk_shortages
from etcd_dr.domain.talos.methods import (
    CLUSTER_TOKEN,
    IN_CONTAINER,
    REPLACE_CONTAINER,
    SAVE_AND_REPLACE_CONTAINERS,
    join_obstacle,
    restart_containers_hint,
)
from etcd_dr.domain.talos.node_state import (
    BOOT_ID_FILE,
    DATA_DIRECTORY,
    RECOVERABLE_STATES,
    SETTLED_STAGES,
    ServiceReport,
    TalosReport,
    is_time_synced,
)
from etcd_dr.domain.talos.reports import report_from_maintenance, report_from_talos
from etcd_dr.domain.talos.steps import (
    TalosApplyConfig,
    TalosAwaitReady,
    TalosBootstrap,
    TalosPreflight,
    TalosReboot,
    TalosWipe,
)
from etcd_dr.errors import EtcdError, Failure, NodeFault, RecoveryError, TlsRefused, VerificationFailed
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.talos import TalosAdmin, TalosFleet, TalosNode
from etcd_dr.workflows.reconnect import CONNECTION_ERRORS
from etcd_dr.workflows.recovery.check_results import CheckResults
from etcd_dr.workflows.recovery.steps.data_directories import built_directory
from etcd_dr.workflows.recovery.steps.execution import ConditionNotMet, RecoveryExecution
from etcd_dr.workflows.recovery.steps.preflight import check_this_machine
from etcd_dr.workflows.talos.access import open_talos_node, run_transfer
from etcd_dr.workflows.talos.config_check import joining_nodes
from etcd_dr.workflows.talos.data_backup import copy_again, has_current_copy
from etcd_dr.workflows.talos.examine import TALOS_QUERIES
from etcd_dr.workflows.talos.machine_configs import read_peer_sources

PLATFORM = "talos"
_QUERIES = {**TALOS_QUERIES, "peer_sources": read_peer_sources}
_BASE_QUERIES = (
    "version",
    "machine_type",
    "mounts",
    "etcd_spec",
    "membership",
    "etcd_volume",
    "data_directory",
    "machine_status",
    "time_status",
)
_MAX_REPEATED_WIPES = 2
# In Talos 1.12 and earlier, a bootstrap briefly puts the etcd service in the Failed state with this message.
_BOOTSTRAP_RESTART_MESSAGE = "context canceled"
_MAX_BOOTSTRAP_ATTEMPTS = 4
_CHUNK_BYTES = 256 << 10
_NOT_READY_TIMEOUT_SECONDS = 120.0


@dataclass(frozen=True, slots=True)
class ReadOnlyTalosNode:
    """An `InspectableNode` that uses the Talos API."""

    name: str
    fleet: TalosFleet
    call_deadline: float

    @property
    def location(self) -> str:
        return f"talos {self.name}"

    def inspect(self, *, deadline: float) -> NodeReport:
        call_deadline = min(deadline / 3, self.call_deadline)
        try:
            with closing(self.fleet.open(self.name)) as node:
                return report_from_talos(read_talos_report(node, name=self.name, deadline=call_deadline))
        except TlsRefused:
            # In maintenance mode, the certificate is self-signed. A node of another cluster rejects this request too.
            with suppress(EtcdError), closing(self.fleet.open_maintenance(self.name)) as api:
                return report_from_maintenance(self.name, api.inspect(deadline=call_deadline))
            raise


class ReadOnlyTalosControlPlane:
    """An `InspectableControlPlane` for Talos that caches the node list."""

    platform = PLATFORM

    def __init__(self, fleet: TalosFleet, *, call_deadline: float) -> None:
        self._fleet = fleet
        self._call_deadline = call_deadline

    @cached_property
    def nodes(self) -> Sequence[ReadOnlyTalosNode]:
        names = dict.fromkeys(address.removesuffix(":50000") for address in self._fleet.nodes())
        return tuple(ReadOnlyTalosNode(name, self._fleet, self._call_deadline) for name in names)


def read_talos_report(node: TalosNode, *, name: str, deadline: float, for_assessment: bool = True) -> TalosReport:
    """Query a Talos node's state. Raises EtcdError if the node's services cannot be listed.

    `deadline` applies to each request. When polling, pass `for_assessment=False` to skip the clock query (needed only
    to compute the age of log lines) and the member list request (which times out without quorum).
    """
    services: tuple[ServiceReport, ...] = TALOS_QUERIES["services"](node, deadline)
    etcd = next((service for service in services if service.id == "etcd"), None)
    queries = list(_BASE_QUERIES)
    if etcd is not None:
        queries.append("etcd_log")
        if for_assessment:
            queries += ["clock", "peer_sources"]
            if etcd.state == "Running":
                queries.append("members")

    def run_query(query: str) -> ProbeResult[Any]:
        try:
            return ProbeResult(_QUERIES[query](node, deadline))
        except EtcdError as error:
            return ProbeResult.failed(Failure.of(error))

    results = dict(zip(queries, run_all(run_query, queries, limit=8), strict=True))
    if "clock" in results and not results["clock"].is_known:
        del results["clock"]  # The local clock is accurate enough to date the log lines.
    return TalosReport(name, services=ProbeResult(services), **results)


def inspect_talos_node(execution: RecoveryExecution, name: str) -> TalosReport:
    with open_talos_node(execution, name) as node:
        return read_talos_report(node, name=name, deadline=execution.limits.call_deadline, for_assessment=False)


def _inspect_when_reachable(execution: RecoveryExecution, name: str) -> TalosReport:
    """Wait for a node that may be rebooting. Talos reboots it if etcd has not started within 70 minutes."""
    return execution.retry(partial(inspect_talos_node, execution, name), seconds=execution.limits.reboot_deadline)


def read_boot_id(execution: RecoveryExecution, name: str) -> str:
    """Return the kernel's boot ID, which changes on every boot (proc(5), random/boot_id). Requires os:admin."""
    with open_talos_node(execution, name) as node:
        body = node.read_file(BOOT_ID_FILE, limit_bytes=128, deadline=execution.limits.call_deadline)
    return body.decode("ascii", "replace").strip()


def describe_etcd_service(talos: TalosReport) -> str:
    return f"etcd is {talos.etcd.state or 'unknown'}: {talos.etcd.latest_event_message}"


def is_serving(execution: RecoveryExecution, name: str, talos: TalosReport) -> bool:
    """Return whether etcd is running on the node and has quorum.

    The Talos health status can lag, because it is checked 5 s after startup and then every 20 s. If Talos does not
    report etcd as healthy, this falls back to a quorum read.
    """
    if talos.etcd.state != "Running":
        return False
    if talos.etcd.is_healthy:
        return True
    try:
        with open_talos_node(execution, name) as node:
            return bool(node.etcd_members(local=True, deadline=execution.limits.call_deadline))
    except EtcdError:
        return False


def has_failed(talos: TalosReport) -> bool:
    return talos.etcd.state == "Failed" and _BOOTSTRAP_RESTART_MESSAGE not in talos.etcd.latest_event_message


def preflight(step: TalosPreflight, execution: RecoveryExecution) -> StepFacts:
    facts = check_this_machine(step, execution, CheckResults(raises=True))
    limit = execution.limits.parallel_steps
    reports = run_all(partial(inspect_talos_node, execution), step.nodes, limit=limit)
    boot_ids = run_all(lambda talos: _check_node(talos, step, execution), reports, limit=limit)
    _check_new_members(reports, step, execution)
    return facts | {f"boot_id of {name}": boot_id for name, boot_id in zip(step.nodes, boot_ids, strict=True)}


def _check_new_members(reports: Sequence[TalosReport], step: TalosPreflight, execution: RecoveryExecution) -> None:
    """Check that each node can store and read the data that it gets from the plan's source or from its peers."""
    receivers = [talos for talos in reports if step.target or _will_be_wiped(talos.address, execution)]
    if (source := execution.plan.source) is not None:
        size_bytes = source.plain_size_bytes or 0
        required = EtcdVersion.parse(f"{step.etcdutl_minor}.0") if step.etcdutl_minor else None
        if source.kind != "snapshot":  # The planner compares only the version of a snapshot with the nodes.
            required = EtcdVersion.parse(source.etcd_version or "") or required
    else:
        peers = [report_from_talos(talos) for talos in reports if talos not in receivers]
        size_bytes = max((peer.data.database_bytes or 0 for peer in peers if peer.data is not None), default=0)
        required = min(filter(None, (EtcdVersion.parse(peer.etcd_version or "") for peer in peers)), default=None)
    for talos in receivers:
        if problem := join_obstacle(talos, source_bytes=size_bytes):
            next_step = "Free disk space, or give the node a larger disk. Nothing has been changed yet."
            raise NodeFault(problem, subject=talos.address, next_step=next_step)
        installed = EtcdVersion.parse(report_from_talos(talos).etcd_version or "")
        if installed is not None and required is not None and installed.major_minor < required.major_minor:
            raise NodeFault(
                f"the node has etcd {installed}, which cannot use the data of etcd {required.major}.{required.minor}",
                subject=talos.address,
                next_step="Upgrade Talos on the node, or set cluster.etcd.image. Nothing has been changed yet.",
            )


def _check_node(talos: TalosReport, step: TalosPreflight, execution: RecoveryExecution) -> str:
    name = talos.address
    if talos.machine_type.value in ("init", "worker"):
        raise NodeFault(
            f"the node has machine type {talos.machine_type.value}, but a recovery requires controlplane",
            subject=name,
            next_step="Remove this worker from the list of nodes to recover."
            if talos.machine_type.value == "worker"
            else hint(
                "Talos would ignore the snapshot and bootstrap an empty cluster.",
                "Change machine.type from init to controlplane with this command, then reboot the node:",
                ShellCommand(f"talosctl -n {name} edit machineconfig --mode=staged"),
            ),
        )
    _check_container(name, talos, execution)
    if name == step.target:
        _check_disk_space(name, talos, execution)
    if (step.target or _will_be_wiped(name, execution)) and is_time_synced(talos.time_status.value) is False:
        raise NodeFault(
            "the node's clock is not synchronized, so Talos would not start etcd",
            subject=name,
            next_step=hint(
                "Make the node's time server reachable:", ShellCommand(f"talosctl -n {name} get timestatus")
            ),
        )
    if _will_be_wiped(name, execution):
        _check_clock_offset(name, execution)
    raise_if_forces_new_cluster(talos.launch, node=name)
    return read_boot_id(execution, name)


def _check_clock_offset(name: str, execution: RecoveryExecution) -> None:
    """Raise NodeFault if the certificate of the node's next boot would not become valid here in time."""
    try:
        with open_talos_node(execution, name) as node:
            reading = node.clock_reading(deadline=execution.limits.call_deadline)
    except EtcdError:
        return  # Not every node reports its time.
    if reading.offset_seconds - reading.resolution_seconds > execution.limits.reboot_deadline:
        raise NodeFault(
            f"the node's clock is {reading.offset_seconds:.0f} s ahead of this machine's clock, so this machine would "
            "reject the certificate that the node issues after the wipe",
            subject=name,
            next_step="Correct this machine's clock, or the node's time server. Nothing has been changed yet.",
        )


def _check_container(name: str, talos: TalosReport, execution: RecoveryExecution) -> None:
    is_wiped = _will_be_wiped(name, execution)
    is_rebooted = any(isinstance(step, TalosReboot) and step.node == name for step in execution.plan.steps)
    is_rebooted |= talos.has_stopped_joining and name in joining_nodes(execution.plan)
    if talos.release.is_container and (is_wiped or is_rebooted):
        container = talos.launch.member_name if talos.launch is not None else "NAME"
        advice = SAVE_AND_REPLACE_CONTAINERS if is_wiped else restart_containers_hint([container])
        raise NodeFault(IN_CONTAINER, subject=name, next_step=hint("Nothing has been changed yet.", advice))


def _will_be_wiped(name: str, execution: RecoveryExecution) -> bool:
    return any(isinstance(step, TalosWipe) and step.node == name for step in execution.plan.steps)


def _check_disk_space(name: str, talos: TalosReport, execution: RecoveryExecution) -> None:
    source = execution.plan.source
    size_bytes = (source.plain_size_bytes or 0) if source is not None else 0
    is_wiped = _will_be_wiped(name, execution)
    for shortage in find_disk_shortages(talos, source_bytes=size_bytes, is_wiped=is_wiped):
        raise NodeFault(
            f"not enough disk space on {shortage.mounted_on}: the recovery requires {shortage.needed_bytes} bytes, but "
            f"only {shortage.free_bytes} bytes {'will be free after the wipe' if is_wiped else 'are free'}",
            subject=name,
            next_step=f"Free disk space on {shortage.mounted_on}, or give the node a larger disk. Nothing has been "
            "changed yet.",
            context={"free_bytes": shortage.free_bytes, "needed_bytes": shortage.needed_bytes},
        )


def _preflight_boot_id(execution: RecoveryExecution, name: str) -> object:
    return (execution.facts_of(TalosPreflight) or {}).get(f"boot_id of {name}")


def wipe(step: TalosWipe, execution: RecoveryExecution) -> StepFacts:
    """Reset the node to erase its etcd data, and wait for it to reboot.

    The reset is skipped if the node has no etcd data and etcd is not running, or if a replaced member has rejoined.
    """
    talos = _inspect_when_reachable(execution, step.node)
    boot = read_boot_id(execution, step.node)
    is_empty = talos.has_data is False and talos.etcd.state != "Running"
    if is_empty or _has_rejoined(step, execution):
        return {"boot_id": boot, "was_reset": boot != _preflight_boot_id(execution, step.node)}
    facts: StepFacts = {"was_reset": True}
    if execution.plan.expected is not None and not has_current_copy(step.node, execution):
        facts["copy"] = copy_again(step.node, execution)
    return facts | {"boot_id": reset_and_wait(step.node, step.labels, execution, boot=boot)}


def _has_rejoined(step: TalosWipe, execution: RecoveryExecution) -> bool:
    """Return whether an interrupted wipe has succeeded, and the node has joined the cluster as a new member."""
    attempts = sum(entry.step == step.id and entry.kind is EntryKind.INTENT for entry in execution.recorder.entries)
    if execution.plan.method is not RecoveryMethod.REPLACE or attempts < 2:
        return False
    preflight_step = next(planned for planned in execution.plan.steps if isinstance(planned, TalosPreflight))
    peer = next(name for name in preflight_step.nodes if not _will_be_wiped(name, execution))
    deadline = execution.limits.call_deadline
    with open_talos_node(execution, peer) as node:
        member_ids = {member.id for member in node.etcd_members(local=True, deadline=deadline)}
    with suppress(EtcdError), open_talos_node(execution, step.node) as node:
        return node.etcd_status(deadline=deadline).member_id in member_ids  # The old member has been removed.
    return False


def reset_and_wait(name: str, labels: tuple[str, ...], execution: RecoveryExecution, *, boot: str) -> str:
    """Wipe the given partitions, wait until the boot ID differs from `boot`, and return the new boot ID.

    Raises NodeFault if the node still has its etcd data after the reboot.
    """
    limits = execution.limits
    with open_talos_node(execution, name) as node:
        try:
            node.reset(labels, deadline=limits.change_deadline)
        except CONNECTION_ERRORS as error:
            execution.warn("recovery.reset_unanswered", node=name, error=error)

    def check() -> str:
        current_boot = _require_new_boot_id(execution, name, previous=boot)
        talos = inspect_talos_node(execution, name)
        if execution.plan.method is RecoveryMethod.REPLACE or (
            execution.plan.replaces_viable_cluster and talos.has_data
        ):
            return current_boot  # The node may already have joined the running cluster.
        if talos.etcd.state not in RECOVERABLE_STATES:
            raise ConditionNotMet(f"{name}: {describe_etcd_service(talos)}")
        if talos.has_data is not False:
            raise NodeFault(
                "the node rebooted, but the reset did not wipe its etcd data",
                subject=name,
                next_step=hint(
                    "Check the node's kernel log:",
                    ShellCommand(f"talosctl -n {name} dmesg | tail -50"),
                    "Then resume the recovery to retry the wipe.",
                ),
                context={"labels": ", ".join(labels)},
            )
        return current_boot

    return execution.retry(check, seconds=limits.reboot_deadline)


def _require_new_boot_id(execution: RecoveryExecution, name: str, *, previous: object) -> str:
    current_boot = read_boot_id(execution, name)
    if not current_boot or current_boot == previous:
        raise ConditionNotMet(f"{name}: the node has not rebooted")
    return current_boot


def await_ready(step: TalosAwaitReady, execution: RecoveryExecution) -> StepFacts:
    wipes = {planned.node: planned for planned in execution.plan.steps if isinstance(planned, TalosWipe)}
    repeated_wipes: Counter[str] = Counter()

    def wipe_again(name: str) -> None:
        if repeated_wipes[name] == _MAX_REPEATED_WIPES:
            raise NodeFault(
                "the node has etcd data again after each wipe",
                subject=name,
                next_step="Shut down any other control-plane node, and stop any automation that bootstraps the "
                "cluster. Then resume the recovery.",
            )
        copy_again(name, execution)
        repeated_wipes[name] += 1
        reset_and_wait(name, wipes[name].labels, execution, boot=read_boot_id(execution, name))

    def check() -> StepFacts:
        reports = {name: inspect_talos_node(execution, name) for name in step.nodes}
        if execution.plan.replaces_viable_cluster:
            run_all(wipe_again, [name for name in wipes if reports[name].has_data])
        for name, talos in reports.items():
            if talos.etcd.state not in RECOVERABLE_STATES:
                raise ConditionNotMet(f"{name}: {describe_etcd_service(talos)}")
            if talos.has_data is not False:
                raise ConditionNotMet(f"{name}: {DATA_DIRECTORY} is not empty: {describe_etcd_service(talos)}")
            if talos.stage and talos.stage not in SETTLED_STAGES:
                raise ConditionNotMet(f"{name}: the node is in stage {talos.stage}")
            if is_time_synced(talos.time_status.value) is False:
                raise ConditionNotMet(f"{name}: the node's clock is not synchronized")
        return {"nodes": len(step.nodes)}

    return execution.retry(check, seconds=step.deadline_seconds)


def reboot(step: TalosReboot, execution: RecoveryExecution) -> StepFacts:
    """Reboot the node unless it has rebooted since the preflight step or etcd serves, and wait for it to come back."""
    if is_serving(execution, step.node, _inspect_when_reachable(execution, step.node)):
        return {"boot_id": read_boot_id(execution, step.node)}
    return {"boot_id": reboot_and_wait(step.node, execution, boot=_preflight_boot_id(execution, step.node))}


def reboot_and_wait(name: str, execution: RecoveryExecution, *, boot: object) -> str:
    """Reboot the node if its boot ID is still `boot`, and return the new boot ID."""
    limits = execution.limits
    if read_boot_id(execution, name) == boot:
        with open_talos_node(execution, name) as node:
            node.reboot(deadline=limits.change_deadline)
    return execution.retry(lambda: _require_new_boot_id(execution, name, previous=boot), seconds=limits.reboot_deadline)


class _BootstrapState(Enum):
    HEALTHY = auto()
    RESTORING = auto()
    FAILED = auto()
    EMPTY = auto()


def bootstrap(step: TalosBootstrap, execution: RecoveryExecution) -> StepFacts:
    """Bootstrap etcd from the prepared snapshot, and wait until the new member serves requests.

    The step can resume from any `_BootstrapState`. A failed restore can leave data on the node, because Talos copies
    the database before it checks the hash. That data is wiped first, because Talos rejects a bootstrap if the data
    directory is not empty.

    The Bootstrap API is called immediately after the snapshot is uploaded, because Talos uses whichever file was
    uploaded last. The restore runs asynchronously, and a reboot cancels it. If the node reboots, it is therefore
    bootstrapped again.

    If the restore fails, NodeFault is raised with the reason that Talos reports.
    """
    uploads = 0
    wipes = 0
    for _ in range(_MAX_BOOTSTRAP_ATTEMPTS):
        state = execution.retry(
            lambda: _bootstrap_state(inspect_talos_node(execution, step.node), execution), seconds=step.deadline_seconds
        )
        if state is _BootstrapState.HEALTHY:
            return _verify_member(step, execution) | {"uploads": uploads, "wiped_again": wipes}
        boot = read_boot_id(execution, step.node)
        if state is _BootstrapState.FAILED:
            wipes += 1
            _raise_if_container(step.node, execution)
            reset_and_wait(step.node, step.labels, execution, boot=boot)
            continue
        if state is _BootstrapState.EMPTY:
            _check_other_nodes_empty(step, execution)
            uploads += _upload(step, execution)
            if not _request_bootstrap(step, execution):
                continue
        execution.retry(partial(_check_restored, step, execution, boot=boot), seconds=step.deadline_seconds)
    raise NodeFault(
        f"etcd is still not running after {_MAX_BOOTSTRAP_ATTEMPTS} bootstrap attempts, possibly because the node "
        "keeps rebooting",
        subject=step.node,
        next_step=hint(
            "Check the node and its kernel log:",
            ShellCommand("etcd-dr doctor"),
            ShellCommand(f"talosctl -n {step.node} dmesg | tail -50"),
            "Wait until the node is stable, then resume the recovery.",
        ),
    )


def _raise_if_container(name: str, execution: RecoveryExecution) -> None:
    """Raise NodeFault if the node is a container, because Talos cannot wipe a container after a failed restore."""
    if inspect_talos_node(execution, name).release.is_container:
        raise NodeFault(
            "the node has leftover data from a failed restore, and Talos cannot wipe a node that runs in a container",
            subject=name,
            next_step=f"To remove the data, {REPLACE_CONTAINER}. Then resume the recovery.",
        )


def _bootstrap_state(talos: TalosReport, execution: RecoveryExecution) -> _BootstrapState:
    if talos.has_data is None or not talos.etcd.state:
        raise ConditionNotMet(f"{talos.address} is not responding")
    if talos.has_data is False:
        if talos.etcd.state in ("Waiting", "Starting", "Initialized"):
            raise ConditionNotMet(f"{talos.address}: {describe_etcd_service(talos)}")
        return _BootstrapState.EMPTY
    if is_serving(execution, talos.address, talos):
        return _BootstrapState.HEALTHY
    return _BootstrapState.FAILED if has_failed(talos) else _BootstrapState.RESTORING


def _check_other_nodes_empty(step: TalosBootstrap, execution: RecoveryExecution) -> None:
    """Raise NodeFault if any node other than the bootstrap node still has etcd data.

    Talos restores snapshots with an empty cluster token, so the cluster and member IDs depend only on the peer URL. A
    member left over from an earlier attempt could therefore join the new cluster.
    """
    for name in step.others:
        talos = _inspect_when_reachable(execution, name)
        if talos.has_data is not False:
            raise NodeFault(
                "cannot bootstrap the new cluster because this node still has etcd data",
                subject=name,
                next_step=hint(
                    "This node was either bootstrapped separately or not wiped. Inspect the node:",
                    ShellCommand("etcd-dr doctor"),
                    "Then create a new plan.",
                ),
                context={"service": describe_etcd_service(talos)},
            )


def _upload(step: TalosBootstrap, execution: RecoveryExecution) -> int:
    database = built_directory(execution, step.member) / MEMBER_DATABASE_PATH
    size_bytes = execution.workspace.size_bytes(database)
    if size_bytes is None:
        raise RecoveryError(
            "the snapshot to upload has not been prepared on this machine", subject=execution.recovery_id
        )

    attempts = 0
    stall_deadline = execution.limits.stall_deadline

    def upload(node: TalosAdmin) -> None:
        with execution.context.phase(f"uploading to {step.node}", total_bytes=size_bytes):
            node.upload_snapshot(_snapshot_chunks(database, execution), stall_deadline=stall_deadline)

    def send(node: TalosAdmin) -> None:
        nonlocal attempts
        attempts += 1
        _retry_while_not_ready(partial(upload, node), execution)

    run_transfer(execution, step.node, send)
    return attempts


def _snapshot_chunks(database: Path, execution: RecoveryExecution) -> Iterator[bytes]:
    sha256 = hashlib.sha256()
    with database.open("rb") as file:
        while chunk := file.read(_CHUNK_BYTES):
            execution.context.raise_if_cancelled()
            sha256.update(chunk)
            execution.context.progress.advance(len(chunk))
            yield chunk
    yield sha256.digest()


def _request_bootstrap(step: TalosBootstrap, execution: RecoveryExecution) -> bool:
    """Call the Talos Bootstrap API. Return True if it succeeded, or False if the node's state must be rechecked."""

    def send() -> None:
        with open_talos_node(execution, step.node) as node:
            node.bootstrap(recover=True, deadline=execution.limits.change_deadline)

    try:
        _retry_while_not_ready(send, execution)
    except EtcdError as error:
        if isinstance(error, CONNECTION_ERRORS):
            execution.warn("recovery.bootstrap_unanswered", node=step.node, error=error)
        elif error.context.get("reason") != "already-exists":
            raise
        execution.ports.pause(execution.limits.poll_interval_seconds)
        return False
    return True


def _retry_while_not_ready(action: Callable[[], None], execution: RecoveryExecution) -> None:
    clock = execution.context.clock
    expires_at = clock.monotonic() + _NOT_READY_TIMEOUT_SECONDS
    while True:
        try:
            return action()
        except EtcdError as error:
            if error.context.get("reason") != "not-ready" or clock.monotonic() >= expires_at:
                raise
        execution.ports.pause(execution.limits.poll_interval_seconds)


def _check_restored(step: TalosBootstrap, execution: RecoveryExecution, *, boot: str) -> None:
    """Raise `ConditionNotMet` unless etcd is healthy or a reboot canceled the restore.

    Raises NodeFault if the restore failed.
    """
    talos = inspect_talos_node(execution, step.node)
    if has_failed(talos):
        raise NodeFault(
            f"Talos failed to restore etcd: {talos.etcd.latest_event_message}",
            subject=step.node,
            next_step="Fix the reported problem, such as a full disk, an incompatible etcd version or a problem "
            "with the etcd image. Then resume the recovery. The recovery will reset this node and retry "
            "the restore. The reset wipes the partition that contains the partially restored data.",
            context={"service_state": talos.etcd.state, "service_text": talos.etcd.latest_event_message},
        )
    rebooted_empty = talos.has_data is False and read_boot_id(execution, step.node) not in ("", boot)
    is_healthy = is_serving(execution, step.node, talos)
    if not is_healthy and not (rebooted_empty and _bootstrap_state(talos, execution) is _BootstrapState.EMPTY):
        raise ConditionNotMet(f"{step.node}: {describe_etcd_service(talos)}")


def _verify_member(step: TalosBootstrap, execution: RecoveryExecution) -> StepFacts:
    with open_talos_node(execution, step.node) as node:
        status = node.etcd_status(deadline=execution.limits.call_deadline)
    member_id = format_etcd_id(status.member_id)
    expected = (
        {member.id for member in execution.plan.expected.members} if execution.plan.expected is not None else set()
    )
    if peer_urls := (execution.facts_of(TalosApplyConfig, node=step.node) or {}).get("peer_urls"):
        # The plan had to guess which of its addresses a new machine would advertise.
        expected = {format_etcd_id(compute_member_id(str(peer_urls).split(), CLUSTER_TOKEN))}
    if expected and member_id not in expected:
        raise VerificationFailed(
            f"the node is running member {member_id}, but the plan expects {', '.join(sorted(expected))}",
            subject=step.node,
            next_step=hint(
                "A different cluster is running on this node. Inspect the node before you wipe anything:",
                ShellCommand("etcd-dr doctor"),
                "Then create a new plan.",
            ),
        )
    return {"member_id": member_id, "raft_term": status.raft_term, "database_bytes": status.db_size_bytes}
