"""Checks that this machine can use the Talos API of each node."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass, field, replace

from etcd_dr.concurrency import run_all
from etcd_dr.domain.nodes.report import NodeAccess
from etcd_dr.errors import EtcdError, Failure
from etcd_dr.ports.talos import TalosAdmin, TalosFleet
from etcd_dr.workflows.nodes.access import NODE_TIMEOUT_SECONDS, PARALLEL_NODES
from etcd_dr.workflows.recovery.execution import RecoveryExecution, RecoveryPorts


@dataclass(frozen=True, slots=True)
class TalosAccess:
    fleet: TalosFleet
    read_config_files: Callable[[], Mapping[str, bytes]] = dict
    confirmed_fingerprints: Mapping[str, str] = field(default_factory=dict)


def talos_access(ports: RecoveryPorts) -> TalosAccess:
    return TalosAccess(ports.require_talos(), ports.read_config_files, ports.confirmed_fingerprints)


def with_confirmed_fingerprints(ports: RecoveryPorts, fingerprints: Mapping[str, str]) -> RecoveryPorts:
    return replace(ports, confirmed_fingerprints=fingerprints)


@contextmanager
def open_talos_node(execution: RecoveryExecution, name: str) -> Iterator[TalosAdmin]:
    with closing(talos_access(execution.ports).fleet.open(name)) as node:
        yield node


def check_talos_access(fleet: TalosFleet) -> tuple[NodeAccess, ...]:

    def check(address: str) -> NodeAccess:
        location = f"Talos API {address}"
        try:
            with closing(fleet.open(address)) as node:
                node.version(deadline=NODE_TIMEOUT_SECONDS)
        except EtcdError as error:
            return NodeAccess(address, location, Failure.of(error))
        return NodeAccess(address, location)

    return tuple(run_all(check, fleet.nodes(), limit=PARALLEL_NODES))
