"""Decorators for declaring the StatefulSet rules."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from datetime import datetime

from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.findings.rule import rule_decorator
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.members.observation import NOT_PROBED, ProbeResult
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.pods.reports import statefulset_report
from etcd_dr.domain.pods.statefulset import StatefulSet, StatefulSetReport


@dataclass(frozen=True, slots=True)
class StatefulSetObservation:
    """Input to the StatefulSet health rules.

    `revision` is the highest revision reported by any member, or None if unknown. `snapshots` is None if the store was
    not queried.
    """

    report: StatefulSetReport
    now: datetime
    revision: int | None = None
    snapshots: SnapshotFacts | None = None

    def snapshot_revision_before(self, timestamp: datetime) -> int | None:
        snapshots = self.snapshots.catalog.snapshots if self.snapshots else ()
        return next(
            (snapshot.summary.revision for snapshot in reversed(snapshots) if snapshot.taken_at < timestamp), None
        )


def statefulset_state(check: ClusterCheck) -> ProbeResult[StatefulSetReport]:
    state = check.platform_state
    return state if isinstance(state.value, StatefulSetReport | None) else NOT_PROBED


def inspected_statefulset(nodes: Iterable[NodeReport]) -> StatefulSetReport | None:
    return next(filter(None, map(statefulset_report, nodes)), None)


def _statefulset_result(subject: ClusterCheck | HostsObservation) -> ProbeResult[StatefulSetReport]:
    """Return the result of the StatefulSet query.

    For a `HostsObservation`, returns `NOT_PROBED` if a health check has already evaluated the StatefulSet.
    """
    if isinstance(subject, ClusterCheck):
        return statefulset_state(subject)
    return ProbeResult(inspected_statefulset(subject.nodes)) if subject.quorum is None else NOT_PROBED


def _api_calls(subject: ClusterCheck | HostsObservation) -> Iterator[tuple[None, StatefulSetReport | None, str]]:
    if (result := _statefulset_result(subject)).was_attempted:
        yield None, result.value, result.failure.message if result.failure else ""


def _statefulset_calls(
    subject: ClusterCheck | HostsObservation,
) -> Iterator[tuple[None, StatefulSetObservation, StatefulSet]]:
    report = _statefulset_result(subject).value
    if report is None or report.statefulset is None:
        return
    if isinstance(subject, ClusterCheck):
        revision = max((status.revision for _, status in subject.view.statuses), default=None)
        yield None, StatefulSetObservation(report, subject.now, revision, subject.snapshots), report.statefulset
    else:
        yield None, StatefulSetObservation(report, subject.taken_at, None, subject.snapshots), report.statefulset


api = rule_decorator((ClusterCheck, HostsObservation), _api_calls)
"""Calls the rule with `(report, failure)`, even if the StatefulSet query failed."""
statefulset = rule_decorator((ClusterCheck, HostsObservation), _statefulset_calls)
"""Calls the rule with `(observation, statefulset)` if the StatefulSet exists."""
