"""The job that keeps a cluster's upgrade readiness report up to date."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.upgrade_facts import MemberUpgradeFacts
from etcd_dr.domain.members.cluster_view import ListedMember
from etcd_dr.domain.upgrades.report import UpgradeReport, survey_next_minor
from etcd_dr.errors import Cancelled, EtcdDrError
from etcd_dr.operator.logs import log_failure
from etcd_dr.operator.scope import ClusterScope
from etcd_dr.workflows.upgrades.survey import survey_without_node, with_member_status

_INSPECTION_INTERVAL = timedelta(hours=6)
_MIN_INSPECTION_INTERVAL = timedelta(hours=1)  # limits inspections while a member is crash-looping
_NOT_INSPECTED = "the member's node has not been inspected yet"
_NO_RESULT = "the inspection of the member's node returned no result"
_RESTARTED = "the member was restarted after its node was inspected"


class UpgradeReadinessJob:
    """Evaluates whether a cluster is ready for the next minor version of etcd. This class is thread-safe.

    The report is updated after each health check. If node access is configured, the nodes are inspected every six hours
    and after each member restart, which can invalidate earlier results. An inaccessible node causes only a warning,
    because the operator's pod often lacks node credentials.
    """

    def __init__(self, scope: ClusterScope) -> None:
        self._scope = scope
        self._nodes = _NodeInspectionResults(missing_reason=_NOT_INSPECTED if scope.read_nodes is not None else "")

    def evaluate(self) -> None:
        scope = self._scope
        nodes = self._nodes
        observation = self._scope.watch.last_round
        if observation is None:
            return
        catalog = scope.state.catalog
        survey = survey_next_minor(
            observation,
            [_describe_member(row, nodes) for row in observation.view.listed],
            newest=catalog.newest.manifest if catalog is not None and catalog.newest is not None else None,
            nodes_read_at=nodes.at,
        )
        scope.update(outlook=UpgradeReport.outlook(survey, cluster=scope.cluster) if survey is not None else None)

    def read_nodes(self) -> None:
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
                self._nodes = _NodeInspectionResults(at, scope.read_nodes(observation), _NO_RESULT)
            except Cancelled:
                raise
            except EtcdDrError as error:
                self._nodes = _NodeInspectionResults(at, missing_reason=error.message)
                log_failure(scope.context.events, "nodes.unread", error, level="warning", **scope.labels)
            self.evaluate()

    def _is_due(self, observation: ClusterCheck) -> bool:
        read_at = self._nodes.at
        if read_at is None:
            return True
        age = self._scope.now() - read_at
        if not timedelta(0) <= age < _INSPECTION_INTERVAL:
            return True
        return age >= _MIN_INSPECTION_INTERVAL and any(
            _has_restarted(row, since=read_at) for row in observation.view.listed
        )


@dataclass(frozen=True, slots=True)
class _NodeInspectionResults:
    at: datetime | None = None
    by_member: Mapping[int, MemberUpgradeFacts] = field(default_factory=dict)
    missing_reason: str = ""


def _describe_member(row: ListedMember, nodes: _NodeInspectionResults) -> MemberUpgradeFacts:
    """Return the member details needed for the upgrade check.

    The results of the last node inspection are included, unless the member has restarted since then.
    """
    node = nodes.by_member.get(row.member.id)
    if node is not None and nodes.at is not None and _has_restarted(row, since=nodes.at):
        return survey_without_node(row, _RESTARTED)
    return with_member_status(row, node) if node is not None else survey_without_node(row, nodes.missing_reason)


def _has_restarted(row: ListedMember, *, since: datetime) -> bool:
    metrics = row.observation.http.metrics.value if row.observation is not None else None
    started_at = metrics.process_started_at if metrics is not None else None
    return started_at is not None and started_at > since.timestamp()
