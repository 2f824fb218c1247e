"""Checks the two rules for locks with running clients, over random handovers, outages and recovery methods.

1. A holder that may have lost a lock does not get it back.
2. No other client gets a lock while its last holder may still rely on it.
"""

from __future__ import annotations

import random
import time
from contextlib import ExitStack
from dataclasses import dataclass, field
from itertools import count

import pytest

from etcd_dr.domain.recovery.planning import workload_plan
from fakes.polling import eventually
from real.key_holders import HolderSite
from real.peers.lock_clients import EtcdctlLock, LockClient, NamedLeader

pytestmark = [pytest.mark.suite("clients"), pytest.mark.timeout(600)]

TTL_SECONDS = 20  # Longer than a recovery, so that holders outlive it.
METHODS = ("rollback", "large rollback", "disk loss", "older snapshot", "rebuild")
LOCKS = ("/queues/a", "/queues/b", "/queues/c", "/leaders/a", "/leaders/b", "/leaders/c")


@dataclass
class Lock:
    name: str
    holder: LockClient | None = None
    former_holders: list[LockClient] = field(default_factory=list)
    contender: LockClient | None = None


class History:
    def __init__(self, site, stack, seed):
        self.site = site
        self.stack = stack
        self.random = random.Random(seed)
        self.locks = [Lock(name) for name in LOCKS]
        self.numbers = count()

    def start_client(self, lock):
        name = f"client-{next(self.numbers)}"
        if lock.name.startswith("/queues/"):
            output = self.site.directory / f"{name}.out"
            client = EtcdctlLock(lock.name, ttl_seconds=TTL_SECONDS, output=output, environment=self.site.environment)
        else:
            client = NamedLeader(lock.name, name, ttl_seconds=TTL_SECONDS, cluster=self.site.cluster)
        self.stack.callback(client.close)
        return client

    def change_holders(self, locks=None):
        """Release a held lock, give a free one to a new client, or do both."""
        for lock in locks or self.random.choices(self.locks, k=4):
            was_held = lock.holder is not None
            if was_held:
                lock.holder.release()
                lock.former_holders.append(lock.holder)
                lock.holder = None
            if not was_held or self.random.random() < 0.7:
                lock.holder = self.start_client(lock)
                eventually(lambda lock=lock: lock.holder.has_lock)

    def find_violations(self):
        """Compete for every lock until each contender has it, and yield the rules that are broken meanwhile.

        A holder that has kept its lock for two TTLs is told to release it.
        """
        for lock in self.locks:
            lock.contender = self.start_client(lock)
        release_at = time.monotonic() + 2 * TTL_SECONDS
        while waiting := [lock for lock in self.locks if lock.contender is not None]:
            for lock in waiting:
                is_taken = lock.contender.has_lock  # This is read first, because the holder's claim only ever ends.
                is_held = lock.holder is not None and lock.holder.has_lock
                yield from (f"{lock.name} returned to {c.name}" for c in lock.former_holders if c.has_lock)
                if is_taken and is_held:
                    yield f"{lock.name} has two holders"
                if is_taken:
                    lock.contender = None
                elif is_held and time.monotonic() > release_at:
                    lock.holder.release()
            assert time.monotonic() < release_at + 3 * TTL_SECONDS, [lock.name for lock in waiting]
            time.sleep(0.05)


def break_and_recover(history, method, *flags):
    site = history.site
    if method == "rebuild":
        site.stop("m1")
    history.change_holders()
    if method == "older snapshot":
        site.save()
        history.change_holders()
    if method not in ("rollback", "large rollback"):
        site.wipe(*(("m2", "m3") if method == "rebuild" else ("m1",)))
        time.sleep(history.random.choice((0, 0, TTL_SECONDS / 2, TTL_SECONDS + 2)))
    if method == "rebuild":
        site.recover("--method", "rebuild", *flags)
    else:
        site.roll_back(*flags)


@pytest.fixture
def open_history(fresh_cluster, tmp_path, stock_tools):
    with ExitStack() as stack:

        def open_history(seed, *, size):
            history = History(HolderSite(fresh_cluster(size=size), tmp_path, stock_tools), stack, seed)
            history.change_holders([history.locks[0], history.locks[-1]])
            history.change_holders(history.random.sample(history.locks[1:-1], k=2))
            history.site.snapshot = history.site.save()
            return history

        yield open_history


@pytest.mark.parametrize("seed", range(10))
def test_lock_has_one_holder_and_never_returns_to_a_former_one(open_history, monkeypatch, seed):
    method = METHODS[seed % len(METHODS)]
    history = open_history(seed, size=3 if method == "rebuild" else 1)
    if method == "large rollback":
        monkeypatch.setattr(workload_plan, "_MAX_COMPARED_BYTES", 0)

    break_and_recover(history, method)

    assert next(history.find_violations(), None) is None


def test_exact_restore_breaks_the_rules(open_history):
    history = open_history(0, size=1)
    leader = history.locks[-1]
    history.change_holders([leader])

    history.site.roll_back("--exact")

    assert next(history.find_violations(), None) == f"{leader.name} returned to {leader.former_holders[0].name}"
