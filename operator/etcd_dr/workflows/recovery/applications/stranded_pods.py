"""Evicts the Deployment pods that a restore has returned to lost machines.

Kubernetes would do the same five minutes later. A pod is evicted only if its Node was already lost before the restore,
and if Kubernetes has itself decided to evict the Node's pods. Pods with a claim or with a longer toleration are left alone.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from contextlib import suppress

from etcd_dr.domain.nodes.node_objects import UNREACHABLE_TAINT
from etcd_dr.domain.objects.stored import StoredObject
from etcd_dr.domain.workloads.pods import has_volumes
from etcd_dr.errors import KubernetesError
from etcd_dr.ports.context import Context
from etcd_dr.ports.kubernetes import WorkloadApi

_DEFAULT_TOLERATION_SECONDS = 300


class StrandedPods:
    """`evicted_count` is the number of pods that this object has evicted."""

    def __init__(self, api: WorkloadApi, lost_nodes: Iterable[str], context: Context) -> None:
        self.evicted_count = 0
        self._api = api
        self._context = context
        self._remaining = set(lost_nodes)

    def evict(self) -> None:
        """Evict the pods whose Nodes are now unreachable. A pod whose deletion is rejected is left to Kubernetes."""
        for name in sorted(self._remaining):
            self._context.raise_if_cancelled()
            node = self._api.get("nodes", "", name)
            if node is not None and not _is_being_drained(node):
                continue
            pods = self._api.list("pods", fields=f"spec.nodeName={name}") if node is not None else ()
            for pod in (pod for pod in pods if is_safe_to_evict(pod) and not pod.is_terminating):
                self._context.raise_if_cancelled()
                with suppress(KubernetesError):
                    self._api.delete(pod)
                    self.evicted_count += 1
            self._remaining.remove(name)


def _is_being_drained(node: StoredObject) -> bool:
    """Kubernetes withholds this taint if so many Nodes are unreachable that the fault may be in the control plane."""
    taints = node.body.content["spec"].get("taints") or ()
    return any((taint["key"], taint["effect"]) == (UNREACHABLE_TAINT, "NoExecute") for taint in taints)


def is_safe_to_evict(pod: StoredObject) -> bool:
    """Return whether a pod has no claim, and would be replaced within five minutes on an unreachable Node anyway."""
    owner = pod.controller
    if owner is None or (owner.group, owner.kind) != ("apps", "ReplicaSet"):
        return False
    return not has_volumes(pod.body) and not any(
        toleration.get("key", "") in ("", UNREACHABLE_TAINT)
        and toleration.get("effect", "") in ("", "NoExecute")
        and toleration.get("tolerationSeconds", math.inf) > _DEFAULT_TOLERATION_SECONDS
        for toleration in pod.body.content["spec"].get("tolerations") or ()
    )
