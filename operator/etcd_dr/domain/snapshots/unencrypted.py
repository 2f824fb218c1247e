"""Keeps unencrypted snapshots from displacing encrypted ones if signatures are not checked.

Anyone with write access can store an unencrypted snapshot, and a restore of it would not even need the user's key.
"""

from __future__ import annotations

from dataclasses import replace

from etcd_dr.domain.signatures import UNSIGNED
from etcd_dr.domain.snapshots.snapshot import Snapshot


def distrust_unencrypted(snapshots: tuple[Snapshot, ...]) -> tuple[Snapshot, ...]:
    """Mark the snapshots after the last encrypted one as unsigned. `snapshots` must be ordered oldest first.

    External backups are exempt, because another tool decides whether to encrypt each file.
    """
    start = len(snapshots)
    while start and not snapshots[start - 1].is_encrypted:
        start -= 1
    if not start:
        return snapshots
    later = (
        snapshot if snapshot.summary.external_file is not None else replace(snapshot, signature=UNSIGNED)
        for snapshot in snapshots[start:]
    )
    return (*snapshots[:start], *later)
