"""Fetch and verify the database to recover, from the store or from a surviving member.

- The database must have the expected digest and HashKV, and every page must be readable. This also applies to copies
  written during the download (`MemberRestoreRequest.early_copies`). A previously fetched file is reused only if its
  digest still matches.
- For a point-in-time recovery, the change log segments are listed again, because they may have been merged, or
  invalidated by a later snapshot, since planning.
- If etcd authentication is enabled, the configured login is compared with the fetched database (`password.py`). If a
  write to the database is interrupted, the digest no longer matches, so the database is fetched again.
- Any unfinished downgrade to etcd 3.4 is canceled, because it would prevent etcd 3.5 from starting
  (docs/runbooks/findings.md).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Protocol

from etcd_dr import boltdb
from etcd_dr.boltdb.source import TRAILER_BYTES
from etcd_dr.domain.changes.change_log import ChangeLog, RestorePoint
from etcd_dr.domain.database import DatabaseStatus, Examination, HashKv
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.recovery.candidate import LogRestorePoint
from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.domain.recovery.planning.past_failures import DataFault
from etcd_dr.domain.recovery.steps import BuildData, FetchSnapshot, FetchSurvivor, PlanStep, SetDataAside
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.revision_bump import MIN_BUMP
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import (
    EtcdError,
    NodeError,
    ObjectMissing,
    SnapshotDamaged,
    StoreError,
)
from etcd_dr.ports.etcd import SnapshotStream
from etcd_dr.ports.files import FileSink
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.build import fetch_restore_point
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.fallback import try_each_store
from etcd_dr.workflows.pinning import pin_by_name
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.recovery.steps.node_transfers import download_from_node
from etcd_dr.workflows.recovery.steps.password import set_password
from etcd_dr.workflows.recovery.steps.promises import promised_snapshot_hash
from etcd_dr.workflows.recovery.steps.survivor_files import save_member_state
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.commit import record_with_snapshot
from etcd_dr.workflows.transfer import OnDamage, ReadBackResult, fetch_snapshot, receive_stream
from etcd_dr.workflows.wal_replay.node_files import WAL_TIMEOUT_SECONDS, node_member_files


class SnapshotSender(Protocol):
    def snapshot(self, *, stall_deadline: float, total_deadline: float) -> SnapshotStream: ...


def source_file(execution: RecoveryExecution) -> Path:
    return execution.workspace.path("source", "snapshot.db")


def preview_file(execution: RecoveryExecution) -> Path:
    return execution.workspace.path("source", "unverified.db")


def is_fetched(step: PlanStep, execution: RecoveryExecution) -> bool:
    """Return whether the source database is as the step has left it."""
    facts = execution.recorder.progress.facts.get(step.id, {})
    path = source_file(execution)
    if execution.workspace.size_bytes(path) != facts.get("size_bytes"):
        return False
    return str(execution.workspace.digest(path)) == facts.get("digest")


def fetch_from_store(step: FetchSnapshot, execution: RecoveryExecution, *, with_early_copies: bool = True) -> StepFacts:
    # The plan budgets disk space for one database per member, so skip the early copies if any directory is already
    # built.
    makes_copies = with_early_copies and not execution.workspace.names(execution.workspace.directory / "built")
    manifest = read_source_manifest(step, execution)
    damage = _DamageRecorder(manifest, execution)
    with execution.workspace.open_download(early_copies=early_copy_paths(execution) if makes_copies else ()) as files:
        download = _Download(manifest, files, damage.record)
        try:
            if step.restore_point is not None:
                return _fetch_restore_point(step, step.restore_point, execution, download)
            return _fetch_snapshot(step, execution, download)
        except (SnapshotDamaged, ObjectMissing) as error:
            # With a change log, the error may concern the log instead of the snapshot.
            store_urls = damage.store_urls if step.restore_point is not None else execution.archive().root_urls
            error.context = {**error.context, **DataFault.DAMAGED_STORES.record(store_urls)}
            raise


@dataclass(frozen=True, slots=True)
class _Download:
    manifest: Manifest
    files: FileSink
    on_damage: OnDamage


@dataclass(frozen=True, slots=True)
class _DamageRecorder:
    """Marks a snapshot as damaged in each store that returns bad data, so that no command relies on that copy."""

    manifest: Manifest
    execution: RecoveryExecution
    store_urls: set[str] = field(default_factory=set)

    def record(self, store: Archive, result: ReadBackResult) -> None:
        self.store_urls.update(store.without_copies.root_urls)
        if not self.execution.ports.no_store_writes:
            with suppress(StoreError):  # If the step fails, the journal records the damage too.
                record_with_snapshot(store, self.manifest, result.to_verification(at=store.context.clock.now()))


def early_copy_paths(execution: RecoveryExecution) -> list[Path]:
    """Return the paths for database copies made during the snapshot download.

    There is one path for each member except the first. The list is empty if all members can share one local file.
    """
    if not get_platform(execution.plan.platform).advice.uses_local_files:
        return []
    count = sum(isinstance(step, BuildData) for step in execution.plan.steps)
    return [execution.workspace.path("source", f"copy-{number}.db") for number in range(1, count)]


def _fetch_snapshot(step: FetchSnapshot, execution: RecoveryExecution, download: _Download) -> StepFacts:
    manifest = download.manifest
    path = source_file(execution)
    has_expected_size = execution.workspace.size_bytes(path) == manifest.database.size_bytes
    if not has_expected_size or execution.workspace.digest(path) != manifest.plain_digest:
        execution.workspace.discard(path)  # The disk budget covers only one version of the file.
        fetch_snapshot(
            execution.archive(),
            manifest,
            path,
            decoder=execution.ports.tools.decoder,
            files=download.files,
            overwrite=True,
            on_damage=download.on_damage,
        )
    # The digest covers the trailer, so the trailer's checksum does not need to be recomputed.
    examination = boltdb.examine(path, with_hash_kv=True, before_bump=bool(planned_bump(execution)))
    status = _require_intact(examination, subject=step.snapshot_id)
    expected_trailer = manifest.trailer_digest
    trailer = examination.trailer.digest
    if expected_trailer is not None and trailer != expected_trailer.hex:
        raise _unusable_source_error(
            f"the snapshot's trailing checksum is {trailer}, but the snapshot manifest specifies "
            f"{expected_trailer.hex}",
            subject=step.snapshot_id,
        )
    expected = manifest.database.hash_kv
    actual = status.hash_kv
    if expected and actual and actual != HashKv(expected.hash, expected.revision, expected.compact_revision):
        raise _unusable_source_error(
            f"the snapshot's hash (HashKV) is {actual.hash} at revision {actual.revision}, but the snapshot manifest "
            f"specifies {expected.hash} at revision {expected.revision}",
            subject=step.snapshot_id,
        )
    digest = manifest.plain_digest if examination.trailer.present else _append_trailer(execution, path)
    return _fetched_facts(execution, path, examination, status, digest=digest) | _patch_database(step, execution, path)


def _fetch_restore_point(
    step: FetchSnapshot, planned: LogRestorePoint, execution: RecoveryExecution, download: _Download
) -> StepFacts:
    """Build the database for a restore point, and verify that it matches the plan.

    If an earlier run of this recovery already built the database, the hashes from both runs must also match.
    """
    path = source_file(execution)
    previous_facts = execution.recorder.progress.facts.get(step.id, {})
    if not (previous_facts and is_fetched(step, execution)):
        execution.workspace.discard(path)  # The disk budget covers only one version of the file.
        _replay_change_log(planned, download, path, execution=execution)
    examination = boltdb.examine(path, with_hash_kv=True, before_bump=bool(planned_bump(execution)), check_trailer=True)
    status = _require_intact(examination, subject=f"{step.snapshot_id} with the change log applied")
    if status.current_revision != planned.revision:
        raise _unusable_source_error(
            f"the restored database is at revision {status.current_revision}, but the plan expects revision "
            f"{planned.revision}",
            subject=step.snapshot_id,
        )
    facts = _fetched_facts(execution, path, examination, status, digest=_file_digest(execution, path))
    if previous_facts.get("hash") not in (None, facts["hash"]):
        raise _unusable_source_error(
            "the rebuilt database differs from the database that this recovery built earlier (HashKV "
            f"{facts['hash']} instead of {previous_facts['hash']})",
            subject=step.snapshot_id,
        )
    return facts | {"changes": planned.changes} | _patch_database(step, execution, path)


def _replay_change_log(
    planned: LogRestorePoint, download: _Download, path: Path, *, execution: RecoveryExecution
) -> None:
    manifest = download.manifest
    archive = execution.archive()
    snapshot = Snapshot.of(manifest)
    log = read_change_log(archive)
    catalog = read_catalog(archive)
    if _find_restore_point(planned, snapshot, log) is None:
        raise _change_log_error(
            manifest,
            f"cannot restore to revision {planned.revision} because some of the required change log segments are no "
            "longer available",
        )
    restore_point = _find_restore_point(planned, snapshot, log.without_mismatches(catalog.snapshots))
    if restore_point is None:
        raise _change_log_error(
            manifest,
            f"cannot restore to revision {planned.revision} because the change log is unreliable: replaying it does "
            "not reproduce the data in a later snapshot",
        )
    decoder = execution.ports.tools.decoder
    built = fetch_restore_point(
        restore_point,
        path,
        archive=archive,
        decoder=decoder,
        files=download.files,
        overwrite=True,
        with_digest=True,
        on_damage=download.on_damage,
    )
    if built.changes_digest != planned.digest:
        raise _change_log_error(
            manifest,
            f"the change log was modified after the plan was created (its digest is {built.changes_digest}, but the "
            f"plan expects {planned.digest})",
        )


def _find_restore_point(planned: LogRestorePoint, snapshot: Snapshot, log: ChangeLog) -> RestorePoint | None:
    recording = ChangeLog(tuple(span for span in log.spans if str(span.recording_id) == planned.stretch))
    return recording.at_revision(planned.revision, [snapshot])


def _change_log_error(manifest: Manifest, message: str) -> SnapshotDamaged:
    return SnapshotDamaged(
        message,
        subject=f"change log after snapshot {manifest.snapshot_id}",
        next_step="A new plan uses the part of the change log that is still available.",
    )


def read_source_manifest(step: FetchSnapshot, execution: RecoveryExecution) -> Manifest:
    archive = execution.archive()
    if archive.copies and not any(store.availability.holds(step.snapshot_id) for store in archive.per_store):
        read_catalog(archive)  # Determines which stores have the snapshot undamaged.
    read = partial(_read_planned_manifest, step, execution)
    return try_each_store(
        archive, read, description=f"the manifest of snapshot {step.snapshot_id}", item=step.snapshot_id
    )


def _read_planned_manifest(step: FetchSnapshot, execution: RecoveryExecution, archive: Archive) -> Manifest:
    store = archive.store
    key = archive.layout.manifest(SnapshotId.parse(step.snapshot_id))
    loaded = archive.read(Manifest, key)
    manifest = loaded.unverified
    source = execution.plan.source
    # A later manifest or an attestation can also make this manifest trusted, which only the catalog shows.
    is_signed = source is not None and bool(source.signed_by)
    if is_signed and loaded.record is None and not _is_in_trusted_catalog(manifest, archive):
        raise SnapshotDamaged(
            f"the snapshot manifest is no longer trusted: {loaded.signature.summary}",
            subject=store.url(key),
            next_step="The manifest in the store changed after the plan was created, so a new plan is required.",
        )
    planned = source.plain_digest if source is not None else None
    if planned is not None and planned != str(manifest.plain_digest):
        raise SnapshotDamaged(
            f"the snapshot manifest specifies digest {manifest.plain_digest}, but the plan expects {planned}",
            subject=store.url(key),
            next_step="The manifest in the store changed after the plan was created, so a new plan is required.",
        )
    return manifest


def _is_in_trusted_catalog(manifest: Manifest, archive: Archive) -> bool:
    trusted = read_catalog(archive, with_verifications=False, with_hidden=False).trusted
    return any(snapshot.summary.id == manifest.id and snapshot.manifest == manifest for snapshot in trusted)


def fetch_survivor(step: FetchSurvivor, execution: RecoveryExecution) -> StepFacts:
    return download_survivor(step, execution, read_files=partial(_read_survivor, step, execution))


def download_survivor(
    step: FetchSurvivor,
    execution: RecoveryExecution,
    *,
    read_files: Callable[[Path], StepFacts],
    check: Callable[[DatabaseStatus], None] = lambda _: None,
) -> StepFacts:
    """Save and verify a surviving member's data.

    If the member cannot send a snapshot, `read_files` builds the database from its files. `check` can reject the
    intact database.
    """
    path = source_file(execution)
    execution.workspace.discard(preview_file(execution))
    streamed = _stream_survivor(step, execution, path) if step.endpoint else None
    origin = {} if streamed else read_files(path)
    examination = boltdb.examine(path, with_hash_kv=True, before_bump=bool(planned_bump(execution)), check_trailer=True)
    status = _require_intact(
        examination, subject=f"member {step.member}", context=DataFault.DAMAGED_MEMBERS.record([step.member])
    )
    is_equal = _compare_with_live_hash(step, execution, path, status) if streamed else None
    _compare_with_snapshot(step, execution, path, status)
    check(status)
    facts = _fetched_facts(execution, path, examination, status, digest=streamed or _append_trailer(execution, path))
    facts |= origin
    return facts | {"member": step.member, "equals_live_hash": is_equal} | _patch_database(step, execution, path)


def database_for_checks(execution: RecoveryExecution) -> Path:
    """Return the database to recover, or a copy that was made without stopping the survivor if it is not fetched yet.

    Such a copy is not verified, so it may only be read.
    """
    step = next((step for step in execution.plan.steps if isinstance(step, FetchSurvivor)), None)
    if step is None or step.id in execution.recorder.progress.done:
        return source_file(execution)
    path = preview_file(execution)
    if not (step.endpoint and _stream_survivor(step, execution, path)):
        if step.replay is not None:
            _replay_survivor(step, execution, path)
        else:
            _copy_database(step, execution, path)
    return path


def _stream_survivor(step: FetchSurvivor, execution: RecoveryExecution, path: Path) -> Digest | None:
    """Save a snapshot of the surviving member and return its digest, or None if the etcd API fails."""
    try:
        with execution.member(step.endpoint) as member:
            pin_by_name(member, step.member, deadline=execution.limits.snapshot.call_deadline)
            size_bytes = member.status(deadline=execution.limits.snapshot.call_deadline).db_size_bytes
            return save_snapshot(execution, member, path, subject=step.endpoint, size_bytes=size_bytes)
    except EtcdError as error:
        execution.warn("recovery.survivor_api_failed", node=step.node or step.member, error=error)
        return None


def _compare_with_live_hash(
    step: FetchSurvivor, execution: RecoveryExecution, path: Path, status: DatabaseStatus
) -> bool | None:
    """Compare the hash of the copied database with the HashKV of the running member.

    Returns True if the hashes match, or None if they cannot be compared. Raises SnapshotDamaged if they differ. The
    member's data cannot change after the copy, because a member without quorum accepts no writes.
    """
    deadline = execution.limits.snapshot.hash_deadline(status.total_size_bytes)
    try:
        with execution.member(step.endpoint) as member:
            pin_by_name(member, step.member, deadline=execution.limits.snapshot.call_deadline)
            live = member.hash_kv(revision=status.current_revision, deadline=deadline)
        local = boltdb.hash_kv(path, revision=live.revision, compact_revision=live.compact_revision)
    except EtcdError as error:  # The member stopped or compacted. The copy's pages have still been verified.
        execution.warn("recovery.survivor_not_compared", node=step.node or step.member, error=error)
        return None
    if local.hash != live.hash:
        raise _unusable_source_error(
            f"the copied database has hash (HashKV) {local.hash} at revision {live.revision}, but the running member "
            f"reports {live.hash}",
            subject=f"member {step.member}",
        )
    return True


def _compare_with_snapshot(
    step: FetchSurvivor, execution: RecoveryExecution, path: Path, status: DatabaseStatus
) -> None:
    """Check that the member's history contains the newest snapshot, unless a compaction prevents the comparison.

    Database pages have no checksums, so only this comparison detects a changed value on a single survivor.
    """
    promised = promised_snapshot_hash(execution.plan)
    if promised is None or status.compact_revision != promised.compact_revision:
        return
    if status.current_revision >= promised.revision and boltdb.hash_kv(path, revision=promised.revision) != promised:
        raise _unusable_source_error(
            f"the member's data differs from the newest snapshot at revision {promised.revision}",
            subject=f"member {step.member}",
            context=DataFault.DISPUTED_MEMBERS.record([step.member]),
        )


def _read_survivor(step: FetchSurvivor, execution: RecoveryExecution, path: Path) -> StepFacts:
    """Build the database from the files on the surviving member's node.

    etcd is normally stopped first. If the database file is not visible on disk, etcd is left running, because the
    process may still have the deleted file open, and that file may be the last copy.

    If the recovery was resumed on another machine, an earlier step may already have moved the data directory aside. In
    that case, the directory is moved back while the files are copied.
    """
    node = execution.node(step.node)
    limits = execution.limits
    data = node.inspect(deadline=limits.node_deadline).data
    was_set_aside = execution.facts_of(SetDataAside, node=step.node) is not None
    is_on_disk = data is not None and not data.is_empty and not data.is_lost_on_exit
    if is_on_disk or was_set_aside:
        node.stop_etcd(recovery_id=execution.recovery_id, deadline=limits.node_deadline)
    if was_set_aside:
        node.revert_data(recovery_id=execution.recovery_id, deadline=limits.node_deadline)
    facts = _replay_survivor(step, execution, path)
    if was_set_aside:
        node.set_data_aside(recovery_id=execution.recovery_id, deadline=limits.node_deadline)
    return facts


def _replay_survivor(step: FetchSurvivor, execution: RecoveryExecution, path: Path) -> StepFacts:
    open_files = partial(execution.node(step.wal_node).member_files, deadline=WAL_TIMEOUT_SECONDS)
    files = node_member_files(open_files, partial(_copy_database, step, execution), version=planned_version(execution))
    return save_member_state(step, execution, files, path)


def _copy_database(step: FetchSurvivor, execution: RecoveryExecution, path: Path) -> None:
    read = partial(execution.node(step.node).read_database, deadline=execution.limits.copy_deadline(0))
    download_from_node(execution, path, read, node=step.node, total_bytes=planned_source_bytes(execution))


def planned_version(execution: RecoveryExecution) -> str | None:
    source = execution.plan.source
    return source.etcd_version if source is not None else None


def planned_source_bytes(execution: RecoveryExecution) -> int | None:
    source = execution.plan.source
    return source.plain_size_bytes if source is not None else None


def save_snapshot(
    execution: RecoveryExecution, member: SnapshotSender, path: Path, *, subject: str, size_bytes: int
) -> Digest:
    limits = execution.limits.snapshot
    total_deadline = limits.stream_deadline(size_bytes)
    with (
        execution.context.phase(f"copying from {subject}", total_bytes=size_bytes),
        execution.new_file(path) as part,
        member.snapshot(stall_deadline=limits.stall_deadline, total_deadline=total_deadline) as stream,
    ):
        checked = receive_stream(stream, part.write, subject=subject, context=execution.context)
    return checked.plain_digest


def describe_edited_source(execution: RecoveryExecution) -> StepFacts:
    """Verify the source database after records were appended, and return the facts that replace those of its download."""
    path = source_file(execution)
    examination = boltdb.examine(path, with_hash_kv=True, before_bump=bool(planned_bump(execution)))
    status = _require_intact(examination, subject=str(path))
    return _fetched_facts(execution, path, examination, status, digest=_append_trailer(execution, path))


def _patch_database(step: FetchSnapshot | FetchSurvivor, execution: RecoveryExecution, path: Path) -> StepFacts:
    facts, was_changed = set_password(step, execution, path)
    if (patch := boltdb.end_of_downgrade(path)) is not None:
        offset, body = patch
        size_bytes = (execution.workspace.size_bytes(path) or 0) - (0 if was_changed else TRAILER_BYTES)
        execution.workspace.replace(path, body, at=offset, size_bytes=size_bytes)
        facts = {**facts, "ended_downgrade": True}
        was_changed = True
    return {**facts, "digest": str(_append_trailer(execution, path))} if was_changed else facts


def _append_trailer(execution: RecoveryExecution, path: Path) -> Digest:
    """Append a SHA-256 checksum to a verified database, as etcdutl requires, and return the file's new digest."""
    execution.workspace.append(path, bytes.fromhex(_file_digest(execution, path).hex))
    return _file_digest(execution, path)


def _file_digest(execution: RecoveryExecution, path: Path) -> Digest:
    digest = execution.workspace.digest(path)
    if digest is None:
        raise NodeError("the file disappeared after it was read", subject=str(path))
    return digest


def _require_intact(
    examination: Examination, *, subject: str, context: Mapping[str, str] | None = None
) -> DatabaseStatus:
    if examination.status is None or not examination.is_intact:
        first = examination.errors[0] if examination.errors else None
        details = (
            f"{first.code} at {first.location}: {first.detail}" if first else "the file could not be read completely"
        )
        raise _unusable_source_error(f"the database is damaged: {details}", subject=subject, context=context)
    return examination.status


def _unusable_source_error(message: str, *, subject: str, context: Mapping[str, str] | None = None) -> SnapshotDamaged:
    next_step = "This data cannot be used. A new plan with another source is required."
    return SnapshotDamaged(message, subject=subject, next_step=next_step, context=context)


def _fetched_facts(
    execution: RecoveryExecution, path: Path, examination: Examination, status: DatabaseStatus, *, digest: Digest
) -> StepFacts:
    facts: StepFacts = {
        "digest": str(digest),
        "size_bytes": execution.workspace.size_bytes(path),
        "revision": status.current_revision,
        "last_record": status.revision,
        "compact_revision": status.compact_revision,
        "hash": status.hash_kv.hash if status.hash_kv else None,
        "live_keys": status.live_key_count,
        "alarms": ", ".join(alarm.kind for alarm in status.alarms),
        "had_trailer": examination.trailer.present,
    }
    bump = planned_bump(execution)
    source = execution.plan.source
    if not bump:
        return facts
    # If the source revision was unknown during planning, as for a Talos survivor, `bump` is the target revision.
    if source is not None and source.revision is None:
        bump = max(MIN_BUMP, bump - status.current_revision)
    return facts | {"hash_compacted": status.hash_before_bump, "bump_revision": bump}


def planned_bump(execution: RecoveryExecution) -> int | None:
    return next((step.bump_revision for step in execution.plan.steps if isinstance(step, BuildData)), None)
