"""Compares `etcd-dr snapshot save` to a local S3 server with a script that uses the standard tools.

The script runs `etcdctl snapshot save`, `etcdutl snapshot status` and `rclone copyto`. etcd-dr streams, compresses,
encrypts, uploads and reads back the snapshot, examines every page, and compares HashKV with the member. Each round runs
both against the same member and server. The table shows median wall-clock and CPU times of entire processes. CPU time
excludes the servers, and is the more reliable figure on a busy machine.

Targets: the wall-clock ratios in `RATIO_TARGETS`, and at most 200 MB of private memory at every size.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_save.py [--rounds 3] [--only NAME ...] [--ours] [--smallest]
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
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import pyrage
import yaml

from bench.etcd_files import BENCH_DIRECTORY, SMALLEST, Dataset, snapshot_file
from bench.kubernetes_values import pod_value
from bench.live_etcd import LiveEtcd, serve_snapshot
from bench.private_memory import PrivateMemory
from bench.processor_time import child_cpu_seconds, cpu_ratio
from real.peers.local_cluster import EtcdBinaries, preferred_etcd_binaries
from real.peers.s3_server import ADMIN, venv_program
from real.peers.weed import WeedS3

BUCKET = "bench"
RATIO_TARGETS = {"72k-pods": 0.8, "72k-1KB": 1.0, "950k-pods": 0.6, "950k-1KB": 0.7}
MEMORY_TARGET_MB = 200
DATASETS = (
    Dataset("72k-pods", 72_000, 1024, make_value=pod_value),
    Dataset("72k-1KB", 72_000, 1024),
    Dataset("950k-pods", 950_000, 1024, make_value=pod_value),
    Dataset("950k-1KB", 950_000, 1024),
)


@dataclass(frozen=True, slots=True)
class EtcdDrRun:
    wall_seconds: float
    cpu_seconds: float
    private_bytes: int
    database_bytes: int
    stored_bytes: int
    phases: dict[str, float]
    verifications: str


@dataclass(frozen=True, slots=True)
class BaselineRun:
    cpu_seconds: float
    save_seconds: float
    status_seconds: float
    upload_seconds: float

    @property
    def wall_seconds(self) -> float:
        return self.save_seconds + self.status_seconds + self.upload_seconds


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument(
        "--only", nargs="+", choices=RATIO_TARGETS, default=RATIO_TARGETS, help="measure only these datasets"
    )
    parser.add_argument("--ours", action="store_true", help="measure only etcd-dr")
    parser.add_argument("--smallest", action="store_true", help="run one round with a tiny database as a smoke test")
    options = parser.parse_args()
    binaries = preferred_etcd_binaries(os.environ)
    datasets = [dataset for dataset in DATASETS if dataset.name in options.only]
    rounds = options.rounds
    if options.smallest:
        datasets = [SMALLEST]
        rounds = 1
    comparisons = [measure(dataset, binaries, rounds=rounds, with_baseline=not options.ours) for dataset in datasets]
    print("\n".join(format_table(comparisons)))
    return 0


@dataclass(frozen=True, slots=True)
class Comparison:
    dataset: Dataset
    etcd_dr_runs: Sequence[EtcdDrRun]
    baseline_runs: Sequence[BaselineRun]


def measure(dataset: Dataset, binaries: EtcdBinaries, *, rounds: int, with_baseline: bool) -> Comparison:
    """Alternate between etcd-dr and the baseline on one member that serves the dataset."""
    file = snapshot_file(dataset, etcd=binaries.etcd.parent)
    etcd_dr_runs: list[EtcdDrRun] = []
    baseline_runs: list[BaselineRun] = []
    with (
        tempfile.TemporaryDirectory(prefix="save-", dir=BENCH_DIRECTORY) as directory,
        WeedS3(Path(directory) / "weed") as s3,
        serve_snapshot(file, binaries) as etcd,
    ):
        s3.make_bucket(BUCKET)
        work = Path(directory)
        for number in range(rounds):
            etcd_dr_runs.append(measure_etcd_dr(work, etcd, s3))
            print(f"{dataset.name} {number + 1}: etcd-dr {etcd_dr_runs[-1]}", file=sys.stderr)
            if with_baseline:
                baseline_runs.append(measure_baseline(work, etcd, s3, binaries))
                print(f"{dataset.name} {number + 1}: baseline {baseline_runs[-1]}", file=sys.stderr)
            empty_bucket(s3)
    return Comparison(dataset, etcd_dr_runs, baseline_runs)


def measure_etcd_dr(work: Path, etcd: LiveEtcd, s3: WeedS3) -> EtcdDrRun:
    config = work / "etcd-dr.yaml"
    config.write_text(yaml.safe_dump(configuration(work, etcd, s3)))
    scratch = work / "scratch"
    scratch.mkdir(exist_ok=True)
    command = [Path(sys.executable).with_name("etcd-dr"), "--config", config, "-o", "json", "snapshot", "save"]
    cpu_before = child_cpu_seconds()
    started = time.perf_counter()
    process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
    with PrivateMemory(process.pid, tree_every=10) as memory:
        output, stderr = process.communicate()
    wall_seconds = time.perf_counter() - started
    if process.returncode:
        raise SystemExit(f"etcd-dr snapshot save failed with status {process.returncode}: {stderr.decode()}")
    document = json.loads(output)
    return EtcdDrRun(
        wall_seconds=wall_seconds,
        cpu_seconds=child_cpu_seconds() - cpu_before,
        private_bytes=memory.peak_bytes,
        database_bytes=next(phase["bytes"] for phase in document["phases"] if phase["name"] == "receiving"),
        stored_bytes=next(phase["bytes"] for phase in document["phases"] if phase["name"] == "storing"),
        phases={phase["name"]: phase["seconds"] for phase in document["phases"]},
        verifications=" ".join(
            f"{verification['level']}:{verification['result']}" for verification in document["proofs"]
        ),
    )


def configuration(work: Path, etcd: LiveEtcd, s3: WeedS3) -> dict[str, object]:
    credentials = work / "credentials"
    credentials.write_text(
        f"[default]\naws_access_key_id = {ADMIN.access_key}\naws_secret_access_key = {ADMIN.secret_key}\n"
    )
    tls = etcd.tls
    return {
        "scratch_dir": str(work / "scratch"),
        "stores": [
            {
                "name": "local",
                "s3": {
                    "bucket": BUCKET,
                    "endpoint": s3.endpoint,
                    "region": "us-east-1",
                    "credentials_file": str(credentials),
                },
            }
        ],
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


def measure_baseline(work: Path, etcd: LiveEtcd, s3: WeedS3, binaries: EtcdBinaries) -> BaselineRun:
    target = work / "snapshot.db"
    target.unlink(missing_ok=True)
    cpu_before = child_cpu_seconds()
    save = timed([binaries.etcdctl, *etcd.etcdctl_flags, "snapshot", "save", target], {"ETCDCTL_API": "3"})
    status = timed([binaries.etcdutl or binaries.etcdctl, "snapshot", "status", target, "-w", "json"])
    remote = {
        "RCLONE_CONFIG": "/dev/null",
        "RCLONE_CONFIG_LOCAL_TYPE": "s3",
        "RCLONE_CONFIG_LOCAL_PROVIDER": "SeaweedFS",
        "RCLONE_CONFIG_LOCAL_ENDPOINT": s3.endpoint,
        "RCLONE_CONFIG_LOCAL_ACCESS_KEY_ID": ADMIN.access_key,
        "RCLONE_CONFIG_LOCAL_SECRET_ACCESS_KEY": ADMIN.secret_key,
    }
    upload = timed([venv_program("rclone"), "copyto", target, f"local:{BUCKET}/baseline/snapshot.db"], remote)
    target.unlink()
    return BaselineRun(child_cpu_seconds() - cpu_before, save, status, upload)


def timed(command: Sequence[str | Path], environ: dict[str, str] | None = None) -> float:
    started = time.perf_counter()
    subprocess.run(command, check=True, capture_output=True, env={**os.environ, **(environ or {})})
    return time.perf_counter() - started


def empty_bucket(s3: WeedS3) -> None:
    client = s3.client()
    for page in client.get_paginator("list_objects_v2").paginate(Bucket=BUCKET):
        for entry in page.get("Contents", []):
            client.delete_object(Bucket=BUCKET, Key=entry["Key"])


def format_table(comparisons: Sequence[Comparison]) -> list[str]:
    lines = [
        "| database | size MB | stored MB | etcd-dr s | CPU s | peak private MB | save + status + rclone s | CPU s | ratio | CPU ratio |",
        "| --- | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: |",
    ]
    for comparison in comparisons:
        wall = statistics.median(run.wall_seconds for run in comparison.etcd_dr_runs)
        peak = statistics.median(run.private_bytes for run in comparison.etcd_dr_runs) / 1e6
        size = comparison.etcd_dr_runs[0].database_bytes / 1e6
        stored = comparison.etcd_dr_runs[0].stored_bytes / 1e6
        cpu = statistics.median(run.cpu_seconds for run in comparison.etcd_dr_runs)
        start = f"| {comparison.dataset.name} | {size:.0f} | {stored:.0f} | {wall:.1f} | {cpu:.1f} | {peak:.0f} |"
        if not comparison.baseline_runs:
            lines.append(f"{start} | | | |")
            continue
        save = statistics.median(run.save_seconds for run in comparison.baseline_runs)
        status = statistics.median(run.status_seconds for run in comparison.baseline_runs)
        upload = statistics.median(run.upload_seconds for run in comparison.baseline_runs)
        total = statistics.median(run.wall_seconds for run in comparison.baseline_runs)
        baseline_cpu = statistics.median(run.cpu_seconds for run in comparison.baseline_runs)
        relative_cpu = cpu_ratio(
            (run.cpu_seconds for run in comparison.etcd_dr_runs), (run.cpu_seconds for run in comparison.baseline_runs)
        )
        lines.append(
            f"{start} {save:.1f} + {status:.1f} + {upload:.1f} = {total:.1f} "
            f"| {baseline_cpu:.1f} | {wall / total:.2f} | {relative_cpu:.2f} |"
        )
    lines.append("")
    ratios = ", ".join(f"{ratio} for {name}" for name, ratio in RATIO_TARGETS.items())
    lines.append(f"Targets: ratio at most {ratios}; private memory at most {MEMORY_TARGET_MB} MB at every size.")
    return lines


if __name__ == "__main__":
    sys.exit(main())
