"""A machine in maintenance mode, which waits for its configuration.

The behavior follows the Talos source at v1.13.9 (controllers/secrets/api.go, v1alpha1_server.go) and at v1.12.6
(internal/app/maintenance):

- Each boot creates a new self-signed CA and a new key. Clients need no certificate.
- Resources that are not sensitive can be read.
- Talos validates a configuration, but does not check that its disk or its addresses fit the machine. A missing install
  disk makes the installation fail, and a static address replaces the current one.
- A configuration without a static host name gets a generated one.
"""

from __future__ import annotations

import asyncio
import base64
import hashlib
import secrets
import ssl
from collections.abc import AsyncGenerator, Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

import yaml
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from grpclib.const import Status

from etcd_dr.adapters.talos.proto import machine_pb2, state_pb2
from real.peers.talos.calls import NOT_AUTHORIZED, Call, CallError, not_simulated
from real.peers.talos.pki import Authority
from real.peers.talos.resources import Specs, encode
from real.peers.talos.server import ApiServer
from real.peers.talos.settings import MachineType, TalosSettings

_MACHINE_KEYS = {"type", "token", "ca", "certSANs", "kubelet", "network", "install", "features", "nodeLabels"}
"""The keys under `machine` that `talosctl gen config` writes. Any other key is treated as unknown."""


@dataclass(frozen=True, slots=True)
class AcceptedConfig:
    """A valid configuration. `authority` is the certificate and the key of its Talos CA."""

    text: str
    hostname: str
    machine_type: MachineType
    authority: tuple[bytes, bytes]
    install_disk: str
    static_addresses: tuple[str, ...]


class BlankMachine:
    """The machine and its API. Tests can change the attributes from any thread.

    Attributes:
        received: Every configuration that was sent to the machine, including those of dry runs.
        volumes: The file systems and partitions on the disks.
        unknown_keys: Keys under `machine` that this machine's Talos release does not know.
        may_install: Clear this to keep the machine in the installation, during which it does not respond.
    """

    def __init__(
        self,
        address: str,
        *,
        directory: Path,
        settings: TalosSettings,
        boot_configured: Callable[[BlankMachine, AcceptedConfig], Awaitable[None]],
    ) -> None:
        self.address = address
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
        self._server = ApiServer(self, self.address, files=files, verify_mode=ssl.CERT_NONE)
        await self._server.open()

    async def power_off(self) -> None:
        if self._installation is not None:
            self._installation.cancel()
        await self._close_port()

    def route(self, call: Call) -> Self:
        return self

    async def unary(self, call: Call, request: Any) -> Any:
        if call.method == "ApplyConfiguration":
            return self._apply(request)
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
        return {
            ("runtime", "MachineStatuses.runtime.talos.dev"): {"machine": {"stage": "maintenance"}},
            ("runtime", "Disks.block.talos.dev"): self.disks,
            ("runtime", "SystemDisks.block.talos.dev"): {},
            ("runtime", "DiscoveredVolumes.block.talos.dev"): self.volumes,
            ("network", "LinkStatuses.net.talos.dev"): {"lo": {}, "eth0": {"hardwareAddr": "52:54:00:12:34:56"}},
            ("network", "AddressStatuses.net.talos.dev"): {
                "lo/127.0.0.1/8": {"address": "127.0.0.1/8", "linkName": "lo", "scope": "host"},
                f"eth0/{self.address}/24": {"address": f"{self.address}/24", "linkName": "eth0", "scope": "global"},
            },
        }

    def _apply(self, request: machine_pb2.ApplyConfigurationRequest) -> machine_pb2.ApplyConfigurationResponse:
        self.received.append(request.data)
        if self.is_configured:
            raise CallError(Status.PERMISSION_DENIED, NOT_AUTHORIZED)
        if request.mode not in (request.AUTO, request.REBOOT):
            raise not_simulated("this mode in maintenance mode")
        config = self._validate(request.data.decode())
        if not request.dry_run:
            self.is_configured = True
            self._installation = asyncio.get_running_loop().create_task(self._install(config))
        return machine_pb2.ApplyConfigurationResponse(messages=[machine_pb2.ApplyConfiguration()])

    def _validate(self, text: str) -> AcceptedConfig:
        main, *others = yaml.safe_load_all(text)
        machine = main["machine"]
        if unknown := {key: machine[key] for key in machine if key not in _MACHINE_KEYS - self.unknown_keys}:
            # Talos quotes the unknown keys with their values (configloader/internal/decoder).
            message = f"unknown keys found during decoding:\n{yaml.safe_dump({'machine': unknown})}"
            raise CallError(Status.INVALID_ARGUMENT, message)
        if not machine.get("install", {}).get("disk"):
            message = "1 error occurred:\n\t* either install disk or diskSelector should be defined\n\n"
            raise CallError(Status.INVALID_ARGUMENT, message)
        network = machine.get("network", {})
        hostnames = [network.get("hostname"), *(document.get("hostname") for document in others)]
        cidrs = [cidr for interface in network.get("interfaces", ()) for cidr in interface.get("addresses", ())]
        return AcceptedConfig(
            text=text,
            hostname=next(filter(None, hostnames), f"talos-{secrets.token_hex(3)}"),
            machine_type=machine["type"],
            authority=(base64.b64decode(machine["ca"]["crt"]), base64.b64decode(machine["ca"]["key"])),
            install_disk=machine["install"]["disk"],
            static_addresses=tuple(cidr.partition("/")[0] for cidr in cidrs),
        )

    async def _install(self, config: AcceptedConfig) -> None:
        await asyncio.sleep(self._settings.timings.sequence)  # The old certificate is served a little longer.
        await self._close_port()
        await asyncio.sleep(self._settings.timings.install)
        while not self.may_install:
            await asyncio.sleep(self._settings.timings.install)
        if config.install_disk not in (disk["dev_path"] for disk in self.disks.values()):
            await self.boot()
        elif not config.static_addresses or self.address in config.static_addresses:
            await self._boot_configured(self, config)

    async def _close_port(self) -> None:
        if self._server is not None:
            await self._server.drop()
