"""Restores of single objects through an API that fails or is slow: nothing is lost unsaid, nothing is made twice.

A trouble in a row is an order of `ObjectRestoreHarness`: `fail TROUBLE CALL KIND`.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable
from copy import deepcopy
from functools import partial
from threading import Barrier, Event
from typing import Any

import pytest

from builders.object_restore import CONFIGS, NAMESPACE, SECRET, ObjectRestoreHarness, not_created
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.domain.objects.plan import ObjectAction, ObjectOutcome
from etcd_dr.domain.objects.resources import ApiResource
from etcd_dr.errors import ApiUnreachable, Cancelled
from etcd_dr.workflows.objects.restore import recheck_created
from etcd_dr.workflows.objects.write import find_deletion_blocker
from fakes.object_server import managed
from fakes.objects import found, owned, owner
from fakes.stored_objects import document_of
from rows import bend, rows

PRIORITY = found("PriorityClass/high", value=1000)
POD = found("Pod/web", spec={"containers": [{"name": "web"}], "priorityClassName": "high"})
OWNER_UID = "11111111-2222-3333-4444-555555555555"
OWNER, OWNED = found("ConfigMap/a", uid=OWNER_UID), owned("Secret/b", "ConfigMap/a", OWNER_UID, type="Opaque")
DEFINITION = "CustomResourceDefinition/widgets.example.com"
SECONDS = 60.0


def test_deleted_namespace_comes_back_once(world: ObjectRestoreHarness) -> None:
    assert set(world.restore(*CONFIGS, SECRET).values()) == {ObjectOutcome.CREATED}
    written = list(world.server.written)

    assert world.restore(*CONFIGS, SECRET) == {}
    assert world.server.written == written
    assert {each.action for each in world.plan(*CONFIGS, SECRET)} == {ObjectAction.EQUAL}


@rows("is_late", {"request lost": False, "answer lost": True})
def test_api_that_vanishes_in_the_middle_is_told_and_the_rest_comes_later(
    world: ObjectRestoreHarness, is_late: bool
) -> None:
    world.after_writes(2, lambda: world.fail("gone", "create", is_late=is_late))

    with pytest.raises(ApiUnreachable):
        world.restore(*CONFIGS)
    world.server.recover()
    made = deepcopy(world.server.objects)
    assert 0 < len(world.names("ConfigMap")) < 3
    world.restore(*CONFIGS)

    assert world.names("ConfigMap") == ["a", "b", "c"]
    assert {place: world.server.objects[place] for place in made} == made


def test_stopped_restore_goes_on_where_it_was(world: ObjectRestoreHarness) -> None:
    world.after_writes(2, lambda: world.cancellation.cancel("SIGINT"))

    with pytest.raises(Cancelled):
        world.restore(*CONFIGS)
    assert world.names("ConfigMap") == ["a"]
    world.cancellation = CancellationSwitch()

    assert list(world.restore(*CONFIGS)) == ["configmap/b", "configmap/c"]
    assert world.server.written == ["create Namespace", *["create ConfigMap"] * 3]


PASSING = {
    "the pod of a webhook may be among the restored": ("fail webhook create ConfigMap times=7", "policy.example.com"),
    "without its class a pod is refused for good": ("fail webhook create PriorityClass times=2", "policy.example.com"),
    "admission hears of a class a moment later": (
        "fail no-class create Pod times=2",
        "^waiting to restore pod/web: the API server has not registered priorityclass/high yet$",
    ),
    "a server says 500 while etcd elects a leader": ("fail busy get Namespace times=1", ""),
}


@rows("trouble, told", PASSING)
def test_trouble_that_passes_is_waited_for(world: ObjectRestoreHarness, trouble: str, told: str) -> None:
    plan = bend(world, "make Namespace/shop").plan(*CONFIGS, PRIORITY, POD)

    assert not_created(bend(world, trouble).carry_out(plan)) == ""
    assert re.search(told, " ".join(world.told))
    assert world.server.written.index("create PriorityClass") < world.server.written.index("create Pod")


LASTING = {
    "a webhook that goes on failing": ("fail webhook create ConfigMap", "waits configmap/a", "policy.example.com"),
    "a kind that may not be written": ("fail forbidden create Secret", "failed secret/a", "^it is forbidden$"),
    "a class that nobody brings": ("fail no-class create Pod", "failed pod/web", "^pods .* high was found$"),
    "a faster controller": ("fail exists create ServiceAccount times=1 is_late=True", "exists serviceaccount/a", ""),
}


@rows("trouble, result, detail", LASTING)
def test_trouble_of_one_object_is_named_and_the_rest_comes(trouble: str, result: str, detail: str) -> None:
    """Only what may pass is waited for."""
    world = bend(ObjectRestoreHarness(), trouble)
    begun = world.clock.monotonic()

    results = world.carry_out(world.plan(CONFIGS[0], SECRET, POD, found("ServiceAccount")))

    assert not_created(results) == result
    assert re.search(detail, results[result.split()[1]].detail)
    assert (world.clock.monotonic() > begun) == bool(world.told) == result.startswith("waits")


def test_account_that_came_with_its_namespace_gets_its_pull_secrets_and_labels(world: ObjectRestoreHarness) -> None:
    had = {"labels": {"app": "shop"}, "imagePullSecrets": [{"name": "registry"}]}
    world.after_writes(1, lambda: world.make("ServiceAccount/default"))

    assert world.restore(found("ServiceAccount/default", **had))["serviceaccount/default"] is ObjectOutcome.EXISTS
    live = world.live("ServiceAccount/default")
    assert (live["metadata"]["labels"], live["imagePullSecrets"]) == (*had.values(),)


def test_namespace_that_is_still_going_is_waited_for(world: ObjectRestoreHarness) -> None:
    plan = bend(world, "make Namespace/shop; make ConfigMap/a; delete Namespace/shop").plan(NAMESPACE, *CONFIGS)
    world.pause = lambda _: world.server.finish("shop")

    assert not_created(world.carry_out(plan)) == ""
    assert world.names("ConfigMap") == ["a", "b", "c"]


@rows("orders", {"gone": "", "still going": "make ConfigMap/a finalizers=\"['example.com/audit']\"; delete ConfigMap"})
def test_what_is_owned_gets_the_new_uid_of_its_owner(world: ObjectRestoreHarness, orders: str) -> None:
    """With the old one it would be collected some seconds later."""
    plan = bend(world, f"make Namespace/shop; {orders}").plan(OWNED, OWNER)
    world.pause = lambda _: world.server.objects.pop(("configmaps", "shop", "a"), None)

    results = world.carry_out(plan)

    assert not_created(results) == ""
    assert results["configmap/a"].uid == world.live("ConfigMap/a")["metadata"]["uid"]
    assert world.live("Secret/b")["metadata"]["ownerReferences"] == [owner("ConfigMap/a", results["configmap/a"].uid)]


def test_owner_that_may_not_be_read_is_left_out_and_told(world: ObjectRestoreHarness) -> None:
    """It may belong to no namespace, and the person have rights in one."""
    plan = world.plan(OWNED)

    results = bend(world, "fail forbidden get ConfigMap").carry_out(plan)

    assert (not_created(results), "configmap/a" in results["secret/b"].detail) == ("", True)


def test_definition_whose_resources_come_back_by_themselves_is_not_waited_for(world: ObjectRestoreHarness) -> None:
    """Their tool makes them as soon as the server takes them."""
    world.serve_definitions()
    world.after_writes(1, lambda: bend(world, "serve Widget widgets; make Widget namespace=None"))
    begun = world.clock.monotonic()

    assert list(world.restore(found(DEFINITION, spec={})).values()) == [ObjectOutcome.CREATED]
    assert world.clock.monotonic() - begun < 1


def test_definition_that_does_not_go_is_told_with_the_resource_that_holds_it(world: ObjectRestoreHarness) -> None:
    """Its own finalizer is only the sign of that, and is never to be taken off by hand."""
    definitions, _ = world.serve_definitions(), world.serve("Widget", "widgets")
    live = world.make(DEFINITION, spec={}, finalizers=["customresourcecleanup.apiextensions.k8s.io"])
    world.make("Widget", namespace="", finalizers=["example.com/hold"])

    hold = find_deletion_blocker(live, definitions, world.server)

    assert "example.com/hold" in hold.cause
    assert "kubectl patch widgets.example.com a --type=json" in hold.next_step


def test_object_that_controllers_remove_again_is_not_called_restored(world: ObjectRestoreHarness) -> None:
    results = world.carry_out(world.plan(*CONFIGS))
    world.delete("ConfigMap/b")

    seen = recheck_created(results.values(), server=world.server)

    assert [str(each.planned.identity) for each in seen if each.outcome is ObjectOutcome.DELETED_AGAIN] == [
        "configmap/b"
    ]


def test_results_are_told_although_the_second_look_fails(world: ObjectRestoreHarness) -> None:
    world.after_writes(4, lambda: world.fail("busy", "get", times=1))

    assert not_created(world.carry_out(world.plan(*CONFIGS))) == ""


def test_object_whose_second_write_fails_is_still_created(world: ObjectRestoreHarness) -> None:
    """Who manages which fields is written once the webhook answers."""
    manager = {"manager": "argocd", "operation": "Apply", "fieldsV1": {"f:data": {}}}
    world.fail("webhook", "merge", times=1)

    assert world.restore(found("ConfigMap", managedFields=[manager]))["configmap/a"] is ObjectOutcome.CREATED
    assert world.live("ConfigMap")["metadata"]["managedFields"] == [manager]


class BusyWorld(ObjectRestoreHarness):
    """Eight at a time, of which none is waited for long. `before` is given each call, and may hold it up."""

    at_once, slow_seconds = 8, 0.02

    def __init__(self) -> None:
        super().__init__()
        self.asked = Counter[str]()
        self.before: Callable[[str, str], object] = lambda _call, _name: None
        for call in ("get", "create", "merge"):
            setattr(self.server, call, partial(self._noted, call, getattr(self.server, call)))

    def _noted(self, call: str, work: Callable[..., Any], resource: ApiResource, *words: Any, **more: Any) -> Any:
        self.asked[f"{call} {resource.kind}"] += 1
        name = document_of(words[1])["metadata"]["name"] if call == "create" else words[1]
        self.before(f"{call} {resource.kind}", name)
        return work(resource, *words, **more)

    def hold_b_until(self, has_come: Callable[[], object]) -> Event:
        """Let the creation of the ConfigMap `b` hang, as behind a webhook, until a write has made that true."""
        there = Event()
        self.before = lambda call, name: there.wait(SECONDS) if (call, name) == ("create ConfigMap", "b") else None
        self.server.after_write = lambda: there.set() if has_come() else None
        return there


@pytest.fixture
def busy() -> BusyWorld:
    return BusyWorld()


def test_objects_that_do_not_need_one_another_are_written_together(busy: BusyWorld) -> None:
    """Three requests wait for each other here, which ends only if all of them are on their way."""
    together = Barrier(3, timeout=SECONDS)
    busy.before = lambda call, _: together.wait() if call == "create ConfigMap" else None

    results = busy.carry_out(busy.plan(*CONFIGS))

    assert (list(results), not_created(results)) == (["namespace/shop", *(f"configmap/{n}" for n in "abc")], "")


def test_what_the_plan_saw_to_be_missing_costs_one_request(busy: BusyWorld) -> None:
    """Who made it with one command is said in the same request, and counts as before."""
    manager = {"manager": "kubectl-create", "operation": "Update", "apiVersion": "v1", "fieldsType": "FieldsV1"}
    manager["fieldsV1"] = managed({"data": {"x": "1"}})
    plan = busy.plan(*(found(f"ConfigMap/n{n}", data={"x": "1"}, managedFields=[manager]) for n in range(20)))
    busy.asked.clear()

    busy.carry_out(plan)

    assert {call: times for call, times in busy.asked.items() if "ConfigMap" in call} == {"create ConfigMap": 20}
    assert busy.live("ConfigMap/n0")["metadata"]["managedFields"] == [manager]


def test_slow_object_holds_up_nothing_else_and_its_webhook_is_named(busy: BusyWorld) -> None:
    """It is answered only when all the others are there. Of three webhooks, one is asked about new ConfigMaps."""
    asked = {"a.example.com": ["CREATE", "configmaps"], "b": ["DELETE", "configmaps"], "c": ["CREATE", "pods"]}
    webhooks = [
        {"name": name, "rules": [{"operations": [verb], "apiGroups": [""], "resources": [plural]}]}
        for name, (verb, plural) in asked.items()
    ]
    policy = "admissionregistration.k8s.io/v1 ValidatingWebhookConfiguration/policy"
    busy.serve(policy, "validatingwebhookconfigurations")
    busy.make(policy, namespace="", webhooks=webhooks)
    there = busy.hold_b_until(lambda: len(busy.server.objects) == 3 + 4)

    results = busy.carry_out(busy.plan(*CONFIGS, SECRET, found("PersistentVolumeClaim", spec={})))

    assert (not_created(results), there.is_set()) == ("", True)
    *_, told = (each for each in busy.told if "configmap/b" in each)
    assert ("policy/a.example.com" in told, "policy/b" in told) == (True, False)


def test_slow_object_takes_no_time_from_those_that_wait(busy: BusyWorld) -> None:
    """A webhook's pod needs a minute to start, while another request hangs."""
    busy.hold_b_until(lambda: ("secrets", "shop", "a") in busy.server.objects)
    busy.fail("webhook", "create", "Secret", times=40)

    assert not_created(busy.carry_out(busy.plan(*CONFIGS, SECRET))) == ""


UNANSWERED = {
    "not written": ("times=1", "", 2),
    "written all the same": ("times=1 is_late=True", "", 1),
    "not tried for ever": ("", "waits secret/a", 3),
}


@rows("how, result, tries", UNANSWERED)
def test_object_without_an_answer_is_looked_at_and_tried_again(how: str, result: str, tries: int) -> None:
    busy = bend(BusyWorld(), f"fail slow create Secret {how}")

    results = busy.carry_out(busy.plan(*CONFIGS, SECRET))

    assert (not_created(results), busy.asked["create Secret"]) == (result, tries)
    assert ("kubectl get mutatingwebhookconfigurations" in results["secret/a"].next_step) == bool(result)


def test_slow_refusals_end_the_tries_all_the_same(busy: BusyWorld) -> None:
    """While one of two is refused, the other one is on its way again: there is no moment without a request."""

    def refuse_late(call: str, _: str) -> None:
        assert busy.asked[call] < 50
        if call == "create ConfigMap":
            Event().wait(busy.slow_seconds * 2)

    busy.before, busy.pause = refuse_late, lambda _: busy.clock.advance(30)
    busy.fail("webhook", "create", "ConfigMap")

    assert list(busy.restore(NAMESPACE, *CONFIGS).values()) == [ObjectOutcome.CREATED, *[ObjectOutcome.PENDING] * 3]


def test_person_who_stops_does_not_wait_for_a_server_that_hangs(busy: BusyWorld) -> None:
    goes_on, stop = Event(), busy.cancellation.cancel
    busy.before = lambda call, _: call == "create Secret" and (stop("SIGINT"), goes_on.wait(SECONDS))

    with pytest.raises(Cancelled):
        busy.restore(NAMESPACE, SECRET)

    assert (busy.names("Secret"), busy.told[-1]) == ([], "1 object restored before the interruption")
    goes_on.set()
