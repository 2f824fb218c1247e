"""EtcdRecovery on a real API server, with the chart's definition and rights; the nodes are fakes."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from etcd_dr.adapters.kubernetes.requests import KubernetesRequestApi, require_recovery_permissions
from etcd_dr.adapters.kubernetes.statefulset import StatefulSetApi
from etcd_dr.errors import ApiDenied
from fakes.until import until
from real.kube_site import KubeSite, make_site
from real.peers.kube_apiserver import KubeApiserver
from rows import bend
from scenarios.requested_recovery_world import RequestedRecovery

PODS = 'config.clusters[0].control_plane={"platform": "pods", "pods": {"statefulset": "etcd"}}'


class OnServer(RequestedRecovery):
    def __init__(self, directory: Path, site: KubeSite) -> None:
        super().__init__(directory)
        self.site, self.api = site, KubernetesRequestApi(site.account, now=self.clock.now, holder="pod")

    def say(self, **words: object) -> None:
        self.site.kubectl("patch", "etcdrecovery", "night", "--type", "merge", "-p", json.dumps({"spec": words}))


@pytest.fixture(scope="module")
def site(kube_apiserver: KubeApiserver, stock_program: Callable[[str], Path]) -> Iterator[KubeSite]:
    namespace, values = kube_apiserver.make_namespace("recovery"), ("--set-json", PODS, "--set=recovery.enabled=true")
    site = make_site(kube_apiserver, namespace, *values, stock_program=stock_program)
    site.kubectl("wait", "--for=condition=Established", "crd/etcdrecoveries.etcd-dr.io")
    until(lambda: "etcdrecoveries" in str(site.admin.get("/apis/etcd-dr.io/v1alpha1")))
    with closing(site.admin), closing(site.account):
        yield site


def test_person_corrects_approves_and_resumes_with_kubectl(site: KubeSite, tmp_path: Path) -> None:
    """The server prunes what the definition lacks: nothing that the operator writes is lost, and nothing old stays."""
    world, written = OnServer(tmp_path, site), []
    update = world.api.update_status
    world.api.update_status = lambda *said: written.append((said[1], now := update(*said))) or now
    body = {"apiVersion": "etcd-dr.io/v1alpha1", "kind": "EtcdRecovery", "metadata": {"name": "night"}}
    site.admin.create(site.path("etcdrecoveries"), body | {"spec": {"cluster": "prod", "way": "magic"}})

    assert bend(world, "settle").request.failure.message.startswith("spec.way: must be one of: ")
    assert bend(world, "say way=None hold=True; settle").stands == "AwaitingApproval"
    with pytest.raises(ApiDenied):
        site.account.merge(site.path("etcdrecoveries", "night"), {"spec": {"approved": world.answer.plan.digest}})
    world.orders["start"] = lambda: world.say(noBump=True)  # written in the middle: too late to count
    world.plane.node("cp2").vanish("place_data")
    assert bend(world, "paste").stands == "Failed recovery.step_failed"
    world.paste()

    steps = len(world.plan.steps)
    row = site.kubectl("get", "erec").splitlines()[1].split()
    assert row[:6] == ["night", "prod", "Completed", "lost-for-good", "restore", f"{steps}/{steps}"]
    assert world.is_recovered()
    assert [status.recovery for status, _ in written] == [read.recovery for _, read in written]
    assert {"AwaitingApproval", "StepFailed", "Completed"} <= set(site.kubectl("get", "events").split())


def test_everyday_account_is_told_how_it_gets_the_rights_of_a_recovery(site: KubeSite) -> None:
    with pytest.raises(ApiDenied) as denied:
        require_recovery_permissions(StatefulSetApi(site.account, "etcd"))

    assert "recovery.bind=true" in denied.value.next_step
