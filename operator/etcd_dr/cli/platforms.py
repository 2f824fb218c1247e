"""The table of each platform's part of the commands. A platform is imported on first use."""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcd_dr.domain.platforms import get_platform

if TYPE_CHECKING:
    from etcd_dr.cli.platform import PlatformCli


def platform_cli(name: str) -> PlatformCli:
    """Return the part for a target's or a plan's platform. Raises UnsupportedFormat for an unknown platform."""
    match get_platform(name).name:
        case "static-pod" | "systemd":
            from etcd_dr.cli.kubeadm.platform import KubeadmCli

            return KubeadmCli()
        case "talos":
            from etcd_dr.cli.talos.platform import TalosCli

            return TalosCli()
        case "pods":
            from etcd_dr.cli.pods.platform import PodsCli

            return PodsCli()
        case "local" | "k3s" | "rke2" | "etcd" | "":
            from etcd_dr.cli.platform import ShellCli

            return ShellCli()
