"""Tests for decoding, validating and comparing stored objects with server-side dry runs."""

from __future__ import annotations

from typing import Any

import pytest

from builders.object_restore import (
    CONNECTION_REFUSED,
    FORBIDDEN,
    INVALID_SPEC,
    ObjectRestoreHarness,
)
from etcd_dr.domain.objects.body import ObjectBody
from etcd_dr.domain.objects.readable import prepare_for_apply
from etcd_dr.domain.objects.selector import ObjectSelector
from etcd_dr.domain.objects.stored import StoredObject
from etcd_dr.errors import KubernetesError, SnapshotDamaged
from etcd_dr.workflows.objects.decode import DecodedObject, show_object
from etcd_dr.workflows.objects.dry_run import ObjectDiffState, diff_objects, dry_run_plan
from etcd_dr.workflows.objects.find import MatchedObjects
from fakes.object_server import FakeObjectServer
from fakes.objects import document, owned_object, owner_reference, stored_object

DEPLOYMENT = owned_object("Deployment", "Widget", labels={"app": "shop"}, spec={"replicas": 3})
DEPLOYMENT_DOCUMENT = document(
    "Deployment", labels={"app": "shop"}, ownerReferences=[owner_reference("Widget")], spec={"replicas": 3}
)


def show(stored: StoredObject, server: FakeObjectServer | None) -> DecodedObject:
    return show_object(stored, server, token="t1")


def test_shows_the_original_metadata_instead_of_the_dry_run_metadata(object_restore: ObjectRestoreHarness) -> None:
    shown = show(DEPLOYMENT, object_restore.server)

    assert shown.decode_problem == ""
    assert shown.document == DEPLOYMENT_DOCUMENT
    assert object_restore.server.written == []


def test_shows_an_object_to_a_user_with_access_to_only_its_namespace(object_restore: ObjectRestoreHarness) -> None:
    object_restore.create("Namespace/shop")
    object_restore.server.fail(FORBIDDEN, call="create", times=1)

    shown = show(DEPLOYMENT, object_restore.server)

    assert shown.decode_problem == ""
    assert shown.document == DEPLOYMENT_DOCUMENT
    assert object_restore.server.written == []


@pytest.mark.parametrize("has_namespace", [True, False])
def test_dry_run_failure_is_a_rejection_only_in_the_original_namespace(
    object_restore: ObjectRestoreHarness, has_namespace: bool
) -> None:
    if has_namespace:
        object_restore.create("Namespace/shop")
    secret = stored_object("Secret")
    plan = object_restore.plan(stored_object("Namespace/shop"), secret)
    object_restore.server.fail(INVALID_SPEC, call="create", kind="Secret")

    results = dry_run_plan(plan, server=object_restore.server, token="t1")

    assert INVALID_SPEC.message in results[secret.identity].message
    assert results[secret.identity].is_rejected is has_namespace


@pytest.mark.parametrize(
    "error",
    [
        pytest.param(CONNECTION_REFUSED, id="unreachable"),
        pytest.param(FORBIDDEN, id="forbidden"),
        pytest.param(INVALID_SPEC, id="invalid"),
    ],
)
def test_shows_field_numbers_and_the_error_if_the_server_cannot_decode(
    object_restore: ObjectRestoreHarness, error: KubernetesError
) -> None:
    object_restore.server.fail(error)

    shown = show(DEPLOYMENT, object_restore.server)

    assert error.message in shown.decode_problem
    assert shown.document == show(DEPLOYMENT, None).document
    assert shown.document["protobuf"]["fields"] == {2: {1: 3}}


@pytest.mark.parametrize("other_spec", [{"clusterIP": "10.0.0.9"}, {"ports": [{"port": 1, "nodePort": 30080}]}])
def test_conflicting_service_addresses_are_shown_but_omitted_for_apply(
    object_restore: ObjectRestoreHarness, other_spec: dict[str, Any]
) -> None:
    spec = {"ports": [{"port": 80, "nodePort": 30080}, {"port": 81}], "type": "NodePort"}
    service = stored_object("Service", spec={**spec, "clusterIP": "10.0.0.9", "clusterIPs": ["10.0.0.9"]})
    without_conflict = show(service, object_restore.server)
    object_restore.create("Service/b", namespace="default", spec=other_spec)

    shown = show(service, object_restore.server)
    prepared, omitted = prepare_for_apply(service, shown.document, needs_addresses=shown.needs_addresses)

    assert not without_conflict.needs_addresses
    assert shown.needs_addresses
    assert shown.document == without_conflict.document
    assert shown.document["spec"]["clusterIP"] == "10.0.0.9"
    assert omitted == ("spec.ports[0].nodePort", "spec.clusterIP", "spec.clusterIPs")
    assert prepared["spec"] == {"ports": [{"port": 80}, {"port": 81}], "type": "NodePort"}


def test_service_account_tokens_are_shown_but_omitted_for_apply(object_restore: ObjectRestoreHarness) -> None:
    secrets = [{"name": "web-token-abcde"}, {"name": "own"}]
    account = stored_object("ServiceAccount", secrets=secrets)

    shown = show(account, object_restore.server).document

    assert shown["secrets"] == secrets
    assert prepare_for_apply(account, shown)[0]["secrets"] == secrets[1:]


def test_shows_an_existing_object_that_has_no_spec(object_restore: ObjectRestoreHarness) -> None:
    """Field 2 of a StorageClass is a string instead of a spec message."""
    kind = "StorageClass"
    fields = {"apiVersion": "storage.k8s.io/v1", "namespace": "", "provisioner": "x/y"}
    object_restore.serve(kind, "storageclasses", group="storage.k8s.io")
    object_restore.create(kind, **fields)

    shown = show(stored_object(kind, **fields), object_restore.server)

    assert shown.decode_problem == ""
    assert shown.document["provisioner"] == "x/y"


def test_showing_a_damaged_object_raises_snapshot_damaged() -> None:
    """The object's name is still readable, so it appears in listings."""
    with pytest.raises(SnapshotDamaged):
        show(DEPLOYMENT.with_body(ObjectBody(DEPLOYMENT.body.content + b"\x12\x7f")), None)


@pytest.mark.parametrize(
    ("selector", "deleted"),
    [
        pytest.param(ObjectSelector(namespaces=("shop",)), ["bare"], id="namespace filter"),
        pytest.param(ObjectSelector(names=(("namespace", "shop"),)), ["bare"], id="namespace by name"),
        pytest.param(ObjectSelector(namespaces=("shop",), kinds=("po",)), ["a", "bare"], id="pods by kind"),
        pytest.param(ObjectSelector(names=(("pod", "a"),)), ["a"], id="pod by name"),
    ],
)
def test_diff_includes_controlled_objects_only_if_they_are_selected_explicitly(
    selector: ObjectSelector, deleted: list[str]
) -> None:
    """Skipping an explicitly selected object would wrongly suggest that it is unchanged."""
    objects = filter(
        selector.matches,
        (owned_object("Pod", "Deployment"), stored_object("Pod/bare"), owned_object("ReplicaSet", "Deployment")),
    )

    diffs = diff_objects(MatchedObjects(tuple(objects)), selector, server=FakeObjectServer())

    assert [(diff.identity.name, diff.state) for diff in diffs] == [(name, ObjectDiffState.DELETED) for name in deleted]
