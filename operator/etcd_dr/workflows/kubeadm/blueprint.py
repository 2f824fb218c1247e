"""The settings with which a recovery sets up blank machines."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from etcd_dr.domain.kubeadm.etcd_service import SystemdEtcd
from etcd_dr.domain.kubeadm.kubelet_settings import KubeletSettings
from etcd_dr.domain.kubeadm.settings import (
    KubeadmSettings,
)
from etcd_dr.domain.kubeadm.steps import CheckMachines
from etcd_dr.domain.nodes.node_objects import NodeObject


@dataclass(frozen=True, slots=True)
class Blueprint:
    """The settings that all new machines share.

    `step` has the machines with the names of their Nodes. `old_address` belongs to the machine that had the old
    manifests, and `lost_hosts` are the names and addresses of the lost machines.
    """

    step: CheckMachines
    settings: KubeadmSettings
    kubelet: KubeletSettings
    etcd_service: SystemdEtcd | None
    endpoint: str
    old_address: str
    port: int
    lost_nodes: Sequence[NodeObject]
    lost_hosts: frozenset[str]

    @property
    def data_directory(self) -> str:
        return (self.etcd_service or self.settings).data_directory
