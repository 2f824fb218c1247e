"""Our own store, in which snapshots appear whose data lie in the store of another tool.

- `WatchedFiles` is the only way to the other store. It lists, looks and reads: its type has no method that could write,
  and asks the store for no guarantees, which would be a write as well.
- `WatchedStore` is an `ObjectStore` like any other. Everything is our own store's, except that it shows and reads the
  object `data` of a watched snapshot. So the catalogue, verifications, drills and recoveries need not know of it.
- Which file is which snapshot's is told by their ids alone (domain/watched/files.py), with one listing of the other store.
- Deleting a snapshot removes our record of it. The file stays.
- What is known beside the snapshots is in `watched.json`, which each look at the other store writes anew
  (workflows/watched/look.py).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, suppress
from datetime import UTC, datetime

from etcd_dr.domain.layout import DATA_NAME, ClusterLayout, SnapshotId
from etcd_dr.domain.watched.files import LEDGER_NAME, FoundFile, WatchLedger
from etcd_dr.errors import ManifestInvalid, ObjectMissing
from etcd_dr.ports.object_store import (
    ObjectStore,
    OnOmitted,
    PresignedUrl,
    ReadableStore,
    Signatures,
    StoreEntry,
    StoreGuarantees,
    UnfinishedUpload,
    Upload,
)
from etcd_dr.workflows.archive import Archive


class WatchedFiles:
    """The files of another tool, below a prefix of its store. `may_grow`: they are seen while they are written, as in a
    directory; a bucket has them whole or not at all. Safe from any thread."""

    def __init__(self, store: ReadableStore, *, prefix: str, may_grow: bool) -> None:
        self.may_grow = may_grow
        self.omitted_count = 0
        """The number of hidden files and symbolic links in the last listing."""
        self._store = store
        self._folder = f"{prefix}/" if prefix else ""
        self._by_token: Mapping[str, FoundFile] | None = None

    @property
    def url(self) -> str:
        return self._store.url(self._folder)

    def look(self) -> None:
        """List all files anew, and remember them. Raises StoreError."""
        omitted: list[str] = []
        found = map(self._found, self._store.list(self._folder, on_omitted=omitted.append))
        self._by_token = {file.token: file for file in found}  # replaced as a whole, so no lock is needed
        self.omitted_count = len(omitted)

    @property
    def listed(self) -> tuple[FoundFile, ...]:
        """The files as they were listed last."""
        return tuple((self._by_token or {}).values())

    def by_token(self, token: str) -> FoundFile | None:
        """Return a file by what it is known by, as it was listed last. Raises StoreError."""
        if self._by_token is None:
            self.look()
        return self.known(token)

    def known(self, token: str) -> FoundFile | None:
        """Return the same without asking the store."""
        return (self._by_token or {}).get(token)

    def is_unchanged(self, file: FoundFile) -> bool:
        """Whether it is still as it was listed: of the same size and date. Raises StoreError."""
        try:
            return self._found(self._store.head(self._folder + file.name)) == file
        except ObjectMissing:
            return False

    def read(self, file: FoundFile) -> AbstractContextManager[Iterator[bytes]]:
        return self._store.read(self._folder + file.name)

    def presign(self, file: FoundFile, *, seconds: int) -> PresignedUrl:
        return self._store.presign(self._folder + file.name, seconds=seconds)

    def url_of(self, file: FoundFile) -> str:
        return self._store.url(self._folder + file.name)

    def close(self) -> None:
        self._store.close()

    def _found(self, stored: StoreEntry) -> FoundFile:
        written = datetime.fromtimestamp(int(stored.modified_at.timestamp()), UTC)
        return FoundFile(stored.key.removeprefix(self._folder), stored.size_bytes, written)


class WatchedStore:
    """Implements ports.object_store.ObjectStore for one cluster; closes both stores."""

    def __init__(self, own: ObjectStore, files: WatchedFiles, layout: ClusterLayout) -> None:
        self.files = files
        self._own = own
        self._layout = layout

    @property
    def signatures(self) -> Signatures:
        return self._own.signatures

    @signatures.setter
    def signatures(self, signatures: Signatures) -> None:
        self._own.signatures = signatures

    def url(self, key: str = "") -> str:
        file = self._file(key, may_list=False)
        return self._own.url(key) if file is None else self.files.url_of(file)

    def list(self, prefix: str, *, on_omitted: OnOmitted | None = None) -> Iterator[StoreEntry]:
        """A listing of all snapshots asks the other store first, so that what it shows is of one moment."""
        if self._layout.snapshots.startswith(prefix):
            self.files.look()
        folder = ""
        has_data = True
        for stored in self._own.list(prefix, on_omitted=on_omitted):
            own_folder, _, name = self._split(stored.key)
            if own_folder != folder:
                folder = own_folder
                has_data = not own_folder
            if not has_data and name >= DATA_NAME:
                has_data = True
                if name != DATA_NAME and (lent := self._lent(f"{folder}/{DATA_NAME}")) is not None:
                    yield lent
            yield stored

    def head(self, key: str) -> StoreEntry:
        return self._lent(key) or self._own.head(key)

    def read(self, key: str) -> AbstractContextManager[Iterator[bytes]]:
        file = self._file(key)
        return self._own.read(key) if file is None else self.files.read(file)

    def presign(self, key: str, *, seconds: int) -> PresignedUrl:
        file = self._file(key)
        return self._own.presign(key, seconds=seconds) if file is None else self.files.presign(file, seconds=seconds)

    def guarantees(self) -> StoreGuarantees:
        return self._own.guarantees()

    def advice(self) -> str:
        return self._own.advice()

    def put(self, key: str, body: bytes, *, if_absent: bool) -> StoreEntry:
        return self._own.put(key, body, if_absent=if_absent)

    def check_writable(self, key: str) -> None:
        self._own.check_writable(key)

    def begin_upload(self, key: str) -> Upload:
        return self._own.begin_upload(key)

    def get(self, key: str, *, limit_bytes: int) -> bytes:
        return self._own.get(key, limit_bytes=limit_bytes)

    def list_folders(self, prefix: str) -> Iterator[str]:
        return self._own.list_folders(prefix)

    def delete(self, key: str) -> None:
        self._own.delete(key)

    def unfinished_uploads(self, prefix: str) -> Iterator[UnfinishedUpload]:
        return self._own.unfinished_uploads(prefix)

    def abort_unfinished(self, upload: UnfinishedUpload) -> None:
        self._own.abort_unfinished(upload)

    def close(self) -> None:
        try:
            self.files.close()
        finally:
            self._own.close()

    def _split(self, key: str) -> tuple[str, str, str]:
        """Return the folder of a snapshot of this cluster and what follows below it; empty for any other object."""
        if not key.startswith(self._layout.snapshots):
            return "", "", ""
        name, slash, rest = key.removeprefix(self._layout.snapshots).partition("/")
        return (self._layout.snapshots + name, slash, rest) if slash else ("", "", "")

    def _file(self, key: str, *, may_list: bool = True) -> FoundFile | None:
        """Return the other tool's file that is the data of this snapshot."""
        folder, _, name = self._split(key)
        if name != DATA_NAME:
            return None
        try:
            token = SnapshotId.parse(folder.rpartition("/")[2]).token
        except ValueError:
            return None
        return self.files.by_token(token) if may_list else self.files.known(token)

    def _lent(self, key: str) -> StoreEntry | None:
        """Return the object `data` as if it lay here. A lock that the other store has on it does not
        hold our record."""
        file = self._file(key)
        return None if file is None else StoreEntry(key, file.size_bytes, file.modified_at)


def read_ledger(archive: Archive) -> WatchLedger | None:
    """Return what is known beside the snapshots of a watched cluster; None: nobody has looked yet, or
    it cannot be read any more.

    It decides no recovery, so a broken one is made anew. Raises StoreError when the store cannot be asked.
    """
    with suppress(ObjectMissing, ManifestInvalid):
        return archive.read(WatchLedger, archive.layout.root + LEDGER_NAME).record
    return None
