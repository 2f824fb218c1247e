"""Lists the sources that may have a newer state than a restore point. Each of them provides a database file."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from functools import partial

from etcd_dr.domain.changes.change_log import RestorePoint
from etcd_dr.domain.recovery.planning.source_choice import end_of_log
from etcd_dr.domain.recovery.steps import ComparedMember, ProtectWorkloads, StopEtcd
from etcd_dr.domain.snapshots.revision_bump import MIN_BUMP, revision_of
from etcd_dr.domain.text import format_timestamp
from etcd_dr.domain.workloads.lineage import find_earlier_restore
from etcd_dr.errors import EtcdError, StoreError
from etcd_dr.ports.files import PartialFile
from etcd_dr.workflows.changes.build import apply_changes
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.pinning import pin_by_name
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.transfer import read_plain, receive_stream

_MAX_SNAPSHOTS = 3
_Write = Callable[[bytes], object]


@dataclass(frozen=True, slots=True)
class NewerState:
    """A state with which a restore point can be compared.

    Attributes:
        download: Fills a file by calling the given function, which enforces the time limit.
        flags: Select the state in `objects restore`, if it is in the store.
        snapshot_id: Set if the state is a stored snapshot.
    """

    description: str
    revision: int
    at: datetime
    download: Callable[[PartialFile, _Write], object]
    is_current: bool = False
    flags: str = ""
    snapshot_id: str = ""


def list_newer_states(
    members: Sequence[ComparedMember], execution: RecoveryExecution, *, revision: int
) -> Iterator[NewerState]:
    """Yield the states after `revision`, newest first. The store is read only if the running cluster is unusable."""
    emptied = {step.node for step in execution.position.done if step.removes_data}
    members = [member for member in members if member.node not in emptied]
    # After etcd has stopped, a follower can lack the last writes.
    newest_first = sorted(members, key=lambda member: -execution.final_revisions.get(member.node, 0))
    states = [
        member_state(member, execution) for member in newest_first if member.is_current or member.revision >= revision
    ]
    yield from (state for state in states if state.is_current)
    others = [*(state for state in states if not state.is_current), *_stored_states(execution, revision)]
    yield from sorted(others, key=lambda state: -state.revision)


def member_state(member: ComparedMember, execution: RecoveryExecution) -> NewerState:
    return NewerState(
        "the running cluster" if member.is_current else f"the data of member {member.name}",
        member.revision,
        execution.context.clock.now(),
        partial(_download_member, member, execution),
        is_current=member.is_current,
    )


def find_shared_revision(
    state: NewerState, step: ProtectWorkloads, execution: RecoveryExecution, *, revision: int
) -> int | None:
    """Return the revision from which the state continues, if a restore is known to have returned it to before `revision`."""
    undo = execution.plan.undo
    if undo is not None and not undo.later_recoveries:
        return min(undo.restored_revision or 0, revision)
    if not step.follows_recovery and state.revision < revision + MIN_BUMP // 2:
        return None
    snapshot_id = (undo.continues if undo is not None else "") or execution.plan.facts.snapshot_id
    with suppress(StoreError):
        catalog = read_catalog(execution.archive()).around(snapshot_id)
        branch = catalog.tree.branch_of.get(state.snapshot_id, catalog.timeline.head)
        return find_earlier_restore(catalog.tree, branch, snapshot_id=snapshot_id, revision=revision)
    return None


def _stored_states(execution: RecoveryExecution, revision: int) -> Iterator[NewerState]:
    archive = execution.archive()
    catalog = read_catalog(archive).around(execution.plan.facts.snapshot_id)
    usable = [s for s in catalog.snapshots if not s.is_damaged and not catalog.timeline.is_after_loss(s)]
    ids = [str(snapshot.id) for snapshot in usable]
    if execution.plan.facts.snapshot_id not in ids:
        return
    since_restore_point = usable[ids.index(execution.plan.facts.snapshot_id) :]
    for snapshot in reversed([s for s in since_restore_point if revision_of(s) > revision][-_MAX_SNAPSHOTS:]):
        download = partial(_download_stored, RestorePoint.of(snapshot), execution)
        flags = f"--from {snapshot.id}"
        yield NewerState(
            f"snapshot {snapshot.id}",
            revision_of(snapshot),
            snapshot.taken_at,
            download,
            flags=flags,
            snapshot_id=str(snapshot.id),
        )
    end = end_of_log(read_change_log(archive), [snapshot for snapshot in since_restore_point if snapshot.is_verified])
    if end is not None and end.segments and (last := end.segments[-1].name.last) > revision:
        description = f"the change log up to {format_timestamp(end.at)}"
        download = partial(_download_stored, end, execution)
        yield NewerState(description, last, end.at, download, flags=f"--revision {last}")


def _download_stored(point: RestorePoint, execution: RecoveryExecution, file: PartialFile, write: _Write) -> None:
    tools = execution.ports.tools
    manifest = point.snapshot.manifest
    read_plain(tools.archive, manifest, write, decoder=tools.decoder, phase_name="fetching", restart=file.clear)
    if point.segments:
        apply_changes(point, file.path, dependencies=tools)


def _download_member(member: ComparedMember, execution: RecoveryExecution, file: PartialFile, write: _Write) -> None:
    may_accept_writes = member.is_current and execution.facts_of(StopEtcd, node=member.node) is None
    if may_accept_writes and member.endpoint:  # The file of such a member cannot be copied reliably.
        _stream_member(member, execution, write)
        return
    if member.endpoint:
        with suppress(EtcdError):
            _stream_member(member, execution, write)
            return
        file.clear()
    with execution.context.phase(f"copying from {member.node}"):
        execution.ports.access.read_database(member.node, write, execution)


def _stream_member(member: ComparedMember, execution: RecoveryExecution, write: _Write) -> None:
    limits = execution.limits
    with execution.context.phase(f"copying from {member.name}"), execution.member(member.endpoint) as connection:
        pin_by_name(connection, member.name, deadline=limits.snapshot.call_deadline)
        stall = limits.snapshot.stall_deadline
        with connection.snapshot(stall_deadline=stall, total_deadline=limits.copy_deadline()) as stream:
            if execution.has_started(ProtectWorkloads):
                receive_stream(stream, write, subject=member.endpoint, context=execution.context)
                return
            # A preview copies nothing into the cluster, so checking the pages is enough, and much faster than SHA-256.
            with execution.context.cancellation.on_cancel(stream.cancel):
                for chunk in stream:
                    write(chunk.blob)
                    execution.context.progress.advance(len(chunk.blob))
