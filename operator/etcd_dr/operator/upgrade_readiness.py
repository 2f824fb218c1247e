"""The job that keeps a cluster's upgrade readiness report up to date."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from etcd_dr.domain.health.cluster_check import ClusterRound
from etcd_dr.domain.health.upgrade_survey import SurveyedMember
from etcd_dr.domain.members.cluster_view import ListedMember
from etcd_dr.domain.upgrades.report import UpgradeReport, survey_next_minor
from etcd_dr.errors import Cancelled, EtcdDrError
from etcd_dr.operator.logs import log_failure
from etcd_dr.operator.scope import ClusterScope
from etcd_dr.workflows.upgrades.survey import from_outside, of_row

_READ_EVERY = timedelta(hours=6)
_REST_AFTER_READING = timedelta(hours=1)  # limits inspections while a member is crash-looping
_NOT_YET = "the member's node has not been inspected yet"
_NOT_TOLD = "the inspection of the member's node returned no result"
_STARTED_SINCE = "the member was restarted after its node was inspected"


class OutlookRuns:
    """Evaluates whether a cluster is ready for the next minor version of etcd. This class is thread-safe.

    The report is updated after each health check. If node access is configured, a separate job inspects the nodes every
    six hours and after a member restarts, since a restart can invalidate the results. An inaccessible node is only a
    warning, because the operator's pod often has the configuration but not the credentials.
    """

    def __init__(self, scope: ClusterScope) -> None:
        self._scope = scope
        self._nodes = NodesRead(why_not=_NOT_YET if scope.read_nodes is not None else "")

    def judge(self) -> None:
        """Update the report from the last health check, the latest snapshot and the last node inspection."""
        scope = self._scope
        nodes = self._nodes
        observation = self._scope.watch.last_round
        if observation is None:
            return
        catalogue = scope.state.catalogue
        survey = survey_next_minor(
            observation,
            [_surveyed(row, nodes) for row in observation.view.listed],
            newest=catalogue.newest.manifest if catalogue is not None and catalogue.newest is not None else None,
            nodes_read_at=nodes.at,
        )
        scope.update(outlook=UpgradeReport.outlook(survey, cluster=scope.cluster) if survey is not None else None)

    def read_nodes(self) -> None:
        """Inspect all nodes and update the report, if an inspection is due."""
        scope = self._scope
        observation = self._scope.watch.last_round
        if (
            scope.read_nodes is None
            or observation is None
            or not observation.view.listed
            or not self._is_due(observation)
        ):
            return
        with scope.job("nodes"):
            at = scope.now()
            try:
                self._nodes = NodesRead(at, scope.read_nodes(observation), _NOT_TOLD)
            except Cancelled:
                raise
            except EtcdDrError as error:
                self._nodes = NodesRead(at, why_not=error.message)
                log_failure(scope.context.events, "nodes.unread", error, level="warning", **scope.labels)
            self.judge()

    def _is_due(self, observation: ClusterRound) -> bool:
        read_at = self._nodes.at
        if read_at is None:
            return True
        age = self._scope.now() - read_at
        if not timedelta(0) <= age < _READ_EVERY:
            return True
        return age >= _REST_AFTER_READING and any(_was_started(row, since=read_at) for row in observation.view.listed)


@dataclass(frozen=True, slots=True)
class NodesRead:
    """The results of inspecting all nodes.

    `missing_reason` explains why a member has no result. It is empty if node access is not configured.
    """

    at: datetime | None = None
    by_member: Mapping[int, SurveyedMember] = field(default_factory=dict)
    why_not: str = ""


def _surveyed(row: ListedMember, nodes: NodesRead) -> SurveyedMember:
    """Describe a member, including the results from its node unless the member has restarted since the inspection."""
    node = nodes.by_member.get(row.member.id)
    if node is not None and nodes.at is not None and _was_started(row, since=nodes.at):
        return from_outside(row, _STARTED_SINCE)
    return of_row(row, node) if node is not None else from_outside(row, nodes.why_not)


def _was_started(row: ListedMember, *, since: datetime) -> bool:
    metrics = row.seen.http.metrics.value if row.seen is not None else None
    started_at = metrics.process_started_at if metrics is not None else None
    return started_at is not None and started_at > since.timestamp()
