"""Compares the control plane of a restore point with the one that would serve the restored data.

The rules follow the Kubernetes version skew policy (https://kubernetes.io/releases/version-skew-policy/).
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from etcd_dr.domain.kubeadm.former_manifests import FormerManifest
from etcd_dr.domain.kubernetes_version import (
    are_same_versions,
    image_version,
    minor_number,
    minor_release,
    sorted_versions,
)
from etcd_dr.domain.nodes.installation import Installation
from etcd_dr.domain.nodes.kubernetes_paths import CONTROL_PLANE_COMPONENTS
from etcd_dr.domain.nodes.report import PodManifest
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import Assessment
from etcd_dr.domain.recovery.plan import API_SERVER, Plan
from etcd_dr.domain.recovery.restored_control_plane import ETCD, RestoredControlPlane
from etcd_dr.domain.talos.steps import TalosConfigStep

RunningVersions = Mapping[str, Mapping[str, str]]
"""The known version of each component, by node."""


@dataclass(frozen=True, slots=True)
class VersionComparison:
    """The versions of a restore point and of the nodes, and the means to make them match.

    Attributes:
        installer: `kubeadm`, `talos`, the name of a distribution, or an empty string.
        manifests: The manifests of the restore point, by node and path. Empty if etcd-dr cannot change the version.
        obstacle: The reason why there are no `manifests`, unless that reason is the platform.
        kubelets: The current version of each kubelet, or an empty string if it is unknown.
        unconfirmed_kubelets: The kubelets whose version comes from a Node object that may be out of date.
        is_api_running: Whether an API server runs on a cluster that has quorum.
        new_machine_configs: The configuration that each blank Talos machine receives.
    """

    restored: RestoredControlPlane
    running: RunningVersions
    installer: str = ""
    manifests: Mapping[str, Mapping[str, FormerManifest]] = field(default_factory=dict)
    obstacle: str = ""
    installations: Mapping[str, Installation] = field(default_factory=dict)
    kubelets: Mapping[str, str] = field(default_factory=dict)
    unconfirmed_kubelets: frozenset[str] = frozenset()
    is_api_running: bool = False
    new_machine_configs: tuple[TalosConfigStep, ...] = ()

    @property
    def api_server_versions(self) -> tuple[str, ...]:
        return sorted_versions(versions.get(API_SERVER, "") for versions in self.running.values())

    @property
    def has_other_kubernetes(self) -> bool:
        restored = self.restored.kubernetes_versions
        minors = {
            minor_release(v) for versions in self.running.values() for name, v in versions.items() if name != ETCD
        }
        return not are_same_versions(self.api_server_versions, restored) or minors != set(map(minor_release, restored))

    @property
    def has_other_etcd(self) -> bool:
        running = {minor_release(versions[ETCD]) for versions in self.running.values() if ETCD in versions}
        return bool(self.restored.etcd_minors) and not running <= set(self.restored.etcd_minors)

    @property
    def differs(self) -> bool:
        return bool(self.restored.kubernetes_versions) and (self.has_other_kubernetes or self.has_other_etcd)

    @property
    def skew_problem(self) -> str:
        """The reason why the nodes' API servers cannot use the data, or an empty string.

        Data from the middle of an upgrade was still served by the older version, so that version counts.
        """
        oldest = minor_number(self.restored.kubernetes_versions[0])
        distances = [minor_number(version) - oldest for version in self.api_server_versions]
        if any(distance < 0 for distance in distances):
            return "An API server may fail to read the objects of a newer minor version, or may drop their new fields."
        if any(distance > 1 for distance in distances):
            return "An API server must not skip a minor version, because it may no longer read the stored objects."
        return ""


def controlled_pods(plan: Plan, assessment: Assessment) -> dict[str, dict[str, PodManifest]]:
    """Return the static pods of the control plane that a plan stops and starts, by node and path."""
    reports = {member.node: member.node_state.value for member in assessment.members}
    reports |= {node.node: node.node_state.value for node in assessment.kubernetes.separate_nodes}
    pods: dict[str, dict[str, PodManifest]] = {}
    for step in plan.steps:
        report = reports.get(step.node)
        if report is None or not isinstance(step, steps.FenceWriters | steps.StopEtcd):
            continue
        for pod in report.manifests.value or ():
            is_stopped = pod.file in report.controlled_manifests and pod.is_etcd == isinstance(step, steps.StopEtcd)
            if is_stopped and _component(pod) in CONTROL_PLANE_COMPONENTS:
                pods.setdefault(step.node, {})[f"{report.manifests_dir}/{pod.file}"] = pod
    return pods


def pod_versions(pods: Mapping[str, Mapping[str, PodManifest]]) -> RunningVersions:
    return {
        node: {_component(pod): version for pod in manifests.values() if (version := image_version(pod.image))}
        for node, manifests in pods.items()
    }


def _component(pod: PodManifest) -> str:
    return pod.program if pod.program in CONTROL_PLANE_COMPONENTS else pod.pod
