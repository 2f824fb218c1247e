"""The prompts of the recovery commands on kubeadm."""

from __future__ import annotations

from etcd_dr.cli.recovery.platform import RecoveryCli
from etcd_dr.domain.kubeadm.steps import CheckMachines
from etcd_dr.domain.recovery.plan import Plan


class KubeadmRecoveryCli(RecoveryCli):
    def describe_abort(self, plan: Plan) -> str:
        message = super().describe_abort(plan)
        if any(isinstance(step, CheckMachines) for step in plan.steps):
            message += ". The new machines become blank again"
        return message


IMPLEMENTATION = KubeadmRecoveryCli()
