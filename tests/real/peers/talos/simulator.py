"""The simulated control plane, with its nodes, CAs, talosconfigs and event loop thread.

Entering the context manager boots all machines, and leaving it powers them off. With the default `start="formed"`,
entering also waits until all control-plane nodes are healthy etcd members.

Tests connect over the network like any other client. They inject faults through `machine.faults` and the simulator's
methods, which can be called from any thread. Use `wait_until` instead of sleeping.
"""

from __future__ import annotations

import asyncio
import copy
import hashlib
import random
import signal
import socket
import ssl
import threading
import time
from collections.abc import Callable, Coroutine, Sequence
from contextlib import ExitStack
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any, Self, TypeVar

from grpclib import GRPCError
from grpclib.const import Status

from etcd_dr.adapters.etcd.proto import rpc_pb2
from etcd_dr.adapters.local_cluster.certificates import TlsFiles
from etcd_dr.adapters.programs import log_tail
from etcd_dr.adapters.talos.proto import machine_pb2
from fakes.loopback import client_tls, server_tls
from real.peers.talos.api import MachineApi
from real.peers.talos.calls import Call
from real.peers.talos.client import MachineClient
from real.peers.talos.etcd_rpc import EtcdClient
from real.peers.talos.etcd_service import StartMode
from real.peers.talos.generation import (
    CLUSTER_NAME,
    apply_patches,
    generate_config,
    generate_talosconfig,
    with_user_volume,
)
from real.peers.talos.kubernetes_api import KubernetesApi
from real.peers.talos.machine import Machine
from real.peers.talos.machine_config import MachineConfig
from real.peers.talos.maintenance import BlankMachine
from real.peers.talos.node import API_PORT, CLIENT_PORT, DEFAULT_MAC_ADDRESS, PEER_PORT, Node
from real.peers.talos.other_ports import API_SERVER_PORT, TRUSTD_PORT, OtherPorts
from real.peers.talos.pki import Authority
from real.peers.talos.roles import ADMIN
from real.peers.talos.secrets_bundle import SecretsBundle, lease_secrets, with_p384_authorities
from real.peers.talos.server import ApiServer
from real.peers.talos.settings import MachineType, Patch, TalosRelease, TalosSettings
from real.peers.talos.talosconfig import admin_kubeconfig, write_talosconfig
from real.peers.talos.validation import validate_config
from real.peers.talos.volumes import USER_VOLUMES, UserVolumeKind

T = TypeVar("T")
_EXTRA_ADDRESSES = 8
_CALL_SECONDS = 120.0
_POLL_INTERVAL_SECONDS = 0.25
_ELECTION_SECONDS = 30.0
ELECTION_ERRORS = ("no leader", "leader changed", "request timed out", "raft proposal dropped")
"""The transient errors that etcd returns during a leader election."""


class TalosSimulator:
    """A simulated control plane. The caller owns and removes `directory`.

    `secrets`, `authority` (the Talos CA) and `etcd_tls` belong to the initial cluster. A machine that is configured from
    another bundle is also listed in `machines`, but belongs to another cluster.
    """

    def __init__(self, directory: Path, *, settings: TalosSettings) -> None:
        self.directory = directory
        self.settings = settings
        self._leases = ExitStack()
        self._bundles: list[SecretsBundle] = []
        self.secrets = self.new_secrets()
        self.authority = self.secrets.authority
        self.machines: list[Machine] = []
        self._blank_machines: list[BlankMachine] = []
        addresses = _free_network(2 * settings.nodes + _EXTRA_ADDRESSES)
        self._kubernetes_endpoint = addresses.pop() if settings.load_balancer else addresses[0]
        self._spare_addresses = addresses[settings.nodes :]
        self._apis: dict[str, MachineApi] = {}
        self._kubernetes = KubernetesApi(partial(self._nodes_of, self.authority))
        self._changed = threading.Condition()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="talos-simulator", daemon=True)
        self.etcd_tls = _write_etcd_files(self.secrets.etcd_authority, directory, "root")
        for index, address in enumerate(addresses[: settings.nodes]):
            self._add_initial_machine(index, address)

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
        """Power off all machines and stop the thread."""
        try:
            self.run(self._switch_all_off())
        finally:
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join(10)
            self._loop.close()
            self._leases.close()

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
        """The etcd client URLs. Connect with `etcd_tls`, the root user's certificate."""
        return [machine.node.client_url for machine in self.control_planes]

    def new_secrets(self) -> SecretsBundle:
        """Return a bundle that no running simulator uses."""
        path = self.directory / f"secrets-{len(self._bundles)}" / "secrets.yaml"
        bundle = self._leases.enter_context(lease_secrets(self.settings.talosctl, path))
        if bundle.is_from_talosctl and self.settings.generates_documents and self.settings.release.has_etcd_documents:
            bundle = with_p384_authorities(bundle)
        self._bundles.append(bundle)
        return bundle

    def new_address(self) -> str:
        """Return an unused loopback address in the nodes' /24 network."""
        return self._spare_addresses.pop(0)

    def generate_config(
        self,
        *patches: Patch,
        machine_type: MachineType = "controlplane",
        hostname: str | None = None,
        secrets: SecretsBundle | None = None,
        release: str | None = None,
    ) -> str:
        """Return a configuration from `talosctl gen config`. The patches in `settings` are not applied."""
        text = generate_config(
            self._settings_for(release),
            (secrets or self.secrets).path,
            endpoint=self._kubernetes_endpoint,
            machine_type=machine_type,
            hostname=hostname,
        )
        return apply_patches(self.settings.talosctl, text, patches)

    def generate_talosconfig(self, *, secrets: SecretsBundle | None = None) -> Path:
        """Write the os:admin talosconfig from `talosctl gen config`. Its endpoints are that bundle's control planes."""
        secrets = secrets or self.secrets
        endpoints = [node.address for node in self._nodes_of(secrets.authority) if node.is_control_plane]
        path = secrets.path.with_name("talosconfig")
        return generate_talosconfig(self.settings.talosctl, secrets.path, path, endpoints=endpoints)

    def set_config(self, machine: Machine, text: str) -> None:
        """Replace a node's configuration without a reboot. Raises InvalidConfig."""
        config = machine.node.validate(text)
        if not machine.node.keeps_identity(config):
            raise ValueError("to change a node's CAs, type, host name or address, replace it with a blank machine")
        machine.node.config = config

    def patch_config(self, machine: Machine, *patches: Patch) -> None:
        """Patch a node's configuration without a reboot. Raises InvalidConfig or TalosctlError."""
        self.set_config(machine, apply_patches(self.settings.talosctl, machine.node.machine_config, patches))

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
        """Write a talosconfig with a new certificate for these roles, and return its path.

        Set `valid_until` to a past time for an expired certificate. Set `authority` to get the certificate and CA of
        another cluster, such as `bundle.authority` or `machine.node.authority`.
        """
        valid_until = valid_until or datetime.now(UTC) + timedelta(days=365)  # The talosctl default.
        pair = (authority or self.authority).issue("", organizations=roles, valid_until=valid_until)
        return write_talosconfig(
            self.directory / f"talosconfig-{name}",
            context=CLUSTER_NAME,
            ca=(authority or self.authority).certificate,
            pair=pair,
            endpoints=self.endpoints if endpoints is None else endpoints,
            nodes=nodes,
        )

    def client(self, machine: Machine, *, roles: Sequence[str] = (ADMIN,)) -> MachineClient:
        """Return a machine API client."""
        authority = machine.node.authority
        files = authority.issue("", organizations=roles).write(self.directory, "caller", ca=authority.certificate)
        return MachineClient(machine.address, context=client_tls(files, "h2"))

    def power_off(self, machine: Machine) -> None:
        self.run(machine.power_off())

    def reboot(self, machine: Machine) -> None:
        """Reboot a machine and wait until its API is available."""
        self.run(machine.restart())

    def lose_data(self, machine: Machine) -> None:
        """Reboot a machine with empty data partitions, as if its disk had been replaced."""

        async def wipe() -> None:
            await machine.power_off()
            machine.wipe(("EPHEMERAL", "ETCD"))
            await machine.boot()

        self.run(wipe())

    def move(self, machine: Machine, address: str | None = None) -> None:
        """Boot a machine with its data at another address, by default an unused one, as if DHCP had assigned it.

        A running machine is powered off first. The configuration, including the Kubernetes endpoint, is not changed.
        """
        node = machine.node
        self.power_off(machine)
        del self._apis[node.address]
        node.address = address or self.new_address()
        _, etcd_authority = self._authorities(node.config)
        addresses = (node.address, "127.0.0.1")
        node.etcd_tls = _write_etcd_files(etcd_authority, node.directory, node.hostname, addresses=addresses)
        self._create_listeners(machine)
        self.run(machine.boot())

    def add_user_volume(self, machine: Machine, name: str, kind: UserVolumeKind = "directory") -> Path:
        """Add a UserVolumeConfig to a node, and return the local path of /var/mnt/NAME.

        Raises ValueError if the node's release does not support this kind of volume.
        """
        node = machine.node
        node.config = MachineConfig(with_user_volume(node.machine_config, name, kind, release=node.release))
        path = node.path(f"{USER_VOLUMES}/{name}")
        path.mkdir(parents=True, exist_ok=True)
        return path

    def destroy(self, *machines: Machine) -> None:
        """Power off these machines and remove them from the simulator, which frees their addresses."""
        for machine in machines:
            self.power_off(machine)
            self.machines.remove(machine)
            del self._apis[machine.address]

    def add_blank_machine(
        self, address: str | None = None, *, mac_address: str = DEFAULT_MAC_ADDRESS, release: str | None = None
    ) -> BlankMachine:
        """Boot a machine into maintenance mode, by default at a new address.

        After it has been configured and installed, it appears in `machines`.
        """
        blank = BlankMachine(
            address or self.new_address(),
            mac_address=mac_address,
            directory=self.directory / f"blank-{len(self._blank_machines)}",
            settings=self._settings_for(release),
            boot_configured=self._boot_configured,
        )
        self._blank_machines.append(blank)
        self.run(blank.boot())
        return blank

    def apply_config(self, blank: BlankMachine, config: str) -> Machine:
        """Configure a blank machine as `talosctl apply-config --insecure` does, and wait until it has booted."""
        request = machine_pb2.ApplyConfigurationRequest(data=config.encode())
        self.run(blank.unary(Call("ApplyConfiguration", frozenset()), request))
        return self.wait_for_installation(blank)

    def wait_for_installation(self, blank: BlankMachine) -> Machine:
        """Wait until a configured machine has booted and, on a control plane, waits for a cluster or has one."""
        self.run(blank.wait_for_installation())
        machine = blank.machine
        if machine is None:
            raise RuntimeError("the installation failed, or the machine has no reachable address")
        if machine.node.is_control_plane:
            self.wait_until(lambda: machine.is_waiting or "Running pre state" in machine.etcd_history.messages)
        return machine

    def forward_to_kubernetes(self, url: str, administrator: TlsFiles) -> None:
        """Forward port 6443 of every node to a real kube-apiserver, and register all nodes there."""
        self.run(self._kubernetes.forward_to(url, administrator))

    def advance_time(self, duration: timedelta) -> None:
        """Simulate elapsed time by backdating all events and logs, and the timestamps from a real kube-apiserver."""

        async def backdate() -> None:
            self._kubernetes.time_offset += duration
            for machine in self.machines:
                machine.backdate(duration)

        self.run(backdate())

    def kill_etcd(self, machine: Machine, *, number: signal.Signals = signal.SIGKILL) -> None:
        """Send a signal to etcd. If the process exits, Talos restarts it."""
        process = machine.etcd.process
        if process is not None:
            self._loop.call_soon_threadsafe(process.signal, number)

    def put(self, key: bytes, value: bytes, *, machine: Machine | None = None) -> int:
        """Write a key and return its revision. Uses the first control-plane node by default."""
        return self._call_etcd(machine, lambda client: client.put(key, value))

    def get(self, key: bytes, *, machine: Machine | None = None) -> bytes | None:
        """Read a key with a linearizable read."""
        return self._call_etcd(machine, lambda client: client.get(key))

    def members(self, *, machine: Machine | None = None) -> list[rpc_pb2.Member]:
        """Return the member list directly from etcd."""
        return self._call_etcd(machine, EtcdClient.members)

    def wait_until_healthy(self, *, deadline_seconds: float = 120.0) -> None:
        """Wait until etcd is healthy and kube-apiserver is listening on every running control-plane node."""
        self.wait_until(
            lambda: all(machine.is_serving for machine in self.control_planes if machine.is_on),
            deadline_seconds=deadline_seconds,
        )

    def wait_until_waiting(self, machine: Machine, *, deadline_seconds: float = 60.0) -> None:
        """Wait until an empty node waits for a bootstrap or for a cluster to join, on any release."""
        self.wait_until(lambda: machine.is_waiting, deadline_seconds=deadline_seconds)

    def wait_for_state(self, machine: Machine, state: str, *, deadline_seconds: float = 60.0) -> None:
        """Wait until a machine's etcd service is in that state. A waiting node counts as `Preparing` on any release."""
        self.wait_until(
            lambda: machine.etcd_history.state == state or (state == "Preparing" and machine.is_waiting),
            deadline_seconds=deadline_seconds,
        )

    def wait_for_event(self, machine: Machine, text: str, *, deadline_seconds: float = 60.0) -> str:
        """Wait for an etcd service event that contains `text`, and return its full message."""

        def matching_event() -> str:
            return next((message for message in reversed(machine.etcd_history.messages) if text in message), "")

        return self.wait_until(matching_event, deadline_seconds=deadline_seconds)

    def wait_until(self, condition: Callable[[], T], *, deadline_seconds: float = 60.0) -> T:
        """Wait until `condition` returns a true value, and return that value. The state may have changed since.

        Raises TimeoutError with the recent service events.
        """
        deadline = time.monotonic() + deadline_seconds
        with self._changed:
            while not (result := condition()):
                if time.monotonic() >= deadline:
                    raise TimeoutError(f"not within {deadline_seconds:g} s:\n{self.describe()}")
                # Also poll, because some state, such as a file, changes without an event.
                self._changed.wait(_POLL_INTERVAL_SECONDS)
            return result

    def describe(self) -> str:
        """Return each machine's recent etcd service events and log lines, for an error message."""
        parts = []
        for machine in self.machines:
            events = "\n".join(
                f"    {event.state}: {event.message}" for event in list(machine.etcd_history.events)[-8:]
            )
            membership = machine.membership.status if machine.membership else ""
            parts.append(f"{machine.hostname} {machine.address} {machine.stage} {membership}\n{events}")
            parts.append(log_tail(machine.node.etcd_log, lines=3))
            parts.append(log_tail(machine.node.machined_log, lines=3))
        return "\n".join(parts)

    def _call_etcd(self, machine: Machine | None, request: Callable[[EtcdClient], Coroutine[Any, Any, T]]) -> T:
        """Send a request to a machine's etcd. Like clientv3, retry during a leader election."""

        async def send() -> T:
            deadline = self._loop.time() + _ELECTION_SECONDS
            async with (machine or self.control_planes[0]).node.etcd_client() as client:
                while True:
                    try:
                        return await request(client)
                    except GRPCError as error:
                        is_transient = error.status is Status.UNAVAILABLE or any(
                            text in str(error) for text in ELECTION_ERRORS
                        )
                        if not is_transient or self._loop.time() > deadline:
                            raise
                    await asyncio.sleep(_POLL_INTERVAL_SECONDS)

        return self.run(send())

    def run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine in the simulator's event loop and return its result."""
        if not self._thread.is_alive():
            coroutine.close()
            raise RuntimeError("the Talos API simulator is not running")
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result(_CALL_SECONDS)

    async def _boot_all(self) -> None:
        formed = StartMode(initial_cluster=",".join(machine.node.initial_cluster for machine in self.control_planes))
        mode = formed if self.settings.start == "formed" else None
        await asyncio.gather(*(machine.boot(mode) for machine in self.machines))

    async def _switch_all_off(self) -> None:
        await asyncio.gather(*(machine.power_off() for machine in (*self._blank_machines, *self.machines)))
        remaining = asyncio.all_tasks() - {asyncio.current_task()}
        for task in remaining:
            task.cancel()
        await asyncio.gather(*remaining, return_exceptions=True)

    def _settings_for(self, release: str | None) -> TalosSettings:
        return replace(self.settings, release=TalosRelease.parse(release)) if release else self.settings

    def _nodes_of(self, authority: Authority) -> list[Node]:
        return [
            machine.node for machine in self.machines if machine.node.authority.certificate == authority.certificate
        ]

    def _add_initial_machine(self, index: int, address: str) -> None:
        settings = self.settings
        hostname = f"talos-{index + 1}"
        patches = (*settings.patches, *settings.node_patches.get(index, ()))
        text = self.generate_config(
            *patches,
            machine_type=settings.machine_types.get(index, "controlplane"),
            hostname=hostname if settings.static_hostnames else None,
        )
        if patches:
            validate_config(text, talosctl=settings.talosctl, release=settings.release, mode=settings.mode)
        node = self._node(
            MachineConfig(text),
            address,
            settings.release,
            default_hostname=hostname,
            directory=self.directory / hostname,
        )
        self._add_machine(node)

    def _add_machine(self, node: Node) -> Machine:
        is_in_initial_cluster = node.authority.certificate == self.authority.certificate
        kubernetes = self._kubernetes if is_in_initial_cluster else KubernetesApi(node.cluster)
        machine = Machine(node, kubernetes=kubernetes, on_change=self._notify)
        self._create_listeners(machine)
        self.machines.append(machine)
        return machine

    def _create_listeners(self, machine: Machine) -> None:
        node = machine.node
        api = MachineApi(machine, find=self._apis.get)
        machine.server = ApiServer(api, node.address, issue=node.issue_api_certificate)
        contexts = {}
        if node.is_control_plane:
            kubernetes_authority = Authority(node.config.kubernetes_ca)
            contexts[TRUSTD_PORT] = self._server_context(node.authority, node, "trustd")
            contexts[API_SERVER_PORT] = self._server_context(kubernetes_authority, node, "kube-apiserver")
        serves = {API_SERVER_PORT: machine.kubernetes.serve}
        machine.other_ports = OtherPorts(node.address, contexts=contexts, serves=serves)
        self._apis[node.address] = api

    async def _boot_configured(
        self, blank: BlankMachine, config: MachineConfig, address: str, release: TalosRelease
    ) -> Machine:
        hostname = f"talos-{hashlib.sha256(blank.directory.name.encode()).hexdigest()[:6]}"
        node = self._node(config, address, release, default_hostname=hostname, directory=blank.directory)
        node.mac_address = blank.mac_address
        machine = self._add_machine(node)
        await machine.boot()
        return machine

    def _server_context(self, authority: Authority, node: Node, name: str) -> ssl.SSLContext:
        """Return a server TLS context with a certificate from `authority`. Client certificates are optional."""
        pair = authority.issue(name, addresses=(node.address, "127.0.0.1"), names=(name,))
        files = pair.write(node.directory / "pki", name, ca=authority.certificate)
        return server_tls(files, verify_mode=ssl.CERT_OPTIONAL)

    def _node(
        self, config: MachineConfig, address: str, release: TalosRelease, *, default_hostname: str, directory: Path
    ) -> Node:
        hostname = config.hostname or default_hostname
        authority, etcd_authority = self._authorities(config)
        return Node(
            settings=replace(self.settings, release=release),
            index=len(self.machines),
            hostname=hostname,
            address=address,
            directory=directory,
            mac_address=DEFAULT_MAC_ADDRESS,
            authority=authority,
            etcd_tls=_write_etcd_files(etcd_authority, directory, hostname, addresses=(address, "127.0.0.1")),
            etcd_context=client_tls(_write_etcd_files(etcd_authority, directory, "root"), "h2"),
            faults=copy.deepcopy(self.settings.faults),
            cluster=partial(self._nodes_of, authority),
            kubeconfig=lambda: admin_kubeconfig(
                Authority(config.kubernetes_ca), endpoint=self._nodes_of(authority)[0].address
            ),
            config=config,
        )

    def _authorities(self, config: MachineConfig) -> tuple[Authority, Authority]:
        """Return the Talos CA and the etcd CA. A worker has no CA keys, so its bundle takes the place of trustd."""
        if config.machine_type != "worker":
            return Authority(config.talos_ca), Authority(config.etcd_ca)
        for bundle in self._bundles:
            if bundle.authority.certificate == config.talos_ca.certificate:
                return bundle.authority, bundle.etcd_authority
        raise ValueError("a worker's configuration must come from one of this simulator's bundles")

    def _list_api_servers(self, node: Node) -> None:
        peers = node.cluster()
        serving = [m.address for m in self.machines if m.is_on and m.etcd.is_healthy and m.node in peers]
        endpoint = node.config.endpoint_host
        is_balanced = self.settings.load_balancer and endpoint == self._kubernetes_endpoint
        if endpoint in serving or (is_balanced and serving):
            node.listed_api_servers = serving

    def _notify(self) -> None:
        for machine in self.machines:
            self._list_api_servers(machine.node)
        with self._changed:
            self._changed.notify_all()


def _write_etcd_files(authority: Authority, directory: Path, name: str, *, addresses: Sequence[str] = ()) -> TlsFiles:
    names = ("localhost", name) if addresses else ()
    pair = authority.issue(name, addresses=addresses, names=names)
    return pair.write(directory / "etcd-pki", name, ca=authority.certificate)


def _free_network(count: int) -> list[str]:
    """Return `count` consecutive addresses from a random 127.x.y.2 on which all node ports are free.

    The simulator requires Linux, because other systems do not route all of 127.0.0.0/8 to loopback by default.
    """
    ports = (API_PORT, CLIENT_PORT, PEER_PORT, TRUSTD_PORT, API_SERVER_PORT)
    for _ in range(20):
        network = f"127.{random.randrange(2, 250)}.{random.randrange(0, 250)}"
        addresses = [f"{network}.{index + 2}" for index in range(count)]
        if all(_is_free(address, port) for address in addresses for port in ports):
            return addresses
    raise OSError(f"cannot find addresses in 127.0.0.0/8 with free ports {', '.join(map(str, ports))}")


def _is_free(address: str, port: int) -> bool:
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((address, port))
        except OSError:
            return False
        return True
