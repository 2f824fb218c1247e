"""The object store adapter for a local or NFS directory.

An upload is first written to `.uploads/<key>~<start time>-<random>`. This file name contains all the information needed
to clean up after a crashed process. When the upload is committed, the file is synced and then linked or renamed to its
final path. Linking and renaming are reliable on NFS, unlike lock files, flock and O_APPEND.

Backups leave a reserve of disk space (`disk_reserve.py`), which records can use. Whatever root creates in another user's
store is handed over to that user (`ownership.py`).

Listings skip symbolic links, special files, `lost+found` and names that are not valid keys. If a directory is
unreadable, an error is raised, so that a partial listing is never mistaken for a complete one.

Paths must be shell-quoted in the commands that error messages suggest, because other users may be able to create files
with arbitrary names in the store.
"""

from __future__ import annotations

import contextlib
import dataclasses
import errno
import os
import re
import stat
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from shlex import quote
from typing import TYPE_CHECKING, NamedTuple, TypeVar

from etcd_dr.adapters.disk_reserve import StoreReserve, require_reserve
from etcd_dr.adapters.ownership import hand_over
from etcd_dr.adapters.stores.directory_owner import StoreOwner, explain_denial, find_owner, hand_over_backups
from etcd_dr.adapters.stores.mount_guard import MountGuard
from etcd_dr.adapters.stores.object_keys import (
    is_valid_key,
    is_valid_segment,
    validate_folder,
    validate_key,
    validate_prefix,
)
from etcd_dr.adapters.stores.probe import DELETE_CHECK_NAME
from etcd_dr.domain.layout import FORMAT_VERSION, format_compact_time, is_backup_data, parse_compact_time
from etcd_dr.domain.text import format_count
from etcd_dr.errors import (
    ObjectExists,
    ObjectMissing,
    StoreDenied,
    StoreError,
    StoreFull,
    StoreMisconfigured,
    StoreUnreachable,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Clock, TokenSource
from etcd_dr.ports.object_store import OnOmitted, PresignedUrl, StoreEntry, StoreGuarantees, UnfinishedUpload
from etcd_dr.ports.signatures import NO_SIGNATURES, Signatures

if TYPE_CHECKING:  # `snapshot list --store DIR` avoids loading the configuration models
    from etcd_dr.config.stores.directory import DirectorySection


class _ErrnoMapping(NamedTuple):
    errnos: set[int]
    error_type: type[StoreError]
    message: str
    next_step: str


_ERRNO_MAPPINGS = (
    _ErrnoMapping(
        {errno.ENOSPC, errno.EDQUOT, errno.EFBIG},
        StoreFull,
        "not enough disk space",
        hint("Check the free space and free inodes:", ShellCommand("df -h {root}"), ShellCommand("df -i {root}")),
    ),
    _ErrnoMapping(
        {errno.EROFS},
        StoreMisconfigured,
        "the file system is mounted read-only",
        hint(
            "Check the mount options and the kernel log:",
            ShellCommand("findmnt -T {root}"),
            ShellCommand("dmesg | tail"),
        ),
    ),
    _ErrnoMapping(
        {errno.EACCES, errno.EPERM},
        StoreDenied,
        "cannot access the store directory",
        hint(
            "Make sure that the user running etcd-dr can access this path. To check the user and the permissions, run:",
            ShellCommand("id"),
            ShellCommand("ls -ldn {place}"),
        ),
    ),
    # The file server is unavailable. ESTALE follows a re-export, and ENOTCONN means that the FUSE process died.
    _ErrnoMapping(
        {errno.ESTALE, errno.ENOTCONN, errno.EHOSTDOWN, errno.EHOSTUNREACH, errno.ETIMEDOUT, errno.ECONNREFUSED},
        StoreUnreachable,
        "the file system is not responding",
        hint("Check the mount and its file server:", ShellCommand("findmnt -T {root}")),
    ),
    _ErrnoMapping(
        {errno.EXDEV},
        StoreMisconfigured,
        "cannot write objects atomically because the store spans multiple file systems",
        hint(
            "The store must be on one file system. Use the mount point as the store directory. To list the mounts, "
            "run:",
            ShellCommand("findmnt -R -T {root}"),
        ),
    ),
    _ErrnoMapping(
        {errno.ENOTDIR, errno.ELOOP, errno.EISDIR, errno.EEXIST, errno.ENOTEMPTY},
        StoreMisconfigured,
        "an unexpected file or symbolic link conflicts with the store's directory layout",
        hint(
            "Move the conflicting file or symbolic link out of the store. To find it, run:",
            ShellCommand("ls -lR {root}"),
        ),
    ),
    _ErrnoMapping(
        set(),
        StoreError,
        "file system error",
        hint("Check the kernel log for device errors:", ShellCommand("dmesg | tail")),
    ),
)
"""Maps errno values to store errors. The last entry is used if no other entry matches."""

_DIRECTORY_FLAGS = os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC
_MAX_CREATE_ATTEMPTS = 1000  # an attempt takes microseconds; four concurrent writers needed up to 16
T = TypeVar("T")
CHUNK_BYTES = 1024 * 1024
# O_NONBLOCK prevents open() from blocking on a named pipe.
_READ_FLAGS = os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC | os.O_NONBLOCK
_CREATE_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
_NO_HARD_LINKS = {errno.EPERM, errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOSYS, errno.EMLINK}
_UPLOADS = ".uploads"
_STAGING_PATH = re.compile(r"\.uploads/(?P<key>.+)~(?P<token>(?P<begun_at>\d{8}T\d{6}Z)-[0-9a-f]{12})", re.ASCII)


class FileTree:
    """File operations that are confined to a root directory.

    Paths are sequences of validated segments, and symbolic links are never followed. New directories have mode 0700 and
    are synced to disk. The backups are in the folder `FORMAT_VERSION` under `prefix`.
    """

    def __init__(self, root: Path, guard: MountGuard | None = None, prefix: str = "") -> None:
        self.root = root.absolute()
        self._guard = guard
        self._backup_folders = (*filter(None, prefix.split("/")), FORMAT_VERSION)
        self._repaired_for_uid = 0
        self._has_opened_root = False

    def url(self, key: str = "") -> str:
        return f"file://{self.root}/{key}"

    @contextmanager
    def translate_errors(self, key: str = "") -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise self.to_store_error(error, key) from error

    def to_store_error(self, error: OSError, key: str) -> StoreError:
        """Convert an OSError to a StoreError.

        Callers must handle ENOENT for missing objects before calling this method.
        """
        number = error.errno or 0
        mapping = next((mapping for mapping in _ERRNO_MAPPINGS if number in mapping.errnos), _ERRNO_MAPPINGS[-1])
        message = mapping.message
        next_step = mapping.next_step.format(root=quote(str(self.root)), place=quote(str(self.root / key)))
        if mapping.error_type is StoreDenied:
            message, next_step = explain_denial(self.root, (key, f"{_UPLOADS}/{key}")) or (message, next_step)
        return mapping.error_type(
            f"{message}: {error.strerror or error}",
            subject=self.url(key),
            next_step=next_step,
            context={"errno": errno.errorcode.get(number, str(number))},
        )

    @contextmanager
    def open_directory(self, folders: Sequence[str], *, create: bool = False) -> Iterator[int]:
        """Open a directory in the store and yield its file descriptor.

        Raises StoreMisconfigured if the store's root directory does not exist, and StoreUnreachable if its file system
        is not mounted.
        """
        folder = self._open_root()
        try:
            if self._guard is not None:
                self._guard.raise_if_unmounted(folder)
            owner = self._prepare_hand_over(folder) if create else None
            for segment in folders:
                child = self._create_subdirectory(folder, segment, owner) if create else _open_folder(folder, segment)
                os.close(folder)
                folder = child
            yield folder
        finally:
            os.close(folder)

    def create_with_parents(self, path: Sequence[str], action: Callable[[int, str], T]) -> T:
        """Create the parent directories of `path`, then return the result of `action(parent_descriptor, name)`.

        If another process removes a parent directory in the meantime, both steps are retried.
        """
        for _ in range(_MAX_CREATE_ATTEMPTS):
            with contextlib.suppress(FileNotFoundError), self.open_directory(path[:-1], create=True) as folder:
                return action(folder, path[-1])
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT))

    def create_file(self, folder: int, name: str) -> int:
        """Create a private file, and return its descriptor."""
        root = self._open_root()
        try:
            owner = self._prepare_hand_over(root)
        finally:
            os.close(root)
        descriptor = os.open(name, _CREATE_FLAGS, 0o600, dir_fd=folder)
        self._hand_over_or_remove(descriptor, owner, remove=lambda: os.unlink(name, dir_fd=folder))
        return descriptor

    def remove(self, path: Sequence[str]) -> None:
        """Durably delete a file, then remove any empty parent directories."""
        with self.open_directory(path[:-1]) as folder:
            os.unlink(path[-1], dir_fd=folder)
            sync_folder(folder)
        for depth in range(len(path) - 1, 0, -1):
            try:
                with self.open_directory(path[: depth - 1]) as folder:
                    os.rmdir(path[depth - 1], dir_fd=folder)
            except OSError:  # the directory is not empty, was already removed, or is a mount point
                return

    def walk(self, prefix: str, on_omitted: OnOmitted | None = None) -> Iterator[StoreEntry]:
        parent_prefix = prefix[: prefix.rfind("/") + 1]
        try:
            with self.open_directory(parent_prefix.split("/")[:-1]) as folder:
                yield from self._walk_directory(folder, parent_prefix, prefix[len(parent_prefix) :], on_omitted)
        except OSError as error:
            self._raise_unless_missing(error, parent_prefix)

    def _walk_directory(
        self, folder: int, parent_prefix: str, name_prefix: str, on_omitted: OnOmitted | None
    ) -> Iterator[StoreEntry]:
        def omit(name: str) -> None:
            if on_omitted is not None and name.startswith(name_prefix):
                on_omitted(parent_prefix + name)

        for name, file_stat in _list_entries(folder, omit):
            if not name.startswith(name_prefix):
                continue
            if file_stat is not None:
                yield entry_from_stat(parent_prefix + name, file_stat)
                continue
            try:
                child = _open_folder(folder, name[:-1])
                try:
                    yield from self._walk_directory(child, parent_prefix + name, "", on_omitted)
                finally:
                    os.close(child)
            except OSError as error:
                self._raise_unless_missing(error, parent_prefix + name)

    def _create_subdirectory(self, folder: int, name: str, owner: StoreOwner | None) -> int:
        is_new = False
        try:
            os.lstat(name, dir_fd=folder)
        except FileNotFoundError:
            with contextlib.suppress(FileExistsError):
                os.mkdir(name, 0o700, dir_fd=folder)
                is_new = True
        child = _open_folder(folder, name)
        if is_new:
            self._hand_over_or_remove(child, owner, remove=lambda: os.rmdir(name, dir_fd=folder))
        try:
            sync_folder(folder)  # The creator of an existing directory may not have synced it yet.
        except OSError:
            os.close(child)
            raise
        return child

    def _prepare_hand_over(self, root: int) -> StoreOwner | None:
        """If root writes to another user's store, return that user, and hand over what root has left there earlier."""
        owner = find_owner(root, self._backup_folders) if os.geteuid() == 0 else None
        if owner is not None and owner.directory.st_uid != self._repaired_for_uid:
            hand_over_backups(root, self._backup_folders, owner.directory, skipped_folders=owner.depth)
            hand_over_backups(root, (_UPLOADS, *self._backup_folders), owner.directory)
            self._repaired_for_uid = owner.directory.st_uid
        return owner

    def _hand_over_or_remove(self, descriptor: int, owner: StoreOwner | None, *, remove: Callable[[], None]) -> None:
        if owner is None or hand_over(descriptor, owner.directory) or not owner.is_only_user:
            return
        os.close(descriptor)
        with contextlib.suppress(OSError):
            remove()
        uid = owner.directory.st_uid
        raise StoreDenied(
            f"the store belongs to user {uid}, who could not use the new files, because root can neither change "
            "their owner nor set an ACL",
            subject=self.url(),
            next_step=f"Run the command as user {uid}, or with the capability CAP_CHOWN.",
        )

    def _open_root(self) -> int:
        try:
            root = os.open(self.root, _DIRECTORY_FLAGS)
        except FileNotFoundError as error:  # do not create the root, because a mount may have failed
            raise StoreMisconfigured(
                "the store directory does not exist",
                subject=f"file://{self.root}",
                next_step=self._missing_root_hint(),
            ) from error
        except NotADirectoryError as error:
            raise StoreMisconfigured(
                "the store path is a file, not a directory",
                subject=f"file://{self.root}",
                next_step=hint(
                    "Specify the directory that contains the store. To inspect a single snapshot file, run:",
                    ShellCommand("etcd-dr snapshot status FILE"),
                ),
            ) from error
        self._has_opened_root = True
        return root

    def _missing_root_hint(self) -> str:
        if self._has_opened_root:
            return hint(
                f"The directory {self.root} has disappeared. Mount its file system again, or move it back. Do not "
                "create an empty directory unless its backups are permanently lost. Then check the store:",
                ShellCommand("etcd-dr snapshot list"),
            )
        return hint(
            "If the directory has had backups or is on a separate file system, mount it or move it back. For a new "
            "store, create the directory:",
            ShellCommand(f"mkdir -p -m 0700 {quote(str(self.root))}"),
        )

    def _raise_unless_missing(self, error: OSError, folder: str) -> None:
        if not isinstance(error, FileNotFoundError | NotADirectoryError):
            raise self.to_store_error(error, folder) from error  # report the failing directory, not the listed prefix


def _list_entries(folder: int, omit: OnOmitted = lambda _: None) -> list[tuple[str, os.stat_result | None]]:
    """Return a (name, stat result) pair for each directory entry, in the same order as object keys.

    For a subdirectory, the stat result is None and the name has a trailing slash. The slash ensures that `a-b` sorts
    before `a/b`.
    """
    listing: list[tuple[str, os.stat_result | None]] = []
    with os.scandir(folder) as entries:
        for entry in entries:
            name = entry.name
            if name in ("lost+found", _UPLOADS):
                continue
            if not is_valid_segment(name):
                omit(name)
            elif entry.is_dir(follow_symlinks=False):
                listing.append((f"{name}/", None))
            elif entry.is_file(follow_symlinks=False):
                try:
                    listing.append((name, entry.stat(follow_symlinks=False)))
                except FileNotFoundError:
                    continue
            else:
                omit(name)
    listing.sort()
    return listing


def entry_from_stat(key: str, file_stat: os.stat_result) -> StoreEntry:
    return StoreEntry(key, file_stat.st_size, datetime.fromtimestamp(file_stat.st_mtime_ns / 1e9, UTC))


def sync_folder(folder: int) -> None:
    """Sync a directory to disk, unless the file system does not support it (as with some FUSE and SMB mounts)."""
    try:
        os.fsync(folder)
    except OSError as error:
        if error.errno not in {errno.EINVAL, errno.ENOTSUP, errno.EBADF}:
            raise


def _open_folder(folder: int, segment: str) -> int:
    return os.open(segment, _DIRECTORY_FLAGS | os.O_NOFOLLOW, dir_fd=folder)


class DirectoryObjectStore(FileTree):
    signatures: Signatures = NO_SIGNATURES

    def __init__(
        self,
        section: DirectorySection | Path,
        *,
        clock: Clock,
        tokens: TokenSource,
        prefix: str = "",
        guard: MountGuard | None = None,
        keeps_reserve: bool = True,
    ) -> None:
        super().__init__(section if isinstance(section, Path) else section.path, guard, prefix)
        self._reserve = StoreReserve((self.root.joinpath(*self._backup_folders), self.root / _UPLOADS), clock)
        self._keeps_reserve = keeps_reserve
        self._clock = clock
        self._tokens = tokens
        self._prefix = prefix
        self._probe_lock = threading.Lock()
        self._guarantees: StoreGuarantees | None = None

    def guarantees(self) -> StoreGuarantees:
        with self._probe_lock:
            if self._guarantees is None:
                self._guarantees = self._probe()
            return self._guarantees

    def advice(self) -> str:
        return ""

    def usable_bytes(self) -> int | None:
        with self.translate_errors(), self.open_directory(()) as root:
            return self._reserve.usable_bytes(root)

    def put(self, key: str, body: bytes, *, if_absent: bool) -> StoreEntry:
        upload = self.begin_upload(key)
        try:
            upload.write(body)
            return upload.publish(replace=not if_absent)
        except BaseException:
            upload.abort()
            raise

    def check_writable(self, key: str) -> None:
        upload = self.begin_upload(key)
        try:
            upload.write(b"etcd-dr write check\n")
        finally:
            upload.abort()
        path = [*key.split("/")[:-1], f".write-check-{self._tokens.token()}"]
        with self.translate_errors(key):
            os.close(self.create_with_parents(path, self.create_file))
            self.remove(path)

    def check_read_back(self) -> None:
        """Do nothing, because a user can read the files that it has created."""

    def check_deletable(self, folder: str) -> None:
        parents = validate_folder(folder, store=self.url()).split("/")[:-1]
        # A folder that does not exist yet will belong to this user.
        with (
            self.translate_errors(folder),
            contextlib.suppress(FileNotFoundError),
            self.open_directory(parents) as parent,
        ):
            with contextlib.suppress(FileExistsError):
                os.close(self.create_file(parent, DELETE_CHECK_NAME))
            os.unlink(DELETE_CHECK_NAME, dir_fd=parent)

    def begin_upload(self, key: str) -> DirectoryUpload:
        validate_key(key, store=self.url())
        has_links = self.guarantees().put_if_absent
        require_space = None
        if self._keeps_reserve:
            require_space = self._reserve.require if is_backup_data(key) else require_reserve
        return DirectoryUpload(self, key, token=self._new_token(), has_links=has_links, require_space=require_space)

    def get(self, key: str, *, limit_bytes: int) -> bytes:
        with self._open_object(key) as (descriptor, entry):
            if entry.size_bytes > limit_bytes:
                raise StoreError(
                    f"the object is too large ({entry.size_bytes} bytes, expected at most {limit_bytes})",
                    subject=self.url(key),
                    next_step=hint(
                        "etcd-dr did not create this file. Inspect its contents:",
                        ShellCommand(f"head -c 200 {quote(str(self.root / key))}"),
                    ),
                )
            return b"".join(self._read_chunks(descriptor, entry))

    @contextmanager
    def read(self, key: str) -> Iterator[Iterator[bytes]]:
        with self._open_object(key) as (descriptor, entry):
            yield self._read_chunks(descriptor, entry)

    def head(self, key: str) -> StoreEntry:
        with self._open_object(key) as (_, entry):
            return entry

    def list(self, prefix: str, *, on_omitted: OnOmitted | None = None) -> Iterator[StoreEntry]:
        yield from self.walk(validate_prefix(prefix, store=self.url()), on_omitted)

    def list_folders(self, prefix: str) -> Iterator[str]:
        validate_folder(prefix, store=self.url())
        try:
            with self.open_directory(prefix.split("/")[:-1]) as folder:
                names = [name for name, file_stat in _list_entries(folder) if file_stat is None]
        except OSError as error:
            self._raise_unless_missing(error, prefix)
            return
        yield from (name[:-1] for name in names if next(self.walk(prefix + name), None))

    def delete(self, key: str) -> None:
        validate_key(key, store=self.url())
        missing = (FileNotFoundError, NotADirectoryError, IsADirectoryError)
        with self.translate_errors(key), contextlib.suppress(*missing):
            self.remove(key.split("/"))

    def unfinished_uploads(self, prefix: str) -> Iterator[UnfinishedUpload]:
        validate_prefix(prefix, store=self.url())
        with self.translate_errors(prefix):
            for entry in self.walk(f"{_UPLOADS}/{prefix}"):
                upload = _parse_staging_path(entry.key)
                if upload is not None:
                    # The writer's clock may be slow, so an upload counts as started at its last write.
                    started_at = max(upload.started_at or entry.modified_at, entry.modified_at)
                    yield dataclasses.replace(upload, started_at=started_at)

    def abort_unfinished(self, upload: UnfinishedUpload) -> None:
        path = _staging_path(validate_key(upload.key, store=self.url()), upload.token)
        parsed = _parse_staging_path("/".join(path))
        if parsed is None or (parsed.key, parsed.token) != (upload.key, upload.token):
            raise StoreError(
                f"invalid upload ID {upload.token[:80]!r} for this store",
                subject=self.url(upload.key),
                next_step="List the incomplete uploads again to get a valid upload ID.",
            )
        with self.translate_errors(upload.key), contextlib.suppress(FileNotFoundError):
            self.remove(path)

    def presign(self, key: str, *, seconds: int) -> PresignedUrl:
        raise StoreError("a directory store does not support presigned URLs", subject=self.url(key))

    def close(self) -> None:
        """Do nothing, because no files stay open between calls."""

    def _new_token(self) -> str:
        return f"{format_compact_time(self._clock.now())}-{self._tokens.token()}"

    @contextmanager
    def _open_object(self, key: str) -> Iterator[tuple[int, StoreEntry]]:
        *parents, name = validate_key(key, store=self.url()).split("/")
        try:
            with self.open_directory(parents) as folder:
                descriptor = os.open(name, _READ_FLAGS, dir_fd=folder)
        except OSError as error:
            if error.errno in {errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ENXIO}:
                raise self._missing_error(key) from error
            raise self.to_store_error(error, key) from error
        try:
            file_stat = os.fstat(descriptor)
            if not stat.S_ISREG(file_stat.st_mode):
                raise self._missing_error(key)
            yield descriptor, entry_from_stat(key, file_stat)
        finally:
            os.close(descriptor)

    def _missing_error(self, key: str) -> ObjectMissing:
        return ObjectMissing(
            "the object does not exist",
            subject=self.url(key),
            next_step=hint("List the available snapshots:", ShellCommand("etcd-dr snapshot list")),
        )

    def _read_chunks(self, descriptor: int, entry: StoreEntry) -> Iterator[bytes]:
        remaining = entry.size_bytes
        while remaining:
            with self.translate_errors(entry.key):
                chunk = os.read(descriptor, min(remaining, CHUNK_BYTES))
            if not chunk:
                raise StoreError(
                    f"the file was truncated while it was being read ({format_count(remaining, 'byte')} missing)",
                    subject=self.url(entry.key),
                    next_step="Check whether another process is writing to the store directory, then try again.",
                )
            remaining -= len(chunk)
            yield chunk

    def _probe(self) -> StoreGuarantees:
        key = f"{self._prefix}/probe".lstrip("/")
        upload = DirectoryUpload(self, key, token=self._new_token(), has_links=True)
        *parents, first = upload.staging_path
        second = _staging_path(key, self._new_token())[-1]
        try:
            with self.open_directory(parents) as folder:
                os.link(first, second, src_dir_fd=folder, dst_dir_fd=folder, follow_symlinks=False)
                os.unlink(second, dir_fd=folder)
        except OSError as error:
            if error.errno not in _NO_HARD_LINKS:
                raise self.to_store_error(error, "") from error
            return StoreGuarantees(
                put_if_absent=False,
                object_lock=False,
                detail=f"the file system does not support hard links ({error.strerror}), so concurrent writers can "
                "overwrite each other's files. etcd-dr falls back to a non-atomic existence check before "
                "each write",
            )
        finally:
            upload.abort()
        return StoreGuarantees(
            put_if_absent=True,
            object_lock=False,
            detail="atomic, exclusive writes are supported (using hard links), but files are not protected from "
            "deletion",
        )


class DirectoryUpload:
    """An unbuffered upload to a directory store.

    If the file system has no hard links, `commit` falls back to a non-atomic existence check followed by a rename.
    `require_space` is called with the descriptor and the size of each write, and can raise OSError.
    """

    def __init__(
        self,
        tree: FileTree,
        key: str,
        *,
        token: str,
        has_links: bool,
        require_space: Callable[[int, int], None] | None = None,
    ) -> None:
        self.staging_path = _staging_path(key, token)
        self._tree = tree
        self._key = key
        self._has_links = has_links
        self._require_space = require_space
        with tree.translate_errors(key):
            self._descriptor = tree.create_with_parents(self.staging_path, tree.create_file)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self._raise_if_closed()
        remaining = memoryview(data).cast("B")
        with self._tree.translate_errors(self._key):
            if self._require_space is not None:
                self._require_space(self._descriptor, len(remaining))
            while remaining:
                remaining = remaining[os.write(self._descriptor, remaining) :]

    def commit(self) -> StoreEntry:
        return self.publish(replace=False)

    def publish(self, *, replace: bool) -> StoreEntry:
        self._raise_if_closed()
        with self._tree.translate_errors(self._key):
            os.fsync(self._descriptor)
            # Evict the file from the page cache, so that verification reads it from the disk.
            os.posix_fadvise(self._descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
            entry = entry_from_stat(self._key, os.fstat(self._descriptor))
            self._close()
            self._tree.create_with_parents(self._key.split("/"), self._rename if replace else self._publish_if_absent)
        with contextlib.suppress(OSError):  # the object is committed, and the sweep removes leftover files
            self._tree.remove(self.staging_path)
        return entry

    def abort(self) -> None:
        with contextlib.suppress(OSError):
            self._close()
        with contextlib.suppress(OSError, StoreError):
            self._tree.remove(self.staging_path)

    def _raise_if_closed(self) -> None:
        if self._descriptor < 0:
            raise StoreError(
                "the upload was already completed or aborted",
                subject=self._tree.url(self._key),
                next_step="Start a new upload.",
            )

    def _close(self) -> None:
        descriptor = self._descriptor
        self._descriptor = -1
        if descriptor >= 0:
            os.close(descriptor)  # NFS may not report a full disk until the file is closed

    def _publish_if_absent(self, folder: int, name: str) -> None:
        """Move the uploaded file to its final path, unless a file already exists there.

        If the file system supports hard links, link(2) guarantees that only one of several concurrent writers succeeds.

        The directory is also synced if the file exists. An earlier attempt may have failed before its sync, and callers
        treat an identical object as a successful write.
        """
        if not self._has_links:
            if name in os.listdir(folder):
                sync_folder(folder)
                raise self._already_exists_error()
            self._rename(folder, name)
            return
        *parents, staged_name = self.staging_path
        with self._tree.open_directory(parents) as source:
            try:
                os.link(staged_name, name, src_dir_fd=source, dst_dir_fd=folder, follow_symlinks=False)
            except FileExistsError as error:
                # If an NFS reply is lost, the retransmitted call fails with EEXIST although the link was created.
                staged_stat = os.stat(staged_name, dir_fd=source, follow_symlinks=False)
                if not os.path.samestat(staged_stat, os.stat(name, dir_fd=folder, follow_symlinks=False)):
                    sync_folder(folder)
                    raise self._already_exists_error() from error
        sync_folder(folder)

    def _rename(self, folder: int, name: str) -> None:
        *parents, staged_name = self.staging_path
        with self._tree.open_directory(parents) as source:
            os.rename(staged_name, name, src_dir_fd=source, dst_dir_fd=folder)
        sync_folder(folder)

    def _already_exists_error(self) -> ObjectExists:
        return ObjectExists(
            "the object already exists and was not overwritten",
            subject=self._tree.url(self._key),
            next_step=hint(
                "Check the owner and modification time of the file:",
                ShellCommand(f"ls -l --full-time {quote(str(self._tree.root / self._key))}"),
            ),
        )


def _staging_path(key: str, token: str) -> tuple[str, ...]:
    return _UPLOADS, *f"{key}~{token}".split("/")


def _parse_staging_path(path: str) -> UnfinishedUpload | None:
    match = _STAGING_PATH.fullmatch(path)
    if match is None or not is_valid_key(match["key"]):
        return None
    try:
        return UnfinishedUpload(
            key=match["key"], token=match["token"], started_at=parse_compact_time(match["begun_at"])
        )
    except ValueError:
        return None
