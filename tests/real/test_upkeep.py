"""Defragments real members with the CLI, with the operator and through the Talos API."""

from __future__ import annotations

import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path
from threading import Event

import pytest

from builders.command_line import CommandResult
from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.etcd.client import GrpcEtcdConnector
from fakes.etcd_section import etcd_section
from fakes.polling import eventually, poll_until
from real.etcd_command_line import command_line
from real.full_database import put_unless_full
from real.operator_process import OperatorUnderTest, operator_settings
from real.peers.local_cluster import EtcdGateway, LocalCluster, to_base64
from real.peers.talos import TalosSimulator
from real.talos_harness import TalosHarness
from scenarios.documented_json import differences, examples

pytestmark = pytest.mark.suite("monitoring")

FreshCluster = Callable[..., LocalCluster]
MakeSimulator = Callable[..., TalosSimulator]
DEFRAGMENT = ("members", "defragment", "-o", "json")


def fragment(cluster: LocalCluster) -> None:
    """Grow the databases to 25 MB with 1 MB in use. A snapshot of that size does not fit in the network buffers."""
    with cluster.members[0].gateway(timeout_seconds=60) as gateway:
        revisions = [gateway.put_with_retries(b"/again", os.urandom(1_000_000)) for _ in range(25)]
        gateway.call_with_retries("/v3/kv/compaction", {"revision": revisions[-1], "physical": True})
    for member in cluster.members:
        with member.gateway(timeout_seconds=60) as gateway:
            eventually(partial(write_and_read_used_bytes, gateway), lambda used_bytes: used_bytes < 5_000_000)


def write_and_read_used_bytes(gateway: EtcdGateway) -> int:
    """Each member compacts by itself, and bbolt frees the pages only in later commits."""
    gateway.put_with_retries(b"/small", b"")
    return int(gateway.call_with_retries("/v3/maintenance/status", {})["dbSizeInUse"])


def write(cluster: LocalCluster, stop: Event) -> int:
    """Write new keys until `stop` is set, and return their number."""
    written = 0
    with cluster.members[0].gateway(timeout_seconds=60) as gateway:
        while not stop.wait(0.02):
            gateway.put_with_retries(b"/written/%d" % written, b"x")
            written += 1
    return written


@pytest.mark.every_etcd
def test_defragmentation_interrupts_neither_a_snapshot_nor_a_writer(
    fresh_cluster: FreshCluster, tmp_path: Path
) -> None:
    cluster = fresh_cluster()
    stop = Event()
    cli = command_line(cluster, tmp_path)
    connector = GrpcEtcdConnector(etcd_section(cluster.endpoints, cluster.client_tls), clock=SystemClock())
    fragment(cluster)
    assert cli("snapshot", "save").status == 0

    with (
        closing(connector.connect(cluster.endpoints[1])) as member,
        member.snapshot(stall_deadline=300, total_deadline=300) as stream,
    ):
        next(iter(stream))
        rejected = cli(*DEFRAGMENT, "--yes")
    assert rejected.status == 75
    assert rejected.document["obstacle"]["reason"] == "snapshot"
    planned = poll_until(lambda: cli(*DEFRAGMENT, "--dry-run"), lambda result: result.status == 0).document
    assert [entry["is_leader"] for entry in planned["plan"]] == [False, False, True]
    assert planned["defragmented"] == []
    assert "add --yes" in poll_until(lambda: cli(*DEFRAGMENT), lambda result: result.status != 75).err

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write, cluster, stop)
        try:
            result = poll_until(lambda: cli(*DEFRAGMENT, "--yes"), lambda result: result.document["defragmented"])
        finally:
            stop.set()

    assert result.status == 0
    assert list(differences(examples()["members defragment"], result.document)) == []
    assert [entry["freed_bytes"] > 20e6 for entry in result.document["defragmented"]] == [True] * 3
    with cluster.gateway() as gateway:
        response = gateway.call_with_retries(
            "/v3/kv/range", {"key": to_base64(b"/written/"), "range_end": to_base64(b"/written0"), "count_only": True}
        )
    assert int(response["count"]) == writer.result() > 0
    assert cli("health", "-o", "json").document["defragmented"] == result.document["defragmented"]
    assert cli("health").out.count("MB freed") == 3


@pytest.mark.suite("integration")
@pytest.mark.every_etcd
def test_nospace_alarm_is_reported_until_it_is_disarmed(fresh_cluster: FreshCluster, tmp_path: Path) -> None:
    cluster = fresh_cluster(quota_bytes=16 << 20)
    cli = command_line(cluster, tmp_path)

    def defragment_when_needed() -> CommandResult:
        return poll_until(lambda: cli(*DEFRAGMENT, "--if-needed", "--yes"), lambda result: result.status != 75)

    with cluster.gateway() as gateway:
        while put_unless_full(gateway, b"/again", os.urandom(500_000)):
            pass
        full = defragment_when_needed()
        revision = gateway.call_with_retries("/v3/kv/range", {"key": "AA=="})["header"]["revision"]
        gateway.call_with_retries("/v3/kv/compaction", {"revision": revision, "physical": True})
        freed = poll_until(lambda: cli(*DEFRAGMENT, "--yes"), lambda result: result.status != 75)
        idle = defragment_when_needed()
        text = cli("members", "defragment", "--if-needed")
        for alarm in gateway.call_with_retries("/v3/maintenance/alarm", {"action": "GET"})["alarms"]:
            gateway.call_with_retries("/v3/maintenance/alarm", {**alarm, "action": "DEACTIVATE"})
        disarmed = poll_until(defragment_when_needed, lambda result: result.status == 0)

    assert full.status == 1
    assert full.document["alarm"]["kind"] == "NOSPACE"
    assert freed.status == 1
    assert freed.document["alarm"]["kind"] == "NOSPACE"
    assert "Compact" not in freed.document["alarm"]["next_step"]
    assert idle.status == 1
    assert idle.document["defragmented"] == []
    assert "alarm disarm" in text.out
    assert disarmed.status == 0
    assert disarmed.document["alarm"] is None


def test_talos_nodes_are_defragmented_through_the_machine_api(talos_simulator: MakeSimulator, tmp_path: Path) -> None:
    site = TalosHarness(talos_simulator(nodes=3), tmp_path)

    result = poll_until(lambda: site(*DEFRAGMENT, "--yes"), lambda result: result.status != 75)

    assert result.status == 0
    assert len(result.document["defragmented"]) == 3
    assert "cannot check the free disk space" not in result.err


@pytest.mark.timeout(900)
def test_operator_defragments_when_needed(fresh_cluster: FreshCluster, tmp_path: Path) -> None:
    cluster = fresh_cluster()
    fragment(cluster)
    health = {"interval": "1s", "thresholds": {"fragmented_min_bytes": 1000}}
    settings = operator_settings(cluster, tmp_path, health=health, maintenance={"defragment": "when-needed"})

    with OperatorUnderTest(tmp_path, settings) as operator:
        operator.wait_for(lambda: len(operator.of("defragmentation.done")) == 3, "three members", seconds=600, every=1)
        assert operator.get("/metrics").count("etcd_dr_last_defragmentation_freed_bytes{") == 3
