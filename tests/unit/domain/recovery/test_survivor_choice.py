"""Choosing the surviving member whose data a rebuild uses."""

from __future__ import annotations

from dataclasses import replace

import pytest

from builders.planning import PlanningHarness
from etcd_dr.domain.platforms import KUBEADM
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import NO_PRECONDITIONS, PlanOptions
from etcd_dr.domain.recovery.planning.survivor_choice import SurvivorChoice, choose_survivor, unreadable_member_notes
from fakes.clock import START_TIME


def member(
    name: str,
    *,
    index: int | None = 2000,
    term: int | None = 5,
    revision: int | None = 1000,
    verdict: MemberVerdict = MemberVerdict.ANSWERS,
    version: str | None = "3.5.30",
) -> MemberAssessment:
    return MemberAssessment(
        name=name,
        node=name,
        id=None,
        is_voter=verdict is not MemberVerdict.LEARNER,
        peer_urls=(),
        client_urls=(),
        verdict=verdict,
        evidence=(),
        revision=revision,
        raft_term=term,
        applied_index=index,
        can_be_source=True,
        endpoint=f"https://{name}.example:2379",
        version=version,
    )


def choose(*members: MemberAssessment, requested: str = "", data_conflict: str = "") -> SurvivorChoice:
    assessment = Assessment(
        cluster="prod",
        assessed_at=START_TIME,
        platform=KUBEADM,
        cluster_id=None,
        members=members,
        quorum=QuorumStatus.LOST_FOR_GOOD,
        reason="",
        data_conflict=data_conflict,
    )
    return choose_survivor(assessment, PlanOptions(member=requested))


@pytest.mark.parametrize(
    ("worse", "better"),
    [
        pytest.param(member("cp1", term=9), member("cp2", index=2001), id="applied index outranks term"),
        pytest.param(member("cp1", index=0), member("cp2", index=1), id="one applied entry outranks none"),
        pytest.param(member("cp1", revision=1001), member("cp2", term=6), id="term outranks revision"),
        pytest.param(member("cp1", term=None), member("cp2", term=1), id="any term outranks an unknown term"),
        pytest.param(
            member("cp1"), member("cp2", revision=1001, verdict=MemberVerdict.DOWN), id="revision outranks responding"
        ),
        pytest.param(member("cp1", verdict=MemberVerdict.DOWN), member("cp2"), id="responding member wins a tie"),
        pytest.param(
            member("cp1", term=9),
            member("cp2", index=None, revision=1001),
            id="only revisions count if an index is unknown",
        ),
    ],
)
def test_chooses_the_member_with_the_newest_data(worse: MemberAssessment, better: MemberAssessment) -> None:
    assert choose(worse, better).survivor == better


@pytest.mark.parametrize(
    "unusable",
    [
        pytest.param(replace(member("cp1"), can_be_source=False), id="incorrect data"),
        pytest.param(member("cp1", revision=None), id="unknown revision"),
        pytest.param(replace(member("cp1"), endpoint=""), id="neither an endpoint nor node access"),
    ],
)
def test_never_chooses_a_member_without_usable_data(unusable: MemberAssessment) -> None:
    assert choose(unusable).survivor is None


@pytest.mark.parametrize(
    ("verdict", "version", "is_usable"),
    [
        (MemberVerdict.LEARNER, "3.4.27", False),
        (MemberVerdict.LEARNER, "3.4.28", True),
        (MemberVerdict.LEARNER, None, True),
        (MemberVerdict.ANSWERS, "3.4.27", True),
    ],
)
def test_skips_only_learners_that_are_too_old_to_serve_snapshots(
    verdict: MemberVerdict, version: str | None, is_usable: bool
) -> None:
    choice = choose(member("cp1", verdict=verdict, version=version))

    assert (choice.survivor is not None) is is_usable


def test_explains_why_the_applied_index_outranks_the_term() -> None:
    comparison, rule = choose(member("cp1", index=2001), member("cp2", term=9)).reasons

    assert comparison.startswith("cp1 (term 5, applied index 2001, revision 1000) was chosen over cp2 (term 9,")
    assert "highest applied index" in rule


def test_does_not_cite_the_applied_index_rule_if_an_index_is_unknown() -> None:
    [comparison] = choose(member("cp1"), member("cp2", index=None, term=None)).reasons

    assert "cp2 (term unknown, applied index unknown," in comparison


def test_requested_member_overrides_the_ranking() -> None:
    lagging = member("cp2", index=1999)

    choice = choose(member("cp1"), lagging, requested="cp2")

    [comparison] = choice.reasons
    assert choice.survivor == lagging
    assert "chosen over cp1" in comparison


def test_does_not_substitute_another_member_for_an_unusable_requested_member() -> None:
    choice = choose(member("cp1"), member("cp2", revision=None), requested="cp2")

    assert choice.survivor is None
    assert "cp2 has no usable data" in choice.preconditions.obstacle


def test_user_must_specify_the_member_if_the_data_conflicts() -> None:
    members = (member("cp1"), member("cp2"))

    proposed = choose(*members, data_conflict="the hashes differ")
    confirmed = choose(*members, data_conflict="the hashes differ", requested="cp1")

    assert proposed.preconditions.required_flags == ("--method rebuild --member cp1",)
    assert confirmed.preconditions == NO_PRECONDITIONS


def test_advises_stopping_an_unresponsive_member_whose_data_is_on_disk(planning: PlanningHarness) -> None:
    planning.wipe("cp3")
    planning.refuse_connections("cp2")
    planning.update_data("cp2", revision=None, applied_index=3000)

    [note] = unreadable_member_notes(choose_survivor(planning.observe().assessment, PlanOptions()))

    assert "Stop etcd on cp2" in note


def test_damaged_member_with_a_readable_database_is_not_reported_as_unreadable() -> None:
    damaged = replace(member("cp2", verdict=MemberVerdict.DAMAGED), can_be_source=False)

    assert choose(member("cp1"), damaged).unreadable_members == ()
