"""Lists the kubelets that need attention if the control plane returns to the version of a restore point.

etcd-dr does not install packages, and a kubelet's files must fit the installed package. Both are left to the user.
A kubelet may be older than the API server, but not newer, so the kubelets come first. A newer one may start only static
pods (kubernetes/kubernetes#127316).
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field

from etcd_dr.domain.kubeadm.former_manifests import advertised_address, is_same_node
from etcd_dr.domain.kubeadm.kubelet_settings import parse_config_file, parse_kubelet_flags
from etcd_dr.domain.kubernetes_version import minor_number, minor_release
from etcd_dr.domain.nodes.environment import EnvironmentDifference
from etcd_dr.domain.nodes.installation import KUBELET_CONFIG_FILE, KUBELET_FLAGS_FILE, Installation
from etcd_dr.domain.recovery.checks.restored_control_plane import RestoredControlPlane
from etcd_dr.domain.recovery.checks.version_advice import KUBELET_CONFIGURATION, KUBELET_VERSION, group_by_value
from etcd_dr.hints import ShellCommand, hint

KUBELET_NEWER = "kubelet.newer"
# kubeadm 1.34 moves the CRI socket from the flags to the configuration, where kubelets have read it since 1.27.
_MOVED_SETTINGS = frozenset({"containerRuntimeEndpoint", "container-runtime-endpoint"})


@dataclass(frozen=True, slots=True)
class KubeletVersions:
    """The current versions of the cluster's kubelets.

    Attributes:
        by_node: The version of each kubelet, or an empty string if it is unknown.
        unconfirmed: The kubelets whose version comes from a Node object that may be out of date.
        can_drain: Whether an API server runs on a cluster that has quorum.
    """

    by_node: Mapping[str, str] = field(default_factory=dict)
    unconfirmed: frozenset[str] = frozenset()
    can_drain: bool = False


def kubelet_differences(
    restored: RestoredControlPlane,
    kubelets: KubeletVersions,
    installations: Mapping[str, Installation],
    *,
    ignored_checks: Collection[str],
) -> Iterator[EnvironmentDifference]:
    """Yield the differences. `KUBELET_NEWER` blocks the rollback, and is used only if a version is certain."""
    settings = list(_compare_files(restored, installations))
    target = restored.kubernetes_versions[-1]
    affected = {node: version for node, version in kubelets.by_node.items() if not version or is_newer(version, target)}
    certain = {node for node, version in affected.items() if version} - kubelets.unconfirmed
    if affected:
        blocks = bool(certain) and KUBELET_NEWER not in ignored_checks
        versions = group_by_value({node: version or "unknown version" for node, version in affected.items()})
        is_certain = len(certain) == len(affected)
        yield EnvironmentDifference(
            code=KUBELET_NEWER if blocks else KUBELET_VERSION,
            summary=f"these kubelets {'are' if is_certain else 'may be'} newer than kube-apiserver {target}, which "
            f"Kubernetes does not support: {versions}",
            before=hint(
                "Downgrade the newer kubelets before the rollback, one node at a time.",
                None if is_certain else hint("To check a node, run there:", ShellCommand("kubelet --version")),
                *(hint(f"In addition, {changed.summary}.", changed.after) for changed in settings if blocks),
                _downgrade_hint(target, can_drain=kubelets.can_drain),
                "Then run the restore again." if blocks else None,
            ),
            after=hint(
                "Check the versions, and downgrade any newer kubelet:",
                ShellCommand("kubectl get nodes"),
                _downgrade_hint(target, can_drain=True),
            ),
        )
    yield from settings


def is_newer(kubelet_version: str, api_server_version: str) -> bool:
    return bool(kubelet_version) and minor_number(kubelet_version) > minor_number(api_server_version)


def _downgrade_hint(target: str, *, can_drain: bool) -> str:
    drain = hint(
        "If the node is Ready, drain it. This deletes the emptyDir data of its pods:",
        ShellCommand("kubectl drain NODE --ignore-daemonsets --delete-emptydir-data"),
    )
    return hint(
        drain if can_drain else None,
        f"On the node, enable the package repository for {minor_release(target)}, and run one of these commands:",
        ShellCommand(
            "apt-get update && apt-get install --allow-downgrades --allow-change-held-packages "
            f"'kubelet={target}-*' 'kubeadm={target}-*'"
        ),
        ShellCommand(f"dnf downgrade --disableexcludes=kubernetes kubelet-{target} kubeadm-{target}"),
        "Restart the kubelet, and uncordon the node:" if can_drain else "Restart the kubelet:",
        ShellCommand("systemctl daemon-reload && timeout 60 systemctl restart kubelet"),
        ShellCommand("kubectl uncordon NODE") if can_drain else None,
        "If an installer such as Kubespray manages the kubelet, install the old version with that tool instead.",
    )


def _compare_files(
    restored: RestoredControlPlane, installations: Mapping[str, Installation]
) -> Iterator[EnvironmentDifference]:
    changes = {
        node: ", ".join(names)
        for node, installation in installations.items()
        if (names := _changed_settings(node, installation, restored))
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
