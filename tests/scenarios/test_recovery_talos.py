"""Failure handling of individual recovery steps on in-memory Talos nodes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from etcd_dr.domain.cluster import Alarm
from etcd_dr.domain.database import MEMBER_DATABASE_PATH
from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.domain.recovery.plan import SourceChoice
from etcd_dr.domain.recovery.stored_steps import Step
from etcd_dr.domain.talos import node_state as talos
from etcd_dr.domain.talos.methods import REPLACE_CONTAINER
from etcd_dr.domain.talos.steps import (
    TalosAwaitMembers,
    TalosAwaitReady,
    TalosBootstrap,
    TalosCopyData,
    TalosDefragmentMember,
    TalosDisarmAlarms,
    TalosPreflight,
    TalosReboot,
    TalosRemoveMember,
    TalosWipe,
)
from etcd_dr.errors import (
    EtcdDrError,
    EtcdError,
    MemberTimeout,
    MemberUnreachable,
    NodeFault,
    UsageError,
    VerificationFailed,
)
from etcd_dr.workflows.recovery.steps.execution import PlatformAccess
from etcd_dr.workflows.talos import bootstrap, data_backup, joining, member_steps, wiping
from etcd_dr.workflows.talos import node_steps as talos_steps
from fakes.talos import FakeTalosNode
from scenarios.talos_runner import CP1_ADDRESS, CP2_ADDRESS, CP3_ADDRESS, TalosRunner

STEP_FIELDS: dict[str, Any] = {"id": "1", "phase": 0, "title": "", "why": "", "check": ""}
WIPE = TalosWipe(node=CP1_ADDRESS, labels=("EPHEMERAL",), **STEP_FIELDS)
FIRST_BOOT_ID = "0a1b2c3d"
SECOND_BOOT_ID = "0a1b2c3e"
FULL_DISK = talos.MountUsage("/var", 50 << 30, 1024)


@pytest.fixture
def runner(tmp_path: Path) -> TalosRunner:
    return TalosRunner(tmp_path)


@contextmanager
def raises_exactly(error_type: type[EtcdDrError], message: str = "") -> Iterator[pytest.ExceptionInfo[EtcdDrError]]:
    """Expect an error of this type, not of a subclass, whose message contains `message`."""
    with pytest.raises(error_type) as raised:
        yield raised
    assert raised.type is error_type
    assert message in raised.value.message


def reject_calls(node: FakeTalosNode, call: str, *, reason: str = "refused") -> None:
    node.fail(call, node.api_error(call, reason, "etcdserver: no leader"))


# Preflight repeats the planner's checks, because the plan may come from an earlier release.


def run_preflight(runner: TalosRunner, *later_steps: Step) -> StepFacts:
    source = SourceChoice(kind="snapshot", name="S", revision=1, plain_size_bytes=1 << 30)
    runner.plan = runner.plan.model_copy(update={"steps": later_steps, "source": source})
    step = TalosPreflight(nodes=(CP1_ADDRESS,), target=CP1_ADDRESS, **STEP_FIELDS)
    try:
        return runner.execute(talos_steps.preflight, step)
    finally:
        # Preflight must not change the node, or wait for a member list, which requires quorum.
        assert {"Reset", "Reboot", "EtcdMemberList"}.isdisjoint(runner.cp1.calls)


def test_preflight_accepts_a_container_that_needs_no_wipe_or_reboot(runner: TalosRunner) -> None:
    runner.cp1.mode = "container"

    facts = run_preflight(runner)

    assert facts[f"boot_id of {CP1_ADDRESS}"] == FIRST_BOOT_ID


def test_preflight_rejects_wiping_a_container(runner: TalosRunner) -> None:
    runner.cp1.mode = "container"

    with raises_exactly(NodeFault, "container") as raised:
        run_preflight(runner, WIPE)

    assert "--from-data-dir" in raised.value.next_step


def test_preflight_rejects_rebooting_a_container(runner: TalosRunner) -> None:
    runner.cp1.mode = "container"

    with raises_exactly(NodeFault, "container") as raised:
        run_preflight(runner, TalosReboot(node=CP1_ADDRESS, **STEP_FIELDS))

    assert "docker restart talos-1" in raised.value.next_step


def test_preflight_rejects_an_init_node_which_would_ignore_the_snapshot(runner: TalosRunner) -> None:
    runner.cp1.publish(talos.MACHINE_TYPE, "machine-type", "init")

    with raises_exactly(NodeFault, "has machine type init"):
        run_preflight(runner)


def test_preflight_accepts_a_full_disk_that_will_be_wiped(runner: TalosRunner) -> None:
    runner.cp1.var_mount = FULL_DISK

    facts = run_preflight(runner, WIPE)

    assert facts[f"boot_id of {CP1_ADDRESS}"] == FIRST_BOOT_ID


def test_preflight_rejects_a_full_disk_that_will_not_be_wiped(runner: TalosRunner) -> None:
    runner.cp1.var_mount = FULL_DISK

    with raises_exactly(NodeFault, "on /var: the recovery requires") as raised:
        run_preflight(runner)

    assert raised.value.context["free_bytes"] == 1024


# Wiping a node


def test_wipe_is_confirmed_by_a_new_boot_id(runner: TalosRunner) -> None:
    facts = runner.execute(wiping.wipe, WIPE)

    assert facts["was_reset"] is True
    assert facts["boot_id"] == SECOND_BOOT_ID
    assert runner.cp1.calls.count("Reset") == 1


def test_wipe_skips_an_empty_node(runner: TalosRunner) -> None:
    runner.cp1.lose_data()

    facts = runner.execute(wiping.wipe, WIPE)

    assert facts["boot_id"] == SECOND_BOOT_ID
    assert "Reset" not in runner.cp1.calls


def test_wipe_waits_for_the_reboot_after_a_lost_response(runner: TalosRunner) -> None:
    runner.cp1.fail("Reset", MemberUnreachable("no route"))
    runner.call_later(10, runner.cp1.lose_data)

    runner.execute(wiping.wipe, WIPE)

    assert runner.elapsed_seconds == 10
    assert runner.cp1.calls.count("Reset") == 1


def test_wipe_times_out_if_the_node_does_not_reboot(runner: TalosRunner) -> None:
    runner.cp1.fail("Reset", MemberUnreachable("no route"))

    with raises_exactly(MemberTimeout, "the node has not rebooted"):
        runner.execute(wiping.wipe, WIPE)

    assert runner.elapsed_seconds == 60
    assert runner.cp1.calls.count("Reset") == 1


def test_wipe_fails_if_the_data_is_on_another_partition(runner: TalosRunner) -> None:
    runner.cp1.data_partition = "ETCD"

    with raises_exactly(NodeFault, "did not wipe its etcd data"):
        runner.execute(wiping.wipe, WIPE)

    assert runner.cp1.calls.count("Reset") == 1


# Waiting until a node is ready for the bootstrap

AWAIT_READY = TalosAwaitReady(nodes=(CP1_ADDRESS,), deadline_seconds=10, **STEP_FIELDS)


def test_empty_node_is_ready_immediately(runner: TalosRunner) -> None:
    runner.cp1.lose_data()

    facts = runner.execute(wiping.await_ready, AWAIT_READY)

    assert facts["nodes"] == 1
    assert runner.elapsed_seconds == 0


def test_node_is_not_ready_while_etcd_is_running(runner: TalosRunner) -> None:
    runner.cp1.lose_data()
    runner.cp1.start_etcd()

    with raises_exactly(MemberTimeout, "etcd is Running"):
        runner.execute(wiping.await_ready, AWAIT_READY)


def test_node_is_not_ready_if_etcd_failed_and_left_data(runner: TalosRunner) -> None:
    runner.cp1.lose_data()
    runner.cp1.start_etcd()
    runner.cp1.stop_etcd("Failed", "crashed")

    with raises_exactly(MemberTimeout, "/var/lib/etcd is not empty"):
        runner.execute(wiping.await_ready, AWAIT_READY)


def test_node_is_not_ready_while_it_is_resetting(runner: TalosRunner) -> None:
    runner.cp1.lose_data()
    runner.cp1.publish(talos.MACHINE_STATUS, "machine", {"stage": "resetting"})

    with raises_exactly(MemberTimeout, "the node is in stage resetting"):
        runner.execute(wiping.await_ready, AWAIT_READY)


def test_node_is_not_ready_until_its_data_directory_is_mounted(runner: TalosRunner) -> None:
    runner.cp1.lose_data()
    runner.cp1.stop_etcd("Waiting", "Waiting for volumes")
    runner.cp1.publish(talos.VOLUME_STATUSES, "ETCD", {"type": "partition"})

    with raises_exactly(MemberTimeout, "not available yet"):
        runner.execute(wiping.await_ready, AWAIT_READY)


# Bootstrapping


@pytest.fixture
def bootstrap_step(runner: TalosRunner) -> TalosBootstrap:
    """The plan's bootstrap step, after all nodes were wiped and the database was built."""
    [step] = [step for step in runner.plan.steps if isinstance(step, TalosBootstrap)]
    for node in runner.nodes:
        node.lose_data()
    runner.cp1.status = replace(runner.cp1.status, member_id=0x5D8C4FC53E3A81C7)
    with runner.execution() as execution:
        database = execution.workspace.path("built", step.member) / MEMBER_DATABASE_PATH
    database.parent.mkdir(parents=True)
    database.write_bytes(b"a database")
    return step


def test_bootstrap_restores_an_empty_node(runner: TalosRunner, bootstrap_step: TalosBootstrap) -> None:
    facts = runner.execute(bootstrap.bootstrap, bootstrap_step)

    assert facts["member_id"] == "5d8c4fc53e3a81c7"
    assert facts["uploads"] == 1
    assert runner.ports.context.progress.totals == {f"uploading to {bootstrap_step.node}": len(b"a database")}
    assert facts["wiped_again"] == 0


def test_bootstrap_skips_a_node_that_an_earlier_run_restored(
    runner: TalosRunner, bootstrap_step: TalosBootstrap
) -> None:
    runner.cp1.start_etcd()

    facts = runner.execute(bootstrap.bootstrap, bootstrap_step)

    assert facts["uploads"] == 0
    assert facts["wiped_again"] == 0


@pytest.mark.parametrize("call", ["EtcdRecover", "Bootstrap"])
def test_bootstrap_waits_until_talos_is_ready(runner: TalosRunner, bootstrap_step: TalosBootstrap, call: str) -> None:
    reject_calls(runner.cp1, call, reason="not-ready")
    runner.call_later(10, runner.cp1.failures.clear)

    facts = runner.execute(bootstrap.bootstrap, bootstrap_step)

    assert facts["uploads"] == 1
    assert runner.elapsed_seconds == 10


def test_bootstrap_fails_if_talos_never_becomes_ready(runner: TalosRunner, bootstrap_step: TalosBootstrap) -> None:
    reject_calls(runner.cp1, "Bootstrap", reason="not-ready")

    with raises_exactly(NodeFault, "Bootstrap request failed"):
        runner.execute(bootstrap.bootstrap, bootstrap_step)

    assert runner.elapsed_seconds == 60
    assert runner.cp1.calls.count("EtcdRecover") == 1


def test_bootstrap_waits_for_the_clock_because_talos_says_so(
    runner: TalosRunner, bootstrap_step: TalosBootstrap
) -> None:
    runner.cp1.publish(talos.TIME_STATUS, "node", {"synced": False})
    runner.call_later(10, lambda: runner.cp1.publish(talos.TIME_STATUS, "node", {"synced": True}))

    runner.execute(bootstrap.bootstrap, bootstrap_step)

    assert runner.cp1.calls.count("Bootstrap") == 3


@pytest.mark.parametrize("call", ["EtcdRecover", "Bootstrap"])
def test_bootstrap_uploads_again_after_a_lost_connection(
    runner: TalosRunner, bootstrap_step: TalosBootstrap, call: str
) -> None:
    runner.cp1.fail(call, MemberUnreachable("no route"))
    runner.call_later(10, runner.cp1.failures.clear)

    facts = runner.execute(bootstrap.bootstrap, bootstrap_step)

    assert facts["uploads"] == 3


def test_bootstrap_fails_if_every_upload_fails(runner: TalosRunner, bootstrap_step: TalosBootstrap) -> None:
    runner.cp1.fail("EtcdRecover", MemberUnreachable("no route"))

    with raises_exactly(MemberUnreachable):
        runner.execute(bootstrap.bootstrap, bootstrap_step)

    assert runner.elapsed_seconds == 15


def test_bootstrap_retries_until_the_data_directory_is_empty(
    runner: TalosRunner, bootstrap_step: TalosBootstrap
) -> None:
    reject_calls(runner.cp1, "Bootstrap", reason="already-exists")
    runner.call_later(10, runner.cp1.failures.clear)

    facts = runner.execute(bootstrap.bootstrap, bootstrap_step)

    assert facts["uploads"] == 3


def test_bootstrap_uploads_again_after_a_reboot(runner: TalosRunner, bootstrap_step: TalosBootstrap) -> None:
    runner.cp1.reboots_before_restoring = 1

    facts = runner.execute(bootstrap.bootstrap, bootstrap_step)

    assert facts["uploads"] == 2


def test_bootstrap_fails_if_the_node_keeps_rebooting(runner: TalosRunner, bootstrap_step: TalosBootstrap) -> None:
    runner.cp1.reboots_before_restoring = 4

    with raises_exactly(NodeFault, "etcd is still not running after"):
        runner.execute(bootstrap.bootstrap, bootstrap_step)


def test_bootstrap_reports_the_restore_error_from_talos(runner: TalosRunner, bootstrap_step: TalosBootstrap) -> None:
    runner.cp1.restore_fails_with = "no space"

    with raises_exactly(NodeFault, "no space") as raised:
        runner.execute(bootstrap.bootstrap, bootstrap_step)

    assert raised.value.context["service_state"] == "Failed"


def test_bootstrap_wipes_the_leftovers_of_a_failed_restore(runner: TalosRunner, bootstrap_step: TalosBootstrap) -> None:
    runner.cp1.start_etcd()
    runner.cp1.stop_etcd("Failed", "error recovering from the snapshot")

    facts = runner.execute(bootstrap.bootstrap, bootstrap_step)

    assert facts["uploads"] == 1
    assert facts["wiped_again"] == 1


def test_bootstrap_cannot_wipe_leftovers_in_a_container(runner: TalosRunner, bootstrap_step: TalosBootstrap) -> None:
    runner.cp1.start_etcd()
    runner.cp1.stop_etcd("Failed", "error recovering from the snapshot")
    runner.cp1.mode = "container"

    with raises_exactly(NodeFault, "after a failed restore") as raised:
        runner.execute(bootstrap.bootstrap, bootstrap_step)

    assert REPLACE_CONTAINER in raised.value.next_step


def test_bootstrap_fails_if_another_node_has_data(runner: TalosRunner, bootstrap_step: TalosBootstrap) -> None:
    runner.cp3.start_etcd()

    with raises_exactly(NodeFault, "this node still has etcd data"):
        runner.execute(bootstrap.bootstrap, bootstrap_step)


def test_bootstrap_rejects_an_unexpected_member_id(runner: TalosRunner, bootstrap_step: TalosBootstrap) -> None:
    runner.cp1.status = replace(runner.cp1.status, member_id=7)

    with raises_exactly(VerificationFailed, "is running member 7"):
        runner.execute(bootstrap.bootstrap, bootstrap_step)


# Waiting for a learner to be promoted


class FakePromotionApi:
    """Direct access to etcd. Raises each of `errors` once, and then promotes cp2."""

    endpoints = (f"https://{CP2_ADDRESS}:2379", f"https://{CP1_ADDRESS}:2379")

    def __init__(self, runner: TalosRunner, *errors: EtcdError) -> None:
        self.attempts = 0
        self._runner = runner
        self._errors = list(errors)

    def connect_admin(self, endpoint: str) -> FakePromotionApi:
        assert endpoint == f"https://{CP1_ADDRESS}:2379", "the request must go to the serving node"
        return self

    def promote(self, member_id: int, *, deadline: float) -> None:
        assert member_id == 0xA1
        self.attempts += 1
        if self._errors:
            raise self._errors.pop()
        self._runner.set_learner(self._runner.cp2, is_learner=False)

    def close(self) -> None: ...


def wait_for_cp2(runner: TalosRunner) -> StepFacts:
    runner.poll_interval_seconds = 60
    step = TalosAwaitMembers(
        via=CP1_ADDRESS, nodes=(CP2_ADDRESS,), may_be_absent=("a2",), deadline_seconds=3600, **STEP_FIELDS
    )
    return runner.execute(joining.await_voters, step)


def wait_expecting_stuck_learner(runner: TalosRunner) -> EtcdDrError:
    with raises_exactly(NodeFault, "is still a learner") as raised:
        wait_for_cp2(runner)
    assert raised.value.context["reason"] == "learner-stuck"
    assert raised.value.context["member_id"] == "a1"
    return raised.value


def test_waits_for_a_slow_promotion(runner: TalosRunner) -> None:
    """A promotion took 135 seconds in siderolabs/talos#14097."""
    runner.set_learner(runner.cp2, is_learner=True)
    runner.call_later(180, lambda: runner.set_learner(runner.cp2, is_learner=False))

    facts = wait_for_cp2(runner)

    assert runner.elapsed_seconds == 180
    assert facts["listed"] == "talos-1 a0, talos-2 a1, talos-3 a2"
    assert facts["members"] == facts["listed"]


def test_waits_longer_than_ten_minutes_if_talos_keeps_trying_to_promote(runner: TalosRunner) -> None:
    runner.cp2.publish(talos.ETCD_MEMBERSHIP, "etcd", {"phase": "learner"})
    runner.set_learner(runner.cp2, is_learner=True)
    runner.call_later(1200, lambda: runner.set_learner(runner.cp2, is_learner=False))

    wait_for_cp2(runner)

    assert runner.elapsed_seconds == 1200


def test_does_not_wait_for_the_talos_health_check_after_a_promotion(runner: TalosRunner) -> None:
    runner.set_learner(runner.cp2, is_learner=False)

    wait_for_cp2(runner)

    assert runner.elapsed_seconds == 0


def test_does_not_wait_for_an_unrelated_learner(runner: TalosRunner) -> None:
    runner.set_learner(runner.cp2, is_learner=False)
    runner.set_learner(runner.cp3, is_learner=True)

    facts = wait_for_cp2(runner)

    assert facts["voters"] == 2


def test_promotes_the_learner_directly_after_it_catches_up(runner: TalosRunner) -> None:
    runner.set_learner(runner.cp2, is_learner=True)
    runner.etcd = FakePromotionApi(runner, EtcdError("not in sync", context={"reason": "not-ready"}))

    wait_for_cp2(runner)

    assert runner.etcd.attempts == 2
    assert runner.elapsed_seconds == 120


def test_does_not_promote_a_learner_that_is_not_running(runner: TalosRunner) -> None:
    runner.set_learner(runner.cp2, is_learner=True)
    runner.etcd = FakePromotionApi(runner)
    runner.cp2.stop_etcd("Preparing", "starting")

    wait_expecting_stuck_learner(runner)

    assert runner.etcd.attempts == 0


def test_tries_an_unreachable_etcd_port_only_once(runner: TalosRunner) -> None:
    runner.set_learner(runner.cp2, is_learner=True)
    runner.etcd = FakePromotionApi(runner, MemberUnreachable("no route"))

    wait_expecting_stuck_learner(runner)

    assert runner.etcd.attempts == 1


def test_reports_a_stuck_learner_after_talos_gives_up(runner: TalosRunner) -> None:
    """Talos gives up after ten minutes and does not try again, even after a reboot (siderolabs/talos#13710)."""
    runner.set_learner(runner.cp2, is_learner=True)

    error = wait_expecting_stuck_learner(runner)

    assert "remove-member a1" in error.next_step
    assert runner.elapsed_seconds == 660


def test_hint_for_a_stuck_learner_wipes_only_the_etcd_partition(runner: TalosRunner) -> None:
    runner.set_learner(runner.cp2, is_learner=True)
    runner.cp2.publish(talos.VOLUME_STATUSES, "ETCD", {"type": "partition"})

    error = wait_expecting_stuck_learner(runner)

    assert f"-n {CP2_ADDRESS} reset --graceful=false --reboot --system-labels-to-wipe=ETCD" in error.next_step


def test_hint_for_a_stuck_learner_in_a_container_replaces_the_container(runner: TalosRunner) -> None:
    runner.set_learner(runner.cp2, is_learner=True)
    runner.cp2.mode = "container"

    error = wait_expecting_stuck_learner(runner)

    assert f"a1\nThen {REPLACE_CONTAINER}.\nFinally, resume" in error.next_step


def test_reports_a_failed_join_immediately(runner: TalosRunner) -> None:
    runner.set_learner(runner.cp2, is_learner=True)
    runner.cp2.stop_etcd("Failed", "no cluster")

    with raises_exactly(NodeFault, "no cluster"):
        wait_for_cp2(runner)

    assert runner.elapsed_seconds == 0


@pytest.mark.parametrize("state", ["Failed", "Finished"])
def test_node_that_stops_joining_is_rebooted_only_once(runner: TalosRunner, state: str) -> None:
    step = TalosAwaitMembers(via=CP1_ADDRESS, nodes=(CP2_ADDRESS, CP3_ADDRESS), deadline_seconds=720, **STEP_FIELDS)
    runner.cp2.lose_data()
    runner.cp3.lose_data()
    runner.cp2.stop_etcd(state, "before the step")
    runner.call_later(20, lambda: runner.cp3.stop_etcd("Failed", "during the step"))
    runner.call_later(40, lambda: runner.cp3.stop_etcd("Failed", "after the reboot"))

    with raises_exactly(NodeFault, "after the reboot"):
        runner.execute(joining.await_members, step)

    assert [node.calls.count("Reboot") for node in runner.nodes] == [0, 1, 1]


def test_copy_continues_after_the_node_was_unreachable_for_a_while(runner: TalosRunner) -> None:
    for call in ("Read", "Version"):
        runner.cp1.fail(call, MemberUnreachable("connection reset"))
    runner.call_later(45, runner.cp1.failures.clear)

    facts = runner.execute(data_backup.copy_data, TalosCopyData(node=CP1_ADDRESS, **STEP_FIELDS))

    assert facts["database_is_whole"]


# Removing a member

REMOVE_CP3 = TalosRemoveMember(member="talos-3", member_id="a2", via=(CP1_ADDRESS, CP2_ADDRESS), **STEP_FIELDS)


def assert_cp3_removed_through_one_node(runner: TalosRunner) -> None:
    [node] = [node for node in runner.nodes if "EtcdRemoveMemberByID" in node.calls]
    assert [member.id for member in node.members] == [0xA0, 0xA1]


def test_removal_uses_the_first_reachable_node(runner: TalosRunner) -> None:
    runner.cp1.is_off = True

    facts = runner.execute(member_steps.remove_member, REMOVE_CP3)

    assert facts["was_there"] is True
    assert facts["was_listed"] is True
    assert_cp3_removed_through_one_node(runner)


def test_removal_skips_a_member_that_is_already_removed(runner: TalosRunner) -> None:
    runner.cp1.remove_member(0xA2, deadline=1)

    facts = runner.execute(member_steps.remove_member, REMOVE_CP3)

    assert facts["was_there"] is False
    assert facts["was_listed"] is False
    assert_cp3_removed_through_one_node(runner)


def test_removal_succeeds_if_an_election_interrupts_the_response(runner: TalosRunner) -> None:
    runner.cp1.lost_responses.add("EtcdRemoveMemberByID")

    facts = runner.execute(member_steps.remove_member, REMOVE_CP3)

    assert facts["was_there"] is True
    assert_cp3_removed_through_one_node(runner)


def test_removal_waits_for_a_leader(runner: TalosRunner) -> None:
    reject_calls(runner.cp1, "EtcdMemberList")
    reject_calls(runner.cp2, "EtcdMemberList")
    runner.call_later(10, runner.cp1.failures.clear)

    facts = runner.execute(member_steps.remove_member, REMOVE_CP3)

    assert facts["was_there"] is True
    assert runner.elapsed_seconds == 10
    assert_cp3_removed_through_one_node(runner)


def test_removal_times_out_without_a_leader(runner: TalosRunner) -> None:
    reject_calls(runner.cp1, "EtcdMemberList")
    reject_calls(runner.cp2, "EtcdMemberList")

    with raises_exactly(MemberTimeout, "no leader"):
        runner.execute(member_steps.remove_member, REMOVE_CP3)

    assert not any("EtcdRemoveMemberByID" in node.calls for node in runner.nodes)


# Alarms, defragmentation and safety copies

DISARM_NOSPACE = TalosDisarmAlarms(kinds=("NOSPACE",), via=(CP1_ADDRESS,), **STEP_FIELDS)


@pytest.mark.parametrize("call", ["EtcdAlarmList", "EtcdAlarmDisarm"])
def test_disarm_succeeds_if_an_election_interrupts_a_response(runner: TalosRunner, call: str) -> None:
    runner.cp1.alarms = (Alarm(0xA0, "NOSPACE"),)
    runner.cp1.lost_responses.add(call)

    facts = runner.execute(member_steps.disarm_alarms, DISARM_NOSPACE)

    assert facts["disarmed"] == "NOSPACE:a0"
    assert not runner.cp1.alarms


def test_disarm_times_out_without_a_leader(runner: TalosRunner) -> None:
    runner.cp1.alarms = (Alarm(0xA0, "NOSPACE"),)
    reject_calls(runner.cp1, "EtcdAlarmList")

    with raises_exactly(MemberTimeout, "no leader"):
        runner.execute(member_steps.disarm_alarms, DISARM_NOSPACE)

    assert runner.cp1.alarms


def test_disarm_fails_if_it_would_also_clear_another_alarm(runner: TalosRunner) -> None:
    runner.cp1.alarms = (Alarm(0xA0, "NOSPACE"), Alarm(0xA0, "CORRUPT"))

    with raises_exactly(VerificationFailed, "CORRUPT"):
        runner.execute(member_steps.disarm_alarms, DISARM_NOSPACE)

    assert runner.cp1.alarms


def defragment_after_restore(runner: TalosRunner) -> StepFacts:
    runner.plan = runner.plan.model_copy(update={"source": SourceChoice(kind="snapshot", name="S", revision=1)})
    step = TalosDefragmentMember(node=CP1_ADDRESS, member="cp1", **STEP_FIELDS)
    return runner.execute(member_steps.defragment_member, step)


def test_database_within_its_quota_is_not_defragmented(runner: TalosRunner) -> None:
    runner.cp1.status = replace(runner.cp1.status, db_size_bytes=1 << 30, db_in_use_bytes=1 << 20)

    facts = defragment_after_restore(runner)

    assert "within its quota" in facts["skipped"]


def test_full_database_is_defragmented_even_without_an_alarm(runner: TalosRunner) -> None:
    """Replaying the change log can fill the database, but etcd raises the alarm only at the first write."""
    runner.cp1.status = replace(runner.cp1.status, db_size_bytes=2 << 30, db_in_use_bytes=1 << 20)

    facts = defragment_after_restore(runner)

    assert facts["after_bytes"] == 1 << 20


def test_safety_copy_omits_only_the_preallocated_wal_file(runner: TalosRunner) -> None:
    """etcd preallocates 0.tmp, which contains no entries. Other .tmp files are copied."""
    wal = f"{talos.DATA_DIRECTORY}/member/wal"
    names = ("0.tmp", "0-0.wal", "broken.tmp")
    runner.cp1.directories[wal] = tuple(talos.FileEntry(name, 64, is_directory=False) for name in names)
    runner.cp1.files |= {f"{wal}/{name}": [bytes(64)] for name in names}

    with runner.execution() as execution:
        facts = data_backup.copy_data(TalosCopyData(node=CP1_ADDRESS, **STEP_FIELDS), execution)
        copied = execution.workspace.names(execution.workspace.path("copies", CP1_ADDRESS, "wal"))

    assert facts["files"] == 3
    assert sorted(copied) == ["0-0.wal", "broken.tmp"]


def test_step_rejects_the_configuration_of_another_platform(runner: TalosRunner) -> None:
    runner.ports = replace(runner.ports, access=PlatformAccess())

    with pytest.raises(UsageError) as raised:
        runner.execute(member_steps.remove_member, REMOVE_CP3)

    assert "--talosconfig" in raised.value.next_step
