"""The findings and hints that `doctor` reports for hosts."""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Any

import pytest

from builders.findings import first_finding
from builders.health_check import HealthCheckBuilder
from etcd_dr.domain.cluster import Alarm
from etcd_dr.domain.database import DatabasePeek, StoredVersions
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.health.causes import group_by_cause
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.findings.evaluation import evaluate, finding_codes, unreachable_members, with_log_causes
from etcd_dr.domain.health.log_causes import CAUSES, LogCause
from etcd_dr.domain.members.member_records import MemberRecords
from etcd_dr.domain.members.observation import ClockReading, Failure, ProbeResult
from etcd_dr.domain.members.quorum import QuorumVerdict
from etcd_dr.domain.nodes.etcd import ConfigFileFault, DataState
from etcd_dr.domain.nodes.report import (
    ContainerStatus,
    NodeReport,
    UnitState,
)
from etcd_dr.hints import hint_commands
from fakes.etcd_logs import ETCD_LOGS
from fakes.host_observations import (
    DATA_WITHOUT_WAL,
    ETCD_STOPPED,
    HOST_EXAMPLES,
    LAUNCH,
    LEARNER_LOG,
    NO_CONFIG,
    NO_DATA,
    NO_ETCD_POD,
    QUOTA_LOG,
    STARTUP_LINE,
    UNMOUNTED,
    YESTERDAY,
    certificate,
    certificates,
    data_state,
    launch_config,
    node,
    observe_hosts,
    timestamp_minutes_ago,
    unreachable_node,
    with_etcd_log,
    with_expired_certificate,
    with_slow_apply_log,
    with_third_node,
    with_tls_error_log,
    without_manifest,
)
from fakes.observations import endpoint_of


def reported_codes(observation: HostsObservation) -> list[str]:
    return [finding.code for finding in evaluate(observation)]


def finding_for(observation: HostsObservation, code: str) -> Finding:
    return first_finding(evaluate(observation), code)


def test_every_host_code_has_an_example() -> None:
    """Codes that the health check also reports are covered by test_every_code_is_tested.py."""
    elsewhere = finding_codes(ClusterCheck).keys() | {"pod.claim_unseen"}  # See test_pod_rules.py.
    assert set(HOST_EXAMPLES) == finding_codes(HostsObservation).keys() - elsewhere


@pytest.mark.parametrize("code", HOST_EXAMPLES)
def test_example_produces_its_finding_with_a_summary_and_a_hint(code: str) -> None:
    finding = finding_for(HOST_EXAMPLES[code], code)

    assert finding.summary
    assert len(finding.next_step) > 20
    assert "{" not in finding.next_step
    assert finding.severity in finding_codes(HostsObservation)[code].severities


PULL_ERROR = 'E0820 11:59:00.1 9 pod_workers.go:1301] "Error syncing pod" err="ErrImagePull" pod="kube-system/etcd-cp3"'
RECENT_PULL_ERROR = f"{timestamp_minutes_ago(1)} {PULL_ERROR}"
CONTAINER_CREATED = f'{timestamp_minutes_ago(0.5)} I0820 11:59:30.1 9 x.go:1] "Created container etcd"'
FENCED = with_third_node(manifests=NO_ETCD_POD, fences=("/etc/kubernetes/etcd-dr-r1/etcd.yaml",))
DATA_MOVED = with_third_node(
    **ETCD_STOPPED, data=replace(NO_DATA, set_aside=("/srv/member", "/var/lib/etcd.etcd-dr-r1"))
)
WITH_CONFIG_FILE = launch_config(3, config_file="/etc/etcd.yml")
TWO_WITHOUT_CONFIG = observe_hosts(
    node(1, etcd=launch_config(1, config_file="/etc/etcd.yml")), node(2, **NO_CONFIG), node(3, **NO_CONFIG)
)
RESTARTED_CONTAINER = ProbeResult((ContainerStatus("etcd", "CONTAINER_RUNNING", 7),))
UNIT = UnitState("etcd.service", exists=True, active="active")
RESTARTING_UNIT: dict[str, Any] = {"unit": replace(UNIT, active="activating", restarts=9), "containers": ProbeResult()}


@pytest.mark.parametrize(
    ("observation", "expected_codes"),
    [
        pytest.param(observe_hosts(), [], id="healthy nodes"),
        pytest.param(with_third_node(hostname="rack7"), [], id="node named after its member"),
        pytest.param(
            with_third_node(etcd=launch_config(3, initial_cluster="cp3=https://a:1")),
            [],
            id="initial cluster is ignored if data exists",
        ),
        pytest.param(with_third_node(etcd=WITH_CONFIG_FILE), [], id="valid config file"),
        pytest.param(
            TWO_WITHOUT_CONFIG, ["etcd.config_file", "etcd.down"], id="missing config file causes no further findings"
        ),
        pytest.param(
            with_third_node(**UNMOUNTED), ["data.not_mounted", "etcd.down"], id="unmounted disk is not missing data"
        ),
        pytest.param(DATA_MOVED, ["data.missing", "etcd.down"], id="no cleanup is suggested if data is missing"),
        pytest.param(FENCED, ["recovery.fence"], id="manifest moved by a recovery is not missing"),
        pytest.param(
            observe_hosts(node(1), node(2), unreachable_node(3)),
            ["host.unreachable"],
            id="member may run on an unreachable node",
        ),
        pytest.param(with_third_node(clock=ClockReading(-3.0, 3.5)), [], id="slow login is not clock skew"),
        pytest.param(with_third_node(clock=ClockReading(-2.2, 0.5)), [], id="rounding to seconds is not clock skew"),
        pytest.param(with_slow_apply_log(14), ["log.slow_disk"], id="slow writes 14 minutes ago"),
        pytest.param(with_slow_apply_log(16), [], id="slow writes 16 minutes ago"),
        pytest.param(
            with_tls_error_log(2, clock_ahead=-3000),
            ["host.clock", "log.certificate_expired"],
            id="recent error, clock behind",
        ),
        pytest.param(
            with_tls_error_log(2, clock_ahead=0), ["log.certificate_expired"], id="recent error, clock correct"
        ),
        pytest.param(
            with_tls_error_log(2, clock_ahead=3000),
            ["host.clock", "log.certificate_expired"],
            id="recent error, clock ahead",
        ),
        pytest.param(with_tls_error_log(8, clock_ahead=-3000), ["host.clock"], id="old error, clock behind"),
        pytest.param(with_tls_error_log(8, clock_ahead=0), [], id="old error, clock correct"),
        pytest.param(with_tls_error_log(8, clock_ahead=3000), ["host.clock"], id="old error, clock ahead"),
        pytest.param(with_etcd_log(*QUOTA_LOG, running=True), ["log.quota"], id="logged alarm"),
        pytest.param(
            with_etcd_log(*QUOTA_LOG, running=True, alarms=(Alarm(3, "NOSPACE"),)),
            ["log.quota"],
            id="logged alarm that members confirm",
        ),
        pytest.param(
            with_etcd_log(*QUOTA_LOG, running=True, alarms=()), [], id="disarmed alarm, which etcd 3.6 does not log"
        ),
        pytest.param(with_etcd_log(*LEARNER_LOG, running=True, members=()), ["log.learner"], id="logged learner"),
        pytest.param(with_etcd_log(*LEARNER_LOG, running=True), [], id="learner promoted without a log line"),
        pytest.param(
            with_third_node(**ETCD_STOPPED, kubelet_log=(RECENT_PULL_ERROR,)),
            ["etcd.down", "log.image"],
            id="image pull error",
        ),
        pytest.param(
            with_third_node(**ETCD_STOPPED, kubelet_log=(RECENT_PULL_ERROR, CONTAINER_CREATED)),
            ["etcd.down"],
            id="image pulled after an error",
        ),
        pytest.param(
            with_third_node(**ETCD_STOPPED, kubelet_log=(f"{timestamp_minutes_ago(121)} {PULL_ERROR}",)),
            ["etcd.down"],
            id="image pull error two hours ago",
        ),
        pytest.param(
            with_third_node(log_tail=(*ETCD_LOGS["log.wal_damaged"], STARTUP_LINE), containers=RESTARTED_CONTAINER),
            ["log.wal_damaged"],
            id="container briefly running in a crash loop",
        ),
        pytest.param(
            with_third_node("systemd", **ETCD_STOPPED, **RESTARTING_UNIT, manifests=ProbeResult(), kubelet=None),
            ["etcd.restarts"],
            id="systemd restart loop",
        ),
    ],
)
def test_reports_exactly_the_expected_codes(observation: HostsObservation, expected_codes: list[str]) -> None:
    assert set(reported_codes(observation)) == set(expected_codes)


INVALID_YAML = ConfigFileFault("/etc/etcd.yml", "is not YAML at line 2: found a tab", line=2)


def test_commands_use_sudo_if_required() -> None:
    observation = with_third_node(**ETCD_STOPPED, needs_sudo=True, login="ssh admin@10.0.0.3")

    next_step = finding_for(observation, "etcd.down").next_step

    assert "ssh admin@10.0.0.3 'sudo " in next_step


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("cat /etc/kubeadm config", "sudo cat /etc/kubeadm config"),
        ("dmesg | tail", "sudo sh -c 'dmesg | tail'"),
        ("kubeadm certs renew all", "sudo su - -c 'kubeadm certs renew all'"),
        ("cd /; crictl ps", "sudo su - -c 'cd /; crictl ps'"),
    ],
)
def test_programs_outside_the_secure_path_of_sudo_run_in_a_login_shell(command: str, expected: str) -> None:
    node = NodeReport(name="cp1", needs_sudo=True, addresses=None)

    assert node.command(command) == expected


def test_etcd_reloads_a_renewed_server_certificate() -> None:
    observation = with_expired_certificate("cert-file")

    next_step = finding_for(observation, "cert.expired").next_step

    assert "'kubeadm certs renew etcd-server'" in next_step
    assert "crictl stop" not in next_step


def test_etcd_reloads_a_renewed_peer_certificate() -> None:
    observation = with_expired_certificate("peer-cert-file")

    next_step = finding_for(observation, "cert.expired").next_step

    assert "'kubeadm certs renew etcd-peer'" in next_step
    assert "crictl stop" not in next_step


def test_kube_apiserver_is_restarted_after_a_renewal() -> None:
    observation = with_expired_certificate("etcd-certfile")

    next_step = finding_for(observation, "cert.expired").next_step

    assert re.search(r"renew apiserver-etcd-client'.*crictl stop", next_step, re.DOTALL)


def test_systemd_hint_does_not_mention_kubeadm() -> None:
    observation = with_expired_certificate("etcd-certfile", "systemd")

    next_step = finding_for(observation, "cert.expired").next_step

    assert "systemctl restart kube-apiserver" in next_step
    assert "kubeadm" not in next_step
    assert "crictl" not in next_step


def test_missing_config_hint_lists_the_directory() -> None:
    observation = TWO_WITHOUT_CONFIG

    next_step = finding_for(observation, "etcd.config_file").next_step

    assert "ssh 10.0.0.2 'ls -la /etc'" in next_step


def test_invalid_config_hint_shows_the_line() -> None:
    observation = with_third_node(**NO_CONFIG | {"config_fault": INVALID_YAML})

    next_step = finding_for(observation, "etcd.config_file").next_step

    assert "sed -n 1,4p /etc/etcd.yml" in next_step


def test_misplaced_manifest_is_moved_back() -> None:
    observation = HOST_EXAMPLES["pod.etcd_missing"]

    next_step = finding_for(observation, "pod.etcd_missing").next_step

    assert "mv -n /root/etcd.yaml /etc/kubernetes/manifests/etcd.yaml" in next_step


def test_manifest_hint_warns_against_starting_without_data() -> None:
    observation = HOST_EXAMPLES["pod.etcd_missing"]

    next_step = finding_for(observation, "pod.etcd_missing").next_step

    assert "do not start etcd on this node" in next_step


def test_data_directory_is_read_from_the_misplaced_manifest() -> None:
    observation = without_manifest(misplaced_manifests={"etcd.yaml": ("/root/etcd.yaml",)})

    next_step = finding_for(observation, "pod.etcd_missing").next_step

    assert "grep data-dir= /root/etcd.yaml" in next_step


def test_data_directory_is_inferred_from_other_nodes() -> None:
    observation = without_manifest()

    next_step = finding_for(observation, "pod.etcd_missing").next_step

    assert "ls /srv/etcd/member" in next_step


def test_node_without_data_rejoins_as_a_blank_machine() -> None:
    observation = without_manifest(QuorumVerdict.HELD)

    next_step = finding_for(observation, "pod.etcd_missing").next_step

    assert "etcd-dr restore" not in hint_commands(next_step)
    assert hint_commands(next_step)[-1] == "etcd-dr restore --new-node cp3=ADDRESS"


def test_no_member_is_removed_without_quorum() -> None:
    observation = without_manifest(QuorumVerdict.LOST_MAY_RETURN)

    next_step = finding_for(observation, "pod.etcd_missing").next_step

    assert "etcd-dr restore" in hint_commands(next_step)
    assert "member remove" not in next_step


def test_fence_hint_resumes_its_recovery() -> None:
    observation = FENCED

    next_step = finding_for(observation, "recovery.fence").next_step

    assert "recover resume r1" in next_step


@pytest.mark.parametrize(
    ("is_running", "fence", "command"),
    [
        (False, "/etc/kubernetes/etcd-dr-r1/etcd.yaml", "etcd-dr restore"),
        (True, "/etc/kubernetes/etcd-dr-r1/kube-apiserver.yaml", "kube-apiserver.yaml /etc/kubernetes/manifests/"),
        (True, "/etc/systemd/system/api.service.d/zz-etcd-dr-r1.conf", "systemctl start --no-block api.service"),
    ],
)
def test_fence_hint_leads_on_after_its_recovery_has_ended(*, is_running: bool, fence: str, command: str) -> None:
    observation = with_third_node(is_running=is_running, fences=(fence,), manifests_dir="/etc/kubernetes/manifests")

    next_step = finding_for(observation, "recovery.fence").next_step

    assert command in hint_commands(next_step)[-1]


def test_deleted_open_files_are_saved_while_etcd_still_runs() -> None:
    observation = with_third_node(data=replace(NO_DATA, has_deleted_open_files=True))

    next_step = finding_for(observation, "data.missing").next_step

    assert re.search(
        r"^Do not stop or restart etcd.*snapshot save --endpoint https://10.0.0.3:2379", next_step, re.DOTALL
    )


def test_running_etcd_without_a_wal_must_not_be_stopped() -> None:
    observation = with_third_node(data=DATA_WITHOUT_WAL)

    next_step = finding_for(observation, "data.damaged").next_step

    assert next_step.startswith("Do not stop or restart etcd")


def test_stopped_etcd_without_a_wal_gets_no_warning_against_stopping() -> None:
    observation = with_third_node(data=DATA_WITHOUT_WAL, **ETCD_STOPPED)

    next_step = finding_for(observation, "data.damaged").next_step

    assert "Do not stop" not in next_step


def test_unmounted_disk_is_mounted_instead_of_replaced() -> None:
    observation = with_third_node(**UNMOUNTED)

    next_step = finding_for(observation, "data.not_mounted").next_step

    assert "ssh 10.0.0.3 'mount /var/lib/etcd'" in next_step
    assert "etcd-dr restore" not in next_step


def test_container_is_restarted_after_mounting_the_disk() -> None:
    observation = with_third_node(**UNMOUNTED | {"is_running": True})

    next_step = finding_for(observation, "data.not_mounted").next_step

    assert "&& timeout 60 crictl stop" in next_step


def test_systemd_unit_is_restarted_after_mounting_the_disk() -> None:
    observation = with_third_node("systemd", **UNMOUNTED, unit=UNIT)

    next_step = finding_for(observation, "data.not_mounted").next_step

    assert "&& systemctl restart --no-block etcd.service" in next_step


@pytest.mark.parametrize("verdict", [None, *QuorumVerdict])
def test_missing_manifest_hint_recovers_the_original_manifest(verdict: QuorumVerdict | None) -> None:
    """The manifest comes from the control-plane files.

    A new one from kubeadm would start a second cluster.
    """
    next_step = finding_for(without_manifest(verdict), "pod.etcd_missing").next_step

    assert "--control-plane-files ./files" in next_step
    assert "init phase etcd" not in next_step + finding_codes()["pod.etcd_missing"].remedy


@pytest.mark.parametrize(
    ("place", "path", "command"),
    [
        ("/etc/etcd.env, line 4", "/etc/etcd.env", "grep -n -i force.new.cluster /etc/etcd.env"),
        ("etcd's flags or environment variables", "", "cat /etc/kubernetes/manifests/etcd.yaml"),
    ],
)
def test_force_flag_hint_searches_the_file_only_if_it_is_known(place: str, path: str, command: str) -> None:
    observation = with_third_node(etcd=replace(launch_config(3), forces_new_cluster=place, force_flag_file=path))

    finding = finding_for(observation, "etcd.forces_new_cluster")

    assert command in finding.next_step
    assert place not in finding.next_step
    assert finding.evidence == {"place": place}


def test_summary_includes_the_affected_path_or_flag() -> None:
    """kubeadm's apiserver-etcd-client certificate expires with the others, even while etcd stays healthy."""
    path = "/etc/kubernetes/pki/apiserver-etcd-client.crt"
    ignored = "--quota-backend-bytes=9 (in force: 8)"
    client = replace(certificate(3, "etcd-certfile", not_after=YESTERDAY, authority="beef"), path=path)
    with_client = with_third_node(certificates=(*certificates(3), client))

    assert path in finding_for(with_client, "cert.expired").summary
    assert path in finding_for(with_client, "cert.foreign").summary
    assert (
        ignored
        in finding_for(with_third_node(etcd=replace(WITH_CONFIG_FILE, ignored=(ignored,))), "etcd.flags").summary
    )
    assert "member data was found in /srv/member" in finding_for(DATA_MOVED, "data.missing").summary


@pytest.mark.parametrize(
    ("other_data", "has_other_copy"),
    [
        pytest.param(NO_DATA, False, id="other nodes are empty"),
        pytest.param(None, False, id="data of other nodes is unknown"),
        pytest.param(data_state(1, is_unused=True), False, id="other nodes are newly initialized"),
        pytest.param(data_state(1), True, id="another node has data"),
    ],
)
def test_newly_initialized_files_do_not_count_as_data_on_another_node(
    other_data: DataState | None, has_other_copy: bool
) -> None:
    observation = observe_hosts(
        node(1, data=other_data, **ETCD_STOPPED),
        node(2, data=NO_DATA, **ETCD_STOPPED),
        node(3, data=data_state(3, is_unused=True), **ETCD_STOPPED),
    )

    [finding] = [
        candidate
        for candidate in evaluate(observation)
        if (candidate.code, candidate.member) == ("data.missing", "cp3")
    ]

    assert "contains only newly initialized files" in finding.summary
    assert ("other node still has data" in finding.next_step) is has_other_copy
    assert ("plan a restore from a snapshot" in finding.next_step) is not has_other_copy


def test_nodes_that_hang_in_different_checks_are_one_problem() -> None:
    timeout = Failure("node.unreachable", "no response within 2 s")
    first = node(1, failure=timeout, failed_section="containers")
    second = node(2, failure=timeout, failed_section="disk")

    [problem] = group_by_cause(evaluate(observe_hosts(first, second, node(3))))

    assert problem.members == ("cp1", "cp2")
    assert problem.cause.evidence == {"silent_at": "containers, disk"}
    assert not problem.consequences


def test_findings_are_critical_if_all_nodes_are_unreachable() -> None:
    assert {
        finding.severity
        for finding in evaluate(
            observe_hosts(unreachable_node(1), unreachable_node(2), unreachable_node(3), members=())
        )
    } == {Severity.CRITICAL}


@pytest.mark.parametrize("cause", CAUSES, ids=lambda cause: cause.name)
def test_log_lines_before_the_last_start_of_a_running_member_are_ignored(cause: LogCause) -> None:
    assert (
        reported_codes(
            with_etcd_log(*ETCD_LOGS[cause.name], STARTUP_LINE, "ready to serve client requests", running=True)
        )
        == []
    )


def test_open_downgrade_is_read_from_the_nodes_before_etcd_3_6() -> None:
    """From 3.6 on, the members report the downgrade themselves. It must not be reported twice."""
    versions = StoredVersions(cluster="3.5.0", downgrade_to="3.4.0")
    observation = with_third_node(records=MemberRecords(3, DatabasePeek(1000, 2000, 5, versions=versions)))
    newer = replace(observation, nodes=tuple(replace(report, etcd_version="3.6.7") for report in observation.nodes))
    health_finding = Finding("etcd.downgrade_open", Severity.CRITICAL, "open", "End it.")

    assert finding_for(observation, "etcd.downgrade_open").severity is Severity.CRITICAL
    assert "etcd.downgrade_open" not in reported_codes(newer)
    assert reported_codes(replace(observation, health=(health_finding,))).count("etcd.downgrade_open") == 1


def test_unread_metrics_hint_uses_the_metrics_url_of_the_node() -> None:
    """The metrics URL is often reachable only from the node itself."""
    unread = Finding("metrics.unread", Severity.INFO, "disks were not checked", "Run the check on the member's host.")
    config = launch_config(3, **{"listen-metrics-urls": "http://127.0.0.1:2381,http://10.0.0.3:2381"})

    [finding] = evaluate(replace(with_third_node(etcd=config), health=(unread,)))

    assert "curl -s http://127.0.0.1:2381/metrics" in finding.next_step
    assert evaluate(replace(observe_hosts(), health=(unread,))) == (unread,)


def test_findings_are_sorted_by_severity_with_node_findings_first() -> None:
    """The user should read a cause on a node before its effect on the cluster."""
    health = Finding("quorum.lost", Severity.CRITICAL, "no quorum", "Restart the members.")

    observation = with_third_node(has_swap=True, fences=("/etc/kubernetes/etcd-dr-r1/etcd.yaml",))
    findings = evaluate(replace(observation, health=(health,)))

    assert [finding.code for finding in findings] == ["recovery.fence", "quorum.lost", "host.swap"]


@pytest.mark.parametrize("code", ["etcd.unreachable", "etcd.timeout", "etcd.tls", "etcd.denied"])
def test_logs_are_read_for_unreachable_members_unless_access_was_denied(code: str) -> None:
    health = HealthCheckBuilder()
    health.make_unreachable("m2", error_code=code)

    endpoints = unreachable_members(health.report())

    assert list(endpoints) == ([] if code == "etcd.denied" else [endpoint_of("m2")])


@pytest.mark.parametrize(
    ("cause", "reason"),
    [("log.flag_unknown", "; the etcd log shows that a flag is invalid"), ("log.slow_disk", "")],
)
def test_only_a_fatal_log_cause_explains_an_unreachable_member(cause: str, reason: str) -> None:
    health = HealthCheckBuilder()
    health.make_unreachable("m2")
    report = health.report()
    etcd = replace(LAUNCH, member_name="m2", settings={"name": "m2", "advertise-client-urls": endpoint_of("m2")})
    stopped = NodeReport("node-2", etcd=etcd, log_tail=ETCD_LOGS[cause] * 2, is_running=False, addresses=None)

    explained = with_log_causes(report, HostsObservation(report.taken_at, platform="systemd", nodes=(stopped,)))

    [before] = report.by_code("member.unreachable")
    [after] = explained.by_code("member.unreachable")
    assert after.summary == before.summary + reason


@pytest.mark.parametrize(("address", "is_taken"), [("10.0.0.3", True), ("::", True), ("10.9.9.9", False)])
def test_port_is_taken_only_on_an_address_of_the_member(address: str, is_taken: bool) -> None:
    observation = with_third_node(is_running=False, listening=frozenset({2380}), addresses_by_port={2380: [address]})

    assert ("host.port_taken" in {finding.code for finding in evaluate(observation)}) == is_taken
