"""A machine in maintenance mode, which waits for its configuration.

The behavior follows the Talos source at v1.13.9 (controllers/secrets/api.go, v1alpha1_server.go) and at v1.12.6
(internal/app/maintenance):

- Each boot creates a new self-signed CA and a new key. Clients need no certificate.
- Resources that are not sensitive can be read.
- Talos validates a configuration, but does not check that its disk or its addresses fit the machine. A missing install
  disk makes the installation fail, and a static address replaces the current one.
- The machine boots the release of the installer image. An installer that cannot decode the configuration fails.
- A configuration without a static host name gets a generated one.
"""

from __future__ import annotations

import asyncio
import base64
import hashlib
import ssl
from collections.abc import AsyncGenerator, Awaitable, Callable
from pathlib import Path
from typing import Any, Self

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from grpclib.const import Status

from etcd_dr.adapters.talos.proto import machine_pb2, state_pb2
from real.peers.talos.calls import NOT_AUTHORIZED, Call, CallError, not_simulated, unknown
from real.peers.talos.machine import Machine
from real.peers.talos.machine_config import LINK_NAME, MachineConfig
from real.peers.talos.pki import Authority
from real.peers.talos.resources import Specs, encode
from real.peers.talos.server import ApiServer
from real.peers.talos.settings import TalosRelease, TalosSettings
from real.peers.talos.validation import InvalidConfig, UndecodableConfig, raise_if_too_new, reject_keys, validate_config


class BlankMachine:
    """The machine and its API. Tests can change the attributes from any thread.

    Attributes:
        address: The address from DHCP.
        machine: The node, after it has been installed and has booted.
        received: Every configuration that was sent to the machine, including those of dry runs.
        volumes: The file systems and partitions on the disks.
        unknown_keys: Keys under `machine` that this machine's Talos release does not know.
        may_install: Clear this to keep the machine in the installation, during which it does not respond.
    """

    def __init__(
        self,
        address: str,
        *,
        mac_address: str,
        directory: Path,
        settings: TalosSettings,
        boot_configured: Callable[[BlankMachine, MachineConfig, str, TalosRelease], Awaitable[Machine]],
    ) -> None:
        self.address = address
        self.mac_address = mac_address
        self.machine: Machine | None = None
        self.directory = directory
        self.fingerprint = ""
        self.received: list[bytes] = []
        self.is_configured = False
        self.disks: Specs = {"vda": {"dev_path": "/dev/vda", "readonly": False, "cdrom": False}}
        self.volumes: Specs = {"vda": {"dev_path": "/dev/vda", "type": "disk", "name": ""}}
        self.unknown_keys: set[str] = set()
        self.may_install = True
        self._settings = settings
        self._boot_configured = boot_configured
        self._server: ApiServer | None = None
        self._installation: asyncio.Task[None] | None = None

    async def boot(self) -> None:
        """Boot or reboot into maintenance mode."""
        await self._close_port()
        authority = Authority.generate()
        pair = authority.issue("maintenance-service.talos.dev", addresses=(self.address, "127.0.0.1"))
        key = x509.load_pem_x509_certificate(pair.certificate).public_key()
        digest = hashlib.sha256(key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)).digest()
        self.fingerprint = base64.b64encode(digest).decode()
        self.is_configured = False
        files = pair.write(self.directory / "pki", "maintenance", ca=authority.certificate)
        self._server = ApiServer(self, self.address, issue=lambda: files, verify_mode=ssl.CERT_NONE)
        await self._server.open()

    async def power_off(self) -> None:
        if self._installation is not None:
            self._installation.cancel()
        await self._close_port()

    async def wait_for_installation(self) -> None:
        """Wait until the installation of the accepted configuration has succeeded or failed."""
        assert self._installation is not None
        await self._installation

    def route(self, call: Call) -> Self:
        return self

    async def unary(self, call: Call, request: Any) -> Any:
        if call.method == "ApplyConfiguration":
            return await self._apply(request)
        if call.method != "Version":
            raise not_simulated(f"{call.path} in maintenance mode")
        if not self._settings.release.reports_version_in_maintenance:
            raise CallError(Status.UNIMPLEMENTED, "API is not implemented in maintenance mode")
        version = machine_pb2.Version(
            version=machine_pb2.VersionInfo(tag=self._settings.release.tag),
            platform=machine_pb2.PlatformInfo(name="metal", mode="metal"),
        )
        return machine_pb2.VersionResponse(messages=[version])

    async def stream(self, call: Call, request: Any) -> AsyncGenerator[Any, None]:
        if call.method != "State/List":
            raise not_simulated(f"{call.path} in maintenance mode")
        if request.type == "MachineConfigs.config.talos.dev":
            raise CallError(Status.PERMISSION_DENIED, NOT_AUTHORIZED)
        specs = self._resources().get((request.namespace, request.type))
        if specs is None:
            raise not_simulated(f"{request.type} in maintenance mode")
        for resource in encode(request.namespace, request.type, specs).values():
            yield state_pb2.ListResponse(resource=resource)

    def _resources(self) -> dict[tuple[str, str], Specs]:
        link = {
            "hardwareAddr": self.mac_address,
            "permanentAddr": self.mac_address,
            "altNames": [f"enx{self.mac_address.replace(':', '')}"],
        }
        return {
            ("runtime", "MachineStatuses.runtime.talos.dev"): {"machine": {"stage": "maintenance"}},
            ("runtime", "Disks.block.talos.dev"): self.disks,
            ("runtime", "SystemDisks.block.talos.dev"): {},
            ("runtime", "DiscoveredVolumes.block.talos.dev"): self.volumes,
            ("network", "LinkStatuses.net.talos.dev"): {"lo": {}, LINK_NAME: link},
            ("network", "AddressStatuses.net.talos.dev"): {
                "lo/127.0.0.1/8": {"address": "127.0.0.1/8", "linkName": "lo", "scope": "host"},
                f"eth0/{self.address}/24": {"address": f"{self.address}/24", "linkName": "eth0", "scope": "global"},
            },
        }

    async def _apply(self, request: machine_pb2.ApplyConfigurationRequest) -> machine_pb2.ApplyConfigurationResponse:
        self.received.append(request.data)
        if self.is_configured:
            raise CallError(Status.PERMISSION_DENIED, NOT_AUTHORIZED)
        if request.mode not in (request.AUTO, request.REBOOT):
            raise not_simulated("this mode in maintenance mode")
        config = await asyncio.to_thread(self._validate, request.data.decode())
        if not request.dry_run:
            self.is_configured = True
            self._installation = asyncio.get_running_loop().create_task(self._install(config))
        return machine_pb2.ApplyConfigurationResponse(messages=[machine_pb2.ApplyConfiguration()])

    def _validate(self, text: str) -> MachineConfig:
        release = self._settings.release
        try:
            config = validate_config(text, talosctl=self._settings.talosctl, release=release)
            reject_keys(config.main, *(f"machine.{key}" for key in sorted(self.unknown_keys)))
        except InvalidConfig as error:
            if not release.has_maintenance_service:
                raise CallError(Status.INVALID_ARGUMENT, str(error)) from error
            if isinstance(error, UndecodableConfig):
                raise unknown(f"failed to parse config: {error}") from error
            raise CallError(Status.INVALID_ARGUMENT, f"configuration validation failed: {error}") from error
        if config.install_disk is None:
            raise not_simulated("an install disk that is not selected by its path")
        return config

    async def _install(self, config: MachineConfig) -> None:
        await asyncio.sleep(self._settings.timings.sequence)  # The old certificate is served a little longer.
        await self._close_port()
        await asyncio.sleep(self._settings.timings.install)
        while not self.may_install:
            await asyncio.sleep(self._settings.timings.install)
        release = config.installer_release or self._settings.release
        address = config.select_address(dhcp_address=self.address, mac_address=self.mac_address)
        if not self._can_install(config, release):
            if not config.find("UnattendedInstallConfig"):  # An unattended installation keeps waiting instead.
                await self.boot()
        elif address is not None and address.startswith("127."):  # At any other address, the node is unreachable.
            self.machine = await self._boot_configured(self, config, address, release)

    def _can_install(self, config: MachineConfig, installer: TalosRelease) -> bool:
        try:
            raise_if_too_new(config, installer)
        except UndecodableConfig:
            return False
        return any(disk["dev_path"] == config.install_disk and not disk.get("readonly") for disk in self.disks.values())

    async def _close_port(self) -> None:
        if self._server is not None:
            await self._server.drop()
