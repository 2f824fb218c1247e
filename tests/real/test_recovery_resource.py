"""EtcdRecovery on a real API server, with the chart's CRD and RBAC rules. The nodes are fakes."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from builders.recovery import RecoveryHarness
from etcd_dr.adapters.kubernetes.requests import KubernetesRequestApi
from etcd_dr.adapters.pods.statefulset import StatefulSetApi, require_recovery_permissions
from etcd_dr.domain.operator.requests import RequestPhase, RequestResource, RequestStatus
from etcd_dr.errors import ApiDenied
from fakes.polling import eventually
from real.chart_namespace import ChartNamespace, apply_chart_resources
from real.peers.kube_apiserver import KubeApiserver
from scenarios.recovery_controller import ControllerDriver, spec_patches

pytestmark = pytest.mark.suite("integration")

PODS = 'config.clusters[0].control_plane={"platform": "pods", "pods": {"statefulset": "etcd"}}'


@pytest.fixture(scope="module")
def site(kube_apiserver: KubeApiserver, stock_program: Callable[[str], Path]) -> Iterator[ChartNamespace]:
    namespace = kube_apiserver.make_namespace("recovery")
    values = ("--set-json", PODS, "--set=recovery.enabled=true")
    site = apply_chart_resources(kube_apiserver, namespace, *values, stock_program=stock_program)
    site.kubectl("wait", "--for=condition=Established", "crd/etcdrecoveries.etcd-dr.io")
    eventually(lambda: "etcdrecoveries" in str(site.admin.get("/apis/etcd-dr.io/v1alpha1")))
    with closing(site.admin), closing(site.account):
        yield site


def patch_spec(site: ChartNamespace, spec: dict[str, object]) -> None:
    site.kubectl("patch", "etcdrecovery", "night", "--type", "merge", "-p", json.dumps({"spec": spec}))


def test_user_corrects_approves_and_retries_a_recovery_with_kubectl(
    site: ChartNamespace, recovery: RecoveryHarness
) -> None:
    """The API server prunes fields that the CRD lacks, so every status must read back exactly as it was written."""
    api = KubernetesRequestApi(site.account, now=recovery.clock.now, holder="pod")
    driver = ControllerDriver(recovery, api)
    update_status = api.update_status
    sent_details = []
    stored_details = []

    def record_status(request: RequestResource, status: RequestStatus) -> RequestResource:
        updated = update_status(request, status)
        sent_details.append(status.recovery)
        stored_details.append(updated.recovery)
        return updated

    api.update_status = record_status

    body = {"apiVersion": "etcd-dr.io/v1alpha1", "kind": "EtcdRecovery", "metadata": {"name": "night"}}
    site.admin.create(site.path("etcdrecoveries"), body | {"spec": {"cluster": "prod", "way": "magic"}})
    driver.reconcile()
    assert driver.request.failure.message.startswith("spec.way: must be one of: ")

    patch_spec(site, {"way": None, "hold": True})
    driver.reconcile()
    driver.assert_phase(RequestPhase.AWAITING_APPROVAL)

    # The operator cannot approve its own plan.
    with pytest.raises(ApiDenied):
        site.account.merge(site.path("etcdrecoveries", "night"), {"spec": {"approved": driver.details.plan.digest}})

    # A plan option that changes during the run has no effect.
    driver.on_next_etcd_start(lambda: patch_spec(site, {"noBump": True}))
    recovery.control_plane.node("cp2").drop_connection("place_data")
    approval = spec_patches(driver.details.next_step)[0]
    patch_spec(site, approval)
    driver.reconcile()
    driver.assert_phase(RequestPhase.FAILED, error_code="recovery.step_failed")

    retry, _abort = spec_patches(driver.details.next_step)
    patch_spec(site, retry)
    driver.reconcile()

    steps = len(recovery.plan.steps)
    row = site.kubectl("get", "erec").splitlines()[1].split()
    assert row[:6] == ["night", "prod", "Completed", "lost-for-good", "restore", f"{steps}/{steps}"]
    assert recovery.is_recovered()
    assert stored_details == sent_details
    assert {"AwaitingApproval", "StepFailed", "Completed"} <= set(site.kubectl("get", "events").split())


@pytest.mark.suite("kubernetes")
def test_permission_error_explains_how_to_bind_the_recovery_role(site: ChartNamespace) -> None:
    with pytest.raises(ApiDenied) as denied:
        require_recovery_permissions(StatefulSetApi(site.account, "etcd"))

    assert "recovery.bind=true" in denied.value.next_step
