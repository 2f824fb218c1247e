"""What can be read from a few pages: a database's last revision, applied index, term and members, where a snapshot
ends, and every version of every key, the newest first.

- `peek` is for a stopped member on a far node: `read_at(offset, count)` may be a network call, so pages are read one by
  one along the right-hand edge of the tree, and nothing else is. What is found is what the file says on those pages; it
  proves nothing of the others (`examination` does).
- etcd numbers its writes, and its records lie in that order: what changed last is on the last pages, and comes without
  the others being read (`FileVersions`).
- After a compaction each key has one record up to the compact revision, and all of them behind it. While one is under
  way older ones are still there.
- A key that is alive is known by the hash that Python gives its bytes, so that millions of keys need no memory of their
  own: of a million keys two have the same in one of 40 million runs.
- In a damaged file pages may lead in circles: `examine` comes first.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from itertools import islice

from etcd_dr.boltdb.contents import Contents
from etcd_dr.boltdb.single_pages import (
    HEAD_BYTES,
    IN_BUCKET,
    MAGIC,
    MAX_DEPTH,
    PAGE_HEADER,
    Element,
    Findings,
    Meta,
    Page,
    PageReader,
    PeekFailed,
    ReadAt,
    read_meta,
)
from etcd_dr.boltdb.source import TRAILER_BYTES, TRAILER_MODULUS
from etcd_dr.domain.database import DatabasePeek, KeyVersion, StoredVersions, key_of
from etcd_dr.errors import RevisionUnavailable
from etcd_dr.hints import ShellCommand, hint

_FILLERS = b"\0\t\n\r\x1a \xff"
_CHUNK_BYTES = 1 << 20
_MOST_LOOKED_AT = 20_000
_TOMBSTONE_BYTES = 18  # revision.go: 8 bytes main, '_', 8 bytes sub, and 't' for a deletion


class NothingWritten(PeekFailed):
    """It is a sound database without a record: etcd made the file, and ended before all its buckets were there."""


def peek(read_at: ReadAt, *, is_in_use: bool = False) -> DatabasePeek:
    """Return what a few pages say. Raises PeekFailed for damage on the way, and whatever `read_at` raises.

    A file that etcd has open (`is_in_use`) must be at the same transaction before and after: bbolt writes no page again
    that the newest meta leads to, so that all pages were of one moment then.
    """
    pages, buckets = open_buckets(read_at)
    contents = _contents(pages, buckets)
    found = replace(
        _peeked(contents),
        # A store without any record is at revision 1 (mvcc/kvstore.go, NewStore).
        revision=max(1, contents.compact_revision, revision_of(_last_key(pages, buckets[b"key"]))),
        consistent_index=contents.consistent_index,
        term=contents.term,
    )
    if is_in_use and _newest_txid(read_at) != pages.txid:
        raise PeekFailed("the database was modified while it was being read")
    return found


def peek_records(read_at: ReadAt) -> tuple[DatabasePeek, bool]:
    """Return what the small buckets say, without revision and applied index, which change all the time; and whether nothing was
    written meanwhile. Raises as `peek`."""
    pages, buckets = open_buckets(read_at)
    seen = _peeked(_contents(pages, buckets))
    return seen, _newest_txid(read_at) == pages.txid


def _contents(pages: PageReader, buckets: Mapping[bytes, bytes]) -> Contents:
    """Return what the small buckets say. What cannot be parsed counts as none: a page was read in motion, or a newer etcd writes
    something else."""
    contents = Contents(Findings())
    for name in (b"meta", b"members", b"members_removed", b"cluster"):
        for element in _records_in(pages, buckets[name]) if name in buckets else ():
            contents.take(name, element.key, memoryview(element.value))
    return contents


def _peeked(contents: Contents) -> DatabasePeek:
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
    """Return the transaction that the file is at."""
    return _newest_meta(read_at).txid


def _newest_meta(read_at: ReadAt) -> Meta:
    head = read_at(0, HEAD_BYTES)
    findings = Findings()
    meta = read_meta(memoryview(head), data_size=len(head), findings=findings)
    if meta is None:
        reason = findings.listed[0] if findings.listed else None
        raise PeekFailed(f"no valid meta page: {reason.detail}" if reason else "no valid meta page")
    return meta


def open_buckets(read_at: ReadAt) -> tuple[PageReader, dict[bytes, bytes]]:
    """Return the pages of a file, and the entry of each top-level bucket."""
    meta = _newest_meta(read_at)
    pages = PageReader(read_at, meta)
    buckets = {element.key: element.value for element in leaves_below(pages, meta.root) if element.is_bucket}
    if b"key" not in buckets or b"meta" not in buckets:
        if not any(True for bucket in buckets.values() for _ in _records_in(pages, bucket)):
            raise NothingWritten("the database contains no data")
        raise PeekFailed("not an etcd database: bucket `key` or bucket `meta` is missing")
    return pages, buckets


def find_padded_end(read_at: ReadAt, size_bytes: int) -> int | None:
    """Return where a snapshot ends in a file that goes on behind it; None: nothing was added.

    A database without a trailer ends with its last page. What follows is a filling (a tape's, an editor's, of erased flash), or anything at all where the trailer is right.

    etcd writes the pages up to the high-water mark, and 32 bytes. The database of a data directory is often longer than
    its pages, too, but has zeros from there on.
    """
    head = read_at(0, HEAD_BYTES)
    meta = read_meta(memoryview(head), data_size=len(head), findings=Findings())
    if meta is None:
        return None
    pages = meta.high_water * meta.page_size
    end = pages + TRAILER_BYTES
    if size_bytes <= end or not (trailer := bytes(read_at(pages, TRAILER_BYTES))).strip(_FILLERS):
        # A database without one is whole pages, unless something was added to it.
        is_filled = size_bytes > pages and size_bytes % meta.page_size and size_bytes % TRAILER_MODULUS != TRAILER_BYTES
        return pages if is_filled and not any(map(_is_content, _chunks(read_at, pages, size_bytes))) else None
    if read_at(end + PAGE_HEADER.size, 4) == struct.pack("<I", MAGIC):
        return None  # two snapshots in one file: nobody knows which one is meant
    if not any(map(_is_content, _chunks(read_at, end, size_bytes))):
        return end
    sha256 = hashlib.sha256()
    for chunk in _chunks(read_at, 0, pages):
        sha256.update(chunk)
    return end if sha256.digest() == trailer else None


def _is_content(chunk: bytes) -> bool:
    return bool(chunk.strip(_FILLERS))


def _chunks(read_at: ReadAt, start: int, end: int) -> Iterator[bytes]:
    for offset in range(start, end, _CHUNK_BYTES):
        yield bytes(read_at(offset, min(_CHUNK_BYTES, end - offset)))


def leaves_below(pages: PageReader, root: int) -> Iterator[Element]:
    """Yield the elements of all leaves below a page: for small buckets only."""
    waiting = [(root, 1)]
    seen = 0
    while waiting:
        number, depth = waiting.pop()
        seen += 1
        if depth > MAX_DEPTH or seen > 1000:
            raise PeekFailed("the page tree of a metadata bucket is too large or contains a cycle")
        page = pages.page(number)
        if page.is_branch:
            waiting.extend((element.child, depth + 1) for element in reversed(list(page.elements())))
        else:
            yield from page.elements()


def _records_in(pages: PageReader, bucket: bytes) -> Iterator[Element]:
    """Yield what a small bucket holds."""
    inline, root = _opened_bucket(bucket)
    return inline.elements() if inline is not None else leaves_below(pages, root)


def _last_key(pages: PageReader, bucket: bytes) -> bytes | None:
    page, root = _opened_bucket(bucket)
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


def _opened_bucket(bucket: bytes) -> tuple[Page | None, int]:
    """Return the page that lies in the bucket's entry itself, or the number of its root page."""
    if len(bucket) < IN_BUCKET.size:
        raise PeekFailed("a bucket header is too short")
    root, _ = IN_BUCKET.unpack_from(bucket)
    return (None, root) if root else (Page(bucket[IN_BUCKET.size :]), 0)


def revision_of(key: bytes | None) -> int:
    """Return the main revision that a key of the bucket `key`, or a value like one, says; 0 for none."""
    return int.from_bytes(key[:8]) if key is not None and len(key) >= 17 else 0


def records_backwards(read_at: ReadAt) -> Iterator[tuple[bytes, memoryview]]:
    """Yield the records of the bucket `key`, the newest revision first; pages are read as they are come to.

    Raises PeekFailed for damage on the way.
    """
    for page in _leaves_backwards(read_at):
        yield from page.records_backwards()


def _leaves_backwards(read_at: ReadAt) -> Iterator[Page]:
    pages, buckets = open_buckets(read_at)
    page, root = _opened_bucket(buckets[b"key"])
    waiting = [[root]] if page is None else []
    if page is not None:
        yield page
    while waiting:
        if not waiting[-1]:
            waiting.pop()
            continue
        page = pages.page(waiting[-1].pop())
        if not page.is_branch:
            yield page
        elif len(waiting) == MAX_DEPTH:
            raise PeekFailed("the tree of bucket `key` is too deep")
        else:
            waiting.append(page.children())


class FileVersions:
    """Implements ports.etcd.KeyHistory for the bytes of a file; all methods raise PeekFailed for damage."""

    def __init__(self, read_at: ReadAt) -> None:
        self._read_at = read_at
        pages, buckets = open_buckets(read_at)
        said = {element.key: element.value for element in _records_in(pages, buckets[b"meta"])}
        scheduled, finished = (revision_of(said.get(name)) for name in (b"scheduledCompactRev", b"finishedCompactRev"))
        self.compact_revision = max(scheduled, finished)
        self.revision = max(1, self.compact_revision, *(revision_of(key) for key, _ in self._first()))
        self._single_up_to = finished if finished >= scheduled else 0

    def _first(self) -> Iterator[tuple[bytes, memoryview]]:
        for record in records_backwards(self._read_at):
            yield record
            return

    def changes(self) -> Iterator[KeyVersion]:
        """Yield every change since the compaction, the newest first."""
        for place, record in records_backwards(self._read_at):
            revision = revision_of(place)
            if revision <= self.compact_revision:
                return
            if record:  # empty: the mark that a raised revision leaves
                yield KeyVersion.parse(record, deleted_at=revision if len(place) == _TOMBSTONE_BYTES else None)

    def live(self) -> Iterator[tuple[bytes, memoryview]]:
        """Yield each key that is alive with its record (`KeyVersion.parse`), the one that was written last first."""
        return ((key, record) for _, key, record in self._live())

    def some_records(self, most: int) -> dict[bytes, bytes]:
        """Return records of keys that are alive by their places in the bucket, spread over those that were written last."""
        places = [place for place, _, _ in islice(self._live(), _MOST_LOOKED_AT)]
        return self.records_at(places[:: -(-len(places) // most) or 1])

    def records_at(self, places: Iterable[bytes]) -> dict[bytes, bytes]:
        """Return the records that are at these places; what a compaction dropped is left out."""
        pages, buckets = open_buckets(self._read_at)
        inline, root = _opened_bucket(buckets[b"key"])
        found = {}
        for place in places:
            page = pages.page(root) if inline is None else inline
            for _ in range(MAX_DEPTH):
                element = page.last_up_to(place)
                if element is None or not page.is_branch:
                    break
                page = pages.page(element.child)
            if element is not None and element.key == place:
                found[place] = element.value
        return found

    def _live(self) -> Iterator[tuple[bytes, bytes, memoryview]]:
        seen: set[int] = set()
        for place, record in records_backwards(self._read_at):
            key = key_of(record)
            name = hash(key)
            is_deletion = len(place) == _TOMBSTONE_BYTES
            if not key or name in seen:
                continue
            if is_deletion or revision_of(place) > self._single_up_to:
                seen.add(name)
            if not is_deletion:
                yield place, key, record

    def keys(self) -> Iterator[bytes]:
        """Yield the keys that are alive."""
        return (key for key, _ in self.live())

    def at(self, wanted: Mapping[bytes, int]) -> dict[bytes, KeyVersion]:
        """Return each of these keys as it was at a revision of its own; what was not alive then is left out.

        Raises RevisionUnavailable where that was compacted.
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
        found = {}
        for place, record in records_backwards(self._read_at):
            if not missing:
                break
            key = key_of(record)
            revision = revision_of(place)
            if key in missing and revision <= missing[key]:
                del missing[key]
                if len(place) != _TOMBSTONE_BYTES:
                    found[key] = KeyVersion.parse(record)
        return found
