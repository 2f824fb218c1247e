"""A new cluster: the ids that etcd will give, how far its revisions move, and when it gets room first."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from etcd_dr.domain.cluster import id_text
from etcd_dr.domain.members.observation import Answer, Observation
from etcd_dr.domain.recovery.assessing import assess
from etcd_dr.domain.recovery.assessment import Gathered
from etcd_dr.domain.recovery.candidate import LogMoment
from etcd_dr.domain.recovery.new_cluster import (
    NewCluster,
    NewMembers,
    build_members,
    cluster_id,
    end_alarms,
    expected_ids,
    member_id,
)
from etcd_dr.domain.recovery.plan import ExpectedCluster, ExpectedMember, SourceChoice
from etcd_dr.domain.recovery.step_list import StepList
from fakes.catalogue import catalogue_of
from fakes.clock import MORNING

MEMBER = ExpectedMember(name="m", node="n", id="1", peer_urls=("https://n:2380",), client_urls=())


def test_ids_are_those_that_etcd_computes() -> None:
    """A lone etcd with its defaults has the ids that everybody knows. URLs and members are sorted first."""
    cluster, members = expected_ids({"default": ("http://localhost:2380",)}, "etcd-cluster")
    one, two = "http://a:2380", "http://b:2380"

    assert (id_text(cluster), id_text(members["default"])) == ("cdf818194e3a8c32", "8e9e05c52164694d")
    assert member_id((one, two), "t") == member_id((two, one), "t")
    assert len({member_id((one,), "t"), member_id((two,), "t"), member_id((one,), "u")}) == 3
    assert cluster_id([1, 2, 3]) == cluster_id([3, 2, 1]) != cluster_id([1, 2])
    assert expected_ids({"default": ("http://localhost:2380",)}, "another")[0] != cluster


def planned(
    plan: Callable[[StepList, NewCluster], object], source: SourceChoice, moment: LogMoment | None = None
) -> StepList:
    steps = StepList(assess(Gathered("prod", "local", MORNING, Observation(MORNING, ()), (), Answer(catalogue_of()))))
    expected = ExpectedCluster(token="", cluster_id="2", members=() if moment else (MEMBER,))
    revisions = {"bump_revision": 2_000_000, "lowest_revision": 51}
    plan(
        steps,
        NewCluster(
            source=source, planned=NewMembers(()), expected=expected, etcdutl_minor=None, moment=moment, **revisions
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
    steps = planned(build_members, SourceChoice(kind="survivor", name="m", revision=revision))

    assert steps[0].why.startswith("etcdutl creates the data for a new cluster")
    assert steps[0].why.endswith(told)


@pytest.mark.parametrize(
    ("size_mb", "changes_mb", "kinds"), [(1700, 400, []), (2200, 900, ["compact-history"]), (3900, 900, [])]
)
def test_changes_may_take_a_database_above_its_quota(size_mb: int, changes_mb: int, kinds: list[str]) -> None:
    """etcd would refuse every write. A snapshot that is above the usual quota by itself is of a cluster with more."""
    source = SourceChoice(kind="snapshot", name="S", revision=9, plain_size_bytes=size_mb * 10**6)
    log = LogMoment(
        revision=9, at=MORNING, stretch="S", changes=1, size_bytes=changes_mb * 10**6, digest=f"sha256:{0:064}"
    )

    assert [step.kind for step in planned(end_alarms, source, log)] == kinds
