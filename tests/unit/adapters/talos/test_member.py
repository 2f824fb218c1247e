"""Tests for accessing etcd members through the Talos API, and for sharing node connections."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import cast

import pytest

from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.talos.members import TalosMember, TalosNodes
from etcd_dr.config.connections import TalosSection
from etcd_dr.domain.members.observation import HttpProbe, MemberMetrics
from etcd_dr.domain.talos.node_state import ETCD_SPEC
from etcd_dr.errors import EtcdError, MemberTimeout, MemberUnreachable
from fakes.loopback import closed_port
from fakes.talos import FakeFleet, FakeTalosProbe
from real.peers.talos.pki import Authority
from real.peers.talos.talosconfig import write_talosconfig


def test_linearizable_read_uses_the_members_own_node() -> None:
    """The read forces this member to catch up. A read through another node would not verify this member."""
    fleet = FakeFleet.healthy(1)
    [address] = fleet.nodes()
    fleet[address].fail("EtcdMemberList", MemberTimeout("timed out"))
    member = TalosMember(fleet[address], endpoint=address, cluster_id=1)

    with pytest.raises(MemberTimeout):
        member.read(linearizable=True, deadline=1.0)


def test_probe_reads_the_quota_and_flags_from_the_etcd_spec() -> None:
    """The `status health` command evaluates both."""
    fleet = FakeFleet.healthy(1)
    [address] = fleet.nodes()
    spec = {"name": "talos-1", "extraArgs": {"quota-backend-bytes": "8589934592"}}
    fleet[address].publish(ETCD_SPEC, "etcd", spec)

    result = FakeTalosProbe(cast("TalosNodes", fleet)).probe_http(f"talos://{address}", deadline=1.0)

    assert result.metrics.value == MemberMetrics(db_quota_bytes=8 << 30)
    assert result.command_line.value == ("--quota-backend-bytes=8589934592",)


def test_probe_returns_an_empty_result_if_access_is_denied() -> None:
    """The os:etcd:backup role cannot read resources. This is not a fault of the member."""
    fleet = FakeFleet.healthy(1)
    [address] = fleet.nodes()
    fleet[address].roles = ("os:etcd:backup",)

    assert FakeTalosProbe(cast("TalosNodes", fleet)).probe_http(f"talos://{address}", deadline=1.0) == HttpProbe()


@pytest.fixture
def closed_address() -> Iterator[str]:
    with closed_port() as port:
        yield f"127.0.0.1:{port}"


@pytest.fixture
def nodes(tmp_path: Path) -> TalosNodes:
    authority = Authority.generate()
    client = authority.issue("", organizations=["os:reader"])
    file = write_talosconfig(
        tmp_path / "config", context="x", ca=authority.certificate, pair=client, endpoints=(), nodes=()
    )
    return TalosNodes(TalosSection(config_file=file), clock=SystemClock(), share_connections=True)


def test_shared_connection_stays_open_until_its_last_user_closes_it(nodes: TalosNodes, closed_address: str) -> None:
    """A finished health check must not disconnect a running `doctor` check."""
    health_check = nodes.open(f"talos://{closed_address}")
    doctor = nodes.open(closed_address)

    health_check.close()
    health_check.close()

    with pytest.raises(MemberUnreachable):
        doctor.version(deadline=60.0)
    doctor.close()
    with pytest.raises(EtcdError) as raised:
        doctor.version(deadline=60.0)
    assert raised.value.context["reason"] == "closed"


def test_reconnects_after_the_shared_connection_was_closed(nodes: TalosNodes, closed_address: str) -> None:
    """The new connection uses the current talosconfig, which is renewed every few hours in a pod."""
    nodes.open(closed_address).close()

    reopened = nodes.open(closed_address)

    with pytest.raises(MemberUnreachable):
        reopened.version(deadline=60.0)
    reopened.close()
