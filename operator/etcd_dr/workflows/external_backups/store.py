"""Exposes third-party backups as snapshots, so that other workflows need no special handling.

All access to the external store goes through `ExternalBackupFiles`, which is read-only. The store's capabilities are
not probed, because probing requires a write. Deleting a snapshot removes only etcd-dr's records, not the backup file.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, suppress
from datetime import UTC, datetime

from etcd_dr.domain.external_backups.ledger import LEDGER_NAME, ExternalBackupLedger
from etcd_dr.domain.external_backups.scan_plan import ListedBackupFile
from etcd_dr.domain.layout import DATA_NAME, ClusterLayout, SnapshotId
from etcd_dr.domain.snapshots.archived import ArchiveState
from etcd_dr.errors import ManifestInvalid, ObjectMissing
from etcd_dr.ports.object_store import (
    ObjectStore,
    OnOmitted,
    PresignedUrl,
    ReadableStore,
    StoreEntry,
    StoreGuarantees,
    UnfinishedUpload,
    Upload,
)
from etcd_dr.ports.signatures import Signatures
from etcd_dr.workflows.archive import Archive


class ExternalBackupFiles:
    """Thread-safe, read-only access to another tool's backup files under a prefix.

    `may_grow` is true if partially written files are visible, as on a file system. It is false for buckets, where
    objects appear atomically.
    """

    def __init__(self, store: ReadableStore, *, prefix: str, may_grow: bool) -> None:
        self.may_grow = may_grow
        self.omitted_count = 0
        """The number of hidden files and symbolic links in the last listing."""
        self._store = store
        self._folder = f"{prefix}/" if prefix else ""
        self._by_token: Mapping[str, ListedBackupFile] | None = None

    @property
    def url(self) -> str:
        return self._store.url(self._folder)

    def refresh(self) -> None:
        omitted: list[str] = []
        files = map(self._to_backup_file, self._store.list(self._folder, on_omitted=omitted.append))
        self._by_token = {file.token: file for file in files}  # The assignment is atomic, so no lock is needed.
        self.omitted_count = len(omitted)

    @property
    def listed(self) -> tuple[ListedBackupFile, ...]:
        return tuple((self._by_token or {}).values())

    def by_token(self, token: str) -> ListedBackupFile | None:
        """Return the backup file that `token` identifies, or None if there is no such file.

        If the files have not been listed yet, this method lists them, which may raise StoreError.
        """
        if self._by_token is None:
            self.refresh()
        return self.cached_by_token(token)

    def cached_by_token(self, token: str) -> ListedBackupFile | None:
        return (self._by_token or {}).get(token)

    def is_unchanged(self, file: ListedBackupFile) -> bool:
        try:
            return self._to_backup_file(self._store.head(self._folder + file.name)) == file
        except ObjectMissing:
            return False

    def archive_state(self, file: ListedBackupFile) -> ArchiveState | None:
        return self._store.head(self._folder + file.name).archived

    def read(self, file: ListedBackupFile) -> AbstractContextManager[Iterator[bytes]]:
        return self._store.read(self._folder + file.name)

    def presign(self, file: ListedBackupFile, *, seconds: int) -> PresignedUrl:
        return self._store.presign(self._folder + file.name, seconds=seconds)

    def url_of(self, file: ListedBackupFile) -> str:
        return self._store.url(self._folder + file.name)

    def close(self) -> None:
        self._store.close()

    def _to_backup_file(self, stored: StoreEntry) -> ListedBackupFile:
        modified_at = datetime.fromtimestamp(int(stored.modified_at.timestamp()), UTC)
        return ListedBackupFile(stored.key.removeprefix(self._folder), stored.size_bytes, modified_at)


class ExternalBackupStore:
    """An `ObjectStore` that reads one cluster's snapshot data from another tool's backup files.

    Closing this store closes both etcd-dr's own store and the other tool's store.
    """

    def __init__(self, primary: ObjectStore, files: ExternalBackupFiles, layout: ClusterLayout) -> None:
        self.files = files
        self._primary = primary
        self._layout = layout

    @property
    def signatures(self) -> Signatures:
        return self._primary.signatures

    @signatures.setter
    def signatures(self, signatures: Signatures) -> None:
        self._primary.signatures = signatures

    def url(self, key: str = "") -> str:
        file = self._external_file(key, may_list=False)
        return self._primary.url(key) if file is None else self.files.url_of(file)

    def list(self, prefix: str, *, on_omitted: OnOmitted | None = None) -> Iterator[StoreEntry]:
        """List the objects under `prefix`, adding a `data` entry for each external backup.

        If `prefix` covers all snapshots, the list of external files is refreshed first, so that the added entries are
        also up to date.
        """
        if self._layout.snapshots.startswith(prefix):
            self.files.refresh()
        folder = ""
        has_data = True
        for stored in self._primary.list(prefix, on_omitted=on_omitted):
            entry_folder, _, name = self._split(stored.key)
            if entry_folder != folder:
                folder = entry_folder
                has_data = not entry_folder
            if not has_data and name >= DATA_NAME:
                has_data = True
                if name != DATA_NAME and (external_entry := self._external_entry(f"{folder}/{DATA_NAME}")) is not None:
                    yield external_entry
            yield stored

    def head(self, key: str) -> StoreEntry:
        file = self._external_file(key)
        if file is None:
            return self._primary.head(key)
        return StoreEntry(key, file.size_bytes, file.modified_at, archived=self.files.archive_state(file))

    def read(self, key: str) -> AbstractContextManager[Iterator[bytes]]:
        file = self._external_file(key)
        return self._primary.read(key) if file is None else self.files.read(file)

    def presign(self, key: str, *, seconds: int) -> PresignedUrl:
        file = self._external_file(key)
        return (
            self._primary.presign(key, seconds=seconds) if file is None else self.files.presign(file, seconds=seconds)
        )

    def guarantees(self) -> StoreGuarantees:
        return self._primary.guarantees()

    def advice(self) -> str:
        return self._primary.advice()

    def put(self, key: str, body: bytes, *, if_absent: bool) -> StoreEntry:
        return self._primary.put(key, body, if_absent=if_absent)

    def check_writable(self, key: str) -> None:
        self._primary.check_writable(key)

    def check_read_back(self) -> None:
        self._primary.check_read_back()

    def begin_upload(self, key: str) -> Upload:
        return self._primary.begin_upload(key)

    def get(self, key: str, *, limit_bytes: int) -> bytes:
        return self._primary.get(key, limit_bytes=limit_bytes)

    def list_folders(self, prefix: str) -> Iterator[str]:
        return self._primary.list_folders(prefix)

    def delete(self, key: str) -> None:
        self._primary.delete(key)

    def unfinished_uploads(self, prefix: str) -> Iterator[UnfinishedUpload]:
        return self._primary.unfinished_uploads(prefix)

    def abort_unfinished(self, upload: UnfinishedUpload) -> None:
        self._primary.abort_unfinished(upload)

    def close(self) -> None:
        try:
            self.files.close()
        finally:
            self._primary.close()

    def _split(self, key: str) -> tuple[str, str, str]:
        """Split a key into the snapshot folder, the separator and the name within that folder.

        Returns three empty strings if the key is not inside a snapshot folder.
        """
        if not key.startswith(self._layout.snapshots):
            return "", "", ""
        name, slash, rest = key.removeprefix(self._layout.snapshots).partition("/")
        return (self._layout.snapshots + name, slash, rest) if slash else ("", "", "")

    def _external_file(self, key: str, *, may_list: bool = True) -> ListedBackupFile | None:
        folder, _, name = self._split(key)
        if name != DATA_NAME:
            return None
        try:
            token = SnapshotId.parse(folder.rpartition("/")[2]).token
        except ValueError:
            return None
        return self.files.by_token(token) if may_list else self.files.cached_by_token(token)

    def _external_entry(self, key: str) -> StoreEntry | None:
        """Return the store entry for the external file referenced by `key`, or None if there is no such file.

        The entry omits the file's Object Lock retention, so that a locked file does not prevent etcd-dr from deleting
        its own snapshot records.
        """
        file = self._external_file(key)
        return None if file is None else StoreEntry(key, file.size_bytes, file.modified_at)


def read_ledger(archive: Archive) -> ExternalBackupLedger | None:
    """Return the ledger of external backups, or None if it is missing or invalid.

    The next scan can safely replace an invalid ledger, because recovery does not depend on it. Raises StoreError if the
    store cannot be read.
    """
    with suppress(ObjectMissing, ManifestInvalid):
        return archive.read(ExternalBackupLedger, archive.layout.root + LEDGER_NAME).record
    return None
