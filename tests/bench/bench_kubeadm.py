"""From the confirmation of a restore until Kubernetes works, on three real kubeadm nodes whose etcd data is lost.

The nodes, the S3 server and the command share the processors of this machine; a control plane of its own machines is
quicker. The floor is measured afterwards on the same nodes: from the first process of etcd, on data that is in place,
with nothing fetched, stopped, copied or verified. Needs what `make kubeadm` builds.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_kubeadm.py [--smallest]
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from datetime import datetime
from itertools import groupby
from pathlib import Path
from typing import Any

from etcd_dr.adapters.kubernetes.control_plane import KubeApiServer, open_api_server
from etcd_dr.errors import KubernetesError
from etcd_dr.ports.kubernetes import ApiAccess
from real.kubeadm.cluster import KubeadmCluster
from real.kubeadm.disasters import lose_data
from real.kubeadm.fixtures import protected, why_not
from real.kubeadm.machines import Machine, wait_for
from real.kubeadm.protected import ProtectedCluster
from real.peers.local_cluster import preferred_etcd_binaries
from tools import kubeadm

NODES = 3
_LEADERS = ("kube-controller-manager", "kube-scheduler")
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
    parser.add_argument("--smallest", action="store_true", help="one node, to see that all of it runs")
    options = parser.parse_args()
    kit, obstacle = kubeadm.find(os.environ), why_not()
    tools = Path(os.environ.get("ETCD_DR_TOOLS_DIR") or ".tools").absolute()
    helm = shutil.which("helm", path=f"{tools / 'bin'}:{os.environ.get('PATH', '')}")
    if kit is None or obstacle or helm is None:
        print(f"not measured: {obstacle or 'no helm at hand: run `make tools`'}")
        return 0
    size = 1 if options.smallest else NODES
    with protected(size, kit=kit, etcd=preferred_etcd_binaries(os.environ), helm=Path(helm)) as cluster:
        report, floor = recovered(cluster), started(cluster.cluster)
    print("\n".join(table(report, floor)), flush=True)
    return 0


def recovered(protected_cluster: ProtectedCluster) -> dict[str, Any]:
    """Let all nodes lose their data in a power cut, restore the snapshot, and return the report."""
    cluster = protected_cluster.cluster
    protected_cluster.wait_for_snapshot()
    cluster.cut_power()
    lose_data(*cluster.machines.values())
    cluster.boot()
    cluster.wait_for_api("cp1")
    said = protected_cluster.recover("--roll-back")
    answer: dict[str, Any] = json.JSONDecoder().raw_decode(said)[0]
    report: dict[str, Any] = answer["report"]
    return report


def started(cluster: KubeadmCluster) -> tuple[float, float]:
    """Stop the control plane and start it again; return the seconds until a new pod ran, and until all servers were ready."""
    first, *others = machines = list(cluster.machines.values())

    def until(machine: Machine, is_so: Callable[[KubeApiServer], object]) -> None:
        def ask() -> bool:
            try:
                return bool(is_so(server))
            except KubernetesError:
                return False

        access = ApiAccess(f"https://{machine.address}:6443", cluster.kubeconfig().read_bytes())
        with cluster.network.entered(), closing(open_api_server(access)) as server:
            wait_for(f"{machine.name}: Kubernetes", ask, seconds=300)

    for machine in machines:
        machine.run("sh", "-c", _STOP, "sh", *_LEADERS)
    cluster.kubectl("delete", "lease", "-n", "kube-system", *_LEADERS)  # or they would be waited for
    for machine in machines:
        machine.run("sh", "-c", f"{_STOP}systemctl restart kubelet", "sh", "kube-apiserver", "etcd")
    first.run("sh", "-c", _START, "sh", "etcd")
    begun = time.monotonic()
    for machine in others:
        machine.run("sh", "-c", _START, "sh", "etcd")
    first.run("sh", "-c", f"{_START}systemctl restart kubelet", "sh", "kube-apiserver")
    until(first, lambda server: server.failing_ready_checks(deadline=5) is not None)
    first.run("sh", "-c", _START, "sh", *reversed(_LEADERS))
    until(first, lambda server: not server.advance_trial("floor", deadline=5).missing)
    pod_seconds = time.monotonic() - begun
    for machine in others:
        machine.run("sh", "-c", _START, "sh", "kube-apiserver", *_LEADERS)
    for machine in machines:
        until(machine, lambda server: not server.failing_ready_checks(deadline=5))
    return pod_seconds, time.monotonic() - begun


def table(report: dict[str, Any], floor: tuple[float, float]) -> Iterator[str]:
    """Yield when each phase had ended, in seconds after the last look, and the three moments that people wait for."""
    begun = datetime.fromisoformat(report["begun_at"])
    done = sorted((entry for entry in report["timeline"] if entry["kind"] == "done"), key=lambda entry: entry["step"])
    yield from ("| seconds | until |", "| ---: | --- |")
    for kind, together in groupby(done, key=lambda entry: _kind(entry["step"])):
        last = max(datetime.fromisoformat(entry["at"]) for entry in together)
        yield f"| {(last - begun).total_seconds():.1f} | {kind} |"
    ended = datetime.fromisoformat(report["timeline"][-1]["at"])
    yield f"| {report['recovery_seconds']:.1f} | etcd was verified |"
    yield f"| {report['kubernetes_seconds']:.1f} | a new pod ran |"
    ours = report["kubernetes_seconds"], (ended - begun).total_seconds()
    yield f"| {ours[1]:.1f} | everything was ready |"
    yield from ("", "| until | seconds | target | floor | to the floor |", "| --- | ---: | ---: | ---: | ---: |")
    for name, seconds, target, least in zip(("a new pod", "everything ready"), ours, (10, 18), floor, strict=True):
        yield f"| {name} | {seconds:.1f} | {target} | {least:.1f} | {seconds / least:.2f} |"


def _kind(step: str) -> str:
    """Return `stop-etcd` of `10-stop-etcd-cp2`."""
    words = step.split("-")[1:]
    return "-".join(words[:-1] if words[-1].startswith("cp") else words)


if __name__ == "__main__":
    sys.exit(main())
