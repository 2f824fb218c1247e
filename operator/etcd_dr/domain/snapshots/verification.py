"""Snapshot verification results and drill measurements.

There are four verification levels:

- `stored`: The object read back from the store has the digest that was written.
- `intact`: The SHA-256 trailer is correct, and every reachable database page is valid.
- `consistent`: The file's HashKV matches that of live members at the same revision and compact revision.
- `restorable`: A drill restored the snapshot, started etcd on it and got the same hash.

Results are append-only, and failures are kept as evidence. Each is stored as `<level>-<time>-<token>.json`, so a reader
can fetch only the newest result of each level.

The RTO that a drill measures is the sum of `RECOVERY_PHASES`. It excludes the time to notice the failure, make a
decision, stop the writers and copy data to the nodes. A drill of a scratch copy downloads nothing, so it measures no
RTO.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import StrEnum
from typing import ClassVar, Literal, Protocol, TypeVar

from pydantic import AwareDatetime, ConfigDict, Field

from etcd_dr.domain.digest import Digest
from etcd_dr.domain.layout import format_compact_time, parse_compact_time
from etcd_dr.domain.nodes.expectations import Expectations
from etcd_dr.domain.records import StoredRecord
from etcd_dr.domain.snapshots.manifest import Manifest

PhaseName = Literal["fetching", "verifying", "restoring", "starting", "comparing"]
RECOVERY_PHASES: tuple[PhaseName, ...] = ("fetching", "verifying", "restoring", "starting")
_MAX_FINDINGS = 1000


class VerificationLevel(StrEnum):
    """The verification levels from weakest to strongest. Use `rank` to compare them."""

    STORED = "stored"
    INTACT = "intact"
    CONSISTENT = "consistent"
    RESTORABLE = "restorable"

    @property
    def rank(self) -> int:
        return list(VerificationLevel).index(self)


HIGHEST_FIRST = tuple(reversed(VerificationLevel))


class VerificationResult(StrEnum):
    """The outcome of a verification.

    It is inconclusive if the check could not run, for example because members were unreachable or the revision was
    compacted.
    """

    PASSED = "passed"
    FAILED = "failed"
    INCONCLUSIVE = "inconclusive"


class VerificationOrigin(StrEnum):
    SCRATCH = "scratch"
    STORED_OBJECT = "stored-object"


class HashKvWitness(StoredRecord):
    """A live member's HashKV and the snapshot file's hash, both at the snapshot's revision."""

    model_config = ConfigDict(extra="forbid")

    member: str
    revision: int
    compact_revision: int
    live_hash: int
    file_hash: int


class PointInTimeDrillResult(StoredRecord):
    """The result of a drill's additional point-in-time restore test.

    It does not affect the verification result, which describes only the snapshot.
    """

    revision: int
    at: AwareDatetime | None = None
    """The time at which the last applied change was received."""
    changes: int = 0
    """The number of changes that were applied to the snapshot."""
    result: VerificationResult
    detail: str
    compared_with: str | None = None
    """The next snapshot. Replaying the change log must produce its HashKV result."""


class DrillRecord(StoredRecord):
    """Drill measurements. `phases` contains the duration of each phase in seconds, in execution order."""

    phases: Mapping[str, float]
    rto_seconds: float | None = None
    """The measured recovery time, or None if the drill did not run every phase."""
    objective_seconds: float | None = None
    restored_with: str = ""
    """The version of the tool that restored the snapshot."""
    started_with: str = ""
    """The version of etcd that was started."""
    keys_compared: int = 0
    restore_point: PointInTimeDrillResult | None = Field(default=None, alias="moment")
    """The point in time after the snapshot that the drill also restored."""

    @property
    def meets_objective(self) -> bool | None:
        if self.rto_seconds is None or self.objective_seconds is None:
            return None
        return self.rto_seconds <= self.objective_seconds


class PassedDryRun(StoredRecord):
    """A `restore --dry-run` in which no check failed. It shows that a machine had access to all nodes."""

    at: AwareDatetime
    by: str
    """The `user@host` that ran the command."""


class FailedDryRun(StoredRecord):
    """A `restore --dry-run` in which a check failed. Earlier successful dry runs no longer count."""

    at: AwareDatetime
    by: str
    """The `user@host` that ran the command."""
    reason: str
    """The checks that failed, and their causes."""


class Verification(StoredRecord):
    """The result of one verification."""

    version: Literal[1] = 1
    level: VerificationLevel
    result: VerificationResult
    at: AwareDatetime
    made_from: VerificationOrigin
    """The copy that was verified: the scratch file written during the snapshot, or the downloaded `data` object."""
    detail: str
    """A human-readable description of what was compared."""
    tool_version: str
    plain_digest: Digest | None = None
    stored_digest: Digest | None = None
    witnesses: tuple[HashKvWitness, ...] = ()
    """For the level `consistent`, the members that were queried."""
    findings: tuple[str, ...] = Field(default=(), max_length=_MAX_FINDINGS)
    """The code and location of each instance of damage."""
    drill: DrillRecord | None = None
    """For the level `restorable`, the measurements of the drill."""
    expects: Expectations | None = None
    """The environment that the snapshot depends on, if its manifest does not contain this information."""
    dry_run: PassedDryRun | None = Field(default=None, exclude_if=lambda value: value is None)
    """For the level `intact`, the last successful dry run with this snapshot."""
    failed_dry_run: FailedDryRun | None = Field(default=None, exclude_if=lambda value: value is None)
    """For the level `intact`, a dry run that failed after `dry_run`. It is first recorded as an inconclusive result."""

    @property
    def passed(self) -> bool:
        return self.result is VerificationResult.PASSED

    def without_names(self) -> Verification:
        """Return the result for a snapshot whose manifest hides names. Repeating the check shows the omitted values."""
        readable = self.replace(expects=self.expects and self.expects.without_names())
        if self.failed_dry_run is None:
            return readable
        check = self.failed_dry_run.reason.partition(":")[0]
        failure = self.failed_dry_run.replace(reason=f"{check}: the cause is not stored, because it can contain names")
        return readable.replace(failed_dry_run=failure, detail="a dry run of a restore failed")

    def if_untrusted(self) -> Verification | None:
        """A failure counts, because a drill on a machine without the signing key can find real damage."""
        return None if self.passed else UntrustedVerification(**dict(self.replace(expects=None)))

    @property
    def describes_one_store(self) -> bool:
        """Whether the result is about the bytes in one store, rather than about the snapshot's content."""
        is_failed_download = any(finding.startswith("drill.stored:") for finding in self.findings)
        return self.level is VerificationLevel.STORED or is_failed_download

    def matches(self, manifest: Manifest) -> bool:
        digests = ((self.plain_digest, manifest.plain_digest), (self.stored_digest, manifest.stored_digest))
        return all(digest is None or digest == expected for digest, expected in digests)


class UntrustedVerification(Verification):
    """A result that lacks a required signature. A failure raises an alarm, but is no proof of damage."""

    is_trusted: ClassVar[bool] = False


class DatedResult(Protocol):
    @property
    def level(self) -> VerificationLevel: ...
    @property
    def result(self) -> VerificationResult: ...
    @property
    def at(self) -> datetime: ...


DatedResultT = TypeVar("DatedResultT", bound=DatedResult)


def newest_by_level(verifications: Iterable[DatedResultT]) -> dict[VerificationLevel, DatedResultT]:
    """Return the latest result for each verification level, preferring conclusive results.

    If timestamps are equal, a failure takes precedence, so that a damaged snapshot is never reported as good.
    """

    def precedence(verification: DatedResultT) -> tuple[bool, datetime, bool]:
        result = verification.result
        return result is not VerificationResult.INCONCLUSIVE, verification.at, result is VerificationResult.FAILED

    return {verification.level: verification for verification in sorted(verifications, key=precedence)}


def passes_required_levels(newest: Mapping[VerificationLevel, DatedResult]) -> bool:
    results = {level: verification.result for level, verification in newest.items()}
    needed = (VerificationLevel.STORED, VerificationLevel.INTACT)
    return VerificationResult.FAILED not in results.values() and all(
        results.get(level) is VerificationResult.PASSED for level in needed
    )


_NAME = re.compile(
    rf"(?P<level>{'|'.join(VerificationLevel)})-(?P<time>\d{{8}}T\d{{6}}Z)-(?P<token>[0-9a-f]{{12}})\.json", re.ASCII
)


@dataclass(frozen=True, slots=True)
class VerificationName:
    level: VerificationLevel
    at: datetime
    token: str

    def __str__(self) -> str:
        return f"{self.level}-{format_compact_time(self.at)}-{self.token}.json"

    @classmethod
    def parse(cls, text: str) -> VerificationName:
        match = _NAME.fullmatch(text)
        if match is None:
            raise ValueError(f"invalid name for a verification result: {text[:80]!r}")
        return cls(level=VerificationLevel(match["level"]), at=parse_compact_time(match["time"]), token=match["token"])


@dataclass(frozen=True, slots=True)
class DrillCheck:
    """The result of one check in a drill. `passed` is None if the check could not run."""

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
    has_all = all(name in phases for name in RECOVERY_PHASES)
    return DrillRecord(
        phases={name: round(seconds, 3) for name, seconds in phases.items()},
        rto_seconds=round(sum(phases[name] for name in RECOVERY_PHASES), 3) if has_all else None,
        objective_seconds=objective.total_seconds() if objective is not None else None,
        restored_with=restored_with,
        started_with=started_with,
        keys_compared=keys_compared,
    )


def drill_disk_space_bytes(database_bytes: int) -> int:
    """Return the disk space that a drill needs for the snapshot file, the restored copy and the WAL.

    etcd preallocates two WAL files of 64 MB each (`SegmentSizeBytes` in wal.go).
    """
    return 2 * database_bytes + 2 * (64 << 20)


def combine_drill_checks(checks: Sequence[DrillCheck]) -> VerificationResult:
    if any(check.passed is False for check in checks):
        return VerificationResult.FAILED
    return (
        VerificationResult.INCONCLUSIVE if any(check.passed is None for check in checks) else VerificationResult.PASSED
    )
