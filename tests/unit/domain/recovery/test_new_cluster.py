"""A new cluster: the ids that etcd will give, how far its revisions move, and when it gets room first."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.members.observation import Observation, ProbeResult
from etcd_dr.domain.recovery.assessment import AssessmentInput
from etcd_dr.domain.recovery.assessor import assess
from etcd_dr.domain.recovery.candidate import LogRestorePoint
from etcd_dr.domain.recovery.new_cluster import (
    NewClusterSpec,
    NewMembers,
    add_alarm_steps,
    add_build_steps,
    compute_cluster_id,
    compute_member_id,
    expected_ids,
)
from etcd_dr.domain.recovery.plan import ExpectedCluster, ExpectedMember, SourceChoice
from etcd_dr.domain.recovery.step_list import StepList
from fakes.catalog import catalog_of
from fakes.clock import MORNING

MEMBER = ExpectedMember(name="m", node="n", id="1", peer_urls=("https://n:2380",), client_urls=())


def test_ids_are_those_that_etcd_computes() -> None:
    """A lone etcd with its defaults has the ids that everybody knows. URLs and members are sorted first."""
    cluster, members = expected_ids({"default": ("http://localhost:2380",)}, "etcd-cluster")
    one, two = "http://a:2380", "http://b:2380"

    assert (format_etcd_id(cluster), format_etcd_id(members["default"])) == ("cdf818194e3a8c32", "8e9e05c52164694d")
    assert compute_member_id((one, two), "t") == compute_member_id((two, one), "t")
    assert len({compute_member_id((one,), "t"), compute_member_id((two,), "t"), compute_member_id((one,), "u")}) == 3
    assert compute_cluster_id([1, 2, 3]) == compute_cluster_id([3, 2, 1]) != compute_cluster_id([1, 2])
    assert expected_ids({"default": ("http://localhost:2380",)}, "another")[0] != cluster


def planned(
    plan: Callable[[StepList, NewClusterSpec], object], source: SourceChoice, moment: LogRestorePoint | None = None
) -> StepList:
    steps = StepList(
        assess(AssessmentInput("prod", "local", MORNING, Observation(MORNING, ()), (), ProbeResult(catalog_of())))
    )
    expected = ExpectedCluster(token="", cluster_id="2", members=() if moment else (MEMBER,))
    revisions = {"bump_revision": 2_000_000, "lowest_revision": 51}
    plan(
        steps,
        NewClusterSpec(
            source=source,
            membership=NewMembers(()),
            expected=expected,
            etcdutl_minor=None,
            restore_point=moment,
            **revisions,
        ),
    )
    return steps


@pytest.mark.parametrize(
    ("revision", "told"),
    [
        (51, "The revision is bumped by 2000000"),
        (None, "bumped by 1000000, or by more if that is needed to reach revision 2000000"),
    ],
)
def test_plan_says_how_far_revisions_move_up(revision: int | None, told: str) -> None:
    """Talos tells no revision of a survivor: then the plan has the one to reach, which is no distance."""
    steps = planned(add_build_steps, SourceChoice(kind="survivor", name="m", revision=revision))

    assert steps[0].why.startswith("etcdutl creates the data for a new cluster")
    assert steps[0].why.endswith(told)


@pytest.mark.parametrize(
    ("size_mb", "changes_mb", "kinds"), [(1700, 400, []), (2200, 900, ["compact-history"]), (3900, 900, [])]
)
def test_changes_may_take_a_database_above_its_quota(size_mb: int, changes_mb: int, kinds: list[str]) -> None:
    """etcd would refuse every write. A snapshot that is above the usual quota by itself is of a cluster with more."""
    source = SourceChoice(kind="snapshot", name="S", revision=9, plain_size_bytes=size_mb * 10**6)
    log = LogRestorePoint(
        revision=9, at=MORNING, stretch="S", changes=1, size_bytes=changes_mb * 10**6, digest=f"sha256:{0:064}"
    )

    assert [step.kind for step in planned(add_alarm_steps, source, log)] == kinds
