"""Describes a difference in Kubernetes versions, and how to resolve it."""

from __future__ import annotations

from collections.abc import Mapping

from etcd_dr.domain.kubernetes_version import minor_release, sorted_versions
from etcd_dr.domain.nodes.environment import EnvironmentDifference
from etcd_dr.domain.recovery.checks.restored_control_plane import ETCD
from etcd_dr.domain.recovery.checks.version_comparison import VersionComparison
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.hints import hint

MATCH_VERSION_FLAG = "--match-snapshot-version"
VERSION_DIFFERS = "kubernetes.version"
KUBELET_VERSION = "kubelet.version"
KUBELET_CONFIGURATION = "kubelet.configuration"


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


def describe_rollback(comparison: VersionComparison) -> str:
    return f"{describe_difference(comparison)}. The recovery returns it to the version of the restore point"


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
        before=hint(comparison.skew_problem, comparison.match_version_hint()),
        after=_consistency_hint(comparison),
    )


def _consistency_hint(comparison: VersionComparison) -> str:
    newest = sorted_versions((*comparison.api_server_versions, *comparison.restored.kubernetes_versions))[-1]
    if comparison.skew_problem:
        return hint(
            "Kubernetes does not support this combination. To make the versions consistent, restore the same data "
            "again on its own version, and then upgrade one minor version at a time.",
            comparison.match_version_hint(after_recovery=True),
        )
    if not comparison.has_other_kubernetes:
        return "To make the versions consistent, repeat the upgrade that installed this etcd. Then take a snapshot."
    reason = "The restored settings and add-ons have the version of the restore point. To make the versions consistent,"
    return comparison.repeat_upgrade_hint(newest, opening=reason)
