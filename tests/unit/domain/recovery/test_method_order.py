"""The order of recovery methods, and the methods that may preserve more data than a restore."""

from __future__ import annotations

from typing import Any

import pytest

from builders.planner_input import cluster, cluster_with_quorum, member
from etcd_dr.domain.cluster_fingerprint import ClusterMatch
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.recovery.assessment import MemberVerdict, RevisionRegression
from etcd_dr.domain.recovery.candidate import Candidate, RecoveryMethod
from etcd_dr.domain.recovery.data_loss.losses import NO_LOSS
from etcd_dr.domain.recovery.planning.method_order import (
    is_serving_without_data_loss,
    less_destructive_methods,
    sort_candidates,
)
from etcd_dr.domain.recovery.planning.situation import RecoverySituation
from fakes.catalog import catalog_of

REGRESSION = RevisionRegression("the revision decreased", loss_description="the missing writes", new_revisions=0)


def candidate(method: RecoveryMethod, target: str = "", *, is_recommended: bool = False) -> Candidate:
    return Candidate(method=method, target=target, summary="", loss=NO_LOSS, is_recommended=is_recommended)


@pytest.mark.parametrize("doubt", [{"is_disputed": True}, {"snapshot_match": ClusterMatch.DIFFERENT}])
def test_rebuild_from_doubtful_data_comes_last_despite_a_higher_revision(doubt: dict[str, Any]) -> None:
    assessment = cluster(
        member("cp1", MemberVerdict.DOWN, revision=2000, **doubt), member("cp2", MemberVerdict.DOWN, revision=1000)
    )
    rebuilds = [candidate(RecoveryMethod.REBUILD, name) for name in ("cp1", "cp2")]

    ordered = sort_candidates(rebuilds, RecoverySituation(assessment, ProbeResult(catalog_of())))

    assert [rebuild.target for rebuild in ordered] == ["cp2", "cp1"]


@pytest.mark.parametrize(
    ("revision", "restore_revision", "is_listed"),
    [(899, 900, False), (900, 900, True), (None, 900, True), (899, None, True)],
)
def test_rebuild_is_less_destructive_unless_the_member_is_known_to_have_less_data(
    revision: int | None, restore_revision: int | None, is_listed: bool
) -> None:
    assessment = cluster(member("cp1", MemberVerdict.DOWN, revision=revision))
    rebuild = candidate(RecoveryMethod.REBUILD, "cp1")

    assert bool(less_destructive_methods(assessment, [rebuild], restore_revision=restore_revision)) is is_listed


@pytest.mark.parametrize(
    ("method", "regression", "is_listed"),
    [
        pytest.param(candidate(RecoveryMethod.START), None, True, id="no data is missing"),
        pytest.param(candidate(RecoveryMethod.START), REGRESSION, False, id="data is missing"),
        pytest.param(candidate(RecoveryMethod.START, is_recommended=True), REGRESSION, True, id="recommended"),
        pytest.param(candidate(RecoveryMethod.RESERVE), REGRESSION, True, id="uses the old volumes"),
    ],
)
def test_keeping_the_current_data_is_less_destructive_unless_the_cluster_has_lost_writes(
    method: Candidate, regression: RevisionRegression | None, is_listed: bool
) -> None:
    assessment = cluster_with_quorum(regression=regression)

    assert bool(less_destructive_methods(assessment, [method], restore_revision=900)) is is_listed


@pytest.mark.parametrize(("regression", "expected"), [(None, True), (REGRESSION, False)])
def test_cluster_with_quorum_may_have_lost_data(regression: RevisionRegression | None, expected: bool) -> None:
    assert is_serving_without_data_loss(cluster_with_quorum(regression=regression)) is expected
