"""Planning a new cluster: its IDs, the revision bump and compaction."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from etcd_dr.domain.cluster import compute_cluster_id, compute_member_id, format_etcd_id
from etcd_dr.domain.members.observation import Observation, ProbeResult
from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.recovery.assessment import AssessmentInput
from etcd_dr.domain.recovery.candidate import LogRestorePoint
from etcd_dr.domain.recovery.inspection.assessor import assess
from etcd_dr.domain.recovery.plan import ExpectedCluster, ExpectedMember, SourceChoice
from etcd_dr.domain.recovery.planning.new_cluster import (
    NewClusterSpec,
    NewMembers,
    add_alarm_steps,
    add_build_steps,
    expected_ids,
)
from etcd_dr.domain.recovery.planning.step_list import StepList
from fakes.catalog import catalog_of
from fakes.clock import START_TIME

MEMBER = ExpectedMember(name="m", node="n", id="1", peer_urls=("https://n:2380",), client_urls=())


def test_computes_the_same_ids_as_etcd() -> None:
    """The expected values are the IDs of a single etcd with default flags. The order of the inputs is irrelevant."""
    cluster, members = expected_ids({"default": ("http://localhost:2380",)}, "etcd-cluster")
    url_a = "http://a:2380"
    url_b = "http://b:2380"

    assert format_etcd_id(cluster) == "cdf818194e3a8c32"
    assert format_etcd_id(members["default"]) == "8e9e05c52164694d"
    assert compute_member_id((url_a, url_b), "t") == compute_member_id((url_b, url_a), "t")
    assert (
        len({compute_member_id((url_a,), "t"), compute_member_id((url_b,), "t"), compute_member_id((url_a,), "u")}) == 3
    )
    assert compute_cluster_id([1, 2, 3]) == compute_cluster_id([3, 2, 1]) != compute_cluster_id([1, 2])
    assert expected_ids({"default": ("http://localhost:2380",)}, "another")[0] != cluster


def planned_steps(
    add_steps: Callable[[StepList, NewClusterSpec], object],
    source: SourceChoice,
    restore_point: LogRestorePoint | None = None,
) -> StepList:
    steps = StepList(
        assess(
            AssessmentInput(
                "prod", get_platform("local"), START_TIME, Observation(START_TIME, ()), (), ProbeResult(catalog_of())
            )
        )
    )
    expected = ExpectedCluster(token="", cluster_id="2", members=() if restore_point else (MEMBER,))
    revisions = {"bump_revision": 2_000_000, "lowest_revision": 51}
    add_steps(
        steps,
        NewClusterSpec(
            source=source,
            membership=NewMembers(()),
            expected=expected,
            etcdutl_minor=None,
            restore_point=restore_point,
            **revisions,
        ),
    )
    return steps


@pytest.mark.parametrize(
    ("revision", "explanation"),
    [
        pytest.param(51, "The revision is bumped by 2000000", id="known revision"),
        pytest.param(
            None, "bumped by 1000000, or by more if that is needed to reach revision 2000000", id="unknown revision"
        ),
    ],
)
def test_plan_explains_the_revision_bump(revision: int | None, explanation: str) -> None:
    """Talos does not report a survivor's revision. In that case, the plan has a target revision instead of a delta."""
    steps = planned_steps(add_build_steps, SourceChoice(kind="survivor", name="m", revision=revision))

    assert steps[0].why.startswith("etcdutl creates the data for a new cluster")
    assert steps[0].why.endswith(explanation)


@pytest.mark.parametrize(
    ("size_mb", "changes_mb", "kinds"),
    [
        pytest.param(1700, 400, [], id="within the quota"),
        pytest.param(2200, 900, ["compact-history"], id="changes exceed the quota"),
        pytest.param(3900, 900, [], id="snapshot alone exceeds the quota"),
    ],
)
def test_plans_compaction_if_the_change_log_may_exceed_the_default_quota(
    size_mb: int, changes_mb: int, kinds: list[str]
) -> None:
    """etcd would reject every write. If the snapshot alone exceeds the default, the cluster has a larger quota."""
    source = SourceChoice(kind="snapshot", name="S", revision=9, plain_size_bytes=size_mb * 10**6)
    log = LogRestorePoint(
        revision=9, at=START_TIME, stretch="S", changes=1, size_bytes=changes_mb * 10**6, digest=f"sha256:{0:064}"
    )

    assert [step.kind for step in planned_steps(add_alarm_steps, source, log)] == kinds
