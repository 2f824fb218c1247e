"""Tests the CLI against a real cluster, with the flags and variables that etcdctl users know."""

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

from builders.command_line import CommandLine, CommandResult
from builders.status_screen import assert_fits_one_screen
from fakes.etcd_section import create_authority
from fakes.polling import poll_until
from real.etcd_command_line import assert_fails_with, command_line, etcdctl_environment, poll_health
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import LocalCluster
from real.peers.tcp_proxy import TcpProxy

pytestmark = pytest.mark.suite("integration")

MEMBERS = 1
FreshCluster = Callable[..., LocalCluster]
ETCD_DR = [sys.executable, "-m", "etcd_dr.cli"]
PIPES: dict[str, Any] = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}


@pytest.fixture
def cli(shared_cluster: LocalCluster, tmp_path: Path) -> CommandLine:
    return command_line(shared_cluster, tmp_path)


def poll_status(cli: CommandLine, first_words: str) -> CommandResult:
    """Wait until `etcd-dr status` starts with these words, and check that its output fits on one screen."""
    result = poll_until(lambda: cli("status"), lambda result: result.out.startswith(first_words))
    assert_fits_one_screen(result.out, starts_with=first_words)
    return result


@pytest.mark.suite("quick")
def test_save_members_and_health_work_with_etcdctls_environment(fresh_cluster: FreshCluster, tmp_path: Path) -> None:
    cli = command_line(cluster := fresh_cluster(), tmp_path)
    members_arguments = ("members", "--endpoints", cluster.endpoints[0], "-o", "json")

    def roles(result: CommandResult) -> list[str]:
        return sorted(row["role"] for row in result.document["members"])

    saved = cli("snapshot", "save", "-o", "json", "--label", "change=4711")
    members = poll_until(
        lambda: cli(*members_arguments), lambda result: roles(result) == ["follower", "follower", "leader"]
    )
    health = poll_health(cli, "-o", "json")

    assert saved.status == 0, saved.err
    verifications = {verification["level"]: verification["result"] for verification in saved.document["proofs"]}
    assert verifications == {"stored": "passed", "intact": "passed", "consistent": "passed"}
    assert saved.document["snapshot"]["level"] == "consistent"
    assert cli("snapshot", "list", "-o", "json").document["snapshots"][0] == saved.document["snapshot"] | {
        "caution": None
    }
    assert [row["label"] for row in members.document["members"]] == ["m1", "m2", "m3"]
    assert roles(members) == ["follower", "follower", "leader"]
    assert health.status == 0
    codes = {finding["code"] for finding in health.document["findings"]}
    assert codes <= {"member.version_affected"}  # The installed etcd can be an older release with known bugs.
    assert health.document["severity"] == ("info" if codes else "ok")
    assert health.document["quorum"]["verdict"] == "held"

    healthy = "WARNING default: etcd is healthy, backups are not scheduled, recoverable with warnings"
    assert poll_status(cli, healthy).status == 1
    Path(cli.store).rename(tmp_path / "unmounted")
    assert poll_status(cli, "UNKNOWN default: etcd is healthy, backup age is unknown,").status == 3


def test_save_identifies_its_cluster_in_a_store_with_several_clusters(cli: CommandLine, tmp_path: Path) -> None:
    """The cluster markers map etcd's cluster ID to a name.

    `snapshot list` does not contact etcd, so it needs the name.
    """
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


def test_save_to_a_file_is_compatible_with_etcdctl(cli: CommandLine, stock_tools: StockTools, tmp_path: Path) -> None:
    file = tmp_path / "plain.db"

    result = cli("snapshot", "save", file, "-o", "json")
    status = cli("snapshot", "status", file, "-o", "json").document
    expected = stock_tools.snapshot_status(file)

    assert result.status == 0, result.err
    assert status["is_restorable"]
    assert status["status"]["status_hash"] == expected["hash"]
    assert status["status"]["revision"] == expected["revision"]
    assert status["status"]["total_size_bytes"] == expected["totalSize"]
    assert expected["totalKey"] in (status["status"]["all_records"], status["status"]["live_keys"])
    assert sorted(path.name for path in tmp_path.iterdir()) == ["plain.db", "store"]


def read_reports_until(stream: IO[str], *, verdict: str, exit_status: int) -> list[dict[str, Any]]:
    """Read health reports up to the specified state. Elections or a slow machine can cause extra reports."""
    reports: list[dict[str, Any]] = []
    while not reports or (reports[-1]["quorum"]["verdict"], reports[-1]["exit_status"]) != (verdict, exit_status):
        reports.append(json.loads(stream.readline()))
    return reports


def health_state(report: dict[str, Any]) -> object:
    findings = sorted((finding["code"], str(finding["member"]), finding["severity"]) for finding in report["findings"])
    return report["quorum"]["verdict"], findings


def test_health_and_save_as_members_fail_one_by_one(fresh_cluster: FreshCluster, tmp_path: Path) -> None:
    """The watch reports each change once, exit statuses follow Nagios, and the last member still provides a
    snapshot.
    """
    cluster = fresh_cluster()
    cli = command_line(cluster, tmp_path)
    arguments = ["health", "--watch", "--interval", "200ms", "-o", "json"]
    watch = subprocess.Popen(ETCD_DR + arguments, env=os.environ | etcdctl_environment(cluster), cwd=tmp_path, **PIPES)
    try:
        reports = read_reports_until(watch.stdout, verdict="held", exit_status=0)
        cluster.member("m3").kill()
        reports += read_reports_until(watch.stdout, verdict="held-without-tolerance", exit_status=1)
        watch.terminate()
        rest, errors = watch.communicate()
    finally:
        watch.kill()
    assert all(health_state(a) != health_state(b) for a, b in pairwise([*reports, *map(json.loads, rest.splitlines())]))
    assert (watch.returncode, errors) in [(1, ""), (2, "")], rest

    warning = "WARNING default: has quorum but no fault tolerance"
    one_down = poll_until(lambda: cli("health", "--no-snapshots"), lambda result: result.out.startswith(warning))
    assert one_down.status == 1
    assert one_down.out.startswith(warning)
    assert "m3" in one_down.out
    assert "member.unreachable" in poll_status(cli, "CRITICAL default: etcd has no fault tolerance, there is no").out

    cluster.member("m2").kill()
    two_down = poll_until(  # The survivor reports a leader until its election timeout.
        lambda: cli("health", "--no-snapshots", "-o", "json"),
        lambda result: bool(result.document["quorum"]["verdict"] == "lost-may-return"),
    )
    assert two_down.status == 2
    assert two_down.document["quorum"]["verdict"] == "lost-may-return"
    assert cli("snapshot", "save").status == 0
    outage = poll_status(cli, "CRITICAL default: etcd has no quorum,")
    assert outage.status == 2
    assert outage.out.count("  code: ") == 1
    assert "etcd-dr restore" in outage.out

    cluster.kill()
    assert cli("snapshot", "save").status == 69
    assert len(list(tmp_path.glob("store/**/data"))) == 1


def test_wrong_certificates_are_reported_by_save_and_health(cli: CommandLine, tmp_path: Path) -> None:
    other = create_authority(tmp_path).issue("other")
    plain = cli.environment["ETCDCTL_ENDPOINTS"].replace("https", "http")
    save = ("snapshot", "save", "-o", "json", "--log-level", "error")

    def codes(result: CommandResult) -> set[str]:
        return {member["failure_code"] for member in result.document["members"]}

    for arguments in (
        ("--cacert", other.ca),
        ("--cert", other.certificate, "--key", other.key),
        ("--endpoints", plain),
    ):
        assert_fails_with(cli(*save, *arguments), status=77, code="etcd.tls")
    assert_fails_with(cli(*save, "--key", other.key), status=78, code="config")
    health_arguments = ("health", "--no-snapshots", "--cacert", other.ca, "-o", "json")
    health = poll_until(lambda: cli(*health_arguments), lambda result: codes(result) == {"etcd.tls"})
    assert health.status in (2, 3)
    assert codes(health) == {"etcd.tls"}


def configure(cli: CommandLine, cluster: LocalCluster, cluster_yaml: str) -> None:
    """Replace the environment with a configuration file. `cluster_yaml` is added to the cluster's settings."""
    tls = cluster.client_tls
    cli.environment = {}
    etcd = f"{{endpoints: '{cluster.endpoints[0]}', cacert: {tls.ca}, cert: {tls.certificate}, key: {tls.key}}}"
    (cli.directory / "etcd-dr.yaml").write_text(
        f"clusters: [{{name: prod, store: here, etcd: {etcd}, {cluster_yaml}}}]\n"
        f"stores: [{{name: here, prefix: deep/er, directory: {{path: {cli.store}}}}}]\nencryption: {{enabled: false}}"
    )


def test_save_works_with_only_a_configuration_file(cli: CommandLine, shared_cluster: LocalCluster) -> None:
    configure(cli, shared_cluster, "labels: {site: a}")

    saved = cli("snapshot", "save", "-o", "json").document

    assert saved["snapshot"]["cluster"] == "prod"
    assert "/store/deep/er/v1/prod/snapshots/" in saved["url"]
    assert cli("snapshot", "show", "-o", "json").document["manifest"]["labels"] == {"site": "a"}


def test_verify_checks_consistency_only_if_members_are_available(cli: CommandLine) -> None:
    assert cli("snapshot", "save").status == 0

    with_members = cli("snapshot", "verify", "--level", "consistent", "-o", "json")
    cli.environment = {"ETCD_DR_STORE": cli.store}
    without_members = cli("snapshot", "verify", "-o", "json")
    consistency_required = cli("snapshot", "verify", "--level", "consistent")

    assert with_members.status == 0, with_members.err
    assert [verification["level"] for verification in without_members.document["verified"][0]["proofs"]] == [
        "stored",
        "intact",
    ]
    assert consistency_required.status == 69


@pytest.mark.suite("snapshots")
def test_sigterm_cancels_a_stalled_save_and_cleans_up(
    cli: CommandLine, shared_cluster: LocalCluster, tcp_proxy: Callable[[int], TcpProxy], tmp_path: Path
) -> None:
    with shared_cluster.gateway() as gateway:
        gateway.put_with_retries(b"large", os.urandom(1_000_000))
    proxy = tcp_proxy(shared_cluster.members[0].settings.client_port)
    proxy.stall_after(500_000)
    configure(cli, shared_cluster, "snapshot: {stall_timeout: 8h, total_timeout: 9h}")
    arguments = ["snapshot", "save", "--config", "etcd-dr.yaml", "--endpoints", proxy.endpoint]
    save = subprocess.Popen(ETCD_DR + arguments, env=os.environ | {"TMPDIR": tmp_path}, cwd=tmp_path, **PIPES)
    try:
        while proxy.bytes_to_client < 500_000:
            with pytest.raises(subprocess.TimeoutExpired):
                save.wait(0.05)
        save.terminate()
        out, errors = save.communicate()
    finally:
        save.kill()

    assert save.returncode == 130, errors
    assert out == ""
    assert "Traceback" not in errors
    assert [path.name for path in (tmp_path / "store").rglob("*") if path.is_file()] in ([], ["cluster.json"])
    assert not list(tmp_path.glob("etcd-dr-scratch-*"))
