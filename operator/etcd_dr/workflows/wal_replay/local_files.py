"""Gives a replay access to a member's files on this machine."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from etcd_dr.errors import FileUnreadable
from etcd_dr.ports.context import Context
from etcd_dr.workflows.wal_replay.member_state import MemberFileAccess

_CHUNK_BYTES = 1 << 20


def local_member_files(database: Path | None, wal_dir: Path | None, *, context: Context) -> MemberFileAccess:
    """Return access to a stopped member's files. Raises OSError if a directory cannot be listed."""
    directories = [directory for directory in (database.parent if database else None, wal_dir) if directory]
    paths = {path.name: path for directory in directories for path in directory.iterdir()}

    def read_wal(name: str) -> bytes:
        with _translate_read_errors(paths[name]):
            return paths[name].read_bytes()

    return MemberFileAccess(partial(_copy, database, context) if database else None, list(paths), read_wal)


def _copy(source: Path, context: Context, destination: Path) -> None:
    def chunks() -> Iterator[bytes]:
        with _translate_read_errors(source), source.open("rb") as file:
            yield from iter(partial(file.read, _CHUNK_BYTES), b"")

    with context.phase("copying the database", total_bytes=source.stat().st_size), destination.open("xb") as copy:
        copy.writelines(context.track_chunks(chunks()))


@contextmanager
def _translate_read_errors(path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise FileUnreadable(
            f"cannot read the file: {(error.strerror or str(error)).lower()}",
            subject=str(path),
            next_step="Check the file's permissions, and the kernel log for I/O errors.",
        ) from error
