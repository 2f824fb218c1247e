"""Runs the operator at an accelerated schedule, and shows whether its memory, threads or open files increase.

Three members with a 12 MB database receive five writes per second. The operator stores encrypted snapshots and the
change log in S3, copies them to a directory, and prunes both stores. Every job runs far more often than by default:

| Job | Interval | Default |
| --- | ---: | ---: |
| Snapshot | 1 min | 1 h in the Helm chart |
| Drill | 5 min | Never |
| Change log segment | 1 s | 10 s |
| Health check | 2 s | 30 s |
| Key count | 5 s | 1 min |
| Listing of the stores | 10 s | 5 min |
| Metrics scrape and status page request | 2 s | |

The table divides the run into periods. Memory is the median of the samples in a period, so that the buffers of a
running snapshot do not hide a trend. The growth is the slope of the private memory in the second half of the run.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_soak.py [--minutes 20] [--program FILE] [--smallest]
"""

from __future__ import annotations

import argparse
import itertools
import os
import statistics
import sys
import tempfile
import time
import urllib.request
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psutil
import pyrage

from bench.programs import PROGRAM
from bench.s3_store import s3_store
from etcd_dr.adapters.programs import free_ports
from real.operator_process import OperatorUnderTest
from real.peers.local_cluster import ClusterSettings, LocalCluster, preferred_etcd_binaries
from real.peers.weed import WeedS3

KEYS = 1200
VALUE_BYTES = 6000
WRITES_PER_SECOND = 5
WRITES_PER_SAMPLE = 10
RETAINED_REVISIONS = 300
PERIODS = 8
COUNTED_EVENTS = ("snapshot.committed", "drill.finished", "health.checked")


@dataclass(frozen=True, slots=True)
class Sample:
    minute: float
    private_bytes: int
    resident_bytes: int
    threads: int
    open_files: int


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=float, default=20)
    parser.add_argument("--program", type=Path, default=PROGRAM, help="run this installation of etcd-dr")
    parser.add_argument("--smallest", action="store_true", help="run for 20 seconds as a smoke test")
    options = parser.parse_args()
    binaries = preferred_etcd_binaries(os.environ)
    with (
        tempfile.TemporaryDirectory(prefix="etcd-dr-soak-") as directory,
        WeedS3(Path(directory) / "weed") as s3,
        LocalCluster(Path(directory) / "etcd", binaries=binaries, settings=ClusterSettings(size=3)) as cluster,
    ):
        with cluster.gateway() as gateway:
            for number in range(KEYS):
                gateway.put_with_retries(key_name(number), os.urandom(VALUE_BYTES))
        config = configuration(Path(directory), cluster, s3)
        with OperatorUnderTest(Path(directory), config, program=options.program) as operator:
            minutes = 1 / 3 if options.smallest else options.minutes
            samples = soak(operator, cluster, config["status_page"]["listen"], minutes=minutes)
            events = operator.events
            status = operator.stop()
    print_report(samples, events)
    print(f"exit status: {status}")


def key_name(number: int) -> bytes:
    return b"/registry/configmaps/default/item-%04d" % (number % KEYS)


def configuration(work: Path, cluster: LocalCluster, s3: WeedS3) -> dict[str, Any]:
    identity = pyrage.x25519.Identity.generate()
    (work / "identity").touch(mode=0o600)
    (work / "identity").write_text(f"{identity}\n")
    (work / "copy").mkdir()
    (work / "scratch").mkdir()
    tls = cluster.client_tls
    return {
        "clusters": [
            {
                "name": "prod",
                "store": "main",
                "copies": [{"store": "copy"}],
                "etcd": {
                    "endpoints": list(cluster.endpoints),
                    "cacert": str(tls.ca),
                    "cert": str(tls.certificate),
                    "key": str(tls.key),
                },
                "schedule": {"cron": "* * * * *"},
                "retention": {"keep_last": 6},
                "drill": {"cron": "*/5 * * * *"},
                "change_log": {"enabled": True, "interval": "1s", "retention": "1h"},
                "health": {"interval": "2s"},
                "mass_deletion": {"interval": "5s"},
            }
        ],
        "stores": [
            {"name": "main", "s3": s3_store(s3, work)},
            {"name": "copy", "directory": {"path": str(work / "copy")}},
        ],
        "encryption": {"recipients": [str(identity.to_public())], "identity_files": [str(work / "identity")]},
        "scratch_dir": str(work / "scratch"),
        "tools": {"directories": [str(cluster.binaries.etcd.parent)]},
        "operator": {"listen": "127.0.0.1:0", "catalog_interval": "10s"},
        "status_page": {"enabled": True, "listen": f"127.0.0.1:{free_ports(1)[0]}"},
    }


def soak(operator: OperatorUnderTest, cluster: LocalCluster, page_address: str, *, minutes: float) -> list[Sample]:
    """Write to the cluster and request the operator's pages, and return a sample for every two seconds."""
    operator.wait_for_event("operator.started")
    urls = [
        f"http://{operator.of('operator.started')[0]['listen']}/metrics",
        f"http://{page_address}/",
        f"http://{page_address}/clusters/prod",
    ]
    process = psutil.Process(operator.process.pid)
    samples = []
    started = time.monotonic()
    with cluster.gateway() as gateway:
        for number in itertools.count(1):
            time.sleep(max(0, started + number / WRITES_PER_SECOND - time.monotonic()))
            revision = gateway.put_with_retries(key_name(number), os.urandom(VALUE_BYTES))
            if number % RETAINED_REVISIONS == 0:
                gateway.call_with_retries("/v3/kv/compaction", {"revision": revision - RETAINED_REVISIONS})
            if number % WRITES_PER_SAMPLE:
                continue
            for url in urls:
                with urllib.request.urlopen(url, timeout=60) as response:
                    response.read()
            samples.append(take_sample(process, minute=(time.monotonic() - started) / 60))
            if len(samples) % 30 == 0:
                print(samples[-1], file=sys.stderr, flush=True)
            if samples[-1].minute >= minutes:
                break
    return samples


def take_sample(process: psutil.Process, *, minute: float) -> Sample:
    memory = process.memory_info()
    return Sample(minute, memory.rss - memory.shared, memory.rss, process.num_threads(), process.num_fds())


def print_report(samples: Sequence[Sample], events: Sequence[dict[str, object]]) -> None:
    print("| until minute | private MB | highest private MB | resident MB | threads | open files |")
    print("| ---: | ---: | ---: | ---: | ---: | ---: |")
    for _, numbered in itertools.groupby(enumerate(samples), key=lambda item: item[0] * PERIODS // len(samples)):
        period = [sample for _, sample in numbered]
        print(
            f"| {period[-1].minute:.0f} "
            f"| {statistics.median(sample.private_bytes for sample in period) / 1e6:.1f} "
            f"| {max(sample.private_bytes for sample in period) / 1e6:.1f} "
            f"| {statistics.median(sample.resident_bytes for sample in period) / 1e6:.1f} "
            f"| {statistics.median(sample.threads for sample in period):.0f} "
            f"| {statistics.median(sample.open_files for sample in period):.0f} |"
        )
    second_half = samples[len(samples) // 2 :]
    trend = statistics.linear_regression(
        [sample.minute for sample in second_half], [sample.private_bytes for sample in second_half]
    )
    print(f"\ngrowth in the second half: {trend.slope * 60 / 1e6:+.1f} MB per hour")
    counts = Counter(event["event"] for event in events)
    print(", ".join(f"{counts[name]} {name}" for name in COUNTED_EVENTS))
    print(f"errors: {dict(Counter(event['event'] for event in events if event['level'] == 'error'))}")


if __name__ == "__main__":
    main()
