"""The operations that are needed to find the nodes of a cluster. None of them changes anything."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from etcd_dr.domain.cluster import Member
from etcd_dr.domain.nodes.discovery import DiscoveredNode


class NodeInspector(Protocol):
    """Inspects nodes and queries their members. Every method may raise Cancelled."""

    def inspect_this_host(self) -> DiscoveredNode | None:
        """Return this machine as a node, or None if no static pod or unit for etcd is readable here."""

    def inspect(self, node: DiscoveredNode) -> DiscoveredNode:
        """Log in to a node and return it with its setup, or with the error that prevented reading it."""

    def members_on_disk(self, node: DiscoveredNode) -> Sequence[Member]:
        """Return the member list in an inspected node's database, or else its --initial-cluster."""

    def member_lists(self, nodes: Sequence[DiscoveredNode]) -> Sequence[Sequence[Member]]:
        """Return the member list of each member that responds, on these nodes or at the configured endpoints."""
