"""The operator's controller of one cluster over the fakes of FakeEnvironment, with time in the test's hands."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

from builders.environment import FakeEnvironment
from etcd_dr.adapters.local_files import AtomicFileSink
from etcd_dr.adapters.scratch import LocalScratchDirectories
from etcd_dr.config.cluster import DrillSection, ObjectivesSection, RetentionSection, ScheduleSection
from etcd_dr.config.stores import StoreSection
from etcd_dr.config.target import Target
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationOrigin
from etcd_dr.errors import StoreFull
from etcd_dr.operator.controller import ClusterController, initial_cluster_state
from etcd_dr.operator.leadership import SoleLeadership
from etcd_dr.operator.metrics import OperatorMetrics
from etcd_dr.operator.scope import ClusterScope
from etcd_dr.operator.status import StatusBoard
from etcd_dr.ports.context import Cancellation, Context
from etcd_dr.ports.operator import Leadership
from etcd_dr.workflows.health.check_health import HealthMonitor
from etcd_dr.workflows.health.count_keys import KeyCounter
from etcd_dr.workflows.health.observe_cluster import ClusterObserver
from fakes.clock import UnhurriedClock
from fakes.codec import FakeDecoder
from fakes.restorer import FakeRestorer
from fakes.throwaway_member import FakeMemberHost
from fakes.toolset import GivenToolset


def prod_target(**settings: Any) -> Target:
    """Return the cluster `prod` with an hourly schedule, in the store `main`."""
    store = StoreSection.model_validate({"name": "main", "directory": {"path": "/unused"}, "prefix": "backups"})
    return Target(name="prod", store=store, schedule=ScheduleSection(cron="0 * * * *"), **settings)


def cluster_scope(
    world: FakeEnvironment,
    target: Target,
    *,
    context: Context,
    leadership: Leadership,
    tools: Callable[[Cancellation], GivenToolset],
    **more: Any,
) -> ClusterScope:
    """Return what a process that has just started works with; `more` are further fields of the scope."""
    board = StatusBoard([initial_cluster_state(target, now=world.clock.now(), reading_interval=timedelta(minutes=5))])
    observer = ClusterObserver(world.connector, None, clock=UnhurriedClock(world.clock))
    return ClusterScope(
        target=target,
        archive=world.archive.with_context(context),
        watch=HealthMonitor(cluster="prod", observer=observer, events=context.events),
        context=context,
        board=board,
        metrics=OperatorMetrics(board, leadership=leadership, clock=world.clock),
        leadership=leadership,
        tools=tools,
        **more,
    )


def scrape(scope: ClusterScope, series: Iterable[str]) -> dict[str, float | None]:
    """Return the values of series such as `snapshot_total result=success`: no `etcd_dr_`, no cluster, no store."""
    shown = {
        frozenset([sample.name.removeprefix("etcd_dr_"), *(f"{k}={v}" for k, v in sample.labels.items())])
        - {"cluster=prod", "store=main"}: sample.value
        for family in scope.metrics.registry.collect()
        for sample in family.samples
    }
    return {each: shown.get(frozenset(each.split())) for each in series}


class OperatorHarness(FakeEnvironment):
    """`controller` works as `target` says; `looks` are the moments at which it wanted to look again."""

    upkeep_ports: Any = None

    def __init__(self, directory: Path, *, keys: int = 200, **retention: Any) -> None:
        super().__init__(directory, keys=keys)
        self.looks: list[datetime] = []
        self.target = prod_target(
            drill=DrillSection(max_age=timedelta(days=8)), retention=RetentionSection(**retention)
        )
        self.leadership: Leadership = SoleLeadership(["prod"], self.cancellation)
        self.restart()

    def restart(self) -> None:
        """Forget everything that a new process would not know."""
        self.scope = cluster_scope(
            self,
            self.target,
            context=self.context,
            leadership=self.leadership,
            tools=self.tools,
            verified_fraction=0.5,
            counter=KeyCounter(self.connector, clock=self.clock, ignored=("/registry/events/",)),
            defragmentation_ports=self.upkeep_ports,
        )
        self.board, self.metrics = self.scope.board, self.scope.metrics
        self.controller = ClusterController(self.scope)

    def configure(self, **sections: Any) -> None:
        """Change the configuration, and start the operator with it."""
        self.target = replace(self.target, **sections)
        self.restart()

    def look_at_schedule(self, times: int = 1, *, then_seconds: float = 0) -> None:
        """Look at the schedule, note when the next look is to come, and let time pass; so many times."""
        for _ in range(times):
            again_at = self.controller.check_schedule()
            self.looks += [again_at] if again_at is not None else []
            self.clock.advance(then_seconds)

    def stop_etcd(self) -> None:
        for member in self.cluster.members:
            member.stop()

    def start_etcd(self) -> None:
        for member in self.cluster.members:
            member.start()

    def fill_store(self, name: str = "") -> None:
        """Leave no room for the next object of this name; without a name, for the next one of any."""
        if name:
            self.store.fail_key(name, StoreFull("no room"))
        else:
            self.store.fail("put", StoreFull("no room"))

    def value(self, name: str, **labels: str) -> float | None:
        """Return one sample as a scrape would show it."""
        return self.metrics.registry.get_sample_value(name, labels)

    def metric(self, series: str) -> float | None:
        """Return one sample, named as for `scrape`."""
        return scrape(self.scope, [series])[series]

    def tools(self, stop: Cancellation) -> GivenToolset:
        """Return what a run works with that `stop` ends."""
        return replace(self.ports, context=self.context.with_cancellation(stop))


class DrillingWorld(OperatorHarness):
    """A controller that drills every Sunday; `rooms` is where."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, keys=100)
        self.rooms = directory / "rooms"
        self.rooms.mkdir()
        self.restorer, self.host = FakeRestorer(), FakeMemberHost()
        drill = DrillSection(cron="23 4 * * 0", max_age=timedelta(days=8), sample_keys=20)
        self.configure(drill=drill, objectives=ObjectivesSection(rto=timedelta(minutes=10)))

    def tools(self, stop: Cancellation) -> GivenToolset:
        rooms = LocalScratchDirectories(self.rooms)
        return replace(
            super().tools(stop), files=AtomicFileSink(), directories=rooms, restorer=self.restorer, host=self.host
        )

    def lose_identity(self) -> None:
        self.decoder = FakeDecoder()

    @property
    def drilled(self) -> list[VerificationOrigin]:
        """From what each drilled snapshot of the store was drilled."""
        proofs = [s.newest_verifications.get(VerificationLevel.RESTORABLE) for s in self.catalog.snapshots]
        return [proof.made_from for proof in proofs if proof is not None]
