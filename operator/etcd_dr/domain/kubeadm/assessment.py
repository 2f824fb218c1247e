"""The rules for assessing the nodes of a kubeadm control plane, however etcd is started."""

from __future__ import annotations

from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.recovery.inspection.platform import ShellAssessmentRules


class KubeadmAssessmentRules(ShellAssessmentRules):
    # A node is slow while its control plane restarts. SSH detects a node that is down without this timeout.
    inspection_timeout_seconds = 90.0


class StaticPodAssessmentRules(KubeadmAssessmentRules):
    def not_blank_reason(self, node: NodeReport) -> str:
        return node.not_blank_reason if node.is_blank else "it has an etcd manifest"
