"""Adds the machines that run an API server without etcd to a `Target`, with the ssh settings of the etcd nodes."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing

from etcd_dr.concurrency import run_all
from etcd_dr.config.node_flags import parse_nodes
from etcd_dr.config.target import Target
from etcd_dr.domain.members.urls import url_host_port
from etcd_dr.errors import NodeError
from etcd_dr.ports.context import Context
from etcd_dr.ports.control_plane import Node
from etcd_dr.wiring.members import connect_etcd
from etcd_dr.wiring.nodes import open_control_plane
from etcd_dr.workflows.nodes.api_servers import read_api_server_addresses

_NODE_SECONDS = 30.0


def with_api_servers(target: Target, addresses: Mapping[str, str]) -> Target:
    """Add the nodes that the target does not have yet. `addresses` is keyed by node name."""
    section = target.control_plane
    if section is None or not addresses:
        return target
    known = {node.name for node in section.nodes}
    added = parse_nodes((f"{name}={addresses[name]}" for name in addresses if name not in known), flag="API server")
    kept = [node for node in section.nodes if all((node.address or node.name) != new.address for new in added)]
    return target.replace(control_plane=section.model_copy(update={"nodes": (*kept, *added)}))


def read_live_addresses(target: Target, context: Context) -> tuple[str, ...]:
    """Query the members on the discovered nodes, without waiting for machines that are down or blank."""
    if target.etcd is None:
        return ()
    absent = [node for node in target.discovered_nodes if node.setup is None or node.is_new]
    hosts = {host for node in absent for host in (node.address, *node.hosts)}
    endpoints = [url for url in target.etcd.endpoints if url_host_port(url)[0] not in hosts]
    return read_api_server_addresses(connect_etcd(target.etcd, context), endpoints) if endpoints else ()


def probe_api_servers(target: Target, addresses: Mapping[str, str], context: Context) -> dict[str, bool | NodeError]:
    """Return whether each machine runs an API server without etcd, or else why it cannot be inspected."""

    def probe(node: Node) -> tuple[str, bool | NodeError]:
        try:
            return node.name, node.inspect(deadline=_NODE_SECONDS).is_api_server_only
        except NodeError as error:
            return node.name, error

    with closing(open_control_plane(with_api_servers(target, addresses), context)) as control_plane:
        return dict(run_all(probe, [node for node in control_plane.nodes if node.name in addresses]))
