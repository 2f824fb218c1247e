"""How `objects restore` ends: with 0 only where nothing that was meant is missing or waits for a person."""

from __future__ import annotations

from typing import Any

import pytest

from etcd_dr.cli.objects.restore import called, ways_on
from etcd_dr.cli.output import Screen, rendered
from etcd_dr.domain.objects.plan import Account, DryRunResult, ObjectAction, Outcome, Planned, Restored
from etcd_dr.domain.objects.rules import Word
from etcd_dr.hints import ShellCommand, hint
from fakes.objects import found
from rows import rows
from scenarios.command_line import Stream
from scenarios.objects_world import CONFIGS, SECRET

CREATE = Planned(SECRET, ObjectAction.CREATE)
SETTLED = tuple(map(Planned, CONFIGS, (ObjectAction.EQUAL, ObjectAction.CHANGED, ObjectAction.SKIP)))


def planned(action: ObjectAction, **more: Any) -> dict[str, Any]:
    return {"plan": (*SETTLED, Planned(SECRET, action, **more))}


def ended(outcome: Outcome, way_on: str = "") -> dict[str, Any]:
    return {"results": (Restored(CREATE, Outcome.CREATED), Restored(CREATE, outcome, way_on=way_on))}


def tried(message: str, *, is_rejected: bool = False) -> dict[str, Any]:
    return {"tried": {SECRET.identity: DryRunResult(message, is_rejected)}}


# What differs from an account in which all is settled, the exit status, and whether the Secret is told as left out.
ENDS = {
    "what is there, equal or not, or is made again": ({}, 0, False),
    "a word is needed": (planned(ObjectAction.ASK, needs=Word.EMPTY_VOLUMES), 1, True),
    "it is refused, and all else created": (planned(ObjectAction.REFUSED) | ended(Outcome.CREATED), 1, True),
    "an old state cannot be given": (planned(ObjectAction.CHANGED, is_asked_for=True), 1, True),
    "a definition came back empty": ({"kept_away": {"crd/widgets.example.com": (SECRET,)}}, 1, False),
    "a name was found nowhere": ({"unmet": {"namespace/cart": ""}}, 1, False),
    **{each: (ended(Outcome(each)), 1, False) for each in ("failed", "gone-again", "changed-since")},
    "it exists": (ended(Outcome.EXISTS), 0, False),
    "it exists, and a person has to choose": (ended(Outcome.EXISTS, "kubectl scale"), 1, False),
    "the same command helps later": (ended(Outcome.WAITS, "kubectl describe pvc data"), 75, False),
    "a dry run passes": (tried("dry run succeeded"), 0, False),
    "a dry run is refused": (tried("dry run failed: denied by policy", is_rejected=True), 1, True),
    "another namespace has other rules": (
        tried("dry run failed in namespace default (the target namespace does not exist yet): quota"),
        0,
        False,
    ),
}


@rows("fields, status, is_left_out", ENDS)
def test_restore_ends_with_its_status(fields: dict[str, Any], status: int, is_left_out: bool) -> None:
    account = Account("here", **{"plan": (*SETTLED, CREATE), **fields})

    assert (account.exit_status, [each.found for each in account.left_out]) == (status, [SECRET] * is_left_out)


def test_commands_for_a_person_go_to_the_server_that_was_written_to() -> None:
    """That of the shell may be another cluster, whose claim would be deleted."""
    steps = hint("Do not use kubectl edit. Run:", ShellCommand("kubectl delete pvc data -n shop"))
    planned = Planned(SECRET, ObjectAction.CHANGED, way_on=steps)
    account = Account("here", (planned,), (Restored(planned, Outcome.EXISTS, way_on=steps),))

    led = account.led_to("--kubeconfig other.conf")

    told = hint(
        "Do not use kubectl edit. Run:", ShellCommand("kubectl --kubeconfig other.conf delete pvc data -n shop")
    )
    assert {led.plan[0].way_on, led.results[0].way_on} == {told}
    assert account.led_to("") == account


def test_command_for_a_person_stays_in_one_line_on_a_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    """Folded between words, a paste of it has a line end in it."""
    monkeypatch.setenv("TERM", "dumb")
    command = "kubectl --kubeconfig other.conf delete pvc data -n shop"
    planned = Planned(SECRET, ObjectAction.CHANGED, way_on=hint("Delete the PVC:", ShellCommand(command)))

    shown = rendered(Screen(Stream(is_terminal=True), columns=30), ways_on([planned]))

    assert shown.splitlines() == ["Delete the PVC:", f"  {command}"]


def test_object_is_called_what_can_be_typed_for_it() -> None:
    """`service/a` means Kubernetes' own, to us and to kubectl."""
    kinds = ("Service", "serving.knative.dev/v1 Service", "Widget")

    assert [called(found(each)) for each in kinds] == ["service/a", "service.serving.knative.dev/a", "widget/a"]
