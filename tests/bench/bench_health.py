"""Measures a health check of five members, and separates the time spent in etcd-dr from the time spent in etcd.

- Rules: evaluates one observation, with and without four hours of history.
- Fake members: runs a complete check against in-memory members, including threads and events.
- Real members: runs a complete check over mutual TLS, with and without probing the peer ports. Like the operator, every
  check opens new connections to pick up rotated certificates.
- One member paused: the check should wait for only one timeout (3 s).

The table shows the median and maximum duration, and this process's CPU time for one check.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_health.py [--rounds 50] [--smallest]
"""

from __future__ import annotations

import argparse
import os
import statistics
import tempfile
import time
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path

from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.etcd.client import GrpcEtcdConnector
from etcd_dr.adapters.member_probe import HttpMemberProbe
from etcd_dr.domain.members.observation import Observation
from etcd_dr.ports.etcd import EtcdConnector, MemberProbe
from etcd_dr.workflows.health.check_health import HealthMonitor, add_to_history
from etcd_dr.workflows.health.observe_cluster import ClusterObserver
from fakes.etcd import FakeCluster, FakeEtcdConnector, FakeMember
from fakes.etcd_section import etcd_section
from fakes.events import RecordingEvents
from fakes.health_report import health_report
from fakes.member_probe import FakeMemberProbe
from fakes.observations import earlier, healthy
from real.peers.local_cluster import ClusterSettings, LocalCluster, preferred_etcd_binaries

MEMBERS = 5


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=50)
    parser.add_argument("--smallest", action="store_true", help="run one round with three members as a smoke test")
    options = parser.parse_args()
    members = 3 if options.smallest else MEMBERS
    rounds = 1 if options.smallest else options.rounds
    print(f"| {f'health check of {members} members':<44} | median ms | slowest ms | CPU ms |")
    print(f"|{'-' * 46}|----------:|-----------:|-------:|")
    observation = healthy(members)
    history = four_hour_history(observation)
    measure("rules only", rounds, lambda: health_report(observation, cluster="bench"))
    measure(
        f"rules with history ({len(history)} rounds)",
        rounds,
        lambda: health_report(observation, cluster="bench", history=history),
    )
    fakes = FakeCluster(*(FakeMember(f"m{n}", n, f"https://m{n}.example:2379") for n in range(1, members + 1)))
    measure("fake members", rounds, create_monitor(FakeEtcdConnector(fakes), FakeMemberProbe(fakes)).run_round)
    with tempfile.TemporaryDirectory() as directory:
        settings = ClusterSettings(size=members)
        binaries = preferred_etcd_binaries(os.environ)
        with LocalCluster(Path(directory), binaries=binaries, settings=settings) as cluster:
            measure_real(cluster, rounds)


def measure_real(cluster: LocalCluster, rounds: int) -> None:
    tls = cluster.client_tls
    clock = SystemClock()
    section = etcd_section(cluster.endpoints, tls)
    connector = GrpcEtcdConnector(section, clock=clock)
    probe = HttpMemberProbe(section, clock=clock)
    name = f"etcd {cluster.binaries.version}, mTLS"
    with_peers = create_monitor(connector, probe, peer_probe_interval=timedelta(0))
    without_peers = create_monitor(connector, probe)
    without_peers.run_round()
    measure(name, rounds, without_peers.run_round)
    measure(f"{name}, with peer ports", rounds, with_peers.run_round)
    cluster.members[-1].pause()
    try:
        measure(f"{name}, one member paused", min(rounds, 3), without_peers.run_round)
    finally:
        cluster.members[-1].resume()


def create_monitor(
    connector: EtcdConnector, probe: MemberProbe, *, peer_probe_interval: timedelta = timedelta(hours=1)
) -> HealthMonitor:
    observer = ClusterObserver(connector, probe, clock=SystemClock())
    return HealthMonitor(
        cluster="bench", observer=observer, events=RecordingEvents(), peer_probe_interval=peer_probe_interval
    )


def four_hour_history(observation: Observation) -> tuple[Observation, ...]:
    history: tuple[Observation, ...] = ()
    for half_minute in range(480, 0, -1):
        history = add_to_history(history, earlier(observation, minutes=half_minute / 2))
    return history


def measure(name: str, rounds: int, run: Callable[[], object]) -> None:
    """Print one table row. An initial warm-up run is not counted."""
    run()
    durations = []
    cpu_before = time.process_time()
    for _ in range(rounds):
        started = time.perf_counter()
        run()
        durations.append(time.perf_counter() - started)
    cpu = (time.process_time() - cpu_before) / rounds
    print(
        f"| {name:<44} | {statistics.median(durations) * 1e3:9.1f} | {max(durations) * 1e3:10.1f} | {cpu * 1e3:6.1f} |"
    )


if __name__ == "__main__":
    main()
