"""Finds the static pods of the control plane that a plan restarts, and their versions."""

from __future__ import annotations

from collections.abc import Mapping

from etcd_dr.domain.kubernetes_version import (
    image_version,
)
from etcd_dr.domain.nodes.kubernetes_paths import CONTROL_PLANE_COMPONENTS
from etcd_dr.domain.nodes.report import PodManifest
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import Assessment
from etcd_dr.domain.recovery.checks.version_comparison import RunningVersions
from etcd_dr.domain.recovery.plan import Plan


def controlled_pods(plan: Plan, assessment: Assessment) -> dict[str, dict[str, PodManifest]]:
    """Return the static pods of the control plane that a plan stops and starts, by node and path."""
    reports = {member.node: member.report for member in assessment.members}
    reports |= {node.node: node.report for node in assessment.kubernetes.separate_nodes}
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
