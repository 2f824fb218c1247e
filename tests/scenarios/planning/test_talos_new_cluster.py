"""Rebuilds and restores on Talos, where a wipe is permanent and the revision of a member may be unknown."""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime, timedelta

import pytest

from builders.planning import DATA_DIRECTORY
from etcd_dr.domain.members.observation import Observation, ProbeResult
from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.platforms import TALOS
from etcd_dr.domain.recovery.assessment import AssessmentInput, MemberVerdict, NodeInspection, QuorumStatus
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.inspection.assessor import assess
from etcd_dr.domain.recovery.planning.new_cluster_candidates import build_new_cluster_candidates
from etcd_dr.domain.recovery.planning.planner import build_plan, propose_candidates
from etcd_dr.domain.recovery.planning.situation import RecoverySituation
from etcd_dr.domain.snapshots.selection import AtTime
from etcd_dr.domain.snapshots.summary import TIME_LABEL
from etcd_dr.domain.talos.disk_space import required_free_bytes
from etcd_dr.domain.talos.node_state import MountUsage
from etcd_dr.domain.talos.reports import report_from_talos
from etcd_dr.domain.talos.steps import TalosVerifyCluster
from etcd_dr.errors import NothingPossible
from fakes.catalog import catalog_of, snapshot, with_manifest
from fakes.talos_observations import ETCD_UNRESPONSIVE, NOW, PREPARING, etcd_service, node
from scenarios.planning.situations import (
    ORIGIN,
    best_candidate,
    plan_method,
    with_assessment,
    with_member,
)

SNAPSHOT_TIME = NOW - timedelta(hours=1)
DATABASE_BYTES = 1 << 20
DISK_BYTES = 1 << 40


def wiped_node(number: int, *, free_bytes: int = DISK_BYTES) -> NodeReport:
    data = ProbeResult(DataState.empty(DATA_DIRECTORY, exists=True))
    mounts = ProbeResult((MountUsage("/var", DISK_BYTES, free_bytes),))
    return report_from_talos(node(number, services=PREPARING, data_directory=data, mounts=mounts, **ETCD_UNRESPONSIVE))


def stopped_node(number: int, *, written_at: datetime | None = NOW) -> NodeReport:
    data = DataState(
        DATA_DIRECTORY,
        exists=True,
        has_wal=True,
        database_bytes=DATABASE_BYTES,
        written_at=written_at,
        cluster_id=None,
        member_id=None,
        created_at=None,
    )
    services = etcd_service("Failed", healthy=None)
    return report_from_talos(node(number, services=services, data_directory=ProbeResult(data), **ETCD_UNRESPONSIVE))


def talos_situation(*reports: NodeReport, has_snapshot: bool = True) -> RecoverySituation:
    """Assess the members cp-1, cp-2 and so on, none of which responds."""
    template = snapshot(SNAPSHOT_TIME, revision=900, cluster_id=None, plain=b"database")
    stored = with_manifest(template, source=template.manifest.source.replace(kind="talos"))
    catalog = ProbeResult(catalog_of(stored) if has_snapshot else catalog_of())
    inspections = tuple(
        NodeInspection(f"10.0.0.{number}", "talos", ProbeResult(report))
        for number, report in enumerate(reports, start=1)
    )
    assessment = assess(AssessmentInput("prod", TALOS, NOW, Observation(NOW, ()), inspections, catalog))
    return RecoverySituation(assessment, catalog)


def test_recommends_nothing_if_stopped_members_have_conflicting_data() -> None:
    situation = with_assessment(talos_situation(stopped_node(1), stopped_node(2)), data_conflict="the hashes differ")

    assert best_candidate(situation, RecoveryMethod.START).is_ready
    assert not any(candidate.is_recommended for candidate in propose_candidates(situation))


@pytest.mark.parametrize("quorum", [QuorumStatus.HELD, QuorumStatus.MAY_RETURN])
def test_wiping_a_cluster_that_has_its_data_must_be_confirmed(quorum: QuorumStatus) -> None:
    situation = with_assessment(talos_situation(stopped_node(1)), quorum=quorum)
    options = PlanOptions(selector=AtTime(SNAPSHOT_TIME))
    confirmed = replace(options, allow_data_loss=True)

    assert best_candidate(replace(situation, options=options), RecoveryMethod.RESTORE).needs == ("--allow-data-loss",)
    assert best_candidate(replace(situation, options=confirmed), RecoveryMethod.RESTORE).is_ready


def test_rebuild_from_a_foreign_member_must_be_selected_explicitly() -> None:
    situation = with_member(talos_situation(stopped_node(1), wiped_node(2)), "cp-1", verdict=MemberVerdict.FOREIGN)

    [rebuild] = build_new_cluster_candidates(situation).diverged_rebuilds

    assert rebuild.needs == ("--method rebuild --member cp-1",)


def test_rebuild_warns_about_the_wipe_and_states_no_revision_or_duration() -> None:
    rebuild = best_candidate(talos_situation(stopped_node(1), wiped_node(2)), RecoveryMethod.REBUILD)

    assert "wipe the EPHEMERAL partition" in rebuild.effects[0].effect
    assert "revision not yet known" in rebuild.summary
    assert rebuild.expected_seconds is None


@pytest.mark.parametrize(
    ("written_at", "method"),
    [
        pytest.param(None, RecoveryMethod.REBUILD, id="unknown"),
        pytest.param(SNAPSHOT_TIME, RecoveryMethod.REBUILD, id="at the snapshot"),
        pytest.param(SNAPSHOT_TIME - timedelta(seconds=1), RecoveryMethod.RESTORE, id="before the snapshot"),
    ],
)
def test_prefers_the_survivor_unless_its_last_write_predates_the_snapshot(
    written_at: datetime | None, method: RecoveryMethod
) -> None:
    situation = talos_situation(stopped_node(1, written_at=written_at), wiped_node(2))

    assert best_candidate(situation, method).is_recommended


@pytest.mark.parametrize(("origin", "is_survivor_newer"), [("name", False), ("file", True)])
def test_date_of_a_file_does_not_show_that_it_is_newer_than_the_survivor(origin: str, is_survivor_newer: bool) -> None:
    situation = talos_situation(stopped_node(1, written_at=SNAPSHOT_TIME - timedelta(hours=1)), wiped_node(2))
    catalog = catalog_of(with_manifest(situation.snapshots[0], labels={TIME_LABEL: origin}))

    candidates = build_new_cluster_candidates(replace(situation, catalog=ProbeResult(catalog)))

    assert candidates.is_survivor_newer is is_survivor_newer


def test_requires_no_minimum_revision_if_no_revision_is_known() -> None:
    situation = talos_situation(stopped_node(1), wiped_node(2), has_snapshot=False)

    plan = plan_method(situation, RecoveryMethod.REBUILD)

    assert [step.lowest_revision for step in plan.steps if isinstance(step, TalosVerifyCluster)] == [0]


@pytest.mark.parametrize(("missing_bytes", "member"), [(0, "cp-2"), (1, "cp-1")])
def test_bootstraps_on_the_second_node_unless_it_lacks_disk_space(missing_bytes: int, member: str) -> None:
    free_bytes = required_free_bytes(DATABASE_BYTES) - missing_bytes
    situation = talos_situation(stopped_node(1), wiped_node(2, free_bytes=free_bytes))

    assert plan_method(situation, RecoveryMethod.REBUILD).expected.members[0].name == member


def test_database_of_unknown_size_requires_disk_space_only_for_the_wal() -> None:
    situation = talos_situation(stopped_node(1), wiped_node(2, free_bytes=required_free_bytes(0)))

    plan = plan_method(with_member(situation, "cp-1", database_bytes=None), RecoveryMethod.REBUILD)

    assert plan.expected.members[0].name == "cp-2"


def test_rejects_a_restore_if_no_node_has_enough_disk_space_anymore() -> None:
    restore = best_candidate(talos_situation(wiped_node(1)), RecoveryMethod.RESTORE)

    with pytest.raises(NothingPossible, match="not enough disk space"):
        build_plan(talos_situation(wiped_node(1, free_bytes=1)), restore, origin=ORIGIN)
