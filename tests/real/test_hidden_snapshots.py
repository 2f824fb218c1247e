"""Snapshots that delete markers hide, on real S3 servers: how commands report them, and `snapshot undelete`."""

from __future__ import annotations

import json
import uuid
from collections.abc import Callable
from contextlib import closing
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from builders.command_line import CommandLine, CommandResult
from etcd_dr.adapters.stores.s3.store import S3ObjectStore
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.sweep import sweep_uploads
from fakes.context import fake_context
from fakes.signers import SigningUser
from real.etcd_command_line import etcdctl_environment
from real.local_nodes import LocalNodes
from real.peers.local_cluster import LocalCluster
from real.peers.s3_server import ADMIN, S3Server
from real.store_settings import key_files, open_bucket, s3_section
from scenarios.documented_json import examples
from scenarios.signed_store import write_snapshot_file

pytestmark = pytest.mark.suite("integration")

LAYOUT = ClusterLayout("etcd", "prod")
MEMBERS = 1


class Bucket:
    """A new bucket, and a command line that knows only its URL."""

    def __init__(self, server: S3Server, directory: Path) -> None:
        self.server = server
        self.client = server.client()
        self.directory = directory
        self.name = f"hidden-{uuid.uuid4().hex[:12]}"
        self.settings = {"endpoint": server.endpoint, "region": "us-east-1"}
        self.settings |= {name: str(path) for name, path in key_files(directory, ADMIN).items()}
        url = f"s3://{self.name}/etcd?" + "&".join(f"{name}={value}" for name, value in self.settings.items())
        self.cli = CommandLine(directory, {"ETCD_DR_STORE": url})

    def create_with_object_lock(self) -> None:
        self.server.make_bucket(self.name, object_lock=True)
        rule = {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 30}}
        self.client.put_object_lock_configuration(
            Bucket=self.name, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", "Rule": rule}
        )

    def create_with_versioning(self) -> None:
        self.server.make_bucket(self.name)
        self.set_versioning("Enabled")

    def set_versioning(self, status: str) -> None:
        self.client.put_bucket_versioning(Bucket=self.name, VersioningConfiguration={"Status": status})

    def import_snapshots(self, number: int) -> list[str]:
        """Store snapshots of consecutive days and return their IDs, oldest first."""
        snapshot_ids = []
        for day in range(1, number + 1):
            file = write_snapshot_file(self.directory / f"{day}.db", keys=20 + day)
            options = ("--cluster", "prod", "--no-encryption", "--taken-at", f"2026-08-{day:02}T03:00:00Z")
            snapshot_ids.append(self.json("snapshot", "import", file, *options)["imported"][0]["snapshot"]["id"])
        return snapshot_ids

    def json(self, *arguments: object) -> dict[str, Any]:
        result = self.cli(*arguments, "-o", "json")
        assert result.out, result.err
        return result.document

    def keys(self, prefix: str = LAYOUT.root) -> list[str]:
        listing = self.client.list_objects_v2(Bucket=self.name, Prefix=prefix)
        return sorted(entry["Key"] for entry in listing.get("Contents", ()))

    def delete(self, prefix: str = LAYOUT.root) -> None:
        """Delete like `aws s3 rm --recursive`."""
        for key in self.keys(prefix):
            self.client.delete_object(Bucket=self.name, Key=key)

    def listed_ids(self) -> list[str]:
        return sorted(snapshot["id"] for snapshot in self.json("snapshot", "list")["snapshots"])

    def hidden_ids(self) -> list[str]:
        document = self.json("snapshot", "list")
        assert document["hidden_check_failure"] is None
        return sorted(snapshot["snapshot_id"] for snapshot in document["hidden"])

    def open_archive(self) -> Archive:
        return Archive(open_bucket(s3_section(self.server, self.name, self.directory)), LAYOUT, fake_context())


@pytest.fixture
def bucket(minio_server: S3Server, tmp_path: Path) -> Bucket:
    return Bucket(minio_server, tmp_path)


def by_code(items: list[dict[str, Any]]) -> dict[str, dict[str, Any]]:
    return {item["code"]: item for item in items}


def output(result: CommandResult) -> str:
    return " ".join((result.out + result.err).split())


@pytest.mark.parametrize("server_fixture", ["minio_server", "s3_server"])
def test_undelete_reverts_a_recursive_delete(
    server_fixture: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    bucket = Bucket(request.getfixturevalue(server_fixture), tmp_path)
    bucket.create_with_object_lock()
    snapshot_ids = bucket.import_snapshots(2)
    assert bucket.cli("snapshot", "pin", snapshot_ids[0]).status == 0
    keys = bucket.keys()
    bucket.delete()
    bucket.client.delete_object(Bucket=bucket.name, Key=keys[-1])  # a second marker on the same object

    dry_run = bucket.json("snapshot", "undelete", "--dry-run")

    assert dry_run["cluster"] == "prod"
    assert dry_run["objects"] == keys
    assert bucket.keys() == []
    assert dry_run.keys() == examples()["snapshot undelete"].keys()

    result = bucket.cli("snapshot", "undelete")

    assert result.status == 0, result.err
    assert bucket.keys() == keys
    assert bucket.listed_ids() == snapshot_ids
    assert bucket.hidden_ids() == []
    assert bucket.cli("snapshot", "verify", "--all").status == 0
    assert bucket.json("snapshot", "undelete")["objects"] == []


def test_commands_report_that_all_snapshots_are_hidden(bucket: Bucket, shared_cluster: LocalCluster) -> None:
    bucket.cli.environment |= etcdctl_environment(shared_cluster)
    bucket.create_with_object_lock()
    snapshot_ids = bucket.import_snapshots(2)

    bucket.delete()

    assert bucket.hidden_ids() == snapshot_ids
    assert by_code(bucket.json("health")["findings"])["snapshot.hidden"]["severity"] == "critical"
    readiness = bucket.json("readiness")
    assert readiness["recoverable"] == "no"
    assert readiness["reasons"][0]["code"] == "snapshot.hidden"
    fetch = ("snapshot", "download", "--to", bucket.directory / "fetched.db")
    for command in (("snapshot", "list"), ("health",), ("readiness",), fetch, ("snapshot", "show", snapshot_ids[0])):
        text = output(bucket.cli(*command))
        assert "etcd-dr snapshot undelete" in text, command
        assert "the store contains no snapshot yet" not in text, command


@pytest.mark.parametrize("part", ["", "manifest.json", "data"])
def test_older_snapshot_is_not_used_without_a_warning(bucket: Bucket, shared_cluster: LocalCluster, part: str) -> None:
    bucket.cli.environment |= etcdctl_environment(shared_cluster)
    bucket.create_with_object_lock()
    older, newest = bucket.import_snapshots(2)

    bucket.delete(f"{LAYOUT.snapshots}{newest}/{part}")

    assert bucket.hidden_ids() == [newest]
    readiness = bucket.json("readiness")
    assert readiness["snapshot_id"] == older
    assert by_code(readiness["reasons"])["snapshot.hidden"]["weight"] == "reservation"
    assert by_code(bucket.json("health")["findings"])["snapshot.hidden"]["severity"] == "critical"
    assert newest in output(bucket.cli("snapshot", "download", "--to", bucket.directory / "fetched.db"))
    assert bucket.cli("snapshot", "undelete").status == 0
    assert bucket.json("readiness")["snapshot_id"] == newest


@pytest.mark.parametrize("is_signed", [False, True])
def test_snapshots_that_etcd_dr_removed_are_neither_reported_nor_restored(bucket: Bucket, is_signed: bool) -> None:
    bucket.create_with_versioning()
    if is_signed:
        owner = SigningUser(bucket.directory, "owner")
        bucket.cli.environment |= {
            "ETCD_DR_TRUST__SIGNING_KEY": str(owner.key_file),
            "ETCD_DR_TRUST__SIGNERS": owner.public_key_line,
        }
    _, kept, deleted = bucket.import_snapshots(3)
    assert bucket.cli("snapshot", "delete", deleted, "--force", "--yes").status == 0
    assert bucket.cli("snapshot", "prune", "--keep-last", 1, "--yes").status == 0
    keys = bucket.keys()

    assert bucket.hidden_ids() == []
    assert bucket.json("snapshot", "undelete")["objects"] == []

    bucket.delete()

    assert bucket.hidden_ids() == [kept]
    assert bucket.cli("snapshot", "undelete").status == 0
    assert bucket.keys() == keys
    assert bucket.json("snapshot", "list")["vanished"] == []


def test_unsigned_removal_record_does_not_count_if_signers_are_trusted(bucket: Bucket) -> None:
    bucket.create_with_versioning()
    owner = SigningUser(bucket.directory, "owner")
    bucket.cli.environment["ETCD_DR_TRUST__SIGNING_KEY"] = str(owner.key_file)
    _, newest = bucket.import_snapshots(2)
    del bucket.cli.environment["ETCD_DR_TRUST__SIGNING_KEY"]
    bucket.cli.environment["ETCD_DR_TRUST__SIGNERS"] = owner.public_key_line

    assert bucket.cli("snapshot", "delete", newest, "--force", "--yes").status == 0

    assert bucket.hidden_ids() == [newest]


def test_change_log_is_restored_with_its_snapshot(bucket: Bucket) -> None:
    bucket.create_with_object_lock()
    [snapshot_id] = bucket.import_snapshots(1)
    segment = f"{22:019}-{30:019}-20260801T030000Z-20260801T030010Z"
    bucket.client.put_object(Bucket=bucket.name, Key=f"{LAYOUT.changes}{snapshot_id}/{segment}", Body=b"changes")
    keys = bucket.keys()
    bucket.delete()

    result = bucket.cli("snapshot", "undelete")

    assert result.status == 0
    assert bucket.keys() == keys


def test_discarded_upload_is_not_a_hidden_snapshot(bucket: Bucket) -> None:
    bucket.create_with_versioning()
    bucket.import_snapshots(1)
    key = f"{LAYOUT.snapshots}20260901T030000Z-0123456789ab/data"
    bucket.client.put_object(Bucket=bucket.name, Key=key, Body=b"partial")

    bucket.delete(key)

    assert bucket.hidden_ids() == []
    assert bucket.json("snapshot", "undelete")["objects"] == []


def test_snapshots_are_restored_while_versioning_is_suspended(bucket: Bucket) -> None:
    bucket.create_with_versioning()
    snapshot_ids = bucket.import_snapshots(1)
    bucket.set_versioning("Suspended")
    bucket.delete()

    result = bucket.cli("snapshot", "undelete")

    assert result.status == 0
    assert bucket.listed_ids() == snapshot_ids


def test_undelete_fails_if_the_store_keeps_the_markers(bucket: Bucket, monkeypatch: pytest.MonkeyPatch) -> None:
    """SeaweedFS 4.48 acknowledges the deletion of a marker from while versioning was suspended, but keeps the marker."""
    bucket.create_with_versioning()
    snapshot_ids = bucket.import_snapshots(1)
    bucket.delete()
    call = S3ObjectStore.call

    def ignore_deletions(store: S3ObjectStore, operation: str, **parameters: Any) -> object:
        return {} if operation == "delete_object" else call(store, operation, **parameters)

    monkeypatch.setattr(S3ObjectStore, "call", ignore_deletions)

    result = bucket.cli("snapshot", "undelete")

    assert result.status == 74, result.err
    assert bucket.hidden_ids() == snapshot_ids


def test_sweep_keeps_the_data_of_a_snapshot_whose_manifest_is_hidden(bucket: Bucket) -> None:
    bucket.create_with_versioning()
    [snapshot_id] = bucket.import_snapshots(1)
    bucket.delete(f"{LAYOUT.snapshots}{snapshot_id}/manifest.json")
    keys = bucket.keys()
    archive = bucket.open_archive()

    with closing(archive.store):
        outcome = sweep_uploads(archive, grace=-timedelta(days=36500))

    assert outcome.removed == ()
    assert bucket.keys() == keys


def test_versions_are_listed_across_pages(bucket: Bucket) -> None:
    bucket.create_with_versioning()
    snapshot_ids = bucket.import_snapshots(3)
    bucket.delete()
    archive = bucket.open_archive()
    events = archive.store._client.meta.events
    events.register("provide-client-params.s3.ListObjectVersions", lambda params, **_: params.update(MaxKeys=2))

    with closing(archive.store):
        catalog = read_catalog(archive)

    assert [snapshot.snapshot_id for snapshot in catalog.hidden] == snapshot_ids


@pytest.mark.suite("stores")
@pytest.mark.parametrize(("is_locked", "expected"), [(False, 0), (True, 1)])
def test_intact_bucket_costs_at_most_one_version_listing(bucket: Bucket, is_locked: bool, expected: int) -> None:
    if is_locked:
        bucket.create_with_object_lock()
    else:
        bucket.server.make_bucket(bucket.name)
    bucket.import_snapshots(3)
    archive = bucket.open_archive()
    requests: list[str] = []
    archive.store._client.meta.events.register("before-call.s3", lambda model, **_: requests.append(model.name))

    with closing(archive.store):
        read_catalog(archive)

    assert requests.count("GetBucketVersioning") == 1
    assert requests.count("ListObjectVersions") == expected


def test_hidden_control_plane_files_are_reported_and_restored(bucket: Bucket, shared_cluster: LocalCluster) -> None:
    bucket.create_with_object_lock()
    (bucket.directory / "ca.crt").write_text("certificate")
    recipient = bucket.cli("config", "keygen", "--to", bucket.directory / "age.key").out.strip()
    nodes = LocalNodes(shared_cluster, bucket.directory, encryption={"recipients": [recipient]})
    nodes.document["stores"] = [{"name": "here", "prefix": "etcd", "s3": {"bucket": bucket.name, **bucket.settings}}]
    nodes.document["clusters"][0]["control_plane_files"] = {"files": [str(bucket.directory / "ca.crt")]}
    nodes.write()
    snapshot_id = nodes.cli("snapshot", "save", "-o", "json").document["snapshot"]["id"]
    keys = bucket.keys()

    bucket.delete(f"{LAYOUT.snapshots}{snapshot_id}/companions")

    assert bucket.hidden_ids() == [snapshot_id]
    assert bucket.cli("snapshot", "undelete").status == 0
    assert bucket.keys() == keys


@pytest.mark.suite("stores")
def test_recovery_points_to_hidden_snapshots(bucket: Bucket, fresh_cluster: Callable[..., LocalCluster]) -> None:
    bucket.create_with_object_lock()
    nodes = LocalNodes(fresh_cluster(size=1), bucket.directory)
    nodes.document["stores"] = [{"name": "here", "prefix": "etcd", "s3": {"bucket": bucket.name, **bucket.settings}}]
    nodes.write()
    nodes.fill_and_save()
    newest = nodes.cli("snapshot", "save", "-o", "json").document["snapshot"]["id"]
    nodes.wipe("m1")
    commands = [("recover", "assess"), ("recover", "plan"), ("restore", "--dry-run")]

    for hidden_prefix in (f"{LAYOUT.snapshots}{newest}/", LAYOUT.root):
        bucket.delete(hidden_prefix)

        for command in commands:
            assert "etcd-dr snapshot undelete" in output(nodes.cli(*command)), (hidden_prefix, command)
            assert "etcd-dr snapshot undelete" in output(nodes.cli(*command, "-o", "json")), (hidden_prefix, command)

    rejected = nodes.cli("restore", "--yes")
    assert rejected.status != 0
    assert "etcd-dr snapshot undelete" in output(rejected)

    assert nodes.cli("snapshot", "undelete").status == 0
    plan, _ = nodes.recover()
    assert newest in json.dumps(plan)
