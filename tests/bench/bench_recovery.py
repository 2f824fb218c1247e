"""Compares a recovery of three members from S3 with a minimal baseline.

The time for etcd-dr covers the entire `etcd-dr restore --yes` process: startup, planning, the checks, the download,
verification, building and installing three data directories, starting the members, comparing their hashes, and a new
snapshot of the restored cluster. The time until the cluster is verified, which precedes that snapshot, is also shown.

The baseline downloads and decodes the snapshot, runs `etcdutl snapshot restore` once, and starts members on prepared
data. It is measured with one member and with three, because the members share this machine's CPUs.

With `--megabits`, the members are behind ssh servers that share a link of that speed, and the store is a directory. The
time is measured until a member serves a linearizable read. This baseline copies the compressed snapshot to each node,
and then unpacks it, restores it and starts etcd, on all nodes in parallel. This mode needs root and zstd.

For a small database, most of etcd-dr's time is a fixed CPU cost, so running more steps at once gains little on two CPUs.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_recovery.py [--rounds 5] [--only NAME] [--smallest]
        [--snapshot FILE] [--megabits 100 0] [--without zstd gzip]
"""

from __future__ import annotations

import argparse
import json
import os
import shlex
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from itertools import product
from pathlib import Path

from bench.etcd_files import BENCH_DIRECTORY, SMALLEST, Dataset, snapshot_file
from bench.kubernetes_values import pod_value
from bench.programs import PROGRAM, precompile
from bench.rounds import alternate, format_ratio, format_spread
from bench.s3_store import s3_store
from bench.ssh_cluster import (
    enter_network_namespace,
    limit_link,
    recording_reads,
    restore_command,
    run_over_ssh,
    ssh_cluster,
)
from etcd_dr.adapters.local_files import AtomicFileSink
from etcd_dr.concurrency import run_all
from etcd_dr.config.stores.s3 import S3Section
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.reporting.report import RecoveryReport
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.external_backups.import_file import ImportRequest, import_file
from etcd_dr.workflows.transfer import fetch_snapshot
from fakes.context import fake_context
from fakes.toolset import FakeToolset
from real.local_nodes import LocalNodes
from real.peers.control_planes import RunningControlPlane
from real.peers.local_cluster import ClusterSettings, EtcdBinaries, EtcdProcess, LocalCluster, preferred_etcd_binaries
from real.peers.weed import WeedS3
from real.recovery_driver import RecoveryDriver
from real.recovery_parts import LAYOUT
from real.store_settings import open_bucket

DATASETS = (
    Dataset("72k-pods", 72_000, 1024, make_value=pod_value),
    Dataset("950k-pods", 950_000, 1024, make_value=pod_value),
)


@dataclass(frozen=True, slots=True)
class Baseline:
    download: float
    restore: float
    start_one: float
    start_three: float

    def seconds(self, *, members: int) -> float:
        return self.download + self.restore + (self.start_one if members == 1 else self.start_three)


@dataclass(frozen=True, slots=True)
class Round:
    report: RecoveryReport
    started_at: datetime
    command_seconds: float
    baseline: Baseline

    @property
    def seconds_until_verified(self) -> float:
        return (self.report.verified_at - self.started_at).total_seconds()

    @property
    def phases(self) -> dict[str, float]:
        planning = {"startup and planning": (self.report.begun_at - self.started_at).total_seconds()}
        return planning | {f"{phase.phase} {phase.title}": phase.seconds for phase in self.report.phases}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--only", help="measure only the dataset with this name")
    parser.add_argument("--smallest", action="store_true", help="run one round with a tiny database as a smoke test")
    parser.add_argument("--snapshot", type=Path, help="measure this file instead of the datasets")
    parser.add_argument("--megabits", type=int, nargs="+", help="restore over ssh at these link speeds; 0 is unlimited")
    parser.add_argument("--without", nargs="+", default=[], metavar="PROGRAM", help="hide these programs from etcd-dr")
    options = parser.parse_args()
    if options.megabits:
        enter_network_namespace()
    precompile()
    binaries = preferred_etcd_binaries(os.environ)
    datasets = [dataset for dataset in DATASETS if options.only in (None, dataset.name)]
    rounds = options.rounds
    if options.smallest:
        datasets = [SMALLEST]
        rounds = 1
    files = (snapshot_file(dataset, etcd=binaries.etcd.parent) for dataset in datasets)
    for file in [options.snapshot] if options.snapshot else files:
        title = f"{file.stem}, {file.stat().st_size / 1e6:.0f} MB"
        if options.megabits:
            print(f"## {title}\n", flush=True)
            compare_over_ssh(file, binaries, link_speeds=options.megabits, hidden=options.without, rounds=rounds)
            continue
        with wiped_cluster(file, binaries) as driver:
            # This recovery loads the data and saves the cluster's own snapshot, which the measured rounds start from.
            plan = driver.restore_plan()
            driver.run(plan)
            results = [measure(driver, plan, binaries) for _ in range(rounds)]
        print("\n".join(format_table(title, results)), flush=True)
    return 0


def measure(driver: RecoveryDriver, plan: Plan, binaries: EtcdBinaries) -> Round:
    """Wipe and restore the three members, and then measure the baseline."""
    driver.stop_all()
    driver.wipe("m1", "m2", "m3")
    command = [PROGRAM, "restore", "--config", driver.directory / "etcd-dr.yaml", "--yes", "-o", "json"]
    os.sync()  # The writes of the setup must not delay the recovery.
    started_at = datetime.now(UTC)
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    seconds = (datetime.now(UTC) - started_at).total_seconds()
    if result.returncode:
        sys.exit(f"the restore failed:\n{result.stdout}{result.stderr}")
    report = RecoveryReport.model_validate_json(json.dumps(json.loads(result.stdout)["report"]))
    baseline = measure_baseline(driver, plan, binaries)
    print(f"{seconds:.2f} s, {baseline}", file=sys.stderr)
    return Round(report, started_at, seconds, baseline)


@contextmanager
def wiped_cluster(file: Path, binaries: EtcdBinaries) -> Iterator[RecoveryDriver]:
    """Provide three wiped members and a bucket with one snapshot."""
    BENCH_DIRECTORY.mkdir(exist_ok=True)
    settings = ClusterSettings(
        quota_bytes=16 << 30, durable=True, heartbeat_milliseconds=100, election_milliseconds=1000
    )
    with tempfile.TemporaryDirectory(prefix="recovery-", dir=BENCH_DIRECTORY) as name:
        directory = Path(name)
        with (
            WeedS3(directory / "weed") as s3,
            LocalCluster(directory / "cluster", binaries=binaries, settings=settings) as cluster,
        ):
            section = s3_store(s3, directory)
            with RecoveryDriver(cluster, directory, store=open_bucket(S3Section(**section))) as driver:
                driver.document["stores"] = [{"name": "here", "s3": section, "prefix": LAYOUT.prefix}]
                driver.write()
                import_snapshot(file, driver)
                driver.wipe("m1", "m2", "m3")
                yield driver


def import_snapshot(file: Path, driver: RecoveryDriver) -> None:
    snapshots = driver.snapshots
    dependencies = FakeToolset(
        scratch=snapshots.scratch,
        decoder=snapshots.decoder,
        context=snapshots.context,
        store=snapshots.store,
        layout=LAYOUT,
        encoder=snapshots.encoder,
    )
    import_file(file, ImportRequest(taken_by="bench"), snapshots.catalog, dependencies=dependencies)


def measure_baseline(driver: RecoveryDriver, plan: Plan, binaries: EtcdBinaries) -> Baseline:
    driver.stop_all()
    work = driver.directory / "baseline"
    shutil.rmtree(work, ignore_errors=True)
    work.mkdir()
    os.sync()
    snapshot = driver.snapshots.catalog.snapshots[0]
    download = timed(
        lambda: fetch_snapshot(
            Archive(driver.snapshots.store, LAYOUT, fake_context()),
            snapshot.manifest,
            work / "snapshot.db",
            decoder=driver.snapshots.decoder,
            files=AtomicFileSink(),
        )
    )
    restore = timed(lambda: restore_once(plan, work, binaries))
    one = start_one(driver, plan, work)
    return Baseline(download, restore, one, start_three(driver))


def restore_once(plan: Plan, work: Path, binaries: EtcdBinaries) -> None:
    [step] = [step for step in plan.steps if step.kind == "build-data" and step.member == "m1"]
    url = "https://127.0.0.1:2"
    command = [
        binaries.etcdutl or binaries.etcdctl,
        "snapshot",
        "restore",
        work / "snapshot.db",
        f"--data-dir={work / 'data'}",
        "--name=m1",
        f"--initial-cluster=m1={url}",
        f"--initial-advertise-peer-urls={url}",
        "--initial-cluster-token=baseline",
    ]
    if step.bump_revision:
        command += [f"--bump-revision={step.bump_revision}", "--mark-compacted"]
    subprocess.run(command, check=True, capture_output=True)


def start_one(driver: RecoveryDriver, plan: Plan, work: Path) -> float:
    """Time the start of a single member on the restored data directory, and then stop it."""
    member = driver.cluster.member("m1")
    recovered_dir = member.data_dir.with_name("m1.recovered")
    member.data_dir.rename(recovered_dir)
    (work / "data").rename(member.data_dir)
    seconds = timed(lambda: (member.start(), member.wait_until_healthy(deadline_seconds=300)))
    member.kill()
    shutil.rmtree(member.data_dir)
    recovered_dir.rename(member.data_dir)
    return seconds


def start_three(driver: RecoveryDriver) -> float:
    """Time a cold start of the three recovered members."""
    return timed(lambda: driver.cluster.start(deadline_seconds=300))


def compare_over_ssh(
    file: Path, binaries: EtcdBinaries, *, link_speeds: Sequence[int], hidden: Sequence[str], rounds: int
) -> None:
    with tempfile.TemporaryDirectory() as name, ssh_cluster(file, Path(name), binaries) as (site, plane):
        compressed = Path(name, "snapshot.db.zst")
        subprocess.run(["zstd", "-q", file, "-o", compressed], check=True)
        for node, program in product(plane.hosts, hidden):
            (plane.directory / node / "bin" / program).symlink_to("/bin/false")
        actions = {"etcd-dr": partial(restore_over_ssh, site), "baseline": partial(restore_manually, plane, compressed)}
        contenders = {label: partial(seconds_until_serving, plane, action) for label, action in actions.items()}
        for megabits in link_speeds:
            limit_link(plane, megabits)
            ours, baseline = alternate(contenders, rounds=rounds).values()
            print(
                f"{f'{megabits} Mbit/s' if megabits else 'loopback'}, {compressed.stat().st_size / 1e6:.0f} MB with "
                f"zstd: etcd serves after {format_spread(ours)} s against {format_spread(baseline)} s, "
                f"ratio {format_ratio(ours, baseline)}",
                flush=True,
            )


def seconds_until_serving(plane: RunningControlPlane, restore: Callable[[], object]) -> float:
    """Wipe the members, and time a restore until the first successful read."""
    for member in plane.cluster.members:
        run_over_ssh(plane, member.name, f"systemctl stop etcd.service && rm -rf {shlex.quote(str(member.data_dir))}*")
    os.sync()
    with recording_reads(plane.cluster) as answered_at:
        started = time.monotonic()
        restore()
        plane.wait_for(lambda: bool(answered_at))
    return min(answered_at) - started


def restore_over_ssh(site: LocalNodes) -> None:
    command = [PROGRAM, "restore", "--yes", "-o", "json"]
    result = subprocess.run(command, cwd=site.directory, capture_output=True, text=True, check=False)
    if result.returncode:
        sys.exit(f"the restore failed:\n{result.stdout}{result.stderr}")
    phases = json.loads(result.stdout)["report"]["phases"]
    print(*(f"{phase['title']} {phase['seconds']:.1f}" for phase in phases), sep=", ", file=sys.stderr)


def restore_manually(plane: RunningControlPlane, compressed: Path) -> None:
    database = Path("/mnt/snapshot.db")

    def restore(member: EtcdProcess) -> None:
        with compressed.open("rb") as file:
            run_over_ssh(plane, member.name, f"cat > {database}.zst", stdin=file)
        commands = [
            f"{shutil.which('zstd')} -d --rm {database}.zst",
            shlex.join(restore_command(member, database)),
            "systemctl start --no-block etcd.service",
            f"rm {database}",
        ]
        run_over_ssh(plane, member.name, " && ".join(commands))

    run_all(restore, plane.cluster.members)


def timed(action: Callable[[], object]) -> float:
    started = time.perf_counter()
    action()
    return time.perf_counter() - started


def format_table(title: str, rounds: Sequence[Round]) -> list[str]:
    totals = [result.command_seconds for result in rounds]
    verified = [result.seconds_until_verified for result in rounds]
    baselines = [result.baseline.seconds(members=3) for result in rounds]
    download = statistics.median(result.baseline.download for result in rounds)
    restore = statistics.median(result.baseline.restore for result in rounds)
    startup_one = statistics.median(result.baseline.start_one for result in rounds)
    startup_three = statistics.median(result.baseline.start_three for result in rounds)
    one = statistics.median(result.baseline.seconds(members=1) for result in rounds)
    three = statistics.median(baselines)
    lines = [f"## {title}", "", "| phase | seconds |", "| --- | ---: |"]
    lines += [
        f"| {name} | {statistics.median(result.phases[name] for result in rounds):.2f} |" for name in rounds[0].phases
    ]
    parts = f"download {download:.2f} + restore {restore:.2f}"
    lines += [
        f"| until the cluster is verified | {format_spread(verified)} |",
        f"| **entire command** | **{format_spread(totals)}** |",
        f"| one-member baseline: {parts} + start {startup_one:.2f} | {one:.2f} |",
        f"| three-member baseline: {parts} + start {startup_three:.2f} | {three:.2f} |",
        "",
        f"Ratio for one member: {format_ratio(totals, (result.baseline.seconds(members=1) for result in rounds))}",
        f"Ratio for three members: {format_ratio(totals, baselines)}",
        f"Ratio for three members, until the cluster is verified: {format_ratio(verified, baselines)}",
        "",
    ]
    return lines


if __name__ == "__main__":
    sys.exit(main())
