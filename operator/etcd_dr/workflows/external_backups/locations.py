"""The places that can hold several backups: a directory, an archive and a prefix in a bucket. All are only read."""

from __future__ import annotations

import os
import posixpath
import shlex
import stat
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import cached_property
from itertools import islice
from pathlib import Path
from typing import Protocol, TypeVar

from etcd_dr.domain.external_backups.file_kind import HEAD_BYTES
from etcd_dr.domain.external_backups.scan_plan import ListedBackupFile
from etcd_dr.errors import FileUnreadable, ObjectMissing
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.object_store import ReadableStore
from etcd_dr.workflows.external_backups.identify import read_head
from etcd_dr.workflows.external_backups.unwrap import UnwrapDependencies

_Entry = TypeVar("_Entry")

_MAX_FILES = 100_000


@dataclass(frozen=True, slots=True)
class BackupSource:
    """One backup on this machine.

    `name` is the path or URL with which the user can select it. `entry` selects a part of an archive.
    """

    path: Path
    name: str
    entry: str = ""

    @classmethod
    def at(cls, path: Path) -> BackupSource:
        """The path can continue inside an archive, as in `backup.tar.gz/etcd/snapshot.db`."""
        archive = next(filter(os.path.isfile, path.parents), None)
        if archive is None:
            return cls(path, str(path))
        return cls(archive, str(path), entry=str(path.relative_to(archive)))


class BackupLocation(Protocol):
    @property
    def name(self) -> str: ...

    @property
    def files(self) -> Sequence[ListedBackupFile]:
        """The files, with names that are relative to the location."""

    def name_of(self, name: str) -> str:
        """Return the path or URL with which the user can select a file."""

    def read_head(self, name: str) -> bytes | None:
        """Return the first bytes of a file, or None if that costs as much as `source`."""

    def source(self, name: str) -> BackupSource: ...


def _limited(entries: Iterable[_Entry], limit: int, location: str) -> list[_Entry]:
    listed = list(islice(entries, limit + 1))
    if len(listed) > limit:
        raise FileUnreadable(
            f"the location contains more than {limit} files",
            subject=location,
            next_step="Specify the backup file, or the subdirectory that contains the backups.",
        )
    return listed


class BackupDirectory:
    """A local directory. Hidden files are ignored, because they are usually unfinished copies."""

    def __init__(self, path: Path, *, max_files: int = _MAX_FILES) -> None:
        self.path = path
        self._max_files = max_files
        self.name = str(path)
        self.unreadable: list[str] = []
        """The paths that `files` could not list."""

    @cached_property
    def files(self) -> list[ListedBackupFile]:
        return _limited(self._walk(), self._max_files, self.name)

    def _walk(self) -> Iterator[ListedBackupFile]:
        for folder, folders, names in os.walk(self.path, onerror=self._note_unreadable):
            folders[:] = (name for name in folders if not name.startswith(".") and name != "lost+found")
            for path in (Path(folder, name) for name in names if not name.startswith(".")):
                try:
                    status = path.stat()
                except FileNotFoundError:  # A broken link, or a file that was just deleted.
                    continue
                except OSError as error:
                    self._note_unreadable(error)
                    continue
                if stat.S_ISREG(status.st_mode):
                    modified_at = datetime.fromtimestamp(status.st_mtime, UTC)
                    yield ListedBackupFile(str(path.relative_to(self.path)), status.st_size, modified_at)

    def _note_unreadable(self, error: OSError) -> None:
        if Path(error.filename) == self.path:
            raise FileUnreadable(
                f"cannot read the directory: {(error.strerror or str(error)).lower()}",
                subject=self.name,
                next_step=hint("Check its permissions:", ShellCommand(f"ls -ld {shlex.quote(self.name)}")),
            ) from error
        self.unreadable.append(str(error.filename))

    def name_of(self, name: str) -> str:
        return str(self.path / name)

    def read_head(self, name: str) -> bytes | None:
        with suppress(OSError), (self.path / name).open("rb") as file:  # Opening the source reports the error.
            return file.read(HEAD_BYTES)
        return None

    def source(self, name: str) -> BackupSource:
        return BackupSource(self.path / name, self.name_of(name))


@dataclass(frozen=True, slots=True)
class BackupArchive:
    """An archive with several databases. `files` lists only the entries that belong to them."""

    archive: BackupSource
    files: Sequence[ListedBackupFile]

    @property
    def name(self) -> str:
        return self.archive.name.removesuffix(f"/{self.archive.entry}") if self.archive.entry else self.archive.name

    def name_of(self, name: str) -> str:
        return posixpath.join(self.name, name) if name else self.name

    def read_head(self, name: str) -> bytes | None:
        return None

    def source(self, name: str) -> BackupSource:
        return replace(self.archive, name=self.name_of(name), entry=name or ".")


class BackupBucket:
    """A prefix or a single object in a bucket. A downloaded file is deleted when `cleanup` is closed."""

    def __init__(
        self,
        store: ReadableStore,
        key: str,
        cleanup: ExitStack,
        dependencies: UnwrapDependencies,
        *,
        max_files: int = _MAX_FILES,
    ) -> None:
        self._max_files = max_files
        self.name = store.url(key)
        self._store = store
        self._key = key
        self._cleanup = cleanup
        self._dependencies = dependencies
        self._downloads: dict[str, BackupSource] = {}

    @cached_property
    def _listing(self) -> tuple[str, list[ListedBackupFile]]:
        folder = f"{self._key}/" if self._key else ""
        entries = _limited(self._store.list(folder), self._max_files, self.name)
        if not entries and self._key:
            with suppress(ObjectMissing):
                entries = [self._store.head(self._key)]
                folder = self._key[: self._key.rfind("/") + 1]
        files = [ListedBackupFile(e.key.removeprefix(folder), e.size_bytes, e.modified_at) for e in entries]
        # A copy of a data directory would have to be downloaded as a whole, so only its database is considered.
        return folder, [file for file in files if not file.name.endswith(("/", ".wal"))]

    @property
    def files(self) -> list[ListedBackupFile]:
        return self._listing[1]

    def name_of(self, name: str) -> str:
        return self._store.url(self._listing[0] + self._file(name).name)

    def _file(self, name: str) -> ListedBackupFile:
        names = (name, posixpath.join(name, "snap/db"))
        return next(file for file in self.files if file.name in names)

    def read_head(self, name: str) -> bytes | None:
        with self._store.read(self._listing[0] + self._file(name).name) as chunks:
            return read_head(chunks)

    def source(self, name: str) -> BackupSource:
        if name not in self._downloads:
            self._downloads[name] = BackupSource(self._download(self._file(name)), self.name_of(name))
        return self._downloads[name]

    def _download(self, file: ListedBackupFile) -> Path:
        key = self._listing[0] + file.name
        download = download_object(self._store, key, self._dependencies, size_bytes=file.size_bytes)
        path = self._cleanup.enter_context(download)
        os.utime(path, (file.modified_at.timestamp(),) * 2)
        return path


@contextmanager
def download_object(
    store: ReadableStore, key: str, dependencies: UnwrapDependencies, *, size_bytes: int
) -> Iterator[Path]:
    """Yield the path of a scratch file with the object's content. The file is deleted on exit."""
    context = dependencies.context
    with dependencies.scratch.create(expected_bytes=size_bytes) as scratch:
        with context.phase("fetching", total_bytes=size_bytes), store.read(key) as chunks:
            for chunk in context.track_chunks(chunks):
                scratch.append(chunk)
        yield scratch.path
