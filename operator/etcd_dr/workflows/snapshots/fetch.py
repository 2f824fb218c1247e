"""Downloads a restore point as a plain database file."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from etcd_dr.domain.changes.change_log import RestorePoint
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.ports.context import Context
from etcd_dr.ports.files import FileSink, PartialFile, atomic_file
from etcd_dr.workflows.transfer import fetch_snapshot

if TYPE_CHECKING:
    from etcd_dr.workflows.changes.build import RestorePointDependencies, RestorePointFile

_BLOCK_BYTES = 1 << 20


@dataclass(frozen=True, slots=True)
class FetchedDatabase:
    """A database downloaded as a plain file.

    `built` is set if the change log was replayed onto the snapshot. `revision_bump` is the amount added to the etcd
    revision, or 0. `revision` includes this amount.
    """

    path: Path
    size_bytes: int
    digest: Digest
    revision: int
    built: RestorePointFile | None = None
    revision_bump: int = 0


def write_snapshot_file(database: Path, part: PartialFile, *, size_bytes: int, context: Context) -> tuple[int, Digest]:
    """Write the first `size_bytes` of a database and their checksum. Return the size and digest of the result."""
    sha256 = hashlib.sha256()
    with context.phase("writing", total_bytes=size_bytes), database.open("rb") as file:
        for block in context.track_chunks(iter(lambda: file.read(min(_BLOCK_BYTES, size_bytes - file.tell())), b"")):
            sha256.update(block)
            part.write(block)
        written_bytes = file.tell()
    trailer = sha256.digest()
    part.write(trailer)
    sha256.update(trailer)
    return written_bytes + len(trailer), Digest.of_sha256(sha256.digest())


def fetch_database(
    restore_point: RestorePoint,
    destination: Path,
    *,
    dependencies: RestorePointDependencies,
    files: FileSink,
    is_stream: bool,
    overwrite: bool,
    known: Sequence[Snapshot],
) -> FetchedDatabase:
    """Write a restore point's database to `destination`.

    Set `is_stream` if a write to `files` cannot be undone. A temporary file is then used to replay changes, and to let
    the download start again from another store. If the database covers the revision of a snapshot in `known`, it is
    verified against that snapshot's hash.
    """
    archive = dependencies.archive
    snapshot = restore_point.snapshot
    if not restore_point.segments and not (is_stream and archive.copies):
        file = fetch_snapshot(
            archive, snapshot.manifest, destination, decoder=dependencies.decoder, files=files, overwrite=overwrite
        )
        return FetchedDatabase(file.path, file.size_bytes, file.digest, snapshot.summary.revision)
    from etcd_dr.workflows.changes.build import fetch_restore_point, open_restore_point  # noqa: PLC0415 - Loads numpy.

    if is_stream:
        context = dependencies.context
        with (
            open_restore_point(restore_point, dependencies=dependencies, known=known) as built,
            atomic_file(files, destination) as part,
            context.phase("writing", total_bytes=built.size_bytes),
            built.path.open("rb") as plain,
        ):
            for block in context.track_chunks(iter(lambda: plain.read(_BLOCK_BYTES), b"")):
                part.write(block)
    else:
        built = fetch_restore_point(
            restore_point,
            destination,
            archive=archive,
            decoder=dependencies.decoder,
            files=files,
            overwrite=overwrite,
            known=known,
        )
    return FetchedDatabase(
        built.path, built.size_bytes, built.digest, built.revision, built if restore_point.segments else None
    )
