"""A keyspace with the members, users and leases of its database: the file that a fake member sends.

    database = EtcdDatabase()
    database.put(b"/registry/pods/a", b"...")
    database.compact(database.revision)
    member.database = database.to_bytes()

It has the buckets and records of 3.5, and no freelist (NoFreelistSync).
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache, lru_cache

from etcd_dr.domain.cluster import Member, format_etcd_id
from fakes.bolt_file import BoltFile, Shape
from fakes.etcd_history import EtcdHistory, Record, number_field, text_field

_OF_NO_CLUSTER = Member(0x8E9E05C52164694D, "m1", ("https://m1.example:2380",), ("https://m1.example:2379",))


@dataclass
class EtcdDatabase(EtcdHistory):
    members: tuple[Member, ...] = ()
    """Its own member list, where a test needs more than one member of no cluster."""
    raft: Mapping[str, Sequence[int]] | None = None
    """The ids of `voters` and `learners` that raft counts."""
    users: dict[str, bytes] = field(default_factory=dict)
    """Hashes of passwords by user. With any, the database asks for a login."""
    leases: tuple[int, ...] = ()
    downgrade_to: str = ""
    """The target of a downgrade that was enabled and has not ended."""
    restored_at: int = -10
    """The revision at which its raft log begins: above 0 after a restore."""

    @classmethod
    def of_keys(cls, count: int, *, value_bytes: int = 100) -> EtcdDatabase:
        """Return a database with so many keys as Kubernetes has them; values do not compress too well."""
        return _of_keys(count, value_bytes).copy()

    @property
    def entries(self) -> int:
        """How far its log was applied."""
        return self.revision - self.restored_at

    def to_bytes(self) -> bytes:
        """Return the database as a snapshot stream carries it, without a trailer."""
        others = tuple((name, tuple(bucket.items())) for name, bucket in self._other_buckets().items())
        return _laid_out(tuple(self.records), others)

    def _other_buckets(self) -> dict[bytes, dict[bytes, bytes]]:
        found = super()._other_buckets()
        found[b"meta"] |= {b"consistent_index": self.entries.to_bytes(8), b"term": (3).to_bytes(8)}
        found[b"members"] = {format_etcd_id(m.id).encode(): _member_json(m) for m in self.members or [_OF_NO_CLUSTER]}
        found[b"lease"] = {lease.to_bytes(8): number_field(1, lease) + number_field(2, 15) for lease in self.leases}
        found[b"auth"] = {b"authRevision": (1).to_bytes(8)} | ({b"authEnabled": b"\x01"} if self.users else {})
        found[b"authUsers"] = {
            name.encode(): text_field(1, name.encode()) + text_field(2, password) + text_field(3, b"root")
            for name, password in self.users.items()
        }
        if self.raft is not None:
            found[b"meta"][b"confState"] = json.dumps({**self.raft, "auto_leave": False}).encode()
        if self.downgrade_to:
            downgrade = {"target-version": self.downgrade_to, "enabled": True}
            found[b"cluster"][b"downgrade"] = json.dumps(downgrade).encode()
        return found


# The same few databases are made for hundreds of tests.
@cache
def _of_keys(count: int, value_bytes: int) -> EtcdDatabase:
    database = EtcdDatabase()
    for number in range(count):
        database.put(b"/registry/pods/default/pod-%06d" % number, (b"value-%d-" % number * value_bytes)[:value_bytes])
    return database


@lru_cache(maxsize=64)
def _laid_out(records: tuple[Record, ...], others: tuple[tuple[bytes, tuple[tuple[bytes, bytes], ...]], ...]) -> bytes:
    content = {name: dict(pairs) for name, pairs in others} | {b"key": {r.revision_key: r.stored for r in records}}
    return BoltFile(content, Shape(inline=False, branch_children=1000, txid=40)).raw()


def _member_json(member: Member) -> bytes:
    said = {"id": member.id, "peerURLs": member.peer_urls, "name": member.name, "clientURLs": member.client_urls}
    return json.dumps(said | ({"isLearner": True} if member.is_learner else {})).encode()
