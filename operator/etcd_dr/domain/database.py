"""The status, hashes and damage reports that `etcd_dr.boltdb` reads from an etcd database file.

This module must not import pydantic, which would slow down `snapshot status FILE`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple, Self

from etcd_dr.domain.cluster import Alarm, Member
from etcd_dr.domain.protobuf import MalformedProtobuf, decode_varint, encode_field, parse_protobuf, to_int64
from etcd_dr.domain.stored_membership import RaftMembers, StoredMembers
from etcd_dr.domain.usage import Usage

MEMBER_DATABASE_PATH = "member/snap/db"
NEVER_COMPACTED = -1
_KEY_TAG = 0x0A  # The key is field 1 (kv.proto), which etcd writes first.


@dataclass(frozen=True, slots=True)
class HashKv:
    """The result of etcd's HashKV call, a CRC-32C of the key-value records (mvcc/hash.go, kvstore.go).

    `compact_revision` is -1 if the keyspace was never compacted.
    """

    hash: int
    revision: int
    compact_revision: int

    def is_comparable_with(self, other: HashKv) -> bool:
        return (self.revision, self.compact_revision) == (other.revision, other.compact_revision)


class KeyVersion(NamedTuple):
    """A write or deletion of a key at one revision.

    `version` is the number of writes to the key since it was created at `create_revision`. For a deletion, `version`
    and `create_revision` are 0, and `value` is None. `lease` is the ID of the key's lease, or 0 if it has no lease.
    """

    key: bytes
    revision: int
    value: bytes | None
    create_revision: int = 0
    version: int = 0
    lease: int = 0

    @classmethod
    def parse(cls, record: bytes | memoryview, *, deleted_at: int | None = None) -> Self:
        """Parse a stored mvccpb.KeyValue. Raises MalformedProtobuf if the record is invalid.

        If the record is a tombstone, the caller must pass the revision of the deletion as `deleted_at`, because a
        tombstone contains only the key.
        """
        message = parse_protobuf(record)
        key = message.byte_strings.get(1, b"")
        numbers = message.integers
        if deleted_at is not None:
            return cls(key, deleted_at, None)
        value = message.byte_strings.get(5, b"")
        return cls(key, numbers.get(3, 0), value, numbers.get(2, 0), numbers.get(4, 0), to_int64(numbers.get(6, 0)))

    def to_record(self) -> bytes:
        """Return the mvccpb.KeyValue that etcd stores for this version. This is the inverse of `parse`."""
        if self.value is None:
            return encode_field(1, self.key)
        unsigned_lease = self.lease % (1 << 64)
        fields: list[int | bytes] = [
            self.key,
            self.create_revision,
            self.revision,
            self.version,
            self.value,
            unsigned_lease,
        ]
        return b"".join(encode_field(number, value) for number, value in enumerate(fields, start=1) if value)


def lease_record(lease: int, ttl_seconds: int) -> tuple[bytes, bytes]:
    """Return the name and the leasepb.Lease under which etcd stores a lease in its `lease` bucket."""
    return (lease % (1 << 64)).to_bytes(8), encode_field(1, lease) + encode_field(2, ttl_seconds)


def parse_record_key(record: bytes | memoryview) -> bytes:
    """Return the key of an already validated mvccpb.KeyValue record, or empty bytes if it has no key."""
    if not record or record[0] != _KEY_TAG:
        return b""
    if (size := record[1]) < 0x80:
        return bytes(record[2 : 2 + size])
    try:
        size, offset = decode_varint(record, 1)
    except MalformedProtobuf:
        return b""
    return bytes(record[offset : offset + size])


class DamageSeverity(StrEnum):
    """The severity of a problem in a database file. A database that has only warnings is still intact."""

    ERROR = "error"
    WARNING = "warning"


@dataclass(frozen=True, slots=True)
class Damage:
    """A problem detected in a database file.

    `code` is a stable identifier, such as `page.self_id`. `location` describes the page, offset, bucket or record, and
    `detail` gives the expected and actual values. Names and bytes from the file are always escaped.
    """

    code: str
    location: str
    detail: str
    severity: DamageSeverity = DamageSeverity.ERROR

    @property
    def is_error(self) -> bool:
        return self.severity is DamageSeverity.ERROR


@dataclass(frozen=True, slots=True)
class Trailer:
    """The SHA-256 checksum that etcd appends to a snapshot (maintenance.go, Snapshot).

    `digest` is hexadecimal, or None if the file has no checksum. `matches` is None if the checksum was not verified.
    """

    present: bool
    digest: str | None = None
    matches: bool | None = None


@dataclass(frozen=True, slots=True)
class StoredVersions:
    """The etcd versions recorded in a database, which determine which etcd releases can open it.

    `cluster` is the version that all members supported when the database was last written. `storage` is the file format
    version, which is recorded only by etcd 3.6 and later. `downgrade_to` is the target version of an unfinished
    downgrade.
    """

    cluster: str | None = None
    storage: str | None = None
    downgrade_to: str | None = None


NO_VERSIONS = StoredVersions()


@dataclass(frozen=True, slots=True)
class DatabasePeek:
    """Metadata that can be read from a few pages of a member's database, without a full scan.

    The fields have the same meaning as in `DatabaseStatus`. `members` is empty if the member list was not read.
    """

    revision: int
    consistent_index: int | None
    term: int | None
    peer_urls: Mapping[int, tuple[str, ...]] = field(default_factory=dict)
    members: tuple[Member, ...] = ()
    raft: RaftMembers | None = None
    removed_ids: frozenset[int] = frozenset()
    versions: StoredVersions = NO_VERSIONS


@dataclass(frozen=True, slots=True)
class DatabaseStatus:
    """Statistics and metadata for a fully readable database.

    The hash, revision and size match `etcdutl snapshot status` exactly. Its "total keys" value corresponds to
    `record_count` on etcd 3.4 and 3.5, and to `live_key_count` on 3.6 and later.
    """

    status_hash: int
    """The CRC-32C of the names, keys and values of all buckets, in order."""
    revision: int
    """The main revision of the last record in the `key` bucket, or 0 if there are no records."""
    total_size_bytes: int
    """The number of allocated pages (bbolt's high-water mark) multiplied by the page size.

    This value may differ from the size of the file.
    """
    record_count: int
    """The number of records in all buckets, including members, leases and old revisions."""
    live_key_count: int | None
    """The number of keys that a Range request for all keys would return, or None if they were not counted."""
    key_record_count: int
    """The number of records in the `key` bucket, including old revisions and tombstones."""
    compact_revision: int
    """The compact revision that HashKV uses, or -1 if the database was never compacted.

    This is the revision of the last scheduled compaction or of the last finished compaction, whichever is higher.
    """
    scheduled_compact_revision: int | None
    finished_compact_revision: int | None
    hash_kv: HashKv | None
    """The result that etcd's HashKV call would return for this file's current revision and compact revision.

    The value is None if the hash was not requested or cannot be computed (see `etcd_dr.boltdb.hash_kv`).
    """
    members: tuple[Member, ...]
    """The contents of the `members` bucket, which may differ from the live membership."""
    removed_member_ids: tuple[int, ...]
    alarms: tuple[Alarm, ...]
    """The active alarms. After a restore, they remain active and still refer to the old member IDs."""
    auth_enabled: bool
    cluster_version: str | None
    storage_version: str | None
    """The file format version, or None for etcd 3.5 and earlier."""
    consistent_index: int | None
    """The index of the last applied raft entry."""
    term: int | None
    """The term of the last applied raft entry, or None before etcd 3.5."""
    lease_count: int
    page_size: int
    txid: int
    in_use_bytes: int
    """The size of all reachable pages, including the meta and freelist pages."""
    free_page_count: int
    """The number of unreferenced pages below the high-water mark."""
    freelist_synced: bool
    """Whether the file has a freelist page. etcd normally does not write it (NoFreelistSync)."""
    hash_before_bump: int | None = None
    """An intermediate hash that `bumped_hash_kv` uses to compute the HashKV value after a revision bump.

    The value is None unless the caller requested this hash.
    """
    raft: RaftMembers | None = None
    """The raft configuration in `meta/confState`, or None before etcd 3.5. A restore does not update it."""
    downgrade_to: str | None = None
    usage: Usage | None = None

    @property
    def versions(self) -> StoredVersions:
        return StoredVersions(self.cluster_version, self.storage_version, self.downgrade_to)

    def to_peek(self) -> DatabasePeek:
        return DatabasePeek(
            revision=self.current_revision,
            consistent_index=self.consistent_index,
            term=self.term,
            peer_urls={member.id: member.peer_urls for member in self.members},
            members=self.members,
            raft=self.raft,
            removed_ids=frozenset(self.removed_member_ids),
            versions=self.versions,
        )

    def stored_members(self, *, own_id: int | None = None) -> StoredMembers:
        return StoredMembers.of(self.members, self.raft, removed_ids=self.removed_member_ids, own_id=own_id)

    @property
    def current_revision(self) -> int:
        """The revision that etcd reports after it loads this file.

        This value is higher than `revision` if the last change was a deletion and compaction removed its tombstone,
        which happens in etcd versions before 3.5.16. For an empty keyspace, the value is 1 (see `restore` in etcd's
        kvstore.go).
        """
        return max(self.revision, self.compact_revision, 1)


@dataclass(frozen=True, slots=True)
class Examination:
    """The result of a full scan of a database file.

    `status` is None if part of the database was unreadable, because statistics from a partial scan would be wrong.
    `findings` lists the problems in the order in which they were detected, up to a limit (see boltdb/findings.py).
    `suppressed_finding_count` is the number of problems that were omitted because of that limit.
    """

    status: DatabaseStatus | None
    findings: tuple[Damage, ...]
    trailer: Trailer
    file_size_bytes: int
    suppressed_finding_count: int = 0

    @property
    def is_intact(self) -> bool:
        return self.status is not None and not self.errors

    @property
    def intact_status(self) -> DatabaseStatus | None:
        return self.status if self.is_intact else None

    @property
    def problem(self) -> str:
        """The first error, or an empty string if the file is intact."""
        problems = (f"{error.location}: {error.detail}" for error in self.errors)
        return "" if self.is_intact else next(problems, "it cannot be read completely")

    @property
    def errors(self) -> tuple[Damage, ...]:
        return tuple(finding for finding in self.findings if finding.is_error)

    @property
    def warnings(self) -> tuple[Damage, ...]:
        return tuple(finding for finding in self.findings if not finding.is_error)


@dataclass(frozen=True, slots=True)
class DatabaseCopy:
    """A database copy from one node. `status` is None if the copy is unusable."""

    address: str
    size_bytes: int = 0
    status: DatabaseStatus | None = None
    problem: str = ""

    @property
    def progress(self) -> tuple[int, int, int]:
        """A sort key that orders database copies of the same cluster from oldest to newest.

        All members apply the same Raft log, so the copy with the highest Raft term and index contains every change that
        the other copies contain. The revision is used as a tiebreaker, because the term or index may be missing. For
        example, etcd versions before 3.5 do not store the term.
        """
        if self.status is None:
            return (-1, -1, -1)
        return (self.status.term or 0, self.status.consistent_index or 0, self.status.revision)

    def is_better_than(self, other: DatabaseCopy | None) -> bool:
        return self.status is not None and (other is None or self.progress > other.progress)
