"""Grouping findings under their cause."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from graphlib import TopologicalSorter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from builders.health_check import HealthCheckBuilder
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.health.causes import Problem, Urgency, group_by_cause
from etcd_dr.domain.health.explanations import (
    ADVICE_CODES,
    EXPLANATIONS,
    OUTAGE_CODES,
    PERFORMANCE_CODES,
    RESCUE_CODES,
    RESTATED_CODES,
    SHARED_CODES,
    Explanation,
    Scope,
)
from etcd_dr.domain.health.findings.evaluation import evaluate, finding_codes
from etcd_dr.domain.health.readiness_facts import ReadinessFacts
from etcd_dr.domain.operator.notifications import collect_conditions
from etcd_dr.hints import ShellCommand, hint, hint_commands
from fakes.host_observations import HOST_EXAMPLES

CODES = finding_codes().keys() | finding_codes(ReadinessFacts).keys() | {"objective.rpo", "objective.rto"}
CAUSE_CODES = {code for row in EXPLANATIONS for code in row.causes}
CONSEQUENCE_CODES = {code for row in EXPLANATIONS for code in row.consequences}
DATA_AT_RISK = (
    *("alarm.", "backup.", "changes.", "cluster.", "copy.", "data.", "secrets.", "signature."),
    *("snapshot.", "statefulset.", "watch.", "members.diverged", "member.forces_", "etcd.forces_"),
    *("objective.rpo_at_risk", "objective.rpo_broken"),
    *("log.database_damaged", "log.wal_damaged", "store.lifecycle_expires"),
)
"""The prefixes of the codes that warn of lost or endangered data."""


def finding(code: str, member: str | None = None, severity: Severity = Severity.WARNING) -> Finding:
    return Finding(code, severity, f"summary of {code}", member=member, evidence={"voters": 3, "agreeing": 2})


def outline(problems: tuple[Problem, ...]) -> list[tuple[str, list[str]]]:
    return [(problem.cause.code, [effect.code for effect in problem.consequences]) for problem in problems]


@st.composite
def any_finding(draw: st.DrawFn) -> Finding:
    code = draw(st.sampled_from(sorted(CAUSE_CODES | CONSEQUENCE_CODES)) | st.sampled_from(sorted(CODES)))
    commands = draw(st.lists(st.sampled_from(["etcd-dr restore", "etcd-dr doctor", "timedatectl"]), max_size=3))
    base = finding(code, draw(st.sampled_from([None, "m1", "m2"])), draw(st.sampled_from(Severity)))
    return replace(base, next_step=hint(f"Fix {code}:", *map(ShellCommand, commands)))


def test_different_latencies_of_the_members_are_one_problem_with_the_worst_severity() -> None:
    findings = [
        Finding("disk.slow_fsync", Severity.INFO, "the latency was 128 ms", member="m1"),
        Finding("disk.slow_fsync", Severity.WARNING, "the latency was 512 ms", member="m2"),
        Finding("disk.slow_fsync", Severity.INFO, "the latency was 256 ms", member="m3"),
    ]

    [problem] = group_by_cause(findings)

    assert problem.cause == findings[1]
    assert problem.members == ("m1", "m2", "m3")


@pytest.mark.parametrize(
    ("node", "error_code", "problem_count"),
    [("m1", "node.unreachable", 1), ("m1", "node.denied", 2), ("m2", "node.unreachable", 2)],
)
def test_a_member_that_is_down_explains_only_that_its_own_node_is_unreachable(node, error_code, problem_count) -> None:
    no_access = replace(finding("nodes.no_access"), evidence={"nodes": node, "error_code": error_code})

    assert len(group_by_cause([finding("member.unreachable", "m1")], [no_access])) == problem_count


def test_nodes_that_fail_with_different_errors_are_one_problem() -> None:
    timeout = Finding("host.unreachable", Severity.WARNING, "no response within 5 s", member="m1")
    no_route = Finding("host.unreachable", Severity.WARNING, "no route to host", member="m2")

    [problem] = group_by_cause([timeout, no_route])

    assert problem.members == ("m1", "m2")
    assert problem.consequences == (no_route,)


def test_a_slow_disk_follows_a_node_that_is_down() -> None:
    problems = group_by_cause([finding("log.slow_disk", "m1"), finding("host.unreachable", "m2")])

    assert outline(problems) == [("host.unreachable", []), ("log.slow_disk", [])]


class TestTable:
    def test_lists_only_known_codes(self) -> None:
        listed = CAUSE_CODES | CONSEQUENCE_CODES | OUTAGE_CODES | ADVICE_CODES | RESCUE_CODES | RESTATED_CODES

        assert (listed | PERFORMANCE_CODES | SHARED_CODES) - CODES == set()

    def test_has_no_cycles(self) -> None:
        graph = TopologicalSorter[str]()
        for row in EXPLANATIONS:
            for code in row.consequences:
                graph.add(code, *row.causes)

        graph.prepare()  # Raises CycleError.

    def test_never_hides_or_defers_a_risk_to_data(self) -> None:
        hidden = CONSEQUENCE_CODES | ADVICE_CODES

        # A failed attempt loses nothing by itself. `snapshot.stale` and `objective.rpo_*` report the risk.
        # `snapshot.newest_damaged` is the readiness code for `snapshot.damaged_newest`, which stays visible.
        exceptions = {"snapshot.failing", "snapshot.newest_damaged"}
        assert {code for code in hidden if code.startswith(DATA_AT_RISK)} == exceptions
        assert "objective.rpo" not in hidden
        assert all(code.startswith(DATA_AT_RISK) for code in CODES if finding(code).is_data_loss)

    @pytest.mark.parametrize("row", EXPLANATIONS, ids=lambda row: f"{row.causes[0]}-{row.consequences[0]}")
    def test_each_cause_explains_each_consequence_within_its_scope(self, row: Explanation) -> None:
        error_codes = {("certificate.expired",): "etcd.tls", ("member.unreachable",): "node.unreachable"}
        condition = {"error_code": error_codes[row.causes]} if row.causes in error_codes else {}
        for cause in row.causes:
            for code in row.consequences:
                effect = finding(code, "m1")
                effect = replace(effect, evidence={**effect.evidence, **condition})

                assert outline(group_by_cause([effect, finding(cause, "m1")])) == [(cause, [code])]
                assert len(group_by_cause([effect, finding(cause, "m2")])) == (2 if row.scope is Scope.MEMBER else 1)


@given(st.lists(any_finding(), max_size=12), st.lists(any_finding(), max_size=4))
def test_invariants_hold_for_any_findings(findings: list[Finding], readiness: list[Finding]) -> None:
    problems = group_by_cause(findings, readiness)

    grouped = [member for problem in problems for member in problem.findings]
    assert Counter(map(id, grouped)) == Counter(map(id, [*findings, *readiness]))
    assert [problem.urgency for problem in problems] == sorted(problem.urgency for problem in problems)
    commands = [command for problem in problems for command in hint_commands(problem.advice)]
    assert len(commands) == len(set(commands))
    for problem in problems:
        assert all(member.severity.rank <= problem.severity.rank for member in problem.findings)
        assert not any(effect.is_data_loss for effect in problem.consequences)
        assert len(hint_commands(problem.advice)) <= 1
        assert problem.has_more_advice or len(hint_commands(problem.cause.next_step)) <= 1


def test_lost_quorum_explains_the_missing_leader_and_the_unreachable_members() -> None:
    health = HealthCheckBuilder()
    health.make_unreachable("m2", "m3")
    health.lose_quorum()

    [problem] = group_by_cause(health.report().findings)

    assert outline((problem,)) == [("quorum.lost", ["leader.none", "member.unreachable"])]
    assert problem.members == ("m2", "m3")
    assert problem.urgency is Urgency.OUTAGE
    assert problem.command == "etcd-dr restore"
    assert "loses nothing" in problem.advice


def test_notification_of_lost_quorum_recommends_restore() -> None:
    health = HealthCheckBuilder()
    health.make_unreachable("m2", "m3")
    health.lose_quorum()

    assert hint_commands(collect_conditions(health.report())[0].next_step)[0] == "etcd-dr restore"


def test_restore_is_recommended_if_no_member_responds() -> None:
    health = HealthCheckBuilder()
    health.make_unreachable("m1", "m2", "m3")

    outage, members = group_by_cause(health.report().findings)

    assert (outage.cause.code, outage.command) == ("quorum.unknown", "etcd-dr restore")
    assert members.cause.code == "endpoint.unreachable"
    assert "journalctl -u etcd" in members.command


def test_restore_is_not_recommended_if_the_members_reject_the_connection() -> None:
    health = HealthCheckBuilder()
    health.make_unreachable("m1", "m2", "m3", error_code="etcd.tls")

    assert not any("etcd-dr restore" in finding.next_step for finding in health.report().findings)


def test_restore_is_not_recommended_during_an_election() -> None:
    health = HealthCheckBuilder()
    health.lose_quorum()

    [problem] = group_by_cause(health.report().findings)

    assert "etcd-dr restore" not in problem.cause.next_step


@pytest.mark.parametrize(
    "evidence", [{"error_code": "etcd.tls"}, {"cause": "log.disk_full"}, {"peer_certificate": "expired"}], ids=str
)
def test_lost_quorum_does_not_hide_why_a_member_is_unreachable(evidence: dict[str, str]) -> None:
    diagnosed = replace(finding("member.unreachable", "m2"), evidence=evidence)

    problems = group_by_cause([finding("quorum.lost", severity=Severity.CRITICAL), diagnosed])

    assert outline(problems) == [("quorum.lost", []), ("member.unreachable", [])]


def test_member_that_is_down_explains_the_missing_fault_tolerance() -> None:
    health = HealthCheckBuilder()
    health.platform = "static-pod"
    health.make_unreachable("m3")

    [problem] = group_by_cause(health.report().findings)

    assert outline((problem,)) == [("member.unreachable", ["quorum.no_tolerance"])]
    assert problem.urgency is Urgency.FAULT
    assert "restore-to-new-machines" in problem.advice


def test_learner_that_is_down_does_not_explain_a_cluster_that_is_too_small() -> None:
    health = HealthCheckBuilder(voters=2, learners=1)
    health.make_unreachable("m3")

    assert ("quorum.no_tolerance", []) in outline(group_by_cause(health.report().findings))


def test_logged_cause_explains_why_etcd_is_down() -> None:
    problems = group_by_cause(evaluate(HOST_EXAMPLES["log.database_damaged"]))

    assert outline(problems) == [("log.database_damaged", ["etcd.down"])]


def test_nospace_alarms_of_several_members_are_one_outage() -> None:
    health = HealthCheckBuilder()
    health.raise_alarm("m1", "m2", kind="NOSPACE")
    health.set_database_size("m1", file_mib=2040)

    [problem] = group_by_cause(health.report().findings)

    assert (problem.cause.code, problem.cause.member, problem.urgency) == ("alarm.nospace", "m1, m2", Urgency.OUTAGE)


def test_problem_that_health_and_readiness_both_report_has_the_higher_severity() -> None:
    from_readiness = Finding("store.unreachable", Severity.UNKNOWN, "cannot read the store")

    [problem] = group_by_cause([finding("store.unreachable")], [from_readiness])

    assert (problem.cause, problem.consequences) == (from_readiness, ())


def test_different_problems_with_the_same_code_are_both_kept() -> None:
    from_readiness = Finding("snapshot.unreadable", Severity.WARNING, "a restore would skip the newest snapshot")

    assert len(group_by_cause([finding("snapshot.unreadable")], [from_readiness])) == 2


def test_data_loss_precedes_an_outage_and_advice_comes_last() -> None:
    codes = ["drill.never", "store.unreachable", "quorum.lost", "data.mass_deletion"]

    problems = group_by_cause(map(finding, codes))

    assert [problem.cause.code for problem in problems] == codes[::-1]
    assert [problem.can_wait for problem in problems] == [False, False, False, True]
