"""Compares three methods of restoring a StatefulSet from S3: a manual procedure, download Jobs and `exec`.

The StatefulSet has three empty PVCs and is scaled to 0. The node, the store and etcd-dr share this machine. Run `make
kubeadm` first. The benchmark needs disk space for 12 times the database size.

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

from bench.etcd_files import Dataset, snapshot_file
from real.kubeadm.fixtures import kubeadm_skip_reason
from real.kubeadm.machines import Network
from real.kubeadm.pods import EtcdStatefulSet, node_for_pods
from real.kubeadm.store import ExternalS3Server
from real.peers.local_cluster import EtcdBinaries, preferred_etcd_binaries
from tools import container_image, image_archive, kubeadm

ETCD_DR_IMAGE = "rig.invalid/etcd-dr:bench"
ETCDUTL_IMAGE = "rig.invalid/etcdutl:bench"
RESTORE_SCRIPT = """cd /data; etcdutl snapshot restore db --data-dir new --bump-revision 1000000000 --mark-compacted --name $0 \
--initial-cluster $1 --initial-advertise-peer-urls https://$0.etcd:2380; rm db; mv new/member/wal new/member ."""


class LargeStatefulSet(EtcdStatefulSet):
    def _manifests(self, **overrides: str) -> dict[str, Any]:
        manifests = super()._manifests(**overrides)
        [etcd] = manifests["StatefulSet"]["spec"]["template"]["spec"]["containers"]
        etcd |= {"args": [*etcd["args"], f"--quota-backend-bytes={8 << 30}"], "livenessProbe": None}
        return manifests

    def run_checked(self, *arguments: str | Path) -> str:
        result = self.run(*arguments)
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    def restore_manually(self, pod: str) -> float:
        """Copy the snapshot to a member's PVC through a temporary pod, and restore it. Return the copy time."""
        spec = self._manifests()["StatefulSet"]["spec"]["template"]["spec"] | {"terminationGracePeriodSeconds": 1}
        spec["containers"][0] |= {
            "image": ETCDUTL_IMAGE,
            "command": ["sleep", "1h"],
            "args": [],
            "readinessProbe": None,
        }
        spec["volumes"].append({"name": "etcd-data", "persistentVolumeClaim": {"claimName": f"etcd-data-{pod}"}})
        self._apply([{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": f"for-{pod}"}, "spec": spec}])
        self.kubectl("wait", "--for=condition=Ready", "--timeout=5m", f"pod/for-{pod}")
        started = time.monotonic()
        self.kubectl("cp", str(self.directory / "db"), f"for-{pod}:/data/db")
        copy_seconds = time.monotonic() - started
        peers = ",".join(f"{name}=https://{name}.etcd:2380" for name in self.pods)
        self.kubectl("exec", f"for-{pod}", "--", "sh", "-ec", RESTORE_SCRIPT, pod, peers)
        self.kubectl("delete", "pod", f"for-{pod}")
        return copy_seconds

    def restore(self, method: str) -> float:
        """Restore the cluster and return the transfer time in seconds.

        The manual method finishes when the pods are ready. The other methods also verify the cluster.
        """
        if method == "hand":
            self.run_checked("snapshot", "download", "--to", "db")
            copy_seconds = max(ThreadPoolExecutor().map(self.restore_manually, self.pods))
            self.scale(3)
            self.wait_until_ready()
            return copy_seconds
        # "bench" is the member that created the snapshot.
        flags = ("--snapshot=latest", "--allow-data-loss", "--allow-cluster-mismatch", "--assume-lost=bench")
        (self.directory / "plan.json").write_text(self.run_checked("recover", "plan", *flags, "-o", "json"))
        # Skip the final snapshot.
        self.run_checked("recover", "run", "--plan", "plan.json", "--yes", "--no-store-writes")
        entries = [json.loads(path.read_text()) for path in sorted(self.directory.glob("state/**/[0-9]*.json"))]
        print(*(f"{entry['step']} {entry['seconds']:.0f} s" for entry in entries if entry.get("seconds")), sep=", ")
        transfers = [entry for entry in entries if "through" in entry.get("facts", {})]
        assert [entry["facts"]["through"] for entry in transfers] == [method] * 3, transfers
        return float(max(entry["seconds"] for entry in transfers))


def measure(
    etcd: LargeStatefulSet, store: ExternalS3Server, programs: EtcdBinaries, *, megabytes: int, methods: list[str]
) -> None:
    dataset = Dataset(
        f"{megabytes}MB", 100 * megabytes, 10_000, make_value=lambda r, n: r.randbytes(n // 2).hex().encode()
    )
    file = snapshot_file(dataset, etcd=programs.etcd.parent)
    root = etcd.directory
    config = etcd.use_bucket(store)
    etcd.run_checked("snapshot", "import", file, "--taken-at", time.strftime("%FT%TZ", time.gmtime()))
    print("| method | MB | total s | transfer to the PVCs s |", "| --- | ---: | ---: | ---: |", sep="\n")
    for method in methods:
        config["clusters"][0]["control_plane"]["pods"] |= {
            "image": ETCD_DR_IMAGE,
            "job_threshold_bytes": 0 if method == "job" else 1 << 40,
        }
        etcd.config.write_text(json.dumps(config, default=str))
        etcd.scale(0)
        for data in (root / "state", *(path for pod in etcd.pods for path in etcd.data_of(pod).iterdir())):
            shutil.rmtree(data, ignore_errors=True)
        os.sync()
        started = time.monotonic()
        transfer_seconds = etcd.restore(method)
        print(
            f"| {'manual' if method == 'hand' else method} | {file.stat().st_size / 1e6:.0f} | {time.monotonic() - started:.1f} | {transfer_seconds:.1f} |",
            flush=True,
        )
        assert etcd.etcdctl("etcd-2", "get", "--prefix", "--limit=1", "/registry/")["count"] == dataset.key_count


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=2000)
    parser.add_argument(
        "--smallest", action="store_const", dest="megabytes", const=1, help="run with 1 MB as a smoke test"
    )
    parser.add_argument(
        "--way",
        action="append",
        choices=("hand", "job", "exec"),
        help="measure this method, where 'hand' is the manual procedure (repeatable; default: all)",
    )
    options = parser.parse_args()
    kit = kubeadm.find(os.environ)
    binaries = preferred_etcd_binaries(os.environ)
    if kit is None or kubeadm_skip_reason():
        parser.exit(0, f"not measured: {kubeadm_skip_reason()}\n")
    with (
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as scratch,
        Network(directory := Path(scratch)) as network,
    ):
        node = node_for_pods(network, kit=kit, etcd=binaries)
        tools = [
            Path(shutil.which(name) or name) for name in ("sh", "sleep", "test", "tar", "rm", "mv", binaries.etcdutl)
        ]
        node.import_image(
            "cp1", container_image.pack_programs(directory / "etcdutl.tar", name=ETCDUTL_IMAGE, programs=tools)
        )
        node.import_image(
            "cp1", image_archive.build_from_checkout(directory / "etcd-dr.tar", name=ETCD_DR_IMAGE, environ=os.environ)
        )
        with (
            ExternalS3Server(directory / "store", network) as weed,
            LargeStatefulSet(node, directory, etcd=binaries, volume="20Gi") as statefulset,
        ):
            statefulset.client.close()
            measure(
                statefulset,
                weed,
                binaries,
                megabytes=options.megabytes,
                methods=options.method or ["hand", "job", "exec"],
            )
