"""Reads and writes `moved.json`, which points from a retired store to the cluster's new store."""

from __future__ import annotations

from contextlib import suppress

from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.store_move import MOVE_RECORD_NAME, StoreMove
from etcd_dr.errors import ManifestInvalid, StoreError, StoreUnreachable
from etcd_dr.workflows.archive import Archive

_MAX_RECORD_BYTES = 8 << 10


def read_store_move(archive: Archive) -> StoreMove | None:
    """Return the store's record, or None if it is missing or invalid.

    Raises StoreUnreachable. Other errors are ignored, because credentials may grant access only to the snapshots.
    """
    try:
        return archive.read(StoreMove, _key(archive), limit_bytes=_MAX_RECORD_BYTES).record
    except StoreUnreachable:
        raise
    except (StoreError, ManifestInvalid):
        return None


def write_store_move(old: Archive, catalog: Catalog, *, to: str) -> bool:
    """Point the store of `catalog` to another store, and return whether that changed anything. Raises StoreError."""
    move = StoreMove(to=to, after=(catalog.trusted or catalog.unsigned)[-1].summary.id)
    stored = catalog.move_record
    can_improve = stored is not None and not stored.is_trusted and bool(old.store.signatures.public_key)
    if stored is not None and dict(stored) == dict(move) and not can_improve:
        return False
    old.write(_key(old), move)
    return True


def remove_store_move(archive: Archive) -> None:
    """Delete the record of a store that is up to date again. If that fails, the next snapshot makes the record obsolete."""
    with suppress(StoreError):
        if archive.size_of(_key(archive)) is not None:
            archive.store.delete(_key(archive))


def _key(archive: Archive) -> str:
    return archive.layout.root + MOVE_RECORD_NAME
