"""Measures a restore of three real kubeadm nodes that lost their etcd data, from confirmation until Kubernetes works.

The nodes, the S3 server and etcd-dr share this machine's CPUs, so dedicated nodes are faster. The baseline is a plain
start of the same nodes with their data in place, timed from the first etcd process. It includes no download, shutdown,
copying or verification. Run `make tools SUITE=cluster` first.

etcd-dr starts the API servers only after it has verified etcd, because they would otherwise write to a cluster that
might still be discarded.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_kubeadm.py [--smallest]
"""

from __future__ import annotations

import argparse
import json
import os
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from datetime import datetime
from itertools import groupby
from typing import Any

from etcd_dr.adapters.kubernetes.control_plane import KubeApiServer, open_api_server
from etcd_dr.errors import KubernetesError
from etcd_dr.ports.kubernetes import ApiAccess
from real.kubeadm.cluster import KubeadmCluster
from real.kubeadm.disasters import lose_data
from real.kubeadm.fixtures import kubeadm_skip_reason, protected
from real.kubeadm.machines import Machine, wait_for
from real.kubeadm.protected import ProtectedCluster
from real.peers.local_cluster import preferred_etcd_binaries
from real.programs import locate_program
from tools import kubeadm

NODES = 3
_CONTROLLERS = ("kube-controller-manager", "kube-scheduler")
_STOP = """
for name; do mv /etc/kubernetes/manifests/$name.yaml /root/; done
for name; do while ids=$(crictl ps -q --name "^$name$"); [ -n "$ids" ]; do crictl stop --timeout 0 $ids; done; done
"""
_START = """
for name; do mv /root/$name.yaml /etc/kubernetes/manifests/; done
until grep -qsx "$1" /proc/[0-9]*/comm; do sleep 0.05; done
"""


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--smallest", action="store_true", help="run with one node as a smoke test")
    options = parser.parse_args()
    kit = kubeadm.find(os.environ)
    skip_reason = kubeadm_skip_reason()
    helm = locate_program("helm")
    if kit is None or skip_reason or helm is None:
        print(f"not measured: {skip_reason or 'helm is not installed: run `make tools`'}")
        return 0
    size = 1 if options.smallest else NODES
    with protected(size, kit=kit, etcd=preferred_etcd_binaries(os.environ), helm=helm) as cluster:
        report = measure_restore(cluster)
        baseline = measure_plain_start(cluster.cluster)
    print("\n".join(format_table(report, baseline)), flush=True)
    return 0


def measure_restore(protected_cluster: ProtectedCluster) -> dict[str, Any]:
    """Power off and wipe all nodes, restore the snapshot, and return the recovery report."""
    cluster = protected_cluster.cluster
    protected_cluster.wait_for_snapshot()
    cluster.cut_power()
    lose_data(*cluster.machines.values())
    cluster.boot()
    cluster.wait_for_api("cp1")
    output = protected_cluster.recover("--allow-data-loss")
    document: dict[str, Any] = json.JSONDecoder().raw_decode(output)[0]
    report: dict[str, Any] = document["report"]
    return report


def measure_plain_start(cluster: KubeadmCluster) -> tuple[float, float]:
    """Restart the control plane. Return the seconds until a new pod runs and until all API servers are ready."""
    first, *others = machines = list(cluster.machines.values())

    def wait_until(machine: Machine, condition: Callable[[KubeApiServer], object]) -> None:
        def is_met() -> bool:
            try:
                return bool(condition(server))
            except KubernetesError:
                return False

        access = ApiAccess(f"https://{machine.address}:6443", cluster.kubeconfig().read_bytes())
        with cluster.network.entered(), closing(open_api_server(access)) as server:
            wait_for(f"{machine.name}: Kubernetes", is_met, seconds=300)

    for machine in machines:
        machine.run("sh", "-c", _STOP, "sh", *_CONTROLLERS)
    # Otherwise, the controllers would wait for their old leases to expire.
    cluster.kubectl("delete", "lease", "-n", "kube-system", *_CONTROLLERS)
    for machine in machines:
        machine.run("sh", "-c", f"{_STOP}systemctl restart kubelet", "sh", "kube-apiserver", "etcd")
    first.run("sh", "-c", _START, "sh", "etcd")
    started = time.monotonic()
    for machine in others:
        machine.run("sh", "-c", _START, "sh", "etcd")
    first.run("sh", "-c", f"{_START}systemctl restart kubelet", "sh", "kube-apiserver")
    wait_until(first, lambda server: server.failing_ready_checks(deadline=5) is not None)
    first.run("sh", "-c", _START, "sh", *reversed(_CONTROLLERS))
    wait_until(first, lambda server: not server.advance_trial("baseline", deadline=5).missing)
    pod_seconds = time.monotonic() - started
    for machine in others:
        machine.run("sh", "-c", _START, "sh", "kube-apiserver", *_CONTROLLERS)
    for machine in machines:
        wait_until(machine, lambda server: not server.failing_ready_checks(deadline=5))
    return pod_seconds, time.monotonic() - started


def format_table(report: dict[str, Any], baseline: tuple[float, float]) -> Iterator[str]:
    """Yield table rows with the time from the start of the recovery to each completed phase and milestone."""
    started = datetime.fromisoformat(report["begun_at"])
    completed = sorted(
        (entry for entry in report["timeline"] if entry["kind"] == "done"), key=lambda entry: entry["step"]
    )
    yield from ("| seconds | milestone |", "| ---: | --- |")
    for kind, entries in groupby(completed, key=lambda entry: _step_kind(entry["step"])):
        last = max(datetime.fromisoformat(entry["at"]) for entry in entries)
        yield f"| {(last - started).total_seconds():.1f} | {kind} |"
    ended = datetime.fromisoformat(report["timeline"][-1]["at"])
    yield f"| {report['recovery_seconds']:.1f} | etcd was verified |"
    yield f"| {report['kubernetes_seconds']:.1f} | a new pod ran |"
    durations = report["kubernetes_seconds"], (ended - started).total_seconds()
    yield f"| {durations[1]:.1f} | everything was ready |"
    yield from ("", "| milestone | seconds | plain start s | ratio |", "| --- | ---: | ---: | ---: |")
    for name, seconds, baseline_seconds in zip(("a new pod", "everything ready"), durations, baseline, strict=True):
        yield f"| {name} | {seconds:.1f} | {baseline_seconds:.1f} | {seconds / baseline_seconds:.2f} |"


def _step_kind(step: str) -> str:
    """Return the kind in a step ID, such as `stop-etcd` for `10-stop-etcd-cp2`."""
    parts = step.split("-")[1:]
    return "-".join(parts[:-1] if parts[-1].startswith("cp") else parts)


if __name__ == "__main__":
    sys.exit(main())
