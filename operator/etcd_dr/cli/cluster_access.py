"""Open the store that holds a cluster's backups.

The `wiring` package is imported only when needed, because it loads the configuration models, which is slow.
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING

from etcd_dr.adapters.stores.directory import DirectoryObjectStore
from etcd_dr.cli.invocation import Invocation
from etcd_dr.config.variables import RESERVED_VARIABLES
from etcd_dr.domain.cluster import Member
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.errors import SnapshotNotFound, StoreError, StoreFull
from etcd_dr.hints import hint
from etcd_dr.ports.context import Context
from etcd_dr.ports.object_store import ObjectStore
from etcd_dr.ports.signatures import NoSignatures
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.clusters import choose_cluster, choose_store, find_clusters
from etcd_dr.workflows.snapshots.index import update_index

if TYPE_CHECKING:
    from etcd_dr.config.target import Target
    from etcd_dr.ports.etcd import EtcdConnector
    from etcd_dr.wiring.toolset import ConfiguredToolset


_FAST_PATH_OPTIONS = {"store", "cluster", "output", "quiet"}
"""The global options that still allow a directory store to be read without loading the configuration."""
_COMMANDS_FOR_A_PATH = {
    "drill run": "etcd-dr drill run {}",
    "snapshot download": "etcd-dr snapshot download {} --to NEW-FILE",
}


@dataclass(frozen=True, slots=True)
class ClusterAccess:
    """A command's handle to a cluster's settings and backup store."""

    archive: Archive
    find_target: Callable[[], Target]
    has_settings: bool = True
    """Whether the user specified any settings besides the store's path. If not, the defaults apply."""

    @property
    def target(self) -> Target:
        """The cluster's settings. They are loaded on demand, because `snapshot list` rarely needs them."""
        return self.find_target()

    @property
    def cluster(self) -> str:
        return self.archive.cluster

    @property
    def store(self) -> ObjectStore:
        return self.archive.store

    @property
    def layout(self) -> ClusterLayout:
        return self.archive.layout

    @property
    def context(self) -> Context:
        return self.archive.context

    @property
    def toolset(self) -> ConfiguredToolset:
        from etcd_dr.wiring.toolset import ConfiguredToolset

        return ConfiguredToolset(self.target, self.context, self.archive)

    def in_store(self, name: str) -> ClusterAccess:
        """Return a handle to one of the stores of a cluster that has copies."""
        archive = next(archive for archive in self.archive.per_store if archive.name == name)
        store = next(store for store in self.target.stores if store.name == name)
        target = self.target.replace(store=store.section, retention=store.retention, store_doubt=store.error, copies=())
        return ClusterAccess(archive, lambda: target)

    def shell_url(self, key: str) -> str:
        """Return the URL of an object or folder, shell-quoted for use with `--store`.

        The URL may include store settings. Use `store.url(key)` in JSON output, where scripts need URLs that they can
        compare.
        """
        return shlex.quote(self.target.require_store().url_with_settings(self.store.url(key)))


@contextmanager
def open_cluster_for_reading(invocation: Invocation) -> Iterator[ClusterAccess]:
    """Open the cluster's stores for a read-only command.

    As a fast path, a directory store with no other settings is opened directly, because loading the configuration
    models takes longer than reading the directory.
    """
    context = invocation.context()
    root, cluster = _plain_directory(invocation)
    if root is not None:
        with closing(DirectoryObjectStore(root, clock=context.clock, tokens=context.tokens)) as store:
            store.signatures = NoSignatures(expects_encryption=True)
            names = find_clusters(store, prefix="")
            if cluster in names or (cluster is None and len(names) == 1):
                yield ClusterAccess(
                    Archive(store, ClusterLayout("", cluster or names[0]), context),
                    invocation.target,
                    has_settings=False,
                )
                return
    with open_cluster(invocation, context, all_stores=True) as access:
        yield access


def _plain_directory(invocation: Invocation) -> tuple[Path | None, str | None]:
    """Return the store directory and the cluster name that the user specified.

    The directory is None if `--store` is not a plain directory path, or if other settings could affect the store.
    """
    variables = {name: value for name, value in invocation.environment.items() if name.startswith("ETCD_DR_")}
    location = invocation.options.store or variables.get("ETCD_DR_STORE", "")
    cluster = invocation.options.cluster or variables.get("ETCD_DR_CLUSTER")
    has_no_other_settings = (
        invocation.options.specified().keys() <= _FAST_PATH_OPTIONS
        and variables.keys() <= RESERVED_VARIABLES
        and all(variables.values())
    )
    if (
        has_no_other_settings
        and invocation.config_file is None
        and location.startswith(("/", "./", "../"))
        and location == location.strip("\"' \t\r\n")
    ):
        root = Path(location).absolute()
        # Path.is_dir raises for very long names
        if "v1" not in root.parts and os.path.isdir(root / "v1"):  # noqa: PTH112
            return root, cluster
    return None, cluster


def cluster_archive(target: Target, store: ObjectStore, cluster: str, context: Context) -> Archive:
    from etcd_dr.wiring.stores import layout_of

    @cache
    def list_once() -> Sequence[Member]:
        from etcd_dr.wiring.members import list_members

        return list_members(target, context) if target.has_members else ()

    return Archive(store, layout_of(target.require_store(), cluster), context, list_members=list_once)


@contextmanager
def open_cluster(
    invocation: Invocation, context: Context | None = None, *, by_members: bool = False, all_stores: bool = False
) -> Iterator[ClusterAccess]:
    """Open the cluster's store for the duration of the `with` block.

    If `all_stores` is set, the archive includes the cluster's copies. If the block changes any snapshots, each store's
    snapshot index is updated afterward.

    A store can contain several clusters. If the user did not specify a cluster and `by_members` is set, the cluster is
    identified by querying the etcd endpoints. Raises UsageError if the cluster is still ambiguous.
    """
    from etcd_dr.wiring.copies import with_copies

    workflow_context = context or invocation.context()
    with (
        open_selected_store(invocation.target(queries_members=by_members), workflow_context) as (target, store),
        ExitStack() as stack,
    ):
        cluster = resolve_cluster_name(target, store, workflow_context, by_members=by_members)
        archive = cluster_archive(target, store, cluster, workflow_context)
        if all_stores:
            archive = _with_shared_availability(invocation, stack.enter_context(with_copies(archive, target)))
        try:
            yield ClusterAccess(archive, lambda: target)
        except SnapshotNotFound as error:
            from etcd_dr.cli.foreign_backups import describe_foreign_backups
            from etcd_dr.cli.nearby_clusters import find_snapshots_nearby, suggest_clusters

            command = _COMMANDS_FOR_A_PATH.get(invocation.command_name, "etcd-dr snapshot verify-external {}")
            nearby = suggest_clusters(list(find_snapshots_nearby(invocation, target, archive)))
            if advice := hint(*nearby, describe_foreign_backups(target, store, workflow_context, command=command)):
                invocation.remove_store_from_hints()
                error.next_step = advice
            raise
        except StoreFull as error:
            from etcd_dr.workflows.snapshots.retention import add_free_space_hint

            add_free_space_hint(error, cluster, target.retention.policy)
            raise
        for store_archive in archive.per_store:
            if store_archive.cache.has_changed_snapshots:
                update_index(store_archive)


@contextmanager
def suggest_copies(target: Target) -> Iterator[None]:
    """Point to the cluster's copies if a step that requires the main store cannot use that store."""
    try:
        yield
    except StoreError as error:
        if target.copies:
            flags = " or ".join(f"--store {copy.name}" for copy in target.copies)
            error.next_step = hint(error.next_step, f"To use a copy instead of the main store, add {flags}.")
        raise


def _with_shared_availability(invocation: Invocation, archive: Archive) -> Archive:
    availability = invocation.store_availability.setdefault((archive.cluster, archive.name), archive.availability)
    copies = tuple(_with_shared_availability(invocation, copy) for copy in archive.copies)
    return replace(archive, availability=availability, copies=copies)


@contextmanager
def open_selected_store(target: Target, context: Context) -> Iterator[tuple[Target, ObjectStore]]:
    from etcd_dr.wiring.copies import open_or_defer
    from etcd_dr.wiring.stores import open_store, open_target_store

    if target.copies:  # The copies must remain usable if the main store's credentials are lost.
        with closing(open_or_defer(target.stores[0], context, target.store_keys)) as store:
            yield target, store
        return
    resolved = choose_store(target, open_store=lambda section: open_store(section, context, target.store_keys))
    with closing(open_target_store(resolved, context)) as store:
        yield resolved, store


def resolve_cluster_name(target: Target, store: ObjectStore, context: Context, *, by_members: bool = False) -> str:

    def connect() -> EtcdConnector:
        from etcd_dr.wiring.members import connect_members

        return connect_members(target, context)

    return choose_cluster(target, store, context, connect_members=connect if by_members else None)
