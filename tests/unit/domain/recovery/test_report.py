"""The report at the end of a recovery, from its plan and its journal alone."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from builders.recovery import made_plan
from etcd_dr.domain.recovery.candidate import Candidate, RecoveryMethod
from etcd_dr.domain.recovery.journal import EntryKind, JournalEntry, StepFacts
from etcd_dr.domain.recovery.losses import Loss
from etcd_dr.domain.recovery.plan import MemberFact, Plan, PlanFacts
from etcd_dr.domain.recovery.report import compose_report, format_actual_loss, report_markdown
from etcd_dr.domain.recovery.steps import (
    AwaitCluster,
    CopyData,
    FetchSnapshot,
    SetDataAside,
    TakeSnapshot,
    TalosCopyData,
    VerifyCluster,
)
from etcd_dr.hints import ShellCommand, hint

_NOON = datetime(2026, 8, 20, 12, 0, tzinfo=UTC)
_WORDS = {"title": "do it", "why": "needed", "check": "looked"}
PLAN = made_plan("r1").model_copy(
    update={
        "chosen": Candidate(
            way=RecoveryMethod.RESTORE, target="s1", summary="restore", loss=Loss(revisions=40, text="at most 40")
        ),
        "highest_revision_seen": 140,
        "steps": (
            FetchSnapshot(id="1", phase=0, snapshot_id="s1", **_WORDS),
            CopyData(id="2", phase=1, node="cp1", **_WORDS),
            SetDataAside(id="3", phase=1, node="cp2", **_WORDS),
            VerifyCluster(id="4", phase=2, endpoints=("https://x",), lowest_revision=1, **_WORDS),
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


def entries(upto: int = len(_RUN)) -> list[JournalEntry]:
    return [
        JournalEntry(recovery_id="r1", number=n, at=_NOON + timedelta(seconds=s), kind=kind, step=step, facts=facts)
        for n, (s, kind, step, facts) in enumerate(_RUN[:upto], start=1)
    ]


def test_report_has_times_and_the_real_loss_and_its_page_all_that_is_needed_the_next_morning() -> None:
    """Recovery ends with the verification, steps of a phase overlap, and loss counts from what was ever seen."""
    report = compose_report(PLAN, entries())

    assert (report.state, report.recovery_seconds) == ("finished", 30)
    assert [(phase.phase, phase.seconds) for phase in report.phases] == [(0, 10), (1, 9), (2, 10)]
    assert (report.real_loss_revisions, format_actual_loss(report)) == (40, "40 revisions")
    places = "/var/lib/etcd.etcd-dr-r1", "/state/copies/cp1.tar"
    for words in ("30.0 s", "40 revisions", *places, "restart the kubelets", str(PLAN.digest), "| hash | 7 |"):
        assert words in report_markdown(report)


def test_an_unfinished_recovery_has_a_report_too() -> None:
    report = compose_report(PLAN, entries(upto=5))

    assert (report.state, report.recovery_seconds, report.verification) == ("under-way", None, {})


def test_a_member_that_is_not_back_is_told_with_the_next_command() -> None:
    """The cluster serves, and nobody may take it for whole."""
    serve = AwaitCluster(
        id="4", phase=2, endpoints=("https://x",), member_ids={"cp1": "1", "cp3": "3"}, deadline_seconds=1, **_WORDS
    )
    members = tuple(
        MemberFact(name=name, node=name, verdict=verdict, data="")
        for name, verdict in (("cp1", "answers"), ("cp2", "wiped"), ("cp3", "never-started"))
    )
    facts = PlanFacts(cluster_id="c1", standing="may-return", members=members)
    plan = PLAN.model_copy(update={"steps": (*PLAN.steps[:3], serve), "facts": facts})
    counted = {"facts": {"members": 2, "voters": 3}}
    run = [entry.model_copy(update=counted) if entry.step == "4" else entry for entry in entries()]

    report = compose_report(plan, run)

    assert report.still_out == ("cp2",)
    assert all(value in report.afterwards[0] for value in ("cp2", "wiped", "2 of 3"))
    assert "etcd-dr recover plan --cluster prod" in report.afterwards[0]
    assert "not yet recovered: cp2" in report_markdown(report)
    assert compose_report(plan, run[:-1]).still_out == ()


def test_copies_of_talos_nodes_are_named_too() -> None:
    """After the wipe they are all that is left of the old data."""
    steps = (PLAN.steps[0], TalosCopyData(id="2", phase=1, node="cp1", **_WORDS), *PLAN.steps[2:])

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

    assert (report.real_loss_revisions, format_actual_loss(report)) == (None, "")


def test_loss_includes_writes_between_the_plan_and_the_stop() -> None:
    report = compose_report(plan_of_serving_cluster(), with_facts("2", {"final_revision": 175}))

    assert report.real_loss_revisions == 75


def test_loss_of_a_serving_cluster_is_unknown_without_its_final_revision() -> None:
    assert compose_report(plan_of_serving_cluster(), entries()).real_loss_revisions is None


def test_safety_snapshot_is_reported_with_a_command_and_is_not_the_fresh_snapshot() -> None:
    safety_step = TakeSnapshot(id="2", phase=1, cluster_id="c1", **_WORDS)
    plan = PLAN.model_copy(update={"steps": (PLAN.steps[0], safety_step, *PLAN.steps[2:])})

    report = compose_report(plan, with_facts("2", {"snapshot_id": "s2", "revision": 61}))

    assert (report.safety_snapshot["snapshot_id"], report.snapshot) == ("s2", {})
    assert "etcd-dr snapshot fetch s2 --to discarded.db" in report_markdown(report)


def test_safety_snapshot_that_was_skipped_is_not_reported() -> None:
    safety_step = TakeSnapshot(id="2", phase=1, cluster_id="c1", **_WORDS)
    plan = PLAN.model_copy(update={"steps": (PLAN.steps[0], safety_step, *PLAN.steps[2:])})

    report = compose_report(plan, with_facts("2", {"skipped": "this recovery does not write to the store"}))

    assert report.safety_snapshot == {}
    assert "snapshot fetch" not in report_markdown(report)


def test_commands_of_a_manual_step_are_a_code_block() -> None:
    step = hint("Restart the kubelet:", ShellCommand("systemctl restart kubelet"), "Then check the pods.")
    report = compose_report(PLAN.model_copy(update={"afterwards": (step,)}), [])

    expected = "- Restart the kubelet:\n  ```sh\n  systemctl restart kubelet\n  ```\n  Then check the pods.\n"
    assert expected in report_markdown(report)
