"""What only the real libraries show: all frames, an exact end, bounded memory; armor, passphrases and signals."""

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

from etcd_dr.adapters.codec import AgeIdentity, EnvelopeDecoder, EnvelopeEncoder, parse_recipients
from etcd_dr.domain.snapshots.manifest import StageFacts
from etcd_dr.errors import DecryptionFailed, SnapshotDamaged, UnsupportedFormat

PLAIN = random.Random(5).randbytes(100_000) + bytes(700_000)
ALICE = pyrage.x25519.Identity.generate()
DECODER = EnvelopeDecoder([AgeIdentity("alice", ALICE)])


def zstd(plain: bytes, **settings: object) -> bytes:
    return zstandard.ZstdCompressor(**settings).compress(plain)


PACKERS: dict[str, Callable[[bytes], bytes]] = {
    "zstd": lambda plain: zstd(plain, write_checksum=True),
    "gzip": gzip.compress,
    "zlib": zlib.compress,
    "bzip2": bz2.compress,
    "xz": lambda plain: lzma.compress(plain, preset=1),
}


def unpacked(name: str, body: bytes, *, limit_bytes: int = 1 << 30, chunk_bytes: int = 10_007) -> bytes:
    out = bytearray()
    chunks = (body[start : start + chunk_bytes] for start in range(0, len(body), chunk_bytes))
    DECODER.decode(chunks, out.extend, stages=(StageFacts(name=name),), subject="a file", limit_bytes=limit_bytes)
    return bytes(out)


@pytest.mark.parametrize("name", PACKERS)
def test_each_format_is_undone_whatever_the_chunks_and_several_members_are_one_file(name: str) -> None:
    pack, body = PACKERS[name], PACKERS[name](PLAIN)

    assert unpacked(name, body) == unpacked(name, body, chunk_bytes=1 << 22) == PLAIN
    assert unpacked(name, pack(PLAIN[-3_000:]), chunk_bytes=1) == PLAIN[-3_000:]
    assert unpacked(name, pack(b"first ") + pack(b"second")) == b"first second"


def test_skippable_zstd_frames_are_skipped() -> None:
    """pzstd and seekable zstd put frames of their own between and behind the data."""
    skippable = struct.pack("<II", 0x184D2A50, 5) + b"index"

    assert unpacked("zstd", skippable + zstd(PLAIN) + skippable) == PLAIN


@pytest.mark.parametrize("name", PACKERS)
def test_file_that_is_cut_followed_changed_or_an_error_page_is_damage(name: str) -> None:
    short, body = PACKERS[name](PLAIN[:5_000]), PACKERS[name](PLAIN)
    cut = [short[:size] for size in (*range(0, len(short), 97), len(short) - 1)]
    flipped = body[:50_000] + bytes([body[50_000] ^ 4]) + body[50_001:]

    for spoiled in (*cut, body + b"x", body + b"other bytes" * 1_000, flipped, b"<html>503 Unavailable</html>" * 50):
        with pytest.raises(SnapshotDamaged) as caught:
            unpacked(name, spoiled)
        assert caught.value.subject == "a file"


@pytest.mark.parametrize(
    ("name", "size_mib", "most_mib"),
    [("zstd", 256, 160), ("gzip", 24, 16), ("zlib", 24, 16), ("bzip2", 24, 16), ("xz", 24, 16)],
)
def test_a_bomb_is_refused_at_the_limit_with_little_memory(name: str, size_mib: int, most_mib: int) -> None:
    """A small file that stands for very much costs neither disk nor memory beyond the limit."""
    body = PACKERS[name](bytes(size_mib << 20))
    limit = 4 << 20

    tracemalloc.start()
    with pytest.raises(SnapshotDamaged) as caught:
        unpacked(name, body, limit_bytes=limit, chunk_bytes=1 << 20)
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()

    assert caught.value.context["limit_bytes"] == limit
    assert peak < most_mib << 20


def test_a_window_too_large_is_refused_by_name() -> None:
    """A frame that would need gigabytes to decode is not tried; the stock program is named."""
    settings = zstandard.ZstdCompressionParameters.from_level(1, window_log=29)
    compressor = zstandard.ZstdCompressor(compression_params=settings).compressobj()
    body = compressor.compress(PLAIN) + compressor.flush()

    with pytest.raises(UnsupportedFormat, match="window"):
        unpacked("zstd", body)


def test_a_dictionary_is_refused_by_name() -> None:
    """Without its dictionary such a frame cannot be read, and it is not damaged either."""
    samples = [b"/registry/pods/%d " % number * 20 for number in range(3_000)]
    body = zstd(samples[5] * 9, dict_data=zstandard.train_dictionary(4_000, samples))

    with pytest.raises(UnsupportedFormat, match="dictionary"):
        unpacked("zstd", body)


@pytest.mark.parametrize("chunk_bytes", [7, 10_007])
@pytest.mark.parametrize("name", ["gzip", "xz", "bzip2"])
def test_zeros_behind_the_end_are_no_damage(name: str, chunk_bytes: int) -> None:
    """Tapes and `dd` fill up a block; other bytes are still refused."""
    packed = PACKERS[name](PLAIN[:3_000])

    assert unpacked(name, packed + bytes(512), chunk_bytes=chunk_bytes) == PLAIN[:3_000]
    with pytest.raises(SnapshotDamaged):
        unpacked(name, packed + bytes(512) + b"more", chunk_bytes=chunk_bytes)


BLOCK = random.Random(11).randbytes(1 << 20)


class Stopped(Exception):
    """What a handler of SIGTERM may raise."""


@pytest.fixture
def stop_soon() -> Iterator[None]:
    def handler(*_: object) -> None:
        raise Stopped

    previous = signal.signal(signal.SIGALRM, handler)
    yield
    signal.setitimer(signal.ITIMER_REAL, 0)
    signal.signal(signal.SIGALRM, previous)


@pytest.mark.parametrize("attempt", range(20))
@pytest.mark.parametrize("zstd_level", [1, None], ids=["zstd-and-age", "age"])
def test_the_exception_of_a_signal_handler_comes_through(stop_soon: None, attempt: int, zstd_level: int | None) -> None:
    """A stop that arrives while the library computes ends the encoding as a stop, whenever it comes."""
    encoder = EnvelopeEncoder(zstd_level=zstd_level, recipients=parse_recipients([str(ALICE.to_public())]))

    def until_stopped() -> Iterator[bytes]:
        signal.setitimer(signal.ITIMER_REAL, 0.002 + attempt / 1_000)
        while True:
            yield BLOCK

    with pytest.raises(Stopped):
        encoder.encode(until_stopped(), len)


# What `age --passphrase` writes at the start; making one takes seconds of key stretching.
PASSPHRASE = (
    b"age-encryption.org/v1\n-> scrypt PSoSJgQkIYgRmqfvZEzXoQ 18\n"
    b"AzDN5xHkSlBcfrY2BmJPFVwPZuWrFEbZYPfFjYkmnmY\n"
    b"--- F2MLzDm9zZl0J5CNPx5p5S4t6VNnMbgPLWi9RfPgJjE\n" + BLOCK[:64]
)


def _armored(body: bytes) -> bytes:
    return b"-----BEGIN AGE ENCRYPTED FILE-----\n%b-----END AGE ENCRYPTED FILE-----\n" % b"".join(
        base64.b64encode(body[start : start + 48]) + b"\n" for start in range(0, len(body), 48)
    )


ARMORED = pyrage.encrypt(BLOCK[:100_000], [ALICE.to_public()], armored=True)


def test_armored_files_are_recognised_and_opened() -> None:
    assert unpacked("age", ARMORED) == BLOCK[:100_000]


@pytest.mark.parametrize(
    ("body", "kind", "words"),
    [
        pytest.param(ARMORED[:-30], SnapshotDamaged, None, id="armor that is cut"),
        pytest.param(ARMORED + b"xyz", SnapshotDamaged, None, id="armor that is followed by more"),
        pytest.param(PASSPHRASE, UnsupportedFormat, "passphrase", id="a passphrase, which no identity opens"),
        pytest.param(_armored(PASSPHRASE), UnsupportedFormat, "passphrase", id="a passphrase in armor"),
        *[
            pytest.param(body, SnapshotDamaged, None, id=f"no age file: {body[:9]!r}")
            for body in (b"", b"x", b"hello, this is a text\n" * 9, b"age-encryption.org/v1\n", bytes(9000))
        ],
    ],
)
def test_what_cannot_be_opened_is_refused(body: bytes, kind: type[Exception], words: str | None) -> None:
    with pytest.raises(kind, match=words):
        unpacked("age", body)


def test_unknown_recipients_are_said_to_be_unknown() -> None:
    """A file without a manifest does not tell whose it is: X25519 recipients are anonymous."""
    body = pyrage.encrypt(b"plain", [pyrage.x25519.Identity.generate().to_public()])

    with pytest.raises(DecryptionFailed) as caught:
        unpacked("age", body)

    assert caught.value.context["identities_of"] == "alice"
    assert "unknown recipients" in str(caught.value)


def test_every_damaged_bit_is_found() -> None:
    body = pyrage.encrypt(bytes(70_000), [ALICE.to_public()])
    places = [*range(0, 400, 3), *range(400, len(body), 997), len(body) - 1]

    for place in places:
        spoiled = bytearray(body)
        spoiled[place] ^= 0x10
        with pytest.raises((SnapshotDamaged, DecryptionFailed, UnsupportedFormat)):
            unpacked("age", bytes(spoiled))


@pytest.mark.parametrize("more_bytes", [0, 1], ids=["last chunk full", "last chunk of one byte"])
def test_large_file_is_opened_and_refused_as_a_small_one_is(more_bytes: int) -> None:
    """A changed stanza of another recipient shows in the header's MAC alone."""
    plain, bob = BLOCK + bytes(more_bytes), pyrage.x25519.Identity.generate().to_public()
    body = pyrage.encrypt(plain, [bob, ALICE.to_public()])
    places = (10, 40, body.index(b"\n--- ") + 9, body.index(b"\n--- ") + 50, 500_000, len(body) - 1)
    changed = [body[:at] + (b"B" if body[at] == ord("A") else b"A") + body[at + 1 :] for at in places]

    assert unpacked("age", body) == unpacked("age", _armored(body)) == plain
    for spoiled in (*changed, body[:-1], body[:-17], body + b"x"):
        with pytest.raises((SnapshotDamaged, UnsupportedFormat)):
            unpacked("age", spoiled)
    with pytest.raises(DecryptionFailed):
        unpacked("age", pyrage.encrypt(plain, [bob]))
