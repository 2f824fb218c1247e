"""(e) A health round of five members, in one process: what of it is ours, and what is etcd's.

- *rules*: the pure evaluation of one observation, alone and with four hours of history.
- *fakes*: a whole round over members in memory: threads, answers, rules, events.
- *real*: a whole round against five real members with mutual TLS, with and without a look at the peer ports. Every
  round makes its connections anew, as the operator does, so that rotated certificates are picked up.
- *one stands still*: the same with one member paused; the round must cost one deadline (3 s) and not more.

Medians and the slowest of all rounds, in milliseconds, and the processor time of this process for one round.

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
    parser.add_argument("--smallest", action="store_true", help="one round of three, to see that all of it runs")
    said = parser.parse_args()
    members, rounds = (3, 1) if said.smallest else (MEMBERS, said.rounds)
    print(f"| {f'round of {members} members':<44} | median ms | slowest ms | CPU ms |")
    print(f"|{'-' * 46}|----------:|-----------:|-------:|")
    seen = healthy(members)
    past = four_hours_of(seen)
    measure("rules alone", rounds, lambda: health_report(seen, cluster="bench"))
    measure(
        f"rules with history ({len(past)} rounds)", rounds, lambda: health_report(seen, cluster="bench", history=past)
    )
    fakes = FakeCluster(*(FakeMember(f"m{n}", n, f"https://m{n}.example:2379") for n in range(1, members + 1)))
    measure("over fakes", rounds, watch(FakeEtcdConnector(fakes), FakeMemberProbe(fakes)).run_round)
    with tempfile.TemporaryDirectory() as directory:
        settings = ClusterSettings(size=members)
        binaries = preferred_etcd_binaries(os.environ)
        with LocalCluster(Path(directory), binaries=binaries, settings=settings) as cluster:
            measure_real(cluster, rounds)


def measure_real(cluster: LocalCluster, rounds: int) -> None:
    tls, clock = cluster.client_tls, SystemClock()
    section = etcd_section(cluster.endpoints, tls)
    connector = GrpcEtcdConnector(section, clock=clock)
    probe = HttpMemberProbe(section, clock=clock)
    name = f"etcd {cluster.binaries.version}, mTLS"
    with_peers = watch(connector, probe, peers_every=timedelta(0))
    without = watch(connector, probe)
    without.run_round()
    measure(name, rounds, without.run_round)
    measure(f"{name}, with peer ports", rounds, with_peers.run_round)
    cluster.members[-1].pause()
    try:
        measure(f"{name}, one stands still", min(rounds, 3), without.run_round)
    finally:
        cluster.members[-1].resume()


def watch(
    connector: EtcdConnector, probe: MemberProbe, *, peers_every: timedelta = timedelta(hours=1)
) -> HealthMonitor:
    observer = ClusterObserver(connector, probe, clock=SystemClock())
    return HealthMonitor(cluster="bench", observer=observer, events=RecordingEvents(), peer_probe_interval=peers_every)


def four_hours_of(seen: Observation) -> tuple[Observation, ...]:
    history: tuple[Observation, ...] = ()
    for half_minute in range(480, 0, -1):
        history = add_to_history(history, earlier(seen, minutes=half_minute / 2))
    return history


def measure(name: str, rounds: int, run: Callable[[], object]) -> None:
    """Print one row; the first run warms up and is not counted."""
    run()
    walls = []
    cpu_begun = time.process_time()
    for _ in range(rounds):
        begun = time.perf_counter()
        run()
        walls.append(time.perf_counter() - begun)
    cpu = (time.process_time() - cpu_begun) / rounds
    print(f"| {name:<44} | {statistics.median(walls) * 1e3:9.1f} | {max(walls) * 1e3:10.1f} | {cpu * 1e3:6.1f} |")


if __name__ == "__main__":
    main()
