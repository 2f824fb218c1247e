"""Decides which Node objects belong to lost machines, and which of their labels and taints a new machine inherits."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from pydantic import BaseModel, ConfigDict

CONTROL_PLANE_LABEL = "node-role.kubernetes.io/control-plane"
NO_LOAD_BALANCER_LABEL = "node.kubernetes.io/exclude-from-external-load-balancers"
# The kubelet and the cloud provider derive these from the machine.
_MACHINE_LABELS = (
    "kubernetes.io/hostname",
    "kubernetes.io/arch",
    "kubernetes.io/os",
    "beta.kubernetes.io/",
    "node.kubernetes.io/instance-type",
    "feature.node.kubernetes.io/",
    "k8s.io/cloud-provider-",
)
# Cloud providers and CSI drivers set these, for example topology.kubernetes.io/zone and topology.ebs.csi.aws.com/zone.
_LOCATION_LABELS = ("topology.", "failure-domain.")
CONDITION_TAINTS = ("node.kubernetes.io/", "node.cloudprovider.kubernetes.io/")
UNREACHABLE_TAINT = "node.kubernetes.io/unreachable"


class MachineName(BaseModel):
    """The name and the addresses of a machine that runs or ran a member."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    name: str
    addresses: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class NodeObject:
    name: str
    uid: str = ""
    labels: Mapping[str, str] = field(default_factory=dict)
    taints: Sequence[Mapping[str, str]] = ()
    addresses: frozenset[str] = frozenset()
    provider_id: str = ""
    cri_socket: str = ""

    @property
    def location_labels(self) -> list[str]:
        return [key for key in self.labels if key.startswith(_LOCATION_LABELS)]

    @property
    def identifies_machine(self) -> bool:
        """Whether another machine must not take over this Node. A kubelet sets these fields only on a new Node."""
        return bool(self.provider_id or self.location_labels)

    @property
    def is_control_plane(self) -> bool:
        return CONTROL_PLANE_LABEL in self.labels

    @property
    def is_unreachable(self) -> bool:
        """Whether the node controller has stopped receiving the kubelet's heartbeats."""
        return any(taint.get("key") == UNREACHABLE_TAINT for taint in self.taints)

    def is_at(self, machine: MachineName) -> bool:
        return not self.addresses.isdisjoint(machine.addresses)


class NodeMarks(BaseModel):
    """The labels and taints of a new control-plane node. The defaults are those of kubeadm."""

    model_config = ConfigDict(frozen=True)

    labels: dict[str, str] = {CONTROL_PLANE_LABEL: "", NO_LOAD_BALANCER_LABEL: ""}
    taints: tuple[dict[str, str], ...] = ({"key": CONTROL_PLANE_LABEL, "effect": "NoSchedule"},)

    @classmethod
    def inherited_from(cls, node: NodeObject | None) -> NodeMarks:
        if node is None or not node.is_control_plane:
            return cls()
        return cls(
            labels={
                key: value
                for key, value in node.labels.items()
                if not key.startswith(_MACHINE_LABELS + _LOCATION_LABELS)
            },
            taints=tuple(
                {name: taint[name] for name in ("key", "value", "effect") if name in taint}
                for taint in node.taints
                if not taint["key"].startswith(CONDITION_TAINTS)
            ),
        )

    def label_changes(self, node: NodeObject) -> dict[str, str | None]:
        """Return a merge patch for a new Node's labels. The labels that the machine reports take precedence."""
        changes: dict[str, str | None] = {key: value for key, value in self.labels.items() if key not in node.labels}
        if NO_LOAD_BALANCER_LABEL not in self.labels:
            changes[NO_LOAD_BALANCER_LABEL] = None
        return changes

    def merged_taints(self, node: NodeObject) -> list[Mapping[str, str]]:
        present = {(taint["key"], taint["effect"]) for taint in node.taints}
        return [*node.taints, *(taint for taint in self.taints if (taint["key"], taint["effect"]) not in present)]


def find_node(nodes: Iterable[NodeObject], machine: MachineName) -> NodeObject | None:
    """Return the Node of a lost machine. Its name usually equals the member name, but it does not have to."""
    candidates = [
        node for node in nodes if node.name == machine.name or (node.is_control_plane and node.is_at(machine))
    ]
    return min(candidates, key=lambda node: node.name != machine.name, default=None)


def find_old_nodes(
    nodes: Iterable[NodeObject],
    *,
    lost: Sequence[MachineName],
    kept: Sequence[MachineName],
    new_names: Sequence[str],
) -> list[NodeObject]:
    """Return the Nodes to delete: those of lost machines, and former control-plane nodes that occupy a new name.

    The Node of a machine in `kept` is never included.
    """
    others = [node for node in nodes if not _is_kept(node, kept, lost)]
    of_lost_machines = [node for machine in lost if (node := find_node(others, machine)) is not None]
    return [node for node in others if node in of_lost_machines or (node.name in new_names and node.is_control_plane)]


def _is_kept(node: NodeObject, kept: Sequence[MachineName], lost: Sequence[MachineName]) -> bool:
    lost_addresses = {address for machine in lost for address in machine.addresses}
    # If a new machine has taken over the address of a lost machine, the old Node reports that address too.
    return any(
        node.name == machine.name or (node.is_at(machine) and lost_addresses.isdisjoint(machine.addresses))
        for machine in kept
    )
