"""Rolls back one of two real Kubernetes clusters that share an etcd cluster."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from builders.command_line import CommandLine
from etcd_dr.adapters.kubernetes.login import open_api
from fakes.polling import eventually
from real.operator_process import OperatorUnderTest, operator_settings
from real.peers.kube_apiserver import TenantApiserver
from real.peers.local_cluster import LocalCluster, revision_of
from real.slow_machine import LONG_ETCD_TIMEOUTS, LONG_HEALTH_TIMEOUTS

pytestmark = pytest.mark.suite("kubernetes")

MEMBERS = 1
TIMEOUT_SECONDS = 60
NAMESPACES = "/api/v1/namespaces"
CONFIG_MAPS = "/api/v1/namespaces/shop/configmaps"
SECRETS = "/api/v1/namespaces/shop/secrets"
SERVICES = "/api/v1/namespaces/shop/services"
DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
WIDGETS = "/apis/example.com/v1/namespaces/shop/widgets"
COLLECTIONS = (NAMESPACES, CONFIG_MAPS, SECRETS, SERVICES, DEFINITIONS, WIDGETS)
WIDGET_DEFINITION = {
    "group": "example.com",
    "scope": "Namespaced",
    "names": {"plural": "widgets", "kind": "Widget"},
    "versions": [{"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object"}}}],
}


@pytest.fixture
def tenant(shared_cluster: LocalCluster, kube_apiserver_program: Path, tmp_path: Path) -> Iterator[TenantApiserver]:
    program = kube_apiserver_program
    with TenantApiserver(tmp_path / "a", program=program, etcd=shared_cluster, prefix="/tenant-a") as server:
        yield server


@pytest.fixture
def neighbor(shared_cluster: LocalCluster, kube_apiserver_program: Path, tmp_path: Path) -> Iterator[TenantApiserver]:
    program = kube_apiserver_program
    with TenantApiserver(tmp_path / "ab", program=program, etcd=shared_cluster, prefix="/tenant-ab") as server:
        yield server


@pytest.fixture
def operator(shared_cluster: LocalCluster, tmp_path: Path) -> Iterator[OperatorUnderTest]:
    config = operator_settings(
        shared_cluster, tmp_path, change_log={"enabled": True, "interval": "1s"}, health=LONG_HEALTH_TIMEOUTS
    )
    config["clusters"][0]["etcd"] |= {**LONG_ETCD_TIMEOUTS, "dial_timeout": "60s"}
    with OperatorUnderTest(tmp_path, config) as process:
        process.wait_for_event("recording.begun")
        yield process


def create(server: TenantApiserver, collection: str, name: str, **fields: object) -> None:
    with closing(open_api(kubeconfig=server.admin_kubeconfig)) as api:
        api.create(collection, {"metadata": {"name": name}, **fields}, seconds=TIMEOUT_SECONDS)


def list_objects(server: TenantApiserver, collection: str) -> list[dict[str, Any]]:
    with closing(open_api(kubeconfig=server.admin_kubeconfig)) as api:
        return list(api.get(collection, seconds=TIMEOUT_SECONDS)["items"])


def read_shop(server: TenantApiserver) -> list[dict[str, Any]]:
    """Return the objects with all fields except resourceVersion, which is the revision of the last write."""
    objects = [item for collection in COLLECTIONS for item in list_objects(server, collection)]
    for item in objects:
        del item["metadata"]["resourceVersion"]
    return objects


def create_shop(server: TenantApiserver) -> None:
    create(server, NAMESPACES, "shop")
    create(server, CONFIG_MAPS, "settings", data={"color": "blue"})
    create(server, SECRETS, "database", stringData={"password": "example"})
    create(server, SERVICES, "web", spec={"ports": [{"port": 80}]})
    create(server, DEFINITIONS, "widgets.example.com", spec=WIDGET_DEFINITION)
    with closing(open_api(kubeconfig=server.admin_kubeconfig)) as api:
        eventually(lambda: "example.com/v1" in api.get_text("/apis", seconds=TIMEOUT_SECONDS), interval_seconds=0.2)
    create(server, WIDGETS, "first", apiVersion="example.com/v1", kind="Widget")


def damage_shop(server: TenantApiserver) -> None:
    with closing(open_api(kubeconfig=server.admin_kubeconfig)) as api:
        api.merge(f"{CONFIG_MAPS}/settings", {"data": {"color": "red"}}, seconds=TIMEOUT_SECONDS)
        for path in (f"{SECRETS}/database", f"{SERVICES}/web", f"{WIDGETS}/first"):
            api.delete(path, seconds=TIMEOUT_SECONDS)
    create(server, CONFIG_MAPS, "unwanted")
    create(server, NAMESPACES, "unwanted")


@contextmanager
def keep_writing(server: TenantApiserver) -> Iterator[list[dict[str, Any]]]:
    """Create ConfigMaps in the background, and yield the growing list of their metadata. Any error fails the test."""
    acknowledged: list[dict[str, Any]] = []
    stop = threading.Event()

    def write() -> None:
        with closing(open_api(kubeconfig=server.admin_kubeconfig)) as api:
            while not stop.wait(0.05):
                body = {"metadata": {"name": f"write-{len(acknowledged):06}"}}
                acknowledged.append(api.create(CONFIG_MAPS, body, seconds=TIMEOUT_SECONDS)["metadata"])

    create(server, NAMESPACES, "shop")
    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            yield acknowledged
        finally:
            stop.set()
        writer.result()


def wait_until_recorded(operator: OperatorUnderTest, cluster: LocalCluster) -> int:
    """Wait until the change log contains the current revision, and return that revision."""
    with cluster.members[0].gateway(timeout_seconds=TIMEOUT_SECONDS) as etcd:
        revision = revision_of(etcd.call("/v3/maintenance/status", {}))

    def is_recorded() -> bool:
        lines = operator.get("/metrics").splitlines()
        return any(
            float(line.split()[-1]) >= revision for line in lines if line.startswith("etcd_dr_changes_revision{")
        )

    operator.wait_for(is_recorded, f"revision {revision} in the change log", every=0.2)
    return revision


def test_one_tenant_is_rolled_back_while_the_other_keeps_writing(
    shared_cluster: LocalCluster,
    tenant: TenantApiserver,
    neighbor: TenantApiserver,
    operator: OperatorUnderTest,
    tmp_path: Path,
) -> None:
    cli = CommandLine(tmp_path)
    with keep_writing(neighbor) as acknowledged:
        # The shop is newer than the snapshot, and etcd's history is compacted, so only the change log can restore it.
        create_shop(tenant)
        original = read_shop(tenant)
        wait_until_recorded(operator, shared_cluster)
        restore_time = datetime.now(UTC).isoformat()
        wait_until_recorded(operator, shared_cluster)
        damage_shop(tenant)
        damaged = read_shop(tenant)
        with shared_cluster.members[0].gateway(timeout_seconds=TIMEOUT_SECONDS) as etcd:
            etcd.call("/v3/kv/compaction", {"revision": wait_until_recorded(operator, shared_cluster)})
        restore = ("keys", "restore", "--at", restore_time, "--yes", "-o", "json")
        roll_back = (*restore, "--roll-back-kubernetes", "--quiet-period", "1s")

        without_flag = cli(*restore, "--prefix", "/tenant-a/")
        both_tenants = cli(*roll_back, "--prefix", "/tenant-a")
        while_running = cli(*roll_back, "--prefix", "/tenant-a/")

        assert without_flag.status == 64
        assert without_flag.error["code"] == "keys.kubernetes_data"
        assert "objects restore" in without_flag.error["next_step"]
        assert "--etcd-prefix /tenant-a" in without_flag.error["next_step"]
        assert both_tenants.status == 64
        assert both_tenants.error["code"] == "keys.kubernetes_data"
        assert while_running.status == 75
        assert while_running.error["code"] == "keys.prefix_in_use"
        assert read_shop(tenant) == damaged != original

        tenant.kill()
        writes_before_rollback = len(acknowledged)
        result = cli(*roll_back, "--prefix", "/tenant-a/")

        assert result.status == 0, result.out + result.err
        # The time of the last change would make the data of an idle cluster look outdated.
        source_time = datetime.fromisoformat(result.document["source"]["taken_at"])
        assert source_time.replace(microsecond=0) == datetime.fromisoformat(restore_time).replace(microsecond=0)
        assert len(acknowledged) > writes_before_rollback
        tenant.start()
        assert read_shop(tenant) == original

    assert [item["metadata"] for item in list_objects(neighbor, CONFIG_MAPS)] == acknowledged
