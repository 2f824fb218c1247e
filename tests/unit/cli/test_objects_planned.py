"""How `objects restore` ends: with 0 only where nothing that was meant is missing or waits for a person."""

from __future__ import annotations

from typing import Any

import pytest

from builders.command_line import Stream
from builders.object_restore import CONFIGS, SECRET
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
from fakes.objects import found

CREATE = PlannedObject(SECRET, ObjectAction.CREATE)
SETTLED = tuple(map(PlannedObject, CONFIGS, (ObjectAction.EQUAL, ObjectAction.CHANGED, ObjectAction.SKIP)))


def planned(action: ObjectAction, **more: Any) -> dict[str, Any]:
    return {"plan": (*SETTLED, PlannedObject(SECRET, action, **more))}


def ended(outcome: ObjectOutcome, way_on: str = "") -> dict[str, Any]:
    return {
        "results": (
            ObjectRestoreResult(CREATE, ObjectOutcome.CREATED),
            ObjectRestoreResult(CREATE, outcome, next_step=way_on),
        )
    }


def tried(message: str, *, is_rejected: bool = False) -> dict[str, Any]:
    return {"dry_run_results": {SECRET.identity: DryRunResult(message, is_rejected)}}


# What differs from an account in which all is settled, the exit status, and whether the Secret is told as left out.
ENDS = [
    pytest.param({}, 0, False, id="what is there, equal or not, or is made again"),
    pytest.param(
        planned(ObjectAction.ASK, required_approval=RestoreApproval.EMPTY_VOLUMES), 1, True, id="a word is needed"
    ),
    pytest.param(
        planned(ObjectAction.REFUSED) | ended(ObjectOutcome.CREATED), 1, True, id="it is refused, and all else created"
    ),
    pytest.param(
        planned(ObjectAction.CHANGED, is_overwrite_requested=True), 1, True, id="an old state cannot be given"
    ),
    pytest.param(
        {"missing_contents": {"crd/widgets.example.com": (SECRET,)}}, 1, False, id="a definition came back empty"
    ),
    pytest.param({"not_found": {"namespace/cart": ""}}, 1, False, id="a name was found nowhere"),
    *[
        pytest.param(ended(ObjectOutcome(each)), 1, False, id=each)
        for each in ("failed", "gone-again", "changed-since")
    ],
    pytest.param(ended(ObjectOutcome.EXISTS), 0, False, id="it exists"),
    pytest.param(ended(ObjectOutcome.EXISTS, "kubectl scale"), 1, False, id="it exists, and a person has to choose"),
    pytest.param(
        ended(ObjectOutcome.PENDING, "kubectl describe pvc data"), 75, False, id="the same command helps later"
    ),
    pytest.param(tried("dry run succeeded"), 0, False, id="a dry run passes"),
    pytest.param(tried("dry run failed: denied by policy", is_rejected=True), 1, True, id="a dry run is refused"),
    pytest.param(
        tried("dry run failed in namespace default (the target namespace does not exist yet): quota"),
        0,
        False,
        id="another namespace has other rules",
    ),
]


@pytest.mark.parametrize(("fields", "status", "is_left_out"), ENDS)
def test_restore_ends_with_its_status(fields: dict[str, Any], status: int, is_left_out: bool) -> None:
    account = ObjectRestoreReport("here", **{"plan": (*SETTLED, CREATE), **fields})

    assert (account.exit_status, [each.stored for each in account.blocked]) == (status, [SECRET] * is_left_out)


def test_commands_for_a_person_go_to_the_server_that_was_written_to() -> None:
    """That of the shell may be another cluster, whose claim would be deleted."""
    steps = hint("Do not use kubectl edit. Run:", ShellCommand("kubectl delete pvc data -n shop"))
    planned = PlannedObject(SECRET, ObjectAction.CHANGED, next_step=steps)
    account = ObjectRestoreReport(
        "here", (planned,), (ObjectRestoreResult(planned, ObjectOutcome.EXISTS, next_step=steps),)
    )

    led = account.with_kubectl_options("--kubeconfig other.conf")

    told = hint(
        "Do not use kubectl edit. Run:", ShellCommand("kubectl --kubeconfig other.conf delete pvc data -n shop")
    )
    assert {led.plan[0].next_step, led.results[0].next_step} == {told}
    assert account.with_kubectl_options("") == account


def test_command_for_a_person_stays_in_one_line_on_a_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    """Folded between words, a paste of it has a line end in it."""
    monkeypatch.setenv("TERM", "dumb")
    command = "kubectl --kubeconfig other.conf delete pvc data -n shop"
    planned = PlannedObject(SECRET, ObjectAction.CHANGED, next_step=hint("Delete the PVC:", ShellCommand(command)))

    shown = render_to_string(Screen(Stream(is_terminal=True), columns=30), next_step_hints([planned]))

    assert shown.splitlines() == ["Delete the PVC:", f"  {command}"]


def test_object_is_called_what_can_be_typed_for_it() -> None:
    """`service/a` means Kubernetes' own, to us and to kubectl."""
    kinds = ("Service", "serving.knative.dev/v1 Service", "Widget")

    assert [format_object_name(found(each)) for each in kinds] == [
        "service/a",
        "service.serving.knative.dev/a",
        "widget/a",
    ]
