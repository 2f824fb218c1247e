"""Finds snapshots near a store location that has none, in case the user has forgotten a prefix or the cluster's name."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass

from etcd_dr.cli.invocation import Invocation
from etcd_dr.config.layers import STORE_VARIABLE
from etcd_dr.config.stores.directory import DirectorySection, is_directory
from etcd_dr.config.target import Target
from etcd_dr.domain.layout import FORMAT_VERSION
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.wiring.stores import open_store
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.clusters import find_nearby_clusters, lacks_snapshots

_MAX_SUGGESTIONS = 10


@dataclass(frozen=True, slots=True)
class NearbyCluster:
    name: str
    url: str
    shell_url: str
    """The URL, quoted for use as the value of `--store` in a shell."""


def find_snapshots_nearby(invocation: Invocation, target: Target, archive: Archive) -> Iterator[NearbyCluster]:
    """Yield the other clusters under the store prefix or its parent, if the selected cluster has no snapshots."""
    if not all(map(lacks_snapshots, archive.per_store)):
        return
    section = target.require_store()
    location = invocation.options.store or invocation.environment.get(STORE_VARIABLE, "")
    query = location[location.index("?") :] if section.directory is None and "?" in location else ""
    for layout in find_nearby_clusters(archive.store, prefix=section.prefix, cluster=archive.cluster):
        url = archive.store.url(layout.root)
        yield NearbyCluster(layout.cluster, f"{url}{query}", shlex.quote(section.url_with_settings(url)))
    parent = section.directory.path.parent if section.directory is not None else None
    if parent is not None and is_directory(parent / FORMAT_VERSION):
        parent_section = section.model_copy(update={"directory": DirectorySection(path=parent), "prefix": ""})
        with closing(open_store(parent_section, archive.context, target.store_keys)) as store:
            for layout in find_nearby_clusters(store, prefix="", cluster="", levels=0):
                url = store.url(layout.root)
                yield NearbyCluster(layout.cluster, url, shlex.quote(url))


def suggest_clusters(clusters: Sequence[NearbyCluster], *, command: str = "snapshot list") -> list[str]:
    """Return one hint for each cluster, with a command that selects it."""
    purpose = "list them" if command == "snapshot list" else "use them, if they belong to this cluster"
    return [
        hint(
            f"Found snapshots of cluster {cluster.name}. To {purpose}, run:",
            ShellCommand(f"etcd-dr {command} --store {cluster.shell_url} --cluster {cluster.name}"),
        )
        for cluster in clusters[:_MAX_SUGGESTIONS]
    ]
