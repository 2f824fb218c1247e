"""Stops and starts individual pods of a StatefulSet with a scheduling gate.

Deleting a pod is not enough to stop a member, because the StatefulSet controller recreates the pod within a second, on
an empty PVC if necessary. This module first adds a scheduling gate to the pod template (see
`domain.pods.statefulset`), so that the replacement pod is not scheduled. Removing the gate from the replacement pod
starts the member again.

- The StatefulSet is never scaled down, because that could delete PVCs. Pods are never force-deleted, because they may
  still be running on their nodes.
- With the OrderedReady policy, the controller creates a pod only after the preceding pods are ready. This module
  creates the missing pods itself, exactly as the controller would (pkg/controller/statefulset, newStatefulSetPod), so
  the probes and the policy do not have to be changed.
- The flags for joining a cluster are kept in the template only while the joining member's pod is being created. etcd
  ignores these flags once it has data.
- When the gate is released, the original template is restored. To prevent the pods from restarting, they are labeled
  with that template's revision before the update strategy is restored.
- All state is stored in annotations on the StatefulSet, so a recovery can be resumed from any machine.
"""

from __future__ import annotations

import hashlib
import json
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, TypeVar

from etcd_dr.adapters.pods.statefulset import StatefulSetApi
from etcd_dr.adapters.pods.utility_pod import (
    POLL_INTERVAL_SECONDS,
    describe_pod_state,
)
from etcd_dr.domain.pods.statefulset import (
    RECOVERY_GATE,
    Document,
    StatefulSet,
    StatefulSetReport,
    is_gated,
    recovery_annotation,
)
from etcd_dr.errors import (
    NodeFault,
    ResourceConflict,
    ResourceMissing,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Cancellation, raise_if_cancelled

T = TypeVar("T")

_REVISION_LABEL = "controller-revision-hash"
LAST_LOG_ANNOTATION = "etcd-dr.io/last-log"
"""The annotation that preserves the last log lines of a failed pod. It is set on the replacement pod."""
_MAX_PATCH_ATTEMPTS = 20


class SchedulingGate:
    """Stops and starts the pods of one StatefulSet.

    All members share the pod template, so a lock serializes changes to it. `until` is a deadline on the monotonic
    clock. Methods can raise KubernetesError, NodeFault or Cancelled.
    """

    def __init__(self, pods: StatefulSetApi, cancellation: Cancellation) -> None:
        self.pods = pods
        self._cancellation = cancellation
        self._template_lock = threading.RLock()

    def hold(
        self, *, recovery_id: str = "", report: StatefulSetReport | None = None, scales_up: bool = False, until: float
    ) -> StatefulSet:
        """Add the scheduling gate to the pod template, and return the updated StatefulSet.

        Blocks until the StatefulSet controller observes the change. The first call in a recovery also records which
        members in `report` are expected to be running. If `scales_up` is true and the StatefulSet has zero replicas, it
        is scaled to one replica per member.
        """

        def build_patch(statefulset: StatefulSet) -> Document:
            if not statefulset.is_scheduling_blocked:
                self.pods.require_scheduling_gates()
            notes = {"updateStrategy": statefulset.spec.get("updateStrategy"), "ran": {}, **statefulset.saved_state}
            if report is not None and recovery_id not in notes["ran"]:
                waiting = {name for name, pod in report.pods.items() if is_gated(pod)}
                running_members = [name for name in report.members if statefulset.replicas and name not in waiting]
                notes["ran"] = {**notes["ran"], recovery_id: running_members}

            replicas = len(report.members) if report is not None and scales_up else statefulset.replicas
            is_done = (
                statefulset.is_scheduling_blocked
                and statefulset.spec["updateStrategy"]["type"] == "OnDelete"
                and statefulset.saved_state == notes
            )
            if (
                is_done
                and replicas == statefulset.replicas
                and not recovery_annotation(statefulset.spec["template"]).get("container")
            ):
                return {}
            strategy = {"type": "OnDelete", "rollingUpdate": None}
            spec = {
                "updateStrategy": strategy,
                "template": _template_patch(statefulset, is_held=True),
                "replicas": replicas,
            }
            return {"metadata": {"annotations": {RECOVERY_GATE: json.dumps(notes)}}, "spec": spec}

        return self._patch_statefulset(build_patch, until=until)

    def stop(self, name: str, *, until: float) -> None:
        """Stop a member by replacing its pod with a pod that is blocked by the scheduling gate.

        The pod template must already have the gate. The method waits until the new pod and its PVCs exist. If the
        StatefulSet is scaled to zero, it waits only until the old pod has been deleted.
        """
        self._replace_pod(name, is_acceptable=is_gated, until=until)

    def recreate(self, name: str, overrides: Document, *, until: float) -> None:

        def build_patch(statefulset: StatefulSet) -> Document:
            return {"spec": {"template": _template_patch(statefulset, is_held=True, overrides=overrides)}}

        with self._template_lock:
            revision = self._patch_statefulset(build_patch, until=until).document["status"]["updateRevision"]
            self._replace_pod(
                name, is_acceptable=lambda pod: pod["metadata"]["labels"].get(_REVISION_LABEL) == revision, until=until
            )
            self.hold(until=until)

    def start(self, name: str, *, until: float) -> None:
        """Remove the gate from a pod, and wait until the kubelet has started its etcd container."""
        self._remove_gate(name)
        container = self._require_statefulset().container["name"]

        def has_started() -> bool:
            pod = self.pods.find("pods", name) or {}
            statuses = [
                status for status in pod.get("status", {}).get("containerStatuses", ()) if status["name"] == container
            ]
            return any("waiting" not in status["state"] or status.get("lastState") for status in statuses)

        try:
            self.wait(has_started, f"pod {name} to start", until)
        except NodeFault as error:
            error.message += f": {describe_pod_state(self.pods.find('pods', name) or {}, container)}"
            error.next_step = hint(
                "Check the pod:", ShellCommand(f"kubectl -n {self.pods.namespace} describe pod {name}")
            )
            raise

    def release(self, *, starts_waiting: bool, until: float) -> tuple[str, ...]:
        """Remove the scheduling gate by restoring the original pod template and update strategy.

        Returns the names of the gated pods. If any pods are gated, the gate is removed only if `starts_waiting` is
        true.
        """
        report = self.pods.report(with_volumes=False)
        if report.statefulset is None:
            return ()
        waiting = tuple(name for name, pod in sorted(report.pods.items()) if is_gated(pod))
        if waiting and not starts_waiting:
            return waiting
        if not (waiting or report.statefulset.is_scheduling_blocked or report.statefulset.saved_state):
            return ()

        restored = self._patch_statefulset(
            lambda statefulset: {"spec": {"template": _template_patch(statefulset, is_held=False)}}, until=until
        )
        revision = restored.document["status"]["updateRevision"]
        updated_count = 0
        for name, pod in self.pods.report(with_volumes=False).pods.items():
            # If the template was edited after the pod was created, let the controller replace the pod.
            has_current_template = recovery_annotation(pod).get("template") == _template_digest(restored)
            labels = {_REVISION_LABEL: revision} if has_current_template else {}
            with suppress(ResourceMissing):
                self.patch_pod(name, {"metadata": {"labels": labels, "annotations": {RECOVERY_GATE: None}}})
                self._remove_gate(name)
                is_updated = has_current_template or pod["metadata"]["labels"].get(_REVISION_LABEL) == revision
                if is_updated and "deletionTimestamp" not in pod["metadata"]:
                    updated_count += 1

        def has_observed_labels() -> bool:
            return bool(self._require_statefulset().document["status"].get("updatedReplicas", 0) >= updated_count)

        self.wait(
            has_observed_labels,
            "the StatefulSet to report its pods as up to date (status.updatedReplicas)",
            until,
            is_cancelable=False,
        )

        def build_restore_patch(statefulset: StatefulSet) -> Document:
            strategy = statefulset.saved_state.get("updateStrategy")
            return {
                "metadata": {"annotations": {RECOVERY_GATE: None}},
                "spec": {"updateStrategy": strategy} if strategy else {},
            }

        self._patch_statefulset(build_restore_patch, until=until)
        return waiting

    def patch_pod(self, name: str, patch: Document) -> None:
        self.pods.api.merge(self.pods.path_of("pods", name), patch)

    def wait(self, poll: Callable[[], T | None], description: str, until: float, *, is_cancelable: bool = True) -> T:
        while not (result := poll()):
            if time.monotonic() >= until:
                next_step = hint(
                    "Check the events for the cause:",
                    ShellCommand(f"kubectl -n {self.pods.namespace} get events"),
                    "Then run the same etcd-dr command again.",
                )
                raise NodeFault(
                    f"timed out waiting for {description}",
                    subject=str(self.pods),
                    next_step=next_step,
                    context={"reason": "deadline"},
                )
            if is_cancelable:
                raise_if_cancelled(self._cancellation)
            time.sleep(POLL_INTERVAL_SECONDS)
        return result

    def _require_statefulset(self) -> StatefulSet:
        statefulset = self.pods.statefulset()
        if statefulset is None:
            raise NodeFault(
                "the StatefulSet does not exist",
                subject=str(self.pods),
                next_step="Apply the StatefulSet's manifests again.",
            )
        return statefulset

    def _patch_statefulset(self, build_patch: Callable[[StatefulSet], Document], *, until: float) -> StatefulSet:
        """Apply a merge patch to the StatefulSet, and wait until its controller has observed the change.

        If the patch conflicts with another update, `build_patch` is called again and the new patch is applied.
        """
        with self._template_lock:
            for attempts_left in reversed(range(_MAX_PATCH_ATTEMPTS)):
                statefulset = self._require_statefulset()
                if not (patch := build_patch(statefulset)):
                    break
                version = {"resourceVersion": statefulset.document["metadata"]["resourceVersion"]}
                try:
                    self.pods.api.merge(self.pods.path, {**patch, "metadata": patch.get("metadata", {}) | version})
                    break
                except ResourceConflict:  # the controller updates the status whenever a pod changes
                    if not attempts_left:
                        raise

            def get_if_observed() -> StatefulSet | None:
                current = self._require_statefulset()
                observed_generation = current.document.get("status", {}).get("observedGeneration", 0)
                return current if observed_generation >= current.document["metadata"]["generation"] else None

            return self.wait(
                get_if_observed, "the StatefulSet controller to observe the change", until, is_cancelable=False
            )

    def _replace_pod(self, name: str, *, is_acceptable: Callable[[Document], bool], until: float) -> None:
        def is_done() -> bool:
            pod = self.pods.find("pods", name)
            statefulset = self._require_statefulset()
            if name not in map(statefulset.pod_name, range(statefulset.replicas)):
                return pod is None
            if not statefulset.is_scheduling_blocked:
                raise NodeFault(
                    "the etcd-dr scheduling gate was removed from the pod template",
                    subject=str(self.pods),
                    next_step="Pause any controller or tool that modifies the StatefulSet, then run the same "
                    "command again. See `etcd-dr docs pause-statefulset-owners`.",
                )
            with suppress(ResourceConflict, ResourceMissing):  # the StatefulSet controller acted first
                if pod is None:
                    self._create_pod(name, statefulset)
                elif "deletionTimestamp" in pod["metadata"]:
                    return False
                elif is_acceptable(pod):
                    self._create_missing_pvcs(name, statefulset)
                    return True
                else:
                    self.pods.api.delete(self.pods.path_of("pods", name), uid=pod["metadata"]["uid"])
            return False

        try:
            self.wait(is_done, f"pod {name} to terminate", until)
        except NodeFault as error:
            node = (self.pods.find("pods", name) or {}).get("spec", {}).get("nodeName")
            if node and error.context.get("reason") == "deadline":
                error.next_step = hint(
                    f"Node {node} may be unreachable and still running the pod. Force-delete the pod only if you are "
                    "sure that the node is powered off:",
                    ShellCommand(f"kubectl -n {self.pods.namespace} delete pod {name} --force"),
                )
            raise

    def _create_pod(self, name: str, statefulset: StatefulSet) -> None:
        template = statefulset.spec["template"]
        claims = statefulset.pvc_names(name)
        labels = {
            **template["metadata"].get("labels", {}),
            "statefulset.kubernetes.io/pod-name": name,
            "apps.kubernetes.io/pod-index": name.rpartition("-")[2],
            _REVISION_LABEL: statefulset.document["status"]["updateRevision"],
        }
        volumes = [{"name": volume, "persistentVolumeClaim": {"claimName": claim}} for volume, claim in claims.items()]
        volumes += [volume for volume in template["spec"].get("volumes") or () if volume["name"] not in claims]
        owners = [{**statefulset.owner_reference, "controller": True}]
        pod = {
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {**template["metadata"], "name": name, "labels": labels, "ownerReferences": owners},
            "spec": {
                **template["spec"],
                "hostname": name,
                "subdomain": statefulset.spec.get("serviceName"),
                "volumes": volumes,
            },
        }
        self.pods.api.create(self.pods.path_of("pods"), pod)

    def _create_missing_pvcs(self, name: str, statefulset: StatefulSet) -> None:
        for template in statefulset.spec.get("volumeClaimTemplates") or ():
            template_metadata = template["metadata"]
            pvc_name = f"{template['metadata']['name']}-{name}"
            if self.pods.find("persistentvolumeclaims", pvc_name) is None:
                labels = {**template_metadata.get("labels", {}), **statefulset.spec["selector"].get("matchLabels", {})}
                metadata = {"name": pvc_name, "labels": labels, "annotations": template_metadata.get("annotations")}
                pvc = {
                    "apiVersion": "v1",
                    "kind": "PersistentVolumeClaim",
                    "metadata": metadata,
                    "spec": template["spec"],
                }
                self.pods.api.create(self.pods.path_of("persistentvolumeclaims"), pvc)

    def _remove_gate(self, name: str) -> None:
        pod = self.pods.api.get(self.pods.path_of("pods", name))
        if is_gated(pod):
            other_gates = [gate for gate in pod["spec"]["schedulingGates"] if gate["name"] != RECOVERY_GATE]
            metadata = {"uid": pod["metadata"]["uid"], "annotations": {LAST_LOG_ANNOTATION: None}}
            self.patch_pod(name, {"metadata": metadata, "spec": {"schedulingGates": other_gates or None}})


def _template_patch(statefulset: StatefulSet, *, is_held: bool, overrides: Document | None = None) -> Document:
    template = statefulset.template
    etcd = statefulset.container_in(template)
    spec = template["spec"]
    note: dict[str, Any] = {"template": _template_digest(statefulset)}
    if overrides:
        note["container"] = {name: etcd.get(name) for name in overrides}
        etcd |= overrides

    gates = list(spec["schedulingGates"])
    if is_held:
        gates.append({"name": RECOVERY_GATE})
    return {
        "metadata": {"annotations": {RECOVERY_GATE: json.dumps(note) if is_held else None}},
        "spec": {"schedulingGates": gates or None, "containers": spec["containers"]},
    }


def _template_digest(statefulset: StatefulSet) -> str:
    """Return a hash of the pod template, excluding any changes that etcd-dr made to it."""
    return hashlib.sha256(json.dumps(statefulset.template, sort_keys=True).encode()).hexdigest()[:16]
