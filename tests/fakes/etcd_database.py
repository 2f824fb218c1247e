"""Builds the database file of a fake member, with keys, members, users and leases.

    database = EtcdDatabase()
    database.put(b"/registry/pods/a", b"...")
    database.compact(database.revision)
    member.database = database.to_bytes()

The file has the buckets and records of etcd 3.5, and no freelist (NoFreelistSync).
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache, lru_cache

from etcd_dr.domain.cluster import Member, format_etcd_id
from fakes.bolt_file import BoltFile, Shape
from fakes.etcd_history import EtcdHistory, Record, number_field, text_field

_PLACEHOLDER_MEMBER = Member(0x8E9E05C52164694D, "m1", ("https://m1.example:2380",), ("https://m1.example:2379",))


@dataclass
class EtcdDatabase(EtcdHistory):
    members: tuple[Member, ...] = ()
    """The stored member list. If empty, the file lists one placeholder member."""
    raft: Mapping[str, Sequence[int]] | None = None
    """The raft configuration: member IDs under the keys `voters` and `learners`."""
    users: dict[str, bytes] = field(default_factory=dict)
    """Password hashes by user name. If there are any users, authentication is enabled."""
    leases: tuple[int, ...] = ()
    downgrade_to: str = ""
    """The target version of a downgrade that is in progress."""
    restored_at: int = -10
    """The revision at which the raft log starts. It is positive after a restore."""

    @classmethod
    def with_keys(cls, count: int, *, value_bytes: int = 100) -> EtcdDatabase:
        """Return a database with `count` Kubernetes-style keys and distinct values."""
        return _build_database(count, value_bytes).copy()

    @property
    def applied_index(self) -> int:
        """The index of the last applied raft entry."""
        return self.revision - self.restored_at

    def to_bytes(self, *, transaction: int = 40) -> bytes:
        """Return the contents of the database file, without a snapshot's trailing checksum."""
        others = tuple((name, tuple(bucket.items())) for name, bucket in self._other_buckets().items())
        return _serialize(tuple(self.records), others, transaction)

    def _other_buckets(self) -> dict[bytes, dict[bytes, bytes]]:
        buckets = super()._other_buckets()
        buckets[b"meta"] |= {b"consistent_index": self.applied_index.to_bytes(8), b"term": (3).to_bytes(8)}
        buckets[b"members"] = {
            format_etcd_id(member.id).encode(): _member_json(member) for member in self.members or [_PLACEHOLDER_MEMBER]
        }
        buckets[b"lease"] = {lease.to_bytes(8): number_field(1, lease) + number_field(2, 15) for lease in self.leases}
        buckets[b"auth"] = {b"authRevision": (1).to_bytes(8)} | ({b"authEnabled": b"\x01"} if self.users else {})
        buckets[b"authUsers"] = {
            name.encode(): text_field(1, name.encode()) + text_field(2, password) + text_field(3, b"root")
            for name, password in self.users.items()
        }
        if self.raft is not None:
            buckets[b"meta"][b"confState"] = json.dumps({**self.raft, "auto_leave": False}).encode()
        if self.downgrade_to:
            downgrade = {"target-version": self.downgrade_to, "enabled": True}
            buckets[b"cluster"][b"downgrade"] = json.dumps(downgrade).encode()
        return buckets


# Cached because hundreds of tests build the same few databases.
@cache
def _build_database(count: int, value_bytes: int) -> EtcdDatabase:
    database = EtcdDatabase()
    for number in range(count):
        database.put(b"/registry/pods/default/pod-%06d" % number, (b"value-%d-" % number * value_bytes)[:value_bytes])
    return database


@lru_cache(maxsize=64)
def _serialize(
    records: tuple[Record, ...], others: tuple[tuple[bytes, tuple[tuple[bytes, bytes], ...]], ...], txid: int
) -> bytes:
    content = {name: dict(pairs) for name, pairs in others} | {
        b"key": {record.revision_key: record.stored for record in records}
    }
    return BoltFile(content, Shape(inline=False, branch_children=1000, txid=txid)).raw()


def _member_json(member: Member) -> bytes:
    document = {"id": member.id, "peerURLs": member.peer_urls, "name": member.name, "clientURLs": member.client_urls}
    return json.dumps(document | ({"isLearner": True} if member.is_learner else {})).encode()
