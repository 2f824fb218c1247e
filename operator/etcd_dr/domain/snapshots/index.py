"""The index of a catalogue: what the records of many snapshots say, in one object (docs/stored-format.md, index).

- The records stay the truth. An entry counts only while a listing shows the very objects that it was made from, by
  their names, sizes and times. So an index that is old, or that older releases know nothing of, is merely of less use.
- It has only snapshots of which nothing is to be said but what their records say: not pinned, with their data, all
  readable, and no time to come.
- An entry names the keys whose signatures were checked for it. Where signers are trusted by name, it counts only if
  all of them are, and the index's own signer too.
- Blocks never change, and are made from records, never from other blocks.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime
from functools import cache, cached_property
from itertools import accumulate, pairwise
from typing import Literal

from etcd_dr.domain.columns import Columns, packed, shape
from etcd_dr.domain.records import Count, Digest, StoredRecord
from etcd_dr.domain.signatures import Vouching
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.proof import Proof
from etcd_dr.domain.snapshots.snapshot import Snapshot

BLOCK_ENTRIES = 256


class IndexEntry(StoredRecord):
    """One snapshot in the index."""

    listing: str
    """A digest of the names, sizes and times of the objects in its folder."""
    manifest: Manifest
    proof_count: Count
    digest: str
    """What later manifests name it by."""
    signed_by: str
    """The public key that vouches for the manifest; empty: a record of it is not signed by a known one."""
    is_later: bool
    """Whether that key signed `vouched.json`, and not the manifest."""
    keys: tuple[str, ...]
    """All that vouch for any of its records."""


class BlockFacts(StoredRecord):
    """The number of entries in one block, and the sizes of the columns for the entries and for their verification
    results."""

    entries: Count
    entry_bytes: tuple[Count, ...]
    proof_bytes: tuple[Count, ...]


class IndexHead(StoredRecord):
    """The header of the `index` object, stored as its first line. The rest of the object contains the index entries,
    which are grouped into blocks and stored as compressed columns."""

    version: Literal[1] = 1
    at: datetime
    """An upper bound on the times in the indexed records."""
    shape: str
    """Identifies the record fields that the writer knew. A reader with different fields ignores the index."""
    blocks: tuple[BlockFacts, ...]
    digest: Digest
    """Digest of all bytes after this line."""


@cache
def own_shape() -> str:
    return shape(IndexEntry, Proof)


class IndexBlock:
    """Some hundred snapshots. Raises ManifestInvalid where `body` is not what `facts` say."""

    def __init__(self, facts: BlockFacts, body: bytes | memoryview, *, subject: str) -> None:
        self.facts = facts
        self.body = body
        ends = accumulate((*facts.entry_bytes, *facts.proof_bytes), initial=0)
        view = memoryview(body)
        columns = [view[begin:end] for begin, end in pairwise(ends)]
        width = len(facts.entry_bytes)
        self.entries = Columns(IndexEntry, columns[:width], rows=facts.entries, subject=subject)
        self.listings: Sequence[str] = self.entries["listing"]
        self._first_proofs = [*accumulate(self.entries["proof_count"], initial=0)]
        self._proofs = Columns(Proof, columns[width:], rows=self._first_proofs[-1], subject=subject)
        self._snapshots: dict[int, Snapshot] = {}

    @classmethod
    def of(cls, snapshots: Sequence[tuple[IndexEntry, Sequence[Proof]]], *, subject: str) -> IndexBlock:
        entries = [*packed(IndexEntry, [entry for entry, _ in snapshots])]
        proofs = [*packed(Proof, [proof for _, own in snapshots for proof in own])]
        sizes = {"entry_bytes": tuple(map(len, entries)), "proof_bytes": tuple(map(len, proofs))}
        return cls(BlockFacts(entries=len(snapshots), **sizes), b"".join(entries + proofs), subject=subject)

    def snapshot(self, row: int, vouching: Vouching) -> Snapshot:
        """Return the same object each time, so that what was worked out of it stays known."""
        known = self._snapshots.get(row)
        if known is None or known.vouching != vouching:
            proofs = tuple(map(self._proofs.record, range(*self._first_proofs[row : row + 2])))
            known = self._snapshots[row] = Snapshot(self.entries["manifest"][row], proofs, vouching=vouching)
        return known


@dataclass(frozen=True)
class CatalogueIndex:
    """The blocks of one cluster, as they were at a time."""

    at: datetime
    blocks: tuple[IndexBlock, ...] = ()

    @cached_property
    def rows(self) -> dict[str, tuple[IndexBlock, int]]:
        """Where each snapshot stands, by the digest of its listing."""
        return {listing: (block, row) for block in self.blocks for row, listing in enumerate(block.listings)}

    @property
    def head(self) -> IndexHead:
        facts = tuple(block.facts for block in self.blocks)
        digest = _digest(block.body for block in self.blocks)
        return IndexHead(at=self.at, shape=own_shape(), blocks=facts, digest=digest)

    @classmethod
    def of(cls, head: IndexHead, body: memoryview, *, subject: str) -> CatalogueIndex | None:
        """Return what is stored; None: it is damaged, or of a release with other records. Raises ManifestInvalid."""
        if head.shape != own_shape() or head.digest != _digest([body]):
            return None
        ends = accumulate((sum(each.entry_bytes) + sum(each.proof_bytes) for each in head.blocks), initial=0)
        placed = zip(head.blocks, pairwise(ends), strict=True)
        blocks = (IndexBlock(facts, body[begin:end], subject=subject) for facts, (begin, end) in placed)
        return cls(head.at, tuple(blocks))


def _digest(pieces: Iterable[bytes | memoryview]) -> Digest:
    digest = hashlib.sha256()
    for piece in pieces:
        digest.update(piece)
    return Digest.of_sha256(digest.digest())
