"""The output of the `etcd-dr recover` commands."""

from __future__ import annotations

import io
import re
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from builders.planning import PlanningHarness
from builders.recovery import RecoveryHarness
from etcd_dr.cli.hint_completion import HintCompleter
from etcd_dr.cli.output import Screen, draw
from etcd_dr.cli.recovery.commands import format_plan_flags
from etcd_dr.cli.recovery.pages import (
    assessment_page,
    candidate_block,
    candidate_page,
    complete_hints,
    merge_similar,
)
from etcd_dr.cli.recovery.progress import RecoveryProgressPrinter
from etcd_dr.cli.recovery.prompts import Prompter
from etcd_dr.cli.recovery.result_pages import (
    current_status_lines,
    outcome_page,
    past_recovery_page,
    status_page,
)
from etcd_dr.documents.recovery import AssessmentDocument, RecoveryStatusDocument
from etcd_dr.domain.platforms import TALOS, get_platform
from etcd_dr.domain.recovery.assessment import QuorumStatus, RevisionRegression
from etcd_dr.domain.recovery.candidate import Candidate, RecoveryMethod
from etcd_dr.domain.recovery.data_loss.losses import NO_LOSS, Loss, describe_loss
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry, RecoveryLock
from etcd_dr.domain.recovery.execution.status import RecoveryStatus
from etcd_dr.domain.recovery.inspection.current_state import CurrentClusterState
from etcd_dr.domain.recovery.options import RecoveryPlanOptions
from etcd_dr.domain.recovery.steps import ManualStep
from etcd_dr.errors import PlanStale
from etcd_dr.workflows.journal.status import read_recovery
from etcd_dr.workflows.recovery.execution.run import RecoveryOutcome, read_recovery_outcome
from etcd_dr.workflows.recovery.planning.choice import parse_plan_choice
from scenarios.documented_json import examples


@pytest.fixture(scope="module")
def finished(tmp_path_factory: pytest.TempPathFactory) -> tuple[RecoveryHarness, RecoveryOutcome]:
    recovery = RecoveryHarness(tmp_path_factory.mktemp("finished"))
    return recovery, recovery.run()


@pytest.fixture
def recovered(finished: tuple[RecoveryHarness, RecoveryOutcome]) -> RecoveryHarness:
    """A harness whose recovery has finished. It is shared by all tests in this module."""
    return finished[0]


def render(page: Any) -> str:
    draw(Screen(out := io.StringIO()), page)
    return out.getvalue()


def test_progress_counts_a_repeated_step_once(recovered: RecoveryHarness) -> None:
    """Resuming on another machine repeats the fetch and build steps. The counter must not exceed the total."""
    completed = [entry for entry in recovered.journal if entry.kind is EntryKind.DONE]
    total = len(recovered.plan.steps)
    out = io.StringIO()
    printer = RecoveryProgressPrinter(
        Screen(out), recovered.plan, done=[entry.step for entry in completed[:4]], verbose=True
    )

    for entry in completed[2:]:
        printer.show(entry)

    counts = [line[1:6] for line in out.getvalue().splitlines()]
    assert counts[:3] == [f" 4/{total}", f" 4/{total}", f" 5/{total}"]
    assert counts[-1] == f"{total}/{total}"


def test_outcome_lists_old_data_by_node_and_starts_with_unrecovered_members(
    finished: tuple[RecoveryHarness, RecoveryOutcome],
) -> None:
    def page(**facts: object) -> str:
        outcome = replace(finished[1], report=finished[1].report.model_copy(update=facts))
        return render(outcome_page(outcome, report_path="/state/report.md", verbose=True))

    output = page(set_aside={"cp1": "/d/one", "cp2": "/d/two"})
    first_line = page(still_out=("m2",)).splitlines()[0]

    assert "/state/report.md" in output
    assert "as expected" in output
    assert "\\n" not in output
    assert re.findall(r"(\S+) +(/d/\S+)$", output, re.MULTILINE) == [("cp1:", "/d/one"), ("cp2:", "/d/two")]
    assert "m2" in first_line
    assert "is recovered" not in first_line


def test_past_recovery_is_shown_with_the_current_cluster_state(recovered: RecoveryHarness) -> None:
    """After a second disaster, the page must not report that the cluster is recovered."""
    past = read_recovery_outcome(recovered.plan.recovery_id, recovered.recovery_ports().journal)
    assert past.report.ended_at is not None

    output = render(
        past_recovery_page(
            past, CurrentClusterState.of(recovered.assessment()), now=past.report.ended_at + timedelta(days=3)
        )
    )

    assert "3d ago" in output
    assert "quorum is permanently lost" in output
    assert "  etcd-dr restore\n" in output
    assert "recovered and verified" not in output


def test_cluster_with_quorum_and_a_revision_regression_is_down(recovered: RecoveryHarness) -> None:
    with_quorum = replace(recovered.assessment(), quorum=QuorumStatus.HELD)

    assert CurrentClusterState.of(with_quorum).is_healthy
    assert CurrentClusterState.of(
        replace(with_quorum, regression=RevisionRegression("the store has more", "the new writes", 5))
    ).is_down


def test_stale_plan_prints_no_undo_progress(recovery: RecoveryHarness) -> None:
    out = io.StringIO()
    printer = RecoveryProgressPrinter(Screen(out), recovery.plan)
    recovery.keep_data_of("cp1")

    with pytest.raises(PlanStale):
        recovery.run(on_entry=printer.show)

    assert out.getvalue() == ""


def test_assessment_reports_a_recovery_in_progress(recovered: RecoveryHarness) -> None:
    stored = '{"version":1,"recovery_id":"r1","by":"me@there","place":"/x","since":"2026-01-01T00:00:00Z"}'

    output = " ".join(render(assessment_page(recovered.assessment(), RecoveryLock.model_validate_json(stored))).split())

    assert "me@there" in output
    assert "etcd-dr recover resume r1" in output


def test_derived_cluster_id_on_talos_has_its_own_label(recovered: RecoveryHarness) -> None:
    assessment = replace(recovered.assessment(), platform=TALOS, cluster_id=0xABC)

    output = render(assessment_page(assessment, None, verbose=True))

    assert f"{assessment.platform.inspection.cluster_id_label} abc" in output
    assert get_platform("systemd").inspection.cluster_id_label not in output


def test_node_that_is_not_a_member_is_not_shown_as_a_learner(recovered: RecoveryHarness) -> None:
    first, *others = recovered.assessment().members
    non_member = replace(first, name="cp9", node="cp9", id=None, is_voter=False)

    output = render(assessment_page(replace(recovered.assessment(), members=(non_member, *others)), None))

    [row] = [line for line in output.splitlines() if line.startswith("cp9 ")]
    assert ", not a member" in row
    assert "learner" not in row


def test_documents_have_the_documented_keys(recovered: RecoveryHarness) -> None:
    status = RecoveryStatusDocument.of(
        read_recovery(recovered.plan.recovery_id, recovered.recovery_ports().journal, archive=recovered.archive)
    ).to_dict()

    assert AssessmentDocument.of(recovered.assessment(), ()).to_dict().keys() == examples()["recover assess"].keys()
    assert status.keys() == examples()["recover status"]["recoveries"][0].keys()
    assert {"id", "title", "node", "standing", "seconds", "detail"} == set(status["steps"][0])


def test_possible_methods_are_listed_first_with_their_commands() -> None:
    """Users take "cannot be used" literally, so that list has only methods that no option can enable."""
    impossible = Candidate(
        method=RecoveryMethod.RESTORE, summary="restore it", obstacle="there is no snapshot", loss=NO_LOSS
    )
    needs_option = Candidate(
        method=RecoveryMethod.START,
        summary="start them",
        loss=NO_LOSS,
        needs=("--assume-intact cp2",),
        because=("cp2 is unreachable",),
    )

    output = render(candidate_page((needs_option, impossible))).splitlines()
    assert any(line.endswith(needs_option.because[0]) for line in output)
    assert any(line.endswith("etcd-dr recover plan --method start --assume-intact cp2") for line in output)
    assert output[-2:] == ["Methods that cannot be used:", "- restore a snapshot: there is no snapshot"]


def test_json_keeps_the_values_that_programs_match(recovered: RecoveryHarness) -> None:
    needs = ("--method replace --member cp2", "--assume-lost cp3")
    candidate = Candidate(method=RecoveryMethod.REPLACE, target="cp2", summary="replace cp2", loss=NO_LOSS, needs=needs)

    document: dict[str, Any] = AssessmentDocument.of(recovered.assessment(), [candidate]).to_dict()
    page = render(candidate_block(candidate, number=1))

    assert document["candidates"][0]["needs"] == ["--way replace --member cp2", "--lost cp3"]
    assert document["candidates"][0]["loss"]["text"] == "nothing"
    assert "data loss: none" in page
    assert "--method replace --member cp2" in page


def test_loss_description_starts_with_the_lost_writes_and_repeats_no_number() -> None:
    """`It loses: everything until 18:59 is there` was read as losing everything."""
    loss = Loss(seconds=8.2, revisions=3, text="the last 8.2 s of writes before the failure")

    assert describe_loss(loss) == f"{loss.text} (total: 3 revisions)"
    assert describe_loss(NO_LOSS) == "none"


def test_merges_texts_that_differ_only_in_the_member_name() -> None:
    texts = ["cp1: specify: --assume-lost cp1", "cp2: specify: --assume-lost cp2", "cp3: other text"]

    assert [*merge_similar(texts, placeholder="MEMBER")] == [
        "cp1, cp2: specify: --assume-lost MEMBER",
        "cp3: other text",
    ]
    assert [*merge_similar(texts[:1], placeholder="MEMBER")] == texts[:1]


def test_doing_nothing_has_no_time_estimate() -> None:
    """`about 0.0s, from measured rates` would claim a measurement that was never made."""
    candidate = Candidate(method=RecoveryMethod.NOTHING, summary="leave it alone", loss=NO_LOSS, expected_seconds=0.0)

    assert "estimated time:" not in render(candidate_block(candidate, number=1))


def test_run_command_repeats_the_options_that_selected_the_plan() -> None:
    """Other options would create another plan. The snapshot is specified by ID, because a newer one may appear."""
    point_in_time = parse_plan_choice(
        RecoveryPlanOptions(at="2026-12-21T10:42:13Z", allow_data_loss=True, lost=("cp 2",)), now=datetime.now(UTC)
    )
    member = parse_plan_choice(RecoveryPlanOptions(method=RecoveryMethod.REBUILD, member="cp3"), now=datetime.now(UTC))
    restores = Candidate(
        method=RecoveryMethod.RESTORE, target="2026-12-21T104000Z-00000000000a", summary="restore it", loss=NO_LOSS
    )
    rebuilds = restores.model_copy(update={"method": RecoveryMethod.REBUILD, "target": "cp3"})

    assert (
        format_plan_flags(point_in_time, restores)
        == " --at 2026-12-21T10:42:13Z --allow-data-loss --assume-lost 'cp 2'"
    )
    assert format_plan_flags(member, rebuilds) == " --method rebuild --member cp3"
    assert format_plan_flags(parse_plan_choice(RecoveryPlanOptions(), now=datetime.now(UTC)), rebuilds) == ""
    for choice in (
        RecoveryPlanOptions(allow_data_loss=True),
        RecoveryPlanOptions(allow_data_loss=True, snapshot="latest-verified"),
    ):
        assert (
            format_plan_flags(parse_plan_choice(choice, now=datetime.now(UTC)), restores)
            == f" --snapshot {restores.target} --allow-data-loss"
        )


def headline(planning: PlanningHarness) -> str:
    return render(assessment_page(planning.observe().assessment)).splitlines()[0]


def test_headline_reports_quorum(planning: PlanningHarness) -> None:
    planning.save_snapshot()

    assert headline(planning) == "prod: the cluster has quorum"


def test_headline_reports_a_member_that_needs_attention(planning: PlanningHarness) -> None:
    planning.wipe("cp3")

    assert headline(planning) == "prod: the cluster has quorum, but cp3 needs attention"


def test_headline_reports_data_loss_in_a_running_cluster(planning: PlanningHarness) -> None:
    planning.save_snapshot(revision=5000)

    assert headline(planning) == (
        "prod: DATA LOSS: the cluster is running, but data that it previously stored is missing"
    )


def test_headline_reports_data_loss_in_a_stopped_cluster(planning: PlanningHarness) -> None:
    planning.save_snapshot(revision=5000)
    planning.stop("cp1", "cp2", "cp3")

    assert headline(planning) == (
        "prod: DATA LOSS: quorum is lost, and starting the members will not recover all of the cluster's data"
    )


def test_headline_reports_possible_data_loss_if_a_stopped_member_is_ahead(planning: PlanningHarness) -> None:
    planning.stop("cp2")
    planning.update_data("cp2", revision=5000)

    assert headline(planning) == (
        "prod: POSSIBLE DATA LOSS: the running cluster may be missing data that is stored on cp2"
    )


def test_headline_reports_a_permanent_loss_of_quorum(planning: PlanningHarness) -> None:
    planning.wipe("cp1", "cp2")

    assert headline(planning) == "prod: quorum is permanently lost"


def test_current_status_starts_with_data_loss_if_a_snapshot_is_ahead(planning: PlanningHarness) -> None:
    planning.save_snapshot(revision=5000)

    state = CurrentClusterState.of(planning.observe().assessment)

    assert "DATA LOSS" in render(current_status_lines("prod", state)).splitlines()[0]


def test_current_status_starts_with_data_loss_if_a_stopped_member_is_ahead(planning: PlanningHarness) -> None:
    planning.stop("cp2")
    planning.update_data("cp2", revision=5000)

    state = CurrentClusterState.of(planning.observe().assessment)

    assert "DATA LOSS" in render(current_status_lines("prod", state)).splitlines()[0]


def test_commands_in_the_assessment_get_the_options_of_the_run(planning: PlanningHarness) -> None:
    planning.power_off("cp1", "cp2")
    assessment = planning.observe().assessment

    page = render(complete_hints(assessment_page(assessment), HintCompleter({"config": "dr.yaml"}).complete))

    assert "etcd-dr doctor --config dr.yaml\n" in page


def test_texts_without_a_name_are_not_merged() -> None:
    steps = ["Stop k3s:\n  systemctl stop k3s", "Start k3s:\n  systemctl start k3s"]

    assert [*merge_similar(steps)] == steps


def test_manual_step_of_an_earlier_release_keeps_its_command_on_one_line(recovered: RecoveryHarness) -> None:
    instruction = "start etcd: systemctl start --no-block etcd || systemctl restart --no-block kubelet"
    step = ManualStep(
        id="01-by-hand-cp1", phase=0, node="cp1", title="by hand on cp1: start etcd", instruction=instruction
    )
    plan = recovered.plan.model_copy(update={"steps": (step,)})
    started = JournalEntry(
        recovery_id=plan.recovery_id, number=1, at=plan.made_at, kind=EntryKind.INTENT, step=step.id, detail=step.title
    )
    prompt = io.StringIO()
    prompter = Prompter(
        io.StringIO("done\n"), Screen(prompt, columns=40), subject="prod", cancellation=recovered.cancellation
    )

    assert prompter.confirm_manual_step(step)
    assert instruction in prompt.getvalue()
    assert f"Waiting for a manual step on cp1:\n  {instruction}\n" in render(
        status_page(RecoveryStatus.of(plan, [started]), now=plan.made_at)
    )
