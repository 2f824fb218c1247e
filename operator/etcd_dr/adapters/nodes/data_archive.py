"""Builds the tar stream that transfers a data directory to a node (see `scripts.RECEIVE`).

The archive ends with the SHA-256 digests of its files, which the node verifies before it installs the data.

If the node already has the source database, the archive contains only the database blocks that differ from the
source. Block checksums are used only to find those blocks. The node still verifies the digest of the entire database.
"""

from __future__ import annotations

import hashlib
import io
import os
import tarfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby
from pathlib import Path
from typing import Any

from etcd_dr.adapters.fetcher import BLOCK_BYTES, checksum
from etcd_dr.adapters.nodes import scripts
from etcd_dr.adapters.programs import StdinFeed, Write
from etcd_dr.domain.database import MEMBER_DATABASE_PATH

_READ_BYTES = 1 << 20
_MAX_BLOCKS_PER_CHUNK = 64


@dataclass(frozen=True, slots=True)
class DatabaseDelta:
    """A block-level diff from a snapshot to the restored database, plus the database's hex SHA-256 digest."""

    blocks: Sequence[int]
    digest: str


def archive_feed(source: Path, delta: DatabaseDelta | None = None) -> StdinFeed:
    """Return a callable that streams the directory as a tar archive."""

    def write_archive(write: Write) -> None:
        # Avoid tarfile's stream mode ("w|"), which copies its buffer on every write.
        with tarfile.TarFile(
            fileobj=_TarOutput(write), mode="w", format=tarfile.GNU_FORMAT, copybufsize=_READ_BYTES
        ) as archive:
            digests = []
            sizes = []
            for directory, subdirectories, files in os.walk(source):
                subdirectories.sort()
                relative_dir = Path(directory).relative_to(source)
                entry = tarfile.TarInfo(str(relative_dir))
                entry.type = tarfile.DIRTYPE
                entry.mode = 0o700
                archive.addfile(entry)
                for name in sorted(files):
                    if delta is not None and relative_dir / name == Path(MEMBER_DATABASE_PATH):
                        for number, chunk in _read_chunks(source / MEMBER_DATABASE_PATH, delta.blocks):
                            archive.addfile(
                                _file_entry(f"{scripts.CHUNK_PREFIX}{number}", len(chunk)), io.BytesIO(chunk)
                            )
                        digests.append(f"{delta.digest}  ./{MEMBER_DATABASE_PATH}\n")
                        continue
                    with Path(directory, name).open("rb") as file:
                        size = os.fstat(file.fileno()).st_size
                        content_size = _size_without_padding(file, size) if name.endswith(".wal") else size
                        reader = _HashingTarSource(file)
                        archive.addfile(_file_entry(str(relative_dir / name), content_size), reader)
                    digests.append(f"{reader.digest.hexdigest()}  ./{relative_dir / name}\n")
                    if content_size < size:
                        sizes.append(f"{size} ./{relative_dir / name}\n")
            for name, lines in ((scripts.SIZES_FILE, sizes), (scripts.DIGESTS_FILE, digests)):
                listing = "".join(lines).encode()
                archive.addfile(_file_entry(name, len(listing)), io.BytesIO(listing))

    return write_archive


def _read_chunks(path: Path, blocks: Sequence[int]) -> Iterator[tuple[int, bytes]]:
    """Read the given blocks of a file, and yield them in chunks as (first block number, contents) pairs.

    Adjacent blocks are combined into one chunk, because the receiving node starts a process for each chunk.
    """

    def chunk_key(indexed_block: tuple[int, int]) -> tuple[int, int]:
        index, number = indexed_block
        # The difference between block number and index is constant within a run of adjacent blocks.
        return number - index, number // _MAX_BLOCKS_PER_CHUNK

    runs = groupby(enumerate(blocks), key=chunk_key)
    with path.open("rb") as file:
        for _, run in runs:
            numbers = [number for _, number in run]
            file.seek(numbers[0] * BLOCK_BYTES)
            yield numbers[0], file.read(len(numbers) * BLOCK_BYTES)


def compute_checksums(path: Path) -> tuple[list[bytes], str]:
    """Return the checksum of each block and the SHA-256 digest of the entire file."""
    checksums = []
    digest = hashlib.sha256()
    with path.open("rb") as file:
        while block := file.read(BLOCK_BYTES):
            checksums.append(checksum(block))
            digest.update(block)
    return checksums, digest.hexdigest()


def _size_without_padding(file: io.BufferedReader, size: int) -> int:
    """Return the file's size without trailing all-zero blocks, and rewind the file."""
    end = size
    while end > 0:
        start = (end - 1) // _READ_BYTES * _READ_BYTES
        file.seek(start)
        if file.read(end - start) != bytes(end - start):
            break
        end = start
    file.seek(0)
    return end


def _file_entry(name: str, size: int) -> tarfile.TarInfo:
    entry = tarfile.TarInfo(name)
    entry.size = size
    entry.mode = 0o600
    return entry


class _HashingTarSource:
    def __init__(self, file: io.BufferedReader) -> None:
        self._file = file
        self.digest = hashlib.sha256()

    def read(self, size: int = -1) -> bytes:
        chunk = self._file.read(size)
        self.digest.update(chunk)
        return chunk


class _TarOutput(io.RawIOBase):
    def __init__(self, write: Write) -> None:
        self._write = write
        self._written = 0

    def tell(self) -> int:
        return self._written

    def write(self, chunk: Any) -> int:
        self._write(chunk)
        self._written += len(chunk)
        return len(chunk)
