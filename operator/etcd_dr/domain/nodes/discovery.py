"""Discovery of a cluster's nodes when the configuration does not list them.

Node addresses are taken from a member list, which comes from a running member, a node's database or a snapshot
manifest. Because a manifest can be forged, only a plain hostname or IP address is accepted from the list, never a
username, a port or an ssh option.
"""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import ClassVar, Final, Protocol

from etcd_dr.domain.cluster import quorum_size
from etcd_dr.domain.members.urls import is_loopback, url_host_port
from etcd_dr.domain.nodes.distributions import DistributionServer
from etcd_dr.domain.nodes.etcd import LaunchConfig
from etcd_dr.domain.platforms import ConfigurablePlatform
from etcd_dr.errors import Failure, NodeError

_HOST_NAME = re.compile(r"[a-z0-9][a-z0-9._-]{0,252}|[0-9a-f]*:[0-9a-f:.]+", re.ASCII)
_SERVICE_HOST_NAME = re.compile(r"([^.]+\.){2,3}svc(\.cluster\.local)?\.?")
_STATEFULSET_HOST_NAME = re.compile(r"[^.]+-\d+\.[^.]+\.[^.]+\.svc\..+")
_WILDCARD_ADDRESSES = ("0.0.0.0", "::")  # noqa: S104 - only compared
_MAX_NAME_LENGTH = 63
CLIENT_PORT = 2379
UNCERTAIN_SETUP: Final[dict[str, str | int | float | bool | None]] = {"reason": "uncertain-setup"}
"""The context of an error that reports that a node runs etcd, but that its unit or its settings are uncertain."""
API_SERVER_ONLY: Final[dict[str, str | int | float | bool | None]] = {"reason": "api-server-only"}
"""The context of an error that reports that a node has no etcd, because its API server uses other machines."""


class MemberListEntry(Protocol):
    """An entry of a live or stored member list."""

    @property
    def name(self) -> str: ...

    @property
    def peer_urls(self) -> tuple[str, ...]: ...

    @property
    def client_urls(self) -> tuple[str, ...]: ...


@dataclass(frozen=True, slots=True)
class NodeClientFiles:
    """The paths of a CA bundle, a client certificate and its key on a node. Unset paths are empty."""

    cacert: str = ""
    cert: str = ""
    key: str = ""


@dataclass(frozen=True, slots=True)
class DetectionRequest:
    """The facts that are known about a node before its setup is detected."""

    cluster_urls: Callable[[], Collection[str]]
    """Returns URLs of the cluster, which select its member if the node can run several."""
    is_for_recovery: bool
    host: str
    """The address at which the node was reached. It is empty for this machine."""
    is_new: bool
    """Whether the user specified the node with `--new-node`."""


@dataclass(frozen=True, slots=True)
class NodeSetup(ABC):
    """A description of how etcd is set up on one node. Each platform that can be detected has a subclass.

    `location` identifies etcd's definition on the node. `client_files` lists the TLS files that a client could use, in
    order of preference. `is_planned` is true if the node has no etcd yet, and a recovery would set it up in this way.
    """

    platform: ClassVar[ConfigurablePlatform]
    location: str
    launch: LaunchConfig
    client_files: tuple[NodeClientFiles, ...] = ()
    encryption_config: str = ""
    is_planned: bool = False
    manifests_dir: str = ""
    """The kubelet's static pod directory, if it is not the `location`."""

    @property
    @abstractmethod
    def description(self) -> str:
        """The noun phrase that completes "runs etcd as"."""

    def is_compatible_with(self, other: NodeSetup) -> bool:
        """Return whether one `control_plane` section can describe both nodes."""
        return self.platform == other.platform and self.location == other.location


@dataclass(frozen=True, slots=True)
class DiscoveredNode:
    """A node and its inspection result.

    Inspection sets either `setup`, `server` (for k3s, RKE2 or k0s) or `error`. `is_new` is true if the user specified
    the node with `--new-node`. `port_failure` is set if neither ssh nor etcd's default client port has responded.
    """

    name: str
    address: str
    hosts: frozenset[str] = frozenset()
    is_local: bool = False
    setup: NodeSetup | None = None
    server: DistributionServer | None = None
    error: NodeError | None = field(default=None, compare=False)
    is_new: bool = False
    port_failure: Failure | None = None

    @property
    def is_inspected(self) -> bool:
        return self.setup is not None or self.server is not None or self.error is not None

    @property
    def is_uncertain(self) -> bool:
        return self.error is not None and UNCERTAIN_SETUP.items() <= self.error.context.items()

    @property
    def is_api_server_only(self) -> bool:
        return self.error is not None and API_SERVER_ONLY.items() <= self.error.context.items()

    @property
    def flag_value(self) -> str:
        """The value of --ssh-node that selects this node."""
        return f"{self.name}={self.address}"

    def is_any_of(self, others: Iterable[DiscoveredNode]) -> bool:
        """Return whether this node has the address of one of the other nodes."""
        return any(not {self.address, *self.hosts}.isdisjoint({other.address, *other.hosts}) for other in others)

    def runs_member(self, member: MemberListEntry) -> bool:
        if hosts := hosts_of(member):
            return not {self.address, *self.hosts}.isdisjoint(hosts)
        # A member with only loopback URLs can be recognized by its peer URLs alone.
        return self.setup is not None and set(member.peer_urls) == set(self.setup.launch.peer_urls)

    def with_setup(self, setup: NodeSetup) -> DiscoveredNode:
        hosts = routable_hosts((*setup.launch.client_urls, *setup.launch.peer_urls))
        return replace(self, setup=setup, hosts=self.hosts.union(hosts))


def routable_hosts(urls: Iterable[str]) -> list[str]:
    hosts = []
    for url in urls:
        try:
            host = url_host_port(url)[0]
        except ValueError:
            continue
        if _HOST_NAME.fullmatch(host) and host not in _WILDCARD_ADDRESSES and not is_loopback(url):
            hosts.append(host)
    return hosts


def hosts_of(member: MemberListEntry) -> list[str]:
    """Return the hostnames and IP addresses in a member's URLs.

    Hosts from client URLs come first, because the peer URLs may be on a separate network.
    """
    return routable_hosts((*member.client_urls, *member.peer_urls))


def is_pod_hostname(host: str) -> bool:
    """Return whether a hostname has the form `[POD.]SERVICE.NAMESPACE.svc[.DOMAIN]` of the Kubernetes cluster DNS.

    Other DNS zones also use the label `svc`. In a domain other than `cluster.local`, the name must therefore start with
    the name of a StatefulSet's pod.
    """
    return bool(_SERVICE_HOST_NAME.fullmatch(host) or _STATEFULSET_HOST_NAME.fullmatch(host))


def preferred_url(urls: Sequence[str]) -> str | None:
    return next((url for url in urls if routable_hosts([url])), next(iter(urls), None))


def add_members(nodes: Sequence[DiscoveredNode], members: Iterable[MemberListEntry]) -> list[DiscoveredNode]:
    result = list(nodes)
    for member in members:
        hosts = hosts_of(member)
        if hosts and not any(node.runs_member(member) for node in result):
            result.append(DiscoveredNode(node_name(member.name or hosts[0]), hosts[0], frozenset(hosts)))
    return result


def shared_member_count(members: Iterable[MemberListEntry], others: Iterable[MemberListEntry]) -> int:
    peer_urls = {url for other in others for url in other.peer_urls}
    return sum(not peer_urls.isdisjoint(member.peer_urls) for member in members)


def supersedes(live: Sequence[MemberListEntry], stored: Sequence[MemberListEntry]) -> bool:
    """Return whether the live member list should be used instead of a stored member list.

    The live list is trusted only if it includes a majority of the stored members, because it can be incomplete. For
    example, if the first kubeadm node loses its data, it bootstraps a new cluster with itself as the only member, while
    the other nodes may still have the data.
    """
    return shared_member_count(stored, live) >= quorum_size(len(stored))


def node_name(text: str) -> str:
    name = re.sub(r"[^A-Za-z0-9._-]", "-", text).lstrip("._-")
    return name[:_MAX_NAME_LENGTH] or "node"


def with_unique_names(nodes: Iterable[DiscoveredNode]) -> tuple[DiscoveredNode, ...]:
    named = [replace(node, name=node.name or _default_name(node)) for node in nodes]
    counts = Counter(node.name for node in named)
    unique = (node if counts[node.name] == 1 else replace(node, name=node_name(node.address)) for node in named)
    return tuple(sorted(unique, key=lambda node: node.name))


def with_new_machines(
    nodes: Iterable[DiscoveredNode], new_machines: Sequence[DiscoveredNode]
) -> tuple[DiscoveredNode, ...]:
    """Combine the old nodes with the new machines, which take over the old addresses and names that they use.

    An old node whose name is taken is kept under its address, because its machine may still be running.
    """
    new_machines = with_unique_names(new_machines)
    taken = {machine.name for machine in new_machines}
    old_nodes = [
        replace(node, name=node_name(node.address)) if node.name in taken else node
        for node in nodes
        if not node.is_any_of(new_machines)
    ]
    return (*old_nodes, *new_machines)


def _default_name(node: DiscoveredNode) -> str:
    return node_name(node.setup.launch.member_name if node.setup is not None else node.address)
