"""The output of `etcd-dr restore` for each recovery method on Talos."""

from __future__ import annotations

import pytest

from builders.planning import PlanningHarness
from builders.planning_result import PlanningResult
from builders.restore_output import (
    WITH_METHOD_LIST,
    assert_concise,
    assert_restore_follows_recommendation,
    run_restore,
)
from etcd_dr.domain.members.observation import Observation, ProbeResult
from etcd_dr.domain.platforms import TALOS
from etcd_dr.domain.recovery.assessment import Assessment, AssessmentInput
from etcd_dr.domain.recovery.candidate import DEFAULT_OPTIONS, RecoveryMethod
from etcd_dr.workflows.recovery.inspection.assess import AssessmentResult
from etcd_dr.workflows.recovery.planning.proposal import PlanAuthor
from fakes.clock import START_TIME
from unit.domain.talos.talos_nodes import CATALOG, HAS_DATA, assess_nodes, failed_node, node, serving_cluster


@pytest.mark.parametrize(
    ("assessment", "method"),
    [
        (assess_nodes(failed_node(1), failed_node(2), failed_node(3)), RecoveryMethod.START),
        (serving_cluster(node(1, HAS_DATA), node(2, HAS_DATA), node(3)), RecoveryMethod.REPLACE),
        (assess_nodes(failed_node(1), node(2), node(3)), RecoveryMethod.REBUILD),
        (assess_nodes(node(1), node(2), node(3)), RecoveryMethod.RESTORE),
    ],
)
def test_output_on_talos(planning: PlanningHarness, assessment: Assessment, method: RecoveryMethod) -> None:
    gathered = AssessmentInput("prod", TALOS, START_TIME, Observation(START_TIME, ()), (), ProbeResult(CATALOG))
    author = PlanAuthor("me@here", "0", planning.context)
    result = PlanningResult(AssessmentResult(assessment, gathered), author, DEFAULT_OPTIONS, None)

    run = run_restore(result)

    assert run.plan.method is method
    assert_restore_follows_recommendation(result)
    assert_concise(run.output, max_lines=WITH_METHOD_LIST)
