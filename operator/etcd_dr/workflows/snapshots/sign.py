"""Sign a snapshot that no trusted signer vouches for: look at it, and vouch for what was seen.

1. Its records are read, the manifest and the proofs, and the SHA-256 of each is kept as it was then.
2. Its data are read back against the manifest, and proven where a key opens them.
3. The digests are written into `vouched.json`, signed. The manifest names everything else by digest. What is written
   between look and signature, or later, is not vouched for.

What was proven on the way is recorded where it was not before. Else a list would have more to read, and to check, for
each of them.

Where nobody is trusted by name yet, what was removed without a signed line is vouched for as well (`find_removed`): an
earlier release removed it, or one without a key. It would be reported as vanished from the day on which signers are
named.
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
from etcd_dr.ports.object_store import Signatures, no_signing_key
from etcd_dr.workflows.archive import Archive, ReadRecord, unnamed_snapshots
from etcd_dr.workflows.snapshots.commit import record_proofs
from etcd_dr.workflows.snapshots.removal import bare_line
from etcd_dr.workflows.snapshots.verify import VerifyDependencies, VerifyOutcome, verify_snapshot


@dataclass(frozen=True, slots=True)
class Examined:
    """A snapshot after the look. `records` are the digests to sign. `problem`: why it is not signed; empty: it can be."""

    snapshot: Snapshot
    records: Mapping[str, Digest] = field(default_factory=dict)
    outcome: VerifyOutcome | None = None
    problem: str = ""


def check_signer(signatures: Signatures) -> Vouching:
    """Return what our own signature means here. Raises ConfigError where there is no key, and what reading it raises."""
    if not signatures.own_key:
        raise no_signing_key()
    return signatures.trusts(signatures.own_key) or NOT_ASKED


def find_unsigned(archive: Archive, catalogue: Catalogue) -> tuple[Snapshot, ...]:
    """Return the snapshots that nobody vouches for, oldest first; where nobody is asked, those without any signature.

    One that was changed since it was signed is not among them: a person has to name it.
    """
    if archive.store.signatures.are_asked_for:
        return tuple(each for each in catalogue.unsigned if each.vouching.standing is not Standing.BROKEN)
    return tuple(each for each in catalogue.snapshots if not _has_signature(archive, each))


def _has_signature(archive: Archive, snapshot: Snapshot) -> bool:
    layout = archive.layout
    is_signed = bool(archive.read(Manifest, layout.manifest(snapshot.id)).signed.signature)
    return is_signed or archive.size_of(layout.vouched(snapshot.id)) is not None


def find_removed(archive: Archive, catalogue: Catalogue, *, by: str) -> tuple[RemovedSnapshot, ...]:
    """Return the lines to sign for snapshots that manifests or `newest.json` name and that are gone, oldest first.

    None where signers are trusted by name: then one that vanished is looked into by itself.
    """
    if archive.store.signatures.are_asked_for:
        return ()
    there = {each.summary.id for each in catalogue.snapshots} | {each.name for each in catalogue.unreadable}
    named = {each.id for snapshot in catalogue.snapshots for each in snapshot.manifest.previous}
    named |= {each.id for each in unnamed_snapshots(archive)}
    found = (_unsigned_line(archive, gone, by=by) for gone in sorted(named - there))
    return tuple(line for line in found if line is not None)


def _unsigned_line(archive: Archive, name: str, *, by: str) -> RemovedSnapshot | None:
    """Return the line of a snapshot that is gone, for us to sign; None where we did, or where `name` is no id. An
    earlier release left none, and then only the id is known. Raises StoreUnreachable."""
    try:
        snapshot_id = SnapshotId.parse(name)
    except ValueError:
        return None
    try:
        found = archive.read(RemovedSnapshot, archive.layout.removed_line(snapshot_id))
        if found.known_key:
            return None
        if (found.record.id, found.record.cluster) == (name, archive.cluster):
            return found.record
    except StoreUnreachable:
        raise
    except (StoreError, ManifestInvalid):
        pass  # there is none, or none that says anything
    return bare_line(archive, snapshot_id, by=by, reason="deleted before trusted signers were configured")


def examine(snapshot: Snapshot, *, ports: VerifyDependencies) -> Examined:
    """Look at a snapshot: whole where a key opens it, else at its stored bytes. Raises LocalStorageFull, Cancelled,
    ConfigError."""
    try:
        records = _read_records(snapshot, ports.archive)
    except (StoreError, ManifestInvalid) as error:
        return Examined(snapshot, problem=str(error))
    outcome = verify_snapshot(snapshot, up_to=ProofLevel.INTACT, ports=ports, record=False)
    return Examined(snapshot, records, outcome, _problem(outcome))


def _read_records(snapshot: Snapshot, archive: Archive) -> Mapping[str, Digest]:
    """Return the digests of the manifest and the proofs, by their names below the folder."""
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
    """Return why nobody should vouch for it: what was compared must have been found as it was written."""
    unsound = [proof for proof in outcome.proofs if proof.result is not ProofResult.PASSED]
    if unsound:
        return "; ".join(f"{proof.level}: {proof.detail}" for proof in unsound)
    if outcome.has_damaged_companions and outcome.companions is not None:
        return f"companion files: {outcome.companions.detail}"
    return ""


def vouch_for(examined: Examined, *, by: str, archive: Archive) -> None:
    """Sign what was seen. Raises StoreError, and what signing raises."""
    snapshot_id = examined.snapshot.id
    attestation = Attestation(at=archive.context.clock.now(), by=by, objects=dict(examined.records))
    archive.write(archive.layout.vouched(snapshot_id), attestation)
    if examined.outcome is not None and not examined.snapshot.is_proven:
        record_proofs(archive, snapshot_id, examined.outcome.proofs)
    archive.emit("snapshot.vouched", snapshot_id=str(snapshot_id), by=by)
