"""Tests `--insecure-skip-tls-verify` against a real etcd with invalid certificates."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from etcd_dr.adapters.local_cluster.certificates import TlsFiles
from etcd_dr.errors import TlsRefused
from fakes.etcd_section import create_authority
from real.etcd_command_line import command_line
from real.peers.local_cluster import LocalCluster

pytestmark = pytest.mark.suite("integration")

SKIP_VERIFY = "--insecure-skip-tls-verify"
NOTE = "note: TLS certificate verification is disabled"


def install_certificate(cluster: LocalCluster, tls: TlsFiles) -> None:
    """Replace the member's certificate. etcd reads the files again for each connection."""
    pki = cluster.directory / "pki"
    tls.key.replace(pki / "server.key")
    tls.certificate.replace(pki / "server.crt")


def test_invalid_certificates_are_accepted_only_without_verification(
    fresh_cluster: Callable[..., LocalCluster], tmp_path: Path
) -> None:
    """Covers a foreign, a client-only and an expired certificate. `status health` still reports the expiry."""
    cluster = fresh_cluster(size=1)
    now = datetime.now(UTC)
    command = command_line(cluster, tmp_path)
    foreign_ca = create_authority(tmp_path / "stranger")
    expired = foreign_ca.issue("old", valid_until=now - timedelta(days=1))

    for tls in (foreign_ca.issue("self"), foreign_ca.issue("client", serves=False), expired):
        install_certificate(cluster, tls)

        rejected = command("snapshot", "save", "-o", "json")
        saved = command("snapshot", "save", SKIP_VERIFY, "-o", "json")
        members = command("members", "-o", "json", environment={"ETCDCTL_INSECURE_SKIP_TLS_VERIFY": "true"})

        assert rejected.status == TlsRefused.exit_status
        assert rejected.error["code"] == "etcd.tls"
        assert saved.status == 0, saved.err
        assert saved.err.count(NOTE) == 1
        assert [member["role"] for member in members.document["members"]] == ["leader"]
        assert members.err.count(NOTE) == 1

    report = command("health", SKIP_VERIFY, "--no-snapshots", "-o", "json").document

    assert "certificate.expired" in {finding["code"] for finding in report["findings"]}
    assert "endpoint.unreachable" not in {finding["code"] for finding in report["findings"]}
