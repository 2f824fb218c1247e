"""The real kubeadm of each minor version accepts etcd-dr's configuration, and reproduces the old manifests from it.

A cluster for each version would take too long, so all versions share one node. Its kubelet is stopped, which lets each
kubeadm store its own settings and manifests while etcd and the API server keep running. A restore on a blank machine
then runs until it would start the kubelet. For complete recoveries on other versions, see tests/README.md.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any

import pytest
import yaml

from etcd_dr.domain.kubeadm.settings import (
    DISCOVERY_FILE,
    PATCHES_DIRECTORY,
    SETTINGS_CONFIG_MAPS,
    KubeadmSettings,
    NodeRegistration,
)
from etcd_dr.workflows.kubeadm.machine_steps import _SKIPPED_INIT_PHASES
from real.kubeadm.cluster import PATCHES, kubeadm_config
from real.kubeadm.machines import Machine
from real.kubeadm.production import api_server_settings, control_plane_files
from real.kubeadm.reprovisioning import fail
from real.kubeadm.sites import CREDENTIALS, STORE_FLAG, KubeadmSite
from real.peers.local_cluster import EtcdBinaries
from skips import skip_for_missing_program
from tools import kubeadm_releases
from tools.node_disk import PAUSE_IMAGE

pytestmark = [pytest.mark.suite("kubeadm-versions"), pytest.mark.timeout(1200)]

INSTALLED = kubeadm_releases.find(os.environ)
STOPPED = "the test stops here"
KUBEADM_WITHOUT_KUBELET = f"""\
#!/bin/sh
case "$*" in "init phase kubelet-start"*) echo "error: {STOPPED}" >&2; exit 1; esac
exec stock-kubeadm "$@"
"""
PHASES_THAT_NEED_A_KUBELET = (
    "kubelet-start,wait-control-plane,upload-config,upload-certs,bootstrap-token,kubelet-finalize"
)
CONFIG = "/root/kubeadm.yaml"


class SharedSite(KubeadmSite):
    def create(self, size: int, etcd: EtcdBinaries) -> None:
        super().create(size, etcd)
        [self.node] = self.machines
        self.node.run("sh", "-c", "systemctl stop kubelet kube-proxy; pkill kube-scheduler; pkill kube-controller")
        for path, text in control_plane_files().items():
            self.node.write(path, text)
        self.root = self.install(self.node)
        self.recipient = self.root.succeed("etcd-dr config keygen --to etcd-dr.key").stdout.strip()
        self.admin = self.move_to_workstation()
        self.admin.machine.run("ip", "route", "add", "unreachable", self.node.address)  # The node appears to be lost.

    def switch_to(self, kubeadm: Path) -> None:
        """Replace the stored settings and the manifests with those of another kubeadm."""
        self.kubeadm = kubeadm
        self.node.install_program(kubeadm)
        self.version = self.node.run("kubeadm", "version", "--output=short").strip()
        init, cluster, kubelet, _ = yaml.safe_load_all(self.node.run("cat", "/etc/kubeadm.yaml"))
        del init["apiVersion"], cluster["apiVersion"]
        init["patches"] = {"directory": PATCHES}
        cluster |= {"kubernetesVersion": self.version, "apiServer": api_server_settings()}
        config = kubeadm_config(init, cluster, kubelet, minor=int(self.version.split(".")[1]))
        self.node.write(CONFIG, config)
        for phase in (("upload-config", "all"), ("etcd", "local"), ("control-plane", "all")):
            self.node.run("kubeadm", "init", "phase", *phase, f"--config={CONFIG}")

    def read_settings(self) -> KubeadmSettings:
        return KubeadmSettings.parse(
            {name: self.cluster.get_json("configmap", "-n", *name.split("/"))["data"] for name in SETTINGS_CONFIG_MAPS}
        )


@pytest.fixture(scope="module")
def shared_site(open_site: Callable[..., AbstractContextManager[SharedSite]]) -> Iterator[SharedSite]:
    with open_site(SharedSite, 1) as site:
        yield site


@pytest.fixture(params=sorted({*kubeadm_releases.CONDA_FORGE_MINORS, *INSTALLED}))
def site(request: pytest.FixtureRequest, shared_site: SharedSite) -> SharedSite:
    if request.param not in INSTALLED:
        skip_for_missing_program("other kubeadm versions are missing: run `make tools SUITE=kubeadm-versions`")
    shared_site.switch_to(INSTALLED[request.param])
    return shared_site


@pytest.fixture
def blank(site: SharedSite) -> Iterator[Machine]:
    """A machine with the site's kubeadm. Its kubelet and its images are placeholders for the preflight checks."""
    machine = site.cluster.machine("new1", number=7)
    site.cluster.point_api_name(machine, at=machine)
    machine.install_program(site.kubeadm, name="stock-kubeadm")
    for name, script in (
        ("kubeadm", KUBEADM_WITHOUT_KUBELET),
        ("kubelet", f"#!/bin/sh\necho Kubernetes {site.version}"),
    ):
        machine.run("sh", "-c", 'cat > "$0" && chmod +x "$0"', f"/usr/local/bin/{name}", stdin=script)
    images = site.node.run("kubeadm", "config", "images", "list", f"--config={CONFIG}").split()
    machine.run("ctr", "-n", "k8s.io", "images", "tag", "--force", PAUSE_IMAGE, *{*images} - {PAUSE_IMAGE})
    yield machine
    site.cluster.destroy(machine.name)


def read_pods(machine: Machine) -> dict[str, Any]:
    """Return the specs of the static pods without the machine's name and address, and with sorted lists."""
    specs = {}
    directory = machine.disk / "etc/kubernetes"
    # The recovery keeps the manifest of etcd in its own directory until it starts etcd.
    for file in (*directory.glob("manifests/*.yaml"), *directory.glob("etcd-dr-*/etcd.yaml")):
        text = file.read_text().replace(machine.address, "ADDRESS").replace(machine.name, "NAME")
        spec = specs[file.stem] = yaml.safe_load(text)["spec"]
        [container] = spec["containers"]
        for entries in (container.get("command", []), container.get("volumeMounts", []), spec.get("volumes", [])):
            entries.sort(key=str)
    return specs


def test_init_and_join_reproduce_the_manifests(site: SharedSite, blank: Machine) -> None:
    cluster = f"--cluster {site.version.replace('.', '-')}"
    site.root.succeed(f"{CREDENTIALS}\netcd-dr snapshot save {STORE_FLAG} {cluster} --recipient {site.recipient}")

    output = fail(site.admin, f"restore {cluster} --new-node {blank.name}={blank.address}")

    assert STOPPED in output, output
    [patches] = (blank.disk / "var/lib/etcd-dr").glob(f"*/{PATCHES_DIRECTORY}")
    work_dir = patches.parent
    kubeadm = ("env", f"--chdir=/{work_dir.relative_to(blank.disk)}", "kubeadm")

    skipped = f"--skip-phases={_SKIPPED_INIT_PHASES},{PHASES_THAT_NEED_A_KUBELET}"
    if not site.version.startswith("v1.25."):
        skipped += ",show-join-command"  # It depends on bootstrap-token.
    blank.run(*kubeadm, "init", "--config=kubeadm.yaml", skipped)

    assert read_pods(blank) == read_pods(site.node)

    blank.run("sh", "-c", "rm /etc/kubernetes/manifests/kube-*.yaml")
    site.cluster.point_api_name(blank, at=site.node)
    shutil.copy(site.cluster.kubeconfig(), work_dir / DISCOVERY_FILE)
    node = NodeRegistration(name=blank.name, kubelet_flags={"cloud-provider": "external"})
    config = site.read_settings().join_config(node, address=blank.address, port=6443, taints=[])
    (work_dir / "join.yaml").write_bytes(config)
    join = blank.attempt(*kubeadm, "join", "phase", "control-plane-prepare", "control-plane", "--config=join.yaml")

    assert join.returncode == 0, join.stderr
    assert "unknown field" not in join.stderr  # kubeadm only warns.
    assert read_pods(blank) == read_pods(site.node)
