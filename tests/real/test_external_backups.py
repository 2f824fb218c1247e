"""Verifies and restores real snapshots in the formats of other backup tools."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Callable
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from builders.command_line import CommandLine
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.snapshots.revision_bump import MIN_BUMP
from etcd_dr.domain.yaml_text import dump_yaml
from fakes.backup_files import zip_archive
from real.etcd_command_line import command_line
from real.local_nodes import LocalNodes
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import EtcdBinaries, LocalCluster
from real.peers.weed import READER, WeedS3
from real.store_settings import open_bucket, s3_section

pytestmark = pytest.mark.suite("quick")


def test_backups_are_verified_drilled_and_fetched_with_read_only_access(
    shared_cluster: LocalCluster,
    etcd_binaries: EtcdBinaries,
    stock_tools: StockTools,
    s3_server: WeedS3,
    s3_bucket: str,
    tmp_path: Path,
) -> None:
    """The bucket contains a k3s zip file, a plain snapshot and an empty file."""
    plain = stock_tools.save_snapshot(shared_cluster, tmp_path / "saved.db")
    an_hour_ago = datetime.now(UTC) - timedelta(hours=1)
    names = {
        f"edge/etcd-snapshot-node-1-{int(datetime.now(UTC).timestamp())}.zip": zip_archive({"db": plain.read_bytes()}),
        f"edge/snapshot_{an_hour_ago:%Y-%m-%d_%H%M%S}.db": plain.read_bytes(),
        f"edge/etcd-snapshot-node-1-{int((an_hour_ago - timedelta(hours=1)).timestamp())}.zip": b"",
    }
    with closing(open_bucket(s3_section(s3_server, s3_bucket, tmp_path / "admin"))) as admin:
        for name, body in names.items():
            admin.put(name, body, if_absent=False)
        before = list(admin.list(""))
        cli = command_line(shared_cluster, tmp_path)
        keys = s3_section(s3_server, s3_bucket, tmp_path / "reader", identity=READER)
        watched = {"name": "theirs", "prefix": "edge", "s3": keys.model_dump(mode="json", exclude_unset=True)}
        own = {"name": "proofs", "directory": {"path": cli.store}}
        tls = shared_cluster.client_tls
        files = {"cacert": str(tls.ca), "cert": str(tls.certificate), "key": str(tls.key)}
        etcd = {"endpoints": list(shared_cluster.endpoints), **files}
        cluster = {"name": "edge", "external_backups": {"store": "theirs"}, "etcd": etcd}
        (tmp_path / "etcd-dr.yaml").write_text(dump_yaml({"clusters": [cluster], "stores": [watched, own]}))
        cli.environment = {"ETCD_DR_TEST_ETCD_DIRS": str(etcd_binaries.etcd.parent), "PATH": ""}

        watch_result = cli("watch", "--drill", "-o", "json")
        listed = cli("snapshot", "list", "-o", "json")
        fetched = cli("snapshot", "download", "--to", tmp_path / "fetched.db")
        after = list(admin.list(""))

    assert watch_result.status == 0, watch_result.err + watch_result.out
    report = watch_result.document
    assert report["drill_problem"] is None
    files = [(file["proven"], file["is_good"]) for file in report["files"]]
    assert files == [("restorable", True), ("consistent", True), (None, False)]
    assert report["restored_in_seconds"] > 0
    assert len(listed.document["snapshots"]) == 2
    assert fetched.status == 0, fetched.err
    assert (tmp_path / "fetched.db").read_bytes() == plain.read_bytes()
    assert after == before


def test_lost_cluster_is_restored_from_a_backup_that_was_never_verified(
    fresh_cluster: Callable[..., LocalCluster], stock_tools: StockTools, tmp_path: Path
) -> None:
    """With only the configuration, the plan skips an empty file and selects the newest intact backup."""
    nodes = LocalNodes(fresh_cluster(size=1), tmp_path)
    backup_dir = tmp_path / "snapshots"
    results_dir = tmp_path / "proofs"
    backup_dir.mkdir()
    results_dir.mkdir()
    cluster = nodes.document["clusters"][0]
    del cluster["store"], nodes.document["encryption"]
    cluster["external_backups"] = {"store": "rke2-backups", "drill": "weekly"}
    stores = {"rke2-backups": backup_dir, "proofs": results_dir}
    nodes.document["stores"] = [{"name": name, "directory": {"path": str(path)}} for name, path in stores.items()]
    nodes.write()
    with nodes.cluster.gateway() as gateway:
        gateway.put_with_retries(b"/registry/pods/shop/web", b"as it was")
    saved = stock_tools.save_snapshot(nodes.cluster, tmp_path / "saved.db")
    an_hour_ago = int(datetime.now(UTC).timestamp()) - 3600
    (backup_dir / f"etcd-snapshot-m1-{an_hour_ago}.zip").write_bytes(zip_archive({"etcd-snapshot": saved.read_bytes()}))
    (backup_dir / f"etcd-snapshot-m1-{an_hour_ago + 1800}.zip").touch()
    for file in backup_dir.iterdir():
        os.utime(file, (an_hour_ago + 1800, an_hour_ago + 1800))
    nodes.wipe("m1")

    plan = nodes.plan()
    run = nodes.cli("recover", "run", "--plan", plan, "--yes", "-o", "json")
    restored = stock_tools.etcdctl(nodes.cluster, "get", "/registry/pods/shop/web", "--print-value-only")

    assert run.status == 0, run.err
    assert json.loads(plan.read_text())["chosen"]["way"] == "restore"
    assert run.document["report"]["verification"]["is_as_predicted"] is True
    assert restored == "as it was\n"
    assert sorted(file.stat().st_size > 0 for file in backup_dir.iterdir()) == [False, True]


@pytest.mark.suite("integration")
@pytest.mark.every_etcd
def test_fetched_file_with_a_revision_bump_invalidates_old_watches(
    fresh_cluster: Callable[..., LocalCluster], stock_tools: StockTools, tmp_path: Path
) -> None:
    """k3s, RKE2, k0s and Talos restore without a revision bump, so the file must already contain it."""
    cluster = fresh_cluster(size=1)
    version = EtcdVersion.parse(cluster.binaries.version)
    if version is None or not version.can_bump:
        pytest.skip("this etcd version cannot bump the revision")
    backup_dir = tmp_path / "snapshots"
    [member] = cluster.members
    backup_dir.mkdir()
    stock_tools.etcdctl_with_retries(cluster, "put", "kept", "as it was")
    saved = stock_tools.save_snapshot(cluster, backup_dir / f"etcd-snapshot-m1-{int(datetime.now(UTC).timestamp())}")
    os.utime(saved, (saved.stat().st_mtime - 120,) * 2)
    with cluster.gateway() as gateway:
        lost_revision = gateway.put(b"lost", b"written later")
    environment = {"ETCD_DR_TEST_ETCD_DIRS": str(cluster.binaries.etcd.parent), "PATH": ""}
    cli = CommandLine(tmp_path, environment)
    file = tmp_path / "raised.db"
    stores = [
        {"name": "theirs", "directory": {"path": str(backup_dir)}},
        {"name": "own", "directory": {"path": cli.store}},
    ]
    watched = {"clusters": [{"name": "edge", "external_backups": {"store": "theirs"}}], "stores": stores}
    (tmp_path / "etcd-dr.yaml").write_text(dump_yaml(watched))

    watch_result = cli("watch")
    fetched = cli("snapshot", "download", "--with-revision-bump", "--to", file)
    assert fetched.status == 0, fetched.err + watch_result.out
    member.stop()
    member.wipe()
    peer = member.settings.peer_url
    names = ("--name", member.name, "--initial-cluster", f"{member.name}={peer}", "--initial-advertise-peer-urls", peer)
    stock_tools.etcdutl("snapshot", "restore", file, "--data-dir", member.data_dir, *names)
    cluster.start()
    with pytest.raises(subprocess.CalledProcessError) as watching:
        stock_tools.etcdctl(cluster, "watch", "lost", f"--rev={lost_revision + 1}")

    assert "compacted" in watching.value.stderr + watching.value.stdout
    assert stock_tools.etcdctl(cluster, "get", "", "--prefix") == "kept\nas it was\n"
    with cluster.gateway() as gateway:
        assert gateway.put(b"lost", b"written anew") > lost_revision + MIN_BUMP
