"""Holds every health, readiness and `doctor` finding that these tests trigger to the rule in builders/next_steps.py.

health/findings/test_every_code_is_tested.py requires a test for each code, so a new finding cannot avoid the check.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import pytest

from builders.next_steps import assert_one_next_step
from etcd_dr.domain.findings import Finding
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.control_plane import ControlPlaneObservation
from etcd_dr.domain.health.findings.rule import Rule
from etcd_dr.domain.health.readiness_facts import ReadinessFacts

PLATFORMS = ("", "k3s", "pods", "static-pod", "systemd", "talos")


@pytest.fixture(autouse=True)
def check_next_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    evaluate = Rule.evaluate

    def evaluate_and_check(rule: Rule, subject: object) -> Iterator[Finding]:
        findings = list(evaluate(rule, subject))
        if isinstance(subject, ReadinessFacts | ControlPlaneObservation):
            for finding in findings:
                assert_one_next_step(finding)
        elif isinstance(subject, ClusterCheck) and findings:
            for platform in PLATFORMS:
                for finding in evaluate(rule, replace(subject, platform=platform)):
                    assert_one_next_step(finding, platform=platform)
        return iter(findings)

    monkeypatch.setattr(Rule, "evaluate", evaluate_and_check)
