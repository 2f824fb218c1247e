"""Keeps two pods of a StatefulSet from writing to one volume.

A kubelet stops a pod's successor and starts the restored pod at the same time. If the restored data has the successor
instead, marked for deletion, the controller creates the next pod only after the successor has stopped. That edit is made
only if the next pod is sure to be created like the restored one, and cannot be scheduled on a lost machine.
"""

from __future__ import annotations

from datetime import datetime, timedelta

from etcd_dr.domain.objects.body import ObjectField
from etcd_dr.domain.objects.stored import DELETION_TIMESTAMP, FINALIZERS, METADATA, SPEC, STATUS, StoredObject
from etcd_dr.domain.workloads.impact import EffectCode
from etcd_dr.domain.workloads.nodes import LostNodes
from etcd_dr.domain.workloads.pods import NODE_NAME, TEMPLATE, PodChanges, has_volumes
from etcd_dr.domain.workloads.states import ClusterStates, Edit, Effect, ObjectName, RuleResults
from etcd_dr.domain.workloads.volumes import FIRST_ORDINAL

_GRACE_SECONDS = (SPEC, ObjectField(4, "terminationGracePeriodSeconds"))
_DELETION_GRACE_SECONDS = (METADATA, ObjectField(10, "deletionGracePeriodSeconds"))
_POLICY = (SPEC, ObjectField(6, "podManagementPolicy"))
_UPDATE_REVISION = (STATUS, ObjectField(7, "updateRevision"))
_NODE_SELECTOR = (SPEC, ObjectField(7, "nodeSelector"))


def check_stateful_pods(states: ClusterStates, pods: PodChanges, lost: LostNodes) -> RuleResults:
    for name, old in pods.departed.items():
        if old.workload is None or old.workload.resource != "statefulsets" or name not in pods.arrived:
            continue
        node = pods.arrived[name].node
        successor, stateful_set = states.after(name), states.before(old.workload)
        if successor is None or not has_volumes(successor.body, counts_host_paths=True):
            continue
        if old.node in lost.names or not lost.is_up(node):
            continue
        can_wait = (
            stateful_set is not None
            and pods.arrived[name].controller.uid == stateful_set.uid
            and not successor.body.has(METADATA, FINALIZERS)
            and _is_up_to_date(states.before(name), stateful_set)
            and _is_created_at_once(name, stateful_set)
            and not _can_run_on_lost_node(stateful_set, lost)
        )
        yield Effect(EffectCode.POD_OVERLAPS, name, f"on {node}", is_prevented=can_wait)
        if can_wait:
            edited = _marked_for_deletion(successor, now=states.now)
            yield Edit(name, edited, "replace it with the newer pod, and mark that for deletion")


def _is_up_to_date(pod: StoredObject | None, stateful_set: StoredObject) -> bool:
    """The next pod is created from the template, which can already have had the mistake while the old pod still ran."""
    return pod is not None and pod.labels.get("controller-revision-hash", "") == stateful_set.body.text(
        *_UPDATE_REVISION
    )


def _is_created_at_once(pod: ObjectName, stateful_set: StoredObject) -> bool:
    """In an ordered set, a pod waits until its predecessors are ready. They may never be ready without that pod."""
    first_pod = f"{stateful_set.name}-{stateful_set.body.number(*FIRST_ORDINAL)}"
    return stateful_set.body.text(*_POLICY) == "Parallel" or pod.name == first_pod


def _can_run_on_lost_node(stateful_set: StoredObject, lost: LostNodes) -> bool:
    """A StatefulSet never replaces a pod on a lost machine."""
    if node := stateful_set.body.text(*TEMPLATE, *NODE_NAME):
        return node in lost.names
    selector = stateful_set.body.entries(*TEMPLATE, *_NODE_SELECTOR)
    return any(selector.items() <= labels.items() for labels in lost.schedulable_labels)


def _marked_for_deletion(pod: StoredObject, *, now: datetime) -> StoredObject:
    seconds = pod.body.number(*_GRACE_SECONDS)
    body = pod.body.with_value(*_DELETION_GRACE_SECONDS, value=seconds)
    return pod.with_body(body.with_timestamp(METADATA, DELETION_TIMESTAMP, at=now + timedelta(seconds=seconds)))
