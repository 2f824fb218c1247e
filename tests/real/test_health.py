"""Health checks of real clusters with failed, paused or unstarted members, full databases and expired certificates."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from builders.command_line import CommandResult, FakeStream
from builders.repetition import repeated_statements
from etcd_dr.adapters import member_probe
from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.etcd.client import GrpcEtcdConnector
from etcd_dr.adapters.member_probe import HttpMemberProbe
from etcd_dr.adapters.programs import free_ports
from etcd_dr.cli.health_output import report_page
from etcd_dr.cli.output import Screen, render_to_string
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.health.causes import group_by_cause
from etcd_dr.domain.health.report import HealthReport, MemberRole
from etcd_dr.domain.members.quorum import QuorumVerdict
from etcd_dr.workflows.health.check_health import HealthMonitor
from etcd_dr.workflows.health.observe_cluster import ClusterObserver, ObserveOptions
from fakes.balancer import Balancer
from fakes.etcd_section import etcd_section
from fakes.events import RecordingEvents
from fakes.polling import eventually, poll_until
from real.full_database import put_unless_full
from real.local_nodes import LocalNodes
from real.member_log import REQUEST_SECONDS, start_and_expect_exit
from real.peers.local_cluster import LocalCluster
from real.peers.talos import TalosSimulator
from real.talos_harness import TalosHarness

pytestmark = pytest.mark.suite("monitoring")

FormCluster = Callable[..., LocalCluster]
ONE_MEMBER_DOWN = {"quorum.no_tolerance", "member.unreachable"}


def make_monitor(
    cluster: LocalCluster, *endpoints: str, probe_unconfigured: bool = True, timeout_seconds: float = 15.0
) -> HealthMonitor:
    """Return a monitor like the operator's. The default timeout allows for a stalled test machine."""
    section = etcd_section(
        endpoints or cluster.endpoints, cluster.client_tls, dial_timeout=timedelta(seconds=timeout_seconds)
    )
    clock = SystemClock()
    options = ObserveOptions(deadline_seconds=timeout_seconds, probe_unconfigured=probe_unconfigured)
    observer = ClusterObserver(
        GrpcEtcdConnector(section, clock=clock), HttpMemberProbe(section, clock=clock), clock=clock, options=options
    )
    return HealthMonitor(cluster="local", observer=observer, events=RecordingEvents())


def actionable_codes(report: HealthReport) -> set[str]:
    """Return the codes of warnings and critical findings, except those that a slow test machine can cause."""
    slow = ("disk.", "member.slow", "peer.slow", "leader.changes", "proposals.")
    return {
        finding.code
        for finding in report.findings
        if finding.severity.rank > Severity.INFO.rank and not finding.code.startswith(slow)
    }


def repetitions(report: HealthReport) -> list[str]:
    """Return the statements that the text output repeats, apart from those that a slow test machine can cause."""
    findings = tuple(finding for finding in report.findings if finding.code in actionable_codes(report))
    return repeated_statements(render_to_string(Screen(FakeStream()), report_page(replace(report, findings=findings))))


def connection_errors(report: HealthReport) -> set[object]:
    """Return the error codes of the unreachable members and endpoints."""
    return {finding.evidence["error_code"] for finding in report.findings if finding.code.endswith(".unreachable")}


@pytest.mark.every_etcd
def test_reports_quorum_as_members_pause_fail_and_restart(fresh_cluster: FormCluster) -> None:
    """One endpoint is enough to discover all members. A total outage is indistinguishable from a network failure."""
    cluster = fresh_cluster()
    _, second, third = cluster.members

    healthy = eventually(
        make_monitor(cluster, cluster.endpoints[0]).run_round, lambda report: report.quorum.tolerance == 1
    )
    assert healthy.quorum.verdict == QuorumVerdict.HELD
    assert healthy.quorum.voters == 3
    healthy = eventually(make_monitor(cluster).run_round, lambda report: not actionable_codes(report))
    assert sorted(member.role for member in healthy.members) == [
        MemberRole.FOLLOWER,
        MemberRole.FOLLOWER,
        MemberRole.LEADER,
    ]
    assert all(member.db_quota_bytes for member in healthy.members)
    assert {certificate.role.value for certificate in healthy.certificates} == {"server", "peer", "client", "ca"}
    assert repetitions(healthy) == []

    # Each check of a paused member takes the full timeout. A short one is safe, because the test polls for each state.
    monitor = make_monitor(cluster, timeout_seconds=3.0)
    eventually(monitor.run_round, lambda report: not actionable_codes(report))
    third.pause()
    paused = eventually(
        monitor.run_round,
        lambda report: report.quorum.tolerance == 0 and len(report.by_code("member.unreachable")) == 1,
    )
    assert paused.by_code("member.unreachable")[0].member == "m3"
    assert connection_errors(paused) == {"etcd.timeout"}
    assert repetitions(paused) == []

    third.kill()
    second.kill()
    lost = eventually(
        monitor.run_round,
        lambda report: actionable_codes(report) >= {"quorum.lost", "leader.none", "member.unreachable"},
    )
    assert lost.exit_status == 2
    assert {"m2", "m3"} <= set(group_by_cause(lost.findings)[0].members)
    assert repetitions(lost) == []

    second.start()
    recovered = eventually(
        monitor.run_round,
        lambda report: (
            actionable_codes(report) == ONE_MEMBER_DOWN and connection_errors(report) == {"etcd.unreachable"}
        ),
    )
    assert recovered.quorum.verdict is QuorumVerdict.HELD_WITHOUT_TOLERANCE

    cluster.kill()
    all_down = make_monitor(cluster).run_round()
    assert all_down.quorum.verdict == QuorumVerdict.CANNOT_TELL
    assert all_down.exit_status == 3
    assert repetitions(all_down) == []


@pytest.mark.suite("integration")
def test_detects_a_load_balancer_and_a_wiped_member_that_forms_a_new_cluster(fresh_cluster: FormCluster) -> None:
    """Each connection through the load balancer can reach a different member."""
    cluster = fresh_cluster()
    lost = cluster.member("m2")
    with Balancer(*(member.settings.client_port for member in cluster.members)) as balancer:
        monitor = make_monitor(cluster, f"https://{balancer.address}", probe_unconfigured=False)
        assert monitor.run_round().by_code("endpoint.balanced")
        lost.wipe()
        assert all(any(member.is_reachable for member in monitor.run_round().members) for _ in range(6))

    lost.settings = replace(lost.settings, initial_cluster={lost.name: lost.settings.peer_url}, cluster_token="another")
    lost.start()

    report = eventually(
        make_monitor(cluster).run_round,
        lambda report: actionable_codes(report) >= {"cluster.several_ids", "endpoint.foreign", "quorum.no_tolerance"},
    )
    assert report.by_code("endpoint.foreign")[0].member == lost.endpoint


def test_full_database_is_reported_with_its_alarm(fresh_cluster: FormCluster) -> None:
    cluster = fresh_cluster(quota_bytes=16 << 20)
    value = bytes(500_000)
    with cluster.members[0].gateway(timeout_seconds=REQUEST_SECONDS) as gateway:
        while put_unless_full(gateway, b"/same", value):
            pass
        full = eventually(
            make_monitor(cluster).run_round,
            lambda report: actionable_codes(report) >= {"alarm.nospace", "db.near_quota"},
        )
        alarm = full.by_code("alarm.nospace")[0]

        assert next(member for member in full.members if member.label == alarm.member).alarms == ("NOSPACE",)


def test_quorum_counts_an_unstarted_voter_but_not_a_learner(fresh_cluster: FormCluster) -> None:
    cluster = fresh_cluster(flags=("--strict-reconfig-check=false",))
    cluster.add_learner()

    with_learner = eventually(
        make_monitor(cluster).run_round, lambda report: report.by_code("member.learner") and report.quorum.voters
    )
    with cluster.members[0].gateway(timeout_seconds=REQUEST_SECONDS) as gateway:
        gateway.call("/v3/cluster/member/add", {"peerURLs": [f"https://127.0.0.1:{free_ports(1)[0]}"]})
    with_unstarted = eventually(
        make_monitor(cluster).run_round,
        lambda report: report.by_code("member.never_started") and report.quorum.tolerance == 0,
    )

    assert [finding.member for finding in with_learner.by_code("member.learner")] == ["learner"]
    assert with_learner.quorum.voters == 3
    assert "access.denied" not in actionable_codes(with_learner)
    assert with_unstarted.quorum.voters == 4
    assert with_unstarted.quorum.needed == 3
    assert {MemberRole.LEARNER, MemberRole.NOT_STARTED} <= {member.role for member in with_unstarted.members}


@pytest.mark.suite("integration")
@pytest.mark.parametrize("is_local", [pytest.param(True, id="from the process"), pytest.param(False, id="as on Talos")])
def test_discovers_the_metrics_url(fresh_cluster: FormCluster, monkeypatch: pytest.MonkeyPatch, is_local: bool) -> None:
    """k3s, RKE2 and Talos serve no HTTP at the client URL. k3s and RKE2 serve /metrics only on localhost."""
    cluster = fresh_cluster(size=1)
    [member] = cluster.members
    http_port, metrics_port = free_ports(2)
    urls = (
        f"--listen-client-http-urls=https://127.0.0.1:{http_port}",
        f"--listen-metrics-urls=http://127.0.0.1:{metrics_port}",
    )
    member.stop()
    member.settings = replace(member.settings, flags=(*member.settings.flags, *(urls if is_local else urls[:1])))
    member.start()
    if not is_local:
        monkeypatch.setattr(member_probe, "find_local_http_urls", lambda _: [])
        monkeypatch.setattr(member_probe, "_CLIENT_PORT", int(cluster.endpoints[0].rpartition(":")[2]))
        monkeypatch.setattr(member_probe, "_TALOS_HTTP_PORT", http_port)
        monkeypatch.setattr(member_probe, "_TALOS_HANDSHAKE_SECONDS", 15.0)

    report = eventually(
        make_monitor(cluster).run_round,
        lambda report: report.members[0].is_reachable and report.quorum.verdict.has_quorum,
    )

    assert report.members[0].db_quota_bytes
    assert report.members[0].certificate_not_after
    assert not report.by_code("metrics.unread")


@pytest.mark.suite("integration")
def test_reports_expired_certificates_by_role_even_if_the_handshake_fails(
    fresh_cluster: FormCluster,
) -> None:
    """etcd reloads certificates automatically. An expired peer certificate has no symptoms until a peer reconnects."""
    cluster = fresh_cluster(size=1, certificates_valid_for=timedelta(days=730))
    now = datetime.now(UTC)

    def check_with_expiry(role: str, *, days: float, code: str = "certificate.expired") -> HealthReport:
        issue = partial(cluster.authority.issue, role, serves=role != "client")
        issue(valid_from=now - timedelta(days=300), valid_until=now + timedelta(days=days))
        report = eventually(
            make_monitor(cluster).run_round,
            lambda report: report.by_code(code) and connection_errors(report) <= {"etcd.tls"},
        )
        issue()
        assert [(finding.severity, finding.evidence["role"]) for finding in report.by_code(code)] == [
            (Severity.CRITICAL, role)
        ]
        return report

    assert actionable_codes(check_with_expiry("peer", days=-1)) == {"certificate.expired"}
    assert actionable_codes(check_with_expiry("server", days=3, code="certificate.expiring")) == {
        "certificate.expiring"
    }
    expired_server = check_with_expiry("server", days=-0.01)
    expired_client = check_with_expiry("client", days=-2)
    assert expired_server.quorum.verdict == QuorumVerdict.CANNOT_TELL
    assert connection_errors(expired_server) == {"etcd.tls"}
    assert expired_client.by_code("certificate.expired")[0].member == str(cluster.client_tls.certificate)
    assert expired_client.exit_status == 2


def get_finding(result: CommandResult, code: str = "member.unreachable") -> dict[str, Any]:
    return next((finding for finding in result.document["findings"] if finding["code"] == code), {})


@pytest.fixture
def long_log_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Prevent `status health` from skipping the logs on a busy machine. These limits are not configurable."""
    monkeypatch.setattr("etcd_dr.cli.health._LOG_TIMEOUT_SECONDS", 60.0)
    monkeypatch.setattr("etcd_dr.cli.health.LOG_DEADLINE_SECONDS", 120.0)


@pytest.mark.usefixtures("long_log_timeouts")
def test_adds_the_cause_from_the_log_to_an_unreachable_member(fresh_cluster: FormCluster, tmp_path: Path) -> None:
    """The cause explains the existing finding and does not change its severity. `doctor` reports the same cause."""
    cluster = fresh_cluster(size=3)
    start_and_expect_exit(cluster.member("m3"), flags=("--no-such-flag=1",))
    nodes = LocalNodes(cluster, tmp_path)
    as_json = ("--no-snapshots", "-o", "json")

    # If m3 was the leader, the status is 2 until the other members have elected a new one.
    with_logs = get_finding(poll_until(lambda: nodes.cli("health", *as_json), lambda result: result.status == 1))
    without_logs = get_finding(
        poll_until(lambda: nodes.cli("health", *as_json, "--no-logs"), lambda result: result.status == 1)
    )
    doctor = nodes.cli("doctor", *as_json, "--timeout", "60s")

    cause = {"cause": "log.flag_unknown", "line": "flag provided but not defined: -no-such-flag"}
    assert with_logs["summary"] == f"{without_logs['summary']}; the etcd log shows that a flag is invalid"
    assert with_logs["severity"] == without_logs["severity"]
    assert with_logs["evidence"] == without_logs["evidence"] | cause
    assert str(nodes.directory / "nodes" / "m3" / "node.json") in with_logs["next_step"]
    assert get_finding(doctor, "log.flag_unknown")["member"] == get_finding(doctor, "etcd.down")["member"] == "m3"

    (tmp_path / "not-a-directory").touch()
    nodes.document["stores"][0]["directory"]["path"] = str(tmp_path / "not-a-directory" / "store")
    nodes.write()
    for command in (("status", "health"), ("doctor", "--timeout", "60s")):
        text = nodes.cli(*command).out
        assert "code: store.unreachable" in text
        assert repeated_statements(text.partition("\nINFO ")[0]) == []


@pytest.mark.usefixtures("long_log_timeouts")
def test_adds_the_cause_from_the_log_on_talos(talos_simulator: Callable[..., TalosSimulator], tmp_path: Path) -> None:
    simulator = talos_simulator()
    harness = TalosHarness(simulator, tmp_path)
    machine = simulator.machines[2]
    machine.faults.etcd_crashes_with = "flag provided but not defined: -wrong"
    simulator.reboot(machine)

    result = poll_until(
        lambda: harness("health", "--no-snapshots", "-o", "json"),
        lambda result: "flag" in get_finding(result).get("summary", ""),
    )

    assert get_finding(result)["evidence"]["cause"] == "log.flag_unknown"
