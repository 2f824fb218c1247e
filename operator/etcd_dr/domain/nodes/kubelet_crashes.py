"""The advice for a kubelet that exits after a change of its version. A restart does not help in these cases."""

from __future__ import annotations

import re

from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.hints import ShellCommand, hint

_REJECTED_SETTING = re.compile(r"unknown flag|unrecognized feature gate|not run on a host using cgroup v1")
_REJECTED_CHECKPOINT = re.compile(r"could not restore state from checkpoint.*?(/[\w./-]+/(?:cpu|memory)_manager_state)")


def crash_hint(node: NodeReport, *, was_upgraded: bool = False) -> str:
    """Return the advice, or an empty string if there is no sign that a version change has caused a crash."""
    if node.kubelet is None or node.kubelet.is_masked or node.kubelet.active not in ("activating", "failed"):
        return ""
    log = "\n".join(node.kubelet_log)
    if checkpoint := _REJECTED_CHECKPOINT.search(log):  # kubernetes/kubernetes#86689
        return hint(
            "The kubelet rejects a checkpoint of another version or policy. Move the file aside, and restart the kubelet:",
            ShellCommand(node.command(f"mv --backup=numbered {checkpoint[1]} {checkpoint[1]}.old")),
            ShellCommand(node.command("timeout 60 systemctl restart kubelet")),
        )
    if not was_upgraded and not _REJECTED_SETTING.search(log):
        return ""
    return hint(
        "If the kubelet has been crashing since its upgrade, downgrade it:",
        ShellCommand("etcd-dr docs roll-back-an-etcd-upgrade/downgrade-the-kubelets"),
        "Otherwise, fix the error in its log:",
        ShellCommand(node.command("journalctl -u kubelet -n 50")),
    )
