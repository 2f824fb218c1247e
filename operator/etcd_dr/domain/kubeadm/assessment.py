"""The rules for assessing etcd in kubeadm's static pods."""

from __future__ import annotations

from etcd_dr.domain.recovery.inspection.platform import AssessmentRules


class KubeadmAssessmentRules(AssessmentRules):
    # A node is slow while its control plane restarts. SSH detects a node that is down without this timeout.
    inspection_timeout_seconds = 90.0


IMPLEMENTATION = KubeadmAssessmentRules()
