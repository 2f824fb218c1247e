"""A year of snapshots: `snapshot list` and the operator over 10,000, without and with the index, beside `rclone lsl`.

One snapshot is taken of a real etcd, encrypted, signed, with twenty companions and three proofs. The others are its
records again, an hour apart, with ids, digests, revisions and sizes of their own, as a release without an index leaves
them. rclone lists the same objects and reads none. Whole processes; medians; memory is the peak of all that is resident.
The operator is ready when `/readyz` says so, and its memory counts until it has answered a scrape and stored a snapshot.

Targets: the listing takes at most 1.5 times the CPU time of rclone, and the operator stays below 300 MB.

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
import sys
import tempfile
import time
import urllib.request
from datetime import timedelta
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl

from bench.bench_fleet import address, fleet, settings
from bench.bench_startup import PROGRAM, bucket_url
from etcd_dr.adapters.programs import start_child
from etcd_dr.domain.layout import SnapshotId, format_compact_time
from etcd_dr.domain.signatures import SignedRecord
from fakes.signers import Person
from real.peers.local_cluster import encoded, preferred_etcd_binaries
from real.peers.s3_server import ADMIN, wait_until
from real.peers.weed import WeedS3

RCLONE = str(Path(sys.executable).with_name("rclone"))
CLUSTER = "c00"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--snapshots", type=int, default=10_000)
    parser.add_argument("--bucket", action="store_true", help="in SeaweedFS, which takes minutes to fill")
    parser.add_argument("--smallest", action="store_true", help="one call over 30, to see that all of it runs")
    said = parser.parse_args()
    count, calls = (30, 1) if said.smallest else (said.snapshots, 5)
    with tempfile.TemporaryDirectory() as name, contextlib.ExitStack() as stack:
        work = Path(name)
        config = prepare(work, count, stack)
        listed = [str(work / "store")]
        if said.bucket:
            server = stack.enter_context(WeedS3(work / "s3"))
            options = dict(parse_qsl(bucket_url(server, work).partition("?")[2]))
            config["stores"] = [{"name": "main", "s3": {"bucket": "startup", **options}}]
            keys = f"access_key_id={ADMIN.access_key},secret_access_key={ADMIN.secret_key}"
            listed = [f":s3,provider=Other,{keys},endpoint='{server.endpoint}':startup", "--use-server-modtime"]
            subprocess.run([RCLONE, "copy", "-q", "--transfers=8", work / "store", *listed], check=True)
        file = work / "etcd-dr.yaml"
        file.write_text(json.dumps(config))
        ours = [*PROGRAM, "snapshot", "list", "--config", str(file)]
        print(f"| {count} snapshots | seconds | of processor | MB | to rclone |\n|---|--:|--:|--:|--:|")
        floor = measure("rclone lsl", [RCLONE, "lsl", "-q", "--fast-list", *listed], calls)
        measure("list, from the records", ours, 1, floor)
        run_operator("operator, from the records", file, floor)
        measure("list", ours, calls, floor)
        measure("list as JSON", [*ours, "-o", "json"], calls, floor)
        if not said.bucket:
            measure("list, no settings", [*ours[:-2], "--store", *listed], calls, floor)
        file.write_text(json.dumps(config).replace("0 0 1 1 *", "* * * * *"))
        run_operator("operator", file, floor)


def prepare(work: Path, count: int, stack: contextlib.ExitStack) -> dict[str, Any]:
    """Start etcd, fill the directory `store`, and return the configuration."""
    owner, clusters = Person(work, "owner"), fleet(work, 1, preferred_etcd_binaries(os.environ), stack)
    with clusters[0].gateway() as gateway:  # a revision for each snapshot
        for _ in range(count):
            gateway.call("/v3/kv/put", {"key": encoded(b"/registry/leases/one")})
    (work / "pki").mkdir()
    for number in range(20):
        (work / "pki" / f"certificate-{number}.crt").write_text("x" * 1100)
    subprocess.run([*PROGRAM, "keygen", "-q", "--to", work / "key"], check=True, capture_output=True)
    config = settings(clusters, work, workers=2, round_seconds=15)
    config["encryption"] = {"recipients": re.findall(r"age1\w+", (work / "key").read_text())}
    config["trust"] = {"signing_key": str(owner.key_file), "signers": [owner.line]}
    config["clusters"][0] |= {"retention": {"keep_within": "500d"}, "companions": {"files": [str(work / "pki")]}}
    config["clusters"][0] |= {"schedule": {"cron": "0 0 1 1 *"}, "objectives": {}}
    (work / "etcd-dr.yaml").write_text(json.dumps(config))
    subprocess.run([*PROGRAM, "snapshot", "save", "--config", work / "etcd-dr.yaml"], check=True, capture_output=True)
    repeat(work / "store" / "v1" / CLUSTER, owner, count)
    return config


def repeat(root: Path, owner: Person, count: int) -> None:
    """Put so many snapshots in the place of the one that is there; the last is of a minute ago."""
    [folder], sign, previous = (root / "snapshots").iterdir(), owner.signatures().sign, []
    records = {str(f.relative_to(folder)): SignedRecord.of(f.read_bytes()).body for f in folder.rglob("*.json")}
    first, stamp = SnapshotId.parse(folder.name), re.compile(r"\d{4}-\d\d-\d\dT[\d:]{8}")
    shutil.rmtree(folder)
    for number in range(count):
        at = first.taken_at - timedelta(hours=count - 1 - number, minutes=1)

        def own(text: str, at: Any = at) -> str:
            text = stamp.sub(f"{at:%FT%T}", re.sub(r"\d{8}T\d{6}Z", format_compact_time(at), text))
            hexes = r"(?<=[:Z])-?[0-9a-f]{12,64}(?=[\".])"
            return re.sub(
                hexes, lambda m: m[0][0] + hashlib.sha256(f"{m[0]}{at}".encode()).hexdigest()[: len(m[0]) - 1], text
            )

        name = own(f'{folder.name}"')[:-1]
        place = root / "snapshots" / name
        (place / "proofs").mkdir(parents=True)
        for part in ("data", "companions"):
            (place / part).write_bytes(b"x" * (1 + number % 97))
        for key, body in records.items():
            record = json.loads(own(body.decode()))
            if key == "manifest.json":
                record |= {"previous": previous, "stored_size_bytes": 1 + number % 97, "duration_seconds": number / 7}
                for counted in ("revision", "consistent_index", "all_records", "size_bytes"):
                    record["database"][counted] -= count - number
            text = json.dumps(record, sort_keys=True, separators=(",", ":")).encode()
            (place / own(key)).write_bytes(sign(text, record_path=f"{CLUSTER}/snapshots/{name}/{own(key)}"))
            if key == "manifest.json":
                named = {"id": name, "digest": hashlib.sha256(text).hexdigest(), "signed_by": owner.key}
        previous = [named]
    newest = json.dumps({"cluster": CLUSTER, "snapshots": previous, "version": 1}).encode()
    (root / "newest.json").write_bytes(sign(newest, record_path=f"{CLUSTER}/newest.json"))


def measure(name: str, command: list[str], calls: int, floor: float = 0) -> float:
    """Print the row of a command, and return its processor seconds."""
    timed = ["/usr/bin/time", "--format=%e %U %S %M", *command]
    ran = (subprocess.run(timed, check=True, capture_output=True, text=True) for _ in range(calls))
    figures = [[*map(float, done.stderr.split()[-4:])] for done in ran]
    wall, user, system, kibibytes = map(statistics.median, zip(*figures, strict=True))
    row(name, wall, user + system, kibibytes, floor)
    return user + system


def run_operator(name: str, file: Path, floor: float) -> None:
    log, begun = file.with_name(f"{name}.log"), time.perf_counter()
    operator = start_child([*PROGRAM, "operator", "--config", file], log=log)

    def answers(path: str) -> bool:
        with contextlib.suppress(OSError, StopIteration), urllib.request.urlopen(f"http://{address(log)}/{path}"):
            return True
        return False

    try:
        wait_until(lambda: answers("readyz"), process=operator, log=log, deadline_seconds=600)
        wall, ticks = time.perf_counter() - begun, Path(f"/proc/{operator.pid}/stat").read_text().split()[13:15]
        done = "index.stored" if "records" in name else "snapshot.committed"
        wait_until(lambda: done in log.read_text(), process=operator, log=log, deadline_seconds=600)
        assert answers("metrics")
        [peak] = re.findall(r"VmHWM:\s+(\d+)", Path(f"/proc/{operator.pid}/status").read_text())
    finally:
        operator.terminate()
        operator.wait()
    row(name, wall, sum(map(int, ticks)) / 100, int(peak), floor)


def row(name: str, wall: float, processor: float, kibibytes: float, floor: float) -> None:
    ratio = processor / (floor or processor)
    print(f"| {name} | {wall:.2f} | {processor:.2f} | {kibibytes * 1024 / 1e6:.0f} | {ratio:.2f} |", flush=True)


if __name__ == "__main__":
    main()
