"""Decompressing the LZW files of etcd-backup-restore."""

import random

import pytest

from etcd_dr.adapters.codec.envelope import EnvelopeDecoder
from etcd_dr.domain.snapshots.manifest import StageFacts
from etcd_dr.errors import SnapshotDamaged
from fakes.delta_snapshots import compress_lzw, pack_codes


def decompress(data: bytes, *, chunk_bytes: int = 1000) -> list[bytes]:
    chunks = (data[start : start + chunk_bytes] for start in range(0, len(data), chunk_bytes))
    return list(EnvelopeDecoder().decompress(chunks, stage=StageFacts(name="lzw"), subject="file"))


@pytest.mark.parametrize("chunk_bytes", [1, 1000])
def test_data_that_fills_the_table_several_times_is_decompressed(chunk_bytes: int) -> None:
    data = random.Random(1).randbytes(10_000) + b"abc" * 5000

    assert b"".join(decompress(compress_lzw(data), chunk_bytes=chunk_bytes)) == data


def test_highly_compressed_data_is_returned_in_small_pieces() -> None:
    growing_runs = [(code, code.bit_length()) for code in range(258, 2400)]

    pieces = decompress(pack_codes([(256, 9), (0, 9), *growing_runs, (257, 12)]), chunk_bytes=1 << 20)

    assert b"".join(pieces) == bytes(sum(range(len(growing_runs) + 2)))
    assert max(map(len, pieces)) < 1_100_000


@pytest.mark.parametrize("data", [compress_lzw(b"some text")[:-2], b"\x00\xff\xff"], ids=["truncated", "unknown code"])
def test_invalid_data_is_damage(data: bytes) -> None:
    with pytest.raises(SnapshotDamaged):
        decompress(data)
