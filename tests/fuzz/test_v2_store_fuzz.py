"""Bent raft snapshots and v2 requests: each is read, or ends in the error that is documented."""

from __future__ import annotations

import json
import random

import pytest
from crc32c import crc32c

from etcd_dr.domain.members.member_records import RaftSnapshotUnreadable, read_raft_snapshot, v2_requests
from etcd_dr.domain.protobuf import encode_field
from etcd_dr.domain.write_ahead_log import ParsedWalFile

MUTANTS = 800
MEMBERS, USERS = {"Children": {"1": {}, "a2": {"Children": None}}}, {"Children": {"root": {}}}
ROOTS = {"0": {"members": MEMBERS}, "1": {"skydns": {"Value": "x"}}, "2": {"users": USERS}}
STORE = {"Root": {"Children": {name: {"Children": children} for name, children in ROOTS.items()}}}
CONTENT = encode_field(1, json.dumps(STORE)) + encode_field(
    2, encode_field(1, b"\x08\x01\x08\x02\x10\x03") + encode_field(2, 900) + encode_field(3, 3)
)
REQUEST = encode_field(1, 5) + encode_field(2, "PUT") + encode_field(3, "/0/version") + encode_field(4, "3.5.0")
ODD = (b"", b"\xff" * 10, b"null", b"[]", b"{}", b'"', b"\x0a\x00", b"\x12\x7f")


def bent(whole: bytes, chance: random.Random) -> bytes:
    """Return the bytes with a few of them changed, cut out or put in."""
    data = bytearray(whole)
    for _ in range(chance.randint(1, 3)):
        begin = chance.randrange(len(data) + 1)
        end = min(len(data), begin + chance.choice((0, 1, 1, 4, 40)))
        data[begin:end] = chance.choice((*ODD, chance.randbytes(end - begin + 1)))
    return bytes(data)


def sealed(content: bytes) -> bytes:
    """Return a file with the right checksum, which alone would keep every mutant away."""
    return encode_field(1, crc32c(content)) + encode_field(2, content)


def test_bent_raft_snapshots_are_read_or_unreadable() -> None:
    read = 0
    for number in range(MUTANTS):
        chance = random.Random(number)
        raw = sealed(bent(CONTENT, chance)) if chance.random() < 0.8 else bent(sealed(CONTENT), chance)
        try:
            found = read_raft_snapshot(raw)
        except RaftSnapshotUnreadable:
            continue
        read += 1
        assert all(isinstance(path, str) for path in found.user_paths), number
    assert 0 < read < MUTANTS


def test_bent_requests_are_read_or_passed_over() -> None:
    for number in range(MUTANTS):
        chance = random.Random(number)
        whole = REQUEST if chance.random() < 0.5 else encode_field(2, REQUEST)
        raw = bent(whole, chance)
        found = list(v2_requests(raw, ParsedWalFile([(7, 0, len(raw))]), after_index=0))
        assert all(each.index == 7 and each.method for each in found), number


@pytest.mark.parametrize(
    "content",
    [
        pytest.param(encode_field(1, b'{"Root":' * 100_000), id="unclosed boxes"),
        pytest.param(encode_field(1, b'{"Root":{"Children":' * 40_000 + b"{}" + b"}}" * 40_000), id="closed boxes"),
        pytest.param(encode_field(1, b"1" * 1_000_000), id="a long number"),
        pytest.param(b"\x08" + b"\xff" * 500_000, id="an endless number"),
    ],
)
def test_large_nonsense_is_unreadable(content: bytes) -> None:
    """Work that grew with the square of such a size would not end within the test's time limit."""
    with pytest.raises(RaftSnapshotUnreadable):
        read_raft_snapshot(sealed(content))


def test_voter_that_is_named_again_and_again_is_one() -> None:
    content = encode_field(2, encode_field(1, b"\x08\x01" * 200_000))

    assert read_raft_snapshot(sealed(content)).raft.voters == {1}
