"""Resolves the source options that the `keys` and `objects` commands share.

If neither `--from` nor `--at` is specified, the commands read the newest verified snapshot, or the running cluster if
no store is configured.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from datetime import datetime
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING

from etcd_dr.adapters.context import configure_allocator
from etcd_dr.cli.cluster_access import open_cluster
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.keys.damage import report_damage
from etcd_dr.cli.local_source import is_local_source, open_local_source
from etcd_dr.cli.snapshots.parameters import RestorePointOptions
from etcd_dr.cli.snapshots.selection import default_selector, parse_choice, read_trusted_catalog, resolve_restore_point
from etcd_dr.config.target import Target
from etcd_dr.domain.keys.damage import DatabaseDamage
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.errors import UsageError
from etcd_dr.ports.context import Context
from etcd_dr.wiring.toolset import ConfiguredToolset
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.external_backups.sources import BackupSource
from etcd_dr.workflows.history.cluster import ClusterHistory, PrimaryT
from etcd_dr.workflows.history.databases import (
    OpenDatabase,
    open_file,
    open_live_snapshot,
    open_stored,
)

if TYPE_CHECKING:
    from etcd_dr.workflows.history.stored import StoredHistory  # Loads numpy.


class DatabaseResolver:
    """Opens the database that `--from` or `--at` selects, and the sources of a search."""

    def __init__(
        self,
        invocation: Invocation,
        context: Context,
        *,
        from_: str | None,
        at: str | None,
        trusted: Sequence[str] | None,
    ) -> None:
        if from_ == "":
            raise UsageError(
                "the value is empty", subject="--from", next_step="If you used a shell variable, check that it is set."
            )
        self._invocation = invocation
        self._context = context
        self._trusted = list(trusted or ())
        self._at = at
        self._from = from_ or default_selector(trusted, at=at)
        self.stored_cluster: str | None = None
        """The cluster's name in the store, after the store has been opened."""
        self.current_at: datetime | None = None
        """The time that the selected data in the store represents. It can be long after the last change."""
        self.damage: DatabaseDamage | None = None
        """The damage of the file or data directory, after it has been opened."""

    @property
    def is_explicit(self) -> bool:
        return self._from is not None or self._at is not None

    @property
    def _path(self) -> Path | None:
        """The file or data directory that `--from` specifies, or None if it specifies another kind of source."""
        source = self._from
        if source is None:
            return None
        return Path(source) if is_local_source(self._invocation, source) else None

    @property
    def _selects_cluster(self) -> bool:
        if self.is_explicit:
            return self._from == "now" and self._path is None
        return self._invocation.target().store is None

    def _has_members(self) -> bool:
        target = self._invocation.target()
        return target.has_members

    def open_database(self) -> AbstractContextManager[OpenDatabase]:
        reject_combination({"--from": self._from, "--at": self._at})
        if (path := self._path) is not None:
            return self._open_reporting_damage(path)
        if self._selects_cluster:
            return open_live_snapshot(ConfiguredToolset(self._invocation.target(), self._context))
        return self._open_stored(RestorePointOptions(snapshot=self._from, at=self._at))

    @contextmanager
    def _open_stored(self, choice: RestorePointOptions) -> Iterator[OpenDatabase]:
        selector = parse_choice(choice, default="latest-verified")
        with open_cluster(self._invocation, self._context, all_stores=True) as access:
            self.stored_cluster = access.cluster
            catalog = read_trusted_catalog(access, self._trusted)
            restore_point = resolve_restore_point(self._invocation, access, catalog, selector)
            self.current_at = restore_point.at if restore_point.uncertain_period is None else None
            tools = ConfiguredToolset(access.target, self._context, access.archive)
            if restore_point.segments:
                from etcd_dr.workflows.history.change_log import open_logged  # Loads numpy.

                with open_logged(restore_point, dependencies=tools) as built:
                    yield built
            else:
                with open_stored(restore_point.snapshot, dependencies=tools) as database:
                    yield database

    @contextmanager
    def _open_reporting_damage(self, path: Path) -> Iterator[OpenDatabase]:
        with open_local_source(self._invocation, path, self._open_file, self._context) as database:
            if database.damage is not None:
                self.damage = database.damage
                report_damage(self._invocation, database.name, database.damage)
            yield database

    def _open_file(self, source: BackupSource) -> AbstractContextManager[OpenDatabase]:
        if source.member is None:
            return open_file(source, context=self._context)
        from etcd_dr.workflows.keys.wal_history.opening import open_member_history  # Slow to import.

        tools = ConfiguredToolset(Target(), self._context)
        return open_member_history(
            source,
            source.member,
            directories=tools.directories,
            scratch=tools.scratch,
            warn=self._warn,
            context=self._context,
        )

    @contextmanager
    def _open_history(
        self,
        open_primary: Callable[[], AbstractContextManager[PrimaryT]] | None,
        *,
        is_explicit: bool,
        uses_store: bool,
    ) -> Iterator[ClusterHistory[PrimaryT]]:
        with ExitStack() as stack:
            open_store = cache(lambda: stack.enter_context(self._open_store())) if uses_store else None
            yield ClusterHistory(open_primary, open_store, self._invocation.warn_about_selection, is_explicit)

    @contextmanager
    def _open_store(self) -> Iterator[StoredHistory]:
        from etcd_dr.workflows.history.stored import StoredHistory  # Loads numpy.

        configure_allocator()  # Worker threads may read a week of changes in chunks of several megabytes.
        with open_cluster(self._invocation, self._context, all_stores=True) as access:
            self.stored_cluster = access.cluster
            catalog = read_trusted_catalog(access, self._trusted)
            tools = ConfiguredToolset(access.target, self._context, access.archive)
            with closing(StoredHistory(catalog, read_change_log(access.archive), tools, warn=self._warn)) as store:
                yield store

    def _warn(self, text: str) -> None:
        self._invocation.warn_about_selection(escape_unprintable(text))


def reject_combination(options: Mapping[str, object]) -> None:
    """Raise UsageError if both options are specified. `options` maps two flags to their values, or to None."""
    if None not in options.values():
        raise UsageError(
            "these options cannot be used together",
            subject=" and ".join(options),
            next_step="Specify only one of the two options.",
        )
