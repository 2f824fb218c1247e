"""The functions that other packages use to read a database."""

# ruff: noqa: PLC0415 - numpy must load after the worker pool is prepared

from __future__ import annotations

import os
import shlex
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from etcd_dr.boltdb.contents import parse_downgrade_target
from etcd_dr.boltdb.findings import Findings
from etcd_dr.boltdb.peek import FileVersions, find_padded_end, peek, records_backwards
from etcd_dr.boltdb.single_pages import PeekFailed, ReadAt
from etcd_dr.boltdb.source import TrailerCheck, open_source
from etcd_dr.boltdb.worker_pool import LARGE_FILE_BYTES, worker_pool
from etcd_dr.domain.database import DatabasePeek, Examination, HashKv
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.errors import SnapshotDamaged
from etcd_dr.hints import ShellCommand, hint

Source = Path | bytes | bytearray | memoryview
Stop = Callable[[], object]
"""A cancellation callback that is invoked many times per second while a database is being read.

To cancel the operation and stop its worker processes, the callback raises an exception.
"""


def examine(
    source: Source,
    *,
    live_keys: bool = True,
    with_hash_kv: bool = False,
    with_usage: bool | None = False,
    before_bump: bool = False,
    values_behind: int = 0,
    status_hash: bool = True,
    check_trailer: bool | None = False,
    workers: int | None = None,
    scratch: Path | None = None,
    stop: Stop | None = None,
) -> Examination:
    """Check every reachable page and record of a database, and return its status and any problems found.

    Raises FileUnreadable if the file cannot be read.

    - If `with_usage` or `check_trailer` is None, that option is enabled only for small files.
    - `before_bump` also computes the input hash for `examination.bumped_hash_kv`.
    - `values_behind` skips value validation up to the given revision, for values that were checked earlier.
    - `status_hash` computes etcdutl's status hash, which requires reading every byte. If disabled, the hash is 0.
    - `workers` is the total number of processes. If None, it is chosen based on the file size.
    - `scratch` is the directory for temporary files. If it fills up, the check falls back to a slower method.
    """
    with worker_pool() as pool, open_source(source) as source_bytes:
        if check_trailer is None:
            check_trailer = source_bytes.size < LARGE_FILE_BYTES
        if with_usage is None:
            with_usage = source_bytes.size < LARGE_FILE_BYTES
        pool.prepare(source_bytes, processes=1 if with_usage else workers, has_threads=check_trailer, scratch=scratch)
        with TrailerCheck(source_bytes, enabled=check_trailer) as trailer_check:
            from etcd_dr.boltdb.examination import WantedResults, examination

            findings = Findings()
            wanted = WantedResults(
                live_keys=live_keys,
                hash_kv=with_hash_kv,
                before_bump=before_bump,
                values_behind=values_behind,
                status_hash=status_hash,
                usage=with_usage,
            )
            status = examination(source_bytes, pool, options=wanted, findings=findings, stop=stop)
        trailer = trailer_check.result(stop)
        if not trailer.present:
            findings.warning(
                "trailer.absent",
                "end of file",
                "no trailing SHA-256 checksum (the file is truncated, or was not saved through the snapshot API)",
            )
        if trailer.matches is False:
            findings.error(
                "trailer.mismatch", "end of file", "the trailing SHA-256 checksum does not match the file contents"
            )
        return Examination(status, findings.listed, trailer, source_bytes.size, findings.suppressed_count)


def hash_kv(
    source: Source,
    *,
    revision: int | None = None,
    compact_revision: int | None = None,
    workers: int | None = None,
    scratch: Path | None = None,
    stop: Stop | None = None,
) -> HashKv:
    """Compute the HashKV that a member would return at `revision` after a compaction at `compact_revision`.

    Both revisions default to the values stored in the file. To compare the result with a running member, query the
    member first and pass the compact revision from its response. This keeps the hashes comparable even if the member is
    compacted in the meantime.

    Raises SnapshotDamaged, FileUnreadable or RevisionUnavailable (with the reason `compacted`, `future` or
    `inconclusive`).
    """
    with worker_pool() as pool, open_source(source) as source_bytes:
        pool.prepare(source_bytes, processes=workers, scratch=scratch)
        from etcd_dr.boltdb.examination import read_hash_kv

        return read_hash_kv(source_bytes, pool, revision=revision, compact_revision=compact_revision, stop=stop)


def iter_records(source: Source, bucket: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield the keys and values of a top-level bucket in order. A missing bucket is treated as empty."""
    return ((key, value) for key, value, _ in placed_records(source, bucket))


def placed_records(source: Source, bucket: bytes) -> Iterator[tuple[bytes, bytes, int]]:
    """Yield (key, value, file offset of the value) for each record of a top-level bucket."""
    with open_source(source) as source_bytes:
        from etcd_dr.boltdb.queries import iter_bucket_records

        yield from iter_bucket_records(source_bytes, bucket)


def end_of_downgrade(source: Source) -> tuple[int, bytes] | None:
    """Return an (offset, bytes) patch that cancels a pending downgrade to etcd 3.4 or earlier.

    Such a downgrade prevents etcd 3.5 from starting. Returns None if no patch is needed. Raises SnapshotDamaged or
    FileUnreadable.
    """
    for key, value, offset in placed_records(source, b"cluster"):
        target = EtcdVersion.parse(parse_downgrade_target(value) or "") if key == b"downgrade" else None
        if target is not None and target.major_minor < (3, 5):
            return offset, b'{"target-version":"","enabled":false}'.ljust(len(value))
    return None


def records_with(
    source: Source, words: Sequence[bytes], *, scratch: Path | None = None, stop: Stop | None = None
) -> Iterator[tuple[bytes, memoryview]]:
    """Yield (key, encoded record) for each live key whose leading bytes contain any of `words`.

    Each record is valid until the next iteration.
    """
    with open_source(source) as source_bytes:
        from etcd_dr.boltdb.queries import find_records

        yield from find_records(source_bytes, words, scratch=scratch, stop=stop)


def living_records(
    source: Source, *, scratch: Path | None = None, stop: Stop | None = None
) -> Iterator[tuple[bytes, memoryview]]:
    """Yield (key, encoded record) for each live key, newest first.

    This function takes longer than `FileVersions.live` to yield its first result, but its memory usage is bounded. Each
    record is valid only until the next iteration.
    """
    with worker_pool() as pool, open_source(source) as source_bytes:
        pool.prepare(source_bytes, processes=1, scratch=scratch)
        from etcd_dr.boltdb.queries import iter_live_records

        yield from iter_live_records(source_bytes, pool, stop=stop)


def padded_end(path: Path) -> int | None:
    """Return the length of the snapshot without trailing padding, or None if the file is not padded."""
    with path.open("rb") as file:
        return find_padded_end(lambda offset, count: os.pread(file.fileno(), count, offset), path.stat().st_size)


def peek_file(source: Source) -> DatabasePeek | None:
    """Read the revision and the members from a few pages. Return None if these are damaged or are not etcd's."""
    try:
        with _open_reader(source, in_place=False) as read_at:
            return peek(read_at)
    except SnapshotDamaged:
        return None


def newest_records(source: Source) -> Iterator[tuple[bytes, bytes]]:
    """Yield (revision key, mvccpb.KeyValue) for each record, newest first, reading pages on demand.

    The file must have passed `examine`.
    """
    with _open_reader(source) as read_at:
        for key, record in records_backwards(read_at):
            yield key, bytes(record)


@contextmanager
def open_versions(source: Source, *, in_place: bool = True) -> Iterator[FileVersions]:
    """Yield a reader for the key history of a database file. Validate the file with `examine` first.

    If `in_place` is True, pages are memory-mapped and stay mapped. Otherwise, each page is copied and kept in memory
    while any of its records is referenced.

    Opening or reading the file can raise SnapshotDamaged or FileUnreadable.
    """
    with _open_reader(source, in_place=in_place) as read_at:
        yield FileVersions(read_at)


@contextmanager
def _open_reader(source: Source, *, in_place: bool = True) -> Iterator[ReadAt]:
    with open_source(source) as source_bytes:
        view = source_bytes.view[: source_bytes.data_size]

        def read_in_place(offset: int, count: int) -> memoryview:
            return view[offset : offset + count]

        def read_copy(offset: int, count: int) -> bytes:
            return source_bytes.read([offset], [max(0, min(count, len(view) - offset))])[0]

        try:
            yield read_in_place if in_place else read_copy
        except PeekFailed as error:
            raise SnapshotDamaged(
                f"the database is damaged: {error}",
                subject=source_bytes.name,
                next_step=hint(
                    "List all problems in the file:",
                    ShellCommand(f"etcd-dr snapshot status {shlex.quote(source_bytes.name)}"),
                ),
            ) from error
        finally:
            view.release()
