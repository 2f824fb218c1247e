"""Names the images that a restore reverts. An old image can damage data that a newer one has written."""

from __future__ import annotations

import json
import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from typing import NamedTuple

from etcd_dr.domain.objects.body import ObjectBody, ObjectField
from etcd_dr.domain.objects.stored import SPEC, STATUS, StoredObject
from etcd_dr.domain.workloads.expected import WORKLOAD_RESOURCES, PodCounts
from etcd_dr.domain.workloads.impact import EffectCode
from etcd_dr.domain.workloads.jobs import CRON_JOB_SUSPEND, LAST_SCHEDULE, cron_job_of
from etcd_dr.domain.workloads.pods import TEMPLATE, PodChanges, PodSummary, has_started, images_of, template_of
from etcd_dr.domain.workloads.states import ClusterStates, Effect, ObjectName
from etcd_dr.domain.workloads.volumes import REPLICAS
from etcd_dr.domain.workloads.writers import Images, Writer, Writers, writing_containers

_REFERENCE = re.compile(r"(?:.*/)?(?P<name>[^:@]*)(?::(?P<tag>[^@]*))?(?:@(?P<digest>.*))?", re.DOTALL)
_VERSION = re.compile(r"v?(?P<numbers>[0-9]{1,9}(?:\.[0-9]{1,9})*)(?P<variant>-.*)?")
_Reversion = tuple[str, str]
"""The newer image of a container, and the restored image."""
_TEMPLATE_RESOURCES = (*WORKLOAD_RESOURCES, "cronjobs")


class _Reference(NamedTuple):
    """An image without its registry and path."""

    name: str
    tag: str
    digest: str


def check_images(
    states: ClusterStates, pods: PodChanges, writers: Writers, *, later: ClusterStates, ended: Collection[ObjectName]
) -> Iterator[Effect]:
    """Compare the images in `states`, which has every difference.

    `later` has only the changes after the restore point. `ended` are the restored pods that another rule keeps from
    starting.
    """
    downgrades: dict[ObjectName, set[_Reversion]] = defaultdict(set)
    for old in (old for old in writers.restored.values() if old.name not in ended):
        downgrades[old.summary.workload or old.name].update(_find_downgrades(old, writers, later))

    history = _WorkloadHistory(states, pods, writers)
    for name, before, after in _changed_sources(states, pods):
        old_images, new_images = (images_of(s.body if s.kind == "Pod" else template_of(s)) for s in (before, after))
        reversions = set(_compare(old_images, new_images))
        if reversions and name.resource in _TEMPLATE_RESOURCES and (containers := writing_containers(before)):
            for images in history.unseen_images(name, before, after):
                downgrades[name].update(_only_downgrades(_compare(old_images, images, only=containers), name, later))
        if others := reversions - downgrades[name]:
            yield Effect(EffectCode.IMAGE_REVERTED, name, _describe(others))

    nodes: dict[ObjectName, set[str]] = defaultdict(set)
    for writer in (*writers.restored.values(), *writers.newer.values()):
        nodes[writer.summary.workload or writer.name].update(filter(None, [writer.summary.node]))
    for name in filter(downgrades.get, downgrades):
        location = f", on {', '.join(sorted(nodes[name]))}" if nodes[name] else ""
        yield Effect(EffectCode.DOWNGRADED, name, _describe(downgrades[name]) + location)


def _changed_sources(
    states: ClusterStates, pods: PodChanges
) -> Iterator[tuple[ObjectName, StoredObject, StoredObject]]:
    """Yield both versions of each workload, and each replaced pod without a workload together with its successor."""
    for resource in _TEMPLATE_RESOURCES:
        yield from ((name, before, after) for name, before, after in states.changes(resource) if before and after)
    successors = {_origin(pod): name for name, pod in pods.arrived.items()}
    for name, pod in pods.departed.items():
        successor = name if name in pods.arrived else successors.get(_origin(pod))
        # A ReplicaSet can also belong to a custom resource, such as an Argo Rollout.
        has_workload = pod.workload is not None and (
            pod.controller.kind != "ReplicaSet" or states.existed(pod.workload)
        )
        if successor is None or has_workload or pod.controller.kind == "Node":
            continue
        if (before := states.before(name)) and (after := states.after(successor)):
            yield name, before, after


def _find_downgrades(old: Writer, writers: Writers, later: ClusterStates) -> Iterator[_Reversion]:
    for volume, old_images in old.volumes.items():
        for new in writers.newer_on(volume):
            is_successor = new.name == old.name or _origin(new.summary) == _origin(old.summary)
            started = [name for name in new.volumes[volume] if has_started(new.pod, name)]
            started_images = {new.volumes[volume][name] for name in started}
            reversions = _compare(old_images, new.volumes[volume])
            for newer, restored in _only_downgrades(reversions, new.summary.workload or new.name, later):
                # Another application, such as a backup job, has its own images.
                if newer in started_images and (is_successor or _parse(newer).name == _parse(restored).name):
                    yield newer, restored


def _only_downgrades(reversions: Iterable[_Reversion], source: ObjectName, later: ClusterStates) -> list[_Reversion]:
    """In a cluster that was restored to an earlier point, even a new pod can have an image from before the restore point."""
    is_later = not later.has_diverged or later.has_changed(source)
    return [reversion for reversion in reversions if _is_downgrade(reversion, is_later=is_later)]


def _origin(pod: PodSummary) -> object:
    return pod.workload or pod.controller.uid or pod.name


class _WorkloadHistory:
    """Finds the images that may have run in pods that no longer exist."""

    def __init__(self, states: ClusterStates, pods: PodChanges, writers: Writers) -> None:
        self._departed = {pod.workload for pod in pods.departed.values()}
        self._newer_pods: dict[object, list[StoredObject]] = defaultdict(list)
        self._revisions: dict[str, list[ObjectName]] = defaultdict(list)
        self._states = states
        for writer in writers.newer.values():
            self._newer_pods[_origin(writer.summary)].append(writer.pod)
        for name in (*states.changed_names("replicasets"), *states.changed_names("controllerrevisions")):
            self._revisions[f"{name.namespace}/{name.name.rpartition('-')[0]}"].append(name)
        self._jobs: dict[ObjectName, list[ObjectName]] = defaultdict(list)
        for name in (name for name in states.changed_names("jobs") if not states.existed(name)):
            self._jobs[cron_job_of(name)].append(name)

    def unseen_images(self, name: ObjectName, before: StoredObject, after: StoredObject) -> Iterator[Images]:
        if name.resource == "cronjobs":
            yield from self._images_of_runs(name, before, after)
            return
        has_departed = name in self._departed
        is_stopped = name.resource != "daemonsets" and before.body.numbers(*REPLICAS) == (0,)
        had_pods = PodCounts.of(before).ready or before.body.number(STATUS, ObjectField(2, "replicas"))
        if is_stopped or (had_pods and not has_departed):  # No restored pod starts.
            return
        latest = images_of(template_of(after))
        newer_pods = self._newer_pods[name]
        revisions = {
            revision_name: images_of(_revision_template(revision))
            for revision_name in self._revisions[f"{name.namespace}/{name.name}"]
            if (revision := self._states.after(revision_name)) is not None
        }
        if newer_pods:
            may_have_run = not has_departed and any(map(has_started, newer_pods))
        else:  # With `Recreate`, the next ReplicaSet is created only after all old pods are gone.
            may_have_run = not revisions or latest in revisions.values()
        if may_have_run:
            yield latest
        yield from (images for key, images in revisions.items() if images != latest and not self._states.existed(key))

    def _images_of_runs(self, name: ObjectName, before: StoredObject, after: StoredObject) -> Iterator[Images]:
        if before.body.is_true(SPEC, CRON_JOB_SUSPEND):
            return
        jobs = [job for job in map(self._states.after, self._jobs[name]) if job is not None]
        if not jobs and before.body.timestamp(*LAST_SCHEDULE) != after.body.timestamp(*LAST_SCHEDULE):
            yield images_of(template_of(after))
        for job in jobs:
            pods = self._newer_pods[job.uid]
            if not pods or any(map(has_started, pods)):
                yield images_of(template_of(job))


def _revision_template(revision: StoredObject) -> ObjectBody:
    """A ControllerRevision has its template in a JSON patch."""
    body = revision.body
    if revision.kind == "ControllerRevision":
        body = next(body.parts(ObjectField(2, "data")), ObjectBody({}))
        body = body if body.is_json else ObjectBody(json.loads(body.text(ObjectField(1, "raw")) or "{}"))
    return next(body.parts(*TEMPLATE), ObjectBody({}))


def _compare(old: Images, new: Images, *, only: Collection[str] | None = None) -> Iterator[_Reversion]:
    """A container that was renamed is recognized by its image's name, or by its position if all were renamed."""
    added = {_parse(image).name: image for name, image in new.items() if name not in old}
    by_position = dict(zip(old, new.values(), strict=False)) if old.keys().isdisjoint(new) else {}
    for name, image in old.items():
        newer = new.get(name) or added.get(_parse(image).name) or by_position.get(name, image)
        if newer != image and (only is None or name in only):
            yield newer, image


def _is_downgrade(reversion: _Reversion, *, is_later: bool) -> bool:
    """Unless the tags show the order, assume that the image that was deployed later is the newer version."""
    newer, restored = map(_parse, reversion)
    if newer == restored:
        return False
    later, earlier = _VERSION.fullmatch(newer.tag), _VERSION.fullmatch(restored.tag)
    if newer.name != restored.name or later is None or earlier is None or later["variant"] != earlier["variant"]:
        return is_later
    later_numbers, earlier_numbers = ([*map(int, version["numbers"].split("."))] for version in (later, earlier))
    # A shorter tag follows the latest release, so 7 can be higher than 7.0.
    is_floating = later_numbers != earlier_numbers and later_numbers == earlier_numbers[: len(later_numbers)]
    return (is_floating and is_later) or later_numbers > earlier_numbers


def _parse(image: str) -> _Reference:
    match = _REFERENCE.fullmatch(image)
    if match is None:
        return _Reference(image, "", "")
    return _Reference(match["name"], match["tag"] or "latest", match["digest"] or "")


def _describe(reversions: Iterable[_Reversion]) -> str:
    return ", ".join(f"{newer} to {restored}" for newer, restored in sorted(reversions))
