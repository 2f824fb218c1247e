"""The order of recovery methods and the reported loss, for a cluster that was bootstrapped again empty."""

from __future__ import annotations

import io
from datetime import timedelta

import pytest

from builders.planning import ALL_MEMBERS, CLUSTER_ID, PlanningHarness
from etcd_dr.cli.hint_completion import HintCompleter
from etcd_dr.cli.output import PageElement, Screen, draw
from etcd_dr.cli.recovery.pages import assessment_page, assessment_sentences, candidate_page, plan_page
from etcd_dr.domain.recovery.candidate import DEFAULT_OPTIONS, Candidate, PlanOptions, RecoveryMethod

RESTORED_ID = 0xDD
RESTORED_REVISION = 1_069_886


def render(page: PageElement) -> str:
    draw(Screen(output := io.StringIO(), columns=100), page)
    return output.getvalue()


def possible_candidates(planning: PlanningHarness, options: PlanOptions = DEFAULT_OPTIONS) -> list[Candidate]:
    return [candidate for candidate in planning.assess(options).candidates if candidate.is_possible]


def bootstrap_again_after_a_restore(planning: PlanningHarness, *, revision: int = 23) -> None:
    """Simulate a cluster that was restored under a new ID, and then started on empty disks under its original ID."""
    planning.register_cluster_ids(CLUSTER_ID, RESTORED_ID)
    planning.save_snapshot(cluster_id=RESTORED_ID, revision=RESTORED_REVISION, entries=90, keys=500)
    planning.set_progress(*ALL_MEMBERS, revision=revision, raft_index=revision + 8)


@pytest.mark.parametrize("writes_after_snapshot", [0, 50])
def test_member_with_the_restored_data_is_listed_first(planning: PlanningHarness, writes_after_snapshot: int) -> None:
    bootstrap_again_after_a_restore(planning)
    planning.stop("cp3")
    revision = RESTORED_REVISION + writes_after_snapshot
    entries = 90 + writes_after_snapshot
    planning.update_data("cp3", cluster_id=RESTORED_ID, revision=revision, applied_index=entries)

    methods = possible_candidates(planning)

    assert [method.method for method in methods] == [
        RecoveryMethod.REBUILD,
        RecoveryMethod.RESTORE,
        RecoveryMethod.REPLACE,
    ]
    assert [method.loss.revisions for method in methods] == [None, None, None]
    assert "only on cp1, cp2 (revision 23)" in methods[0].loss.text
    assert "before an earlier recovery" not in " ".join(planning.assess().assessment.member("cp3").evidence)


def test_member_from_before_a_recovery_is_still_recognized(planning: PlanningHarness) -> None:
    planning.register_cluster_ids(RESTORED_ID, CLUSTER_ID)
    planning.set_progress(*ALL_MEMBERS, revision=RESTORED_REVISION, raft_index=90)
    planning.stop("cp3")
    planning.update_data("cp3", cluster_id=RESTORED_ID, revision=900, applied_index=900)

    assessment = planning.assess().assessment

    assert "before an earlier recovery" in assessment.member("cp3").evidence[-1]
    assert assessment.foreign_members == ()


@pytest.mark.parametrize("revision", [23, 2 * RESTORED_REVISION])
def test_starting_an_emptied_cluster_is_listed_last_with_an_unknown_loss(
    planning: PlanningHarness, revision: int
) -> None:
    bootstrap_again_after_a_restore(planning, revision=revision)
    planning.stop(*ALL_MEMBERS)

    restore, start = possible_candidates(planning)

    assert restore.method is RecoveryMethod.RESTORE
    assert start.method is RecoveryMethod.START
    assert start.loss.revisions is None
    assert not any("ahead of" in reason or "is newer than" in reason for reason in restore.reasons)


def test_repair_of_an_emptied_cluster_does_not_claim_to_lose_nothing(planning: PlanningHarness) -> None:
    bootstrap_again_after_a_restore(planning)
    planning.cluster.raise_alarm("cp1", "NOSPACE")

    restore, repair = possible_candidates(planning)

    assert restore.method is RecoveryMethod.RESTORE
    assert repair.method is RecoveryMethod.REPAIR
    assert repair.loss.revisions is None


def test_plan_states_the_discarded_writes_and_the_safety_snapshot(planning: PlanningHarness) -> None:
    bootstrap_again_after_a_restore(planning, revision=61)

    plan = planning.plan(PlanOptions(method=RecoveryMethod.RESTORE, allow_data_loss=True))

    assert plan.chosen.loss.revisions is None
    assert "60 revisions so far" in plan.chosen.loss.text
    assert plan.safety_snapshot_step is not None
    assert "etcd-dr snapshot download" in render(plan_page(plan))


def test_loss_includes_the_time_of_the_last_write(planning: PlanningHarness) -> None:
    planning.save_snapshot(hours_ago=3, revision=2000)
    planning.stop(*ALL_MEMBERS)
    planning.update_data(*ALL_MEMBERS, damage="page 7")
    last_write = planning.clock.now() - timedelta(hours=1)
    planning.set_last_write_time(last_write - timedelta(seconds=1))

    assert f"last write was at {last_write:%Y-%m-%d %H:%M:%S}" in planning.plan().chosen.loss.text


def test_assessment_starts_with_the_missing_data_and_fits_the_terminal(planning: PlanningHarness) -> None:
    bootstrap_again_after_a_restore(planning)
    result = planning.assess()
    methods = candidate_page(
        result.candidates, paste=None, already_shown=assessment_sentences(result.assessment), verbose=False
    )

    page = render(assessment_page(result.assessment, methods=[methods]))

    assert page.startswith("prod: DATA LOSS: ")
    assert max(map(len, page.splitlines())) <= 100
    assert "healthy" not in page
    assert "etcd-dr recover plan" not in page


def test_assess_prints_the_restore_command_on_its_own_line(planning: PlanningHarness) -> None:
    bootstrap_again_after_a_restore(planning)

    page = render(assessment_page(planning.assess().assessment, paste=HintCompleter()))

    assert any(line.startswith("  etcd-dr recover plan --allow-data-loss --snapshot ") for line in page.splitlines())


@pytest.mark.parametrize("is_running", [True, False])
def test_single_voter_is_not_plural(planning: PlanningHarness, is_running: bool) -> None:
    planning.set_member_count(1)
    if not is_running:
        planning.stop("cp1")

    assert "voting members" not in planning.assess().assessment.reason


@pytest.fixture(params=["running", "stopped"])
def emptied_majority(planning: PlanningHarness, request: pytest.FixtureRequest) -> PlanningHarness:
    """A cluster without quorum. cp1 and cp2 were bootstrapped again empty, and cp3 still has the original data."""
    planning.save_snapshot(revision=110, entries=118)
    planning.set_progress("cp1", "cp2", revision=4, raft_index=11)
    if request.param == "running":
        planning.refuse_connections("cp3")
        planning.cluster.leader = None
    else:
        planning.stop(*ALL_MEMBERS)
    planning.update_data("cp3", revision=116, applied_index=124)
    return planning


def test_survivor_of_an_emptied_majority_is_listed_first_but_not_recommended(emptied_majority: PlanningHarness) -> None:
    rebuild, restore, start = possible_candidates(emptied_majority)

    assert rebuild.method is RecoveryMethod.REBUILD
    assert restore.method is RecoveryMethod.RESTORE
    assert start.method is RecoveryMethod.START
    assert rebuild.needs == ("--method rebuild --member cp3",)
    assert "only on cp1, cp2" in rebuild.loss.text
    assert not any(method.is_recommended for method in (rebuild, restore, start))
    assert not any("diverged" in reason for reason in restore.reasons)


def test_emptied_majority_is_rebuilt_from_the_requested_survivor(emptied_majority: PlanningHarness) -> None:
    plan = emptied_majority.plan(PlanOptions(method=RecoveryMethod.REBUILD, member="cp3"))

    assert plan.chosen.method is RecoveryMethod.REBUILD
    assert plan.chosen.target == "cp3"
    assert plan.source.revision == 116


def test_member_option_alone_does_not_confirm_the_rebuild(emptied_majority: PlanningHarness) -> None:
    rebuild = possible_candidates(emptied_majority, PlanOptions(member="cp3"))[0]

    assert rebuild.method is RecoveryMethod.REBUILD
    assert not rebuild.is_ready


def test_emptied_member_is_not_a_source_for_a_rebuild(emptied_majority: PlanningHarness) -> None:
    result = emptied_majority.assess(PlanOptions(method=RecoveryMethod.REBUILD, member="cp1"))

    assert RecoveryMethod.REBUILD not in result.possible_methods
