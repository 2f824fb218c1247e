"""The tasks that bring the workers back after a recovery, in the order in which they must be done."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence

from etcd_dr.domain.kubeadm.certificates import KUBELET_KUBECONFIG
from etcd_dr.domain.recovery.execution.journal import StepFacts, names_in
from etcd_dr.domain.stale_state import is_kubernetes_name
from etcd_dr.hints import ShellCommand, hint

_MAX_LISTED_NAMES = 8
_MAX_NAMES_IN_COMMAND = 50


def format_names(names: Sequence[str]) -> str:
    omitted = len(names) - _MAX_LISTED_NAMES
    return ", ".join(names[:_MAX_LISTED_NAMES]) + (f" and {omitted} more" if omitted > 0 else "")


def reconnection_task(checked: StepFacts) -> str:
    """Return the task for the workers and clients that cannot connect to the new control plane, or an empty string.

    `checked` are the facts of the `check-machines` step.
    """
    if "ca.crt" in names_in(checked, "new_keys"):
        return hint(
            "The cluster has a new CA, so replace all kubeconfigs and join the workers again.",
            "Create the kubeconfigs from /etc/kubernetes/admin.conf.",
            "To get the join command for the workers, run on a control-plane node:",
            ShellCommand("kubeadm token create --print-join-command"),
            "When a worker's Node is NotReady, reset the worker, which stops its pods, and run the join command on it:",
            ShellCommand("kubeadm reset"),
        )
    old_endpoint = checked.get("old_endpoint")
    endpoint = checked.get("endpoint")
    if old_endpoint == endpoint:
        return ""
    expression = f"/localhost\\|127.0.0.1/!s|server: https://.*|server: https://{endpoint}|"
    names = f" ({workers})" if (workers := checked.get("disconnected_workers")) else ""
    return hint(
        f"The API endpoint has changed from {old_endpoint} to {endpoint}, so update all workers{names} and other "
        "clients.",
        "Run on each worker:",
        ShellCommand(f"sed -i {shlex.quote(expression)} {KUBELET_KUBECONFIG}"),
        ShellCommand("timeout 60 systemctl restart kubelet"),
        "If a worker connects through a local proxy, update the proxy's list of API servers instead.",
        "Also change the endpoint in your kubeconfigs.",
    )


def worker_tasks(kubernetes: StepFacts) -> Iterator[str]:
    """Yield the tasks for the facts in `RecoveryReport.kubernetes`."""
    if advice := kubernetes.get("webhooks_to_relax"):
        yield str(advice)
    if advice := kubernetes.get("clients_to_reconnect"):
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
