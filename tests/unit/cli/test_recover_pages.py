"""What the pages of `etcd-dr recover` say."""

from __future__ import annotations

import io
import re
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from builders.planning import PlanningHarness
from builders.recovery import RecoveryHarness
from etcd_dr.cli.output import Screen, draw
from etcd_dr.cli.recovery.pages import (
    assessment_page,
    candidate_block,
    candidate_page,
    complete_hints,
    describe_loss,
    merge_similar,
)
from etcd_dr.cli.recovery.prompts import Prompter
from etcd_dr.cli.recovery.result_pages import (
    RecoveryProgressPrinter,
    current_status_lines,
    outcome_page,
    past_recovery_page,
    status_page,
)
from etcd_dr.cli.recovery.run import format_plan_flags
from etcd_dr.commands import RecoveryPlanOptions
from etcd_dr.documents.recovery import AssessmentDocument, RecoveryStatusDocument
from etcd_dr.domain.recovery.assessment import CurrentClusterState, QuorumStatus, RevisionRegression
from etcd_dr.domain.recovery.candidate import Candidate, RecoveryMethod
from etcd_dr.domain.recovery.journal import EntryKind, JournalEntry, RecoveryLock
from etcd_dr.domain.recovery.losses import NO_LOSS, Loss
from etcd_dr.domain.recovery.status import RecoveryStatus
from etcd_dr.domain.recovery.steps import ManualStep
from etcd_dr.errors import PlanStale
from etcd_dr.hint_completion import HintCompleter
from etcd_dr.wiring.session import parse_plan_choice
from etcd_dr.workflows.journal.status import read_recovery
from etcd_dr.workflows.recovery.run import RecoveryOutcome, read_recovery_outcome
from rows import bend
from scenarios.documented_json import examples


@pytest.fixture(scope="module")
def finished(tmp_path_factory: pytest.TempPathFactory) -> tuple[RecoveryHarness, RecoveryOutcome]:
    world = RecoveryHarness(tmp_path_factory.mktemp("finished"))
    return world, world.run()


@pytest.fixture
def world(finished: tuple[RecoveryHarness, RecoveryOutcome]) -> RecoveryHarness:
    return finished[0]


def shown(page: Any) -> str:
    draw(Screen(out := io.StringIO()), page)
    return out.getvalue()


def test_step_that_is_carried_out_again_is_counted_once(world: RecoveryHarness) -> None:
    """On another machine what was fetched and built is made again; no step is the 13th of 11."""
    done, whole = [entry for entry in world.journal if entry.kind is EntryKind.DONE], len(world.plan.steps)
    page = RecoveryProgressPrinter(Screen(out := io.StringIO()), world.plan, done=[entry.step for entry in done[:4]])

    for entry in done[2:]:
        page.show(entry)

    counts = [line[1:6] for line in out.getvalue().splitlines()]
    assert [*counts[:3], counts[-1]] == [f" 4/{whole}", f" 4/{whole}", f" 5/{whole}", f"{whole}/{whole}"]


def test_outcome_names_old_data_line_by_line_and_who_is_missing_first(
    finished: tuple[RecoveryHarness, RecoveryOutcome],
) -> None:
    def page(**facts: object) -> str:
        outcome = replace(finished[1], report=finished[1].report.model_copy(update=facts))
        return shown(outcome_page(outcome, report_path="/state/report.md"))

    said = page(set_aside={"cp1": "/d/one", "cp2": "/d/two"})
    first, *_ = page(still_out=("m2",)).splitlines()

    assert ("/state/report.md" in said, "as expected" in said, "\\n" in said) == (True, True, False)
    assert re.findall(r"(\S+) +(/d/\S+)$", said, re.MULTILINE) == [("cp1:", "/d/one"), ("cp2:", "/d/two")]
    assert ("m2" in first, "is recovered" in first) == (True, False)


def test_recovery_that_is_over_is_told_as_history_beside_what_is_there_now(world: RecoveryHarness) -> None:
    """After a second disaster nobody may read that the cluster is recovered."""
    past = read_recovery_outcome(world.plan.recovery_id, world.recovery_ports().journal)
    assert past.report.ended_at is not None

    said = shown(
        past_recovery_page(
            past, CurrentClusterState.of(world.assessment()), now=past.report.ended_at + timedelta(days=3)
        )
    )

    assert all(words in said for words in ("3d ago", "quorum is permanently lost", "  etcd-dr recover run\n"))
    assert "recovered and verified" not in said


def test_cluster_that_began_anew_without_its_data_is_not_well(world: RecoveryHarness) -> None:
    held = replace(world.assessment(), quorum=QuorumStatus.HELD)

    assert CurrentClusterState.of(held).is_healthy
    assert CurrentClusterState.of(
        replace(held, regression=RevisionRegression("the store has more", "what was written", 5))
    ).is_down


def test_refused_plan_is_not_told_as_taken_back(tmp_path: Path) -> None:
    world, out = RecoveryHarness(tmp_path), io.StringIO()
    page = RecoveryProgressPrinter(Screen(out), world.plan)
    world.keep_data_of("cp1")

    with pytest.raises(PlanStale):
        world.run(on_entry=page.show)

    assert out.getvalue() == ""


def test_recovery_that_is_under_way_is_told_before_anybody_plans_another(world: RecoveryHarness) -> None:
    stored = '{"version":1,"recovery_id":"r1","by":"me@there","place":"/x","since":"2026-01-01T00:00:00Z"}'

    said = " ".join(shown(assessment_page(world.assessment(), RecoveryLock.model_validate_json(stored))).split())

    assert "me@there" in said
    assert "etcd-dr recover resume r1" in said


def test_talos_derived_identity_is_not_called_etcds_own(world: RecoveryHarness) -> None:
    assessment = replace(world.assessment(), platform="talos", cluster_id=0xABC)

    said = shown(assessment_page(assessment, None, verbose=True))

    assert f"{assessment.cluster_id_label} abc" in said
    assert replace(assessment, platform="systemd").cluster_id_label not in said


def test_node_that_the_member_list_does_not_know_is_not_called_a_learner(world: RecoveryHarness) -> None:
    first, *others = world.assessment().members
    stranger = replace(first, name="cp9", node="cp9", id=None, is_voter=False)

    said = shown(assessment_page(replace(world.assessment(), members=(stranger, *others)), None))

    [row] = [line for line in said.splitlines() if line.startswith("cp9 ")]
    assert (", not a member" in row, "learner" in row) == (True, False)


def test_documents_have_the_documented_keys(world: RecoveryHarness) -> None:
    found = RecoveryStatusDocument.of(
        read_recovery(world.plan.recovery_id, world.recovery_ports().journal, archive=world.archive)
    ).to_dict()

    assert AssessmentDocument.of(world.assessment(), ()).to_dict().keys() == examples()["recover assess"].keys()
    assert found.keys() == examples()["recover status"]["recoveries"][0].keys()
    assert {"id", "title", "node", "standing", "seconds", "detail"} == set(found["steps"][0])


def test_ways_that_can_be_taken_come_first_with_their_commands() -> None:
    """At 3 a.m. "not possible" is believed: it stands only where no word helps, in one line."""
    closed = Candidate(way=RecoveryMethod.RESTORE, summary="restore it", obstacle="there is no snapshot", loss=NO_LOSS)
    needs_word = Candidate(
        way=RecoveryMethod.START,
        summary="start them",
        loss=NO_LOSS,
        needs=("--intact cp2",),
        because=("cp2 cannot be seen",),
    )

    said = shown(candidate_page((needs_word, closed))).splitlines()
    assert any(line.endswith(needs_word.because[0]) for line in said)
    assert any(line.endswith("etcd-dr recover plan --method start --intact cp2") for line in said)
    assert said[-2:] == ["Methods that cannot be used:", "- restore a snapshot: there is no snapshot"]


def test_json_keeps_the_values_that_programs_match(world: RecoveryHarness) -> None:
    needs = ("--method replace --member cp2", "--lost cp3")
    candidate = Candidate(way=RecoveryMethod.REPLACE, target="cp2", summary="replace cp2", loss=NO_LOSS, needs=needs)

    document: dict[str, Any] = AssessmentDocument.of(world.assessment(), [candidate]).to_dict()
    page = shown(candidate_block(candidate, number=1))

    assert document["candidates"][0]["needs"] == ["--way replace --member cp2", "--lost cp3"]
    assert document["candidates"][0]["loss"]["text"] == "nothing"
    assert "data loss: none" in page
    assert "--method replace --member cp2" in page


def test_loss_is_said_first_and_each_number_once() -> None:
    """`It loses: everything until 18:59 is there` was read as losing everything."""
    told = Loss(seconds=8.2, revisions=3, text="the last 9 s of writes before the failure")

    assert describe_loss(told) == f"{told.text} (total: 3 revisions)"
    assert describe_loss(NO_LOSS) == "none"


def test_what_is_the_same_on_several_nodes_is_said_once() -> None:
    told = ["cp1: say so: --lost cp1", "cp2: say so: --lost cp2", "cp3: something else"]

    assert [*merge_similar(told, placeholder="MEMBER")] == ["cp1, cp2: say so: --lost MEMBER", "cp3: something else"]
    assert [*merge_similar(told[:1], placeholder="MEMBER")] == told[:1]


def test_doing_nothing_has_no_measured_time() -> None:
    """`about 0.0s, from measured rates` is a number that nobody has measured."""
    way = Candidate(way=RecoveryMethod.NOTHING, summary="leave it alone", loss=NO_LOSS, expected_seconds=0.0)

    assert "estimated time:" not in shown(candidate_block(way, number=1))


def test_command_that_carries_a_plan_out_names_what_chose_it() -> None:
    """Else it would make another plan. A snapshot is named by its id: another may be the newest a minute later."""
    said = parse_plan_choice(RecoveryPlanOptions(at="2026-12-21T10:42:13Z", roll_back=True, lost=["cp 2"]))
    member = parse_plan_choice(RecoveryPlanOptions(way=RecoveryMethod.REBUILD, member="cp3"))
    restores = Candidate(
        way=RecoveryMethod.RESTORE, target="2026-12-21T104000Z-00000000000a", summary="restore it", loss=NO_LOSS
    )
    rebuilds = restores.model_copy(update={"way": RecoveryMethod.REBUILD, "target": "cp3"})

    assert format_plan_flags(said, restores) == " --at 2026-12-21T10:42:13Z --roll-back --lost 'cp 2'"
    assert format_plan_flags(member, rebuilds) == " --method rebuild --member cp3"
    assert format_plan_flags(parse_plan_choice(RecoveryPlanOptions()), rebuilds) == ""
    for choice in (
        RecoveryPlanOptions(roll_back=True),
        RecoveryPlanOptions(roll_back=True, snapshot="latest-verified"),
    ):
        assert format_plan_flags(parse_plan_choice(choice), restores) == f" --snapshot {restores.target} --roll-back"


@pytest.mark.parametrize(
    ("setup", "headline"),
    [
        ("save", "the cluster has quorum"),
        ("wipe cp3", "the cluster has quorum, but cp3 needs attention"),
        ("save revision=5000", "DATA LOSS: the cluster is running, but data that it previously stored is missing"),
        (
            "save revision=5000; stop all",
            "DATA LOSS: quorum is lost, and starting the members will not recover all of the cluster's data",
        ),
        (
            "stop cp2; data cp2 revision=5000",
            "POSSIBLE DATA LOSS: the running cluster may be missing data that is stored on cp2",
        ),
        ("wipe cp1 cp2", "quorum is permanently lost"),
    ],
)
def test_assessment_starts_with_the_most_important_fact(setup: str, headline: str) -> None:
    assessment = bend(PlanningHarness(), setup).assess().assessment

    assert shown(assessment_page(assessment)).splitlines()[0] == f"prod: {headline}"


@pytest.mark.parametrize("setup", ["save revision=5000", "stop cp2; data cp2 revision=5000"])
def test_current_status_starts_with_missing_data(setup: str) -> None:
    present = CurrentClusterState.of(bend(PlanningHarness(), setup).assess().assessment)

    assert "DATA LOSS" in shown(current_status_lines("prod", present)).splitlines()[0]


def test_commands_in_the_assessment_get_the_options_of_the_run() -> None:
    assessment = bend(PlanningHarness(), "lose_node cp1 cp2").assess().assessment

    page = shown(complete_hints(assessment_page(assessment), HintCompleter({"config": "dr.yaml"}).complete))

    assert "etcd-dr doctor --config dr.yaml\n" in page


def test_texts_without_a_name_are_not_merged() -> None:
    steps = ["Stop k3s:\n  systemctl stop k3s", "Start k3s:\n  systemctl start k3s"]

    assert [*merge_similar(steps)] == steps


def test_manual_step_of_an_earlier_release_keeps_its_command_on_one_line(world: RecoveryHarness) -> None:
    instruction = "start etcd: systemctl start --no-block etcd || systemctl restart --no-block kubelet"
    step = ManualStep(
        id="01-by-hand-cp1", phase=0, node="cp1", title="by hand on cp1: start etcd", instruction=instruction
    )
    plan = world.plan.model_copy(update={"steps": (step,)})
    started = JournalEntry(
        recovery_id=plan.recovery_id, number=1, at=plan.made_at, kind=EntryKind.INTENT, step=step.id, detail=step.title
    )
    prompt = io.StringIO()
    questions = Prompter(
        io.StringIO("done\n"), Screen(prompt, columns=40), subject="prod", cancellation=world.cancellation
    )

    assert questions.confirm_manual_step(step)
    assert instruction in prompt.getvalue()
    assert f"Waiting for a manual step on cp1:\n  {instruction}\n" in shown(
        status_page(RecoveryStatus.of(plan, [started]), now=plan.made_at)
    )
