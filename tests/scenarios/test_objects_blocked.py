"""Tests for object restores that involve webhooks, APIServices and Helm records."""

from __future__ import annotations

import pytest

from builders.object_restore import NAMESPACE, SECRET, ObjectRestoreHarness
from etcd_dr.domain.objects.plan import ObjectAction, ObjectOutcome
from etcd_dr.hints import hint_commands
from etcd_dr.workflows.objects.find import MatchedObjects
from etcd_dr.workflows.objects.helm_releases import ReleasePlanner
from etcd_dr.workflows.objects.plan import ObjectRestoreOptions
from fakes.object_server import api_error
from fakes.objects import stored_object


def block_namespaces(object_restore: ObjectRestoreHarness, *, webhook_namespace: str) -> None:
    message = f'failed calling webhook "a.example": Post "https://guard.{webhook_namespace}.svc:443/": not found'
    object_restore.server.fail(api_error(500, message), kind="Namespace")


def test_does_not_advise_relaxing_the_webhook_of_another_namespace(object_restore: ObjectRestoreHarness) -> None:
    plan = object_restore.plan(NAMESPACE)
    block_namespaces(object_restore, webhook_namespace="policy")

    result = object_restore.execute(plan)["namespace/shop"]

    assert hint_commands(result.next_step) == ["kubectl get services,pods -n policy"]


def test_does_not_wait_for_a_webhook_that_blocks_its_own_namespace(object_restore: ObjectRestoreHarness) -> None:
    plan = object_restore.plan(NAMESPACE, SECRET)
    block_namespaces(object_restore, webhook_namespace="shop")
    object_restore.pause = lambda _: pytest.fail("the restore waited")

    results = object_restore.execute(plan)

    assert {result.outcome for result in results.values()} == {ObjectOutcome.PENDING}
    assert "failurePolicy" in results["namespace/shop"].next_step


def test_api_service_waits_for_the_namespace_whose_deletion_it_would_block(
    object_restore: ObjectRestoreHarness,
) -> None:
    object_restore.serve("APIService", "apiservices", group="apiregistration.k8s.io")
    object_restore.create("Namespace/shop", finalizers=["example.com/hold"])
    object_restore.delete("Namespace/shop")

    outcomes = object_restore.restore(NAMESPACE, stored_object("APIService", spec={"service": {"namespace": "shop"}}))

    assert outcomes["apiservice/a"] is ObjectOutcome.PENDING


def test_undecodable_helm_record_is_not_restored_as_uninstalling(object_restore: ObjectRestoreHarness) -> None:
    labels = {"owner": "helm", "status": "uninstalling"}
    record = stored_object("ConfigMap/sh.helm.release.v1.web.v1", labels=labels, data={"release": "YQ=="})
    planner = ReleasePlanner(
        object_restore.plan(record),
        MatchedObjects((record,)),
        server=object_restore.server,
        options=ObjectRestoreOptions(),
    )

    planner.adjust()

    assert planner.plan[record.identity].action is ObjectAction.REFUSED
