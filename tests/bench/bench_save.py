"""Compares snapshots to a local S3 server with a script that uses the standard tools.

The script runs `etcdctl snapshot save`, `etcdutl snapshot status` and `rclone copyto`. etcd-dr streams, compresses,
encrypts, uploads and reads back the snapshot, examines every page, and compares HashKV with the member. Each round runs
all contenders against the same member and an empty bucket.

- `snapshot save` and the script are timed as entire processes. CPU time excludes the servers.
- The operator's time is the duration that it logs for a scheduled snapshot. It is measured only for the small
  databases, where startup matters. The operator is given the same member as two clusters, so that it takes two
  snapshots in a row when it starts. The first one loads its modules, and the second one is measured.
  As its cluster's first snapshot, it also scans up to 50,000 recent changes for deletions, which later ones do not.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_save.py [--rounds N] [--only NAME ...] [--compare FILE]
        [--smallest]
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import pyrage
import yaml

from bench.etcd_files import BENCH_DIRECTORY, SMALLEST, Dataset, snapshot_file
from bench.kubernetes_values import pod_value
from bench.live_etcd import LiveEtcd, serve_snapshot
from bench.processor_time import child_cpu_seconds
from bench.programs import PROGRAM, add_compare_option, precompile
from bench.rounds import alternate, format_ratio, format_spread
from bench.s3_store import BUCKET, s3_store
from real.operator_process import OperatorUnderTest
from real.peers.local_cluster import EtcdBinaries, preferred_etcd_binaries
from real.peers.s3_server import ADMIN
from real.peers.weed import WeedS3
from real.programs import require_program
from real.quiet_cron import cron_of_half_a_day_ago

DATASETS = (
    Dataset("72k-pods", 72_000, 1024, make_value=pod_value),
    Dataset("72k-1KB", 72_000, 1024),
    Dataset("950k-pods", 950_000, 1024, make_value=pod_value),
    Dataset("950k-1KB", 950_000, 1024),
)
SMALL_BYTES = 200_000_000
SMALL_ROUNDS = 9
LARGE_ROUNDS = 5
BASELINE = "etcdctl, etcdutl and rclone"


@dataclass(frozen=True, slots=True)
class Run:
    seconds: float
    phases: Mapping[str, float]
    cpu_seconds: float | None = None


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    names = [dataset.name for dataset in DATASETS]
    parser.add_argument("--rounds", type=int, help=f"default: {SMALL_ROUNDS}, or {LARGE_ROUNDS} for a large database")
    parser.add_argument("--only", nargs="+", choices=names, default=names, help="measure only these datasets")
    add_compare_option(parser)
    parser.add_argument("--smallest", action="store_true", help="run one round with a tiny database as a smoke test")
    options = parser.parse_args()
    precompile()
    binaries = preferred_etcd_binaries(os.environ)
    datasets = [SMALLEST] if options.smallest else [dataset for dataset in DATASETS if dataset.name in options.only]
    print(
        "| database | contender | seconds | ratio | CPU s | median phases |\n| --- | --- | ---: | ---: | ---: | --- |"
    )
    for dataset in datasets:
        file = snapshot_file(dataset, etcd=binaries.etcd.parent)
        runs = measure(file, binaries, rounds=1 if options.smallest else options.rounds, other=options.compare)
        for name, results in runs.items():
            database = f"{dataset.name}, {file.stat().st_size / 1e6:.0f} MB"
            print(f"| {database} | {name} | {format_runs(results, runs[BASELINE])} |", flush=True)
    return 0


def measure(file: Path, binaries: EtcdBinaries, *, rounds: int | None, other: Path | None) -> dict[str, list[Run]]:
    is_small = file.stat().st_size < SMALL_BYTES
    with (
        tempfile.TemporaryDirectory(prefix="save-", dir=BENCH_DIRECTORY) as directory,
        WeedS3(Path(directory) / "weed") as s3,
        serve_snapshot(file, binaries) as etcd,
    ):
        work = Path(directory)
        (work / "scratch").mkdir()
        config = configuration(work, etcd, s3)
        contenders = {
            BASELINE: partial(measure_baseline, work, etcd, s3, binaries),
            "snapshot save": partial(measure_command, work, config, PROGRAM),
        }
        if is_small:
            contenders["operator"] = partial(measure_operator, work, config)
        if other is not None:
            contenders["snapshot save, --compare"] = partial(measure_command, work, config, other)
        return alternate(
            {name: partial(run_from_scratch, contender, s3) for name, contender in contenders.items()},
            rounds=rounds or (SMALL_ROUNDS if is_small else LARGE_ROUNDS),
        )


def run_from_scratch(contender: Callable[[], Run], s3: WeedS3) -> Run:
    client = s3.client()
    for page in client.get_paginator("list_objects_v2").paginate(Bucket=BUCKET):
        for entry in page.get("Contents", []):
            client.delete_object(Bucket=BUCKET, Key=entry["Key"])
    os.sync()  # The previous contender's writes must not delay this one.
    return contender()


def measure_command(work: Path, config: dict[str, Any], program: Path) -> Run:
    file = work / "etcd-dr.yaml"
    file.write_text(yaml.safe_dump(config))
    cpu_before = child_cpu_seconds()
    started = time.perf_counter()
    result = subprocess.run(
        [program, "--config", file, "-o", "json", "snapshot", "save"], capture_output=True, check=False
    )
    seconds = time.perf_counter() - started
    if result.returncode:
        raise SystemExit(f"etcd-dr snapshot save failed with status {result.returncode}: {result.stderr.decode()}")
    document = json.loads(result.stdout)
    phases = {phase["name"]: phase["seconds"] for phase in document["phases"]}
    return Run(
        seconds,
        {"startup and exit": seconds - document["duration_seconds"], **phases},
        child_cpu_seconds() - cpu_before,
    )


def measure_operator(work: Path, config: dict[str, Any]) -> Run:
    cluster = config["clusters"][0] | {"schedule": {"cron": cron_of_half_a_day_ago()}}
    settings = {
        "clusters": [cluster | {"name": "first"}, cluster | {"name": "second"}],
        "operator": {"listen": "127.0.0.1:0", "snapshot_workers": 1},
    }
    with (
        tempfile.TemporaryDirectory(dir=work) as directory,
        OperatorUnderTest(Path(directory), config | settings) as operator,
    ):
        operator.wait_for(lambda: len(operator.of("snapshot.committed")) == 2, "two snapshots", every=0.25)
        return Run(float(str(operator.of("snapshot.committed")[-1]["duration_seconds"])), {})


def configuration(work: Path, etcd: LiveEtcd, s3: WeedS3) -> dict[str, Any]:
    tls = etcd.tls
    return {
        "scratch_dir": str(work / "scratch"),
        "stores": [{"name": "local", "s3": s3_store(s3, work)}],
        "encryption": {"recipients": [recipient()]},
        "clusters": [
            {
                "name": "bench",
                "store": "local",
                "etcd": {
                    "endpoints": [etcd.endpoint],
                    "cacert": str(tls.ca),
                    "cert": str(tls.certificate),
                    "key": str(tls.key),
                },
            }
        ],
    }


def recipient() -> str:
    return str(pyrage.x25519.Identity.generate().to_public())


def measure_baseline(work: Path, etcd: LiveEtcd, s3: WeedS3, binaries: EtcdBinaries) -> Run:
    file = work / "snapshot.db"
    remote = {
        "RCLONE_CONFIG": "/dev/null",
        "RCLONE_CONFIG_LOCAL_TYPE": "s3",
        "RCLONE_CONFIG_LOCAL_PROVIDER": "SeaweedFS",
        "RCLONE_CONFIG_LOCAL_ENDPOINT": s3.endpoint,
        "RCLONE_CONFIG_LOCAL_ACCESS_KEY_ID": ADMIN.access_key,
        "RCLONE_CONFIG_LOCAL_SECRET_ACCESS_KEY": ADMIN.secret_key,
    }
    cpu_before = child_cpu_seconds()
    phases = {
        "save": timed([binaries.etcdctl, *etcd.etcdctl_flags, "snapshot", "save", file], {"ETCDCTL_API": "3"}),
        "status": timed([binaries.etcdutl or binaries.etcdctl, "snapshot", "status", file, "-w", "json"]),
        "upload": timed([require_program("rclone"), "copyto", file, f"local:{BUCKET}/baseline/snapshot.db"], remote),
    }
    file.unlink()
    return Run(sum(phases.values()), phases, child_cpu_seconds() - cpu_before)


def timed(command: Sequence[str | Path], environ: dict[str, str] | None = None) -> float:
    started = time.perf_counter()
    subprocess.run(command, check=True, capture_output=True, env={**os.environ, **(environ or {})})
    return time.perf_counter() - started


def format_runs(runs: Sequence[Run], baseline: Sequence[Run]) -> str:
    seconds = [run.seconds for run in runs]
    cpu_seconds = [run.cpu_seconds for run in runs if run.cpu_seconds is not None]
    cells = (
        format_spread(seconds),
        format_ratio(seconds, (run.seconds for run in baseline)),
        f"{statistics.median(cpu_seconds):.1f}" if cpu_seconds else "",
        ", ".join(f"{name} {statistics.median(run.phases[name] for run in runs):.2f}" for name in runs[0].phases),
    )
    return " | ".join(cells)


if __name__ == "__main__":
    sys.exit(main())
