"""The API of a Talos machine in maintenance mode.

The machine generates a self-signed CA at each boot, so its certificate can only be pinned. The pin is checked in every
TLS handshake, because grpclib reconnects automatically. The fingerprint is the base64-encoded SHA-256 hash of the
public key, as for `talosctl --cert-fingerprint` (siderolabs/crypto, SPKIFingerprint).

Before Talos 1.13, a separate service with few methods serves this API (internal/app/maintenance). All releases allow
reading resources that are not sensitive.
"""

from __future__ import annotations

import base64
import hashlib
import ssl
from collections.abc import Iterator
from contextlib import contextmanager

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from grpclib.client import Channel
from grpclib.exceptions import GRPCError

from etcd_dr.adapters.talos.connection import NodeConnection
from etcd_dr.adapters.talos.node import GrpclibTalosNode
from etcd_dr.adapters.talos.proto import machine_grpc, machine_pb2
from etcd_dr.adapters.talos.talosconfig import NodeAddress
from etcd_dr.domain.talos import maintenance as talos_maintenance
from etcd_dr.domain.talos.config_documents import redact_error
from etcd_dr.domain.talos.maintenance import MaintenanceMachine, Specs
from etcd_dr.domain.talos.node_state import MACHINE_STATUS, ResourceKind, TalosVersion, mapping_or_empty
from etcd_dr.errors import EtcdError, TlsRefused
from etcd_dr.ports.context import Clock


class _HandshakeRejected(ssl.SSLError):
    """Makes asyncio close the connection before it sends any request."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class GrpclibMaintenanceApi:
    """A `MaintenanceApi`. Without a fingerprint, it pins the first certificate that the machine presents."""

    def __init__(self, address: NodeAddress, *, fingerprint: str | None, clock: Clock) -> None:
        self._is_confirmed = bool(fingerprint)
        self._pinned = fingerprint or ""
        self._presented = ""
        self._connection = NodeConnection(address, self._create_tls_context(), clock=clock)
        self._node = GrpclibTalosNode(self._connection)

    def inspect(self, *, deadline: float) -> MaintenanceMachine:
        def read(kind: ResourceKind) -> Specs:
            return {row.id: mapping_or_empty(row.spec) for row in self._node.resources(kind, deadline=deadline)}

        with self._report_other_certificate():
            if read(MACHINE_STATUS).get("machine", {}).get("stage") != "maintenance":
                raise EtcdError("the machine is not in maintenance mode", subject=self._node.address)
            return MaintenanceMachine(
                host=self._connection.address.host,
                fingerprint=self._pinned,
                release=self._read_version(deadline),
                is_installed=bool(read(talos_maintenance.SYSTEM_DISKS)),
                address_specs=read(talos_maintenance.ADDRESSES),
                links=read(talos_maintenance.LINKS),
                disks=read(talos_maintenance.DISKS),
                volumes=read(talos_maintenance.DISCOVERED_VOLUMES),
            )

    def apply_config(self, config: bytes, *, dry_run: bool, deadline: float) -> None:
        if not self._is_confirmed:
            raise AssertionError("refusing to send a machine configuration without a pinned certificate")
        request = machine_pb2.ApplyConfigurationRequest(
            data=config, mode=machine_pb2.ApplyConfigurationRequest.AUTO, dry_run=dry_run
        )

        async def send(channel: Channel) -> GRPCError | None:
            try:
                await machine_grpc.MachineServiceStub(channel).ApplyConfiguration(request, timeout=deadline)
            except GRPCError as error:
                # Return a new error, so that no traceback contains the original message.
                return GRPCError(error.status, redact_error(error.message or "", config))
            return None

        with self._report_other_certificate():
            rejection = self._connection.invoke("ApplyConfiguration", send, seconds=deadline)
        if rejection is not None:
            raise self._connection.diagnose(rejection, call="ApplyConfiguration", seconds=deadline)

    def close(self) -> None:
        self._node.close()

    def _read_version(self, deadline: float) -> TalosVersion:
        try:
            return self._node.version(deadline=deadline)
        except EtcdError as error:
            if error.context.get("reason") != "unimplemented":
                raise
            return TalosVersion("")

    def _create_tls_context(self) -> ssl.SSLContext:
        check_certificate = self._check_certificate

        class PinnedTls(ssl.SSLObject):
            def do_handshake(self) -> None:
                super().do_handshake()
                check_certificate(self.getpeercert(binary_form=True) or b"")

        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.minimum_version = ssl.TLSVersion.TLSv1_2
        tls.set_alpn_protocols(["h2"])
        tls.check_hostname = False
        tls.verify_mode = ssl.CERT_NONE
        tls.sslobject_class = PinnedTls
        return tls

    def _check_certificate(self, certificate_der: bytes) -> None:
        try:
            key = x509.load_der_x509_certificate(certificate_der).public_key()
        except (ValueError, UnsupportedAlgorithm) as error:
            raise _HandshakeRejected("the machine's certificate is invalid") from error
        digest = hashlib.sha256(key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)).digest()
        self._presented = base64.b64encode(digest).decode()
        self._pinned = self._pinned or self._presented
        if self._presented != self._pinned:
            raise _HandshakeRejected("the machine's certificate has changed")

    @contextmanager
    def _report_other_certificate(self) -> Iterator[None]:
        try:
            yield
        except EtcdError as error:
            if self._presented in ("", self._pinned):
                raise
            raise TlsRefused(
                f"the machine's certificate has the fingerprint {self._presented} instead of {self._pinned}",
                subject=self._node.address,
                context={"reason": "fingerprint"},
            ) from error
