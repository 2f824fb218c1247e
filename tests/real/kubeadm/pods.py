"""etcd as a StatefulSet on one kubeadm node, a client that writes to it, and the CLI on the test host.

    etcd = pods_set(reclaim="Delete")      # the fixture returns after the client's first writes
    etcd.delete_pvcs("etcd-1")
    etcd.run("recover", "assess")          # without cluster DNS, and with only the roles that the manual lists
    assert etcd.client.missing(etcd.client.acknowledged) == []

The manifests follow etcd's guide "Run etcd clusters as a Kubernetes StatefulSet". The namespace enforces the
`restricted` Pod Security Standard.
"""

from __future__ import annotations

import base64
import contextlib
import http.client
import json
import os
import re
import secrets
import shutil
import ssl
import subprocess
import sys
import threading
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, Self

import yaml

from cloud_environment import NO_CLOUD_ACCESS
from real.kubeadm.cluster import KubeadmCluster
from real.kubeadm.machines import Network, run_checked, wait_for
from real.kubeadm.store import ExternalS3Server
from real.kubeadm.user import Transcript, answer_prompts
from real.peers.local_cluster import EtcdBinaries, to_base64
from real.peers.s3_server import ADMIN
from real.slow_machine import HIGH_LATENCY_THRESHOLDS, LONG_ETCD_TIMEOUTS, LONG_HEALTH_TIMEOUTS
from real.store_settings import key_files
from tools.container_image import pack_programs
from tools.kubeadm import KubeadmAssets
from tools.node_disk import REGISTRY

UTILITY_IMAGE = f"{REGISTRY}/shell:1"
PREFIX = "shop"
PAGE = Path(__file__).parents[3] / "docs" / "reference" / "pod-support.md"
_TOOLS = (
    "sh", "cat", "chgrp", "chmod", "chown", "cmp", "cp", "cut", "date", "dd", "df", "dirname", "basename", "du", "env",
    "expr", "find", "flock", "grep", "gzip", "head", "id", "ln", "ls", "mkdir", "mktemp", "mv", "od", "readlink", "rm",
    "rmdir", "sed", "awk", "seq", "sha256sum", "sleep", "sort", "stat", "sync", "tail", "tar", "tee", "timeout",
    "touch", "tr", "uniq", "wc", "xargs",
)  # fmt: skip
_MANIFESTS = Path(__file__).with_name("pods.yaml")


def node_for_pods(network: Network, *, kit: KubeadmAssets, etcd: EtcdBinaries) -> KubeadmCluster:
    """Return a one-node cluster that schedules ordinary pods and has an image with a shell."""
    cluster = KubeadmCluster(network, kit=kit, etcd=etcd)
    cluster.init("cp1")
    node = cluster.machines["cp1"]
    tools = [Path(path) for tool in _TOOLS if (path := shutil.which(tool))]
    cluster.import_image("cp1", pack_programs(network.directory / "shell.tar", name=UTILITY_IMAGE, programs=tools))
    cluster.wait_for_api("cp1")
    cluster.kubectl("taint", "node", "cp1", "node-role.kubernetes.io/control-plane-")
    network.run("ip", "route", "replace", "10.96.0.0/12", "via", node.address)  # lets the client reach Services
    return cluster


@contextlib.contextmanager
def pause_dns(cluster: KubeadmCluster) -> Iterator[None]:
    """Suspend the node's CoreDNS processes, so that DNS queries from pods time out."""
    node = cluster.machines["cp1"]
    pids = node.run("sh", "-c", "grep -lsx coredns /proc/[0-9]*/comm | cut -d/ -f3").split()
    node.run("sh", "-c", 'kill -STOP "$@"', "sh", *pids)
    try:
        yield
    finally:
        node.run("sh", "-c", 'kill -CONT "$@"', "sh", *pids)


class Client:
    """Writes a new key twice per second through the Service, and records the acknowledged keys."""

    def __init__(self, network: Network) -> None:
        self.acknowledged: list[str] = []
        self.is_paused = False
        self._network = network
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._write, name="client", daemon=True)

    def connect(self, address: str, tls: Path) -> None:
        context = ssl.create_default_context(cafile=tls / "ca.crt")
        context.load_cert_chain(tls / "client.crt", tls / "client.key")
        context.check_hostname = False
        self._address = address
        self._context = context
        if not self._thread.is_alive():
            self._thread.start()

    def close(self) -> None:
        self._stopped.set()

    def put(self) -> None:
        key = f"/orders/{secrets.token_hex(8)}"
        with contextlib.suppress(OSError, http.client.HTTPException):
            self._call("put", key=to_base64(key.encode()), value=to_base64(key.encode()))
            self.acknowledged.append(key)

    def wait_for_writes(self, count: int = 3) -> None:
        target = len(self.acknowledged) + count
        wait_for(f"{count} acknowledged writes", lambda: len(self.acknowledged) >= target, seconds=600)

    def missing(self, keys: Iterable[str]) -> list[str]:
        """Return the keys that are missing from etcd or have the wrong value."""
        expected = list(keys)  # copied first, because the client may still append to the list
        response = self._call("range", seconds=60, key=to_base64(b"/orders/"), range_end=to_base64(b"/orders0"))
        stored = {base64.b64decode(kv["key"]).decode() for kv in response.get("kvs", ()) if kv["key"] == kv["value"]}
        return [key for key in expected if key not in stored]

    def _write(self) -> None:
        while not self._stopped.wait(0.5):
            if not self.is_paused:
                self.put()

    def _call(self, method: str, *, seconds: float = 5, **body: str) -> Any:
        connection = http.client.HTTPSConnection(self._address, 2379, context=self._context, timeout=seconds)
        with contextlib.closing(connection):
            self._network.call(connection.connect)
            connection.request("POST", f"/v3/kv/{method}", json.dumps(body))
            response = connection.getresponse()
            if response.status != 200:
                raise http.client.HTTPException(response.read())
            return json.load(response)


class EtcdStatefulSet:
    """The StatefulSet `etcd` in its own namespace.

    `directory` contains the CLI's configuration, kubeconfig, store and state.
    """

    def __init__(
        self,
        cluster: KubeadmCluster,
        directory: Path,
        *,
        etcd: EtcdBinaries,
        size: int = 3,
        volume: str = "1Gi",
        policy: str = "Parallel",
        reclaim: str = "Retain",
        when_scaled: str = "Retain",
        namespace: str | None = None,
    ) -> None:
        self.cluster = cluster
        self.directory = directory
        self.client = Client(cluster.network)
        self.namespace = namespace or f"{PREFIX}-{secrets.token_hex(2)}"
        self.pods = tuple(f"etcd-{number}" for number in range(size))
        self.config = directory / "etcd-dr.yaml"
        self.kubeconfig = directory / "kubeconfig"
        self.programs = etcd
        self._policy = policy
        self._reclaim = reclaim
        self._disks = cluster.machines["cp1"].disk / "var/lib/volumes" / self.namespace
        peers = ",".join(f"{pod}=https://{pod}.$(SERVICE):2380" for pod in self.pods)
        self._placeholders = {"NS": self.namespace, "IMAGE": f"{REGISTRY}/etcd:{etcd.version}", "PEERS": peers}
        self._placeholders |= {"SIZE": str(size), "VOLUME": volume, "RECLAIM": reclaim, "SCALED": when_scaled}

    def __enter__(self) -> Self:
        with contextlib.ExitStack() as cleanup:
            cleanup.push(self)
            for number in range(3 * len(self.pods)):  # spare volumes for recreated PVCs
                (self._disks / str(number)).mkdir(parents=True)
            self._apply(self._manifests(DISK=disk.name)["PersistentVolume"] for disk in self._disks.iterdir())
            self.install()
            self.wait_until_ready()
            if self._policy != "Parallel":  # OrderedReady cannot bootstrap, because pod 0 is not ready without quorum
                self.kubectl("delete", "statefulset", "etcd", "--cascade=orphan")
                self._apply([self._manifests(POLICY=self._policy)["StatefulSet"]])
            self.config.write_text(yaml.safe_dump(self.configuration()))
            self.client.wait_for_writes()
            cleanup.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self.client.close()
        self.kubectl("delete", "statefulsets,pods", "--all", "--grace-period=1", "--wait=false")
        self.kubectl("delete", "namespace", self.namespace, "--ignore-not-found", "--wait=false")
        cluster_scoped_kinds = "persistentvolumes,clusterroles,clusterrolebindings"
        self.kubectl("delete", cluster_scoped_kinds, f"--selector=for={self.namespace}", "--wait=false")
        wait_for("the deletion of all pods", lambda: not self.get("pods")["items"], seconds=300, every=1)
        shutil.rmtree(self._disks, ignore_errors=True)

    def install(self) -> None:
        """Apply the manifests with certificates from a new CA, and grant the CLI its permissions."""
        manifests = self._manifests()
        tls = self._certificates()
        self.grant()
        for name in ("client", "server"):
            files = {"ca.crt": "ca.crt", "tls.crt": f"{name}.crt", "tls.key": f"{name}.key"}
            values = {key: (tls / file).read_bytes() for key, file in files.items()}
            self.cluster.make_secret(f"etcd-{name}-tls", values, namespace=self.namespace)
        self._apply(manifests[kind] for kind in ("List", "StatefulSet"))
        self.client.connect(self.get("service", "etcd-client")["spec"]["clusterIP"], tls)

    def grant(self) -> None:
        """Create the namespace, and a service account that has only the roles in the manual."""
        account = {"kind": "ServiceAccount", "name": "etcd-dr", "namespace": self.namespace}
        resources = [self._manifests()[kind] for kind in ("Namespace", "ServiceAccount")]
        for role in self.roles():
            metadata = {"name": f"{self.namespace}-{role['metadata']['name']}", "labels": {"for": self.namespace}}
            binding = {"roleRef": {"kind": role["kind"], "name": metadata["name"]}, "subjects": [account]}
            resources.append(role | {"metadata": metadata})
            resources.append({"apiVersion": role["apiVersion"], "kind": f"{role['kind']}Binding", "metadata": metadata})
            resources[-1] |= binding
        self._apply(resources)
        kubeconfig = yaml.safe_load(self.cluster.kubeconfig().read_text())
        kubeconfig["users"][0]["user"] = {"token": self.kubectl("create", "token", "etcd-dr", "--duration=6h").strip()}
        self.kubeconfig.write_text(yaml.safe_dump(kubeconfig))

    def roles(self) -> list[dict[str, Any]]:
        blocks = re.findall(r"```yaml\n(.*?)```", PAGE.read_text(), re.DOTALL)
        documents = [document for block in blocks if "rules:" in block for document in yaml.safe_load_all(block)]
        return [document for document in documents if document["kind"] in ("Role", "ClusterRole")]

    def configuration(self) -> dict[str, Any]:
        pods = {"statefulset": f"{self.namespace}/etcd", "utility_image": UTILITY_IMAGE}
        cluster = {"name": "shop", "store": "s", "control_plane": {"platform": "pods", "pods": pods}}
        cluster |= {"etcd": LONG_ETCD_TIMEOUTS | {"dial_timeout": "15s"}}  # a port-forward takes two API requests
        cluster |= {"health": LONG_HEALTH_TIMEOUTS | {"thresholds": HIGH_LATENCY_THRESHOLDS}}
        store = {"name": "s", "directory": {"path": str(self.directory / "store")}}
        (self.directory / "store").mkdir(exist_ok=True)
        return {"clusters": [cluster], "stores": [store], "encryption": {"enabled": False}}

    def use_bucket(self, store: ExternalS3Server) -> dict[str, Any]:
        """Configure the CLI to store encrypted snapshots in a bucket, and return the configuration."""
        root = self.directory
        config = self.configuration()
        s3 = {"bucket": store.make_bucket("backups"), "endpoint": store.endpoint, **key_files(root, ADMIN)}
        keys = {
            "recipients": self.run("config", "keygen", "--to", "key").stdout.split()[:1],
            "identity_files": [root / "key"],
        }
        config |= {"stores": [{"name": "s", "s3": s3}], "encryption": keys, "state_dir": root / "state"}
        self.config.write_text(json.dumps(config, default=str))
        return config

    def run(self, *args: str | Path, program: Sequence[str] = ()) -> subprocess.CompletedProcess[str]:
        """Run etcd-dr on the test host, without checking its exit status. `program` replaces the executable."""
        environ = self._environment()
        command = [*self.cluster.network.enter, *(program or [Path(sys.prefix) / "bin" / "etcd-dr"]), *args]
        return subprocess.run(command, env=environ, cwd=self.directory, capture_output=True, text=True, check=False)

    def run_in_terminal(self, *args: str) -> Transcript:
        """Run etcd-dr on the test host, and agree to its prompts."""
        variables = [f"{name}={value}" for name, value in self._environment().items()]
        env = ["env", "-i", "-C", str(self.directory), "TERM=xterm", *variables]
        return answer_prompts([*env, *map(str, self.cluster.network.enter), f"{sys.prefix}/bin/etcd-dr", *args])

    def _environment(self) -> dict[str, str]:
        environ = {"PATH": f"{self.programs.etcd.parent}:{os.environ['PATH']}", "HOME": str(self.directory)}
        return environ | {"KUBECONFIG": str(self.kubeconfig), "ETCD_DR_CONFIG": str(self.config), **NO_CLOUD_ACCESS}

    def kubectl(self, *args: str, stdin: str | None = None) -> str:
        """Run kubectl in the namespace, as the cluster's administrator."""
        return self.cluster.kubectl("--namespace", self.namespace, *args, stdin=stdin, seconds=600)

    def get(self, *args: str) -> Any:
        return json.loads(self.kubectl("get", *args, "-o", "json"))

    def patch(self, operation: str, path: str, value: object = None) -> None:
        """Apply one JSON Patch operation to the StatefulSet's `spec`."""
        change = [{"op": operation, "path": f"/spec{path}", "value": value}]
        self.kubectl("patch", "statefulset", "etcd", "--type=json", "--patch", json.dumps(change))

    def etcdctl(self, pod: str, *args: str) -> Any:
        return json.loads(self.kubectl("exec", pod, "--", "etcdctl", "--command-timeout=60s", "-wjson", *args))

    def read_log(self, pod: str) -> str:
        """Return the log of the pod's latest container. The pod does not have to exist yet."""
        selector = f"--selector=statefulset.kubernetes.io/pod-name={pod}"
        return self.kubectl("logs", selector, "--tail=-1", "--ignore-errors")

    def data_of(self, pod: str) -> Path:
        """Return the host directory of the volume that is bound to a pod's PVC."""
        return self._disks / self.get("pvc", f"etcd-data-{pod}")["spec"]["volumeName"].rpartition("-")[2]

    def wait_until_ready(self, *pods: str) -> None:
        def ready() -> set[str]:
            live_pods = [pod for pod in self.get("pods")["items"] if "deletionTimestamp" not in pod["metadata"]]
            states = {pod["metadata"]["name"]: pod["status"].get("containerStatuses", [{}])[0] for pod in live_pods}
            return {name for name, state in states.items() if state.get("ready")}

        wait_for("pods that are ready", lambda: ready() >= set(pods or self.pods), seconds=600, every=2)

    def scale(self, replicas: int) -> None:
        """Scale the StatefulSet, and wait until the surplus pods are deleted."""
        self.kubectl("scale", "statefulset", "etcd", f"--replicas={replicas}")
        for pod in self.pods[replicas:]:
            self.kubectl("wait", "--for=delete", "--timeout=10m", f"pod/{pod}")

    def delete_pvcs(self, *pods: str) -> None:
        """Delete pods and their PVCs. If the reclaim policy is Delete, also delete the volumes, like a provisioner."""
        claims = [f"etcd-data-{pod}" for pod in pods]
        all_volumes = self.get("pv", f"--selector=for={self.namespace}")["items"]
        volumes = [pv["metadata"]["name"] for pv in all_volumes if pv["spec"].get("claimRef", {}).get("name") in claims]
        resources = [*(f"pvc/{claim}" for claim in claims), *(f"pod/{pod}" for pod in pods)]
        self.kubectl("delete", *resources, "--ignore-not-found")
        if self._reclaim == "Delete":
            self.kubectl("delete", "persistentvolumes", *volumes)

    def _apply(self, documents: Iterable[dict[str, Any]]) -> None:
        self.kubectl("apply", "-f", "-", stdin=yaml.safe_dump_all(documents))

    def _manifests(self, **overrides: str) -> dict[str, Any]:
        values = {"POLICY": "Parallel", "DISK": "", **self._placeholders, **overrides}
        text = re.sub(r"<(\w+)>", lambda match: values[match[1]], _MANIFESTS.read_text())
        return {document["kind"]: document for document in yaml.safe_load_all(text)}

    def _certificates(self) -> Path:
        tls = self.directory / f"tls-{secrets.token_hex(2)}"
        tls.mkdir()
        names = [f"DNS:{pod}.etcd{domain}" for pod in self.pods for domain in ("", f".{self.namespace}.svc")]
        signing_flags = ["-CA", tls / "ca.crt", "-CAkey", tls / "ca.key", "-addext", "basicConstraints=CA:false"]
        signing_flags += ["-addext", f"subjectAltName=IP:127.0.0.1,{','.join(names)}"]
        openssl_req = (
            "openssl",
            "req",
            "-x509",
            "-nodes",
            "-days=900",
            "-newkey=ec",
            "-pkeyopt=ec_paramgen_curve:prime256v1",
        )
        for name in ("ca", "client", "server"):
            files = ("-keyout", tls / f"{name}.key", "-out", tls / f"{name}.crt")
            run_checked([*openssl_req, f"-subj=/CN={name}", *files, *(signing_flags if name != "ca" else ())])
        return tls
