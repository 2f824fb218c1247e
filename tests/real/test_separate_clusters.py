"""Commands tell clusters with equal IDs apart, and do not mistake one cluster for two."""

from __future__ import annotations

import shlex
import threading
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from builders.command_line import CommandLine
from etcd_dr import boltdb
from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.etcd.client import GrpcEtcdConnector
from etcd_dr.errors import ForeignCluster
from etcd_dr.hints import hint_commands
from etcd_dr.workflows.changes.record import choose_source
from etcd_dr.workflows.health.observe_members import observe_members
from fakes.balancer import Balancer
from fakes.etcd_section import etcd_section
from real.etcd_command_line import assert_fails_with, long_timeout_command_line
from real.operator_process import OperatorUnderTest, operator_settings
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import EtcdProcess, LocalCluster

pytestmark = pytest.mark.suite("snapshots")

FormCluster = Callable[..., LocalCluster]


def put(member: EtcdProcess, *keys: str) -> None:
    with member.gateway() as gateway:
        for key in keys:
            gateway.put_with_retries(key.encode(), b"value")


def restore_separately(cluster: LocalCluster, directory: Path, *, flags: Sequence[str] = ()) -> None:
    """Restore one snapshot on each member with etcdutl's default IDs, and start the members with further flags."""
    tools = StockTools(cluster.binaries)
    put(cluster.members[0], "/common")
    snapshot = tools.save_snapshot(cluster, directory / "manual.db")
    for member in cluster.members:
        member.wipe()
        tools.etcdutl("snapshot", "restore", snapshot, "--data-dir", member.data_dir)
        member.settings = replace(member.settings, flags=(*member.settings.flags, *flags))
        member.start()
    for member in cluster.members:
        member.wait_until_healthy()


def findings(cli: CommandLine) -> dict[str, dict[str, Any]]:
    return {finding["code"]: finding for finding in cli("status", "health", "-o", "json").document["findings"]}


def connector(cluster: LocalCluster, *endpoints: str) -> GrpcEtcdConnector:
    return GrpcEtcdConnector(etcd_section(endpoints or cluster.endpoints, cluster.client_tls), clock=SystemClock())


@pytest.mark.suite("integration")
def test_printed_commands_save_each_cluster_that_has_the_default_ids(
    fresh_cluster: FormCluster, tmp_path: Path
) -> None:
    cluster = fresh_cluster(size=2)
    cli = long_timeout_command_line(cluster, tmp_path)
    restore_separately(cluster, tmp_path)
    put(cluster.members[0], "/only/first")
    put(cluster.members[1], "/only/second", "/more")

    reported = findings(cli)
    refused = cli("snapshot", "save", "-o", "json")

    assert reported["cluster.several_ids"]["severity"] == "critical"
    assert all(endpoint in reported["cluster.several_ids"]["summary"] for endpoint in cluster.endpoints)
    assert "endpoint.duplicate" not in reported
    assert_fails_with(refused, status=78, code="etcd.foreign_cluster")
    saved = []
    for command in hint_commands(refused.error["next_step"])[:2]:
        _, *arguments, file_name = shlex.split(command)
        assert cli(*arguments, tmp_path / file_name).status == 0
        saved += [key for key, _ in boltdb.records_with(tmp_path / file_name, (b"/only/first", b"/only/second"))]
    assert sorted(saved) == [b"/only/first", b"/only/second"]


def test_finds_clusters_that_differ_only_in_their_data(fresh_cluster: FormCluster, tmp_path: Path) -> None:
    cluster = fresh_cluster(size=2)
    restore_separately(cluster, tmp_path, flags=("--name=same", f"--advertise-client-urls={cluster.endpoints[0]}"))
    put(cluster.members[0], "/a")
    put(cluster.members[1], "/b")

    assert "cluster.several_ids" in findings(long_timeout_command_line(cluster, tmp_path))
    with pytest.raises(ForeignCluster):
        choose_source(connector(cluster), deadline=15)


def test_backups_of_the_stored_cluster_continue_next_to_a_stray_one(fresh_cluster: FormCluster, tmp_path: Path) -> None:
    """The stray cluster has the same IDs, comes first, and has the higher revision."""
    cluster = fresh_cluster(size=2)
    cli = long_timeout_command_line(cluster, tmp_path)
    stray, stored = cluster.members
    restore_separately(cluster, tmp_path)
    assert cli("snapshot", "save", "--endpoint", stored.endpoint).status == 0
    put(stray, *(f"/stray/{number}" for number in range(10)))
    put(stored, "/after")

    saved = cli("snapshot", "save", "-o", "json")

    assert saved.status == 0, saved.err
    assert saved.document["snapshot"]["revision"] == 3
    assert any(stray.endpoint in warning for warning in saved.document["warnings"])
    assert "cluster.several_ids" in findings(cli)


def test_cluster_that_only_resembles_the_stored_one_is_not_saved(fresh_cluster: FormCluster, tmp_path: Path) -> None:
    """The first member has the stored IDs, URLs and revision, but other data."""
    cluster = fresh_cluster(size=2)
    cli = long_timeout_command_line(cluster, tmp_path)
    first, _ = cluster.members
    restore_separately(cluster, tmp_path)
    put(first, *(f"/stored/{number}" for number in range(10)))
    assert cli("snapshot", "save", "--endpoint", first.endpoint).status == 0
    first.wipe()
    StockTools(cluster.binaries).etcdutl("snapshot", "restore", tmp_path / "manual.db", "--data-dir", first.data_dir)
    first.start()
    first.wait_until_healthy()
    put(first, *(f"/other/{number}" for number in range(20)))

    refused = cli("snapshot", "save", "-o", "json")

    assert_fails_with(refused, status=78, code="etcd.foreign_cluster")
    assert sum("--endpoint " in command for command in hint_commands(refused.error["next_step"])) == 2


def test_busy_cluster_with_duplicate_urls_and_a_learner_is_one_cluster(fresh_cluster: FormCluster) -> None:
    cluster = fresh_cluster()
    learner = cluster.add_learner()
    ports = [member.settings.client_port for member in cluster.members[:3]]
    is_done = threading.Event()

    def write() -> None:
        with cluster.members[0].gateway() as gateway:
            while not is_done.is_set():
                gateway.put_with_retries(b"/busy", b"value")

    writer = threading.Thread(target=write)
    writer.start()
    try:
        with Balancer(*ports) as balancer, Balancer(ports[0]) as alias:
            urls = {*cluster.endpoints, learner.endpoint, f"https://{balancer.address}", f"https://{alias.address}"}
            for _ in range(10):
                with observe_members(connector(cluster, *urls), deadline=15) as live:
                    [identified] = live.clusters
                    assert len(identified.aliases) == 2
    finally:
        is_done.set()
        writer.join()


def test_removed_member_that_still_runs_is_not_a_second_cluster(fresh_cluster: FormCluster) -> None:
    """The member cannot learn of its removal, because its peers now use another certificate authority."""
    cluster = fresh_cluster()
    *remaining, removed = cluster.members
    other_peer_tls = fresh_cluster(size=1).members[0].settings.peer_tls
    put(removed, "/before")
    with removed.gateway() as gateway:
        member_id = gateway.call("/v3/maintenance/status", {})["header"]["member_id"]
    for member in remaining:
        member.stop()
        member.settings = replace(member.settings, peer_tls=other_peer_tls)
        member.start()
    with remaining[0].gateway() as gateway:
        gateway.call_with_retries("/v3/cluster/member/remove", {"ID": member_id})
    put(remaining[0], "/after")

    with observe_members(connector(cluster), deadline=5) as live:
        [identified] = live.clusters

    assert identified.removed == {removed.endpoint}


@pytest.mark.suite("monitoring")
def test_operator_reports_the_clusters_and_stores_none_of_them(fresh_cluster: FormCluster, tmp_path: Path) -> None:
    cluster = fresh_cluster()
    restore_separately(cluster, tmp_path)

    with OperatorUnderTest(tmp_path, operator_settings(cluster, tmp_path)) as operator:
        operator.wait_for_event("snapshot.failed")
        operator.wait_for(lambda: "cluster.several_ids" in operator.get("/metrics"), "the finding")
        samples = [line for line in operator.get("/metrics").splitlines() if not line.startswith("#")]

        assert operator.of("snapshot.failed")[0]["error_code"] == "etcd.foreign_cluster"
        assert not operator.of("snapshot.committed")
    assert any('code="cluster.several_ids"' in line and 'severity="critical"' in line for line in samples)
    assert len({line.rpartition(" ")[0] for line in samples}) == len(samples)
