"""Compares `etcd-dr snapshot status` with `etcdutl snapshot status`, for several kinds of database.

Each round runs both commands with table output and with JSON output, and times the entire process. The file is in the
page cache, and the bytecode is precompiled. If other processes use more than 10% of a CPU during a run, the run is
repeated, up to a limit. The number of runs that remained noisy is printed to stderr.

The "library" rows call the database reader without the CLI. HashKV and the SHA-256 checksum are also measured, but have
no baseline, because no other tool computes them without modifying the file.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_boltdb.py [--rounds 15] [--only NAME] [--commands]
        [--compare FILE] [--smallest]
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from bench.etcd_files import CHURNED, LARGE_VALUES, SMALL_KEYS, SMALLEST, Dataset, snapshot_file
from bench.private_memory import PrivateMemory
from bench.processor_time import child_cpu_seconds, cpu_ratio
from bench.programs import PROGRAM, add_compare_option, precompile
from bench.rounds import alternate, format_ratio, format_spread
from real.peers.local_cluster import EtcdBinaries, find_etcd_binaries, preferred_etcd_binaries

MAX_BACKGROUND_CPUS = 0.1
MAX_ATTEMPTS = 8
DATASETS = (Dataset("72k-1KB", 72_000, 1024), LARGE_VALUES, SMALL_KEYS, CHURNED)

_EXAMINE_SCRIPT = """
import json, sys
from functools import partial
from pathlib import Path
from etcd_dr.boltdb import examine
examination = examine(Path(sys.argv[1]), **json.loads(sys.argv[2]))
assert examination.is_intact, examination.findings
print(examination.status.status_hash)
"""
_HASH_KV_SCRIPT = """
import sys
from functools import partial
from pathlib import Path
from etcd_dr.boltdb import hash_kv
print(hash_kv(Path(sys.argv[1])).hash)
"""


@dataclass(frozen=True, slots=True)
class Contender:
    """A command to measure. `parse_hash` extracts the status hash from its output, if the hash is to be compared."""

    name: str
    command: tuple[str, ...]
    parse_hash: Callable[[bytes], int] | None = None


def build_contenders(file: Path, binaries: EtcdBinaries, newer: Sequence[EtcdBinaries]) -> list[Contender]:
    """Return the commands to measure. The first is etcd-dr, and the second is the baseline."""
    status = (str(PROGRAM), "snapshot", "status", str(file))

    def etcdutl(tool: EtcdBinaries) -> Contender:
        command = (str(tool.etcdutl), "snapshot", "status", str(file), "--write-out=json")
        return Contender(f"etcdutl {tool.version}", command, _parse_etcdutl_hash)

    def examine(name: str, **options: int) -> Contender:
        return Contender(name, (sys.executable, "-c", _EXAMINE_SCRIPT, str(file), json.dumps(options)), int)

    baseline = etcdutl(binaries)
    return [
        Contender("etcd-dr snapshot status -o json", (*status, "-o", "json"), _parse_etcd_dr_hash),
        baseline,
        Contender("etcd-dr snapshot status", status),
        Contender(f"{baseline.name}, table", baseline.command[:-1]),
        Contender("etcd-dr snapshot status --full -o json", (*status, "-o", "json", "--full"), _parse_etcd_dr_hash),
        examine("library: examine"),
        examine("library: one process", workers=1),
        examine("library: verification", workers=1, with_hash_kv=True),
        examine("library: verification and usage", workers=1, with_hash_kv=True, with_usage=True),
        Contender("library: hash_kv", (sys.executable, "-c", _HASH_KV_SCRIPT, str(file))),
        *map(etcdutl, newer),
    ]


@dataclass(frozen=True, slots=True)
class Run:
    """The measurements of one run. `status_hash` is None if the output has no comparable hash."""

    seconds: float
    cpu_seconds: float
    status_hash: int | None
    background_cpus: float
    """The average number of CPUs that other processes used during the run."""


def measure(contender: Contender) -> Run:
    """Time a command. Memory is sampled in a separate run so that sampling does not affect the time."""
    cpu_before = child_cpu_seconds()
    busy_before = busy_seconds()
    started = time.perf_counter()
    result = subprocess.run(contender.command, stdout=subprocess.PIPE, check=True)
    seconds = time.perf_counter() - started
    cpu_seconds = child_cpu_seconds() - cpu_before
    background_cpus = (busy_seconds() - busy_before - cpu_seconds) / seconds
    status_hash = contender.parse_hash(result.stdout) if contender.parse_hash else None
    return Run(seconds, cpu_seconds, status_hash, background_cpus)


def measure_when_idle(contender: Contender, *, attempts: int) -> Run:
    """Repeat a command until the machine is otherwise idle, and return the run with the least background load."""
    runs = []
    for _ in range(attempts):
        runs.append(measure(contender))
        if runs[-1].background_cpus <= MAX_BACKGROUND_CPUS:
            break
    return min(runs, key=lambda run: run.background_cpus)


def busy_seconds() -> float:
    """Return the total CPU time used on this machine since it booted."""
    user, nice, system, _idle, _iowait, irq, softirq, steal = map(
        int, Path("/proc/stat").read_text().split("\n", 1)[0].split()[1:9]
    )
    return (user + nice + system + irq + softirq + steal) / os.sysconf("SC_CLK_TCK")


def _parse_etcdutl_hash(output: bytes) -> int:
    return int(json.loads(output)["hash"])


def _parse_etcd_dr_hash(output: bytes) -> int:
    return int(json.loads(output)["status"]["status_hash"])


def peak_memory(contender: Contender) -> int:
    process = subprocess.Popen(contender.command, stdout=subprocess.DEVNULL)
    with PrivateMemory(process.pid, every_seconds=0.002, shared_once=True) as memory:
        process.wait()
    return memory.peak_bytes


def bench(
    dataset: Dataset, contenders: Sequence[Contender], *, size_mb: float, rounds: int, attempts: int
) -> list[str]:
    """Return the table rows for one dataset."""
    for contender in contenders[:2]:
        measure(contender)  # Warm the page cache.
    runs = alternate(
        {contender.name: partial(measure_when_idle, contender, attempts=attempts) for contender in contenders},
        rounds=rounds,
    )
    hashes = {run.status_hash for command_runs in runs.values() for run in command_runs} - {None}
    if len(hashes) != 1:
        raise SystemExit(f"the hashes differ: {runs}")
    noisy = sum(run.background_cpus > MAX_BACKGROUND_CPUS for command_runs in runs.values() for run in command_runs)
    print(
        f"{dataset.name}: {noisy} of {rounds * len(contenders)} runs were affected by other processes", file=sys.stderr
    )
    reference = runs[contenders[1].name]
    return [
        _row(dataset, size_mb, contender, runs[contender.name], reference, peak_memory(contender))
        for contender in contenders
    ]


def _row(
    dataset: Dataset, size_mb: float, contender: Contender, runs: list[Run], reference: list[Run], memory: int
) -> str:
    seconds = [run.seconds for run in runs]
    median = statistics.median(seconds)
    cpu = [run.cpu_seconds for run in runs]
    ratio = format_ratio(seconds, (run.seconds for run in reference))
    relative_cpu = cpu_ratio(cpu, (run.cpu_seconds for run in reference))
    return (
        f"| {dataset.name}, {size_mb:.0f} MB | {contender.name} | {format_spread(seconds)} "
        f"| {ratio} | {statistics.median(cpu):.2f} | {relative_cpu:.2f} | {size_mb / median:.0f} | {memory / 1e6:.0f} |"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=15)
    parser.add_argument("--only", help="measure only the dataset with this name")
    parser.add_argument(
        "--commands", action="store_true", help="measure only the two commands, with JSON and table output"
    )
    add_compare_option(parser)
    parser.add_argument("--smallest", action="store_true", help="run one round with a tiny database as a smoke test")
    options = parser.parse_args()
    datasets = [dataset for dataset in DATASETS if options.only in (None, dataset.name)]
    rounds = options.rounds
    attempts = MAX_ATTEMPTS
    if options.smallest:
        datasets = [SMALLEST]
        rounds = 1
        attempts = 1
    precompile()
    binaries = preferred_etcd_binaries(os.environ)
    newer = [tool for tool in find_etcd_binaries(os.environ) if tool.release >= (3, 6) and tool.etcdutl]
    print(f"load average: {os.getloadavg()[0]:.1f} on {len(os.sched_getaffinity(0))} CPUs; rounds: {rounds}\n")
    print(
        "| file | command | seconds | ratio | CPU s | CPU ratio | MB/s | private MB |\n|---|---|---|---|---|---|---|---|"
    )
    for dataset in datasets:
        file = snapshot_file(dataset, etcd=binaries.etcd.parent)
        available = build_contenders(file, binaries, newer)
        chosen = available[:4] if options.commands else available
        if options.compare:
            ours = available[0]
            chosen.append(replace(ours, name="--compare", command=(str(options.compare), *ours.command[1:])))
        dataset_rows = bench(dataset, chosen, size_mb=file.stat().st_size / 1e6, rounds=rounds, attempts=attempts)
        print("\n".join(dataset_rows))


if __name__ == "__main__":
    main()
