"""Recognizes a cluster's machines by the URLs of their members.

Client URLs are the best evidence, because a member publishes them whenever it starts. Peer URLs are stored in the data,
so a copied disk keeps them. etcd's default URLs are the same on every machine and identify none. A loopback client
URL with another port can also exist on any machine, so it counts only if the peer URLs do not name a machine either.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from enum import IntEnum
from itertools import product
from typing import Protocol

from etcd_dr.domain.members.urls import HostPort, is_loopback, url_host_port

_DEFAULT_PORTS = (2379, 2380)


class MemberUrls(Protocol):
    @property
    def peer_urls(self) -> tuple[str, ...]: ...

    @property
    def client_urls(self) -> tuple[str, ...]: ...


class MachineMatch(IntEnum):
    """The evidence that two member lists have a machine in common, from weakest to strongest."""

    NONE = 0
    UNKNOWN = 1
    PEER_URL = 2
    CLIENT_URL = 3


def match_machines(earlier: Sequence[MemberUrls], later: Sequence[MemberUrls]) -> MachineMatch:
    return max((_match_members(*pair) for pair in product(earlier, later)), default=MachineMatch.UNKNOWN)


def _match_members(earlier: MemberUrls, later: MemberUrls) -> MachineMatch:
    old_clients, new_clients = _client_addresses(earlier), _addresses(later.client_urls)
    old_peers, new_peers = _addresses(earlier.peer_urls), _addresses(later.peer_urls)
    if old_clients & new_clients:
        return MachineMatch.CLIENT_URL
    if old_peers & new_peers:
        # A pod can have a stable name for its peers, and a changing IP address for its clients.
        had_one_host = not {host for host, _ in old_peers}.isdisjoint(host for host, _ in old_clients)
        return MachineMatch.NONE if had_one_host and new_clients else MachineMatch.PEER_URL
    is_comparable = (old_clients and new_clients) or (old_peers and new_peers)
    return MachineMatch.NONE if is_comparable else MachineMatch.UNKNOWN


def machine_hosts(members: Iterable[MemberUrls]) -> list[str]:
    return sorted({host for m in members for host, _ in _client_addresses(m) or _addresses(m.peer_urls)})


def _client_addresses(member: MemberUrls) -> set[HostPort]:
    is_local_member = all(map(_is_local_url, member.peer_urls))
    return _addresses(url for url in member.client_urls if is_local_member or not _is_local_url(url))


def _addresses(urls: Iterable[str]) -> set[HostPort]:
    try:
        return {url_host_port(url) for url in urls if not is_generic_url(url)}
    except ValueError:  # An edited manifest must not make the other snapshots unreadable.
        return set()


def is_generic_url(url: str) -> bool:
    return url_host_port(url)[1] in _DEFAULT_PORTS and _is_local_url(url)


def _is_local_url(url: str) -> bool:
    try:
        return is_loopback(url) or url_host_port(url)[0] in ("0.0.0.0", "::")  # noqa: S104 - only compared
    except ValueError:
        return False
