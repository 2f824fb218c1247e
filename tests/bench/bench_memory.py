"""Measures the memory use of `snapshot status`, `snapshot save` and `snapshot verify`.

A real etcd serves each database. The snapshot is compressed, encrypted and stored in a local S3 server. Private memory
and peak resident memory are summed over all processes of the command, whereas `time -v` shows only the largest process.
The databases are generated page by page, which takes seconds.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_memory.py [--large | --file FILE | --smallest] [--scattered]
"""

from __future__ import annotations

import argparse
import os
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pyrage
import yaml

from bench.bench_save import configuration
from bench.etcd_files import BENCH_DIRECTORY, Dataset, synthetic_database
from bench.live_etcd import serve_snapshot
from bench.private_memory import PrivateMemory
from bench.programs import PROGRAM
from real.peers.local_cluster import EtcdBinaries, preferred_etcd_binaries
from real.peers.weed import WeedS3

SMALL_KEYS = [Dataset("3M-16B", 3_000_000, 16), Dataset("12M-16B", 12_000_000, 16)]
LARGE = [Dataset("6M-1KB", 6_000_000, 1024)]


class ResidentMemory(PrivateMemory):
    LINE = re.compile(rb"VmHWM:\s+(\d+) kB")


def measure(file: Path, *arguments: str | Path) -> None:
    started = time.perf_counter()
    process = subprocess.Popen([PROGRAM, "snapshot", *arguments], stdout=sys.stderr)
    with PrivateMemory(process.pid) as private, ResidentMemory(process.pid) as resident:
        if process.wait():
            raise SystemExit(f"snapshot {arguments[0]} failed with status {process.returncode}")
    seconds = time.perf_counter() - started
    figures = f"{seconds:.1f} | {private.peak_bytes / 1e6:.0f} | {resident.peak_bytes / 1e6:.0f}"
    print(f"| {file.stem}, {file.stat().st_size / 1e6:.0f} MB | {arguments[0]} | {figures} |", flush=True)


def bench(file: Path, binaries: EtcdBinaries) -> None:
    BENCH_DIRECTORY.mkdir(exist_ok=True)
    measure(file, "status", file)
    with tempfile.TemporaryDirectory(dir=BENCH_DIRECTORY) as directory, WeedS3(Path(directory) / "weed") as s3:
        work = Path(directory)
        identity = pyrage.x25519.Identity.generate()
        (work / "scratch").mkdir()
        (work / "identity").write_text(str(identity))
        encryption = {"recipients": [str(identity.to_public())], "identity_files": [str(work / "identity")]}
        with serve_snapshot(file, binaries) as etcd:
            (work / "config").write_text(yaml.safe_dump(configuration(work, etcd, s3) | {"encryption": encryption}))
            measure(file, "save", "--config", work / "config")
            measure(file, "verify", "latest", "--config", work / "config")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--large", action="store_true", help="use 8 GB with 6 million keys (needs 27 GB of disk space)")
    parser.add_argument("--file", type=Path, help="use this database file")
    parser.add_argument("--smallest", action="store_true", help="run with a tiny database as a smoke test")
    parser.add_argument("--scattered", action="store_true", help="shuffle the leaf pages, as years of writes do")
    options = parser.parse_args()
    binaries = preferred_etcd_binaries(os.environ)
    datasets = LARGE if options.large else SMALL_KEYS
    if options.smallest:
        datasets = [Dataset("tiny", 3000, 16)]
    print("| file | command | seconds | private MB | resident MB |\n|---|---|---|---|---|")
    for dataset in datasets[:1] if options.file else datasets:
        bench(
            options.file or synthetic_database(dataset, etcd=binaries.etcd.parent, scattered=options.scattered),
            binaries,
        )


if __name__ == "__main__":
    main()
