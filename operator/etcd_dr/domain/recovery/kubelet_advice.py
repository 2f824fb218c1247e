"""Lists the kubelets that need attention if the control plane returns to the version of a restore point.

etcd-dr does not install packages, and a kubelet's files must fit the installed package. Both are left to the user.
"""

from __future__ import annotations

from collections.abc import Iterator

from etcd_dr.domain.kubernetes_version import minor_number, minor_release
from etcd_dr.domain.nodes.environment import EnvironmentDifference
from etcd_dr.domain.nodes.installation import KUBELET_CONFIG_FILE, KUBELET_FLAGS_FILE, Installation
from etcd_dr.domain.nodes.kubelet_settings import parse_config_file, parse_kubelet_flags
from etcd_dr.domain.recovery.former_manifests import RestoredControlPlane, advertised_address, is_same_node
from etcd_dr.domain.recovery.version_advice import group_by_value
from etcd_dr.domain.recovery.version_comparison import VersionComparison
from etcd_dr.hints import ShellCommand, hint

KUBELET_VERSION = "kubelet.version"
KUBELET_CONFIGURATION = "kubelet.configuration"
# kubeadm 1.34 moves the CRI socket from the flags to the configuration, where kubelets have read it since 1.27.
_MOVED_SETTINGS = frozenset({"containerRuntimeEndpoint", "container-runtime-endpoint"})


def kubelet_differences(comparison: VersionComparison) -> Iterator[EnvironmentDifference]:
    yield from _compare_versions(comparison)
    yield from _compare_files(comparison)


def _compare_versions(comparison: VersionComparison) -> Iterator[EnvironmentDifference]:
    [target] = comparison.restored.kubernetes_versions
    affected = {
        node: version or "unknown version"
        for node, version in comparison.kubelets.items()
        if not version or minor_number(version) > minor_number(target)
    }
    if not affected:
        return
    is_certain = all(comparison.kubelets.values())
    yield EnvironmentDifference(
        code=KUBELET_VERSION,
        summary=f"these kubelets {'are' if is_certain else 'may be'} newer than kube-apiserver {target}, which "
        f"Kubernetes does not support: {group_by_value(affected)}",
        after=hint(
            None if is_certain else hint("Check the versions:", ShellCommand("kubectl get nodes")),
            "Downgrade the newer kubelets, one node at a time. Drain the node:",
            ShellCommand("kubectl drain NODE --ignore-daemonsets"),
            f"On the node, enable the package repository for {minor_release(target)}, and run one of these commands:",
            ShellCommand(
                f"apt-get install --allow-downgrades --allow-change-held-packages 'kubelet={target}-*' "
                f"'kubeadm={target}-*'"
            ),
            ShellCommand(f"dnf downgrade --disableexcludes=kubernetes kubelet-{target} kubeadm-{target}"),
            "Then restart the kubelet, and uncordon the node:",
            ShellCommand("systemctl daemon-reload && timeout 60 systemctl restart kubelet"),
            ShellCommand("kubectl uncordon NODE"),
            "If an installer such as Kubespray manages the kubelet, install the old version with that tool instead.",
        ),
    )


def _compare_files(comparison: VersionComparison) -> Iterator[EnvironmentDifference]:
    changes = {
        node: ", ".join(names)
        for node, installation in comparison.installations.items()
        if (names := _changed_settings(node, installation, comparison.restored))
    }
    if not changes:
        return
    yield EnvironmentDifference(
        code=KUBELET_CONFIGURATION,
        summary=f"these kubelet settings have changed, and are not restored: {group_by_value(changes)}",
        after=hint(
            f"Revert these settings in {KUBELET_CONFIG_FILE} and {KUBELET_FLAGS_FILE} before you start an older "
            "kubelet, which exits on an unknown flag or feature gate. Check the upgraded workers too.",
            "Keep containerRuntimeEndpoint, which may have replaced a flag. To see kubeadm's changes, run on the node:",
            ShellCommand(
                f"diff --to-file={KUBELET_CONFIG_FILE} /etc/kubernetes/tmp/kubeadm-kubelet-config*/config.yaml"
            ),
        ),
    )


def _changed_settings(node: str, installation: Installation, restored: RestoredControlPlane) -> list[str]:
    changed = []
    backups = installation.backups_of(KUBELET_CONFIG_FILE, since=restored.at)
    old = parse_config_file(backups[0].body if backups else restored.components.kubelet_config.encode())
    new = parse_config_file(installation.files.get(KUBELET_CONFIG_FILE, b""))
    if old and new:
        ignored = _MOVED_SETTINGS if backups else {*_MOVED_SETTINGS, "resolvConf"}  # kubeadm sets it for each node.
        changed += [str(name) for name in {*old, *new} - ignored if old.get(name) != new.get(name)]

    address = advertised_address(installation.files)
    new_flags = parse_kubelet_flags(installation.files.get(KUBELET_FLAGS_FILE, b""))
    for origin, files in restored.stored_files().items():
        is_own = is_same_node(node, address, origin=origin, origin_address=advertised_address(files))
        if is_own and KUBELET_FLAGS_FILE in files:
            differing = parse_kubelet_flags(files[KUBELET_FLAGS_FILE]).items() ^ new_flags.items()
            changed += [f"--{name}" for name, _ in differing if name not in _MOVED_SETTINGS]
    return sorted(set(changed))
