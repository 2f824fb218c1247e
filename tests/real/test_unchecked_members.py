"""`--insecure-skip-tls-verify` with real etcd: commands work with certificates that nobody would accept."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path

from etcd_dr.adapters.local_cluster.certificates import TlsFiles
from etcd_dr.errors import TlsRefused
from fakes.etcd_section import authority_in
from real.etcd_command_line import command_line
from real.peers.local_cluster import LocalCluster

SKIPPED = "--insecure-skip-tls-verify"
NOTE = "note: TLS certificate verification is disabled"


def show(cluster: LocalCluster, shown: TlsFiles) -> None:
    """Let the member show this certificate from its next connection on: etcd reads the files each time."""
    own = cluster.directory / "pki"
    shown.key.replace(own / "server.key")
    shown.certificate.replace(own / "server.crt")


def test_member_is_asked_whatever_its_certificate_says(
    fresh_cluster: Callable[..., LocalCluster], tmp_path: Path
) -> None:
    """A stranger's, good for no server, or expired: refused, and asked once nobody checks. Health still judges it."""
    cluster, now = fresh_cluster(size=1), datetime.now(UTC)
    command = command_line(cluster, tmp_path)
    stranger = authority_in(tmp_path / "stranger")
    expired = stranger.issue("old", valid_until=now - timedelta(days=1))

    for shown in (stranger.issue("self"), stranger.issue("client", serves=False), expired):
        show(cluster, shown)

        refused = command("snapshot", "save", "-o", "json")
        saved = command("snapshot", "save", SKIPPED, "-o", "json")
        seen = command("members", "-o", "json", environment={"ETCDCTL_INSECURE_SKIP_TLS_VERIFY": "true"})

        assert (refused.status, refused.error["code"]) == (TlsRefused.exit_status, "etcd.tls")
        assert saved.status == 0, saved.err
        assert saved.err.count(NOTE) == 1
        assert [member["role"] for member in seen.document["members"]] == ["leader"]
        assert seen.err.count(NOTE) == 1

    report = command("health", SKIPPED, "--no-snapshots", "-o", "json").document

    assert "certificate.expired" in {finding["code"] for finding in report["findings"]}
    assert "endpoint.unreachable" not in {finding["code"] for finding in report["findings"]}
