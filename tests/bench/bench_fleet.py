"""Measures one operator with 50 real single-member clusters, each with mutual TLS and 300 keys.

For each cluster, the operator saves a snapshot to a directory every minute, and runs a health check and a key count
every 15 seconds. After a warm-up of at least one minute, the script measures:

- Health checks: the number completed, their duration and the interval between them.
- Snapshots: the number committed and missed, and the delay after their scheduled time.
- The operator process: CPU time, private memory, threads and scrape duration.

`--hanging N` pauses N clusters with SIGSTOP after the warm-up, which must not affect the other clusters. `--smallest`
checks two clusters every second, and exits as soon as it has measurements for both.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_fleet.py [--clusters 50] [--minutes 4] [--hanging 0]
        [--smallest]
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import json
import math
import os
import signal
import statistics
import sys
import tempfile
import time
import urllib.request
from collections import defaultdict
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import psutil
import yaml

from etcd_dr.adapters.programs import start_child
from real.peers.local_cluster import ClusterSettings, EtcdBinaries, LocalCluster, preferred_etcd_binaries, to_base64
from real.peers.s3_server import wait_until

KEYS = 300
ROUND_SECONDS = 15
SAMPLE_SECONDS = 5.0
WARM_UP = timedelta(minutes=1)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--clusters", type=int, default=50)
    parser.add_argument("--minutes", type=int, default=4, help="measure for this long after the warm-up")
    parser.add_argument("--hanging", type=int, default=0)
    parser.add_argument("--workers", type=int, default=2, help="set operator.snapshot_workers")
    parser.add_argument("--smallest", action="store_true", help="run two clusters for a few seconds as a smoke test")
    options = parser.parse_args()
    if options.smallest:
        options.clusters = 2
        options.minutes = 0
        options.hanging = 0
    round_seconds = 1 if options.smallest else ROUND_SECONDS
    with tempfile.TemporaryDirectory(prefix="etcd-dr-fleet-") as directory, contextlib.ExitStack() as stack:
        work = Path(directory)
        clusters = start_fleet(work, options.clusters, preferred_etcd_binaries(os.environ), stack)
        config = fleet_config(clusters, work, workers=options.workers, round_seconds=round_seconds)
        measurements = measure_operator(work, config, clusters, minutes=options.minutes, hanging=options.hanging)
        print_report(measurements, options.clusters, hanging=options.hanging, round_seconds=round_seconds)


def start_fleet(work: Path, count: int, binaries: EtcdBinaries, stack: contextlib.ExitStack) -> list[LocalCluster]:
    """Start the clusters, four at a time. Closing `stack` stops them."""

    def start(number: int) -> LocalCluster:
        cluster = LocalCluster(
            work / f"c{number:02}",
            binaries=binaries,
            settings=ClusterSettings(size=1, heartbeat_milliseconds=500, election_milliseconds=2500),
        )
        stack.callback(cluster.kill)
        cluster.__enter__()
        puts = [
            {"requestPut": {"key": to_base64(b"/registry/pods/%04d" % n), "value": to_base64(os.urandom(512))}}
            for n in range(KEYS)
        ]
        with cluster.gateway() as gateway:
            for first in range(0, KEYS, 100):
                gateway.call("/v3/kv/txn", {"success": puts[first : first + 100]})
        return cluster

    started = time.monotonic()
    with ThreadPoolExecutor(4) as pool:
        clusters = list(pool.map(start, range(count)))
    print(f"{count} members of etcd {binaries.version} started in {time.monotonic() - started:.0f} s", flush=True)
    return clusters


def fleet_config(clusters: Sequence[LocalCluster], work: Path, *, workers: int, round_seconds: int) -> dict[str, Any]:
    (work / "store").mkdir()
    (work / "scratch").mkdir()
    return {
        "clusters": [
            {
                "name": cluster.directory.name,
                "store": "main",
                "etcd": {
                    "endpoints": list(cluster.endpoints),
                    "cacert": str(cluster.client_tls.ca),
                    "cert": str(cluster.client_tls.certificate),
                    "key": str(cluster.client_tls.key),
                },
                "schedule": {"cron": "* * * * *"},
                "retention": {"keep_last": 5},
                "health": {"interval": f"{round_seconds}s"},
                "mass_deletion": {"interval": f"{round_seconds}s"},
                "objectives": {"rpo": "3m"},
            }
            for cluster in clusters
        ],
        "stores": [{"name": "main", "directory": {"path": str(work / "store")}}],
        "encryption": {"enabled": False},
        "scratch_dir": str(work / "scratch"),
        "operator": {"listen": "127.0.0.1:0", "catalog_interval": "1m", "snapshot_workers": workers},
    }


@dataclass(slots=True)
class Measurements:
    """The measurements between `since` and `until`, and the operator's log lines."""

    since: datetime
    until: datetime
    lines: list[dict[str, Any]]
    cpu_seconds: float
    etcd_cpu_seconds: float
    peak_private_bytes: int
    peak_threads: int
    scrapes: list[float] = field(default_factory=list)
    scrape_bytes: int = 0
    clean_stop: bool = False
    hanging: frozenset[str] = frozenset()

    def events(self, event: str) -> Iterator[dict[str, Any]]:
        """Yield the log lines for an event during the measurement, excluding paused clusters."""
        for line in self.lines:
            at = datetime.fromisoformat(line["timestamp"])
            if line["event"] == event and self.since <= at < self.until and line.get("cluster") not in self.hanging:
                yield line | {"at": at}


def measure_operator(
    work: Path, config: dict[str, Any], clusters: Sequence[LocalCluster], *, minutes: int, hanging: int
) -> Measurements:
    """Run and measure the operator. If `minutes` is 0, skip the warm-up and stop after the first measurements."""
    file = work / "etcd-dr.yaml"
    log = work / "operator.log"
    file.write_text(yaml.safe_dump(config))
    start = datetime.now(UTC).replace(microsecond=0)  # Snapshot IDs have a resolution of one second.
    command = Path(sys.executable).with_name("etcd-dr")
    operator = start_child([command, "operator", "--config", file], log=log)
    process = psutil.Process(operator.pid)
    members = [psutil.Process(cluster.members[0].pid) for cluster in clusters[hanging:]]
    try:
        if minutes:
            start = (datetime.now(UTC) + WARM_UP).replace(second=0, microsecond=0) + timedelta(minutes=1)
            time.sleep((start - datetime.now(UTC)).total_seconds())
        for cluster in clusters[:hanging]:
            cluster.members[0].pause()
        end = start + timedelta(minutes=minutes)
        cpu = process_cpu_seconds(process)
        etcd_cpu = sum(map(process_cpu_seconds, members))
        measurements = Measurements(
            start, end, [], 0.0, 0.0, 0, 0, hanging=frozenset(c.directory.name for c in clusters[:hanging])
        )
        while datetime.now(UTC) < end:
            time.sleep(SAMPLE_SECONDS)
            sample(process, measurements, listen_address(log))
        if not minutes:
            wait_until(lambda: has_measurements(log, len(members)), process=operator, log=log, deadline_seconds=120)
            sample(process, measurements, listen_address(log))
            measurements.until = datetime.now(UTC)
        measurements.cpu_seconds = process_cpu_seconds(process) - cpu
        measurements.etcd_cpu_seconds = sum(map(process_cpu_seconds, members)) - etcd_cpu
        if minutes:
            time.sleep(20)  # Wait for the snapshots of the last slot.
        operator.send_signal(signal.SIGTERM)
        measurements.clean_stop = operator.wait(timeout=40) == 0
    finally:
        if operator.poll() is None:
            operator.kill()
            operator.wait()
    measurements.lines = [json.loads(line) for line in log.read_text().splitlines()]
    return measurements


def has_measurements(log: Path, clusters: int) -> bool:
    """Return whether every cluster has a snapshot, and at least one cluster has had two health checks."""
    text = log.read_text()
    return text.count('"snapshot.committed"') >= clusters and text.count('"health.checked"') > clusters


def process_cpu_seconds(process: psutil.Process) -> float:
    times = process.cpu_times()
    return float(times.user + times.system)


def listen_address(log: Path) -> str:
    started = next(line for line in log.read_text().splitlines() if '"operator.started"' in line)
    return str(json.loads(started)["listen"])


def sample(process: psutil.Process, measurements: Measurements, listen: str) -> None:
    memory = process.memory_info()
    measurements.peak_private_bytes = max(measurements.peak_private_bytes, memory.rss - memory.shared)
    measurements.peak_threads = max(measurements.peak_threads, process.num_threads())
    started = time.perf_counter()
    with urllib.request.urlopen(f"http://{listen}/metrics", timeout=30) as response:
        measurements.scrape_bytes = len(response.read())
    measurements.scrapes.append(time.perf_counter() - started)


def print_report(measurements: Measurements, clusters: int, *, hanging: int, round_seconds: int) -> None:
    alive = clusters - hanging
    seconds = (measurements.until - measurements.since).total_seconds()
    rounds = list(measurements.events("health.checked"))
    gaps = [gap for timestamps in by_cluster(rounds).values() for gap in intervals_between(timestamps)]
    delays, missed = snapshot_delays(measurements, alive)
    failures = [
        line
        for line in measurements.lines
        if line["event"].endswith(".failed")
        and line.get("cluster") not in measurements.hanging
        and line.get("error_code") != "cancelled"  # Shutting down cancels running jobs.
    ]
    print(f"\n{alive} of {clusters} clusters responding, {seconds:.0f} s, load {os.getloadavg()[0]:.1f} at the end")
    print(f"health checks        {len(rounds)} of {alive * seconds / round_seconds:.0f} due")
    print(f"  duration           {format_distribution([line['duration_seconds'] for line in rounds])}")
    print(f"  interval           {format_distribution(gaps)}")
    print(f"snapshots            {len(delays)} committed, {missed} slots missed")
    print(f"  delay              {format_distribution(delays)}")
    print(
        f"  duration           {format_distribution([line['duration_seconds'] for line in measurements.events('snapshot.committed')])}"
    )
    print(
        f"operator             {measurements.cpu_seconds / seconds:.0%} of one CPU, {measurements.peak_private_bytes / 1e6:.0f} MB private, {measurements.peak_threads} threads"
    )
    print(f"etcd members         {measurements.etcd_cpu_seconds / seconds:.0%} of one CPU")
    print(f"scrapes              {format_distribution(measurements.scrapes)}, {measurements.scrape_bytes / 1e3:.0f} kB")
    print(f"errors               {len(failures)} {sorted({line.get('error_code', '') for line in failures})}")
    print(f"stopped cleanly      {measurements.clean_stop}")


def by_cluster(lines: Sequence[dict[str, Any]]) -> dict[str, list[datetime]]:
    timestamps: defaultdict[str, list[datetime]] = defaultdict(list)
    for line in lines:
        timestamps[line["cluster"]].append(line["at"])
    return timestamps


def intervals_between(timestamps: Sequence[datetime]) -> list[float]:
    ordered = sorted(timestamps)
    return [(later - earlier).total_seconds() for earlier, later in itertools.pairwise(ordered)]


def snapshot_delays(measurements: Measurements, alive: int) -> tuple[list[float], int]:
    """Return the seconds from each slot to the commit of its snapshot, and the number of missed slots."""
    minutes = math.ceil((measurements.until - measurements.since).total_seconds() / 60)
    first: dict[tuple[str, int], float] = {}
    for line in measurements.lines:
        if line["event"] != "snapshot.committed" or line["cluster"] in measurements.hanging:
            continue
        at = datetime.fromisoformat(line["timestamp"])
        taken_at = datetime.strptime(line["snapshot_id"][:16], "%Y%m%dT%H%M%SZ").replace(tzinfo=UTC)
        slot = int((taken_at - measurements.since).total_seconds() // 60)
        if 0 <= slot < minutes:
            first.setdefault((line["cluster"], slot), (at - measurements.since).total_seconds() - 60 * slot)
    return list(first.values()), alive * minutes - len(first)


def format_distribution(values: Sequence[float]) -> str:
    """Format the median, 99th percentile and maximum of durations in seconds."""
    if not values:
        return "none"
    ordered = sorted(values)
    p99 = ordered[min(len(ordered) - 1, int(0.99 * len(ordered)))]
    return f"median {statistics.median(ordered):.3f} s, p99 {p99:.3f} s, max {ordered[-1]:.3f} s"


if __name__ == "__main__":
    main()
