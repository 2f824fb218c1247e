"""Real kubeadm and systemd clusters that are protected as the README and the tutorials describe."""

from __future__ import annotations

import contextlib
import json
import os
import shlex
import shutil
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from pathlib import Path

from etcd_dr import __version__
from etcd_dr.adapters.local_cluster.certificates import LocalAuthority
from etcd_dr.hints import ROOT_SHELL
from real.kubeadm.cluster import KubeadmCluster
from real.kubeadm.machines import Machine, Network, wait_for
from real.kubeadm.store import ExternalS3Server
from real.kubeadm.user import User
from real.peers.local_cluster import EtcdBinaries
from real.readme_sandbox import CHECK_INSTALLATION, INSTALL, PROTECT_WITH_HELM, RESTORE
from real.tutorials import KUBEADM, SYSTEMD
from tools.image_archive import build_from_checkout
from tools.kubeadm import KubeadmAssets
from tools.release import Release, make_chart

RELEASE = Release(__version__, commit="", committed_at=0, registry="registry.invalid/etcd-dr")
CREDENTIALS = RESTORE.splitlines()[0]
STORE_FLAG = "--store 's3://company-backups?region=eu-central-1'"
VERIFIED_LEVELS = ("consistent", "restorable")
"""The levels of an operator's snapshot, before and after a drill."""
_WORKSTATION_NUMBER = 5


class UserInRootShell(User):
    """A user who opens the manual's root shell, returns to the home directory, and runs the commands there."""

    def _shell(self, script: str) -> list[str]:
        variables = f"AWS_ENDPOINT_URL={self._store_endpoint} AWS_EC2_METADATA_DISABLED=true"
        typed = f"set -euo pipefail\nexport {variables}\ncd ~{self.name}\n{script}"
        # Unlike -c, --session-command keeps the controlling terminal, as an interactive shell does.
        return super()._shell(f"{ROOT_SHELL.text} --session-command {shlex.quote(typed)}")


class Site:
    """Machines that run etcd, and an S3 server with the README's bucket."""

    machines: list[Machine]

    def __init__(self, network: Network, store: ExternalS3Server, *, kit: KubeadmAssets, archive: Path, zstd: Path):
        self.network = network
        self.store = store
        self._kit = kit
        self._archive = archive
        self._zstd = zstd
        self.cleanup = contextlib.ExitStack()
        store.make_bucket("company-backups")

    def user(self, machine: Machine, name: str) -> User:
        return User(machine, name, store_endpoint=self.store.endpoint)

    def install(self, machine: Machine) -> User:
        """Install etcd-dr on a machine, and return its root user."""
        root = self.user(machine, "root")
        root.install(self._archive, {"zstd": self._zstd})
        return root

    def install_and_save_snapshot(self) -> User:
        """Create a key and save a snapshot on the first machine, and return its root user."""
        root = self.install(self.machines[0])
        recipient = "$(etcd-dr config keygen --to etcd-dr.key)"
        root.succeed(f"{CREDENTIALS}\netcd-dr snapshot save {STORE_FLAG} --cluster prod --recipient {recipient}")
        return root

    def take_key(self, user: User):
        """Move the key from the machine that created it to a user, and delete that machine's Helm values."""
        root = self.user(self.machines[0], "root")
        user.copy_in(root.home / "etcd-dr.key")
        root.succeed("rm -f etcd-dr.key values.yaml")

    def workstation_user(self) -> User:
        """Return a user on a new machine that has only etcd-dr and ssh access to the nodes."""
        machine = Machine(self.network, "workstation", number=_WORKSTATION_NUMBER, kit=self._kit)
        machine.boot()
        user = self.user(machine, "admin")
        user.install(self._archive, {"zstd": self._zstd})
        user.allow_ssh_to(self.machines, self.network)
        return user

    def move_to_workstation(self) -> User:
        """Return a user on a workstation who has only the decryption key. The user knows the host key of any machine."""
        user = self.workstation_user()
        self.take_key(user)
        host_key = (self.machines[0].disk / "etc/ssh/ssh_host_ed25519_key.pub").read_text()
        (user.home / ".ssh/known_hosts").write_text(f"10.0.0.* {host_key}")
        return user

    def node_user(self) -> User:
        """Return a user in a root shell on the first node. Root can ssh to the other nodes, but not to its own."""
        first, *others = self.machines
        self.user(first, "root").allow_ssh_to(others, self.network)
        first.run("systemctl", "stop", "ssh")
        return UserInRootShell(first, "admin", store_endpoint=self.store.endpoint)


def _wait_for_snapshot(user: User):
    def has_snapshot():
        listing = user.succeed(f"{CREDENTIALS}\netcd-dr snapshot list {STORE_FLAG} -o json").stdout
        return any(snapshot["level"] in VERIFIED_LEVELS for snapshot in json.loads(listing)["snapshots"])

    wait_for("the first snapshot", has_snapshot, seconds=180, every=2)


class KubeadmSite(Site):
    def create(self, size: int, etcd: EtcdBinaries):
        self.cluster = KubeadmCluster(self.network, kit=self._kit, etcd=etcd)
        self.cluster.init("cp1")
        for number in range(2, size + 1):
            self.cluster.join(f"cp{number}")
        self.machines = list(self.cluster.machines.values())

    def install_by_the_readme(self, helm: Path, *, cron: str = "@hourly"):
        """Run the README's commands with this schedule, and wait for the first snapshot."""
        root = self._prepare_helm_installation(helm)
        root.succeed(INSTALL + PROTECT_WITH_HELM.replace("@hourly", cron) + CHECK_INSTALLATION)
        _wait_for_snapshot(root)

    def follow_kubeadm_tutorial(self, helm: Path) -> User:
        """Run the commands of the kubeadm tutorial as they are written, and return the user who ran them."""
        root = self._prepare_helm_installation(helm)
        root.allow_ssh_to(self.machines[1:], self.network)
        KUBEADM.follow(lambda script: root.succeed(script).stdout, before={})
        return root

    def follow_systemd_tutorial(self) -> User:
        """Run the commands of the systemd tutorial as they are written, and return the user who ran them."""
        root = self.user(self.machines[0], "root")
        root.prepare_installation(self._archive, {"zstd": self._zstd})
        # The tutorial's bucket is at AWS, so the service needs the test server's address.
        settings = f"AWS_ENDPOINT_URL={self.store.endpoint} AWS_EC2_METADATA_DISABLED=true"
        root.succeed(f"printf '%s\\n' {settings} | install -D /dev/stdin /etc/etcd-dr/environment")
        wait = {"list snapshots": lambda: _wait_for_snapshot(root)}
        SYSTEMD.follow(lambda script: root.succeed(script).stdout, before=wait)
        return root

    def _prepare_helm_installation(self, helm: Path) -> User:
        """Import the image on all nodes except the first, and return root on the first node, with the release files."""
        directory = self.network.directory
        image = directory / f"{RELEASE.name}-image-amd64.tar"
        build_from_checkout(image, name=RELEASE.image, environ=os.environ, etcd=self.cluster.drill_programs)
        self.cluster.distribute_image([machine.name for machine in self.machines[1:]], image)
        # The README's bucket is at AWS, so the operator's pod needs the test server's address.
        wrapper = directory / "helm"
        flag = f"--set env.AWS_ENDPOINT_URL={self.store.endpoint}"
        wrapper.write_text(f'#!/bin/sh\n[ $1 = test ] || set -- "$@" {flag}\nexec stock-helm "$@"\n')
        wrapper.chmod(0o755)
        root = self.user(self.machines[0], "root")
        root.prepare_installation(self._archive, {"zstd": self._zstd, "helm": wrapper, "stock-helm": helm})
        root.copy_in(image)
        make_chart(RELEASE, root.home)
        return root

    def destroy_etcd_data(self):
        """Delete the data of every member, and return after the first node has bootstrapped an empty cluster."""
        for machine in self.machines:
            machine.run("sh", "-c", "pkill -STOP -x etcd; rm -r /var/lib/etcd/member")
        for machine in self.machines:
            machine.run("pkill", "-KILL", "-x", "etcd")
        first = self.machines[0]
        probe = (
            "bash",
            "-c",
            "exec 3<>/dev/tcp/127.0.0.1/2381; printf 'GET /health HTTP/1.0\\r\\n\\r\\n' >&3; cat <&3",
        )
        first.wait_for("an empty cluster", lambda: '"health":"true"' in first.attempt(*probe).stdout, seconds=300)


_PKI = "/etc/ssl/etcd"
_UNIT = """\
[Service]
Type=notify
User=etcd
EnvironmentFile=/etc/etcd.env
ExecStart=/opt/etcd/etcd
Restart=always
RestartSec=2
"""
# The layout is Kubespray's, which also puts etcdctl's settings into this file.
_ENVIRONMENT = f"""\
ETCD_NAME={{name}}
ETCD_DATA_DIR=/var/lib/etcd
ETCD_LISTEN_CLIENT_URLS=https://{{address}}:2379,https://127.0.0.1:2379
ETCD_ADVERTISE_CLIENT_URLS=https://{{address}}:2379
ETCD_LISTEN_PEER_URLS=https://{{address}}:2380
ETCD_INITIAL_ADVERTISE_PEER_URLS=https://{{address}}:2380
ETCD_INITIAL_CLUSTER={{initial_cluster}}
ETCD_TRUSTED_CA_FILE={_PKI}/ca.crt
ETCD_CERT_FILE={_PKI}/member.crt
ETCD_KEY_FILE={_PKI}/member.key
ETCD_CLIENT_CERT_AUTH=true
ETCD_PEER_TRUSTED_CA_FILE={_PKI}/ca.crt
ETCD_PEER_CERT_FILE={_PKI}/member.crt
ETCD_PEER_KEY_FILE={_PKI}/member.key
ETCD_PEER_CLIENT_CERT_AUTH=true
ETCDCTL_ENDPOINTS=https://127.0.0.1:2379
ETCDCTL_CACERT={_PKI}/ca.crt
ETCDCTL_CERT={_PKI}/admin.crt
ETCDCTL_KEY={_PKI}/admin.key
"""


class SystemdSite(Site):
    def create(self, size: int, etcd: EtcdBinaries):
        self._etcd = etcd
        now = datetime.now(UTC)
        authority = LocalAuthority(
            self.network.directory / "pki", valid_from=now - timedelta(hours=1), valid_until=now + timedelta(days=365)
        )
        authority.issue("member", addresses=[f"10.0.0.{number}" for number in range(1, 10)])
        authority.issue("admin", serves=False)
        self.machines = []
        for machine in self.add_machines({f"etcd{number}": number for number in range(1, size + 1)}):
            machine.run("systemctl", "start", "--no-block", "etcd")
        self.wait_until_it_serves()

    def add_machines(self, numbers: Mapping[str, int]) -> list[Machine]:
        """Boot machines on which etcd's unit is installed, but not started."""
        added = [Machine(self.network, name, number=number, kit=self._kit) for name, number in numbers.items()]
        self.machines += added
        initial_cluster = ",".join(f"{machine.name}=https://{machine.address}:2380" for machine in self.machines)
        for machine in added:
            disk = machine.disk
            shutil.copytree(self.network.directory / "pki", disk / _PKI.lstrip("/"))
            shutil.copytree(self._etcd.etcd.parent, disk / "opt/etcd")
            (disk / "etc/systemd/system/etcd.service").write_text(_UNIT)
            settings = _ENVIRONMENT.format(name=machine.name, address=machine.address, initial_cluster=initial_cluster)
            (disk / "etc/etcd.env").write_text(settings)
            machine.boot()
            machine.run("systemctl", "disable", "--now", "kubelet", "containerd")
            machine.run("sh", "-c", f"useradd etcd; mkdir -m 700 /var/lib/etcd; chown -R etcd /var/lib/etcd {_PKI}")
            machine.run("chmod", "-R", "a+rx", "/opt/etcd")
        return added

    def destroy(self, *names: str) -> None:
        """Power off these machines and delete their disks."""
        for machine in [machine for machine in self.machines if machine.name in names]:
            self.machines.remove(machine)
            machine.power_off()
            shutil.rmtree(machine.disk)

    def etcdctl(self, arguments: str, *, on=0):
        variables = "export $(grep ^ETCDCTL_ /etc/etcd.env)"
        return self.machines[on].attempt("sh", "-c", f"{variables}; /opt/etcd/etcdctl {arguments}")

    def wait_until_it_serves(self):
        wait_for("etcd", lambda: self.etcdctl("endpoint health --cluster").returncode == 0, seconds=120)

    def destroy_etcd_data(self, *machines: Machine):
        for machine in machines or self.machines:
            machine.run("sh", "-c", "systemctl stop etcd; rm -r /var/lib/etcd/member")
