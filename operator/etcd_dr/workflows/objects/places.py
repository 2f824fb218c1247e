"""Where objects are read: the places that one command knows, in which order they are asked, and how each is opened.

- What was deleted is looked for in etcd's own last minutes first: in a member, else in a snapshot taken now. Then come
  the stored snapshots, newest first: the one of a mass deletion has the minutes before it.
- A database in clear lies on this machine only while it is read. A snapshot taken now goes nowhere else, and is no
  proof of anything; its trailer and its pages are checked.
- What unwraps, decrypts or fetches is loaded with the first place that needs it: a plain file is listed without that.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Any, Protocol

from etcd_dr import boltdb
from etcd_dr.domain.documents import as_document
from etcd_dr.domain.objects.deletions import ObjectDeletion
from etcd_dr.domain.objects.wanted import Wanted
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.stream import SnapshotLimits
from etcd_dr.domain.text import moment, plain
from etcd_dr.errors import EtcdError, NoUsableMember, SnapshotDamaged, SnapshotNotFound
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Clock, Context
from etcd_dr.ports.etcd import DatabaseHistory, EtcdConnector, HistoryConnector, KeyHistory
from etcd_dr.ports.machine import ScratchSpace
from etcd_dr.ports.object_store import Decoder
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.objects.find import (
    ClusterChoice,
    FoundObjects,
    ObjectHistory,
    VersionOf,
    find_at,
    find_live,
    holds_others,
)
from etcd_dr.workflows.snapshots.stream import read_plain, receive_stream
from etcd_dr.workflows.watched.unwrap import UnwrapDependencies, unwrap_file

MOST_SNAPSHOTS = 10
"""So many stored snapshots are read for something that is nowhere."""
_HISTORY_SECONDS = 60.0


class StoredSnapshotDependencies(Protocol):
    """Dependencies for opening a snapshot from the store."""

    @property
    def archive(self) -> Archive: ...

    @property
    def decoder(self) -> Decoder: ...

    @property
    def scratch(self) -> ScratchSpace: ...


class LiveSnapshotDependencies(Protocol):
    """Dependencies for reading a temporary snapshot from a running member."""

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
    """Its versions, what it is called, and when it was taken, as far as that is known."""

    versions: DatabaseHistory
    name: str
    taken_at: datetime | None = None

    @property
    def headline(self) -> str:
        """What was read, for people."""
        taken = f", taken {moment(self.taken_at)}" if self.taken_at else ""
        return plain(f"{self.name}{taken}, revision {self.versions.revision}")

    @property
    def document(self) -> dict[str, Any]:
        """The same for programs."""
        return {"source": self.name, "taken_at": as_document(self.taken_at), "revision": self.versions.revision}


@contextmanager
def open_examined(path: Path, *, name: str, taken_at: datetime | None, context: Context) -> Iterator[OpenDatabase]:
    """Lend a plain database file that nobody has proven yet: a damaged one may lead in circles. Raises SnapshotDamaged."""
    examination = boltdb.examine(path, live_keys=False, stop=context.raise_if_cancelled)
    if not examination.is_intact:
        first = next(iter(examination.errors), None)
        raise SnapshotDamaged(
            f"the database is damaged: {first.code} at {first.where}" if first else "cannot read the complete database",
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
def open_file(path: Path, *, ports: UnwrapDependencies) -> Iterator[OpenDatabase]:
    """Lend a database file in any envelope. Raises SnapshotDamaged, and as `unwrap_file`."""

    with unwrap_file(path, name=str(path), ports=ports) as plain:
        taken_at = plain.name.taken_at or plain.changed_at
        with open_examined(plain.path, name=str(path), taken_at=taken_at, context=ports.context) as database:
            yield database


@contextmanager
def open_stored(snapshot: Snapshot, *, ports: StoredSnapshotDependencies) -> Iterator[OpenDatabase]:
    """Lend a stored snapshot. Raises SnapshotDamaged, StoreError, IdentityMissing, DecryptionFailed, LocalStorageFull."""

    manifest = snapshot.manifest
    with ports.scratch.create(expected_bytes=manifest.database.size_bytes) as plain:
        read_plain(ports.archive, manifest, plain.append, decoder=ports.decoder, what=f"reading {snapshot.id}")
        with boltdb.open_versions(plain.path) as versions:
            yield OpenDatabase(versions, str(snapshot.id), snapshot.taken_at)


@contextmanager
def open_now(ports: LiveSnapshotDependencies) -> Iterator[OpenDatabase]:
    """Lend what a member holds now, by a snapshot that is kept nowhere. Raises NoUsableMember."""

    context = ports.context
    connector = ports.connector
    limits = ports.limits
    problems: list[str] = []
    for endpoint in connector.endpoints:
        with ports.scratch.create(expected_bytes=0) as plain:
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
class Minutes:
    """The last minutes that one place has. `file` None: a member itself, which has no past beyond them.

    `said` is the word for --from; empty: only the members have it. `since` tells what has become of a deletion since then, as far as
    newer states are known.
    """

    place: str
    history: KeyHistory
    file: DatabaseHistory | None = None
    taken_at: datetime | None = None
    said: str = ""
    since: Callable[[ObjectDeletion], ObjectDeletion] = lambda deletion: deletion

    @classmethod
    def of(cls, database: OpenDatabase, *, place: str = "", said: str = "") -> Minutes:
        """Return those that a database has."""
        return cls(place or database.name, database.versions, database.versions, database.taken_at, said)

    def objects(self, choice: ClusterChoice) -> ObjectHistory:
        """Return what is known here of the cluster that is meant. Raises UsageError where that is not clear."""
        return choice.history(self.history) if self.file is None else choice.database(self.file)

    def each_cluster(self, choice: ClusterChoice) -> Sequence[ObjectHistory]:
        """Return what is known here of each cluster, or only of the one that was named."""
        return choice.histories(self.history) if self.file is None else choice.databases(self.file)


@dataclass(frozen=True, slots=True)
class Places:
    """Where one command can read objects.

    `database` opens what was named, else the newest proven snapshot, or one taken now. `minutes` yields what was named, else the
    members, then what the log of changes has, and so many stored snapshots; each is closed when the next one is asked for.
    `knows_any`: a member or a store is configured. `versions` are those in the log of changes, the newest first, of one cluster.
    `logged` yields the minutes before the last deletions that the log has; nothing where a place was named.
    """

    database: Callable[[], AbstractContextManager[OpenDatabase]]
    minutes: Callable[[int], Iterator[Minutes]]
    knows_any: Callable[[], bool]
    versions: Callable[[Wanted, ObjectHistory], Iterator[VersionOf]] = lambda _wanted, _objects: iter(())
    logged: Callable[[], Iterator[Minutes]] = lambda: iter(())

    def nothing_read(self) -> NoUsableMember:
        """Return the error for a past that could not be looked at: it must not sound as if there was nothing in it."""
        return NoUsableMember(
            "cannot read from any member or stored snapshot"
            if self.knows_any()
            else "no etcd endpoints or snapshot store configured",
            next_step="Specify the members with --endpoints https://HOST:2379 --cacert FILE --cert FILE --key FILE, "
            "or a snapshot source with --store PLACE or --from FILE.",
        )


def member_minutes(
    members: HistoryConnector | None, *, ports: LiveSnapshotDependencies, tell: Callable[[str], object]
) -> Iterator[Minutes]:
    """Lend the last minutes of one member, else a snapshot that is kept nowhere; nothing where neither can be had.

    `members` None: only Talos leads to them. `tell` is given why one could not be read.
    """
    with ExitStack() as opened:
        minutes = live_minutes(members, opened, clock=ports.context.clock, tell=tell) if members is not None else None
        if minutes is None:
            try:
                minutes = Minutes.of(opened.enter_context(open_now(ports)))
            except EtcdError as error:
                tell(str(error))
                return
        yield minutes


def live_minutes(
    members: HistoryConnector,
    opened: ExitStack,
    *,
    clock: Clock,
    tell: Callable[[str], object],
    deadline: float = _HISTORY_SECONDS,
) -> Minutes | None:
    """Return the last minutes of the first member that answers, which `opened` closes; None: none does, and `tell` was given why.

    `deadline` is seconds for each call.
    """
    for endpoint in members.endpoints:
        with ExitStack() as tried:
            try:
                found = tried.enter_context(members.history(endpoint, deadline=deadline))
                known = found.revision  # asks for all of it
            except EtcdError as error:
                tell(str(error))
                continue
            opened.push(tried.pop_all())
            return Minutes(f"etcd at {endpoint}, revision {known}", found, taken_at=clock.now())
    return None


def stored_minutes(
    snapshots: Iterable[Snapshot], *, ports: StoredSnapshotDependencies, limit: int
) -> Iterator[Minutes]:
    """Lend the last minutes of one sound snapshot after the other, the newest first, `limit` at most. They are given oldest first."""
    sound = [each for each in snapshots if not each.is_damaged]
    for snapshot in sound[::-1][:limit]:
        with open_stored(snapshot, ports=ports) as database:
            yield Minutes.of(database, place=f"snapshot {snapshot.id}", said=str(snapshot.id))


@dataclass(frozen=True, slots=True)
class Then:
    """What was found, and where: for people, and for programs. `uid` is that of the cluster, as in ObjectHistory."""

    headline: str
    document: dict[str, Any]
    found: FoundObjects
    uid: str = ""


def find_then(places: Places, wanted: Wanted, choice: ClusterChoice, *, revision: int | None) -> Then:
    """Return the objects as a snapshot has them, or as they were at a revision that a member or a snapshot still knows.

    Raises SnapshotNotFound where nothing has the revision, and NoUsableMember where nothing could be asked for it.
    """
    if revision is None:
        with places.database() as database:
            objects = choice.database(database.versions)
            return Then(database.headline, database.document, find_live(objects, wanted), objects.uid)
    looked: list[str] = []
    for minutes in places.minutes(MOST_SNAPSHOTS):
        is_left = minutes.history.compact_revision <= revision
        if (is_left or wanted.names) and revision <= minutes.history.revision:
            past = minutes.objects(choice)
            if (found := _find_as_of(past, wanted, revision)) is not None:
                return Then(
                    plain(f"{minutes.place}, as of revision {revision}"),
                    {"source": minutes.place, "taken_at": as_document(minutes.taken_at), "revision": revision},
                    found,
                    past.uid,
                )
        looked.append(minutes.place)
    if not looked:
        raise places.nothing_read()
    raise SnapshotNotFound(
        f"revision {revision} is not available in {' or '.join(looked)}",
        next_step=hint("List the available versions:", ShellCommand(_history_command(wanted, choice))),
    )


def _find_as_of(past: ObjectHistory, wanted: Wanted, revision: int) -> FoundObjects | None:
    """Return the objects as they were at a revision; None where that was compacted.

    Of single objects a compaction leaves the version that it met. That one is older, and `objects history` lists it.
    """
    compacted = past.source.compact_revision
    if revision >= compacted:
        return find_at(past, wanted, revision)
    if not wanted.names:
        return None
    found = find_at(past, wanted, compacted)
    names_each = len(found.objects) == len(wanted.names) and (
        wanted.only_itself or not any(map(holds_others, found.objects))
    )
    return found if names_each and all(each.revision <= revision for each in found.objects) else None


def _history_command(wanted: Wanted, choice: ClusterChoice) -> str:
    """Return the command for the versions of what is meant, with placeholders only for what was not said."""
    names = [f"{kind}/{name}" for kind, name in wanted.names[:1]] or ["KIND/NAME"]
    places = [word for each in wanted.namespaces for word in ("-n", each)]
    prefix = ["--etcd-prefix", choice.prefix] if choice.prefix is not None else []
    return shlex.join(["etcd-dr", "objects", "history", *names, *places, *prefix])
