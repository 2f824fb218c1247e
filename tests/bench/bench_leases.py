"""(h) What leases cost: a round of one process over a real API server, and how long a cluster is without a leader.

- *round*: one list and one write for each lease that is held, in a thread of its own.
- *killed*: two holders in this process with the default timings (short ones with `--smallest`); one ends without a word, the other one follows.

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
from real.peers.kube_apiserver import KubeApiserver, find_kube_apiserver
from real.peers.local_cluster import preferred_etcd_binaries

ROUNDS = 20
SHORT = LeaseTimings(lease_seconds=3.0, renew_deadline_seconds=1.5, retry_seconds=0.2, request_seconds=1.0)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--leases", type=int, default=50)
    parser.add_argument("--take-over", action="store_true", help="takes a minute")
    parser.add_argument(
        "--smallest", action="store_true", help="two leases and a take-over, to see that all of it runs"
    )
    asked = parser.parse_args()
    leases, timings = (2, SHORT) if asked.smallest else (asked.leases, LeaseTimings())
    program, binaries = find_kube_apiserver(), preferred_etcd_binaries(os.environ)
    if program is None or binaries is None:
        raise SystemExit("needs kube-apiserver and etcd: make envtest tools")
    with (
        tempfile.TemporaryDirectory() as directory,
        KubeApiserver(Path(directory), program=program, etcd_binaries=binaries) as server,
    ):
        api = open_api(kubeconfig=server.admin_kubeconfig, namespace="default")
        names = [f"c{number}" for number in range(leases)]
        first = holder("a", names, api, timings)
        first.renew_and_balance()
        measure(first, leases)
        if asked.take_over or asked.smallest:
            measure_take_over(holder("b", names, api, timings), names, retry_seconds=timings.retry_seconds)
        api.close()


def measure(first: LeaseHolder, leases: int) -> None:
    seconds, cpu = [], cpu_seconds()
    for _ in range(ROUNDS):
        begun = time.monotonic()
        first.renew_and_balance()
        seconds.append(time.monotonic() - begun)
    cpu = (cpu_seconds() - cpu) / ROUNDS
    print(
        f"round of {leases} held leases: median {statistics.median(seconds) * 1000:.0f} ms, "
        f"slowest {max(seconds) * 1000:.0f} ms, processor time {cpu * 1000:.0f} ms"
    )


def measure_take_over(second: LeaseHolder, names: list[str], *, retry_seconds: float) -> None:
    """The first holder's last round is just over."""
    died = time.monotonic()
    while not all(second.leads(name) for name in names):
        second.renew_and_balance()
        time.sleep(retry_seconds)
    print(f"take-over of {len(names)} leases after a death: {time.monotonic() - died - retry_seconds:.1f} s")


def holder(name: str, names: list[str], api: KubernetesApi, timings: LeaseTimings) -> LeaseHolder:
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
