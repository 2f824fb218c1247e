"""Local storage for recoveries: the journal and the work directory.

    <root>/<recovery id>/plan.json
                        /journal/000001.json ...
                        /report.md, report.json
                        /work/

- `append` syncs an entry to disk, hard-links it into place and syncs the directory. The entry therefore survives a
  power failure, and two processes cannot use the same sequence number.
- The work directory is locked with flock, so only one process can run a recovery. The lock is released on exit.
- Files have mode 0600 and directories 0700, because plans contain host names and paths, and databases are unencrypted.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import shlex
import shutil
import tarfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from typing import TypeVar

from etcd_dr.adapters import local_files
from etcd_dr.adapters.early_copies import copy_while_writing
from etcd_dr.adapters.local_disks import read_disk_space
from etcd_dr.adapters.local_files import AtomicFileSink, make_directory, write_atomically, write_if_absent
from etcd_dr.adapters.ownership import inherit_owner
from etcd_dr.adapters.reaper import Reaper
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.nodes.report import DiskSpace
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.recovery.execution.journal import (
    JournalEntry,
    entry_name,
    entry_number,
    is_recovery_id,
    is_report_name,
    parse_recovery_record,
    validate_entries,
)
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.errors import Busy, FileUnreadable, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.files import FileSink

_BLOCK_BYTES = 256 << 10  # two blocks fit in the CPU cache
T = TypeVar("T")


def _translate_os_errors(path: Path) -> AbstractContextManager[None]:
    return local_files.translate_file_errors(
        path, next_step="Free disk space, or specify a state directory with more space (--state-dir DIRECTORY)."
    )


class DirectoryJournal:
    """A `JournalStore` in a local directory. `root` is created when the first plan is stored."""

    lag = 0

    def __init__(self, root: Path) -> None:
        self._root = root
        self.location = str(root)

    def create(self, plan: Plan) -> None:
        folder = _recovery_directory(self._root, plan.recovery_id)
        self._write_once(folder / "plan.json", canonical_json(plan), description="a different plan")
        with _translate_os_errors(folder):
            make_directory(folder / "journal", on_created=inherit_owner)

    def append(self, entry: JournalEntry) -> None:
        path = _recovery_directory(self._root, entry.recovery_id) / "journal" / entry_name(entry.number)
        self._write_once(path, canonical_json(entry), description="a different journal entry")

    def plan(self, recovery_id: str) -> Plan | None:
        path = _recovery_directory(self._root, recovery_id) / "plan.json"
        body = _read(path)
        return parse_recovery_record(Plan, body, subject=str(path)) if body is not None else None

    def entries(self, recovery_id: str) -> tuple[JournalEntry, ...]:
        journal = _recovery_directory(self._root, recovery_id) / "journal"
        with _translate_os_errors(journal):
            names = [path.name for path in journal.iterdir()] if journal.is_dir() else []
        entries = []
        for name in names:
            if entry_number(name) is None:
                continue  # a partial entry from a killed process, or an unrelated file
            body = _read(journal / name)
            if body is not None:
                entries.append(parse_recovery_record(JournalEntry, body, subject=str(journal / name)))
        return validate_entries(entries, recovery_id=recovery_id, subject=str(journal))

    def recovery_ids(self) -> Sequence[str]:
        with _translate_os_errors(self._root):
            names = [path.name for path in self._root.iterdir()] if self._root.is_dir() else []
        return sorted(name for name in names if is_recovery_id(name) and (self._root / name / "plan.json").is_file())

    def put_report(self, recovery_id: str, name: str, body: bytes, *, without_names: bytes = b"") -> None:
        if not is_report_name(name):
            raise UsageError("invalid report name", subject=name[:80])
        folder = _recovery_directory(self._root, recovery_id)
        with _translate_os_errors(folder):
            make_directory(folder, on_created=inherit_owner)
            write_atomically(folder / name, body)
            inherit_owner(folder / name)

    @staticmethod
    def _write_once(path: Path, body: bytes, *, description: str) -> None:
        with _translate_os_errors(path.parent):
            make_directory(path.parent, on_created=inherit_owner)
            is_new = write_if_absent(path, body)
            inherit_owner(path)
        if not is_new and _read(path) != body:
            raise Busy(
                f"{description} already exists because another process is running this recovery",
                subject=str(path),
                next_step=hint("Check the progress of the recovery:", ShellCommand("etcd-dr recover status")),
            )


def _recovery_directory(root: Path, recovery_id: str) -> Path:
    if not is_recovery_id(recovery_id):
        raise UsageError(
            "invalid recovery ID",
            subject=recovery_id[:80],
            next_step=hint("List the recoveries:", ShellCommand("etcd-dr recover status")),
        )
    return root / recovery_id


def _read_if_exists(path: Path, read: Callable[[Path], T]) -> T | None:
    with _translate_os_errors(path):
        try:
            return read(path)
        except FileNotFoundError:
            return None


def _read(path: Path) -> bytes | None:
    return _read_if_exists(path, Path.read_bytes)


def _digest(path: Path) -> Digest:
    with path.open("rb") as file:
        return Digest.of_sha256(hashlib.file_digest(file, "sha256").digest())


def _read_blocks(path: Path) -> Iterator[bytes]:
    with path.open("rb") as file:
        while block := file.read(_BLOCK_BYTES):
            yield block


def _archive_member_files(directory: Path) -> Iterator[bytes]:
    """Yield a tar archive. `TarFile` can only push its output, but an encoder pulls its input."""
    for file in sorted(path for path in directory.rglob("*") if path.is_file()):
        status = file.stat()
        entry = tarfile.TarInfo(f"member/{file.relative_to(directory)}")
        entry.size = status.st_size
        entry.mtime = int(status.st_mtime)
        entry.mode = 0o600
        yield entry.tobuf(tarfile.GNU_FORMAT)
        yield from _read_blocks(file)
        if padding_bytes := -entry.size % tarfile.BLOCKSIZE:
            yield bytes(padding_bytes)
    yield bytes(2 * tarfile.BLOCKSIZE)


class LocalWorkDirectory:
    def __init__(self, directory: Path) -> None:
        self.directory = directory

    def open_download(self, *, early_copies: Sequence[Path]) -> AbstractContextManager[FileSink]:
        return copy_while_writing(AtomicFileSink(is_durable=False, keeps_reserve=False), early_copies)

    def path(self, *names: str) -> Path:
        path = self.directory.joinpath(*names)
        if not path.resolve().is_relative_to(self.directory.resolve()):
            raise UsageError("the path is outside the working directory of the recovery", subject=str(path))
        with _translate_os_errors(self.directory):
            make_directory(path.parent)
        return path

    def digest(self, path: Path) -> Digest | None:
        return _read_if_exists(path, _digest)

    def have_same_contents(self, path: Path, other: Path) -> bool:
        with _translate_os_errors(path):
            try:
                if path.samefile(other):
                    return True
                with path.open("rb") as file, other.open("rb") as other_file:
                    while (block := file.read(_BLOCK_BYTES)) == other_file.read(_BLOCK_BYTES):
                        if not block:
                            return True
            except FileNotFoundError:
                pass
        return False

    def size_bytes(self, path: Path) -> int | None:
        return _read_if_exists(path, lambda file: file.stat().st_size)

    def allocated_bytes(self, path: Path) -> int:
        with _translate_os_errors(path):
            statuses = [file.lstat() for file in (path, *path.rglob("*")) if file.is_file()]
        blocks_by_inode = {status.st_ino: status.st_blocks for status in statuses}
        return 512 * sum(blocks_by_inode.values())  # The unit does not depend on the file system (inode(7)).

    def append(self, path: Path, body: bytes) -> None:
        with _translate_os_errors(path), path.open("r+b") as file:
            file.seek(0, os.SEEK_END)
            file.write(body)
            file.flush()
            os.fsync(file.fileno())

    def replace(self, path: Path, body: bytes, *, at: int, size_bytes: int) -> None:
        with _translate_os_errors(path), path.open("r+b") as file:
            file.seek(at)
            file.write(body)
            file.truncate(size_bytes)
            file.flush()
            os.fsync(file.fileno())

    def read_head(self, path: Path, *, limit_bytes: int) -> bytes:
        with _translate_os_errors(path), path.open("rb") as file:
            return file.read(limit_bytes)

    def names(self, path: Path) -> tuple[str, ...]:
        with _translate_os_errors(path):
            return tuple(sorted(entry.name for entry in path.iterdir())) if path.is_dir() else ()

    def read_as_stream(self, path: Path) -> Iterator[bytes]:
        with _translate_os_errors(path):
            yield from _archive_member_files(path) if path.is_dir() else _read_blocks(path)

    def discard(self, path: Path) -> None:
        checked_path = self.path(str(path.relative_to(self.directory)))
        with _translate_os_errors(checked_path):
            if checked_path.is_dir() and not checked_path.is_symlink():
                shutil.rmtree(checked_path)
            else:
                checked_path.unlink(missing_ok=True)


class LocalWorkDirectories:
    """Creates and locks each recovery's work directory, `<root>/<recovery id>/work/`."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self.location = str(root)

    def disk_space(self) -> DiskSpace | None:
        with _translate_os_errors(self._root):
            existing = next(path for path in (self._root, *self._root.parents) if path.exists())
            if not existing.is_dir() or not os.access(existing, os.W_OK | os.X_OK):
                raise FileUnreadable(
                    "the path is not a writable directory",
                    subject=str(existing),
                    next_step="Select another directory with --state-dir DIR.",
                )
        return read_disk_space(existing)

    def disk_space_at(self, directory: Path) -> DiskSpace | None:
        return read_disk_space(directory)

    def discard_later(self, recovery_id: str) -> Callable[[], None]:
        directory = _recovery_directory(self._root, recovery_id).absolute()
        reaper = Reaper(directory, unless=shlex.join(["test", "-e", str(directory / "plan.json")]))

        def discard() -> None:
            with reaper:
                self.discard(recovery_id)

        return discard

    def discard(self, recovery_id: str) -> None:
        directory = _recovery_directory(self._root, recovery_id)
        shutil.rmtree(directory / "work", ignore_errors=True)
        with suppress(OSError):  # The directory contains a journal.
            directory.rmdir()

    @contextmanager
    def acquire(self, recovery_id: str) -> Iterator[LocalWorkDirectory]:
        directory = _recovery_directory(self._root, recovery_id) / "work"
        with _translate_os_errors(directory):
            make_directory(directory.parent, on_created=inherit_owner)
            make_directory(directory)  # The data in it is not for the owner of a shared state directory.
            descriptor = os.open(directory / ".held", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            try:
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError as error:
                raise Busy(
                    "another process on this machine is running this recovery",
                    subject=f"recovery {recovery_id}",
                    next_step=hint("Check its progress:", ShellCommand(f"etcd-dr recover status {recovery_id}")),
                    context={"place": str(directory)},
                ) from error
            yield LocalWorkDirectory(directory)
        finally:
            os.close(descriptor)
