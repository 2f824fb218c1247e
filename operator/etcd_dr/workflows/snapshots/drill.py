"""Runs a restore drill: restores a snapshot, starts a real etcd on it, and compares its data with the snapshot.

1. Download and decode the snapshot, or use the scratch copy of a snapshot that was just taken.
2. Verify the pages and the checksum. Record the environment that the snapshot expects, and test the API server's
   encryption keys.
3. Restore the snapshot with etcd's tool, as a single member with a unique cluster token.
4. Start etcd on the loopback interface.
5. Compare the HashKV, the revision, the key count and a sample of keys (`MemberComparison`).
6. If a restore point is requested, apply the change log to the same copy and repeat steps 3 to 5. If the next snapshot
   is close, continue up to it and compare its HashKV.
7. Record a passed or failed `restorable` verification, with the duration of each phase.

The snapshot is always tested alone first, because retention and older releases rely on that result. A failure in step 6
is recorded separately in `drill.moment`, and does not mark the snapshot as damaged.

All files are in one directory, which is always removed. If etcd rejects the data, the drill fails. Problems unrelated
to the snapshot, such as a missing tool or key, a full disk or a cancellation, raise an error and are not recorded.
"""

from __future__ import annotations

import random
import shutil
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from pathlib import Path
from typing import Protocol

from etcd_dr import __version__, boltdb
from etcd_dr.config.cluster import DrillSection
from etcd_dr.domain.changes.change_log import Moment
from etcd_dr.domain.changes.choosing import MomentToDrill
from etcd_dr.domain.database import DatabaseStatus
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.health.log_causes import log_end
from etcd_dr.domain.nodes.expectations import Expectations
from etcd_dr.domain.recovery.versions import server_version
from etcd_dr.domain.snapshots.manifest import KeyFileTrial
from etcd_dr.domain.snapshots.proof import (
    DrillCheck,
    DrilledMoment,
    DrillRecord,
    Proof,
    ProofLevel,
    ProofOrigin,
    ProofResult,
    drill_record,
    room_needed_bytes,
    verdict,
)
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import one_line
from etcd_dr.errors import EtcdError, MemberUnreachable, ObjectMissing, RevisionUnavailable, SnapshotDamaged, StoreError
from etcd_dr.ports.context import Phase
from etcd_dr.ports.etcd import EtcdLogin
from etcd_dr.ports.machine import FileSink, ScratchDirectories
from etcd_dr.ports.programs import MemberHost
from etcd_dr.workflows.changes.build import ApplyChangesDependencies, BuiltMoment, put_behind, room_for
from etcd_dr.workflows.changes.read import UNUSABLE
from etcd_dr.workflows.snapshots.commit import record_proofs
from etcd_dr.workflows.snapshots.database import PlainFile, prove_intact
from etcd_dr.workflows.snapshots.expectations import find_expectations
from etcd_dr.workflows.snapshots.key_files import KeyFileDependencies, try_stored_key_files
from etcd_dr.workflows.snapshots.member_comparison import MemberComparison
from etcd_dr.workflows.snapshots.raise_revisions import SingleMemberRestoreDependencies, restore_alone
from etcd_dr.workflows.transfer import fetch_snapshot

_MEMBER = "drill"
_CALL_SECONDS = 60.0
_CHEAP_BYTES = 32 << 20
"""The maximum stored size of the change log segments that a drill reads to reach the next snapshot."""


class DrillDependencies(ApplyChangesDependencies, KeyFileDependencies, SingleMemberRestoreDependencies, Protocol):
    """Dependencies for running a restore drill."""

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

    `snapshot` includes the new verification, and `store_error` is set if the verification could not be stored.
    `key_files` reports how many values the API server's encryption keys decrypt, which does not affect the
    verification.
    """

    snapshot: Snapshot
    proof: Proof
    record: DrillRecord
    checks: tuple[DrillCheck, ...]
    duration_seconds: float
    refusal: StoreError | None = None
    key_files: tuple[KeyFileTrial, ...] = ()

    @property
    def not_recorded(self) -> str | None:
        """The error message if the verification could not be stored, or None otherwise."""
        return str(self.refusal) if self.refusal is not None else None

    @property
    def is_restorable(self) -> bool:
        return self.proof.passed

    @property
    def failed_moment(self) -> DrilledMoment | None:
        """The result of the point-in-time restore if it failed, or None otherwise."""
        restore_point = self.record.moment
        return restore_point if restore_point is not None and restore_point.result is ProofResult.FAILED else None


def drill_restore(
    snapshot: Snapshot,
    *,
    ports: DrillDependencies,
    settings: DrillSection,
    objective: timedelta | None = None,
    scratch: Path | None = None,
    moment: MomentToDrill | None = None,
    record: bool = True,
    server: EtcdVersion | None = None,
) -> DrillOutcome:
    """Run a restore drill on a snapshot and return the result.

    Args:
        objective: The recovery time objective (RTO).
        scratch: An unencrypted local copy of the snapshot to use instead of downloading it.
        restore_point: A point in time after the snapshot to test as well.
        record: Whether to store a conclusive result. A failed write is reported in the outcome.
        server: A different etcd version to test, such as before an upgrade. The result is then never stored.

    Raises ToolMissing, ToolFailed, LocalStorageFull, IdentityMissing, DecryptionFailed, UnsupportedFormat, StoreError,
    Cancelled, or an EtcdError from the temporary member.
    """
    release = server or server_version(snapshot.manifest)
    drill = _Drill(snapshot, ports, settings, release, objective, scratch, moment)
    return drill.carry_out(record=record and server is None)


class _Refuted(Exception):
    """Raised with the failed check if the snapshot cannot be restored."""

    def __init__(self, name: str, detail: str) -> None:
        super().__init__(detail)
        self.check = DrillCheck(name, detail, passed=False)


@dataclass(slots=True)
class _Drill:
    snapshot: Snapshot
    ports: DrillDependencies
    settings: DrillSection
    server: EtcdVersion | None
    objective: timedelta | None
    scratch: Path | None
    moment: MomentToDrill | None
    phases: list[Phase] = field(default_factory=list)
    checks: list[DrillCheck] = field(default_factory=list)
    restored_with: str = ""
    started_with: str = ""
    keys_compared: int = 0
    key_files: tuple[KeyFileTrial, ...] = ()
    expects: Expectations | None = None
    drilled_moment: DrilledMoment | None = None

    def carry_out(self, *, record: bool) -> DrillOutcome:
        dependencies = self.ports
        clock = self.ports.context.clock
        started = clock.monotonic()
        for name in dependencies.directories.sweep():
            dependencies.context.events.emit("drill.swept", level="warning", file=name)
        self.restored_with = str(dependencies.restorer.version_for(self.server))
        self.started_with = str(dependencies.host.version_for(self.server))
        size = self.snapshot.summary.database_bytes
        required_bytes = room_needed_bytes(size if self.moment is None else room_for(self.moment.moment))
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
                self.key_files = try_stored_key_files(plain, self.snapshot.manifest, ports=dependencies)
                data_dir = directory / f"{_MEMBER}.etcd"
                self.restore(plain, data_dir)  # 3
                self.start_and_compare(plain, data_dir, status)  # 4, 5
                if self.moment is not None and self.scratch is None:  # 6
                    shutil.rmtree(data_dir)
                    self.drilled_moment = self._drill_moment(self.moment, plain)
            except _Refuted as failure:
                self.checks.append(failure.check)
        outcome = self._outcome(clock.monotonic() - started)
        if record:
            store_error = record_proofs(dependencies.archive, self.snapshot.id, [outcome.proof])
            outcome = replace(outcome, refusal=store_error)
        self._report(outcome)
        return outcome

    def _passed(self, name: str, detail: str) -> None:
        self.checks.append(DrillCheck(name, detail, passed=True))

    def _fetch(self, destination: Path) -> Path:
        dependencies = self.ports
        clock = self.ports.context.clock
        started = clock.monotonic()
        try:
            fetched = fetch_snapshot(
                dependencies.archive,
                self.snapshot.manifest,
                destination,
                decoder=dependencies.decoder,
                files=dependencies.files,
            )
        except (SnapshotDamaged, ObjectMissing) as error:
            raise _Refuted("stored", error.message) from error
        finally:
            self.phases.append(Phase("fetching", clock.monotonic() - started))
        self._passed("stored", "the object matches the checksums in the manifest")
        return fetched.path

    def _verify(self, plain: Path) -> DatabaseStatus:
        manifest = self.snapshot.manifest
        file = PlainFile(plain, manifest.plain_digest, self._origin, manifest.stored_digest)
        with self.ports.context.phase("verifying", among=self.phases):
            verification, status = prove_intact(
                file, trailer_verified=manifest.trailer_digest is None, context=self.ports.context
            )
        self.ports.context.raise_if_cancelled()
        if status is None:
            raise _Refuted("intact", verification.detail)
        self._passed("intact", verification.detail)
        return status

    @property
    def _origin(self) -> ProofOrigin:
        return ProofOrigin.SCRATCH if self.scratch else ProofOrigin.STORED_OBJECT

    def restore(self, plain: Path, data_dir: Path) -> None:
        dependencies = self.ports
        with dependencies.context.phase("restoring", among=self.phases):
            try:
                restore_alone(
                    plain,
                    data_dir,
                    ports=dependencies,
                    server=self.server,
                    name=_MEMBER,
                    peer_urls=(dependencies.host.peer_url,),
                    checks_trailer=self.snapshot.manifest.trailer_digest is not None,
                )
            except SnapshotDamaged as error:
                raise _Refuted("restored", error.message) from error
        self._passed("restored", f"restored with etcd's restore tool (version {self.restored_with})")

    def start_and_compare(self, plain: Path, data_dir: Path, status: DatabaseStatus) -> None:
        context = self.ports.context
        settings = self.settings
        running = self.ports.host.run(
            data_dir,
            name=_MEMBER,
            server=self.server,
            cancellation=context.cancellation,
            deadline=settings.start_timeout.total_seconds(),
        )
        with ExitStack() as stack:
            with context.phase("starting", among=self.phases):
                try:
                    member = stack.enter_context(running)
                except MemberUnreachable as error:
                    log_tail = one_line(log_end(str(error.context.get("log", "")).splitlines()))
                    detail = (
                        f"etcd {self.started_with} failed to start on the restored data: {error.message}. {log_tail}"
                    )
                    raise _Refuted("started", detail) from error
            self._passed("started", f"etcd {self.started_with} started with the restored data")
            comparison = MemberComparison(
                plain, member, status, self.snapshot.manifest, _CALL_SECONDS, context.raise_if_cancelled
            )
            with context.phase("comparing", among=self.phases):
                try:
                    checks, self.keys_compared = comparison.carry_out(
                        sample=settings.sample_keys,
                        chance=random.Random(context.tokens.token()),  # noqa: S311 - only selects sample keys
                    )
                except EtcdError:
                    context.raise_if_cancelled()  # cancellation stops the member, which makes its requests fail
                    raise
        context.raise_if_cancelled()
        self.checks += checks

    def _drill_moment(self, request: MomentToDrill, plain: Path) -> DrilledMoment:
        """Test a point-in-time restore by applying the change log to `plain` in place.

        Problems in the change log are reported in the result. Other errors propagate.
        """
        restore_point = request.moment
        revision = restore_point.revision or 0
        at = restore_point.at
        try:
            built = put_behind(restore_point, plain, ports=self.ports)
            revision = built.revision
            at = built.at
            checks = self._try_moment(plain)
            next_snapshot_check = None
            if verdict(checks) is ProofResult.PASSED:
                next_snapshot_check = _compare_with_next(request, built, plain, self.ports)
        except UNUSABLE as error:
            return DrilledMoment(revision=revision, at=at, result=ProofResult.FAILED, detail=error.message)
        if next_snapshot_check is not None:
            checks.append(next_snapshot_check)
        problems = "; ".join(check.detail for check in checks if check.passed is not True)
        details = [check.detail for check in checks if check.name in ("hash", "next snapshot")]
        return DrilledMoment(
            revision=revision,
            at=at,
            changes=built.changes,
            result=verdict(checks),
            detail=problems or ", ".join(details),
            compared_with=str(request.following.id)
            if request.following is not None and next_snapshot_check is not None
            else None,
        )

    def _try_moment(self, plain: Path) -> list[DrillCheck]:
        """Restore and check the database of a restore point, without affecting the snapshot's own result."""
        trial = replace(self, phases=[], checks=[])
        data_dir = plain.with_name("moment.etcd")
        status = boltdb.examine(
            plain, with_hash_kv=True, scratch=plain.parent, stop=self.ports.context.raise_if_cancelled
        ).status
        if status is None:
            return [DrillCheck("intact", "cannot read the database after applying the change log", passed=False)]
        try:
            trial.restore(plain, data_dir)
            trial.start_and_compare(plain, data_dir, status)
        except _Refuted as failure:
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
        ).replace(moment=self.drilled_moment)
        verification = Proof(
            level=ProofLevel.RESTORABLE,
            result=verdict(self.checks),
            at=self.ports.context.clock.now(),
            made_from=self._origin,
            detail=detail,
            tool_version=__version__,
            plain_digest=self.snapshot.manifest.plain_digest,
            stored_digest=None if self.scratch else self.snapshot.manifest.stored_digest,
            findings=tuple(f"drill.{check.name}: {check.detail}" for check in self.checks if check.passed is False),
            drill=drill,
            expects=self.expects if self.expects != self.snapshot.manifest.expects else None,
        )
        return DrillOutcome(
            snapshot=self.snapshot.with_records(proofs=(*self.snapshot.proofs, verification)),
            proof=verification,
            record=drill,
            checks=tuple(self.checks),
            duration_seconds=seconds,
            key_files=self.key_files,
        )

    def _report(self, outcome: DrillOutcome) -> None:
        self.ports.archive.emit(
            "drill.finished",
            level="info" if outcome.is_restorable else "error",
            snapshot_id=str(self.snapshot.id),
            result=outcome.proof.result.value,
            rto_seconds=outcome.record.rto_seconds,
            keys=self.keys_compared,
            reason=None if outcome.is_restorable else outcome.proof.detail,
            moment=self.drilled_moment.result.value if self.drilled_moment is not None else None,
            duration_seconds=round(outcome.duration_seconds, 3),
            **{f"{name}_seconds": seconds for name, seconds in outcome.record.phases.items()},
        )


def _compare_with_next(
    request: MomentToDrill, built: BuiltMoment, plain: Path, dependencies: ApplyChangesDependencies
) -> DrillCheck | None:
    """Apply the remaining changes up to the next snapshot, and compare the hashes.

    Returns None if the next snapshot does not exist, is too far ahead or has no comparable hash.
    """
    following = request.following
    next_point = request.way_on
    expected = following.manifest.database.hash_kv if following is not None else None
    if following is None or next_point is None or expected is None:
        return None
    remaining = tuple(segment for segment in next_point.segments if segment.name.last > built.revision)
    if sum(segment.size_bytes for segment in remaining) > _CHEAP_BYTES:
        return None
    if remaining:
        end = Moment(
            _as_snapshot(next_point.snapshot, built.revision, built.at), remaining, next_point.at, next_point.revision
        )
        put_behind(end, plain, ports=dependencies)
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
    """Return a copy of `snapshot` with a later revision and time, to use as the base for further changes."""
    manifest = snapshot.manifest
    database = manifest.database.replace(revision=revision)
    return snapshot.with_records(manifest=manifest.replace(database=database, taken_at=at))
