"""Talos nodes as etcd members: what each says of itself, and one connection for all who ask it at once."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import cast

import pytest

from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.talos.members import TalosMember, TalosNodes
from etcd_dr.config.connections import TalosSection
from etcd_dr.domain.members.observation import HttpProbe, MemberMetrics
from etcd_dr.domain.nodes.talos import ETCD_SPEC
from etcd_dr.errors import EtcdError, MemberTimeout, MemberUnreachable
from fakes.loopback import closed_port
from fakes.talos import FakeFleet, FakeTalosProbe
from real.peers.talos.pki import Authority
from real.peers.talos.talosconfig import write_talosconfig


def test_read_through_quorum_goes_through_the_node_itself() -> None:
    """It is what makes a member catch up: through another one it would prove nothing of this one."""
    fleet = FakeFleet.healthy(1)
    [address] = fleet.nodes()
    fleet[address].fail("EtcdMemberList", MemberTimeout("it stands still"))
    member = TalosMember(fleet[address], endpoint=address, cluster_id=1)

    with pytest.raises(MemberTimeout):
        member.read(linearizable=True, deadline=1.0)


def test_probe_tells_what_talos_publishes_of_etcd() -> None:
    """So that `health` judges its quota and its flags here, too."""
    fleet = FakeFleet.healthy(1)
    [address] = fleet.nodes()
    spec = {"name": "talos-1", "extraArgs": {"quota-backend-bytes": "8589934592"}}
    fleet[address].publish(ETCD_SPEC, "etcd", spec)

    seen = FakeTalosProbe(cast("TalosNodes", fleet)).probe_http(f"talos://{address}", deadline=1.0)

    assert seen.metrics.value == MemberMetrics(db_quota_bytes=8 << 30)
    assert seen.command_line.value == ("--quota-backend-bytes=8589934592",)


def test_probe_that_may_not_ask_tells_nothing() -> None:
    """os:etcd:backup sees no resources, and that is no fault of the member."""
    fleet = FakeFleet.healthy(1)
    [address] = fleet.nodes()
    fleet[address].roles = ("os:etcd:backup",)

    assert FakeTalosProbe(cast("TalosNodes", fleet)).probe_http(f"talos://{address}", deadline=1.0) == HttpProbe()


@pytest.fixture
def deaf() -> Iterator[str]:
    """An address at which nobody listens."""
    with closed_port() as port:
        yield f"127.0.0.1:{port}"


@pytest.fixture
def nodes(tmp_path: Path) -> TalosNodes:
    authority = Authority.of_ten_years()
    own = authority.issue("", organizations=["os:reader"])
    file = write_talosconfig(
        tmp_path / "config", context="x", ca=authority.certificate, pair=own, endpoints=(), nodes=()
    )
    return TalosNodes(TalosSection(config_file=file), clock=SystemClock(), share_connections=True)


def test_connection_ends_with_the_last_who_uses_it(nodes: TalosNodes, deaf: str) -> None:
    """A health round that is over must not cut off the doctor."""
    round_, doctor = nodes.open(f"talos://{deaf}"), nodes.open(deaf)

    round_.close()
    round_.close()

    with pytest.raises(MemberUnreachable):
        doctor.version(deadline=60.0)
    doctor.close()
    with pytest.raises(EtcdError) as closed:
        doctor.version(deadline=60.0)
    assert closed.value.context["reason"] == "closed"


def test_node_that_everyone_left_is_connected_anew(nodes: TalosNodes, deaf: str) -> None:
    """With the talosconfig as it is then: in a pod it is renewed every few hours."""
    nodes.open(deaf).close()

    again = nodes.open(deaf)

    with pytest.raises(MemberUnreachable):
        again.version(deadline=60.0)
    again.close()
