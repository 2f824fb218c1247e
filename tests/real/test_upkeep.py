"""Real members are defragmented while a client writes, by the command and by the operator, and through Talos."""

from __future__ import annotations

import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from threading import Event

import pytest

from builders.command_line import Done
from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.etcd.client import GrpcEtcdConnector
from fakes.etcd_section import etcd_section
from fakes.until import settled
from real.etcd_command_line import command_line
from real.full_database import has_room
from real.operator_process import OperatorUnderTest, operator_settings
from real.peers.local_cluster import LocalCluster
from real.peers.talos import TalosDouble
from real.talos_site import Site
from scenarios.documented_json import differences, examples

FormCluster, MakeDouble = Callable[..., LocalCluster], Callable[..., TalosDouble]
DEFRAGMENT = ("members", "defragment", "-o", "json")


def fragment(cluster: LocalCluster) -> None:
    """Leave 1 MB in use in files of 25 MB, more than buffers on the way take of a snapshot."""
    with cluster.members[0].gateway(timeout_seconds=60) as gateway:
        revisions = [gateway.put_through(b"/again", os.urandom(1_000_000)) for _ in range(25)]
        gateway.call_through("/v3/kv/compaction", {"revision": revisions[-1], "physical": True})
        for _ in range(3):  # pages are free from the next commits on
            gateway.put_through(b"/small", b"")


def write(cluster: LocalCluster, stop: Event) -> int:
    """Write one new key after the other, and return how many."""
    written = 0
    with cluster.members[0].gateway(timeout_seconds=60) as gateway:
        while not stop.wait(0.02):
            gateway.put_through(b"/written/%d" % written, b"x")
            written += 1
    return written


@pytest.mark.every_etcd
def test_command_spares_a_snapshot_and_a_client_goes_on_writing(fresh_cluster: FormCluster, tmp_path: Path) -> None:
    cluster, stop = fresh_cluster(), Event()
    cli = command_line(cluster, tmp_path)
    connector = GrpcEtcdConnector(etcd_section(cluster.endpoints, cluster.client_tls), clock=SystemClock())
    fragment(cluster)
    assert cli("snapshot", "save").status == 0

    with (
        closing(connector.connect(cluster.endpoints[1])) as member,
        member.snapshot(stall_deadline=300, total_deadline=300) as stream,
    ):
        next(iter(stream))
        refused = cli(*DEFRAGMENT, "--yes")
    assert (refused.status, refused.document["obstacle"]["reason"]) == (75, "snapshot")
    planned = settled(lambda: cli(*DEFRAGMENT, "--dry-run"), lambda done: done.status == 0).document
    assert ([each["is_leader"] for each in planned["plan"]], planned["defragmented"]) == ([False, False, True], [])
    assert "add --yes" in settled(lambda: cli(*DEFRAGMENT), lambda done: done.status != 75).err

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write, cluster, stop)
        try:
            done = settled(lambda: cli(*DEFRAGMENT, "--yes"), lambda done: done.document["defragmented"])
        finally:
            stop.set()

    assert (done.status, list(differences(examples()["members defragment"], done.document))) == (0, [])
    assert [each["freed_bytes"] > 20e6 for each in done.document["defragmented"]] == [True] * 3
    with cluster.gateway() as gateway:
        counted = gateway.call_through(
            "/v3/kv/range", {"key": "L3dyaXR0ZW4v", "range_end": "L3dyaXR0ZW4w", "count_only": True}
        )
    assert int(counted["count"]) == writer.result() > 0
    assert cli("health", "-o", "json").document["defragmented"] == done.document["defragmented"]
    assert cli("health").out.count("MB freed") == 3


@pytest.mark.every_etcd
def test_nospace_alarm_is_reported_until_it_is_disarmed(fresh_cluster: FormCluster, tmp_path: Path) -> None:
    cluster = fresh_cluster(quota_bytes=16 << 20)
    cli = command_line(cluster, tmp_path)

    def defragment_when_needed() -> Done:
        return settled(lambda: cli(*DEFRAGMENT, "--when-needed", "--yes"), lambda done: done.status != 75)

    with cluster.gateway() as gateway:
        while has_room(gateway, b"/again", os.urandom(500_000)):
            pass
        full = defragment_when_needed()
        revision = gateway.call_through("/v3/kv/range", {"key": "AA=="})["header"]["revision"]
        gateway.call_through("/v3/kv/compaction", {"revision": revision, "physical": True})
        freed = settled(lambda: cli(*DEFRAGMENT, "--yes"), lambda done: done.status != 75)
        idle = defragment_when_needed()
        text = cli("members", "defragment", "--when-needed")
        for alarm in gateway.call_through("/v3/maintenance/alarm", {"action": "GET"})["alarms"]:
            gateway.call_through("/v3/maintenance/alarm", {**alarm, "action": "DEACTIVATE"})
        disarmed = settled(defragment_when_needed, lambda done: done.status == 0)

    assert (full.status, full.document["alarm"]["kind"]) == (1, "NOSPACE")
    assert (freed.status, freed.document["alarm"]["kind"]) == (1, "NOSPACE")
    assert "Compact" not in freed.document["alarm"]["next_step"]
    assert (idle.status, idle.document["defragmented"]) == (1, [])
    assert "alarm disarm" in text.out
    assert (disarmed.status, disarmed.document["alarm"]) == (0, None)


def test_talos_nodes_are_defragmented_through_the_machine_api(talos_double: MakeDouble, tmp_path: Path) -> None:
    site = Site(talos_double(nodes=3), tmp_path)

    done = settled(lambda: site(*DEFRAGMENT, "--yes"), lambda done: done.status != 75)

    assert (done.status, len(done.document["defragmented"])) == (0, 3)
    assert "cannot check the free disk space" not in done.err


@pytest.mark.matrix  # it looks once a minute
@pytest.mark.timeout(900)
def test_operator_defragments_when_needed(fresh_cluster: FormCluster, tmp_path: Path) -> None:
    cluster = fresh_cluster()
    fragment(cluster)
    health = {"interval": "1s", "thresholds": {"fragmented_min_bytes": 1000}}
    settings = operator_settings(cluster, tmp_path, health=health, upkeep={"defragment": "when-needed"})

    with OperatorUnderTest(tmp_path, settings) as operator:
        operator.wait_for(lambda: len(operator.of("defragmentation.done")) == 3, "three members", seconds=600, every=1)
        assert operator.get("/metrics").count("etcd_dr_last_defragmentation_freed_bytes{") == 3
