"""Sends requests over gRPC, for two jobs that etcd's JSON gateway does not suit.

Thousands of requests take too long through the gateway, and it does not accept a certificate as a login.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

import grpc

from etcd_dr.adapters.etcd.proto import rpc_pb2
from etcd_dr.adapters.local_cluster.certificates import TlsFiles
from real.peers.local_cluster import EtcdProcess

_PARALLEL_REQUESTS = 200
_TIMEOUT_SECONDS = 60


class BurstClient:
    def __init__(self, channel: grpc.Channel) -> None:
        self._channel = channel

    def put(self, key: bytes, value: bytes, *, times: int = 1) -> Counter[grpc.StatusCode]:
        return self._repeat("Put", rpc_pb2.PutRequest(key=key, value=value).SerializeToString(), times)

    def create_unless_exists(self, key: bytes, value: bytes, *, times: int) -> Counter[grpc.StatusCode]:
        request = rpc_pb2.TxnRequest(
            compare=[rpc_pb2.Compare(key=key, target=rpc_pb2.Compare.VERSION)],
            success=[rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=value))],
        )
        return self._repeat("Txn", request.SerializeToString(), times)

    def read_raft_index(self) -> int:
        response = self._channel.unary_unary("/etcdserverpb.Maintenance/Status")(b"", timeout=_TIMEOUT_SECONDS)
        return rpc_pb2.StatusResponse.FromString(response).raftIndex

    def _repeat(self, method: str, request: bytes, times: int) -> Counter[grpc.StatusCode]:
        call = self._channel.unary_unary(f"/etcdserverpb.KV/{method}")
        codes: Counter[grpc.StatusCode] = Counter()
        while remaining := times - codes.total():
            calls = [call.future(request, timeout=_TIMEOUT_SECONDS) for _ in range(min(remaining, _PARALLEL_REQUESTS))]
            codes.update(pending.code() for pending in calls)
        return codes


@contextmanager
def connect(member: EtcdProcess, tls: TlsFiles) -> Iterator[BurstClient]:
    """Connect as the user that the certificate names."""
    credentials = grpc.ssl_channel_credentials(tls.ca.read_bytes(), tls.key.read_bytes(), tls.certificate.read_bytes())
    options = [("grpc.enable_http_proxy", 0)]
    with grpc.secure_channel(f"127.0.0.1:{member.settings.client_port}", credentials, options) as channel:
        yield BurstClient(channel)
