"""The prompts of the recovery commands on kubeadm."""

from __future__ import annotations

from collections.abc import Callable

from etcd_dr.cli.recovery.platform import RecoveryCli
from etcd_dr.domain.kubeadm.steps import CheckMachines
from etcd_dr.domain.recovery.execution.position import RecoveryPosition


class KubeadmRecoveryCli(RecoveryCli):
    def describe_abort(self, position: RecoveryPosition, *, is_serving: Callable[[], bool]) -> str:
        message = super().describe_abort(position, is_serving=is_serving)
        if any(isinstance(step, CheckMachines) for step in position.plan.steps):
            message += ". The new machines become blank again"
        return message


IMPLEMENTATION = KubeadmRecoveryCli()
