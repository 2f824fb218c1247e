"""A recovery prepares the new data while the old cluster keeps running and changing."""

from __future__ import annotations

from dataclasses import replace

import pytest

from builders.recovery import RecoveryHarness, after_step
from etcd_dr.domain.recovery.assessment import QuorumStatus
from etcd_dr.domain.recovery.execution.journal import RecoveryState
from etcd_dr.errors import NodeUnreachable, StepFailed

FAR_AHEAD = 50_000_000


@pytest.fixture
def serving(recovery: RecoveryHarness) -> RecoveryHarness:
    recovery.keep_old_data()
    recovery.start_members()
    recovery.quorum = QuorumStatus.HELD
    return recovery


def advance_to(recovery: RecoveryHarness, revision: int) -> None:
    for node, member in zip(recovery.control_plane.nodes, recovery.cluster.members, strict=True):
        node.data = replace(node.data, revision=revision)
        member.revision = revision


@pytest.mark.parametrize("call", ["upload_source", "stage_data"])
def test_dropped_connection_is_retried(serving, call):
    serving.control_plane.node("cp2").drop_connection(call, times=3)

    serving.run()

    assert serving.is_recovered()


def test_upload_is_retried_for_as_long_as_it_makes_progress(serving):
    positions = list(range(1, 30))

    def upload(_database, on_progress, **_):
        serving.clock.advance(3600)
        on_progress(positions.pop(0))
        if positions:
            raise NodeUnreachable("the connection was lost")

    serving.control_plane.node("cp2").upload_source = upload

    serving.run()

    assert serving.is_recovered()


def test_download_from_a_survivor_is_retried(recovery):
    recovery.control_plane.node("cp1").drop_connection("read_database", halfway=True)

    recovery.run(recovery.rebuild_plan())

    assert recovery.is_recovered()


def test_abort_finishes_although_the_node_of_a_failed_upload_stays_unreachable(serving):
    before = serving.node_states
    lost = serving.control_plane.node("cp2")
    serving.run_expecting_failure(on_entry=after_step("fetch-snapshot", lambda: lost.drop_connection(times=1000)))
    warnings = []

    outcome = serving.abort(ports=replace(serving.recovery_ports(), warn=warnings.append))

    assert outcome.state is RecoveryState.ABORTED
    assert serving.node_states == before
    assert not any(node.staged for node in serving.control_plane.nodes)
    assert ["cp2" in warning for warning in warnings] == [True]


def test_bump_covers_the_writes_during_the_upload(serving):
    outcome = serving.run(on_entry=after_step("upload-source", lambda: advance_to(serving, FAR_AHEAD)))

    assert outcome.report.verification["revision"] > FAR_AHEAD
    assert outcome.report.verification["is_as_predicted"]


@pytest.mark.parametrize("resume", [RecoveryHarness.resume, RecoveryHarness.take_over])
def test_late_resume_prepares_the_data_of_every_member_again(serving, resume):
    serving.control_plane.node("cp2").deny("stage_data", times=1)
    serving.run_expecting_failure()
    advance_to(serving, FAR_AHEAD)

    resume(serving)

    assert serving.is_recovered()
    assert min(member.revision for member in serving.cluster.members) > FAR_AHEAD


@pytest.mark.parametrize("step", ["stage-data", "fence-writers"])
def test_data_is_built_again_if_the_old_cluster_has_passed_its_revision(serving, step):
    outcome = serving.run(on_entry=after_step(step, lambda: advance_to(serving, FAR_AHEAD)))

    assert serving.is_recovered()
    assert outcome.report.verification["revision"] > FAR_AHEAD
    assert outcome.report.verification["is_as_predicted"]


def test_resume_stages_the_data_again_if_it_was_deleted(recovery):
    recovery.run_until_node_fails("place_data")
    recovery.control_plane.node("cp2").staged.clear()
    with pytest.raises(StepFailed):
        recovery.resume()

    recovery.resume()

    assert recovery.is_recovered()
