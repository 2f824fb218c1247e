"""After etcd serves, a recovery goes on until Kubernetes works, and says what it could not see."""

from __future__ import annotations

from pathlib import Path

import pytest

from builders.recovery import NODES, RecoveryHarness
from etcd_dr.domain.recovery.journal import EntryKind
from etcd_dr.domain.stale_state import BlockingWebhook
from etcd_dr.errors import ApiDenied, ApiUnreachable
from etcd_dr.ports.kubernetes import LeaderLease
from fakes.etcd_database import EtcdDatabase

WEBHOOK = BlockingWebhook(
    kind="ValidatingWebhookConfiguration", configuration="policy", place=2, service="policy/webhook", is_missing=True
)
PATCH = "kubectl patch validatingwebhookconfiguration policy"


@pytest.fixture
def world(tmp_path: Path) -> RecoveryHarness:
    return RecoveryHarness(tmp_path)


def url(node: str) -> str:
    return f"https://{node}.example:6443"


def test_recovery_ends_with_a_pod_that_ran(world: RecoveryHarness) -> None:
    """Leaders of before the disaster are not waited for, kubelets were restarted, and nothing of the trial stays."""
    report = world.run().report

    assert report.kubernetes["pod_ran_on"] in NODES
    assert report.recovery_seconds is not None
    assert report.kubernetes_seconds is not None
    assert report.kubernetes_seconds >= report.recovery_seconds
    assert [node.kubelet_restarts for node in world.plane.nodes] == [2, 2, 2]  # before etcd starts, and after
    assert {lead.holder for lead in world.kubernetes.leads.values()} == {""}
    assert (world.kubernetes.trials, len(world.kubernetes.deleted)) == ({}, 1)


def test_what_passes_by_itself_holds_up_nobody(world: RecoveryHarness) -> None:
    """A server refuses and then has no roles yet; the node that is to go ahead vanishes; a new leader is left alone."""
    world.kubernetes.failing[url("cp2")] = [ApiUnreachable("connection refused"), ("poststarthook/rbac",)]
    world.plane.node("cp1").vanish("lift_fence")
    world.kubernetes.leads["kube-scheduler"] = new = LeaderLease("kube-scheduler", "new", world.kubernetes.write())

    assert world.run().report.kubernetes_seconds is not None
    assert world.is_recovered()
    assert world.kubernetes.leads["kube-scheduler"] == new


def test_kubelet_is_restarted_once_more_where_the_first_server_was_long_in_coming(world: RecoveryHarness) -> None:
    """By then it asks for the API so rarely that the first pod would wait for it."""
    world.kubernetes.failing[url("cp1")] = [ApiUnreachable("connection refused")] * 60

    assert world.run().report.kubernetes["asked"] == "cp1"
    assert [node.kubelet_restarts for node in world.plane.nodes] == [3, 2, 2]


def test_silent_kubelet_and_webhook_that_leads_nowhere_are_named_with_their_remedies(world: RecoveryHarness) -> None:
    world.kubernetes.heard["worker-7"] = 5
    world.kubernetes.closed_webhooks = (WEBHOOK,)

    report = world.run().report

    assert report.kubernetes["silent_nodes"] == "worker-7"
    assert [line for line in report.afterwards if "worker-7" in line and "--kubeconfig FILE delete node" in line]
    [line] = [line for line in report.afterwards if "policy/webhook" in line]
    assert PATCH in line
    assert "/webhooks/2/failurePolicy" in line


def test_webhook_that_keeps_new_objects_out_is_named_by_the_step_that_fails(world: RecoveryHarness) -> None:
    world.kubernetes.closed_webhooks = (WEBHOOK.replace(is_missing=False),)
    world.kubernetes.refuses = 'Internal error occurred: failed calling webhook "a.example"'

    failed = world.fail()

    assert failed.context["is_verified"] is True
    assert PATCH in failed.next_step


@pytest.mark.parametrize("node", ["cp1", "cp2"])
def test_server_that_cannot_start_is_named_and_not_taken_for_the_fault_of_etcd(
    world: RecoveryHarness, node: str
) -> None:
    """The others start and the snapshot is taken all the same, also where it is the first one, which goes ahead."""
    expired = ApiUnreachable("certificate has expired", subject=url(node), context={"reason": "certificate"})
    world.kubernetes.failing[url(node)] = [expired] * (2 if node == "cp1" else 1)
    world.plane.node(node).writer_logs["kube-apiserver"] = ("x509: certificate has expired",)

    failed = world.fail()

    assert f"await-api-server-{node}" in failed.message
    assert "certificate has expired" in failed.message
    assert failed.context["is_verified"] is True
    done = [entry.step for entry in world.journal if entry.kind is EntryKind.DONE]
    assert any("take-snapshot" in step for step in done)
    assert sorted(step.partition("lift-fence-")[2] for step in done if "lift-fence" in step) == list(NODES)
    assert world.resume().report.kubernetes_seconds is not None


def test_server_behind_a_firewall_is_no_failure(world: RecoveryHarness) -> None:
    for at in map(url, NODES):
        world.kubernetes.failing[at] = [ApiUnreachable("timed out", subject=at, context={"reason": "dropped"})] * 1000

    report = world.run().report

    assert report.recovery_seconds is not None
    assert report.kubernetes_seconds is None
    assert all(f"{name}.example:6443" in str(report.kubernetes["not_asked"]) for name in NODES)
    assert {call.partition(" ")[2] for call in world.kubernetes.asked} == {"unready"}  # found out once, and not again


def test_kubeconfig_that_has_expired_is_named_and_no_failure(world: RecoveryHarness) -> None:
    """kubeadm's certificates end after a year; waiting does not help, and Kubernetes may work all the same."""
    for at in map(url, NODES):
        world.kubernetes.failing[at] = [ApiDenied("Unauthorized", subject=at, context={"status": 401})] * 1000

    assert "kubeadm certs renew admin.conf" in str(world.run().report.kubernetes["not_asked"])


def test_cluster_that_admits_no_such_pod_counts_as_recovered(world: RecoveryHarness) -> None:
    world.kubernetes.policy = "only signed images run here"

    report = world.run().report

    assert (report.kubernetes["pod_refused"], report.kubernetes_seconds) == ("only signed images run here", None)


def test_addresses_that_no_lease_removes_are_gone_before_an_api_server_starts(world: RecoveryHarness) -> None:
    """A part of all requests would go to a machine that is no more. What was written since belongs to one that runs."""
    database = EtcdDatabase.of_keys(20)
    dead, alive = b"/registry/masterleases/10.0.0.8", b"/registry/masterleases/10.0.0.9"
    for key in (dead, alive):
        database.put(key, b"k8s")
    world.save(database)
    world.cluster.history.revision = 1 << 40  # beyond the raised one
    world.cluster.history.put(alive, b"k8s")
    plan = world.restore_plan()

    world.run(plan)

    assert {dead, alive} & world.cluster.history.live_keys() == {alive}
    order = [step.kind for step in plan.steps]
    assert order.index("verify-cluster") < order.index("remove-addresses") < order.index("start-ahead")
    assert "10.0.0.8" in plan.steps[order.index("remove-addresses")].title
