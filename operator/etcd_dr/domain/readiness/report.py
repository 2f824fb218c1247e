"""What a monthly report says of a cluster's backups, as values with their words, and as programs read it.

- domain/readiness/report_rules.py works it out; docs/reference/json-output.md#report has what the keys mean.
- "No backup" and "no evidence" are two things. What was there and cannot be judged any more (nobody vouches for it, it
  vanished, it was removed before removals left a line) makes time unknown, never missed, and is named in `remarks`.
- Snapshots are counted by when they were taken, drills by when they were run. Whether one is proven or damaged is what
  was known when the report was made.
- A month begins and ends at midnight of its time zone, so one with a change of summer time is an hour shorter or
  longer.
- Text from a store stands in it as it is.
"""

from __future__ import annotations

import base64
import re
from calendar import month_name
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from enum import StrEnum
from functools import partial
from typing import Any
from zoneinfo import ZoneInfo

from etcd_dr.domain.changes.change_log import ChangeLog
from etcd_dr.domain.changes.recording import RecordingTerms
from etcd_dr.domain.documents import chosen_document
from etcd_dr.domain.readiness.objectives import Objectives, RtoStatus
from etcd_dr.domain.readiness.rpo_history import RpoHistory, Stretch
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.signatures import SIGNERS_NAME, fingerprint
from etcd_dr.domain.snapshots.catalogue import Catalogue, RemovalLine
from etcd_dr.domain.snapshots.proof import Proof, ProofResult
from etcd_dr.domain.text import count, for_count, long_duration
from etcd_dr.domain.timestamps import time_document
from etcd_dr.domain.watched.files import WatchLedger

_NOTHING = timedelta(0)
_SLACK = timedelta(days=1)
"""In a cluster's first day there is nothing yet that anybody would remove."""
_YEAR_FIRST = re.compile(r"(\d{4})[-/. ]?(\d{1,2})", re.ASCII)
_YEAR_LAST = re.compile(r"(\d{1,2})[-/. ](\d{4})", re.ASCII)
_BY_NAME = re.compile(r"([a-z]{3,})\.?(?:[-/, ]+(\d{4}))?", re.IGNORECASE)

PURPOSE = "etcd-dr-report"
"""The namespace of the signature: a key that signs something else for somebody signs no report by it."""

_RPO_KEYS = (
    "objective_seconds=terms.objectives.rpo gap_limit_seconds=terms.gap_limit kept_share=history.share "
    "kept_share_wanted=terms.share_wanted kept_seconds=history.kept missed_seconds=history.missed "
    "unknown_seconds=history.unknown worst_seconds=history.worst"
)


@dataclass(frozen=True, slots=True)
class Month:
    """One month in a time zone (a name such as `Europe/Berlin`)."""

    year: int
    number: int
    time_zone: str = "UTC"

    def __str__(self) -> str:
        return f"{self.year:04}-{self.number:02}"

    @property
    def name(self) -> str:
        """As a person says it: `December 2026`."""
        return f"{month_name[self.number]} {self.year}"

    @property
    def begin(self) -> datetime:
        return self._midnight(1)

    @property
    def end(self) -> datetime:
        """The first moment that is not in it."""
        return self.following.begin

    @property
    def following(self) -> Month:
        return Month(self.year + self.number // 12, self.number % 12 + 1, self.time_zone)

    @property
    def previous(self) -> Month:
        return Month(self.year - (self.number == 1), (self.number - 2) % 12 + 1, self.time_zone)

    def __contains__(self, moment: datetime) -> bool:
        return self.begin <= moment < self.end

    def days(self) -> Iterator[tuple[datetime, datetime]]:
        """Yield when each day begins and ends; one with a change of summer time has 23 or 25 hours."""
        number = 1
        begin = self.begin
        while begin < self.end:
            after = self._midnight(number + 1) if begin + timedelta(days=1, hours=2) < self.end else self.end
            yield begin, after
            number = number + 1
            begin = after

    def local(self, moment: datetime) -> datetime:
        """Return a moment as the clocks of the time zone show it."""
        return moment.astimezone(ZoneInfo(self.time_zone))

    def _midnight(self, day: int) -> datetime:
        return datetime(self.year, self.number, day, tzinfo=ZoneInfo(self.time_zone)).astimezone(UTC)

    @classmethod
    def of(cls, moment: datetime, time_zone: str) -> Month:
        """Return the month in which a moment lies."""
        local = moment.astimezone(ZoneInfo(time_zone))
        return cls(local.year, local.month, time_zone)

    @classmethod
    def parse(cls, text: str, *, now: datetime, time_zone: str) -> Month:
        """Return the month that `text` names: `2026-12`, `12/2026`, `december` or `Dec 2026`. A name without a year is
        the last such month that has begun. Raises ValueError for what is none, and for one that has not begun."""
        said = text.strip()
        current = cls.of(now, time_zone)
        year, number = _numbers(said, current)
        if not (1 <= number <= 12 and 2000 <= year <= 9998):
            raise ValueError(f"invalid month {text[:40]!r}: use the format YYYY-MM, such as {current.previous}")
        month = cls(year, number, time_zone)
        if month.begin > now:
            raise ValueError(f"{month.name} has not started yet; the last complete month is {current.previous}")
        return month


def _numbers(said: str, current: Month) -> tuple[int, int]:
    """Return year and month, zeros for what names none."""
    if found := _YEAR_FIRST.fullmatch(said):
        return int(found[1]), int(found[2])
    if found := _YEAR_LAST.fullmatch(said):
        return int(found[2]), int(found[1])
    found = _BY_NAME.fullmatch(said)
    named = [n for n in range(1, 13) if found and month_name[n].lower().startswith(found[1].lower())]
    if found is None or len(named) != 1:
        return 0, 0
    return int(found[2] or current.year - (named[0] > current.number)), named[0]


@dataclass(frozen=True, slots=True)
class ReportSigner:
    """Who signs: a name as `principal` gives it, and a public key as text."""

    name: str
    key: str

    @property
    def fingerprint(self) -> str:
        """What `ssh-keygen -l` says of the key."""
        return fingerprint(base64.b64decode(self.key.split()[1]))

    @property
    def line(self) -> str:
        """Its line of `allowed_signers`."""
        return f'{self.name} namespaces="{PURPOSE}" {self.key}'

    def command(self, file: str) -> str:
        """Return what checks a file where it lies beside its signature, on Linux and macOS."""
        return f"ssh-keygen -Y verify -f {SIGNERS_NAME} -I {self.name} -n {PURPOSE} -s {file}.sig < {file}"

    def windows_command(self, file: str) -> str:
        """Return the same for Windows."""
        return f'cmd /c "{self.command(file)}"'


def with_signer(signers: str, signer: ReportSigner) -> str:
    """Return the text of an `allowed_signers` file with this signer in it, and all who were there before."""
    lines = signers.splitlines()
    return "".join(f"{line}\n" for line in (*lines, *([] if signer.line in lines else [signer.line])))


class Answer(StrEnum):
    """Whether backups were taken, proven and restored. `unknown`: there is no evidence, which is no
    proof that there was no backup."""

    YES = "yes"
    YES_BUT = "yes-but"
    NO = "no"
    UNKNOWN = "unknown"

    @property
    def words(self) -> str:
        return {"yes-but": "yes, with warnings", "unknown": "no evidence"}.get(self.value, self.value)


@dataclass(frozen=True, slots=True, kw_only=True)
class ReportTerms:
    """What a month is judged by. `longest_wait`: what counts as a gap where there is no RPO.
    `changes`: how they are recorded."""

    objectives: Objectives = field(default_factory=Objectives)
    policy: RetentionPolicy = field(default_factory=RetentionPolicy)
    longest_wait: timedelta = timedelta(days=1)
    changes: RecordingTerms = field(default_factory=RecordingTerms)

    @property
    def gap_limit(self) -> timedelta:
        return self.objectives.rpo or self.longest_wait

    @property
    def share_wanted(self) -> float | None:
        return self.objectives.rpo_share if self.objectives.rpo else None


@dataclass(frozen=True, slots=True, kw_only=True)
class MonthFacts:
    """What the store tells of a month and of what is next to it on both sides.

    `removed` are the lines of removed snapshots. `drills` are all of the month with the id of their snapshot, also
    where a later one replaced them. `kept_at` are the times of all snapshots that are there; `lines_since`: since when
    removals leave lines; `changes`: the log between snapshots, as it is now. `watching_since`: when the cluster's place
    in the store was claimed. `watched`: what else is known of another tool's files.
    """

    month: Month
    now: datetime
    catalogue: Catalogue
    removed: tuple[RemovalLine, ...] = ()
    drills: tuple[tuple[str, Proof], ...] = ()
    kept_at: tuple[datetime, ...] = ()
    lines_since: datetime | None = None
    watching_since: datetime | None = None
    watched: WatchLedger | None = None
    changes: ChangeLog | None = None


@dataclass(frozen=True, slots=True)
class Drill:
    """One rehearsal. `seconds` None: it did not measure the whole way; `objective_seconds` is the RTO
    that it was held to."""

    at: datetime
    snapshot_id: str
    result: ProofResult
    seconds: float | None = None
    objective_seconds: float | None = None
    detail: str = ""

    @property
    def is_late(self) -> bool:
        return self.seconds is not None and self.objective_seconds is not None and self.seconds > self.objective_seconds


@dataclass(frozen=True, slots=True)
class Day:
    """How many snapshots a day had: all, and the proven ones among them."""

    begin: datetime
    taken: int
    proven: int


@dataclass(frozen=True, slots=True, order=True)
class Removals:
    """How many snapshots went for one reason. `by` is `retention`, or who asked."""

    by: str
    reason: str
    count: int


@dataclass(frozen=True, slots=True)
class OddSnapshot:
    """One that does not count, and why. `text` may come from the store."""

    snapshot_id: str
    text: str


@dataclass(frozen=True, slots=True, kw_only=True)
class MonthlyReport:
    """One cluster's month. Counts are of snapshots taken in it. `history` None: nothing is known at all; `lines_since`:
    since when removals leave a record in the store."""

    cluster: str
    month: Month
    made_at: datetime
    taken: int
    kept: int
    encrypted: int
    """Of those that are kept: a record of a removal does not say it."""
    removed: tuple[Removals, ...]
    proven: int
    levels: Mapping[str, int]
    damaged: tuple[OddSnapshot, ...]
    unsigned: tuple[OddSnapshot, ...]
    vanished: tuple[OddSnapshot, ...]
    unreadable: tuple[OddSnapshot, ...]
    signers: Mapping[str, int]
    drills: tuple[Drill, ...]
    last_good_drill_at: datetime | None
    terms: ReportTerms
    history: RpoHistory | None
    rto: RtoStatus
    days: tuple[Day, ...]
    etcd_versions: tuple[str, ...]
    tool_versions: tuple[str, ...]
    made_by_tools: Mapping[str, int]
    lines_since: datetime | None

    @property
    def since(self) -> datetime | None:
        """From when on it speaks of the month: later than its beginning where the cluster is younger."""
        return self.history.since if self.history is not None else None

    @property
    def until(self) -> datetime:
        return min(self.month.end, self.made_at)

    @property
    def gaps(self) -> tuple[Stretch, ...]:
        """Time in which more than the limit would have been lost."""
        return tuple(each for each in self.history.stretches if each.is_known) if self.history is not None else ()

    @property
    def unknown(self) -> tuple[Stretch, ...]:
        """Time of which nothing tells."""
        return tuple(each for each in self.history.stretches if not each.is_known) if self.history is not None else ()

    @property
    def passed(self) -> int:
        """How many drills restored a snapshot."""
        return sum(drill.result is ProofResult.PASSED for drill in self.drills)

    @property
    def answer(self) -> Answer:
        history = self.history
        if not self.proven:
            is_unknown = history is None or bool(self.unknown or self.unsigned)
            return Answer.UNKNOWN if is_unknown and not self.gaps else Answer.NO
        reservations = (
            not self.passed,
            any(drill.result is ProofResult.FAILED or drill.is_late for drill in self.drills),
            self.damaged or self.vanished or self.unsigned or self.unknown,
            history is None or history.share is None or history.share < history.share_wanted,
        )
        return Answer.YES_BUT if any(reservations) else Answer.YES

    @property
    def summary(self) -> str:
        """The answer in one sentence."""
        if not self.taken:
            return self._no_backups_summary
        told = "Backups were taken, verified and restored"
        if not self.proven:
            told = "Backups were taken, but none was verified"
        elif not self.passed:
            drilled = "no restore drill passed" if self.drills else "none was restored in a drill"
            told = f"Backups were taken and verified, but {drilled}"
        drills = [f"{self.passed} of {count(len(self.drills), 'drill')} passed"] if self.drills else []
        numbers = ", ".join([f"{self.taken} taken", f"{self.proven} verified", *drills])
        return f"{told}: {numbers}. {self._gap_words}"

    @property
    def _no_backups_summary(self) -> str:
        if self.answer is not Answer.UNKNOWN:
            return f"No backup was taken. {self._gap_words}"
        if self.history is None:
            return "There is no evidence of backups, because the store has no records for the reporting period."
        if self.unsigned:
            return for_count(
                len(self.unsigned),
                "There is no evidence of backups, because the only backup found has no trusted signature.",
                f"There is no evidence of backups, because the {len(self.unsigned)} backups found have no trusted "
                "signature.",
            )
        return "There is no evidence of backups."

    @property
    def _gap_words(self) -> str:
        if self.history is None:
            return "It is unknown whether there were gaps in coverage."
        unknown = sum((gap.length for gap in self.unknown), _NOTHING)
        gaps = self.gaps
        longest = long_duration(max((gap.length for gap in gaps), default=_NOTHING))
        words = f"There was one gap in coverage, lasting {longest}." if gaps else "No gaps in coverage were found."
        if len(gaps) > 1:
            words = f"There were {len(gaps)} gaps in coverage. The longest lasted {longest}."
        return f"{words} Evidence is missing for {long_duration(unknown)}." if unknown else words

    @property
    def remarks(self) -> tuple[str, ...]:
        """What a reader must know of the limits of this report, in sentences."""
        return tuple(self._limits())

    def _limits(self) -> Iterator[str]:
        since = self.since
        lines_since = self.lines_since or self.made_at

        def when(moment: datetime) -> str:
            return f"{self.month.local(moment):%Y-%m-%d %H:%M}"

        if self.until < self.month.end:
            yield f"The month is not over. This report covers the period up to {when(self.until)}."
        if since is None and self.taken:
            yield (
                "The backups for the reporting period were added to the store afterward, so their availability "
                "during the period is unknown."
            )
        elif since is None:
            yield "The reporting period cannot be assessed, because the store has no records for it."
        elif since > self.month.begin:
            yield (
                f"Backup records for this cluster start on {when(since)}. This report does not cover the time before "
                "that."
            )
        if since is not None and lines_since > since + _SLACK and not self.terms.policy.is_empty:
            before = f" before {when(lines_since)}" if self.lines_since is not None else ""
            yield (
                f"There is no record of backups deleted from the store{before}, "
                "so this report may undercount backups. Periods that a deleted backup may have covered are "
                "shown as “no evidence”, not as gaps."
            )
        if self.unsigned:
            yield for_count(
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
            yield for_count(
                len(self.vanished),
                "1 backup from this month is missing from the store. A signed record shows that it existed, but "
                "there is no record of its deletion.",
                f"{len(self.vanished)} backups from this month are missing from the store. Signed records show that "
                "they existed, but there is no record of their deletion.",
            )


@dataclass(frozen=True, slots=True)
class ReportOrigin:
    """Who made a report, with what, from which store, and who signs it; `signer` None: nobody."""

    made_by: str
    tool_version: str
    store: str
    retention: str
    """The rules of retention in words, as configured when it was made; empty: not known."""
    signer: ReportSigner | None = None


_chosen = partial(chosen_document, time=time_document)


def report_document(report: MonthlyReport, origin: ReportOrigin) -> dict[str, Any]:
    """Return the report for programs."""
    signer = {**_chosen(origin.signer, "name key fingerprint"), "namespace": PURPOSE} if origin.signer else None
    return {
        "version": 1,
        "cluster": report.cluster,
        "month": str(report.month),
        **_chosen(report, "time_zone=month.time_zone since until"),
        "is_over": report.until == report.month.end,
        **_chosen(report, "answer summary remarks"),
        "snapshots": {
            **_chosen(report, "taken kept encrypted removed proven levels damaged unsigned vanished unreadable"),
            "signers": [{"signer": name, "count": number} for name, number in report.signers.items()],
            "sources": [{"platform": name, "count": number} for name, number in report.made_by_tools.items()],
            **_chosen(report, "days"),
        },
        "drills": [
            _chosen(drill, "at snapshot=snapshot_id result rto_seconds=seconds objective_seconds detail")
            for drill in report.drills
        ],
        **_chosen(report, "last_good_drill_at"),
        "rpo": {
            **_chosen(report, _RPO_KEYS),
            "gaps": _gaps(report.gaps),
            "unknown": _gaps(report.unknown),
        },
        # Without a basis nothing was judged.
        "rto": _chosen(report.rto, "objective_seconds=objective status expected_seconds=expected basis")
        | ({} if report.rto.basis else {"status": None}),
        **_chosen(report, "etcd_versions"),
        "made": {
            **_chosen(report, "at=made_at"),
            **_chosen(origin, "by=made_by tool_version store retention"),
            **_chosen(report, "snapshots_by=tool_versions"),
        },
        "signer": signer,
    }


def _gaps(gaps: Sequence[Stretch]) -> list[dict[str, Any]]:
    return [_chosen(gap, "begin end=ended_at seconds=length loss_seconds=loss") for gap in gaps]
