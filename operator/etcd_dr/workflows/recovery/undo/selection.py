"""Selects the recovery to undo.

The journals describe the recoveries. A recovery that did not write to the store has its journal on only one machine, so
the names of the old data directories on the nodes count as evidence too.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime

from etcd_dr.concurrency import run_all
from etcd_dr.domain.layout import parse_compact_time
from etcd_dr.domain.recovery.execution.journal import JournalProgress, RecoveryState
from etcd_dr.domain.recovery.plan import Plan, aside_suffix
from etcd_dr.domain.recovery.planned_undo import PlannedUndo
from etcd_dr.domain.recovery.undo import DiscardedData, describe_discarded_data, undo_command
from etcd_dr.errors import JournalDamaged, NodeError, RecoveryError, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.control_plane import ControlPlane, Node
from etcd_dr.ports.files import JournalStore

_OLD_DATA = re.compile(rf"\.{aside_suffix('')}((\d{{8}}T\d{{6}}Z)-[0-9a-f]+)$", re.ASCII)
_LIST_HINT = hint("To list the recoveries, run:", ShellCommand("etcd-dr recover status"))
OldDataByNode = Mapping[str, frozenset[str]]
"""The IDs of the recoveries whose old data each node has. A node that cannot be inspected is omitted."""


@dataclass(frozen=True, slots=True)
class KnownRecovery:
    """A recovery that has started. Without a journal, only the `nodes` that have its old data are known."""

    id: str
    started_at: datetime
    plan: Plan | None
    progress: JournalProgress | None
    nodes: tuple[str, ...] = ()
    has_replaced_data: bool = False

    @property
    def state(self) -> RecoveryState:
        return self.progress.state if self.progress is not None else RecoveryState.FINISHED

    @property
    def undo_command(self) -> ShellCommand | None:
        return undo_command(self.plan, self.progress) if self.plan and self.progress else None

    @property
    def may_have_discarded_data(self) -> bool:
        """A rebuild from the newest member and a restore onto empty disks create a new cluster, but discard nothing."""
        return self.has_replaced_data and (self.plan is None or self.undo_command is not None)

    def has_completely_undone(self, other: KnownRecovery) -> bool:
        undo = self.plan.undo if self.plan is not None else None
        return undo is not None and undo.recovery_id == other.id and not undo.missing


def list_old_data(control_plane: ControlPlane | None, *, deadline: float) -> OldDataByNode:
    def read_ids(node: Node) -> frozenset[str] | None:
        try:
            data = node.inspect(deadline=deadline).data
        except NodeError:
            return None
        if data is None:
            return None
        return frozenset(match[1] for match in map(_OLD_DATA.search, data.set_aside) if match)

    nodes = list(control_plane.nodes) if control_plane is not None else []
    return {node.name: ids for node, ids in zip(nodes, run_all(read_ids, nodes), strict=True) if ids is not None}


def list_recoveries(journal: JournalStore, old_data: OldDataByNode) -> list[KnownRecovery]:
    """Return the recoveries in the order in which they started."""
    recoveries = {}
    for recovery_id in journal.recovery_ids():
        with suppress(JournalDamaged):  # Its old data can still be found on the nodes.
            plan = journal.plan(recovery_id)
            progress = JournalProgress.of(journal.entries(recovery_id))
            if plan is not None:
                has_replaced = progress.state is RecoveryState.FINISHED and plan.expected is not None
                started_at = progress.started_at or plan.made_at
                recoveries[recovery_id] = KnownRecovery(recovery_id, started_at, plan, progress, (), has_replaced)
    nodes_by_id = defaultdict(list)
    for node, recovery_ids in old_data.items():
        for recovery_id in recovery_ids - recoveries.keys():
            nodes_by_id[recovery_id].append(node)
    for recovery_id, nodes in nodes_by_id.items():
        with suppress(ValueError):
            started_at = parse_compact_time(recovery_id.partition("-")[0])
            is_majority = 2 * len(nodes) > len(old_data)  # The replacement of a member moves only that member's data.
            recoveries[recovery_id] = KnownRecovery(recovery_id, started_at, None, None, tuple(nodes), is_majority)
    return sorted(recoveries.values(), key=lambda recovery: recovery.started_at)


def find_undoable_recovery(journal: JournalStore) -> tuple[str, ShellCommand] | None:
    """Return the ID of the last recovery that discarded data and the command that undoes it, if it can be undone."""
    recoveries = list_recoveries(journal, {})
    last = next((recovery for recovery in reversed(recoveries) if recovery.may_have_discarded_data), None)
    if last is None or not recoveries[-1].state.is_terminal or (command := last.undo_command) is None:
        return None
    return last.id, command


def find_undo_command(journal: JournalStore, recovery_id: str) -> ShellCommand | None:
    undoable_id, command = find_undoable_recovery(journal) or ("", None)
    return command if undoable_id == recovery_id else None


def select_recovery(recoveries: Sequence[KnownRecovery], id_prefix: str | None, *, location: str) -> KnownRecovery:
    """Return the finished recovery with this ID, or else the last one."""
    if id_prefix is None:
        finished = [r for r in recoveries if r.state is RecoveryState.FINISHED and (r.plan or r.has_replaced_data)]
        unfinished = [recovery for recovery in recoveries[-1:] if not recovery.state.is_terminal]
        matches = unfinished or finished[-1:]
    else:
        matches = [recovery for recovery in recoveries if recovery.id.startswith(id_prefix)]
    if not matches:
        raise RecoveryError(
            f"found no {'finished' if id_prefix is None else 'such'} recovery in {location} or on the nodes",
            subject=f"recovery {id_prefix}" if id_prefix else "",
            next_step=hint("If the recovery used another --store or --state-dir, specify it.", _LIST_HINT),
        )
    if len(matches) > 1:
        raise UsageError(
            f"the prefix matches several recoveries: {', '.join(recovery.id for recovery in matches)}",
            subject=f"recovery {id_prefix}",
            next_step=_LIST_HINT,
        )
    _raise_unless_finished(matches[0], recoveries)
    return matches[0]


def _raise_unless_finished(recovery: KnownRecovery, recoveries: Sequence[KnownRecovery]) -> None:
    if recovery.state is RecoveryState.ABORTED:
        raise nothing_to_undo_error(recovery, recoveries, because="it was aborted")
    if recovery.state is not RecoveryState.FINISHED:
        raise RecoveryError(
            "the recovery has not finished",
            subject=f"recovery {recovery.id}",
            next_step=hint("To undo its steps, abort it:", ShellCommand(f"etcd-dr recover abort {recovery.id}")),
        )


def describe_recovery(recovery: KnownRecovery, recoveries: Sequence[KnownRecovery]) -> DiscardedData:
    """Return what the recovery has replaced. Raises RecoveryError if it has kept the data, or has been undone."""
    if recovery.plan is None or recovery.progress is None:
        undo = PlannedUndo(recovery_id=recovery.id, discarded_at=recovery.started_at)
        discarded = DiscardedData(undo, dict.fromkeys(recovery.nodes))
    elif recovery.has_replaced_data:
        discarded = describe_discarded_data(recovery.plan, recovery.progress)
    else:
        because = f"it kept the cluster's data (method: {recovery.plan.method.option_value})"
        raise nothing_to_undo_error(recovery, recoveries, because=because)
    later = [other for other in recoveries[recoveries.index(recovery) + 1 :] if other.has_replaced_data]
    superseding = [other for other in later if other.may_have_discarded_data or other.has_completely_undone(recovery)]
    last = superseding[-1] if superseding else None
    if last is not None and last.has_completely_undone(recovery):
        raise nothing_to_undo_error(recovery, recoveries, because=f"recovery {last.id} has already undone it")
    undo = discarded.undo.replace(
        later_recoveries=tuple(other.id for other in later), superseded_by=last.id if last is not None else ""
    )
    return replace(discarded, undo=undo)


def nothing_to_undo_error(
    recovery: KnownRecovery, recoveries: Sequence[KnownRecovery], *, because: str
) -> RecoveryError:
    others = [other for other in recoveries if other is not recovery and other.undo_command is not None]
    next_step = hint("To return to an earlier state, choose a restore point:", ShellCommand("etcd-dr snapshot list"))
    if others and (command := others[-1].undo_command) is not None:
        next_step = hint(f"The last recovery that discarded data is {others[-1].id}. To undo it, run:", command)
    return RecoveryError(
        f"there is nothing to undo, because {because}", subject=f"recovery {recovery.id}", next_step=next_step
    )
