"""Read-only operations for discovering a cluster's nodes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from etcd_dr.domain.cluster import Member
from etcd_dr.domain.nodes.discovery import DiscoveredNode


class NodeInspector(Protocol):
    """Inspects nodes and queries their members. Every method may raise Cancelled."""

    def inspect_this_host(self) -> DiscoveredNode | None:
        """Inspect the local machine, or return None if it has no readable etcd static pod or systemd unit."""

    def inspect(self, node: DiscoveredNode) -> DiscoveredNode:
        """Log in to a node and return the node object updated with its etcd configuration.

        If the configuration cannot be read, the result contains the error instead.
        """

    def members_on_disk(self, node: DiscoveredNode) -> Sequence[Member]:
        """Return the member list from the database of an inspected node.

        If that list is unavailable, the members are taken from etcd's --initial-cluster setting.
        """

    def member_lists(self, nodes: Sequence[DiscoveredNode]) -> Sequence[Sequence[Member]]:
        """Query the members on these nodes or at the configured endpoints, and return their member lists.

        Members that do not respond are skipped.
        """
