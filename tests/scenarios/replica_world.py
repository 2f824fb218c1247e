"""Replicas of the operator over one etcd, one store and one API of leases, with time in the test's hands.

world = ReplicaWorld(tmp_path)
a, b = world.replica("a"), world.replica("b")
world.pass_seconds(60)          # rounds of every replica that is not paused
world.in_mid_upload(lambda: …)  # once, at the first chunk that the next snapshot writes
a.look()
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from datetime import datetime, timedelta
from pathlib import Path

from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.config.cluster import TripwireSection
from etcd_dr.operator.controller import ClusterController
from etcd_dr.operator.leadership import LeaseLeadership
from etcd_dr.operator.metrics import OperatorMetrics
from etcd_dr.operator.scope import ClusterScope
from etcd_dr.operator.status import ClusterState, StatusBoard
from etcd_dr.ports.context import Cancellation, Context
from etcd_dr.workflows.health.check_health import HealthWatch
from etcd_dr.workflows.health.observe_cluster import ClusterObserver
from etcd_dr.workflows.snapshots.attempt import MemberGuard
from etcd_dr.workflows.snapshots.slots import SlotArbiter
from fakes.clock import UnhurriedClock
from fakes.context import fake_context
from fakes.events import RecordingEvents
from fakes.leases import FakeLeaseApi
from fakes.object_store import FakeObjectStore
from fakes.toolset import GivenToolset
from scenarios.lease_world import TIMINGS
from scenarios.operator_world import prod_target
from scenarios.world import World

LIFE = timedelta(minutes=15)


class ReplicaTokens:
    """Tokens in which the replica can be seen: a00000000001, …"""

    def __init__(self, letter: str) -> None:
        self._letter = letter
        self._count = 0

    def token(self) -> str:
        self._count += 1
        return f"{self._letter}{self._count:011x}"


class OperatorReplica:
    """One process: its controller of the cluster, its leadership, its connection to the API."""

    def __init__(self, world: ReplicaWorld, name: str) -> None:
        self.world = world
        self.name = name
        self.connection = world.api.connection()
        self.events = RecordingEvents()
        self.cancellation = CancellationSwitch()
        self.tokens = ReplicaTokens(name)
        self.guard = MemberGuard()
        self.looks: list[datetime] = []
        self.is_paused = False
        self.board = StatusBoard([ClusterState(cluster="prod", store="main", schedule_gap=timedelta(hours=1))])
        self.leadership = LeaseLeadership(
            clusters=["prod"],
            me=name,
            leases=self.connection,
            timings=TIMINGS,
            context=fake_context(clock=world.clock, events=self.events, cancellation=self.cancellation),
            now=world.clock.monotonic,
            look=lambda _: self.looks.append(world.clock.now()),
        )
        self.metrics = OperatorMetrics(self.board, leadership=self.leadership, clock=world.clock)
        self.controller = ClusterController(self._scope())

    @property
    def leads(self) -> bool:
        return self.leadership.status("prod").leads

    def value(self, name: str, **labels: str) -> float | None:
        return self.metrics.registry.get_sample_value(name, labels)

    def look(self) -> None:
        again_at = self.controller.look_at_schedule()
        self.looks += [again_at] if again_at is not None else []

    def stop(self) -> None:
        """End gracefully, as the process does: the wish to stop, then the leases."""
        self.cancellation.cancel("SIGTERM")
        self.leadership.stop(is_clean=True)
        self.is_paused = True

    def _scope(self) -> ClusterScope:
        world = self.world
        archive = world.archive.with_context(self.context)
        observer = ClusterObserver(world.connector, None, clock=UnhurriedClock(world.clock))
        return ClusterScope(
            target=prod_target(tripwire=TripwireSection(enabled=False)),
            archive=archive,
            watch=HealthWatch(cluster="prod", observer=observer, events=self.events),
            context=self.context,
            board=self.board,
            metrics=self.metrics,
            leadership=self.leadership,
            tools=self._tools,
            arbiter=SlotArbiter(archive, now=world.clock.monotonic),
            claim_life=LIFE,
        )

    @property
    def context(self) -> Context:
        return Context(self.world.clock, self.tokens, self.events, self.world.progress, self.cancellation)

    def _tools(self, stop: Cancellation) -> GivenToolset:
        return replace(self.world.ports, context=self.context.stopped_by(stop), guard=self.guard)


class ReplicaWorld(World):
    """The cluster `prod` with an hourly schedule; replicas in the order in which they came."""

    def __init__(self, directory: Path, *, put_if_absent: bool = True) -> None:
        super().__init__(directory)
        self.store = FakeObjectStore(now=self.clock.now, put_if_absent=put_if_absent)
        self.api = FakeLeaseApi()
        self.replicas: list[OperatorReplica] = []

    def replica(self, name: str) -> OperatorReplica:
        self.replicas.append(OperatorReplica(self, name))
        return self.replicas[-1]

    def pass_seconds(self, seconds: float) -> None:
        """Let time pass in retry periods, with a round of every replica that is not paused in each."""
        end = self.clock.monotonic() + seconds
        while self.clock.monotonic() < end:
            self.clock.advance(min(TIMINGS.retry_seconds, end - self.clock.monotonic()))
            for replica in self.replicas:
                if not replica.is_paused:
                    replica.leadership.round()

    def cut_off(self, *replicas: OperatorReplica, is_cut: bool = True) -> None:
        for replica in replicas:
            replica.connection.is_cut = is_cut

    def in_mid_upload(self, then: Callable[[], None]) -> None:
        """Call `then` once, at the first chunk that is written, while the upload stands still."""

        def once(operation: str, _: str) -> None:
            if operation == "write":
                self.store.faults.on_chunk = None
                then()

        self.store.faults.on_chunk = once

    @property
    def takers(self) -> list[str]:
        """Who took each committed snapshot, oldest first."""
        return [str(snapshot.id).partition("-")[2][0] for snapshot in self.catalogue.snapshots]
