"""The events that happen while a recovery is paused or killed, and the record of what clients have seen."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto
from random import Random

from robustness.cluster import ELECTION_SECONDS, Member
from robustness.disk_faults import mount
from robustness.environment import Environment
from robustness.ledger import Write, describe
from robustness.manual_restore import download_snapshot, restore_with_etcdutl
from robustness.properties import Document
from robustness.transcript import HarnessError, Violation, poll, wait_for
from robustness.workload import Workload

_FIRST_NEW_PORT = 4010


class Effect(Enum):
    """What an event means for the plan."""

    HARMLESS = auto()
    INVALIDATES = auto()
    UNDECIDED = auto()
    """The recovery may finish or stop, as long as the other properties hold."""


class Origin(Enum):
    OLD = "the old cluster"
    RECOVERED = "the recovered cluster"
    OTHER = "a cluster that someone else has restored"


@dataclass(frozen=True)
class Served:
    """The newest write and revision that clients have seen in one cluster."""

    head: Write | None
    revision: int


class Events:
    """Applies events to the cluster of `plan`. `served` has the state that each cluster has shown to its clients."""

    def __init__(self, env: Environment, plan: Document, plan_args: list[str], random: Random) -> None:
        self.served: dict[Origin, Served] = {}
        self.is_replaced = False
        """Whether a manual restore or a second recovery has replaced the cluster."""
        self.is_killed = False
        self.removed_members: list[Member] = []
        self._env = env
        self._cluster = env.cluster
        self._plan = plan
        self._plan_args = plan_args
        self._random = random
        self._snapshot = download_snapshot(env)
        self._old_directories = {
            member: (member.data_dir / "member").stat().st_ino for member in env.cluster.members if member.wal_files
        }
        self._record()

    def apply(self, event: str) -> Effect:
        effect = EVENTS[event](self)
        self._record()
        self._env.transcript.count("events", event, f"({effect.name.lower()})")
        return effect

    def write(self) -> Effect:
        self._write(self._wait_for_serving())
        return Effect.HARMLESS

    def move_leader(self) -> Effect:
        members = self._wait_for_serving()
        statuses = {member: member.read_status() for member in members}
        leader = next(member for member, status in statuses.items() if status["leader"] == _member_id(status))
        target = _member_id(statuses[self._random.choice([member for member in members if member is not leader])])
        leader.call("maintenance/transfer-leadership", {"targetID": target})
        wait_for(lambda: leader.read_status()["leader"] != _member_id(statuses[leader]), "another leader")
        self._write(members)
        return Effect.HARMLESS

    def restart_member(self) -> Effect:
        members = self._wait_for_serving()
        member = self._random.choice(members)
        member.kill()
        member.start()
        self._write(members)
        return Effect.HARMLESS

    def start_stopped_members(self) -> Effect:
        """Start the members that still have their old data, as a reboot or a colleague would."""
        members = [member for member in self._cluster.members if self._has_old_data(member)]
        if self._plan["chosen"]["way"] == "replace":
            members.append(self._cluster[self._plan["chosen"]["target"]])
            mount(members[-1])
        self._start_old_members(members)
        if self._plan["chosen"]["way"] == "start" or is_rollback(self._plan):
            return Effect.UNDECIDED
        return Effect.INVALIDATES

    def start_lost_members(self) -> Effect:
        lost = [member for member in self._cluster.members if not member.is_accessible]
        if self._random.random() < 0.5:
            self._env.transcript.note("the nodes of the lost members are accessible again")
            for member in lost:
                member.set_accessible(True)
        survivors = [member for member in self._cluster.members if member.is_running and self._has_old_data(member)]
        self._start_old_members([*lost, *survivors])
        return Effect.INVALIDATES

    def add_members(self) -> Effect:
        members = self._wait_for_serving()
        # Two new members keep their quorum if a recovery stops the only old member.
        count = 2 if len(members) == 1 else self._random.choice([1, 2])
        for index in range(count):
            members.append(self._cluster.add_member(_FIRST_NEW_PORT + index, peers=members))
        self._write(members)
        return Effect.INVALIDATES

    def remove_member(self) -> Effect:
        members = self._wait_for_serving()
        member = members.pop(self._random.randrange(len(members)))
        self._cluster.remove_member(member, through=members[0])
        self.removed_members.append(member)
        self._write(members)
        return Effect.INVALIDATES

    def restore_manually(self) -> Effect:
        """Restore the snapshot on all accessible nodes. With the default token, the cluster keeps its ID."""
        members = [member for member in self._cluster.members if member.is_accessible]
        flags = self._random.choice([[], ["--initial-cluster-token=manual"]])
        flags += self._random.choice([[], ["--bump-revision=1000000000", "--mark-compacted"]])
        self._env.transcript.note(f"restoring manually with {flags}")
        for member in members:
            member.kill()
            if member.data_dir.exists():
                member.data_dir.rename(member.data_dir.with_name("data-before-manual-restore"))
        restore_with_etcdutl(self._env, self._snapshot, members, *flags)
        self._adopt(members)
        return Effect.INVALIDATES

    def recover_again(self) -> Effect:
        """Recover from another machine. If the first command is dead, continue without the store's lock."""
        options = ["--state-dir", str(self._env.directory / "other-state")]
        if self._try_recovery(options):
            raise Violation("10-not-locked", "a second recovery has finished although the first one holds the lock")
        if not self.is_killed:
            return Effect.HARMLESS
        if not self._try_recovery([*options, "--no-store-writes"]):
            return Effect.UNDECIDED
        self._adopt(self._wait_for_serving())
        return Effect.INVALIDATES

    def _try_recovery(self, options: list[str]) -> bool:
        program = self._env.program
        args = self._plan_args if "--method" in self._plan_args else [*self._plan_args, "--allow-data-loss"]
        result = program.run(*args)
        if result.status == 0 and result.document["chosen"]["way"] in ("rebuild", "restore"):
            path = self._env.directory / "second-plan.json"
            path.write_text(json.dumps(result.document))
            result = program.run("recover", "run", "--plan", str(path), "--yes", *options)
            if result.status == 0:
                self._env.transcript.count("second recoveries", "finished")
                return True
        self._env.transcript.count("second recoveries", result.error.get("code", "not needed"))
        return False

    def _adopt(self, members: list[Member]) -> None:
        """Write to a cluster that someone else has restored. The earlier loss was that person's decision."""
        self.is_replaced = True
        self._env.ledger.accept_loss(self._env.ledger.head_of(wait_for(members[0].read, "the restored data").data))
        self._write(members)

    def _has_old_data(self, member: Member) -> bool:
        directory = member.data_dir / "member"
        return directory.exists() and directory.stat().st_ino == self._old_directories.get(member)

    def _start_old_members(self, members: list[Member]) -> None:
        self._env.transcript.note(f"starting {', '.join(member.name for member in members)} with the old data")
        for member in members:
            if not member.is_running:
                member.start()
        self._write(members)

    def _wait_for_serving(self) -> list[Member]:
        running = [member for member in self._cluster.members if member.is_running]
        if not running or not poll(lambda: all(member.read() for member in running), 40 * ELECTION_SECONDS):
            raise HarnessError("the event needs a serving cluster")
        return running

    def _write(self, members: list[Member]) -> None:
        workload = Workload(self._env.ledger, members, self._random)
        workload.write(self._random.randint(3, 12))
        self._env.transcript.note(f"clients have reached {describe(workload.head)}, revision {workload.revision}")

    def _record(self) -> None:
        expected_id = (self._plan.get("expected") or {}).get("cluster_id")
        for response in self._cluster.read_all().values():
            origin = Origin.OLD
            if self.is_replaced:
                origin = Origin.OTHER
            elif expected_id and int(expected_id, 16) == int(response.cluster_id):
                origin = Origin.RECOVERED
            self.served[origin] = Served(self._env.ledger.head_of(response.data), response.revision)


def is_rollback(plan: Document) -> bool:
    """Return whether the user has agreed to discard the writes of a cluster that has quorum."""
    return plan["chosen"]["way"] == "restore" and plan["facts"]["standing"] == "held"


def _member_id(status: Document) -> str:
    return status["header"]["member_id"]


EVENTS: dict[str, Callable[[Events], Effect]] = {
    "writes": Events.write,
    "another leader": Events.move_leader,
    "restarted member": Events.restart_member,
    "stopped members return": Events.start_stopped_members,
    "lost members return": Events.start_lost_members,
    "added members": Events.add_members,
    "removed member": Events.remove_member,
    "manual restore": Events.restore_manually,
    "second recovery": Events.recover_again,
    "second attempt": Events.write,  # The second attempt follows the abort of an attempt that has served these writes.
}
