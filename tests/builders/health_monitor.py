"""Runs the real health monitor against a fake cluster."""

from __future__ import annotations

import threading
from collections.abc import Sequence
from dataclasses import replace
from datetime import timedelta
from typing import Unpack

from builders.health_check import CertificateFields, MetricsFields
from etcd_dr.domain.health.report import HealthReport
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.members.observation import CertificateRole, MemberMetrics
from etcd_dr.workflows.health.check_health import HealthMonitor
from etcd_dr.workflows.health.observe_cluster import ClusterObserver, ObserveOptions
from fakes.clock import FakeClock
from fakes.etcd import FakeCluster, FakeEtcdConnector
from fakes.events import RecordingEvents
from fakes.member_probe import FakeMemberProbe
from fakes.observations import certificate

LONG_TIMEOUT = ObserveOptions(deadline_seconds=60.0)
"""Fake members fail immediately, so a long timeout costs nothing and tolerates a busy test machine."""


class MonitorHarness:
    """A `HealthMonitor` for m1 (the leader), m2 and m3. The clock advances only between checks."""

    def __init__(self, *, endpoints: Sequence[str] | None = None, options: ObserveOptions = LONG_TIMEOUT) -> None:
        self.clock = FakeClock()
        self.events = RecordingEvents()
        self.cluster = FakeCluster.of_three()
        self.connector = FakeEtcdConnector(self.cluster, endpoints=endpoints)
        self.probe = FakeMemberProbe(self.cluster, now=self.clock.now)
        self.observer = ClusterObserver(self.connector, self.probe, clock=self.clock, options=options)
        self.monitor = HealthMonitor(
            cluster="prod", observer=self.observer, events=self.events, peer_probe_interval=timedelta(hours=1)
        )

    def run_check(self, *, after_seconds: float = 30, snapshots: SnapshotFacts | None = None) -> HealthReport:
        """Advance the clock, run one health check, and assert that it closed its connections."""
        self.clock.advance(after_seconds)
        report = self.monitor.run_round(snapshots)
        assert not +self.cluster.open_connections
        return report

    def set_certificate(
        self, name: str, role: CertificateRole, *, days_left: float = 365, **fields: Unpack[CertificateFields]
    ) -> None:
        """Set the server or peer certificate that a member presents."""
        member = self.cluster[name]
        url = member.endpoint if role is CertificateRole.SERVER else member.list_entry.peer_urls[0]
        self.probe.certificates[url] = replace(certificate(role, url, days=days_left), **fields)

    def set_metrics(self, name: str, **fields: Unpack[MetricsFields]) -> None:
        default = MemberMetrics(process_started_at=1.0, db_quota_bytes=float(2 << 30))
        self.probe.metrics[name] = replace(self.probe.metrics.get(name, default), **fields)

    def write_before_each_status_request(self, *, revisions: int = 1) -> None:
        lock = threading.Lock()

        def write(_endpoint: str, method: str) -> None:
            with lock:
                self.cluster.write(revisions if method == "status" else 0)

        self.cluster.on_call = write
