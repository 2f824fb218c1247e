"""Compares the downloaded restore point with the newest readable state of the same cluster. Nothing is changed.

If a newer state is unusable, the next one is tried, and finally the restore point is examined alone. A failure becomes
a note, because it must not prevent the recovery.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass, replace
from datetime import datetime
from functools import cache

from etcd_dr.boltdb.live_index import LiveRecordMap
from etcd_dr.domain.clients.impact import ClientImpact
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.object_keys import ClusterKeys
from etcd_dr.domain.recovery.checks.disk_budget import MARGIN_BYTES
from etcd_dr.domain.recovery.data_loss.discarded_writes import DiscardedWrites, summarize_discarded_writes
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.planning.workload_plan import can_compare_after_stop
from etcd_dr.domain.recovery.steps import FetchSnapshot, ProtectWorkloads
from etcd_dr.domain.text import escape_unprintable, format_duration, format_timestamp
from etcd_dr.domain.workloads.analysis import AnalysisOptions, RecordSelector, analyze, find_clusters, is_same_cluster
from etcd_dr.domain.workloads.expected import ExpectedWorkloads, RestoredCluster
from etcd_dr.domain.workloads.impact import WorkloadImpact
from etcd_dr.domain.workloads.lineage import has_older_records
from etcd_dr.domain.workloads.states import ComparedRecords
from etcd_dr.errors import Cancelled, RecoveryError
from etcd_dr.workflows.recovery.steps.at_rest_keys import AtRestKeys, DecryptedRecords
from etcd_dr.workflows.recovery.steps.compare_clients import (
    ClientComparison,
    IndexedState,
    StateDifference,
    compare_clients,
    decide_clients,
    open_state,
)
from etcd_dr.workflows.recovery.steps.disk_budget import guard_workspace_writes
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.recovery.steps.newer_states import (
    NewerState,
    find_shared_revision,
    list_newer_states,
    member_state,
)
from etcd_dr.workflows.recovery.steps.source_data import source_file

_NO_NEWER_STATE = "no newer state is readable, so the changes since the restore point are unknown"
_UNKNOWN_CLUSTER = ExpectedWorkloads(clusters=(RestoredCluster(),))


@dataclass(frozen=True, slots=True)
class Comparison:
    """`writes` are the edits of Kubernetes objects, as the records of the revision that follows the restore point.

    `has_diverged` is true if the other state continues from an earlier restore point, so that it lacks restored data.
    """

    impact: WorkloadImpact
    discarded: DiscardedWrites
    clients: ClientComparison
    writes: Sequence[KeyVersion] = ()
    expected: ExpectedWorkloads = _UNKNOWN_CLUSTER
    has_diverged: bool = False

    @classmethod
    def failed(cls, plan: Plan, problem: object) -> Comparison:
        notes = (escape_unprintable(f"unknown, because the comparison failed: {problem}"),)
        since = _restore_time(plan)
        discarded = DiscardedWrites(since=since, until=since, revisions=0, notes=notes)
        return cls(
            WorkloadImpact(notes=notes), discarded, ClientComparison(ClientImpact(is_examined=False, notes=notes))
        )


def compare_workloads(
    step: ProtectWorkloads,
    execution: RecoveryExecution,
    *,
    reserved_bytes: int = MARGIN_BYTES,
    lists_workloads: bool = False,
) -> Comparison:
    """Compare the states, leaving `reserved_bytes` free in the state directory. Raises only Cancelled."""
    keys = AtRestKeys(execution)
    selector = RecordSelector(keys.decrypt)
    problems: list[str] = []
    stop = execution.context.raise_if_cancelled
    age_seconds = _seconds_since(_restore_time(execution.plan), execution)
    with (
        _noting_failure(problems, "cannot examine the restore point"),
        open_state(source_file(execution), select=selector, stop=stop, age_seconds=age_seconds) as restored,
    ):
        return _Comparer(
            step, execution, restored, selector, keys, reserved_bytes=reserved_bytes, lists_workloads=lists_workloads
        ).compare()
    return Comparison.failed(execution.plan, problems[0])


def read_final_holders(step: ProtectWorkloads, execution: RecoveryExecution) -> str:
    """Return the `holders_digest` of the member that has stopped last, or "" if its data cannot be read."""
    members = [step.serving_member] if step.serving_member else [m for m in step.members if m.is_current]
    state = member_state(max(members, key=lambda member: execution.final_revisions.get(member.node, 0)), execution)
    with (
        _noting_failure([], state.description),
        open_newer(state, execution, reserved_bytes=MARGIN_BYTES, stop=execution.context.raise_if_cancelled) as newer,
    ):
        return newer.leased_keys().holders_digest
    return ""


@contextmanager
def open_newer(
    state: NewerState, execution: RecoveryExecution, *, reserved_bytes: int, stop: Callable[[], object]
) -> Iterator[IndexedState]:
    with ExitStack() as stack:
        files = stack.enter_context(execution.workspace.open_download(early_copies=()))
        file = files.begin_file(execution.workspace.path("source", "newer.db"), overwrite=True)
        stack.callback(file.abort)
        save = guard_workspace_writes(execution.ports.workspaces, file.write, reserved_bytes=reserved_bytes)

        def write(block: bytes) -> None:
            stop()
            save(block)

        state.download(file, write)
        yield stack.enter_context(open_state(file.path, stop=stop, age_seconds=_seconds_since(state.at, execution)))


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


def _seconds_since(time: datetime, execution: RecoveryExecution) -> float:
    return max(0.0, (execution.context.clock.now() - time).total_seconds())


class _Comparer:
    def __init__(
        self,
        step: ProtectWorkloads,
        execution: RecoveryExecution,
        restored: IndexedState,
        selector: RecordSelector,
        keys: AtRestKeys,
        *,
        reserved_bytes: int,
        lists_workloads: bool,
    ) -> None:
        self._keys = keys
        self._lists_workloads = lists_workloads
        self._find_named = cache(restored.index.find_named)
        self._reserved_bytes = reserved_bytes
        self._step = step
        self._execution = execution
        self._restored = restored
        self._selector = selector
        self._problems: list[str] = []
        self._size_bytes = execution.workspace.size_bytes(source_file(execution)) or 0
        self._max_seconds = execution.limits.comparison_deadline(self._size_bytes)
        self._expires_at = execution.context.clock.monotonic() + self._max_seconds
        self._revision = restored.versions.revision
        self._selected = LiveRecordMap(restored.index, restored.index.selected, stop=restored.stop)
        self._clusters: Sequence[ClusterKeys] = find_clusters(DecryptedRecords(self._selected, keys))

    def compare(self) -> Comparison:
        comparison = self._compare_with_newest()
        clients = self._compare_with_other_cluster(comparison.clients)
        impact = clients.impact.model_copy(update={"notes": tuple(dict.fromkeys(self._problems))})
        return replace(comparison, clients=replace(clients, impact=impact))

    def _compare_with_newest(self) -> Comparison:
        execution = self._execution
        with _noting_failure(self._problems, "cannot search the store for a newer state"):
            for state in list_newer_states(self._step.members, execution, revision=self._revision):
                with _noting_failure(self._problems, f"not compared with {state.description}"):
                    return self._compare_with(state)
                if execution.context.clock.monotonic() > self._expires_at:
                    break
        self._problems.append(_NO_NEWER_STATE)
        clients = decide_clients(self._restored.leased_keys(self._clusters), None, is_exact=self._step.is_exact)
        until = _restore_time(execution.plan)
        return self._analyze(
            ComparedRecords(self._selected, find_restored=self._find_restored),
            clients,
            until=until,
            revision=self._revision,
        )

    def _compare_with_other_cluster(self, clients: ClientComparison) -> ClientComparison:
        """If the clients have taken their locks again in an emptied cluster, it knows the holders best."""
        if self._step.serving_member is None or (self._clusters and not clients.impact.leased):
            return clients
        state = member_state(self._step.serving_member, self._execution)
        with _noting_failure(self._problems, f"not compared with {state.description}"), self._open(state) as newer:
            if newer.leased_keys(self._clusters).keys:
                current = self._compare_clients(StateDifference(self._restored, newer), state)
                if _NO_NEWER_STATE in self._problems:
                    self._problems.remove(_NO_NEWER_STATE)
                return replace(current, impact=current.impact.model_copy(update={"changed": clients.impact.changed}))
        return clients

    def _stop(self) -> None:
        context = self._execution.context
        context.raise_if_cancelled()
        if context.clock.monotonic() > self._expires_at:
            raise RecoveryError(f"the comparison took longer than {format_duration(self._max_seconds)}")

    def _open(self, state: NewerState) -> AbstractContextManager[IndexedState]:
        return open_newer(state, self._execution, reserved_bytes=self._reserved_bytes, stop=self._stop)

    def _compare_with(self, state: NewerState) -> Comparison:
        with self._open(state) as newer:
            restored = self._restored.index
            difference = StateDifference(self._restored, newer)
            records = ComparedRecords(
                LiveRecordMap(restored, restored.selected | difference.old_rows, stop=self._stop),
                LiveRecordMap(newer.index, difference.new_rows, stop=self._stop),
                changed=difference.new_rows | difference.old_rows,
                is_current=state.is_current,
                find_restored=self._find_restored,
            )
            if self._clusters and not any(
                is_same_cluster(self._keys.decrypt_records(records), keys) for keys in self._clusters
            ):
                raise RecoveryError("it was emptied, or belongs to another Kubernetes cluster")
            records = self._with_divergence(state, records)
            clients = self._compare_clients(difference, state)
            comparison = self._analyze(records, clients, until=state.at, revision=newer.versions.revision)
        origin = ", which continues from an earlier restore point" if comparison.has_diverged else ""
        source = {"compared_with": state.description + origin, "source_flags": state.flags}
        return replace(comparison, impact=comparison.impact.model_copy(update=source))

    def _with_divergence(self, state: NewerState, records: ComparedRecords) -> ComparedRecords:
        # If the gate repeats the comparison, the database already has the edits, and therefore a higher revision.
        fetched = self._execution.facts_of(FetchSnapshot) or {}
        revision = int(fetched.get("revision") or self._revision)
        shared = find_shared_revision(state, self._step, self._execution, revision=revision)
        if shared is None and not has_older_records(records, self._clusters, revision=revision):
            return records
        return replace(records, diverged_before=_restore_time(self._execution.plan), shared_revision=shared)

    def _find_restored(self, name: str) -> Mapping[bytes, KeyVersion]:
        return LiveRecordMap(self._restored.index, self._find_named(name.encode()), stop=self._restored.stop)

    def _compare_clients(self, difference: StateDifference, state: NewerState) -> ClientComparison:
        return compare_clients(
            difference,
            self._clusters,
            description=state.description,
            is_final=state.is_current and can_compare_after_stop(self._execution.plan),
            is_exact=self._step.is_exact,
        )

    def _analyze(
        self, records: ComparedRecords, clients: ClientComparison, *, until: datetime, revision: int
    ) -> Comparison:
        step = self._step
        options = AnalysisOptions(
            now=self._execution.context.clock.now(),
            is_exact=step.is_exact,
            control_plane=step.control_plane,
            deleted_nodes=step.deleted_nodes,
            lists_workloads=self._lists_workloads,
        )
        analysis = analyze(self._keys.decrypt_records(records), self._selector, options)
        notes = tuple(dict.fromkeys(self._problems))
        since = _restore_time(self._execution.plan)
        unlisted = () if records.is_current else (f"any changes after {format_timestamp(until)} are not listed",)
        has_diverged = records.diverged_before is not None
        revisions = max(0, revision - self._revision)
        if has_diverged and (counted := self._execution.plan.chosen.loss.revisions) is not None:
            revisions = counted  # The difference includes the revision bump.
        period = DiscardedWrites(since=since, until=max(since, until), revisions=revisions, notes=notes or unlisted)
        writes = [self._next_version(key, value, records) for key, value in analysis.writes.items()]
        impact = analysis.impact.model_copy(update={"notes": notes if self._clusters else ()})
        discarded = summarize_discarded_writes(period, records)
        return Comparison(impact, discarded, clients, writes, analysis.expected, has_diverged)

    def _next_version(self, key: bytes, value: bytes | None, records: ComparedRecords) -> KeyVersion:
        revision = self._revision + 1
        old = records.restored.get(key)
        if value is not None:
            value = self._keys.encrypt_edit(key, value, records)
        if old is None:
            return KeyVersion(key, revision, value, create_revision=revision, version=1)
        return old._replace(revision=revision, value=value, version=old.version + 1)
