"""The catalog index, which caches the records of many snapshots in one object (see docs/stored-format.md).

- The original records remain authoritative. An index entry is used only if the names, sizes and modification times of
  the snapshot's objects have not changed since the entry was created. An outdated index can therefore slow down reads,
  but cannot produce wrong results.
- A snapshot is not indexed if it is pinned, unreadable, missing its data or dated in the future.
- An entry lists the keys that signed its records. If trusted signers are configured, those keys and the key that signed
  the index must all be trusted.
- Entries are grouped into immutable blocks, which are always built from the original records and never from other
  blocks.
"""

from __future__ import annotations

import hashlib
import zlib
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime
from enum import Enum
from functools import cache, cached_property, lru_cache
from inspect import get_annotations
from typing import Any, Literal, NamedTuple, get_args, get_type_hints

from pydantic import AwareDatetime, NonNegativeInt, TypeAdapter

from etcd_dr.domain.digest import Digest
from etcd_dr.domain.records import StoredRecord
from etcd_dr.domain.signatures import SignatureCheck
from etcd_dr.domain.snapshots.snapshot import Snapshot, SnapshotRecords
from etcd_dr.domain.snapshots.summary import SnapshotSummary
from etcd_dr.errors import ManifestInvalid

BLOCK_ENTRIES = 256
_MAX_DECOMPRESSED_BYTES = 512 << 20
"""The maximum decompressed size of each part of an index block.

It is large enough for a full block in which every manifest has the maximum size.
"""


class IndexEntry(NamedTuple):
    """The summary of one snapshot, with the data needed to check that the entry is current and trusted."""

    listing: str
    """A digest of the names, sizes and times of the objects in the snapshot's folder."""
    summary: SnapshotSummary
    digest: str
    signed_by: str
    """The public key that signed the manifest. Empty if any of the snapshot's records has no known signer."""
    is_attested: bool
    """Whether the key in `signed_by` signed `vouched.json` instead of the manifest."""
    keys: tuple[str, ...]


_ENTRIES = TypeAdapter(list[IndexEntry])
_SUMMARY_ALIASES = {
    "control_plane_files_bytes": "companions_bytes",
    "control_plane_files_recipients": "companions_recipients",
}
"""The names that these fields of `SnapshotSummary` have in the schema fingerprint."""


class BlockSizes(StoredRecord):
    """The sizes of the two zlib-compressed parts of a block."""

    entries_bytes: NonNegativeInt
    """The size of the first part, a JSON array with a summary of each snapshot."""
    records_bytes: NonNegativeInt
    """The size of the second part, which has one JSON line with the complete records of each snapshot."""


class IndexHead(StoredRecord):
    """The header of the snapshot index, stored as the first line of the `index` object."""

    version: Literal[1] = 1
    at: AwareDatetime
    """An upper bound on the times in the indexed records."""
    shape: str
    """A fingerprint of the record schema that was used to write the index.

    A reader with a different schema ignores the index.
    """
    blocks: tuple[BlockSizes, ...]
    digest: Digest
    """Digest of all bytes after this line."""


class IndexBlock:
    """A block of the catalog index that describes up to `BLOCK_ENTRIES` snapshots.

    The summary entries are parsed immediately, and ManifestInvalid is raised if they are invalid. The complete records
    are parsed on demand.
    """

    def __init__(self, sizes: BlockSizes, body: bytes | memoryview, *, subject: str) -> None:
        self.sizes = sizes
        self.body = body
        self.subject = subject
        try:
            self.entries = _ENTRIES.validate_json(_decompress(body[: sizes.entries_bytes]))
        except (ValueError, zlib.error) as error:
            raise _damaged_index_error(subject) from error
        self.listings = [entry.listing for entry in self.entries]
        self._snapshots: dict[int, Snapshot] = {}

    @classmethod
    def of(cls, snapshots: Sequence[tuple[IndexEntry, SnapshotRecords]], *, subject: str) -> IndexBlock:
        entries_part = zlib.compress(_ENTRIES.dump_json([entry for entry, _ in snapshots]))
        # Unset fields are omitted, because a missing `previous` field differs from an empty one.
        lines = [records.model_dump_json(exclude_unset=True) for _, records in snapshots]
        records_part = zlib.compress("\n".join(lines).encode())
        sizes = BlockSizes(entries_bytes=len(entries_part), records_bytes=len(records_part))
        return cls(sizes, entries_part + records_part, subject=subject)

    def snapshot(self, row: int, signature: SignatureCheck) -> Snapshot:
        """Return the snapshot in the given row.

        Repeated calls return the same `Snapshot` object, so that its cached properties are not computed again.
        """
        snapshot = self._snapshots.get(row)
        if snapshot is None or snapshot.signature != signature:
            snapshot = Snapshot(self.entries[row].summary, IndexedRecords(self, row), signature=signature)
            self._snapshots[row] = snapshot
        return snapshot


@dataclass(frozen=True, slots=True)
class IndexedRecords:
    block: IndexBlock
    row: int

    def load(self) -> SnapshotRecords:
        try:
            return _parse_records(self.block, self.row)
        except (ValueError, IndexError, zlib.error) as error:
            raise _damaged_index_error(self.block.subject) from error


@dataclass(frozen=True)
class CatalogIndex:
    at: datetime
    blocks: tuple[IndexBlock, ...] = ()

    @cached_property
    def rows(self) -> dict[str, tuple[IndexBlock, int]]:
        """The block and row number of each snapshot, keyed by the digest of the snapshot's folder listing."""
        return {listing: (block, row) for block in self.blocks for row, listing in enumerate(block.listings)}

    @property
    def head(self) -> IndexHead:
        return IndexHead(
            at=self.at,
            shape=_schema_fingerprint(),
            blocks=tuple(block.sizes for block in self.blocks),
            digest=_digest(block.body for block in self.blocks),
        )

    @classmethod
    def of(cls, head: IndexHead, body: memoryview, *, subject: str) -> CatalogIndex | None:
        """Parse a stored index, or return None on a digest or schema mismatch.

        Raises ManifestInvalid if the entries cannot be parsed.
        """
        if head.shape != _schema_fingerprint() or head.digest != _digest([body]):
            return None
        blocks = []
        start = 0
        for sizes in head.blocks:
            end = start + sizes.entries_bytes + sizes.records_bytes
            blocks.append(IndexBlock(sizes, body[start:end], subject=subject))
            start = end
        return cls(head.at, tuple(blocks))


def can_be_indexed(records: SnapshotRecords) -> bool:
    """Return whether the records can be written to the index and read back unchanged.

    Returns False if an edited record contains a value that strict JSON does not allow, such as NaN or an unpaired
    surrogate.
    """
    try:
        return SnapshotRecords.model_validate_json(records.model_dump_json(exclude_unset=True)) == records
    except ValueError:
        return False


# Both caches are small, so that memory use stays bounded if a caller reads every manifest of a large catalog.
@lru_cache(maxsize=BLOCK_ENTRIES)
def _parse_records(block: IndexBlock, row: int) -> SnapshotRecords:
    return SnapshotRecords.model_validate_json(_record_lines(block)[row])


@lru_cache(maxsize=4)
def _record_lines(block: IndexBlock) -> list[bytes]:
    return _decompress(block.body[block.sizes.entries_bytes :]).split(b"\n")


def _decompress(data: bytes | memoryview) -> bytes:
    return zlib.decompressobj().decompress(data, _MAX_DECOMPRESSED_BYTES)


def _damaged_index_error(subject: str) -> ManifestInvalid:
    return ManifestInvalid(
        "cannot parse the snapshot index: a block is damaged",
        subject=subject,
        next_step="The index is only a cache of other records. Delete it, and the next snapshot will rebuild it.",
    )


@cache
def _schema_fingerprint() -> str:
    """Return a hash of the index schema.

    Unknown fields are dropped when the index is written, so two etcd-dr releases can share an index only if their
    schemas match.
    """
    names = [*_schema_names(IndexEntry), *_schema_names(SnapshotRecords)]
    return hashlib.sha256("\n".join(names).encode()).hexdigest()[:16]


def _schema_names(annotation: Any) -> Iterator[str]:
    for argument in get_args(annotation):
        yield from _schema_names(argument)
    if not isinstance(annotation, type):
        return
    if issubclass(annotation, Enum):
        yield from (member.value for member in annotation)
        return
    if issubclass(annotation, StoredRecord):
        fields = get_annotations(annotation, eval_str=True)  # Excludes the attributes of pydantic's base class.
        aliases = {name: field.alias for name, field in annotation.model_fields.items() if field.alias}
    else:
        fields = get_type_hints(annotation)
        aliases = _SUMMARY_ALIASES
    for name, field_type in fields.items():
        yield aliases.get(name, name)
        yield from _schema_names(field_type)


def _digest(pieces: Iterable[bytes | memoryview]) -> Digest:
    digest = hashlib.sha256()
    for piece in pieces:
        digest.update(piece)
    return Digest.of_sha256(digest.digest())
