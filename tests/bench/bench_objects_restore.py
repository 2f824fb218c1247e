"""Compares `etcd-dr objects restore` of a deleted namespace with `kubectl create` of the same objects.

The first comparison uses the sample application in real/shop.py, on a real API server with its controllers. kubectl
uses manifests that were saved before the deletion, without UIDs, owners or old ReplicaSets. It therefore loses the
rollout history and the volumes of PVCs. Both times cover the entire process.

The second comparison uses 2,000 ConfigMaps of a typical size. etcd-dr writes eight objects at a time. For 400
ConfigMaps, the ratio was 0.60 with eight concurrent writes, and 0.64 with four or sixteen.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_objects_restore.py [--rounds 5] [--smallest]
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
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

from bench.programs import PROGRAM, precompile
from bench.rounds import format_ratio
from etcd_dr.ports.kubernetes import KubernetesObject
from real.lost_objects import kube_command_line, open_admin_api
from real.peers.kube_apiserver import KubeApiserver
from real.peers.kube_controllers import KubeControllers, is_ready_for_pods
from real.peers.local_cluster import preferred_etcd_binaries
from real.programs import locate_program
from real.shop import delete_shop, fill_shop, settle, shop_objects, wait_while
from tools import envtest

CONFIG_MAPS = 2000
_INSTANCE_METADATA = (
    "creationTimestamp",
    "generation",
    "managedFields",
    "ownerReferences",
    "resourceVersion",
    "selfLink",
    "uid",
)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--smallest", action="store_true", help="run one round as a smoke test")
    options = parser.parse_args()
    precompile()
    programs = envtest.find(os.environ)
    kubectl = locate_program("kubectl")
    if programs is None or kubectl is None:
        print("not measured: needs kube-apiserver, its controllers and kubectl: run `make tools SUITE=integration`")
        return
    with (
        tempfile.TemporaryDirectory(prefix="etcd-dr-bench-") as directory,
        KubeApiserver(
            Path(directory),
            program=programs / envtest.API_SERVER,
            etcd_binaries=preferred_etcd_binaries(os.environ),
            has_controllers=True,
        ) as server,
        KubeControllers(server, program=programs / envtest.CONTROLLER_MANAGER),
    ):
        names = [f"shop-{count}" for count in range(1 if options.smallest else options.rounds)]
        rounds = [measure_application(server, name, Path(directory), kubectl) for name in names]
        count = 50 if options.smallest else CONFIG_MAPS
        bulk_rounds = [
            measure_config_maps(server, f"many-{name}", Path(directory), kubectl, count=count) for name in names[:3]
        ]
    object_counts, restore_seconds, kubectl_seconds = zip(*rounds, strict=True)
    print("| objects | etcd-dr objects restore s | kubectl create s | ratio |\n| --- | ---: | ---: | ---: |")
    print_row(f"{statistics.median(object_counts):.0f} objects", restore_seconds, kubectl_seconds)
    print_row(f"{count} ConfigMaps", *zip(*bulk_rounds, strict=True))


def print_row(objects: str, restore_seconds: Sequence[float], kubectl_seconds: Sequence[float]) -> None:
    times = f"{statistics.median(restore_seconds):.2f} | {statistics.median(kubectl_seconds):.2f}"
    print(f"| {objects} | {times} | {format_ratio(restore_seconds, kubectl_seconds)} |")


def measure_application(
    server: KubeApiserver, namespace: str, directory: Path, kubectl: str
) -> tuple[int, float, float]:
    """Restore the application with both tools. Return the object count and the seconds for etcd-dr and kubectl."""
    fill_shop(server, namespace)
    before = shop_objects(server, namespace)
    delete_shop(server, namespace)
    count, seconds, results = restore(server, namespace, directory)
    settle(server, namespace)
    created = {(result["kind"], result["name"]) for result in results if result["outcome"] == "created"}
    created = {(kind, name) for kind, name in created if kind != "ReplicaSet"}  # The Deployment recreates these.
    created.discard(("ServiceAccount", "default"))  # A controller races to create this in every new namespace.
    delete_shop(server, namespace)
    server.make_namespace(namespace)
    with open_admin_api(server) as api:  # kubectl cannot create a pod until its service account is ready.
        wait_while(
            lambda: None if is_ready_for_pods(api.get, namespace, release=server.release) else "no token for pods yet"
        )
    items = [
        strip_server_fields(manifest)
        for manifest in before.values()
        if (manifest["kind"], manifest["metadata"]["name"]) in created
    ]
    return count, seconds, create([kubectl, f"--kubeconfig={server.admin_kubeconfig}"], items)


def measure_config_maps(
    server: KubeApiserver, namespace: str, directory: Path, kubectl: str, *, count: int
) -> tuple[float, float]:
    """Create, delete and restore ConfigMaps. Return the seconds for etcd-dr and kubectl."""
    server.make_namespace(namespace)
    data = {"settings.yaml": "".join(f"option-{line}: value-{line}\n" for line in range(40))}
    items = [
        {
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"name": f"settings-{index}", "namespace": namespace, "labels": {"app": "shop"}},
            "data": data,
        }
        for index in range(count)
    ]
    kubectl_seconds = create([kubectl, f"--kubeconfig={server.admin_kubeconfig}"], items)
    delete_shop(server, namespace)
    return restore(server, namespace, directory)[1], kubectl_seconds


def restore(server: KubeApiserver, namespace: str, directory: Path) -> tuple[int, float, list[KubernetesObject]]:
    """Restore a deleted namespace. Return the number of objects created, the seconds and the per-object results."""
    command = [PROGRAM, "objects", "restore", "-n", namespace, "--before-deletion", "--yes", "-o", "json"]
    environ = {**kube_command_line(server, directory).environment, "HOME": str(directory)}
    started = time.perf_counter()
    process = subprocess.run(command, cwd=directory, env=environ, capture_output=True, text=True, check=False)
    seconds = time.perf_counter() - started
    results = json.loads(process.stdout).get("results", []) if process.stdout else []
    outcomes = Counter(result["outcome"] for result in results)
    if not outcomes["created"] or outcomes.keys() - {"created", "exists"}:
        sys.exit(f"the restore failed:\n{process.stderr}")
    return outcomes["created"], seconds, results


def create(kubectl: list[str], items: list[KubernetesObject]) -> float:
    """Create the objects with kubectl, and return the duration in seconds."""
    text = json.dumps({"apiVersion": "v1", "kind": "List", "items": items})
    started = time.perf_counter()
    result = subprocess.run([*kubectl, "create", "-f", "-"], input=text, capture_output=True, text=True, check=False)
    seconds = time.perf_counter() - started
    if result.returncode:
        sys.exit(f"kubectl failed:\n{result.stderr}")
    return seconds


def strip_server_fields(saved: KubernetesObject) -> KubernetesObject:
    """Return an object without the status and metadata of the deleted instance."""
    metadata = {name: value for name, value in saved["metadata"].items() if name not in _INSTANCE_METADATA}
    return {name: value for name, value in saved.items() if name != "status"} | {"metadata": metadata}


if __name__ == "__main__":
    main()
