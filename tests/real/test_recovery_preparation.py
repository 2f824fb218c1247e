"""Whatever fails before the switch, a real etcd behind a real sshd keeps serving."""

from __future__ import annotations

from dataclasses import replace
from itertools import takewhile

import pytest

from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.execution.journal import parse_plan_file
from etcd_dr.errors import NodeFault
from etcd_dr.workflows.recovery.steps.handlers import step_handlers
from real.local_nodes import LocalNodes

pytestmark = pytest.mark.suite("recovery")


@pytest.fixture
def plane(systemd_control_plane):
    return systemd_control_plane(size=1)


@pytest.fixture
def nodes(plane, tmp_path):
    nodes = LocalNodes(plane.cluster, tmp_path)
    nodes.document["clusters"][0]["control_plane"] = plane.section()
    nodes.write()
    nodes.fill_and_save()
    return nodes


def fail_after(monkeypatch, step_type):
    handler = step_handlers("systemd")[step_type]

    def execute(step, execution):
        handler.execute(step, execution)
        raise NodeFault("injected")

    monkeypatch.setitem(step_handlers("systemd"), step_type, replace(handler, execute=execute))


def test_fault_in_any_step_before_the_switch_leaves_etcd_serving_and_an_abort_cleans_up(nodes, plane, monkeypatch):
    [member] = nodes.cluster.members
    pid = member.pid
    files = set(member.data_dir.parent.iterdir())
    plan = parse_plan_file(nodes.plan("--allow-data-loss").read_bytes(), subject="plan")
    preparation = [type(step) for step in takewhile(lambda step: not isinstance(step, steps.FenceWriters), plan.steps)]
    assert {steps.UploadSource, steps.TakeSnapshot, steps.BuildData, steps.StageData} < set(preparation)

    for step_type in preparation:
        path = nodes.plan("--allow-data-loss", "--snapshot", plan.chosen.target)
        with monkeypatch.context() as patch:
            fail_after(patch, step_type)
            assert "injected" in nodes.cli("recover", "run", "--plan", path, "--yes").err

        with member.gateway() as gateway:
            gateway.put_with_retries(b"/still-serving", b"yes")
        assert plane.is_writer_running("m1")
        assert nodes.cli("recover", "abort", "--yes").status == 0
        assert member.pid == pid
        assert set(member.data_dir.parent.iterdir()) == files


def test_safety_snapshot_has_the_writes_between_a_failure_and_the_resume(nodes, monkeypatch):
    with monkeypatch.context() as patch:
        fail_after(patch, steps.StageData)
        assert "injected" in nodes.cli("restore", "--yes", "--allow-data-loss").err
    with nodes.cluster.gateway() as gateway:
        revision = gateway.put_with_retries(b"/meanwhile", b"written")

    report = nodes.cli("recover", "resume", "-o", "json").document["report"]

    assert report["state"] == "finished"
    assert report["safety_snapshot"]["revision"] == revision
    assert "lost data" not in nodes.cli("status").out


def test_resume_in_a_terminal_lists_what_it_stops_and_asks(nodes, monkeypatch):
    [member] = nodes.cluster.members
    pid = member.pid
    with monkeypatch.context() as patch:
        fail_after(patch, steps.StageData)
        assert "injected" in nodes.cli("restore", "--yes", "--allow-data-loss").err

    declined = nodes.spawn("recover", "resume")
    declined.expect(r"stop etcd on m1[\s\S]+move the old data directory aside on m1")
    declined.expect("to continue: ")
    declined.sendline("q")

    assert declined.status_after("recover abort") == 130
    assert member.pid == pid
    assert "nothing is lost" in " ".join(nodes.cli("recover", "abort").err.split())

    confirmed = nodes.spawn("recover", "resume")
    confirmed.expect("to continue: ")
    confirmed.sendline("prod")

    assert confirmed.status_after("recovered and verified") == 0


def test_second_attempt_starts_above_the_revision_that_an_aborted_attempt_has_served(nodes, monkeypatch):
    second_plan = nodes.plan("--allow-data-loss").rename(nodes.directory / "second-plan.json")
    with monkeypatch.context() as patch:
        fail_after(patch, steps.VerifyCluster)
        assert "injected" in nodes.cli("restore", "--yes", "--allow-data-loss").err
    with nodes.cluster.gateway() as gateway:
        served = gateway.put_with_retries(b"/meanwhile", b"written")
    assert "loses all writes" in " ".join(nodes.cli("recover", "abort").err.split())
    assert nodes.cli("recover", "abort", "--yes").status == 0

    report = nodes.cli("recover", "run", "--plan", second_plan, "--yes", "-o", "json").document["report"]

    assert report["verification"]["revision"] > served


def test_setting_that_awaits_a_restart_stops_the_restore(nodes, plane):
    [member] = nodes.cluster.members
    pid = member.pid

    with plane.extra_flag("m1", "--quota-backend-bytes=8GB"):
        result = nodes.cli("restore", "--yes", "--allow-data-loss")

    assert result.status == 69
    assert "--ignore-check node.etcd_settings" in result.err
    assert member.pid == pid
