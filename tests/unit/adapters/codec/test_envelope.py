"""Tests the codec with the real compression and age libraries: framing, corruption, memory use and signals."""

from __future__ import annotations

import base64
import bz2
import gzip
import lzma
import random
import signal
import struct
import tracemalloc
import zlib
from collections.abc import Callable, Iterator

import pyrage
import pytest
import zstandard

from etcd_dr.adapters.codec.age import AgeIdentity, parse_recipients
from etcd_dr.adapters.codec.envelope import EnvelopeDecoder, EnvelopeEncoder
from etcd_dr.domain.snapshots.manifest import StageFacts
from etcd_dr.errors import DecryptionFailed, SnapshotDamaged, UnsupportedFormat

PLAINTEXT = random.Random(5).randbytes(100_000) + bytes(700_000)
ALICE = pyrage.x25519.Identity.generate()
DECODER = EnvelopeDecoder([AgeIdentity("alice", ALICE)])


def zstd(plaintext: bytes, **settings: object) -> bytes:
    return zstandard.ZstdCompressor(**settings).compress(plaintext)


COMPRESSORS: dict[str, Callable[[bytes], bytes]] = {
    "zstd": lambda plaintext: zstd(plaintext, write_checksum=True),
    "gzip": gzip.compress,
    "zlib": zlib.compress,
    "bzip2": bz2.compress,
    "xz": lambda plaintext: lzma.compress(plaintext, preset=1),
}


def decode(stage: str, body: bytes, *, limit_bytes: int = 1 << 30, chunk_bytes: int = 10_007) -> bytes:
    output = bytearray()
    chunks = (body[start : start + chunk_bytes] for start in range(0, len(body), chunk_bytes))
    DECODER.decode(chunks, output.extend, stages=(StageFacts(name=stage),), subject="a file", limit_bytes=limit_bytes)
    return bytes(output)


@pytest.mark.parametrize("stage", COMPRESSORS)
def test_decompresses_any_chunk_size_and_concatenated_streams(stage: str) -> None:
    compress = COMPRESSORS[stage]
    body = compress(PLAINTEXT)

    assert decode(stage, body) == decode(stage, body, chunk_bytes=1 << 22) == PLAINTEXT
    assert decode(stage, compress(PLAINTEXT[-3_000:]), chunk_bytes=1) == PLAINTEXT[-3_000:]
    assert decode(stage, compress(b"first ") + compress(b"second")) == b"first second"


def test_skippable_zstd_frames_are_skipped() -> None:
    """pzstd and seekable zstd insert metadata frames between and after the data frames."""
    skippable = struct.pack("<II", 0x184D2A50, 5) + b"index"

    assert decode("zstd", skippable + zstd(PLAINTEXT) + skippable) == PLAINTEXT


@pytest.mark.parametrize("stage", COMPRESSORS)
def test_rejects_truncation_trailing_data_bit_flips_and_error_pages(stage: str) -> None:
    short = COMPRESSORS[stage](PLAINTEXT[:5_000])
    body = COMPRESSORS[stage](PLAINTEXT)
    truncated = [short[:size] for size in (*range(0, len(short), 97), len(short) - 1)]
    flipped = body[:50_000] + bytes([body[50_000] ^ 4]) + body[50_001:]

    for corrupted in (
        *truncated,
        body + b"x",
        body + b"other bytes" * 1_000,
        flipped,
        b"<html>503 Unavailable</html>" * 50,
    ):
        with pytest.raises(SnapshotDamaged) as raised:
            decode(stage, corrupted)
        assert raised.value.subject == "a file"


@pytest.mark.parametrize(
    ("stage", "size_mib", "max_memory_mib"),
    [("zstd", 256, 160), ("gzip", 24, 16), ("zlib", 24, 16), ("bzip2", 24, 16), ("xz", 24, 16)],
)
def test_rejects_a_decompression_bomb_with_bounded_memory(stage: str, size_mib: int, max_memory_mib: int) -> None:
    body = COMPRESSORS[stage](bytes(size_mib << 20))
    limit = 4 << 20

    tracemalloc.start()
    with pytest.raises(SnapshotDamaged) as raised:
        decode(stage, body, limit_bytes=limit, chunk_bytes=1 << 20)
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()

    assert raised.value.context["limit_bytes"] == limit
    assert peak < max_memory_mib << 20


def test_reports_an_oversized_zstd_window_as_unsupported() -> None:
    """Decoding such a frame could take gigabytes of memory."""
    settings = zstandard.ZstdCompressionParameters.from_level(1, window_log=29)
    compressor = zstandard.ZstdCompressor(compression_params=settings).compressobj()
    body = compressor.compress(PLAINTEXT) + compressor.flush()

    with pytest.raises(UnsupportedFormat, match="window"):
        decode("zstd", body)


def test_reports_a_zstd_dictionary_as_unsupported() -> None:
    """The frame is unreadable without its dictionary, but it is not damaged."""
    samples = [b"/registry/pods/%d " % number * 20 for number in range(3_000)]
    body = zstd(samples[5] * 9, dict_data=zstandard.train_dictionary(4_000, samples))

    with pytest.raises(UnsupportedFormat, match="dictionary"):
        decode("zstd", body)


@pytest.mark.parametrize("chunk_bytes", [7, 10_007])
@pytest.mark.parametrize("stage", ["gzip", "xz", "bzip2"])
def test_accepts_only_zeros_as_trailing_padding(stage: str, chunk_bytes: int) -> None:
    """Tape drives and `dd` pad the last block with zeros."""
    compressed = COMPRESSORS[stage](PLAINTEXT[:3_000])

    assert decode(stage, compressed + bytes(512), chunk_bytes=chunk_bytes) == PLAINTEXT[:3_000]
    with pytest.raises(SnapshotDamaged):
        decode(stage, compressed + bytes(512) + b"more", chunk_bytes=chunk_bytes)


BLOCK = random.Random(11).randbytes(1 << 20)


class Stopped(Exception):
    """An exception that a SIGTERM handler might raise."""


@pytest.fixture
def raise_on_alarm() -> Iterator[None]:
    def handler(*_: object) -> None:
        raise Stopped

    previous = signal.signal(signal.SIGALRM, handler)
    yield
    signal.setitimer(signal.ITIMER_REAL, 0)
    signal.signal(signal.SIGALRM, previous)


@pytest.mark.parametrize("attempt", range(20))
@pytest.mark.parametrize("zstd_level", [1, None], ids=["zstd-and-age", "age"])
def test_propagates_an_exception_from_a_signal_handler(
    raise_on_alarm: None, attempt: int, zstd_level: int | None
) -> None:
    """Each attempt delivers the signal at a different time, so that some signals interrupt native code."""
    encoder = EnvelopeEncoder(zstd_level=zstd_level, recipients=parse_recipients([str(ALICE.to_public())]))

    def until_stopped() -> Iterator[bytes]:
        signal.setitimer(signal.ITIMER_REAL, 0.002 + attempt / 1_000)
        while True:
            yield BLOCK

    with pytest.raises(Stopped):
        encoder.encode(until_stopped(), len)


# The start of a file from `age --passphrase`. It is hardcoded because key derivation takes seconds.
PASSPHRASE_ENCRYPTED = (
    b"age-encryption.org/v1\n-> scrypt PSoSJgQkIYgRmqfvZEzXoQ 18\n"
    b"AzDN5xHkSlBcfrY2BmJPFVwPZuWrFEbZYPfFjYkmnmY\n"
    b"--- F2MLzDm9zZl0J5CNPx5p5S4t6VNnMbgPLWi9RfPgJjE\n" + BLOCK[:64]
)


def armor(body: bytes) -> bytes:
    return b"-----BEGIN AGE ENCRYPTED FILE-----\n%b-----END AGE ENCRYPTED FILE-----\n" % b"".join(
        base64.b64encode(body[start : start + 48]) + b"\n" for start in range(0, len(body), 48)
    )


ARMORED = pyrage.encrypt(BLOCK[:100_000], [ALICE.to_public()], armored=True)


def test_decrypts_an_armored_file() -> None:
    assert decode("age", ARMORED) == BLOCK[:100_000]


@pytest.mark.parametrize(
    ("body", "error_type", "message"),
    [
        pytest.param(ARMORED[:-30], SnapshotDamaged, None, id="truncated armor"),
        pytest.param(ARMORED + b"xyz", SnapshotDamaged, None, id="data after the armor"),
        pytest.param(PASSPHRASE_ENCRYPTED, UnsupportedFormat, "passphrase", id="encrypted with a passphrase"),
        pytest.param(
            armor(PASSPHRASE_ENCRYPTED), UnsupportedFormat, "passphrase", id="armored and encrypted with a passphrase"
        ),
        pytest.param(b"", SnapshotDamaged, None, id="empty"),
        pytest.param(b"x", SnapshotDamaged, None, id="single byte"),
        pytest.param(b"hello, this is a text\n" * 9, SnapshotDamaged, None, id="text"),
        pytest.param(b"age-encryption.org/v1\n", SnapshotDamaged, None, id="version line only"),
        pytest.param(bytes(9000), SnapshotDamaged, None, id="zeros"),
    ],
)
def test_rejects_an_invalid_or_unsupported_age_file(
    body: bytes, error_type: type[Exception], message: str | None
) -> None:
    with pytest.raises(error_type, match=message):
        decode("age", body)


def test_decryption_error_reports_that_the_recipients_are_unknown() -> None:
    """X25519 stanzas are anonymous, so only a manifest can identify the recipients."""
    body = pyrage.encrypt(b"plain", [pyrage.x25519.Identity.generate().to_public()])

    with pytest.raises(DecryptionFailed) as raised:
        decode("age", body)

    assert raised.value.context["identities_of"] == "alice"
    assert "unknown recipients" in str(raised.value)


def test_detects_bit_flips_throughout_an_age_file() -> None:
    body = pyrage.encrypt(bytes(70_000), [ALICE.to_public()])
    offsets = [*range(0, 400, 3), *range(400, len(body), 997), len(body) - 1]

    for offset in offsets:
        corrupted = bytearray(body)
        corrupted[offset] ^= 0x10
        with pytest.raises((SnapshotDamaged, DecryptionFailed, UnsupportedFormat)):
            decode("age", bytes(corrupted))


@pytest.mark.parametrize("extra_bytes", [0, 1], ids=["last chunk full", "last chunk of one byte"])
def test_decrypts_and_authenticates_a_large_age_file(extra_bytes: int) -> None:
    """Only the header MAC reveals a change to another recipient's stanza."""
    plaintext = BLOCK + bytes(extra_bytes)
    bob = pyrage.x25519.Identity.generate().to_public()
    body = pyrage.encrypt(plaintext, [bob, ALICE.to_public()])
    offsets = (10, 40, body.index(b"\n--- ") + 9, body.index(b"\n--- ") + 50, 500_000, len(body) - 1)
    changed = [body[:offset] + (b"B" if body[offset] == ord("A") else b"A") + body[offset + 1 :] for offset in offsets]

    assert decode("age", body) == decode("age", armor(body)) == plaintext
    for corrupted in (*changed, body[:-1], body[:-17], body + b"x"):
        with pytest.raises((SnapshotDamaged, UnsupportedFormat)):
            decode("age", corrupted)
    with pytest.raises(DecryptionFailed):
        decode("age", pyrage.encrypt(plaintext, [bob]))
