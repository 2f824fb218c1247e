"""Rules for the swap and the hostname of a node whose kubelet runs etcd."""

from __future__ import annotations

from collections.abc import Iterator

from etcd_dr.domain.findings import FindingCode
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.findings import rule
from etcd_dr.domain.health.findings.rule import RuleMatch
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.hints import ShellCommand, hint


@rule.host(
    FindingCode(
        "host.swap",
        "info",
        "The kubelet does not start after a reboot.",
        "Disable swap permanently, including in /etc/fstab, unless the kubelet is configured for swap.",
        "The contents of /proc/swaps.",
    )
)
def swap(observation: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    if node.has_swap and observation.platform == "static-pod":
        yield RuleMatch(
            "swap is enabled",
            hint(
                "A kubelet that is not configured for swap fails at its next restart. Swapping also makes etcd miss "
                "heartbeats. Check the swap configuration:",
                ShellCommand(node.command("swapon --show")),
            ),
        )


@rule.host(
    FindingCode(
        "host.renamed",
        "info",
        "`kubeadm upgrade` or `kubeadm reset` cannot find the etcd member.",
        "Restore the previous hostname, or replace the node's etcd member.",
        "The hostname, compared with the member name.",
    )
)
def host_renamed(observation: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    """Report a node whose hostname no longer matches its etcd member name.

    kubeadm names the member after the node. The member keeps its name and ID if the node is renamed.
    """
    name = node.etcd.settings.get("name", "") if node.etcd is not None else ""
    short_hostname = node.hostname.partition(".")[0]
    if (
        observation.platform != "static-pod"
        or not name
        or not short_hostname
        or node.name in (name, node.hostname, short_hostname)
    ):
        return
    if name.partition(".")[0] != short_hostname:
        yield RuleMatch(
            f"the hostname {node.hostname} differs from the etcd member name {name}",
            hint(
                "This does not affect etcd. However, `kubeadm upgrade` and `kubeadm reset` look up the member by "
                "node name and will not find it. Check the hostname:",
                ShellCommand(node.command("hostnamectl")),
            ),
        )
