"""Compares `etcd-dr objects list` with restoring the snapshot, starting etcd and counting its keys.

The snapshot has 300 MB of Kubernetes objects, evenly divided among nine kinds and 200 namespaces. It is in the page
cache. Each round times both methods from start to exit. The baseline sees only key paths, not kinds or API groups.

`--many` runs each variant of the command once on 600,000 small objects that were never compacted. Each object has its
own key prefix, so the summary is as long as the full list. YAML output needs no more memory, but takes minutes.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_objects.py [--rounds 5] [--many] [--smallest]
"""

from __future__ import annotations

import argparse
import os
import random
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

from bench.etcd_files import BENCH_DIRECTORY, Dataset, snapshot_file
from bench.private_memory import PrivateMemory
from bench.processor_time import child_cpu_seconds
from bench.programs import precompile
from bench.rounds import format_ratio
from etcd_dr.adapters.programs import free_ports, start_child
from etcd_dr.boltdb.extending import extend_database
from etcd_dr.boltdb.records import NewRecords
from etcd_dr.boltdb.transactions import truncate_after_pages
from etcd_dr.domain.changes.payload import PayloadWriter, parse_payload
from etcd_dr.domain.protobuf import encode_field
from real.peers.local_cluster import EtcdBinaries, preferred_etcd_binaries

_KINDS = (
    ("pods", "v1", "Pod"),
    ("configmaps", "v1", "ConfigMap"),
    ("secrets", "v1", "Secret"),
    ("deployments", "apps/v1", "Deployment"),
    ("replicasets", "apps/v1", "ReplicaSet"),
    ("services/specs", "v1", "Service"),
    ("serviceaccounts", "v1", "ServiceAccount"),
    ("jobs", "batch/v1", "Job"),
    ("persistentvolumeclaims", "v1", "PersistentVolumeClaim"),
)
_COUNT = "cut -d/ -f1-4 | sort | uniq -c"


@dataclass(frozen=True, slots=True)
class KubernetesDataset(Dataset):
    """Objects with random content in the API server's protobuf envelope."""

    namespaces: int = 200

    def key(self, number: int) -> bytes:
        folder, _, _ = _KINDS[number % len(_KINDS)]
        return b"/registry/%s/namespace-%03d/object-%08d" % (folder.encode(), number % self.namespaces, number)

    def value(self, generator: random.Random, number: int) -> bytes:
        _, version, kind = _KINDS[number % len(_KINDS)]
        metadata = encode_field(1, f"object-{number:08d}") + encode_field(
            3, f"namespace-{number % self.namespaces:03d}"
        )
        body = encode_field(1, metadata) + encode_field(2, generator.randbytes(self.value_bytes))
        return b"k8s\0" + encode_field(1, encode_field(1, version) + encode_field(2, kind)) + encode_field(2, body)


OBJECTS = KubernetesDataset("objects-300MB", 74_000, 3_500)
MANY = KubernetesDataset("objects-600k", 600_000, 130, namespaces=100_000)
SMALLEST = KubernetesDataset("objects-smallest", 200, 1_000)


@dataclass(frozen=True, slots=True)
class Run:
    seconds: float
    cpu_seconds: float


def measure(command: list[str]) -> Run:
    cpu = child_cpu_seconds()
    started = time.perf_counter()
    subprocess.run(command, stdout=subprocess.DEVNULL, check=True)
    return Run(time.perf_counter() - started, child_cpu_seconds() - cpu)


def measure_baseline(file: Path, tools: EtcdBinaries) -> Run:
    """Restore the snapshot, start etcd and count its keys."""
    cpu = child_cpu_seconds()
    started = time.perf_counter()
    with tempfile.TemporaryDirectory(prefix="etcd-dr-bench-") as scratch:
        data = f"{scratch}/data"
        subprocess.run(
            [str(tools.etcdutl), "snapshot", "restore", str(file), "--data-dir", data], capture_output=True, check=True
        )
        client, peer = free_ports(2)
        url = f"http://127.0.0.1:{client}"
        url_flags = [
            f"--listen-client-urls={url}",
            f"--advertise-client-urls={url}",
            f"--listen-peer-urls=http://127.0.0.1:{peer}",
        ]
        process = start_child([tools.etcd, f"--data-dir={data}", *url_flags], log=Path(scratch) / "log")
        try:
            get = f"until {tools.etcdctl} --endpoints {url} endpoint health >/dev/null 2>&1; do :; done; "
            get += f"{tools.etcdctl} --endpoints {url} get '' --prefix --keys-only | grep . | {_COUNT}"
            subprocess.run(["sh", "-c", get], stdout=subprocess.DEVNULL, check=True)
        finally:
            process.terminate()
            process.wait()
    run = Run(time.perf_counter() - started, child_cpu_seconds() - cpu)
    os.sync()  # Keep the pending writes from slowing down the next run.
    return run


def append_objects(base: Path, dataset: KubernetesDataset) -> Path:
    """Return a copy of `base` with the objects appended. Writing them through etcd would take minutes."""
    target = BENCH_DIRECTORY / f"{dataset.name}-appended.db"
    staging = BENCH_DIRECTORY / ".staging-appended.db"
    if not target.exists():
        payload = PayloadWriter()
        generator = random.Random(dataset.name)
        first = 1000
        for number in range(dataset.key_count):
            fields = (dataset.key(number), first + number, first + number, 1, dataset.value(generator, number))
            record = b"".join(encode_field(*field) for field in enumerate(fields, 1))
            payload.add_revision([encode_field(2, record)], received_ms=0)
        truncate_after_pages(shutil.copyfile(base, staging))
        with NewRecords(BENCH_DIRECTORY) as records:
            records.add(parse_payload(payload.payload(), first))
            records.seal()
            extend_database(staging, records)
        staging.rename(target)
    return target


def list_many(command: list[str], variants: list[list[str]]) -> None:
    print("\n| objects list flags | CPU s | private MB |\n|---|---|---|")
    for flags in variants:
        cpu = child_cpu_seconds()
        process = subprocess.Popen([*command, *flags], stdout=subprocess.DEVNULL)
        with PrivateMemory(process.pid) as memory:
            if process.wait():
                raise SystemExit(f"etcd-dr objects list {' '.join(flags)} failed with status {process.returncode}")
        private = memory.peak_bytes / 1e6
        print(f"| {' '.join(flags)} | {child_cpu_seconds() - cpu:.1f} | {private:.0f} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--smallest", action="store_true", help="run one round with a tiny database as a smoke test")
    parser.add_argument("--many", action="store_true", help="measure only the memory use for 600,000 objects")
    options = parser.parse_args()
    dataset = SMALLEST if options.smallest else OBJECTS
    rounds = 1 if options.smallest else options.rounds
    precompile()
    tools = preferred_etcd_binaries(os.environ)
    command = [str(Path(sys.executable).with_name("etcd-dr")), "objects", "list", "--from"]
    if options.many or options.smallest:
        many = append_objects(snapshot_file(SMALLEST, etcd=tools.etcd.parent), MANY if options.many else SMALLEST)
        variants = [["-o", "table"], ["-o", "json"], ["--kind", "pods"], ["-A"], ["-A", "-o", "json"]]
        list_many([*command, str(many)], variants if options.many else variants[-1:])
        if options.many:
            return
    file = snapshot_file(dataset, etcd=tools.etcd.parent)
    list_command = [*command, str(file)]
    measure(list_command)  # Warm the page cache.
    pairs = [(measure(list_command), measure_baseline(file, tools)) for _ in range(rounds)]
    process = subprocess.Popen(list_command, stdout=subprocess.DEVNULL)
    with PrivateMemory(process.pid, every_seconds=0.002, shared_once=True) as memory:
        process.wait()
    seconds = statistics.median(run.seconds for run, _ in pairs)
    cpu = statistics.median(run.cpu_seconds for run, _ in pairs)
    baseline_seconds = statistics.median(baseline.seconds for _, baseline in pairs)
    baseline_cpu = statistics.median(baseline.cpu_seconds for _, baseline in pairs)
    ratio = format_ratio((run.seconds for run, _ in pairs), (baseline.seconds for _, baseline in pairs))
    megabytes = file.stat().st_size / 1e6
    private = memory.peak_bytes / 1e6
    print(f"load average: {os.getloadavg()[0]:.1f} on {len(os.sched_getaffinity(0))} CPUs; rounds: {rounds}\n")
    print("| method | seconds | ratio | CPU s | private MB |\n|---|---|---|---|---|")
    print(f"| etcd-dr objects list, {megabytes:.0f} MB | {seconds:.2f} | {ratio} | {cpu:.2f} | {private:.0f} |")
    print(f"| restore, start, count keys | {baseline_seconds:.2f} | 1.00 | {baseline_cpu:.2f} | |")


if __name__ == "__main__":
    main()
