"""Read etcd's database files without etcd: integrity, status, live keys, HashKV.

Every proof of this product rests on this package, so its rules are strict:
- It reads, and writes in one case only: `extend_database` adds changes to a file that its caller made for it, and
  writes small buckets of it anew. It needs a file (or bytes) and nothing else: no etcd, no network, no configuration.
- Damaged or hostile bytes end in findings (`examine`) or in `SnapshotDamaged` (everything else), within time linear in
  the file and bounded memory; never in another exception, a crash or a hang.
- Every page that is reachable is checked; there is no faster mode that checks less, and no number depends on how many
  processes computed it.
- Memory does not depend on the size of the file: little of it is mapped at a time (`window`), and what must be known of
  each record waits in files without a name (`worker_pool.Spill`), some 16 bytes a record.
- Large files are shared with one worker process: a fork where this process has a single thread, a fresh interpreter
  where it has more, because a fork would not survive gRPC's (`worker_pool`).
- It knows bbolt's pages and etcd's buckets. Whether a finding matters, where a file came from and what is done about it
  are questions for the workflows.
- Importing it costs nothing: numpy is loaded by the first call, after the worker was started. Loaded before, it would
  start threads of its own, and forbid the fork.
"""

# ruff: noqa: PLC0415 - numpy comes with the first call; workers start up while it loads

from __future__ import annotations

import os
import shlex
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from etcd_dr.boltdb.source import TrailerCheck, opened
from etcd_dr.boltdb.worker_pool import WORTHWHILE_BYTES, worker_pool
from etcd_dr.domain.cluster import EtcdVersion
from etcd_dr.domain.database import Examination, HashKv
from etcd_dr.errors import SnapshotDamaged
from etcd_dr.hints import ShellCommand, hint

if TYPE_CHECKING:
    from etcd_dr.boltdb.peek import FileVersions
    from etcd_dr.boltdb.single_pages import ReadAt


Source = Path | bytes | bytearray | memoryview
Stop = Callable[[], object]
"""Called between pieces of work, many times a second; what it raises ends the work, and the workers with it."""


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
    """Check every reachable page and record of a database and state its numbers.

    Damage never raises: it is in the findings. `with_hash_kv` also computes HashKV at the file's own revisions,
    `before_bump` what `examination.bumped_hash_kv` begins with, `check_trailer` the SHA-256 of all bytes before the
    trailer (a wrong one is a finding); None: in a small file, where nobody notices the time. `with_usage` counts keys and bytes by
    prefix, and stays inside this process; None: likewise. Inside records up to revision
    `values_behind` nothing is looked at: that was done before. Without `status_hash` that number is 0: it takes reading every byte, and
    proves nothing where there is none to compare it with. `workers` is the number of processes: None chooses by size, 1 stays inside this
    one. `scratch` is a directory for temporary files, None: the system's; without room there it takes longer. Raises
    FileUnreadable when the file cannot be opened or read, and what `stop` raises.
    """
    with worker_pool() as pool, opened(source) as source_bytes:
        if check_trailer is None:
            check_trailer = source_bytes.size < WORTHWHILE_BYTES
        if with_usage is None:
            with_usage = source_bytes.size < WORTHWHILE_BYTES
        pool.prepare(source_bytes, processes=1 if with_usage else workers, has_threads=check_trailer, scratch=scratch)
        with TrailerCheck(source_bytes, wanted=check_trailer) as trailer_check:
            from etcd_dr.boltdb.examination import WantedResults, examination
            from etcd_dr.boltdb.single_pages import Findings

            findings = Findings()
            wanted = WantedResults(
                live_keys=live_keys,
                hash_kv=with_hash_kv,
                before_bump=before_bump,
                values_behind=values_behind,
                status_hash=status_hash,
                usage=with_usage,
            )
            status = examination(source_bytes, pool, wanted=wanted, findings=findings, stop=stop)
        trailer = trailer_check.outcome(stop)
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
    """Compute what a live member would answer to HashKV at `revision` after a compaction at `compact_revision`.

    None means the file's own. A file answers for every compact revision from its own up to `revision`, so a
    compaction that raced the snapshot does no harm: ask the member, then ask the file with the member's answer.
    `workers`, `scratch` and `stop` are as in `examine`. Raises RevisionUnavailable (`context['reason']`: compacted | future
    | inconclusive), SnapshotDamaged, FileUnreadable.
    """
    with worker_pool() as pool, opened(source) as source_bytes:
        pool.prepare(source_bytes, processes=workers, scratch=scratch)
        from etcd_dr.boltdb.examination import hash_kv_of

        return hash_kv_of(source_bytes, pool, revision=revision, compact_revision=compact_revision, stop=stop)


def iter_records(source: Source, bucket: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield key and value of each record of a top-level bucket in order; nothing when there is no such bucket.

    Raises SnapshotDamaged where the structure ends, FileUnreadable when the file cannot be read.
    """
    return ((key, value) for key, value, _ in placed_records(source, bucket))


def placed_records(source: Source, bucket: bytes) -> Iterator[tuple[bytes, bytes, int]]:
    """Yield the same, each with the byte offset of its value in the file."""
    with opened(source) as source_bytes:
        from etcd_dr.boltdb.examination import records_of

        yield from records_of(source_bytes, bucket)


def end_of_downgrade(source: Source) -> tuple[int, bytes] | None:
    """Return where a downgrade to less than 3.5 is recorded, and what to write there instead so that it has ended; None: there is none.

    No etcd 3.5 starts on such a database. Raises as `iter_records`.
    """
    from etcd_dr.boltdb.contents import open_downgrade

    for key, value, offset in placed_records(source, b"cluster"):
        target = EtcdVersion.parse(open_downgrade(value) or "") if key == b"downgrade" else None
        if target is not None and target.minor_line < (3, 5):
            return offset, b'{"target-version":"","enabled":false}'.ljust(len(value))
    return None


def records_with(
    source: Source, words: Sequence[bytes], *, scratch: Path | None = None, stop: Stop | None = None
) -> Iterator[tuple[bytes, memoryview]]:
    """Yield each living key that has one of the words near its beginning, with its record (`domain.database.KeyVersion`).

    A record is valid until the next one is asked for. `scratch` is as in `examine`. Raises as `iter_records`, and what `stop` raises.
    """
    with opened(source) as source_bytes:
        from etcd_dr.boltdb.examination import find_records

        yield from find_records(source_bytes, words, scratch=scratch, stop=stop)


def living_records(
    source: Source, *, scratch: Path | None = None, stop: Stop | None = None
) -> Iterator[tuple[bytes, memoryview]]:
    """Yield what `FileVersions.live` does, for whoever goes through all: it begins later, and its memory does not grow.

    A record is valid until the next one is asked for. `scratch` is as in `examine`. Raises as `records_with`.
    """
    with worker_pool() as pool, opened(source) as source_bytes:
        pool.prepare(source_bytes, processes=1, scratch=scratch)
        from etcd_dr.boltdb.examination import living_records_of

        yield from living_records_of(source_bytes, pool, stop=stop)


def padded_end(path: Path) -> int | None:
    """Return where the snapshot ends in a file that was filled up behind its trailer; None: nothing was added."""
    from etcd_dr.boltdb.peek import find_padded_end

    with path.open("rb") as file:
        return find_padded_end(lambda offset, count: os.pread(file.fileno(), count, offset), path.stat().st_size)


def newest_records(source: Source) -> Iterator[tuple[bytes, bytes]]:
    """Yield the records of the bucket `key` (revision, mvccpb.KeyValue), the newest revision first.

    Only the pages that are come to are read, so the first thousands cost milliseconds in a file of any size. For a file
    that `examine` found intact. Raises SnapshotDamaged where the structure ends, FileUnreadable.
    """
    from etcd_dr.boltdb.peek import records_backwards

    with _read_by_pages(source) as read_at:
        for key, record in records_backwards(read_at):
            yield key, bytes(record)


@contextmanager
def open_versions(source: Source, *, in_place: bool = True) -> Iterator[FileVersions]:
    """Lend every version of every key of a file that `examine` found intact. Raises as `newest_records`, also inside.

    `in_place`: pages that were read stay mapped. Otherwise they are copied, and a record that is kept keeps its page.
    """
    from etcd_dr.boltdb.peek import FileVersions

    with _read_by_pages(source, in_place=in_place) as read_at:
        yield FileVersions(read_at)


@contextmanager
def _read_by_pages(source: Source, *, in_place: bool = True) -> Iterator[ReadAt]:
    from etcd_dr.boltdb.single_pages import PeekFailed

    with opened(source) as source_bytes:
        view = source_bytes.view[: source_bytes.data_size]

        def copied(offset: int, count: int) -> bytes:
            return source_bytes.read([offset], [max(0, min(count, len(view) - offset))])[0]

        try:
            yield (lambda offset, count: view[offset : offset + count]) if in_place else copied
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
