"""What each kind of step needs on its node. The needs of all steps are checked before the first change.

A step declares its programs, the certificates that it uses, and the findings of `doctor` that would make it fail.
`node_checks.py` compares these needs with a node. test_step_needs.py fails if a step can run a program that it has
not declared. The disk space depends on the data, so the `Preflight` step of each plan states it.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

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
from etcd_dr.domain.recovery.stored_steps import Step


@dataclass(frozen=True, slots=True)
class Needs:
    """The needs of one or more steps on one node.

    Attributes:
        programs: The programs that must be installed.
        certificates: The flags and kubeconfig files whose certificates must be valid.
        findings: The codes of `doctor` findings that would make a step fail.
        controls_etcd: Whether etcd or its clients are stopped or started.
        writes_data: Whether the data directory is replaced or moved.
        images: The images that are needed instead of those in the current manifests.
    """

    programs: frozenset[str] = frozenset()
    certificates: frozenset[str] = frozenset()
    findings: frozenset[str] = frozenset()
    controls_etcd: bool = False
    writes_data: bool = False
    images: frozenset[str] = frozenset()

    def __or__(self, other: Needs) -> Needs:
        return Needs(
            self.programs | other.programs,
            self.certificates | other.certificates,
            self.findings | other.findings,
            self.controls_etcd or other.controls_etcd,
            self.writes_data or other.writes_data,
            self.images | other.images,
        )


def _programs(names: str) -> Needs:
    return Needs(programs=frozenset(names.split()))


def _without(*codes: str) -> Needs:
    return Needs(findings=frozenset(codes))


def _valid(*flags: str) -> Needs:
    return Needs(certificates=frozenset(flags)) | _without("cert.expired", "cert.foreign", "cert.missing")


PEER_CERTIFICATES = frozenset({"peer-cert-file", "peer-trusted-ca-file"})

_SHELL = _programs(
    "basename cat chmod chown cp cut date dd dirname grep head id ln ls mkdir mv od readlink rm rmdir sed sleep stat "
    "sync tail tr"
)
_ARCHIVE = _programs("find tar")
_KUBELET = _SHELL | _without("host.kubelet", "host.runtime")
_CONTROL = (
    _KUBELET
    | _without("pod.twice", "pod.unreadable", "pod.other_directory", "recovery.fence")
    | Needs(controls_etcd=True)
)
_CHANGE_DATA = _CONTROL | _without("disk.inodes") | Needs(writes_data=True)
_START_ETCD = (
    _CONTROL
    | _programs("sha256sum")
    | _without("host.port_taken", "log.flag_unknown", "log.address", "pod.moved")
    | _valid("cert-file", "trusted-ca-file", *PEER_CERTIFICATES, "kubelet.conf")
)
_API_SERVER = (
    _KUBELET
    | _without("apiserver.flags", "apiserver.etcd_servers", "pod.unreadable")
    | _valid("tls-cert-file", "client-ca-file", "etcd-certfile", "etcd-cafile", "kubelet.conf")
)
_KUBERNETES = _API_SERVER | _valid("controller-manager.conf", "scheduler.conf")
_KUBEADM = _SHELL | _ARCHIVE | _programs("kubeadm sha256sum")

STEP_NEEDS: Mapping[type[steps.PlanStep], Needs] = {
    steps.FetchSurvivor: _SHELL | _programs("sha256sum"),
    # A new cluster uses the peer URLs from the nodes' settings, so the certificates must be valid for them.
    steps.BuildData: _without("cert.names", "cert.authorities_differ"),
    MoveDuplicateManifests: _SHELL,
    RenewCertificates: _SHELL | _programs("kubeadm"),
    StartStoppedKubelet: _SHELL | _programs("sha256sum systemctl"),
    steps.FenceWriters: _CONTROL,
    steps.LiftFence: _CONTROL,
    steps.StopEtcd: _CONTROL | _programs("sha256sum"),
    steps.StartEtcd: _START_ETCD,
    steps.UploadSource: _SHELL,
    steps.StageData: _SHELL | _ARCHIVE | _programs("sha256sum"),
    steps.CopyData: _SHELL | _ARCHIVE,
    steps.SetDataAside: _CHANGE_DATA,
    steps.PlaceData: _CHANGE_DATA | _ARCHIVE | _programs("sha256sum"),
    steps.RestoreCompanions: _SHELL,
    steps.ReplaceFiles: _SHELL | _programs("sha256sum"),
    StageManifests: _SHELL | _programs("crictl"),  # Without crictl, the images cannot be checked.
    SwitchManifests: _CONTROL | _programs("sha256sum"),
    VerifyVersions: _KUBELET,
    steps.AwaitJoined: _SHELL,
    RestartKubelet: _KUBELET | _valid("kubelet.conf"),
    StartFirstApiServer: _CONTROL | _KUBERNETES,
    AwaitApiServer: _API_SERVER,
    VerifyKubernetes: _KUBERNETES,
    AwaitNodes: _KUBELET,
    CheckMachines: _KUBEADM,
    PrepareMachine: _KUBEADM,
    StartKubelet: _KUBEADM,
    InitControlPlane: _KUBEADM,
    JoinControlPlane: _KUBEADM,
    UpdateEndpoint: _KUBEADM,
    RelaxWebhooks: _SHELL,
    RestoreWebhooks: _SHELL,
    RecordNodes: _SHELL,
    MarkNode: _SHELL,
    DeleteNodes: _SHELL,
}
"""The steps that are not listed run nothing on a node, or use the API of etcd, Kubernetes or Talos."""

_POD_FINDINGS = _CONTROL.findings - {"recovery.fence"}
CHECKED_FINDINGS = frozenset().union(*(needs.findings for needs in STEP_NEEDS.values()))


def nodes_of(step: Step) -> tuple[str, ...]:
    """Return the nodes on which a step runs programs."""
    match step:
        case CheckMachines():
            return tuple(filter(None, (step.donor, *(machine.node for machine in step.machines))))
        case VerifyKubernetes() | AwaitNodes() | UpdateEndpoint():
            return step.nodes
        case _:
            return (step.node,) if step.node else ()
