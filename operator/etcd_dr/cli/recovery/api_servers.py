"""Discovers the API servers on machines without etcd, if the user has not listed the nodes.

As with the etcd nodes, an address from a running member is trusted, and an address from the store must be confirmed.
An API server that is not confirmed or not reachable is skipped, and the plan names it.
"""

from __future__ import annotations

from collections.abc import Sequence

from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.output import Screen, draw, table
from etcd_dr.cli.recovery.prompts import Prompter
from etcd_dr.config.target import Target
from etcd_dr.domain.nodes.discovery import DiscoveredNode, node_name
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.registered_api_servers import find_registered_api_servers
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.errors import NodeError
from etcd_dr.hints import hint
from etcd_dr.ports.context import Context
from etcd_dr.wiring.api_servers import probe_api_servers, read_live_addresses


def separate_api_servers(
    etcd_nodes: Sequence[DiscoveredNode], manifest: Manifest | None, live_addresses: Sequence[str] = ()
) -> list[DiscoveredNode]:
    etcd_hosts = {host for node in etcd_nodes for host in (node.name, node.address, *node.hosts)}
    return [
        DiscoveredNode(node_name(server.name or server.address), server.address)
        for server in find_registered_api_servers(live_addresses, manifest)
        if not server.is_on(etcd_hosts) and (not server.had_member or server.address in live_addresses)
    ]


def discover_api_servers(
    invocation: Invocation,
    target: Target,
    manifest: Manifest | None,
    context: Context,
    *,
    confirmed: Sequence[DiscoveredNode],
    may_prompt: bool,
) -> dict[str, str]:
    """Return the address of each separate API server that can be controlled, by node name."""
    live_addresses = read_live_addresses(target, context)
    servers = separate_api_servers(target.discovered_nodes, manifest, live_addresses)
    stored = [server for server in servers if server.address not in live_addresses and server not in confirmed]
    if stored and not (may_prompt and invocation.stdin.isatty() and _confirm(invocation, stored, context)):
        servers = [server for server in servers if server not in stored]
    if not servers:
        return {}

    addresses = {server.name: server.address for server in servers}
    results = probe_api_servers(target, addresses, context)
    for name, result in results.items():
        if isinstance(result, NodeError):
            problem = escape_unprintable(result.message)
            invocation.warn(hint(f"cannot inspect the API server on {name}: {problem}", result.next_step))
    usable = {name: address for name, address in addresses.items() if results[name] is True}
    if usable:
        invocation.note(f"detected kube-apiserver on {', '.join(usable)}")
    return usable


def _confirm(invocation: Invocation, servers: Sequence[DiscoveredNode], context: Context) -> bool:
    screen = Screen(invocation.stderr)
    draw(screen, table(("API SERVER", "ADDRESS"), [(server.name, server.address) for server in servers]))
    screen.line(
        "These addresses come from the store, and can be modified by anyone with write access to it. If you answer "
        "no, the command continues, but you must restart these API servers yourself."
    )
    prompter = Prompter(invocation.stdin, screen, subject="", cancellation=context.cancellation, retry_command="")
    return prompter.choose("Connect to these nodes over SSH?", ("yes", "no")) == "yes"
