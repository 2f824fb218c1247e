"""A standby replica reports the same state as the leader, and a misconfigured replica takes no work."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest

from builders.environment import FakeEnvironment
from etcd_dr.domain.changes.recording import RecordingState
from etcd_dr.domain.objects.inventory import NamespaceLoss, SnapshotObjects
from etcd_dr.domain.operator.leader_status import LeaderStatus, VanishedObjects
from etcd_dr.domain.snapshots.verification import VerificationLevel
from etcd_dr.errors import Failure
from etcd_dr.web.api import cluster_document
from etcd_dr.workflows.snapshots.commit import record_verifications
from fakes.status_board import example_object_counts
from scenarios.replicas import Replica, ReplicaGroup

TWO_RENEWALS_SECONDS = 10


@pytest.fixture
def group(env: FakeEnvironment) -> ReplicaGroup:
    """Return a leader and a standby that have both read the empty store."""
    group = ReplicaGroup(env)
    for name in ("a", "b"):
        replica = group.add(name)
        replica.share_status()
        replica.controller.refresh()
    group.run_for(seconds=TWO_RENEWALS_SECONDS)
    assert group["a"].led_clusters == ["prod"]
    assert group["b"].led_clusters == []
    return group


@pytest.fixture
def leader(group: ReplicaGroup) -> Replica:
    return group["a"]


@pytest.fixture
def standby(group: ReplicaGroup) -> Replica:
    return group["b"]


def status_of(replica: Replica) -> dict[str, Any]:
    document = cluster_document(replica.scope.state, replica.leadership, now=replica.env.clock.now()).to_dict()
    return {key: document[key] for key in ("recoverable", "snapshots", "drills", "schedule", "vanished")}


def objects_with_losses(env: FakeEnvironment, *losses: NamespaceLoss) -> SnapshotObjects:
    now = env.clock.now()
    return replace(example_object_counts(*losses), since=now - timedelta(hours=1), taken_at=now)


def test_standby_reports_a_new_snapshot_and_the_next_one(
    group: ReplicaGroup, leader: Replica, standby: Replica
) -> None:
    leader.check_schedule()

    group.run_for(seconds=TWO_RENEWALS_SECONDS)

    assert status_of(standby) == status_of(leader)
    assert status_of(standby)["recoverable"] == "yes-but"
    assert standby.metric("etcd_dr_recoverable", answer="no") == leader.metric("etcd_dr_recoverable", answer="no")
    assert standby.metric("etcd_dr_restorable_points") == leader.metric("etcd_dr_restorable_points")
    assert standby.metric("etcd_dr_next_run_timestamp_seconds") == leader.metric("etcd_dr_next_run_timestamp_seconds")


def test_standby_reports_how_far_the_leader_has_recorded_changes(
    env: FakeEnvironment, group: ReplicaGroup, leader: Replica, standby: Replica
) -> None:
    leader.check_schedule()
    group.run_for(seconds=60)
    [snapshot] = env.catalog.snapshots
    until = env.clock.now()
    leader.scope.update(
        recording=RecordingState(until, snapshot.manifest.database.revision + 9, recording_id=snapshot.id)
    )

    group.run_for(seconds=TWO_RENEWALS_SECONDS)

    leader_changes = leader.scope.state.known_changes(env.clock.now())
    standby_changes = standby.scope.state.known_changes(env.clock.now())
    assert standby_changes.covered_until == until
    assert standby_changes.age == leader_changes.age
    assert leader_changes.is_receiving
    assert not standby_changes.is_receiving


def test_standby_reports_a_drill(env: FakeEnvironment, group: ReplicaGroup, leader: Replica, standby: Replica) -> None:
    leader.check_schedule()
    group.run_for(seconds=TWO_RENEWALS_SECONDS)
    [snapshot] = env.catalog.snapshots
    drill = snapshot.verifications[-1].replace(level=VerificationLevel.RESTORABLE, at=env.clock.now())

    record_verifications(env.archive, snapshot.id, [drill])
    leader.controller.refresh()
    group.run_for(seconds=TWO_RENEWALS_SECONDS)

    assert len(status_of(standby)["drills"]) == 1


def test_standby_reports_a_failed_snapshot_and_its_retry(
    group: ReplicaGroup, leader: Replica, standby: Replica
) -> None:
    group.stop_etcd()
    leader.check_schedule()

    group.run_for(seconds=TWO_RENEWALS_SECONDS)
    standby.check_schedule()

    assert status_of(standby) == status_of(leader)
    assert status_of(standby)["schedule"]["failures"] == 1


def test_standby_follows_a_store_outage_and_its_end(
    env: FakeEnvironment, group: ReplicaGroup, leader: Replica, standby: Replica
) -> None:
    leader.check_schedule()
    group.run_for(seconds=TWO_RENEWALS_SECONDS)
    env.store.faults.is_unreachable = True
    leader.controller.refresh()
    group.run_for(seconds=TWO_RENEWALS_SECONDS)
    assert status_of(standby)["recoverable"] == "unknown"

    env.store.faults.is_unreachable = False
    leader.controller.refresh()
    group.run_for(seconds=30)

    assert status_of(standby)["recoverable"] == "yes-but"


def test_number_of_affected_namespaces_reaches_the_standby_and_survives_a_failover(
    env: FakeEnvironment, group: ReplicaGroup, leader: Replica, standby: Replica
) -> None:
    leader.scope.update(objects=objects_with_losses(env, NamespaceLoss("shop", (("Secret", 9),), is_gone=True)))
    expected = status_of(leader)["vanished"]
    group.run_for(seconds=TWO_RENEWALS_SECONDS)

    leader.stop()
    group.run_for(seconds=TWO_RENEWALS_SECONDS)

    assert standby.led_clusters == ["prod"]
    assert status_of(standby)["vanished"] == expected | {"namespaces": [], "namespace_count": 1}
    assert expected["namespaces"][0]["kinds"] == {"Secret": 9}


def test_following_costs_no_store_requests_while_nothing_changes(
    env: FakeEnvironment, group: ReplicaGroup, leader: Replica
) -> None:
    leader.check_schedule()
    leader.scope.update(store_digest="computed by another release")
    group.run_for(seconds=TWO_RENEWALS_SECONDS)
    env.store.calls.clear()

    group.run_for(seconds=600)

    assert env.store.calls == []


def test_standby_plans_the_next_snapshot_if_the_leader_publishes_no_status(
    group: ReplicaGroup, leader: Replica, standby: Replica
) -> None:
    leader.leadership.exchange.publish = lambda _: ""
    group.run_for(seconds=TWO_RENEWALS_SECONDS)
    leader.check_schedule()

    standby.controller.refresh()

    assert status_of(standby)["schedule"] == status_of(leader)["schedule"]


@pytest.mark.parametrize("text", ["", "{", "[]", '{"failures": -1}', '{"next_start_at": "2026-08-20T03:00:00"}'])
def test_invalid_status_is_ignored(text: str) -> None:
    assert LeaderStatus.decode(text) is None


@pytest.mark.parametrize("name", ["shop", "x" * 100_000, "\udcff"], ids=["ordinary", "long", "not UTF-8"])
def test_status_always_fits_into_a_lease(name: str) -> None:
    losses = [NamespaceLoss(f"{name}-{number}", (("Secret", 1),)) for number in range(500)]
    status = LeaderStatus(
        objects=VanishedObjects.summarize(example_object_counts(*losses)), last_failure=Failure("store", name, name)
    )

    assert len(status.encode().encode()) < 32_000


def test_replica_with_an_unusable_store_takes_no_cluster_from_a_working_replica(env: FakeEnvironment) -> None:
    group = ReplicaGroup(env, clusters=("prod", "stage"))
    old = group.add("old")
    group.run_for(seconds=TWO_RENEWALS_SECONDS)
    new = group.add("new")
    new.leadership.is_store_usable = lambda _: False

    group.run_for(seconds=120)

    assert old.led_clusters == ["prod", "stage"]
    assert new.led_clusters == []


def test_replica_with_an_unusable_store_leads_only_if_no_other_replica_does(env: FakeEnvironment) -> None:
    group = ReplicaGroup(env)
    unusable = group.add("unusable")
    working = group.add("working")
    unusable.leadership.is_store_usable = lambda _: False
    group.run_for(seconds=TWO_RENEWALS_SECONDS)
    assert working.led_clusters == ["prod"]

    working.stop()
    group.run_for(seconds=60)

    assert unusable.led_clusters == ["prod"]


def test_lease_contains_no_namespace_names(env: FakeEnvironment, leader: Replica) -> None:
    leader.scope.update(objects=objects_with_losses(env, NamespaceLoss("payroll", (("Secret", 9),))))

    assert "payroll" not in leader.leadership.exchange.publish("prod")
