"""Helm releases that are installed by the README, or by an earlier README and then upgraded.

Helm, the API server, etcd, the store and the operator are real. A process stands for each pod.
"""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import datetime, timedelta
from itertools import pairwise
from pathlib import Path
from typing import Any, Self

import pytest

from etcd_dr.adapters.programs import start_child
from real.doc_blocks import code_blocks
from real.forgery import forge_snapshot
from real.helm_chart import CHART, PROJECT
from real.kubeadm.machines import Network, wait_for
from real.kubeadm.sites import CREDENTIALS, STORE_FLAG
from real.kubeadm.user import answer_prompts
from real.peers.kube_apiserver import KubeApiserver
from real.peers.local_cluster import EtcdBinaries
from real.peers.server import Server
from real.readme_sandbox import (
    INSTALL,
    PROTECT_WITH_HELM,
    RESTORE,
    TEST_RECOVERY,
    Sandbox,
    damage_data,
    node_in_network,
    private_network,
    sandbox_skip_reason,
)
from real.sandbox_pod import SandboxPod

pytestmark = [
    pytest.mark.suite("chart"),
    pytest.mark.timeout(1200),
    pytest.mark.skipif(bool(sandbox_skip_reason()), reason=sandbox_skip_reason()),
]

UNSIGNED_COMMIT = "98d1805bc"
"""The last commit whose README installed an operator that does not sign."""
EVERY_MINUTE = "* * * * *"
API_ETCD_URL = "http://127.0.0.1:12379"
API_ETCD_FLAGS = (
    f"--listen-client-urls={API_ETCD_URL}",
    f"--advertise-client-urls={API_ETCD_URL}",
    "--listen-peer-urls=http://127.0.0.1:12380",
)


class ApiserverInNetwork(KubeApiserver):
    """An API server on the node's loopback address. It has its own etcd, so that a restore does not change the release."""

    def __init__(self, network: Network, *, program: Path, etcd: EtcdBinaries) -> None:
        super().__init__(network.directory / "api", program=program, etcd_binaries=etcd)
        self._network = network
        self._etcd_command = [*network.enter, etcd.etcd, f"--data-dir={self.directory}/data", *API_ETCD_FLAGS]

    def __enter__(self) -> Self:
        self._etcd_process = start_child(self._etcd_command, log=self.directory / "etcd.log")
        return Server.__enter__(self)

    def __exit__(self, *_: object) -> None:
        self.kill()
        self._etcd_process.kill()
        self._etcd_process.wait()

    def command_line(self) -> list[str | Path]:
        arguments = [argument for argument in super().command_line() if not str(argument).startswith("--etcd-")]
        return [*self._network.enter, *arguments, f"--etcd-servers={API_ETCD_URL}"]

    def is_ready(self) -> bool:
        return self._network.call(super().is_ready)


@dataclass(frozen=True)
class Site:
    network: Network
    node: Sandbox
    server: KubeApiserver

    def install(self, chart: Path, commands: str) -> None:
        self.node.succeed(f"helm package {chart}\n{commands.replace('@hourly', EVERY_MINUTE)}")

    def start_pod(self, name: str, *, program: str = "etcd-dr") -> SandboxPod:
        return SandboxPod(self.node, self.server, name, program=program)

    def snapshots(self) -> list[dict[str, Any]]:
        listing = self.node.succeed(f"{CREDENTIALS}\netcd-dr snapshot list {STORE_FLAG} -o json")
        return sorted(json.loads(listing)["snapshots"], key=lambda snapshot: snapshot["id"])

    def write(self, value: str) -> int:
        return json.loads(self.node.succeed(f"etcdctl put /kept {value} -w json"))["header"]["revision"]

    def write_and_wait_for_snapshot(self, value: str) -> str:
        """Return the ID of the first verified snapshot that has the value."""
        revision = self.write(value)

        def find() -> list[str]:
            return [s["id"] for s in self.snapshots() if s["revision"] >= revision and s["level"] != "stored"]

        wait_for("a scheduled snapshot", find, seconds=180, every=3)
        return find()[0]

    def keep_only_the_key(self) -> None:
        self.node.succeed("find . -mindepth 1 -maxdepth 1 ! -name etcd-dr.key -exec rm -r {} +")

    def restore(self, arguments: str) -> str:
        """Run the README's restore, and return the restored value."""
        result = answer_prompts(self.node.command(f"{RESTORE.rstrip()} {arguments}"))
        print(result.prompts, result.output)
        assert result.status == 0, result.output
        return self.node.succeed("etcdctl get /kept --print-value-only").strip()


@pytest.fixture
def site(kube_etcd: EtcdBinaries, kube_apiserver_program: Path, stock_program: Callable[[str], Path]) -> Iterator[Site]:
    programs = {name: f'exec {stock_program(name)} "$@"' for name in ("helm", "kubectl", "zstd")} | {"ctr": ":"}
    with (
        private_network() as network,
        node_in_network(network, kube_etcd, programs) as node,
        ApiserverInNetwork(network, program=kube_apiserver_program, etcd=kube_etcd) as server,
    ):
        node.environment["KUBECONFIG"] = "/etc/kubernetes/admin.conf"
        node.succeed(f"cp {server.admin_kubeconfig} $KUBECONFIG\n{INSTALL}")
        yield Site(network, node, server)
        print(node.run("cat /var/lib/pods/*/log").stdout)


@pytest.fixture
def old_checkout(tmp_path: Path) -> Path:
    archive = subprocess.run(["git", "archive", UNSIGNED_COMMIT], cwd=PROJECT, capture_output=True, check=False)
    if archive.returncode != 0:
        pytest.skip(f"requires a Git checkout that has the commit {UNSIGNED_COMMIT}")
    subprocess.run(["tar", "-x", "README.md", "charts", "operator"], input=archive.stdout, cwd=tmp_path, check=True)
    return tmp_path


def test_new_release_drills_records_changes_and_rejects_a_forgery(site: Site, kube_etcd: EtcdBinaries) -> None:
    site.install(CHART, PROTECT_WITH_HELM)
    pod = site.start_pod("new")
    site.node.succeed("! grep -rq AGE-SECRET-KEY /var/lib/pods")
    site.keep_only_the_key()

    wait_for("a drill", lambda: "restorable" in [s["level"] for s in site.snapshots()], seconds=240, every=3)
    tested = site.node.succeed(f"exec 2>&1\n{TEST_RECOVERY}")
    revision = site.write("after-the-last-snapshot")
    read = f"{CREDENTIALS}\netcd-dr snapshot status --at-revision {revision} {STORE_FLAG} --identity etcd-dr.key"
    site.node.wait_for("the upload of the change", read)
    pod.stop()
    forged = forge_snapshot(site.network, site.node.environment["AWS_ENDPOINT_URL"], kube_etcd)
    damage_data(site.node)

    assert "recoverable now: yes\n" in tested
    for command in (f"restore {forged} --yes", f"snapshot download {forged} --to forged.db"):
        result = site.node.run(f"{CREDENTIALS}\netcd-dr {command} {STORE_FLAG} --identity etcd-dr.key -o json")
        assert "snapshot.not_vouched" in result.stdout + result.stderr
    assert site.restore("") == "after-the-last-snapshot"
    site.start_pod("restarted")
    site.write_and_wait_for_snapshot("after-the-restore")
    readiness = site.node.run(f"{CREDENTIALS}\netcd-dr readiness {STORE_FLAG} --identity etcd-dr.key -o json")
    assert json.loads(readiness.stdout)["rebuild"]["answer"] == "yes"


def test_unsigned_release_is_upgraded_and_signed_without_missing_a_snapshot(site: Site, old_checkout: Path) -> None:
    [old_commands] = [block for block in code_blocks(old_checkout / "README.md") if "helm install" in block]
    old_source = f"PYTHONPATH={old_checkout}/operator"
    site.install(old_checkout / "charts" / "etcd-dr", f"export {old_source}\n{old_commands}")
    old_pod = site.start_pod("old", program=f"env {old_source} etcd-dr")
    assert "--signing" in (old_help := old_pod.run("config keygen --help"))
    assert "--operator-key" not in old_help
    snapshots = {"before-the-upgrade": site.write_and_wait_for_snapshot("before-the-upgrade")}

    site.node.succeed(f"helm upgrade etcd-dr {CHART} -n kube-system --reuse-values --no-hooks")  # There is no kubelet.
    pod = site.start_pod("new")
    old_pod.stop()
    snapshots["after-the-upgrade"] = site.write_and_wait_for_snapshot("after-the-upgrade")

    status = pod.run("status")
    [command] = re.findall(r"^ *(etcd-dr snapshot sign .*)$", status, re.MULTILINE)
    print(site.node.succeed(f"exec 2>&1\n{CREDENTIALS}\n{command.replace('/PATH/TO/', '')} --yes"))
    pod.sync_volumes()
    pod.wait_for_event("signing_key.in_use")
    snapshots["after-signing"] = site.write_and_wait_for_snapshot("after-signing")

    assert "snapshot sign" not in pod.run("status")
    pod.stop()
    minutes = [datetime.fromisoformat(snapshot["id"][:13]) for snapshot in site.snapshots()]
    assert max(later - earlier for earlier, later in pairwise(minutes)) == timedelta(minutes=1)
    site.keep_only_the_key()
    assert [site.restore(f"{snapshot} --allow-data-loss") for snapshot in snapshots.values()] == list(snapshots)
