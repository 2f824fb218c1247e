"""Resolves the connection settings and the network routes of etcd members."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

from etcd_dr.adapters.connections import Endpoint, TunneledEtcd, parse_endpoint
from etcd_dr.config.connections import EtcdInPods, EtcdSection
from etcd_dr.domain.cluster import Member

ListMembers = Callable[[str], Sequence[Member]]
"""Returns the member list that an endpoint reports, or an empty list if the endpoint does not respond."""


class MemberRoutes:
    """The addresses, credentials and routes of one cluster's members. By default, they are the configured ones."""

    def __init__(self, configured: EtcdSection) -> None:
        self._configured = configured

    def section(self) -> EtcdSection:
        """Return the settings, including discovered values. Raises ConfigError or MemberNotAsked if discovery failed."""
        return self._configured

    def endpoints(self, list_members: ListMembers) -> tuple[str, ...]:
        """Return the members' client URLs. Only the first call may wait for the members to respond."""
        return self._configured.endpoints

    def locate(self, endpoint: Endpoint) -> Endpoint:
        """Return the endpoint with the alias or the tunnel through which this machine reaches it."""
        if isinstance(self._configured, TunneledEtcd):
            return replace(endpoint, tunnel=self._configured.tunnel_to(endpoint))
        return endpoint

    @property
    def is_forwarded(self) -> bool:
        """Whether connections go through a tunnel, and therefore take longer to open."""
        return isinstance(self._configured, TunneledEtcd)

    def raise_if_undiscovered(self) -> None:
        """Raise ConfigError or MemberNotAsked if the settings refer to a cluster by a name that cannot be found."""


def member_routes(section: EtcdSection) -> MemberRoutes:
    """Return the routes to the members. The first call for a cluster may wait for the platform's API."""
    if isinstance(section, EtcdInPods):
        from etcd_dr.adapters.pods import member_routes as pods  # loads the kubernetes library

        return pods.get_shared_members(section)
    if section.needs_kubeadm_discovery:
        from etcd_dr.adapters.kubeadm import member_routes as kubeadm

        return kubeadm.get_shared_members(section)
    return MemberRoutes(section)


def resolve_etcd_settings(section: EtcdSection) -> EtcdSection:
    """Return the settings, including discovered values. Raises ConfigError or MemberNotAsked if discovery failed."""
    return member_routes(section).section()


def resolve_endpoint(section: EtcdSection, url: str) -> Endpoint:
    return member_routes(section).locate(parse_endpoint(url))
