"""The order of recovery methods and the reported loss, for a cluster that was bootstrapped again empty."""

from __future__ import annotations

import io
from datetime import timedelta

import pytest

from builders.planning import CLUSTER_ID, PlanningHarness
from etcd_dr.cli.output import PageElement, Screen, draw
from etcd_dr.cli.recovery.pages import assessment_page, assessment_sentences, candidate_page, plan_page
from etcd_dr.domain.recovery.candidate import Candidate, RecoveryMethod
from etcd_dr.hint_completion import HintCompleter

RESTORED_ID = 0xDD
RESTORED_REVISION = 1_069_886


def render(page: PageElement) -> str:
    draw(Screen(output := io.StringIO(), columns=100), page)
    return output.getvalue()


def possible_methods(world: PlanningHarness) -> list[Candidate]:
    return [method for method in world.propose(world.assess()) if method.is_possible]


def emptied_after_a_restore(*, revision: int = 23) -> PlanningHarness:
    """Return a cluster that was restored under a new ID, and then started on empty disks under its original ID."""
    world = PlanningHarness()
    world.marker_knows(CLUSTER_ID, RESTORED_ID)
    world.save(cluster_id=RESTORED_ID, revision=RESTORED_REVISION, entries=90, keys=500)
    world.member("all", revision=revision, raft_index=revision + 8, raft_applied_index=revision + 8)
    world.data("all", revision=revision, entries=revision + 8)
    return world


@pytest.mark.parametrize("writes_after_snapshot", [0, 50])
def test_member_with_the_restored_data_is_listed_first(writes_after_snapshot: int) -> None:
    world = emptied_after_a_restore()
    world.stop("cp3")
    revision, entries = RESTORED_REVISION + writes_after_snapshot, 90 + writes_after_snapshot
    world.data("cp3", cluster_id=RESTORED_ID, revision=revision, entries=entries)

    methods = possible_methods(world)

    assert [method.way for method in methods] == [
        RecoveryMethod.REBUILD,
        RecoveryMethod.RESTORE,
        RecoveryMethod.REPLACE,
    ]
    assert [method.loss.revisions for method in methods] == [None, None, None]
    assert "only on cp1, cp2 (revision 23)" in methods[0].loss.text
    assert "before an earlier recovery" not in " ".join(world.assess().assessment.member("cp3").evidence)


def test_member_from_before_a_recovery_is_still_recognized() -> None:
    world = PlanningHarness()
    world.marker_knows(RESTORED_ID, CLUSTER_ID)
    world.member("all", revision=RESTORED_REVISION, raft_index=90, raft_applied_index=90)
    world.stop("cp3")
    world.data("cp3", cluster_id=RESTORED_ID, revision=900)

    assessment = world.assess().assessment

    assert "before an earlier recovery" in assessment.member("cp3").evidence[-1]
    assert assessment.foreign_members == ()


@pytest.mark.parametrize("revision", [23, 2 * RESTORED_REVISION])
def test_starting_an_emptied_cluster_is_listed_last_with_an_unknown_loss(revision: int) -> None:
    world = emptied_after_a_restore(revision=revision)
    world.stop("all")

    restore, start = possible_methods(world)

    assert (restore.way, start.way) == (RecoveryMethod.RESTORE, RecoveryMethod.START)
    assert start.loss.revisions is None
    assert not any("from before" in reason or "is newer than" in reason for reason in restore.reasons)


def test_repair_of_an_emptied_cluster_does_not_claim_to_lose_nothing() -> None:
    world = emptied_after_a_restore()
    world.alarm("cp1", "NOSPACE")

    restore, repair = possible_methods(world)

    assert (restore.way, repair.way, repair.loss.revisions) == (RecoveryMethod.RESTORE, RecoveryMethod.REPAIR, None)


def test_plan_states_the_discarded_writes_and_the_safety_snapshot() -> None:
    world = emptied_after_a_restore(revision=61)
    world.ask("restore", roll_back=True)

    plan = world.plan()

    assert plan.chosen.loss.revisions is None
    assert "60 revisions so far" in plan.chosen.loss.text
    assert plan.safety_snapshot_step is not None
    assert "etcd-dr snapshot fetch" in render(plan_page(plan))


def test_loss_names_the_time_of_the_last_write() -> None:
    world = PlanningHarness()
    world.save(hours_ago=3, revision=2000)
    world.stop("all")
    world.data("all", damage="page 7")
    last_write = world.clock.now() - timedelta(hours=1)
    world.written_at(last_write - timedelta(seconds=1))

    assert f"last write was at {last_write:%Y-%m-%d %H:%M:%S}" in world.plan().chosen.loss.text


def test_assessment_starts_with_the_missing_data_and_fits_the_terminal() -> None:
    world = emptied_after_a_restore()
    survey = world.assess()
    methods = candidate_page(
        world.propose(survey), paste=None, already_shown=assessment_sentences(survey.assessment), verbose=False
    )

    page = render(assessment_page(survey.assessment, methods=[methods]))

    assert page.startswith("prod: DATA LOSS: ")
    assert max(map(len, page.splitlines())) <= 100
    assert "healthy" not in page
    assert "etcd-dr recover plan" not in page


def test_assess_prints_the_restore_command_on_its_own_line() -> None:
    page = render(assessment_page(emptied_after_a_restore().assess().assessment, paste=HintCompleter()))

    assert any(line.startswith("  etcd-dr recover plan --roll-back --snapshot ") for line in page.splitlines())


@pytest.mark.parametrize("is_running", [True, False])
def test_single_voter_is_not_plural(is_running: bool) -> None:
    world = PlanningHarness()
    world.size(1)
    if not is_running:
        world.stop("cp1")

    assert "voting members" not in world.assess().assessment.reason


@pytest.mark.parametrize(
    ("platform", "writers", "wiped", "is_mentioned"),
    [
        ("static-pod", {"kube-apiserver": True}, ("cp1", "cp2", "cp3"), True),
        ("systemd", {"kube-apiserver": True}, ("cp1", "cp2", "cp3"), True),
        ("systemd", {}, ("cp1", "cp2", "cp3"), False),
        ("static-pod", {"kube-apiserver": True}, ("cp1", "cp2"), False),
    ],
)
def test_restore_of_kubernetes_mentions_the_rollback_of_our_helm_release(
    platform: str, writers: dict[str, bool], wiped: tuple[str, ...], is_mentioned: bool
) -> None:
    world = PlanningHarness()
    world.plane.platform = platform
    world.node("all", writers=writers)
    world.save()
    world.wipe(*wiped)

    assert any("Helm release" in line for line in world.plan().afterwards) is is_mentioned


@pytest.fixture(params=["running", "stopped"])
def emptied_majority(request) -> PlanningHarness:
    """A cluster without quorum. cp1 and cp2 were bootstrapped again empty, and cp3 still has the original data."""
    world = PlanningHarness()
    world.save(revision=110, entries=118)
    world.member("cp1", "cp2", revision=4, raft_index=11, raft_applied_index=11)
    if request.param == "running":
        world.silence("cp3")
        world.cluster.leader = None
    else:
        world.stop("all")
    world.data("cp1", "cp2", revision=4, entries=11)
    world.data("cp3", revision=116, entries=124)
    return world


def test_survivor_of_an_emptied_majority_is_listed_first_but_not_recommended(emptied_majority) -> None:
    rebuild, restore, start = possible_methods(emptied_majority)

    assert (rebuild.way, restore.way, start.way) == (
        RecoveryMethod.REBUILD,
        RecoveryMethod.RESTORE,
        RecoveryMethod.START,
    )
    assert rebuild.needs == ("--method rebuild --member cp3",)
    assert "only on cp1, cp2" in rebuild.loss.text
    assert not any(method.is_recommended for method in (rebuild, restore, start))
    assert not any("diverged" in reason for reason in restore.reasons)


def test_emptied_majority_is_rebuilt_from_the_requested_survivor(emptied_majority) -> None:
    emptied_majority.ask("rebuild", member="cp3")

    plan = emptied_majority.plan()

    assert (plan.chosen.way, plan.chosen.target, plan.source.revision) == (RecoveryMethod.REBUILD, "cp3", 116)


def test_member_option_alone_does_not_confirm_the_rebuild(emptied_majority) -> None:
    emptied_majority.ask(member="cp3")

    rebuild = possible_methods(emptied_majority)[0]

    assert (rebuild.way, rebuild.is_ready) == (RecoveryMethod.REBUILD, False)


def test_emptied_member_is_not_a_source_for_a_rebuild(emptied_majority) -> None:
    emptied_majority.ask("rebuild", member="cp1")

    assert RecoveryMethod.REBUILD not in [method.way for method in possible_methods(emptied_majority)]
