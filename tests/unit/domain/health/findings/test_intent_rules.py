"""Health rules for a cluster that has shrunk, a stopped operator and a retired store."""

from __future__ import annotations

from dataclasses import replace

import pytest

from builders.findings import assert_finding, assert_no_finding
from builders.health_check import HealthCheckBuilder
from builders.snapshot_facts import SnapshotFactsBuilder
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.findings.evaluation import evaluate
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.members.observation import Observation
from etcd_dr.domain.snapshots.intent import IntendedSize
from etcd_dr.domain.snapshots.store_move import StoreMove, UntrustedStoreMove
from fakes.catalog import with_manifest
from fakes.clock import START_TIME


def cluster_of(voters: int, *, intended: int) -> HealthCheckBuilder:
    health = HealthCheckBuilder(voters=voters)
    store = health.add_store()
    store.snapshots[-1] = with_manifest(store.snapshots[-1], intended_size=IntendedSize(voters=intended))
    return health


def store_findings(facts: SnapshotFacts) -> tuple[Finding, ...]:
    return evaluate(ClusterCheck(Observation(START_TIME, ()), snapshots=facts))


def old_store(move_type: type[StoreMove]) -> SnapshotFacts:
    store = SnapshotFactsBuilder()
    store.add_snapshot(days_ago=5)
    facts = store.build()
    move = move_type(to="s3://new", after=store.snapshots[-1].summary.id)
    return replace(facts, catalog=replace(facts.catalog, move_record=move))


@pytest.mark.parametrize(("voters", "intended"), [(1, 3), (3, 5)])
def test_missing_members_are_a_warning(voters: int, intended: int) -> None:
    findings = cluster_of(voters, intended=intended).report().findings

    finding = assert_finding(findings, "members.fewer", Severity.WARNING)
    assert finding.evidence == {"voters": voters, "intended_voters": intended}


def test_unreachable_member_is_not_missing() -> None:
    health = cluster_of(5, intended=5)
    health.make_unreachable("m4", "m5")

    assert_no_finding(health.report().findings, "members.fewer")


def test_deployment_without_a_ready_pod_is_a_warning() -> None:
    facts = SnapshotFactsBuilder().build()

    assert_no_finding(store_findings(facts), "operator.absent")
    assert_finding(
        store_findings(replace(facts, idle_deployment="kube-system/dr")), "operator.absent", Severity.WARNING
    )


def test_retired_store_is_reported_instead_of_its_age() -> None:
    findings = store_findings(old_store(StoreMove))

    assert_finding(findings, "store.moved", Severity.WARNING)
    assert_no_finding(findings, "snapshot.stale")
    assert_no_finding(store_findings(SnapshotFactsBuilder().build()), "store.moved")


def test_forged_move_does_not_hide_overdue_backups() -> None:
    assert_finding(store_findings(old_store(UntrustedStoreMove)), "snapshot.stale", Severity.CRITICAL)
