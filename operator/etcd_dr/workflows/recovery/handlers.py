"""Maps each type of recovery step to the functions that execute and undo it, and to the protocol that they need.

mypy checks that the functions accept their step type, and a test checks that every step type has a handler.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, TypeVar

from etcd_dr.domain.kubeadm.steps import (
    AwaitApiServer,
    AwaitNodes,
    CheckMachines,
    DeleteNodes,
    InitControlPlane,
    JoinControlPlane,
    MarkNode,
    MoveDuplicateManifests,
    PrepareMachine,
    RecordNodes,
    RelaxWebhooks,
    RenewCertificates,
    RestartKubelet,
    RestoreWebhooks,
    StageManifests,
    StartFirstApiServer,
    StartKubelet,
    StartStoppedKubelet,
    SwitchManifests,
    UpdateEndpoint,
    VerifyKubernetes,
    VerifyVersions,
)
from etcd_dr.domain.pods.steps import AbandonVolumes, BindVolume, CheckVolumes, ReserveVolume
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.journal import StepFacts
from etcd_dr.domain.recovery.steps import RemoveAddresses
from etcd_dr.domain.recovery.stored_steps import Step
from etcd_dr.domain.talos.steps import (
    TalosApplyConfig,
    TalosAwaitMembers,
    TalosAwaitReady,
    TalosBootstrap,
    TalosCheckConfig,
    TalosCompactHistory,
    TalosCompareConfigs,
    TalosCopyData,
    TalosDefragmentMember,
    TalosDisarmAlarms,
    TalosPreflight,
    TalosReboot,
    TalosRemoveMember,
    TalosVerifyCluster,
    TalosWipe,
)
from etcd_dr.errors import UsageError
from etcd_dr.ports.control_plane import FencingNode, KubeletNode
from etcd_dr.ports.kubeadm import KubeadmNode
from etcd_dr.ports.pods import Volumes
from etcd_dr.workflows.kubeadm import blank_machine_check as machine_check
from etcd_dr.workflows.kubeadm import (
    endpoint_step,
    kubernetes_steps,
    machine_steps,
    node_fix_steps,
    version_steps,
    webhook_steps,
)
from etcd_dr.workflows.pods import volume_steps
from etcd_dr.workflows.recovery import (
    cluster_steps,
    data_directories,
    manual_step,
    member_steps,
    new_writes,
    node_steps,
    preflight,
    source_data,
    staging_steps,
    workload_step,
)
from etcd_dr.workflows.recovery.execution import RecoveryExecution, RecoveryPorts
from etcd_dr.workflows.talos import config_check as talos_config_check
from etcd_dr.workflows.talos import data_backup as talos_backup
from etcd_dr.workflows.talos import joining as talos_joining
from etcd_dr.workflows.talos import machine_steps as talos_machines
from etcd_dr.workflows.talos import node_steps as talos_steps

_StepT = TypeVar("_StepT", bound=steps.PlanStep)
_Action = Callable[[_StepT, RecoveryExecution], StepFacts]


@dataclass(frozen=True, slots=True)
class StepHandler:
    """The functions that execute and undo one type of recovery step.

    Attributes:
        undo: None if there is nothing to undo.
        requires: The optional protocol that the functions use, if any: either a node protocol or `Volumes`.
    """

    step_type: type[steps.PlanStep]
    execute: _Action[Any]
    undo: _Action[Any] | None
    requires: type | None


def _handler(
    step_type: type[_StepT],
    execute: _Action[_StepT],
    *,
    undo: _Action[_StepT] | None = None,
    requires: type | None = None,
) -> StepHandler:
    """Return a handler. Unlike the constructor, this signature lets mypy compare the functions with `step_type`."""
    return StepHandler(step_type, execute, undo, requires)


_HANDLERS = (
    # Preparing the data
    _handler(steps.Preflight, preflight.preflight),
    _handler(steps.FetchSnapshot, source_data.fetch_from_store),
    _handler(steps.FetchSurvivor, source_data.fetch_survivor),
    _handler(steps.ProtectWorkloads, workload_step.protect_workloads),
    _handler(steps.BuildData, data_directories.build_data),
    _handler(steps.UploadSource, staging_steps.upload_source, undo=staging_steps.discard_staged),
    _handler(steps.CheckNewWrites, new_writes.check_new_writes),
    _handler(steps.StageData, staging_steps.stage_data, undo=staging_steps.discard_staged),
    # Fixing the nodes
    _handler(RenewCertificates, node_fix_steps.renew_certificates, requires=KubeletNode),
    _handler(
        MoveDuplicateManifests,
        node_fix_steps.move_duplicates,
        undo=node_fix_steps.restore_duplicates,
        requires=KubeletNode,
    ),
    _handler(StartStoppedKubelet, node_fix_steps.start_kubelet, undo=node_fix_steps.stop_kubelet, requires=KubeletNode),
    # Stopping and starting etcd, and replacing its files
    _handler(
        steps.FenceWriters, node_steps.fence_writers, undo=node_fix_steps.start_writers_as_before, requires=FencingNode
    ),
    _handler(steps.LiftFence, node_steps.lift_fence, undo=node_steps.fence_writers, requires=FencingNode),
    _handler(steps.StopEtcd, node_steps.stop_etcd, undo=node_steps.undo_stop_etcd),
    _handler(steps.StartEtcd, node_steps.start_etcd, undo=node_steps.undo_start_etcd),
    _handler(steps.CopyData, node_steps.copy_data),
    _handler(steps.SetDataAside, node_steps.set_data_aside, undo=node_steps.revert_data),
    _handler(steps.PlaceData, node_steps.install_data, undo=node_steps.revert_data),
    _handler(steps.RestoreCompanions, node_steps.restore_companions),
    _handler(steps.ReplaceFiles, node_steps.replace_files, undo=node_steps.revert_files),
    # Returning the control plane to the version of the restore point
    _handler(StageManifests, version_steps.stage_manifests, requires=KubeletNode),
    _handler(
        SwitchManifests, version_steps.switch_manifests, undo=version_steps.revert_manifests, requires=FencingNode
    ),
    _handler(VerifyVersions, version_steps.verify_versions, requires=KubeletNode),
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
    _handler(ReserveVolume, volume_steps.reserve_volume, requires=Volumes),
    _handler(BindVolume, volume_steps.bind_volume, undo=volume_steps.unbind_volume, requires=Volumes),
    _handler(CheckVolumes, volume_steps.check_volumes),
    _handler(AbandonVolumes, volume_steps.abandon_volumes, undo=volume_steps.undo_abandon_volumes, requires=Volumes),
    # Talos
    _handler(TalosPreflight, talos_steps.preflight),
    _handler(TalosCompareConfigs, talos_config_check.compare_configs),
    _handler(TalosCopyData, talos_backup.copy_data),
    _handler(TalosCheckConfig, talos_machines.check_config),
    _handler(TalosApplyConfig, talos_machines.apply_config),
    _handler(TalosWipe, talos_steps.wipe),
    _handler(TalosAwaitReady, talos_steps.await_ready),
    _handler(TalosBootstrap, talos_steps.bootstrap),
    _handler(TalosAwaitMembers, talos_joining.await_members),
    _handler(TalosVerifyCluster, cluster_steps.verify_cluster),
    _handler(TalosRemoveMember, member_steps.remove_member),
    _handler(TalosReboot, talos_steps.reboot),
    _handler(TalosCompactHistory, member_steps.compact_history),
    _handler(TalosDefragmentMember, member_steps.defragment_member),
    _handler(TalosDisarmAlarms, member_steps.disarm_alarms),
    # Starting and verifying Kubernetes
    _handler(RemoveAddresses, kubernetes_steps.remove_addresses),
    _handler(RestartKubelet, kubernetes_steps.restart_kubelet, requires=KubeletNode),
    _handler(
        StartFirstApiServer,
        kubernetes_steps.start_first_node,
        undo=node_steps.fence_writers,
        requires=KubeletNode,
    ),
    _handler(AwaitApiServer, kubernetes_steps.await_api_server, requires=KubeletNode),
    _handler(VerifyKubernetes, kubernetes_steps.verify_kubernetes, requires=KubeletNode),
    _handler(AwaitNodes, kubernetes_steps.await_nodes, requires=KubeletNode),
    # Setting up blank machines with kubeadm
    _handler(CheckMachines, machine_check.check_machines, requires=KubeadmNode),
    _handler(PrepareMachine, machine_steps.prepare_machine, undo=machine_steps.make_blank, requires=KubeadmNode),
    _handler(StartKubelet, machine_steps.start_kubelet, requires=KubeadmNode),
    _handler(InitControlPlane, machine_steps.init_control_plane, requires=KubeadmNode),
    _handler(JoinControlPlane, machine_steps.join_control_plane, undo=machine_steps.undo_join, requires=KubeadmNode),
    _handler(
        UpdateEndpoint,
        endpoint_step.update_endpoint,
        undo=endpoint_step.undo_update_endpoint,
        requires=KubeadmNode,
    ),
    _handler(RecordNodes, machine_steps.record_nodes, requires=KubeadmNode),
    _handler(MarkNode, machine_steps.mark_node, requires=KubeadmNode),
    _handler(DeleteNodes, machine_steps.delete_nodes, undo=machine_steps.recreate_nodes, requires=KubeadmNode),
    _handler(RelaxWebhooks, webhook_steps.relax_webhooks, undo=webhook_steps.undo_relax_webhooks, requires=KubeadmNode),
    _handler(RestoreWebhooks, webhook_steps.restore_webhooks, requires=KubeadmNode),
    # Manual steps
    _handler(steps.ManualStep, manual_step.await_manual_step),
)
STEP_HANDLERS = {handler.step_type: handler for handler in _HANDLERS}


def check_platform_supports(planned_steps: Iterable[Step], ports: RecoveryPorts) -> None:
    """Raise UsageError if a step requires a protocol that the configured platform does not implement.

    The planner uses only the protocols of the assessed platform, but a plan can be run with another configuration.
    """
    control_plane = ports.control_plane
    if control_plane is None:  # No step can stop etcd, and the first step that needs a node reports the error.
        return
    for step in planned_steps:
        protocol = STEP_HANDLERS[type(step)].requires
        if protocol is None:
            continue
        if protocol is Volumes:
            is_supported = ports.volumes is not None
        else:
            is_supported = all(isinstance(node, protocol) for node in control_plane.nodes)
        if not is_supported:
            raise UsageError(
                f"the configured platform ({control_plane.platform}) does not support this step: {step.title}",
                subject=f"step {step.id}",
                next_step="Run the command again with the configuration that was used to create the plan.",
            )
