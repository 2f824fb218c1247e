"""What is read of etcd's first API in a member's files: raft snapshots, and requests in the log behind them."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

import pytest
from crc32c import crc32c

from etcd_dr.domain.health.membership import RaftMembers
from etcd_dr.domain.protobuf import encoded_field
from etcd_dr.domain.upgrades.member_records import (
    V2_MARKS,
    RaftSnapshot,
    SnapshotUnreadable,
    V2Request,
    read_raft_snapshot,
    v2_requests,
)
from etcd_dr.domain.write_ahead_log import read_log_file
from fakes.member_log import MemberLogFile, put
from rows import rows

OWN = {"0": {"members": {"1": {"attributes": "{}"}, "8e9e05c52164694d": {}}, "version": "3.5.0"}}
"""What every store has: etcd's own members and version. A mapping is a directory."""
ATTRIBUTES, VERSION = "/0/members/8e9e05c52164694d/attributes", "/0/version"


def node(content: object) -> dict[str, Any]:
    """Return a node of the store as etcd writes it (api/v2store/node.go)."""
    if isinstance(content, Mapping):
        return {"Path": "", "Value": "", "Children": {name: node(each) for name, each in content.items()}}
    return {"Path": "", "Value": content, "Children": None}


def store(content: Mapping[str, object]) -> bytes:
    return json.dumps({"Root": node(content), "CurrentIndex": 7}).encode()


def conf_state(*, voters: tuple[int, ...] = (1,), learners: tuple[int, ...] = ()) -> bytes:
    return b"".join([*(encoded_field(1, each) for each in voters), *(encoded_field(2, each) for each in learners)])


def snapshot(data: bytes, *, raft: bytes = conf_state(), checksum: int | None = None) -> bytes:
    """Return a file `member/snap/*.snap` of term 3, up to entry 900."""
    metadata = encoded_field(1, raft) + encoded_field(2, 900) + encoded_field(3, 3)
    body = (encoded_field(1, data) if data else b"") + encoded_field(2, metadata)
    return encoded_field(1, crc32c(body) if checksum is None else checksum) + encoded_field(2, body)


def test_raft_snapshot_tells_where_it_ends_and_who_is_a_member() -> None:
    """Up to 3.5 this is the member list that counts."""
    found = read_raft_snapshot(snapshot(store(OWN), raft=conf_state(voters=(1, 2), learners=(1 << 63,))))

    assert found == RaftSnapshot(
        900, 3, RaftMembers(frozenset({1, 2}), frozenset({1 << 63})), frozenset({1, 0x8E9E05C52164694D})
    )


def test_raft_snapshot_of_37_has_no_store() -> None:
    """Nothing is said of members then, which is not the same as that there are none."""
    found = read_raft_snapshot(snapshot(b""))

    assert (found.members, found.users_content) == (None, ())


CONTENTS = {
    "none": ({}, ()),
    "an empty root": ({"1": {}}, ()),
    "keys": ({"1": {"skydns": {"com": {}}, "flag": "on"}}, ("/skydns", "/flag")),
    "only the first few": ({"1": {f"k{number}": "" for number in range(9)}}, ("/k0", "/k1", "/k2", "/k3", "/k4")),
    "users are gone": ({"2": {"users": {}, "roles": {}, "enabled": "false"}}, ()),
    "users": ({"2": {"users": {"root": "{}"}, "roles": {}}}, ("/2/users",)),
    "another root": ({"3": {"old": "x"}}, ("/3/old",)),
}


@rows("content, named", CONTENTS)
def test_content_of_users_is_named(content: Mapping[str, object], named: tuple[str, ...]) -> None:
    """3.6 does not start with any of it. The paths are those that the v2 API takes."""
    assert read_raft_snapshot(snapshot(store({**OWN, **content}))).users_content == named


DAMAGED = {
    "empty": b"",
    "zeros": bytes(200),
    "cut off": snapshot(store(OWN))[:-1],
    "another checksum": snapshot(store(OWN), checksum=1),
    "a changed byte": snapshot(store(OWN)).replace(b"8e9e", b"8e9f"),
    "members cut off": snapshot(store(OWN), raft=b"\x0a\xff"),
    "a store without root": snapshot(b"{}"),
    "a store cut off": snapshot(b'{"Root": '),
    "a list": snapshot(b"[]"),
    "boxes in boxes": snapshot(b"[" * 100_000),
    "no text": snapshot(b"\xff\xfe"),
}


@rows("raw", DAMAGED)
def test_damaged_raft_snapshot_is_unreadable(raw: bytes) -> None:
    """etcd goes on with the one before, and so does who asks here: a wrong answer would be believed."""
    with pytest.raises(SnapshotUnreadable):
        read_raft_snapshot(raw)


def request(method: str, path: str = "", *, number: int = 5) -> bytes:
    """Return an etcdserverpb.Request as 3.4 and 3.5 log it: with its number, and with fields that are empty."""
    return encoded_field(1, number) + encoded_field(2, method) + encoded_field(3, path) + encoded_field(4, "")


def found_in(*entries: bytes, behind: int = 0) -> list[V2Request]:
    log = MemberLogFile()
    for each in entries:
        log.entry(each)
    raw = log.sealed()
    return list(v2_requests(raw, read_log_file(raw), behind=behind))


@pytest.mark.parametrize(
    ("method", "path", "is_own"),
    [
        ("PUT", ATTRIBUTES, True),
        ("PUT", VERSION, True),
        ("QGET", "/", False),
        ("PUT", "/1/skydns", False),
        ("DELETE", ATTRIBUTES, False),
        ("PUT", "/0/members/8e9e05c52164694d/raftAttributes", False),
        ("PUT", VERSION + "s", False),
        ("SYNC", "", False),
    ],
)
@pytest.mark.parametrize("is_wrapped", [False, True], ids=["as 3.4", "in a request of v3"])
def test_request_is_own_only_where_36_takes_it(method: str, path: str, *, is_own: bool, is_wrapped: bool) -> None:
    """apply_v2.go, v2ToV3Request: all else ends a member of 3.6 at its start."""
    written = request(method, path)

    found = found_in(encoded_field(2, written) if is_wrapped else written)

    assert found == [V2Request(1, method, path, is_own)]
    assert any(mark in written for mark in V2_MARKS), "files without such a mark are not read at all"


def test_only_requests_behind_the_raft_snapshot_count_in_order() -> None:
    """A start carries out what lies behind it, and nothing else."""
    entries = [request("QGET", f"/{number}") for number in range(5)]

    assert [each.index for each in found_in(*entries, behind=3)] == [4, 5]


def test_requests_of_v3_and_changes_of_members_are_no_requests_of_v2() -> None:
    """Also one whose key reads like a method."""
    log = MemberLogFile()
    log.add(put(b"PUT", b"/1/x"))
    log.entry(request("PUT", "/1/x"), kind=1)
    log.entry(b"")
    log.entry(encoded_field(2, "PATCH"))
    log.entry(b"\x12\xff")
    raw = log.sealed()

    assert list(v2_requests(raw, read_log_file(raw), behind=0)) == []
