"""Groups undo records into jobs. A job is one run of a command, plus the runs that resumed it."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import StrEnum

from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.keys.history import PastQuery
from etcd_dr.domain.keys.undo import UndoCounts, UndoOutcome, UndoRecord, digest_request
from etcd_dr.domain.signatures import SignatureCheck
from etcd_dr.errors import EtcdDrError

RESUME_PERIOD = timedelta(hours=24)


@dataclass(frozen=True, slots=True)
class UndoRun:
    """The records of one run. `signature` is acceptable only if that is true for both records."""

    record: UndoRecord
    outcome: UndoOutcome | None
    signature: SignatureCheck
    outcome_error: EtcdDrError | None = None

    @property
    def has_unknown_writes(self) -> bool:
        return self.outcome is None or bool(self.outcome.unconfirmed)

    @property
    def may_have_written(self) -> bool:
        return self.outcome is None or bool(self.outcome.written or self.outcome.unconfirmed)

    def may_belong_to(self, cluster_id: int, revision: int) -> bool:
        """Return whether the run can have happened on a cluster with this ID and current revision."""
        return self.record.etcd_cluster_id == format_etcd_id(cluster_id) and self.record.revision <= revision


class UndoJobStatus(StrEnum):
    FINISHED = "finished"
    UNFINISHED = "unfinished"
    UNREADABLE = "unreadable"


@dataclass(frozen=True, slots=True)
class UndoJob:
    """The runs of a job, oldest first. `undone_by` is the ID of the latest job that started to revert this job."""

    runs: tuple[UndoRun, ...]
    undone_by: str | None = None

    @property
    def id(self) -> str:
        return self.runs[0].record.job_id

    @property
    def run_ids(self) -> tuple[str, ...]:
        """The IDs of all runs, including the runs whose records are missing."""
        return tuple(dict.fromkeys(run_id for run in self.runs for run_id in (*run.record.resumes, run.record.id)))

    @property
    def started_at(self) -> datetime:
        return self.runs[0].record.created_at

    @property
    def created_by(self) -> str:
        return self.runs[0].record.created_by

    @property
    def counts(self) -> UndoCounts:
        """The writes that the first run planned."""
        return self.runs[0].record.planned

    @property
    def undoes(self) -> str | None:
        return self.runs[0].record.undoes

    @property
    def pinned(self) -> PastQuery:
        source = self.runs[0].record.source
        return PastQuery(source.name, source.at, source.revision, source.before_deletion)

    @property
    def is_trusted(self) -> bool:
        return all(run.signature.is_acceptable for run in self.runs)

    @property
    def status(self) -> UndoJobStatus:
        if len(self.runs) != len(self.run_ids) or any(run.outcome_error for run in self.runs):
            return UndoJobStatus.UNREADABLE
        outcome = self.runs[-1].outcome
        return UndoJobStatus.UNFINISHED if outcome is None or outcome.is_interrupted else UndoJobStatus.FINISHED


def group_jobs(runs: Iterable[UndoRun]) -> tuple[UndoJob, ...]:
    """Return the jobs, newest first."""
    runs_by_job: defaultdict[str, list[UndoRun]] = defaultdict(list)
    undone_by: dict[str | None, str] = {}
    for run in sorted(runs, key=lambda run: (len(run.record.resumes), run.record.created_at, run.record.revision)):
        runs_by_job[run.record.job_id].append(run)
    jobs = sorted(runs_by_job.items(), key=lambda item: item[1][0].record.created_at)
    for job_id, job_runs in jobs:
        undone_by[job_runs[0].record.undoes] = job_id
    return tuple(UndoJob(tuple(job_runs), undone_by.get(job_id)) for job_id, job_runs in reversed(jobs))


def find_unfinished_job(
    jobs: Sequence[UndoJob], request: str, *, cluster_id: int, revision: int, now: datetime
) -> UndoJob | None:
    """Return the latest job of a request if it is recent, partly applied and not undone. The job may be untrusted."""
    for job in jobs:
        last = job.runs[-1]
        if last.record.request_digest != digest_request(last.record.id, request):
            continue
        if not last.may_belong_to(cluster_id, revision):
            continue
        has_started = any(run.may_have_written for run in job.runs)
        is_open = has_started and job.status is UndoJobStatus.UNFINISHED and job.undone_by is None
        return job if is_open and abs(now - last.record.created_at) <= RESUME_PERIOD else None
    return None
