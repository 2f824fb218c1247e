"""Snapshots in a directory: the store that needs nothing, and the one on the NFS share that every site has.

- An object appears by link(2) or rename(2) from `.uploads`, in the same file system, after fsync. No lock files, no
  flock, no O_APPEND: link, rename and fsync are what NFS does reliably.
- Until then it is a hidden file, `.uploads/<folders of the key>/<name>~<begun at>-<random>`: its name says everything
  that a sweep needs to know of an upload whose process died.

Files are reached from the root's descriptor, one segment of the path at a time (`FileTree`):
- Symbolic links are never followed: a link planted inside the store leads nowhere.
- Folders are made 0700 and files 0600, whatever the umask allows on top of it.
- What is new is made durable by fsync of the folder it appeared in.
- Two processes may clear and fill the same folder at once: making something is retried when its folder vanished.
- Links, sockets, hidden names, `lost+found` and names that no key has belong to others and are skipped. A folder that
  cannot be read is an error: an incomplete list must never look like a complete one.
- Methods raise OSError as the system does; `translating` turns it into an error of ours with a next step. Commands to
  be pasted quote paths for the shell, because others may write to the directory.
"""

from __future__ import annotations

import contextlib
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
from typing import TYPE_CHECKING, TypeVar

from etcd_dr.adapters.stores import checked_folder, checked_key, checked_prefix, is_key, is_segment
from etcd_dr.domain.layout import parse_time_text, time_text
from etcd_dr.domain.text import count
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
from etcd_dr.ports.object_store import (
    NO_SIGNATURES,
    OnOmitted,
    PresignedUrl,
    Signatures,
    StoreEntry,
    StoreGuarantees,
    UnfinishedUpload,
)

if TYPE_CHECKING:
    from etcd_dr.config.stores import DirectorySection

_FAILURES: tuple[tuple[set[int], type[StoreError], str, str], ...] = (
    (
        {errno.ENOSPC, errno.EDQUOT, errno.EFBIG},
        StoreFull,
        "not enough disk space",
        hint("Check the free space and free inodes:", ShellCommand("df -h {root}"), ShellCommand("df -i {root}")),
    ),
    (
        {errno.EROFS},
        StoreMisconfigured,
        "the file system is mounted read-only",
        hint(
            "Check the mount options and the kernel log:",
            ShellCommand("findmnt -T {root}"),
            ShellCommand("dmesg | tail"),
        ),
    ),
    (
        {errno.EACCES, errno.EPERM},
        StoreDenied,
        "cannot access the store directory",
        hint(
            "Make sure that the user running etcd-dr can access this path. To check the user and the permissions, run:",
            ShellCommand("id"),
            ShellCommand("ls -ldn {place}"),
        ),
    ),
    # A network file system whose server is gone (ESTALE: exported anew; ENOTCONN: the FUSE process has died).
    (
        {errno.ESTALE, errno.ENOTCONN, errno.EHOSTDOWN, errno.EHOSTUNREACH, errno.ETIMEDOUT, errno.ECONNREFUSED},
        StoreUnreachable,
        "the file system is not responding",
        hint("Check the mount and its file server:", ShellCommand("findmnt -T {root}")),
    ),
    (
        {errno.EXDEV},
        StoreMisconfigured,
        "cannot write objects atomically because the store spans multiple file systems",
        hint(
            "The store must be on one file system. Use the mount point as the store directory. To list the mounts, "
            "run:",
            ShellCommand("findmnt -R -T {root}"),
        ),
    ),
    (
        {errno.ENOTDIR, errno.ELOOP, errno.EISDIR, errno.EEXIST, errno.ENOTEMPTY},
        StoreMisconfigured,
        "an unexpected file or symbolic link conflicts with the store's directory layout",
        hint(
            "Move the conflicting file or symbolic link out of the store. To find it, run:",
            ShellCommand("ls -lR {root}"),
        ),
    ),
    (
        set(),
        StoreError,
        "file system error",
        hint("Check the kernel log for device errors:", ShellCommand("dmesg | tail")),
    ),
)
"""By the number of the error; the last row is for all others."""

_FOLDER = os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC
_TRIES_AGAINST_CLEARING = 1000  # microseconds each; four busy neighbours were seen to take 16
Made = TypeVar("Made")
CHUNK_BYTES = 1024 * 1024
# O_NONBLOCK: opening a named pipe must not wait for its other end.
_READ = os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC | os.O_NONBLOCK
_CREATE = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
_NO_HARD_LINKS = {errno.EPERM, errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOSYS, errno.EMLINK}
_UPLOADS = ".uploads"
_HIDDEN_PATH = re.compile(r"\.uploads/(?P<key>.+)~(?P<token>(?P<begun_at>\d{8}T\d{6}Z)-[0-9a-f]{12})", re.ASCII)


class FileTree:
    """The tree below one root. Paths are sequences of segments that were checked before."""

    def __init__(self, root: Path) -> None:
        self.root = root.absolute()

    def url(self, key: str = "") -> str:
        return f"file://{self.root}/{key}"

    @contextmanager
    def translating(self, key: str = "") -> Iterator[None]:
        """Translate every OSError of the block, which is about `key`."""
        try:
            yield
        except OSError as error:
            raise self.translated(error, key) from error

    def translated(self, error: OSError, key: str) -> StoreError:
        """Return our error for one that was met at `key`. Which ENOENT means a missing object is up to the caller."""
        number = error.errno or 0
        _, kind, message, next_step = next((row for row in _FAILURES if number in row[0]), _FAILURES[-1])
        return kind(
            f"{message}: {error.strerror or error}",
            subject=self.url(key),
            next_step=next_step.format(root=quote(str(self.root)), place=quote(str(self.root / key))),
            context={"errno": errno.errorcode.get(number, str(number))},
        )

    @contextmanager
    def opened(self, folders: Sequence[str], *, create: bool = False) -> Iterator[int]:
        """Lend the descriptor of a folder; the root is the empty path. Raises OSError, or StoreMisconfigured when the
        root is not there."""
        folder = self._open_root()
        try:
            for segment in folders:
                deeper = _open_below(folder, segment, create=create)
                os.close(folder)
                folder = deeper
            yield folder
        finally:
            os.close(folder)

    def make(self, path: Sequence[str], action: Callable[[int, str], Made]) -> Made:
        """Return `action(folder, name)` for the last segment of `path`, with the folders above it made."""
        for _ in range(_TRIES_AGAINST_CLEARING):
            with contextlib.suppress(FileNotFoundError), self.opened(path[:-1], create=True) as folder:
                return action(folder, path[-1])
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT))

    def remove(self, path: Sequence[str]) -> None:
        """Remove a file for good and the folders that it leaves empty. Raises FileNotFoundError."""
        with self.opened(path[:-1]) as folder:
            os.unlink(path[-1], dir_fd=folder)
            sync_folder(folder)
        for depth in range(len(path) - 1, 0, -1):
            try:
                with self.opened(path[: depth - 1]) as folder:
                    os.rmdir(path[depth - 1], dir_fd=folder)
            except OSError:  # not empty, gone already, a mount point: all are reasons to leave the rest alone
                return

    def walk(self, prefix: str, on_omitted: OnOmitted | None = None) -> Iterator[StoreEntry]:
        """Yield the files whose path begins with the text `prefix`, in the order of keys."""
        above = prefix[: prefix.rfind("/") + 1]
        try:
            with self.opened(above.split("/")[:-1]) as folder:
                yield from self._below(folder, above, prefix[len(above) :], on_omitted)
        except OSError as error:
            self._raise_unless_gone(error, above)

    def _below(self, folder: int, above: str, beginning: str, on_omitted: OnOmitted | None) -> Iterator[StoreEntry]:
        def omit(name: str) -> None:
            if on_omitted is not None and name.startswith(beginning):
                on_omitted(above + name)

        for name, facts in _entries(folder, omit):
            if not name.startswith(beginning):
                continue
            if facts is not None:
                yield stored_file(above + name, facts)
                continue
            try:
                deeper = _open_below(folder, name[:-1], create=False)
                try:
                    yield from self._below(deeper, above + name, "", on_omitted)
                finally:
                    os.close(deeper)
            except OSError as error:
                self._raise_unless_gone(error, above + name)

    def _open_root(self) -> int:
        try:
            return os.open(self.root, _FOLDER)
        except FileNotFoundError as error:  # never made by us: it may be a mount that did not come up
            raise StoreMisconfigured(
                "the store directory does not exist",
                subject=f"file://{self.root}",
                next_step=hint(
                    "If the directory is on a separate file system, mount it. Otherwise, create the directory:",
                    ShellCommand(f"mkdir -p -m 0700 {quote(str(self.root))}"),
                ),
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

    def _raise_unless_gone(self, error: OSError, folder: str) -> None:
        """Nothing was ever written below a folder that is not there, or the last of it has just been removed."""
        if not isinstance(error, FileNotFoundError | NotADirectoryError):
            raise self.translated(error, folder) from error  # which folder it is helps more than which was asked for


def _entries(folder: int, omit: OnOmitted = lambda _: None) -> list[tuple[str, os.stat_result | None]]:
    """Return the names in a folder, in the order of keys.

    A folder has None, and its name ends with `/`: that is how it sorts among keys (`a-b` comes before `a/b`).
    """
    found: list[tuple[str, os.stat_result | None]] = []
    with os.scandir(folder) as entries:
        for entry in entries:
            name = entry.name
            if name in ("lost+found", _UPLOADS):
                continue
            if not is_segment(name):
                omit(name)
            elif entry.is_dir(follow_symlinks=False):
                found.append((f"{name}/", None))
            elif entry.is_file(follow_symlinks=False):
                try:
                    found.append((name, entry.stat(follow_symlinks=False)))
                except FileNotFoundError:
                    continue
            else:
                omit(name)
    found.sort()
    return found


def stored_file(key: str, facts: os.stat_result) -> StoreEntry:
    return StoreEntry(key, facts.st_size, datetime.fromtimestamp(facts.st_mtime_ns / 1e9, UTC))


def sync_folder(folder: int) -> None:
    """Make names in a folder durable. Some file systems (FUSE, SMB) have no fsync for folders."""
    try:
        os.fsync(folder)
    except OSError as error:
        if error.errno not in {errno.EINVAL, errno.ENOTSUP, errno.EBADF}:
            raise


def _open_below(folder: int, segment: str, *, create: bool) -> int:
    flags = _FOLDER | os.O_NOFOLLOW
    try:
        return os.open(segment, flags, dir_fd=folder)
    except FileNotFoundError:
        if not create:
            raise
    with contextlib.suppress(FileExistsError):
        os.mkdir(segment, 0o700, dir_fd=folder)
        sync_folder(folder)
    return os.open(segment, flags, dir_fd=folder)


class DirectoryObjectStore(FileTree):
    """Keys are paths below the section's. Holds nothing open between calls."""

    signatures: Signatures = NO_SIGNATURES

    def __init__(
        self,
        section: DirectorySection | Path,
        *,
        clock: Clock,
        tokens: TokenSource,
        prefix: str = "",
    ) -> None:
        super().__init__(section if isinstance(section, Path) else section.path)
        self._clock = clock
        self._tokens = tokens
        self._prefix = prefix
        self._probing = threading.Lock()
        self._guarantees: StoreGuarantees | None = None

    def guarantees(self) -> StoreGuarantees:
        with self._probing:
            if self._guarantees is None:
                self._guarantees = self._probe()
            return self._guarantees

    def advice(self) -> str:
        return ""

    def put(self, key: str, body: bytes, *, if_absent: bool) -> StoreEntry:
        upload = self.begin_upload(key)
        try:
            upload.write(body)
            return upload.publish(replace=not if_absent)
        except BaseException:
            upload.abort()
            raise

    def check_writable(self, key: str) -> None:
        """Write a temporary file where uploads are staged, and a hidden file in the directory of `key`."""
        upload = self.begin_upload(key)
        try:
            upload.write(b"etcd-dr write check\n")
        finally:
            upload.abort()
        path = [*key.split("/")[:-1], f".write-check-{self._tokens.token()}"]
        with self.translating(key):
            os.close(self.make(path, lambda folder, name: os.open(name, _CREATE, 0o600, dir_fd=folder)))
            self.remove(path)

    def begin_upload(self, key: str) -> DirectoryUpload:
        checked_key(key, store=self.url())
        has_links = self.guarantees().put_if_absent
        return DirectoryUpload(self, key, token=self._new_token(), has_links=has_links)

    def get(self, key: str, *, limit_bytes: int) -> bytes:
        with self._opened(key) as (descriptor, stored):
            if stored.size_bytes > limit_bytes:
                raise StoreError(
                    f"the object is too large ({stored.size_bytes} bytes, expected at most {limit_bytes})",
                    subject=self.url(key),
                    next_step=hint(
                        "etcd-dr did not create this file. Inspect its contents:",
                        ShellCommand(f"head -c 200 {quote(str(self.root / key))}"),
                    ),
                )
            return b"".join(self._chunks(descriptor, stored))

    @contextmanager
    def read(self, key: str) -> Iterator[Iterator[bytes]]:
        with self._opened(key) as (descriptor, stored):
            yield self._chunks(descriptor, stored)

    def head(self, key: str) -> StoreEntry:
        with self._opened(key) as (_, stored):
            return stored

    def list(self, prefix: str, *, on_omitted: OnOmitted | None = None) -> Iterator[StoreEntry]:
        yield from self.walk(checked_prefix(prefix, store=self.url()), on_omitted)

    def list_folders(self, prefix: str) -> Iterator[str]:
        checked_folder(prefix, store=self.url())
        try:
            with self.opened(prefix.split("/")[:-1]) as folder:
                names = [name for name, facts in _entries(folder) if facts is None]
        except OSError as error:
            self._raise_unless_gone(error, prefix)
            return
        yield from (name[:-1] for name in names if next(self.walk(prefix + name), None))

    def delete(self, key: str) -> None:
        checked_key(key, store=self.url())
        missing = (FileNotFoundError, NotADirectoryError, IsADirectoryError)
        with self.translating(key), contextlib.suppress(*missing):
            self.remove(key.split("/"))

    def unfinished_uploads(self, prefix: str) -> Iterator[UnfinishedUpload]:
        checked_prefix(prefix, store=self.url())
        with self.translating(prefix):
            for found in self.walk(f"{_UPLOADS}/{prefix}"):
                upload = _parse_hidden_path(found.key)
                if upload is not None:
                    yield upload

    def abort_unfinished(self, upload: UnfinishedUpload) -> None:
        path = _hidden_path(checked_key(upload.key, store=self.url()), upload.token)
        ours = _parse_hidden_path("/".join(path))
        if ours is None or (ours.key, ours.token) != (upload.key, upload.token):
            raise StoreError(
                f"invalid upload ID {upload.token[:80]!r} for this store",
                subject=self.url(upload.key),
                next_step="List the incomplete uploads again to get a valid upload ID.",
            )
        with self.translating(upload.key), contextlib.suppress(FileNotFoundError):
            self.remove(path)

    def presign(self, key: str, *, seconds: int) -> PresignedUrl:  # noqa: ARG002 - as the contract has it
        raise StoreError("a directory store does not support presigned URLs", subject=self.url(key))

    def close(self) -> None:
        """Nothing is held."""

    def _new_token(self) -> str:
        return f"{time_text(self._clock.now())}-{self._tokens.token()}"

    @contextmanager
    def _opened(self, key: str) -> Iterator[tuple[int, StoreEntry]]:
        """Lend the descriptor of a regular file. Raises ObjectMissing for anything else."""
        *above, name = checked_key(key, store=self.url()).split("/")
        try:
            with self.opened(above) as folder:
                descriptor = os.open(name, _READ, dir_fd=folder)
        except OSError as error:
            if error.errno in {errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ENXIO}:
                raise self._missing(key) from error
            raise self.translated(error, key) from error
        try:
            facts = os.fstat(descriptor)
            if not stat.S_ISREG(facts.st_mode):
                raise self._missing(key)
            yield descriptor, stored_file(key, facts)
        finally:
            os.close(descriptor)

    def _missing(self, key: str) -> ObjectMissing:
        return ObjectMissing(
            "the object does not exist",
            subject=self.url(key),
            next_step=hint("List the available snapshots:", ShellCommand("etcd-dr snapshot list")),
        )

    def _chunks(self, descriptor: int, stored: StoreEntry) -> Iterator[bytes]:
        """Yield exactly as many bytes as `stored` has; a file that shrinks meanwhile is an error,
        never a short object."""
        left = stored.size_bytes
        while left:
            with self.translating(stored.key):
                chunk = os.read(descriptor, min(left, CHUNK_BYTES))
            if not chunk:
                raise StoreError(
                    f"the file was truncated while it was being read ({count(left, 'byte')} missing)",
                    subject=self.url(stored.key),
                    next_step="Check whether another process is writing to the store directory, then try again.",
                )
            left -= len(chunk)
            yield chunk

    def _probe(self) -> StoreGuarantees:
        """Find out whether the file system has hard links: give a hidden file a second hidden name."""
        key = f"{self._prefix}/probe".lstrip("/")
        upload = DirectoryUpload(self, key, token=self._new_token(), has_links=True)
        *above, first = upload.hidden_path
        second = _hidden_path(key, self._new_token())[-1]
        try:
            with self.opened(above) as folder:
                os.link(first, second, src_dir_fd=folder, dst_dir_fd=folder, follow_symlinks=False)
                os.unlink(second, dir_fd=folder)
        except OSError as error:
            if error.errno not in _NO_HARD_LINKS:
                raise self.translated(error, "") from error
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
    """An upload into a directory; its memory is that of one write. The port has the contract.

    `has_links` False means that the file system has no hard links: then `commit` looks first and renames.
    """

    def __init__(self, tree: FileTree, key: str, *, token: str, has_links: bool) -> None:
        self.hidden_path = _hidden_path(key, token)
        self._tree = tree
        self._key = key
        self._has_links = has_links
        with tree.translating(key):
            self._descriptor = tree.make(self.hidden_path, lambda at, name: os.open(name, _CREATE, 0o600, dir_fd=at))

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self._need_open()
        left = memoryview(data).cast("B")
        with self._tree.translating(self._key):
            while left:
                left = left[os.write(self._descriptor, left) :]

    def commit(self) -> StoreEntry:
        return self.publish(replace=False)

    def publish(self, *, replace: bool) -> StoreEntry:
        """Put the bytes on the medium, then give them their name. Raises ObjectExists unless `replace`."""
        self._need_open()
        with self._tree.translating(self._key):
            os.fsync(self._descriptor)
            # The next proof of the object must read it from the medium, not from the cache that wrote it.
            os.posix_fadvise(self._descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
            stored = stored_file(self._key, os.fstat(self._descriptor))
            self._close()
            self._tree.make(self._key.split("/"), self._rename if replace else self._appear)
        with contextlib.suppress(OSError):  # the object is there; a hidden name that stays is removed by the sweep
            self._tree.remove(self.hidden_path)
        return stored

    def abort(self) -> None:
        with contextlib.suppress(OSError):
            self._close()
        with contextlib.suppress(OSError, StoreError):
            self._tree.remove(self.hidden_path)

    def _need_open(self) -> None:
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
            os.close(descriptor)  # NFS reports a full disk here at the latest

    def _appear(self, folder: int, name: str) -> None:
        """Give the object its name if that is free. link(2) decides, so that of racing writers one wins."""
        if not self._has_links:
            if name in os.listdir(folder):
                raise self._taken()
            self._rename(folder, name)
            return
        *above, hidden = self.hidden_path
        with self._tree.opened(above) as source:
            try:
                os.link(hidden, name, src_dir_fd=source, dst_dir_fd=folder, follow_symlinks=False)
            except FileExistsError as error:
                # It may be our own link: an NFS server repeats a call whose answer was lost, and says EEXIST.
                ours = os.stat(hidden, dir_fd=source, follow_symlinks=False)
                if not os.path.samestat(ours, os.stat(name, dir_fd=folder, follow_symlinks=False)):
                    raise self._taken() from error
        sync_folder(folder)

    def _rename(self, folder: int, name: str) -> None:
        *above, hidden = self.hidden_path
        with self._tree.opened(above) as source:
            os.rename(hidden, name, src_dir_fd=source, dst_dir_fd=folder)
        sync_folder(folder)

    def _taken(self) -> ObjectExists:
        return ObjectExists(
            "the object already exists and was not overwritten",
            subject=self._tree.url(self._key),
            next_step=hint(
                "Check the owner and modification time of the file:",
                ShellCommand(f"ls -l --full-time {quote(str(self._tree.root / self._key))}"),
            ),
        )


def _hidden_path(key: str, token: str) -> tuple[str, ...]:
    return _UPLOADS, *f"{key}~{token}".split("/")


def _parse_hidden_path(path: str) -> UnfinishedUpload | None:
    """Return the upload that a path below the root belongs to, or None for anything that we would not make."""
    match = _HIDDEN_PATH.fullmatch(path)
    if match is None or not is_key(match["key"]):
        return None
    try:
        return UnfinishedUpload(key=match["key"], token=match["token"], begun_at=parse_time_text(match["begun_at"]))
    except ValueError:
        return None
