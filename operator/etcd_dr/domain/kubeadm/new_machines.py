"""The rules for blank machines that kubeadm sets up."""

from __future__ import annotations

from etcd_dr.domain.nodes.kubernetes_paths import DEFAULT_CERTIFICATES_DIRECTORY
from etcd_dr.domain.snapshots.file_coverage import missing_identity_files
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.hints import hint

JOIN_EFFECT = "run kubeadm join, and replicate the data from the leader"


def new_identity_warning(files_snapshot: Snapshot, node: str) -> str:
    """Describe what stops working if the cluster's keys are not stored, or return an empty string."""
    missing = missing_identity_files(files_snapshot.manifest)
    if not missing:
        return ""
    effects = []
    if {"ca.crt", "ca.key"} & set(missing):
        effects += ["existing kubeconfigs stop working", "every worker must join the cluster again"]
    if {"sa.key", "sa.pub"} & set(missing):
        effects.append("existing service account tokens stop working")
    return hint(
        f"the backup lacks {', '.join(missing)}, so kubeadm creates new keys unless they are on {node}"
        + (f". With new keys, {', '.join(effects)}" if effects else ""),
        f"If you have these files, copy them to {DEFAULT_CERTIFICATES_DIRECTORY} on {node} before the recovery.",
    )
