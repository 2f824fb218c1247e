"""The needs of the steps if etcd is a systemd unit. Kubernetes has the same needs as with kubeadm."""

from __future__ import annotations

from dataclasses import replace

from etcd_dr.domain.kubeadm.checks import KubeadmCheckRules
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.checks.needs import CONTROL, Needs, with_programs

_ETCD_STEPS = (steps.StopEtcd, steps.StartEtcd, steps.SetDataAside, steps.PlaceData)
"""These steps work without the node's kubelet."""
_POD_FINDINGS = CONTROL.findings - {"recovery.fence"}


class SystemdCheckRules(KubeadmCheckRules):
    def needs_of(self, step: steps.PlanStep) -> Needs:
        needs = super().needs_of(step) | with_programs("systemctl")
        if not isinstance(step, _ETCD_STEPS):
            return needs
        return replace(
            needs, findings=needs.findings - _POD_FINDINGS, certificates=needs.certificates - {"kubelet.conf"}
        )
