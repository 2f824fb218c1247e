"""Maps each type of recovery step to the functions that execute and undo it.

mypy checks that the functions accept their step type, and a test checks that every step type has a handler.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, TypeVar

from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.journal import StepFacts
from etcd_dr.workflows.recovery import (
    cluster_steps,
    data_directories,
    endpoint_step,
    kubernetes_steps,
    machine_check,
    machine_steps,
    manual_step,
    member_steps,
    node_steps,
    source_data,
    talos_machines,
    talos_steps,
    volume_steps,
)
from etcd_dr.workflows.recovery.execution import RecoveryExecution

_StepT = TypeVar("_StepT", bound=steps.PlanStep)
_Action = Callable[[_StepT, RecoveryExecution], StepFacts]


@dataclass(frozen=True, slots=True)
class StepHandler:
    """The functions that execute and undo one type of recovery step. `undo` is None if there is nothing to undo."""

    step_type: type[steps.PlanStep]
    execute: _Action[Any]
    undo: _Action[Any] | None


def _handler(step_type: type[_StepT], execute: _Action[_StepT], *, undo: _Action[_StepT] | None = None) -> StepHandler:
    """Return a handler. Unlike the constructor, this signature lets mypy compare the functions with `step_type`."""
    return StepHandler(step_type, execute, undo)


_HANDLERS = (
    # Preparing the data
    _handler(steps.Preflight, node_steps.preflight),
    _handler(steps.FetchSnapshot, source_data.fetch_from_store),
    _handler(steps.FetchSurvivor, source_data.fetch_survivor),
    _handler(steps.BuildData, data_directories.build_data),
    # Stopping and starting etcd, and replacing its files
    _handler(steps.FenceWriters, node_steps.fence_writers, undo=node_steps.lift_fence),
    _handler(steps.LiftFence, node_steps.lift_fence, undo=node_steps.fence_writers),
    _handler(steps.StopEtcd, node_steps.stop_etcd, undo=node_steps.undo_stop_etcd),
    _handler(steps.StartEtcd, node_steps.start_etcd, undo=node_steps.undo_start_etcd),
    _handler(steps.CopyData, node_steps.copy_data),
    _handler(steps.SetDataAside, node_steps.set_data_aside, undo=node_steps.revert_data),
    _handler(steps.PlaceData, node_steps.install_data, undo=node_steps.revert_data),
    _handler(steps.RestoreCompanions, node_steps.restore_companions),
    _handler(steps.ReplaceFiles, node_steps.replace_files, undo=node_steps.revert_files),
    # The members of a running cluster
    _handler(steps.AwaitJoined, cluster_steps.await_joined),
    _handler(steps.AwaitCluster, cluster_steps.await_members),
    _handler(steps.VerifyCluster, cluster_steps.verify_cluster),
    _handler(steps.VerifyJoinedMembers, cluster_steps.verify_cluster),
    _handler(steps.RemoveMember, member_steps.remove_member),
    _handler(steps.UpdatePeerUrls, member_steps.update_peer_urls),
    _handler(steps.AddLearner, member_steps.add_learner, undo=member_steps.remove_learner),
    _handler(steps.PromoteLearner, member_steps.promote_learner, undo=member_steps.remove_promoted),
    _handler(steps.CompactHistory, member_steps.compact_history),
    _handler(steps.DefragmentMember, member_steps.defragment_member),
    _handler(steps.DisarmAlarms, member_steps.disarm_alarms),
    # The store
    _handler(steps.AcceptClusterId, cluster_steps.accept_cluster_id, undo=cluster_steps.keep_both_ids),
    _handler(steps.TakeSnapshot, cluster_steps.take_fresh_snapshot),
    # The volumes of a StatefulSet
    _handler(steps.ReserveVolume, volume_steps.reserve_volume),
    _handler(steps.BindVolume, volume_steps.bind_volume, undo=volume_steps.unbind_volume),
    _handler(steps.CheckVolumes, volume_steps.check_volumes),
    _handler(steps.AbandonVolumes, volume_steps.abandon_volumes, undo=volume_steps.undo_abandon_volumes),
    # Talos
    _handler(steps.TalosPreflight, talos_steps.preflight),
    _handler(steps.TalosCopyData, talos_steps.copy_data),
    _handler(steps.TalosCheckConfig, talos_machines.check_config),
    _handler(steps.TalosApplyConfig, talos_machines.apply_config),
    _handler(steps.TalosWipe, talos_steps.wipe),
    _handler(steps.TalosAwaitReady, talos_steps.await_ready),
    _handler(steps.TalosBootstrap, talos_steps.bootstrap),
    _handler(steps.TalosAwaitMembers, cluster_steps.await_members),
    _handler(steps.TalosVerifyCluster, cluster_steps.verify_cluster),
    _handler(steps.TalosRemoveMember, member_steps.remove_member),
    _handler(steps.TalosReboot, talos_steps.reboot),
    _handler(steps.TalosCompactHistory, member_steps.compact_history),
    _handler(steps.TalosDefragmentMember, member_steps.defragment_member),
    _handler(steps.TalosDisarmAlarms, member_steps.disarm_alarms),
    # Starting and verifying Kubernetes
    _handler(steps.RemoveAddresses, kubernetes_steps.remove_addresses),
    _handler(steps.RestartKubelet, kubernetes_steps.restart_kubelet),
    _handler(steps.StartFirstApiServer, kubernetes_steps.start_first_node, undo=node_steps.fence_writers),
    _handler(steps.AwaitApiServer, kubernetes_steps.await_api_server),
    _handler(steps.VerifyKubernetes, kubernetes_steps.verify_kubernetes),
    _handler(steps.AwaitNodes, kubernetes_steps.await_nodes),
    # Setting up blank machines with kubeadm
    _handler(steps.CheckMachines, machine_check.check_machines),
    _handler(steps.PrepareMachine, machine_steps.prepare_machine, undo=machine_steps.make_blank),
    _handler(steps.StartKubelet, machine_steps.start_kubelet),
    _handler(steps.InitControlPlane, machine_steps.init_control_plane),
    _handler(steps.JoinControlPlane, machine_steps.join_control_plane, undo=machine_steps.undo_join),
    _handler(steps.UpdateEndpoint, endpoint_step.update_endpoint, undo=endpoint_step.undo_update_endpoint),
    _handler(steps.RecordNodes, machine_steps.record_nodes),
    _handler(steps.MarkNode, machine_steps.mark_node),
    _handler(steps.DeleteNodes, machine_steps.delete_nodes, undo=machine_steps.recreate_nodes),
    # Manual steps
    _handler(steps.ManualStep, manual_step.await_manual_step),
)
STEP_HANDLERS = {handler.step_type: handler for handler in _HANDLERS}
