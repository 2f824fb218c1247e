"""Opens the sources that Kubernetes objects are read from: members, stored snapshots and local files.

A search for deleted objects starts with etcd's uncompacted history. This history is read directly from a member if
possible, with a temporary snapshot as the fallback. The search then continues with the stored snapshots, newest first.
A snapshot that was triggered by a mass deletion contains the history leading up to that deletion.

Unencrypted databases are kept on this machine only while they are being read. The checksum and pages of a temporary
snapshot are checked, but the snapshot is never uploaded to the store or recorded as verified.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Protocol

from etcd_dr import boltdb
from etcd_dr.domain.objects.deletions import ObjectDeletion
from etcd_dr.domain.objects.selector import ObjectSelector
from etcd_dr.domain.snapshots.limits import SnapshotLimits
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import escape_unprintable, format_timestamp
from etcd_dr.errors import EtcdError, NoUsableMember, SnapshotDamaged, SnapshotNotFound
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.codec import Decoder
from etcd_dr.ports.context import Clock, Context
from etcd_dr.ports.etcd import DatabaseHistory, EtcdConnector, HistoryConnector, KeyHistory
from etcd_dr.ports.files import ScratchSpace
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.external_backups.unwrap import UnwrapDependencies, unwrap_file
from etcd_dr.workflows.objects.find import (
    ClusterChoice,
    MatchedObjects,
    ObjectHistory,
    ObjectRevision,
    find_at,
    find_live,
    is_namespace_or_crd,
)
from etcd_dr.workflows.transfer import read_plain, receive_stream

MAX_SEARCHED_SNAPSHOTS = 10
_HISTORY_SECONDS = 60.0


class StoredSnapshotDependencies(Protocol):
    @property
    def archive(self) -> Archive: ...

    @property
    def decoder(self) -> Decoder: ...

    @property
    def scratch(self) -> ScratchSpace: ...


class LiveSnapshotDependencies(Protocol):
    @property
    def connector(self) -> EtcdConnector: ...

    @property
    def context(self) -> Context: ...

    @property
    def limits(self) -> SnapshotLimits: ...

    @property
    def scratch(self) -> ScratchSpace: ...


@dataclass(frozen=True, slots=True)
class OpenDatabase:
    versions: DatabaseHistory
    name: str
    taken_at: datetime | None = None

    @property
    def headline(self) -> str:
        taken = f", taken {format_timestamp(self.taken_at)}" if self.taken_at else ""
        return escape_unprintable(f"{self.name}{taken}, revision {self.versions.revision}")


@contextmanager
def open_examined(path: Path, *, name: str, taken_at: datetime | None, context: Context) -> Iterator[OpenDatabase]:
    """Check a database file for damage, and then open it. Raises SnapshotDamaged if the file is damaged.

    The check comes first, because the pages of a damaged file can reference each other in a cycle.
    """
    examination = boltdb.examine(path, live_keys=False, stop=context.raise_if_cancelled)
    if not examination.is_intact:
        first = next(iter(examination.errors), None)
        raise SnapshotDamaged(
            f"the database is damaged: {first.code} at {first.location}"
            if first
            else "cannot read the complete database",
            subject=name,
            next_step=hint(
                "List all problems in the file:",
                ShellCommand(f"etcd-dr snapshot status {name}"),
                "Or choose another snapshot:",
                ShellCommand("etcd-dr snapshot list"),
            ),
        )
    with boltdb.open_versions(path) as versions:
        yield OpenDatabase(versions, name, taken_at)


@contextmanager
def open_file(path: Path, *, dependencies: UnwrapDependencies) -> Iterator[OpenDatabase]:

    with unwrap_file(path, name=str(path), dependencies=dependencies) as plain:
        taken_at = plain.name.taken_at or plain.changed_at
        with open_examined(plain.path, name=str(path), taken_at=taken_at, context=dependencies.context) as database:
            yield database


@contextmanager
def open_stored(snapshot: Snapshot, *, dependencies: StoredSnapshotDependencies) -> Iterator[OpenDatabase]:

    manifest = snapshot.manifest
    with dependencies.scratch.create(expected_bytes=manifest.database.size_bytes) as plain:
        read_plain(
            dependencies.archive,
            manifest,
            plain.append,
            decoder=dependencies.decoder,
            phase_name=f"reading {snapshot.id}",
            restart=plain.clear,
        )
        with boltdb.open_versions(plain.path) as versions:
            yield OpenDatabase(versions, str(snapshot.id), snapshot.taken_at)


@contextmanager
def open_live_snapshot(dependencies: LiveSnapshotDependencies) -> Iterator[OpenDatabase]:

    context = dependencies.context
    connector = dependencies.connector
    limits = dependencies.limits
    problems: list[str] = []
    for endpoint in connector.endpoints:
        with dependencies.scratch.create(expected_bytes=0) as plain:
            try:
                with (
                    context.phase(f"reading from {endpoint}"),
                    closing(connector.connect(endpoint)) as member,
                    member.snapshot(
                        stall_deadline=limits.stall_deadline, total_deadline=limits.stream_deadline(8 << 30)
                    ) as stream,
                ):
                    receive_stream(stream, plain.append, subject=endpoint, context=context)
            except EtcdError as error:
                problems.append(f"{endpoint}: {error.message}")
                continue
            name = f"live etcd at {endpoint}"
            taken_at = context.clock.now()
            with open_examined(plain.path, name=name, taken_at=taken_at, context=context) as database:
                yield database
                return
    raise NoUsableMember(
        f"cannot get a snapshot from any member ({'; '.join(problems)})",
        next_step=hint(
            "Check the members:",
            ShellCommand("etcd-dr health"),
            "Or choose a stored snapshot:",
            ShellCommand("etcd-dr snapshot list"),
        ),
    )


@dataclass(frozen=True, slots=True)
class HistoryWindow:
    """The uncompacted history of a member or database file, typically a few minutes long.

    Attributes:
    - `file`: The database file, or None for a running member.
    - `from_argument`: The --from value that selects this source, or an empty string.
    - `update_deletion`: A callback that adds newer information about an object to its deletion record.
    """

    source: str
    history: KeyHistory
    file: DatabaseHistory | None = None
    taken_at: datetime | None = None
    from_argument: str = ""
    update_deletion: Callable[[ObjectDeletion], ObjectDeletion] = lambda deletion: deletion

    @classmethod
    def of(cls, database: OpenDatabase, *, source: str = "", from_argument: str = "") -> HistoryWindow:
        return cls(source or database.name, database.versions, database.versions, database.taken_at, from_argument)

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
    windows: Callable[[int], Iterator[HistoryWindow]]
    is_configured: Callable[[], bool]
    versions: Callable[[ObjectSelector, ObjectHistory], Iterator[ObjectRevision]] = lambda _wanted, _objects: iter(())
    logged: Callable[[], Iterator[HistoryWindow]] = lambda: iter(())

    def no_source_error(self) -> NoUsableMember:
        """Return the error to raise if no member or snapshot could be read.

        This distinguishes a failed search from an empty result.
        """
        return NoUsableMember(
            "cannot read from any member or stored snapshot"
            if self.is_configured()
            else "no etcd endpoints or snapshot store configured",
            next_step="Specify the members with --endpoints https://HOST:2379 --cacert FILE --cert FILE --key FILE, "
            "or a snapshot source with --store PLACE or --from FILE.",
        )


def member_windows(
    members: HistoryConnector | None, *, dependencies: LiveSnapshotDependencies, warn: Callable[[str], object]
) -> Iterator[HistoryWindow]:
    """Yield the recent key history of the running cluster.

    The history is read directly from a member if possible, with a temporary snapshot as the fallback. `members` is None
    if the members can be reached only through the Talos API.
    """
    with ExitStack() as stack:
        window = (
            open_live_window(members, stack, clock=dependencies.context.clock, warn=warn)
            if members is not None
            else None
        )
        if window is None:
            try:
                window = HistoryWindow.of(stack.enter_context(open_live_snapshot(dependencies)))
            except EtcdError as error:
                warn(str(error))
                return
        yield window


def open_live_window(
    members: HistoryConnector,
    stack: ExitStack,
    *,
    clock: Clock,
    warn: Callable[[str], object],
    deadline: float = _HISTORY_SECONDS,
) -> HistoryWindow | None:
    """Return the key history of the first member that responds, or None if no member responds.

    The connection stays open until `stack` is closed. `deadline` is the timeout for each request, in seconds.
    """
    for endpoint in members.endpoints:
        with ExitStack() as attempt:
            try:
                history = attempt.enter_context(members.history(endpoint, deadline=deadline))
                revision = history.revision  # loads the complete history
            except EtcdError as error:
                warn(str(error))
                continue
            stack.push(attempt.pop_all())
            return HistoryWindow(f"etcd at {endpoint}, revision {revision}", history, taken_at=clock.now())
    return None


def stored_windows(
    snapshots: Iterable[Snapshot], *, dependencies: StoredSnapshotDependencies, limit: int
) -> Iterator[HistoryWindow]:
    """Yield the key history from up to `limit` intact snapshots, newest first. Pass `snapshots` oldest first."""
    undamaged = [snapshot for snapshot in snapshots if not snapshot.is_damaged]
    for snapshot in undamaged[::-1][:limit]:
        with open_stored(snapshot, dependencies=dependencies) as database:
            yield HistoryWindow.of(database, source=f"snapshot {snapshot.id}", from_argument=str(snapshot.id))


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
