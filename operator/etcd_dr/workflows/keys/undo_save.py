"""Saves the values that a restore is about to replace, and later the result of its writes.

`data` is uploaded and read back first, and `record.json` commits it. No object is ever overwritten, and no private key
is needed.
"""

from __future__ import annotations

import base64
from collections.abc import Iterator
from dataclasses import dataclass

from etcd_dr import __version__
from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.keys.history import PastQuery
from etcd_dr.domain.keys.plan import KeyAction
from etcd_dr.domain.keys.undo import (
    UndoCounts,
    UndoOutcome,
    UndoRecord,
    UndoSource,
    digest_deletions,
    digest_request,
    to_spans,
)
from etcd_dr.domain.keys.undo_data import MAGIC, UndoEntry
from etcd_dr.domain.keys.undo_jobs import UndoJob
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.snapshots.verification import VerificationResult
from etcd_dr.errors import ForeignCluster, StoreError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.codec import Encoder
from etcd_dr.ports.keys import KeyClient
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.fallback import call_store
from etcd_dr.workflows.keys.apply import KeyApplyResult
from etcd_dr.workflows.keys.plan import KeyRestorePlan
from etcd_dr.workflows.keys.undo_deletions import find_unrecorded_deletions
from etcd_dr.workflows.markers import read_combined_marker
from etcd_dr.workflows.snapshots.claim import claim_prefix
from etcd_dr.workflows.store_writes import STORE_FAILURES, write_to_each_store
from etcd_dr.workflows.transfer import BLOCK_BYTES, SnapshotUploader
from etcd_dr.workflows.undo_folders import MAX_OUTCOME_BYTES

_DESCRIPTION = "the undo record"


@dataclass(frozen=True, slots=True)
class UndoOrigin:
    """The command that an undo record belongs to. `request` is the result of `describe_request`."""

    request: str
    created_by: str
    pinned: PastQuery | None = None
    resumes: UndoJob | None = None
    undoes: UndoJob | None = None


@dataclass(frozen=True, slots=True)
class SavedUndo:
    """An undo record and the store that holds it."""

    record: UndoRecord
    archive: Archive
    resumes: UndoJob | None = None

    @property
    def id(self) -> str:
        return self.record.id

    @property
    def url(self) -> str:
        return self.archive.store.url(f"{self.archive.layout.undo}{self.id}/")


def check_undo_store(archive: Archive, cluster_id: int) -> None:
    """Check that the prefix can be used for this cluster and that a store is writable. No object is created."""
    _check_owner(archive, cluster_id)
    archive.store.signatures.check_can_sign()
    undo_id = _create_id(archive)

    def check(store: Archive) -> None:
        store.store.check_writable(store.layout.undo_data(undo_id))

    next(write_to_each_store(archive, check, description=_DESCRIPTION))


def _check_owner(archive: Archive, cluster_id: int) -> None:
    marker = read_combined_marker(archive)
    if marker is not None and format_etcd_id(cluster_id) not in marker.etcd_cluster_ids:
        raise ForeignCluster(
            f"the store prefix belongs to etcd cluster {', '.join(marker.etcd_cluster_ids)}, but the endpoints point "
            f"to cluster {format_etcd_id(cluster_id)}",
            subject=archive.store.url(archive.layout.root),
            next_step=hint(
                "Check the endpoints. If this is the same cluster with a new ID, take a snapshot to register the ID:",
                ShellCommand(f"etcd-dr snapshot save --cluster {archive.cluster}"),
            ),
        )


def save_undo(archive: Archive, plan: KeyRestorePlan, origin: UndoOrigin, *, encoder: Encoder) -> SavedUndo:
    """Save the undo record of a plan in the first store that works."""
    _check_owner(archive, plan.cluster_id)

    def save(store: Archive) -> SavedUndo:
        claim_prefix(store, etcd_cluster_id=plan.cluster_id, claimed_by=origin.created_by)
        return SavedUndo(_write_run(store, plan, origin, encoder), store, origin.resumes)

    with archive.context.phase("saving the undo record"):
        return next(write_to_each_store(archive, save, description=_DESCRIPTION))


def _create_id(archive: Archive) -> str:
    return str(SnapshotId.create(archive.context.clock.now(), archive.context.tokens.token()))


def _write_run(store: Archive, plan: KeyRestorePlan, origin: UndoOrigin, encoder: Encoder) -> UndoRecord:
    undo_id = _create_id(store)
    data_key = store.layout.undo_data(undo_id)
    plain_size_bytes = 0

    def measure_blocks() -> Iterator[bytes]:
        nonlocal plain_size_bytes
        for block in store.context.track_chunks(_encode_blocks(plan)):
            plain_size_bytes += len(block)
            yield block

    stored = SnapshotUploader(store, data_key, encoder=encoder).run(measure_blocks())
    if stored.read_back_result.result is not VerificationResult.PASSED:
        raise StoreError(
            f"failed to verify the uploaded data: {stored.read_back_result.detail}",
            subject=store.store.url(data_key),
            next_step=hint("Check the store:", ShellCommand("etcd-dr config check")),
        )
    encoded_range = bytearray()
    encoder.encode(iter([plan.destination.prefix]), encoded_range.extend)
    pinned = origin.pinned or PastQuery()
    record = UndoRecord(
        id=undo_id,
        cluster=store.cluster,
        etcd_cluster_id=format_etcd_id(plan.cluster_id),
        revision=plan.revision,
        created_at=store.context.clock.now(),
        created_by=origin.created_by,
        tool_version=__version__,
        request_digest=digest_request(undo_id, origin.request),
        source=UndoSource(
            name=pinned.from_, at=pinned.at, revision=pinned.revision, before_deletion=pinned.before_deletion
        ),
        resumes=origin.resumes.run_ids if origin.resumes else (),
        undoes=origin.undoes.id if origin.undoes else None,
        planned=_count_writes(plan),
        key_range=base64.b64encode(encoded_range).decode(),
        is_single_key=plan.destination.is_single_key,
        stages=encoder.stages,
        plain_size_bytes=plain_size_bytes,
        stored_size_bytes=stored.size_bytes,
        stored_digest=stored.digest,
    )
    store.write_once(store.layout.undo_record(undo_id), record)
    return record


def _encode_blocks(plan: KeyRestorePlan) -> Iterator[bytes]:
    block = bytearray(MAGIC)
    for planned in plan.writes():
        if len(block) >= BLOCK_BYTES:
            yield bytes(block)
            block.clear()
        block += UndoEntry.of(planned).to_bytes()
    yield bytes(block)


def _count_writes(writes: KeyRestorePlan | KeyApplyResult) -> UndoCounts:
    counts = writes.counts
    return UndoCounts(
        create=counts[KeyAction.CREATE], overwrite=counts[KeyAction.OVERWRITE], delete=counts[KeyAction.DELETE]
    )


def save_outcome(
    archive: Archive, saved: SavedUndo, plan: KeyRestorePlan, result: KeyApplyResult, client: KeyClient
) -> None:
    """Record which writes were applied. Another store is used only if the store that holds the record fails."""
    written = []
    unconfirmed = []
    deletions = set()
    if saved.resumes is not None and result.error is None:
        deletions = find_unrecorded_deletions(saved.resumes, plan, client)
    for position, planned in enumerate(plan.writes()):
        revision = result.written.get(planned.key)
        if revision is not None:
            written.append(position)
        elif planned.key in result.unconfirmed:
            unconfirmed.append(position)
        if revision and planned.action is KeyAction.DELETE:
            deletions.add((revision, planned.key))
    outcome = UndoOutcome(
        id=saved.id,
        finished_at=archive.context.clock.now(),
        is_interrupted=result.error is not None,
        counts=_count_writes(result),
        written=to_spans(written),
        unconfirmed=to_spans(unconfirmed),
        deletion_revisions=to_spans(revision for revision, _ in deletions),
        deletions_digest=digest_deletions(saved.id, deletions),
    )

    def write(store: Archive) -> None:
        store.write_once(store.layout.undo_outcome(saved.id), outcome, limit_bytes=MAX_OUTCOME_BYTES)

    try:
        call_store(next(store for store in archive.per_store if store.name == saved.archive.name), write)
    except STORE_FAILURES:
        if not archive.copies:
            raise
        next(write_to_each_store(archive, write, description=_DESCRIPTION))
