"""`status readiness`, `restore --dry-run` and `recover kit check` detect the snapshots of another cluster."""

import json
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from real.local_nodes import LocalNodes
from real.peers.local_cluster import LocalCluster, to_base64

pytestmark = pytest.mark.suite("recovery")


@pytest.fixture
def make_nodes(fresh_cluster: Callable[..., LocalCluster], tmp_path: Path) -> Callable[[str], LocalNodes]:
    def make(name: str) -> LocalNodes:
        (tmp_path / name).mkdir()
        return LocalNodes(fresh_cluster(size=1), tmp_path / name)

    return make


def write(nodes: LocalNodes, prefix: bytes, *, count: int, kube_system_uid: str = "") -> None:
    namespace = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "kube-system", "uid": kube_system_uid}}
    with nodes.cluster.gateway() as gateway:
        if kube_system_uid:
            gateway.put_with_retries(b"/registry/namespaces/kube-system", json.dumps(namespace).encode())
        for number in range(count):
            revision = gateway.put_with_retries(b"%s/%d" % (prefix, number), b"value")
        if kube_system_uid:  # The API server compacts every five minutes, which leaves no history to compare.
            gateway.call_with_retries("/v3/kv/compaction", {"revision": revision})


def cluster_reasons(nodes: LocalNodes) -> list[str]:
    reasons = nodes.cli("readiness", "-o", "json").document["reasons"]
    codes = [reason["code"] for reason in reasons if reason["code"].startswith("cluster.")]
    [status] = nodes.cli("status", "-o", "json").document["clusters"]
    assert [
        reason["code"] for reason in status["readiness"]["reasons"] if reason["code"].startswith("cluster.")
    ] == codes
    assert (status["backups"] == "unknown") is ("cluster.mismatch" in codes)
    return codes


def cluster_check(nodes: LocalNodes, *command: object) -> str | None:
    checks = nodes.cli(*command, "-o", "json").document["checks"]
    return next((check["result"] for check in checks if check["name"] == "cluster"), None)


@pytest.mark.suite("quick")
def test_snapshots_of_a_cluster_on_other_machines_are_not_accepted(make_nodes: Callable[[str], LocalNodes]) -> None:
    other = make_nodes("other")
    other.fill_and_save()
    nodes = make_nodes("this")
    write(nodes, b"/own", count=60)
    shutil.copytree(other.cli.store, nodes.cli.store, dirs_exist_ok=True)
    assert nodes.cli("recover", "kit", "create", nodes.directory / "kit").status == 0

    readiness = nodes.cli("readiness", "-o", "json")

    assert readiness.status == 3
    assert readiness.document["loss_seconds"] is None
    assert readiness.document["estimate"] is None
    assert cluster_reasons(nodes) == ["cluster.mismatch"]
    assert cluster_check(nodes, "restore", "--dry-run") == "failed"
    assert cluster_check(nodes, "kit", "check", nodes.directory / "kit") == "failed"
    assert cluster_check(nodes, "restore", "--dry-run", "--allow-cluster-mismatch") == "left-out"
    nodes.stop("m1")
    assert cluster_reasons(nodes) == ["cluster.not_compared"]
    assert cluster_check(nodes, "restore", "--dry-run") == "failed"


@pytest.mark.parametrize("count", [5, 60], ids=["lower revision", "higher revision"])
@pytest.mark.parametrize("uids", [("", ""), ("old", "new")], ids=["plain etcd", "Kubernetes"])
def test_cluster_with_the_same_id_is_recognized_by_its_data(
    make_nodes: Callable[[str], LocalNodes], count, uids
) -> None:
    nodes = make_nodes("this")
    write(nodes, b"/old", count=20, kube_system_uid=uids[0])
    assert nodes.cli("snapshot", "save").status == 0
    assert cluster_reasons(nodes) == []
    nodes.wipe("m1")
    nodes.cluster.start()
    write(nodes, b"/new", count=count, kube_system_uid=uids[1])

    assert cluster_reasons(nodes) == ["cluster.mismatch"]
    assert cluster_check(nodes, "restore", "--dry-run") == "warning"

    assert nodes.cli("snapshot", "save", "--accept-new-cluster-id").status == 0
    assert cluster_reasons(nodes) == []


@pytest.mark.every_etcd
def test_own_snapshot_is_accepted_after_any_kind_of_write(make_nodes: Callable[[str], LocalNodes]) -> None:
    nodes = make_nodes("this")
    puts = [{"request_put": {"key": to_base64(key), "value": to_base64(key)}} for key in (b"b", b"c", b"a")]
    with nodes.cluster.gateway() as gateway:
        gateway.call_with_retries("/v3/lease/grant", {"TTL": 3600, "ID": -7})
        gateway.call_with_retries("/v3/kv/put", {"key": to_base64(b"leased"), "lease": -7})
        gateway.call_with_retries("/v3/kv/txn", {"success": puts})
        gateway.put_with_retries(b"a", b"")
        assert nodes.cli("snapshot", "save").status == 0
        revision = gateway.put_with_retries(b"a", b"later")
        assert cluster_reasons(nodes) == []

        gateway.call_with_retries("/v3/kv/compaction", {"revision": revision})
        assert cluster_reasons(nodes) == []

    assert nodes.cli("restore", "--yes", "--allow-data-loss", "--no-bump").status == 0
    assert nodes.cli("snapshot", "delete", "latest", "--force", "--yes").status == 0
    assert cluster_reasons(nodes) == []
