"""The state of the workloads after a recovery, as it is shown in the summary, the JSON output and the report."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from enum import StrEnum
from typing import Self

from pydantic import AwareDatetime, BaseModel, ConfigDict, Field

from etcd_dr.domain.sealed import hide_text
from etcd_dr.domain.text import escape_unprintable, format_count, singular_or_plural
from etcd_dr.hints import ShellCommand, hint

_MAX_NAMES = 3


class WorkloadState(StrEnum):
    UNAVAILABLE = "unavailable"
    UNKNOWN = "unknown"
    AVAILABLE = "available"


class _AvailabilityRecord(BaseModel):
    model_config = ConfigDict(frozen=True, extra="ignore")


class WorkloadStatus(_AvailabilityRecord):
    resource: str
    namespace: str
    name: str
    state: WorkloadState
    ready: int = Field(description="the number of pods that are known to be ready, and have stayed up")
    required: int = Field(description="the number of ready pods with which the workload is as available as it was")
    reason: str = ""
    next_step: str = ""

    @property
    def description(self) -> str:
        counts = f"{self.ready} of {format_count(self.required, 'pod')} ready"
        text = f"{self.resource}/{self.name} in {self.namespace} ({counts})"
        return escape_unprintable(f"{text}: {self.reason}" if self.reason else text)


class WorkloadAvailability(_AvailabilityRecord):
    """The result of checking the Deployments, StatefulSets and DaemonSets after a recovery."""

    checked_at: AwareDatetime
    expected: int = 0
    available: int = 0
    unknown: int = 0
    problem: str = Field(default="", description="why the workloads were not checked; empty if they were")
    notes: tuple[str, ...] = ()
    evicted_pods: int = Field(default=0, description="the number of pods that the check evicted from lost Nodes")
    workloads: tuple[WorkloadStatus, ...] = Field(default=(), description="starting with those that are not available")

    def with_workloads(self, workloads: Iterable[WorkloadStatus]) -> Self:
        ordered = sorted(workloads, key=lambda workload: list(WorkloadState).index(workload.state))
        states = [workload.state for workload in ordered]
        counts = {"available": states.count(WorkloadState.AVAILABLE), "unknown": states.count(WorkloadState.UNKNOWN)}
        return self.model_copy(update={"workloads": tuple(ordered), "expected": len(ordered), **counts})

    def without_names(self) -> Self:
        return self.model_copy(update={"workloads": (), "problem": hide_text(self.problem), "notes": ()})

    @property
    def is_complete(self) -> bool:
        return not self.problem and self.available == self.expected

    @property
    def missing(self) -> list[WorkloadStatus]:
        return [workload for workload in self.workloads if workload.state is not WorkloadState.AVAILABLE]

    @property
    def summary(self) -> str:
        if self.problem:
            return escape_unprintable(f"not checked: {self.problem}")
        text = f"{self.available} of {self.expected} {singular_or_plural(self.expected, 'is', 'are')} available"
        text += f", and the state of {self.unknown} is unknown" if self.unknown else ""
        return f"{text} ({'; '.join(self.notes)})" if self.notes else text

    def summary_lines(self, *, is_complete: bool = False) -> Iterator[str]:
        yield self.summary
        missing = self.missing
        shown = missing if is_complete else missing[:_MAX_NAMES]
        yield from (workload.description for workload in shown)
        if omitted := len(missing) - len(shown):
            yield f"and {omitted} more"

    def next_steps(self) -> list[str]:
        """Return the steps for the workloads that the summary names."""
        return list(dict.fromkeys(filter(None, (workload.next_step for workload in self.missing[:_MAX_NAMES]))))


def check_again_hint(recovery_id: str) -> str:
    return hint("Check the workloads again:", ShellCommand(f"etcd-dr recover status {recovery_id}"))


def markdown_section(availability: WorkloadAvailability) -> str:
    rows = [
        "| " + " | ".join(escape_unprintable(cell).replace("|", "\\|") for cell in _cells(workload)) + " |"
        for workload in availability.workloads
    ]
    table = ["| Workload | Namespace | State | Ready pods | Reason |", "| --- | --- | --- | --- | --- |", *rows]
    evicted = format_count(availability.evicted_pods, "pod")
    blocks = [
        "## Workloads after the recovery",
        f"Result: {availability.summary}.",
        f"The check evicted {evicted} from lost Nodes." if availability.evicted_pods else "",
        "\n".join(table) if rows else "",
    ]
    return "\n\n".join(filter(None, blocks))


def _cells(workload: WorkloadStatus) -> tuple[str, ...]:
    reason = workload.reason.replace("`", "'")
    counts = f"{workload.ready} of {workload.required}"
    return f"{workload.resource}/{workload.name}", workload.namespace, workload.state, counts, reason and f"`{reason}`"
