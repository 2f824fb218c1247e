"""Verify a stored snapshot again, as far as what is at hand allows, and append what was found as proofs.

- `stored`: always. The object is read whole and its digest compared with the manifest.
- `intact`: where the object can be opened. It is decoded to a scratch file in the same pass; digest, trailer, every
  page, and the manifest's own numbers are compared.
- `consistent`: where members are at hand and still hold the file's revision; members compact, so this is rarely
  possible for an old snapshot.

A level that could not be carried out is said with its reason and is no finding: a wrong identity damages nothing.
Damage is a value as well (`is_damaged`); only a store that cannot be asked at all ends in an error of its own kind, as
a proof that is inconclusive.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from etcd_dr.domain.cluster import parse_id_text
from etcd_dr.domain.database import DatabaseStatus
from etcd_dr.domain.snapshots.manifest import KeyFileTrial, Manifest
from etcd_dr.domain.snapshots.proof import Proof, ProofLevel, ProofOrigin, ProofResult
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.stream import SnapshotLimits
from etcd_dr.errors import (
    DecryptionFailed,
    EtcdDrError,
    IdentityMissing,
    SnapshotDamaged,
    StoreError,
    UnsupportedFormat,
)
from etcd_dr.ports.etcd import EtcdConnector, EtcdLogin
from etcd_dr.ports.machine import ScratchSpace
from etcd_dr.workflows.health.observe_members import observe_members
from etcd_dr.workflows.snapshots.commit import database_facts, record_proofs
from etcd_dr.workflows.snapshots.companions import check_companions
from etcd_dr.workflows.snapshots.database import PlainFile, prove_consistent, prove_intact
from etcd_dr.workflows.snapshots.expectations import KeyFileDependencies, find_expectations, try_stored_key_files
from etcd_dr.workflows.snapshots.stream import Decoded, StoredAnswer, decode_stored, read_back, unreadable

if TYPE_CHECKING:  # this module loads numpy
    from etcd_dr.workflows.changes.build import ProvenChanges

_SAME_IN_FILE_AND_MANIFEST = ("revision", "compact_revision", "status_hash", "live_keys", "all_records", "size_bytes")


class VerifyDependencies(KeyFileDependencies, Protocol):
    """Dependencies for verifying a stored snapshot."""

    @property
    def etcd(self) -> EtcdConnector | None: ...

    @property
    def limits(self) -> SnapshotLimits: ...

    @property
    def login(self) -> EtcdLogin | None: ...

    @property
    def scratch(self) -> ScratchSpace: ...


@dataclass(frozen=True, slots=True)
class NotMade:
    """A level that was asked for and could not be carried out."""

    level: ProofLevel
    code: str
    reason: str


@dataclass(frozen=True, slots=True)
class VerifyOutcome:
    """What was found. `snapshot` is the one that was given, with the new proofs.

    `refusal` is what the store said where they could not be kept. `companions` says whether the files beside the
    database are those that were written; None: there are none. `key_files`: how many encrypted values the API server's
    key files open, tried now where the snapshot can be opened, else when it was taken.
    """

    snapshot: Snapshot
    proofs: tuple[Proof, ...]
    not_made: tuple[NotMade, ...]
    duration_seconds: float
    refusal: StoreError | None = None
    companions: StoredAnswer | None = None
    key_files: tuple[KeyFileTrial, ...] = ()
    changes: ProvenChanges | None = None
    """Whether the log of changes leads to it, where that was tried (`prove_changes`)."""

    @property
    def not_recorded(self) -> str | None:
        """Why the proofs could not be kept in the store; None: they were kept, or not meant to be."""
        return str(self.refusal) if self.refusal is not None else None

    @property
    def has_damaged_companions(self) -> bool:
        """Whether the files beside the database are not those that were written; the database may be sound."""
        return self.companions is not None and self.companions.result is ProofResult.FAILED

    @property
    def has_wrong_changes(self) -> bool:
        """Whether the log of changes does not lead to this snapshot, which may be sound."""
        return self.changes is not None and self.changes.result is ProofResult.FAILED

    @property
    def is_damaged(self) -> bool:
        return any(p.result is ProofResult.FAILED for p in self.proofs)


def verify_snapshot(
    snapshot: Snapshot, *, up_to: ProofLevel, ports: VerifyDependencies, record: bool = True
) -> VerifyOutcome:
    """Verify a snapshot up to a level (`stored`, `intact` or `consistent`) and return what was found.

    With `record`, conclusive proofs are appended to the store; one that refuses is told in the outcome. Raises
    LocalStorageFull, Cancelled, ConfigError.
    """
    return _Verification(snapshot, up_to, ports).carry_out(record=record)


@dataclass(slots=True)
class _Verification:
    snapshot: Snapshot
    up_to: ProofLevel
    ports: VerifyDependencies
    proofs: list[Proof] = field(default_factory=list)
    not_made: list[NotMade] = field(default_factory=list)
    key_files: tuple[KeyFileTrial, ...] | None = None

    def carry_out(self, *, record: bool) -> VerifyOutcome:
        clock = self.ports.context.clock
        begun = clock.monotonic()
        if self.up_to is ProofLevel.STORED:
            self._prove_stored(self._read_back())
        else:
            self._open_and_prove()
        facts = self.manifest.companions
        companions = None
        refusal = None
        if facts is not None:  # compared, and no proof: they say nothing about the database
            companions = check_companions(self.ports.archive, self.snapshot.id, facts)
        if record:
            refusal = record_proofs(self.ports.archive, self.snapshot.id, self.proofs)
        outcome = VerifyOutcome(
            snapshot=self.snapshot.with_records(proofs=(*self.snapshot.proofs, *self.proofs)),
            proofs=tuple(self.proofs),
            not_made=tuple(self.not_made),
            refusal=refusal,
            duration_seconds=clock.monotonic() - begun,
            companions=companions,
            key_files=self.manifest.key_files if self.key_files is None else self.key_files,
        )
        self._report(outcome)
        return outcome

    @property
    def manifest(self) -> Manifest:
        return self.snapshot.manifest

    def _open_and_prove(self) -> None:
        """Decode the object to a scratch file and prove on it, or fall back to the bytes as they are stored."""
        ports = self.ports
        manifest = self.manifest
        with ports.scratch.create(expected_bytes=manifest.database.size_bytes) as scratch:
            try:
                with ports.context.phase("reading", total_bytes=manifest.stored_size_bytes):
                    decoded = decode_stored(ports.archive, manifest, scratch.append, decoder=ports.decoder)
            except (IdentityMissing, DecryptionFailed, UnsupportedFormat) as error:
                self._prove_stored(self._read_back())
                self._leave_out(error)
                return
            except StoreError as error:
                self._prove_stored(unreadable(error))
                self._leave_out(error)
                return
            self._prove_stored(decoded.stored)
            if decoded.stored.result is not ProofResult.PASSED:
                reason = "the stored data does not match the manifest"
                self._leave_out(SnapshotDamaged(reason, subject=decoded.subject))
                return
            file = PlainFile(
                scratch.path, manifest.plain_digest, ProofOrigin.STORED_OBJECT, stored_digest=manifest.stored_digest
            )
            status = self._prove_intact(file, decoded)
            if status is not None:
                self._keep_expectations(scratch.path)
                self.key_files = try_stored_key_files(scratch.path, manifest, ports=ports)
            if status is not None and self.up_to is ProofLevel.CONSISTENT:
                self._prove_consistent(file, status)

    def _keep_expectations(self, plain: Path) -> None:
        """Add to the proof what the snapshot expects of its surroundings, unless its manifest says so.

        Each proof has it: of several, a catalogue reads the newest of a level alone.
        """
        ports = self.ports
        known = self.snapshot.expects
        found = find_expectations(
            plain, cluster=self.manifest.cluster, login=ports.login, context=ports.context, known=known
        )
        if found != self.manifest.expects:
            self.proofs[-1] = self.proofs[-1].replace(expects=found)

    def _read_back(self) -> StoredAnswer:
        manifest = self.manifest
        archive = self.ports.archive
        key = archive.layout.data(self.snapshot.id)
        size_bytes = manifest.stored_size_bytes
        with archive.context.phase("reading", total_bytes=size_bytes):
            return read_back(archive, key, digest=manifest.stored_digest, size_bytes=size_bytes, is_shown=True)

    def _prove_stored(self, answer: StoredAnswer) -> None:
        self.proofs.append(answer.as_proof(at=self.ports.context.clock.now(), plain_digest=self.manifest.plain_digest))

    def _prove_intact(self, file: PlainFile, decoded: Decoded) -> DatabaseStatus | None:
        """Append the proof and return the status of an intact database that is the manifest's."""
        trailer_verified = self.manifest.trailer_digest is None
        proof, status = prove_intact(file, trailer_verified=trailer_verified, context=self.ports.context)
        problem = decoded.problem(self.manifest)
        contradictions = _contradictions(status, self.manifest, decoded.plain_bytes) if status else ()
        if problem is not None:
            proof = _failed(proof, problem.message, ("plain.digest",))
        elif contradictions:
            detail = f"the database does not match its manifest: {'; '.join(contradictions)}"
            proof = _failed(proof, detail, contradictions)
        self.proofs.append(proof)
        return status if proof.passed else None

    def _prove_consistent(self, file: PlainFile, status: DatabaseStatus) -> None:
        ports = self.ports
        source = self.manifest.source
        if ports.etcd is None:
            self.not_made.append(NotMade(ProofLevel.CONSISTENT, "etcd.none", "no etcd endpoints were specified"))
            return
        with observe_members(ports.etcd, deadline=ports.limits.call_deadline) as live:
            cluster_id = parse_id_text(source.cluster_id)
            if cluster_id is None or cluster_id not in live.cluster_ids:
                code = "etcd.foreign_cluster"
                reason = (
                    f"no member of cluster {source.cluster_id} responded"
                    if source.cluster_id
                    else "the snapshot's cluster ID is unknown"
                )
                refused = next((m for m in live.members if m.failure is not None and m.failure.is_refusal), None)
                if refused is not None and refused.failure is not None:
                    does = refused.failure.what_it_does
                    why = refused.failure.message
                    code = refused.failure.code
                    reason = f"{refused.label} {does}: {why}"
                self.not_made.append(NotMade(ProofLevel.CONSISTENT, code, reason))
                return
            proof = prove_consistent(
                file,
                status,
                live,
                cluster_id=cluster_id,
                source_id=parse_id_text(source.member_id),
                limits=ports.limits,
                context=ports.context,
            )
        self.proofs.append(proof)

    def _leave_out(self, error: EtcdDrError) -> None:
        """Say why the levels above `stored` were not made."""
        levels = [level for level in ProofLevel if ProofLevel.INTACT.rank <= level.rank <= self.up_to.rank]
        self.not_made += [NotMade(level, error.code, error.message) for level in levels]

    def _report(self, outcome: VerifyOutcome) -> None:
        """Emit the one canonical line of the verification."""
        results = {p.level.value: p.result.value for p in outcome.proofs}
        self.ports.archive.emit(
            "snapshot.verified",
            level="error" if outcome.is_damaged else "info",
            snapshot_id=str(self.snapshot.id),
            bytes=self.manifest.stored_size_bytes,
            duration_seconds=round(outcome.duration_seconds, 3),
            **results,
            **{level.level.value: f"not made: {level.code}" for level in outcome.not_made},
        )


def _contradictions(status: DatabaseStatus, manifest: Manifest, plain_bytes: int) -> tuple[str, ...]:
    found = database_facts(status, size_bytes=plain_bytes)
    written = manifest.database
    return tuple(
        f"manifest.{name}: the file has {getattr(found, name)}, but the manifest has {getattr(written, name)}"
        for name in _SAME_IN_FILE_AND_MANIFEST
        if getattr(found, name) != getattr(written, name)
    )


def _failed(proof: Proof, detail: str, findings: tuple[str, ...]) -> Proof:
    return proof.replace(result=ProofResult.FAILED, detail=detail, findings=(*findings, *proof.findings))
