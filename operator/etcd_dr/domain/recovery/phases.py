"""Groups the steps of a plan into the few phases that the progress output shows.

A plan orders its steps more finely (`Step.phase`), because that number also decides which steps run concurrently. The
phases here are derived for display only, and are not stored.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import IntEnum, auto
from itertools import groupby

from etcd_dr.domain.recovery.steps import TakeSnapshot
from etcd_dr.domain.recovery.stored_steps import Step
from etcd_dr.domain.text import format_count

_MAX_TITLE_LENGTH = 73  # With its counter, a title then fits in 80 columns.


class Purpose(IntEnum):
    """The purposes of phases, in their usual order. A step with the purpose `ANY` belongs to the current phase."""

    ANY = auto()
    STOP = auto()
    INSTALL = auto()
    START = auto()
    REPAIR = auto()
    VERIFY = auto()
    START_KUBERNETES = auto()
    JOIN = auto()
    MANUAL = auto()


@dataclass(frozen=True, slots=True)
class StepActivity:
    """The description of one kind of step in the title of a phase.

    In `label`, `{nodes}` stands for the nodes of the steps, `{title}` for a step's own title, and `{snapshot}` for the
    kind of snapshot. Auxiliary steps have no label, and never start a phase.
    """

    purpose: Purpose
    label: str = ""


_TITLE = "{title}"
ACTIVITIES: Mapping[str, StepActivity] = {
    "preflight": StepActivity(Purpose.ANY, "run checks"),
    "talos-preflight": StepActivity(Purpose.ANY, "run checks"),
    "fetch-snapshot": StepActivity(Purpose.ANY, "prepare the new data"),
    "fetch-survivor": StepActivity(Purpose.ANY, "prepare the new data"),
    "check-machines": StepActivity(Purpose.ANY, "run checks"),
    "talos-check-config": StepActivity(Purpose.ANY, "run checks"),
    "talos-compare-configs": StepActivity(Purpose.ANY, "run checks"),
    "stage-manifests": StepActivity(Purpose.ANY, "prepare the new data"),
    "renew-certificates": StepActivity(Purpose.ANY, "renew certificates"),
    "move-duplicates": StepActivity(Purpose.ANY, "move duplicate manifests"),
    "start-stopped-kubelet": StepActivity(Purpose.ANY, "start the kubelet"),
    "upload-source": StepActivity(Purpose.ANY, "prepare the new data"),
    "check-new-writes": StepActivity(Purpose.ANY),
    "protect-workloads": StepActivity(Purpose.ANY, "prepare the new data"),
    "stage-data": StepActivity(Purpose.ANY),
    "build-data": StepActivity(Purpose.ANY, "prepare the new data"),
    "restart-kubelet": StepActivity(Purpose.ANY),
    "prepare-machine": StepActivity(Purpose.ANY, "set up {nodes}"),
    "talos-apply-config": StepActivity(Purpose.ANY, "set up {nodes}"),
    "disarm-alarms": StepActivity(Purpose.ANY, "disarm alarms"),
    "talos-disarm": StepActivity(Purpose.ANY, "disarm alarms"),
    "delete-nodes": StepActivity(Purpose.ANY, "delete lost Nodes"),
    "verify-kubernetes": StepActivity(Purpose.ANY, "test Kubernetes"),
    "await-nodes": StepActivity(Purpose.ANY, "test Kubernetes"),
    "verify-versions": StepActivity(Purpose.ANY, "test Kubernetes"),
    "restore-webhooks": StepActivity(Purpose.ANY),
    "accept-cluster-id": StepActivity(Purpose.ANY),
    "take-snapshot": StepActivity(Purpose.ANY, "take a {snapshot}"),
    "fence-writers": StepActivity(Purpose.STOP, "stop the etcd clients"),
    "stop-etcd": StepActivity(Purpose.STOP, "stop etcd on {nodes}"),
    "copy-data": StepActivity(Purpose.STOP, "copy the old data"),
    "talos-copy-data": StepActivity(Purpose.STOP, "copy the old data"),
    "remove-member": StepActivity(Purpose.STOP, "remove the failed member"),
    "talos-remove-member": StepActivity(Purpose.STOP, "remove the failed member"),
    "check-volumes": StepActivity(Purpose.INSTALL, _TITLE),
    "set-data-aside": StepActivity(Purpose.INSTALL, "move the old data aside"),
    "place-data": StepActivity(Purpose.INSTALL, "install the new data"),
    "put-companions": StepActivity(Purpose.INSTALL, "restore files"),
    "replace-files": StepActivity(Purpose.INSTALL, "restore files"),
    "switch-manifests": StepActivity(Purpose.INSTALL, "switch versions"),
    "reserve-volume": StepActivity(Purpose.INSTALL),
    "bind-volume": StepActivity(Purpose.INSTALL, "reattach the volumes"),
    "give-up-volumes": StepActivity(Purpose.INSTALL, _TITLE),
    "talos-wipe": StepActivity(Purpose.INSTALL, "wipe and reboot {nodes}"),
    "talos-await-ready": StepActivity(Purpose.INSTALL, "wait for the nodes"),
    "update-peer-urls": StepActivity(Purpose.START, "update the peer URLs"),
    "add-learner": StepActivity(Purpose.START, "add a learner"),
    "start-kubelet": StepActivity(Purpose.START),
    "start-etcd": StepActivity(Purpose.START, "start etcd on {nodes}"),
    "talos-reboot": StepActivity(Purpose.START, "reboot {nodes}"),
    "talos-bootstrap": StepActivity(Purpose.START, "bootstrap {nodes}"),
    "promote-learner": StepActivity(Purpose.START, "wait for the members"),
    "await-joined": StepActivity(Purpose.START, "wait for the members"),
    "await-cluster": StepActivity(Purpose.START, "wait for the members"),
    "talos-await-members": StepActivity(Purpose.START, _TITLE),
    "compact-history": StepActivity(Purpose.REPAIR, "compact the keyspace"),
    "talos-compact": StepActivity(Purpose.REPAIR, "compact the keyspace"),
    "defragment-member": StepActivity(Purpose.REPAIR, "defragment"),
    "talos-defragment": StepActivity(Purpose.REPAIR, "defragment"),
    "verify-cluster": StepActivity(Purpose.VERIFY, _TITLE),
    "talos-verify": StepActivity(Purpose.VERIFY, _TITLE),
    "verify-members": StepActivity(Purpose.VERIFY, _TITLE),
    "remove-addresses": StepActivity(Purpose.VERIFY),
    "start-ahead": StepActivity(Purpose.START_KUBERNETES, "start the etcd clients"),
    "lift-fence": StepActivity(Purpose.START_KUBERNETES, "start the etcd clients"),
    "relax-webhooks": StepActivity(Purpose.START_KUBERNETES, "relax webhooks"),
    "kubeadm-init": StepActivity(Purpose.START_KUBERNETES, "run kubeadm init on {nodes}"),
    "update-endpoint": StepActivity(Purpose.START_KUBERNETES),
    "record-nodes": StepActivity(Purpose.START_KUBERNETES),
    "mark-node": StepActivity(Purpose.START_KUBERNETES),
    "await-api-server": StepActivity(Purpose.ANY, "test Kubernetes"),
    "kubeadm-join": StepActivity(Purpose.JOIN, "run kubeadm join on {nodes}"),
    "by-hand": StepActivity(Purpose.MANUAL, "wait for a manual step"),
}
"""The activity of each kind of step."""


@dataclass(frozen=True, slots=True)
class ProgressPhase:
    purpose: Purpose
    steps: tuple[Step, ...]

    @property
    def title(self) -> str:
        own_steps = [step for step in self.steps if ACTIVITIES[step.kind].purpose in (self.purpose, Purpose.ANY)]
        return _summarize(own_steps or self.steps)

    @property
    def undo_title(self) -> str:
        return _summarize([step for step in self.steps if step.undo] or self.steps)


def _summarize(steps: Sequence[Step]) -> str:
    labeled = [step for step in steps if ACTIVITIES[step.kind].label]
    if not labeled:
        return steps[0].title
    title = _join_labels(labeled, names_nodes=True)
    if len(title) <= _MAX_TITLE_LENGTH:
        return title
    return min(title, _join_labels(labeled, names_nodes=False), key=len)


def _join_labels(steps: Sequence[Step], *, names_nodes: bool) -> str:
    labels = []
    for step in steps:
        names = dict.fromkeys(other.node for other in steps if other.kind == step.kind)
        nodes = ", ".join(names) if names_nodes else format_count(len(names), "node")
        snapshot = "safety snapshot" if isinstance(step, TakeSnapshot) and step.cluster_id else "snapshot"
        labels.append(ACTIVITIES[step.kind].label.format(nodes=nodes, title=step.title, snapshot=snapshot))
    return "; ".join(dict.fromkeys(labels))


def group_into_phases(steps: Sequence[Step]) -> list[ProgressPhase]:
    """Return the phases in plan order. Steps that run concurrently are always in the same phase."""
    phases: list[ProgressPhase] = []
    for _, concurrent in groupby(steps, key=lambda step: step.phase):
        concurrent_steps = tuple(concurrent)
        activities = (ACTIVITIES[step.kind] for step in concurrent_steps)
        purpose = max((activity.purpose for activity in activities if activity.label), default=Purpose.ANY)
        if not phases or _starts_phase(purpose, current=phases[-1].purpose):
            phases.append(ProgressPhase(purpose, concurrent_steps))
        else:
            phases[-1] = ProgressPhase(phases[-1].purpose, phases[-1].steps + concurrent_steps)
    return phases


def _starts_phase(purpose: Purpose, *, current: Purpose) -> bool:
    """Return whether steps start a new phase. Stopping a member or replacing its data is always announced."""
    if purpose is current:
        return False
    return purpose > current or purpose in (Purpose.STOP, Purpose.INSTALL) or current is Purpose.MANUAL
