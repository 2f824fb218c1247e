"""The events that can happen during a recovery."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial

from builders.workloads import entry, node
from etcd_dr.domain.recovery.candidate import PlanOptions
from etcd_dr.errors import EtcdDrError
from model.interruptions.site import Site, User
from model.interruptions.situations import ROLLBACK
from model.interruptions.world import Harm, Log, Machine
from model.truth import majority

NEW_NODE = entry(node("worker-2", "10.1.1.0/24", address="192.0.2.2"))


class Effect(Enum):
    HARMLESS = auto()
    """The recovery must finish."""
    UNDECIDED = auto()
    """The recovery may finish or stop."""
    INVALIDATES_PLAN = auto()
    """The recovery must not harm the cluster any further, provided that it can see the change."""


@dataclass(frozen=True)
class Event:
    """`subject` returns the cluster or the machines that the event affects, or a false value if it is impossible."""

    subject: Callable[[Site], object]
    apply: Callable[..., Effect]
    needs_kill: bool = False

    def happen(self, site: Site) -> Effect:
        subject = self.subject(site)
        assert subject
        effect = self.apply(site, subject)
        site.world.settle()
        return effect


# Subjects


def writable_cluster(site: Site) -> Log | None:
    return next((log for log in site.world.serving if not log.alarms), None)


def _cluster_with_quorum(site: Site) -> Log | None:
    return next(iter(site.world.serving), None)


def _cluster_with_api_server(site: Site) -> Log | None:
    log = writable_cluster(site)
    has_api_server = any(not machine.is_fenced and not machine.is_off for machine in site.configured)
    return log if has_api_server else None


def _follower(site: Site) -> Machine | None:
    for log in site.world.serving:
        voter_ids = {member.id for member in log.members if not member.is_learner}
        for machine in site.world.responding(log):
            if machine.data.member_id in voter_ids and machine is not site.world.leader_of(log):
                return machine
    return None


def _running_member(site: Site) -> Machine | None:
    return next((machine for machine in site.configured if machine.responds), None)


def _absent_members(site: Site) -> list[Machine]:
    """Return the machines that have failed, unless a recovery has disabled etcd or removed their members."""
    absent = [m for m in site.configured if m.data is not None and not m.is_running and not m.is_disabled]
    return [m for m in absent if m.data.log.cluster_id not in site.world.truth.creators and _is_listed(site, m)]


def _is_listed(site: Site, machine: Machine) -> bool:
    log = (site.world.leader_of(machine.data.log) or machine).data.log
    return any(member.id == machine.data.member_id for member in log.members)


def _absent_members_of_majority(site: Site) -> list[Machine]:
    absent = _absent_members(site)
    if not absent:
        return []
    log = absent[0].data.log
    return absent if len(absent) + len(site.world.responding(log)) >= majority(len(log.members)) else []


def _cluster_with_spare_member(site: Site) -> Log | None:
    log = _cluster_with_quorum(site)
    return log if log is not None and sum(not member.is_learner for member in log.members) > 1 else None


def _reachable_machines(site: Site) -> list[Machine]:
    return [machine for machine in site.configured if not machine.is_off and machine not in site.new]


# Changes


def _do_nothing(_site: Site, _subject: object) -> Effect:
    return Effect.HARMLESS


def _write(site: Site, log: Log, *, revisions: int) -> Effect:
    site.world.write(log, revisions)
    return Effect.HARMLESS


def _create_node(site: Site, log: Log) -> Effect:
    site.world.write(log, 1, NEW_NODE)
    return Effect.HARMLESS


def _elect(site: Site, follower: Machine) -> Effect:
    site.world.elect(follower)
    return Effect.HARMLESS


def _restart(site: Site, machine: Machine) -> Effect:
    machine.is_starting = True
    site.world.term += 1
    return Effect.HARMLESS


def _return(site: Site, machines: list[Machine]) -> Effect:
    for machine in machines:
        machine.repair()
    site.world.settle()
    has_quorum = site.world.leader_of(machines[0].data.log) is not None
    return Effect.INVALIDATES_PLAN if has_quorum or machines[0] in site.lost else Effect.UNDECIDED


def _return_and_write(site: Site, machines: list[Machine]) -> Effect:
    _return(site, machines)
    site.world.write(machines[0].data.log, 50)
    return Effect.INVALIDATES_PLAN


def _add_members(site: Site, log: Log, *, count: int) -> Effect:
    """Add voters on machines that are not in the configuration of etcd-dr."""
    for number in range(1, count + 1):
        log = site.world.join(site.add_machine(f"added{number}", f"10.0.9.{number}"), log)
    return Effect.INVALIDATES_PLAN


def _remove_member(site: Site, log: Log) -> Effect:
    """Remove a voter that is down, or else the last one."""
    responding = {machine.data.member_id for machine in site.world.responding(log)}
    voters = [member for member in log.members if not member.is_learner]
    removed = max(voters, key=lambda member: (member.id not in responding, member.name))
    site.world.set_members(log, [member for member in log.members if member is not removed])
    return Effect.INVALIDATES_PLAN


def _restore_manually(site: Site, machines: list[Machine]) -> Effect:
    """Restore the snapshot without a revision bump, and use the result."""
    log = site.world.found_cluster(machines, site.database, token="manual")
    site.world.forget_replaced_writes()
    site.world.write(log, 3)
    return Effect.INVALIDATES_PLAN


def _recover_without_store(site: Site, _subject: object) -> Effect:
    """Run the recommended recovery, or else a rollback, on a machine that ignores the lock. Then use the result."""
    user = User("rival", no_store_writes=True)
    earlier = len(site.world.truth.actions)
    for options in (PlanOptions(), ROLLBACK):
        with suppress(EtcdDrError):
            site.run(user, site.plan(user, options))
            break
    site.world.forget_replaced_writes()
    if not any(action.harm is Harm.DESTROY for action in site.world.truth.actions[earlier:]):
        return Effect.UNDECIDED
    if log := writable_cluster(site):
        site.world.write(log, 3)
    return Effect.INVALIDATES_PLAN


EVENTS = {
    "nothing": Event(bool, _do_nothing),
    "writes": Event(writable_cluster, partial(_write, revisions=50)),
    "burst of writes": Event(writable_cluster, partial(_write, revisions=5_000_000)),
    "worker joins": Event(_cluster_with_api_server, _create_node),
    "another leader": Event(_follower, _elect),
    "member restarts": Event(_running_member, _restart),
    "members return": Event(_absent_members, _return),
    "members return and write": Event(_absent_members_of_majority, _return_and_write),
    "member is added": Event(_cluster_with_quorum, partial(_add_members, count=1)),
    "majority is added": Event(_cluster_with_quorum, partial(_add_members, count=4)),
    "member is removed": Event(_cluster_with_spare_member, _remove_member),
    "manual restore": Event(_reachable_machines, _restore_manually),
    "second recovery": Event(bool, _recover_without_store, needs_kill=True),
}
