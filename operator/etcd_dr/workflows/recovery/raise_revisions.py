"""Write a snapshot whose revisions are raised already, for restores that raise none: those of k3s, RKE2, k0s and Talos.

Where revisions come back that were used before, a controller that had watched them misses every change until they are
passed.

1. See that a tool of etcd's is here that can raise revisions, and that there is room.
2. Fetch the database, and restore it as the only member of a new cluster. By how much it is raised, a recovery would
   decide likewise.
3. Read the result: its revisions are raised, all older ones compacted, and its HashKV is the one that follows from
   the source, so it has the same keys.
4. Write its database with the SHA-256 behind it, as etcd sends a snapshot.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from etcd_dr import boltdb
from etcd_dr.boltdb.examination import bumped_hash_kv
from etcd_dr.domain.changes.change_log import Moment
from etcd_dr.domain.cluster import EtcdVersion
from etcd_dr.domain.database import DATABASE, DatabaseStatus
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.recovery.source_choice import server_version
from etcd_dr.domain.snapshots.proof import room_needed_bytes
from etcd_dr.domain.snapshots.raised_revisions import bump_for, highest_logged
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import SnapshotDamaged
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context
from etcd_dr.ports.machine import FileSink, RestoreOrder, Restorer, ScratchDirectories, whole_file
from etcd_dr.ports.object_store import Decoder
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.build import BuiltMoment, fetch_moment, room_for
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.snapshots.stream import fetch_snapshot

_BLOCK_BYTES = 1 << 20
_ALONE = ("http://localhost:2380",)
"""The peer URL of a member that nobody starts."""


class SingleMemberRestoreDependencies(Protocol):
    """Dependencies for restoring a snapshot as a single-member cluster."""

    @property
    def context(self) -> Context: ...

    @property
    def restorer(self) -> Restorer: ...


class RevisionBumpDependencies(SingleMemberRestoreDependencies, Protocol):
    """Dependencies for downloading a snapshot and bumping its revision."""

    @property
    def archive(self) -> Archive: ...

    @property
    def decoder(self) -> Decoder: ...

    @property
    def directories(self) -> ScratchDirectories: ...

    @property
    def files(self) -> FileSink: ...


@dataclass(frozen=True, slots=True)
class RaisedFile:
    """A plain snapshot file, whose last `revision` is higher `by` so much than it was. `built`: of what, with changes behind a snapshot."""

    path: Path
    size_bytes: int
    digest: Digest
    revision: int
    by: int
    built: BuiltMoment | None


def fetch_raised(
    moment: Moment,
    destination: Path,
    *,
    ports: RevisionBumpDependencies,
    files: FileSink,
    overwrite: bool = False,
    known: Sequence[Snapshot] = (),
) -> RaisedFile:
    """Write the database of a moment with raised revisions. `known` are all snapshots of the cluster, oldest first.

    Raises as `fetch_moment`, ToolMissing, ToolFailed; then nothing is left at the destination.
    """
    server = server_version(moment.snapshot.manifest)
    size_bytes = room_for(moment)
    ports.restorer.version_for(server, must_bump=True)  # 1
    with (
        whole_file(files, destination, overwrite=overwrite, expected_bytes=size_bytes) as part,
        ports.directories.open(expected_bytes=room_needed_bytes(size_bytes)) as directory,
    ):
        plain = directory / "snapshot.db"
        data_dir = directory / "raised.etcd"
        built = _fetch(moment, plain, ports=ports, known=known)  # 2
        with ports.context.phase("bumping the revision"):
            before = _status(plain, ports.context, before_bump=True)
            now = ports.context.clock.now()
            log = read_change_log(ports.archive)
            highest = highest_logged((span.last for span in log.spans), snapshots=known, until=now)
            by = bump_for(before.current_revision, highest_seen=highest, snapshots=known, until=now)
            restore_alone(
                plain,
                data_dir,
                ports=ports,
                server=server,
                name="default",
                peer_urls=_ALONE,
                bump_revision=by,
                checks_trailer=False,  # every page was read, and the result is proven by itself
            )
            plain.unlink()
            after = _status(data_dir / DATABASE, ports.context)  # 3
        expected = bumped_hash_kv(before.hash_before_bump or 0, last_revision=before.revision, bump=by)
        if after.hash_kv != expected:
            raise SnapshotDamaged(
                f"the hash (HashKV) after the revision bump is {after.hash_kv}, but {expected} was expected",
                subject=f"snapshot {moment.snapshot.id}",
                next_step=hint("No file was written. Choose another snapshot:", ShellCommand("etcd-dr snapshot list")),
            )
        written = 0
        sha256 = hashlib.sha256()
        with ports.context.phase("writing", total_bytes=size_bytes):
            for block in ports.context.follow(_with_trailer(data_dir / DATABASE)):  # 4
                sha256.update(block)
                written += len(block)
                part.write(block)
    return RaisedFile(destination, written, Digest.of_sha256(sha256.digest()), expected.revision, by, built)


def restore_alone(
    plain: Path,
    data_dir: Path,
    *,
    ports: SingleMemberRestoreDependencies,
    server: EtcdVersion | None,
    name: str,
    peer_urls: tuple[str, ...],
    bump_revision: int = 0,
    checks_trailer: bool = True,
) -> None:
    """Restore a plain snapshot as the only member of a new cluster. Raises as `Restorer.restore`.

    A downgrade to 3.4 that was never ended is ended in `plain`, as a recovery does, or no etcd 3.5 would start on it.
    """
    ended = boltdb.end_of_downgrade(plain)
    if ended is not None:
        at, body = ended
        with plain.open("r+b") as file:
            file.seek(at)
            file.write(body)
    order = RestoreOrder(
        source=plain,
        data_dir=data_dir,
        name=name,
        peer_urls=peer_urls,
        initial_cluster={name: peer_urls},
        token=f"etcd-dr-{name}-{ports.context.tokens.token()}",
        bump_revision=bump_revision,
        skip_hash_check=not checks_trailer or ended is not None,
    )
    ports.restorer.restore(order, server=server, cancellation=ports.context.cancellation)


def _fetch(
    moment: Moment, plain: Path, *, ports: RevisionBumpDependencies, known: Sequence[Snapshot]
) -> BuiltMoment | None:
    if moment.segments:
        archive = ports.archive
        decoder = ports.decoder
        return fetch_moment(moment, plain, archive=archive, decoder=decoder, files=ports.files, known=known)
    fetch_snapshot(ports.archive, moment.snapshot.manifest, plain, decoder=ports.decoder, files=ports.files)
    return None


def _status(database: Path, context: Context, *, before_bump: bool = False) -> DatabaseStatus:
    found = boltdb.examine(
        database,
        live_keys=False,
        with_hash_kv=not before_bump,
        before_bump=before_bump,
        status_hash=False,
        stop=context.raise_if_cancelled,
    )
    if found.status is None or not found.is_intact:
        first = f": {found.errors[0].detail}" if found.errors else ""
        raise SnapshotDamaged(
            f"the database is damaged{first}",
            subject="downloaded snapshot" if before_bump else "restored copy of the snapshot",
            next_step=hint("No file was written. Choose another snapshot:", ShellCommand("etcd-dr snapshot list")),
        )
    return found.status


def _with_trailer(database: Path) -> Iterator[bytes]:
    sha256 = hashlib.sha256()
    with database.open("rb") as file:
        while block := file.read(_BLOCK_BYTES):
            sha256.update(block)
            yield block
    yield sha256.digest()
