"""A StatefulSet of three, scaled to 0 with empty claims, is restored from S3: by hand, by Job, and through exec.

Node, store and command share this machine. Needs what `make kubeadm` builds, and room for twelve times the database.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_pods.py [--megabytes 2000 | --smallest] [--way hand|job|exec]
"""

import argparse
import json
import os
import shutil
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from bench.etcd_files import Shape, snapshot_file
from real.kubeadm.fixtures import why_not
from real.kubeadm.machines import Network
from real.kubeadm.pods import EtcdSet, node_for_pods
from real.kubeadm.store import WeedBeside
from real.peers.local_cluster import EtcdBinaries, preferred_etcd_binaries
from tools import container_image, image_archive, kubeadm

OURS, BY_HAND = "rig.invalid/etcd-dr:bench", "rig.invalid/etcdutl:bench"
RESTORE = """cd /data; etcdutl snapshot restore db --data-dir new --bump-revision 1000000000 --mark-compacted --name $0 \
--initial-cluster $1 --initial-advertise-peer-urls https://$0.etcd:2380; rm db; mv new/member/wal new/member ."""


class LargeSet(EtcdSet):
    def _manifests(self, **more: str) -> dict[str, Any]:
        made = super()._manifests(**more)
        [etcd] = made["StatefulSet"]["spec"]["template"]["spec"]["containers"]
        etcd |= {"args": [*etcd["args"], f"--quota-backend-bytes={8 << 30}"], "livenessProbe": None}
        return made

    def dr(self, *words: str | Path) -> str:
        done = self.run(*words)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def restore_by_hand(self, pod: str) -> float:
        """Copy the snapshot into a pod on this one's claim, and restore it there. Return the seconds of the copy."""
        spec = self._manifests()["StatefulSet"]["spec"]["template"]["spec"] | {"terminationGracePeriodSeconds": 1}
        spec["containers"][0] |= {"image": BY_HAND, "command": ["sleep", "1h"], "args": [], "readinessProbe": None}
        spec["volumes"].append({"name": "etcd-data", "persistentVolumeClaim": {"claimName": f"etcd-data-{pod}"}})
        self._apply([{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": f"for-{pod}"}, "spec": spec}])
        self.kubectl("wait", "--for=condition=Ready", "--timeout=5m", f"pod/for-{pod}")
        begun = time.monotonic()
        self.kubectl("cp", str(self.directory / "db"), f"for-{pod}:/data/db")
        copied, peers = time.monotonic() - begun, ",".join(f"{each}=https://{each}.etcd:2380" for each in self.pods)
        self.kubectl("exec", f"for-{pod}", "--", "sh", "-ec", RESTORE, pod, peers)
        self.kubectl("delete", "pod", f"for-{pod}")
        return copied

    def restore(self, way: str) -> float:
        """By hand until the pods are ready, else until they are verified. Return the seconds of the data's way."""
        if way == "hand":
            self.dr("snapshot", "fetch", "--to", "db")
            copied = max(ThreadPoolExecutor().map(self.restore_by_hand, self.pods))
            self.scale(3)
            self.wait_until_ready()
            return copied
        flags = ("--snapshot=latest", "--roll-back", "--foreign-snapshot", "--lost=bench")  # which made the file
        (self.directory / "plan.json").write_text(self.dr("recover", "plan", *flags, "-o", "json"))
        self.dr("recover", "run", "--plan", "plan.json", "--yes", "--without-store")  # no snapshot at the end
        entries = [json.loads(path.read_text()) for path in sorted(self.directory.glob("state/**/[0-9]*.json"))]
        print(*(f"{each['step']} {each['seconds']:.0f} s" for each in entries if each.get("seconds")), sep=", ")
        placed = [each for each in entries if "through" in each.get("facts", {})]
        assert [each["facts"]["through"] for each in placed] == [way] * 3, placed
        return float(max(each["seconds"] for each in placed))


def measure(etcd: LargeSet, store: WeedBeside, programs: EtcdBinaries, *, megabytes: int, ways: list[str]) -> None:
    shape = Shape(f"{megabytes}MB", 100 * megabytes, 10_000, make_value=lambda r, n: r.randbytes(n // 2).hex().encode())
    file, root, config = snapshot_file(shape, etcd=programs.etcd.parent), etcd.directory, etcd.use_bucket(store)
    etcd.dr("snapshot", "import", file, "--taken-at", time.strftime("%FT%TZ", time.gmtime()))
    print("| way | MB | seconds | of them, data to the claims |", "| --- | ---: | ---: | ---: |", sep="\n")
    for way in ways:
        config["clusters"][0]["control_plane"]["pods"] |= {"image": OURS, "job_from_bytes": (way != "job") << 40}
        etcd.config.write_text(json.dumps(config, default=str))
        etcd.scale(0)
        for data in (root / "state", *(each for pod in etcd.pods for each in etcd.data_of(pod).iterdir())):
            shutil.rmtree(data, ignore_errors=True)
        os.sync()
        begun, moved = time.monotonic(), etcd.restore(way)
        print(f"| {way} | {file.stat().st_size / 1e6:.0f} | {time.monotonic() - begun:.1f} | {moved:.1f} |", flush=True)
        assert etcd.etcdctl("etcd-2", "get", "--prefix", "--limit=1", "/registry/")["count"] == shape.key_count


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=2000)
    parser.add_argument("--smallest", action="store_const", dest="megabytes", const=1, help="to see that it runs")
    parser.add_argument("--way", action="append", choices=("hand", "job", "exec"), help="repeatable; else all")
    asked, kit, found = parser.parse_args(), kubeadm.find(os.environ), preferred_etcd_binaries(os.environ)
    if kit is None or why_not():
        parser.exit(0, f"not measured: {why_not()}\n")
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as scratch, Network(here := Path(scratch)) as network:
        node = node_for_pods(network, kit=kit, etcd=found)
        tools = [Path(shutil.which(name) or name) for name in ("sh", "sleep", "test", "tar", "rm", "mv", found.etcdutl)]
        node.import_image("cp1", container_image.pack_programs(here / "hand.tar", name=BY_HAND, programs=tools))
        node.import_image("cp1", image_archive.build_from_checkout(here / "ours.tar", name=OURS, environ=os.environ))
        with WeedBeside(here / "store", network) as weed, LargeSet(node, here, etcd=found, volume="20Gi") as large:
            large.client.close()
            measure(large, weed, found, megabytes=asked.megabytes, ways=asked.way or ["hand", "job", "exec"])
