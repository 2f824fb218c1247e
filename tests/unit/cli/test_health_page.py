"""The terminal output of `status health` and `doctor --explain`."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path

import pytest

from builders.command_line import CommandLine, FakeStream
from builders.health_check import HealthCheckBuilder
from etcd_dr.cli.health_output import finding_block, format_status_line, report_page
from etcd_dr.cli.health_watch import clip_to_screen
from etcd_dr.cli.output import Screen, render_to_string
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.health.findings.evaluation import finding_codes
from etcd_dr.domain.health.report import HealthReport, MemberHealth, MemberRole, merge_similar_findings
from etcd_dr.domain.members.quorum import Quorum, QuorumVerdict
from etcd_dr.hints import ShellCommand, hint

NAME_WITH_ESCAPES = "m2\x1b[2J"
EVIDENCE = {"endpoint": "https://10.0.0.2:2379", "unknown": None, "silent_voters": ""}
REPORT = HealthReport(
    cluster="prod",
    taken_at=datetime(2026, 8, 20, 3, 0, tzinfo=UTC),
    seconds=0.1,
    cluster_id=1,
    quorum=Quorum(QuorumVerdict.CANNOT_TELL, "no member responded", would_tell="Check the nodes."),
    members=(
        MemberHealth(
            "m1", MemberRole.LEADER, is_reachable=True, endpoint="https://10.0.0.1:2379", revision=7, has_leader=True
        ),
        MemberHealth(NAME_WITH_ESCAPES, MemberRole.VOTER, is_reachable=False, failure="connection refused"),
    ),
    findings=(
        Finding(
            "member.unreachable",
            Severity.CRITICAL,
            "not responding",
            "Check it.",
            member=NAME_WITH_ESCAPES,
            evidence=EVIDENCE,
        ),
    ),
)


def page(columns: int = 80) -> list[str]:
    return render_to_string(Screen(FakeStream(), columns=columns), report_page(REPORT)).splitlines()


def test_prints_the_verdict_then_members_then_evidence_then_hints() -> None:
    text = "\n".join(page())

    assert page()[0].startswith("CRITICAL prod: quorum status is unknown")
    order = ["MEMBER", "code: member.unreachable (endpoint=", "next: Check it"]
    assert [text.index(part) for part in order] == sorted(text.index(part) for part in order)
    assert "unknown=" not in text
    assert "silent_voters" not in text


def test_hint_for_an_unknown_quorum_is_printed_once() -> None:
    health = HealthCheckBuilder()
    health.make_unreachable("m1", "m2", "m3")

    text = render_to_string(Screen(FakeStream(), columns=80), report_page(health.report()))

    assert text.count("etcdctl endpoint status --cluster -w table") == 1


def test_data_loss_is_the_headline_and_the_first_finding() -> None:
    health = HealthCheckBuilder()
    health.set_status("m1", "m2", "m3", revision=1)
    health.raise_alarm("m1", kind="NOSPACE")
    store = health.add_store()
    store.add_snapshot(days_ago=0.04, revision=900)
    report = health.report()

    text = render_to_string(Screen(FakeStream(), columns=80), report_page(report))

    assert text.startswith("CRITICAL prod: data loss: ")
    assert text.index("code: data.older_than_snapshot") < text.index("code: alarm.nospace")


def test_finding_aligns_its_hint_after_the_label_and_does_not_wrap_commands() -> None:
    command = ShellCommand("journalctl --unit etcd --since -15min --no-pager")
    next_step = hint("Check whether etcd is running and why it stopped:", command)
    finding = Finding(
        "member.unreachable", Severity.WARNING, "etcd is down", next_step, "m2", {"http": "no", "port": 2}
    )

    assert render_to_string(Screen(FakeStream(), columns=46), finding_block(finding)).splitlines() == [
        "WARNING  m2: etcd is down",
        "  code: member.unreachable (http=no; port=2)",
        "  next: Check whether etcd is running and why",
        "        it stopped:",
        "          journalctl --unit etcd --since -15min --no-pager",
    ]


def test_identical_findings_of_several_members_are_merged() -> None:
    def unreachable(member: str, host: str, next_step: str) -> Finding:
        evidence = {"endpoint": f"https://{host}:2379", "error_code": "etcd.unreachable", "http": None}
        return Finding("member.unreachable", Severity.WARNING, "refused", next_step, member=member, evidence=evidence)

    hosts = {"m1": "10.0.0.1", "m2": "10.0.0.2"}
    similar = [unreachable(name, host, f"Check the log on {host}.") for name, host in hosts.items()]

    [merged] = merge_similar_findings(similar)

    assert merged.member == "m1, m2"
    assert merged.next_step == "Check the log on HOST.\nReplace HOST with each of these hosts: 10.0.0.1, 10.0.0.2."
    assert merged.evidence["endpoint"] == "https://10.0.0.1:2379, https://10.0.0.2:2379"


def test_connection_error_that_differs_only_in_the_host_is_reported_once() -> None:
    def finding(member: str, host: str, cause: str) -> Finding:
        evidence = {"endpoint": f"https://{host}:2379", "error_code": "etcd.tls"}
        step = f"Run: openssl s_client -connect {host}:2379"
        return Finding("member.tls", Severity.WARNING, f"{host}: {cause}", step, member=member, evidence=evidence)

    expired = finding("m3", "10.0.0.3", "expired")

    shared, other = merge_similar_findings(
        [finding("m1", "10.0.0.1", "unknown CA"), finding("m2", "10.0.0.2", "unknown CA"), expired]
    )

    assert shared.member == "m1, m2"
    assert (
        shared.next_step
        == "Run: openssl s_client -connect HOST:2379\nReplace HOST with each of these hosts: 10.0.0.1, 10.0.0.2."
    )
    assert other == expired


def test_commands_for_one_host_are_not_merged_unless_the_connection_failed() -> None:
    findings = tuple(
        Finding(
            "disk.slow",
            Severity.WARNING,
            "slow",
            f"talosctl -n {host} logs",
            member=host,
            evidence={"endpoint": f"https://{host}:2379"},
        )
        for host in ("10.0.0.1", "10.0.0.2")
    )

    assert merge_similar_findings(findings) == findings


def test_page_fits_80_columns_and_strips_escape_sequences() -> None:
    """Member names are untrusted input."""
    assert max(map(len, page())) <= 80
    assert "\x1b" not in "\n".join(page())
    assert "\x1b" not in format_status_line(REPORT)


def test_status_line_is_a_single_line_with_a_timestamp() -> None:
    assert format_status_line(REPORT).startswith("2026-08-20 03:00:00 CRITICAL prod: ")
    assert "\n" not in format_status_line(REPORT)


def test_report_that_is_taller_than_the_screen_keeps_its_top() -> None:
    """The verdict must not scroll away."""
    lines = [f"line {number}" for number in range(50)]

    visible = clip_to_screen(lines, rows=24)

    assert len(visible) == 23
    assert visible[0] == "line 0"
    assert visible[-1].startswith("... 28 more lines")
    assert clip_to_screen(lines, rows=60) == lines


@pytest.mark.parametrize("code", ["quorum.lost", "log.wal_damaged", "etcd.ghost", "backup.none"])
def test_explains_cluster_host_talos_and_shared_codes(code: str, tmp_path: Path) -> None:
    result = CommandLine(tmp_path)("doctor", "--explain", code, "-o", "json")

    definition = finding_codes()[code]
    assert result.status == 0
    assert result.document == {
        "code": code,
        "symptom": definition.symptom,
        "checked": definition.checked,
        "remedy": definition.remedy,
    }


def test_unknown_code_suggests_codes_with_the_same_prefix(tmp_path: Path) -> None:
    result = CommandLine(tmp_path)("doctor", "--explain", "quorum")

    assert result.status != 0
    assert "quorum.lost" in result.err
    assert "log.address" not in result.err
