"""A model of an etcd cluster that knows which writes were acknowledged and which disk holds them.

This module describes etcd, not etcd-dr. It must not import the product.

The original cluster acknowledged the writes up to revision 30, and then the disaster occurred. Afterward, some members
may have formed a quorum without that data, and acknowledged other writes at the same revisions.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from functools import cache
from itertools import combinations
from typing import NamedTuple

SECONDS_PER_WRITE = 10
END_OF_TIME = 2000
"""The time of the recovery, in seconds since the cluster was created."""
ADDRESSES = {
    f"{prefix}cp{n}": f"10.0.{net}.{n}" for net, prefix in enumerate(("", "new-", "other-")) for n in range(1, 6)
}
"""The address of each machine. Talos plans identify nodes by their addresses."""


class Branch(NamedTuple):
    """A sequence of writes that starts at `first_revision`. Earlier revisions are those of the original branch."""

    name: str
    first_revision: int
    started_at: int


ORIGINAL = Branch("original", 2, started_at=0)
BOOTSTRAPPED = Branch("bootstrapped again", 2, started_at=1000)
FORKED = Branch("continued from an old copy", 11, started_at=1000)
OTHER_CLUSTER = Branch("another cluster", 2, started_at=0)


class Write(NamedTuple):
    branch: Branch
    revision: int

    @property
    def time(self) -> int:
        return self.branch.started_at + SECONDS_PER_WRITE * self.revision


class Data(NamedTuple):
    """All writes of a branch up to a revision."""

    branch: Branch
    revision: int

    @property
    def writes(self) -> frozenset[Write]:
        return _writes_up_to(self.branch, self.revision)

    @property
    def written_at(self) -> int:
        return Write(self.branch, self.revision).time


@cache
def _writes_up_to(branch: Branch, revision: int) -> frozenset[Write]:
    return frozenset(Write(branch if n >= branch.first_revision else ORIGINAL, n) for n in range(2, revision + 1))


LATEST = Data(ORIGINAL, 30)
LAGGING = Data(ORIGINAL, 25)
OLD_COPY = Data(ORIGINAL, 10)


class Process(Enum):
    RUNNING = auto()
    PARTITIONED = auto()
    """The member responds to clients, but cannot reach its peers."""
    STOPPED = auto()


class Damage(Enum):
    NONE = auto()
    WAL = auto()
    DATABASE = auto()
    VALUE = auto()
    """One old value has changed, which only the hash of all data reveals."""


@dataclass(frozen=True)
class Machine:
    """A member and its node. `log` is None if the disk is empty. `unflushed` writes are not yet in the database."""

    log: Data | None = LATEST
    process: Process = Process.STOPPED
    unflushed: int = 0
    damage: Damage = Damage.NONE
    is_accessible: bool = True
    is_destroyed: bool = False
    is_learner: bool = False
    is_blank: bool = False
    """The machine is new, so etcd cannot start on it until it has been set up."""

    @property
    def database(self) -> Data | None:
        """The data that a rebuild gets from the member. Every WAL of the model starts with the first write."""
        if self.log is None or self.damage is not Damage.WAL:
            return self.log
        return self.log._replace(revision=self.log.revision - self.unflushed)

    @property
    def responds(self) -> bool:
        return self.process is not Process.STOPPED

    @property
    def can_start(self) -> bool:
        return self.log is not None and self.damage in (Damage.NONE, Damage.VALUE)

    @property
    def has_forgotten_writes(self) -> bool:
        """Whether the member would vote although it has lost acknowledged writes, which Raft does not tolerate."""
        return self.log is not None and self.log not in (LATEST, LAGGING)


MEMBER_STATES = {
    "running": Machine(process=Process.RUNNING),
    "stopped": Machine(),
    "crashed": Machine(unflushed=3),
    "lagging": Machine(LAGGING),
    "partitioned": Machine(LAGGING, Process.PARTITIONED),
    "inaccessible": Machine(process=Process.RUNNING, is_accessible=False),
    "powered off": Machine(is_accessible=False),
    "destroyed": Machine(None, is_accessible=False, is_destroyed=True),
    "wiped": Machine(None),
    "blank": Machine(None, is_blank=True),
    "damaged WAL": Machine(damage=Damage.WAL),
    "damaged database": Machine(damage=Damage.DATABASE),
    "damaged value": Machine(damage=Damage.VALUE),
    "rolled back": Machine(OLD_COPY),
    "rolled back and running": Machine(OLD_COPY, Process.RUNNING),
    "rolled back and used": Machine(Data(FORKED, 35)),
    "bootstrapped again": Machine(Data(BOOTSTRAPPED, 21)),
    "bootstrapped again and busy": Machine(Data(BOOTSTRAPPED, 40)),
    "bootstrapped again and running": Machine(Data(BOOTSTRAPPED, 40), Process.RUNNING),
    "learner": Machine(process=Process.RUNNING, is_learner=True),
}
TALOS_MEMBER_STATES = MEMBER_STATES | {"recreated": Machine(Data(BOOTSTRAPPED, 1), Process.RUNNING)}
"""On Talos, automation can bootstrap an empty cluster before anyone restores the data."""


@dataclass(frozen=True)
class Backup:
    """A snapshot. Its damage is revealed only by a download."""

    data: Data
    is_damaged: bool = False


STORE_STATES = {
    "none": (),
    "older": (Backup(Data(ORIGINAL, 15)),),
    "newer": (Backup(Data(ORIGINAL, 28)),),
    "damaged": (Backup(Data(ORIGINAL, 15)), Backup(Data(ORIGINAL, 28), is_damaged=True)),
    "foreign": (Backup(Data(OTHER_CLUSTER, 20)),),
}


def majority(count: int) -> int:
    return count // 2 + 1


@dataclass(frozen=True)
class World:
    """The machines of a cluster, by name, and the snapshots in its store. `spares` are blank machines elsewhere."""

    machines: dict[str, Machine]
    backups: tuple[Backup, ...]
    spares: frozenset[str] = frozenset()
    is_talos: bool = False

    @classmethod
    def of(cls, member_states: Sequence[str], store_state: str, *, is_talos: bool = False) -> World:
        states = TALOS_MEMBER_STATES if is_talos else MEMBER_STATES
        machines = {f"cp{number}": states[state] for number, state in enumerate(member_states, start=1)}
        return cls(machines, STORE_STATES[store_state], is_talos=is_talos)

    def with_machines(self, machines: dict[str, Machine]) -> World:
        return replace(self, machines=self.machines | machines)

    def with_spares_for(self, names: Iterable[str]) -> World:
        return replace(self, spares=frozenset(f"new-{name}" for name in names))

    @property
    def blank_machines(self) -> frozenset[str]:
        return self.spares.union(name for name, machine in self.machines.items() if machine.is_blank)

    @property
    def voters(self) -> dict[str, Machine]:
        return {name: machine for name, machine in self.machines.items() if not machine.is_learner}

    @property
    def quorum(self) -> int:
        return majority(len(self.voters))

    @property
    def is_possible(self) -> bool:
        """Whether a real cluster can reach this state."""
        voters = list(self.voters.values())
        logs = [machine.log for machine in self.machines.values() if machine.log is not None]
        if len(voters) - sum(machine.log == LAGGING for machine in voters) < self.quorum or not voters:
            return False  # A majority must have logged the last acknowledged write.
        later_branches = {log.branch for log in logs} - {ORIGINAL}
        writers = sum(machine.log is None or machine.log.branch in later_branches for machine in voters)
        if len(later_branches) > 1 or (later_branches and writers < self.quorum):
            return False  # Writing a branch requires a quorum, and the model has one such event.
        connected = {machine.log for machine in self.machines.values() if machine.process is Process.RUNNING}
        return len(connected) <= 1

    @property
    def serving_data(self) -> Data | None:
        running = [machine.log for machine in self.voters.values() if machine.process is Process.RUNNING]
        return running[0] if len(running) >= self.quorum else None

    @property
    def acknowledged_writes(self) -> frozenset[Write]:
        return LATEST.writes.union(*(machine.log.writes for machine in self.machines.values() if machine.log))

    def is_visible(self, machine: Machine) -> bool:
        """On Talos, a member can be queried only through its node."""
        return machine.is_accessible or (machine.responds and not self.is_talos)

    @property
    def visible_writes(self) -> frozenset[Write]:
        """The acknowledged writes of which a reachable machine or the store has any evidence."""
        machines = [machine for machine in self.machines.values() if self.is_visible(machine) and machine.log]
        longest = max((machine.log.revision for machine in machines if machine.database), default=0)
        # Without a database, only the length of a member's log is known.
        copies = [machine.log for machine in machines if machine.database or machine.log.revision > longest]
        copies += [backup.data for backup in self.backups]
        return self.acknowledged_writes & frozenset().union(*(data.writes for data in copies if data))

    @property
    def has_foreign_store(self) -> bool:
        return any(backup.data.branch is OTHER_CLUSTER for backup in self.backups)

    def possible_leaders(self, running: Sequence[str]) -> Iterator[str]:
        """Yield each member that can win an election among the running members.

        A member votes for a candidate unless its own log is longer. Terms are ignored, and logs of different branches
        are unordered, so that the result includes every possible winner.
        """
        logs = {name: machine.log for name, machine in self.voters.items() if name in running and machine.log}
        for name, log in logs.items():
            supporters = [other for other in logs.values() if not log.writes < other.writes]
            if any(log in group for group in combinations(supporters, self.quorum)):
                yield name
