"""The health monitor's reports and events while members fail, recover and diverge."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from datetime import timedelta

from builders.findings import FindingOutline, codes_of, critical, info, outlines, warning
from builders.health_monitor import MonitorHarness
from etcd_dr.domain.cluster import Alarm, format_etcd_id
from etcd_dr.domain.health.report import HealthReport
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.members.observation import Certificate, CertificateRole, ProbeResult
from etcd_dr.domain.members.quorum import QuorumVerdict
from etcd_dr.errors import Failure, MemberTimeout
from etcd_dr.workflows.health.check_health import MAX_FIRST_CHECK_SECONDS, RECHECK_AFTER_SECONDS
from fakes.catalog import catalog_of, snapshot
from fakes.clock import START_TIME
from fakes.etcd import named_member
from fakes.observations import endpoint_of


def assert_findings_in_any_order(report: HealthReport, *expected: FindingOutline) -> None:
    assert Counter(outlines(report.findings)) == Counter(expected)


def test_quorum_is_lost_when_the_leader_stops() -> None:
    harness = MonitorHarness()
    harness.cluster["m1"].stop()

    report = harness.run_check()

    assert report.quorum.verdict is QuorumVerdict.LOST_MAY_RETURN
    assert_findings_in_any_order(
        report, critical("quorum.lost"), critical("leader.none"), warning("member.unreachable", "m1")
    )


def test_quorum_returns_after_a_new_leader_is_elected() -> None:
    harness = MonitorHarness()
    harness.cluster["m1"].stop()
    harness.run_check()
    harness.cluster.leader = "m3"

    report = harness.run_check()

    assert report.quorum.verdict is QuorumVerdict.HELD_WITHOUT_TOLERANCE
    assert_findings_in_any_order(report, warning("quorum.no_tolerance"), warning("member.unreachable", "m1"))


def test_election_that_completes_during_a_check_is_not_reported() -> None:
    harness = MonitorHarness()
    harness.cluster["m1"].leader_changes = 1
    harness.cluster["m2"].leader_changes = 1
    harness.cluster["m3"].leader_changes = 1

    report = harness.run_check()

    assert report.quorum.verdict is QuorumVerdict.HELD
    assert report.findings == ()


def test_unreachable_members_are_identified_from_the_survivors_member_list() -> None:
    harness = MonitorHarness()
    harness.cluster["m1"].stop()
    harness.cluster["m2"].hangs = True

    report = harness.run_check()

    assert report.quorum.verdict is QuorumVerdict.LOST_MAY_RETURN
    assert_findings_in_any_order(
        report,
        critical("quorum.lost"),
        critical("leader.none"),
        warning("member.unreachable", "m1"),
        warning("member.unreachable", "m2"),
    )


def test_member_that_restarts_empty_belongs_to_another_cluster() -> None:
    harness = MonitorHarness()
    harness.cluster["m2"].cluster_id = 0xF00
    harness.cluster["m2"].revision = 1
    harness.cluster["m2"].raft_index = 5
    harness.cluster["m2"].raft_applied_index = 5

    report = harness.run_check()

    assert report.quorum.verdict is QuorumVerdict.HELD_WITHOUT_TOLERANCE
    assert_findings_in_any_order(
        report,
        critical("cluster.several_ids"),
        critical("endpoint.foreign", endpoint_of("m2")),
        warning("member.unwatched", "m2"),
        warning("quorum.no_tolerance"),
    )


def test_two_of_five_reachable_members_can_confirm_quorum() -> None:
    harness = MonitorHarness()
    harness.cluster.members += [named_member("m4"), named_member("m5")]
    harness.cluster["m3"].tls_problem = "certificate has expired"
    harness.cluster["m4"].tls_problem = "certificate has expired"
    harness.cluster["m5"].tls_problem = "certificate has expired"

    report = harness.run_check()

    assert report.quorum.verdict is QuorumVerdict.HELD
    assert_findings_in_any_order(
        report,
        warning("quorum.view_partial"),
        warning("member.unreachable", "m3"),
        warning("member.unreachable", "m4"),
        warning("member.unreachable", "m5"),
    )


def test_partitioned_member_is_reported_as_isolated() -> None:
    harness = MonitorHarness()
    harness.cluster["m3"].is_partitioned = True

    report = harness.run_check()

    assert report.quorum.verdict is QuorumVerdict.HELD_WITHOUT_TOLERANCE
    assert_findings_in_any_order(
        report,
        warning("quorum.no_tolerance"),
        warning("member.isolated", "m3"),
        warning("member.not_ready", "m3"),
        warning("peer.disconnected", "m1"),
        warning("peer.disconnected", "m2"),
    )


def test_member_with_an_expired_server_certificate_still_votes() -> None:
    harness = MonitorHarness()
    harness.cluster["m2"].tls_problem = "certificate has expired"
    harness.set_certificate("m2", CertificateRole.SERVER, days_left=-1)

    report = harness.run_check()

    assert report.quorum.verdict is QuorumVerdict.HELD
    assert_findings_in_any_order(
        report, critical("certificate.expired", endpoint_of("m2")), warning("member.unreachable", "m2")
    )


def test_renewing_a_certificate_clears_its_finding() -> None:
    harness = MonitorHarness()
    harness.set_certificate("m2", CertificateRole.PEER, days_left=3)
    harness.run_check()
    harness.set_certificate("m2", CertificateRole.PEER, days_left=365)
    harness.clock.advance(3600)

    report = harness.run_check()

    assert report.quorum.verdict is QuorumVerdict.HELD
    assert report.findings == ()


def test_large_clock_offset_is_critical() -> None:
    harness = MonitorHarness()
    harness.probe.clock_offsets["m3"] = -45

    report = harness.run_check()

    assert report.quorum.verdict is QuorumVerdict.HELD
    assert outlines(report.findings) == [critical("clock.skew", "m3")]


def test_missing_livez_and_readyz_on_etcd_3_4_23_are_not_reported() -> None:
    harness = MonitorHarness()
    harness.cluster["m1"].version = "3.4.23"
    harness.cluster["m2"].version = "3.4.23"
    harness.cluster["m3"].version = "3.4.23"

    report = harness.run_check()

    assert report.quorum.verdict is QuorumVerdict.HELD
    assert_findings_in_any_order(
        report,
        info("member.version_affected", "m1"),
        info("member.version_affected", "m2"),
        info("member.version_affected", "m3"),
    )


def test_unexplained_revision_difference_under_load_is_a_warning() -> None:
    harness = MonitorHarness()
    harness.write_before_each_status_request()
    harness.cluster["m3"].revision = 800

    report = harness.run_check()

    assert report.quorum.verdict is QuorumVerdict.HELD
    assert outlines(report.findings) == [warning("members.diverged")]


def test_revision_difference_in_two_checks_under_load_is_critical() -> None:
    harness = MonitorHarness()
    harness.write_before_each_status_request()
    harness.cluster["m3"].revision = 800
    harness.run_check()

    report = harness.run_check()

    assert report.quorum.verdict is QuorumVerdict.HELD
    assert outlines(report.findings) == [critical("members.diverged")]


def test_busy_members_are_not_reported_as_diverged() -> None:
    harness = MonitorHarness()
    harness.write_before_each_status_request(revisions=50)

    report = harness.run_check()

    assert report.quorum.verdict is QuorumVerdict.HELD
    assert report.findings == ()


def test_busy_members_are_not_reported_as_diverged_in_a_second_check() -> None:
    harness = MonitorHarness()
    harness.write_before_each_status_request(revisions=50)
    harness.run_check()

    report = harness.run_check()

    assert report.quorum.verdict is QuorumVerdict.HELD
    assert report.findings == ()


def test_lagging_member_is_not_reported_as_diverged() -> None:
    harness = MonitorHarness()
    harness.write_before_each_status_request()
    harness.cluster["m3"].revision = 700
    harness.cluster["m3"].raft_applied_index = 1600
    harness.run_check()

    report = harness.run_check()

    assert report.quorum.verdict is QuorumVerdict.HELD
    assert report.findings == ()


def test_findings_are_logged_once_and_the_log_level_rises_only_on_a_change() -> None:
    harness = MonitorHarness()
    harness.run_check()
    harness.cluster["m2"].stop()
    harness.run_check()
    harness.run_check()
    harness.cluster["m2"].start()
    harness.run_check()

    raised = harness.events.named("health.raised")
    assert [event.fields["code"] for event in raised] == ["quorum.no_tolerance", "member.unreachable"]
    assert len(harness.events.named("health.cleared")) == 2

    harness.cluster["m1"].stop()
    harness.cluster["m2"].stop()
    harness.run_check()
    harness.run_check()
    harness.cluster["m1"].start()
    harness.run_check()

    checked = harness.events.named("health.checked")[4:]
    assert [event.level for event in checked] == ["error", "info", "warning"]
    assert [event.fields["severity"] for event in checked] == ["critical", "critical", "warning"]


def test_finding_is_logged_again_if_its_severity_increases() -> None:
    harness = MonitorHarness()
    harness.cluster["m3"].revision = 993
    harness.run_check()
    harness.run_check()

    assert [event.fields["severity"] for event in harness.events.named("health.raised")] == ["warning", "critical"]


def test_two_certificates_of_one_member_are_tracked_separately() -> None:
    harness = MonitorHarness()
    harness.set_certificate("m2", CertificateRole.SERVER, days_left=3)
    harness.set_certificate("m2", CertificateRole.PEER, days_left=3)
    harness.run_check()
    harness.set_certificate("m2", CertificateRole.SERVER, days_left=365)
    harness.run_check(after_seconds=3600)

    assert len(harness.events.named("health.raised")) == 2
    assert len(harness.events.named("health.cleared")) == 1


def test_connection_errors_and_alarms_are_reported_without_quorum() -> None:
    """Listing alarms needs quorum. Losing quorum does not lose data, so the hint is to restart the members."""
    harness = MonitorHarness()
    harness.cluster.raise_alarm("m3", "NOSPACE")
    harness.cluster["m1"].stop()
    harness.cluster["m2"].hangs = True

    report = harness.run_check()

    [lost] = report.by_code("quorum.lost")
    assert lost.evidence["silent_voters"] == "m1, m2"
    assert lost.next_step.startswith("Bring each unreachable member back online")
    errors = {finding.member: finding.evidence["error_code"] for finding in report.by_code("member.unreachable")}
    assert errors == {"m1": "etcd.unreachable", "m2": "etcd.timeout"}
    [alarm] = report.by_code("alarm.nospace")
    assert alarm.member == "m3"
    assert alarm.evidence["told_by"] == "https://m3.example:2379"


def test_members_are_labeled_by_endpoint_if_none_is_accessible() -> None:
    harness = MonitorHarness()
    harness.cluster["m1"].stop()
    harness.cluster["m2"].denies = True
    harness.cluster["m3"].tls_problem = "certificate has expired"

    report = harness.run_check()

    assert report.quorum.verdict is QuorumVerdict.CANNOT_TELL
    assert report.exit_status == 3
    assert {member.label for member in report.members} == set(harness.cluster.endpoints)


def test_alarm_of_a_removed_member_is_marked_as_unlisted() -> None:
    """Alarms outlive their members (etcd#14379)."""
    harness = MonitorHarness()
    harness.cluster.raised_alarms.append(Alarm(0xDEAD, "NOSPACE"))

    [alarm] = harness.run_check().by_code("alarm.nospace")

    assert alarm.member == "dead"
    assert alarm.evidence["member_is_listed"] is False


def with_m3_waiting_for_peers() -> MonitorHarness:
    """After it starts, etcd opens its ports but does not respond until it has quorum."""
    harness = MonitorHarness()
    harness.cluster["m3"].errors["status"] = MemberTimeout("no response to Status within 3 s")
    return harness


def test_expired_peer_certificate_explains_an_unresponsive_member() -> None:
    harness = with_m3_waiting_for_peers()
    harness.set_certificate("m3", CertificateRole.PEER, days_left=-2)

    [finding] = harness.run_check().by_code("member.unreachable")

    assert "2026-08-18T03:00:00Z" in str(finding.evidence["peer_certificate"])
    assert "disk" not in finding.next_step


def test_peer_certificate_from_another_ca_explains_an_unresponsive_member() -> None:
    harness = with_m3_waiting_for_peers()
    harness.set_certificate("m3", CertificateRole.PEER, issuer="CN=other", issuer_key_id="0ddca")

    [finding] = harness.run_check().by_code("member.unreachable")

    assert "CN=other" in str(finding.evidence["peer_certificate"])


def test_hint_lists_both_possible_causes_if_the_peer_certificate_is_valid() -> None:
    """A client cannot distinguish a member that waits for quorum from a member with a hung disk."""
    harness = with_m3_waiting_for_peers()
    harness.set_certificate("m3", CertificateRole.PEER)

    [finding] = harness.run_check().by_code("member.unreachable")

    assert "peer_certificate" not in finding.evidence
    assert "majority" in finding.next_step
    assert "disk" in finding.next_step


def test_elections_within_an_hour_accumulate() -> None:
    harness = MonitorHarness()
    for changes in range(1, 5):
        harness.set_metrics("m2", leader_changes=changes)
        assert harness.run_check(after_seconds=600).findings == ()

    harness.set_metrics("m2", leader_changes=5)

    assert codes_of(harness.run_check(after_seconds=600).findings) == {"leader.changes"}


def test_peer_certificates_are_cached_for_an_hour() -> None:
    """Each probe can add a line to the member's log."""
    harness = MonitorHarness()
    harness.set_certificate("m2", CertificateRole.PEER, days_left=3)
    probe_counts = []

    for seconds in (30, 30, 3569, 1):
        assert codes_of(harness.run_check(after_seconds=seconds).findings) == {"certificate.expiring"}
        probe_counts.append(harness.probe.calls.count(("certificate", "https://m2.example:2380")))

    assert probe_counts == [1, 1, 1, 2]


def test_aging_snapshot_is_reported_as_stale_unless_the_store_is_unreachable() -> None:
    harness = MonitorHarness()
    newest = snapshot(START_TIME, revision=1, cluster_id=format_etcd_id(harness.cluster.cluster_id))
    facts = SnapshotFacts("s3://b", catalog_of(newest), interval=timedelta(hours=6))

    fresh = harness.run_check(after_seconds=0, snapshots=facts)
    after_9_hours = harness.run_check(after_seconds=9 * 3600, snapshots=facts)
    after_12_hours = harness.run_check(after_seconds=3 * 3600, snapshots=facts)
    unreachable = harness.run_check(snapshots=replace(facts, failure=Failure("store.unreachable", "no route to host")))

    assert fresh.findings == ()
    assert outlines(after_9_hours.findings) == [warning("snapshot.stale")]
    assert outlines(after_12_hours.findings) == [critical("snapshot.stale")]
    assert codes_of(unreachable.findings) == {"store.unreachable"}


def test_idle_cluster_has_no_findings_beyond_the_longest_rule_window() -> None:
    harness = MonitorHarness()

    for _ in range(27):
        assert harness.run_check(after_seconds=600).findings == ()

    assert {entry.event for entry in harness.events.emitted} == {"health.checked"}


def test_healthy_cluster_is_not_rechecked() -> None:
    harness = MonitorHarness()
    pauses: list[float] = []

    report = harness.monitor.check(pause=pauses.append)

    assert report.findings == ()
    assert pauses == []


def test_stopped_member_is_not_rechecked() -> None:
    harness = MonitorHarness()
    harness.cluster["m3"].stop()
    pauses: list[float] = []

    report = harness.monitor.check(pause=pauses.append)

    assert outlines(report.findings) == [warning("quorum.no_tolerance"), warning("member.unreachable", "m3")]
    assert pauses == []


def test_recheck_clears_a_member_that_has_just_reconnected() -> None:
    harness = MonitorHarness()
    harness.cluster["m3"].is_partitioned = True
    pauses: list[float] = []

    def reconnect_during_pause(seconds: float) -> None:
        pauses.append(seconds)
        harness.clock.advance(seconds)
        harness.cluster["m3"].is_partitioned = False

    report = harness.monitor.check(pause=reconnect_during_pause)

    assert report.findings == ()
    assert pauses == [RECHECK_AFTER_SECONDS]


def test_recheck_confirms_persistent_divergence() -> None:
    harness = MonitorHarness()
    harness.cluster["m3"].revision = 993
    pauses: list[float] = []

    def pause(seconds: float) -> None:
        pauses.append(seconds)
        harness.clock.advance(seconds)

    report = harness.monitor.check(pause=pause)

    assert outlines(report.findings) == [critical("members.diverged")]
    assert pauses == [RECHECK_AFTER_SECONDS]


def test_slow_first_check_is_not_repeated() -> None:
    """Monitoring systems stop a check that exceeds their timeout."""
    harness = MonitorHarness()
    harness.cluster["m3"].revision = 993
    pauses: list[float] = []

    def read_certificates_slowly() -> ProbeResult[tuple[Certificate, ...]]:
        harness.clock.advance(MAX_FIRST_CHECK_SECONDS + 0.1)
        return harness.probe.client_certificates

    harness.probe.local_certificates = read_certificates_slowly

    report = harness.monitor.check(pause=pauses.append)

    assert outlines(report.findings) == [warning("members.diverged")]
    assert pauses == []
