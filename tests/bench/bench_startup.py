"""Compares the run time of `--help`, `version` and `snapshot list` with that of other command-line tools.

Each run is a new process that writes to a pipe. Its files are in the page cache, and the bytecode is precompiled.
`snapshot list` reads 50 snapshots from a directory and from a local S3 server.

`python -c pass` is the lower bound for any Python program. `boto3 client` creates a client without sending a request,
which is the lower bound for listing a bucket. etcdctl and rclone are familiar Go programs for comparison.

The table shows the median and maximum duration, the CPU time, and its ratio to alternating runs of `python -c pass`.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_startup.py [--calls 15] [--smallest]
"""

from __future__ import annotations

import argparse
import compileall
import hashlib
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

import etcd_dr
from bench.processor_time import cpu_ratio
from etcd_dr.errors import ToolMissing
from fakes.etcd_database import EtcdDatabase
from real.peers.local_cluster import preferred_etcd_binaries
from real.peers.s3_server import ADMIN
from real.peers.weed import WeedS3
from real.programs import locate_program

SNAPSHOTS = 50
PROGRAM = (str(Path(sys.executable).parent / "etcd-dr"),)
BARE_PYTHON = (sys.executable, "-c", "pass")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--calls", type=int, default=15)
    parser.add_argument("--smallest", action="store_true", help="run once with two snapshots as a smoke test")
    options = parser.parse_args()
    snapshots = 2 if options.smallest else SNAPSHOTS
    calls = 1 if options.smallest else options.calls
    compileall.compile_dir(Path(etcd_dr.__file__).parent, quiet=1)
    print(f"| {'command':<40} | median ms | slowest ms | CPU ms | CPU ratio |")
    print(f"|{'-' * 42}|----------:|-----------:|-------:|----------:|")
    measure("python -c pass", BARE_PYTHON, calls)
    for name, command in reference_commands():
        measure(name, command, calls)
    keys = "region_name='x', aws_access_key_id='x', aws_secret_access_key='x'"
    measure("boto3 client", [sys.executable, "-c", f"import boto3; boto3.client('s3', {keys})"], calls)
    measure("import click", [sys.executable, "-c", "import click"], calls)
    measure("etcd-dr --help", [*PROGRAM, "--help"], calls)
    measure("etcd-dr snapshot --help", [*PROGRAM, "snapshot", "--help"], calls)
    measure("etcd-dr version", [*PROGRAM, "version"], calls)
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        (directory / "store").mkdir()
        fill_store(str(directory / "store"), directory, snapshots)
        list_command = [*PROGRAM, "snapshot", "list", "--store"]
        measure(f"etcd-dr snapshot list ({snapshots}, directory)", [*list_command, str(directory / "store")], calls)
        with WeedS3(directory / "s3") as server:
            url = bucket_url(server, directory)
            fill_store(url, directory, snapshots)
            measure(f"etcd-dr snapshot list ({snapshots}, S3)", [*list_command, url], calls)


def reference_commands() -> list[tuple[str, list[str]]]:
    """Return the name and the fastest command of each installed reference tool."""
    commands = []
    try:
        commands.append(("etcdctl version", [str(preferred_etcd_binaries(os.environ).etcdctl), "version"]))
    except ToolMissing:
        print("| etcdctl: not installed |", file=sys.stderr)
    for name in ("rclone", "restic", "aws"):
        path = locate_program(name)
        if path is not None:
            argument = "--version" if name == "aws" else "version"
            commands.append((f"{name} {argument}", [str(path), argument]))
    return commands


def bucket_url(server: WeedS3, directory: Path) -> str:
    (directory / "key").write_text(ADMIN.access_key)
    (directory / "secret").write_text(ADMIN.secret_key)
    keys = f"access_key_file={directory}/key&secret_key_file={directory}/secret"
    return f"s3://{server.make_bucket('startup')}?endpoint={server.endpoint}&region=us-east-1&{keys}"


def fill_store(store: str, directory: Path, snapshots: int) -> None:
    """Import distinct small snapshots with one command."""
    files = []
    for number in range(snapshots):
        database = EtcdDatabase.with_keys(10 + number).to_bytes()
        path = directory / f"etcd-snapshot-node-{1_690_000_000 + number * 3600}"
        path.write_bytes(database + hashlib.sha256(database).digest())
        files.append(str(path))
    subprocess.run(
        [*PROGRAM, "snapshot", "import", "--store", store, "--no-encryption", "--quiet", *files],
        stdout=subprocess.DEVNULL,
        check=True,
    )


def measure(name: str, command: Sequence[str], calls: int) -> None:
    pairs = [(time_command(command), time_command(BARE_PYTHON)) for _ in range(calls)]
    durations, cpu_times = zip(*(timing for timing, _ in pairs), strict=True)
    ratio = cpu_ratio(cpu_times, (cpu for _, (_, cpu) in pairs))
    print(
        f"| {name:<40} | {statistics.median(durations) * 1000:9.0f} | {max(durations) * 1000:10.0f} "
        f"| {statistics.median(cpu_times) * 1000:6.0f} | {ratio:9.1f} |",
        flush=True,
    )


def time_command(command: Sequence[str]) -> tuple[float, float]:
    """Return the wall-clock and CPU seconds of one run."""
    started = time.perf_counter()
    child = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
    assert child.stdout is not None
    child.stdout.read()
    _, status, usage = os.wait4(child.pid, 0)
    wall = time.perf_counter() - started
    child.returncode = os.waitstatus_to_exitcode(status)
    if child.returncode != 0:
        raise SystemExit(f"{' '.join(command)} failed with status {child.returncode}")
    return wall, usage.ru_utime + usage.ru_stime


if __name__ == "__main__":
    main()
