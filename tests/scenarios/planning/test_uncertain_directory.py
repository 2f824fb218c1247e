"""Plans for a cluster with a node on which etcd's data directory is uncertain."""

from __future__ import annotations

from dataclasses import replace

import pytest

from builders.planning import ALL_MEMBERS, PlanningHarness
from etcd_dr.domain.recovery.assessment import MemberVerdict
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.errors import NothingPossible

ADVICE = "Declare the flags."


@pytest.fixture(autouse=True)
def _cp3_is_uncertain(planning: PlanningHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    node = planning.node("cp3")
    inspect = node.inspect
    uncertain = {"etcd": None, "data": None, "unknown_reason": "a launcher starts etcd", "launch_advice": ADVICE}
    monkeypatch.setattr(node, "inspect", lambda *, deadline: replace(inspect(deadline=deadline), **uncertain))
    planning.save_snapshot()


@pytest.mark.parametrize(
    ("method", "wiped"),
    [(RecoveryMethod.RESTORE, ALL_MEMBERS), (RecoveryMethod.REBUILD, ("cp2", "cp3"))],
)
def test_new_cluster_is_blocked_instead_of_excluding_the_node(
    planning: PlanningHarness, method: RecoveryMethod, wiped: tuple[str, ...]
) -> None:
    planning.wipe(*wiped)

    assert planning.assess().member("cp3").verdict is MemberVerdict.UNKNOWN
    with pytest.raises(NothingPossible) as raised:
        planning.plan(PlanOptions(method=method))
    assert ADVICE in raised.value.next_step


def test_member_that_is_declared_lost_does_not_block_a_restore(planning: PlanningHarness) -> None:
    planning.wipe(*ALL_MEMBERS)
    planning.declare_lost("cp3")

    assert planning.assess().recommended.method is RecoveryMethod.RESTORE


def test_method_that_does_not_touch_the_node_remains_available(planning: PlanningHarness) -> None:
    planning.wipe("cp2")

    assert planning.assess().recommended.method is RecoveryMethod.REPLACE


def test_member_that_is_declared_lost_is_not_replaced_on_the_uncertain_node(planning: PlanningHarness) -> None:
    planning.wipe("cp3")
    planning.declare_lost("cp3")

    assert ADVICE in planning.assess().candidate(RecoveryMethod.REPLACE).obstacle


def test_repair_needs_only_the_etcd_api(planning: PlanningHarness) -> None:
    planning.cluster.raise_alarm("cp1", "NOSPACE")

    assert planning.assess().recommended.method is RecoveryMethod.REPAIR
