"""Operator replicas that share a fake etcd cluster, store, clock and Lease API."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import replace
from datetime import datetime, timedelta
from functools import cached_property
from itertools import count

from builders.environment import FakeEnvironment
from builders.operator import cluster_scope, prod_target, read_metric
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.config.cluster import MassDeletionSection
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

TIMINGS = LeaseTimings(lease_seconds=30, renew_deadline_seconds=20, retry_seconds=5, request_seconds=4)
CLAIM_LIFETIME = timedelta(minutes=15)


class Replica:
    """One operator process.

    Its snapshot IDs contain its name, so a replica that takes snapshots must be named with one hexadecimal digit.
    """

    def __init__(self, name: str, *, env: FakeEnvironment, api: FakeLeaseApi, clusters: Sequence[str]) -> None:
        self.name = name
        self.env = env
        self.connection = api.connection()
        self.events = RecordingEvents()
        self.cancellation = CancellationSwitch()
        self.context = Context(env.clock, self, self.events, env.progress, self.cancellation)
        self.requested_checks: list[datetime] = []
        """The times for which the controller or the leader election has requested a schedule check."""
        self.is_paused = False
        self._token_numbers = count(1)
        self._running_jobs = ExitStack()
        self.leadership = LeaseLeadership(
            clusters=clusters,
            replica_name=name,
            leases=self.connection,
            timings=TIMINGS,
            context=fake_context(clock=env.clock, events=self.events, cancellation=self.cancellation),
            now=env.clock.monotonic,
            check_schedule=lambda _: self.requested_checks.append(env.clock.now()),
        )

    @cached_property
    def scope(self) -> ClusterScope:
        guard = MemberGuard()
        return cluster_scope(
            self.env,
            prod_target(mass_deletion=MassDeletionSection(enabled=False)),
            context=self.context,
            leadership=self.leadership,
            tools=lambda stop: replace(self.env.ports, context=self.context.with_cancellation(stop), guard=guard),
            arbiter=SlotArbiter(self.env.archive.with_context(self.context), now=self.env.clock.monotonic),
            claim_life=CLAIM_LIFETIME,
        )

    @cached_property
    def controller(self) -> ClusterController:
        return ClusterController(self.scope)

    @property
    def led_clusters(self) -> list[str]:
        return [status.cluster for status in self.leadership.statuses() if status.leads]

    def share_status(self) -> None:
        """Exchange the leader's status through the leases, as the operator process does."""
        self.leadership.exchange = StatusExchange(
            self.scope.board, clock=self.env.clock, refresh=lambda _: self.controller.refresh()
        )

    def token(self) -> str:
        """Return the next token for a snapshot ID, such as `a00000000001`."""
        return f"{self.name}{next(self._token_numbers):011x}"

    def logged_values(self, event_name: str, *, field: str) -> list[object]:
        return [event.fields[field] for event in self.events.named(event_name)]

    def metric(self, name: str, **labels: str) -> float | None:
        return read_metric(self.scope, name, **labels)

    def check_schedule(self) -> None:
        next_check_at = self.controller.check_schedule()
        if next_check_at is not None:
            self.requested_checks.append(next_check_at)

    def pause(self) -> None:
        """Skip the election rounds without releasing the leases, like a frozen or killed process."""
        self.is_paused = True

    def resume(self) -> None:
        self.is_paused = False

    def disconnect_from_api(self) -> None:
        self.connection.is_unreachable = True

    def reconnect_to_api(self) -> None:
        self.connection.is_unreachable = False

    def drop_next_api_response(self) -> None:
        self.connection.responses_to_drop = 1

    def delay_api_calls(self, seconds: float) -> None:
        self.connection.on_call = lambda: self.env.clock.advance(seconds)

    def deny_lease_access(self) -> None:
        self.connection.error = ApiDenied("cannot list leases", subject="api")

    def start_jobs(self) -> None:
        """Start a job for each cluster that this replica leads. The jobs run until `finish_jobs()`."""
        for cluster in self.led_clusters:
            self._running_jobs.enter_context(self.leadership.work(cluster))

    def finish_jobs(self) -> None:
        self._running_jobs.close()

    def stop(self) -> None:
        """Shut down gracefully, as the operator process does: cancel the jobs, then release the leases."""
        self.cancellation.cancel("SIGTERM")
        self.leadership.stop(is_clean=True)
        self.pause()


class ReplicaGroup:
    """Replicas that compete for the leases of `clusters`. They back up `prod` every hour."""

    def __init__(self, env: FakeEnvironment, *, clusters: Sequence[str] = ("prod",)) -> None:
        self.env = env
        self.clusters = clusters
        self.api = FakeLeaseApi()
        self.replicas: list[Replica] = []

    def __getitem__(self, name: str) -> Replica:
        return next(replica for replica in self.replicas if replica.name == name)

    def add(self, name: str) -> Replica:
        replica = Replica(name, env=self.env, api=self.api, clusters=self.clusters)
        self.replicas.append(replica)
        return replica

    def run_for(self, *, seconds: float) -> None:
        """Advance the clock, and run an election round on each replica once per retry period.

        Fails if a cluster has two leaders after any round.
        """
        clock = self.env.clock
        end = clock.monotonic() + seconds
        while clock.monotonic() < end:
            clock.advance(min(TIMINGS.retry_seconds, end - clock.monotonic()))
            for replica in self.replicas:
                if not replica.is_paused:
                    replica.leadership.run_round()
            clusters = [cluster for replica in self.replicas for cluster in replica.led_clusters]
            assert len(clusters) == len(set(clusters)), f"a cluster has two leaders: {sorted(clusters)}"

    def disconnect_from_api(self) -> None:
        for replica in self.replicas:
            replica.disconnect_from_api()

    def reconnect_to_api(self) -> None:
        for replica in self.replicas:
            replica.reconnect_to_api()

    def stop_etcd(self) -> None:
        for member in self.env.cluster.members:
            member.stop()

    def start_etcd(self) -> None:
        for member in self.env.cluster.members:
            member.start()
