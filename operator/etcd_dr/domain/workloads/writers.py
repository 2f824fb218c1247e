"""Finds the pods that write to data that outlives them, and identifies that data across two states."""

from __future__ import annotations

import json
import posixpath
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from etcd_dr.domain.objects.body import ObjectBody, ObjectField
from etcd_dr.domain.objects.stored import ANNOTATIONS, METADATA, NAME, SPEC, StoredObject
from etcd_dr.domain.protobuf import iter_fields
from etcd_dr.domain.workloads.pods import (
    CONFIG_CHECKSUM,
    CONTAINER_LISTS,
    IMAGE,
    NODE_NAME,
    VOLUMES,
    PodSummary,
    has_finished,
    template_of,
)
from etcd_dr.domain.workloads.states import ClusterStates, ObjectName
from etcd_dr.domain.workloads.volumes import CLAIM_TEMPLATES, REPLICAS, VOLUME_NAME

MOUNTS = ObjectField(9, "volumeMounts")
STRATEGY = (SPEC, ObjectField(4, "strategy"), ObjectField(1, "type"))
"""The strategy of a Deployment."""
_CLAIM = "persistentVolumeClaim"
_HOST_PATH = "hostPath"
_SOURCES = {
    # The name and number of each field of VolumeSource that has lasting data, and the number of its `readOnly`.
    _HOST_PATH: (1, 0),
    "gcePersistentDisk": (3, 4),
    "awsElasticBlockStore": (4, 4),
    "nfs": (7, 3),
    "iscsi": (8, 6),
    "glusterfs": (9, 3),
    _CLAIM: (10, 2),
    "rbd": (11, 8),
    "flexVolume": (12, 4),
    "cinder": (13, 3),
    "cephfs": (14, 6),
    "fc": (17, 4),
    "azureFile": (18, 3),
    "vsphereVolume": (20, 0),
    "azureDisk": (22, 5),
    "portworxVolume": (24, 3),
    "csi": (28, 2),
}
_KINDS_BY_NUMBER = {number: kind for kind, (number, _) in _SOURCES.items()}
_MAX_WRITERS = 3
"""An application can have a backup job or a helper next to it. A volume with more writers is shared by design."""
_TIME_ZONE_FILES = ("/etc/localtime", "/etc/timezone", "/usr/share/zoneinfo")
_SYSTEM_DIRECTORIES = (
    *("/boot", "/dev", "/etc", "/lib", "/opt/cni", "/proc", "/run", "/sys", "/usr", "/var/log", "/var/run"),
    *("/var/lib/cni", "/var/lib/containerd", "/var/lib/docker", "/var/lib/kubelet"),
)


class Volume(NamedTuple):
    """Identifies data. `place` is the Node or the pod to which it belongs, or None if every pod gets the same data."""

    kind: str
    source: str
    sub_path: str = ""
    place: str | None = None


Images = dict[str, str]
"""Images by the name of their container."""


@dataclass(frozen=True, slots=True)
class Writer:
    """A pod with writable volumes, and the containers that write to each.

    `exclusive` are the volumes that it would damage together with a second writer, and where Kubernetes allows one.
    """

    pod: StoredObject
    summary: PodSummary
    volumes: Mapping[Volume, Images]
    exclusive: frozenset[Volume]

    @property
    def name(self) -> ObjectName:
        return self.summary.name


class Writers:
    """The pods with writable volumes that have changed. Volumes that several versions share by design are omitted.

    Attributes:
        restored: The unfinished pods of the restore point.
        newer: The pods of the newer state, including finished ones.
    """

    def __init__(self, states: ClusterStates) -> None:
        self.restored: dict[ObjectName, Writer] = {}
        self.newer: dict[ObjectName, Writer] = {}
        self._states = states
        self._newer_by_volume: dict[Volume, list[Writer]] = defaultdict(list)
        for name, before, after in states.changes("pods"):
            if before is not None and not has_finished(before) and (writer := self._read(name, before, is_newer=False)):
                self.restored[name] = writer
            if after is not None and (writer := self._read(name, after, is_newer=True)):
                self.newer[name] = writer
                for volume in writer.volumes:
                    self._newer_by_volume[volume].append(writer)
        for writers in (self.restored, self.newer):
            running = (writer for writer in writers.values() if writer.summary.node and not has_finished(writer.pod))
            for volume, count in Counter(volume for writer in running for volume in writer.volumes).items():
                if count > _MAX_WRITERS:
                    self._newer_by_volume.pop(volume, None)

    def newer_on(self, volume: Volume) -> list[Writer]:
        return self._newer_by_volume.get(volume, [])

    def _read(self, name: ObjectName, pod: StoredObject, *, is_newer: bool) -> Writer | None:
        if not any(_lasting_sources(pod.body)):
            return None
        controller = pod.controller
        if controller is not None and (controller.group, controller.kind) == ("", "Node"):  # A static pod's mirror.
            return None
        is_daemon = controller is not None and controller.kind == "DaemonSet"
        written = _written_volumes(pod.body, name, is_daemon=is_daemon)
        if not written:
            return None
        summary = PodSummary.of(name, pod)
        workload = self._states.before(summary.workload) if summary.workload is not None and not is_newer else None
        shared = _shared_volumes(workload) if workload is not None else ()
        omitted = shared if workload is not None and _mixes_versions(workload) else ()
        volumes = {}
        exclusive = set()
        for volume in (volume for volume in written if volume not in omitted):
            resolved, is_guarded = self._resolve(volume, name.namespace, is_newer=is_newer)
            volumes[resolved] = written[volume]
            if not is_guarded and volume not in shared:
                exclusive.add(resolved)
        return Writer(pod, summary, volumes, frozenset(exclusive))

    def _resolve(self, volume: Volume, namespace: str, *, is_newer: bool) -> tuple[Volume, bool]:
        """Replace a claim with its PersistentVolume, and return whether Kubernetes limits it to one pod."""
        if volume.kind != _CLAIM:
            return volume, False
        name = ObjectName("persistentvolumeclaims", namespace, volume.source)
        claim = self._states.before(name)
        if is_newer and (newer := self._states.after(name)) is not None and (claim is None or claim.uid != newer.uid):
            claim = newer
        body = claim.body if claim is not None else ObjectBody({})
        source = body.text(*VOLUME_NAME) or f"{namespace}/{name.name}"
        return volume._replace(source=source), "ReadWriteOncePod" in body.texts(SPEC, ObjectField(1, "accessModes"))


def writing_containers(workload: StoredObject) -> set[str]:
    """Return the containers of a workload's template that write to a volume that its versions do not share."""
    shared = _shared_volumes(workload) if _mixes_versions(workload) else ()
    return {name for volume, images in _template_volumes(workload).items() if volume not in shared for name in images}


def _mixes_versions(workload: StoredObject) -> bool:
    """Return whether old and new replicas run together during a rollout."""
    return workload.kind != "Deployment" or workload.body.text(*STRATEGY) != "Recreate"


def _shared_volumes(workload: StoredObject) -> set[Volume]:
    has_replicas = workload.kind == "DaemonSet" or (workload.kind != "CronJob" and workload.body.number(*REPLICAS) > 1)
    return {volume for volume in _template_volumes(workload) if volume.place is None} if has_replicas else set()


def _template_volumes(workload: StoredObject) -> dict[Volume, Images]:
    template = template_of(workload)
    name = ObjectName("pods", workload.namespace, "")
    volumes = _written_volumes(template, name, is_daemon=workload.kind == "DaemonSet")
    for claim in workload.body.texts(*CLAIM_TEMPLATES, METADATA, NAME) if workload.kind == "StatefulSet" else ():
        volumes |= _mounted_parts(Volume(_CLAIM, claim, place=""), claim, template, pod_name="")
    return volumes


def _written_volumes(pod: ObjectBody, name: ObjectName, *, is_daemon: bool) -> dict[Volume, Images]:
    """Return the volumes of a pod or a template. etcd-dr's own pods have none, because its store allows several writers."""
    sources = dict(_lasting_sources(pod))
    if not sources or CONFIG_CHECKSUM in pod.entries(METADATA, ANNOTATIONS):
        return {}
    paths = [volume.source for volume in sources.values() if volume.kind == _HOST_PATH]
    is_node_agent = name.namespace == "kube-system" or (is_daemon and _is_node_agent(pod, paths))
    volumes: dict[Volume, Images] = {}
    for volume_name, volume in sources.items():
        if volume.kind != _HOST_PATH or not (is_node_agent or _is_system_path(volume.source)):
            volumes |= _mounted_parts(volume, volume_name, pod, pod_name=name.name)
    return volumes


def _lasting_sources(pod: ObjectBody) -> Iterator[tuple[str, Volume]]:
    for entry in pod.parts(SPEC, VOLUMES):
        fields = entry if entry.is_json else next(entry.parts(ObjectField(2, "volumeSource")), entry.empty())
        kinds = fields.content if fields.is_json else (_KINDS_BY_NUMBER.get(n) for n, _ in iter_fields(fields.content))
        for kind in (kind for kind in kinds if kind in _SOURCES):
            number, read_only_number = _SOURCES[kind]
            source = next(fields.parts(ObjectField(number, kind)), None)
            if source is not None and not source.is_true(ObjectField(read_only_number, "readOnly")):
                yield entry.text(NAME), _identify(kind, source, node=pod.text(*NODE_NAME))


def _identify(kind: str, source: ObjectBody, *, node: str) -> Volume:
    if kind == _CLAIM:
        return Volume(kind, source.text(ObjectField(1, "claimName")))
    if kind == _HOST_PATH:
        return Volume(kind, posixpath.normpath(source.text(ObjectField(1, "path"))), place=node)
    return Volume(kind, json.dumps(source.content, sort_keys=True) if source.is_json else source.content.hex())


def _mounted_parts(volume: Volume, name: str, pod: ObjectBody, *, pod_name: str) -> dict[Volume, Images]:
    """If no container lists the volume, assume that all of them write to it."""
    containers = [container for field in CONTAINER_LISTS for container in pod.parts(SPEC, field)]
    parts: dict[Volume, Images] = defaultdict(dict)
    is_listed = False
    for container in containers:
        for mount in (*container.parts(MOUNTS), *container.parts(ObjectField(21, "volumeDevices"))):
            if mount.text(NAME) != name:
                continue
            is_listed = True
            if mount.is_true(ObjectField(2, "readOnly")):
                continue
            part = volume._replace(sub_path=mount.text(ObjectField(4, "subPath")))
            if expression := mount.text(ObjectField(6, "subPathExpr")):  # It usually contains the pod's name.
                part = volume._replace(sub_path=expression, place=f"{volume.place}/{pod_name}")
            parts[part][container.text(NAME)] = container.text(IMAGE)
    return parts if is_listed else {volume: {container.text(NAME): container.text(IMAGE) for container in containers}}


def _is_node_agent(pod: ObjectBody, host_paths: list[str]) -> bool:
    """Recognize network and storage plugins, log shippers and the like. Their directories hold no application data."""
    return (
        pod.is_true(SPEC, ObjectField(11, "hostNetwork"))
        or pod.text(SPEC, ObjectField(24, "priorityClassName")).startswith("system-")
        or any(_is_system_path(path) and path not in _TIME_ZONE_FILES for path in host_paths)
    )


def _is_system_path(path: str) -> bool:
    return path == "/" or any(f"{path}/".startswith(f"{directory}/") for directory in _SYSTEM_DIRECTORIES)
