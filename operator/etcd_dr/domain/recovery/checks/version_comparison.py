"""Compares the control plane of a restore point with the one that would serve the restored data.

The rules follow the Kubernetes version skew policy (https://kubernetes.io/releases/version-skew-policy/).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from etcd_dr.domain.kubernetes_version import (
    are_same_versions,
    minor_number,
    minor_release,
    sorted_versions,
)
from etcd_dr.domain.nodes.environment import EnvironmentDifference
from etcd_dr.domain.recovery.checks.restored_control_plane import ETCD, RestoredControlPlane
from etcd_dr.domain.recovery.plan import API_SERVER, Plan
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.hints import hint

RunningVersions = Mapping[str, Mapping[str, str]]
"""The known version of each component, by node."""
_ROLLBACK_GUIDES = {"k3s": "https://docs.k3s.io/upgrades/roll-back", "rke2": "https://docs.rke2.io/upgrades/roll-back"}


@dataclass(frozen=True)
class VersionComparison:
    """The versions of a restore point and of the nodes. A platform's subclass knows how to make them match.

    `installer` is the program of the distribution that has installed Kubernetes, such as `k3s`, if it is known.
    """

    restored: RestoredControlPlane
    running: RunningVersions
    installer: str = ""

    @property
    def api_server_versions(self) -> tuple[str, ...]:
        return sorted_versions(versions.get(API_SERVER, "") for versions in self.running.values())

    @property
    def has_other_kubernetes(self) -> bool:
        restored = self.restored.kubernetes_versions
        minors = {
            minor_release(v) for versions in self.running.values() for name, v in versions.items() if name != ETCD
        }
        return not are_same_versions(self.api_server_versions, restored) or minors != set(map(minor_release, restored))

    @property
    def has_other_etcd(self) -> bool:
        running = {minor_release(versions[ETCD]) for versions in self.running.values() if ETCD in versions}
        return bool(self.restored.etcd_minors) and not running <= set(self.restored.etcd_minors)

    @property
    def differs(self) -> bool:
        return bool(self.restored.kubernetes_versions) and (self.has_other_kubernetes or self.has_other_etcd)

    @property
    def skew_problem(self) -> str:
        """The reason why the nodes' API servers cannot use the data, or an empty string.

        Data from the middle of an upgrade was still served by the older version, so that version counts.
        """
        oldest = minor_number(self.restored.kubernetes_versions[0])
        distances = [minor_number(version) - oldest for version in self.api_server_versions]
        if any(distance < 0 for distance in distances):
            return "An API server may fail to read the objects of a newer minor version, or may drop their new fields."
        if any(distance > 1 for distance in distances):
            return "An API server must not skip a minor version, because it may no longer read the stored objects."
        return ""

    @property
    def rollback_files(self) -> Mapping[str, Mapping[str, bytes]]:
        """The files that `plan_rollback` installs, by node and path. Empty if etcd-dr cannot change the version."""
        return {}

    def plan_rollback(self, plan: Plan) -> Plan | None:
        """Return a plan that also installs the version of the restore point, or None if etcd-dr cannot do that."""
        return None

    def notes(self) -> tuple[EnvironmentDifference, ...]:
        """Return the remarks for a plan in which no difference was found."""
        return ()

    def match_version_hint(self, *, after_recovery: bool = False) -> str:
        """Explain how the control plane can get the version of the restore point."""
        guide = _ROLLBACK_GUIDES.get(self.installer)
        return hint(
            f"To return to Kubernetes {self.restored.kubernetes_versions[0]}, stop the control plane, and install that "
            f"version with {self.installer or 'your installer'} before you restore the data.",
            f"The procedure is at {guide}." if guide else "",
        )

    def earlier_snapshot_hint(self, snapshots: Sequence[Snapshot]) -> str:
        """Suggest another snapshot for a rollback that is not possible with this restore point."""
        return ""

    def repeat_upgrade_hint(self, version: str, *, opening: str) -> str:
        """Explain how to upgrade the restored settings and add-ons. The hint continues the sentence in `opening`."""
        return f"{opening} repeat the upgrade to Kubernetes {version} with {self.installer or 'your installer'}."
