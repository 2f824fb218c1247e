"""Releases the pods of the machines that the user has declared lost, so that they start on the other nodes.

`domain/recovery/lost_machines.py` decides what needs consent. Like the check of the workloads, the release follows the
recovery and cannot change its outcome.

1. Wait until each kubelet has stayed silent, and Kubernetes has tainted its Node as unreachable. Without that taint,
   the scheduler would use the Node again.
2. If a machine is confirmed to be powered off, delete its pods without waiting for the kubelet, and report its volumes
   as unmounted. The controller manager then detaches them at once.
3. Otherwise, evict only the pods that Kubernetes would evict five minutes later.

The Node is kept, and gets no mark. The `out-of-service` taint would have a similar effect, but nothing removes it, so
a machine that later joins with the same name could not run pods.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace

from etcd_dr.domain.nodes.node_objects import MachineName
from etcd_dr.domain.objects.nodes import parse_node
from etcd_dr.domain.objects.stored import StoredObject
from etcd_dr.domain.recovery.execution.journal import CONSENTS_FACT, RecoveryState, names_in
from etcd_dr.domain.recovery.execution.lost_nodes import has_intact_majority
from etcd_dr.domain.recovery.lost_machines import is_node_of, list_lost_machines, power_off_consents
from etcd_dr.domain.recovery.reporting.pod_release import LostNode, PodRelease, release_tasks
from etcd_dr.domain.recovery.reporting.report import compose_report
from etcd_dr.domain.workloads.pods import has_finished
from etcd_dr.errors import ApiUnreachable, Cancelled, EtcdDrError, KubernetesError
from etcd_dr.ports.context import Context
from etcd_dr.ports.kubernetes import ApiAccess, WorkloadApi
from etcd_dr.workflows.recovery.applications.check import Waiting
from etcd_dr.workflows.recovery.applications.stranded_pods import is_safe_to_evict
from etcd_dr.workflows.recovery.execution.run import RecoveryOutcome, write_report
from etcd_dr.workflows.recovery.steps.execution import RecoveryPorts

_INTERVAL_SECONDS = 2.0
_SILENCE_SECONDS = 40.0
"""A kubelet renews its Lease every 10 s. A taint in the recovered data does not show that the kubelet is silent now."""
_PER_NODE_OWNERS = ("DaemonSet", "Node")
_SKIPPED = "the wait was skipped"


def has_lost_pods(outcome: RecoveryOutcome) -> bool:
    """Return whether the run that has just ended leaves a running Kubernetes cluster with lost machines."""
    plan = outcome.plan
    lost = outcome.progress.lost_nodes
    is_back_without_node = bool(lost) and plan.facts.has_quorum and has_intact_majority(plan.facts, without=lost)
    is_running = outcome.state is RecoveryState.FINISHED or is_back_without_node
    return outcome.ports is not None and is_running and bool(list_lost_machines(plan, lost))


def release_lost_pods(outcome: RecoveryOutcome, *, waiting: Waiting | None = None) -> RecoveryOutcome:
    """Release the pods, and add the result to the outcome and to the saved report.

    Call it only at the end of the run that has finished the recovery. Later, a Node can belong to another machine.
    """
    ports = outcome.ports
    if ports is None or not has_lost_pods(outcome):
        return outcome
    plan = outcome.plan
    machines = list_lost_machines(plan, outcome.progress.lost_nodes)
    try:
        entries = ports.journal.entries(plan.recovery_id)
    except EtcdDrError as error:
        return _with_warnings(outcome, f"The pods of the lost machines were not released: {error.message}")
    consents = ports.consents.union(*(names_in(entry.facts, CONSENTS_FACT) for entry in entries))
    powered_off = {machine.name for machine in machines if power_off_consents([machine.name]) <= consents}

    release = _release(outcome, ports, machines, powered_off, waiting or Waiting(ports.context, ports.pause))
    report = compose_report(plan, entries, pod_release=release).replace(safety_copies=outcome.report.safety_copies)
    outcome = replace(outcome, report=report)
    if outcome.state is not RecoveryState.FINISHED:  # The result of an abort has no list of tasks.
        outcome = _with_warnings(outcome, *release_tasks(release, [machine.name for machine in machines]))
    try:
        write_report(report, plan, entries, ports)
    except EtcdDrError as error:
        return _with_warnings(outcome, f"The saved report may not list the released pods: {error.message}")
    return outcome


def _with_warnings(outcome: RecoveryOutcome, *warnings: str) -> RecoveryOutcome:
    return replace(outcome, warnings=(*outcome.warnings, *warnings))


def _release(
    outcome: RecoveryOutcome,
    ports: RecoveryPorts,
    machines: Sequence[MachineName],
    powered_off: Collection[str],
    waiting: Waiting,
) -> PodRelease:
    timer = Timer(waiting, ports.limits.workloads_deadline)
    try:
        access = _find_api_server(outcome, ports, timer)
    except (Cancelled, KeyboardInterrupt):
        return PodRelease(problem=_SKIPPED)
    if access is None or ports.workloads is None:
        return PodRelease(problem="no node provides access to the Kubernetes API")
    with closing(ports.workloads(access)) as api:
        release = LostPods(api, timer).release(machines, powered_off=powered_off)
    if outcome.report.kubernetes.get("operator") == "not ready" and any(node.released_pods for node in release.nodes):
        return release.replace(is_operator_ready=_await_operator(access, ports, timer, release))
    return release


class Timer:
    """Paces the attempts of waits that each last for up to `limit_seconds`. The methods can raise Cancelled."""

    def __init__(self, waiting: Waiting, limit_seconds: float) -> None:
        self.context: Context = waiting.context
        self._pause = waiting.pause
        self._on_start: Callable[[], object] | None = waiting.on_start
        self._limit_seconds = limit_seconds

    def attempts(self) -> Iterator[None]:
        expires_at = self.context.clock.monotonic() + self._limit_seconds
        while True:
            self.context.raise_if_cancelled()
            yield
            if self.context.clock.monotonic() >= expires_at:
                return
            self.pause()

    def pause(self) -> None:
        if self._on_start is not None:
            self._on_start()
            self._on_start = None
        self._pause(_INTERVAL_SECONDS)


def _find_api_server(outcome: RecoveryOutcome, ports: RecoveryPorts, timer: Timer) -> ApiAccess | None:
    """Return an API server of the recovered cluster that responds. No step waits for it on Talos, or in an abort."""
    if ports.workloads is None:
        return None
    plan = outcome.plan
    used = dict.fromkeys(node for step in plan.steps for node in step.affected_nodes)
    nodes = [node for node in used if node not in outcome.progress.lost_nodes]
    for _ in timer.attempts():
        may_start = False
        for node in nodes:
            try:
                if (access := ports.access.api_access(node, ports)) is not None:
                    with closing(ports.workloads(access)) as api:
                        api.get("namespaces", "", "kube-system")
                    return access
            except Cancelled:
                raise
            except ApiUnreachable as error:
                may_start = may_start or error.context.get("reason") not in ("dropped", "certificate")
            except EtcdDrError:
                continue
        if not may_start:
            break
    return None


def _await_operator(access: ApiAccess, ports: RecoveryPorts, timer: Timer, release: PodRelease) -> bool:
    """The recovery has checked the operator before its pods were released."""
    if ports.kubernetes is None:
        return False
    lost = {node.name for node in release.nodes if not node.is_reporting}
    with suppress(Cancelled, KeyboardInterrupt), closing(ports.kubernetes(access)) as server:
        for _ in timer.attempts():
            with suppress(KubernetesError):
                pods = server.operator_pods(since=0, deadline=ports.limits.call_deadline)
                if any(not pod.problem and pod.node not in lost for pod in pods):
                    return True
    return False


@dataclass(slots=True)
class _WatchedNode:
    """`heartbeat` is the version of the Node's Lease at the first observation. The sets contain the UIDs of pods."""

    name: str
    is_powered_off: bool
    heartbeat: str | None = None
    is_reporting: bool = False
    is_down: bool = False
    known: set[str] = field(default_factory=set)
    released: set[str] = field(default_factory=set)
    held: set[str] = field(default_factory=set)
    returned: set[str] = field(default_factory=set)

    def result(self) -> LostNode:
        return LostNode(
            name=self.name,
            is_reporting=self.is_reporting,
            released_pods=len(self.released),
            held_pods=len(self.held),
            returned_pods=len(self.returned),
        )


class LostPods:
    """Releases pods through one API server."""

    def __init__(self, api: WorkloadApi, timer: Timer) -> None:
        self._api = api
        self._timer = timer
        self._clock = timer.context.clock
        self._nodes: list[_WatchedNode] = []
        self._observed_since = 0.0

    def release(self, machines: Sequence[MachineName], *, powered_off: Collection[str]) -> PodRelease:
        """`powered_off` has the names of the machines whose pods can all be released."""
        problem = ""
        try:
            self._retry(lambda: self._find_nodes(machines, powered_off))
            self._retry(self._release_pods)
            self._retry(self._find_returned_pods)
            if undecided := [node.name for node in self._nodes if not (node.is_reporting or node.is_down)]:
                problem = f"{', '.join(undecided)} did not become unreachable in time"
        except (Cancelled, KeyboardInterrupt):
            problem = _SKIPPED
        except KubernetesError as error:
            problem = f"a request to the Kubernetes API failed ({error.context.get('status') or 'no response'})"
        except Exception as error:  # noqa: BLE001 - the summary of the finished recovery must still be printed
            problem = f"the release failed ({type(error).__name__})"
        return PodRelease(nodes=tuple(node.result() for node in self._nodes), problem=problem)

    def _retry(self, action: Callable[[], None]) -> None:
        """An API server can restart shortly after a recovery."""
        failure: ApiUnreachable | None = None
        for _ in self._timer.attempts():
            try:
                return action()
            except ApiUnreachable as error:
                failure = error
                self._observed_since = self._clock.monotonic()  # A kubelet could not report either.
        if failure is not None:
            raise failure
        return None

    def _find_nodes(self, machines: Sequence[MachineName], powered_off: Collection[str]) -> None:
        self._nodes = []
        for node in map(parse_node, self._api.list("nodes")):
            if names := [machine.name for machine in machines if is_node_of(node, machine)]:
                self._nodes.append(_WatchedNode(node.name, all(name in powered_off for name in names)))
        self._observed_since = self._clock.monotonic()

    def _observe(self, node: _WatchedNode) -> StoredObject | None:
        stored = self._api.get("nodes", "", node.name)
        lease = self._api.get("leases", "kube-node-lease", node.name)
        heartbeat = str(lease.body.content["metadata"]["resourceVersion"]) if lease is not None else ""
        if node.heartbeat is None:
            node.heartbeat = heartbeat
        node.is_reporting = node.is_reporting or heartbeat not in ("", node.heartbeat)
        is_silent = not node.is_reporting and self._clock.monotonic() - self._observed_since >= _SILENCE_SECONDS
        node.is_down = is_silent and (stored is None or parse_node(stored).is_unreachable)
        return stored

    def _await_silence(self) -> None:
        for _ in self._timer.attempts():
            for node in self._nodes:
                self._observe(node)
            if all(node.is_reporting or node.is_down for node in self._nodes):
                return

    def _list_movable_pods(self, node: _WatchedNode) -> list[StoredObject]:
        """Return the pods that a controller would start on another Node."""
        return [
            pod
            for pod in self._api.list("pods", fields=f"spec.nodeName={node.name}")
            if pod.controller is not None and pod.controller.kind not in _PER_NODE_OWNERS and not has_finished(pod)
        ]

    def _release_pods(self) -> None:
        self._await_silence()
        for node in self._nodes:
            self._observe(node)
            if not node.is_down:
                continue
            for pod in self._list_movable_pods(node):
                node.known.add(pod.uid)
                if node.is_powered_off:
                    self._delete(pod, node, is_forced=True)
                elif not is_safe_to_evict(pod):
                    node.held.add(pod.uid)
                elif not pod.is_terminating:  # Otherwise, its ReplicaSet has already replaced it.
                    self._delete(pod, node, is_forced=False)
            if node.is_powered_off and (stored := self._observe(node)) is not None and node.is_down:
                self._api.clear_mounted_volumes(stored)

    def _delete(self, pod: StoredObject, node: _WatchedNode, *, is_forced: bool) -> None:
        self._timer.context.raise_if_cancelled()
        try:
            self._api.delete(pod, is_forced=is_forced)
        except KubernetesError as error:
            if isinstance(error, ApiUnreachable) and "status" not in error.context:
                raise
            node.held.add(pod.uid)  # For example, a webhook has rejected the deletion.
        else:
            node.held.discard(pod.uid)
            node.released.add(pod.uid)

    def _find_returned_pods(self) -> None:
        """No taint keeps a pod that tolerates all of them from being scheduled on the lost Node again."""
        nodes = [node for node in self._nodes if node.released]
        if nodes:
            self._timer.pause()
        for node in nodes:
            present = {pod.uid for pod in self._list_movable_pods(node)}
            node.returned = present - node.known
            node.held &= present
