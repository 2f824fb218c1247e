"""Compares `etcd-dr restore --dry-run` with the same dry run without the comparison of workloads.

The cluster has 5,000 Nodes and 150,000 pods, or the keys of `--snapshot FILE`. After its snapshot, 5% of the objects
change: a third each are modified, deleted, and created under another name. A dry run compares once. A restore
compares twice, before it stops the cluster.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_workloads.py [--rounds 3] [--nodes 5000] [--snapshot FILE]
"""

from __future__ import annotations

import argparse
import json
import os
import random
import subprocess
import sys
import tempfile
import time
from base64 import b64decode, b64encode
from collections.abc import Iterable, Iterator
from functools import partial
from pathlib import Path

from bench.large_cluster import copy_tenant, create_tenant
from bench.private_memory import PrivateMemory
from bench.processor_time import child_cpu_seconds
from bench.programs import precompile
from bench.rounds import alternate, format_ratio, format_spread
from etcd_dr import boltdb
from etcd_dr.domain.database import KeyVersion
from real.local_nodes import LocalNodes
from real.peers.kube_apiserver import KubeApiserver
from real.peers.local_cluster import ClusterSettings, LocalCluster, preferred_etcd_binaries
from tools import envtest

_MAIN = "from etcd_dr.cli import main; main()"
_WITHOUT_COMPARISON = (
    "from etcd_dr.workflows.recovery.checks import checked_plan; "
    "checked_plan.preview_workloads = lambda plan, *_, **__: plan"
)
Record = tuple[bytes, bytes | None]


def generate(directory: Path, nodes: int) -> Iterator[Record]:
    program = envtest.find(os.environ, envtest.MINOR) / envtest.API_SERVER
    with KubeApiserver(directory, program=program, etcd_binaries=preferred_etcd_binaries(os.environ)) as server:
        create_tenant(server)
        with server.etcd.gateway() as gateway:
            stored = gateway.call("/v3/kv/range", {"key": "AA==", "range_end": "AA=="})["kvs"]
    records = {b64decode(kv["key"]): b64decode(kv.get("value", "")) for kv in stored}
    yield from records.items()
    for tenant in copy_tenant(records, nodes):
        yield from tenant.items()


def write(cluster: LocalCluster, records: Iterable[Record]) -> None:
    """Write the records in batches, and compact the history as an API server does."""
    with cluster.members[0].gateway(timeout_seconds=600) as gateway:
        batch = []
        for key, value in records:
            request = {"key": b64encode(key).decode(), **({"value": b64encode(value).decode()} if value else {})}
            batch.append({"request_delete_range" if value is None else "request_put": request})
            if len(batch) == 100:
                gateway.call("/v3/kv/txn", {"success": batch})
                batch = []
        revision = gateway.call("/v3/kv/txn", {"success": batch})["header"]["revision"]
        gateway.call("/v3/kv/compaction", {"revision": revision, "physical": True})


def noting_changes(records: Iterable[Record], changes: list[Record]) -> Iterator[Record]:
    generator = random.Random(0)
    for key, value in records:
        if generator.random() < 0.05 and not key.endswith((b"/kube-system", b"/default")):
            changes.append(generator.choice([(key, value), (key, None), (key + b"-new", value)]))
        yield key, value


def dry_run(site: LocalNodes, *, compares: bool) -> tuple[float, float, float]:
    code = _MAIN if compares else f"{_WITHOUT_COMPARISON}; {_MAIN}"
    command = [sys.executable, "-c", code, "restore", "--dry-run", "-o", "json"]
    started_at, cpu_before = time.monotonic(), child_cpu_seconds()
    with (
        subprocess.Popen(command, cwd=site.directory, stdout=subprocess.PIPE) as child,
        PrivateMemory(child.pid) as memory,
    ):
        result = json.loads(child.communicate()[0])
    assert result["result"] != "failed", result
    assert (result["workloads"] or {}).get("compared_with") == ("the running cluster" if compares else None), result
    return time.monotonic() - started_at, child_cpu_seconds() - cpu_before, memory.peak_bytes / 1e6


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--nodes", type=int, default=5000)
    parser.add_argument("--snapshot", type=Path)
    options = parser.parse_args()
    precompile()
    settings = ClusterSettings(size=1, quota_bytes=8 << 30)
    with (
        tempfile.TemporaryDirectory() as name,
        LocalCluster(Path(name, "etcd"), binaries=preferred_etcd_binaries(os.environ), settings=settings) as cluster,
    ):
        records = generate(Path(name, "kubernetes"), options.nodes)
        if options.snapshot:
            records = ((key, KeyVersion.parse(record).value) for key, record in boltdb.living_records(options.snapshot))
        changes: list[Record] = []
        write(cluster, noting_changes(records, changes))
        site = LocalNodes(cluster, Path(name))
        subprocess.run([sys.executable, "-c", _MAIN, "snapshot", "save"], cwd=name, check=True)
        write(cluster, changes)
        contenders = {"with": partial(dry_run, site, compares=True), "without": partial(dry_run, site, compares=False)}
        runs = alternate(contenders, rounds=options.rounds)
    print(f"{len(changes):,} objects have changed")
    for index, unit in enumerate(("seconds", "CPU seconds", "MB of private memory")):
        ours, baseline = ([run[index] for run in runs[name]] for name in contenders)
        print(f"{unit}: {format_spread(ours)} against {format_spread(baseline)}, ratio {format_ratio(ours, baseline)}")


if __name__ == "__main__":
    main()
