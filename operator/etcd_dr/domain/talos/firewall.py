"""Evaluates the ingress firewall of a Talos machine configuration for TCP connections between nodes.

If the default action is `block`, any rule can admit a connection. If it is `accept`, each rule drops the connections to
its ports from all other sources (network/nftables_chain_config.go in the Talos source).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network

from etcd_dr.domain.talos.config_documents import Document, get, get_from_kind, strings
from etcd_dr.domain.talos.node_state import items_or_empty


@dataclass(frozen=True, slots=True)
class FirewallRule:
    ports: tuple[range, ...]
    subnets: tuple[IPv4Network | IPv6Network, ...]
    exceptions: tuple[IPv4Network | IPv6Network, ...]

    def lists(self, source: str) -> bool:
        address = ip_address(source)
        is_excepted = any(address in subnet for subnet in self.exceptions)
        return not is_excepted and any(address in subnet for subnet in self.subnets)


@dataclass(frozen=True, slots=True)
class IngressFirewall:
    blocks_by_default: bool = False
    rules: tuple[FirewallRule, ...] = ()

    def admits(self, source: str, port: int) -> bool:
        listed = [rule.lists(source) for rule in self.rules if any(port in ports for ports in rule.ports)]
        return any(listed) if self.blocks_by_default else all(listed)


def parse_firewall(main: Document, others: Sequence[Document]) -> IngressFirewall:
    """Raises ValueError if a rule is invalid."""
    if get(main, "machine.network.kubespan.enabled") or get_from_kind(others, "KubeSpanConfig", "enabled"):
        return IngressFirewall()  # Traffic between nodes uses the KubeSpan interface, which is always admitted.
    documents = (document for document in others if document.get("kind") == "NetworkRuleConfig")
    try:
        rules = tuple(_parse_rule(rule) for rule in documents if get(rule, "portSelector.protocol") == "tcp")
    except ValueError:
        raise ValueError("a NetworkRuleConfig has an invalid port or subnet") from None
    return IngressFirewall(get_from_kind(others, "NetworkDefaultActionConfig", "ingress") == "block", rules)


def _parse_rule(document: Document) -> FirewallRule:
    sources = items_or_empty(document.get("ingress"))
    return FirewallRule(
        ports=tuple(map(_parse_ports, strings(get(document, "portSelector.ports")))),
        subnets=_parse_subnets(get(source, "subnet") for source in sources),
        exceptions=_parse_subnets(get(source, "except") for source in sources),
    )


def _parse_ports(text: str) -> range:
    first, _, last = text.partition("-")
    return range(int(first), int(last or first) + 1)


def _parse_subnets(values: Iterable[object]) -> tuple[IPv4Network | IPv6Network, ...]:
    return tuple(ip_network(str(value), strict=False) for value in values if value)
