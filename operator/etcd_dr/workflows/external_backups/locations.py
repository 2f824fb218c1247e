"""Lists and reads a directory or a prefix in a bucket, and finds the location to which a path or a key refers."""

from __future__ import annotations

import os
import posixpath
import shlex
import stat
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import cached_property, partial
from itertools import chain, islice
from pathlib import Path, PurePosixPath

from etcd_dr.domain.external_backups.delta_files import is_snapshot_name, is_tool_name, store_of
from etcd_dr.domain.external_backups.file_kind import HEAD_BYTES, BackupContent
from etcd_dr.domain.external_backups.member_entries import MemberEntries
from etcd_dr.domain.external_backups.scan_plan import ListedBackupFile
from etcd_dr.errors import FileUnreadable, ObjectMissing, StoreError, StoreUnreachable
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.object_store import ReadableStore
from etcd_dr.workflows.external_backups.sources import (
    MAX_FILES,
    BackupLocation,
    BackupSource,
    Listing,
    ListingGap,
    Wrapping,
    too_many_files,
)
from etcd_dr.workflows.external_backups.unwrap import UnwrapDependencies

_MEMBER_FOLDERS = ("snap", "wal")


@dataclass(frozen=True, slots=True)
class BackupPlace:
    """The file or the location that the user specified as `name`.

    `entry` is the rest of a path that continues inside an archive, as in `backup.tar.gz/etcd/snapshot.db`.
    `to_argument` turns a URL into an argument for a command, by adding the settings of its bucket.
    For a file of etcd-backup-restore, `tool_file` has the location of the tool's other files, and its name there.
    """

    name: str
    content: BackupSource | BackupLocation
    entry: str = ""
    to_argument: Callable[[str], str] = str
    tool_file: tuple[BackupLocation, str] | None = None


def locate_file(path: Path) -> BackupPlace:
    archive = next(filter(os.path.isfile, path.parents), None)
    if archive is None:
        return BackupPlace(str(path), BackupSource(path, str(path)), tool_file=_locate_tool_file(path))
    return BackupPlace(str(path), BackupSource(archive, str(archive)), entry=str(path.relative_to(archive)))


def _locate_tool_file(path: Path) -> tuple[BackupLocation, str] | None:
    if not is_snapshot_name(path.name) or not os.path.lexists(path):
        return None
    folder = Path(store_of(str(path)))
    return BackupDirectory(folder, select=is_tool_name), str(path.relative_to(folder))


def locate_path(path: Path, *, has_wal_dir: bool = False) -> BackupPlace:
    """A member's `snap`, its `wal`, and a `snap/db` that has a WAL all stand for the member."""
    is_directory = os.path.isdir(path)  # noqa: PTH112 - Opening the file reports an error.
    folder = Path(os.path.realpath(path if is_directory else path.parent))
    member = folder.parent
    if is_directory:
        is_part = folder.name in _MEMBER_FOLDERS and os.path.isdir(member / "snap")  # noqa: PTH112
        is_part = is_part and (os.path.isfile(member / "snap/db") or any(member.glob("wal/*.wal")))  # noqa: PTH113
    else:
        is_database = (folder.name, path.name) == ("snap", "db") and os.path.isfile(path)  # noqa: PTH113
        is_part = is_database and (has_wal_dir or any(member.glob("wal/*.wal")))
    if is_part:
        return BackupPlace(str(path), BackupDirectory(member, folders=_MEMBER_FOLDERS))
    if is_directory:
        return BackupPlace(str(path), BackupDirectory(path), tool_file=_locate_tool_file(path))
    return locate_file(path)


def locate_key(store: ReadableStore, key: str, cleanup: ExitStack, dependencies: UnwrapDependencies) -> BackupPlace:
    """Interpret a key as `locate_path` does a path. A downloaded file is deleted when `cleanup` is closed."""
    place = _locate_key(store, key, cleanup, dependencies)
    if place.entry or not is_snapshot_name(key):
        return place
    folder = store_of(key)
    return replace(place, tool_file=(BackupBucket(store, folder, dependencies), key.removeprefix(folder).lstrip("/")))


def locate_member(store: ReadableStore, member: MemberEntries, dependencies: UnwrapDependencies) -> BackupPlace:
    """Select a member from a listing whose names are complete keys."""
    bucket = BackupBucket(store, "", dependencies)
    bucket.listing = Listing(member.files)
    return BackupPlace(store.url(member.name), bucket)


def _locate_key(store: ReadableStore, key: str, cleanup: ExitStack, dependencies: UnwrapDependencies) -> BackupPlace:
    name = store.url(key)
    member, separator, part = f"/{key}".removesuffix("/db").rpartition("/")
    if separator and part in _MEMBER_FOLDERS:
        bucket = BackupBucket(store, member[1:], dependencies, folders=_MEMBER_FOLDERS)
        names = [file.name for file in bucket.listing.files]
        if "snap/db" in names and any(name.endswith(".wal") for name in names):
            return BackupPlace(name, bucket)
    bucket = BackupBucket(store, key, dependencies)
    if bucket.listing.files or not key:
        return BackupPlace(name, bucket)
    for object_key in (key, *map(str, PurePosixPath(key).parents[:-1])):
        # Without permission to list a parent, S3 denies access to an object that does not exist.
        with suppress(ObjectMissing if object_key == key else StoreError):
            stored = store.head(object_key)
            path = cleanup.enter_context(download_object(store, object_key, dependencies, size_bytes=stored.size_bytes))
            source = BackupSource(path, store.url(object_key), Wrapping(changed_at=stored.modified_at))
            return BackupPlace(name, source, entry=key.removeprefix(object_key).strip("/"))
    return BackupPlace(name, bucket)


class BackupDirectory:
    """A local directory, or only some of its `folders`. Symbolic links are followed.

    `select` decides by its name whether a file or a folder is visited.
    """

    is_remote = False

    def __init__(
        self,
        path: Path,
        *,
        folders: Sequence[str] = ("",),
        select: Callable[[str], bool] = lambda _: True,
        max_files: int = MAX_FILES,
    ) -> None:
        self._select = select
        self.path = path
        self.name = str(path)
        self._folders = folders
        self._max_files = max_files

    @cached_property
    def listing(self) -> Listing:
        files = []
        gaps = []
        for count, entry in enumerate(self._walk()):
            if count == self._max_files:
                raise too_many_files(self.name, self._max_files)
            if isinstance(entry, ListingGap):
                gaps.append(entry)
            elif entry is not None:
                files.append(entry)
        return Listing(files, gaps)

    def _walk(self) -> Iterator[ListedBackupFile | ListingGap | None]:
        """Visit each directory once, and the links last. Yield None for an entry that is not a regular file."""
        real_path = Path(os.path.realpath(self.path))
        visited = set(real_path.parents)  # A link to a parent is a loop.
        pending = deque(folder for folder in self._folders if not folder or os.path.lexists(self.path / folder))
        while pending:
            folder = pending.popleft()
            if (real_path := Path(os.path.realpath(self.path / folder))) in visited:
                continue
            visited.add(real_path)
            try:
                with os.scandir(self.path / folder) as entries:
                    for entry in entries:
                        if self._select(entry.name):
                            yield self._visit(posixpath.join(folder, entry.name), entry, pending)
            except OSError as error:
                if not folder:
                    raise _read_error(self.path, error) from error
                if posixpath.basename(folder) != "lost+found":  # mkfs creates it for root only.
                    yield ListingGap(folder, _read_error(self.path / folder, error))

    def _visit(self, name: str, entry: os.DirEntry[str], pending: deque[str]) -> ListedBackupFile | ListingGap | None:
        try:
            status = entry.stat()
        except OSError as error:
            if entry.is_symlink():
                return broken_link(name, self.name_of(name), os.readlink(entry.path))  # noqa: PTH115
            was_deleted = isinstance(error, FileNotFoundError)
            return None if was_deleted else ListingGap(name, _read_error(self.path / name, error))
        if stat.S_ISREG(status.st_mode):
            return ListedBackupFile(name, status.st_size, datetime.fromtimestamp(status.st_mtime, UTC))
        if stat.S_ISDIR(status.st_mode):
            (pending.append if entry.is_symlink() else pending.appendleft)(name)
        return None

    def name_of(self, name: str) -> str:
        return str(self.path / name)

    @contextmanager
    def read(self, name: str) -> Iterator[Iterator[bytes]]:
        try:
            with (self.path / name).open("rb") as file:
                yield iter(partial(file.read, HEAD_BYTES), b"")
        except OSError as error:
            raise _read_error(self.path / name, error) from error

    @contextmanager
    def open(self, name: str) -> Iterator[BackupSource]:
        yield BackupSource(self.path / name, self.name_of(name), location=self, file_name=name)


def _read_error(path: Path, error: OSError) -> FileUnreadable:
    return FileUnreadable(
        f"cannot read the path: {(error.strerror or str(error)).lower()}",
        subject=str(path),
        next_step=hint(
            "Check the permissions. Backups and data directories are usually readable only by root or the etcd user:",
            ShellCommand(f"ls -ld {shlex.quote(str(path))}"),
        ),
    )


def broken_link(name: str, subject: str, target: str) -> ListingGap:
    error = FileUnreadable(
        f"the target of the link is missing or cannot be read: {target}",
        subject=subject,
        next_step="If the target is on another disk, mount that disk, and specify the target.",
    )
    return ListingGap(name, error, is_link=True)


class BackupBucket:
    """A prefix in a bucket, or only some of its `folders`."""

    is_remote = True

    def __init__(
        self,
        store: ReadableStore,
        key: str,
        dependencies: UnwrapDependencies,
        *,
        folders: Sequence[str] = ("",),
        max_files: int = MAX_FILES,
    ) -> None:
        self.name = store.url(key)
        self._store = store
        self._prefix = f"{key}/" if key else ""
        self._dependencies = dependencies
        self._folders = folders
        self._max_files = max_files

    @cached_property
    def listing(self) -> Listing:
        omitted: list[str] = []
        prefixes = (posixpath.join(self._prefix, folder, "") for folder in self._folders)
        objects = chain.from_iterable(self._store.list(prefix, on_omitted=omitted.append) for prefix in prefixes)
        files = [
            ListedBackupFile(stored.key.removeprefix(self._prefix), stored.size_bytes, stored.modified_at)
            for stored in islice(objects, self._max_files + 1)
        ]
        if len(files) + len(omitted) > self._max_files:
            raise too_many_files(self.name, self._max_files)
        gaps = [
            ListingGap(key.removeprefix(self._prefix), hidden_key_error(self._store.url(key)), BackupContent.BINARY)
            for key in find_hidden_keys(omitted, files)
        ]
        return Listing(files, gaps)

    @cached_property
    def _files(self) -> dict[str, ListedBackupFile]:
        return {file.name: file for file in self.listing.files}

    def name_of(self, name: str) -> str:
        return self._store.url(self._prefix + name) if name else self.name

    @contextmanager
    def read(self, name: str) -> Iterator[Iterator[bytes]]:
        with self._translate_errors(name), self._store.read(self._prefix + name) as chunks:
            yield chunks

    @contextmanager
    def open(self, name: str) -> Iterator[BackupSource]:
        file = self._files[name]
        download = download_object(self._store, self._prefix + name, self._dependencies, size_bytes=file.size_bytes)
        with ExitStack() as stack:
            with self._translate_errors(name):
                path = stack.enter_context(download)
            wrapping = Wrapping(changed_at=file.modified_at)
            yield BackupSource(path, self.name_of(name), wrapping, location=self, file_name=name)

    @contextmanager
    def _translate_errors(self, name: str) -> Iterator[None]:
        """An object can be denied or in an archive tier, although the others are readable."""
        try:
            yield
        except StoreUnreachable:
            raise
        except StoreError as error:
            raise FileUnreadable(error.message, subject=self.name_of(name), next_step=error.next_step) from error


def find_hidden_keys(omitted: Sequence[str], files: Sequence[ListedBackupFile]) -> list[str]:
    """Return the keys that a store cannot read, except for k3s's `.metadata/NAME` and macOS's `._NAME`."""
    names = {posixpath.basename(file.name) for file in files}
    return [key for key in omitted if posixpath.basename(key).removeprefix("._") not in names]


def hidden_key_error(url: str) -> FileUnreadable:
    return FileUnreadable(
        "cannot read an object whose key is hidden, too long or unprintable",
        subject=url,
        next_step="Download the object with another program, and specify the file.",
    )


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
