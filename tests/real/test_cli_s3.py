"""Tests the CLI against an S3 server: bucket URLs, configuration errors and an unresponsive server."""

from __future__ import annotations

import gzip
import hashlib
import os
import signal
import socket
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from builders.command_line import CommandLine, CommandResult
from fakes.backup_files import snapshot_bytes
from fakes.etcd_database import EtcdDatabase
from fakes.loopback import closed_port
from real.etcd_command_line import assert_fails_with
from real.peers.s3_server import ADMIN, S3Credentials
from real.peers.unresponsive_server import unresponsive_port
from real.peers.weed import READER, WeedS3
from real.store_settings import key_files, open_bucket, s3_section

pytestmark = pytest.mark.suite("integration")


class BucketCli:
    """Runs `etcd-dr snapshot` commands against one bucket. `settings` become the query of the store URL."""

    def __init__(self, server: WeedS3, name: str, directory: Path) -> None:
        self.cli = CommandLine(directory)
        self.name = name
        self.base_url = f"s3://{name}/etcd"
        self.settings = {"endpoint": server.endpoint, "region": "us-east-1", **key_files(directory, ADMIN)}
        database = EtcdDatabase.with_keys(20).to_bytes()
        self.file = directory / "etcd.db"
        self.file.write_bytes(database + hashlib.sha256(database).digest())
        self.import_arguments = ("import", self.file, "--no-encryption")

    def url(self, location: str = "", **overrides: str) -> str:
        return f"{location or self.base_url}?" + "&".join(
            f"{name}={value}" for name, value in (self.settings | overrides).items()
        )

    def config(self, prefix: str) -> tuple[object, ...]:
        section = ", ".join(f"{name}: {value}" for name, value in self.settings.items())
        file = self.cli.directory / "other.yaml"
        file.write_text(f"stores: [{{name: here, prefix: {prefix}, s3: {{bucket: {self.name}, {section}}}}}]\n")
        return "--config", file

    def __call__(self, *arguments: object, store: str = "") -> CommandResult:
        result = self.cli("snapshot", *arguments, "--store", store or self.url(), "-o", "json", "--log-level", "error")
        assert ADMIN.secret_key not in result.err
        return result


@pytest.fixture
def bucket(s3_server: WeedS3, s3_bucket: str, tmp_path: Path) -> BucketCli:
    return BucketCli(s3_server, s3_bucket, tmp_path)


def test_bucket_url_is_sufficient_to_use_a_store(bucket: BucketCli, tmp_path: Path) -> None:
    assert bucket("list").document["snapshots"] == []

    imported = bucket(*bucket.import_arguments)
    listed = bucket("list").document
    verified = bucket("verify")
    fetched = bucket("fetch", "--to", tmp_path / "fetched.db")

    assert imported.status == 0
    assert verified.status == 0
    assert fetched.status == 0
    assert listed["store"] == f"{bucket.base_url}/v1/default/"
    assert len(listed["snapshots"]) == 1
    assert (tmp_path / "fetched.db").read_bytes() == bucket.file.read_bytes()


def test_finds_snapshots_from_a_printed_url_or_a_wrong_prefix(bucket: BucketCli) -> None:
    """A printed URL has no connection settings, so they are taken from the configuration."""
    assert bucket(*bucket.import_arguments, "--cluster", "prod").status == 0
    folder = f"{bucket.base_url}/v1/prod/"

    [without_prefix] = bucket("list", store=bucket.url(f"s3://{bucket.name}")).document["elsewhere"]
    [with_typo] = bucket("list", store=bucket.url(f"s3://{bucket.name}/ectd")).document["elsewhere"]

    assert without_prefix == with_typo
    assert len(bucket("list", store=without_prefix["store"]).document["snapshots"]) == 1
    assert len(bucket("list", *bucket.config("etcd"), store=folder).document["snapshots"]) == 1
    assert bucket("list", store=bucket.url(folder)).document["store"] == folder


def test_prefix_that_resembles_a_cluster_folder_is_not_shortened(bucket: BucketCli) -> None:
    assert bucket.cli("snapshot", *bucket.import_arguments, *bucket.config("etcd/v1/team")).status == 0

    listed = bucket("list", store=bucket.url(f"{bucket.base_url}/v1/team")).document

    assert listed["store"] == f"{bucket.base_url}/v1/team/v1/default/"
    assert len(listed["snapshots"]) == 1


def test_missing_bucket_and_unreachable_server_have_distinct_errors(bucket: BucketCli) -> None:
    """etcd-dr never creates a bucket, because a typo must not start a second store."""
    missing = bucket("list", store=bucket.url("s3://no-such-bucket"))
    with closed_port() as closed, unresponsive_port() as unresponsive:
        refused = bucket("list", store=bucket.url(endpoint=f"http://127.0.0.1:{closed}", attempts="1"))
        bucket.settings |= {"call_timeout": "1s", "read_timeout": "9h"}
        hung = bucket("list", store=bucket.url(endpoint=f"http://127.0.0.1:{unresponsive}"))

    assert_fails_with(missing, status=78, code="store.misconfigured")
    assert_fails_with(refused, status=69, code="store.unreachable")
    assert_fails_with(hung, status=69, code="store.unreachable")


def test_missing_permissions_or_credentials_are_reported_as_denied(
    bucket: BucketCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    key_files(bucket.cli.directory, READER)
    assert bucket("list", "--cluster", "default").status == 0
    assert_fails_with(bucket(*bucket.import_arguments), status=77, code="store.denied")

    key_files(bucket.cli.directory, S3Credentials("nobody", "nothing-at-all-0123456789"))
    assert_fails_with(bucket("list"), status=77, code="store.denied")

    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_PROFILE"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("HOME", str(bucket.cli.directory))
    del bucket.settings["access_key_file"], bucket.settings["secret_key_file"]
    assert_fails_with(bucket("list"), status=77, code="store.denied")


AWS_ENVIRONMENT = {"AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b", "AWS_EC2_METADATA_DISABLED": "true"}


@pytest.mark.suite("stores")
@pytest.mark.parametrize(
    ("arguments", "signal_number"),
    [
        pytest.param("snapshot list", signal.SIGINT, id="list"),
        pytest.param("snapshot verify", signal.SIGTERM, id="verify"),
        pytest.param("snapshot prune --keep-last 3 --yes", signal.SIGINT, id="prune"),
        pytest.param("snapshot delete latest --yes", signal.SIGTERM, id="delete"),
        pytest.param("snapshot save --no-encryption --endpoints {url}", signal.SIGINT, id="save"),
        pytest.param("health --endpoints {url}", signal.SIGTERM, id="health"),
    ],
)
def test_first_signal_cancels_a_request_to_an_unresponsive_server(
    arguments: str, signal_number: signal.Signals, tmp_path: Path
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as unresponsive:
        url = f"http://127.0.0.1:{unresponsive.getsockname()[1]}"
        store = f"s3://bucket/etcd?endpoint={url}&region=us-east-1&call_timeout=9h&read_timeout=9h"
        command = [sys.executable, "-m", "etcd_dr.cli", *arguments.format(url=url).split(), "--store", store]
        environment = {"PATH": os.environ["PATH"], **AWS_ENVIRONMENT}
        process = subprocess.Popen(command, cwd=tmp_path, env=environment, stderr=subprocess.PIPE, text=True)
        try:
            with unresponsive.accept()[0]:
                process.send_signal(signal_number)
                _, errors = process.communicate()
        finally:
            process.kill()

    assert process.returncode == 130
    assert f"error: the operation was canceled ({signal_number.name})" in errors
    assert "  next: " in errors
    assert "Traceback" not in errors


def test_backups_of_another_tool_are_used_by_their_url(bucket: BucketCli, s3_server: WeedS3, tmp_path: Path) -> None:
    """The layout is that of kOps, and its last upload was interrupted."""
    older, newer = snapshot_bytes(10), snapshot_bytes(20)
    bodies = {19: gzip.compress(older), 20: gzip.compress(newer), 21: gzip.compress(newer)[:-50]}
    keys = {day: f"etcd/2026-08-{day}T10:00:00Z-000001/etcd.backup.gz" for day in bodies}
    with closing(open_bucket(s3_section(s3_server, bucket.name, tmp_path / "admin"))) as admin:
        for day, body in bodies.items():
            admin.put(keys[day], body, if_absent=False)

    as_store = bucket("download", "--to", tmp_path / "none.db")
    newest = bucket.cli("snapshot", "download", bucket.url(), "--to", tmp_path / "newest.db")
    one = bucket.cli("snapshot", "download", bucket.url(f"s3://{bucket.name}/{keys[19]}"), "--to", tmp_path / "one.db")

    assert "etcd-dr snapshot download 's3://" in as_store.error["next_step"]
    assert f"skipped s3://{bucket.name}/etcd/2026-08-21" in newest.err
    assert (tmp_path / "newest.db").read_bytes() == newer
    assert one.status == 0, one.err
    assert (tmp_path / "one.db").read_bytes() == older
