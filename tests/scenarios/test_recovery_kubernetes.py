"""After etcd is restored, a recovery verifies that Kubernetes works and reports the checks that it had to skip."""

from __future__ import annotations

import io
from collections.abc import Callable
from dataclasses import replace
from unittest import mock

import pytest

from builders.planning import PlanningHarness
from builders.recovery import NODES, RecoveryHarness
from etcd_dr.cli.output import Screen, draw
from etcd_dr.cli.platforms import platform_cli
from etcd_dr.cli.recovery.result_pages import outcome_page
from etcd_dr.domain.objects.relaxed_webhooks import RelaxedConfiguration
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.execution.journal import EntryKind
from etcd_dr.domain.stale_state import BlockingWebhook
from etcd_dr.errors import ApiDenied, ApiUnreachable, NoUsableMember
from etcd_dr.ports.kubernetes import LeaderLease, ServiceWebhook
from etcd_dr.workflows.recovery.execution.run import RecoveryOutcome
from etcd_dr.workflows.recovery.steps import cluster_steps
from fakes.etcd_database import EtcdDatabase
from fakes.kubernetes import FakeKubernetes

WEBHOOK = BlockingWebhook(
    kind="ValidatingWebhookConfiguration", configuration="policy", place=2, service="policy/webhook", is_missing=True
)
PATCH = "kubectl patch validatingwebhookconfiguration policy"


def api_url(node: str) -> str:
    return f"https://{node}.example:6443"


def test_recovery_ends_by_running_a_test_pod(recovery: RecoveryHarness) -> None:
    """It also clears the old leader leases, restarts the kubelets and deletes the test pod."""
    report = recovery.run().report

    assert report.kubernetes["pod_ran_on"] in NODES
    assert report.recovery_seconds is not None
    assert report.kubernetes_seconds is not None
    assert report.kubernetes_seconds >= report.recovery_seconds
    assert [node.kubelet_restarts for node in recovery.control_plane.nodes] == [
        2,
        2,
        2,
    ]  # before etcd starts, and after
    assert {lease.holder for lease in recovery.kubernetes.leader_leases.values()} == {""}
    assert recovery.kubernetes.trials == {}
    assert len(recovery.kubernetes.deleted_trials) == 1


def test_test_pod_does_not_hide_an_api_server_that_was_not_restarted(recovery: RecoveryHarness) -> None:
    """The leader leases are kept too, because their holders may still be running."""
    report = recovery.run(recovery.plan.model_copy(update={"kubernetes_gap": "api1 keeps running"})).report

    assert report.kubernetes["pod_ran_on"] in NODES
    assert report.kubernetes["not_asked"] == "api1 keeps running"
    assert all(lease.holder for lease in recovery.kubernetes.leader_leases.values())


def test_tolerates_transient_failures_and_keeps_a_new_leader_lease(recovery: RecoveryHarness) -> None:
    """cp2's API server starts slowly. cp1, whose API server should start first, is briefly unreachable."""
    recovery.kubernetes.failures[api_url("cp2")] = [ApiUnreachable("connection refused"), ("poststarthook/rbac",)]
    recovery.control_plane.node("cp1").drop_connection("lift_fence")
    recovery.kubernetes.leader_leases["kube-scheduler"] = new_lease = LeaderLease(
        "kube-scheduler", "new", recovery.kubernetes.write()
    )

    assert recovery.run().report.kubernetes_seconds is not None
    assert recovery.is_recovered()
    assert recovery.kubernetes.leader_leases["kube-scheduler"] == new_lease


def test_restarts_the_kubelet_again_if_the_first_api_server_starts_slowly(recovery: RecoveryHarness) -> None:
    """The kubelet's retry backoff would otherwise delay the first pod."""
    recovery.kubernetes.failures[api_url("cp1")] = [ApiUnreachable("connection refused")] * 60

    assert recovery.run().report.kubernetes["asked"] == "cp1"
    assert [node.kubelet_restarts for node in recovery.control_plane.nodes] == [3, 2, 2]


def test_report_has_fixes_for_an_unresponsive_kubelet_and_a_broken_webhook(recovery: RecoveryHarness) -> None:
    recovery.kubernetes.heartbeat_revisions["worker-7"] = 5
    recovery.kubernetes.unavailable_webhooks = (WEBHOOK,)

    report = recovery.run().report

    assert report.kubernetes["silent_nodes"] == "worker-7"
    assert [line for line in report.afterwards if "worker-7" in line and "--kubeconfig FILE delete node" in line]
    [line] = [line for line in report.afterwards if "policy/webhook" in line]
    assert PATCH in line
    assert "/webhooks/2/failurePolicy" in line


@pytest.mark.parametrize("method", ["restore_plan", "rebuild_plan"])
def test_does_not_wait_for_control_plane_nodes_outside_the_recovery(recovery: RecoveryHarness, method: str) -> None:
    """The data shows one lost node as ready, with a stale endpoint. The other lost node has neither."""
    recovery.kubernetes.add_lost_node("lost1", "10.0.0.8")
    recovery.kubernetes.add_lost_node("lost2", "10.0.0.9")
    recovery.kubernetes.nodes["lost2"] = False
    recovery.kubernetes.missing_endpoints.add("10.0.0.9")

    report = recovery.run(getattr(recovery, method)()).report

    assert report.kubernetes["pod_ran_on"] == "cp1"
    assert report.kubernetes["silent_nodes"] == "lost1, lost2"


@pytest.mark.parametrize("old_domain", ["old.example", "example"], ids=["new-addresses", "reused-addresses"])
def test_finds_new_machines_whose_configured_names_are_the_old_node_names(
    recovery: RecoveryHarness, old_domain: str
) -> None:
    for node in NODES:
        recovery.kubernetes.add_lost_node(node, f"{node}.{old_domain}")
        recovery.kubernetes.register_node(f"new-{node}", f"{node}.example")

    report = recovery.run().report

    assert report.kubernetes["pod_ran_on"] == "new-cp1"
    assert report.kubernetes["silent_nodes"] == "cp1, cp2, cp3"


@pytest.mark.parametrize(
    ("fault", "problem"),
    [
        (lambda kubernetes: kubernetes.nodes.update(cp2=False), "node cp2 is not ready"),
        (lambda kubernetes: kubernetes.heartbeat_revisions.update(cp2=1), "node cp2 is not ready"),
        (lambda kubernetes: kubernetes.missing_endpoints.add("cp2.example"), "node cp2 is not an endpoint"),
        (lambda kubernetes: kubernetes.delete_node("cp2"), "the kubelet on cp2 has not registered"),
    ],
    ids=["not-ready", "no-heartbeat", "no-endpoint", "not-registered"],
)
def test_waits_for_every_recovered_node(
    recovery: RecoveryHarness, fault: Callable[[FakeKubernetes], None], problem: str
) -> None:
    """A healthy node outside the recovery does not count in place of a recovered node."""
    recovery.kubernetes.register_node("other", "10.0.0.7")
    fault(recovery.kubernetes)

    error = recovery.run_expecting_failure()

    assert "await-nodes" in error.message
    assert problem in error.message
    assert "etcd-dr doctor --node cp2" in error.next_step  # The API server of cp1 reported the problem.


def test_reports_a_node_without_an_admin_kubeconfig_as_not_checked(recovery: RecoveryHarness) -> None:
    recovery.control_plane.node("cp3").api = None

    assert str(recovery.run().report.kubernetes["not_asked"]).startswith("cp3: ")


def test_advice_for_lost_machines_is_to_replace_them(planning: PlanningHarness) -> None:
    planning.power_off("cp2", "cp3")
    planning.declare_lost("cp2", "cp3")

    plan = planning.plan()

    advice = "\n".join(plan.afterwards)
    assert plan.method is RecoveryMethod.REBUILD
    assert "lost machine (cp2, cp3)" in advice
    assert "etcd-dr restore --new-node cp2=ADDRESS --new-node cp3=ADDRESS" in advice
    assert "delete node" not in advice
    assert "reachable again" not in advice
    assert "restore point" not in advice


def test_advice_for_lost_machines_without_kubernetes_does_not_mention_it(planning: PlanningHarness) -> None:
    planning.set_platform("systemd")
    planning.power_off("cp2", "cp3")
    planning.declare_lost("cp2", "cp3")

    advice = "\n".join(planning.plan().afterwards)

    assert "install and configure etcd on each new machine" in advice
    assert "delete node" not in advice
    assert "the kubelet and kubeadm" not in advice


def test_error_has_a_fix_for_a_webhook_that_blocks_new_objects(recovery: RecoveryHarness) -> None:
    recovery.kubernetes.unavailable_webhooks = (WEBHOOK.replace(is_missing=False),)
    recovery.kubernetes.create_rejection = 'Internal error occurred: failed calling webhook "a.example"'

    error = recovery.run_expecting_failure()

    assert error.context["is_verified"] is True
    assert PATCH in error.next_step


@pytest.mark.parametrize("node", ["cp1", "cp2"])
def test_api_server_failure_is_not_reported_as_an_etcd_failure(recovery: RecoveryHarness, node: str) -> None:
    """The other API servers still start and the snapshot is still taken, even if the first API server fails."""
    expired = ApiUnreachable("certificate has expired", subject=api_url(node), context={"reason": "certificate"})
    recovery.kubernetes.failures[api_url(node)] = [expired] * (2 if node == "cp1" else 1)
    recovery.control_plane.node(node).writer_logs["kube-apiserver"] = ("x509: certificate has expired",)

    error = recovery.run_expecting_failure()

    assert f"await-api-server-{node}" in error.message
    assert "certificate has expired" in error.message
    assert error.context["is_verified"] is True
    completed_steps = [entry.step for entry in recovery.journal if entry.kind is EntryKind.DONE]
    assert any("take-snapshot" in step for step in completed_steps)
    assert sorted(step.partition("lift-fence-")[2] for step in completed_steps if "lift-fence" in step) == list(NODES)
    assert recovery.resume().report.kubernetes_seconds is not None


def test_firewalled_api_servers_do_not_fail_the_recovery(recovery: RecoveryHarness) -> None:
    for url in map(api_url, NODES):
        recovery.kubernetes.failures[url] = [
            ApiUnreachable("timed out", subject=url, context={"reason": "dropped"})
        ] * 1000

    report = recovery.run().report

    assert report.recovery_seconds is not None
    assert report.kubernetes_seconds is None
    assert all(f"{name}.example:6443" in str(report.kubernetes["not_asked"]) for name in NODES)
    # After the readiness check fails, no other requests are attempted.
    assert {method for _, method in recovery.kubernetes.calls} == {"failing_ready_checks"}


def test_expired_kubeconfig_is_reported_without_failing_the_recovery(recovery: RecoveryHarness) -> None:
    """kubeadm's certificates expire after a year. Waiting does not help, and Kubernetes may still work."""
    for url in map(api_url, NODES):
        recovery.kubernetes.failures[url] = [ApiDenied("Unauthorized", subject=url, context={"status": 401})] * 1000

    assert "kubeadm certs renew admin.conf" in str(recovery.run().report.kubernetes["not_asked"])


def test_recovery_succeeds_if_an_admission_policy_rejects_the_test_pod(recovery: RecoveryHarness) -> None:
    recovery.kubernetes.pod_rejection = "only signed images run here"

    report = recovery.run().report

    assert report.kubernetes["pod_refused"] == "only signed images run here"
    assert report.kubernetes_seconds is None


def test_removes_a_webhook_exemption_that_the_snapshot_contains(recovery: RecoveryHarness) -> None:
    recovery.kubernetes.webhook_exemptions = ("left by the recovery during which the snapshot was taken",)

    recovery.run()

    assert recovery.kubernetes.webhook_exemptions == ()


def test_finishes_with_a_warning_if_the_node_of_a_webhook_does_not_report(recovery: RecoveryHarness) -> None:
    recovery.kubernetes.heartbeat_revisions["worker"] = 5
    recovery.kubernetes.pod_webhook = ServiceWebhook("a.example", WEBHOOK, frozenset({"worker"}))

    outcome = recovery.run()

    assert outcome.report.kubernetes["pod_ran_on"] == "cp1"
    assert outcome.report.kubernetes["pod_avoided_webhook"] == "a.example"
    _, style = next(iter(outcome_page(outcome, report_path="report.md")))
    assert style == "doubtful"


def test_lists_a_webhook_that_the_user_relaxed_to_resume_the_recovery(recovery: RecoveryHarness) -> None:
    recovery.kubernetes.pod_webhook = ServiceWebhook("a.example", WEBHOOK, frozenset({"cp2"}))
    recovery.kubernetes.create_rejection = 'failed calling webhook "a.example"'
    assert PATCH in recovery.run_expecting_failure().next_step
    recovery.kubernetes.create_rejection = ""
    recovery.kubernetes.fail_open_webhooks = (RelaxedConfiguration(("a.example",), PATCH),)

    assert PATCH in recovery.resume().report.afterwards[0]


def test_repeats_the_final_snapshot_if_the_members_are_briefly_overloaded(recovery: RecoveryHarness) -> None:
    results = [NoUsableMember("the connection timed out"), mock.DEFAULT]
    with mock.patch.object(cluster_steps, "take_snapshot", wraps=cluster_steps.take_snapshot, side_effect=results):
        assert recovery.run().report.snapshot["snapshot_id"]


def test_resumes_after_the_kubelet_has_rejected_the_test_pod(recovery: RecoveryHarness) -> None:
    recovery.kubernetes.node_pressure = "The node had condition: [DiskPressure]."

    error = recovery.run_expecting_failure()

    assert "failed on cp1 (The node had condition: [DiskPressure].)" in error.message
    recovery.kubernetes.node_pressure = ""
    assert recovery.resume().report.kubernetes["pod_ran_on"] == "cp1"


def test_stale_api_server_addresses_are_removed_before_an_api_server_starts(recovery: RecoveryHarness) -> None:
    """An address without a lease never expires, so some requests would go to a machine that no longer exists.

    An address that was written after the restore belongs to a running API server.
    """
    database = EtcdDatabase.with_keys(20)
    dead = b"/registry/masterleases/10.0.0.8"
    alive = b"/registry/masterleases/10.0.0.9"
    for key in (dead, alive):
        database.put(key, b"k8s")
    recovery.save_snapshot(database)
    recovery.cluster.history.revision = 1 << 40  # Higher than the bumped revision.
    recovery.cluster.history.put(alive, b"k8s")
    plan = recovery.restore_plan()

    recovery.run(plan)

    assert {dead, alive} & recovery.cluster.history.live_keys() == {alive}
    kinds = [step.kind for step in plan.steps]
    assert kinds.index("verify-cluster") < kinds.index("remove-addresses") < kinds.index("start-ahead")
    assert "10.0.0.8" in plan.steps[kinds.index("remove-addresses")].title


def final_page(outcome: RecoveryOutcome) -> str:
    output = io.StringIO()
    draw(Screen(output), outcome_page(outcome, report_path="report.md"))
    return " ".join(output.getvalue().split())


@pytest.mark.parametrize(
    ("waiting_reason", "expected"),
    [
        (None, "No operator runs in this cluster"),
        ("", "and the operator is ready"),
        ("ImagePullBackOff", "but the operator is not running yet (ImagePullBackOff)"),
    ],
)
def test_result_reports_etcd_kubernetes_and_backups(
    recovery: RecoveryHarness, waiting_reason: str | None, expected: str
) -> None:
    if waiting_reason is not None:
        recovery.kubernetes.run_operator("etcd-dr-1", "cp1", waiting_reason=waiting_reason)

    page = final_page(recovery.run())

    assert "etcd serving requests on 3 members, with matching hashes Kubernetes a test pod ran on" in page
    assert expected in page
    assert ("Check that the etcd-dr operator starts" in page) == bool(waiting_reason)


def test_result_does_not_call_an_unchecked_kubernetes_recovered(recovery: RecoveryHarness) -> None:
    for node in recovery.control_plane.nodes:
        node.api = None

    assert final_page(recovery.run()).startswith("etcd of prod is recovered and verified, but the state of Kubernetes")


@pytest.mark.parametrize("fact", ["missing_workers", "disconnected_workers"])
def test_result_does_not_call_a_cluster_without_its_workers_recovered(recovery: RecoveryHarness, fact: str) -> None:
    outcome = recovery.run()
    report = outcome.report.model_copy(update={"kubernetes": outcome.report.kubernetes | {fact: "worker1, worker2"}})

    page = final_page(replace(outcome, report=report))

    assert page.startswith("the control plane of prod is recovered and verified, but 2 workers have not reported")


def test_wait_and_failure_name_what_is_missing(recovery: RecoveryHarness) -> None:
    recovery.kubernetes.runs_pods = False
    reasons: list[str] = []

    error = recovery.run_expecting_failure(ports=replace(recovery.recovery_ports(), on_wait=reasons.append))

    assert "waiting for kube-controller-manager to create" in reasons[0]
    assert "etcd has been verified and is serving requests, but Kubernetes has not been verified" in error.next_step


@pytest.mark.parametrize("creates_cluster", [True, False])
def test_failure_warns_against_an_abort_only_if_it_discards_writes(recovery: RecoveryHarness, creates_cluster: bool):
    recovery.kubernetes.runs_pods = False

    error = recovery.run_expecting_failure(recovery.rebuild_plan() if creates_cluster else recovery.join_plan())

    assert error.next_step.count("has been verified") == 1
    assert ("Aborting now discards all writes" in error.next_step) == creates_cluster
    statement = platform_cli("static-pod").describe_abort(recovery.position, is_serving=lambda: True)
    assert ("loses all writes" in statement) == creates_cluster


@pytest.mark.parametrize(("failing_call", "was_served"), [("place_data", False), ("lift_fence", True)])
def test_abort_restarts_kubelets_that_read_the_recovered_data(recovery: RecoveryHarness, failing_call, was_served):
    recovery.run_until_node_fails(failing_call)
    expected = [node.kubelet_restarts + was_served for node in recovery.control_plane.nodes]

    warnings = recovery.abort().warnings

    assert [node.kubelet_restarts for node in recovery.control_plane.nodes] == expected
    assert any("Restart the kubelet on each worker" in warning for warning in warnings) is was_served
