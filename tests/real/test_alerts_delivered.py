"""End-to-end alert delivery with real etcd members, the operator, Prometheus, Alertmanager and a webhook.

Prometheus uses the chart's default rules. Only their `for` durations are shortened.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from copy import deepcopy
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
import yaml

from builders.command_line import CommandLine
from etcd_dr.adapters.programs import free_ports
from real.alert_rules import chart_rules, dashboard_queries
from real.operator_process import OperatorUnderTest, operator_settings
from real.peers.local_cluster import LocalCluster
from real.peers.monitoring import Alertmanager, Prometheus
from real.peers.webhook_receiver import WebhookReceiver
from real.slow_machine import HIGH_LATENCY_THRESHOLDS

pytestmark = pytest.mark.suite("monitoring")

_PANELS_WITHOUT_DATA = {
    # The cluster is healthy.
    "etcd-dr-members: Alarms",
    "etcd-dr-members: Findings",
    "etcd-dr-snapshots: Errors",
    "etcd-dr-snapshots: Failing tasks",
    # The CLI took the snapshots and ran the drill, so the operator has nothing to count.
    "etcd-dr-drills: Drills run by the operator",
    "etcd-dr-snapshots: Duration",
    "etcd-dr-snapshots: Retention",
    "etcd-dr-snapshots: Runs by result",
    "etcd-dr-snapshots: Throughput",
    "etcd-dr-snapshots: Duration by phase",
    "etcd-dr-snapshots: Periodic verifications",
    # Change recording is disabled.
    "etcd-dr-snapshots: Gaps",
    "etcd-dr-snapshots: Change log lag",
    "etcd-dr-snapshots: Recorded changes",
    "etcd-dr-snapshots: Change log matches snapshots",
    "etcd-dr-snapshots: Changes buffered for upload",
}


class MonitoringStack:
    """The operator, Prometheus and Alertmanager for one cluster.

    `alerts` receives the requests from Alertmanager, and `notifications` receives those from the operator.
    """

    def __init__(self, directory: Path, find_program: Callable[[str], Path], stack: ExitStack) -> None:
        self._directory = directory
        self._find_program = find_program
        self._stack = stack
        self.alerts: WebhookReceiver = stack.enter_context(WebhookReceiver())
        self.notifications: WebhookReceiver = stack.enter_context(WebhookReceiver())

    def configure(self, cluster: LocalCluster, *, with_copy: bool = False) -> None:
        """Write the configuration for the CLI and the operator."""
        health = {"interval": "1s", "timeout": "5s", "thresholds": HIGH_LATENCY_THRESHOLDS}
        self._config = operator_settings(
            cluster, self._directory, health=health, objectives={"rpo": "2d", "rto": "1h"}, drill={"max_age": "8d"}
        )
        self._config["notifications"] = [
            {"name": "own", "format": "generic", "url": self.notifications.url, "pending_period": "0s"}
        ]
        if with_copy:
            copy = self._directory / "offsite"
            copy.mkdir()
            self._config["stores"].append({"name": "offsite", "directory": {"path": str(copy)}})
            self._config["clusters"][0]["copies"] = [{"store": "offsite"}]
        (self._directory / "etcd-dr.yaml").write_text(yaml.safe_dump(self._config))

    def start(self) -> None:
        """Start all processes. The operator gets an unreachable snapshot endpoint, so only the test takes snapshots."""
        directory = self._directory / "operator"
        directory.mkdir()
        self._config["clusters"][0]["snapshot"] = {"endpoint": f"https://127.0.0.1:{free_ports(1)[0]}"}
        self.operator: OperatorUnderTest = self._stack.enter_context(OperatorUnderTest(directory, self._config))
        self.operator.wait_for_event("operator.started")
        targets = [str(self.operator.of("operator.started")[0]["listen"])]
        rules = deepcopy(chart_rules(self._find_program("helm")))
        for group in rules["groups"]:
            for rule in group["rules"]:
                if "for" in rule:
                    rule["for"] = "2s"
        alertmanager = self._stack.enter_context(
            Alertmanager(self._find_program("prometheus-alertmanager"), directory, webhook=self.alerts.url)
        )
        self.prometheus: Prometheus = self._stack.enter_context(
            Prometheus(
                self._find_program("prometheus"), directory, targets=targets, rules=rules, alertmanager=alertmanager
            )
        )

    def received_alerts(self, name: str) -> list[dict[str, Any]]:
        """Return the deliveries of one alert, oldest first."""
        alerts = [alert for request in self.alerts.requests for alert in request.body["alerts"]]
        return [alert for alert in alerts if alert["labels"]["alertname"] == name]

    def wait_for_alerts(self, *names: str, status: str, finding: str) -> None:
        """Wait until the alerts have this status, and the operator has sent the matching notification."""
        expected = (finding, "raised" if status == "firing" else status)

        def has_status(name: str) -> bool:
            alerts = self.received_alerts(name)
            return bool(alerts) and alerts[-1]["status"] == status

        def is_delivered() -> bool:
            conditions = {
                (condition["code"], condition["status"])
                for request in self.notifications.requests
                for condition in request.body["conditions"]
            }
            return expected in conditions and all(map(has_status, names))

        self.operator.wait_for(is_delivered, f"{names} and {finding} {status}", seconds=120)

    def wait_for_data(self, query: str) -> None:
        self.operator.wait_for(lambda: self.prometheus.query(query), f"data for {query}", seconds=90)


@pytest.fixture
def monitoring(stock_program: Callable[[str], Path], tmp_path: Path) -> Iterator[MonitoringStack]:
    with ExitStack() as stack:
        yield MonitoringStack(tmp_path, stock_program, stack)


def write_keys(cluster: LocalCluster) -> None:
    with cluster.gateway() as gateway:
        for number in range(50):
            gateway.put_with_retries(b"/registry/pods/%d" % number, b"x" * 200)


def run_cli(directory: Path, *arguments: str | Path) -> None:
    result = CommandLine(directory)(*arguments)
    assert result.status == 0, result.err


def test_alerts_are_delivered_when_they_fire_and_when_they_resolve(
    fresh_cluster: Callable[..., LocalCluster], monitoring: MonitoringStack, tmp_path: Path
) -> None:
    # This timeout makes spurious elections rare, but lets a survivor detect the loss of quorum quickly.
    cluster = fresh_cluster(size=3, heartbeat_milliseconds=100, election_milliseconds=1500)
    write_keys(cluster)
    monitoring.configure(cluster)
    four_days_ago = datetime.now(UTC) - timedelta(days=4)
    run_cli(tmp_path, "snapshot", "save", tmp_path / "old.db")
    run_cli(tmp_path, "snapshot", "import", tmp_path / "old.db", "--taken-at", four_days_ago.isoformat())

    stale_alerts = ["EtcdDRSnapshotStale", "EtcdDRSnapshotStaleCritical"]
    monitoring.start()
    monitoring.wait_for_alerts(*stale_alerts, status="firing", finding="snapshot.stale")
    run_cli(tmp_path, "snapshot", "save")
    monitoring.wait_for_alerts(*stale_alerts, status="resolved", finding="snapshot.stale")

    [_, newest] = sorted((tmp_path / "store").rglob("data"))
    intact = newest.read_bytes()
    newest.chmod(0o600)
    newest.write_bytes(intact[:-1])
    monitoring.wait_for_alerts("EtcdDRStoredObjectDamaged", status="firing", finding="snapshot.damaged_newest")
    newest.write_bytes(intact)
    monitoring.wait_for_alerts("EtcdDRStoredObjectDamaged", status="resolved", finding="snapshot.damaged_newest")

    for member in cluster.members[1:]:
        member.kill()
    monitoring.wait_for_alerts("EtcdDRQuorumLost", status="firing", finding="quorum.lost")
    for member in cluster.members[1:]:
        member.start()
    monitoring.wait_for_alerts("EtcdDRQuorumLost", status="resolved", finding="quorum.lost")

    stale = monitoring.received_alerts("EtcdDRSnapshotStaleCritical")[0]
    assert stale["labels"]["cluster"] == "prod"
    assert stale["labels"]["severity"] == "critical"
    assert "last known to be current 4d" in stale["annotations"]["description"]
    assert stale["annotations"]["runbook_command"].endswith(" runbooks/snapshots")
    assert "s3cr3t" not in monitoring.operator.log_file.read_text() + monitoring.operator.get("/metrics")
    assert monitoring.operator.stop() == 0


def test_healthy_cluster_fires_no_alerts_and_populates_the_dashboards(
    fresh_cluster: Callable[..., LocalCluster], monitoring: MonitoringStack, tmp_path: Path
) -> None:
    # The long timeout prevents a spurious election, which would trigger an alert.
    cluster = fresh_cluster(size=3, heartbeat_milliseconds=100, election_milliseconds=15_000)
    write_keys(cluster)
    monitoring.configure(cluster, with_copy=True)
    run_cli(tmp_path, "snapshot", "save")
    run_cli(tmp_path, "snapshot", "save")
    run_cli(tmp_path, "drill", "run")

    monitoring.start()
    monitoring.wait_for_data("count_over_time(etcd_dr_restorable_points[1m]) >= 8 and on () etcd_dr_member_up == 1")

    alerts = monitoring.prometheus.get("/api/v1/alerts")["data"]["alerts"]
    assert [alert for alert in alerts if alert["state"] == "firing"] == []
    assert monitoring.alerts.requests == []
    assert monitoring.notifications.requests == []
    for panel, query in dashboard_queries():
        if panel in _PANELS_WITHOUT_DATA:
            monitoring.prometheus.query(query)  # The query must still run without an error.
        else:
            monitoring.wait_for_data(query)
