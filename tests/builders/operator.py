"""The operator's controller for one cluster, running on fakes. Jobs run only when a test calls them."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

from builders.environment import FakeEnvironment
from etcd_dr.adapters.local_files import AtomicFileSink
from etcd_dr.adapters.scratch import LocalScratchDirectories
from etcd_dr.config.cluster import DrillSection, ObjectivesSection, RetentionSection, ScheduleSection
from etcd_dr.config.stores.section import StoreSection
from etcd_dr.config.target import Target
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationOrigin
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
from etcd_dr.workflows.maintenance.defragment import MaintenancePorts
from fakes.clock import NoDeadlineClock
from fakes.codec import FakeDecoder
from fakes.member_host import FakeMemberHost
from fakes.restorer import FakeRestorer
from fakes.toolset import FakeToolset


def prod_target(**settings: Any) -> Target:
    """Return the cluster `prod` with an hourly schedule, in the store `main`."""
    store = StoreSection.model_validate({"name": "main", "directory": {"path": "/unused"}, "prefix": "backups"})
    return Target(name="prod", store=store, schedule=ScheduleSection(cron="0 * * * *"), **settings)


def cluster_scope(
    env: FakeEnvironment,
    target: Target,
    *,
    context: Context,
    leadership: Leadership,
    tools: Callable[[Cancellation], FakeToolset],
    **scope_fields: Any,
) -> ClusterScope:
    """Return the scope of a newly started operator process."""
    board = StatusBoard([initial_cluster_state(target, now=env.clock.now(), reading_interval=timedelta(minutes=5))])
    observer = ClusterObserver(env.connector, None, clock=NoDeadlineClock(env.clock))
    return ClusterScope(
        target=target,
        archive=env.archive.with_context(context),
        watch=HealthMonitor(cluster="prod", observer=observer, events=context.events),
        context=context,
        board=board,
        metrics=OperatorMetrics(board, leadership=leadership, clock=env.clock),
        leadership=leadership,
        tools=tools,
        **scope_fields,
    )


def read_metric(scope: ClusterScope, name: str, **labels: str) -> float | None:
    """Return the value of a time series, or None if the series does not exist.

    The labels `cluster="prod"` and `store="main"` can be omitted. All other labels are required.
    """
    allowed_labels = {"cluster": "prod", "store": "main", **labels}
    families = list(scope.metrics.registry.collect())  # runs every collector, as a real scrape does
    for family in families:
        for sample in family.samples:
            if sample.name == name and labels.items() <= sample.labels.items() <= allowed_labels.items():
                return sample.value
    return None


class OperatorHarness(FakeEnvironment):
    """The controller of the cluster `prod`, which has an hourly schedule. The clock starts at 03:00.

    `retention` contains fields of `RetentionSection`. Changes to `leadership` and `defragmentation_ports` take effect
    at the next `restart()`.
    """

    def __init__(self, directory: Path, *, keys: int = 200, **retention: Any) -> None:
        super().__init__(directory, keys=keys)
        self.target = prod_target(
            drill=DrillSection(max_age=timedelta(days=8)), retention=RetentionSection(**retention)
        )
        self.leadership: Leadership = SoleLeadership(["prod"], self.cancellation)
        self.defragmentation_ports: Callable[..., MaintenancePorts] | None = None
        self.restorer = FakeRestorer()
        self.drill_host = FakeMemberHost()
        self.drill_directory: Path | None = None
        self.requested_checks: list[datetime] = []
        """The times for which the controller has requested another schedule check."""
        self.restart()

    def restart(self) -> None:
        """Discard the operator's in-memory state, as a process restart does."""
        self.scope = cluster_scope(
            self,
            self.target,
            context=self.context,
            leadership=self.leadership,
            tools=self.tools,
            verified_fraction=0.5,
            counter=KeyCounter(self.connector, clock=self.clock, ignored=("/registry/events/",)),
            defragmentation_ports=self.defragmentation_ports,
        )
        self.board = self.scope.board
        self.metrics = self.scope.metrics
        self.controller = ClusterController(self.scope)

    def configure(self, **sections: Any) -> None:
        """Replace fields of the `Target`, and restart the operator."""
        self.target = replace(self.target, **sections)
        self.restart()

    def enable_drills(self) -> None:
        """Schedule a drill every Sunday with an RTO of ten minutes, and restart the operator."""
        self.drill_directory = self.directory / "drills"
        self.drill_directory.mkdir()
        drill = DrillSection(cron="23 4 * * 0", max_age=timedelta(days=8), sample_keys=20)
        self.configure(drill=drill, objectives=ObjectivesSection(rto=timedelta(minutes=10)))

    def check_schedule(self, *, times: int = 1, then_advance_seconds: float = 0) -> None:
        """Run the schedule check, which takes a snapshot if one is due. The clock advances after each check."""
        for _ in range(times):
            next_check_at = self.controller.check_schedule()
            if next_check_at is not None:
                self.requested_checks.append(next_check_at)
            self.clock.advance(then_advance_seconds)

    def run_next_slot(self) -> None:
        """Advance the clock by an hour, and take the snapshot that is then due."""
        self.clock.advance(3600)
        self.check_schedule()

    def check_for_mass_deletion(self, *, after_minutes: float = 1) -> None:
        """Advance the clock, count the keys and run a health check."""
        self.clock.advance(60 * after_minutes)
        self.controller.check_key_count()
        self.controller.check_health()

    def stop_etcd(self) -> None:
        for member in self.cluster.members:
            member.stop()

    def start_etcd(self) -> None:
        for member in self.cluster.members:
            member.start()

    def remove_identity(self) -> None:
        """Remove the private key, so that the operator cannot decrypt stored snapshots."""
        self.decoder = FakeDecoder()

    def metric(self, name: str, **labels: str) -> float | None:
        """Return the value of a time series. See `read_metric`."""
        return read_metric(self.scope, name, **labels)

    def drill_origins(self) -> list[VerificationOrigin]:
        """Return the origin of the newest drill of each snapshot that has been drilled."""
        drills = [
            snapshot.newest_verifications.get(VerificationLevel.RESTORABLE) for snapshot in self.catalog.snapshots
        ]
        return [drill.made_from for drill in drills if drill is not None]

    def tools(self, cancellation: Cancellation) -> FakeToolset:
        """Return the dependencies for one run of a job."""
        tools = replace(self.ports, context=self.context.with_cancellation(cancellation))
        if self.drill_directory is None:
            return tools
        return replace(
            tools,
            files=AtomicFileSink(),
            directories=LocalScratchDirectories(self.drill_directory),
            restorer=self.restorer,
            host=self.drill_host,
        )
