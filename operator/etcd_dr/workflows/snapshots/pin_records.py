"""Reads, replaces and removes a snapshot's pin, even if the store has locked `pin.json`.

A locked pin is superseded by a chain of records named `pin-<hash>.json`. Each record is a new pin or a release. The
hash covers all earlier records, so a release never applies to a different pin.

A pin is always signed for the path of `pin.json`, so that it can be copied to any position in another store's chain.
A release is signed for its own path, and is never copied. An untrusted release is ignored.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass

from etcd_dr.domain.layout import PIN_SUCCESSOR_PREFIX, SnapshotId
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.snapshots.manifest import MAX_MANIFEST_BYTES
from etcd_dr.domain.snapshots.pin import Pin, PinRelease
from etcd_dr.errors import ManifestInvalid, ObjectLocked, ObjectMissing, StoreError, StoreUnreachable
from etcd_dr.workflows.archive import Archive, LoadedRecord


@dataclass(frozen=True, slots=True)
class PinChain:
    """The stored bytes of the current pin, if there is one, and the key of the record that would supersede it."""

    body: bytes | None
    next_key: str


def read_pin_chain(archive: Archive, snapshot_id: SnapshotId) -> PinChain:
    key = archive.layout.pin(snapshot_id)
    digest = hashlib.sha256()
    current = None
    while True:
        try:
            body = archive.store.get(key, limit_bytes=MAX_MANIFEST_BYTES)
        except ObjectMissing:
            return PinChain(current, key)
        release = LoadedRecord(archive, PinRelease, key, body)
        if key == archive.layout.pin(snapshot_id) or not _is_release(release):
            current = body
        elif release.record is not None:
            current = None
        digest.update(body + b"\n")  # Even an empty record must change the key.
        key = f"{archive.layout.folder(snapshot_id)}{PIN_SUCCESSOR_PREFIX}{digest.hexdigest()[:16]}.json"


def _is_release(loaded: LoadedRecord[PinRelease]) -> bool:
    try:
        loaded.validate()
    except ManifestInvalid:
        return False
    return True


def has_pin_chain(archive: Archive, snapshot_id: SnapshotId) -> bool:
    """Return whether `pin.json` was superseded. Every later change must then extend the chain."""
    return any(archive.store.list(archive.layout.folder(snapshot_id) + PIN_SUCCESSOR_PREFIX))


def is_pinned(archive: Archive, snapshot_id: SnapshotId) -> bool:
    """Return whether the snapshot has a pin in the store, even if the pin is invalid or unreadable."""
    if archive.size_of(archive.layout.pin(snapshot_id)) is None:
        return False
    try:
        return read_pin_chain(archive, snapshot_id).body is not None
    except StoreUnreachable:
        raise
    except StoreError:
        return True


def write_pin(archive: Archive, snapshot_id: SnapshotId, pin: Pin, *, supersedes_locked: bool) -> None:
    key = archive.layout.pin(snapshot_id)
    if not has_pin_chain(archive, snapshot_id):
        try:
            archive.write(key, pin)
        except ObjectLocked:
            if not supersedes_locked:
                raise
        else:
            return
    body = archive.store.signatures.sign(canonical_json(pin), record_path=archive.layout.signing_path(key))
    archive.store.put(read_pin_chain(archive, snapshot_id).next_key, body, if_absent=True)


def remove_pin(archive: Archive, snapshot_id: SnapshotId, *, supersedes_locked: bool) -> None:
    """Delete or release the pin. Raises ObjectLocked if the pin is locked and cannot be released."""
    if not has_pin_chain(archive, snapshot_id):
        try:
            archive.store.delete(archive.layout.pin(snapshot_id))
        except ObjectLocked as error:
            if not supersedes_locked:
                error.next_step = (
                    "The snapshot remains pinned. Run the command again after the lock expires or is removed."
                )
                raise
        else:
            return
    signatures = archive.store.signatures
    if signatures.are_required and signatures.trusts(signatures.public_key) is None:
        raise ObjectLocked(
            "the pin is locked, and releasing it requires a trusted signing key",
            subject=archive.store.url(archive.layout.pin(snapshot_id)),
            next_step="Run the command again with --signing-key FILE.",
        )
    chain = read_pin_chain(archive, snapshot_id)
    if chain.body is not None:
        archive.write(chain.next_key, PinRelease(released_at=archive.context.clock.now()), if_absent=True)
