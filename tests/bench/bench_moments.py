"""Building the database of a moment an hour after a snapshot, beside fetching that snapshot alone.

A million changes lie between the two, as a large Kubernetes cluster writes them: four of five renew one of 3,000 leases, the others
update pods and make new ones. They are in 360 segments, ten seconds each, encrypted and signed by nobody. Store and file are
directories of the same disk, so nothing waits for a network. Both are whole processes, in turns; the table has medians.

The changes are read while the snapshot is fetched. The SHA-256 of the new file cannot begin before its pages are laid out, because
the first two say where it ends; writing and examining them run beside it.

Targets: at most 1.4 times as long as the snapshot alone, and at most 150 MB of private memory.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_moments.py [--rounds 3] [--smallest]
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

from bench.etcd_files import BENCH_DIRECTORY, SMALLEST, Shape, snapshot_file
from bench.kubernetes_values import pod_value
from bench.live_etcd import serving
from bench.private_memory import PrivateMemory
from bench.processor_time import cpu_of_children
from etcd_dr import boltdb
from etcd_dr.adapters.codec import EnvelopeDecoder, EnvelopeEncoder, parse_recipients, read_identity_files
from etcd_dr.adapters.context import CancellationSwitch, SystemClock, SystemTokens
from etcd_dr.adapters.local_files import AtomicFileSink
from etcd_dr.adapters.scratch import DirectoryScratch
from etcd_dr.adapters.stores.directory import DirectoryObjectStore
from etcd_dr.config.stores import DirectorySection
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
from fakes.toolset import GivenToolset
from real.peers.local_cluster import EtcdBinaries, preferred_etcd_binaries

TARGET = 1.4
MEMORY_TARGET_MB = 150
LAYOUT = ClusterLayout(prefix="", cluster="bench")
SHAPE = Shape("950k-pods", 950_000, 1024, make_value=pod_value)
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
    parser.add_argument("--smallest", action="store_true", help="one round on a tiny file, to see that all of it runs")
    options = parser.parse_args()
    shape, changes, rounds = (SMALLEST, 2000, 1) if options.smallest else (SHAPE, 1_000_000, options.rounds)
    world = BENCH_DIRECTORY / f"moments-{shape.name}"
    if not world.exists():
        make_world(world, shape, changes, preferred_etcd_binaries(os.environ))
    last = read_change_log(toolset(world).archive).spans[-1].last
    runs: dict[str, list[Run]] = {"snapshot": [], "moment": []}
    for _ in range(rounds):
        runs["snapshot"].append(measure(world, "latest"))
        runs["moment"].append(measure(world, "--at-revision", str(last)))
        print(runs["snapshot"][-1], runs["moment"][-1], file=sys.stderr)
    print("\n".join(table(runs, changes)))
    return 0


def measure(world: Path, *arguments: str | Path) -> Run:
    """Run `etcd-dr snapshot fetch`."""
    target = world / "fetched.db"
    target.unlink(missing_ok=True)
    program, place = (
        Path(sys.executable).with_name("etcd-dr"),
        ("--store", world / "store", "--cluster", LAYOUT.cluster),
    )
    command = [program, *place, "snapshot", "fetch", "--to", target, "--identity", world / "identity", *arguments]
    cpu_before, began = cpu_of_children(), time.perf_counter()
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
    with PrivateMemory(process.pid) as memory:
        _, complaints = process.communicate()
    if process.returncode:
        raise SystemExit(f"etcd-dr snapshot fetch ended with {process.returncode}: {complaints.decode()}")
    run = Run(time.perf_counter() - began, cpu_of_children() - cpu_before, memory.peak_bytes, target.stat().st_size)
    target.unlink()
    return run


def toolset(world: Path) -> GivenToolset:
    identity = world / "identity"
    recipient = str(pyrage.x25519.Identity.from_str(identity.read_text().strip()).to_public())
    store = DirectoryObjectStore(DirectorySection(path=world / "store"), clock=SystemClock(), tokens=SystemTokens())
    context = Context(SystemClock(), SystemTokens(), RecordingEvents(), RecordingProgress(), CancellationSwitch())
    return GivenToolset(
        context=context,
        store=store,
        layout=LAYOUT,
        encoder=EnvelopeEncoder(zstd_level=1, recipients=parse_recipients((recipient,))),
        decoder=EnvelopeDecoder(read_identity_files([identity])),
        files=AtomicFileSink(),
        scratch=DirectoryScratch(world / "scratch"),
    )


def make_world(world: Path, shape: Shape, changes: int, binaries: EtcdBinaries) -> None:
    """Store a snapshot of a compacted cluster, and an hour of changes behind it."""
    making = world.with_name(f".making-{world.name}")
    shutil.rmtree(making, ignore_errors=True)
    for name in ("store", "scratch"):
        (making / name).mkdir(parents=True)
    (making / "identity").write_text(f"{pyrage.x25519.Identity.generate()}\n")
    compacted = making / "compacted.db"
    save_compacted(shape, compacted, binaries)
    ports = toolset(making)
    order = ImportRequest(taken_by="bench", taken_at=_TAKEN_AT)
    snapshot = import_file(compacted, order, read_catalog(ports.archive), dependencies=ports).snapshot
    written = Writer(newest_keys(compacted), snapshot.manifest.database.revision)
    at, first, previous = snapshot.taken_at, written.revision + 1, None
    for _ in range(_SEGMENTS):
        until, payload = at + timedelta(seconds=10), PayloadWriter()
        for _ in range(changes // _SEGMENTS):
            payload.add_revision([written.change()], received_ms=int(at.timestamp() * 1000))
        recorded = RecordedBatch(first, written.revision, at, until, payload.changes, payload.payload(), "")
        _, previous = store_segment(ports.archive, snapshot.id, recorded, encoder=ports.encoder, previous=previous)
        at, first = until, written.revision + 1
    compacted.unlink()
    making.rename(world)


def newest_keys(path: Path) -> dict[bytes, tuple[int, int]]:
    """Return create revision and version of the keys that were written last, each of which a compacted database has once."""
    newest = (KeyVersion.parse(record) for _, record in islice(boltdb.newest_records(path), 200_000))
    return {each.key: (each.create_revision, each.version) for each in newest}


def save_compacted(shape: Shape, target: Path, binaries: EtcdBinaries) -> None:
    """Save a snapshot of a cluster that writes its leases, and is compacted."""
    with serving(snapshot_file(shape, etcd=binaries.etcd.parent), binaries) as etcd:

        def run(*arguments: str | Path, typed: str | None = None) -> str:
            command = [binaries.etcdctl, *etcd.etcdctl_flags, *arguments]
            environ = {**os.environ, "ETCDCTL_API": "3"}
            return subprocess.run(command, check=True, capture_output=True, text=True, env=environ, input=typed).stdout

        for _ in range(2):
            for begin in range(0, _LEASES, 100):
                puts = "".join(
                    f"put {lease_key(number).decode()} {'x' * 440}\n" for number in range(begin, begin + 100)
                )
                run("txn", typed=f"\n{puts}\n\n")
        revision = run("get", "none", "-w", "fields").partition('"Revision" : ')[2].split()[0]
        run("compact", revision, "--physical")
        run("snapshot", "save", target)


def lease_key(number: int) -> bytes:
    return b"/registry/leases/kube-node-lease/node-%05d.example" % number


class Writer:
    """Makes the changes of a cluster, each as its etcd would send it."""

    def __init__(self, keys: dict[bytes, tuple[int, int]], revision: int) -> None:
        self._random = random.Random("moments")
        self._keys = keys
        self._pods = [key for key in self._keys if b"/leases/" not in key]
        self.revision = revision

    def change(self) -> bytes:
        """Return the next event."""
        self.revision += 1
        kind = self._random.random()
        if kind < 0.8:
            key, value = lease_key(self._random.randrange(_LEASES)), lease_value(self._random)
        elif kind < 0.95:
            key, value = self._random.choice(self._pods), pod_value(self._random, 1024)
        else:
            key, value = b"/registry/pods/new/pod-%d" % self.revision, pod_value(self._random, 1024)
        created, version = self._keys.get(key, (self.revision, 0))
        self._keys[key] = created, version + 1
        numbers = encode_field(2, created) + encode_field(3, self.revision) + encode_field(4, version + 1)
        return encode_field(2, encode_field(1, key) + numbers + encode_field(5, value))


def lease_value(randomness: random.Random) -> bytes:
    """Return a lease of 440 bytes, in which the time of its renewal is new."""
    return b"k8s\0\n" + b"%06d" % randomness.randrange(1_000_000) + b"coordination.k8s.io/v1 Lease " * 15


def table(runs: dict[str, list[Run]], changes: int) -> list[str]:
    lines = ["| what | file MB | seconds | CPU s | peak private MB |", "| --- | ---: | ---: | ---: | ---: |"]
    names = {"snapshot": "the snapshot alone", "moment": f"the moment {changes} changes later"}
    for what, found in runs.items():
        wall, cpu = (statistics.median(getattr(run, f"{name}_seconds") for run in found) for name in ("wall", "cpu"))
        peak = statistics.median(run.private_bytes for run in found) / 1e6
        lines.append(f"| {names[what]} | {found[0].file_bytes / 1e6:.0f} | {wall:.1f} | {cpu:.1f} | {peak:.0f} |")
    alone, moment = (statistics.median(run.wall_seconds for run in found) for found in runs.values())
    lines.append("")
    lines.append(f"Ratio: {moment / alone:.2f}; target {TARGET}. Memory target: {MEMORY_TARGET_MB} MB.")
    return lines


if __name__ == "__main__":
    sys.exit(main())
