"""Searches a cluster's history for Kubernetes objects at a revision, and for deleted objects.

`workflows/history` provides the key versions, and `find.py` decodes them. A search for deletions or versions also reads
the snapshots that a cluster restore discarded, because they can contain the only copy of an object. It fails if a
snapshot is unreadable, because an older snapshot could have an outdated version.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, nullcontext
from dataclasses import dataclass
from datetime import datetime
from functools import cached_property
from typing import TYPE_CHECKING, Protocol

from etcd_dr.domain.objects.deletions import ObjectDeletion
from etcd_dr.domain.objects.selector import ObjectSelector
from etcd_dr.domain.objects.stored import StoredObject
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.errors import EtcdError, SnapshotNotFound
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.etcd import HistoryConnector
from etcd_dr.workflows.history.cluster import ClusterHistory, CompactedState
from etcd_dr.workflows.history.databases import OpenDatabase
from etcd_dr.workflows.history.sources import DatabaseSource, MemberSource
from etcd_dr.workflows.objects.find import (
    ClusterChoice,
    MatchedObjects,
    ObjectHistory,
    find_at,
    find_deleted,
    find_live,
    is_namespace_or_crd,
)

if TYPE_CHECKING:
    from etcd_dr.workflows.history.stored import StoredSource  # Loads numpy.
    from etcd_dr.workflows.objects.logged import LoggedDeletions

ObjectSource = MemberSource | DatabaseSource


class ObjectSources(Protocol):
    def open_database(self) -> AbstractContextManager[OpenDatabase]:
        """Open the specified source. The default is the newest verified snapshot or a snapshot of the cluster."""

    def open_search(self, choice: ClusterChoice) -> AbstractContextManager[ObjectSearch]:
        """Start a search in the specified source. The default is the members and the store."""


@dataclass(frozen=True, slots=True)
class ObjectLookup:
    """The objects returned by a lookup, with source details for text and JSON output.

    `uid` identifies the Kubernetes cluster.
    """

    headline: str
    source: str
    taken_at: datetime | None
    revision: int
    matches: MatchedObjects
    uid: str = ""
    is_live: bool = False


@dataclass(frozen=True, slots=True)
class DeletedObject:
    """An object that is terminating, or that was deleted and has not been recreated."""

    stored: StoredObject
    deletion: ObjectDeletion
    etcd_prefix: str | None


@dataclass
class ObjectSearch:
    """One search for the objects of the Kubernetes cluster that `choice` selects.

    A source can be read only until the next source is requested.
    """

    history: ClusterHistory[ObjectSource]
    choice: ClusterChoice
    members: HistoryConnector | None = None

    def objects_in(self, source: ObjectSource) -> ObjectHistory:
        if isinstance(source, DatabaseSource):
            return self.choice.database(source.versions)
        return self.choice.history(source.versions)

    def is_live(self, source: ObjectSource) -> bool:
        """Return whether the source is the running cluster."""
        return source is self.history.primary and not self.history.is_explicit

    def clusters_in(self, source: ObjectSource) -> Sequence[ObjectHistory]:
        """Return the selected Kubernetes cluster, or all clusters in the source if none is selected."""
        if isinstance(source, DatabaseSource):
            return self.choice.databases(source.versions)
        return self.choice.histories(source.versions)

    def at_revision(self, selection: ObjectSelector, revision: int) -> ObjectLookup:
        """Return the selected objects as they were at `revision`.

        Raises SnapshotNotFound if no source contains the revision, and NoUsableMember if no source can be read.
        """

        def read(candidate: ObjectSource | StoredSource) -> ObjectLookup:
            readable_revision = max(revision, candidate.after)
            with _open_all_keys(candidate, readable_revision) as source:
                objects = self.objects_in(source)
                matches = find_at(objects, selection, readable_revision)
            headline = escape_unprintable(f"{source.name}, as of revision {revision}")
            return ObjectLookup(
                headline, source.name, source.taken_at, revision, matches, objects.uid, self.is_live(source)
            )

        def read_compacted(candidate: ObjectSource | StoredSource) -> CompactedState[ObjectLookup] | None:
            if not selection.names:
                return None
            lookup = read(candidate)
            objects = lookup.matches.objects
            has_contents = not selection.excludes_contents and any(map(is_namespace_or_crd, objects))
            if has_contents or len(objects) != len(selection.names):
                return None
            return CompactedState(lookup, max(stored.revision for stored in objects))

        if (lookup := self.history.read_at(revision, read, read_compacted)) is not None:
            return lookup
        for error in self.history.failures.values():
            if not isinstance(error, EtcdError):
                raise error
        if not self.history.searched:
            raise self.history.no_source_error()
        raise SnapshotNotFound(
            f"revision {revision} is not available in {self.history.format_searched()}",
            next_step=hint("List the available versions:", ShellCommand(_history_command(selection, self.choice))),
        )

    def primary_sources(self) -> Iterator[ObjectSource]:
        """Yield the specified source or the running cluster. If no member responds, warn and yield nothing."""
        if self.history.open_primary is None:
            return
        with ExitStack() as stack:
            try:
                self.history.primary = stack.enter_context(self.history.open_primary())
            except EtcdError as error:
                if self.history.is_explicit:
                    raise
                self._warn(str(error))
                return
            yield self.history.primary

    def deletion_sources(self, selection: ObjectSelector, *, snapshot_limit: int) -> Iterator[ObjectSource]:
        """Yield the sources that may contain a deletion: the primary source, the change log and then the snapshots."""
        yield from self.primary_sources()
        if self._logged is not None:
            yield from self._logged.sources(selection)
            yield from self._logged.store.newest_snapshots(snapshot_limit)

    def logged_deletion_sources(self, selection: ObjectSelector) -> Iterable[DatabaseSource]:
        """Return only the sources from the change log, to look past a routine deletion in the running cluster."""
        return self._logged.sources(selection) if self._logged is not None else ()

    def deleted_in(
        self, source: ObjectSource, clusters: Iterable[ObjectHistory], selection: ObjectSelector
    ) -> list[DeletedObject]:
        """Return the selected objects that were deleted in `source`, and that are not known to exist again."""
        deleted = []
        for objects in clusters:
            matches = find_deleted(objects, selection)
            for index, stored in enumerate(matches.objects):
                deletion = matches.deletions[index]
                if source is not self.history.primary and self._logged is not None:
                    deletion = self._logged.with_later_changes(deletion, source)
                if not deletion.is_recreated:
                    deleted.append(DeletedObject(stored, deletion, objects.keys.prefix))
        return deleted

    @cached_property
    def _logged(self) -> LoggedDeletions | None:
        if self.history.open_store is None:
            return None
        from etcd_dr.workflows.objects.logged import LoggedDeletions  # noqa: PLC0415 - loads numpy

        members = self.members if self.history.primary is not None else None
        return LoggedDeletions(self.history.open_store(), members, self._warn)

    def _warn(self, text: str) -> None:
        self.history.warn(escape_unprintable(text))


def _open_all_keys(source: ObjectSource | StoredSource, revision: int) -> AbstractContextManager[ObjectSource]:
    return nullcontext(source) if isinstance(source, ObjectSource) else source.open_database(revision)


def find_past_objects(
    sources: ObjectSources, selection: ObjectSelector, choice: ClusterChoice, *, revision: int | None
) -> ObjectLookup:
    """Return the selected objects as they were at `revision`, or from a snapshot if `revision` is None."""
    if revision is not None:
        with sources.open_search(choice) as search:
            return search.at_revision(selection, revision)
    with sources.open_database() as database:
        objects = choice.database(database.versions)
        return ObjectLookup(
            database.headline,
            database.name,
            database.taken_at,
            database.versions.revision,
            find_live(objects, selection),
            objects.uid,
        )


def _history_command(selection: ObjectSelector, choice: ClusterChoice) -> str:
    names = [f"{kind}/{name}" for kind, name in selection.names[:1]] or ["KIND/NAME"]
    namespace_flags = [word for namespace in selection.namespaces for word in ("-n", namespace)]
    prefix = ["--etcd-prefix", choice.prefix] if choice.prefix is not None else []
    return shlex.join(["etcd-dr", "objects", "history", *names, *namespace_flags, *prefix])
