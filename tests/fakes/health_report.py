"""The report on one health round, made of an observation alone."""

from __future__ import annotations

from typing import Any

from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.findings.evaluation import build_health_report
from etcd_dr.domain.health.report import HealthReport
from etcd_dr.domain.members.observation import Observation


def health_report(observation: Observation, *, cluster: str, **known: Any) -> HealthReport:
    """`known` is what else a `ClusterCheck` takes."""
    return build_health_report(ClusterCheck(observation, **known), cluster=cluster)
