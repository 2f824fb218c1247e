"""Chooses the static pod manifests that give a node the control plane of a restore point.

Changing only the images would not work: each release has other flags, and `kubeadm upgrade` discards manual edits. The
first of these sources that has the right version is used:

1. The copy that kubeadm saved on the node during an upgrade after the restore point.
2. The node's manifest in the snapshot's control-plane files. The operator stores the manifests of only one node.
3. The node's mirror pod in the data.
4. The manifest or the mirror pod of another node, if this node joined later.

The manifest then gets the node's current address and the settings on which the rest of the plan is based.
"""

from __future__ import annotations

import hashlib
import posixpath
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import yaml

from etcd_dr.domain.kubeadm.settings import replace_address
from etcd_dr.domain.members.urls import url_host_port
from etcd_dr.domain.nodes.installation import Installation
from etcd_dr.domain.nodes.kubernetes_paths import CONTROL_PLANE_COMPONENTS
from etcd_dr.domain.nodes.pod_spec import PodSpec
from etcd_dr.domain.objects.components import ClusterComponents
from etcd_dr.domain.objects.pod_spec import with_stored_fields
from etcd_dr.domain.recovery.checks.restored_control_plane import ETCD, RestoredControlPlane
from etcd_dr.domain.recovery.plan import API_SERVER
from etcd_dr.domain.snapshots.static_pod_files import is_below
from etcd_dr.domain.yaml_loader import load_yaml
from etcd_dr.errors import NothingPossible

_DATA_FLAGS = ("data-dir", "wal-dir", "config-file")
_PLANNED_FLAGS = (
    *_DATA_FLAGS,
    *("name", "initial-advertise-peer-urls", "listen-peer-urls", "advertise-client-urls", "force-new-cluster"),
    "etcd-servers",
)


@dataclass(frozen=True, slots=True)
class FormerManifest:
    """A manifest for a node. `source` describes where it comes from, and is empty if the current one is kept."""

    body: bytes = field(repr=False)
    source: str = ""

    @property
    def digest(self) -> str:
        return hashlib.sha256(self.body).hexdigest()

    @property
    def pod(self) -> PodSpec:
        return PodSpec(load_yaml(self.body)["spec"])


@dataclass(frozen=True, slots=True)
class _Source:
    description: str
    address: str
    files: Mapping[str, bytes]
    is_own: bool


def choose_manifests(
    node: str, paths: Sequence[str], installation: Installation, restored: RestoredControlPlane
) -> dict[str, FormerManifest]:
    """Return a manifest for each of the node's `paths`. Raises NothingPossible if one is not available."""
    current = {path: installation.files.get(path, b"") for path in paths}
    pods = {path: pod for path, body in current.items() if (pod := PodSpec.parse(body)) is not None}
    if unusable := [path for path in paths if path not in pods or pods[path].program not in CONTROL_PLANE_COMPONENTS]:
        raise NothingPossible(f"{unusable[0]} on {node} is invalid, or does not start its component directly")
    chosen = {path: FormerManifest(body) for path, body in current.items()}
    address = advertised_address(current)
    names = (node, address)
    outdated = {path for path, pod in pods.items() if not restored.has_version(pod.program, pod.version, on=names)}
    if not outdated:
        return chosen

    in_snapshot = sorted(_snapshot_sources(node, current, restored), key=lambda source: not source.is_own)
    for path, pod in pods.items():
        backups = reversed(installation.backups_of(path, since=restored.at))
        sources = [_Source(posixpath.dirname(old.path), address, {path: old.body}, is_own=True) for old in backups]
        # kubeadm also rewrites a manifest whose image stays the same, but only a backup shows that it has done so.
        for source in (*sources, *in_snapshot) if path in outdated else sources:
            old = PodSpec.parse(source.files.get(path, b""))
            if (
                old is not None
                and old.program == pod.program
                and restored.has_version(old.program, old.version, on=names)
            ):
                text = replace_address(
                    source.files[path].decode(errors="replace"), source.address, address or source.address
                )
                body = _with_planned_settings(text.encode(), pod, is_own=source.is_own)
                chosen[path] = FormerManifest(body, "" if body == current[path] else source.description)
                break
        if path in outdated and not chosen[path].source:
            raise NothingPossible(f"neither {node} nor the snapshot has a manifest for the old {pod.program}")
    return chosen


def advertised_address(files: Mapping[str, bytes]) -> str:
    """Return the address in the manifests among a node's files, or an empty string."""
    manifests = (PodSpec.parse(body) for path, body in files.items() if path.endswith((".yaml", ".yml", ".json")))
    pods = {pod.program: pod for pod in manifests if pod is not None}
    if API_SERVER in pods and (address := pods[API_SERVER].flag_value("advertise-address")):
        return address
    return url_host_port(pods[ETCD].flag_value("initial-advertise-peer-urls"))[0] if ETCD in pods else ""


def is_same_node(node: str, address: str, *, origin: str, origin_address: str) -> bool:
    return origin == node or (bool(address) and origin_address == address)


def _snapshot_sources(node: str, current: Mapping[str, bytes], restored: RestoredControlPlane) -> Iterator[_Source]:
    address = advertised_address(current)
    kinds = {
        "control-plane files": restored.stored_files(),
        "mirror pods": _manifests_from_mirror_pods(current, restored.components),
    }
    for kind, by_origin in kinds.items():
        for origin, files in sorted(by_origin.items()):
            old_address = advertised_address(files)
            if is_same_node(node, address, origin=origin, origin_address=old_address):
                yield _Source(f"the snapshot's {kind}", old_address, files, is_own=True)
            elif address and old_address:
                yield _Source(f"the {kind} of another node ({old_address})", old_address, files, is_own=False)


def _manifests_from_mirror_pods(
    current: Mapping[str, bytes], components: ClusterComponents
) -> dict[str, dict[str, bytes]]:
    by_node: dict[str, dict[str, bytes]] = {}
    for path, body in current.items():
        document = load_yaml(body)
        program = PodSpec(document["spec"]).program
        for mirror in components.pods:
            if mirror.component == program and (spec := with_stored_fields(document["spec"], mirror.spec)):
                by_node.setdefault(mirror.node, {})[path] = yaml.safe_dump({**document, "spec": spec}).encode()
    return by_node


def _with_planned_settings(body: bytes, current: PodSpec, *, is_own: bool) -> bytes:
    """Keep the member's identity and the location of its data, which a manual restore may have changed."""
    document = load_yaml(body)
    spec = document["spec"]
    container = spec["containers"][0]
    old = PodSpec(spec)
    names = _PLANNED_FLAGS if is_own else (*_PLANNED_FLAGS, "initial-cluster", "initial-cluster-state")
    changed = {name: current.flags.get(name, []) for name in names if old.flags.get(name) != current.flags.get(name)}
    if changed:
        container["command"] = [old.command[0], *(word for words in (old.flags | changed).values() for word in words)]
        container.pop("args", None)

    volumes = {volume["name"]: volume for volume in current.spec.get("volumes") or ()}
    data_paths = [*filter(None, map(current.flag_value, _DATA_FLAGS))]
    for mount in current.container.get("volumeMounts") or ():
        if mount["name"] in volumes and any(is_below(path, mount["mountPath"]) for path in data_paths):
            _put(container.setdefault("volumeMounts", []), mount, keys=("name", "mountPath"))
            _put(spec.setdefault("volumes", []), volumes[mount["name"]], keys=("name",))
    return body if document == load_yaml(body) else yaml.safe_dump(document).encode()


def _put(entries: list[Mapping[str, Any]], entry: Mapping[str, Any], *, keys: Sequence[str]) -> None:
    """Add an entry in place of those that have the same value for any of the keys."""
    if entry not in entries:
        entries[:] = [*(other for other in entries if all(other.get(key) != entry[key] for key in keys)), entry]
