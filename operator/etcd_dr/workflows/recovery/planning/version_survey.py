"""Reads the versions of a restore point and of the nodes while a restore is planned.

The version in the snapshot's manifest usually shows that nothing differs. Otherwise, the data is downloaded, because a
change log can lead past an upgrade, and because older manifests do not have the version.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from functools import cached_property
from typing import TypeVar

from etcd_dr import boltdb
from etcd_dr.domain.kubernetes_version import are_same_versions, minor_release, sorted_versions
from etcd_dr.domain.objects.components import API_SERVER_KEYS, COMPONENT_KEY_PARTS, NODE_KEYS, ClusterComponents
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.checks.restored_control_plane import ETCD, RestoredControlPlane
from etcd_dr.domain.recovery.checks.version_comparison import RunningVersions, VersionComparison
from etcd_dr.domain.recovery.plan import API_SERVER, Plan
from etcd_dr.domain.recovery.planning.etcd_versions import format_minor_version, server_version
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import Cancelled, ConfigError, EtcdDrError, EtcdError
from etcd_dr.workflows.control_plane_files import try_read_control_plane_files
from etcd_dr.workflows.journal.store import JournalRecorder
from etcd_dr.workflows.recovery.inspection.assess import AssessmentResult
from etcd_dr.workflows.recovery.steps.disk_budget import fetch_for_preview
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution, RecoveryPorts
from etcd_dr.workflows.recovery.steps.source_data import source_file

_MAX_NODES = 10_000
_ComparisonT = TypeVar("_ComparisonT", bound=VersionComparison)


def compare_versions(
    plan: Plan,
    result: AssessmentResult,
    open_ports: Callable[[], RecoveryPorts],
    compare: Callable[[VersionSurvey], VersionComparison | None],
) -> VersionComparison | None:
    """Return the comparison, or None if the plan does not restore Kubernetes data on a known control plane."""
    snapshot = next((s for s in result.snapshots_for(plan) if s.summary.id == plan.facts.snapshot_id), None)
    if snapshot is None or (snapshot.expects is not None and snapshot.expects.is_kubernetes is False):
        return None
    return compare(VersionSurvey(plan, snapshot, result, open_ports))


def read_restored_control_plane(snapshot: Snapshot, execution: RecoveryExecution) -> RestoredControlPlane:
    """Describe the control plane in the database that the recovery has downloaded."""
    database = source_file(execution)
    stop = execution.context.raise_if_cancelled
    stored = ClusterComponents.of(
        boltdb.records_with(database, COMPONENT_KEY_PARTS, scratch=database.parent, stop=stop)
    )
    components = stored.without_leftovers(_restored_nodes(execution.plan))
    recorded = _recorded_control_plane(snapshot, execution.plan)
    kubernetes = components.kubernetes_versions
    etcd = components.versions_of(ETCD)
    if (
        execution.plan.chosen.restore_point is None
    ):  # Mirror pods are outdated for a moment after an upgrade or a restore.
        from_manifests = tuple(set(recorded.kubernetes_versions) - set(stored.kubernetes_versions))
        kubernetes = _with_other_minors(kubernetes, from_manifests)
        etcd = _with_other_minors(etcd, recorded.etcd_versions)
    return RestoredControlPlane(
        recorded.at,
        kubernetes or recorded.kubernetes_versions,
        etcd or recorded.etcd_versions,
        components,
        try_read_control_plane_files(execution.archive(), snapshot, decoder=lambda: execution.ports.tools.decoder),
    )


def _restored_nodes(plan: Plan) -> list[set[str]]:
    """Return the names and addresses by which the data may know each node of the plan."""
    addresses = plan.addresses | plan.api_servers
    return [
        {node, addresses.get(node, node), *(member.name for member in plan.facts.members if member.node == node)}
        for node in plan.required_nodes
    ]


def _with_other_minors(versions: tuple[str, ...], others: tuple[str, ...]) -> tuple[str, ...]:
    minors = set(map(minor_release, versions))
    return sorted_versions((*versions, *(other for other in others if minor_release(other) not in minors)))


def _recorded_control_plane(snapshot: Snapshot, plan: Plan) -> RestoredControlPlane:
    etcd = format_minor_version(server_version(snapshot.manifest))
    at = plan.chosen.restore_point.at if plan.chosen.restore_point is not None else snapshot.taken_at
    return RestoredControlPlane(at, snapshot.summary.kubernetes_versions, (etcd,) if etcd else ())


@dataclass(frozen=True)
class VersionSurvey:
    """The sources from which a platform builds its `VersionComparison`."""

    plan: Plan
    snapshot: Snapshot
    result: AssessmentResult
    open_ports: Callable[[], RecoveryPorts]

    @cached_property
    def ports(self) -> RecoveryPorts:
        return self.open_ports()

    @property
    def recorded(self) -> RestoredControlPlane:
        """The control plane according to the snapshot's manifest."""
        return _recorded_control_plane(self.snapshot, self.plan)

    def refine(self, comparison: _ComparisonT) -> _ComparisonT:
        """Replace the recorded versions with those in the data, unless the manifest shows that nothing differs."""
        if comparison.differs or self._may_have_other_version:
            return replace(comparison, restored=self.download())
        return comparison

    def try_to_refine(self, comparison: _ComparisonT) -> _ComparisonT:
        try:
            return self.refine(comparison)
        except Cancelled:
            raise
        except EtcdDrError:
            return comparison  # The plan may run on another machine. Its steps report a lasting error.

    @property
    def _may_have_other_version(self) -> bool:
        """Whether the data may show more than the snapshot's manifest."""
        expects = self.snapshot.expects
        if expects is None or expects.kubernetes_versions is None:
            return True
        later = (
            s.summary.kubernetes_versions for s in self.result.snapshots_for(self.plan) if s.order > self.snapshot.order
        )
        versions = self.snapshot.summary.kubernetes_versions
        return self.plan.chosen.restore_point is not None and not are_same_versions(next(later, versions), versions)

    def read_reported_versions(self) -> RunningVersions:
        """Return the newest version that the cluster has reported, for nodes that do not reveal theirs."""
        if not self.snapshot.summary.kubernetes_versions:
            return {}
        if live := self.read_live_components(b"/registry").kubernetes_versions:
            return {"according to etcd's current data": {API_SERVER: live[-1]}}
        newest = next(s for s in reversed(self.result.snapshots_for(self.plan)) if s.summary.kubernetes_versions)
        if newest is self.snapshot:
            return {}
        return {f"according to snapshot {newest.id}": {API_SERVER: newest.summary.kubernetes_versions[-1]}}

    def read_live_components(self, prefix: bytes) -> ClusterComponents:
        """Read the Nodes and the API server pods from etcd, because the upgraded API servers may be down."""
        etcd = self.ports.etcd
        deadline = self.ports.limits.change_deadline
        for member in self.result.assessment.reachable_members:
            if etcd is None or not member.endpoint:
                continue
            with (
                suppress(EtcdError, ConfigError),
                closing(etcd.connect(member.endpoint)) as reader,
                closing(etcd.connect_admin(member.endpoint)) as admin,
            ):
                keys = reader.list_keys(prefix=prefix + NODE_KEYS, limit=_MAX_NODES, deadline=deadline)
                keys += reader.list_keys(prefix=prefix + API_SERVER_KEYS, limit=_MAX_NODES, deadline=deadline)
                return ClusterComponents.of(admin.sample_keys(keys, deadline=deadline).items())
        return ClusterComponents()

    def download(self) -> RestoredControlPlane:
        plan = self.plan
        step = next((step for step in plan.steps if isinstance(step, steps.FetchSnapshot)), None)
        if step is None:
            return self.recorded
        ports = replace(self.ports, no_store_writes=True)
        discard_workspace = ports.workspaces.discard_later(plan.recovery_id)
        try:
            with ports.workspaces.acquire(plan.recovery_id) as workspace:
                recorder = JournalRecorder(plan, None, ports.context, by=plan.made_by)
                execution = RecoveryExecution(plan, ports, workspace, recorder)
                fetch_for_preview(step, execution, self.result.assessment)
                return read_restored_control_plane(self.snapshot, execution)
        finally:
            discard_workspace()
