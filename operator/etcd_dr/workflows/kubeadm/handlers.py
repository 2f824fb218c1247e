"""The handlers of the steps that manage a kubeadm control plane."""

from __future__ import annotations

from functools import partial
from typing import ClassVar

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
from etcd_dr.domain.recovery import steps
from etcd_dr.ports.control_plane import FencingNode, KubeletNode
from etcd_dr.ports.kubeadm import KubeadmNode
from etcd_dr.workflows.kubeadm import (
    blank_machine_check,
    endpoint_step,
    kubernetes_steps,
    machine_steps,
    node_fix_steps,
    version_steps,
    webhook_steps,
)
from etcd_dr.workflows.recovery.steps import node_steps
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.recovery.steps.platform import (
    STALE_CLIENTS_WARNING,
    AbortWarnings,
    PhaseScope,
    ShellSteps,
    StepHandler,
    handler,
)


class KubeadmSteps(ShellSteps):
    handlers = (
        # Fixing the nodes
        handler(RenewCertificates, node_fix_steps.renew_certificates, requires=KubeletNode),
        handler(
            MoveDuplicateManifests,
            node_fix_steps.move_duplicates,
            undo=node_fix_steps.restore_duplicates,
            requires=KubeletNode,
        ),
        handler(
            StartStoppedKubelet,
            node_fix_steps.start_kubelet,
            undo=node_fix_steps.stop_kubelet_of_etcd_pod,
            requires=KubeletNode,
        ),
        # Returning the control plane to the version of the restore point
        handler(StageManifests, version_steps.stage_manifests, requires=KubeletNode),
        handler(
            SwitchManifests, version_steps.switch_manifests, undo=version_steps.revert_manifests, requires=FencingNode
        ),
        handler(VerifyVersions, version_steps.verify_versions, requires=KubeletNode),
        # Starting and verifying Kubernetes
        handler(RestartKubelet, kubernetes_steps.restart_kubelet, requires=KubeletNode),
        handler(
            StartFirstApiServer,
            kubernetes_steps.start_first_node,
            undo=node_steps.fence_writers,
            requires=KubeletNode,
        ),
        handler(AwaitApiServer, kubernetes_steps.await_api_server, requires=KubeletNode),
        handler(VerifyKubernetes, kubernetes_steps.verify_kubernetes, requires=KubeletNode),
        handler(AwaitNodes, kubernetes_steps.await_nodes, requires=KubeletNode),
        # Setting up blank machines with kubeadm
        handler(CheckMachines, blank_machine_check.check_machines, requires=KubeadmNode),
        handler(PrepareMachine, machine_steps.prepare_machine, undo=machine_steps.make_blank, requires=KubeadmNode),
        handler(StartKubelet, machine_steps.start_kubelet, requires=KubeadmNode),
        handler(InitControlPlane, machine_steps.init_control_plane, requires=KubeadmNode),
        handler(JoinControlPlane, machine_steps.join_control_plane, undo=machine_steps.undo_join, requires=KubeadmNode),
        handler(
            UpdateEndpoint,
            endpoint_step.update_endpoint,
            undo=endpoint_step.undo_update_endpoint,
            requires=KubeadmNode,
        ),
        handler(RecordNodes, machine_steps.record_nodes, requires=KubeadmNode),
        handler(MarkNode, machine_steps.mark_node, requires=KubeadmNode),
        handler(DeleteNodes, machine_steps.delete_nodes, undo=machine_steps.recreate_nodes, requires=KubeadmNode),
        handler(
            RelaxWebhooks, webhook_steps.relax_webhooks, undo=webhook_steps.undo_relax_webhooks, requires=KubeadmNode
        ),
        handler(RestoreWebhooks, webhook_steps.restore_webhooks, requires=KubeadmNode),
    )
    overrides: ClassVar[tuple[StepHandler, ...]] = (
        # During an abort, the kubelet may have to be started or restarted before the static pods.
        handler(
            steps.FenceWriters,
            node_steps.fence_writers,
            undo=node_fix_steps.start_writers_as_before,
            requires=FencingNode,
        ),
        handler(steps.StopEtcd, node_steps.stop_etcd, undo=node_fix_steps.undo_stop_etcd),
    )
    abort_warnings: ClassVar[AbortWarnings] = {
        RenewCertificates: "The renewed certificates remain in place.",
        DeleteNodes: "The Nodes of the lost machines may remain deleted. The journal lists their labels and taints.",
        StartFirstApiServer: STALE_CLIENTS_WARNING,
    }

    def phase_scope(self, execution: RecoveryExecution) -> PhaseScope:
        return PhaseScope(webhook_steps.relaxed_phases(execution.plan), partial(webhook_steps.keep_relaxed, execution))
