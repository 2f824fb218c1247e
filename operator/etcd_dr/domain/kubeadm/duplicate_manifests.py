"""Finds static pods that several files define.

The kubelet loads every file whose name does not start with a dot, and keeps one definition of each pod
(pkg/kubelet/config/file.go). A backup copy in the manifests directory can therefore replace the original at any time.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from etcd_dr.domain.nodes.report import NodeReport, PodManifest


@dataclass(frozen=True, slots=True)
class DuplicatePod:
    """The files that define one pod. `original` is the file that a recovery uses, or else the one named after the pod."""

    pod: str
    manifests: tuple[PodManifest, ...]
    original: PodManifest

    @property
    def copies(self) -> tuple[str, ...]:
        return tuple(manifest.file for manifest in self.manifests if manifest is not self.original)

    @property
    def has_several_data_directories(self) -> bool:
        """Whether the files define etcd, and the choice between them may be a choice between different data."""
        directories = {manifest.data_dir for manifest in self.manifests}
        return self.original.is_etcd and (len(directories) > 1 or "" in directories)


def find_duplicates(node: NodeReport) -> Iterator[DuplicatePod]:
    manifests = node.manifests.value or ()
    for pod in sorted({manifest.pod for manifest in manifests if manifest.pod}):
        same = tuple(manifest for manifest in manifests if manifest.pod == pod)
        if len(same) > 1:
            original = min(same, key=lambda m: (m.file not in node.controlled_manifests, m.file != f"{m.pod}.yaml"))
            yield DuplicatePod(pod, same, original)
