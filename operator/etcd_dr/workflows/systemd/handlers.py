"""The step handlers for etcd as a systemd service. The Kubernetes control plane is kubeadm's."""

from __future__ import annotations

from etcd_dr.domain.kubeadm.steps import StartStoppedKubelet
from etcd_dr.ports.control_plane import KubeletNode
from etcd_dr.workflows.kubeadm import node_fix_steps
from etcd_dr.workflows.kubeadm.handlers import KubeadmSteps
from etcd_dr.workflows.recovery.steps.platform import handler


class SystemdSteps(KubeadmSteps):
    overrides = (
        *KubeadmSteps.overrides,
        # etcd has no manifest to move back.
        handler(
            StartStoppedKubelet, node_fix_steps.start_kubelet, undo=node_fix_steps.stop_kubelet, requires=KubeletNode
        ),
    )
