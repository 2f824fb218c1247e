"""Control planes for real etcd clusters: local processes, or nodes with a real sshd and a fake kubelet or systemd.

    plane.cluster     the LocalCluster, which also finds members that another process started
    plane.control     the ControlPlane adapter under test
    plane.section()   the equivalent `control_plane:` section of a configuration file
    plane.hosts       the ssh servers by node name (empty for local processes)

Each sshd has a mount namespace with the node's directory at /mnt, so all nodes use the same paths:
/mnt/kubernetes/manifests, /mnt/units and /mnt/state.

A "writer" is a client of etcd that a recovery must stop, such as kube-apiserver. The writers here run sleep(1).
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from signal import SIGKILL
from typing import Any

import yaml

from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.local.nodes import open_local
from etcd_dr.adapters.nodes.node import NodeGroup
from etcd_dr.adapters.processes import find_process
from etcd_dr.adapters.programs import start_child
from etcd_dr.config.connections import ControlPlaneSection
from etcd_dr.wiring.nodes import open_nodes
from real.peers import crictl, kubelet, systemctl, systemd
from real.peers.local_cluster import LocalCluster
from real.peers.sshd import Sshd, SshdProgram

_MANIFESTS = "/mnt/kubernetes/manifests"
_UNITS = ("etcd.service", "kube-apiserver.service")
_FLAG_SEPARATORS = {".json": '", ', ".service": " ", ".yaml": "\n"}


@dataclass
class RunningControlPlane:
    """A real etcd cluster, and the control-plane adapter that manages its nodes."""

    cluster: LocalCluster
    directory: Path
    control: NodeGroup
    cancellation: CancellationSwitch
    settings: dict[str, Any] = field(default_factory=dict)
    hosts: dict[str, Sshd] = field(default_factory=dict)

    def section(self) -> dict[str, Any]:
        """Return the section of a configuration file that describes these nodes."""
        return self.settings

    def start_manually(self, name: str) -> None:
        """Run `systemctl start etcd` on a node without the adapter, and wait for the command to finish."""
        socket = self.directory / name / "manager" / "systemd.sock"
        systemctl.send_command(str(socket), ["systemctl", "start", "etcd.service"])

    @contextlib.contextmanager
    def extra_flag(self, name: str, flag: str) -> Iterator[str]:
        """Temporarily add a flag to a stopped etcd's command line, and yield the name of the changed file."""
        node = self.directory / name
        patterns = ("node.json", "units/etcd.service", "kubernetes/*/etcd.yaml")
        [path] = [path for pattern in patterns for path in node.glob(pattern)]
        original = path.read_text()
        path.write_text(
            re.sub(
                r'(?m)(^\s*- |")?--name=',
                lambda match: f"{match[1] or ''}{flag}{_FLAG_SEPARATORS[path.suffix]}{match[0]}",
                original,
            )
        )
        self._reload(node)
        try:
            yield path.name
        finally:
            path.write_text(original)
            self._reload(node)

    def _reload(self, node: Path) -> None:
        if (node / "manager").exists():
            systemctl.send_command(str(node / "manager" / "systemd.sock"), ["systemctl", "daemon-reload"])

    def wait_for(self, condition: Callable[[], bool]) -> None:
        """Wait until the condition is true. Raises TimeoutError."""
        wait_for(condition)

    @contextlib.contextmanager
    def block_program(self, program: str) -> Iterator[None]:
        """Block every call of this program on the ssh nodes until the context exits."""
        real = shutil.which(program)
        assert real is not None
        gate = self.directory / f"{program}-waits"
        gate.touch()
        for name in self.hosts:
            wait = 'while [ -e "$0" ]; do sleep 0.05; done; exec "$@"'
            _write_script(self.directory / name, program, "sh", "-c", wait, gate, real)
        try:
            yield
        finally:
            gate.unlink()

    @contextlib.contextmanager
    def api_server_unreachable(self, name: str) -> Iterator[None]:
        """Restart a node's kubelet without a reachable API server, as after a power failure with quorum loss."""
        state = self.directory / name / "kubelet"
        (state / "api-unreachable").touch()
        systemctl.send_command(str(state / "systemd.sock"), ["systemctl", "restart", kubelet.UNIT])
        try:
            yield
        finally:
            (state / "api-unreachable").unlink()

    @contextlib.contextmanager
    def long_back_off(self, name: str) -> Iterator[None]:
        """Give etcd and kube-apiserver a restart back-off of one hour, as if they had been crash-looping."""
        back_off = self.directory / name / "kubelet" / "back-off"
        for program in ("etcd", "kube-apiserver"):
            for _ in range(2):
                before = _pid_of(back_off.parent, program)
                os.kill(before, SIGKILL)
                wait_for(lambda program=program, before=before: _pid_of(back_off.parent, program) != before)
        back_off.write_text("3600")
        try:
            yield
        finally:
            back_off.unlink()

    def is_writer_running(self, name: str, *, kind: str = "kube-apiserver") -> bool:
        """Return whether a node's fake kube-apiserver or kube-scheduler is running, without using the adapter."""
        program = f"/{_program_name(self.cluster, name, kind)} "
        return program in subprocess.run(["ps", "-eo", "args"], capture_output=True, text=True, check=True).stdout


@contextlib.contextmanager
def local_plane(cluster: LocalCluster) -> Iterator[RunningControlPlane]:
    """Run the members as local nodes. Processes that the adapter starts exit with the test process."""
    root = cluster.write_node_files(cluster.directory / "nodes")
    for member in cluster.members:
        _add_local_writer(root / member.name, _program(cluster, member.name))
    cancellation = CancellationSwitch()
    control = open_local(root, cancellation=cancellation, start=start_child)
    plane = RunningControlPlane(
        cluster, root, control, cancellation, {"platform": "local", "local": {"root": str(root)}}
    )
    writers = [_start_writer(cluster, member.name) for member in cluster.members]
    wait_for(lambda: all(plane.is_writer_running(member.name) for member in cluster.members))
    try:
        yield plane
    finally:
        control.close()
        cluster.kill()
        for writer in writers:
            writer.kill()
            writer.wait()
        _kill_writers(cluster)


@contextlib.contextmanager
def static_pod_plane(cluster: LocalCluster, program: SshdProgram) -> Iterator[RunningControlPlane]:
    """Run the members as static pods. Each node has a fake kubelet, kube-apiserver and kube-scheduler."""
    root = cluster.directory / "nodes"
    with contextlib.ExitStack() as stack:
        cluster.stop()
        hosts = {}
        for number, member in enumerate(cluster.members):
            node = root / member.name
            manifests = node / "kubernetes" / "manifests"
            state = node / "kubelet"
            manifests.mkdir(parents=True)
            state.mkdir()
            command = member.settings.command_line(member.binaries.etcd)
            write_pod(
                manifests / "etcd.yaml", "etcd", command, data_dir=member.data_dir, version=member.binaries.version
            )
            for kind in ("kube-apiserver", "kube-scheduler"):
                write_pod(manifests / f"{kind}.yaml", kind, [str(_program(cluster, member.name, kind)), "100000"])
            if number == 0:  # the other nodes have no crictl, so the adapter falls back to /proc
                _write_script(node, "crictl", sys.executable, "-I", "-S", crictl.__file__, state)
            _write_script(
                node, "systemctl", sys.executable, "-I", "-S", systemctl.__file__, state / "systemd.sock", "systemctl"
            )
            _start_fake(stack, kubelet.__file__, manifests, state)
            hosts[member.name] = stack.enter_context(ssh_host(node, program))
        wait_for(lambda: all(member.is_running for member in cluster.members))
        cluster.wait_until_healthy()
        pods = {"manifests_dir": _MANIFESTS, "kubeconfig": "/mnt/kubernetes/admin.conf"}
        plane = _over_ssh(stack, cluster, hosts, {"sudo": "always"}, platform="static-pod", static_pod=pods)
        wait_for(lambda: all(plane.is_writer_running(name) for name in hosts))
        wait_for(lambda: all(plane.is_writer_running(name, kind="kube-scheduler") for name in hosts))
        yield plane


@contextlib.contextmanager
def systemd_plane(cluster: LocalCluster, program: SshdProgram) -> Iterator[RunningControlPlane]:
    """Run the members as systemd units.

    The second member reads its name and initial cluster from an environment file.
    """
    root = cluster.directory / "nodes"
    with contextlib.ExitStack() as stack:
        cluster.stop()
        hosts = {}
        for number, member in enumerate(cluster.members):
            node = root / member.name
            units = node / "units"
            state = node / "manager"
            units.mkdir(parents=True)
            state.mkdir()
            command = member.settings.command_line(member.binaries.etcd)
            _write_etcd_unit(units, command, through_environment=number == 1)
            writer = f"{_program(cluster, member.name)} 100000"
            (units / "kube-apiserver.service").write_text(
                f"[Unit]\nDescription=writer\n[Service]\nExecStart={writer}\n"
            )
            _start_fake(stack, systemd.__file__, units, state)
            for tool in ("systemctl", "journalctl"):
                _write_script(node, tool, sys.executable, "-I", "-S", systemctl.__file__, state / "systemd.sock", tool)
            wait_for(lambda state=state: (state / "systemd.sock").exists())
            hosts[member.name] = stack.enter_context(ssh_host(node, program))
            for unit in _UNITS:
                systemctl.send_command(str(state / "systemd.sock"), ["systemctl", "start", "--no-block", unit])
        wait_for(lambda: all(member.is_running for member in cluster.members))
        cluster.wait_until_healthy()
        wait_for(lambda: all(_has_main_pid(root / name, unit) for name in hosts for unit in _UNITS))
        directories = {"drop_ins": "/mnt/units", "state_dir": "/mnt/state"}
        yield _over_ssh(stack, cluster, hosts, {}, platform="systemd", systemd=directories)


def _over_ssh(
    stack: contextlib.ExitStack, cluster: LocalCluster, hosts: dict[str, Sshd], ssh: dict[str, str], **section: Any
) -> RunningControlPlane:
    root = cluster.directory / "nodes"
    cancellation = CancellationSwitch()
    config = root / "ssh_config"
    config.write_text("".join(f"Host {name}\n  HostName 127.0.0.1\n{hosts[name].client_options()}" for name in hosts))
    section |= {"nodes": [{"name": name} for name in hosts], "ssh": {"config_file": str(config), **ssh}}
    control = open_nodes(ControlPlaneSection.model_validate(section), cancellation)
    stack.callback(control.close)
    return RunningControlPlane(cluster, root, control, cancellation, section, hosts)


def ssh_host(node: Path, program: SshdProgram, *, mounts: dict[str, Path] | None = None) -> Sshd:
    """Return the ssh server of a node, which sees the node's directory at /mnt."""
    _write_script(
        node, "sudo", "sh", "-c", 'test "$1" = -n || exit 1; shift; test "$1" != -- || shift; exec "$@"', "sudo"
    )
    path = f"{node / 'bin'}:{os.environ.get('PATH', '/usr/bin:/bin')}"
    # The adapter stops containers. Hide the host's crictl, in case the host is a Kubernetes node.
    host_crictl = shutil.which("crictl", path=f"{os.environ.get('PATH', '')}:/usr/local/bin:/usr/bin:/bin")
    hidden = {host_crictl: Path("/dev/null")} if host_crictl else {}
    return Sshd(
        node / "ssh",
        program,
        environment={"PATH": path, "HOME": str(node)},
        mounts={"/mnt": node, **hidden, **(mounts or {})},
        greeting=f"Welcome to {node.name}!",
    )


def _write_script(node: Path, name: str, *command: str | Path) -> None:
    path = node / "bin" / name
    path.parent.mkdir(exist_ok=True)
    path.write_text(f'#!/bin/sh\nexec {shlex.join(map(str, command))} "$@"\n')
    path.chmod(0o755)


def _start_fake(stack: contextlib.ExitStack, module: str, directory: Path, state: Path) -> None:
    process = start_child([sys.executable, module, directory, state], log=state / "fake.log")

    def kill() -> None:
        process.kill()
        process.wait()

    stack.callback(kill)


def write_pod(
    path: Path, name: str, command: list[str], *, data_dir: Path | None = None, pki_dir: str = "", version: str = "1"
) -> None:
    """Write a static pod manifest with one container and the fields that the fake kubelet reads."""
    container: dict[str, Any] = {"name": name, "image": f"registry.example/{name}:{version}-0", "command": command}
    spec: dict[str, Any] = {"containers": [container], "hostNetwork": True}
    for volume, directory in (("data", data_dir), ("certs", pki_dir)):
        if directory:
            host_path = {"path": str(directory), "type": "DirectoryOrCreate"}
            container.setdefault("volumeMounts", []).append({"name": volume, "mountPath": str(directory)})
            spec.setdefault("volumes", []).append({"name": volume, "hostPath": host_path})
    metadata = {"name": name, "namespace": "kube-system"}
    path.write_text(yaml.safe_dump({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}))


def _write_etcd_unit(units: Path, command: list[str], *, through_environment: bool) -> None:
    environment = ""
    if through_environment:
        moved = {"--initial-cluster", "--initial-cluster-state", "--name"}
        lines = [arg for arg in command if arg.partition("=")[0] in moved]
        command = [arg for arg in command if arg not in lines]
        variables = [arg.lstrip("-").partition("=") for arg in lines]
        (units / "etcd.env").write_text(
            "".join(f"ETCD_{name.upper().replace('-', '_')}={value}\n" for name, _, value in variables)
        )
        environment = f"EnvironmentFile=-{units / 'etcd.env'}\n"
    (units / "etcd.service").write_text(
        f"[Unit]\nDescription=etcd\n[Service]\nType=notify\n{environment}ExecStart={' '.join(command)}\nRestart=always\n"
    )


def _program_name(cluster: LocalCluster, name: str, kind: str = "kube-apiserver") -> str:
    """Return a program name that is unique to this test, because the adapters identify writers by program name."""
    token = hashlib.sha256(str(cluster.directory).encode()).hexdigest()[:8]
    return f"{kind}-{token}-{name}"


def _program(cluster: LocalCluster, name: str, kind: str = "kube-apiserver") -> Path:
    """Return a uniquely named copy of sleep(1)."""
    program = cluster.directory / "nodes" / name / _program_name(cluster, name, kind)
    program.parent.mkdir(parents=True, exist_ok=True)
    if not program.exists():
        sleep = shutil.which("sleep")
        assert sleep is not None
        shutil.copyfile(Path(sleep).resolve(), program)
        program.chmod(0o755)
    return program


def _add_local_writer(node: Path, program: Path) -> None:
    node_config = json.loads((node / "node.json").read_text())
    node_config["writers"] = [{"name": "kube-apiserver", "command": [str(program), "100000"]}]
    (node / "node.json").write_text(json.dumps(node_config))


def _start_writer(cluster: LocalCluster, name: str) -> subprocess.Popen[bytes]:
    program = _program(cluster, name)
    return start_child([program, "100000"], log=program.parent / "writer.log")


def _pid_of(state: Path, container: str) -> int:
    """Return the PID of the latest container with this name."""
    return next(
        int(entry["pid"]) for entry in json.loads((state / "containers.json").read_text()) if entry["name"] == container
    )


def _has_main_pid(node: Path, unit: str) -> bool:
    """Return whether systemd reports a main PID for the unit. The process starts slightly earlier."""
    socket = node / "manager" / "systemd.sock"
    _, output = systemctl.send_command(str(socket), ["systemctl", "show", "-p", "MainPID", "--value", unit])
    return output.strip() != "0"


def _kill_writers(cluster: LocalCluster) -> None:
    """Kill the writers that the adapter started."""
    for member in cluster.members:
        program = f"/{_program_name(cluster, member.name)}"
        while (process := find_process(lambda args, program=program: args[0].endswith(program))) is not None:
            with process:
                process.send_signal(SIGKILL)
                process.wait(5)


def wait_for(condition: Callable[[], bool]) -> None:
    """Wait until the condition is true. Raises TimeoutError."""
    deadline = time.monotonic() + 60
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError("the condition was not met within 60 s")
        time.sleep(0.02)
