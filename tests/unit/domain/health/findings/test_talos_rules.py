"""The findings and hints that `doctor` reports for Talos nodes."""

from __future__ import annotations

import re
from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest

from builders.findings import codes_of, first_finding
from etcd_dr.documents.talos import talos_doctor_document
from etcd_dr.domain.cluster import Alarm
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.doctor import DoctorReport
from etcd_dr.domain.health.findings.evaluation import evaluate, finding_codes
from etcd_dr.domain.members.observation import (
    Certificate,
    CertificateRole,
    ClockReading,
    NodeReadiness,
    ProbeResult,
)
from etcd_dr.domain.talos.node_state import (
    CLUSTER_MEMBERS,
    MANIFEST_STATUSES,
    STATIC_POD_STATUSES,
    MountUsage,
    TalosResource,
    TalosVersion,
)
from etcd_dr.domain.talos.observation import TalosObservation
from etcd_dr.errors import AccessDenied, Failure
from etcd_dr.hints import ShellCommand, hint_parts
from fakes.etcd_logs import ETCD_LOGS
from fakes.talos_observations import (
    CRASH,
    CRASH_LOOP,
    DENIED,
    INVALID_POD_LINE,
    MEMBERS,
    MEMBERS_WITH_LEARNER,
    NO_DATA,
    NO_KUBELET,
    NOW,
    PODS,
    PREPARING,
    PREPARING_LINE,
    REMOVED_LINE,
    TALOS_EXAMPLES,
    WITHOUT_QUORUM,
    etcd_service,
    etcd_with_events,
    kubelet_json_log,
    kubelet_service,
    kubelet_text_log,
    kubernetes_status,
    listing,
    node,
    observe_talos,
    status,
    unreachable_node,
    with_all_nodes,
    with_third_node,
)
from real.peers.talos.talosctl import parse

TALOSCTL = re.compile(r"talosctl (?:(?![;|()]| && | on each node|[.,:](?:\s|$)).)*")
"""Matches a talosctl command inside a sentence."""


def talosconfig(*, expires_in: timedelta, lifetime: timedelta = timedelta(days=365)) -> Certificate:
    """Return the client certificate of a talosconfig file."""
    return Certificate(
        CertificateRole.CLIENT,
        "os:reader",
        "O=talos",
        "1",
        NOW + expires_in - lifetime,
        NOW + expires_in,
        "/home/me/.talos/config",
    )


def diagnose(observation: TalosObservation) -> DoctorReport:
    return DoctorReport("prod", observation, evaluate(observation))


def finding_for(observation: TalosObservation, code: str) -> Finding:
    return first_finding(diagnose(observation).findings, code)


def test_every_talos_code_has_an_example() -> None:
    """Codes that the health check also reports are covered by test_every_code_is_tested.py."""
    elsewhere = finding_codes(ClusterCheck).keys() | {"log.removed"}  # Talos reports this as etcd.removed.
    assert finding_codes(TalosObservation).keys() - elsewhere <= set(TALOS_EXAMPLES)


@pytest.mark.parametrize("code", sorted(TALOS_EXAMPLES))
def test_example_produces_its_finding_with_valid_talosctl_commands(code: str) -> None:
    observation = TALOS_EXAMPLES[code]

    finding = finding_for(observation, code)

    assert finding.summary
    assert finding.next_step
    assert finding.severity in finding_codes(TalosObservation)[code].severities
    for reported in evaluate(observation):
        for part in hint_parts(reported.next_step):
            text = part.text if isinstance(part, ShellCommand) else part.replace("`", ";")
            for command in TALOSCTL.findall(text):
                parse(command)


@pytest.mark.parametrize(
    ("code", "severity"),
    [
        ("etcd.not_bootstrapped", Severity.CRITICAL),
        ("etcd.views_differ", Severity.CRITICAL),
        ("kubernetes.static_pods", Severity.WARNING),
    ],
)
def test_example_has_the_expected_severity(code: str, severity: Severity) -> None:
    assert finding_for(TALOS_EXAMPLES[code], code).severity is severity


@pytest.mark.parametrize(
    ("code", "text"),
    [
        ("etcd.views_differ", "different clusters"),
        ("etcd.removed", "EPHEMERAL"),
        ("etcd.restore_failed", "--system-labels-to-wipe"),
        ("etcd.waiting", "etcd spec"),
        ("etcd.waiting", "advertisedSubnets"),
        ("kubelet.down", "service kubelet"),
        ("kubelet.no_address", "nodeIP.validSubnets"),
        ("kubelet.no_address", "get nodeipconfig"),
        ("kubelet.no_address", "get addresses"),
        ("kubernetes.endpoint_silent", "get endpoints"),
        ("kubernetes.static_pods", "no static pod for kube-apiserver"),
    ],
)
def test_summary_or_hint_includes_the_relevant_detail(code: str, text: str) -> None:
    finding = finding_for(TALOS_EXAMPLES[code], code)

    assert text in finding.summary or text in finding.next_step


def test_failed_restore_reports_leftover_data() -> None:
    finding = finding_for(TALOS_EXAMPLES["etcd.restore_failed"], "etcd.restore_failed")

    assert finding.evidence["has_left_over_data"] is True


@pytest.mark.parametrize("message", ["not authorized", "os:admin can grant the missing role"])
def test_skipped_check_reports_the_missing_role_regardless_of_wording(message: str) -> None:
    denied = AccessDenied(message, context={"needed_role": "os:reader"})
    observation = with_third_node(mounts=ProbeResult.failed(Failure.of(denied)))

    [skipped] = diagnose(replace(observation, roles=("os:etcd:backup",))).failed_probes

    assert skipped.reason == "requires the role os:reader"


NODE_NOT_FOUND = 'nodes \\"cp-3\\" not found'
NO_CERTIFICATE = "remote error: tls: internal error"
NODE_LOOKUP_ERROR = '"Error getting the current node from lister" err="node \\"cp-3\\" not found"'
REGISTERED = ProbeResult(
    f'{kubelet_text_log(NODE_LOOKUP_ERROR, minutes_ago=1).value}I0820 11:59:59.1 9 x.go:1] "Successfully registered node"'
)
CRASHED = ((90, "Waiting", CRASH), (89, "Waiting", CRASH), (88, "Running", "Health check successful"))
READY_LINE = '{"ts":"2026-08-19T12:09:00Z","msg":"ready to serve client requests"}'
FATAL_LINE = '{"level":"fatal","ts":"2026-08-20T11:59:00Z","msg":"x","error":"something else"}'
NO_ADDRESS = {"controllers_log": kubelet_json_log("no suitable node IP found", minutes_ago=300, times=1)}
PODS_READ_AFTER_ERROR = {"kubelet_log": ProbeResult(f'{INVALID_POD_LINE}"msg":"Successfully read pods from URL"\n')}
RUNNING = tuple(TalosResource(STATIC_POD_STATUSES, pod.id) for pod in PODS)
LEARNER_HEALTH_ERROR = {
    "services": etcd_service(healthy=False, last_message="etcdserver: rpc not supported for learner")
}


def crash_loop_with_log(*log: str) -> dict[str, Any]:
    return {"services": CRASH_LOOP, "etcd_log": ProbeResult("\n".join(log))}


def failed_image_pull(image: str, *, at: str) -> dict[str, Any]:
    """Return node fields for an etcd that started two minutes ago, with the start no longer in the log tail."""
    failed = f'2026/08/20 {at} [talos] retrying error: failed to pull image "registry.example/{image}:v1": no such host'
    return {"services": etcd_with_events((2, "Preparing", "Running pre state")), "machined_log": ProbeResult(failed)}


def two_addresses(tag: str) -> dict[str, Any]:
    return {
        "version": ProbeResult(TalosVersion(tag)),
        "etcd_spec": ProbeResult({"advertisedAddresses": ["10.0.0.3", "10.1.0.3"]}),
    }


def test_reports_a_recent_node_not_found_error() -> None:
    observation = with_third_node(kubelet_log=kubelet_json_log(NODE_NOT_FOUND, minutes_ago=0.5))

    codes = codes_of(diagnose(observation).findings)

    assert "kubelet.not_registered" in codes


def test_ignores_an_old_node_not_found_error() -> None:
    observation = with_third_node(kubelet_log=kubelet_json_log(NODE_NOT_FOUND, minutes_ago=2.5))

    codes = codes_of(diagnose(observation).findings)

    assert "kubelet.not_registered" not in codes


def test_reports_a_recently_missing_kubelet_certificate() -> None:
    observation = with_third_node(kubelet_log=kubelet_json_log(NO_CERTIFICATE, minutes_ago=0.5))

    codes = codes_of(diagnose(observation).findings)

    assert "kubernetes.request_waits" in codes


def test_ignores_an_old_kubelet_certificate_error() -> None:
    observation = with_third_node(kubelet_log=kubelet_json_log(NO_CERTIFICATE, minutes_ago=2.5))

    codes = codes_of(diagnose(observation).findings)

    assert "kubernetes.request_waits" not in codes


def test_reports_a_recent_registration_error_in_a_text_log() -> None:
    observation = with_third_node(kubelet_log=kubelet_text_log(NODE_LOOKUP_ERROR, minutes_ago=0.5))

    codes = codes_of(diagnose(observation).findings)

    assert "kubelet.not_registered" in codes


def test_ignores_an_old_registration_error_at_the_end_of_a_text_log() -> None:
    observation = with_third_node(kubelet_log=kubelet_text_log(NODE_LOOKUP_ERROR, minutes_ago=200))

    codes = codes_of(diagnose(observation).findings)

    assert "kubelet.not_registered" not in codes


def test_ignores_registration_errors_after_a_successful_registration() -> None:
    observation = with_third_node(kubelet_log=REGISTERED)

    codes = codes_of(diagnose(observation).findings)

    assert "kubelet.not_registered" not in codes


def test_ignores_errors_before_the_last_kubelet_start() -> None:
    observation = with_third_node(
        kubelet_log=kubelet_json_log("Could not process manifest file", minutes_ago=3.5),
        services=kubelet_service(minutes_ago=3.2),
    )

    codes = codes_of(diagnose(observation).findings)

    assert "kubelet.manifest" not in codes


def test_reports_an_old_address_error_if_the_kubelet_never_started() -> None:
    """Talos logs this error only once."""
    observation = with_third_node(**NO_ADDRESS, services=NO_KUBELET)

    codes = codes_of(diagnose(observation).findings)

    assert "kubelet.no_address" in codes


def test_ignores_an_address_error_from_a_normal_boot() -> None:
    observation = with_third_node(**NO_ADDRESS, services=kubelet_service("Waiting", minutes_ago=200))

    codes = codes_of(diagnose(observation).findings)

    assert "kubelet.no_address" not in codes


def test_reports_rejected_pods_while_a_static_pod_is_missing() -> None:
    observation = with_third_node(**PODS_READ_AFTER_ERROR, pod_statuses=ProbeResult(RUNNING[:2]))

    codes = codes_of(diagnose(observation).findings)

    assert "kubelet.pods_refused" in codes


def test_ignores_rejected_pods_after_all_static_pods_run() -> None:
    observation = with_third_node(**PODS_READ_AFTER_ERROR, pod_statuses=ProbeResult(RUNNING))

    codes = codes_of(diagnose(observation).findings)

    assert "kubelet.pods_refused" not in codes


def test_crash_loop_is_over_after_an_hour_of_health() -> None:
    observation = with_third_node(
        services=etcd_with_events(*CRASHED, (1, "Running", "Health check failed: context deadline exceeded"))
    )

    codes = codes_of(diagnose(observation).findings)

    assert "etcd.unhealthy" in codes
    assert "etcd.crash_loop" not in codes


def test_crash_loop_is_not_over_after_a_minute_of_health() -> None:
    observation = with_third_node(services=etcd_with_events(*CRASHED, (87, "Waiting", CRASH)))

    codes = codes_of(diagnose(observation).findings)

    assert "etcd.crash_loop" in codes


def test_reports_a_removed_member() -> None:
    observation = with_third_node(**crash_loop_with_log(REMOVED_LINE))

    codes = codes_of(diagnose(observation).findings)

    assert "etcd.removed" in codes


def test_ignores_a_removal_if_the_member_served_requests_afterward() -> None:
    observation = with_third_node(**crash_loop_with_log(REMOVED_LINE, READY_LINE, FATAL_LINE))

    codes = codes_of(diagnose(observation).findings)

    assert "etcd.crash_loop" in codes
    assert "etcd.removed" not in codes


def test_ignores_an_old_removal_if_etcd_now_fails_for_another_reason() -> None:
    observation = with_third_node(**crash_loop_with_log(REMOVED_LINE, FATAL_LINE))

    codes = codes_of(diagnose(observation).findings)

    assert "etcd.crash_loop" in codes
    assert "etcd.removed" not in codes


def test_reports_a_failed_pull_of_the_etcd_image() -> None:
    observation = with_third_node(**failed_image_pull("etcd", at="11:59:00"))

    codes = codes_of(diagnose(observation).findings)

    assert "etcd.image" in codes


def test_ignores_a_failed_pull_from_an_earlier_start() -> None:
    observation = with_third_node(**failed_image_pull("etcd", at="10:00:00"))

    codes = codes_of(diagnose(observation).findings)

    assert "etcd.image" not in codes


def test_ignores_a_failed_pull_of_the_kubelet_image() -> None:
    observation = with_third_node(**failed_image_pull("kubelet", at="11:59:00"))

    codes = codes_of(diagnose(observation).findings)

    assert "etcd.image" not in codes


def test_reports_a_learner_as_unhealthy() -> None:
    observation = with_third_node(**LEARNER_HEALTH_ERROR, status=status(3, is_learner=True))

    codes = codes_of(diagnose(observation).findings)

    assert "etcd.unhealthy" in codes


def test_ignores_an_outdated_health_error_of_a_promoted_learner() -> None:
    observation = with_third_node(**LEARNER_HEALTH_ERROR)

    codes = codes_of(diagnose(observation).findings)

    assert "etcd.unhealthy" not in codes


def test_outdated_member_list_is_not_a_second_cluster() -> None:
    observation = with_third_node(members=ProbeResult(MEMBERS[:2]))

    codes = codes_of(diagnose(observation).findings)

    assert "etcd.views_differ" not in codes


def test_talos_1_9_6_cannot_restore_with_two_addresses() -> None:
    observation = with_third_node(**two_addresses("v1.9.6"))

    codes = codes_of(diagnose(observation).findings)

    assert "node.many_addresses" in codes


def test_talos_1_9_7_can_restore_with_two_addresses() -> None:
    observation = with_third_node(**two_addresses("v1.9.7"))

    codes = codes_of(diagnose(observation).findings)

    assert "node.many_addresses" not in codes


def test_talos_1_10_4_cannot_restore_with_two_addresses() -> None:
    observation = with_third_node(**two_addresses("v1.10.4"))

    codes = codes_of(diagnose(observation).findings)

    assert "node.many_addresses" in codes


def test_talos_1_10_5_can_restore_with_two_addresses() -> None:
    observation = with_third_node(**two_addresses("v1.10.5"))

    codes = codes_of(diagnose(observation).findings)

    assert "node.many_addresses" not in codes


def test_slow_clock_request_is_not_clock_skew() -> None:
    observation = with_third_node(clock=ProbeResult(ClockReading(-2.1, 2.05)))

    codes = codes_of(diagnose(observation).findings)

    assert "node.clock_skew" not in codes


def test_node_listed_by_the_api_server_is_registered_regardless_of_its_log() -> None:
    nodes = (node(1), node(2), node(3, kubelet_log=ProbeResult(f"E {NODE_LOOKUP_ERROR}\n" * 3)))
    without_third = kubernetes_status(NodeReadiness("cp-1", is_ready=True), NodeReadiness("cp-2", is_ready=True))

    unlisted = diagnose(observe_talos(*nodes, kubernetes=without_third))
    listed = diagnose(observe_talos(*nodes, kubernetes=kubernetes_status()))

    assert "kubelet.not_registered" in codes_of(unlisted.findings)
    assert "kubelet.not_registered" not in codes_of(listed.findings)


def test_unregistered_node_is_reported_once_by_its_talos_address() -> None:
    log = kubelet_text_log('err="node \\"cp-3\\" not found"', minutes_ago=0.5)
    without_third = kubernetes_status(NodeReadiness("cp-1", is_ready=True), NodeReadiness("cp-2", is_ready=True))

    [from_log] = diagnose(observe_talos(node(1), node(2), node(3, kubelet_log=log), kubernetes=without_third)).findings
    [from_api] = diagnose(observe_talos(kubernetes=without_third)).findings

    assert from_log.code == "kubelet.not_registered"
    assert from_api.code == "kubernetes.node_missing"
    assert from_log.member == from_api.member == "10.0.0.3:50000"


def test_unready_node_is_reported_with_its_talos_address_and_kubernetes_name() -> None:
    """Workers are not inspected, so only their Kubernetes name is known."""
    unready = kubernetes_status(NodeReadiness("cp-3.example", is_ready=False), NodeReadiness("worker", is_ready=False))
    summaries = {finding.member: finding.summary for finding in diagnose(observe_talos(kubernetes=unready)).findings}

    assert "cp-3.example" in summaries["10.0.0.3:50000"]
    assert "worker" in summaries


@pytest.mark.parametrize(
    "observation",
    [
        pytest.param(observe_talos(), id="defaults"),
        pytest.param(
            observe_talos(client_certificate=talosconfig(expires_in=timedelta(hours=1), lifetime=timedelta(hours=6))),
            id="short-lived certificate of a pod",
        ),
        pytest.param(
            with_third_node(**listing(*(replace(member, name="") for member in MEMBERS))),
            id="names are empty after a reboot",
        ),
        pytest.param(with_third_node(status=status(3, raft_index=600)), id="small member lag"),
    ],
)
def test_healthy_cluster_has_no_findings(observation: TalosObservation) -> None:
    report = diagnose(observation)

    assert report.findings == ()
    assert report.exit_status == 0


def test_report_is_critical_if_all_nodes_are_unreachable() -> None:
    assert (
        diagnose(observe_talos(unreachable_node(1), unreachable_node(2), unreachable_node(3))).severity
        is Severity.CRITICAL
    )


def test_recovery_is_not_suggested_while_all_voters_respond() -> None:
    """An election or a slow disk is temporary, and a restore would discard writes."""
    leaderless = [node(i, status=status(i, leader_id=0), **WITHOUT_QUORUM) for i in (1, 2, 3)]
    paused = finding_for(observe_talos(*leaderless), "quorum.lost")
    gone = finding_for(observe_talos(leaderless[0], unreachable_node(2), unreachable_node(3)), "quorum.lost")

    assert "recover" not in paused.next_step
    assert "etcd-dr restore" not in paused.next_step
    assert "etcd-dr restore" in gone.next_step


HEALTH_CHECK_EXAMPLES: dict[str, TalosObservation] = {
    "quorum.no_tolerance": observe_talos(node(1), node(2), unreachable_node(3)),
    "quorum.even_voters": observe_talos(
        node(1, members=ProbeResult(MEMBERS[:2])), node(2, members=ProbeResult(MEMBERS[:2]))
    ),
    "leader.several": with_third_node(status=status(3, leader_id=3)),
    "member.isolated": with_third_node(status=status(3, leader_id=0)),
    "member.applied_lag": with_third_node(status=status(3, raft_index=9000)),
    "members.lists_differ": with_third_node(members=ProbeResult(MEMBERS[:2])),
    "alarm.nospace": with_third_node(alarms=ProbeResult((Alarm(3, "NOSPACE"),))),
    "db.near_quota": with_third_node(status=status(3, db_size_bytes=1900 << 20, db_in_use_bytes=1800 << 20)),
    "certificate.expiring": observe_talos(client_certificate=talosconfig(expires_in=timedelta(days=3))),
    "certificate.expired": observe_talos(client_certificate=talosconfig(expires_in=timedelta(hours=-1))),
}
"""Faults that the health check detects from the members' responses."""


@pytest.mark.parametrize("code", sorted(HEALTH_CHECK_EXAMPLES))
def test_health_check_finding_is_included_once_and_unchanged(code: str) -> None:
    observation = HEALTH_CHECK_EXAMPLES[code]

    [finding] = [reported for reported in diagnose(observation).findings if reported.code == code]
    assert finding in observation.health
    assert {reported.code for reported in diagnose(observation).findings} <= {
        code,
        "talos.unreachable",
        "quorum.no_tolerance",
    }


def test_missing_optional_static_pod_is_informational() -> None:
    assert (
        finding_for(with_third_node(static_pods=ProbeResult(PODS[:1])), "kubernetes.static_pods").severity
        is Severity.INFO
    )


def test_insufficient_role_is_not_reported_as_a_cluster_fault() -> None:
    """On older releases, os:etcd:backup cannot even query the members."""
    denied = dict.fromkeys(("services", "status", "members", "quorum_read", "alarms"), DENIED)

    assert {finding.code for finding in diagnose(with_all_nodes(**denied)).findings} == {"talos.role"}


def test_unreachable_member_is_reported_unless_its_own_node_explains_it() -> None:
    """With --node, only one node is inspected, and the health check covers the others."""
    unhealthy = node(1, services=etcd_service(healthy=False, last_message="context deadline exceeded"))
    all_nodes = observe_talos(unhealthy, node(2), unreachable_node(3))

    one_node = replace(all_nodes, nodes=all_nodes.nodes[:1], is_complete=False)

    assert finding_for(one_node, "etcd.unhealthy")
    assert finding_for(one_node, "member.unreachable").member == "cp-3"
    assert "member.unreachable" not in {finding.code for finding in diagnose(all_nodes).findings}


def test_removal_is_suggested_only_for_an_old_learner() -> None:
    """Talos stops trying to promote a learner after ten minutes."""
    young = with_all_nodes(
        members=ProbeResult(MEMBERS_WITH_LEARNER),
        services=etcd_service("Running", "Started task etcd", healthy=False, age=120),
    )
    old = with_all_nodes(
        members=ProbeResult(MEMBERS_WITH_LEARNER),
        services=etcd_service("Running", "Started task etcd", healthy=False, age=1800),
    )

    assert finding_for(young, "etcd.learner").severity is Severity.INFO
    assert "remove-member 3" in finding_for(old, "etcd.learner").next_step


def test_listed_learner_is_reported_once() -> None:
    """Every joining node logs that it is a learner, but the log does not show whether it is stuck."""
    joining = with_all_nodes(
        members=ProbeResult(MEMBERS_WITH_LEARNER),
        services=etcd_service("Running", "Started task etcd", healthy=False, age=60),
        etcd_log=ProbeResult(ETCD_LOGS["log.learner"][0]),
    )

    assert "log.learner" not in {finding.code for finding in diagnose(joining).findings}
    assert finding_for(joining, "etcd.learner").summary.endswith("for 1 minute")


def test_even_number_of_voters_keeps_its_former_code() -> None:
    """Scripts depend on this code."""
    listed: Any = talos_doctor_document(diagnose(with_all_nodes(members=ProbeResult(MEMBERS_WITH_LEARNER)))).to_dict()[
        "findings"
    ]

    assert {finding["code"]: finding.get("same_as") for finding in listed}["etcd.member_count"] == "quorum.even_voters"


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("", "etcd.preparing_long"),
        ("recovering etcd from snapshot", "etcd.preparing_long"),
        ('retrying error: failed to pull image "x": no such host', "etcd.image"),
        ("etcd is waiting to join the cluster, if this node is the first node", "etcd.not_bootstrapped"),
        ("etcd is waiting to join the cluster\nretrying error: no endpoints", "etcd.not_bootstrapped"),
    ],
)
def test_machined_log_determines_why_etcd_is_still_preparing(line: str, expected: str) -> None:
    """The service reports "Running pre state" in all these cases, and does not mention the bootstrap."""
    log = ProbeResult(f"etcd is waiting to join the cluster\n{PREPARING_LINE}\n{line}")
    observation = with_all_nodes(services=PREPARING, machined_log=log, **NO_DATA)

    codes = {finding.code for finding in diagnose(observation).findings}

    assert codes & {"etcd.preparing_long", "etcd.image", "etcd.not_bootstrapped"} == {expected}


@pytest.mark.parametrize("spec", [None, [], "x", {"conditions": "x"}, {"advertisedAddresses": "10.0.0.3"}, 7])
def test_unexpected_resource_specs_do_not_raise(spec: Any) -> None:
    """A newer Talos release may change the format."""
    kinds = (STATIC_POD_STATUSES, MANIFEST_STATUSES, CLUSTER_MEMBERS)
    malformed = {
        name: ProbeResult((TalosResource(kind, "x", spec),))
        for name, kind in zip(("pod_statuses", "manifests", "cluster_members"), kinds, strict=True)
    }
    malformed |= {name: ProbeResult(spec) for name in ("etcd_spec", "machine_status", "time_status")}

    diagnose(with_third_node(**malformed))


def test_disk_space_freed_by_a_wipe_is_available_for_a_restore() -> None:
    """A wipe deletes images but does not enlarge a partition. A dedicated etcd partition is evaluated separately."""

    def shortages(*mounts: MountUsage, **overrides: Any) -> list[str]:
        report = diagnose(
            with_third_node(mounts=ProbeResult(mounts), status=status(3, db_size_bytes=1 << 30), **overrides)
        )
        return [finding.about for finding in report.findings if finding.code == "node.disk"]

    etcd_partition = {"etcd_volume": ProbeResult({"type": "partition"})}
    assert shortages(MountUsage("/var", 50 << 30, 3 << 30)) == []
    assert shortages(MountUsage("/var", 4 << 30, 3 << 29)) == ["restore on /var"]
    assert (
        shortages(MountUsage("/var", 5 << 30, 3 << 29), MountUsage("/var/lib/etcd", 4 << 30, 3 << 30), **etcd_partition)
        == []
    )
    assert shortages(MountUsage("/var/lib/etcd", 1 << 30, 1 << 29), **etcd_partition) == ["restore on /var/lib/etcd"]


def test_clock_skew_reports_the_confirmed_and_the_measured_offset() -> None:
    observation = with_third_node(clock=ProbeResult(ClockReading(-9.0, 1.85)))

    [skew] = [candidate for candidate in diagnose(observation).findings if candidate.code == "node.clock_skew"]

    assert "7.2 s" in skew.summary
    assert skew.evidence["10.0.0.3:50000"] == -9.0
