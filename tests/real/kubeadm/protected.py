"""A kubeadm cluster under the protection of this project's own chart, and the machine from which it is recovered.

protected = ProtectedCluster(cluster, store, chart=chart)
protected.install()                        # the commands of the README
protected.wait_for_snapshot()              # the next one that the schedule makes
protected.run("recover", "run", "--yes")   # as a person does it beside the cluster
"""

from __future__ import annotations

import copy
import json
import os
import subprocess
import sys
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import yaml

from etcd_dr.errors import PlanStale
from real.chart_rig import CHART, EXAMPLES
from real.kubeadm.cluster import KubeadmCluster
from real.kubeadm.machines import wait_for
from real.kubeadm.store import WeedBeside
from real.peers.local_cluster import EtcdBinaries
from real.peers.s3_server import ADMIN
from real.slow_machine import SLOWNESS_IS_NO_FINDING
from tools.image_archive import build_from_checkout
from tools.node_disk import REGISTRY

NAME = "prod"
_BUCKET = "company-backups"
_PKI = "/etc/kubernetes/pki/etcd"
_COMMAND = Path(sys.prefix) / "bin" / "etcd-dr"


class ProtectedCluster:
    """What is kept outside the cluster lies in `kit`: configuration, certificates, credentials and the private key."""

    def __init__(self, cluster: KubeadmCluster, store: WeedBeside, *, helm: Path, etcd: EtcdBinaries) -> None:
        self.cluster = cluster
        self.network = cluster.network
        self.is_whole = False
        self.kit = self.network.directory / "kit"
        self.kit.mkdir()
        self._helm = helm
        self._store = store
        self._etcd = etcd
        self._image = build_from_checkout(
            self.network.directory / "operator.tar", name=f"{REGISTRY}/etcd-dr:test", environ=os.environ
        )
        self._recipient = self._keygen()

    @property
    def config(self) -> Path:
        return self.kit / "etcd-dr.yaml"

    @property
    def plan(self) -> dict[str, Any]:
        """The last plan that `recover` carried out."""
        made: dict[str, Any] = json.loads((self.kit / "plan.json").read_text())
        return made

    def install(self, *, cron: str = "* * * * *") -> None:
        """Install the chart with the README's Secrets and the example for kubeadm, and a snapshot every minute."""
        self._store.make_bucket(_BUCKET)
        for name in self.cluster.machines:
            self.cluster.import_image(name, self._image)
        client = {"ca.crt": "ca.crt", "tls.crt": "healthcheck-client.crt", "tls.key": "healthcheck-client.key"}
        disk = next(iter(self.cluster.machines.values())).disk
        certificates = {name: (disk / _PKI.lstrip("/") / file).read_bytes() for name, file in client.items()}
        credentials = {"access-key": ADMIN.access_key.encode(), "secret-key": ADMIN.secret_key.encode()}
        self.cluster.make_secret("etcd-client", certificates)
        self.cluster.make_secret("etcd-dr-store", credentials)
        values = self._values(cron=cron)
        self._write_kit(values["config"], {"pki": certificates, "store": credentials})
        path = self.network.directory / "values.yaml"
        path.write_text(yaml.safe_dump(values))
        self._run_helm("install", "etcd-dr", CHART, "--values", path, "--wait", "--timeout", "5m")

    def wait_for_snapshot(self, *, seconds: float = 300) -> dict[str, Any]:
        """Return the first snapshot from now on that the operator makes by its schedule and proves `consistent`."""
        begun = datetime.now(UTC)
        found: list[dict[str, Any]] = []

        def is_there() -> bool:
            scheduled = [each for each in self.snapshots() if _is_scheduled(each, since=begun)]
            found[:] = [each for each in scheduled if each["level"] == "consistent"]
            return bool(found)

        wait_for("a scheduled snapshot that is consistent", is_there, seconds=seconds, every=3)
        return found[0]

    def wait_until_recorded(self, moment: datetime, *, seconds: float = 300) -> None:
        """Return once the log of changes has all that was written until then."""

        def is_there() -> bool:
            done = self.run("snapshot", "list", "-o", "json")
            assert done.returncode == 0, done.stderr
            changes = json.loads(done.stdout)["changes"]  # null before the first ones
            return any(datetime.fromisoformat(each["until"]) >= moment for each in (changes or {}).get("covered", ()))

        wait_for(f"a log of changes until {moment}", is_there, seconds=seconds, every=5)

    def wait_until_whole(self) -> None:
        """Return once new pods run on every node, and the operator has gone on without a hand on it."""
        self.cluster.wait_until_it_works()
        self.wait_for_snapshot()
        self.is_whole = True

    def snapshots(self) -> list[dict[str, Any]]:
        """Return what `snapshot list` says, seen from beside the cluster."""
        done = self.run("snapshot", "list", "-o", "json")
        assert done.returncode == 0, done.stderr
        listed: list[dict[str, Any]] = json.loads(done.stdout)["snapshots"]
        return listed

    def findings(self, severity: str) -> list[dict[str, Any]]:
        """Return what `doctor` finds of this severity, by ssh to the nodes."""
        done = self.run("doctor", "--timeout", "60s", "-o", "json")
        assert done.stdout, done.stderr
        return [finding for finding in json.loads(done.stdout)["findings"] if finding["severity"] == severity]

    def run(self, *words: str | Path, seconds: float = 900) -> subprocess.CompletedProcess[str]:
        """Run our command on the machine beside the cluster, whatever comes of it."""
        programs = f"{self._etcd.etcd.parent}:{os.environ.get('PATH', '')}"
        environ = {"PATH": programs, "HOME": str(self.kit), "TMPDIR": str(self.network.directory)}
        command = [*self.network.enter, _COMMAND, "--config", self.config, *words]
        return subprocess.run(
            command, env=environ, cwd=self.kit, capture_output=True, text=True, check=False, timeout=seconds
        )

    def recover(self, *words: str, seconds: float = 300) -> str:
        """Make the plan that these words ask for, and carry it out without a question; return what was said.

        While nodes still find one another after a boot, there may be no such plan yet, or it is stale at once: then
        nothing was done, and it is made anew, for so many seconds.
        """
        path, said = self.kit / "plan.json", ""

        def is_done() -> bool:
            nonlocal said
            planned = self.run("recover", "plan", "-o", "json", *words)
            if planned.returncode != 0:
                said = planned.stderr
                return False
            path.write_text(planned.stdout)
            done = self.run("recover", "run", "--plan", path, "--yes", "-o", "json")
            said = done.stdout + done.stderr
            assert done.returncode == 0 or PlanStale.code in done.stderr, said
            return done.returncode == 0

        try:
            wait_for(f"a plan for {' '.join(words) or 'the recovery'}", is_done, seconds=seconds, every=3)
        except TimeoutError as error:
            raise TimeoutError(f"{error}\n{said}") from None
        return said

    def _run_helm(self, *words: str | Path) -> None:
        kubeconfig = self.cluster.kubeconfig()
        self.network.run(self._helm, *words, "--namespace", "kube-system", "--kubeconfig", kubeconfig)

    def _values(self, *, cron: str) -> dict[str, Any]:
        values: dict[str, Any] = yaml.safe_load(EXAMPLES["kubeadm"].read_text())
        config = values["config"]
        [cluster], [store] = config["clusters"], config["stores"]
        cluster["etcd"]["endpoints"] = [f"https://{m.address}:2379" for m in self.cluster.machines.values()]
        cluster["schedule"] = {"cron": cron}
        cluster["changes"] = {"enabled": True, "interval": "2s"}
        cluster["health"] = {"timeout": "10s", "thresholds": SLOWNESS_IS_NO_FINDING}
        store["s3"] |= {"bucket": _BUCKET, "endpoint": self._store.endpoint, "region": "us-east-1"}
        config["encryption"] = {"recipients": [self._recipient]}
        del values["metrics"]  # there is no Prometheus operator
        return values | {"image": {"repository": f"{REGISTRY}/etcd-dr", "tag": "test", "pullPolicy": "Never"}}

    def _write_kit(self, config: dict[str, Any], secrets: dict[str, dict[str, bytes]]) -> None:
        """Write a configuration for use outside the cluster, with its Secrets, the nodes and the private key."""
        for directory, files in secrets.items():
            (self.kit / directory).mkdir(exist_ok=True)
            for name, content in files.items():
                (self.kit / directory / name).write_bytes(content)
                (self.kit / directory / name).chmod(0o600)
        outside = copy.deepcopy(config)
        del outside["kubernetes"]
        outside["clusters"][0]["control_plane"] = self._control_plane()
        outside["encryption"]["identity_files"] = [str(self.kit / "etcd-dr.key")]
        outside["state_dir"] = str(self.kit / "state")
        self.config.write_text(yaml.safe_dump(outside).replace("/etc/etcd-dr/", f"{self.kit}/"))

    def trust_machines(self) -> Path:
        """Write down the keys of all machines for ssh, and return the file. A new machine has a new one."""
        known = self.kit / "known_hosts"
        machines = self.cluster.machines.values()
        keys = [(m.address, (m.disk / "etc/ssh/ssh_host_ed25519_key.pub").read_text()) for m in machines]
        known.write_text("".join(f"{address} {key}" for address, key in keys))
        return known

    def _control_plane(self) -> dict[str, Any]:
        machines = self.cluster.machines.values()
        options = [f"UserKnownHostsFile={self.trust_machines()}"]
        return {
            "platform": "static-pod",
            "nodes": [{"name": m.name, "address": m.address} for m in machines],
            "ssh": {"user": "admin", "identity_file": str(self.network.identity), "options": options},
        }

    def _keygen(self) -> str:
        done = subprocess.run(
            [_COMMAND, "keygen", "--to", self.kit / "etcd-dr.key"], capture_output=True, text=True, check=True
        )
        return done.stdout.split()[0]


def _is_scheduled(snapshot: dict[str, Any], *, since: datetime) -> bool:
    return snapshot["reason"] == "scheduled" and datetime.fromisoformat(snapshot["taken_at"]) > since
