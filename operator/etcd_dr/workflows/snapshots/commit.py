"""Commits a snapshot by writing its metadata. The manifest is written last, and makes the snapshot visible.

- Store access, encryption recipients and required encryption tools are checked before the database is read, because
  reading takes minutes and puts load on the member.
- Verification results are written before the manifest, so a snapshot never appears without them.
- If the snapshot is encrypted, so are the names in its manifest. Its verification results omit them.
- The manifest is written with put-if-absent. Its `commit` field records whether the store enforced that condition.
- A write whose response is lost is considered successful if the stored object has the expected content.
- If writing the manifest fails, the data is normally kept, because the write may have succeeded despite the error. A
  manifest without data is worse than orphaned data, which is cleaned up later.
- If the write fails because the store is full, the data is deleted immediately, since cleanup would not free the space
  for a day. However, if the caller has already approved the snapshot through `confirm`, the data is kept, and the
  manifest is written when space is available.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Protocol

from etcd_dr.domain.cluster import Member, format_etcd_id
from etcd_dr.domain.database import DatabaseStatus
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.signatures import UNSIGNED
from etcd_dr.domain.snapshots.manifest import (
    MAX_MANIFEST_BYTES,
    DatabaseFacts,
    Manifest,
    MisrecordedEntry,
    StageFacts,
    StoredHashKv,
    TopologyMember,
)
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import Verification, VerificationName, VerificationResult
from etcd_dr.domain.stored_membership import MisrecordedMember
from etcd_dr.domain.usage import StoredUsage
from etcd_dr.errors import Busy, Cancelled, ManifestInvalid, ObjectMissing, StoreError, StoreFull
from etcd_dr.ports.codec import Encoder
from etcd_dr.ports.context import Context
from etcd_dr.workflows.archive import Archive, has_been_signed, read_unreferenced_snapshots, record_newest_snapshot
from etcd_dr.workflows.dependencies import ensure_configured
from etcd_dr.workflows.sealing import seal


class StoreCheckDependencies(Protocol):
    @property
    def archive(self) -> Archive: ...

    @property
    def context(self) -> Context: ...

    @property
    def encoder(self) -> Encoder: ...


def check_can_store(dependencies: StoreCheckDependencies) -> None:
    """Check that a snapshot could be encoded and stored, without taking one.

    If the store's write probe fails, this function writes and deletes an empty snapshot object, because the credentials
    may be restricted to snapshot paths. Do not call it for scheduled snapshots: without delete permission, each call
    leaves an empty object behind.

    Raises FileUnreadable, RecipientInvalid, ToolMissing, ToolFailed or StoreError.
    """
    ensure_configured(dependencies.encoder)
    if not dependencies.archive.store.guarantees().can_write:
        snapshot_id = SnapshotId.create(dependencies.context.clock.now(), dependencies.context.tokens.token())
        dependencies.archive.store.put(dependencies.archive.layout.data(snapshot_id), b"", if_absent=True)
        discard_folder(dependencies.archive, snapshot_id)


def commit_snapshot(
    archive: Archive,
    manifest: Manifest,
    verifications: Sequence[Verification],
    *,
    encoder: Encoder | None = None,
    confirm: Callable[[Manifest], object] | None = None,
) -> Snapshot:
    """Write an uploaded snapshot's verification results and manifest, and return the snapshot.

    `encoder` encrypts the names in the manifest of an encrypted snapshot. Without it, they are omitted.

    `confirm` is called just before the manifest is written. The snapshot's folder is removed if a verification result
    cannot be written, or if `confirm` raises Busy, Cancelled or StoreFull. Raises ObjectExists if a different manifest
    already exists.
    """
    if manifest.hides_names:
        verifications = [verification.without_names() for verification in verifications]
    written = {}
    try:
        for verification in verifications:
            written[str(write_verification(archive, manifest.snapshot_id, verification))] = verification.model_dump(
                mode="json"
            )
    except StoreError:
        discard_folder(archive, manifest.snapshot_id)
        raise
    previous = read_unreferenced_snapshots(archive) if archive.store.signatures.public_key else ()
    manifest = manifest.replace(verifications_at_commit=written, previous=previous)
    if manifest.hides_names:
        manifest = seal(manifest, encoder, limit_bytes=MAX_MANIFEST_BYTES // 2)  # A slot's decision contains it.
    if confirm is not None:
        try:
            confirm(manifest)
        except (Busy, Cancelled, StoreFull):
            discard_folder(archive, manifest.snapshot_id)
            raise
    try:
        put_manifest(archive, manifest)
    except StoreFull:
        if confirm is None:
            discard_folder(archive, manifest.snapshot_id)
        raise
    signatures = archive.store.signatures
    is_rejected = not signatures.public_key and has_been_signed(archive)
    signature = UNSIGNED if is_rejected else signatures.trusts(signatures.public_key) or UNSIGNED
    return Snapshot.of(manifest, tuple(verifications), signature=signature)


def put_manifest(archive: Archive, manifest: Manifest) -> None:
    """Write a manifest and record its snapshot as the newest.

    This function is idempotent. Raises ObjectExists if a different manifest already exists.
    """
    signed = archive.write_once(archive.layout.manifest(manifest.snapshot_id), manifest)
    record_newest_snapshot(archive, manifest, signed)


def write_verification(archive: Archive, snapshot_id: SnapshotId, verification: Verification) -> VerificationName:
    readable = verification.without_names()
    if readable != verification and _hides_names(archive, snapshot_id):
        verification = readable
    name = VerificationName(verification.level, verification.at, archive.context.tokens.token())
    archive.write_once(f"{archive.layout.verifications(snapshot_id)}{name}", verification)
    return name


def _hides_names(archive: Archive, snapshot_id: SnapshotId) -> bool:
    try:
        manifest = archive.read(Manifest, archive.layout.manifest(snapshot_id)).record
    except (ObjectMissing, ManifestInvalid):
        return True
    return manifest is None or manifest.hides_names


def record_verifications(
    archive: Archive, snapshot_id: SnapshotId, verifications: Sequence[Verification]
) -> StoreError | None:
    """Write the conclusive verification results to the store.

    A store error is returned instead of raised, so that the caller can still report the results.
    """
    try:
        for verification in verifications:
            if verification.result is not VerificationResult.INCONCLUSIVE:
                write_verification(archive, snapshot_id, verification)
    except StoreError as error:
        return error
    return None


def record_with_snapshot(store: Archive, manifest: Manifest, verification: Verification) -> None:
    """Write a verification result to one store. Raises ObjectMissing if that store does not hold the snapshot."""
    key = store.layout.manifest(manifest.snapshot_id)
    try:
        is_same = store.read(Manifest, key).unverified.stored_digest == manifest.stored_digest
    except ManifestInvalid:
        is_same = False
    if not is_same:
        raise ObjectMissing("the manifest is invalid or describes different data", subject=store.store.url(key))
    if (error := record_verifications(store, manifest.snapshot_id, [verification])) is not None:
        raise error


def discard_folder(archive: Archive, snapshot_id: SnapshotId) -> None:
    """Delete the objects of an uncommitted snapshot. Objects that cannot be deleted are left for a later cleanup."""
    with suppress(StoreError):
        for stored in list(archive.store.list(archive.layout.folder(snapshot_id))):
            archive.store.delete(stored.key)


def database_facts(
    status: DatabaseStatus, *, size_bytes: int, misrecorded: Iterable[MisrecordedMember] = ()
) -> DatabaseFacts:
    """Build a manifest's `database` section. `size_bytes` is the unencrypted size, including the checksum.

    The section records the revision that etcd reports after loading the file. After a compaction, this revision can be
    higher than the revision of the last record in the file.
    """
    hash_kv = None
    if status.hash_kv is not None:
        hash_kv = StoredHashKv(
            hash=status.hash_kv.hash, revision=status.hash_kv.revision, compact_revision=status.hash_kv.compact_revision
        )
    return DatabaseFacts(
        revision=status.current_revision,
        compact_revision=status.compact_revision,
        status_hash=status.status_hash,
        hash_kv=hash_kv,
        live_keys=status.live_key_count or 0,
        all_records=status.record_count,
        size_bytes=size_bytes,
        total_size_bytes=status.total_size_bytes,
        storage_version=status.storage_version,
        cluster_version=status.cluster_version,
        auth_enabled=status.auth_enabled,
        alarms=tuple(f"{alarm.kind}:{format_etcd_id(alarm.member_id)}" for alarm in status.alarms),
        consistent_index=status.consistent_index,
        downgrade_to=status.downgrade_to,
        misrecorded=tuple(
            MisrecordedEntry(id=format_etcd_id(member.id), name=member.name, is_really=member.actual_role.value)
            for member in misrecorded
        ),
    )


def stored_usage(
    status: DatabaseStatus, *, stages: Iterable[StageFacts] | None, names_in_clear: bool
) -> StoredUsage | None:
    """Return the database's space usage statistics to record in a manifest.

    User-chosen names, such as namespaces, are included only if the snapshot is unencrypted or `names_in_clear` is set.
    `stages` describes the snapshot's encoding, and is None for an external backup.
    """
    if status.usage is None:
        return None
    is_readable = stages is not None and all(stage.name != "age" for stage in stages)
    return status.usage.with_names() if is_readable or names_in_clear else status.usage.without_names()


def topology_of(members: Iterable[Member]) -> tuple[TopologyMember, ...]:
    return tuple(
        TopologyMember(
            id=format_etcd_id(member.id),
            name=member.name,
            peer_urls=member.peer_urls,
            client_urls=member.client_urls,
            is_learner=member.is_learner,
        )
        for member in members
    )
