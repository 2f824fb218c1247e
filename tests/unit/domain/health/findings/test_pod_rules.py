"""The findings that `status health` and `doctor` report for etcd in a StatefulSet."""

from __future__ import annotations

import re
from dataclasses import replace

import pytest

from builders.findings import assert_finding, outlines, warning
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.findings.evaluation import evaluate
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.pods.reports import with_statefulset
from etcd_dr.domain.pods.statefulset import StatefulSetReport
from etcd_dr.errors import ApiDenied
from etcd_dr.workflows.pods.observe import PodsObserver
from fakes.catalog import catalog_of, snapshot
from fakes.clock import START_TIME, FakeClock
from fakes.host_observations import HOST_EXAMPLES, with_third_node
from fakes.observations import healthy
from fakes.statefulset import StatefulSetDocuments


def replace_volumes(documents: StatefulSetDocuments, *pods: str) -> None:
    """Give each pod a new PVC and volume, and delete its old volume."""
    for pod in pods:
        del documents.volumes[documents.claims.pop(f"data-{pod}")["spec"]["volumeName"]]
        documents.make_claim(pod, f"new-{pod}", days=0.1)


def evaluate_with_health_and_doctor(documents: StatefulSetDocuments) -> tuple[Finding, ...]:
    """Return the findings of `status health`, and assert that `doctor` reports the same."""
    report = documents.report()
    health_findings = evaluate(ClusterCheck(healthy(), platform_state=ProbeResult(report)))
    doctor_findings = evaluate(
        HostsObservation(START_TIME, "pods", (with_statefulset(NodeReport("etcd-0", addresses=None), report),))
    )
    assert outlines(doctor_findings) == outlines(health_findings)
    return health_findings


def test_healthy_statefulset_has_no_findings() -> None:
    documents = StatefulSetDocuments()

    findings = evaluate_with_health_and_doctor(documents)

    assert findings == ()


def test_reports_a_volume_that_is_deleted_with_its_pvc() -> None:
    documents = StatefulSetDocuments()
    documents.volumes["pv-1"]["spec"]["persistentVolumeReclaimPolicy"] = "Delete"

    findings = evaluate_with_health_and_doctor(documents)

    assert len(findings) == 1
    assert_finding(findings, "statefulset.reclaim_delete", Severity.WARNING)
    assert "kubectl patch pv pv-1 -p" in findings[0].next_step


def test_reports_pvcs_that_are_deleted_on_scale_down() -> None:
    documents = StatefulSetDocuments()
    documents.spec["persistentVolumeClaimRetentionPolicy"] = {"whenScaled": "Delete"}

    findings = evaluate_with_health_and_doctor(documents)

    assert len(findings) == 1
    assert_finding(findings, "statefulset.deletes_claims", Severity.WARNING)
    assert '{"whenScaled":"Retain"}' in findings[0].next_step


def test_reports_ordered_startup_with_a_probe_that_needs_quorum() -> None:
    documents = StatefulSetDocuments()
    documents.spec["podManagementPolicy"] = "OrderedReady"
    documents.container["readinessProbe"] = {"httpGet": {"path": "/readyz"}}

    findings = evaluate_with_health_and_doctor(documents)

    assert len(findings) == 1
    assert_finding(findings, "statefulset.ordered_probe", Severity.WARNING)
    assert "--cascade=orphan" in findings[0].next_step


def test_accepts_ordered_startup_with_a_serializable_probe() -> None:
    documents = StatefulSetDocuments()
    documents.spec["podManagementPolicy"] = "OrderedReady"
    documents.container["readinessProbe"] = {"httpGet": {"path": "/health?serializable=true"}}

    findings = evaluate_with_health_and_doctor(documents)

    assert findings == ()


def test_accepts_parallel_startup_with_a_probe_that_needs_quorum() -> None:
    documents = StatefulSetDocuments()
    documents.container["readinessProbe"] = {"httpGet": {"path": "/readyz"}}

    findings = evaluate_with_health_and_doctor(documents)

    assert findings == ()


def test_reports_bitnami_disaster_recovery() -> None:
    documents = StatefulSetDocuments()
    documents.container["env"] = [{"name": "ETCD_DISASTER_RECOVERY", "value": "yes"}]

    findings = evaluate_with_health_and_doctor(documents)

    assert len(findings) == 1
    assert_finding(findings, "statefulset.disaster_recovery", Severity.WARNING)
    assert "OnDelete" in findings[0].next_step


def test_reports_a_data_directory_without_a_pvc() -> None:
    documents = StatefulSetDocuments()
    documents.spec["volumeClaimTemplates"] = []

    findings = evaluate_with_health_and_doctor(documents)

    assert len(findings) == 1
    assert_finding(findings, "statefulset.no_volume", Severity.WARNING)
    assert "/data/etcd is not on a persistent volume" in findings[0].summary


def test_reports_a_wal_directory_outside_the_pvc() -> None:
    documents = StatefulSetDocuments()
    documents.container["command"].append("--wal-dir=/wal")

    findings = evaluate_with_health_and_doctor(documents)

    assert len(findings) == 1
    assert_finding(findings, "statefulset.no_volume", Severity.WARNING)
    assert "/wal is not on a persistent volume" in findings[0].summary


def test_reports_blocked_pod_scheduling() -> None:
    documents = StatefulSetDocuments()
    documents.block_scheduling()
    documents.make_pod("etcd-1")

    findings = evaluate_with_health_and_doctor(documents)

    assert outlines(findings) == [warning("statefulset.held"), warning("pod.gated", "etcd-1")]
    assert_finding(findings, "statefulset.held", Severity.WARNING)
    assert_finding(findings, "pod.gated", Severity.WARNING, member="etcd-1")
    assert "etcd-dr recover unblock-pods" in findings[0].next_step


def test_reports_a_released_volume() -> None:
    documents = StatefulSetDocuments()
    documents.make_claim("etcd-2", "new", days=0.1)

    findings = evaluate_with_health_and_doctor(documents)

    assert len(findings) == 1
    assert_finding(findings, "statefulset.released_volume", Severity.WARNING)
    assert "pv-2 is Released" in findings[0].summary


def test_volume_that_a_recovery_replaced_is_only_a_note() -> None:
    documents = StatefulSetDocuments()
    documents.make_claim("etcd-2", "new", days=0.1)
    documents.volumes["pv-2"]["metadata"]["annotations"] = {"etcd-dr.io/given-up": "replaced"}

    findings = evaluate_with_health_and_doctor(documents)

    assert_finding(findings, "statefulset.released_volume", Severity.INFO)


def test_reports_that_most_pvcs_are_new() -> None:
    documents = StatefulSetDocuments()
    replace_volumes(documents, "etcd-1", "etcd-2")

    findings = evaluate_with_health_and_doctor(documents)

    assert len(findings) == 1
    assert_finding(findings, "statefulset.began_anew", Severity.WARNING)
    assert "etcd-dr recover block-pods" in findings[0].next_step


def test_accepts_one_replaced_pvc() -> None:
    documents = StatefulSetDocuments()
    replace_volumes(documents, "etcd-1")

    findings = evaluate_with_health_and_doctor(documents)

    assert findings == ()


def test_reports_a_pvc_that_is_being_deleted() -> None:
    documents = StatefulSetDocuments()
    documents.claims["data-etcd-0"]["metadata"]["deletionTimestamp"] = "now"

    findings = evaluate_with_health_and_doctor(documents)

    assert len(findings) == 1
    assert_finding(findings, "statefulset.claim_deleted", Severity.CRITICAL)
    assert "patch pv pv-0" in findings[0].next_step


def test_reports_a_statefulset_that_is_scaled_to_zero() -> None:
    documents = StatefulSetDocuments()
    documents.spec["replicas"] = 0

    findings = evaluate_with_health_and_doctor(documents)

    assert len(findings) == 1
    assert_finding(findings, "statefulset.missing", Severity.CRITICAL)
    assert "scaled to 0" in findings[0].summary


def test_reports_a_missing_pod() -> None:
    documents = StatefulSetDocuments()
    documents.spec["podManagementPolicy"] = "OrderedReady"
    documents.pods.pop("etcd-2")

    findings = evaluate_with_health_and_doctor(documents)

    assert len(findings) == 1
    assert_finding(findings, "pod.missing", Severity.WARNING, member="etcd-2")
    assert "after the preceding pods are ready" in findings[0].summary


def test_reports_an_image_pull_error() -> None:
    documents = StatefulSetDocuments()
    documents.make_pod("etcd-0", waiting={"reason": "ErrImagePull", "message": "denied"})

    findings = evaluate_with_health_and_doctor(documents)

    assert len(findings) == 1
    assert_finding(findings, "pod.pending", Severity.WARNING, member="etcd-0")
    assert "ErrImagePull: denied" in findings[0].summary


def test_reports_a_crash_loop() -> None:
    documents = StatefulSetDocuments()
    documents.make_pod("etcd-0", waiting={"reason": "CrashLoopBackOff"})

    findings = evaluate_with_health_and_doctor(documents)

    assert len(findings) == 1
    assert_finding(findings, "pod.crash_loop", Severity.CRITICAL, member="etcd-0")
    assert "-n shop logs etcd-0 -c etcd --previous" in findings[0].next_step


def test_reports_a_pod_that_is_stuck_terminating() -> None:
    documents = StatefulSetDocuments()
    documents.pods["etcd-1"]["metadata"]["deletionTimestamp"] = "2026-08-20T02:50:00Z"

    findings = evaluate_with_health_and_doctor(documents)

    assert len(findings) == 1
    assert_finding(findings, "pod.node_silent", Severity.WARNING, member="etcd-1")
    assert "confirm that the machine is powered off" in findings[0].next_step


def test_accepts_a_terminating_pod_within_its_grace_period() -> None:
    documents = StatefulSetDocuments()
    documents.pods["etcd-1"]["metadata"]["deletionTimestamp"] = "2026-08-20T03:00:10Z"

    findings = evaluate_with_health_and_doctor(documents)

    assert findings == ()


@pytest.mark.parametrize(
    ("snapshot_revision", "severity"),
    [
        pytest.param(900, Severity.INFO, id="data was restored"),
        pytest.param(5000, Severity.WARNING, id="data is missing"),
    ],
)
def test_new_pvcs_are_a_warning_only_if_data_is_missing(snapshot_revision: int, severity: Severity) -> None:
    facts = SnapshotFacts("store", catalog_of(snapshot("2026-08-19T03:00:00Z", revision=snapshot_revision)))
    documents = StatefulSetDocuments()
    replace_volumes(documents, "etcd-0", "etcd-1")

    findings = evaluate(ClusterCheck(healthy(), snapshots=facts, platform_state=ProbeResult(documents.report())))

    assert_finding(findings, "statefulset.began_anew", severity)


def as_pod(node: NodeReport, name: str) -> NodeReport:
    """Return the report without the host information that a temporary utility pod cannot read."""
    blank = NodeReport(name, addresses=None)
    return replace(
        with_statefulset(replace(node, name=name), StatefulSetDocuments().report()),
        fences=(),
        manifests=blank.manifests,
        manifests_dir=blank.manifests_dir,
        misplaced_manifests={},
        apiserver_flag_error="",
        containers=blank.containers,
        unit=blank.unit,
        listening=blank.listening,
        clock=blank.clock,
        kubelet=blank.kubelet,
        runtime_units=blank.runtime_units,
        kubelet_log=blank.kubelet_log,
    )


UNINSPECTED_CLAIM = with_third_node("pods", unknown_reason="the utility pod has no image")


def test_a_pvc_that_cannot_be_inspected_is_reported_with_the_reason() -> None:
    pod = as_pod(UNINSPECTED_CLAIM.nodes[2], "etcd-2")

    findings = evaluate(replace(UNINSPECTED_CLAIM, nodes=(pod,)))

    [finding] = [finding for finding in findings if finding.code == "pod.claim_unseen"]
    assert (finding.severity, finding.member) == ("warning", "etcd-2")
    assert "the utility pod has no image" in finding.summary
    assert "get events" in finding.next_step


def test_hints_for_pods_contain_no_host_commands_or_placeholders() -> None:
    for code, observation in (HOST_EXAMPLES | {"pod.claim_unseen": UNINSPECTED_CLAIM}).items():
        nodes = tuple(as_pod(node, f"etcd-{index}") for index, node in enumerate(observation.nodes))

        findings = evaluate(replace(observation, platform="pods", nodes=nodes))

        hints = " ".join(finding.next_step for finding in findings)
        assert not re.findall(r"systemctl|journalctl|crictl|ssh |kubeadm|chown|NAMESPACE|POD|\{[a-z_]+\}", hints), code


def test_volumes_are_reread_when_pvcs_change_and_an_api_denial_is_informational() -> None:
    documents = StatefulSetDocuments()
    requested_volumes: list[bool] = []
    is_denied = False

    def read(*, with_volumes: bool) -> StatefulSetReport:
        requested_volumes.append(with_volumes)
        if is_denied:
            raise ApiDenied("forbidden")
        return replace(documents.report(), claims=dict(documents.claims))

    observer = PodsObserver(read, FakeClock(), wait_seconds=60)

    def observe() -> ProbeResult[StatefulSetReport]:
        wait_for_result = observer.start()
        return wait_for_result()

    observe()
    observe()
    assert requested_volumes == [True, False]

    replace_volumes(documents, "etcd-1")
    observe()
    assert requested_volumes[2:] == [False, True]

    is_denied = True
    findings = evaluate(ClusterCheck(healthy(), platform_state=observe()))
    assert requested_volumes[4:] == [False]
    assert len(findings) == 1
    assert_finding(findings, "statefulset.unread", Severity.INFO)
