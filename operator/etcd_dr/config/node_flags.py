"""Parses the nodes in `--ssh-node` and `--new-node`, and combines new machines with the known nodes."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from pydantic import ValidationError

from etcd_dr.config.connections import NodeSection
from etcd_dr.config.fields import STRAY_CHARACTERS
from etcd_dr.config.target import Target
from etcd_dr.domain.nodes.discovery import node_name
from etcd_dr.errors import UsageError


def parse_nodes(values: Iterable[str], *, flag: str) -> tuple[NodeSection, ...]:
    """Parse comma-separated values of the form `[NAME=]ADDRESS`. Omitted names are empty. Raises UsageError."""
    nodes: list[NodeSection] = []
    parts = (part.strip(STRAY_CHARACTERS) for value in values for part in value.split(","))
    for text in filter(None, parts):
        name, _, address = text.rpartition("=")
        try:
            node = NodeSection(name=name or "unnamed", address=address)
        except ValidationError as error:
            raise UsageError(
                "invalid node name or address",
                subject=f"{flag} {text[:80]}",
                next_step="Specify ADDRESS or NAME=ADDRESS, such as cp1=10.0.0.1. To use another port, add "
                "--ssh-option Port=2222.",
            ) from error
        if any(node.address == other.address or (name and name == other.name) for other in nodes):
            raise UsageError(
                "the node is specified more than once", subject=f"{flag} {text}", next_step="Specify each node once."
            )
        nodes.append(node.model_copy(update={"name": name}))
    return tuple(nodes)


def with_new_nodes(target: Target, new_nodes: Sequence[NodeSection]) -> Target:
    """Add blank machines to the target, and to its configured nodes if it has any. Raises UsageError."""
    section = target.control_plane
    if not new_nodes:
        return target
    if target.server is not None or (section is not None and section.platform in ("local", "pods")):
        platform = target.server.distribution.program if target.server is not None else target.platform
        raise UsageError(f"new machines cannot be added on the platform {platform}", next_step="Remove --new-node.")
    if section is None:
        return target.replace(new_nodes=tuple(new_nodes))

    named = [node.model_copy(update={"name": node.name or node_name(node.address or "")}) for node in new_nodes]
    old_nodes = []
    for node in section.nodes:
        address = node.address or node.name
        if any(new.address == address for new in named):
            continue
        # The old machine is still inspected, because it may be running. Its address becomes its name.
        name = node_name(address) if any(new.name == node.name for new in named) else node.name
        old_nodes.append(node.model_copy(update={"name": name, "address": address}))
    return target.replace(
        new_nodes=tuple(named), control_plane=section.model_copy(update={"nodes": (*old_nodes, *named)})
    )
