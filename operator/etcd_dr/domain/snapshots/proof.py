"""Proofs: dated answers to "is this snapshot good?", at four levels, and what a drill measures.

- `stored`: the object read back from the store has the digest that was written.
- `intact`: the sha256 trailer is right and every reachable page of the database was checked.
- `consistent`: HashKV computed from the file equals HashKV of live members at the same (revision, compact revision).
- `restorable`: a drill restored it, started a real etcd on it, and the hash was the same again.

A proof is appended and never changed; one that failed is kept as evidence. `made_from` says from which bytes it was
made: the scratch copy written while streaming, or the stored object fetched and decrypted. Its object is called
`<level>-<time>-<token>.json`, so that a catalogue can be read with the newest proof of each level alone; names come
back from a bucket and are hostile, so `parse` accepts exactly what `str` makes.

A recovery needs the phases `fetching`, `verifying`, `restoring` and `starting`; their sum is the RTO that a drill
measures. It leaves out what only people and the nodes add: noticing, deciding, stopping writers, copying data to the
nodes. `comparing` is the drill's own work and no part of it. A drill from the scratch copy of a snapshot that was just
taken fetches nothing, so it measures no RTO.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import StrEnum
from typing import TYPE_CHECKING, Literal, Protocol, TypeVar

from pydantic import AwareDatetime, ConfigDict, Field

from etcd_dr.domain.digest import Digest
from etcd_dr.domain.layout import parse_time_text, time_text
from etcd_dr.domain.nodes.surroundings import Expectations
from etcd_dr.domain.records import StoredRecord

if TYPE_CHECKING:
    from etcd_dr.domain.snapshots.manifest import Manifest

PhaseName = Literal["fetching", "verifying", "restoring", "starting", "comparing"]
RECOVERY_PHASES: tuple[PhaseName, ...] = ("fetching", "verifying", "restoring", "starting")
_MOST_FINDINGS = 1000


class ProofLevel(StrEnum):
    """The levels in ascending order of what they prove; compare with `rank`."""

    STORED = "stored"
    INTACT = "intact"
    CONSISTENT = "consistent"
    RESTORABLE = "restorable"

    @property
    def rank(self) -> int:
        return list(ProofLevel).index(self)


HIGHEST_FIRST = tuple(reversed(ProofLevel))


class ProofResult(StrEnum):
    """`inconclusive`: the question could not be answered (members unreachable, revision compacted away)."""

    PASSED = "passed"
    FAILED = "failed"
    INCONCLUSIVE = "inconclusive"


class ProofOrigin(StrEnum):
    SCRATCH = "scratch"
    STORED_OBJECT = "stored-object"


class HashKvWitness(StoredRecord):
    """What one live member answered when it was asked for the hash at the file's revision."""

    model_config = ConfigDict(extra="forbid")

    member: str
    revision: int
    compact_revision: int
    live_hash: int
    file_hash: int


class DrilledMoment(StoredRecord):
    """What came of a moment between two snapshots, which was tried beside the snapshot that it begins with.

    It is no part of the proof's result: that is of the snapshot alone, for those who read no more than that.
    """

    revision: int
    at: AwareDatetime | None = None
    """The time at which the last applied change was received."""
    changes: int = 0
    """The number of changes that were applied to the snapshot."""
    result: ProofResult
    detail: str
    compared_with: str | None = None
    """The next snapshot. Replaying the change log must produce its HashKV result."""


class DrillRecord(StoredRecord):
    """What a `restorable` proof keeps of its drill. Times are seconds; `phases` are in the order they were run."""

    phases: Mapping[str, float]
    rto_seconds: float | None = None
    """The measured recovery time, or None if the drill did not run every phase."""
    objective_seconds: float | None = None
    restored_with: str = ""
    """The version of the tool that restored the snapshot."""
    started_with: str = ""
    """The version of etcd that was started."""
    keys_compared: int = 0
    moment: DrilledMoment | None = None
    """The point in time after the snapshot that the drill also restored."""

    @property
    def meets_objective(self) -> bool | None:
        """Whether the RTO is within the objective; None where either is not known."""
        if self.rto_seconds is None or self.objective_seconds is None:
            return None
        return self.rto_seconds <= self.objective_seconds


class Proof(StoredRecord):
    """The result of one verification."""

    version: Literal[1] = 1
    level: ProofLevel
    result: ProofResult
    at: AwareDatetime
    made_from: ProofOrigin
    """The copy that was verified: the scratch file written during the snapshot, or the downloaded `data` object."""
    detail: str
    """A human-readable description of what was compared."""
    tool_version: str
    plain_digest: Digest | None = None
    stored_digest: Digest | None = None
    witnesses: tuple[HashKvWitness, ...] = ()
    """For the level `consistent`, the members that were queried."""
    findings: tuple[str, ...] = Field(default=(), max_length=_MOST_FINDINGS)
    """The code and location of each instance of damage."""
    drill: DrillRecord | None = None
    """For the level `restorable`, the measurements of the drill."""
    expects: Expectations | None = None
    """The environment that the snapshot depends on, if its manifest does not contain this information."""

    @property
    def passed(self) -> bool:
        return self.result is ProofResult.PASSED

    def is_about(self, manifest: Manifest) -> bool:
        """Whether the digests that it names are those of this snapshot."""
        named = ((self.plain_digest, manifest.plain_digest), (self.stored_digest, manifest.stored_digest))
        return all(own is None or own == theirs for own, theirs in named)


class DatedResult(Protocol):
    """A proof, or what is left of one when its snapshot was removed."""

    @property
    def level(self) -> ProofLevel: ...
    @property
    def result(self) -> ProofResult: ...
    @property
    def at(self) -> datetime: ...


AnyProof = TypeVar("AnyProof", bound=DatedResult)


def newest_by_level(proofs: Iterable[AnyProof]) -> dict[ProofLevel, AnyProof]:
    """Return the newest conclusive proof of each level; an inconclusive one only where there is no other.

    Of two at the very same time the one that failed counts: a damaged snapshot is never called good.
    """

    def weight(proof: AnyProof) -> tuple[bool, datetime, bool]:
        result = proof.result
        return result is not ProofResult.INCONCLUSIVE, proof.at, result is ProofResult.FAILED

    return {proof.level: proof for proof in sorted(proofs, key=weight)}


def are_proving(newest: Mapping[ProofLevel, DatedResult]) -> bool:
    """Return whether the newest proof of each level makes a snapshot count: it is stored as written
    and intact, and nothing failed."""
    results = {level: proof.result for level, proof in newest.items()}
    needed = (ProofLevel.STORED, ProofLevel.INTACT)
    return ProofResult.FAILED not in results.values() and all(
        results.get(level) is ProofResult.PASSED for level in needed
    )


_NAME = re.compile(
    rf"(?P<level>{'|'.join(ProofLevel)})-(?P<time>\d{{8}}T\d{{6}}Z)-(?P<token>[0-9a-f]{{12}})\.json", re.ASCII
)


@dataclass(frozen=True, slots=True)
class ProofName:
    level: ProofLevel
    at: datetime
    token: str

    def __str__(self) -> str:
        return f"{self.level}-{time_text(self.at)}-{self.token}.json"

    @classmethod
    def parse(cls, text: str) -> ProofName:
        """Return the name that `text` spells. Raises ValueError for anything that `str` would not make."""
        match = _NAME.fullmatch(text)
        if match is None:
            raise ValueError(f"invalid name for a verification result: {text[:80]!r}")
        return cls(level=ProofLevel(match["level"]), at=parse_time_text(match["time"]), token=match["token"])


@dataclass(frozen=True, slots=True)
class DrillCheck:
    """One comparison, in words. `passed` None: it could not be made."""

    name: str
    detail: str
    passed: bool | None


def drill_record(
    phases: Mapping[str, float],
    *,
    objective: timedelta | None,
    restored_with: str,
    started_with: str,
    keys_compared: int,
) -> DrillRecord:
    """Return the record of a drill that ran these phases."""
    has_all = all(name in phases for name in RECOVERY_PHASES)
    return DrillRecord(
        phases={name: round(seconds, 3) for name, seconds in phases.items()},
        rto_seconds=round(sum(phases[name] for name in RECOVERY_PHASES), 3) if has_all else None,
        objective_seconds=objective.total_seconds() if objective is not None else None,
        restored_with=restored_with,
        started_with=started_with,
        keys_compared=keys_compared,
    )


def room_needed_bytes(database_bytes: int) -> int:
    """Return the disk that a drill takes: the plain file, its restored copy, and etcd's log.

    etcd allocates 64 MB for each of two log files ahead (wal.go, SegmentSizeBytes).
    """
    return 2 * database_bytes + 2 * (64 << 20)


def verdict(checks: Sequence[DrillCheck]) -> ProofResult:
    """Return whether the comparisons prove the snapshot restorable: inconclusive where one could not
    be made and none failed."""
    if any(check.passed is False for check in checks):
        return ProofResult.FAILED
    return ProofResult.INCONCLUSIVE if any(check.passed is None for check in checks) else ProofResult.PASSED
