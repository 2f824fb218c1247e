"""Finds the nodes that run an API server without an etcd member, and selects those that a recovery controls."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable

from etcd_dr.domain.nodes.discovery import routable_hosts
from etcd_dr.domain.recovery.assessment import (
    Assessment,
    AssessmentInput,
    KubernetesLayout,
    MemberAssessment,
    NodeInspection,
)
from etcd_dr.domain.recovery.inspection.store_ownership import find_unrelated_cluster_ids
from etcd_dr.domain.snapshots.registered_api_servers import find_registered_api_servers


def find_kubernetes_layout(inputs: AssessmentInput, rows: Iterable[MemberAssessment]) -> KubernetesLayout:
    """Return the layout. `rows` are those of the member table, which has a row for every node."""
    manifest = inputs.snapshots[-1].manifest if inputs.snapshots else None
    expects = manifest.expects if manifest is not None else None
    is_own = expects is not None and not find_unrelated_cluster_ids(inputs)
    registered = find_registered_api_servers(inputs.live_api_servers, manifest if is_own else None)

    def is_separate(node: NodeInspection) -> bool:
        report = node.report
        if node.is_new or (report is not None and (report.etcd is not None or report.launch_advice)):
            return False
        if report is not None and report.is_api_server_only:
            return True
        return any(server.is_on(node_hosts(node)) and not server.had_member for server in registered)

    # Without a member list, every node counts as a voter unless it is known to have no etcd.
    unmatched = [row for row in rows if row.member is None and (row.report is not None or not row.is_voter)]
    nodes = [row.inspection for row in unmatched if row.inspection is not None]
    return KubernetesLayout(
        has_data=bool(registered) or (expects is not None and bool(expects.is_kubernetes)),
        registered=tuple(registered),
        separate_nodes=tuple(filter(is_separate, nodes)),
    )


def node_hosts(node: NodeInspection) -> set[str]:
    """Return the known names and addresses of a node."""
    hosts = {node.node, *re.split(r"[@\s/\[\]]+", node.location)}
    if (report := node.report) is not None:
        hosts.add(report.hostname.lower())
        if server := report.api_server or report.other_api_server:
            hosts |= server.own_addresses
    if node.launch is not None:
        hosts.update(routable_hosts((*node.launch.client_urls, *node.launch.peer_urls)))
    return hosts - {""}


def separate_writers(assessment: Assessment, etcd_nodes: Collection[str]) -> dict[str, tuple[str, ...]]:
    """Return the etcd clients on each separate node whose API server uses a member on one of `etcd_nodes`."""
    urls: list[str] = []
    for member in assessment.members:
        if member.node in etcd_nodes and member.launch is not None and not member.is_blank:
            urls += (*member.launch.client_urls, *member.launch.urls("listen-client-urls"))
    writers = {}
    for node in assessment.kubernetes.separate_nodes if urls else ():
        report = node.report
        if report is None or report.api_server is None or node.node in assessment.kubernetes.obstacles:
            continue
        if report.writers and report.api_server.uses_any(urls):
            writers[node.node] = tuple(report.writers)
    return writers
