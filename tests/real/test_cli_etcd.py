"""The command against a real cluster: what etcdctl's users type, and what they get."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Callable
from itertools import pairwise
from pathlib import Path
from typing import IO, Any

import pytest

from builders.command_line import CommandLine, Done
from fakes.etcd_section import authority_in
from fakes.until import settled
from real.etcd_command_line import assert_is_clear, command_line, etcdctl_environment, healthy
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import LocalCluster
from real.peers.tcp_proxy import TcpProxy

MEMBERS = 1
Fresh = Callable[..., LocalCluster]
ETCD_DR = [sys.executable, "-m", "etcd_dr.cli"]
PIPES: dict[str, Any] = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}


@pytest.fixture
def cli(shared_cluster: LocalCluster, tmp_path: Path) -> CommandLine:
    return command_line(shared_cluster, tmp_path)


@pytest.mark.quick
def test_save_proves_and_keeps_and_members_and_health_agree(fresh_cluster: Fresh, tmp_path: Path) -> None:
    """Who has a working etcdctl needs a store and a recipient, and nothing else."""
    cli = command_line(cluster := fresh_cluster(), tmp_path)
    from_one = ("members", "--endpoints", cluster.endpoints[0], "-o", "json")

    def roles(done: Done) -> list[str]:
        return sorted(row["role"] for row in done.document["members"])

    saved = cli("snapshot", "save", "-o", "json", "--label", "change=4711")
    members = settled(lambda: cli(*from_one), lambda done: roles(done) == ["follower", "follower", "leader"])
    health = healthy(cli, "-o", "json")

    assert saved.status == 0, saved.err
    proofs = {proof["level"]: proof["result"] for proof in saved.document["proofs"]}
    assert proofs == {"stored": "passed", "intact": "passed", "consistent": "passed"}
    assert saved.document["snapshot"]["level"] == "consistent"
    assert cli("snapshot", "list", "-o", "json").document["snapshots"][0] == saved.document["snapshot"] | {
        "caution": None
    }
    assert [row["label"] for row in members.document["members"]] == ["m1", "m2", "m3"]
    assert roles(members) == ["follower", "follower", "leader"]
    assert (health.status, health.document["severity"], health.document["quorum"]["verdict"]) == (0, "ok", "held")


def test_save_without_a_name_finds_its_cluster_among_several(cli: CommandLine, tmp_path: Path) -> None:
    """The markers say which cluster these endpoints belong to; a person is asked only where they do not."""
    assert cli("snapshot", "save", "--cluster", "prod", "-o", "json").status == 0
    other = tmp_path / "store" / "v1" / "lab"
    other.mkdir()
    (other / "cluster.json").write_text(
        '{"version": 1, "cluster": "lab", "etcd_cluster_ids": ["00000000000000aa"], '
        '"created_at": "2026-08-20T03:00:00Z", "created_by": "test"}'
    )

    saved = cli("snapshot", "save", "-o", "json")
    health = cli("health", "-o", "json")
    listed = cli("snapshot", "list")

    assert saved.status == 0, saved.err
    assert saved.document["snapshot"]["cluster"] == "prod"
    assert health.document["cluster"] == "prod"
    assert listed.status == 64


def test_save_to_a_file_is_what_etcdctl_writes(cli: CommandLine, stock_tools: StockTools, tmp_path: Path) -> None:
    """`etcd-dr snapshot save FILE` is a drop-in; etcd's own tool agrees about the file, and nothing else is left."""
    file = tmp_path / "plain.db"

    done = cli("snapshot", "save", file, "-o", "json")
    status = cli("snapshot", "status", file, "-o", "json").document
    theirs = stock_tools.snapshot_status(file)

    assert done.status == 0, done.err
    assert status["is_restorable"]
    assert (status["status"]["status_hash"], status["status"]["revision"]) == (theirs["hash"], theirs["revision"])
    assert status["status"]["total_size_bytes"] == theirs["totalSize"]
    assert theirs["totalKey"] in (status["status"]["all_records"], status["status"]["live_keys"])
    assert sorted(path.name for path in tmp_path.iterdir()) == ["plain.db", "store"]


def said_until(stream: IO[str], *, verdict: str, exit_status: int) -> list[dict[str, Any]]:
    """Return what is said up to this state; elections, and a machine that is slow, have more to say before."""
    said: list[dict[str, Any]] = []
    while not said or (said[-1]["quorum"]["verdict"], said[-1]["exit_status"]) != (verdict, exit_status):
        said.append(json.loads(stream.readline()))
    return said


def state(said: dict[str, Any]) -> object:
    findings = sorted((each["code"], str(each["member"]), each["severity"]) for each in said["findings"])
    return said["quorum"]["verdict"], findings


def test_members_die_one_after_the_other(fresh_cluster: Fresh, tmp_path: Path) -> None:
    """A watch on a pipe says each change once; the status is what Nagios reads; the last member gives a snapshot."""
    cluster = fresh_cluster()
    cli, words = command_line(cluster, tmp_path), ["health", "--watch", "--interval", "200ms", "-o", "json"]
    watch = subprocess.Popen(ETCD_DR + words, env=os.environ | etcdctl_environment(cluster), cwd=tmp_path, **PIPES)
    try:
        said = said_until(watch.stdout, verdict="held", exit_status=0)
        cluster.member("m3").kill()
        said += said_until(watch.stdout, verdict="held-without-tolerance", exit_status=1)
        watch.terminate()
        rest, errors = watch.communicate()
    finally:
        watch.kill()
    assert all(state(a) != state(b) for a, b in pairwise([*said, *map(json.loads, rest.splitlines())]))
    assert (watch.returncode, errors) in [(1, ""), (2, "")], rest

    warning = "WARNING default: has quorum but no fault tolerance"
    one_down = settled(lambda: cli("health", "--no-snapshots"), lambda done: done.out.startswith(warning))
    assert (one_down.status, one_down.out.startswith(warning), "m3" in one_down.out) == (1, True, True)

    cluster.member("m2").kill()
    two_down = settled(  # until the survivor's election timeout it still names a leader
        lambda: cli("health", "--no-snapshots", "-o", "json"),
        lambda done: bool(done.document["quorum"]["verdict"] == "lost-may-return"),
    )
    assert (two_down.status, two_down.document["quorum"]["verdict"]) == (2, "lost-may-return")
    assert cli("snapshot", "save").status == 0

    cluster.kill()
    assert cli("snapshot", "save").status == 69
    assert len(list(tmp_path.glob("store/**/data"))) == 1


def test_wrong_certificates_are_a_clear_error_and_a_finding_of_health(cli: CommandLine, tmp_path: Path) -> None:
    other, plain = authority_in(tmp_path).issue("other"), cli.environment["ETCDCTL_ENDPOINTS"].replace("https", "http")
    save = ("snapshot", "save", "-o", "json", "--log-level", "error")

    def codes(done: Done) -> set[str]:
        return {member["failure_code"] for member in done.document["members"]}

    for words in (("--cacert", other.ca), ("--cert", other.certificate, "--key", other.key), ("--endpoints", plain)):
        assert_is_clear(cli(*save, *words), status=77, code="etcd.tls")
    assert_is_clear(cli(*save, "--key", other.key), status=78, code="config")
    look = ("health", "--no-snapshots", "--cacert", other.ca, "-o", "json")
    health = settled(lambda: cli(*look), lambda done: codes(done) == {"etcd.tls"})
    assert health.status in (2, 3)
    assert codes(health) == {"etcd.tls"}


def configure(cli: CommandLine, cluster: LocalCluster, more: str) -> None:
    """Say everything in a file, with `more` for its cluster, and nothing in the environment."""
    tls, cli.environment = cluster.client_tls, {}
    etcd = f"{{endpoints: '{cluster.endpoints[0]}', cacert: {tls.ca}, cert: {tls.certificate}, key: {tls.key}}}"
    (cli.directory / "etcd-dr.yaml").write_text(
        f"clusters: [{{name: prod, store: here, etcd: {etcd}, {more}}}]\n"
        f"stores: [{{name: here, prefix: deep/er, directory: {{path: {cli.store}}}}}]\nencryption: {{enabled: false}}"
    )


def test_configuration_file_describes_it_all(cli: CommandLine, shared_cluster: LocalCluster) -> None:
    configure(cli, shared_cluster, "labels: {site: a}")

    saved = cli("snapshot", "save", "-o", "json").document

    assert saved["snapshot"]["cluster"] == "prod"
    assert "/store/deep/er/v1/prod/snapshots/" in saved["url"]
    assert cli("snapshot", "show", "-o", "json").document["manifest"]["labels"] == {"site": "a"}


def test_verify_compares_with_the_live_members(cli: CommandLine) -> None:
    """And without members at hand it goes as far as the bytes allow."""
    assert cli("snapshot", "save").status == 0

    with_members = cli("snapshot", "verify", "--level", "consistent", "-o", "json")
    cli.environment = {"ETCD_DR_STORE": cli.store}
    alone = cli("snapshot", "verify", "-o", "json")
    insisting = cli("snapshot", "verify", "--level", "consistent")

    assert with_members.status == 0, with_members.err
    assert [proof["level"] for proof in alone.document["verified"][0]["proofs"]] == ["stored", "intact"]
    assert insisting.status == 69


def test_signal_ends_a_save_whose_stream_stands_still_and_leaves_nothing(
    cli: CommandLine, shared_cluster: LocalCluster, tcp_proxy: Callable[[int], TcpProxy], tmp_path: Path
) -> None:
    with shared_cluster.gateway() as gateway:
        gateway.put_through(b"large", os.urandom(1_000_000))
    proxy = tcp_proxy(shared_cluster.members[0].settings.client_port)
    proxy.stall_after(500_000)
    configure(cli, shared_cluster, "snapshot: {stall_timeout: 8h, total_timeout: 9h}")
    words = ["snapshot", "save", "--config", "etcd-dr.yaml", "--endpoints", proxy.endpoint]
    save = subprocess.Popen(ETCD_DR + words, env=os.environ | {"TMPDIR": tmp_path}, cwd=tmp_path, **PIPES)
    try:
        while proxy.bytes_to_client < 500_000:
            with pytest.raises(subprocess.TimeoutExpired):
                save.wait(0.05)
        save.terminate()
        out, errors = save.communicate()
    finally:
        save.kill()

    assert (save.returncode, out) == (130, ""), errors
    assert "Traceback" not in errors
    assert [path.name for path in (tmp_path / "store").rglob("*") if path.is_file()] in ([], ["cluster.json"])
    assert not list(tmp_path.glob("etcd-dr-scratch-*"))
