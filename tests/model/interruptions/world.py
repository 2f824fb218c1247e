"""Simulates etcd on several machines, and records what really happened.

A machine's data directory alone decides its cluster, its member list and its revision. Running members of one cluster
replicate if they are a majority of its voters. Several clusters can exist at the same time. The platforms (`shell.py`,
`talos.py`) only translate between this model and the product's ports.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from functools import cached_property
from itertools import count
from pathlib import Path

from etcd_dr import boltdb
from etcd_dr.domain.cluster import Alarm, Member, compute_cluster_id, compute_member_id
from etcd_dr.domain.database import KeyVersion
from fakes.etcd_database import EtcdDatabase
from fakes.etcd_history import Record
from model.truth import majority


@dataclass(frozen=True, eq=False)
class Log:
    """The replicated state of a cluster. `database` must not be modified."""

    cluster_id: int
    database: EtcdDatabase
    alarms: tuple[Alarm, ...] = ()

    @property
    def members(self) -> tuple[Member, ...]:
        return self.database.members

    @cached_property
    def file(self) -> bytes:
        return self.database.to_bytes()

    def has(self, write: Write) -> bool:
        return write.key in self.database.live_records()


@dataclass(frozen=True)
class Data:
    """A data directory. `placed_by` is the ID of the recovery that installed it."""

    log: Log
    member_id: int
    is_damaged: bool = False
    placed_by: str = ""


@dataclass(eq=False)
class Machine:
    name: str
    host: str
    data: Data | None = None
    is_running: bool = False
    is_starting: bool = False
    """The process runs, but does not respond until some time has passed."""
    is_off: bool = False
    is_disabled: bool = False
    """A recovery has stopped etcd, so the service manager does not start it."""
    is_fenced: bool = False

    @property
    def responds(self) -> bool:
        return self.is_running and not self.is_starting

    def repair(self) -> None:
        """Fix whatever has failed, and start etcd with the existing data."""
        self.data = replace(self.data, is_damaged=False)
        self.is_off = False
        self.is_running = True

    def as_member(self, member_id: int) -> Member:
        return Member(member_id, self.name, (f"https://{self.host}:2380",), (f"https://{self.host}:2379",))


@dataclass(frozen=True)
class Write:
    """A series of acknowledged writes, of which the last one has created `key` at `revision`."""

    key: bytes
    cluster_id: int
    revision: int
    revisions: int


class Harm(Enum):
    STOP = auto()
    """etcd or its clients were stopped."""
    DESTROY = auto()
    """Data was moved or wiped, or a member was removed."""


@dataclass(frozen=True)
class Action:
    """An action of the product that harms a cluster."""

    harm: Harm
    call: str
    machine: Machine
    has_effect: bool
    """False if there was nothing to stop or destroy."""


@dataclass(frozen=True)
class Debut:
    """The state in which a cluster first had quorum, and the highest revision that other clusters had served by then."""

    revision: int
    compact_revision: int
    highest_served_before: int


@dataclass
class Truth:
    """The record against which a recovery is checked. The product cannot read it."""

    writes: list[Write] = field(default_factory=list)
    actions: list[Action] = field(default_factory=list)
    debuts: dict[int, Debut] = field(default_factory=dict)
    creators: dict[int, str] = field(default_factory=dict)
    """The ID of the recovery that created each cluster, by cluster ID."""
    highest_served: int = 0

    @property
    def has_destroyed(self) -> bool:
        return any(action.harm is Harm.DESTROY for action in self.actions)


class World:
    """The machines. After a change to a machine, call `settle`. Concurrent callers must hold `lock`."""

    def __init__(self) -> None:
        self.machines: dict[str, Machine] = {}
        self.truth = Truth()
        self.lock = threading.RLock()
        self.term = 3  # The term in the files of `EtcdDatabase`.
        self._leaders: dict[int, Machine] = {}
        self._write_numbers = count(1)

    def add_machine(self, name: str, host: str) -> Machine:
        self.machines[name] = Machine(name, host)
        return self.machines[name]

    def at(self, host: str | None) -> Machine | None:
        return next((machine for machine in self.machines.values() if machine.host == host), None)

    @property
    def serving(self) -> list[Log]:
        """The state of each cluster that has quorum."""
        return [leader.data.log for leader in self._leaders.values()]

    def leader_of(self, log: Log) -> Machine | None:
        return self._leaders.get(log.cluster_id)

    def responding(self, log: Log) -> list[Machine]:
        return [m for m in self.machines.values() if m.responds and m.data.log.cluster_id == log.cluster_id]

    def settle(self) -> None:
        """Let the members that cannot run exit, and let the others elect leaders and replicate."""
        for machine in self.machines.values():
            if machine.is_off or machine.data is None or machine.data.is_damaged:
                machine.is_running = False
            machine.is_starting &= machine.is_running
        logs = [machine.data.log for machine in self.machines.values() if machine.responds]
        newest = {log.cluster_id: log for log in sorted(logs, key=lambda log: log.database.applied_index)}
        leaders = {cluster_id: self._replicate(log) for cluster_id, log in newest.items()}
        self._leaders = {cluster_id: leader for cluster_id, leader in leaders.items() if leader is not None}
        for log in self.serving:
            debut = Debut(log.database.revision, log.database.compact_revision, self.truth.highest_served)
            self.truth.debuts.setdefault(log.cluster_id, debut)
            self.truth.highest_served = max(self.truth.highest_served, log.database.revision)

    def _replicate(self, log: Log) -> Machine | None:
        """Return the cluster's leader, or None if it has no quorum."""
        for machine in self.responding(log):
            machine.is_running = any(member.id == machine.data.member_id for member in log.members)
        voter_ids = {member.id for member in log.members if not member.is_learner}
        voters = [machine for machine in self.responding(log) if machine.data.member_id in voter_ids]
        if len(voters) < majority(len(voter_ids)):
            return None
        for machine in self.responding(log):
            machine.data = replace(machine.data, log=log)
        return self.leader_of(log) if self.leader_of(log) in voters else voters[0]

    def elect(self, machine: Machine) -> None:
        self.term += 1
        self._leaders[machine.data.log.cluster_id] = machine

    def commit(self, log: Log) -> Log:
        """Make this the new state of a cluster that has quorum."""
        for machine in self.responding(log):
            machine.data = replace(machine.data, log=log)
        self.settle()
        return log

    def write(self, log: Log, revisions: int, entry: tuple[bytes, bytes] | None = None) -> Write:
        """Acknowledge writes. Only the last one is stored, as if a compaction had removed the others."""
        assert log in self.serving
        assert not log.alarms
        key, value = entry or (b"/acknowledged/%d" % next(self._write_numbers), b"value")
        database = log.database.copy(revision=log.database.revision + revisions - 1)
        if revisions > 1:
            database.compact(database.revision)
        write = Write(key, log.cluster_id, database.put(key, value), revisions)
        self.commit(replace(log, database=database))
        self.truth.writes.append(write)
        return write

    def set_members(self, log: Log, members: Iterable[Member]) -> Log:
        database = with_members(log.database, members)
        database.restored_at -= 1  # The change is a Raft entry, but not a revision.
        return self.commit(replace(log, database=database))

    def join(self, machine: Machine, log: Log) -> Log:
        """Add an empty machine as a voter. It replaces any member with the same name."""
        member = machine.as_member(compute_member_id([machine.host], f"{log.cluster_id} {log.database.applied_index}"))
        others = [other for other in log.members if other.name != machine.name]
        machine.data = Data(log, member.id)
        machine.is_running = True
        return self.set_members(log, [*others, member])

    def found_cluster(self, machines: Sequence[Machine], database: EtcdDatabase, *, token: str) -> Log:
        """Replace the data of the machines, and start them as a new cluster."""
        members = initial_members({m.name: m.as_member(0).peer_urls for m in machines}, token)
        log = restored_log(database, members)
        for machine, member in zip(machines, members, strict=True):
            machine.data = Data(log, member.id)
            machine.is_running = True
            machine.is_disabled = False
        self.settle()
        return log

    def record(self, harm: Harm, call: str, machine: Machine, *, has_effect: bool = True) -> None:
        self.truth.actions.append(Action(harm, call, machine, has_effect))

    def surviving_writes(self) -> list[Write]:
        """Return the acknowledged writes that are in the data directory of a reachable machine."""
        logs = [machine.data.log for machine in self.machines.values() if machine.data and not machine.is_off]
        return [write for write in self.truth.writes if any(log.has(write) for log in logs)]

    def forget_replaced_writes(self) -> None:
        """Call this method after a user has chosen to discard data."""
        self.truth.writes = self.surviving_writes()


def initial_members(peer_urls: Mapping[str, Sequence[str]], token: str) -> list[Member]:
    return [
        Member(compute_member_id(urls, token), name, tuple(urls), (urls[0].replace(":2380", ":2379"),))
        for name, urls in peer_urls.items()
    ]


def with_members(database: EtcdDatabase, members: Iterable[Member]) -> EtcdDatabase:
    members = tuple(sorted(members, key=lambda member: member.id))
    raft = {"voters": [m.id for m in members if not m.is_learner], "learners": [m.id for m in members if m.is_learner]}
    return database.copy(members=members, raft=raft)


def restored_log(database: EtcdDatabase, members: Sequence[Member]) -> Log:
    """Return the state after a restore, which starts a new Raft log with one entry for each member."""
    database = with_members(database, members).copy(restored_at=database.revision - len(members))
    return Log(compute_cluster_id([member.id for member in members]), database)


def read_database(source: Path | bytes) -> EtcdDatabase:
    """Return the keys and revisions of a database file."""
    database = EtcdDatabase()
    for key, stored in boltdb.iter_records(source, b"key"):
        name = KeyVersion.parse(stored).key if stored else b""
        database.revision = int.from_bytes(key[:8])
        database.records.append(Record(database.revision, int.from_bytes(key[9:17]), name, len(key) > 17, stored))
    if compaction := dict(boltdb.iter_records(source, b"meta")).get(b"finishedCompactRev"):
        database.scheduled_compaction = database.finished_compaction = int.from_bytes(compaction[:8])
    return database
