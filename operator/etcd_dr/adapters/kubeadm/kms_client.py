"""Calls a KMS plugin on a node. The messages are defined in k8s.io/kms, in apis/v2 and apis/v1beta1."""

from __future__ import annotations

import socket
import uuid
from collections.abc import Sequence
from contextlib import closing, suppress

# isort: off
from etcd_dr.adapters.etcd.relay import TlsRelay  # Its package silences gRPC's log, so it comes first.
import grpc

# isort: on
from etcd_dr.adapters.connections import Endpoint
from etcd_dr.adapters.nodes.script_files import load_script
from etcd_dr.adapters.nodes.shell import NodeSession
from etcd_dr.adapters.programs import Write
from etcd_dr.concurrency import run_all, start_task
from etcd_dr.domain.nodes.kms import DataKeys, KmsProvider, WrappedKey
from etcd_dr.domain.protobuf import MalformedProtobuf, encode_field, parse_protobuf
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.errors import EtcdDrError

_CALL_SECONDS = 30.0
_PARALLEL_CALLS = 8
_V1 = "v1beta1"
_CHANNEL_OPTIONS = (("grpc.default_authority", "localhost"), ("grpc.enable_http_proxy", 0))


def call_plugin(session: NodeSession, provider: KmsProvider, keys: Sequence[WrappedKey]) -> DataKeys:
    """Check the plugin's health as kube-apiserver does, and unwrap the keys. Raises NodeFault."""
    endpoint = Endpoint(
        provider.socket, session.node, 0, uses_tls=False, tunnel=_SocketTunnel(session, provider.socket)
    )
    with (
        closing(TlsRelay(endpoint, None, dial_seconds=_CALL_SECONDS)) as relay,
        grpc.insecure_channel(relay.listen(), options=_CHANNEL_OPTIONS) as channel,
    ):

        def call(method: str, request: bytes, *, failure: str) -> dict[int, bytes]:
            path = f"/{_V1 if provider.version == 'v1' else 'v2'}.KeyManagementService/{method}"
            try:
                return parse_protobuf(channel.unary_unary(path)(request, timeout=_CALL_SECONDS)).byte_strings
            except grpc.RpcError as error:
                raise session.fault(f"{failure}: {escape_unprintable(error.details() or '')[:300]}") from error
            except MalformedProtobuf as error:
                raise session.fault(f"{failure}: its response is invalid") from error

        def unwrap(key: WrappedKey) -> bytes:
            return call("Decrypt", _decrypt_request(key), failure="it cannot decrypt the cluster's data").get(1, b"")

        if provider.version == "v1":
            call("Encrypt", encode_field(1, _V1) + encode_field(2, "ping"), failure="it is unhealthy")
        elif (health := call("Status", b"", failure="it is unhealthy").get(2, b"")) != b"ok":
            raise session.fault(f"it is unhealthy: {escape_unprintable(health.decode(errors='replace'))[:300]}")
        return dict(zip(keys, run_all(unwrap, keys, limit=_PARALLEL_CALLS), strict=True))


def _decrypt_request(key: WrappedKey) -> bytes:
    if key.version == "v1":
        return encode_field(1, _V1) + encode_field(2, key.ciphertext)
    annotations = b"".join(encode_field(4, entry) for entry in key.annotations)
    return (
        encode_field(1, key.ciphertext) + encode_field(2, str(uuid.uuid4())) + encode_field(3, key.key_id) + annotations
    )


class _SocketTunnel:
    """A `Tunnel` to a Unix socket on a node."""

    failure = None

    def __init__(self, session: NodeSession, path: str) -> None:
        self._session = session
        self._path = path

    def slow_open_error(self, seconds: float) -> None:
        """Return no error, because the script does not report when it has connected."""

    def open(self, seconds: float) -> socket.socket:
        script_end, client_end = socket.socketpair()
        client_end.settimeout(seconds)
        start_task(self._forward, script_end)
        return client_end

    def _forward(self, connection: socket.socket) -> None:
        def feed(write: Write) -> None:
            while chunk := connection.recv(1 << 16):
                write(chunk)

        with connection, suppress(EtcdDrError, OSError):  # The gRPC call reports the closed connection.
            self._session.run(
                f'{load_script(__file__, "socket_relay")}relay "$1"\n', self._path, feed=feed, write=connection.sendall
            )
