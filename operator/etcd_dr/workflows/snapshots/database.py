"""Verifies that a decoded snapshot file is intact and consistent with the cluster's members.

- `intact` means that every reachable page, every record and the trailing checksum are valid.
- `consistent` means that the file and the live members have the same HashKV at the same revision and compact revision.

If a member is unavailable, the result may be inconclusive, but the verification does not fail. HashKV blocks a member's
reads and writes, so members are queried one at a time and are never polled.

The hash depends on the member's compact revision, which changes frequently (etcd's mvcc/hash.go). The file can be
hashed for any compact revision between the file's own compact revision and the requested revision. The member is
therefore queried first, and the file is then hashed at the revisions that the member reports. The following cases are
not treated as mismatches:

1. The member has already compacted the file's revision, so no comparison is possible. To avoid this, one member is
   queried as soon as the snapshot stream starts, at a revision that the file must contain.
2. The member returns a hash that it cached during a compaction (etcd 3.5.5 and later), and that hash uses an older
   compact revision than the file. Requesting the current revision bypasses the cache.
3. The member is lagging. A linearizable read waits for the member to catch up, and the hash is then requested again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from etcd_dr import __version__, boltdb
from etcd_dr.domain.database import NEVER_COMPACTED, DatabaseStatus, HashKv
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.snapshots.limits import SnapshotLimits
from etcd_dr.domain.snapshots.member_choice import ObservedMember, Witnesses, choose_witnesses
from etcd_dr.domain.snapshots.verification import (
    HashKvWitness,
    Verification,
    VerificationLevel,
    VerificationOrigin,
    VerificationResult,
)
from etcd_dr.domain.text import format_count
from etcd_dr.errors import EtcdError, RevisionUnavailable
from etcd_dr.ports.context import Context
from etcd_dr.ports.etcd import EtcdMember
from etcd_dr.workflows.health.observe_members import LiveCluster, read_with_quorum

_MAX_FINDINGS = 50
_UNKNOWN_SOURCE = 0
CURRENT_REVISION = 0  # Revision 0 selects the current revision (rpc.proto, HashKVRequest).


@dataclass(frozen=True, slots=True)
class PlainFile:
    """A decoded snapshot on the local disk, with the digests that were computed while it was written."""

    path: Path
    digest: Digest
    origin: VerificationOrigin
    stored_digest: Digest | None = None


def verify_intact(
    file: PlainFile, *, trailer_verified: bool, context: Context, with_usage: bool = False
) -> tuple[Verification, DatabaseStatus | None]:
    """Return the result of the integrity check and, if the database is intact, its status.

    Set `trailer_verified` if the trailing checksum was already checked during streaming.
    """
    at = context.clock.now()
    examination = boltdb.examine(
        file.path,
        with_hash_kv=True,
        with_usage=with_usage,
        check_trailer=not trailer_verified,
        workers=1,
        scratch=file.path.parent,
        stop=context.raise_if_cancelled,
    )
    status = examination.status if examination.is_intact else None
    errors = examination.errors
    findings = [f"{finding.code} {finding.location}: {finding.detail}" for finding in (*errors, *examination.warnings)]
    omitted_count = len(findings) - _MAX_FINDINGS + examination.suppressed_finding_count
    findings = findings[:_MAX_FINDINGS]
    if omitted_count > 0:
        findings.append(f"and {omitted_count} more")
    if status is not None:
        trailer = "checksum valid" if examination.trailer.present else "no checksum in the file"
        detail = f"{trailer}, all pages read, {format_count(status.record_count, 'record')} in the correct order"
    elif errors:
        detail = f"the database is damaged: {errors[0].code} at {errors[0].location}: {errors[0].detail}"
    else:
        detail = "the database is damaged: it cannot be read completely"
    verification = Verification(
        level=VerificationLevel.INTACT,
        result=VerificationResult.FAILED if status is None else VerificationResult.PASSED,
        at=at,
        made_from=file.origin,
        detail=detail,
        tool_version=__version__,
        plain_digest=file.digest,
        stored_digest=file.stored_digest,
        findings=tuple(findings),
    )
    return verification, status


@dataclass(frozen=True, slots=True)
class LiveHash:
    """A member's HashKV response, or the reason why the request failed."""

    observed: ObservedMember
    hash_kv: HashKv | None = None
    problem: str = ""


def request_hash(
    connection: EtcdMember,
    observed: ObservedMember,
    *,
    revision: int,
    deadline: float,
    call_deadline: float,
    catch_up_first: bool = False,
) -> LiveHash:
    """Request a member's hash at `revision`, or at the current revision if `revision` is 0.

    If `catch_up_first` is set, first wait for the member to catch up with the leader, which requires quorum.
    """
    connection.pin(observed.id)
    try:
        if catch_up_first:
            read_with_quorum(connection, deadline=call_deadline)
        try:
            response = connection.hash_kv(revision=revision, deadline=deadline)
        except RevisionUnavailable as error:
            if error.context.get("reason") != "future":
                raise
            read_with_quorum(connection, deadline=call_deadline)
            response = connection.hash_kv(revision=revision, deadline=deadline)
        return LiveHash(observed, response)
    except EtcdError as error:
        return LiveHash(observed, problem=f"{observed.label}: {error.message} ({error.code})")


def verify_consistent(
    file: PlainFile,
    status: DatabaseStatus,
    live: LiveCluster,
    *,
    cluster_id: int,
    source_id: int | None,
    limits: SnapshotLimits,
    context: Context,
    early: Callable[[], LiveHash] | None = None,
) -> Verification:
    """Compare an intact snapshot's hash with the hashes of the live members.

    Member errors are reported in the result. `source_id` is the ID of the member that sent the snapshot, or 0 if
    unknown. The `early` callback returns a hash prefetched during the download.
    """
    at = context.clock.now()
    witnesses = choose_witnesses(
        live.members,
        cluster_id=cluster_id,
        source_id=source_id,
        voter_count=live.voter_count,
        is_large=status.total_size_bytes > limits.hash_max_bytes,
        wanted=limits.witness_count,
        by_copy=limits.hashed_by == "copy",
    )
    comparison = _LiveHashComparison(file, status, live, witnesses, source_id, limits, context)
    with context.cancellation.on_cancel(live.close_connections):
        if early is not None:
            comparison.compare(early())
        comparison.query_members()
    context.raise_if_cancelled()
    result, detail = comparison.verdict()
    if limits.hashed_by == "copy" and comparison.results:
        detail += ". Member hashes were computed locally from an additional snapshot of each member"
    return Verification(
        level=VerificationLevel.CONSISTENT,
        result=result,
        at=at,
        made_from=file.origin,
        detail=detail,
        tool_version=__version__,
        plain_digest=file.digest,
        stored_digest=file.stored_digest,
        witnesses=tuple(comparison.results),
        findings=tuple(
            f"hash.mismatch {witness.member}"
            for witness in comparison.results
            if witness.live_hash != witness.file_hash
        ),
    )


@dataclass(slots=True)
class _LiveHashComparison:
    file: PlainFile
    status: DatabaseStatus
    live: LiveCluster
    witnesses: Witnesses
    source_id: int | None
    limits: SnapshotLimits
    context: Context
    file_hashes: dict[tuple[int, int], HashKv] = field(default_factory=dict)
    results: list[HashKvWitness] = field(default_factory=list)
    compared: list[ObservedMember] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)

    def query_members(self) -> None:
        for observed in self.witnesses.in_order:
            if len(self.results) >= self.witnesses.wanted and self._has_required_witness():
                return
            self._query_member(observed)
        if self.witnesses.last_resort is not None and not self._has_required_witness():
            self._query_member(self.witnesses.last_resort)

    def _has_required_witness(self) -> bool:
        return bool(self.results) and (not self.witnesses.needs_another or self._has_independent_witness())

    def _has_independent_witness(self) -> bool:
        if self.source_id == _UNKNOWN_SOURCE:  # Any single member could be the source.
            return len({member.id for member in self.compared}) > 1
        return any(member.id != self.source_id for member in self.compared)

    def _query_member(self, observed: ObservedMember) -> None:
        if observed in self.compared:
            return
        for revision in (self.status.current_revision, CURRENT_REVISION):
            response = request_hash(
                self.live.connections[observed.endpoint],
                observed,
                revision=revision,
                deadline=self.limits.hash_deadline(self.status.total_size_bytes),
                call_deadline=self.limits.call_deadline,
            )
            member_hash = response.hash_kv
            is_cached = member_hash is not None and member_hash.compact_revision < self.status.compact_revision
            if self.compare(response) or not is_cached:
                return

    def compare(self, live: LiveHash) -> bool:
        """Compare a member's hash with the snapshot's and record the result. Return False if not comparable."""
        response = live.hash_kv
        if response is None:
            self.problems.append(live.problem)
            return False
        try:
            file_hash = self._hash_at(response.revision, response.compact_revision)
        except RevisionUnavailable as error:
            self.problems.append(
                f"{live.observed.label}: cannot hash the snapshot at {format_revisions(response)}: {error.message}"
            )
            return False
        self.compared.append(live.observed)
        self.results.append(
            HashKvWitness(
                member=live.observed.label,
                revision=response.revision,
                compact_revision=response.compact_revision,
                live_hash=response.hash,
                file_hash=file_hash.hash,
            )
        )
        return True

    def _hash_at(self, revision: int, compact_revision: int) -> HashKv:
        revisions = (revision, compact_revision)
        precomputed = self.status.hash_kv
        if precomputed is not None and revisions == (precomputed.revision, precomputed.compact_revision):
            return precomputed
        if revisions not in self.file_hashes:
            self.file_hashes[revisions] = boltdb.hash_kv(
                self.file.path,
                revision=revision,
                compact_revision=compact_revision,
                workers=1,
                scratch=self.file.path.parent,
                stop=self.context.raise_if_cancelled,
            )
        return self.file_hashes[revisions]

    def _describe_skipped_leader(self) -> Iterator[str]:
        if self.witnesses.skipped_leader is not None:
            yield (
                f"skipped the leader {self.witnesses.skipped_leader.label} to avoid blocking writes while hashing: the "
                f"database size ({self.status.total_size_bytes} bytes) exceeds snapshot.hash_max_bytes "
                f"({self.limits.hash_max_bytes})"
            )

    def verdict(self) -> tuple[VerificationResult, str]:
        proxies = [f"{member.endpoint} is a gRPC proxy" for member in self.live.members if member.is_proxy]
        problems = [*self.problems, *self._describe_skipped_leader(), *proxies]
        problem_note = f" ({'; '.join(problems)})" if problems else ""
        mismatches = [witness for witness in self.results if witness.live_hash != witness.file_hash]
        if mismatches:
            description = ", ".join(
                f"{witness.member} has hash {witness.live_hash} instead of {witness.file_hash} at "
                f"{format_revisions(witness)}"
                for witness in mismatches
            )
            return VerificationResult.FAILED, f"the snapshot differs from the data of live members: {description}"
        if not self.results:
            return VerificationResult.INCONCLUSIVE, f"no member was available for comparison{problem_note}"
        description = _describe_witnesses(self.results)
        if self.witnesses.needs_another and not self._has_independent_witness():
            verb = "may be" if self.source_id == _UNKNOWN_SOURCE else "is"
            detail = (
                f"the hash matches {description}, but that member {verb} the source of the snapshot. No other "
                f"member was available for comparison{problem_note}"
            )
            return VerificationResult.INCONCLUSIVE, detail
        return VerificationResult.PASSED, f"same hash as {description}"


def _describe_witnesses(witnesses: Sequence[HashKvWitness]) -> str:
    members_by_revision: dict[str, list[str]] = {}
    for witness in witnesses:
        members_by_revision.setdefault(format_revisions(witness), []).append(witness.member)
    return " and as ".join(f"{' and '.join(names)} at {revision}" for revision, names in members_by_revision.items())


def format_revisions(response: HashKv | HashKvWitness) -> str:
    is_uncompacted = response.compact_revision <= NEVER_COMPACTED
    compacted = "never compacted" if is_uncompacted else f"compacted at {response.compact_revision}"
    return f"revision {response.revision} ({compacted})"
