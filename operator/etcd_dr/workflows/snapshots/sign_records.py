"""Signs a store's existing records other than snapshots, when the store starts to require signatures.

Without this, the change log, the ends of past recoveries and the undo records would no longer count. A signature does not
change the content that other records refer to by digest. An unfinished recovery is never signed, because its plan would
then run on the nodes without a review.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from etcd_dr.domain.changes.change_log import MAX_HEADER_BYTES, MAX_PAYLOAD_BYTES
from etcd_dr.domain.signatures import SignatureStatus, SignedRecord
from etcd_dr.domain.snapshots.catalog import NewestSnapshots
from etcd_dr.errors import ManifestInvalid, ObjectMissing
from etcd_dr.ports.signatures import Signatures
from etcd_dr.workflows.archive import Archive, ParallelReader, read_unreferenced_snapshots
from etcd_dr.workflows.snapshots.recoveries import is_last_entry

_MAX_OBJECT_BYTES = 2 * MAX_PAYLOAD_BYTES


def find_unsigned_records(archive: Archive, previous: Signatures) -> list[str]:
    """Return the keys of the objects whose record has no trusted signature, but was acceptable to `previous`."""
    reader = ParallelReader(archive.store)

    def is_unsigned(key: str) -> bool:
        limit_bytes = _MAX_OBJECT_BYTES if key.endswith(".json") else MAX_HEADER_BYTES
        try:
            line = reader.read_start(key, max_bytes=limit_bytes).partition(b"\n")[0]
        except ObjectMissing:
            return False
        return _can_be_signed(archive, key, line, previous)

    keys = list(_record_keys(archive))
    return [key for key, is_needed in zip(keys, reader.read_all(is_unsigned, keys), strict=True) if is_needed]


def sign_record(archive: Archive, key: str, previous: Signatures) -> None:
    """Store an object again, with a signature on its first line. Raises StoreError."""
    store = archive.store
    with suppress(ObjectMissing):  # The operator merges and prunes segments.
        line, separator, payload = store.get(key, limit_bytes=_MAX_OBJECT_BYTES).partition(b"\n")
        if _can_be_signed(archive, key, line, previous):
            signed = store.signatures.sign(SignedRecord.of(line).body, record_path=archive.layout.signing_path(key))
            store.put(key, signed + separator + payload, if_absent=False)


def mark_store_as_signed(archive: Archive) -> None:
    """Write `newest.json`, from which a writer without a signing key learns that its snapshots will be rejected."""
    newest = NewestSnapshots(cluster=archive.cluster, snapshots=read_unreferenced_snapshots(archive))
    archive.write(archive.layout.newest, newest)


def _can_be_signed(archive: Archive, key: str, line: bytes, previous: Signatures) -> bool:
    record = SignedRecord.of(line)
    path = archive.layout.signing_path(key)
    status = archive.store.signatures.verify(record, record_path=path).status
    is_unsigned = status in (SignatureStatus.UNSIGNED, SignatureStatus.UNTRUSTED)
    return line.endswith(b"}") and is_unsigned and previous.verify(record, record_path=path).is_acceptable


def _record_keys(archive: Archive) -> Iterator[str]:
    store = archive.store
    layout = archive.layout
    yield layout.marker
    yield from (entry.key for entry in store.list(layout.undo) if entry.key.endswith(".json"))
    for recovery_id in store.list_folders(layout.recoveries):
        folder = f"{layout.recoveries}{recovery_id}/"
        journal = sorted(entry.key for entry in store.list(f"{folder}journal/"))
        with suppress(ManifestInvalid, ObjectMissing):
            if journal and is_last_entry(archive, journal[-1]):
                yield from (f"{folder}plan.json", *journal)
    yield from (entry.key for entry in store.list(layout.changes))
