"""What a database of etcd says: its status, its damage, its hashes, and how far it has come.

- `etcd_dr.boltdb` fills these values.
- Two numbers that are easily mixed up have two names: `record_count` is what etcdutl 3.4 and 3.5 call total keys,
  `live_key_count` is what etcdutl 3.6 calls by the same words.
- All members apply one log, so of several copies the one whose last applied entry has the higher term and index holds
  everything that the others hold; without them (etcd before 3.5 writes no term) the revision orders the copies.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import TYPE_CHECKING, Self

from etcd_dr.domain.cluster import Alarm, Member
from etcd_dr.domain.protobuf import Malformed, message_of, varint
from etcd_dr.domain.stored_membership import RaftMembers, StoredMembers

if TYPE_CHECKING:
    from etcd_dr.domain.usage import Usage

DATABASE = "member/snap/db"
"""Where a member's database lies in its data directory."""
NEVER_COMPACTED = -1
_KEY_TAG = 0x0A  # kv.proto: field 1, and etcd writes it first


@dataclass(frozen=True, slots=True)
class HashKv:
    """One answer of etcd's HashKV: comparable only with an answer at the same two revisions.

    `compact_revision` is -1 where the keyspace was never compacted. The hash is CRC-32C over the key-value records
    (mvcc/hash.go, kvstore.go in etcd).
    """

    hash: int
    revision: int
    compact_revision: int

    def is_comparable_with(self, other: HashKv) -> bool:
        """Say whether equal data must give equal hashes here."""
        return (self.revision, self.compact_revision) == (other.revision, other.compact_revision)


@dataclass(frozen=True, slots=True)
class KeyVersion:
    """A key as it was written at `revision`; `value` None: as it was deleted.

    `version` counts the writes since it was created, at `create_revision`; both are 0 for a deletion.
    """

    key: bytes
    revision: int
    value: bytes | None
    create_revision: int = 0
    version: int = 0

    @classmethod
    def parse(cls, record: bytes | memoryview, *, deleted_at: int | None = None) -> Self:
        """Return what a stored mvccpb.KeyValue says; of a deletion it has the key alone. Raises protobuf.Malformed."""
        message = message_of(record)
        key = message.texts.get(1, b"")
        numbers = message.integers
        if deleted_at is not None:
            return cls(key, deleted_at, None)
        return cls(key, numbers.get(3, 0), message.texts.get(5, b""), numbers.get(2, 0), numbers.get(4, 0))


def key_of(record: bytes | memoryview) -> bytes:
    """Return the user's key in a stored record, empty for a record without one. The examination judged it before."""
    if not record or record[0] != _KEY_TAG:
        return b""
    if (size := record[1]) < 0x80:
        return bytes(record[2 : 2 + size])
    try:
        size, at = varint(record, 1)
    except Malformed:
        return b""
    return bytes(record[at : at + size])


class DamageSeverity(StrEnum):
    """How much a finding counts: only an error makes a database not intact."""

    ERROR = "error"
    WARNING = "warning"


@dataclass(frozen=True, slots=True)
class Damage:
    """One finding of the examination.

    `code` is a stable slug for programs (`page.self_id`, `key.order`), `where` says the place in words (page, byte
    offset, bucket, record), `detail` what was found against what was expected. Names and bytes from the file are
    shown escaped, never raw.
    """

    code: str
    where: str
    detail: str
    severity: DamageSeverity = DamageSeverity.ERROR

    @property
    def is_error(self) -> bool:
        """Say whether the finding makes the database not intact."""
        return self.severity is DamageSeverity.ERROR


@dataclass(frozen=True, slots=True)
class Trailer:
    """The SHA-256 that etcd appends to a snapshot stream (maintenance.go, Snapshot).

    `digest` is in hexadecimal, None without a trailer. `matches` is None when it was not computed.
    """

    present: bool
    digest: str | None = None
    matches: bool | None = None


@dataclass(frozen=True, slots=True)
class StoredVersions:
    """The versions that a database names, and by which a server decides whether it starts on it.

    `cluster` is what all members could do when it was written last, `storage` the format (3.6 and newer write it).
    `downgrade_to` is the target of a downgrade that was enabled and had not ended.
    """

    cluster: str | None = None
    storage: str | None = None
    downgrade_to: str | None = None


NO_VERSIONS = StoredVersions()


@dataclass(frozen=True, slots=True)
class DatabasePeek:
    """What a few pages of a member's database tell without reading all of it.

    `revision` is the last one in the bucket `key`; `consistent_index` and `term` are of the last entry applied.
    `peer_urls` are those by which its own list knows each member: there they look for one another. `members` is that
    list with its names, empty where it was not read, `raft` whom raft counts, and `removed_ids` whom it knows to be
    removed.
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
    """The numbers of a database whose every record could be read.

    The first four are what `etcdutl snapshot status` prints, bit for bit (`record_count` for 3.4 and 3.5,
    `live_key_count` for 3.6 and later).
    """

    status_hash: int
    """CRC-32C over bucket names, keys and values of all buckets in order."""
    revision: int
    """Main revision of the last record of the bucket `key`; 0 in a database without one."""
    total_size_bytes: int
    """High-water page times page size: etcdutl's total size, which may differ from the file's."""
    record_count: int
    """Records of all buckets, members, leases and old revisions of keys included."""
    live_key_count: int | None
    """Keys that a Range over everything would return; None when it was not asked for."""
    key_record_count: int
    """Records of the bucket `key`: every stored revision of every key, deletions included."""
    compact_revision: int
    """The compact revision HashKV works with: the larger of scheduled and finished; -1 when never compacted."""
    scheduled_compact_revision: int | None
    finished_compact_revision: int | None
    hash_kv: HashKv | None
    """HashKV at the file's own (current revision, compact revision); None when it was not asked for, or cannot
    be stated (`etcd_dr.boltdb.hash_kv` says why)."""
    members: tuple[Member, ...]
    """As the bucket `members` has them; the live cluster may have moved on."""
    removed_member_ids: tuple[int, ...]
    alarms: tuple[Alarm, ...]
    """Those that are raised in the file; they survive a restore, with the old member's id."""
    auth_enabled: bool
    cluster_version: str | None
    storage_version: str | None
    """Written by etcd 3.6 and later; None means 3.5 or older."""
    consistent_index: int | None
    """Raft index applied last."""
    term: int | None
    """Raft term of that entry; etcd 3.5 and later write it."""
    lease_count: int
    page_size: int
    txid: int
    in_use_bytes: int
    """Pages that are reachable, metas and freelist included, times page size."""
    free_page_count: int
    """Pages below the high-water mark that nothing refers to."""
    freelist_synced: bool
    """False where the file has no freelist page; etcd writes none (NoFreelistSync)."""
    hash_before_bump: int | None = None
    """What a bump of the revision adds one record to (`bumped_hash_kv`); None when it was not asked for."""
    raft: RaftMembers | None = None
    """Whom raft counted, as `meta/confState` has it; None before etcd 3.5. After a restore it is that of before."""
    downgrade_to: str | None = None
    """The version that a downgrade was enabled to, and that is not ended; None: there is none."""
    usage: Usage | None = None
    """What fills it; None when it was not asked for."""

    @property
    def versions(self) -> StoredVersions:
        return StoredVersions(self.cluster_version, self.storage_version, self.downgrade_to)

    def stored_members(self, *, own_id: int | None = None) -> StoredMembers:
        """Return what it says of the members; `own_id` is the member whose database it is."""
        return StoredMembers.of(self.members, self.raft, removed_ids=self.removed_member_ids, own_id=own_id)

    @property
    def current_revision(self) -> int:
        """The revision etcd has after loading this file.

        It exceeds `revision` where a compaction removed the last record (a deletion, etcd before 3.5.16), and is 1
        for an empty keyspace (kvstore.go, restore).
        """
        return max(self.revision, self.compact_revision, 1)


@dataclass(frozen=True, slots=True)
class Examination:
    """The outcome of reading a whole database file.

    `status` is None when a part of the database could not be read, so that no number would be true. Findings come in
    the order they were met, as many as boltdb/single_pages.py keeps; `suppressed_finding_count` says how many more
    there were.
    """

    status: DatabaseStatus | None
    findings: tuple[Damage, ...]
    trailer: Trailer
    file_size_bytes: int
    suppressed_finding_count: int = 0

    @property
    def is_intact(self) -> bool:
        """Say whether every page and record was read and nothing is wrong with them; warnings do not count."""
        return self.status is not None and not self.errors

    @property
    def errors(self) -> tuple[Damage, ...]:
        """The findings that make the database not intact."""
        return tuple(finding for finding in self.findings if finding.is_error)

    @property
    def warnings(self) -> tuple[Damage, ...]:
        """The findings that a person should know about although the data is whole."""
        return tuple(finding for finding in self.findings if not finding.is_error)


@dataclass(frozen=True, slots=True)
class DatabaseCopy:
    """What one node gave. `status` None: nothing that could be used, and `problem` says why."""

    address: str
    size_bytes: int = 0
    status: DatabaseStatus | None = None
    problem: str = ""

    @property
    def progress(self) -> tuple[int, int, int]:
        """How far it has come; compare it between copies of one cluster only."""
        if self.status is None:
            return (-1, -1, -1)
        return (self.status.term or 0, self.status.consistent_index or 0, self.status.revision)

    def is_better_than(self, other: DatabaseCopy | None) -> bool:
        """Tell whether this one is kept rather than the other; of equal ones the first stays."""
        return self.status is not None and (other is None or self.progress > other.progress)
