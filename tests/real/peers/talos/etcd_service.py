"""The Talos `etcd` service, which joins or restores a cluster and then supervises the process.

    Starting -> Waiting (for …) -> Preparing (pre stage) -> Preparing (runner) -> Running <-> Waiting (after a crash)

- Event messages are copied from Talos.
- Up to Talos 1.14, a failed pre stage is only retried after a bootstrap or a reboot.
- Since 1.15, membership.py joins or restores and then calls `launch`. The pre stage only pulls the image.
- `load` clears the events in ServiceList, as Talos does during a bootstrap.
- The health check is a linearizable read. When it starts to succeed, the member advertises its current address.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import subprocess
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from grpclib import GRPCError

from etcd_dr import linux
from etcd_dr.adapters.programs import log_tail, start_child
from real.peers.local_cluster import ClusterSettings
from real.peers.talos.etcd_rpc import CONNECTION_ERRORS, EtcdClient
from real.peers.talos.joining import Learner, RetryErrors, join_cluster, request_promotion
from real.peers.talos.node import ETCD_DIRECTORY, Node
from real.peers.talos.restoring import PreStageFailed, recover_from_snapshot
from real.peers.talos.service_history import ServiceEvent, ServiceHistory

_CHECKS_PER_CONNECTION = 10  # A TLS handshake for each of the frequent checks would dominate the CPU time.
_CONDITIONS = ("volumes /var/lib, ETCD to be mounted", 'service "cri" to be "up"', "time sync", "network")


@dataclass(frozen=True, slots=True)
class StartMode:
    """How to start with an empty data directory. If `initial_cluster` is set, all its members start together."""

    bootstrap: bool = False
    recover: bool = False
    skip_hash_check: bool = False
    initial_cluster: str | None = None


class EtcdService:
    """The etcd service of one node. All methods run in the simulator's event loop."""

    def __init__(self, node: Node, *, on_change: Callable[[str, ServiceEvent], None]) -> None:
        self._node = node
        self._on_change = on_change
        self._mode = StartMode()
        self._learner: Learner | None = None
        self._launch_arguments: list[str] | None = None
        self._reported_member_id = 0
        self.is_loaded = False
        self.process_starts = 0
        self._is_in_pre_stage = False
        self._cancel_reason = ""
        self._lost_power = False
        self._run_task: asyncio.Task[None] | None = None
        self.process: EtcdProcess | None = None
        self.history = ServiceHistory("etcd", on_change=on_change)

    @property
    def is_healthy(self) -> bool:
        return self.history.is_healthy

    @property
    def member_id(self) -> int:
        """The member's ID while it is healthy, and otherwise 0 (controllers/etcd/member.go)."""
        return self._reported_member_id if self.is_healthy else 0

    def unload(self) -> None:
        """Remove the service from ServiceList and clear its history. The service must be stopped."""
        self.is_loaded = False
        self._launch_arguments = None
        self.history = ServiceHistory("etcd", on_change=self._on_change)

    def load(self, mode: StartMode | None = None) -> None:
        """Reset the service and its history. The service must be stopped."""
        self.unload()
        self._mode = mode or StartMode()
        self.is_loaded = True

    def launch(self, arguments: list[str]) -> None:
        """Start etcd with these `--initial-cluster*` flags, and keep the history (controllers/etcd/service.go)."""
        self.is_loaded = True
        self._launch_arguments = arguments
        self._learner = None
        self.start()

    def start(self) -> None:
        """Start the service in the background."""
        self._lost_power = False
        self.history.enter("Starting", "Starting service")
        self._run_task = asyncio.get_running_loop().create_task(self._run())

    async def stop(self) -> None:
        """Stop the service, if it is running, and wait until it has stopped."""
        if self._run_task is None or self._run_task.done():
            return
        was_in_pre_stage = self._is_in_pre_stage
        state = self.history.state
        self._run_task.cancel()
        await asyncio.gather(self._run_task, return_exceptions=True)
        if self._node.release.stopping_before_start_is_a_failure and state != "Running":
            message = (
                f"Failed to run pre stage: {self._cancel_reason}"
                if was_in_pre_stage
                else "Condition failed: context canceled"
            )
            self.history.enter("Failed", message)
        else:
            self.history.enter("Finished", "Service finished successfully")

    async def cut_power(self) -> None:
        """Kill the process without recording an event."""
        self._lost_power = True
        if self._run_task is not None:
            self._run_task.cancel()
            await asyncio.gather(self._run_task, return_exceptions=True)
        await self._stop_process()  # The process outlives the task if the power fails during a graceful stop.

    async def _run(self) -> None:
        node = self._node
        while (arguments := await self._prepare()) is None:
            if not node.release.has_membership_controller:
                return
            await asyncio.sleep(node.settings.timings.failed_service_retry)
            self.history.enter("Starting", "Starting service")
        self.history.enter("Preparing", "Creating service runner")
        self.history.reset_health()
        async with contextlib.AsyncExitStack() as stack:
            stack.push_async_callback(self._stop_process)
            self._run_in_background(stack, self._monitor_health())
            if self._learner is not None:
                self._run_in_background(stack, request_promotion(node, self._learner))
            while True:
                await self._run_process(arguments)
                await asyncio.sleep(node.settings.timings.restart_after)

    async def _prepare(self) -> list[str] | None:
        """Return the result of the pre stage, or None if it failed."""
        await self._wait_for_conditions()
        self._node.path(ETCD_DIRECTORY).mkdir(mode=0o700, exist_ok=True)
        self.history.enter("Preparing", "Running pre state")
        self._is_in_pre_stage = True
        try:
            return await self._pre_stage()
        except PreStageFailed as error:
            self.history.enter("Failed", f"Failed to run pre stage: {error}")
            return None
        except asyncio.CancelledError as error:
            self._cancel_reason = str(error) or "context canceled"
            raise
        finally:
            self._is_in_pre_stage = False

    def _run_in_background(self, stack: contextlib.AsyncExitStack, coroutine: Coroutine[Any, Any, None]) -> None:
        task = asyncio.get_running_loop().create_task(coroutine)
        stack.callback(task.cancel)

    async def _wait_for_conditions(self) -> None:
        pending = list(_CONDITIONS if self._launch_arguments is not None else (*_CONDITIONS, "etcd spec"))
        last_message = ""
        while pending:
            message = f"Waiting for {', '.join(pending)}"
            if message != last_message:
                self.history.enter("Waiting", message)
                last_message = message
            await asyncio.sleep(self._node.settings.timings.condition)
            met = [name for name in pending if not (name == "time sync" and self._node.faults.clock_is_unsynced)]
            pending = [name for name in pending if name not in met[:1]]

    async def _pre_stage(self) -> list[str]:
        """Prepare the data directory and return etcd's `--initial-cluster*` flags. Raises PreStageFailed."""
        node = self._node
        mode = self._mode
        self._learner = None
        await self._pull_image()
        if self._launch_arguments is not None:
            return self._launch_arguments
        # An init node never restores, because it uses a different code path (services/etcd.go, argsForInit).
        if mode.recover and node.machine_type != "init":
            await recover_from_snapshot(node, skip_hash_check=mode.skip_hash_check)
        if not node.etcd_directory_is_empty:
            return ["--initial-cluster-state=existing"]
        if mode.initial_cluster is not None:
            return ["--initial-cluster-state=new", f"--initial-cluster={mode.initial_cluster}"]
        if mode.bootstrap or node.machine_type == "init":
            return ["--initial-cluster-state=new", f"--initial-cluster={node.initial_cluster}"]
        self._learner = await join_cluster(node)
        return ["--initial-cluster-state=existing", f"--initial-cluster={self._learner.initial_cluster}"]

    async def _pull_image(self) -> None:
        """Retry while the image pull fault is set. Raises PreStageFailed after the timeout."""
        faults = self._node.faults
        image = f"registry.k8s.io/etcd:v{self._node.settings.binaries.version}"
        timings = self._node.settings.timings
        errors = RetryErrors(self._node)
        deadline = asyncio.get_running_loop().time() + timings.pull_timeout
        while faults.image_pull_fails_with is not None:
            errors.add(f'failed to pull image "{image}": {faults.image_pull_fails_with}')
            if asyncio.get_running_loop().time() >= deadline:
                raise PreStageFailed(f'failed to pull image "{image}": {errors.summary("timeout")}')
            await asyncio.sleep(timings.pull_interval)

    async def _run_process(self, arguments: list[str]) -> None:
        """Run etcd until it exits, and record the exit as an event."""
        node = self._node
        await self._start_process(arguments)
        assert self.process is not None
        self.process_starts += 1
        self.history.enter("Running", f"Started task etcd (PID {self.process.pid}) for container etcd")
        code = await self.process.wait()
        if code == 0:
            message = "Runner Containerd(etcd) exited without error, going to restart it"
        else:
            last_line = log_tail(node.etcd_log, lines=1).replace("\\", "\\\\").replace('"', '\\"')
            failed = f'task "etcd" failed: exit code {code} (last log "{last_line}")'
            message = f"Error running Containerd(etcd), going to restart forever: {failed}"
        self.history.enter("Waiting", message)
        self.history.record_health(is_healthy=False, message="service not running")

    async def _start_process(self, arguments: list[str]) -> None:
        """Start etcd. `self.process` is set even if the task is canceled, so that the process can be stopped."""
        starting = asyncio.ensure_future(EtcdProcess.start(self._command_line(arguments), log=self._node.etcd_log))
        try:
            self.process = await asyncio.shield(starting)
        except asyncio.CancelledError:
            self.process = await starting
            raise

    async def _stop_process(self) -> None:
        process = self.process
        if process is None or not process.is_running:
            return
        if self._lost_power:
            process.signal(signal.SIGKILL)
            await process.wait()
            return
        self.history.enter("Stopping", f"Sending SIGTERM to task etcd (PID {process.pid}, container etcd)")
        await process.stop()
        self.history.record_health(is_healthy=False, message="service not running")

    async def _monitor_health(self) -> None:
        timings = self._node.settings.timings
        await asyncio.sleep(timings.health_delay)
        is_advertised = False
        while True:
            async with self._node.etcd_client() as client:
                for _ in range(_CHECKS_PER_CONNECTION):
                    error = await self._check_health(client)
                    self.history.record_health(is_healthy=error is None, message=error or "")
                    is_advertised = error is None and (is_advertised or await self._advertise_peer_url(client))
                    await asyncio.sleep(timings.health_interval)
                    if error is not None:
                        break

    async def _advertise_peer_url(self, client: EtcdClient) -> bool:
        """Update the member's peer URL (controllers/etcd/advertised_peer.go), and return whether it is now current."""
        peer_urls = [self._node.peer_url]
        try:
            async with asyncio.timeout(self._node.settings.timings.health_timeout):
                for member in await client.members():
                    if self._reported_member_id == member.ID and list(member.peerURLs) != peer_urls:
                        await client.update_peer_urls(member.ID, peer_urls)
        except (GRPCError, *CONNECTION_ERRORS):
            return False
        return True

    async def _check_health(self, client: EtcdClient) -> str | None:
        try:
            async with asyncio.timeout(self._node.settings.timings.health_timeout):
                await client.wait_until_listening()
                self._reported_member_id = await client.check_quorum()
        except GRPCError as error:
            return error.message or str(error.status)
        except CONNECTION_ERRORS:
            return "context deadline exceeded"
        return None

    def _command_line(self, arguments: list[str]) -> list[str]:
        node = self._node
        tls = self._node.etcd_tls
        if node.faults.etcd_crashes_with is not None:
            return ["/bin/sh", "-c", 'echo "$0"; exit 1', node.faults.etcd_crashes_with]
        return [
            str(node.settings.binaries.etcd),
            f"--name={node.hostname}",
            f"--data-dir={node.path(ETCD_DIRECTORY)}",
            f"--listen-client-urls={node.client_url}",
            f"--advertise-client-urls={node.client_url}",
            f"--listen-peer-urls={node.peer_url}",
            f"--initial-advertise-peer-urls={node.peer_url}",
            "--client-cert-auth",
            f"--trusted-ca-file={tls.ca}",
            f"--cert-file={tls.certificate}",
            f"--key-file={tls.key}",
            "--peer-client-cert-auth",
            f"--peer-trusted-ca-file={tls.ca}",
            f"--peer-cert-file={tls.certificate}",
            f"--peer-key-file={tls.key}",
            "--logger=zap",
            *_corruption_checks(node.settings.binaries.release),
            *ClusterSettings(flags=node.settings.etcd_flags).command_line(node.settings.binaries),
            *arguments,
        ]


def _corruption_checks(release: tuple[int, ...]) -> list[str]:
    """Return the flags of services/etcd.go, as far as this etcd supports them."""
    if release >= (3, 7):
        return ["--feature-gates=InitialCorruptCheck=true,CompactHashCheck=true"]
    compact_check = ["--experimental-compact-hash-check-enabled=true"] if release >= (3, 5) else []
    return ["--experimental-initial-corrupt-check=true", *compact_check]


class EtcdProcess:
    """An etcd child process. It does not outlive the Python interpreter."""

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        self._process = process
        self._exit_code: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self._pidfd = linux.pidfd_open(process.pid)
        asyncio.get_running_loop().add_reader(self._pidfd, self._reap)

    @classmethod
    async def start(cls, command: Sequence[str | Path], *, log: Path) -> EtcdProcess:
        return cls(await asyncio.to_thread(start_child, command, log=log))

    @property
    def pid(self) -> int:
        return self._process.pid

    @property
    def is_running(self) -> bool:
        return not self._exit_code.done()

    async def wait(self) -> int:
        """Wait for the exit code. As in container runtimes, a signal is reported as 128 plus the signal number."""
        return await asyncio.shield(self._exit_code)

    def signal(self, number: signal.Signals) -> None:
        """Send a signal, unless the process has exited."""
        if self.is_running:
            self._process.send_signal(number)

    async def stop(self, *, deadline_seconds: float = 10.0) -> None:
        """Send SIGTERM and wait for the process to exit. Send SIGKILL after the deadline."""
        self.signal(signal.SIGTERM)
        try:
            await asyncio.wait_for(self.wait(), deadline_seconds)
        except TimeoutError:
            self.signal(signal.SIGKILL)
            await self.wait()

    def _reap(self) -> None:
        asyncio.get_running_loop().remove_reader(self._pidfd)
        os.close(self._pidfd)
        status = self._process.wait()
        self._exit_code.set_result(status if status >= 0 else 128 - status)
