"""The versions, components and files of the Kubernetes control plane at a restore point."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from datetime import datetime

from etcd_dr.domain.kubernetes_version import is_same_version, minor_releases, sorted_versions
from etcd_dr.domain.objects.components import ClusterComponents
from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFile, parse_name

ETCD = "etcd"


@dataclass(frozen=True, slots=True)
class RestoredControlPlane:
    """The control plane at a restore point. `etcd_versions` is empty if it is unknown."""

    at: datetime
    kubernetes_versions: tuple[str, ...]
    etcd_versions: tuple[str, ...] = ()
    components: ClusterComponents = field(default_factory=ClusterComponents)
    files: Sequence[ControlPlaneFile] = ()

    @property
    def etcd_minors(self) -> tuple[str, ...]:
        return minor_releases(self.etcd_versions)

    @property
    def kubernetes_label(self) -> str:
        return " and ".join(self.kubernetes_versions)

    def has_version(self, component: str, version: str, *, on: Collection[str]) -> bool:
        """Return whether a component ran this version on the node with these names. Any version matches an unknown one."""
        fallback = self.etcd_versions if component == ETCD else self.kubernetes_versions
        own = sorted_versions(pod.version for pod in self.components.pods_on(on) if pod.component == component)
        versions = own or self.components.versions_of(component) or fallback
        return not versions or (bool(version) and any(is_same_version(version, known) for known in versions))

    def stored_files(self) -> dict[str, dict[str, bytes]]:
        """Return the control-plane files by origin and path."""
        by_origin: dict[str, dict[str, bytes]] = {}
        for file in self.files:
            origin, path = parse_name(file.name)
            by_origin.setdefault(origin, {})[path] = file.body
        return by_origin
