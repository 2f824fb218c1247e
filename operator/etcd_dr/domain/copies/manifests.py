"""Decides which of two different manifests of the same snapshot is corrupted.

An unsigned manifest has no checksum, so the only evidence is the snapshot's data and its verification results.
"""

from __future__ import annotations

from contextlib import suppress

from etcd_dr.domain.signatures import SignatureStatus
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import Verification


def has_corrupted_manifest(snapshot: Snapshot, *, other: Snapshot) -> bool:
    """Return whether the instance in another store shows that the manifest is corrupted. Parses both manifests."""
    if snapshot.signature.status is SignatureStatus.SIGNED or not other.signature.is_acceptable:
        return False
    if other.is_damaged or other.manifest == snapshot.manifest or _contradicts_results(other):
        return False
    return _contradicts_results(snapshot) or manifest_explains_damage(snapshot, correct=other.manifest)


def manifest_explains_damage(snapshot: Snapshot, *, correct: Manifest) -> bool:
    """Return whether the snapshot failed a check against values that differ from those in the correct manifest."""
    fields = ["stored_digest", "stored_size_bytes"]
    if not snapshot.has_damaged_bytes:
        fields = ["plain_digest", "stages", "database"]
    return snapshot.is_damaged and any(getattr(snapshot.manifest, name) != getattr(correct, name) for name in fields)


def _contradicts_results(snapshot: Snapshot) -> bool:
    results = list(snapshot.verifications)
    for embedded in snapshot.manifest.verifications_at_commit.values():
        with suppress(ValueError):
            results.append(Verification.model_validate(embedded))
    return any(result.passed and not result.matches(snapshot.manifest) for result in results)
