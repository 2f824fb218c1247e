"""The data and summary text of a cluster's monthly backup report.

`domain/monthly_report/rules.py` computes the report. For the JSON format, see
docs/reference/json-output.md#report-file.

If a snapshot has no trusted signature, has vanished or was deleted without a record, backup coverage cannot be
confirmed. The affected period is reported as unknown, not as an RPO breach.

Snapshots and drills count toward the month in which they occurred, but are shown with their current verification
status. This module does not escape text from the store.
"""

from __future__ import annotations

import base64
import re
from calendar import month_name
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from enum import StrEnum
from zoneinfo import ZoneInfo

from etcd_dr.domain.changes.change_log import ChangeLog
from etcd_dr.domain.changes.recording import RecordingSettings
from etcd_dr.domain.external_backups.ledger import ExternalBackupLedger
from etcd_dr.domain.readiness.objectives import Objectives, RtoStatus
from etcd_dr.domain.readiness.rpo_history import RpoGap, RpoHistory
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.signatures import ALLOWED_SIGNERS_NAME, fingerprint
from etcd_dr.domain.snapshots.catalog import Catalog, CheckedRemoval
from etcd_dr.domain.snapshots.verification import Verification, VerificationResult
from etcd_dr.domain.text import format_count, format_duration, singular_or_plural

_ZERO = timedelta(0)
_INITIAL_GRACE_PERIOD = timedelta(days=1)
"""The report assumes that no snapshot is deleted during a cluster's first day."""
_YEAR_FIRST = re.compile(r"(\d{4})[-/. ]?(\d{1,2})", re.ASCII)
_YEAR_LAST = re.compile(r"(\d{1,2})[-/. ](\d{4})", re.ASCII)
_BY_NAME = re.compile(r"([a-z]{3,})\.?(?:[-/, ]+(\d{4}))?", re.IGNORECASE)

REPORT_SIGNATURE_NAMESPACE = "etcd-dr-report"
"""The SSH signature namespace, which prevents a signature made for another purpose from validating a report."""


@dataclass(frozen=True, slots=True)
class Month:
    """A calendar month in an IANA time zone such as `Europe/Berlin`.

    Its boundaries are at local midnight, so a daylight saving time change makes it an hour shorter or longer.
    """

    year: int
    number: int
    time_zone: str = "UTC"

    def __str__(self) -> str:
        return f"{self.year:04}-{self.number:02}"

    @property
    def name(self) -> str:
        return f"{month_name[self.number]} {self.year}"

    @property
    def start(self) -> datetime:
        return self._midnight(1)

    @property
    def end(self) -> datetime:
        """The exclusive end of the month, in UTC."""
        return self.following.start

    @property
    def following(self) -> Month:
        return Month(self.year + self.number // 12, self.number % 12 + 1, self.time_zone)

    @property
    def previous(self) -> Month:
        year = self.year - 1 if self.number == 1 else self.year
        return Month(year, (self.number - 2) % 12 + 1, self.time_zone)

    def __contains__(self, timestamp: datetime) -> bool:
        return self.start <= timestamp < self.end

    def days(self) -> Iterator[tuple[datetime, datetime]]:
        number = 1
        start = self.start
        while start < self.end:
            end = self._midnight(number + 1) if start + timedelta(days=1, hours=2) < self.end else self.end
            yield start, end
            number = number + 1
            start = end

    def local(self, timestamp: datetime) -> datetime:
        return timestamp.astimezone(ZoneInfo(self.time_zone))

    def _midnight(self, day: int) -> datetime:
        return datetime(self.year, self.number, day, tzinfo=ZoneInfo(self.time_zone)).astimezone(UTC)

    @classmethod
    def of(cls, timestamp: datetime, time_zone: str) -> Month:
        local = timestamp.astimezone(ZoneInfo(time_zone))
        return cls(local.year, local.month, time_zone)

    @classmethod
    def parse(cls, text: str, *, now: datetime, time_zone: str) -> Month:
        """Parse a month such as `2026-12`, `12/2026`, `december` or `Dec 2026`.

        If the year is omitted, the most recent occurrence is used, which may be the current month. Raises ValueError
        for invalid input or a future month.
        """
        stripped = text.strip()
        current = cls.of(now, time_zone)
        year, number = _parse_year_and_month(stripped, current)
        if not (1 <= number <= 12 and 2000 <= year <= 9998):
            raise ValueError(f"invalid month {text[:40]!r}: use the format YYYY-MM, such as {current.previous}")
        month = cls(year, number, time_zone)
        if month.start > now:
            raise ValueError(f"{month.name} has not started yet; the last complete month is {current.previous}")
        return month


def _parse_year_and_month(text: str, current: Month) -> tuple[int, int]:
    if match := _YEAR_FIRST.fullmatch(text):
        return int(match[1]), int(match[2])
    if match := _YEAR_LAST.fullmatch(text):
        return int(match[2]), int(match[1])
    match = _BY_NAME.fullmatch(text)
    if match is None:
        return 0, 0
    candidates = [number for number in range(1, 13) if month_name[number].lower().startswith(match[1].lower())]
    if len(candidates) != 1:
        return 0, 0

    number = candidates[0]
    default_year = current.year - 1 if number > current.number else current.year
    return int(match[2] or default_year), number


@dataclass(frozen=True, slots=True)
class ReportSigner:
    """The SSH principal name and OpenSSH public key of a report's signer."""

    name: str
    key: str

    @property
    def fingerprint(self) -> str:
        """The key fingerprint, as printed by `ssh-keygen -l`."""
        return fingerprint(base64.b64decode(self.key.split()[1]))

    @property
    def line(self) -> str:
        """The signer's entry in an `allowed_signers` file."""
        return f'{self.name} namespaces="{REPORT_SIGNATURE_NAMESPACE}" {self.key}'

    def command(self, file: str) -> str:
        return (
            f"ssh-keygen -Y verify -f {ALLOWED_SIGNERS_NAME} -I {self.name} -n {REPORT_SIGNATURE_NAMESPACE} -s "
            f"{file}.sig < {file}"
        )

    def windows_command(self, file: str) -> str:
        return f'cmd /c "{self.command(file)}"'


def with_signer(signers: str, signer: ReportSigner) -> str:
    lines = signers.splitlines()
    if signer.line not in lines:
        lines.append(signer.line)
    return "".join(f"{line}\n" for line in lines)


class ReportVerdict(StrEnum):
    """Whether backups were taken, verified and restored. `UNKNOWN` means that there is no evidence either way."""

    YES = "yes"
    YES_BUT = "yes-but"
    NO = "no"
    UNKNOWN = "unknown"

    @property
    def label(self) -> str:
        return {"yes-but": "yes, with warnings", "unknown": "no evidence"}.get(self.value, self.value)


@dataclass(frozen=True, slots=True, kw_only=True)
class ReportSettings:
    """The settings for a monthly report.

    If no RPO is configured, `max_snapshot_age` is the threshold for gaps in backup coverage.
    """

    objectives: Objectives = field(default_factory=Objectives)
    policy: RetentionPolicy = field(default_factory=RetentionPolicy)
    max_snapshot_age: timedelta = timedelta(days=1)
    changes: RecordingSettings = field(default_factory=RecordingSettings)

    @property
    def gap_limit(self) -> timedelta:
        return self.objectives.rpo or self.max_snapshot_age

    @property
    def target_share(self) -> float | None:
        return self.objectives.rpo_share if self.objectives.rpo else None


@dataclass(frozen=True, slots=True, kw_only=True)
class MonthFacts:
    """The store data for a monthly report, including the periods just before and after the month.

    `drills` includes superseded drills. `retained_times` contains the timestamps of all snapshots that are still in the
    store. `monitored_since` is when the cluster claimed its store prefix.
    """

    month: Month
    now: datetime
    catalog: Catalog
    removed: tuple[CheckedRemoval, ...] = ()
    drills: tuple[tuple[str, Verification], ...] = ()
    retained_times: tuple[datetime, ...] = ()
    deletions_recorded_since: datetime | None = None
    monitored_since: datetime | None = None
    external_backups: ExternalBackupLedger | None = None
    changes: ChangeLog | None = None


@dataclass(frozen=True, slots=True)
class ReportedDrill:
    """One restore drill in a report.

    `seconds` is None if the drill did not measure a complete restore. `objective_seconds` is the applicable RTO.
    """

    at: datetime
    snapshot_id: str
    result: VerificationResult
    seconds: float | None = None
    objective_seconds: float | None = None
    detail: str = ""

    @property
    def exceeds_rto(self) -> bool:
        return self.seconds is not None and self.objective_seconds is not None and self.seconds > self.objective_seconds


@dataclass(frozen=True, slots=True)
class DailySnapshotCount:
    start: datetime
    taken: int
    verified: int


@dataclass(frozen=True, slots=True, order=True)
class RemovalCount:
    """The number of snapshots deleted for a given reason. `by` is either `retention` or a user name."""

    by: str
    reason: str
    count: int


@dataclass(frozen=True, slots=True)
class ExcludedSnapshot:
    """A snapshot that the report does not count as a valid backup.

    `text` gives the reason and may include text read from the store.
    """

    snapshot_id: str
    text: str


@dataclass(frozen=True, slots=True, kw_only=True)
class MonthlyReport:
    """The backup report for one cluster and month. All snapshot counts refer to snapshots taken in that month.

    `history` is None if the store has no records for the period.
    """

    cluster: str
    month: Month
    created_at: datetime
    taken: int
    retained: int
    encrypted: int
    """The number of retained snapshots that are encrypted. Deletion records do not include the encryption status."""
    removed: tuple[RemovalCount, ...]
    verified: int
    levels: Mapping[str, int]
    damaged: tuple[ExcludedSnapshot, ...]
    unsigned: tuple[ExcludedSnapshot, ...]
    vanished: tuple[ExcludedSnapshot, ...]
    unreadable: tuple[ExcludedSnapshot, ...]
    signers: Mapping[str, int]
    drills: tuple[ReportedDrill, ...]
    last_good_drill_at: datetime | None
    settings: ReportSettings
    history: RpoHistory | None
    rto: RtoStatus
    days: tuple[DailySnapshotCount, ...]
    etcd_versions: tuple[str, ...]
    tool_versions: tuple[str, ...]
    counts_by_platform: Mapping[str, int]
    deletions_recorded_since: datetime | None
    unreadable_stores: tuple[str, ...] = ()

    @property
    def since(self) -> datetime | None:
        """The start of the reporting period. For a new cluster, this can be mid-month."""
        return self.history.since if self.history is not None else None

    @property
    def until(self) -> datetime:
        return min(self.month.end, self.created_at)

    @property
    def gaps(self) -> tuple[RpoGap, ...]:
        return tuple(period for period in self.history.gaps if period.is_known) if self.history is not None else ()

    @property
    def unknown(self) -> tuple[RpoGap, ...]:
        return tuple(period for period in self.history.gaps if not period.is_known) if self.history is not None else ()

    @property
    def passed_drill_count(self) -> int:
        return sum(drill.result is VerificationResult.PASSED for drill in self.drills)

    @property
    def verdict(self) -> ReportVerdict:
        history = self.history
        if not self.verified:
            is_unknown = history is None or bool(self.unknown or self.unsigned)
            return ReportVerdict.UNKNOWN if is_unknown and not self.gaps else ReportVerdict.NO
        warnings = (
            not self.passed_drill_count,
            any(drill.result is VerificationResult.FAILED or drill.exceeds_rto for drill in self.drills),
            self.damaged or self.vanished or self.unsigned or self.unknown,
            history is None or history.share is None or history.share < history.target_share,
        )
        return ReportVerdict.YES_BUT if any(warnings) else ReportVerdict.YES

    @property
    def summary(self) -> str:
        if not self.taken:
            return self._no_backups_summary
        headline = "Backups were taken, verified and restored"
        if not self.verified:
            headline = "Backups were taken, but none was verified"
        elif not self.passed_drill_count:
            drilled = "no restore drill passed" if self.drills else "none was restored in a drill"
            headline = f"Backups were taken and verified, but {drilled}"
        drills = (
            [f"{self.passed_drill_count} of {format_count(len(self.drills), 'drill')} passed"] if self.drills else []
        )
        numbers = ", ".join([f"{self.taken} taken", f"{self.verified} verified", *drills])
        return f"{headline}: {numbers}. {self._gap_summary}"

    @property
    def _no_backups_summary(self) -> str:
        if self.verdict is not ReportVerdict.UNKNOWN:
            return f"No backup was taken. {self._gap_summary}"
        if self.history is None:
            return "There is no evidence of backups, because the store has no records for the reporting period."
        if self.unsigned:
            return singular_or_plural(
                len(self.unsigned),
                "There is no evidence of backups, because the only backup found has no trusted signature.",
                f"There is no evidence of backups, because the {len(self.unsigned)} backups found have no trusted "
                "signature.",
            )
        return "There is no evidence of backups."

    @property
    def _gap_summary(self) -> str:
        if self.history is None:
            return "It is unknown whether there were gaps in coverage."
        unknown = sum((gap.length for gap in self.unknown), _ZERO)
        gaps = self.gaps
        longest = format_duration(max((gap.length for gap in gaps), default=_ZERO))
        text = f"There was one gap in coverage, lasting {longest}." if gaps else "No gaps in coverage were found."
        if len(gaps) > 1:
            text = f"There were {len(gaps)} gaps in coverage. The longest lasted {longest}."
        return f"{text} Evidence is missing for {format_duration(unknown)}." if unknown else text

    @property
    def remarks(self) -> tuple[str, ...]:
        return tuple(self._describe_limitations())

    def _describe_limitations(self) -> Iterator[str]:
        since = self.since
        recorded_since = self.deletions_recorded_since or self.created_at

        def format_time(timestamp: datetime) -> str:
            return f"{self.month.local(timestamp):%Y-%m-%d %H:%M}"

        for store in self.unreadable_stores:
            yield f"Store {store} could not be read. This report omits backups that are recorded only in that store."
        if self.until < self.month.end:
            yield f"The month is not over. This report covers the period up to {format_time(self.until)}."
        if since is None and self.taken:
            yield (
                "The backups for the reporting period were added to the store afterward, so their availability "
                "during the period is unknown."
            )
        elif since is None:
            yield "The reporting period cannot be assessed, because the store has no records for it."
        elif since > self.month.start:
            yield (
                f"Backup records for this cluster start on {format_time(since)}. This report does not cover the time "
                "before that."
            )
        if since is not None and recorded_since > since + _INITIAL_GRACE_PERIOD and not self.settings.policy.is_empty:
            before = f" before {format_time(recorded_since)}" if self.deletions_recorded_since is not None else ""
            yield (
                f"There is no record of backups deleted from the store{before}, "
                "so this report may undercount backups. Periods that a deleted backup may have covered are "
                "shown as “no evidence”, not as gaps."
            )
        if self.unsigned:
            yield singular_or_plural(
                len(self.unsigned),
                "1 backup from this month has no trusted signature. It is not counted as evidence.",
                f"{len(self.unsigned)} backups from this month have no trusted signature. They are not counted as "
                "evidence.",
            )
        if self.taken and not self.signers:
            yield (
                "Backup signatures were not checked, because no trusted signer is configured. Anyone with write "
                "access to the store could have created the backups that this report counts."
            )
        if self.vanished:
            yield singular_or_plural(
                len(self.vanished),
                "1 backup from this month is missing from the store. A signed record shows that it existed, but "
                "there is no record of its deletion.",
                f"{len(self.vanished)} backups from this month are missing from the store. Signed records show that "
                "they existed, but there is no record of their deletion.",
            )


@dataclass(frozen=True, slots=True)
class ReportOrigin:
    """Details of how a report was generated. `signer` is None for an unsigned report."""

    created_by: str
    tool_version: str
    store: str
    retention: str
    """A description of the retention policy when the report was generated, or an empty string if it is unknown."""
    signer: ReportSigner | None = None
