"""Detects that etcd is configured to listen on an IP address that its node does not have.

Only listeners count, because an advertised address may belong to a NAT gateway. Host names are not resolved.
"""

from __future__ import annotations

from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from urllib.parse import urlsplit

from etcd_dr.domain.nodes.etcd import LISTENER_FLAGS, LaunchConfig
from etcd_dr.domain.nodes.report import NodeReport

_IpAddress = IPv4Address | IPv6Address
_USUAL_PREFIX_LENGTHS = {4: 24, 6: 64}
_MAX_LISTED = 4


@dataclass(frozen=True, slots=True)
class LostAddress:
    """An address in etcd's `flags` that the node does not have.

    `current` contains the node's addresses, most similar first. `successor` is the one that has evidently replaced the
    configured address, or an empty string if that is unclear. `spelling` is the configured address as it is written
    in the settings, because an IPv6 address has several forms.
    """

    configured: str
    spelling: str
    flags: tuple[str, ...]
    current: tuple[str, ...]
    successor: str = ""

    @property
    def description(self) -> str:
        addresses = self.successor or ", ".join(self.current[:_MAX_LISTED]) or "no address other than loopback"
        if not self.successor and len(self.current) > _MAX_LISTED:
            addresses += f" and {len(self.current) - _MAX_LISTED} more"
        flags = ", ".join(f"--{flag}" for flag in self.flags)
        return f"etcd is configured to listen on {self.configured} ({flags}), but the node now has {addresses}"


def find_lost_addresses(node: NodeReport) -> tuple[LostAddress, ...]:
    """Return the addresses that etcd cannot bind. The result is empty if the node's addresses are unknown."""
    launch = node.etcd
    if launch is None or launch.uncertainty or node.is_blank or node.addresses is None:
        return ()
    own = {address for address in map(_parse_address, node.addresses) if address is not None}
    flags_by_address: dict[_IpAddress, list[str]] = {}
    for flag in LISTENER_FLAGS:
        for address in _addresses_in(launch, flag):
            is_special = address.is_loopback or address.is_unspecified
            if address.version in node.checked_ip_versions and not is_special and address not in own:
                flags_by_address.setdefault(address, []).append(flag)
    usable = [address for address in own if not address.is_loopback and not address.is_link_local]
    return tuple(_describe(address, flags, usable, launch) for address, flags in flags_by_address.items())


def _describe(lost: _IpAddress, flags: list[str], usable: list[_IpAddress], launch: LaunchConfig) -> LostAddress:
    current = sorted(usable, key=lambda address: (address.version != lost.version, int(address) ^ int(lost)))
    same_version = [address for address in current if address.version == lost.version]
    network = ip_network((lost, _USUAL_PREFIX_LENGTHS[lost.version]), strict=False)
    neighbors = [address for address in same_version if address in network]
    configured = {address for flag in LISTENER_FLAGS for address in _addresses_in(launch, flag)}
    in_use = [address for address in neighbors if address in configured]
    successor = next((str(group[0]) for group in (same_version, neighbors, in_use) if len(group) == 1), "")
    spelling = _addresses_in(launch, flags[0])[lost]
    return LostAddress(str(lost), spelling, tuple(flags), tuple(map(str, current)), successor)


def _addresses_in(launch: LaunchConfig, flag: str) -> dict[_IpAddress, str]:
    """Return the IP addresses in a flag's URLs, with their spellings."""
    addresses = {}
    for url in launch.urls(flag):
        try:
            host = (urlsplit(url).hostname or "") if url.startswith("http") else ""
        except ValueError:  # etcd reports a malformed URL itself.
            continue
        if (address := _parse_address(host)) is not None:
            addresses[address] = host
    return addresses


def _parse_address(text: str) -> _IpAddress | None:
    try:
        address = ip_address(text.partition("%")[0])  # Remove an IPv6 zone.
    except ValueError:
        return None
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address
