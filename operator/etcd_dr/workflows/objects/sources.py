"""Finds Kubernetes objects in the key history that workflows/keys/windows.py provides."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from datetime import datetime

from etcd_dr.domain.objects.deletions import ObjectDeletion
from etcd_dr.domain.objects.selector import ObjectSelector
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.errors import NoUsableMember, SnapshotNotFound
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.keys.databases import (
    OpenDatabase,
)
from etcd_dr.workflows.keys.windows import (
    MAX_SEARCHED_SNAPSHOTS,
    HistoryWindow,
    no_source_error,
)
from etcd_dr.workflows.objects.find import (
    ClusterChoice,
    MatchedObjects,
    ObjectHistory,
    ObjectRevision,
    find_at,
    find_live,
    is_namespace_or_crd,
)


@dataclass(frozen=True, slots=True)
class ObjectWindow(HistoryWindow):
    """A history window that is read as Kubernetes objects.

    `update_deletion` adds newer information about an object to its deletion record.
    """

    update_deletion: Callable[[ObjectDeletion], ObjectDeletion] = lambda deletion: deletion

    @classmethod
    def wrap(cls, window: HistoryWindow) -> ObjectWindow:
        return cls(window.source, window.history, window.file, window.taken_at, window.from_argument)

    def objects(self, choice: ClusterChoice) -> ObjectHistory:
        return choice.history(self.history) if self.file is None else choice.database(self.file)

    def objects_per_cluster(self, choice: ClusterChoice) -> Sequence[ObjectHistory]:
        return choice.histories(self.history) if self.file is None else choice.databases(self.file)


@dataclass(frozen=True, slots=True)
class ObjectSources:
    """The sources that a command can read objects from.

    Attributes:
        database: Opens the specified source. Defaults to the newest verified snapshot or a live snapshot.
        windows: Yields history windows from the specified source, closing each before the next. By default, reads the
        members, the change log, and then the given number of stored snapshots.
        is_configured: Returns whether any member or store is configured.
        versions: Yields a Kubernetes cluster's object versions from the change log, newest first.
        logged: Yields the change log history leading up to the latest deletions. Empty if a source was specified.
    """

    database: Callable[[], AbstractContextManager[OpenDatabase]]
    windows: Callable[[int], Iterator[ObjectWindow]]
    is_configured: Callable[[], bool]
    versions: Callable[[ObjectSelector, ObjectHistory], Iterator[ObjectRevision]] = lambda _wanted, _objects: iter(())
    logged: Callable[[], Iterator[ObjectWindow]] = lambda: iter(())

    def no_source_error(self) -> NoUsableMember:
        return no_source_error(is_configured=self.is_configured())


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


def find_past_objects(
    sources: ObjectSources, selection: ObjectSelector, choice: ClusterChoice, *, revision: int | None
) -> ObjectLookup:
    """Return the selected objects as they were at `revision`, or from a snapshot if `revision` is None.

    Raises SnapshotNotFound if no member or snapshot contains the revision, and NoUsableMember if no member or snapshot
    can be read.
    """
    if revision is None:
        with sources.database() as database:
            objects = choice.database(database.versions)
            return ObjectLookup(
                database.headline,
                database.name,
                database.taken_at,
                database.versions.revision,
                find_live(objects, selection),
                objects.uid,
            )
    searched: list[str] = []
    for window in sources.windows(MAX_SEARCHED_SNAPSHOTS):
        is_uncompacted = window.history.compact_revision <= revision
        if (is_uncompacted or selection.names) and revision <= window.history.revision:
            history = window.objects(choice)
            if (matches := _find_as_of(history, selection, revision)) is not None:
                return ObjectLookup(
                    escape_unprintable(f"{window.source}, as of revision {revision}"),
                    window.source,
                    window.taken_at,
                    revision,
                    matches,
                    history.uid,
                )
        searched.append(window.source)
    if not searched:
        raise sources.no_source_error()
    raise SnapshotNotFound(
        f"revision {revision} is not available in {' or '.join(searched)}",
        next_step=hint("List the available versions:", ShellCommand(_history_command(selection, choice))),
    )


def _find_as_of(history: ObjectHistory, selection: ObjectSelector, revision: int) -> MatchedObjects | None:
    """Return the selected objects as of `revision`, or None if compaction has removed those versions.

    Objects that are selected by name may be available even if `revision` has been compacted, because compaction keeps
    the latest version of each object. The `objects history` command also lists these versions.
    """
    compacted = history.source.compact_revision
    if revision >= compacted:
        return find_at(history, selection, revision)
    if not selection.names:
        return None
    matches = find_at(history, selection, compacted)
    is_complete = len(matches.objects) == len(selection.names) and (
        selection.excludes_contents or not any(map(is_namespace_or_crd, matches.objects))
    )
    return matches if is_complete and all(match.revision <= revision for match in matches.objects) else None


def _history_command(selection: ObjectSelector, choice: ClusterChoice) -> str:
    names = [f"{kind}/{name}" for kind, name in selection.names[:1]] or ["KIND/NAME"]
    namespace_flags = [word for namespace in selection.namespaces for word in ("-n", namespace)]
    prefix = ["--etcd-prefix", choice.prefix] if choice.prefix is not None else []
    return shlex.join(["etcd-dr", "objects", "history", *names, *namespace_flags, *prefix])
