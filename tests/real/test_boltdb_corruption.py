"""Every kind of damage to a real snapshot is reported: by the trailer's digest, by the reader, or by both.

The digest covers every byte, so together nothing may pass. What the reader finds without a digest is counted
separately, because a database copied from a data directory has none; `pytest -s` prints both.
"""

from __future__ import annotations

import random
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from etcd_dr.boltdb import examine
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import EtcdGateway, LocalCluster, encoded

PAGE = 4096
TRAILER = 32


def replaced(snapshot: bytes, at: int, new: bytes) -> bytes:
    return snapshot[:at] + new + snapshot[at + len(new) :]


def damaged(snapshot: bytes, *, stride: int) -> Iterator[tuple[str, bytes]]:
    """Yield each kind of damage to every so many pages, with what was done."""
    chance, end = random.Random(3), len(snapshot) - TRAILER

    def flipped(at: int) -> bytes:
        return replaced(snapshot, at, bytes([snapshot[at] ^ 1 << chance.randrange(8)]))

    for page in range(0, end, PAGE * stride):
        other, inside = chance.randrange(0, end, PAGE), page + chance.randrange(1, PAGE - 64)
        ours, theirs = snapshot[page : page + PAGE], snapshot[other : other + PAGE]
        yield "one bit in each page", flipped(page + chance.randrange(PAGE))
        yield "one bit in each page header", flipped(page + chance.randrange(16))
        yield "some bytes zeroed in each page", replaced(snapshot, inside, bytes(chance.randrange(8, 64)))
        yield "each page zeroed", replaced(snapshot, page, bytes(PAGE))
        yield "each page swapped with another", replaced(replaced(snapshot, page, theirs), other, ours)
        yield "each page written over the next", replaced(snapshot, min(page + PAGE, end - PAGE), ours)
        yield "cut at each page boundary", snapshot[:page]
        yield "cut at odd places", snapshot[:inside]
        yield "cut to look like a trailer", snapshot[: page + 512 + TRAILER]
        yield "bytes put in", snapshot[:inside] + b"\0" + snapshot[inside:]
        yield "pages put in", snapshot[:page] + bytes(PAGE) + snapshot[page:]
    for body in (
        *map(flipped, range(end, len(snapshot))),
        snapshot[:end],
        snapshot[:end] + bytes(TRAILER),
        snapshot[:-1],
    ):
        yield "trailer: each byte, cut off, zeroed", body


def real_snapshot(cluster: LocalCluster, tools: StockTools, path: Path, *, keys: int) -> bytes:
    """Take a snapshot with a history: updates, deletions, leases, large values, a compaction, a defrag."""
    randomness = random.Random(3)
    with cluster.gateway() as gateway:
        gateway.call("/v3/lease/grant", {"TTL": "3600", "ID": "7"})
        put_many(gateway, randomness, range(keys))
        revision = gateway.put(b"/large", randomness.randbytes(100_000), lease=7)
        put_many(gateway, randomness, range(0, keys, 3))
        gateway.call("/v3/kv/deleterange", {"key": encoded(b"/keys/0001"), "range_end": encoded(b"/keys/0002")})
        gateway.call("/v3/kv/compaction", {"revision": str(revision), "physical": True})
        tools.etcdctl(cluster, "defrag")
        put_many(gateway, randomness, range(1, keys, 20))
    return tools.save_snapshot(cluster, path).read_bytes()


def put_many(gateway: EtcdGateway, randomness: random.Random, numbers: range) -> None:
    for start in range(0, len(numbers), 100):
        values = {
            b"/keys/%06d" % n: randomness.randbytes(randomness.randrange(600)) for n in numbers[start : start + 100]
        }
        puts = [{"requestPut": {"key": encoded(key), "value": encoded(value)}} for key, value in values.items()]
        gateway.call("/v3/kv/txn", {"success": puts})


def assert_everything_is_reported(snapshot: bytes, *, stride: int) -> None:
    assert examine(snapshot, check_trailer=True).is_intact
    table: defaultdict[str, Counter[str]] = defaultdict(Counter)

    for kind, body in damaged(snapshot, stride=stride):
        if body != snapshot:
            found = examine(body, check_trailer=True)
            by_digest = found.trailer.matches is False or not found.trailer.present
            by_reader = any(not finding.code.startswith("trailer.") for finding in found.findings)
            table[kind].update(tried=1, digest=by_digest, reader=by_reader, missed=not (by_digest or by_reader))

    print(*(f"{kind:<36} {dict(seen)}" for kind, seen in table.items()), sep="\n")
    assert [seen["missed"] for seen in table.values()] == [0] * 12
    assert all(seen["reader"] >= seen["tried"] - 2 for kind, seen in table.items() if kind.startswith("cut"))


def test_every_damage_is_reported(
    fresh_cluster: Callable[..., LocalCluster], stock_tools: StockTools, tmp_path: Path
) -> None:
    snapshot = real_snapshot(fresh_cluster(size=1), stock_tools, tmp_path / "whole.db", keys=1500)

    assert_everything_is_reported(snapshot, stride=12)


@pytest.mark.matrix
@pytest.mark.every_etcd
@pytest.mark.timeout(1800)
def test_every_damage_to_every_page_is_reported(
    fresh_cluster: Callable[..., LocalCluster], stock_tools: StockTools, tmp_path: Path
) -> None:
    snapshot = real_snapshot(fresh_cluster(size=1), stock_tools, tmp_path / "whole.db", keys=4000)

    assert_everything_is_reported(snapshot, stride=1)
