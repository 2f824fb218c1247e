"""Merging the same finding on several members."""

from __future__ import annotations

from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.health.merging import merge_similar_findings
from etcd_dr.hints import ShellCommand, hint


def finding(number: int, summary: str, next_step: str) -> Finding:
    """Return a finding for member m<number>. `{host}` stands for its address."""
    host = f"10.0.0.{number}"
    evidence = {"endpoint": f"https://{host}:2379", "http": None}
    return Finding(
        "member.unreachable",
        Severity.WARNING,
        summary.format(host=host),
        next_step.format(host=host),
        member=f"m{number}",
        evidence=evidence,
    )


def test_identical_findings_of_several_members_are_merged() -> None:
    [merged] = merge_similar_findings(finding(number, "refused", "Check the log on {host}.") for number in (1, 2, 3))

    assert merged.member == "m1, m2, m3"
    assert merged.next_step == "Check the log on 10.0.0.1.\nRepeat these steps for m2, m3."
    assert merged.evidence["endpoint"] == "https://10.0.0.1:2379, https://10.0.0.2:2379, https://10.0.0.3:2379"


def test_connection_error_that_differs_only_in_the_host_is_reported_once() -> None:
    expired = finding(3, "{host}: expired", "")

    shared, other = merge_similar_findings([*(finding(number, "{host}: unknown CA", "") for number in (1, 2)), expired])

    assert shared.headline == "m1, m2: 10.0.0.1, 10.0.0.2: unknown CA"
    assert other == expired


def test_commands_stay_ready_to_paste_and_finish_one_member_before_the_next() -> None:
    restart = hint("Stop etcd:", ShellCommand("ssh {host} stop"), "Start it:", ShellCommand("ssh {host} start"))

    [merged] = merge_similar_findings(finding(number, "slow", restart) for number in (1, 2))

    assert merged.next_step == hint(
        restart.format(host="10.0.0.1"),
        "Repeat these steps for m2, with:",
        ShellCommand("ssh 10.0.0.2 stop"),
        ShellCommand("ssh 10.0.0.2 start"),
    )


def test_different_advice_for_one_member_is_kept() -> None:
    [merged] = merge_similar_findings([finding(1, "down", "Restart it."), finding(2, "down", "Do not restart it.")])

    assert merged.next_step == "Restart it.\nFor m2: Do not restart it."
