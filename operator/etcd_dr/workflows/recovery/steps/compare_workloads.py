"""Compares the downloaded restore point with the newest readable state of the same cluster. Nothing is changed.

If a newer state is unusable, the next one is tried, and finally the restore point is examined alone. A failure becomes
a note, because it must not prevent the recovery.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from datetime import datetime

from etcd_dr import boltdb
from etcd_dr.boltdb.live_index import LiveIndex, LiveRecordMap, open_index
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.recovery.checks.disk_budget import MARGIN_BYTES
from etcd_dr.domain.recovery.data_loss.discarded_writes import DiscardedWrites, summarize_discarded_writes
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.steps import ProtectWorkloads
from etcd_dr.domain.text import escape_unprintable, format_duration, format_timestamp
from etcd_dr.domain.workloads.analysis import AnalysisOptions, RecordSelector, analyze, find_clusters, is_same_cluster
from etcd_dr.domain.workloads.impact import WorkloadImpact
from etcd_dr.domain.workloads.states import ComparedRecords
from etcd_dr.errors import Cancelled, RecoveryError
from etcd_dr.workflows.recovery.steps.disk_budget import guard_workspace_writes
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.recovery.steps.newer_states import NewerState, list_newer_states
from etcd_dr.workflows.recovery.steps.source_data import source_file

_NO_NEWER_STATE = "no newer state is readable, so the changes since the restore point are unknown"


@dataclass(frozen=True, slots=True)
class Comparison:
    """`writes` are the edits, as the records of the revision that follows the restore point."""

    impact: WorkloadImpact
    discarded: DiscardedWrites
    writes: Sequence[KeyVersion] = ()

    @classmethod
    def failed(cls, plan: Plan, problem: object) -> Comparison:
        notes = (escape_unprintable(f"unknown, because the comparison failed: {problem}"),)
        since = _restore_time(plan)
        return cls(WorkloadImpact(notes=notes), DiscardedWrites(since=since, until=since, revisions=0, notes=notes))


def compare_workloads(
    step: ProtectWorkloads, execution: RecoveryExecution, *, reserved_bytes: int = MARGIN_BYTES
) -> Comparison:
    """Compare the states, leaving `reserved_bytes` free in the state directory. Raises only Cancelled."""
    selector = RecordSelector()
    problems: list[str] = []
    with (
        _noting_failure(problems, "cannot examine the restore point"),
        open_index(source_file(execution), select=selector, stop=execution.context.raise_if_cancelled) as restored,
    ):
        return _Comparer(step, execution, restored, selector, reserved_bytes).compare()
    return Comparison.failed(execution.plan, problems[0])


@contextmanager
def _noting_failure(problems: list[str], description: str) -> Iterator[None]:
    try:
        yield
    except Cancelled:
        raise
    except Exception as error:  # noqa: BLE001 - the data can contain anything that a client has written
        problems.append(escape_unprintable(f"{description}: {error}"))


def _restore_time(plan: Plan) -> datetime:
    restore_point = plan.chosen.restore_point
    return restore_point.at if restore_point is not None else SnapshotId.parse(plan.facts.snapshot_id).taken_at


class _Comparer:
    def __init__(
        self,
        step: ProtectWorkloads,
        execution: RecoveryExecution,
        restored: LiveIndex,
        selector: RecordSelector,
        reserved_bytes: int,
    ) -> None:
        self._reserved_bytes = reserved_bytes
        self._step = step
        self._execution = execution
        self._restored = restored
        self._selector = selector
        self._problems: list[str] = []
        self._size_bytes = execution.workspace.size_bytes(source_file(execution)) or 0
        self._max_seconds = execution.limits.comparison_deadline(self._size_bytes)
        self._expires_at = execution.context.clock.monotonic() + self._max_seconds
        with boltdb.open_versions(source_file(execution), in_place=False) as versions:
            self._revision = versions.revision

    def compare(self) -> Comparison:
        execution = self._execution
        with _noting_failure(self._problems, "cannot search the store for a newer state"):
            for state in list_newer_states(self._step.members, execution, revision=self._revision):
                with _noting_failure(self._problems, f"not compared with {state.description}"):
                    return self._compare_with(state)
                if execution.context.clock.monotonic() > self._expires_at:
                    break
        self._problems.append(_NO_NEWER_STATE)
        records = LiveRecordMap(self._restored, self._restored.selected, stop=execution.context.raise_if_cancelled)
        return self._analyze(ComparedRecords(records), until=_restore_time(execution.plan), revision=self._revision)

    def _stop(self) -> None:
        context = self._execution.context
        context.raise_if_cancelled()
        if context.clock.monotonic() > self._expires_at:
            raise RecoveryError(f"the comparison took longer than {format_duration(self._max_seconds)}")

    def _compare_with(self, state: NewerState) -> Comparison:
        execution = self._execution
        with ExitStack() as stack:
            files = stack.enter_context(execution.workspace.open_download(early_copies=()))
            path = execution.workspace.path("source", "newer.db")
            file = files.begin_file(path, overwrite=True)
            stack.callback(file.abort)
            save = guard_workspace_writes(execution.ports.workspaces, file.write, reserved_bytes=self._reserved_bytes)

            def write(block: bytes) -> None:
                self._stop()
                save(block)

            state.download(file, write)
            newer = stack.enter_context(open_index(file.path, stop=self._stop))
            old_rows, new_rows = self._restored.missing_from(newer), newer.missing_from(self._restored)
            records = ComparedRecords(
                LiveRecordMap(self._restored, self._restored.selected | old_rows, stop=self._stop),
                LiveRecordMap(newer, new_rows, stop=self._stop),
                changed=new_rows | old_rows,
                is_current=state.is_current,
            )
            clusters = find_clusters(records.restored)
            if clusters and not any(is_same_cluster(records, keys) for keys in clusters):
                raise RecoveryError("it was emptied, or belongs to another Kubernetes cluster")
            with boltdb.open_versions(file.path, in_place=False) as versions:
                comparison = self._analyze(records, until=state.at, revision=versions.revision)
        source = {"compared_with": state.description, "source_flags": state.flags}
        return replace(comparison, impact=comparison.impact.model_copy(update=source))

    def _analyze(self, records: ComparedRecords, *, until: datetime, revision: int) -> Comparison:
        step = self._step
        options = AnalysisOptions(
            now=self._execution.context.clock.now(),
            is_exact=step.is_exact,
            control_plane=step.control_plane,
            deleted_nodes=step.deleted_nodes,
        )
        analysis = analyze(records, self._selector, options)
        notes = tuple(dict.fromkeys(self._problems))
        since = _restore_time(self._execution.plan)
        unlisted = () if records.is_current else (f"any changes after {format_timestamp(until)} are not listed",)
        period = DiscardedWrites(
            since=since, until=max(since, until), revisions=max(0, revision - self._revision), notes=notes or unlisted
        )
        writes = [self._next_version(key, value, records.restored.get(key)) for key, value in analysis.writes.items()]
        impact = analysis.impact.model_copy(update={"notes": notes if find_clusters(records.restored) else ()})
        return Comparison(impact, summarize_discarded_writes(period, records), writes)

    def _next_version(self, key: bytes, value: bytes | None, old: KeyVersion | None) -> KeyVersion:
        revision = self._revision + 1
        if old is None:
            return KeyVersion(key, revision, value, create_revision=revision, version=1)
        return old._replace(revision=revision, value=value, version=old.version + 1)
