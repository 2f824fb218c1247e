"""Snapshots and catalogues as tests write them down: say what matters, the rest is sound and plain.

catalogue_of(snapshot("2026-08-20 03:00"), snapshot("2026-08-20 04:00", state="damaged"))
"""

from __future__ import annotations

import hashlib
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any, Literal

from etcd_dr.domain.digest import Digest
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.signatures import SIGNATURE_NOT_CHECKED, UNSIGNED, SignatureCheck, SignatureStatus
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.manifest import DatabaseFacts, EarlierSnapshot, Manifest, SourceFacts, StageFacts
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import (
    Verification,
    VerificationLevel,
    VerificationOrigin,
    VerificationResult,
)

State = Literal["proven", "unproven", "stored", "damaged", "diverged", "inconclusive"]

_PROOFS: dict[str, tuple[tuple[VerificationLevel, VerificationResult], ...]] = {
    "proven": (
        (VerificationLevel.STORED, VerificationResult.PASSED),
        (VerificationLevel.INTACT, VerificationResult.PASSED),
    ),
    "unproven": (),
    "stored": ((VerificationLevel.STORED, VerificationResult.PASSED),),
    "damaged": (
        (VerificationLevel.STORED, VerificationResult.FAILED),
        (VerificationLevel.INTACT, VerificationResult.PASSED),
    ),
    "diverged": (
        (VerificationLevel.STORED, VerificationResult.PASSED),
        (VerificationLevel.INTACT, VerificationResult.PASSED),
        (VerificationLevel.CONSISTENT, VerificationResult.FAILED),
    ),
    "inconclusive": (
        (VerificationLevel.STORED, VerificationResult.INCONCLUSIVE),
        (VerificationLevel.INTACT, VerificationResult.PASSED),
    ),
}


def moment(text: str | datetime) -> datetime:
    """Return `2026-08-20 03:00` as an aware moment, UTC unless it says otherwise."""
    parsed = text if isinstance(text, datetime) else datetime.fromisoformat(text)
    return parsed if parsed.tzinfo else parsed.replace(tzinfo=UTC)


def snapshot(
    taken_at: str | datetime,
    *,
    state: State = "proven",
    pinned: bool = False,
    cluster: str = "prod",
    revision: int | None = None,
    keys: int = 1,
    entries: int | None = None,
    compacted: int = -1,
    cluster_id: str | None = "9e2fa4cf38d7116f",
    token: str | None = None,
    plain: bytes = b"",
    stages: tuple[StageFacts, ...] = (),
    stored: bytes | None = None,
    minutes: float = 0,
) -> Snapshot:
    """Return a snapshot that took so many `minutes`. `plain` and `stored` are what its digests are made of; the revision grows with time.

    `keys` are alive. `entries` are those of the log that the database has, None: the manifest is from before that was kept.
    """
    at = moment(taken_at)
    snapshot_id = SnapshotId.create(at, token or hashlib.sha256(at.isoformat().encode()).hexdigest()[:12])
    body = stored if stored is not None else plain
    manifest = Manifest(
        id=str(snapshot_id),
        cluster=cluster,
        taken_at=at,
        finished_at=at + timedelta(minutes=minutes),
        taken_by="etcd-dr@test",
        tool_version="0",
        reason="scheduled",
        duration_seconds=1.0,
        source=SourceFacts(kind="etcd", cluster_id=cluster_id),
        topology=(),
        database=DatabaseFacts(
            revision=int(at.timestamp()) if revision is None else revision,
            compact_revision=compacted,
            status_hash=1,
            hash_kv=None,
            live_keys=keys,
            all_records=1,
            size_bytes=len(plain),
            total_size_bytes=len(plain),
            consistent_index=entries,
        ),
        plain_digest=Digest.of_sha256(hashlib.sha256(plain).digest()),
        trailer_digest=None,
        stored_digest=Digest.of_sha256(hashlib.sha256(body).digest()),
        stored_size_bytes=len(body),
        stages=stages,
        commit="conditional",
    )
    proofs = tuple(_proof(level, result, at) for level, result in _PROOFS[state])
    return Snapshot.of(manifest, proofs, Pin(at=at, by="somebody", reason="before an upgrade") if pinned else None)


def with_proof(
    one: Snapshot, level: VerificationLevel, result: VerificationResult = VerificationResult.PASSED, **more: Any
) -> Snapshot:
    """Return the snapshot with one more proof, made from what is stored; `more` are its other fields, such as `at`."""
    made = _proof(level, result, one.taken_at).replace(**{"made_from": VerificationOrigin.STORED_OBJECT} | more)
    return one.with_records(verifications=(*one.verifications, made))


def catalog_of(*snapshots: Snapshot, cluster: str = "prod") -> Catalog:
    """Return the catalogue of these snapshots, oldest first."""
    return Catalog(cluster, tuple(sorted(snapshots, key=lambda s: s.order)))


def signed(one: Snapshot, by: str = "operator@prod", *, is_later: bool = False) -> Snapshot:
    """Return the snapshot with the signature of a trusted signer."""
    return replace(one, signature=SignatureCheck(SignatureStatus.SIGNED, by, f"ssh-ed25519 {by}", is_attested=is_later))


def following(one: Snapshot, earlier: Snapshot) -> Snapshot:
    """Return the snapshot with a manifest that names an earlier one, as those that are signed do."""
    named = EarlierSnapshot(id=str(earlier.id), digest="0" * 64, signed_by="ssh-ed25519 AAAA")
    return one.with_records(manifest=one.manifest.replace(previous=(named,)))


def trusting_catalog(*snapshots: Snapshot, cluster: str = "prod") -> Catalog:
    """Return the catalogue where signers are trusted by name: those that are not `signed` are kept apart."""
    judged = [s if s.signature is not SIGNATURE_NOT_CHECKED else replace(s, signature=UNSIGNED) for s in snapshots]
    found = catalog_of(*judged, cluster=cluster).snapshots
    kept, apart = (tuple(s for s in found if s.signature.is_acceptable is enough) for enough in (True, False))
    return Catalog(cluster, kept, unsigned=apart)


def _proof(level: VerificationLevel, result: VerificationResult, at: datetime) -> Verification:
    return Verification(
        level=level, result=result, at=at, made_from=VerificationOrigin.SCRATCH, detail="", tool_version="0"
    )
