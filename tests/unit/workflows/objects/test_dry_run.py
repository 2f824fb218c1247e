"""An object shown as it was, and compared with what is there, whatever the server has, knows or says."""

from __future__ import annotations

from typing import Any

import pytest

from builders.object_restore import TROUBLES, ObjectRestoreHarness
from etcd_dr.domain.objects.body import ObjectBody
from etcd_dr.domain.objects.readable import prepare_for_apply
from etcd_dr.domain.objects.selector import ObjectSelector
from etcd_dr.domain.objects.stored import StoredObject
from etcd_dr.errors import SnapshotDamaged
from etcd_dr.workflows.objects.decode import DecodedObject, show_object
from etcd_dr.workflows.objects.dry_run import ObjectDiffState, diff_objects, dry_run_plan
from etcd_dr.workflows.objects.find import MatchedObjects
from fakes.object_server import FakeObjectServer
from fakes.objects import document, found, owned, owner
from rows import bend, rows

DEPLOYMENT = owned("Deployment", "Widget", labels={"app": "shop"}, spec={"replicas": 3})


def show(each: StoredObject, world: ObjectRestoreHarness | None) -> DecodedObject:
    return show_object(each, world and world.server, token="t1")


@rows("orders", {"deleted": "", "to who has rights in it alone": "make Namespace/shop; fail forbidden create times=1"})
def test_object_is_shown_with_the_metadata_that_it_had(world: ObjectRestoreHarness, orders: str) -> None:
    """And not with those of the dry run by which it is read."""
    shown = show(DEPLOYMENT, bend(world, orders))

    had = document("Deployment", labels={"app": "shop"}, ownerReferences=[owner("Widget")], spec={"replicas": 3})
    assert (shown.decode_problem, shown.document, world.server.written) == ("", had, [])


@pytest.mark.parametrize("has_namespace", [True, False])
def test_dry_run_failure_is_a_rejection_only_in_the_original_namespace(
    world: ObjectRestoreHarness, has_namespace: bool
) -> None:
    secret = found("Secret")
    plan = bend(world, "make Namespace/shop" if has_namespace else "").plan(found("Namespace/shop"), secret)

    results = dry_run_plan(plan, server=bend(world, "fail invalid create Secret").server, token="t1")

    assert TROUBLES["invalid"].message in results[secret.identity].message
    assert results[secret.identity].is_rejected is has_namespace


@pytest.mark.parametrize("trouble", ["gone", "forbidden", "invalid"])
def test_what_no_server_translates_is_shown_by_numbers_with_the_reason(
    world: ObjectRestoreHarness, trouble: str
) -> None:
    shown, alone = show(DEPLOYMENT, bend(world, f"fail {trouble}")), show(DEPLOYMENT, None)

    assert TROUBLES[trouble].message in shown.decode_problem
    assert (shown.document, shown.document["protobuf"]["fields"]) == (alone.document, {2: {1: 3}})


@pytest.mark.parametrize("taken", [{"clusterIP": "10.0.0.9"}, {"ports": [{"port": 1, "nodePort": 30080}]}])
def test_service_is_applied_without_addresses_that_another_one_has(
    world: ObjectRestoreHarness, taken: dict[str, Any]
) -> None:
    """What is shown has them all the same."""
    spec = {"ports": [{"port": 80, "nodePort": 30080}, {"port": 81}], "type": "NodePort"}
    service = found("Service", spec={**spec, "clusterIP": "10.0.0.9", "clusterIPs": ["10.0.0.9"]})
    free = show(service, world)
    world.make("Service/b", namespace="default", spec=taken)

    shown = show(service, world)
    ready, left_out = prepare_for_apply(service, shown.document, needs_addresses=shown.needs_addresses)

    assert (free.needs_addresses, shown.needs_addresses) == (False, True)
    assert (shown.document, shown.document["spec"]["clusterIP"]) == (free.document, "10.0.0.9")
    assert left_out == ("spec.ports[0].nodePort", "spec.clusterIP", "spec.clusterIPs")
    assert ready["spec"] == {"ports": [{"port": 80}, {"port": 81}], "type": "NodePort"}


def test_deleted_account_is_shown_with_its_tokens_and_applied_without(world: ObjectRestoreHarness) -> None:
    secrets = [{"name": "web-token-abcde"}, {"name": "own"}]
    account = found("ServiceAccount", secrets=secrets)

    shown = show(account, world).document

    assert (shown["secrets"], prepare_for_apply(account, shown)[0]["secrets"]) == (secrets, secrets[1:])


def test_living_object_without_a_spec_is_shown(world: ObjectRestoreHarness) -> None:
    """The second field of a StorageClass is a text."""
    kind, fields = "storage.k8s.io/v1 StorageClass", {"namespace": "", "provisioner": "x/y"}
    world.serve(kind, "storageclasses")
    world.make(kind, **fields)

    shown = show(found(kind, **fields), world)

    assert (shown.decode_problem, shown.document["provisioner"]) == ("", "x/y")


def test_damaged_object_is_told_as_such() -> None:
    """Its name could still be read, so that it is in the lists."""
    with pytest.raises(SnapshotDamaged):
        show(DEPLOYMENT.with_body(ObjectBody(DEPLOYMENT.body.content + b"\x12\x7f")), None)


COMPARED = {
    "of a namespace, what nothing makes again": (ObjectSelector(namespaces=("shop",)), ["bare"]),
    "the same by its name": (ObjectSelector(names=(("namespace", "shop"),)), ["bare"]),
    "what controllers write, by its kind": (ObjectSelector(namespaces=("shop",), kinds=("po",)), ["a", "bare"]),
    "and by its name": (ObjectSelector(names=(("pod", "a"),)), ["a"]),
}


@rows("wanted, deleted", COMPARED)
def test_what_controllers_write_is_compared_only_where_it_is_asked_for(
    wanted: ObjectSelector, deleted: list[str]
) -> None:
    """To say that nothing differs would be wrong then: nobody has looked."""
    objects = filter(wanted.matches, (owned("Pod", "Deployment"), found("Pod/bare"), owned("ReplicaSet", "Deployment")))

    told = diff_objects(MatchedObjects(tuple(objects)), wanted, server=FakeObjectServer())

    assert [(each.identity.name, each.state) for each in told] == [(name, ObjectDiffState.DELETED) for name in deleted]
