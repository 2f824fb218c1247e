"""Recoveries with a store that may belong to another cluster."""

from __future__ import annotations

from dataclasses import replace

import pytest

from builders.planning import ALL_MEMBERS, CLUSTER_ID, PlanningHarness
from etcd_dr.domain.cluster_fingerprint import ClusterFingerprint
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import StoreOwnership
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.planning.planner import propose_candidates
from etcd_dr.hints import hint_commands
from etcd_dr.workflows.archive import Archive
from scenarios.planning.situations import observe_situation, plan_method, with_assessment


class TwoStores(PlanningHarness):
    """A cluster with the main store `main`. `other` is a second harness, whose store is the copy `second`."""

    other: PlanningHarness | None = None

    @property
    def archive(self) -> Archive:
        if self.other is None:
            return super().archive
        return replace(super().archive, name="main", copies=(replace(self.other.archive, name="second"),))


def fill_store(harness: PlanningHarness, owner: str, *, has_own_addresses: bool = True) -> str:
    """Save a snapshot of the Kubernetes cluster `owner`. Another cluster has the same member names."""
    is_elsewhere = owner != "own" and has_own_addresses
    cluster_id = 0xABC if is_elsewhere else CLUSTER_ID
    for member in harness.cluster.members:
        member.peer_urls = (f"https://{member.name}.elsewhere:2380",) if is_elsewhere else ()
    harness.register_cluster_ids(cluster_id)
    content = ClusterFingerprint.of([owner], {}, cluster="prod")
    snapshot_id = harness.save_snapshot(hours_ago=len(owner), cluster_id=cluster_id, content=content)
    for member in harness.cluster.members:
        member.peer_urls = ()
    return snapshot_id


def with_stores(main: str, second: str, *, has_own_addresses: bool = True) -> TwoStores:
    planning = TwoStores()
    other = PlanningHarness()
    fill_store(planning, main, has_own_addresses=has_own_addresses)
    fill_store(other, second, has_own_addresses=has_own_addresses)
    planning.other = other
    return planning


def store_commands(text: str) -> list[str]:
    return [command for command in hint_commands(text) if "--store" in command]


@pytest.mark.parametrize("wiped", [ALL_MEMBERS, ("cp1", "cp2"), ("cp1",), ()])
def test_stops_if_only_the_copy_matches_the_nodes(wiped: tuple[str, ...]) -> None:
    planning = with_stores("foreign", "own")
    planning.wipe(*wiped)

    result = planning.assess()

    assert result.possible_methods == []
    assert result.assessment.regression is None
    assert store_commands(result.expect_planning_error().next_step) == ["etcd-dr restore --store second"]


def test_uses_the_main_store_if_only_that_store_matches() -> None:
    planning = with_stores("own", "foreign")
    planning.wipe(*ALL_MEMBERS)

    plan = planning.plan()

    assert plan.method is RecoveryMethod.RESTORE
    assert not plan.is_store_foreign


def test_offers_both_stores_if_the_clusters_have_the_same_addresses() -> None:
    planning = with_stores("foreign", "own", has_own_addresses=False)
    planning.wipe(*ALL_MEMBERS)

    error = planning.assess().expect_planning_error()

    assert store_commands(error.next_step) == ["etcd-dr restore --store main", "etcd-dr restore --store second"]


def test_does_not_use_a_foreign_store_while_another_store_is_unreadable() -> None:
    planning = with_stores("foreign", "own")
    planning.wipe(*ALL_MEMBERS)
    planning.other.store.faults.is_unreachable = True

    result = planning.assess()

    assert result.recommended is None
    allowed = result.with_options(PlanOptions(allow_cluster_mismatch=True))
    restore = allowed.candidate(RecoveryMethod.RESTORE)
    assert restore.needs == (f"--snapshot {restore.target}",)
    assert allowed.plan_for(restore).is_store_foreign


@pytest.mark.parametrize("wiped", [ALL_MEMBERS, ()])
def test_a_restore_from_a_store_that_matches_no_node_does_not_write_to_it(
    planning: PlanningHarness, wiped: tuple[str, ...]
) -> None:
    fill_store(planning, "foreign")
    planning.wipe(*wiped)

    result = planning.assess(PlanOptions(RecoveryMethod.RESTORE, allow_data_loss=True, allow_cluster_mismatch=True))

    assert result.plan.is_store_foreign
    assert result.steps(steps.TakeSnapshot) == []
    assert any("may belong to another cluster" in warning for warning in result.plan.chosen.warnings)


@pytest.mark.parametrize(
    ("is_main_store_wrong", "blocked"),
    [(False, {RecoveryMethod.RESTORE}), (True, set(RecoveryMethod) - {RecoveryMethod.RESERVE})],
)
def test_doubt_about_the_store_blocks_only_a_restore_unless_the_main_store_is_wrong(
    planning: PlanningHarness, is_main_store_wrong: bool, blocked: set[RecoveryMethod]
) -> None:
    ownership = StoreOwnership(problem="wrong store", is_main_store_wrong=is_main_store_wrong)

    candidates = propose_candidates(with_assessment(observe_situation(planning), store_ownership=ownership))

    assert {candidate.method for candidate in candidates if candidate.obstacle == "wrong store"} == blocked


@pytest.mark.parametrize("is_foreign", [True, False])
def test_plan_with_a_foreign_store_warns_and_asks_for_a_separate_store(
    planning: PlanningHarness, is_foreign: bool
) -> None:
    planning.stop("cp3")
    situation = with_assessment(observe_situation(planning), store_ownership=StoreOwnership(is_foreign=is_foreign))

    plan = plan_method(situation, RecoveryMethod.START)

    assert bool(plan.chosen.warnings) is is_foreign
    assert ("configure a separate store" in " ".join(plan.afterwards)) is is_foreign
