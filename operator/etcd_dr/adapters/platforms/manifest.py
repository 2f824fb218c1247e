"""A static pod's manifest: what it starts, where its data lies on the host, and a copy that joins a cluster.

- etcd sees the container's paths, and the host's follow from the hostPath volumes (kubeadm mounts /var/lib/etcd under
  its own name).
- The original is never edited: `joining` returns a copy.
- Nothing is guessed: what cannot be understood is ManifestUnreadable, with the reason.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from copy import deepcopy
from dataclasses import dataclass, replace
from functools import lru_cache
from pathlib import PurePosixPath
from typing import Any

import yaml

from etcd_dr.adapters.platforms.settings import ConfigFile, EtcdSettings
from etcd_dr.domain.nodes.etcd import ConfigFault, Launch, parse_flags
from etcd_dr.domain.nodes.probes import liveness_seconds
from etcd_dr.domain.nodes.report import PodManifest
from etcd_dr.domain.yaml_text import yaml_text

_VERSION = re.compile(r":v?(\d+\.\d+\.\d+)")


class ManifestUnreadable(ValueError):
    """It is not the manifest of a pod that runs etcd; the text says why. `config_fault`: its
    --config-file tells nothing."""

    def __init__(self, why: str, *, config_fault: ConfigFault | None = None) -> None:
        super().__init__(why)
        self.config_fault = config_fault


@dataclass(frozen=True, slots=True)
class EtcdManifest:
    """`signature` is the flag that its process is known by, with the container's own names for files."""

    launch: Launch
    signature: str
    program: str
    container: str
    version: str | None


def read_manifest(text: bytes, *, path: str = "", read_config: Callable[[str], bytes] = lambda _: b"") -> EtcdManifest:
    """Return what a manifest starts; `path` is where it lies. `read_config` returns what READ_CONFIG
    prints of a host's file.

    Raises ManifestUnreadable.
    """
    pod = _load(text)
    container = _etcd_container(pod)
    command = _command(container)
    settings = EtcdSettings(command[1:], _environment(container))
    files = {path: text.decode(errors="replace")}
    if settings.config_file:
        there = _on_host(pod, container, settings.config_file)
        config = ConfigFile.told(there, read_config(there))
        settings = replace(settings, config=config)
        files[there] = config.text
    if not settings.knows_data_dir:
        raise ManifestUnreadable(
            f"cannot determine the data directory: {settings.why_unknown}", config_fault=settings.config_fault
        )
    inside = settings.launch()
    found = _VERSION.search(str(container.get("image", "")))
    launch = settings.launch(
        data_dir=_on_host(pod, container, inside.data_dir),
        wal_dir=_on_host(pod, container, inside.wal_dir) if inside.wal_dir else None,
        files=files,
    )
    return EtcdManifest(
        launch=replace(launch, liveness_seconds=liveness_seconds(container)),
        signature=settings.signature,
        program=PurePosixPath(command[0]).name,
        container=str(container.get("name", "etcd")),
        version=found[1] if found else None,
    )


def host_path(text: bytes, path: str) -> str:
    """Return the host path of a file in the pod's first container. Raises ManifestUnreadable if it has none."""
    pod = _load(text)
    return _on_host(pod, _containers(pod)[0], path)


def joining(text: bytes, members: Mapping[str, Sequence[str]]) -> bytes:
    """Return a copy of the manifest with which etcd joins these members. Raises ManifestUnreadable."""
    pod = deepcopy(_load(text))
    container = _etcd_container(pod)
    settings = EtcdSettings(_command(container)[1:], _environment(container))
    if settings.problem:
        raise ManifestUnreadable(settings.problem)
    how = settings.joining(members)
    # Arguments follow the command, so flags added to them are the last ones (Kubernetes, container command and args).
    where = "args" if container.get("args") else "command"
    container[where] = [*container[where], *how.flags]
    for entry in container.get("env") or []:
        if entry.get("name") in how.environment:
            entry["value"] = how.environment[entry["name"]]
    return yaml_text(pod).encode()


def program_of(text: bytes) -> tuple[str, str]:
    """Return the name of the first container of a pod and of the program that it runs. Raises ManifestUnreadable."""
    pod = _load(text)
    container = _containers(pod)[0]
    return str(container.get("name", "")), PurePosixPath(_command(container)[0]).name


def describe_pod(file: str, text: bytes) -> PodManifest:
    """Return what the first container of any pod runs, or why that cannot be read."""
    try:
        pod = _load(text)
        container = _containers(pod)[0]
    except ManifestUnreadable as error:
        return PodManifest(file, problem=str(error))
    words = _words(container)
    metadata = pod.get("metadata")
    return PodManifest(
        file,
        pod=str(metadata.get("name", "")) if isinstance(metadata, dict) else "",
        program=PurePosixPath(words[0]).name if words else "",
        image=str(container.get("image", "")),
        settings=parse_flags(words[1:]),
    )


@lru_cache(maxsize=64)
def _load(text: bytes) -> dict[str, Any]:
    """Return the pod, which callers share and must not change. Parsing takes as long as fetching it from its node."""
    try:
        pod = yaml.safe_load(text)
    except (yaml.YAMLError, UnicodeDecodeError) as error:
        raise ManifestUnreadable(f"the pod manifest is not valid YAML: {str(error).splitlines()[0]}") from error
    if not isinstance(pod, dict) or pod.get("kind") != "Pod":
        raise ManifestUnreadable("the file does not define a Pod")
    return pod


def _containers(pod: dict[str, Any]) -> list[dict[str, Any]]:
    spec = pod.get("spec")
    found = spec.get("containers") if isinstance(spec, dict) else None
    if not isinstance(found, list) or not all(isinstance(each, dict) for each in found) or not found:
        raise ManifestUnreadable("the pod manifest has no containers")
    return found


def _etcd_container(pod: dict[str, Any]) -> dict[str, Any]:
    for container in _containers(pod):
        words = _words(container)
        if container.get("name") == "etcd" or (words and PurePosixPath(words[0]).name == "etcd"):
            return container
    raise ManifestUnreadable("the pod manifest has no container named etcd")


def _command(container: dict[str, Any]) -> list[str]:
    words = _words(container)
    if not words:
        raise ManifestUnreadable("the pod manifest does not specify a command for the container")
    if PurePosixPath(words[0]).name in ("sh", "bash", "ash", "dash"):
        raise ManifestUnreadable("the pod manifest runs the container's command through a shell")
    return words


def _words(container: dict[str, Any]) -> list[str]:
    return [str(word) for part in ("command", "args") for word in (container.get(part) or [])]


def _environment(container: dict[str, Any]) -> dict[str, str]:
    entries = container.get("env") or []
    return {
        str(entry["name"]): str(entry["value"])
        for entry in entries
        if isinstance(entry, dict) and "name" in entry and "value" in entry
    }


def _on_host(pod: dict[str, Any], container: dict[str, Any], path: str) -> str:
    """Return the host's name of a path in the container; the longest mount that holds it counts."""
    volumes = {
        each.get("name"): each.get("hostPath", {}).get("path")
        for each in pod["spec"].get("volumes") or []
        if isinstance(each, dict)
    }
    mounts = [
        (PurePosixPath(str(mount["mountPath"])), volumes.get(mount.get("name")), str(mount.get("subPath") or ""))
        for mount in container.get("volumeMounts") or []
        if isinstance(mount, dict) and "mountPath" in mount
    ]
    inside = PurePosixPath(path)
    for at, source, below in sorted(mounts, key=lambda mount: len(mount[0].parts), reverse=True):
        if inside.is_relative_to(at):
            if source is None:
                raise ManifestUnreadable(f"the pod manifest stores {path} on a volume that is not a hostPath volume")
            return str(PurePosixPath(source) / below / inside.relative_to(at))
    raise ManifestUnreadable(f"{path} is not on a volume, so it is in the container's ephemeral file system")
