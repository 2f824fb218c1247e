"""What every MemberProbe promises, over the fake and over real etcd alike."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path

import pytest

from contract import etcd_rigs
from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.member_probe import HttpMemberProbe
from etcd_dr.domain.members.observation import CertificateRole, HttpProbe
from etcd_dr.ports.etcd import MemberProbe
from fakes.etcd import FakeCluster
from fakes.etcd_section import authority_in, etcd_section
from fakes.member_probe import FakeMemberProbe
from fakes.until import until
from real.peers.local_cluster import LocalCluster

SECONDS = 10.0


class FakeRig(etcd_rigs.FakeRig):
    def __init__(self) -> None:
        super().__init__()
        self.probe: MemberProbe = FakeMemberProbe(self.cluster, now=lambda: datetime.now(UTC))
        self.peer_url = self.cluster.members[0].row.peer_urls[0]

    def distrusting(self, directory: Path) -> MemberProbe:
        other = FakeCluster.of_three()
        other.members[0].tls_problem = "server certificate verification failed"
        return FakeMemberProbe(other)


class RealRig(etcd_rigs.RealRig):
    def __init__(self, cluster: LocalCluster) -> None:
        super().__init__(cluster)
        self.section = etcd_section(cluster.endpoints, cluster.client_tls)
        self.probe: MemberProbe = HttpMemberProbe(self.section, clock=SystemClock())
        self.peer_url = cluster.members[0].settings.peer_url

    def distrusting(self, directory: Path) -> MemberProbe:
        """Return a probe that trusts another authority than the cluster's."""
        stranger = authority_in(directory)
        return HttpMemberProbe(self.section.model_copy(update={"cacert": stranger.ca}), clock=SystemClock())


Rig = FakeRig | RealRig


def failures(visit: HttpProbe) -> set[str]:
    """Return the codes with which the pages failed."""
    pages = (visit.clock, visit.metrics, visit.live, visit.health, visit.ready, visit.command_line)
    return {page.failure_code for page in pages}


def until_seen(rig: Rig, is_seen: Callable[[HttpProbe], bool]) -> HttpProbe:
    """Visit the first member until what an election or a connection between members brings is seen."""
    return until(lambda: rig.probe.probe_http(rig.cluster.endpoints[0], deadline=SECONDS), is_seen)


def is_whole(visit: HttpProbe) -> bool:
    """/livez and /readyz came late; where they are missing, that is what is said."""
    health, metrics, checks = visit.health.value, visit.metrics.value, (visit.live, visit.ready)
    passes = all(each.failure_code == "http.404" or (each.value and each.value.is_passed) for each in checks)
    return bool(passes and health and health.is_healthy and metrics and len(metrics.active_peers) == 2)


class MemberProbeContract:
    """The promises. Heirs give `rig`, whose members are started again for each test."""

    def test_visit_to_a_healthy_member_answers_every_page(self, rig: Rig) -> None:
        visit = until_seen(rig, is_whole)

        assert visit.metrics.value.has_leader
        assert visit.metrics.value.db_quota_bytes
        assert visit.clock.value.min_skew_seconds < 1
        assert visit.certificate.value.role is CertificateRole.SERVER
        assert visit.command_line.value[0].endswith("etcd")
        assert any(word.startswith("--name") for word in visit.command_line.value)

    def test_certificates_are_those_of_a_peer_port_our_own_and_none_without_tls(self, rig: Rig) -> None:
        peer, plain = (
            rig.probe.certificate(url, role=CertificateRole.PEER, deadline=SECONDS)
            for url in (rig.peer_url, rig.peer_url.replace("https:", "http:"))
        )
        ours, authority = rig.probe.local_certificates().value

        assert (peer.value.role, peer.value.source, plain.was_attempted) == (CertificateRole.PEER, rig.peer_url, False)
        assert peer.value.not_after > datetime.now(UTC)
        assert (ours.role, authority.role) == (CertificateRole.CLIENT, CertificateRole.CA)
        assert ours.is_signed_by(authority)

    def test_url_that_is_none_is_an_answer(self, rig: Rig, tmp_path: Path) -> None:
        """Member lists hold whatever somebody once typed."""
        for url in (f"unix://{tmp_path}/etcd.sock", "not a url", rig.peer_url.replace("https:", "ftp:")):
            assert failures(rig.probe.probe_http(url, deadline=SECONDS)) == {"config"}
            assert rig.probe.certificate(url, role=CertificateRole.PEER, deadline=SECONDS).failure_code == "config"

    def test_certificate_that_is_not_accepted_is_told_all_the_same(self, rig: Rig, tmp_path: Path) -> None:
        """So that an expired certificate can be told from a foreign one."""
        visit = rig.distrusting(tmp_path / "stranger").probe_http(rig.cluster.endpoints[0], deadline=SECONDS)

        assert (failures(visit), visit.certificate.is_known) == ({"etcd.tls"}, True)

    def test_members_that_are_gone_without_quorum_or_hanging_are_answers(self, rig: Rig) -> None:
        """Pages that need no quorum come first, so they are there when the others fail."""
        first, second, _ = rig.cluster.endpoints
        rig.stop(1)
        rig.stop(2)

        assert failures(rig.probe.probe_http(second, deadline=SECONDS)) == {"etcd.unreachable"}
        assert (
            rig.probe.certificate(second, role=CertificateRole.PEER, deadline=SECONDS).failure_code
            == "etcd.unreachable"
        )
        alone = until_seen(rig, lambda visit: visit.health.value is not None and not visit.health.value.is_healthy)
        assert (alone.metrics.is_known, alone.clock.is_known) == (True, True)
        rig.pause()
        hanging = rig.probe.probe_http(first, deadline=1)
        rig.stop(0)
        assert failures(hanging) == {"etcd.timeout"}


class TestFakeMemberProbe(MemberProbeContract):
    @pytest.fixture
    def rig(self) -> FakeRig:
        return FakeRig()


@pytest.mark.every_etcd
class TestHttpMemberProbe(MemberProbeContract):
    @pytest.fixture
    def rig(self, shared_cluster: LocalCluster) -> RealRig:
        return RealRig(shared_cluster)
