"""Describes the files that a wipe of a node's EPHEMERAL partition would delete permanently.

The node's file system decides what is at risk, because applications also keep data in hostPath volumes, which have no
PersistentVolume. Every file counts, unless it is in a directory that the node fills again by itself.
"""

from __future__ import annotations

import hashlib
import posixpath
from collections.abc import Collection, Mapping
from dataclasses import dataclass

from etcd_dr.domain.objects.body import ObjectField
from etcd_dr.domain.objects.stored import SPEC, StoredObject
from etcd_dr.domain.recovery.checks.risks import Risk
from etcd_dr.domain.talos.checks import LOCAL_VOLUMES
from etcd_dr.domain.text import escape_unprintable, format_count
from etcd_dr.domain.workloads.volumes import claim_of, volume_source
from etcd_dr.hints import ShellCommand, hint

EPHEMERAL_ROOTS = ("/var", "/opt")
"""EPHEMERAL is mounted on /var, and has the changes to the overlay on /opt (constants.go, Overlays)."""
SHARED_DIRECTORIES = frozenset({"/var/lib", "/var/mnt"})
"""Their entries are unrelated to each other, so each entry is reported separately."""
_TALOS_DIRECTORIES = (
    *("/var/lib/containerd", "/var/lib/etcd", "/var/lib/kubelet", "/var/lib/kube-proxy"),
    *("/var/lock", "/var/log", "/var/run", "/var/system", "/opt/containerd"),
)
_POD_NETWORK_DIRECTORIES = ("/opt/cni", "/var/lib/cni", "/var/lib/calico", "/var/lib/cilium", "/var/lib/kube-router")
_RECREATED_DIRECTORIES = frozenset({*_TALOS_DIRECTORIES, *_POD_NETWORK_DIRECTORIES})
_UPLOAD_PREFIX = "/var/lib/etcd.snapshot"
_PATH = ObjectField(1, "path")
_NODE_NAMES = (
    SPEC,
    ObjectField(9, "nodeAffinity"),
    ObjectField(1, "required"),
    ObjectField(1, "nodeSelectorTerms"),
    ObjectField(1, "matchExpressions"),
    ObjectField(3, "values"),
)


@dataclass(frozen=True, slots=True)
class LocalVolume:
    """A PersistentVolume of type `hostPath` or `local`. `hosts` has the values of its node affinity."""

    path: str
    description: str
    hosts: tuple[str, ...] = ()


def parse_local_volume(volume: StoredObject) -> LocalVolume | None:
    body = volume.body
    source = volume_source(volume)
    path = body.text(*source, ObjectField(3, "hostPath"), _PATH) or body.text(*source, ObjectField(20, "local"), _PATH)
    path = posixpath.normpath(path)
    if path in _RECREATED_DIRECTORIES or not any(path.startswith(f"{root}/") for root in EPHEMERAL_ROOTS):
        return None
    claim = claim_of(volume)
    description = f"claim {claim.namespace}/{claim.name}" if claim.name else f"PersistentVolume {volume.name}"
    return LocalVolume(path, description, body.texts(*_NODE_NAMES))


def parent_directories(path: str) -> list[str]:
    """Return `/var` and `/var/lib` for `/var/lib/etcd`."""
    names = path.split("/")
    return ["/".join(names[:count]) for count in range(2, len(names))]


def is_recreated(path: str) -> bool:
    return path.startswith(_UPLOAD_PREFIX) or not _RECREATED_DIRECTORIES.isdisjoint([*parent_directories(path), path])


def describe_owners(path: str, volumes: Collection[LocalVolume], *, host: str) -> str:
    """Name the claims that use a path on the node with this host name. The result is empty if none is known."""
    enclosing = {*parent_directories(path), path}
    candidates = [volume for volume in volumes if volume.path in enclosing]
    owners = [volume for volume in candidates if host in volume.hosts] or candidates
    return " or ".join(sorted({volume.description for volume in owners}))


def consent_to_erase(node: str, path: str) -> str:
    """Return a digest, because the path can contain the name of a claim, which the store must not show."""
    return hashlib.sha256(f"{node} {path}".encode()).hexdigest()[:16]


def local_data_risk(owners_by_node: Mapping[str, Mapping[str, str]], *, is_planned: bool) -> Risk:
    """`owners_by_node` has the result of `describe_owners` for each path that holds files."""
    places = [(node, path, owner) for node, owners in owners_by_node.items() for path, owner in owners.items()]
    lines = [
        escape_unprintable(f"- {owner or 'files without a known claim'} on {node}, in {path}")
        for node, path, owner in places
    ]
    return Risk(
        LOCAL_VOLUMES,
        summary=f"wiping the EPHEMERAL partition on {', '.join(owners_by_node)} permanently deletes the files of "
        f"{format_count(len(places), 'local volume')}",
        details=hint(
            "No etcd snapshot contains the files of these volumes:",
            *lines,
            "To keep the files, stop their applications and copy each path first:",
            ShellCommand("talosctl -e NODE -n NODE copy PATH NEW-DIRECTORY"),
        ),
        question="Permanently delete these local volumes?",
        consents=frozenset(consent_to_erase(node, path) for node, path, _ in places),
        is_planned=is_planned,
    )
