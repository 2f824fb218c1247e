"""Finds members that joined after the last snapshot, from what the nodes' settings and logs say about their peers.

Such a mention may be outdated, so it counts only if a member at that address responds and lists one of the nodes.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from urllib.parse import urlsplit

from etcd_dr.domain.members.observation import EndpointObservation, Observation
from etcd_dr.domain.members.urls import is_loopback, url_host_port
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.recovery.assessment import NodeInspection
from etcd_dr.domain.snapshots.machines import MachineMatch, match_machines

_LOGGED_PEER = re.compile(r'"(?:added-peer-peer|remote-peer)-urls":\["(https?://[\w.:\[\]-]+)"')
_MAX_ENDPOINTS = 16


def possible_peer_endpoints(inspections: Sequence[NodeInspection], observation: Observation) -> list[str]:
    """Return the client URLs to try. There are none if a responding member already knows other members."""
    lists = (endpoint.members.value for endpoint in observation.endpoints)
    if any(members is not None and len(members.members) > 1 for members in lists):
        return []
    known_hosts = {url_host_port(endpoint.endpoint)[0] for endpoint in observation.endpoints}
    for launch in filter(None, (inspection.launch for inspection in inspections)):
        known_hosts.update(url_host_port(url)[0] for url in (*launch.peer_urls, *launch.client_urls))
    reports = filter(None, (inspection.report for inspection in inspections))
    urls = dict.fromkeys(url for report in reports for url in _mentioned_client_urls(report))
    return [url for url in urls if url_host_port(url)[0] not in known_hosts][:_MAX_ENDPOINTS]


def _mentioned_client_urls(report: NodeReport) -> Iterator[str]:
    """A peer is assumed to serve clients with the same scheme and port as the node that mentions it."""
    if report.api_server is not None:
        yield from (url for url in report.api_server.etcd_servers if not is_loopback(url))
    if report.etcd is None or not report.etcd.client_urls:
        return
    own_url = report.etcd.client_urls[0]
    configured = (url for urls in report.etcd.initial_members.values() for url in urls)
    for peer_url in (*configured, *_LOGGED_PEER.findall("\n".join(report.log_tail))):
        try:
            host = url_host_port(peer_url)[0]
        except ValueError:
            continue
        if host:
            yield f"{urlsplit(own_url).scheme}://{f'[{host}]' if ':' in host else host}:{url_host_port(own_url)[1]}"


def lists_any_node(endpoint: EndpointObservation, inspections: Sequence[NodeInspection]) -> bool:
    members = endpoint.members.value
    launches = [inspection.launch for inspection in inspections if inspection.launch is not None]
    return members is not None and match_machines(members.members, launches) > MachineMatch.UNKNOWN
