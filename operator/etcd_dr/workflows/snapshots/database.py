"""Prove a plain database file: that it is intact, and that it holds what members hold.

- `intact`: every reachable page and record is right, and so is the trailer.
- `consistent`: HashKV computed from the file equals what live members answer at the same two revisions.
- A member that a drill has started on the restored file is compared with it, too, and with the manifest (`MemberComparison`).
- Everything that keeps a member from answering is a value: a proof that could not be made is no failed proof.
- Only one live member is asked at a time, because HashKV holds up its reads and writes; and never in a loop.

A hash depends on the revision *and* on the compact revision of the member that computes it, and members compact all the
time. The file can answer for every compact revision from its own up to the asked revision, so the members are asked
first and the file is hashed with what they say (etcd's mvcc/hash.go). That leaves these cases, none of them a mismatch:

1. The member has compacted past the file's revision: nothing can be compared with it any more. This is why one
   member is asked *early*, as soon as the stream has begun, at a revision that the file is sure to hold.
2. The member answers from its cache of compaction hashes (etcd 3.5.5 and later) with the compact revision *before* the
   file's: asked for its newest revision it computes afresh.
3. The member is behind: it catches up by serving a linearizable read, and is asked again.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from etcd_dr import __version__, boltdb
from etcd_dr.domain.database import NEVER_COMPACTED, DatabaseStatus, HashKv, key_of
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.member_choice import ObservedMember, Witnesses, choose_witnesses
from etcd_dr.domain.snapshots.proof import DrillCheck, HashKvWitness, Proof, ProofLevel, ProofOrigin, ProofResult
from etcd_dr.domain.snapshots.stream import SnapshotLimits
from etcd_dr.domain.text import count, for_count
from etcd_dr.errors import EtcdError, RevisionUnavailable
from etcd_dr.ports.context import Context
from etcd_dr.ports.etcd import EtcdMember
from etcd_dr.ports.machine import RunningMember
from etcd_dr.workflows.health.observe_members import LiveCluster, read_with_quorum

_MOST_FINDINGS = 50
_UNKNOWN_SOURCE = 0
_NEWEST = 0  # etcd's own word for "the current revision" (rpc.proto, HashKVRequest)
_KEY_BUCKET = b"key"
_TOMBSTONE_BYTES = 18  # revision.go: 8 bytes main, '_', 8 bytes sub, and 't' for a deletion
_STOP_EVERY = 10_000
_MOST_NAMED = 5


@dataclass(frozen=True, slots=True)
class PlainFile:
    """A plain snapshot on this machine. The digests are known from the bytes that were written to it."""

    path: Path
    digest: Digest
    origin: ProofOrigin
    stored_digest: Digest | None = None


def prove_intact(
    file: PlainFile, *, trailer_verified: bool, context: Context, with_usage: bool = False
) -> tuple[Proof, DatabaseStatus | None]:
    """Examine the file; return the proof, and what an intact database says of itself.

    `trailer_verified` says that its trailer was already compared while it streamed. Raises FileUnreadable and
    Cancelled; damage is in the proof.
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
    findings = [f"{found.code} {found.where}: {found.detail}" for found in (*errors, *examination.warnings)]
    more = len(findings) - _MOST_FINDINGS + examination.suppressed_finding_count
    if status is not None:
        trailer = "checksum valid" if examination.trailer.present else "no checksum in the file"
        detail = f"{trailer}, all pages read, {count(status.record_count, 'record')} in the correct order"
    elif errors:
        detail = f"the database is damaged: {errors[0].code} at {errors[0].where}: {errors[0].detail}"
    else:
        detail = "the database is damaged: it cannot be read completely"
    proof = Proof(
        level=ProofLevel.INTACT,
        result=ProofResult.FAILED if status is None else ProofResult.PASSED,
        at=at,
        made_from=file.origin,
        detail=detail,
        tool_version=__version__,
        plain_digest=file.digest,
        stored_digest=file.stored_digest,
        findings=(*findings[:_MOST_FINDINGS], *([f"and {more} more"] if more > 0 else [])),
    )
    return proof, status


@dataclass(frozen=True, slots=True)
class LiveHash:
    """What one member answered: a hash, or the problem that kept it from one."""

    observed: ObservedMember
    hash_kv: HashKv | None = None
    problem: str = ""


def ask_hash(
    connection: EtcdMember,
    observed: ObservedMember,
    *,
    revision: int,
    deadline: float,
    call_deadline: float,
    catch_up_first: bool = False,
) -> LiveHash:
    """Return the member's hash at `revision` (0: its current one). Blocks the member while it computes.

    With `catch_up_first` it has then applied all that any member had applied when it was asked. That needs quorum.
    """
    connection.pin(observed.id)
    try:
        if catch_up_first:
            read_with_quorum(connection, deadline=call_deadline)
        try:
            answer = connection.hash_kv(revision=revision, deadline=deadline)
        except RevisionUnavailable as error:
            if error.context.get("reason") != "future":
                raise
            read_with_quorum(connection, deadline=call_deadline)
            answer = connection.hash_kv(revision=revision, deadline=deadline)
        return LiveHash(observed, answer)
    except EtcdError as error:
        return LiveHash(observed, problem=f"{observed.label}: {error.message} ({error.code})")


def prove_consistent(
    file: PlainFile,
    status: DatabaseStatus,
    live: LiveCluster,
    *,
    cluster_id: int,
    source_id: int | None,
    limits: SnapshotLimits,
    context: Context,
    early: Callable[[], LiveHash] | None = None,
) -> Proof:
    """Compare an intact file with live members and return the proof; members that fail are part of its detail.

    `source_id` is the member that the file came from, or 0 if that is unknown; `early` waits for an answer that was asked for while the stream
    ran. Members of another cluster than `cluster_id` are not asked. Raises SnapshotDamaged and FileUnreadable when the
    file cannot be hashed, Cancelled.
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
    comparison = _Comparison(file, status, live, witnesses, source_id, limits, context)
    with context.cancellation.on_cancel(live.hang_up):
        if early is not None:
            comparison.compare(early())
        comparison.ask_in_order()
    context.raise_if_cancelled()
    result, detail = comparison.verdict()
    if limits.hashed_by == "copy" and comparison.answers:
        detail += ". Member hashes were computed locally from an additional snapshot of each member"
    return Proof(
        level=ProofLevel.CONSISTENT,
        result=result,
        at=at,
        made_from=file.origin,
        detail=detail,
        tool_version=__version__,
        plain_digest=file.digest,
        stored_digest=file.stored_digest,
        witnesses=tuple(comparison.answers),
        findings=tuple(f"hash.mismatch {w.member}" for w in comparison.answers if w.live_hash != w.file_hash),
    )


@dataclass(slots=True)
class _Comparison:
    """The file's side of the comparison, and what came of it so far."""

    file: PlainFile
    status: DatabaseStatus
    live: LiveCluster
    witnesses: Witnesses
    source_id: int | None
    limits: SnapshotLimits
    context: Context
    known: dict[tuple[int, int], HashKv] = field(default_factory=dict)
    answers: list[HashKvWitness] = field(default_factory=list)
    compared: list[ObservedMember] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)

    def ask_in_order(self) -> None:
        """Ask one member after the other until enough of them gave an answer that counts."""
        for observed in self.witnesses.in_order:
            if len(self.answers) >= self.witnesses.wanted and self._has_whom_it_needs():
                return
            self._ask(observed)
        if self.witnesses.last_resort is not None and not self._has_whom_it_needs():
            self._ask(self.witnesses.last_resort)

    def _has_whom_it_needs(self) -> bool:
        return bool(self.answers) and (not self.witnesses.needs_another or self._has_another_than_source())

    def _has_another_than_source(self) -> bool:
        if self.source_id == _UNKNOWN_SOURCE:  # any one member may be the source
            return len({member.id for member in self.compared}) > 1
        return any(member.id != self.source_id for member in self.compared)

    def _ask(self, observed: ObservedMember) -> None:
        if observed in self.compared:
            return
        for revision in (self.status.current_revision, _NEWEST):
            answer = ask_hash(
                self.live.connections[observed.endpoint],
                observed,
                revision=revision,
                deadline=self.limits.hash_deadline(self.status.total_size_bytes),
                call_deadline=self.limits.call_deadline,
            )
            found = answer.hash_kv
            is_cached = found is not None and found.compact_revision < self.status.compact_revision
            if self.compare(answer) or not is_cached:
                return

    def compare(self, live: LiveHash) -> bool:
        """Take in one answer and return whether it could be compared at all."""
        answer = live.hash_kv
        if answer is None:
            self.problems.append(live.problem)
            return False
        try:
            mine = self._hash_at(answer.revision, answer.compact_revision)
        except RevisionUnavailable as error:
            self.problems.append(
                f"{live.observed.label}: cannot hash the snapshot at {_place(answer)}: {error.message}"
            )
            return False
        self.compared.append(live.observed)
        self.answers.append(
            HashKvWitness(
                member=live.observed.label,
                revision=answer.revision,
                compact_revision=answer.compact_revision,
                live_hash=answer.hash,
                file_hash=mine.hash,
            )
        )
        return True

    def _hash_at(self, revision: int, compact_revision: int) -> HashKv:
        """Return the file's hash. Raises RevisionUnavailable where the file cannot answer."""
        place = (revision, compact_revision)
        own = self.status.hash_kv
        if own is not None and place == (own.revision, own.compact_revision):
            return own
        if place not in self.known:
            self.known[place] = boltdb.hash_kv(
                self.file.path,
                revision=revision,
                compact_revision=compact_revision,
                workers=1,
                scratch=self.file.path.parent,
                stop=self.context.raise_if_cancelled,
            )
        return self.known[place]

    def _spared(self) -> Iterator[str]:
        """Yield why the leader was not asked."""
        if self.witnesses.spared is not None:
            yield (
                f"skipped the leader {self.witnesses.spared.label} to avoid blocking writes while hashing: the "
                f"database size ({self.status.total_size_bytes} bytes) exceeds snapshot.hash_max_bytes "
                f"({self.limits.hash_max_bytes})"
            )

    def verdict(self) -> tuple[ProofResult, str]:
        proxies = [f"{member.endpoint} is a gRPC proxy" for member in self.live.members if member.is_proxy]
        problems = [*self.problems, *self._spared(), *proxies]
        unusable = f" ({'; '.join(problems)})" if problems else ""
        others = [w for w in self.answers if w.live_hash != w.file_hash]
        if others:
            named = ", ".join(
                f"{w.member} has hash {w.live_hash} instead of {w.file_hash} at {_place(w)}" for w in others
            )
            return ProofResult.FAILED, f"the snapshot differs from the data of live members: {named}"
        if not self.answers:
            return ProofResult.INCONCLUSIVE, f"no member was available for comparison{unusable}"
        named = _describe_witnesses(self.answers)
        if self.witnesses.needs_another and not self._has_another_than_source():
            verb = "may be" if self.source_id == _UNKNOWN_SOURCE else "is"
            detail = (
                f"the hash matches {named}, but that member {verb} the source of the snapshot. No other member was "
                f"available for comparison{unusable}"
            )
            return ProofResult.INCONCLUSIVE, detail
        return ProofResult.PASSED, f"same hash as {named}"


def _describe_witnesses(answers: Sequence[HashKvWitness]) -> str:
    """Return the member names grouped by revision, such as "m2 and m3 at revision 851 (never compacted)"."""
    members_by_revision: dict[str, list[str]] = {}
    for answer in answers:
        members_by_revision.setdefault(_place(answer), []).append(answer.member)
    return " and as ".join(f"{' and '.join(names)} at {revision}" for revision, names in members_by_revision.items())


def _place(answer: HashKv | HashKvWitness) -> str:
    is_never = answer.compact_revision <= NEVER_COMPACTED
    compacted = "never compacted" if is_never else f"compacted at {answer.compact_revision}"
    return f"revision {answer.revision} ({compacted})"


@dataclass(frozen=True, slots=True)
class MemberComparison:
    """Compares a member that was started on a restored snapshot with the file it was made from, and with the manifest.

    - A hash over everything says whether they are equal; sampled keys, compared byte for byte, say it so that anyone
      can check it. They cost two passes over the records of the file, with memory for the sample alone.
    - Leases may run out while the member lives, so everything is asked at the file's own revision, which no later
      deletion changes. A cluster that was compacted at that very revision answers only for "now" before etcd 3.5.10;
      that is asked then, and counts where it is the same revision still.

    `deadline` is seconds for each call; `stop` is called often, and raises to end it.
    """

    plain: Path
    running: RunningMember
    status: DatabaseStatus
    manifest: Manifest
    deadline: float
    stop: Callable[[], object]

    def carry_out(self, *, sample: int, chance: random.Random) -> tuple[list[DrillCheck], int]:
        """Return every comparison in order, and how many single keys were looked at. Raises EtcdError."""
        revision = self.status.current_revision
        checks = [self._with_manifest(), self._revision(), self._hash()]
        self.stop()
        keys = _choose_keys(self.plain, count=sample, chance=chance, stop=self.stop)
        found = self.running.admin.sample_keys(keys, revision=revision, deadline=self.deadline)
        different, has_marker = _compare_keys(self.plain, keys, found, stop=self.stop)
        checks.append(self._key_count(has_marker=has_marker))
        named = ", ".join(repr(key)[:80] for key in different[:_MOST_NAMED])
        detail = f"{count(len(keys), 'sampled key')} {for_count(len(keys), 'matches', 'match')}"
        if different:
            detail = (
                f"{len(different)} of {count(len(keys), 'sampled key')} "
                f"{for_count(len(different), 'differs', 'differ')}: {named}"
            )
        checks.append(DrillCheck("sample", detail, passed=not different))
        return checks, len(keys)

    def _with_manifest(self) -> DrillCheck:
        manifest = self.manifest.database
        status = self.status
        pairs = [
            ("revision", status.current_revision, manifest.revision),
            ("live keys", status.live_key_count, manifest.live_keys),
        ]
        if manifest.hash_kv is not None and status.hash_kv is not None:
            pairs.append(("HashKV", status.hash_kv.hash, manifest.hash_kv.hash))
        wrong = [
            f"{name}: the file has {found}, but the manifest has {said}" for name, found, said in pairs if found != said
        ]
        return DrillCheck("manifest", "; ".join(wrong) or "the file matches its manifest", passed=not wrong)

    def _revision(self) -> DrillCheck:
        found = self.running.member.status(deadline=self.deadline).revision
        expected = self.status.current_revision
        detail = f"revision {found}" if found == expected else f"revision {found}, but the snapshot has {expected}"
        return DrillCheck("revision", detail, passed=found >= expected)

    def _hash(self) -> DrillCheck:
        try:
            live = self._live_hash()
            ours = boltdb.hash_kv(
                self.plain, revision=live.revision, compact_revision=live.compact_revision, stop=self.stop
            )
        except RevisionUnavailable as error:
            return DrillCheck("hash", f"cannot compare HashKV: {error.message}", passed=None)
        if live.hash == ours.hash:
            return DrillCheck("hash", f"same HashKV {live.hash} at {_place(live)}", passed=True)
        return DrillCheck(
            "hash", f"HashKV is {live.hash} at {_place(live)}, but the snapshot has {ours.hash}", passed=False
        )

    def _live_hash(self) -> HashKv:
        try:
            return self.running.member.hash_kv(revision=self.status.current_revision, deadline=self.deadline)
        except RevisionUnavailable as error:
            if error.context.get("reason") != "compacted":
                raise
        return self.running.member.hash_kv(revision=_NEWEST, deadline=self.deadline)

    def _key_count(self, *, has_marker: bool) -> DrillCheck:
        """Compare the counts. `has_marker`: the file holds the record without a key that a bumped revision leaves. It
        counts among the live keys, as etcdutl counts them, and no Range ever shows it."""
        found = self.running.admin.count_keys(revision=self.status.current_revision, deadline=self.deadline)
        live = self.status.live_key_count
        expected = live - has_marker if live is not None else None
        detail = count(found, "key") if found == expected else f"{count(found, 'key')}, but the snapshot has {expected}"
        return DrillCheck("keys", detail, passed=found == expected)


def _records(path: Path, stop: Callable[[], object]) -> Iterator[tuple[bytes, bytes]]:
    for number, record in enumerate(boltdb.iter_records(path, _KEY_BUCKET)):
        if number % _STOP_EVERY == 0:
            stop()
        yield record


def _choose_keys(path: Path, *, count: int, chance: random.Random, stop: Callable[[], object]) -> tuple[bytes, ...]:
    """Return up to `count` user keys, each record of the file being as likely as any other; in order.

    Raises SnapshotDamaged and FileUnreadable.
    """
    chosen: list[bytes] = []
    for number, (_, value) in enumerate(_records(path, stop)):
        place = number if number < count else chance.randrange(number + 1)
        if place < count:
            chosen[place : place + 1] = [key_of(value)]
    return tuple(sorted({key for key in chosen if key}))


def _compare_keys(
    path: Path, keys: Sequence[bytes], found: Mapping[bytes, bytes], *, stop: Callable[[], object]
) -> tuple[list[bytes], bool]:
    """Return which of these keys are not in the member as the file has them last, and whether there is a marker.

    `found` is what the member said; a key that is not in it must have been deleted last in the file.
    """
    last: dict[bytes, bytes | None] = dict.fromkeys(keys)
    has_marker = False
    for name, value in _records(path, stop):
        has_marker |= not value
        if (key := key_of(value)) in last:
            last[key] = None if len(name) == _TOMBSTONE_BYTES else value
    return [key for key in last if found.get(key) != last[key]], has_marker
