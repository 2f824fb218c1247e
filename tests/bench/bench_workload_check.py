"""Compares one observation of the workloads after a restore with `kubectl get deployments -A`.

A real API server has 5,000 Nodes, 15,000 Deployments and 150,000 pods. No Deployment is available, so the observation
lists as many pods as it ever does.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_workload_check.py [--rounds 3] [--nodes 5000]
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
import time
from functools import partial
from pathlib import Path

from bench.bench_workloads import generate, write
from bench.private_memory import PrivateMemory
from bench.programs import precompile
from bench.rounds import alternate, format_ratio, format_spread
from real.peers.kube_apiserver import TenantApiserver
from real.peers.local_cluster import ClusterSettings, LocalCluster, preferred_etcd_binaries
from real.programs import locate_program
from tools import envtest

_OBSERVE = """
import pathlib, sys
from etcd_dr.adapters.context import CancellationSwitch, NoEvents, SystemClock, SystemTokens
from etcd_dr.adapters.kubernetes.workloads import open_workload_api
from etcd_dr.ports.context import Context
from etcd_dr.workflows.recovery.applications.observer import WorkloadObserver

context = Context(SystemClock(), SystemTokens(), NoEvents(), None, CancellationSwitch())
api = open_workload_api(pathlib.Path(sys.argv[1]))
observer = WorkloadObserver(api, context, 0, context.clock.now(), context.clock.now(), has_restarted_kubelets=False)
assert len(observer.observe(None)) == int(sys.argv[2])
"""


def measure(*command: str | Path) -> tuple[float, float]:
    started_at = time.monotonic()
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as child, PrivateMemory(child.pid) as memory:
        assert child.wait() == 0
    return time.monotonic() - started_at, memory.peak_bytes / 1e6


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--nodes", type=int, default=5000)
    options = parser.parse_args()
    precompile()
    program = envtest.find(os.environ, envtest.MINOR) / envtest.API_SERVER
    settings = ClusterSettings(size=1, quota_bytes=8 << 30)
    with (
        tempfile.TemporaryDirectory() as name,
        LocalCluster(Path(name, "etcd"), binaries=preferred_etcd_binaries(os.environ), settings=settings) as cluster,
    ):
        records = generate(Path(name, "template"), options.nodes)
        write(cluster, (record for record in records if b"/secrets/" not in record[0]))
        with TenantApiserver(Path(name, "server"), program=program, etcd=cluster, prefix="/registry") as server:
            kubeconfig = server.admin_kubeconfig
            contenders = {
                "etcd-dr": partial(measure, sys.executable, "-c", _OBSERVE, kubeconfig, str(3 * options.nodes)),
                "kubectl": partial(
                    measure, locate_program("kubectl"), "--kubeconfig", kubeconfig, "get", "deployments", "-A"
                ),
            }
            runs = alternate(contenders, rounds=options.rounds)
    for index, unit in enumerate(("seconds", "MB of private memory")):
        ours, baseline = ([run[index] for run in runs[name]] for name in contenders)
        print(f"{unit}: {format_spread(ours)} against {format_spread(baseline)}, ratio {format_ratio(ours, baseline)}")


if __name__ == "__main__":
    main()
