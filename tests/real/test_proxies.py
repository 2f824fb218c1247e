"""Real members behind a TCP load balancer, `etcd gateway` and `etcd grpc-proxy`."""

from __future__ import annotations

import json
from contextlib import closing
from pathlib import Path

import pytest

from builders.command_line import CommandLine, CommandResult
from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.etcd.client import GrpcEtcdConnector
from etcd_dr.errors import MemberUnreachable
from fakes.balancer import Balancer
from fakes.etcd_section import connect_to_member, etcd_section
from fakes.polling import poll_until
from real.etcd_command_line import command_line
from real.peers.etcd_proxy import GrpcProxy, TcpGateway
from real.peers.local_cluster import EtcdBinaries, LocalCluster

pytestmark = pytest.mark.suite("integration")

TIMEOUT_SECONDS = 120.0
DEFRAGMENT = ("members", "defragment", "--yes", "-o", "json")


def member_ids(cluster: LocalCluster) -> list[int]:
    ids = []
    for endpoint in cluster.endpoints:
        with connect_to_member(endpoint, cluster.client_tls) as member:
            ids.append(member.status(deadline=TIMEOUT_SECONDS).member_id)
    return ids


def count_defragmentations(cluster: LocalCluster) -> list[int]:
    return [member.log.read_text().count("starting defragment") for member in cluster.members]


def defragmentations_since(cluster: LocalCluster, before: list[int]) -> list[int]:
    return [now - earlier for now, earlier in zip(count_defragmentations(cluster), before, strict=True)]


def passed_levels(saved: CommandResult) -> list[str]:
    return [verification["level"] for verification in saved.document["proofs"] if verification["result"] == "passed"]


def connector_for(url: str, cluster: LocalCluster) -> GrpcEtcdConnector:
    return GrpcEtcdConnector(etcd_section([url], cluster.client_tls, dial_timeout="1h"), clock=SystemClock())


def command_line_for(url: str, cluster: LocalCluster, directory: Path) -> CommandLine:
    cli = command_line(cluster, directory)
    cli.environment["ETCDCTL_ENDPOINTS"] = url
    return cli


@pytest.mark.every_etcd
def test_pinned_request_reaches_its_member_through_the_gateway(
    shared_cluster: LocalCluster, etcd_binaries: EtcdBinaries, tmp_path: Path
) -> None:
    before = count_defragmentations(shared_cluster)

    with TcpGateway(tmp_path, etcd_binaries, shared_cluster) as gateway:
        for _ in range(3):
            with closing(connector_for(gateway.url, shared_cluster).connect_admin(gateway.url)) as admin:
                admin.pin(member_ids(shared_cluster)[1])
                admin.defragment(deadline=TIMEOUT_SECONDS)

    assert defragmentations_since(shared_cluster, before) == [0, 3, 0]


def test_reconnection_does_not_send_the_request_to_another_member(shared_cluster: LocalCluster) -> None:
    first_port, other_port, _ = (member.settings.client_port for member in shared_cluster.members)
    before = count_defragmentations(shared_cluster)

    with Balancer(first_port, *[other_port] * 200) as balancer:
        url = f"https://{balancer.address}"
        with closing(connector_for(url, shared_cluster).connect_admin(url)) as admin:
            admin.pin(member_ids(shared_cluster)[0])
            admin.count_keys(deadline=TIMEOUT_SECONDS)
            balancer.drop_connections()
            with pytest.raises(MemberUnreachable):
                admin.defragment(deadline=TIMEOUT_SECONDS)
            with pytest.raises(MemberUnreachable) as retried:
                admin.defragment(deadline=TIMEOUT_SECONDS)

    assert retried.value.context["reason"] == "wrong-member"
    assert defragmentations_since(shared_cluster, before) == [0, 0, 0]


def test_pinned_snapshot_is_not_taken_from_another_member(shared_cluster: LocalCluster) -> None:
    with connect_to_member(shared_cluster.endpoints[0], shared_cluster.client_tls) as member:
        member.pin(member_ids(shared_cluster)[1])
        with (
            member.snapshot(stall_deadline=TIMEOUT_SECONDS, total_deadline=TIMEOUT_SECONDS) as stream,
            pytest.raises(MemberUnreachable) as raised,
        ):
            next(iter(stream))

    assert raised.value.context["reason"] == "wrong-member"


@pytest.mark.suite("monitoring")
@pytest.mark.every_etcd
def test_commands_work_through_the_gateway(
    shared_cluster: LocalCluster, etcd_binaries: EtcdBinaries, tmp_path: Path
) -> None:
    before = count_defragmentations(shared_cluster)

    with TcpGateway(tmp_path / "gateway", etcd_binaries, shared_cluster) as gateway:
        cli = command_line_for(gateway.url, shared_cluster, tmp_path)
        saved = cli("snapshot", "save", "-o", "json")
        defragmented = poll_until(lambda: cli(*DEFRAGMENT), lambda result: result.document["defragmented"])

    assert saved.status == 0
    assert passed_levels(saved) == ["stored", "intact", "consistent"]
    assert defragmented.status == 0
    assert defragmentations_since(shared_cluster, before) == [1, 1, 1]


@pytest.mark.every_etcd
@pytest.mark.parametrize("resolver_prefix", ["", "/proxies"])
def test_member_list_of_a_grpc_proxy_is_ignored(
    shared_cluster: LocalCluster, etcd_binaries: EtcdBinaries, tmp_path: Path, resolver_prefix: str
) -> None:
    with GrpcProxy(tmp_path / "proxy", etcd_binaries, shared_cluster, resolver_prefix=resolver_prefix) as proxy:
        cli = command_line_for(proxy.url, shared_cluster, tmp_path)
        health = poll_until(lambda: cli("health", "-o", "json"), lambda result: result.status == 1).document
        upgrade = cli("upgrade", "check", "--to", "3.7")
        saved = cli("snapshot", "save", "-o", "json")
        defragmented = cli(*DEFRAGMENT)
        assessment = cli("recover", "assess", "-o", "json").document

    assert not any(candidate["is_recommended"] for candidate in assessment["candidates"])
    assert "down" not in {member["verdict"] for member in assessment["members"]}
    warnings = {finding["code"] for finding in health["findings"] if finding["severity"] != "info"}
    assert health["quorum"]["verdict"] == "held"
    assert warnings - {"member.slow"} == {"endpoint.proxy"}
    assert saved.status == 0
    assert passed_levels(saved) == ["stored", "intact"]
    assert upgrade.status != 0
    assert "hides the members" in " ".join(upgrade.out.split())
    manifest = json.loads(next((tmp_path / "store").rglob("manifest.json")).read_text())
    assert manifest["source"].get("member_id") is None
    assert len(manifest["topology"]) == 3
    assert defragmented.status == 75
    assert defragmented.document["obstacle"]["reason"] == "endpoint"


@pytest.mark.suite("monitoring")
@pytest.mark.every_etcd
def test_members_are_used_directly_if_the_grpc_proxy_forwards_their_list(
    shared_cluster: LocalCluster, etcd_binaries: EtcdBinaries, tmp_path: Path
) -> None:
    before = count_defragmentations(shared_cluster)

    with GrpcProxy(tmp_path / "proxy", etcd_binaries, shared_cluster, advertises=False) as proxy:
        cli = command_line_for(proxy.url, shared_cluster, tmp_path)
        defragmented = poll_until(lambda: cli(*DEFRAGMENT), lambda result: result.document["defragmented"])
        health = cli("health", "-o", "json").document
        saved = cli("snapshot", "save", "-o", "json")

    assert {member["endpoint"] for member in health["members"]} == set(shared_cluster.endpoints)
    assert saved.status == 0
    assert passed_levels(saved) == ["stored", "intact", "consistent"]
    assert defragmented.status == 0
    assert defragmentations_since(shared_cluster, before) == [1, 1, 1]
