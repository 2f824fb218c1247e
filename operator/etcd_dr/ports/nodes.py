"""The nodes of a `control_plane` section, which support both recoveries and `etcd-dr doctor`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from etcd_dr.ports.control_plane import ControlPlane, DiagnosableNode, Node


class ConfiguredNode(Node, DiagnosableNode, Protocol):
    """A node that can be both controlled and diagnosed."""


class ConfiguredNodes(ControlPlane, Protocol):
    @property
    def nodes(self) -> Sequence[ConfiguredNode]: ...
