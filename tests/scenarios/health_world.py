"""An operator's watch over the members and pages of a world, for stories about health.

    world = HealthWorld()
    world.stop("m2")
    assert world.round().quorum.verdict is QuorumVerdict.HELD_WITHOUT_TOLERANCE

The fake clock moves only between rounds.
"""

from __future__ import annotations

import threading
from collections.abc import Sequence
from dataclasses import replace
from datetime import timedelta

from builders.environment import FakeEnvironment
from etcd_dr.domain.health.report import HealthReport
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.members.observation import CertificateRole, MemberMetrics
from etcd_dr.errors import MemberTimeout
from etcd_dr.workflows.health.check_health import HealthMonitor
from etcd_dr.workflows.health.observe_cluster import ClusterObserver, ObserveOptions
from fakes.etcd import FakeCluster, FakeEtcdConnector, named_member
from fakes.observations import certificate

PATIENT = ObserveOptions(deadline_seconds=60.0)  # whoever is silent says so at once, and no pause of the machine does


class HealthWorld(FakeEnvironment):
    """Its members have no database, and one that hangs takes no time."""

    def __init__(
        self,
        cluster: FakeCluster | None = None,
        *,
        endpoints: Sequence[str] | None = None,
        options: ObserveOptions = PATIENT,
    ) -> None:
        super().__init__()
        self.cluster = cluster or FakeCluster.of_three()
        self.connector = FakeEtcdConnector(self.cluster, endpoints=endpoints)
        self.observer = ClusterObserver(self.connector, self.probe, clock=self.clock, options=options)
        self.watch = HealthMonitor(
            cluster="prod", observer=self.observer, events=self.events, peer_probe_interval=timedelta(hours=1)
        )

    def round(self, *, after: float = 30, stored: SnapshotFacts | None = None) -> HealthReport:
        """Let seconds pass and return the report of the next round."""
        self.clock.advance(after)
        return self.watch.run_round(stored)

    def stop(self, *names: str) -> None:
        for name in names:
            self.cluster[name].stop()

    def grow(self, *names: str) -> None:
        """Add voters, which are found through the member list."""
        self.cluster.members += map(named_member, names)

    def refuse_tls(self, *names: str) -> None:
        for name in names:
            self.cluster[name].tls_problem = "certificate has expired"

    def wait_for_peers(self, name: str) -> None:
        """After a start etcd answers no question before it has a majority, and its ports are open."""
        self.cluster[name].errors["status"] = MemberTimeout("no answer to Status within 3 s")

    def show(self, name: str, role: str, *, days: float = 365, **fields: str) -> None:
        """Let a member show a `server` or `peer` certificate that ends so many days after the morning."""
        member = self.cluster[name]
        url = member.endpoint if role == "server" else member.row.peer_urls[0]
        self.probe.certificates[url] = replace(certificate(CertificateRole(role), url, days=days), **fields)

    def keep_writing(self, revisions: int = 1) -> None:
        """Let something be written between any two questions about a member's state."""
        writing = threading.Lock()

        def write(_: str, method: str) -> None:
            with writing:
                self.cluster.write(revisions if method == "status" else 0)

        self.cluster.on_call = write

    def metrics(self, name: str, **changes: float) -> None:
        """Change numbers on a member's /metrics."""
        base = self.probe.metrics.get(name, MemberMetrics(process_started_at=1.0, db_quota_bytes=float(2 << 30)))
        self.probe.metrics[name] = replace(base, **changes)  # type: ignore[arg-type]  # names are checked by replace


def codes(report: HealthReport) -> set[str]:
    """Return the codes of a report's findings."""
    return {finding.code for finding in report.findings}
