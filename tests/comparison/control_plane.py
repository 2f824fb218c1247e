"""A real etcd, kube-apiserver, kube-controller-manager and kube-scheduler, as one node of the `local` platform."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
from pathlib import Path

from etcd_dr.adapters.processes import ProcessHandle, find_process
from etcd_dr.adapters.programs import start_child
from real.local_nodes import PROGRAM, LocalNodes
from real.peers.kube_apiserver import KubeApiserver
from real.peers.local_cluster import EtcdBinaries
from real.slow_machine import LONG_ETCD_TIMEOUTS
from tools.envtest import API_SERVER, CONTROLLER_MANAGER, SCHEDULER

_MANAGER_FLAGS = (
    "--controllers=*,-persistentvolume-attach-detach-controller",
    "--node-monitor-grace-period=8s",
    "--node-monitor-period=1s",
    # The histories of a batch must not slow down each other's evictions.
    "--node-eviction-rate=100",
    "--unhealthy-zone-threshold=1",
    "--pvclaimbinder-sync-period=2s",
    "--kube-api-qps=1000",
    "--kube-api-burst=2000",
)


class _Apiserver(KubeApiserver):
    def command_line(self) -> list[str | Path]:
        return [
            *super().command_line(),
            "--default-not-ready-toleration-seconds=2",
            "--default-unreachable-toleration-seconds=2",
            "--shutdown-watch-termination-grace-period=1s",
        ]


class Command:
    """A run of etcd-dr in a child process, so that PYTHONPATH selects the build."""

    def __init__(self, arguments: list[str], directory: Path, log: Path, *, kubeconfig: Path) -> None:
        self._stdout = log.with_suffix(".json")
        self._stderr = log
        with self._stdout.open("w") as stdout, self._stderr.open("w") as stderr:
            self.process = subprocess.Popen(
                [*PROGRAM, *arguments, "-o", "json"],
                cwd=directory,
                env={**os.environ, "KUBECONFIG": str(kubeconfig)},
                stdin=subprocess.DEVNULL,
                stdout=stdout,
                stderr=stderr,
            )

    def has_exited(self) -> bool:
        return self.process.poll() is not None

    def has_recovered(self) -> bool:
        return self.has_exited() or "Waiting for the workloads" in self._stderr.read_text()

    def result(self) -> dict:
        assert self.process.returncode == 0, f"{self.process.args}\n{self._stderr.read_text()}"
        return json.loads(self._stdout.read_text())


class ControlPlane:
    """A context manager. The Kubernetes components are the node's writers, which a restore stops and starts."""

    def __init__(self, directory: Path, *, programs: Path, etcd: EtcdBinaries) -> None:
        self.server = _Apiserver(directory / "kubernetes", program=programs / API_SERVER, etcd_binaries=etcd)
        self._directory = directory
        self._workspace = directory / "etcd-dr"
        self._programs = programs
        self._writers: dict[str, list[str]] = {}
        self._children: dict[str, subprocess.Popen[bytes]] = {}
        self._commands: list[Command] = []

    def __enter__(self) -> ControlPlane:
        self.server.__enter__()
        try:
            self._configure()
            self.start_writers()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for command in self._commands:
            command.process.kill()
            command.process.wait()
        self._kill_writers()
        self.server.__exit__()

    def run(self, *arguments: str) -> Command:
        log = self._directory / f"{len(self._commands) + 1:02}-{arguments[0]}.log"
        self._commands.append(Command(list(arguments), self._workspace, log, kubeconfig=self.server.admin_kubeconfig))
        return self._commands[-1]

    def start_writers(self) -> None:
        """Start the components that are not running. The controller manager exits if the API server starts slowly."""
        for name, command in self._writers.items():
            if (process := _find(command)) is not None:
                process.close()
            elif name not in self._children or self._children[name].poll() is not None:
                self._children[name] = start_child(command, log=self._directory / f"{name}.log")

    def save_state(self) -> None:
        """Copy the data of etcd, and the store and the journals of etcd-dr."""
        self.server.etcd.kill()
        for directory in self._state_directories:
            shutil.copytree(directory, f"{directory}.saved")
        self.server.etcd.start()

    def return_to_saved_state(self) -> None:
        self._kill_writers()
        self.server.etcd.kill()
        for directory in self._state_directories:
            directory.rename(f"{directory}.used")
            shutil.copytree(f"{directory}.saved", directory)
        self.server.etcd.start()
        self.start_writers()

    @property
    def _state_directories(self) -> tuple[Path, ...]:
        return self.server.etcd.members[0].data_dir, self._workspace

    def _configure(self) -> None:
        kubeconfig = self.server.admin_kubeconfig
        scheduler_config = self._directory / "scheduler.json"
        scheduler_config.write_text(json.dumps(_scheduler_config(kubeconfig)))
        manager_files = (f"--kubeconfig={kubeconfig}", f"--flex-volume-plugin-dir={self._directory / 'plugins'}")
        flags = {CONTROLLER_MANAGER: (*manager_files, *_MANAGER_FLAGS), SCHEDULER: (f"--config={scheduler_config}",)}
        for name, own_flags in flags.items():
            self._writers[name] = [str(self._programs / name), "--secure-port=0", "--leader-elect=false", *own_flags]
        self._writers[API_SERVER] = self.server.command

        self._workspace.mkdir()
        nodes = LocalNodes(self.server.etcd, self._workspace)
        nodes.document["clusters"][0]["etcd"].update(LONG_ETCD_TIMEOUTS)
        nodes.write()
        [node_file] = self._workspace.glob("nodes/*/node.json")
        writers = [{"name": name, "command": command} for name, command in self._writers.items()]
        node_file.write_text(json.dumps({**json.loads(node_file.read_text()), "writers": writers}))

    def _kill_writers(self) -> None:
        for child in self._children.values():
            child.kill()
            child.wait()
        for process in filter(None, map(_find, self._writers.values())):
            with process:
                process.send_signal(signal.SIGKILL)
                process.wait(60)


def _find(command: list[str]) -> ProcessHandle | None:
    """Find a component, even if etcd-dr has started it. Its command line has paths that only this cluster uses."""
    return find_process(lambda arguments: list(arguments) == command)


def _scheduler_config(kubeconfig: Path) -> dict:
    """Only a pod's own preferences rank the Nodes, so that the placement depends on the seed and not on chance."""
    scoring = {"disabled": [{"name": "*"}], "enabled": [{"name": "NodeAffinity"}]}
    return {
        "apiVersion": "kubescheduler.config.k8s.io/v1",
        "kind": "KubeSchedulerConfiguration",
        "clientConnection": {"kubeconfig": str(kubeconfig), "qps": 1000, "burst": 2000},
        "podMaxBackoffSeconds": 1,
        "percentageOfNodesToScore": 100,
        "profiles": [{"plugins": {"score": scoring}}],
    }
