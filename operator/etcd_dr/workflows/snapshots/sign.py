"""Verifies and signs snapshots that have no trusted signature.

`vouched.json` holds signed digests of the manifest and the verification results. The digests are computed before the
data is checked, so records written later are not signed. The snapshot's other objects are covered by their digests in
the manifest.

New verification results are stored only for previously unverified snapshots, because extra records slow down listings.

If no trusted signers are configured yet, existing removal records are signed too. Otherwise, deleted snapshots would be
reported as missing once signers are configured.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass, field

from etcd_dr.domain.digest import Digest
from etcd_dr.domain.layout import MANIFEST_NAME, PIN_NAME, VERIFICATIONS_FOLDER, SnapshotId
from etcd_dr.domain.signatures import SIGNATURE_NOT_CHECKED, SignatureCheck, SignatureStatus
from etcd_dr.domain.snapshots.catalog import Attestation, Catalog, RemovedSnapshot
from etcd_dr.domain.snapshots.manifest import MAX_MANIFEST_BYTES, Manifest
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationResult
from etcd_dr.errors import ManifestInvalid, StoreError, StoreUnreachable
from etcd_dr.ports.signatures import Signatures, no_signing_key_error
from etcd_dr.workflows.archive import Archive, LoadedRecord, read_unreferenced_snapshots
from etcd_dr.workflows.snapshots.commit import record_verifications
from etcd_dr.workflows.snapshots.removal import build_minimal_removal_record
from etcd_dr.workflows.snapshots.verify import VerifyDependencies, VerifyOutcome, verify_snapshot


@dataclass(frozen=True, slots=True)
class SigningCandidate:
    """The result of checking whether a snapshot can be signed.

    `records` contains the digests to sign. If the snapshot cannot be signed, `problem` explains why. Otherwise, it is
    empty.
    """

    snapshot: Snapshot
    records: Mapping[str, Digest] = field(default_factory=dict)
    outcome: VerifyOutcome | None = None
    problem: str = ""


def check_signer(signatures: Signatures) -> SignatureCheck:
    if not signatures.public_key:
        raise no_signing_key_error()
    return signatures.trusts(signatures.public_key) or SIGNATURE_NOT_CHECKED


def find_unsigned(archive: Archive, catalog: Catalog) -> tuple[Snapshot, ...]:
    """Return the snapshots that have no trusted signature, oldest first.

    If no trusted signers are configured, any signature is accepted. Snapshots modified after signing are excluded,
    because they may only be re-signed on explicit request.
    """
    if archive.store.signatures.are_required:
        return tuple(
            snapshot for snapshot in catalog.unsigned if snapshot.signature.status is not SignatureStatus.BROKEN
        )
    return tuple(snapshot for snapshot in catalog.trusted if not _has_signature(archive, snapshot))


def _has_signature(archive: Archive, snapshot: Snapshot) -> bool:
    layout = archive.layout
    is_signed = archive.read(Manifest, layout.manifest(snapshot.id)).has_signature
    return is_signed or archive.size_of(layout.attestation(snapshot.id)) is not None


def find_removed(archive: Archive, catalog: Catalog, *, by: str) -> tuple[RemovedSnapshot, ...]:
    """Return the removal records that need to be signed, oldest first.

    Each deleted snapshot that is still referenced by a manifest or by `newest.json` needs a signed removal record. If
    signatures are already enforced, the result is empty, because the user must investigate missing snapshots instead.
    """
    if archive.store.signatures.are_required:
        return ()
    existing_ids = {entry.summary.id for entry in catalog.trusted} | {entry.name for entry in catalog.unreadable}
    referenced_ids = {entry.id for snapshot in catalog.trusted for entry in snapshot.manifest.previous}
    referenced_ids |= {entry.id for entry in read_unreferenced_snapshots(archive)}
    removals = (_unsigned_removal(archive, missing_id, by=by) for missing_id in sorted(referenced_ids - existing_ids))
    return tuple(removal for removal in removals if removal is not None)


def find_lost(archive: Archive, catalog: Catalog, *, by: str) -> tuple[RemovedSnapshot, ...]:
    """Return removal records for the missing snapshots, which an operator without its key may have pruned."""
    removals = (_unsigned_removal(archive, snapshot_id, by=by) for snapshot_id in sorted(catalog.lost_ids))
    return tuple(removal for removal in removals if removal is not None)


def _unsigned_removal(archive: Archive, name: str, *, by: str) -> RemovedSnapshot | None:
    """Return the removal record to sign for the deleted snapshot `name`.

    Returns None if the record is already signed or `name` is not a valid snapshot ID. If the store has no usable
    record, a new record is built, because older etcd-dr releases did not write removal records.
    """
    try:
        snapshot_id = SnapshotId.parse(name)
    except ValueError:
        return None
    try:
        stored = archive.read(RemovedSnapshot, archive.layout.removal_record(snapshot_id))
        if stored.known_key:
            return None
        if (removed := stored.record) is not None and (removed.id, removed.cluster) == (name, archive.cluster):
            return removed
    except StoreUnreachable:
        raise
    except (StoreError, ManifestInvalid):
        pass  # the record is missing or unusable
    return build_minimal_removal_record(archive, snapshot_id, by=by, reason="deleted before signatures were required")


def check_for_signing(snapshot: Snapshot, *, dependencies: VerifyDependencies) -> SigningCandidate:
    """Verify a snapshot before signing it. Without a decryption key, check only the ciphertext.

    Raises LocalStorageFull, ConfigError or Cancelled.
    """
    candidate = describe_records(snapshot, dependencies.archive)
    if candidate.problem:
        return candidate
    outcome = verify_snapshot(snapshot, up_to=VerificationLevel.INTACT, dependencies=dependencies, record=False)
    return SigningCandidate(snapshot, candidate.records, outcome, _problem(outcome))


def describe_records(snapshot: Snapshot, archive: Archive) -> SigningCandidate:
    """Prepare a signature without reading the data. Every later read checks it against the manifest's digest."""
    try:
        return SigningCandidate(snapshot, _digest_records(snapshot, archive))
    except (StoreError, ManifestInvalid) as error:
        return SigningCandidate(snapshot, problem=str(error))


def _digest_records(snapshot: Snapshot, archive: Archive) -> Mapping[str, Digest]:
    folder = archive.layout.folder(snapshot.id)
    digests = {}
    for stored in archive.store.list(folder):
        name = stored.key.removeprefix(folder)
        if name not in (MANIFEST_NAME, PIN_NAME) and not name.startswith(VERIFICATIONS_FOLDER):
            continue
        body = archive.store.get(stored.key, limit_bytes=MAX_MANIFEST_BYTES)
        digests[name] = Digest.of_sha256(hashlib.sha256(body).digest())
        if name == MANIFEST_NAME and LoadedRecord(archive, Manifest, stored.key, body).unverified != snapshot.manifest:
            raise ManifestInvalid("the manifest changed during verification", subject=archive.store.url(stored.key))
    return digests


def _problem(outcome: VerifyOutcome) -> str:
    failures = [
        verification for verification in outcome.verifications if verification.result is not VerificationResult.PASSED
    ]
    if failures:
        return "; ".join(f"{verification.level}: {verification.detail}" for verification in failures)
    if outcome.has_damaged_control_plane_files and outcome.control_plane_files is not None:
        return f"control-plane files: {outcome.control_plane_files.detail}"
    return ""


def attest_snapshot(candidate: SigningCandidate, *, by: str, archive: Archive) -> None:
    snapshot_id = candidate.snapshot.id
    attestation = Attestation(at=archive.context.clock.now(), by=by, objects=dict(candidate.records))
    archive.write(archive.layout.attestation(snapshot_id), attestation)
    if candidate.outcome is not None and not candidate.snapshot.is_verified:
        record_verifications(archive, snapshot_id, candidate.outcome.verifications)
    archive.emit("snapshot.vouched", snapshot_id=str(snapshot_id), by=by)
