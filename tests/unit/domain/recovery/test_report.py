"""Composing the final report of a recovery from its plan and journal."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from builders.recovery import make_empty_plan
from etcd_dr.domain.recovery.candidate import Candidate, RecoveryMethod
from etcd_dr.domain.recovery.data_loss.losses import Loss
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry, StepFacts
from etcd_dr.domain.recovery.plan import MemberFact, Plan, PlanFacts
from etcd_dr.domain.recovery.reporting.report import compose_report, format_actual_loss, report_markdown
from etcd_dr.domain.recovery.steps import (
    AwaitCluster,
    CopyData,
    FetchSnapshot,
    SetDataAside,
    TakeSnapshot,
    VerifyCluster,
)
from etcd_dr.domain.talos.steps import TalosCopyData
from etcd_dr.hints import ShellCommand, hint

_NOON = datetime(2026, 8, 20, 12, 0, tzinfo=UTC)
_STEP_TEXTS = {"title": "do it", "why": "needed", "check": "a check"}
PLAN = make_empty_plan("r1").model_copy(
    update={
        "chosen": Candidate(
            method=RecoveryMethod.RESTORE, target="s1", summary="restore", loss=Loss(revisions=40, text="at most 40")
        ),
        "highest_revision_seen": 140,
        "steps": (
            FetchSnapshot(id="1", phase=0, snapshot_id="s1", **_STEP_TEXTS),
            CopyData(id="2", phase=1, node="cp1", **_STEP_TEXTS),
            SetDataAside(id="3", phase=1, node="cp2", **_STEP_TEXTS),
            VerifyCluster(id="4", phase=2, endpoints=("https://x",), lowest_revision=1, **_STEP_TEXTS),
        ),
        "afterwards": ("restart the kubelets",),
    }
)
_RUN: tuple[tuple[int, EntryKind, str, StepFacts], ...] = (
    (0, EntryKind.BEGUN, "", {}),
    (1, EntryKind.INTENT, "1", {}),
    (11, EntryKind.DONE, "1", {"revision": 100}),
    (11, EntryKind.INTENT, "2", {}),
    (12, EntryKind.INTENT, "3", {}),
    (15, EntryKind.DONE, "3", {"aside": "/var/lib/etcd.etcd-dr-r1"}),
    (20, EntryKind.DONE, "2", {"copy": "/state/copies/cp1.tar"}),
    (20, EntryKind.INTENT, "4", {}),
    (30, EntryKind.DONE, "4", {"hash": 7, "is_as_predicted": True}),
    (31, EntryKind.FINISHED, "", {}),
)


def entries(count: int = len(_RUN)) -> list[JournalEntry]:
    return [
        JournalEntry(
            recovery_id="r1", number=number, at=_NOON + timedelta(seconds=seconds), kind=kind, step=step, facts=facts
        )
        for number, (seconds, kind, step, facts) in enumerate(_RUN[:count], start=1)
    ]


def test_report_contains_durations_actual_loss_and_follow_up_information() -> None:
    """The recovery time ends at verification, and the steps of a phase overlap.

    The loss is measured from the highest observed revision.
    """
    report = compose_report(PLAN, entries())

    assert report.state == "finished"
    assert report.recovery_seconds == 30
    assert [(phase.phase, phase.seconds) for phase in report.phases] == [(0, 10), (1, 9), (2, 10)]
    assert report.real_loss_revisions == 40
    assert format_actual_loss(report) == "40 revisions"
    paths = "/var/lib/etcd.etcd-dr-r1", "/state/copies/cp1.tar"
    for text in ("30.0 s", "40 revisions", *paths, "restart the kubelets", str(PLAN.digest), "| hash | 7 |"):
        assert text in report_markdown(report)


def test_an_unfinished_recovery_has_a_report_too() -> None:
    report = compose_report(PLAN, entries(count=5))

    assert report.state == "under-way"
    assert report.recovery_seconds is None
    assert report.verification == {}


def test_reports_an_unrecovered_member_with_the_next_command() -> None:
    """The cluster is serving, so the user could otherwise assume that it is fully recovered."""
    await_step = AwaitCluster(
        id="4",
        phase=2,
        endpoints=("https://x",),
        member_ids={"cp1": "1", "cp3": "3"},
        deadline_seconds=1,
        **_STEP_TEXTS,
    )
    members = tuple(
        MemberFact(name=name, node=name, verdict=verdict, data="")
        for name, verdict in (("cp1", "answers"), ("cp2", "wiped"), ("cp3", "never-started"))
    )
    facts = PlanFacts(cluster_id="c1", standing="may-return", members=members)
    plan = PLAN.model_copy(update={"steps": (*PLAN.steps[:3], await_step), "facts": facts})
    counted = {"facts": {"members": 2, "voters": 3}}
    run = [entry.model_copy(update=counted) if entry.step == "4" else entry for entry in entries()]

    report = compose_report(plan, run)

    assert report.still_out == ("cp2",)
    assert all(value in report.afterwards[0] for value in ("cp2", "wiped", "2 of 3"))
    assert "etcd-dr restore --cluster prod" in report.afterwards[0]
    assert "not yet recovered: cp2" in report_markdown(report)
    assert compose_report(plan, run[:-1]).still_out == ()


def test_lists_safety_copies_of_talos_nodes() -> None:
    """After the wipe, these are the only copies of the old data."""
    steps = (PLAN.steps[0], TalosCopyData(id="2", phase=1, node="cp1", **_STEP_TEXTS), *PLAN.steps[2:])

    report = compose_report(PLAN.model_copy(update={"steps": steps}), entries())

    assert report.safety_copies == {"cp1": "/state/copies/cp1.tar"}


def with_facts(step: str, facts: StepFacts) -> list[JournalEntry]:
    return [entry.model_copy(update={"facts": facts}) if entry.step == step else entry for entry in entries()]


def plan_of_serving_cluster() -> Plan:
    member = MemberFact(name="cp1", node="cp1", verdict="answers", data="c1")
    return PLAN.model_copy(update={"facts": PlanFacts(cluster_id="c1", standing="held", members=(member,))})


def test_loss_that_the_plan_could_not_count_stays_unknown() -> None:
    chosen = PLAN.chosen.model_copy(update={"loss": Loss(text="unknown")})
    plan = PLAN.model_copy(update={"chosen": chosen, "highest_revision_seen": 100})

    report = compose_report(plan, entries())

    assert report.real_loss_revisions is None
    assert format_actual_loss(report) == ""


def test_loss_includes_writes_between_the_plan_and_the_stop() -> None:
    report = compose_report(plan_of_serving_cluster(), with_facts("2", {"final_revision": 175}))

    assert report.real_loss_revisions == 75


def test_loss_of_a_serving_cluster_is_unknown_without_its_final_revision() -> None:
    assert compose_report(plan_of_serving_cluster(), entries()).real_loss_revisions is None


def test_safety_snapshot_is_reported_with_a_command_and_is_not_the_fresh_snapshot() -> None:
    safety_step = TakeSnapshot(id="2", phase=1, cluster_id="c1", **_STEP_TEXTS)
    plan = PLAN.model_copy(update={"steps": (PLAN.steps[0], safety_step, *PLAN.steps[2:])})

    report = compose_report(plan, with_facts("2", {"snapshot_id": "s2", "revision": 61}))

    assert report.safety_snapshot["snapshot_id"] == "s2"
    assert report.snapshot == {}
    assert "etcd-dr snapshot download s2 --to discarded.db" in report_markdown(report)


def test_safety_snapshot_that_was_skipped_is_not_reported() -> None:
    safety_step = TakeSnapshot(id="2", phase=1, cluster_id="c1", **_STEP_TEXTS)
    plan = PLAN.model_copy(update={"steps": (PLAN.steps[0], safety_step, *PLAN.steps[2:])})

    report = compose_report(plan, with_facts("2", {"skipped": "this recovery does not write to the store"}))

    assert report.safety_snapshot == {}
    assert "snapshot download" not in report_markdown(report)


def test_commands_of_a_manual_step_are_a_code_block() -> None:
    step = hint("Restart the kubelet:", ShellCommand("systemctl restart kubelet"), "Then check the pods.")
    report = compose_report(PLAN.model_copy(update={"afterwards": (step,)}), [])

    expected = "- Restart the kubelet:\n  ```sh\n  systemctl restart kubelet\n  ```\n  Then check the pods.\n"
    assert expected in report_markdown(report)
