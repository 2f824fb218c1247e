"""A recovery compares the cluster with its plan, and records the bad data that it finds."""

from __future__ import annotations

import pytest

from builders.recovery import NODES, RecoveryHarness, after_step
from etcd_dr.domain.recovery.assessment import QuorumStatus
from etcd_dr.domain.recovery.execution.journal import RecoveryState
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.planning.past_failures import DataFault, PastRecovery
from etcd_dr.hints import hint_commands
from fakes.etcd import named_member
from fakes.etcd_database import EtcdDatabase


def recorded(recovery: RecoveryHarness, fault: DataFault) -> list[str]:
    return PastRecovery.of(recovery.plan, recovery.journal).recorded(fault)


@pytest.fixture
def start_plan(recovery: RecoveryHarness) -> Plan:
    recovery.quorum = QuorumStatus.MAY_RETURN
    return recovery.join_plan()


def test_start_succeeds_if_the_members_match_the_snapshot(recovery: RecoveryHarness, start_plan: Plan) -> None:
    assert start_plan.snapshot_hash == recovery.snapshot.manifest.database.hash_kv
    assert recovery.run(start_plan).state is RecoveryState.FINISHED


@pytest.mark.parametrize("has_snapshot_hash", [True, False])
def test_names_a_diverged_member_and_advises_a_new_plan(
    recovery: RecoveryHarness, start_plan: Plan, has_snapshot_hash: bool
) -> None:
    recovery.cluster["m2"].diverge()
    plan = start_plan if has_snapshot_hash else start_plan.model_copy(update={"snapshot_hash": None})

    error = recovery.run_expecting_failure(plan)

    assert "The data on m2 is damaged" in error.message
    assert recorded(recovery, DataFault.DAMAGED_MEMBERS) == ["m2"]
    assert list(hint_commands(error.next_step)) == [f"etcd-dr recover abort {plan.recovery_id}", "etcd-dr restore"]


def test_the_snapshot_outvotes_a_majority(recovery: RecoveryHarness, start_plan: Plan) -> None:
    recovery.cluster["m1"].diverge()
    recovery.cluster["m2"].diverge()

    recovery.run_expecting_failure(start_plan)

    assert recorded(recovery, DataFault.DAMAGED_MEMBERS) == ["m1", "m2"]


def test_members_that_agree_only_with_each_other_are_disputed(recovery: RecoveryHarness, start_plan: Plan) -> None:
    for member in recovery.cluster.members:
        member.diverge()

    recovery.run_expecting_failure(start_plan)

    assert recorded(recovery, DataFault.DISPUTED_MEMBERS) == ["m1", "m2", "m3"]
    assert recorded(recovery, DataFault.DAMAGED_MEMBERS) == []


def test_a_diverged_member_of_a_new_cluster_does_not_discredit_the_old_data(recovery: RecoveryHarness) -> None:
    recovery.cluster["m2"].diverge()

    error = recovery.run_expecting_failure()

    assert "different data hashes" in error.message
    assert recorded(recovery, DataFault.DAMAGED_MEMBERS) == []


def test_does_not_rebuild_from_a_survivor_with_a_changed_value(recovery: RecoveryHarness) -> None:
    plan = recovery.rebuild_plan()
    changed = EtcdDatabase.with_keys(20, value_bytes=99)
    recovery.control_plane.node("cp1").update_data(database=changed.to_bytes())

    recovery.run_expecting_failure(plan)

    assert recorded(recovery, DataFault.DISPUTED_MEMBERS) == ["m1"]
    assert "set_data_aside" not in recovery.node_calls


def test_records_that_a_survivor_has_a_damaged_database(recovery: RecoveryHarness) -> None:
    plan = recovery.rebuild_plan()
    recovery.control_plane.node("cp1").update_data(database=recovery.database.to_bytes()[:8192])

    recovery.run_expecting_failure(plan)

    assert recorded(recovery, DataFault.DAMAGED_MEMBERS) == ["m1"]


@pytest.mark.parametrize("offset", [0, 1000], ids=["header", "content"])
def test_marks_a_damaged_snapshot_in_the_store_and_in_the_journal(recovery: RecoveryHarness, offset: int) -> None:
    plan = recovery.restore_plan()
    recovery.store.flip_bit(recovery.layout.data(recovery.snapshot.id), offset=offset)
    recovery.clock.advance(60)

    recovery.run_expecting_failure(plan)

    assert recovery.catalog.newest.is_damaged
    assert recorded(recovery, DataFault.DAMAGED_STORES) == recovery.archive.root_urls


def test_does_not_finish_if_the_old_cluster_comes_back_after_the_verification(recovery: RecoveryHarness) -> None:
    plan = recovery.restore_plan()
    returned = named_member("m4")
    returned.cluster_id = 0x01D

    def come_back() -> None:
        recovery.cluster.members.append(returned)
        recovery.admins._endpoints += (returned.endpoint,)

    error = recovery.run_expecting_failure(plan, on_entry=after_step(plan.steps[-1].id, come_back))
    recovery.cluster.members.remove(returned)
    recovery.admins._endpoints = recovery.admins._endpoints[:-1]

    assert f"another etcd cluster is accepting writes at {returned.endpoint}" in error.message
    assert recovery.resume().state == "finished"


def test_does_not_start_the_clients_if_the_old_cluster_has_come_back(recovery: RecoveryHarness) -> None:
    plan = recovery.restore_plan()
    returned = named_member("m4")
    returned.cluster_id = 0x01D

    def come_back() -> None:
        recovery.cluster.members.append(returned)
        recovery.admins._endpoints += (returned.endpoint,)

    error = recovery.run_expecting_failure(plan, on_entry=after_step("await-cluster", come_back))

    assert f"another etcd cluster is accepting writes at {returned.endpoint}" in error.message
    assert not any(recovery.control_plane.node(name).writers["kube-apiserver"] for name in NODES)
