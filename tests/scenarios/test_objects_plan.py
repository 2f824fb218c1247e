"""What a plan says of single objects, what it misses, and that nothing is written over which nobody was shown."""

from __future__ import annotations

from collections.abc import Sequence
from copy import deepcopy
from typing import Any

import pytest

from builders.object_restore import CONFIGS, NAMESPACE, SECRET, ObjectRestoreHarness, not_created
from etcd_dr.domain.objects.plan import ObjectAction, ObjectOutcome, ObjectRestoreResult, PlannedObject
from etcd_dr.domain.objects.readable import FieldChange
from etcd_dr.domain.objects.resources import ApiResource
from etcd_dr.domain.objects.rules import RestoreApproval
from etcd_dr.domain.objects.selector import ObjectSelector
from etcd_dr.domain.objects.stored import StoredObject
from etcd_dr.workflows.objects.draft import UnmatchedSelectors, find_missing_contents, find_unmatched
from etcd_dr.workflows.objects.find import MatchedObjects
from etcd_dr.workflows.objects.plan import ObjectRestoreOptions, plan_restore
from etcd_dr.workflows.objects.restore import ExecutedRestore, execute_confirmed_plan
from fakes.object_server import FakeObjectServer
from fakes.objects import found, owned, read
from rows import bend, rows

RUN, RUNS = "example.com/v1 Run", "serve 'example.com/v1 Run' runs is_namespaced=True has_status=True"
FINISHED = found(RUN, status={"phase": "Succeeded"})
DEFINITION = "CustomResourceDefinition/widgets.example.com"
OTHER_TYPE = found("Secret", data={"x": "Yg=="}, type="other")


DENIED = {
    "nothing is written where nobody sees what is": ("fail forbidden kind=Secret", "changed create refused"),
    "the namespace is no object of who has rights in it": ("fail forbidden kind=Namespace", "skip create create"),
}


@rows("orders, actions", DENIED)
def test_what_may_not_be_read_takes_nothing_from_the_rest(
    world: ObjectRestoreHarness, orders: str, actions: str
) -> None:
    world.restore(NAMESPACE)

    plan = bend(world, orders).plan(NAMESPACE, CONFIGS[0], SECRET)

    assert " ".join(each.action for each in plan) == actions
    assert not_created(world.carry_out(plan)) == ""


def test_webhook_that_fails_in_the_plan_takes_nothing_from_the_others(world: ObjectRestoreHarness) -> None:
    """What still exists cannot be compared; what is missing can be created, perhaps the webhook's own workload."""
    world.restore(CONFIGS[0])

    assert [each.action for each in bend(world, "fail webhook replace").plan(*CONFIGS)][1:] == [ObjectAction.CREATE] * 2


@rows("forbidden", {"in one list": "get", "one by one by who may not list": "list"})
def test_many_objects_are_asked_for(world: ObjectRestoreHarness, forbidden: str) -> None:
    """One by one, thousands take a minute."""
    many = [found(f"ConfigMap/n{number}", data={"x": "1"}) for number in range(60)]
    world.restore(*many[1:])
    world.fail("forbidden", forbidden, "ConfigMap")

    actions = {each.identity.name: each.action for each in world.plan(*many)}

    assert actions == {each.name: ObjectAction.CREATE if each is many[0] else ObjectAction.EQUAL for each in many}


@pytest.mark.parametrize(("strategy", "action"), [("None", "create"), ("Webhook", "refused")])
def test_old_version_is_not_sent_half_understood(world: ObjectRestoreHarness, strategy: str, action: str) -> None:
    """Where a webhook translates, versions have other fields, and the server drops those that it does not know."""
    bend(world, "serve_definitions; serve Widget widgets").make(DEFINITION, spec={"conversion": {"strategy": strategy}})

    assert [each.action for each in world.plan(found("example.com/v1alpha1 Widget", namespace=""))] == [action]


@rows("orders", {"served": RUNS, "after its definition": ""})
def test_finished_work_waits_for_a_word(world: ObjectRestoreHarness, orders: str) -> None:
    bend(world, f"serve_definitions; {orders}")
    definition = found("CustomResourceDefinition/runs.example.com")

    asked, allowed = (world.planned(FINISHED, definition, allowed=word) for word in (None, RestoreApproval.RUN_AGAIN))

    assert (asked.action, asked.required_approval, asked.needs_user_action) == (
        ObjectAction.ASK,
        RestoreApproval.RUN_AGAIN,
        True,
    )
    assert "status.phase: Succeeded" in asked.reason
    assert allowed.action is ObjectAction.CREATE


def test_finished_work_that_is_there_needs_no_word(world: ObjectRestoreHarness) -> None:
    [planned] = bend(world, f"{RUNS}; make Namespace/shop; make '{RUN}'").plan(FINISHED)

    assert (planned.action, planned.needs_user_action) == (ObjectAction.EQUAL, False)


def test_old_state_that_was_asked_for_and_cannot_be_given_is_left_out(world: ObjectRestoreHarness) -> None:
    """What differs and was not meant is none of it."""
    claim = found("PersistentVolumeClaim", spec={"storageClassName": "fast"})
    world.restore(claim)
    world.live("PersistentVolumeClaim")["spec"] = {"storageClassName": "slow"}

    [asked], [left] = world.plan(claim, puts_back=True), world.plan(claim)

    assert (asked.action, asked.needs_user_action) == (ObjectAction.CHANGED, True)
    assert (left.action, left.needs_user_action) == (ObjectAction.CHANGED, False)


def test_encrypted_object_is_left_out_only_where_it_is_missing_or_named(world: ObjectRestoreHarness) -> None:
    sealed = read(b"/registry/secrets/shop/a", b"k8s:enc:aescbc:v1:key1:x")
    [_, missing] = world.plan(sealed)
    world.restore(SECRET)

    [there], [named] = world.plan(sealed), world.plan(sealed, puts_back=True)

    assert [each.needs_user_action for each in (missing, there, named)] == [True, False, True]


def test_only_what_is_named_itself_gets_its_old_state(world: ObjectRestoreHarness) -> None:
    """Whoever names a namespace has not named what is in it, and a name may be that of several objects."""
    world.restore(*CONFIGS)
    for name in "abc":
        world.live(f"ConfigMap/{name}")["data"] = {"x": "new"}
    elsewhere = found("ConfigMap/b", namespace="default", data={"x": "b"})

    def changed(*names: tuple[str, str], namespaces: tuple[str, ...] = ()) -> list[str]:
        terms = ObjectRestoreOptions(selection=ObjectSelector(names=names, namespaces=namespaces))
        plan = plan_restore(MatchedObjects((*CONFIGS, elsewhere)), server=world.server, options=terms)
        return [each.identity.name for each in plan if each.action is ObjectAction.OVERWRITE]

    belongs = MatchedObjects((CONFIGS[0],), owned=frozenset({CONFIGS[0].identity}))
    [beside] = plan_restore(belongs, server=world.server, options=ObjectRestoreOptions(revert_changed=True))

    assert beside.action is ObjectAction.CHANGED
    assert changed(("namespace", "shop")) == []
    assert changed(("cm", "a"), ("cm", "b")) == ["a"]
    assert changed(("cm", "a"), ("cm", "b"), namespaces=("shop",)) == ["a", "b"]


REPLACED = {
    "what cannot be created again": ("fail invalid create", ObjectOutcome.FAILED),
    "what a tool has made in its place since": ("delete Secret; make Secret", ObjectOutcome.CHANGED_SINCE),
}


@rows("orders, outcome", REPLACED)
def test_replacement_is_shown_and_does_not_delete(
    world: ObjectRestoreHarness, orders: str, outcome: ObjectOutcome
) -> None:
    world.restore(SECRET)
    asked = world.planned(OTHER_TYPE, puts_back=True)
    plan = world.plan(OTHER_TYPE, puts_back=True, allowed=RestoreApproval.REPLACE)
    there = deepcopy(bend(world, orders).live("Secret"))

    assert (asked.required_approval, "type is Opaque (was other)" in asked.reason) == (RestoreApproval.REPLACE, True)
    assert (world.carry_out(plan)["secret/a"].outcome, world.live("Secret")) == (outcome, there)


@pytest.mark.parametrize(("is_asked_for", "outcome"), [(True, "changed-since"), (False, "exists")])
def test_object_that_was_made_meanwhile_is_left_alone(
    world: ObjectRestoreHarness, is_asked_for: bool, outcome: str
) -> None:
    """Whoever wants the old state is told that they do not have it; others have what they wanted."""
    plan = bend(world, "make Namespace/shop").plan(*CONFIGS, puts_back=is_asked_for)
    world.make("ConfigMap/a", data={"x": "other"})
    world.make("ConfigMap/b", data={"x": "b"})

    results = world.carry_out(plan)

    assert not_created(results) == f"{outcome} configmap/a, exists configmap/b"
    assert results["configmap/b"].detail == "another client created an identical object"
    assert (
        is_asked_for
        or results["configmap/a"].detail
        == "another client created the object with different content: data.x is other (was a)"
    )
    assert world.live("ConfigMap/a")["data"] == {"x": "other"}


class EditedWorld(ObjectRestoreHarness):
    """All is there, and the ConfigMap `a` was changed since. `shown` is what each later question showed."""

    def __init__(self) -> None:
        super().__init__()
        self.restore(*CONFIGS, SECRET)
        self.edit(x="bad")
        self.shown: list[list[object]] = []

    def edit_after_the_next_read(self, **data: str) -> None:
        def get(resource: ApiResource, namespace: str, name: str) -> dict[str, Any] | None:
            live = FakeObjectServer.get(self.server, resource, namespace, name)
            if resource.kind == "ConfigMap":
                del self.server.get
                self.edit(**data)
            return live

        self.server.get = get  # type: ignore[method-assign]

    def confirm(self, edits: list[str], *, agrees: bool) -> ExecutedRestore:
        """Carry out a plan that was confirmed once, while a colleague makes one of the edits before each write."""
        wanted, terms = MatchedObjects((*CONFIGS, SECRET)), ObjectRestoreOptions(revert_changed=True)

        def write(plan: Sequence[PlannedObject]) -> list[ObjectRestoreResult]:
            if not edits:
                return list(self.carry_out(plan).values())
            self.edit(x=edits.pop(0))
            return [ObjectRestoreResult(each, ObjectOutcome.CHANGED_SINCE) for each in plan if each.action.writes]

        def confirms(plan: Sequence[PlannedObject]) -> bool:
            self.shown.append([change.new for each in plan for change in each.differences])
            return agrees

        plan = plan_restore(wanted, server=self.server, options=terms)
        return execute_confirmed_plan(plan, wanted, server=self.server, options=terms, write=write, confirm=confirms)


def test_plan_notes_which_version_was_compared_and_all_that_differs() -> None:
    """Only over that one the old state may be written, so it is not the one that was read first."""
    world = bend(EditedWorld(), "edit_after_the_next_read y=added")

    [planned] = world.plan(CONFIGS[0], puts_back=True)

    compared = world.live("ConfigMap/a")["metadata"]["resourceVersion"]
    assert (planned.action, planned.compared_version) == (ObjectAction.OVERWRITE, compared)
    assert planned.differences == (FieldChange("data.x", "a", "bad"), FieldChange("data.y", None, "added"))


@rows("orders", {"before": "edit y=hotfix", "in the last moment": "edit_after_the_next_read y=hotfix"})
def test_edit_that_nobody_was_shown_is_told_and_not_overwritten(orders: str) -> None:
    world = EditedWorld()
    plan = world.plan(CONFIGS[0], puts_back=True)

    result = bend(world, orders).carry_out(plan)["configmap/a"]

    assert (result.outcome, "data.y" in result.detail, "data.x" in result.detail) == ("changed-since", True, False)
    assert world.live("ConfigMap/a")["data"] == {"x": "bad", "y": "hotfix"}


def test_newer_version_that_says_the_same_is_put_back() -> None:
    """Controllers write statuses and labels of their own all the time, and a person has seen all that is lost."""
    world = EditedWorld()
    plan = world.plan(CONFIGS[0], puts_back=True)
    world.live("ConfigMap/a")["metadata"]["resourceVersion"] = "999"

    assert world.carry_out(plan)["configmap/a"].outcome is ObjectOutcome.OVERWRITTEN
    assert world.live("ConfigMap/a")["data"] == {"x": "a"}


CONFIRMED = {
    "an edit is shown before it is written over": ("hotfix", True, "hotfix", ["put-back"], "a"),
    "an edit that is not confirmed stays": ("hotfix", False, "hotfix", ["changed-since"], "hotfix"),
    "a tool that writes all the time ends the questions": ("0 1 2 3 4", True, "0 1 2", ["changed-since"], "3"),
    "an edit that brought the old state leaves nothing to ask": ("a", True, "", [], "a"),
}


@rows("edits, agrees, shown, outcomes, left", CONFIRMED)
def test_edit_after_the_confirmation(edits: str, agrees: bool, shown: str, outcomes: list[str], left: str) -> None:
    world = EditedWorld()

    done = world.confirm(edits.split(), agrees=agrees)

    assert world.shown == [[each] for each in shown.split()]
    assert ([each.outcome for each in done.results], world.live("ConfigMap/a")["data"]) == (outcomes, {"x": left})
    assert agrees or "hotfix" in done.results[0].detail
    assert outcomes or {each.action for each in done.plan} == {ObjectAction.EQUAL}


NAMES = ("cm", "a"), ("cm", "typo"), ("secret", "a")
UNMET = {
    "a namespace deleted days before": (
        "",
        ObjectSelector(("shop", "cart", "default")),
        True,
        UnmatchedSelectors(namespaces=("cart",)),
    ),
    "a name that fits nothing and does not live": (
        "",
        ObjectSelector(names=NAMES),
        True,
        UnmatchedSelectors(names=("cm/typo",)),
    ),
    "the same in a namespace": (
        "",
        ObjectSelector(("shop",), names=NAMES),
        True,
        UnmatchedSelectors(names=("cm/typo",)),
    ),
    "not what may not be read": ("fail forbidden get", ObjectSelector(("cart",)), True, UnmatchedSelectors()),
    "an old state of what only lives now": (
        "",
        ObjectSelector(("shop", "default")),
        False,
        UnmatchedSelectors(namespaces=("default",)),
    ),
}


@rows("orders, wanted, is_undo, unmet", UNMET)
def test_what_was_named_and_not_found_is_told(
    orders: str, wanted: ObjectSelector, is_undo: bool, unmet: UnmatchedSelectors
) -> None:
    """Else a person takes the rest for all of it."""
    world = bend(ObjectRestoreHarness(), f"make Namespace/shop; make Secret; {orders}")

    assert find_unmatched(MatchedObjects(tuple(CONFIGS)), wanted, server=world.server, is_undo=is_undo) == unmet


LABELS = {"tier": "front"}
BY_LABEL = ObjectSelector(labels=tuple(LABELS.items()))
EVERYTHING = [
    *(found(what, labels=LABELS) for what in ("Namespace/shop", "ConfigMap/picked", DEFINITION)),
    *(found(what) for what in ("ConfigMap/settings", "ServiceAccount/default")),
    owned("Pod/web-1", "ReplicaSet/web"),
    found("Widget/w", namespace="elsewhere"),
]


def kept_away(world: ObjectRestoreHarness, wanted: ObjectSelector, *objects: StoredObject) -> dict[str, list[str]]:
    def find(wanted: ObjectSelector) -> MatchedObjects:
        return MatchedObjects(tuple(filter(wanted.matches, EVERYTHING)))

    picked = MatchedObjects(objects) if objects else find(wanted)
    plan = plan_restore(picked, server=world.server, options=ObjectRestoreOptions())
    missing = find_missing_contents(plan, picked, server=world.server, find=find)
    return {name: [str(each.identity) for each in objects] for name, objects in missing.items()}


def test_what_a_label_does_not_bring_back_with_its_namespace_or_definition_is_named(
    world: ObjectRestoreHarness,
) -> None:
    """Until it is there; not what comes by itself, or what somebody deleted in a namespace that never went."""
    missing = {"namespace/shop": ["configmap/settings"], "crd/widgets.example.com": ["widget/w"]}
    bend(world, "serve_definitions; make Namespace/elsewhere")
    assert kept_away(world, BY_LABEL) == missing
    assert kept_away(world, ObjectSelector(namespaces=("shop",))) == {}
    assert kept_away(world, ObjectSelector(names=(("ns", "shop"), ("crd", "widgets.example.com")))) == {}

    world.restore(*filter(BY_LABEL.matches, EVERYTHING))
    world.serve("Widget", "widgets", is_namespaced=True)
    same = found("Namespace/shop", uid=world.live("Namespace/shop")["metadata"]["uid"], labels=LABELS)
    assert (kept_away(world, BY_LABEL), kept_away(world, BY_LABEL, same)) == (missing, {})

    world.restore(*EVERYTHING)
    assert kept_away(world, BY_LABEL) == {}
