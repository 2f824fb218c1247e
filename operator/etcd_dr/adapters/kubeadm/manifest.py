"""Parses static pod manifests and creates modified copies that make etcd join a cluster.

Container paths are translated to host paths using the pod's hostPath volumes. With kubeadm, /var/lib/etcd has the same
path on the host and in the container. ManifestUnreadable is raised if a manifest cannot be interpreted with certainty.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass, replace
from functools import lru_cache
from pathlib import PurePosixPath
from typing import Any

import yaml

from etcd_dr.adapters.etcd_settings import EtcdSettings
from etcd_dr.adapters.nodes.launch.settings import EtcdStart, find_join_settings, join_problem, resolve_start
from etcd_dr.adapters.nodes.launch.trace import UnreadableHost, trace
from etcd_dr.adapters.nodes.launch.values import UNKNOWN, LaunchCommand, Untraceable
from etcd_dr.domain.nodes.etcd import ConfigFileFault, LaunchConfig, parse_flags
from etcd_dr.domain.nodes.pod_variables import expand_references
from etcd_dr.domain.nodes.probes import liveness_seconds
from etcd_dr.domain.nodes.report import PodManifest
from etcd_dr.domain.yaml_loader import load_yaml
from etcd_dr.domain.yaml_text import dump_yaml

_VERSION = re.compile(r":v?(\d+\.\d+\.\d+)")
_START_DIRECTLY = (
    "Edit the pod manifest so that the container's command starts etcd with a literal --data-dir on a hostPath volume, "
    "and with literal values for --name and the advertised URLs. The kubelet restarts etcd when you save the file."
)


class ManifestUnreadable(ValueError):
    """A pod manifest is invalid or does not run etcd in a supported way.

    `advice` is set if the manifest runs etcd, but its data directory is uncertain.
    """

    def __init__(self, message: str, *, config_fault: ConfigFileFault | None = None, advice: str = "") -> None:
        super().__init__(message)
        self.config_fault = config_fault
        self.advice = advice


@dataclass(frozen=True, slots=True)
class EtcdManifest:
    """The etcd configuration in a static pod manifest.

    `signature` is the command-line flag, as `NAME=VALUE`, that identifies the etcd process. Its value is a path inside
    the container, not on the host.
    """

    launch: LaunchConfig
    signature: str
    program: str
    container: str
    version: str | None
    settings: EtcdSettings


def read_manifest(text: bytes, *, path: str = "", read_config: Callable[[str], bytes] = lambda _: b"") -> EtcdManifest:
    """Parse an etcd pod manifest.

    The `read_config` callback takes the host path of etcd's configuration file, and returns the output of the
    `READ_CONFIG` script for that file.
    """
    pod = _load(text)
    container = _etcd_container(pod)
    start = _resolve(pod, container, read_config, {path: text.decode(errors="replace")})
    if start.launch is None:
        raise ManifestUnreadable(
            f"cannot determine the data directory: {start.settings.unknown_reason}",
            config_fault=start.settings.config_fault,
            advice="Restore or correct etcd's --config-file on the node.",
        )
    version_match = _VERSION.search(str(container.get("image", "")))
    problem = join_problem(_etcd_command(container), UnreadableHost(), start.settings)
    return EtcdManifest(
        launch=replace(start.launch, liveness_seconds=liveness_seconds(container), problem=problem),
        signature=_signature(start.settings),
        program=start.command.name,
        container=str(container.get("name", "etcd")),
        version=version_match[1] if version_match else None,
        settings=start.settings,
    )


def _resolve(
    pod: dict[str, Any], container: dict[str, Any], read_config: Callable[[str], bytes], files: Mapping[str, str]
) -> EtcdStart:
    def to_host_path(command: LaunchCommand, path: str) -> str:
        path = command.absolute(path)
        return path if UNKNOWN in path else _to_host_path(pod, container, path)

    command = _etcd_command(container)
    try:
        traced = trace(command, UnreadableHost())
        return resolve_start(traced, read_config=read_config, files=files, host_path=to_host_path)
    except (Untraceable, ManifestUnreadable) as error:
        raise ManifestUnreadable(str(error), advice=_START_DIRECTLY) from error


def _signature(settings: EtcdSettings) -> str:
    """Return a flag that identifies the process. A setting from a variable is not on the command line."""
    flags = settings.flags
    names = ("config-file", "data-dir", "listen-peer-urls", "name")
    return next((f"{name}={flags[name]}" for name in names if name in flags), "")


def host_path(text: bytes, path: str) -> str:
    """Return the path on the node of a path in the pod's container, or an empty string if it is not on a hostPath."""
    with suppress(ManifestUnreadable):
        pod = _load(text)
        return _to_host_path(pod, _containers(pod)[0], path) if path else ""
    return ""


def manifest_for_join(text: bytes, members: Mapping[str, Sequence[str]]) -> bytes:
    pod = deepcopy(_load(text))
    container = _etcd_container(pod)
    command = _etcd_command(container)
    settings = _resolve(pod, container, lambda _: b"", {}).settings
    problem = join_problem(command, UnreadableHost(), settings)
    join_settings = find_join_settings(command, UnreadableHost(), settings, members)
    if problem or join_settings is None:
        raise ManifestUnreadable(problem)
    # The new flags must come last to take precedence, and Kubernetes appends `args` to `command`.
    field = "args" if container.get("args") else "command"
    container[field] = [*container[field], *join_settings.flags]
    for name, value in join_settings.environment.items():
        entries = container.get("env") or []
        if all(entry.get("name") != name for entry in entries):
            entries = [*entries, {"name": name}]
        container["env"] = [{"name": name, "value": value} if entry.get("name") == name else entry for entry in entries]
    return dump_yaml(pod).encode()


def container_and_program(text: bytes) -> tuple[str, str]:
    pod = _load(text)
    container = _containers(pod)[0]
    return str(container.get("name", "")), PurePosixPath(_command(container)[0]).name


def describe_pod(file: str, text: bytes) -> PodManifest:
    try:
        pod = _load(text)
        container = _containers(pod)[0]
    except ManifestUnreadable as error:
        return PodManifest(file, problem=str(error))
    words = _command_and_args(container)
    metadata = pod.get("metadata")
    manifest = PodManifest(
        file,
        pod=str(metadata.get("name", "")) if isinstance(metadata, dict) else "",
        program=PurePosixPath(words[0]).name if words else "",
        image=str(container.get("image", "")),
        settings=parse_flags(words[1:]),
    )
    if manifest.is_etcd:
        with suppress(ManifestUnreadable):
            return replace(manifest, data_dir=read_manifest(text).launch.data_dir)
    return manifest


@lru_cache(maxsize=64)
def _load(text: bytes) -> dict[str, Any]:
    """Parse a pod manifest. Callers must not modify the result.

    Results are cached, because parsing takes as long as fetching the manifest from the node.
    """
    try:
        pod = load_yaml(text)
    except yaml.YAMLError as error:
        raise ManifestUnreadable(f"the pod manifest is not valid YAML: {str(error).splitlines()[0]}") from error
    if not isinstance(pod, dict) or pod.get("kind") != "Pod":
        raise ManifestUnreadable("the file does not define a Pod")
    return pod


def _containers(pod: dict[str, Any]) -> list[dict[str, Any]]:
    spec = pod.get("spec")
    containers = spec.get("containers") if isinstance(spec, dict) else None
    if (
        not isinstance(containers, list)
        or not all(isinstance(container, dict) for container in containers)
        or not containers
    ):
        raise ManifestUnreadable("the pod manifest has no containers")
    return containers


def _etcd_container(pod: dict[str, Any]) -> dict[str, Any]:
    for container in _containers(pod):
        words = _command_and_args(container)
        if container.get("name") == "etcd" or (words and PurePosixPath(words[0]).name == "etcd"):
            return container
    raise ManifestUnreadable("the pod manifest has no container named etcd")


def _command(container: dict[str, Any]) -> list[str]:
    words = _command_and_args(container)
    if not words:
        raise ManifestUnreadable("the pod manifest does not specify a command for the container")
    if PurePosixPath(words[0]).name in ("sh", "bash", "ash", "dash"):
        raise ManifestUnreadable("the pod manifest runs the container's command through a shell")
    return words


def _command_and_args(container: dict[str, Any]) -> list[str]:
    return [str(word) for part in ("command", "args") for word in (container.get(part) or [])]


def _etcd_command(container: dict[str, Any]) -> LaunchCommand:
    environment: dict[str, str] = {}
    for entry in container.get("env") or []:
        if isinstance(entry, dict) and "name" in entry:
            value = UNKNOWN if "valueFrom" in entry else str(entry.get("value", ""))
            environment[str(entry["name"])] = expand_references(value, environment)
    words = [expand_references(word, environment) for word in _command_and_args(container)]
    if not words:
        raise ManifestUnreadable("the pod manifest does not specify a command for the container")
    if words[0].startswith("-"):  # flags for the image's entrypoint
        words.insert(0, "etcd")
    return LaunchCommand(tuple(words), environment, str(container.get("workingDir") or UNKNOWN))


def _to_host_path(pod: dict[str, Any], container: dict[str, Any], path: str) -> str:
    volumes = {
        volume.get("name"): volume.get("hostPath", {}).get("path")
        for volume in pod["spec"].get("volumes") or []
        if isinstance(volume, dict)
    }
    mounts = [
        (PurePosixPath(str(mount["mountPath"])), volumes.get(mount.get("name")), str(mount.get("subPath") or ""))
        for mount in container.get("volumeMounts") or []
        if isinstance(mount, dict) and "mountPath" in mount
    ]
    container_path = PurePosixPath(path)
    for mount_path, source, sub_path in sorted(mounts, key=lambda mount: len(mount[0].parts), reverse=True):
        if container_path.is_relative_to(mount_path):
            if source is None:
                raise ManifestUnreadable(f"the pod manifest stores {path} on a volume that is not a hostPath volume")
            return str(PurePosixPath(source) / sub_path / container_path.relative_to(mount_path))
    raise ManifestUnreadable(f"{path} is not on a volume, so it is in the container's ephemeral file system")
