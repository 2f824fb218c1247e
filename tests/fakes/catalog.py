"""Builders for snapshots and catalogs. By default, a snapshot is intact and verified.

catalog_of(snapshot("2026-08-20 03:00"), snapshot("2026-08-20 04:00", state="damaged"))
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
from etcd_dr.domain.snapshots.manifest import (
    ControlPlaneFileEntry,
    ControlPlaneFilesFacts,
    DatabaseFacts,
    EarlierSnapshot,
    Manifest,
    SourceFacts,
    StageFacts,
)
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import (
    Verification,
    VerificationLevel,
    VerificationOrigin,
    VerificationResult,
)

State = Literal["verified", "consistent", "unverified", "stored", "damaged", "diverged", "inconclusive"]

_RESULTS_BY_STATE: dict[str, tuple[tuple[VerificationLevel, VerificationResult], ...]] = {
    "verified": (
        (VerificationLevel.STORED, VerificationResult.PASSED),
        (VerificationLevel.INTACT, VerificationResult.PASSED),
    ),
    "consistent": (
        (VerificationLevel.STORED, VerificationResult.PASSED),
        (VerificationLevel.INTACT, VerificationResult.PASSED),
        (VerificationLevel.CONSISTENT, VerificationResult.PASSED),
    ),
    "unverified": (),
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


def utc_time(text: str | datetime) -> datetime:
    """Parse an ISO 8601 time such as `2026-08-20 03:00`. The time zone defaults to UTC."""
    parsed = text if isinstance(text, datetime) else datetime.fromisoformat(text)
    return parsed if parsed.tzinfo else parsed.replace(tzinfo=UTC)


def snapshot(
    taken_at: str | datetime,
    *,
    state: State = "verified",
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
    """Build a snapshot without storing it.

    - `revision` defaults to the Unix time, so that later snapshots have higher revisions.
    - `keys` is the number of live keys.
    - `entries` is the consistent index. Manifests of older releases have None.
    - `plain` and `stored` are the contents from which the digests and sizes are computed.
    - `minutes` is the time from the start of the snapshot to its completion.
    """
    at = utc_time(taken_at)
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
    verifications = tuple(_verification(level, result, at) for level, result in _RESULTS_BY_STATE[state])
    return Snapshot.of(
        manifest, verifications, Pin(at=at, by="somebody", reason="before an upgrade") if pinned else None
    )


def daily_snapshots(first: str, last: str, *, state: State = "verified") -> list[Snapshot]:
    """Build one snapshot per day from `first` to `last`, inclusive."""
    return _series(utc_time(first), utc_time(last), timedelta(days=1), state)


def hourly_snapshots(first: str, last: str, *, state: State = "verified") -> list[Snapshot]:
    """Build one snapshot per hour from `first` to `last`, inclusive."""
    return _series(utc_time(first), utc_time(last), timedelta(hours=1), state)


def _series(first: datetime, last: datetime, interval: timedelta, state: State) -> list[Snapshot]:
    count = (last - first) // interval + 1
    return [snapshot(first + index * interval, state=state) for index in range(count)]


def with_manifest(original: Snapshot, **fields: object) -> Snapshot:
    """Return a copy of the snapshot with these manifest fields replaced."""
    return original.with_records(manifest=original.manifest.replace(**fields))


def control_plane_files_facts(
    *names: str, size_bytes: int = 1, stages: tuple[StageFacts, ...] = ()
) -> ControlPlaneFilesFacts:
    """Build the manifest section that lists these control-plane files. `size_bytes` is the archive's stored size."""
    digest = Digest.of_sha256(bytes(32))
    return ControlPlaneFilesFacts(
        plain_digest=digest,
        plain_size_bytes=2 * size_bytes,
        stored_digest=digest,
        stored_size_bytes=size_bytes,
        stages=stages,
        files=tuple(ControlPlaneFileEntry(name=name, size_bytes=1) for name in names),
    )


def with_verification(
    original: Snapshot, level: VerificationLevel, result: VerificationResult = VerificationResult.PASSED, **fields: Any
) -> Snapshot:
    """Return a copy with another verification of the stored object. `fields` are fields of `Verification`."""
    verification = _verification(level, result, original.taken_at).replace(
        **{"made_from": VerificationOrigin.STORED_OBJECT} | fields
    )
    return original.with_records(verifications=(*original.verifications, verification))


def catalog_of(*snapshots: Snapshot, cluster: str = "prod") -> Catalog:
    """Build a catalog of these snapshots, sorted oldest first."""
    return Catalog(cluster, tuple(sorted(snapshots, key=lambda s: s.order)))


def signed(original: Snapshot, by: str = "operator@prod", *, is_attested: bool = False) -> Snapshot:
    """Return the snapshot with the signature of a trusted signer."""
    return replace(
        original, signature=SignatureCheck(SignatureStatus.SIGNED, by, f"ssh-ed25519 {by}", is_attested=is_attested)
    )


def with_predecessor(original: Snapshot, earlier: Snapshot) -> Snapshot:
    """Return a copy whose manifest references an earlier snapshot, as signed manifests do."""
    reference = EarlierSnapshot(id=str(earlier.id), digest="0" * 64, signed_by="ssh-ed25519 AAAA")
    return original.with_records(manifest=original.manifest.replace(previous=(reference,)))


def signature_checked_catalog(*snapshots: Snapshot, cluster: str = "prod") -> Catalog:
    """Build a catalog with signature checks enabled. Snapshots without a trusted signature are listed in `unsigned`."""
    checked = [s if s.signature is not SIGNATURE_NOT_CHECKED else replace(s, signature=UNSIGNED) for s in snapshots]
    ordered = catalog_of(*checked, cluster=cluster).snapshots
    trusted = tuple(s for s in ordered if s.signature.is_acceptable)
    unsigned = tuple(s for s in ordered if not s.signature.is_acceptable)
    return Catalog(cluster, trusted, unsigned=unsigned)


def _verification(level: VerificationLevel, result: VerificationResult, at: datetime) -> Verification:
    return Verification(
        level=level, result=result, at=at, made_from=VerificationOrigin.SCRATCH, detail="", tool_version="0"
    )
