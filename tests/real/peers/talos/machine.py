"""The lifecycle of a node: boot, reboot, wipe and power-off. All methods run in the simulator's event loop."""

from __future__ import annotations

import asyncio
import shutil
import uuid
from collections.abc import Awaitable, Callable, Collection
from datetime import datetime, timedelta
from typing import Protocol

from real.peers.talos.calls import log_dashboard_calls
from real.peers.talos.etcd_service import EtcdService, StartMode
from real.peers.talos.events import Events
from real.peers.talos.faults import Faults
from real.peers.talos.kubernetes_api import KubernetesApi
from real.peers.talos.membership import LEARNER_MARKER, MembershipController
from real.peers.talos.node import API_PORT, Node
from real.peers.talos.other_ports import API_SERVER_PORT, TRUSTD_PORT, OtherPorts
from real.peers.talos.service_history import ServiceEvent, ServiceHistory
from real.peers.talos.settings import REAL_TIMINGS
from real.peers.talos.volumes import create_directories, wipe_volumes

BOOT_ID = "/proc/sys/kernel/random/boot_id"
_MIN_NODE_NOT_FOUND_LINES = 500
STATIC_PODS = ("kube-apiserver", "kube-controller-manager", "kube-scheduler")
_EARLY_SERVICES = ("apid", "containerd", "machined", "udevd")


class Server(Protocol):
    """The part of the API server that a machine controls."""

    async def open(self) -> None: ...

    async def drop(self) -> None: ...


class Machine:
    """The runtime state of a node. `stage` is the stage in its MachineStatus resource."""

    def __init__(self, node: Node, *, kubernetes: KubernetesApi, on_change: Callable[[], None]) -> None:
        self.node = node
        self.kubernetes = kubernetes
        self._on_change = on_change
        self.server: Server
        self.other_ports: OtherPorts
        self._opening: asyncio.Task[None] | None = None
        self.stage = "booting"
        self.is_on = False
        self.boot_id = ""
        self.services: dict[str, ServiceHistory] = {}
        self.static_pods: tuple[str, ...] = ()
        self.etcd = EtcdService(node, on_change=self._service_changed)
        self.membership: MembershipController | None = None
        """The membership controller of the current boot. Only control-plane nodes have one, since Talos 1.15."""
        self.events = Events()
        self._stalled_boot: asyncio.Task[None] | None = None
        self._static_pod_timer: asyncio.TimerHandle | None = None
        self._kubelet_waits_since: datetime | None = None
        self._sequence: asyncio.Task[None] | None = None
        self._boot_timer: asyncio.TimerHandle | None = None
        (node.directory / "log").mkdir(parents=True, exist_ok=True)

    @property
    def hostname(self) -> str:
        return self.node.hostname

    @property
    def address(self) -> str:
        return self.node.address

    @property
    def faults(self) -> Faults:
        return self.node.faults

    @property
    def is_serving(self) -> bool:
        """Whether etcd is healthy and kube-apiserver, which starts after etcd, is listening."""
        listens = API_SERVER_PORT in self.faults.closed_ports or self.other_ports.is_open(API_SERVER_PORT)
        return self.etcd.is_healthy and listens

    @property
    def is_waiting(self) -> bool:
        """Whether the node has no etcd data, and waits for a bootstrap or for a cluster to join."""
        if not self.is_on or self.stage not in ("booting", "running") or not self.node.etcd_directory_is_empty:
            return False
        if self.membership is not None:
            return self.membership.status.accepts_bootstrap
        return self.etcd.history.state == "Preparing"

    @property
    def etcd_history(self) -> ServiceHistory:
        return self.etcd.history

    def all_services(self) -> list[ServiceHistory]:
        """Return all services sorted by name, as ServiceList does."""
        etcd = [self.etcd.history] if self.etcd.is_loaded else []
        return sorted([*self.services.values(), *etcd], key=lambda service: service.service_id)

    async def boot(self, mode: StartMode | None = None) -> None:
        """Power on the machine and start its services."""
        self.stage = "booting"
        self.boot_id = str(uuid.uuid4())
        self.static_pods = ()
        self.node.listed_api_servers = ()
        self._create_root_file_system()
        await asyncio.sleep(self.node.settings.timings.boot)
        self.node.has_mounted_volumes = False
        self.services = {}
        for name in _EARLY_SERVICES:
            self._load(name)
        self.etcd.unload()  # Clear the previous boot's events before the API accepts calls.
        if self.node.is_control_plane and self.node.release.has_membership_controller:
            self.membership = MembershipController(self.node, self.etcd, on_change=self._on_change)
        # A real worker keeps this port closed until trustd on a control-plane node has issued its certificate.
        if API_PORT not in self.faults.closed_ports:
            await self.server.open()
        self.is_on = True
        if self.faults.boot_is_stalled:
            self._stalled_boot = asyncio.get_running_loop().create_task(self._finish_boot(mode))
        else:
            await self._finish_boot(mode)
        self._on_change()

    async def _finish_boot(self, mode: StartMode | None) -> None:
        """Mount the volumes, and start the services that need them."""
        node = self.node
        while self.faults.boot_is_stalled:
            await asyncio.sleep(node.settings.timings.condition)
        node.has_mounted_volumes = True
        self._load("cri")
        self._load("kubelet")
        if not node.is_control_plane:
            self.stage = "running"
            return
        self._load("trustd")
        self._log_startup_errors()
        self._kubelet_waits_since = node.now()
        if self.membership is None:
            self.etcd.load(mode)
            self.etcd.start()
        else:
            self.membership.start(mode)
            if node.etcd_directory_is_empty or node.path(LEARNER_MARKER).exists() or self.faults.boot_skips_etcd:
                self.stage = "running"
        timeout = node.settings.timings.boot_timeout
        self._boot_timer = asyncio.get_running_loop().call_later(timeout, self._reboot_if_booting)
        await self._open(TRUSTD_PORT)

    def _reboot_if_booting(self) -> None:
        """The boot sequence waits for all services that are loaded when it reaches StartAllServices."""
        if self.stage == "booting":
            self.start_sequence("reboot")

    async def power_off(self) -> None:
        """Stop everything immediately, as in a power failure."""
        if self._sequence is not None and self._sequence is not asyncio.current_task():
            self._sequence.cancel()
        self.is_on = False
        await self._close_ports()
        await self._stop_etcd(self.etcd.cut_power)
        self._on_change()

    def start_sequence(self, sequence: str, *, wipes: Collection[str] = (), expects_watcher: bool = False) -> str:
        """Wipe the partitions in `wipes` and reboot, in the background. Return the actor ID of the sequence's events.

        If a sequence is already running, the new one is dropped with only a log message (v1alpha1_controller.go, Run).
        """
        actor_id = str(uuid.uuid4())

        async def run() -> None:
            if expects_watcher:  # talosctl subscribes concurrently, and relies on the time that a real node takes.
                await self.events.wait_for_watcher(timeout_seconds=REAL_TIMINGS.sequence)
            self.events.publish_task("stopAllServices", actor_id=actor_id)
            await asyncio.sleep(self.node.settings.timings.sequence)
            await self._stop_etcd(self.etcd.stop)  # The API is still available.
            self.wipe(wipes)
            await self.restart()

        if self._sequence is not None and not self._sequence.done():
            self.node.log(f"{sequence} failed: locked")
        else:
            self._sequence = asyncio.get_running_loop().create_task(run())
        return actor_id

    async def restart(self) -> None:
        """Run the last phase of a reboot, in which the machine is unreachable for a while and then boots."""
        self.stage = "rebooting"
        self.is_on = False
        await self._close_ports()
        await self._stop_etcd(self.etcd.stop)
        await asyncio.sleep(self.node.settings.timings.reboot)
        await self.boot()

    async def _stop_etcd(self, stop: Callable[[], Awaitable[None]]) -> None:
        if self._stalled_boot is not None:
            self._stalled_boot.cancel()
        if self.membership is not None:
            await self.membership.stop()
        await stop()
        self._keep_static_pods()

    async def _close_ports(self) -> None:
        if self._boot_timer is not None:
            self._boot_timer.cancel()
        if self._opening is not None:
            await asyncio.wait([self._opening])  # Otherwise the port could open after it was closed.
        self.events.end_streams()
        self.other_ports.close()
        await self.server.drop()

    async def _open(self, port: int) -> None:
        if port not in self.faults.closed_ports:
            await self.other_ports.open(port)

    def wipe(self, labels: Collection[str]) -> None:
        """Wipe these partitions. The etcd data directory is on EPHEMERAL unless it has a dedicated partition."""
        wipe_volumes(self.node, labels)
        if "EPHEMERAL" in labels:
            self.faults.var_available_bytes = None

    def _load(self, name: str) -> None:
        self.services[name] = ServiceHistory(name, on_change=self._service_changed)
        self._start(name)

    def _start(self, name: str) -> None:
        service = self.services[name]
        service.enter("Starting", "Starting service")
        service.reset_health()
        service.enter("Running", f"Started task {name} (PID {1000 + len(name)}) for container {name}")
        service.record_health(is_healthy=True)

    def _create_root_file_system(self) -> None:
        node = self.node
        for path in ("/proc", "/etc"):
            shutil.rmtree(node.path(path), ignore_errors=True)
        for log in (node.directory / "log").iterdir():  # Talos keeps logs in memory (runtime/logging/circular.go).
            log.unlink()
        for path in ("/etc/kubernetes/manifests", "/proc/sys/kernel/random"):
            node.path(path).mkdir(parents=True, exist_ok=True)
        create_directories(node)
        node.path(BOOT_ID).write_text(f"{self.boot_id}\n")

    def _service_changed(self, service_id: str, event: ServiceEvent) -> None:
        self.node.log(f"service[{service_id}]({event.state}): {event.message}")
        if service_id == "etcd":
            self._etcd_changed(event)
        self._on_change()

    def _etcd_changed(self, event: ServiceEvent) -> None:
        loop = asyncio.get_running_loop()
        if self.membership is not None:
            self.membership.service_changed()
        if self.stage == "booting" and (self.etcd.is_healthy or event.state == "Finished"):
            self.stage = "running"
        if self.etcd.is_healthy:
            self._keep_static_pods()
            self.static_pods = STATIC_PODS  # Talos creates them after etcd first becomes healthy.
            self._log_node_not_found()
            self._kubelet_waits_since = None
            self._opening = loop.create_task(self._open(API_SERVER_PORT))
            return
        stops_pods = event.state != "Running" or self.node.release.static_pods_need_healthy_etcd
        if stops_pods and self.static_pods and self._static_pod_timer is None:
            grace = self.node.settings.timings.static_pod_grace
            self._static_pod_timer = loop.call_later(grace, self._remove_static_pods)

    def _keep_static_pods(self) -> None:
        if self._static_pod_timer is not None:
            self._static_pod_timer.cancel()
            self._static_pod_timer = None

    def _remove_static_pods(self) -> None:
        """Stop kube-apiserver, which needs the local member (controllers/k8s/control_plane_static_pod.go)."""
        self.static_pods = ()
        self.other_ports.close_port(API_SERVER_PORT)

    async def restart_kubelet(self) -> None:
        """Restart the kubelet, which recreates a deleted Node object."""
        self.services["kubelet"].enter("Finished", "Service finished successfully")
        self._start("kubelet")
        await self.kubernetes.register(self.node)

    def backdate(self, duration: timedelta) -> None:
        """Move all service events and log lines `duration` into the past."""
        for service in self.all_services():
            service.backdate(duration)
        self.node.backdate_logs(duration)
        log_dashboard_calls(self.node, duration)

    async def log_recurring_errors(self) -> None:
        """Log the errors that the kubelet and the controllers repeat every few seconds while a fault is active."""
        faults = self.faults
        self._log_node_not_found()
        if not await self.kubernetes.is_registered(self.node):
            for _ in range(3):
                fields = {"node": self.hostname, "err": f'node "{self.hostname}" not found'}
                self.node.log_kubelet(
                    "No need to create a mirror pod, since failed to get node info from the cluster", **fields
                )
        if faults.not_ready_message is not None:
            self.node.log_kubelet("Container runtime network not ready", networkReady=faults.not_ready_message)
        if "kubernetes.io/kubelet-serving" in faults.pending_csr_signers:
            connection_error = 'Get "https://127.0.0.1:10250/pods/?timeout=30s": remote error: tls: internal error'
            message = f"error refreshing pod status: error fetching pod status: {connection_error}"
            self.node.log_controller("k8s.KubeletStaticPodController", "controller failed", error=message)

    def _log_node_not_found(self) -> None:
        """Log the error that the kubelet repeats ten times a second until its Node object exists.

        This writes at least as many lines as `doctor` reads. A healthy kubelet logs almost nothing, so these lines stay
        at the end of the log for hours. Both behaviors were observed on Talos 1.13.9.
        """
        if self._kubelet_waits_since is None:
            return
        since = self._kubelet_waits_since
        now = self.node.now()
        count = max(_MIN_NODE_NOT_FOUND_LINES, int((now - since).total_seconds() * 10))
        self.node.log_kubelet(
            "Error getting the current node from lister",
            times=[since + (now - since) * (number / count) for number in range(1, count + 1)],
            err=f'node "{self.hostname}" not found',
        )
        self._kubelet_waits_since = now

    def _log_startup_errors(self) -> None:
        """Log the errors that every healthy node reports at boot, before it has an address and a kube-apiserver."""
        self.node.log_controller(
            "k8s.NodeIPController",
            "no suitable node IP found, please make sure .machine.kubelet.nodeIP filters and pod/service subnets are set up "
            "correctly",
        )
        connection_error = f"dial tcp {self.address}:{API_SERVER_PORT}: connect: connection refused"
        server_error = 'an error on the server ("Authorization error (user=apiserver-kubelet-client, verb=get)")'
        self.node.log_controller("k8s.EndpointController", "kubernetes endpoint watch error", error=connection_error)
        self.node.log_controller(
            "k8s.KubeletStaticPodController",
            "controller failed",
            error=f"error refreshing pod status: error fetching pod status: {server_error} has prevented the request from succeeding",
        )
        self.node.log_kubelet(
            "Container runtime network not ready",
            networkReady="NetworkReady=false reason:NetworkPluginNotReady message:Network plugin returns error: cni plugin not "
            "initialized",
        )
