"""The terminal output of `status health` and `doctor --explain`."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import pytest

from builders.command_line import CommandLine, FakeStream
from builders.health_check import HealthCheckBuilder
from builders.repetition import repeated_statements
from etcd_dr.cli.doctor import doctor_page
from etcd_dr.cli.health_output import finding_block, format_status_line, report_page
from etcd_dr.cli.health_watch import clip_to_screen
from etcd_dr.cli.output import Screen, render_to_string
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.health.doctor import DoctorReport
from etcd_dr.domain.health.findings.evaluation import evaluate, finding_codes
from etcd_dr.domain.health.report import HealthReport, MemberHealth, MemberRole
from etcd_dr.domain.members.quorum import Quorum, QuorumVerdict
from etcd_dr.errors import Failure
from etcd_dr.hints import ShellCommand, hint
from fakes.host_observations import HOST_EXAMPLES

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


def test_prints_the_verdict_then_evidence_and_hint_then_members() -> None:
    text = "\n".join(page())

    assert page()[0].startswith("CRITICAL prod: quorum status is unknown")
    order = ["code: member.unreachable (endpoint=", "next: Check it", "MEMBER"]
    assert [text.index(part) for part in order] == sorted(text.index(part) for part in order)
    assert "unknown=" not in text
    assert "silent_voters" not in text


def test_hint_for_an_unknown_quorum_is_printed_once() -> None:
    health = HealthCheckBuilder()
    health.make_unreachable("m1", "m2", "m3")

    text = render_to_string(Screen(FakeStream(), columns=80), report_page(health.report(), verbose=True))

    assert text.count("etcd-dr restore") == 1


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


def render(health: HealthCheckBuilder, *, verbose: bool = False) -> str:
    return render_to_string(Screen(FakeStream()), report_page(health.report(), verbose=verbose))


@pytest.mark.parametrize("verbose", [False, True])
@pytest.mark.parametrize("platform", ["", "static-pod", "systemd", "talos"])
@pytest.mark.parametrize("is_store_down", [False, True])
@pytest.mark.parametrize("down", [(), ("m3",), ("m2", "m3"), ("m1", "m2", "m3")], ids=len)
def test_nothing_is_said_twice(down: tuple[str, ...], is_store_down: bool, platform: str, verbose: bool) -> None:
    health = HealthCheckBuilder()
    health.platform = platform
    health.make_unreachable(*down)
    if len(down) == 2:
        health.lose_quorum()
    if is_store_down:
        health.add_store().failure = Failure("store.unreachable", "the connection was refused")

    text = render(health, verbose=verbose)

    assert repeated_statements(text) == []
    assert ("cannot read the store" in text) is is_store_down


@pytest.mark.parametrize(
    "code", ["etcd.down", "host.unreachable", "log.database_damaged", "data.missing", "backup.store"]
)
def test_doctor_says_nothing_twice(code: str) -> None:
    observation = HOST_EXAMPLES[code]

    text = render_to_string(Screen(FakeStream()), doctor_page(DoctorReport("prod", observation, evaluate(observation))))

    assert repeated_statements(text) == []


def test_consequences_require_verbose() -> None:
    health = HealthCheckBuilder()
    health.platform = "static-pod"
    health.make_unreachable("m2", "m3")
    health.lose_quorum()

    short = render(health)
    verbose = render(health, verbose=True)

    assert all(part in short for part in ("affects: m2, m3", "etcd-dr restore", "--verbose"))
    assert all(part in verbose and part not in short for part in ("leader.none", "member.unreachable"))
    assert "--verbose" not in verbose


def test_steps_that_rescue_data_are_never_omitted() -> None:
    steps = hint("Recreate the directory:", ShellCommand("mkdir wal"), "Copy the open files:", ShellCommand("cp db"))
    report = replace(REPORT, findings=(Finding("data.missing", Severity.CRITICAL, "deleted", steps, "m1"),))

    assert "cp db" in render_to_string(Screen(FakeStream()), report_page(report))


def test_status_line_reports_lost_quorum_after_data_loss() -> None:
    health = HealthCheckBuilder()
    health.make_unreachable("m2", "m3")
    health.lose_quorum()
    health.add_store().record_mass_deletion(keys_before=1000, keys_after=10)

    text = render(health)

    assert text.splitlines()[0].endswith("; quorum is lost; 1 more problem")
    assert repeated_statements(text) == []


def test_watch_logs_consequences_only_if_verbose() -> None:
    health = HealthCheckBuilder()
    health.make_unreachable("m2", "m3")
    health.lose_quorum()

    assert "m2, m3" not in format_status_line(health.report())
    assert "m2, m3" in format_status_line(health.report(), verbose=True)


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
