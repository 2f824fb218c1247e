"""The operator's controller of one cluster over the fakes of World, with time in the test's hands."""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

from etcd_dr.config import Target
from etcd_dr.config.cluster import DrillSection, RetentionSection, ScheduleSection
from etcd_dr.config.stores import StoreSection
from etcd_dr.operator.controller import ClusterController, first_state
from etcd_dr.operator.leadership import SoleLeadership
from etcd_dr.operator.metrics import OperatorMetrics
from etcd_dr.operator.scope import ClusterScope
from etcd_dr.operator.status import StatusBoard
from etcd_dr.ports.context import Cancellation
from etcd_dr.ports.operator import Leadership
from etcd_dr.workflows.health.check_health import HealthWatch
from etcd_dr.workflows.health.observe_cluster import ClusterObserver
from etcd_dr.workflows.health.observe_members import KeyCounter
from fakes.clock import UnhurriedClock
from fakes.toolset import GivenToolset
from scenarios.world import World


def prod_target(**settings: Any) -> Target:
    """Return the cluster `prod` with an hourly schedule, in the store `main`."""
    store = StoreSection.model_validate({"name": "main", "directory": {"path": "/unused"}, "prefix": "backups"})
    return Target(name="prod", store=store, schedule=ScheduleSection(cron="0 * * * *"), **settings)


class OperatorWorld(World):
    """`controller` works as `target` says; `looks` are the moments at which it wanted to look again."""

    def __init__(self, directory: Path, **retention: Any) -> None:
        super().__init__(directory)
        self.looks: list[datetime] = []
        self.target = prod_target(
            drill=DrillSection(max_age=timedelta(days=8)), retention=RetentionSection(**retention)
        )
        self.leadership: Leadership = SoleLeadership(["prod"], self.cancellation)
        self.restart()

    def restart(self) -> None:
        """Forget everything that a new process would not know."""
        now, interval = self.clock.now(), timedelta(minutes=5)
        self.board = StatusBoard([first_state(self.target, now=now, reading_interval=interval)])
        self.metrics = OperatorMetrics(self.board, leadership=self.leadership, clock=self.clock)
        observer = ClusterObserver(self.connector, None, clock=UnhurriedClock(self.clock))
        self.scope = ClusterScope(
            target=self.target,
            archive=self.archive,
            watch=HealthWatch(cluster="prod", observer=observer, events=self.events),
            context=self.context,
            board=self.board,
            metrics=self.metrics,
            leadership=self.leadership,
            tools=self.tools,
            verified_fraction=0.5,
            counter=KeyCounter(self.connector, clock=self.clock, ignored=("/registry/events/",)),
        )
        self.controller = ClusterController(self.scope)

    def look_at_schedule(self) -> None:
        """Look at the schedule, and note when the next look is to come."""
        again_at = self.controller.look_at_schedule()
        self.looks += [again_at] if again_at is not None else []

    def value(self, name: str, **labels: str) -> float | None:
        """Return one sample as a scrape would show it."""
        return self.metrics.registry.get_sample_value(name, labels)

    def tools(self, stop: Cancellation) -> GivenToolset:
        """Return what a run works with that `stop` ends."""
        return replace(self.ports, context=self.context.stopped_by(stop))
