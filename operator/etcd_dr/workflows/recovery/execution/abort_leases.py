"""Keeps an abort from giving a lock to a second holder.

The old data does not show the locks that clients have taken in the new cluster. Such a lock is free there, or belongs
to its former holder again. The old cluster therefore starts only after the leases of these locks have expired.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from etcd_dr.domain.clients.leases import MAX_WAIT_SECONDS, LeasedKeys
from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.recovery.checks.disk_budget import MARGIN_BYTES
from etcd_dr.domain.recovery.checks.leases import CLIENTS_FACT, seconds_until_expired
from etcd_dr.domain.recovery.execution.journal import EntryKind
from etcd_dr.domain.recovery.execution.lost_nodes import find_endpoints
from etcd_dr.domain.recovery.steps import ComparedMember, ProtectWorkloads, StartEtcd, StopEtcd
from etcd_dr.domain.text import format_duration
from etcd_dr.errors import Cancelled, EtcdDrError
from etcd_dr.workflows.recovery.execution.silent_nodes import data_by_node, inspect_nodes
from etcd_dr.workflows.recovery.steps.compare_workloads import open_newer
from etcd_dr.workflows.recovery.steps.data_directories import starting_revision
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.recovery.steps.newer_states import member_state
from etcd_dr.workflows.recovery.steps.workload_step import HOLDERS_FACT

_LOCK_SECONDS_FACT = "lock_seconds"


def read_lock_seconds(execution: RecoveryExecution, data: Mapping[str, DataState], *, is_stopped: bool) -> int:
    """Return the longest TTL of the locks that were taken in the new cluster. `data` has the state of its nodes.

    If the stopped members' data cannot be read, the result is the longest wait of a recovery.
    """
    plan = execution.plan
    protected = execution.facts_of(ProtectWorkloads) or {}
    if plan.expected is None or (plan.restores_kubernetes and not {CLIENTS_FACT, HOLDERS_FACT} & protected.keys()):
        return 0  # The leases of Kubernetes are not locks, and reading its large database would extend the outage.
    first_revision = starting_revision(execution) or 0
    revisions = {
        name: state.peek.revision if state.peek is not None else first_revision + 1
        for name, state in data.items()
        if state.cluster_id is not None and format_etcd_id(state.cluster_id) == plan.expected.cluster_id
    }
    # The file of a running member lags behind its writes.
    if not revisions or (is_stopped and max(revisions.values()) <= first_revision):
        return 0
    node = max(revisions, key=revisions.__getitem__)
    name = next((member.name for member in plan.expected.members if member.node == node), node)
    endpoint = "" if is_stopped else next(iter(find_endpoints(plan, [node])), "")
    member = ComparedMember(name=name, node=node, endpoint=endpoint, revision=0, is_current=False)
    leased = _read_leased_keys(member, execution)
    if leased is None:
        return MAX_WAIT_SECONDS if is_stopped else 0
    taken = (key for key, version in leased.keys.items() if version.revision > first_revision)
    return max((leased.ttl_of(key) for key in taken if not leased.is_data(key)), default=0)


def _read_leased_keys(member: ComparedMember, execution: RecoveryExecution) -> LeasedKeys | None:
    stop = execution.context.raise_if_cancelled
    try:
        with open_newer(member_state(member, execution), execution, reserved_bytes=MARGIN_BYTES, stop=stop) as state:
            return state.leased_keys()
    except Cancelled:
        raise
    except EtcdDrError:
        return None


def record_leases(execution: RecoveryExecution, nodes: Sequence[str]) -> None:
    """Journal the wait after the new cluster has stopped, because its data is about to be moved aside."""
    if not execution.has_started(StartEtcd):
        return
    data = data_by_node(inspect_nodes(nodes, execution.ports))
    if seconds := read_lock_seconds(execution, data, is_stopped=True):
        step = next(step for step in execution.plan.steps if step.installed_member and step.node in nodes)
        execution.recorder.write(
            EntryKind.UNDO_INTENT, step=step, detail=step.undo, facts={_LOCK_SECONDS_FACT: seconds}
        )


def await_leases(execution: RecoveryExecution) -> None:
    entries = execution.recorder.entries
    stops = {step.id for step in execution.plan.steps if isinstance(step, StopEtcd)}
    if any(entry.kind is EntryKind.UNDO_INTENT and entry.step in stops for entry in entries):
        return  # The wait is over.
    now = execution.context.clock.now()
    recorded = (entry for entry in entries if _LOCK_SECONDS_FACT in entry.facts)
    waits = (seconds_until_expired(int(e.facts[_LOCK_SECONDS_FACT] or 0), since=e.at, now=now) for e in recorded)
    if seconds := max(waits, default=0):
        execution.ports.on_wait(
            f"etcd stays down for another {format_duration(seconds)}, until the leases of the new cluster have "
            "expired. Otherwise, a lock could get a second holder"
        )
        execution.ports.pause(seconds)
