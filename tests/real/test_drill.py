"""Drills over real parts: a real cluster's snapshot, etcd's own tools, and a real etcd on what they restore."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import psutil
import pytest
import yaml

from builders.command_line import CommandLine
from etcd_dr.errors import EtcdError
from real.etcd_command_line import command_line
from real.full_database import has_room
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import EtcdBinaries, LocalCluster, encoded
from scenarios.documented_json import differences, examples


@pytest.fixture
def cluster(fresh_cluster: Callable[..., LocalCluster]) -> LocalCluster:
    """One member with a history, a compaction and a deletion."""
    made = fresh_cluster(size=1, quota_bytes=2 << 20)
    with made.gateway() as gateway:
        for number in range(90):
            gateway.put_through(b"/registry/%d" % (number % 60), os.urandom(100))
        gateway.call("/v3/kv/compaction", {"revision": "45", "physical": True})
        gateway.call("/v3/kv/deleterange", {"key": encoded(b"/registry/7")})
    return made


@pytest.fixture
def rooms(tmp_path: Path) -> Path:
    directory = tmp_path / "rooms"
    directory.mkdir()
    return directory


@pytest.fixture
def cli(cluster: LocalCluster, tmp_path: Path, rooms: Path) -> CommandLine:
    """A command line that finds only the programs of this test's version."""
    made = command_line(cluster, tmp_path)
    programs = str(cluster.binaries.etcd.parent)
    made.environment |= {"ETCD_DR_TEST_ETCD_DIRS": programs, "ETCD_DR_SCRATCH_DIR": str(rooms), "PATH": ""}
    return made


def drilled(cli: CommandLine) -> dict[str, Any]:
    done = cli("drill", "run", "-o", "json")
    assert done.status == 0, done.err + done.out
    assert {check["passed"] for check in done.document["checks"]} == {True}
    return done.document


@pytest.mark.quick
@pytest.mark.every_etcd
def test_snapshot_is_restored_started_and_compared(cluster: LocalCluster, cli: CommandLine, rooms: Path) -> None:
    """Every version, with its own tool and server; without them there is no proof, and a word of where they lack."""
    assert cli("snapshot", "save").status == 0
    lacking = cli("drill", "run", "-o", "json", environment={"ETCD_DR_TEST_ETCD_DIRS": str(rooms)})
    assert (lacking.status, lacking.error["code"], str(rooms) in lacking.error["message"]) == (69, "tool.missing", True)
    assert cli("drill", "list", "-o", "json").document["drills"] == []

    done, listing = drilled(cli), cli("drill", "list", "-o", "json").document

    [listed] = listing["drills"]
    assert done["proof"]["drill"]["started_with"] == cluster.binaries.version
    assert (listed["proof"], listed["snapshot"]["level"], list(rooms.iterdir())) == (done["proof"], "restorable", [])
    assert [*differences(examples()["drill run"], done), *differences(examples()["drill list"], listing)] == []


def test_short_leases_a_full_database_and_users_do_no_harm(
    cluster: LocalCluster, cli: CommandLine, stock_tools: StockTools
) -> None:
    """A drill compares at the revision of the snapshot, only reads, and has a certificate of root."""
    for words in ("user add root --new-user-password=secret", "user grant-role root root"):
        stock_tools.etcdctl(cluster, *words.split())
    write_leased(cluster, keys=50)
    assert cli("snapshot", "save").status == 0
    drilled(cli)

    with cluster.gateway() as gateway:
        while has_room(gateway, b"/big", os.urandom(50_000)):
            pass
    stock_tools.etcdctl(cluster, "auth", "enable")
    assert cli("snapshot", "save").status == 0
    drilled(cli)


def write_leased(cluster: LocalCluster, *, keys: int) -> None:
    """Write keys that live for two seconds, under another lease where the first one ran out before it was used."""
    with cluster.gateway() as gateway:
        while True:
            leased = {"value": encoded(b"x"), "lease": gateway.call("/v3/lease/grant", {"TTL": "2"})["ID"]}
            # At once, because it must not run out before it is used.
            puts = [{"requestPut": {"key": encoded(b"/leased/%d" % number), **leased}} for number in range(keys)]
            try:
                gateway.call("/v3/kv/txn", {"success": puts})
            except EtcdError as refusal:
                if "lease not found" not in refusal.message:
                    raise
            else:
                return


def test_snapshot_of_a_recovered_cluster_is_drilled(
    cluster: LocalCluster, cli: CommandLine, stock_tools: StockTools, tmp_path: Path
) -> None:
    """A bumped revision leaves a record without a key, which counts among the keys and is never shown by a Range."""
    saved = stock_tools.save_snapshot(cluster, tmp_path / "saved.db")
    bump = ("--bump-revision=1000000", "--mark-compacted", f"--data-dir={tmp_path / 'bumped'}")
    stock_tools.etcdutl("snapshot", "restore", saved, *bump)
    assert cli("snapshot", "import", tmp_path / "bumped/member/snap/db").status == 0

    drilled(cli)


def is_running(pid: int) -> bool:
    """Tell whether a process runs; one that has ended stays listed until whoever inherited it looks."""
    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


def hanging_drill(
    cli: CommandLine, binaries: EtcdBinaries, *hanging: str
) -> tuple[subprocess.Popen[bytes], psutil.Process]:
    """Start a drill for which these programs tell their version and else never end; return both processes."""
    tools = cli.directory / hanging[0]
    tools.mkdir()
    os.mkfifo(tools / "started")
    os.mkfifo(tools / "never")
    for name in ("etcd", "etcdutl", "etcdctl"):
        hangs = f'case "$1" in *version) ;; *) echo $$ > {tools}/started; exec cat {tools}/never;; esac\n'
        (tools / name).write_text(f'#!/bin/sh\n{hangs * (name in hanging)}exec {binaries.etcd.with_name(name)} "$@"\n')
        (tools / name).chmod(0o755)
    environment = {**cli.environment, "ETCD_DR_TEST_ETCD_DIRS": str(tools), "PATH": os.environ["PATH"]}
    child = subprocess.Popen([sys.executable, "-m", "etcd_dr.cli", "drill", "run"], env=environment)
    return child, psutil.Process(int((tools / "started").read_text()))


def test_nothing_outlives_a_drill_that_is_stopped_or_killed(
    cluster: LocalCluster, cli: CommandLine, rooms: Path
) -> None:
    """SIGTERM while the tool runs leaves nothing. SIGKILL takes etcd along, the next drill the room."""
    assert cli("snapshot", "save").status == 0

    child, tool = hanging_drill(cli, cluster.binaries, "etcdutl", "etcdctl")
    child.terminate()
    assert (child.wait(), is_running(tool.pid), list(rooms.iterdir())) == (130, False, [])
    assert cli("drill", "list", "-o", "json").document["drills"] == []

    child, etcd = hanging_drill(cli, cluster.binaries, "etcd")
    child.kill()
    child.wait()
    cluster.members[0].wait_until(lambda: not is_running(etcd.pid), deadline_seconds=120)
    assert len(list(rooms.iterdir())) == 1
    drilled(cli)
    assert list(rooms.iterdir()) == []


def configure(cluster: LocalCluster, directory: Path, *, key: str, recipient: str) -> None:
    tls = cluster.client_tls
    etcd = {
        "endpoints": list(cluster.endpoints),
        "cacert": str(tls.ca),
        "cert": str(tls.certificate),
        "key": str(tls.key),
    }
    described = {"name": "prod", "store": "here", "etcd": etcd, "schedule": {"cron": "@hourly"}}
    document = {
        "clusters": [{**described, "retention": {"keep_last": 1}}],
        "stores": [{"name": "here", "directory": {"path": str(directory / "store")}}],
        "encryption": {"recipients": [recipient], "identity_files": [str(directory / key)]},
        "tools": {"directories": [str(cluster.binaries.etcd.parent)]},
        "trust": {"signers_files": [str(directory / "signing.pub")], "signing_key": str(directory / "signing")},
    }
    (directory / "etcd-dr.yaml").write_text(yaml.safe_dump(document))


def test_old_key_is_asked_for_until_no_snapshot_needs_it(cluster: LocalCluster, tmp_path: Path) -> None:
    """As docs/how-to/rotate-the-encryption-key.md has it: a drill with the new key lets retention remove the last one under the old key."""
    cli = CommandLine(tmp_path)
    old, new = (cli("keygen", "--to", tmp_path / f"{name}.key").out.strip() for name in ("old", "new"))
    cli("keygen", "--signing", "--to", tmp_path / "signing")
    configure(cluster, tmp_path, key="old.key", recipient=old)
    assert cli("snapshot", "save").status == 0
    assert cli("drill", "run").status == 0

    configure(cluster, tmp_path, key="new.key", recipient=new)
    before = cli("readiness", "-o", "json").document
    assert cli("snapshot", "save").status == 0
    kept = cli("readiness", "-o", "json").document
    made = cli("kit", "create", tmp_path / "kit")
    checked = {each["name"]: each for each in cli("kit", "check", tmp_path / "kit", "-o", "json").document["checks"]}
    assert cli("snapshot", "prune", "--yes").status == 0
    spared = cli("snapshot", "list")
    assert cli("drill", "run").status == 0
    assert cli("snapshot", "prune", "--yes").status == 0
    done = cli("snapshot", "list", "-o", "json").document

    assert "key.not_at_hand" in [each["code"] for each in before["reasons"]]
    (older,) = [each for each in kept["reasons"] if each["code"] == "key.of_older"]
    assert old in older["summary"]
    assert "the latest successful drill" in older["summary"]
    assert old in made.out
    assert old in (tmp_path / "kit" / "RECOVER.md").read_text()
    assert (checked["key"]["result"], checked["all snapshots"]["result"]) == ("passed", "warning")
    assert old in spared.out
    assert len(done["snapshots"]) == 1
    assert done["needed_keys"] == []
