"""The files on a control-plane node that a Kubernetes upgrade changes."""

from __future__ import annotations

import posixpath
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta

KUBELET_CONFIG_FILE = "/var/lib/kubelet/config.yaml"
KUBELET_FLAGS_FILE = "/var/lib/kubelet/kubeadm-flags.env"
_CLOCK_TOLERANCE = timedelta(minutes=1)


@dataclass(frozen=True, slots=True)
class UpgradeBackup:
    """A file that `kubeadm upgrade` saved in /etc/kubernetes/tmp. `saved_at` is from the node's clock."""

    path: str
    saved_at: datetime
    body: bytes = field(repr=False)


@dataclass(frozen=True, slots=True)
class Installation:
    """`files` has the static pod manifests and the kubelet's files, by path. An unknown `kubelet_version` is empty."""

    files: Mapping[str, bytes] = field(repr=False)
    backups: Sequence[UpgradeBackup] = ()
    kubelet_version: str = ""

    def backups_of(self, path: str, *, since: datetime) -> list[UpgradeBackup]:
        """Return the copies of a file that were saved after `since`, oldest first."""
        name = posixpath.basename(path)
        backups = [backup for backup in self.backups if posixpath.basename(backup.path) == name]
        recent = [backup for backup in backups if backup.saved_at >= since - _CLOCK_TOLERANCE]
        return sorted(recent, key=lambda backup: (backup.saved_at, backup.path))


def recovery_directory(manifests_dir: str, recovery_id: str) -> str:
    """Return the directory that holds the manifests of the pods that a recovery has stopped."""
    return f"{posixpath.dirname(manifests_dir)}/etcd-dr-{recovery_id}"
