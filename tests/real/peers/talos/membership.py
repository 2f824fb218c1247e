"""The etcd membership controller of Talos 1.15 (controllers/etcd/membership.go, internal/pkg/etcd/requests.go).

    preparing -> joining -> learner -> member -> leaving -> left

- The controller fills the data directory, and only then loads the etcd service.
- It runs one operation at a time. A request waits for the current operation, and the status is stale meanwhile.
- Joins, promotions and removals are retried without a limit.
"""

from __future__ import annotations

import asyncio
import contextlib
import shutil
from collections.abc import Callable
from dataclasses import dataclass

from grpclib.const import Status

from real.peers.talos.calls import CallError
from real.peers.talos.cluster_access import ClusterError, find_member, remove_if_present
from real.peers.talos.etcd_service import EtcdService, StartMode
from real.peers.talos.joining import WAITING_TO_JOIN, Learner, add_learner, promote
from real.peers.talos.node import ETCD_DIRECTORY, Node
from real.peers.talos.restoring import PreStageFailed, recover_from_snapshot

LEARNER_MARKER = f"{ETCD_DIRECTORY}/.talos-learner"
_MEMBER_DIRECTORY = f"{ETCD_DIRECTORY}/member"
_CONTROLLER = "etcd.MembershipController"
_NOT_READY = "etcd is not ready yet"
_NOT_EMPTY = "etcd data directory is not empty"
_HAS_LEFT = "etcd member left the cluster, the machine should be rebooted to join the cluster back"


@dataclass(frozen=True, slots=True)
class MembershipStatus:
    """The EtcdMembershipStatus resource. `member_id` is 0 if it is unknown."""

    phase: str = "preparing"
    member_id: int = 0
    error: str = ""

    @property
    def accepts_bootstrap(self) -> bool:
        return self.phase == "joining" and not self.member_id


class MembershipController:
    """The controller for one boot of one node. All methods run in the simulator's event loop."""

    def __init__(self, node: Node, etcd: EtcdService, *, on_change: Callable[[], None]) -> None:
        self._node = node
        self._etcd = etcd
        self._on_change = on_change
        self.status = MembershipStatus()
        self._task: asyncio.Task[None] | None = None
        self._wake_up = asyncio.Event()
        self._bootstrap_request: StartMode | None = None
        self._recovery_error = ""
        self._is_launched = False
        self._learner: Learner | None = None
        self._learner_deadline = 0.0
        self._starts_before_launch = 0
        self._is_leave_requested = False
        self._is_removed = False
        self._next_reminder = 0.0

    def start(self, mode: StartMode | None = None) -> None:
        """Start the controller. `mode` forms the simulator's initial cluster."""
        self._bootstrap_request = mode
        self._task = asyncio.get_running_loop().create_task(self._run())

    async def stop(self) -> None:
        """Stop the controller, as when the ETCD volume is unmounted. The caller stops the service."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        self._publish("preparing")

    def request_bootstrap(self, mode: StartMode) -> None:
        """Store the request, replacing any earlier one. It is dropped if the node joins first. Raises CallError."""
        if self.status.phase == "preparing":
            raise CallError(Status.FAILED_PRECONDITION, _NOT_READY)
        if self.status.phase in ("leaving", "left"):
            raise CallError(Status.FAILED_PRECONDITION, _HAS_LEFT)
        if not self.status.accepts_bootstrap:
            raise CallError(Status.ALREADY_EXISTS, _NOT_EMPTY)
        self._bootstrap_request = mode
        self._wake_up.set()

    async def leave(self) -> None:
        """Wait until the node has left. Canceling withdraws the request, unless the member was already removed."""
        if self.status.phase == "preparing":
            raise CallError(Status.UNKNOWN, _NOT_READY)
        is_creator = not self._is_leave_requested
        self._is_leave_requested = True
        self._wake_up.set()
        try:
            while self.status.phase != "left":
                await asyncio.sleep(self._node.settings.timings.condition)
        except asyncio.CancelledError:
            if is_creator:
                self._is_leave_requested = False
                self._wake_up.set()
            raise

    def service_changed(self) -> None:
        if self._is_launched:
            self._wake_up.set()

    async def _run(self) -> None:
        node = self._node
        await asyncio.sleep(node.settings.timings.condition)
        while node.faults.clock_is_unsynced:  # The client certificate is only issued after time sync.
            await asyncio.sleep(node.settings.timings.condition)
        while True:
            self._wake_up.clear()
            retry_seconds = await self._reconcile()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(retry_seconds):
                    await self._wake_up.wait()

    async def _reconcile(self) -> float | None:
        """Run one step. Return the seconds until the next one, or None to wait for a request or a service event."""
        if self._is_launched:
            self._bootstrap_request = None
        if self._is_leave_requested or self._is_removed:
            return await self._leave_cluster()
        if not self._is_launched:
            return await self._fill_data_directory()
        if self._learner is not None:
            await self._watch_learner(self._learner)
            return self._node.settings.timings.membership_promote_interval
        self._publish("member", member_id=self._known_member_id())
        return None

    async def _fill_data_directory(self) -> float | None:
        node = self._node
        if marked_id := self._marked_learner_id():
            try:
                await self._resolve_interrupted_learner(marked_id)
            except ClusterError as error:
                message = f"error getting state of the etcd learner {marked_id:016x}: {error}"
                self._publish("joining", member_id=marked_id, error=message)
                return node.settings.timings.join_interval
        request = self._bootstrap_request
        if node.path(_MEMBER_DIRECTORY).exists():
            self._launch_member("existing")
        elif request is not None and request.recover:
            return await self._recover(request)
        elif request is not None or node.machine_type == "init":
            self._launch_member("new", (request and request.initial_cluster) or node.initial_cluster)
        else:
            return await self._join()
        return None

    async def _recover(self, request: StartMode) -> float | None:
        try:
            await self._restore(skip_hash_check=request.skip_hash_check)
        except PreStageFailed as error:
            message = "failed to recover etcd from the snapshot, the bootstrap should be requested once again"
            self._node.log_controller(_CONTROLLER, message, level="ERROR", error=str(error))
            if self._bootstrap_request is request:
                self._bootstrap_request = None
            self._recovery_error = f"failed to recover etcd from the snapshot: {error}"
            self._publish("joining", error=self._recovery_error)
            return self._node.settings.timings.join_interval
        self._node.log_controller(_CONTROLLER, "bootstrapping etcd cluster from the snapshot", level="INFO")
        self._launch_member("existing")
        return None

    async def _restore(self, *, skip_hash_check: bool) -> None:
        if not self._node.etcd_directory_is_empty:
            raise PreStageFailed(_NOT_EMPTY)
        try:
            await recover_from_snapshot(self._node, skip_hash_check=skip_hash_check)
        except PreStageFailed:
            self._delete_data()
            raise

    async def _join(self) -> float | None:
        node = self._node
        timings = node.settings.timings
        if not self.status.accepts_bootstrap:
            self._publish("joining")
        self._log_reminder()
        try:
            learner = await add_learner(node, wait_seconds=timings.membership_wait)
        except ClusterError as error:
            self._publish("joining", error="; ".join(filter(None, (self._recovery_error, str(error)))))
            return timings.join_interval
        node.path(LEARNER_MARKER).write_text(f"{learner.member_id:016x}\n")
        self._learner = learner
        self._learner_deadline = asyncio.get_running_loop().time() + timings.learner_start_timeout
        self._launch("existing", learner.initial_cluster)
        self._publish("learner", member_id=learner.member_id)
        return timings.membership_promote_interval

    async def _watch_learner(self, learner: Learner) -> None:
        """Promote a running learner. Stop a learner that has exited or does not start, so that it joins again."""
        starts = self._etcd.process_starts - self._starts_before_launch
        if starts == 0:
            if asyncio.get_running_loop().time() >= self._learner_deadline:
                await self._abandon_learner(learner, "etcd failed to start as a learner")
        elif starts > 1 or self._etcd.history.state != "Running":
            await self._abandon_learner(learner, "etcd was interrupted while being a learner")
        else:
            await self._promote(learner)

    async def _promote(self, learner: Learner) -> None:
        try:
            await promote(self._node, learner)
        except ClusterError as error:
            self._publish("learner", member_id=learner.member_id, error=str(error))
            return
        self._node.path(LEARNER_MARKER).unlink()
        self._node.log_controller(_CONTROLLER, "successfully promoted etcd member", level="INFO")
        self._learner = None
        self._publish("member", member_id=learner.member_id)

    async def _abandon_learner(self, learner: Learner, reason: str) -> None:
        self._node.log_controller(_CONTROLLER, f"{reason}, re-joining the etcd cluster")
        self._publish("joining", member_id=learner.member_id, error=reason)
        await self._stop_service()

    async def _resolve_interrupted_learner(self, member_id: int) -> None:
        """Remove the learner and its data, unless it was already promoted. Raises ClusterError without quorum."""
        wait_seconds = self._node.settings.timings.membership_wait
        member = await find_member(self._node, member_id, wait_seconds=wait_seconds)
        if member is not None and not member.isLearner:
            self._node.path(LEARNER_MARKER).unlink()
            return
        if member is not None:
            await remove_if_present(self._node, member_id, wait_seconds=wait_seconds)
        self._delete_data()

    async def _leave_cluster(self) -> float | None:
        timings = self._node.settings.timings
        if self.status.phase == "left":
            return None
        member_id = self._known_member_id() or self._marked_learner_id()
        if member_id:
            try:
                await remove_if_present(self._node, member_id, wait_seconds=timings.membership_wait)
            except ClusterError as error:
                self._publish("leaving", member_id=member_id, error=str(error))
                return timings.leave_interval
        elif self._node.path(_MEMBER_DIRECTORY).exists():
            self._publish("leaving", error="local etcd member ID is not known yet")
            return timings.leave_interval
        self._is_removed = True
        self._publish("leaving", member_id=member_id)
        await self._stop_service()
        self._delete_data()
        self._publish("left")
        return None

    def _launch_member(self, state: str, initial_cluster: str = "") -> None:
        self._launch(state, initial_cluster)
        self._publish("member")

    def _launch(self, state: str, initial_cluster: str) -> None:
        self._is_launched = True
        self._bootstrap_request = None
        self._recovery_error = ""
        self._starts_before_launch = self._etcd.process_starts
        cluster_flags = [f"--initial-cluster={initial_cluster}"] if initial_cluster else []
        self._etcd.launch([f"--initial-cluster-state={state}", *cluster_flags])

    async def _stop_service(self) -> None:
        self._is_launched = False
        self._learner = None
        await self._etcd.stop()

    def _known_member_id(self) -> int:
        """Return the ID that etcd reported while it was healthy during this boot, or 0."""
        return self._etcd.member_id or self.status.member_id

    def _marked_learner_id(self) -> int:
        marker = self._node.path(LEARNER_MARKER)
        return int(marker.read_text(), 16) if marker.exists() else 0

    def _delete_data(self) -> None:
        """Delete only what etcd and Talos wrote (internal/pkg/etcd/datadir.go, Wipe)."""
        shutil.rmtree(self._node.path(_MEMBER_DIRECTORY), ignore_errors=True)
        self._node.path(LEARNER_MARKER).unlink(missing_ok=True)

    def _log_reminder(self) -> None:
        now = asyncio.get_running_loop().time()
        if now >= self._next_reminder:
            self._next_reminder = now + self._node.settings.timings.join_log_interval
            self._node.log_controller("etcd.BootstrapLoggerController", WAITING_TO_JOIN, level="INFO")

    def _publish(self, phase: str, *, member_id: int = 0, error: str = "") -> None:
        self.status = MembershipStatus(phase, member_id, error)
        self._on_change()
