"""Tests leader election and requests with real operators that use the chart's service account."""

from __future__ import annotations

import json
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from datetime import datetime, timedelta
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.snapshots.slot_claims import MAX_DECISION_BYTES, SlotDecision
from real.chart_namespace import ChartNamespace, apply_chart_resources
from real.operator_process import STALL_AFTER_BYTES, OperatorUnderTest, operator_settings, start_stalling_proxy
from real.peers.kube_apiserver import KubeApiserver
from real.peers.local_cluster import LocalCluster, suspend_process
from real.peers.tcp_proxy import TcpProxy
from real.peers.weed import WeedS3
from real.store_settings import open_bucket, s3_section
from scenarios.documented_json import differences, examples

pytestmark = [pytest.mark.suite("kubernetes"), pytest.mark.timeout(600)]
SHORT_LEASES = {
    "duration": "15s",
    "renew_deadline": "8s",
    "retry_period": "1s",
    "request_timeout": "3s",
    "claim_ttl": "30s",
}
"""Shorter than in production, but long enough that a slow API server does not cost a lease."""
LONG_LEASES = SHORT_LEASES | {"duration": "20m", "renew_deadline": "10m", "request_timeout": "30s"}
"""These leases outlast the test, so a replica can take over only if the leader releases its lease."""


class Replicas:
    """Starts operator replicas with shared settings. They use a directory store unless `use_bucket` is called."""

    def __init__(self, directory: Path, etcd: LocalCluster, chart: ChartNamespace, stack: ExitStack) -> None:
        self.directory = directory
        self.etcd = etcd
        self.chart = chart
        self._stack = stack
        self.prod = operator_settings(etcd, directory, health={"interval": "5s"})["clusters"][0]
        self.kubernetes = {"kubeconfig": str(chart.kubeconfig), "resync": "5s", "records": 2, "leases": SHORT_LEASES}
        self._stores: dict[str, Any] = {}
        self.operator = operator_settings(etcd, directory)["operator"]

    def use_bucket(self, server: WeedS3, bucket: str) -> None:
        """Use an S3 store, and disable requests and records."""
        section = s3_section(server, bucket, self.directory / "keys")
        self.bucket = self._stack.enter_context(closing(open_bucket(section)))
        s3 = section.model_dump(mode="json", include={"bucket", "endpoint", "access_key_file", "secret_key_file"})
        self._stores = {"stores": [{"name": "main", "s3": s3}]}
        self.kubernetes |= {"requests": False, "records": 0}

    def start(self, name: str, *, clusters: tuple[str, ...] = ("prod",), endpoint: str = "") -> OperatorUnderTest:
        directory = self.directory / name
        directory.mkdir()
        etcd = self.prod["etcd"] | ({"endpoints": [endpoint]} if endpoint else {})
        config = operator_settings(self.etcd, self.directory) | self._stores | {"scratch_dir": str(directory)}
        config |= {"kubernetes": self.kubernetes, "operator": self.operator}
        config["clusters"] = [self.prod | {"name": cluster, "etcd": etcd} for cluster in clusters]
        return self._stack.enter_context(OperatorUnderTest(directory, config))

    def stored(self, name: str = "manifest.json", cluster: str = "prod") -> list[dict[str, Any]]:
        """Return the records of this name that the bucket holds, oldest first."""
        keys = sorted(entry.key for entry in self.bucket.list(f"v1/{cluster}/") if entry.key.endswith(f"/{name}"))
        return [json.loads(self.bucket.get(key, limit_bytes=MAX_DECISION_BYTES)) for key in keys]

    def wait_for_request(self, name: str, *phases: str, plural: str = "etcdsnapshots") -> dict[str, Any]:
        """Wait until a request is finished or in one of `phases`, and return it."""
        return self.chart.wait_for(
            plural, name, lambda status: status.get("phase") in (*phases, "Completed", "Failed", "Refused")
        )


@contextmanager
def open_replicas(directory: Path, etcd: LocalCluster, chart: ChartNamespace) -> Iterator[Replicas]:
    with closing(chart.admin), closing(chart.account), ExitStack() as stack:
        yield Replicas(directory, etcd, chart, stack)


@pytest.fixture
def replicas(
    kube_apiserver: KubeApiserver,
    kube_namespace: str,
    fresh_cluster: Callable[..., LocalCluster],
    stock_program: Callable[[str], Path],
    tmp_path: Path,
) -> Iterator[Replicas]:
    chart = apply_chart_resources(kube_apiserver, kube_namespace, stock_program=stock_program)
    with open_replicas(tmp_path, fresh_cluster(size=1), chart) as replicas:
        yield replicas


@pytest.fixture
def isolated_replicas(
    fresh_kube_apiserver: Callable[[], KubeApiserver],
    fresh_cluster: Callable[..., LocalCluster],
    stock_program: Callable[[str], Path],
    tmp_path: Path,
) -> Iterator[Replicas]:
    """Replicas with their own API server, which the test can pause or kill."""
    chart = apply_chart_resources(fresh_kube_apiserver(), "default", stock_program=stock_program)
    with open_replicas(tmp_path, fresh_cluster(size=1), chart) as replicas:
        yield replicas


def count_led_clusters(replica: OperatorUnderTest) -> int:
    return len(re.findall(r"^etcd_dr_leader\{.*\} 1\.0$", replica.get("/metrics"), re.MULTILINE))


def is_in_survival_mode(replica: OperatorUnderTest) -> bool:
    with suppress(OSError):  # The replica is not ready yet.
        return "survival mode" in replica.get("/readyz") and "etcd_dr_survival_mode 1.0" in replica.get("/metrics")
    return False


def test_replicas_share_clusters_and_take_over_from_a_killed_replica(
    replicas: Replicas, s3_server: WeedS3, s3_bucket: str
) -> None:
    replicas.use_bucket(s3_server, s3_bucket)
    both = ("prod", "stage")
    first = replicas.start("a", clusters=both)
    first.wait_for(lambda: count_led_clusters(first) == 2, "leader of all", every=0.5)
    second = replicas.start("b", clusters=both)
    second.wait_for(lambda: (count_led_clusters(first), count_led_clusters(second)) == (1, 1), "fair spread", every=0.5)
    second.wait_for(lambda: all(replicas.stored(cluster=name) for name in both), "first snapshots", every=0.5)

    first.process.kill()

    second.wait_for(lambda: count_led_clusters(second) == 2, "take-over", every=1)
    assert second.stop() == 0
    assert [len(replicas.stored(cluster=name)) for name in both] == [1, 1], "expected one snapshot per cluster"
    assert [len(replicas.stored("decision.json", name)) for name in both] == [1, 1]


def test_standby_reports_the_leaders_snapshot_before_its_next_catalog_refresh(replicas: Replicas) -> None:
    replicas.operator = {"listen": "127.0.0.1:0", "catalog_interval": "24h"}
    leader = replicas.start("a")
    leader.wait_for_event("snapshot.committed")
    standby = replicas.start("b")
    standby.wait_for_metrics('restorable_points{cluster="prod",store="main"} 1.0', "next_run_timestamp_seconds{")

    replicas.chart.create_request("EtcdSnapshot", "second")

    standby.wait_for_metrics('restorable_points{cluster="prod",store="main"} 2.0')
    assert count_led_clusters(leader) == 1
    assert count_led_clusters(standby) == 0


def test_leader_paused_during_an_upload_commits_no_second_snapshot(
    replicas: Replicas, s3_server: WeedS3, s3_bucket: str, tcp_proxy: Callable[[int], TcpProxy]
) -> None:
    """Another replica takes over and fills the slot between the SIGSTOP and the SIGCONT."""
    replicas.use_bucket(s3_server, s3_bucket)
    proxy = start_stalling_proxy(replicas.etcd, tcp_proxy)
    prefix = ClusterLayout("", "prod").snapshots
    first = replicas.start("a", endpoint=proxy.endpoint)
    first.wait_for_event("leadership.begun")
    second = replicas.start("b")  # Start now, so that this replica is running before the stalled stream times out.
    first.wait_for(lambda: proxy.bytes_to_client >= STALL_AFTER_BYTES, "the stalled stream")
    second.wait_for_event("operator.started")

    suspend_process(first.process)
    second.wait_for_event("snapshot.committed")
    proxy.heal()
    first.process.send_signal(signal.SIGCONT)
    first.wait_for(lambda: first.of("snapshot.failed") or first.of("slot.lost"), "end of the first replica's run")

    def uploaded_ids() -> set[str]:
        entries = (*replicas.bucket.list(prefix), *replicas.bucket.unfinished_uploads(prefix))
        return {entry.key.removeprefix(prefix).partition("/")[0] for entry in entries}

    [manifest] = replicas.stored()
    first.wait_for(lambda: uploaded_ids() == {manifest["id"]}, "removal of the abandoned upload", every=0.5)
    assert manifest["fencing"] > first.of("leadership.begun")[0]["fencing"]
    assert first.of("snapshot.committed") == []
    assert first.stop() == 0
    assert second.stop() == 0


def test_each_slot_gets_one_snapshot_while_the_api_server_hangs(
    isolated_replicas: Replicas, s3_server: WeedS3, s3_bucket: str
) -> None:
    """Both replicas enter survival mode, and leader election resumes when the server responds again."""
    replicas = isolated_replicas
    replicas.use_bucket(s3_server, s3_bucket)
    replicas.prod["schedule"] = {"cron": "* * * * *"}
    first = replicas.start("a")
    second = replicas.start("b")
    first.wait_for(
        lambda: count_led_clusters(first) + count_led_clusters(second) == 1 and replicas.stored(),
        "first snapshot",
        every=0.5,
    )

    replicas.chart.server.pause()
    first.wait_for(lambda: is_in_survival_mode(first) and is_in_survival_mode(second), "survival mode", every=0.5)
    assert count_led_clusters(first) + count_led_clusters(second) == 0
    first.wait_for(lambda: replicas.stored()[-1]["fencing"] is None, "a slot without the API", seconds=160, every=2)
    replicas.chart.server.resume()
    first.wait_for(lambda: replicas.stored()[-1]["fencing"] is not None, "a slot under a lease", seconds=220, every=2)
    assert count_led_clusters(first) + count_led_clusters(second) == 1
    assert not is_in_survival_mode(first)
    assert not is_in_survival_mode(second)
    assert first.stop() == 0
    assert second.stop() == 0

    manifests = replicas.stored()
    decisions = [SlotDecision.model_validate(item) for item in replicas.stored("decision.json")]
    assert sorted(item.manifest.id for item in decisions) == sorted(item["id"] for item in manifests), (
        "expected one snapshot per slot"
    )
    assert len(first.of("snapshot.committed")) + len(second.of("snapshot.committed")) == len(manifests)
    # A late snapshot also serves the next slot if that slot has already started.
    taken = {datetime.fromisoformat(item["taken_at"]).replace(second=0, microsecond=0) for item in manifests}
    served = sorted(taken | {item.slot for item in decisions})
    assert {later - earlier for earlier, later in pairwise(served)} == {timedelta(minutes=1)}, "a slot was missed"


def test_requests_records_the_kubectl_plugin_and_a_handover(replicas: Replicas) -> None:
    del replicas.prod["schedule"]
    replicas.kubernetes["leases"] = LONG_LEASES
    first = replicas.start("a")

    snapshot_id = check_snapshot_request(replicas, first)
    check_records_are_recreated(replicas, first)
    check_kubectl_plugin(replicas)

    first.wait_for_metrics(
        'requests_followed{kind="EtcdSnapshot"} 1.0',
        'requests_answered_total{cluster="prod",kind="EtcdDrill",phase="Completed"} 1.0',
    )
    assert first.of("snapshot.committed")[0]["snapshot_id"] == snapshot_id
    assert not first.of("requests.unheard")
    check_handover_during_requests(replicas, first)


def check_snapshot_request(replicas: Replicas, operator: OperatorUnderTest) -> str:
    """Check the status, conditions and events that docs/how-to/use-custom-resources.md describes."""
    chart = replicas.chart

    def reasons() -> list[str]:
        events = chart.admin.get(f"/api/v1/namespaces/{chart.namespace}/events")["items"]
        return sorted(event["reason"] for event in events if event["involvedObject"]["name"] == "before-upgrade")

    chart.create_request("EtcdSnapshot", "before-upgrade", note="1.34 to 1.35", pin=True)
    status = replicas.wait_for_request("before-upgrade")["status"]

    assert {condition["type"]: (condition["status"], condition["reason"]) for condition in status["conditions"]} == {
        "Accepted": ("True", "Admitted"),
        "Stored": ("True", "Committed"),
        "Proven": ("True", "Consistent"),
        "Failed": ("False", "Completed"),
    }
    assert status["phase"] == "Completed"
    assert status["store"] == "main"
    assert status["pinned"]
    assert min(status["revision"], status["sizeBytes"]) >= 1
    verifications = {item["level"]: item["result"] for item in status["proofs"]}
    assert verifications == dict.fromkeys(("stored", "intact", "consistent"), "passed")
    assert (replicas.directory / "store" / "v1" / "prod" / "snapshots" / status["snapshotID"] / "pin.json").exists()
    operator.wait_for(lambda: reasons() == ["Completed", "Started"], "events")
    chart.kubectl("wait", "--for=jsonpath={.status.phase}=Completed", "esnap/before-upgrade")
    chart.kubectl("wait", "--for=condition=Proven", "esnap/before-upgrade")
    assert "accepted by" in chart.kubectl("describe", "esnap", "before-upgrade")
    return status["snapshotID"]


def check_records_are_recreated(replicas: Replicas, operator: OperatorUnderTest) -> None:
    """Check that an expired request is replaced by a record, and that a deleted record is recreated."""
    chart = replicas.chart
    chart.create_request("EtcdSnapshot", "short", ttlSecondsAfterFinished=1)
    operator.wait_for(lambda: chart.names("etcdsnapshots")[-1].startswith("prod-"), "record", every=0.5)
    [_, record] = chart.names("etcdsnapshots")
    original = replicas.wait_for_request(record)
    assert original["metadata"]["labels"]["etcd-dr.io/cluster"] == "prod"
    assert original["status"]["proven"] == "consistent"
    assert record in chart.kubectl("get", "esnap", "-l", "etcd-dr.io/cluster=prod", "--sort-by=.status.takenAt")

    chart.admin.delete(chart.path("etcdsnapshots", record))

    operator.wait_for(lambda: record in chart.names("etcdsnapshots"), "record again", every=0.5)
    assert replicas.wait_for_request(record)["metadata"]["uid"] != original["metadata"]["uid"]
    assert len(list(replicas.directory.glob("store/v1/prod/snapshots/*/manifest.json"))) == 2


def check_kubectl_plugin(replicas: Replicas) -> None:
    """Check that the kubectl plugin uses kubectl's credentials and reports the outcome in its exit status."""
    chart = replicas.chart
    home = str(replicas.directory)
    (replicas.directory / "kubectl-etcd_dr").symlink_to(Path(sys.executable).with_name("etcd-dr"))

    def plugin(*arguments: str) -> subprocess.CompletedProcess[str]:
        command = [chart.kubectl_program, "etcd-dr", "request", *arguments, "-n", chart.namespace]
        environment = {"PATH": home, "KUBECONFIG": str(chart.server.admin_kubeconfig), "HOME": home}
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=180, check=False)

    snapshot = plugin("snapshot", "--cluster", "prod", "--note", "by-hand", "-o", "json")
    drill = plugin("drill", "--cluster", "prod", "--name", "rehearsal", "-o", "json")
    rejected = plugin("snapshot", "--cluster", "staging", "--name", "elsewhere", "-o", "json")
    table = plugin("snapshot", "--cluster", "prod", "--name", "unawaited", "--no-wait")

    assert snapshot.returncode == 0, snapshot.stderr
    assert drill.returncode == 0, drill.stderr
    assert rejected.returncode == 1
    assert table.returncode == 0
    assert list(differences(examples()["operator request snapshot"], json.loads(snapshot.stdout))) == []
    assert list(differences(examples()["operator request drill"], json.loads(drill.stdout))) == []
    assert json.loads(snapshot.stdout)["snapshot"]["proven"] == "consistent"
    assert json.loads(rejected.stderr.splitlines()[-1])["error"]["code"] == "kubernetes.request_failed"
    assert "EtcdDrill rehearsal" in drill.stderr
    assert "EtcdSnapshot" in table.stdout
    assert "kubectl etcd-dr operator request snapshot" in plugin("snapshot", "--help").stdout
    drill_status = replicas.wait_for_request("rehearsal", plural="etcddrills")["status"]
    rejected_status = replicas.wait_for_request("elsewhere")["status"]
    assert drill_status["result"] == "passed"
    assert drill_status["rtoSeconds"] > 0
    assert drill_status["snapshotID"] in snapshot.stdout
    assert ("Accepted", "False", "UnknownCluster") in [
        (c["type"], c["status"], c["reason"]) for c in rejected_status["conditions"]
    ]
    assert "prod" in rejected_status["error"]["message"]
    assert replicas.wait_for_request("unawaited")["status"]["phase"] == "Completed"


def check_handover_during_requests(replicas: Replicas, first: OperatorUnderTest) -> None:
    """Check that each request runs exactly once, even if the leader stops while requests are pending."""
    second = replicas.start("b")
    before = len(first.of("snapshot.committed"))
    second.wait_for_event("operator.started")
    for name in ("one", "two", "three"):
        replicas.chart.create_request("EtcdSnapshot", name)
    replicas.wait_for_request("one", "Running")

    assert first.stop() == 0
    replicas.chart.create_request("EtcdSnapshot", "four")

    statuses = [replicas.wait_for_request(name)["status"] for name in ("one", "two", "three", "four")]
    committed = [*first.of("snapshot.committed")[before:], *second.of("snapshot.committed")]
    assert sorted(status["snapshotID"] for status in statuses) == sorted(event["snapshot_id"] for event in committed)
    assert second.of("snapshot.committed")


def test_request_status_is_written_after_an_api_server_outage(
    isolated_replicas: Replicas, tcp_proxy: Callable[[int], TcpProxy]
) -> None:
    """The snapshot is stored exactly once, while the API server is down."""
    replicas = isolated_replicas
    del replicas.prod["schedule"]
    replicas.prod["health"] = {"interval": "1h"}  # Health checks must not add to the proxy's byte count.
    proxy = start_stalling_proxy(replicas.etcd, tcp_proxy)
    operator = replicas.start("a", endpoint=proxy.endpoint)
    replicas.chart.create_request("EtcdSnapshot", "now")
    operator.wait_for(lambda: proxy.bytes_to_client >= STALL_AFTER_BYTES, "the stalled stream")

    replicas.chart.server.kill()
    operator.wait_for_metrics("survival_mode 1.0")  # The snapshot continues without a lease.
    proxy.heal()
    operator.wait_for_metrics("requests_unreported 1.0")
    replicas.chart.server.start()

    status = replicas.wait_for_request("now")["status"]
    [committed] = operator.of("snapshot.committed")
    assert status["phase"] == "Completed"
    assert status["snapshotID"] == committed["snapshot_id"]
    assert {event["kind"] for event in operator.of("requests.unheard")} == {"EtcdSnapshot", "EtcdDrill"}
    operator.wait_for(lambda: len({event["kind"] for event in operator.of("requests.heard_again")}) == 2, "both kinds")
    assert operator.stop() == 0
