"""Runs drills with a real cluster's snapshot, etcd's restore tool and a real etcd server."""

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
from real.full_database import put_unless_full
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import EtcdBinaries, LocalCluster, to_base64
from scenarios.documented_json import differences, examples

pytestmark = pytest.mark.suite("integration")


@pytest.fixture
def cluster(fresh_cluster: Callable[..., LocalCluster]) -> LocalCluster:
    """One member with a history, a compaction and a deletion."""
    cluster = fresh_cluster(size=1, quota_bytes=2 << 20)
    with cluster.gateway() as gateway:
        for number in range(90):
            gateway.put_with_retries(b"/registry/%d" % (number % 60), os.urandom(100))
        gateway.call("/v3/kv/compaction", {"revision": "45", "physical": True})
        gateway.call("/v3/kv/deleterange", {"key": to_base64(b"/registry/7")})
    return cluster


@pytest.fixture
def scratch_dir(tmp_path: Path) -> Path:
    directory = tmp_path / "rooms"
    directory.mkdir()
    return directory


@pytest.fixture
def cli(cluster: LocalCluster, tmp_path: Path, scratch_dir: Path) -> CommandLine:
    """A command line that finds only the programs of this test's version."""
    cli = command_line(cluster, tmp_path)
    programs = str(cluster.binaries.etcd.parent)
    cli.environment |= {"ETCD_DR_TEST_ETCD_DIRS": programs, "ETCD_DR_SCRATCH_DIR": str(scratch_dir), "PATH": ""}
    return cli


def run_passing_drill(cli: CommandLine) -> dict[str, Any]:
    result = cli("drill", "run", "-o", "json")
    assert result.status == 0, result.err + result.out
    assert {check["passed"] for check in result.document["checks"]} == {True}
    return result.document


@pytest.mark.suite("quick")
@pytest.mark.every_etcd
def test_snapshot_is_restored_started_and_compared(cluster: LocalCluster, cli: CommandLine, scratch_dir: Path) -> None:
    """Each version uses its own binaries. If they are missing, the error lists the searched directories."""
    assert cli("snapshot", "save").status == 0
    without_tools = cli("drill", "run", "-o", "json", environment={"ETCD_DR_TEST_ETCD_DIRS": str(scratch_dir)})
    assert without_tools.status == 69
    assert without_tools.error["code"] == "tool.missing"
    assert str(scratch_dir) in without_tools.error["message"]
    assert cli("drill", "list", "-o", "json").document["drills"] == []

    drill = run_passing_drill(cli)
    listing = cli("drill", "list", "-o", "json").document

    [listed] = listing["drills"]
    assert drill["proof"]["drill"]["started_with"] == cluster.binaries.version
    assert listed["proof"] == drill["proof"]
    assert listed["snapshot"]["level"] == "restorable"
    assert list(scratch_dir.iterdir()) == []
    assert [*differences(examples()["drill run"], drill), *differences(examples()["drill list"], listing)] == []


def test_drill_passes_with_short_leases_a_full_database_and_authentication(
    cluster: LocalCluster, cli: CommandLine, stock_tools: StockTools
) -> None:
    """A drill compares at the snapshot's revision, only reads, and uses a certificate for the root user."""
    stock_tools.etcdctl(cluster, "user", "add", "root", "--new-user-password=secret")
    stock_tools.etcdctl(cluster, "user", "grant-role", "root", "root")
    write_leased(cluster, keys=50)
    assert cli("snapshot", "save").status == 0
    run_passing_drill(cli)

    with cluster.gateway() as gateway:
        while put_unless_full(gateway, b"/big", os.urandom(50_000)):
            pass
    stock_tools.etcdctl(cluster, "auth", "enable")
    assert cli("snapshot", "save").status == 0
    run_passing_drill(cli)


def write_leased(cluster: LocalCluster, *, keys: int) -> None:
    """Write keys with a 2 s lease. If the lease expires before it is used, grant another."""
    with cluster.gateway() as gateway:
        while True:
            leased = {"value": to_base64(b"x"), "lease": gateway.call("/v3/lease/grant", {"TTL": "2"})["ID"]}
            # Use one transaction, because the lease expires soon.
            puts = [{"requestPut": {"key": to_base64(b"/leased/%d" % number), **leased}} for number in range(keys)]
            try:
                gateway.call("/v3/kv/txn", {"success": puts})
            except EtcdError as error:
                if "lease not found" not in error.message:
                    raise
            else:
                return


def test_snapshot_of_a_recovered_cluster_is_drilled(
    cluster: LocalCluster, cli: CommandLine, stock_tools: StockTools, tmp_path: Path
) -> None:
    """A revision bump leaves a record without a key, which is counted as a key but never returned by Range."""
    saved = stock_tools.save_snapshot(cluster, tmp_path / "saved.db")
    bump = ("--bump-revision=1000000", "--mark-compacted", f"--data-dir={tmp_path / 'bumped'}")
    stock_tools.etcdutl("snapshot", "restore", saved, *bump)
    assert cli("snapshot", "import", tmp_path / "bumped/member/snap/db").status == 0

    run_passing_drill(cli)


def is_running(pid: int) -> bool:
    """Return whether a process is running. An exited process remains a zombie until it is reaped."""
    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


def start_hanging_drill(
    cli: CommandLine, binaries: EtcdBinaries, *hanging: str
) -> tuple[subprocess.Popen[bytes], psutil.Process]:
    """Start a drill in which the specified programs hang. Return the drill and the hanging process."""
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


@pytest.mark.suite("snapshots")
def test_terminated_or_killed_drill_leaves_no_processes_or_files(
    cluster: LocalCluster, cli: CommandLine, scratch_dir: Path
) -> None:
    """SIGTERM cleans up immediately. SIGKILL also kills etcd, and the next drill removes the scratch directory."""
    assert cli("snapshot", "save").status == 0

    child, tool = start_hanging_drill(cli, cluster.binaries, "etcdutl", "etcdctl")
    child.terminate()
    assert child.wait() == 130
    assert not is_running(tool.pid)
    assert list(scratch_dir.iterdir()) == []
    assert cli("drill", "list", "-o", "json").document["drills"] == []

    child, etcd = start_hanging_drill(cli, cluster.binaries, "etcd")
    child.kill()
    child.wait()
    cluster.members[0].wait_until(lambda: not is_running(etcd.pid), deadline_seconds=120)
    assert len(list(scratch_dir.iterdir())) == 1
    run_passing_drill(cli)
    assert list(scratch_dir.iterdir()) == []


def configure(cluster: LocalCluster, directory: Path, *, key: str, recipient: str) -> None:
    tls = cluster.client_tls
    etcd = {
        "endpoints": list(cluster.endpoints),
        "cacert": str(tls.ca),
        "cert": str(tls.certificate),
        "key": str(tls.key),
    }
    cluster_settings = {"name": "prod", "store": "here", "etcd": etcd, "schedule": {"cron": "@hourly"}}
    document = {
        "clusters": [{**cluster_settings, "retention": {"keep_last": 1}}],
        "stores": [{"name": "here", "directory": {"path": str(directory / "store")}}],
        "encryption": {"recipients": [recipient], "identity_files": [str(directory / key)]},
        "tools": {"directories": [str(cluster.binaries.etcd.parent)]},
        "trust": {"signers_files": [str(directory / "signing.pub")], "signing_key": str(directory / "signing")},
    }
    (directory / "etcd-dr.yaml").write_text(yaml.safe_dump(document))


@pytest.mark.suite("snapshots")
def test_old_key_is_reported_until_no_snapshot_needs_it(cluster: LocalCluster, tmp_path: Path) -> None:
    """Follows docs/how-to/rotate-the-encryption-key.md.

    After a drill with the new key, retention can remove the last snapshot that needs the old key.
    """
    cli = CommandLine(tmp_path)
    old, new = (cli("config", "keygen", "--to", tmp_path / f"{name}.key").out.strip() for name in ("old", "new"))
    cli("config", "keygen", "--signing", "--to", tmp_path / "signing")
    configure(cluster, tmp_path, key="old.key", recipient=old)
    assert cli("snapshot", "save").status == 0
    assert cli("drill", "run").status == 0

    configure(cluster, tmp_path, key="new.key", recipient=new)
    before = cli("readiness", "-o", "json").document
    assert cli("snapshot", "save").status == 0
    after_save = cli("readiness", "-o", "json").document
    kit = cli("recover", "kit", "create", tmp_path / "kit")
    checks = {
        check["name"]: check
        for check in cli("recover", "kit", "check", tmp_path / "kit", "-o", "json").document["checks"]
    }
    assert cli("snapshot", "prune", "--yes").status == 0
    listing_before_drill = cli("snapshot", "list")
    assert cli("drill", "run").status == 0
    assert cli("snapshot", "prune", "--yes").status == 0
    final_listing = cli("snapshot", "list", "-o", "json").document

    assert "key.not_at_hand" in [reason["code"] for reason in before["reasons"]]
    (older,) = [reason for reason in after_save["reasons"] if reason["code"] == "key.of_older"]
    assert old in older["summary"]
    assert "the latest successful drill" in older["summary"]
    assert old in kit.out
    assert old in (tmp_path / "kit" / "RECOVER.md").read_text()
    assert checks["key"]["result"] == "passed"
    assert checks["all snapshots"]["result"] == "warning"
    assert old in listing_before_drill.out
    assert len(final_listing["snapshots"]) == 1
    assert final_listing["needed_keys"] == []
