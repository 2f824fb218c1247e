"""A node that was declared lost returns with the services that the recovery had stopped, over a real sshd."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_dr.adapters.nodes.shell import NodeSession
from etcd_dr.domain.recovery.steps import SetDataAside
from etcd_dr.errors import NodeUnreachable
from etcd_dr.workflows.recovery.steps.handlers import step_handlers
from real.local_nodes import LocalNodes

pytestmark = pytest.mark.suite("recovery")


@pytest.fixture(params=["static-pod", "systemd"])
def plane(request, static_pod_control_plane, systemd_control_plane):
    return (static_pod_control_plane if request.param == "static-pod" else systemd_control_plane)(size=3)


@pytest.fixture
def nodes(plane, tmp_path):
    nodes = LocalNodes(plane.cluster, tmp_path)
    nodes.document["clusters"][0] |= {"control_plane": plane.section(), "health": {}}
    nodes.write()
    nodes.fill_and_save()
    return nodes


def node_of(plane, name):
    return next(node for node in plane.control.nodes if node.name == name)


def lose_stopped_node(nodes, plane, monkeypatch, name):
    """Start a rollback, and disconnect the node after its etcd and its clients have been stopped."""
    handlers = step_handlers(plane.section()["platform"])
    handler = handlers[SetDataAside]
    start = NodeSession.start

    def connect(shell, **options):
        if shell.node == name:
            raise NodeUnreachable("no route to host", subject=name)
        return start(shell, **options)

    def execute(step, execution):
        if step.node == name:
            monkeypatch.setattr(NodeSession, "start", connect)
        return handler.execute(step, execution)

    monkeypatch.setitem(handlers, SetDataAside, replace(handler, execute=execute))
    failed = nodes.cli("restore", "--allow-data-loss", "--yes")
    assert f"--assume-lost {name}" in failed.err, failed.err


@pytest.mark.parametrize(("command", "method"), [("abort", "start"), ("resume", "replace")])
def test_next_recovery_starts_what_an_ended_recovery_has_left_stopped(nodes, plane, monkeypatch, command, method):
    with monkeypatch.context() as outage:
        lose_stopped_node(nodes, plane, outage, "m3")
        ended = nodes.cli("recover", command, "--assume-lost", "m3", "--yes")
        assert ended.status == 0, ended.err
    assert node_of(plane, "m3").inspect(deadline=60).fences

    _, result = nodes.recover()

    assert result["way"] == method
    assert result["report"]["verification"]["members"] == 3
    plane.wait_for(lambda: plane.is_writer_running("m3"))
    assert not node_of(plane, "m3").inspect(deadline=60).fences


def test_fence_of_an_unknown_recovery_blocks_the_plan(nodes, plane):
    """That recovery may be running on a machine without the store."""
    node_of(plane, "m3").stop_etcd(recovery_id="20260820T030000Z-000000000001", deadline=60)

    refused = nodes.cli("recover", "run", "--plan", nodes.plan(), "--yes")

    assert refused.status != 0
    assert "blocked from starting" in refused.err
    assert not nodes.is_running("m3")
