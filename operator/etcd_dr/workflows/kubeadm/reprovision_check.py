"""TODO."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from etcd_dr.domain.nodes.expectations import RebuildProblem
from etcd_dr.domain.snapshots.companions import CompanionFile
from etcd_dr.ports.context import Context
from etcd_dr.ports.encryption_at_rest import ReadKeys
from etcd_dr.workflows.snapshots.control_plane_data import read_control_plane_data
from etcd_dr.workflows.snapshots.rebuild_check import _check


def check_rebuild_files(
    database: Path, files: Sequence[CompanionFile], *, read_keys: ReadKeys, context: Context, etcd_version: str = ""
) -> tuple[RebuildProblem, ...]:
    """Return the problems that would keep a rebuilt kubeadm control plane from being the same cluster.

    `database` is the snapshot's intact, unencrypted file, and `files` are all of its control-plane files. An empty
    result means that every check ran and passed. A check that cannot be completed yields a problem with `is_unknown`
    set. `etcd_version` is the version that wrote the database, if it is known.
    """
    data = read_control_plane_data(database, context)
    return tuple(_check(data, files, read_keys, trials=(), etcd_version=etcd_version))
