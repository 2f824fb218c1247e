"""Maps each type of recovery step to the functions that execute and undo it, and to the protocol that they need.

This module lists the shared steps, and each platform adds its own (see `platform.py`). mypy checks that the
functions accept their step type, and a test checks that every step type has a handler.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import cache

from etcd_dr.domain.platforms import PLATFORMS
from etcd_dr.domain.recovery import steps
from etcd_dr.errors import UsageError
from etcd_dr.ports.control_plane import FencingNode
from etcd_dr.workflows.platforms import platform_steps
from etcd_dr.workflows.recovery.steps import (
    cluster_steps,
    data_directories,
    manual_step,
    member_steps,
    node_steps,
    preflight,
    restored_keys,
    source_data,
    staging_steps,
    workload_step,
)
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution, RecoveryPorts
from etcd_dr.workflows.recovery.steps.platform import (
    STALE_CLIENTS_WARNING,
    AbortWarnings,
    StepHandler,
    handler,
)

_HANDLERS = (
    # Preparing the data
    handler(steps.Preflight, preflight.preflight),
    handler(steps.FetchSnapshot, source_data.fetch_from_store),
    handler(steps.FetchSurvivor, source_data.fetch_survivor),
    handler(steps.ProtectWorkloads, workload_step.protect_workloads),
    handler(steps.BuildData, data_directories.build_data),
    handler(steps.UploadSource, staging_steps.upload_source, undo=staging_steps.discard_staged),
    handler(steps.CheckNewWrites, lambda _step, _execution: {}),
    handler(steps.StageData, staging_steps.stage_data, undo=staging_steps.discard_staged),
    # Stopping and starting etcd, and replacing its files
    handler(steps.FenceWriters, node_steps.fence_writers, undo=node_steps.lift_fence, requires=FencingNode),
    handler(steps.LiftFence, node_steps.lift_fence, undo=node_steps.fence_writers, requires=FencingNode),
    handler(steps.StopEtcd, node_steps.stop_etcd, undo=node_steps.undo_stop_etcd),
    handler(steps.StartEtcd, node_steps.start_etcd, undo=node_steps.undo_start_etcd),
    handler(steps.CopyData, node_steps.copy_data),
    handler(steps.SetDataAside, node_steps.set_data_aside, undo=node_steps.revert_data),
    handler(steps.PlaceData, node_steps.install_data, undo=node_steps.revert_data),
    handler(steps.RestoreControlPlaneFiles, node_steps.restore_control_plane_files),
    handler(steps.ReplaceFiles, node_steps.replace_files, undo=node_steps.revert_files),
    # The members of a running cluster
    handler(steps.AwaitJoined, cluster_steps.await_joined),
    handler(steps.AwaitCluster, cluster_steps.await_members),
    handler(steps.VerifyCluster, cluster_steps.verify_cluster),
    handler(steps.VerifyJoinedMembers, cluster_steps.verify_cluster),
    handler(steps.RemoveMember, member_steps.remove_member),
    handler(steps.UpdatePeerUrls, member_steps.update_peer_urls),
    handler(steps.AddLearner, member_steps.add_learner, undo=member_steps.remove_learner),
    handler(steps.PromoteLearner, member_steps.promote_learner, undo=member_steps.remove_promoted),
    handler(steps.CompactHistory, member_steps.compact_history),
    handler(steps.DefragmentMember, member_steps.defragment_member),
    handler(steps.DisarmAlarms, member_steps.disarm_alarms),
    handler(steps.RemoveAddresses, restored_keys.remove_addresses),
    # The store
    handler(steps.AcceptClusterId, cluster_steps.accept_cluster_id, undo=cluster_steps.keep_both_ids),
    handler(steps.TakeSnapshot, cluster_steps.take_fresh_snapshot),
    # Manual steps
    handler(steps.ManualStep, manual_step.await_manual_step),
)


@cache
def step_handlers(platform: str) -> Mapping[type[steps.PlanStep], StepHandler]:
    """Return the handlers for a plan of this platform. The result covers every step type that a plan can store."""
    handlers = list(_HANDLERS)
    for name in PLATFORMS:
        handlers += platform_steps(name).handlers
    handlers += platform_steps(platform).overrides
    return {entry.step_type: entry for entry in handlers}


def check_platform_supports(planned_steps: Iterable[steps.PlanStep], ports: RecoveryPorts) -> None:
    """Raise UsageError if a step requires a protocol that the configured platform does not implement.

    The planner uses only the protocols of the assessed platform, but a plan can be run with another configuration.
    """
    control_plane = ports.control_plane
    if control_plane is None:  # No step can stop etcd, and the first step that needs a node reports the error.
        return
    for step in planned_steps:
        protocol = step_handlers(control_plane.platform)[type(step)].requires
        if protocol is not None and not ports.access.supports(protocol, control_plane):
            raise UsageError(
                f"the configured platform ({control_plane.platform}) does not support this step: {step.title}",
                subject=f"step {step.id}",
                next_step="Run the command again with the configuration that was used to create the plan.",
            )


def describe_lasting_changes(execution: RecoveryExecution) -> list[str]:
    """Return a warning for each change that an abort has not undone."""
    warnings: AbortWarnings = {
        steps.AcceptClusterId: "The old and new cluster IDs both remain registered in the store. No action is needed.",
        steps.RestoreControlPlaneFiles: "Control-plane files that the recovery restored remain on the nodes.",
        **platform_steps(execution.plan.platform).abort_warnings,
        steps.LiftFence: STALE_CLIENTS_WARNING,
        steps.RemoveMemberStep: "Removed members do not rejoin the cluster automatically.",
    }
    texts = [text for step_type, text in warnings.items() if execution.has_started(step_type)]
    snapshots = (step for step in execution.started_steps() if isinstance(step, steps.TakeSnapshot))
    if execution.plan.expected is not None and any(step != execution.plan.safety_snapshot_step for step in snapshots):
        texts.append(
            "If a snapshot of the new cluster was saved, it remains in the store, and etcd-dr may report its data as "
            "missing. Restoring that snapshot would repeat the aborted recovery."
        )
    return list(dict.fromkeys(texts))
