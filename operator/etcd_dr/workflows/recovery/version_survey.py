"""Reads the versions of a restore point and of the nodes while a restore is planned.

The version in the snapshot's manifest usually shows that nothing differs. Otherwise, the data is downloaded, because a
change log can lead past an upgrade, and because older manifests do not have the version.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from functools import cached_property

from etcd_dr import boltdb
from etcd_dr.concurrency import run_all
from etcd_dr.domain.kubeadm.former_manifests import FormerManifest, advertised_address, choose_manifests
from etcd_dr.domain.kubeadm.steps import InitControlPlane
from etcd_dr.domain.kubernetes_version import are_same_versions, minor_release, minor_releases, sorted_versions
from etcd_dr.domain.nodes.installation import Installation
from etcd_dr.domain.objects.components import API_SERVER_KEYS, COMPONENT_KEY_PARTS, NODE_KEYS, ClusterComponents
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.plan import API_SERVER, Plan
from etcd_dr.domain.recovery.restored_control_plane import ETCD, RestoredControlPlane
from etcd_dr.domain.recovery.version_comparison import RunningVersions, VersionComparison, controlled_pods, pod_versions
from etcd_dr.domain.recovery.versions import format_minor_version, server_version
from etcd_dr.domain.snapshots.rebuild_check import RebuildCode
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.static_pod_files import find_references, parse_static_pod
from etcd_dr.domain.talos.machine_config import parse_machine_config
from etcd_dr.domain.talos.steps import TalosCompareConfigs
from etcd_dr.errors import Cancelled, ConfigError, EtcdDrError, EtcdError, NothingPossible
from etcd_dr.ports.control_plane import KubeletNode
from etcd_dr.workflows.companions import file_exists, try_read_companions
from etcd_dr.workflows.journal.store import JournalRecorder
from etcd_dr.workflows.recovery.assess import AssessmentResult
from etcd_dr.workflows.recovery.execution import RecoveryExecution, RecoveryPorts
from etcd_dr.workflows.recovery.source_data import fetch_from_store, source_file
from etcd_dr.workflows.talos.config_check import read_configs

_MAX_NODES = 10_000


def compare_versions(
    plan: Plan, result: AssessmentResult, open_ports: Callable[[], RecoveryPorts]
) -> VersionComparison | None:
    """Return the comparison, or None if the plan does not restore Kubernetes data on a known control plane."""
    snapshot = next((s for s in result.snapshots_for(plan) if s.summary.id == plan.facts.snapshot_id), None)
    if snapshot is None or (snapshot.expects is not None and snapshot.expects.is_kubernetes is False):
        return None
    return _VersionSurvey(plan, snapshot, result, open_ports).compare()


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
    if execution.plan.chosen.moment is None:  # Mirror pods are outdated for a moment after an upgrade or a restore.
        from_manifests = tuple(set(recorded.kubernetes_versions) - set(stored.kubernetes_versions))
        kubernetes = _with_other_minors(kubernetes, from_manifests)
        etcd = _with_other_minors(etcd, recorded.etcd_versions)
    return RestoredControlPlane(
        recorded.at,
        kubernetes or recorded.kubernetes_versions,
        etcd or recorded.etcd_versions,
        components,
        try_read_companions(execution.archive(), snapshot, decoder=lambda: execution.ports.tools.decoder),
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
    at = plan.chosen.moment.at if plan.chosen.moment is not None else snapshot.taken_at
    return RestoredControlPlane(at, snapshot.summary.kubernetes_versions, (etcd,) if etcd else ())


@dataclass(frozen=True)
class _VersionSurvey:
    plan: Plan
    snapshot: Snapshot
    result: AssessmentResult
    open_ports: Callable[[], RecoveryPorts]

    @cached_property
    def ports(self) -> RecoveryPorts:
        return self.open_ports()

    def compare(self) -> VersionComparison | None:
        if any(isinstance(step, InitControlPlane) for step in self.plan.steps):
            return self._compare_with_blank_machines()
        running = pod_versions(controlled_pods(self.plan, self.result.assessment))
        has_static_pods = any(API_SERVER in versions for versions in running.values())
        if not has_static_pods:
            running = self._read_talos_versions() or self._read_reported_versions()
        if not running:
            return None

        recorded = _recorded_control_plane(self.snapshot, self.plan)
        installer = "kubeadm" if has_static_pods else self._other_installer
        comparison = VersionComparison(recorded, running, installer, new_machine_configs=tuple(self.plan.config_steps))
        try:
            if comparison.differs or self._may_have_other_version:
                comparison = replace(comparison, restored=self._download())
            if comparison.differs and has_static_pods:
                comparison = self._with_manifests(comparison)
        except Cancelled:
            raise
        except EtcdDrError as error:  # The plan may run on another machine. Its steps report a lasting error.
            reason = error.message if isinstance(error, NothingPossible) else f"of this error: {error}"
            return replace(comparison, obstacle=reason if has_static_pods else "")
        return comparison

    @property
    def _other_installer(self) -> str:
        assessment = self.result.assessment
        if assessment.server is not None:
            return assessment.server.distribution.program
        return "talos" if assessment.is_talos else ""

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
        return self.plan.chosen.moment is not None and not are_same_versions(next(later, versions), versions)

    def _compare_with_blank_machines(self) -> VersionComparison | None:
        """Compare the data with the version in its own kubeadm settings, if a verification has found a conflict."""
        problems = (self.snapshot.expects.rebuild if self.snapshot.expects is not None else None) or ()
        if not any(problem.code == RebuildCode.VERSION_CONFLICT for problem in problems):
            return None
        try:
            restored = self._download()
        except Cancelled:
            raise
        except EtcdDrError:
            return None  # The download step reports the error.
        if not (configured := restored.components.configured_version):
            return None
        running = {node: {API_SERVER: configured} for node in self.plan.new_machines}
        obstacle = "blank machines get the version in the ConfigMap kube-system/kubeadm-config"
        return VersionComparison(restored, running, "kubeadm", obstacle=obstacle)

    def _read_talos_versions(self) -> RunningVersions:
        step = next((step for step in self.plan.steps if isinstance(step, TalosCompareConfigs)), None)
        if step is None:
            return {}
        try:
            configs = read_configs(step, self.plan, self.ports)
            versions = {node: parse_machine_config(configs[node]).kubernetes_versions for node in step.peer_addresses}
        except Cancelled:
            raise
        except (EtcdDrError, ValueError):
            return {}  # The step reports the error.
        return {node: {API_SERVER: known[API_SERVER]} for node, known in versions.items() if API_SERVER in known}

    def _read_reported_versions(self) -> RunningVersions:
        """Return the newest version that the cluster has reported, for nodes that do not reveal theirs."""
        if not self.snapshot.summary.kubernetes_versions:
            return {}
        if live := self._read_live_components(b"/registry").kubernetes_versions:
            return {"according to etcd's current data": {API_SERVER: live[-1]}}
        newest = next(s for s in reversed(self.result.snapshots_for(self.plan)) if s.summary.kubernetes_versions)
        if newest is self.snapshot:
            return {}
        return {f"according to snapshot {newest.id}": {API_SERVER: newest.summary.kubernetes_versions[-1]}}

    def _read_live_components(self, prefix: bytes) -> ClusterComponents:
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

    def _download(self) -> RestoredControlPlane:
        plan = self.plan
        step = next((step for step in plan.steps if isinstance(step, steps.FetchSnapshot)), None)
        if step is None:
            return _recorded_control_plane(self.snapshot, plan)
        ports = replace(self.ports, no_store_writes=True)
        try:
            with ports.workspaces.acquire(plan.recovery_id) as workspace:
                recorder = JournalRecorder(plan, None, ports.context, by=plan.made_by)
                execution = RecoveryExecution(plan, ports, workspace, recorder)
                fetch_from_store(step, execution)
                return read_restored_control_plane(self.snapshot, execution)
        finally:
            ports.workspaces.discard(plan.recovery_id)

    def _with_manifests(self, comparison: VersionComparison) -> VersionComparison:
        restored = comparison.restored
        if len(minor_releases(restored.kubernetes_versions)) > 1 or len(restored.etcd_minors) > 1:
            raise NothingPossible("the restore point is from the middle of an upgrade")
        if self.plan.new_machines:
            raise NothingPossible("the plan also adds machines. Use --assume-lost now, and --new-node afterward")
        pods = controlled_pods(self.plan, self.result.assessment)
        all_nodes = self.ports.control_plane.nodes if self.ports.control_plane is not None else ()
        nodes = {node.name: node for node in all_nodes if node.name in pods and isinstance(node, KubeletNode)}
        deadline = self.ports.limits.node_deadline
        results = run_all(lambda node: node.read_installation(deadline=deadline), list(nodes.values()))
        installations = dict(zip(nodes, results, strict=True))

        manifests = {}
        for name, installation in installations.items():
            manifests[name] = choose_manifests(name, list(pods[name]), installation, restored)
            for path in self._files_needed_by(manifests[name], name, installation):
                if not file_exists(nodes[name], path, limit_bytes=0, deadline=deadline):
                    raise NothingPossible(f"the old manifests need {path}, which is missing on {name}")
        return self._with_kubelets(replace(comparison, manifests=manifests, installations=installations))

    def _files_needed_by(self, manifests: Mapping[str, FormerManifest], node: str, current: Installation) -> list[str]:
        """Return the files that only the old manifests refer to, unless the plan restores them."""
        paths: set[str] = set()
        for path, manifest in manifests.items():
            paths |= _references(manifest.body) - _references(current.files[path])
        for step in self.plan.steps:
            if isinstance(step, steps.RestoreCompanions) and step.node == node:
                paths -= set(step.paths)
        return sorted(paths)

    def _with_kubelets(self, comparison: VersionComparison) -> VersionComparison:
        restored = comparison.restored.components
        assessment = self.result.assessment
        reports = [member.node_state.value for member in assessment.members]
        reports += [node.node_state.value for node in assessment.kubernetes.separate_nodes]
        is_api_running = assessment.has_quorum and any(report and report.is_apiserver_running for report in reports)
        live = self._read_live_components(min(restored.prefixes, default=b"/registry"))
        # A kubelet that has crashed since its upgrade has never reported its new version.
        kubelets = dict.fromkeys(restored.kubelets, "") | live.kubelets | dict.fromkeys(live.unreachable, "")
        unconfirmed = set() if is_api_running else set(kubelets)
        # The recovery restarts these kubelets, so the installed version counts.
        for node, installation in comparison.installations.items():
            hosts = {node, advertised_address(installation.files)}
            name = next((name for name, known in (restored.addresses | live.addresses).items() if known & hosts), node)
            kubelets[name] = installation.kubelet_version or kubelets.get(name, "")
            if installation.kubelet_version:
                unconfirmed.discard(name)
        return replace(
            comparison, kubelets=kubelets, unconfirmed_kubelets=frozenset(unconfirmed), is_api_running=is_api_running
        )


def _references(manifest: bytes) -> frozenset[str]:
    pod = parse_static_pod(manifest)
    return find_references(pod, {}, is_kubernetes_component=True) if pod is not None else frozenset()
