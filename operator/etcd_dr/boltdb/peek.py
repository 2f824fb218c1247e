"""Read metadata and recent key history from a database without scanning the entire file.

`peek` is designed to inspect a stopped etcd member on a remote node, where each `read_at(offset, count)` may be a
network call. It reads only the metadata and the rightmost pages of the B+tree, and does not validate other pages.

Records are stored in revision order, so `FileVersions` finds recent changes in the last pages. After a compaction, each
key has at most one record up to the compact revision. While a compaction is in progress, older records may remain. Run
`examine` before using `FileVersions`, because the pages of a damaged file may form cycles.

To save memory, visited keys are tracked by their Python hash. With a million keys, a collision occurs once in 40
million runs.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from functools import cache
from itertools import islice, takewhile

from etcd_dr.boltdb.contents import DatabaseMetadata
from etcd_dr.boltdb.findings import Findings
from etcd_dr.boltdb.single_pages import (
    BUCKET_HEADER,
    HEAD_BYTES,
    MAGIC,
    MAX_DEPTH,
    PAGE_HEADER,
    Element,
    Meta,
    PageReader,
    PeekFailed,
    ReadAt,
    TreePage,
    read_meta,
)
from etcd_dr.boltdb.source import TRAILER_BYTES, TRAILER_MODULUS
from etcd_dr.domain.database import DatabasePeek, KeyVersion, StoredVersions, parse_record_key
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.domain.nodes.leftover_data import DatabaseOutline
from etcd_dr.errors import RevisionUnavailable
from etcd_dr.hints import ShellCommand, hint

_FILLERS = b"\0\t\n\r\x1a \xff"
_CHUNK_BYTES = 1 << 20
_MAX_SAMPLE_CANDIDATES = 20_000
_RECORDS_PER_LOOKUP = 8
_OLDEST_RECORD_COUNT = 16
_TOMBSTONE_BYTES = 18  # revision.go: 8 bytes main, '_', 8 bytes sub, and 't' for a deletion

Record = tuple[bytes, memoryview]
"""A revision key and its mvccpb.KeyValue."""


class EmptyDatabase(PeekFailed):
    """Raised if a database is valid but empty, which happens if etcd exits before it creates all its buckets."""


def peek(read_at: ReadAt, *, is_in_use: bool = False) -> DatabasePeek:
    """Read the revision, Raft state and membership of a database. Raises PeekFailed if a page is damaged.

    Set `is_in_use` if etcd has the file open. With that flag, PeekFailed is also raised if the transaction ID changes
    during the read. An unchanged ID guarantees a consistent result, because bbolt never overwrites pages that are
    reachable from the newest meta page.
    """
    pages, buckets = open_buckets(read_at)
    contents = _read_metadata(pages, buckets)
    result = replace(
        _build_peek(contents),
        # A store without any record is at revision 1 (mvcc/kvstore.go, NewStore).
        revision=max(1, contents.compact_revision, revision_of(_last_key(pages, buckets[b"key"]))),
        consistent_index=contents.consistent_index,
        term=contents.term,
    )
    if is_in_use and _newest_txid(read_at) != pages.txid:
        raise PeekFailed("the database was modified while it was being read")
    return result


def read_outline(read_at: ReadAt) -> DatabaseOutline:
    """Read the size, the position and the oldest records of a database. Raises PeekFailed if a page is damaged.

    Some pages are requested twice, so `read_at` should have a cache.
    """
    meta = _newest_meta(read_at)
    position = peek(read_at)
    pages, buckets = open_buckets(read_at)
    oldest = islice(iter_bucket_elements(pages, buckets[b"key"]), _OLDEST_RECORD_COUNT)
    return DatabaseOutline(
        revision=position.revision,
        applied_index=position.consistent_index,
        used_bytes=meta.high_water * meta.page_size,
        oldest_records={element.key: element.value for element in oldest},
    )


def peek_records(read_at: ReadAt) -> tuple[DatabasePeek, bool]:
    """Return the membership and version metadata, and whether the file was unchanged during the read.

    The revision and the applied index are omitted, because they change constantly. Raises PeekFailed if a page is
    damaged.
    """
    pages, buckets = open_buckets(read_at)
    result = _build_peek(_read_metadata(pages, buckets))
    return result, _newest_txid(read_at) == pages.txid


def _read_metadata(pages: PageReader, buckets: Mapping[bytes, bytes]) -> DatabaseMetadata:
    """Read etcd's metadata buckets, ignoring any records that cannot be parsed.

    Such records may be caused by a concurrent write or by a newer version of etcd.
    """
    contents = DatabaseMetadata(Findings())
    for name in (b"meta", b"members", b"members_removed", b"cluster"):
        if name not in buckets:
            continue
        for element in iter_bucket_elements(pages, buckets[name]):
            contents.add_record(name, element.key, memoryview(element.value))
    return contents


def _build_peek(contents: DatabaseMetadata) -> DatabasePeek:
    return DatabasePeek(
        revision=0,
        consistent_index=None,
        term=None,
        peer_urls={member.id: member.peer_urls for member in contents.members},
        members=tuple(contents.members),
        raft=contents.raft,
        removed_ids=frozenset(contents.removed_member_ids),
        versions=StoredVersions(contents.cluster_version, contents.storage_version, contents.downgrade_to),
    )


def _newest_txid(read_at: ReadAt) -> int:
    return _newest_meta(read_at).txid


def _newest_meta(read_at: ReadAt) -> Meta:
    head = read_at(0, HEAD_BYTES)
    findings = Findings()
    meta = read_meta(memoryview(head), data_size=len(head), findings=findings)
    if meta is None:
        reason = findings.listed[0] if findings.listed else None
        raise PeekFailed(reason.detail if reason else "no valid meta page")
    return meta


def open_buckets(read_at: ReadAt) -> tuple[PageReader, dict[bytes, bytes]]:
    meta = _newest_meta(read_at)
    pages = PageReader(read_at, meta)
    buckets = {element.key: element.value for element in iter_leaf_elements(pages, meta.root) if element.is_bucket}
    if b"key" not in buckets or b"meta" not in buckets:
        if not any(True for bucket in buckets.values() for _ in iter_bucket_elements(pages, bucket)):
            raise EmptyDatabase("the database contains no data")
        raise PeekFailed("not an etcd database: bucket `key` or bucket `meta` is missing")
    return pages, buckets


def find_padded_end(read_at: ReadAt, size_bytes: int) -> int | None:
    """Return the length of a snapshot without its trailing padding, or None if no padding is detected.

    A snapshot consists of the database pages up to the high-water mark, followed by a 32-byte checksum. Padding is any
    data after a valid checksum, or filler bytes left by tape drives, editors or erased flash memory. A database copied
    from a data directory has no checksum, and often has zero-filled pages after the high-water mark.
    """
    head = read_at(0, HEAD_BYTES)
    meta = read_meta(memoryview(head), data_size=len(head), findings=Findings())
    if meta is None:
        return None
    pages_end = meta.high_water * meta.page_size
    end = pages_end + TRAILER_BYTES
    if size_bytes <= end or not (trailer := bytes(read_at(pages_end, TRAILER_BYTES))).strip(_FILLERS):
        # Without a trailer, the size of an unpadded database is a multiple of the page size.
        is_padded = (
            size_bytes > pages_end and size_bytes % meta.page_size and size_bytes % TRAILER_MODULUS != TRAILER_BYTES
        )
        return pages_end if is_padded and not any(map(_is_content, _chunks(read_at, pages_end, size_bytes))) else None
    if read_at(end + PAGE_HEADER.size, 4) == struct.pack("<I", MAGIC):
        return None  # The file contains two snapshots, so the intended one is ambiguous.
    if not any(map(_is_content, _chunks(read_at, end, size_bytes))):
        return end
    sha256 = hashlib.sha256()
    for chunk in _chunks(read_at, 0, pages_end):
        sha256.update(chunk)
    return end if sha256.digest() == trailer else None


def _is_content(chunk: bytes) -> bool:
    return bool(chunk.strip(_FILLERS))


def _chunks(read_at: ReadAt, start: int, end: int) -> Iterator[bytes]:
    for offset in range(start, end, _CHUNK_BYTES):
        yield bytes(read_at(offset, min(_CHUNK_BYTES, end - offset)))


def iter_leaf_elements(pages: PageReader, root: int) -> Iterator[Element]:
    """Yield the elements of all leaves under `root`. Use this only for small buckets."""
    pending = [(root, 1)]
    visited_count = 0
    while pending:
        number, depth = pending.pop()
        visited_count += 1
        if depth > MAX_DEPTH or visited_count > 1000:
            raise PeekFailed("the page tree of a metadata bucket is too large or contains a cycle")
        page = pages.page(number)
        if page.is_branch:
            pending.extend((element.child, depth + 1) for element in reversed(list(page.elements())))
        else:
            yield from page.elements()


def iter_bucket_elements(pages: PageReader, bucket: bytes) -> Iterator[Element]:
    inline, root = open_bucket(bucket)
    return inline.elements() if inline is not None else iter_leaf_elements(pages, root)


def _last_key(pages: PageReader, bucket: bytes) -> bytes | None:
    page, root = open_bucket(bucket)
    depth = 0
    if page is None:
        page = pages.page(root)
    while page.is_branch:
        depth += 1
        if depth > MAX_DEPTH:
            raise PeekFailed("the tree of bucket `key` is too deep")
        page = pages.page(page.element(page.count - 1).child)
    if page.count == 0:
        return None
    key = page.element(page.count - 1).key
    if len(key) not in (17, 18) or key[8:9] != b"_":
        raise PeekFailed("the last key in bucket `key` is not a valid revision")
    return key


def records_up_to(read_at: ReadAt, revisions: Iterable[int]) -> dict[bytes, bytes]:
    """Return the last few records at or before each revision, by their revision keys.

    Each lookup reads one path of the B+tree. Raises PeekFailed if a page is damaged.
    """
    pages, buckets = open_buckets(read_at)
    inline, root = open_bucket(buckets[b"key"])
    read_page = cache(pages.page)
    records = {}
    for revision in revisions:
        limit = revision.to_bytes(8) + b"\xff"
        leaf = _find_leaf(read_page, read_page(root) if inline is None else inline, limit)
        earlier = [element for element in leaf.elements() if element.key <= limit] if leaf is not None else []
        for element in earlier[-_RECORDS_PER_LOOKUP:]:
            if len(element.key) not in (17, 18) or element.key[8:9] != b"_":
                raise PeekFailed("a key in bucket `key` is not a valid revision")
            records[element.key] = element.value
    return records


def _find_leaf(read_page: Callable[[int], TreePage], page: TreePage, key: bytes) -> TreePage | None:
    """Return the leaf that would contain `key`, or None if `key` sorts before all records."""
    for _ in range(MAX_DEPTH):
        if not page.is_branch:
            return page
        element = page.last_up_to(key)
        if element is None:
            return None
        page = read_page(element.child)
    raise PeekFailed("the tree of bucket `key` is too deep")


def open_bucket(bucket: bytes) -> tuple[TreePage | None, int]:
    """Return (page, 0) for an inline bucket, or (None, root page ID) for a regular bucket."""
    if len(bucket) < BUCKET_HEADER.size:
        raise PeekFailed("a bucket header is too short")
    root, _ = BUCKET_HEADER.unpack_from(bucket)
    return (None, root) if root else (TreePage(bucket[BUCKET_HEADER.size :]), 0)


def revision_of(key: bytes | None) -> int:
    return int.from_bytes(key[:8]) if key is not None and len(key) >= 17 else 0


def records_backwards(read_at: ReadAt) -> Iterator[tuple[bytes, memoryview]]:
    for page in _leaves_backwards(read_at):
        yield from page.records_backwards()


def _leaves_backwards(read_at: ReadAt) -> Iterator[TreePage]:
    pages, buckets = open_buckets(read_at)
    page, root = open_bucket(buckets[b"key"])
    pending = [[root]] if page is None else []
    if page is not None:
        yield page
    while pending:
        if not pending[-1]:
            pending.pop()
            continue
        page = pages.page(pending[-1].pop())
        if not page.is_branch:
            yield page
        elif len(pending) == MAX_DEPTH:
            raise PeekFailed("the tree of bucket `key` is too deep")
        else:
            pending.append(page.children())


class FileVersions:
    """Implements `KeyHistory` for a database file. All methods raise PeekFailed if a page is damaged."""

    def __init__(self, read_at: ReadAt) -> None:
        self._read_at = read_at
        pages, buckets = open_buckets(read_at)
        metadata = {element.key: element.value for element in iter_bucket_elements(pages, buckets[b"meta"])}
        scheduled, finished = (
            revision_of(metadata.get(name)) for name in (b"scheduledCompactRev", b"finishedCompactRev")
        )
        self._set_revisions(
            compact_revision=max(scheduled, finished), unique_up_to_revision=finished if finished >= scheduled else 0
        )

    def _set_revisions(self, *, compact_revision: int, unique_up_to_revision: int) -> None:
        self.compact_revision = max(0, compact_revision)
        self.revision = max(1, compact_revision, *(revision_of(key) for key, _ in islice(self.records(), 1)))
        self._unique_up_to_revision = unique_up_to_revision

    def records(self) -> Iterator[Record]:
        """Yield all records, newest first."""
        return records_backwards(self._read_at)

    def changes(self) -> Iterator[KeyVersion]:
        """Yield every change after the compact revision, newest first."""
        for revision_key, record in self.records():
            revision = revision_of(revision_key)
            if revision <= self.compact_revision:
                return
            if record:  # A revision bump writes an empty record.
                yield KeyVersion.parse(record, deleted_at=revision if len(revision_key) == _TOMBSTONE_BYTES else None)

    def live(self) -> Iterator[tuple[bytes, memoryview]]:
        """Yield (key, encoded record) for each live key, newest first."""
        return ((key, record) for _, key, record in self._live())

    def sample_records(self, max_count: int) -> dict[bytes, bytes]:
        revision_keys = [revision_key for revision_key, _, _ in islice(self._live(), _MAX_SAMPLE_CANDIDATES)]
        return self.records_at(revision_keys[:: -(-len(revision_keys) // max_count) or 1])

    def spread_records(self, max_count: int) -> dict[bytes, bytes]:
        """Return the newest record and older records, without scanning the database.

        Each lookup halves the revision. This favors old records, which are the least likely to be overwritten.
        """
        lookups = (records_up_to(self._read_at, [self.revision >> shift]) for shift in range(max_count))
        return dict(max(records.items()) for records in lookups if records)

    def records_up_to(self, revisions: Iterable[int]) -> dict[bytes, bytes]:
        return records_up_to(self._read_at, revisions)

    def records_at(self, revision_keys: Iterable[bytes]) -> dict[bytes, bytes]:
        """Look up records by revision key. Records removed by compaction are omitted."""
        pages, buckets = open_buckets(self._read_at)
        inline, root = open_bucket(buckets[b"key"])
        records = {}
        for revision_key in revision_keys:
            leaf = _find_leaf(pages.page, pages.page(root) if inline is None else inline, revision_key)
            element = leaf.last_up_to(revision_key) if leaf is not None else None
            if element is not None and element.key == revision_key:
                records[revision_key] = element.value
        return records

    def puts_at(self, revision: int) -> list[bytes]:
        """Return the records that one uncompacted revision has written, in order, without its deletions."""
        records = takewhile(lambda entry: revision_of(entry[0]) >= revision, self.records())
        puts = [bytes(r) for key, r in records if r and revision_of(key) == revision and len(key) != _TOMBSTONE_BYTES]
        return puts[::-1]

    def _live(self) -> Iterator[tuple[bytes, bytes, memoryview]]:
        visited: set[int] = set()
        for revision_key, record in self.records():
            key = parse_record_key(record)
            key_hash = hash(key)
            is_deletion = len(revision_key) == _TOMBSTONE_BYTES
            if not key or key_hash in visited:
                continue
            if is_deletion or revision_of(revision_key) > self._unique_up_to_revision:
                visited.add(key_hash)
            if not is_deletion:
                yield revision_key, key, record

    def keys(self) -> Iterator[bytes]:
        return (key for key, _ in self.live())

    def range_at(self, key_range: KeyRange, revision: int) -> Iterator[KeyVersion]:
        """Yield the keys in a range as of an uncompacted revision, newest first."""
        visited: set[bytes] = set()
        for revision_key, record in self.records():
            key = parse_record_key(record)
            if key and key in key_range and key not in visited and revision_of(revision_key) <= revision:
                visited.add(key)
                if len(revision_key) != _TOMBSTONE_BYTES:
                    yield KeyVersion.parse(record)

    def is_complete_at(self, revision: int) -> bool:
        return revision >= self.compact_revision

    def versions_at(self, wanted: Mapping[bytes, int]) -> dict[bytes, KeyVersion]:
        """Return each key's version as of the requested revision, omitting nonexistent keys.

        Raises RevisionUnavailable if a requested revision has been compacted.
        """
        if (earliest := min(wanted.values(), default=self.compact_revision)) < self.compact_revision:
            raise RevisionUnavailable(
                f"revision {earliest} has been compacted (the database history starts at revision "
                f"{self.compact_revision})",
                next_step=hint(
                    "An older snapshot may contain this revision. List the snapshots:",
                    ShellCommand("etcd-dr snapshot list"),
                ),
                context={"reason": "compacted", "revision": earliest, "compact_revision": self.compact_revision},
            )
        missing = dict(wanted)
        versions = {}
        for revision_key, record in self.records():
            if not missing:
                break
            key = parse_record_key(record)
            revision = revision_of(revision_key)
            if key in missing and revision <= missing[key]:
                del missing[key]
                if len(revision_key) != _TOMBSTONE_BYTES:
                    versions[key] = KeyVersion.parse(record)
        return versions
