"""Runs a restore drill, which restores a snapshot, starts etcd and checks the data that etcd serves.

1. Fetch the snapshot.
2. Verify the file, and verify the control-plane files against it.
3. Restore the snapshot as a single member with a unique cluster token.
4. Start etcd on the loopback interface.
5. Compare the member's data with the snapshot (`MemberComparison`).
6. If a restore point is requested, apply the change log and repeat steps 3 to 5.
7. Record the `restorable` verification.

The snapshot is always tested without the change log first, because the retention policy and older etcd-dr releases rely
on that result. If step 6 fails, the failure is recorded in `drill.restore_point`, and the snapshot is not marked as
damaged.

The drill's files are always removed. If a problem is unrelated to the snapshot, such as a missing key or a full disk,
an error is raised and no result is recorded.

If the cluster has several stores, damaged or missing data is recorded as a failed `stored` result in the affected store.
It is never recorded as a failed `restorable` result, which would also apply to the undamaged copies.
"""

from __future__ import annotations

import random
import shutil
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from pathlib import Path
from typing import Protocol

from etcd_dr import __version__, boltdb
from etcd_dr.config.cluster import DrillSection
from etcd_dr.domain.changes.change_log import RestorePoint
from etcd_dr.domain.changes.selection import DrillRestorePoint
from etcd_dr.domain.database import DatabaseStatus
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.health.log_causes import format_log_excerpt
from etcd_dr.domain.nodes.expectations import Expectations
from etcd_dr.domain.recovery.planning.etcd_versions import server_version
from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFile
from etcd_dr.domain.snapshots.manifest import KeyFileTrial
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import (
    DrillCheck,
    DrillRecord,
    PointInTimeDrillResult,
    Verification,
    VerificationLevel,
    VerificationOrigin,
    VerificationResult,
    combine_drill_checks,
    drill_disk_space_bytes,
    drill_record,
)
from etcd_dr.domain.text import collapse_whitespace
from etcd_dr.errors import (
    EtcdError,
    MemberUnreachable,
    ObjectMissing,
    RevisionUnavailable,
    SnapshotDamaged,
    StoreError,
)
from etcd_dr.ports.context import Phase
from etcd_dr.ports.etcd import EtcdLogin
from etcd_dr.ports.files import FileSink, ScratchDirectories
from etcd_dr.ports.programs import MemberHost
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.build import (
    ApplyChangesDependencies,
    RestorePointFile,
    apply_changes,
    estimate_database_bytes,
)
from etcd_dr.workflows.changes.read import UNUSABLE_SEGMENT_ERRORS
from etcd_dr.workflows.fallback import call_store
from etcd_dr.workflows.snapshots.bump_revision import SingleMemberRestoreDependencies, restore_single_member
from etcd_dr.workflows.snapshots.commit import record_verifications, record_with_snapshot
from etcd_dr.workflows.snapshots.database import PlainFile, verify_intact
from etcd_dr.workflows.snapshots.expectations import find_expectations
from etcd_dr.workflows.snapshots.key_files import KeyFileDependencies, try_stored_key_files
from etcd_dr.workflows.snapshots.member_comparison import MemberComparison
from etcd_dr.workflows.snapshots.reprovision_check import with_stored_reprovision_check
from etcd_dr.workflows.transfer import ReadBackResult, fetch_snapshot

_MEMBER = "drill"
_CALL_SECONDS = 60.0
_MAX_CATCH_UP_BYTES = 32 << 20
"""The maximum number of stored change log bytes that a drill reads to replay up to the next snapshot."""


class DrillDependencies(ApplyChangesDependencies, KeyFileDependencies, SingleMemberRestoreDependencies, Protocol):
    @property
    def directories(self) -> ScratchDirectories: ...

    @property
    def files(self) -> FileSink: ...

    @property
    def host(self) -> MemberHost: ...

    @property
    def login(self) -> EtcdLogin | None: ...


@dataclass(frozen=True, slots=True)
class DrillOutcome:
    """The result of a restore drill.

    `snapshot` includes the new verification result, and `store_error` is set if that result could not be stored.
    `key_files` reports how many values could be decrypted with the API server's encryption keys. It does not affect
    whether the drill passes.
    """

    snapshot: Snapshot
    verification: Verification
    record: DrillRecord
    checks: tuple[DrillCheck, ...]
    duration_seconds: float
    store_error: StoreError | None = None
    key_files: tuple[KeyFileTrial, ...] = ()

    @property
    def store_error_message(self) -> str | None:
        return str(self.store_error) if self.store_error is not None else None

    @property
    def is_restorable(self) -> bool:
        return self.verification.passed

    @property
    def failed_restore_point(self) -> PointInTimeDrillResult | None:
        restore_point = self.record.restore_point
        return (
            restore_point if restore_point is not None and restore_point.result is VerificationResult.FAILED else None
        )


def drill_restore(
    snapshot: Snapshot,
    *,
    dependencies: DrillDependencies,
    settings: DrillSection,
    objective: timedelta | None = None,
    scratch: Path | None = None,
    restore_point: DrillRestorePoint | None = None,
    record: bool = True,
    server: EtcdVersion | None = None,
    has_other_stores: bool = False,
    node_files: Sequence[ControlPlaneFile] = (),
) -> DrillOutcome:
    """Run a restore drill on a snapshot.

    `objective` is the recovery time objective (RTO). `scratch` is an unencrypted local copy to use instead of
    downloading the snapshot. If `server` is set, the drill uses that etcd version, and the result is never stored.
    Set `has_other_stores` if the cluster has stores that the archive does not include. The encryption keys in
    `node_files` are tested too.
    """
    release = server or server_version(snapshot.manifest)
    has_copies = has_other_stores or bool(dependencies.archive.copies)
    drill = _Drill(
        snapshot,
        dependencies,
        settings,
        release,
        objective,
        scratch,
        restore_point,
        record and server is None,
        has_copies,
        node_files,
    )
    return drill.run()


class _DrillCheckFailed(Exception):
    """Raised if the snapshot cannot be restored. The exception contains the check that failed."""

    def __init__(self, name: str, detail: str) -> None:
        super().__init__(detail)
        self.check = DrillCheck(name, detail, passed=False)


@dataclass(slots=True)
class _Drill:
    snapshot: Snapshot
    dependencies: DrillDependencies
    settings: DrillSection
    server: EtcdVersion | None
    objective: timedelta | None
    scratch: Path | None
    restore_point: DrillRestorePoint | None
    records_results: bool
    has_copies: bool
    node_files: Sequence[ControlPlaneFile]
    damaged_stores: set[str] = field(default_factory=set)
    damage_record_error: StoreError | None = None
    phases: list[Phase] = field(default_factory=list)
    checks: list[DrillCheck] = field(default_factory=list)
    restored_with: str = ""
    started_with: str = ""
    keys_compared: int = 0
    key_files: tuple[KeyFileTrial, ...] = ()
    expects: Expectations | None = None
    restore_point_result: PointInTimeDrillResult | None = None

    def run(self) -> DrillOutcome:
        dependencies = self.dependencies
        clock = self.dependencies.context.clock
        started = clock.monotonic()
        self.restored_with = str(dependencies.restorer.version_for(self.server))
        self.started_with = str(dependencies.host.version_for(self.server))
        size = self.snapshot.summary.database_bytes
        required_bytes = drill_disk_space_bytes(
            size if self.restore_point is None else estimate_database_bytes(self.restore_point.restore_point)
        )
        with dependencies.directories.open(expected_bytes=required_bytes) as directory:
            try:
                plain = self.scratch or self._fetch(directory / "snapshot.db")  # 1
                status = self._verify(plain)  # 2
                self.expects = find_expectations(
                    plain,
                    cluster=self.snapshot.summary.cluster,
                    login=dependencies.login,
                    context=dependencies.context,
                    known=self.snapshot.expects,
                )
                self.key_files = try_stored_key_files(
                    plain, self.snapshot.manifest, dependencies=dependencies, node_files=self.node_files
                )
                self.expects = with_stored_reprovision_check(
                    self.expects, plain, self.snapshot, trials=self.key_files, dependencies=dependencies
                )
                data_dir = directory / f"{_MEMBER}.etcd"
                self.restore(plain, data_dir)  # 3
                self.start_and_compare(plain, data_dir, status)  # 4, 5
                if self.restore_point is not None and self.scratch is None:  # 6
                    shutil.rmtree(data_dir)
                    self.restore_point_result = self._drill_restore_point(self.restore_point, plain)
            except _DrillCheckFailed as failure:
                self.checks.append(failure.check)
        outcome = self._outcome(clock.monotonic() - started)
        if self.records_results:
            outcome = replace(outcome, store_error=self._store_result(outcome.verification))
        self._log_outcome(outcome)
        return outcome

    def _store_result(self, verification: Verification) -> StoreError | None:
        archive = self.dependencies.archive
        if not self.has_copies:
            return record_verifications(archive, self.snapshot.id, [verification])
        if len(self.damaged_stores) == len(archive.per_store):
            return self.damage_record_error
        errors = []
        for store in sorted(archive.per_store, key=lambda store: store.name in self.damaged_stores):
            try:
                call_store(store, lambda store: record_with_snapshot(store, self.snapshot.manifest, verification))
            except StoreError as error:
                errors.append(error)
            else:
                return None
        return min(errors, key=lambda error: isinstance(error, ObjectMissing))

    def _store_damage(self, store: Archive, result: ReadBackResult) -> None:
        self.damaged_stores.add(store.name)
        if not (self.has_copies and self.records_results):
            return
        try:
            record_with_snapshot(store, self.snapshot.manifest, result.to_verification(at=store.context.clock.now()))
        except ObjectMissing:
            pass  # The store has not received the snapshot yet, or has pruned it.
        except StoreError as error:
            self.damage_record_error = error
            store.emit(
                "drill.damage_not_recorded", level="warning", snapshot_id=str(self.snapshot.id), reason=str(error)
            )

    def _record_pass(self, name: str, detail: str) -> None:
        self.checks.append(DrillCheck(name, detail, passed=True))

    def _fetch(self, destination: Path) -> Path:
        dependencies = self.dependencies
        clock = self.dependencies.context.clock
        started = clock.monotonic()
        try:
            fetched = fetch_snapshot(
                dependencies.archive,
                self.snapshot.manifest,
                destination,
                decoder=dependencies.decoder,
                files=dependencies.files,
                on_damage=self._store_damage,
            )
        except (SnapshotDamaged, ObjectMissing) as error:
            raise _DrillCheckFailed("stored", error.message) from error
        finally:
            self.phases.append(Phase("fetching", clock.monotonic() - started))
        self._record_pass("stored", "the object matches the checksums in the manifest")
        return fetched.path

    def _verify(self, plain: Path) -> DatabaseStatus:
        manifest = self.snapshot.manifest
        file = PlainFile(plain, manifest.plain_digest, self._origin, manifest.stored_digest)
        with self.dependencies.context.phase("verifying", phases=self.phases):
            verification, status = verify_intact(
                file, trailer_verified=manifest.trailer_digest is None, context=self.dependencies.context
            )
        self.dependencies.context.raise_if_cancelled()
        if status is None:
            raise _DrillCheckFailed("intact", verification.detail)
        self._record_pass("intact", verification.detail)
        return status

    @property
    def _origin(self) -> VerificationOrigin:
        return VerificationOrigin.SCRATCH if self.scratch else VerificationOrigin.STORED_OBJECT

    def restore(self, plain: Path, data_dir: Path) -> None:
        dependencies = self.dependencies
        with dependencies.context.phase("restoring", phases=self.phases):
            try:
                restore_single_member(
                    plain,
                    data_dir,
                    dependencies=dependencies,
                    server=self.server,
                    name=_MEMBER,
                    peer_urls=(dependencies.host.peer_url,),
                    checks_trailer=self.snapshot.manifest.trailer_digest is not None,
                )
            except SnapshotDamaged as error:
                raise _DrillCheckFailed("restored", error.message) from error
        self._record_pass("restored", f"restored with etcd's restore tool (version {self.restored_with})")

    def start_and_compare(self, plain: Path, data_dir: Path, status: DatabaseStatus) -> None:
        context = self.dependencies.context
        settings = self.settings
        running = self.dependencies.host.run(
            data_dir,
            name=_MEMBER,
            server=self.server,
            cancellation=context.cancellation,
            deadline=settings.start_timeout.total_seconds(),
        )
        with ExitStack() as stack:
            with context.phase("starting", phases=self.phases):
                try:
                    member = stack.enter_context(running)
                except MemberUnreachable as error:
                    log_tail = collapse_whitespace(format_log_excerpt(str(error.context.get("log", "")).splitlines()))
                    detail = (
                        f"etcd {self.started_with} failed to start on the restored data: {error.message}. {log_tail}"
                    )
                    raise _DrillCheckFailed("started", detail) from error
            self._record_pass("started", f"etcd {self.started_with} started with the restored data")
            comparison = MemberComparison(
                plain, member, status, self.snapshot.manifest, _CALL_SECONDS, context.raise_if_cancelled
            )
            with context.phase("comparing", phases=self.phases):
                try:
                    checks, self.keys_compared = comparison.run(
                        sample=settings.sample_keys,
                        rng=random.Random(context.tokens.token()),  # noqa: S311 - only selects sample keys
                    )
                except EtcdError:
                    context.raise_if_cancelled()  # cancellation stops the member, which makes its requests fail
                    raise
        context.raise_if_cancelled()
        self.checks += checks

    def _drill_restore_point(self, request: DrillRestorePoint, plain: Path) -> PointInTimeDrillResult:
        """Test a point-in-time restore by replaying the change log into the database file.

        Change log problems are reported in the result. Other errors propagate.
        """
        restore_point = request.restore_point
        revision = restore_point.revision or 0
        at = restore_point.at
        try:
            built = apply_changes(restore_point, plain, dependencies=self.dependencies)
            revision = built.revision
            at = built.at
            checks = self._check_restore_point(plain)
            next_snapshot_check = None
            if combine_drill_checks(checks) is VerificationResult.PASSED:
                next_snapshot_check = _compare_with_next(request, built, plain, self.dependencies)
        except UNUSABLE_SEGMENT_ERRORS as error:
            return PointInTimeDrillResult(
                revision=revision, at=at, result=VerificationResult.FAILED, detail=error.message
            )
        if next_snapshot_check is not None:
            checks.append(next_snapshot_check)
        problems = "; ".join(check.detail for check in checks if check.passed is not True)
        details = [check.detail for check in checks if check.name in ("hash", "next snapshot")]
        return PointInTimeDrillResult(
            revision=revision,
            at=at,
            changes=built.changes,
            result=combine_drill_checks(checks),
            detail=problems or ", ".join(details),
            compared_with=str(request.next_snapshot.id)
            if request.next_snapshot is not None and next_snapshot_check is not None
            else None,
        )

    def _check_restore_point(self, plain: Path) -> list[DrillCheck]:
        """Restore and check the database that was built for a restore point.

        These checks do not affect the drill result of the base snapshot.
        """
        trial = replace(self, phases=[], checks=[])
        data_dir = plain.with_name("moment.etcd")
        status = boltdb.examine(
            plain, with_hash_kv=True, scratch=plain.parent, stop=self.dependencies.context.raise_if_cancelled
        ).status
        if status is None:
            return [DrillCheck("intact", "cannot read the database after applying the change log", passed=False)]
        try:
            trial.restore(plain, data_dir)
            trial.start_and_compare(plain, data_dir, status)
        except _DrillCheckFailed as failure:
            return [*trial.checks, failure.check]
        finally:
            shutil.rmtree(data_dir, ignore_errors=True)
        # The manifest describes only the base snapshot.
        return [check for check in trial.checks if check.name != "manifest"]

    def _outcome(self, seconds: float) -> DrillOutcome:
        details = {check.name: check.detail for check in self.checks}
        detail = "; ".join(check.detail for check in self.checks if check.passed is not True) or (
            f"restored with {self.restored_with}, started with etcd {self.started_with}: {details['hash']}, "
            f"{details['keys']}, {details['sample']}"
        )
        drill = drill_record(
            {phase.name: phase.seconds for phase in self.phases},
            objective=self.objective,
            restored_with=self.restored_with,
            started_with=self.started_with,
            keys_compared=self.keys_compared,
        ).replace(restore_point=self.restore_point_result)
        verification = Verification(
            level=VerificationLevel.RESTORABLE,
            result=combine_drill_checks(self.checks),
            at=self.dependencies.context.clock.now(),
            made_from=self._origin,
            detail=detail,
            tool_version=__version__,
            plain_digest=self.snapshot.manifest.plain_digest,
            stored_digest=None if self.scratch else self.snapshot.manifest.stored_digest,
            findings=tuple(f"drill.{check.name}: {check.detail}" for check in self.checks if check.passed is False),
            drill=drill,
            expects=None if self.expects == self.snapshot.manifest.expects == self.snapshot.expects else self.expects,
        )
        return DrillOutcome(
            snapshot=self.snapshot.with_records(verifications=(*self.snapshot.verifications, verification)),
            verification=verification,
            record=drill,
            checks=tuple(self.checks),
            duration_seconds=seconds,
            key_files=self.key_files,
        )

    def _log_outcome(self, outcome: DrillOutcome) -> None:
        self.dependencies.archive.emit(
            "drill.finished",
            level="info" if outcome.is_restorable else "error",
            snapshot_id=str(self.snapshot.id),
            result=outcome.verification.result.value,
            rto_seconds=outcome.record.rto_seconds,
            keys=self.keys_compared,
            reason=None if outcome.is_restorable else outcome.verification.detail,
            moment=self.restore_point_result.result.value if self.restore_point_result is not None else None,
            duration_seconds=round(outcome.duration_seconds, 3),
            **{f"{name}_seconds": seconds for name, seconds in outcome.record.phases.items()},
        )


def _compare_with_next(
    request: DrillRestorePoint, built: RestorePointFile, plain: Path, dependencies: ApplyChangesDependencies
) -> DrillCheck | None:
    """Replay the change log up to the next snapshot, and compare the resulting hash with that snapshot's hash.

    Returns None if there is no next snapshot, if too many changes would have to be replayed, or if the hashes cannot be
    compared.
    """
    following = request.next_snapshot
    next_point = request.replay_to_next
    expected = following.manifest.database.hash_kv if following is not None else None
    if following is None or next_point is None or expected is None:
        return None
    remaining = tuple(segment for segment in next_point.segments if segment.name.last > built.revision)
    if sum(segment.size_bytes for segment in remaining) > _MAX_CATCH_UP_BYTES:
        return None
    if remaining:
        end = RestorePoint(
            _as_snapshot(next_point.snapshot, built.revision, built.at), remaining, next_point.at, next_point.revision
        )
        apply_changes(end, plain, dependencies=dependencies)
    try:
        actual = boltdb.hash_kv(
            plain,
            revision=expected.revision,
            compact_revision=expected.compact_revision,
            scratch=plain.parent,
            stop=dependencies.context.raise_if_cancelled,
        )
    except RevisionUnavailable:  # this file is compacted further than the next snapshot
        return None
    matches = actual.hash == expected.hash
    detail = (
        f"the change log produces HashKV {expected.hash}, which matches the next snapshot ({following.id})"
        if matches
        else f"the change log produces HashKV {actual.hash}, but the next snapshot, {following.id}, has {expected.hash}"
    )
    return DrillCheck("next snapshot", detail, passed=matches)


def _as_snapshot(snapshot: Snapshot, revision: int, at: datetime) -> Snapshot:
    manifest = snapshot.manifest
    database = manifest.database.replace(revision=revision)
    return snapshot.with_records(manifest=manifest.replace(database=database, taken_at=at))
