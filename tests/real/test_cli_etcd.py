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
from etcd_dr.adapters.local_cluster.certificates import TlsFiles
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
class TestHealthyCluster:
    @pytest.fixture
    def cli(self, cluster_of_class: LocalCluster, tmp_path: Path) -> CommandLine:
        return command_line(cluster_of_class, tmp_path)

    @pytest.fixture
    def saved(self, cli: CommandLine) -> CommandResult:
        result = cli("snapshot", "save", "-o", "json", "--label", "change=4711")
        assert result.status == 0, result.err
        return result

    def test_save_verifies_the_snapshot_against_the_members(self, saved: CommandResult) -> None:
        verifications = {verification["level"]: verification["result"] for verification in saved.document["proofs"]}

        assert verifications == {"stored": "passed", "intact": "passed", "consistent": "passed"}
        assert saved.document["snapshot"]["level"] == "consistent"

    def test_list_shows_the_saved_snapshot(self, cli: CommandLine, saved: CommandResult) -> None:
        listed = cli("snapshot", "list", "-o", "json")

        assert listed.document["snapshots"][0] == saved.document["snapshot"] | {"caution": None}

    def test_members_finds_all_members_from_one_endpoint(
        self, cli: CommandLine, cluster_of_class: LocalCluster
    ) -> None:
        def roles(result: CommandResult) -> list[str]:
            return sorted(row["role"] for row in result.document["members"])

        members = poll_until(
            lambda: cli("members", "--endpoints", cluster_of_class.endpoints[0], "-o", "json"),
            lambda result: roles(result) == ["follower", "follower", "leader"],
        )

        assert [row["label"] for row in members.document["members"]] == ["m1", "m2", "m3"]
        assert roles(members) == ["follower", "follower", "leader"]

    @pytest.mark.usefixtures("saved")
    def test_health_finds_no_problem(self, cli: CommandLine) -> None:
        health = poll_health(cli, "-o", "json")

        codes = {finding["code"] for finding in health.document["findings"]}
        assert health.status == 0
        assert codes <= {"member.version_affected"}  # The installed etcd can be an older release with known bugs.
        assert health.document["severity"] == ("info" if codes else "ok")
        assert health.document["quorum"]["verdict"] == "held"

    @pytest.mark.usefixtures("saved")
    def test_status_warns_that_backups_are_not_scheduled(self, cli: CommandLine) -> None:
        summary = "WARNING default: etcd is healthy, backups are not scheduled, recoverable with warnings"

        assert poll_status(cli, summary).status == 1

    @pytest.mark.usefixtures("saved")
    def test_status_is_unknown_if_the_store_is_missing(self, cli: CommandLine, tmp_path: Path) -> None:
        Path(cli.store).rename(tmp_path / "unmounted")

        assert poll_status(cli, "UNKNOWN default: etcd is healthy, backup age is unknown,").status == 3


class TestStoreWithSeveralClusters:
    """The cluster markers map etcd's cluster ID to a name."""

    @pytest.fixture(autouse=True)
    def _add_clusters(self, cli: CommandLine) -> None:
        assert cli("snapshot", "save", "--cluster", "prod", "-o", "json").status == 0
        other = Path(cli.store) / "v1" / "lab"
        other.mkdir()
        (other / "cluster.json").write_text(
            '{"version": 1, "cluster": "lab", "etcd_cluster_ids": ["00000000000000aa"], '
            '"created_at": "2026-08-20T03:00:00Z", "created_by": "test"}'
        )

    def test_save_identifies_its_cluster(self, cli: CommandLine) -> None:
        saved = cli("snapshot", "save", "-o", "json")

        assert saved.status == 0, saved.err
        assert saved.document["snapshot"]["cluster"] == "prod"

    def test_health_identifies_its_cluster(self, cli: CommandLine) -> None:
        assert cli("health", "-o", "json").document["cluster"] == "prod"

    def test_list_needs_the_name_because_it_does_not_contact_etcd(self, cli: CommandLine) -> None:
        assert cli("snapshot", "list").status == 64


def test_save_to_a_file_creates_only_that_file(cli: CommandLine, tmp_path: Path) -> None:
    result = cli("snapshot", "save", tmp_path / "plain.db", "-o", "json")

    assert result.status == 0, result.err
    assert sorted(path.name for path in tmp_path.iterdir()) == ["plain.db", "store"]


def test_save_to_a_file_writes_no_plain_text_if_encryption_is_requested(cli: CommandLine, tmp_path: Path) -> None:
    recipient = cli("config", "keygen", "--to", tmp_path / "key").out.strip()

    result = cli("snapshot", "save", tmp_path / "etcd.db.age", "--recipient", recipient)

    assert result.status == 64
    assert not (tmp_path / "etcd.db.age").exists()


def test_status_of_a_saved_file_agrees_with_etcdctl(cli: CommandLine, stock_tools: StockTools, tmp_path: Path) -> None:
    file = tmp_path / "plain.db"
    cli("snapshot", "save", file)
    expected = stock_tools.snapshot_status(file)

    status = cli("snapshot", "status", file, "-o", "json").document

    assert status["is_restorable"]
    assert status["status"]["status_hash"] == expected["hash"]
    assert status["status"]["revision"] == expected["revision"]
    assert status["status"]["total_size_bytes"] == expected["totalSize"]
    assert expected["totalKey"] in (status["status"]["all_records"], status["status"]["live_keys"])


def read_reports_until(stream: IO[str], *, verdict: str, exit_status: int) -> list[dict[str, Any]]:
    """Read health reports up to the specified state. Elections or a slow machine can cause extra reports."""
    reports: list[dict[str, Any]] = []
    while not reports or (reports[-1]["quorum"]["verdict"], reports[-1]["exit_status"]) != (verdict, exit_status):
        reports.append(json.loads(stream.readline()))
    return reports


def health_state(report: dict[str, Any]) -> object:
    findings = sorted((finding["code"], str(finding["member"]), finding["severity"]) for finding in report["findings"])
    return report["quorum"]["verdict"], findings


def test_health_watch_reports_each_change_once(fresh_cluster: FreshCluster, tmp_path: Path) -> None:
    cluster = fresh_cluster()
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


class TestOneMemberDown:
    @pytest.fixture
    def cli(self, cluster_of_class: LocalCluster, tmp_path: Path) -> CommandLine:
        cluster_of_class.member("m3").kill()
        return command_line(cluster_of_class, tmp_path)

    def test_health_warns_about_the_member(self, cli: CommandLine) -> None:
        warning = "WARNING default: has quorum but no fault tolerance"

        health = poll_until(lambda: cli("health", "--no-snapshots"), lambda result: result.out.startswith(warning))

        assert health.status == 1
        assert health.out.startswith(warning)
        assert "m3" in health.out

    def test_status_reports_the_unreachable_member(self, cli: CommandLine) -> None:
        status = poll_status(cli, "CRITICAL default: etcd has no fault tolerance, there is no")

        assert "member.unreachable" in status.out


class TestTwoMembersDown:
    """A command waits for its timeouts if there is no quorum, so the tests share the results of `health` and `save`."""

    @pytest.fixture(scope="class")
    @staticmethod
    def cli(cluster_of_class: LocalCluster, tmp_path_factory: pytest.TempPathFactory) -> CommandLine:
        cluster_of_class.member("m3").kill()
        cluster_of_class.member("m2").kill()
        return command_line(cluster_of_class, tmp_path_factory.mktemp("outage"))

    @pytest.fixture(scope="class")
    @staticmethod
    def health(cli: CommandLine) -> CommandResult:
        """The report after the survivor's election timeout. Until then, the survivor reports a leader."""
        return poll_until(
            lambda: cli("health", "--no-snapshots", "-o", "json"),
            lambda result: bool(result.document["quorum"]["verdict"] == "lost-may-return"),
        )

    @pytest.fixture(scope="class")
    @staticmethod
    def saved(cli: CommandLine, health: CommandResult) -> CommandResult:
        """The result of a save after `health` has confirmed the loss of quorum."""
        return cli("snapshot", "save")

    def test_health_is_critical(self, health: CommandResult) -> None:
        assert health.status == 2
        assert health.document["quorum"]["verdict"] == "lost-may-return"

    def test_the_last_member_still_provides_a_snapshot(self, saved: CommandResult) -> None:
        assert saved.status == 0

    @pytest.mark.usefixtures("saved")
    def test_status_reports_one_cause_and_suggests_a_command_that_needs_no_nodes(self, cli: CommandLine) -> None:
        status = poll_status(cli, "CRITICAL default: etcd has no quorum,")

        assert status.status == 2
        assert status.out.count("  code: ") == 1
        assert "etcd-dr recover assess" in status.out


def test_save_adds_nothing_to_the_store_if_all_members_are_down(fresh_cluster: FreshCluster, tmp_path: Path) -> None:
    cluster = fresh_cluster(size=1)
    cli = command_line(cluster, tmp_path)
    assert cli("snapshot", "save").status == 0
    cluster.kill()

    result = cli("snapshot", "save")

    assert result.status == 69
    assert len(list(tmp_path.glob("store/**/data"))) == 1


class TestWrongTlsSettings:
    SAVE = ("snapshot", "save", "-o", "json", "--log-level", "error")

    @pytest.fixture
    def other(self, tmp_path: Path) -> TlsFiles:
        """A client certificate from another authority."""
        return create_authority(tmp_path).issue("other")

    def test_save_reports_an_untrusted_server(self, cli: CommandLine, other: TlsFiles) -> None:
        assert_fails_with(cli(*self.SAVE, "--cacert", other.ca), status=77, code="etcd.tls")

    def test_save_reports_a_rejected_client_certificate(self, cli: CommandLine, other: TlsFiles) -> None:
        result = cli(*self.SAVE, "--cert", other.certificate, "--key", other.key)

        assert_fails_with(result, status=77, code="etcd.tls")

    def test_save_reports_an_endpoint_without_tls(self, cli: CommandLine) -> None:
        endpoints = cli.environment["ETCDCTL_ENDPOINTS"].replace("https", "http")

        assert_fails_with(cli(*self.SAVE, "--endpoints", endpoints), status=77, code="etcd.tls")

    def test_save_rejects_a_key_that_does_not_match_the_certificate(self, cli: CommandLine, other: TlsFiles) -> None:
        assert_fails_with(cli(*self.SAVE, "--key", other.key), status=78, code="config")

    def test_health_reports_an_untrusted_server(self, cli: CommandLine, other: TlsFiles) -> None:
        def codes(result: CommandResult) -> set[str]:
            return {member["failure_code"] for member in result.document["members"]}

        health = poll_until(
            lambda: cli("health", "--no-snapshots", "--cacert", other.ca, "-o", "json"),
            lambda result: codes(result) == {"etcd.tls"},
        )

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


class TestVerify:
    @pytest.fixture(autouse=True)
    def _save_snapshot(self, cli: CommandLine) -> None:
        assert cli("snapshot", "save").status == 0

    def test_checks_consistency_with_the_members(self, cli: CommandLine) -> None:
        result = cli("snapshot", "verify", "--level", "consistent", "-o", "json")

        assert result.status == 0, result.err

    def test_checks_only_the_file_without_members(self, cli: CommandLine) -> None:
        cli.environment = {"ETCD_DR_STORE": cli.store}

        verifications = cli("snapshot", "verify", "-o", "json").document["verified"][0]["proofs"]

        assert [verification["level"] for verification in verifications] == ["stored", "intact"]

    def test_fails_without_members_if_consistency_is_required(self, cli: CommandLine) -> None:
        cli.environment = {"ETCD_DR_STORE": cli.store}

        assert cli("snapshot", "verify", "--level", "consistent").status == 69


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
