"""The prompts of the recovery commands if kubeadm sets up the new machines."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from etcd_dr.cli.platform import ShellCli

if TYPE_CHECKING:
    from etcd_dr.domain.recovery.execution.position import RecoveryPosition


class KubeadmCli(ShellCli):
    def describe_abort(self, position: RecoveryPosition, *, is_serving: Callable[[], bool]) -> str:
        from etcd_dr.domain.kubeadm.steps import CheckMachines

        message = super().describe_abort(position, is_serving=is_serving)
        if any(isinstance(step, CheckMachines) for step in position.plan.steps):
            message += ". The new machines become blank again"
        return message
