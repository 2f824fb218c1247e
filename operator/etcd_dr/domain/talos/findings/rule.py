"""Decorators for declaring the `doctor` rules for Talos."""

from __future__ import annotations

from collections.abc import Iterator

from etcd_dr.domain.health.findings.rule import rule_decorator
from etcd_dr.domain.talos.node_state import TalosReport
from etcd_dr.domain.talos.observation import TalosObservation


def _node_calls(observation: TalosObservation) -> Iterator[tuple[str, TalosObservation, TalosReport]]:
    for node in observation.control_planes:
        yield node.address, observation, node


def _machine_calls(observation: TalosObservation) -> Iterator[tuple[str, TalosObservation, TalosReport]]:
    for node in observation.nodes:
        yield node.address, observation, node


cluster = rule_decorator(TalosObservation)
"""Calls a `doctor` rule with `(observation)` on Talos."""
node = rule_decorator(TalosObservation, _node_calls)
"""Calls the rule with `(observation, node)` for each Talos control plane node."""
machine = rule_decorator(TalosObservation, _machine_calls)
"""Calls the rule with `(observation, node)` for each Talos node, including workers."""
