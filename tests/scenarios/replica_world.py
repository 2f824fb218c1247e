"""Replicas of the operator over one etcd, one store and one API of leases, with time in the test's hands.

world = ReplicaWorld(tmp_path)
world.join("a", "b")
world.pass_seconds(60)          # rounds of every replica that is not paused
world.in_mid_upload("cut_off")  # once, at the first chunk that the next snapshot writes
world["a"].look()
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import replace
from datetime import datetime, timedelta
from functools import cached_property
from itertools import count
from pathlib import Path

from builders.environment import FakeEnvironment
from builders.operator import cluster_scope, prod_target
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.config.cluster import TripwireSection
from etcd_dr.domain.operator.leadership import LeaseTimings
from etcd_dr.errors import ApiDenied
from etcd_dr.operator.controller import ClusterController
from etcd_dr.operator.leadership import LeaseLeadership
from etcd_dr.operator.scope import ClusterScope
from etcd_dr.operator.standby import StatusExchange
from etcd_dr.ports.context import Context
from etcd_dr.workflows.snapshots.attempt import MemberGuard
from etcd_dr.workflows.snapshots.slots import SlotArbiter
from fakes.context import fake_context
from fakes.events import RecordingEvents
from fakes.leases import FakeLeaseApi
from rows import bend

TIMINGS = LeaseTimings(lease_seconds=30, renew_deadline_seconds=20, retry_seconds=5, request_seconds=4)
LIFE = timedelta(minutes=15)


class Replica:
    """One process. It is its own source of tokens, so that it can be seen in what it stores: a00000000001, …"""

    def __init__(self, world: ReplicaWorld, name: str) -> None:
        self.world, self.name = world, name
        self.connection = world.api.connection()
        self.events = RecordingEvents()
        self.cancellation = CancellationSwitch()
        self.context = Context(world.clock, self, self.events, world.progress, self.cancellation)
        self.looks: list[datetime] = []
        self.is_paused = False
        self._numbers, self._work = count(1), ExitStack()
        self.leadership = LeaseLeadership(
            clusters=world.clusters,
            replica_name=name,
            leases=self.connection,
            timings=TIMINGS,
            context=fake_context(clock=world.clock, events=self.events, cancellation=self.cancellation),
            now=world.clock.monotonic,
            check_schedule=lambda _: self.looks.append(world.clock.now()),
        )

    @cached_property
    def scope(self) -> ClusterScope:
        world, guard = self.world, MemberGuard()
        return cluster_scope(
            world,
            prod_target(tripwire=TripwireSection(enabled=False)),
            context=self.context,
            leadership=self.leadership,
            tools=lambda stop: replace(world.ports, context=self.context.with_cancellation(stop), guard=guard),
            arbiter=SlotArbiter(world.archive.with_context(self.context), now=world.clock.monotonic),
            claim_life=LIFE,
        )

    @cached_property
    def controller(self) -> ClusterController:
        return ClusterController(self.scope)

    @property
    def led(self) -> list[str]:
        return [status.cluster for status in self.leadership.statuses() if status.leads]

    def share_status(self) -> None:
        """Exchange the leader's status through the leases, as the operator process does."""
        self.leadership.exchange = StatusExchange(
            self.scope.board, clock=self.world.clock, refresh=lambda _: self.controller.refresh()
        )

    def token(self) -> str:
        return f"{self.name}{next(self._numbers):011x}"

    def said(self, event: str, field: str) -> list[object]:
        return [told.fields[field] for told in self.events.of(event)]

    def look(self) -> None:
        again_at = self.controller.check_schedule()
        self.looks += [again_at] if again_at is not None else []

    def pause(self) -> None:
        self.is_paused = True

    def wake(self) -> None:
        self.is_paused = False

    def delay_calls(self, seconds: float) -> None:
        self.connection.on_call = lambda: self.world.clock.advance(seconds)

    def forbid_leases(self) -> None:
        self.connection.refusal = ApiDenied("may not list leases", subject="api")

    def begin_work(self) -> None:
        for cluster in self.led:
            self._work.enter_context(self.leadership.work(cluster))

    def end_work(self) -> None:
        self._work.close()

    def stop(self) -> None:
        """End gracefully, as the process does: the wish to stop, then the leases."""
        self.cancellation.cancel("SIGTERM")
        self.leadership.stop(is_clean=True)
        self.pause()


class ReplicaWorld(FakeEnvironment):
    """Replicas by their names, in the order in which they came. They save `prod` every hour."""

    def __init__(self, directory: Path | None = None, *, clusters: Sequence[str] = ("prod",)) -> None:
        super().__init__(directory, keys=400)
        self.clusters = clusters
        self.api = FakeLeaseApi()
        self.replicas: list[Replica] = []

    def __getitem__(self, name: str) -> Replica:
        return next(each for each in self.replicas if each.name == name)

    def join(self, *names: str) -> None:
        self.replicas += [Replica(self, name) for name in names]

    def pass_seconds(self, seconds: float) -> None:
        """Let time pass in retry periods, with a round of every replica that is not paused; never two leaders."""
        end = self.clock.monotonic() + seconds
        while self.clock.monotonic() < end:
            self.clock.advance(min(TIMINGS.retry_seconds, end - self.clock.monotonic()))
            for replica in self.replicas:
                if not replica.is_paused:
                    replica.leadership.run_round()
            led = [cluster for replica in self.replicas for cluster in replica.led]
            assert len(led) == len(set(led)), f"a cluster has two leaders: {sorted(led)}"

    def cut_off(self, *names: str, is_cut: bool = True) -> None:
        """Cut the way to the API for these replicas, or for all."""
        for replica in map(self.__getitem__, names) if names else self.replicas:
            replica.connection.is_cut = is_cut

    def stop_etcd(self) -> None:
        for member in self.cluster.members:
            member.stop()

    def start_etcd(self) -> None:
        for member in self.cluster.members:
            member.start()

    def in_mid_upload(self, then: Callable[[], object] | str) -> None:
        """Call `then` once, or carry out its orders, at the first chunk that is written; the upload stands still."""

        def once(operation: str, _: str) -> None:
            if operation == "write":
                self.store.faults.on_chunk = None
                bend(self, then) if isinstance(then, str) else then()

        self.store.faults.on_chunk = once

    def keys_below(self, prefix: str) -> list[str]:
        return [key for key in self.store.keys if key.startswith(prefix)]

    @property
    def taken(self) -> str:
        """Who took each committed snapshot, and in which term, oldest first: `a1 b2`; in survival mode `a`."""
        found = self.catalog.snapshots
        return " ".join(f"{str(s.id).partition('-')[2][0]}{s.manifest.fencing or ''}" for s in found)
