"""Compares a restore point with a control plane in static pods, and finds the manifests for a rollback."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from etcd_dr.concurrency import run_all
from etcd_dr.domain.kubeadm.controlled_pods import controlled_pods
from etcd_dr.domain.kubeadm.former_manifests import FormerManifest, advertised_address, choose_manifests
from etcd_dr.domain.kubeadm.kubelet_advice import KubeletVersions
from etcd_dr.domain.kubeadm.version_rollback import KubeadmVersionComparison
from etcd_dr.domain.kubernetes_version import minor_releases
from etcd_dr.domain.nodes.installation import Installation
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.checks.version_comparison import RunningVersions
from etcd_dr.domain.recovery.plan import API_SERVER, Plan
from etcd_dr.domain.snapshots.reprovision_check import ReprovisionCode
from etcd_dr.domain.snapshots.static_pod_files import find_references, parse_static_pod
from etcd_dr.errors import Cancelled, EtcdDrError, NothingPossible
from etcd_dr.ports.control_plane import KubeletNode
from etcd_dr.workflows.control_plane_files import file_exists
from etcd_dr.workflows.recovery.planning.version_survey import VersionSurvey


def compare_with_static_pods(survey: VersionSurvey, running: RunningVersions) -> KubeadmVersionComparison:
    comparison = KubeadmVersionComparison(survey.recorded, running)
    try:
        comparison = survey.refine(comparison)
        return _with_manifests(survey, comparison) if comparison.differs else comparison
    except Cancelled:
        raise
    except EtcdDrError as error:  # The plan may run on another machine. Its steps report a lasting error.
        reason = error.message if isinstance(error, NothingPossible) else f"of this error: {error}"
        return replace(comparison, obstacle=reason)


def compare_with_blank_machines(survey: VersionSurvey) -> KubeadmVersionComparison | None:
    """Compare the data with the version in its own kubeadm settings, if a verification has found a conflict."""
    problems = (survey.snapshot.expects.reprovision if survey.snapshot.expects is not None else None) or ()
    if not any(problem.code == ReprovisionCode.VERSION_CONFLICT for problem in problems):
        return None
    try:
        restored = survey.download()
    except Cancelled:
        raise
    except EtcdDrError:
        return None  # The download step reports the error.
    if not (configured := restored.components.configured_version):
        return None
    running = {node: {API_SERVER: configured} for node in survey.plan.new_machines}
    obstacle = "blank machines get the version in the ConfigMap kube-system/kubeadm-config"
    return KubeadmVersionComparison(restored, running, obstacle=obstacle)


def _with_manifests(survey: VersionSurvey, comparison: KubeadmVersionComparison) -> KubeadmVersionComparison:
    restored = comparison.restored
    if len(minor_releases(restored.kubernetes_versions)) > 1 or len(restored.etcd_minors) > 1:
        raise NothingPossible("the restore point is from the middle of an upgrade")
    if survey.plan.new_machines:
        raise NothingPossible("the plan also adds machines. Use --assume-lost now, and --new-node afterward")
    pods = controlled_pods(survey.plan, survey.result.assessment)
    all_nodes = survey.ports.control_plane.nodes if survey.ports.control_plane is not None else ()
    nodes = {node.name: node for node in all_nodes if node.name in pods and isinstance(node, KubeletNode)}
    deadline = survey.ports.limits.node_deadline
    results = run_all(lambda node: node.read_installation(deadline=deadline), list(nodes.values()))
    installations = dict(zip(nodes, results, strict=True))

    manifests = {}
    for name, installation in installations.items():
        manifests[name] = choose_manifests(name, list(pods[name]), installation, restored)
        for path in _files_needed_by(survey.plan, manifests[name], name, installation):
            if not file_exists(nodes[name], path, limit_bytes=0, deadline=deadline):
                raise NothingPossible(f"the old manifests need {path}, which is missing on {name}")
    return _with_kubelets(survey, replace(comparison, manifests=manifests, installations=installations))


def _files_needed_by(
    plan: Plan, manifests: Mapping[str, FormerManifest], node: str, current: Installation
) -> list[str]:
    """Return the files that only the old manifests refer to, unless the plan restores them."""
    paths: set[str] = set()
    for path, manifest in manifests.items():
        paths |= _references(manifest.body) - _references(current.files[path])
    for step in plan.steps:
        if isinstance(step, steps.RestoreControlPlaneFiles) and step.node == node:
            paths -= set(step.paths)
    return sorted(paths)


def _with_kubelets(survey: VersionSurvey, comparison: KubeadmVersionComparison) -> KubeadmVersionComparison:
    restored = comparison.restored.components
    assessment = survey.result.assessment
    reports = [member.report for member in assessment.members]
    reports += [node.report for node in assessment.kubernetes.separate_nodes]
    is_api_running = assessment.has_quorum and any(report and report.is_apiserver_running for report in reports)
    live = survey.read_live_components(min(restored.prefixes, default=b"/registry"))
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
    return replace(comparison, kubelets=KubeletVersions(kubelets, frozenset(unconfirmed), can_drain=is_api_running))


def _references(manifest: bytes) -> frozenset[str]:
    pod = parse_static_pod(manifest)
    return find_references(pod, {}, is_kubernetes_component=True) if pod is not None else frozenset()
