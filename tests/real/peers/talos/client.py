"""A minimal machine API client for direct calls from tests. Each call opens a new connection."""

from __future__ import annotations

import asyncio
import ssl
from contextlib import closing
from typing import Any

import yaml
from grpclib.client import Channel

from etcd_dr.adapters.talos.proto import common_pb2, machine_grpc, machine_pb2, state_grpc, state_pb2
from real.peers.talos.node import API_PORT

_TIMEOUT_SECONDS = 60.0
_CHUNK_BYTES = 64 * 1024


class MachineClient:
    """A client for one node. Failed calls raise grpclib's GRPCError."""

    def __init__(self, address: str, *, context: ssl.SSLContext) -> None:
        self._address = address
        self._context = context

    def call(self, method: str, request: Any = None, *, timeout_seconds: float = _TIMEOUT_SECONDS) -> Any:
        """Call a gRPC method and return its response. Streamed requests and responses are lists."""

        async def run() -> Any:
            with closing(Channel(self._address, API_PORT, ssl=self._context)) as channel:
                stub_method = getattr(machine_grpc.MachineServiceStub(channel), method)
                return await stub_method(
                    stub_method.request_type() if request is None else request, timeout=timeout_seconds
                )

        return asyncio.run(run())

    def resources(self, namespace: str, kind: str, *, metadata: dict[str, str] | None = None) -> dict[str, Any]:
        """Return the specs of all resources of one type, by ID."""
        request = state_pb2.ListRequest(namespace=namespace, type=kind)

        async def run() -> Any:
            with closing(Channel(self._address, API_PORT, ssl=self._context)) as channel:
                return await state_grpc.StateStub(channel).List(request, metadata=metadata, timeout=_TIMEOUT_SECONDS)

        return {row.resource.metadata.id: yaml.safe_load(row.resource.spec.yaml_spec) for row in asyncio.run(run())}

    def download(self, method: str) -> bytes:
        """Return the concatenated payload of a `common.Data` stream."""
        return b"".join(part.bytes for part in self.call(method))

    def upload(self, snapshot: bytes) -> None:
        starts = range(0, len(snapshot), _CHUNK_BYTES)
        self.call("EtcdRecover", [common_pb2.Data(bytes=snapshot[offset : offset + _CHUNK_BYTES]) for offset in starts])


def reset_request(*labels: str) -> machine_pb2.ResetRequest:
    """Return a request to wipe these partitions and reboot."""
    specs = [machine_pb2.ResetPartitionSpec(label=label, wipe=True) for label in labels]
    return machine_pb2.ResetRequest(reboot=True, system_partitions_to_wipe=specs)
