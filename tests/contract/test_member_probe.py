"""The `MemberProbe` contract, for the fake and for real etcd."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path

import pytest

from contract.etcd_clusters import FakeClusterDriver, RealClusterDriver
from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.member_probe import HttpMemberProbe
from etcd_dr.domain.members.observation import CertificateRole, HttpProbe
from etcd_dr.ports.etcd import MemberProbe
from fakes.etcd import FakeCluster
from fakes.etcd_section import create_authority, etcd_section
from fakes.member_probe import FakeMemberProbe
from fakes.polling import eventually
from real.peers.local_cluster import LocalCluster

TIMEOUT_SECONDS = 10.0


class FakeProbedCluster(FakeClusterDriver):
    def __init__(self) -> None:
        super().__init__()
        self.probe: MemberProbe = FakeMemberProbe(self.cluster, now=lambda: datetime.now(UTC))
        self.peer_url = self.cluster.members[0].list_entry.peer_urls[0]

    def probe_with_wrong_ca(self, directory: Path) -> MemberProbe:
        other = FakeCluster.of_three()
        other.members[0].tls_problem = "server certificate verification failed"
        return FakeMemberProbe(other)


class RealProbedCluster(RealClusterDriver):
    def __init__(self, cluster: LocalCluster) -> None:
        super().__init__(cluster)
        self.section = etcd_section(cluster.endpoints, cluster.client_tls)
        self.probe: MemberProbe = HttpMemberProbe(self.section, clock=SystemClock())
        self.peer_url = cluster.members[0].settings.peer_url

    def probe_with_wrong_ca(self, directory: Path) -> MemberProbe:
        other_ca = create_authority(directory)
        return HttpMemberProbe(self.section.model_copy(update={"cacert": other_ca.ca}), clock=SystemClock())


ProbedCluster = FakeProbedCluster | RealProbedCluster


def failure_codes(result: HttpProbe) -> set[str]:
    pages = (result.clock, result.metrics, result.live, result.health, result.ready, result.command_line)
    return {page.failure_code for page in pages}


def probe_until(etcd: ProbedCluster, condition: Callable[[HttpProbe], bool]) -> HttpProbe:
    """Probe the first member until `condition` is true. Elections and peer connections take time."""
    return eventually(lambda: etcd.probe.probe_http(etcd.cluster.endpoints[0], deadline=TIMEOUT_SECONDS), condition)


def is_fully_healthy(result: HttpProbe) -> bool:
    """Return whether all checks pass. Older etcd versions have no /livez or /readyz, and respond with 404."""
    health = result.health.value
    metrics = result.metrics.value
    checks = (result.live, result.ready)
    passes = all(check.failure_code == "http.404" or (check.value and check.value.is_passed) for check in checks)
    return bool(passes and health and health.is_healthy and metrics and len(metrics.active_peers) == 2)


class MemberProbeContract:
    """Subclasses provide the `etcd` fixture, which restarts stopped members before each test."""

    def test_reads_every_endpoint_of_a_healthy_member(self, etcd: ProbedCluster) -> None:
        result = probe_until(etcd, is_fully_healthy)

        assert result.metrics.value.has_leader
        assert result.metrics.value.db_quota_bytes
        assert result.clock.value.min_skew_seconds < 1
        assert result.certificate.value.role is CertificateRole.SERVER
        assert result.command_line.value[0].endswith("etcd")
        assert result.v2_paths.failure_code == "http.404"
        assert any(argument.startswith("--name") for argument in result.command_line.value)

    def test_reads_peer_and_local_certificates_and_skips_plain_http(self, etcd: ProbedCluster) -> None:
        peer, plain = (
            etcd.probe.certificate(url, role=CertificateRole.PEER, deadline=TIMEOUT_SECONDS)
            for url in (etcd.peer_url, etcd.peer_url.replace("https:", "http:"))
        )
        client, authority = etcd.probe.local_certificates().value

        assert peer.value.role == CertificateRole.PEER
        assert peer.value.source == etcd.peer_url
        assert plain.was_attempted is False
        assert peer.value.not_after > datetime.now(UTC)
        assert client.role == CertificateRole.CLIENT
        assert authority.role == CertificateRole.CA
        assert client.is_signed_by(authority)

    def test_reports_an_invalid_url_without_raising(self, etcd: ProbedCluster, tmp_path: Path) -> None:
        """A member list can contain any URL that an administrator entered."""
        for url in (f"unix://{tmp_path}/etcd.sock", "not a url", etcd.peer_url.replace("https:", "ftp:")):
            assert failure_codes(etcd.probe.probe_http(url, deadline=TIMEOUT_SECONDS)) == {"config"}
            assert (
                etcd.probe.certificate(url, role=CertificateRole.PEER, deadline=TIMEOUT_SECONDS).failure_code
                == "config"
            )

    def test_returns_a_certificate_that_fails_verification(self, etcd: ProbedCluster, tmp_path: Path) -> None:
        """The caller needs the certificate to distinguish expiry from an unknown CA."""
        result = etcd.probe_with_wrong_ca(tmp_path / "other_ca").probe_http(
            etcd.cluster.endpoints[0], deadline=TIMEOUT_SECONDS
        )

        assert failure_codes(result) == {"etcd.tls"}
        assert result.certificate.is_known is True

    def test_reports_stopped_leaderless_and_paused_members_without_raising(self, etcd: ProbedCluster) -> None:
        """Endpoints that need no quorum are probed first, so their results are available if the others fail."""
        first, second, _ = etcd.cluster.endpoints
        etcd.stop(1)
        etcd.stop(2)

        assert failure_codes(etcd.probe.probe_http(second, deadline=TIMEOUT_SECONDS)) == {"etcd.unreachable"}
        assert (
            etcd.probe.certificate(second, role=CertificateRole.PEER, deadline=TIMEOUT_SECONDS).failure_code
            == "etcd.unreachable"
        )
        survivor = probe_until(
            etcd, lambda result: result.health.value is not None and not result.health.value.is_healthy
        )
        assert survivor.metrics.is_known is True
        assert survivor.clock.is_known is True
        etcd.pause()
        hanging = etcd.probe.probe_http(first, deadline=1)
        etcd.stop(0)
        assert failure_codes(hanging) == {"etcd.timeout"}


class TestFakeMemberProbe(MemberProbeContract):
    @pytest.fixture
    def etcd(self) -> FakeProbedCluster:
        return FakeProbedCluster()


@pytest.mark.every_etcd
class TestHttpMemberProbe(MemberProbeContract):
    @pytest.fixture
    def etcd(self, shared_cluster: LocalCluster) -> RealProbedCluster:
        return RealProbedCluster(shared_cluster)
