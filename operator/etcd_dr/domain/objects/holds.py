"""What keeps a deleted object from going, or a new one from coming, with the safe way on.

- The cause comes first. A finalizer is often only its sign: an API without a server holds every namespace, and a pod
  that still runs holds the claim of its disk.
- To take a finalizer off by hand is advised only where it costs no data, and with what it leaves behind.
- Texts of conditions are those of the namespace controller, the same from 1.20 to 1.37
  (pkg/controller/namespace/deletion).
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from etcd_dr.domain.objects.resources import Resource
from etcd_dr.domain.text import for_count
from etcd_dr.hints import ShellCommand, hint, hint_parts

_API = re.compile(r"([a-z0-9][a-z0-9.-]*\.[a-z0-9.-]+)/(v[0-9][a-z0-9]*)")
_REMAINING = re.compile(r"(\S+?)\.? has (\d+) resource instances")
_FINALIZER = re.compile(r"(\S+) in (\d+) resource instances")
_DISCOVERY = "NamespaceDeletionDiscoveryFailure"
_CONTENT = "NamespaceContentRemaining"
_FINALIZERS = "NamespaceFinalizersRemaining"
SLOW_WAY_ON = hint(
    "Check which admission webhooks the API server calls:",
    ShellCommand("kubectl get mutatingwebhookconfigurations,validatingwebhookconfigurations"),
)
_WEBHOOK = re.compile(r'failed calling webhook "([^"]+)"')
_RETAIN = """-p '{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}'"""
_BY_ITSELF = {
    "kubernetes.io/pvc-protection": hint(
        "A pod is still using the PVC. Do not remove the finalizer {finalizer}, because the running pod would lose "
        "its volume. Stop the pod that is listed under Used By:",
        ShellCommand("kubectl describe {place}"),
    ),
    "kubernetes.io/pv-protection": hint(
        "The volume is still in use by a PVC, and will be deleted as soon as the PVC is deleted. To keep the disk, "
        "set the reclaim policy to Retain:",
        ShellCommand("kubectl patch pv {name} {retain}"),
    ),
    "external-provisioner.volume.kubernetes.io/finalizer": hint(
        "The CSI driver is trying to delete the disk. If you still need the data, set the reclaim policy to Retain:",
        ShellCommand("kubectl patch pv {name} {retain}"),
    ),
    "service.kubernetes.io/load-balancer-cleanup": hint(
        "The cloud controller must delete the load balancer first. Check the Service's events:",
        ShellCommand("kubectl describe {place}"),
    ),
    "foregroundDeletion": (
        "Kubernetes deletes the object's dependents first, and one of them is stuck. Look for dependents that "
        "have a deletionTimestamp."
    ),
    "customresourcecleanup.apiextensions.k8s.io": hint(
        "Kubernetes deletes a CRD only after all of its custom resources are gone. The remaining resources are "
        "blocked by their own finalizers. Do not remove the CRD's finalizer, because that would leave hidden "
        "resources in etcd. List the remaining resources:",
        ShellCommand("kubectl get {name} -A -o yaml"),
    ),
    "external-attacher/": hint(
        "The disk is still attached to a node. Do not remove the finalizer {finalizer}, because two nodes could "
        "then write to the same disk. Find the node:",
        ShellCommand("kubectl get volumeattachments"),
    ),
    "snapshot.storage.kubernetes.io/": hint(
        "The snapshot controller removes the finalizer after the volume snapshot has been taken or deleted. Do not "
        "remove the finalizer manually. You could lose the volume snapshot, or leave an orphaned snapshot that "
        "incurs costs. Check the events:",
        ShellCommand("kubectl describe {place}"),
    ),
    "orphan": (
        "The garbage collector must orphan the object's dependents first. Check that kube-controller-manager is "
        "running."
    ),
}
"""Finalizers of Kubernetes itself: what ends them. To force them costs data, or leaves things that cost money. One that ends with
a slash stands for all of its prefix."""


class Hold(NamedTuple):
    """Why something stays; empty: nothing is known. `way_on` is a hint."""

    cause: str = ""
    way_on: str = ""


def led_to(options: str, text: str) -> str:
    """Return a hint with these options added to each kubectl command, so that it reaches the same API server."""
    if not options:
        return text
    return hint(
        *(
            ShellCommand(f"kubectl {options} {part.text.removeprefix('kubectl ')}")
            if isinstance(part, ShellCommand) and part.text.startswith("kubectl ")
            else part
            for part in hint_parts(text)
        )
    )


def way_past_webhook(message: str) -> str:
    """Return what to do where a server could not ask a webhook, by what it says; empty: it says something else."""
    found = _WEBHOOK.search(message)
    return (
        hint(
            f"The webhook {found[1]} is not responding. Restore the service that provides it. If the service is "
            "permanently gone, delete the webhook configuration. To find the configuration, run:",
            ShellCommand("kubectl get mutatingwebhookconfigurations,validatingwebhookconfigurations -o yaml"),
        )
        if found
        else ""
    )


def what_holds(live: Mapping[str, Any], resource: Resource) -> Hold:
    """Return what keeps an object that is being deleted."""
    metadata = live["metadata"]
    if (resource.group, resource.kind) == ("", "Namespace"):
        told = {
            str(each.get("type")): str(each.get("message") or "")
            for each in (live.get("status") or {}).get("conditions") or ()
            if each.get("status") == "True"
        }
        if told:
            return _in_namespace(told, str(metadata["name"]))
    held = metadata.get("finalizers") or ()
    place = _Place(resource.label, str(metadata.get("namespace") or ""), str(metadata["name"]))
    return Hold(
        for_count(
            len(held),
            f"deletion is blocked by the finalizer {', '.join(held)}",
            f"deletion is blocked by the finalizers {', '.join(held)}",
        )
        if held
        else "",
        hint(*(_way_past(name, place, index=index) for index, name in enumerate(held))),
    )


def _in_namespace(told: Mapping[str, str], name: str) -> Hold:
    causes = []
    ways = []
    if message := told.get(_DISCOVERY):
        services = [f"{version}.{group}" for group, version in dict.fromkeys(_API.findall(message))]
        if services:
            causes.append(
                for_count(
                    len(services),
                    f"APIService {', '.join(services)} is unavailable, which blocks the deletion of all namespaces",
                    f"APIServices {', '.join(services)} are unavailable, which blocks the deletion of all namespaces",
                )
            )
            ways.append(
                hint(
                    "Restore the service that provides the API. If the service is permanently gone, delete the "
                    "APIService:",
                    ShellCommand(f"kubectl delete apiservice {' '.join(services)}"),
                )
            )
        else:
            causes.append(message)
    remaining = _REMAINING.findall(told.get(_CONTENT, ""))
    finalizers = _FINALIZER.findall(told.get(_FINALIZERS, ""))
    if remaining:
        held = f", blocked by {', '.join(f'{each} ({number})' for each, number in finalizers)}" if finalizers else ""
        causes.append(
            f"the namespace still contains {', '.join(f'{each} ({number})' for each, number in remaining)}{held}"
        )
        kinds = [each for each, _ in remaining]
        ways += _ways_in_namespace(kinds, [each for each, _ in finalizers], name)
    causes += [message for kind, message in told.items() if kind not in (_DISCOVERY, _CONTENT, _FINALIZERS)]
    return Hold("; ".join(causes) or "; ".join(told.values()), hint(*ways))


def _ways_in_namespace(kinds: list[str], finalizers: list[str], namespace: str) -> Iterator[str]:
    if "pods" in kinds:
        yield (
            hint(
                "Pods are removed only after their node confirms that they have stopped. Check which nodes the pods "
                "are on:",
                ShellCommand(f"kubectl get pods -n {namespace} -o wide"),
                "If a node is powered off and will not return, delete it:",
                ShellCommand("kubectl delete node NODE"),
            )
        )
    others = ",".join(each for each in kinds if each != "pods")
    for finalizer in finalizers:
        yield _way_past(finalizer, _Place(others or "pods", namespace))


class _Place(NamedTuple):
    """Where what is held lies. `name` is empty where there are several."""

    label: str
    namespace: str
    name: str = ""

    def __str__(self) -> str:
        return " ".join(filter(None, (self.label, self.name, self.namespace and f"-n {self.namespace}")))


def _way_past(finalizer: str, place: _Place, *, index: int = 0) -> str:
    """Return what ends a finalizer; by hand only where no data hangs on it."""
    known = finalizer if finalizer in _BY_ITSELF else f"{finalizer.partition('/')[0]}/"
    if known in _BY_ITSELF:
        return _BY_ITSELF[known].format(finalizer=finalizer, place=place, name=place.name or "NAME", retain=_RETAIN)
    by_hand = hint(
        "List the objects, then edit each one to remove the finalizer:",
        ShellCommand(f"kubectl get {place}"),
        ShellCommand(f"kubectl edit {place._replace(label='KIND/NAME')}"),
    )
    if place.name:  # a command that takes off this finalizer and no other, and none if another has its place by then
        path = f"/metadata/finalizers/{index}"
        patch = [{"op": "test", "path": path, "value": finalizer}, {"op": "remove", "path": path}]
        by_hand = hint(
            "To remove the finalizer, run:",
            ShellCommand(f"kubectl patch {place} --type=json -p '{json.dumps(patch, separators=(',', ':'))}'"),
        )
    return hint(
        f"The finalizer {finalizer} is normally removed by its controller. Removing the finalizer manually skips the "
        "controller's cleanup. Remove it manually only if the controller is permanently gone.",
        by_hand,
    )


def made_anew(
    *, claim: str, namespace: str, old_volume: str, new_volume: str, user: tuple[str, int] | None = None
) -> Hold:
    """Return what to tell of a claim that was made again on a new disk, while its old volume is still there.

    `user` is the StatefulSet that it belongs to, with its number of pods. Which of the two disks counts only a person knows.
    A volume whose claim has a name and no uid is kept for the next claim of that name, whoever makes it.
    """
    name, replicas = user or ("NAME", 0)
    scale = f"kubectl scale statefulset {name} -n {namespace} --replicas"
    volumes = " ".join(filter(None, (old_volume, new_volume)))
    new = f"the new volume {new_volume}" if new_volume else "a new volume"
    steps = (
        ShellCommand(f"kubectl patch pv {volumes} {_RETAIN}"),
        ShellCommand(f"{scale}=0") if user else "Scale down the workload that uses the PVC, then run:",
        ShellCommand(f"kubectl delete pvc {claim} -n {namespace}"),
        ShellCommand(
            f"""kubectl patch pv {old_volume} -p '{{"spec":{{"claimRef":{{"uid":null,"resourceVersion":null}}}}}}'"""
        ),
        ShellCommand(f"{scale}={replicas}")
        if user
        else "Wait for the PVC's controller to recreate the PVC, then scale the workload up again.",
    )
    aim = (
        f"The following steps bind the PVC to the original volume {old_volume} and keep both disks. Data on the new "
        "volume is kept, but the application can no longer access it. Run these commands in order:"
    )
    return Hold(
        f"the PVC was recreated on {new}, which has none of the original data but may have newer data; the original "
        f"data is still on volume {old_volume}",
        hint(aim, *steps),
    )
