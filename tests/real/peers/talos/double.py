"""The whole control plane: nodes on addresses of their own, authorities, talosconfigs, and a thread that it all runs in.

`with TalosDouble(directory, settings=...) as double:` boots every machine; with `start="formed"`, the default, the
block begins when all control planes are healthy members. At its end everything is switched off.

- A test speaks to it over the network like any client, and bends it through `machine.faults` and the methods here,
  which may be called from any thread.
- `wait_until` waits for a condition of the machines' own state; nothing here asks to sleep.
"""

from __future__ import annotations

import asyncio
import random
import signal
import socket
import ssl
import threading
import time
from collections.abc import Callable, Coroutine, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, Self, TypeVar

from grpclib import GRPCError
from grpclib.const import Status

from etcd_dr.adapters.etcd.proto import rpc_pb2
from etcd_dr.adapters.local_cluster.certificates import TlsFiles
from etcd_dr.adapters.programs import log_tail
from fakes.loopback import client_tls, server_tls
from real.peers.talos.api import MachineApi
from real.peers.talos.caller import Caller
from real.peers.talos.etcd_rpc import EtcdClient
from real.peers.talos.etcd_service import StartMode
from real.peers.talos.faults import Faults
from real.peers.talos.kubernetes_api import KubernetesApi
from real.peers.talos.machine import Machine
from real.peers.talos.node import API_PORT, CLIENT_PORT, PEER_PORT, Node
from real.peers.talos.other_ports import API_SERVER_PORT, TRUSTD_PORT, OtherPorts
from real.peers.talos.pki import Authority
from real.peers.talos.roles import ADMIN
from real.peers.talos.server import ApiServer
from real.peers.talos.settings import TalosSettings
from real.peers.talos.talosconfig import admin_kubeconfig, machine_config, write_talosconfig

T = TypeVar("T")
_CALL_SECONDS = 120.0
_LOOK_EVERY_SECONDS = 0.25
_ELECTION_SECONDS = 30.0
ELECTION = ("no leader", "leader changed", "request timed out", "raft proposal dropped")
"""What etcd refuses with only because it has no leader at that moment, or another one afterwards."""


class TalosDouble:
    """A control plane under `directory`, which the caller owns and removes."""

    def __init__(self, directory: Path, *, settings: TalosSettings) -> None:
        self.directory = directory
        self.settings = settings
        self.authority = Authority.of_ten_years("talos")
        self.etcd_authority = Authority.of_ten_years("etcd")
        self.kubernetes_authority = Authority.of_ten_years("kubernetes")
        self.machines: list[Machine] = []
        self._apis: dict[str, MachineApi] = {}
        self._kubernetes = KubernetesApi(lambda: [machine.node for machine in self.machines])
        self._news = threading.Condition()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="talos-double", daemon=True)
        self.etcd_tls = self._etcd_files("root")
        self._build()

    def __enter__(self) -> Self:
        self._thread.start()
        try:
            self.run(self._boot_all())
            if self.settings.start == "formed":
                self.wait_until_healthy()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        """Switch everything off and end the thread."""
        try:
            self.run(self._switch_all_off())
        finally:
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join(10)
            self._loop.close()

    @property
    def control_planes(self) -> list[Machine]:
        return [machine for machine in self.machines if machine.node.is_control_plane]

    @property
    def addresses(self) -> list[str]:
        return [machine.address for machine in self.machines]

    @property
    def endpoints(self) -> list[str]:
        return [machine.address for machine in self.control_planes]

    @property
    def etcd_endpoints(self) -> list[str]:
        """The client URLs of etcd; `etcd_tls` is root's certificate for them."""
        return [machine.node.client_url for machine in self.control_planes]

    def talosconfig(
        self,
        name: str = "admin",
        *,
        roles: Sequence[str] = (ADMIN,),
        endpoints: Sequence[str] | None = None,
        nodes: Sequence[str] = (),
        valid_until: datetime | None = None,
        authority: Authority | None = None,
    ) -> Path:
        """Write a talosconfig with a new certificate of these roles, and return its path.

        An end in the past makes an expired one; another `authority` one of another cluster, whose CA it then names.
        """
        valid_until = valid_until or datetime.now(UTC) + timedelta(days=365)  # as talosctl makes them
        pair = (authority or self.authority).issue("", organizations=roles, valid_until=valid_until)
        return write_talosconfig(
            self.directory / f"talosconfig-{name}",
            context="talos-double",
            ca=(authority or self.authority).certificate,
            pair=pair,
            endpoints=self.endpoints if endpoints is None else endpoints,
            nodes=nodes,
        )

    def caller(self, machine: Machine) -> Caller:
        """Return an administrator's bare client of a machine."""
        files = self.authority.issue("", organizations=(ADMIN,)).write(
            self.directory, "caller", ca=self.authority.certificate
        )
        return Caller(machine.address, context=client_tls(files, "h2"))

    def switch_off(self, machine: Machine) -> None:
        """Cut a machine's power."""
        self.run(machine.switch_off())

    def reboot(self, machine: Machine) -> None:
        """Reboot a machine and return when it answers again."""
        self.run(machine.restart())

    def lose_data(self, machine: Machine) -> None:
        """Reboot a machine with an empty EPHEMERAL, as after its disk was replaced."""

        async def wipe() -> None:
            await machine.switch_off()
            machine.wipe(("EPHEMERAL", "ETCD"))
            await machine.boot()

        self.run(wipe())

    def lead_to_kubernetes(self, url: str, administrator: TlsFiles) -> None:
        """Put a real kube-apiserver behind port 6443 of every node; all kubelets register there."""
        self.run(self._kubernetes.lead_to(url, administrator))

    def let_time_pass(self, length: timedelta) -> None:
        """Make all that happened so far, in a real kube-apiserver too, so much longer ago."""

        async def grow_older() -> None:
            self._kubernetes.older += length
            for machine in self.machines:
                machine.grow_older(length)

        self.run(grow_older())

    def kill_etcd(self, machine: Machine, *, number: signal.Signals = signal.SIGKILL) -> None:
        """Send etcd's process a signal; Talos starts it again when it ends."""
        process = machine.etcd.process
        if process is not None:
            self._loop.call_soon_threadsafe(process.signal, number)

    def put(self, key: bytes, value: bytes, *, machine: Machine | None = None) -> int:
        """Write a key through a machine's etcd, the first one's by default, and return its revision."""
        return self._ask_etcd(machine, lambda client: client.put(key, value))

    def get(self, key: bytes, *, machine: Machine | None = None) -> bytes | None:
        """Read a key with quorum."""
        return self._ask_etcd(machine, lambda client: client.get(key))

    def members(self, *, machine: Machine | None = None) -> list[rpc_pb2.Member]:
        """Return etcd's own member list."""
        return self._ask_etcd(machine, EtcdClient.members)

    def wait_until_healthy(self, *, deadline_seconds: float = 120.0) -> None:
        """Wait until etcd is healthy on every control plane that is on, and its API server listens."""
        self.wait_until(
            lambda: all(machine.serves for machine in self.control_planes if machine.is_on),
            deadline_seconds=deadline_seconds,
        )

    def wait_for_state(self, machine: Machine, state: str, *, deadline_seconds: float = 60.0) -> None:
        """Wait until a machine's etcd service is in that state."""
        self.wait_until(lambda: machine.etcd_history.state == state, deadline_seconds=deadline_seconds)

    def wait_for_event(self, machine: Machine, text: str, *, deadline_seconds: float = 60.0) -> str:
        """Wait until an event of a machine's etcd service contains a text, and return it whole."""

        def found() -> str:
            return next((message for message in reversed(machine.etcd_history.messages) if text in message), "")

        return self.wait_until(found, deadline_seconds=deadline_seconds)

    def wait_until(self, is_so: Callable[[], T], *, deadline_seconds: float = 60.0) -> T:
        """Wait for a condition of the machines' state and return what it gave, which may be gone again by then.

        Raises TimeoutError with what their services say.
        """
        deadline = time.monotonic() + deadline_seconds
        with self._news:
            while not (given := is_so()):
                if time.monotonic() >= deadline:
                    raise TimeoutError(f"not within {deadline_seconds:g} s:\n{self.describe()}")
                # What a condition looks at may also change without an event, such as a file.
                self._news.wait(_LOOK_EVERY_SECONDS)
            return given

    def describe(self) -> str:
        """Return the last events of every machine's etcd and the ends of the logs, for an error."""
        parts = []
        for machine in self.machines:
            events = "\n".join(
                f"    {event.state}: {event.message}" for event in list(machine.etcd_history.events)[-8:]
            )
            parts.append(f"{machine.hostname} {machine.address} {machine.stage}\n{events}")
            parts.append(log_tail(machine.node.etcd_log, lines=3))
            parts.append(log_tail(machine.node.machined_log, lines=3))
        return "\n".join(parts)

    def _ask_etcd(self, machine: Machine | None, question: Callable[[EtcdClient], Coroutine[Any, Any, T]]) -> T:
        """Ask a machine's etcd, the first one's by default, and again while an election goes on, as clientv3 does."""

        async def ask() -> T:
            give_up_at = self._loop.time() + _ELECTION_SECONDS
            async with (machine or self.control_planes[0]).node.etcd_client() as client:
                while True:
                    try:
                        return await question(client)
                    except GRPCError as error:
                        may_pass = error.status is Status.UNAVAILABLE or any(each in str(error) for each in ELECTION)
                        if not may_pass or self._loop.time() > give_up_at:
                            raise
                    await asyncio.sleep(_LOOK_EVERY_SECONDS)

        return self.run(ask())

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine in the double's loop and return what it returns."""
        if not self._thread.is_alive():
            work.close()
            raise RuntimeError("the double does not run")
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(_CALL_SECONDS)

    async def _boot_all(self) -> None:
        formed = StartMode(formed_with=",".join(machine.node.initial_cluster for machine in self.control_planes))
        mode = formed if self.settings.start == "formed" else None
        await asyncio.gather(*(machine.boot(mode) for machine in self.machines))

    async def _switch_all_off(self) -> None:
        await asyncio.gather(*(machine.switch_off() for machine in self.machines))
        rest = asyncio.all_tasks() - {asyncio.current_task()}
        for task in rest:
            task.cancel()
        await asyncio.gather(*rest, return_exceptions=True)

    def _build(self) -> None:
        addresses = _free_network(self.settings.nodes)
        for index, address in enumerate(addresses):
            node = self._node(index, address)
            machine = Machine(node, kubernetes=self._kubernetes, on_change=self._tell)
            api = MachineApi(machine, find=self._apis.get)
            pair = self.authority.issue(
                node.hostname,
                organizations=("os:impersonator",),
                addresses=(address, "127.0.0.1"),
                names=(node.hostname, "talos", "talos.default"),
            )
            files = pair.write(node.directory / "pki", "apid", ca=self.authority.certificate)
            machine.server = ApiServer(api, files=files)
            machine.other_ports = OtherPorts(
                address,
                contexts={
                    TRUSTD_PORT: self._listening(self.authority, node, "trustd"),
                    API_SERVER_PORT: self._listening(self.kubernetes_authority, node, "kube-apiserver"),
                },
                serves={API_SERVER_PORT: self._kubernetes.serve},
            )
            self._apis[address] = api
            self.machines.append(machine)

    def _listening(self, authority: Authority, node: Node, name: str) -> ssl.SSLContext:
        """Return how a port speaks TLS: with a certificate of this authority, to anybody; who shows one of it is known."""
        pair = authority.issue(name, addresses=(node.address, "127.0.0.1"), names=(name,))
        files = pair.write(node.directory / "pki", name, ca=authority.certificate)
        return server_tls(files, verify_mode=ssl.CERT_OPTIONAL)

    def _node(self, index: int, address: str) -> Node:
        hostname, machine_type = f"talos-{index + 1}", self.settings.machine_types.get(index, "controlplane")
        return Node(
            settings=self.settings,
            index=index,
            hostname=hostname,
            address=address,
            machine_type=machine_type,
            directory=self.directory / hostname,
            etcd_tls=self._etcd_files(hostname, addresses=(address, "127.0.0.1")),
            etcd_context=client_tls(self.etcd_tls, "h2"),
            faults=Faults(),
            cluster=lambda: [machine.node for machine in self.machines],
            kubeconfig=lambda: admin_kubeconfig(self.kubernetes_authority, endpoint=self.machines[0].address),
            machine_config=machine_config(self.authority, hostname=hostname, machine_type=machine_type),
        )

    def _etcd_files(self, name: str, *, addresses: Sequence[str] = ()) -> TlsFiles:
        names = ("localhost", name) if addresses else ()
        pair = self.etcd_authority.issue(name, addresses=addresses, names=names)
        return pair.write(self.directory / "etcd-pki", name, ca=self.etcd_authority.certificate)

    def _tell(self) -> None:
        with self._news:
            self._news.notify_all()


def _free_network(count: int) -> list[str]:
    """Return `count` addresses of one random network, 127.x.y.2 and up, on which all ports of a node are free.

    Only Linux answers at all of 127.0.0.0/8 without being asked to; elsewhere there is no double.
    """
    ports = (API_PORT, CLIENT_PORT, PEER_PORT, TRUSTD_PORT, API_SERVER_PORT)
    for _ in range(20):
        network = f"127.{random.randrange(2, 250)}.{random.randrange(0, 250)}"
        addresses = [f"{network}.{index + 2}" for index in range(count)]
        if all(_is_free(address, port) for address in addresses for port in ports):
            return addresses
    raise OSError(f"nothing of 127.0.0.0/8 has the ports {', '.join(map(str, ports))} free")


def _is_free(address: str, port: int) -> bool:
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((address, port))
        except OSError:
            return False
        return True
