"""Explains how to change the Kubernetes version of Talos nodes to match a restore point."""

from __future__ import annotations

from dataclasses import dataclass
from itertools import chain

from etcd_dr.domain.recovery.checks.version_comparison import VersionComparison
from etcd_dr.domain.talos.steps import TalosConfigStep
from etcd_dr.hints import ShellCommand, format_flags, hint


@dataclass(frozen=True)
class TalosVersionComparison(VersionComparison):
    """`new_machine_configs` has the configuration that each blank machine receives."""

    new_machine_configs: tuple[TalosConfigStep, ...] = ()

    def match_version_hint(self, *, after_recovery: bool = False) -> str:
        version = self.restored.kubernetes_versions[0]
        configs = () if after_recovery else self.new_machine_configs  # No machine is blank after the recovery.
        instruction = (
            f"To return to Kubernetes {version}, first set that version in the images of the kubelet, the API server, "
            "the controller manager, the scheduler and kube-proxy in each node's machine configuration."
        )
        advice = []
        if self.running.keys() - {step.node for step in configs}:
            advice.append(
                hint("For each configured node, run:", ShellCommand("talosctl --nodes NODE edit machineconfig"))
            )
        if files := sorted({step.file for step in configs if not step.snapshot_id}):
            advice.append(f"For the new machines, edit {', '.join(files)}, and run the command again.")
        files_by_snapshot: dict[str, set[str]] = {}
        for step in configs:
            if step.snapshot_id:
                files_by_snapshot.setdefault(step.snapshot_id, set()).add(f"configs-{step.snapshot_id}/{step.file}")
        if files_by_snapshot:
            flags = format_flags({"--machine-config": sorted(chain(*files_by_snapshot.values()))})
            downloads = (
                ShellCommand(f"etcd-dr snapshot download {snapshot_id} --control-plane-files configs-{snapshot_id}")
                for snapshot_id in files_by_snapshot
            )
            advice.append(hint("For the new machines, extract the stored configurations:", *downloads))
            advice.append(f"Edit them, and run the command again with `{flags.strip()}`.")
        return hint(instruction, *advice)

    def repeat_upgrade_hint(self, version: str, *, opening: str) -> str:
        return hint(f"{opening} run:", ShellCommand(f"talosctl --nodes NODE upgrade-k8s --to {version}"))
