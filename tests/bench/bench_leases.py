"""Measures lease renewal and failover against a real API server.

- Renewal: one list request, and one write for each lease in a separate thread.
- Failover: one replica stops without releasing its leases, and a second replica acquires them. Both run in this process
  with the default timings, or with short timings for `--smallest`.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_leases.py [--leases 50] [--take-over] [--smallest]
"""

from __future__ import annotations

import argparse
import os
import resource
import statistics
import tempfile
import time
from pathlib import Path

from etcd_dr.adapters.context import SystemClock, steady_seconds
from etcd_dr.adapters.kubernetes.api import KubernetesApi
from etcd_dr.adapters.kubernetes.leases import KubernetesLeases
from etcd_dr.adapters.kubernetes.login import open_api
from etcd_dr.domain.operator.leadership import LeaseTimings
from etcd_dr.operator.leadership import LeaseHolder
from fakes.context import fake_context
from real.peers.kube_apiserver import KubeApiserver
from real.peers.local_cluster import preferred_etcd_binaries
from tools import envtest

ROUNDS = 20
SHORT_TIMINGS = LeaseTimings(lease_seconds=3.0, renew_deadline_seconds=1.5, retry_seconds=0.2, request_seconds=1.0)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--leases", type=int, default=50)
    parser.add_argument("--take-over", action="store_true", help="also measure failover, which takes a minute")
    parser.add_argument("--smallest", action="store_true", help="run with two leases and a failover as a smoke test")
    options = parser.parse_args()
    leases = 2 if options.smallest else options.leases
    timings = SHORT_TIMINGS if options.smallest else LeaseTimings()
    programs = envtest.find(os.environ)
    binaries = preferred_etcd_binaries(os.environ)
    if programs is None or binaries is None:
        raise SystemExit("kube-apiserver and etcd are required: run `make tools SUITE=integration`")
    with (
        tempfile.TemporaryDirectory() as directory,
        KubeApiserver(Path(directory), program=programs / envtest.API_SERVER, etcd_binaries=binaries) as server,
    ):
        api = open_api(kubeconfig=server.admin_kubeconfig, namespace="default")
        names = [f"c{number}" for number in range(leases)]
        first = create_holder("a", names, api, timings)
        first.renew_and_balance()
        measure_renewal(first, leases)
        if options.take_over or options.smallest:
            measure_failover(create_holder("b", names, api, timings), names, retry_seconds=timings.retry_seconds)
        api.close()


def measure_renewal(first: LeaseHolder, leases: int) -> None:
    seconds = []
    cpu = cpu_seconds()
    for _ in range(ROUNDS):
        started = time.monotonic()
        first.renew_and_balance()
        seconds.append(time.monotonic() - started)
    cpu = (cpu_seconds() - cpu) / ROUNDS
    print(
        f"renewal of {leases} leases: median {statistics.median(seconds) * 1000:.0f} ms, "
        f"slowest {max(seconds) * 1000:.0f} ms, CPU time {cpu * 1000:.0f} ms"
    )


def measure_failover(second: LeaseHolder, names: list[str], *, retry_seconds: float) -> None:
    """Time the failover. Call this immediately after the first replica's last renewal."""
    crashed_at = time.monotonic()
    while not all(second.leads(name) for name in names):
        second.renew_and_balance()
        time.sleep(retry_seconds)
    print(f"failover of {len(names)} leases after a crash: {time.monotonic() - crashed_at - retry_seconds:.1f} s")


def create_holder(name: str, names: list[str], api: KubernetesApi, timings: LeaseTimings) -> LeaseHolder:
    return LeaseHolder(
        clusters=names,
        replica_name=name,
        leases=KubernetesLeases(api, group="etcd-dr", clusters=names, seconds=timings.request_seconds),
        timings=timings,
        context=fake_context(clock=SystemClock()),
        now=steady_seconds,
    )


def cpu_seconds() -> float:
    used = resource.getrusage(resource.RUSAGE_SELF)
    return used.ru_utime + used.ru_stime


if __name__ == "__main__":
    main()
