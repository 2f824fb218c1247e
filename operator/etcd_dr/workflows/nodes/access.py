"""Checks that this machine can log in to the nodes, because every recovery requires access to them."""

from __future__ import annotations

from etcd_dr.concurrency import run_all
from etcd_dr.domain.nodes.report import NodeAccess
from etcd_dr.errors import Failure, NodeError, NodeFault
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.control_plane import ControlPlane, Node

NODE_TIMEOUT_SECONDS = 20.0
PARALLEL_NODES = 8


def check_node_access(control_plane: ControlPlane) -> tuple[NodeAccess, ...]:
    return tuple(run_all(_check_node, control_plane.nodes, limit=PARALLEL_NODES))


def _check_node(node: Node) -> NodeAccess:
    try:
        report = node.inspect(deadline=NODE_TIMEOUT_SECONDS)
    except NodeError as error:
        return NodeAccess(node.name, node.location, Failure.of(error))
    if report.etcd is None:
        next_step = report.launch_advice or hint("Check the node:", ShellCommand("etcd-dr doctor"))
        failure = Failure(NodeFault.code, report.unknown_launch_message, next_step)
        return NodeAccess(node.name, node.location, failure)
    return NodeAccess(node.name, node.location)
