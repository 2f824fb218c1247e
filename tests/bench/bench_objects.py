"""`etcd-dr objects list` of a snapshot, beside what people do instead: restore it, start an etcd on it, and count its keys.

300 MB of Kubernetes objects, nine kinds in 200 namespaces, as many objects of each. Both are whole processes from start to exit,
side by side in each round; the file is in the page cache. The other way has no kinds and no groups, only the words of keys.

Targets on a quiet machine: 2 s, and 60 MB of private memory.

`--many` runs each form of the list once on 600,000 small objects that were never compacted, each alone in its folder of keys: so
the summary is as long as the whole list. Target: 200 MB. YAML needs no more, but takes minutes.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_objects.py [--rounds 5] [--many] [--smallest]
"""

from __future__ import annotations

import argparse
import compileall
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

from bench.bench_boltdb import PACKAGE
from bench.etcd_files import BENCH_DIRECTORY, Shape, snapshot_file
from bench.private_memory import PrivateMemory
from bench.processor_time import cpu_of_children
from etcd_dr.adapters.programs import free_ports, start_child
from etcd_dr.boltdb.extending import extend_database, truncate_after_pages
from etcd_dr.boltdb.records import NewRecords
from etcd_dr.domain.changes.payload import PayloadWriter, parse_payload
from etcd_dr.domain.protobuf import encode_field
from real.peers.local_cluster import EtcdBinaries, preferred_etcd_binaries

SECONDS_TARGET, MEMORY_TARGET_MB = 2.0, 60
MANY_TARGET_MB = 200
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
class KubernetesShape(Shape):
    """Objects in the envelope that the API server writes, with random bytes for what they say."""

    namespaces: int = 200

    def key(self, number: int) -> bytes:
        folder, _, _ = _KINDS[number % len(_KINDS)]
        return b"/registry/%s/namespace-%03d/object-%08d" % (folder.encode(), number % self.namespaces, number)

    def value(self, randomness: random.Random, number: int) -> bytes:
        _, version, kind = _KINDS[number % len(_KINDS)]
        metadata = encode_field(1, f"object-{number:08d}") + encode_field(
            3, f"namespace-{number % self.namespaces:03d}"
        )
        body = encode_field(1, metadata) + encode_field(2, randomness.randbytes(self.value_bytes))
        return b"k8s\0" + encode_field(1, encode_field(1, version) + encode_field(2, kind)) + encode_field(2, body)


OBJECTS = KubernetesShape("objects-300MB", 74_000, 3_500)
MANY = KubernetesShape("objects-600k", 600_000, 130, namespaces=100_000)
SMALLEST = KubernetesShape("objects-smallest", 200, 1_000)


@dataclass(frozen=True, slots=True)
class Run:
    seconds: float
    cpu_seconds: float


def measured(command: list[str]) -> Run:
    cpu, begun = cpu_of_children(), time.perf_counter()
    subprocess.run(command, stdout=subprocess.DEVNULL, check=True)
    return Run(time.perf_counter() - begun, cpu_of_children() - cpu)


def by_hand(file: Path, tools: EtcdBinaries) -> Run:
    """Restore the snapshot, start an etcd on it, and count its keys. What it wrote is on the disk afterwards."""
    cpu, begun = cpu_of_children(), time.perf_counter()
    with tempfile.TemporaryDirectory(prefix="etcd-dr-bench-") as scratch:
        data = f"{scratch}/data"
        subprocess.run(
            [str(tools.etcdutl), "snapshot", "restore", str(file), "--data-dir", data], capture_output=True, check=True
        )
        client, peer = free_ports(2)
        url = f"http://127.0.0.1:{client}"
        listens = [
            f"--listen-client-urls={url}",
            f"--advertise-client-urls={url}",
            f"--listen-peer-urls=http://127.0.0.1:{peer}",
        ]
        process = start_child([tools.etcd, f"--data-dir={data}", *listens], log=Path(scratch) / "log")
        try:
            get = f"until {tools.etcdctl} --endpoints {url} endpoint health >/dev/null 2>&1; do :; done; "
            get += f"{tools.etcdctl} --endpoints {url} get '' --prefix --keys-only | grep . | {_COUNT}"
            subprocess.run(["sh", "-c", get], stdout=subprocess.DEVNULL, check=True)
        finally:
            process.terminate()
            process.wait()
    run = Run(time.perf_counter() - begun, cpu_of_children() - cpu)
    os.sync()  # or the next one would wait for it
    return run


def written_behind(base: Path, shape: KubernetesShape) -> Path:
    """Return a database with these objects behind those of a small one: through etcd it would take minutes."""
    target, making = BENCH_DIRECTORY / f"{shape.name}-behind.db", BENCH_DIRECTORY / ".making-behind.db"
    if not target.exists():
        payload, randomness, first = PayloadWriter(), random.Random(shape.name), 1000
        for number in range(shape.key_count):
            said = (shape.key(number), first + number, first + number, 1, shape.value(randomness, number))
            record = b"".join(encode_field(*field) for field in enumerate(said, 1))
            payload.add_revision([encode_field(2, record)], received_ms=0)
        truncate_after_pages(shutil.copyfile(base, making))
        with NewRecords(BENCH_DIRECTORY) as records:
            records.add(parse_payload(payload.payload(), first))
            records.seal()
            extend_database(making, records)
        making.rename(target)
    return target


def list_many(command: list[str], forms: list[str]) -> None:
    print("\n| list of many objects | CPU s | private MB | of the target |\n|---|---|---|---|")
    for form in forms:
        cpu, process = cpu_of_children(), subprocess.Popen([*command, *form.split()], stdout=subprocess.DEVNULL)
        with PrivateMemory(process.pid) as memory:
            if process.wait():
                raise SystemExit(f"etcd-dr objects list {form} ended with {process.returncode}")
        private = memory.peak_bytes / 1e6
        print(f"| {form} | {cpu_of_children() - cpu:.1f} | {private:.0f} | {private / MANY_TARGET_MB:.2f} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--smallest", action="store_true", help="one round on a tiny file, to see that all of it runs")
    parser.add_argument("--many", action="store_true", help="the memory for 600,000 objects, and nothing else")
    arguments = parser.parse_args()
    shape, rounds = (SMALLEST, 1) if arguments.smallest else (OBJECTS, arguments.rounds)
    compileall.compile_dir(PACKAGE, quiet=2)  # as an installed package is
    tools = preferred_etcd_binaries(os.environ)
    command = [str(Path(sys.executable).with_name("etcd-dr")), "objects", "list", "--from"]
    if arguments.many or arguments.smallest:
        many = written_behind(snapshot_file(SMALLEST, etcd=tools.etcd.parent), MANY if arguments.many else SMALLEST)
        forms = ["-o table", "-o json", "--kind pods", "-A", "-A -o json"]
        list_many([*command, str(many)], forms if arguments.many else forms[-1:])
        if arguments.many:
            return
    file = snapshot_file(shape, etcd=tools.etcd.parent)
    ours = [*command, str(file)]
    measured(ours)  # the page cache is warm for both
    pairs = [(measured(ours), by_hand(file, tools)) for _ in range(rounds)]
    process = subprocess.Popen(ours, stdout=subprocess.DEVNULL)
    with PrivateMemory(process.pid, every_seconds=0.002, shared_once=True) as memory:
        process.wait()
    seconds, cpu, theirs, their_cpu = (
        statistics.median(values)
        for values in zip(*((a.seconds, a.cpu_seconds, b.seconds, b.cpu_seconds) for a, b in pairs), strict=True)
    )
    private = memory.peak_bytes / 1e6
    print(f"load before: {os.getloadavg()[0]:.1f} on {len(os.sched_getaffinity(0))} processors; medians of {rounds}\n")
    print("| what | seconds | ratio | CPU s | private MB |\n|---|---|---|---|---|")
    print(
        f"| etcd-dr objects list, {file.stat().st_size / 1e6:.0f} MB | {seconds:.2f} | {seconds / theirs:.2f} | {cpu:.2f} | {private:.0f} |"
    )
    print(f"| restore, start, count keys | {theirs:.2f} | 1.00 | {their_cpu:.2f} | |")
    is_met = seconds <= SECONDS_TARGET and private <= MEMORY_TARGET_MB
    print(f"\n{seconds:.2f} s, {private:.0f} MB private: {'met' if is_met else 'MISSED'}")


if __name__ == "__main__":
    main()
