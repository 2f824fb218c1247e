"""Builds a health report from an observation."""

from __future__ import annotations

from typing import Any

from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.findings.evaluation import build_health_report
from etcd_dr.domain.health.report import HealthReport
from etcd_dr.domain.members.observation import Observation


def health_report(observation: Observation, *, cluster: str, **check_fields: Any) -> HealthReport:
    """Evaluate the health rules. `check_fields` are passed to `ClusterCheck`."""
    return build_health_report(ClusterCheck(observation, **check_fields), cluster=cluster)
