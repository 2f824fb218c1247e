"""Determines which control-plane files a plan must restore from a snapshot."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from etcd_dr.domain.recovery.candidate import NO_MISSING_FILES, MissingControlPlaneFiles
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import EtcdDrError
from etcd_dr.ports.control_plane import ControlPlane
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.control_plane_files import (
    choose_replacement_files,
    find_missing_control_plane_files,
    read_control_plane_files,
)
from etcd_dr.workflows.recovery.toolset import RecoveryToolset

_FILE_SECONDS = 15.0


def find_missing_files(
    snapshot: Snapshot,
    *,
    nodes: ControlPlane | None,
    archive: Archive | None,
    tools: RecoveryToolset,
    restore_files: Sequence[str],
) -> MissingControlPlaneFiles:
    """Find the control-plane files that are missing from the nodes, and check whether the snapshot contains them.

    `restore_files` lists existing files that the user wants to overwrite. If it is not empty and the snapshot's
    control-plane files cannot be read, an error is raised.
    """
    if nodes is None or archive is None:
        return NO_MISSING_FILES
    missing = find_missing_control_plane_files(nodes, snapshot.manifest.control_plane_files, deadline=_FILE_SECONDS)
    if not missing and not restore_files:
        return NO_MISSING_FILES
    facts = snapshot.manifest.control_plane_files
    replaced: Mapping[str, Mapping[str, str]] = {}
    try:
        decoder = tools.decoder
        if facts is not None:
            files = read_control_plane_files(archive, snapshot.id, facts, decoder=decoder)
            if restore_files:
                replaced = choose_replacement_files(nodes, files, restore_files, deadline=_FILE_SECONDS)
    except EtcdDrError:
        if restore_files:
            raise
        facts = None  # the plan will instruct the user to restore the files manually
    return MissingControlPlaneFiles(
        missing, can_be_opened=facts is not None, replaced=replaced, snapshot_id=str(snapshot.id)
    )
