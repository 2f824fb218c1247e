"""Restored claims keep their disks and Services their addresses: neither gets new ones without a person's word."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Any

import pytest

from builders.object_restore import ObjectRestoreHarness, not_created
from etcd_dr.domain.objects.plan import ObjectAction, ObjectOutcome, ObjectRestoreReport
from etcd_dr.domain.objects.rules import RestoreApproval
from etcd_dr.domain.objects.stored import StoredObject
from etcd_dr.hints import hint_commands
from fakes.object_server import refusal
from fakes.objects import found, owned
from rows import bend, rows

DISK, NAME = "PersistentVolumeClaim/data-db-0", "persistentvolumeclaim/data-db-0"
CLAIM = found(DISK, labels={"app": "shop"}, spec={"volumeName": "v1"})
TEMPLATES = {"volumeClaimTemplates": [{"metadata": {"name": "data"}}]}
DATABASE = found("StatefulSet/db", spec={"replicas": 1, **TEMPLATES})
REFERENCE = {"kind": "PersistentVolumeClaim", "namespace": "shop", "name": "data-db-0"}


@pytest.fixture
def world() -> ObjectRestoreHarness:
    return bend(ObjectRestoreHarness(), "make Namespace/shop")


def make_volume(world: ObjectRestoreHarness, uid: str = "old") -> None:
    world.make("PersistentVolume/v1", spec={"claimRef": {**REFERENCE, "uid": uid, "resourceVersion": "5"}})


def claim_of_volume(world: ObjectRestoreHarness) -> dict[str, str]:
    return dict(world.live("PersistentVolume/v1")["spec"]["claimRef"])


def test_claim_whose_volume_is_gone_waits_for_a_word(world: ObjectRestoreHarness) -> None:
    asked = world.planned(CLAIM)
    assert (asked.action, asked.required_approval, world.restore(CLAIM)) == (
        ObjectAction.ASK,
        RestoreApproval.EMPTY_VOLUMES,
        {},
    )

    world.restore(CLAIM, allowed=RestoreApproval.EMPTY_VOLUMES)

    assert "volumeName" not in world.live(DISK)["spec"]


def test_claim_finds_its_volume_again(world: ObjectRestoreHarness) -> None:
    """The volume is told the claim's new uid: it would stay `Released`."""
    make_volume(world)

    assert world.restore(CLAIM) == {NAME: ObjectOutcome.CREATED}
    assert world.live(DISK)["spec"]["volumeName"] == "v1"
    assert claim_of_volume(world) == {**REFERENCE, "uid": world.live(DISK)["metadata"]["uid"]}


def test_claim_whose_volume_may_not_be_written_is_created_all_the_same(world: ObjectRestoreHarness) -> None:
    make_volume(world)

    assert bend(world, "fail forbidden merge").restore(CLAIM) == {NAME: ObjectOutcome.CREATED}


def test_command_to_bind_a_volume_is_given_if_patching_is_forbidden(world: ObjectRestoreHarness) -> None:
    make_volume(world)
    plan = bend(world, "fail forbidden merge").plan(CLAIM)

    result = world.carry_out(plan)[NAME]

    [command] = hint_commands(result.next_step)
    assert ObjectRestoreReport("here", (result.planned,), (result,)).exit_status == 0
    assert command.startswith("kubectl patch pv v1 -p ")
    assert world.live(DISK)["metadata"]["uid"] in command


def test_claim_that_waits_is_bound_and_one_that_was_changed_gets_its_old_state(world: ObjectRestoreHarness) -> None:
    """The first needs no word, because nothing of it is changed."""
    make_volume(world)
    uid = world.make(DISK, spec={"volumeName": "v1"})["metadata"]["uid"]
    world.live(DISK)["status"] = {"phase": "Lost"}

    assert (world.restore(CLAIM), claim_of_volume(world)["uid"]) == ({NAME: ObjectOutcome.EXISTS}, uid)
    world.live(DISK)["status"] = {"phase": "Bound"}
    assert (world.restore(CLAIM), world.restore(CLAIM, puts_back=True)) == ({}, {NAME: ObjectOutcome.OVERWRITTEN})
    assert world.live(DISK)["metadata"]["labels"] == {"app": "shop"}


def test_volume_that_gets_its_old_state_keeps_its_claim(world: ObjectRestoreHarness) -> None:
    """Led to the claim of then it would be released, and its disk deleted."""
    volume = found("PersistentVolume/v1", labels={"tier": "fast"}, spec={"claimRef": {**REFERENCE, "uid": "old"}})
    make_volume(world, uid="new")

    assert world.planned(volume, puts_back=True).reason.startswith("metadata.labels")
    assert world.restore(volume, puts_back=True) == {"persistentvolume/v1": ObjectOutcome.OVERWRITTEN}
    assert claim_of_volume(world)["uid"] == "new"


STATEFUL = {
    "it waits for them": ("fail webhook create PersistentVolumeClaim times=2", "", 2),
    "a quota may be full": ("fail forbidden create PersistentVolumeClaim", f"failed {NAME}, failed statefulset/db", 0),
}


@rows("trouble, result, writes", STATEFUL)
def test_stateful_set_comes_only_after_its_claims(
    world: ObjectRestoreHarness, trouble: str, result: str, writes: int
) -> None:
    """It would make new ones, with empty disks, and look healthy."""
    plan = world.plan(DATABASE, found(DISK, spec={"accessModes": ["ReadWriteOnce"]}))

    assert not_created(bend(world, trouble).carry_out(plan)) == result
    assert world.server.written == ["create PersistentVolumeClaim", "create StatefulSet"][:writes]


OPERATED = [found("Widget", uid="u1"), owned(DISK, "Widget", spec={"volumeName": "gone"})]


@rows("objects", {"a StatefulSet without its claims": [DATABASE], "the database of an operator": OPERATED})
def test_nothing_starts_on_empty_volumes_without_a_word(
    world: ObjectRestoreHarness, objects: list[StoredObject]
) -> None:
    world.serve("Widget", "widgets", is_namespaced=True)

    asked, allowed = (world.plan(*objects, allowed=word) for word in (None, RestoreApproval.EMPTY_VOLUMES))

    assert [(each.action, each.required_approval) for each in asked] == [
        (ObjectAction.ASK, RestoreApproval.EMPTY_VOLUMES)
    ] * len(objects)
    assert [each.action for each in allowed] == [ObjectAction.CREATE] * len(objects)


@rows("has_user", {"by its StatefulSet": True, "by a GitOps tool": False})
def test_claim_that_was_made_anew_keeps_both_disks_until_a_person_decides(
    world: ObjectRestoreHarness, has_user: bool
) -> None:
    """Its new disk may be empty, or have data of its own by now. The old volume would be given to any other claim."""
    make_volume(world)
    plan = world.plan(CLAIM)
    made = world.make(DISK, spec={"volumeName": "new"})
    if has_user:
        world.make("StatefulSet/db", spec={"replicas": 2, **TEMPLATES})
    else:
        world.live(DISK)["status"] = {"phase": "Bound"}

    result, planned = world.carry_out(plan)[NAME], world.planned(CLAIM, puts_back=True)

    assert (result.outcome, result.uid, world.server.written) == (ObjectOutcome.EXISTS, made["metadata"]["uid"], [])
    assert (planned.action, planned.next_step, planned.needs_user_action) == (
        ObjectAction.CHANGED,
        result.next_step,
        True,
    )
    assert "kubectl patch pv v1 new" in result.next_step
    assert "kubectl delete pvc data-db-0 -n shop" in result.next_step
    assert ("kubectl scale statefulset db -n shop --replicas=0" in result.next_step) is has_user


def service(**spec: Any) -> StoredObject:
    return found("Service", spec={"ports": [{"port": 80}], **spec})


SERVICE = service(clusterIP="10.0.0.7", clusterIPs=["10.0.0.7"])


def take(world: ObjectRestoreHarness, name: str = "thief", **spec: Any) -> None:
    world.make(f"Service/{name}", namespace="default", spec=spec)


def ask(world: ObjectRestoreHarness, wanted: StoredObject) -> str:
    """See that a Service waits for a word, and is planned with it; return the reason."""
    asked, allowed = (world.planned(wanted, allowed=word) for word in (None, RestoreApproval.NEW_ADDRESSES))
    assert (asked.action, asked.required_approval) == (ObjectAction.ASK, RestoreApproval.NEW_ADDRESSES)
    assert (allowed.action, allowed.allows_new_addresses) == (ObjectAction.CREATE, True)
    return asked.reason


HEALTH_PORT, NODE_PORT = {"healthCheckNodePort": 32100}, {"ports": [{"port": 80, "nodePort": 32100}]}
TAKEN = {
    "address": ({"clusterIP": "10.0.0.7", "clusterIPs": ["10.0.0.7"]}, {"clusterIP": "10.0.0.7"}),
    "second address": tuple({"clusterIP": ip, "clusterIPs": [ip, "fd00::7"]} for ip in ("10.0.0.7", "10.0.0.8")),
    "health check port": (HEALTH_PORT, HEALTH_PORT),
    "health check port as node port": (HEALTH_PORT, NODE_PORT),
    "node port as health check port": (NODE_PORT, HEALTH_PORT),
}


@rows("wanted, live", TAKEN)
def test_owner_of_each_kind_of_address_is_named(wanted: dict[str, Any], live: dict[str, Any]) -> None:
    take(world := ObjectRestoreHarness(), **live)

    assert "default/thief" in ask(world, service(**wanted))


@rows("orders", {"seen": "", "told by a dry run to who may not see it": "fail forbidden list Service"})
def test_service_whose_address_is_taken_gets_another_one_with_a_word(orders: str) -> None:
    take(world := bend(ObjectRestoreHarness(), orders), clusterIP="10.0.0.7")

    ask(world, SERVICE)

    assert world.restore(SERVICE, allowed=RestoreApproval.NEW_ADDRESSES)["service/a"] is ObjectOutcome.CREATED
    assert world.live("Service")["spec"]["clusterIP"] != "10.0.0.7"


# What Kubernetes says.
REFUSALS = {
    "range": (422, "failed to allocate IP 10.0.0.7: provided IP is not in the valid range. The range of valid IPs is"),
    "range in 1.20": (422, "failed to allocated ip:10.96.0.7 with error:provided IP is not in the valid range."),
    "taken": (422, "failed to allocated ip:fd00:10::63eb with error:provided IP is already allocated"),
    "port range": (422, "spec.ports[0].nodePort: Invalid value: 20000: provided port is not in the valid range"),
    "port": (500, "failed to allocate requested HealthCheck NodePort 32617: provided port is already allocated"),
    "family": (422, 'spec.ipFamilies[1]: Invalid value: "IPv6": not configured on this cluster'),
}


@rows("status, message", REFUSALS)
def test_address_that_the_server_refuses_waits_for_a_word(status: int, message: str) -> None:
    """In the dry run of a plan, and after it. Families are given up only where they are the trouble."""
    chosen = {"healthCheckNodePort": 30001, "ipFamilies": ["IPv4", "IPv6"], "ipFamilyPolicy": "RequireDualStack"}
    wanted = service(clusterIP="10.0.0.7", clusterIPs=["10.0.0.7", "fd00::7"], **chosen)
    plan = (world := ObjectRestoreHarness()).plan(wanted)
    refuse = partial(world.server.fail, refusal(status, message), call="create", kind="Service")
    refuse(times=2)
    ask(world, wanted)

    refuse(times=1)
    refused = world.carry_out(plan)["service/a"]
    assert (refused.outcome, refused.required_approval, world.names("Service")) == (
        ObjectOutcome.FAILED,
        RestoreApproval.NEW_ADDRESSES,
        [],
    )

    refuse(times=1)
    assert world.carry_out([replace(plan[-1], allows_new_addresses=True)])["service/a"].outcome is ObjectOutcome.CREATED
    kept = chosen.keys() & world.live("Service")["spec"].keys()
    assert kept == (set() if "ipFamilies" in message else {"ipFamilies", "ipFamilyPolicy"})


def test_other_refusals_cost_no_service_its_address(world: ObjectRestoreHarness) -> None:
    """A webhook's pod may come back, too, and a fault of the server be over a second later. No word helps the rest."""
    plan = bend(world, "fail webhook create Service times=1").plan(SERVICE)
    plan = tuple(replace(each, allows_new_addresses=True) for each in plan)

    invalid = bend(world, "fail invalid create Service").carry_out(plan)["service/a"]
    busy = bend(world, "server.recover; fail busy create Service times=1").carry_out(plan)["service/a"]

    assert (invalid.outcome, invalid.required_approval, "spec.type" in invalid.detail) == (
        ObjectOutcome.FAILED,
        None,
        True,
    )
    assert (busy.outcome, world.live("Service")["spec"]["clusterIP"]) == (ObjectOutcome.CREATED, "10.0.0.7")


RANGES = {
    "near the API's own address": ("10.96.0.1", "10.100.4.7", "create"),
    "beyond the widest range": ("10.96.0.1", "10.112.0.7", "ask"),
    "beyond a range that begins there": ("10.43.0.1", "10.44.0.7", "ask"),
    "before the API's own address": ("10.96.0.1", "10.43.0.7", "ask"),
    "of another family": ("10.96.0.1", "fd00::7", "create"),
    "in no listed range": ("10.96.0.0/24 10.112.0.0/24", "10.43.0.7", "ask"),
    "in the first listed range": ("10.96.0.0/24 10.112.0.0/24", "10.96.0.7", "create"),
    "in a later listed range": ("10.96.0.0/24 10.112.0.0/24", "10.112.0.7", "create"),
    "of a family without a listed range": ("10.96.0.0/24 10.112.0.0/24", "fd00::7", "create"),
}


@rows("known, wanted, action", RANGES)
def test_address_outside_the_range_is_known_without_a_dry_run(known: str, wanted: str, action: str) -> None:
    """Kubernetes up to 1.21 does not look at it there, nor does 1.37. The API's own Service has the first address."""
    world, ranges = ObjectRestoreHarness(), "networking.k8s.io/v1 ServiceCIDR"
    if "/" in known:
        world.serve(ranges, "servicecidrs")
        for number, cidr in enumerate(known.split()):
            world.make(f"{ranges}/r{number}", namespace="", spec={"cidrs": [cidr]})
    else:
        take(world, "kubernetes", clusterIP=known)

    assert world.planned(service(clusterIP=wanted)).action == action


@rows("orders", {"seen": "", "hidden": "fail forbidden list Service"})
def test_address_of_a_service_whose_namespace_still_goes_is_its_own(world: ObjectRestoreHarness, orders: str) -> None:
    world.restore(SERVICE)

    assert bend(world, f"delete Namespace/shop; {orders}").planned(SERVICE).action is ObjectAction.CREATE
