"""Opens etcd databases for reading: local files, stored snapshots and temporary snapshots of a running cluster.

Unencrypted databases are kept on this machine only while they are being read. The checksum and pages of a temporary
snapshot are checked, but the snapshot is never uploaded to the store or recorded as verified.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from datetime import datetime
from itertools import chain
from pathlib import Path
from typing import Protocol

from etcd_dr import boltdb
from etcd_dr.boltdb.salvage import has_meta_page, open_salvage
from etcd_dr.domain.database import Examination
from etcd_dr.domain.keys.damage import DatabaseDamage
from etcd_dr.domain.snapshots.limits import SnapshotLimits
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import escape_unprintable, format_timestamp
from etcd_dr.errors import EtcdError, NoUsableMember, SnapshotDamaged, UnsupportedFormat
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.codec import Decoder
from etcd_dr.ports.context import Context
from etcd_dr.ports.etcd import DatabaseHistory, EtcdConnector
from etcd_dr.ports.files import ScratchSpace
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.external_backups.sources import BackupSource
from etcd_dr.workflows.external_backups.unwrap import describe_database
from etcd_dr.workflows.transfer import read_plain, receive_stream


class StoredSnapshotDependencies(Protocol):
    @property
    def archive(self) -> Archive: ...

    @property
    def decoder(self) -> Decoder: ...

    @property
    def scratch(self) -> ScratchSpace: ...


class LiveSnapshotDependencies(Protocol):
    @property
    def connector(self) -> EtcdConnector: ...

    @property
    def context(self) -> Context: ...

    @property
    def limits(self) -> SnapshotLimits: ...

    @property
    def scratch(self) -> ScratchSpace: ...


@dataclass(frozen=True, slots=True)
class OpenDatabase:
    versions: DatabaseHistory
    name: str
    taken_at: datetime | None = None
    snapshot: Snapshot | None = None
    """The stored snapshot that the database was read or built from."""
    damage: DatabaseDamage | None = None

    @property
    def headline(self) -> str:
        taken = f", taken {format_timestamp(self.taken_at)}" if self.taken_at else ""
        return escape_unprintable(f"{self.name}{taken}, revision {self.versions.revision}")


def examine_pages(path: Path, context: Context) -> Examination:
    return boltdb.examine(path, live_keys=False, stop=context.raise_if_cancelled)


def find_problem(examination: Examination) -> str | None:
    """Describe a database's first problem. Return None if the file can be read in the usual way.

    A damaged meta page counts as a problem, because bbolt then silently uses the previous transaction.
    """
    meta_findings = (finding for finding in examination.findings if finding.code.startswith("meta."))
    if (first := next(chain(examination.errors, meta_findings), None)) is not None:
        return f"the database is damaged: {first.location}: {first.detail}"
    return None if examination.is_intact else "cannot read the complete database"


@contextmanager
def open_examined(
    path: Path, *, name: str, taken_at: datetime | None, context: Context, allow_damage: bool = True
) -> Iterator[OpenDatabase]:
    """Check a database file for damage, and then open it or its intact pages. The caller must report `damage`.

    The check comes first, because the pages of a damaged file can reference each other in a cycle. Raises
    SnapshotDamaged if no key can be read.
    """
    if (problem := find_problem(examine_pages(path, context))) is None:
        with boltdb.open_versions(path) as versions:
            yield OpenDatabase(versions, name, taken_at)
        return
    if allow_damage:
        with open_salvage(path, problem=problem, stop=context.raise_if_cancelled) as salvage:
            if salvage is not None:
                yield OpenDatabase(salvage.versions, name, taken_at, damage=salvage.versions.damage)
                return
    raise SnapshotDamaged(
        problem, subject=name, next_step=hint("Choose another snapshot:", ShellCommand("etcd-dr snapshot list"))
    )


@contextmanager
def open_file(source: BackupSource, *, context: Context) -> Iterator[OpenDatabase]:
    """Open a database file whose layers were removed."""
    with ExitStack() as stack:
        try:
            plain = describe_database(source)
        except UnsupportedFormat as error:
            # A database is recognized by its meta pages, so one that has lost both has an unknown format.
            if has_meta_page(source.path):
                raise
            try:
                opened = open_examined(source.path, name=source.name, taken_at=None, context=context)
                database = stack.enter_context(opened)
            except SnapshotDamaged:
                raise error from None
        else:
            taken_at = plain.name.taken_at or plain.changed_at
            opened = open_examined(plain.path, name=source.name, taken_at=taken_at, context=context)
            database = stack.enter_context(opened)
        yield database


@contextmanager
def open_stored(snapshot: Snapshot, *, dependencies: StoredSnapshotDependencies) -> Iterator[OpenDatabase]:
    manifest = snapshot.manifest
    with dependencies.scratch.create(expected_bytes=manifest.database.size_bytes) as plain:
        read_plain(
            dependencies.archive,
            manifest,
            plain.append,
            decoder=dependencies.decoder,
            phase_name=f"reading {snapshot.id}",
            restart=plain.clear,
        )
        with boltdb.open_versions(plain.path) as versions:
            yield OpenDatabase(versions, str(snapshot.id), snapshot.taken_at, snapshot)


@contextmanager
def open_live_snapshot(dependencies: LiveSnapshotDependencies) -> Iterator[OpenDatabase]:
    context = dependencies.context
    connector = dependencies.connector
    limits = dependencies.limits
    problems: list[str] = []
    for endpoint in connector.endpoints:
        with dependencies.scratch.create(expected_bytes=0) as plain:
            try:
                with (
                    context.phase(f"reading from {endpoint}"),
                    closing(connector.connect(endpoint)) as member,
                    member.snapshot(
                        stall_deadline=limits.stall_deadline, total_deadline=limits.stream_deadline(8 << 30)
                    ) as stream,
                ):
                    receive_stream(stream, plain.append, subject=endpoint, context=context)
            except EtcdError as error:
                problems.append(f"{endpoint}: {error.message}")
                continue
            name = f"live etcd at {endpoint}"
            taken_at = context.clock.now()
            with open_examined(
                plain.path, name=name, taken_at=taken_at, context=context, allow_damage=False
            ) as database:
                yield database
                return
    raise NoUsableMember(
        f"cannot get a snapshot from any member ({'; '.join(problems)})",
        next_step=hint(
            "Check the members:",
            ShellCommand("etcd-dr status health"),
        ),
    )
