"""Gives a replay access to a member's files on a node."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.errors import EtcdError, MemberTimeout, MemberUnreachable, NodeFault
from etcd_dr.ports.control_plane import MemberFiles
from etcd_dr.workflows.wal_replay.member_state import MemberFileAccess

WAL_TIMEOUT_SECONDS = 300.0


def node_member_files(
    open_files: Callable[[], MemberFiles], copy_database: Callable[[Path], object] | None, *, version: str | None
) -> MemberFileAccess:
    """List a member's files. `open_files` is called for each read, so that each has its own timeout."""
    try:
        files = open_files()
        names = [*files.logs, *files.snapshots]
    except (MemberTimeout, MemberUnreachable):
        raise
    except (NodeFault, EtcdError):  # A directory is missing or unreadable.
        names = []

    return MemberFileAccess(
        copy_database, names, lambda name: open_files().read_chunks(name), EtcdVersion.parse(version or "")
    )
