"""Rehearse a recovery: restore a snapshot, start a real etcd on it, and compare what it holds with what was saved.

1. Fetch the object, decrypt and decompress it (or take the scratch copy of a snapshot that was just taken).
2. Verify the plain file: every page, the trailer, and the manifest's own numbers. Try the API server's key files on it,
   and see what it expects of its surroundings.
3. Restore it with etcd's own tool, as a single member with a token of its own.
4. Start etcd on it, on loopback.
5. Compare HashKV at the same revisions, the revision, the number of keys, and single keys byte for byte (`MemberComparison`).
6. Where a moment of the log of changes is asked for: put the changes behind the same copy, and do 3 to 5 once more.
   Then go on up to the next snapshot, where that is cheap: its HashKV has to come out.
7. Record the answer as a `restorable` proof, with what each phase took. A failed one is recorded as well.

The proof is of the snapshot alone, which is why that is tried first in any case: it counts for retention, and older
versions of etcd-dr read it. What fails with the moment is the log's fault: it stands beside the proof, in
`drill.moment`, and makes no snapshot a damaged one.

Everything lies in one directory, which is removed whatever happens. What says nothing about the snapshot (no tool, no
disk, no key, a store that is gone, a request to stop) is an error and no proof; what etcd itself says of the data is an
answer.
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
from etcd_dr.domain.cluster import EtcdVersion
from etcd_dr.domain.database import DatabaseStatus
from etcd_dr.domain.health.log_causes import log_end
from etcd_dr.domain.nodes.surroundings import Expectations
from etcd_dr.domain.recovery.source_choice import server_version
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
from etcd_dr.ports.machine import FileSink, MemberHost, ScratchDirectories
from etcd_dr.workflows.changes.build import ApplyChangesDependencies, BuiltMoment, put_behind, room_for
from etcd_dr.workflows.changes.read import UNUSABLE
from etcd_dr.workflows.recovery.raise_revisions import SingleMemberRestoreDependencies, restore_alone
from etcd_dr.workflows.snapshots.commit import record_proofs
from etcd_dr.workflows.snapshots.database import MemberComparison, PlainFile, prove_intact
from etcd_dr.workflows.snapshots.expectations import KeyFileDependencies, find_expectations, try_stored_key_files
from etcd_dr.workflows.snapshots.stream import fetch_snapshot

_MEMBER = "drill"
_CALL_SECONDS = 60.0
_CHEAP_BYTES = 32 << 20
"""So much of the log is read, as it is stored, to come to the next snapshot."""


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
    """What a drill found. `snapshot` is the one that was given, with the new proof; `checks` are in order.

    `refusal` is what the store said where the proof could not be kept. `key_files`: how many encrypted
    values the API server's key files open, which is no part of the proof: the snapshot is as good as it is.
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
        """Why the proof could not be kept in the store; None: it was kept, or not meant to be."""
        return str(self.refusal) if self.refusal is not None else None

    @property
    def is_restorable(self) -> bool:
        return self.proof.passed

    @property
    def failed_moment(self) -> DrilledMoment | None:
        """The moment behind the snapshot, where that could not be restored as it was."""
        moment = self.record.moment
        return moment if moment is not None and moment.result is ProofResult.FAILED else None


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
    """Rehearse the recovery of a snapshot and return what was found.

    `objective` is the RTO that is hoped for. With `scratch`, the plain copy of a snapshot that was just taken, nothing
    is fetched. `moment` is one behind the snapshot, which is tried as well. With `record`, a conclusive proof is
    appended to the store; one that refuses is told in the outcome. `server`: another release than the snapshot is of,
    as before an upgrade; that is no proof of the snapshot, and is not recorded. Raises ToolMissing, ToolFailed,
    LocalStorageFull, IdentityMissing, DecryptionFailed, UnsupportedFormat, StoreError, EtcdError (the throw-away
    member), Cancelled.
    """
    release = server or server_version(snapshot.manifest)
    drill = _Drill(snapshot, ports, settings, release, objective, scratch, moment)
    return drill.carry_out(record=record and server is None)


class _Refuted(Exception):
    """The snapshot is not restorable; carries the check that says so."""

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
        ports = self.ports
        clock = self.ports.context.clock
        begun = clock.monotonic()
        for name in ports.directories.sweep():
            ports.context.events.emit("drill.swept", level="warning", file=name)
        self.restored_with = str(ports.restorer.version_for(self.server))
        self.started_with = str(ports.host.version_for(self.server))
        size = self.snapshot.summary.database_bytes
        needed = room_needed_bytes(size if self.moment is None else room_for(self.moment.moment))
        with ports.directories.open(expected_bytes=needed) as directory:
            try:
                plain = self.scratch or self._fetch(directory / "snapshot.db")  # 1
                status = self._verify(plain)  # 2
                self.expects = find_expectations(
                    plain,
                    cluster=self.snapshot.summary.cluster,
                    login=ports.login,
                    context=ports.context,
                    known=self.snapshot.expects,
                )
                self.key_files = try_stored_key_files(plain, self.snapshot.manifest, ports=ports)
                data_dir = directory / f"{_MEMBER}.etcd"
                self.restore(plain, data_dir)  # 3
                self.start_and_compare(plain, data_dir, status)  # 4, 5
                if self.moment is not None and self.scratch is None:  # 6
                    shutil.rmtree(data_dir)
                    self.drilled_moment = self._drill_moment(self.moment, plain)
            except _Refuted as refuted:
                self.checks.append(refuted.check)
        outcome = self._outcome(clock.monotonic() - begun)
        if record:
            refusal = record_proofs(ports.archive, self.snapshot.id, [outcome.proof])
            outcome = replace(outcome, refusal=refusal)
        self._report(outcome)
        return outcome

    def _passed(self, name: str, detail: str) -> None:
        self.checks.append(DrillCheck(name, detail, passed=True))

    def _fetch(self, destination: Path) -> Path:
        ports = self.ports
        clock = self.ports.context.clock
        begun = clock.monotonic()
        try:
            fetched = fetch_snapshot(
                ports.archive, self.snapshot.manifest, destination, decoder=ports.decoder, files=ports.files
            )
        except (SnapshotDamaged, ObjectMissing) as error:
            raise _Refuted("stored", error.message) from error
        finally:
            self.phases.append(Phase("fetching", clock.monotonic() - begun))
        self._passed("stored", "the object matches the checksums in the manifest")
        return fetched.path

    def _verify(self, plain: Path) -> DatabaseStatus:
        manifest = self.snapshot.manifest
        file = PlainFile(plain, manifest.plain_digest, self._origin, manifest.stored_digest)
        with self.ports.context.phase("verifying", among=self.phases):
            proof, status = prove_intact(
                file, trailer_verified=manifest.trailer_digest is None, context=self.ports.context
            )
        self.ports.context.raise_if_cancelled()
        if status is None:
            raise _Refuted("intact", proof.detail)
        self._passed("intact", proof.detail)
        return status

    @property
    def _origin(self) -> ProofOrigin:
        return ProofOrigin.SCRATCH if self.scratch else ProofOrigin.STORED_OBJECT

    def restore(self, plain: Path, data_dir: Path) -> None:
        ports = self.ports
        with ports.context.phase("restoring", among=self.phases):
            try:
                restore_alone(
                    plain,
                    data_dir,
                    ports=ports,
                    server=self.server,
                    name=_MEMBER,
                    peer_urls=(ports.host.peer_url,),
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
                    said = one_line(log_end(str(error.context.get("log", "")).splitlines()))
                    detail = f"etcd {self.started_with} failed to start on the restored data: {error.message}. {said}"
                    raise _Refuted("started", detail) from error
            self._passed("started", f"etcd {self.started_with} started with the restored data")
            comparison = MemberComparison(
                plain, member, status, self.snapshot.manifest, _CALL_SECONDS, context.raise_if_cancelled
            )
            with context.phase("comparing", among=self.phases):
                try:
                    checks, self.keys_compared = comparison.carry_out(
                        sample=settings.sample_keys,
                        chance=random.Random(context.tokens.token()),  # noqa: S311 - which keys are looked at
                    )
                except EtcdError:
                    context.raise_if_cancelled()  # a request to stop ends the member, and then its calls fail
                    raise
        context.raise_if_cancelled()
        self.checks += checks

    def _drill_moment(self, asked: MomentToDrill, plain: Path) -> DrilledMoment:
        """Rehearse the recovery of a moment on the plain copy of its snapshot, which is changed, and return what came of it.

        Raises what is not the log's fault, as `drill_restore`.
        """
        moment = asked.moment
        revision = moment.revision or 0
        at = moment.at
        try:
            built = put_behind(moment, plain, ports=self.ports)
            revision = built.revision
            at = built.at
            checks = self._try_moment(plain)
            next_one = None
            if verdict(checks) is ProofResult.PASSED:
                next_one = _compare_with_next(asked, built, plain, self.ports)
        except UNUSABLE as error:
            return DrilledMoment(revision=revision, at=at, result=ProofResult.FAILED, detail=error.message)
        checks += [next_one] if next_one is not None else []
        wrong = "; ".join(check.detail for check in checks if check.passed is not True)
        details = [check.detail for check in checks if check.name in ("hash", "next snapshot")]
        return DrilledMoment(
            revision=revision,
            at=at,
            changes=built.changes,
            result=verdict(checks),
            detail=wrong or ", ".join(details),
            compared_with=str(asked.following.id) if asked.following is not None and next_one is not None else None,
        )

    def _try_moment(self, plain: Path) -> list[DrillCheck]:
        """Restore and compare what was built of the snapshot; nothing of it counts for the snapshot itself."""
        apart = replace(self, phases=[], checks=[])
        data_dir = plain.with_name("moment.etcd")
        status = boltdb.examine(
            plain, with_hash_kv=True, scratch=plain.parent, stop=self.ports.context.raise_if_cancelled
        ).status
        if status is None:
            return [DrillCheck("intact", "cannot read the database after applying the change log", passed=False)]
        try:
            apart.restore(plain, data_dir)
            apart.start_and_compare(plain, data_dir, status)
        except _Refuted as refuted:
            return [*apart.checks, refuted.check]
        finally:
            shutil.rmtree(data_dir, ignore_errors=True)
        return [check for check in apart.checks if check.name != "manifest"]  # which is of the snapshot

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
        proof = Proof(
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
            snapshot=self.snapshot.with_records(proofs=(*self.snapshot.proofs, proof)),
            proof=proof,
            record=drill,
            checks=tuple(self.checks),
            duration_seconds=seconds,
            key_files=self.key_files,
        )

    def _report(self, outcome: DrillOutcome) -> None:
        """Emit the one canonical line of the drill."""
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
    asked: MomentToDrill, built: BuiltMoment, plain: Path, ports: ApplyChangesDependencies
) -> DrillCheck | None:
    """Go on from a moment to the next snapshot, and compare their hashes; None: there is none, it is too far, or has no hash."""
    following = asked.following
    way_on = asked.way_on
    expected = following.manifest.database.hash_kv if following is not None else None
    if following is None or way_on is None or expected is None:
        return None
    rest = tuple(each for each in way_on.segments if each.name.last > built.revision)
    if sum(each.size_bytes for each in rest) > _CHEAP_BYTES:
        return None
    if rest:
        end = Moment(_as_snapshot(way_on.snapshot, built.revision, built.at), rest, way_on.at, way_on.revision)
        put_behind(end, plain, ports=ports)
    try:
        found = boltdb.hash_kv(
            plain,
            revision=expected.revision,
            compact_revision=expected.compact_revision,
            scratch=plain.parent,
            stop=ports.context.raise_if_cancelled,
        )
    except RevisionUnavailable:  # more is left out than that snapshot's compaction had dropped
        return None
    same = found.hash == expected.hash
    detail = (
        f"the change log produces HashKV {expected.hash}, which matches the next snapshot ({following.id})"
        if same
        else f"the change log produces HashKV {found.hash}, but the next snapshot, {following.id}, has {expected.hash}"
    )
    return DrillCheck("next snapshot", detail, passed=same)


def _as_snapshot(snapshot: Snapshot, revision: int, at: datetime) -> Snapshot:
    """Return the snapshot as if it had been taken at a revision behind it: changes are put behind that then."""
    manifest = snapshot.manifest
    database = manifest.database.replace(revision=revision)
    return snapshot.with_records(manifest=manifest.replace(database=database, taken_at=at))
