"""How findings become the reasons for a readiness verdict."""

from __future__ import annotations

import pytest

from etcd_dr.documents.readiness import ReasonWeight
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.findings.evaluation import RULES, finding_codes
from etcd_dr.domain.health.readiness_facts import ReadinessFacts
from etcd_dr.domain.readiness.verdict import select_reasons
from fakes.catalog import catalog_of


def reasons_for(severity_by_code: dict[str, Severity]) -> list[tuple[str, Severity]]:
    findings = [Finding(code, severity, "a problem") for code, severity in severity_by_code.items()]
    return [(reason.code, reason.severity) for reason in select_reasons(findings, catalog_of())]


def test_only_these_findings_prevent_a_recovery() -> None:
    """If a critical finding leaves a restore possible, add its code to `_RESTORABLE_DESPITE`."""
    critical = [code.name for rule in RULES[ReadinessFacts] for code in rule.codes if "critical" in code.severities]

    reasons = [reason for code in critical for reason in reasons_for({code: Severity.CRITICAL})]

    assert {code for code, severity in reasons if severity is Severity.CRITICAL} == {
        "nodes.no_access",
        "snapshot.archived",
        "snapshot.none",
    }


def test_new_critical_finding_prevents_a_recovery_by_default() -> None:
    assert reasons_for({"new.problem": Severity.CRITICAL}) == [("new.problem", Severity.CRITICAL)]


def test_reasons_are_sorted_by_their_effect_and_then_by_rule_order() -> None:
    findings = {
        "drill.never": Severity.WARNING,
        "snapshot.stale": Severity.CRITICAL,
        "cluster.mismatch": Severity.UNKNOWN,
    }

    assert [code for code, _ in reasons_for(findings)] == ["cluster.mismatch", "drill.never", "snapshot.stale"]


def test_hidden_snapshots_prevent_a_recovery_if_no_other_snapshot_is_left() -> None:
    reasons = reasons_for({"snapshot.hidden": Severity.CRITICAL, "snapshot.never": Severity.INFO})

    assert reasons == [("snapshot.hidden", Severity.CRITICAL), ("snapshot.none", Severity.CRITICAL)]


def test_missing_snapshot_may_be_in_an_unreadable_store() -> None:
    reasons = reasons_for({"copy.unreadable": Severity.WARNING, "snapshot.never": Severity.CRITICAL})

    assert reasons == [("copy.unreadable", Severity.UNKNOWN), ("snapshot.none", Severity.UNKNOWN)]


def test_objectives_are_omitted_for_the_snapshot_of_another_cluster() -> None:
    reasons = reasons_for({"cluster.mismatch": Severity.UNKNOWN, "objective.rpo_broken": Severity.CRITICAL})

    assert reasons == [("cluster.mismatch", Severity.UNKNOWN)]


@pytest.mark.parametrize("code", ["key.never_tried", "schedule.none", "snapshot.only_one"])
def test_health_and_doctor_do_not_know_the_codes_of_readiness_rules(code: str) -> None:
    assert code in finding_codes(ReadinessFacts)
    assert code not in finding_codes(ClusterCheck)
    assert code not in finding_codes()


@pytest.mark.parametrize(
    ("severity", "weight"),
    [
        (Severity.INFO, "note"),
        (Severity.WARNING, "reservation"),
        (Severity.UNKNOWN, "doubt"),
        (Severity.CRITICAL, "obstacle"),
    ],
)
def test_severities_have_their_released_weights(severity: Severity, weight: str) -> None:
    assert ReasonWeight.of(severity) == weight
