"""Compares fetching a point in time one hour after a snapshot with fetching only the snapshot.

The hour has a million changes, as in a large Kubernetes cluster. 80% renew one of 3,000 leases, and the rest update or
create pods. They are stored in 360 encrypted, unsigned segments of ten seconds each. The store and the output file are
on the same disk, so no network is involved. The two commands alternate, and the table shows medians.

etcd-dr reads the changes while it fetches the snapshot. It cannot start the SHA-256 checksum until all pages are laid
out, because the first two pages record the file's size. Writing and examining the pages run in parallel with hashing.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_restore_points.py [--rounds 3] [--smallest]
"""

from __future__ import annotations

import argparse
import os
import random
import shutil
import statistics
import subprocess
import sys
import time
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import islice
from pathlib import Path

import pyrage

from bench.etcd_files import BENCH_DIRECTORY, SMALLEST, Dataset, snapshot_file
from bench.kubernetes_values import pod_value
from bench.live_etcd import serve_snapshot
from bench.private_memory import PrivateMemory
from bench.processor_time import child_cpu_seconds
from etcd_dr import boltdb
from etcd_dr.adapters.codec.age import parse_recipients, read_identity_files
from etcd_dr.adapters.codec.envelope import EnvelopeDecoder, EnvelopeEncoder
from etcd_dr.adapters.context import CancellationSwitch, SystemClock, SystemTokens
from etcd_dr.adapters.local_files import AtomicFileSink
from etcd_dr.adapters.scratch import DirectoryScratch
from etcd_dr.adapters.stores.directory import DirectoryObjectStore
from etcd_dr.config.stores.directory import DirectorySection
from etcd_dr.domain.changes.payload import PayloadWriter
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.protobuf import encode_field
from etcd_dr.ports.context import Context
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.changes.store import RecordedBatch, store_segment
from etcd_dr.workflows.external_backups.import_file import ImportRequest, import_file
from etcd_dr.workflows.snapshots.catalog import read_catalog
from fakes.events import RecordingEvents, RecordingProgress
from fakes.toolset import FakeToolset
from real.peers.local_cluster import EtcdBinaries, preferred_etcd_binaries

LAYOUT = ClusterLayout(prefix="", cluster="bench")
DATASET = Dataset("950k-pods", 950_000, 1024, make_value=pod_value)
_LEASES = 3000
_SEGMENTS = 360
_TAKEN_AT = datetime(2026, 8, 20, 3, tzinfo=UTC)


@dataclass(frozen=True, slots=True)
class Run:
    wall_seconds: float
    cpu_seconds: float
    private_bytes: int
    file_bytes: int


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--smallest", action="store_true", help="run one round with a tiny database as a smoke test")
    options = parser.parse_args()
    dataset = SMALLEST if options.smallest else DATASET
    changes = 2000 if options.smallest else 1_000_000
    rounds = 1 if options.smallest else options.rounds
    directory = BENCH_DIRECTORY / f"moments-{dataset.name}"
    if not directory.exists():
        create_store(directory, dataset, changes, preferred_etcd_binaries(os.environ))
    last = read_change_log(toolset(directory).archive).spans[-1].last
    snapshot_runs = []
    replay_runs = []
    for _ in range(rounds):
        snapshot_runs.append(measure(directory, "latest"))
        replay_runs.append(measure(directory, "--at-revision", str(last)))
        print(snapshot_runs[-1], replay_runs[-1], file=sys.stderr)
    print_table(snapshot_runs, replay_runs, changes)
    return 0


def measure(directory: Path, *arguments: str | Path) -> Run:
    """Run `etcd-dr snapshot download`."""
    target = directory / "fetched.db"
    target.unlink(missing_ok=True)
    program = Path(sys.executable).with_name("etcd-dr")
    store_flags = ("--store", directory / "store", "--cluster", LAYOUT.cluster)
    command = [
        program,
        *store_flags,
        "snapshot",
        "fetch",
        "--to",
        target,
        "--identity",
        directory / "identity",
        *arguments,
    ]
    cpu_before = child_cpu_seconds()
    started = time.perf_counter()
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
    with PrivateMemory(process.pid) as memory:
        _, stderr = process.communicate()
    if process.returncode:
        raise SystemExit(f"etcd-dr snapshot download failed with status {process.returncode}: {stderr.decode()}")
    run = Run(time.perf_counter() - started, child_cpu_seconds() - cpu_before, memory.peak_bytes, target.stat().st_size)
    target.unlink()
    return run


def toolset(directory: Path) -> FakeToolset:
    identity = directory / "identity"
    recipient = str(pyrage.x25519.Identity.from_str(identity.read_text().strip()).to_public())
    store = DirectoryObjectStore(DirectorySection(path=directory / "store"), clock=SystemClock(), tokens=SystemTokens())
    context = Context(SystemClock(), SystemTokens(), RecordingEvents(), RecordingProgress(), CancellationSwitch())
    return FakeToolset(
        context=context,
        store=store,
        layout=LAYOUT,
        encoder=EnvelopeEncoder(zstd_level=1, recipients=parse_recipients((recipient,))),
        decoder=EnvelopeDecoder(read_identity_files([identity])),
        files=AtomicFileSink(),
        scratch=DirectoryScratch(directory / "scratch"),
    )


def create_store(directory: Path, dataset: Dataset, changes: int, binaries: EtcdBinaries) -> None:
    """Store a snapshot of a compacted cluster, followed by an hour of changes."""
    staging = directory.with_name(f".staging-{directory.name}")
    shutil.rmtree(staging, ignore_errors=True)
    for name in ("store", "scratch"):
        (staging / name).mkdir(parents=True)
    (staging / "identity").write_text(f"{pyrage.x25519.Identity.generate()}\n")
    compacted = staging / "compacted.db"
    save_compacted(dataset, compacted, binaries)
    dependencies = toolset(staging)
    request = ImportRequest(taken_by="bench", taken_at=_TAKEN_AT)
    snapshot = import_file(compacted, request, read_catalog(dependencies.archive), dependencies=dependencies).snapshot
    workload = Workload(newest_keys(compacted), snapshot.manifest.database.revision)
    at = snapshot.taken_at
    first = workload.revision + 1
    previous = None
    for _ in range(_SEGMENTS):
        until = at + timedelta(seconds=10)
        payload = PayloadWriter()
        for _ in range(changes // _SEGMENTS):
            payload.add_revision([workload.next_event()], received_ms=int(at.timestamp() * 1000))
        recorded = RecordedBatch(first, workload.revision, at, until, payload.changes, payload.payload(), "")
        _, previous = store_segment(
            dependencies.archive, snapshot.id, recorded, encoder=dependencies.encoder, previous=previous
        )
        at = until
        first = workload.revision + 1
    compacted.unlink()
    staging.rename(directory)


def newest_keys(path: Path) -> dict[bytes, tuple[int, int]]:
    """Return the create revision and version of the newest keys. A compacted database has one record for each key."""
    newest = (KeyVersion.parse(record) for _, record in islice(boltdb.newest_records(path), 200_000))
    return {record.key: (record.create_revision, record.version) for record in newest}


def save_compacted(dataset: Dataset, target: Path, binaries: EtcdBinaries) -> None:
    """Write the node leases, compact the cluster and save a snapshot."""
    with serve_snapshot(snapshot_file(dataset, etcd=binaries.etcd.parent), binaries) as etcd:

        def run(*arguments: str | Path, stdin: str | None = None) -> str:
            command = [binaries.etcdctl, *etcd.etcdctl_flags, *arguments]
            environ = {**os.environ, "ETCDCTL_API": "3"}
            return subprocess.run(command, check=True, capture_output=True, text=True, env=environ, input=stdin).stdout

        for _ in range(2):
            for start in range(0, _LEASES, 100):
                puts = "".join(
                    f"put {lease_key(number).decode()} {'x' * 440}\n" for number in range(start, start + 100)
                )
                run("txn", stdin=f"\n{puts}\n\n")
        revision = run("get", "none", "-w", "fields").partition('"Revision" : ')[2].split()[0]
        run("compact", revision, "--physical")
        run("snapshot", "save", target)


def lease_key(number: int) -> bytes:
    return b"/registry/leases/kube-node-lease/node-%05d.example" % number


class Workload:
    """Generates the watch events that etcd would send for a Kubernetes cluster."""

    def __init__(self, keys: dict[bytes, tuple[int, int]], revision: int) -> None:
        self._random = random.Random("moments")
        self._keys = keys
        self._pods = [key for key in self._keys if b"/leases/" not in key]
        self.revision = revision

    def next_event(self) -> bytes:
        self.revision += 1
        kind = self._random.random()
        if kind < 0.8:
            key = lease_key(self._random.randrange(_LEASES))
            value = lease_value(self._random)
        elif kind < 0.95:
            key = self._random.choice(self._pods)
            value = pod_value(self._random, 1024)
        else:
            key = b"/registry/pods/new/pod-%d" % self.revision
            value = pod_value(self._random, 1024)
        created, version = self._keys.get(key, (self.revision, 0))
        self._keys[key] = created, version + 1
        numbers = encode_field(2, created) + encode_field(3, self.revision) + encode_field(4, version + 1)
        return encode_field(2, encode_field(1, key) + numbers + encode_field(5, value))


def lease_value(generator: random.Random) -> bytes:
    """Return a lease of about 440 bytes with a random renewal time."""
    return b"k8s\0\n" + b"%06d" % generator.randrange(1_000_000) + b"coordination.k8s.io/v1 Lease " * 15


def print_table(snapshot_runs: list[Run], replay_runs: list[Run], changes: int) -> None:
    print("| source | file MB | seconds | CPU s | peak private MB |\n| --- | ---: | ---: | ---: | ---: |")
    snapshot_seconds = print_row("snapshot only", snapshot_runs)
    replay_seconds = print_row(f"snapshot and {changes} changes", replay_runs)
    ratio = replay_seconds / snapshot_seconds
    print(f"\nRatio: {ratio:.2f}")


def print_row(name: str, runs: list[Run]) -> float:
    """Print the medians, and return the median duration."""
    seconds = statistics.median(run.wall_seconds for run in runs)
    cpu_seconds = statistics.median(run.cpu_seconds for run in runs)
    peak_mb = statistics.median(run.private_bytes for run in runs) / 1e6
    print(f"| {name} | {runs[0].file_bytes / 1e6:.0f} | {seconds:.1f} | {cpu_seconds:.1f} | {peak_mb:.0f} |")
    return seconds


if __name__ == "__main__":
    sys.exit(main())
