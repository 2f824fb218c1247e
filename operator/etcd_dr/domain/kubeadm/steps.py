"""The step types that manage a control plane in static pods, and that set up blank machines with kubeadm."""

from __future__ import annotations

from typing import Any, ClassVar, Literal

from pydantic import BaseModel, ConfigDict, Field

from etcd_dr.domain.nodes.node_objects import MachineName
from etcd_dr.domain.recovery.steps import Disruption, MemberStep, NodeFix, NodeStep, PlanStep, Purpose, StepActivity


class RenewCertificates(NodeFix):
    """Renew expired kubeadm certificates. `names` maps each file to the name that `kubeadm certs renew` takes."""

    activity = StepActivity(Purpose.ANY, "renew certificates")
    kind: Literal["renew-certificates"] = "renew-certificates"
    title: str = "renew the expired certificates on {node} with kubeadm ({certificates})"
    why: str = "a component cannot connect with an expired certificate after it has restarted"
    check: str = "kubeadm has issued the certificates from the existing CA. The old files are kept"
    names: dict[str, str]
    restarts_clients: bool = Field(description="true unless a later step stops kube-apiserver and its dependents")

    def placeholder_values(self) -> dict[str, Any]:
        return super().placeholder_values() | {"certificates": ", ".join(self.names.values())}


class MoveDuplicateManifests(NodeFix):
    activity = StepActivity(Purpose.ANY, "move duplicate manifests")
    disruption = Disruption.STOP
    kind: Literal["move-duplicates"] = "move-duplicates"
    title: str = "move {files} out of the manifests directory on {node}"
    why: str = "the kubelet loads every file in this directory, so a copy would keep the old pod running"
    check: str = "the files are in the recovery's directory on the node"
    undo: str = "move the files back"
    files: tuple[str, ...]
    pods: tuple[str, ...]


class StartStoppedKubelet(NodeFix):
    activity = StepActivity(Purpose.ANY, "start the kubelet")
    kind: Literal["start-stopped-kubelet"] = "start-stopped-kubelet"
    title: str = "start the stopped kubelet on {node}"
    why: str = "only the kubelet can start the static pods"
    check: str = "systemd has started the kubelet"
    undo: str = "stop the kubelet again, unless it is needed to restart a pod that was running"
    was_etcd_running: bool  # Refers to kube-apiserver if the node has no etcd pod.


class StageManifests(NodeStep):
    """Save the static pod manifests of the restore point in `directory`, the recovery's directory on the node."""

    activity = StepActivity(Purpose.ANY, "prepare the new data")
    disruption = Disruption.NONE
    kind: Literal["stage-manifests"] = "stage-manifests"
    title: str = "prepare the manifests for Kubernetes {version} on {node}"
    why: str = "the manifests must be available before the control plane is stopped"
    check: str = "the manifests match the plan. The preflight step has checked these images: {images}"
    version: str
    directory: str
    digests: dict[str, str] = Field(description="the SHA-256 of each manifest, by its path")
    images: tuple[str, ...]


class SwitchManifests(NodeStep):
    """Replace the manifests of the stopped pods with the staged ones. `files` has the file name of each component."""

    activity = StepActivity(Purpose.INSTALL, "switch versions")
    changes_settings = True
    kind: Literal["switch-manifests"] = "switch-manifests"
    title: str = "switch {node} to the manifests for Kubernetes {version}"
    why: str = "the restored data belongs to this version"
    check: str = "the pods are stopped, and the replaced manifests are kept in {directory}"
    undo: str = "move the replaced manifests back"
    version: str
    directory: str
    files: dict[str, str]


class VerifyVersions(NodeStep):
    activity = StepActivity(Purpose.ANY, "test Kubernetes")
    kind: Literal["verify-versions"] = "verify-versions"
    title: str = "verify the version of the control plane on {node}"
    why: str = "the test pod needs the components of only one node"
    check: str = "each component has the planned image and is running, and kube-apiserver reports the planned version"
    versions: dict[str, str]
    deadline_seconds: float


class RestartKubelet(NodeStep):
    """Restart a kubelet to clear its cached state.

    This also resets the backoff for containers that crash-looped while etcd was down, and skips the 30 s wait before
    the kubelet reconnects to the API server. There is no equivalent step for kube-apiserver, because the recovery has
    already restarted it.
    """

    activity = StepActivity(Purpose.ANY)
    kind: Literal["restart-kubelet"] = "restart-kubelet"
    title: str = "restart the kubelet on {node}"
    why: str = "the kubelet has cached the state from before the recovery, so its pods may not match the recovered data"
    check: str = "the kubelet service is running. Containers keep running during the restart"


class StartFirstApiServer(PlanStep):
    """Start the control plane on a single node first, and run a test pod.

    If this step does not succeed in time, the recovery continues, because later steps repeat the same actions and
    checks.
    """

    activity = StepActivity(Purpose.START_KUBERNETES, "start the etcd clients")
    is_wait = True
    kind: Literal["start-ahead"] = "start-ahead"
    title: str = "start kube-apiserver on {node} before the other API servers, and test Kubernetes"
    why: str = (
        "Kubernetes needs only one API server, which starts faster if the others are not starting at the same time"
    )
    check: str = (
        "a test pod runs within {deadline_seconds:.0f} s. If it does not, the recovery starts the other API servers "
        "anyway"
    )
    undo: str = "stop the components that this step started"
    deadline_seconds: float


class AwaitApiServer(NodeStep):
    """Wait until the node's kube-apiserver is ready, then expire stale leader election leases.

    The recovery restarts kube-scheduler and kube-controller-manager along with the etcd clients. Their old leases are
    part of the restored data and would delay leader election by 15 s.
    """

    activity = StepActivity(Purpose.ANY, "test Kubernetes")
    checks_kubernetes = True
    is_wait = True
    kind: Literal["await-api-server"] = "await-api-server"
    title: str = "wait for kube-apiserver on {node} to become ready"
    why: str = "kube-apiserver rejects all requests until it has loaded the RBAC roles from etcd"
    check: str = "/readyz succeeds on the node's own address"
    deadline_seconds: float


class VerifyKubernetes(PlanStep):
    """Verify that Kubernetes can run a test pod, using the first reachable API server on `nodes`."""

    activity = StepActivity(Purpose.ANY, "test Kubernetes")
    checks_kubernetes = True
    is_wait = True
    shares_phase: ClassVar[bool] = True
    kind: Literal["verify-kubernetes"] = "verify-kubernetes"
    title: str = "verify that Kubernetes can run a pod"
    why: str = "a healthy etcd does not guarantee that Kubernetes works"
    check: str = "a test namespace gets its service account, and a test pod is scheduled and runs"
    nodes: tuple[str, ...]
    deadline_seconds: float

    @property
    def affected_nodes(self) -> tuple[str, ...]:
        return self.nodes


class AwaitNodes(PlanStep):
    """Wait until `nodes` are ready, using the first reachable API server on them. Other nodes are ignored."""

    activity = StepActivity(Purpose.ANY, "test Kubernetes")
    checks_kubernetes = True
    is_wait = True
    kind: Literal["await-nodes"] = "await-nodes"
    title: str = "wait for the recovered control-plane nodes to become ready"
    why: str = "the restored data may show a node as Ready even though the node is now down"
    check: str = (
        "on {nodes}, the kubelet has reported its status since the recovery, and kube-apiserver is an endpoint of the "
        "kubernetes Service"
    )
    nodes: tuple[str, ...]
    deadline_seconds: float

    @property
    def affected_nodes(self) -> tuple[str, ...]:
        return self.nodes


class KubeadmMachine(BaseModel):
    """A blank machine. `name` becomes the name of its Node and its member, and `replaces` is a lost member's name."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    node: str
    name: str
    address: str
    replaces: str = ""


class CheckMachines(PlanStep):
    """Check that kubeadm can set up the blank machines. The other kubeadm steps read their inputs from this step."""

    activity = StepActivity(Purpose.ANY, "run checks")
    disruption = Disruption.NONE
    reads_source = True
    kind: Literal["check-machines"] = "check-machines"
    title: str = "check the new machines"
    why: str = "a machine that cannot be set up must be found before the cluster is changed"
    check: str = (
        "each machine has the right kubeadm version and the images, passes kubeadm's preflight checks, can find the "
        "API endpoint, and has no data or keys of another cluster. The needed files are available"
    )
    machines: tuple[KubeadmMachine, ...] = Field(min_length=1, description="the machines in the order of their setup")
    lost: tuple[MachineName, ...]
    kept: tuple[MachineName, ...]
    donor: str = Field(description="the surviving node that provides the files; empty if no node has survived")
    files_snapshot_id: str = Field(description="the snapshot that provides the files if there is no donor")
    endpoint: str = Field(description="the value of `--control-plane-endpoint`")
    etcd_version: str = Field(description="the etcd version of the cluster's data, if it is known")

    @property
    def first_node(self) -> str:
        """The node that serves the Kubernetes API while the machines join."""
        return self.donor or self.machines[0].node

    def machine(self, node: str) -> KubeadmMachine:
        return next(machine for machine in self.machines if machine.node == node)

    @property
    def affected_nodes(self) -> tuple[str, ...]:
        return tuple(filter(None, (self.donor, *(machine.node for machine in self.machines))))


class PrepareMachine(NodeStep):
    activity = StepActivity(Purpose.ANY, "set up {nodes}")
    disruption = Disruption.NONE
    changes_settings = True
    kind: Literal["prepare-machine"] = "prepare-machine"
    title: str = "install the cluster's files on {node}, and issue its certificates"
    why: str = "with the old CAs and service account key, existing tokens, kubeconfigs and workers remain valid"
    check: str = "kubeadm has written the node's certificates and kubeconfigs, and etcd is configured"
    undo: str = "remove the keys and the Kubernetes configuration from the machine"


class StartKubelet(NodeStep):
    activity = StepActivity(Purpose.START)
    kind: Literal["start-kubelet"] = "start-kubelet"
    title: str = "configure and start the kubelet on {node}"
    why: str = "etcd starts alone, so that it is verified before an API server writes to it"
    check: str = "kubeadm has started the kubelet"


class InitControlPlane(PlanStep):
    activity = StepActivity(Purpose.START_KUBERNETES, "run kubeadm init on {nodes}")
    kind: Literal["kubeadm-init"] = "kubeadm-init"
    title: str = "run kubeadm init on {node}"
    why: str = "kubeadm creates the control plane around the restored data. The add-ons are not reinstalled"
    check: str = "the control plane is healthy, and kubeadm's ConfigMaps describe it"


class RelaxWebhooks(PlanStep):
    """Apply the exemptions that `CheckMachines` has found. A plan has this step only with the user's consent."""

    activity = StepActivity(Purpose.START_KUBERNETES, "relax webhooks")
    kind: Literal["relax-webhooks"] = "relax-webhooks"
    title: str = "relax the admission webhooks that would block the recovery"
    why: str = "the API server cannot reach these webhooks until the writes that they block have succeeded"
    check: str = "the journal lists each webhook, and the resources and namespaces that it skips"
    undo: str = "restore the webhooks"


class RestoreWebhooks(PlanStep):
    activity = StepActivity(Purpose.ANY)
    kind: Literal["restore-webhooks"] = "restore-webhooks"
    title: str = "restore the admission webhooks"
    why: str = "the new nodes have a pod network"
    check: str = "no webhook has an exemption from etcd-dr"


class UpdateEndpoint(PlanStep):
    """Change the references to the old API endpoint in the cluster and on the surviving `nodes`."""

    activity = StepActivity(Purpose.START_KUBERNETES)
    changes_api_endpoint = True
    kind: Literal["update-endpoint"] = "update-endpoint"
    title: str = "update the API endpoint if it has changed"
    why: str = "kube-proxy, the kubelets and joining machines would otherwise connect to the old endpoint"
    check: str = "the ConfigMaps, and the kubeconfigs and certificates on the control-plane nodes, have the endpoint"
    undo: str = "change the references back"
    nodes: tuple[str, ...]

    @property
    def affected_nodes(self) -> tuple[str, ...]:
        return self.nodes


class RecordNodes(PlanStep):
    activity = StepActivity(Purpose.START_KUBERNETES)
    kind: Literal["record-nodes"] = "record-nodes"
    title: str = "record the labels and taints of the lost machines"
    why: str = "each new machine inherits them from the machine that it replaces"
    check: str = "the journal lists the old Nodes, and the labels and taints for each new machine"


class MarkNode(NodeStep):
    activity = StepActivity(Purpose.START_KUBERNETES)
    kind: Literal["mark-node"] = "mark-node"
    title: str = "label and taint {node}"
    why: str = "pods that were placed on the lost machine, such as the etcd-dr operator, select the same labels"
    check: str = "the Node has the recorded labels and taints"


class DeleteNodes(PlanStep):
    activity = StepActivity(Purpose.ANY, "delete lost Nodes")
    shares_phase: ClassVar[bool] = True
    kind: Literal["delete-nodes"] = "delete-nodes"
    title: str = "delete the Nodes of the lost machines and their pods"
    why: str = "Kubernetes would wait five minutes before it replaces the pods, and a Node blocks the reuse of its name"
    check: str = "the recorded Nodes and their pods no longer exist"
    undo: str = "recreate the Nodes with their labels and taints"


class JoinControlPlane(MemberStep):
    activity = StepActivity(Purpose.JOIN, "run kubeadm join on {nodes}")
    kind: Literal["kubeadm-join"] = "kubeadm-join"
    title: str = "run kubeadm join on {node}"
    why: str = "the member joins as a learner and is promoted, and kubeadm starts the control plane on the machine"
    check: str = "kubeadm succeeds, and the Node has the recorded labels and taints"
    undo: str = "remove the member and the Node, move the member's data aside, and make the machine blank again"
    peer_urls: tuple[str, ...]

    @property
    def joining_peer_urls(self) -> tuple[str, ...]:
        return self.peer_urls


KubeadmStep = (
    RenewCertificates
    | MoveDuplicateManifests
    | StartStoppedKubelet
    | StageManifests
    | SwitchManifests
    | VerifyVersions
    | RestartKubelet
    | StartFirstApiServer
    | AwaitApiServer
    | VerifyKubernetes
    | AwaitNodes
    | CheckMachines
    | PrepareMachine
    | StartKubelet
    | InitControlPlane
    | RelaxWebhooks
    | RestoreWebhooks
    | UpdateEndpoint
    | RecordNodes
    | MarkNode
    | DeleteNodes
    | JoinControlPlane
)
