"""Signs a store's existing records other than snapshots, when the store starts to require signatures.

Without this, the change log, the ends of past recoveries and the undo records would no longer count. A signature does not
change the content that other records refer to by digest. An unfinished recovery is never signed, because its plan would
then run on the nodes without a review.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime

from etcd_dr.domain.changes.change_log import MAX_HEADER_BYTES, MAX_PAYLOAD_BYTES
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.signatures import SignatureStatus, SignedRecord
from etcd_dr.domain.snapshots.catalog import NewestSnapshots
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import ManifestInvalid, ObjectMissing
from etcd_dr.ports.signatures import Signatures
from etcd_dr.workflows.archive import Archive, ParallelReader, read_unreferenced_snapshots
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.recoveries import is_last_entry

_MAX_OBJECT_BYTES = 2 * MAX_PAYLOAD_BYTES


@dataclass(frozen=True, slots=True)
class EarlierTrust:
    """Determines which objects may be signed, given the signers that the operator has trusted so far.

    `signed_since` is when the store received the cluster's first trusted snapshot. Whatever was stored later without a
    trusted signature may be forged. The value is None if the operator has no key, or has not signed this cluster.
    """

    signatures: Signatures
    trusted_ids: frozenset[SnapshotId]
    signed_since: datetime | None

    @classmethod
    def of(cls, archive: Archive) -> EarlierTrust:
        """`archive` must trust only the operator's current signers."""
        signatures = archive.store.signatures
        trusted = read_catalog(archive).trusted if signatures.are_required else ()
        since = archive.store.head(archive.layout.manifest(trusted[0].id)).modified_at if trusted else None
        return cls(signatures, frozenset(snapshot.id for snapshot in trusted), since)

    def predates_signing(self, archive: Archive, key: str) -> bool:
        return self.signed_since is None or archive.store.head(key).modified_at < self.signed_since

    def allows_snapshot(self, archive: Archive, snapshot: Snapshot) -> bool:
        return snapshot.id in self.trusted_ids or self.predates_signing(archive, archive.layout.manifest(snapshot.id))


def find_unsigned_records(archive: Archive, earlier: EarlierTrust) -> list[str]:
    """Return the keys of the objects whose record has no trusted signature, and may be signed."""
    reader = ParallelReader(archive.store)

    def is_unsigned(key: str) -> bool:
        limit_bytes = _MAX_OBJECT_BYTES if key.endswith(".json") else MAX_HEADER_BYTES
        try:
            line = reader.read_start(key, max_bytes=limit_bytes).partition(b"\n")[0]
            return _can_be_signed(archive, key, line, earlier)
        except ObjectMissing:
            return False

    keys = list(_record_keys(archive))
    return [key for key, is_needed in zip(keys, reader.read_all(is_unsigned, keys), strict=True) if is_needed]


def sign_record(archive: Archive, key: str, earlier: EarlierTrust) -> None:
    """Store an object again, with a signature on its first line. Raises StoreError."""
    store = archive.store
    with suppress(ObjectMissing):  # The operator merges and prunes segments.
        line, separator, payload = store.get(key, limit_bytes=_MAX_OBJECT_BYTES).partition(b"\n")
        if _can_be_signed(archive, key, line, earlier):
            signed = store.signatures.sign(SignedRecord.of(line).body, record_path=archive.layout.signing_path(key))
            store.put(key, signed + separator + payload, if_absent=False)


def mark_store_as_signed(archive: Archive) -> None:
    """Write `newest.json`, from which a writer without a signing key learns that its snapshots will be rejected."""
    newest = NewestSnapshots(cluster=archive.cluster, snapshots=read_unreferenced_snapshots(archive))
    archive.write(archive.layout.newest, newest)


def _can_be_signed(archive: Archive, key: str, line: bytes, earlier: EarlierTrust) -> bool:
    record = SignedRecord.of(line)
    path = archive.layout.signing_path(key)
    status = archive.store.signatures.verify(record, record_path=path).status
    if not line.endswith(b"}") or status not in (SignatureStatus.UNSIGNED, SignatureStatus.UNTRUSTED):
        return False
    return earlier.signatures.verify(record, record_path=path).is_acceptable or earlier.predates_signing(archive, key)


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
