"""The table of each platform's workflows. They are imported on first use, because a command needs few of them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcd_dr.domain.platforms import get_platform

if TYPE_CHECKING:
    from etcd_dr.workflows.recovery.steps.platform import PlatformSteps
    from etcd_dr.workflows.snapshots.reprovision_check import ReprovisionCheck


def platform_steps(name: str) -> PlatformSteps:
    """Return the executor's part for a plan of this platform. Raises UnsupportedFormat for an unknown platform."""
    from etcd_dr.workflows.kubeadm.handlers import KubeadmSteps
    from etcd_dr.workflows.pods.handlers import PodsSteps
    from etcd_dr.workflows.recovery.steps.platform import ShellSteps
    from etcd_dr.workflows.systemd.handlers import SystemdSteps
    from etcd_dr.workflows.talos.handlers import TalosSteps

    match get_platform(name).name:
        case "static-pod":
            return KubeadmSteps()
        case "systemd":
            return SystemdSteps()
        case "talos":
            return TalosSteps()
        case "pods":
            return PodsSteps()
        case "local" | "k3s" | "rke2" | "etcd" | "":
            return ShellSteps()


def reprovision_check(source: str) -> ReprovisionCheck:
    """Return the check for the control-plane files of a snapshot that was taken through this API."""
    if source == "talos":
        from etcd_dr.workflows.talos.reprovision_check import check_machine_configs

        return check_machine_configs

    from etcd_dr.workflows.kubeadm.reprovision_check import check_kubeadm_files

    return check_kubeadm_files
