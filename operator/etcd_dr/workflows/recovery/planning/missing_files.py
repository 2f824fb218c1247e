"""Determines which control-plane files a plan must restore from a snapshot."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace

from etcd_dr.domain.recovery.candidate import NO_MISSING_FILES, MissingControlPlaneFiles
from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFile, find_control_plane_file
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import EtcdDrError
from etcd_dr.hints import format_flags, hint
from etcd_dr.ports.control_plane import ControlPlane
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.control_plane_files import (
    choose_replacement_files,
    find_missing_control_plane_files,
    read_control_plane_files,
)
from etcd_dr.workflows.recovery.steps.stored_files import FileGate, describe_rejected_files
from etcd_dr.workflows.recovery.toolset import RecoveryToolset

_FILE_SECONDS = 15.0


def find_missing_files(
    snapshot: Snapshot,
    *,
    nodes: ControlPlane | None,
    archive: Archive | None,
    tools: RecoveryToolset,
    restore_files: Sequence[str],
    warn: Callable[[str], None],
) -> MissingControlPlaneFiles:
    """Find the control-plane files that are missing from the nodes, and check whether the snapshot contains them.

    `restore_files` lists the files that the user wants to overwrite, or to restore although they may not belong to a
    control plane. If it is not empty and the snapshot's control-plane files cannot be read, an error is raised.
    """
    if nodes is None or archive is None:
        return NO_MISSING_FILES
    missing = find_missing_control_plane_files(nodes, snapshot.manifest.control_plane_files, deadline=_FILE_SECONDS)
    if not missing and not restore_files:
        return NO_MISSING_FILES
    facts = snapshot.manifest.control_plane_files
    replaced: Mapping[str, Mapping[str, str]] = {}
    files: Sequence[ControlPlaneFile] = ()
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
    lost = MissingControlPlaneFiles(
        missing, can_be_opened=facts is not None, replaced=replaced, snapshot_id=str(snapshot.id)
    )
    for node in nodes.nodes:
        if rejected := _find_rejected(lost, node.name, FileGate(node, tools, restore_files), snapshot, files):
            flags = format_flags({"--restore-file": rejected})
            advice = f"The recovery does not write them. If they are yours, add{flags}"
            warn(hint(f"{describe_rejected_files(node.name, rejected)}.", advice))
            kept = {path: name for path, name in replaced.get(node.name, {}).items() if path not in rejected}
            lost = replace(
                lost, rejected={**lost.rejected, node.name: rejected}, replaced={**lost.replaced, node.name: kept}
            )
    return lost


def _find_rejected(
    lost: MissingControlPlaneFiles, node: str, gate: FileGate, snapshot: Snapshot, files: Sequence[ControlPlaneFile]
) -> tuple[str, ...]:
    by_name = {file.name: file for file in files}
    planned = {path: find_control_plane_file(files, node=node, path=path) for path in lost.restorable_paths(node)}
    planned |= {path: by_name[name] for path, name in lost.replaced.get(node, {}).items()}
    return tuple(
        path
        for path, file in planned.items()
        if file is None or gate.admit(snapshot, path, file.body, file.mode) is None
    )
