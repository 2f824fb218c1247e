"""Fuzzes the parsers for Raft snapshots and v2 requests, which may raise only their documented errors."""

from __future__ import annotations

import json
import random

import pytest
from crc32c import crc32c

from etcd_dr.domain.members.member_records import RaftSnapshotUnreadable, read_raft_snapshot, v2_requests
from etcd_dr.domain.protobuf import encode_field
from etcd_dr.domain.write_ahead_log import ParsedWalFile

MUTANT_COUNT = 800
MEMBERS = {"Children": {"1": {}, "a2": {"Children": None}}}
USERS = {"Children": {"root": {}}}
ROOTS = {"0": {"members": MEMBERS}, "1": {"skydns": {"Value": "x"}}, "2": {"users": USERS}}
STORE = {"Root": {"Children": {name: {"Children": children} for name, children in ROOTS.items()}}}
CONTENT = encode_field(1, json.dumps(STORE)) + encode_field(
    2, encode_field(1, b"\x08\x01\x08\x02\x10\x03") + encode_field(2, 900) + encode_field(3, 3)
)
REQUEST = encode_field(1, 5) + encode_field(2, "PUT") + encode_field(3, "/0/version") + encode_field(4, "3.5.0")
FRAGMENTS = (b"", b"\xff" * 10, b"null", b"[]", b"{}", b'"', b"\x0a\x00", b"\x12\x7f")


def mutate(original: bytes, rng: random.Random) -> bytes:
    """Replace, delete or insert a few bytes."""
    data = bytearray(original)
    for _ in range(rng.randint(1, 3)):
        start = rng.randrange(len(data) + 1)
        end = min(len(data), start + rng.choice((0, 1, 1, 4, 40)))
        data[start:end] = rng.choice((*FRAGMENTS, rng.randbytes(end - start + 1)))
    return bytes(data)


def with_checksum(content: bytes) -> bytes:
    """Return a snapshot file with a valid checksum, so that mutated content reaches the parser."""
    return encode_field(1, crc32c(content)) + encode_field(2, content)


def test_mutated_raft_snapshot_is_parsed_or_rejected() -> None:
    accepted_count = 0
    for number in range(MUTANT_COUNT):
        rng = random.Random(number)
        raw = with_checksum(mutate(CONTENT, rng)) if rng.random() < 0.8 else mutate(with_checksum(CONTENT), rng)
        try:
            snapshot = read_raft_snapshot(raw)
        except RaftSnapshotUnreadable:
            continue
        accepted_count += 1
        assert all(isinstance(path, str) for path in snapshot.user_paths), number
    assert 0 < accepted_count < MUTANT_COUNT


def test_mutated_request_is_parsed_or_skipped() -> None:
    for number in range(MUTANT_COUNT):
        rng = random.Random(number)
        original = REQUEST if rng.random() < 0.5 else encode_field(2, REQUEST)
        raw = mutate(original, rng)
        requests = list(v2_requests(raw, ParsedWalFile([(7, 0, len(raw))]), after_index=0))
        assert all(request.index == 7 and request.method for request in requests), number


@pytest.mark.parametrize(
    "content",
    [
        pytest.param(encode_field(1, b'{"Root":' * 100_000), id="deeply nested unterminated JSON"),
        pytest.param(
            encode_field(1, b'{"Root":{"Children":' * 40_000 + b"{}" + b"}}" * 40_000), id="deeply nested JSON"
        ),
        pytest.param(encode_field(1, b"1" * 1_000_000), id="very long JSON number"),
        pytest.param(b"\x08" + b"\xff" * 500_000, id="unterminated varint"),
    ],
)
def test_rejects_large_invalid_input(content: bytes) -> None:
    """A parser with quadratic complexity would exceed the test timeout."""
    with pytest.raises(RaftSnapshotUnreadable):
        read_raft_snapshot(with_checksum(content))


def test_repeated_voter_is_counted_once() -> None:
    content = encode_field(2, encode_field(1, b"\x08\x01" * 200_000))

    assert read_raft_snapshot(with_checksum(content)).raft.voters == {1}
