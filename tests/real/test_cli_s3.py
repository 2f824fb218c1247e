"""The command against an S3 server: a bucket as one word, what is wrong with it, and a server that never answers."""

from __future__ import annotations

import hashlib
import os
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from builders.command_line import CommandLine, Done
from fakes.etcd_database import EtcdDatabase
from fakes.loopback import closed_port
from real.etcd_command_line import assert_is_clear
from real.peers.s3_server import ADMIN, S3Credentials
from real.peers.silent_server import silent_port
from real.peers.weed import READER, WeedS3
from real.store_settings import key_files


class Bucket:
    """A command line, a file to import, and the `settings` that lead to the server as one identity."""

    def __init__(self, server: WeedS3, name: str, directory: Path) -> None:
        self.cli, self.name, self.place = CommandLine(directory), name, f"s3://{name}/etcd"
        self.settings = {"endpoint": server.endpoint, "region": "us-east-1", **key_files(directory, ADMIN)}
        database = EtcdDatabase.of_keys(20).to_bytes()
        self.file = directory / "etcd.db"
        self.file.write_bytes(database + hashlib.sha256(database).digest())
        self.take_in = ("import", self.file, "--no-encryption")

    def url(self, place: str = "", **more: str) -> str:
        return f"{place or self.place}?" + "&".join(f"{name}={value}" for name, value in (self.settings | more).items())

    def config(self, prefix: str) -> tuple[object, ...]:
        section = ", ".join(f"{name}: {value}" for name, value in self.settings.items())
        file = self.cli.directory / "other.yaml"
        file.write_text(f"stores: [{{name: here, prefix: {prefix}, s3: {{bucket: {self.name}, {section}}}}}]\n")
        return "--config", file

    def __call__(self, *words: object, store: str = "") -> Done:
        done = self.cli("snapshot", *words, "--store", store or self.url(), "-o", "json", "--log-level", "error")
        assert ADMIN.secret_key not in done.err
        return done


@pytest.fixture
def bucket(s3_server: WeedS3, s3_bucket: str, tmp_path: Path) -> Bucket:
    return Bucket(s3_server, s3_bucket, tmp_path)


def test_bucket_url_is_a_whole_store(bucket: Bucket, tmp_path: Path) -> None:
    assert bucket("list").document["snapshots"] == []

    imported, listed = bucket(*bucket.take_in), bucket("list").document
    verified, fetched = bucket("verify"), bucket("fetch", "--to", tmp_path / "fetched.db")

    assert (imported.status, verified.status, fetched.status) == (0, 0, 0)
    assert (listed["store"], len(listed["snapshots"])) == (f"{bucket.place}/v1/default/", 1)
    assert (tmp_path / "fetched.db").read_bytes() == bucket.file.read_bytes()


def test_printed_folder_and_forgotten_prefix_lead_to_the_snapshots(bucket: Bucket) -> None:
    """With the settings of the configuration, which a printed URL may have no room for."""
    assert bucket(*bucket.take_in, "--cluster", "prod").status == 0
    folder = f"{bucket.place}/v1/prod/"

    [found] = bucket("list", store=bucket.url(f"s3://{bucket.name}")).document["elsewhere"]
    [beside] = bucket("list", store=bucket.url(f"s3://{bucket.name}/ectd")).document["elsewhere"]

    assert found == beside
    assert len(bucket("list", store=found["store"]).document["snapshots"]) == 1
    assert len(bucket("list", *bucket.config("etcd"), store=folder).document["snapshots"]) == 1
    assert bucket("list", store=bucket.url(folder)).document["store"] == folder


def test_prefix_that_only_looks_like_a_folder_is_left_alone(bucket: Bucket) -> None:
    assert bucket.cli("snapshot", *bucket.take_in, *bucket.config("etcd/v1/team")).status == 0

    listed = bucket("list", store=bucket.url(f"{bucket.place}/v1/team")).document

    assert (listed["store"], len(listed["snapshots"])) == (f"{bucket.place}/v1/team/v1/default/", 1)


def test_missing_bucket_or_server_has_its_status(bucket: Bucket) -> None:
    """A bucket is never made by us: a typo must not start a second store. Silence ends by `call_timeout`."""
    missing = bucket("list", store=bucket.url("s3://no-such-bucket"))
    with closed_port() as closed, silent_port() as silent:
        refused = bucket("list", store=bucket.url(endpoint=f"http://127.0.0.1:{closed}", attempts="1"))
        bucket.settings |= {"call_timeout": "1s", "read_timeout": "9h"}
        hung = bucket("list", store=bucket.url(endpoint=f"http://127.0.0.1:{silent}"))

    assert_is_clear(missing, status=78, code="store.misconfigured")
    assert_is_clear(refused, status=69, code="store.unreachable")
    assert_is_clear(hung, status=69, code="store.unreachable")


def test_missing_right_or_key_is_denied_when_it_is_needed(bucket: Bucket, monkeypatch: pytest.MonkeyPatch) -> None:
    key_files(bucket.cli.directory, READER)
    assert bucket("list", "--cluster", "default").status == 0
    assert_is_clear(bucket(*bucket.take_in), status=77, code="store.denied")

    key_files(bucket.cli.directory, S3Credentials("nobody", "nothing-at-all-0123456789"))
    assert_is_clear(bucket("list"), status=77, code="store.denied")

    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_PROFILE"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("HOME", str(bucket.cli.directory))
    del bucket.settings["access_key_file"], bucket.settings["secret_key_file"]
    assert_is_clear(bucket("list"), status=77, code="store.denied")


KEYS = {"AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b", "AWS_EC2_METADATA_DISABLED": "true"}


@pytest.mark.parametrize(
    ("words", "number"),
    [
        pytest.param("snapshot list", signal.SIGINT, id="list"),
        pytest.param("snapshot verify", signal.SIGTERM, id="verify"),
        pytest.param("snapshot prune --keep-last 3 --yes", signal.SIGINT, id="prune"),
        pytest.param("snapshot delete latest --yes", signal.SIGTERM, id="delete"),
        pytest.param("snapshot save --no-encryption --endpoints {url}", signal.SIGINT, id="save"),
        pytest.param("health --endpoints {url}", signal.SIGTERM, id="health"),
    ],
)
def test_first_signal_ends_what_would_hang_for_hours(words: str, number: signal.Signals, tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"http://127.0.0.1:{silent.getsockname()[1]}"
        store = f"s3://bucket/etcd?endpoint={url}&region=us-east-1&call_timeout=9h&read_timeout=9h"
        command = [sys.executable, "-m", "etcd_dr.cli", *words.format(url=url).split(), "--store", store]
        environment = {"PATH": os.environ["PATH"], **KEYS}
        process = subprocess.Popen(command, cwd=tmp_path, env=environment, stderr=subprocess.PIPE, text=True)
        try:
            with silent.accept()[0]:
                process.send_signal(number)
                _, errors = process.communicate()
        finally:
            process.kill()

    assert process.returncode == 130
    assert f"error: the operation was canceled ({number.name})" in errors
    assert "  next: " in errors
    assert "Traceback" not in errors
