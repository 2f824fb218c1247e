"""Predicts whether Talos nodes without data can find the members that they must join.

Such a node knows only the addresses of the Kubernetes endpoint, those that the API server at that endpoint lists, the
discovered nodes, and its StaticEndpointsConfig (internal/pkg/etcd/endpoints.go and controllers/k8s/static_endpoint.go
in the Talos source). Discovery through Kubernetes needs the endpoint too, so it is no alternative. A Kubernetes
endpoint that is not a machine's address is assumed to be a working load balancer or virtual IP.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, replace

from etcd_dr.domain.nodes.environment import EnvironmentDifference
from etcd_dr.domain.talos.config_comparison import ENDPOINT
from etcd_dr.domain.talos.machine_config import MachineConfig
from etcd_dr.domain.text import join_host_port
from etcd_dr.hints import ShellCommand, hint

_DISCOVERY = "talos.discovery"
_API_SERVER_PORT = 6443


@dataclass(frozen=True, slots=True)
class TalosPeer:
    """A member of the recovered cluster. `discovered_nodes` includes itself, and is None before its installation."""

    node: str
    config: MachineConfig
    addresses: frozenset[str]
    endpoint_addresses: frozenset[str]
    must_join: bool
    discovered_nodes: int | None = None


def find_stranded(peers: Sequence[TalosPeer], lost_addresses: Collection[str]) -> list[TalosPeer]:
    """Return the joining nodes whose endpoint and static addresses never lead to a member."""
    stranded = [peer for peer in peers if peer.must_join and peer.endpoint_addresses]
    while True:
        live = set[str]().union(*(peer.addresses | peer.config.virtual_ips for peer in peers if peer not in stranded))
        dead = set(lost_addresses).union(*(peer.addresses for peer in stranded)) - live
        remaining = [
            peer
            for peer in stranded
            if peer.endpoint_addresses <= dead and live.isdisjoint(peer.config.static_endpoints)
        ]
        if len(remaining) == len(stranded):
            return remaining
        stranded = remaining


def check_peers(peers: Sequence[TalosPeer], lost_addresses: Collection[str]) -> Iterator[EnvironmentDifference]:
    """Yield a blocking difference if a node cannot find the cluster, or a warning if that cannot be determined."""
    stranded = find_stranded(peers, lost_addresses)
    members = [peer for peer in peers if not peer.must_join]
    if not stranded or not members:
        return
    registered = [peer for peer in peers if peer.config.uses_discovery_service]
    counts = [peer.discovered_nodes for peer in registered if peer.discovered_nodes is not None]
    if any(peer not in registered for peer in stranded) or all(peer in stranded for peer in registered):
        code = ENDPOINT
        discovery = "the discovery service is disabled"
    elif any(count > 1 for count in counts):
        return
    elif len(counts) > 1:
        code = ENDPOINT
        discovery = "the nodes have not found each other through the discovery service"
    else:
        code = _DISCOVERY
        discovery = "it is unknown whether the discovery service is reachable"
    # Only the nodes can resolve their static host names.
    if not find_stranded(
        [replace(p, must_join=False) if p.config.static_hostnames else p for p in peers], lost_addresses
    ):
        code = _DISCOVERY
        discovery = "it is unknown whether a host name in StaticEndpointsConfig leads to a member"
    elif any(peer.config.static_endpoints for peer in stranded):
        discovery = f"StaticEndpointsConfig lists no running member, and {discovery}"
    nodes = ", ".join(peer.node for peer in stranded)
    yield EnvironmentDifference(
        code=code,
        summary=f"{nodes} {'cannot' if code == ENDPOINT else 'may not'} find the cluster: the Kubernetes endpoint "
        f"{stranded[0].config.endpoint_host} would not lead to a running member, and {discovery}",
        before=_advice(stranded, members[0]),
    )


def _advice(stranded: Sequence[TalosPeer], member: TalosPeer) -> str:
    url = f"https://{join_host_port(member.node.strip('[]'), _API_SERVER_PORT)}"
    installed = [peer.node for peer in stranded if peer.discovered_nodes is not None]
    return hint(
        f"Make a discovery service available, or set the endpoint to {url} on the affected nodes until they have joined.",
        f"On Talos 1.15 and later, add {member.node.strip('[]')} to their StaticEndpointsConfig instead.",
        *(ShellCommand(f"talosctl edit machineconfig --nodes {node}") for node in installed),
        "For a new machine, specify the edited file with --machine-config." if len(installed) < len(stranded) else "",
        "For the procedure and its alternatives, see:",
        ShellCommand("etcd-dr docs recover-talos/a-node-cannot-find-the-cluster"),
    )
