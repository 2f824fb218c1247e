"""Tests the Talos client's connections, certificates, deadlines and log parsing against the Talos API simulator."""

from __future__ import annotations

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.talos.members import TalosNodes
from etcd_dr.adapters.talos.node import GrpclibTalosNode
from etcd_dr.config.connections import TalosSection
from etcd_dr.domain.talos.node_state import (
    BOOT_ID_FILE,
)
from etcd_dr.errors import AccessDenied, EtcdError, MemberTimeout, TlsRefused
from real.peers.talos import TalosSimulator
from real.peers.talos.pki import Authority
from real.peers.talos.roles import ADMIN, READER
from real.peers.talos.talosconfig import write_talosconfig

pytestmark = pytest.mark.suite("integration")

StartSimulator = Callable[..., TalosSimulator]
TIMEOUT_SECONDS = 30.0


def first_node(config: Path) -> closing[GrpclibTalosNode]:
    nodes = TalosNodes(TalosSection(config_file=config), clock=SystemClock())
    return closing(nodes.open(nodes.nodes()[0]))


@pytest.mark.parametrize(
    "settings",
    [pytest.param({"release": "1.4.6"}, id="Talos 1.4"), pytest.param({"mode": "container"}, id="container mode")],
)
def test_reads_the_clock_offset_from_every_log_format(
    talos_simulator: StartSimulator, settings: dict[str, str]
) -> None:
    """Lines in machined's log have no timestamp before Talos 1.5, and two timestamps in container mode."""
    simulator = talos_simulator(nodes=1, **settings)
    simulator.machines[0].faults.clock_skew = -30.0

    with first_node(simulator.talosconfig(roles=(READER,))) as node:
        started = time.monotonic()
        reading = node.clock_reading(deadline=TIMEOUT_SECONDS)
        elapsed_seconds = time.monotonic() - started
        log = node.logs("etcd", lines=20, deadline=TIMEOUT_SECONDS)

    assert reading.offset_seconds == pytest.approx(-30, abs=2 * reading.resolution_seconds + 0.01)
    assert reading.resolution_seconds < max(5, elapsed_seconds)  # A stalled test machine lengthens the round trip.
    assert '"caller"' in log
    assert len(log.splitlines()) == 20


def test_hanging_call_does_not_block_other_calls_and_fails_on_close(talos_simulator: StartSimulator) -> None:
    """Also checks that a stream's total deadline applies independently of its stall deadline."""
    simulator = talos_simulator(nodes=1)
    faults = simulator.machines[0].faults
    with ThreadPoolExecutor(1) as executor, first_node(simulator.talosconfig()) as node:
        faults.hanging_calls = {"EtcdStatus"}
        faults.snapshot_stalls_at = 4096
        hanging = executor.submit(node.etcd_status, deadline=600.0)
        simulator.wait_until(lambda: faults.blocked_calls)

        assert node.version(deadline=TIMEOUT_SECONDS).tag
        with (
            pytest.raises(MemberTimeout) as timed_out,
            node.snapshot(stall_deadline=600.0, total_deadline=0.5) as stream,
        ):
            list(stream)
        assert not hanging.done()
        node.close()

        with pytest.raises(EtcdError) as closed:
            hanging.result()
        with pytest.raises(EtcdError):
            node.version(deadline=TIMEOUT_SECONDS)

    assert timed_out.value.context["reason"] == "deadline"
    assert closed.value.context["reason"] == "closed"


def test_talosconfig_is_read_for_each_connection(talos_simulator: StartSimulator) -> None:
    """A pod's talosconfig is rotated every few hours. An untrusted client certificate is not a retryable error."""
    simulator = talos_simulator(nodes=1, start="unbootstrapped")
    config = simulator.talosconfig("renewed", roles=(READER,))
    nodes = TalosNodes(TalosSection(config_file=config), clock=SystemClock())

    def read() -> bytes:
        with closing(nodes.open(simulator.addresses[0])) as node:
            return node.read_file(BOOT_ID_FILE, limit_bytes=100, deadline=TIMEOUT_SECONDS)

    with pytest.raises(AccessDenied):
        read()
    simulator.talosconfig("renewed", roles=(ADMIN,))
    assert read()
    foreign = Authority.generate().issue("", organizations=(ADMIN,))
    write_talosconfig(config, context="x", ca=simulator.authority.certificate, pair=foreign, endpoints=(), nodes=())
    with pytest.raises(TlsRefused) as raised:
        read()

    assert raised.value.context["reason"] == "client-authority"
    assert not raised.value.retryable
