"""The restore, rebuild and replace methods, with real etcd members and the official etcdutl."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from builders.recovery import after_step
from etcd_dr.adapters.processes import etcd_data_dir_matcher, find_process
from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.execution.journal import RecoveryState
from etcd_dr.domain.recovery.planning.new_cluster import expected_ids
from etcd_dr.errors import EtcdError, StepFailed
from real.peers.local_cluster import EtcdProcess, LocalCluster
from real.recovery_driver import RecoveryDriver, expecting_another_cluster

pytestmark = pytest.mark.suite("recovery")


@pytest.fixture
def driver(fresh_cluster: Callable[..., LocalCluster], tmp_path: Path) -> Iterator[RecoveryDriver]:
    with RecoveryDriver(fresh_cluster(), tmp_path) as driver:
        yield driver


@pytest.fixture
def single_node(fresh_cluster: Callable[..., LocalCluster], tmp_path: Path) -> Iterator[RecoveryDriver]:
    with RecoveryDriver(fresh_cluster(size=1), tmp_path) as driver:
        yield driver


@pytest.mark.every_etcd
def test_restore_bumps_the_revision_and_saves_a_snapshot_for_the_next_restore(
    driver: RecoveryDriver, tmp_path: Path
) -> None:
    """A watch that resumes from an old revision must fail instead of silently missing events (etcd #16028)."""
    if driver.cluster.binaries.release < (3, 4, 27):
        pytest.skip("etcdctl before 3.4.27 cannot bump the revision, so the plan would be rejected")
    snapshot_revision = driver.fill(50)
    snapshot = driver.take_snapshot()
    last_revision = driver.fill(5)
    driver.wipe("m1", "m2", "m3")
    plan = driver.recommended_plan()

    outcome = driver.run(plan)

    assert plan.method is RecoveryMethod.RESTORE
    assert plan.chosen.target == str(snapshot.id)
    driver.assert_matches_plan(plan)
    assert driver.count_lost_keys() == 5
    assert outcome.lag == 0
    assert {facts["hash"] for facts in driver.step_facts(plan, "build-data")} == {outcome.report.verification["hash"]}
    assert not list((tmp_path / "state").rglob("db"))
    assert len(driver.wait_for_healthy_assessment().voters) == 3
    for start_revision in (snapshot_revision + 1, last_revision, last_revision + 1):
        response = driver.watch(start_revision=start_revision)
        assert int(response["compact_revision"]) > last_revision
        assert response["canceled"] is True

    driver.stop_all()
    driver.wipe("m1", "m2", "m3")
    second_plan = driver.recommended_plan()
    assert second_plan.method is RecoveryMethod.RESTORE
    assert second_plan.chosen.target == outcome.report.snapshot["snapshot_id"]
    assert second_plan.source is not None
    assert (second_plan.source.revision or 0) > 1_000_000


@pytest.mark.suite("integration")
@pytest.mark.every_etcd
def test_restore_without_a_revision_bump_keeps_the_snapshot_hash(single_node: RecoveryDriver) -> None:
    revision = single_node.fill(20)
    snapshot_hash = single_node.take_snapshot().manifest.database.hash_kv
    single_node.wipe("m1")
    single_node.options = PlanOptions(no_bump=True)

    verified = single_node.run(single_node.recommended_plan()).report.verification

    assert snapshot_hash is not None
    assert verified["hash"] == snapshot_hash.hash
    assert verified["revision"] == revision
    assert verified["is_as_predicted"] is True


def test_config_file_in_the_data_directory_survives_an_abort_and_a_restore(single_node: RecoveryDriver) -> None:
    single_node.fill(20)
    single_node.take_snapshot()
    config = single_node.data_dir("m1") / "etcd.yaml"
    single_node.start_with_config_file("m1", config)
    failing = expecting_another_cluster(single_node.restore_plan())

    with pytest.raises(StepFailed, match="cluster beef was expected"):
        single_node.run(failing)
    assert single_node.abort(failing).state is RecoveryState.ABORTED
    single_node.cluster.wait_until_healthy()
    assert single_node.count_lost_keys() == 0

    assert single_node.run(single_node.restore_plan()).state is RecoveryState.FINISHED
    assert single_node.count_lost_keys() == 0
    assert config.exists()


def test_rebuild_from_a_running_survivor_keeps_all_applied_writes(driver: RecoveryDriver) -> None:
    driver.fill(10)
    driver.take_snapshot()
    driver.fill(30)
    driver.wipe("m2", "m3")
    plan = driver.recommended_plan()

    report = driver.run(plan).report

    assert plan.method is RecoveryMethod.REBUILD
    assert plan.chosen.target == "m1"
    driver.assert_matches_plan(plan)
    assert driver.count_lost_keys() == 0
    assert report.real_loss_revisions is None
    assert driver.step_facts(plan, "fetch-survivor")[0]["equals_live_hash"] is True
    assert len(driver.set_aside_directories("m1")) == 1


def test_rebuild_resumed_on_another_machine_fetches_the_stopped_survivor_again(driver: RecoveryDriver) -> None:
    """The survivor's data has already been replaced, so the recovery temporarily moves the old data back to read it."""
    driver.fill(10)
    driver.take_snapshot()
    last_revision = driver.fill(30)
    driver.stop("m1")
    driver.wipe("m2", "m3")
    plan = driver.recommended_plan()
    conflicting_file = driver.data_dir("m3") / "member"

    def create_conflict() -> None:
        conflicting_file.parent.mkdir(exist_ok=True)
        conflicting_file.touch()

    with pytest.raises(StepFailed, match="other etcd data already exists"):
        driver.run(plan, on_entry=after_step("set-data-aside-m3", create_conflict))
    conflicting_file.unlink()
    driver.delete_local_state()
    driver.resume(plan)

    assert plan.method is RecoveryMethod.REBUILD
    assert plan.chosen.target == "m1"
    assert plan.source is not None
    assert plan.source.revision == last_revision
    driver.assert_matches_plan(plan)
    assert driver.count_lost_keys() == 0


def applied_revision(member: EtcdProcess) -> int:
    """Return the revision of a voter or a learner, or 0 if it does not respond."""
    with suppress(EtcdError), member.gateway() as gateway:
        return int(gateway.call("/v3/maintenance/status", {})["header"].get("revision", 0))
    return 0


@pytest.mark.parametrize("has_caught_up", [False, True])
def test_wiped_member_is_replaced_while_the_others_serve(
    driver: RecoveryDriver, tmp_path: Path, has_caught_up: bool
) -> None:
    """The member's configuration still has a discovery URL, which etcd rejects together with `initial-cluster`.

    The test stops the member while it joins, and the recovery must restart it. etcd exits like this if the peer that it
    queries does not list it yet. A learner that has caught up counts as ready even after it exits, but must not be
    promoted until it runs again.
    """
    revision = driver.fill(20)
    original_ids = driver.ids()
    members = driver.cluster.members
    driver.start_with_config_file(
        "m2", tmp_path / "m2.yaml", initial_cluster=None, discovery="http://127.0.0.1:9/v2/keys/d"
    )
    driver.wipe("m2")
    for name in ("m1", "m3"):
        driver.cluster.member(name).wait_until_healthy()  # m2 may have been the leader
    plan = driver.recommended_plan()

    def stop_joining_member() -> None:
        if (process := find_process(etcd_data_dir_matcher(driver.data_dir("m2")))) is not None:
            with process:
                while has_caught_up and process.is_running and applied_revision(members[1]) < revision:
                    time.sleep(0.02)
                process.terminate(until=time.monotonic() + 20, check=lambda: None)

    outcome = driver.run(plan, on_entry=after_step("start-etcd", stop_joining_member))

    assert plan.method is RecoveryMethod.REPLACE
    assert plan.chosen.target == "m2"
    assert outcome.state is RecoveryState.FINISHED
    assert sorted(member.name for member in driver.wait_for_healthy_assessment().voters) == ["m1", "m2", "m3"]
    assert driver.count_lost_keys() == 0
    cluster_id, ids = expected_ids({m.name: (m.settings.peer_url,) for m in members}, members[0].settings.cluster_token)
    assert original_ids == {
        name: (format_etcd_id(cluster_id), format_etcd_id(member_id)) for name, member_id in ids.items()
    }
    assert {name: current[0] for name, current in driver.ids().items() if current != original_ids[name]} == {
        "m2": format_etcd_id(cluster_id)
    }
