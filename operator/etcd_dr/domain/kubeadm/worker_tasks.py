"""The tasks that bring the workers back after a recovery, in the order in which they must be done."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from etcd_dr.domain.recovery.execution.journal import StepFacts, names_in
from etcd_dr.domain.stale_state import is_kubernetes_name
from etcd_dr.hints import ShellCommand, hint

_MAX_LISTED_NAMES = 8
_MAX_NAMES_IN_COMMAND = 50


def format_names(names: Sequence[str]) -> str:
    omitted = len(names) - _MAX_LISTED_NAMES
    return ", ".join(names[:_MAX_LISTED_NAMES]) + (f" and {omitted} more" if omitted > 0 else "")


def worker_tasks(kubernetes: StepFacts) -> Iterator[str]:
    """Yield the tasks for the facts in `RecoveryReport.kubernetes`."""
    if advice := kubernetes.get("webhooks_to_relax"):
        yield str(advice)
    if missing := names_in(kubernetes, "missing_workers"):
        can_list = len(missing) <= _MAX_NAMES_IN_COMMAND and all(map(is_kubernetes_name, missing))
        yield hint(
            f"Start or replace the workers that have not reported: {format_names(missing)}.",
            "If their machines are permanently lost, note the labels and taints of their Nodes. Then run as root on a "
            "control-plane node:",
            ShellCommand("export KUBECONFIG=/etc/kubernetes/admin.conf"),
            ShellCommand(f"kubectl delete node {' '.join(missing) if can_list else 'NAME'}"),
            ShellCommand("kubeadm token create --print-join-command"),
            "On each new worker, install a container runtime, the kubelet and kubeadm, and run the printed command.",
        )
    if advice := kubernetes.get("webhooks_to_restore"):
        yield str(advice)
