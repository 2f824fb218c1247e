"""Runs every benchmark at its smallest size, and checks the format of its output.

These tests do not check speed. To measure it, run `make bench` on an idle machine. A new `bench_*.py` needs a
`--smallest` flag that finishes in seconds, and an entry in `EXPECTED_OUTPUT`.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

HERE = Path(__file__).resolve().parent
SCRIPTS = sorted(path.stem for path in HERE.glob("bench_*.py"))

NUMBER = r"\d+(?:\.\d+)?"
SPREAD = rf"{NUMBER} \({NUMBER} to {NUMBER}\)"
VERSION = r"[^|]+"


def table_row(*cells: str, numbers: int = 0) -> str:
    """Return a pattern for a Markdown table row that has these cells, followed by `numbers` numeric cells."""
    return r"\| " + r" \| ".join([*cells, *[NUMBER] * numbers]) + r" \|"


# Each regular expression must match an entire line of output, after runs of whitespace are collapsed.
EXPECTED_OUTPUT = {
    "bench_boltdb": [
        table_row(f"smallest, {NUMBER} MB", "etcd-dr snapshot status -o json", SPREAD, SPREAD, numbers=4),
        table_row(f"smallest, {NUMBER} MB", f"etcdutl {VERSION}", SPREAD, SPREAD, numbers=4),
        table_row(f"smallest, {NUMBER} MB", "etcd-dr snapshot status", SPREAD, SPREAD, numbers=4),
        table_row(f"smallest, {NUMBER} MB", f"etcdutl {VERSION}, table", SPREAD, SPREAD, numbers=4),
        table_row(f"smallest, {NUMBER} MB", "etcd-dr snapshot status --full -o json", SPREAD, SPREAD, numbers=4),
        table_row(f"smallest, {NUMBER} MB", "library: examine", SPREAD, SPREAD, numbers=4),
        table_row(f"smallest, {NUMBER} MB", "library: one process", SPREAD, SPREAD, numbers=4),
        table_row(f"smallest, {NUMBER} MB", "library: hash_kv", SPREAD, SPREAD, numbers=4),
    ],
    "bench_catalog": [
        table_row("rclone lsl", numbers=4),
        table_row("list without an index", numbers=4),
        table_row("list", numbers=4),
        table_row("operator", numbers=4),
    ],
    "bench_comparing": [
        f"{NUMBER} MB, {NUMBER} changes",
        f"examining {NUMBER} s",
        f"comparing {NUMBER} s",
        f"hashing {NUMBER} ms per 1,000 changes",
    ],
    "bench_copy": [
        table_row(
            "directory to directory", *[NUMBER] * 4, rf"{NUMBER} \(copy {NUMBER}, check {NUMBER}\)", NUMBER, SPREAD
        ),
        table_row("S3 to S3", *[NUMBER] * 4, rf"{NUMBER} \(copy {NUMBER}, check {NUMBER}\)", NUMBER, SPREAD),
    ],
    "bench_fleet": [
        f"health checks {NUMBER} of {NUMBER} due",
        f"duration median {NUMBER} s, p99 {NUMBER} s, max {NUMBER} s",
        f"interval median {NUMBER} s, p99 {NUMBER} s, max {NUMBER} s",
        f"snapshots {NUMBER} committed, {NUMBER} slots missed",
        f"delay median {NUMBER} s, p99 {NUMBER} s, max {NUMBER} s",
        f"operator {NUMBER}% of one CPU, {NUMBER} MB private, {NUMBER} threads",
        f"etcd members {NUMBER}% of one CPU",
        f"scrapes median {NUMBER} s, p99 {NUMBER} s, max {NUMBER} s, {NUMBER} kB",
        r"errors 0 \[\]",
        "stopped cleanly True",
    ],
    "bench_health": [
        table_row("rules only", numbers=3),
        table_row(rf"rules with history \({NUMBER} rounds\)", numbers=3),
        table_row("fake members", numbers=3),
        table_row(f"etcd {VERSION}, mTLS", numbers=3),
        table_row(f"etcd {VERSION}, mTLS, with peer ports", numbers=3),
        table_row(f"etcd {VERSION}, mTLS, one member paused", numbers=3),
    ],
    "bench_keys": [
        table_row("history", *[NUMBER] * 6, SPREAD),
        table_row("snapshot", *[NUMBER] * 6, SPREAD),
    ],
    "bench_kubeadm": [
        table_row(NUMBER, "etcd was verified"),
        table_row(NUMBER, "a new pod ran"),
        table_row(NUMBER, "everything was ready"),
        table_row("a new pod", numbers=3),
    ],
    "bench_leases": [
        f"renewal of 2 leases: median {NUMBER} ms, slowest {NUMBER} ms, CPU time {NUMBER} ms",
        f"failover of 2 leases after a crash: {NUMBER} s",
    ],
    "bench_members": [
        f"{NUMBER} keys, {NUMBER} MB",
        table_row("idle", numbers=5),
        table_row("etcdctl snapshot save", numbers=5),
        table_row("etcdctl endpoint hashkv", numbers=5),
        table_row("etcd-dr snapshot save, no HashKV", numbers=5),
        table_row("etcd-dr snapshot save", numbers=5),
        f"health check and key count: {NUMBER} ms of the members' CPU",
    ],
    "bench_memory": [
        table_row(f"tiny, {NUMBER} MB", "status", numbers=3),
        table_row(f"tiny, {NUMBER} MB", "save", numbers=3),
        table_row(f"tiny, {NUMBER} MB", "verify", numbers=3),
    ],
    "bench_moments": [
        table_row("snapshot only", numbers=4),
        table_row(f"snapshot and {NUMBER} changes", numbers=4),
        f"Ratio: {NUMBER}",
    ],
    "bench_new_machines": [
        table_row("old addresses", numbers=5),
        table_row("new addresses, no route to the old ones", numbers=5),
        table_row("new addresses, the old ones drop packets", numbers=5),
    ],
    "bench_objects": [
        table_row("-A -o json", numbers=2),
        table_row(f"etcd-dr objects list, {NUMBER} MB", NUMBER, SPREAD, numbers=2),
        table_row("restore, start, count keys", numbers=3) + r" \|",
    ],
    "bench_objects_restore": [
        table_row(f"{NUMBER} objects", NUMBER, NUMBER, SPREAD),
        table_row(f"{NUMBER} ConfigMaps", NUMBER, NUMBER, SPREAD),
    ],
    "bench_pods": [
        table_row("manual", numbers=3),
        table_row("job", numbers=3),
        table_row("exec", numbers=3),
    ],
    "bench_recording": [
        f"{NUMBER} changes per second, 10 per transaction, lag {NUMBER} s",
        f"operator CPU per 1,000 changes: {NUMBER} ms",
        f"etcd CPU per 1,000 changes: {NUMBER} ms without recording, {NUMBER} ms with recording",
    ],
    "bench_recovery": [
        table_row(f"{NUMBER} preflight", numbers=1),
        table_row(f"{NUMBER} fetch-snapshot", numbers=1),
        table_row(f"{NUMBER} build-data", numbers=1),
        table_row(f"{NUMBER} start-etcd", numbers=1),
        table_row(f"{NUMBER} await-cluster", numbers=1),
        table_row(f"{NUMBER} verify-cluster", numbers=1),
        table_row("until the cluster is verified", SPREAD),
        table_row(r"\*\*entire command\*\*", rf"\*\*{SPREAD}\*\*"),
        table_row(rf"one-member baseline: download {NUMBER} \+ restore {NUMBER} \+ start {NUMBER}", numbers=1),
        table_row(rf"three-member baseline: download {NUMBER} \+ restore {NUMBER} \+ start {NUMBER}", numbers=1),
        f"Ratio for one member: {SPREAD}",
        f"Ratio for three members: {SPREAD}",
    ],
    "bench_save": [
        table_row(f"smallest, {NUMBER} MB", "etcdctl, etcdutl and rclone", SPREAD, SPREAD, NUMBER, "save .+"),
        table_row(f"smallest, {NUMBER} MB", "snapshot save", SPREAD, SPREAD, NUMBER, "startup and exit .+"),
        table_row(f"smallest, {NUMBER} MB", "operator", SPREAD, SPREAD) + r" \| \|",
    ],
    "bench_signatures": [
        table_row(r"snapshot list \(2\)", f"{NUMBER} ms", f"{NUMBER} ms of CPU"),
        table_row("with a trusted signer", f"{NUMBER} ms", f"{NUMBER} ms of CPU"),
        f"Ratio: {NUMBER}",
        table_row("sign one record", f"{NUMBER} ms"),
        table_row("verify one record", f"{NUMBER} ms"),
    ],
    "bench_soak": [
        table_row(numbers=6),
        f"growth in the second half: [+-]{NUMBER} MB per hour",
        r"[1-9]\d* snapshot.committed, \d+ drill.finished, [1-9]\d* health.checked",
        r"errors: \{\}",
        "exit status: 0",
    ],
    "bench_startup": [
        table_row("python -c pass", numbers=4),
        table_row("etcdctl version", numbers=4),
        table_row("rclone version", numbers=4),
        table_row("etcd-dr --help", numbers=4),
        table_row("etcd-dr snapshot --help", numbers=4),
        table_row("etcd-dr version", numbers=4),
        table_row(r"etcd-dr snapshot list \(2, directory\)", numbers=4),
        table_row(r"etcd-dr snapshot list \(2, S3\)", numbers=4),
    ],
    "bench_talos": [
        f"baseline {NUMBER} MB/s {NUMBER} of baseline {NUMBER} s of CPU",
        f"stream {NUMBER} MB/s {NUMBER} of baseline {NUMBER} s of CPU",
        f"save: receiving {NUMBER} MB/s {NUMBER} of baseline {NUMBER} s of CPU for the entire command",
    ],
    "bench_talos_recovery": [
        table_row("talos-wipe", numbers=2),
        table_row("talos-bootstrap", numbers=2),
        table_row("talos-await-members", numbers=2),
        table_row(r"\*\*total\*\*", rf"\*\*{NUMBER}\*\*", rf"\*\*{NUMBER}\*\*"),
        rf"Manual procedure: {NUMBER} s\. Ratio: {NUMBER}, or {NUMBER} with etcd access\.",
    ],
    "bench_upgrade_check": [
        f"write-ahead log: {NUMBER} MB",
        table_row("read files, new connection", SPREAD, SPREAD),
        table_row("read files, open connection", SPREAD, SPREAD),
        table_row("etcd-dr upgrade check", SPREAD, SPREAD),
        table_row("tar of the data directory", SPREAD, SPREAD),
    ],
}


@pytest.fixture(scope="module")
def bench_directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A cache for the generated databases, shared by all scripts."""
    return tmp_path_factory.mktemp("bench")


@pytest.fixture
def required_programs(request: pytest.FixtureRequest, script: str) -> None:
    """Skip the test if a program that the script needs is not installed."""
    request.getfixturevalue("kube_etcd")
    if script == "bench_leases":
        request.getfixturevalue("kube_apiserver_program")
    if script == "bench_objects_restore":
        request.getfixturevalue("kube_programs")
        request.getfixturevalue("stock_program")("kubectl")
    if script == "bench_talos_recovery":
        request.getfixturevalue("stock_program")("talosctl")
    if script in ("bench_kubeadm", "bench_new_machines", "bench_pods"):
        request.getfixturevalue("kubeadm_assets")


def test_every_benchmark_has_expected_output() -> None:
    assert sorted(EXPECTED_OUTPUT) == SCRIPTS


@pytest.mark.slow
def test_benchmarks_can_be_imported() -> None:
    """Benchmarks most often break because a name that they import has changed."""
    subprocess.run([sys.executable, "-c", f"import {', '.join(SCRIPTS)}"], check=True, cwd=HERE, env=_environment())


@pytest.mark.matrix
@pytest.mark.timeout(1800)
@pytest.mark.usefixtures("required_programs")
@pytest.mark.parametrize("script", SCRIPTS)
def test_benchmark_succeeds_and_prints_all_results(script: str, bench_directory: Path) -> None:
    command = [sys.executable, HERE / f"{script}.py", "--smallest"]
    environ = _environment() | {"ETCD_DR_TEST_BENCH_DIR": str(bench_directory)}

    result = subprocess.run(command, check=False, env=environ, capture_output=True, text=True)

    assert result.returncode == 0, result.stderr
    lines = [" ".join(line.split()) for line in result.stdout.splitlines()]
    for pattern in EXPECTED_OUTPUT[script]:
        assert any(re.fullmatch(pattern, line) for line in lines), f"no line matches {pattern}:\n{result.stdout}"


def _environment() -> dict[str, str]:
    return {**os.environ, "PYTHONPATH": f"{HERE.parent}:{HERE.parents[1]}"}
