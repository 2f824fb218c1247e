"""Decide which Kubernetes nodes belong to a recovered control plane.

Recovered data still lists the Nodes, kube-apiserver pods and Service endpoints of lost machines, and may show them as
ready. A recovery therefore starts from the machines in its plan, and ignores every object that is not theirs.

Machines are identified by the address of their kube-apiserver. The configured name of a machine may differ from its
Node name, and may even be the Node name of a lost machine.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Mapping
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class ApiServerPod:
    """A kube-apiserver mirror pod and the state of its node, as the Kubernetes API reports them.

    - `advertised_address` is the IP address in `--advertise-address`, or empty if the pod does not specify one.
    - `node_addresses` are the names and IP addresses that the node reports.
    - `heartbeat_revision` is the revision of the kubelet's last lease renewal, or 0 if the node has no lease.
    - `is_endpoint` is true if the `kubernetes` Service lists this API server.
    """

    node: str
    advertised_address: str
    node_addresses: frozenset[str]
    is_node_ready: bool
    heartbeat_revision: int
    is_endpoint: bool

    def is_at(self, host: str) -> bool:
        addresses = {self.advertised_address} if self.advertised_address else self.node_addresses
        return _normalize(host) in map(_normalize, addresses)


def match_api_server_pods(pods: Iterable[ApiServerPod], hosts: Mapping[str, str]) -> dict[str, ApiServerPod]:
    """Return the pod of each machine in `hosts`, which maps machine names to the hosts of their API servers.

    A machine is omitted if its pod is not registered. No pod is assigned to two machines. If several pods match, as
    when a new machine reuses the address of a lost machine, the pod with the newest heartbeat is chosen.
    """
    unassigned = sorted(pods, key=lambda pod: pod.heartbeat_revision, reverse=True)
    matches: dict[str, ApiServerPod] = {}
    for name, host in hosts.items():
        if pod := next((pod for pod in unassigned if pod.is_at(host)), None):
            matches[name] = pod
            unassigned.remove(pod)

    # Without --advertise-address, the host is the machine's ssh address. The node does not report that address if it is
    # a DNS alias or is translated by NAT, so any remaining pod without the flag may belong to the machine.
    unmatched = [name for name in hosts if name not in matches]
    unidentified = [pod for pod in unassigned if not pod.advertised_address]
    return matches | dict(zip(unmatched, unidentified, strict=False))


def control_plane_problems(pods: Iterable[ApiServerPod], hosts: Mapping[str, str], *, since: int) -> dict[str, str]:
    """Return the problem of each machine in `hosts` that is not ready or is missing from the `kubernetes` Service.

    A node is ready only if its kubelet sent a heartbeat after revision `since`.
    """
    matches = match_api_server_pods(pods, hosts)
    problems = {}
    for name, host in hosts.items():
        pod = matches.get(name)
        if pod is None:
            problems[name] = f"the kubelet on {name} has not registered a kube-apiserver pod for {host}"
            continue
        node = name if pod.node == name else f"{name} (Node {pod.node})"
        if not pod.is_node_ready or pod.heartbeat_revision <= since:
            problems[name] = f"node {node} is not ready"
        elif not pod.is_endpoint:
            problems[name] = f"node {node} is not an endpoint of the kubernetes Service"
    return problems


def _normalize(host: str) -> str:
    try:
        return str(ipaddress.ip_address(host))
    except ValueError:
        return host.lower()
