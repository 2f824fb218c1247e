"""Tests for the commands that read from a main store and a copy, both in directories."""

from __future__ import annotations

import hashlib
import json
import random
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pyrage
import pytest

from builders.command_line import CommandLine
from etcd_dr.errors import DecryptionFailed, SnapshotDamaged
from fakes.etcd_database import EtcdDatabase
from fakes.loopback import closed_port
from scenarios.recorded_cluster import RecordedCluster

RUN_COMMAND = "import runpy; runpy.run_module('etcd_dr.cli', run_name='__main__')"
HANG_MAIN_STORE = """
import sys, threading
from concurrent import futures
from etcd_dr.adapters.stores import directory, time_limited
from etcd_dr.concurrency import start_call

# The timeout expires as soon as a request hangs, and never for a request that is only slow.
# Requests to several stores run at the same time, so each request has its own event.
current = threading.local()
hang_events = {}

def start_request(request):
    is_hung = threading.Event()

    def run():
        current.is_hung = is_hung
        return request()

    future = start_call(run)
    hang_events[future] = is_hung
    return future

def wait_unless_hung(requests, timeout):
    while (result := futures.wait(requests, 0.01)).not_done and not hang_events[requests[0]].is_set():
        pass
    return result

time_limited.start_call = start_request
time_limited.wait = wait_unless_hung
open_directory = directory.FileTree.open_directory

def open_or_hang(tree, *arguments, **options):
    if tree.root.name == "main":
        print("blocked request", file=sys.stderr)
        current.is_hung.set()
        threading.Event().wait()
    return open_directory(tree, *arguments, **options)

directory.FileTree.open_directory = open_or_hang
"""


@pytest.fixture
def etcd_port() -> Iterator[int]:
    with closed_port() as port:
        yield port


@pytest.fixture
def cli(tmp_path: Path, etcd_port: int) -> CommandLine:
    names = ("main", "offsite")
    for name in names:
        (tmp_path / name).mkdir()
    config = {
        "stores": [{"name": name, "directory": {"path": str(tmp_path / name)}} for name in names],
        "clusters": [
            {
                "name": "prod",
                "etcd": {"endpoints": [f"http://127.0.0.1:{etcd_port}"]},
                "store": "main",
                "copies": [{"store": "offsite"}],
            }
        ],
    }
    (tmp_path / "etcd-dr.yaml").write_text(json.dumps(config))
    return CommandLine(tmp_path, {"KUBECONFIG": "/nonexistent"})


@pytest.fixture
def recorded(cli: CommandLine) -> RecordedCluster:
    """Put a snapshot and a change log into both stores."""
    source = RecordedCluster(cli.directory)
    source.export_store(cli.directory / "main")
    source.export_store(cli.directory / "offsite")
    return source


def import_snapshot(cli: CommandLine, *options: str) -> bytes:
    """Put a snapshot that spans several download chunks into both stores, and return its content."""
    database = EtcdDatabase.with_keys(5)
    database.put(b"/large", random.Random(0).randbytes(3 << 20))
    body = database.to_bytes()
    file = cli.directory / "original.db"
    file.write_bytes(body + hashlib.sha256(body).digest())
    result = cli("snapshot", "import", file, "--store", "main", "--taken-at", "2026-08-20T03:00:00Z", *options)
    assert result.status == 0, result.err
    shutil.copytree(cli.directory / "main", cli.directory / "offsite", dirs_exist_ok=True)
    return file.read_bytes()


def data_file(cli: CommandLine, store: str) -> Path:
    [path] = (cli.directory / store).rglob("data")
    return path


def flip_bit(path: Path, offset: int = -1) -> None:
    content = bytearray(path.read_bytes())
    content[offset] ^= 1
    path.write_bytes(content)


def fetch_to_pipe(cli: CommandLine, *options: str, setup: str = "") -> subprocess.CompletedProcess[bytes]:
    command = [sys.executable, "-c", setup + RUN_COMMAND, "snapshot", "download", "--to", "-", *options]
    return subprocess.run(command, cwd=cli.directory, capture_output=True, timeout=120, check=False)


@pytest.mark.usefixtures("recorded")
def test_list_and_show_mark_a_damaged_copy(cli: CommandLine) -> None:
    data_file(cli, "main").unlink()

    heading, row, *_ = cli("snapshot", "list").out.splitlines()
    [listed] = cli("snapshot", "list", "-o", "json").document["snapshots"]
    shown = cli("snapshot", "show", "-o", "json").document

    assert row[heading.index("STORES") :].strip() == "main (DAMAGED), offsite"
    assert listed["is_proven"]
    assert [(entry["store"], bool(entry["damage"])) for entry in listed["locations"]] == [
        ("main", True),
        ("offsite", False),
    ]
    assert shown["data_url"] == f"file://{data_file(cli, 'offsite')}"
    assert "DAMAGED" in cli("snapshot", "show").out


def test_list_applies_the_limit_to_all_stores_together(cli: CommandLine, recorded: RecordedCluster) -> None:
    newer = recorded.env.take_snapshot().snapshot
    recorded.export_store(cli.directory / "offsite")

    [listed] = cli("snapshot", "list", "--limit", "1", "-o", "json").document["snapshots"]

    assert listed["id"] == str(newer.id)
    assert listed["locations"] == [{"store": "offsite", "damage": None}]


@pytest.mark.usefixtures("recorded")
def test_list_of_one_store_has_no_fields_for_copies(cli: CommandLine) -> None:
    document = cli("snapshot", "list", "--store", "offsite", "-o", "json").document

    assert "stores" not in document
    assert "locations" not in document["snapshots"][0]
    assert "STORES" not in cli("snapshot", "list", "--store", "offsite").out


def test_list_does_not_report_an_unreadable_store_as_empty(cli: CommandLine) -> None:
    (cli.directory / "main").rmdir()

    stores = cli("snapshot", "list", "-o", "json").document["stores"]

    assert [store["error_code"] for store in stores] == ["store.misconfigured", None]
    assert "main" not in cli("snapshot", "list").out


@pytest.mark.usefixtures("recorded")
@pytest.mark.parametrize(
    "command",
    [
        "snapshot list --quiet",
        "snapshot show",
        "snapshot status --at-revision 202",
        "drill list",
        "objects list --from latest",
        "objects history configmap/settings -n shop",
    ],
)
def test_commands_use_the_copy_and_warn_once_if_the_main_store_is_lost(cli: CommandLine, command: str) -> None:
    shutil.rmtree(cli.directory / "main")

    result = cli(*command.split())

    assert result.status == 0, result.err
    assert result.err.count("cannot read store main") == 1


@pytest.mark.usefixtures("recorded")
@pytest.mark.parametrize(
    "command",
    ["snapshot status --at-revision 202", "objects list --from latest", "upgrade check --to 3.6 --from latest"],
)
def test_commands_report_a_fallback_from_damaged_data(cli: CommandLine, command: str) -> None:
    expected = cli(*command.split())
    flip_bit(data_file(cli, "main"))

    result = cli(*command.split())

    assert result.status == expected.status, result.err
    assert result.out
    assert result.err.count("Trying store offsite") == 1


def test_fetches_an_identical_point_in_time_from_the_copy(cli: CommandLine, recorded: RecordedCluster) -> None:
    expected = cli.directory / "expected.db"
    actual = cli.directory / "actual.db"
    cli("snapshot", "download", "--at-revision", recorded.delete_revision, "--to", expected)
    for path in (data_file(cli, "main"), *cli.directory.glob("main/v1/prod/changes/*/*")):
        flip_bit(path)

    result = cli("snapshot", "download", "--at-revision", recorded.delete_revision, "--to", actual)

    assert result.err.count("Trying store offsite") == 3
    assert actual.read_bytes() == expected.read_bytes()


@pytest.mark.parametrize(
    "offset",
    [0, 20, 27, 40, 90, 2 << 20, -1],
    ids=["magic", "version", "key type", "key share", "wrapped key", "middle", "end"],
)
def test_fetches_an_encrypted_snapshot_wherever_it_is_damaged(cli: CommandLine, offset: int) -> None:
    identity = pyrage.x25519.Identity.generate()
    key_file = cli.directory / "key.txt"
    key_file.write_text(str(identity))
    original = import_snapshot(cli, "--recipient", str(identity.to_public()))
    flip_bit(data_file(cli, "main"), offset)

    result = cli("snapshot", "download", "--identity", key_file, "--to", cli.directory / "fetched.db")

    assert result.status == 0, result.err
    assert (cli.directory / "fetched.db").read_bytes() == original


def test_a_wrong_key_is_not_reported_as_damage(cli: CommandLine) -> None:
    key_file = cli.directory / "key.txt"
    key_file.write_text(str(pyrage.x25519.Identity.generate()))
    import_snapshot(cli, "--recipient", str(pyrage.x25519.Identity.generate().to_public()))

    result = cli("snapshot", "download", "--identity", key_file, "--to", cli.directory / "fetched.db", "-o", "json")

    assert result.error["code"] == DecryptionFailed.code
    assert "Trying store" not in result.err


def test_writes_only_verified_data_to_standard_output(cli: CommandLine) -> None:
    original = import_snapshot(cli, "--no-encryption")

    flip_bit(data_file(cli, "main"), 1 << 20)
    from_copy = fetch_to_pipe(cli)
    flip_bit(data_file(cli, "offsite"), 1 << 20)
    all_damaged = fetch_to_pipe(cli)

    assert from_copy.returncode == 0, from_copy.stderr
    assert from_copy.stdout == original
    assert all_damaged.returncode == SnapshotDamaged.exit_status
    assert all_damaged.stdout == b""


@pytest.mark.suite("integration")
def test_a_hung_directory_costs_one_wait_and_does_not_block_the_exit(
    cli: CommandLine, recorded: RecordedCluster
) -> None:
    result = fetch_to_pipe(cli, "--at-revision", str(recorded.delete_revision), setup=HANG_MAIN_STORE)

    assert result.returncode == 0, result.stderr
    assert result.stderr.count(b"blocked request") == 1
    assert result.stderr.count(b"cannot read store main") == 1
