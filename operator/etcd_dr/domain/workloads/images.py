"""Names the images that a restore reverts. An old image can damage data that a newer one has written."""

from __future__ import annotations

import json
import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator

from etcd_dr.domain.objects.body import ObjectBody, ObjectField
from etcd_dr.domain.objects.stored import STATUS, StoredObject
from etcd_dr.domain.workloads.expected import WORKLOAD_RESOURCES, PodCounts
from etcd_dr.domain.workloads.impact import EffectCode
from etcd_dr.domain.workloads.pods import TEMPLATE, PodChanges, has_started, images_of, template_of
from etcd_dr.domain.workloads.states import ClusterStates, Effect, ObjectName
from etcd_dr.domain.workloads.volumes import REPLICAS
from etcd_dr.domain.workloads.writers import Images, Writer, Writers, writing_containers

_REFERENCE = re.compile(r"(?:.*/)?(?P<name>[^:@]*)(?::(?P<tag>[^@]*))?(?:@.*)?", re.DOTALL)
_VERSION = re.compile(r"v?(?P<numbers>[0-9]{1,9}(?:\.[0-9]{1,9})*)(?P<variant>-.*)?")
_Reversion = tuple[str, str]
"""The newer image of a container, and the restored image."""


def check_images(
    states: ClusterStates, pods: PodChanges, writers: Writers, *, ended: Collection[ObjectName]
) -> Iterator[Effect]:
    """`ended` are the restored pods that another rule keeps from starting."""
    downgrades: dict[ObjectName, set[_Reversion]] = defaultdict(set)
    for old in (old for old in writers.restored.values() if old.name not in ended):
        downgrades[old.summary.workload or old.name].update(_find_downgrades(old, writers, states))

    history = _WorkloadHistory(states, pods, writers)
    for name, before, after in _changed_sources(states, pods):
        old_images, new_images = (images_of(s.body if s.kind == "Pod" else template_of(s)) for s in (before, after))
        reversions = set(_compare(old_images, new_images))
        if reversions and name.resource in WORKLOAD_RESOURCES and (containers := writing_containers(before)):
            for images in history.unseen_images(name, before, after):
                downgrades[name].update(filter(_is_downgrade, _compare(old_images, images, only=containers)))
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
    for resource in (*WORKLOAD_RESOURCES, "cronjobs"):
        yield from ((name, before, after) for name, before, after in states.changes(resource) if before and after)
    successors = {pod.controller.uid: name for name, pod in pods.arrived.items() if pod.controller.uid}
    for name, pod in pods.departed.items():
        successor = name if name in pods.arrived else successors.get(pod.controller.uid)
        if successor is None or pod.workload is not None or pod.controller.kind == "Node":
            continue
        if (before := states.before(name)) and (after := states.after(successor)):
            yield name, before, after


def _find_downgrades(old: Writer, writers: Writers, states: ClusterStates) -> Iterator[_Reversion]:
    for volume, old_images in old.volumes.items():
        for new in (new for new in writers.newer_on(volume) if _has_later_template(new, states)):
            is_successor = new.name == old.name or _origin(new) == _origin(old)
            started = [name for name in new.volumes[volume] if has_started(new.pod, name)]
            started_images = {new.volumes[volume][name] for name in started}
            for newer, restored in filter(_is_downgrade, _compare(old_images, new.volumes[volume])):
                # Another application, such as a backup job, has its own images.
                if newer in started_images and (is_successor or _parse(newer)[0] == _parse(restored)[0]):
                    yield newer, restored


def _has_later_template(new: Writer, states: ClusterStates) -> bool:
    """In a cluster that was restored to an earlier point, even a new pod can have an image from before the restore point."""
    return not states.has_diverged or states.has_changed(new.summary.workload or new.name)


def _origin(writer: Writer) -> object:
    return writer.summary.workload or writer.summary.controller.uid or writer.name


class _WorkloadHistory:
    """Finds the images that may have run in pods that no longer exist."""

    def __init__(self, states: ClusterStates, pods: PodChanges, writers: Writers) -> None:
        self._departed = {pod.workload for pod in pods.departed.values()}
        self._newer_pods: dict[ObjectName | None, list[StoredObject]] = defaultdict(list)
        self._revisions: dict[str, list[ObjectName]] = defaultdict(list)
        self._states = states
        for writer in writers.newer.values():
            self._newer_pods[writer.summary.workload].append(writer.pod)
        for name in (*states.changed_names("replicasets"), *states.changed_names("controllerrevisions")):
            self._revisions[f"{name.namespace}/{name.name.rpartition('-')[0]}"].append(name)

    def unseen_images(self, name: ObjectName, before: StoredObject, after: StoredObject) -> Iterator[Images]:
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


def _revision_template(revision: StoredObject) -> ObjectBody:
    """A ControllerRevision has its template in a JSON patch."""
    body = revision.body
    if revision.kind == "ControllerRevision":
        body = next(body.parts(ObjectField(2, "data")), ObjectBody({}))
        body = body if body.is_json else ObjectBody(json.loads(body.text(ObjectField(1, "raw")) or "{}"))
    return next(body.parts(*TEMPLATE), ObjectBody({}))


def _compare(old: Images, new: Images, *, only: Collection[str] | None = None) -> Iterator[_Reversion]:
    if old.keys().isdisjoint(new):  # The containers were renamed.
        new = dict(zip(old, new.values(), strict=False))
    for name, image in old.items():
        if new.get(name, image) != image and (only is None or name in only):
            yield new[name], image


def _is_downgrade(reversion: _Reversion) -> bool:
    """Assume that the later image is the newer version, unless the tags show that it is not."""
    (newer_name, newer_tag), (restored_name, restored_tag) = map(_parse, reversion)
    newer, restored = _VERSION.fullmatch(newer_tag), _VERSION.fullmatch(restored_tag)
    if newer_name != restored_name or newer is None or restored is None or newer["variant"] != restored["variant"]:
        return True
    return [*map(int, newer["numbers"].split("."))] > [*map(int, restored["numbers"].split("."))]


def _parse(image: str) -> tuple[str, str]:
    """Return an image's name without its registry, and its tag."""
    match = _REFERENCE.fullmatch(image)
    return (match["name"], match["tag"] or "") if match else (image, "")


def _describe(reversions: Iterable[_Reversion]) -> str:
    return ", ".join(f"{newer} to {restored}" for newer, restored in sorted(reversions))
