"""Keeps a restored pod from starting while a newer pod still writes to its volume.

A kubelet stops an unknown pod and starts a restored pod at the same time (`allowPodStart` in pod_workers.go orders only
static pods). The edits therefore keep the newer pod in the restored data, so that Kubernetes itself waits for it:

- If the pods have different names, the newer one is marked for deletion. The restored one returns to the scheduler,
  with an anti-affinity to it. The scheduler counts a pod until its kubelet has stopped it.
- If they have the same name, the newer one takes that name. It is marked for deletion if its controller is sure to create
  the next pod. Otherwise, it runs until a rolling update replaces it, or stays if it is like the restored pod.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from etcd_dr.domain.objects.body import ObjectBody, ObjectField
from etcd_dr.domain.objects.rules import PHASE
from etcd_dr.domain.objects.stored import (
    DELETION_TIMESTAMP,
    FINALIZERS,
    LABELS,
    METADATA,
    OWNERS,
    SPEC,
    STATUS,
    StoredObject,
)
from etcd_dr.domain.protobuf import encode_field
from etcd_dr.domain.workloads.impact import EffectCode
from etcd_dr.domain.workloads.nodes import LostNodes, closed_to_new_pods
from etcd_dr.domain.workloads.pods import CONTAINER_LISTS, NODE_NAME, VOLUMES, has_finished, has_started, is_ready
from etcd_dr.domain.workloads.states import ClusterStates, Edit, Effect, ObjectName, RuleResults
from etcd_dr.domain.workloads.volumes import FIRST_ORDINAL
from etcd_dr.domain.workloads.writers import MOUNTS, Writer, Writers

_STOPPING_LABEL = "etcd-dr.io/stops-first"
_REVISION_LABEL = "controller-revision-hash"
_ALL_NODES = "kubernetes.io/os"
"""A topology key that every kubelet sets, with the same value on all Nodes that can run a pod."""
_GRACE_SECONDS = (SPEC, ObjectField(4, "terminationGracePeriodSeconds"))
_DELETION_GRACE_SECONDS = (METADATA, ObjectField(10, "deletionGracePeriodSeconds"))
_POLICY = (SPEC, ObjectField(6, "podManagementPolicy"))
_UPDATE_STRATEGY = (SPEC, ObjectField(7, "updateStrategy"))
_UPDATE_REVISION = (STATUS, ObjectField(7, "updateRevision"))
_TYPE = ObjectField(1, "type")
_AFFINITY = (SPEC, ObjectField(18, "affinity"))
_REQUIRED = ObjectField(1, "requiredDuringSchedulingIgnoredDuringExecution")


class _Handover(NamedTuple):
    """The edits that prevent one overlap. `creates_pod` is true if a controller then creates a pod."""

    detail: str
    edits: Sequence[Edit]
    creates_pod: bool = False


class OverlapRule:
    """`edited` has the results of the other rules' edits."""

    def __init__(
        self,
        states: ClusterStates,
        writers: Writers,
        lost: LostNodes,
        edited: Mapping[ObjectName, StoredObject | None],
    ) -> None:
        self._states = states
        self._writers = writers
        self._lost = lost
        self._edited = edited
        self._replaced: dict[str, list[ObjectName]] = defaultdict(list)
        self._changed_settings: dict[str, list[str]] = defaultdict(list)
        for old in filter(self._starts_again, writers.restored.values()):
            self._replaced[old.summary.controller.uid].append(old.name)
        for name in (*states.changed_names("configmaps"), *states.changed_names("secrets")):
            self._changed_settings[name.namespace].append(name.name)

    def check(self, *, is_exact: bool) -> RuleResults:
        edits: dict[ObjectName, Edit] = {}
        creates_pods = False
        for old in (self._writers.restored[name] for names in self._replaced.values() for name in names):
            if not (rivals := self._find_rivals(old)):
                continue
            if not is_exact and (handover := self._plan_handover(old, rivals)) is not None:
                yield Effect(EffectCode.POD_OVERLAPS, old.name, handover.detail, is_prevented=True)
                edits |= {edit.subject: edit for edit in handover.edits}
                creates_pods |= handover.creates_pod
            elif any(has_started(rival.pod) for rival in rivals) and not self._overlaps_in_every_rollout(old):
                yield Effect(EffectCode.POD_OVERLAPS, old.name, _describe(rivals))
        yield from edits.values()
        # The scheduler takes a lost Node for ready for about a minute, and a StatefulSet never replaces a pod there.
        for name in self._lost.schedulable if creates_pods else ():
            if (node := self._edited.get(name, self._states.before(name))) is not None:
                yield Edit(name, closed_to_new_pods(node), "keep new pods off it until its kubelet reports")

    def _starts_again(self, old: Writer) -> bool:
        if old.name in self._edited or old.summary.node in self._lost.names:
            return False
        newer = self._writers.newer.get(old.name)
        if newer is None or newer.pod.uid != old.pod.uid:
            return True
        return newer.pod.is_terminating or newer.pod.body.text(STATUS, PHASE) == "Failed"

    def _find_rivals(self, old: Writer) -> list[Writer]:
        """Return the newer pods that may be writing to the volumes of a restored pod, and that the restore forgets."""
        rivals = {}
        for new in (new for volume in old.exclusive for new in self._writers.newer_on(volume)):
            restored = self._states.before(new.name)
            if new.summary.node and not has_finished(new.pod) and (restored is None or restored.uid != new.pod.uid):
                rivals[new.name] = new
        if old.name in rivals:  # The others already run next to that pod.
            return [rivals[old.name]]
        # Kubernetes does not wait for a pod on a Node that is down either, unless it needs its name.
        running = (rivals[name] for name in sorted(rivals) if not self._lost.is_down(rivals[name].summary.node))
        return [] if old.pod.is_terminating else list(running)

    def _overlaps_in_every_rollout(self, old: Writer) -> bool:
        name = old.summary.workload
        deployment = self._states.before(name) if name is not None and name.resource == "deployments" else None
        return (
            deployment is not None and deployment.body.text(SPEC, ObjectField(4, "strategy"), _TYPE) == "RollingUpdate"
        )

    def _plan_handover(self, old: Writer, rivals: Sequence[Writer]) -> _Handover | None:
        if rivals[0].name == old.name:
            return None if self._lost.is_down(rivals[0].summary.node) else self._take_over_name(old, rivals[0])
        if any(self._states.existed(rival.name) for rival in rivals):
            return None
        edits = [Edit(old.name, _waiting_for(rivals, old.pod), f"schedule it after {_describe(rivals)} has stopped")]
        for rival in rivals:
            body = rival.pod.body.without(METADATA, OWNERS)
            body = body.with_entries(METADATA, LABELS, entries=rival.pod.labels | {_STOPPING_LABEL: rival.pod.uid})
            stopping = _marked_for_deletion(rival.pod.with_body(body), now=self._states.now)
            edits.append(Edit(rival.name, stopping, "keep it, and mark it for deletion"))
        return _Handover(f"waits for {_describe(rivals)}", edits)

    def _take_over_name(self, old: Writer, new: Writer) -> _Handover | None:
        owners = [owner.content for owner in old.pod.body.parts(METADATA, OWNERS)]
        pod = new.pod.with_body(new.pod.body.with_value(METADATA, OWNERS, value=owners))
        replace = f"replace it with the newer pod {new.pod.uid}"
        newer = _describe([new])
        workload = old.summary.workload
        stateful_set = self._states.before(workload) if workload and workload.resource == "statefulsets" else None
        has_template = stateful_set is not None and _has_template(stateful_set, old, new)

        if stateful_set is None:  # An operator has shown that it creates this pod again.
            is_recreated = workload is None and old.pod.controller is not None and old.pod.owners == new.pod.owners
        else:
            is_recreated = has_template and self._is_created_at_once(stateful_set, old, new)
        if is_recreated or old.pod.is_terminating:
            edit = Edit(old.name, _marked_for_deletion(pod, now=self._states.now), f"{replace}, marked for deletion")
            return _Handover(f"waits for {newer}", [edit], creates_pod=True)
        if not _is_serving(new.pod):
            return None
        if stateful_set is not None and has_template and _is_rolled(stateful_set, old.name):
            outdated = pod.body.without_entries(METADATA, LABELS, predicate=_REVISION_LABEL.__eq__)
            edit = Edit(old.name, pod.with_body(outdated), f"{replace}, marked as outdated")
            return _Handover(f"a rolling update replaces {newer}", [edit], creates_pod=True)
        if _settings(old) == _settings(new) and not _refers_to(new.pod, self._changed_settings[new.name.namespace]):
            return _Handover(f"{newer} keeps running", [Edit(old.name, pod, replace)])
        return None

    def _is_created_at_once(self, stateful_set: StoredObject, old: Writer, new: Writer) -> bool:
        """In an ordered set, a pod waits until its predecessors are ready. They may never be ready without that pod.

        They are known not to need it if it is not ready, or if it is the only pod that was replaced.
        """
        ordinals = range(stateful_set.body.number(*FIRST_ORDINAL), _ordinal(old.name))
        if stateful_set.body.text(*_POLICY) == "Parallel" or not ordinals:
            return True
        if _is_serving(new.pod) and len(self._replaced[stateful_set.uid]) > 1:
            return False
        names = (old.name._replace(name=f"{stateful_set.name}-{ordinal}") for ordinal in ordinals)
        return all(pod is not None and _is_serving(pod) for pod in map(self._states.find_latest, names))


def _describe(pods: Iterable[Writer]) -> str:
    return ", ".join(f"the newer {writer.name.name} on {writer.summary.node}" for writer in pods)


def _is_serving(pod: StoredObject) -> bool:
    return is_ready(pod) and not pod.is_terminating


def _ordinal(pod: ObjectName) -> int:
    suffix = pod.name.rpartition("-")[2]
    return int(suffix) if suffix.isdecimal() else 0


def _has_template(stateful_set: StoredObject, old: Writer, new: Writer) -> bool:
    """Return whether the restored template is known to work. It can have had the mistake while the old pod still ran."""
    pods = (old.pod, new.pod) if is_ready(new.pod) else (old.pod,)
    return stateful_set.body.text(*_UPDATE_REVISION) in (pod.labels.get(_REVISION_LABEL, "") for pod in pods)


def _is_rolled(stateful_set: StoredObject, pod: ObjectName) -> bool:
    body = stateful_set.body
    partition = body.number(*_UPDATE_STRATEGY, ObjectField(2, "rollingUpdate"), ObjectField(1, "partition"))
    return (
        body.text(*_UPDATE_STRATEGY, _TYPE) != "OnDelete" and _ordinal(pod) - body.number(*FIRST_ORDINAL) >= partition
    )


def _settings(writer: Writer) -> tuple[object, ...]:
    """Return the settings that two pods from one manifest share. The volume with the token has a random name."""
    body = writer.pod.body.without(*NODE_NAME).without(SPEC, VOLUMES)
    for containers in CONTAINER_LISTS:
        body = body.without(SPEC, containers, MOUNTS)
    return list(body.parts(SPEC)), writer.volumes, writer.pod.labels.get(_REVISION_LABEL)


def _refers_to(pod: StoredObject, names: Iterable[str]) -> bool:
    """Return whether a pod may have read one of these ConfigMaps or Secrets. Every such reference is protobuf field 1."""
    spec = next(pod.body.parts(SPEC)).content
    if pod.body.is_json:
        text = json.dumps(spec)
        return any(json.dumps(name) in text for name in names)
    return any(encode_field(1, name) in spec for name in names)


def _marked_for_deletion(pod: StoredObject, *, now: datetime) -> StoredObject:
    """The restored controllers do not know the pod, and might never remove its finalizers."""
    body = pod.body.without(METADATA, FINALIZERS)
    if pod.is_terminating:
        return pod.with_body(body)
    seconds = pod.body.number(*_GRACE_SECONDS)
    body = body.with_value(*_DELETION_GRACE_SECONDS, value=seconds)
    return pod.with_body(body.with_timestamp(METADATA, DELETION_TIMESTAMP, at=now + timedelta(seconds=seconds)))


def _waiting_for(rivals: Iterable[Writer], pod: StoredObject) -> StoredObject:
    """Return the pod as pending, such that the scheduler returns it to its Node after the rivals are gone."""
    body = pod.body

    def message(*fields: tuple[int, str, Any]) -> Any:
        result = body.empty()
        for number, name, value in fields:
            result = result.with_value(ObjectField(number, name), value=value)
        return result.content

    def label_is(key: str, value: str) -> Any:
        return message((1, "key", key), (2, "operator", "In"), (3, "values", [value]))

    terms = [
        message(
            (1, "labelSelector", message((2, "matchExpressions", [label_is(_STOPPING_LABEL, rival.pod.uid)]))),
            (2, "namespaces", [rival.name.namespace]),
            (3, "topologyKey", _ALL_NODES),
        )
        for rival in rivals
    ]
    body = _appended(body, (*_AFFINITY, ObjectField(3, "podAntiAffinity"), _REQUIRED), terms)
    if node := body.text(*NODE_NAME):
        # The pod already has its place, so no cordon, later taint or spread constraint may keep it from there.
        required = (*_AFFINITY, ObjectField(1, "nodeAffinity"), _REQUIRED)
        term = message((2, "matchFields", [label_is("metadata.name", node)]))
        body = _appended(body.without(*required), (*required, ObjectField(1, "nodeSelectorTerms")), [term])
        toleration = message((2, "operator", "Exists"), (4, "effect", "NoSchedule"))
        body = _appended(body, (SPEC, ObjectField(22, "tolerations")), [toleration])
        body = body.without(*NODE_NAME).without(SPEC, ObjectField(33, "topologySpreadConstraints"))
    status = message((1, "phase", "Pending"), (9, "qosClass", body.text(STATUS, ObjectField(9, "qosClass"))))
    return pod.with_body(body.with_value(STATUS, value=status))


def _appended(body: ObjectBody, path: Sequence[ObjectField], items: Sequence[Any]) -> ObjectBody:
    for length in range(1, len(path)):
        if not body.has(*path[:length]):
            body = body.with_empty(*path[:length])
    return body.with_value(*path, value=[*(part.content for part in body.parts(*path)), *items])
