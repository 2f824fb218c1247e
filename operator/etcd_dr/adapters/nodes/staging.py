"""Prepares a new data directory next to a member's data, which etcd may still be using.

1. The source database is copied to the node. This is the slow part, so it continues where an earlier attempt ended,
   and it is compressed if the link is slow.
2. The blocks in which the new data directory differs from the source follow. The node verifies the SHA-256 digests of
   the resulting files. Without a source on the node, the entire directory is sent.
3. After etcd has stopped, the directory is renamed into place.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from etcd_dr.adapters.fetcher import BLOCK_BYTES, CHECKSUMS_FILE_NAME, checksum
from etcd_dr.adapters.nodes import scripts
from etcd_dr.adapters.nodes.compression import UPLOAD_COMPRESSIONS, LinkMeter, UploadCompression
from etcd_dr.adapters.nodes.data_archive import DatabaseDelta, archive_feed, compute_checksums
from etcd_dr.adapters.nodes.shell import NodeSession
from etcd_dr.adapters.programs import ProgramResult, StdinFeed, Write
from etcd_dr.domain.database import MEMBER_DATABASE_PATH
from etcd_dr.domain.nodes.disk_space import WAL_BYTES
from etcd_dr.errors import FileUnreadable, NodeUnreachable

_SPARE_BYTES = 16 << 20


@dataclass(frozen=True, slots=True)
class _RemoteSource:
    directory: str
    free_bytes: int | None
    is_complete: bool
    received_bytes: int


@dataclass(frozen=True, slots=True)
class StagingArea:
    """The staged data of one recovery on one node. Once that data is installed, the methods do nothing."""

    session: NodeSession
    data_dir: str
    wal_dir: str
    owner: str

    def upload_source(self, database: Path, on_progress: Callable[[int], object]) -> None:
        checksums, digest = compute_checksums(database)
        remote = self._prepare(digest)
        if remote is None or remote.is_complete:
            return
        size_bytes = database.stat().st_size
        # A running etcd exits if it cannot allocate its next WAL file.
        self._check_disk_space(size_bytes - remote.received_bytes + WAL_BYTES, remote.free_bytes)
        self.session.write_file(f"{remote.directory}/{CHECKSUMS_FILE_NAME}", b"\n".join(checksums), mode="600")
        send = partial(self._send_remainder, database, digest, on_progress)
        compression = self._find_compression()
        link = LinkMeter(compression.max_link_bytes_per_second if compression else 0)
        is_complete = send(remote, link.until_slow)
        if not is_complete and link.is_slow and compression and (remote := self._prepare(digest)):
            is_complete = send(remote, compression.compress, decompressor=compression.program)
        if not is_complete:
            raise NodeUnreachable("the upload was interrupted", subject=self.session.node)

    def fetch_source(self, fetch: Callable[[str], object]) -> None:
        """Let `fetch` download the source database to the given directory on the node (see `adapters.fetcher`)."""
        remote = self._prepare()
        if remote is not None and not remote.is_complete:
            fetch(remote.directory)

    def stage(self, built: Path) -> int:
        """Stage a local data directory in place of any earlier one, and return the number of database bytes sent."""
        database = built / MEMBER_DATABASE_PATH
        if not database.is_file() or not any((built / "member" / "wal").glob("*.wal")):
            raise FileUnreadable(
                "the data directory is incomplete: the database or the WAL is missing", subject=str(built)
            )
        remote = self._prepare()
        if remote is None:
            return 0
        size_bytes = database.stat().st_size
        arguments = (self.owner, "700", secrets.token_hex(4))
        if remote.is_complete:
            delta = self._compare(database, remote)
            self._run(scripts.RECEIVE, *arguments, str(size_bytes), str(BLOCK_BYTES), feed=archive_feed(built, delta))
            return len(delta.blocks) * BLOCK_BYTES
        total_bytes = sum(path.stat().st_size for path in built.rglob("*") if path.is_file())
        if not (self.session.shell.can_copy_locally and _can_link(database, Path(remote.directory))):
            self._check_disk_space(total_bytes + _SPARE_BYTES, remote.free_bytes)
        if self.session.shell.can_copy_locally:
            self._run(scripts.COPY_LOCAL, *arguments, str(built.absolute()))
        else:
            self._run(scripts.RECEIVE, *arguments, feed=archive_feed(built))
        return size_bytes

    def place(self, built: Path) -> None:
        """Rename the staged data into place. If there is none, `built` is staged first."""
        result = self._run(scripts.PLACE_STAGED)
        if result.status == scripts.EXIT_NOT_FOUND:
            self.stage(built)
            result = self._run(scripts.PLACE_STAGED)
        if result.status == scripts.EXIT_CONFLICT:
            raise self.session.fault(
                f"cannot install the data because other etcd data already exists at {result.output.decode().strip()}",
                next_step="Move the existing data aside first. Nothing was changed.",
            )

    def allocated_bytes(self) -> int:
        lines = self._run(scripts.MEASURE_STAGED).output.splitlines()
        return 1024 * sum(int(size) for line in lines if (size := line.partition(b"\t")[0]).isdigit())

    def discard(self) -> None:
        self._run(scripts.DISCARD_STAGED)

    def _prepare(self, digest: str = "") -> _RemoteSource | None:
        """Return the state of the source database on the node, or None if the new data is already installed."""
        lines = self._run(scripts.PREPARE_STAGING, digest).output.decode().splitlines()
        if not lines:
            return None
        directory, space, received = lines
        blocks, _, block_bytes = space.partition(" ")
        free_bytes = int(blocks) * int(block_bytes) if blocks.isdigit() and block_bytes.isdigit() else None
        return _RemoteSource(directory, free_bytes, received == "whole", int(received) if received.isdigit() else 0)

    def _find_compression(self) -> UploadCompression | None:
        program = self.session.output(scripts.FIND_DECOMPRESSOR, *UPLOAD_COMPRESSIONS).decode().strip()
        return UPLOAD_COMPRESSIONS.get(program)

    def _send_remainder(
        self,
        database: Path,
        digest: str,
        on_progress: Callable[[int], object],
        remote: _RemoteSource,
        encode: Callable[[Iterable[bytes]], Iterable[bytes]],
        *,
        decompressor: str = "",
    ) -> bool:
        """Send the blocks that the node lacks through `encode`, and return whether the node now has all blocks."""
        first_block = remote.received_bytes // BLOCK_BYTES

        def feed(write: Write) -> None:
            for chunk in encode(_read_blocks(database, first_block, on_progress)):
                write(chunk)

        sizes = (str(BLOCK_BYTES), str(first_block), str(database.stat().st_size))
        result = self.session.run(scripts.UPLOAD_SOURCE, remote.directory, digest, *sizes, decompressor, feed=feed)
        return result.status != scripts.EXIT_INTERRUPTED

    def _compare(self, database: Path, remote: _RemoteSource) -> DatabaseDelta:
        local_checksums, digest = compute_checksums(database)
        remote_checksums = self.session.output(scripts.READ_FILE, f"{remote.directory}/{CHECKSUMS_FILE_NAME}").split()
        # The node pads the source with zeros to the size of the database.
        remote_checksums += [checksum(bytes(BLOCK_BYTES))] * (len(local_checksums) - len(remote_checksums))
        blocks = [number for number, expected in enumerate(local_checksums) if expected != remote_checksums[number]]
        return DatabaseDelta(blocks, digest)

    def _check_disk_space(self, needed_bytes: int, free_bytes: int | None) -> None:
        if free_bytes is not None and free_bytes < needed_bytes:
            raise self.session.fault(
                f"not enough disk space on the node: the data for {self.data_dir} requires {needed_bytes} bytes, but "
                f"only {free_bytes} bytes are free",
                next_step="Free disk space on the data directory's file system, then run the same command again. "
                "Old data from earlier recoveries can be deleted if you no longer need it.",
                context={"needed_bytes": needed_bytes, "free_bytes": free_bytes, "reason": "disk-full"},
            )

    def _run(self, script: str, *arguments: str, feed: StdinFeed | None = None) -> ProgramResult:
        return self.session.run(script, self.data_dir, self.wal_dir, self.session.recovery_id, *arguments, feed=feed)


def _read_blocks(path: Path, first_block: int, on_progress: Callable[[int], object]) -> Iterator[bytes]:
    with path.open("rb") as file:
        file.seek(first_block * BLOCK_BYTES)
        while block := file.read(BLOCK_BYTES):
            yield block
            on_progress(file.tell())


def _can_link(file: Path, directory: Path) -> bool:
    """Test a hard link, because equal device numbers are not enough: links cannot cross bind mounts (link(2))."""
    link = directory / "link-test"
    try:
        link.hardlink_to(file)
        link.unlink()
    except OSError:
        return False
    return True
