"""Verifies and signs snapshots that have no trusted signature.

1. Read the manifest and the verification results, and compute the SHA-256 of each.
2. Check the stored data against the manifest, and verify the database if a key can decrypt it.
3. Write the digests to `vouched.json` and sign it. The manifest covers all other objects by digest. The signature does
   not cover anything written after step 1.

The new verification results are stored only if the snapshot was unverified, because each extra record slows down
listings.

If no trusted signers are configured yet, earlier unsigned deletions are signed too (`find_removed`). Otherwise, those
snapshots would be reported as missing as soon as signers are configured.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass, field

from etcd_dr.domain.digest import Digest
from etcd_dr.domain.layout import MANIFEST_NAME, PROOFS_FOLDER, SnapshotId
from etcd_dr.domain.signatures import NOT_ASKED, Standing, Vouching
from etcd_dr.domain.snapshots.catalogue import Attestation, Catalogue, RemovedSnapshot
from etcd_dr.domain.snapshots.manifest import MAX_MANIFEST_BYTES, Manifest
from etcd_dr.domain.snapshots.proof import ProofLevel, ProofResult
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import ManifestInvalid, StoreError, StoreUnreachable
from etcd_dr.ports.signatures import Signatures, no_signing_key
from etcd_dr.workflows.archive import Archive, ReadRecord, unnamed_snapshots
from etcd_dr.workflows.snapshots.commit import record_proofs
from etcd_dr.workflows.snapshots.removal import bare_line
from etcd_dr.workflows.snapshots.verify import VerifyDependencies, VerifyOutcome, verify_snapshot


@dataclass(frozen=True, slots=True)
class Examined:
    """A snapshot that has been checked for signing.

    `records` contains the digests to sign. `problem` explains why the snapshot cannot be signed, and is empty if it
    can.
    """

    snapshot: Snapshot
    records: Mapping[str, Digest] = field(default_factory=dict)
    outcome: VerifyOutcome | None = None
    problem: str = ""


def check_signer(signatures: Signatures) -> Vouching:
    """Return the trust status of the configured signing key. Raises ConfigError if there is no signing key."""
    if not signatures.own_key:
        raise no_signing_key()
    return signatures.trusts(signatures.own_key) or NOT_ASKED


def find_unsigned(archive: Archive, catalogue: Catalogue) -> tuple[Snapshot, ...]:
    """Return the snapshots that have no trusted signature, oldest first.

    If no trusted signers are configured, any signature is sufficient. Snapshots that were modified after signing are
    excluded, because the user must select them explicitly.
    """
    if archive.store.signatures.are_asked_for:
        return tuple(snapshot for snapshot in catalogue.unsigned if snapshot.vouching.standing is not Standing.BROKEN)
    return tuple(snapshot for snapshot in catalogue.snapshots if not _has_signature(archive, snapshot))


def _has_signature(archive: Archive, snapshot: Snapshot) -> bool:
    layout = archive.layout
    is_signed = bool(archive.read(Manifest, layout.manifest(snapshot.id)).signed.signature)
    return is_signed or archive.size_of(layout.vouched(snapshot.id)) is not None


def find_removed(archive: Archive, catalogue: Catalogue, *, by: str) -> tuple[RemovedSnapshot, ...]:
    """Return deletion records to sign for missing snapshots that a manifest or `newest.json` refers to, oldest first.

    The result is empty if trusted signers are configured, because each missing snapshot must then be investigated.
    """
    if archive.store.signatures.are_asked_for:
        return ()
    existing_ids = {entry.summary.id for entry in catalogue.snapshots} | {entry.name for entry in catalogue.unreadable}
    referenced_ids = {entry.id for snapshot in catalogue.snapshots for entry in snapshot.manifest.previous}
    referenced_ids |= {entry.id for entry in unnamed_snapshots(archive)}
    removals = (_unsigned_line(archive, missing_id, by=by) for missing_id in sorted(referenced_ids - existing_ids))
    return tuple(removal for removal in removals if removal is not None)


def _unsigned_line(archive: Archive, name: str, *, by: str) -> RemovedSnapshot | None:
    """Return the deletion record to sign for a snapshot, or None if it is already signed or `name` is not a valid ID.

    Older releases wrote no deletion records, so a missing record is created from the ID alone. Raises StoreUnreachable
    if the store does not respond.
    """
    try:
        snapshot_id = SnapshotId.parse(name)
    except ValueError:
        return None
    try:
        stored = archive.read(RemovedSnapshot, archive.layout.removed_line(snapshot_id))
        if stored.known_key:
            return None
        if (stored.record.id, stored.record.cluster) == (name, archive.cluster):
            return stored.record
    except StoreUnreachable:
        raise
    except (StoreError, ManifestInvalid):
        pass  # the record is missing or unusable
    return bare_line(archive, snapshot_id, by=by, reason="deleted before trusted signers were configured")


def examine(snapshot: Snapshot, *, ports: VerifyDependencies) -> Examined:
    """Verify a snapshot before signing it. If no key can decrypt it, check only its stored bytes.

    Raises LocalStorageFull, ConfigError or Cancelled.
    """
    try:
        records = _read_records(snapshot, ports.archive)
    except (StoreError, ManifestInvalid) as error:
        return Examined(snapshot, problem=str(error))
    outcome = verify_snapshot(snapshot, up_to=ProofLevel.INTACT, ports=ports, record=False)
    return Examined(snapshot, records, outcome, _problem(outcome))


def _read_records(snapshot: Snapshot, archive: Archive) -> Mapping[str, Digest]:
    """Return the digests of the manifest and the verification results, by path within the snapshot's folder."""
    folder = archive.layout.folder(snapshot.id)
    digests = {}
    for stored in archive.store.list(folder):
        name = stored.key.removeprefix(folder)
        if name != MANIFEST_NAME and not name.startswith(PROOFS_FOLDER):
            continue
        body = archive.store.get(stored.key, limit_bytes=MAX_MANIFEST_BYTES)
        digests[name] = Digest.of_sha256(hashlib.sha256(body).digest())
        if name == MANIFEST_NAME and ReadRecord(archive, Manifest, stored.key, body).record != snapshot.manifest:
            raise ManifestInvalid("the manifest changed during verification", subject=archive.store.url(stored.key))
    return digests


def _problem(outcome: VerifyOutcome) -> str:
    """Return the reason why the snapshot must not be signed, or an empty string if all checks passed."""
    failures = [verification for verification in outcome.proofs if verification.result is not ProofResult.PASSED]
    if failures:
        return "; ".join(f"{verification.level}: {verification.detail}" for verification in failures)
    if outcome.has_damaged_companions and outcome.companions is not None:
        return f"companion files: {outcome.companions.detail}"
    return ""


def vouch_for(candidate: Examined, *, by: str, archive: Archive) -> None:
    """Write a signed attestation of the candidate's digests. Raises StoreError if the write fails."""
    snapshot_id = candidate.snapshot.id
    attestation = Attestation(at=archive.context.clock.now(), by=by, objects=dict(candidate.records))
    archive.write(archive.layout.vouched(snapshot_id), attestation)
    if candidate.outcome is not None and not candidate.snapshot.is_proven:
        record_proofs(archive, snapshot_id, candidate.outcome.proofs)
    archive.emit("snapshot.vouched", snapshot_id=str(snapshot_id), by=by)
