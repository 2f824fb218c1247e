"""Control planes over real clusters: as local processes, and behind real sshd with a kubelet or a systemd played.

    plane.cluster     the LocalCluster; its members are found whoever started them
    plane.control     what is tested: etcd_dr.ports.control_plane.ControlPlane
    plane.section()   the same as a `control_plane:` section of a configuration file
    plane.hosts       the ssh servers by node name, to be cut and started again (none for local processes)

Every node behind ssh sees its own directory at /mnt, in the mount namespace of its sshd, so all nodes have the same
paths: /mnt/kubernetes/manifests, /mnt/units, /mnt/state.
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
from etcd_dr.adapters.platforms import open_nodes
from etcd_dr.adapters.platforms.local import open_local
from etcd_dr.adapters.platforms.node import NodeGroup
from etcd_dr.adapters.processes import find_process
from etcd_dr.adapters.programs import start_child
from etcd_dr.config.connections import ControlPlaneSection
from real.peers import crictl, kubelet, systemctl, systemd
from real.peers.local_cluster import LocalCluster
from real.peers.sshd import Sshd, SshdProgram

_MANIFESTS = "/mnt/kubernetes/manifests"
_UNITS = ("etcd.service", "kube-apiserver.service")
_BETWEEN = {".json": '", ', ".service": " ", ".yaml": "\n"}


@dataclass
class Plane:
    """One control plane over one cluster."""

    cluster: LocalCluster
    directory: Path
    control: NodeGroup
    cancellation: CancellationSwitch
    settings: dict[str, Any] = field(default_factory=dict)
    hosts: dict[str, Sshd] = field(default_factory=dict)

    def section(self) -> dict[str, Any]:
        """Return the section of a configuration file that describes these nodes."""
        return self.settings

    def start_by_hand(self, name: str) -> None:
        """Run `systemctl start etcd` on a node, as a person would, and wait for its end."""
        socket = self.directory / name / "manager" / "systemd.sock"
        systemctl.ask(str(socket), ["systemctl", "start", "etcd.service"])

    @contextlib.contextmanager
    def changed_settings(self, name: str, flag: str) -> Iterator[str]:
        """Add a flag to how a node starts etcd, which is stopped, and yield the name of the file that it stands in."""
        node = self.directory / name
        places = ("node.json", "units/etcd.service", "kubernetes/*/etcd.yaml")
        [path] = [path for place in places for path in node.glob(place)]
        before = path.read_text()
        path.write_text(
            re.sub(r'(?m)(^\s*- |")?--name=', lambda at: f"{at[1] or ''}{flag}{_BETWEEN[path.suffix]}{at[0]}", before)
        )
        self._reload(node)
        try:
            yield path.name
        finally:
            path.write_text(before)
            self._reload(node)

    def _reload(self, node: Path) -> None:
        if (node / "manager").exists():
            systemctl.ask(str(node / "manager" / "systemd.sock"), ["systemctl", "daemon-reload"])

    def wait_for(self, fact: Callable[[], bool]) -> None:
        """Return once something has become so. Raises TimeoutError."""
        wait_for(fact)

    @contextlib.contextmanager
    def held(self, program: str) -> Iterator[None]:
        """Let a program of the nodes behind ssh wait, whoever calls it, and go on when the context is left."""
        real = shutil.which(program)
        assert real is not None
        gate = self.directory / f"{program}-waits"
        gate.touch()
        for name in self.hosts:
            wait = 'while [ -e "$0" ]; do sleep 0.05; done; exec "$@"'
            _script(self.directory / name, program, "sh", "-c", wait, gate, real)
        try:
            yield
        finally:
            gate.unlink()

    @contextlib.contextmanager
    def no_api_server_reached(self, name: str) -> Iterator[None]:
        """Let a node's kubelet be as after a power cut that took the quorum: it has reached no API server yet."""
        state = self.directory / name / "kubelet"
        (state / "api-is-away").touch()
        systemctl.ask(str(state / "systemd.sock"), ["systemctl", "restart", kubelet.UNIT])
        try:
            yield
        finally:
            (state / "api-is-away").unlink()

    @contextlib.contextmanager
    def long_back_off(self, name: str) -> Iterator[None]:
        """Let a node's kubelet be as after an hour of etcd and kube-apiserver that ended again and again."""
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

    def writer_runs(self, name: str, *, kind: str = "kube-apiserver") -> bool:
        """Say whether the trivial writer of a node runs, or what works through it, from outside of the driver."""
        program = f"/{_program_name(self.cluster, name, kind)} "
        return program in subprocess.run(["ps", "-eo", "args"], capture_output=True, text=True, check=True).stdout


@contextlib.contextmanager
def local_plane(cluster: LocalCluster) -> Iterator[Plane]:
    """Lend the members of a cluster as local nodes; what the driver starts dies with this process."""
    root = cluster.write_node_files(cluster.directory / "nodes")
    for member in cluster.members:
        _add_local_writer(root / member.name, _program(cluster, member.name))
    cancellation = CancellationSwitch()
    control = open_local(root, cancellation=cancellation, start=start_child)
    plane = Plane(cluster, root, control, cancellation, {"platform": "local", "local": {"root": str(root)}})
    writers = [_start_writer(cluster, member.name) for member in cluster.members]
    wait_for(lambda: all(plane.writer_runs(member.name) for member in cluster.members))
    try:
        yield plane
    finally:
        control.close()
        cluster.kill()
        for writer in writers:
            writer.kill()
            writer.wait()
        _end_writers(cluster)


@contextlib.contextmanager
def static_pod_plane(cluster: LocalCluster, program: SshdProgram) -> Iterator[Plane]:
    """Lend them as static pods: a kubelet for each node starts them, and one trivial kube-apiserver beside each."""
    root = cluster.directory / "nodes"
    with contextlib.ExitStack() as stack:
        cluster.stop()
        hosts = {}
        for number, member in enumerate(cluster.members):
            node = root / member.name
            manifests, state = node / "kubernetes" / "manifests", node / "kubelet"
            manifests.mkdir(parents=True)
            state.mkdir()
            command = member.settings.command_line(member.binaries.etcd)
            write_pod(
                manifests / "etcd.yaml", "etcd", command, data_dir=member.data_dir, version=member.binaries.version
            )
            for kind in ("kube-apiserver", "kube-scheduler"):
                write_pod(manifests / f"{kind}.yaml", kind, [str(_program(cluster, member.name, kind)), "100000"])
            if number == 0:  # the others have no crictl, and are looked at through /proc
                _script(node, "crictl", sys.executable, "-I", "-S", crictl.__file__, state)
            _script(
                node, "systemctl", sys.executable, "-I", "-S", systemctl.__file__, state / "systemd.sock", "systemctl"
            )
            _play(stack, kubelet.__file__, manifests, state)
            hosts[member.name] = stack.enter_context(ssh_host(node, program))
        wait_for(lambda: all(member.is_running for member in cluster.members))
        cluster.wait_until_healthy()
        pods = {"manifests_dir": _MANIFESTS, "kubeconfig": "/mnt/kubernetes/admin.conf"}
        plane = _over_ssh(stack, cluster, hosts, {"sudo": "always"}, platform="static-pod", static_pod=pods)
        wait_for(lambda: all(plane.writer_runs(name) for name in hosts))
        wait_for(lambda: all(plane.writer_runs(name, kind="kube-scheduler") for name in hosts))
        yield plane


@contextlib.contextmanager
def systemd_plane(cluster: LocalCluster, program: SshdProgram) -> Iterator[Plane]:
    """Lend them as units; the second takes its name and data directory from an environment file."""
    root = cluster.directory / "nodes"
    with contextlib.ExitStack() as stack:
        cluster.stop()
        hosts = {}
        for number, member in enumerate(cluster.members):
            node = root / member.name
            units, state = node / "units", node / "manager"
            units.mkdir(parents=True)
            state.mkdir()
            command = member.settings.command_line(member.binaries.etcd)
            _write_etcd_unit(units, command, through_environment=number == 1)
            writer = f"{_program(cluster, member.name)} 100000"
            (units / "kube-apiserver.service").write_text(
                f"[Unit]\nDescription=writer\n[Service]\nExecStart={writer}\n"
            )
            _play(stack, systemd.__file__, units, state)
            for tool in ("systemctl", "journalctl"):
                _script(node, tool, sys.executable, "-I", "-S", systemctl.__file__, state / "systemd.sock", tool)
            wait_for(lambda state=state: (state / "systemd.sock").exists())
            hosts[member.name] = stack.enter_context(ssh_host(node, program))
            for unit in _UNITS:
                systemctl.ask(str(state / "systemd.sock"), ["systemctl", "start", "--no-block", unit])
        wait_for(lambda: all(member.is_running for member in cluster.members))
        cluster.wait_until_healthy()
        wait_for(lambda: all(_has_main_pid(root / name, unit) for name in hosts for unit in _UNITS))
        places = {"drop_ins": "/mnt/units", "state_dir": "/mnt/state"}
        yield _over_ssh(stack, cluster, hosts, {}, platform="systemd", systemd=places)


def _over_ssh(
    stack: contextlib.ExitStack, cluster: LocalCluster, hosts: dict[str, Sshd], ssh: dict[str, str], **section: Any
) -> Plane:
    root, cancellation = cluster.directory / "nodes", CancellationSwitch()
    config = root / "ssh_config"
    config.write_text("".join(f"Host {name}\n  HostName 127.0.0.1\n{hosts[name].client_options()}" for name in hosts))
    section |= {"nodes": [{"name": name} for name in hosts], "ssh": {"config_file": str(config), **ssh}}
    control = open_nodes(ControlPlaneSection.model_validate(section), cancellation)
    stack.callback(control.close)
    return Plane(cluster, root, control, cancellation, section, hosts)


def ssh_host(node: Path, program: SshdProgram, *, mounts: dict[str, Path] | None = None) -> Sshd:
    """Return the ssh server of a node, which sees the node's directory at /mnt."""
    _script(node, "sudo", "sh", "-c", 'test "$1" = -n || exit 1; shift; test "$1" != -- || shift; exec "$@"', "sudo")
    path = f"{node / 'bin'}:{os.environ.get('PATH', '/usr/bin:/bin')}"
    # A driver ends containers: it must not find those of a machine that is a Kubernetes node itself.
    machines_own = shutil.which("crictl", path=f"{os.environ.get('PATH', '')}:/usr/local/bin:/usr/bin:/bin")
    hidden = {machines_own: Path("/dev/null")} if machines_own else {}
    return Sshd(
        node / "ssh",
        program,
        environment={"PATH": path, "HOME": str(node)},
        mounts={"/mnt": node, **hidden, **(mounts or {})},
        greeting=f"Welcome to {node.name}!",
    )


def _script(node: Path, name: str, *command: str | Path) -> None:
    path = node / "bin" / name
    path.parent.mkdir(exist_ok=True)
    path.write_text(f'#!/bin/sh\nexec {shlex.join(map(str, command))} "$@"\n')
    path.chmod(0o755)


def _play(stack: contextlib.ExitStack, module: str, directory: Path, state: Path) -> None:
    process = start_child([sys.executable, module, directory, state], log=state / "played.log")

    def end() -> None:
        process.kill()
        process.wait()

    stack.callback(end)


def write_pod(
    path: Path, name: str, command: list[str], *, data_dir: Path | None = None, pki_dir: str = "", version: str = "1"
) -> None:
    """Write the manifest of a static pod with one container, as far as a kubelet of ours reads it."""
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
        lines = [word for word in command if word.partition("=")[0] in moved]
        command = [word for word in command if word not in lines]
        variables = [word.lstrip("-").partition("=") for word in lines]
        (units / "etcd.env").write_text(
            "".join(f"ETCD_{name.upper().replace('-', '_')}={value}\n" for name, _, value in variables)
        )
        environment = f"EnvironmentFile=-{units / 'etcd.env'}\n"
    (units / "etcd.service").write_text(
        f"[Unit]\nDescription=etcd\n[Service]\nType=notify\n{environment}ExecStart={' '.join(command)}\nRestart=always\n"
    )


def _program_name(cluster: LocalCluster, name: str, kind: str = "kube-apiserver") -> str:
    """Return a program name that no other test on this machine has: drivers know writers by their program."""
    token = hashlib.sha256(str(cluster.directory).encode()).hexdigest()[:8]
    return f"{kind}-{token}-{name}"


def _program(cluster: LocalCluster, name: str, kind: str = "kube-apiserver") -> Path:
    """Return a program that runs for long: a copy of sleep(1)."""
    program = cluster.directory / "nodes" / name / _program_name(cluster, name, kind)
    program.parent.mkdir(parents=True, exist_ok=True)
    if not program.exists():
        found = shutil.which("sleep")
        assert found is not None
        shutil.copyfile(Path(found).resolve(), program)
        program.chmod(0o755)
    return program


def _add_local_writer(node: Path, program: Path) -> None:
    described = json.loads((node / "node.json").read_text())
    described["writers"] = [{"name": "kube-apiserver", "command": [str(program), "100000"]}]
    (node / "node.json").write_text(json.dumps(described))


def _start_writer(cluster: LocalCluster, name: str) -> subprocess.Popen[bytes]:
    program = _program(cluster, name)
    return start_child([program, "100000"], log=program.parent / "writer.log")


def _pid_of(state: Path, container: str) -> int:
    """Return the process of a container's newest life."""
    return next(
        int(each["pid"]) for each in json.loads((state / "containers.json").read_text()) if each["name"] == container
    )


def _has_main_pid(node: Path, unit: str) -> bool:
    """Say whether a node's manager knows the process of a unit: a program runs a moment before it does."""
    socket = node / "manager" / "systemd.sock"
    _, said = systemctl.ask(str(socket), ["systemctl", "show", "-p", "MainPID", "--value", unit])
    return said.strip() != "0"


def _end_writers(cluster: LocalCluster) -> None:
    """End the writers that a driver started."""
    for member in cluster.members:
        program = f"/{_program_name(cluster, member.name)}"
        while (process := find_process(lambda words, program=program: words[0].endswith(program))) is not None:
            with process:
                process.send_signal(SIGKILL)
                process.wait(5)


def wait_for(is_there: Callable[[], bool]) -> None:
    """Return once something has become so. Raises TimeoutError."""
    until = time.monotonic() + 60
    while not is_there():
        if time.monotonic() > until:
            raise TimeoutError("it did not become so within a minute")
        time.sleep(0.02)
