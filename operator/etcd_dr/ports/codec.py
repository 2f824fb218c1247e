"""Protocols for compressing, encrypting and decoding snapshot streams."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Protocol

from etcd_dr.domain.snapshots.manifest import StageFacts

Write = Callable[[bytes], object]


class Encoder(Protocol):
    """Compresses and then encrypts a stream.

    - Each call makes one pass from `chunks` to `write` in constant memory. This matches the API of the age library, so
      it needs no thread or pipe.
    - Output chunks are at most a few MiB, and their boundaries are arbitrary.
    - Exceptions from `chunks`, `write` or a signal handler, including KeyboardInterrupt, propagate unchanged.
    - All methods are thread-safe.
    """

    @property
    def stages(self) -> tuple[StageFacts, ...]:
        """The stages that `encode` applies, in order, as recorded in the manifest.

        The tuple is empty if the data is stored unchanged.
        """

    def encode(self, chunks: Iterator[bytes], write: Write) -> None:
        """Encode the chunks and pass the output to `write`."""


class Decoder(Protocol):
    """Decrypts and decompresses a stream, with the same streaming and threading guarantees as `Encoder`."""

    @property
    def has_identities(self) -> bool:
        """Whether any private key is available for decryption."""

    def file_key(self, head: bytes, *, subject: str) -> bytes:
        """Return the age file key of the encrypted object whose first bytes are `head`.

        The key decrypts only that object. Raises UnsupportedFormat if none of the available identities can export the
        key. In that case, `decode` may still be able to decrypt the object.
        """

    def decompress(self, chunks: Iterator[bytes], *, stage: StageFacts, subject: str) -> Iterator[bytes]:
        """Decompress `chunks` and yield the output, without buffering it or limiting its size.

        If a chunk cannot be decompressed, the output of all earlier chunks is yielded before SnapshotDamaged or
        UnsupportedFormat is raised.
        """

    def decode(
        self,
        chunks: Iterator[bytes],
        write: Write,
        *,
        stages: tuple[StageFacts, ...],
        subject: str,
        limit_bytes: int,
    ) -> None:
        """Decode `stages` in reverse order, and pass at most `limit_bytes` of output to `write`.

        For a committed snapshot, the limit is the manifest's `database.size_bytes`. The supported stages are `zstd` and
        `age`, plus `gzip`, `zlib`, `xz`, `bzip2` and `lzw` for files from other tools. `subject` identifies the object
        in errors. Discard the output after any of these errors:

        - IdentityMissing or DecryptionFailed, if no identity is available or none matches.
        - SnapshotDamaged, if the data is corrupt, is truncated, has trailing bytes or exceeds the limit.
        - UnsupportedFormat, if this release cannot decode a stage.
        """
