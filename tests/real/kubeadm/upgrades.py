"""A production cluster on the previous Kubernetes version, which the real kubeadm upgrades along with etcd."""

from __future__ import annotations

import json
import re

import yaml

from real.kubeadm.cluster import IGNORED_PREFLIGHT_ERRORS, PATCHES
from real.kubeadm.machines import Machine, run_checked, wait_for
from real.kubeadm.production import ProductionSite
from real.peers.local_cluster import EtcdBinaries
from real.upgrade_cluster import require_etcd
from skips import skip_for_missing_program
from tools.container_image import pack_programs
from tools.kubeadm import KubeadmAssets
from tools.node_disk import COREDNS_TAG, REGISTRY

# kubeadm's test Job runs `pause -v`, which the nodes' pause program lacks, and has a fixed timeout of 15 s.
_IGNORED_CHECKS = f"{IGNORED_PREFLIGHT_ERRORS},CreateJob"
_PACKAGES = ("kubeadm", "kubelet")


def _default_images(release: KubeadmAssets) -> dict[str, str]:
    flags = (f"--kubernetes-version={release.version}", f"--image-repository={REGISTRY}")
    images = run_checked([release.programs / "kubeadm", "config", "images", "list", *flags]).split()
    return {re.split("[/:]", image)[-2]: image for image in images}


class UpgradeSite(ProductionSite):
    """No image tag is pinned, so each kubeadm installs its own etcd. Each node has a manual edit of its own."""

    def create(self, size: int, etcd: EtcdBinaries):
        self.new = self._kit
        self.old = self._kit = self.new.previous
        if self.old is None:
            skip_for_missing_program("only the default node image has the previous Kubernetes version")
        self._images = {release: _default_images(release) for release in (self.old, self.new)}
        self._new_etcd = require_etcd("3.6")
        self._etcd_archive = pack_programs(
            self.network.directory / "new-etcd.tar", name=self._images[self.new]["etcd"], programs=[self._new_etcd.etcd]
        )
        super().create(size, etcd)

    def prepare_machine(self, machine: Machine) -> None:
        super().prepare_machine(machine)
        self._install_old_packages(machine)
        self.cluster.import_image(machine.name, self._etcd_archive)
        tag = ("ctr", "-n", "k8s.io", "images", "tag", "--force")
        machine.run(*tag, f"{REGISTRY}/etcd:{self.etcd.version}", self._images[self.old]["etcd"])
        machine.run(*tag, f"{REGISTRY}/coredns:{COREDNS_TAG}", *(images["coredns"] for images in self._images.values()))
        edit = {"op": "add", "path": "/spec/containers/0/command/-", "value": f"--kube-api-qps=5{machine.number}"}
        machine.write(f"{PATCHES}/kube-scheduler+json.json", json.dumps([edit]))

    def configure(self) -> None:
        super().configure()
        self.cluster.settings |= {"etcd": {"local": {}}, "dns": {}}

    def workstation_user(self):
        """The test archive has one etcd, whereas a release has every supported version."""
        user = super().workstation_user()
        for program in (self._new_etcd.etcd, self._new_etcd.etcdctl, self._new_etcd.etcdutl):
            user.machine.install_program(program)
        return user

    def _install_old_packages(self, machine: Machine) -> None:
        for name in _PACKAGES:  # /usr is read-only.
            machine.run("mount", "--bind", f"/usr/lib/{self.old.programs.name}/{name}", f"/usr/bin/{name}")

    def downgrade_packages(self, machine: Machine) -> None:
        self._install_old_packages(machine)
        self._restart_kubelet(machine, self.old)

    def upgrade(self, *names: str, kubelets: bool = True) -> None:
        """Upgrade these nodes as the Kubernetes documentation describes. This discards each node's own edit."""
        for name in names:
            machine = self.cluster.machines[name]
            machine.run("rm", "-f", f"{PATCHES}/kube-scheduler+json.json")
            machine.attempt("umount", "--lazy", "/usr/bin/kubeadm")
            command = ("apply", self.new.version, "--yes") if machine is self.machines[0] else ("node",)
            options = (f"--patches={PATCHES}", f"--ignore-preflight-errors={_IGNORED_CHECKS}")
            machine.run("kubeadm", "upgrade", *command, *options, seconds=1200)
            if kubelets:
                machine.attempt("umount", "--lazy", "/usr/bin/kubelet")
                self._restart_kubelet(machine, self.new)

    def _restart_kubelet(self, machine: Machine, release: KubeadmAssets) -> None:
        """Recreate the static pods now. Another kubelet version would otherwise do so in the middle of a test."""
        remove_pods = "crictl pods -q --label tier=control-plane | xargs -r crictl --timeout 2m rmp -f"
        machine.run("sh", "-ec", f"systemctl stop kubelet; {remove_pods}; systemctl start kubelet")
        if machine in self.machines:
            self.cluster.wait_for_api(machine.name)

        def is_reported() -> bool:
            node = self.get_json("node", machine.name)
            return bool(node) and node["status"]["nodeInfo"]["kubeletVersion"] == release.version

        wait_for(f"the kubelet {release.version} on {machine.name}", is_reported, seconds=300, every=2)

    def manifests(self) -> dict[str, dict]:
        return {
            f"{machine.name}/{path.name}": yaml.safe_load(path.read_text())
            for machine in self.machines
            for path in (machine.disk / "etc/kubernetes/manifests").glob("[!.]*")
        }

    def assert_runs(self, release: KubeadmAssets) -> None:
        """Assert that the running programs report this version, that kubeadm agrees, and that the cluster works."""
        etcd = self.etcd if release is self.old else self._new_etcd
        programs = ("kube-apiserver", "kube-controller-manager", "kube-scheduler", "kube-proxy")
        for machine in self.machines:
            for program, version in {"etcd": etcd.version, **dict.fromkeys(programs, release.version)}.items():
                _wait_for_version(machine, program, version)
            self.cluster.wait_for_api(machine.name)
        settings = self.get_json("-n", "kube-system", "configmap/kubeadm-config")["data"]["ClusterConfiguration"]
        assert yaml.safe_load(settings)["kubernetesVersion"] == release.version
        self.assert_works()


def _wait_for_version(machine: Machine, program: str, version: str) -> None:
    script = f'"/proc/$(pgrep -x {program[:15]})/exe" --version'
    description = f"{program} {version} on {machine.name}"
    wait_for(description, lambda: version in machine.attempt("sh", "-c", script).stdout.split(), seconds=400, every=2)
