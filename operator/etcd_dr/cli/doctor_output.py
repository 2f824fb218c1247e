"""Renders the nodes that `etcd-dr doctor` has inspected."""

from __future__ import annotations

from etcd_dr.cli.output import Cell
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.text import format_size
from etcd_dr.errors import Failure


def access_problem(failure: Failure | None, *, is_reachable: bool) -> str | None:
    if failure is not None and failure.is_refusal:
        return "ACCESS REJECTED"
    return None if is_reachable else "DOWN"


def host_row(observation: HostsObservation, node: NodeReport) -> tuple[Cell, ...]:
    member = observation.member_of(node)
    etcd = node.etcd
    data = node.data
    return (
        node.name,
        node.hostname or access_problem(node.failure, is_reachable=node.is_reachable),
        {True: "running", False: "DOWN", None: None}[node.is_running],
        member.label if member is not None else None,
        (node.etcd_version if etcd is not None else None) or None,
        format_size(data.database_bytes) if data is not None and data.database_bytes is not None else None,
        etcd.data_dir if etcd is not None else None,
    )
