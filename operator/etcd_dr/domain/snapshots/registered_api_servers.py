"""Lists the API servers that have registered themselves in a cluster's data.

The live `masterleases` keys are preferred, then those in the newest snapshot, and then its control-plane Nodes. The
Endpoints of the `kubernetes` Service add nothing, because the API servers derive them from these keys.

A manifest can be forged, so only IP addresses and valid Node names are accepted from it.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from ipaddress import ip_address

from etcd_dr.domain.nodes.discovery import hosts_of
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.stale_state import (
    MAX_STALE_ENTRIES,
    StaleKubernetesState,
    is_kubernetes_name,
    parse_masterlease_address,
)


@dataclass(frozen=True, slots=True)
class RegisteredApiServer:
    """An API server that the data refers to.

    Attributes:
        name: The name of its Node, or an empty string.
        hosts: All known names and addresses of its machine.
        has_lease: False if the only evidence is a Node, which can outlive its machine.
        had_member: Whether the snapshot lists an etcd member on the same machine.
    """

    name: str
    address: str
    hosts: frozenset[str]
    has_lease: bool
    had_member: bool

    @property
    def label(self) -> str:
        return f"{self.name} ({self.address})" if self.name else self.address

    def is_on(self, hosts: Collection[str]) -> bool:
        return not self.hosts.isdisjoint(hosts)


def find_registered_api_servers(live_addresses: Sequence[str], manifest: Manifest | None) -> list[RegisteredApiServer]:
    expects = manifest.expects if manifest is not None else None
    state = (expects.left if expects is not None else None) or StaleKubernetesState()
    members = manifest.topology if manifest is not None else ()
    member_hosts = {host for member in members for host in (member.name, *hosts_of(member))}
    nodes = [node for node in state.nodes if is_kubernetes_name(node.name)]

    unleased = [parse_masterlease_address(key) for key in state.addresses]
    leased = [address for address in live_addresses if address not in unleased] or state.api_servers
    of_nodes = [next(filter(_is_ip_address, node.addresses), "") for node in nodes]
    servers = []
    for address in dict.fromkeys(filter(_is_ip_address, leased or of_nodes or unleased)):
        node = next((node for node in nodes if address in node.addresses), None)
        hosts = frozenset((node.name, *node.addresses) if node else (address,))
        servers.append(
            RegisteredApiServer(
                node.name if node else "", address, hosts, has_lease=bool(leased), had_member=bool(hosts & member_hosts)
            )
        )
    return servers[:MAX_STALE_ENTRIES]


def _is_ip_address(text: str) -> bool:
    try:
        ip_address(text)
    except ValueError:
        return False
    return "%" not in text  # An IPv6 zone can be any text.
