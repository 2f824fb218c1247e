"""End-to-end tests of the Azure and GCS stores, with a real etcd, Azurite and fake-gcs-server."""

from __future__ import annotations

import hashlib
import json
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from pyrage.x25519 import Identity

from builders.command_line import CommandLine
from etcd_dr.adapters import fetcher
from etcd_dr.config.model import EncryptionSection, ToolsSection
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.ports.object_store import Download
from etcd_dr.wiring.stores import open_store
from etcd_dr.wiring.toolset import make_decoder
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.snapshots.catalog import read_catalog
from fakes.etcd_database import EtcdDatabase
from real.local_nodes import LocalNodes
from real.operator_process import OperatorUnderTest
from real.peers.cloud_fixtures import CloudBucket
from real.peers.local_cluster import LocalCluster, to_base64
from real.programs import run_checked
from real.slow_machine import LONG_ETCD_TIMEOUTS
from real.store_settings import system_context

pytestmark = pytest.mark.suite("stores")

PREFIX = "etcd"


@pytest.fixture(params=["azure_container", "gcs_bucket"])
def bucket(request: pytest.FixtureRequest) -> CloudBucket:
    return request.getfixturevalue(request.param)


@pytest.fixture
def archive(bucket: CloudBucket) -> Iterator[Archive]:
    context = system_context()
    with closing(open_store(bucket.section, context, None)) as store:
        yield Archive(store, ClusterLayout(PREFIX, "prod"), context)


@pytest.fixture
def encryption(tmp_path: Path) -> dict[str, list[str]]:
    identity = Identity.generate()
    path = tmp_path / "etcd-dr.key"
    path.write_text(f"{identity}\n")
    path.chmod(0o600)
    return {"recipients": [str(identity.to_public())], "identity_files": [str(path)]}


@pytest.fixture
def nodes(
    bucket: CloudBucket, encryption: dict[str, list[str]], fresh_cluster: Callable[..., LocalCluster], tmp_path: Path
) -> LocalNodes:
    """A cluster with one member, configured to save encrypted snapshots in the bucket."""
    nodes = LocalNodes(fresh_cluster(size=1), tmp_path, encryption=encryption)
    nodes.document["stores"] = [{"name": "here", "prefix": PREFIX, bucket.kind: bucket.settings}]
    nodes.document["clusters"][0]["etcd"] |= LONG_ETCD_TIMEOUTS
    nodes.write()
    return nodes


@pytest.fixture
def cli(tmp_path: Path) -> CommandLine:
    return CommandLine(tmp_path)


@pytest.fixture(scope="module")
def snapshot_bytes() -> bytes:
    database = EtcdDatabase.with_keys(20).to_bytes()
    return database + hashlib.sha256(database).digest()


def run_json(cli: CommandLine, *arguments) -> dict[str, Any]:
    result = cli(*arguments, "-o", "json")
    assert result.status == 0, result.out + result.err
    return result.document


def put(cluster: LocalCluster, key: bytes, value: bytes) -> int:
    with cluster.gateway() as gateway:
        return gateway.put_with_retries(key, value)


def has_value(cluster: LocalCluster, key: bytes, value: bytes) -> bool:
    with cluster.gateway() as gateway:
        response = gateway.call_with_retries("/v3/kv/range", {"key": to_base64(key)})
    return [entry["value"] for entry in response.get("kvs", ())] == [to_base64(value)]


def test_wiped_cluster_is_restored_from_a_snapshot_larger_than_one_upload_part(
    nodes: LocalNodes, bucket: CloudBucket
) -> None:
    values = {b"/large/%d" % number: os.urandom(1_000_000) for number in range(18)}
    for key, value in values.items():
        put(nodes.cluster, key, value)
    run_json(nodes.cli, "snapshot", "save")
    nodes.wipe("m1")

    result = run_json(nodes.cli, "restore", "--yes", "--store", bucket.url(PREFIX))

    assert result["way"] == "restore"
    assert result["state"] == "finished"
    assert all(has_value(nodes.cluster, key, value) for key, value in values.items())


def test_write_after_the_last_snapshot_is_restored_from_the_change_log(
    nodes: LocalNodes, archive: Archive, tmp_path: Path
) -> None:
    nodes.document["clusters"][0]["change_log"] = {"enabled": True, "interval": "1s"}
    config = {**nodes.document, "scratch_dir": str(tmp_path), "operator": {"listen": "127.0.0.1:0"}}
    put(nodes.cluster, b"/early", b"saved")
    with OperatorUnderTest(tmp_path, config) as operator:
        operator.wait_for(lambda: read_change_log(archive).spans, "first segment", every=0.2)
        revision = put(nodes.cluster, b"/late", b"recorded")
        operator.wait_for(lambda: read_change_log(archive).spans[-1].last >= revision, "recorded write", every=0.2)
    nodes.wipe("m1")

    run_json(nodes.cli, "restore", "--yes")

    assert has_value(nodes.cluster, b"/early", b"saved")
    assert has_value(nodes.cluster, b"/late", b"recorded")


def test_watch_verifies_the_backups_of_another_tool_without_writing(
    cli: CommandLine, bucket: CloudBucket, archive: Archive, snapshot_bytes: bytes
) -> None:
    bucket.add_object("edge/truncated.db", snapshot_bytes[: len(snapshot_bytes) // 2])
    bucket.add_object("edge/intact.db", snapshot_bytes)
    objects_before = list(archive.store.list(""))

    result = cli("watch", bucket.url("edge"), "-o", "json")

    verdicts = {file["name"]: file["is_good"] for file in result.document["files"]}
    assert verdicts == {"intact.db": True, "truncated.db": False}
    assert list(archive.store.list("")) == objects_before


def test_fetcher_downloads_an_imported_snapshot_from_a_presigned_url(
    cli: CommandLine,
    bucket: CloudBucket,
    archive: Archive,
    encryption: dict[str, list[str]],
    snapshot_bytes: bytes,
    tmp_path: Path,
) -> None:
    bucket.add_object("old/etcd.db", snapshot_bytes)
    options = ("--store", bucket.url(PREFIX), "--cluster", "prod", "--recipient", *encryption["recipients"])
    run_json(cli, "snapshot", "import", "--object", "old/etcd.db", *options)
    [snapshot] = read_catalog(archive).snapshots
    key = archive.layout.data(snapshot.id)
    decoder = make_decoder(EncryptionSection(**encryption), tools=ToolsSection())
    with archive.store.read(key) as chunks:
        file_key = decoder.file_key(next(chunks), subject=key)
    stages = tuple(stage for stage in snapshot.manifest.stages if stage.name != "age")
    download = Download(archive.store.presign(key, seconds=600), file_key, stages, len(snapshot_bytes))
    assert download.presigned.url.startswith(bucket.settings["endpoint"])
    order = tmp_path / "order.json"
    order.write_text(fetcher.serialize_order(download))

    run_checked(sys.executable, "-m", fetcher.__name__, order, tmp_path)

    assert (tmp_path / fetcher.SNAPSHOT_FILE_NAME).read_bytes() == snapshot_bytes


def test_list_suggests_a_working_url_if_the_prefix_is_omitted(
    cli: CommandLine, bucket: CloudBucket, snapshot_bytes: bytes
) -> None:
    bucket.add_object("etcd.db", snapshot_bytes)
    run_json(cli, "snapshot", "import", "--object", "etcd.db", "--no-encryption", "--store", bucket.url(PREFIX))

    [suggestion] = run_json(cli, "snapshot", "list", "--store", bucket.url(""))["elsewhere"]

    assert len(run_json(cli, "snapshot", "list", "--store", suggestion["store"])["snapshots"]) == 1


@pytest.mark.parametrize(
    ("command", "status"), [(("snapshot", "list", "--store"), 78), (("watch",), 3)], ids=["list", "watch"]
)
def test_missing_bucket_is_an_error_and_not_an_empty_store(
    cli: CommandLine, bucket: CloudBucket, command: tuple[str, ...], status: int
) -> None:
    url = bucket.url(PREFIX).replace(bucket.root_url, f"{bucket.root_url}-missing")

    result = cli(*command, url, "-o", "json")

    assert result.status == status
    assert result.error["code"] == "store.misconfigured"


def test_config_check_reports_whether_lifecycle_rules_were_checked(
    cli: CommandLine, bucket: CloudBucket, tmp_path: Path
) -> None:
    (tmp_path / "etcd-dr.yaml").write_text(json.dumps({"stores": [{"name": "cloud", bucket.kind: bucket.settings}]}))

    checked_store = run_json(cli, "config", "check", "--store", "cloud")["asked_store"]

    assert checked_store["url"] == f"{bucket.root_url}/"
    assert ("lifecycle rules were not checked" in checked_store["seen"]) == (bucket.kind == "azure")


def test_undelete_finds_nothing_in_an_empty_bucket(cli: CommandLine, bucket: CloudBucket) -> None:
    assert run_json(cli, "snapshot", "undelete", "--store", bucket.url(PREFIX))["objects"] == []
