"""Explains why the deletion or creation of an object is blocked, and how to unblock it safely.

The root cause is reported first, because a finalizer is often only a symptom. For example, an unavailable APIService
blocks the deletion of every namespace, and a running pod blocks the deletion of its PVC. Removing a finalizer manually
is suggested only if it loses no data, and always with a warning about the skipped cleanup.

The parsed condition messages come from the namespace controller (pkg/controller/namespace/deletion). They are identical
in Kubernetes 1.20 through 1.37.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from etcd_dr.domain.objects.resources import ApiResource
from etcd_dr.domain.text import singular_or_plural
from etcd_dr.hints import ShellCommand, hint, hint_parts

_GROUP_VERSION = re.compile(r"([a-z0-9][a-z0-9.-]*\.[a-z0-9.-]+)/(v[0-9][a-z0-9]*)")
_REMAINING = re.compile(r"(\S+?)\.? has (\d+) resource instances")
_FINALIZER = re.compile(r"(\S+) in (\d+) resource instances")
_DISCOVERY_CONDITION = "NamespaceDeletionDiscoveryFailure"
_CONTENT_CONDITION = "NamespaceContentRemaining"
_FINALIZERS_CONDITION = "NamespaceFinalizersRemaining"
SLOW_SERVER_HINT = hint(
    "Check which admission webhooks the API server calls:",
    ShellCommand("kubectl get mutatingwebhookconfigurations,validatingwebhookconfigurations"),
)
_WEBHOOK = re.compile(r'failed calling webhook "([^"]+)"(?:[^"]*"https://([a-z0-9-]+)\.([a-z0-9-]+)\.svc[:/])?')
_RETAIN_PATCH = """-p '{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}'"""
_BUILTIN_FINALIZER_HINTS = {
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
"""Hint templates for built-in finalizers. A key with a trailing slash matches all finalizers with that prefix.

Removing these finalizers manually can lose data or leak billable resources.
"""


class ObjectBlocker(NamedTuple):
    """The reason an object is blocked and a suggested fix. Either field is empty if unknown."""

    cause: str = ""
    next_step: str = ""


def add_kubectl_options(options: str, text: str) -> str:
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


class FailedWebhook(NamedTuple):
    """A webhook that the API server cannot call. `service` and `namespace` are empty if it is outside the cluster."""

    name: str
    service: str
    namespace: str


def parse_webhook_failure(message: str) -> FailedWebhook | None:
    match = _WEBHOOK.search(message)
    return FailedWebhook(*match.groups("")) if match else None


def diagnose_stuck_deletion(live: Mapping[str, Any], resource: ApiResource) -> ObjectBlocker:
    metadata = live["metadata"]
    if (resource.group, resource.kind) == ("", "Namespace"):
        conditions = {
            str(condition.get("type")): str(condition.get("message") or "")
            for condition in (live.get("status") or {}).get("conditions") or ()
            if condition.get("status") == "True"
        }
        if conditions:
            return _diagnose_namespace(conditions, str(metadata["name"]))
    finalizers = metadata.get("finalizers") or ()
    target = _KubectlTarget(resource.label, str(metadata.get("namespace") or ""), str(metadata["name"]))
    cause = ""
    if finalizers:
        cause = singular_or_plural(
            len(finalizers),
            f"deletion is blocked by the finalizer {', '.join(finalizers)}",
            f"deletion is blocked by the finalizers {', '.join(finalizers)}",
        )
    return ObjectBlocker(
        cause, hint(*(_finalizer_hint(name, target, index=index) for index, name in enumerate(finalizers)))
    )


def _diagnose_namespace(conditions: Mapping[str, str], name: str) -> ObjectBlocker:
    causes = []
    hints = []
    if message := conditions.get(_DISCOVERY_CONDITION):
        services = [f"{version}.{group}" for group, version in dict.fromkeys(_GROUP_VERSION.findall(message))]
        if services:
            causes.append(
                singular_or_plural(
                    len(services),
                    f"APIService {', '.join(services)} is unavailable, which blocks the deletion of all namespaces",
                    f"APIServices {', '.join(services)} are unavailable, which blocks the deletion of all namespaces",
                )
            )
            hints.append(
                hint(
                    "If the server of this API ran in the deleted namespace or is permanently gone, delete the "
                    "APIService:",
                    ShellCommand(f"kubectl delete apiservice {' '.join(services)}"),
                    f"If you still need the API, also restore {' '.join(f'apiservice/{service}' for service in services)}.",
                )
            )
        else:
            causes.append(message)

    remaining = _REMAINING.findall(conditions.get(_CONTENT_CONDITION, ""))
    finalizers = _FINALIZER.findall(conditions.get(_FINALIZERS_CONDITION, ""))
    if remaining:
        resource_counts = ", ".join(f"{kind} ({count})" for kind, count in remaining)
        finalizer_counts = ", ".join(f"{finalizer} ({count})" for finalizer, count in finalizers)
        blocked_by = f", blocked by {finalizer_counts}" if finalizers else ""
        causes.append(f"the namespace still contains {resource_counts}{blocked_by}")
        kinds = [kind for kind, _ in remaining]
        hints += _namespace_hints(kinds, [finalizer for finalizer, _ in finalizers], name)
    causes += [
        message
        for kind, message in conditions.items()
        if kind not in (_DISCOVERY_CONDITION, _CONTENT_CONDITION, _FINALIZERS_CONDITION)
    ]
    return ObjectBlocker("; ".join(causes) or "; ".join(conditions.values()), hint(*hints))


def _namespace_hints(kinds: list[str], finalizers: list[str], namespace: str) -> Iterator[str]:
    if "pods" in kinds:
        yield (
            hint(
                "Pods are removed only after their node confirms that they have stopped. Check which nodes the pods "
                "are on:",
                ShellCommand(f"kubectl get pods -n {namespace} -o wide"),
            )
        )
    other_kinds = ",".join(kind for kind in kinds if kind != "pods")
    for finalizer in finalizers:
        yield _finalizer_hint(finalizer, _KubectlTarget(other_kinds or "pods", namespace))


class _KubectlTarget(NamedTuple):
    """The kubectl arguments that select the blocked objects. An empty `name` selects all objects of the type."""

    label: str
    namespace: str
    name: str = ""

    def __str__(self) -> str:
        namespace_flag = f"-n {self.namespace}" if self.namespace else ""
        return " ".join(filter(None, (self.label, self.name, namespace_flag)))


def _finalizer_hint(finalizer: str, target: _KubectlTarget, *, index: int = 0) -> str:
    hint_key = finalizer if finalizer in _BUILTIN_FINALIZER_HINTS else f"{finalizer.partition('/')[0]}/"
    if hint_key in _BUILTIN_FINALIZER_HINTS:
        return _BUILTIN_FINALIZER_HINTS[hint_key].format(
            finalizer=finalizer, place=target, name=target.name or "NAME", retain=_RETAIN_PATCH
        )
    removal_hint = hint(
        "List the objects, then edit each one to remove the finalizer:",
        ShellCommand(f"kubectl get {target}"),
        ShellCommand(f"kubectl edit {target._replace(label='KIND/NAME')}"),
    )
    if target.name:
        # The `test` operation makes the patch fail if a different finalizer has moved to this index.
        path = f"/metadata/finalizers/{index}"
        patch = [{"op": "test", "path": path, "value": finalizer}, {"op": "remove", "path": path}]
        removal_hint = hint(
            "To remove the finalizer, run:",
            ShellCommand(f"kubectl patch {target} --type=json -p '{json.dumps(patch, separators=(',', ':'))}'"),
        )
    return hint(
        f"The finalizer {finalizer} is normally removed by its controller. Removing the finalizer manually skips the "
        "controller's cleanup. Remove it manually only if the controller is permanently gone.",
        removal_hint,
    )


def explain_unbound_pvc(*, claim: str, namespace: str) -> ObjectBlocker:
    return ObjectBlocker(
        "the PVC is not bound to a volume",
        hint(
            f"PVC {claim} needs a volume. If its StorageClass uses WaitForFirstConsumer, start a pod that uses the "
            "PVC. Otherwise, find the cause in its events:",
            ShellCommand(f"kubectl describe pvc {claim} -n {namespace}"),
        ),
    )


def explain_recreated_pvc(
    *, claim: str, namespace: str, old_volume: str, new_volume: str, stateful_set: tuple[str, int] | None = None
) -> ObjectBlocker:
    """Explain how to rebind a PVC that was recreated on a new volume while its original volume still exists.

    Only the user can decide which volume has the right data. The steps clear the UID in the original volume's
    `claimRef`, which reserves the volume for the next PVC with that name. `stateful_set` is the name and replica count
    of the StatefulSet that uses the PVC, if any.
    """
    name, replicas = stateful_set or ("NAME", 0)
    scale = f"kubectl scale statefulset {name} -n {namespace} --replicas"
    volumes = " ".join(filter(None, (old_volume, new_volume)))
    new_volume_text = f"the new volume {new_volume}" if new_volume else "a new volume"
    steps = (
        ShellCommand(f"kubectl patch pv {volumes} {_RETAIN_PATCH}"),
        ShellCommand(f"{scale}=0") if stateful_set else "Scale down the workload that uses the PVC, then run:",
        ShellCommand(f"kubectl delete pvc {claim} -n {namespace}"),
        ShellCommand(
            f"""kubectl patch pv {old_volume} -p '{{"spec":{{"claimRef":{{"uid":null,"resourceVersion":null}}}}}}'"""
        ),
        ShellCommand(f"{scale}={replicas}")
        if stateful_set
        else "Wait for the PVC's controller to recreate the PVC, then scale the workload up again.",
    )
    introduction = (
        f"The following steps bind the PVC to the original volume {old_volume} and keep both disks. Data on the new "
        "volume is kept, but the application can no longer access it. Run these commands in order:"
    )
    return ObjectBlocker(
        f"the PVC was recreated on {new_volume_text}, which has none of the original data but may have newer data; "
        f"the original data is still on volume {old_volume}",
        hint(introduction, *steps),
    )
