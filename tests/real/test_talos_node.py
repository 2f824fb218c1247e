"""Talos' client before the double, in what no fake has: connections, certificates, deadlines, and a node's logs."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.talos.members import TalosNodes
from etcd_dr.adapters.talos.node import GrpclibTalosNode
from etcd_dr.config.connections import TalosSection
from etcd_dr.domain.nodes.talos import (
    BOOT_ID_FILE,
)
from etcd_dr.errors import AccessDenied, EtcdError, MemberTimeout, TlsRefused
from real.peers.talos import TalosDouble
from real.peers.talos.pki import Authority
from real.peers.talos.roles import ADMIN, READER
from real.peers.talos.talosconfig import write_talosconfig

MakeDouble = Callable[..., TalosDouble]
SECONDS = 30.0


def first_node(config: Path) -> closing[GrpclibTalosNode]:
    nodes = TalosNodes(TalosSection(config_file=config), clock=SystemClock())
    return closing(nodes.open(nodes.nodes()[0]))


@pytest.mark.parametrize("settings", [{"release": "1.4.6"}, {"mode": "container"}])
def test_clock_is_told_whatever_the_log_looks_like(talos_double: MakeDouble, settings: dict[str, str]) -> None:
    """Before 1.5 machined's lines had no time, and in containers they have two."""
    double = talos_double(nodes=1, **settings)
    double.machines[0].faults.clock_skew = -30.0

    with first_node(double.talosconfig(roles=(READER,))) as node:
        reading = node.clock_reading(deadline=SECONDS)
        log = node.logs("etcd", lines=20, deadline=SECONDS)

    assert reading.offset_seconds == pytest.approx(-30, abs=2 * reading.resolution_seconds + 0.01)
    assert reading.resolution_seconds < 5
    assert '"caller"' in log
    assert len(log.splitlines()) == 20


def test_call_that_hangs_holds_up_no_other_and_ends_with_the_connection(talos_double: MakeDouble) -> None:
    """A stream has a deadline for all of it, besides the one for silences."""
    double = talos_double(nodes=1)
    faults = double.machines[0].faults
    with ThreadPoolExecutor(1) as beside, first_node(double.talosconfig()) as node:
        faults.hanging_calls, faults.snapshot_stalls_at = {"EtcdStatus"}, 4096
        hanging = beside.submit(node.etcd_status, deadline=600.0)
        double.wait_until(lambda: faults.calls_that_hang)

        assert node.version(deadline=SECONDS).tag
        with node.snapshot(stall_deadline=600.0, total_deadline=0.5) as stream, pytest.raises(MemberTimeout) as late:
            list(stream)
        assert not hanging.done()
        node.close()

        with pytest.raises(EtcdError) as closed:
            hanging.result()
        with pytest.raises(EtcdError):
            node.version(deadline=SECONDS)

    assert (late.value.context["reason"], closed.value.context["reason"]) == ("deadline", "closed")


def test_talosconfig_is_read_for_each_connection(talos_double: MakeDouble) -> None:
    """The one in a pod is replaced every few hours. A node that does not know our authority is not asked again."""
    double = talos_double(nodes=1, start="unbootstrapped")
    config = double.talosconfig("renewed", roles=(READER,))
    nodes = TalosNodes(TalosSection(config_file=config), clock=SystemClock())

    def read() -> bytes:
        with closing(nodes.open(double.addresses[0])) as node:
            return node.read_file(BOOT_ID_FILE, limit_bytes=100, deadline=SECONDS)

    with pytest.raises(AccessDenied):
        read()
    double.talosconfig("renewed", roles=(ADMIN,))
    assert read()
    foreign = Authority.of_ten_years().issue("", organizations=(ADMIN,))
    write_talosconfig(config, context="x", ca=double.authority.certificate, pair=foreign, endpoints=(), nodes=())
    with pytest.raises(TlsRefused) as raised:
        read()

    assert raised.value.context["reason"] == "client-authority"
    assert not raised.value.retryable
