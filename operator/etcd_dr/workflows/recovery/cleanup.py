"""Plans and runs the deletion of the old data on the nodes and on this machine.

- Nothing is deleted while a recovery is unfinished, or unless the cluster has quorum and its data is undisputed.
- These conditions are checked again after the confirmation, and so are the copies on which the decisions depend.
- A node that cannot be listed is reported. Its data never counts as another copy.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from etcd_dr.concurrency import run_all
from etcd_dr.domain.nodes.old_files import OldFiles, OldKind
from etcd_dr.domain.recovery.cleanup import CleanupEntry, CleanupRules, DeletionLoss, EndedRecovery
from etcd_dr.domain.recovery.execution.journal import JournalProgress
from etcd_dr.domain.snapshots.keys import needed_keys
from etcd_dr.errors import Busy, Cancelled, EtcdDrError, NoUsableMember, RecoveryError, UsageError
from etcd_dr.hints import ShellCommand, hint, problem_summary
from etcd_dr.ports.control_plane import Node
from etcd_dr.ports.files import Workspaces
from etcd_dr.workflows.journal.lock import read_lock
from etcd_dr.workflows.recovery.inspection.assess import assess_cluster
from etcd_dr.workflows.recovery.session import RecoverySession

_NODE_TIMEOUT_SECONDS = 120.0
_AGAIN_HINT = hint("To check again, run:", ShellCommand("etcd-dr recover clean"))


@dataclass(frozen=True, slots=True)
class Cleanup:
    """The decisions. `unchecked` has the problem of each node that could not be listed."""

    state: CleanupRules
    entries: tuple[CleanupEntry, ...]
    unchecked: Mapping[str, str]
    store_problem: str = ""

    @property
    def deletable(self) -> list[CleanupEntry]:
        return [entry for entry in self.entries if entry.is_deletable]

    @property
    def kept(self) -> list[CleanupEntry]:
        return [entry for entry in self.entries if not entry.is_deletable]

    def allowing(self, *losses: DeletionLoss) -> Cleanup:
        entries = (replace(e, is_deletable=True, remedy="") if e.loss in losses else e for e in self.entries)
        return replace(self, entries=tuple(entries))

    @property
    def warnings(self) -> list[str]:
        problem = self.store_problem
        warnings = [f"no snapshot counts as a copy, because the store cannot be read: {problem}"] if problem else []
        undo_inputs = (e.files for e in self.deletable if e.files.kind in (OldKind.DATA, OldKind.FILE))
        for recovery_id in dict.fromkeys(files.recovery_id for files in undo_inputs if not files.is_blank):
            recovery = self.state.recoveries.get(recovery_id)
            if recovery is not None and recovery.discarded.revisions:
                warnings.append(self._describe_undo(recovery))
        return warnings

    def _describe_undo(self, recovery: EndedRecovery) -> str:
        subject = f"without the old data of recovery {recovery.plan.recovery_id}, `recover undo`"
        snapshot_id = recovery.discarded.safety_snapshot_id
        if all(snapshot.summary.id != snapshot_id for snapshot in self.state.snapshots):
            return f"{subject} cannot return to the last state that the recovery discarded"
        return f"{subject} can use only the safety snapshot {snapshot_id}, until retention deletes it"


def plan_cleanup(
    session: RecoverySession,
    local_files: Sequence[OldFiles],
    *,
    id_prefix: str | None = None,
    allows_data_loss: bool = False,
) -> Cleanup:
    """Decide about the old files of all recoveries, or of the one that `id_prefix` selects.

    `allows_data_loss` covers an only copy only if its recovery is selected.
    """
    state, store_problem = _read_state(session)
    items, unchecked = _list_nodes(session, state)
    items += local_files
    if id_prefix:
        selected = _select_recovery(id_prefix, {*state.recoveries, *(files.recovery_id for files in items)})
        items = [files for files in items if files.recovery_id == selected]
    cleanup = Cleanup(state, tuple(map(state.decide, items)), unchecked, store_problem)
    if allows_data_loss and id_prefix:
        return cleanup.allowing(DeletionLoss.LAST_WRITES, DeletionLoss.ONLY_COPY)
    return cleanup.allowing(DeletionLoss.LAST_WRITES) if allows_data_loss else cleanup


def run_cleanup(session: RecoverySession, cleanup: Cleanup, workspaces: Workspaces) -> Cleanup:
    """Delete the deletable items. In the result, an item that could not be deleted is kept, with the reason."""
    state, _ = _read_state(session)
    _raise_if_changed(cleanup, state)
    nodes = _nodes(session)
    results = {}
    for entry in cleanup.deletable:
        session.context.raise_if_cancelled()
        files = entry.files
        try:
            if files.node:
                nodes[files.node].remove_old_files(files, deadline=_NODE_TIMEOUT_SECONDS)
            else:
                with workspaces.acquire(files.recovery_id) as workspace:
                    workspace.discard(Path(files.paths[0]))
        except Cancelled:
            raise
        except EtcdDrError as error:
            reason = f"the deletion failed: {problem_summary(error.message)}"
            results[files] = CleanupEntry(files, is_deletable=False, reason=reason, remedy=_AGAIN_HINT)
    return replace(cleanup, entries=tuple(results.get(entry.files, entry) for entry in cleanup.entries))


def _nodes(session: RecoverySession) -> dict[str, Node]:
    return {node.name: node for node in session.control_plane.nodes} if session.control_plane is not None else {}


def _read_recoveries(session: RecoverySession) -> dict[str, EndedRecovery]:
    """Return all recoveries, or raise Busy if one can still be resumed or aborted.

    Without a store there is no lock, so a user can follow a failed recovery with a new one. Aborting the first one
    would then harm the result of the second one.
    """
    journal = session.journal()
    archive = session.shared_archive
    recoveries = {}
    last_activity = {}
    for recovery_id in journal.recovery_ids():
        if (plan := journal.plan(recovery_id)) is not None:
            entries = journal.entries(recovery_id)
            recoveries[recovery_id] = EndedRecovery(plan, JournalProgress.of(entries))
            last_activity[recovery_id] = entries[-1].at if entries else plan.made_at
    finished = [recovery for recovery in recoveries.values() if recovery.is_finished]
    unfinished = [
        recovery_id
        for recovery_id, recovery in recoveries.items()
        if not recovery.progress.state.is_terminal
        and not any(later.plan.made_at > last_activity[recovery_id] for later in finished)
    ]
    if archive is not None and (lock := read_lock(archive)) is not None:
        unfinished.insert(0, lock.recovery_id)
    if unfinished:
        raise Busy(
            f"cannot delete old data while recovery {unfinished[0]} is unfinished",
            subject=session.cluster,
            next_step=hint(
                "Finish or undo that recovery first:",
                ShellCommand(f"etcd-dr recover resume {unfinished[0]}"),
                ShellCommand(f"etcd-dr recover abort {unfinished[0]}"),
            ),
        )
    return recoveries


def _read_state(session: RecoverySession) -> tuple[CleanupRules, str]:
    """Return the state of the cluster, and the reason if the store cannot be read."""
    recoveries = _read_recoveries(session)
    ports = replace(session.assess_ports(), replay_members=None)
    result = assess_cluster(ports, session.cluster)
    assessment = result.assessment
    problem = assessment.split_brain_problem or assessment.data_conflict
    if not assessment.has_quorum:
        problem = assessment.access_problem or f"the cluster does not have quorum; {assessment.reason}"
    if problem:
        raise NoUsableMember(
            f"cannot delete old data, because a recovery may need it: {problem_summary(problem)}",
            subject=session.cluster,
            next_step=hint("Check the cluster first:", ShellCommand("etcd-dr recover assess")),
        )
    catalog = result.catalog
    trusted = catalog.value.trusted if catalog.value is not None else ()
    snapshots = tuple(snapshot for snapshot in trusted if snapshot.is_verified and snapshot.read_failure is None)
    missing_keys = needed_keys(snapshots, session.toolset().available_keys)
    undecryptable_ids = {i for key in missing_keys if not key.opaque_identities for i in key.snapshot_ids}
    state = CleanupRules(assessment, recoveries, snapshots, undecryptable_ids)
    return state, catalog.failure.message if catalog.failure else ""


def _list_nodes(session: RecoverySession, state: CleanupRules) -> tuple[list[OldFiles], dict[str, str]]:
    nodes = _nodes(session)
    unchecked = {}
    if session.target.talos is None:  # A recovery leaves nothing on a Talos node.
        members = state.assessment.members
        unchecked = {member.name: "no node is configured for this member" for member in members if not member.node}
    items: list[OldFiles] = []

    def list_files(node: Node) -> Sequence[OldFiles] | EtcdDrError:
        replaced = {path for recovery in state.recoveries.values() for path in recovery.replaced_files(node.name)}
        try:
            return node.list_old_files(sorted(replaced), deadline=_NODE_TIMEOUT_SECONDS)
        except Cancelled:
            raise
        except EtcdDrError as error:
            return error

    for name, result in zip(nodes, run_all(list_files, list(nodes.values())), strict=True):
        if isinstance(result, EtcdDrError):
            unchecked[name] = problem_summary(result.message)
        else:
            items += result
    return items, unchecked


def _select_recovery(id_prefix: str, recovery_ids: set[str]) -> str:
    matches = [id_prefix] if id_prefix in recovery_ids else [i for i in recovery_ids if i.startswith(id_prefix)]
    if len(matches) != 1:
        raise UsageError(
            "several recoveries have this ID prefix" if matches else "no recovery has this ID",
            subject=id_prefix,
            next_step=hint("To list the recoveries, run:", ShellCommand("etcd-dr recover status")),
        )
    return matches[0]


def _raise_if_changed(cleanup: Cleanup, now: CleanupRules) -> None:
    before = cleanup.state
    needed_ids = {entry.snapshot_id for entry in cleanup.deletable if entry.snapshot_id}
    change = ""
    if missing := needed_ids - {snapshot.summary.id for snapshot in now.snapshots}:
        change = f"snapshot {min(missing)} is no longer usable"
    elif now.recoveries.keys() != before.recoveries.keys():
        change = "another recovery has run"
    elif now.assessment.cluster_id != before.assessment.cluster_id or _revision(now) < _revision(before):
        change = "the cluster's data was replaced"
    if change:
        raise RecoveryError(f"nothing was deleted, because {change} since the check", next_step=_AGAIN_HINT)


def _revision(state: CleanupRules) -> int:
    return max((member.revision or 0 for member in state.assessment.reachable_members), default=0)
