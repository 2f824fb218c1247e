"""Verifies a stored snapshot and records the results.

The `stored` check always runs. The `intact` check runs if the snapshot can be decrypted. The `consistent` check runs if
the live members have not yet compacted the snapshot's revision.

A check that cannot run is reported as skipped, and does not mark the snapshot as damaged. If the snapshot is damaged,
the result reports the damage, and no exception is raised. If the store is unreachable, the result is inconclusive.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from etcd_dr.domain.cluster import parse_etcd_id
from etcd_dr.domain.database import DatabaseStatus
from etcd_dr.domain.members.several_clusters import describe_clusters
from etcd_dr.domain.snapshots.limits import SnapshotLimits
from etcd_dr.domain.snapshots.manifest import KeyFileTrial, Manifest
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import (
    PassedDryRun,
    Verification,
    VerificationLevel,
    VerificationOrigin,
    VerificationResult,
)
from etcd_dr.errors import (
    DecryptionFailed,
    EtcdDrError,
    Failure,
    IdentityMissing,
    SnapshotDamaged,
    StoreError,
    UnsupportedFormat,
)
from etcd_dr.ports.etcd import EtcdConnector, EtcdLogin
from etcd_dr.ports.files import ScratchSpace
from etcd_dr.workflows.control_plane_files import check_control_plane_files
from etcd_dr.workflows.health.observe_members import observe_members
from etcd_dr.workflows.snapshots.commit import database_facts, record_verifications
from etcd_dr.workflows.snapshots.database import PlainFile, verify_consistent, verify_intact
from etcd_dr.workflows.snapshots.expectations import find_expectations
from etcd_dr.workflows.snapshots.key_files import KeyFileDependencies, try_stored_key_files
from etcd_dr.workflows.snapshots.reprovision_check import with_stored_reprovision_check
from etcd_dr.workflows.transfer import DecodedSnapshot, ReadBackResult, decode_stored, read_back, read_error_result

if TYPE_CHECKING:  # this module loads numpy
    from etcd_dr.workflows.changes.build import ChangeLogVerification

_SAME_IN_FILE_AND_MANIFEST = ("revision", "compact_revision", "status_hash", "live_keys", "all_records", "size_bytes")


class VerifyDependencies(KeyFileDependencies, Protocol):
    @property
    def etcd(self) -> EtcdConnector | None: ...

    @property
    def limits(self) -> SnapshotLimits: ...

    @property
    def login(self) -> EtcdLogin | None: ...

    @property
    def scratch(self) -> ScratchSpace: ...


@dataclass(frozen=True, slots=True)
class SkippedVerification:
    level: VerificationLevel
    code: str
    reason: str


@dataclass(frozen=True, slots=True)
class VerifyOutcome:
    """The result of verifying a snapshot. `snapshot` is updated with the results.

    `control_plane_files` is None if the snapshot has no control-plane files. `key_files` comes from the manifest if the
    snapshot could not be opened.
    """

    snapshot: Snapshot
    verifications: tuple[Verification, ...]
    skipped: tuple[SkippedVerification, ...]
    duration_seconds: float
    store_error: StoreError | None = None
    control_plane_files: ReadBackResult | None = None
    key_files: tuple[KeyFileTrial, ...] = ()
    changes: ChangeLogVerification | None = None
    """The result of `verify_changes`, or None if the change log was not checked."""
    read_failure: Failure | None = None
    """The reason why the snapshot's data could not be read or decoded. It is not set if no identity was specified."""

    @property
    def obstacle(self) -> Failure | None:
        """The first error that left a part of the backup unchecked, although the options allowed checking it."""
        control_plane_files = self.control_plane_files.failure if self.control_plane_files is not None else None
        changes = self.changes.store_failure if self.changes is not None else None
        return self.read_failure or control_plane_files or changes

    @property
    def store_error_message(self) -> str | None:
        return str(self.store_error) if self.store_error is not None else None

    @property
    def has_damaged_control_plane_files(self) -> bool:
        """Whether the control-plane files are damaged. The database itself may still be intact."""
        return self.control_plane_files is not None and self.control_plane_files.result is VerificationResult.FAILED

    @property
    def has_wrong_changes(self) -> bool:
        """Whether replaying the change log failed to reproduce this snapshot.

        The snapshot itself may still be intact.
        """
        return self.changes is not None and self.changes.result is VerificationResult.FAILED

    @property
    def is_damaged(self) -> bool:
        return any(verification.result is VerificationResult.FAILED for verification in self.verifications)


def verify_snapshot(
    snapshot: Snapshot,
    *,
    up_to: VerificationLevel,
    dependencies: VerifyDependencies,
    record: bool = True,
    dry_run: PassedDryRun | None = None,
    downloaded: Path | None = None,
) -> VerifyOutcome:
    """Verify a stored snapshot up to the level `up_to`.

    If `record` is set, the conclusive results are written to the store. If that write fails, the error is reported in
    the returned outcome. `dry_run` is added to a successful `intact` result. `downloaded` is a file that `fetch_snapshot`
    has just written from the same store, which is then not read again.
    """
    return _VerificationRun(snapshot, up_to, dependencies, dry_run).run(record=record, downloaded=downloaded)


@dataclass(slots=True)
class _VerificationRun:
    snapshot: Snapshot
    up_to: VerificationLevel
    dependencies: VerifyDependencies
    dry_run: PassedDryRun | None
    read_failure: Failure | None = None
    verifications: list[Verification] = field(default_factory=list)
    skipped: list[SkippedVerification] = field(default_factory=list)
    key_files: tuple[KeyFileTrial, ...] | None = None

    def run(self, *, record: bool, downloaded: Path | None) -> VerifyOutcome:
        clock = self.dependencies.context.clock
        started = clock.monotonic()
        if self.up_to is VerificationLevel.STORED:
            self._add_stored_result(self._read_back())
        elif downloaded is not None:
            self._verify_decoded(downloaded, DecodedSnapshot.of_fetched(self.manifest))
        else:
            self._decode_and_verify()
        facts = self.manifest.control_plane_files
        control_plane_files = None
        store_error = None
        if facts is not None:  # control-plane files are checked, but do not affect the database's verification
            control_plane_files = check_control_plane_files(self.dependencies.archive, self.snapshot.id, facts)
        if record:
            store_error = record_verifications(self.dependencies.archive, self.snapshot.id, self.verifications)
        outcome = VerifyOutcome(
            snapshot=self.snapshot.with_records(verifications=(*self.snapshot.verifications, *self.verifications)),
            verifications=tuple(self.verifications),
            skipped=tuple(self.skipped),
            store_error=store_error,
            duration_seconds=clock.monotonic() - started,
            control_plane_files=control_plane_files,
            key_files=self.manifest.key_files if self.key_files is None else self.key_files,
            read_failure=self.read_failure,
        )
        self._log_outcome(outcome)
        return outcome

    @property
    def manifest(self) -> Manifest:
        return self.snapshot.manifest

    def _decode_and_verify(self) -> None:
        dependencies = self.dependencies
        manifest = self.manifest
        with dependencies.scratch.create(expected_bytes=manifest.database.size_bytes) as scratch:
            try:
                with dependencies.context.phase("reading", total_bytes=manifest.stored_size_bytes):
                    decoded = decode_stored(
                        dependencies.archive, manifest, scratch.append, decoder=dependencies.decoder
                    )
            except (IdentityMissing, DecryptionFailed, UnsupportedFormat) as error:
                if not isinstance(error, IdentityMissing):
                    self.read_failure = Failure.of(error)
                self._add_stored_result(self._read_back())
                self._skip_higher_levels(error)
                return
            except StoreError as error:
                self._add_stored_result(read_error_result(error))
                self._skip_higher_levels(error)
                return
            self._verify_decoded(scratch.path, decoded)

    def _verify_decoded(self, path: Path, decoded: DecodedSnapshot) -> None:
        manifest = self.manifest
        self._add_stored_result(decoded.stored)
        if decoded.stored.result is not VerificationResult.PASSED:
            reason = "the stored data does not match the manifest"
            self._skip_higher_levels(SnapshotDamaged(reason, subject=decoded.subject))
            return
        file = PlainFile(
            path, manifest.plain_digest, VerificationOrigin.STORED_OBJECT, stored_digest=manifest.stored_digest
        )
        status = self._verify_intact(file, decoded)
        if status is not None:
            self.key_files = try_stored_key_files(path, manifest, dependencies=self.dependencies)
            self._add_expectations(path)
        if status is not None and self.up_to is VerificationLevel.CONSISTENT:
            self._verify_consistent(file, status)

    def _add_expectations(self, plain: Path) -> None:
        """Add the snapshot's environment requirements to the latest verification result.

        They are omitted if they match the manifest and supersede no earlier result. Otherwise, every verification
        records them, because the catalog reads only the newest result for each verification level.
        """
        dependencies = self.dependencies
        known = self.snapshot.expects
        expectations = find_expectations(
            plain, cluster=self.manifest.cluster, login=dependencies.login, context=dependencies.context, known=known
        )
        expectations = with_stored_reprovision_check(
            expectations, plain, self.snapshot, trials=self.key_files or (), dependencies=dependencies
        )
        if expectations != self.manifest.expects or expectations != known:
            self.verifications[-1] = self.verifications[-1].replace(expects=expectations)

    def _read_back(self) -> ReadBackResult:
        manifest = self.manifest
        archive = self.dependencies.archive
        key = archive.layout.data(self.snapshot.id)
        size_bytes = manifest.stored_size_bytes
        with archive.context.phase("reading", total_bytes=size_bytes):
            return read_back(archive, key, digest=manifest.stored_digest, size_bytes=size_bytes, report_progress=True)

    def _add_stored_result(self, check: ReadBackResult) -> None:
        self.read_failure = check.failure or self.read_failure
        self.verifications.append(
            check.to_verification(at=self.dependencies.context.clock.now(), plain_digest=self.manifest.plain_digest)
        )

    def _verify_intact(self, file: PlainFile, decoded: DecodedSnapshot) -> DatabaseStatus | None:
        trailer_verified = self.manifest.trailer_digest is None
        verification, status = verify_intact(file, trailer_verified=trailer_verified, context=self.dependencies.context)
        problem = decoded.problem(self.manifest)
        contradictions = _contradictions(status, self.manifest, decoded.plain_bytes) if status else ()
        if problem is not None:
            verification = _mark_failed(verification, problem.message, ("plain.digest",))
        elif contradictions:
            detail = f"the database does not match its manifest: {'; '.join(contradictions)}"
            verification = _mark_failed(verification, detail, contradictions)
        if verification.passed:  # The catalog reads only the newest result, so earlier dry runs are carried over.
            verification = verification.replace(dry_run=self.dry_run or self.snapshot.dry_run)
        if self.dry_run is None or not verification.passed:
            verification = verification.replace(failed_dry_run=self.snapshot.failed_dry_run)
        self.verifications.append(verification)
        return status if verification.passed else None

    def _verify_consistent(self, file: PlainFile, status: DatabaseStatus) -> None:
        dependencies = self.dependencies
        source = self.manifest.source
        if dependencies.etcd is None:
            self.skipped.append(
                SkippedVerification(VerificationLevel.CONSISTENT, "etcd.none", "no etcd endpoints were specified")
            )
            return
        with observe_members(dependencies.etcd, deadline=dependencies.limits.call_deadline) as observed:
            cluster_id = parse_etcd_id(source.cluster_id)
            clusters = [cluster for cluster in observed.configured_clusters if cluster.cluster_id == cluster_id]
            if len(clusters) > 1:  # The hashes of the wrong cluster would condemn a good snapshot.
                reason = describe_clusters(clusters)
                self.skipped.append(SkippedVerification(VerificationLevel.CONSISTENT, "etcd.foreign_cluster", reason))
                return
            live = observed.select(clusters[0]) if clusters else observed
            if cluster_id is None or not clusters:
                code = "etcd.foreign_cluster"
                reason = (
                    f"no member of cluster {source.cluster_id} responded"
                    if source.cluster_id
                    else "the snapshot's cluster ID is unknown"
                )
                rejecting_member = next(
                    (member for member in live.members if member.failure is not None and member.failure.is_refusal),
                    None,
                )
                if rejecting_member is not None and rejecting_member.failure is not None:
                    failure = rejecting_member.failure
                    code = failure.code
                    reason = f"{rejecting_member.label} {failure.what_it_does}: {failure.message}"
                self.skipped.append(SkippedVerification(VerificationLevel.CONSISTENT, code, reason))
                return
            verification = verify_consistent(
                file,
                status,
                live,
                cluster_id=cluster_id,
                source_id=parse_etcd_id(source.member_id),
                limits=dependencies.limits,
                context=dependencies.context,
            )
        self.verifications.append(verification)

    def _skip_higher_levels(self, error: EtcdDrError) -> None:
        levels = [
            level for level in VerificationLevel if VerificationLevel.INTACT.rank <= level.rank <= self.up_to.rank
        ]
        self.skipped += [SkippedVerification(level, error.code, error.message) for level in levels]

    def _log_outcome(self, outcome: VerifyOutcome) -> None:
        results = {verification.level.value: verification.result.value for verification in outcome.verifications}
        self.dependencies.archive.emit(
            "snapshot.verified",
            level="error" if outcome.is_damaged else "info",
            snapshot_id=str(self.snapshot.id),
            bytes=self.manifest.stored_size_bytes,
            duration_seconds=round(outcome.duration_seconds, 3),
            **results,
            **{skipped.level.value: f"not made: {skipped.code}" for skipped in outcome.skipped},
        )


def _contradictions(status: DatabaseStatus, manifest: Manifest, plain_bytes: int) -> tuple[str, ...]:
    actual = database_facts(status, size_bytes=plain_bytes)
    expected = manifest.database
    return tuple(
        f"manifest.{name}: the file has {getattr(actual, name)}, but the manifest has {getattr(expected, name)}"
        for name in _SAME_IN_FILE_AND_MANIFEST
        if getattr(actual, name) != getattr(expected, name)
    )


def _mark_failed(verification: Verification, detail: str, findings: tuple[str, ...]) -> Verification:
    return verification.replace(
        result=VerificationResult.FAILED, detail=detail, findings=(*findings, *verification.findings)
    )
