"""A kubeadm cluster with the etcd-dr chart installed, and the CLI that recovers it from the test host."""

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
from real.helm_chart import CHART, EXAMPLES
from real.kubeadm.cluster import KubeadmCluster
from real.kubeadm.machines import wait_for
from real.kubeadm.store import ExternalS3Server
from real.peers.local_cluster import EtcdBinaries
from real.peers.s3_server import ADMIN
from real.slow_machine import HIGH_LATENCY_THRESHOLDS
from tools.image_archive import build_from_checkout
from tools.node_disk import REGISTRY

NAME = "prod"
_BUCKET = "company-backups"
_PKI = "/etc/kubernetes/pki/etcd"
_COMMAND = Path(sys.prefix) / "bin" / "etcd-dr"


class ProtectedCluster:
    """A cluster that the operator backs up.

    The directory `kit` contains the files that are kept outside the cluster: the configuration, certificates,
    credentials and private key.
    """

    def __init__(self, cluster: KubeadmCluster, store: ExternalS3Server, *, helm: Path, etcd: EtcdBinaries) -> None:
        self.cluster = cluster
        self.network = cluster.network
        self.is_healthy = False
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
    def values(self) -> Path:
        return self.network.directory / "values.yaml"

    @property
    def plan(self) -> dict[str, Any]:
        """The last plan that `recover` ran."""
        plan: dict[str, Any] = json.loads((self.kit / "plan.json").read_text())
        return plan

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
        self.values.write_text(yaml.safe_dump(values))
        self.helm("install", "etcd-dr", CHART, "--values", self.values, "--wait", "--timeout", "5m")

    def wait_for_snapshot(self, *, seconds: float = 300) -> dict[str, Any]:
        """Wait for the next scheduled snapshot that is verified as `consistent`, and return it."""
        started_at = datetime.now(UTC)
        verified: list[dict[str, Any]] = []

        def is_stored() -> bool:
            scheduled = [snapshot for snapshot in self.snapshots() if _is_scheduled(snapshot, since=started_at)]
            verified[:] = [snapshot for snapshot in scheduled if snapshot["level"] == "consistent"]
            return bool(verified)

        wait_for("a scheduled snapshot that is consistent", is_stored, seconds=seconds, every=3)
        return verified[0]

    def wait_until_recorded(self, until: datetime, *, seconds: float = 300) -> None:
        """Wait until the change log contains all writes up to this time."""

        def is_stored() -> bool:
            result = self.run("snapshot", "list", "-o", "json")
            assert result.returncode == 0, result.stderr
            changes = json.loads(result.stdout)["changes"]  # null until the first changes are recorded
            return any(datetime.fromisoformat(span["until"]) >= until for span in (changes or {}).get("covered", ()))

        wait_for(f"the change log to reach {until}", is_stored, seconds=seconds, every=5)

    def wait_until_healthy(self) -> None:
        """Wait until new pods run on every node and the operator has resumed its snapshots without intervention."""
        self.cluster.wait_until_pods_run()
        self.wait_for_snapshot()
        self.is_healthy = True

    def snapshots(self) -> list[dict[str, Any]]:
        """Return the snapshots that `snapshot list` reports on the test host."""
        result = self.run("snapshot", "list", "-o", "json")
        assert result.returncode == 0, result.stderr
        snapshots: list[dict[str, Any]] = json.loads(result.stdout)["snapshots"]
        return snapshots

    def findings(self, severity: str) -> list[dict[str, Any]]:
        """Run `doctor` with ssh access to the nodes, and return the findings of this severity."""
        result = self.run("doctor", "--timeout", "60s", "-o", "json")
        assert result.stdout, result.stderr
        return [finding for finding in json.loads(result.stdout)["findings"] if finding["severity"] == severity]

    def run(self, *args: str | Path, seconds: float = 900) -> subprocess.CompletedProcess[str]:
        """Run etcd-dr on the test host, without checking its exit status."""
        programs = f"{self._etcd.etcd.parent}:{os.environ.get('PATH', '')}"
        environ = {"PATH": programs, "HOME": str(self.kit), "TMPDIR": str(self.network.directory)}
        command = [*self.network.enter, _COMMAND, "--config", self.config, *args]
        return subprocess.run(
            command, env=environ, cwd=self.kit, capture_output=True, text=True, check=False, timeout=seconds
        )

    def recover(self, *args: str, seconds: float = 300) -> str:
        """Plan a recovery with these flags, run it without prompts, and return the output.

        While the members reconnect after a boot, planning can fail or the plan can become stale immediately. Neither
        changes the cluster, so planning is repeated until the timeout.
        """
        path = self.kit / "plan.json"
        output = ""

        def try_recover() -> bool:
            nonlocal output
            planned = self.run("recover", "plan", "-o", "json", *args)
            if planned.returncode != 0:
                output = planned.stderr
                return False
            path.write_text(planned.stdout)
            result = self.run("recover", "run", "--plan", path, "--yes", "-o", "json")
            output = result.stdout + result.stderr
            assert result.returncode == 0 or PlanStale.code in result.stderr, output
            return result.returncode == 0

        try:
            wait_for(f"a plan for {' '.join(args) or 'the recovery'}", try_recover, seconds=seconds, every=3)
        except TimeoutError as error:
            raise TimeoutError(f"{error}\n{output}") from None
        return output

    def helm(self, *args: str | Path) -> None:
        """Run Helm in the release's namespace. Raises CommandFailed."""
        kubeconfig = self.cluster.kubeconfig()
        self.network.run(self._helm, *args, "--namespace", "kube-system", "--kubeconfig", kubeconfig)

    def _values(self, *, cron: str) -> dict[str, Any]:
        values: dict[str, Any] = yaml.safe_load(EXAMPLES["kubeadm"].read_text())
        config = values["config"]
        [cluster] = config["clusters"]
        [store] = config["stores"]
        cluster["etcd"]["endpoints"] = [f"https://{m.address}:2379" for m in self.cluster.machines.values()]
        cluster["schedule"] = {"cron": cron}
        cluster["change_log"] = {"enabled": True, "interval": "2s"}
        cluster["health"] = {"timeout": "10s", "thresholds": HIGH_LATENCY_THRESHOLDS}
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
        cli_config = copy.deepcopy(config)
        del cli_config["kubernetes"]
        cli_config["clusters"][0]["control_plane"] = self._control_plane()
        cli_config["encryption"]["identity_files"] = [str(self.kit / "etcd-dr.key")]
        cli_config["state_dir"] = str(self.kit / "state")
        self.config.write_text(yaml.safe_dump(cli_config).replace("/etc/etcd-dr/", f"{self.kit}/"))

    def trust_machines(self) -> Path:
        """Write the current host keys to a known_hosts file, and return its path.

        Call this after replacing a machine.
        """
        known_hosts = self.kit / "known_hosts"
        machines = self.cluster.machines.values()
        keys = [(m.address, (m.disk / "etc/ssh/ssh_host_ed25519_key.pub").read_text()) for m in machines]
        known_hosts.write_text("".join(f"{address} {key}" for address, key in keys))
        return known_hosts

    def _control_plane(self) -> dict[str, Any]:
        machines = self.cluster.machines.values()
        options = [f"UserKnownHostsFile={self.trust_machines()}"]
        return {
            "platform": "static-pod",
            "nodes": [{"name": m.name, "address": m.address} for m in machines],
            "ssh": {"user": "admin", "identity_file": str(self.network.identity), "options": options},
        }

    def _keygen(self) -> str:
        result = subprocess.run(
            [_COMMAND, "keygen", "--to", self.kit / "etcd-dr.key"], capture_output=True, text=True, check=True
        )
        return result.stdout.split()[0]


def _is_scheduled(snapshot: dict[str, Any], *, since: datetime) -> bool:
    return snapshot["reason"] == "scheduled" and datetime.fromisoformat(snapshot["taken_at"]) > since
