"""Tests for the exit status and hints of `objects restore`."""

from __future__ import annotations

import pytest

from builders.command_line import FakeStream
from builders.object_restore import CONFIG_MAPS, SECRET
from etcd_dr.cli.objects.restore import format_object_name, next_step_hints
from etcd_dr.cli.output import Screen, render_to_string
from etcd_dr.domain.objects.plan import (
    DryRunResult,
    ObjectAction,
    ObjectOutcome,
    ObjectRestoreReport,
    ObjectRestoreResult,
    PlannedObject,
)
from etcd_dr.domain.objects.rules import RestoreApproval
from etcd_dr.hints import ShellCommand, hint
from fakes.objects import stored_object

CREATE = PlannedObject(SECRET, ObjectAction.CREATE)
NO_ACTION_NEEDED = (
    PlannedObject(CONFIG_MAPS[0], ObjectAction.EQUAL),
    PlannedObject(CONFIG_MAPS[1], ObjectAction.CHANGED),
    PlannedObject(CONFIG_MAPS[2], ObjectAction.SKIP),
)
PLAN = (*NO_ACTION_NEEDED, CREATE)
CREATED = ObjectRestoreResult(CREATE, ObjectOutcome.CREATED)


def test_exits_with_0_if_no_object_needs_user_action() -> None:
    report = ObjectRestoreReport("snapshot", PLAN)

    assert report.exit_status == 0
    assert not report.blocked


@pytest.mark.parametrize(
    ("planned", "results"),
    [
        pytest.param(
            PlannedObject(SECRET, ObjectAction.ASK, required_approval=RestoreApproval.EMPTY_VOLUMES),
            [],
            id="approval required",
        ),
        pytest.param(
            PlannedObject(SECRET, ObjectAction.REFUSED),
            [CREATED, CREATED],
            id="rejected while other objects are created",
        ),
        pytest.param(
            PlannedObject(SECRET, ObjectAction.CHANGED, is_overwrite_requested=True), [], id="cannot be reverted"
        ),
    ],
)
def test_exits_with_1_if_an_object_is_blocked(planned: PlannedObject, results: list[ObjectRestoreResult]) -> None:
    report = ObjectRestoreReport("snapshot", (*NO_ACTION_NEEDED, planned), results)

    assert report.exit_status == 1
    assert [blocked.stored for blocked in report.blocked] == [SECRET]


def test_exits_with_1_if_a_crd_is_restored_without_its_resources() -> None:
    report = ObjectRestoreReport("snapshot", PLAN, missing_contents={"crd/widgets.example.com": (SECRET,)})

    assert report.exit_status == 1
    assert not report.blocked


def test_exits_with_1_if_a_requested_object_is_not_found() -> None:
    report = ObjectRestoreReport("snapshot", PLAN, not_found={"namespace/cart": ""})

    assert report.exit_status == 1
    assert not report.blocked


@pytest.mark.parametrize(
    ("outcome", "next_step", "exit_status"),
    [
        pytest.param(ObjectOutcome.FAILED, "", 1, id="failed"),
        pytest.param(ObjectOutcome.DELETED_AGAIN, "", 1, id="deleted again"),
        pytest.param(ObjectOutcome.CHANGED_SINCE, "", 1, id="changed after planning"),
        pytest.param(ObjectOutcome.EXISTS, "", 0, id="exists"),
        pytest.param(ObjectOutcome.EXISTS, "kubectl scale", 1, id="exists but needs a manual step"),
        pytest.param(ObjectOutcome.PENDING, "kubectl describe pvc data", 75, id="can be retried later"),
    ],
)
def test_exit_status_reflects_the_worst_outcome(outcome: ObjectOutcome, next_step: str, exit_status: int) -> None:
    results = (CREATED, ObjectRestoreResult(CREATE, outcome, next_step=next_step))

    report = ObjectRestoreReport("snapshot", PLAN, results)

    assert report.exit_status == exit_status
    assert not report.blocked


@pytest.mark.parametrize(
    "message",
    [
        pytest.param("dry run succeeded", id="succeeded"),
        pytest.param(
            "dry run failed in namespace default (the target namespace does not exist yet): quota",
            id="failed in a substitute namespace",
        ),
    ],
)
def test_exits_with_0_if_a_dry_run_is_not_rejected(message: str) -> None:
    result = DryRunResult(message, is_rejected=False)

    report = ObjectRestoreReport("snapshot", PLAN, dry_run_results={SECRET.identity: result})

    assert report.exit_status == 0
    assert not report.blocked


def test_exits_with_1_if_a_dry_run_is_rejected() -> None:
    result = DryRunResult("dry run failed: denied by policy", is_rejected=True)

    report = ObjectRestoreReport("snapshot", PLAN, dry_run_results={SECRET.identity: result})

    assert report.exit_status == 1
    assert [blocked.stored for blocked in report.blocked] == [SECRET]


def test_suggested_kubectl_commands_target_the_restored_cluster() -> None:
    """The shell's default kubeconfig may point to another cluster, whose PVC would be deleted."""
    steps = hint("Do not use kubectl edit. Run:", ShellCommand("kubectl delete pvc data -n shop"))
    planned = PlannedObject(SECRET, ObjectAction.CHANGED, next_step=steps)
    report = ObjectRestoreReport(
        "here", (planned,), (ObjectRestoreResult(planned, ObjectOutcome.EXISTS, next_step=steps),)
    )

    with_options = report.with_kubectl_options("--kubeconfig other.conf")

    expected = hint(
        "Do not use kubectl edit. Run:", ShellCommand("kubectl --kubeconfig other.conf delete pvc data -n shop")
    )
    assert {with_options.plan[0].next_step, with_options.results[0].next_step} == {expected}
    assert report.with_kubectl_options("") == report


def test_suggested_command_is_not_wrapped_on_a_narrow_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    """A wrapped command would contain a line break when pasted."""
    monkeypatch.setenv("TERM", "dumb")
    command = "kubectl --kubeconfig other.conf delete pvc data -n shop"
    planned = PlannedObject(SECRET, ObjectAction.CHANGED, next_step=hint("Delete the PVC:", ShellCommand(command)))

    shown = render_to_string(Screen(FakeStream(is_terminal=True), columns=30), next_step_hints([planned]))

    assert shown.splitlines() == ["Delete the PVC:", f"  {command}"]


def test_object_name_includes_the_group_if_the_kind_is_ambiguous() -> None:
    """Both etcd-dr and kubectl resolve `service/a` to the built-in kind."""
    knative_service = stored_object("Service", apiVersion="serving.knative.dev/v1")

    assert format_object_name(stored_object("Service")) == "service/a"
    assert format_object_name(knative_service) == "service.serving.knative.dev/a"
    assert format_object_name(stored_object("Widget")) == "widget/a"
