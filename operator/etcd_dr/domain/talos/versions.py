"""Compares the Kubernetes versions of new Talos machines with those of the nodes that keep the cluster's data.

The limits come from https://kubernetes.io/releases/version-skew-policy/. In addition, an API server must not be older
than all others, because it would be older than their kubelets and could drop fields of the stored objects.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from etcd_dr.domain.kubernetes_version import minor_number, sorted_versions
from etcd_dr.domain.nodes.environment import EnvironmentDifference
from etcd_dr.domain.recovery.plan import API_SERVER
from etcd_dr.domain.talos.config_comparison import VERSION_SKEW
from etcd_dr.hints import ShellCommand, hint

_VERSION_DIFFERS = "talos.version_differs"
_PERMITTED_DISTANCES = {
    API_SERVER: (0, 1),
    "kube-controller-manager": (-1, 0),
    "kube-scheduler": (-1, 0),
    "kubelet": (-3, -2, -1, 0),
}
"""The minor version of each component, relative to the oldest API server."""


def compare_with_survivors(
    node: str, versions: Mapping[str, str], survivors: Sequence[Mapping[str, str]], *, edit_hint: str
) -> Iterator[EnvironmentDifference]:
    """Yield a difference if a component has a version that no survivor has. It blocks only beyond the permitted skew."""
    current = {name: sorted_versions(survivor.get(name, "") for survivor in survivors) for name in _PERMITTED_DISTANCES}
    differing = {name: version for name, version in versions.items() if current[name] and version not in current[name]}
    if not differing or not current[API_SERVER]:
        return
    oldest = minor_number(current[API_SERVER][0])
    newest = sorted_versions((*current[API_SERVER], versions.get(API_SERVER, "")))[-1]
    is_permitted = all(
        minor_number(version) - oldest in _PERMITTED_DISTANCES[name] for name, version in differing.items()
    )
    components = ", ".join(f"{name} {version}" for name, version in differing.items())
    expected = " and ".join(sorted_versions(version for name in differing for version in current[name]))
    summary = f"the machine configuration for {node} has {components}, but the other nodes have {expected}"
    yield EnvironmentDifference(
        code=_VERSION_DIFFERS if is_permitted else VERSION_SKEW,
        summary=summary if is_permitted else f"{summary}, and Kubernetes does not support that skew",
        before=hint("Use the same Kubernetes images as on the other nodes.", edit_hint),
        after=hint(
            "Give all nodes the same Kubernetes version:",
            ShellCommand(f"talosctl --nodes {node} upgrade-k8s --to {newest}"),
        ),
    )
