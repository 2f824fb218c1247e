"""Groups the steps of a plan into the few phases that the progress output shows.

A plan orders its steps more finely (`Step.phase`), because that number also decides which steps run concurrently. The
phases here are derived for display only, and are not stored.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from itertools import groupby

from etcd_dr.domain.recovery.steps import Step


class Purpose(Enum):
    """Consecutive steps with the same purpose form one phase."""

    PREPARE = auto()
    STOP = auto()
    INSTALL = auto()
    START = auto()
    REPAIR = auto()
    VERIFY = auto()
    START_KUBERNETES = auto()
    JOIN = auto()
    TEST_KUBERNETES = auto()
    SAVE = auto()
    MANUAL = auto()


@dataclass(frozen=True, slots=True)
class Activity:
    """The description of one kind of step in the title of a phase.

    In `label`, `{nodes}` stands for the nodes of the steps, and `{title}` for a step's own title. Short auxiliary steps
    have no label. Every step that waits for a condition has one, so that the user knows what the recovery waits for.
    """

    purpose: Purpose
    label: str = ""


_TITLE = "{title}"
ACTIVITIES: Mapping[str, Activity] = {
    "preflight": Activity(Purpose.PREPARE, _TITLE),
    "talos-preflight": Activity(Purpose.PREPARE, _TITLE),
    "fetch-snapshot": Activity(Purpose.PREPARE, "download and verify the backup"),
    "fetch-survivor": Activity(Purpose.PREPARE, "download and verify the surviving data"),
    "check-machines": Activity(Purpose.PREPARE, _TITLE),
    "talos-check-config": Activity(Purpose.PREPARE, "check the machine configurations"),
    "talos-compare-configs": Activity(Purpose.PREPARE, "check the machine configurations"),
    "stage-manifests": Activity(Purpose.PREPARE, "prepare the manifests"),
    "check-volumes": Activity(Purpose.INSTALL, _TITLE),
    "renew-certificates": Activity(Purpose.PREPARE, "renew the certificates on {nodes}"),
    "move-duplicates": Activity(Purpose.STOP, "move the duplicate manifests aside"),
    "start-stopped-kubelet": Activity(Purpose.START, "start the kubelet on {nodes}"),
    "upload-source": Activity(Purpose.PREPARE, "upload the data"),
    "check-new-writes": Activity(Purpose.PREPARE),
    "protect-workloads": Activity(Purpose.STOP, _TITLE),
    "stage-data": Activity(Purpose.STOP),
    "fence-writers": Activity(Purpose.STOP, "stop the etcd clients"),
    "build-data": Activity(Purpose.STOP, "build the new data"),
    "stop-etcd": Activity(Purpose.STOP, "stop etcd on {nodes}"),
    "restart-kubelet": Activity(Purpose.STOP),
    "copy-data": Activity(Purpose.STOP, "copy the old data to this machine"),
    "talos-copy-data": Activity(Purpose.STOP, "copy the old data to this machine"),
    "remove-member": Activity(Purpose.STOP, "remove the failed member"),
    "talos-remove-member": Activity(Purpose.STOP, "remove the failed member"),
    "set-data-aside": Activity(Purpose.INSTALL, "move the old data aside"),
    "place-data": Activity(Purpose.INSTALL, "install the new data"),
    "put-companions": Activity(Purpose.INSTALL, "restore the missing files"),
    "replace-files": Activity(Purpose.INSTALL, "replace the selected files"),
    "switch-manifests": Activity(Purpose.INSTALL, "switch the manifests on {nodes}"),
    "reserve-volume": Activity(Purpose.INSTALL),
    "bind-volume": Activity(Purpose.INSTALL, "reattach the volumes"),
    "give-up-volumes": Activity(Purpose.INSTALL, _TITLE),
    "prepare-machine": Activity(Purpose.INSTALL, "install the cluster's files on {nodes}"),
    "talos-apply-config": Activity(Purpose.INSTALL, "configure {nodes} and wait for the boot"),
    "talos-wipe": Activity(Purpose.INSTALL, "wipe and reboot {nodes}"),
    "talos-await-ready": Activity(Purpose.INSTALL, _TITLE),
    "update-peer-urls": Activity(Purpose.START, "update the peer URLs"),
    "add-learner": Activity(Purpose.START, _TITLE),
    "start-kubelet": Activity(Purpose.START),
    "start-etcd": Activity(Purpose.START, "start etcd on {nodes}"),
    "talos-reboot": Activity(Purpose.START, "reboot {nodes}"),
    "talos-bootstrap": Activity(Purpose.START, "bootstrap the cluster on {nodes}"),
    "promote-learner": Activity(Purpose.START, _TITLE),
    "await-joined": Activity(Purpose.START, _TITLE),
    "await-cluster": Activity(Purpose.START, _TITLE),
    "talos-await-members": Activity(Purpose.START, _TITLE),
    "compact-history": Activity(Purpose.REPAIR, "compact the keyspace"),
    "talos-compact": Activity(Purpose.REPAIR, "compact the keyspace"),
    "defragment-member": Activity(Purpose.REPAIR, "defragment the members"),
    "talos-defragment": Activity(Purpose.REPAIR, "defragment the members"),
    "disarm-alarms": Activity(Purpose.REPAIR, _TITLE),
    "talos-disarm": Activity(Purpose.REPAIR, _TITLE),
    "verify-cluster": Activity(Purpose.VERIFY, _TITLE),
    "talos-verify": Activity(Purpose.VERIFY, _TITLE),
    "verify-members": Activity(Purpose.VERIFY, _TITLE),
    "remove-addresses": Activity(Purpose.VERIFY),
    "start-ahead": Activity(Purpose.START_KUBERNETES, "start and test Kubernetes on {nodes}"),
    "lift-fence": Activity(Purpose.START_KUBERNETES, "start the etcd clients"),
    "relax-webhooks": Activity(Purpose.START_KUBERNETES, "relax the admission webhooks"),
    "kubeadm-init": Activity(Purpose.START_KUBERNETES, _TITLE),
    "update-endpoint": Activity(Purpose.START_KUBERNETES),
    "record-nodes": Activity(Purpose.START_KUBERNETES),
    "mark-node": Activity(Purpose.START_KUBERNETES),
    "await-api-server": Activity(Purpose.START_KUBERNETES, "wait for kube-apiserver"),
    "delete-nodes": Activity(Purpose.JOIN, "delete the Nodes of the lost machines"),
    "kubeadm-join": Activity(Purpose.JOIN, "run kubeadm join on {nodes}"),
    "verify-kubernetes": Activity(Purpose.TEST_KUBERNETES, "wait for a test pod to run"),
    "await-nodes": Activity(Purpose.TEST_KUBERNETES, "wait for the control-plane nodes to become ready"),
    "verify-versions": Activity(Purpose.TEST_KUBERNETES, "verify the versions"),
    "restore-webhooks": Activity(Purpose.TEST_KUBERNETES, _TITLE),
    "accept-cluster-id": Activity(Purpose.SAVE),
    "take-snapshot": Activity(Purpose.SAVE, _TITLE),
    "by-hand": Activity(Purpose.MANUAL, "wait for a manual step"),
}
"""The activity of each kind of step."""


@dataclass(frozen=True, slots=True)
class ProgressPhase:
    steps: tuple[Step, ...]

    @property
    def title(self) -> str:
        labeled = [step for step in self.steps if ACTIVITIES[step.kind].label]
        labels = map(self._label, labeled) if labeled else (step.title for step in self.steps)
        return ", ".join(dict.fromkeys(labels))

    @property
    def undo_title(self) -> str:
        return ProgressPhase(tuple(step for step in self.steps if step.undo) or self.steps).title

    def _label(self, step: Step) -> str:
        nodes = ", ".join(other.node for other in self.steps if other.kind == step.kind)
        return ACTIVITIES[step.kind].label.format(nodes=nodes, title=step.title)


def group_into_phases(steps: Sequence[Step]) -> list[ProgressPhase]:
    """Return the phases in plan order. Steps that run concurrently are always in the same phase."""
    groups: list[list[Step]] = []
    current_purpose = None
    for _, concurrent in groupby(steps, key=lambda step: step.phase):
        concurrent_steps = list(concurrent)
        activities = (ACTIVITIES[step.kind] for step in concurrent_steps)
        purpose = next((activity.purpose for activity in activities if activity.label), current_purpose)
        if not groups or purpose is not current_purpose:
            groups.append([])
        groups[-1] += concurrent_steps
        current_purpose = purpose
    return [ProgressPhase(tuple(group)) for group in groups]
