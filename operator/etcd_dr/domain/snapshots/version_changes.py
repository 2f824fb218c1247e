"""Detects Kubernetes upgrades within a snapshot and between snapshots."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import pairwise

from etcd_dr.domain.kubernetes_version import are_same_versions, minor_release, minor_releases, sorted_versions
from etcd_dr.domain.nodes.expectations import Expectations
from etcd_dr.domain.nodes.pod_spec import PodSpec
from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFile
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.summary import SnapshotSummary


def with_manifest_versions(expects: Expectations, files: Iterable[ControlPlaneFile]) -> Expectations:
    """Add the versions in the API servers' manifests. Right after a restore, the data still shows the old version."""
    if expects.kubernetes_versions is None:
        return expects
    pods = [PodSpec.parse(file.body) for file in files if file.name.endswith("/manifests/kube-apiserver.yaml")]
    versions = (*expects.kubernetes_versions, *(pod.version for pod in pods if pod is not None))
    return expects.replace(kubernetes_versions=sorted_versions(versions))


def last_before_version_changes(oldest_first: Iterable[Snapshot]) -> list[Snapshot]:
    """Return the last verified snapshot before each change of the control plane's versions, oldest first."""
    known = (snapshot for snapshot in oldest_first if snapshot.summary.kubernetes_versions and snapshot.is_verified)
    return [before for before, after in pairwise(known) if _has_changed(before.summary, after.summary)]


def _has_changed(before: SnapshotSummary, after: SnapshotSummary) -> bool:
    if not are_same_versions(before.kubernetes_versions, after.kubernetes_versions):
        return True
    # kubeadm upgrades etcd first. Later in the upgrade, etcd's version depends on the member that was backed up.
    if len(minor_releases(before.kubernetes_versions)) > 1 or not (before.etcd_version and after.etcd_version):
        return False
    return minor_release(before.etcd_version) != minor_release(after.etcd_version)
