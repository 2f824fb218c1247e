"""Make a snapshot exist: the small objects beside its data, and the manifest, which is the last one.

- What speaks against storing anything (recipients, their programs, the store's address and rights) is said before the
  first byte of a database is read: reading one takes minutes, and loads the member.
- Proofs that are known beforehand go before the manifest, so that a snapshot is never visible with less than is known of it.
- The manifest is put if absent. Where the store cannot promise that, the manifest says so itself (`commit`).
- A put whose answer was lost counts as done when the very same bytes are there.
- Once the manifest was tried, nothing is removed: it may have arrived, and a manifest without its data would be worse
  than data without a manifest, which the sweep finds. Only where the store has no room for it the data go, which would
  fill it for a day; unless `confirm` has said yes, because then it is put once there is room.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import asdict
from typing import Protocol

from etcd_dr.domain.cluster import Member, id_text
from etcd_dr.domain.database import DatabaseStatus
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.signatures import UNSIGNED
from etcd_dr.domain.snapshots.manifest import (
    DatabaseFacts,
    Manifest,
    MisrecordedEntry,
    StageFacts,
    StoredHashKv,
    TopologyMember,
)
from etcd_dr.domain.snapshots.proof import Proof, ProofName, ProofResult
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.stored_membership import MisrecordedMember
from etcd_dr.domain.usage import StoredUsage
from etcd_dr.errors import Busy, Cancelled, StoreError, StoreFull
from etcd_dr.ports.context import Context
from etcd_dr.ports.object_store import Encoder
from etcd_dr.workflows import ensure_configured
from etcd_dr.workflows.archive import Archive, name_snapshot, unnamed_snapshots


class StoreCheckDependencies(Protocol):
    """Dependencies for checking that a snapshot can be encoded and stored."""

    @property
    def archive(self) -> Archive: ...

    @property
    def context(self) -> Context: ...

    @property
    def encoder(self) -> Encoder: ...


def check_can_store(ports: StoreCheckDependencies) -> None:
    """Raise what would keep a snapshot from being stored, as far as it shows without one.

    Credentials that may not write the store's probe may still write snapshots: then one is begun and given up again.
    Where they may not delete either, its empty object stays, so this is for what a person asks for, and not for every
    scheduled snapshot. Raises FileUnreadable, RecipientInvalid, ToolMissing, ToolFailed, StoreError.
    """
    ensure_configured(ports.encoder)
    if not ports.archive.store.guarantees().can_write:
        snapshot_id = SnapshotId.create(ports.context.clock.now(), ports.context.tokens.token())
        ports.archive.store.put(ports.archive.layout.data(snapshot_id), b"", if_absent=True)
        discard_folder(ports.archive, snapshot_id)


def commit_snapshot(
    archive: Archive,
    manifest: Manifest,
    proofs: Sequence[Proof],
    *,
    confirm: Callable[[Manifest], object] | None = None,
) -> Snapshot:
    """Make a snapshot whose data is stored visible with its proofs, and return it as readers find it who trust as we do.

    `confirm` is asked when all else is stored, so that its yes takes one put and nothing more. Raises ObjectExists when
    another manifest is in its place, and what `confirm` raises. When a proof cannot be written, or `confirm` says no
    (Busy, Cancelled), the whole folder is removed.
    """
    written = {}
    try:
        for proof in proofs:
            written[str(_append_proof(archive, manifest.snapshot_id, proof))] = proof.model_dump(mode="json")
    except StoreError:
        discard_folder(archive, manifest.snapshot_id)
        raise
    previous = unnamed_snapshots(archive) if archive.store.signatures.own_key else ()
    manifest = manifest.replace(proofs_at_commit=written, previous=previous)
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
    return Snapshot.of(manifest, tuple(proofs), vouching=signatures.trusts(signatures.own_key) or UNSIGNED)


def put_manifest(archive: Archive, manifest: Manifest) -> None:
    """Make the snapshot exist, and known to those that follow. Doing it again changes nothing. Raises ObjectExists."""
    signed = archive.write_once(archive.layout.manifest(manifest.snapshot_id), manifest)
    name_snapshot(archive, manifest, signed)


def _append_proof(archive: Archive, snapshot_id: SnapshotId, proof: Proof) -> ProofName:
    """Write one proof beside its snapshot, and return its name."""
    name = ProofName(proof.level, proof.at, archive.context.tokens.token())
    archive.write_once(f"{archive.layout.proofs(snapshot_id)}{name}", proof)
    return name


def record_proofs(archive: Archive, snapshot_id: SnapshotId, proofs: Sequence[Proof]) -> StoreError | None:
    """Append those proofs that are conclusive. Return why the store would not have one: whoever did the work gets the
    verdict, also where the store is read-only, full or gone by then."""
    try:
        for proof in proofs:
            if proof.result is not ProofResult.INCONCLUSIVE:
                _append_proof(archive, snapshot_id, proof)
    except StoreError as error:
        return error
    return None


def discard_folder(archive: Archive, snapshot_id: SnapshotId) -> None:
    """Remove what there is of a snapshot that never got a manifest. What cannot be removed is left for the sweep."""
    with suppress(StoreError):
        for stored in list(archive.store.list(archive.layout.folder(snapshot_id))):
            archive.store.delete(stored.key)


def database_facts(
    status: DatabaseStatus, *, size_bytes: int, misrecorded: Iterable[MisrecordedMember] = ()
) -> DatabaseFacts:
    """Return the facts of an examined database. `size_bytes` is the plain file's, trailer included; `misrecorded` are
    the members that its own list is wrong about.

    The revision is the one that etcd has after loading the file: a compaction may have removed the last record.
    """
    return DatabaseFacts(
        revision=status.current_revision,
        compact_revision=status.compact_revision,
        status_hash=status.status_hash,
        hash_kv=StoredHashKv(**asdict(status.hash_kv)) if status.hash_kv is not None else None,
        live_keys=status.live_key_count or 0,
        all_records=status.record_count,
        size_bytes=size_bytes,
        total_size_bytes=status.total_size_bytes,
        storage_version=status.storage_version,
        cluster_version=status.cluster_version,
        auth_enabled=status.auth_enabled,
        alarms=tuple(f"{alarm.kind}:{id_text(alarm.member_id)}" for alarm in status.alarms),
        consistent_index=status.consistent_index,
        downgrade_to=status.downgrade_to,
        misrecorded=tuple(
            MisrecordedEntry(id=id_text(each.id), name=each.name, is_really=each.is_really.value)
            for each in misrecorded
        ),
    )


def stored_usage(
    status: DatabaseStatus, *, stages: Iterable[StageFacts] | None, names_in_clear: bool
) -> StoredUsage | None:
    """Return what a manifest may say of what fills its database: names where its readers can read the data anyway, or
    where that was asked for. `stages` are those of the data; None: they lie elsewhere."""
    if status.usage is None:
        return None
    is_readable = stages is not None and all(stage.name != "age" for stage in stages)
    return status.usage.with_names() if is_readable or names_in_clear else status.usage.without_names()


def topology_of(members: Iterable[Member]) -> tuple[TopologyMember, ...]:
    """Return the members of a cluster or of a database, as manifests have them."""
    return tuple(
        TopologyMember(
            id=id_text(member.id),
            name=member.name,
            peer_urls=member.peer_urls,
            client_urls=member.client_urls,
            is_learner=member.is_learner,
        )
        for member in members
    )
