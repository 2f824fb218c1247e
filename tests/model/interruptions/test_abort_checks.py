"""Examples of what an abort checks before it stops anything, and of what a declaration means later."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest

from builders.recovery import RecoveryHarness
from etcd_dr.domain.recovery.assessment import QuorumStatus
from etcd_dr.domain.recovery.execution.journal import JournalEntry, RecoveryState
from etcd_dr.domain.recovery.inspection.current_state import CurrentClusterState
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.errors import PlanStale, RecoveryError, StepFailed
from etcd_dr.hints import hint_commands
from etcd_dr.workflows.journal.status import read_recovery
from etcd_dr.workflows.journal.store import StoreJournal
from etcd_dr.workflows.recovery.after_abort import observe_after_abort
from model.interruptions.cases import point_name
from model.interruptions.play import Killed
from model.interruptions.site import Site, User
from model.interruptions.situations import ALL_SITUATIONS

ALICE = User("alice")


def kill_before(kind: str) -> User:
    def kill(entry: JournalEntry) -> None:
        if killed or (point_name(entry).startswith("before") and kind in entry.step):
            killed.append(entry)
            raise Killed

    killed: list[JournalEntry] = []
    return User("alice", before_entry=kill)


def interrupted(situation: str, kind: str, directory: Path) -> tuple[Site, Plan]:
    site = ALL_SITUATIONS[situation].create("systemd", directory)
    plan = site.plan(ALICE, ALL_SITUATIONS[situation].options)
    with suppress(Killed):
        site.run(kill_before(kind), plan)
    return site, plan


def switch_off(site: Site, name: str) -> None:
    site.world.machines[name].is_off = True
    site.world.settle()


def serving_cluster_ids(site: Site) -> list[str]:
    return [f"{log.cluster_id:x}" for log in site.world.serving]


def test_abort_keeps_the_new_cluster_if_too_much_old_data_was_deleted(tmp_path: Path) -> None:
    site, plan = interrupted("rollback", "lift-fence", tmp_path)
    for name in ("cp1", "cp2"):
        site.control_plane.node(name).aside.clear()

    with pytest.raises(RecoveryError, match="cp1, cp2") as raised:
        site.abort(ALICE, plan)

    assert serving_cluster_ids(site) == [plan.expected.cluster_id]
    assert hint_commands(raised.value.next_step)[0] == f"etcd-dr recover resume {plan.recovery_id}"


def test_abort_does_not_start_etcd_on_the_one_node_without_old_data(tmp_path: Path) -> None:
    site, plan = interrupted("rollback", "lift-fence", tmp_path)
    site.control_plane.node("cp1").aside.clear()

    outcome = site.abort(ALICE, plan)

    assert serving_cluster_ids(site) == [plan.facts.cluster_id]
    assert site.world.machines["cp1"].is_disabled
    assert any("old data on cp1" in warning for warning in outcome.warnings)


def test_abort_does_not_discard_the_only_copies_of_a_lost_survivor(tmp_path: Path) -> None:
    site, plan = interrupted("rebuild on wiped nodes", "start-etcd", tmp_path)
    switch_off(site, "cp1")

    with pytest.raises(RecoveryError):
        site.abort(ALICE, plan, ["cp1"])
    site.resume(ALICE, plan, ["cp1"])

    assert site.world.surviving_writes() == site.world.truth.writes


def test_resume_stops_if_a_node_that_was_declared_lost_is_back_before_the_switch(tmp_path: Path) -> None:
    site, plan = interrupted("rollback", "stage-data", tmp_path)
    switch_off(site, "cp3")
    with suppress(Killed):
        site.resume(kill_before("fence-writers"), plan, ["cp3"])
    site.world.machines["cp3"].repair()
    site.world.settle()

    with pytest.raises(PlanStale, match="cp3 was declared lost"):
        site.resume(ALICE, plan)

    assert serving_cluster_ids(site) == [plan.facts.cluster_id]


def test_abort_includes_a_node_that_has_returned_since_its_declaration(tmp_path: Path) -> None:
    site, plan = interrupted("rollback", "await-cluster", tmp_path)
    switch_off(site, "cp3")
    with suppress(Killed):
        site.resume(kill_before("lift-fence"), plan, ["cp3"])
    site.world.machines["cp3"].repair()

    outcome = site.abort(ALICE, plan)

    assert (outcome.state, outcome.progress.lost_nodes) == (RecoveryState.ABORTED, ())
    assert len(site.world.responding(site.world.serving[0])) == 3
    assert serving_cluster_ids(site) == [plan.facts.cluster_id]


def test_status_shows_no_work_left_on_a_lost_node(tmp_path: Path) -> None:
    site, plan = interrupted("rollback", "stop-etcd-cp3", tmp_path)
    switch_off(site, "cp3")
    with pytest.raises(StepFailed):
        site.resume(ALICE, plan)
    site.resume(ALICE, plan, ["cp3"])

    status = read_recovery(plan.recovery_id, StoreJournal(site.archive), archive=site.archive)

    assert {step.state for step in status.steps if step.node == "cp3"} == {"done", "skipped"}
    assert (status.done_count, status.lost_nodes) == (len(status.steps), ("cp3",))


@pytest.mark.parametrize("kind", ["stage-data-cp3", "stop-etcd-cp3", "place-data-cp3", "start-etcd-cp3"])
def test_printed_resume_needs_no_declaration_after_a_node_has_restarted(tmp_path: Path, kind: str) -> None:
    site, plan = interrupted("rollback", kind, tmp_path)
    switch_off(site, "cp3")
    with pytest.raises(StepFailed) as raised:
        site.resume(ALICE, plan)
    machine = site.world.machines["cp3"]
    machine.is_off = False
    machine.is_running = not machine.is_disabled
    site.pass_time(60)

    site.resume(ALICE, plan)

    assert f"etcd-dr recover resume {plan.recovery_id}" in hint_commands(raised.value.next_step)
    assert len(site.world.responding(site.world.serving[0])) == 3
    assert serving_cluster_ids(site) == [plan.expected.cluster_id]


@pytest.mark.parametrize("is_ready", [True, False])
def test_state_after_an_abort_includes_kubernetes(tmp_path: Path, *, is_ready: bool) -> None:
    recovery = RecoveryHarness(tmp_path)
    recovery.run_until_node_fails("set_data_aside")
    outcome = recovery.abort()
    if not is_ready:
        recovery.kubernetes.failures = {f"https://cp{n}.example:6443": [("etcd",)] * 1000 for n in (1, 2, 3)}
    etcd = CurrentClusterState(recovery.clock.now(), QuorumStatus.HELD, "")

    state = observe_after_abort(SimpleNamespace(current_state=lambda: etcd), outcome, outcome.ports)

    assert (state.etcd, state.is_kubernetes_ready) == (etcd, is_ready)
