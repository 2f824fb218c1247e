"""A standby replica reports the same state as the leader, and a misconfigured replica takes no work."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from builders.operator import scrape
from etcd_dr.domain.changes.recording import RecordingState
from etcd_dr.domain.objects.inventory import NamespaceLoss, SnapshotObjects
from etcd_dr.domain.operator.leader_status import LeaderStatus, VanishedObjects
from etcd_dr.domain.snapshots.verification import VerificationLevel
from etcd_dr.errors import Failure
from etcd_dr.web.api import cluster_document
from etcd_dr.workflows.snapshots.commit import record_verifications
from fakes.status_board import objects
from scenarios.replica_world import Replica, ReplicaWorld

TWO_RENEWALS_SECONDS = 10


@pytest.fixture
def world(tmp_path: Path) -> ReplicaWorld:
    """Replica `a` leads and `b` is the standby. Both have read the empty store."""
    world = ReplicaWorld(tmp_path)
    world.join("a", "b")
    for replica in world.replicas:
        replica.share_status()
        replica.controller.refresh()
    world.pass_seconds(TWO_RENEWALS_SECONDS)
    assert (world["a"].led, world["b"].led) == (["prod"], [])
    return world


def status_of(replica: Replica) -> dict[str, Any]:
    document = cluster_document(replica.scope.state, replica.leadership, now=replica.world.clock.now()).to_dict()
    return {key: document[key] for key in ("recoverable", "snapshots", "drills", "schedule", "vanished")}


def losing(world: ReplicaWorld, *rows: NamespaceLoss) -> SnapshotObjects:
    now = world.clock.now()
    return replace(objects(*rows), since=now - timedelta(hours=1), taken_at=now)


def test_standby_reports_a_new_snapshot_and_the_next_one(world: ReplicaWorld) -> None:
    world["a"].look()

    world.pass_seconds(TWO_RENEWALS_SECONDS)

    assert status_of(world["b"]) == status_of(world["a"])
    assert status_of(world["b"])["recoverable"] == "yes-but"
    metrics = ["recoverable answer=no", "restorable_points", "next_run_timestamp_seconds"]
    assert scrape(world["b"].scope, metrics) == scrape(world["a"].scope, metrics)


def test_standby_reports_how_far_the_leader_has_recorded_changes(world: ReplicaWorld) -> None:
    world["a"].look()
    world.pass_seconds(60)
    [snapshot] = world.catalog.snapshots
    until = world.clock.now()
    world["a"].scope.update(
        recording=RecordingState(until, snapshot.manifest.database.revision + 9, recording_id=snapshot.id)
    )

    world.pass_seconds(TWO_RENEWALS_SECONDS)

    leader, standby = (world[name].scope.state.known_changes(world.clock.now()) for name in "ab")
    assert (standby.covered_until, standby.age) == (until, leader.age)
    assert (leader.is_receiving, standby.is_receiving) == (True, False)


def test_standby_reports_a_drill(world: ReplicaWorld) -> None:
    world["a"].look()
    world.pass_seconds(TWO_RENEWALS_SECONDS)
    [snapshot] = world.catalog.snapshots
    proof = snapshot.verifications[-1].replace(level=VerificationLevel.RESTORABLE, at=world.clock.now())

    record_verifications(world.archive, snapshot.id, [proof])
    world["a"].controller.refresh()
    world.pass_seconds(TWO_RENEWALS_SECONDS)

    assert len(status_of(world["b"])["drills"]) == 1


def test_standby_reports_a_failed_snapshot_and_its_retry(world: ReplicaWorld) -> None:
    world.stop_etcd()
    world["a"].look()

    world.pass_seconds(TWO_RENEWALS_SECONDS)
    world["b"].look()

    assert status_of(world["b"]) == status_of(world["a"])
    assert status_of(world["b"])["schedule"]["failures"] == 1


def test_standby_follows_a_store_outage_and_its_end(world: ReplicaWorld) -> None:
    world["a"].look()
    world.pass_seconds(TWO_RENEWALS_SECONDS)
    world.store.faults.is_gone = True
    world["a"].controller.refresh()
    world.pass_seconds(TWO_RENEWALS_SECONDS)
    assert status_of(world["b"])["recoverable"] == "unknown"

    world.store.faults.is_gone = False
    world["a"].controller.refresh()
    world.pass_seconds(30)

    assert status_of(world["b"])["recoverable"] == "yes-but"


def test_vanished_objects_reach_the_standby_and_survive_a_failover(world: ReplicaWorld) -> None:
    world["a"].scope.update(objects=losing(world, NamespaceLoss("shop", (("Secret", 9),), is_gone=True)))
    expected = status_of(world["a"])["vanished"]
    world.pass_seconds(TWO_RENEWALS_SECONDS)

    world["a"].stop()
    world.pass_seconds(TWO_RENEWALS_SECONDS)

    assert world["b"].led == ["prod"]
    assert status_of(world["b"])["vanished"] == expected
    assert expected["namespaces"][0]["kinds"] == {"Secret": 9}


def test_following_costs_no_store_requests_while_nothing_changes(world: ReplicaWorld) -> None:
    world["a"].look()
    world["a"].scope.update(store_digest="computed by another release")
    world.pass_seconds(TWO_RENEWALS_SECONDS)
    world.store.calls.clear()

    world.pass_seconds(600)

    assert world.store.calls == []


def test_standby_plans_the_next_snapshot_if_the_leader_publishes_no_status(world: ReplicaWorld) -> None:
    world["a"].leadership.exchange.publish = lambda _: ""
    world.pass_seconds(TWO_RENEWALS_SECONDS)
    world["a"].look()

    world["b"].controller.refresh()

    assert status_of(world["b"])["schedule"] == status_of(world["a"])["schedule"]


@pytest.mark.parametrize("text", ["", "{", "[]", '{"failures": -1}', '{"next_start_at": "2026-08-20T03:00:00"}'])
def test_invalid_status_is_ignored(text: str) -> None:
    assert LeaderStatus.decode(text) is None


@pytest.mark.parametrize("name", ["shop", "x" * 100_000, "\udcff"], ids=["ordinary", "long", "not UTF-8"])
def test_status_always_fits_into_a_lease(name: str) -> None:
    rows = [NamespaceLoss(f"{name}-{number}", (("Secret", 1),)) for number in range(500)]
    status = LeaderStatus(objects=VanishedObjects.summarize(objects(*rows)), last_failure=Failure("store", name, name))

    assert len(status.encode().encode()) < 32_000


def test_replica_with_an_unusable_store_takes_no_cluster_from_a_working_replica() -> None:
    world = ReplicaWorld(clusters=("prod", "stage"))
    world.join("old")
    world.pass_seconds(TWO_RENEWALS_SECONDS)
    world.join("new")
    world["new"].leadership.is_store_usable = lambda _: False

    world.pass_seconds(120)

    assert (world["old"].led, world["new"].led) == (["prod", "stage"], [])


def test_replica_with_an_unusable_store_leads_only_if_no_other_replica_does() -> None:
    world = ReplicaWorld()
    world.join("unusable", "working")
    world["unusable"].leadership.is_store_usable = lambda _: False
    world.pass_seconds(TWO_RENEWALS_SECONDS)
    assert world["working"].led == ["prod"]

    world["working"].stop()
    world.pass_seconds(60)

    assert world["unusable"].led == ["prod"]
