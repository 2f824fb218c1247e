"""Writes a snapshot file with a bumped revision.

k3s, RKE2, k0s and Talos do not bump the revision when they restore a snapshot, so the restored cluster reuses revision
numbers. Controllers then miss all changes until the cluster passes their last observed revision.

The steps are:

1. Check that an installed etcd tool can bump the revision, and that there is enough disk space.
2. Download the database and restore it as a single-member cluster, with the same revision bump that a recovery would
   use.
3. Verify that the revision was bumped and that older revisions are compacted. Compare HashKV with the expected value to
   confirm that no keys changed.
4. Write the result in etcd's snapshot format: the database followed by its SHA-256 checksum.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Protocol

from etcd_dr import boltdb
from etcd_dr.boltdb.examination import bumped_hash_kv
from etcd_dr.domain.changes.change_log import RestorePoint
from etcd_dr.domain.database import MEMBER_DATABASE_PATH, DatabaseStatus
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.recovery.planning.etcd_versions import server_version
from etcd_dr.domain.snapshots.revision_bump import bump_for, highest_logged
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import drill_disk_space_bytes
from etcd_dr.errors import SnapshotDamaged
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.codec import Decoder
from etcd_dr.ports.context import Context
from etcd_dr.ports.files import FileSink, PartialFile, ScratchDirectories, atomic_file
from etcd_dr.ports.programs import MemberRestoreRequest, Restorer
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.build import RestorePointFile, estimate_database_bytes, fetch_restore_point
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.snapshots.fetch import FetchedDatabase, write_snapshot_file
from etcd_dr.workflows.transfer import fetch_snapshot

_PLACEHOLDER_PEER_URLS = ("http://localhost:2380",)
"""Placeholder peer URLs. The restore tool requires them, although the restored member is never started."""


class SingleMemberRestoreDependencies(Protocol):
    @property
    def context(self) -> Context: ...

    @property
    def restorer(self) -> Restorer: ...


class RevisionBumpDependencies(SingleMemberRestoreDependencies, Protocol):
    @property
    def archive(self) -> Archive: ...

    @property
    def decoder(self) -> Decoder: ...

    @property
    def directories(self) -> ScratchDirectories: ...

    @property
    def files(self) -> FileSink: ...


def fetch_bumped(
    restore_point: RestorePoint,
    destination: Path,
    *,
    dependencies: RevisionBumpDependencies,
    files: FileSink,
    overwrite: bool = False,
    known: Sequence[Snapshot] = (),
) -> FetchedDatabase:
    """Write a restore point's database to `destination` with a bumped revision.

    `known` lists the cluster's snapshots, oldest first. Raises ToolMissing or ToolFailed, and propagates errors from
    `fetch_restore_point`. A failure leaves no partial file.
    """
    server = server_version(restore_point.snapshot.manifest)
    size_bytes = estimate_database_bytes(restore_point)
    dependencies.restorer.version_for(server, must_bump=True)  # 1
    with (
        atomic_file(files, destination, overwrite=overwrite, expected_bytes=size_bytes) as part,
        dependencies.directories.open(expected_bytes=drill_disk_space_bytes(size_bytes)) as directory,
    ):
        plain = directory / "snapshot.db"
        built = _fetch(restore_point, plain, dependencies=dependencies, known=known)  # 2
        log = read_change_log(dependencies.archive)
        now = dependencies.context.clock.now()
        bumped = write_bumped(
            plain,
            part,
            destination,
            server=server,
            subject=f"snapshot {restore_point.snapshot.id}",
            dependencies=dependencies,
            highest_seen=highest_logged((span.last for span in log.spans), snapshots=known, until=now),
            known=known,
        )
    return replace(bumped, built=built)


def write_bumped(
    plain: Path,
    part: PartialFile,
    destination: Path,
    *,
    server: EtcdVersion | None,
    subject: str,
    dependencies: SingleMemberRestoreDependencies,
    highest_seen: int | None = None,
    known: Sequence[Snapshot] = (),
) -> FetchedDatabase:
    """Write a database to `part` with a bumped revision. `plain` must be in a scratch directory, and is deleted."""
    context = dependencies.context
    data_dir = plain.with_name("raised.etcd")
    database = data_dir / MEMBER_DATABASE_PATH
    with context.phase("bumping the revision"):
        before = _read_status(plain, context, before_bump=True)
        bump = bump_for(before.current_revision, highest_seen=highest_seen, snapshots=known, until=context.clock.now())
        restore_single_member(
            plain,
            data_dir,
            dependencies=dependencies,
            server=server,
            name="default",
            peer_urls=_PLACEHOLDER_PEER_URLS,
            bump_revision=bump,
            checks_trailer=False,  # every page has been checked, and the result is verified separately
        )
        plain.unlink()
        after = _read_status(database, context)  # 3
    expected = bumped_hash_kv(before.hash_before_bump or 0, last_revision=before.revision, bump=bump)
    if after.hash_kv != expected:
        raise SnapshotDamaged(
            f"the hash (HashKV) after the revision bump is {after.hash_kv}, but {expected} was expected",
            subject=subject,
            next_step=hint("No file was written. Choose another snapshot:", ShellCommand("etcd-dr snapshot list")),
        )
    size_bytes, digest = write_snapshot_file(database, part, size_bytes=database.stat().st_size, context=context)  # 4
    return FetchedDatabase(destination, size_bytes, digest, expected.revision, revision_bump=bump)


def restore_single_member(
    plain: Path,
    data_dir: Path,
    *,
    dependencies: SingleMemberRestoreDependencies,
    server: EtcdVersion | None,
    name: str,
    peer_urls: tuple[str, ...],
    bump_revision: int = 0,
    checks_trailer: bool = True,
) -> None:
    """Restore an unencrypted snapshot into a new single-member cluster.

    Modifies `plain` in place to cancel any pending downgrade to etcd 3.4, which would prevent etcd 3.5 from starting.
    Errors from `Restorer.restore` propagate.
    """
    downgrade_patch = boltdb.end_of_downgrade(plain)
    if downgrade_patch is not None:
        offset, body = downgrade_patch
        with plain.open("r+b") as file:
            file.seek(offset)
            file.write(body)
    request = MemberRestoreRequest(
        source=plain,
        data_dir=data_dir,
        name=name,
        peer_urls=peer_urls,
        initial_cluster={name: peer_urls},
        token=f"etcd-dr-{name}-{dependencies.context.tokens.token()}",
        bump_revision=bump_revision,
        skip_hash_check=not checks_trailer or downgrade_patch is not None,
    )
    dependencies.restorer.restore(request, server=server, cancellation=dependencies.context.cancellation)


def _fetch(
    restore_point: RestorePoint, plain: Path, *, dependencies: RevisionBumpDependencies, known: Sequence[Snapshot]
) -> RestorePointFile | None:
    if restore_point.segments:
        archive = dependencies.archive
        decoder = dependencies.decoder
        return fetch_restore_point(
            restore_point, plain, archive=archive, decoder=decoder, files=dependencies.files, known=known
        )
    fetch_snapshot(
        dependencies.archive,
        restore_point.snapshot.manifest,
        plain,
        decoder=dependencies.decoder,
        files=dependencies.files,
    )
    return None


def _read_status(database: Path, context: Context, *, before_bump: bool = False) -> DatabaseStatus:
    examination = boltdb.examine(
        database,
        live_keys=False,
        with_hash_kv=not before_bump,
        before_bump=before_bump,
        status_hash=False,
        stop=context.raise_if_cancelled,
    )
    if examination.status is None or not examination.is_intact:
        detail = f": {examination.errors[0].detail}" if examination.errors else ""
        raise SnapshotDamaged(
            f"the database is damaged{detail}",
            subject="downloaded snapshot" if before_bump else "restored copy of the snapshot",
            next_step=hint("No file was written. Choose another snapshot:", ShellCommand("etcd-dr snapshot list")),
        )
    return examination.status
