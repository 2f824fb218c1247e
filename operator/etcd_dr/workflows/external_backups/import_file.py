"""Imports another tool's backup file as a regular snapshot, unless the store already has an intact copy.

- The database is hashed and verified first, and the uploaded bytes must match that hash. This prevents importing
  unverified data if a running member is still writing to the file.
- A member's data directory or its archive is imported with the writes in its WAL.
- If the file has no trailing checksum, one is appended so that `etcdutl snapshot restore` works without
  --skip-hash-check.
- The caller specifies the target cluster, because a database does not contain its cluster ID. The store's
  `cluster.json` is not changed, and a warning is issued if the database lists unknown members.
- The snapshot time is never guessed. The file's name and date may only reflect when it was copied, so the newest
  Kubernetes Lease or Event in the database is also checked. Leases are renewed every few seconds, so the result is
  accurate to within a minute.
"""

from __future__ import annotations

import hashlib
import posixpath
import re
import shlex
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Protocol

from etcd_dr import __version__, boltdb
from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.database import DatabaseStatus
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.external_backups.file_kind import FileFormat
from etcd_dr.domain.external_backups.imported_time import (
    ImportedTime,
    ImportTimeEvidence,
    check_taken_at,
    determine_imported_time,
)
from etcd_dr.domain.external_backups.member_entries import MemberEntries
from etcd_dr.domain.layout import ClusterLayout, SnapshotId
from etcd_dr.domain.signatures import sign_elsewhere_hint
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.data_age import inherited_time
from etcd_dr.domain.snapshots.limits import SnapshotLimits
from etcd_dr.domain.snapshots.manifest import Manifest, SourceFacts, StageFacts
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.stream import TRAILER_BYTES
from etcd_dr.domain.snapshots.summary import COPY_TIME_LABEL, ESTIMATED_TIME_LABEL, TIME_LABEL
from etcd_dr.domain.snapshots.verification import Verification, VerificationOrigin, VerificationResult
from etcd_dr.domain.text import format_timestamp
from etcd_dr.domain.wal_replay.result import WalReplay
from etcd_dr.errors import DecryptionFailed, SnapshotAmbiguous, SnapshotDamaged, TimeUnknown, UnsupportedFormat
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.codec import Encoder
from etcd_dr.ports.files import FileSink
from etcd_dr.ports.object_store import ObjectStore, OnOmitted, StoreEntry
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.external_backups.data_directory import BackupDependencies, OpenBackup, open_backup
from etcd_dr.workflows.external_backups.keys import describe_unused_keys
from etcd_dr.workflows.external_backups.locations import BackupPlace, locate_key, locate_member
from etcd_dr.workflows.external_backups.resolve import ResolvedBackup, resolve_backup
from etcd_dr.workflows.external_backups.survey import SearchOptions
from etcd_dr.workflows.external_backups.unwrap import (
    MAX_PLAIN_BYTES,
    UnwrapDependencies,
    UnwrappedFile,
    read_chunks,
)
from etcd_dr.workflows.snapshots.commit import (
    commit_snapshot,
    database_facts,
    discard_folder,
    stored_usage,
    topology_of,
)
from etcd_dr.workflows.snapshots.data_time import last_renewal_in, newest_time_in
from etcd_dr.workflows.snapshots.database import PlainFile, verify_intact
from etcd_dr.workflows.snapshots.expectations import find_expectations
from etcd_dr.workflows.transfer import SnapshotUploader, StoredCopy
from etcd_dr.workflows.wal_replay.newest_database import describe_replay
from etcd_dr.workflows.wal_replay.stored_bases import stored_bases

NOT_A_SNAPSHOT = (SnapshotAmbiguous, SnapshotDamaged, UnsupportedFormat, DecryptionFailed, TimeUnknown)
"""Errors that affect only one file, so an import of several files can continue."""

BOOTSTRAP_LABEL = "k3s.bootstrap"
"""The label that identifies the server token required to restore a k3s or RKE2 snapshot."""
_MAX_RENEWAL_INTERVAL = timedelta(minutes=1)
"""Kubernetes renews Leases every few seconds. A backup that lacks the renewals of this period is older than its date."""
_REBUILT_LABEL = "import.rebuilt"
_BOOTSTRAP = b"/bootstrap/"
_MAX_TOKENS = 5


class ImportDependencies(UnwrapDependencies, Protocol):
    @property
    def archive(self) -> Archive: ...

    @property
    def encoder(self) -> Encoder: ...

    @property
    def limits(self) -> SnapshotLimits: ...


class BackupImportDependencies(ImportDependencies, BackupDependencies, Protocol):
    @property
    def files(self) -> FileSink: ...


@dataclass(frozen=True, slots=True)
class ImportRequest:
    """Parameters for importing a backup file.

    `taken_at` and `platform` override the values derived from the file name. `taken_at` must be timezone-aware.
    """

    taken_by: str
    taken_at: datetime | None = None
    platform: str | None = None
    labels: Mapping[str, str] = field(default_factory=dict)
    limit_bytes: int = MAX_PLAIN_BYTES
    reason: str = "import"
    source: SourceFacts | None = None
    """The origin of the file, if etcd-dr has just copied it from a node."""
    utc_offset: timedelta = timedelta()
    """The UTC offset to assume if the time in the file name has no time zone."""
    wal_dir: Path | None = None
    """etcd's --wal-dir."""
    is_rebuilt: bool = False
    """Whether the file was built from a member's database and WAL. Its bytes then differ each time."""


@dataclass(frozen=True, slots=True)
class ImportOutcome:
    """The result of an import. `is_new` is False if the store already contained the same database.

    `replay` is set if the source was a member's data.
    """

    snapshot: Snapshot
    is_new: bool
    layers: tuple[str, ...]
    warnings: tuple[str, ...]
    replay: WalReplay | None = None


def import_file(
    path: Path, request: ImportRequest, catalog: Catalog, *, dependencies: BackupImportDependencies
) -> ImportOutcome:
    """Import a local file, a data directory, or the newest backup in a directory. If this fails, no snapshot is added.

    Raises TimeUnknown if the backup time is unknown, and SnapshotDamaged if the file is damaged or changes during
    import.
    """
    check_taken_at(request.taken_at, now=dependencies.context.clock.now())
    with _open(path, request, catalog, dependencies) as (backup, resolved):
        chosen = Path(resolved.source.name)
        outcome = _import(
            backup,
            request,
            catalog,
            name=chosen.name or chosen.resolve().name,
            arguments=shlex.quote(str(chosen)),
            changed_at=backup.plain.changed_at,
            dependencies=dependencies,
        )
        unused_keys = list(describe_unused_keys(path, resolved.source, dependencies))
    return replace(outcome, warnings=(*resolved.messages, *outcome.warnings, *unused_keys))


def import_object(
    key: str, request: ImportRequest, catalog: Catalog, *, dependencies: BackupImportDependencies
) -> ImportOutcome:
    check_taken_at(request.taken_at, now=dependencies.context.clock.now())
    stored = dependencies.archive.store.head(key)
    with (
        ExitStack() as cleanup,
        _open(
            locate_key(dependencies.archive.store, key, cleanup, dependencies), request, catalog, dependencies
        ) as opened,
    ):
        backup, resolved = opened
        name = key.rsplit("/", 1)[-1]
        arguments = f"--object {shlex.quote(key)}"
        outcome = _import(
            backup,
            request,
            catalog,
            name=name,
            arguments=arguments,
            changed_at=stored.modified_at,
            dependencies=dependencies,
        )
    return replace(outcome, warnings=(*resolved.messages, *outcome.warnings))


def import_member(
    member: MemberEntries, request: ImportRequest, catalog: Catalog, *, dependencies: BackupImportDependencies
) -> ImportOutcome:
    """Import a data directory in the store's bucket, together with its WAL directories."""
    check_taken_at(request.taken_at, now=dependencies.context.clock.now())
    place = locate_member(dependencies.archive.store, member, dependencies)
    prefix = posixpath.commonpath([member.name, *member.wals])
    with _open(place, request, catalog, dependencies) as (backup, resolved):
        outcome = _import(
            backup,
            request,
            catalog,
            name=posixpath.basename(member.name) or "member",
            arguments=f"--object {shlex.quote(f'{prefix}/')}",
            changed_at=backup.plain.changed_at,
            dependencies=dependencies,
        )
    return replace(outcome, warnings=(*resolved.warnings, *outcome.warnings))


@contextmanager
def _open(
    place: Path | BackupPlace, request: ImportRequest, catalog: Catalog, dependencies: BackupImportDependencies
) -> Iterator[tuple[OpenBackup, ResolvedBackup]]:
    """An import does not skip a newer backup, because a later restore would not know of it."""
    bases = stored_bases(catalog.trusted, dependencies.archive, decoder=lambda: dependencies.decoder)
    open_data = partial(open_backup, bases=bases, dependencies=dependencies)
    options = SearchOptions(dependencies, open_data, request.wal_dir, request.limit_bytes)
    with resolve_backup(place, options) as resolved, open_data(resolved.accept(skip_damaged=False).source) as backup:
        yield backup, resolved


def _import(
    backup: OpenBackup,
    request: ImportRequest,
    catalog: Catalog,
    *,
    name: str,
    arguments: str,
    changed_at: datetime,
    dependencies: ImportDependencies,
) -> ImportOutcome:
    request = replace(request, is_rebuilt=request.is_rebuilt or backup.is_rebuilt)
    outcome = FileImport(name, arguments, changed_at, backup.plain, request, catalog, dependencies).run()
    if backup.replay is None:
        return outcome
    return replace(outcome, replay=backup.replay, warnings=(*describe_replay(backup.replay), *outcome.warnings))


def foreign_objects(
    store: ObjectStore, prefix: str, *, layout: ClusterLayout, on_omitted: OnOmitted
) -> Iterator[StoreEntry]:
    """Yield the objects under `prefix` that etcd-dr did not write, in key order (oldest first for talos-backup)."""
    reserved_prefixes = (layout.root.rstrip("/").rpartition("/")[0] + "/", ".etcd-dr-probe/")
    for stored in store.list(prefix, on_omitted=on_omitted):
        if stored.size_bytes and not stored.key.startswith(reserved_prefixes):
            yield stored


@dataclass(frozen=True, slots=True)
class _ImportDigests:
    """The digests of an imported database.

    The `file` digest includes the trailing checksum, and the `database` digest excludes it. `appended` is the checksum
    to append to the file, and is empty if the file already ends with a checksum.
    """

    file: Digest
    database: Digest
    appended: bytes


@dataclass(slots=True)
class FileImport:
    """Imports one backup file. A subclass customizes the import for external backups.

    `name` is the file's base name, and `changed_at` is its modification time. `arguments` contains the command-line
    arguments that select the file.
    """

    name: str
    arguments: str
    changed_at: datetime
    plain: UnwrappedFile
    request: ImportRequest
    catalog: Catalog
    dependencies: ImportDependencies
    event: str = "snapshot.imported"
    digests: _ImportDigests = field(init=False)
    warnings: list[str] = field(default_factory=list)

    def run(self) -> ImportOutcome:
        context = self.dependencies.context
        started = context.clock.monotonic()
        if self.plain.name.warning:
            self.warnings.append(self.plain.name.warning)
        self.digests = self._hash()
        if (duplicate := self.find_duplicate()) is not None:
            return self._known_outcome(duplicate)
        intact, status = self._examine()
        if self.request.is_rebuilt and (duplicate := self._find_same_state(status)) is not None:
            return self._known_outcome(duplicate)
        time = self._time(status)
        self.warnings += [*time.warnings, *self._content_warnings(status)]
        snapshot_id = SnapshotId.create(time.taken_at, self.make_token())
        copy = self.store(snapshot_id)
        stored = copy.read_back_result.to_verification(at=context.clock.now(), plain_digest=self.digests.file)
        verifications = (stored, intact, *self.compare_live(status))
        manifest = self.build_manifest(snapshot_id, time, status, copy, seconds=context.clock.monotonic() - started)
        manifest = manifest.replace(current_at=self._earlier_current_at(Snapshot.of(manifest)))
        encoder = self.dependencies.encoder if manifest.watched is None else None
        snapshot = commit_snapshot(self.dependencies.archive, manifest, verifications, encoder=encoder)
        if not snapshot.signature.is_acceptable:
            self.warnings.append(sign_elsewhere_hint(manifest.cluster, manifest.id))
        return self._outcome(snapshot, event=self.event)

    def find_duplicate(self) -> Snapshot | None:
        matches = (
            snapshot
            for snapshot in reversed(self.catalog.snapshots)
            if snapshot.manifest.plain_digest == self.digests.file
        )
        return next((snapshot for snapshot in matches if not snapshot.is_damaged), None)

    def _find_same_state(self, status: DatabaseStatus) -> Snapshot | None:
        """Return a snapshot that has applied the same Raft entries and has the same keys."""
        facts = database_facts(
            status, size_bytes=self.plain.size_bytes, misrecorded=status.stored_members().misrecorded()
        )
        for snapshot in reversed(self.catalog.snapshots):
            is_candidate = snapshot.summary.consistent_index == facts.consistent_index and not snapshot.is_damaged
            if is_candidate and facts.hash_kv is not None and snapshot.manifest.database.hash_kv == facts.hash_kv:
                return snapshot
        return None

    def _known_outcome(self, duplicate: Snapshot) -> ImportOutcome:
        self.warnings += self._time_warnings(duplicate)
        return self._outcome(duplicate, event="snapshot.import_known")

    def make_token(self) -> str:
        return self.dependencies.context.tokens.token()

    def compare_live(self, _status: DatabaseStatus) -> Iterable[Verification]:
        """A hook for subclasses to verify the database against live members.

        The default implementation returns no results, because an imported file's source cluster is unknown.
        """
        return ()

    def _outcome(self, snapshot: Snapshot, *, event: str) -> ImportOutcome:
        self.dependencies.context.events.emit(
            event,
            cluster=self.dependencies.archive.cluster,
            snapshot_id=str(snapshot.id),
            revision=snapshot.summary.revision,
            bytes=snapshot.summary.database_bytes,
            platform=snapshot.summary.platform,
        )
        return ImportOutcome(snapshot, event == self.event, self.plain.layers, tuple(self.warnings))

    def _chunks(self) -> Iterator[bytes]:
        return read_chunks(self.plain.path, name=self.name, context=self.dependencies.context)

    def _hash(self) -> _ImportDigests:
        is_raw = self.plain.kind.format is FileFormat.DATABASE
        database = hashlib.sha256()
        file_hash = hashlib.sha256()
        remaining_bytes = self.plain.size_bytes - (0 if is_raw else TRAILER_BYTES)
        with self.dependencies.context.phase("hashing", total_bytes=self.plain.size_bytes):
            for chunk in self._chunks():
                database.update(chunk[: max(0, remaining_bytes)])
                file_hash.update(chunk)
                remaining_bytes -= len(chunk)
        appended = database.digest() if is_raw else b""
        file_hash.update(appended)
        return _ImportDigests(Digest.of_sha256(file_hash.digest()), Digest.of_sha256(database.digest()), appended)

    def _examine(self) -> tuple[Verification, DatabaseStatus]:
        kind = self.plain.kind
        if kind.format is FileFormat.TRUNCATED_DATABASE:
            raise SnapshotDamaged(f"the file is {kind.description}", subject=self.name, next_step=kind.advice)
        verification, status = verify_intact(
            self.file, trailer_verified=False, context=self.dependencies.context, with_usage=True
        )
        if status is None:
            raise SnapshotDamaged(
                (verification.detail),
                subject=self.name,
                next_step=hint(
                    "Find another copy of the file. To list all problems in this copy, run:",
                    ShellCommand("etcd-dr snapshot status FILE"),
                ),
                context={"findings": len(verification.findings)},
            )
        if self.digests.appended:
            verification = verification.replace(detail=f"{verification.detail}, checksum appended during the import")
        return verification, status

    @property
    def file(self) -> PlainFile:
        return PlainFile(self.plain.path, self.digests.file, VerificationOrigin.SCRATCH)

    @property
    def stages(self) -> tuple[StageFacts, ...]:
        return self.dependencies.encoder.stages

    def _time(self, status: DatabaseStatus) -> ImportedTime:
        now = self.dependencies.context.clock.now()
        option = self.request.taken_at
        name = self.plain.name.with_utc_offset(self.request.utc_offset)
        is_time_known = option is not None or (name.taken_at is not None and not name.assumption)
        database = None if is_time_known else newest_time_in(self.plain.path, now=now)
        clues = ImportTimeEvidence(option, name, database, self.changed_at, status.current_revision)
        return self.resolve_time(clues, now=now)

    def _earlier_current_at(self, snapshot: Snapshot) -> datetime | None:
        """Return when the data was last known to be current, if there is better evidence than the backup's time."""
        renewed_at = last_renewal_in(self.plain.path, before=snapshot.taken_at)
        if snapshot.current_at is None:
            return max(filter(None, (renewed_at, inherited_time(snapshot, self.catalog.snapshots))), default=None)
        return renewed_at if renewed_at and snapshot.taken_at - renewed_at > _MAX_RENEWAL_INTERVAL else None

    def resolve_time(self, clues: ImportTimeEvidence, *, now: datetime) -> ImportedTime:
        try:
            return determine_imported_time(clues, self.catalog, now=now)
        except TimeUnknown as error:
            error.subject = self.name
            error.next_step = hint(
                "Specify when the snapshot was taken, in a format such as 2020-10-15T15:35:35Z:",
                ShellCommand(f"etcd-dr snapshot import --taken-at TIME {self.arguments}"),
            )
            raise

    def _time_warnings(self, duplicate: Snapshot) -> Iterator[str]:
        requested_time = self.request.taken_at
        if requested_time is not None and abs(requested_time - duplicate.taken_at) >= timedelta(seconds=1):
            yield (
                hint(
                    f"the existing snapshot's time ({format_timestamp(duplicate.taken_at)}) was not changed. To "
                    "change it, "
                    "delete the snapshot and import the file again:",
                    ShellCommand(f"etcd-dr snapshot delete {duplicate.id}"),
                )
            )

    def _content_warnings(self, status: DatabaseStatus) -> Iterator[str]:
        if self.digests.appended:
            yield "the file has no checksum, so only its structure was verified"
        for alarm in status.alarms:
            yield hint(
                f"the snapshot contains a {alarm.kind} alarm, which stays active after a restore. To clear the alarm "
                "in the restored cluster, run:",
                ShellCommand("etcdctl alarm disarm"),
            )
        if self.catalog.shares_no_member_with(topology_of(status.members)):
            names = ", ".join(member.name or format_etcd_id(member.id) for member in status.members)
            yield (
                f"the file may belong to a different cluster: none of its members ({names}) appears in this "
                "cluster's snapshots"
            )

    def store(self, snapshot_id: SnapshotId) -> StoredCopy:
        archive = self.dependencies.archive
        key = archive.layout.data(snapshot_id)
        upload = SnapshotUploader(archive, key, encoder=self.dependencies.encoder)
        succeeded = False
        try:
            copy = upload.run(self._checked_chunks())
            if copy.read_back_result.result is VerificationResult.FAILED:
                raise SnapshotDamaged(
                    f"the stored data differs from the uploaded data: {copy.read_back_result.detail}",
                    subject=archive.store.url(key),
                    next_step="No snapshot was stored. Check the store's disks and network, then try again.",
                )
            succeeded = True
        finally:
            if not succeeded and upload.may_be_visible:
                discard_folder(archive, snapshot_id)
        return copy

    def _checked_chunks(self) -> Iterator[bytes]:
        """Yield the chunks to upload, and then raise SnapshotDamaged if the file has changed since it was hashed."""
        sha256 = hashlib.sha256()
        with self.dependencies.context.phase("storing", total_bytes=self.plain.size_bytes):
            for chunk in self._chunks():
                sha256.update(chunk)
                yield chunk
        sha256.update(self.digests.appended)
        if Digest.of_sha256(sha256.digest()) != self.digests.file:
            raise SnapshotDamaged(
                "the file changed during the import",
                subject=self.name,
                next_step="Import a copy that no process is writing to. A running member writes to its database "
                "file continuously.",
            )
        if self.digests.appended:
            yield self.digests.appended

    def build_manifest(
        self, snapshot_id: SnapshotId, time: ImportedTime, status: DatabaseStatus, copy: StoredCopy, *, seconds: float
    ) -> Manifest:
        request = self.request
        dependencies = self.dependencies
        digests = self.digests
        stored = status.stored_members()
        platform = request.platform or self.plain.name.platform
        return Manifest(
            id=str(snapshot_id),
            cluster=dependencies.archive.cluster,
            taken_at=snapshot_id.taken_at,
            finished_at=dependencies.context.clock.now(),
            taken_by=request.taken_by,
            tool_version=__version__,
            reason=request.reason,
            duration_seconds=round(seconds, 3),
            source=request.source or SourceFacts(kind="import", platform=platform, original_name=self.name),
            topology=topology_of(stored.corrected),
            database=database_facts(
                status, size_bytes=self.plain.size_bytes + len(digests.appended), misrecorded=stored.misrecorded()
            ),
            plain_digest=digests.file,
            trailer_digest=digests.database,
            stored_digest=copy.digest,
            stored_size_bytes=copy.size_bytes,
            stages=self.stages,
            commit="conditional" if dependencies.archive.store.guarantees().put_if_absent else "unconditional",
            labels={
                **request.labels,
                "import.layers": ",".join(self.plain.layers),
                TIME_LABEL: time.origin,
                "import.trailer": "appended" if digests.appended else "original",
                **({ESTIMATED_TIME_LABEL: "true"} if time.is_estimate else {}),
                **({COPY_TIME_LABEL: "true"} if time.origin == "name" and self._may_be_later_copy(status) else {}),
                **({_REBUILT_LABEL: "true"} if request.is_rebuilt else {}),
                **self._server_token_labels(),
            },
            usage=stored_usage(status, stages=self.stages, names_in_clear=dependencies.limits.names_in_clear),
            expects=find_expectations(
                self.plain.path, cluster=dependencies.archive.cluster, login=None, context=dependencies.context
            ),
        )

    def _may_be_later_copy(self, status: DatabaseStatus) -> bool:
        """Return whether the time in the name can be much later than the last write that the data received.

        `etcdbrctl compact` builds a full snapshot from stored backups, compacts it at its last revision, and names it
        with the current time (pkg/compactor/compactor.go in etcd-backup-restore).
        """
        is_full_snapshot = self.plain.name.last_revision is not None
        return self.plain.member is not None or (
            is_full_snapshot and status.compact_revision >= status.current_revision
        )

    def _server_token_labels(self) -> dict[str, str]:
        """Return a snapshot label that identifies the k3s server token, or an empty dict if none is found.

        k3s encrypts its certificates with the server token, and stores them under an etcd key whose name contains a
        hash of that token. The label contains this hash.
        """
        records = boltdb.records_with(self.plain.path, (_BOOTSTRAP,), stop=self.dependencies.context.raise_if_cancelled)
        names = [key.removeprefix(_BOOTSTRAP) for key, _ in records if key.startswith(_BOOTSTRAP)]
        token_hashes = [name.decode() for name in names if re.fullmatch(rb"[0-9a-f]{12}", name)]
        return {BOOTSTRAP_LABEL: ",".join(sorted(token_hashes)[:_MAX_TOKENS])} if token_hashes else {}
