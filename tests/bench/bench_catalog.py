"""Compares `snapshot list` and operator startup with `rclone lsl`, for 10,000 snapshots with and without an index.

The script takes one encrypted and signed snapshot of a real etcd, with 20 control-plane files and three verification
results. It clones the records at hourly intervals with distinct IDs, digests, revisions and sizes, and writes no index.
rclone lists the same objects without reading them.

The table shows the median time and peak resident memory of entire processes. The operator is timed until `/readyz`
succeeds. Its memory is measured until it has stored the index or a snapshot, and has served a scrape.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_catalog.py [--snapshots 10000] [--bucket] [--smallest]
"""

from __future__ import annotations

import argparse
import contextlib
import hashlib
import json
import os
import re
import shutil
import statistics
import subprocess
import tempfile
import time
import urllib.request
from datetime import timedelta
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl

from bench.bench_fleet import fleet_config, listen_address, start_fleet
from bench.bench_startup import PROGRAM, bucket_url
from etcd_dr.adapters.programs import start_child
from etcd_dr.domain.layout import SnapshotId, format_compact_time
from etcd_dr.domain.signatures import SignedRecord
from fakes.signers import SigningUser
from real.peers.local_cluster import preferred_etcd_binaries, to_base64
from real.peers.s3_server import ADMIN, wait_until
from real.peers.weed import WeedS3
from real.programs import require_program

CLUSTER = "c00"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--snapshots", type=int, default=10_000)
    parser.add_argument("--bucket", action="store_true", help="use a SeaweedFS bucket, which takes minutes to fill")
    parser.add_argument("--smallest", action="store_true", help="run once with 30 snapshots as a smoke test")
    options = parser.parse_args()
    count = 30 if options.smallest else options.snapshots
    calls = 1 if options.smallest else 5
    with tempfile.TemporaryDirectory() as name, contextlib.ExitStack() as stack:
        work = Path(name)
        config = prepare(work, count, stack)
        rclone_source = [str(work / "store")]
        if options.bucket:
            server = stack.enter_context(WeedS3(work / "s3"))
            s3_settings = dict(parse_qsl(bucket_url(server, work).partition("?")[2]))
            config["stores"] = [{"name": "main", "s3": {"bucket": "startup", **s3_settings}}]
            keys = f"access_key_id={ADMIN.access_key},secret_access_key={ADMIN.secret_key}"
            rclone_source = [f":s3,provider=Other,{keys},endpoint='{server.endpoint}':startup", "--use-server-modtime"]
            subprocess.run(
                [require_program("rclone"), "copy", "-q", "--transfers=8", work / "store", *rclone_source], check=True
            )
        file = work / "etcd-dr.yaml"
        file.write_text(json.dumps(config))
        list_command = [*PROGRAM, "snapshot", "list", "--config", str(file)]
        print(f"| {count} snapshots | seconds | CPU s | resident MB | CPU ratio to rclone |\n|---|--:|--:|--:|--:|")
        baseline_cpu = measure(
            "rclone lsl", [require_program("rclone"), "lsl", "-q", "--fast-list", *rclone_source], calls
        )
        measure("list without an index", list_command, 1, baseline_cpu)
        run_operator("operator without an index", file, baseline_cpu, until_event="index.stored")
        measure("list", list_command, calls, baseline_cpu)
        measure("list as JSON", [*list_command, "-o", "json"], calls, baseline_cpu)
        if not options.bucket:
            measure(
                "list without a configuration file",
                [*list_command[:-2], "--store", *rclone_source],
                calls,
                baseline_cpu,
            )
        file.write_text(json.dumps(config).replace("0 0 1 1 *", "* * * * *"))
        run_operator("operator", file, baseline_cpu, until_event="snapshot.committed")


def prepare(work: Path, count: int, stack: contextlib.ExitStack) -> dict[str, Any]:
    """Start etcd, fill the directory `store`, and return the configuration."""
    owner = SigningUser(work, "owner")
    clusters = start_fleet(work, 1, preferred_etcd_binaries(os.environ), stack)
    with clusters[0].gateway() as gateway:  # Create one revision for each snapshot.
        for _ in range(count):
            gateway.call("/v3/kv/put", {"key": to_base64(b"/registry/leases/one")})
    (work / "pki").mkdir()
    for number in range(20):
        (work / "pki" / f"certificate-{number}.crt").write_text("x" * 1100)
    subprocess.run([*PROGRAM, "keygen", "-q", "--to", work / "key"], check=True, capture_output=True)
    config = fleet_config(clusters, work, workers=2, round_seconds=15)
    config["encryption"] = {"recipients": re.findall(r"age1\w+", (work / "key").read_text())}
    config["trust"] = {"signing_key": str(owner.key_file), "signers": [owner.public_key_line]}
    config["clusters"][0] |= {
        "retention": {"keep_within": "500d"},
        "control_plane_files": {"files": [str(work / "pki")]},
    }
    config["clusters"][0] |= {"schedule": {"cron": "0 0 1 1 *"}, "objectives": {}}
    (work / "etcd-dr.yaml").write_text(json.dumps(config))
    subprocess.run([*PROGRAM, "snapshot", "save", "--config", work / "etcd-dr.yaml"], check=True, capture_output=True)
    clone_snapshot(work / "store" / "v1" / CLUSTER, owner, count)
    return config


def clone_snapshot(root: Path, owner: SigningUser, count: int) -> None:
    """Replace the only snapshot with `count` hourly clones, of which the newest is one minute old."""
    [folder] = (root / "snapshots").iterdir()
    sign = owner.signatures().sign
    previous = []
    records = {str(f.relative_to(folder)): SignedRecord.of(f.read_bytes()).body for f in folder.rglob("*.json")}
    first = SnapshotId.parse(folder.name)
    timestamp_pattern = re.compile(r"\d{4}-\d\d-\d\dT[\d:]{8}")
    shutil.rmtree(folder)
    for number in range(count):
        at = first.taken_at - timedelta(hours=count - 1 - number, minutes=1)

        def make_unique(text: str, at: Any = at) -> str:
            text = timestamp_pattern.sub(f"{at:%FT%T}", re.sub(r"\d{8}T\d{6}Z", format_compact_time(at), text))
            hex_pattern = r"(?<=[:Z])-?[0-9a-f]{12,64}(?=[\".])"
            return re.sub(
                hex_pattern,
                lambda m: m[0][0] + hashlib.sha256(f"{m[0]}{at}".encode()).hexdigest()[: len(m[0]) - 1],
                text,
            )

        name = make_unique(f'{folder.name}"')[:-1]
        clone_dir = root / "snapshots" / name
        (clone_dir / "proofs").mkdir(parents=True)
        for part in ("data", "companions"):
            (clone_dir / part).write_bytes(b"x" * (1 + number % 97))
        for key, body in records.items():
            record = json.loads(make_unique(body.decode()))
            if key == "manifest.json":
                record |= {"previous": previous, "stored_size_bytes": 1 + number % 97, "duration_seconds": number / 7}
                for field in ("revision", "consistent_index", "all_records", "size_bytes"):
                    record["database"][field] -= count - number
            text = json.dumps(record, sort_keys=True, separators=(",", ":")).encode()
            (clone_dir / make_unique(key)).write_bytes(
                sign(text, record_path=f"{CLUSTER}/snapshots/{name}/{make_unique(key)}")
            )
            if key == "manifest.json":
                reference = {"id": name, "digest": hashlib.sha256(text).hexdigest(), "signed_by": owner.key}
        previous = [reference]
    newest = json.dumps({"cluster": CLUSTER, "snapshots": previous, "version": 1}).encode()
    (root / "newest.json").write_bytes(sign(newest, record_path=f"{CLUSTER}/newest.json"))


def measure(name: str, command: list[str], calls: int, baseline_cpu: float = 0) -> float:
    """Print the table row for a command, and return its CPU seconds."""
    timed = ["/usr/bin/time", "--format=%e %U %S %M", *command]
    results = (subprocess.run(timed, check=True, capture_output=True, text=True) for _ in range(calls))
    figures = [[*map(float, result.stderr.split()[-4:])] for result in results]
    wall, user, system, kibibytes = map(statistics.median, zip(*figures, strict=True))
    print_row(name, wall, user + system, kibibytes, baseline_cpu)
    return user + system


def run_operator(name: str, file: Path, baseline_cpu: float, *, until_event: str) -> None:
    log = file.with_name(f"{name}.log")
    started = time.perf_counter()
    operator = start_child([*PROGRAM, "operator", "--config", file], log=log)

    def responds(path: str) -> bool:
        with (
            contextlib.suppress(OSError, StopIteration),
            urllib.request.urlopen(f"http://{listen_address(log)}/{path}"),
        ):
            return True
        return False

    try:
        wait_until(lambda: responds("readyz"), process=operator, log=log, deadline_seconds=600)
        wall = time.perf_counter() - started
        ticks = Path(f"/proc/{operator.pid}/stat").read_text().split()[13:15]
        wait_until(lambda: until_event in log.read_text(), process=operator, log=log, deadline_seconds=600)
        assert responds("metrics")
        [peak] = re.findall(r"VmHWM:\s+(\d+)", Path(f"/proc/{operator.pid}/status").read_text())
    finally:
        operator.terminate()
        operator.wait()
    print_row(name, wall, sum(map(int, ticks)) / 100, int(peak), baseline_cpu)


def print_row(name: str, wall: float, cpu_seconds: float, kibibytes: float, baseline_cpu: float) -> None:
    ratio = cpu_seconds / (baseline_cpu or cpu_seconds)
    print(f"| {name} | {wall:.2f} | {cpu_seconds:.2f} | {kibibytes * 1024 / 1e6:.0f} | {ratio:.2f} |", flush=True)


if __name__ == "__main__":
    main()
