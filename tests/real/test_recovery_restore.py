"""Each way of recovery on real etcd with the official etcdutl: a restore, a rebuild, a replacement."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from builders.recovery import when_done
from etcd_dr.adapters.processes import etcd_data_dir_matcher, find_process
from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.journal import RecoveryState
from etcd_dr.domain.recovery.new_cluster import expected_ids
from etcd_dr.errors import EtcdError, StepFailed
from real.peers.local_cluster import EtcdProcess, LocalCluster
from real.recovery_rig import RecoveryRig, expecting_another_cluster
from rows import bend


@pytest.fixture
def rig(fresh_cluster: Callable[..., LocalCluster], tmp_path: Path) -> Iterator[RecoveryRig]:
    with RecoveryRig(fresh_cluster(), tmp_path) as made:
        yield made


@pytest.fixture
def alone(fresh_cluster: Callable[..., LocalCluster], tmp_path: Path) -> Iterator[RecoveryRig]:
    with RecoveryRig(fresh_cluster(size=1), tmp_path) as made:
        yield made


@pytest.mark.every_etcd
def test_three_members_come_back_from_a_snapshot_and_can_be_lost_again(rig: RecoveryRig, tmp_path: Path) -> None:
    """A watcher that asks for its last revision afterwards gets an error, never silence (etcd #16028)."""
    if rig.cluster.binaries.release < (3, 4, 27):
        pytest.skip("etcdctl before 3.4.27 cannot raise the revision: such a plan is refused beforehand")
    saved_at, snapshot, lost_at = rig.fill(50), rig.take_snapshot(), rig.fill(5)
    rig.wipe("m1", "m2", "m3")
    plan = rig.advised_plan()

    outcome = rig.run(plan)

    assert (plan.method, plan.chosen.target) == (RecoveryMethod.RESTORE, str(snapshot.id))
    assert rig.is_as_planned(plan)
    assert (rig.lost_keys(), outcome.lag) == (5, 0)
    assert {facts["hash"] for facts in rig.facts_of(plan, "build-data")} == {outcome.report.verification["hash"]}
    assert not list((tmp_path / "state").rglob("db"))
    assert len(rig.settled().voters) == 3
    for start_revision in (saved_at + 1, lost_at, lost_at + 1):
        answer = rig.watch(start_revision=start_revision)
        assert (int(answer["compact_revision"]) > lost_at, answer["canceled"]) == (True, True)

    second = bend(rig, "end_all; wipe m1 m2 m3").advised_plan()
    assert (second.method, second.chosen.target) == (RecoveryMethod.RESTORE, outcome.report.snapshot["snapshot_id"])
    assert second.source is not None
    assert (second.source.revision or 0) > 1_000_000


@pytest.mark.every_etcd
def test_without_a_raised_revision_the_hash_is_the_snapshots_own(alone: RecoveryRig) -> None:
    revision, own = alone.fill(20), alone.take_snapshot().manifest.database.hash_kv
    alone.wipe("m1")
    alone.options = PlanOptions(no_bump=True)

    verified = alone.run(alone.advised_plan()).report.verification

    assert own is not None
    assert (verified["hash"], verified["revision"], verified["is_as_predicted"]) == (own.hash, revision, True)


def test_config_file_in_the_data_directory_stays_there(alone: RecoveryRig) -> None:
    """etcd starts with it after an abort, and after a recovery that went through."""
    config = bend(alone, "fill 20; take_snapshot").data_dir("m1") / "etcd.yaml"
    alone.start_with_config_file("m1", config)
    failing = expecting_another_cluster(alone.restore_plan())

    with pytest.raises(StepFailed, match="cluster beef was expected"):
        alone.run(failing)
    assert alone.abort(failing).state is RecoveryState.ABORTED
    alone.cluster.wait_until_healthy()
    assert alone.lost_keys() == 0

    assert alone.run(alone.restore_plan()).state is RecoveryState.FINISHED
    assert (alone.lost_keys(), config.exists()) == (0, True)


def test_running_survivor_is_rebuilt_from_with_everything_it_had_applied(rig: RecoveryRig) -> None:
    plan = bend(rig, "fill 10; take_snapshot; fill 30; wipe m2 m3").advised_plan()

    report = rig.run(plan).report

    assert (plan.method, plan.chosen.target) == (RecoveryMethod.REBUILD, "m1")
    assert rig.is_as_planned(plan)
    assert (rig.lost_keys(), report.real_loss_revisions) == (0, None)
    assert rig.facts_of(plan, "fetch-survivor")[0]["equals_live_hash"] is True
    assert len(rig.aside("m1")) == 1
    assert Path(report.safety_copies["m1"]).stat().st_size > 0


def test_stopped_survivor_is_read_from_its_node_and_again_after_new_data_took_its_place(rig: RecoveryRig) -> None:
    """Another machine lacks what was read. The old data gets its name back for the reading, and then the new does."""
    seen = bend(rig, "fill 10; take_snapshot").fill(30)
    plan, in_the_way = bend(rig, "stop m1; wipe m2 m3").advised_plan(), rig.data_dir("m3") / "member"

    def stand_in_the_way() -> None:
        in_the_way.parent.mkdir(exist_ok=True)
        in_the_way.touch()

    with pytest.raises(StepFailed, match="other etcd data already exists"):
        rig.run(plan, on_entry=when_done("set-data-aside-m3", stand_in_the_way))
    in_the_way.unlink()
    rig.forget_state()
    rig.resume(plan)

    assert (plan.method, plan.chosen.target, plan.source and plan.source.revision) == (
        RecoveryMethod.REBUILD,
        "m1",
        seen,
    )
    assert rig.is_as_planned(plan)
    assert rig.lost_keys() == 0


def applied_revision(member: EtcdProcess) -> int:
    """Return the revision that a member has, learner or not; 0 while it does not answer."""
    with suppress(EtcdError), member.gateway() as gateway:
        return int(gateway.call("/v3/maintenance/status", {})["header"].get("revision", 0))
    return 0


@pytest.mark.parametrize("has_caught_up", [False, pytest.param(True, marks=pytest.mark.matrix)])
def test_wiped_member_is_replaced_while_the_others_serve(rig: RecoveryRig, tmp_path: Path, has_caught_up: bool) -> None:
    """Its file still says how it found the cluster on its first day, which etcd refuses beside the members to join.

    It ends while it joins, as it does by itself where the member that it asks does not know of it yet, and is started
    again. One that has caught up counts as ready, also when it has ended, and must not vote before it runs again.
    """
    revision, before, members = rig.fill(20), rig.ids(), rig.cluster.members
    rig.start_with_config_file(
        "m2", tmp_path / "m2.yaml", initial_cluster=None, discovery="http://127.0.0.1:9/v2/keys/d"
    )
    rig.wipe("m2")
    for name in ("m1", "m3"):
        rig.cluster.member(name).wait_until_healthy()  # m2 may have led
    plan = rig.advised_plan()

    def end_it() -> None:
        if (process := find_process(etcd_data_dir_matcher(rig.data_dir("m2")))) is not None:
            with process:
                while has_caught_up and process.is_running and applied_revision(members[1]) < revision:
                    time.sleep(0.02)
                process.terminate(until=time.monotonic() + 20, check=lambda: None)

    outcome = rig.run(plan, on_entry=when_done("start-etcd", end_it))

    assert (plan.method, plan.chosen.target, outcome.state) == (RecoveryMethod.REPLACE, "m2", RecoveryState.FINISHED)
    assert sorted(member.name for member in rig.settled().voters) == ["m1", "m2", "m3"]
    assert rig.lost_keys() == 0
    cluster_id, ids = expected_ids({m.name: (m.settings.peer_url,) for m in members}, members[0].settings.cluster_token)
    assert before == {name: (format_etcd_id(cluster_id), format_etcd_id(member_id)) for name, member_id in ids.items()}
    assert {name: now[0] for name, now in rig.ids().items() if now != before[name]} == {
        "m2": format_etcd_id(cluster_id)
    }
