"""Tests for object restores against a failing or slow API server.

Every failure must be reported, and no object may be created twice.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Mapping
from copy import deepcopy
from threading import Barrier, Event
from typing import Any

import pytest

from builders.object_restore import (
    ALREADY_EXISTS,
    CONFIG_MAPS,
    CONNECTION_REFUSED,
    FORBIDDEN,
    LEADER_CHANGED,
    NAMESPACE,
    NO_PRIORITY_CLASS,
    SECRET,
    TIMEOUT,
    WEBHOOK_DOWN,
    ObjectRestoreHarness,
    assert_all_created,
    not_created,
)
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.domain.objects.plan import ObjectAction, ObjectOutcome
from etcd_dr.domain.objects.resources import ApiResource
from etcd_dr.errors import ApiUnreachable, Cancelled, KubernetesError
from etcd_dr.workflows.objects.write import find_deletion_blocker
from fakes.object_server import FakeObjectServer, fields_v1
from fakes.objects import owned_object, owner_reference, stored_object
from fakes.stored_objects import Document, document_of

PRIORITY_CLASS = stored_object("PriorityClass/high", value=1000)
POD = stored_object("Pod/web", spec={"containers": [{"name": "web"}], "priorityClassName": "high"})
OWNER_UID = "11111111-2222-3333-4444-555555555555"
OWNER = stored_object("ConfigMap/a", uid=OWNER_UID)
OWNED = owned_object("Secret/b", "ConfigMap/a", OWNER_UID, type="Opaque")
WIDGET_CRD = "CustomResourceDefinition/widgets.example.com"
DEADLOCK_TIMEOUT_SECONDS = 60.0


def test_restoring_a_namespace_is_idempotent(object_restore: ObjectRestoreHarness) -> None:
    assert set(object_restore.restore(*CONFIG_MAPS, SECRET).values()) == {ObjectOutcome.CREATED}
    written = list(object_restore.server.written)

    assert object_restore.restore(*CONFIG_MAPS, SECRET) == {}
    assert object_restore.server.written == written
    assert {planned.action for planned in object_restore.plan(*CONFIG_MAPS, SECRET)} == {ObjectAction.EQUAL}


@pytest.mark.parametrize(
    "loses_response", [pytest.param(False, id="request lost"), pytest.param(True, id="response lost")]
)
def test_restore_resumes_after_an_api_server_outage(object_restore: ObjectRestoreHarness, loses_response: bool) -> None:
    object_restore.after_writes(
        2, lambda: object_restore.server.fail(CONNECTION_REFUSED, call="create", loses_response=loses_response)
    )

    with pytest.raises(ApiUnreachable):
        object_restore.restore(*CONFIG_MAPS)
    object_restore.server.clear_faults()
    created = deepcopy(object_restore.server.objects)
    assert 0 < len(object_restore.names("ConfigMap")) < 3
    object_restore.restore(*CONFIG_MAPS)

    assert object_restore.names("ConfigMap") == ["a", "b", "c"]
    assert {key: object_restore.server.objects[key] for key in created} == created


def test_restore_resumes_after_cancellation(object_restore: ObjectRestoreHarness) -> None:
    object_restore.after_writes(2, lambda: object_restore.env.cancellation.cancel("SIGINT"))

    with pytest.raises(Cancelled):
        object_restore.restore(*CONFIG_MAPS)
    assert object_restore.names("ConfigMap") == ["a"]
    object_restore.env.cancellation = CancellationSwitch()

    assert list(object_restore.restore(*CONFIG_MAPS)) == ["configmap/b", "configmap/c"]
    assert object_restore.server.written == ["create Namespace", *["create ConfigMap"] * 3]


@pytest.mark.parametrize(
    ("error", "kind", "times", "progress_pattern"),
    [
        pytest.param(WEBHOOK_DOWN, "ConfigMap", 7, "policy.example.com", id="webhook is still starting"),
        pytest.param(WEBHOOK_DOWN, "PriorityClass", 2, "policy.example.com", id="pod waits for its PriorityClass"),
        pytest.param(
            NO_PRIORITY_CLASS,
            "Pod",
            2,
            "^waiting to restore pod/web: the API server has not registered priorityclass/high yet$",
            id="admission has not seen the PriorityClass yet",
        ),
    ],
)
def test_retries_a_transient_create_error(
    object_restore: ObjectRestoreHarness, error: KubernetesError, kind: str, times: int, progress_pattern: str
) -> None:
    object_restore.create("Namespace/shop")
    plan = object_restore.plan(*CONFIG_MAPS, PRIORITY_CLASS, POD)
    object_restore.server.fail(error, call="create", kind=kind, times=times)

    results = object_restore.execute(plan)

    assert_all_created(results)
    assert re.search(progress_pattern, " ".join(object_restore.progress_messages))
    writes = object_restore.server.written
    assert writes.index("create PriorityClass") < writes.index("create Pod")


def test_tolerates_a_read_error_during_an_etcd_leader_election(object_restore: ObjectRestoreHarness) -> None:
    object_restore.create("Namespace/shop")
    plan = object_restore.plan(*CONFIG_MAPS, PRIORITY_CLASS, POD)
    object_restore.server.fail(LEADER_CHANGED, call="get", kind="Namespace", times=1)

    results = object_restore.execute(plan)

    assert_all_created(results)
    writes = object_restore.server.written
    assert writes.index("create PriorityClass") < writes.index("create Pod")


MIXED_OBJECTS = (CONFIG_MAPS[0], SECRET, POD, stored_object("ServiceAccount"))


def test_object_stays_pending_if_its_webhook_keeps_failing(object_restore: ObjectRestoreHarness) -> None:
    object_restore.server.fail(WEBHOOK_DOWN, call="create", kind="ConfigMap")
    start = object_restore.env.clock.monotonic()

    results = object_restore.execute(object_restore.plan(*MIXED_OBJECTS))

    assert not_created(results) == {"configmap/a": ObjectOutcome.PENDING}
    assert "policy.example.com" in results["configmap/a"].detail
    assert object_restore.env.clock.monotonic() > start
    assert object_restore.progress_messages


@pytest.mark.parametrize(
    ("error", "kind", "name"),
    [
        pytest.param(FORBIDDEN, "Secret", "secret/a", id="no permission"),
        pytest.param(NO_PRIORITY_CLASS, "Pod", "pod/web", id="PriorityClass is not part of the restore"),
    ],
)
def test_permanent_error_fails_one_object_without_waiting(
    object_restore: ObjectRestoreHarness, error: KubernetesError, kind: str, name: str
) -> None:
    object_restore.server.fail(error, call="create", kind=kind)
    start = object_restore.env.clock.monotonic()

    results = object_restore.execute(object_restore.plan(*MIXED_OBJECTS))

    assert not_created(results) == {name: ObjectOutcome.FAILED}
    assert results[name].detail == error.message
    assert object_restore.env.clock.monotonic() == start
    assert object_restore.progress_messages == []


def test_does_not_wait_if_a_controller_creates_the_object_first(object_restore: ObjectRestoreHarness) -> None:
    object_restore.server.fail(ALREADY_EXISTS, call="create", kind="ServiceAccount", times=1, loses_response=True)
    start = object_restore.env.clock.monotonic()

    results = object_restore.execute(object_restore.plan(*MIXED_OBJECTS))

    assert not_created(results) == {"serviceaccount/a": ObjectOutcome.EXISTS}
    assert object_restore.env.clock.monotonic() == start
    assert object_restore.progress_messages == []


def test_adds_pull_secrets_and_labels_to_a_recreated_default_service_account(
    object_restore: ObjectRestoreHarness,
) -> None:
    fields = {"labels": {"app": "shop"}, "imagePullSecrets": [{"name": "registry"}]}
    object_restore.after_writes(1, lambda: object_restore.create("ServiceAccount/default"))

    outcomes = object_restore.restore(stored_object("ServiceAccount/default", **fields))

    assert outcomes["serviceaccount/default"] is ObjectOutcome.EXISTS
    live = object_restore.live("ServiceAccount/default")
    assert live["metadata"]["labels"] == fields["labels"]
    assert live["imagePullSecrets"] == fields["imagePullSecrets"]


def test_waits_for_a_terminating_namespace(object_restore: ObjectRestoreHarness) -> None:
    object_restore.create("Namespace/shop")
    object_restore.create("ConfigMap/a")
    object_restore.delete("Namespace/shop")
    plan = object_restore.plan(NAMESPACE, *CONFIG_MAPS)
    object_restore.pause = lambda _: object_restore.server.finalize_namespace("shop")

    assert_all_created(object_restore.execute(plan))
    assert object_restore.names("ConfigMap") == ["a", "b", "c"]


def test_dependent_gets_the_new_uid_of_a_deleted_owner(object_restore: ObjectRestoreHarness) -> None:
    """With the old UID, the garbage collector would delete the dependent within seconds."""
    object_restore.create("Namespace/shop")

    results = object_restore.execute(object_restore.plan(OWNED, OWNER))

    assert_all_created(results)
    assert results["configmap/a"].uid == object_restore.live("ConfigMap/a")["metadata"]["uid"]
    assert object_restore.live("Secret/b")["metadata"]["ownerReferences"] == [
        owner_reference("ConfigMap/a", results["configmap/a"].uid)
    ]


def test_dependent_gets_the_new_uid_of_an_owner_that_was_still_terminating(
    object_restore: ObjectRestoreHarness,
) -> None:
    object_restore.create("Namespace/shop")
    object_restore.create("ConfigMap/a", finalizers=["example.com/audit"])
    object_restore.delete("ConfigMap/a")
    plan = object_restore.plan(OWNED, OWNER)
    object_restore.pause = lambda _: object_restore.server.objects.pop(("configmaps", "shop", "a"), None)

    results = object_restore.execute(plan)

    assert_all_created(results)
    assert results["configmap/a"].uid == object_restore.live("ConfigMap/a")["metadata"]["uid"]
    assert object_restore.live("Secret/b")["metadata"]["ownerReferences"] == [
        owner_reference("ConfigMap/a", results["configmap/a"].uid)
    ]


def test_omits_and_reports_an_owner_that_cannot_be_read(object_restore: ObjectRestoreHarness) -> None:
    """An owner may be cluster-scoped while the user has access to only one namespace."""
    plan = object_restore.plan(OWNED)
    object_restore.server.fail(FORBIDDEN, call="get", kind="ConfigMap")

    results = object_restore.execute(plan)

    assert_all_created(results)
    assert "configmap/a" in results["secret/b"].detail


def test_does_not_wait_for_a_crd_whose_resources_another_client_recreates(object_restore: ObjectRestoreHarness) -> None:
    def recreate_widget() -> None:
        object_restore.serve("Widget", "widgets")
        object_restore.create("Widget", namespace="")

    object_restore.serve_crds()
    object_restore.after_writes(1, recreate_widget)
    start = object_restore.env.clock.monotonic()

    assert list(object_restore.restore(stored_object(WIDGET_CRD, spec={})).values()) == [ObjectOutcome.CREATED]
    assert object_restore.env.clock.monotonic() - start < 1


def test_reports_the_custom_resource_that_blocks_the_deletion_of_a_crd(object_restore: ObjectRestoreHarness) -> None:
    """The CRD's own finalizer is only a symptom, and must never be removed manually."""
    definitions = object_restore.serve_crds()
    object_restore.serve("Widget", "widgets")
    live = object_restore.create(WIDGET_CRD, spec={}, finalizers=["customresourcecleanup.apiextensions.k8s.io"])
    object_restore.create("Widget", namespace="", finalizers=["example.com/hold"])

    blocker = find_deletion_blocker(live, definitions, object_restore.server)

    assert "example.com/hold" in blocker.cause
    assert "kubectl patch widgets.example.com a --type=json" in blocker.next_step


def test_returns_the_results_if_the_recheck_fails(object_restore: ObjectRestoreHarness) -> None:
    object_restore.after_writes(4, lambda: object_restore.server.fail(LEADER_CHANGED, call="get", times=1))

    assert_all_created(object_restore.execute(object_restore.plan(*CONFIG_MAPS)))


def test_retries_the_managed_fields_patch_after_creating_an_object(object_restore: ObjectRestoreHarness) -> None:
    manager = {"manager": "argocd", "operation": "Apply", "fieldsV1": {"f:data": {}}}
    object_restore.server.fail(WEBHOOK_DOWN, call="merge", times=1)

    assert (
        object_restore.restore(stored_object("ConfigMap", managedFields=[manager]))["configmap/a"]
        is ObjectOutcome.CREATED
    )
    assert object_restore.live("ConfigMap")["metadata"]["managedFields"] == [manager]


class InterceptingServer(FakeObjectServer):
    """Logs the verb and kind of single-object requests, and lets a test block a create request."""

    def __init__(self) -> None:
        self.requests: list[tuple[str, str]] = []
        self.before_create: Callable[[str, str], object] = lambda _kind, _name: None
        super().__init__()

    def get(self, resource: ApiResource, namespace: str, name: str) -> Document | None:
        self.requests.append(("get", resource.kind))
        return super().get(resource, namespace, name)

    def merge(self, resource: ApiResource, namespace: str, name: str, change: Mapping[str, Any]) -> Document:
        self.requests.append(("merge", resource.kind))
        return super().merge(resource, namespace, name, change)

    def create(self, resource: ApiResource, namespace: str, body: bytes, **options: Any) -> Document:
        self.requests.append(("create", resource.kind))
        self.before_create(resource.kind, document_of(body)["metadata"]["name"])
        return super().create(resource, namespace, body, **options)

    def block_create(self, kind: str, name: str, *, until: Callable[[], bool]) -> Event:
        """Block the creation of an object, like a slow webhook, until another write makes `until` true."""
        released = Event()

        def block(requested_kind: str, requested_name: str) -> None:
            if requested_kind == kind and requested_name == name:
                released.wait(DEADLOCK_TIMEOUT_SECONDS)

        self.before_create = block
        self.after_write = lambda: released.set() if until() else None
        return released


@pytest.fixture
def server() -> InterceptingServer:
    return InterceptingServer()


@pytest.fixture
def concurrent(server: InterceptingServer) -> ObjectRestoreHarness:
    return ObjectRestoreHarness(server, concurrency=8, slow_seconds=0.02)


def test_creates_independent_objects_concurrently(concurrent: ObjectRestoreHarness, server: InterceptingServer) -> None:
    """The barrier opens only if all three requests are in flight at the same time."""
    barrier = Barrier(3, timeout=DEADLOCK_TIMEOUT_SECONDS)
    server.before_create = lambda kind, _: barrier.wait() if kind == "ConfigMap" else None

    results = concurrent.execute(concurrent.plan(*CONFIG_MAPS))

    assert list(results) == ["namespace/shop", "configmap/a", "configmap/b", "configmap/c"]
    assert_all_created(results)


def test_missing_object_costs_one_request(concurrent: ObjectRestoreHarness, server: InterceptingServer) -> None:
    """If the object had a single field manager, the create request also restores that manager."""
    manager = {"manager": "kubectl-create", "operation": "Update", "apiVersion": "v1", "fieldsType": "FieldsV1"}
    manager["fieldsV1"] = fields_v1({"data": {"x": "1"}})
    plan = concurrent.plan(
        *(stored_object(f"ConfigMap/n{n}", data={"x": "1"}, managedFields=[manager]) for n in range(20))
    )
    server.requests.clear()

    concurrent.execute(plan)

    assert [verb for verb, kind in server.requests if kind == "ConfigMap"] == ["create"] * 20
    assert concurrent.live("ConfigMap/n0")["metadata"]["managedFields"] == [manager]


def webhook(name: str, operation: str, resource: str) -> Document:
    return {"name": name, "rules": [{"operations": [operation], "apiGroups": [""], "resources": [resource]}]}


def test_slow_request_blocks_no_other_object_and_its_webhook_is_reported(
    concurrent: ObjectRestoreHarness, server: InterceptingServer
) -> None:
    webhooks = [
        webhook("a.example.com", "CREATE", "configmaps"),
        webhook("b", "DELETE", "configmaps"),
        webhook("c", "CREATE", "pods"),
    ]
    group = "admissionregistration.k8s.io"
    concurrent.serve("ValidatingWebhookConfiguration", "validatingwebhookconfigurations", group=group)
    concurrent.create(
        "ValidatingWebhookConfiguration/policy", apiVersion=f"{group}/v1", namespace="", webhooks=webhooks
    )
    # Wait for two namespaces, the webhook configuration and the four other restored objects.
    released = server.block_create("ConfigMap", "b", until=lambda: len(server.objects) == 7)

    results = concurrent.execute(concurrent.plan(*CONFIG_MAPS, SECRET, stored_object("PersistentVolumeClaim", spec={})))

    assert_all_created(results)
    assert released.is_set()
    messages = [message for message in concurrent.progress_messages if "configmap/b" in message]
    assert "policy/a.example.com" in messages[-1]
    assert "policy/b" not in messages[-1]


def test_slow_request_does_not_use_up_the_retry_time_of_other_objects(
    concurrent: ObjectRestoreHarness, server: InterceptingServer
) -> None:
    """A webhook's pod needs a minute to start while another request hangs."""
    server.block_create("ConfigMap", "b", until=lambda: ("secrets", "shop", "a") in server.objects)
    server.fail(WEBHOOK_DOWN, call="create", kind="Secret", times=40)

    assert_all_created(concurrent.execute(concurrent.plan(*CONFIG_MAPS, SECRET)))


@pytest.mark.parametrize(
    ("loses_response", "attempts"),
    [pytest.param(False, 2, id="request lost"), pytest.param(True, 1, id="response lost")],
)
def test_retries_after_a_timeout_only_if_the_object_is_missing(
    concurrent: ObjectRestoreHarness, server: InterceptingServer, loses_response: bool, attempts: int
) -> None:
    server.fail(TIMEOUT, call="create", kind="Secret", times=1, loses_response=loses_response)

    results = concurrent.execute(concurrent.plan(*CONFIG_MAPS, SECRET))

    assert_all_created(results)
    assert server.requests.count(("create", "Secret")) == attempts
    assert "kubectl get mutatingwebhookconfigurations" not in results["secret/a"].next_step


def test_stops_retrying_after_three_timeouts(concurrent: ObjectRestoreHarness, server: InterceptingServer) -> None:
    server.fail(TIMEOUT, call="create", kind="Secret")

    results = concurrent.execute(concurrent.plan(*CONFIG_MAPS, SECRET))

    assert not_created(results) == {"secret/a": ObjectOutcome.PENDING}
    assert server.requests.count(("create", "Secret")) == 3
    assert "kubectl get mutatingwebhookconfigurations" in results["secret/a"].next_step


def test_stops_retrying_even_if_a_slow_request_is_always_in_flight(
    concurrent: ObjectRestoreHarness, server: InterceptingServer
) -> None:
    def delay_config_maps(kind: str, _name: str) -> None:
        assert server.requests.count(("create", kind)) < 50, "the retries do not stop"
        if kind == "ConfigMap":
            Event().wait(concurrent.slow_seconds * 2)

    server.before_create = delay_config_maps
    server.fail(WEBHOOK_DOWN, call="create", kind="ConfigMap")
    concurrent.pause = lambda _: concurrent.env.clock.advance(30)

    outcomes = concurrent.restore(NAMESPACE, *CONFIG_MAPS)

    assert list(outcomes.values()) == [ObjectOutcome.CREATED, *[ObjectOutcome.PENDING] * 3]
    assert max(Counter(server.requests).values()) < 50


def test_cancellation_does_not_wait_for_a_hung_request(
    concurrent: ObjectRestoreHarness, server: InterceptingServer
) -> None:
    released = Event()

    def cancel_and_hang(kind: str, _name: str) -> None:
        if kind == "Secret":
            concurrent.env.cancellation.cancel("SIGINT")
            released.wait(DEADLOCK_TIMEOUT_SECONDS)

    server.before_create = cancel_and_hang

    with pytest.raises(Cancelled):
        concurrent.restore(NAMESPACE, SECRET)

    assert concurrent.names("Secret") == []
    assert concurrent.progress_messages[-1] == "1 object restored before the interruption"
    released.set()
