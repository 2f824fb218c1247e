"""Protocols for setting up a blank machine as a kubeadm control-plane node.

The conventions of `ports/control_plane.py` apply.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol, runtime_checkable

from etcd_dr.domain.kubeadm.settings import NodeRegistration
from etcd_dr.domain.nodes.kms import DataKeys, KmsProvider, PluginPod, WrappedKey
from etcd_dr.ports.control_plane import KubeletNode


@dataclass(frozen=True, slots=True)
class MachineFile:
    """The permission bits and the contents of a file. `body` can contain secrets and must not be logged."""

    mode: int
    body: bytes = field(repr=False)


@dataclass(frozen=True, slots=True)
class EndpointProbe:
    """The result of probing an endpoint from a machine. None means that the required tool is not installed."""

    addresses: tuple[str, ...] | None
    accepts_connections: bool | None


@dataclass(frozen=True, slots=True)
class PluginTrial:
    """A KMS plugin's pod, the files that it needs, and the settings of the kubelet that runs it."""

    pod: PluginPod
    files: Mapping[str, MachineFile]
    kubelet: NodeRegistration


@runtime_checkable
class KubeadmNode(KubeletNode, Protocol):
    """A node on which kubeadm can run. Each recovery has a work directory on the node, which only root can read."""

    @property
    def name(self) -> str: ...

    def read_files(self, paths: Collection[str], *, deadline: float) -> Mapping[str, MachineFile]:
        """Return the files at or below the absolute `paths`. Missing paths are skipped, and symlinks are followed."""

    def read_static_pods(self, *, deadline: float) -> Mapping[str, MachineFile]:
        """Return the static pod manifests by their usual paths, including those that a recovery has moved aside."""

    def find_existing(self, paths: Collection[str], *, deadline: float) -> frozenset[str]:
        """Return the paths at which anything exists, including a directory or a socket."""

    def read_etcd_version(self, program: str, *, deadline: float) -> str:
        """Return the version of the etcd binary at this path, or an empty string if it cannot run."""

    def enable_unit(self, name: str, *, deadline: float) -> None:
        """Make systemd start a unit at boot."""

    def probe_endpoint(self, host: str, port: int, *, deadline: float) -> EndpointProbe: ...

    def query_kms_plugin(
        self, provider: KmsProvider, keys: Sequence[WrappedKey], *, trial: PluginTrial | None, deadline: float
    ) -> DataKeys:
        """Check that a KMS plugin is healthy, and let it unwrap the keys.

        If the plugin is not running, `trial` runs for the duration of the call. Raises NodeFault if the plugin does not
        work, and ToolMissing if the node lacks a program for the test.
        """

    def write_work_files(self, files: Mapping[str, bytes], *, recovery_id: str, deadline: float) -> str:
        """Write files to the work directory by their relative paths, and return the directory's absolute path."""

    def delete_work_files(self, names: Sequence[str], *, recovery_id: str, deadline: float) -> None: ...

    def delete_work_directory(self, *, recovery_id: str, deadline: float) -> None:
        """Delete the work directory of a recovery that was never started, unless it has the errors of kubeadm."""

    def run_kubeadm(self, *arguments: str, recovery_id: str, deadline: float) -> str:
        """Run kubeadm in the work directory, and return its standard output. Arguments must not contain secrets.

        kubeadm keeps running if the connection is lost. The next call waits until it has finished. With `--dry-run`,
        kubeadm writes its files below the subdirectory `dry-run`.
        """

    def install_files(
        self,
        files: Mapping[str, MachineFile],
        *,
        directories: Sequence[str] = (),
        data_dir: str,
        recovery_id: str,
        deadline: float,
    ) -> tuple[str, ...]:
        """Start setting up a blank machine: create the directories and files that it lacks, and return the files.

        `data_dir` is the data directory that etcd will use.
        """

    def make_blank(self, *, recovery_id: str, deadline: float) -> bool:
        """Undo everything since `install_files`, and return False if that method was never called.

        The node's containers, keys and configuration are removed. etcd's data is only moved aside.
        """
