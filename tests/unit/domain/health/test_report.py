"""The exit status, summary, log fields, JSON document and member rows of a health report."""

from __future__ import annotations

import json
from dataclasses import fields, replace
from datetime import timedelta

import pytest

from builders.findings import info, outlines, warning
from builders.health_check import HealthCheckBuilder
from etcd_dr.documents.health import HealthDocument
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.health.report import MemberRole
from etcd_dr.domain.members.observation import CertificateRole, Observation
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.errors import ConfigError
from fakes.clock import START_TIME
from fakes.health_report import health_report
from fakes.observations import healthy, member_list_entry, with_member_list, with_unreachable, without_quorum


@pytest.mark.parametrize(
    ("observation", "severity", "exit_status"),
    [
        pytest.param(healthy(), Severity.OK, 0, id="ok"),
        pytest.param(healthy(voters=1), Severity.INFO, 0, id="info"),
        pytest.param(with_unreachable(healthy(), "m2"), Severity.WARNING, 1, id="warning"),
        pytest.param(with_unreachable(healthy(), "m1", "m2", "m3"), Severity.UNKNOWN, 3, id="unknown"),
        pytest.param(without_quorum(with_unreachable(healthy(), "m2", "m3")), Severity.CRITICAL, 2, id="critical"),
    ],
)
def test_exit_status_follows_the_nagios_convention(
    observation: Observation, severity: Severity, exit_status: int
) -> None:
    report = health_report(observation, cluster="prod")

    assert report.severity == severity
    assert report.exit_status == exit_status


def test_findings_are_sorted_by_severity_and_critical_outranks_unknown() -> None:
    health = HealthCheckBuilder()
    health.make_unreachable("m3")
    health.raise_alarm("m2", kind="NOSPACE")

    findings = health.report().findings

    assert [finding.severity for finding in findings] == [Severity.CRITICAL, Severity.WARNING, Severity.WARNING]
    by_rank = sorted(Severity, key=lambda severity: severity.rank)
    assert by_rank == [Severity.OK, Severity.INFO, Severity.WARNING, Severity.UNKNOWN, Severity.CRITICAL]


def test_summary_is_one_line_with_verdict_and_worst_findings() -> None:
    health = HealthCheckBuilder(voters=9)
    health.make_unreachable("m2", "m3", "m4", "m5")

    summary = health.report().summary

    assert summary.startswith(
        "WARNING prod: has quorum but no fault tolerance (5 of 9 voting members are active, and quorum requires 5); m2"
    )
    assert summary.endswith("; m2, m3, m4, m5: etcd is not responding: no response")
    assert "\n" not in summary


def test_summary_counts_the_findings_that_it_omits() -> None:
    findings = tuple(Finding(f"test.{number}", Severity.WARNING, f"problem {number}", "") for number in range(4))

    assert replace(HealthCheckBuilder().report(), findings=findings).summary.startswith(
        "WARNING prod: problem 0; problem 1; problem 2; 1 more finding; has quorum"
    )


def test_summary_of_a_wiped_cluster_states_the_data_loss_instead_of_the_quorum() -> None:
    health = HealthCheckBuilder()
    health.set_status("m1", "m2", "m3", revision=1)
    store = health.add_store()
    store.add_snapshot(days_ago=0.04, revision=900)

    report = health.report()

    [finding] = report.findings
    assert report.quorum.verdict == "held"
    assert report.summary == (
        "CRITICAL prod: data loss: the cluster (revision 1) is missing data that is in snapshot "
        f"{finding.evidence['snapshot_id']} (revision 900)"
    )


def test_summary_puts_data_loss_before_a_quorum_problem_and_other_critical_findings() -> None:
    health = HealthCheckBuilder()
    health.set_status("m1", "m2", "m3", revision=1)
    health.raise_alarm("m1", kind="NOSPACE")
    health.make_unreachable("m3")
    store = health.add_store()
    store.add_snapshot(days_ago=0.04, revision=900)

    report = health.report()

    positions = [report.summary.index(text) for text in ("data loss", "no fault tolerance", "NOSPACE", "m3: ")]
    assert report.findings[0].code == "alarm.nospace"
    assert positions == sorted(positions)


def test_summary_starts_with_a_mass_deletion() -> None:
    health = HealthCheckBuilder()
    store = health.add_store()
    store.record_mass_deletion(keys_before=1000, keys_after=100)

    assert health.report().summary.startswith("CRITICAL prod: mass deletion: 90% of all keys were deleted")


def test_log_fields_are_scalars_and_list_the_finding_codes() -> None:
    health = HealthCheckBuilder()
    health.make_unreachable("m2")

    log_fields = health.report().log_fields()

    assert log_fields["findings"] == "member.unreachable,quorum.no_tolerance"
    assert log_fields["members_answering"] == 2
    assert all(value is None or isinstance(value, str | int | float) for value in log_fields.values())


def test_document_is_json_with_ids_as_text_and_unknowns_as_null() -> None:
    """Every field is always present. IDs are strings, because JSON parsers can round 64-bit numbers."""
    health = HealthCheckBuilder()
    health.make_unreachable("m2")

    document = json.loads(json.dumps(HealthDocument.of(health.report()).to_dict()))

    unreachable = next(member for member in document["members"] if member["label"] == "m2")
    assert document["cluster_id"] == "cdf818194e3a8c32"
    assert unreachable["member_id"] == "102"
    assert unreachable["revision"] is None
    assert unreachable["failure_code"] == "etcd.unreachable"
    assert {finding["code"] for finding in document["findings"]} == {"quorum.no_tolerance", "member.unreachable"}
    assert set(document["quorum"]) >= {"verdict", "voters", "needed", "tolerance", "would_tell"}


def test_document_lists_every_certificate_and_uses_utc_timestamps() -> None:
    """Dashboards need the expiry date long before it causes a finding."""
    health = HealthCheckBuilder()
    health.add_local_certificate(CertificateRole.CLIENT, days_left=1)
    health.add_local_certificate(CertificateRole.CA, days_left=3000)
    observation = replace(health.observation, taken_at=START_TIME + timedelta(milliseconds=250))

    document = HealthDocument.of(health_report(observation, cluster="prod")).to_dict()

    assert document["taken_at"] == "2026-08-20T03:00:00.250000Z"
    assert [entry["role"] for entry in document["certificates"]] == ["server"] * 3 + ["client", "ca"]
    assert document["certificates"][-1]["not_after"].endswith("Z")
    assert document["findings"][0]["evidence"]["not_after"].endswith("Z")


def test_member_rows_distinguish_every_role() -> None:
    listed = (
        member_list_entry("m1"),
        member_list_entry("m2"),
        member_list_entry("m3"),
        member_list_entry("m5", is_learner=True),
        member_list_entry("m6", has_started=False),
    )
    health = HealthCheckBuilder(voters=4, learners=1)
    health.make_unreachable("m3")

    report = health_report(with_member_list(health.observation, *listed), cluster="prod")

    assert {member.label: member.role for member in report.members} == {
        "m1": MemberRole.LEADER,
        "m2": MemberRole.FOLLOWER,
        "m3": MemberRole.VOTER,
        "m5": MemberRole.LEARNER,
        "106": MemberRole.NOT_STARTED,
        "104": MemberRole.UNLISTED,
    }


def test_member_rows_include_quota_lag_expiry_and_unprobed_members() -> None:
    health = HealthCheckBuilder()
    health.set_status("m2", revision=990, raft_index=2010)
    health.set_server_certificate("m2", days_left=3)
    health.remove_endpoint("m3")

    _, lagging, unprobed = health.report().members

    assert lagging.revision_lag == 10
    assert lagging.applied_lag == 10
    assert lagging.db_quota_bytes == 2 << 30
    assert lagging.certificate_not_after == START_TIME + timedelta(days=3)
    assert unprobed.label == "m3"
    assert unprobed.is_reachable is False
    assert unprobed.is_configured is False
    assert unprobed.endpoint is None


def test_loopback_only_members_are_not_reported_as_unreachable() -> None:
    """On k0s, all members advertise the same loopback address."""
    listed = (replace(member_list_entry(name), client_urls=("https://127.0.0.1:2379",)) for name in ("m1", "m2", "m3"))
    health = HealthCheckBuilder()
    health.remove_endpoint("m2")
    health.remove_endpoint("m3")

    report = health_report(with_member_list(health.observation, *listed), cluster="prod")

    assert outlines(report.findings) == [info("member.unwatched")]
    assert [member.was_queried for member in report.members] == [True, False, False]


def test_thresholds_are_numbers_that_can_be_overridden_one_by_one() -> None:
    strict = Thresholds().with_overrides({"slow_round_trip_seconds": 0.2})
    health = HealthCheckBuilder()
    health.set_read_latency("m2", seconds=0.3)

    report = health_report(health.observation, cluster="prod", thresholds=strict)

    assert outlines(report.findings) == [warning("member.slow", "m2")]
    assert strict == Thresholds(slow_round_trip_seconds=0.2)
    assert all(isinstance(getattr(strict, field.name), float) for field in fields(Thresholds))


@pytest.mark.parametrize("overrides", [{"slow_round_trip": 1.0}, {"slow_round_trip_seconds": -1.0}])
def test_wrong_threshold_is_a_configuration_error(overrides: dict[str, float]) -> None:
    """A typo must not silently leave the default in place."""
    with pytest.raises(ConfigError):
        Thresholds().with_overrides(overrides)
