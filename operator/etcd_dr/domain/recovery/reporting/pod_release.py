"""The result of releasing the pods of lost machines, and the tasks that follow from it. It names no pod."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence

from pydantic import Field

from etcd_dr.domain.recovery.data_loss.losses import RecoveryRecord
from etcd_dr.domain.text import format_count
from etcd_dr.hints import ShellCommand, hint

_KUBECTL = "kubectl --kubeconfig FILE"
_KUBECONFIG_NOTE = "Replace FILE with an admin kubeconfig of the recovered cluster."


class LostNode(RecoveryRecord):
    """The Node of a machine that was declared lost."""

    name: str
    is_reporting: bool = Field(default=False, description="whether its kubelet still reports, so that no pod was moved")
    released_pods: int = Field(default=0, description="the pods that were deleted, so that they start elsewhere")
    held_pods: int = Field(default=0, description="the pods that remain, because they could not be released safely")
    returned_pods: int = Field(default=0, description="the new pods that Kubernetes has assigned to this Node again")


class PodRelease(RecoveryRecord):
    """`problem` is the reason why the release has not finished. A machine without a Node is not listed."""

    nodes: tuple[LostNode, ...] = ()
    problem: str = ""
    is_operator_ready: bool = Field(default=False, description="whether an operator pod was seen ready afterward")

    @property
    def summary(self) -> str:
        """The text for the result of the recovery. It is empty if no machine has a Node."""
        parts = []
        if released := [node for node in self.nodes if node.released_pods]:
            pods = format_count(sum(node.released_pods for node in released), "pod")
            parts.append(f"released {pods} from {_names(released)}")
        if held := [node for node in self.nodes if node.held_pods or node.returned_pods]:
            pods = format_count(sum(node.held_pods + node.returned_pods for node in held), "pod remains", "pods remain")
            parts.append(f"{pods} on {_names(held)}")
        if reporting := [node for node in self.nodes if node.is_reporting]:
            parts.append(f"left the pods on {_names(reporting)}, where the kubelet still reports")
        if self.problem:
            parts.append(f"cannot release {'all' if released else 'the'} pods: {self.problem}")
        return "; ".join(parts) or (f"no pods to release on {_names(self.nodes)}" if self.nodes else "")


def release_tasks(release: PodRelease | None, machines: Sequence[str]) -> Iterator[str]:
    """Yield the tasks for the pods that remain on `machines`. `release` is None if its result is not known."""
    if release is None or release.problem:
        if machines:  # The names of the Nodes can differ from those of the members.
            yield hint(
                f"If pods remain on a lost machine ({', '.join(machines)}) that is powered off, release them:",
                _force_command("NODE"),
                _KUBECONFIG_NOTE,
            )
        return
    if held := [node for node in release.nodes if node.held_pods]:
        yield hint(
            f"Make sure that each lost machine ({_names(held)}) is powered off, then release its remaining pods:",
            *(_force_command(node.name) for node in held),
            "If a machine still runs, this can corrupt the data of its pods. Kubernetes detaches their volumes after "
            "six minutes.",
            _KUBECONFIG_NOTE,
        )
    if returned := [node for node in release.nodes if node.returned_pods]:
        yield hint(
            f"Remove the blanket tolerations of the pods that were scheduled on {_names(returned)} again:",
            *(ShellCommand(f"{_KUBECTL} get pods {_on_node(node.name)}") for node in returned),
            "Otherwise, these pods start only after a machine with the same name has joined.",
            _KUBECONFIG_NOTE,
        )


def _force_command(node: str) -> ShellCommand:
    return ShellCommand(f"{_KUBECTL} delete pods --force {_on_node(node)}")


def _on_node(node: str) -> str:
    return f"-A --field-selector {shlex.quote(f'spec.nodeName={node}')}"


def _names(nodes: Sequence[LostNode]) -> str:
    return ", ".join(node.name for node in nodes)
