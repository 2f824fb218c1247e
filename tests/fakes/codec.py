"""A fake encoder and decoder that satisfy the codec contract without the zstd and age libraries.

The stages have their real names, so that manifests are realistic. The `zstd` stage uses zlib. The `age` stage writes a
line with the recipients, the data with every byte inverted, and an end marker. An identity is the same string as its
recipient:

    encoder = FakeEncoder(recipients=("age1alice",))
    decoder = FakeDecoder(identities=("age1alice",))
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator

from etcd_dr.domain.snapshots.manifest import StageFacts
from etcd_dr.errors import DecryptionFailed, IdentityMissing, SnapshotDamaged, UnsupportedFormat
from etcd_dr.ports.codec import Write

_INVERTED = bytes(255 - byte for byte in range(256))
_HEADER = b"fake-age/1 "
_END = b"the end of the fake envelope"


class FakeEncoder:
    def __init__(self, *, compress: bool = True, recipients: tuple[str, ...] = ()) -> None:
        self._compress = compress
        self._recipients = recipients

    @property
    def stages(self) -> tuple[StageFacts, ...]:
        zstd = (StageFacts(name="zstd", parameters={"level": 1}),) if self._compress else ()
        age = (StageFacts(name="age", parameters={"recipients": self._recipients}),) if self._recipients else ()
        return zstd + age

    def encode(self, chunks: Iterator[bytes], write: Write) -> None:
        for chunk in self._encrypted(self._compressed(chunks)):
            write(chunk)

    def _compressed(self, chunks: Iterator[bytes]) -> Iterator[bytes]:
        if not self._compress:
            yield from chunks
            return
        compressor = zlib.compressobj(1)
        for chunk in chunks:
            yield compressor.compress(chunk)
        yield compressor.flush()

    def _encrypted(self, chunks: Iterator[bytes]) -> Iterator[bytes]:
        if not self._recipients:
            yield from chunks
            return
        yield _HEADER + ",".join(self._recipients).encode() + b"\n"
        for chunk in chunks:
            yield chunk.translate(_INVERTED)
        yield _END


class FakeDecoder:
    def __init__(self, identities: tuple[str, ...] = ()) -> None:
        self._identities = identities

    @property
    def has_identities(self) -> bool:
        return bool(self._identities)

    def file_key(self, head: bytes, *, subject: str) -> bytes:
        return head.partition(b"\n")[0]

    def decompress(self, chunks: Iterator[bytes], *, stage: StageFacts, subject: str) -> Iterator[bytes]:
        if stage.name != "zstd":
            raise UnsupportedFormat(
                "the file uses an encoding that this version of etcd-dr does not support", subject=subject
            )
        yield _decompress(b"".join(chunks), subject)

    def decode(
        self,
        chunks: Iterator[bytes],
        write: Write,
        *,
        stages: tuple[StageFacts, ...],
        subject: str,
        limit_bytes: int,
    ) -> None:
        names = [stage.name for stage in stages]
        if set(names) - {"zstd", "age"}:
            raise UnsupportedFormat(
                "the file uses an encoding that this version of etcd-dr does not support", subject=subject
            )
        if "age" in names and not self._identities:
            raise IdentityMissing(
                "the file is encrypted, but no age identity (private key) is configured", subject=subject
            )
        body = b"".join(chunks)
        if "age" in names:
            body = self._decrypt(body, subject)
        if "zstd" in names:
            body = _decompress(body, subject)
        if len(body) > limit_bytes:
            raise SnapshotDamaged(f"the decoded data exceeds the {limit_bytes}-byte limit", subject=subject)
        if body:
            write(body)

    def _decrypt(self, body: bytes, subject: str) -> bytes:
        header, newline, payload = body.partition(b"\n")
        if not header.startswith(_HEADER) or not newline or not payload.endswith(_END):
            raise SnapshotDamaged("the age data is damaged", subject=subject)
        recipients = header.removeprefix(_HEADER).decode(errors="replace").split(",")
        if not set(recipients) & set(self._identities):
            raise DecryptionFailed(
                f"no age identity matches: the file is encrypted to {', '.join(recipients)}", subject=subject
            )
        return payload.removesuffix(_END).translate(_INVERTED)


def decrypt(body: bytes, identity: str) -> bytes:
    """Return the contents of a file that is encrypted without compression."""
    blocks: list[bytes] = []
    stages = (StageFacts(name="age"),)
    FakeDecoder((identity,)).decode(iter([body]), blocks.append, stages=stages, subject="", limit_bytes=len(body))
    return b"".join(blocks)


def _decompress(body: bytes, subject: str) -> bytes:
    decompressor = zlib.decompressobj()
    try:
        data = decompressor.decompress(body)
    except zlib.error as error:
        raise SnapshotDamaged("the zstd data is damaged", subject=subject) from error
    if not decompressor.eof or decompressor.unused_data:
        raise SnapshotDamaged(
            "the zstd data is damaged: unexpected end of file, or unexpected data after the end of the stream",
            subject=subject,
        )
    return data
