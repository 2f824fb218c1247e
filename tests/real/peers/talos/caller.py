"""A bare client of the machine API, for what a person does with talosctl: one connection for each call."""

from __future__ import annotations

import asyncio
import ssl
from contextlib import closing
from typing import Any

from grpclib.client import Channel

from etcd_dr.adapters.talos.proto import common_pb2, machine_grpc, machine_pb2
from real.peers.talos.node import API_PORT

_SECONDS = 60.0
_CHUNK_BYTES = 64 * 1024


class Caller:
    """Calls one address; every method raises grpclib's GRPCError as it comes."""

    def __init__(self, address: str, *, context: ssl.SSLContext) -> None:
        self._address = address
        self._context = context

    def call(self, method: str, request: Any = None) -> Any:
        """Return the answer; where either side is a stream, it is a list."""

        async def run() -> Any:
            with closing(Channel(self._address, API_PORT, ssl=self._context)) as channel:
                bound = getattr(machine_grpc.MachineServiceStub(channel), method)
                return await bound(bound.request_type() if request is None else request, timeout=_SECONDS)

        return asyncio.run(run())

    def content(self, method: str) -> bytes:
        """Return what a stream of `common.Data` carries, as one."""
        return b"".join(part.bytes for part in self.call(method))

    def upload(self, snapshot: bytes) -> None:
        starts = range(0, len(snapshot), _CHUNK_BYTES)
        self.call("EtcdRecover", [common_pb2.Data(bytes=snapshot[at : at + _CHUNK_BYTES]) for at in starts])


def reset_of(*labels: str) -> machine_pb2.ResetRequest:
    """Return the request that wipes these partitions, and reboots."""
    specs = [machine_pb2.ResetPartitionSpec(label=label, wipe=True) for label in labels]
    return machine_pb2.ResetRequest(reboot=True, system_partitions_to_wipe=specs)
