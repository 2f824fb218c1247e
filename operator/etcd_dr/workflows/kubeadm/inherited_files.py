"""Decides whether the snapshots that a recovery takes include kubeadm's files."""

from __future__ import annotations

from etcd_dr.config.target import Target
from etcd_dr.domain.snapshots.file_coverage import missing_identity_files
from etcd_dr.errors import StoreError
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.snapshots.catalog import read_catalog


def with_inherited_files(target: Target, archive: Archive) -> Target:
    """Enable `control_plane_files.kubeadm` if it is unset and the regular snapshots have these files.

    Otherwise, the newest snapshot after the recovery would not be sufficient to set up blank machines.
    """
    section = target.control_plane_files
    if not target.encryption.enabled or "kubeadm" in section.model_fields_set or not _has_kubeadm_files(archive):
        return target
    return target.replace(control_plane_files=section.model_copy(update={"kubeadm": True}))


def _has_kubeadm_files(archive: Archive) -> bool:
    try:
        snapshots = read_catalog(archive).snapshots
    except StoreError:
        return False  # The step that takes the snapshot reports the error.
    regular = [snapshot for snapshot in snapshots if snapshot.summary.reason != "recovery"]
    # A cluster with an external CA or an external etcd does not have the other keys.
    return bool(regular) and {"ca.crt", "sa.key"}.isdisjoint(missing_identity_files(regular[-1].manifest))
