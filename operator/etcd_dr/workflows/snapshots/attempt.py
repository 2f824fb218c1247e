"""Streams a snapshot from one member to the store and verifies it, without committing it.

- One thread receives and hashes the data, writes it to a scratch file and verifies that file. A second thread reads the
  file as it grows, encodes and uploads the data, and reads the upload back. Verification and upload therefore run
  concurrently.
- If either thread fails, the stream is closed, the other thread is stopped, and the upload and the scratch file are
  removed.
- `MemberGuard` ensures that a process runs only one expensive operation on a member at a time.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, wait
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol

from etcd_dr.concurrency import DaemonThreadPool
from etcd_dr.domain.cluster import MemberStatus
from etcd_dr.domain.database import DatabaseStatus
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.snapshots.limits import SnapshotLimits
from etcd_dr.domain.snapshots.manifest import ComparedChanges, Manifest
from etcd_dr.domain.snapshots.member_choice import ObservedMember, RankedMember, choose_witnesses, proxy_candidate
from etcd_dr.domain.snapshots.stream import CheckedStream
from etcd_dr.domain.snapshots.verification import Verification, VerificationOrigin, VerificationResult
from etcd_dr.errors import Busy, Cancelled, EtcdError, FileUnreadable, SnapshotDamaged, StoreError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.codec import Encoder
from etcd_dr.ports.context import Context, Phase
from etcd_dr.ports.etcd import EtcdMember
from etcd_dr.ports.files import ScratchFile, ScratchSpace
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.compare import ChangeDigests
from etcd_dr.workflows.health.observe_members import LiveCluster
from etcd_dr.workflows.snapshots.database import LiveHash, PlainFile, request_hash, verify_consistent, verify_intact
from etcd_dr.workflows.transfer import BLOCK_BYTES, SnapshotUploader, StoredCopy, receive_stream


class AttemptDependencies(Protocol):
    @property
    def archive(self) -> Archive: ...

    @property
    def context(self) -> Context: ...

    @property
    def encoder(self) -> Encoder: ...

    @property
    def guard(self) -> MemberGuard: ...

    @property
    def limits(self) -> SnapshotLimits: ...

    @property
    def scratch(self) -> ScratchSpace: ...


class MemberGuard:
    """Prevents concurrent expensive operations on a member. All threads of a process share one instance.

    If a snapshot stream stalls during a defragmentation, the member stops serving all requests, including reads. This
    happens because the defragmentation holds etcd's backend locks while it waits for the stream's bbolt read
    transaction to end (backend.go in etcd).
    """

    def __init__(self) -> None:
        self._mutex = threading.Lock()
        self._operations: dict[tuple[int, int], str] = {}

    @contextmanager
    def hold(self, cluster_id: int, member_id: int, *, operation: str, subject: str) -> Iterator[None]:
        """Reserve a member for an operation. Raises Busy if it is already reserved."""
        key = (cluster_id, member_id)
        with self._mutex:
            other = self._operations.get(key)
            if other is not None:
                raise Busy(
                    f"{other} is in progress on this member",
                    subject=subject,
                    next_step="Wait for it to finish, or specify another member with `snapshot save --endpoint`.",
                )
            self._operations[key] = operation
        try:
            yield
        finally:
            with self._mutex:
                del self._operations[key]


@dataclass(frozen=True, slots=True)
class SnapshotHooks:
    """Optional callbacks that run while a snapshot is taken.

    Attributes:
        inspect: Receives the unencrypted file after verification, while the upload continues. It must not modify the
            file. An exception aborts the attempt.
        inspects_before_upload: Delays the upload until `inspect` has returned.
        keep_copy: Receives the verified file just before its removal, and may create a hard link to it.
        confirm: Runs when everything except the manifest is stored. Raising Busy or Cancelled discards the snapshot.
        changes: Digests of the change log to compare with the file.
    """

    inspect: Callable[[Path], object] | None = None
    inspects_before_upload: bool = False
    keep_copy: Callable[[Path], object] | None = None
    confirm: Callable[[Manifest], object] | None = None
    changes: ChangeDigests | None = None


NO_HOOKS = SnapshotHooks()


class BlockRelay:
    """Passes blocks from the receiving thread to the uploading thread through the scratch file.

    The file acts as an unbounded queue, so a slow store never delays the snapshot stream. This matters because the
    stream keeps a read transaction open on the member, which makes the member's database grow. Each thread keeps one
    block in memory.

    The reader blocks forever unless the writer calls `finish` or `abandon`. If `paused` is set, the reader receives no
    data until `release` is called.
    """

    def __init__(self, scratch: ScratchFile, *, paused: bool = False) -> None:
        self._scratch = scratch
        self._is_paused = paused
        self._changed = threading.Condition()
        self._written = 0
        self._is_finished = False
        self._is_abandoned = False

    def append(self, block: bytes | bytearray | memoryview) -> None:
        self._scratch.append(block)
        with self._changed:
            self._written += len(block)
            self._changed.notify()

    def finish(self) -> None:
        with self._changed:
            self._is_finished = True
            self._changed.notify()

    def release(self) -> None:
        with self._changed:
            self._is_paused = False
            self._changed.notify()

    def abandon(self) -> None:
        """Abort the transfer, so that the reader raises Cancelled when it requests the next block.

        This method is idempotent, and takes effect even if `finish` has already been called.
        """
        with self._changed:
            self._is_abandoned = True
            self._changed.notify()

    def __iter__(self) -> Iterator[bytes]:
        offset = 0
        while available := self._wait_for(offset):
            block = self._scratch.read_at(offset, min(available, BLOCK_BYTES))
            offset += len(block)
            yield block

    def _wait_for(self, offset: int) -> int:
        """Wait for data after `offset`, and return the number of available bytes, or 0 at the end of the stream."""
        with self._changed:
            self._changed.wait_for(
                lambda: self._is_abandoned or (not self._is_paused and (self._written > offset or self._is_finished))
            )
            if self._is_abandoned:
                raise Cancelled("the snapshot was aborted during the upload")
            return self._written - offset


@dataclass(frozen=True, slots=True)
class ReceivedSnapshot:
    """A snapshot that has been uploaded and verified, but not yet committed."""

    source: RankedMember
    snapshot_id: SnapshotId
    checked: CheckedStream
    stored: StoredCopy
    status: DatabaseStatus
    verifications: tuple[Verification, ...]
    phases: tuple[Phase, ...]
    changes: ComparedChanges | None = None


@dataclass(slots=True)
class SnapshotAttempt:
    dependencies: AttemptDependencies
    hooks: SnapshotHooks
    snapshot_id: SnapshotId
    candidate: RankedMember
    live: LiveCluster
    _phases: list[Phase] = field(default_factory=list)
    _early_hash: Future[LiveHash] | None = None

    def run(self) -> ReceivedSnapshot:
        status = self.candidate.status
        endpoint = self.candidate.observed.endpoint
        with (
            self.dependencies.guard.hold(status.cluster_id, status.member_id, operation="a snapshot", subject=endpoint),
            self.dependencies.scratch.create(expected_bytes=status.db_size_bytes) as scratch,
        ):
            received = self._store_and_verify(scratch)
            if self.hooks.keep_copy is not None:
                self.hooks.keep_copy(scratch.path)
            return received

    def _store_and_verify(self, scratch: ScratchFile) -> ReceivedSnapshot:
        dependencies = self.dependencies
        relay = BlockRelay(scratch, paused=self.hooks.inspects_before_upload)
        key = dependencies.archive.layout.data(self.snapshot_id)
        upload = SnapshotUploader(dependencies.archive, key, encoder=dependencies.encoder)
        is_done = False
        with DaemonThreadPool() as pool:
            stored = pool.submit(upload.run, relay)
            pool.submit(_load_examination)
            try:
                checked = self._receive(relay, pool, stored)
                file = PlainFile(scratch.path, checked.plain_digest, VerificationOrigin.SCRATCH)
                intact, status = self._examine(file)
                consistent = self._compare_with_members(file, status)
                changes = self._compare_changes(file, status)
                if self.hooks.inspect is not None:
                    self.hooks.inspect(scratch.path)
                relay.release()
                copy = self._wait_for_upload(upload, stored, key, plain_bytes=checked.file_bytes)
                is_done = True
            finally:
                if not is_done:
                    relay.abandon()
                    if dependencies.context.cancellation.is_cancelled:
                        self.live.close_connections()  # the early hash request can take a long time
                    wait([stored])
                    if upload.may_be_visible:
                        self._discard(key)
        verifications = (
            copy.read_back_result.to_verification(
                at=dependencies.context.clock.now(), plain_digest=checked.plain_digest
            ),
            intact,
        )
        return ReceivedSnapshot(
            source=self.candidate,
            snapshot_id=self.snapshot_id,
            checked=checked,
            stored=copy,
            status=status,
            verifications=(*verifications, consistent) if consistent else verifications,
            phases=tuple(self._phases),
            changes=changes,
        )

    def _discard(self, key: str) -> None:
        try:
            self.dependencies.archive.store.delete(key)
        except StoreError as error:
            self.dependencies.context.events.emit(
                "snapshot.not_discarded",
                level="warning",
                snapshot_id=str(self.snapshot_id),
                error_code=error.code,
                reason=f"{error.message}. The object will be cleaned up later",
            )

    def _receive(self, relay: BlockRelay, pool: DaemonThreadPool, stored: Future[StoredCopy]) -> CheckedStream:
        limits = self.dependencies.limits
        endpoint = self.candidate.observed.endpoint
        database_bytes = self.candidate.status.db_size_bytes
        connection = self.live.connections[endpoint]

        def write(block: bytes) -> None:
            if stored.done():
                stored.result()  # raises the error that stopped the upload
            relay.append(block)

        with self.dependencies.context.phase("receiving", total_bytes=database_bytes, phases=self._phases) as phase:
            revision = self._pin_source(connection).revision
            with connection.snapshot(
                stall_deadline=limits.stall_deadline, total_deadline=limits.stream_deadline(database_bytes)
            ) as stream:
                checked = receive_stream(
                    stream,
                    write,
                    subject=endpoint,
                    context=self.dependencies.context,
                    on_first_message=lambda: self._request_early_hash(pool, revision),
                )
            relay.finish()
            phase.count_bytes = checked.file_bytes
        return checked

    def _pin_source(self, connection: EtcdMember) -> MemberStatus:
        """Pin the connection to the chosen member and return the member's status.

        If the connection goes through a proxy, any member is accepted.
        """
        deadline = self.dependencies.limits.call_deadline
        if not self.candidate.observed.is_proxy:
            connection.pin(self.candidate.status.member_id)
            try:
                return connection.status(deadline=deadline)
            except EtcdError as error:
                if error.context.get("reason") != "proxy":
                    raise
            self.candidate = proxy_candidate(self.candidate.observed)  # a service mesh is detected only by pinning
            connection.pin(None)
        return connection.status(deadline=deadline)

    def _request_early_hash(self, pool: DaemonThreadPool, revision: int) -> None:
        """Request a member's hash while the snapshot is still streaming. The snapshot must contain `revision`.

        The snapshot's contents are already fixed. The member catches up with the leader before hashing, so it has
        applied every compaction in the snapshot. Requesting the hash early allows verification even if the revision is
        compacted soon afterward.
        """
        witness = self._early_witness()
        limits = self.dependencies.limits
        if witness is not None:
            self._early_hash = pool.submit(
                request_hash,
                self.live.connections[witness.endpoint],
                witness,
                revision=revision,
                deadline=limits.hash_deadline(self.candidate.status.db_size_bytes),
                call_deadline=limits.call_deadline,
                catch_up_first=self.live.quorum_revision is not None,
            )

    def _early_witness(self) -> ObservedMember | None:
        limits = self.dependencies.limits
        source = self.candidate.status
        if not limits.hash_live_members or limits.hashed_by == "copy":
            return None  # a copy taken later can still be hashed at the snapshot's revision
        if source.via_proxy:
            return None  # the proxy may have reported the revision of a member other than the source
        witnesses = choose_witnesses(
            self.live.members,
            cluster_id=source.cluster_id,
            source_id=source.member_id,
            voter_count=self.live.voter_count,
            is_large=source.db_size_bytes > limits.hash_max_bytes,
            wanted=limits.witness_count,
        )
        first = next(iter(witnesses.in_order), None)
        return first if first or witnesses.needs_another else witnesses.last_resort

    def _examine(self, file: PlainFile) -> tuple[Verification, DatabaseStatus]:
        with self.dependencies.context.phase("examining", phases=self._phases):
            verification, status = verify_intact(
                file, trailer_verified=True, context=self.dependencies.context, with_usage=True
            )
        if status is None:
            observed = self.candidate.observed
            raise SnapshotDamaged(
                f"{observed.label} sent a complete snapshot, but {verification.detail}",
                subject=observed.endpoint,
                next_step=(
                    hint(
                        "No snapshot was stored. Keep your existing snapshots (see `etcd-dr snapshot list`), and "
                        "check this member's disk before "
                        "the member restarts. Take a snapshot from another member:",
                        ShellCommand("etcd-dr snapshot save --endpoint URL"),
                    )
                ),
                context={"member": observed.label, "findings": len(verification.findings)},
            )
        self.dependencies.context.raise_if_cancelled()
        return verification, status

    def _compare_with_members(self, file: PlainFile, status: DatabaseStatus) -> Verification | None:
        if not self.dependencies.limits.hash_live_members:
            return None
        source = self.candidate.status
        with self.dependencies.context.phase("comparing", phases=self._phases):
            return verify_consistent(
                file,
                status,
                self.live,
                cluster_id=source.cluster_id,
                source_id=source.member_id,
                early=self._early_hash.result if self._early_hash else None,
                limits=self.dependencies.limits,
                context=self.dependencies.context,
            )

    def _compare_changes(self, file: PlainFile, status: DatabaseStatus) -> ComparedChanges | None:
        """Compare the change log with the snapshot file. The snapshot remains valid regardless of the result."""
        if self.hooks.changes is None:
            return None
        with self.dependencies.context.phase("comparing", phases=self._phases):
            try:
                return self.hooks.changes.compare(file.path, status, stop=self.dependencies.context.raise_if_cancelled)
            except (SnapshotDamaged, FileUnreadable) as error:
                self.dependencies.context.events.emit(
                    "changes.not_compared", level="warning", error_code=error.code, reason=str(error)
                )
                return None

    def _wait_for_upload(
        self, upload: SnapshotUploader, stored: Future[StoredCopy], key: str, *, plain_bytes: int
    ) -> StoredCopy:
        with self.dependencies.context.phase("finishing the upload", phases=self._phases):
            upload.show_progress(lambda: bool(wait([stored], timeout=0.25).done), plain_bytes=plain_bytes)
            copy = stored.result()
        self._phases += copy.phases
        if copy.read_back_result.result is VerificationResult.FAILED:
            raise StoreError(
                f"the stored data differs from the uploaded data: {copy.read_back_result.detail}",
                subject=self.dependencies.archive.store.url(key),
                next_step="No snapshot was stored. Check the store's disks and network, then try again.",
            )
        self.dependencies.context.raise_if_cancelled()
        return copy


def _load_examination() -> None:
    """Import the database checks, so that numpy loads during the transfer."""
    import etcd_dr.boltdb.examination  # noqa: F401, PLC0415
