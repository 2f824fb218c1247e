"""Per-process activity metrics that jobs update directly."""

from __future__ import annotations

from dataclasses import dataclass

from prometheus_client import Counter, Gauge, Histogram

from etcd_dr.domain.snapshots.verification import VerificationResult
from etcd_dr.operator.metrics import sections


@dataclass(frozen=True, slots=True)
class CounterRow:
    """The definition of a metric that is updated by jobs.

    `labels` is a space-separated list of label names. `values` lists the possible values of the last label, if known.
    """

    section: str
    name: str
    labels: str
    text: str
    kind: type[Counter | Gauge | Histogram] = Counter
    values: tuple[str, ...] = ()


COUNTERS = (
    CounterRow(
        sections.JOBS,
        "snapshot",
        "cluster store result",
        "Number of snapshot runs by result: `success`, `unproven` (stored, but verification failed) or `failure` "
        "(not stored).",
        values=("success", "unproven", "failure"),
    ),
    CounterRow(
        sections.JOBS,
        "snapshot_duration_seconds",
        "cluster store",
        "Histogram of the duration of snapshot runs that stored a snapshot.",
        Histogram,
    ),
    CounterRow(
        sections.JOBS,
        "snapshot_phase_seconds",
        "cluster store phase",
        "Total time spent in each phase of a snapshot run. Phases can overlap.",
        values=(
            "choosing",
            "receiving",
            "storing",
            "reading back",
            "examining",
            "comparing",
            "finishing the upload",
            "gathering companions",
            "committing",
        ),
    ),
    CounterRow(
        sections.JOBS,
        "snapshot_stored_bytes",
        "cluster store",
        "Total bytes written to the store for committed snapshots.",
    ),
    CounterRow(
        sections.JOBS,
        "verification",
        "cluster store result",
        "Number of scheduled verifications by result: `sound`, `damaged` or `unreadable`.",
        values=("sound", "damaged", "unreadable"),
    ),
    CounterRow(
        sections.JOBS,
        "drill",
        "cluster store result",
        "Number of drills run by this process, by result: `passed`, `failed` or `inconclusive`.",
        values=tuple(VerificationResult),
    ),
    CounterRow(
        sections.JOBS,
        "retention",
        "cluster store result",
        "Number of snapshot deletions attempted by the retention policy, by result: `removed` or `refused` (locked "
        "in the store).",
        values=("removed", "refused"),
    ),
    CounterRow(
        sections.CHANGES,
        "changes_recorded",
        "cluster store",
        "Number of changes that this process has written to the change log.",
    ),
    CounterRow(
        sections.CHANGES,
        "changes_stored_bytes",
        "cluster store",
        "Total bytes that this process has written to the change log.",
    ),
    CounterRow(
        sections.DEFRAGMENTATION,
        "defragmentation_freed_bytes",
        "cluster store",
        "Total bytes that this process has freed by defragmentation, across all members.",
    ),
    CounterRow(
        sections.COPIES,
        "copy_objects",
        "cluster store kind",
        "Number of items that this process has copied to the store, by kind: `snapshot` or `segment`.",
        values=("snapshot", "segment"),
    ),
    CounterRow(
        sections.COPIES, "copy_bytes", "cluster store", "Total bytes that this process has copied to the store."
    ),
    CounterRow(sections.COPIES, "copy_failures", "cluster store", "Number of failed attempts to copy to the store."),
    CounterRow(
        sections.COPIES,
        "copy_repairs",
        "cluster store result",
        "Number of attempts to replace a damaged object in the store, by result: `repaired` or `failed`.",
        values=("repaired", "failed"),
    ),
    CounterRow(
        sections.COPIES,
        "copy_failovers",
        "cluster store",
        "Number of snapshots that were saved directly to this store because the main store was unusable.",
    ),
    # The label is named "task" because Prometheus uses "job" for the scrape target.
    CounterRow(
        sections.JOBS,
        "job_errors",
        "cluster task code",
        "Number of failed jobs, by task and [error code](exit-statuses.md).",
    ),
    CounterRow(
        sections.JOBS,
        "notifications",
        "receiver result",
        "Number of [notifications](how-to/send-notifications.md) by result: `delivered`, `failed` or `dropped`.",
        values=("delivered", "failed", "dropped"),
    ),
    CounterRow(
        sections.JOBS,
        "job_failing",
        "cluster task",
        "Whether the last run of the task in this process failed (1) or succeeded (0).",
        Gauge,
    ),
)

REQUEST_COUNTERS = (
    CounterRow(
        sections.REQUESTS,
        "requests_followed",
        "kind",
        "Whether the operator can list and watch this kind of custom resource (1) or not (0).",
        Gauge,
    ),
    CounterRow(
        sections.REQUESTS,
        "requests_answered",
        "cluster kind phase",
        "Number of processed requests by phase: `Completed`, `Failed`, `Refused` or `Pending` (released to be "
        "retried).",
        values=("Completed", "Failed", "Refused", "Pending"),
    ),
    CounterRow(
        sections.REQUESTS,
        "requests_unreported",
        "",
        "Number of requests whose result has not been written to the Kubernetes API yet.",
        Gauge,
    ),
    CounterRow(
        sections.REQUESTS,
        "kubernetes_call_failures",
        "code",
        "Number of failed Kubernetes API calls for custom resources, by [error code](exit-statuses.md).",
    ),
)
