"""From a real etcd to a person: the operator, a real Prometheus with the chart's rules, a real Alertmanager, a webhook.

Expressions are those of the chart with its own values; only `for` is shortened, because nobody waits ten minutes here.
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
from real.alert_rules import chart_rules, expressions
from real.operator_process import OperatorUnderTest, operator_settings
from real.peers.local_cluster import LocalCluster
from real.peers.monitoring import Alertmanager, Prometheus
from real.peers.webhook_receiver import WebhookReceiver
from real.slow_machine import SLOWNESS_IS_NO_FINDING

_EMPTY_HERE = {
    # Nothing is wrong with this cluster.
    "etcd-dr-members: Alarms",
    "etcd-dr-members: Findings",
    "etcd-dr-snapshots: Errors",
    "etcd-dr-snapshots: Failing tasks",
    # The command took and drilled the snapshot, so this operator has nothing to count.
    "etcd-dr-drills: Drills run by the operator",
    "etcd-dr-snapshots: Duration",
    "etcd-dr-snapshots: Retention",
    "etcd-dr-snapshots: Runs by result",
    "etcd-dr-snapshots: Throughput",
    "etcd-dr-snapshots: Duration by phase",
    "etcd-dr-snapshots: Periodic verifications",
    # It records no changes.
    "etcd-dr-snapshots: Gaps",
    "etcd-dr-snapshots: Change log lag",
    "etcd-dr-snapshots: Recorded changes",
    "etcd-dr-snapshots: Change log matches snapshots",
    "etcd-dr-snapshots: Changes buffered for upload",
}


class Watched:
    """A cluster with everything that watches it; `alerts` and `messages` are what people got, in order."""

    def __init__(
        self, cluster: LocalCluster, directory: Path, programs: Callable[[str], Path], stack: ExitStack
    ) -> None:
        self.cluster, self.directory, self._programs, self._stack = cluster, directory, programs, stack
        self.alerts, self.messages = (stack.enter_context(WebhookReceiver()) for _ in range(2))
        health = {"interval": "1s", "timeout": "5s", "thresholds": SLOWNESS_IS_NO_FINDING}
        promised = {"objectives": {"rpo": "2d", "rto": "1h"}, "drill": {"max_age": "8d"}}
        self._config = operator_settings(cluster, directory, health=health, **promised)
        self._config["notifications"] = [{"name": "own", "format": "generic", "url": self.messages.url, "settle": "0s"}]
        (directory / "etcd-dr.yaml").write_text(yaml.safe_dump(self._config))
        with cluster.gateway() as gateway:
            for number in range(50):
                gateway.put_through(b"/registry/pods/%d" % number, b"x" * 200)

    def command(self, *words: str | Path) -> None:
        done = CommandLine(self.directory)(*words)
        assert done.status == 0, done.err

    def watch(self) -> None:
        """Start the operator, which can take no snapshot itself, and those who watch it."""
        enter, place = self._stack.enter_context, self.directory / "operator"
        place.mkdir()
        self._config["clusters"][0]["snapshot"] = {"endpoint": f"https://127.0.0.1:{free_ports(1)[0]}"}
        self.operator = enter(OperatorUnderTest(place, self._config))
        self.operator.wait_for_event("operator.started")
        targets = [str(self.operator.of("operator.started")[0]["listen"])]
        rules = deepcopy(chart_rules(self._programs("helm")))
        for rule in (rule for group in rules["groups"] for rule in group["rules"] if "for" in rule):
            rule["for"] = "2s"
        manager = enter(Alertmanager(self._programs("prometheus-alertmanager"), place, webhook=self.alerts.url))
        self.prometheus = enter(
            Prometheus(self._programs("prometheus"), place, targets=targets, rules=rules, alertmanager=manager)
        )

    def told(self, alert: str) -> list[dict[str, Any]]:
        """Return what the receiver got of one alert, oldest first."""
        got = [told for posted in self.alerts.posted for told in posted.body["alerts"]]
        return [told for told in got if told["labels"]["alertname"] == f"EtcdDR{alert}"]

    def wait_until(self, status: str, code: str, *alerts: str) -> None:
        """Return once that is the last word on these alerts, and the operator's own message has said it of the code."""
        wanted = (code, "raised" if status == "firing" else status)

        def is_so() -> bool:
            said = {(c["code"], c["status"]) for posted in self.messages.posted for c in posted.body["conditions"]}
            return wanted in said and all([told["status"] for told in self.told(a)][-1:] == [status] for a in alerts)

        self.operator.wait_for(is_so, f"{alerts} and {code} {status}", seconds=120)


@pytest.fixture
def watched(
    request: pytest.FixtureRequest,
    fresh_cluster: Callable[..., LocalCluster],
    stock_program: Callable[[str], Path],
    tmp_path: Path,
) -> Iterator[Watched]:
    """Its elections are rare enough, and soon enough for a survivor to notice that it is alone."""
    cluster = fresh_cluster(size=3, heartbeat_milliseconds=100, election_milliseconds=getattr(request, "param", 1500))
    with ExitStack() as stack:
        yield Watched(cluster, tmp_path, stock_program, stack)


def test_what_goes_wrong_reaches_a_person_and_its_end_too(watched: Watched) -> None:
    """A stale snapshot, a damaged one, a lost quorum: raised at the receiver, and resolved when they are over."""
    file, four_days_ago = watched.directory / "old.db", datetime.now(UTC) - timedelta(days=4)
    watched.command("snapshot", "save", file)
    watched.command("snapshot", "import", file, "--taken-at", four_days_ago.isoformat())

    watched.watch()
    watched.wait_until("firing", "snapshot.stale", "SnapshotStale", "SnapshotStaleCritical")
    watched.command("snapshot", "save")
    watched.wait_until("resolved", "snapshot.stale", "SnapshotStale", "SnapshotStaleCritical")

    [_, newest] = sorted((watched.directory / "store").rglob("data"))
    whole = newest.read_bytes()
    newest.chmod(0o600)
    for content, status in ((whole[:-1], "firing"), (whole, "resolved")):
        newest.write_bytes(content)
        watched.wait_until(status, "snapshot.damaged_newest", "StoredObjectDamaged")

    for member in watched.cluster.members[1:]:
        member.kill()
    watched.wait_until("firing", "quorum.lost", "QuorumLost")
    for member in watched.cluster.members[1:]:
        member.start()
    watched.wait_until("resolved", "quorum.lost", "QuorumLost")

    stale = watched.told("SnapshotStaleCritical")[0]
    assert (stale["labels"]["cluster"], stale["labels"]["severity"]) == ("prod", "critical")
    assert "of cluster prod was taken 4d" in stale["annotations"]["description"]
    assert stale["annotations"]["runbook_url"].endswith("/snapshots.md")
    assert "s3cr3t" not in watched.operator.log_file.read_text() + watched.operator.get("/metrics")
    assert watched.operator.stop() == 0


@pytest.mark.matrix
@pytest.mark.parametrize("watched", [15_000], indirect=True)  # an election is a reason to wake somebody
def test_healthy_cluster_wakes_nobody_and_dashboards_show_it(watched: Watched) -> None:
    """No alert and no message, with every `for` shortened; a panel stays empty only for what has not happened."""
    for words in (("snapshot", "save"), ("snapshot", "save"), ("drill", "run")):
        watched.command(*words)

    watched.watch()
    query, wait_for = watched.prometheus.query, watched.operator.wait_for
    wait_for(
        lambda: query("count_over_time(etcd_dr_restorable_points[1m]) >= 8 and on () etcd_dr_member_up == 1"), "scrapes"
    )

    held = watched.prometheus.get("/api/v1/alerts")["data"]["alerts"]
    assert [(a["labels"]["alertname"], a["annotations"]["summary"]) for a in held if a["state"] == "firing"] == []
    assert (watched.alerts.posted, watched.messages.posted) == ([], [])
    for place, expr in expressions():
        wait_for(lambda place=place, expr=expr: query(expr) or place in _EMPTY_HERE, f"answer for {place}", seconds=90)
