"""A deleted namespace brought back by `etcd-dr objects restore`, beside `kubectl create` of the same objects.

The namespace is that of the tests (real/shop.py), on a real API server with its controllers. For kubectl its objects were
saved before, which few people have done: without uids and owners, and without the old ReplicaSets. So there is no rollout to
undo then, and claims lose their volumes. Seconds are what the command says itself for ours, before its second look of 20 s,
and the whole process for kubectl.

Then many ConfigMaps, of the size that applications have: `kubectl create -f` makes them, their namespace is deleted, and it
comes back.

Eight objects are written at a time: with four or sixteen, 400 ConfigMaps took 0.64 of kubectl's time, with eight 0.60.

Targets: 10 s for the first, and a ratio of 1 for the second.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_objects_restore.py [--rounds 5] [--smallest]
"""

from __future__ import annotations

import argparse
import json
import os
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from etcd_dr.ports.kubernetes import KubernetesObject
from real.lost_objects import administrator, command_for
from real.peers.kube_apiserver import KubeApiserver
from real.peers.kube_controllers import KubeControllers, takes_pods
from real.peers.local_cluster import preferred_etcd_binaries
from real.shop import delete_shop, fill_shop, settle, shop_objects, wait_while
from tools import envtest

SECONDS_TARGET, RATIO_TARGET = 10.0, 1.0
CONFIG_MAPS = 2000
_OF_A_LIFE = (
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
    parser.add_argument("--smallest", action="store_true", help="one round, to see that all of it runs")
    asked = parser.parse_args()
    programs = next(envtest.find_control_plane_dirs(os.environ), None)
    tools = Path(os.environ.get("ETCD_DR_TOOLS_DIR") or ".tools").absolute()
    kubectl = shutil.which("kubectl", path=f"{tools / 'bin'}:{os.environ.get('PATH', '')}")
    if programs is None or kubectl is None:
        print("not measured: needs kube-apiserver, its controllers and kubectl: run `make envtest tools`")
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
        names = [f"shop-{number}" for number in range(1 if asked.smallest else asked.rounds)]
        rounds = [measured(server, name, Path(directory), kubectl) for name in names]
        number = 50 if asked.smallest else CONFIG_MAPS
        many = [measured_many(server, f"many-{name}", Path(directory), kubectl, number=number) for name in names[:3]]
    made, ours, theirs = (statistics.median(values) for values in zip(*rounds, strict=True))
    print("| what | seconds | ratio |\n| --- | ---: | ---: |")
    print(f"| etcd-dr objects restore, {made:.0f} objects | {ours:.2f} | {ours / theirs:.2f} |")
    print(f"| kubectl create of the same | {theirs:.2f} | 1.00 |")
    our_many, their_many = (statistics.median(values) for values in zip(*many, strict=True))
    ratio = statistics.median(ours / theirs for ours, theirs in many)
    print(f"| etcd-dr objects restore, {number} ConfigMaps | {our_many:.2f} | {ratio:.2f} |")
    print(f"| kubectl create -f of the same | {their_many:.2f} | 1.00 |")
    print(f"\n{ours:.2f} s: {'met' if ours <= SECONDS_TARGET else 'MISSED'}")
    print(f"{ratio:.2f} of kubectl: {'met' if ratio <= RATIO_TARGET else 'MISSED'}")


def measured(server: KubeApiserver, namespace: str, directory: Path, kubectl: str) -> tuple[int, float, float]:
    """Fill a namespace, lose it twice and bring it back, once each way; return how many objects, and the seconds of both."""
    fill_shop(server, namespace)
    before = shop_objects(server, namespace)
    delete_shop(server, namespace)
    number, seconds, results = restore(server, namespace, directory)
    settle(server, namespace)
    created = {(each["kind"], each["name"]) for each in results if each["outcome"] == "created"}
    created = {each for each in created if each[0] != "ReplicaSet"}  # its Deployment makes one of the same name
    created.discard(("ServiceAccount", "default"))  # a new namespace has one soon, and who made it first is chance
    delete_shop(server, namespace)
    server.make_namespace(namespace)
    with administrator(server) as api:  # a person would call kubectl again where the account of a pod was late
        wait_while(lambda: None if takes_pods(api.get, namespace, release=server.release) else "no token for pods yet")
    items = [clean(each) for each in before.values() if (each["kind"], each["metadata"]["name"]) in created]
    return number, seconds, create([kubectl, f"--kubeconfig={server.admin_kubeconfig}"], items)


def measured_many(
    server: KubeApiserver, namespace: str, directory: Path, kubectl: str, *, number: int
) -> tuple[float, float]:
    """Create many objects, lose them and bring them back; return the seconds of the restore and of kubectl."""
    server.make_namespace(namespace)
    data = {"settings.yaml": "".join(f"option-{line}: value-{line}\n" for line in range(40))}
    items = [
        {
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"name": f"settings-{each}", "namespace": namespace, "labels": {"app": "shop"}},
            "data": data,
        }
        for each in range(number)
    ]
    theirs = create([kubectl, f"--kubeconfig={server.admin_kubeconfig}"], items)
    delete_shop(server, namespace)
    return restore(server, namespace, directory)[1], theirs


def restore(server: KubeApiserver, namespace: str, directory: Path) -> tuple[int, float, list[KubernetesObject]]:
    """Bring a deleted namespace back; return how many objects were created, in which time, and what became of each."""
    done = command_for(server, directory)(
        "objects", "restore", "-n", namespace, "--before-deletion", "--yes", "-o", "json"
    )
    said = re.search(r"(\d+) objects created in (?:(\d+)m )?([\d.]+)s", done.err)
    # One Job had finished, and is left out.
    if said is None or {each["outcome"] for each in done.document["results"]} - {"created", "exists"}:
        sys.exit(f"the restore failed:\n{done.err}")
    return int(said[1]), 60 * int(said[2] or 0) + float(said[3]), done.document["results"]


def create(kubectl: list[str], items: list[KubernetesObject]) -> float:
    """Create what was saved, and return the seconds."""
    text = json.dumps({"apiVersion": "v1", "kind": "List", "items": items})
    begun = time.perf_counter()
    done = subprocess.run([*kubectl, "create", "-f", "-"], input=text, capture_output=True, text=True, check=False)
    seconds = time.perf_counter() - begun
    if done.returncode:
        sys.exit(f"kubectl failed:\n{done.stderr}")
    return seconds


def clean(saved: KubernetesObject) -> KubernetesObject:
    """Return an object without what belongs to its first life."""
    metadata = {name: value for name, value in saved["metadata"].items() if name not in _OF_A_LIFE}
    return {**saved, "metadata": metadata, "status": None}


if __name__ == "__main__":
    main()
