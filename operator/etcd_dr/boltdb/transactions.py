"""Selects one of the two transactions that a copy of a database describes.

bbolt writes a transaction to unused pages, and then overwrites the older of its two meta pages. The previous
transaction therefore stays readable until the next one reuses its pages (tx.go, Commit).
"""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path

from etcd_dr.boltdb.findings import Findings
from etcd_dr.boltdb.single_pages import HEAD_BYTES, META_FLAG, PAGE_HEADER, PeekFailed, ReadAt, read_meta


@dataclass(frozen=True, slots=True)
class Transaction:
    """`page` is the transaction's meta page, without its header."""

    id: int
    page: bytes

    @property
    def meta_pages(self) -> bytes:
        return b"".join(PAGE_HEADER.pack(number, META_FLAG, 0, 0) + self.page for number in (0, 1))


def list_transactions(path: Path) -> list[Transaction]:
    """Return the transactions whose meta pages are valid, newest first."""
    with path.open("rb") as file:
        return _parse_transactions(file.read(HEAD_BYTES))


def _parse_transactions(head: bytes) -> list[Transaction]:
    newest = read_meta(memoryview(head), data_size=len(head), findings=Findings())
    if newest is None:
        return []
    size = newest.page_size
    transactions = {}
    for page in (head[:size], head[size : 2 * size]):
        meta = read_meta(memoryview(page * 2), data_size=2 * size, findings=Findings()) if len(page) == size else None
        if meta is not None:
            transactions[meta.txid] = Transaction(meta.txid, page[PAGE_HEADER.size :])
    return [transactions[txid] for txid in sorted(transactions, reverse=True)]


def select_transaction(path: Path, transaction: Transaction) -> None:
    """Write a transaction to both meta pages, so that every reader uses it. No other page is changed."""
    with path.open("r+b") as file:
        file.write(transaction.meta_pages)


def previous_transaction_reader(read_at: ReadAt) -> ReadAt:
    """Return a reader for which the older meta page is the current one. Raises PeekFailed if there is none."""
    transactions = _parse_transactions(bytes(read_at(0, HEAD_BYTES)))
    if not transactions:
        raise PeekFailed("no valid meta page")
    return lambda offset, count: read_at(offset, count) if offset else transactions[-1].meta_pages


def truncate_after_pages(path: Path) -> None:
    """Truncate the file after its last page, removing the snapshot checksum or the space that etcd preallocated."""
    os.truncate(path, min(path.stat().st_size, _size_of_pages(path)))


def append_missing_pages(path: Path) -> None:
    """Extend a truncated file with zeros. The caller must have checked that the missing pages are unused."""
    os.truncate(path, max(path.stat().st_size, _size_of_pages(path)))


def _size_of_pages(path: Path) -> int:
    """Return the size that the meta page states. Without one, return the file's size; a reader reports the damage."""
    size = path.stat().st_size
    with path.open("rb") as file:
        meta = read_meta(memoryview(file.read(HEAD_BYTES)), data_size=size, findings=Findings())
    return size if meta is None else meta.high_water * meta.page_size
