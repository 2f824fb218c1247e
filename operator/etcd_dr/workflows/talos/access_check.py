"""Checks that this machine can use the Talos API of each node."""

from __future__ import annotations

from contextlib import closing

from etcd_dr.concurrency import run_all
from etcd_dr.domain.nodes.report import NodeAccess
from etcd_dr.errors import EtcdError, Failure
from etcd_dr.ports.talos import TalosFleet
from etcd_dr.workflows.nodes.access import NODE_TIMEOUT_SECONDS, PARALLEL_NODES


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
