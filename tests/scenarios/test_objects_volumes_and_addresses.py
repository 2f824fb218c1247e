"""Restored PVCs keep their volumes and restored Services keep their addresses, unless the user approves a change."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Any

import pytest

from builders.object_restore import (
    FORBIDDEN,
    INVALID_SPEC,
    LEADER_CHANGED,
    WEBHOOK_DOWN,
    ObjectRestoreHarness,
    assert_all_created,
    not_created,
)
from etcd_dr.domain.objects.plan import ObjectAction, ObjectOutcome, ObjectRestoreReport
from etcd_dr.domain.objects.rules import RestoreApproval
from etcd_dr.domain.objects.stored import StoredObject
from etcd_dr.hints import hint_commands
from etcd_dr.workflows.objects.claims import verify_claims
from fakes.object_server import api_error
from fakes.objects import owned_object, stored_object

PVC_REFERENCE = "PersistentVolumeClaim/data-db-0"
PVC_NAME = "persistentvolumeclaim/data-db-0"
PVC = stored_object(PVC_REFERENCE, labels={"app": "shop"}, spec={"volumeName": "v1"})
TEMPLATES = {"volumeClaimTemplates": [{"metadata": {"name": "data"}}]}
STATEFUL_SET = stored_object("StatefulSet/db", spec={"replicas": 1, **TEMPLATES})
CLAIM_REF = {"kind": "PersistentVolumeClaim", "namespace": "shop", "name": "data-db-0"}


@pytest.fixture
def shop() -> ObjectRestoreHarness:
    """Return a harness in which the namespace `shop` exists."""
    harness = ObjectRestoreHarness()
    harness.create("Namespace/shop")
    return harness


def create_volume(shop: ObjectRestoreHarness, uid: str = "old") -> None:
    shop.create("PersistentVolume/v1", spec={"claimRef": {**CLAIM_REF, "uid": uid, "resourceVersion": "5"}})


def volume_claim_ref(shop: ObjectRestoreHarness) -> dict[str, str]:
    return dict(shop.live("PersistentVolume/v1")["spec"]["claimRef"])


def test_pvc_without_its_volume_requires_approval(shop: ObjectRestoreHarness) -> None:
    unapproved = shop.plan_entry(PVC)
    assert unapproved.action is ObjectAction.ASK
    assert unapproved.required_approval is RestoreApproval.EMPTY_VOLUMES
    assert shop.restore(PVC) == {}

    shop.restore(PVC, allowed=RestoreApproval.EMPTY_VOLUMES)

    assert "volumeName" not in shop.live(PVC_REFERENCE)["spec"]


def test_rebinds_the_volume_to_the_restored_pvc(shop: ObjectRestoreHarness) -> None:
    """Without the PVC's new UID, the volume would stay `Released`."""
    create_volume(shop)

    assert shop.restore(PVC) == {PVC_NAME: ObjectOutcome.CREATED}
    assert shop.live(PVC_REFERENCE)["spec"]["volumeName"] == "v1"
    assert volume_claim_ref(shop) == {**CLAIM_REF, "uid": shop.live(PVC_REFERENCE)["metadata"]["uid"]}


def test_creates_the_pvc_even_if_patching_its_volume_is_forbidden(shop: ObjectRestoreHarness) -> None:
    create_volume(shop)
    shop.server.fail(FORBIDDEN, call="merge")

    assert shop.restore(PVC) == {PVC_NAME: ObjectOutcome.CREATED}


def test_command_to_bind_a_volume_is_given_if_patching_is_forbidden(shop: ObjectRestoreHarness) -> None:
    create_volume(shop)
    shop.server.fail(FORBIDDEN, call="merge")
    plan = shop.plan(PVC)

    result = shop.execute(plan)[PVC_NAME]

    [command] = hint_commands(result.next_step)
    assert ObjectRestoreReport("here", (result.planned,), (result,)).exit_status == 1
    assert command.startswith("kubectl patch pv v1 -p ")
    assert shop.live(PVC_REFERENCE)["metadata"]["uid"] in command


def test_rebinds_a_lost_pvc_but_reverts_its_changes_only_on_request(shop: ObjectRestoreHarness) -> None:
    """Rebinding needs no approval, because it does not modify the PVC."""
    create_volume(shop)
    uid = shop.create(PVC_REFERENCE, spec={"volumeName": "v1"})["metadata"]["uid"]
    shop.live(PVC_REFERENCE)["status"] = {"phase": "Lost"}

    assert shop.restore(PVC) == {PVC_NAME: ObjectOutcome.EXISTS}
    assert volume_claim_ref(shop)["uid"] == uid
    shop.live(PVC_REFERENCE)["status"] = {"phase": "Bound"}
    assert shop.restore(PVC) == {}
    assert shop.restore(PVC, revert_changed=True) == {PVC_NAME: ObjectOutcome.OVERWRITTEN}
    assert shop.live(PVC_REFERENCE)["metadata"]["labels"] == {"app": "shop"}


def test_reverted_volume_keeps_its_current_claim_ref(shop: ObjectRestoreHarness) -> None:
    """With the old `claimRef`, the volume would be released and its disk deleted."""
    volume = stored_object(
        "PersistentVolume/v1", labels={"tier": "fast"}, spec={"claimRef": {**CLAIM_REF, "uid": "old"}}
    )
    create_volume(shop, uid="new")

    assert shop.plan_entry(volume, revert_changed=True).reason.startswith("metadata.labels")
    assert shop.restore(volume, revert_changed=True) == {"persistentvolume/v1": ObjectOutcome.OVERWRITTEN}
    assert volume_claim_ref(shop)["uid"] == "new"


UNBOUND_PVC = stored_object(PVC_REFERENCE, spec={"accessModes": ["ReadWriteOnce"]})


def restore_and_verify_claim(
    shop: ObjectRestoreHarness, claim: StoredObject = PVC, allowed: RestoreApproval | None = None
) -> ObjectRestoreReport:
    plan = shop.plan(claim, allowed=allowed)
    written = list(shop.execute(plan).values())
    results = verify_claims(
        written, server=shop.server, pause=shop.pause, report_progress=shop.progress_messages.append
    )
    return ObjectRestoreReport("snapshot", plan, results)


def test_waits_until_the_restored_pvc_is_bound(shop: ObjectRestoreHarness) -> None:
    create_volume(shop)
    shop.pause = lambda _: shop.live(PVC_REFERENCE).update(status={"phase": "Bound"})

    assert restore_and_verify_claim(shop).exit_status == 0


def test_fails_if_the_restored_pvc_is_never_bound(shop: ObjectRestoreHarness) -> None:
    create_volume(shop)

    report = restore_and_verify_claim(shop)

    assert report.exit_status == 1
    assert list(hint_commands(report.results[0].next_step)) == ["kubectl describe pvc data-db-0 -n shop"]


def test_fails_if_the_restored_pvc_cannot_be_read(shop: ObjectRestoreHarness) -> None:
    create_volume(shop)
    shop.after_writes(2, lambda: shop.server.fail(FORBIDDEN, call="get", kind="PersistentVolumeClaim"))

    report = restore_and_verify_claim(shop)

    assert report.exit_status == 1
    assert "cannot verify" in report.results[0].detail


def test_fails_if_no_empty_volume_is_provisioned(shop: ObjectRestoreHarness) -> None:
    assert restore_and_verify_claim(shop, allowed=RestoreApproval.EMPTY_VOLUMES).exit_status == 1


@pytest.mark.parametrize("annotations", [{}, {"volume.kubernetes.io/storage-provisioner": "csi.example.com"}])
def test_repeated_restore_fails_while_the_pvc_is_pending(
    shop: ObjectRestoreHarness, annotations: dict[str, str]
) -> None:
    shop.create(PVC_REFERENCE, spec={})
    shop.live(PVC_REFERENCE)["metadata"]["annotations"] = annotations
    shop.live(PVC_REFERENCE)["status"] = {"phase": "Pending"}

    assert restore_and_verify_claim(shop).exit_status == 1


def test_pvc_that_never_had_a_volume_does_not_need_one(shop: ObjectRestoreHarness) -> None:
    assert restore_and_verify_claim(shop, UNBOUND_PVC).exit_status == 0


def test_stateful_set_waits_for_its_pvcs(shop: ObjectRestoreHarness) -> None:
    """Otherwise, it would create PVCs with empty volumes and appear healthy."""
    plan = shop.plan(STATEFUL_SET, UNBOUND_PVC)
    shop.server.fail(WEBHOOK_DOWN, call="create", kind="PersistentVolumeClaim", times=2)

    results = shop.execute(plan)

    assert_all_created(results)
    assert shop.server.written == ["create PersistentVolumeClaim", "create StatefulSet"]


def test_stateful_set_is_not_created_if_its_pvc_is_rejected(shop: ObjectRestoreHarness) -> None:
    """An exhausted quota causes such a rejection."""
    plan = shop.plan(STATEFUL_SET, UNBOUND_PVC)
    shop.server.fail(FORBIDDEN, call="create", kind="PersistentVolumeClaim")

    results = shop.execute(plan)

    assert list(not_created(results).items()) == [
        (PVC_NAME, ObjectOutcome.FAILED),
        ("statefulset/db", ObjectOutcome.FAILED),
    ]
    assert shop.server.written == []


@pytest.mark.parametrize(
    "objects",
    [
        pytest.param([STATEFUL_SET], id="StatefulSet without its PVCs"),
        pytest.param(
            [stored_object("Widget", uid="u1"), owned_object(PVC_REFERENCE, "Widget", spec={"volumeName": "gone"})],
            id="custom resource whose PVC lost its volume",
        ),
    ],
)
def test_starting_a_workload_on_empty_volumes_requires_approval(
    shop: ObjectRestoreHarness, objects: list[StoredObject]
) -> None:
    shop.serve("Widget", "widgets", is_namespaced=True)

    unapproved = shop.plan(*objects)
    approved = shop.plan(*objects, allowed=RestoreApproval.EMPTY_VOLUMES)

    assert [planned.action for planned in unapproved] == [ObjectAction.ASK] * len(objects)
    assert {planned.required_approval for planned in unapproved} == {RestoreApproval.EMPTY_VOLUMES}
    assert [planned.action for planned in approved] == [ObjectAction.CREATE] * len(objects)


@pytest.mark.parametrize(
    "has_stateful_set",
    [pytest.param(True, id="recreated by its StatefulSet"), pytest.param(False, id="recreated by a GitOps tool")],
)
def test_keeps_both_volumes_of_a_recreated_pvc_until_the_user_decides(
    shop: ObjectRestoreHarness, has_stateful_set: bool
) -> None:
    """The new volume may be empty or may already contain data. If freed, the old volume could bind to any other PVC."""
    create_volume(shop)
    plan = shop.plan(PVC)
    recreated = shop.create(PVC_REFERENCE, spec={"volumeName": "new"})
    if has_stateful_set:
        shop.create("StatefulSet/db", spec={"replicas": 2, **TEMPLATES})
    else:
        shop.live(PVC_REFERENCE)["status"] = {"phase": "Bound"}

    result = shop.execute(plan)[PVC_NAME]
    planned = shop.plan_entry(PVC, revert_changed=True)

    assert result.outcome is ObjectOutcome.EXISTS
    assert result.uid == recreated["metadata"]["uid"]
    assert shop.server.written == []
    assert planned.action is ObjectAction.CHANGED
    assert planned.next_step == result.next_step
    assert planned.needs_user_action
    assert "kubectl patch pv v1 new" in result.next_step
    assert "kubectl delete pvc data-db-0 -n shop" in result.next_step
    assert ("kubectl scale statefulset db -n shop --replicas=0" in result.next_step) is has_stateful_set


def service(**spec: Any) -> StoredObject:
    return stored_object("Service", spec={"ports": [{"port": 80}], **spec})


SERVICE = service(clusterIP="10.0.0.7", clusterIPs=["10.0.0.7"])


def assert_requires_new_addresses(harness: ObjectRestoreHarness, stored: StoredObject) -> str:
    """Assert that the Service is created only if new addresses are approved, and return the reason."""
    unapproved = harness.plan_entry(stored)
    approved = harness.plan_entry(stored, allowed=RestoreApproval.NEW_ADDRESSES)
    assert unapproved.action is ObjectAction.ASK
    assert unapproved.required_approval is RestoreApproval.NEW_ADDRESSES
    assert approved.action is ObjectAction.CREATE
    assert approved.allows_new_addresses
    return unapproved.reason


HEALTH_PORT = {"healthCheckNodePort": 32100}
NODE_PORT = {"ports": [{"port": 80, "nodePort": 32100}]}


@pytest.mark.parametrize(
    ("stored_spec", "other_spec"),
    [
        pytest.param({"clusterIP": "10.0.0.7", "clusterIPs": ["10.0.0.7"]}, {"clusterIP": "10.0.0.7"}, id="cluster IP"),
        pytest.param(
            {"clusterIP": "10.0.0.7", "clusterIPs": ["10.0.0.7", "fd00::7"]},
            {"clusterIP": "10.0.0.8", "clusterIPs": ["10.0.0.8", "fd00::7"]},
            id="second cluster IP",
        ),
        pytest.param(HEALTH_PORT, HEALTH_PORT, id="health check port"),
        pytest.param(HEALTH_PORT, NODE_PORT, id="health check port used as a node port"),
        pytest.param(NODE_PORT, HEALTH_PORT, id="node port used as a health check port"),
    ],
)
def test_reports_the_service_that_uses_the_address(
    object_restore: ObjectRestoreHarness, stored_spec: dict[str, Any], other_spec: dict[str, Any]
) -> None:
    object_restore.create("Service/other", namespace="default", spec=other_spec)

    reason = assert_requires_new_addresses(object_restore, service(**stored_spec))

    assert "default/other" in reason


@pytest.mark.parametrize(
    "can_list", [pytest.param(True, id="detected by listing"), pytest.param(False, id="detected by a dry run")]
)
def test_service_with_a_conflicting_ip_gets_a_new_ip_after_approval(
    object_restore: ObjectRestoreHarness, can_list: bool
) -> None:
    object_restore.create("Service/other", namespace="default", spec={"clusterIP": "10.0.0.7"})
    if not can_list:
        object_restore.server.fail(FORBIDDEN, call="list", kind="Service")
    assert_requires_new_addresses(object_restore, SERVICE)

    outcomes = object_restore.restore(SERVICE, allowed=RestoreApproval.NEW_ADDRESSES)

    assert outcomes["service/a"] is ObjectOutcome.CREATED
    assert object_restore.live("Service")["spec"]["clusterIP"] != "10.0.0.7"


FAMILY_FIELDS = {"ipFamilies", "ipFamilyPolicy"}


# The messages are quoted from Kubernetes.
@pytest.mark.parametrize(
    ("status", "message", "kept_fields"),
    [
        pytest.param(
            422,
            "failed to allocate IP 10.0.0.7: provided IP is not in the valid range. The range of valid IPs is",
            FAMILY_FIELDS,
            id="IP out of range",
        ),
        pytest.param(
            422,
            "failed to allocated ip:10.96.0.7 with error:provided IP is not in the valid range.",
            FAMILY_FIELDS,
            id="IP out of range in Kubernetes 1.20",
        ),
        pytest.param(
            422,
            "failed to allocated ip:fd00:10::63eb with error:provided IP is already allocated",
            FAMILY_FIELDS,
            id="IP in use",
        ),
        pytest.param(
            422,
            "spec.ports[0].nodePort: Invalid value: 20000: provided port is not in the valid range",
            FAMILY_FIELDS,
            id="port out of range",
        ),
        pytest.param(
            500,
            "failed to allocate requested HealthCheck NodePort 32617: provided port is already allocated",
            FAMILY_FIELDS,
            id="port in use",
        ),
        pytest.param(
            422,
            'spec.ipFamilies[1]: Invalid value: "IPv6": not configured on this cluster',
            set(),
            id="unsupported IP family",
        ),
    ],
)
def test_address_rejected_by_the_server_requires_approval(
    object_restore: ObjectRestoreHarness, status: int, message: str, kept_fields: set[str]
) -> None:
    fields = {"healthCheckNodePort": 30001, "ipFamilies": ["IPv4", "IPv6"], "ipFamilyPolicy": "RequireDualStack"}
    stored = service(clusterIP="10.0.0.7", clusterIPs=["10.0.0.7", "fd00::7"], **fields)
    plan = object_restore.plan(stored)
    reject_create = partial(object_restore.server.fail, api_error(status, message), call="create", kind="Service")

    # The server rejects the dry run during planning.
    reject_create(times=2)
    assert_requires_new_addresses(object_restore, stored)

    # The server rejects the write, and new addresses are not approved.
    reject_create(times=1)
    result = object_restore.execute(plan)["service/a"]
    assert result.outcome is ObjectOutcome.FAILED
    assert result.required_approval is RestoreApproval.NEW_ADDRESSES
    assert object_restore.names("Service") == []

    # The server rejects the write, and new addresses are approved.
    reject_create(times=1)
    result = object_restore.execute([replace(plan[-1], allows_new_addresses=True)])["service/a"]
    assert result.outcome is ObjectOutcome.CREATED
    assert fields.keys() & object_restore.live("Service")["spec"].keys() == kept_fields


def test_service_keeps_its_address_after_unrelated_errors(shop: ObjectRestoreHarness) -> None:
    """Webhook and server errors can be transient, and a new address does not fix an invalid spec."""
    shop.server.fail(WEBHOOK_DOWN, call="create", kind="Service", times=1)
    plan = [replace(planned, allows_new_addresses=True) for planned in shop.plan(SERVICE)]

    shop.server.fail(INVALID_SPEC, call="create", kind="Service")
    invalid = shop.execute(plan)["service/a"]
    shop.server.clear_faults()
    shop.server.fail(LEADER_CHANGED, call="create", kind="Service", times=1)
    retried = shop.execute(plan)["service/a"]

    assert invalid.outcome is ObjectOutcome.FAILED
    assert invalid.required_approval is None
    assert "spec.type" in invalid.detail
    assert retried.outcome is ObjectOutcome.CREATED
    assert shop.live("Service")["spec"]["clusterIP"] == "10.0.0.7"


@pytest.mark.parametrize(
    ("api_ip", "service_ip", "action"),
    [
        pytest.param("10.96.0.1", "10.100.4.7", ObjectAction.CREATE, id="near the API server IP"),
        pytest.param("10.96.0.1", "10.112.0.7", ObjectAction.ASK, id="beyond the largest allowed range"),
        pytest.param("10.43.0.1", "10.44.0.7", ObjectAction.ASK, id="beyond any range that starts at that IP"),
        pytest.param("10.96.0.1", "10.43.0.7", ObjectAction.ASK, id="below the API server IP"),
        pytest.param("10.96.0.1", "fd00::7", ObjectAction.CREATE, id="different IP family"),
    ],
)
def test_infers_the_service_range_from_the_kubernetes_service(
    object_restore: ObjectRestoreHarness, api_ip: str, service_ip: str, action: ObjectAction
) -> None:
    """The `kubernetes` Service has the first IP of the range.

    A dry run does not check the range in Kubernetes 1.21 and earlier, or in 1.37.
    """
    object_restore.create("Service/kubernetes", namespace="default", spec={"clusterIP": api_ip})

    assert object_restore.plan_entry(service(clusterIP=service_ip)).action is action


@pytest.mark.parametrize(
    ("service_ip", "action"),
    [
        pytest.param("10.43.0.7", ObjectAction.ASK, id="in neither range"),
        pytest.param("10.96.0.7", ObjectAction.CREATE, id="in the first range"),
        pytest.param("10.112.0.7", ObjectAction.CREATE, id="in the second range"),
        pytest.param("fd00::7", ObjectAction.CREATE, id="IP family without a range"),
    ],
)
def test_checks_the_ip_against_service_cidrs(
    object_restore: ObjectRestoreHarness, service_ip: str, action: ObjectAction
) -> None:
    object_restore.serve("ServiceCIDR", "servicecidrs", group="networking.k8s.io")
    for number, cidr in enumerate(["10.96.0.0/24", "10.112.0.0/24"]):
        object_restore.create(
            f"ServiceCIDR/r{number}", apiVersion="networking.k8s.io/v1", namespace="", spec={"cidrs": [cidr]}
        )

    assert object_restore.plan_entry(service(clusterIP=service_ip)).action is action


@pytest.mark.parametrize(
    "can_list", [pytest.param(True, id="listing allowed"), pytest.param(False, id="listing forbidden")]
)
def test_service_in_a_terminating_namespace_does_not_conflict_with_itself(
    shop: ObjectRestoreHarness, can_list: bool
) -> None:
    shop.restore(SERVICE)
    shop.delete("Namespace/shop")
    if not can_list:
        shop.server.fail(FORBIDDEN, call="list", kind="Service")

    assert shop.plan_entry(SERVICE).action is ObjectAction.CREATE
