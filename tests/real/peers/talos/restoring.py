"""Restores an uploaded snapshot with etcdutl, using the same options as Talos.

Talos sets neither a cluster token nor a revision bump (services/etcd.go, and internal/pkg/etcd/snapshot.go since 1.15).
The database is copied before its checksum is verified, so a failed restore leaves it in the data directory.
"""

from __future__ import annotations

import asyncio
import shutil
from pathlib import Path

from real.peers.talos.node import ETCD_DIRECTORY, RECOVERY_SNAPSHOT, Node

_TIMEOUT_SECONDS = 120.0


class PreStageFailed(Exception):
    """etcd cannot start. The message appears in a service event, or in the membership status since Talos 1.15."""


async def recover_from_snapshot(node: Node, *, skip_hash_check: bool) -> None:
    """Restore /var/lib/etcd.snapshot and delete it. Raises PreStageFailed with the Talos error message."""
    while node.faults.restore_is_stalled:
        await asyncio.sleep(node.settings.timings.condition)
    snapshot = node.path(RECOVERY_SNAPSHOT)
    if not snapshot.exists():
        raise PreStageFailed(f"error verifying snapshot: stat {RECOVERY_SNAPSHOT}: no such file or directory")
    error = await _etcdutl(node, "snapshot", "status", snapshot)
    if error:
        raise PreStageFailed(f"error verifying snapshot: {error}")
    if node.release.has_membership_controller:
        node.log_controller("etcd.MembershipController", "recovering etcd from snapshot", level="INFO")
    else:
        node.log("recovering etcd from snapshot")
    await _restore(node, snapshot, skip_hash_check=skip_hash_check)
    snapshot.unlink()


async def _restore(node: Node, snapshot: Path, *, skip_hash_check: bool) -> None:
    failure = node.faults.restore_fails_with
    size = snapshot.stat().st_size
    upload_size = 0 if node.settings.etcd_volume else size  # The upload is only deleted after the restore.
    if size + upload_size > node.free_bytes:
        failure = f"write {ETCD_DIRECTORY}/member/snap/db: no space left on device"
    if failure is not None:
        copied = node.path(ETCD_DIRECTORY) / "member" / "snap" / "db"
        copied.parent.mkdir(parents=True)
        shutil.copyfile(snapshot, copied)
    else:
        failure = await _etcdutl(
            node,
            *("snapshot", "restore", snapshot),
            f"--name={node.hostname}",
            f"--data-dir={node.path(ETCD_DIRECTORY)}",
            f"--initial-cluster={node.initial_cluster}",
            f"--initial-advertise-peer-urls={node.peer_url}",
            "--initial-cluster-token=",
            *(["--skip-hash-check"] if skip_hash_check else []),
        )
    if failure:
        raise PreStageFailed(f"error recovering from the snapshot: {failure}")


async def _etcdutl(node: Node, *arguments: str | Path) -> str:
    """Run etcdutl and return its error as one line, or an empty string on success.

    A crash on a damaged file is treated as an ordinary failure. Real Talos runs this code in PID 1, and would crash.
    """
    program = node.settings.binaries.etcdutl
    if program is None:
        raise PreStageFailed("etcdutl is missing: the simulator requires etcd 3.5 or later for a restore")
    process = await asyncio.create_subprocess_exec(
        program, *arguments, stdout=asyncio.subprocess.DEVNULL, stderr=asyncio.subprocess.PIPE
    )
    try:
        _, errors = await asyncio.wait_for(process.communicate(), _TIMEOUT_SECONDS)
    finally:
        if process.returncode is None:
            process.kill()
    if process.returncode == 0:
        return ""
    lines = [line for line in errors.decode(errors="replace").splitlines() if line.strip()]
    messages = [
        line.removeprefix("Error: ") for line in lines if line.startswith(("Error: ", "panic: ", "unexpected fault"))
    ]
    return node.to_node_paths((messages or lines or [f"etcdutl exited with status {process.returncode}"])[0])
