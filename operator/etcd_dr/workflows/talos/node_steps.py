"""Recovery steps that inspect and reboot Talos nodes.

- Inspection is read-only and needs the os:reader role. It fails only if the node's services cannot be listed. If any
  other query fails, the reason is recorded in the node's report.
- The preflight step records the original boot IDs, so that a resumed recovery can recognize an interrupted reboot.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from functools import cached_property, partial
from typing import Any

from etcd_dr.concurrency import run_all
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.nodes.etcd import raise_if_forces_new_cluster
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.domain.talos.disk_space import find_disk_shortages
from etcd_dr.domain.talos.methods import (
    IN_CONTAINER,
    SAVE_AND_REPLACE_CONTAINERS,
    join_obstacle,
    restart_containers_hint,
)
from etcd_dr.domain.talos.node_state import (
    BOOT_ID_FILE,
    ETCD_SETTINGS,
    ServiceReport,
    TalosReport,
    is_time_synced,
)
from etcd_dr.domain.talos.reports import report_from_maintenance, report_from_talos
from etcd_dr.domain.talos.steps import (
    TalosLeave,
    TalosPreflight,
    TalosReboot,
    TalosWipe,
)
from etcd_dr.errors import EtcdError, Failure, NodeFault, TlsRefused
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.talos import TalosFleet, TalosNode
from etcd_dr.workflows.recovery.check_results import CheckResults
from etcd_dr.workflows.recovery.steps.execution import ConditionNotMet, RecoveryExecution
from etcd_dr.workflows.recovery.steps.preflight import check_this_machine
from etcd_dr.workflows.talos.access import open_talos_node
from etcd_dr.workflows.talos.config_check import joining_nodes
from etcd_dr.workflows.talos.examine import TALOS_QUERIES
from etcd_dr.workflows.talos.local_data import find_local_data
from etcd_dr.workflows.talos.machine_configs import read_peer_sources

PLATFORM = "talos"
_QUERIES = {**TALOS_QUERIES, "peer_sources": read_peer_sources, "local_data": find_local_data}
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
# In Talos 1.12 and earlier, a bootstrap briefly puts the etcd service in the Failed state with this message.
_BOOTSTRAP_RESTART_MESSAGE = "context canceled"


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
        queries += ["clock", "peer_sources", "local_data"]
        if etcd is not None and etcd.state == "Running":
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


def inspect_when_reachable(execution: RecoveryExecution, name: str) -> TalosReport:
    """Wait for a node that may be rebooting. Talos reboots it if etcd has not started within 70 minutes."""
    return execution.retry(partial(inspect_talos_node, execution, name), seconds=execution.limits.reboot_deadline)


def read_boot_id(execution: RecoveryExecution, name: str) -> str:
    """Return the kernel's boot ID, which changes on every boot (proc(5), random/boot_id). Requires os:admin."""
    with open_talos_node(execution, name) as node:
        body = node.read_file(BOOT_ID_FILE, limit_bytes=128, deadline=execution.limits.call_deadline)
    return body.decode("ascii", "replace").strip()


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
    receivers = [talos for talos in reports if step.target or will_be_wiped(talos.address, execution)]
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
                next_step=f"Upgrade Talos on the node, or set the image in {ETCD_SETTINGS}. Nothing has been changed yet.",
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
    if (step.target or will_be_wiped(name, execution)) and is_time_synced(talos.time_status.value) is False:
        raise NodeFault(
            "the node's clock is not synchronized, so Talos would not start etcd",
            subject=name,
            next_step=hint(
                "Make the node's time server reachable:", ShellCommand(f"talosctl -n {name} get timestatus")
            ),
        )
    if will_be_wiped(name, execution):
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
    is_wiped = will_be_wiped(name, execution)
    is_rebooted = any(isinstance(step, TalosReboot) and step.node == name for step in execution.plan.steps)
    is_rebooted |= talos.has_stopped_joining and name in joining_nodes(execution.plan)
    if talos.release.is_container and (is_wiped or is_rebooted):
        container = talos.launch.member_name if talos.launch is not None else "NAME"
        advice = SAVE_AND_REPLACE_CONTAINERS if is_wiped else restart_containers_hint([container])
        raise NodeFault(IN_CONTAINER, subject=name, next_step=hint("Nothing has been changed yet.", advice))


def will_be_wiped(name: str, execution: RecoveryExecution) -> bool:
    return any(isinstance(step, TalosWipe) and step.node == name for step in execution.plan.steps)


def will_leave(name: str, execution: RecoveryExecution) -> bool:
    return any(isinstance(step, TalosLeave) and step.node == name for step in execution.plan.steps)


def _check_disk_space(name: str, talos: TalosReport, execution: RecoveryExecution) -> None:
    source = execution.plan.source
    size_bytes = (source.plain_size_bytes or 0) if source is not None else 0
    is_wiped = will_be_wiped(name, execution) and not will_leave(name, execution)
    for shortage in find_disk_shortages(talos, source_bytes=size_bytes, is_wiped=is_wiped):
        raise NodeFault(
            f"not enough disk space on {shortage.mounted_on}: the recovery requires {shortage.needed_bytes} bytes, but "
            f"only {shortage.free_bytes} bytes {'will be free after the wipe' if is_wiped else 'are free'}",
            subject=name,
            next_step=f"Free disk space on {shortage.mounted_on}, or give the node a larger disk. Nothing has been "
            "changed yet.",
            context={"free_bytes": shortage.free_bytes, "needed_bytes": shortage.needed_bytes},
        )


def preflight_boot_id(execution: RecoveryExecution, name: str) -> object:
    return (execution.facts_of(TalosPreflight) or {}).get(f"boot_id of {name}")


def require_new_boot_id(execution: RecoveryExecution, name: str, *, previous: object) -> str:
    current_boot = read_boot_id(execution, name)
    if not current_boot or current_boot == previous:
        raise ConditionNotMet(f"{name}: the node has not rebooted")
    return current_boot


def reboot(step: TalosReboot, execution: RecoveryExecution) -> StepFacts:
    """Reboot the node unless it has rebooted since the preflight step or etcd serves, and wait for it to come back."""
    if is_serving(execution, step.node, inspect_when_reachable(execution, step.node)):
        return {"boot_id": read_boot_id(execution, step.node)}
    return {"boot_id": reboot_and_wait(step.node, execution, boot=preflight_boot_id(execution, step.node))}


def reboot_and_wait(name: str, execution: RecoveryExecution, *, boot: object) -> str:
    """Reboot the node if its boot ID is still `boot`, and return the new boot ID."""
    limits = execution.limits
    if read_boot_id(execution, name) == boot:
        with open_talos_node(execution, name) as node:
            node.reboot(deadline=limits.change_deadline)
    return execution.retry(lambda: require_new_boot_id(execution, name, previous=boot), seconds=limits.reboot_deadline)
