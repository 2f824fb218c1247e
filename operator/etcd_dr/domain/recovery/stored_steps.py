"""The registry of the step types that a stored plan can contain."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field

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
from etcd_dr.domain.recovery.steps import (
    AcceptClusterId,
    AddLearner,
    AwaitCluster,
    AwaitJoined,
    BuildData,
    CheckNewWrites,
    CompactHistory,
    CopyData,
    DefragmentMember,
    DisarmAlarms,
    FenceWriters,
    FetchSnapshot,
    FetchSurvivor,
    LiftFence,
    ManualStep,
    PlaceData,
    Preflight,
    PromoteLearner,
    ProtectWorkloads,
    RemoveAddresses,
    RemoveMember,
    ReplaceFiles,
    RestoreCompanions,
    SetDataAside,
    StageData,
    StartEtcd,
    StopEtcd,
    TakeSnapshot,
    UpdatePeerUrls,
    UploadSource,
    VerifyCluster,
    VerifyJoinedMembers,
)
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

_SourceStep = Preflight | FetchSnapshot | FetchSurvivor | ProtectWorkloads | UploadSource | CheckNewWrites | StageData
_HostStep = FenceWriters | LiftFence | StopEtcd | CopyData | BuildData | SetDataAside | PlaceData | StartEtcd
_ClusterStep = AwaitJoined | AwaitCluster | DisarmAlarms | VerifyCluster | VerifyJoinedMembers
_MemberChangeStep = RemoveMember | UpdatePeerUrls | AddLearner | PromoteLearner | CompactHistory | DefragmentMember
_FileOrStoreStep = RestoreCompanions | ReplaceFiles | AcceptClusterId | TakeSnapshot
_TalosStep = (
    TalosPreflight | TalosCopyData | TalosWipe | TalosAwaitReady | TalosBootstrap | TalosAwaitMembers | TalosReboot
)
_TalosMemberStep = (
    TalosRemoveMember | TalosCompactHistory | TalosDefragmentMember | TalosDisarmAlarms | TalosVerifyCluster
)
_TalosMachineStep = TalosCompareConfigs | TalosCheckConfig | TalosApplyConfig
_KubernetesStep = (
    RemoveAddresses | RestartKubelet | StartFirstApiServer | AwaitApiServer | VerifyKubernetes | AwaitNodes
)
_KubeadmStep = CheckMachines | PrepareMachine | StartKubelet | InitControlPlane | JoinControlPlane
_NodeObjectStep = UpdateEndpoint | RecordNodes | MarkNode | DeleteNodes | RelaxWebhooks | RestoreWebhooks
_NodeFixStep = RenewCertificates | MoveDuplicateManifests | StartStoppedKubelet
_VersionStep = StageManifests | SwitchManifests | VerifyVersions
_VolumeStep = ReserveVolume | BindVolume | CheckVolumes | AbandonVolumes
Step = Annotated[
    _SourceStep
    | _HostStep
    | _NodeFixStep
    | _VersionStep
    | _VolumeStep
    | _ClusterStep
    | _MemberChangeStep
    | _FileOrStoreStep
    | _TalosStep
    | _TalosMemberStep
    | _TalosMachineStep
    | _KubernetesStep
    | _KubeadmStep
    | _NodeObjectStep
    | ManualStep,
    Field(discriminator="kind"),
]
