"""Rules for the kube-apiserver static pod."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator

from etcd_dr.domain.findings import FindingCode, Severity
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.findings import rule
from etcd_dr.domain.health.findings.rule import RuleMatch, comma_separated
from etcd_dr.domain.members.urls import url_host_port
from etcd_dr.domain.nodes.api_server_setup import WILDCARD_ADDRESSES, ApiServerSetup
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.text import join_host_port, singular_or_plural
from etcd_dr.hints import ShellCommand, hint


@rule.host(
    FindingCode(
        "apiserver.down",
        "warning",
        "kubectl reports `connection refused`.",
        "kube-apiserver exits if etcd is unreachable, so check etcd first. If there is no log, check the container "
        "with `crictl ps -a`.",
        "The kube-apiserver process and container.",
    )
)
def api_server_down(_: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    container = node.container("kube-apiserver")
    is_down = node.is_apiserver_running is False or (container is not None and not container.is_running)
    if is_down and any(manifest.pod == "kube-apiserver" for manifest in node.manifests.value or ()):
        logs = "/var/log/pods/kube-system_kube-apiserver-*/*/*.log"
        yield RuleMatch(
            "kube-apiserver is not running",
            hint(
                "kube-apiserver cannot run without etcd, so fix any etcd problem first. Then check its log:",
                ShellCommand(node.command(f"tail -n 30 {logs}")),
            ),
            evidence={"attempts": container.attempt if container else None},
        )


@rule.host(
    FindingCode(
        "apiserver.flags",
        "critical",
        "kube-apiserver exits immediately after its manifest was edited.",
        "Correct or remove the flag in the manifest.",
        "The end of the newest kube-apiserver log.",
    )
)
def api_server_flags(_: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    if node.apiserver_flag_error and node.is_apiserver_running is False:
        path = f"{node.manifests_dir}/kube-apiserver.yaml"
        yield RuleMatch(
            f"kube-apiserver rejects its flags: {node.apiserver_flag_error.partition('Error: ')[2][:200]}",
            hint(
                f"Correct the flag in {path}. To show the file, run:",
                ShellCommand(node.command(f"cat {shlex.quote(path)}")),
            ),
        )


@rule.host(
    FindingCode(
        "apiserver.etcd_servers",
        "critical, warning",
        "kube-apiserver cannot connect to etcd, although etcd is healthy.",
        "Correct --etcd-servers on the node. The kubeadm default is the local etcd member at 127.0.0.1:2379.",
        "The --etcd-servers flag, compared with the members' client URLs.",
    )
)
def etcd_servers(observation: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    if node.unknown_reason:
        return  # The node's etcd settings are unknown, so 127.0.0.1 may be correct.
    if not node.expects_etcd_pod:
        return  # An external etcd is often reached through other names or a load balancer.
    manifest = next((manifest for manifest in node.manifests.value or () if manifest.pod == "kube-apiserver"), None)
    flag_value = manifest.settings.get("etcd-servers", "") if manifest is not None else ""
    listeners = _parse_addresses(node.etcd.urls("listen-client-urls") if node.etcd else ())
    local_ports = {port for _, port in listeners}
    valid_addresses = set(listeners)
    for other in observation.nodes:
        if other.etcd is not None:
            valid_addresses |= _parse_addresses(other.etcd.urls("advertise-client-urls"))
    valid_addresses |= _parse_addresses(url for member in observation.members for url in member.client_urls)
    if not (local_ports or valid_addresses):
        return
    configured = _parse_addresses(url.strip() for url in flag_value.split(","))
    valid_addresses |= {(host, port) for host in ("127.0.0.1", "localhost", "::1") for port in local_ports}
    setup = node.api_server or ApiServerSetup(is_static_pod=True)
    for host, port in listeners:
        if host in WILDCARD_ADDRESSES:
            valid_addresses |= {(address, port) for address in setup.own_addresses}
    invalid = {
        (host, port)
        for host, port in configured
        if valid_addresses.isdisjoint((address, port) for address in (host, *setup.resolved.get(host, ())))
    }
    if invalid:
        path = f"{node.manifests_dir}/kube-apiserver.yaml"
        yield RuleMatch(
            (
                singular_or_plural(
                    len(invalid),
                    "kube-apiserver's --etcd-servers includes an endpoint that does not belong to this etcd cluster: ",
                    "kube-apiserver's --etcd-servers includes endpoints that do not belong to this etcd cluster: ",
                )
            )
            + comma_separated(join_host_port(host, port) for host, port in sorted(invalid)),
            hint(
                f"Correct --etcd-servers in {path} on this node. To show the current value, run:",
                ShellCommand(node.command(f"grep etcd-servers {shlex.quote(path)}")),
            ),
            evidence={"etcd_servers": flag_value},
            # An API server that is declared as a writer may connect through a proxy.
            severity=Severity.CRITICAL if invalid == configured and not setup.is_declared else Severity.WARNING,
        )


def _parse_addresses(urls: Iterable[str]) -> set[tuple[str, int]]:
    return {(host, port) for host, port in map(url_host_port, urls) if port is not None}
