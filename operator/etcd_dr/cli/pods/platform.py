"""Adds the StatefulSet options to the commands that the operator suggests."""

from __future__ import annotations

from typing import Any

from etcd_dr.cli.operator_hints import OperatorLocation
from etcd_dr.cli.platform import ShellCli
from etcd_dr.config.target import Target


class PodsCli(ShellCli):
    def cluster_options(self, target: Target, location: OperatorLocation) -> dict[str, Any]:
        pods = target.require_control_plane().require_pods()
        kubeconfig = None if location.deployment else pods.kubeconfig
        return {
            "statefulset": pods.statefulset,
            "pods_kubeconfig": kubeconfig,
            "pods_context": kubeconfig and pods.context,
        }
