"""Compares `etcd-dr snapshot copy` with `rclone copy` followed by `rclone check --download`.

Both tools copy the same store between two directories and between two local S3 servers. The store holds one encrypted
snapshot of about 1.3 GB. The table shows median times and the highest memory use. CPU time excludes the servers.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_copy.py [--rounds 3] [--only KIND ...] [--smallest]
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from bench.bench_save import recipient
from bench.etcd_files import BENCH_DIRECTORY, SMALLEST, Dataset, snapshot_file
from bench.private_memory import PrivateMemory
from bench.processor_time import child_cpu_seconds
from bench.programs import PROGRAM
from bench.rounds import format_ratio
from bench.s3_store import BUCKET, make_writable_bucket
from real.peers.local_cluster import preferred_etcd_binaries
from real.peers.s3_server import ADMIN
from real.peers.weed import WeedS3
from real.programs import require_program

DATASET = Dataset("950k-1KB", 950_000, 1024)
KINDS = ("directory", "S3")
ENVIRONMENT = {
    "AWS_ACCESS_KEY_ID": ADMIN.access_key,
    "AWS_SECRET_ACCESS_KEY": ADMIN.secret_key,
    "AWS_DEFAULT_REGION": "us-east-1",
    "RCLONE_CONFIG": "/dev/null",
    "RCLONE_S3_PROVIDER": "SeaweedFS",
    "RCLONE_S3_ACCESS_KEY_ID": ADMIN.access_key,
    "RCLONE_S3_SECRET_ACCESS_KEY": ADMIN.secret_key,
}


@dataclass(frozen=True, slots=True)
class Store:
    url: str
    rclone_path: str


@dataclass(frozen=True, slots=True)
class Measurement:
    seconds: float
    cpu_seconds: float
    private_bytes: int


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--only", nargs="+", choices=KINDS, default=KINDS, help="store types to measure")
    parser.add_argument("--smallest", action="store_true", help="run one round with a tiny snapshot")
    options = parser.parse_args()
    file = snapshot_file(
        SMALLEST if options.smallest else DATASET, etcd=preferred_etcd_binaries(os.environ).etcd.parent
    )
    print("| stores | stored MB | etcd-dr s | CPU s | peak private MB | rclone copy + check s | CPU s | ratio |")
    print("| --- | ---: | ---: | ---: | ---: | ---: | ---: | ---: |")
    for kind in options.only:
        print(compare(kind, file, rounds=1 if options.smallest else options.rounds), flush=True)
    return 0


def compare(kind: str, file: Path, *, rounds: int) -> str:
    """Run both tools in each round, and return the table row."""
    etcd_dr_runs = []
    copies = []
    checks = []
    with empty_store(kind) as source:
        import_uncompressed(file, source)
        for _ in range(rounds):
            with empty_store(kind) as destination:
                etcd_dr_runs.append(run("etcd-dr", "snapshot", "copy", "--store", source.url, "--to", destination.url))
                run("etcd-dr", "snapshot", "verify", "--level", "stored", "--store", destination.url)
            with empty_store(kind) as destination:
                copies.append(run("rclone", "copy", source.rclone_path, destination.rclone_path))
                checks.append(run("rclone", "check", "--download", source.rclone_path, destination.rclone_path))

    seconds = median(result.seconds for result in etcd_dr_runs)
    cpu_seconds = median(result.cpu_seconds for result in etcd_dr_runs)
    peak_mb = max(result.private_bytes for result in etcd_dr_runs) / 1e6
    copy_seconds = median(result.seconds for result in copies)
    check_seconds = median(result.seconds for result in checks)
    rclone_seconds = [copy.seconds + check.seconds for copy, check in zip(copies, checks, strict=True)]
    rclone_cpu = median(copy.cpu_seconds + check.cpu_seconds for copy, check in zip(copies, checks, strict=True))
    return (
        f"| {kind} to {kind} | {file.stat().st_size / 1e6:.0f} | {seconds:.1f} | {cpu_seconds:.1f} | {peak_mb:.0f} "
        f"| {median(rclone_seconds):.1f} (copy {copy_seconds:.1f}, check {check_seconds:.1f}) | {rclone_cpu:.1f} "
        f"| {format_ratio((result.seconds for result in etcd_dr_runs), rclone_seconds)} |"
    )


@contextmanager
def empty_store(kind: str) -> Iterator[Store]:
    with tempfile.TemporaryDirectory(prefix="copy-", dir=BENCH_DIRECTORY) as directory:
        if kind == "directory":
            yield Store(directory, directory)
            return
        with WeedS3(Path(directory) / "weed") as server:
            make_writable_bucket(server, BUCKET)
            yield Store(
                f"s3://{BUCKET}/etcd?endpoint={server.endpoint}", f":s3,endpoint='{server.endpoint}':{BUCKET}/etcd"
            )


def import_uncompressed(file: Path, store: Store) -> None:
    """Import a snapshot without compression, so that the stored object is as large as the file."""
    with tempfile.TemporaryDirectory(prefix="copy-", dir=BENCH_DIRECTORY) as directory:
        config = Path(directory) / "etcd-dr.yaml"
        config.write_text(f"compression: {{algorithm: none}}\nscratch_dir: {directory}\n")
        flags = ("--config", str(config), "--store", store.url, "--recipient", recipient(), "--taken-at", "2026-01-01")
        run("etcd-dr", "snapshot", "import", str(file), *flags)


def run(program: str, *arguments: str) -> Measurement:
    command = [PROGRAM if program == "etcd-dr" else require_program(program), *arguments]
    cpu_before = child_cpu_seconds()
    started = time.perf_counter()
    process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, env=ENVIRONMENT, text=True)
    with PrivateMemory(process.pid, tree_every=10) as memory:
        output, _ = process.communicate()
    seconds = time.perf_counter() - started
    if process.returncode:
        raise SystemExit(f"{program} {' '.join(arguments)} failed with status {process.returncode}: {output}")
    return Measurement(seconds, child_cpu_seconds() - cpu_before, memory.peak_bytes)


if __name__ == "__main__":
    sys.exit(main())
