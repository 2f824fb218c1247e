"""Describes a difference in Kubernetes versions, and each platform's procedure to resolve it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from itertools import chain

from etcd_dr.domain.kubernetes_version import minor_release, sorted_versions
from etcd_dr.domain.nodes.environment import EnvironmentDifference
from etcd_dr.domain.recovery.restored_control_plane import ETCD
from etcd_dr.domain.recovery.version_comparison import VersionComparison
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.hints import ShellCommand, format_flags, hint

MATCH_VERSION_FLAG = "--match-snapshot-version"
VERSION_DIFFERS = "kubernetes.version"
_ROLLBACK_GUIDES = {"k3s": "https://docs.k3s.io/upgrades/roll-back", "rke2": "https://docs.rke2.io/upgrades/roll-back"}


def describe_difference(comparison: VersionComparison) -> str:
    restored = comparison.restored
    with_etcd = comparison.has_other_etcd
    running = {}
    for node, versions in comparison.running.items():
        kubernetes = sorted_versions(version for name, version in versions.items() if name != ETCD)
        etcd = (minor_release(versions[ETCD]),) if with_etcd and ETCD in versions else ()
        running[node] = _format_versions(kubernetes, etcd)
    data = _format_versions(restored.kubernetes_versions, restored.etcd_minors if with_etcd else ())
    return f"the restore point is from {data}, but the control plane has {group_by_value(running)}"


def _format_versions(kubernetes: tuple[str, ...], etcd: tuple[str, ...]) -> str:
    parts = [f"{name} {' and '.join(known)}" for name, known in (("Kubernetes", kubernetes), (ETCD, etcd)) if known]
    return " with ".join(parts) or "an unknown version"


def group_by_value(values: Mapping[str, str]) -> str:
    """Format the value of each node, as in `1.33.4 (cp2, cp3) and 1.34.3 (cp1)`."""
    groups: dict[str, list[str]] = {}
    for node, value in sorted(values.items()):
        groups.setdefault(value, []).append(node)
    return escape_unprintable(" and ".join(f"{value} ({', '.join(nodes)})" for value, nodes in groups.items()))


def data_only_difference(comparison: VersionComparison) -> EnvironmentDifference:
    return EnvironmentDifference(
        code=VERSION_DIFFERS,
        summary=f"{describe_difference(comparison)}. The recovery restores only the data",
        before=hint(comparison.skew_problem, match_version_hint(comparison)),
        after=_consistency_hint(comparison),
    )


def match_version_hint(comparison: VersionComparison) -> str:
    """Explain how the control plane can get the version of the restore point."""
    version = comparison.restored.kubernetes_versions[0]
    if comparison.manifests:
        return f"To return the control plane to Kubernetes {comparison.restored.kubernetes_label} too, add {MATCH_VERSION_FLAG}."
    if comparison.obstacle:
        return f"etcd-dr cannot change the version of the control plane, because {comparison.obstacle}."
    if comparison.installer == "talos":
        return _talos_version_hint(comparison, version)
    guide = _ROLLBACK_GUIDES.get(comparison.installer)
    return hint(
        f"To return to Kubernetes {version}, stop the control plane, and install that version with "
        f"{comparison.installer or 'your installer'} before you restore the data.",
        f"The procedure is at {guide}." if guide else "",
    )


def _talos_version_hint(comparison: VersionComparison, version: str) -> str:
    configs = comparison.new_machine_configs
    instruction = (
        f"To return to Kubernetes {version}, first set that version in the images of the kubelet, the API server, "
        "the controller manager, the scheduler and kube-proxy in each node's machine configuration."
    )
    advice = []
    if comparison.running.keys() - {step.node for step in configs}:
        advice.append(hint("For each configured node, run:", ShellCommand("talosctl --nodes NODE edit machineconfig")))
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


def _consistency_hint(comparison: VersionComparison) -> str:
    newest = sorted_versions((*comparison.api_server_versions, *comparison.restored.kubernetes_versions))[-1]
    if comparison.skew_problem:
        return hint(
            "Kubernetes does not support this combination. To make the versions consistent, restore the same data "
            "again on its own version, and then upgrade one minor version at a time.",
            match_version_hint(replace(comparison, new_machine_configs=())),  # No machine is blank by then.
        )
    if not comparison.has_other_kubernetes:
        return "To make the versions consistent, repeat the upgrade that installed this etcd. Then take a snapshot."
    reason = "The restored settings and add-ons have the version of the restore point. To make the versions consistent,"
    if comparison.installer == "talos":
        return hint(f"{reason} run:", ShellCommand(f"talosctl --nodes NODE upgrade-k8s --to {newest}"))
    if comparison.installer != "kubeadm":
        return f"{reason} repeat the upgrade to Kubernetes {newest} with {comparison.installer or 'your installer'}."
    return hint(
        f"{reason} repeat the upgrade with its original tool and options.",
        "With kubeadm, run on one control-plane node:",
        ShellCommand(f"kubeadm upgrade apply v{newest}"),
        "Then run on each of the other control-plane nodes:",
        ShellCommand("kubeadm upgrade node"),
        "Take a snapshot afterward. Until then, new snapshots may not rebuild the cluster on blank machines.",
    )


KUBELET_VERSION = "kubelet.version"
KUBELET_CONFIGURATION = "kubelet.configuration"
