"""The detected setup of a node that runs etcd as a static pod."""

from __future__ import annotations

from etcd_dr.domain.nodes.discovery import NodeSetup


class StaticPodSetup(NodeSetup):
    """A setup whose `location` is the static pod directory."""

    platform = "static-pod"

    @property
    def description(self) -> str:
        return f"a static pod in {self.location}"
