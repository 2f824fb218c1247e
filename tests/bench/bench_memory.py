"""Memory of `snapshot status`, `snapshot save` and `snapshot verify`. The budget is 200 MB of private memory.

A real etcd serves each file; its snapshot is compressed, encrypted and stored in a local S3 server. Both figures are sums
over all processes of the command: private memory, and the peak resident set of each, of which `time -v` shows the largest.
Files are written page by page, which takes seconds; `--scattered` shuffles their leaves, as years of writes do.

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

from bench.bench_save import BUCKET, MEMORY_TARGET_MB, configuration
from bench.etcd_files import BENCH_DIRECTORY, Shape, written_file
from bench.live_etcd import serving
from bench.private_memory import PrivateMemory
from real.peers.local_cluster import EtcdBinaries, preferred_etcd_binaries
from real.peers.weed import WeedS3

SMALL_KEYS = [Shape("3M-16B", 3_000_000, 16), Shape("12M-16B", 12_000_000, 16)]
LARGE = [Shape("6M-1KB", 6_000_000, 1024)]


class ResidentMemory(PrivateMemory):
    LINE = re.compile(rb"VmHWM:\s+(\d+) kB")


def measure(file: Path, *words: str | Path) -> None:
    began = time.perf_counter()
    process = subprocess.Popen([Path(sys.executable).with_name("etcd-dr"), "snapshot", *words], stdout=sys.stderr)
    with PrivateMemory(process.pid) as private, ResidentMemory(process.pid) as resident:
        if process.wait():
            raise SystemExit(f"snapshot {words[0]} ended with {process.returncode}")
    seconds, verdict = time.perf_counter() - began, "met" if private.peak_bytes <= MEMORY_TARGET_MB * 1e6 else "MISSED"
    figures = f"{seconds:.1f} | {private.peak_bytes / 1e6:.0f} | {resident.peak_bytes / 1e6:.0f}"
    print(f"| {file.stem}, {file.stat().st_size / 1e6:.0f} MB | {words[0]} | {figures} | {verdict} |", flush=True)


def bench(file: Path, binaries: EtcdBinaries) -> None:
    BENCH_DIRECTORY.mkdir(exist_ok=True)
    measure(file, "status", file)
    with tempfile.TemporaryDirectory(dir=BENCH_DIRECTORY) as directory, WeedS3(Path(directory) / "weed") as s3:
        s3.make_bucket(BUCKET)
        work, identity = Path(directory), pyrage.x25519.Identity.generate()
        (work / "scratch").mkdir()
        (work / "identity").write_text(str(identity))
        encryption = {"recipients": [str(identity.to_public())], "identity_files": [str(work / "identity")]}
        with serving(file, binaries) as etcd:
            (work / "config").write_text(yaml.safe_dump(configuration(work, etcd, s3) | {"encryption": encryption}))
            measure(file, "save", "--config", work / "config")
            measure(file, "verify", "latest", "--config", work / "config")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--large", action="store_true", help="8 GB with 6 million keys; needs 27 GB of disk")
    parser.add_argument("--file", type=Path, help="a database of your own")
    parser.add_argument("--smallest", action="store_true", help="a tiny file, to see that all of it runs")
    parser.add_argument("--scattered", action="store_true")
    options, binaries = parser.parse_args(), preferred_etcd_binaries(os.environ)
    shapes = [Shape("tiny", 3000, 16)] if options.smallest else LARGE if options.large else SMALL_KEYS
    print("| file | command | seconds | private MB | resident MB | target |\n|---|---|---|---|---|---|")
    for shape in shapes[:1] if options.file else shapes:
        bench(options.file or written_file(shape, etcd=binaries.etcd.parent, scattered=options.scattered), binaries)


if __name__ == "__main__":
    main()
