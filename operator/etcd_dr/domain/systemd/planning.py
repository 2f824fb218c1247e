"""The planning rules for etcd in systemd units. If there is a Kubernetes control plane, kubeadm's rules apply to it."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from etcd_dr.domain.kubeadm.planning import KubeadmPlanning
from etcd_dr.domain.recovery.steps import PlanStep, StartEtcd
from etcd_dr.hints import ShellCommand, hint


class SystemdPlanning(KubeadmPlanning):
    def cleanup_tasks(self, steps: Sequence[PlanStep], recovery_id: str) -> Iterable[str]:
        # The drop-in for joining a cluster has the complete command line, so it overrides later changes to the unit.
        if joined := sorted({step.node for step in steps if isinstance(step, StartEtcd) and step.joins}):
            yield hint(
                f"After etcd has been stable for a few days, remove the systemd drop-in on {', '.join(joined)}:",
                ShellCommand(f"rm /etc/systemd/system/*.d/zy-etcd-dr-join-{recovery_id}.conf"),
                ShellCommand("systemctl daemon-reload"),
                "The recovery adds the drop-in so that etcd can join the cluster. While the drop-in exists, changes to "
                "the command line in the etcd unit have no effect.",
            )
