"""Several replicas take exactly one snapshot per slot, even during a failover or a Kubernetes API outage."""

from __future__ import annotations

import sys
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from threading import Event, Thread
from typing import NamedTuple

import pytest

from builders.environment import FakeEnvironment
from etcd_dr.errors import StoreUnreachable
from etcd_dr.operator.snapshots import SnapshotRunOrigin
from etcd_dr.ports.operator import LeadershipMode
from etcd_dr.workflows.snapshots.slots import CLAIM_RETENTION
from fakes.object_store import FakeObjectStore
from scenarios.replicas import CLAIM_LIFETIME, Replica, ReplicaGroup

pytestmark = pytest.mark.suite("integration")


class TakenBy(NamedTuple):
    """The replica that took a snapshot, and its lease term. The term is None in survival mode."""

    replica: str
    term: int | None


@pytest.fixture
def env(tmp_path: Path) -> FakeEnvironment:
    return FakeEnvironment(tmp_path, keys=400)


@pytest.fixture
def group(env: FakeEnvironment) -> ReplicaGroup:
    return start_leader_and_standby(env)


@pytest.fixture
def leader(group: ReplicaGroup) -> Replica:
    """Return the replica that holds the lease at the start of the test."""
    return group["a"]


@pytest.fixture
def standby(group: ReplicaGroup) -> Replica:
    return group["b"]


def start_leader_and_standby(env: FakeEnvironment) -> ReplicaGroup:
    group = ReplicaGroup(env)
    group.add("a")
    group.run_for(seconds=10)
    group.add("b")
    group.run_for(seconds=10)
    return group


def enter_survival_mode(group: ReplicaGroup) -> None:
    group.disconnect_from_api()
    group.run_for(seconds=60)


def pause_until_lease_expires(group: ReplicaGroup, replica: Replica) -> None:
    replica.pause()
    group.run_for(seconds=60)


def during_next_upload(env: FakeEnvironment, action: Callable[[], object]) -> None:
    """Call `action` at the first chunk of the next upload. The upload continues after `action` returns."""

    def on_chunk(operation: str, _: str) -> None:
        if operation == "write":
            env.store.faults.on_chunk = None
            action()

    env.store.faults.on_chunk = on_chunk


def keys_with_prefix(env: FakeEnvironment, prefix: str) -> list[str]:
    return [key for key in env.store.keys if key.startswith(prefix)]


def committed_snapshots(env: FakeEnvironment) -> list[TakenBy]:
    """Return who took each snapshot, oldest first. The token in a snapshot ID starts with the replica's name."""
    return [TakenBy(snapshot.id.token[0], snapshot.manifest.fencing) for snapshot in env.catalog.snapshots]


def assert_no_uncommitted_snapshots(env: FakeEnvironment) -> None:
    folders = {key.split("/")[4] for key in keys_with_prefix(env, env.layout.snapshots)}
    assert folders == {str(snapshot.id) for snapshot in env.catalog.snapshots}


def test_only_the_leader_takes_the_snapshot(env: FakeEnvironment, leader: Replica, standby: Replica) -> None:
    standby.check_schedule()
    leader.check_schedule()
    standby.check_schedule()

    assert committed_snapshots(env) == [TakenBy(leader.name, term=1)]
    assert_no_uncommitted_snapshots(env)


def test_shutdown_during_an_upload_leaves_the_slot_to_the_standby(
    env: FakeEnvironment, group: ReplicaGroup, leader: Replica, standby: Replica
) -> None:
    during_next_upload(env, lambda: leader.cancellation.cancel("SIGTERM"))

    leader.check_schedule()
    leader.stop()
    group.run_for(seconds=5)
    standby.check_schedule()

    assert committed_snapshots(env) == [TakenBy(standby.name, term=2)]
    assert_no_uncommitted_snapshots(env)


def test_leader_that_is_replaced_during_an_upload_loses_the_slot(
    env: FakeEnvironment, group: ReplicaGroup, leader: Replica, standby: Replica
) -> None:
    def fail_over() -> None:
        pause_until_lease_expires(group, leader)
        standby.check_schedule()

    during_next_upload(env, fail_over)

    leader.check_schedule()

    assert committed_snapshots(env) == [TakenBy(standby.name, term=2)]
    assert_no_uncommitted_snapshots(env)
    assert leader.events.named("slot.lost")
    assert not leader.events.named("snapshot.failed")


def test_api_outage_does_not_cancel_a_running_snapshot(
    env: FakeEnvironment, group: ReplicaGroup, leader: Replica, standby: Replica
) -> None:
    during_next_upload(env, lambda: enter_survival_mode(group))

    leader.check_schedule()
    standby.check_schedule()

    assert committed_snapshots(env) == [TakenBy(leader.name, term=1)]
    assert_no_uncommitted_snapshots(env)
    assert leader.events.named("leadership.ended")


def test_upload_that_was_suspended_for_days_is_not_committed(env: FakeEnvironment, leader: Replica) -> None:
    def suspend() -> None:
        leader.pause()
        env.clock.advance(CLAIM_RETENTION.total_seconds() / 2 + 1)

    during_next_upload(env, suspend)

    leader.check_schedule()

    assert committed_snapshots(env) == []
    assert_no_uncommitted_snapshots(env)
    assert leader.events.named("slot.lost")


def test_slot_claim_prevents_a_concurrent_snapshot_in_survival_mode(
    env: FakeEnvironment, group: ReplicaGroup, leader: Replica, standby: Replica
) -> None:
    enter_survival_mode(group)
    during_next_upload(env, standby.check_schedule)

    leader.check_schedule()

    assert committed_snapshots(env) == [TakenBy(leader.name, term=None)]
    assert_no_uncommitted_snapshots(env)
    assert standby.events.named("slot.left_to_another")
    assert not standby.events.named("snapshot.member_chosen")


def test_partitioned_standby_leaves_the_slot_to_the_leader(
    env: FakeEnvironment, group: ReplicaGroup, leader: Replica, standby: Replica
) -> None:
    standby.disconnect_from_api()
    group.run_for(seconds=60)
    during_next_upload(env, standby.check_schedule)

    leader.check_schedule()

    assert committed_snapshots(env) == [TakenBy(leader.name, term=1)]
    assert_no_uncommitted_snapshots(env)
    assert standby.events.named("survival.begun")


def test_failed_snapshot_releases_the_slot(
    env: FakeEnvironment, group: ReplicaGroup, leader: Replica, standby: Replica
) -> None:
    enter_survival_mode(group)
    group.stop_etcd()
    leader.check_schedule()

    group.start_etcd()
    standby.check_schedule()

    assert committed_snapshots(env) == [TakenBy(standby.name, term=None)]
    assert_no_uncommitted_snapshots(env)


def test_leader_steps_down_after_three_failures(
    env: FakeEnvironment, group: ReplicaGroup, leader: Replica, standby: Replica
) -> None:
    group.stop_etcd()
    for seconds in (60, 120, 5):
        leader.check_schedule()
        group.run_for(seconds=seconds)

    group.start_etcd()
    group.run_for(seconds=5)
    standby.check_schedule()
    leader.check_schedule()

    assert committed_snapshots(env) == [TakenBy(standby.name, term=2)]
    assert_no_uncommitted_snapshots(env)
    assert leader.events.named("leadership.ended")


def test_standby_monitors_the_cluster_and_metrics_identify_the_leader(leader: Replica, standby: Replica) -> None:
    leader.check_schedule()

    standby.controller.refresh()
    standby.controller.check_health()

    assert standby.metric("etcd_dr_restorable_points") == 1
    assert standby.metric("etcd_dr_quorum_verdict", verdict="held") == 1
    assert standby.metric("etcd_dr_lease_transitions") == 1
    assert standby.metric("etcd_dr_survival_mode") == 0
    assert standby.metric("etcd_dr_leader") == 0
    assert leader.metric("etcd_dr_leader") == 1


def test_graceful_shutdown_hands_the_schedule_over_immediately(
    env: FakeEnvironment, group: ReplicaGroup, leader: Replica, standby: Replica
) -> None:
    leader.check_schedule()
    leader.stop()
    group.run_for(seconds=5)
    assert standby.requested_checks[-1] == env.clock.now()

    group.run_for(seconds=3600)
    standby.check_schedule()

    assert standby.led_clusters == ["prod"]
    assert committed_snapshots(env) == [TakenBy(leader.name, term=1), TakenBy(standby.name, term=2)]


def test_first_of_two_concurrent_uploads_to_finish_wins_the_slot(
    env: FakeEnvironment, group: ReplicaGroup, leader: Replica, standby: Replica
) -> None:
    """The old leader resumes during the upload of the new leader, and finishes first."""
    suspended = Event()
    resumed = Event()
    old_upload = Thread(target=leader.check_schedule, daemon=True)

    def suspend_old_upload() -> None:
        suspended.set()
        resumed.wait(timeout=60)

    def finish_old_upload() -> None:
        resumed.set()
        old_upload.join(timeout=60)

    during_next_upload(env, suspend_old_upload)
    old_upload.start()
    assert suspended.wait(timeout=60)
    pause_until_lease_expires(group, leader)
    during_next_upload(env, finish_old_upload)

    standby.check_schedule()

    assert committed_snapshots(env) == [TakenBy(leader.name, term=1)]
    assert standby.events.named("slot.lost")


def test_old_leader_cancels_its_upload_when_it_sees_the_new_leader(
    env: FakeEnvironment, group: ReplicaGroup, leader: Replica, standby: Replica
) -> None:
    def lose_lease_and_resume() -> None:
        pause_until_lease_expires(group, leader)
        leader.resume()
        group.run_for(seconds=5)

    during_next_upload(env, lose_lease_and_resume)

    leader.check_schedule()
    standby.check_schedule()

    assert leader.logged_values("snapshot.failed", field="error_code") == ["cancelled"]
    assert committed_snapshots(env) == [TakenBy(standby.name, term=2)]


def test_new_leader_completes_an_interrupted_commit(
    env: FakeEnvironment, group: ReplicaGroup, leader: Replica, standby: Replica
) -> None:
    """The leader crashes between writing the slot decision and the manifest, so the uploaded data is complete."""
    env.store.fail_key("manifest.json", StoreUnreachable("the process crashed here", subject="fake://"))
    leader.check_schedule()
    pause_until_lease_expires(group, leader)
    standby.check_schedule()
    assert committed_snapshots(env) == []

    group.run_for(seconds=60)
    standby.check_schedule()

    assert committed_snapshots(env) == [TakenBy(leader.name, term=1)]
    assert standby.events.named("slot.finished")
    assert env.catalog.snapshots[0].is_verified


def test_leader_completes_its_commit_after_a_lost_store_response(
    env: FakeEnvironment, group: ReplicaGroup, leader: Replica
) -> None:
    """The leader does not know whether it won the slot, so it keeps the data until it has read the decision."""
    env.store.drop_response("decision.json")
    leader.check_schedule()
    assert committed_snapshots(env) == []

    group.run_for(seconds=60)
    leader.check_schedule()

    assert committed_snapshots(env) == [TakenBy(leader.name, term=1)]
    assert_no_uncommitted_snapshots(env)


@pytest.mark.parametrize(
    "block_leases",
    [
        pytest.param(Replica.disconnect_from_api, id="API unreachable"),
        pytest.param(Replica.deny_lease_access, id="denied by RBAC"),
    ],
)
def test_replica_that_starts_without_lease_access_takes_the_due_snapshot(
    env: FakeEnvironment, block_leases: Callable[[Replica], None]
) -> None:
    """The replica first waits for one lease duration, plus a head start for the previous leader."""
    group = ReplicaGroup(env)
    replica = group.add("a")
    block_leases(replica)
    group.run_for(seconds=25)
    replica.check_schedule()
    assert committed_snapshots(env) == []

    group.run_for(seconds=30)
    replica.check_schedule()

    assert committed_snapshots(env) == [TakenBy(replica.name, term=None)]
    assert replica.leadership.mode is LeadershipMode.SURVIVAL
    assert len(replica.events.named("leases.unanswered")) == 1


def test_slot_that_starts_during_an_on_demand_snapshot_is_not_skipped(
    env: FakeEnvironment, group: ReplicaGroup, leader: Replica
) -> None:
    def start_next_slot() -> None:
        env.clock.advance(200)
        leader.check_schedule()

    leader.check_schedule()
    env.clock.advance(3500)
    group.run_for(seconds=10)
    during_next_upload(env, start_next_slot)
    with leader.leadership.work("prod") as term:
        leader.controller.save_now(term, SnapshotRunOrigin(by="alice"))
    retry_at = leader.requested_checks[-1]

    group.run_for(seconds=5)
    leader.check_schedule()

    assert retry_at <= env.clock.now()
    assert [snapshot.manifest.reason for snapshot in env.catalog.snapshots] == ["scheduled", "on-demand", "scheduled"]


def test_api_outage_starts_survival_mode_and_postpones_maintenance(
    env: FakeEnvironment, group: ReplicaGroup, leader: Replica
) -> None:
    leader.check_schedule()
    [snapshot] = env.catalog.snapshots
    for replica in group.replicas:
        replica.requested_checks.clear()

    group.disconnect_from_api()
    group.run_for(seconds=40)
    leader.controller.reverify()
    leader.controller.sweep()

    for replica in group.replicas:
        assert replica.leadership.mode is LeadershipMode.SURVIVAL
        assert replica.metric("etcd_dr_survival_mode") == 1
        assert replica.requested_checks
        assert "timed out" in replica.leadership.unavailable_reason
    assert env.catalog.snapshots == (snapshot,)


def test_previous_leader_has_a_head_start_in_survival_mode(
    env: FakeEnvironment, group: ReplicaGroup, leader: Replica, standby: Replica
) -> None:
    leader.check_schedule()
    enter_survival_mode(group)
    env.clock.advance(3520)
    standby.check_schedule()
    retry_at = standby.requested_checks[-1]

    leader.check_schedule()
    env.clock.advance(20)
    standby.check_schedule()

    assert retry_at - env.clock.now() <= timedelta(seconds=15)
    assert committed_snapshots(env) == [TakenBy(leader.name, term=1), TakenBy(leader.name, term=None)]


def test_claim_of_a_dead_replica_expires_relative_to_when_it_was_first_seen(
    env: FakeEnvironment, group: ReplicaGroup, leader: Replica, standby: Replica
) -> None:
    enter_survival_mode(group)
    during_next_upload(env, sys.exit)
    with pytest.raises(SystemExit):
        leader.check_schedule()
    env.store.add_object(*env.store.deleted[-1])  # a killed process would not have deleted its claim

    standby.check_schedule()
    group.run_for(seconds=CLAIM_LIFETIME.total_seconds() - 1)
    standby.check_schedule()

    assert committed_snapshots(env) == []

    group.run_for(seconds=1)
    standby.check_schedule()

    assert committed_snapshots(env) == [TakenBy(standby.name, term=None)]


def test_single_replica_reacquires_its_lease_after_stepping_down(env: FakeEnvironment) -> None:
    group = ReplicaGroup(env)
    replica = group.add("a")
    group.run_for(seconds=10)
    group.stop_etcd()
    for seconds in (60, 120, 10):
        replica.check_schedule()
        group.run_for(seconds=seconds)
    assert replica.led_clusters == []

    group.run_for(seconds=40)

    assert replica.led_clusters == ["prod"]
    assert replica.requested_checks[-1] > env.clock.now() - timedelta(seconds=40)


def test_return_to_lease_mode_does_not_repeat_a_slot(
    env: FakeEnvironment, group: ReplicaGroup, leader: Replica, standby: Replica
) -> None:
    enter_survival_mode(group)
    leader.check_schedule()

    group.reconnect_to_api()
    group.run_for(seconds=10)
    leader.check_schedule()
    standby.check_schedule()

    assert committed_snapshots(env) == [TakenBy(leader.name, term=None)]

    group.run_for(seconds=3600)
    leader.check_schedule()
    standby.check_schedule()

    assert committed_snapshots(env) == [TakenBy(leader.name, term=None), TakenBy(leader.name, term=2)]
    assert leader.leadership.mode is LeadershipMode.LEASES
    assert standby.leadership.mode is LeadershipMode.LEASES
    assert leader.led_clusters == ["prod"]
    assert standby.led_clusters == []


def test_standby_waits_for_a_claim_lifetime_without_conditional_writes(env: FakeEnvironment) -> None:
    env.store = FakeObjectStore(now=env.clock.now, put_if_absent=False)
    group = start_leader_and_standby(env)
    leader, standby = group.replicas
    enter_survival_mode(group)

    standby.check_schedule()
    leader.check_schedule()

    assert standby.requested_checks[-1] - env.clock.now() > CLAIM_LIFETIME / 2
    assert committed_snapshots(env) == [TakenBy(leader.name, term=None)]
    assert env.catalog.snapshots[0].manifest.commit == "unconditional"


def test_deleted_snapshot_is_not_taken_again_in_the_same_slot(env: FakeEnvironment, leader: Replica) -> None:
    leader.check_schedule()
    for key in keys_with_prefix(env, env.layout.snapshots):
        env.store.lose(key)

    leader.check_schedule()

    assert committed_snapshots(env) == []
    assert leader.requested_checks[-1] == env.clock.now().replace(minute=0, second=0) + timedelta(hours=1)


def test_claims_are_swept_after_a_week(env: FakeEnvironment, group: ReplicaGroup, leader: Replica) -> None:
    """Until then, a replica that was suspended must be able to see that its slot has been decided."""
    leader.check_schedule()
    env.clock.advance(CLAIM_RETENTION.total_seconds() - 3600)
    group.run_for(seconds=40)
    leader.controller.sweep()
    assert len(keys_with_prefix(env, env.layout.claims)) == 2

    env.clock.advance(7200)
    group.run_for(seconds=40)
    leader.controller.sweep()

    assert keys_with_prefix(env, env.layout.claims) == []
