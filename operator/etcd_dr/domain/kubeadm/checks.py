"""The needs of kubeadm's steps, the problems that they fix, and the checks that can block them."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from etcd_dr.domain.findings import Finding
from etcd_dr.domain.kubeadm.hardening import EXTERNAL_CA, KMS_PLUGIN
from etcd_dr.domain.kubeadm.kubelet_advice import KUBELET_NEWER
from etcd_dr.domain.kubeadm.machine_findings import COPIED_FILES, MACHINE_WARNINGS, WEBHOOK_DEADLOCK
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
from etcd_dr.domain.recovery.checks.needs import (
    ARCHIVE,
    CONTROL,
    KUBELET,
    SHELL,
    STEP_NEEDS,
    Needs,
    with_certificates,
    with_programs,
    without_findings,
)
from etcd_dr.domain.recovery.checks.platform import CheckRules
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.steps import PlanStep

_API_SERVER = (
    KUBELET
    | without_findings("apiserver.flags", "apiserver.etcd_servers", "pod.unreadable")
    | with_certificates("tls-cert-file", "client-ca-file", "etcd-certfile", "etcd-cafile", "kubelet.conf")
)
_KUBERNETES = _API_SERVER | with_certificates("controller-manager.conf", "scheduler.conf")
_KUBEADM = SHELL | ARCHIVE | with_programs("kubeadm sha256sum")

_NEEDS_BY_TYPE: Mapping[type[PlanStep], Needs] = {
    **STEP_NEEDS,
    MoveDuplicateManifests: SHELL,
    RenewCertificates: SHELL | with_programs("kubeadm"),
    StartStoppedKubelet: SHELL | with_programs("sha256sum systemctl"),
    StageManifests: SHELL | with_programs("crictl"),  # Without crictl, the images cannot be checked.
    SwitchManifests: CONTROL | with_programs("sha256sum"),
    VerifyVersions: KUBELET,
    RestartKubelet: KUBELET | with_certificates("kubelet.conf"),
    StartFirstApiServer: CONTROL | _KUBERNETES,
    AwaitApiServer: _API_SERVER,
    VerifyKubernetes: _KUBERNETES,
    AwaitNodes: KUBELET,
    CheckMachines: _KUBEADM,
    PrepareMachine: _KUBEADM,
    StartKubelet: _KUBEADM,
    InitControlPlane: _KUBEADM,
    JoinControlPlane: _KUBEADM,
    UpdateEndpoint: _KUBEADM,
    RelaxWebhooks: SHELL,
    RestoreWebhooks: SHELL,
    RecordNodes: SHELL,
    MarkNode: SHELL,
    DeleteNodes: SHELL,
}
_COMPONENTS_BY_FINDING = {
    "log.flag_unknown": "etcd",
    "log.address": "etcd",
    "host.address_lost": "etcd",
    "apiserver.flags": "kube-apiserver",
}
"""The findings about a component's flags, which no longer apply if its manifest is replaced."""


class KubeadmCheckRules(CheckRules):
    needs_by_type = _NEEDS_BY_TYPE
    blocking_differences = frozenset({KUBELET_NEWER})
    blocking_checks = frozenset({COPIED_FILES, KMS_PLUGIN, EXTERNAL_CA, WEBHOOK_DEADLOCK})
    warning_checks = MACHINE_WARNINGS

    def needs_of(self, step: PlanStep) -> Needs:
        needs = super().needs_of(step)
        if isinstance(step, StageManifests):
            return needs | Needs(images=frozenset(step.images))
        if isinstance(step, StartStoppedKubelet) and step.was_etcd_running:
            return needs | with_programs("crictl")  # Without a kubelet, nothing else stops the containers.
        return needs

    def fixes(self, step: PlanStep, finding: Finding) -> bool:
        match step:
            case StartStoppedKubelet():
                return finding.code == "host.kubelet"
            case MoveDuplicateManifests():
                return finding.code == "pod.twice" and finding.about in step.pods
            case RenewCertificates():
                return finding.code == "cert.expired" and finding.about in step.names
            case SwitchManifests():
                return _COMPONENTS_BY_FINDING.get(finding.code) in step.files
            case _:
                return super().fixes(step, finding)

    def blank_nodes(self, plan: Plan) -> Collection[str]:
        return plan.new_machines if any(isinstance(step, CheckMachines) for step in plan.steps) else ()
