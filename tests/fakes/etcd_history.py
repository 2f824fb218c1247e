"""A simple reference model of etcd's MVCC key space.

Revisions, compaction and HashKV follow etcd's source (mvcc/kvstore.go, mvcc/key_index.go, mvcc/hash.go), one record at
a time. The model is independent of etcd-dr's database reader, so tests can compare the two.

`buckets` returns the content for `fakes.bolt_file`. FakeCluster stores its keys in this model, and EtcdDatabase extends
it with members and users.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, field, replace
from typing import NamedTuple, Self

import crc32c

MEMBER_ID = 0xA56A0106E4626082
_DELETION = 1


class Record(NamedTuple):
    """One stored revision of one key."""

    main: int
    sub: int
    key: bytes
    is_deletion: bool
    stored: bytes

    @property
    def revision_key(self) -> bytes:
        return revision_key(self.main, self.sub) + (b"t" if self.is_deletion else b"")

    @property
    def event(self) -> bytes:
        """The record encoded as a watch event (mvccpb.Event)."""
        if self.is_deletion:
            return number_field(1, _DELETION) + text_field(2, self.stored + number_field(3, self.main))
        return text_field(2, self.stored)


@dataclass
class EtcdHistory:
    """The stored records in revision order, and the revisions of the last scheduled and finished compactions."""

    revision: int = 1
    scheduled_compaction: int | None = None
    finished_compaction: int | None = None
    records: list[Record] = field(default_factory=list)
    _generations: dict[bytes, tuple[int, int]] = field(default_factory=dict)
    """The create revision and the version of each live key."""

    def copy(self, **changes: object) -> Self:
        """Return an independent copy, with the specified fields replaced."""
        return replace(self, records=[*self.records], _generations={**self._generations}, **changes)

    def put(self, key: bytes, value: bytes = b"", *, lease: int = 0) -> int:
        """Write one key, and return the new revision."""
        return self.transact([(key, value)], lease=lease)

    def delete(self, key: bytes) -> int:
        """Delete one key if it exists, and return the current revision."""
        return self.transact([(key, None)])

    def transact(self, operations: list[tuple[bytes, bytes | None]], *, lease: int = 0) -> int:
        """Write several keys at one revision. A value of None deletes the key."""
        effective = [(key, value) for key, value in operations if value is not None or key in self._generations]
        if not effective:
            return self.revision
        self.revision += 1
        for sub, (key, value) in enumerate(effective):
            if value is None:
                del self._generations[key]
                stored = key_value(key)
            else:
                created, version = self._generations.get(key, (self.revision, 0))
                self._generations[key] = (created, version + 1)
                stored = key_value(
                    key, create=created, mod=self.revision, version=version + 1, value=value, lease=lease
                )
            self.records.append(Record(self.revision, sub, key, value is None, stored))
        return self.revision

    def compact(self, revision: int, *, keeps_deletions: bool = True, max_removals: int | None = None) -> None:
        """Compact the history up to `revision`.

        `max_removals` leaves the compaction unfinished after that many records, as seen after a crash or in a
        concurrent snapshot. `keeps_deletions` keeps a deletion at the compact revision, as etcd 3.5.16 and later do.
        """
        self.scheduled_compaction = revision
        last = self._last_up_to(revision)
        obsolete = [
            record
            for record in self.records
            if record.main <= revision
            and (
                last[record.key] is not record
                or (record.is_deletion and not (keeps_deletions and record.main == revision))
            )
        ]
        removed = set(obsolete[:max_removals])
        self.records = [record for record in self.records if record not in removed]
        if max_removals is None:
            self.finished_compaction = revision

    def bump_revision(self, by: int) -> None:
        """Simulate `--bump-revision --mark-compacted`, which adds an empty record and removes nothing."""
        self.revision = self.scheduled_compaction = self.finished_compaction = self.revision + by
        self.records.append(Record(self.revision, 0, b"", is_deletion=False, stored=b""))

    def live_records(self, revision: int = 0) -> dict[bytes, Record]:
        """Return the newest record of each key that exists at `revision`. Revision 0 is the current revision."""
        last = self._last_up_to(revision) if revision else {record.key: record for record in self.records}
        return {key: record for key, record in last.items() if key and not record.is_deletion}

    def live_keys(self) -> set[bytes]:
        """Return the keys that exist at the current revision."""
        return set(self._generations)

    @property
    def compact_revision(self) -> int:
        return max(
            -1 if self.scheduled_compaction is None else self.scheduled_compaction,
            -1 if self.finished_compaction is None else self.finished_compaction,
        )

    def hash_kv(self, revision: int, compact_revision: int) -> int:
        """Return etcd's HashKV. This follows kvHasher.WriteKeyValue, where `keep` comes from the key index."""
        keep = {(record.main, record.sub) for record in self._last_up_to(revision).values() if not record.is_deletion}
        checksum = crc32c.crc32c(b"key")
        for record in self.records:
            if record.main > revision:
                continue
            if record.main <= compact_revision and keep and (record.main, record.sub) not in keep:
                continue
            if record.main == compact_revision and record.is_deletion:
                continue
            checksum = crc32c.crc32c(record.revision_key + record.stored, checksum)
        return checksum

    def buckets(self) -> dict[bytes, dict[bytes, bytes]]:
        """Return the content of the database file."""
        return self._other_buckets() | {b"key": {record.revision_key: record.stored for record in self.records}}

    def _other_buckets(self) -> dict[bytes, dict[bytes, bytes]]:
        meta = {b"consistent_index": (self.revision + 3).to_bytes(8), b"term": (2).to_bytes(8)}
        if self.scheduled_compaction is not None:
            meta[b"scheduledCompactRev"] = revision_key(self.scheduled_compaction, 0)
        if self.finished_compaction is not None:
            meta[b"finishedCompactRev"] = revision_key(self.finished_compaction, 0)
        member = {
            "id": MEMBER_ID,
            "peerURLs": ["https://10.0.0.1:2380"],
            "name": "m1",
            "clientURLs": ["https://10.0.0.1:2379"],
        }
        names = (b"alarm", b"auth", b"authRoles", b"authUsers", b"lease", b"members_removed")
        return {
            **{name: {} for name in names},
            b"cluster": {b"clusterVersion": b"3.5.0"},
            b"members": {b"%x" % MEMBER_ID: json.dumps(member).encode()},
            b"meta": meta,
        }

    def _last_up_to(self, revision: int) -> dict[bytes, Record]:
        return {record.key: record for record in self.records if record.main <= revision}


def revision_key(main: int, sub: int) -> bytes:
    """Encode a revision as a key of the `key` bucket."""
    return main.to_bytes(8) + b"_" + sub.to_bytes(8)


def key_value(
    key: bytes, *, create: int = 0, mod: int = 0, version: int = 0, value: bytes = b"", lease: int = 0
) -> bytes:
    """Encode an mvccpb.KeyValue, with fields in ascending order and zero values omitted."""
    encoded = (
        text_field(1, key)
        + number_field(2, create)
        + number_field(3, mod)
        + number_field(4, version)
        + text_field(5, value)
    )
    return encoded + number_field(6, lease)


def varint(value: int) -> bytes:
    """Return a protobuf varint of an int64."""
    value %= 1 << 64
    encoded = bytearray()
    while value >= 0x80:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    return bytes([*encoded, value])


def status_hash(buckets: dict[bytes, dict[bytes, bytes]]) -> int:
    """Return etcdutl's hash: names, keys and values of all buckets in order (v3_snapshot.go, Status)."""
    checksum = 0
    for name in sorted(buckets):
        checksum = crc32c.crc32c(name, checksum)
        for key in sorted(buckets[name]):
            checksum = crc32c.crc32c(key + buckets[name][key], checksum)
    return checksum


def text_field(number: int, value: bytes) -> bytes:
    return bytes([number << 3 | 2]) + varint(len(value)) + value if value else b""


def number_field(number: int, value: int) -> bytes:
    return bytes([number << 3]) + varint(value) if value else b""
