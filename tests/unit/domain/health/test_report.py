"""What people and monitoring systems get from a report."""

from __future__ import annotations

import json
from dataclasses import fields, replace
from datetime import timedelta

import pytest

from etcd_dr.documents.health import HealthDocument
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.health.report import MemberRole
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.errors import ConfigError
from fakes.clock import MORNING
from fakes.health_report import health_report
from fakes.health_round import judged, observed, told
from fakes.observations import all_list, row
from rows import rows

BY_RANK = {
    "ok": ("", Severity.OK, 0),
    "info": ("of 1", Severity.INFO, 0),
    "warning": ("silence m2", Severity.WARNING, 1),
    "unknown": ("silence all", Severity.UNKNOWN, 3),
    "critical": ("lose_quorum m2 m3", Severity.CRITICAL, 2),
}


@rows("orders, severity, exit_status", BY_RANK)
def test_exit_status_is_what_nagios_expects(orders: str, severity: Severity, exit_status: int) -> None:
    report = judged(orders)

    assert (report.severity, report.exit_status) == (severity, exit_status)


def test_findings_come_worst_first_and_what_is_broken_before_what_is_unknown() -> None:
    found = judged("silence m3; alarm NOSPACE m2").findings

    assert [each.severity for each in found] == ["critical", "warning", "warning"]
    assert sorted(Severity, key=lambda each: each.rank) == list(BY_RANK)


def test_summary_is_one_line_with_verdict_and_worst_findings() -> None:
    summary = judged("of 9; silence m2 m3 m4 m5").summary

    assert summary.startswith(
        "WARNING prod: has quorum but no fault tolerance (5 of 9 voting members are active, and quorum requires 5); m2"
    )
    assert summary.endswith("; m2, m3, m4, m5: etcd is not responding: no answer")
    assert "\n" not in summary


def test_summary_counts_the_findings_that_it_omits():
    findings = tuple(Finding(f"test.{number}", Severity.WARNING, f"problem {number}", "") for number in range(4))

    assert replace(judged(""), findings=findings).summary.startswith(
        "WARNING prod: problem 0; problem 1; problem 2; 1 more finding; has quorum"
    )


def test_summary_of_a_wiped_cluster_states_the_data_loss_instead_of_the_quorum() -> None:
    report = judged("status all revision=1; snapshot 0.04 revision=900")
    [finding] = report.findings

    assert report.quorum.verdict == "held"
    assert report.summary == (
        "CRITICAL prod: data loss: the cluster (revision 1) is missing data that is in snapshot "
        f"{finding.evidence['snapshot_id']} (revision 900)"
    )


def test_summary_puts_data_loss_before_a_quorum_problem_and_other_critical_findings() -> None:
    report = judged("status all revision=1; alarm NOSPACE m1; silence m3; snapshot 0.04 revision=900")

    places = [report.summary.index(text) for text in ("data loss", "no fault tolerance", "NOSPACE", "m3: ")]
    assert report.findings[0].code == "alarm.nospace"
    assert places == sorted(places)


def test_summary_starts_with_a_mass_deletion() -> None:
    assert judged("lose_keys 1000 100").summary.startswith("CRITICAL prod: mass deletion: 90% of all keys were deleted")


def test_log_fields_are_plain_and_name_the_findings() -> None:
    line = judged("silence m2").log_fields()

    assert (line["findings"], line["members_answering"]) == ("member.unreachable,quorum.no_tolerance", 2)
    assert all(value is None or isinstance(value, str | int | float) for value in line.values())


def test_document_is_json_with_ids_as_text_and_unknowns_as_null() -> None:
    """Programs get every field every time, and no id that loses bits."""
    document = json.loads(json.dumps(HealthDocument.of(judged("silence m2")).to_dict()))

    silent = next(m for m in document["members"] if m["label"] == "m2")
    assert document["cluster_id"] == "cdf818194e3a8c32"
    assert (silent["member_id"], silent["revision"], silent["failure_code"]) == ("102", None, "etcd.unreachable")
    assert {f["code"] for f in document["findings"]} == {"quorum.no_tolerance", "member.unreachable"}
    assert set(document["quorum"]) >= {"verdict", "voters", "needed", "tolerance", "would_tell"}


def test_every_certificate_is_listed_and_times_are_utc_with_a_z_and_their_digits() -> None:
    """Graphs need a date long before it is a finding."""
    seen = replace(observed("own client 1; own ca 3000"), taken_at=MORNING + timedelta(milliseconds=250))

    document = HealthDocument.of(health_report(seen, cluster="prod")).to_dict()

    assert document["taken_at"] == "2026-08-20T03:00:00.250000Z"
    assert [each["role"] for each in document["certificates"]] == ["server"] * 3 + ["client", "ca"]
    assert document["certificates"][-1]["not_after"].endswith("Z")
    assert document["findings"][0]["evidence"]["not_after"].endswith("Z")


def test_rows_tell_every_kind_of_member_apart() -> None:
    listed = (row("m1"), row("m2"), row("m3"), row("m5", is_learner=True), row("m6", has_started=False))

    report = health_report(all_list(observed("of 4 learners=1; silence m3"), *listed), cluster="prod")

    assert {m.label: m.role for m in report.members} == {
        "m1": MemberRole.LEADER,
        "m2": MemberRole.FOLLOWER,
        "m3": MemberRole.VOTER,
        "m5": MemberRole.LEARNER,
        "106": MemberRole.NOT_STARTED,
        "104": MemberRole.UNLISTED,
    }


def test_row_has_quota_lag_and_certificate_and_a_member_that_nobody_watches_has_one_too() -> None:
    _, shown, lonely = judged("status m2 revision=990 raft_index=2010; shows m2 3; unwatch m3").members

    assert (shown.revision_lag, shown.applied_lag, shown.db_quota_bytes) == (10, 10, 2 << 30)
    assert shown.certificate_not_after == MORNING + timedelta(days=3)
    assert (lonely.label, lonely.is_reachable, lonely.is_configured, lonely.endpoint) == ("m3", False, False, None)


def test_members_that_answer_on_their_own_machine_only_are_not_called_down() -> None:
    """k0s lets all of them advertise the same loopback address. The quorum is held, and nothing is missing."""
    listed = (replace(row(name), client_urls=("https://127.0.0.1:2379",)) for name in ("m1", "m2", "m3"))

    report = health_report(all_list(observed("unwatch m2; unwatch m3"), *listed), cluster="prod")

    assert told(report.findings) == "info member.unwatched"
    assert [member.was_queried for member in report.members] == [True, False, False]


def test_thresholds_are_numbers_that_can_be_overridden_one_by_one() -> None:
    strict = Thresholds().with_overrides({"slow_round_trip_seconds": 0.2})

    report = health_report(observed("read m2 seconds=0.3"), cluster="prod", thresholds=strict)

    assert told(report.findings) == "warning member.slow m2"
    assert strict == Thresholds(slow_round_trip_seconds=0.2)
    assert all(isinstance(getattr(strict, field.name), float) for field in fields(Thresholds))


@pytest.mark.parametrize("overrides", [{"slow_round_trip": 1.0}, {"slow_round_trip_seconds": -1.0}])
def test_wrong_threshold_is_a_configuration_error(overrides: dict[str, float]) -> None:
    """A typo must not silently leave the default in place."""
    with pytest.raises(ConfigError):
        Thresholds().with_overrides(overrides)
