"""The snapshot hash with which a plan compares the members that keep their data."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

import pytest

from builders.planning import ALL_MEMBERS, PlanningHarness
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.platforms import TALOS
from etcd_dr.domain.recovery.assessment import MemberVerdict
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.planning.planner import build_plan
from etcd_dr.domain.recovery.planning.situation import RecoverySituation
from etcd_dr.domain.snapshots.manifest import StoredHashKv
from fakes.catalog import catalog_of, snapshot, with_manifest
from scenarios.planning.situations import (
    ORIGIN,
    best_candidate,
    observe_situation,
    plan_method,
    with_assessment,
    with_member,
)

HASH = StoredHashKv(hash=7, revision=900, compact_revision=-1)


def observe_with_hash(planning: PlanningHarness) -> RecoverySituation:
    situation = observe_situation(planning)
    snapshots = (with_manifest(s, database=s.manifest.database.replace(hash_kv=HASH)) for s in situation.snapshots)
    return replace(situation, catalog=ProbeResult(catalog_of(*snapshots)))


@pytest.mark.parametrize(("state", "expected"), [("consistent", HASH), ("verified", None)])
def test_is_used_only_if_it_was_compared_with_the_cluster(planning: PlanningHarness, state, expected) -> None:
    planning.save_snapshot(state=state)
    planning.stop(*ALL_MEMBERS)

    assert plan_method(observe_with_hash(planning), RecoveryMethod.START).snapshot_hash == expected


def test_is_not_used_on_talos(planning: PlanningHarness) -> None:
    planning.save_snapshot(state="consistent")
    planning.stop(*ALL_MEMBERS)
    situation = with_assessment(observe_with_hash(planning), platform=TALOS)

    assert plan_method(situation, RecoveryMethod.START).snapshot_hash is None


def test_is_not_used_for_a_survivor_with_another_history(planning: PlanningHarness) -> None:
    planning.save_snapshot(state="consistent")
    planning.wipe("cp1", "cp2")
    situation = observe_with_hash(planning)
    rebuild = best_candidate(situation, RecoveryMethod.REBUILD)
    foreign = with_member(situation, "cp3", verdict=MemberVerdict.FOREIGN)

    assert build_plan(situation, rebuild, origin=ORIGIN).snapshot_hash == HASH
    assert build_plan(foreign, rebuild, origin=ORIGIN).snapshot_hash is None


def test_is_not_used_if_the_cluster_has_quorum(planning: PlanningHarness) -> None:
    planning.save_snapshot(state="consistent")
    planning.stop("cp3")

    assert plan_method(observe_with_hash(planning), RecoveryMethod.START).snapshot_hash is None


def test_is_not_used_for_a_restore(planning: PlanningHarness) -> None:
    planning.save_snapshot(state="consistent")
    planning.wipe(*ALL_MEMBERS)

    assert plan_method(observe_with_hash(planning), RecoveryMethod.RESTORE).snapshot_hash is None


def test_a_later_snapshot_of_a_lagging_member_does_not_hide_it(planning: PlanningHarness) -> None:
    planning.save_snapshot(state="consistent", revision=900)
    planning.stop(*ALL_MEMBERS)
    situation = observe_with_hash(planning)
    [first] = situation.snapshots
    later = snapshot(first.taken_at + timedelta(minutes=1), revision=899, cluster_id=first.summary.cluster_id)
    catalog = catalog_of(first, with_manifest(later, may_lag=True))

    assert plan_method(replace(situation, catalog=ProbeResult(catalog)), RecoveryMethod.START).snapshot_hash == HASH


def test_is_not_used_if_the_members_have_conflicting_data(planning: PlanningHarness) -> None:
    planning.save_snapshot(state="consistent")
    planning.stop(*ALL_MEMBERS)
    situation = observe_with_hash(planning)
    start = best_candidate(situation, RecoveryMethod.START)

    plan = build_plan(with_assessment(situation, data_conflict="the hashes differ"), start, origin=ORIGIN)

    assert plan.snapshot_hash is None
