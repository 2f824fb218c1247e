"""Offers stored snapshots as the base of a replay."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path

from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.ports.codec import Decoder
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.transfer import read_plain
from etcd_dr.workflows.wal_replay.inputs import StoredBase


def stored_bases(
    snapshots: Iterable[Snapshot],
    archive: Archive,
    *,
    decoder: Callable[[], Decoder],
    is_same_history: Callable[[Snapshot], bool] = lambda _: False,
) -> list[StoredBase]:
    """Return the undamaged snapshots, newest first. Only trusted snapshots may be passed."""

    def download(snapshot: Snapshot, path: Path) -> None:
        with path.open("xb") as file:

            def restart() -> None:
                file.seek(0)
                file.truncate()

            read_plain(
                archive, snapshot.manifest, file.write, decoder=decoder(), phase_name="fetching", restart=restart
            )

    return [
        StoredBase(
            str(snapshot.id), index, partial(download, snapshot), is_same_history(snapshot), snapshot.summary.revision
        )
        for snapshot in sorted(snapshots, key=lambda snapshot: snapshot.order, reverse=True)
        if (index := snapshot.manifest.database.consistent_index) and not snapshot.is_damaged
    ]
