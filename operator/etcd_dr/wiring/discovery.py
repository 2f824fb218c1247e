"""Detects a cluster's nodes, endpoints and client certificate, and adds them to the `Target` settings.

The values are detected by inspecting the nodes. Settings from a configuration file, flags or ETCDCTL_* variables always
take precedence over detected values.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from socket import gaierror
from typing import Any
from urllib.parse import urlsplit

from etcd_dr.adapters.connections import Endpoint, TunneledEtcd, parse_endpoint
from etcd_dr.adapters.nodes.client_certificate import ClientTls, read_client_tls
from etcd_dr.adapters.nodes.member_files import read_member_list
from etcd_dr.adapters.nodes.shell import NodeSession, Shell, SshShell
from etcd_dr.adapters.nodes.ssh_tunnel import SshTunnel, allows_forwarding, try_direct_connection
from etcd_dr.adapters.nodes.this_host import open_shell
from etcd_dr.concurrency import run_all
from etcd_dr.config.connections import (
    ControlPlaneSection,
    EtcdSection,
    LocalNodeSection,
    NodeSection,
    SshSection,
)
from etcd_dr.config.target import Target
from etcd_dr.domain.cluster import Member
from etcd_dr.domain.health.faults import check_peer_urls
from etcd_dr.domain.members.urls import is_loopback, url_host_port
from etcd_dr.domain.nodes.discovery import (
    CLIENT_PORT,
    DetectionRequest,
    DiscoveredNode,
    NodeSetup,
    node_name,
    preferred_url,
    routable_hosts,
)
from etcd_dr.domain.nodes.lost_addresses import find_lost_addresses
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.text import join_host_port
from etcd_dr.errors import ConfigError, EtcdError, Failure, MemberUnreachable, NodeError
from etcd_dr.ports.context import Context
from etcd_dr.wiring.members import connect_etcd
from etcd_dr.wiring.nodes import open_nodes
from etcd_dr.wiring.platforms import detect_setup, shell_wiring
from etcd_dr.workflows.nodes.discover import NodeDiscoveryResult

WithEndpoints = Callable[[Sequence[str]], Target]
"""A function that builds the `Target` as if the user had also specified the given endpoints."""
_NODE_SECONDS = 30.0
_MEMBER_LIST_SECONDS = 2.0
_PARALLEL_CONNECTIONS = 8


class ClusterDetector:
    """A `NodeInspector` that also builds a `Target` from the discovered cluster.

    If `inspects_this_host` is false, this machine is never treated as a node. Keep the detector open as long as the
    target is in use, because the target's tunnels use the detector's SSH connections.

    For a recovery, `stored_urls` returns the member URLs in the newest snapshot. They identify the cluster's unit on a
    node that has several.
    """

    def __init__(
        self,
        target: Target,
        context: Context,
        *,
        with_endpoints: WithEndpoints,
        inspects_this_host: bool,
        stored_urls: Callable[[], Collection[str]] | None = None,
    ) -> None:
        self._target = target
        self._context = context
        self._with_endpoints = with_endpoints
        self._inspects_this_host = inspects_this_host
        self._configured_endpoints = target.etcd.endpoints if target.etcd is not None else ()
        self._ssh = target.ssh or SshSection.model_construct()
        self._shells: dict[str, Shell] = {}
        self._is_tunneled: dict[str, bool] = {}
        self._reports: dict[str, NodeReport | None] = {}
        self._tls = ClientTls()
        self._stored_urls = stored_urls
        self.uncertain_local_node: DiscoveredNode | None = None

    def close(self) -> None:
        for shell in self._shells.values():
            shell.close()

    def inspect_this_host(self) -> DiscoveredNode | None:
        if not self._inspects_this_host:
            return None
        node = self.inspect(DiscoveredNode("local", "localhost", is_local=True))
        if node.is_uncertain:
            self.uncertain_local_node = replace(node, name="this host")
        if node.setup is None or not shell_wiring(node.setup.platform).can_be_this_host():
            return None
        launch = node.setup.launch
        address = next(iter(routable_hosts((*launch.client_urls, *launch.peer_urls))), node.address)
        return replace(node, name=node_name(launch.member_name), address=address)

    def inspect(self, node: DiscoveredNode) -> DiscoveredNode:
        request = DetectionRequest(
            cluster_urls=lambda: self._configured_endpoints or (self._stored_urls or tuple)(),
            is_for_recovery=self._stored_urls is not None,
            host="" if node.is_local else node.address.rpartition("@")[2],
            is_new=node.is_new,
        )
        try:
            setup = detect_setup(self._start_session(node), request)
        except NodeError as error:
            return replace(node, error=error)
        return node.with_setup(setup) if isinstance(setup, NodeSetup) else replace(node, server=setup)

    def members_on_disk(self, node: DiscoveredNode) -> Sequence[Member]:
        if node.setup is None:
            return ()
        control_plane = open_nodes(self._control_plane([node]), self._context.cancellation)
        with closing(control_plane), suppress(NodeError):
            if members := read_member_list(control_plane.nodes[0].member_files(deadline=_NODE_SECONDS)):
                return self._with_current_urls(members, [node])
        return [Member(0, name, urls, ()) for name, urls in node.setup.launch.initial_members.items()]

    def member_lists(self, nodes: Sequence[DiscoveredNode]) -> Sequence[Sequence[Member]]:
        etcd = self._etcd_target(NodeDiscoveryResult(tuple(nodes))).etcd
        if etcd is None:
            return ()
        connector = connect_etcd(etcd, self._context)

        def query(endpoint: str) -> Sequence[Member]:
            try:
                with closing(connector.connect(endpoint)) as member:
                    return member.member_list(linearizable=False, deadline=_MEMBER_LIST_SECONDS).members
            except (EtcdError, ConfigError):
                return ()  # the command itself connects to this member later, and reports the cause

        lists = run_all(query, etcd.endpoints, limit=_PARALLEL_CONNECTIONS)
        return [self._with_current_urls(members, nodes) for members in lists if members]

    def _with_current_urls(self, members: Sequence[Member], nodes: Sequence[DiscoveredNode]) -> Sequence[Member]:
        """Add the configured client URLs to each member whose node has a new address.

        The member's old address would otherwise appear to be another node.
        """
        result = list(members)
        for node in nodes:
            if node.setup is None or any(map(node.runs_member, members)):
                continue
            launch = node.setup.launch
            for index, member in enumerate(members):
                if member.name == launch.member_name and self._has_moved(member, node):
                    result[index] = replace(member, client_urls=(*launch.client_urls, *member.client_urls))
        return result

    def _has_moved(self, member: Member, node: DiscoveredNode) -> bool:
        report = self._read_report(node)
        if report is None or report.data is None or report.data.member_id != member.id:
            return False
        return bool(check_peer_urls(report, listed=member.peer_urls).stale_urls)

    def _has_lost_address(self, node: DiscoveredNode) -> bool:
        report = self._read_report(node)
        return report is not None and bool(find_lost_addresses(report))

    def _read_report(self, node: DiscoveredNode) -> NodeReport | None:
        if node.address not in self._reports:
            self._reports[node.address] = None
            control_plane = open_nodes(self._control_plane([node]), self._context.cancellation)
            with closing(control_plane), suppress(NodeError, ConfigError):
                self._reports[node.address] = control_plane.nodes[0].inspect(deadline=_NODE_SECONDS)
        return self._reports[node.address]

    def target_for(self, discovery: NodeDiscoveryResult, *, adds_endpoints: bool = True) -> Target:
        """Return a copy of the target that includes the discovered nodes.

        etcd must have been detected on at least one node. If `adds_endpoints` is set, missing member endpoints are
        added. Raises ConfigError if the nodes use different etcd deployment types.
        """
        target = self._etcd_target(discovery)
        if target.etcd is not None and self._configured_endpoints and not adds_endpoints:
            target = target.replace(etcd=target.etcd.model_copy(update={"endpoints": self._configured_endpoints}))
        new_nodes = tuple(_section_of(node) for node in discovery.nodes if node.is_new)
        return target.replace(
            control_plane=self._control_plane(discovery.nodes), new_nodes=new_nodes, discovered_nodes=discovery.nodes
        )

    def unreachable_endpoints(self, nodes: Sequence[DiscoveredNode]) -> list[str]:
        unreachable = []
        needs_tunnel = run_all(self._needs_tunnel, nodes, limit=_PARALLEL_CONNECTIONS)
        for node, is_tunneled in zip(nodes, needs_tunnel, strict=True):
            endpoint = _endpoint_of(node)
            if endpoint is None or node.is_local or is_tunneled:
                continue
            error = None if is_loopback(endpoint.url) else try_direct_connection(endpoint)
            is_blocked = is_loopback(endpoint.url) or not isinstance(error, ConnectionRefusedError | None)
            if is_blocked and not self._has_lost_address(node):  # The assessment explains a lost address.
                unreachable.append(endpoint.url)
        return unreachable

    def _etcd_target(self, discovery: NodeDiscoveryResult) -> Target:
        endpoints = self._endpoints(discovery)
        if not endpoints:
            return self._target
        target = self._target if self._configured_endpoints else self._with_endpoints(endpoints)
        settings: dict[str, Any] = {"endpoints": tuple(endpoints)}
        etcd = target.require_etcd()
        if any(url.startswith("https:") for url in endpoints) and None in (etcd.cacert, etcd.cert):
            tls = self._client_tls(discovery.nodes)
            if etcd.cacert is None:
                settings["cacert"] = tls.cacert
            if etcd.cert is None:
                settings |= {"cert": tls.cert, "key": tls.key}
        return target.replace(etcd=self._with_tunnels(etcd.model_copy(update=settings), discovery.nodes))

    def _endpoints(self, discovery: NodeDiscoveryResult) -> list[str]:
        endpoints = list(self._configured_endpoints)
        configured_hosts = set(routable_hosts(endpoints))
        is_local_configured = any(map(is_loopback, endpoints))
        known_urls = [endpoint.url for node in discovery.nodes if (endpoint := _endpoint_of(node)) is not None]
        for node in discovery.nodes:
            if configured_hosts & {node.address, *node.hosts} or (node.is_local and is_local_configured):
                continue
            member_urls = [
                preferred_url(member.client_urls) for member in discovery.members if node.runs_member(member)
            ]
            if (endpoint := _endpoint_of(node)) is not None:
                endpoints.append(endpoint.url)
            elif not any(member_urls) and known_urls and not node.is_api_server_only:
                # Client URLs in the store are not trusted. Assume that the node uses the same port as the others.
                example = urlsplit(known_urls[0])
                endpoints.append(f"{example.scheme}://{join_host_port(node.address, example.port or CLIENT_PORT)}")
            endpoints += [url for url in member_urls if url and (endpoint is None or len(member_urls) > 1)]
        return list(dict.fromkeys(endpoints))

    def _client_tls(self, nodes: Sequence[DiscoveredNode]) -> ClientTls:
        for node in sorted(nodes, key=lambda node: not node.is_local):
            if node.setup is not None and not self._tls.is_usable:
                with suppress(NodeError):
                    now = self._context.clock.now()
                    files = node.setup.client_files
                    tls = read_client_tls(self._start_session(node), files, is_local=node.is_local, now=now)
                    self._tls = self._tls.or_better(tls)
        return self._tls

    def _with_tunnels(self, etcd: EtcdSection, nodes: Sequence[DiscoveredNode]) -> EtcdSection:
        needs_tunnel = run_all(self._needs_tunnel, nodes, limit=_PARALLEL_CONNECTIONS)
        tunneled = [node for node, is_needed in zip(nodes, needs_tunnel, strict=True) if is_needed]
        shells: dict[str, SshShell] = {}
        for node in tunneled:
            shell = self._shell(node)
            endpoint = _endpoint_of(node)
            if isinstance(shell, SshShell) and endpoint is not None:
                shells |= dict.fromkeys((endpoint.host, *node.hosts), shell)
        if not shells:
            return etcd

        def tunnel_to(endpoint: Endpoint) -> SshTunnel | None:
            shell = shells.get(url_host_port(endpoint.url)[0])
            return SshTunnel(shell, endpoint) if shell is not None else None

        return TunneledEtcd.model_construct({*etcd.model_fields_set}, **dict(etcd), tunnel_to=tunnel_to)

    def _needs_tunnel(self, node: DiscoveredNode) -> bool:
        """Return whether to connect to the node's etcd member through an SSH tunnel.

        A tunnel is used if the direct connection fails for any reason. "Connection refused" can come from a firewall
        instead of a stopped etcd. In that case, the restored member could not be verified without a tunnel.
        """
        endpoint = _endpoint_of(node)
        if endpoint is None or not isinstance(shell := self._shell(node), SshShell):
            return False
        if node.address not in self._is_tunneled:
            is_direct = not is_loopback(endpoint.url) and try_direct_connection(endpoint) is None
            cancellation = self._context.cancellation
            self._is_tunneled[node.address] = not is_direct and allows_forwarding(shell, endpoint, cancellation)
        return self._is_tunneled[node.address]

    def _control_plane(self, nodes: Sequence[DiscoveredNode]) -> ControlPlaneSection:
        setups = {node.name: node.setup for node in nodes if node.setup is not None}
        # A blank machine that has kubeadm does not make this a kubeadm cluster.
        setups = {name: setup for name, setup in setups.items() if not setup.is_planned} or setups
        setup = next(iter(setups.values()))
        if not all(map(setup.is_compatible_with, setups.values())):
            differences = "; ".join(f"{name} runs etcd as {setup.description}" for name, setup in setups.items())
            raise ConfigError(
                f"the nodes do not all run etcd in the same way: {differences}",
                next_step="Use --ssh-node ADDRESS to select nodes with the same etcd deployment type.",
            )
        section = ControlPlaneSection(platform=setup.platform, nodes=tuple(map(_section_of, nodes)), ssh=self._ssh)
        return shell_wiring(setup.platform).with_detected_settings(section, setups)

    def _start_session(self, node: DiscoveredNode) -> NodeSession:
        return NodeSession.start(self._shell(node), deadline=_NODE_SECONDS)

    def _shell(self, node: DiscoveredNode) -> Shell:
        if node.address not in self._shells:
            self._shells[node.address] = open_shell(_section_of(node), self._ssh, self._context.cancellation)
        return self._shells[node.address]


def probe_client_port(node: DiscoveredNode) -> Failure | None:
    """Return a failure if no machine responds at etcd's default port. A refused connection is a response."""
    with suppress(ConfigError, UnicodeError):
        error = try_direct_connection(parse_endpoint(f"http://{join_host_port(node.address, CLIENT_PORT)}"))
        if not isinstance(error, ConnectionError | gaierror | None):  # Only ssh can resolve an alias.
            return Failure.of(MemberUnreachable(f"cannot connect: {error.strerror or error}"))
    return None


def _section_of(node: DiscoveredNode) -> NodeSection:
    section_type = LocalNodeSection if node.is_local else NodeSection
    return section_type(name=node.name or node_name(node.address), address=node.address)


def _endpoint_of(node: DiscoveredNode) -> Endpoint | None:
    url = preferred_url(node.setup.launch.client_urls) if node.setup is not None else None
    with suppress(ConfigError):
        return parse_endpoint(url) if url is not None else None
    return None
