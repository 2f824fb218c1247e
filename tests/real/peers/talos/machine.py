"""One node as a machine: booted, rebooted, wiped, switched off; its services, its files, its API server.

Everything runs in the double's loop.
"""

from __future__ import annotations

import asyncio
import shutil
import uuid
from collections.abc import Callable, Collection
from datetime import datetime, timedelta
from typing import Protocol

from real.peers.talos.calls import write_for_dashboard
from real.peers.talos.etcd_service import EtcdService, StartMode
from real.peers.talos.faults import Faults
from real.peers.talos.kubernetes_api import KubernetesApi
from real.peers.talos.node import API_PORT, ETCD_DIRECTORY, RECOVERY_SNAPSHOT, Node
from real.peers.talos.other_ports import API_SERVER_PORT, TRUSTD_PORT, OtherPorts
from real.peers.talos.service_history import ServiceEvent, ServiceHistory

BOOT_ID = "/proc/sys/kernel/random/boot_id"
_LINES_OF_A_WAIT = 500
STATIC_PODS = ("kube-apiserver", "kube-controller-manager", "kube-scheduler")
_SERVICES = ("apid", "containerd", "cri", "kubelet", "machined", "udevd")


class Server(Protocol):
    """The machine's API server, as far as the machine is concerned."""

    async def open(self) -> None: ...

    async def drop(self) -> None: ...


class Machine:
    """A node; `stage` is what MachineStatus says, and `is_on` whether anything answers."""

    def __init__(self, node: Node, *, kubernetes: KubernetesApi, on_change: Callable[[], None]) -> None:
        self.node = node
        self._kubernetes = kubernetes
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
        self._kubelet_waits_since: datetime | None = None
        self._sequence: asyncio.Task[None] | None = None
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
    def serves(self) -> bool:
        """Whether etcd is healthy, and the API server has begun to listen, as it does once etcd was."""
        listens = API_SERVER_PORT in self.faults.silent_ports or self.other_ports.is_open(API_SERVER_PORT)
        return self.etcd.is_healthy and listens

    @property
    def etcd_history(self) -> ServiceHistory:
        return self.etcd.history

    def all_services(self) -> list[ServiceHistory]:
        """Return every service by name, as ServiceList does."""
        own = [self.etcd.history] if self.node.is_control_plane else []
        return sorted([*self.services.values(), *own], key=lambda service: service.service_id)

    async def boot(self, mode: StartMode | None = None) -> None:
        """Switch the machine on; its services come up by themselves."""
        self.stage = "booting"
        self.boot_id = str(uuid.uuid4())
        self.static_pods = ()
        self._lay_root_file_system()
        await asyncio.sleep(self.node.settings.pace.boot)
        names = (*_SERVICES, "trustd") if self.node.is_control_plane else _SERVICES
        self.services = {name: ServiceHistory(name, on_change=self._service_changed) for name in names}
        for name in names:
            self._start(name)
        if self.node.is_control_plane:
            await self._open(TRUSTD_PORT)
            self.etcd.load(mode)  # before anybody can ask: what is told of etcd is of this life
        # A worker's API comes up once a control plane's trustd has given it a certificate.
        if API_PORT not in self.faults.silent_ports:
            await self.server.open()
        self.is_on = True
        if self.node.is_control_plane:
            self._complain_of_kubernetes()
            self._kubelet_waits_since = self.node.now()
            self.etcd.start()
        self.stage = "running"
        self._on_change()

    async def switch_off(self) -> None:
        """End all that runs, at once, as a power cut does."""
        if self._sequence is not None and self._sequence is not asyncio.current_task():
            self._sequence.cancel()
        self.is_on = False
        await self._fall_silent()
        await self.etcd.cut_power()
        self._on_change()

    def begin(self, sequence: str, *, wipes: Collection[str] = ()) -> None:
        """Reboot in the background, and wipe these partitions meanwhile.

        One sequence at a time: a second one is dropped, and only the log says so (v1alpha1_controller.go, Run).
        """

        async def run() -> None:
            await asyncio.sleep(self.node.settings.pace.sequence)
            await self.etcd.stop()  # the API still answers
            self.wipe(wipes)
            await self.restart()

        if self._sequence is not None and not self._sequence.done():
            self.node.log(f"{sequence} failed: locked")
        else:
            self._sequence = asyncio.get_running_loop().create_task(run())

    async def restart(self) -> None:
        """The last phase of a reboot: nothing answers for a while, then the machine boots."""
        self.stage = "rebooting"
        self.is_on = False
        await self._fall_silent()
        await self.etcd.stop()
        await asyncio.sleep(self.node.settings.pace.reboot)
        await self.boot()

    async def _fall_silent(self) -> None:
        if self._opening is not None:
            await asyncio.wait([self._opening])  # what is opened after the closing would stay open
        self.other_ports.close()
        await self.server.drop()

    async def _open(self, port: int) -> None:
        if port not in self.faults.silent_ports:
            await self.other_ports.open(port)

    def wipe(self, labels: Collection[str]) -> None:
        """Empty these partitions. All that is kept on EPHEMERAL is etcd's, unless that has a partition of its own."""
        if "EPHEMERAL" in labels:
            self.node.path(RECOVERY_SNAPSHOT).unlink(missing_ok=True)
            self.faults.var_available_bytes = None
        if ("ETCD" if self.node.settings.etcd_volume else "EPHEMERAL") in labels:
            shutil.rmtree(self.node.path(ETCD_DIRECTORY), ignore_errors=True)

    def _start(self, name: str) -> None:
        service = self.services[name]
        service.enter("Starting", "Starting service")
        service.forget_health()
        service.enter("Running", f"Started task {name} (PID {1000 + len(name)}) for container {name}")
        service.found(is_healthy=True)

    def _lay_root_file_system(self) -> None:
        node = self.node
        for path in ("/proc", "/etc"):
            shutil.rmtree(node.path(path), ignore_errors=True)
        for log in (node.directory / "log").iterdir():  # they are kept in memory (runtime/logging/circular.go)
            log.unlink()
        for path in ("/var/lib", "/etc/kubernetes/manifests", "/proc/sys/kernel/random"):
            node.path(path).mkdir(parents=True, exist_ok=True)
        if node.is_control_plane:
            node.path(ETCD_DIRECTORY).mkdir(mode=0o700, exist_ok=True)
        node.path(BOOT_ID).write_text(f"{self.boot_id}\n")

    def _service_changed(self, service_id: str, event: ServiceEvent) -> None:
        self.node.log(f"service[{service_id}]({event.state}): {event.message}")
        if service_id == "etcd" and self.etcd.is_healthy:
            self.static_pods = STATIC_PODS  # Talos defines them once etcd was healthy
            self._say_that_node_is_missing()
            self._kubelet_waits_since = None
            self._opening = asyncio.get_running_loop().create_task(self._open(API_SERVER_PORT))
        self._on_change()

    async def restart_kubelet(self) -> None:
        """Start the kubelet anew; it registers its node where that is gone."""
        self.services["kubelet"].enter("Finished", "Service finished successfully")
        self._start("kubelet")
        await self._kubernetes.register(self.node)

    def grow_older(self, length: timedelta) -> None:
        """Make all that services did and logs say so much longer ago."""
        for service in self.all_services():
            service.grow_older(length)
        self.node.date_logs_back(length)
        write_for_dashboard(self.node, length)

    async def repeat_complaints(self) -> None:
        """Write what the kubelet and the controllers say every few seconds while something keeps a node from working."""
        faults = self.faults
        self._say_that_node_is_missing()
        if not await self._kubernetes.knows(self.node):
            for _ in range(3):
                told = {"node": self.hostname, "err": f'node "{self.hostname}" not found'}
                self.node.log_of_kubelet(
                    "No need to create a mirror pod, since failed to get node info from the cluster", **told
                )
        if faults.node_is_unready is not None:
            self.node.log_of_kubelet("Container runtime network not ready", networkReady=faults.node_is_unready)
        if "kubernetes.io/kubelet-serving" in faults.waiting_requests:
            refused = 'Get "https://127.0.0.1:10250/pods/?timeout=30s": remote error: tls: internal error'
            said = f"error refreshing pod status: error fetching pod status: {refused}"
            self.node.log_of_controller("k8s.KubeletStaticPodController", "controller failed", error=said)

    def _say_that_node_is_missing(self) -> None:
        """Write what a kubelet says ten times a second until it finds its node: here as often as the doctor reads lines.

        After that it says next to nothing (both seen on nodes of 1.13.9), so these stay the newest lines for hours.
        """
        if self._kubelet_waits_since is None:
            return
        since, now = self._kubelet_waits_since, self.node.now()
        count = max(_LINES_OF_A_WAIT, int((now - since).total_seconds() * 10))
        self.node.log_of_kubelet(
            "Error getting the current node from lister",
            times=[since + (now - since) * (number / count) for number in range(1, count + 1)],
            err=f'node "{self.hostname}" not found',
        )
        self._kubelet_waits_since = now

    def _complain_of_kubernetes(self) -> None:
        """Write what every healthy node's controllers say while its address and its API server are not there yet."""
        self.node.log_of_controller(
            "k8s.NodeIPController",
            "no suitable node IP found, please make sure .machine.kubelet.nodeIP filters and pod/service subnets are set up "
            "correctly",
        )
        refused = f"dial tcp {self.address}:{API_SERVER_PORT}: connect: connection refused"
        unable = 'an error on the server ("Authorization error (user=apiserver-kubelet-client, verb=get)")'
        self.node.log_of_controller("k8s.EndpointController", "kubernetes endpoint watch error", error=refused)
        self.node.log_of_controller(
            "k8s.KubeletStaticPodController",
            "controller failed",
            error=f"error refreshing pod status: error fetching pod status: {unable} has prevented the request from succeeding",
        )
        self.node.log_of_kubelet(
            "Container runtime network not ready",
            networkReady="NetworkReady=false reason:NetworkPluginNotReady message:Network plugin returns error: cni plugin not "
            "initialized",
        )
