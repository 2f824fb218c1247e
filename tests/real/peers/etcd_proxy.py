"""etcd's own proxies in front of a local cluster: `etcd gateway` and `etcd grpc-proxy`."""

from __future__ import annotations

import socket
from pathlib import Path

from real.peers.local_cluster import EtcdBinaries, LocalCluster
from real.peers.server import Server


class _Proxy(Server):
    def __init__(self, directory: Path, binaries: EtcdBinaries, cluster: LocalCluster) -> None:
        super().__init__(directory)
        self._etcd = binaries.etcd
        self._cluster = cluster

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    def is_ready(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0


class TcpGateway(_Proxy):
    """Forwards each TCP connection to the next member. TLS ends at the member."""

    @property
    def url(self) -> str:
        return f"https://{self.address}"

    def command_line(self) -> list[str | Path]:
        members = ",".join(url.removeprefix("https://") for url in self._cluster.endpoints)
        return [self._etcd, "gateway", "start", f"--endpoints={members}", f"--listen-addr={self.address}"]


class GrpcProxy(_Proxy):
    """Forwards each request to the next member, and serves clients without TLS."""

    def __init__(
        self,
        directory: Path,
        binaries: EtcdBinaries,
        cluster: LocalCluster,
        *,
        advertises: bool = True,
        resolver_prefix: str = "",
    ) -> None:
        super().__init__(directory, binaries, cluster)
        self._advertises = advertises
        self._resolver_prefix = resolver_prefix

    @property
    def url(self) -> str:
        return f"http://{self.address}"

    def command_line(self) -> list[str | Path]:
        # The proxy rejects a certificate with a common name, which etcd would take for the user of every request.
        tls = self._cluster.authority.issue("proxy", common_name="", organization="proxy", serves=False)
        flags = {
            "endpoints": ",".join(self._cluster.endpoints),
            "listen-addr": self.address,
            "advertise-client-url": self.address if self._advertises else "",
            "resolver-prefix": self._resolver_prefix,
            "resolver-ttl": 60 if self._resolver_prefix else 0,
            "data-dir": self.directory / "data",
            "cacert": tls.ca,
            "cert": tls.certificate,
            "key": tls.key,
        }
        return [self._etcd, "grpc-proxy", "start", *(f"--{name}={value}" for name, value in flags.items())]
