"""Decides whether a node's kube-apiserver uses a given etcd cluster.

A machine can run an API server next to an unrelated etcd, and a recovery must not stop that API server.
`--etcd-servers-overrides` is ignored, because Kubernetes can be verified only against its main etcd cluster.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from etcd_dr.domain.members.urls import is_loopback, url_host_port
from etcd_dr.domain.nodes.etcd import LaunchConfig

WILDCARD_ADDRESSES = ("0.0.0.0", "::")  # noqa: S104 - only compared


@dataclass(frozen=True, slots=True)
class ApiServerSetup:
    """How a node runs kube-apiserver.

    Attributes:
        etcd_servers: The URLs in `--etcd-servers`. Empty if they are unknown.
        resolved: The IP addresses of host names, as the node resolves them.
        own_addresses: The advertised address, and the node's other IP addresses if they were read.
        is_declared: Whether the configuration lists the API server in `writers`, as is needed behind an etcd proxy.
    """

    is_static_pod: bool
    etcd_servers: tuple[str, ...] = ()
    resolved: Mapping[str, frozenset[str]] = field(default_factory=dict)
    own_addresses: frozenset[str] = frozenset()
    is_declared: bool = False

    @property
    def has_remote_etcd(self) -> bool:
        """Whether all of its etcd servers are known to be on other machines."""
        return bool(self.etcd_servers) and not any(map(self._is_local, self.etcd_servers))

    def uses_any(self, client_urls: Iterable[str]) -> bool:
        """Return whether it connects to one of the client URLs of members on other machines."""
        return self.is_declared or any(
            self._connects_to(self._hosts(url), url_host_port(url)[1]) for url in client_urls if not is_loopback(url)
        )

    def can_use(self, launch: LaunchConfig) -> bool:
        """Return whether it can be a client of the member on its own node, or of that member's peers."""
        if self.is_declared or not self.etcd_servers:
            return True
        peer_urls = [url for urls in launch.initial_members.values() for url in urls if not is_loopback(url)]
        peers = {host for url in peer_urls if not self._is_local(url) for host in self._hosts(url)}
        local_ports = {url_host_port(url)[1] for url in self.etcd_servers if self._is_local(url)}
        for url in (*launch.client_urls, *launch.urls("listen-client-urls")):
            host, port = url_host_port(url)
            if self._connects_to(self._hosts(url) | peers, port) or (
                host in WILDCARD_ADDRESSES and port in local_ports
            ):
                return True
        return False

    def _connects_to(self, hosts: set[str], port: int | None) -> bool:
        return any(url_host_port(url)[1] == port and self._hosts(url) & hosts for url in self.etcd_servers)

    def _hosts(self, url: str) -> set[str]:
        host = url_host_port(url)[0]
        return {host, *(("127.0.0.1", "::1") if host == "localhost" else self.resolved.get(host, ()))}

    def _is_local(self, url: str) -> bool:
        return is_loopback(url) or any(
            host in self.own_addresses or host.startswith("127.") for host in self._hosts(url)
        )
