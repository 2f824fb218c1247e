"""Simulates a kubeadm node with a local directory and stub scripts for systemctl, ss, journalctl and crictl."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest
import yaml

from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.kubeadm.kubernetes_pods import KubernetesNode
from etcd_dr.adapters.kubeadm.static_pod import StaticPodService
from etcd_dr.adapters.nodes.shell import LocalShell
from etcd_dr.adapters.systemd.service import SystemdService
from etcd_dr.config.connections import StaticPodSection, SystemdSection
from etcd_dr.domain.nodes.report import NodeReport

CRICTL_PS_OUTPUT = (
    '{"containers": [{"metadata": {"name": "etcd", "attempt": 7}, "state": "CONTAINER_EXITED"},'
    ' {"metadata": {"name": "kube-apiserver", "attempt": 0}, "state": "CONTAINER_RUNNING"}]}'
)


def shell_with_mounts(commands: str, *, then: str = "sh") -> tuple[str, ...]:
    """Return a shell command line that runs `commands` in a new mount namespace before each script.

    Skips the test if mount namespaces are not available.
    """
    if os.geteuid() != 0 or subprocess.run(["unshare", "-m", "true"], capture_output=True, check=False).returncode:
        pytest.skip("mounting requires root and unshare(1)")
    return "unshare", "-m", "sh", "-c", f'mount --make-rprivate /; {commands}; exec {then} "$@"', "sh"


class ShellWithLogin(LocalShell):
    """A local shell that reports an SSH login command, as a remote shell does."""

    login = "ssh cp1"


class StubNode:
    """A node whose files are in `directory`.

    `program` is the command line of the node's shell. In its arguments, `BIN` is replaced with the directory of stubs.
    """

    def __init__(self, directory: Path, *program: str) -> None:
        self.directory = directory
        self.bin = directory / "bin"
        self.manifests = directory / "kubernetes" / "manifests"
        self.data = directory / "etcd"
        self._program = program
        self.shell = ShellWithLogin
        self.container_data_dir = "/var/lib/etcd-of-files"
        """The data directory in the container. /var/lib/etcd would match the real etcd processes of other tests."""
        self.bin.mkdir()
        self.manifests.mkdir(parents=True)
        self.stub_program("systemctl", "echo LoadState=loaded; echo ActiveState=active; echo NRestarts=0")
        self.stub_program("ss", """echo 'LISTEN 0 4096 127.0.0.1:2379 0.0.0.0:* users:(("older-etcd",pid=7,fd=8))'""")
        self.stub_program("journalctl", "echo 'the journal'")
        self.stub_program(
            "crictl",
            f"case $* in 'ps -a -o json') echo '{CRICTL_PS_OUTPUT}';; *logs*) echo panic: freepages;; *) echo x;; esac",
        )

    def stub_program(self, name: str, script: str) -> None:
        """Replace a program on this node with a shell script."""
        path = self.bin / name
        path.write_text(f"#!/bin/sh\n{script}\n")
        path.chmod(0o755)

    def write_manifest(self, file: str, command: list[str], *, pod: str = "etcd") -> None:
        container = {
            "name": pod,
            "image": f"registry.example/{pod}:3.5.30-0",
            "command": command,
            "volumeMounts": [{"name": "data", "mountPath": self.container_data_dir}],
        }
        volumes = [{"name": "data", "hostPath": {"path": str(self.data)}}]
        spec = {"containers": [container], "volumes": volumes}
        text = yaml.safe_dump({"kind": "Pod", "metadata": {"name": pod}, "spec": spec})
        (self.manifests / file).write_text(text)

    def write_etcd_manifest(self, *flags: str) -> None:
        self.write_manifest("etcd.yaml", ["etcd", "--name=cp1", f"--data-dir={self.container_data_dir}", *flags])

    def create_data_directory(self) -> None:
        (self.data / "member" / "snap").mkdir(parents=True)
        (self.data / "member" / "wal").mkdir()
        (self.data / "member" / "snap" / "db").write_bytes(b"d" * 8192)
        (self.data / "member" / "wal" / "0000000000000000-0000000000000000.wal").write_bytes(b"no wal")
        self.data.chmod(0o750)

    def node(self) -> KubernetesNode:
        """Return the adapter for a node that runs etcd as a static pod."""
        settings = StaticPodSection(manifests_dir=str(self.manifests))
        return KubernetesNode(self._shell(), lambda session: StaticPodService(session, settings))

    def examine(self, *, deadline: float = 20.0) -> NodeReport:
        return self.node().examine(deadline=deadline)

    def systemd_node(self) -> KubernetesNode:
        """Return the adapter for a node that runs etcd as a systemd unit."""
        settings = SystemdSection(drop_ins=str(self.directory / "units"))
        pods = StaticPodSection(manifests_dir=str(self.manifests))
        return KubernetesNode(self._shell(), lambda session: SystemdService(session, settings, pods))

    def examine_systemd(self) -> NodeReport:
        return self.systemd_node().examine(deadline=20)

    def _shell(self) -> ShellWithLogin:
        program = tuple(arg.replace("BIN", str(self.bin)) for arg in self._program)
        return self.shell("cp1", location="here", cancellation=CancellationSwitch(), program=program)
