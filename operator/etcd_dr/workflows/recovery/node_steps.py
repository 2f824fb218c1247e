"""Steps on nodes over a shell: writers fenced, etcd stopped and started, data copied, set aside and placed, files put back.

- Nodes remember by the recovery's id what ran before (ports/control_plane.py), so each of these may be repeated, and
  an undo knows what to bring back even where the answer to the first call was lost.
- Before data is moved etcd is stopped once more: one that was started meanwhile would write on in what is moved.
- A file that is on a node stays as it is, whatever it holds, unless a person asked for the snapshot's in its place.
"""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

from etcd_dr.domain.health.log_causes import log_end
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import QuorumStatus
from etcd_dr.domain.recovery.journal import Facts
from etcd_dr.domain.recovery.plan import aside_name
from etcd_dr.domain.snapshots.companions import find_companion
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import EtcdDrError, LocalStorageFull, NodeError, NodeFault, RecoveryError, SnapshotNotFound
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.control_plane import FetchingNode, Node
from etcd_dr.workflows.recovery.source_data import built_directory, find_tool, place_from_store
from etcd_dr.workflows.recovery.work import Work
from etcd_dr.workflows.snapshots.catalogue import read_catalogue
from etcd_dr.workflows.snapshots.commit import check_can_store
from etcd_dr.workflows.snapshots.companions import read_companions

MARGIN_BYTES = 64 << 20
_MOST_READ = 24


def preflight(step: steps.Preflight, work: Work) -> Facts:
    """Look for the tool and for room here, and at all nodes at once; raise the first problem in the plan's order."""
    facts = check_this_machine(step, work)
    with ThreadPoolExecutor(work.limits.parallel_steps, thread_name_prefix="preflight") as pool:
        looks = [
            pool.submit(_check_node, name, step.node_bytes_needed.get(name, 0), work) for name in work.plan.driven_nodes
        ]
    for look in looks:
        look.result()
    return facts


def check_this_machine(step: steps.Preflight | steps.TalosPreflight, work: Work) -> Facts:
    """Return which tool will build data.

    Raises LocalStorageFull, what the search for the tool does, and what keeps the snapshot at the plan's end from
    being stored.
    """
    _check_can_save(work)
    facts = find_tool(work)
    free_bytes = work.place.free_bytes()
    if step.local_bytes_needed and free_bytes < step.local_bytes_needed + MARGIN_BYTES:
        raise LocalStorageFull(
            f"not enough local disk space: the recovery requires {step.local_bytes_needed + MARGIN_BYTES} bytes, but "
            "only "
            f"{free_bytes} bytes are free",
            subject=str(work.place.directory),
            next_step="Free disk space on this machine, then resume the recovery. If the recovery ran with a store, "
            "you can instead resume with --state-dir DIRECTORY on a larger disk. The journal is then read "
            "from the store.",
            context={"free_bytes": free_bytes, "needed_bytes": step.local_bytes_needed},
        )
    return facts


def _check_can_save(work: Work) -> None:
    takes_one = any(isinstance(step, steps.TakeSnapshot) for step in work.plan.steps)
    if not takes_one or work.ports.shared_archive is None:
        return
    try:
        check_can_store(work.ports.tools)
    except EtcdDrError as error:
        error.next_step = hint(
            error.next_step,
            "Nothing has been changed yet. The recovery must be able to save a new snapshot to the store. To "
            "continue without that snapshot, run:",
            ShellCommand(f"etcd-dr recover resume {work.recovery_id} --without-store"),
        )
        raise


def _check_node(name: str, needed_bytes: int, work: Work) -> None:
    """Raise what keeps the node from being reached, or NodeFault where it has no room."""
    free_bytes = work.node(name).room(deadline=work.limits.node_deadline)
    if free_bytes is not None and needed_bytes and free_bytes < needed_bytes:
        raise NodeFault(
            f"not enough disk space on the node: the restored data requires {needed_bytes} bytes, but only "
            f"{free_bytes} bytes are free",
            subject=name,
            next_step="Free disk space on the file system that contains the data directory. Nothing has been "
            "changed yet.",
            context={"free_bytes": free_bytes, "needed_bytes": needed_bytes},
        )


def copy_data(step: steps.CopyData, work: Work) -> Facts:
    """Stream the data directory into a tar archive here, and record its digest; a whole one that is here is kept."""
    node = work.node(step.node)
    path = work.place.path("copies", f"{step.node}.tar")
    before = work.recorder.progress.facts.get(step.id, {})
    if before and str(work.place.digest(path)) == before.get("digest"):
        return before
    deadline = work.limits.copy_deadline()
    digest, size_bytes = work.save(path, lambda take: node.export_data(take, deadline=deadline))
    return {"digest": str(digest), "size_bytes": size_bytes, "copy": str(path), **_final_revision(node, work)}


def _final_revision(node: Node, work: Work) -> Facts:
    """Return the revision of a stopped member, if the report needs it to count the writes since the plan was made."""
    if work.plan.facts.standing != QuorumStatus.HELD or work.plan.chosen.loss.revisions is None:
        return {}
    try:
        data = node.look(deadline=work.limits.node_deadline).data
    except NodeError:
        return {}  # the report shows the loss as unknown
    return {"final_revision": data.peek.revision} if data is not None and data.peek is not None else {}


def fence_writers(step: steps.FenceWriters | steps.LiftFence | steps.StartAhead, work: Work) -> Facts:
    deadline = work.limits.node_deadline
    return {"writers": ", ".join(work.node(step.node).fence_writers(recovery_id=work.recovery_id, deadline=deadline))}


def lift_fence(step: steps.FenceWriters | steps.LiftFence, work: Work) -> Facts:
    deadline = work.limits.node_deadline
    return {"writers": ", ".join(work.node(step.node).lift_fence(recovery_id=work.recovery_id, deadline=deadline))}


def stop_etcd(step: steps.StopEtcd, work: Work) -> Facts:
    """Stop etcd and look that its process is gone."""
    node = work.node(step.node)
    deadline = work.limits.node_deadline
    ran_before = node.stop_etcd(recovery_id=work.recovery_id, deadline=deadline)
    if node.etcd_runs(deadline=deadline):
        raise NodeFault(
            "etcd started again after it was stopped",
            subject=node.name,
            next_step="Find and stop whatever restarts etcd on the node, such as a systemd unit, the kubelet or a "
            "script. Then resume the recovery.",
        )
    return {"ran_before": ran_before}


def start_what_ran(step: steps.StopEtcd, work: Work) -> Facts:
    """Start etcd again where it ran before, the way it was started then."""
    node = work.node(step.node)
    deadline = work.limits.node_deadline
    ran_before = node.stop_etcd(recovery_id=work.recovery_id, deadline=deadline)
    node.restore_launch(recovery_id=work.recovery_id, deadline=deadline)
    if ran_before:
        node.start_etcd(recovery_id=work.recovery_id, deadline=deadline)
    return {"started": ran_before}


def set_data_aside(step: steps.SetDataAside, work: Work) -> Facts:
    node = work.node(step.node)
    deadline = work.limits.node_deadline
    node.stop_etcd(recovery_id=work.recovery_id, deadline=deadline)
    return {"aside": node.set_data_aside(recovery_id=work.recovery_id, deadline=deadline)}


def put_data_back(step: steps.SetDataAside | steps.PlaceData, work: Work) -> Facts:
    """Stop etcd and give what was set aside its name back; what was placed stays beside it as abandoned."""
    node = work.node(step.node)
    limits = work.limits
    node.stop_etcd(recovery_id=work.recovery_id, deadline=limits.node_deadline)
    return {"put_back": node.put_data_back(recovery_id=work.recovery_id, deadline=limits.copy_deadline(0))}


def place_data(step: steps.PlaceData, work: Work) -> Facts:
    """Bring the built directory to the node, and look that it lies there with the cluster id of the plan."""
    node = work.node(step.node)
    built = work.facts_of("build-data", member=step.member)
    limits = work.limits
    if built is None:
        raise RecoveryError(f"the data directory for member {step.member} has not been built", subject=work.recovery_id)
    node.stop_etcd(recovery_id=work.recovery_id, deadline=limits.node_deadline)
    size_bytes = int(built.get("database_bytes") or 0)
    deadline = limits.copy_deadline(size_bytes)
    way = place_from_store(step, node, work, size_bytes=size_bytes) if isinstance(node, FetchingNode) else {}
    data = node.place_data(built_directory(work, step.member), recovery_id=work.recovery_id, deadline=deadline)
    expected = work.plan.expected
    if data.is_empty:
        raise NodeFault("the data directory is missing after it was installed", subject=node.name)
    if expected is not None and data.cluster_id is not None and f"{data.cluster_id:x}" != expected.cluster_id:
        raise NodeFault(
            f"the installed data belongs to cluster {data.cluster_id:x}, but the plan expects cluster "
            f"{expected.cluster_id}",
            subject=node.name,
        )
    return {"directory": data.directory, "database_bytes": data.database_bytes, **way}


def start_etcd(step: steps.StartEtcd, work: Work) -> Facts:
    deadline = work.limits.node_deadline
    work.node(step.node).start_etcd(recovery_id=work.recovery_id, joins=step.joins, deadline=deadline)
    return {}


def stop_again(step: steps.StartEtcd, work: Work) -> Facts:
    """Stop the etcd that this recovery started, and bring back the way it was started before."""
    node = work.node(step.node)
    deadline = work.limits.node_deadline
    node.stop_etcd(recovery_id=work.recovery_id, deadline=deadline)
    node.restore_launch(recovery_id=work.recovery_id, deadline=deadline)
    return {}


def look_if_ended(name: str, work: Work) -> NodeReport | None:
    """Return what a node shows whose etcd has ended; None where it runs, or the node cannot be looked at."""
    try:
        node_state = work.node(name).look(deadline=work.limits.node_deadline)
    except NodeError:
        return None
    return node_state if node_state.is_running is False else None


def has_ended(message: str, node_state: NodeReport, *, next_step: str) -> NodeFault:
    """Return the error for an etcd that was started and does not stay, with the end of its log."""
    return NodeFault(
        message,
        subject=node_state.name,
        next_step=hint(next_step, log_end(node_state.log_tail).lstrip("\n")),
        context={"log": "\n".join(node_state.log_tail[-8:])},
    )


def put_companions(step: steps.PutCompanions, work: Work) -> Facts:
    """Write each file that is not there, from the newest snapshot that has it.

    One that was taken since the node lost it, as by the first step of a replacement, has it not.
    """
    node = work.node(step.node)
    unknown = list(step.paths)
    written: list[str] = []
    kept: list[str] = []
    for snapshot in _snapshots(work)[:_MOST_READ]:
        facts = snapshot.manifest.companions
        if facts is None:
            raise SnapshotNotFound("the snapshot has no companion files", subject=str(snapshot.id))
        files = read_companions(work.archive(), snapshot.id, facts, decoder=work.ports.tools.decoder)
        for path in tuple(unknown):
            file = find_companion(files, node=step.node, path=path)
            if file is None:
                continue
            unknown.remove(path)
            deadline = work.limits.node_deadline
            is_new = node.put_file(path, file.body, mode=file.mode, deadline=deadline)
            (written if is_new else kept).append(path)
        if not unknown:
            break
    return {"written": ", ".join(written), "kept": ", ".join(kept), "not_in_snapshot": ", ".join(unknown)}


def replace_files(step: steps.ReplaceFiles, work: Work) -> Facts:
    """Put each file in the place of the node's own."""
    node = work.node(step.node)
    deadline = work.limits.node_deadline
    facts = next((s.manifest.companions for s in _usable(work) if str(s.id) == step.snapshot_id), None)
    if facts is None:
        raise SnapshotNotFound("the snapshot no longer exists or has no companion files", subject=step.snapshot_id)
    snapshot_id = SnapshotId.parse(step.snapshot_id)
    files = read_companions(work.archive(), snapshot_id, facts, decoder=work.ports.tools.decoder)
    by_name = {file.name: file for file in files}
    replaced = [
        path
        for path, name in sorted(step.files.items())
        if node.replace_file(
            path, by_name[name].body, mode=by_name[name].mode, recovery_id=work.recovery_id, deadline=deadline
        )
    ]
    return {"replaced": ", ".join(replaced), "aside": f"….{aside_name(work.recovery_id)}"}


def bring_files_back(step: steps.ReplaceFiles, work: Work) -> Facts:
    node = work.node(step.node)
    deadline = work.limits.node_deadline
    brought = [p for p in step.files if node.bring_file_back(p, recovery_id=work.recovery_id, deadline=deadline)]
    return {"put_back": ", ".join(brought)}


def _usable(work: Work) -> tuple[Snapshot, ...]:
    """Return the snapshots that are vouched for, and those that the plan says to trust."""
    catalogue = read_catalogue(work.archive())
    return catalogue.trusting(work.plan.trusted_unsigned).snapshots


def _snapshots(work: Work) -> list[Snapshot]:
    """Return the snapshot of the plan; where it uses none, those that have companions, newest first."""
    source = work.plan.source
    named = source.name if source is not None and source.kind == "snapshot" else ""
    found = [
        snapshot
        for snapshot in reversed(_usable(work))
        if str(snapshot.id) == named or (not named and snapshot.manifest.companions is not None)
    ]
    if not found:
        raise SnapshotNotFound(
            "no snapshot has companion files",
            subject=work.plan.cluster,
            next_step="Restore the missing files manually, then resume the recovery.",
        )
    return found
