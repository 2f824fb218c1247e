"""Keeps a restored pod from starting while a newer pod still writes to its volume.

A kubelet stops an unknown pod and starts a restored pod at the same time (`allowPodStart` in pod_workers.go orders only
static pods). The edits therefore keep the newer pod in the restored data, so that Kubernetes itself waits for it:

- If the pods have different names, the newer one is marked for deletion. The restored one returns to the scheduler,
  with an anti-affinity to it. The scheduler counts a pod until its kubelet has stopped it.
- If they have the same name, the newer one takes that name. It is marked for deletion if its controller is sure to create
  the next pod. Otherwise, it runs until a rolling update replaces it, or stays if it is like the restored pod.
- If a controller has yet to create the pod, the newer one is marked for deletion, and has the anti-affinity itself.
"""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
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
from etcd_dr.domain.workloads.jobs import CRON_JOB_SUSPEND, cron_job_of
from etcd_dr.domain.workloads.nodes import LostNodes, closed_to_new_pods
from etcd_dr.domain.workloads.pods import (
    CONTAINER_LISTS,
    NODE_NAME,
    VOLUMES,
    has_finished,
    has_started,
    is_ready,
    template_of,
)
from etcd_dr.domain.workloads.states import ClusterStates, Edit, Effect, ObjectName, RuleResults
from etcd_dr.domain.workloads.volumes import FIRST_ORDINAL, REPLICAS
from etcd_dr.domain.workloads.writers import MOUNTS, STRATEGY, Writer, Writers

_STOPPING_LABEL = "etcd-dr.io/stops-first"
_REVISION_LABEL = "controller-revision-hash"
_JOB_LABEL = "job-name"
_ALL_NODES = "kubernetes.io/os"
"""A topology key that every kubelet sets, with the same value on all Nodes that can run a pod."""
_GRACE_SECONDS = (SPEC, ObjectField(4, "terminationGracePeriodSeconds"))
_DELETION_GRACE_SECONDS = (METADATA, ObjectField(10, "deletionGracePeriodSeconds"))
_POLICY = (SPEC, ObjectField(6, "podManagementPolicy"))
_CONCURRENCY_POLICY = (SPEC, ObjectField(3, "concurrencyPolicy"))
_UPDATE_STRATEGY = (SPEC, ObjectField(7, "updateStrategy"))
_UPDATE_REVISION = (STATUS, ObjectField(7, "updateRevision"))
_TYPE = ObjectField(1, "type")
_AFFINITY = (SPEC, ObjectField(18, "affinity"))
_REQUIRED = ObjectField(1, "requiredDuringSchedulingIgnoredDuringExecution")
_Selector = Mapping[str, str | None]
"""The labels that a pod must have. None stands for any value."""


class _Handover(NamedTuple):
    """The edits that prevent one overlap. `creates_pod` is true if a controller then creates a pod."""

    detail: str
    edits: Sequence[Edit]
    creates_pod: bool = False


class OverlapRule:
    """`edited` has the results of the other rules' edits.

    Attributes:
        upgraded: After `check`, the restored pods that never start, because their StatefulSet already had the template
            of the newer pod.
    """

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
        self.upgraded: set[ObjectName] = set()
        self._changed_settings: dict[str, list[str]] = defaultdict(list)
        interrupted = (
            old for old in writers.restored.values() if self._starts_again(old) or self._is_stranded(old.name)
        )
        self._interruptions = Counter(old.summary.controller.uid for old in interrupted)
        for name in (*states.changed_names("configmaps"), *states.changed_names("secrets")):
            self._changed_settings[name.namespace].append(name.name)

    def check(self, *, is_exact: bool) -> RuleResults:
        edits: dict[ObjectName, Edit] = {}
        creates_pods = False
        for old in filter(self._starts_again, self._writers.restored.values()):
            if not (rivals := self._find_rivals(old)):
                continue
            if not is_exact and (handover := self._plan_handover(old, rivals)) is not None:
                yield Effect(EffectCode.POD_OVERLAPS, old.name, handover.detail, is_prevented=True)
                edits |= {edit.subject: edit for edit in handover.edits}
                creates_pods |= handover.creates_pod
                if rivals[0].name == old.name and self._was_outdated(old, rivals[0]):
                    self.upgraded.add(old.name)
            elif any(has_started(rival.pod) for rival in rivals) and not self._overlaps_in_every_rollout(old):
                yield Effect(EffectCode.POD_OVERLAPS, old.name, _describe(rivals))
        yield from edits.values()
        yield from self._check_runs(is_exact=is_exact, handled=edits)
        # The scheduler takes a lost Node for ready for about a minute, and a StatefulSet never replaces a pod there.
        for name in self._lost.schedulable if creates_pods else ():
            if (node := self._edited.get(name, self._states.before(name))) is not None:
                yield Edit(name, closed_to_new_pods(node), "keep new pods off it until its kubelet reports")

    def _check_runs(self, *, is_exact: bool, handled: Collection[ObjectName]) -> RuleResults:
        """A restored CronJob does not know its current run, and starts one at once. That Job's name is not known yet."""
        for new in self._writers.newer.values():
            owner = new.summary.controller
            job = ObjectName("jobs", new.name.namespace, owner.name)
            if owner.kind != "Job" or self._states.existed(job) or not (new.exclusive and self._is_forgotten(new)):
                continue
            name = cron_job_of(job)
            cron_job = self._states.before(name)
            if (
                cron_job is None
                or cron_job.body.is_true(SPEC, CRON_JOB_SUSPEND)
                or self._lost.is_down(new.summary.node)
            ):
                continue
            if not is_exact:
                yield Effect(EffectCode.POD_OVERLAPS, name, f"waits for {_describe([new])}", is_prevented=True)
                if new.name not in handled:
                    yield self._stop(new, blocked=_template_labels(cron_job) | {_JOB_LABEL: None})
            elif has_started(new.pod) and cron_job.body.text(*_CONCURRENCY_POLICY) in ("Forbid", "Replace"):
                yield Effect(EffectCode.POD_OVERLAPS, name, _describe([new]))

    def _is_stranded(self, name: ObjectName) -> bool:
        old = self._writers.restored.get(name)
        return old is not None and old.summary.node in self._lost.names

    def _starts_again(self, old: Writer) -> bool:
        if old.name in self._edited or self._is_stranded(old.name):
            return False
        newer = self._writers.newer.get(old.name)
        if newer is None or newer.pod.uid != old.pod.uid:
            return True
        return newer.pod.is_terminating or newer.pod.body.text(STATUS, PHASE) == "Failed"

    def _find_rivals(self, old: Writer) -> list[Writer]:
        """Return the newer pods that may be writing to the volumes of a restored pod, and that the restore forgets."""
        rivals = {}
        for volume in old.exclusive:
            for new in filter(self._is_forgotten, self._writers.newer_on(volume)):
                namesake = self._writers.restored.get(new.name)
                if namesake is None or namesake is old or volume not in namesake.volumes:  # Else they always shared it.
                    rivals[new.name] = new
        if old.name in rivals:  # The others already run next to that pod.
            return [rivals[old.name]]
        # Kubernetes does not wait for a pod on a Node that is down either, unless it needs its name.
        running = [rivals[name] for name in sorted(rivals) if not self._lost.is_down(rivals[name].summary.node)]
        return [] if old.pod.is_terminating and not self._labels_of_next_pod(old) else running

    def _is_forgotten(self, new: Writer) -> bool:
        """Return whether a newer pod may be running, and is missing from the restored data."""
        restored = self._states.before(new.name)
        return (
            bool(new.summary.node) and not has_finished(new.pod) and (restored is None or restored.uid != new.pod.uid)
        )

    def _workload(self, old: Writer, resource: str) -> StoredObject | None:
        name = old.summary.workload
        return self._states.before(name) if name is not None and name.resource == resource else None

    def _labels_of_next_pod(self, old: Writer) -> dict[str, str]:
        """Return the labels of the pod that a Deployment creates after a terminating one, or none if it creates no pod."""
        deployment = self._workload(old, "deployments")
        return _template_labels(deployment) if deployment is not None and deployment.body.number(*REPLICAS) else {}

    def _was_outdated(self, old: Writer, new: Writer) -> bool:
        stateful_set = self._workload(old, "statefulsets")
        if stateful_set is None or not _is_in_partition(stateful_set, old.name):
            return False
        old_revision, new_revision = (writer.pod.labels.get(_REVISION_LABEL) for writer in (old, new))
        return old_revision != new_revision == stateful_set.body.text(*_UPDATE_REVISION)

    def _overlaps_in_every_rollout(self, old: Writer) -> bool:
        deployment = self._workload(old, "deployments")
        return deployment is not None and deployment.body.text(*STRATEGY) == "RollingUpdate"

    def _plan_handover(self, old: Writer, rivals: Sequence[Writer]) -> _Handover | None:
        if rivals[0].name == old.name:
            return None if self._lost.is_down(rivals[0].summary.node) else self._take_over_name(old, rivals[0])
        if any(self._states.existed(rival.name) for rival in rivals):
            return None
        detail = f"waits for {_describe(rivals)}"
        if old.pod.is_terminating:
            return _Handover(detail, [self._stop(rival, blocked=self._labels_of_next_pod(old)) for rival in rivals])
        waiting = Edit(old.name, _waiting_for(rivals, old.pod), f"schedule it after {_describe(rivals)} has stopped")
        return _Handover(detail, [waiting, *map(self._stop, rivals)])

    def _stop(self, new: Writer, *, blocked: _Selector | None = None) -> Edit:
        """Keep a newer pod until it has stopped. No pod that matches `blocked` is scheduled until then."""
        body = new.pod.body.without(METADATA, OWNERS)
        body = body.with_entries(METADATA, LABELS, entries=new.pod.labels | {_STOPPING_LABEL: new.pod.uid})
        if blocked:
            body = _apart_from(blocked, new.name.namespace, body)
        stopping = _marked_for_deletion(new.pod.with_body(body), now=self._states.now)
        return Edit(new.name, stopping, "keep it, and mark it for deletion")

    def _take_over_name(self, old: Writer, new: Writer) -> _Handover | None:
        owners = [owner.content for owner in old.pod.body.parts(METADATA, OWNERS)]
        pod = new.pod.with_body(new.pod.body.with_value(METADATA, OWNERS, value=owners))
        replace = f"replace it with the newer pod {new.pod.uid}"
        newer = _describe([new])
        workload = old.summary.workload
        stateful_set = self._workload(old, "statefulsets")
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
        # The restored Services and controllers select the pod by its former labels.
        labels = pod.labels | (old.pod.labels if stateful_set is None else _template_labels(stateful_set))
        pod = pod.with_body(pod.body.with_entries(METADATA, LABELS, entries=labels))
        if stateful_set is not None and has_template and _is_rolled(stateful_set, old.name):
            outdated = pod.body.without_entries(METADATA, LABELS, predicate=_REVISION_LABEL.__eq__)
            edit = Edit(old.name, pod.with_body(outdated), f"{replace}, marked as outdated")
            return _Handover(f"a rolling update replaces {newer}", [edit], creates_pod=True)
        if _settings(old) == _settings(new) and not _refers_to(new.pod, self._changed_settings[new.name.namespace]):
            return _Handover(f"{newer} keeps running", [Edit(old.name, pod, replace)])
        return None

    def _is_created_at_once(self, stateful_set: StoredObject, old: Writer, new: Writer) -> bool:
        """In an ordered set, a pod waits until its predecessors are ready. They may never be ready without that pod.

        They are known not to need it if it is not ready, or if the restore interrupts no other pod of the set.
        """
        ordinals = range(stateful_set.body.number(*FIRST_ORDINAL), _ordinal(old.name))
        if stateful_set.body.text(*_POLICY) == "Parallel" or not ordinals:
            return True
        if _is_serving(new.pod) and self._interruptions[stateful_set.uid] > 1:
            return False
        names = [old.name._replace(name=f"{stateful_set.name}-{ordinal}") for ordinal in ordinals]
        if any(map(self._is_stranded, names)):
            return False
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
    return stateful_set.body.text(*_UPDATE_STRATEGY, _TYPE) != "OnDelete" and _is_in_partition(stateful_set, pod)


def _is_in_partition(stateful_set: StoredObject, pod: ObjectName) -> bool:
    """Return whether the pod is created from the set's latest template."""
    body = stateful_set.body
    partition = body.number(*_UPDATE_STRATEGY, ObjectField(2, "rollingUpdate"), ObjectField(1, "partition"))
    return _ordinal(pod) - body.number(*FIRST_ORDINAL) >= partition


def _template_labels(workload: StoredObject) -> dict[str, str]:
    return template_of(workload).entries(METADATA, LABELS)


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
    for rival in rivals:
        body = _apart_from({_STOPPING_LABEL: rival.pod.uid}, rival.name.namespace, body)
    if node := body.text(*NODE_NAME):
        # The pod already has its place, so no cordon, later taint or spread constraint may keep it from there.
        required = (*_AFFINITY, ObjectField(1, "nodeAffinity"), _REQUIRED)
        term = _message(body, (2, "matchFields", [_requirement(body, "metadata.name", node)]))
        body = _appended(body.without(*required), (*required, ObjectField(1, "nodeSelectorTerms")), [term])
        toleration = _message(body, (2, "operator", "Exists"), (4, "effect", "NoSchedule"))
        body = _appended(body, (SPEC, ObjectField(22, "tolerations")), [toleration])
        body = body.without(*NODE_NAME).without(SPEC, ObjectField(33, "topologySpreadConstraints"))
    status = _message(body, (1, "phase", "Pending"), (9, "qosClass", body.text(STATUS, ObjectField(9, "qosClass"))))
    return pod.with_body(body.with_value(STATUS, value=status))


def _apart_from(selector: _Selector, namespace: str, pod: ObjectBody) -> ObjectBody:
    """Add an anti-affinity across all Nodes. The scheduler applies it whichever of the two pods arrives last."""
    requirements = [_requirement(pod, key, value) for key, value in selector.items()]
    term = _message(
        pod,
        (1, "labelSelector", _message(pod, (2, "matchExpressions", requirements))),
        (2, "namespaces", [namespace]),
        (3, "topologyKey", _ALL_NODES),
    )
    return _appended(pod, (*_AFFINITY, ObjectField(3, "podAntiAffinity"), _REQUIRED), [term])


def _requirement(model: ObjectBody, key: str, value: str | None) -> Any:
    if value is None:
        return _message(model, (1, "key", key), (2, "operator", "Exists"))
    return _message(model, (1, "key", key), (2, "operator", "In"), (3, "values", [value]))


def _message(model: ObjectBody, *fields: tuple[int, str, Any]) -> Any:
    """Return the content of a message in the encoding of `model`. Each field has its number, name and value."""
    result = model.empty()
    for number, name, value in fields:
        result = result.with_value(ObjectField(number, name), value=value)
    return result.content


def _appended(body: ObjectBody, path: Sequence[ObjectField], items: Sequence[Any]) -> ObjectBody:
    for length in range(1, len(path)):
        if not body.has(*path[:length]):
            body = body.with_empty(*path[:length])
    return body.with_value(*path, value=[*(part.content for part in body.parts(*path)), *items])
