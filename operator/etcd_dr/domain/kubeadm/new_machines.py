"""The rules for blank machines that kubeadm sets up."""

from __future__ import annotations

from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.recovery.new_machines import NewMachineRules


class KubeadmNewMachineRules(NewMachineRules):
    def not_blank_reason(self, node: NodeReport) -> str:
        return node.not_blank_reason if node.is_blank else "it has an etcd manifest"


IMPLEMENTATION = KubeadmNewMachineRules()
