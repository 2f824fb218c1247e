"""Checks whether the workloads are available after a recovery that has ended an interruption of Kubernetes.

After a restore, these are the workloads that were available at the restore point. After any other method, they are all
current workloads. The check is not part of the journal. No result, failure or interruption changes the outcome of the
recovery or its recovery time.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from pathlib import Path

from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.recovery.execution.journal import EntryKind, RecoveryState
from etcd_dr.domain.recovery.lost_machines import list_lost_machines
from etcd_dr.domain.recovery.reporting.report import with_availability
from etcd_dr.domain.recovery.steps import FetchSnapshot
from etcd_dr.domain.text import format_count
from etcd_dr.domain.workloads.availability import WorkloadAvailability
from etcd_dr.domain.workloads.expected import RestoredCluster
from etcd_dr.domain.workloads.uptime import MAX_UPTIME_WAIT_SECONDS
from etcd_dr.errors import ApiUnreachable, Cancelled, EtcdDrError, KubernetesError
from etcd_dr.ports.context import Context, Pause
from etcd_dr.ports.kubernetes import ApiAccess, WorkloadApi
from etcd_dr.workflows.recovery.applications.observer import WorkloadObserver
from etcd_dr.workflows.recovery.applications.stored_clusters import stores_cluster
from etcd_dr.workflows.recovery.applications.stranded_pods import StrandedPods
from etcd_dr.workflows.recovery.execution.run import RecoveryOutcome, write_report
from etcd_dr.workflows.recovery.steps.execution import RecoveryPorts
from etcd_dr.workflows.recovery.steps.workload_step import restored_clusters

_INTERVAL_SECONDS = 2.0
_KUBELET_SYNC = timedelta(seconds=60)
"""After an outage, a kubelet can wait this long before it lists its pods again (client-go, reflector.go)."""
_LASTING_FAULTS = ("dropped", "certificate")
_NO_ACCESS = "no kubeconfig of the restored cluster is available. Specify one in KUBECONFIG"


@dataclass(frozen=True, slots=True)
class Waiting:
    """Lets the user skip the wait without canceling the work that follows it."""

    context: Context
    pause: Pause
    on_start: Callable[[], object] = lambda: None


def has_workloads(outcome: RecoveryOutcome) -> bool:
    """Return whether the recovery has finished, and may have workloads to check."""
    if outcome.state is not RecoveryState.FINISHED or outcome.report.verified_at is None:
        return False
    return any(cluster.workloads != () for cluster in _list_clusters(outcome))


def _list_clusters(outcome: RecoveryOutcome) -> tuple[RestoredCluster, ...]:
    if outcome.plan.checks_current_workloads:
        return (RestoredCluster(),)
    return restored_clusters(outcome.plan, outcome.progress)


def await_workloads(
    outcome: RecoveryOutcome, *, kubeconfig: Path | None, waiting: Waiting | None = None
) -> RecoveryOutcome:
    """Wait for the workloads, and add their state to the outcome and to the saved report.

    `kubeconfig` is used if no node provides access to the API, and only if it leads to the restored cluster. By default,
    the wait ends if the recovery's own context is canceled.
    """
    ports = outcome.ports
    if ports is None or not has_workloads(outcome):
        return outcome
    # These tasks are about workers that cannot report until the user has acted.
    needs_user = get_platform(outcome.plan.platform).reporting.urgent_tasks(outcome.report.kubernetes)
    seconds = 0.0 if needs_user else ports.limits.workloads_deadline
    availability = _Check(outcome, ports, kubeconfig, seconds, waiting).run()
    if availability is None:
        return outcome
    report = with_availability(outcome.report, availability)
    try:
        write_report(report, outcome.plan, ports.journal.entries(outcome.plan.recovery_id), ports)
    except EtcdDrError as error:
        warning = f"The saved report may not have the state of the workloads: {error.message}"
        return replace(outcome, report=report, warnings=(*outcome.warnings, warning))
    return replace(outcome, report=report)


def check_workloads(
    outcome: RecoveryOutcome, ports: RecoveryPorts, *, kubeconfig: Path | None
) -> WorkloadAvailability | None:
    """Observe the workloads of a past recovery once. Nothing is changed."""
    return _Check(outcome, ports, kubeconfig, 0.0, None).run()


class _NoAccess(Exception):
    """`wait_seconds` is how long after the start of the check another attempt may still succeed."""

    def __init__(self, reason: str = _NO_ACCESS, *, wait_seconds: float = 0.0) -> None:
        super().__init__(reason)
        self.wait_seconds = wait_seconds


class _NoKubernetes(Exception):
    """A node's own API server has no `kube-system` namespace, so Kubernetes has never run on the data."""


class _Check:
    def __init__(
        self,
        outcome: RecoveryOutcome,
        ports: RecoveryPorts,
        kubeconfig: Path | None,
        seconds: float,
        waiting: Waiting | None,
    ) -> None:
        self._outcome = outcome
        self._ports = ports
        self._kubeconfig = kubeconfig
        self._seconds = seconds
        self._waiting = waiting or Waiting(ports.context, ports.pause)
        self._clock = ports.context.clock
        self._started_at = self._clock.monotonic()
        self._has_waited = False
        self._clusters = _list_clusters(outcome)
        self._result = WorkloadAvailability(checked_at=self._clock.now(), problem="the check was skipped")

    def run(self) -> WorkloadAvailability | None:
        try:
            with ExitStack() as stack:
                self._watch(*self._connect(stack))
        except (Cancelled, KeyboardInterrupt):  # A second Ctrl-C interrupts a request.
            notes = (*self._result.notes, "the wait was skipped")
            return self._result.model_copy(update={"notes": notes})
        except _NoKubernetes:
            return None
        except _NoAccess as error:
            return WorkloadAvailability(checked_at=self._clock.now(), problem=str(error))
        except Exception as error:  # noqa: BLE001 - the summary of the finished recovery must still be printed
            return WorkloadAvailability(checked_at=self._clock.now(), problem=f"the check failed: {error!r}")
        return self._result

    def _wait(self, *, limit_seconds: float, seconds: float = _INTERVAL_SECONDS) -> bool:
        """Pause before the next attempt. Return False if the time is up."""
        if self._clock.monotonic() - self._started_at >= limit_seconds:
            return False
        if not self._has_waited:
            self._has_waited = True
            self._waiting.on_start()
        self._waiting.pause(seconds)
        return True

    # Finding the API server

    def _connect(self, stack: ExitStack) -> tuple[WorkloadApi, RestoredCluster]:
        while True:
            errors = []
            for access in self._list_accesses():
                self._waiting.context.raise_if_cancelled()
                try:
                    return self._identify(access, stack)
                except _NoAccess as error:
                    errors.append(error)
            if not self._wait(limit_seconds=max((error.wait_seconds for error in errors), default=0.0)):
                raise next(iter(errors), _NoAccess())

    def _list_accesses(self) -> Iterator[ApiAccess | Path]:
        for node in self._list_nodes():
            try:
                access = self._ports.access.api_access(node, self._ports)
            except Cancelled:
                raise
            except EtcdDrError:
                continue
            if access is not None:
                yield access
        if self._kubeconfig is not None:
            yield self._kubeconfig

    def _list_nodes(self) -> Sequence[str]:
        """Return the known nodes that the plan has recovered. A later command can know them by other names."""
        try:
            known = self._ports.access.list_nodes(self._ports)
        except Cancelled:
            raise
        except EtcdDrError:
            return ()
        return [node for node in known if node in self._outcome.plan.required_nodes] or known

    def _identify(self, access: ApiAccess | Path, stack: ExitStack) -> tuple[WorkloadApi, RestoredCluster]:
        if self._ports.workloads is None:
            raise _NoAccess
        try:
            api = stack.enter_context(closing(self._ports.workloads(access)))
            system = api.get("namespaces", "", "kube-system")
        except EtcdDrError as error:
            is_starting = isinstance(error, ApiUnreachable) and error.context.get("reason") not in _LASTING_FAULTS
            # The server in a kubeconfig may belong to another cluster, so it does not get the entire time.
            seconds = self._seconds if isinstance(access, ApiAccess) else self._seconds / 2
            reason = f"cannot use the Kubernetes API: {error}"
            raise _NoAccess(reason, wait_seconds=seconds if is_starting else 0.0) from error
        is_own_node = isinstance(access, ApiAccess)
        if system is None:
            raise _NoKubernetes if is_own_node and not any(cluster.uid for cluster in self._clusters) else _NoAccess
        for cluster in self._clusters:
            if system.uid == cluster.uid:
                return api, cluster
        if len(self._clusters) == 1 and not self._clusters[0].uid and (is_own_node or self._is_stored(system.uid)):
            return api, self._clusters[0]
        raise _NoAccess

    def _is_stored(self, system_uid: str) -> bool:
        etcd = self._ports.etcd
        return etcd is not None and stores_cluster(etcd, system_uid, deadline=self._ports.limits.call_deadline)

    # Observing the workloads

    def _watch(self, api: WorkloadApi, cluster: RestoredCluster) -> None:
        observer = self._make_observer(api)
        stranded = StrandedPods(api, cluster.lost_nodes if self._seconds else (), self._waiting.context)
        was_settled = False
        while True:
            observed_at = self._clock.monotonic()
            try:
                with suppress(KubernetesError):
                    stranded.evict()
                statuses = observer.observe(cluster.workloads)
            except KubernetesError as error:
                problem = f"cannot read the workloads: {error.message}"
                self._result = WorkloadAvailability(checked_at=self._clock.now(), problem=problem)
                if not isinstance(error, ApiUnreachable):
                    return
                is_settled = False
            else:
                self._result = WorkloadAvailability(
                    checked_at=self._clock.now(), notes=self._list_notes(cluster), evicted_pods=stranded.evicted_count
                ).with_workloads(statuses)
                is_settled = observer.is_settled
            # A controller needs a moment to pass a pod's status on, so one observation is not enough.
            if is_settled and was_settled:
                return
            was_settled = is_settled
            seconds = max(_INTERVAL_SECONDS, self._clock.monotonic() - observed_at)  # A large cluster is already busy.
            # A pod that has started just in time must not be reported as missing only because it is new.
            extra_seconds = MAX_UPTIME_WAIT_SECONDS if self._seconds and observer.awaits_uptime else 0.0
            if not self._wait(limit_seconds=self._seconds + extra_seconds, seconds=seconds):
                return

    def _make_observer(self, api: WorkloadApi) -> WorkloadObserver:
        plan, report = self._outcome.plan, self._outcome.report
        restored_at = (report.verified_at or self._clock.now()).replace(microsecond=0)
        # An API server whose etcd had quorum could still be read, so the kubelets have kept their lists of pods.
        has_kept_watches = plan.facts.has_quorum and plan.expected is None
        revision = self._recovered_revision()
        # Unlike a new cluster, the existing cluster gets writes from the kubelets before it is verified.
        before_start = plan.highest_revision_seen if plan.expected is None else None
        return WorkloadObserver(
            api,
            self._waiting.context,
            revision=revision,
            restored_at=restored_at,
            synced_at=restored_at if has_kept_watches else self._api_started_at() + _KUBELET_SYNC,
            has_restarted_kubelets=bool(report.kubernetes.get("pod_ran_on")),
            earlier_revisions=[*filter(None, (before_start, revision))] if plan.checks_current_workloads else (),
            lost_nodes=self._list_lost_nodes(),
        )

    def _list_lost_nodes(self) -> set[str]:
        outcome = self._outcome
        names = {machine.name for machine in list_lost_machines(outcome.plan, outcome.progress.lost_nodes)}
        release = outcome.report.pod_release
        return names if release is None else names | {node.name for node in release.nodes}

    def _recovered_revision(self) -> int:
        """Return the revision after which every write shows that its author is running."""
        plan = self._outcome.plan
        if plan.checks_current_workloads:
            return int(self._outcome.report.verification.get("current_revision") or plan.highest_revision_seen or 0)
        facts = self._outcome.progress.facts
        revisions = (facts.get(step.id, {}).get("revision") for step in plan.steps if isinstance(step, FetchSnapshot))
        return max(int(revision or 0) for revision in revisions) + 1  # The edits have the next revision.

    def _api_started_at(self) -> datetime:
        """Return the first time at which an API server is known to have served the recovered data."""
        report = self._outcome.report
        checks = {step.id for step in self._outcome.plan.steps if step.checks_kubernetes}
        times = [entry.at for entry in report.timeline if entry.step in checks and entry.kind == EntryKind.DONE]
        if times and not report.kubernetes.get("not_asked"):
            return min(times)
        return report.ended_at if report.ended_at is not None and not self._seconds else self._clock.now()

    def _list_notes(self, cluster: RestoredCluster) -> tuple[str, ...]:
        notes = []
        if cluster.workloads is None and not self._outcome.plan.checks_current_workloads:
            notes.append("this includes any that were not available at the restore point")
        if others := len(self._clusters) - 1:
            notes.append(f"not checked: {format_count(others, 'other Kubernetes cluster')} in this etcd")
        return tuple(notes)
